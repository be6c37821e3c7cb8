//! The past of the keys, for watchers: the newest batches from memory, everything before them from the logs.

mod kept;
mod log_ends;
mod read_ahead;
mod shared_events;
mod shared_steps;
mod silence;
mod step_ends;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use base::{PlantedBug, is_planted};
use bytes::Bytes;
use engine::{Direction, Scan, Snapshot};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use layout::log::{Body, LogRecord, PartitionId, Slot};
use layout::map::PartitionMap;
use layout::meta::Reclaimed;
use layout::object::encode_deleted;
use model::{Change, ChangeKind, Event, KeyRange, Revision};

use crate::error::ReadFailure;
use crate::history::event_to_keep;
use crate::records::{missing_slot, one_slot, partition_map, reclaimed_of};
use crate::state::Shared;
use crate::values::{Found, ReadClass};
pub(crate) use log_ends::LogEnds;
use read_ahead::ChangesPage;
pub(crate) use read_ahead::ReadAhead;
pub(crate) use shared_steps::SharedSteps;
pub(crate) use step_ends::StepEnds;

/// One step through the log in the engine takes at most this many slots.
const SLOTS_PER_STEP_MAX: usize = 64;
/// And about this many bytes of log records.
const LOG_BYTES_PER_STEP_MAX: usize = 1 << 20;
/// So many logs are read at once, in a step that reads several.
pub(crate) const LOGS_AT_ONCE_MAX: usize = 16;
/// And events of about this many bytes; those of one revision stay together, however large they are.
const EVENT_BYTES_PER_STEP_MAX: usize = 8 << 20;
/// One step through the batches in memory takes at most this many.
const BATCHES_PER_STEP_MAX: usize = 256;
/// How far before the end of a log a revision is looked for at first: a server that follows has mostly missed a few slots, and
/// writes wait for one that is about to lead.
const NEAR_THE_END: [u64; 3] = [1, 4, 16];

/// Some of what happened in a range of keys from a revision on.
#[derive(Clone, Debug)]
pub struct EventsPage {
    /// The events, in the order of their revisions. Those of one revision are never split over two pages.
    pub events: Vec<Arc<Event>>,
    /// Every event of the range from the revision asked for through this one is in `events`.
    pub through: Revision,
}

impl Shared {
    /// What happened in `range` from `from` on: the next step's worth. `through` is at least `from`, unless nothing
    /// has happened from there on.
    ///
    /// What memory still holds is told even below the compacted revision: a watcher that is a moment behind when
    /// somebody compacts loses nothing.
    pub(crate) async fn events(&self, from: Revision, range: &KeyRange) -> Result<EventsPage, ReadFailure> {
        if let Some(page) = self.events_in_memory(from, range) {
            return Ok(page);
        }
        // In a box, as all that is large and rare.
        Box::pin(self.shared_step(from, range)).await
    }

    /// What the log says of these revisions: the next step's worth, whether it is published here or not. `ahead` is new, or of the
    /// steps before, which had the same last revision.
    pub(crate) async fn events_of_log(
        &self,
        revisions: RangeInclusive<Revision>,
        ahead: &mut ReadAhead,
    ) -> Result<EventsPage, ReadFailure> {
        let (from, all) = (*revisions.start(), KeyRange::all());
        let snapshot = self.engine.snapshot().await?;
        let (_, end) = self.read_logs(snapshot.as_ref(), revisions, &all, ahead).await?;
        drop(snapshot);
        let (changes, through) = self.step_of(ahead, (from, end), &all);
        let key_values = self.key_values(&changes, from, ReadClass::Normal).await?;
        let events = changes.into_iter().zip(key_values);
        let events = events.map(|(change, key_value)| Arc::new(event_to_keep(change, key_value)));
        Ok(EventsPage { events: events.collect(), through })
    }

