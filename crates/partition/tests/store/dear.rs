//! Small requests that ask for much.

use std::assert_matches;

use engine::{Batch, Engine};
use futures_util::future::join_all;
use layout::log::Body;
use model::{
    Compare, CompareOperator, CompareTarget, DeleteOp, KeyMeta, KeyRange, LeaseId, Op, PutLease, PutOp,
    PutValue, RangeOp, ReadRevision, SortOrder, Txn,
};
use partition::{BatchLimits, ReadFailure, Settings, TxnFailure};

use crate::common::{Machine, USER, delete_op, key, put, put_op, retentive, space};

async fn with_keys(count: usize, value: &str) -> Machine {
    let machine = Machine::start(retentive()).await;
    let success = (0..count).map(|number| put_op(&number.to_string(), value, LeaseId::NONE)).collect();
    machine.txn(Txn { success, ..Txn::default() }).await.unwrap();
    machine
}

fn values_are_empty(range: KeyRange) -> Compare {
    Compare { range, operator: CompareOperator::Equal, target: CompareTarget::Value("".into()) }
}

fn all_keys(times: usize) -> Vec<Op> {
    vec![Op::Range(RangeOp { keys_only: true, ..RangeOp::of(KeyRange::all()) }); times]
}

fn keeps(name: &str) -> Op {
    Op::Put(PutOp { key: key(name), value: PutValue::Keep, lease: PutLease::Keep, return_previous: false })
}

async fn is_too_dear(machine: &Machine, success: Vec<Op>) -> bool {
    match machine.txn(Txn { success, ..Txn::default() }).await {
        Ok(_) => false,
        Err(TxnFailure::TooDear(_)) => true,
        Err(other) => panic!("{other}"),
    }
}

#[tokio::test]
async fn a_transaction_may_name_all_keys_a_few_times_and_not_a_hundred() {
    let machine = with_keys(2000, "").await;
    let all = RangeOp { keys_only: true, ..RangeOp::of(KeyRange::all()) };
    let reads = |op: &RangeOp, times| Txn { success: vec![Op::Range(op.clone()); times], ..Txn::default() };
    machine.txn(reads(&all, 4)).await.unwrap();
    machine.txn(reads(&RangeOp { limit: 1, ..all.clone() }, 128)).await.unwrap();
    let compares = Txn { compares: vec![values_are_empty(KeyRange::all()); 128], ..Txn::default() };
    for mut txn in [reads(&all, 128), compares] {
        txn.success.push(put_op("k", "", LeaseId::NONE));
        assert_matches!(machine.txn(txn).await, Err(TxnFailure::TooDear(_)));
    }
    assert_eq!(machine.revision(), 2);
}

#[tokio::test]
async fn a_transaction_that_names_more_keys_than_may_be_is_refused_and_ends_its_batch() {
    let batch = BatchLimits { keys_named_max: 2, ..BatchLimits::default() };
    let machine = Machine::start(Settings { batch, ..retentive() }).await;
    let all = || Txn::only(Op::Range(RangeOp::of(KeyRange::all())));
    let done = join_all(
        [put("a", ""), put("b", ""), all(), put("c", ""), all(), put("d", "")].map(|txn| machine.txn(txn)),
    )
    .await;
    let refused: Vec<_> = done.iter().map(|done| matches!(done, Err(TxnFailure::TooDear(_)))).collect();
    assert_eq!(refused, [false, false, false, false, true, false]);
    let (_, newest) = machine.slots(USER).await.pop().unwrap();
    assert!(
        matches!(newest.body, Body::Changes(changes) if changes.len() == 1),
        "the last put has a batch of its own"
    );
}

