//! One of several processes that serve a store: what is said to the others, and which calls are carried out where.
//!
//! A process that leads keeps the table of members ([`heartbeat`]), says what is the newest and what is published
//! ([`service`]), and carries out what is forwarded to it. One that does not lead follows what is published, passes it on
//! ([`follow`]), asks the leader for what is the newest ([`ask`]), and forwards what changes something ([`forward`]).

mod answers;
mod ask;
mod balance;
pub(crate) mod caller;
mod convert;
pub(crate) mod feed;
mod follow;
pub(crate) mod forward;
pub(crate) mod heartbeat;
mod own;
mod owners;
pub(crate) mod packed;
mod protocol;
pub(crate) mod remote;
pub(crate) mod service;
mod standing;
mod throttle;
pub(crate) mod time_left;

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use base::{Clock, Shutdown, Supervisor, TaskKind};
use engine::Engine;
use fleet::{Delay, LinkSettings, Member, Members, Peer, Secure, Stragglers};
use futures_util::future::join4;
use layout::log::Incarnation;
use model::Revision;
use parking_lot::Mutex;
use partition::{Assignments, Leader, Store, UserKeys};
use tokio::sync::watch;
use tonic::body::Body;
use tracing::warn;

use crate::config::Config;
use crate::grpc::paths::is_keyed;
use crate::metrics::FleetMetrics;
use crate::task_turns::TaskTurns;
use crate::tls::TlsConnector;
pub(crate) use answers::{elsewhere, is_for_another, not_leading, wants_one_round};
pub use balance::SplitAbove;
use feed::Feeds;
pub use heartbeat::SetAside;
use owners::Owners;
use packed::Packing;
pub(crate) use standing::Leaderless;
use standing::{Route, Standing};
use throttle::{LeadersGate, Throttle};

/// How long a server that stops looks for a leader, for the calls that are still under way: another one that was asked to
/// stop is replaced within less. Well below the time after which connections are cut.
const LOOKS_FOR_LEADER_MAX: Duration = Duration::from_secs(2);
/// How often in a lease the log is read while there is no stream to follow.
const LOOKS_PER_LEASE: u32 = 8;

/// What one of several servers of a store needs to know.
#[derive(Clone, Debug)]
pub struct Fleet {
    /// How long a leader may be silent; members speak several times in it.
    pub leader_lease: Duration,
    /// Where other members reach this one.
    pub peer_urls: Vec<String>,
    /// The version of the program.
    pub version: String,
    /// Whether the leader gives partitions to the others.
    pub spreads: bool,
    /// When the leader splits partitions by itself.
    pub split_above: SplitAbove,
    /// What becomes of servers that straggle.
    pub set_aside: SetAside,
    /// Whether it comes back from [`Departure::Straggled`].
    pub has_straggled: bool,
    /// What is needed to connect with others by TLS.
    pub tls: Option<TlsConnector>,
}

/// Why a server left the fleet by itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Departure {
    /// The others do not take it, and would not the next time: the text says why, and what to do.
    Refused(String),
    /// It led, and was cut off from too many of the others, or from a part of the engine: somebody else should lead for now.
    CutOff {
        /// How many others it still heard from.
        others: u32,
    },
    /// It led, and was far slower than the others.
    Straggled,
}

/// The server's part in a fleet.
pub(crate) struct Peers {
    pub(crate) own: Member,
    pub(crate) fleet: Fleet,
    pub(crate) cluster_id: u64,
    pub(crate) standing: Standing,
    /// Whether nobody has led for long, as far as this process knows.
    leaderless: watch::Receiver<Leaderless>,
    pub(crate) leader: watch::Receiver<Option<Leader>>,
    /// Who lives; kept while this process leads.
    pub(crate) members: Mutex<Members>,
    /// Who of them is slow. Locked after `members`.
    pub(crate) stragglers: Mutex<Stragglers>,
    /// This process's own, once it is measured.
    pub(crate) delay: Mutex<Option<Delay>>,
    /// When this process began to lead.
    leads_since: OnceLock<Duration>,
    pub(crate) feeds: Arc<Feeds>,
    pub(crate) throttle: Arc<Throttle>,
    pub(crate) owners: Arc<Owners>,
    /// Whether partitions can have other owners than the leader.
    spreads: bool,
    keys: UserKeys,
    assignments: Assignments,
    pub(crate) heard: Arc<Heard>,
    pub(crate) metrics: Arc<FleetMetrics>,
    /// Room for the calls that are forwarded, and for their bytes.
    room: forward::Room,
    pub(crate) backlog: forward::Backlog,
    snapshots: forward::Snapshots,
    /// Heartbeats must not wait for a crowd of clients.
    pub(crate) task_turns: Arc<TaskTurns>,
    /// Runs what takes them to others, until no call is under way any more.
    tasks: (Supervisor, Shutdown),
    pub(crate) departure: Arc<OnceLock<Departure>>,
    /// While this process does not reach a part of the engine that the leader does.
    pub(crate) engine_unreached: watch::Sender<Option<heartbeat::EngineUnreached>>,
}

