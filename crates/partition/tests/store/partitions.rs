//! Several partitions, each with a log of its own that is written while others are: one order of revisions all the same.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use base::ManualClock;
use engine::fault::{CommitFault, ReadFault};
use engine::{Batch, Engine};
use futures_util::FutureExt;
use layout::log::{Body, Epoch, LogRecord, PartitionId};
use layout::map::PartitionMap;
use model::{EventBatch, KeyRange, LeaseId, LeaseTtl, Op, RangeOp, ReadRevision, Revision, Txn};
use parking_lot::Mutex;
use partition::{Applied, BatchLimits, Follower, NotConfirmed, ReadFailure, Settings, TxnFailure, UserKeys};

use crate::common::{Machine, delete_op, deleted, forgetful, key, put, put_op, retentive, settle, space};

const LEASE: LeaseId = LeaseId(9);
const LOWER: PartitionId = PartitionId(1);
const UPPER: PartitionId = PartitionId(2);

/// Split before "m": "a" lies in one partition, "z" in the other.
fn halves(settings: Settings) -> Settings {
    Settings { partitions: PartitionMap::split_at(&[key("m")]).unwrap(), ..settings }
}

/// What a follower hears of, as (after, revision, revisions of the events).
#[derive(Default)]
struct Heard(Mutex<Vec<(i64, i64, Vec<i64>)>>);

impl Follower for Heard {
    fn published(&self, batch: &Arc<EventBatch>) {
        let events = batch.events.iter().map(|event| event.change.revision.get()).collect();
        self.0.lock().push((batch.after.get(), batch.revision.get(), events));
    }
}

async fn keys_at(partition: &UserKeys, revision: ReadRevision) -> (i64, usize) {
    let view = partition.view(revision).await.unwrap();
    (view.revision().get(), view.range(&RangeOp::of(KeyRange::all())).await.unwrap().count)
}

#[tokio::test]
async fn a_write_is_answered_before_an_earlier_one_elsewhere_and_a_read_waits_for_both() {
    for applied in [false, true] {
        let machine = Machine::start(halves(retentive())).await;
        let partition = machine.store.keys.clone();
        let heard = Arc::new(Heard::default());
        partition.follow(heard.clone());
        let hold =
            if applied { machine.engine.hold_next_answer() } else { machine.engine.hold_next_commit() };
        let (first, ()) = tokio::join!(machine.put("a", "1"), async {
            hold.reached().await;
            assert_eq!(machine.put("z", "1").await.get(), 3, "2 is on its way");
            assert_eq!((partition.revision().get(), partition.published().get()), (3, 1));
            assert!(heard.0.lock().is_empty(), "nobody is told of 3 who would miss 2");
            for revision in [ReadRevision::Latest, ReadRevision::At(Revision::new(3))] {
                // This clock does not wait: the time for waiting is over at once.
                let refused = partition.view(revision).await.map(drop).unwrap_err();
                assert_eq!(refused, ReadFailure::Unavailable(NotConfirmed::Behind.to_string()));
            }
            hold.release();
            assert_eq!(keys_at(&partition, ReadRevision::Latest).await, (3, 2));
        });
        assert_eq!(first.get(), 2);
        assert_eq!(keys_at(&partition, ReadRevision::At(first)).await, (2, 1));
        assert_eq!(*heard.0.lock(), [(1, 3, vec![2, 3])], "visible together, and told together");
    }
}

#[tokio::test]
async fn a_log_that_is_stuck_holds_up_the_others_before_they_fill_the_memory() {
    let machine = Machine::start(halves(retentive())).await;
    let hold = machine.engine.hold_next_commit();
    let large = "x".repeat(partition::UNSHOWN_BYTES_MAX / 8);
    tokio::join!(machine.put("a", "1"), async {
        hold.reached().await;
        // A little more than the bound, with their keys.
        for _ in 0..8 {
            machine.put("z", &large).await;
        }
        let mut next = std::pin::pin!(machine.put("z", "2"));
        for _ in 0..100 {
            assert!(next.as_mut().now_or_never().is_none(), "it waits for the one before all of them");
            tokio::task::yield_now().await;
        }
        hold.release();
        next.await;
    });
    assert_eq!(keys_at(&machine.store.keys, ReadRevision::Latest).await, (11, 2));
}

