//! A part of the engine is down: what needs it waits outside of batches, and all else goes on (ADR 0054).

use std::assert_matches;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use base::ManualClock;
use engine::fault::ReadFault;
use engine::{Engine, KeySpan};
use futures_util::FutureExt;
use futures_util::future::try_join_all;
use layout::log::{PartitionId, Slot};
use model::{
    Compare, CompareOperator, CompareTarget, DeleteOp, KeyRange, LeaseId, LeaseTtl, Op, RangeOp,
    ReadRevision, Txn,
};
use partition::{ReadFailure, SplitFailure, ToOwner, TxnFailure};
use tokio::sync::mpsc;

use crate::common::{Machine, USER, forgetful, key, put, put_op, settle, space};
use crate::turns::{Closed, narrow};

const SECOND: Duration = Duration::from_secs(1);
const LEASE: LeaseId = LeaseId(9);

/// With two partitions, of which the second begins at "m".
async fn machine() -> (Machine, Arc<ManualClock>) {
    let clock = Arc::new(ManualClock::default());
    (Machine::start_by(clock.clone(), narrow(&["m"])).await, clock)
}

/// The same, with these keys on [`LEASE`].
async fn machine_with_leased(names: [&str; 2]) -> Machine {
    let (machine, _clock) = machine().await;
    machine.store.system.grant(LEASE, LeaseTtl::clamped(60, 1).unwrap()).await.unwrap();
    for name in names {
        machine.txn(Txn::only(put_op(name, "1", LEASE))).await.unwrap();
    }
    machine
}

fn objects_of(name: &str) -> KeySpan {
    space().object_span(&KeyRange::single(&key(name))).into()
}

fn index_of(name: &str) -> KeySpan {
    space().index_span_of(&KeyRange::single(&key(name))).into()
}

/// The revision of the newest state, and how many keys it has: nothing is waited for.
async fn newest(machine: &Machine) -> (i64, usize) {
    let view = machine.store.keys.view(ReadRevision::Latest).now_or_never().unwrap().unwrap();
    (view.revision().get(), view.range(&RangeOp::of(KeyRange::all())).await.unwrap().count)
}

/// Whether it waits, once all has run that can.
async fn waits(write: &mut (impl Future + Unpin)) -> bool {
    for _ in 0..2 {
        if (&mut *write).now_or_never().is_some() {
            return false;
        }
        settle().await;
    }
    true
}

#[tokio::test]
async fn the_others_of_its_batch_are_written_and_seen_and_it_follows_when_its_part_is_back() {
    for part in [objects_of("b"), index_of("b")] {
        let (machine, clock) = machine().await;
        machine.engine.take_down([part]);
        let mut needy = pin!(machine.put("b", "1"));
        assert!((&mut needy).now_or_never().is_none());
        let others = tokio::join!(machine.put("a", "1"), machine.put("c", "1"));
        assert_eq!((others.0.get(), others.1.get()), (2, 3));
        assert!(waits(&mut needy).await);
        assert_eq!(newest(&machine).await, (3, 2));
        machine.engine.heal();
        clock.advance(SECOND);
        assert_eq!(needy.await.get(), 4);
        assert_eq!(machine.objects().await.len(), 3, "each once");
    }
}

#[tokio::test]
async fn after_six_seconds_its_client_hears_that_it_has_not_happened() {
    let (machine, clock) = machine().await;
    machine.put("b", "1").await;
    machine.engine.take_down([objects_of("b")]);
    let range = KeyRange::between(&key("a"), "c");
    let delete = Txn::only(Op::Delete(DeleteOp { range, return_previous: false }));
    let mut needy = pin!(machine.txn(Txn::only(Op::Txn(delete))));
    for _ in 0..6 {
        assert!(waits(&mut needy).await);
        clock.advance(SECOND);
    }
    assert_matches!(needy.await, Err(TxnFailure::Unavailable(why)) if why.contains("does not answer"));
    assert_eq!(newest(&machine).await, (2, 1));
}

/// Puts "a" if the key with this name holds "1".
fn put_if_one(name: &str) -> Txn {
    let (range, target) = (KeyRange::single(&key(name)), CompareTarget::Value("1".into()));
    Txn { compares: vec![Compare { range, operator: CompareOperator::Equal, target }], ..put("a", name) }
}

