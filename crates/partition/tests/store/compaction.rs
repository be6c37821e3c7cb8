//! Compaction gives back exactly what nobody needs any more, whatever happens meanwhile.

use std::assert_matches;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use engine::fault::CommitFault;
use engine::{Batch, Engine};
use futures_util::FutureExt;
use layout::log::Slot;
use layout::map::PartitionMap;
use model::{DeleteOp, KeyRange, LeaseId, Op, RangeOp, ReadRevision, Revision, Txn};
use partition::{OpOutcome, ReadFailure, Settings};
use proptest::prelude::*;

use crate::common::{Machine, USER, forgetful, key, put_op, settle, space};
use crate::model::{History, Write, decode};
use crate::settling::Noting;

/// Puts and deletes keys, each at a revision and in a slot of its own.
async fn write(machine: &Machine, history: &mut History, writes: &[(u8, bool)]) {
    for &(number, delete) in writes {
        let name = format!("k{number}");
        let key = Bytes::from(name.clone());
        if delete && history.newest().contains_key(&key) {
            machine.delete(&name).await;
            history.write(&[Write::Delete(key)]);
        } else {
            let value = history.revision().to_string();
            machine.put(&name, &value).await;
            history.write(&[Write::Put(key, Bytes::from(value), LeaseId::NONE)]);
        }
    }
}

/// The objects that a read or an event at or above `compacted` needs: everything from there on, and of each key the
/// version that it had before, be it as the previous value of the next event.
fn needed(history: &History, compacted: i64) -> Vec<(String, i64, bool)> {
    let mut before = BTreeMap::new();
    let mut needed = Vec::new();
    for (key, revision, new, _) in history.events(&KeyRange::all(), 0) {
        let key = String::from_utf8(key.to_vec()).unwrap();
        if revision >= compacted {
            needed.push((key, revision, new.is_none()));
        } else if new.is_some() {
            before.insert(key, revision);
        } else {
            before.remove(&key);
        }
    }
    needed.extend(before.into_iter().map(|(key, revision)| (key, revision, false)));
    needed.sort();
    needed
}

fn any_writes() -> impl Strategy<Value = Vec<(u8, bool)>> {
    proptest::collection::vec((0..5u8, any::<bool>()), 1..40)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 40, ..ProptestConfig::default() })]

    #[test]
    fn what_remains_is_what_reads_and_events_from_there_on_need(
        rounds in proptest::collection::vec((any_writes(), 0..=100i64, any::<bool>()), 1..4),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let mut machine = Machine::start(forgetful()).await;
            let mut history = History::default();
            for (writes, share, restart) in rounds {
                write(&machine, &mut history, &writes).await;
                let compacted = history.compacted + (history.revision() - history.compacted) * share / 100;
                if compacted > history.compacted {
                    machine.compact(compacted).await;
                    history.compacted = compacted;
                    assert_eq!(machine.objects().await, needed(&history, compacted));
                }
                if restart {
                    machine = machine.restart().await;
                }
                history.check(&machine.store.keys, &KeyRange::all()).await;
                history.check_engine(&machine.engine_view()).await;
            }
        });
    }
}

