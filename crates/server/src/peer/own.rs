//! Owning partitions for a leader elsewhere.

mod messages;
mod pace;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base::{Clock, Shutdown, before};
use fleet::{Member, Peer};
use futures_util::FutureExt;
use futures_util::stream::{self, Stream, StreamExt};
use partition::{FromOwner, Store};
use prometheus_client::metrics::counter::Counter;
use proto::peer::{Hello, OwnRequest, OwnResponse};
use tokio::sync::{mpsc, watch};
use tonic::Streaming;
use tracing::{debug, info, warn};

use super::convert::member_to_wire;
use super::heartbeat::EngineUnreached;
use super::{Connection, Link, remote};
pub(super) use messages::{from_owner, from_owner_to_wire, to_owner, to_owner_to_wire};

/// How long a leader may take to begin the stream.
const BEGIN_TIME_MAX: Duration = Duration::from_secs(2);
/// A server offers to own partitions once it is no further behind the leader.
const BEHIND_TIME_MAX: Duration = Duration::from_millis(500);
/// The pause before a stream that ended is made again.
const AGAIN_AFTER: Duration = Duration::from_millis(100);

/// Has this process own what the leader assigns, whoever leads.
pub(crate) struct Owning {
    pub(crate) store: Store,
    pub(crate) link: Link,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) cluster_id: u64,
    pub(crate) own: Member,
    /// How often the leader was asked for revisions.
    pub(crate) asks: Counter,
    /// Whether the leader has said last that batches have to be admitted.
    pub(crate) is_throttled: Arc<AtomicBool>,
    /// While there is any, it owns nothing: all would wait for a batch that hangs.
    pub(crate) unreached: watch::Receiver<Option<EngineUnreached>>,
    /// Until then there is a link, also while this process stops.
    pub(crate) drained: Shutdown,
}

impl Owning {
    /// Until this process leads, or `shutdown`: then what is owned has been given back in order.
    pub(crate) async fn run(self, shutdown: Shutdown) {
        let mut leading = self.store.leading();
        let link = self.link.clone();
        while !shutdown.has_begun() && !*leading.borrow_and_update() {
            // Nobody writes a partition while its new owner reads what it has missed: after a start, seconds of it.
            if let Some(connection) = link.connection()
                && self.unreached.borrow().is_none()
                && shutdown.or(self.store.keeps_up(BEHIND_TIME_MAX)).await.unwrap_or(false)
            {
                self.own_over(connection).await;
            }
            let pause = async {
                tokio::select! {
                    biased;
                    _ = leading.changed() => {}
                    () = self.clock.sleep(AGAIN_AFTER) => {}
                }
            };
            // Whoever has a connection with a leader that takes no owners tries again after the pause as well.
            let _ = shutdown.or(pause).await;
        }
    }

    /// Owns what the leader at the other end assigns, until the stream ends, there is another leader, or a part of the engine is not reached.
    async fn own_over(&self, connection: Connection) {
        let leader = connection.peer.name.clone();
        let (to_leader, from_here) = mpsc::unbounded_channel();
        let mut answers = match self.begin(connection.clone(), from_here).await {
            Ok(answers) => answers,
            Err(reason) => return debug!(leader, reason, "the leader assigns nothing"),
        };
        let (to_here, from_leader) = mpsc::unbounded_channel();
        let mut to_here = Some(to_here);
        let mut owning = pin!(self.store.own(from_leader, to_leader));
        let (mut link, mut unreached) = (self.link.clone(), self.unreached.clone());
        // Its sender goes with the last call of a process that stops, which says nothing of the engine.
        let mut is_unreached = pin!(async { unreached.wait_for(Option::is_some).await.is_ok() }.fuse());
        loop {
            let message = tokio::select! {
                biased;
                // Not before everything is given back, whatever else ends.
                () = &mut owning => return,
                true = &mut is_unreached => break,
                () = link.changed(), if to_here.is_some() => match link.connection() {
                    Some(now) if now.id != connection.id => break,
                    // A leader that stops takes nothing new, but still hears what became of the last batches, and says so.
                    // One that is gone ends the stream.
                    _ => continue,
                },
                message = answers.message(), if to_here.is_some() => match message {
                    Ok(Some(message)) => {
                        self.is_throttled.store(message.throttled, Ordering::Relaxed);
                        read(message, &leader)
                    }
                    Ok(None) => None,
                    Err(status) => {
                        info!(leader, error = %status, "the leader assigns nothing any more");
                        break;
                    }
                },
            };
            match (&to_here, message) {
                (Some(open), Some(message)) => drop(open.send(message)),
                // What has been received is carried out, and then all is given up.
                _ => to_here = None,
            }
        }
        drop((to_here, answers));
        let _ = tokio::join!(owning, self.drained.or(self.tell_of_break(&connection.peer)));
    }

    /// Tells `leader`, while it leads, that the stream is over: it may have broken at this end alone. Any new stream says that.
    ///
    /// It cannot wait until this process keeps up: nothing is published above a batch of which the leader hears no more.
    async fn tell_of_break(&self, leader: &Peer) {
        let mut link = self.link.clone();
        while !*self.store.leading().borrow() {
            if let Some(connection) = link.connection()
                && (*connection.peer != *leader || self.begin_and_end(connection).await.is_ok())
            {
                return;
            }
            before(self.clock.as_ref(), self.clock.now() + AGAIN_AFTER, link.changed()).await;
        }
    }

    async fn begin_and_end(&self, connection: Connection) -> Result<(), String> {
        let (_, nothing) = mpsc::unbounded_channel();
        let mut answers = self.begin(connection, nothing).await?;
        // If it were served after the next one, it would end that.
        let served = async { while let Ok(Some(_)) = answers.message().await {} };
        before(self.clock.as_ref(), self.clock.now() + BEGIN_TIME_MAX, served).await;
        Ok(())
    }

    async fn begin(
        &self,
        connection: Connection,
        from_here: mpsc::UnboundedReceiver<FromOwner>,
    ) -> Result<Streaming<OwnResponse>, String> {
        let mut client = remote::client(connection);
        let beginning = client.own(self.requests(from_here));
        match before(self.clock.as_ref(), self.clock.now() + BEGIN_TIME_MAX, beginning).await {
            Some(Ok(response)) => Ok(response.into_inner()),
            Some(Err(status)) => Err(format!("{}: {}", status.code(), status.message())),
            None => Err("the leader did not begin it in time".to_owned()),
        }
    }

    /// What is said on the stream; it ends when nobody can say anything more.
    fn requests(
        &self,
        from_here: mpsc::UnboundedReceiver<FromOwner>,
    ) -> impl Stream<Item = OwnRequest> + Send + use<> {
        let said = pace::paced(from_here, self.clock.clone(), self.asks.clone());
        stream::iter([self.hello()]).chain(said.map(from_owner_to_wire))
    }

    fn hello(&self) -> OwnRequest {
        let hello = Hello { cluster_id: self.cluster_id, member: Some(member_to_wire(self.own.clone())) };
        OwnRequest { hello: Some(hello), ..OwnRequest::default() }
    }
}

fn read(message: OwnResponse, leader: &str) -> Option<partition::ToOwner> {
    match to_owner(message) {
        Ok(message) => Some(message),
        Err(reason) => {
            warn!(leader, reason, "what the leader says of partitions makes no sense");
            None
        }
    }
}