#[tokio::test]
async fn what_fails_leaves_a_gap_where_others_went_on_and_none_where_nobody_did() {
    let machine = Machine::start(halves(retentive())).await;
    let partition = machine.store.keys.clone();
    let hold = machine.engine.hold_next_commit();
    let (failed, ()) = tokio::join!(machine.txn(put("a", "1")), async {
        hold.reached().await;
        assert_eq!(machine.put("z", "1").await.get(), 3);
        machine.engine.script_commits([CommitFault::Refused; 6]);
        hold.release();
    });
    assert_matches!(failed, Err(TxnFailure::Unavailable(_)) | Ok(_));
    let revision = match failed {
        // The hold let the first offer pass; the script struck the next one.
        Ok(outcome) => outcome.revision.get(),
        Err(_) => 2,
    };
    assert_eq!(revision, 2);
    machine.engine.heal();
    let before = partition.revision();
    machine.engine.script_commits([CommitFault::Refused; 6]);
    assert!(machine.txn(put("z", "2")).await.is_err());
    assert_eq!(machine.put("z", "3").await, before.next(), "the number was shown to nobody");
}

#[tokio::test]
async fn who_only_looks_is_not_told_a_number_that_may_come_to_nothing() {
    let machine = Machine::start(halves(retentive())).await;
    let partition = machine.store.keys.clone();
    machine.engine.script_commits([CommitFault::Refused; 6]);
    let hold = machine.engine.hold_next_commit();
    let (failed, ()) = tokio::join!(machine.txn(put("a", "1")), async {
        hold.reached().await;
        let outcome = machine.txn(Txn::only(delete_op("z"))).await.unwrap();
        assert_eq!((deleted(&outcome), outcome.revision.get()), (0, 1), "2 is on its way");
        hold.release();
    });
    assert!(failed.is_err(), "{failed:?}");
    assert_eq!(keys_at(&partition, ReadRevision::Latest).await, (1, 0));
    assert_eq!(machine.put("a", "2").await.get(), 2, "nobody was told of it");
}

#[tokio::test]
async fn a_transaction_over_partitions_writes_a_slot_of_each_and_stands_or_falls_as_one() {
    let both = || Txn {
        success: vec![put_op("z", "1", LeaseId::NONE), put_op("a", "1", LeaseId::NONE)],
        ..Txn::default()
    };
    for fault in [CommitFault::UndeterminedApplied, CommitFault::UndeterminedNotApplied] {
        let machine = Machine::start(halves(forgetful())).await;
        assert_eq!(machine.txn(both()).await.unwrap().revision.get(), 2);
        let bodies = async |partition| {
            let slots = machine.slots(partition).await;
            slots.into_iter().map(|(_, record)| (record.revision.get(), record.body)).collect::<Vec<_>>()
        };
        for partition in [LOWER, UPPER] {
            let Some((2, Body::Changes(changes))) = bodies(partition).await.pop() else {
                panic!("a slot of partition {}", partition.0)
            };
            assert_eq!(changes.len(), 1);
        }
        machine.engine.script_commits([fault]);
        let outcome = machine.txn(both()).await;
        let applied = fault == CommitFault::UndeterminedApplied;
        assert_eq!(outcome.is_ok(), applied, "{outcome:?}");
        let newest = if applied { 3 } else { 2 };
        let versions = |machine: &Machine| {
            let partition = machine.store.keys.clone();
            async move {
                let view = partition.view(ReadRevision::Latest).await.unwrap();
                let found = view.range(&RangeOp::of(KeyRange::all())).await.unwrap();
                let revision = |kv: &bytes::Bytes| layout::object::meta_of(kv).unwrap().mod_revision.get();
                found.versions.iter().map(revision).collect::<Vec<_>>()
            }
        };
        assert_eq!(versions(&machine).await, [newest, newest]);
        let page = machine.store.keys.events(Revision::new(2), &KeyRange::all()).await.unwrap();
        let told: Vec<_> = page.events.iter().map(|event| event.change.key.to_string()).collect();
        assert_eq!(told[..2], ["a", "z"], "of one revision, partition by partition");
        let machine = machine.restart().await;
        assert_eq!(versions(&machine).await, [newest, newest]);
        // Both logs go on.
        assert_eq!(machine.txn(both()).await.unwrap().revision.get(), newest + 1);
        assert_eq!(
            (machine.put("a", "2").await.get(), machine.put("z", "2").await.get()),
            (newest + 2, newest + 3)
        );
    }
}

