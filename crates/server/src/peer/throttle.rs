//! Slows the writes of the whole fleet down to what the leader's followers are sent (ADR 0047).
//!
//! Owners commit beside the leader, so nothing else does: the followers would fall behind until none of them answers a read.

mod bucket;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use base::{Clock, Shutdown, before};
use parking_lot::Mutex;
use partition::{BatchKind, Gate};
use proto::peer::AdmitRequest;
use tracing::{debug, warn};

use super::{Standing, remote};
use bucket::{Bucket, TICK};

/// A batch waits so long to be admitted. Its clients have given up by then, unless they were given more time.
const ADMISSION_TIME_MAX: Duration = Duration::from_secs(30);

/// How the followers have kept up for a moment. A `rate` is the mean of what they were sent, in bytes a second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Congestion {
    /// More than half are behind. Fewer are most likely slow by themselves.
    MostBehind { rate: u64 },
    /// Some are behind, and less waits for them than before.
    CatchingUp { rate: u64 },
}

/// Admits batches, in the process that leads.
pub(crate) struct Throttle {
    /// None while writes are not slowed down.
    bucket: Mutex<Option<Bucket>>,
    /// For each kind, held by the batch that is next. A partition has one batch in them at most.
    queues: [tokio::sync::Mutex<()>; BatchKind::ALL.len()],
    clock: Arc<dyn Clock>,
    /// A leader that stops holds nothing back: the next one waits for it.
    stopping: Shutdown,
}

impl Throttle {
    pub(super) fn new(clock: Arc<dyn Clock>, stopping: Shutdown) -> Throttle {
        Throttle { bucket: Mutex::default(), queues: Default::default(), clock, stopping }
    }

    /// Sets the limit by it.
    pub(super) fn note(&self, congestion: Congestion) {
        match congestion {
            Congestion::MostBehind { rate } => self.slow_down_to(rate),
            Congestion::CatchingUp { rate } => {
                self.with_bucket(|bucket, now| bucket.catching_up(rate, now));
            }
        }
    }

    fn slow_down_to(&self, bytes_per_second: u64) {
        if self.with_bucket(|bucket, now| bucket.measured(bytes_per_second, now)).is_none() {
            *self.bucket.lock() = Some(Bucket::new(bytes_per_second, self.clock.now()));
            warn!(
                bytes_per_second,
                "more is written than this server, which leads, can send to the others: writes are slowed down. Look at its network"
            );
        }
    }

    /// How many bytes a second are admitted; none without a limit.
    pub(crate) fn limit(&self) -> Option<u64> {
        self.with_bucket(|bucket, now| bucket.rate(now))
    }

    /// Whether most followers were behind a moment ago, and may be so still.
    pub(super) fn is_recovering(&self) -> bool {
        self.with_bucket(|bucket, now| bucket.is_recovering(now)) == Some(true)
    }

    /// Completes when a batch may be written. Those of one kind go in the order of asking. Cancel-safe.
    pub(super) async fn admit(&self, kind: BatchKind, bytes: u32) {
        let admitted = async {
            let _next = self.queues[kind as usize].lock().await;
            while self.with_bucket(|bucket, now| bucket.admits(kind, bytes, now)) == Some(false) {
                self.clock.sleep(TICK).await;
            }
        };
        let _ = self.stopping.or(admitted).await;
    }

    fn with_bucket<T>(&self, work: impl FnOnce(&mut Bucket, Duration) -> T) -> Option<T> {
        let mut bucket = self.bucket.lock();
        let now = bucket.is_some().then(|| self.clock.now())?;
        bucket.take_if(|bucket| bucket.is_over(now));
        bucket.as_mut().map(|bucket| work(bucket, now))
    }
}

/// The throttle of whoever leads, as the batches of this process meet it.
pub(super) struct LeadersGate {
    pub(super) here: Arc<Throttle>,
    /// What a leader elsewhere has said last.
    pub(super) is_throttled: Arc<AtomicBool>,
    pub(super) standing: Standing,
    pub(super) cluster_id: u64,
}

#[async_trait]
impl Gate for LeadersGate {
    fn is_open(&self) -> bool {
        match self.standing.leads_here() {
            true => self.here.limit().is_none(),
            false => !self.is_throttled.load(Ordering::Relaxed),
        }
    }

    async fn admit(&self, kind: BatchKind, bytes: usize) {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let clock = self.here.clock.as_ref();
        before(clock, clock.now() + ADMISSION_TIME_MAX, self.ask(kind, bytes)).await;
    }
}

impl LeadersGate {
    async fn ask(&self, kind: BatchKind, bytes: u32) {
        if self.standing.leads_here() {
            return self.here.admit(kind, bytes).await;
        }
        // Without a leader the batch gets no revisions, and is told so there.
        let Some(connection) = self.standing.link.connection() else { return };
        let request = AdmitRequest { cluster_id: self.cluster_id, kind: kind as u32, bytes };
        if let Err(error) = remote::client(connection).admit(request).await {
            debug!(%error, "a batch goes on that the leader has not admitted");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use base::ManualClock;
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_batch_waits_behind_those_of_its_kind_until_the_limit_ends_or_the_leader_stops() {
        for stops in [false, true] {
            let (clock, stopping) = (ManualClock::default(), Shutdown::new());
            let throttle = Throttle::new(Arc::new(clock.clone()), stopping.clone());
            let huge = || throttle.admit(BatchKind::LargeObjects, u32::MAX);
            throttle.note(Congestion::CatchingUp { rate: 1 << 20 });
            assert!(throttle.limit().is_none() && huge().now_or_never().is_some());
            throttle.note(Congestion::MostBehind { rate: 1 << 20 });
            assert!(huge().now_or_never().is_some(), "the first one passes");
            let mut second = pin!(huge());
            clock.advance(Duration::from_secs(19));
            assert!((&mut second).now_or_never().is_none());
            assert!(throttle.admit(BatchKind::Light, 500).now_or_never().is_some());
            if stops {
                stopping.begin()
            } else {
                clock.advance(Duration::from_secs(1))
            }
            assert!(second.now_or_never().is_some());
        }
    }
}
