//! What a transaction answers with is read after it, beside the sequencer.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use model::Revision;

use super::UserKeys;
use crate::error::{ReadFailure, TxnFailure};
use crate::outcome::{BranchOutcome, Listing, OpOutcome, RangeOutcome, TxnOutcome, Unread};
use crate::pins::Pin;
use crate::range::finish;
use crate::reader::View;
use crate::sequencer::Evaluated;
use crate::values::{Found, ReadClass};

/// The largest answer that is sent in one message: HTTP/2 here takes no more at once (2 GiB less 1, of which 5 bytes
/// are gRPC's), and a client in Go no more either.
pub const ANSWER_BYTES_MAX: usize = i32::MAX as usize - 5;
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
            None => {
                // A write must not run out of time behind readers: its client could not tell that it has happened.
                let class = if changed { ReadClass::Normal } else { ReadClass::PATIENT };
                Loading { keys: self.keys, is_pinned: self.pin.is_some(), class, bytes: 0 }
                    .branch(branch)
                    .await
            }
        };
        match loaded {
            Ok(branch) => Ok(TxnOutcome { revision, branch }),
            Err(TxnFailure::Read(ReadFailure::TooLarge(bytes))) => Err(TxnFailure::AnswerTooLarge(bytes)),
            // It has happened: a failure that says "nothing was changed" would be a lie.
            Err(TxnFailure::Read(failure)) if changed => {
                let why =
                    format!("written at revision {revision}, but what it returns cannot be read: {failure}");
                Err(TxnFailure::Undetermined(why))
            }
            Err(failure) => Err(failure),
        }
    }
}

fn value_bytes(branch: &BranchOutcome<Unread, Found>) -> usize {
    let of_op = |op: &OpOutcome<Unread, Found>| match op {
        OpOutcome::Range { outcome: Unread { op, listing: Listing::Found { found, .. } }, .. } => {
            crate::range::value_bytes(op, found)
        }
        OpOutcome::Range { outcome, .. } if outcome.op.count_only => 0,
        OpOutcome::Range { .. } => OLDER_BYTES,
        OpOutcome::Put { previous, .. } => previous.as_ref().map_or(0, |found| found.len(false)),
        OpOutcome::Delete { previous, .. } => previous.iter().map(|found| found.len(false)).sum(),
        OpOutcome::Txn(nested) => value_bytes(nested),
    };
    branch.ops.iter().map(of_op).sum()
}

/// The answer of a transaction while it is read.
struct Loading<'a> {
    keys: &'a UserKeys,
    /// Whether the transaction is pinned since it began.
    is_pinned: bool,
    class: ReadClass,
    /// Of what was read so far.
    bytes: usize,
}

impl Loading<'_> {
    /// Loads what the outcome of a branch refers to. A small request can ask for one value a hundred thousand times.
    fn branch(
        &mut self,
        branch: BranchOutcome<Unread, Found>,
    ) -> BoxFuture<'_, Result<BranchOutcome, TxnFailure>> {
        Box::pin(async move {
            let mut ops = Vec::with_capacity(branch.ops.len());
            for op in branch.ops {
                ops.push(self.op(op).await?);
                tokio::task::coop::consume_budget().await;
            }
            Ok(BranchOutcome { succeeded: branch.succeeded, ops })
        })
    }

    async fn op(&mut self, op: OpOutcome<Unread, Found>) -> Result<OpOutcome, TxnFailure> {
        let values = &self.keys.shared.values;
        Ok(match op {
            OpOutcome::Range { revision, outcome } => {
                let outcome = self.range(revision, outcome).await?;
                self.count(&outcome.versions)?;
                OpOutcome::Range { revision, outcome }
            }
            OpOutcome::Put { revision, previous } => {
                let previous =
                    values.load(previous.into_iter().collect(), revision.previous(), self.class).await?.pop();
                self.count(previous.as_slice())?;
                OpOutcome::Put { revision, previous }
            }
            OpOutcome::Delete { revision, deleted, previous } => {
                let previous = values.load_answer(previous, false, revision.previous(), self.class).await?;
                self.count(&previous)?;
                OpOutcome::Delete { revision, deleted, previous }
            }
            OpOutcome::Txn(nested) => OpOutcome::Txn(self.branch(nested).await?),
        })
    }

    fn count(&mut self, read: &[Bytes]) -> Result<(), TxnFailure> {
        self.bytes += read.iter().map(Bytes::len).sum::<usize>();
        if self.bytes > ANSWER_BYTES_MAX { Err(TxnFailure::AnswerTooLarge(self.bytes)) } else { Ok(()) }
    }

    /// `newest` is the revision of the newest state that the range saw.
    async fn range(
        &self,
        newest: Revision,
        Unread { op, listing }: Unread,
    ) -> Result<RangeOutcome, ReadFailure> {
        let shared = &self.keys.shared;
        match listing {
            Listing::Found { found, count } => {
                finish(&op, found, count, (&shared.values, newest), self.class).await
            }
            // The transaction's own pin holds this state, even if it was compacted meanwhile.
            Listing::Older(revision) => {
                let mut pin = shared.pins.pin(revision);
                // Without one it may have been reclaimed before this process began to lead.
                pin.counts &= self.is_pinned;
                View::pinned(shared.clone(), newest, pin).list(&op).await?.load_as(self.class).await
            }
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
