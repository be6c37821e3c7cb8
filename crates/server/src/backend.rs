use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use base::{BeginOnDrop, Clock, Random, Shutdown, Supervisor, before};
use engine::{Engine, ReadError};
use futures_util::future::OptionFuture;
use model::{KeyRange, ReadRevision, Revision};
use partition::{ReadFailure, Store, View};
use proto::etcdserverpb::ResponseHeader;
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::{Extensions, Status};
use watch::Hub;

use crate::clients::{Caller, Turns};
use crate::config::Config;
use crate::convert::to_proto::Identity;
use crate::error::EtcdError;
use crate::hand_over::HandOver;
use crate::leases::Leases;
use crate::list_pace::{ListPace, ListPacer};
use crate::metrics::Metrics;
use crate::observe::HotPrefixes;
use crate::peer::Peers;
use crate::peer::caller::OnBehalf;
use crate::peer::forward::Sender;
use crate::permissions::{Access, Permissions};
use crate::rpc::defragment::Defragmentations;
use crate::trace::Traces;

/// What every service works with; shared by all of them and by all connections.
pub(crate) struct Backend {
    pub(crate) store: Store,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) random: Arc<dyn Random>,
    /// Who may do what, if that is said.
    pub(crate) permissions: Option<Permissions>,
    pub(crate) config: Config,
    pub(crate) metrics: Metrics,
    /// Hands events out to watchers.
    pub(crate) hub: Arc<Hub>,
    /// Which keys are asked for most.
    pub(crate) hot: HotPrefixes,
    /// Where requests are traced.
    pub(crate) traces: Option<Arc<Traces>>,
    pub(crate) leases: Leases,
    /// The other servers of the store, where there are any.
    pub(crate) peers: Option<Arc<Peers>>,
    /// Runs what goes on while a client does not read.
    pub(crate) supervisor: Supervisor,
    pub(crate) pacer: Arc<ListPacer>,
    /// One permit for each snapshot that may be under way.
    pub(crate) snapshots: Arc<Semaphore>,
    /// And for each check.
    pub(crate) checks: Arc<Semaphore>,
    pub(crate) defragmentations: Defragmentations,
    pub(crate) hand_over: HandOver,
    /// Given when the server stops serving, before connections are drained.
    pub(crate) stopping: Shutdown,
    /// Every call holds the backend: what has to go on until the last one is answered hears of it when this is dropped.
    pub(crate) _drained: BeginOnDrop,
}

impl Backend {
    /// What the client may do that has sent a request with these extensions.
    pub(crate) fn access(&self, extensions: &Extensions) -> Access {
        match &self.permissions {
            None => Access::Everything,
            Some(permissions) => match extensions.get::<OnBehalf>() {
                Some(OnBehalf::Of(name)) => permissions.of(name.as_ref()),
                Some(OnBehalf::Unknown) => Access::Nothing,
                None => {
                    let caller = extensions.get::<Arc<Caller>>();
                    permissions.of(caller.and_then(|caller| caller.name.as_ref()))
                }
            },
        }
    }

