use std::fmt::Display;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use tokio::sync::mpsc;
use tonic::Status;
use tracing::warn;

use super::turns::take_message;
use crate::error::EtcdError;

/// A leader's answers to the messages of a stream, on their way to the client. Where they break off the client hears that, as
/// gRPC says it: behind a whole message.
///
/// Once the client has taken an answer its next message has its turn. Answers that it does not take would pile up on the
/// connection that this server's clients share, until the HTTP/2 library ends that.
pub(super) struct Passed<B> {
    body: B,
    /// What has arrived and was not handed on yet: a frame, and the beginning of its first message.
    arrived: BytesMut,
    turns: mpsc::Sender<()>,
    /// An answer was handed on; asking for the next says that it was taken.
    has_answered: bool,
    /// Completes when no more answers are to be waited for, though the connection is there.
    replaced: BoxFuture<'static, ()>,
    is_over: bool,
}

impl<B> Passed<B> {
    /// `turns` are those of the client's messages. The client hears that the leader has changed when the connection breaks, and
    /// once it is `replaced`.
    pub(super) fn new(body: B, turns: mpsc::Sender<()>, replaced: BoxFuture<'static, ()>) -> Passed<B> {
        Passed { body, arrived: BytesMut::new(), turns, has_answered: false, replaced, is_over: false }
    }
}

/// Not "no leader": after that etcd's client takes its leases for lost.
fn leader_changed() -> Frame<Bytes> {
    let mut trailers = HeaderMap::new();
    // Its text is a header's value as it stands.
    let _ = Status::from(EtcdError::LeaderChanged).add_header(&mut trailers);
    Frame::trailers(trailers)
}

impl<B> Body for Passed<B>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: Display,
{
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.is_over {
            return Poll::Ready(None);
        }
        if std::mem::take(&mut self.has_answered) {
            // If there is one that nobody has taken yet, one is enough.
            let _ = self.turns.try_send(());
        }
        loop {
            if let Some(message) = take_message(&mut self.arrived) {
                self.has_answered = true;
                return Poll::Ready(Some(Ok(Frame::data(message))));
            }
            let trailers = match Pin::new(&mut self.body).poll_frame(context) {
                Poll::Ready(Some(Ok(frame))) => match frame.into_data() {
                    Ok(data) => {
                        self.arrived.extend_from_slice(&data);
                        continue;
                    }
                    Err(trailers) => trailers,
                },
                Poll::Ready(Some(Err(error))) => {
                    warn!(%error, "a leader's answer broke off");
                    leader_changed()
                }
                Poll::Ready(None) => return Poll::Ready(None),
                Poll::Pending => {
                    ready!(self.replaced.as_mut().poll(context));
                    leader_changed()
                }
            };
            self.is_over = true;
            return Poll::Ready(Some(Ok(trailers)));
        }
    }

    fn is_end_stream(&self) -> bool {
        self.is_over || (self.arrived.is_empty() && self.body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        // It may end earlier.
        SizeHint::default()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt, future, stream};
    use http_body_util::{BodyExt, StreamBody};

    use super::*;

    const ANSWER: &[u8] = b"\0\0\0\0\x06answer";

    /// Go's gRPC would take a message that is cut for an internal error, and not look at the status behind it.
    #[test]
    fn answers_that_break_off_end_behind_a_whole_message() {
        let wire = Bytes::from([ANSWER, ANSWER, &ANSWER[..7]].concat());
        let frames = [Ok(Frame::data(wire.slice(..3))), Ok(Frame::data(wire.slice(3..))), Err("reset")];
        let answers = StreamBody::new(stream::iter(frames));
        let passed = Passed::new(answers, mpsc::channel(1).0, future::pending().boxed());
        let heard = passed.collect().now_or_never().unwrap().unwrap();
        let status = Status::from_header_map(heard.trailers().unwrap()).unwrap();
        assert_eq!(status.message(), EtcdError::LeaderChanged.text());
        assert_eq!(heard.to_bytes(), [ANSWER, ANSWER].concat());
    }

    #[test]
    fn the_next_message_has_its_turn_when_the_answer_before_it_was_taken() {
        let answer = || Ok::<_, Status>(Frame::data(Bytes::from_static(ANSWER)));
        let (turns, mut given) = mpsc::channel(1);
        let answers = StreamBody::new(stream::iter([answer(), answer()]));
        let mut passed = Passed::new(answers, turns, future::pending().boxed());
        let mut next = || passed.frame().now_or_never().unwrap().is_some();
        assert!(next() && given.try_recv().is_err(), "the client may still have to take the first one");
        assert!(next() && given.try_recv().is_ok());
        assert!(!next() && given.try_recv().is_ok());
    }
}
