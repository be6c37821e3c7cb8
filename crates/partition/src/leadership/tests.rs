use std::assert_matches;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use bytes::Bytes;
use engine::{Batch, CommitError, KeySpan, MemoryEngine, Snapshot, Usage};
use layout::log::{Body, Epoch, Incarnation, LogRecord};
use model::Revision;

use super::*;
use crate::open::tests::leader_on;

/// An engine whose clock the test sets; no time, and it cannot be read.
pub(crate) struct Timed(MemoryEngine, AtomicU64);

impl Timed {
    pub(crate) fn at(secs: u64) -> Timed {
        Timed(MemoryEngine::new(), AtomicU64::new(secs))
    }

    pub(crate) fn set(&self, secs: u64) {
        self.1.store(secs, Ordering::SeqCst);
    }
}

#[async_trait]
impl Engine for Timed {
    async fn snapshot(&self) -> Result<Box<dyn Snapshot>, ReadError> {
        self.0.snapshot().await
    }

    async fn commit(&self, batch: Batch) -> Result<(), CommitError> {
        self.0.commit(batch).await
    }

    async fn split_points(&self, range: KeySpan, pieces: usize) -> Result<Vec<Bytes>, ReadError> {
        self.0.split_points(range, pieces).await
    }

    async fn time(&self) -> Result<Duration, ReadError> {
        match self.1.load(Ordering::SeqCst) {
            0 => Err(ReadError::Unavailable("no clock".to_owned())),
            secs => Ok(Duration::from_secs(secs)),
        }
    }

    fn usage(&self) -> Usage {
        self.0.usage()
    }

    async fn reclaim(&self) -> Result<(), ReadError> {
        self.0.reclaim().await
    }

    async fn close(&self) {
        self.0.close().await;
    }
}

fn leased() -> (Arc<Timed>, Leadership) {
    let engine = Arc::new(Timed::at(100));
    let leadership = Leadership::new(
        engine.clone(),
        KeySpace::default(),
        Some(LeaderLease { length: Duration::from_secs(3) }),
    );
    (engine, leadership)
}

#[tokio::test]
async fn who_has_the_engine_alone_needs_no_clock() {
    let alone = Leadership::new(Arc::new(MemoryEngine::new()), KeySpace::default(), None);
    assert_eq!(alone.confirm().await, Ok(()));
    assert_eq!(alone.begin_record().await, Ok(None));
    assert!(!alone.release());
}

#[tokio::test]
async fn a_lease_runs_from_the_beginning_of_the_last_record() {
    let (engine, leadership) = leased();
    assert_eq!(leadership.confirm().await, Err(NotConfirmed::Lapsed), "nothing was written yet");
    let begun = leadership.begin_record().await.unwrap();
    engine.set(102);
    leadership.extend(begun, Duration::ZERO).await;
    assert_eq!(leadership.confirm().await, Ok(()));
    engine.set(103);
    assert_eq!(
        leadership.confirm().await,
        Err(NotConfirmed::Lapsed),
        "not from when it was known to be durable"
    );
}

#[tokio::test]
async fn a_record_that_is_known_late_does_not_shorten_the_lease() {
    let (engine, leadership) = leased();
    let late = leadership.begin_record().await.unwrap();
    engine.set(102);
    leadership.extend(leadership.begin_record().await.unwrap(), Duration::ZERO).await;
    leadership.extend(late, Duration::ZERO).await;
    engine.set(104);
    assert_eq!(leadership.confirm().await, Ok(()));
}

#[tokio::test]
async fn without_the_time_nothing_is_confirmed() {
    let (engine, leadership) = leased();
    leadership.extend(leadership.begin_record().await.unwrap(), Duration::ZERO).await;
    engine.set(0);
    assert_matches!(leadership.confirm().await, Err(NotConfirmed::Clock(_)));
}

#[tokio::test]
async fn who_has_given_up_confirms_nothing() {
    let (_engine, leadership) = leased();
    leadership.extend(leadership.begin_record().await.unwrap(), Duration::ZERO).await;
    assert!(leadership.release());
    assert_eq!(leadership.confirm().await, Err(NotConfirmed::Lapsed));
}

async fn take_over(engine: &Timed, slot: Slot) {
    let (epoch, owner) = (Epoch(slot.0), Incarnation(slot.0.into()));
    let record = LogRecord { epoch, owner, batch: 0, revision: Revision::FIRST, body: Body::Takeover };
    let (space, mut batch) = (KeySpace::default(), Batch::new());
    let key = space.log_key(PartitionId::SYSTEM, slot);
    batch.insert(key.clone(), space.encode_log(&key, &record));
    engine.commit(batch).await.unwrap();
}

#[tokio::test]
async fn without_space_the_log_confirms_a_leader_until_another_one_has_taken_over() {
    let (engine, leadership) = leased();
    take_over(&engine, Slot(1)).await;
    assert_eq!(leadership.confirm().await, Err(NotConfirmed::Lapsed));
    leadership.note_no_space(Slot(1), "full");
    assert_eq!(leadership.confirm().await, Ok(()));
    take_over(&engine, Slot(2)).await;
    assert_eq!(leadership.confirm().await, Err(NotConfirmed::Lapsed));
}

#[test]
fn without_the_proof_a_lease_that_has_run_out_confirms() {
    let test = "leadership::tests::a_lease_runs_from_the_beginning_of_the_last_record";
    assert!(base::is_found_by(PlantedBug::UnprovedAnswer, test).unwrap());
}

#[tokio::test]
async fn an_outage_counts_also_when_a_new_leader_has_written_no_record_since_its_takeover() {
    let secs = Duration::from_secs;
    // Its clock stands at 0, so that no heartbeat is due.
    let leader = leader_on(Arc::new(Timed::at(100)), Some(LeaderLease { length: secs(3) })).await;
    assert_eq!([3, 60].map(|now| leader.system.outages().total(secs(now))), [secs(0), secs(57)]);
}