impl Peers {
    /// Takes part in the fleet from now on: follows who leads, once this process is told of by `leads`, which is when
    /// it leads and knows all that it has to.
    ///
    /// A process that stops goes on following and asking whoever leads until `drained`, when no call is under way any more:
    /// what was begun for clients may need the leader's word.
    pub(crate) fn start(
        (store, engine): (&Store, Arc<dyn Engine>),
        (config, fleet): (&Config, Fleet),
        (leads, drained): (watch::Receiver<bool>, Shutdown),
        (clock, supervisor, metrics): (Arc<dyn Clock>, Supervisor, Arc<FleetMetrics>),
    ) -> Arc<Peers> {
        let shutdown = supervisor.shutdown().clone();
        let keepalive = fleet.leader_lease / 2;
        let secure = fleet.tls.clone().map(|tls| -> Arc<dyn Secure> { Arc::new(tls) });
        let cluster_id = store.cluster_id;
        let settings = LinkSettings {
            secure,
            ..LinkSettings::new(cluster_id, clock.clone(), supervisor.clone(), keepalive)
        };
        let (link, driver) = fleet::link(settings.clone());
        let own = own_member(store, config, &fleet);
        let spreads = fleet.spreads;
        let owners = Arc::new(Owners::new(own.incarnation, settings.clone(), drained.clone()));
        let known = peers_of(store, &own, (&supervisor, &drained));
        let driven = driver.run(known, drained.clone());
        supervisor.spawn("link", TaskKind::Essential, driven);

        let given_up = gives_up(&supervisor, (clock.clone(), drained.clone()));
        let standing = Standing::new(leads, (shutdown.clone(), given_up), clock.clone(), link.clone());
        let heard = Arc::<Heard>::default();
        let question = Arc::new(ask::Question {
            heard: heard.clone(),
            metrics: metrics.clone(),
            cluster_id,
            clock: clock.clone(),
            time_max: config.request_timeout,
            standing: standing.clone(),
            store: store.clone(),
        });
        let ask = move || {
            let question = question.clone();
            async move { question.ask().await }
        };
        let (asks, asking) = fleet::asks(ask, ask::has_found_nobody, drained.clone());
        supervisor.spawn("questions", TaskKind::Essential, asking);
        store.ask_through(Arc::new(ask::Leader { asks }));

        let throttle = Arc::new(Throttle::new(clock.clone(), shutdown.clone()));
        let gate = LeadersGate {
            here: throttle.clone(),
            is_throttled: Arc::default(),
            standing: standing.clone(),
            cluster_id,
        };
        let is_throttled = gate.is_throttled.clone();
        store.admit_through(Arc::new(gate));

        let feeds = Arc::new(Feeds::new(throttle.clone(), clock.clone()));
        store.keys.follow(feeds.clone());
        store.system.follow(feeds.clone());
        let following = follow::Following {
            heard: heard.clone(),
            metrics: metrics.clone(),
            owners: owners.clone(),
            store: store.clone(),
            link: link.clone(),
            clock: clock.clone(),
            cluster_id,
            own: own.clone(),
            feeds: feeds.clone(),
            settings,
            drained: drained.clone(),
            patience: fleet.leader_lease,
            interval: fleet.leader_lease / LOOKS_PER_LEASE,
            held_up: watch::Sender::new(false),
        };
        let held_up = following.held_up.subscribe();
        supervisor.spawn("follow", TaskKind::Essential, following.run(drained.clone()));
        let (engine_unreached, unreached) = watch::channel(None);
        if spreads {
            let (store, clock, own) = (store.clone(), clock.clone(), own.clone());
            let (asks, drained) = (metrics.revision_asks.clone(), drained.clone());
            let owning =
                own::Owning { store, link, clock, cluster_id, own, asks, is_throttled, unreached, drained };
            supervisor.spawn("owning", TaskKind::Essential, owning.run(shutdown.clone()));
        }

        let leaderless = look_for_leaderless(&standing, store, fleet.leader_lease, held_up, &supervisor);
        let members = Mutex::new(Members::new(fleet.leader_lease));
        let peers = Arc::new(Peers {
            own,
            cluster_id,
            standing,
            leaderless,
            leader: store.leader(),
            members,
            stragglers: Mutex::default(),
            delay: Mutex::default(),
            leads_since: OnceLock::new(),
            feeds,
            throttle,
            owners,
            spreads,
            keys: store.keys.clone(),
            assignments: store.assignments().clone(),
            heard,
            metrics,
            room: forward::Room::new(),
            snapshots: forward::Snapshots::default(),
            backlog: forward::Backlog::default(),
            task_turns: Arc::default(),
            tasks: (supervisor.clone(), drained),
            departure: Arc::default(),
            engine_unreached,
            fleet,
        });
        let balance = balance::Balance {
            peers: peers.clone(),
            store: store.clone(),
            clock: clock.clone(),
            supervisor: supervisor.clone(),
        };
        supervisor.spawn("balance", TaskKind::Essential, balance.run(shutdown.clone()));
        let heartbeat = heartbeat::Heartbeat::new(peers.clone(), store.clone(), clock);
        supervisor.spawn("membership", TaskKind::Essential, heartbeat.run(engine, shutdown));
        peers
    }