proptest! {
    // Few, as each writes enough for several steps of reclaiming.
    #![proptest_config(ProptestConfig { cases: 10, ..ProptestConfig::default() })]

    /// The process ends somewhere within reclaiming, after batches that happened, did not, or happen too late.
    #[test]
    fn a_crash_within_reclaiming_raises_no_key_from_the_dead(
        writes in proptest::collection::vec((0..5u8, any::<bool>()), 600..1200),
        faults in proptest::collection::vec(0..4u8, 0..6),
        yields in 0..60usize,
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let machine = Machine::start(forgetful()).await;
            let mut history = History::default();
            write(&machine, &mut history, &writes).await;
            let compacted = history.revision() - 3;
            machine.store.system.compact(Revision::new(compacted)).await.unwrap();
            history.compacted = compacted;
            machine.engine.script_commits(faults.into_iter().map(|fault| match fault {
                0 => CommitFault::Pass,
                1 => CommitFault::UndeterminedApplied,
                2 => CommitFault::UndeterminedNotApplied,
                _ => CommitFault::UndeterminedAppliedLater { calls: None },
            }));
            for _ in 0..yields {
                tokio::task::yield_now().await;
            }
            let stopped = machine.stop().await;
            stopped.engine.heal();
            let machine = stopped.start().await.unwrap();
            history.check(&machine.store.keys, &KeyRange::all()).await;
            machine.store.keys.reclaimed(Revision::new(compacted)).await.unwrap();
            machine.engine.apply_late().await;
            history.check(&machine.store.keys, &KeyRange::all()).await;
            assert_eq!(machine.objects().await, needed(&history, compacted));
            history.check(&machine.restart().await.store.keys, &KeyRange::all()).await;
        });
    }
}

async fn trimmed(machine: &Machine) -> Slot {
    machine.engine_view().reclaimed(USER).await.trimmed_through
}

/// The next try finds only the slots that stay for ever.
#[tokio::test]
async fn a_step_whose_answer_is_lost_is_not_followed_by_one_that_says_less_is_trimmed() {
    let machine = Machine::start(forgetful()).await;
    write(&machine, &mut History::default(), &[(1, false); 10]).await;
    machine.engine.script_commits([CommitFault::Pass, CommitFault::UndeterminedApplied]);
    machine.compact(11).await;
    assert_eq!(trimmed(&machine).await, Slot(11));
}

#[tokio::test]
async fn how_far_a_log_is_trimmed_is_said_again_when_a_sleeper_has_set_it_back() {
    let partitions = PartitionMap::split_at(&[key("m")]).unwrap();
    let sleeper = Machine::start(Settings { partitions, ..forgetful() }).await;
    for key in ["a", "a", "a", "a", "z", "z"] {
        sleeper.put(key, "").await;
    }
    sleeper.engine.hold_next_commit().release();
    let steps = [(); 2].map(|()| sleeper.engine.hold_next_commit());
    sleeper.store.system.compact(Revision::new(3)).await.unwrap();
    steps[1].reached().await;
    let next = sleeper.rival().await.unwrap();
    next.compact(6).await;
    let by_the_next = trimmed(&next).await;
    drop(steps);
    settle().await;
    assert!(trimmed(&next).await < by_the_next);
    next.compact(7).await;
    assert_eq!(trimmed(&next).await, by_the_next, "though nothing was written there");
}

#[tokio::test]
async fn a_damaged_record_of_how_far_a_log_is_trimmed_is_written_anew() {
    let machine = Machine::start(forgetful()).await;
    write(&machine, &mut History::default(), &[(1, false); 10]).await;
    let mut damage = Batch::new();
    damage.put(space().reclaimed_key(USER), "garbage");
    machine.engine.commit(damage).await.unwrap();
    machine.compact(11).await;
    assert_eq!(trimmed(&machine).await, Slot(11));
}

/// Else the next leader could not begin.
#[tokio::test]
async fn also_where_no_slot_of_that_log_goes() {
    let machine = Machine::start(forgetful()).await;
    machine.store.keys.split(key("m")).await.unwrap();
    for name in ["a", "a", "a", "z"] {
        machine.put(name, "1").await;
    }
    machine.compact(5).await;
    let (before, mut damage) = (trimmed(&machine).await, Batch::new());
    damage.put(space().reclaimed_key(USER), "garbage");
    machine.engine.commit(damage).await.unwrap();
    let newest = machine.put("z", "2").await;
    machine.compact(newest.get()).await;
    assert_eq!(trimmed(&machine.restart().await).await, before);
}