#[tokio::test]
async fn a_partition_that_was_only_looked_at_gets_a_slot_when_another_one_changes() {
    let machine = Machine::start(halves(retentive())).await;
    let read_and_write = Txn {
        success: vec![Op::Range(RangeOp::of(KeyRange::single(&key("z")))), put_op("a", "1", LeaseId::NONE)],
        ..Txn::default()
    };
    assert_eq!(machine.txn(read_and_write).await.unwrap().revision.get(), 2);
    assert_eq!(machine.slots(UPPER).await.last().unwrap().1.body, Body::Changes(vec![]));
    let looked = Txn::only(Op::Range(RangeOp::of(KeyRange::all())));
    let slots = machine.slots(UPPER).await.len();
    assert_eq!(machine.txn(looked).await.unwrap().revision.get(), 2);
    assert_eq!(machine.slots(UPPER).await.len(), slots, "who only looks writes nothing");
}

#[tokio::test]
async fn a_range_over_partitions_is_deleted_at_one_revision() {
    let machine = Machine::start(halves(forgetful())).await;
    machine.put("a", "1").await;
    machine.put("z", "1").await;
    let delete = model::DeleteOp { range: KeyRange::all(), return_previous: true };
    let outcome = machine.txn(Txn::only(Op::Delete(delete))).await.unwrap();
    assert_eq!((deleted(&outcome), outcome.revision.get()), (2, 4));
    assert_eq!(machine.store.keys.key_count(), 0);
    let page = machine.store.keys.events(Revision::new(4), &KeyRange::all()).await.unwrap();
    assert_eq!(page.events.len(), 2);
}

#[tokio::test]
async fn where_batches_span_partitions_each_has_its_changes_in_its_own_log() {
    let batch = BatchLimits { spans_partitions: true, ..BatchLimits::default() };
    let machine = Machine::start(halves(Settings { batch, ..retentive() })).await;
    let written = tokio::join!(machine.put("z", "1"), machine.put("a", "1"), machine.put("y", "1"));
    assert_eq!(<[_; 3]>::from(written).map(Revision::get), [2, 3, 4]);
    for (place, changed) in [(0, vec![3]), (1, vec![2, 4])] {
        let (_, record) = machine.slots(PartitionId::at(place)).await.pop().unwrap();
        let Body::Changes(changes) = record.body else { panic!("{record:?}") };
        let revisions: Vec<_> = changes.iter().map(|change| change.revision.get()).collect();
        assert_eq!((revisions, record.revision.get()), (changed, 4), "of one batch");
    }
}

#[tokio::test]
async fn the_keys_of_a_lease_go_from_every_partition() {
    let machine = Machine::start(halves(retentive())).await;
    machine.store.system.grant(LEASE, LeaseTtl::clamped(60, 1).unwrap()).await.unwrap();
    for name in ["a", "b", "y", "z"] {
        machine.txn(Txn::only(put_op(name, "1", LEASE))).await.unwrap();
    }
    machine.put("keep", "1").await;
    let partition = &machine.store.keys;
    let step = partition.delete_attached(LEASE, 1).await.unwrap();
    assert_eq!((step.deleted, step.left), (2, 2));
    assert_eq!(partition.attached(LEASE), ["b", "z"]);
    let step = partition.delete_attached(LEASE, 1).await.unwrap();
    assert_eq!((step.deleted, step.left, partition.key_count()), (2, 0, 1));
}

