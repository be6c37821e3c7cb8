//! gRPC calls on their way to the services and back: found, limited, counted, and ended when the server stops.

mod calls;
mod direct;
pub(crate) mod impatient;
pub(crate) mod message;
pub(crate) mod paths;
mod pieces;
mod request_body;
mod response_body;
mod services;
pub(crate) mod timeout;
mod watch_body;

use std::future::ready;
use std::sync::Arc;

use base::Cancelled;
use futures_util::FutureExt;
use futures_util::future::OptionFuture;
use http::{HeaderMap, Request, Response, Version, header};
use http_body::Body as HttpBody;
use tonic::body::Body;
use tonic::{Code, Status};
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;
use tracing::{Instrument, Span};

use crate::backend::Backend;
use crate::clients::{Caller, head_bytes};
use crate::hand_over::KeepsLead;
use crate::metrics::Metrics;
use crate::peer::packed::ForMembers;
use crate::peer::remote::MESSAGE_BYTES_MAX;
use crate::peer::service::PeerService;
use calls::Calls;
pub(crate) use calls::{code_of, wants_leader};
pub(crate) use direct::is_direct;
use impatient::Impatient;
use paths::{CARRY_OUT, OWN, ends_at_stop, is_endless, is_forwarded};
pub(crate) use pieces::{Offered, Pieces};
pub(crate) use request_body::RequestBody;
use request_body::discard;
use response_body::Counted;
use services::answered;

/// A message may be so much larger than the largest request, as in etcd: then the client hears that its request is
/// too large from the service, in the words that it knows.
const MESSAGE_OVERHEAD_BYTES: usize = 512 << 10;

/// Everything that is reached by gRPC.
pub(crate) struct Grpc {
    backend: Arc<Backend>,
    health: HealthReporter,
    calls: Arc<Calls>,
    peer: Option<PeerService>,
}

impl Grpc {
    pub(crate) fn new(backend: &Arc<Backend>) -> Grpc {
        let health = HealthReporter::new();
        let calls = Arc::new(Calls::new(backend.clone(), &health));
        let peer = backend.peers.clone().map(|peers| PeerService::new(backend.clone(), peers, calls.clone()));
        Grpc { backend: backend.clone(), health, calls, peer }
    }

    /// Tells whoever watches the health that the server stops.
    pub(crate) async fn stop(&self) {
        self.health.set_service_status("", ServingStatus::NotServing).await;
    }

    /// Keeps the lead for a call that needs it. Fails once that is given up: the call has to be [turned away](Grpc::turn_away).
    pub(crate) fn keep_lead_for<B>(&self, request: &Request<B>) -> Result<Option<KeepsLead>, Cancelled> {
        if !self.has_successors() || !is_grpc(request) {
            return Ok(None);
        }
        let lead = self.backend.hand_over.keep_lead().ok_or(Cancelled)?;
        Ok(is_forwarded(request.uri().path()).then_some(lead))
    }

    /// HTTP/2's word for a call that was not begun. Go's gRPC sends it to another server by itself, once, if it has at most 256 KiB.
    pub(crate) async fn turn_away(&self, request: Request<hyper::body::Incoming>) -> h2::Error {
        self.calls.discard(request.map(Body::new)).await;
        h2::Reason::REFUSED_STREAM.into()
    }

    /// Answers a call; every call has an answer.
    ///
    /// It begins at once, so that the future has no room for the request: hundreds wait at a time, and should fit into the processor's
    /// cache together.
    pub(crate) fn call<B>(&self, request: Request<B>) -> impl Future<Output = Response<Body>>
    where
        B: HttpBody<Data = bytes::Bytes> + Send + Unpin + 'static,
        B::Error: Into<tonic::codegen::StdError> + Send,
    {
        let Backend { metrics, clock, stopping, .. } = self.backend.as_ref();
        let path = request.uri().path();
        let Some(method) = metrics.grpc.method(path) else {
            return ready(brief(self.unknown(path)).into_http()).boxed().left_future();
        };
        let counted = Counted::begin(method.clone(), metrics.grpc.sent_bytes.clone(), clock.clone());
        let span = match &self.backend.traces {
            Some(traces) if !method.is_endless => traces.of_client(path, request.headers()),
            _ => Span::none(),
        };
        let counted = counted.traced(span.clone());
        let client = request.extensions().get::<Arc<Caller>>();
        let message_bytes_max = self.calls.message_bytes_max();
        let call = match client.map(|caller| caller.begin_call(head_bytes(&request))).transpose() {
            Ok(call) => call,
            Err(status) => {
                let refusal = refuse(counted, metrics, status);
                let place = client.filter(|_| is_direct(path)).and_then(|caller| caller.begin_discard());
                let unread = place.map(|place| {
                    discard(request.into_body(), message_bytes_max, clock.clone()).map(|()| place)
                });
                return OptionFuture::from(unread).map(|_| refusal).boxed().left_future();
            }
        };
        let received = metrics.grpc.received_bytes.clone();
        let of_client = call.clone().map(|call| (call, clock.clone()));
        let request =
            self.read_along(request, |body| RequestBody::new(body, message_bytes_max, received, of_client));
        let change = method.is_change.then(|| metrics.change_begun());
        let answer = move |mut response: Response<Body>| {
            if let Some(change) = change {
                change.answered(response.headers());
            }
            let code = code_of(&response);
            let unsupported =
                (code == Some(Code::Unimplemented)).then(|| Status::from_header_map(response.headers()));
            if let Some(status) = unsupported.flatten() {
                response = brief(status).into_http();
            }
            let stopping = method.is_endless.then(|| stopping.clone());
            let offered = call.map(|call| Offered::new(call, response.body(), clock.clone()));
            response.map(|body| Body::new(Pieces::new(counted.around(body, code, stopping), offered)))
        };
        self.calls
            .carry_out(&method.service, request)
            .instrument(span)
            .map(answered)
            .map(answer)
            .right_future()
    }

