//! What the micro-benchmarks of `benches` reach of this crate: the index, and transactions on it, without an engine.
//! Built with the feature `benching` only; no part of the product.

use std::ops::ControlFlow;

use layout::KeySpace;
use model::{Key, KeyMeta, KeyRange, LeaseId, Revision, Txn};

use crate::evaluate::{Budget, Leases, Present, evaluate, take_back};
use crate::index::Index;
use crate::open::BatchLimits;
use crate::state::AtHand;

/// The keys of a store, none of them on a lease.
pub struct Keys {
    space: KeySpace,
    index: Index,
    revision: Revision,
}

struct NoLeases;

impl Leases for NoLeases {
    fn is_attachable(&self, lease: LeaseId) -> bool {
        lease.is_none()
    }
}

impl Keys {
    /// A store with these keys, which are in ascending order, each created at a revision of its own, with a value of
    /// `value_len` bytes.
    pub fn of(space: KeySpace, keys: &[Key], value_len: u32) -> Keys {
        let mut loader = Index::loader();
        let mut revision = Revision::FIRST;
        for key in keys {
            revision = revision.next();
            let lease = LeaseId::NONE;
            let created =
                KeyMeta { create_revision: revision, mod_revision: revision, version: 1, lease, value_len };
            loader.add(key, created);
        }
        Keys { space, index: loader.finish(), revision }
    }

    /// The newest version of a key.
    pub fn newest(&self, key: &[u8]) -> Option<KeyMeta> {
        self.index.newest(key)
    }

    /// How many keys there are in a range.
    pub fn count(&self, range: &KeyRange) -> usize {
        self.index.count(range, self.revision)
    }

    /// Shows at most `keys_max` keys of a range to `visit`.
    pub fn visit(&self, range: &KeyRange, keys_max: usize, mut visit: impl FnMut(&[u8], KeyMeta)) {
        let mut left = keys_max;
        self.index.visit(range, self.revision, |key, meta| {
            visit(key, meta);
            left = left.saturating_sub(1);
            if left == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
    }

    /// Evaluates a transaction that needs no values, takes its changes back, and says how many there were; none where it
    /// failed.
    pub fn try_out(&mut self, txn: &Txn) -> usize {
        let Keys { space, index, revision } = self;
        let values = AtHand::default();
        let present = Present {
            space,
            index: &mut *index,
            leases: &NoLeases,
            values: &values,
            revision: *revision,
            compacted: None,
            limits: BatchLimits::default(),
        };
        let Ok(evaluated) = evaluate(txn, present, &mut Budget::default()) else { return 0 };
        take_back(&evaluated.pending, index);
        evaluated.pending.len()
    }
}
