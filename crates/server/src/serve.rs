use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use base::{Clock, Outbox, Shutdown, TaskKind, before, outbox};
use futures_util::FutureExt;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use socket2::{SockRef, TcpKeepalive};
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_util::task::TaskTracker;
use tonic::body::Body;
use tonic::codegen::StdError;
use tracing::{Instrument, debug, debug_span, info, warn};

use crate::clients::{Caller, Full, OBSERVER_STREAMS_MAX, Seat, Turns};
use crate::config::Config;
use crate::grpc::impatient::unless_unfinished;
use crate::grpc::{is_direct, is_grpc};
use crate::guard::{Conduct, FrameGuard};
use crate::hand_over::KeepsLead;
use crate::inline::{InlineCalls, InlineExecutor, own_task};
use crate::server::{Server, Shared};
use crate::socket::Socket;
use crate::task_turns::ConnectionTurns;
use crate::tls::{ClientName, TlsAcceptor};

/// How much a client may send on one stream before it is read: the largest usual request, so that it takes one round
/// trip. (HTTP/2 itself says 64 KiB, which makes a large put wait for the network several times.)
const STREAM_WINDOW_BYTES: u32 = 2 << 20;
/// And on one connection: some streams at a time, bounded because it is memory that a client can take up.
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// The most bytes of headers in a request.
const HEADER_LIST_BYTES_MAX: u32 = 64 << 10;
/// Calls at a time on the connection of another server: those of all its clients that last.
pub(crate) const PEER_STREAMS_MAX: u32 = 1 << 18;
/// How many calls a client may have cancelled before they were looked at, until it counts as an attack: clients that
/// lose interest in many watches at a time cancel as many calls.
const RESET_STREAMS_PENDING_MAX: usize = 4096;
/// As Go's servers do, so that the connections of machines that vanished end within minutes.
const TCP_KEEPALIVE: Duration = Duration::from_secs(15);
const TCP_KEEPALIVE_PROBES: u32 = 9;
/// Until when a connection has to have sent the preface of HTTP/2, or the head of its next request of HTTP/1.
const FIRST_WORD_TIME_MAX: Duration = Duration::from_secs(30);
/// How often a connection is looked at for a client that stands still.
const LOOK_INTERVAL: Duration = Duration::from_secs(15);
/// And for one that has nothing under way, once the server stops.
const DRAIN_LOOK_INTERVAL: Duration = Duration::from_millis(500);
/// For so long after its GOAWAY a leader waits for the calls that a client has sent before it heard of that: a quarter of what a
/// hand-over may take, and many round trips in a region.
const LATE_CALLS_TIME_MAX: Duration = Duration::from_millis(50);
/// How long to wait after a connection could not be accepted (no file descriptors, most likely).
const ACCEPT_RETRY_AFTER: Duration = Duration::from_millis(50);
/// After so many failures in a row the listener counts as lost.
const ACCEPT_FAILURES_MAX: usize = 600;
/// How long calls under way get to end once the server stops; then their connections are cut.
const DRAIN_MAX: Duration = Duration::from_secs(4);

/// Why a server stopped serving by itself.
#[derive(Debug, Error)]
pub enum ServeError {
    /// The listener takes no connections any more.
    #[error("connections can no longer be accepted: {0}")]
    Accept(#[source] io::Error),
}

/// Where clients connect, or other servers of the store. Clones share the socket.
#[derive(Clone)]
pub struct Listener {
    /// The socket, which listens.
    pub socket: Arc<Socket>,
    /// Makes TLS connections of its connections; without it they are in the clear.
    pub tls: Option<TlsAcceptor>,
    /// What is served there.
    pub serves: Serves,
}

/// What is served on a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Serves {
    /// The API by gRPC, and everything by HTTP.
    Everything,
    /// `/metrics`, `/health`, `/livez`, `/readyz`, `/debug/state` and `/ui` by HTTP, and nothing else: it can be open to who must
    /// not reach the keys, but may know what they begin with.
    Observation,
    /// What the other servers of the store ask, and nothing that clients do. What is asked once the server stops is
    /// turned away, so that it is asked of the next leader.
    Peers,
}

impl Server {
    /// Serves gRPC and HTTP on `listener` until `shutdown`. Then no connection is accepted any more, streams that
    /// clients hold open end with Unavailable, calls under way are finished (at most 4 seconds long), and this
    /// returns.
    pub async fn serve(&self, listener: Listener, shutdown: Shutdown) -> Result<(), ServeError> {
        let connections = TaskTracker::new();
        // Given only when the draining has taken too long.
        let cut = Shutdown::new();
        let accepted = self.accept(listener, &shutdown, &connections, &cut).await;
        let clock = &self.shared.backend.clock;
        self.shared.grpc.stop().await;
        self.shared.backend.stopping.begin();
        connections.close();
        if before(clock.as_ref(), clock.now() + DRAIN_MAX, connections.wait()).await.is_none() {
            warn!(connections = connections.len(), "cutting connections that have not ended");
            cut.begin();
            connections.wait().await;
        }
        accepted
    }

