//! Two processes on one engine: the second owns the store, the first finds out at its next write.

use std::assert_matches;
use std::sync::Arc;

use engine::MemoryEngine;
use engine::fault::FaultEngine;
use model::{KeyRange, LeaseId, LeaseTtl};
use partition::{OpenFailure, SystemFailure, TxnFailure};

use crate::common::{Machine, USER, put, retentive};
use crate::model::{History, Write};

fn wrote(history: &mut History, key: &'static str) {
    history.write(&[Write::Put(key.into(), "x".into(), LeaseId::NONE)]);
}

#[tokio::test]
async fn a_deposed_owner_fails_at_its_next_write_for_certain_and_stops() {
    let first = Machine::start(retentive()).await;
    let mut history = History::default();
    first.put("a", "x").await;
    wrote(&mut history, "a");
    let second = first.rival().await.unwrap();
    let (failure, waiting) = tokio::join!(first.txn(put("b", "x")), first.txn(put("c", "x")));
    assert_matches!(failure, Err(TxnFailure::Unavailable(_)));
    assert_matches!(waiting, Err(TxnFailure::Unavailable(_)));
    first.supervisor.shutdown().begun().await;
    let reason = first.supervisor.failure().unwrap();
    assert!(reason.task == "sequencer" && reason.reason.contains("slot 4 of partition 1"), "{reason}");
    assert!(matches!(first.txn(put("d", "x")).await, Err(TxnFailure::Unavailable(_))), "and from then on");
    second.put("e", "x").await;
    wrote(&mut history, "e");
    history.check(&second.store.keys, &KeyRange::all()).await;
    let second = second.restart().await;
    history.check(&second.store.keys, &KeyRange::all()).await;
    history.check_engine(&second.engine_view()).await;
}

#[tokio::test]
async fn an_owner_that_slept_through_takeovers_and_a_compaction_writes_nothing_into_the_past() {
    // The slots behind the sleeper's last one are a takeover, or changes and a takeover.
    for writes_between in 0..3 {
        let sleeper = Machine::start(retentive()).await;
        let mut history = History::default();
        sleeper.put("a", "x").await;
        wrote(&mut history, "a");
        let mut owner = sleeper.rival().await.unwrap();
        for _ in 0..2 {
            for _ in 0..writes_between {
                owner.put("a", "x").await;
                wrote(&mut history, "a");
            }
            owner = owner.rival().await.unwrap();
        }
        for _ in 0..5 {
            owner.put("b", "x").await;
            wrote(&mut history, "b");
        }
        let slots = owner.slots(USER).await.len();
        owner.compact(history.revision()).await;
        history.compacted = history.revision();
        assert!(owner.slots(USER).await.len() < slots, "the compaction removes slots");
        let failure = sleeper.txn(put("a", "stale")).await;
        assert_matches!(failure, Err(TxnFailure::Unavailable(_)));
        let ttl = LeaseTtl::clamped(60, 1).unwrap();
        let failure = sleeper.store.system.grant(LeaseId(1), ttl).await;
        assert_matches!(failure, Err(SystemFailure::Unavailable(_)));
        history.check(&owner.store.keys, &KeyRange::all()).await;
        history.check_engine(&owner.engine_view()).await;
        let owner = owner.restart().await;
        history.check(&owner.store.keys, &KeyRange::all()).await;
    }
}

#[tokio::test]
async fn a_batch_under_way_at_the_takeover_is_before_it_or_never() {
    for applied in [true, false] {
        let first = Machine::start(retentive()).await;
        let mut history = History::default();
        let hold = if applied { first.engine.hold_next_answer() } else { first.engine.hold_next_commit() };
        let (outcome, second) = tokio::join!(first.txn(put("a", "x")), async {
            hold.reached().await;
            let second = first.rival().await.unwrap();
            hold.release();
            second
        });
        assert_eq!(outcome.is_ok(), applied, "{outcome:?}");
        if applied {
            wrote(&mut history, "a");
        }
        second.put("b", "x").await;
        wrote(&mut history, "b");
        history.check(&second.store.keys, &KeyRange::all()).await;
        history.check_engine(&second.engine_view()).await;
    }
}

