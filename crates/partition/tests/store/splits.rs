//! Splitting a partition while the store is used: nothing is lost, told twice, or carried out in the wrong place.

use std::assert_matches;
use std::pin::pin;

use engine::Engine;
use engine::fault::{CommitFault, ReadFault};
use futures_util::FutureExt;
use layout::log::{Body, Epoch, PartitionId};
use layout::map::{BadSplits, PartitionMap};
use model::{KeyRange, LeaseId, LeaseTtl, Op, RangeOp, ReadRevision, Revision, Txn};
use partition::{SplitFailure, TxnFailure};

use crate::common::{Machine, delete_op, forgetful, key, put, put_op, retentive, settle, space};

const LEASE: LeaseId = LeaseId(9);
const LOWER: PartitionId = PartitionId(1);
const UPPER: PartitionId = PartitionId(2);

/// The revisions of what happened in `range` from `from` on, by steps.
async fn told(machine: &Machine, from: i64, range: &KeyRange) -> Vec<i64> {
    let mut next = Revision::new(from);
    let mut revisions = Vec::new();
    loop {
        let page = machine.store.keys.events(next, range).await.unwrap();
        revisions.extend(page.events.iter().map(|event| event.change.revision.get()));
        if page.through < next {
            return revisions;
        }
        next = page.through.next();
    }
}

async fn keys_of(machine: &Machine, at: ReadRevision) -> Vec<String> {
    let view = machine.store.keys.view(at).await.unwrap();
    let outcome = view.range(&RangeOp::of(KeyRange::all())).await.unwrap();
    let names = outcome.versions.iter().map(|kv| layout::object::key_of(kv).unwrap());
    names.map(|name| String::from_utf8(name.to_vec()).unwrap()).collect()
}

#[tokio::test]
async fn what_is_split_goes_on_where_it_was_and_moves_no_data() {
    for settings in [retentive(), forgetful()] {
        let mut machine = Machine::start(settings).await;
        for name in ["a", "m", "z"] {
            machine.put(name, "1").await;
        }
        let objects = machine.objects().await;
        assert_eq!(machine.store.keys.split(key("m")).await, Ok(UPPER));
        assert_eq!(machine.objects().await, objects);
        assert_eq!(machine.store.keys.partition_count(), 2);
        assert_eq!(machine.put("z", "2").await.get(), 5, "a split takes no revision");
        assert_eq!(machine.put("a", "2").await.get(), 6);
        assert_eq!(machine.store.keys.split(key("t")).await, Ok(PartitionId(3)));
        assert_eq!(machine.put("m", "2").await.get(), 7);
        assert_eq!(machine.put("z", "3").await.get(), 8);
        for _ in 0..2 {
            assert_eq!(told(&machine, 1, &KeyRange::all()).await, [2, 3, 4, 5, 6, 7, 8]);
            assert_eq!(told(&machine, 1, &KeyRange::from(&key("t"))).await, [4, 5, 8], "out of three logs");
            assert_eq!(told(&machine, 5, &KeyRange::single(&key("m"))).await, [7]);
            assert_eq!(keys_of(&machine, ReadRevision::At(Revision::new(3))).await, ["a", "m"]);
            assert_eq!(keys_of(&machine, ReadRevision::Latest).await, ["a", "m", "z"]);
            machine = machine.restart().await;
            assert_eq!(machine.store.keys.partition_count(), 3);
        }
        machine.compact(8).await;
        let kept = [("a".to_owned(), 6, false), ("m".to_owned(), 7, false), ("z".to_owned(), 8, false)];
        assert_eq!(machine.objects().await[..2], kept[..2], "what three logs had replaced is given back");
        assert!(machine.objects().await.contains(&kept[2]));
        machine.stop().await;
    }
}

#[tokio::test]
async fn a_list_in_pages_goes_on_over_splits_with_the_keys_and_counts_of_its_revision() {
    for settings in [retentive(), forgetful()] {
        let machine = Machine::start(settings).await;
        let names = ["a", "c", "e", "g", "i", "k"];
        for name in names {
            machine.put(name, "1").await;
        }
        let at = ReadRevision::At(Revision::new(machine.revision()));
        let mut rest = KeyRange::all();
        // Behind the page that comes next, within it, and where it begins.
        for (page, border) in ["f", "g", "i"].into_iter().enumerate() {
            machine.store.keys.split(key(border)).await.unwrap();
            let (gone, new) = (names[2 * page + 1], format!("{}+", names[2 * page]));
            machine.txn(Txn::only(delete_op(gone))).await.unwrap();
            machine.put(&new, "2").await;
            let view = machine.store.keys.view(at).await.unwrap();
            let outcome = view.range(&RangeOp { limit: 2, ..RangeOp::of(rest.clone()) }).await.unwrap();
            let found: Vec<_> =
                outcome.versions.iter().map(|kv| layout::object::key_of(kv).unwrap()).collect();
            assert_eq!(found, names[2 * page..][..2]);
            assert_eq!(outcome.count, names.len() - 2 * page);
            rest = rest.rest_after(&key(gone)).unwrap();
        }
    }
}

