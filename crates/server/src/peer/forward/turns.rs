use bytes::{Bytes, BytesMut};
use futures_util::stream::{self, Fuse, StreamExt};
use http_body::Frame;
use http_body_util::{BodyDataStream, BodyExt, StreamBody};
use proto::codec::PREFIX_BYTES;
use tokio::sync::mpsc;
use tonic::Status;
use tonic::body::Body;

/// The messages of such streams have a few bytes: a client that sends a larger one does not get to fill the memory.
const LARGEST_MESSAGE: usize = 64 << 10;

/// A client's stream whose messages go on one at a time: the first one at once, each further one when it is given a turn. It
/// ends when nobody is there any more who gives turns.
pub(super) fn in_turn(body: Body) -> (Body, mpsc::Sender<()>) {
    let (give, turns) = mpsc::channel(1);
    // There is room for it.
    let _ = give.try_send(());
    let messages = Messages { body: body.into_data_stream().fuse(), arrived: BytesMut::new(), turns };
    let frames = stream::unfold(messages, |mut messages| async {
        let next = messages.next().await?;
        Some((next.map(Frame::data), messages))
    });
    (Body::new(StreamBody::new(frames)), give)
}

struct Messages {
    body: Fuse<BodyDataStream<Body>>,
    /// What has arrived and did not go on yet.
    arrived: BytesMut,
    turns: mpsc::Receiver<()>,
}

impl Messages {
    /// The next message, as gRPC frames it. What has arrived of one that never comes whole goes on as well: whoever gets it
    /// says what is wrong with it.
    async fn next(&mut self) -> Option<Result<Bytes, Status>> {
        loop {
            if let Some(message) = take_message(&mut self.arrived) {
                return self.turns.recv().await.map(|()| Ok(message));
            }
            match self.body.next().await {
                Some(Ok(_)) if self.arrived.len() > LARGEST_MESSAGE => {
                    return Some(Err(Status::resource_exhausted("the message is too large for this stream")));
                }
                Some(Ok(data)) => self.arrived.extend_from_slice(&data),
                Some(Err(status)) => return Some(Err(status)),
                None => {
                    let rest = self.arrived.split().freeze();
                    return (!rest.is_empty()).then_some(Ok(rest));
                }
            }
        }
    }
}

/// The first message of what has arrived, by gRPC's framing; `None` while it is not whole.
pub(super) fn take_message(arrived: &mut BytesMut) -> Option<Bytes> {
    let [_, length @ ..] = *arrived.first_chunk::<PREFIX_BYTES>()?;
    let end = PREFIX_BYTES.checked_add(u32::from_be_bytes(length) as usize)?;
    (arrived.len() >= end).then(|| arrived.split_to(end).freeze())
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    const ONE: &[u8] = b"\0\0\0\0\x02\x08\x01";
    const EMPTY: &[u8] = b"\0\0\0\0\0";

    /// A client's stream that is cut into pieces of this size, and does not end.
    fn sent(wire: &[u8], piece: usize) -> Body {
        let pieces: Vec<_> = wire
            .chunks(piece)
            .map(|piece| Ok::<_, Status>(Frame::data(Bytes::copy_from_slice(piece))))
            .collect();
        Body::new(StreamBody::new(stream::iter(pieces).chain(stream::pending())))
    }

    /// What goes on now.
    fn next(body: &mut Body) -> Option<Bytes> {
        let frame = body.frame().now_or_never()?;
        Some(frame.unwrap().unwrap().into_data().unwrap())
    }

    #[test]
    fn a_message_goes_when_it_has_its_turn_however_the_stream_is_cut() {
        for piece in [1, 4, 6, 7, 100] {
            let (mut body, turns) = in_turn(sent(&[ONE, EMPTY, ONE].concat(), piece));
            assert_eq!(next(&mut body).as_deref(), Some(ONE), "the first one, in pieces of {piece} bytes");
            for expected in [EMPTY, ONE] {
                assert_eq!(next(&mut body), None);
                turns.try_send(()).unwrap();
                assert_eq!(next(&mut body).as_deref(), Some(expected));
            }
        }
    }

    #[tokio::test]
    async fn it_ends_with_the_client_and_with_who_gives_turns() {
        let (mut body, turns) = in_turn(sent(&[ONE, ONE].concat(), 100));
        assert!(next(&mut body).is_some());
        drop(turns);
        assert!(body.frame().await.is_none());

        let (mut body, _turns) = in_turn(Body::new(http_body_util::Full::new(Bytes::from_static(&ONE[..6]))));
        assert_eq!(next(&mut body).as_deref(), Some(&ONE[..6]), "it is no message");
        assert!(body.frame().await.is_none());
    }
}
