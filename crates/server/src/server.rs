use std::sync::{Arc, OnceLock};
use std::time::Duration;

use base::{Clock, Random, Shutdown, Supervisor, TaskKind};
use engine::Engine;
use partition::Store;
use prometheus_client::registry::Registry;
use tokio::sync::Semaphore;

use crate::backend::Backend;
use crate::clients::{Clients, Observers};
use crate::config::Config;
use crate::grpc::Grpc;
use crate::hand_over::HandOver;
use crate::http::Http;
use crate::leases::Leases;
use crate::list_pace::ListPacer;
use crate::metrics::{CountingFollower, Metrics};
use crate::observe::HotPrefixes;
use crate::peer::{Departure, Fleet, Peers};
use crate::permissions::Permissions;
use crate::rpc::check::CHECKS_MAX;
use crate::rpc::defragment::Defragmentations;
use crate::rpc::snapshot::SNAPSHOTS_MAX;
use crate::scrub::Scrubber;
use crate::trace::{Traces, Tracing};
use crate::watch::hub_of;

/// How often the timer of [`always_a_timer`] ends: well before the timeout of a request that begins now.
const TIMER_INTERVAL: Duration = Duration::from_secs(1);

/// What a server is made of.
pub struct Parts {
    /// The store that it serves.
    pub store: Store,
    /// The engine below the store, for what concerns it as a whole: sizes, and giving space back.
    pub engine: Arc<dyn Engine>,
    /// What leases and time-outs go by.
    pub clock: Arc<dyn Clock>,
    /// Where the ids of leases come from.
    pub random: Arc<dyn Random>,
    /// Who runs the tasks.
    pub supervisor: Supervisor,
    /// Who may do what; none: whoever is let in may do everything.
    pub permissions: Option<Permissions>,
    /// What it is told.
    pub config: Config,
    /// Where several servers serve the store: what it needs for that.
    pub fleet: Option<Fleet>,
    /// How it traces requests, if it does.
    pub tracing: Option<Tracing>,
    /// What it counts.
    pub metrics: Metrics,
    /// What `/metrics` shows: the registry that `metrics` was registered with, and whatever else is in it.
    pub registry: Arc<Registry>,
}

/// A server of etcd's API. Cheap to clone; it may serve several listeners at a time.
#[derive(Clone)]
pub struct Server {
    pub(crate) shared: Arc<Shared>,
}

pub(crate) struct Shared {
    pub(crate) backend: Arc<Backend>,
    pub(crate) supervisor: Supervisor,
    pub(crate) grpc: Grpc,
    pub(crate) http: Http,
    pub(crate) clients: Arc<Clients>,
    pub(crate) observers: Observers,
}

impl Server {
    /// A server of `parts`. From when the store leads leases expire, also while nobody serves. Must be called within a
    /// tokio runtime, before anybody else changes leases, once for a store.
    pub fn new(parts: Parts) -> Server {
        let Parts {
            store,
            engine,
            clock,
            random,
            supervisor,
            permissions,
            config,
            fleet,
            metrics,
            registry,
            ..
        } = parts;
        let traces = parts.tracing.map(|tracing| Arc::new(Traces::new(tracing, random.clone())));
        if let Some(traces) = traces.clone() {
            store.keys.follow(traces);
        }
        // Before whoever hands out events: it notes when they were published.
        let counting = CountingFollower { metrics: metrics.published.clone(), clock: clock.clone() };
        store.keys.follow(Arc::new(counting));
        let hub = hub_of(&store.keys);
        let hot_clock = clock.clone();
        let (leases, driver) =
            Leases::start(&store, clock.clone(), metrics.clone(), supervisor.shutdown().clone());
        supervisor.spawn("leases", TaskKind::Essential, driver);
        supervisor.spawn(
            "timer",
            TaskKind::Essential,
            always_a_timer(clock.clone(), supervisor.shutdown().clone()),
        );
        let drained = Shutdown::new();
        let peers = fleet.map(|fleet| {
            let metrics = metrics.fleet.clone();
            Peers::start(
                (&store, engine.clone()),
                (&config, fleet),
                (leases.loaded(), drained.clone()),
                (clock.clone(), supervisor.clone(), metrics),
            )
        });
        if config.scrub_bytes_per_sec > 0 {
            let scrubber = Scrubber::new(engine.clone(), config.key_space.clone(), metrics.scrub.clone());
            let until = (store.leading(), supervisor.shutdown().clone());
            let scrubbing = scrubber.run(config.scrub_bytes_per_sec, clock.clone(), until);
            supervisor.spawn("scrub", TaskKind::Essential, scrubbing);
        }
        let feeds = peers.as_ref().map(|peers| peers.feeds.clone());
        let backend = Arc::new(Backend {
            hand_over: HandOver::start(store.clone(), feeds, clock.clone(), &supervisor, drained.clone()),
            pacer: ListPacer::new(clock.clone()),
            store,
            engine,
            clock,
            random,
            permissions,
            config,
            metrics,
            hub,
            hot: HotPrefixes::new(hot_clock),
            traces,
            leases,
            peers,
            supervisor: supervisor.clone(),
            snapshots: Arc::new(Semaphore::new(SNAPSHOTS_MAX)),
            checks: Arc::new(Semaphore::new(CHECKS_MAX)),
            defragmentations: Defragmentations::default(),
            stopping: Shutdown::new(),
            _drained: drained.begin_on_drop(),
        });
        let clients = Clients::new(backend.config.client_limits.clone());
        let observers = Observers::default();
        let grpc = Grpc::new(&backend);
        let http = Http::new(backend.clone(), registry);
        Server { shared: Arc::new(Shared { backend, supervisor, grpc, http, clients, observers }) }
    }

    /// Where it is noted, once, why the server left the fleet by itself. It stops then.
    pub fn departure(&self) -> Arc<OnceLock<Departure>> {
        self.shared.backend.peers.as_ref().map(|peers| peers.departure.clone()).unwrap_or_default()
    }

    /// Why there is no connection with the leader, for people; none where there is one, or no fleet.
    pub fn trouble_with_leader(&self) -> Option<String> {
        let link = &self.shared.backend.peers.as_ref()?.standing.link;
        link.connection().is_none().then(|| link.trouble())
    }
}

/// Keeps a timer that is earlier than what requests set: tokio wakes the thread that waits for the network for each timer
/// that is the earliest, which would be that of every request where there is one at a time.
async fn always_a_timer(clock: Arc<dyn Clock>, shutdown: Shutdown) {
    while shutdown.or(clock.sleep(TIMER_INTERVAL)).await.is_ok() {}
}
