//! etcd's log of requests, `member/wal`. What etcd has acknowledged is there; its own file has it a moment later.

use std::path::{Path, PathBuf};
use std::{fs, io};

use bytes::{Buf, Bytes};
use prost::Message;

/// A record begins with its length, and the highest byte of that says how many bytes fill it up.
const LEN_BITS: u32 = 56;
const IS_FILLED_UP: u64 = 1 << 63;
const FILLED_UP: u64 = 7;

/// The kind of a record that holds an entry.
const ENTRY: i64 = 2;
/// The kind of one that says that the state was saved, or was received from the leader.
const SNAPSHOT: i64 = 5;
/// The kind of an entry that holds a request. Others are about members.
const REQUEST: i32 = 0;

/// A record, as etcd's `walpb.Record`.
#[derive(Clone, PartialEq, Eq, prost::Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(bytes = "bytes", tag = "3")]
    data: Bytes,
}

/// An entry, as etcd's `raftpb.Entry`.
#[derive(Clone, PartialEq, Eq, prost::Message)]
struct Entry {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(uint64, tag = "3")]
    index: u64,
    /// A leader that begins writes an entry without any.
    #[prost(bytes = "bytes", tag = "4")]
    data: Bytes,
}

/// As etcd's `walpb.Snapshot`.
#[derive(Clone, PartialEq, Eq, prost::Message)]
struct Snapshot {
    #[prost(uint64, tag = "1")]
    index: u64,
}

/// The records that tell how far a member has come.
enum Logged {
    Entry(Entry),
    Snapshot(Snapshot),
}

/// What a crash leaves at the end of a log.
struct Torn;

/// The files of etcd's log in `dir`, in their order.
pub fn log_files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let files = fs::read_dir(dir)?.map(|entry| Ok(entry?.path()));
    let mut files = files.collect::<io::Result<Vec<_>>>()?;
    files.retain(|file| file.extension().is_some_and(|extension| extension == "wal"));
    // Their names are numbers, all of one length.
    files.sort();
    Ok(files)
}

/// Whether the log in `dir` has a request behind the entry `applied`, or tells of a later state: etcd notes one that it was sent before
/// that replaces its file. A torn record may have been a request. One file is in memory at a time, of 64 MB as etcd has them.
pub(crate) fn has_more(dir: &Path, applied: u64) -> io::Result<bool> {
    let mut missing = None;
    for file in log_files(dir)? {
        let mut rest = Bytes::from(fs::read(file)?);
        loop {
            let entry = match next(&mut rest) {
                Err(Torn) => return Ok(true),
                Ok(None) => break,
                Ok(Some(Logged::Snapshot(state))) if state.index > applied => return Ok(true),
                Ok(Some(Logged::Snapshot(_))) => continue,
                Ok(Some(Logged::Entry(entry))) => entry,
            };
            // A new leader writes over what was not agreed upon, from this entry on.
            missing = missing.filter(|missing| *missing < entry.index);
            if entry.kind == REQUEST && !entry.data.is_empty() && entry.index > applied {
                missing = missing.or(Some(entry.index));
            }
        }
    }
    Ok(missing.is_some())
}

/// The next of them in a file; none at its end, which is filled with zeros.
fn next(rest: &mut Bytes) -> Result<Option<Logged>, Torn> {
    loop {
        let frame = rest.try_get_u64_le().unwrap_or_default();
        if frame == 0 {
            return Ok(None);
        }
        let filled_up = if frame & IS_FILLED_UP == 0 { 0 } else { (frame >> LEN_BITS) & FILLED_UP };
        let len = frame & ((1 << LEN_BITS) - 1);
        if len + filled_up > rest.len() as u64 {
            return Err(Torn);
        }
        let record = rest.split_to(usize::try_from(len).map_err(|_| Torn)?);
        rest.advance(usize::try_from(filled_up).map_err(|_| Torn)?);
        let record = Record::decode(record).map_err(|_| Torn)?;
        let logged = match record.kind {
            ENTRY => Entry::decode(record.data).map(Logged::Entry),
            SNAPSHOT => Snapshot::decode(record.data).map(Logged::Snapshot),
            _ => continue,
        };
        return logged.map(Some).map_err(|_| Torn);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, kind: i32, data: &'static str) -> Record {
        let entry = Entry { kind, index, data: data.into() };
        Record { kind: ENTRY, data: entry.encode_to_vec().into() }
    }

    /// A file of these records, as etcd allocates it: with zeros behind them.
    fn file_of(records: &[Record]) -> Vec<u8> {
        let mut file = Vec::new();
        for record in records {
            let record = record.encode_to_vec();
            let filled_up = record.len().next_multiple_of(8) - record.len();
            let mark = if filled_up == 0 { 0 } else { 0x80 | filled_up as u64 };
            file.extend_from_slice(&(record.len() as u64 | mark << LEN_BITS).to_le_bytes());
            file.extend_from_slice(&record);
            file.resize(file.len() + filled_up, 0);
        }
        file.resize(file.len() + 100, 0);
        file
    }

    #[test]
    fn only_requests_that_count_and_are_not_applied_are_missing() {
        let temp = tempfile::tempdir().unwrap();
        let write = |name: &str, file: &[u8]| fs::write(temp.path().join(name), file).unwrap();
        let has_more = |applied| has_more(temp.path(), applied).unwrap();
        let state = Record { kind: 3, data: "any".into() };
        write(
            "0000-0000.wal",
            &file_of(&[state, entry(1, 1, "member"), entry(2, 0, "a"), entry(3, 0, "bcd")]),
        );
        assert_eq!([1, 2, 3].map(has_more), [true, true, false]);
        // The next leader knows of no entry 3, and begins with an empty one.
        write("0001-0003.wal", &file_of(&[entry(3, 0, "")]));
        assert_eq!([1, 2, 3].map(has_more), [true, false, false]);
        write("0.tmp", &[0xff; 100]);
        assert!(!has_more(2));
        let file = file_of(&[entry(4, 0, "e")]);
        write("0002-0004.wal", &file[..12]);
        assert!(has_more(4), "a record that is cut off");
    }

    #[test]
    fn a_state_that_was_received_and_has_not_replaced_the_file_is_missing() {
        let temp = tempfile::tempdir().unwrap();
        let received = Record { kind: SNAPSHOT, data: Snapshot { index: 100 }.encode_to_vec().into() };
        fs::write(temp.path().join("0000-0000.wal"), file_of(&[entry(3, 0, "a"), received])).unwrap();
        assert_eq!([3, 100].map(|applied| has_more(temp.path(), applied).unwrap()), [true, false]);
    }
}