/// Locks and elections of dead clients depend on it.
#[tokio::test]
async fn a_partition_that_cannot_be_written_keeps_no_leases_keys_in_others() {
    let machine = Machine::start(halves(retentive())).await;
    machine.store.system.grant(LEASE, LeaseTtl::clamped(60, 1).unwrap()).await.unwrap();
    machine.txn(Txn::only(put_op("z", "1", LEASE))).await.unwrap();
    let hold = machine.engine.hold_next_commit();
    let is_gone = async || machine.objects().await.iter().any(|(name, _, deleted)| name == "z" && *deleted);
    tokio::join!(machine.put("a", "1"), async {
        hold.reached().await;
        // The clock of this machine makes every wait too long.
        let waited = machine.store.keys.delete_attached(LEASE, 10).await;
        assert!(waited.is_err() && is_gone().await, "the lease itself stays for as long: {waited:?}");
        hold.release();
    });
}

#[tokio::test]
async fn the_partitions_are_those_that_the_store_was_founded_with() {
    let machine = Machine::start(halves(retentive())).await;
    machine.put("z", "1").await;
    let mut stopped = machine.stop().await;
    stopped.settings.partitions = PartitionMap::default();
    let machine = stopped.start().await.unwrap();
    assert_eq!(machine.store.keys.partition_count(), 2);
    assert_eq!(machine.put("z", "2").await.get(), 3);
    let whole = Machine::start(retentive()).await;
    assert_eq!(whole.store.keys.partition_count(), 1);
    let snapshot = engine::Engine::snapshot(whole.engine.as_ref()).await.unwrap();
    let record = snapshot.get(&crate::common::space().partitions_key()).await.unwrap();
    assert_eq!(record, None, "as before there were partitions");
}

#[tokio::test]
async fn who_joins_while_a_write_is_on_its_way_misses_nothing() {
    for applied in [false, true] {
        let owner = Machine::start(halves(retentive())).await;
        let hold = if applied { owner.engine.hold_next_answer() } else { owner.engine.hold_next_commit() };
        let (_, (follower, candidate)) = tokio::join!(owner.put("a", "1"), async {
            hold.reached().await;
            assert_eq!(owner.put("z", "1").await.get(), 3);
            let joined = owner.follower(7).await;
            hold.release();
            joined
        });
        let replica = follower.store.replica();
        assert_eq!(replica.position().get(), 3);
        assert_eq!(replica.catch_up(Revision::new(3)).await.unwrap().get(), 3);
        assert_eq!(follower.store.keys.key_count(), 2);
        owner.put("a", "2").await;
        candidate.lead().await.unwrap();
        assert_eq!(keys_at(&follower.store.keys, ReadRevision::Latest).await, (4, 2));
        assert_eq!(follower.put("z", "2").await.get(), 5);
        assert!(owner.txn(put("a", "3")).await.is_err(), "it was taken over");
    }
}

/// What is shown may end within a slot, where a process that follows is behind by more than it reads at once.
#[tokio::test]
async fn of_a_slot_that_is_shown_in_part_nothing_is_left_out() {
    let owner = Machine::start(halves(retentive())).await;
    let (follower, _candidate) = owner.follower(7).await;
    let hold = owner.engine.hold_next_commit();
    // The other two wait for the first one, and share a slot.
    tokio::join!(owner.put("a", "1"), owner.put("b", "1"), owner.put("c", "1"), async {
        hold.reached().await;
        settle().await;
        hold.release();
    });
    let shown = Revision::new(3);
    assert_eq!(follower.store.replica().catch_up(shown).await, Ok(shown));
    assert_eq!(follower.store.keys.key_count(), 2);
    let page = follower.store.keys.events(Revision::FIRST, &KeyRange::all()).await.unwrap();
    let told: Vec<_> = page.events.iter().map(|event| event.change.revision.get()).collect();
    assert_eq!((told, page.through), (vec![2, 3], shown));
}

