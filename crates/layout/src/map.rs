//! Which partition which user keys belong to, and belonged to.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::{BufMut, Bytes, BytesMut};
use model::{Key, KeyRange, Revision};

use crate::codec::{Damaged, Reader, put_varint, seal, unseal};
use crate::keyspace::KeySpace;
use crate::log::PartitionId;

/// The partitions of the user keys; together they cover all keys, each once.
///
/// Partition 1 begins before every key. A store without this record has that one alone. A partition's *place* is its number
/// less one: the places are dense, and what is split keeps its own, so that a place means the same for ever. The lower part
/// of a partition that is split stays, and the upper part becomes a new one at the next place. So of two maps of one store,
/// the one with more partitions is the newer one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionMap {
    /// In the order of their keys.
    partitions: Vec<Partition>,
    /// Where each is among them, by its place.
    positions: Vec<usize>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Partition {
    id: PartitionId,
    /// Its first key; that of the first is empty.
    start: Bytes,
    /// The partition that it was split off, and the newest revision then: what had changed its keys up to there is in the
    /// log of that one, everything above in its own.
    parent: Option<(PartitionId, Revision)>,
}

/// A cluster has at most so many partitions of user keys: a batch over all of them is one engine batch, and every process
/// follows every log.
pub const PARTITIONS_MAX: usize = 1024;
/// A split key has at most so many bytes: all of them are one record, which each split writes and every process reads.
pub const SPLIT_KEY_BYTES_MAX: usize = 1024;

/// Why keys cannot be split like this.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadSplits {
    /// Not in order.
    #[error("split keys must ascend: {:?} does not come before {:?}", .0.bytes(), .1.bytes())]
    Order(Key, Key),
    /// Too many.
    #[error("{0} split keys are too many: there may be {max} partitions", max = PARTITIONS_MAX)]
    Number(usize),
    /// A key of so many bytes is too long.
    #[error("a split key of {0} bytes is too long: it may have {max}; its beginning will do", max = SPLIT_KEY_BYTES_MAX)]
    Length(usize),
    /// A partition begins there already.
    #[error("a partition begins with {:?} already", .0.bytes())]
    There(Key),
}

fn check_length(key: &Key) -> Result<(), BadSplits> {
    let len = key.as_slice().len();
    if len > SPLIT_KEY_BYTES_MAX { Err(BadSplits::Length(len)) } else { Ok(()) }
}

impl Default for PartitionMap {
    fn default() -> PartitionMap {
        let all = Partition { id: PartitionId::FIRST, start: Bytes::new(), parent: None };
        PartitionMap::of(vec![all])
    }
}

impl PartitionMap {
    /// Of partitions in the order of their keys.
    fn of(partitions: Vec<Partition>) -> PartitionMap {
        let mut positions: Vec<usize> = (0..partitions.len()).collect();
        positions.sort_by_key(|&position| partitions.get(position).map(|partition| partition.id));
        PartitionMap { partitions, positions }
    }

    /// Partitions that are split before each of these keys, from the beginning.
    pub fn split_at(splits: &[Key]) -> Result<PartitionMap, BadSplits> {
        if splits.len() >= PARTITIONS_MAX {
            return Err(BadSplits::Number(splits.len()));
        }
        splits.iter().try_for_each(check_length)?;
        let pairs = splits.iter().zip(splits.iter().skip(1));
        for (key, next) in pairs {
            if key >= next {
                return Err(BadSplits::Order(key.clone(), next.clone()));
            }
        }
        let starts = std::iter::once(Bytes::new()).chain(splits.iter().map(|key| key.bytes().clone()));
        let ids = (PartitionId::FIRST.0..).map(PartitionId);
        let partitions = ids.zip(starts).map(|(id, start)| Partition { id, start, parent: None });
        Ok(PartitionMap::of(partitions.collect()))
    }

