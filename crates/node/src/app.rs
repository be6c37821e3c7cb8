use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use base::{Clock, Random, Shutdown, Supervisor, SystemClock, SystemRandom, TaskKind};
use engine::{Engine, Limits};
use partition::{BatchLimits, Candidate, GroupLimits, LeaderLease, OpenFailure, Presence, Settings, Store};
use prometheus_client::registry::Registry;
use server::tls::{TlsConnector, TlsError};
use server::{Departure, Fleet, Metrics, PermissionsError, Server, Serves, Tracing, while_waiting};
use thiserror::Error;
use tracing::{debug, warn};

use crate::config::{Config, EngineKind, ListenUrl, TlsConfig};
use crate::credentials::Credentials;
use crate::engines::{BEING_LOADED, EngineError, open_engine, tend};
use crate::limits::within_open_files;
use crate::listen::{ListenError, Listening, Sockets, open_to_clients};
use crate::name::with_name;
use crate::running::Running;

/// How long to wait before the leader is asked again.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(100);
/// What was asked while a leader died is answered by the next one, however long the lease is. etcd gives a request as much
/// beyond the time in which another leader is elected.
const ANSWERED_AFTER_LEASE: Duration = Duration::from_secs(5);
/// All that write to the partition wait for a batch, and all reads of the newest. Each change is two or three records.
const TIKV_CHANGES_MAX: usize = 5000;
/// A transaction cannot be cut, and so may have more: what `etcdctl check perf` and `check datascale` delete by default. A try of its
/// commit has 5 s, also on a slow cluster.
const TIKV_TXN_CHANGES_MAX: usize = 10_000;
/// With the rest of its batch the slot stays below the 8 MiB that TiKV has for a record.
const TIKV_TXN_KEY_BYTES_MAX: usize = 6 << 20;
/// Every task that reads waits while a transaction is evaluated, and with them the heartbeats: this has to be far less than a lease.
const TIKV_KEYS_NAMED_MAX: usize = 1_000_000;
/// Any one value fits. A batch of a hundred would not be committed in the time of a try, and its revision holds all others up meanwhile.
const TIKV_KEPT_BYTES_MAX: usize = 8 << 20;
/// Commits that a busy server begins without waiting for others to share them. Fewer saved no more CPU (ADR 0057).
const TIKV_UNSHARED_COMMITS_MAX: usize = 4;
/// For so long behind one that has met trouble it shares none: as long as a commit is tried.
const TIKV_UNSHARED_TIME_MIN: Duration = Duration::from_secs(10);

/// What a server that comes back keeps of the ones before it in the same process.
#[derive(Clone, Default)]
pub(crate) struct Past {
    /// For so long it lets others lead, even if nobody does.
    pub(crate) stand_after: Duration,
    /// Why the last one has left the fleet, if it has by itself.
    pub(crate) departure: Option<Departure>,
    /// About when the first one started, by the engine's clock: of two processes with one name the later one stays.
    pub(crate) started_at: Duration,
    /// As they could be used last: a server that runs goes on over a mistake in their files too.
    pub(crate) credentials: Option<Credentials>,
    /// Those of `--pd-endpoints` may all be gone by now.
    #[cfg(feature = "tikv")]
    pub(crate) pd_members: engine_tikv::PdMembers,
}

/// What a server takes from the world outside and a test brings itself.
#[derive(Clone)]
pub struct World {
    /// What leases and pauses go by.
    pub clock: Arc<dyn Clock>,
    /// Where names and ids come from.
    pub random: Arc<dyn Random>,
    /// Where requests are traced, if they are.
    pub tracing: Option<Tracing>,
}

impl Default for World {
    /// The machine's.
    fn default() -> World {
        World { clock: Arc::new(SystemClock), random: Arc::new(SystemRandom), tracing: None }
    }
}

/// Why a server could not be built. Nothing was served; data that was there is as it was.
#[derive(Debug, Error)]
pub enum StartError {
    /// The certificates cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The permissions cannot be used.
    #[error(transparent)]
    Permissions(#[from] PermissionsError),
    /// An address is not to be had.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The engine cannot be opened.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// What the engine holds cannot be used.
    #[error("{place}: {source}")]
    Store {
        /// Where it is.
        place: String,
        /// What is wrong with it.
        source: OpenFailure,
    },
}

/// A server that is ready: its data is loaded, its addresses are bound, and nothing is served yet.
pub struct App {
    credentials: Credentials,
    supervisor: Supervisor,
    engine: Arc<dyn Engine>,
    store: Store,
    clock: Arc<dyn Clock>,
    server: Server,
    listeners: Vec<Listening>,
    advertised: Vec<String>,
    key_count: usize,
    revision: i64,
}

impl App {
    /// Binds the addresses, reads the certificates, then opens the engine and the store: what is wrong with the first
    /// two costs no recovery.
    pub async fn build(config: &Config, world: World) -> Result<App, StartError> {
        let sockets = Sockets::bind(config).await?;
        App::build_on(&sockets, config, world, Past::default()).await
    }

