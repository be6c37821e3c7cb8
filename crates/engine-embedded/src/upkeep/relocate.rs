//! Rewriting segments: what is still needed of one is copied to the end of the log, then the segment is retired.

use std::slice;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use engine::{CommitError, ReadError};
use tracing::{debug, warn};

use super::{Upkeep, Work, read_error};
use crate::format::{
    DELETION_VALUE_LEN, FRAME_HEADER_LEN, FrameKind, Record, RecordKind, SEGMENT_HEADER_LEN, hint_name,
    record_len, segment_name,
};
use crate::fs::{File, is_unreadable};
use crate::hint::for_each_record;
use crate::log::allocate_spare;
use crate::queue::{Copy, CopyKind, Request};
use crate::shared::Counters;
use crate::walk::{Frame, WalkError, Walker, read_header};

/// Bytes and records that are copied in one step: a commit that comes meanwhile waits for no more than that.
const STEP_BYTES: usize = 256 << 10;
const STEP_RECORDS: usize = 512;
/// What a step may leave unused at the end of a segment: values are copied as a whole.
const UNUSED_BYTES: u64 = 8 * STEP_BYTES as u64;

/// How much of a segment has to be dead for it to be rewritten: one part in this many.
#[derive(Clone, Copy)]
enum Worth {
    /// Where nobody has asked for it, or the copies would take more space than they give back for now.
    Tenth = 10,
    /// On request. Of small objects that were only created, the log that a compaction frees is less than a tenth.
    Fiftieth = 50,
}

impl Worth {
    /// Whether rewriting a segment gives back enough. What every segment needs for itself does not count.
    fn is_given_back(self, len: u64, needed: u64) -> bool {
        let own = (4 * FRAME_HEADER_LEN + record_len(0, 0)) as u64;
        len.saturating_sub(needed + own) > len / self as u64
    }
}

/// How the rewriting of a segment ended.
#[derive(Debug)]
enum Failure {
    /// The segment cannot be read.
    Read(WalkError),
    /// The log did not take the copies.
    Log(CommitError),
    /// The engine closes.
    Stopped,
    /// Records of it are still live although all were looked at.
    Incomplete,
}

impl From<WalkError> for Failure {
    fn from(error: WalkError) -> Failure {
        Failure::Read(error)
    }
}

impl Upkeep {
    /// Rewrites the worst segments until little enough is dead. Beside enough writes that is never: who asks for a reclaim goes first.
    pub(super) fn reclaim_worst(&self) {
        loop {
            if self.shared.signals.has_reclaims() {
                return self.shared.signals.check();
            }
            let full = self.is_full();
            if !full && !self.shared.state.read().wants_reclaim(&self.shared.config) {
                return;
            }
            let Some(victim) = self.worst(u32::MAX, Worth::Tenth).or_else(|| self.keeps_deletions(u32::MAX))
            else {
                self.shared.state.write().found_nothing_to_rewrite();
                return;
            };
            if let Err(failure) = self.rewrite(victim) {
                self.give_up(victim, &failure);
                return;
            }
            if full {
                self.look_for_space();
            }
            self.urgent();
        }
    }

    /// Rewrites every segment of which a fiftieth or more is not needed, once, and writes the hints of the others. Damage is told
    /// once, whoever found it.
    pub(super) fn reclaim_all(&self) -> Result<(), ReadError> {
        let done = self.rewrite_all();
        // Those that were rewritten need none. On a full disk the reserve goes before them, and the end waits for none.
        if !self.is_full() {
            let hints = self.shared.signals.take_hints().into_iter();
            hints.take_while(|_| !self.shared.signals.is_stopped()).for_each(|source| self.hint(source));
        }
        match self.untold.take() {
            Some(damage) => Err(ReadError::Corrupt(damage)),
            None => done,
        }
    }

    fn rewrite_all(&self) -> Result<(), ReadError> {
        // What the disk could not read a while ago it may read now: a path to it may have been away.
        self.shared.state.write().segments.values_mut().for_each(|segment| segment.unreadable = false);
        let active = {
            let (worth, state) = (self.worth_on_request(), self.shared.state.read());
            state
                .segments
                .iter()
                .find(|(_, segment)| !segment.sealed)
                .is_some_and(|(&id, segment)| worth.is_given_back(segment.len, state.needed(id)))
        };
        if active {
            match self.ask(|answer| Request::Roll { answer }) {
                // A full disk has space for another segment once some of the others are rewritten.
                Ok(()) | Err(CommitError::NoSpace(_)) => {}
                Err(error) => return Err(read_error(&error)),
            }
        }
        self.rewrite_each(|last| self.worst(last, self.worth_on_request()))?;
        // Also what that has copied deletions to.
        self.rewrite_each(|last| self.keeps_deletions(last))
    }

