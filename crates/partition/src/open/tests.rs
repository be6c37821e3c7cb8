use std::time::Duration;

use async_trait::async_trait;
use base::{ManualClock, SeededRandom, Shutdown, SystemClock};
use bytes::Bytes;
use engine::{MemoryEngine, ReadError, Usage};

use super::takeover::Silence;
use super::*;

/// Longer than anything here takes, which is a lease.
const PATIENCE: Duration = Duration::from_secs(60);

/// A store that leads, on a clock that stands still: nothing happens there because it takes long.
pub(crate) async fn leader_on(engine: Arc<dyn Engine>, leader_lease: Option<LeaderLease>) -> Store {
    let world = World {
        engine,
        clock: Arc::new(ManualClock::default()),
        random: Arc::new(SeededRandom::new(1)),
        supervisor: Supervisor::new(Shutdown::new()),
    };
    Store::open(world, Settings { leader_lease, ..Settings::new(KeySpace::default()) }).await.unwrap()
}

/// An engine where nobody leads the region that holds `unled`: what was begun there is never settled.
struct PartlyLed {
    inner: MemoryEngine,
    unled: Bytes,
}

#[async_trait]
impl Engine for PartlyLed {
    async fn snapshot(&self) -> Result<Box<dyn Snapshot>, ReadError> {
        self.inner.snapshot().await
    }

    async fn commit(&self, batch: Batch) -> Result<(), CommitError> {
        self.inner.commit(batch).await
    }

    async fn split_points(&self, range: KeySpan, pieces: usize) -> Result<Vec<Bytes>, ReadError> {
        self.inner.split_points(range, pieces).await
    }

    async fn time(&self) -> Result<Duration, ReadError> {
        Ok(SystemClock.now())
    }

    async fn settle(&self, spans: &[KeySpan]) -> Result<(), ReadError> {
        let holds = |span: &KeySpan| {
            span.start <= self.unled && span.end.as_ref().is_none_or(|end| self.unled < *end)
        };
        if spans.iter().any(holds) { std::future::pending().await } else { Ok(()) }
    }

    fn usage(&self) -> Usage {
        self.inner.usage()
    }

    async fn reclaim(&self) -> Result<(), ReadError> {
        self.inner.reclaim().await
    }

    async fn close(&self) {
        self.inner.close().await;
    }
}

/// As after PD has changed its leader.
#[test]
fn a_time_in_which_nobody_could_look_is_no_silence_of_the_leader() {
    let lease = LeaderLease { length: Duration::from_secs(2) };
    let mut silence = Silence { after: Slot(7), length: Duration::ZERO, looked_at: Duration::ZERO };
    assert!(!silence.lasts_a_lease(Duration::from_secs(20), lease), "the leader is given time to write");
    let mut now = Duration::from_secs(20);
    while !silence.lasts_a_lease(now, lease) {
        now += lease.look();
    }
    assert!(now > Duration::from_secs(21) && now < Duration::from_secs(22), "{now:?}");
}

#[tokio::test]
async fn a_region_of_objects_without_a_leader_holds_up_no_takeover() {
    let space = KeySpace::default();
    let unled = space.object_key(b"k", Revision::FIRST);
    let world = World {
        engine: Arc::new(PartlyLed { inner: MemoryEngine::new(), unled }),
        clock: Arc::new(SystemClock),
        random: Arc::new(SeededRandom::new(1)),
        supervisor: Supervisor::new(Shutdown::new()),
    };
    let leader_lease = Some(LeaderLease { length: Duration::from_secs(2) });
    let opening = Store::open(world, Settings { leader_lease, ..Settings::new(space) });
    let store = tokio::time::timeout(PATIENCE, opening).await.unwrap().unwrap();
    assert!(*store.leading().borrow());
}
