//! How large the store is. TiKV estimates that of each region, to know when to split it, and tells PD.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tracing::warn;

use crate::shared::Shared;

/// PD hears from a region once in a minute (raftstore.pd-heartbeat-tick-interval), and goes through all of the store's for an answer.
pub(crate) const ASK_EVERY: Duration = Duration::from_secs(30);

/// Keeps [`Shared::size_bytes`] up to date, until the engine is closed.
pub(crate) async fn follow(shared: Arc<Shared>) {
    let Some(records) = &shared.config.records else { return };
    let mut has_warned = false;
    while shared.closed().is_none() {
        match shared.pd.size_of(records).await {
            Ok(bytes) => {
                shared.size_bytes.store(bytes, Ordering::Relaxed);
                has_warned = false;
            }
            Err(error) if !std::mem::replace(&mut has_warned, true) => {
                warn!(%error, "PD does not say how large the store is: Status and the metrics keep the size that they have");
            }
            Err(_) => {}
        }
        shared.config.clock.sleep(ASK_EVERY).await;
    }
}