    fn worth_on_request(&self) -> Worth {
        match self.is_full() || self.shared.state.read().keeps_many_retired() {
            true => Worth::Tenth,
            false => Worth::Fiftieth,
        }
    }

    /// Rewrites what `next` names of the segments up to the one that is the last now.
    fn rewrite_each(&self, next: impl Fn(u32) -> Option<u32>) -> Result<(), ReadError> {
        // Those that come into being meanwhile hold what is needed: looking at them again would not end.
        let last = self.shared.state.read().segments.keys().next_back().copied().unwrap_or(0);
        loop {
            let Some(victim) = next(last) else { return Ok(()) };
            if let Err(failure) = self.rewrite(victim) {
                self.give_up(victim, &failure);
                match failure {
                    Failure::Log(error) => return Err(read_error(&error)),
                    Failure::Stopped => return Err(ReadError::Closed("the engine was closed".to_owned())),
                    Failure::Read(WalkError::Io(error)) if !is_unreadable(&error) => {
                        return Err(ReadError::Unavailable(error.to_string()));
                    }
                    // It is left alone from now on, and the others are rewritten all the same. The caller tells of it, or it
                    // is logged.
                    Failure::Read(_) | Failure::Incomplete => {}
                }
            }
            // New data is refused until the reserve is back, and the other segments may take minutes.
            if !self.shared.takes_new_data() {
                self.look_for_space();
            }
            self.urgent();
        }
    }

    /// See [`crate::state::State::keeps_deletions`]; up to `last`. Not on a full disk: by itself it gives nothing back.
    fn keeps_deletions(&self, last: u32) -> Option<u32> {
        let oldest = self.shared.state.read().keeps_deletions(self.shared.config.segment_bytes);
        oldest.filter(|oldest| *oldest <= last && !self.is_full())
    }

    /// The complete segment, up to `last`, of which the largest part is not needed, if that is worth the work. On
    /// a full disk only one whose copies fit into the space that is left: half a copy would free nothing.
    fn worst(&self, last: u32, worth: Worth) -> Option<u32> {
        if !self.is_full() {
            return self.worst_within(last, worth, u64::MAX).map(|(id, _)| id);
        }
        if let Some((id, _)) = self.worst_within(last, worth, self.copy_room()) {
            return Some(id);
        }
        let (id, needed) = self.worst_within(last, worth, u64::MAX)?;
        self.take_copy_room(needed).then_some(id)
    }

    /// That segment, and what is needed of it, among those of which no more than `needed_max` bytes are.
    fn worst_within(&self, last: u32, worth: Worth, needed_max: u64) -> Option<(u32, u64)> {
        let ids = self.shared.state.read().existing();
        let mut worst: Option<(u64, u32, u64)> = None;
        for id in ids.into_iter().filter(|&id| id <= last) {
            // The lock is taken for each, as there may be many.
            let state = self.shared.state.read();
            let Some(segment) = state.segments.get(&id).filter(|segment| segment.may_be_rewritten()) else {
                continue;
            };
            let is_worse = |needed: u64| {
                // In thousandths, so that an old segment goes before a slightly worse new one.
                let part = needed * 1000 / segment.len.max(1);
                let may_be = worth.is_given_back(segment.len, needed) && with_frames(needed) <= needed_max;
                (may_be && worst.is_none_or(|(least, ..)| part < least)).then_some((part, id, needed))
            };
            // What lives rules most out: to weigh the deletions takes thousands of look-ups.
            worst = is_worse(segment.live).and_then(|_| is_worse(state.needed(id))).or(worst);
        }
        worst.map(|(_, id, needed)| (id, needed))
    }

    /// Bytes that can be copied without taking space from the file system.
    fn copy_room(&self) -> u64 {
        let reserve = self.shared.reserve.load(Ordering::Acquire);
        let spare = self.shared.spare.lock().as_ref().map_or(0, |spare| spare.len);
        // Not within the next line: a reader that comes twice meets a writer that waits for its first time, and both for ever.
        let own = self.own_bytes();
        let room = self.shared.state.read().room;
        // A step that does not fit into the rest of a segment goes into the next, and leaves as much unused.
        let both = (room + spare).saturating_sub(UNUSED_BYTES);
        room.max(reserve).max(spare).max(both).saturating_sub(own)
    }

    /// Takes space for copies from a disk that has too little for a reserve. Whether there was enough.
    fn take_copy_room(&self, needed: u64) -> bool {
        let len = with_frames(needed) + self.own_bytes();
        let mut spare = self.shared.spare.lock();
        let fs = self.shared.fs.as_ref();
        if spare.as_ref().is_none_or(|spare| spare.len < len) {
            if let Some(small) = spare.take() {
                // What it has is a part of what is needed.
                let _ = fs.remove(&small.name);
            }
            *spare = allocate_spare(fs, len, len).ok();
        }
        spare.is_some()
    }