#[tokio::test]
async fn what_may_have_happened_is_not_passed_over_by_what_comes_after() {
    let machine = Machine::start(halves(retentive())).await;
    let partition = machine.store.keys.clone();
    machine.engine.script_commits([CommitFault::UndeterminedApplied]);
    machine.engine.script_reads([ReadFault::Corrupt]);
    let (unclear, later) = tokio::join!(machine.txn(put("a", "1")), machine.txn(put("z", "1")));
    assert_matches!(unclear, Err(TxnFailure::Undetermined(_)));
    assert_eq!(later.unwrap().revision.get(), 3, "it was on its way, and is there");
    // 2 is durable, and this process does not know it: it ends, and until then shows no state with 3 and without 2.
    let refused = partition.view(ReadRevision::Latest).await.map(drop).unwrap_err();
    assert_eq!(refused, ReadFailure::Unavailable(NotConfirmed::Behind.to_string()));
    machine.supervisor.shutdown().begun().await;
    drop(partition);
    let machine = machine.restart().await;
    assert_eq!(keys_at(&machine.store.keys, ReadRevision::Latest).await, (3, 2));
}

#[tokio::test]
async fn who_changes_nothing_cannot_read_at_a_revision_that_is_on_its_way_elsewhere() {
    let machine = Machine::start(halves(retentive())).await;
    let hold = machine.engine.hold_next_commit();
    let (written, looked) = tokio::join!(machine.txn(put("z", "")), async {
        hold.reached().await;
        let revision = ReadRevision::At(Revision::new(2));
        let read = Op::Range(RangeOp { revision, ..RangeOp::of(KeyRange::single(&key("a"))) });
        let looked = machine.txn(Txn { success: vec![read, delete_op("absent")], ..Txn::default() }).await;
        hold.release();
        looked
    });
    assert_eq!(written.unwrap().revision, Revision::new(2));
    assert_eq!(looked, Err(ReadFailure::FutureRevision.into()));
}

#[tokio::test]
async fn who_has_loaded_is_not_misled_by_takeovers_in_the_places_of_slots_that_were_given_up() {
    let machine = Machine::start(halves(retentive())).await;
    let (loaded, before) = machine.slots(LOWER).await.pop().unwrap();
    let hold = machine.engine.hold_next_commit();
    let (_, (follower, _candidate)) = tokio::join!(machine.put("a", "on its way"), async {
        hold.reached().await;
        machine.txn(put("z", "")).await.unwrap();
        let follower = machine.follower(2).await;
        hold.release();
        follower
    });
    machine.put("b", "").await;
    machine.compact(4).await;
    let mut stray = Batch::new();
    let trimmed = space().log_key(LOWER, loaded.next());
    let takeover = LogRecord { body: Body::Takeover, epoch: Epoch::in_term(Epoch(9), 0).unwrap(), ..before };
    stray.insert(trimmed.clone(), space().encode_log(&trimmed, &takeover));
    // And a leader that slept while it reclaimed.
    stray.put(space().reclaimed_key(LOWER), space().encode_reclaimed(LOWER, Default::default()));
    machine.engine.commit(stray).await.unwrap();
    let caught_up = follower.store.replica().catch_up(Revision::new(3)).await;
    assert_eq!(caught_up, Err(ReadFailure::Compacted(Revision::new(4))));
}

#[tokio::test]
async fn nor_does_it_load_anew_for_slots_that_a_compaction_has_passed_and_kept() {
    let machine = Machine::start(halves(retentive())).await;
    for value in ["1", "2"] {
        machine.put("z", value).await;
    }
    let (follower, _candidate) = machine.follower(2).await;
    machine.store.keys.split(key("f")).await.unwrap();
    let newest = machine.put("a", "").await;
    machine.compact(2).await;
    assert_eq!(follower.store.replica().catch_up(newest).await, Ok(newest));
}

