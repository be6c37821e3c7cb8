//! Checks what is to be written and stages its frames.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use engine::{BatchClass, CommitError, Write};

use super::{Pending, Writer};
use crate::config::SEGMENT_BYTES_MIN;
use crate::format::{
    BODY_LEN_MAX, DELETION_VALUE_LEN, FRAME_HEADER_LEN, FrameKind, Record, RecordKind, deletion_value,
    record_len,
};
use crate::index::{Entry, INLINE_BYTES_MAX};
use crate::log::{Spare, allocate_spare};
use crate::queue::{Answer, Commit, Copy, CopyKind};
use crate::shared::Counters;
use crate::state::{APPLY_STEP, Change, Deletion, Move, State};
use crate::upkeep::FULL_RETRY;

/// This part of the reserve is kept for copies: without them nothing would be freed. It has room for what is live in a segment of
/// which three tenths are dead.
const COPY_SHARE_DIVISOR: u64 = 2;

impl Writer {
    /// Checks a batch and stages it; answers at once only when it is refused for want of space.
    pub(super) fn stage_commit(&mut self, mut commit: Commit) {
        if let Some(reason) = &self.broken {
            let _ = commit.answer.send(Err(CommitError::Closed(reason.clone())));
            return;
        }
        self.overlay_staged();
        if let Some(key) = self.conflict(&commit.batch.writes) {
            self.pending.push(Pending::Conflict { commit, key });
            return;
        }
        let len = FRAME_HEADER_LEN + commit.batch.writes.iter().map(write_len).sum::<usize>();
        let purpose = match commit.batch.class {
            BatchClass::Normal => Purpose::Data,
            BatchClass::Reclaim | BatchClass::Urgent => Purpose::Freeing,
        };
        if let Err(error) = self.make_room(len, purpose) {
            let _ = commit.answer.send(Err(error));
            return;
        }
        let plans = self.plan(std::mem::take(&mut commit.batch.writes));
        let seq = self.log.next_seq();
        let changes = if plans.is_empty() { Vec::new() } else { self.stage_records(seq, plans) };
        self.pending.push(Pending::Commit { commit, seq, changes });
    }

    /// Puts what is staged so far into the overlay.
    fn overlay_staged(&mut self) {
        for pending in &self.pending[self.overlaid..] {
            let Pending::Commit { changes, .. } = pending else { continue };
            let changes = changes.iter().map(|change| (change.key.clone(), change.entry.clone()));
            self.overlay.extend(changes);
        }
        self.overlaid = self.pending.len();
    }

    /// The first key that the batch inserts although it exists.
    fn conflict(&self, writes: &[Write]) -> Option<Bytes> {
        writes.chunks(APPLY_STEP).find_map(|chunk| {
            let state = self.shared.state.read();
            chunk.iter().find_map(|write| {
                let Write::Insert(key, _) = write else { return None };
                let exists = match self.overlay.get(key) {
                    Some(entry) => entry.is_some(),
                    None => state.index.get(key).is_some(),
                };
                exists.then(|| key.clone())
            })
        })
    }

    /// The records that the batch becomes: a deletion of nothing becomes none.
    fn plan(&self, writes: Vec<Write>) -> Vec<(Bytes, Plan)> {
        let mut plans = Vec::with_capacity(writes.len());
        let mut writes = writes.into_iter();
        while !writes.as_slice().is_empty() {
            // Taken anew for each step: nobody but this thread changes the index meanwhile.
            let state = self.shared.state.read();
            let step = writes.by_ref().take(APPLY_STEP);
            plans.extend(step.filter_map(|write| self.plan_write(&state, write)));
        }
        plans
    }

    fn plan_write(&self, state: &State, write: Write) -> Option<(Bytes, Plan)> {
        match write {
            Write::Put(key, value) | Write::Insert(key, value) => Some((key, Plan::Put(value))),
            Write::Delete(key) => {
                let covers = match self.overlay.get(&key) {
                    Some(entry) => {
                        // What the staged batches replaced is covered as well.
                        let entry = entry.as_ref()?;
                        let older = state.index.get(&key).map(|older| state.cover(&older));
                        let (first, last) = state.cover(entry);
                        older.map_or((first, last), |older| (first.min(older.0), last.max(older.1)))
                    }
                    None => state.cover(&state.index.get(&key)?),
                };
                Some((key, Plan::Delete(covers)))
            }
        }
    }