    /// A place for a connection. Members take none: no client can keep them out.
    fn seat(&self, serves: Serves, address: IpAddr) -> Result<Option<Seat>, Full> {
        match serves {
            Serves::Everything => self.shared.clients.connect(address).map(Some),
            Serves::Observation => self.shared.clients.observe(address).map(Some),
            Serves::Peers => Ok(None),
        }
    }

    async fn accept(
        &self,
        listener: Listener,
        shutdown: &Shutdown,
        connections: &TaskTracker,
        cut: &Shutdown,
    ) -> Result<(), ServeError> {
        let clock = &self.shared.backend.clock;
        let (mut failures, mut refused) = (0, 0_u64);
        // What a member asks too late it asks of the next leader.
        let lead =
            self.shared.backend.hand_over.keep_lead().filter(|_| listener.serves == Serves::Everything);
        loop {
            let accepted = match shutdown.or(listener.socket.accept()).await {
                Ok(accepted) => accepted,
                Err(_) => return Ok(()),
            };
            match accepted {
                Ok((stream, peer)) => {
                    failures = 0;
                    let seat = match self.seat(listener.serves, peer.ip()) {
                        Ok(seat) => seat,
                        Err(full) => {
                            self.shared.backend.metrics.clients.refused_connections.inc();
                            refused += 1;
                            // Seldom: somebody may come again at once.
                            if refused.is_power_of_two() {
                                warn!(%peer, refused, reason = %full, "a connection was refused");
                            }
                            continue;
                        }
                    };
                    tune(&stream, listener.serves);
                    let (shared, lead) = (self.shared.clone(), lead.clone());
                    let (serves, turns) = (listener.serves, task_turns(&shared, listener.serves));
                    let connection = Connection { shared, serves, peer, seat, lead, turns: turns.clone() };
                    let work = connection.run(stream, listener.tls.clone(), shutdown.child(), cut.child());
                    let token = connections.token();
                    let place = (serves == Serves::Observation).then(|| self.shared.observers.enter());
                    let turns = turns.filter(|_| serves == Serves::Everything);
                    let clock = clock.clone();
                    self.shared.supervisor.spawn("connection", TaskKind::Request, async move {
                        // Else the task would take room for it once for each of them.
                        let work = pin!(work);
                        match (place, turns) {
                            (Some(place), _) => place.hold(work).await,
                            (None, Some(turns)) => turns.run_connection(clock, work).await,
                            (None, None) => work.await,
                        }
                        drop(token);
                    });
                }
                // The client has gone again; the next one may be there.
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    failures += 1;
                    warn!(%error, "a connection could not be accepted");
                    if failures >= ACCEPT_FAILURES_MAX {
                        return Err(ServeError::Accept(error));
                    }
                    let _ = shutdown.or(clock.sleep(ACCEPT_RETRY_AFTER)).await;
                }
            }
        }
    }
}

/// None where there is no lease to lose.
fn task_turns(shared: &Shared, serves: Serves) -> Option<Arc<ConnectionTurns>> {
    let peers = shared.backend.peers.as_ref()?;
    Some(ConnectionTurns::new(peers.task_turns.clone(), serves == Serves::Everything))
}

/// A client's connection.
struct Connection {
    shared: Arc<Shared>,
    serves: Serves,
    peer: SocketAddr,
    /// Among the clients; members have none.
    seat: Option<Seat>,
    /// For the calls of a client that are on their way when the server stops.
    lead: Option<KeepsLead>,
    turns: Option<Arc<ConnectionTurns>>,
}

impl Connection {
    async fn run(self, stream: TcpStream, tls: Option<TlsAcceptor>, shutdown: Shutdown, cut: Shutdown) {
        let Some(tls) = tls else { return self.serve(stream, None, shutdown, cut).await };
        match shutdown.or(tls.accept(stream, self.peer.ip())).await {
            Ok(Ok(accepted)) => self.serve(accepted.stream, accepted.client, shutdown, cut).await,
            Ok(Err(error)) => tls.log(self.peer, &error),
            Err(_) => {}
        }
    }