#[tokio::test]
async fn a_value_that_is_compared_often_counts_once_and_too_many_values_are_refused() {
    let machine = with_keys(1, &"v".repeat(3 << 20)).await;
    let compares = vec![values_are_empty(KeyRange::single(&key("0"))); 128];
    assert!(!machine.txn(Txn { compares, ..Txn::default() }).await.unwrap().branch.succeeded);
    let machine = with_keys(65, &"v".repeat(4 << 20)).await;
    let compares = vec![values_are_empty(KeyRange::all())];
    let not_run = Op::Txn(Txn { compares: compares.clone(), ..Txn::default() });
    let first = vec![values_are_empty(KeyRange::single(&key("0")))];
    let around = Txn { compares: first, success: vec![not_run], ..Txn::default() };
    assert!(!machine.txn(around).await.unwrap().branch.succeeded);
    assert_matches!(machine.txn(Txn { compares, ..Txn::default() }).await, Err(TxnFailure::TooDear(_)));
}

#[tokio::test]
async fn a_batch_ends_when_values_that_are_kept_have_filled_it() {
    let batch = BatchLimits { bytes_max: 100_000, ..BatchLimits::default() };
    let machine = Machine::start(Settings { batch, ..retentive() }).await;
    machine.put("k", &"v".repeat(25_000)).await;
    let done = join_all((0..30).map(|_| machine.txn(Txn::only(keeps("k"))))).await;
    let revisions: Vec<_> = done.into_iter().map(|done| done.unwrap().revision.get()).collect();
    assert_eq!(revisions, Vec::from_iter(3..33));
    assert_eq!(changes_of_batches(&machine).await.into_iter().max(), Some(4));
}

async fn changes_of_batches(machine: &Machine) -> Vec<usize> {
    let changes = machine.slots(USER).await.into_iter().filter_map(|(_, record)| match record.body {
        Body::Changes(changes) => Some(changes.len()),
        _ => None,
    });
    changes.collect()
}

#[tokio::test]
async fn deletions_of_ranges_share_a_batch_until_the_keys_that_they_meet_have_filled_it() {
    let batch = BatchLimits { changes_max: 4, ..BatchLimits::default() };
    let machine = Machine::start(Settings { batch, ..retentive() }).await;
    let delete =
        |end| Txn::only(Op::Delete(DeleteOp { range: KeyRange::below(end), return_previous: false }));
    join_all(puts(10).into_iter().map(|put| machine.txn(Txn::only(put)))).await;
    assert_eq!(changes_of_batches(&machine).await, [4, 4, 2]);
    join_all(["1", "2", "3", "6", "7", "9"].map(|end| machine.txn(delete(end)))).await;
    assert_eq!(changes_of_batches(&machine).await[3..], [6, 3]);
}

/// One whose transactions may name a thousand keys.
async fn frugal() -> Machine {
    let batch = BatchLimits { keys_named_max: 1000, ..BatchLimits::default() };
    Machine::start(Settings { batch, ..retentive() }).await
}

fn puts(count: usize) -> Vec<Op> {
    (0..count).map(|number| put_op(&number.to_string(), "", LeaseId::NONE)).collect()
}

#[tokio::test]
async fn keys_that_a_transaction_puts_itself_count_for_its_ranges_and_are_taken_back() {
    let machine = frugal().await;
    assert!(is_too_dear(&machine, [puts(100), all_keys(11)].concat()).await);
    assert_eq!((machine.revision(), machine.store.keys.key_count()), (1, 0));
    assert!(!is_too_dear(&machine, [puts(100), all_keys(10)].concat()).await);
    assert!(machine.engine_view().index().await.iter().all(|(_, meta)| meta.version == 1));
}

#[tokio::test]
async fn a_long_key_counts_as_several_and_can_be_deleted_by_a_range_however_long_it_is() {
    let machine = frugal().await;
    machine.put(&"k".repeat(1 << 20), "").await;
    assert!(is_too_dear(&machine, all_keys(2)).await);
    let compares = Txn { compares: vec![values_are_empty(KeyRange::all()); 2], ..Txn::default() };
    assert!(is_too_dear(&machine, vec![Op::Txn(compares)]).await);
    let delete = Op::Delete(DeleteOp { range: KeyRange::all(), return_previous: false });
    assert!(!is_too_dear(&machine, vec![delete]).await);
}