#[tokio::test]
async fn slots_go_with_their_changes_but_for_takeovers_and_the_slots_before_them() {
    let mut machine = Machine::start(forgetful()).await;
    let mut history = History::default();
    for _ in 0..3 {
        write(&machine, &mut history, &[(1, false); 10]).await;
        machine = machine.restart().await;
    }
    machine.compact(29).await;
    let slots: Vec<_> = machine.slots(USER).await.into_iter().map(|(slot, _)| slot.0).collect();
    // Founded and taken over; the last write before each restart and the takeover; revisions 29 to 31.
    assert_eq!(slots, [1, 2, 12, 13, 23, 24, 32, 33, 34, 35]);
    let reclaimed = machine.engine_view().reclaimed(USER).await;
    assert_eq!((reclaimed.changes_through, reclaimed.trimmed_through), (Slot(31), Slot(31)));
    machine.compact(31).await;
    let newest = machine.slots(USER).await.last().unwrap().0;
    assert_eq!(newest, Slot(35), "the newest slot stays whatever is compacted");
}

async fn put_many(machine: &Machine, count: usize) {
    let puts = (0..count).map(|number| put_op(&format!("k{number}"), "x", LeaseId::NONE));
    machine.txn(Txn { success: puts.collect(), ..Txn::default() }).await.unwrap();
}

async fn delete_many(machine: &Machine) {
    let range = KeyRange::between(&key("k"), "l");
    machine.txn(Txn::only(Op::Delete(DeleteOp { range, return_previous: false }))).await.unwrap();
}

#[tokio::test]
async fn the_log_is_read_once_and_no_batch_is_large_however_much_a_slot_has_freed() {
    let engine = Arc::new(Noting::default());
    let machine = Machine::on_engine(engine.clone(), forgetful()).await;
    for count in [1000; 20].into_iter().chain([5000]) {
        put_many(&machine, count).await;
    }
    delete_many(&machine).await;
    let newest = machine.put("other", "x").await;
    engine.batches_and_snapshots();
    machine.compact(newest.get()).await;
    let (batches, snapshots) = engine.batches_and_snapshots();
    assert!(batches.iter().all(|records| *records <= 1026), "{batches:?}");
    assert_eq!((snapshots, machine.objects().await.len()), (1, 1));
}

#[tokio::test]
async fn the_log_is_not_read_again_and_again_while_a_reader_holds_the_rest_up() {
    let engine = Arc::new(Noting::default());
    let machine = Machine::on_engine(engine.clone(), forgetful()).await;
    machine.put("k", "1").await;
    let _view = machine.store.keys.view(ReadRevision::Latest).await.unwrap();
    machine.put("k", "2").await;
    machine.compact(machine.put("k", "3").await.get()).await;
    engine.batches_and_snapshots();
    settle().await;
    assert_eq!(engine.batches_and_snapshots(), (Vec::new(), 0));
}

#[tokio::test]
async fn a_crash_within_a_slot_that_has_freed_much_raises_no_key_from_the_dead() {
    let machine = Machine::start(forgetful()).await;
    // Three records of each key go, so the first batch of 1,024 ends among those of one.
    for _ in 0..2 {
        put_many(&machine, 1500).await;
    }
    delete_many(&machine).await;
    let compacted = machine.put("other", "x").await;
    machine.put("other", "y").await;
    let mut hold = machine.engine.hold_next_commit();
    let (compaction, ()) = tokio::join!(machine.store.system.compact(compacted), async {
        // The compaction, and each of its batches: what a process finds that is started before it.
        for batch in 0..6 {
            hold.reached().await;
            let (other, _) = machine.follower(batch + 2).await;
            other.store.replica().catch_up(compacted.next()).await.unwrap();
            let view = other.store.keys.serializable_view(ReadRevision::At(compacted)).await.unwrap();
            assert_eq!(view.count(&KeyRange::all()).await.unwrap(), 1, "before batch {batch}");
            let next = machine.engine.hold_next_commit();
            std::mem::replace(&mut hold, next).release();
        }
    });
    compaction.unwrap();
}