#[tokio::test]
async fn the_system_partition_changes_hands_too() {
    let first = Machine::start(retentive()).await;
    let second = first.rival().await.unwrap();
    assert_eq!(second.store.term(), first.store.term() + 1);
    assert_eq!(second.store.cluster_id, first.store.cluster_id);
    let ttl = LeaseTtl::clamped(60, 1).unwrap();
    let failure = first.store.system.grant(LeaseId(1), ttl).await;
    assert_matches!(failure, Err(SystemFailure::Unavailable(_)));
    first.supervisor.shutdown().begun().await;
    assert_eq!(first.supervisor.failure().unwrap().task, "system sequencer");
    second.store.system.grant(LeaseId(2), ttl).await.unwrap();
    let second = second.restart().await;
    let leases: Vec<_> = second.store.system.leases().into_iter().map(|(lease, _)| lease).collect();
    assert_eq!(leases, [LeaseId(2)]);
}

#[tokio::test]
async fn who_is_overtaken_while_it_opens_does_not_serve() {
    let stopped = Machine::start(retentive()).await.stop().await;
    // Stops between the takeover of the system partition and that of the other.
    stopped.engine.hold_next_commit().release();
    let hold = stopped.engine.hold_next_commit();
    let (first, second) = tokio::join!(stopped.start(), async {
        hold.reached().await;
        let second = stopped.start().await.unwrap();
        hold.release();
        second
    });
    assert_eq!(first.map(drop).unwrap_err(), OpenFailure::Contended(1), "a later term has been there");
    second.put("a", "x").await;
    assert_eq!(second.restart().await.put("a", "y").await.get(), 3);
}

#[tokio::test]
async fn a_takeover_that_lands_in_a_slot_that_was_trimmed_meanwhile_is_none() {
    let first = Machine::start(retentive()).await;
    // Stops when it has looked where the log of the keys ends.
    first.engine.hold_next_commit().release();
    let hold = first.engine.hold_next_commit();
    let (late, ()) = tokio::join!(first.rival(), async {
        hold.reached().await;
        let free = first.slots(USER).await.last().unwrap().0.next();
        for _ in 0..3 {
            first.put("a", "x").await;
        }
        let next = first.rival().await.unwrap();
        next.compact(next.put("a", "y").await.get()).await;
        assert!(next.slots(USER).await.iter().all(|(slot, _)| *slot != free), "it is free once more");
        hold.release();
    });
    assert_eq!(late.map(drop).unwrap_err(), OpenFailure::Contended(1));
}

#[tokio::test]
async fn a_log_is_taken_over_at_its_end_however_old_what_was_told_of_that() {
    for is_trimmed in [false, true] {
        let first = Machine::start(retentive()).await;
        let told = first.store.assignments().ends();
        for _ in 0..4 {
            first.put("a", "x").await;
        }
        if is_trimmed {
            first.compact(first.revision()).await;
        }
        let slots = Vec::from_iter(first.slots(USER).await.into_iter().map(|(slot, _)| slot));
        assert!(slots.contains(&told.slots[&USER]));
        assert_eq!(slots.contains(&told.slots[&USER].next()), !is_trimmed);
        let (next, candidate) = first.follower(2).await;
        next.store.replica().logs_end_at(told);
        candidate.lead().await.unwrap();
        assert_eq!(next.slots(USER).await.last().unwrap().0, slots.last().unwrap().next());
    }
}

#[tokio::test]
async fn of_two_founders_one_finds_what_the_other_founded() {
    let memory = Arc::new(MemoryEngine::new());
    let (slow, quick) = (Arc::new(FaultEngine::new(memory.clone())), Arc::new(FaultEngine::new(memory)));
    let hold = slow.hold_next_commit();
    let (late, first) = tokio::join!(Machine::with(slow, 1), async {
        hold.reached().await;
        let first = Machine::with(quick, 2).await;
        first.put("a", "x").await;
        hold.release();
        first
    });
    let mut history = History::default();
    wrote(&mut history, "a");
    assert_eq!(late.store.cluster_id, first.store.cluster_id, "the store was founded once");
    assert_eq!(late.store.term(), first.store.term() + 1, "and then taken over");
    history.check(&late.store.keys, &KeyRange::all()).await;
    late.put("b", "x").await;
    wrote(&mut history, "b");
    history.check(&late.store.keys, &KeyRange::all()).await;
}
