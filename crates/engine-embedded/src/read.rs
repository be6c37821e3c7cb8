//! Reads records by position and checks each: its checksum, and that it is the record that was asked for.

mod disk;
#[cfg(test)]
mod tests;
mod turns;

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use engine::ReadError;
use foldhash::HashMap;

use crate::format::{Record, RecordKind, record_len, segment_name};
use crate::fs::{File, Fs, is_unreadable};
use crate::index::Entry;
use crate::state::State;
pub(crate) use disk::Disk;
use disk::{Asked, Asking};

/// Records that lie this close together in a file are read at once: a read of its own costs more than the bytes.
const GAP_MAX: u64 = 2048;
/// Bytes that are read at once, unless one record alone has more.
const READ_MAX: u64 = 256 << 10;
/// Who wants so many records at once, as a list does, will soon want those around them.
const LIST_RECORDS_MIN: usize = 8;

/// The files that entries point into, taken under the lock so that they stay readable afterwards.
#[derive(Default)]
pub(crate) struct Files(HashMap<u32, Arc<dyn File>>);

/// What values that are read together have in common.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Memory {
    /// They may be parts of what was read, so that nothing is copied: for who keeps all of them, or none for long.
    Shared,
    /// Nothing.
    Own,
}

/// What the disk may be asked for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    /// The records alone.
    Exact,
    /// Also what lies around them, where they are many.
    Around,
}

/// A value that is wanted: whose, where, and the place in the answer.
pub(crate) struct Wanted {
    pub(crate) key: Bytes,
    pub(crate) entry: Entry,
    pub(crate) slot: usize,
}

impl Files {
    /// Keeps the file of `entry` at hand, if reading its value will need it.
    pub(crate) fn keep(&mut self, state: &State, entry: &Entry) {
        if entry.inline.is_none()
            && !self.0.contains_key(&entry.segment)
            && let Some(segment) = state.segments.get(&entry.segment)
        {
            self.0.insert(entry.segment, segment.file.clone());
        }
    }

    /// Reads values that are [in the order of the files](in_order) up to the first that would wait for the disk, and hands each to
    /// `put` with its slot. Returns how many.
    pub(crate) fn read_cached(
        &self,
        fs: &dyn Fs,
        wanted: &[Wanted],
        memory: Memory,
        mut put: impl FnMut(usize, Bytes),
    ) -> Result<usize, ReadError> {
        // One allocation for all that may share it.
        let is_common = |run: &Run<'_>| run.may_share(memory);
        let mut common = BytesMut::zeroed(runs(wanted).filter(is_common).map(|run| run.len).sum());
        let mut done = 0;
        for run in runs(wanted) {
            let mut read = if is_common(&run) { common.split_to(run.len) } else { BytesMut::zeroed(run.len) };
            if !self.of(fs, &run)?.read_cached_at(&mut read, run.start) {
                break;
            }
            run.hand_out(fs, &read.freeze(), memory, &mut put)?;
            done += run.wanted.len();
        }
        Ok(done)
    }

    /// As [`Files::read_cached`], all of them, and in any order. Blocks.
    pub(crate) fn read(
        &self,
        fs: &dyn Fs,
        disk: &Disk,
        wanted: &[Wanted],
        (memory, reach): (Memory, Reach),
        mut put: impl FnMut(usize, Bytes),
    ) -> Result<(), ReadError> {
        let is_list = reach == Reach::Around && wanted.len() >= LIST_RECORDS_MIN;
        let mut asking = Asking::new(disk, is_list);
        // A disk does several reads in little more time than one.
        let (mut unasked, mut awaited) = (runs(wanted), VecDeque::new());
        loop {
            while awaited.len() < disk.share()
                && let Some(run) = unasked.next()
            {
                match asking.ask(self.of(fs, &run)?, run.segment, run.bytes()) {
                    Asked::InMemory(read) => run.hand_out(fs, &read.into(), memory, &mut put)?,
                    Asked::UnderWay(reading) => awaited.push_back((run, reading)),
                }
            }
            let Some((run, reading)) = awaited.pop_front() else { return Ok(()) };
            let read = reading.wait().map_err(|error| run.failure(fs, &error))?;
            run.hand_out(fs, &read.into(), memory, &mut put)?;
        }
    }

