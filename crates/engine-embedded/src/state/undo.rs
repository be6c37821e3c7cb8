use std::collections::{BTreeMap, VecDeque, btree_map};
use std::ops::Bound;

use bytes::Bytes;

use crate::index::Entry;

/// A key, and what its record was in a snapshot if it was changed since.
pub(super) type Older<'a> = (&'a Bytes, Option<&'a Option<Entry>>);

/// What changed records were before, for as long as an open snapshot needs it.
///
/// It holds nothing when no snapshot is open, and at most one version per key and snapshot that was opened since the oldest
/// open one.
#[derive(Default)]
pub(crate) struct Undo {
    /// Per key, in order: the batch that changed it, and what the record was before.
    versions: BTreeMap<Bytes, VecDeque<(u64, Option<Entry>)>>,
    /// The keys of each batch. Not in one queue: all writes would wait whenever that is copied, to grow.
    batches: BTreeMap<u64, Vec<Bytes>>,
}

impl Undo {
    /// Keeps what the record of `key` was before the batch `seq`. When the newest open snapshot is known and
    /// the key was changed since, no snapshot would ever ask for this version.
    pub(crate) fn push(&mut self, seq: u64, key: Bytes, old: Option<Entry>, newest: Option<u64>) {
        let versions = self.versions.entry(key.clone()).or_insert_with(|| VecDeque::with_capacity(1));
        if let (Some((last, _)), Some(newest)) = (versions.back(), newest)
            && *last > newest
        {
            return;
        }
        versions.push_back((seq, old));
        self.batches.entry(seq).or_default().push(key);
    }

    /// What the record of `key` was in the snapshot `at`, if it was changed since.
    pub(crate) fn before(&self, key: &[u8], at: u64) -> Option<&Option<Entry>> {
        if self.versions.is_empty() {
            return None;
        }
        version(self.versions.get(key)?, at)
    }

    /// Forgets up to `steps` versions that were replaced up to the batch `horizon`.
    pub(crate) fn forget(&mut self, horizon: u64, steps: usize) {
        for _ in 0..steps {
            let Some(mut batch) = self.batches.first_entry().filter(|batch| *batch.key() <= horizon) else {
                break;
            };
            let key = batch.get_mut().pop().expect("a batch goes with its last key");
            if batch.get().is_empty() {
                batch.remove();
            }
            if let btree_map::Entry::Occupied(mut versions) = self.versions.entry(key) {
                versions.get_mut().pop_front();
                if versions.get().is_empty() {
                    versions.remove();
                }
            }
        }
    }

    /// Whether there are versions that were replaced up to the batch `horizon`.
    pub(crate) fn has_through(&self, horizon: u64) -> bool {
        self.batches.first_key_value().is_some_and(|(seq, _)| *seq <= horizon)
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.batches.values().map(Vec::len).sum()
    }

    /// The keys of the span of which versions are kept, lowest first, and what they were in the snapshot `at` if they were
    /// changed since. Those that were not are there too: passing over them takes time, which the caller has to bound.
    pub(crate) fn range<'a>(
        &'a self,
        start: Bound<&'a [u8]>,
        end: Bound<&'a [u8]>,
        at: u64,
    ) -> impl DoubleEndedIterator<Item = Older<'a>> {
        self.versions.range::<[u8], _>((start, end)).map(move |(key, versions)| (key, version(versions, at)))
    }
}

fn version(versions: &VecDeque<(u64, Option<Entry>)>, at: u64) -> Option<&Option<Entry>> {
    versions.get(versions.partition_point(|(seq, _)| *seq <= at)).map(|(_, old)| old)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_forgotten_in_steps_up_to_the_horizon_and_nothing_stays() {
        let mut undo = Undo::default();
        for (seq, key) in [(1, "a"), (1, "b"), (2, "a")] {
            undo.push(seq, key.into(), None, None);
        }
        undo.forget(1, 1);
        assert!(undo.has_through(1));
        undo.forget(1, 9);
        assert!(!undo.has_through(1));
        assert!(undo.before(b"a", 1).is_some() && undo.before(b"b", 0).is_none());
        undo.forget(2, 1);
        assert!(undo.batches.is_empty() && undo.versions.is_empty());
    }
}
