//! Calls that are carried out by whoever leads, or owns their keys.
//!
//! A call that may have reached the leader is never sent again (`docs/protocol.md`, R27): it is answered as one whose
//! outcome is unknown. One that certainly did not reach it, or that it did not look at, waits for the next leader.

mod keyed;
mod onward;
mod passed;
mod room;
mod tries;
mod turns;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use base::{Clock, PlantedBug, before, is_planted};
use bytes::Bytes;
use fleet::Unsent;
use http::request::Parts;
use http::{HeaderMap, HeaderName, Method, Request, Response, Uri, Version, header};
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt, Full, Limited};
use partition::UserKeys;
use proto::codec::PREFIX_BYTES;
use tonic::Status;
use tonic::body::Body;
use tracing::{Instrument, debug, warn};

use super::{Connection, Peers, Route, answers, caller, packed};
use crate::clients::{Caller, Turns};
use crate::error::EtcdError;
use crate::grpc::code_of;
use crate::grpc::message::{gathered, whole_answer};
use crate::grpc::paths::{
    COMPACT, DELETE_RANGE, KEEP_ALIVE, MOVE, PUT, SNAPSHOT, TXN, forwarded_service, is_keyed, may_bring_much,
};
use crate::inline::own_task;
use crate::serve::PEER_STREAMS_MAX;
use crate::trace;
use keyed::Keyed;
use passed::Passed;
pub(crate) use room::{Backlog, Room, Share};
pub(super) use room::{FORWARDED_MAX, Taken};
use tries::Tries;
use turns::in_turn;

/// How long a new stream of keep-alives waits for a way to the leader: as long as etcd's client does before it begins the next one.
const RENEWAL_WAIT_MAX: Duration = Duration::from_millis(500);

/// So many snapshots are passed on at a time. What a client has not taken of one fills its stream's window, a quarter of that of
/// the connection to the leader, which all clients and the heartbeats share.
pub(super) const SNAPSHOTS_PASSED_MAX: usize = 1;
/// And so many streams of any kind: each heartbeat needs one of that connection too.
pub(super) const STREAMS_PASSED_MAX: usize = PEER_STREAMS_MAX as usize / 2;

/// Headers of one connection, which are not passed on to another.
const OF_A_CONNECTION: [HeaderName; 4] =
    [header::CONNECTION, header::TRANSFER_ENCODING, header::CONTENT_LENGTH, header::HOST];

/// What another member has to know of a call as its client has said it.
const SAID_BY_CLIENT: [&str; 5] = ["content-type", "te", "grpc-encoding", "grpc-timeout", "traceparent"];
/// None of these is longer. Headers that do not fit into a few frames would end the connection, which all clients share.
const SAID_BYTES_MAX: usize = 100;

/// Carries calls out in this process.
#[async_trait]
pub(crate) trait CarriesOut: Send + Sync {
    /// Answers a call of a service.
    async fn carry_out(&self, service: &str, request: Request<Body>) -> Response<Body>;
}

/// A call on its way to whoever leads, or owns the keys that it is about.
pub(crate) struct Forwarding<'a> {
    pub(crate) peers: &'a Peers,
    /// Who carries it out if that has to be here.
    pub(crate) here: &'a dyn CarriesOut,
    pub(crate) keys: &'a UserKeys,
    /// The most operations that a transaction may have.
    pub(crate) max_txn_ops: usize,
    pub(crate) clock: &'a dyn Clock,
    /// How long a call may wait and be worked on.
    pub(crate) request_timeout: Duration,
    /// The most bytes that the body of a call with one message can have.
    pub(crate) body_bytes_max: usize,
}

/// What becomes of a call.
pub(crate) enum Forwarded {
    /// Another member's answer, or why there is none.
    Answered(Response<Body>),
    /// The answer of this process, which owns the keys.
    CarriedOut(Response<Body>),
    /// This process leads meanwhile: it has to carry the call out.
    Here(Request<Body>),
}

