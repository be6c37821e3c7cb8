//! Following what the leader publishes, and the log in the engine where that is missing; and passing on what is heard.

mod lag;
mod upstream;

use std::convert::Infallible;
use std::error::Error as _;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use base::{Clock, Shutdown, before};
use fleet::{LinkSettings, Member};
use model::Revision;
use partition::{Applied, Leader, ReadFailure, Replica, Store};
use prost::Message;
use proto::peer::{Batch, FollowResponse};
use proto::spliced::FollowResponse as Passed;
use thiserror::Error;
use tokio::sync::watch;
use tonic::{Code, Status};
use tracing::{debug, info, warn};

use super::convert::{batch_from_wire, ends_from_wire, revision_from_wire};
use super::feed::Feeds;
use super::owners::Owners;
use super::{Connection, Heard, Link};
use crate::metrics::FleetMetrics;
use lag::Lag;
use upstream::Upstream;

/// The pause before a stream that broke is made again: doubled each time, up to the maximum.
const AGAIN_AFTER_MIN: Duration = Duration::from_millis(10);
const AGAIN_AFTER_MAX: Duration = Duration::from_millis(200);
/// After a leader's stream has ended the log is looked at more often for so long, in case that the leader has given up.
const LOOKING_TIME_MAX: Duration = Duration::from_secs(1);
/// The pause between two of these looks, and so much more for each [turn](Store::turn) that others have first.
const LOOK_PAUSE: Duration = Duration::from_millis(10);
/// A batch may wait so long for what this process has begun itself; then those who hear of it here hear nothing any more, and look
/// for somebody else.
const HELD_UP_TIME_MAX: Duration = Duration::from_secs(5);

/// This process cannot follow any more.
#[derive(Debug, Error)]
pub(crate) enum Lost {
    /// What it has missed is no longer in the log.
    #[error("history was given up beyond what this server has seen: it has to load the store anew ({0})")]
    Compacted(ReadFailure),
    /// What is stored is damaged, or the store is closed.
    #[error("the log cannot be followed: {0}")]
    Read(ReadFailure),
}

/// Why what a stream has brought is not taken.
enum NotTaken {
    /// The stream is of no more use, or the engine does not answer: the text says why.
    Stream(String),
    Lost(Lost),
}

/// Why a stream is no longer followed.
enum End {
    /// It did not begin, because the one asked does not lead yet, perhaps: the text says why.
    NotBegun(String),
    /// It ended, because this process was too slow for it. Whoever sent it is there.
    FellBehind,
    /// It ended: the text says why.
    Broken(String),
    /// The member with this name passes on nothing (any more); the text says why.
    NotPassedOn(String, String),
    /// The member with this name passes everything on, but too late.
    TooLate(String),
    /// There is another leader, or this process leads.
    Changed,
}

/// Follows until `shutdown`, or until this process leads. Never stops otherwise: an error is one that only a new start
/// helps against.
pub(crate) struct Following {
    pub(crate) heard: Arc<Heard>,
    pub(crate) owners: Arc<Owners>,
    pub(crate) metrics: Arc<FleetMetrics>,
    pub(crate) store: Store,
    pub(crate) link: Link,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) cluster_id: u64,
    pub(crate) own: Member,
    /// Who hears what this process does.
    pub(crate) feeds: Arc<Feeds>,
    /// For links to members that pass on what the leader publishes.
    pub(crate) settings: LinkSettings,
    /// Ends these links.
    pub(crate) drained: Shutdown,
    /// For how long a stream is waited for before the logs are read instead: it brings in one message what takes a read of each.
    pub(crate) patience: Duration,
    /// How often they are read from then on.
    pub(crate) interval: Duration,
    /// Becomes true while this process cannot take what it hears, because it does not get done with something of its own, or cannot
    /// read what it has missed: perhaps it alone does not reach the engine.
    pub(crate) held_up: watch::Sender<bool>,
}

impl Following {
    pub(crate) async fn run(self, shutdown: Shutdown) -> Result<(), Lost> {
        let mut leading = self.store.leading();
        tokio::select! {
            biased;
            () = shutdown.begun() => Ok(()),
            // The owner needs no feeding.
            _ = leading.wait_for(|leads| *leads) => Ok(()),
            lost = self.follow() => Err(lost),
            never = self.look_up_partitions() => match never {},
        }
    }

