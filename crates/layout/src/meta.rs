//! Facts about the whole store: what format it has, whose it is, how far it is compacted.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use model::Revision;

use crate::codec::{Damaged, Reader, put_varint, seal, unseal};
use crate::keyspace::{KeySpace, Kind, Span};
use crate::log::{Epoch, Incarnation, PartitionId, Slot};

/// The format that this version writes. One that is larger was written by a newer version: it must not be opened.
pub const FORMAT: u32 = 1;

/// The format of what an import has not finished: no version opens it.
pub const UNFINISHED: u32 = u32::MAX - 1;

/// The record that is written first and says what the others are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The format of all records.
    pub format: u32,
    /// The cluster that they belong to: random, never zero.
    pub cluster_id: u64,
}

/// How far the reclaiming of a partition's log has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reclaimed {
    /// Every change in this slot and those before it has been reclaimed.
    pub changes_through: Slot,
    /// This slot and those before it may be gone. Written before slots go, so that "the slot is absent" can be
    /// told from "the slot was removed".
    pub trimmed_through: Slot,
}

/// Who took the system partition over last, and where it is reached. Written with its first heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    /// The epoch of the takeover: the term.
    pub epoch: Epoch,
    /// The process.
    pub incarnation: Incarnation,
    /// What it is called.
    pub name: String,
    /// Where other members reach it; empty where there are none.
    pub peer_url: String,
    /// In a record of their own, which the first versions did not write: zeros where it was not read.
    pub times: LeaderTimes,
}

/// What others have to know of a leader's time, by the engine's clock. Stored in milliseconds, rounded up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaderTimes {
    /// For so long after each of its records it may answer reads.
    pub lease: Duration,
    /// When the process was started.
    pub started_at: Duration,
}

/// How far a store is that is still being copied from another one, which is served meanwhile.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Moving {
    /// The cluster id of the source.
    pub source: u64,
    /// Every change of the source through this revision is here, as far as its key is copied.
    pub watched: Revision,
    /// The newest revision at which a page of keys was read.
    pub copied_at: Revision,
    /// The first key that is still to be copied; `None` when all are.
    pub rest: Option<Bytes>,
    /// There may be records that make a store of what was copied: log, leases, what the newest revision replaced.
    pub is_ending: bool,
}

impl KeySpace {
    /// Where the step of a move is that has this number. Steps lie in the order of their numbers.
    pub fn moving_key(&self, step: u64) -> Bytes {
        self.meta(&format!("moving/{step:016x}"))
    }

    /// The number of the step whose [`Moving`] is at `key`; `None` for another record.
    pub fn decode_moving_key(&self, key: &Bytes) -> Option<u64> {
        let name = self.strip(Kind::Meta, key)?;
        let step = std::str::from_utf8(name.strip_prefix(b"moving/")?).ok()?;
        u64::from_str_radix(step, 16).ok()
    }

    /// The value of the record of a step.
    pub fn encode_moving(&self, key: &[u8], moving: &Moving) -> Bytes {
        let rest = moving.rest.as_deref();
        let mut value = BytesMut::with_capacity(64 + rest.map_or(0, <[u8]>::len));
        value.put_u8(ENCODING);
        put_varint(&mut value, moving.source);
        put_varint(&mut value, moving.watched.get().unsigned_abs());
        put_varint(&mut value, moving.copied_at.get().unsigned_abs());
        value.put_u8(u8::from(rest.is_some()) | u8::from(moving.is_ending) << 1);
        put_varint(&mut value, rest.map_or(0, <[u8]>::len) as u64);
        value.extend_from_slice(rest.unwrap_or_default());
        seal(self.sealed_part(key), value)
    }