#[tokio::test]
async fn the_last_batch_of_a_partition_that_is_written_no_more_frees_what_it_replaced() {
    let partitions = PartitionMap::split_at(&[key("m")]).unwrap();
    let engine = Arc::new(Noting::default());
    let machine = Machine::on_engine(engine.clone(), Settings { partitions, ..forgetful() }).await;
    put_many(&machine, 10).await;
    delete_many(&machine).await;
    machine.compact(machine.put("y", "1").await.get()).await;
    assert_eq!(machine.objects().await, [("y".to_owned(), 4, false)]);
    assert_eq!(machine.slots(USER).await.last().unwrap().1.revision.get(), 3, "its slot stays");
    let newest = machine.put("z", "1").await;
    engine.batches_and_snapshots();
    assert_eq!(machine.store.keys.reclaimed_through(), Some(newest.previous()));
    machine.compact(newest.get()).await;
    assert_eq!(machine.store.keys.reclaimed_through(), Some(newest));
    assert_eq!(engine.batches_and_snapshots().0.len(), 2, "the compaction, and the other partition");
}

#[tokio::test]
async fn of_many_partitions_a_few_are_reclaimed_at_a_time() {
    let splits: Vec<_> = (1..40).map(|number| key(&format!("{number:02}"))).collect();
    let partitions = PartitionMap::split_at(&splits).unwrap();
    let machine = Machine::start(Settings { partitions, ..forgetful() }).await;
    let newest = machine.put("a", "1").await;
    let compaction = machine.engine.hold_next_commit();
    let (compacted, holds) = tokio::join!(machine.store.system.compact(newest), async {
        compaction.reached().await;
        let holds: Vec<_> = (0..40).map(|_| machine.engine.hold_next_commit()).collect();
        compaction.release();
        holds
    });
    compacted.unwrap();
    settle().await;
    let reached = holds.iter().filter(|hold| hold.reached().now_or_never().is_some());
    assert_eq!(reached.count(), 16);
}

#[tokio::test]
async fn a_delete_at_the_compacted_revision_is_still_told_with_its_previous_value() {
    let machine = Machine::start(forgetful()).await;
    let mut history = History::default();
    write(&machine, &mut history, &[(1, false), (1, true), (2, false), (2, false)]).await;
    machine.compact(3).await;
    history.compacted = 3;
    let machine = machine.restart().await;
    let page = machine.store.keys.events(Revision::new(3), &KeyRange::all()).await.unwrap();
    let (key, revision, new, previous) = crate::model::happened(&machine.store.keys, &page.events[0]).await;
    assert_eq!((key.as_ref(), revision, new), (&b"k1"[..], 3, None));
    assert_eq!(previous.unwrap().value, "1");
    history.check(&machine.store.keys, &KeyRange::all()).await;
}

/// On a full store nothing can be written, so no compaction can go beyond the newest revision.
#[tokio::test]
async fn what_the_compacted_revision_itself_replaced_goes_when_all_space_is_asked_for() {
    let machine = Machine::start(forgetful()).await;
    let mut history = History::default();
    write(&machine, &mut history, &[(1, false), (2, false), (2, false), (1, true)]).await;
    machine.compact(5).await;
    let keys = &machine.store.keys;
    let before = keys.view(ReadRevision::Latest).await.unwrap();
    let event = keys.events(Revision::new(5), &KeyRange::all()).await.unwrap().events.remove(0);
    assert_eq!(machine.objects().await.len(), 3, "k1 and its tombstone, and k2");
    keys.free_replaced().await.unwrap();
    let left = [("k1".to_owned(), 5, true), ("k2".to_owned(), 4, false)];
    assert_eq!(machine.objects().await, left);
    assert_eq!(before.count(&KeyRange::all()).await.unwrap(), 1);
    assert_eq!(keys.previous(&event).await, Err(ReadFailure::Compacted(Revision::new(5))));
    let machine = machine.restart().await;
    assert_eq!(machine.put("k1", "again").await.get(), 6);
    machine.compact(6).await;
    assert_eq!(machine.objects().await, [("k1".to_owned(), 6, false), ("k2".to_owned(), 4, false)]);
}

