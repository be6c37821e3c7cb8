//! Batches of two partitions that share a commit: each has its own slot, and finds out by itself what became of that.

use std::assert_matches;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use base::ManualClock;
use engine::fault::CommitFault;
use engine::{Batch, Engine};
use futures_util::future::join;
use layout::log::{Body, Epoch, Incarnation, LogRecord, PartitionId};
use layout::map::PartitionMap;
use partition::{BatchLimits, GroupLimits, Settings, TxnFailure};

use crate::common::{Machine, key, put, retentive, settle, space};

const LOGS: [PartitionId; 2] = [PartitionId(1), PartitionId(2)];
const UNSHARED_TIME: Duration = Duration::from_secs(10);

/// A store with "a" in one partition and "z" in the other, where every batch waits for others until the time goes on.
struct Crowded {
    machine: Machine,
    clock: Arc<ManualClock>,
}

impl Crowded {
    async fn start() -> Crowded {
        let groups = GroupLimits {
            above_per_sec: NonZeroU32::MIN,
            commits_at_once: 0,
            bytes_max: 1 << 20,
            unshared_time: UNSHARED_TIME,
        };
        let settings = Settings {
            partitions: PartitionMap::split_at(&[key("m")]).unwrap(),
            batch: BatchLimits { groups: Some(groups), ..BatchLimits::default() },
            ..retentive()
        };
        let clock = Arc::new(ManualClock::default());
        let crowded = Crowded { machine: Machine::start_by(clock.clone(), settings).await, clock };
        for _ in 0..16 {
            assert!(crowded.put_both().await.iter().all(Result::is_ok));
        }
        crowded
    }

    async fn put_both(&self) -> [Result<(), TxnFailure>; 2] {
        let both = join(self.machine.txn(put("a", "1")), self.machine.txn(put("z", "1")));
        tokio::select! {
            biased;
            (lower, upper) = both => [lower.map(drop), upper.map(drop)],
            never = time_passes(&self.clock) => never,
        }
    }

    /// Puts both, whose first commit meets this fault. Answers what the clients hear, and what each log has got.
    async fn meeting(&self, fault: CommitFault) -> ([Result<(), TxnFailure>; 2], Vec<Vec<Body>>) {
        let mut before = Vec::new();
        for log in LOGS {
            before.push(self.machine.slots(log).await.len());
        }
        self.machine.engine.script_commits([fault]);
        let (heard, mut bodies) = (self.put_both().await, Vec::new());
        for (log, before) in LOGS.into_iter().zip(before) {
            let slots = self.machine.slots(log).await.into_iter().skip(before);
            bodies.push(slots.map(|(_, record)| record.body).collect());
        }
        (heard, bodies)
    }
}

async fn time_passes<Never>(clock: &ManualClock) -> Never {
    loop {
        settle().await;
        clock.advance(Duration::from_millis(2));
    }
}

async fn without_waiting<T>(work: impl Future<Output = T>) -> T {
    tokio::select! {
        biased;
        done = work => done,
        () = settle() => panic!("it waits for the time to go on"),
    }
}

#[tokio::test]
async fn each_is_written_once_when_their_commit_is_refused_or_its_answer_lost() {
    for fault in [CommitFault::Refused, CommitFault::NoSpace, CommitFault::UndeterminedApplied] {
        let (heard, bodies) = Crowded::start().await.meeting(fault).await;
        assert_eq!(heard, [Ok(()), Ok(())], "{fault:?}");
        assert!(bodies.iter().all(|bodies| matches!(bodies[..], [Body::Changes(_)])), "{bodies:?}");
    }
}

#[tokio::test]
async fn each_fills_its_own_slot_when_their_commit_is_late_and_that_comes_to_nothing() {
    let crowded = Crowded::start().await;
    let (heard, bodies) = crowded.meeting(CommitFault::UndeterminedAppliedLater { calls: None }).await;
    assert!(heard.iter().all(|heard| matches!(heard, Err(TxnFailure::Unavailable(_)))), "{heard:?}");
    assert_eq!(bodies, [[Body::Filler], [Body::Filler]]);
    let before = crowded.machine.objects().await;
    crowded.machine.engine.apply_late().await;
    assert_eq!(crowded.machine.objects().await, before);
}

#[tokio::test]
async fn one_whose_partition_was_taken_over_fails_alone() {
    let crowded = Crowded::start().await;
    let (last, before) = crowded.machine.slots(LOGS[1]).await.pop().unwrap();
    let epoch = Epoch(before.epoch.0 + 1);
    let takeover = LogRecord { epoch, owner: Incarnation(7), body: Body::Takeover, ..before };
    let (slot, mut batch) = (space().log_key(LOGS[1], last.next()), Batch::new());
    batch.insert(slot.clone(), space().encode_log(&slot, &takeover));
    crowded.machine.engine.commit(batch).await.unwrap();
    let heard = crowded.put_both().await;
    assert_matches!(heard, [Ok(()), Err(TxnFailure::Unavailable(_))]);
}

/// As where its region says to every write that it is busy: each batch of that partition would hold up a group again.
#[tokio::test]
async fn none_is_shared_behind_a_batch_that_was_stuck_when_it_was_offered_again() {
    let Crowded { machine, clock } = &Crowded::start().await;
    let [first, second] = [(); 2].map(|()| machine.engine.hold_next_commit());
    machine.engine.script_commits([CommitFault::Refused]);
    first.release();
    let stuck = async {
        tokio::select! {
            () = second.reached() => clock.advance(2 * UNSHARED_TIME),
            never = time_passes(clock) => never,
        }
        second.release();
    };
    let (lower, upper, ()) = tokio::join!(machine.txn(put("a", "1")), machine.txn(put("z", "1")), stuck);
    assert_eq!([lower.map(drop), upper.map(drop)], [Ok(()), Ok(())]);
    for _ in 0..32 {
        without_waiting(machine.txn(put("z", "2"))).await.unwrap();
    }
}

/// It has no revisions, and so holds up no reader; in a group it would, where the new log's region is down.
#[tokio::test]
async fn a_split_waits_for_no_others() {
    let crowded = Crowded::start().await;
    without_waiting(crowded.machine.store.keys.split(key("f"))).await.unwrap();
}
