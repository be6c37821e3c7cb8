//! Calls that are carried out by whoever leads, or owns their keys.
//!
//! A call that may have reached the leader is never sent again (`docs/protocol.md`, R27): it is answered as one whose
//! outcome is unknown. One that certainly did not reach it, or that it did not look at, waits for the next leader. Only
//! [keep-alives](renewals) may be sent twice.

mod keyed;
mod onward;
mod renewals;
mod room;
mod sender;
mod snapshot;
mod tries;

use std::pin::pin;
use std::time::Duration;

use async_trait::async_trait;
use base::before;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{Full, Limited};
use partition::UserKeys;
use proto::codec::PREFIX_BYTES;
use tonic::Status;
use tonic::body::Body;
use tracing::{Instrument, warn};

use super::{Route, answers};
use crate::error::EtcdError;
use crate::grpc::message::gathered;
use crate::grpc::paths::{SNAPSHOT, forwarded_service, is_keyed};
use crate::inline::own_task;
use crate::trace;
use keyed::Keyed;
pub(crate) use room::{Backlog, Room, Share};
pub(super) use room::{FORWARDED_MAX, Taken};
pub(crate) use sender::Sender;
pub(super) use snapshot::Snapshots;
use tries::Tries;

/// Carries calls out in this process.
#[async_trait]
pub(crate) trait CarriesOut: Send + Sync {
    /// Answers a call of a service.
    async fn carry_out(&self, service: &str, request: Request<Body>) -> Response<Body>;
}

/// A call on its way to whoever leads, or owns the keys that it is about.
pub(crate) struct Forwarding<'a> {
    pub(crate) sender: Sender<'a>,
    /// Who carries it out if that has to be here.
    pub(crate) here: &'a dyn CarriesOut,
    pub(crate) keys: &'a UserKeys,
    /// The most operations that a transaction may have.
    pub(crate) max_txn_ops: usize,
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
            SNAPSHOT => Box::pin(self.pass_snapshot(request).instrument(trace::forward())).await,
            _ => self.send_buffered(request).await,
        };
        if !matches!(done, Ok(Forwarded::CarriedOut(_) | Forwarded::Here(_))) {
            self.sender.count(done.as_ref().map(drop));
        }
        done.unwrap_or_else(|status| Forwarded::Answered(status.into_http()))
    }

    /// The whole body of a call with one message, so that it can be sent again. The client may take its time, as it may with
    /// a server that leads.
    async fn buffered(&self, body: Body) -> Result<Bytes, Status> {
        gathered(Limited::new(body, self.body_bytes_max)).await.map_err(status_of)
    }

    async fn send_buffered(&self, request: Request<Body>) -> Result<Forwarded, Status> {
        let (head, body) = request.into_parts();
        let body = self.buffered(body).await?;
        let Sender { peers, clock, .. } = self.sender;
        let late = self.sender.deadline(&head.headers, &head.extensions);
        let _counted = peers.backlog.count(body.len());
        let mut tries = Tries::new(&peers.standing, &peers.owners, clock);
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
                None => self.in_time(late, pin!(peers.standing.route(None))).await?,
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
                Route::There(connection) => (
                    self.sender.send(&head, &body, brings_little, (&connection, late)).await?,
                    Forwarded::Answered,
                ),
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
            false => self.sender.peers.owners.connection(place).map(Route::There),
        }
    }

    /// As [`before`], for what comes before anything was sent: too late is certainly not done.
    async fn in_time<T>(&self, late: Duration, work: impl Future<Output = T>) -> Result<T, Status> {
        before(self.sender.clock, late, work).await.ok_or_else(|| {
            let reason =
                Some(self.sender.peers.standing.link.trouble()).filter(|trouble| !trouble.is_empty());
            warn!(reason, "a call found no leader in time");
            EtcdError::Unhealthy.into()
        })
    }
}

/// The body of a call that is there as a whole, and may be sent again.
fn whole(body: &Bytes) -> Body {
    Body::new(Full::new(body.clone()))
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

/// Where the body of one message is too large to be one.
pub(crate) const fn body_bytes_max(message_bytes_max: usize) -> usize {
    message_bytes_max.saturating_add(PREFIX_BYTES)
}