#[tokio::test]
async fn who_has_loaded_takes_a_batch_that_begins_below_that_and_ends_above() {
    let machine = Machine::start(halves(retentive())).await;
    let hold = machine.engine.hold_next_commit();
    let (_, (follower, _candidate)) = tokio::join!(machine.put("a", "on its way"), async {
        hold.reached().await;
        machine.put("y", "loaded").await;
        let follower = machine.follower(2).await;
        machine.put("z", "later").await;
        hold.release();
        follower
    });
    let events = machine.store.keys.events(Revision::new(2), &KeyRange::all()).await.unwrap().events;
    let batch = Arc::new(EventBatch { after: Revision::FIRST, revision: Revision::new(4), events });
    let replica = follower.store.replica();
    assert_eq!(replica.apply(batch.clone()).await, Applied::Gap);
    replica.catch_up(replica.before(&batch)).await.unwrap();
    assert_eq!((replica.apply(batch).await, follower.store.keys.key_count()), (Applied::Done, 3));
}

#[tokio::test]
async fn what_was_given_up_while_it_waited_for_the_log_of_a_stuck_partition_is_not_carried_out() {
    let machine = Machine::start(halves(retentive())).await;
    let stuck = machine.engine.hold_next_commit();
    let both = |value| ["b", "z"].map(|key| put_op(key, value, LeaseId::NONE)).to_vec();
    tokio::join!(machine.put("a", "1"), async {
        stuck.reached().await;
        tokio::select! {
            biased;
            done = machine.txn(Txn { success: both("given up"), ..Txn::default() }) => panic!("{done:?}"),
            () = settle() => {}
        }
        stuck.release();
    });
    settle().await;
    assert_eq!(machine.store.keys.key_count(), 1);
}

#[tokio::test]
async fn nor_does_it_go_on_holding_the_logs_of_other_partitions() {
    let clock = Arc::new(ManualClock::default());
    let machine = Machine::start_by(clock.clone(), halves(retentive())).await;
    let stuck = machine.engine.hold_next_commit();
    let both = ["b", "z"].map(|key| put_op(key, "given up", LeaseId::NONE)).to_vec();
    tokio::join!(machine.put("y", "1"), async {
        stuck.reached().await;
        tokio::select! {
            biased;
            done = machine.txn(Txn { success: both, ..Txn::default() }) => panic!("{done:?}"),
            () = settle() => {}
        }
        clock.advance(Duration::from_millis(500));
        let written = machine.engine.hold_next_answer();
        tokio::join!(machine.put("a", "1"), async {
            settle().await;
            assert!(written.reached().now_or_never().is_some());
            written.release();
            stuck.release();
        });
    });
}

/// The sequencer that has met this ends. The one of `z` alone is still there while the process drains.
#[tokio::test]
async fn nothing_is_answered_from_a_state_that_may_lack_a_batch_of_another_sequencer() {
    for next in [put("z", "2"), Txn::only(delete_op("z"))] {
        let machine = Machine::start(halves(retentive())).await;
        machine.engine.script_commits([CommitFault::UndeterminedApplied]);
        machine.engine.script_reads([ReadFault::Corrupt]);
        let success = ["a", "z"].map(|key| put_op(key, "1", LeaseId::NONE)).into();
        let unclear = machine.txn(Txn { success, ..Txn::default() }).await;
        assert_matches!(unclear, Err(TxnFailure::Undetermined(_)));
        for _ in 0..2 {
            let refused = machine.txn(next.clone()).await;
            assert_matches!(refused, Err(TxnFailure::Unavailable(_)));
        }
        let machine = machine.restart().await;
        assert_eq!(keys_at(&machine.store.keys, ReadRevision::Latest).await, (2, 2));
    }
}
