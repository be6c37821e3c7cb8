//! The log of the user keys by itself, and what all logs have in common.

use bytes::Bytes;
use engine::ReadError;
use futures_util::FutureExt;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use layout::log::{Body, Epoch, Incarnation, LogRecord, PartitionId, Slot};
use layout::map::PartitionMap;
use layout::meta::Reclaimed;
use model::{Change, ChangeKind, Key, Revision};

use crate::Checking;
use crate::finding::{Finding, Phase, Problem};
use crate::meta::Positions;
use crate::pages::Pages;
use crate::sum::Sum;

/// Where in the log a revision is, is remembered for every so many slots at first.
const SLOTS_PER_MARK: u64 = 256;
/// Of more marks than these every second one is forgotten: 1 MiB of memory.
const MARKS_MAX: usize = 1 << 16;

/// What the logs of the user keys say.
#[derive(Debug, Default)]
pub(crate) struct UserLogs {
    /// The revision of the newest slot, where all were read.
    pub(crate) newest: Option<Revision>,
    pub(crate) compacted: Option<Revision>,
    /// Of all changes from the compacted revision on.
    pub(crate) sum: Sum,
    pub(crate) map: PartitionMap,
    /// Of each partition, by its place.
    logs: Vec<UserLog>,
}

impl UserLogs {
    /// Whether what a change of the key at `revision` has replaced was given back.
    pub(crate) fn is_reclaimed(&self, key: &Key, revision: Revision) -> bool {
        let log = self.logs.get(self.map.place_at(key.as_slice(), revision));
        log.is_some_and(|log| revision <= log.reclaimed)
    }

    /// The slots among which the changes of the key at `revision` are: of this partition from this one on.
    pub(crate) fn slot_before(&self, key: &Key, revision: Revision) -> (PartitionId, Slot) {
        let place = self.map.place_at(key.as_slice(), revision);
        let slot = self.logs.get(place).map_or(Slot(1), |log| log.slot_before(revision));
        (self.map.id(place).unwrap_or(PartitionId::FIRST), slot)
    }
}

/// What the log of one partition says.
#[derive(Debug, Default)]
struct UserLog {
    /// Everything that the changes through here have replaced was given back.
    reclaimed: Revision,
    /// Where revisions are: the revision before a slot, and the slot.
    marks: Vec<(Revision, Slot)>,
    slots_per_mark: u64,
    sum: Sum,
}

impl UserLog {
    fn mark(&mut self, slot: Slot, before: Revision) {
        let step = self.slots_per_mark.max(SLOTS_PER_MARK);
        if self.marks.last().is_some_and(|(_, last)| slot.0 < last.0.saturating_add(step)) {
            return;
        }
        self.marks.push((before, slot));
        if self.marks.len() > MARKS_MAX {
            let mut index = 0;
            self.marks.retain(|_| {
                index += 1;
                index % 2 == 1
            });
            self.slots_per_mark = step * 2;
        }
    }

    /// The slots among which the changes of `revision` are: from this one on.
    fn slot_before(&self, revision: Revision) -> Slot {
        let at = self.marks.partition_point(|(before, _)| *before < revision);
        at.checked_sub(1).and_then(|at| self.marks.get(at)).map_or(Slot(1), |(_, slot)| *slot)
    }
}

/// The slot that was read last.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Last {
    pub(crate) slot: Slot,
    epoch: Epoch,
    owner: Incarnation,
    pub(crate) revision: Revision,
    /// Whether that slot could be read: else only the slot is its own, and the rest of one before it.
    is_whole: bool,
    doubt: Option<Doubt>,
}

impl Last {
    /// Whether only a later slot tells if this one is in order.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.doubt.is_some()
    }
}

/// Of one or several takeovers in a row among trimmed slots, of which the last ones may be strays: who slept over one has left it where
/// a slot was given up. Only the next other slot tells, as behind strays the log goes on in the epoch before (invariant 12).
#[derive(Clone, Copy, Debug)]
struct Doubt {
    before: (Epoch, Incarnation),
    /// The first slot that is missing unless there are strays, and the next one that is there.
    gap: Option<(Slot, Slot)>,
}