#[tokio::test]
async fn the_new_log_begins_with_a_takeover_and_the_old_one_is_fenced_in_the_same_batch() {
    let machine = Machine::start(retentive()).await;
    machine.put("z", "1").await;
    let before = machine.slots(LOWER).await.len();
    machine.store.keys.split(key("m")).await.unwrap();
    let (lower, upper) = (machine.slots(LOWER).await, machine.slots(UPPER).await);
    assert_eq!(lower.len(), before + 1);
    assert_eq!(lower.last().unwrap().1.body, Body::Filler);
    let [(slot, first)] = upper.as_slice() else { panic!("{upper:?}") };
    assert_eq!((slot.0, &first.body, first.revision.get()), (1, &Body::Takeover, 2));
    assert_eq!(first.epoch, Epoch::in_term(Epoch(machine.store.term()), 0).unwrap());
    let refused = machine.store.keys.split(key("m")).await;
    assert_eq!(refused, Err(SplitFailure::Bad(BadSplits::There(key("m")))));
}

#[tokio::test]
async fn what_waited_for_the_partition_is_carried_out_where_it_belongs_now() {
    let machine = Machine::start(retentive()).await;
    machine.put("a", "1").await;
    let hold = machine.engine.hold_next_commit();
    let keys = &machine.store.keys;
    let both = Txn { success: vec![put_op("b", "1", LeaseId::NONE), delete_op("z")], ..Txn::default() };
    let (first, (upper, lower, several, split, ())) = tokio::join!(machine.txn(put("c", "1")), async {
        hold.reached().await;
        tokio::join!(
            machine.txn(put("z", "1")),
            machine.txn(put("b", "0")),
            machine.txn(both.clone()),
            keys.split(key("m")),
            async {
                settle().await;
                hold.release();
            },
        )
    });
    assert_eq!((first.unwrap().revision.get(), split), (3, Ok(UPPER)));
    let mut revisions = [upper, lower, several].map(|outcome| outcome.unwrap().revision.get());
    revisions.sort_unstable();
    assert_eq!(revisions, [4, 5, 6]);
    // Everything in the upper log is of the upper partition, whenever that came.
    let map = keys.partitions();
    for partition in [LOWER, UPPER] {
        for (_, record) in machine.slots(partition).await {
            let Body::Changes(changes) = record.body else { continue };
            for change in changes {
                assert_eq!(map.place_at(change.key.as_slice(), change.revision), partition.place());
            }
        }
    }
    assert_eq!(told(&machine.restart().await, 1, &KeyRange::all()).await.len(), 6);
}

/// A queue whose end is deleted is written on both sides of its middle, and a batch read backward and forward is not in order: either
/// would be split again and again.
#[tokio::test]
async fn keys_that_only_ascend_are_seen_to_do_so_in_batches_and_between_deletions() {
    let machine = Machine::start(retentive()).await;
    for (keys, gone) in [(["a", "b"], "a"), (["c", "d"], "b")] {
        let success = keys.map(|key| put_op(key, "", LeaseId::NONE)).to_vec();
        machine.txn(Txn { success, ..Txn::default() }).await.unwrap();
        machine.delete(gone).await;
    }
    assert_eq!(machine.store.keys.newest_puts(0, 100), ["d", "c", "b", "a"]);
}

#[tokio::test]
async fn a_split_that_the_engine_refuses_has_not_happened_and_can_be_asked_for_again() {
    let machine = Machine::start(retentive()).await;
    machine.put("z", "1").await;
    machine.engine.script_commits([CommitFault::Refused; 6]);
    let refused = machine.store.keys.split(key("m")).await;
    assert_matches!(refused, Err(SplitFailure::Unavailable(_)));
    assert_eq!(machine.store.keys.partition_count(), 1);
    assert_eq!(machine.put("z", "2").await.get(), 3);
    assert_eq!(machine.store.keys.split(key("m")).await, Ok(UPPER));
    assert_eq!(machine.restart().await.put("z", "3").await.get(), 4);
}