    fn stage_records(&mut self, seq: u64, plans: Vec<(Bytes, Plan)>) -> Vec<Change> {
        self.log.stage(FrameKind::Batch, |frame, segment, base| {
            let mut changes = Vec::with_capacity(plans.len());
            for (key, plan) in plans {
                changes.push(match plan {
                    Plan::Put(value) => {
                        let record = Record { kind: RecordKind::Put, seq, key: &key, value: &value };
                        let offset = offset(base, frame.record(record));
                        let value_len = value.len() as u32;
                        let inline = (value.len() <= INLINE_BYTES_MAX).then_some(value);
                        let entry = Entry { segment, offset, value_len, oldest: segment, inline };
                        Change { key, entry: Some(entry), deletion: None }
                    }
                    Plan::Delete(covers) => {
                        let value = deletion_value(covers.0, covers.1);
                        frame.record(Record { kind: RecordKind::Deletion, seq, key: &key, value: &value });
                        let len = record_len(key.len(), value.len()) as u64;
                        Change { key, entry: None, deletion: Some(Deletion { segment, len, covers }) }
                    }
                });
            }
            changes
        })
    }

    /// Stages copies of the records that are still needed.
    pub(super) fn stage_relocation(&mut self, from: u32, records: Vec<Copy>, answer: Answer<()>) {
        let len = FRAME_HEADER_LEN + records.iter().map(copy_len).sum::<usize>();
        if let Err(error) = self.make_room(len, Purpose::Copy) {
            let _ = answer.send(Err(error));
            return;
        }
        self.overlay_staged();
        let state = self.shared.state.read();
        let needed: Vec<_> = records
            .into_iter()
            .filter(|copy| match &copy.kind {
                CopyKind::Put { from, .. } => {
                    !self.overlay.contains_key(&copy.key) && state.is_at(&copy.key, *from)
                }
                CopyKind::Deletion { .. } => true,
            })
            .collect();
        drop(state);
        let seq = self.log.next_seq();
        let (mut moves, mut deletions) = (Vec::new(), Vec::new());
        if !needed.is_empty() {
            let before = self.log.staged();
            self.log.stage(FrameKind::Relocation, |frame, segment, base| {
                for Copy { seq, key, kind } in needed {
                    match kind {
                        CopyKind::Put { value, from } => {
                            let record = Record { kind: RecordKind::Put, seq, key: &key, value: &value };
                            let to = (segment, offset(base, frame.record(record)));
                            moves.push(Move { key, from, to });
                        }
                        CopyKind::Deletion { covers } => {
                            let value = deletion_value(covers.0, covers.1);
                            frame.record(Record {
                                kind: RecordKind::Deletion,
                                seq,
                                key: &key,
                                value: &value,
                            });
                            let len = record_len(key.len(), value.len()) as u64;
                            let deletion = Some(Deletion { segment, len, covers });
                            deletions.push(Change { key, entry: None, deletion });
                        }
                    }
                }
            });
            Counters::add(&self.shared.counters.relocated_bytes, (self.log.staged() - before) as u64);
        }
        self.pending.push(Pending::Relocation { answer, seq, from, moves, deletions });
    }

    /// Stages the word that nothing of a segment is needed.
    pub(super) fn stage_retirement(&mut self, segment: u32, answer: Answer<()>) {
        if let Err(error) = self.make_room(FRAME_HEADER_LEN + 4, Purpose::Copy) {
            let _ = answer.send(Err(error));
            return;
        }
        let seq = self.log.next_seq();
        self.log.stage(FrameKind::Retirement, |frame, _, _| frame.segments([segment]));
        self.pending.push(Pending::Retirement { answer, seq, segment });
    }

    /// Makes sure that a frame of `len` bytes can be staged, beginning a new segment if it must.
    fn make_room(&mut self, len: usize, purpose: Purpose) -> Result<(), CommitError> {
        // What came before in the same group may have broken the log, with a footer at its end.
        if let Some(reason) = &self.broken {
            return Err(CommitError::Closed(reason.clone()));
        }
        if len > BODY_LEN_MAX {
            return Err(CommitError::Unavailable(format!(
                "the batch takes {len} bytes, more than the {BODY_LEN_MAX} that the embedded engine writes at once"
            )));
        }
        if !self.shared.takes_new_data() {
            self.check_reserve(len, purpose)?;
        }
        // Also where there is no space for the rest of this segment: the file of the next may have its own already.
        if self.log.fits(len) { Ok(()) } else { self.roll(len, purpose) }
    }