    /// Opens the engine and the store, and serves on `sockets` then.
    pub(crate) async fn build_on(
        sockets: &Sockets,
        config: &Config,
        world: World,
        past: Past,
    ) -> Result<App, StartError> {
        let supervisor = Supervisor::new(Shutdown::new());
        let config = &with_name(config, world.random.as_ref());
        let built = App::build_in(&supervisor, sockets, (config, world), past).await;
        if built.is_err() {
            supervisor.shutdown().begin();
        }
        built
    }

    async fn build_in(
        supervisor: &Supervisor,
        sockets: &Sockets,
        (config, world): (&Config, World),
        past: Past,
    ) -> Result<App, StartError> {
        let credentials = match past.credentials.clone() {
            Some(credentials) => credentials.follow_again(&world.clock, supervisor).await,
            None => Credentials::open(config, &world.clock, supervisor).await?,
        };
        let Credentials { tls, peer_tls, connector, permissions } = credentials.clone();
        let listeners = sockets.listeners(tls.as_ref(), peer_tls.as_ref());
        let peer_urls = advertised_to_peers(config, &listeners);
        let peer_url = peer_urls.first().cloned().unwrap_or_default();
        // Not who comes back: it goes on with the files that were right last.
        if past.credentials.is_none() {
            credentials.check_for_peers(&peer_url).await?;
        }
        warn_of_the_clear(config);
        warn_of_one_authority(config);
        let mut registry = Registry::default();
        let metrics = Metrics::new(&mut registry);
        let engine = open_engine(config, (&world, &past), &metrics, &listeners).await?;
        let engine = metrics.measured(engine, world.clock.clone());
        let advertised = advertised(&config.advertise_client_urls, urls(&listeners, Serves::Everything));
        let presence = Presence { name: config.name.clone(), peer_url, started_at: past.started_at };
        let opened = open_store(config, &world, (&engine, supervisor), (&listeners, presence)).await;
        let (store, candidate) = match opened {
            Ok(opened) => opened,
            Err(source) => {
                engine.close().await;
                return Err(StartError::Store { place: place(config), source });
            }
        };
        if matches!(past.departure, Some(Departure::CutOff { .. })) {
            store.stand_last();
        }
        if let Some(candidate) = candidate {
            let stands = candidate.stand_after(past.stand_after).lead_unless(supervisor.shutdown().clone());
            supervisor.spawn("candidate", TaskKind::Essential, stands);
        }
        tend(config, &world, &engine, (supervisor, store.leading()));
        let (key_count, revision) = (store.keys.key_count(), store.keys.revision().get());
        let (served, clock) = (store.clone(), world.clock.clone());
        let parts = server::Parts {
            config: server_config(config, engine.limits(), store.cluster_id, advertised.clone()),
            fleet: fleet(config, &past, peer_urls, connector),
            store,
            engine: engine.clone(),
            clock: world.clock,
            random: world.random,
            supervisor: supervisor.clone(),
            permissions,
            tracing: world.tracing,
            metrics,
            registry: Arc::new(registry),
        };
        let server = Server::new(parts);
        Ok(App {
            credentials,
            supervisor: supervisor.clone(),
            engine,
            store: served,
            clock,
            server,
            listeners,
            advertised,
            key_count,
            revision,
        })
    }

    /// Where it listens for clients, each with the port that it really has.
    pub fn listen_urls(&self) -> impl Iterator<Item = ListenUrl> + '_ {
        urls(&self.listeners, Serves::Everything)
    }