    /// Looks the partitions up whenever there are said to be more. Events do not wait for that, and a write that goes to the wrong
    /// server meanwhile is sent away there.
    async fn look_up_partitions(&self) -> Infallible {
        loop {
            let said = self.owners.table();
            match self.store.keys.look_for_partitions(said.len()).await {
                Ok(()) => self.owners.other_than(&said).await,
                Err(error) => {
                    debug!(%error, "the partitions cannot be looked up");
                    self.clock.sleep(self.interval).await;
                }
            }
        }
    }

    async fn follow(&self) -> Lost {
        // When the stream has begun, while there is one.
        let begun = watch::Sender::new(None);
        tokio::select! {
            biased;
            lost = self.follow_streams(&begun) => lost,
            lost = self.follow_logs_between_streams(begun.subscribe()) => lost,
        }
    }

    /// Beside the search for a stream, which must not wait for a log that a dead owner has left locked.
    async fn follow_logs_between_streams(&self, mut begun: watch::Receiver<Option<Duration>>) -> Lost {
        loop {
            let has_stream = begun.borrow_and_update().is_some();
            tokio::select! {
                biased;
                _ = begun.changed() => {}
                lost = self.follow_logs(), if !has_stream => return lost,
            }
        }
    }

    async fn follow_logs(&self) -> Lost {
        let mut pause = self.patience;
        loop {
            self.clock.sleep(pause).await;
            pause = self.interval;
            let published = self.store.published_by_leader();
            self.heard.of(published);
            match self.read_log(published).await {
                Ok(()) | Err(NotTaken::Stream(_)) => {}
                // The next stream may still bring it, and what was loaded anew would be of no use until then.
                Err(NotTaken::Lost(Lost::Compacted(error))) => {
                    warn!(%error, "the logs cannot be followed: this server stands still until it hears from the leader");
                    return std::future::pending().await;
                }
                Err(NotTaken::Lost(lost)) => return lost,
            }
        }
    }

    async fn follow_streams(&self, begun: &watch::Sender<Option<Duration>>) -> Lost {
        let mut link = self.link.clone();
        let mut again_after = AGAIN_AFTER_MIN;
        // Names of members that pass on nothing, though the leader may think so: it names no other one after a few.
        let mut in_vain = Vec::new();
        // One that was late counts until the next one: a leader that is late itself must not have to send to everybody.
        let (mut late, mut lag) = (None, Lag::default());
        let mut was_passed_on = false;
        loop {
            // That with the leader before is there until the link has heard of the next one.
            let Some(connection) = link.connection().filter(|with| with.peer.term >= self.store.term())
            else {
                link.changed().await;
                continue;
            };
            let (id, term, asked_at) = (connection.id, connection.peer.term, self.clock.now());
            // Not both: the leader sends to whoever names a few itself, for as long as that stream lasts.
            let late_alone = late.iter().filter(|_| in_vain.is_empty());
            let avoided: Vec<String> = in_vain.iter().chain(late_alone).cloned().collect();
            let end = match self.follow_one(connection, (&avoided, begun), &mut lag).await {
                Ok(end) => end,
                Err(lost) => return lost,
            };
            let begun_at = *begun.borrow();
            begun.send_if_modified(|begun| begun.take().is_some());
            // One that has lasted was a good one.
            let has_lasted = begun_at.is_some_and(|at| self.clock.now() - at > AGAIN_AFTER_MAX);
            if has_lasted || matches!(end, End::Changed) {
                again_after = AGAIN_AFTER_MIN;
                in_vain.clear();
            }
            // What was passed on ends also when the leader gives up. Then that one has gone, or says so.
            let may_have_given_up = std::mem::take(&mut was_passed_on);
            match end {
                End::Changed => continue,
                End::FellBehind => info!("this server was too slow for what it followed, and follows anew"),
                End::NotBegun(reason) => {
                    debug!(reason, "the leader's stream cannot be followed");
                    if may_have_given_up {
                        self.look_for_another(term, id).await;
                    }
                }
                End::Broken(reason) => {
                    info!(reason, "the leader's stream is not followed any more");
                    self.look_for_another(term, id).await;
                }
                End::NotPassedOn(..) if link.connection().is_none() => self.look_for_another(term, id).await,
                End::NotPassedOn(member, reason) => {
                    info!(member, reason, "a member passes on nothing: the leader is asked for another one");
                    in_vain.push(member);
                    was_passed_on = true;
                }
                End::TooLate(member) => {
                    info!(member, "a member passes on too late: the leader is asked for another one");
                    late = Some(member);
                    was_passed_on = true;
                }
            }
            // One that is about to lead has let it wait already.
            let since = if begun_at.is_some() { self.clock.now() } else { asked_at };
            self.clock.sleep_until(since + again_after).await;
            again_after = (again_after * 2).min(AGAIN_AFTER_MAX);
        }
    }

