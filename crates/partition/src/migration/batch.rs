use engine::Batch;
use layout::KeySpace;
use model::{Key, KeyMeta};

use super::Copied;
use crate::import::IMPORT_RECORDS_MAX;

/// Records of whole keys that go into one batch: all of a key, and no key twice.
#[derive(Default)]
pub(super) struct Unit {
    batch: Batch,
    bytes: usize,
    last: Option<Key>,
}

impl Unit {
    /// Makes a version of a key the newest one, and the only one.
    pub(super) fn replace(&mut self, space: &KeySpace, old: Option<KeyMeta>, new: &Copied) {
        let Copied { key, meta, value } = new;
        if let Some(old) = old.filter(|old| old.mod_revision != meta.mod_revision) {
            self.batch.delete(space.object_key(key.as_slice(), old.mod_revision));
        }
        let index_key = space.index_key(key.as_slice());
        let index = space.encode_index(&index_key, meta);
        let object_key = space.object_key(key.as_slice(), meta.mod_revision);
        let object = space.encode_put(&object_key, key.as_slice(), meta, value);
        self.bytes += index_key.len() + index.len() + object_key.len() + object.len();
        self.batch.put(index_key, index);
        self.batch.put(object_key, object);
        self.last = Some(key.clone());
    }

    /// Takes a key away.
    pub(super) fn delete(&mut self, space: &KeySpace, key: &Key, old: &KeyMeta) {
        let (index_key, object_key) =
            (space.index_key(key.as_slice()), space.object_key(key.as_slice(), old.mod_revision));
        self.bytes += index_key.len() + object_key.len();
        self.batch.delete(index_key);
        self.batch.delete(object_key);
        self.last = Some(key.clone());
    }

    /// The last key, when one more of so many bytes had no room in `bytes_max`.
    pub(super) fn last_if_full(&self, bytes: usize, bytes_max: usize) -> Option<Key> {
        let is_full = self.batch.writes.len() + 3 > IMPORT_RECORDS_MAX || self.bytes + bytes > bytes_max;
        self.last.clone().filter(|_| is_full)
    }

    /// What is to be written; nothing is left.
    pub(super) fn take(&mut self) -> Batch {
        std::mem::take(self).batch
    }
}
