use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use base::Clock;
use bytes::{Buf, Bytes};
use futures_util::future::{BoxFuture, FutureExt};
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use prometheus_client::metrics::counter::Counter;
use proto::codec::PREFIX_BYTES;
use tonic::Status;

use crate::clients::Call;

/// How long a refusal waits for the end of the message that it refuses: the largest usual one takes less on any network of a cluster.
const DISCARD_TIME_MAX: Duration = Duration::from_secs(1);

/// The body of a gRPC request that reads along: it counts messages and refuses one that is too large at its first
/// bytes, with the code and the text of Go's gRPC.
pub(crate) struct RequestBody<B> {
    body: B,
    message_bytes_max: usize,
    received: Counter,
    /// Whose memory the messages take; nobody's in a call that no connection makes.
    call: Option<(Arc<Call>, Arc<dyn Clock>)>,
    /// The bytes of a prefix so far; complete at [`PREFIX_BYTES`].
    prefix: [u8; PREFIX_BYTES],
    prefix_len: usize,
    /// What is still to come of the message behind the prefix.
    message_left: usize,
    /// Whether only one message may come.
    is_single: bool,
    has_message: bool,
    /// Why there is no room for the one message, which is read to its end all the same (see [`discard`]), and until when.
    no_room: Option<Box<(Status, BoxFuture<'static, ()>)>>,
}

impl<B> RequestBody<B> {
    pub(crate) fn new(
        body: B,
        message_bytes_max: usize,
        received: Counter,
        call: Option<(Arc<Call>, Arc<dyn Clock>)>,
    ) -> RequestBody<B> {
        RequestBody {
            body,
            message_bytes_max,
            received,
            call,
            prefix: [0; PREFIX_BYTES],
            prefix_len: 0,
            message_left: 0,
            is_single: false,
            has_message: false,
            no_room: None,
        }
    }

    /// For a call with one message: whatever comes behind it is refused.
    pub(crate) fn of_one_message(mut self) -> RequestBody<B> {
        self.is_single = true;
        self
    }

    fn read_along(&mut self, mut data: &[u8]) -> Result<(), Status> {
        while !data.is_empty() {
            let skipped = self.message_left.min(data.len());
            data.advance(skipped);
            self.message_left -= skipped;
            while let Some((&byte, rest)) = data.split_first()
                && self.message_left == 0
            {
                if self.is_single && self.has_message {
                    return Err(Status::resource_exhausted("grpc: received more than one message"));
                }
                data = rest;
                if let Some(place) = self.prefix.get_mut(self.prefix_len) {
                    *place = byte;
                }
                self.prefix_len += 1;
                if self.prefix_len == PREFIX_BYTES {
                    self.begin_message()?;
                }
            }
        }
        Ok(())
    }

    fn begin_message(&mut self) -> Result<(), Status> {
        let [_, length @ ..] = self.prefix;
        let length = u32::from_be_bytes(length) as usize;
        if length > self.message_bytes_max {
            let max = self.message_bytes_max;
            let text = format!("grpc: received message larger than max ({length} vs. {max})");
            return Err(Status::resource_exhausted(text));
        }
        if let Some((call, clock)) = &self.call
            && let Err(no_room) = call.receive(length, !self.is_single)
        {
            if !self.is_single {
                return Err(no_room);
            }
            self.no_room = Some(Box::new((no_room, discard_is_late(clock.clone()).boxed())));
        }
        self.received.inc_by(length as u64);
        self.prefix_len = 0;
        self.message_left = length;
        self.has_message = true;
        Ok(())
    }
}

impl<B> Body for RequestBody<B>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: Into<tonic::codegen::StdError>,
{
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        loop {
            let is_late =
                self.no_room.as_mut().is_some_and(|no_room| no_room.1.poll_unpin(context).is_ready());
            let polled =
                if is_late { Poll::Ready(None) } else { Pin::new(&mut self.body).poll_frame(context) };
            let frame = match ready!(polled) {
                Some(Ok(frame)) => frame,
                Some(Err(error)) => return Poll::Ready(Some(Err(Status::from_error(error.into())))),
                None => return Poll::Ready(self.no_room.take().map(|no_room| Err(no_room.0))),
            };
            let read = frame.data_ref().map_or(Ok(()), |data| self.read_along(data));
            if read.is_err() || self.no_room.is_none() {
                return Poll::Ready(Some(read.map(|()| frame)));
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream() && self.no_room.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Reads the one message of a call that is refused, and keeps nothing of it. HTTP/2 takes each frame that comes for a call that is
/// over for the client's mistake, and after 1,024 ends the connection: with the client's watches, and the writes that were taken.
pub(crate) async fn discard<B>(body: B, message_bytes_max: usize, clock: Arc<dyn Clock>)
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: Into<tonic::codegen::StdError>,
{
    let mut body = RequestBody::new(body, message_bytes_max, Counter::default(), None).of_one_message();
    tokio::select! {
        biased;
        () = async { while let Some(Ok(_)) = body.frame().await {} } => {}
        () = discard_is_late(clock) => {}
    }
}

async fn discard_is_late(clock: Arc<dyn Clock>) {
    clock.sleep(DISCARD_TIME_MAX).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::StreamBody;

    /// What becomes of `wire`, cut into frames of `frame_len` bytes.
    async fn read(wire: &[u8], frame_len: usize) -> (Result<usize, Status>, u64) {
        let frames: Vec<Result<_, std::convert::Infallible>> =
            wire.chunks(frame_len).map(|part| Ok(Frame::data(Bytes::copy_from_slice(part)))).collect();
        let received = Counter::default();
        let body = StreamBody::new(futures_util::stream::iter(frames));
        let read = RequestBody::new(body, 300, received.clone(), None).collect().await;
        (read.map(|body| body.to_bytes().len()), received.get())
    }

    fn message(len: usize) -> Vec<u8> {
        let mut wire = vec![0];
        wire.extend_from_slice(&u32::try_from(len).unwrap().to_be_bytes());
        wire.extend(vec![7; len]);
        wire
    }

    #[tokio::test]
    async fn messages_pass_however_they_are_cut() {
        let wire = [message(3), message(0), message(300), message(1)].concat();
        for frame_len in [1, 2, 5, 6, 7, 64, 1000] {
            let (read, received) = read(&wire, frame_len).await;
            assert_eq!((read.unwrap(), received), (wire.len(), 304), "frames of {frame_len} bytes");
        }
    }

    #[tokio::test]
    async fn nothing_may_come_behind_the_message_of_a_call_with_one() {
        for (behind, is_refused) in [("", false), ("\0", true)] {
            let frames = [message(3), behind.into()];
            let frames = frames.map(|part| Ok::<_, std::convert::Infallible>(Frame::data(Bytes::from(part))));
            let body = StreamBody::new(futures_util::stream::iter(frames));
            let body = RequestBody::new(body, 300, Counter::default(), None).of_one_message();
            assert_eq!(body.collect().await.is_err(), is_refused);
        }
    }

    #[tokio::test]
    async fn a_message_over_the_limit_is_refused_in_the_words_of_go() {
        let wire = [message(3), message(301)].concat();
        for frame_len in [1, 4, 9, 1000] {
            let (read, _) = read(&wire, frame_len).await;
            let status = read.unwrap_err();
            assert_eq!(status.code(), tonic::Code::ResourceExhausted);
            assert_eq!(status.message(), "grpc: received message larger than max (301 vs. 300)");
        }
    }
}
