//! Giving back what compaction has freed: background work that follows the log, so that it costs what was changed,
//! not what is stored.
//!
//! Each change below the compacted revision names the version that it replaced: that version's object goes, and the
//! tombstone of a deletion with it, in one batch. A change at the compacted revision itself keeps both, because a
//! watcher that was there before may still have to be told of it, with the previous value (until [`crate::replaced`] frees it). Then the slots go, except those that are kept for
//! ever: whoever slept through it all must meet a taken slot (`docs/invariants.md`).
//!
//! A partition that was split off waits for those that it comes from: a key's older versions are named in their logs. Were its
//! tombstone to go before them, a read of the engine would find the key alive again.

mod plan;

use std::sync::Arc;
use std::time::Duration;

use base::{Clock, Failure, GivingWay, PlantedBug, is_planted, without_holding_up};
use bytes::Bytes;
use engine::{Batch, BatchClass, CommitError, Scan, Snapshot, Write};
use layout::log::{Body, PartitionId, Slot};
use layout::map::PartitionMap;
use layout::meta::Reclaimed;
use model::Revision;
use tokio::sync::watch;
use tracing::{debug, warn};

use crate::error::ReadFailure;
use crate::records::reclaimed_of;
use crate::state::Shared;
use plan::{Interrupted, Part, Plan, deletes_per_batch};

/// One engine batch deletes up to about this many records, beside the clients' batches.
pub(crate) const DELETES_PER_BATCH_MAX: usize = 1024;
/// So many partitions are reclaimed at a time: a compaction wakes all of them, and clients' batches wait behind theirs.
pub(crate) const RECLAIMING_AT_ONCE_MAX: usize = 16;
/// One step reads at most this many slots.
pub(crate) const SLOTS_PER_STEP_MAX: usize = 256;
/// And about this many bytes of them; a slot and the one behind it at least.
pub(crate) const LOG_BYTES_PER_STEP_MAX: usize = 4 << 20;
/// One look at a log, of which as a rule the next slot decides, reads this many slots at most.
pub(crate) const SLOTS_PER_LOOK_MAX: usize = 16;
/// How long to wait after the engine refused a step.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// And so many times as long while a part of it is unavailable: a batch that needs that is refused at once, and each try reads its slots anew.
const PAUSES_IN_OUTAGE: usize = 10;
/// Slots of so many bytes take about a quarter of a millisecond to decode, and as long to plan.
const LOG_BYTES_PER_TURN: usize = 128 << 10;

/// How far a compaction has been carried out: everything that the compacted revision named here has freed is gone,
/// but for what readers held.
pub(crate) type Done = watch::Sender<Option<Revision>>;

pub(crate) struct Reclaimer {
    shared: Arc<Shared>,
    partition: PartitionId,
    clock: Arc<dyn Clock>,
    reclaimed: Reclaimed,
    /// A slot behind that, of which only the record itself is left to be dealt with.
    freed: Option<Slot>,
    interrupted: Option<Interrupted>,
    /// All is done that readers allowed when they kept the horizon here.
    held_at: Option<Revision>,
    lineage: Lineage,
    done: Arc<Done>,
}

/// Where the keys of a partition come from.
#[derive(Default)]
pub(crate) struct Lineage {
    /// The partition that it was split off, that one's, and so on, each with the revision through which its log tells of them.
    pub(crate) ancestors: Vec<(PartitionId, Revision)>,
    /// How far the first of them is reclaimed, as long as that matters.
    pub(crate) parent: Option<watch::Receiver<Option<Revision>>>,
}

/// How a step went.
enum Stepped {
    /// More can be done right away.
    More,
    Done,
    /// The rest is needed by a reader, also where that holds up a partition that this one was split off.
    HeldUp,
}

impl Reclaimer {
    pub(crate) fn new(
        shared: Arc<Shared>,
        clock: Arc<dyn Clock>,
        (partition, reclaimed): (PartitionId, Reclaimed),
        lineage: Lineage,
        done: Arc<Done>,
    ) -> Reclaimer {
        Reclaimer {
            shared,
            partition,
            clock,
            reclaimed,
            freed: None,
            interrupted: None,
            held_at: None,
            lineage,
            done,
        }
    }

    /// Reclaims whenever the compacted revision has moved, until `compactions` closes.
    pub(crate) async fn run(
        mut self,
        mut compactions: watch::Receiver<Option<Revision>>,
    ) -> Result<(), Failure> {
        loop {
            let mut is_held_up = false;
            let compacted = *compactions.borrow_and_update();
            if let Some(compacted) = compacted {
                tokio::select! {
                    biased;
                    () = self.wait_for_parent(compacted) => {}
                    // The parent may have got far enough by now, and never to the end.
                    Ok(()) = compactions.changed() => continue,
                }
                is_held_up = self.reclaim(compacted).await?;
                self.done.send_replace(Some(compacted));
            }
            tokio::select! {
                biased;
                changed = compactions.changed() => if changed.is_err() { return Ok(()) },
                // Nobody says when a reader has ended.
                () = self.clock.sleep(RETRY_AFTER), if is_held_up => {}
            }
        }
    }