    fn of(&self, fs: &dyn Fs, run: &Run<'_>) -> Result<&dyn File, ReadError> {
        let missing =
            || ReadError::Corrupt(format!("the index names the segment {}, which is not open", run.path(fs)));
        self.0.get(&run.segment).map(Arc::as_ref).ok_or_else(missing)
    }
}

/// Records that are read at once, and where they lie.
struct Run<'a> {
    wanted: &'a [Wanted],
    segment: u32,
    start: u64,
    len: usize,
}

fn runs(mut rest: &[Wanted]) -> impl Iterator<Item = Run<'_>> {
    std::iter::from_fn(move || {
        let first = rest.first()?;
        let (segment, start) = (first.entry.segment, u64::from(first.entry.offset));
        let mut end = start + len(first);
        let mut count = 1;
        for next in &rest[1..] {
            let offset = u64::from(next.entry.offset);
            let next_end = offset + len(next);
            if next.entry.segment != segment || offset > end + GAP_MAX || next_end - start > READ_MAX {
                break;
            }
            // The same record may be asked for twice.
            end = end.max(next_end);
            count += 1;
        }
        Some(Run { wanted: rest.split_off(..count)?, segment, start, len: (end - start) as usize })
    })
}

impl Run<'_> {
    fn bytes(&self) -> Range<u64> {
        self.start..self.start + self.len as u64
    }

    /// Whether its values may be parts of what was read: where that is allowed, and no more lies between the records than in them.
    fn may_share(&self, memory: Memory) -> bool {
        memory == Memory::Shared && self.wanted.iter().map(len).sum::<u64>() >= self.len as u64 / 2
    }

    /// Hands the values in what was read to `put`.
    fn hand_out(
        &self,
        fs: &dyn Fs,
        read: &Bytes,
        memory: Memory,
        put: &mut impl FnMut(usize, Bytes),
    ) -> Result<(), ReadError> {
        let shares = self.wanted.len() == 1 || self.may_share(memory);
        for wanted in self.wanted {
            let offset = wanted.entry.offset;
            let value =
                check(&read[(u64::from(offset) - self.start) as usize..], wanted).map_err(|reason| {
                    let (path, key) = (self.path(fs), wanted.key.escape_ascii());
                    ReadError::Corrupt(format!(
                        "{path} at offset {offset}: {reason}; it belongs to the key {key}"
                    ))
                })?;
            put(wanted.slot, if shares { read.slice_ref(value) } else { Bytes::copy_from_slice(value) });
        }
        Ok(())
    }

    fn failure(&self, fs: &dyn Fs, error: &io::Error) -> ReadError {
        let (path, Range { start, end }) = (self.path(fs), self.bytes());
        match error.kind() {
            io::ErrorKind::UnexpectedEof => ReadError::Corrupt(format!("{path} ends before offset {end}")),
            _ if is_unreadable(error) => {
                ReadError::Corrupt(format!("{path} cannot be read at offset {start}: {error}"))
            }
            _ => ReadError::Unavailable(format!("could not read {path} at offset {start}: {error}")),
        }
    }

    fn path(&self, fs: &dyn Fs) -> String {
        fs.path(&segment_name(self.segment)).display().to_string()
    }
}

/// Hands those to `put` that are in memory already, and puts the others in the order of the files.
pub(crate) fn in_order(mut wanted: Vec<Wanted>, mut put: impl FnMut(usize, Bytes)) -> Vec<Wanted> {
    wanted.retain_mut(|wanted| match wanted.entry.inline.take() {
        Some(value) => {
            put(wanted.slot, value);
            false
        }
        None => true,
    });
    wanted.sort_unstable_by_key(|wanted| (wanted.entry.segment, wanted.entry.offset));
    wanted
}

fn len(wanted: &Wanted) -> u64 {
    record_len(wanted.key.len(), wanted.entry.value_len as usize) as u64
}

/// The value of the record at the start of `bytes`, if it is the one wanted.
fn check<'a>(bytes: &'a [u8], wanted: &Wanted) -> Result<&'a [u8], &'static str> {
    let record = Record::decode(bytes).map_err(|damage| damage.0)?;
    if record.kind != RecordKind::Put
        || record.key != wanted.key
        || record.value.len() != wanted.entry.value_len as usize
    {
        return Err("another record is stored there");
    }
    Ok(record.value)
}