#[tokio::test]
async fn deleted_keys_count_where_they_lie_between_others() {
    let machine = frugal().await;
    let deletions = |is_deleted: fn(&usize) -> bool| {
        (0..2000).filter(is_deleted).map(|number| delete_op(&number.to_string())).collect()
    };
    assert!(!is_too_dear(&machine, puts(2000)).await);
    assert!(!is_too_dear(&machine, deletions(|number| number % 100 != 99)).await);
    assert!(is_too_dear(&machine, all_keys(40)).await, "though these name 800 keys");
    assert!(!is_too_dear(&machine, deletions(|_| true)).await);
    assert!(!is_too_dear(&machine, all_keys(40)).await);
}

#[tokio::test]
async fn ranges_count_again_when_values_are_read_for_one_level_of_a_transaction_after_the_other() {
    let machine = frugal().await;
    assert!(!is_too_dear(&machine, puts(1000)).await);
    let nested = |levels: usize| {
        let around =
            |success, compare| vec![Op::Txn(Txn { compares: vec![compare], success, ..Txn::default() })];
        let single = (1..=levels).map(|level| values_are_empty(KeyRange::single(&key(&level.to_string()))));
        let all = Compare { target: CompareTarget::Lease(0), ..values_are_empty(KeyRange::all()) };
        single.chain([all]).fold(vec![keeps("0")], around)
    };
    assert!(!is_too_dear(&machine, nested(1)).await);
    assert!(is_too_dear(&machine, nested(30)).await);
}

#[tokio::test]
async fn values_that_are_kept_make_no_batch_of_any_size() {
    let batch = BatchLimits { kept_bytes_max: 2000, ..BatchLimits::default() };
    let machine = Machine::start(Settings { batch, ..retentive() }).await;
    for name in ["a", "b", "c"] {
        machine.put(name, &"v".repeat(1000)).await;
    }
    assert!(!is_too_dear(&machine, ["a", "b"].map(keeps).into()).await);
    assert!(is_too_dear(&machine, ["a", "b", "c"].map(keeps).into()).await);
}

/// These values are all the one in the cache. Those of an older version would each be read.
#[tokio::test]
async fn no_more_is_read_of_an_answer_that_is_too_large_to_be_sent() {
    let machine = with_keys(1, &"v".repeat(1 << 20)).await;
    let reads = vec![Op::Range(RangeOp::of(KeyRange::single(&key("0")))); 64];
    let success = vec![Op::Txn(Txn { success: reads, ..Txn::default() }); 64];
    let answered = machine.txn(Txn { success, ..Txn::default() }).await.map(drop);
    assert_matches!(answered, Err(TxnFailure::AnswerTooLarge(read)) if read >> 20 == 2048);
}

/// The index only says that the values are that long, so that the test needs no such memory.
#[tokio::test]
async fn values_that_no_answer_can_hold_are_not_read() {
    let machine = with_keys(3, "").await;
    let mut batch = Batch::new();
    for (key, meta) in machine.engine_view().index().await {
        let record_key = space().index_key(key.as_slice());
        batch.put(
            record_key.clone(),
            space().encode_index(&record_key, &KeyMeta { value_len: 1 << 30, ..meta }),
        );
    }
    machine.engine.commit(batch).await.unwrap();
    let machine = machine.restart().await;
    let (view, all) =
        (machine.store.keys.view(ReadRevision::Latest).await.unwrap(), RangeOp::of(KeyRange::all()));
    assert_eq!(view.list(&all).await.err(), Some(ReadFailure::TooLarge(2 << 30)), "nor are further keys");
    let backwards = RangeOp { order: SortOrder::Descend, ..all.clone() };
    assert_eq!(view.range(&backwards).await, Err(ReadFailure::TooLarge(3 << 30)));
    view.range(&RangeOp { keys_only: true, ..all.clone() }).await.unwrap();
    view.range(&RangeOp { limit: 1, ..backwards }).await.unwrap();
    for op in [Op::Range(all), Op::Delete(DeleteOp { range: KeyRange::all(), return_previous: true })] {
        assert_eq!(machine.txn(Txn::only(op)).await, Err(TxnFailure::AnswerTooLarge(3 << 30)));
    }
    assert_eq!(machine.store.keys.key_count(), 0);
}