    /// Answers a call on the members' own port: of their own protocol, or one that a client made elsewhere and that this
    /// process has to carry out itself.
    pub(crate) async fn call_of_peer<B>(&self, request: Request<B>) -> Response<Body>
    where
        B: HttpBody<Data = bytes::Bytes> + Send + Unpin + 'static,
        B::Error: Into<tonic::codegen::StdError> + Send,
    {
        let path = request.uri().path();
        let Some(peer) = &self.peer else { return self.unknown(path).into_http() };
        if let ("/", Some(peers)) = (path, &self.backend.peers) {
            let mut answer = Response::new(Body::empty());
            *answer.headers_mut() = fleet::introduction(peers.cluster_id, &peers.own.name);
            return answer;
        }
        let ends_at_stop = ends_at_stop(path);
        // Both carry many calls, or what came of them.
        let is_of_many = [OWN, CARRY_OUT].contains(&path);
        let is_own = path.starts_with("/orlop.peer.v1.Peer/");
        let message_bytes_max = if is_of_many { MESSAGE_BYTES_MAX } else { self.calls.message_bytes_max() };
        let uncounted = prometheus_client::metrics::counter::Counter::default();
        let request =
            self.read_along(request, |body| RequestBody::new(body, message_bytes_max, uncounted, None));
        let response = match is_own {
            true => peer.call(request).await,
            false => self.calls.carry_out_for_member(request).await,
        };
        if !ends_at_stop {
            return response;
        }
        let Backend { clock, stopping, .. } = self.backend.as_ref();
        let (counted, code) = (Counted::elsewhere(clock.clone()), code_of(&response));
        response.map(|body| Body::new(counted.around(body, code, Some(stopping.clone()))))
    }

    /// The request with a body that keeps it within its limits.
    fn read_along<B>(&self, request: Request<B>, limited: impl FnOnce(B) -> RequestBody<B>) -> Request<Body>
    where
        B: HttpBody<Data = bytes::Bytes> + Send + Unpin + 'static,
        B::Error: Into<tonic::codegen::StdError>,
    {
        let path = request.uri().path();
        let keeps_lead = self.has_successors() && is_forwarded(path) && !is_endless(path);
        let is_direct = is_direct(path);
        request.map(|body| {
            let body = if is_direct { limited(body).of_one_message() } else { limited(body) };
            if keeps_lead { Body::new(Impatient::new(body, self.backend.clone())) } else { Body::new(body) }
        })
    }

    /// Whether others may wait for the lead.
    fn has_successors(&self) -> bool {
        self.backend.store.system.leader_lease().is_some()
    }

    /// Go's words for what is not there.
    fn unknown(&self, path: &str) -> Status {
        match path.trim_start_matches('/').split_once('/') {
            Some((service, method)) if self.backend.metrics.grpc.has_service(service) => {
                Status::unimplemented(format!("unknown method {method} for service {service}"))
            }
            Some((service, _)) => Status::unimplemented(format!("unknown service {service}")),
            None => Status::unimplemented(format!("malformed method name: {path:?}")),
        }
    }
}

/// What a refusal may repeat of a path or a header, with its own words.
const REFUSAL_CHARS_MAX: usize = 256;

/// Without all that the client has said: nobody counts headers that wait to be taken.
fn brief(status: Status) -> Status {
    let message = String::from_iter(status.message().chars().take(REFUSAL_CHARS_MAX));
    Status::with_metadata(status.code(), message, status.metadata().clone())
}

/// Answers a call that the client has no room for.
fn refuse(counted: Counted, metrics: &Metrics, status: Status) -> Response<Body> {
    metrics.clients.refused_calls.inc();
    let code = status.code();
    status.into_http().map(|body| Body::new(counted.around(body, Some(code), None)))
}

/// Whether a request is a gRPC call, as etcd tells it apart.
pub(crate) fn is_grpc<B>(request: &Request<B>) -> bool {
    let says_so = |headers: &HeaderMap| {
        headers.get(header::CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
    };
    request.version() == Version::HTTP_2 && says_so(request.headers())
}