    /// Who may still write while the reserve is in use, or could not be set aside: new data not at all, what
    /// frees space only while enough is left to copy what is live out of a mostly dead segment.
    fn check_reserve(&mut self, len: usize, purpose: Purpose) -> Result<(), CommitError> {
        let text = match purpose {
            Purpose::Copy => return Ok(()),
            Purpose::Data => {
                "its reserve is in use or could not be set aside; reads, deletions and compaction \
                              still work and free space"
            }
            Purpose::Freeing if self.has_more_than_copies_need(len) => return Ok(()),
            Purpose::Freeing => "its reserve is used up; give the data directory more space",
        };
        let dir = self.shared.config.dir.display();
        Err(CommitError::NoSpace(format!("the disk of {dir} is full: {text}")))
    }

    /// Whether a frame of `len` bytes may be written beside what is kept for copies.
    fn has_more_than_copies_need(&mut self, len: usize) -> bool {
        let len = len as u64;
        // The segment was made of the reserve, or of what space there was.
        let kept = self.kept_for_copies(self.shared.config.reserve_bytes.min(self.log.active.capacity));
        if self.shared.config.clock.now() >= self.look_again_at {
            self.log.take_space();
        }
        if self.log.room() >= len + kept || self.has_room_beside(len + kept) {
            return true;
        }
        let rest = self.first_bytes.checked_sub(len);
        self.first_bytes = rest.unwrap_or(self.first_bytes);
        rest.is_some()
    }

    /// Their share of a reserve of so many bytes, or more while a rewriting needs that: the first bytes are taken out of it.
    fn kept_for_copies(&self, reserve: u64) -> u64 {
        (reserve / COPY_SHARE_DIVISOR).max(self.left_to_copy().map_or(0, |left| left + self.first_bytes))
    }

    fn left_to_copy(&self) -> Option<u64> {
        Some(self.shared.left_to_copy.load(Ordering::Acquire)).filter(|left| *left > 0)
    }

    /// Whether there is room for so many bytes together with the file of the next segment, for which what space there is is taken.
    /// So all of this segment can be used, and none is begun for a few deletions.
    fn has_room_beside(&mut self, wanted: u64) -> bool {
        let missing = wanted.saturating_sub(self.log.room());
        let mut spare = self.shared.spare.lock();
        let is_enough = |spare: &Option<Spare>| spare.as_ref().is_some_and(|spare| spare.len >= missing);
        if is_enough(&spare) {
            return true;
        }
        // Looking for space takes a moment.
        let now = self.shared.config.clock.now();
        // And it begins with giving that file up, on which a rewriting counts.
        if now < self.look_again_at || (spare.is_some() && self.left_to_copy().is_some()) {
            return false;
        }
        // The reserve comes first: beside a segment there may never be enough for it.
        if self.shared.regain_reserve(&mut spare) {
            return true;
        }
        let reserve = self.shared.config.reserve_bytes;
        let for_copies = missing.clamp(reserve / COPY_SHARE_DIVISOR, reserve);
        *spare = allocate_spare(self.shared.fs.as_ref(), for_copies, SEGMENT_BYTES_MIN).ok();
        if !is_enough(&spare) {
            self.look_again_at = now + FULL_RETRY;
        }
        is_enough(&spare)
    }

    /// Begins a new segment with room for a frame of `len` bytes.
    pub(super) fn roll(&mut self, len: usize, purpose: Purpose) -> Result<(), CommitError> {
        if let Some(reason) = &self.broken {
            return Err(CommitError::Closed(reason.clone()));
        }
        let mut spare = self.take_spare(len, purpose)?;
        let is_alone = self.pending.is_empty();
        if !self.log.active.sealed
            && let Err(error) = self.finish(true)
        {
            // Whoever was staged was told; what needs the room was not written yet. Where it was planned on what was staged it
            // must not be written at all.
            if !is_alone || !matches!(error, CommitError::NoSpace(_)) {
                self.give_back(spare);
                return Err(not_written(error));
            }
            // The new file may have the last space of the disk, and the footer lacks a block: that goes first.
            let _ = self.shared.fs.remove(&spare.name);
            drop(spare);
            self.finish(true).map_err(not_written)?;
            spare = self.take_spare(len, purpose)?;
        }
        let segments = self.shared.state.read().existing();
        let name = spare.name.clone();
        let sealed = self.log.begin_segment(spare, &segments).map_err(|failure| {
            // It may be partly written, and a spare or a reserve must be empty.
            let _ = self.shared.fs.remove(&name);
            // The batch itself was not written yet.
            not_written(self.after(failure))
        })?;
        self.shared.state.write().add_segment(&self.log.active);
        self.shared.signals.hint(sealed);
        Ok(())
    }