    /// What the record of a step says.
    pub fn decode_moving(&self, key: &Bytes, value: &Bytes) -> Result<Moving, Damaged> {
        let read = || {
            let mut reader = Reader::new(unseal(self.sealed_part(key), value)?);
            if reader.u8()? != ENCODING {
                return Err("its encoding is unknown");
            }
            let source = reader.varint()?;
            let (watched, copied_at) = (revision(reader.varint()?)?, revision(reader.varint()?)?);
            let flags = reader.u8()?;
            if flags > 3 {
                return Err("its flags are unknown");
            }
            let rest = reader.bytes()?;
            reader.end()?;
            let (rest, is_ending) = ((flags & 1 == 1).then_some(rest), flags & 2 == 2);
            Ok(Moving { source, watched, copied_at, rest, is_ending })
        };
        read().map_err(|reason| damaged(key, reason))
    }

    /// Where the [`Identity`] is.
    pub fn identity_key(&self) -> Bytes {
        self.meta("identity")
    }

    /// Where the compacted revision is.
    pub fn compacted_key(&self) -> Bytes {
        self.meta("compacted")
    }

    /// Where a partition's [`Reclaimed`] is.
    pub fn reclaimed_key(&self, partition: PartitionId) -> Bytes {
        self.meta(&format!("reclaimed/{}", partition.0))
    }

    /// Where the [`Leader`] is.
    pub fn leader_key(&self) -> Bytes {
        self.meta("leader")
    }

    /// Where its [`LeaderTimes`] are.
    pub fn leader_times_key(&self) -> Bytes {
        self.meta("leader-times")
    }

    /// Where the member called `name` says that it does not reach the leader.
    pub fn complaint_key(&self, name: &str) -> Bytes {
        self.meta(&format!("complaint/{name}"))
    }

    /// The name of the member that complains at `key`; `None` for another record.
    pub fn decode_complaint_key(&self, key: &Bytes) -> Option<String> {
        let name = self.strip(Kind::Meta, key)?;
        String::from_utf8(name.strip_prefix(b"complaint/")?.to_vec()).ok()
    }

    /// Every complaint.
    pub fn complaint_span(&self) -> Span {
        // '0' follows '/'.
        Span { start: self.meta("complaint/"), end: self.meta("complaint0") }
    }

    /// Every record about the whole store.
    pub fn meta_span(&self) -> Span {
        self.all(Kind::Meta)
    }

    pub(crate) fn meta(&self, name: &str) -> Bytes {
        let mut key = self.key(Kind::Meta, name.len());
        key.extend_from_slice(name.as_bytes());
        key.freeze()
    }

    /// The value of the identity record.
    pub fn encode_identity(&self, identity: Identity) -> Bytes {
        self.encode_numbers(&self.identity_key(), &[identity.format.into(), identity.cluster_id])
    }

    /// What the identity record says.
    pub fn decode_identity(&self, value: &Bytes) -> Result<Identity, Damaged> {
        let [format, cluster_id] = self.decode_numbers(&self.identity_key(), value)?;
        // A format that does not even fit is newer than ours in any case.
        Ok(Identity { format: u32::try_from(format).unwrap_or(u32::MAX), cluster_id })
    }

    /// The value of the record of the compacted revision.
    pub fn encode_compacted(&self, revision: Revision) -> Bytes {
        self.encode_numbers(&self.compacted_key(), &[revision.get().unsigned_abs()])
    }

    /// What the record of the compacted revision says.
    pub fn decode_compacted(&self, value: &Bytes) -> Result<Revision, Damaged> {
        let key = self.compacted_key();
        let [revision] = self.decode_numbers(&key, value)?;
        i64::try_from(revision).map(Revision::new).map_err(|_| damaged(&key, "a number is too large"))
    }

    /// The value of a partition's reclaiming record.
    pub fn encode_reclaimed(&self, partition: PartitionId, reclaimed: Reclaimed) -> Bytes {
        let numbers = [reclaimed.changes_through.0, reclaimed.trimmed_through.0];
        self.encode_numbers(&self.reclaimed_key(partition), &numbers)
    }

