use std::hash::BuildHasher;

use bytes::Bytes;
use foldhash::fast::RandomState;
use layout::KeySpace;
use model::Revision;
use parking_lot::RwLock;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{OptionsBuilder, Weighter};

use super::replaced::Replaced;

/// What an entry takes beside the bytes of its value, about: itself, its place in the table, what the library notes of
/// those that it dropped lately, and what the allocator rounds up.
const ENTRY_BYTES: u64 = 120;
/// What an entry takes in all, about: from this the library guesses how large its tables get.
const ENTRY_BYTES_GUESSED: u64 = 1024;
/// Parts with a lock and a bound of their own, where each would have room for 32 entries as guessed: more than threads that
/// are likely to want one at once, and few enough that each has room for the largest value at the default bound.
const PARTS: usize = 16;
/// One byte in so many is for versions that were replaced. By default these are the last 2,000 pods of 2 KiB, or 5,000 leases of
/// nodes: watchers ask for them within milliseconds.
const REPLACED_ONE_IN: u64 = 16;

/// Encoded `KeyValue`s within a bound of bytes: the newest version of each key, and those that were replaced last.
///
/// A version that nobody will read again has to be taken out. The library keeps what came first until something else is read twice,
/// and so would be full of such versions for ever.
///
/// An entry has a hash of its key instead of that key, which is longer than all else that it needs. Its value
/// tells of which version it is: one of another, with the same hash, is not found.
pub(super) struct ValueCache {
    space: KeySpace,
    newest: Cache<u64, (Revision, Bytes), Weigh, RandomState>,
    replaced: RwLock<Replaced>,
    /// Keyed and fast: with the standard one, hashing was a tenth of what a put costs.
    hasher: RandomState,
}

#[derive(Clone)]
struct Weigh;

impl Weighter<u64, (Revision, Bytes)> for Weigh {
    fn weight(&self, _: &u64, (_, key_value): &(Revision, Bytes)) -> u64 {
        weight(key_value)
    }
}

/// What a value counts towards the bound.
pub(super) fn weight(key_value: &Bytes) -> u64 {
    key_value.len() as u64 + ENTRY_BYTES
}

impl ValueCache {
    pub(super) fn new(space: KeySpace, bytes_max: u64) -> ValueCache {
        let entries = usize::try_from(bytes_max / ENTRY_BYTES_GUESSED).unwrap_or(usize::MAX);
        let of_replaced = bytes_max / REPLACED_ONE_IN;
        let options = OptionsBuilder::new()
            .shards(PARTS)
            .estimated_items_capacity(entries)
            .weight_capacity(bytes_max - of_replaced)
            .build()
            .expect("all that it needs is set");
        let newest = Cache::with_options(options, Weigh, RandomState::default(), DefaultLifecycle::default());
        ValueCache {
            space,
            newest,
            replaced: RwLock::new(Replaced::new(of_replaced)),
            hasher: RandomState::default(),
        }
    }

    /// Keeps the value of a version, perhaps in place of others, unless a newer one of its key is here.
    pub(super) fn insert(&self, object_key: &[u8], key_value: Bytes) {
        let Some((hash, revision)) = self.name_of(object_key) else { return };
        // Where an older version comes between this look and the insertion, the newer one is read from the engine once.
        match self.newest.peek(&hash) {
            Some((known, _)) if known >= revision => return,
            Some((older, its_value)) => self.replaced.write().push((hash, older), its_value),
            None => {}
        }
        self.newest.insert(hash, (revision, key_value));
    }

    /// A key was deleted, and this is where its tombstone is.
    pub(super) fn delete(&self, object_key: &[u8]) {
        let Some((hash, revision)) = self.name_of(object_key) else { return };
        if let Some((_, (older, its_value))) = self.newest.remove_if(&hash, |(known, _)| *known < revision) {
            self.replaced.write().push((hash, older), its_value);
        }
    }

    /// Whether more can be kept without dropping anything, about: each part has a bound of its own.
    pub(super) fn has_room(&self) -> bool {
        self.newest.weight() < self.newest.capacity() / 10 * 9
    }

    /// The value of a version, if it is here.
    pub(super) fn get(&self, object_key: &[u8]) -> Option<Bytes> {
        let (hash, revision) = self.name_of(object_key)?;
        let key_value = match self.newest.get(&hash) {
            Some((known, key_value)) if known == revision => key_value,
            _ => self.replaced.read().get((hash, revision))?,
        };
        self.space.object_key_of(&key_value).is_ok_and(|found| found == object_key).then_some(key_value)
    }

    /// The hash of a version's key, and its revision.
    fn name_of(&self, object_key: &[u8]) -> Option<(u64, Revision)> {
        let (of_all, revision) = layout::object::split_revision(object_key)?;
        Some((self.hasher.hash_one(of_all), revision))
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
        let versions: Vec<_> = (2..8000).map(|at| version(&(at / 2).to_string(), at, 1000)).collect();
        for (object_key, value) in &versions {
            cache.insert(object_key, value.clone());
            assert!(cache.newest.weight() <= 1 << 20);
        }
        let kept = versions.iter().filter_map(|(object_key, _)| cache.get(object_key));
        assert!(kept.map(|value| weight(&value)).sum::<u64>() <= 1 << 20);
        assert!(!cache.has_room(), "and uses nearly all of it: {}", cache.newest.weight());
    }

    #[test]
    fn versions_that_were_replaced_stay_for_a_while_and_take_no_room_from_others() {
        let cache = ValueCache::new(space(), 1 << 20);
        for revision in 2..=5000 {
            let (object_key, value) = version("a", revision, 1000);
            cache.insert(&object_key, value);
        }
        cache.delete(&version("a", 5001, 0).0);
        let is_kept = |revision| cache.get(&version("a", revision, 0).0).is_some();
        assert_eq!([2, 4900, 4950, 5000].map(is_kept), [false, false, true, true]);
        assert_eq!(cache.newest.weight(), 0);
    }

    /// An owner is told of its own changes again by the leader, and a read may be of the past.
    #[test]
    fn what_comes_late_leaves_the_newer_version_where_it_is() {
        let cache = ValueCache::new(space(), 1 << 20);
        let ((of_old, old), (of_new, new)) = (version("a", 2, 100), version("a", 4, 100));
        cache.insert(&of_new, new.clone());
        cache.insert(&of_old, old);
        cache.delete(&version("a", 3, 0).0);
        assert_eq!(cache.newest.iter().map(|(_, (_, value))| value).collect::<Vec<_>>(), [new]);
    }
}
