//! What a transaction answers with is read after it, beside the sequencer.

use std::future::Future;
use std::pin::Pin as BoxedPin;

use model::{ReadRevision, Revision};

use super::UserKeys;
use crate::error::{ReadFailure, TxnFailure};
use crate::outcome::{BranchOutcome, Listing, OpOutcome, RangeOutcome, TxnOutcome, Unread};
use crate::pins::Pin;
use crate::range::finish;
use crate::reader::View;
use crate::sequencer::Evaluated;
use crate::values::Found;

/// What a range at an older revision is taken for until it is read: a value of the largest size, by default.
const OLDER_BYTES: usize = 2 << 20;

/// A transaction that has happened, and is durable. Nothing that it answers with is reclaimed here while this lives.
pub struct CarriedOut<'a> {
    pub(super) keys: &'a UserKeys,
    pub(super) evaluated: Evaluated,
    /// None where another process reclaimed when it began.
    pub(super) pin: Option<Pin>,
}

impl CarriedOut<'_> {
    /// About how many bytes of values [`CarriedOut::load`] reads.
    pub fn value_bytes(&self) -> usize {
        value_bytes(&self.evaluated.branch)
    }

    /// Reads the answer. A failure says whether something was changed.
    pub async fn load(self) -> Result<TxnOutcome, TxnFailure> {
        let Evaluated { revision, changed, branch } = self.evaluated;
        let loaded = match branch.ops.iter().map(with_nothing_to_load).collect() {
            Some(ops) => Ok(BranchOutcome { succeeded: branch.succeeded, ops }),
            None => self.keys.load_branch(branch, self.pin.is_some()).await,
        };
        match loaded {
            Ok(branch) => Ok(TxnOutcome { revision, branch }),
            // It has happened: a failure that says "nothing was changed" would be a lie.
            Err(failure) if changed => {
                let why =
                    format!("written at revision {revision}, but what it returns cannot be read: {failure}");
                Err(TxnFailure::Undetermined(why))
            }
            Err(failure) => Err(failure.into()),
        }
    }
}

fn value_bytes(branch: &BranchOutcome<Unread, Found>) -> usize {
    let of_op = |op: &OpOutcome<Unread, Found>| match op {
        OpOutcome::Range { outcome: Unread { op, listing: Listing::Found { found, .. } }, .. } => {
            crate::range::value_bytes(op, found)
        }
        OpOutcome::Range { .. } => OLDER_BYTES,
        OpOutcome::Put { previous, .. } => previous.as_ref().map_or(0, |found| found.len(false)),
        OpOutcome::Delete { previous, .. } => previous.iter().map(|found| found.len(false)).sum(),
        OpOutcome::Txn(nested) => value_bytes(nested),
    };
    branch.ops.iter().map(of_op).sum()
}

impl UserKeys {
    /// Loads what the outcome of a branch refers to, of a transaction that `is_pinned` since it began, or not.
    fn load_branch(
        &self,
        branch: BranchOutcome<Unread, Found>,
        is_pinned: bool,
    ) -> BoxedPin<Box<dyn Future<Output = Result<BranchOutcome, ReadFailure>> + Send + '_>> {
        Box::pin(async move {
            let mut ops = Vec::with_capacity(branch.ops.len());
            for op in branch.ops {
                ops.push(self.load_op(op, is_pinned).await?);
            }
            Ok(BranchOutcome { succeeded: branch.succeeded, ops })
        })
    }

    async fn load_op(&self, op: OpOutcome<Unread, Found>, is_pinned: bool) -> Result<OpOutcome, ReadFailure> {
        let values = &self.shared.values;
        Ok(match op {
            OpOutcome::Range { revision, outcome } => {
                OpOutcome::Range { revision, outcome: self.load_range(revision, outcome, is_pinned).await? }
            }
            OpOutcome::Put { revision, previous } => {
                let previous = values.load(previous.into_iter().collect(), revision).await?.pop();
                OpOutcome::Put { revision, previous }
            }
            OpOutcome::Delete { revision, deleted, previous } => {
                OpOutcome::Delete { revision, deleted, previous: values.load(previous, revision).await? }
            }
            OpOutcome::Txn(nested) => OpOutcome::Txn(self.load_branch(nested, is_pinned).await?),
        })
    }

    /// `newest` is the revision of the newest state that the range saw.
    async fn load_range(
        &self,
        newest: Revision,
        Unread { op, listing }: Unread,
        is_pinned: bool,
    ) -> Result<RangeOutcome, ReadFailure> {
        match (listing, op.revision) {
            (Listing::Found { found, count }, _) => {
                finish(&op, found, count, (&self.shared.values, newest)).await
            }
            // The transaction's own pin holds this state, even if it was compacted meanwhile.
            (Listing::Older, ReadRevision::At(revision)) => {
                let mut pin = self.shared.pins.pin(revision);
                // Without one it may have been reclaimed before this process began to lead.
                pin.counts &= is_pinned;
                View::pinned(self.shared.clone(), newest, pin).range(&op).await
            }
            (Listing::Older, ReadRevision::Latest) => self.open(op.revision).await?.range(&op).await,
        }
    }
}

/// The outcome of a change that returns no value, as most do: what loads values is a large future.
fn with_nothing_to_load(op: &OpOutcome<Unread, Found>) -> Option<OpOutcome> {
    match op {
        OpOutcome::Put { revision, previous: None } => {
            Some(OpOutcome::Put { revision: *revision, previous: None })
        }
        OpOutcome::Delete { revision, deleted, previous } if previous.is_empty() => {
            Some(OpOutcome::Delete { revision: *revision, deleted: *deleted, previous: Vec::new() })
        }
        _ => None,
    }
}
