//! The leader takes a partition over again, when a tenure has ended.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use base::{Failure, PlantedBug, is_planted};
use layout::log::{Epoch, PartitionId, Slot};
use model::{Event, Revision};
use tracing::{info, warn};

use super::{Open, QUICK_TIME_MAX};
use crate::assignments::Assignments;
use crate::assignments::returns::Returned;
use crate::error::ReadFailure;
use crate::log_writer::LogWriter;
use crate::office::Office;
use crate::open::{OpenFailure, Taken};
use crate::shared_log::{HeldLog, SharedLog, Whereabouts};

/// A partition that is not taken back in this time is stranded, until it is. Who waits for it holds the logs of others meanwhile, or a
/// turn that others wait for.
const TAKE_BACK_TIME_MAX: Duration = Duration::from_secs(5);
/// The pause before a log is tried to be taken back once more.
const AGAIN_AFTER: Duration = Duration::from_millis(100);

/// See the module.
pub(super) struct TakingBack<'a> {
    pub(super) assignments: &'a Assignments,
    pub(super) office: &'a Office,
    pub(super) partition: PartitionId,
}

impl TakingBack<'_> {
    /// Puts a new pen into `log`. Its `end` is known where the owner has given the partition back in order, and has left nothing undone.
    pub(super) async fn run(
        &self,
        (shared_log, mut log): (&SharedLog, HeldLog),
        open: Open,
        end: Option<Slot>,
    ) -> Result<(), Failure> {
        let taken_back = tokio::select! {
            biased;
            taken_back = self.take_back(shared_log, open, end) => taken_back,
            never = strand_when_late(self.office, shared_log) => match never {},
        };
        match taken_back {
            Ok(taken_back) => *log = taken_back,
            // Whoever leads next has it already: this process is about to end, and that in order.
            Err(failure) if self.office.opening.world.supervisor.shutdown().has_begun() => {
                info!(partition = self.partition.0, %failure, "a partition is left to the next leader");
                shared_log.set_whereabouts(Whereabouts::Stranded);
                return Ok(());
            }
            Err(failure) => return Err(failure),
        }
        shared_log.set_whereabouts(Whereabouts::Here);
        drop(log);
        // Said once more: writes that were turned away meanwhile pause for ever longer, unless they hear of owners.
        self.assignments.inner.owners.send_modify(|_| {});
        // Only then may the next one have it.
        if let Some(known) = self.assignments.place(self.partition.place()) {
            let mut known = known.lock();
            known.tenure = None;
            known.is_kept = false;
        }
        Ok(())
    }

    /// Takes the log over again, and finds in it what the owner has not told: nothing of it can follow any more.
    async fn take_back(&self, log: &SharedLog, open: Open, end: Option<Slot>) -> Result<LogWriter, Failure> {
        let failed = |reason: String| Failure { task: "assignment", reason };
        let was_writing = !open.numbers.is_empty();
        // One for all tries, which may go on for days: a term has only so many, and each takeover stays in the log for ever.
        let epoch =
            self.next_epoch().ok_or_else(|| failed("a partition has changed hands too often".to_owned()))?;
        let (taken, events) = match self.with_others(log, end, epoch).await {
            Some(taken) => (taken, Vec::new()),
            None => self
                .alone(&open, epoch, end.is_none())
                .await
                .map_err(|failure| failed(failure.to_string()))?,
        };
        let events = if is_planted(PlantedBug::TakenBackUnread) { Vec::new() } else { events };
        info!(partition = self.partition.0, "the leader has a partition again");
        self.settle(open, &events);
        if was_writing {
            // A key that it has locked before its slot would hold up the next batch, and all behind that, for 3 to 20 s.
            let range = self.assignments.inner.shared.look_up(|map| map.range(self.partition.place()));
            self.office.opening.settle_keys(&range, QUICK_TIME_MAX).await;
        }
        Ok(self.office.opening.pen(self.partition, &taken))
    }

    /// The short way, for a log whose `end` is known.
    async fn with_others(&self, log: &SharedLog, end: Option<Slot>, epoch: Epoch) -> Option<Taken> {
        let returned = Returned { partition: self.partition, end: end?, epoch };
        let inner = &self.assignments.inner;
        let compacted = inner.shared.compacted().unwrap_or(Revision::NONE);
        log.returning_by(inner.returns.take_over(&self.office.opening, returned, compacted)).await
    }

    /// Tries for as long as that may help.
    async fn alone(
        &self,
        open: &Open,
        epoch: Epoch,
        mut may_be_locked: bool,
    ) -> Result<(Taken, Vec<Arc<Event>>), OpenFailure> {
        loop {
            match self.take_over(open, epoch, may_be_locked).await {
                Err(error) if error.may_pass() => {
                    warn!(partition = self.partition.0, %error, "a partition is not taken back yet")
                }
                done => return done,
            }
            may_be_locked = true;
            self.office.opening.world.clock.sleep(AGAIN_AFTER).await;
        }
    }

    /// One try. Answers also what the owner has written and not told.
    async fn take_over(
        &self,
        open: &Open,
        epoch: Epoch,
        may_be_locked: bool,
    ) -> Result<(Taken, Vec<Arc<Event>>), OpenFailure> {
        let (opening, partition) = (&self.office.opening, self.partition);
        if may_be_locked {
            // What an owner that died has left on the next slot would be waited for.
            opening.unless_replaced(opening.settle_log(partition, open.slot)).await?;
        }
        let taken = opening.take_over(partition, open.slot, epoch).await?;
        // Revisions are all that it could have written with.
        let untold =
            if open.numbers.is_empty() { Vec::new() } else { self.events_between(open.slot, &taken).await? };
        Ok((taken, untold))
    }

    fn settle(&self, open: Open, events: &[Arc<Event>]) {
        for (numbers, _) in open.numbers.into_values() {
            let own = numbers.first..=numbers.last;
            let of_batch = events.iter().filter(|event| own.contains(&event.change.revision)).cloned();
            self.office.numbering.happened_elsewhere(numbers, of_batch.collect());
        }
    }

    /// What the owner has written behind `slot`. Behind the takeover the next leader may have written by now, with revisions that
    /// this one had lent: that would be published here without what came before it in other partitions.
    async fn events_between(&self, slot: Slot, taken: &Taken) -> Result<Vec<Arc<Event>>, ReadFailure> {
        self.assignments.inner.shared.events_after((self.partition, slot), taken.record.revision).await
    }

    fn next_epoch(&self) -> Option<Epoch> {
        let place = self.assignments.place(self.partition.place())?;
        place.lock().next_epoch(self.office.term)
    }
}

async fn strand_when_late(office: &Office, log: &SharedLog) -> Infallible {
    office.opening.world.clock.sleep_until(office.now() + TAKE_BACK_TIME_MAX).await;
    log.set_whereabouts(Whereabouts::Stranded);
    std::future::pending().await
}