#[tokio::test]
async fn a_split_whose_outcome_is_unclear_is_found_out() {
    for (fault, is_done) in
        [(CommitFault::UndeterminedApplied, true), (CommitFault::UndeterminedNotApplied, false)]
    {
        let machine = Machine::start(retentive()).await;
        machine.put("z", "1").await;
        machine.engine.script_commits([fault]);
        let outcome = machine.store.keys.split(key("m")).await;
        assert_eq!(outcome.is_ok(), is_done, "{outcome:?}");
        assert_eq!(machine.store.keys.partition_count(), 1 + usize::from(is_done));
        assert_eq!(machine.put("z", "2").await.get(), 3);
        let machine = machine.restart().await;
        assert_eq!(machine.store.keys.partition_count(), 1 + usize::from(is_done));
        assert_eq!(told(&machine, 1, &KeyRange::all()).await, [2, 3]);
    }
}

#[tokio::test]
async fn a_process_that_cannot_find_out_whether_it_has_split_says_so_and_ends() {
    let machine = Machine::start(retentive()).await;
    machine.put("z", "1").await;
    machine.engine.script_commits([CommitFault::UndeterminedApplied]);
    machine.engine.script_reads([ReadFault::Corrupt]);
    let outcome = machine.store.keys.split(key("m")).await;
    assert_matches!(outcome, Err(SplitFailure::Undetermined(_)));
    machine.supervisor.shutdown().begun().await;
    let machine = machine.restart().await;
    assert_eq!(machine.store.keys.partition_count(), 2);
    assert_eq!(machine.put("z", "2").await.get(), 3);
}

#[tokio::test]
async fn who_loaded_before_a_split_follows_it_and_takes_the_new_partition_over() {
    let owner = Machine::start(forgetful()).await;
    owner.put("a", "1").await;
    let (follower, candidate) = owner.follower(7).await;
    owner.store.keys.split(key("m")).await.unwrap();
    owner.put("z", "1").await;
    let replica = follower.store.replica();
    replica.catch_up(Revision::new(3)).await.unwrap();
    assert_eq!(follower.store.keys.partition_count(), 1, "nobody has told it");
    assert_eq!(follower.store.keys.key_count(), 2, "and it misses nothing");
    assert_eq!(told(&follower, 1, &KeyRange::all()).await, [2, 3]);
    follower.store.keys.look_for_partitions(2).await.unwrap();
    assert_eq!(follower.store.keys.partitions(), owner.store.keys.partitions());
    owner.store.keys.split(key("t")).await.unwrap();
    owner.put("z", "2").await;
    candidate.lead().await.unwrap();
    assert_eq!(follower.store.keys.partition_count(), 3);
    assert_eq!(follower.put("z", "3").await.get(), 5);
    assert!(owner.txn(put("z", "4")).await.is_err(), "it was taken over");
    assert!(owner.store.keys.split(key("u")).await.is_err());
    assert_eq!(follower.store.keys.split(key("u")).await, Ok(PartitionId(4)));
}

/// Who is overtaken at the end of its takeover still follows, and may hear of partitions before it finds that out.
#[tokio::test]
async fn an_overtaken_leader_writes_nothing_to_partitions_that_its_successor_has_made() {
    let old = Machine::start(retentive()).await;
    let new = old.rival().await.unwrap();
    for border in ["m", "t"] {
        new.store.keys.split(key(border)).await.unwrap();
    }
    old.store.keys.look_for_partitions(3).await.unwrap();
    let success = ["n", "u"].map(|name| put_op(name, "1", LeaseId::NONE)).into();
    let outcome = old.txn(Txn { success, ..Txn::default() }).await;
    assert_matches!(outcome, Err(TxnFailure::Unavailable(_)));
    assert!(keys_of(&new, ReadRevision::Latest).await.is_empty());
}

#[tokio::test]
async fn a_lease_finds_its_keys_on_both_sides_of_a_split() {
    let machine = Machine::start(retentive()).await;
    machine.store.system.grant(LEASE, LeaseTtl::clamped(60, 1).unwrap()).await.unwrap();
    for name in ["a", "n"] {
        machine.txn(Txn::only(put_op(name, "1", LEASE))).await.unwrap();
    }
    machine.store.keys.split(key("m")).await.unwrap();
    machine.txn(Txn::only(put_op("z", "1", LEASE))).await.unwrap();
    let step = machine.store.keys.delete_attached(LEASE, 1).await.unwrap();
    assert_eq!((step.deleted, step.left), (2, 1));
    let step = machine.store.keys.delete_attached(LEASE, 1).await.unwrap();
    assert_eq!((step.deleted, step.left), (1, 0));
}