    /// Waits until the partition that this one was split off has carried a compaction out, unless older logs have nothing to tell any
    /// more: what holds that one up from then on does not concern this one.
    async fn wait_for_parent(&mut self, compacted: Revision) {
        let Some(mut parent) = self.lineage.parent.clone() else { return };
        // Never closed.
        let turn = self.shared.reclaiming.clone().acquire_owned().await;
        if is_planted(PlantedBug::ReclaimsBeforeParent) || self.ancestors_are_done().await == Ok(true) {
            self.lineage.parent = None;
            return;
        }
        drop(turn);
        // One that has ended does so with the process.
        let _ = parent.wait_for(|done| done.is_some_and(|done| done >= compacted)).await;
    }

    /// Carries a compaction out as far as readers allow. Whether they hold some of it up.
    async fn reclaim(&mut self, compacted: Revision) -> Result<bool, Failure> {
        loop {
            let stepped = self.step(compacted).await;
            // Another partition may get on meanwhile: then it is told again with the next try.
            let damage = stepped.as_ref().err().filter(|failure| matches!(failure, ReadFailure::Corrupt(_)));
            self.shared.reclaim_damage.send_replace(damage.cloned());
            match stepped {
                Ok(Stepped::More) => {}
                Ok(Stepped::Done) => return Ok(false),
                Ok(Stepped::HeldUp) => return Ok(true),
                // An engine that has closed itself serves nobody any more, and the process must not go on as if.
                Err(ReadFailure::Closed(reason)) => return Err(Failure { task: "reclaim", reason }),
                Err(error) => {
                    warn!(partition = self.partition.0, error = %error, "reclaiming is held up");
                    self.pause().await;
                }
            }
        }
    }

    async fn pause(&self) {
        for _ in 0..PAUSES_IN_OUTAGE {
            self.clock.sleep(RETRY_AFTER).await;
            if self.shared.engine.unavailable().is_empty() {
                return;
            }
        }
    }

    /// Reads the next slots, and gives back what they have freed.
    async fn step(&mut self, compacted: Revision) -> Result<Stepped, ReadFailure> {
        // Never closed.
        let _turn = self.shared.reclaiming.clone().acquire_owned().await;
        // The compacted revision was moved before the pins are looked at: see `Pins`.
        let horizon = self.shared.pins.lowest().map_or(compacted, |pinned| pinned.next().min(compacted));
        if horizon < compacted && self.held_at == Some(horizon) {
            return Ok(Stepped::HeldUp);
        }
        let snapshot = self.shared.engine.snapshot().await?;
        match reclaimed_of(snapshot.as_ref(), &self.shared.space, self.partition).await {
            // The next leader could not begin with it.
            Err(ReadFailure::Corrupt(error)) => {
                warn!(error, "a record is damaged, and is written anew");
                self.record_known().await?;
            }
            recorded => self.agree_with(recorded?).await?,
        }
        let (records, has_more) = self.next_records(snapshot).await?;
        let bytes: usize = records.iter().map(|(_, value)| value.len()).sum();
        let (mut plan, is_cut) =
            without_holding_up(bytes > LOG_BYTES_PER_TURN, || self.plan(records, horizon))?;
        if !plan.parts.is_empty()
            && !is_planted(PlantedBug::ReclaimsBeforeParent)
            && !self.ancestors_are_done().await?
        {
            return Ok(Stepped::HeldUp);
        }
        if let Some(interrupted) = &self.interrupted {
            plan.resume(interrupted);
        }
        for part in plan.parts {
            let (last, first_delete) = (plan.last, part.deletes.first().cloned());
            self.interrupted = first_delete.map(|first_delete| Interrupted { last, first_delete });
            self.commit(part).await?;
        }
        self.interrupted = None;
        self.freed = plan.freed.or(self.freed);
        Ok(match (has_more || is_cut) && plan.freed.is_some() {
            true => Stepped::More,
            false if horizon < compacted => {
                self.held_at = Some(horizon);
                Stepped::HeldUp
            }
            false => Stepped::Done,
        })
    }

    /// Of the position that is `recorded` and the one that is known here, the later one counts. No slot fences the record: it is ahead
    /// after a batch whose outcome was unclear, and behind after one that came late, as from a leader that has slept.
    async fn agree_with(&mut self, recorded: Reclaimed) -> Result<(), ReadFailure> {
        if recorded.changes_through < self.reclaimed.changes_through {
            return self.record_known().await;
        }
        self.reclaimed = recorded;
        Ok(())
    }

    async fn record_known(&mut self) -> Result<(), ReadFailure> {
        self.commit(Part { deletes: Vec::new(), through: Some(self.reclaimed.changes_through) }).await
    }

