//! A `RangeResponse` that has the length which was promised, whatever becomes of its keys.
//!
//! Go's gRPC calls a message that breaks off `Internal`, and does not look at the status behind it. But clients act on that: they
//! ask another server, or begin their list anew.

use bytes::Bytes;
use futures_util::future::ready;
use futures_util::stream::{self, BoxStream, Stream, StreamExt, TryStreamExt};
use partition::{ANSWER_BYTES_MAX, ReadFailure};
use prost::Message;
use proto::codec::prefix;
use proto::spliced::RangeResponse;
use tonic::Status;

use crate::failure;

/// `more = true`, which a message may say any number of times. Who overlooks the status still has a page that is right.
const MORE: [u8; 2] = [3 << 3, 1];
/// The same in an odd number of bytes.
const MORE_IN_THREE: [u8; 3] = [3 << 3, 0x81, 0];
/// Padding is sent in pieces of this size.
const PADDING_BYTES: usize = 64 << 10;

/// Encoded `KeyValue`s, some at a time.
type Keys = BoxStream<'static, Result<Vec<Bytes>, Status>>;

/// All of a message but its keys.
pub(super) struct Envelope {
    head: Bytes,
    keys_bytes: usize,
    tail: Bytes,
}

impl Envelope {
    /// For keys that take `keys_bytes` in it. Fails where no message can be so long.
    pub(super) fn new(mut without_keys: RangeResponse, keys_bytes: usize) -> Result<Envelope, ReadFailure> {
        let length = without_keys.encoded_len() + keys_bytes;
        let stated = u32::try_from(length).ok().filter(|_| length <= ANSWER_BYTES_MAX);
        let mut head = prefix(stated.ok_or(ReadFailure::TooLarge(length))?).to_vec();
        head.extend(
            RangeResponse { header: without_keys.header.take(), ..Default::default() }.encode_to_vec(),
        );
        Ok(Envelope { head: head.into(), keys_bytes, tail: without_keys.encode_to_vec().into() })
    }

    /// The whole message, and behind it the first error, if there is one. `keys` is dropped as soon as it has ended or failed.
    pub(super) fn around(self, keys: Keys) -> impl Stream<Item = Result<Bytes, Status>> {
        let Envelope { head, keys_bytes, tail } = self;
        let parts = stream::unfold(Some((keys, keys_bytes, tail)), |unsent| async move {
            let (mut keys, left, tail) = unsent?;
            let error = match next_within(&mut keys, left).await {
                Ok(Some(piece)) => {
                    let unsent = (keys, left - piece.len(), tail);
                    return Some((stream::iter([Ok(piece)]).left_stream(), Some(unsent)));
                }
                ended => ended.err(),
            };
            let end = padding(left).chain([tail]).map(Ok).chain(error.map(Err));
            Some((stream::iter(end).right_stream(), None))
        });
        // Not by itself: a client without a window is offered one part, and the first keys would wait for it uncounted.
        let mut head = Some(head);
        let all = parts.flatten().map_ok(move |part| match head.take() {
            Some(head) => [head, part].concat().into(),
            None => part,
        });
        all.filter(|part| ready(!part.as_ref().is_ok_and(Bytes::is_empty)))
    }
}

/// The next keys as they are sent. All that are to come have to take exactly the bytes that are `left`.
async fn next_within(keys: &mut Keys, left: usize) -> Result<Option<Bytes>, Status> {
    let encoded = |kvs| RangeResponse { kvs, ..RangeResponse::default() }.encode_to_vec();
    match keys.next().await.transpose()?.map(encoded) {
        // One byte cannot be padded.
        Some(piece) if piece.len() == left || piece.len() + MORE.len() <= left => Ok(Some(piece.into())),
        None if left == 0 => Ok(None),
        _ => Err(failure::read(ReadFailure::Corrupt(
            "the objects of a range do not have the lengths that the index names".to_owned(),
        ))),
    }
}

/// So many bytes, not just one, that say that there are more keys.
fn padding(bytes: usize) -> impl Iterator<Item = Bytes> {
    let odd = Bytes::from_static(if bytes % 2 == 1 { &MORE_IN_THREE } else { &[] });
    let even = bytes.saturating_sub(odd.len());
    let piece = Bytes::from(MORE.repeat(PADDING_BYTES.min(even) / MORE.len()));
    let last = piece.slice(..even % PADDING_BYTES);
    std::iter::repeat_n(piece, even / PADDING_BYTES).chain([last, odd])
}

#[cfg(test)]
mod tests {
    use proto::codec::framed;
    use proto::etcdserverpb::ResponseHeader;
    use tonic::Code;

    use super::*;
    use crate::grpc::message::message_of;

    fn answer(kvs: Vec<Bytes>, more: bool) -> RangeResponse {
        let header = Some(ResponseHeader { revision: 7, ..ResponseHeader::default() });
        RangeResponse { header, kvs, more, count: 300 }
    }

    /// What a client gets of these pieces, and the status behind it.
    async fn sent(keys_bytes: usize, pieces: Vec<Result<Vec<Bytes>, Status>>) -> (Bytes, Code) {
        let envelope = Envelope::new(answer(Vec::new(), false), keys_bytes).unwrap();
        let mut parts: Vec<_> = envelope.around(stream::iter(pieces).boxed()).collect().await;
        let code = parts.pop_if(|last| last.is_err()).map_or(Code::Ok, |last| last.unwrap_err().code());
        (parts.into_iter().flat_map(Result::unwrap).collect(), code)
    }

    fn decoded((sent, code): (Bytes, Code)) -> (RangeResponse, Code) {
        (RangeResponse::decode(message_of(sent).expect("as long as promised")).unwrap(), code)
    }

    #[tokio::test]
    async fn the_pieces_are_the_bytes_of_the_whole_answer() {
        let pieces = vec![Ok(vec!["a".into(), "bb".into()]), Ok(vec!["c".into()]), Ok(Vec::new())];
        let whole = answer(vec!["a".into(), "bb".into(), "c".into()], false);
        assert_eq!(sent(10, pieces).await, (framed(&whole).unwrap(), Code::Ok));
    }

    #[tokio::test]
    async fn an_error_comes_behind_a_shorter_page_of_the_same_length() {
        for left in (2..9).chain(2 * PADDING_BYTES - 3..2 * PADDING_BYTES + 5) {
            let pieces = vec![Ok(vec!["a".into()]), Err(Status::unavailable("")), Ok(vec!["b".into()])];
            let expected = (answer(vec!["a".into()], true), Code::Unavailable);
            assert_eq!(decoded(sent(3 + left, pieces).await), expected, "{left}");
        }
    }

    #[tokio::test]
    async fn keys_that_take_more_or_less_than_was_measured_are_damage() {
        let damage = failure::read(ReadFailure::Corrupt(String::new())).code();
        for measured in [2, 3, 4, 5, 7, 8, 9] {
            let pieces = vec![Ok(vec!["a".into()]), Ok(vec!["b".into()])];
            assert_eq!(decoded(sent(measured, pieces).await).1, damage, "{measured}");
        }
    }

    #[test]
    fn no_more_is_promised_than_a_message_can_have() {
        let fits = |keys_bytes| Envelope::new(RangeResponse::default(), keys_bytes).is_ok();
        assert_eq!([ANSWER_BYTES_MAX, ANSWER_BYTES_MAX + 1, 1 << 32].map(fits), [true, false, false]);
    }
}