    /// Follows the stream of one leader, or of who passes that on. Nothing is missed: what was published before it comes
    /// first, or is read from the log. `begun` is set when it has begun.
    async fn follow_one(
        &self,
        connection: Connection,
        (in_vain, begun): (&[String], &watch::Sender<Option<Duration>>),
        lag: &mut Lag,
    ) -> Result<End, Lost> {
        let upstream = match self.begin(connection.clone(), in_vain).await {
            Ok(upstream) => upstream,
            Err(end) => return Ok(end),
        };
        begun.send_replace(Some(self.clock.now()));
        // The one is followed until the other has begun.
        let relief = tokio::select! {
            biased;
            relief = self.relief(connection.clone(), in_vain) => relief,
            end = self.take_all(upstream, &connection, lag) => return end,
        };
        self.take_all(relief, &connection, lag).await
    }

    /// Takes what a stream brings, and passes it on, while the one leads that it was asked of over `connection`. Cancel-safe.
    async fn take_all(
        &self,
        mut upstream: Upstream,
        connection: &Connection,
        lag: &mut Lag,
    ) -> Result<End, Lost> {
        let mut superseded = pin!(self.superseded(connection.peer.term, connection.id));
        let (leader, passed_on_by) = (&connection.peer.name, upstream.passed_on_by.clone());
        lag.begin();
        let replica = self.store.replica();
        info!(leader, passed_on_by, revision = replica.position().get(), "following the leader");
        let (mut passes_on, mut published) = (None, None);
        loop {
            let item = tokio::select! {
                biased;
                () = &mut superseded => return Ok(End::Changed),
                item = upstream.next(self, lag) => item,
            };
            let item = match item {
                Ok(Some(item)) => item,
                Ok(None) => return Ok(upstream.broken("it has ended".to_owned())),
                Err(status) if says_too_slow(&status) => return Ok(End::FellBehind),
                Err(status) => {
                    return Ok(match passed_on_by.clone().filter(|_| lag.is_late()) {
                        Some(member) => End::TooLate(member),
                        None => upstream.broken(format!("{}: {}", status.code(), status.message())),
                    });
                }
            };
            published = published.max(item.published).max(item.batch.as_ref().map(|batch| batch.revision));
            let mut taking = pin!(self.take(&replica, item));
            let taken = tokio::select! {
                biased;
                taken = &mut taking => taken,
                () = self.clock.sleep(HELD_UP_TIME_MAX) => {
                    // Whoever hears from here had better hear from somebody else.
                    passes_on = None;
                    self.held_up.send_replace(true);
                    taking.await
                }
            };
            match taken {
                Ok(()) => {}
                Err(NotTaken::Lost(lost)) => return Err(lost),
                Err(NotTaken::Stream(reason)) => {
                    warn!(leader, passed_on_by, reason, "the leader's stream cannot be used");
                    return Ok(upstream.broken(reason));
                }
            }
            // Whoever is fed here is told that this process's position is published. What it has loaded may lie above that, with
            // something below still on its way: the other one would read the logs without it, and never look there again.
            if published >= Some(replica.position().get()) {
                passes_on.get_or_insert_with(|| self.feeds.pass_on());
            }
        }
    }