impl Checking<'_> {
    /// Checks them, so many `at_once`.
    pub(crate) async fn user_logs(
        &mut self,
        positions: &Positions,
        at_once: usize,
    ) -> Result<UserLogs, ReadError> {
        let map = positions.map.clone();
        let mut all = UserLogs { compacted: positions.compacted, map: map.clone(), ..UserLogs::default() };
        let checks = Vec::from_iter(map.ids().map(|partition| {
            let mut fork = self.fork();
            async move { fork.user_log(partition, positions).await.map(|log| (log, fork.report)) }.boxed()
        }));
        let mut logs = stream::iter(checks).buffered(at_once);
        while let Some((log, report)) = logs.try_next().await? {
            self.report.merge(report);
            all.sum.merge(log.sum);
            all.logs.push(log);
        }
        all.newest = Some(self.report.revision);
        if let Some(compacted) = positions.compacted.filter(|compacted| *compacted > self.report.revision) {
            let text = format!("it is compacted at {compacted}, above its newest revision");
            let key = self.space.compacted_key();
            self.found(Finding::new(Problem::Contradiction, text).record(&key));
        }
        Ok(all)
    }

    async fn user_log(
        &mut self,
        partition: PartitionId,
        positions: &Positions,
    ) -> Result<UserLog, ReadError> {
        let space = self.space.clone();
        let reclaimed = positions.reclaimed.get(&partition).copied().unwrap_or_default();
        let mut log = UserLog::default();
        let mut last: Option<Last> = None;
        let mut pages = Pages::of(space.log_span(partition, Slot(0)), Phase::Log);
        while let Some((key, value)) = pages.next(self).await? {
            let (read, record) = match self.user_slot(partition, positions, last, (&key, value)) {
                Ok(read) => read,
                Err(unreadable) => {
                    last = unreadable;
                    continue;
                }
            };
            let slot = read.slot;
            if slot <= reclaimed.changes_through {
                log.reclaimed = record.revision;
            } else if last.is_none_or(|last| last.slot <= reclaimed.changes_through) {
                log.reclaimed = log.reclaimed.max(before(&record));
            }
            log.mark(slot, before(&record));
            if let Body::Changes(changes) = &record.body {
                let from = positions.compacted.unwrap_or(Revision::NONE);
                for change in changes.iter().filter(|change| change.revision >= from) {
                    log.sum.add(&change.key, change.revision, &change.kind, change.previous, from);
                }
            }
            last = Some(read);
        }
        self.no_stray(partition, last);
        let newest = last.map_or(Revision::NONE, |last| last.revision);
        self.report.revision = self.report.revision.max(newest);
        if last.is_none() {
            self.empty_log(partition);
        }
        // What is not compacted can never have been given back.
        log.reclaimed = match positions.compacted {
            Some(compacted) => log.reclaimed.min(compacted.previous()),
            None => Revision::NONE,
        };
        Ok(log)
    }

    pub(crate) fn empty_log(&mut self, partition: PartitionId) {
        let text = format!("the log of partition {} is empty", partition.0);
        self.found(Finding::new(Problem::Missing, text));
    }

    /// Checks a slot of the user keys beside the one before it. `Err` is what is known of it where it cannot be read.
    pub(crate) fn user_slot(
        &mut self,
        partition: PartitionId,
        positions: &Positions,
        last: Option<Last>,
        (key, value): (&Bytes, Option<Bytes>),
    ) -> Result<(Last, LogRecord), Option<Last>> {
        let Some((slot, record)) = self.slot(key, value) else {
            // Nothing follows from what cannot be read, and the next slot is not missing for it.
            return Err(after_damage(self.space, key, last));
        };
        let reclaimed = positions.reclaimed.get(&partition).copied().unwrap_or_default();
        // The record of what is trimmed may be behind, but all that goes is compacted. Of several logs each has only some of the
        // revisions, so that a gap may end anywhere behind the last slot: only the sum tells whether changes are lost there.
        let gap_ends =
            last.filter(|_| positions.map.count() > 1).map_or(before(&record), |last| last.revision);
        let gap_is_explained = Some(gap_ends) < positions.compacted;
        let read = self.follows(partition, (slot, &record), last, (reclaimed, gap_is_explained));
        self.user_body((&positions.map, partition), key, &record, last);
        // It may still be there, as right before a takeover. But watches begin behind what counts as trimmed.
        let is_needed = matches!(record.body, Body::Changes(_))
            && positions.compacted.is_some_and(|compacted| record.revision >= compacted);
        if is_needed && slot <= reclaimed.trimmed_through {
            let text = format!(
                "slot {} of partition {} counts as trimmed and is not compacted: watches miss it",
                slot.0, partition.0
            );
            let position = self.space.reclaimed_key(partition);
            self.found(Finding::new(Problem::Contradiction, text).at(record.revision).record(&position));
        }
        Ok((read, record))
    }

    /// Reads a slot, if it can be.
    pub(crate) fn slot(&mut self, key: &Bytes, value: Option<Bytes>) -> Option<(Slot, LogRecord)> {
        self.report.slots += 1;
        let value = value?;
        let read = self.space.decode_log_key(key);
        match read.and_then(|(_, slot)| Ok((slot, self.space.decode_log(key, &value)?))) {
            Ok(read) => Some(read),
            Err(damaged) => {
                self.found(Finding::damaged(&damaged, key));
                None
            }
        }
    }

    /// Whether a slot can follow the one before it. Answers what the next one is to be held against.
    pub(crate) fn follows(
        &mut self,
        partition: PartitionId,
        (slot, record): (Slot, &LogRecord),
        last: Option<Last>,
        (reclaimed, gap_is_explained): (Reclaimed, bool),
    ) -> Last {
        let may_be_stray =
            record.body == Body::Takeover && (slot <= reclaimed.trimmed_through || gap_is_explained);
        let last =
            last.map(|last| if may_be_stray { last } else { self.without_doubt(partition, last, record) });
        let key = self.space.log_key(partition, slot);
        let order = |text: String| Finding::new(Problem::Order, text).at(record.revision).record(&key);
        let expected = last.map_or(Slot(1), |last| last.slot.next());
        // The founding slot, takeovers and what is right before them stay for ever, whatever is compacted.
        let stays = last.is_none_or(|last| last.is_whole && last.epoch < record.epoch);
        let trimmed = slot.0 <= reclaimed.trimmed_through.0.saturating_add(1) || gap_is_explained;
        let gap = (slot > expected && (stays || !trimmed)).then_some((expected, slot));
        let doubt = last.filter(|_| may_be_stray).map(|last| match last.doubt {
            Some(earlier) => Doubt { gap: earlier.gap.or(gap), ..earlier },
            None => Doubt { before: (last.epoch, last.owner), gap },
        });
        let (epoch, owner, revision) = (record.epoch, record.owner, record.revision);
        let read = Last { slot, epoch, owner, revision, is_whole: true, doubt };
        if let Some(gap) = gap.filter(|_| doubt.is_none()) {
            self.missing_slots(partition, gap);
        } else if stays && record.epoch > Epoch(0) && record.body != Body::Takeover {
            let text =
                format!("slot {} of partition {} begins an epoch and is no takeover", slot.0, partition.0);
            self.found(order(text));
        }
        let Some(last) = last else { return read };
        // Strays are in no order among themselves.
        let (epoch, owner) = last.doubt.map_or((last.epoch, last.owner), |doubt| doubt.before);
        let last = Last { epoch, owner, ..last };
        if record.epoch < last.epoch {
            let text = format!(
                "slot {} of partition {} has epoch {} after {}",
                slot.0, partition.0, record.epoch.0, last.epoch.0
            );
            self.found(order(text));
        } else if last.is_whole && record.epoch == last.epoch && record.owner != last.owner {
            let text = format!(
                "slot {} of partition {} has another owner than the one before it, in the same epoch",
                slot.0, partition.0
            );
            self.found(order(text));
        }
        // A leader of a version before ADR 0039 writes 1 there.
        if record.revision < last.revision && partition != PartitionId::SYSTEM {
            let text = format!(
                "slot {} of partition {} has revision {} after {}",
                slot.0, partition.0, record.revision, last.revision
            );
            self.found(order(text));
        }
        read
    }

    /// The slot that was read last, now that the `next` one is known: a stray counts as one of the epoch before it.
    fn without_doubt(&mut self, partition: PartitionId, last: Last, next: &LogRecord) -> Last {
        let (epoch, owner) = match last.doubt {
            // The first of the takeovers may have been real ones.
            Some(Doubt { before, .. }) if next.epoch < last.epoch && next.epoch > before.0 => {
                (next.epoch, next.owner)
            }
            Some(Doubt { before, .. }) if next.epoch < last.epoch => before,
            _ => {
                self.no_stray(partition, Some(last));
                (last.epoch, last.owner)
            }
        };
        Last { epoch, owner, doubt: None, ..last }
    }

    /// The slot that was read last is no stray, as the newest of a log never is.
    pub(crate) fn no_stray(&mut self, partition: PartitionId, last: Option<Last>) {
        if let Some(gap) = last.and_then(|last| last.doubt?.gap) {
            self.missing_slots(partition, gap);
        }
    }

    fn missing_slots(&mut self, partition: PartitionId, (first, behind): (Slot, Slot)) {
        let text = format!("slots {} to {} of partition {} are missing", first.0, behind.0 - 1, partition.0);
        self.found(Finding::new(Problem::Missing, text).record(&self.space.log_key(partition, first)));
    }

    /// Whether a slot holds what one of the user keys may.
    fn user_body(
        &mut self,
        (map, partition): (&PartitionMap, PartitionId),
        key: &Bytes,
        record: &LogRecord,
        last: Option<Last>,
    ) {
        let changes = match &record.body {
            Body::Changes(changes) => changes,
            Body::System(_) => {
                let text = "a slot of the user keys holds changes of the system partition";
                return self.found(Finding::new(Problem::Contradiction, text).record(key));
            }
            Body::Takeover | Body::Released | Body::Filler => return,
        };
        let mut before = last.map_or(Revision::NONE, |last| last.revision).next();
        for change in changes {
            let wrong = wrong_change(change).or_else(|| {
                (change.revision < before).then_some("a change has a revision that is behind one before it")
            });
            if let Some(text) = wrong {
                let finding = Finding::new(Problem::Order, text).of(&change.key, change.revision);
                self.found(finding.record(key));
            }
            before = before.max(change.revision);
            if map.place_at(change.key.as_slice(), change.revision) != partition.place() {
                let text = "a key is changed in the log of a partition that it does not belong to";
                self.found(
                    Finding::new(Problem::Contradiction, text).of(&change.key, change.revision).record(key),
                );
            }
        }
        let newest = changes.last().map(|change| change.revision);
        let is_wrong = match map.count() {
            1 => newest != Some(record.revision),
            // Of a batch over several partitions, each slot has the batch's revision, and may hold no change.
            _ => newest.is_some_and(|newest| newest > record.revision),
        };
        if is_wrong {
            let text = "a slot says another revision than that of its last change";
            self.found(Finding::new(Problem::Contradiction, text).at(record.revision).record(key));
        }
    }
}

