//! How one who does not lead learns what is the newest.

mod streams;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use base::Clock;
use fleet::Asks;
use partition::{Authority, Confirmed, NotConfirmed, Store};
use proto::peer::{ConfirmRequest, ConfirmResponse};
use tracing::debug;

use super::convert::revision_from_wire;
use super::{Connection, Heard, Route, Standing};
use crate::metrics::FleetMetrics;
pub(super) use streams::Streams;

/// What the leader said, for all who asked.
pub(crate) type Answer = Result<Confirmed, NotConfirmed>;

/// Whether a question was tried for all its time, or this process stops.
pub(crate) fn has_found_nobody(answer: &Answer) -> bool {
    matches!(answer, Err(NotConfirmed::NoLeader(_)))
}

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
}

#[async_trait]
impl Authority for Leader {
    async fn confirm(&self) -> Answer {
        let stopping = |_| NotConfirmed::NoLeader("this server is stopping".to_owned());
        self.asks.ask().await.map_err(stopping)?
    }
}