    /// Takes what the leader sent.
    async fn take(&self, replica: &Replica, item: FollowResponse) -> Result<(), NotTaken> {
        // Whoever was sent to another member has gone there already.
        let FollowResponse { batch, compacted, published, owners, ends, follow_instead: _ } = item;
        if let Some(ends) = ends {
            let ends = ends_from_wire(ends).map_err(NotTaken::Stream)?;
            self.feeds.tell_ends(&ends);
            replica.logs_end_at(ends);
        }
        if let Some(owners) = owners {
            self.owners.heard(owners.clone());
            self.feeds.hand(|| Passed { owners: Some(owners.encode_to_vec().into()), ..Passed::default() });
        }
        if let Some(compacted) = compacted {
            let compacted = revision_from_wire(compacted).map_err(NotTaken::Stream)?;
            replica.compacted(compacted);
            self.feeds.hand(|| Passed { compacted: Some(compacted.get()), ..Passed::default() });
        }
        if published.is_none() && batch.is_none() {
            return Ok(());
        }
        let shown = self.show(replica, published, batch).await;
        // It stays so from stream to stream, each of which says how far things are published.
        self.held_up.send_if_modified(|was| std::mem::replace(was, shown.is_err()) != shown.is_err());
        shown
    }

    /// Brings the replica through `published`, and then through `batch`.
    async fn show(
        &self,
        replica: &Replica,
        published: Option<i64>,
        batch: Option<Batch>,
    ) -> Result<(), NotTaken> {
        if let Some(published) = published {
            let published = revision_from_wire(published).map_err(NotTaken::Stream)?;
            self.heard.of(published);
            self.read_log(published).await?;
        }
        let Some(batch) = batch else { return Ok(()) };
        let batch = Arc::new(batch_from_wire(batch).map_err(NotTaken::Stream)?);
        self.heard.of(batch.revision);
        if replica.apply(batch.clone()).await != Applied::Gap {
            return Ok(());
        }
        debug!(after = batch.after.get(), position = replica.position().get(), "a batch is missing");
        self.read_log(replica.before(&batch)).await?;
        match replica.apply(batch).await {
            Applied::Gap => {
                Err(NotTaken::Stream("the log lacks what came before a published batch".to_owned()))
            }
            Applied::Done | Applied::Known => Ok(()),
        }
    }

    async fn read_log(&self, through: Revision) -> Result<(), NotTaken> {
        let replica = self.store.replica();
        if replica.lacks(through) {
            self.metrics.log_reads.inc();
        }
        match replica.catch_up(through).await {
            Ok(_) => Ok(()),
            Err(ReadFailure::Unavailable(reason)) => {
                debug!(error = reason, "the log cannot be read");
                Err(NotTaken::Stream(reason))
            }
            Err(failure @ ReadFailure::Compacted(_)) => Err(NotTaken::Lost(Lost::Compacted(failure))),
            Err(failure) => Err(NotTaken::Lost(Lost::Read(failure))),
        }
    }

    /// The leader of `term` may have given up: whoever sees it first leads next, so the log is looked at more often for a while.
    /// Unless there is a connection after the `broken` one: who stops takes none.
    async fn look_for_another(&self, term: u64, broken: u64) {
        let pause = LOOK_PAUSE * (1 + self.store.turn());
        let late = self.clock.now() + LOOKING_TIME_MAX;
        let mut superseded = pin!(self.superseded(term, broken));
        while self.clock.now() < late {
            let is_over = before(self.clock.as_ref(), self.clock.now() + pause, &mut superseded).await;
            // Also then: a new connection may be with another process at that address.
            self.store.look_now();
            if is_over.is_some() {
                return;
            }
        }
    }

    /// Completes when the leader of `term` has a successor, or there is another `connection` with it. Not when there is none: one
    /// that stops takes no new calls, and goes on with its streams.
    async fn superseded(&self, term: u64, connection: u64) {
        let (mut leader, mut link) = (self.store.leader(), self.link.clone());
        let is_later = |leader: &Option<Leader>| leader.as_ref().is_some_and(|leader| leader.epoch.0 > term);
        while link.connection().is_none_or(|now| now.id == connection) {
            tokio::select! {
                biased;
                _ = leader.wait_for(is_later) => return,
                () = link.changed() => {}
            }
        }
    }
}

/// Whether whoever sends a stream says that this process does not keep up with it. The end of a connection can have the same
/// code, and then has a cause.
fn says_too_slow(status: &Status) -> bool {
    status.code() == Code::ResourceExhausted && status.source().is_none()
}

#[cfg(test)]
mod tests;