/// R16: with the system partition's log the leader would lose its lease.
#[tokio::test]
async fn a_split_that_waits_for_its_partition_does_not_hold_the_system_partition() {
    let machine = Machine::start(retentive()).await;
    let stuck = machine.engine.hold_next_commit();
    tokio::join!(machine.put("z", "1"), async {
        stuck.reached().await;
        let mut split = pin!(machine.store.keys.split(key("m")));
        assert!(split.as_mut().now_or_never().is_none());
        settle().await;
        let mut grant = pin!(machine.store.system.grant(LEASE, LeaseTtl::clamped(60, 1).unwrap()));
        assert!(grant.as_mut().now_or_never().is_none());
        settle().await;
        assert!(matches!(grant.now_or_never(), Some(Ok(_))), "partition 0 has written a slot");
        assert!(split.as_mut().now_or_never().is_none(), "while the split waits");
        stuck.release();
        assert_eq!(split.await, Ok(UPPER));
    });
}

#[tokio::test]
async fn there_are_only_so_many_partitions() {
    let splits: Vec<_> = (1..layout::map::PARTITIONS_MAX).map(|n| key(&format!("{n:08}"))).collect();
    let partitions = PartitionMap::split_at(&splits).unwrap();
    let machine = Machine::start(partition::Settings { partitions, ..retentive() }).await;
    let refused = machine.store.keys.split(key("x")).await;
    assert_eq!(refused, Err(SplitFailure::Bad(BadSplits::Number(layout::map::PARTITIONS_MAX))));
    let all = Op::Range(RangeOp::of(KeyRange::all()));
    assert_eq!(machine.txn(Txn::only(all)).await.unwrap().revision.get(), 1);
}

#[tokio::test]
async fn a_deletion_is_given_back_after_what_it_hides_in_the_log_that_the_partition_comes_from() {
    let machine = Machine::start(forgetful()).await;
    for value in ["1", "2"] {
        machine.put("z", value).await;
    }
    machine.store.keys.split(key("m")).await.unwrap();
    machine.delete("z").await;
    // Behind the deletion, which is dealt with together with the next slot; and a newer revision than what is read.
    machine.put("y", "1").await;
    machine.put("a", "1").await;
    machine.put("a", "2").await;
    let objects = machine.objects().await;
    let compaction = machine.engine.hold_next_commit();
    let (compacted, ()) = tokio::join!(machine.store.system.compact(Revision::new(6)), async {
        compaction.reached().await;
        // The first partition is the first to give back what "z" was at 2.
        let reclaiming = machine.engine.hold_next_commit();
        compaction.release();
        reclaiming.reached().await;
        crate::common::settle().await;
        assert_eq!(machine.objects().await, objects, "the new one waits for it");
        assert_eq!(keys_of(&machine, ReadRevision::At(Revision::new(6))).await, ["a", "y"]);
        reclaiming.release();
    });
    compacted.unwrap();
    machine.store.keys.reclaimed(Revision::new(6)).await.unwrap();
    assert!(machine.objects().await.iter().all(|(name, ..)| name != "z"), "all of it goes");
}

#[tokio::test]
async fn what_holds_up_reclaiming_behind_a_split_does_not_hold_up_the_partition_that_was_split_off() {
    let machine = Machine::start(retentive()).await;
    machine.put("z", "1").await;
    machine.store.keys.split(key("m")).await.unwrap();
    for name in ["a", "z", "z", "a"] {
        machine.put(name, "2").await;
    }
    let (last, _) = *machine.slots(LOWER).await.last().unwrap();
    let mut damage = engine::Batch::new();
    damage.put(space().log_key(LOWER, last), "damaged");
    machine.engine.commit(damage).await.unwrap();
    // With the first one the older log is dealt with as far as it can be.
    for revision in [5, 6] {
        machine.store.system.compact(Revision::new(revision)).await.unwrap();
        settle().await;
    }
    let objects = machine.objects().await;
    let versions = |of| objects.iter().filter(|(name, ..)| name == of).count();
    assert_eq!((versions("a"), versions("z")), (2, 1));
}
