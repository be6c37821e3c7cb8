//! How one who does not lead learns what is the newest.

mod streams;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use base::{Clock, before};
use fleet::Asks;
use partition::{Authority, Confirmed, NotConfirmed, Store};
use proto::peer::{ConfirmRequest, ConfirmResponse};
use tracing::debug;

use super::convert::revision_from_wire;
use super::{Connection, Heard, Route, Standing};
use crate::metrics::FleetMetrics;
pub(super) use streams::Streams;

/// A caller waits so much longer than a question is tried, which knows better why it has failed.
const GRACE: Duration = Duration::from_millis(100);

/// What the leader said, for all who asked.
pub(crate) type Answer = Result<Confirmed, NotConfirmed>;

/// Asks the leader, whoever that is; a question serves all who came before it was sent.
pub(crate) struct Question {
    pub(crate) heard: Arc<Heard>,
    pub(crate) metrics: Arc<FleetMetrics>,
    pub(crate) cluster_id: u64,
    pub(crate) clock: Arc<dyn Clock>,
    /// How long it is tried: through a change of leaders.
    pub(crate) time_max: Duration,
    pub(crate) standing: Standing,
    /// For when this process itself leads meanwhile.
    pub(crate) store: Store,
}

impl Question {
    /// Asks until there is an answer, or no time left. It changes nothing: it may be asked again wherever it got lost.
    pub(crate) async fn ask(&self) -> Answer {
        let late = self.clock.now() + self.time_max;
        let mut refusal = None;
        tokio::select! {
            biased;
            answer = self.ask_on(&mut refusal) => answer,
            () = self.clock.sleep_until(late) => {
                self.metrics.questions_failed.inc();
                let trouble = Some(self.standing.link.trouble()).filter(|trouble| !trouble.is_empty());
                Err(NotConfirmed::NoLeader(trouble.or(refusal).unwrap_or_else(|| "it takes too long".to_owned())))
            }
        }
    }

    /// Leaves in `refusal` what the last question in vain has ended with.
    async fn ask_on(&self, refusal: &mut Option<String>) -> Answer {
        let mut tried = None;
        loop {
            match self.standing.route(tried).await {
                Route::Here => {
                    let partition = &self.store.keys;
                    partition.confirm().await?;
                    let (revision, compacted) = (partition.revision(), partition.compacted());
                    return Ok(Confirmed { revision, compacted });
                }
                Route::Nowhere => return Err(NotConfirmed::NoLeader("this server is stopping".to_owned())),
                Route::There(connection) => {
                    tried = Some(connection.id);
                    let id = connection.id;
                    let answer = tokio::select! {
                        biased;
                        answer = self.ask_at(connection) => answer,
                        // The one that was asked may be looking for the engine's time for long.
                        () = self.another_than(id) => Err("another server leads".to_owned()),
                    };
                    match answer {
                        Ok(confirmed) => return Ok(confirmed),
                        Err(error) => {
                            debug!(error, "a question to the leader was not answered");
                            *refusal = Some(error);
                        }
                    }
                }
            }
        }
    }

    /// Completes when the connection with this id leads to the leader no more.
    async fn another_than(&self, id: u64) {
        let mut link = self.standing.link.clone();
        while link.connection().is_some_and(|now| now.id == id) {
            link.changed().await;
        }
    }

    async fn ask_at(&self, connection: Connection) -> Result<Confirmed, String> {
        let request = ConfirmRequest { cluster_id: self.cluster_id };
        let ConfirmResponse { revision, compacted, .. } =
            streams::ask(&connection, request).await.map_err(|status| status.to_string())?;
        let revision = revision_from_wire(revision)?;
        self.heard.of(revision);
        Ok(Confirmed { revision, compacted: compacted.map(revision_from_wire).transpose()? })
    }
}

/// The leader, as the store asks it.
pub(crate) struct Leader {
    pub(crate) asks: Asks<Answer>,
    pub(crate) clock: Arc<dyn Clock>,
    /// That of a [`Question`]. It counts from the call, which may have to wait for the questions before.
    pub(crate) time_max: Duration,
}

#[async_trait]
impl Authority for Leader {
    async fn confirm(&self) -> Answer {
        let stopping = |_| NotConfirmed::NoLeader("this server is stopping".to_owned());
        let answer =
            before(self.clock.as_ref(), self.clock.now() + self.time_max + GRACE, self.asks.ask()).await;
        answer
            .ok_or_else(|| NotConfirmed::NoLeader("none answers this server".to_owned()))?
            .map_err(stopping)?
    }
}

#[cfg(test)]
mod tests {
    use base::{ManualClock, Shutdown};
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn who_waits_for_the_questions_before_waits_no_longer_in_all() {
        let (clock, time_max) = (ManualClock::default(), Duration::from_secs(7));
        let (asks, _busy_with_others) = fleet::asks(std::future::pending, Shutdown::new());
        let leader = Leader { asks, clock: Arc::new(clock.clone()), time_max };
        let mut answer = leader.confirm();
        for wait in [time_max, GRACE] {
            assert!((&mut answer).now_or_never().is_none());
            clock.advance(wait);
        }
        assert!(matches!(answer.now_or_never(), Some(Err(NotConfirmed::NoLeader(_)))));
    }
}