    /// A file for the next segment: the one prepared, a new one, or, to free space, the reserve.
    fn take_spare(&self, len: usize, purpose: Purpose) -> Result<Spare, CommitError> {
        let segments = self.shared.state.read().segments.len() + 1;
        // Held while a file is allocated or the reserve is taken, so that the upkeep thread does not allocate another, or take
        // the reserve for one that is there.
        let mut prepared = self.shared.spare.lock();
        if let Some(spare) = prepared.take() {
            if self.log.is_enough(&spare, len, segments) {
                return Ok(spare);
            }
            let _ = self.shared.fs.remove(&spare.name);
        }
        let refusal = match self.log.allocate_spare(len, segments) {
            Ok(spare) => return Ok(spare),
            Err(refusal @ CommitError::NoSpace(_)) => refusal,
            Err(other) => return Err(other),
        };
        self.shared.signals.disk_full();
        if self.may_take_reserve(len, purpose)
            && self.shared.reserve.swap(0, Ordering::AcqRel) > 0
            && let Some(reserve) = self.log.take_reserve(len, segments)
        {
            return Ok(reserve);
        }
        Err(refusal)
    }

    /// Also the first batch that frees space leaves the share of copies: smaller ones would get further.
    fn may_take_reserve(&self, len: usize, purpose: Purpose) -> bool {
        let reserve = self.shared.reserve.load(Ordering::Acquire);
        match purpose {
            Purpose::Data => false,
            Purpose::Freeing => len as u64 + self.kept_for_copies(reserve) <= reserve,
            Purpose::Copy => true,
        }
    }

    /// Keeps a file that did not become a segment for the next time.
    fn give_back(&self, spare: Spare) {
        // Upkeep may have prepared another meanwhile.
        if let Some(other) = self.shared.spare.lock().replace(spare) {
            let _ = self.shared.fs.remove(&other.name);
        }
    }
}

/// What a failure means for a batch that was not even staged.
pub(super) fn not_written(error: CommitError) -> CommitError {
    match error {
        CommitError::Undetermined(reason) => CommitError::Closed(reason),
        refusal => refusal,
    }
}

/// What space is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// New data.
    Data,
    /// A batch that frees space or keeps the store alive.
    Freeing,
    /// Copies out of a segment that is about to be deleted.
    Copy,
}

/// What a write becomes.
enum Plan {
    Put(Bytes),
    Delete((u32, u32)),
}

fn write_len(write: &Write) -> usize {
    match write {
        Write::Put(key, value) | Write::Insert(key, value) => record_len(key.len(), value.len()),
        Write::Delete(key) => record_len(key.len(), DELETION_VALUE_LEN),
    }
}

fn copy_len(copy: &Copy) -> usize {
    match &copy.kind {
        CopyKind::Put { value, .. } => record_len(copy.key.len(), value.len()),
        CopyKind::Deletion { .. } => record_len(copy.key.len(), DELETION_VALUE_LEN),
    }
}

/// A position in a segment, which fits 32 bits because segments and frames are limited to a third of that.
fn offset(base: u64, position: usize) -> u32 {
    u32::try_from(base + position as u64).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::sim::SimFs;
    use crate::log::SPARE_PREFIX;
    use crate::tests::writer_alone;

    #[test]
    fn of_two_files_for_the_next_segment_one_is_left() {
        let fs = SimFs::default();
        let (shared, writer) = writer_alone(&fs);
        for _ in 0..2 {
            writer.give_back(allocate_spare(&fs, SEGMENT_BYTES_MIN, SEGMENT_BYTES_MIN).unwrap());
        }
        let left: Vec<_> = fs.names().into_iter().filter(|name| name.starts_with(SPARE_PREFIX)).collect();
        assert_eq!(left, [shared.spare.lock().as_ref().unwrap().name.clone()]);
    }
}
