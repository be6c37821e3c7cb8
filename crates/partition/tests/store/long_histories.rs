//! Histories beyond what one step of anything takes.

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::join_all;
use model::{DeleteOp, KeyRange, LeaseId, Op, RangeOp, ReadRevision, Revision, Txn};

use crate::common::{Machine, forgetful, key, put, put_op, retentive};
use crate::model::{History, Write};
use crate::steps::counting_reads;

/// Writes single keys, each at a revision of its own, many in a batch.
async fn write_each(machine: &Machine, history: &mut History, writes: &[(&str, String)]) {
    for some in writes.chunks(500) {
        let outcomes = join_all(some.iter().map(|(key, value)| machine.txn(put(key, value)))).await;
        let mut done: Vec<_> =
            outcomes.into_iter().map(|outcome| outcome.unwrap().revision).zip(some).collect();
        done.sort_by_key(|(revision, _)| *revision);
        for (revision, (key, value)) in done {
            let key = Bytes::copy_from_slice(key.as_bytes());
            history.write(&[Write::Put(key, Bytes::from(value.clone()), LeaseId::NONE)]);
            assert_eq!(revision.get(), history.revision());
        }
    }
}

fn versions_of(key: &str, count: usize) -> impl Iterator<Item = (&str, String)> {
    (0..count).map(move |number| (key, number.to_string()))
}

#[tokio::test]
async fn keys_with_more_versions_than_a_step_takes_are_listed_at_any_revision() {
    let machine = Machine::start(forgetful()).await;
    let mut history = History::default();
    let mut writes: Vec<_> = versions_of("b", 4500).chain(versions_of("a", 3)).collect();
    writes.extend(versions_of("c", 1));
    writes.extend(versions_of("d", 4100));
    writes.extend(versions_of("e", 2));
    write_each(&machine, &mut history, &writes).await;
    let newest = history.revision();
    for revision in [2, 4097, 4501, 4502, 4506, newest - 1] {
        history.check_state(&machine.store.keys, &KeyRange::all(), revision).await;
    }
    machine.compact(4400).await;
    history.check_state(&machine.store.keys, &KeyRange::all(), 4400).await;
    history.check_state(&machine.store.keys, &KeyRange::all(), newest).await;
}

/// A state of the keys 0000 to 4999 without those `deleted`, which only the engine tells.
struct OldList(Machine, Revision);

impl OldList {
    async fn without(deleted: KeyRange) -> OldList {
        let machine = Machine::start(forgetful()).await;
        let puts = (0..5000).map(|number| put_op(&format!("{number:04}"), "x", LeaseId::NONE));
        machine.txn(Txn { success: puts.collect(), ..Txn::default() }).await.unwrap();
        let delete = Op::Delete(DeleteOp { range: deleted, return_previous: false });
        let written = machine.txn(Txn::only(delete)).await.unwrap().revision;
        for _ in 0..2 {
            machine.put("later", "x").await;
        }
        OldList(machine, written)
    }

    /// The count that comes with a piece of ten keys, and how often the engine was asked.
    async fn piece(&self, range: KeyRange) -> (usize, u64) {
        let view = self.0.store.keys.view(ReadRevision::At(self.1)).await.unwrap();
        let (piece, reads) =
            counting_reads(&self.0, view.range(&RangeOp { limit: 10, ..RangeOp::of(range) })).await;
        let piece = piece.unwrap();
        assert_eq!(piece.versions.len(), 10);
        (piece.count, reads)
    }
}

#[tokio::test]
async fn who_reads_a_list_in_pieces_has_its_rest_counted_once() {
    let list = OldList::without(KeyRange::below("0")).await;
    let (all, reads_for_all) = list.piece(KeyRange::all()).await;
    let (left, reads) = list.piece(KeyRange::from(&key("0009").successor())).await;
    let (own, reads_for_own) = list.piece(KeyRange::between(&key("0010"), "0020")).await;
    assert_eq!((all, left, own), (5000, 4990, 10));
    assert!(reads < reads_for_own, "{reads} reads instead of {reads_for_own}");
    assert!(reads_for_all < 20, "{reads_for_all} reads for keys of which the index knows all");
    // Other servers were asked for the two pieces in between.
    let (left, reads) = list.piece(KeyRange::from(&key("0039").successor())).await;
    assert_eq!((left, reads), (4960, reads_for_own - 2), "only the count scans, and asks what is compacted");
}

#[tokio::test]
async fn keys_that_were_written_since_are_read_together_however_far_apart_they_lie() {
    let list = OldList::without(KeyRange::below("0")).await;
    let puts = (0..5000).step_by(30).map(|number| put_op(&format!("{number:04}"), "y", LeaseId::NONE));
    list.0.txn(Txn { success: puts.collect(), ..Txn::default() }).await.unwrap();
    let (count, reads) = list.piece(KeyRange::all()).await;
    assert_eq!(count, 5000);
    assert!(reads < 30, "{reads} reads for 167 keys");
}

#[tokio::test]
async fn a_count_reads_no_key_that_was_only_updated_since_and_takes_none_that_was_created_anew() {
    let list = OldList::without(KeyRange::below("0020")).await;
    let puts = (0..5000).map(|number| put_op(&format!("{number:04}"), "y", LeaseId::NONE));
    list.0.txn(Txn { success: puts.collect(), ..Txn::default() }).await.unwrap();
    list.0.delete("3000").await;
    list.0.put("3000", "z").await;
    let (count, reads) = list.piece(KeyRange::all()).await;
    assert_eq!(count, 4980);
    assert!(reads < 25, "{reads} reads");
}

