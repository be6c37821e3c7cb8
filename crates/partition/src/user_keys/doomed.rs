//! The keys that a transaction would delete, as far as that is known before its turn.

use std::ops::ControlFlow;

use model::{DeleteOp, Op, ReadRevision, Txn};

use super::UserKeys;
use crate::error::TxnFailure;

impl UserKeys {
    /// Adds the `keys` in the ranges that either branch deletes, until they are all there are, or as many as one may delete. Deletions of
    /// single keys, which is all that Kubernetes makes, do not look at the index.
    pub(super) fn count_doomed(&self, txn: &Txn, keys: &mut usize) -> ControlFlow<()> {
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                Op::Delete(DeleteOp { range, .. }) if !range.is_single() => {
                    let keys_max =
                        self.shared.state.read().index.len().min(self.shared.batch.txn_changes_max);
                    *keys = keys_max.min(*keys + self.keys_in(range));
                    if *keys == keys_max {
                        return ControlFlow::Break(());
                    }
                }
                Op::Txn(nested) => self.count_doomed(nested, keys)?,
                Op::Range(_) | Op::Put(_) | Op::Delete(_) => {}
            }
        }
        ControlFlow::Continue(())
    }

    /// Fails a plain deletion of too many keys of several partitions, as its sequencer would: but that one first fetches
    /// them from their owners, and the leader then writes them alone for a while. What cannot be told here is left to it.
    pub(super) async fn refuse_too_large(&self, txn: &Txn) -> Result<(), TxnFailure> {
        let ([], [Op::Delete(DeleteOp { range, .. })]) = (&txn.compares[..], &txn.success[..]) else {
            return Ok(());
        };
        if self.place_of(txn).is_some() {
            return Ok(());
        }
        // Not by what is published: that may lack deletions which its client has heard of.
        let Ok(view) = self.view(ReadRevision::Latest).await else { return Ok(()) };
        let changes_max = self.shared.batch.txn_changes_max;
        match view.count(range).await {
            Ok(count) if count > changes_max => Err(TxnFailure::TooLarge(count, changes_max)),
            _ => Ok(()),
        }
    }
}
