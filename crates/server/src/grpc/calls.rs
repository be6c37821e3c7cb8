//! Where calls are carried out: here, by whoever leads, or by the owner of the keys.

use std::sync::Arc;

use async_trait::async_trait;
use futures_util::FutureExt;
use http::{HeaderMap, Request, Response};
use tonic::body::Body;
use tonic::{Code, Status};
use tonic_health::server::HealthReporter;
use tracing::{Instrument, Span};

use super::paths::{KEEP_ALIVE, forwarded_service, is_endless, is_forwarded, is_keyed};
use super::request_body::discard;
use super::response_body::Counted;
use super::services::{Answering, Services, answered};
use super::{MESSAGE_OVERHEAD_BYTES, is_direct};
use crate::backend::Backend;
use crate::error::EtcdError;
use crate::peer::forward::{Forwarded, Forwarding, body_bytes_max};
use crate::peer::packed::ForMembers;
use crate::peer::{Peers, caller, not_leading, time_left};
use crate::trace::Traces;

/// See the module.
pub(super) struct Calls {
    backend: Arc<Backend>,
    services: Services,
}

impl Calls {
    pub(super) fn new(backend: Arc<Backend>, health: &HealthReporter) -> Calls {
        let services = Services::new(&backend, health);
        Calls { backend, services }
    }

    /// The most bytes that a message of a client may have.
    pub(super) fn message_bytes_max(&self) -> usize {
        self.backend.config.max_request_bytes.saturating_add(MESSAGE_OVERHEAD_BYTES)
    }

    /// Has a client's call carried out.
    pub(super) fn carry_out<'a>(&'a self, service: &'a str, request: Request<Body>) -> Answering<'a> {
        match &self.backend.peers {
            Some(peers)
                if wants_leader(request.headers()) && finds_no_leader(request.uri().path(), peers) =>
            {
                Box::pin(self.refuse_without_leader(request).map(Ok))
            }
            Some(peers) if is_carried_elsewhere(request.uri().path(), peers) => {
                Box::pin(self.forward(peers, service, request).map(Ok))
            }
            _ => self.services.call(service, request),
        }
    }

    async fn refuse_without_leader(&self, request: Request<Body>) -> Response<Body> {
        self.discard(request).await;
        Status::from(EtcdError::NoLeader).into_http()
    }

    /// What comes before a refusal: see [`discard`].
    pub(super) async fn discard(&self, request: Request<Body>) {
        if is_direct(request.uri().path()) {
            discard(request.into_body(), self.message_bytes_max(), self.backend.clock.clone()).await;
        }
    }

    async fn forward(&self, peers: &Peers, service: &str, request: Request<Body>) -> Response<Body> {
        match self.forwarding(peers).forward(request).await {
            Forwarded::Answered(response) | Forwarded::CarriedOut(response) => response,
            Forwarded::Here(request) => answered(self.services.call(service, request).await),
        }
    }

    fn forwarding<'a>(&'a self, peers: &'a Peers) -> Forwarding<'a> {
        Forwarding {
            sender: self.backend.sender(peers),
            here: &self.services,
            keys: &self.backend.store.keys,
            max_txn_ops: self.backend.config.max_txn_ops,
            body_bytes_max: body_bytes_max(self.message_bytes_max()),
        }
    }

    async fn forwarded(&self, peers: &Peers, request: Request<Body>) -> Response<Body> {
        let path = request.uri().path();
        let Some(service) = forwarded_service(path) else {
            return Status::unimplemented("members do not ask this of one another").into_http();
        };
        if let Some(refusal) = peers.refusal_of(path, request.headers()) {
            return refusal.into_http();
        }
        // A call that comes together with others has not kept it yet.
        let Some(_lead) = self.backend.hand_over.keep_lead() else { return not_leading().into_http() };
        match leads_owners(path, peers) {
            true => self.forwarding(peers).carry_out_or_pass_on(service, request).await,
            false => answered(self.services.call(service, request).await),
        }
    }
}

#[async_trait]
impl ForMembers for Calls {
    async fn carry_out_for_member(&self, mut request: Request<Body>) -> Response<Body> {
        let Some(peers) = &self.backend.peers else {
            return Status::unimplemented("this server has no others").into_http();
        };
        let on_behalf = caller::named(request.headers());
        request.extensions_mut().insert(on_behalf);
        time_left::hear(&mut request);
        let span = match &self.backend.traces {
            Some(_) if !is_endless(request.uri().path()) => {
                Traces::of_peer(request.uri().path(), request.headers())
            }
            _ => Span::none(),
        };
        if span.is_disabled() {
            return self.forwarded(peers, request).await;
        }
        let counted = Counted::elsewhere(self.backend.clock.clone()).traced(span.clone());
        let response = self.forwarded(peers, request).instrument(span).await;
        let code = code_of(&response);
        response.map(|body| Body::new(counted.around(body, code, None)))
    }
}

/// Whether a call is to fail where nobody leads, rather than wait: clientv3's `WithRequireLeader`.
pub(crate) fn wants_leader(headers: &HeaderMap) -> bool {
    headers.get("hasleader").is_some_and(|said| said == "true")
}

/// Whether a call has nobody to lead for it. A server that does not reach TiKV, or is held up, can still pass one on to the leader; and
/// etcd's client asks for a leader with every lease that it keeps alive.
fn finds_no_leader(path: &str, peers: &Peers) -> bool {
    let standing = &peers.standing;
    let is_passed_on = || is_forwarded(path) && !standing.leads_here() && standing.reaches_leader();
    let is_leaderless = peers.leaderless().borrow().is_so();
    is_leaderless && !is_passed_on()
}

/// The code of a call that has ended with its headers.
pub(crate) fn code_of(response: &Response<Body>) -> Option<Code> {
    response.headers().get("grpc-status").map(|status| Code::from_bytes(status.as_bytes()))
}

/// Whether a client's call may have to be carried out by another member. Also where there is one partition: it may be split, and a
/// part given away, before the call has its turn. A stream of keep-alives stays here, and what comes on it goes on.
fn is_carried_elsewhere(path: &str, peers: &Peers) -> bool {
    is_forwarded(path)
        && path != KEEP_ALIVE
        && (!peers.standing.leads_here() || (peers.spreads() && is_keyed(path)))
}

/// Whether a call that another member forwards may have to go on from here to the owner of its keys.
fn leads_owners(path: &str, peers: &Peers) -> bool {
    peers.standing.leads_here() && peers.has_owners() && is_keyed(path)
}