    /// Every change at or below `through` in the slots of a partition after `slot`, all of which are there by now.
    /// [`ReadFailure::Compacted`] when some were there and are gone.
    ///
    /// For what was on its way when another partition reached `through`: a batch or two, which fit into memory.
    pub(crate) async fn changes_after(
        &self,
        (partition, slot): (PartitionId, Slot),
        through: Revision,
    ) -> Result<Vec<Change>, ReadFailure> {
        let mut next = slot.next();
        let mut changes = Vec::new();
        let revisions = Revision::NONE..=through;
        loop {
            let snapshot = self.engine.snapshot().await?;
            match self.read_slots(snapshot.as_ref(), (partition, next), &revisions).await {
                Ok((page, after)) => {
                    changes.extend(page.changes);
                    if page.complete {
                        return Ok(changes);
                    }
                    next = after;
                }
                // A slot is missing. What the engine does not tell at the moment is another matter.
                Err(missing @ ReadFailure::Corrupt(_)) => {
                    let compacted = self.values.compacted_in(snapshot.as_ref()).await?;
                    return Err(compacted.map_or(missing, ReadFailure::Compacted));
                }
                Err(failure) => return Err(failure),
            }
        }
    }

    /// As [`Shared::changes_after`], with what the changes put, each in memory of its own.
    pub(crate) async fn events_after(
        &self,
        from: (PartitionId, Slot),
        through: Revision,
    ) -> Result<Vec<Arc<Event>>, ReadFailure> {
        let changes = self.changes_after(from, through).await?;
        let from = changes.first().map_or(Revision::NONE, |change| change.revision);
        self.events_apart(changes, from, ReadClass::Normal).await
    }

    fn events_in_memory(&self, from: Revision, range: &KeyRange) -> Option<EventsPage> {
        let state = self.state.read();
        if from <= state.history.floor() {
            return None;
        }
        let batches = state.history.since(from, BATCHES_PER_STEP_MAX);
        drop(state);
        let (mut page, mut bytes) = (EventsPage { events: Vec::new(), through: from.previous() }, 0);
        let is_wanted = |event: &&Arc<Event>| {
            event.change.revision >= from && range.contains(event.change.key.as_slice())
        };
        for batch in batches {
            for event in batch.events.iter().filter(is_wanted) {
                bytes += event.key_value.len();
                page.events.push(event.clone());
            }
            page.through = batch.revision;
            // A slow watcher keeps its page alive after history has forgotten it.
            if bytes >= EVENT_BYTES_PER_STEP_MAX {
                break;
            }
        }
        Some(page)
    }

    /// Leaves in `ahead` a page of each log of `range`, for a step through these revisions. Returns the partitions as the engine has
    /// them, and how far a log is known that has no more, where that is beyond its last change.
    async fn read_logs(
        &self,
        snapshot: &dyn Snapshot,
        revisions: RangeInclusive<Revision>,
        range: &KeyRange,
        ahead: &mut ReadAhead,
    ) -> Result<(PartitionMap, Option<Revision>), ReadFailure> {
        let read = self.read_logs_in(snapshot, &revisions, range, ahead).await;
        // Read last in the same snapshot: what was missing above is then known to be compacted.
        match self.values.compacted_in(snapshot).await? {
            Some(compacted) if *revisions.start() < compacted => Err(ReadFailure::Compacted(compacted)),
            _ => read,
        }
    }

    async fn read_logs_in(
        &self,
        snapshot: &dyn Snapshot,
        revisions: &RangeInclusive<Revision>,
        range: &KeyRange,
        ahead: &mut ReadAhead,
    ) -> Result<(PartitionMap, Option<Revision>), ReadFailure> {
        let from = *revisions.start();
        // Not as this process knows them: what is split by now may have been written where it does not look yet.
        let map = partition_map(snapshot, &self.space).await?;
        // Where one of several logs ends, nothing at or below the published revision can follow in it.
        let end = Some(*revisions.end()).filter(|end| map.count() > 1 && *end < Revision::MAX);
        let read = |log| async move {
            Ok::<_, ReadFailure>((log, self.changes_in_log(snapshot, log, revisions).await?))
        };
        let lacking = ahead.lacking(logs_of(&map, range, from), from);
        let mut pages = stream::iter(lacking.into_iter().map(read)).buffered(LOGS_AT_ONCE_MAX);
        while let Some((log, page)) = pages.try_next().await? {
            let through = end.filter(|_| page.complete).unwrap_or(page.through);
            ahead.add(log, Arc::new(ChangesPage { through, ..page }));
        }
        Ok((map, end))
    }