    /// These partitions, with the one that `key` belongs to split before it. `newest` is the newest revision of its log.
    pub fn split(&self, key: &Key, newest: Revision) -> Result<PartitionMap, BadSplits> {
        let count = self.count();
        if count >= PARTITIONS_MAX {
            return Err(BadSplits::Number(count));
        }
        check_length(key)?;
        let position = self.position(key.as_slice());
        // No key is below a single zero: the first partition begins there.
        let begins_before = |parent: &&Partition| parent.start != key.bytes() && key.as_slice() != [0];
        let Some(parent) = self.partitions.get(position).filter(begins_before) else {
            return Err(BadSplits::There(key.clone()));
        };
        let parent = Some((parent.id, newest));
        let id = PartitionId::at(count);
        let mut partitions = self.partitions.clone();
        // The key may lie in an event, with its value.
        let start = Bytes::copy_from_slice(key.as_slice());
        partitions.insert(position + 1, Partition { id, start, parent });
        Ok(PartitionMap::of(partitions))
    }

    /// The partitions, in the order of their places.
    pub fn ids(&self) -> impl Iterator<Item = PartitionId> + use<> {
        (0..self.count()).map(PartitionId::at)
    }

    /// How many there are; at least one.
    pub fn count(&self) -> usize {
        self.partitions.len()
    }

    /// The places, in the order of the keys.
    pub fn by_keys(&self) -> impl Iterator<Item = usize> {
        self.partitions.iter().map(|partition| partition.id.place())
    }

    /// The place of the partition that `key` belongs to.
    pub fn place_of(&self, key: &[u8]) -> usize {
        self.partitions.get(self.position(key)).map_or(0, |partition| partition.id.place())
    }

    /// The place of the partition in whose log a change of `key` at `revision` is.
    pub fn place_at(&self, key: &[u8], revision: Revision) -> usize {
        let mut place = self.place_of(key);
        while let Some((parent, newest)) = self.parent(place)
            && revision <= newest
        {
            place = parent;
        }
        place
    }

    /// The place of the partition that the one at this place was split off, and the newest revision then.
    pub fn parent(&self, place: usize) -> Option<(usize, Revision)> {
        let partition = self.partitions.get(*self.positions.get(place)?)?;
        partition.parent.map(|(parent, newest)| (parent.place(), newest))
    }

    /// The keys of the partition at this place; none where there is no partition.
    pub fn range(&self, place: usize) -> KeyRange {
        let Some(&position) = self.positions.get(place) else { return KeyRange::below(Bytes::new()) };
        let start = self.partitions.get(position).and_then(|of| Key::new(of.start.clone()).ok());
        let end = self.partitions.get(position + 1).map(|of| of.start.clone());
        match (start, end) {
            (None, None) => KeyRange::all(),
            (None, Some(end)) => KeyRange::below(end),
            (Some(start), None) => KeyRange::from(&start),
            (Some(start), Some(end)) => KeyRange::between(&start, end),
        }
    }

    /// The places of the partitions that may have keys in `range`.
    pub fn overlapping(&self, range: &KeyRange) -> impl Iterator<Item = usize> {
        self.places_in(self.stretch(range))
    }

    /// Where these partitions are among all, in the order of their keys. Two searches, however many they are.
    pub fn stretch(&self, range: &KeyRange) -> Range<usize> {
        if range.is_empty() {
            return 0..0;
        }
        let Range { start, end: second } = self.stretch_of_key(range.start());
        let behind = self.partitions.get(second..).unwrap_or_default();
        let starts_inside = |of: &Partition| range.compare_to_end(&of.start).is_lt();
        // Most ranges end in their first one.
        let is_longer = behind.first().is_some_and(starts_inside);
        start..second + if is_longer { behind.partition_point(starts_inside) } else { 0 }
    }

    /// As [`PartitionMap::stretch`], of one key.
    pub fn stretch_of_key(&self, key: &[u8]) -> Range<usize> {
        let position = self.position(key);
        position..position + 1
    }