/// Nothing above their revisions would be shown for as long as all reads take together.
#[tokio::test]
async fn those_who_compare_values_that_are_slow_to_read_share_no_batch() {
    for (delay, batches) in [(SECOND / 100, 1), (SECOND, 3)] {
        let machine = Machine::with_delays(forgetful()).await;
        for name in ["b", "c", "d", "e"] {
            machine.put(name, "1").await;
        }
        let before = machine.slots(USER).await.len();
        machine.engine.script_reads([ReadFault::Delay(delay); 6]);
        try_join_all(["b", "c", "d"].map(|name| machine.txn(put_if_one(name)))).await.unwrap();
        assert_eq!(machine.slots(USER).await.len() - before, batches);
    }
}

#[tokio::test]
async fn who_compares_a_value_there_fails_and_who_compares_another_in_the_same_batch_does_not() {
    let machine = Machine::start(forgetful()).await;
    for name in ["b", "c"] {
        machine.put(name, "1").await;
    }
    machine.engine.take_down([objects_of("b")]);
    let (needy, other) = tokio::join!(machine.txn(put_if_one("b")), machine.txn(put_if_one("c")));
    assert_matches!(needy, Err(TxnFailure::Read(ReadFailure::Unavailable(_))));
    other.unwrap();
    assert_eq!(newest(&machine).await, (4, 3));
}

#[tokio::test]
async fn a_partition_without_its_log_is_still_read_and_holds_up_no_other() {
    let (machine, _clock) = machine().await;
    machine.engine.take_down([space().log_span(PartitionId::at(0), Slot(0)).into()]);
    let mut needy = pin!(machine.put("a", "1"));
    assert!(waits(&mut needy).await);
    assert_eq!(machine.put("z", "1").await.get(), 2);
    assert_eq!(newest(&machine).await, (2, 1));
    machine.txn(Txn::only(Op::Range(RangeOp::of(KeyRange::single(&key("a")))))).await.unwrap();
}

fn both(one: &str, other: &str) -> Txn {
    Txn { success: [one, other].map(|name| put_op(name, "1", LeaseId::NONE)).into(), ..Txn::default() }
}

#[tokio::test]
async fn of_transactions_over_several_partitions_only_those_wait_that_touch_one_without_its_log() {
    let machine = Machine::start_by(Arc::default(), narrow(&["f", "m"])).await;
    machine.engine.take_down([space().log_span(PartitionId::at(0), Slot(0)).into()]);
    let (mut needy, mut other) = (pin!(machine.txn(both("a", "z"))), pin!(machine.txn(both("g", "y"))));
    assert!((&mut needy).now_or_never().is_none());
    assert!(!waits(&mut other).await && waits(&mut needy).await);
    assert_eq!(newest(&machine).await, (2, 2));
}

#[tokio::test]
async fn nor_do_the_others_fail_when_the_one_that_touches_it_is_gone_before_their_batch() {
    let machine = Machine::start_by(Arc::default(), narrow(&["f", "m"])).await;
    let hold = machine.engine.hold_next_commit();
    let mut before = pin!(machine.put("z", "0"));
    assert!(waits(&mut before).await);
    let (mut needy, mut other) = (Box::pin(machine.txn(both("a", "z"))), pin!(machine.txn(both("g", "y"))));
    assert!((&mut needy).now_or_never().is_none() && waits(&mut other).await);
    drop(needy);
    machine.engine.take_down([space().log_span(PartitionId::at(0), Slot(0)).into()]);
    hold.release();
    other.await.unwrap();
}

#[tokio::test]
async fn nor_is_anybody_held_up_by_one_that_waits_for_a_log_with_a_batch_that_is_stuck_there() {
    for is_known_before in [true, false] {
        let clock = Arc::new(ManualClock::default());
        let machine = Machine::start_by(clock.clone(), narrow(&["f", "m"])).await;
        let take_down = || machine.engine.take_down([space().log_span(PartitionId::at(2), Slot(0)).into()]);
        let _stuck = machine.engine.hold_next_commit();
        let (mut before, mut needy) = (pin!(machine.put("z", "0")), pin!(machine.txn(both("a", "z"))));
        assert!(waits(&mut before).await);
        if !is_known_before {
            assert!(waits(&mut needy).await);
        }
        take_down();
        machine.engine.get_impatiently(&[space().log_key(PartitionId::at(2), Slot(1))]).await.unwrap_err();
        assert!(waits(&mut needy).await);
        if !is_known_before {
            clock.advance(SECOND);
        }
        let written = machine.engine.hold_next_answer();
        // Its answer waits for the revision below.
        assert!(waits(&mut pin!(machine.txn(both("b", "g")))).await);
        assert!(written.reached().now_or_never().is_some(), "known before: {is_known_before}");
    }
}

