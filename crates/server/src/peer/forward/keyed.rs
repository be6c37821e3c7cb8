//! Which partition a call is about.

use bytes::Bytes;
use model::{Op, Txn};
use prost::Message;
use proto::etcdserverpb::{DeleteRangeRequest, PutRequest, TxnRequest, request_op};

use super::{DELETE_RANGE, Forwarding, PUT, TXN};
use crate::convert::from_proto;
use crate::grpc::message::message_of;

/// So many values may be in an answer that others wait behind: Kubernetes' transactions have one or two.
const FEW_VALUES: usize = 8;

/// The only partition that a call touches, by its place. `None` when it touches several, or cannot be read here: the leader
/// carries out the one and answers the other.
pub(super) fn place_of(forwarding: &Forwarding<'_>, path: &str, body: &Bytes) -> Option<usize> {
    let message = message_of(body.clone())?;
    let txn = match path {
        PUT => Txn::only(Op::Put(from_proto::put(PutRequest::decode(message).ok()?).ok()?)),
        DELETE_RANGE => {
            Txn::only(Op::Delete(from_proto::delete(DeleteRangeRequest::decode(message).ok()?).ok()?))
        }
        _ => from_proto::txn(TxnRequest::decode(message).ok()?, forwarding.max_txn_ops).ok()?,
    };
    forwarding.keys.place_of(&txn)
}

/// Whether a call changes keys and its answer has at most a few values: others may have to wait behind it.
pub(super) fn brings_little(path: &str, body: &Bytes) -> bool {
    let values = match path {
        PUT => Some(1),
        DELETE_RANGE => decoded(body).and_then(|request| values_of_delete(&request)),
        TXN => decoded(body).and_then(|request: TxnRequest| values_of_txn(&request)),
        _ => None,
    };
    values.is_some_and(|values| values <= FEW_VALUES)
}

fn decoded<T: Message + Default>(body: &Bytes) -> Option<T> {
    T::decode(message_of(body.clone())?).ok()
}

/// How many values the answer has at most; `None` where that depends on the keys that there are.
fn values_of_txn(txn: &TxnRequest) -> Option<usize> {
    let mut ops = txn.success.iter().chain(&txn.failure).filter_map(|op| op.request.as_ref());
    ops.try_fold(0, |values: usize, op| {
        let more = match op {
            request_op::Request::RequestPut(_) => 1,
            request_op::Request::RequestRange(range) => {
                (range.range_end.is_empty() || range.count_only).then_some(1)?
            }
            request_op::Request::RequestDeleteRange(delete) => values_of_delete(delete)?,
            request_op::Request::RequestTxn(txn) => values_of_txn(txn)?,
        };
        Some(values + more)
    })
}

fn values_of_delete(delete: &DeleteRangeRequest) -> Option<usize> {
    (delete.range_end.is_empty() || !delete.prev_kv).then_some(1)
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::{RangeRequest, RequestOp};

    use super::*;

    fn body(message: &impl Message) -> Bytes {
        let message = message.encode_to_vec();
        let length = u32::try_from(message.len()).unwrap().to_be_bytes();
        [&[0][..], &length, &message].concat().into()
    }

    #[test]
    fn a_call_goes_with_others_unless_its_answer_may_be_large() {
        let range = |range_end: &[u8]| RangeRequest {
            key: b"a".to_vec().into(),
            range_end: range_end.to_vec().into(),
            ..RangeRequest::default()
        };
        let txn = |ranges: Vec<RangeRequest>| {
            let op = |range| RequestOp { request: Some(request_op::Request::RequestRange(range)) };
            let nested =
                TxnRequest { failure: ranges.into_iter().map(op).collect(), ..TxnRequest::default() };
            let nested = RequestOp { request: Some(request_op::Request::RequestTxn(nested)) };
            body(&TxnRequest { success: vec![nested], ..TxnRequest::default() })
        };
        assert!(brings_little(TXN, &txn(vec![range(b""); FEW_VALUES])));
        assert!(brings_little(TXN, &txn(vec![RangeRequest { count_only: true, ..range(b"b") }])));
        assert!(!brings_little(TXN, &txn(vec![range(b""); FEW_VALUES + 1])));
        assert!(!brings_little(TXN, &txn(vec![range(b"b")])));
        assert!(!brings_little(TXN, &txn(vec![RangeRequest { keys_only: true, ..range(b"b") }])));
        let delete = |range_end: &[u8], prev_kv| {
            let (key, range_end) = (b"a".to_vec().into(), range_end.to_vec().into());
            body(&DeleteRangeRequest { key, range_end, prev_kv })
        };
        assert!(
            brings_little(DELETE_RANGE, &delete(b"", true))
                && brings_little(DELETE_RANGE, &delete(b"b", false))
        );
        assert!(!brings_little(DELETE_RANGE, &delete(b"b", true)));
        assert!(brings_little(PUT, &Bytes::new()) && !brings_little(TXN, &Bytes::from_static(b"x")));
    }
}
