//! The responses of a watch stream as the body of its call (`docs/adr/0073-watchers-share-large-values.md`).
//!
//! The generated server would copy each value for each watcher, into a buffer that the stream keeps for as long as it lives.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use futures_util::stream::{BoxStream, StreamExt};
use http_body::{Body, Frame, SizeHint};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use proto::codec::{PREFIX_BYTES, prefix};
use proto::spliced::{Event, WatchResponse};
use tonic::Status;

use super::message::trailers;
use crate::failure;

/// A value of so many bytes is sent as it is, in a frame of its own. For a smaller one that costs more than a copy.
const SHARED_VALUE_BYTES_MIN: usize = 16 << 10;
/// Responses that are there at once go together until they have so many bytes: tonic's own value.
const TOGETHER_BYTES: usize = 32 << 10;
/// Those of an event with two shared values.
const FEW_FRAMES: usize = 4;
/// The fields `WatchResponse.events`, `Event.kv` and `Event.prev_kv`. Each comes behind all others of its message.
const EVENTS: u32 = 11;
const VALUES: [u32; 2] = [2, 3];

/// See the module. A message may take several frames: the lower bound of [`Body::size_hint`] is what is made and not yet handed out.
pub(super) struct WatchBody {
    /// `None` behind the last one.
    responses: Option<BoxStream<'static, Result<WatchResponse, Status>>>,
    frames: VecDeque<Bytes>,
    /// Of these.
    bytes: usize,
    /// What comes behind them.
    end: Option<Box<Status>>,
}

impl WatchBody {
    pub(super) fn new(responses: BoxStream<'static, Result<WatchResponse, Status>>) -> WatchBody {
        WatchBody { responses: Some(responses), frames: VecDeque::new(), bytes: 0, end: None }
    }

    /// Makes frames of the responses that are there.
    fn make_frames(&mut self, context: &mut Context<'_>) {
        let mut together = Vec::new();
        while self.bytes < TOGETHER_BYTES
            && let Some(responses) = &mut self.responses
            && let Poll::Ready(next) = responses.poll_next_unpin(context)
        {
            match next.unwrap_or_else(|| Err(Status::ok(""))).and_then(measured) {
                Ok((response, length)) => {
                    self.bytes += PREFIX_BYTES + length as usize;
                    together.push((response, length));
                }
                Err(status) => (self.responses, self.end) = (None, Some(Box::new(status))),
            }
        }
        let shared: usize = together.iter().map(|(response, _)| shared_bytes(response)).sum();
        let mut copied = BytesMut::with_capacity(self.bytes - shared);
        for (response, length) in together {
            copied.extend_from_slice(&prefix(length));
            encode(response, &mut copied, &mut self.frames);
        }
        if !copied.is_empty() {
            self.frames.push_back(copied.freeze());
        }
    }
}

/// With its length, if gRPC can state that.
fn measured(response: WatchResponse) -> Result<(WatchResponse, u32), Status> {
    let length = response.encoded_len();
    let stated = u32::try_from(length).map_err(|_| failure::unsendable(length, u32::MAX as usize))?;
    Ok((response, stated))
}

fn is_shared(value: &Bytes) -> bool {
    value.len() >= SHARED_VALUE_BYTES_MIN
}

fn shared_bytes(response: &WatchResponse) -> usize {
    let values = response.events.iter().flat_map(|event| [&event.kv, &event.prev_kv]).flatten();
    values.filter(|value| is_shared(value)).map(Bytes::len).sum()
}

/// Appends the very bytes that prost would. What is `copied` becomes a frame before each value that is shared.
fn encode(mut response: WatchResponse, copied: &mut BytesMut, frames: &mut VecDeque<Bytes>) {
    let events = std::mem::take(&mut response.events);
    response.encode_raw(copied);
    for mut event in events {
        begin_field(EVENTS, event.encoded_len(), copied);
        let values = [event.kv.take(), event.prev_kv.take()];
        Event::encode_raw(&event, copied);
        for (field, value) in VALUES.into_iter().zip(values) {
            let Some(value) = value else { continue };
            begin_field(field, value.len(), copied);
            match is_shared(&value) {
                true => frames.extend([copied.split().freeze(), value]),
                false => copied.extend_from_slice(&value),
            }
        }
    }
}

fn begin_field(field: u32, length: usize, copied: &mut BytesMut) {
    encode_key(field, WireType::LengthDelimited, copied);
    encode_varint(length as u64, copied);
}

impl Body for WatchBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.frames.is_empty() {
            self.make_frames(context);
        }
        if let Some(frame) = self.frames.pop_front() {
            self.bytes -= frame.len();
            if self.frames.is_empty() {
                // A stream may be idle for hours.
                self.frames.shrink_to(FEW_FRAMES);
            }
            return Poll::Ready(Some(Ok(Frame::data(frame))));
        }
        match self.responses {
            Some(_) => Poll::Pending,
            None => Poll::Ready(self.end.take().map(|status| Ok(Frame::trailers(trailers(*status))))),
        }
    }

    fn size_hint(&self) -> SizeHint {
        let mut hint = SizeHint::new();
        hint.set_lower(self.bytes as u64);
        hint
    }
}

#[cfg(test)]
mod tests;