    /// The member id of whoever leads; `None` while nobody is known to, or none is reached.
    pub(crate) fn leader_id(&self) -> Option<u64> {
        let is_reached = self.standing.leads_here() || self.standing.link.connection().is_some();
        let is_reached = is_reached && !self.leaderless.borrow().is_so();
        let leader = self.leader.borrow();
        let name = leader.as_ref().map(|leader| leader.name.as_str()).filter(|_| is_reached)?;
        Some(fleet::member_id(self.cluster_id, name))
    }
}

impl Peers {
    /// The servers of the store that were heard of lately; known to the one that leads.
    pub(crate) fn live(&self, now: Duration) -> Vec<Member> {
        self.members.lock().live(now)
    }

    /// Whether the server of this name is to own nothing, and to let others lead first.
    fn is_set_aside(&self, name: &str) -> bool {
        self.fleet.set_aside != SetAside::None && self.stragglers.lock().contains(name)
    }

    /// Whether nobody has led for long, as far as this process knows; as it changes.
    pub(crate) fn leaderless(&self) -> watch::Receiver<Leaderless> {
        self.leaderless.clone()
    }

    /// Whether the leader gives partitions to others, once there are several.
    pub(crate) fn spreads(&self) -> bool {
        self.spreads
    }

    /// Whether others than the leader may own partitions: not where there is only one.
    pub(crate) fn has_owners(&self) -> bool {
        self.spreads && self.keys.partition_count() > 1
    }

    /// Why others than the leader own nothing; `None` where they may.
    pub(crate) fn why_no_owners(&self) -> Option<&'static str> {
        match (self.has_owners(), self.spreads) {
            (true, _) => None,
            (false, true) => Some("the store has one partition, which the leader writes: split it first"),
            (false, false) => {
                Some("the leader keeps all partitions: it was started with --partition-owners leader")
            }
        }
    }

    /// Where calls over a connection go together. Nothing where they go by themselves: also the first ones, while the other
    /// end is asked.
    fn together(&self, connection: &Connection) -> Option<packed::Queue> {
        let (queue, is_first) = connection.shared.packing.queue();
        if is_first {
            let (supervisor, drained) = &self.tasks;
            let messages = self.metrics.forwarding_messages.clone();
            let taking = packed::open(connection.clone(), drained.clone(), messages);
            supervisor.spawn("calls for a member", TaskKind::Request, taking);
        }
        queue
    }

    /// Why a call that another member forwards is not carried out here; `None` when it is.
    pub(crate) fn refusal_of(&self, path: &str, headers: &http::HeaderMap) -> Option<tonic::Status> {
        if answers::cluster_of(headers) != Some(self.cluster_id) {
            return Some(answers::wrong_cluster());
        }
        // The store knows by itself whether it owns the keys.
        let may_own = self.has_owners() && is_keyed(path);
        (!may_own && !self.standing.takes_forwarded()).then(answers::not_leading)
    }
}

