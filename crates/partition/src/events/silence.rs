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

/// The time since a step has begun, or last had an answer from the engine.
pub(super) struct Silence<'a> {
    clock: &'a dyn Clock,
    since: Mutex<Duration>,
}

impl<'a> Silence<'a> {
    pub(super) fn new(clock: &'a dyn Clock) -> Silence<'a> {
        Silence { clock, since: Mutex::new(clock.now()) }
    }

    /// A snapshot that has just come, and each of whose answers counts too.
    pub(super) fn of(&self, snapshot: Box<dyn Snapshot>) -> impl Snapshot {
        Observed { snapshot: self.broken_by(snapshot), silence: self }
    }

    /// Completes when it has lasted so long.
    pub(super) async fn reaches(&self, time: Duration) {
        let reached_at = || *self.since.lock() + time;
        while self.clock.now() < reached_at() {
            self.clock.sleep_until(reached_at()).await;
        }
    }

    fn broken_by<T>(&self, answer: T) -> T {
        *self.since.lock() = self.clock.now();
        answer
    }
}

struct Observed<'a> {
    snapshot: Box<dyn Snapshot>,
    silence: &'a Silence<'a>,
}

#[async_trait]
impl Snapshot for Observed<'_> {
    async fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        self.silence.broken_by(self.snapshot.get(key).await)
    }

    async fn get_many(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, ReadError> {
        self.silence.broken_by(self.snapshot.get_many(keys).await)
    }

    async fn scan(&self, scan: &Scan) -> Result<ScanPage, ReadError> {
        self.silence.broken_by(self.snapshot.scan(scan).await)
    }
}
