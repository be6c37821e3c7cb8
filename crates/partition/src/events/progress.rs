//! Whether a step through the logs gets on.
//!
//! A step takes up to some twenty requests, one after the other. So its age does not say that it is stuck: where the engine has much to do,
//! all steps are old, and to let more begin beside them would make each slower still.

use std::time::Duration;

use async_trait::async_trait;
use base::Clock;
use bytes::Bytes;
use engine::{ReadError, Scan, ScanPage, Snapshot};
use parking_lot::Mutex;

/// When a step has begun, or last had an answer from the engine.
pub(super) struct Progress<'a> {
    clock: &'a dyn Clock,
    made_at: Mutex<Duration>,
}

impl<'a> Progress<'a> {
    pub(super) fn new(clock: &'a dyn Clock) -> Progress<'a> {
        Progress { clock, made_at: Mutex::new(clock.now()) }
    }

    /// A snapshot that has just come, and each of whose answers counts too.
    pub(super) fn of(&self, snapshot: Box<dyn Snapshot>) -> impl Snapshot {
        Observed { snapshot: self.made(snapshot), progress: self }
    }

    /// Completes when there was none for so long.
    pub(super) async fn stalled_for(&self, time: Duration) {
        let stalled_at = || *self.made_at.lock() + time;
        while self.clock.now() < stalled_at() {
            self.clock.sleep_until(stalled_at()).await;
        }
    }

    fn made<T>(&self, answer: T) -> T {
        *self.made_at.lock() = self.clock.now();
        answer
    }
}

struct Observed<'a> {
    snapshot: Box<dyn Snapshot>,
    progress: &'a Progress<'a>,
}

#[async_trait]
impl Snapshot for Observed<'_> {
    async fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        self.progress.made(self.snapshot.get(key).await)
    }

    async fn get_many(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, ReadError> {
        self.progress.made(self.snapshot.get_many(keys).await)
    }

    async fn scan(&self, scan: &Scan) -> Result<ScanPage, ReadError> {
        self.progress.made(self.snapshot.scan(scan).await)
    }
}
