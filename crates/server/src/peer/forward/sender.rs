//! One try to have another member carry a call out.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use base::{Clock, PlantedBug, before, is_planted};
use bytes::Bytes;
use fleet::Unsent;
use http::request::Parts;
use http::{Extensions, HeaderMap, HeaderName, Method, Request, Response, Uri, Version, header};
use http_body::Body as _;
use http_body_util::BodyExt;
use model::Revision;
use prost::Message;
use proto::etcdserverpb::ResponseHeader;
use tonic::Status;
use tonic::body::Body;
use tracing::{Instrument, debug, warn};

use super::{Taken, whole};
use crate::clients::{Caller, Turns};
use crate::error::EtcdError;
use crate::grpc::message::{message_of, whole_answer};
use crate::grpc::paths::{COMPACT, KEEP_ALIVE, MOVE, REVOKE, is_keyed, may_bring_much};
use crate::grpc::timeout::time_limit;
use crate::peer::{Connection, Peers, answers, caller, packed, time_left};
use crate::trace;

/// Headers of one connection, which are not passed on to another.
const OF_A_CONNECTION: [HeaderName; 4] =
    [header::CONNECTION, header::TRANSFER_ENCODING, header::CONTENT_LENGTH, header::HOST];

/// What another member has to know of a call as its client has said it.
const SAID_BY_CLIENT: [&str; 5] = ["content-type", "te", "grpc-encoding", "grpc-timeout", "traceparent"];
/// None of these is longer. Headers that do not fit into a few frames would end the connection, which all clients share.
const SAID_BYTES_MAX: usize = 100;

/// What all responses of etcd's API begin with.
#[derive(Message)]
struct AnyResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
}

/// Sends calls to other members.
#[derive(Clone, Copy)]
pub(crate) struct Sender<'a> {
    pub(crate) peers: &'a Peers,
    pub(crate) clock: &'a dyn Clock,
    /// How long a call may wait and be worked on.
    pub(crate) request_timeout: Duration,
}

