//! A sum over what happened, in whatever order it is added.

use std::hash::{BuildHasher, Hash, Hasher};

use foldhash::quality::FixedState;
use model::{ChangeKind, Key, Revision};

/// Equal for the same changes in any order, and, but for one chance in 2^64, for no others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sum {
    count: u64,
    total: u64,
}

impl Sum {
    /// Adds that `key` was changed at `revision`, and which revision that replaced: only above the `compacted` one, as what was
    /// replaced there may be gone.
    pub(crate) fn add(
        &mut self,
        key: &Key,
        revision: Revision,
        kind: &ChangeKind,
        previous: Revision,
        compacted: Revision,
    ) {
        let previous = if revision > compacted { previous } else { Revision::NONE };
        let mut hasher = FixedState::with_seed(0).build_hasher();
        (key.as_slice(), revision.get(), previous.get()).hash(&mut hasher);
        if let ChangeKind::Put(meta) = kind {
            let numbers = [meta.create_revision.get(), meta.mod_revision.get(), meta.version, meta.lease.0];
            (numbers, meta.value_len).hash(&mut hasher);
        }
        self.count += 1;
        self.total = self.total.wrapping_add(hasher.finish());
    }

    /// Adds all that was added to `other`.
    pub(crate) fn merge(&mut self, other: Sum) {
        self.count += other.count;
        self.total = self.total.wrapping_add(other.total);
    }
}
