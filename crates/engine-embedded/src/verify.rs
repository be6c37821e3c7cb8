//! Reading segments over again while the engine works, to find damage that no read has met. No lock is held meanwhile, and
//! no snapshot: of a segment that is retired only the open file stays, until the call ends.

use std::io;
use std::sync::Arc;

use engine::{FilePlace, ReadError, Verified};

use crate::format::{SEGMENT_HEADER_LEN, segment_name};
use crate::fs::{File, is_unreadable};
use crate::shared::Shared;
use crate::walk::{WalkError, Walker, read_header};

/// A segment as far as it was written when it was looked up.
struct Written {
    id: u32,
    file: Arc<dyn File>,
    end: u64,
}

/// Reads about `bytes_max` bytes from `at` on, of one segment.
pub(crate) fn verify(shared: &Shared, at: FilePlace, bytes_max: usize) -> Result<Verified, ReadError> {
    let last_file = at.last_file.or_else(|| shared.state.read().segments.keys().next_back().copied());
    let segment = next_segment(shared, at.file)?.filter(|segment| Some(segment.id) <= last_file);
    let Some(segment) = segment else { return Ok(Verified::default()) };
    let start_of = |file| FilePlace { file, last_file, ..FilePlace::default() };
    // The one that was being read may be gone: the next is read from its beginning.
    let at = if segment.id == at.file { FilePlace { last_file, ..at } } else { start_of(segment.id) };
    let next_file = segment.id.checked_add(1).map(start_of);
    let path = || shared.fs.path(&segment_name(segment.id));
    let damaged = |offset: u64, reason: &str| Verified {
        bytes: offset - at.offset.min(offset),
        damage: Some(format!("the data file {} is damaged at offset {offset}: {reason}", path().display())),
        next: next_file,
    };
    match walk(&segment, at, bytes_max as u64) {
        Ok((reached, bytes)) => Ok(Verified { bytes, damage: None, next: reached.or(next_file) }),
        Err(WalkError::Bad { offset, reason }) => Ok(damaged(offset, reason)),
        Err(WalkError::Io(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
            Ok(damaged(at.offset, "the file is shorter than what was written to it"))
        }
        // Read again, it would hold up the search for ever.
        Err(WalkError::Io(error)) if is_unreadable(&error) => {
            Ok(damaged(at.offset, &format!("what follows cannot be read: {error}")))
        }
        Err(WalkError::Io(error)) => {
            Err(ReadError::Unavailable(format!("could not read {}: {error}", path().display())))
        }
    }
}

/// The first segment from this number on that exists.
fn next_segment(shared: &Shared, from: u32) -> Result<Option<Written>, ReadError> {
    let state = shared.state.read();
    if let Some(reason) = &state.closed {
        return Err(ReadError::Closed(reason.clone()));
    }
    let found = state.segments.range(from..).find(|(_, segment)| segment.retired.is_none());
    Ok(found.map(|(&id, segment)| Written { id, file: segment.file.clone(), end: segment.len }))
}

/// Reads frames until there are enough; answers where to go on in this segment, if it goes on, and what was read.
fn walk(segment: &Written, at: FilePlace, bytes_max: u64) -> Result<(Option<FilePlace>, u64), WalkError> {
    let header = read_header(segment.file.as_ref())?;
    let from = match at.offset {
        0 => (SEGMENT_HEADER_LEN as u64, header.first_seq),
        offset => (offset, at.number),
    };
    let mut walker = Walker::within(segment.file.as_ref(), header, from, segment.end);
    while walker.next()?.is_some() {
        if walker.at - at.offset >= bytes_max {
            let reached = FilePlace { offset: walker.at, number: walker.seq, ..at };
            return Ok((Some(reached), walker.at - at.offset));
        }
    }
    Ok((None, walker.at - at.offset))
}