    async fn serve<S>(self, stream: S, name: Option<ClientName>, shutdown: Shutdown, cut: Shutdown)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let Connection { shared, serves, peer, seat, lead, turns } = self;
        let (executor, mut calls) = InlineCalls::new(shared.backend.clock.clone(), turns.clone());
        let builder = connection_builder(&shared.backend.config, serves, executor);
        let (clock, metrics) = (shared.backend.clock.clone(), shared.backend.metrics.clone());
        // Servers may ask one another as often as they like.
        let guarded = (serves != Serves::Peers).then(|| calls_max(&shared.backend.config, serves));
        let caller = seat.map(|seat| Caller::new(seat, name));
        let calling = caller.clone();
        let turns_of_peer = caller.is_none().then(Arc::<Turns>::default);
        let service = service_fn(move |mut request: hyper::Request<Incoming>| {
            if let Some(turns) = &turns {
                turns.hear(request.uri().path());
            }
            if let Some(turns) = &turns_of_peer {
                request.extensions_mut().insert(turns.clone());
            }
            let (kept, shared) = (shared.grpc.keep_lead_for(&request), shared.clone());
            let heard = calling.as_ref().map(|caller| {
                request.extensions_mut().insert(caller.clone());
                caller.hear_call()
            });
            // Boxed: HTTP/2 moves the future of a call several times before it runs.
            Box::pin(async move {
                if !is_direct(request.uri().path()) {
                    own_task().await;
                }
                drop(heard);
                let Ok(_lead) = kept else { return Err(Box::pin(shared.grpc.turn_away(request)).await) };
                unless_unfinished(answer(&shared, request, serves, peer).await)
            })
        });
        let mut goodbye = shutdown.child();
        let conduct = Conduct::new(goodbye.clone());
        let stream = FrameGuard::new(stream, clock.clone(), conduct.clone(), guarded);
        let (stream, mut outbox) = outbox(stream);
        let connection = builder.serve_connection(TokioIo::new(stream), service);
        tokio::pin!(connection);
        let mut next_look = clock.now() + LOOK_INTERVAL;
        let is_busy = || caller.as_ref().is_none_or(|caller| caller.is_busy());
        let cut_off = |reason: &str| {
            metrics.clients.cut_connections.inc();
            let name = caller.as_ref().and_then(|caller| caller.name.as_ref()).map(ClientName::as_str);
            info!(%peer, name, reason, "cutting off a client");
        };
        let failed = |error: StdError| match conduct.offence() {
            Some(offence) => cut_off(offence),
            None if !conduct.has_spoken() && error.downcast_ref().is_some_and(hyper::Error::is_timeout) => {
                cut_off("it has said nothing");
            }
            // Usually a client that did not say goodbye.
            None => debug!(%peer, error, "a connection ended"),
        };
        loop {
            tokio::select! {
                ended = drive(connection.as_mut(), &mut calls, &mut outbox, is_busy) => return ended.unwrap_or_else(failed),
                () = goodbye.begun() => {
                    if shutdown.has_begun() {
                        break;
                    }
                    // What is under way goes on, for as long as it likes.
                    connection.as_mut().graceful_shutdown();
                    goodbye = shutdown.clone();
                }
                () = cut.begun() => return,
                () = clock.sleep_until(next_look) => {
                    let now = clock.now();
                    next_look = now + LOOK_INTERVAL;
                    if caller.as_ref().is_some_and(|caller| caller.stalls.are_there(now)) {
                        return cut_off("it takes no answers");
                    }
                }
            }
        }
        // The time runs from before the client hears of it.
        let said_at = clock.now();
        // Says GOAWAY: calls under way are finished, new ones go elsewhere.
        connection.as_mut().graceful_shutdown();
        tokio::select! {
            // A call that has arrived is read before it is looked for: else it would be cut off.
            biased;
            () = cut.begun() => {}
            ended = drive(connection.as_mut(), &mut calls, &mut outbox, is_busy) => ended.unwrap_or_else(failed),
            () = until_idle(caller.as_deref(), lead, clock.as_ref(), said_at) => {
                conduct.dismiss();
                // This flushes, and does not wait for a client that takes nothing.
                let _ = outbox.drive(pin!(std::future::ready(io::Result::Ok(()))), || false).await;
            }
        }
    }
}

/// Lets a connection work, with the calls that are inline, until it ends. Cancel-safe.
async fn drive(
    connection: Pin<&mut impl Future<Output = Result<(), StdError>>>,
    calls: &mut InlineCalls,
    outbox: &mut Outbox<impl AsyncWrite + Unpin>,
    is_busy: impl Fn() -> bool,
) -> Result<(), StdError> {
    outbox.drive(pin!(calls.run_with(connection)), is_busy).await
}