/// The highest revision that the leader was heard to have published.
#[derive(Debug, Default)]
pub(crate) struct Heard(AtomicI64);

impl Heard {
    pub(crate) fn of(&self, revision: Revision) {
        self.0.fetch_max(revision.get(), Ordering::Relaxed);
    }

    /// How many revisions `shown` is behind it.
    pub(crate) fn behind(&self, shown: Revision) -> i64 {
        self.0.load(Ordering::Relaxed).saturating_sub(shown.get()).max(0)
    }
}

/// A link's other end carries bodies as the server has them.
pub(crate) type Link = fleet::Link<Body, Outgoing>;
pub(crate) type Connection = fleet::Connection<Body, Outgoing>;

/// What is kept with a connection, for the calls and questions that go over it.
#[derive(Default)]
pub(crate) struct Outgoing {
    packing: Packing,
    share: forward::Share,
    questions: ask::Streams,
}

/// Whether this process takes it that nobody leads, as it changes.
fn look_for_leaderless(
    standing: &Standing,
    store: &Store,
    lease: Duration,
    held_up: watch::Receiver<bool>,
    supervisor: &Supervisor,
) -> watch::Receiver<Leaderless> {
    let (sender, leaderless) = watch::channel(Leaderless::default());
    let blindness = standing.clone().look_for_blindness(lease, store.keys.log_reached(), sender.clone());
    let lag = standing.clone().look_for_lag(store.lag(), sender.clone());
    let silence = standing.clone().look_for_silence(lease, held_up, sender);
    let (store, shutdown) = (store.clone(), supervisor.shutdown().clone());
    supervisor.spawn("leaderless", TaskKind::Essential, async move {
        let _ = shutdown.or(join4(silence, blindness, lag, store.measure_lag())).await;
    });
    leaderless
}

/// Given some time after this process was asked to stop, or when no call is under way any more.
fn gives_up(supervisor: &Supervisor, (clock, drained): (Arc<dyn Clock>, Shutdown)) -> Shutdown {
    let (shutdown, given_up) = (supervisor.shutdown().clone(), Shutdown::new());
    let given = given_up.clone();
    let waits = async move {
        shutdown.begun().await;
        let _ = drained.or(clock.sleep(LOOKS_FOR_LEADER_MAX)).await;
        given.begin();
    };
    supervisor.spawn("patience", TaskKind::Essential, waits);
    given_up
}

/// Whom to connect with: the leader that the log names, unless it is this process, or was.
fn peers_of(
    store: &Store,
    own: &Member,
    (supervisor, drained): (&Supervisor, &Shutdown),
) -> watch::Receiver<Option<Peer>> {
    let own = own.clone();
    let peer_of = move |leader: &Option<Leader>| {
        let Leader { epoch, incarnation, name, peer_url, .. } = leader.as_ref()?;
        if incarnation.0 == own.incarnation {
            return None;
        }
        if own.peer_urls.contains(peer_url) {
            if *name != own.name {
                warn!(
                    leader = name,
                    url = peer_url,
                    "the leader is said to listen where this server does: give each server --advertise-peer-urls under \
                     which the others reach it"
                );
            }
            return None;
        }
        Some(Peer { name: name.clone(), term: epoch.0, url: peer_url.clone() })
    };
    let (shutdown, looks, until) = (supervisor.shutdown().clone(), store.clone(), drained.clone());
    // A process that stops does not stand for election any more, which is how it learned who leads.
    let looking = async move {
        shutdown.begun().await;
        let _ = until.or(looks.look_for_leaders()).await;
    };
    supervisor.spawn("last leaders", TaskKind::Essential, looking);
    let mut leader = store.leader();
    let (peers, known) = watch::channel(peer_of(&leader.borrow_and_update()));
    let drained = drained.clone();
    supervisor.spawn("leaders", TaskKind::Essential, async move {
        while let Ok(Ok(())) = drained.or(leader.changed()).await {
            peers.send_replace(peer_of(&leader.borrow_and_update()));
        }
    });
    known
}

/// How this process describes itself.
fn own_member(store: &Store, config: &Config, fleet: &Fleet) -> Member {
    let Incarnation(incarnation) = store.incarnation;
    Member {
        name: config.name.clone(),
        incarnation,
        started_at: store.started_at,
        client_urls: config.advertise_client_urls.clone(),
        peer_urls: fleet.peer_urls.clone(),
        version: fleet.version.clone(),
        protocol: protocol::OWN.version,
    }
}
