//! Turns for the scans that tell a state which the index has forgotten (ADR 0046 and 0063).
//!
//! They bring few bytes, and cost the engine much time. After a start all lists that other servers have begun need them at once.

use std::sync::Arc;
use std::time::Duration;

use base::{Clock, Window, in_own_task};
use engine::{ReadError, Scan, ScanPage, Snapshot};

/// The scans that are under way ask for so many records together: those of four pages of a list.
const SCANNED_RECORDS_MAX: usize = 16_384;
/// One counts for so many at least, as the smallest step of a list does. That of a get asks for one record.
const SCANNED_RECORDS_MIN: usize = 64;
/// For how long a scan counts as under way. Then it most likely waits for a region.
const SCAN_TURN_TIME_MAX: Duration = Duration::from_secs(1);

/// See the module.
pub(crate) struct ScanTurns {
    window: Window,
    clock: Arc<dyn Clock>,
}

impl ScanTurns {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> ScanTurns {
        ScanTurns { window: Window::new(SCANNED_RECORDS_MAX), clock }
    }

    /// Scans in the order of asking. Cancel-safe, and nobody waits for a call that is not polled.
    pub(super) async fn scan(
        self: Arc<Self>,
        snapshot: Arc<dyn Snapshot>,
        scan: Scan,
    ) -> Result<ScanPage, ReadError> {
        let in_turn = async move {
            let turn = self.window.take(scan.records_max.max(SCANNED_RECORDS_MIN)).await;
            turn.run(snapshot.scan(&scan), self.clock.sleep(SCAN_TURN_TIME_MAX)).await
        };
        in_own_task(in_turn)
            .await
            .unwrap_or_else(|_| Err(ReadError::Unavailable("the store is stopping".to_owned())))
    }
}