impl Sender<'_> {
    /// When a call is given up: what its client allows, or the server that has forwarded it here, if that is less than this one does.
    pub(super) fn deadline(&self, headers: &HeaderMap, extensions: &Extensions) -> Duration {
        self.clock.now() + self.time_for(headers, extensions)
    }

    fn time_for(&self, headers: &HeaderMap, extensions: &Extensions) -> Duration {
        time_limit(headers).unwrap_or(Duration::MAX).min(time_left::of(extensions, self.request_timeout))
    }

    /// What is left for a call with this deadline of the time that the servers allow.
    fn time_left(&self, head: &Parts, late: Duration) -> Duration {
        let waited = (self.clock.now() + self.time_for(&head.headers, &head.extensions)).saturating_sub(late);
        time_left::of(&head.extensions, self.request_timeout).saturating_sub(waited)
    }

    /// Has another member carry a call out; `None` when that one has certainly done nothing.
    pub(super) async fn send(
        &self,
        head: &Parts,
        body: &Bytes,
        brings_little: bool,
        (connection, late): (&Connection, Duration),
    ) -> Result<Option<Response<Body>>, Status> {
        let may_take_long = [COMPACT, MOVE].contains(&head.uri.path());
        let reads_much = !brings_little && may_bring_much(head.uri.path());
        let (share, room) = (&connection.shared.share, &self.peers.room);
        let room = async {
            match head.uri.path() {
                KEEP_ALIVE => share.take_for_renewals().await,
                _ => {
                    let left = || self.time_left(head, late);
                    room.take_by_age(share, (body.len(), reads_much), (self.clock, left)).await
                }
            }
        };
        let Some(room) = before(self.clock, late, room).await else {
            self.tell_of_lateness(head, connection, "a call was not sent: too many wait for another server");
            return Err(EtcdError::Unhealthy.into());
        };
        let together = brings_little && goes_together(head, body);
        let sending = pin!(
            self.exchange((head, self.time_left(head, late)), body, (connection, room), together)
                .instrument(trace::forward())
        );
        let sent = match may_take_long {
            // An end that is not there shows in the connection.
            true => sending.await,
            false => match before(self.clock, late, sending).await {
                Some(sent) => sent,
                None => {
                    self.tell_of_lateness(head, connection, "another server has not answered in time");
                    return Err(EtcdError::Timeout.into());
                }
            },
        };
        match sent {
            Ok(response) if answers::says_not_leading(response.headers()) => {
                debug!(server = connection.peer.name, "it has not looked at a call, which is another one's");
                Ok(None)
            }
            // It has happened, and no error says so: this one leaves it open.
            Ok(response) if is_too_much(&response, head) => Err(EtcdError::Timeout.into()),
            Ok(response) => Ok(Some(response)),
            Err(Unsent::Certainly(error)) => {
                debug!(server = connection.peer.name, error, "a call was not sent");
                Ok(None)
            }
            Err(Unsent::Perhaps(_)) if is_planted(PlantedBug::SentAgain) => Ok(None),
            Err(Unsent::Perhaps(error)) => {
                warn!(server = connection.peer.name, error, "the outcome of a forwarded call is unknown");
                Err(EtcdError::Timeout.into())
            }
        }
    }

    /// Counts what has become of a call: an answer, or why there is none.
    pub(super) fn count(&self, outcome: Result<(), &Status>) {
        let metrics = &self.peers.metrics;
        match outcome {
            Ok(()) => metrics.forwarded.inc(),
            Err(status) if status.message() == EtcdError::Timeout.text() => metrics.forwarded_perhaps.inc(),
            Err(_) => metrics.not_forwarded.inc(),
        };
    }

    /// Logs that a call was given up. That says nothing of the other server where the client has allowed little time, and it
    /// could fill the log so.
    fn tell_of_lateness(&self, head: &Parts, connection: &Connection, what: &str) {
        match time_limit(&head.headers).is_some_and(|limit| limit < self.request_timeout) {
            true => debug!(server = connection.peer.name, "{what}"),
            false => warn!(server = connection.peer.name, "{what}"),
        }
    }

    /// The answer of another member: to a call that goes with others, where it can, or by itself.
    async fn exchange(
        &self,
        (head, left): (&Parts, Duration),
        body: &Bytes,
        (connection, room): (&Connection, Taken),
        goes_together: bool,
    ) -> Result<Response<Body>, Unsent> {
        if let Some(queue) = goes_together.then(|| self.peers.together(connection)).flatten() {
            let mut headers = HeaderMap::new();
            self.say(&mut headers, head);
            time_left::say(&mut headers, left, self.request_timeout);
            let answer = queue.send(head.uri.path(), headers, body.clone(), room).await?;
            self.note_revision(head, &answer.body);
            return packed::response_of(answer).map_err(Unsent::Perhaps);
        }
        Box::pin(self.exchange_alone((head, left), body, connection)).await
    }

    async fn exchange_alone(
        &self,
        (head, left): (&Parts, Duration),
        body: &Bytes,
        connection: &Connection,
    ) -> Result<Response<Body>, Unsent> {
        let mut request = self.addressed(head, whole(body), connection).map_err(Unsent::Certainly)?;
        time_left::say(request.headers_mut(), left, self.request_timeout);
        let (answer, body) = connection.send(request).await?.into_parts();
        // All of it at once, however fast the client takes it: what is left on the connection holds others up there.
        let body = body.collect().await.map_err(|error| Unsent::Perhaps(error.to_string()))?;
        let trailers = body.trailers().cloned().unwrap_or_default();
        let body = body.to_bytes();
        self.note_revision(head, &body);
        Ok(without_connection(Response::from_parts(answer, whole_answer(body, trailers))))
    }

    /// Has serializable reads here show what an answer to a change of keys tells of.
    fn note_revision(&self, asked: &Parts, answer: &Bytes) {
        if (is_keyed(asked.uri.path()) || asked.uri.path() == REVOKE)
            && let Some(message) = message_of(answer.clone())
            && let Ok(AnyResponse { header: Some(header) }) = AnyResponse::decode(message)
        {
            self.peers.keys.answers_with(Revision::new(header.revision.max(0)));
        }
    }

    /// The call as it goes to another member: with the deadline, the trace and whatever else that one has to know.
    pub(super) fn addressed(
        &self,
        head: &Parts,
        body: Body,
        to: &Connection,
    ) -> Result<Request<Body>, String> {
        let uri: Uri = format!("{}{}", to.origin(), head.uri.path())
            .parse()
            .map_err(|_| "the path of a call is no part of a URI".to_owned())?;
        let mut request = Request::new(body);
        *request.method_mut() = Method::POST;
        *request.uri_mut() = uri;
        *request.version_mut() = Version::HTTP_2;
        let mut headers = passed_on(head);
        self.say(&mut headers, head);
        *request.headers_mut() = headers;
        Ok(request)
    }

    /// Says what another member has to know of a call that it carries out.
    fn say(&self, headers: &mut HeaderMap, head: &Parts) {
        answers::mark(headers, self.peers.cluster_id);
        if head.uri.path() == KEEP_ALIVE {
            answers::mark_one_round(headers);
        }
        caller::say(headers, &head.extensions);
        trace::pass_on(headers);
    }
}