    /// The places of the partitions of a [stretch](PartitionMap::stretch).
    pub fn places_in(&self, stretch: Range<usize>) -> impl Iterator<Item = usize> + use<'_> {
        self.partitions.get(stretch).unwrap_or_default().iter().map(|partition| partition.id.place())
    }

    /// The places of the partitions in whose logs changes of keys in `range` may be, from the revision `from` on.
    pub fn logs_of(&self, range: &KeyRange, from: Revision) -> BTreeSet<usize> {
        let mut places = BTreeSet::new();
        for mut place in self.overlapping(range) {
            // The parents of one that is known are known too.
            while places.insert(place)
                && let Some((parent, newest)) = self.parent(place)
                && from <= newest
            {
                place = parent;
            }
        }
        places
    }

    /// The keys that the partitions begin with, but for the first.
    pub fn splits(&self) -> impl Iterator<Item = &Bytes> {
        self.partitions.iter().skip(1).map(|partition| &partition.start)
    }

    /// The partition at this place.
    pub fn id(&self, place: usize) -> Option<PartitionId> {
        (place < self.count()).then(|| PartitionId::at(place))
    }

    /// Where in the order of the keys the partition is that `key` belongs to.
    fn position(&self, key: &[u8]) -> usize {
        // The first one's start is empty, and below every key.
        self.partitions.partition_point(|of| of.start.as_ref() <= key).saturating_sub(1)
    }

    /// Whether the numbers are 1, 2, 3 and so on, and every parent is older than its child.
    fn is_dense(&self) -> bool {
        let places: BTreeSet<usize> = self.by_keys().collect();
        let of_elders = |of: &Partition| of.parent.is_none_or(|(parent, _)| parent < of.id && parent.0 > 0);
        self.partitions.iter().all(|of| of.id != PartitionId::SYSTEM)
            && places.len() == self.count()
            && places.last().is_some_and(|last| last + 1 == self.count())
            && self.partitions.iter().all(of_elders)
    }
}

impl KeySpace {
    /// Where the [`PartitionMap`] is.
    pub fn partitions_key(&self) -> Bytes {
        self.meta("partitions")
    }

    /// The value of the record of the partitions.
    pub fn encode_partitions(&self, map: &PartitionMap) -> Bytes {
        let mut value = BytesMut::with_capacity(64);
        // As it always was where nothing was split later.
        let encoding =
            if map.partitions.iter().all(|of| of.parent.is_none()) { ENCODING } else { WITH_PARENTS };
        value.put_u8(encoding);
        put_varint(&mut value, map.partitions.len() as u64);
        for Partition { id, start, parent } in &map.partitions {
            put_varint(&mut value, id.0.into());
            put_varint(&mut value, start.len() as u64);
            value.extend_from_slice(start);
            if encoding == WITH_PARENTS {
                let (parent, newest) = parent.unwrap_or((PartitionId::SYSTEM, Revision::NONE));
                put_varint(&mut value, parent.0.into());
                put_varint(&mut value, newest.get().unsigned_abs());
            }
        }
        seal(self.sealed_part(&self.partitions_key()), value)
    }

    /// What the record of the partitions says.
    pub fn decode_partitions(&self, value: &Bytes) -> Result<PartitionMap, Damaged> {
        let key = self.partitions_key();
        let read = || {
            let mut reader = Reader::new(unseal(self.sealed_part(&key), value)?);
            let encoding = reader.u8()?;
            if encoding != ENCODING && encoding != WITH_PARENTS {
                return Err("its encoding is unknown");
            }
            let count = reader.varint()?;
            let mut partitions: Vec<Partition> = Vec::new();
            for _ in 0..count {
                let id = PartitionId(reader.u32()?);
                let start = reader.bytes()?;
                if partitions.last().is_some_and(|before| before.start >= start) {
                    return Err("its keys are not in order");
                }
                let parent = match encoding {
                    WITH_PARENTS => {
                        let parent = PartitionId(reader.u32()?);
                        let newest = Revision::new(reader.positive()?);
                        Some((parent, newest)).filter(|(parent, _)| *parent != PartitionId::SYSTEM)
                    }
                    _ => None,
                };
                partitions.push(Partition { id, start, parent });
            }
            reader.end()?;
            let map = PartitionMap::of(partitions);
            match map.partitions.first() {
                Some(first) if !first.start.is_empty() => Err("it does not begin before every key"),
                Some(_) if map.is_dense() => Ok(map),
                _ => Err("its partitions are not numbered one after the other"),
            }
        };
        read().map_err(|reason| Damaged { kind: "meta", key: key.escape_ascii().to_string(), reason })
    }
}

const ENCODING: u8 = 1;
const WITH_PARENTS: u8 = 2;

#[cfg(test)]
mod tests;