/// What is known of the last slot when it cannot be read: that it is there.
pub(crate) fn after_damage(space: &layout::KeySpace, key: &Bytes, last: Option<Last>) -> Option<Last> {
    let Ok((_, slot)) = space.decode_log_key(key) else { return last };
    let owner = Incarnation(0);
    let unknown =
        Last { slot, epoch: Epoch(0), owner, revision: Revision::NONE, is_whole: false, doubt: None };
    Some(last.map_or(unknown, |last| Last { slot, is_whole: false, ..last }))
}

fn wrong_change(change: &Change) -> Option<&'static str> {
    if change.previous >= change.revision {
        return Some("a change has replaced a revision that is not before it");
    }
    match change.kind {
        ChangeKind::Put(meta) if meta.mod_revision != change.revision => {
            Some("a change says another revision than that of its version")
        }
        ChangeKind::Put(meta) => wrong_meta(&meta),
        ChangeKind::Delete => None,
    }
}

/// What no version of a key can say about itself.
pub(crate) fn wrong_meta(meta: &model::KeyMeta) -> Option<&'static str> {
    let is_first = meta.create_revision == meta.mod_revision;
    if meta.create_revision > meta.mod_revision || meta.create_revision.is_none() || meta.version < 1 {
        Some("a version says that it is older than its key")
    } else if is_first != (meta.version == 1) {
        Some("a version says that it is the first, and that it is not")
    } else {
        None
    }
}

/// The revision of the partition before a slot.
fn before(record: &LogRecord) -> Revision {
    match &record.body {
        Body::Changes(changes) => changes.first().map_or(record.revision, |first| first.revision.previous()),
        Body::Takeover | Body::Released | Body::Filler | Body::System(_) => record.revision,
    }
}