/// Else it would begin anew twice a second, and never have all of many busy logs.
#[tokio::test]
async fn who_has_a_log_of_which_only_old_slots_are_there_keeps_it_while_it_waits_for_the_next() {
    let (machine, clock) = machine().await;
    let [old, newer] = [Slot(0), Slot(1)].map(|slot| space().log_key(PartitionId::at(0), slot));
    machine.engine.take_down([KeySpan { start: old.clone(), end: Some(newer) }]);
    machine.engine.get_impatiently(&[old]).await.unwrap_err();
    let slow = machine.engine.hold_next_commit();
    let (mut before, mut across) = (pin!(machine.put("z", "0")), pin!(machine.txn(both("a", "z"))));
    let mut behind = pin!(machine.put("a", "2"));
    assert!(waits(&mut before).await && waits(&mut across).await && waits(&mut behind).await);
    clock.advance(SECOND);
    assert!(waits(&mut across).await);
    slow.release();
    assert_eq!(behind.await.get(), 4);
    assert_eq!(across.await.unwrap().revision.get(), 3);
}

#[tokio::test]
async fn a_lease_keeps_its_keys_there_and_fails_nobody_who_shares_the_batch() {
    let machine = machine_with_leased(["b", "z"]).await;
    machine.engine.take_down([index_of("b")]);
    let keys = &machine.store.keys;
    let (detached, _) = tokio::join!(keys.delete_attached(LEASE, 10), machine.put("a", "1"));
    assert_eq!(detached.map(|step| (step.deleted, step.left)), Ok((1, 1)));
    assert_matches!(keys.delete_attached(LEASE, 10).await, Err(TxnFailure::Unavailable(_)));
    machine.engine.heal();
    assert_eq!(keys.delete_attached(LEASE, 10).await.map(|step| (step.deleted, step.left)), Ok((1, 0)));
}

/// Foreseen is that "a" goes with its lease, which is in a part that answers.
#[tokio::test]
async fn nor_does_a_lease_whose_next_key_is_there_only_behind_a_deletion_of_the_same_batch() {
    let machine = machine_with_leased(["a", "b"]).await;
    machine.engine.take_down([index_of("b")]);
    let delete = Op::Delete(DeleteOp { range: KeyRange::single(&key("a")), return_previous: false });
    let (deleted, detached) =
        tokio::join!(machine.txn(Txn::only(delete)), machine.store.keys.delete_attached(LEASE, 1));
    assert_matches!(detached, Err(TxnFailure::Unavailable(_)));
    deleted.unwrap();
    assert_eq!(newest(&machine).await, (4, 1));
}

/// Each keeps its room at the server that has forwarded it.
#[tokio::test]
async fn only_so_many_wait_and_so_many_bytes_and_further_ones_fail_at_once() {
    for (value_bytes, room_for) in [(1, 2048), (1 << 20, 3)] {
        let (machine, clock) = machine().await;
        machine.engine.take_down([objects_of("b")]);
        let value = "v".repeat(value_bytes);
        for _ in 0..2 {
            let write = || Box::pin(machine.txn(put("b", &value)));
            let mut waiting = Vec::from_iter((0..room_for).map(|_| write()));
            for write in &mut waiting {
                assert!(waits(write).await);
            }
            assert!(!waits(&mut write()).await);
            clock.advance(SECOND);
            assert!(waits(&mut waiting[0]).await, "it keeps its room");
        }
    }
}

#[tokio::test]
async fn what_is_put_off_takes_nothing_of_the_limit_on_writes() {
    for part in [objects_of("b"), space().log_span(PartitionId::at(0), Slot(0)).into()] {
        let (machine, clock) = machine().await;
        machine.engine.take_down([part]);
        let mut needy = pin!(machine.put("b", "1"));
        assert!(waits(&mut needy).await);
        let (gate, asked) = mpsc::unbounded_channel();
        machine.store.admit_through(Arc::new(Closed(gate)));
        clock.advance(SECOND);
        assert!(waits(&mut needy).await);
        assert!(asked.is_empty());
    }
}

