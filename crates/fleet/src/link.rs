//! The connection to whoever leads.

mod dial;
mod introduction;
mod resolver;
mod url;

use std::fmt::{self, Display, Formatter};
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use async_trait::async_trait;
use base::{Clock, OthersFirst, Shutdown, Supervisor, TaskKind, before};
use bytes::Bytes;
use http::{Request, Response};
use http_body::Body;
use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tracing::{debug, info, warn};

pub use dial::bound_unsent;
use introduction::Met;
pub use introduction::{CLUSTER_HEADER, introduction};
use resolver::LOOK_UP_PATIENCE;
pub use resolver::Resolver;
pub use url::{PeerUrl, PeerUrlError};

/// How long a connection may take to come about, once the addresses are known.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(1);
/// The pause between two tries to connect: doubled each time, up to the maximum. A leader that is started again listens
/// within less.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// How much a leader may send on one stream before it is read: a batch of usual size.
const STREAM_WINDOW_BYTES: u32 = 8 << 20;
/// And on the connection.
const CONNECTION_WINDOW_BYTES: u32 = 32 << 20;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Somebody to be connected with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Its name, for people.
    pub name: String,
    /// The term at which it leads; 0 for one that is connected with whether it leads or not.
    pub term: u64,
    /// Where it listens, as it says itself.
    pub url: String,
}

impl Display for Peer {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Peer { name, term, url } = self;
        let what = if *term == 0 { "the server" } else { "the leader" };
        write!(f, "{what} {name} at {url}")
    }
}

/// What a link needs from outside.
#[derive(Clone)]
pub struct LinkSettings {
    /// The store that this process serves.
    pub cluster_id: u64,
    /// What pauses go by.
    pub clock: Arc<dyn Clock>,
    /// Who runs the connections.
    pub supervisor: Supervisor,
    /// How often a peer is asked for a sign of life, and how long it has to give one: a connection to a machine that has
    /// gone is given up after both.
    pub keepalive: Duration,
    /// One for all links of a process: who leads next has mostly been connected with before.
    pub resolver: Resolver,
    /// Makes connections to `https://` URLs secure; without it there are none.
    pub secure: Option<Arc<dyn Secure>>,
}

impl LinkSettings {
    /// In the clear, and with the system's resolver, which knows no address yet.
    pub fn new(
        cluster_id: u64,
        clock: Arc<dyn Clock>,
        supervisor: Supervisor,
        keepalive: Duration,
    ) -> LinkSettings {
        LinkSettings { cluster_id, clock, supervisor, keepalive, resolver: Resolver::default(), secure: None }
    }
}

/// A connection's bytes.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// Makes connections secure.
#[async_trait]
pub trait Secure: Send + Sync + 'static {
    /// The connection with the peer at `host`, once both have shown who they are; the error says what is wrong with
    /// either.
    async fn secure(&self, stream: TcpStream, host: &str) -> Result<Box<dyn Stream>, String>;
}

/// A connection to the leader, as far as there is one. Cheap to clone.
pub struct Link<B, S = ()> {
    state: watch::Receiver<State<B, S>>,
}

struct State<B, S> {
    connection: Option<Connection<B, S>>,
    /// Why there is none.
    trouble: String,
    /// It is because a server of another store answers where the leader should be.
    is_stranger: bool,
}

/// A connection to one leader. Cheap to clone; what was sent over it is carried on also when the leader changes.
pub struct Connection<B, S = ()> {
    /// Different for each connection of a link.
    pub id: u64,
    /// Who is at the other end.
    pub peer: Arc<Peer>,
    /// What those who use the connection keep with it: the default of a new one, gone with the last handle.
    pub shared: Arc<S>,
    origin: PeerUrl,
    sender: SendRequest<B>,
}

/// A request has no answer.
#[derive(Debug, Error)]
pub enum Unsent {
    /// It certainly did not reach the peer, or the peer certainly did not look at it.
    #[error("not sent: {0}")]
    Certainly(String),
    /// It may have reached the peer, and have been carried out.
    #[error("sent, and not answered: {0}")]
    Perhaps(String),
}

/// What keeps a link up: [`LinkDriver::run`].
pub struct LinkDriver<B, S = ()> {
    settings: LinkSettings,
    state: watch::Sender<State<B, S>>,
    connections: u64,
}

