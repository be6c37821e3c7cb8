use std::sync::Arc;
use std::task::{Wake, Waker};
use std::time::Duration;

use base::Clock;
use parking_lot::Mutex;

/// Wakes a task, and knows for how long that has wanted to run.
pub(super) struct Woken {
    task: Waker,
    clock: Arc<dyn Clock>,
    /// The first time since it last began to run.
    at: Mutex<Option<Duration>>,
}

impl Woken {
    pub(super) fn new(task: Waker, clock: Arc<dyn Clock>) -> Woken {
        Woken { task, clock, at: Mutex::new(None) }
    }

    pub(super) fn since(&self) -> Duration {
        self.at.lock().map_or(Duration::ZERO, |at| self.clock.now().saturating_sub(at))
    }

    pub(super) fn runs(&self) {
        *self.at.lock() = None;
    }
}

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.at.lock().get_or_insert_with(|| self.clock.now());
        self.task.wake_by_ref();
    }
}
