//! A snapshot of the leader, passed on as the client takes it.

use std::fmt::Display;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures_util::stream::{self, Stream, StreamExt};
use http::request::Parts;
use http::{Request, Response};
use http_body::{Body as HttpBody, Frame};
use http_body_util::{BodyExt, StreamBody};
use tokio::sync::Semaphore;
use tonic::Status;
use tonic::body::Body;
use tracing::{debug, warn};

use super::sender::without_connection;
use super::tries::Tries;
use super::{Forwarded, Forwarding, whole};
use crate::error::EtcdError;
use crate::grpc::code_of;
use crate::grpc::message::{take_message, trailers};
use crate::peer::{Connection, Route, answers};
use crate::serve::PEER_STREAMS_MAX;

/// So many snapshots are passed on at a time. What a client has not taken of one fills its stream's window, a quarter of that of
/// the connection to the leader, which all clients and the heartbeats share.
const SNAPSHOTS_PASSED_MAX: usize = 1;
/// And the leader is asked for so many: each heartbeat needs a stream of that connection too.
const SNAPSHOTS_ASKED_MAX: usize = PEER_STREAMS_MAX as usize / 4;

/// The places for snapshots on their way through this server.
pub(crate) struct Snapshots {
    asked: Semaphore,
    passed: Arc<Semaphore>,
}

impl Default for Snapshots {
    fn default() -> Snapshots {
        Snapshots {
            asked: Semaphore::new(SNAPSHOTS_ASKED_MAX),
            passed: Arc::new(Semaphore::new(SNAPSHOTS_PASSED_MAX)),
        }
    }
}

impl Forwarding<'_> {
    /// It has its place from when the leader has agreed to it, so that nobody takes that without the permission, until it has
    /// ended or is dropped. It is good whoever leads by then.
    pub(super) async fn pass_snapshot(&self, request: Request<Body>) -> Result<Forwarded, Status> {
        let (head, body) = request.into_parts();
        let body = self.buffered(body).await?;
        let (peers, late) = (self.sender.peers, self.sender.deadline(&head.headers, &head.extensions));
        let mut tries = Tries::new(&peers.standing, &peers.owners, self.sender.clock);
        let response = loop {
            let connection = match self.in_time(late, peers.standing.route(None)).await? {
                Route::Here => return Ok(Forwarded::Here(Request::from_parts(head, whole(&body)))),
                Route::There(connection) => connection,
                Route::Nowhere => return Err(EtcdError::Stopped.into()),
            };
            if let Some(response) = self.ask_for_snapshot(&head, &body, &connection).await? {
                break response;
            }
            self.in_time(late, tries.again(Some(connection.id))).await??;
        };
        if code_of(&response).is_some() {
            return Ok(Forwarded::Answered(response));
        }
        let mut place = Some(peers.snapshots.passed.clone().try_acquire_owned().map_err(|_| no_place())?);
        let keeps_place = move |frame: Frame<Bytes>| {
            // Before the client hears of the end, and asks for the next one.
            place.take_if(|_| frame.is_trailers());
            frame
        };
        let passed = |body| Body::new(StreamBody::new(in_whole_messages(body)).map_frame(keeps_place));
        Ok(Forwarded::Answered(response.map(passed)))
    }

    /// `None` where the next leader is to be asked: a snapshot changes nothing.
    async fn ask_for_snapshot(
        &self,
        head: &Parts,
        body: &Bytes,
        connection: &Connection,
    ) -> Result<Option<Response<Body>>, Status> {
        let request = self.sender.addressed(head, whole(body), connection).map_err(Status::internal)?;
        let _asked = self.sender.peers.snapshots.asked.try_acquire().map_err(|_| too_many_asked())?;
        let answer = connection.send(request).await;
        let broke = |error: &_| debug!(leader = connection.peer.name, %error, "a stream to the leader broke");
        let response = answer.inspect_err(broke).ok().filter(|it| !answers::says_not_leading(it.headers()));
        Ok(response.map(|response| without_connection(response.map(Body::new))))
    }
}

fn too_many_asked() -> Status {
    Status::resource_exhausted(
        "this server waits for the leader's word on too many snapshots: ask another server, or again later",
    )
}

fn no_place() -> Status {
    Status::resource_exhausted(
        "this server passes on a snapshot already, and one is the most: ask another server, or again when it is done",
    )
}

/// A leader's answers. Where they break off the client hears that, as gRPC says it: behind a whole message.
fn in_whole_messages<B>(answers: B) -> impl Stream<Item = Result<Frame<Bytes>, Status>>
where
    B: HttpBody<Data = Bytes, Error: Display> + Unpin,
{
    let frames = stream::unfold(Some((answers, BytesMut::new())), |rest| async {
        let (mut answers, mut arrived) = rest?;
        loop {
            if let Some(message) = take_message(&mut arrived) {
                return Some((Ok(Frame::data(message)), Some((answers, arrived))));
            }
            match answers.frame().await?.map(Frame::into_data) {
                Ok(Ok(data)) => arrived.extend_from_slice(&data),
                Ok(Err(trailers)) => return Some((Ok(trailers), None)),
                Err(error) => {
                    warn!(%error, "a leader's answer broke off");
                    return Some((Ok(Frame::trailers(trailers(EtcdError::LeaderChanged.into()))), None));
                }
            }
        }
    });
    frames.fuse()
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    const ANSWER: &[u8] = b"\0\0\0\0\x06answer";

    /// Go's gRPC would take a message that is cut for an internal error, and not look at the status behind it.
    #[test]
    fn answers_that_break_off_end_behind_a_whole_message() {
        let wire = Bytes::from([ANSWER, ANSWER, &ANSWER[..7]].concat());
        let frames = [Ok(Frame::data(wire.slice(..3))), Ok(Frame::data(wire.slice(3..))), Err("reset")];
        let passed = StreamBody::new(in_whole_messages(StreamBody::new(stream::iter(frames))));
        let heard = BodyExt::collect(passed).now_or_never().unwrap().unwrap();
        let status = Status::from_header_map(heard.trailers().unwrap()).unwrap();
        assert_eq!(status.message(), EtcdError::LeaderChanged.text());
        assert_eq!(heard.to_bytes(), [ANSWER, ANSWER].concat());
    }
}
