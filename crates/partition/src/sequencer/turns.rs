//! Turns for large batches, which all sequencers of a process share (ADR 0046).
//!
//! Batches that are committed at the same time are late together. So are heartbeats, and all that has a higher revision: that is why a batch
//! waits before it takes any.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use base::{Clock, Tally, Turn, Window};
use futures_util::future::OptionFuture;

/// The batches of a kind that are under way hold as much as so many full ones. Where TiKV is the limit, twice as many wrote no
/// more, and small writes waited twice as long.
const FULL_BATCHES_MAX: usize = 4;
/// For how long a batch counts as under way: as long as a request to TiKV may take. Then it most likely waits for a region.
const BATCH_TURN_TIME_MAX: Duration = Duration::from_secs(2);
/// A batch that holds less than this part of a full one needs no turn.
const SMALL_BATCH_PART: usize = 32;
/// Transactions of less are small, as those of node leases and events.
const MEDIUM_TXN_BYTES: usize = 2 << 10;
/// And from here on they are large: more than a pod or a node.
pub(super) const LARGE_TXN_BYTES: usize = 64 << 10;

/// Which batches wait behind one another. It goes by the mean size of the transactions. If it went by their sum, node leases that have piled up
/// once would wait among the largest objects, and pile up again meanwhile.
///
/// The numbers are part of the servers' protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchKind {
    /// Of few bytes in all.
    Light = 0,
    /// Of objects as node leases and events.
    SmallObjects = 1,
    /// Of objects as pods and nodes.
    MediumObjects = 2,
    /// Of larger ones.
    LargeObjects = 3,
}

impl BatchKind {
    /// By their numbers.
    pub const ALL: [BatchKind; 4] =
        [Self::Light, Self::SmallObjects, Self::MediumObjects, Self::LargeObjects];
}

/// Holds batches back while more is written than the fleet can take (ADR 0047). It decides nothing but when.
#[async_trait]
pub trait Gate: Send + Sync + 'static {
    /// Whether batches pass without asking. Called for each: must not wait.
    fn is_open(&self) -> bool;

    /// Completes when a batch may be written whose events have about so many bytes. Cancel-safe. It holds its logs and has no revisions: this must not
    /// wait for another one to be done.
    async fn admit(&self, kind: BatchKind, bytes: usize);
}

/// See the module.
pub(crate) struct BatchTurns {
    small: Window,
    medium: Window,
    large: Window,
    bytes_min: usize,
    gate: OnceLock<Arc<dyn Gate>>,
    waiting: Tally,
    clock: Arc<dyn Clock>,
}

impl BatchTurns {
    /// For batches that are full with so many bytes.
    pub(crate) fn new(full_bytes: usize, clock: Arc<dyn Clock>) -> BatchTurns {
        let window = || Window::new(full_bytes.saturating_mul(FULL_BATCHES_MAX));
        BatchTurns {
            small: window(),
            medium: window(),
            large: window(),
            bytes_min: full_bytes / SMALL_BATCH_PART,
            gate: OnceLock::new(),
            waiting: Tally::default(),
            clock,
        }
    }

    /// The first one stays.
    pub(crate) fn set_gate(&self, gate: Arc<dyn Gate>) {
        self.gate.get_or_init(|| gate);
    }

    /// How many batches wait for a turn, or at the gate.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.get()
    }

    /// Waits for the turn of a batch with so many transactions and bytes, if it needs one, and at the gate. Cancel-safe.
    ///
    /// For who holds all logs of the batch: nobody who has a turn may wait for somebody who has none.
    pub(super) async fn take(
        &self,
        txns: usize,
        bytes: usize,
        event_bytes: impl FnOnce() -> usize,
    ) -> Option<Turn> {
        let (kind, window) = match bytes.checked_div(txns)? {
            _ if bytes < self.bytes_min => (BatchKind::Light, None),
            ..MEDIUM_TXN_BYTES => (BatchKind::SmallObjects, Some(&self.small)),
            MEDIUM_TXN_BYTES..LARGE_TXN_BYTES => (BatchKind::MediumObjects, Some(&self.medium)),
            LARGE_TXN_BYTES.. => (BatchKind::LargeObjects, Some(&self.large)),
        };
        let _waits = self.waiting.count(1);
        let turn = OptionFuture::from(window.map(|window| window.take(bytes))).await;
        // Last: else all would pass that waited for a turn when it closed.
        if let Some(gate) = self.gate.get().filter(|gate| !gate.is_open()) {
            gate.admit(kind, event_bytes()).await;
        }
        turn
    }

    /// Completes when a turn is over that begins now.
    pub(super) async fn lapse(&self) {
        self.clock.sleep(BATCH_TURN_TIME_MAX).await;
    }
}

#[cfg(test)]
mod tests {
    use base::ManualClock;
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn each_kind_has_its_own_room_and_a_small_batch_needs_none() {
        const FULL: usize = 512 << 10;
        let (turns, mut under_way) = (BatchTurns::new(FULL, Arc::new(ManualClock::default())), Vec::new());
        for txn_bytes in [700, 8_000, FULL] {
            let next = || turns.take(FULL / txn_bytes, FULL, || 0).now_or_never();
            under_way.extend((0..FULL_BATCHES_MAX).map(|_| next().unwrap()));
            assert!(next().is_none());
        }
        assert!(turns.take(10, 7_000, || 0).now_or_never().is_some());
    }
}