    /// The next step's worth of the pages that [`Shared::read_logs`] has read, as of [`ReadAhead::merged`].
    fn step_of(
        &self,
        ahead: &ReadAhead,
        revisions: (Revision, Option<Revision>),
        range: &KeyRange,
    ) -> (Vec<Change>, Revision) {
        let (changes, through) = ahead.merged(revisions, range, EVENT_BYTES_PER_STEP_MAX);
        // Only now: a step below the compacted revision passes over slots that older snapshots still have.
        self.step_ends.note(through, ahead.slots_behind(through));
        (changes, through)
    }

    /// The events of changes from `from` on, each in memory of its own: some may be kept for longer than the others.
    async fn events_apart(
        &self,
        changes: Vec<Change>,
        from: Revision,
        class: ReadClass,
    ) -> Result<Vec<Arc<Event>>, ReadFailure> {
        let key_values = self.key_values(&changes, from, class).await?;
        let events = changes.into_iter().zip(key_values);
        Ok(events
            .map(|(change, read)| Arc::new(event_to_keep(change, Bytes::copy_from_slice(&read))))
            .collect())
    }

    async fn changes_in_log(
        &self,
        snapshot: &dyn Snapshot,
        partition: PartitionId,
        revisions: &RangeInclusive<Revision>,
    ) -> Result<ChangesPage, ReadFailure> {
        let from = *revisions.start();
        // Not below what is compacted: TiKV would pass over all that was trimmed since.
        let not_trimmed = self.compacted().map_or(Revision::NONE, Revision::previous)..from;
        if let Some(first) = self.step_ends.last_within(partition, not_trimmed) {
            match self.read_slots(snapshot, (partition, first), revisions).await {
                // It may have been trimmed since.
                Err(ReadFailure::Corrupt(_)) => {}
                // A whole step of older changes, or of takeovers and fillers: such a page would say that nothing has happened since.
                Ok((page, _)) if !page.complete && page.through < from => {}
                read => return read.map(|(page, _)| page),
            }
        }
        let first = self.slot_of(snapshot, partition, from).await?;
        let (page, _) = self.read_slots(snapshot, (partition, first), revisions).await?;
        Ok(page)
    }

    /// The changes in the slots of a partition from `next` on, a step's worth, and the slot after them.
    async fn read_slots(
        &self,
        snapshot: &dyn Snapshot,
        (partition, mut next): (PartitionId, Slot),
        revisions: &RangeInclusive<Revision>,
    ) -> Result<(ChangesPage, Slot), ReadFailure> {
        let (&from, &published) = (revisions.start(), revisions.end());
        let span = self.space.log_span(partition, next);
        let scan = Scan::forward(span, SLOTS_PER_STEP_MAX, LOG_BYTES_PER_STEP_MAX);
        let found = snapshot.scan(&scan).await?;
        let (through, complete) = (from.previous(), found.next.is_none());
        let passed = vec![(through, next)];
        let mut page = ChangesPage { changes: Vec::new(), from, through, complete, passed, record_bytes: 0 };
        for (key, value) in found.records {
            let (_, slot) = self.space.decode_log_key(&key)?;
            if slot != next {
                return Err(missing_slot(partition, next));
            }
            let record = self.space.decode_log(&key, &value)?;
            let is_last = record.revision > published;
            if let Body::Changes(mut of_slot) = record.body {
                // A process that follows may have shown only a part of the slot yet.
                of_slot.retain(|change| change.revision <= published);
                page.through = of_slot.last().map_or(page.through, |last| page.through.max(last.revision));
                page.changes.extend(of_slot.into_iter().filter(|change| change.revision >= from));
                page.record_bytes += value.len();
            }
            if is_last {
                page.complete = true;
                break;
            }
            next = slot.next();
            page.through = page.through.max(record.revision);
            page.passed.push((page.through, next));
        }
        Ok((page, next))
    }