/// Waits until a client has nothing under way, and had nothing a look before: the end of an answer is on its way for a moment after
/// it counts as taken. The HTTP/2 library would wait until the client has answered the goodbye, which it may never do.
///
/// The `lead` does not wait so long.
async fn until_idle(caller: Option<&Caller>, lead: Option<KeepsLead>, clock: &dyn Clock, said_at: Duration) {
    // Members answer, and finish what they have forwarded.
    let Some(caller) = caller else { return std::future::pending().await };
    let (mut was_idle, mut next_look) = (caller.is_idle(), said_at + DRAIN_LOOK_INTERVAL);
    clock.sleep_until(said_at + LATE_CALLS_TIME_MAX).await;
    drop(lead);
    loop {
        clock.sleep_until(next_look).await;
        let is_idle = caller.is_idle();
        if was_idle && is_idle {
            return;
        }
        was_idle = is_idle;
        next_look = clock.now() + DRAIN_LOOK_INTERVAL;
    }
}

fn answer(
    shared: &Shared,
    request: hyper::Request<Incoming>,
    serves: Serves,
    peer: SocketAddr,
) -> impl Future<Output = hyper::Response<Body>> {
    let span = debug_span!("request", method = %request.uri().path(), %peer);
    // The others in boxes: else each call of a client would take room for them.
    let answering = span.in_scope(|| match serves {
        Serves::Everything if is_grpc(&request) => shared.grpc.call(request).left_future(),
        Serves::Everything => async move { shared.http.answer(&request).await }.boxed().right_future(),
        Serves::Observation => async move { shared.http.observe(&request).await }.boxed().right_future(),
        // Whatever comes there is answered as gRPC, but for the question who is there.
        Serves::Peers => shared.grpc.call_of_peer(request).boxed().right_future(),
    });
    answering.instrument(span)
}

/// Calls at a time on a connection.
fn streams_max(config: &Config, serves: Serves) -> u32 {
    match serves {
        Serves::Everything => config.client_limits.streams_per_connection_max,
        Serves::Observation => OBSERVER_STREAMS_MAX,
        // How many clients another server has is its own business, which it bounds.
        Serves::Peers => PEER_STREAMS_MAX,
    }
}

/// Those of them that are not refused: etcd's default for streams is no bound.
fn calls_max(config: &Config, serves: Serves) -> u32 {
    let of_client = u32::try_from(config.client_limits.calls_per_client_max).unwrap_or(u32::MAX);
    streams_max(config, serves).min(of_client)
}

fn connection_builder(config: &Config, serves: Serves, executor: InlineExecutor) -> Builder<InlineExecutor> {
    let (keepalive, answered_within) = match serves {
        Serves::Peers => config.peer_keepalive,
        Serves::Everything | Serves::Observation => (config.keepalive_interval, config.keepalive_timeout),
    };
    let mut builder = Builder::new(executor);
    // Every connection counts as one of HTTP/1 until it has sent the preface of HTTP/2.
    builder.http1().timer(TokioTimer::new()).header_read_timeout(FIRST_WORD_TIME_MAX);
    builder
        .http2()
        .timer(TokioTimer::new())
        // As Go's gRPC: nobody reads it, and each call would pay for it.
        .auto_date_header(false)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_concurrent_streams(streams_max(config, serves))
        .max_header_list_size(HEADER_LIST_BYTES_MAX)
        .max_pending_accept_reset_streams(RESET_STREAMS_PENDING_MAX)
        // How often clients may ask whether the connection lives is the `FrameGuard`'s business.
        .keep_alive_interval(keepalive)
        .keep_alive_timeout(answered_within);
    if serves == Serves::Peers {
        // Each frame counts that comes for a call which was turned away unread, for as long as the connection lasts.
        builder.http2().max_local_error_reset_streams(None);
        // Whatever its clients cancel while this server is held up.
        builder.http2().max_pending_accept_reset_streams(PEER_STREAMS_MAX as usize);
    }
    builder
}

fn tune(stream: &TcpStream, serves: Serves) {
    if serves == Serves::Peers {
        fleet::bound_unsent(stream);
    }
    let keepalive = TcpKeepalive::new()
        .with_time(TCP_KEEPALIVE)
        .with_interval(TCP_KEEPALIVE)
        .with_retries(TCP_KEEPALIVE_PROBES);
    let tuned = stream.set_nodelay(true).and_then(|()| SockRef::from(stream).set_tcp_keepalive(&keepalive));
    if let Err(error) = tuned {
        debug!(%error, "a connection could not be tuned");
    }
}

#[cfg(test)]
pub(crate) mod tests;