    /// Where it listens for who asks for nothing but metrics and health, with the ports too.
    pub fn metrics_urls(&self) -> impl Iterator<Item = ListenUrl> + '_ {
        urls(&self.listeners, Serves::Observation)
    }

    /// What clients are told to connect to.
    pub fn advertised_urls(&self) -> &[String] {
        &self.advertised
    }

    /// Which store it is.
    pub fn cluster_id(&self) -> u64 {
        self.store.cluster_id
    }

    pub(crate) fn credentials(&self) -> Credentials {
        self.credentials.clone()
    }

    pub(crate) fn started_at(&self) -> Duration {
        self.store.started_at
    }

    /// How many keys there were when it was built.
    pub fn key_count(&self) -> usize {
        self.key_count
    }

    /// The revision of the store when it was built.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Serves, until the answer is drained.
    pub fn start(self) -> Running {
        // The server is held by its tasks alone: the store's tasks end when the last of these has.
        for listening in self.listeners {
            let (server, shutdown) = (self.server.clone(), self.supervisor.shutdown().clone());
            let (store, clock) = (self.store.clone(), self.clock.clone());
            let serve = async move {
                // The other members have to reach this one before: it may be about to lead.
                if listening.listener.serves != Serves::Peers {
                    let shown = until_shown(&store, clock.as_ref());
                    let listeners = [&listening.listener];
                    let waiting = while_waiting(&listeners, WaitsForLeader(&server), shown);
                    if shutdown.or(waiting).await.is_err() {
                        return Ok(());
                    }
                }
                drop((store, clock));
                server.serve(listening.listener, shutdown).await
            };
            self.supervisor.spawn("server", TaskKind::Essential, serve);
        }
        let departure = self.server.departure();
        Running { supervisor: self.supervisor, engine: self.engine, departure }
    }
}

/// What is said while nobody has confirmed yet what was loaded.
struct WaitsForLeader<'a>(&'a Server);

impl fmt::Display for WaitsForLeader<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("no leader has confirmed yet what this server has loaded")?;
        self.0.trouble_with_leader().map_or(Ok(()), |trouble| write!(formatter, ": {trouble}"))
    }
}

/// Waits until what was loaded may be shown: whoever leads has published it, or this process leads.
async fn until_shown(store: &Store, clock: &dyn Clock) {
    let mut leading = store.leading();
    while let Err(error) = store.ready().await {
        debug!(%error, "what was loaded may not be shown yet");
        tokio::select! {
            _ = leading.wait_for(|leads| *leads) => {}
            () = clock.sleep(ASK_AGAIN_AFTER) => {}
        }
    }
}

fn urls(listeners: &[Listening], serves: Serves) -> impl Iterator<Item = ListenUrl> + '_ {
    listeners
        .iter()
        .filter(move |listening| listening.listener.serves == serves)
        .map(|listening| listening.url)
}

/// Says that certificates are there and an address does without, as etcd does.
fn warn_of_the_clear(config: &Config) {
    let TlsConfig { cert_file, trusted_ca_file, .. } = &config.client_tls;
    for url in config.listen_client_urls.iter().filter(|url| !url.is_tls && cert_file.is_some()) {
        warn!(%url, "the URL is http:// though there is a certificate: connections to it are in the clear");
        if trusted_ca_file.is_some() {
            warn!(%url, "clients of an http:// URL show no certificate: whoever reaches it is let in");
        }
    }
    // Also where only clients have to show one: there anybody can say that it forwards for any of them.
    let is_guarded = config.peer_tls.cert_file.is_some() || trusted_ca_file.is_some();
    let has_peers = config.engine == EngineKind::Tikv && is_guarded;
    for url in config.listen_peer_urls.iter().filter(|url| !url.is_tls && has_peers) {
        warn!(%url, "the peer URL is http:// though certificates are asked for: whoever reaches it may read and write every key");
    }
}

/// Says that a client's certificate also opens the port for servers, where nothing that restricts clients is looked at.
fn warn_of_one_authority(config: &Config) {
    let TlsConfig { trusted_ca_file, crl_file, allowed_cns, allowed_hostnames, .. } = &config.client_tls;
    let is_restricted = config.client_permissions_file.is_some()
        || crl_file.is_some()
        || !allowed_cns.is_empty()
        || !allowed_hostnames.is_empty();
    if let (Some(of_clients), Some(of_peers)) = (trusted_ca_file, &config.peer_tls.trusted_ca_file)
        && config.engine == EngineKind::Tikv
        && is_restricted
        && server::tls::share_an_authority(of_clients, of_peers)
    {
        warn!(
            "--trusted-ca-file and --peer-trusted-ca-file name the same authority: at the peer URL any client may read and write \
             every key, also one that is revoked or has no permission. Give the servers an authority of their own"
        );
    }
}

/// Where the data is, for people.
fn place(config: &Config) -> String {
    match config.engine {
        EngineKind::Embedded => config.data_dir.display().to_string(),
        EngineKind::Tikv => format!("TiKV at {}", config.tikv.pd_endpoints.join(",")),
        EngineKind::Memory => "memory".to_owned(),
    }
}

/// What others are told to connect to: what was configured, or where this process listens.
fn advertised(configured: &[String], listens: impl Iterator<Item = ListenUrl>) -> Vec<String> {
    match configured {
        [] => listens.map(|url| url.to_string()).collect(),
        given => given.to_vec(),
    }
}

