//! Turns for what is far larger than the request that asks for it. Calls are let in while their client has little in memory: thousands
//! of them may be under way before the first answer counts.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use http::Extensions;
use model::{Op, Txn};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit, TryAcquireError};
use tracing::warn;

use super::Caller;
use crate::list_pace::Line;

/// Reads without a limit that one client has evaluated at a time: each may hold an answer of any size before it is
/// known how large it is. The others wait, for as long as these take.
pub(super) const UNLIMITED_READS_MAX: usize = 32;
/// And pages of lists: far more than a kube-apiserver asks for at a time.
const PAGE_READS_MAX: usize = 256;
/// Of both, those of ranges with a region that is known not to answer. Each may keep its turn for 10 s and more.
const DOUBTFUL_READS_MAX: usize = UNLIMITED_READS_MAX / 2;
/// And pieces of its streams that are read before they are asked for. Nobody waits for these turns: a stream without them is only slower.
const PIECES_AHEAD_MAX: usize = 32;
/// An answer with fewer bytes of values is made without a turn.
const LARGE_ANSWER_BYTES_MIN: usize = 16 << 10;
/// The larger ones to transactions, reads of one key and questions about leases have so many together, until they are sent; or there is only one.
const LARGE_ANSWERS_BYTES_MAX: u32 = 64 << 20;
/// A transaction with no more conditions and operations than these needs no room for them.
const FEW_OPERATIONS_MAX: usize = 64;
/// The others have so many together; or there is only one. Each takes some 200 bytes, and may have been sent in four.
const OPERATIONS_MAX: u32 = 1 << 19;

/// The turns of one client, or those of all clients of another server: an extension of the calls on its connection. Each is given in the order of asking.
pub(crate) struct Turns {
    unlimited_reads: Semaphore,
    page_reads: Semaphore,
    doubtful_reads: Semaphore,
    pieces_ahead: Arc<Semaphore>,
    /// Where its lists wait to begin.
    pub(crate) lists: Line,
    /// A permit for each byte.
    large_answers: Arc<Semaphore>,
    /// A permit for each condition and operation.
    operations: Semaphore,
    refused_transactions: AtomicUsize,
}

/// The room that a large answer takes, until the last clone is dropped.
#[derive(Clone)]
pub(crate) struct AnswerRoom {
    _permits: Arc<OwnedSemaphorePermit>,
}

impl Default for Turns {
    fn default() -> Turns {
        Turns {
            unlimited_reads: Semaphore::new(UNLIMITED_READS_MAX),
            page_reads: Semaphore::new(PAGE_READS_MAX),
            doubtful_reads: Semaphore::new(DOUBTFUL_READS_MAX),
            pieces_ahead: Arc::new(Semaphore::new(PIECES_AHEAD_MAX)),
            lists: Line::default(),
            large_answers: Arc::new(Semaphore::new(LARGE_ANSWERS_BYTES_MAX as usize)),
            operations: Semaphore::new(OPERATIONS_MAX as usize),
            refused_transactions: AtomicUsize::new(0),
        }
    }
}

impl Turns {
    /// Those that a call waits for; none where it has not come over a connection.
    pub(crate) fn of(extensions: &Extensions) -> Option<&Turns> {
        match extensions.get::<Arc<Caller>>() {
            Some(caller) => Some(&caller.client().turns),
            None => extensions.get::<Arc<Turns>>().map(AsRef::as_ref),
        }
    }

    /// Whether an answer with so many bytes of values needs room.
    pub(crate) const fn is_large(bytes: usize) -> bool {
        bytes >= LARGE_ANSWER_BYTES_MIN
    }

    /// Waits for the turn of a read of several keys, or of an older state.
    pub(crate) async fn list(&self, is_page: bool) -> SemaphorePermit<'_> {
        let turns = if is_page { &self.page_reads } else { &self.unlimited_reads };
        turns.acquire().await.expect("nobody closes it")
    }

    /// Waits until a read that may get stuck can ask for [its turn](Turns::list).
    pub(crate) async fn doubtful(&self) -> SemaphorePermit<'_> {
        self.doubtful_reads.acquire().await.expect("nobody closes it")
    }

    /// The turn to read a piece of a stream ahead and to keep it, if one is free.
    pub(crate) fn piece_ahead(&self) -> Option<OwnedSemaphorePermit> {
        self.pieces_ahead.clone().try_acquire_owned().ok()
    }

    /// Room for a transaction while it is under way, if it needs any. Nobody waits for that: it is in memory already.
    pub(crate) fn transaction(&self, txn: &Txn) -> Result<Option<SemaphorePermit<'_>>, TryAcquireError> {
        let count = operations_of(txn);
        let permits = u32::try_from(count).unwrap_or(u32::MAX).min(OPERATIONS_MAX);
        let room =
            (count > FEW_OPERATIONS_MAX).then(|| self.operations.try_acquire_many(permits)).transpose();
        if room.is_err() && (self.refused_transactions.fetch_add(1, Ordering::Relaxed) + 1).is_power_of_two()
        {
            warn!(
                operations = count,
                "large transactions are refused: with those that their client has under way, or all clients of \
                 another server, they have more than {OPERATIONS_MAX} operations"
            );
        }
        room
    }

    /// Waits until there is room for an answer with so many bytes of values.
    pub(crate) async fn answer(&self, bytes: usize) -> AnswerRoom {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).min(LARGE_ANSWERS_BYTES_MAX);
        let permits = self.large_answers.clone().acquire_many_owned(bytes).await.expect("nobody closes it");
        AnswerRoom { _permits: Arc::new(permits) }
    }
}

/// Conditions and operations, at every depth.
fn operations_of(txn: &Txn) -> usize {
    let of = |op: &Op| if let Op::Txn(nested) = op { 1 + operations_of(nested) } else { 1 };
    txn.compares.len() + txn.success.iter().chain(&txn.failure).map(of).sum::<usize>()
}

impl AnswerRoom {
    /// The answer, which takes the room for as long as any part of it is in memory: in a connection, or waiting for one.
    pub(crate) fn taken_by(self, answer: Bytes) -> Bytes {
        Bytes::from_owner(InRoom { answer, _room: self })
    }
}

struct InRoom {
    answer: Bytes,
    _room: AnswerRoom,
}

impl AsRef<[u8]> for InRoom {
    fn as_ref(&self) -> &[u8] {
        &self.answer
    }
}