impl Forwarding<'_> {
    /// Has the call carried out by whoever owns its keys, or leads.
    ///
    /// Cancel-safety: a call whose future is dropped may have been carried out or not.
    pub(crate) async fn forward(&self, request: Request<Body>) -> Forwarded {
        let done = match request.uri().path() {
            // In a box, as all that is rare here: else each write would take room for it.
            KEEP_ALIVE => Box::pin(self.pass_through(request).instrument(trace::forward())).await,
            SNAPSHOT => Box::pin(self.pass_snapshot(request).instrument(trace::forward())).await,
            _ => self.send_buffered(request).await,
        };
        let metrics = &self.peers.metrics;
        match &done {
            Ok(Forwarded::Answered(_)) => drop(metrics.forwarded.inc()),
            Ok(Forwarded::CarriedOut(_) | Forwarded::Here(_)) => {}
            Err(status) if status.message() == EtcdError::Timeout.text() => {
                metrics.forwarded_perhaps.inc();
            }
            Err(_) => drop(metrics.not_forwarded.inc()),
        }
        done.unwrap_or_else(|status| Forwarded::Answered(status.into_http()))
    }

    /// When a call is given up: what its client allows, if that is less than this server does.
    fn deadline(&self, headers: &HeaderMap) -> Duration {
        self.clock.now() + time_limit(headers).unwrap_or(self.request_timeout).min(self.request_timeout)
    }

    /// The whole body of a call with one message, so that it can be sent again. The client may take its time, as it may with
    /// a server that leads.
    async fn buffered(&self, body: Body) -> Result<Bytes, Status> {
        gathered(Limited::new(body, self.body_bytes_max)).await.map_err(status_of)
    }

    async fn send_buffered(&self, request: Request<Body>) -> Result<Forwarded, Status> {
        let (head, body) = request.into_parts();
        let body = self.buffered(body).await?;
        let late = self.deadline(&head.headers);
        let _counted = self.peers.backlog.count(body.len());
        let mut tries = Tries::new(&self.peers.standing, &self.peers.owners, self.clock);
        let mut asks_owner = true;
        loop {
            // Looked up each time: a partition may be split meanwhile.
            let Keyed { place, brings_little } = self.keyed(head.uri.path(), &body);
            if !brings_little {
                own_task().await;
            }
            let owner = place.filter(|_| asks_owner).and_then(|place| self.to_owner(place));
            // If that is not the owner after all, the leader knows who is, or is it again.
            asks_owner = owner.is_none();
            let route = match owner {
                Some(route) => route,
                None => self.in_time(late, pin!(self.peers.standing.route(None))).await?,
            };
            let asked = match &route {
                Route::There(connection) => Some(connection.id),
                Route::Here | Route::Nowhere => None,
            };
            let (response, answer): (_, fn(_) -> Forwarded) = match route {
                Route::Here => {
                    let service = forwarded_service(head.uri.path()).filter(|_| is_keyed(head.uri.path()));
                    let request = Request::from_parts(head.clone(), whole(&body));
                    match service {
                        None => return Ok(Forwarded::Here(request)),
                        // It may be another one's after all.
                        Some(service) => {
                            (Some(self.here.carry_out(service, request).await), Forwarded::CarriedOut)
                        }
                    }
                }
                Route::There(connection) => {
                    (self.send(&head, &body, brings_little, (&connection, late)).await?, Forwarded::Answered)
                }
                Route::Nowhere => return Err(EtcdError::Unhealthy.into()),
            };
            match response {
                Some(response) if !answers::says_not_leading(response.headers()) => {
                    return Ok(answer(response));
                }
                // Nothing was done. After the owner the leader is asked at once.
                _ if asks_owner => Box::pin(self.in_time(late, tries.again(asked))).await??,
                _ => {}
            }
        }
    }

    /// Where the owner of a partition is, if that is not the leader, as far as this process knows.
    fn to_owner(&self, place: usize) -> Option<Route> {
        match self.keys.owns_at(place) {
            true => Some(Route::Here),
            false => self.peers.owners.connection(place).map(Route::There),
        }
    }

    /// Has another member carry a call out; `None` when that one has certainly done nothing.
    async fn send(
        &self,
        head: &Parts,
        body: &Bytes,
        brings_little: bool,
        (connection, late): (&Connection, Duration),
    ) -> Result<Option<Response<Body>>, Status> {
        let may_take_long = [COMPACT, MOVE].contains(&head.uri.path());
        let reads_much = !brings_little && may_bring_much(head.uri.path());
        let Some(room) =
            before(self.clock, late, self.peers.room.take(&connection.shared.share, body.len(), reads_much))
                .await
        else {
            self.tell_of_lateness(head, connection, "a call was not sent: too many wait for another server");
            return Err(EtcdError::Unhealthy.into());
        };
        let together = brings_little && goes_together(head, body);
        let sending =
            pin!(self.exchange(head, body, (connection, room), together).instrument(trace::forward()));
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
        head: &Parts,
        body: &Bytes,
        (connection, room): (&Connection, Taken),
        goes_together: bool,
    ) -> Result<Response<Body>, Unsent> {
        if let Some(queue) = goes_together.then(|| self.peers.together(connection)).flatten() {
            let mut headers = HeaderMap::new();
            self.say(&mut headers, head);
            return queue.send(head.uri.path(), headers, body.clone(), room).await;
        }
        Box::pin(self.exchange_alone(head, body, connection)).await
    }

    async fn exchange_alone(
        &self,
        head: &Parts,
        body: &Bytes,
        connection: &Connection,
    ) -> Result<Response<Body>, Unsent> {
        let request = self.addressed(head, whole(body), connection).map_err(Unsent::Certainly)?;
        let (head, body) = connection.send(request).await?.into_parts();
        // All of it at once, however fast the client takes it: what is left on the connection holds others up there.
        let body = body.collect().await.map_err(|error| Unsent::Perhaps(error.to_string()))?;
        let trailers = body.trailers().cloned().unwrap_or_default();
        let body = whole_answer(body.to_bytes(), trailers);
        Ok(without_connection(Response::from_parts(head, body)))
    }

    /// Connects the client's stream with the leader's. What was read of the stream cannot be sent again, so it ends with
    /// the connection, and one of keep-alives with the leader's term; clients make it anew.
    async fn pass_through(&self, request: Request<Body>) -> Result<Forwarded, Status> {
        let (late, renews) = (self.deadline(request.headers()), request.uri().path() == KEEP_ALIVE);
        let route = tokio::select! {
            biased;
            route = self.in_time(late, self.peers.standing.route(None)) => route?,
            // It may be this server alone that misses the leader: then leases run out while their client waits here.
            () = self.clock.sleep(RENEWAL_WAIT_MAX), if renews => {
                // None of etcd's own errors: at those its client's `KeepAliveOnce` gives up.
                return Err(Status::unavailable("this server reaches no leader: ask another one"));
            }
        };
        let connection = match route {
            Route::Here => return Ok(Forwarded::Here(request)),
            Route::There(connection) => connection,
            Route::Nowhere => return Err(EtcdError::Stopped.into()),
        };
        let place = self.peers.streams_passed.clone().try_acquire_owned().map_err(|_| {
            Status::resource_exhausted("this server passes on as many streams as it can: ask another one")
        })?;
        let (head, body) = request.into_parts();
        let (body, turns) = in_turn(body);
        let request = self.addressed(&head, body, &connection).map_err(Status::internal)?;
        match connection.send(request).await {
            Ok(response) if answers::says_not_leading(response.headers()) => {
                Err(EtcdError::LeaderChanged.into())
            }
            Ok(response) => {
                // A leader that is cut off from the engine would hold renewals up, while the next one lets their leases run out.
                // A snapshot is good whoever leads.
                let renews_at = renews.then_some(connection.id);
                let standing = self.peers.standing.clone();
                let replaced = Box::pin(async move {
                    let _as_long_as_the_answer = place;
                    standing.another_than(renews_at).await
                });
                let passed = |body| Body::new(Passed::new(body, turns, replaced));
                Ok(Forwarded::Answered(without_connection(response.map(passed))))
            }
            Err(error) => {
                debug!(leader = connection.peer.name, %error, "a stream to the leader broke");
                Err(EtcdError::LeaderChanged.into())
            }
        }
    }

    /// Passes the leader's snapshot on as the client takes it. It has its place from when the leader has agreed to it, so that
    /// nobody takes that without the permission, until it has ended or is dropped.
    async fn pass_snapshot(&self, request: Request<Body>) -> Result<Forwarded, Status> {
        let response = match self.pass_through(request).await? {
            Forwarded::Answered(response) if code_of(&response).is_none() => response,
            refused_or_here => return Ok(refused_or_here),
        };
        let mut place = Some(self.peers.snapshots_passed.clone().try_acquire_owned().map_err(|_| {
            Status::resource_exhausted(
                "this server passes on a snapshot already, and one is the most: ask another server, or again when it is done",
            )
        })?);
        let keeps_place = move |frame: Frame<Bytes>| {
            // Before the client hears of the end, and asks for the next one.
            place.take_if(|_| frame.is_trailers());
            frame
        };
        Ok(Forwarded::Answered(response.map(|body| Body::new(body.map_frame(keeps_place)))))
    }

    /// The call as it goes to another member: with the deadline, the trace and whatever else that one has to know.
    fn addressed(&self, head: &Parts, body: Body, to: &Connection) -> Result<Request<Body>, String> {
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
        caller::say(headers, &head.extensions);
        trace::pass_on(headers);
    }

    /// As [`before`], for what comes before anything was sent: too late is certainly not done.
    async fn in_time<T>(&self, late: Duration, work: impl Future<Output = T>) -> Result<T, Status> {
        before(self.clock, late, work).await.ok_or_else(|| {
            warn!(reason = self.peers.standing.link.trouble(), "a call found no leader in time");
            EtcdError::Unhealthy.into()
        })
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

/// The body of a call that is there as a whole, and may be sent again.
fn whole(body: &Bytes) -> Body {
    Body::new(Full::new(body.clone()))
}

fn without_connection(mut response: Response<Body>) -> Response<Body> {
    OF_A_CONNECTION.iter().for_each(|name| drop(response.headers_mut().remove(name)));
    response
}

/// Why the body of a call could not be read.
fn status_of(error: Box<dyn std::error::Error + Send + Sync>) -> Status {
    match error.downcast::<Status>() {
        Ok(status) => *status,
        Err(error) if error.is::<http_body_util::LengthLimitError>() => {
            Status::resource_exhausted("grpc: received more than one message")
        }
        Err(error) => Status::from_error(error),
    }
}

/// The time that a client gives a call, of gRPC's header for it.
fn time_limit(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get("grpc-timeout")?.to_str().ok()?;
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    // At most eight digits, by gRPC's own rule.
    let number = number.parse::<u32>().ok().filter(|_| number.len() <= 8)?;
    match unit {
        "H" => Some(Duration::from_secs(u64::from(number) * 3600)),
        "M" => Some(Duration::from_secs(u64::from(number) * 60)),
        "S" => Some(Duration::from_secs(u64::from(number))),
        "m" => Some(Duration::from_millis(u64::from(number))),
        "u" => Some(Duration::from_micros(u64::from(number))),
        "n" => Some(Duration::from_nanos(u64::from(number))),
        _ => None,
    }
}

/// Where the body of one message is too large to be one.
pub(crate) const fn body_bytes_max(message_bytes_max: usize) -> usize {
    message_bytes_max.saturating_add(PREFIX_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_that_a_client_gives_is_read_as_grpc_writes_it() {
        let read = |text: &str| {
            let mut headers = HeaderMap::new();
            headers.insert("grpc-timeout", text.parse().unwrap());
            time_limit(&headers)
        };
        assert_eq!(read("2S"), Some(Duration::from_secs(2)));
        assert_eq!(read("1500m"), Some(Duration::from_millis(1500)));
        assert_eq!(read("99999999H"), Some(Duration::from_secs(99_999_999 * 3600)));
        assert_eq!(
            (read("7M"), read("3u"), read("4n")),
            (Some(Duration::from_secs(420)), Some(Duration::from_micros(3)), Some(Duration::from_nanos(4)),)
        );
        for wrong in ["", "S", "1", "-1S", "123456789S", "1x"] {
            assert_eq!(read(wrong), None, "{wrong:?}");
        }
        assert_eq!(time_limit(&HeaderMap::new()), None);
    }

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
