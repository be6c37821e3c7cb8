//! Calls of the members' own protocol, over the link.

use std::pin::Pin;
use std::task::{Context, Poll};

use base::{Shutdown, TaskKind};
use fleet::{LinkSettings, Member, Peer, Unsent};
use http::{Request, Response};
use hyper::body::Incoming;
use proto::peer::peer_client::PeerClient;
use tokio::sync::watch;
use tonic::body::Body;
use tonic::codegen::{Service, http::Uri};

use super::{Connection, Link};

/// The largest message that is taken from another member: a batch holds a few MiB of requests, or one request of the largest
/// size that can be configured.
pub(crate) const MESSAGE_BYTES_MAX: usize = 256 << 20;

/// A connection as the generated client wants it.
#[derive(Clone)]
pub(super) struct Channel(Connection);

impl Service<Request<Body>> for Channel {
    type Response = Response<Incoming>;
    type Error = Unsent;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Incoming>, Unsent>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Unsent>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let connection = self.0.clone();
        Box::pin(async move { connection.send(request).await })
    }
}

/// A link to one member, which is given up with this: its driver ends when nobody can name another one any more.
pub(super) struct MemberLink {
    link: Link,
    _peer: watch::Sender<Option<Peer>>,
}

impl MemberLink {
    /// Connects with a member, and again whenever that connection ends, until `shutdown`.
    pub(super) fn to(member: &Member, settings: &LinkSettings, shutdown: &Shutdown) -> MemberLink {
        let (link, driver) = fleet::link(settings.clone());
        let url = member.peer_urls.first().cloned().unwrap_or_default();
        let (peer, known) = watch::channel(Some(Peer { name: member.name.clone(), term: 0, url }));
        let driven = driver.run(known, shutdown.clone());
        settings.supervisor.spawn("link", TaskKind::Request, driven);
        MemberLink { link, _peer: peer }
    }

    /// The connection, if there is one now.
    pub(super) fn connection(&self) -> Option<Connection> {
        self.link.connection()
    }

    /// The connection, or why the first try has made none: for who has somebody else to turn to.
    pub(super) async fn first_try(&self) -> Result<Connection, String> {
        let mut link = self.link.clone();
        link.changed().await;
        link.connection().ok_or_else(|| link.trouble())
    }

    /// The connection, once there is one.
    pub(super) async fn connected(&self) -> Connection {
        let mut link = self.link.clone();
        loop {
            if let Some(connection) = link.connection() {
                return connection;
            }
            link.changed().await;
        }
    }
}

/// The peer at the other end of a connection.
pub(super) fn client(connection: Connection) -> PeerClient<Channel> {
    let origin = connection.origin().to_string();
    let origin: Uri = origin.parse().expect("the URL of a peer is a URI");
    PeerClient::with_origin(Channel(connection), origin).max_decoding_message_size(MESSAGE_BYTES_MAX)
}
