//! A line between a leader and an owner that one of them ends in order.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use base::{ManualClock, Supervisor};
use engine::MemoryEngine;
use futures_util::FutureExt;
use futures_util::future::join;
use layout::map::PartitionMap;
use model::Txn;
use partition::{Candidate, Presence, Settings, Store, TxnFailure};
use tokio::sync::mpsc::unbounded_channel;

use crate::common::{delete_op, key, put, retentive, settle};
use crate::owners::{pass, world};

/// A leader of four partitions, and a server that hears nothing of what that publishes.
struct Two {
    clock: Arc<ManualClock>,
    leader: Store,
    tasks_of_leader: Supervisor,
    other: Store,
    candidate: Candidate,
}

impl Two {
    async fn start() -> Two {
        let (clock, engine) = (Arc::<ManualClock>::default(), Arc::new(MemoryEngine::new()));
        let partitions = PartitionMap::split_at(&["b", "c", "d"].map(key)).unwrap();
        let settings = Settings { partitions, ..retentive() };
        let [first, second] = [1, 2].map(|seed| world(engine.clone(), clock.clone(), seed));
        let tasks_of_leader = first.supervisor.clone();
        let leader = Store::open(first, settings.clone()).await.unwrap();
        let (other, candidate) = Store::join(second, settings, Presence::default()).await.unwrap();
        Two { clock, leader, tasks_of_leader, other, candidate }
    }

    /// Assigns all partitions to the other one. Whether the line has ended by itself after `then`.
    async fn line_ends(&self, then: impl Future<Output = ()>) -> bool {
        let ((to_owner, from_leader), (to_leader, from_owner)) = (unbounded_channel(), unbounded_channel());
        let (assignments, member) = (self.leader.assignments(), self.other.incarnation);
        let script = async {
            assert!((0..4).all(|place| assignments.assign(place, Some(member))));
            settle().await;
            then.await;
            settle().await;
        };
        tokio::select! {
            biased;
            _ = join(assignments.serve(member, from_owner, to_owner), self.other.own(from_leader, to_leader)) => true,
            () = script => false,
        }
    }
}

#[tokio::test]
async fn a_leader_that_stops_takes_back_only_what_it_is_still_asked_to_write() {
    let two = Two::start().await;
    assert!(two.line_ends(async { two.tasks_of_leader.shutdown().begin() }).await);
    let Two { leader, tasks_of_leader, .. } = two;
    leader.keys.txn(put("a", "x")).await.unwrap();
    leader.keys.txn(Txn { success: vec![delete_op("a"), delete_op("c")], ..Txn::default() }).await.unwrap();
    assert_eq!([0, 1, 2, 3].map(|place| leader.assignments().is_here(place)), [true, false, true, false]);
    leader.system.give_up();
    settle().await;
    assert_eq!(leader.keys.txn(put("b", "x")).await.unwrap_err(), TxnFailure::Elsewhere);
    let both = Txn { success: vec![delete_op("b"), delete_op("d")], ..Txn::default() };
    assert_matches!(leader.keys.txn(both).await, Err(TxnFailure::Unavailable(_)));
    drop(leader);
    settle().await;
    assert_eq!(tasks_of_leader.drain(Duration::from_secs(60)).now_or_never(), Some(true));
    assert!(tasks_of_leader.failure().is_none());
}

#[tokio::test]
async fn a_leader_knows_where_a_log_ends_unless_another_server_has_it() {
    let two = Two::start().await;
    let ends = || Vec::from_iter(two.leader.assignments().ends().slots.into_values());
    let before = ends();
    let stops = async {
        assert_eq!((before.len(), ends().len()), (4, 0));
        two.tasks_of_leader.shutdown().begin();
    };
    assert!(two.line_ends(stops).await);
    two.leader.keys.txn(put("a", "x")).await.unwrap();
    settle().await;
    // The other one's takeover; and in the first log the leader's own and its write.
    let added = before.iter().zip(ends()).map(|(before, now)| now.0 - before.0);
    assert_eq!(Vec::from_iter(added), [3, 1, 1, 1]);
}

#[tokio::test]
async fn a_write_that_finds_an_unclaimed_partition_with_the_next_leader_is_turned_away() {
    let two = Two::start().await;
    assert!(two.line_ends(async { two.tasks_of_leader.shutdown().begin() }).await);
    two.candidate.lead().await.unwrap();
    assert_eq!(two.leader.keys.txn(put("a", "x")).await.unwrap_err(), TxnFailure::Elsewhere);
    settle().await;
    assert!(two.tasks_of_leader.failure().is_none());
}

#[tokio::test]
async fn who_is_too_far_behind_to_take_a_partition_up_offers_itself_no_more() {
    for is_behind in [false, true] {
        let two = Two::start().await;
        if is_behind {
            two.leader.keys.txn(put("a", "x")).await.unwrap();
        }
        assert_eq!(two.line_ends(pass(&two.clock, Duration::from_secs(10))).await, is_behind);
    }
}
