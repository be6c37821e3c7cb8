//! Answers that may be as large as what is asked for.

use model::{Op, Txn};
use partition::ANSWER_BYTES_MAX;
use prost::Message;
use tonic::{Response, Status};

use crate::clients::AnswerRoom;
use crate::failure;

/// So many values may be in an answer that others wait behind: Kubernetes' transactions have one or two.
pub(crate) const FEW_VALUES: usize = 8;

/// Whether the answer to a transaction has a few values at most, whatever keys there are.
pub(crate) fn brings_little(txn: &Txn) -> bool {
    values_of(txn).is_some_and(|values| values <= FEW_VALUES)
}

/// How many values the answer has at most; `None` where that depends on the keys that there are.
fn values_of(txn: &Txn) -> Option<usize> {
    let values = |op: &Op| match op {
        Op::Put(_) => Some(1),
        Op::Range(op) => (op.range.is_single() || op.count_only).then_some(1),
        Op::Delete(op) => (op.range.is_single() || !op.return_previous).then_some(1),
        Op::Txn(txn) => values_of(txn),
    };
    txn.success.iter().chain(&txn.failure).map(values).sum()
}

/// The answer, or the error with Go's text for one that cannot be sent; without it the client would only see its call
/// cancelled. Told before the answer is encoded, so that no second copy of it is made.
pub(super) fn sendable<M: Message>(answer: M, room: Option<AnswerRoom>) -> Result<Response<M>, Status> {
    within(ANSWER_BYTES_MAX, answer).map(|response| in_room(response, room))
}

/// The response, with the room that was waited for: whoever encodes it keeps that for the bytes.
pub(super) fn in_room<M>(mut response: Response<M>, room: Option<AnswerRoom>) -> Response<M> {
    if let Some(room) = room {
        response.extensions_mut().insert(room);
    }
    response
}

fn within<M: Message>(bytes_max: usize, answer: M) -> Result<Response<M>, Status> {
    let length = answer.encoded_len();
    if length > bytes_max {
        return Err(failure::unsendable(length, bytes_max));
    }
    Ok(Response::new(answer))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proto::spliced::RangeResponse;
    use tonic::Code;

    use super::*;

    #[test]
    fn an_answer_that_cannot_be_sent_is_an_error_in_gos_words() {
        let answer = RangeResponse { kvs: vec![Bytes::from_static(&[0; 96])], ..Default::default() };
        assert_eq!(within(98, answer.clone()).unwrap().into_inner(), answer);
        let refused = within(97, answer).unwrap_err();
        assert_eq!(refused.code(), Code::ResourceExhausted);
        assert_eq!(refused.message(), "grpc: trying to send message larger than max (98 vs. 97)");
    }
}
