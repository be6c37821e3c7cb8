//! Messages in bodies, by gRPC's framing ("Length-Prefixed-Message" in its PROTOCOL-HTTP2.md).

use bytes::{Buf, Bytes, BytesMut};
use futures_util::stream::{self, BoxStream, StreamExt};
use http::HeaderMap;
use http_body::{Body as HttpBody, Frame};
use http_body_util::{BodyExt, Full, StreamBody};
use proto::codec::PREFIX_BYTES;
use tonic::Status;
use tonic::body::Body;

/// All that a client says, in memory of its own, of at most twice its length. The body has to bound that length.
///
/// No frame is kept: each holds on to all that was read from the connection with it, and a client may send one for each byte.
pub(crate) async fn gathered<B: HttpBody<Data = Bytes> + Unpin>(mut body: B) -> Result<Bytes, B::Error> {
    let mut said = Vec::new();
    while let Some(frame) = body.frame().await {
        if let Some(data) = frame?.data_ref() {
            said.extend_from_slice(data);
        }
    }
    Ok(said.into())
}

/// The one message of a body; `None` when it is compressed, or something else is wrong with it.
pub(crate) fn message_of(mut body: Bytes) -> Option<Bytes> {
    if body.len() < PREFIX_BYTES {
        return None;
    }
    let (compressed, length) = (body.get_u8(), body.get_u32());
    (compressed == 0 && u32::try_from(body.len()) == Ok(length)).then_some(body)
}

/// The first message of what has arrived, with its prefix; `None` while it is not whole.
pub(crate) fn take_message(arrived: &mut BytesMut) -> Option<Bytes> {
    let [_, length @ ..] = *arrived.first_chunk::<PREFIX_BYTES>()?;
    let end = PREFIX_BYTES.checked_add(u32::from_be_bytes(length) as usize)?;
    (arrived.len() >= end).then(|| arrived.split_to(end).freeze())
}

/// The body of an answer that is there as a whole. An error has none, and says all in its headers.
pub(crate) fn whole_answer(body: Bytes, trailers: HeaderMap) -> Body {
    match body.is_empty() && trailers.is_empty() {
        true => Body::empty(),
        false => Body::new(Full::new(body).with_trailers(std::future::ready(Some(Ok(trailers))))),
    }
}

/// The body of an answer that is made while it is sent. It ends well, or with the first error.
pub(super) fn answer_in_pieces(pieces: BoxStream<'static, Result<Bytes, Status>>) -> Body {
    let frames = stream::unfold(Some(pieces), |pieces| async move {
        let mut pieces = pieces?;
        Some(match pieces.next().await {
            Some(Ok(piece)) => (Frame::data(piece), Some(pieces)),
            Some(Err(status)) => (Frame::trailers(trailers(status)), None),
            None => (Frame::trailers(trailers(Status::ok(""))), None),
        })
    });
    Body::new(StreamBody::new(frames.fuse().map(Ok::<_, Status>)))
}

/// What ends a call with this status.
pub(crate) fn trailers(status: Status) -> HeaderMap {
    let mut trailers = HeaderMap::new();
    // Its text is a header's value as it stands.
    let _ = status.add_header(&mut trailers);
    trailers
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::pin::pin;

    use futures_util::FutureExt;
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::ReceiverStream;

    use super::*;

    #[test]
    fn a_message_is_found_in_its_frame() {
        let framed = |bytes: &'static [u8]| message_of(Bytes::from_static(bytes));
        assert_eq!(framed(b"\0\0\0\0\x02ab"), Some(Bytes::from_static(b"ab")));
        assert_eq!(framed(b"\0\0\0\0\0"), Some(Bytes::new()));
        for wrong in [&b"\x01\0\0\0\x02ab"[..], b"\0\0\0\0\x03ab", b"\0\0\0\0\x01ab", b"\0\0", b""] {
            assert_eq!(framed(wrong), None, "{wrong:?}");
        }
    }

    #[test]
    fn who_sends_byte_by_byte_keeps_nothing_else_in_memory_and_is_heard_when_all_is_said() {
        let (client, said) = mpsc::channel::<Result<Frame<Bytes>, Infallible>>(1);
        let mut gathering = pin!(gathered(StreamBody::new(ReceiverStream::new(said))));
        for byte in *b"abc" {
            let read_from_the_connection = Bytes::from(vec![byte; 16 << 10]);
            client.try_send(Ok(Frame::data(read_from_the_connection.slice(..1)))).unwrap();
            assert_eq!(gathering.as_mut().now_or_never(), None);
            assert!(read_from_the_connection.is_unique());
        }
        drop(client);
        assert_eq!(gathering.now_or_never(), Some(Ok("abc".into())));
    }
}