    /// What a partition's reclaiming record says.
    pub fn decode_reclaimed(&self, partition: PartitionId, value: &Bytes) -> Result<Reclaimed, Damaged> {
        let [changes, trimmed] = self.decode_numbers(&self.reclaimed_key(partition), value)?;
        Ok(Reclaimed { changes_through: Slot(changes), trimmed_through: Slot(trimmed) })
    }

    /// Keys and values of the records that name a leader.
    pub fn leader_records(&self, leader: &Leader) -> [(Bytes, Bytes); 2] {
        let millis = |time: Duration| u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
        let (Incarnation(whose), LeaderTimes { lease, started_at }) = (leader.incarnation, leader.times);
        let numbers = [(whose >> u64::BITS) as u64, whose as u64, millis(lease), millis(started_at)];
        let times = self.encode_numbers(&self.leader_times_key(), &numbers);
        [(self.leader_key(), self.encode_leader(leader)), (self.leader_times_key(), times)]
    }

    /// What the record of a leader's times says, and whose they are.
    pub fn decode_leader_times(&self, value: &Bytes) -> Result<(Incarnation, LeaderTimes), Damaged> {
        let [high, low, lease, started_at] = self.decode_numbers(&self.leader_times_key(), value)?;
        let [lease, started_at] = [lease, started_at].map(Duration::from_millis);
        Ok((Incarnation(u128::from(high) << u64::BITS | u128::from(low)), LeaderTimes { lease, started_at }))
    }

    fn encode_leader(&self, leader: &Leader) -> Bytes {
        let mut value = BytesMut::with_capacity(64 + leader.name.len() + leader.peer_url.len());
        value.put_u8(ENCODING);
        put_varint(&mut value, leader.epoch.0);
        value.put_u128(leader.incarnation.0);
        for text in [&leader.name, &leader.peer_url] {
            put_varint(&mut value, text.len() as u64);
            value.extend_from_slice(text.as_bytes());
        }
        seal(self.sealed_part(&self.leader_key()), value)
    }

    /// What the record of the leader says.
    pub fn decode_leader(&self, value: &Bytes) -> Result<Leader, Damaged> {
        let key = self.leader_key();
        let read = || {
            let mut reader = Reader::new(unseal(self.sealed_part(&key), value)?);
            if reader.u8()? != ENCODING {
                return Err("its encoding is unknown");
            }
            let (epoch, incarnation) = (Epoch(reader.varint()?), Incarnation(reader.u128()?));
            let (name, peer_url) = (text(&mut reader)?, text(&mut reader)?);
            reader.end()?;
            Ok(Leader { epoch, incarnation, name, peer_url, times: LeaderTimes::default() })
        };
        read().map_err(|reason| damaged(&key, reason))
    }

    /// The value of a complaint about the leader of this term.
    pub fn encode_complaint(&self, key: &[u8], term: Epoch) -> Bytes {
        self.encode_numbers(key, &[term.0])
    }

    /// The term of the leader that a complaint is about.
    pub fn decode_complaint(&self, key: &Bytes, value: &Bytes) -> Result<Epoch, Damaged> {
        let [term] = self.decode_numbers(key, value)?;
        Ok(Epoch(term))
    }

    fn encode_numbers(&self, key: &[u8], numbers: &[u64]) -> Bytes {
        let mut value = BytesMut::with_capacity(32);
        value.put_u8(ENCODING);
        for &number in numbers {
            put_varint(&mut value, number);
        }
        seal(self.sealed_part(key), value)
    }

    fn decode_numbers<const N: usize>(&self, key: &Bytes, value: &Bytes) -> Result<[u64; N], Damaged> {
        let read = || {
            let mut reader = Reader::new(unseal(self.sealed_part(key), value)?);
            if reader.u8()? != ENCODING {
                return Err("its encoding is unknown");
            }
            let mut numbers = [0; N];
            for number in &mut numbers {
                *number = reader.varint()?;
            }
            reader.end()?;
            Ok(numbers)
        };
        read().map_err(|reason| damaged(key, reason))
    }
}

