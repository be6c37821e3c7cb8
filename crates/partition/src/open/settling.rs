//! Ending what other processes have left under way in the engine, for who takes over from them.

use std::pin::pin;
use std::time::Duration;

use base::{PlantedBug, before, is_planted};
use engine::KeySpan;
use layout::Span;
use layout::log::{PartitionId, Slot};
use model::KeyRange;
use tracing::{info, warn};

use super::{OpenFailure, Opening};
use crate::error::ReadFailure;
use crate::leadership::NotConfirmed;

/// For how long objects are searched for locks while nobody can write. They are nearly all of a store's regions, and a lock there holds
/// somebody up for long only if its batch has reached neither the log nor the index: else that is decided by now.
pub(super) const OBJECTS_TIME_MAX: Duration = Duration::from_millis(250);

impl Opening {
    /// Ends what other processes have begun and not ended in `spans`, dead or alive: the lock on the next slot of a log
    /// would hold up even looking for its end.
    pub(super) async fn settle(&self, spans: impl IntoIterator<Item = Span>) -> Result<(), ReadFailure> {
        if is_planted(PlantedBug::TakeoverUnsettled) {
            return Ok(());
        }
        let spans = spans.into_iter().map(KeySpan::from);
        Ok(self.world.engine.settle(&spans.collect::<Vec<_>>()).await?)
    }

    /// As [`Opening::settle`], in the log of one partition from a slot on that is `known`: what the rest of a batch looks like depends on
    /// its slot alone. Batches of other partitions that share its commit are ended with it, and offered again.
    pub(crate) async fn settle_log(&self, partition: PartitionId, known: Slot) -> Result<(), ReadFailure> {
        self.settle([self.settings.space.log_span(partition, known)]).await
    }

    /// The logs, and what is written about them: all that is read before a takeover.
    pub(super) fn logs(&self) -> Span {
        let space = &self.settings.space;
        Span { start: space.all_records().start, end: space.index_span().start }
    }

    /// As [`Opening::settle`], in all that a leader begins with but the system partition's log: this process writes there
    /// meanwhile. Patiently, and [unless replaced](Opening::unless_replaced).
    pub(super) async fn settle_inheritance(&self) -> Result<(), OpenFailure> {
        let space = &self.settings.space;
        let (logs, own) = (self.logs(), space.log_span(PartitionId::SYSTEM, Slot(0)));
        let spans = [
            Span { start: logs.start, end: own.start },
            Span { start: own.end, end: logs.end },
            space.system_span(),
        ];
        self.patiently(|| self.unless_replaced(self.settle(spans.clone()))).await
    }

    /// What `read` comes to. If it takes longer than `patience`, a lock may have arrived behind the last search: then
    /// [`Opening::settle_inheritance`] is done beside it, and to its end, since it would break off this process's next commit too.
    pub(super) async fn read_past_locks<T>(
        &self,
        patience: Duration,
        read: impl Future<Output = Result<T, OpenFailure>>,
    ) -> Result<T, OpenFailure> {
        let (clock, mut read) = (self.world.clock.as_ref(), pin!(read));
        if let Some(read) = before(clock, clock.now() + patience, &mut read).await {
            return read;
        }
        Ok(tokio::try_join!(read, self.settle_inheritance())?.0)
    }

    /// Does `settle`, unless this process may have been replaced. Then a lock that is in the way is waited for: it may be of the next
    /// leader's takeover, of many logs.
    pub(crate) async fn unless_replaced(
        &self,
        settle: impl Future<Output = Result<(), ReadFailure>>,
    ) -> Result<(), ReadFailure> {
        match self.leadership.confirm().await {
            Ok(()) => settle.await,
            Err(NotConfirmed::Lapsed) => Ok(()),
            Err(unknown) => Err(unknown.into()),
        }
    }

    /// As [`Opening::settle`], in what clients have written to `range`, for `time_max` at most and [unless replaced](Opening::unless_replaced). What is left holds up who meets it
    /// until its time is over; to wait for a region that nobody leads would hold up everybody.
    pub(crate) async fn settle_keys(&self, range: &KeyRange, time_max: Duration) {
        let objects =
            self.settle_within(self.settings.space.object_span(range), time_max.min(OBJECTS_TIME_MAX));
        if let ((), Err(reason)) = tokio::join!(self.settle_index(range, time_max), objects) {
            info!(reason, "not all objects were searched for locks, as in any large store");
        }
    }

    /// As [`Opening::settle_keys`], without the objects.
    pub(super) async fn settle_index(&self, range: &KeyRange, time_max: Duration) {
        if let Err(reason) = self.settle_within(self.settings.space.index_span_of(range), time_max).await {
            warn!(reason, "an owner before may have left locks behind, which end by themselves");
        }
    }

    async fn settle_within(&self, span: Span, time_max: Duration) -> Result<(), String> {
        let clock = self.world.clock.as_ref();
        let settled = before(clock, clock.now() + time_max, self.unless_replaced(self.settle([span]))).await;
        settled.ok_or("it takes too long")?.map_err(|failure| failure.to_string())
    }
}