#[tokio::test]
async fn the_next_piece_goes_on_in_what_was_scanned_for_the_one_before() {
    let list = OldList::without(KeyRange::below("0")).await;
    list.piece(KeyRange::all()).await;
    let (_, reads) = list.piece(KeyRange::from(&key("0009").successor())).await;
    assert_eq!(reads, 3, "two snapshots, and the values");
}

#[tokio::test]
async fn a_deletion_that_is_reclaimed_between_two_pieces_of_a_view_is_not_missed() {
    for compacted_beyond in [0, 1] {
        let OldList(machine, deleted) = OldList::without(KeyRange::between(&key("0015"), "0020")).await;
        machine.put("later", "x").await;
        let view = machine.store.keys.view(ReadRevision::At(deleted.next())).await.unwrap();
        let rest = view.facts(&KeyRange::all(), 10).await.unwrap().rest.unwrap();
        machine.compact(view.revision().get() + compacted_beyond).await;
        assert_eq!(view.facts(&rest, 10).await.unwrap().keys[5].0, key("0020"));
    }
}

#[tokio::test]
async fn a_long_count_lets_others_write_and_is_of_its_revision() {
    const KEYS: usize = 80_000;
    let machine = Machine::start(retentive()).await;
    let write = async |step: usize| {
        let puts = (0..KEYS).step_by(step).map(|number| put_op(&format!("{number:05}"), "", LeaseId::NONE));
        machine.txn(Txn { success: puts.collect(), ..Txn::default() }).await.unwrap().revision
    };
    let view = machine.store.keys.view(ReadRevision::At(write(1).await)).await.unwrap();
    write(100).await;
    let all = KeyRange::all();
    let mut count = std::pin::pin!(view.count(&all));
    assert!(count.as_mut().now_or_never().is_none(), "it has let go of the index");
    machine
        .txn(Txn::only(Op::Delete(DeleteOp { range: KeyRange::from(&key("7")), return_previous: false })))
        .await
        .unwrap();
    assert_eq!(count.await, Ok(KEYS));
}

#[tokio::test]
async fn a_piece_that_lacks_one_key_passes_over_deleted_ones_many_at_a_time() {
    let list = OldList::without(KeyRange::between(&key("0009"), "4990")).await;
    let (count, reads) = list.piece(KeyRange::all()).await;
    assert_eq!(count, 19);
    assert!(reads < 1000, "{reads} reads for 5,000 keys");
}

#[tokio::test]
async fn a_log_longer_than_a_step_is_told_from_any_revision() {
    let machine = Machine::start(forgetful()).await;
    let mut history = History::default();
    for number in 0..700 {
        write_each(&machine, &mut history, &[("k", number.to_string())]).await;
    }
    let newest = history.revision();
    for from in [1, 2, 63, 64, 65, 66, 129, newest - 1, newest, newest + 1] {
        history.check_events(&machine.store.keys, &KeyRange::all(), from).await;
    }
    // More slots than reclaiming takes at once.
    machine.compact(650).await;
    history.compacted = 650;
    let machine = machine.restart().await;
    history.check(&machine.store.keys, &KeyRange::all()).await;
    history.check_engine(&machine.engine_view()).await;
    assert!(machine.slots(crate::common::USER).await.len() < 60);
}

#[tokio::test]
async fn takeovers_that_fill_a_step_hide_nothing_behind_them() {
    let mut machine = Machine::start(forgetful()).await;
    let mut history = History::default();
    write_each(&machine, &mut history, &[("k", "before".to_owned())]).await;
    for _ in 0..130 {
        machine = machine.restart().await;
    }
    write_each(&machine, &mut history, &[("k", "behind".to_owned())]).await;
    history.check_events(&machine.restart().await.store.keys, &KeyRange::all(), 2).await;
}

#[tokio::test]
async fn large_values_come_in_several_pages_that_split_no_revision() {
    for settings in [forgetful(), retentive()] {
        large_values_come_in_pages(Machine::start(settings).await).await;
    }
}

async fn large_values_come_in_pages(machine: Machine) {
    let mut history = History::default();
    let large = "x".repeat(1 << 20);
    for _ in 0..6 {
        let ops = ["a", "b", "c", "d"].map(|key| put_op(key, &large, LeaseId::NONE));
        machine.txn(Txn { success: ops.into(), ..Txn::default() }).await.unwrap();
        let write =
            |key: &'static str| Write::Put(Bytes::from(key), Bytes::from(large.clone()), LeaseId::NONE);
        history.write(&["a", "b", "c", "d"].map(write));
    }
    write_each(&machine, &mut history, &[("e", String::new())]).await;
    let page = machine.store.keys.events(Revision::new(2), &KeyRange::all()).await.unwrap();
    assert_eq!((page.events.len(), page.through.get()), (8, 3), "two revisions of 4 MiB");
    history.check_events(&machine.store.keys, &KeyRange::all(), 2).await;
}

#[tokio::test]
async fn a_transaction_larger_than_all_that_may_wait_passes() {
    let machine = Machine::start(retentive()).await;
    let huge = "x".repeat(33 << 20);
    let ops: Vec<_> = ["a", "b", "c", "d"].map(|key| put_op(key, &huge, LeaseId::NONE)).into();
    let (first, second, third) = tokio::join!(
        machine.txn(put("e", "small")),
        machine.txn(Txn { success: ops, ..Txn::default() }),
        machine.txn(put("f", "small")),
    );
    assert_eq!([first, second, third].map(|outcome| outcome.unwrap().revision.get()), [2, 3, 4]);
}