    /// Has a read `take` its turn. Where a part of the `values` that it may read is [unavailable](Engine::unavailable) by then, it gives
    /// that back and [waits among the like](Turns::doubtful) first: they leave turns for all others (ADR 0054).
    pub(crate) async fn begin_read<'a, F>(
        &self,
        extensions: &'a Extensions,
        values: Option<&KeyRange>,
        take: impl Fn() -> F,
    ) -> Result<[Option<SemaphorePermit<'a>>; 2], Status>
    where
        F: Future<Output = Result<Option<SemaphorePermit<'a>>, Status>>,
    {
        let (turn, unavailable) = (take().await?, self.engine.unavailable());
        let is_doubtful = |range: &KeyRange| {
            !unavailable.is_empty() && unavailable.overlaps(&self.config.key_space.object_span(range).into())
        };
        let Some(turns) = Turns::of(extensions).filter(|_| values.is_some_and(is_doubtful)) else {
            return Ok([turn, None]);
        };
        drop(turn);
        Ok([Some(turns.doubtful().await), take().await?])
    }

    /// Waits for the turn of a call that goes over many keys, and for its client to have room: see [`Caller::begin_list`]. What another
    /// server has not taken yet is bounded by [`Turns::answer`] alone.
    pub(crate) async fn begin_list<'a>(
        &self,
        extensions: &'a Extensions,
        is_page: bool,
    ) -> Result<Option<SemaphorePermit<'a>>, Status> {
        let Some(caller) = extensions.get::<Arc<Caller>>() else {
            return Ok(OptionFuture::from(Turns::of(extensions).map(|turns| turns.list(is_page))).await);
        };
        let turn = caller.begin_list(is_page, self.clock.as_ref()).await;
        turn.map(Some).inspect_err(|_| {
            self.metrics.clients.refused_calls.inc();
        })
    }

    /// What a list waits for that was asked for with these extensions.
    pub(crate) fn pace(&self, extensions: &Extensions) -> ListPace {
        self.pacer.pace(Turns::of(extensions).map(|turns| turns.lists.clone()).unwrap_or_default())
    }

    /// What sends calls to the other servers.
    pub(crate) fn sender<'a>(&'a self, peers: &'a Peers) -> Sender<'a> {
        Sender { peers, clock: self.clock.as_ref(), request_timeout: self.config.request_timeout }
    }

    /// The header of an answer at `revision`.
    pub(crate) fn header(&self, revision: Revision) -> Option<ResponseHeader> {
        Some(self.identity().header(revision))
    }

    /// Who answers.
    pub(crate) fn identity(&self) -> Identity {
        Identity {
            cluster_id: self.store.cluster_id,
            member_id: self.config.member_id,
            raft_term: self.store.term(),
        }
    }

    /// The member id of whoever leads; `None` while nobody is known to, or none is reached.
    pub(crate) fn leader_id(&self) -> Option<u64> {
        match &self.peers {
            Some(peers) => peers.leader_id(),
            None => Some(self.config.member_id),
        }
    }

    /// The header of an answer at the newest revision.
    pub(crate) fn newest_header(&self) -> Option<ResponseHeader> {
        self.header(self.store.keys.revision())
    }

    /// Fails unless this server still leads: what one that was replaced knows is of the past.
    pub(crate) async fn confirm(&self) -> Result<(), Status> {
        self.store.system.confirm().await.map_err(|error| crate::failure::read(error.into()))
    }

    /// A view for a call with one request. Unless it is `serializable` it has all that was acknowledged before the call began.
    pub(crate) async fn view(&self, at: ReadRevision, serializable: bool) -> Result<View, ReadFailure> {
        if !serializable {
            match self.store.keys.view(at).await {
                Err(ReadFailure::Unavailable(_)) if self.hand_over.is_confirmed() => {}
                view => return view,
            }
        }
        self.store.keys.serializable_view(at).await
    }

    /// Runs a change until it is done or the request has taken too long; it may still happen then.
    pub(crate) fn within_timeout<T>(
        &self,
        change: impl Future<Output = Result<T, Status>>,
    ) -> impl Future<Output = Result<T, Status>> {
        self.until(self.clock.now() + self.config.request_timeout, change)
    }

    /// The same for one that has taken too long at `deadline`.
    pub(crate) async fn until<T>(
        &self,
        deadline: Duration,
        change: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        tokio::select! {
            // An outcome that is there counts, however late.
            biased;
            outcome = change => outcome,
            () = self.clock.sleep_until(deadline) => {
                tracing::warn!("a request has timed out; what it asked for may still happen");
                Err(EtcdError::Timeout.into())
            }
        }
    }

    /// Whether the engine commits what it is given. A disk that hangs may show nowhere else, as reads are answered from
    /// memory.
    pub(crate) fn check_commits(&self) -> Result<(), String> {
        let silence = self.metrics.engine_silence(self.clock.now());
        match silence > self.config.request_timeout {
            true => Err(format!(
                "the engine has not answered a write for {} s: look at the disk, or at TiKV",
                silence.as_secs()
            )),
            false => Ok(()),
        }
    }

    /// Whether this process reaches all of the engine that the leader does, as far as it has tried.
    pub(crate) fn check_reach(&self) -> Result<(), String> {
        let unreached = self.peers.as_ref().and_then(|peers| peers.engine_unreached.borrow().clone());
        unreached.map_or(Ok(()), |unreached| Err(unreached.to_string()))
    }

    /// Whether the engine answers: it has to show what is durable now.
    pub(crate) async fn check_engine(&self) -> Result<(), ReadError> {
        let late = self.clock.now() + self.config.request_timeout;
        let shown = before(self.clock.as_ref(), late, self.engine.snapshot()).await;
        shown.ok_or_else(|| ReadError::Unavailable("it has not answered in time".to_owned()))?.map(drop)
    }
}