/// Whether a call with a small answer can go with others: one that is not large itself, of a client of this server that has
/// said nothing which the other end would need.
fn goes_together(head: &Parts, body: &Bytes) -> bool {
    let is_small = body.len() <= packed::BODY_BYTES_MAX;
    let says_nothing = !head.headers.contains_key("grpc-encoding") && !caller::is_others(&head.extensions);
    is_small && says_nothing
}

/// Whether an answer is not kept for its client. Another server makes it however many the client has not taken, and nobody here knew
/// before how large it would be.
fn is_too_much(answer: &Response<Body>, asked: &Parts) -> bool {
    let bytes = usize::try_from(answer.size_hint().lower()).unwrap_or(usize::MAX);
    Turns::is_large(bytes)
        && asked.extensions.get::<Arc<Caller>>().is_some_and(|caller| caller.loses_answer())
}

/// Of the headers of a call, those that go on to another member.
fn passed_on(head: &Parts) -> HeaderMap {
    if caller::is_others(&head.extensions) {
        let mut headers = head.headers.clone();
        OF_A_CONNECTION.iter().for_each(|name| drop(headers.remove(name)));
        return headers;
    }
    let said = SAID_BY_CLIENT.into_iter().filter_map(|name| {
        let value = head.headers.get(name).filter(|value| value.len() <= SAID_BYTES_MAX)?;
        Some((HeaderName::from_static(name), value.clone()))
    });
    said.collect()
}

pub(super) fn without_connection(mut response: Response<Body>) -> Response<Body> {
    OF_A_CONNECTION.iter().for_each(|name| drop(response.headers_mut().remove(name)));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_client_says_beyond_its_call_stays_here() {
        let request = Request::builder()
            .header("content-type", "application/grpc")
            .header("grpc-timeout", "2S")
            .header("grpc-timeout", "3S")
            .header("traceparent", "0".repeat(SAID_BYTES_MAX + 1))
            .header("orlop-passed-on", "1")
            .header("x", "~".repeat(60_000));
        let (mut head, ()) = request.body(()).unwrap().into_parts();
        let said = passed_on(&head);
        assert_eq!((said.len(), said["grpc-timeout"].as_bytes()), (2, &b"2S"[..]));
        // What another server says is all meant for whom it goes on to.
        head.extensions.insert(caller::OnBehalf::Unknown);
        assert!(passed_on(&head).contains_key("orlop-passed-on"));
    }
}
