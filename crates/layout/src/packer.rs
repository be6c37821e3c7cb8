//! The small parts of a batch's records, in one piece of memory.

use bytes::{Bytes, BytesMut};
use model::KeyMeta;

use crate::index::VALUE_BYTES;
use crate::keyspace::{KeySpace, Kind};

/// Makes what [`KeySpace`] does, without an allocation for each: they were four for a write, freed by the engine on another thread.
///
/// Any one of its results keeps the memory of all, so they are for a batch and no cache. The embedded engine keeps a key
/// only while a snapshot from before its latest write is open.
pub struct Packer<'s> {
    space: &'s KeySpace,
    /// Empty between calls. It grows where it was made too small.
    room: BytesMut,
}

impl<'s> Packer<'s> {
    /// With room for the changes that have these object keys: for a copy of each, and an index record.
    pub fn for_changes<'k>(space: &'s KeySpace, object_keys: impl Iterator<Item = &'k Bytes>) -> Packer<'s> {
        // The key of an index record is the shorter one.
        let bytes = object_keys.map(|key| 2 * key.len() + VALUE_BYTES).sum();
        Packer { space, room: BytesMut::with_capacity(bytes) }
    }

    /// A copy. The first clone of a `Bytes` allocates.
    pub fn copy(&mut self, bytes: &[u8]) -> Bytes {
        self.room.extend_from_slice(bytes);
        self.room.split().freeze()
    }

    /// See [`KeySpace::index_key`].
    pub fn index_key(&mut self, key: &[u8]) -> Bytes {
        self.space.begin_key(&mut self.room, Kind::Index);
        self.copy(key)
    }

    /// See [`KeySpace::encode_index`].
    pub fn encode_index(&mut self, record_key: &[u8], meta: &KeyMeta) -> Bytes {
        self.space.put_index(&mut self.room, record_key, meta);
        self.room.split().freeze()
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::index::tests::{any_key, any_meta};

    proptest! {
        #[test]
        fn it_makes_the_same_records_whatever_room_it_has(changes in vec((any_key(), any_meta()), 1..20), foreseen in 0..20_usize) {
            let space = KeySpace::new("p/").unwrap();
            let object_keys = Vec::from_iter(changes.iter().map(|(key, meta)| space.object_key(key.as_slice(), meta.mod_revision)));
            let mut packer = Packer::for_changes(&space, object_keys.iter().take(foreseen));
            let (mut packed, mut single) = (Vec::new(), Vec::new());
            for ((key, meta), object_key) in changes.iter().zip(&object_keys) {
                let record = space.index_key(key.as_slice());
                packed.push([packer.copy(object_key), packer.encode_index(&record, meta), packer.index_key(key.as_slice())]);
                single.push([object_key.clone(), space.encode_index(&record, meta), record]);
            }
            prop_assert_eq!(packed, single);
        }
    }
}