    async fn key_values(
        &self,
        changes: &[Change],
        from: Revision,
        class: ReadClass,
    ) -> Result<Vec<Bytes>, ReadFailure> {
        let found = changes.iter().map(|change| {
            let key = change.key.as_slice();
            match change.kind {
                ChangeKind::Put(meta) => {
                    let object_key = self.space.object_key(key, change.revision);
                    Found { object_key, meta, key_value: None }
                }
                ChangeKind::Delete => {
                    let key_value = Some(encode_deleted(key, change.revision));
                    Found { key_value, ..Found::key_only(key, TOMBSTONE) }
                }
            }
        });
        let key_values = self.values.load(found.collect(), from, class).await?;
        // What was read is in the cache now, and the name of a deleted object never comes again to take its place.
        for deletion in changes.iter().filter(|change| matches!(change.kind, ChangeKind::Delete)) {
            self.values.deleted(&self.space.object_key(deletion.key.as_slice(), deletion.revision));
        }
        Ok(key_values)
    }

    /// The first slot whose revision is not below `from`, or the one after the newest.
    ///
    /// Found by halving, above the trimmed slots: TiKV keeps what is deleted for a while, and each look among them would pass over all.
    /// The record of the trimming may be behind them after a step that came late, so some are passed over nevertheless.
    async fn slot_of(
        &self,
        snapshot: &dyn Snapshot,
        partition: PartitionId,
        from: Revision,
    ) -> Result<Slot, ReadFailure> {
        let (last, newest) = self.log_ends.newest(snapshot, &self.space, partition).await?;
        if newest.revision < from {
            return Ok(last.next());
        }
        let reclaimed = reclaimed_of(snapshot, &self.space, partition).await?;
        let (mut low, mut high) = (reclaimed.trimmed_through.min(last).next(), last);
        let (mut is_behind_changes, mut near) = (false, NEAR_THE_END.into_iter());
        while low < high {
            let half = low.0 + (high.0 - low.0) / 2;
            let middle = Slot(near.next().map_or(half, |distance| half.max(high.0.saturating_sub(distance))));
            let (slot, record) = self.slot_from(snapshot, partition, middle).await?;
            if record.revision < from {
                low = slot.next();
                is_behind_changes = matches!(record.body, Body::Changes(_));
            } else {
                high = middle;
            }
        }
        if low == last.next() {
            return Ok(low);
        }
        let (found, _) = self.slot_from(snapshot, partition, low).await?;
        // Slots are trimmed in their order, and of changes only those stay that a takeover follows, which stays as well.
        let was_trimmed = !is_behind_changes && reclaimed != Reclaimed::default();
        if found != low && !was_trimmed {
            return Err(missing_slot(partition, low));
        }
        Ok(found)
    }

    /// The first slot at or after `first` that is there.
    async fn slot_from(
        &self,
        snapshot: &dyn Snapshot,
        partition: PartitionId,
        first: Slot,
    ) -> Result<(Slot, LogRecord), ReadFailure> {
        let span = self.space.log_span(partition, first);
        let found = one_slot(snapshot, &self.space, span, Direction::Forward).await?;
        found.ok_or_else(|| missing_slot(partition, first))
    }
}

/// Those that changes in `range` may be in from this revision on: also the logs of the partitions that its own were split off.
fn logs_of(map: &PartitionMap, range: &KeyRange, from: Revision) -> BTreeSet<PartitionId> {
    let since = if is_planted(PlantedBug::LineageIgnored) { Revision::MAX } else { from };
    map.logs_of(range, since).into_iter().map(PartitionId::at).collect()
}

/// The facts of no version at all, for the place of a deletion in a list of versions.
const TOMBSTONE: model::KeyMeta = model::KeyMeta {
    create_revision: Revision::NONE,
    mod_revision: Revision::NONE,
    version: 0,
    lease: model::LeaseId::NONE,
    value_len: 0,
};