/// A link, which has no connection until its driver runs.
pub fn link<B, S>(settings: LinkSettings) -> (Link<B, S>, LinkDriver<B, S>) {
    let nobody =
        State { connection: None, trouble: "nobody is known to lead".to_owned(), is_stranger: false };
    let (sender, state) = watch::channel(nobody);
    (Link { state }, LinkDriver { settings, state: sender, connections: 0 })
}

impl<B, S> Clone for Link<B, S> {
    fn clone(&self) -> Link<B, S> {
        Link { state: self.state.clone() }
    }
}

impl<B, S> Clone for Connection<B, S> {
    fn clone(&self) -> Connection<B, S> {
        Connection {
            id: self.id,
            peer: self.peer.clone(),
            shared: self.shared.clone(),
            origin: self.origin.clone(),
            sender: self.sender.clone(),
        }
    }
}

impl<B, S> Link<B, S> {
    /// The connection, if there is one now.
    pub fn connection(&self) -> Option<Connection<B, S>> {
        self.state.borrow().connection.clone().filter(|connection| !connection.sender.is_closed())
    }

    /// Why there is none, for people.
    pub fn trouble(&self) -> String {
        self.state.borrow().trouble.clone()
    }

    /// [Why there is none](Link::trouble), if at the last try a server of another store answered where the leader should be.
    pub fn stranger(&self) -> Option<String> {
        let state = self.state.borrow();
        state.is_stranger.then(|| state.trouble.clone())
    }

