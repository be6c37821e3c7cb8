use std::hash::BuildHasher;

use bytes::Bytes;
use foldhash::fast::RandomState;
use layout::KeySpace;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{OptionsBuilder, Weighter};

/// What an entry takes beside the bytes of its value, about: itself, its place in the table, what the library notes of
/// those that it dropped lately, and what the allocator rounds up.
const ENTRY_BYTES: u64 = 120;
/// What an entry takes in all, about: from this the library guesses how large its tables get.
const ENTRY_BYTES_GUESSED: u64 = 1024;
/// Parts with a lock and a bound of their own, where each would have room for 32 entries as guessed: more than threads that
/// are likely to want one at once, and few enough that each has room for the largest value at the default bound.
const PARTS: usize = 16;

/// Encoded `KeyValue`s by the versions that they are of, within a bound of bytes.
///
/// An entry has a hash of its object's key instead of that key, which is longer than all else that it needs. Its value
/// tells of which version it is: one of another, with the same hash, is not found.
pub(super) struct ValueCache {
    space: KeySpace,
    entries: Cache<u64, Bytes, Weigh, RandomState>,
    /// Keyed and fast: with the standard one, hashing was a tenth of what a put costs.
    hasher: RandomState,
}

#[derive(Clone)]
struct Weigh;

impl Weighter<u64, Bytes> for Weigh {
    fn weight(&self, _: &u64, key_value: &Bytes) -> u64 {
        key_value.len() as u64 + ENTRY_BYTES
    }
}

impl ValueCache {
    pub(super) fn new(space: KeySpace, bytes_max: u64) -> ValueCache {
        let entries = usize::try_from(bytes_max / ENTRY_BYTES_GUESSED).unwrap_or(usize::MAX);
        let options = OptionsBuilder::new()
            .shards(PARTS)
            .estimated_items_capacity(entries)
            .weight_capacity(bytes_max)
            .build()
            .expect("all that it needs is set");
        let hasher = RandomState::default();
        let entries = Cache::with_options(options, Weigh, hasher, DefaultLifecycle::default());
        ValueCache { space, entries, hasher: RandomState::default() }
    }

    /// Keeps the value of a version, perhaps in place of others.
    pub(super) fn insert(&self, object_key: &Bytes, key_value: Bytes) {
        self.entries.insert(self.hasher.hash_one(object_key.as_ref()), key_value);
    }

    /// Whether more can be kept without dropping anything, about: each part has a bound of its own.
    pub(super) fn has_room(&self) -> bool {
        self.entries.weight() < self.entries.capacity() / 10 * 9
    }

    /// The value of a version, if it is here.
    pub(super) fn get(&self, object_key: &Bytes) -> Option<Bytes> {
        let key_value = self.entries.get(&self.hasher.hash_one(object_key.as_ref()))?;
        self.space.object_key_of(&key_value).is_ok_and(|found| found == object_key).then_some(key_value)
    }
}

#[cfg(test)]
mod tests {
    use layout::object::key_value_of;
    use model::{KeyMeta, LeaseId, Revision};

    use super::*;

    fn space() -> KeySpace {
        KeySpace::new("").unwrap()
    }

    fn version(key: &str, revision: i64, value_len: usize) -> (Bytes, Bytes) {
        let revision = Revision::new(revision);
        let meta = KeyMeta {
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            lease: LeaseId::NONE,
            value_len: u32::try_from(value_len).unwrap(),
        };
        let object_key = space().object_key(key.as_bytes(), revision);
        let object = space().encode_put(&object_key, key.as_bytes(), &meta, &vec![7; value_len]);
        (object_key, key_value_of(&object))
    }

    #[test]
    fn a_version_is_found_and_no_other() {
        let cache = ValueCache::new(space(), 1 << 20);
        let (of_a, value) = version("a", 2, 100);
        cache.insert(&of_a, value.clone());
        assert_eq!(cache.get(&of_a), Some(value));
        assert_eq!(cache.get(&version("a", 3, 100).0), None);
        assert_eq!(cache.get(&version("b", 2, 100).0), None);
    }

    #[test]
    fn the_value_of_another_version_with_the_same_hash_is_not_taken() {
        let cache = ValueCache::new(space(), 1 << 20);
        let (of_a, _) = version("a", 2, 100);
        for (key, revision) in [("b", 2), ("a", 3)] {
            // As if both had one hash.
            cache.insert(&of_a, version(key, revision, 100).1);
            assert_eq!(cache.get(&of_a), None, "{key} at {revision}");
        }
    }

    #[test]
    fn a_cache_holds_no_more_than_its_bound() {
        let cache = ValueCache::new(space(), 1 << 20);
        assert!(cache.has_room());
        for revision in 2..5000 {
            let (object_key, value) = version("a", revision, 1000);
            cache.insert(&object_key, value);
            assert!(cache.entries.weight() <= 1 << 20);
        }
        assert!(!cache.has_room(), "and uses nearly all of it: {}", cache.entries.weight());
    }
}