    async fn commit(&mut self, Part { deletes, through }: Part) -> Result<(), ReadFailure> {
        let (space, id) = (&self.shared.space, self.partition);
        let reclaimed = through.map(|slot| Reclaimed { changes_through: slot, trimmed_through: slot });
        let mut batch = reclaiming_batch();
        if let Some(reclaimed) = reclaimed {
            batch.put(space.reclaimed_key(id), space.encode_reclaimed(id, reclaimed));
        }
        debug!(partition = id.0, slot = through.map(|slot| slot.0), records = deletes.len(), "reclaiming");
        batch.writes.extend(deletes.into_iter().map(Write::Delete));
        match self.shared.engine.commit(batch).await {
            Ok(()) => {
                self.reclaimed = reclaimed.unwrap_or(self.reclaimed);
                Ok(())
            }
            Err(CommitError::Closed(reason)) => Err(ReadFailure::Closed(reason)),
            // It may be done again: what it deletes never comes back to life.
            Err(error) => Err(ReadFailure::Unavailable(error.to_string())),
        }
    }

    /// Whether everything that older logs tell of the partition's keys is dealt with: once it is, that stays so.
    async fn ancestors_are_done(&mut self) -> Result<bool, ReadFailure> {
        while let Some(&(ancestor, through)) = self.lineage.ancestors.last() {
            let is_known = self.shared.reclaimed_splits.lock().contains(&(ancestor, through));
            if !is_known && !self.is_done(ancestor, through).await? {
                return Ok(false);
            }
            self.shared.reclaimed_splits.lock().insert((ancestor, through));
            self.lineage.ancestors.pop();
        }
        Ok(true)
    }

    /// Whether the changes through this revision in the log of a partition are dealt with.
    async fn is_done(&self, partition: PartitionId, through: Revision) -> Result<bool, ReadFailure> {
        let space = &self.shared.space;
        let snapshot = self.shared.engine.snapshot().await?;
        let Reclaimed { changes_through, .. } = reclaimed_of(snapshot.as_ref(), space, partition).await?;
        let span = space.log_span(partition, changes_through.next());
        let mut pages = Scan::forward(span, SLOTS_PER_LOOK_MAX, LOG_BYTES_PER_STEP_MAX).pages();
        while let Some(page) = pages.next(snapshot.as_ref()).await? {
            for (key, value) in page {
                let record = space.decode_log(&key, &value)?;
                if record.revision > through {
                    return Ok(true);
                }
                if matches!(record.body, Body::Changes(_)) {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// The records of the next slots, and whether there are more behind them.
    async fn next_records(
        &self,
        snapshot: Box<dyn Snapshot>,
    ) -> Result<(Vec<(Bytes, Bytes)>, bool), ReadFailure> {
        let span = self.shared.space.log_span(self.partition, self.reclaimed.changes_through.next());
        let mut pages = Scan::forward(span, SLOTS_PER_STEP_MAX, LOG_BYTES_PER_STEP_MAX).pages();
        let mut records = Vec::new();
        // A slot can be dealt with only together with the one behind it.
        while records.len() < 2
            && let Some(page) = pages.next(snapshot.as_ref()).await?
        {
            records.extend(page);
        }
        Ok((records, pages.has_more()))
    }

    /// What these slots have freed below `horizon`, and whether a damaged one has cut them short. Of a full step that takes some 10 ms.
    fn plan(&self, records: Vec<(Bytes, Bytes)>, horizon: Revision) -> Result<(Plan, bool), ReadFailure> {
        let (space, count) = (&self.shared.space, records.len());
        let (mut slots, mut giving_way) = (Vec::new(), GivingWay::every(LOG_BYTES_PER_TURN));
        for (key, value) in records {
            let (_, slot) = space.decode_log_key(&key)?;
            match space.decode_log(&key, &value) {
                Ok(record) => slots.push((slot, record)),
                // What lies before the damage is dealt with: partitions that were split off there wait for that.
                Err(_) if slots.len() >= 2 => break,
                Err(damage) => return Err(damage.into()),
            }
            giving_way.after(value.len());
        }
        let spared = if is_planted(PlantedBug::ReclaimsTooMuch) { horizon.next() } else { horizon };
        let (partitions, now) =
            (self.shared.look_up(PartitionMap::count), self.shared.state.read().history.events_per_batch());
        let size = deletes_per_batch(&slots, now, partitions, self.shared.engine.limits().background_records);
        Ok((Plan::of((space, self.partition), &slots, spared, self.freed, size), slots.len() < count))
    }
}

/// An empty batch for deletions of what is freed. It is impatient: while it waited for a region that is down, it would hold a turn,
/// and locks in the other regions that readers meet.
pub(crate) fn reclaiming_batch() -> Batch {
    Batch { class: BatchClass::Reclaim, is_impatient: true, ..Batch::new() }
}