#[tokio::test]
async fn a_reader_keeps_what_it_needs_until_it_is_gone() {
    let machine = Machine::start(forgetful()).await;
    let mut history = History::default();
    write(&machine, &mut history, &[(1, false), (2, false), (1, false), (2, true), (1, true), (3, false)])
        .await;
    let view = machine.store.keys.view(ReadRevision::At(Revision::new(4))).await.unwrap();
    machine.compact(7).await;
    let read = view.range(&RangeOp::of(KeyRange::all())).await.unwrap();
    let read: Vec<_> = read.versions.iter().map(decode).collect();
    assert_eq!(read, history.in_range(&KeyRange::all(), 4), "it began before the compaction");
    assert_eq!(view.count(&KeyRange::all()).await.unwrap(), 2);
    assert!(machine.objects().await.contains(&("k2".to_owned(), 3, false)));
    drop(view);
    // By itself: a full store may not be written to, nor compacted further, before its space is back.
    while machine.objects().await != needed(&history, 7) {
        settle().await;
    }
}

#[tokio::test]
async fn a_transaction_that_reads_an_older_revision_is_answered_although_it_is_compacted_meanwhile() {
    let machine = Machine::start(forgetful()).await;
    let mut history = History::default();
    write(&machine, &mut history, &[(1, false), (1, false), (1, false), (1, false)]).await;
    let older = RangeOp { revision: ReadRevision::At(Revision::new(3)), ..RangeOp::of(KeyRange::all()) };
    let txn = Txn { success: vec![put_op("x", "", LeaseId::NONE), Op::Range(older)], ..Txn::default() };
    let hold = machine.engine.hold_next_answer();
    let (outcome, ()) = tokio::join!(machine.txn(txn), async {
        hold.reached().await;
        machine.store.system.compact(Revision::new(5)).await.unwrap();
        settle().await;
        hold.release();
    });
    let outcome = outcome.unwrap();
    let OpOutcome::Range { revision, outcome } = &outcome.branch.ops[1] else { panic!("{outcome:?}") };
    assert_eq!(revision.get(), 6);
    let read: Vec<_> = outcome.versions.iter().map(decode).collect();
    assert_eq!(read, history.in_range(&KeyRange::all(), 3));
}

#[tokio::test]
async fn who_waits_for_space_is_told_of_a_damaged_slot_that_is_in_the_way() {
    let machine = Machine::start(forgetful()).await;
    for _ in 0..5 {
        machine.put("k", "x").await;
    }
    let mut batch = Batch::new();
    batch.put(space().log_key(USER, Slot(4)), "garbage");
    machine.engine.commit(batch).await.unwrap();
    machine.store.system.compact(Revision::new(6)).await.unwrap();
    let told = machine.store.keys.reclaimed(Revision::new(6)).await;
    assert_matches!(told, Err(ReadFailure::Corrupt(_)));
}

#[tokio::test]
async fn reclaiming_gets_on_although_every_other_batch_is_refused() {
    const REFUSALS: usize = 20;
    let machine = Machine::start(forgetful()).await;
    for _ in 0..4 {
        put_many(&machine, 1500).await;
    }
    let compacted = machine.put("other", "x").await;
    machine.engine.script_commits([CommitFault::Pass, CommitFault::Refused].repeat(REFUSALS));
    machine.compact(compacted.get()).await;
    assert_eq!(machine.engine.counts().refused, 5, "one for each batch");
    assert_eq!(machine.objects().await.len(), 1500 + 1);
}