/// The clock stands still: a second offer would never be made.
#[tokio::test]
async fn a_split_whose_new_log_would_be_there_is_refused_at_once_and_the_partition_goes_on() {
    let (machine, _clock) = machine().await;
    machine.engine.take_down([space().log_span(PartitionId::at(2), Slot(0)).into()]);
    let mut split = pin!(async {
        assert_matches!(machine.store.keys.split(key("f")).await, Err(SplitFailure::Unavailable(_)));
    });
    assert!(!waits(&mut split).await);
    assert_eq!(machine.put("g", "1").await.get(), 2);
}

/// Else it would wait there with its locks in the other parts, and with one of the turns that all partitions share.
#[tokio::test]
async fn reclaiming_finds_the_part_out_and_goes_on_when_it_is_back() {
    let (machine, clock) = machine().await;
    for value in ["1", "2", "3"] {
        machine.put("b", value).await;
    }
    machine.engine.take_down([objects_of("b")]);
    let mut compaction = pin!(machine.compact(4));
    assert!(waits(&mut compaction).await && waits(&mut compaction).await);
    assert!(!machine.engine.unavailable().is_empty());
    machine.engine.heal();
    clock.advance(SECOND);
    compaction.await;
    assert_eq!(machine.objects().await.len(), 2);
}

/// Its owner may reach that part.
#[tokio::test]
async fn a_leader_puts_nothing_off_whose_partition_is_away() {
    let (machine, clock) = machine().await;
    let (owner, _candidate) = machine.follower_by(clock, 2).await;
    machine.engine.take_down([objects_of("b")]);
    let mut needy = pin!(machine.txn(put("b", "1")));
    assert!(waits(&mut needy).await);
    let ((to_owner, _from_leader), (_to_leader, from_owner)) =
        (mpsc::unbounded_channel(), mpsc::unbounded_channel());
    let assignments = machine.store.assignments();
    let mut serving = pin!(assignments.serve(owner.store.incarnation, from_owner, to_owner));
    assert!(waits(&mut serving).await && assignments.assign(0, Some(owner.store.incarnation)));
    settle().await;
    let mut next =
        pin!(machine.txn(put("b", "2")).map(|failed| assert_eq!(failed, Err(TxnFailure::Elsewhere))));
    assert!(!waits(&mut next).await);
}

/// It would be stranded, and the other partitions of the transaction be held for seconds.
#[tokio::test]
async fn a_partition_whose_log_is_known_to_be_down_is_fetched_for_no_transaction_and_no_split() {
    let (machine, clock) = machine().await;
    let (owner, _candidate) = machine.follower_by(clock, 2).await;
    let ((to_owner, mut from_leader), (_to_leader, from_owner)) =
        (mpsc::unbounded_channel(), mpsc::unbounded_channel());
    let assignments = machine.store.assignments();
    let mut serving = pin!(assignments.serve(owner.store.incarnation, from_owner, to_owner));
    assert!(waits(&mut serving).await && assignments.assign(1, Some(owner.store.incarnation)));
    assert!(waits(&mut serving).await && matches!(from_leader.try_recv(), Ok(ToOwner::Assign(..))));
    machine.engine.take_down([space().log_span(PartitionId::at(1), Slot(0)).into(), objects_of("b")]);
    let (mut finder, mut needy) = (pin!(machine.txn(put("b", "1"))), pin!(machine.txn(both("a", "z"))));
    assert!(waits(&mut finder).await && waits(&mut needy).await);
    assert!(!waits(&mut pin!(machine.put("c", "1"))).await);
    let split = machine.store.keys.split(key("t"));
    assert!(
        !waits(&mut pin!(split.map(|split| assert_matches!(split, Err(SplitFailure::Unavailable(_)))))).await
    );
    assert!(waits(&mut serving).await && from_leader.is_empty());
}

/// A leader keeps the lead until each write is answered.
#[tokio::test]
async fn a_leader_that_stops_does_not_wait_for_what_is_put_off() {
    let (machine, _clock) = machine().await;
    machine.engine.take_down([objects_of("b")]);
    let mut needy = pin!(machine.txn(put("b", "1")));
    assert!(waits(&mut needy).await);
    machine.supervisor.shutdown().begin();
    assert_matches!(needy.now_or_never(), Some(Err(TxnFailure::Unavailable(_))));
}
