//! An owner stops, and gives many partitions back at once.

use std::sync::Arc;
use std::time::Duration;

use base::{Clock, ManualClock, Supervisor};
use engine::MemoryEngine;
use engine::fault::{CommitFault, Delay, FaultEngine, Hold, ReadFault};
use futures_util::future::{join, join3};
use layout::log::Slot;
use layout::map::PartitionMap;
use partition::{Candidate, Presence, Settings, Store, TxnFailure};
use tokio::sync::mpsc::unbounded_channel;

use crate::common::{key, put, retentive, settle};
use crate::owners::world;

const PARTITIONS: usize = 201;
/// The only delay that holds a call up. Others are just counted.
const FOR_EVER: Duration = Duration::MAX;

/// A leader that is committing the takeover of the first partition, while all others have come back too.
struct Returning {
    clock: Arc<ManualClock>,
    /// The leader's way to the engine.
    way: Arc<FaultEngine>,
    leader: Store,
    tasks: Supervisor,
    /// Where each log ended before it was lent.
    lent_at: Slot,
    _owner: (Store, Candidate),
}

impl Returning {
    async fn begin(engine: Arc<MemoryEngine>) -> (Returning, Hold) {
        let delay: Delay = Arc::new(|length| match length {
            FOR_EVER => Box::pin(std::future::pending()),
            _ => Box::pin(async {}),
        });
        let (clock, way) =
            (Arc::<ManualClock>::default(), Arc::new(FaultEngine::with_delay(engine.clone(), delay)));
        let borders = Vec::from_iter((1..PARTITIONS).map(|place| key(&format!("{place:03}"))));
        let settings = Settings { partitions: PartitionMap::split_at(&borders).unwrap(), ..retentive() };
        let (first, second) = (world(way.clone(), clock.clone(), 1), world(engine, clock.clone(), 2));
        let (tasks, stop) = (first.supervisor.clone(), second.supervisor.shutdown().clone());
        let leader = Store::open(first, settings.clone()).await.unwrap();
        let (owner, candidate) = Store::join(second, settings, Presence::default()).await.unwrap();
        let (assignments, member) = (leader.assignments(), owner.incarnation);
        let (lent_at, first_commit) =
            (assignments.ends().slots.into_values().max().unwrap(), way.hold_next_commit());
        let script = async {
            assert!((0..PARTITIONS).all(|place| assignments.assign(place, Some(member))));
            assignments.owners().wait_for(|owners| owners.iter().all(Option::is_some)).await.unwrap();
            stop.begin();
            assignments.owners().wait_for(|owners| owners.iter().all(Option::is_none)).await.unwrap();
            first_commit.reached().await;
        };
        let ((to_owner, from_leader), (to_leader, from_owner)) = (unbounded_channel(), unbounded_channel());
        join3(assignments.serve(member, from_owner, to_owner), owner.own(from_leader, to_leader), script)
            .await;
        (Returning { clock, way, leader, tasks, lent_at, _owner: (owner, candidate) }, first_commit)
    }

    /// How many the leader has again when so much more time has passed.
    async fn back_after(&self, millis: u64) -> usize {
        self.clock.advance(Duration::from_millis(millis));
        settle().await;
        (0..PARTITIONS).filter(|place| self.leader.assignments().is_here(*place)).count()
    }
}

#[tokio::test]
async fn two_hundred_partitions_come_back_with_four_commits_and_two_looks() {
    let (returning, first) = Returning::begin(Arc::default()).await;
    returning.way.script_commits([CommitFault::Delay(Duration::ZERO); 1000]);
    returning.way.script_reads([ReadFault::Delay(Duration::ZERO); 1000]);
    first.release();
    assert_eq!(returning.back_after(0).await, PARTITIONS);
    // A look is a snapshot and a read. The first partition had its second one still to do.
    assert_eq!(returning.way.counts().delayed, 4 + 2 * (2 + 1));
}

#[tokio::test]
async fn one_that_is_stuck_holds_up_those_behind_it_for_a_moment_only() {
    let (returning, _stuck) = Returning::begin(Arc::default()).await;
    assert_eq!([returning.back_after(4).await, returning.back_after(1).await], [0, PARTITIONS - 1]);
}

#[tokio::test]
async fn where_a_look_at_all_of_them_hangs_each_is_taken_back_by_itself() {
    for reads_before in [0, 2] {
        let (returning, _stuck) = Returning::begin(Arc::default()).await;
        returning.way.script_reads(vec![ReadFault::Pass; reads_before]);
        returning.way.script_reads([ReadFault::Delay(FOR_EVER)]);
        assert_eq!([returning.back_after(5).await, returning.back_after(500).await], [0, PARTITIONS - 1]);
    }
}

#[tokio::test]
async fn whatever_becomes_of_their_commit_each_log_gets_one_takeover_and_is_written_again() {
    for fault in [CommitFault::Refused, CommitFault::UndeterminedApplied, CommitFault::UndeterminedNotApplied]
    {
        let (returning, first) = Returning::begin(Arc::default()).await;
        returning.way.script_commits([fault]);
        first.release();
        assert_eq!(returning.back_after(0).await, PARTITIONS, "{fault:?}");
        let ends = Vec::from_iter(returning.leader.assignments().ends().slots.into_values());
        assert_eq!(ends, [returning.lent_at.next().next(); PARTITIONS], "the owner's and the leader's");
        for place in 0..PARTITIONS {
            returning.leader.keys.txn(put(&format!("{place:03}"), "x")).await.unwrap();
        }
    }
}

#[tokio::test]
async fn a_write_waits_for_its_partition_unless_the_first_try_fails_or_is_stuck() {
    let (returning, _stuck) = Returning::begin(Arc::default()).await;
    // The commit of the places 1 to 64, and then that of the first of them alone.
    let (refused, passes) = (CommitFault::Refused, CommitFault::Pass);
    returning.way.script_commits([refused, passes, passes, passes, CommitFault::Delay(FOR_EVER)]);
    let write =
        async |name| (returning.leader.keys.txn(put(name, "x")).await.err(), returning.clock.now().as_secs());
    let time_passes = async {
        for millis in [0, 5, 5000] {
            returning.back_after(millis).await;
        }
    };
    let (written, ()) = join(join3(write("200"), write("001"), write("000")), time_passes).await;
    assert_eq!(written, ((None, 0), (Some(TxnFailure::Elsewhere), 0), (Some(TxnFailure::Elsewhere), 5)));
}

/// R2, R4. It comes behind the first look at one of them, and before that at the others.
#[tokio::test]
async fn none_comes_back_that_a_later_leader_has_taken_over() {
    let engine = Arc::new(MemoryEngine::new());
    let (returning, first) = Returning::begin(engine.clone()).await;
    let _next = Store::open(world(engine, returning.clock.clone(), 3), retentive()).await.unwrap();
    first.release();
    assert_eq!(returning.back_after(0).await, 0);
    assert!(returning.tasks.failure().is_some());
}