    /// Completes when [`Link::connection`] is another one than the last time, or none. Never when the driver has ended.
    /// Cancel-safe.
    pub async fn changed(&mut self) {
        if self.state.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

impl<B, S> Connection<B, S>
where
    B: Body<Data = Bytes> + Send + Unpin + 'static,
    B::Error: Into<BoxError>,
{
    /// Where requests over this connection go to: scheme and authority.
    pub fn origin(&self) -> &PeerUrl {
        &self.origin
    }

    /// Sends a request, whose URI has to begin with [`Connection::origin`]. An error says whether the peer can have seen
    /// it. A future that is dropped takes the request back, if the peer has not seen it yet.
    pub async fn send(&self, request: Request<B>) -> Result<Response<Incoming>, Unsent> {
        let mut sender = self.sender.clone();
        if let Err(error) = sender.ready().await {
            return Err(Unsent::Certainly(reasons(&error)));
        }
        sender.try_send_request(request).await.map_err(|error| {
            let never_written = error.message().is_some();
            match never_written || was_turned_away(error.error()) {
                true => Unsent::Certainly(reasons(error.error())),
                false => Unsent::Perhaps(reasons(error.error())),
            }
        })
    }
}

/// Whether the peer says itself that it has not looked at the request: it refused the stream, or said goodbye and named
/// a last stream before it. (The HTTP/2 library reports a goodbye at those streams alone; the others end with the end of
/// the connection.)
fn was_turned_away(error: &hyper::Error) -> bool {
    let mut source = std::error::Error::source(error);
    while let Some(error) = source {
        if let Some(error) = error.downcast_ref::<h2::Error>() {
            let refused = error.is_reset() && error.reason() == Some(h2::Reason::REFUSED_STREAM);
            return error.is_remote() && (refused || error.is_go_away());
        }
        source = error.source();
    }
    false
}

/// An error with what is behind it: the outermost says little.
fn reasons(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        text.push_str(": ");
        text.push_str(&error.to_string());
        source = error.source();
    }
    text
}

/// In TLS 1.3 a client's handshake is over before its certificate is looked at: that it was refused shows at its first request, as
/// an alert whose name may say nothing of certificates.
fn with_advice(reason: String) -> String {
    match reason.contains("received fatal alert") {
        true => format!(
            "it has refused this server's certificate ({reason}): its --peer-trusted-ca-file must have the authority"
        ),
        false => reason,
    }
}

impl<B, S> LinkDriver<B, S>
where
    B: Body<Data = Bytes> + Default + Send + Unpin + 'static,
    B::Error: Into<BoxError>,
    S: Default,
{
    /// Stays connected with the newest of `peers`, until `shutdown`. `None` is nobody, or this process itself. A connection
    /// that is there at the end is kept as long as it lasts, or a handle of the link.
    pub async fn run(mut self, mut peers: watch::Receiver<Option<Peer>>, shutdown: Shutdown) {
        let mut pause = PAUSE_MIN;
        while !shutdown.has_begun() {
            let peer = peers.borrow_and_update().clone();
            let attempt = async {
                match &peer {
                    None => {
                        self.lost("nobody else is known to lead");
                        std::future::pending().await
                    }
                    Some(peer) => self.connect_and_wait(peer, pause).await,
                }
            };
            tokio::select! {
                biased;
                () = shutdown.begun() => {}
                changed = peers.changed() => match changed {
                    Ok(()) => pause = PAUSE_MIN,
                    Err(_) => break,
                },
                was_connected = attempt => {
                    pause = if was_connected { PAUSE_MIN } else { (pause * 2).min(PAUSE_MAX) };
                }
            }
        }
        // The connection stays as it is, for what clients of this process still have under way.
    }

    /// Connects, and waits until the connection has ended, or for a pause. Returns whether there was a connection.
    async fn connect_and_wait(&mut self, peer: &Peer, pause: Duration) -> bool {
        let clock = self.settings.clock.clone();
        // A leader that was replaced may not know that, and hold up what it is sent.
        if self.state.borrow().connection.as_ref().is_some_and(|old| *old.peer != *peer) {
            self.lost(&format!("{peer} is not connected with yet"));
        }
        let Some(Connected { origin, sender, mut end, .. }) = self.reach(peer).await else {
            clock.sleep(pause).await;
            return false;
        };
        self.connections += 1;
        info!(%peer, term = peer.term, "connected to another server");
        let peer = Arc::new(peer.clone());
        let shared = Arc::default();
        let connection = Connection { id: self.connections, peer: peer.clone(), shared, origin, sender };
        self.state.send_replace(State {
            connection: Some(connection),
            trouble: String::new(),
            is_stranger: false,
        });
        end.come().await;
        warn!(%peer, "the connection to another server has ended");
        self.lost(&format!("the connection to {peer} has ended"));
        true
    }

    /// A connection with the one who is meant; or else it is noted why there is none.
    async fn reach(&self, peer: &Peer) -> Option<Connected<B>> {
        let (trouble, is_stranger) = match self.find_and_connect(peer).await {
            Ok(Connected { met: Met::Stranger(found), .. }) => {
                let (Peer { name, url, .. }, own) = (peer, self.settings.cluster_id);
                let trouble = format!(
                    "the leader {name} is said to listen on {url}, but a server of cluster {found:016x} answers there, and this is \
                     cluster {own:016x}: if that lasts, give each server --advertise-peer-urls of its own, under which the others reach it"
                );
                (trouble, true)
            }
            Ok(connected) => return Some(connected),
            Err(reason) => (format!("{peer} cannot be reached: {reason}"), false),
        };
        // Once, not with each try.
        if self.note_trouble(&trouble, is_stranger) {
            warn!(trouble, "no connection to another server");
        }
        None
    }

    async fn find_and_connect(&self, peer: &Peer) -> Result<Connected<B>, String> {
        let origin: PeerUrl = peer.url.parse().map_err(|error: PeerUrlError| error.to_string())?;
        let LinkSettings { clock, resolver, .. } = &self.settings;
        let without_answer = async {
            // Again and again: it may be about to listen, and a look-up takes seconds to fail.
            loop {
                clock.sleep(LOOK_UP_PATIENCE).await;
                if let Some(connected) = self.connect_where_it_was(peer, &origin).await {
                    return connected;
                }
            }
        };
        let found = tokio::select! {
            biased;
            found = resolver.look_up(&origin, clock.as_ref()) => found,
            connected = without_answer => return Ok(connected),
        };
        match found {
            Ok(addresses) => self.connect_in_time(peer, &origin, &addresses).await,
            Err(reason) => self.connect_where_it_was(peer, &origin).await.ok_or(reason),
        }
    }

    async fn connect_where_it_was(&self, peer: &Peer, origin: &PeerUrl) -> Option<Connected<B>> {
        let addresses = self.settings.resolver.last_known(origin)?;
        let connected =
            self.connect_in_time(peer, origin, &addresses).await.ok().filter(|with| with.met == Met::Peer)?;
        warn!(%peer, "the name of another server is not resolved in time, but it is where it was: look at the name servers");
        Some(connected)
    }

    async fn connect_in_time(
        &self,
        peer: &Peer,
        origin: &PeerUrl,
        addresses: &[SocketAddr],
    ) -> Result<Connected<B>, String> {
        let clock = self.settings.clock.as_ref();
        before(clock, clock.now() + CONNECT_TIME_MAX, self.connect(peer, origin.clone(), addresses))
            .await
            .ok_or("it does not answer")?
    }

    /// A connection to a peer that serves: a socket that nobody serves any more takes requests, too, and nobody could say
    /// later that they were not looked at. So the peer has to answer something first, and says with that who it is.
    async fn connect(
        &self,
        peer: &Peer,
        origin: PeerUrl,
        addresses: &[SocketAddr],
    ) -> Result<Connected<B>, String> {
        let stream = dial::first_of(addresses).await.map_err(|error| error.to_string())?;
        let (mut sender, driven) = shake_hands(stream, &origin, &self.settings).await?;
        let (ended, end) = watch::channel(());
        self.settings.supervisor.spawn("peer connection", TaskKind::Request, async move {
            driven.await;
            drop(ended);
        });
        let question =
            Request::get(origin.to_string()).body(B::default()).map_err(|error| error.to_string())?;
        let answer = sender.send_request(question).await.map_err(|error| with_advice(reasons(&error)))?;
        let met = introduction::check(answer.headers(), self.settings.cluster_id, peer)?;
        Ok(Connected { origin, sender, end: End(end), met })
    }

    fn lost(&self, trouble: &str) {
        self.note_trouble(trouble, false);
    }

    /// Notes that there is no connection. `false` when that was known, for the same reason.
    fn note_trouble(&self, trouble: &str, is_stranger: bool) -> bool {
        self.state.send_if_modified(|state| {
            let is_news = state.connection.is_some() || state.trouble != trouble;
            *state = State { connection: None, trouble: trouble.to_owned(), is_stranger };
            is_news
        })
    }
}

/// A connection over which somebody has answered.
struct Connected<B> {
    origin: PeerUrl,
    sender: SendRequest<B>,
    end: End,
    met: Met,
}

/// The end of a connection.
struct End(watch::Receiver<()>);

impl End {
    async fn come(&mut self) {
        // The sender goes with the connection's task, and never says anything.
        let _ = self.0.changed().await;
    }
}

type Driven = std::pin::Pin<Box<dyn Future<Output = ()> + Send>>;

async fn shake_hands<B>(
    stream: TcpStream,
    origin: &PeerUrl,
    settings: &LinkSettings,
) -> Result<(SendRequest<B>, Driven), String>
where
    B: Body<Data = Bytes> + Send + Unpin + 'static,
    B::Error: Into<BoxError>,
{
    stream.set_nodelay(true).map_err(|error| error.to_string())?;
    let stream: Box<dyn Stream> = match (origin.is_secure(), &settings.secure) {
        (false, _) => Box::new(stream),
        (true, Some(secure)) => secure.secure(stream, origin.host()).await?,
        (true, None) => return Err("it wants TLS, for which this server has no certificate".to_owned()),
    };
    let keepalive = settings.keepalive;
    let (sender, connection) = Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        // Each frame that comes for a call which was cancelled a while ago counts, for as long as the connection lasts.
        .max_local_error_reset_streams(None)
        .keep_alive_interval(keepalive)
        .keep_alive_timeout(keepalive)
        .keep_alive_while_idle(true)
        .handshake(TokioIo::new(stream))
        .await
        .map_err(|error| reasons(&error))?;
    let driven = async move {
        let (mut connection, mut others_first) = (pin!(connection), OthersFirst::default());
        // What is asked at the same time goes out together.
        let driven = poll_fn(|context| match others_first.have_run(context) {
            true => connection.as_mut().poll(context),
            false => Poll::Pending,
        });
        if let Err(error) = driven.await {
            debug!(error = reasons(&error), "a connection to a peer ended");
        }
    };
    Ok((sender, Box::pin(driven)))
}

#[cfg(test)]
mod tests;
