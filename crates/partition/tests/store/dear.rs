//! Small requests that ask for much.

use futures_util::future::join_all;
use layout::log::Body;
use model::{
    Compare, CompareOperator, CompareTarget, KeyRange, LeaseId, Op, PutLease, PutOp, PutValue, RangeOp, Txn,
};
use partition::{BatchLimits, Settings, TxnFailure};

use crate::common::{Machine, USER, key, put, put_op, retentive};

async fn with_keys(count: usize, value: &str) -> Machine {
    let machine = Machine::start(retentive()).await;
    let success = (0..count).map(|number| put_op(&number.to_string(), value, LeaseId::NONE)).collect();
    machine.txn(Txn { success, ..Txn::default() }).await.unwrap();
    machine
}

fn values_are_empty(range: KeyRange) -> Compare {
    Compare { range, operator: CompareOperator::Equal, target: CompareTarget::Value("".into()) }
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
        assert!(matches!(machine.txn(txn).await, Err(TxnFailure::TooDear(_))));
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
    assert!(matches!(machine.txn(Txn { compares, ..Txn::default() }).await, Err(TxnFailure::TooDear(_))));
}

#[tokio::test]
async fn a_batch_ends_when_values_that_are_kept_have_filled_it() {
    let batch = BatchLimits { bytes_max: 100_000, ..BatchLimits::default() };
    let machine = Machine::start(Settings { batch, ..retentive() }).await;
    machine.put("k", &"v".repeat(25_000)).await;
    let keeps = PutOp { key: key("k"), value: PutValue::Keep, lease: PutLease::Keep, return_previous: false };
    let done = join_all((0..30).map(|_| machine.txn(Txn::only(Op::Put(keeps.clone()))))).await;
    let revisions: Vec<_> = done.into_iter().map(|done| done.unwrap().revision.get()).collect();
    assert_eq!(revisions, Vec::from_iter(3..33));
    let changes = machine.slots(USER).await.into_iter().map(|(_, record)| match record.body {
        Body::Changes(changes) => changes.len(),
        _ => 0,
    });
    assert_eq!(changes.max(), Some(4));
}