    /// What a segment takes for itself.
    fn own_bytes(&self) -> u64 {
        let segments = self.shared.state.read().segments.len();
        (SEGMENT_HEADER_LEN + 4 * FRAME_HEADER_LEN + 4 * segments) as u64
    }

    /// Does what commits may soon wait for.
    fn urgent(&self) {
        while let Some(work) = self.shared.signals.take_urgent() {
            match work {
                Work::Spare => self.spare(),
                Work::GiveBack => self.give_back(),
                Work::Hint(source) => self.hint(source),
                Work::Stop | Work::Check | Work::Reclaim(_) | Work::Nothing => {}
            }
        }
    }

    fn give_up(&self, segment: u32, failure: &Failure) {
        match failure {
            Failure::Read(error) => {
                self.report(segment, error, "the segment is not rewritten");
                if let WalkError::Io(error) = error
                    && is_unreadable(error)
                {
                    // Tried again, it would be the worst again, and no other would ever be rewritten.
                    let file = self.shared.fs.path(&segment_name(segment));
                    self.tell(format!("{} could not be read: {error}", file.display()));
                    self.mark(segment, |segment| segment.unreadable = true);
                }
            }
            // Tried again and again while the disk is full; whoever wants to write is told.
            Failure::Log(CommitError::NoSpace(reason)) => {
                debug!(segment, reason, "could not rewrite a segment")
            }
            Failure::Log(error) => warn!(segment, %error, "could not rewrite a segment"),
            Failure::Stopped => {}
            Failure::Incomplete => {
                tracing::error!(segment, "a segment is kept: the index names records that it does not hold");
                self.mark(segment, |segment| segment.damaged = true);
            }
        }
    }

    /// Copies what is needed of a segment, retires it, and removes its file.
    fn rewrite(&self, segment: u32) -> Result<(), Failure> {
        let Some(file) = self.shared.state.read().segments.get(&segment).map(|segment| segment.file.clone())
        else {
            return Ok(());
        };
        debug!(segment, "rewriting a segment");
        let needed = self.shared.state.read().needed(segment);
        self.shared.left_to_copy.store(with_frames(needed), Ordering::Release);
        let copied = self.copy_needed(segment, file.as_ref());
        self.shared.left_to_copy.store(0, Ordering::Release);
        copied?;
        drop(file);
        let live = self.shared.state.read().segments.get(&segment).map_or(0, |segment| segment.live);
        if live != 0 {
            return Err(Failure::Incomplete);
        }
        self.ask(|answer| Request::Retire { segment, answer }).map_err(Failure::Log)?;
        Counters::add(&self.shared.counters.segments_retired, 1);
        self.remove(segment);
        Ok(())
    }

    /// Copies what is needed of a segment.
    fn copy_needed(&self, segment: u32, file: &dyn File) -> Result<(), Failure> {
        let header = read_header(file)?;
        let walk = || Walker::new(file, header).map_err(WalkError::Io);
        // All of it is read before any of it is copied: a segment that was copied in part, and stays because the rest cannot be
        // read, would have to be covered by every later deletion, of whatever key.
        let mut walker = walk()?;
        while let Some(frame) = walker.next_of_sealed()? {
            check_records(&frame)?;
        }
        walker = walk()?;
        let mut step = Step::default();
        while let Some(frame) = walker.next_of_sealed()? {
            if !matches!(frame.header.kind, FrameKind::Batch | FrameKind::Relocation) {
                continue;
            }
            let mut records = Vec::new();
            for_each_record(&frame, |record, offset| records.push((record, offset)))?;
            let mut rest = records.iter();
            while !rest.as_slice().is_empty() {
                self.gather(segment, &mut rest, &mut step);
                if step.is_full() {
                    self.copy(segment, &mut step)?;
                }
            }
        }
        self.copy(segment, &mut step)
    }

