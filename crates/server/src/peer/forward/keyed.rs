//! Which partition a call is about, and how much it brings back.

use bytes::Bytes;
use model::{Op, Txn};
use prost::Message;
use proto::etcdserverpb::{DeleteRangeRequest, PutRequest, TxnRequest};

use super::Forwarding;
use crate::convert::from_proto;
use crate::grpc::message::message_of;
use crate::grpc::paths::{DELETE_RANGE, PUT, TXN};
use crate::rpc::answer::brings_little;

/// What decides on a call's way.
#[derive(Default)]
pub(super) struct Keyed {
    /// The only partition that it touches, by its place, where that may have another owner than the leader. `None` also when it
    /// touches several, or cannot be read here: the leader carries out the one and answers the other.
    pub(super) place: Option<usize>,
    /// Whether it changes keys and its answer has at most a few values: others may have to wait behind it.
    pub(super) brings_little: bool,
}

impl Forwarding<'_> {
    /// Reads a call. What it decodes to is not kept while it waits: that may take a hundred times its bytes.
    pub(super) fn keyed(&self, path: &str, body: &Bytes) -> Keyed {
        if self.sender.peers.standing.leads_here() && !self.sender.peers.has_owners() {
            // It goes nowhere. That is known without reading it, and whoever carries it out sees to the rest.
            return Keyed { place: None, brings_little: true };
        }
        let Some(txn) = txn_of(path, body, self.max_txn_ops) else { return Keyed::default() };
        let place = self.sender.peers.has_owners().then(|| self.keys.place_of(&txn)).flatten();
        Keyed { place, brings_little: brings_little(&txn) }
    }
}

fn txn_of(path: &str, body: &Bytes, max_txn_ops: usize) -> Option<Txn> {
    let message = message_of(body.clone())?;
    match path {
        PUT => Some(Txn::only(Op::Put(from_proto::put(PutRequest::decode(message).ok()?).ok()?))),
        DELETE_RANGE => {
            Some(Txn::only(Op::Delete(from_proto::delete(DeleteRangeRequest::decode(message).ok()?).ok()?)))
        }
        TXN => from_proto::txn(TxnRequest::decode(message).ok()?, max_txn_ops).ok(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::{RangeRequest, RequestOp, request_op};

    use super::*;
    use crate::rpc::answer::FEW_VALUES;

    fn body(message: &impl Message) -> Bytes {
        proto::codec::framed(message).unwrap()
    }

    fn brings_little(path: &str, body: &Bytes) -> bool {
        txn_of(path, body, 128).is_some_and(|txn| super::brings_little(&txn))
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
        let put = PutRequest { key: "a".into(), ..PutRequest::default() };
        assert!(brings_little(PUT, &body(&put)) && !brings_little(TXN, &Bytes::from_static(b"x")));
    }
}
