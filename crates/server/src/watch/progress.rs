//! A request for progress waits a moment for what was acknowledged before it.
//!
//! kube-apiserver reads the newest revision at any server, and asks the watch of its cache whether that has come so far. An answer that
//! is a millisecond too early costs it 100 ms, after which it asks again: for each consistent list, and since 1.38 for each get.

use std::sync::Arc;
use std::time::Duration;

use base::before;

use crate::backend::Backend;

/// Half the time after which kube-apiserver asks again. Then it is told how far this server is.
pub(super) const PROGRESS_WAIT_TIME_MAX: Duration = Duration::from_millis(50);

/// The requests of a stream that wait. Those that come during a wait share the next one.
#[derive(Default)]
pub(super) struct ProgressRequests {
    is_waiting: bool,
    has_more: bool,
}

impl ProgressRequests {
    /// One has come. Whether a wait is to begin.
    pub(super) fn arrive(&mut self) -> bool {
        self.has_more = std::mem::replace(&mut self.is_waiting, true);
        !self.has_more
    }

    /// A wait is over. Whether another one is to begin.
    pub(super) fn have_waited(&mut self) -> bool {
        self.is_waiting = std::mem::take(&mut self.has_more);
        self.is_waiting
    }
}

/// Completes when this server's watchers were handed all that was acknowledged before, or that takes too long.
pub(super) async fn wait(backend: Arc<Backend>) {
    let clock = backend.clock.as_ref();
    before(clock, clock.now() + PROGRESS_WAIT_TIME_MAX, backend.store.keys.try_confirm()).await;
}