fn advertised_to_peers(config: &Config, listeners: &[Listening]) -> Vec<String> {
    match config.engine {
        EngineKind::Tikv => advertised(&config.advertise_peer_urls, urls(listeners, Serves::Peers)),
        EngineKind::Embedded | EngineKind::Memory => Vec::new(),
    }
}

/// Opens the store; where others can lead it, as one who does not lead yet, with what will.
async fn open_store(
    config: &Config,
    world: &World,
    (engine, supervisor): (&Arc<dyn Engine>, &Supervisor),
    (listeners, presence): (&[Listening], Presence),
) -> Result<(Store, Option<Candidate>), OpenFailure> {
    let world = partition::World {
        engine: engine.clone(),
        clock: world.clock.clone(),
        random: world.random.clone(),
        supervisor: supervisor.clone(),
    };
    let settings = Settings {
        history_bytes_max: config.history_bytes(),
        cache_bytes_max: config.cache_bytes_max,
        leader_lease: leader_lease(config),
        batch: match config.engine {
            EngineKind::Tikv => BatchLimits {
                changes_max: TIKV_CHANGES_MAX,
                txn_changes_max: TIKV_TXN_CHANGES_MAX,
                txn_key_bytes_max: TIKV_TXN_KEY_BYTES_MAX,
                keys_named_max: TIKV_KEYS_NAMED_MAX,
                kept_bytes_max: TIKV_KEPT_BYTES_MAX,
                bytes_max: engine.limits().batch_bytes_max,
                spans_partitions: false,
                groups: config.group_commit_above.map(|above_per_sec| GroupLimits {
                    above_per_sec,
                    commits_at_once: TIKV_UNSHARED_COMMITS_MAX,
                    // A group is to wait behind nothing that its batches would not.
                    bytes_max: engine.limits().small_batch_bytes_max,
                    unshared_time: TIKV_UNSHARED_TIME_MIN,
                }),
            },
            EngineKind::Embedded | EngineKind::Memory => {
                BatchLimits { spans_partitions: true, ..BatchLimits::default() }
            }
        },
        partitions: config.initial_partitions(),
        cluster_id: config.cluster_id,
        ..Settings::new(config.key_space.clone())
    };
    let doors = open_to_clients(listeners);
    if settings.leader_lease.is_none() {
        let opening = Store::open(world, settings);
        return Ok((while_waiting(&doors, BEING_LOADED, opening).await?, None));
    }
    let joining = Store::join(world, settings, presence);
    let (store, candidate) = while_waiting(&doors, BEING_LOADED, joining).await?;
    Ok((store, Some(candidate)))
}

/// What a server needs to know that is one of several.
fn fleet(config: &Config, past: &Past, peer_urls: Vec<String>, tls: Option<TlsConnector>) -> Option<Fleet> {
    let LeaderLease { length } = leader_lease(config)?;
    Some(Fleet {
        leader_lease: length,
        peer_urls,
        spreads: config.spreads_partitions,
        split_above: config.split_above,
        set_aside: config.set_aside,
        has_straggled: past.departure == Some(Departure::Straggled),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        tls,
    })
}

/// Only the embedded engine's directory, and memory, are one process's own.
fn leader_lease(config: &Config) -> Option<LeaderLease> {
    (config.engine == EngineKind::Tikv).then_some(LeaderLease { length: config.leader_lease })
}

fn server_config(
    config: &Config,
    limits: Limits,
    cluster_id: u64,
    advertised: Vec<String>,
) -> server::Config {
    let alone = server::Config::default();
    server::Config {
        request_timeout: leader_lease(config)
            .map_or(alone.request_timeout, |lease| lease.length + ANSWERED_AFTER_LEASE),
        peer_keepalive: leader_lease(config)
            .map_or(alone.peer_keepalive, |lease| (lease.length / 2, lease.length / 2)),
        record_key_bytes_max: limits.key_bytes_max,
        reads_ahead: config.engine == EngineKind::Tikv,
        name: config.name.clone(),
        member_id: fleet::member_id(cluster_id, &config.name),
        advertise_client_urls: advertised,
        max_request_bytes: config.max_request_bytes,
        max_txn_ops: config.max_txn_ops,
        quota_backend_bytes: config.quota_backend_bytes,
        watch_progress_notify_interval: config.watch_progress_notify_interval,
        client_limits: within_open_files(&config.client_limits),
        key_space: config.key_space.clone(),
        scrub_bytes_per_sec: config.scrub_bytes_per_sec,
        ..alone
    }
}
