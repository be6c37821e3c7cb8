//! Turns for large batches, which all sequencers of a process share (ADR 0046).
//!
//! Batches that are committed at the same time are late together. So are heartbeats, and all that has a higher revision: that is why a batch
//! waits before it takes any.

use std::sync::Arc;
use std::time::Duration;

use base::{Clock, Turn, Window};

/// The batches of a class that are under way hold as much as so many full ones. Where TiKV is the limit, twice as many wrote no
/// more, and small writes waited twice as long.
const FULL_BATCHES_MAX: usize = 4;
/// For how long a batch counts as under way: as long as a request to TiKV may take. Then it most likely waits for a region.
const BATCH_TURN_TIME_MAX: Duration = Duration::from_secs(2);
/// A batch that holds less than this part of a full one needs no turn.
const SMALL_BATCH_PART: usize = 32;
/// Transactions of less are small, as those of node leases and events.
const MEDIUM_TXN_BYTES: usize = 2 << 10;
/// And from here on they are large: more than a pod or a node.
const LARGE_TXN_BYTES: usize = 64 << 10;

/// See the module. The class of a batch goes by the mean size of its transactions. If it went by its bytes, node leases that have piled up once would
/// wait among the largest objects, and pile up again meanwhile.
pub(crate) struct BatchTurns {
    small: Window,
    medium: Window,
    large: Window,
    bytes_min: usize,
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
            clock,
        }
    }

    /// Waits for the turn of a batch with so many transactions and bytes, if it needs one. Cancel-safe.
    ///
    /// For who holds all logs of the batch: nobody who has a turn may wait for somebody who has none.
    pub(super) async fn take(&self, txns: usize, bytes: usize) -> Option<Turn> {
        if bytes < self.bytes_min {
            return None;
        }
        let window = match bytes.checked_div(txns)? {
            ..MEDIUM_TXN_BYTES => &self.small,
            MEDIUM_TXN_BYTES..LARGE_TXN_BYTES => &self.medium,
            LARGE_TXN_BYTES.. => &self.large,
        };
        Some(window.take(bytes).await)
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
    fn each_class_has_its_own_room_and_a_small_batch_needs_none() {
        const FULL: usize = 512 << 10;
        let (turns, mut under_way) = (BatchTurns::new(FULL, Arc::new(ManualClock::default())), Vec::new());
        for txn_bytes in [700, 8_000, FULL] {
            let next = || turns.take(FULL / txn_bytes, FULL).now_or_never();
            under_way.extend((0..FULL_BATCHES_MAX).map(|_| next().unwrap()));
            assert!(next().is_none());
        }
        assert!(turns.take(10, 7_000).now_or_never().is_some());
    }
}