const ENCODING: u8 = 1;

fn revision(number: u64) -> Result<Revision, &'static str> {
    i64::try_from(number).map(Revision::new).map_err(|_| "a number is too large")
}

fn text(reader: &mut Reader) -> Result<String, &'static str> {
    String::from_utf8(reader.bytes()?.into()).map_err(|_| "a text is not UTF-8")
}

fn damaged(key: &[u8], reason: &'static str) -> Damaged {
    Damaged { kind: "meta", key: key.escape_ascii().to_string(), reason }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn what_is_written_reads_back(format: u32, cluster_id: u64, revision in 0..i64::MAX, a: u64, b: u64, p: u32) {
            let space = KeySpace::new("blue").unwrap();
            let identity = Identity { format, cluster_id };
            prop_assert_eq!(space.decode_identity(&space.encode_identity(identity)), Ok(identity));
            let revision = Revision::new(revision);
            prop_assert_eq!(space.decode_compacted(&space.encode_compacted(revision)), Ok(revision));
            let reclaimed = Reclaimed { changes_through: Slot(a), trimmed_through: Slot(b) };
            let partition = PartitionId(p);
            prop_assert_eq!(
                space.decode_reclaimed(partition, &space.encode_reclaimed(partition, reclaimed)),
                Ok(reclaimed)
            );
        }
    }

    proptest! {
        #[test]
        fn how_far_a_move_is_reads_back(
            step: u64,
            source: u64,
            is_ending: bool,
            (watched, at) in (0..i64::MAX, 0..i64::MAX),
            rest: Option<Vec<u8>>,
        ) {
            let space = KeySpace::new("blue").unwrap();
            let key = space.moving_key(step);
            prop_assert_eq!(space.decode_moving_key(&key), Some(step));
            let (watched, copied_at) = (Revision::new(watched), Revision::new(at));
            let moving = Moving { source, watched, copied_at, rest: rest.map(Bytes::from), is_ending };
            prop_assert_eq!(space.decode_moving(&key, &space.encode_moving(&key, &moving)), Ok(moving));
        }
    }

    proptest! {
        #[test]
        fn who_leads_reads_back(epoch: u64, incarnation: u128, name: String, peer_url: String, times: [u64; 2]) {
            let space = KeySpace::new("blue").unwrap();
            let [lease, started_at] = times.map(Duration::from_millis);
            let (incarnation, times) = (Incarnation(incarnation), LeaderTimes { lease, started_at });
            let leader = Leader { epoch: Epoch(epoch), incarnation, name, peer_url, times };
            let [(_, named), (_, timed)] = space.leader_records(&leader);
            prop_assert_eq!(space.decode_leader_times(&timed), Ok((incarnation, times)));
            prop_assert_eq!(Leader { times, ..space.decode_leader(&named).unwrap() }, leader);
        }
    }

    proptest! {
        #[test]
        fn a_complaint_reads_back_and_lies_among_complaints(name: String, term: u64) {
            let space = KeySpace::new("blue").unwrap();
            let (key, span) = (space.complaint_key(&name), space.complaint_span());
            prop_assert!(span.start <= key && key < span.end);
            let value = space.encode_complaint(&key, Epoch(term));
            prop_assert_eq!(space.decode_complaint(&key, &value), Ok(Epoch(term)));
            prop_assert_eq!(space.decode_complaint_key(&key), Some(name));
        }
    }

    #[test]
    fn a_record_under_another_records_key_is_damage() {
        let space = KeySpace::new("").unwrap();
        let value = space.encode_reclaimed(PartitionId(1), Reclaimed::default());
        let error = space.decode_reclaimed(PartitionId(2), &value).unwrap_err();
        assert_eq!(
            error.to_string(),
            "the meta record \\x01reclaimed/2 is damaged: its checksum does not match"
        );
    }
}