    /// Takes records until the step is full, or for as long as the lock may be held, and adds those that are needed.
    fn gather(&self, segment: u32, records: &mut slice::Iter<'_, (Record<'_>, u32)>, step: &mut Step) {
        let state = self.shared.state.read();
        for (record, offset) in records.take(STEP_RECORDS) {
            let from = (segment, *offset);
            let kind = match record.kind {
                RecordKind::Put if state.is_at(record.key, from) => {
                    CopyKind::Put { value: Bytes::copy_from_slice(record.value), from }
                }
                RecordKind::Deletion if state.exists_in(record.covers(), segment) => {
                    CopyKind::Deletion { covers: record.covers() }
                }
                RecordKind::Put | RecordKind::Deletion => continue,
            };
            step.add(Copy { seq: record.seq, key: Bytes::copy_from_slice(record.key), kind });
            if step.is_full() {
                return;
            }
        }
    }

    fn copy(&self, segment: u32, step: &mut Step) -> Result<(), Failure> {
        if self.shared.signals.is_stopped() {
            return Err(Failure::Stopped);
        }
        if step.records.is_empty() {
            return Ok(());
        }
        let records = std::mem::take(&mut step.records);
        let bytes = (std::mem::take(&mut step.bytes) + records.len() * record_len(0, 0)) as u64;
        self.ask(|answer| Request::Relocate { segment, records, answer }).map_err(Failure::Log)?;
        // Only this thread changes it.
        let left = &self.shared.left_to_copy;
        left.store(left.load(Ordering::Acquire).saturating_sub(bytes), Ordering::Release);
        Ok(())
    }

    /// Removes the files of a retired segment. Snapshots that need it have it open. What a crash leaves is
    /// removed at the next start.
    fn remove(&self, segment: u32) {
        let fs = &self.shared.fs;
        // The hint may not have been written yet.
        let _ = fs.remove(&hint_name(segment));
        if let Err(error) = fs.remove(&segment_name(segment)).and_then(|()| fs.sync_dir()) {
            warn!(segment, %error, "could not remove a retired segment");
        }
        self.give_back();
    }

    /// Gives back the space of the retired segments that no snapshot needs.
    pub(super) fn give_back(&self) {
        let files = self.shared.state.write().forget_files();
        for mut file in files {
            // One that a read still has is given back at once, when that ends. So is what an error leaves.
            let _ = Arc::get_mut(&mut file).map(File::give_back);
        }
    }
}

/// Records that are copied together.
#[derive(Default)]
struct Step {
    records: Vec<Copy>,
    bytes: usize,
}

impl Step {
    fn add(&mut self, copy: Copy) {
        self.bytes += copy.key.len()
            + match &copy.kind {
                CopyKind::Put { value, .. } => value.len(),
                CopyKind::Deletion { .. } => DELETION_VALUE_LEN,
            };
        self.records.push(copy);
    }

    fn is_full(&self) -> bool {
        self.bytes >= STEP_BYTES || self.records.len() >= STEP_RECORDS
    }
}

/// Looks at the checksum of each record. Its copy gets a new one, with which a damaged record would pass for whole.
fn check_records(frame: &Frame<'_>) -> Result<(), WalkError> {
    let mut checked = Ok(());
    for_each_record(frame, |_, offset| {
        let start = (u64::from(offset) - frame.body_start) as usize;
        if let Err(damage) = Record::decode(&frame.body[start..]) {
            checked = Err(WalkError::Bad { offset: offset.into(), reason: damage.0 });
        }
    })?;
    checked
}

/// What copies of so many bytes take.
fn with_frames(needed: u64) -> u64 {
    needed + needed / 64
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;
    use std::sync::atomic::AtomicBool;
    use std::sync::mpsc;
    use std::thread;
    use std::time::Duration;

    use super::*;
    use crate::Config;
    use crate::fs::sim::SimFs;
    use crate::index::{Index, Siblings};
    use crate::shared::Shared;
    use crate::state::State;

    /// Far more than it takes: what is not done then never ends.
    const HANGS_AFTER: Duration = Duration::from_secs(60);

    #[test]
    fn who_looks_for_room_does_not_wait_for_a_writer_that_waits_for_it() {
        let state = State::new(Index::new(Siblings::default()), BTreeMap::new(), 0);
        let shared = Arc::new(Shared::new(Config::new("data"), Arc::new(SimFs::default()), state, 0));
        let (done, is_done) = mpsc::channel();
        let is_over = Arc::new(AtomicBool::new(false));
        let (upkeep, over) = (Upkeep::new(shared.clone()), is_over.clone());
        let start = |name: &str, work: Box<dyn FnOnce() + Send>| {
            thread::Builder::new().name(name.to_owned()).spawn(work).unwrap();
        };
        let looks = move || {
            for _ in 0..200_000 {
                upkeep.copy_room();
            }
            over.store(true, Ordering::Relaxed);
            let _ = done.send(());
        };
        let writes = move || {
            while !is_over.load(Ordering::Relaxed) {
                shared.state.write().room += 1;
            }
        };
        start("looks", Box::new(looks));
        start("writes", Box::new(writes));
        assert!(is_done.recv_timeout(HANGS_AFTER).is_ok(), "both wait for ever");
    }
}
