//! From an engine to a running store: found it if it is empty, load what it holds, and become its owner when it is free.

mod candidate;
mod ends;
mod loading;
mod settling;
mod takeover;
mod vacancy;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use base::{Clock, PlantedBug, Random, Supervisor, is_planted};
use engine::{Batch, CommitError, Engine, Snapshot};
use layout::KeySpace;
use layout::log::{Body, Epoch, Incarnation, LogRecord, PartitionId, Slot};
use layout::map::PartitionMap;
use layout::meta::{FORMAT, Identity, Leader, UNFINISHED};
use model::Revision;
use thiserror::Error;
use tokio::sync::{mpsc, watch};
use tracing::warn;

use crate::assignment::{FromOwner, ToOwner};
use crate::assignments::Assignments;
use crate::error::ReadFailure;
use crate::group_commit::{GroupCommit, GroupLimits};
use crate::lag::{self, Unshown};
use crate::leadership::{LeaderLease, Leadership, NotConfirmed};
use crate::ownership::Ownership;
use crate::records::identity_of;
use crate::replica::Replica;
use crate::role::{Authority, Confirmed, Role};
use crate::sequencer::Gate;
use crate::system::System;
use crate::user_keys::UserKeys;
pub use candidate::Candidate;
pub use ends::KnownEnds;
use loading::Loaded;
pub(crate) use takeover::Taken;

/// The pause before a store is loaded again whose engine did not answer.
const LOAD_AGAIN_AFTER: Duration = Duration::from_secs(1);
/// Of transactions that share a batch, beyond the first one; an engine may want less.
const BATCH_BYTES_MAX: usize = 8 << 20;

/// What opening a store needs to know.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The prefix of all of the store's records.
    pub space: KeySpace,
    /// How many bytes of recent history are kept in memory. Watchers of older revisions go to the engine; reads of them do
    /// when the versions that were replaced since would take as much again in the index, or 16 MiB.
    pub history_bytes_max: usize,
    /// How many bytes of values are kept in memory.
    pub cache_bytes_max: u64,
    /// How processes agree on who owns the store, where several can reach the engine; none where the engine is one
    /// process's own.
    pub leader_lease: Option<LeaderLease>,
    /// What the engine takes in a batch without holding up those that follow for long.
    pub batch: BatchLimits,
    /// The partitions of a store that is founded. One that is there keeps its own.
    pub partitions: PartitionMap,
    /// The store that has to be there, if that is known: no other one is opened then, and none is founded.
    pub cluster_id: Option<u64>,
}

impl Settings {
    /// Settings without a leader's lease, with 64 MiB of history and 64 MiB of values.
    pub fn new(space: KeySpace) -> Settings {
        Settings {
            space,
            history_bytes_max: 64 << 20,
            cache_bytes_max: 64 << 20,
            leader_lease: None,
            batch: BatchLimits::default(),
            partitions: PartitionMap::default(),
            cluster_id: None,
        }
    }
}

/// How large batches are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchLimits {
    /// No further transaction joins one that changes so many keys; a key that is longer than 128 bytes counts as several.
    pub changes_max: usize,
    /// How many keys a transaction may change. One that changes more is refused.
    pub txn_changes_max: usize,
    /// And how long these may be together: a slot has them all.
    pub txn_key_bytes_max: usize,
    /// How many keys the ranges of a transaction may name together, however large the store is. One that names more is refused.
    pub keys_named_max: usize,
    /// How many bytes of values the puts of a transaction may keep (`ignore_value`): these are written again, and no bound on requests
    /// sees them. One that keeps more is refused.
    pub kept_bytes_max: usize,
    /// Transactions of about so many bytes share one. A larger one has its own.
    pub bytes_max: usize,
    /// Transactions of different partitions share one as well, and are carried out one after the other. For an engine that has one
    /// writer anyway; not where other processes own partitions, which would be fetched from them.
    pub spans_partitions: bool,
    /// When those of different partitions share a commit, though each was evaluated by itself. For an engine whose commits are dear.
    pub groups: Option<GroupLimits>,
}

impl Default for BatchLimits {
    /// Of an engine for which one large batch is no dearer than several.
    fn default() -> BatchLimits {
        BatchLimits {
            changes_max: usize::MAX,
            txn_changes_max: usize::MAX,
            txn_key_bytes_max: usize::MAX,
            keys_named_max: usize::MAX,
            kept_bytes_max: usize::MAX,
            bytes_max: BATCH_BYTES_MAX,
            spans_partitions: false,
            groups: None,
        }
    }
}

/// Why a store could not be opened. Nothing was changed by a refusal.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum OpenFailure {
    /// It was written by a newer version.
    #[error(
        "the store has format {found}, and this version of orlop reads up to format {FORMAT}: use a newer orlop"
    )]
    NewerFormat {
        /// The format that it has.
        found: u32,
    },
    /// It is the beginning of an import.
    #[error(
        "an import was begun here and not finished: delete what it has left, or choose another place, and import again. \
         What `orlop migrate` has begun it goes on with"
    )]
    Unfinished,
    /// It is not the one that [`Settings::cluster_id`] names.
    #[error(
        "the store with the cluster id {expected:x} is expected here, and there is {}. Is this the right place, and the right \
         --key-prefix? A store that was restored or imported has another id",
        .found.map_or("no store".to_owned(), |found| format!("the store {found:x}"))
    )]
    OtherStore {
        /// The one that was asked for.
        expected: u64,
        /// The one that is there.
        found: Option<u64>,
    },
    /// Another one has taken a partition over, or keeps doing so.
    #[error("another process has taken over partition {0}: in a fleet, another server has come to lead")]
    Contended(u32),
    /// What this process has missed was compacted: its state has to be loaded anew.
    #[error(
        "history was compacted through {0}, beyond what this process has seen: it has to load the store anew"
    )]
    FellBehind(Revision),
    /// It could not be read.
    #[error("the store cannot be read: {0}")]
    Read(ReadFailure),
    /// The engine did not take the records that opening writes.
    #[error("the store cannot be written: {0}")]
    Write(String),
}

impl OpenFailure {
    /// Whether the engine has refused or not answered, so that another try may succeed.
    pub(crate) fn may_pass(&self) -> bool {
        matches!(self, OpenFailure::Write(_) | OpenFailure::Read(ReadFailure::Unavailable(_)))
    }
}

impl From<ReadFailure> for OpenFailure {
    fn from(failure: ReadFailure) -> OpenFailure {
        match failure {
            ReadFailure::Compacted(compacted) => OpenFailure::FellBehind(compacted),
            failure => OpenFailure::Read(failure),
        }
    }
}

/// How a process is called and reached, for others that share its engine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Presence {
    /// Its name.
    pub name: String,
    /// Where other members reach it; empty where there are none.
    pub peer_url: String,
    /// [`Store::started_at`] of when it has joined first; zero when this is the first time.
    pub started_at: Duration,
}

/// A running store: the state of one process, be it that it leads, or that it follows another one that does.
#[derive(Clone)]
pub struct Store {
    /// The user keys, of all partitions.
    pub keys: UserKeys,
    /// Leases, alarms and the compacted revision.
    pub system: System,
    /// The cluster's random name, never zero.
    pub cluster_id: u64,
    /// This life of this process.
    pub incarnation: Incarnation,
    /// When this process began with the store, by the clock that those who share the engine share; zero where it has the
    /// engine for itself.
    pub started_at: Duration,
    role: Arc<Role>,
    replica: Replica,
    ownership: Ownership,
}

/// What opening a store takes from the world.
#[derive(Clone)]
pub struct World {
    /// Where the records are.
    pub engine: Arc<dyn Engine>,
    /// What waits and pauses go by.
    pub clock: Arc<dyn Clock>,
    /// Where names come from.
    pub random: Arc<dyn Random>,
    /// Who runs the store's tasks.
    pub supervisor: Supervisor,
}

impl Store {
    /// Opens the store in `world`'s engine, or founds it, and starts its tasks.
    ///
    /// With a leader lease this waits for as long as another process owns the store: until it gives the store up, or has
    /// been silent for the length of the lease.
    pub async fn open(world: World, settings: Settings) -> Result<Store, OpenFailure> {
        let (store, candidate) = Store::join(world, settings, Presence::default()).await?;
        candidate.lead().await?;
        Ok(store)
    }

    /// Loads the store in `world`'s engine, or founds it, as of this moment. Whoever calls has the candidate lead when
    /// the store is free, and until then feeds the [`Replica`].
    pub async fn join(
        world: World,
        settings: Settings,
        presence: Presence,
    ) -> Result<(Store, Candidate), OpenFailure> {
        let mut opening = Opening::new(world, settings, presence);
        let (identity, loaded) = loop {
            match opening.begin().await {
                // An engine that is shared comes back by itself, and nobody may be there who would start this process again.
                Err(reason) if reason.may_pass() && opening.leadership.lease().is_some() => {
                    warn!(%reason, "the store cannot be loaded yet");
                    opening.world.clock.sleep(LOAD_AGAIN_AFTER).await;
                }
                loaded => break loaded?,
            }
        };
        Ok(opening.assemble(identity, loaded))
    }

    /// How often the store had changed hands when its leader took it over, as far as this process knows: what etcd calls
    /// the Raft term. 0 before the first leader is known.
    pub fn term(&self) -> u64 {
        self.role.term()
    }

    /// Who leads, as the log says; this process too when it does.
    pub fn leader(&self) -> watch::Receiver<Option<Leader>> {
        self.role.leader()
    }

    /// Whether this process has become the leader: then it is that until it ends.
    pub fn leading(&self) -> watch::Receiver<bool> {
        self.role.leading()
    }

    /// How this process learns what is the newest while it does not lead.
    pub fn ask_through(&self, authority: Arc<dyn Authority>) {
        self.role.ask_through(authority);
    }

    /// Completes when what was loaded may be shown: the leader has published it too, or this process leads. Until then
    /// nothing here may be served.
    pub async fn ready(&self) -> Result<(), NotConfirmed> {
        let loaded = self.keys.revision();
        let mut leading = self.leading();
        tokio::select! {
            biased;
            _ = leading.wait_for(|leads| *leads) => Ok(()),
            published = self.published_beyond(loaded) => published,
        }
    }

    async fn published_beyond(&self, loaded: Revision) -> Result<(), NotConfirmed> {
        match self.role.ask().await? {
            Confirmed { revision, .. } if revision >= loaded => {
                // What was on its way below, in other partitions, is there too.
                let filled = self.replica.catch_up(loaded).await;
                filled.map(drop).map_err(|_| NotConfirmed::Behind)
            }
            _ => Err(NotConfirmed::Behind),
        }
    }

    /// Whether what the leader has published by now arrives here within `time_max`, at one of two tries in a row. It may take some
    /// seconds to find out that it does not.
    pub async fn keeps_up(&self, time_max: Duration) -> bool {
        let clock = &self.ownership.opening.world.clock;
        // A leader that stands still most of the time needs others most. Right after its answer it runs; after a pause, perhaps never.
        for _ in 0..2 {
            let late = clock.now() + time_max;
            if self.keys.confirm().await.is_err() {
                return false;
            }
            if clock.now() <= late {
                return !self.replica.is_behind();
            }
        }
        false
    }

    /// For how long this process has known of a published revision that it does not show, as that changes: in steps of half a second, up to
    /// ten minutes. From [`LAGGING_TIME_MIN`](crate::LAGGING_TIME_MIN) on it owns nothing, and reads of the newest fail soon.
    pub fn lag(&self) -> watch::Receiver<Duration> {
        self.ownership.shared.lag.subscribe()
    }

    /// Keeps [`Store::lag`] up to date. Never completes.
    pub async fn measure_lag(&self) -> Infallible {
        let (Ownership { shared, opening, .. }, mut unshown) = (&self.ownership, Unshown::default());
        loop {
            let shown = if self.role.leads() { Revision::MAX } else { shared.published() };
            let lag = unshown.look(self.role.published(), shown);
            shared.lag.send_if_modified(|before| std::mem::replace(before, lag) != lag);
            opening.world.clock.sleep(lag::LOOK_PAUSE).await;
        }
    }

    /// How many batches of this process were in a commit with those of other partitions: see [`BatchLimits::groups`].
    pub fn shared_batches(&self) -> u64 {
        self.ownership.opening.groups.as_deref().map_or(0, GroupCommit::shared_batches)
    }

    /// Has every batch of user keys pass `gate` from now on. A second one is ignored.
    pub fn admit_through(&self, gate: Arc<dyn Gate>) {
        self.ownership.shared.turns.set_gate(gate);
    }

    /// What feeds this process while it does not lead.
    pub fn replica(&self) -> Replica {
        self.replica.clone()
    }

    /// Which process owns which partition, while this one leads.
    pub fn assignments(&self) -> &Assignments {
        self.keys.assignments()
    }

    /// Owns partitions for the process that leads, as it says, until it says nothing more: `from_leader` ends; or until one
    /// is not taken up because this process does not [keep up](Store::keeps_up), or until it [lags](Store::lag). Must not be
    /// dropped before: what is owned is given back by the end.
    pub async fn own(
        &self,
        from_leader: mpsc::UnboundedReceiver<ToOwner>,
        to_leader: mpsc::UnboundedSender<FromOwner>,
    ) {
        self.ownership.run(from_leader, to_leader).await;
    }

    /// For a process whose [`Candidate`] was dropped: keeps [`Store::leader`] up to date, and writes nothing. Returns at once where
    /// this process leads, and else never. Cancel-safe.
    pub async fn look_for_leaders(&self) {
        self.ownership.opening.look_for_leaders().await;
    }

    /// When nobody leads, so many `others` may try before this process does. Candidates that come at once break each other's
    /// takeovers off, which costs time and nothing else.
    pub fn stand_behind(&self, others: usize) {
        self.role.stand_behind(others);
    }

    /// How many turns these have: 1 for one of them, 2 for up to three, 6 for up to 63.
    pub fn turn(&self) -> u32 {
        self.role.turn()
    }

    /// This process would most likely lead in vain: for ten minutes from now it waits half a lease longer than its turn.
    pub fn stand_last(&self) {
        self.role.stand_last(self.ownership.opening.world.clock.now());
    }

    /// Has the candidate look at the log at once: there is reason to believe that the leader has gone.
    pub fn look_now(&self) {
        self.role.look_now();
    }

    /// How far the [replica](Store::replica) may follow the logs without a stream: what a leader has confirmed, or named in the last
    /// heartbeat that the [`Candidate`] has seen (ADR 0039).
    pub fn published_by_leader(&self) -> Revision {
        self.role.published()
    }
}

/// A process on its way into a store.
pub(crate) struct Opening {
    pub(crate) world: World,
    settings: Settings,
    groups: Option<Arc<GroupCommit>>,
    leadership: Leadership,
    role: Arc<Role>,
    owner: Incarnation,
    started_at: Duration,
    presence: Presence,
}

impl Opening {
    fn new(world: World, settings: Settings, presence: Presence) -> Opening {
        let leadership = Leadership::new(world.engine.clone(), settings.space.clone(), settings.leader_lease);
        // A started process owns nothing, and is another one than the one before it.
        let owner = Incarnation(world.random.next_u128());
        let groups = |limits| Arc::new(GroupCommit::new(world.engine.clone(), world.clock.clone(), limits));
        Opening {
            groups: settings.batch.groups.map(groups),
            world,
            settings,
            leadership,
            role: Arc::default(),
            owner,
            started_at: presence.started_at,
            presence,
        }
    }

    /// As whom this process takes partitions over.
    pub(crate) fn owner(&self) -> Incarnation {
        self.owner
    }

    /// Looks at the clock, then at the store.
    async fn begin(&mut self) -> Result<(Identity, Loaded), OpenFailure> {
        if self.leadership.lease().is_some() && self.started_at.is_zero() {
            self.started_at = self.world.engine.time().await.map_err(ReadFailure::from)?;
        }
        self.identify_and_load().await
    }

    async fn identify_and_load(&self) -> Result<(Identity, Loaded), OpenFailure> {
        let identity = self.identity().await?;
        if self.leadership.lease().is_none() {
            // Whatever is under way was begun by the dead. Else it may be a living owner's.
            self.settle([self.settings.space.all_records()]).await?;
        }
        Ok((identity, self.load().await?))
    }

    async fn snapshot(&self) -> Result<Box<dyn Snapshot>, ReadFailure> {
        Ok(self.world.engine.snapshot().await?)
    }

    /// Who the store is; an empty one is founded first: its identity and the first slot of each partition, all in
    /// one batch, so that of two founders one finds the other's.
    async fn identity(&self) -> Result<Identity, OpenFailure> {
        let space = &self.settings.space;
        let there = self.read_identity().await?.map(check_format).transpose()?;
        let found = there.map(|identity| identity.cluster_id);
        if let Some(expected) = self.settings.cluster_id.filter(|expected| found != Some(*expected)) {
            return Err(OpenFailure::OtherStore { expected, found });
        }
        if let Some(identity) = there {
            return Ok(identity);
        }
        let cluster_id = self.world.random.next_u64().max(1);
        let mut batch = Batch::new();
        batch.insert(space.identity_key(), space.encode_identity(Identity { format: FORMAT, cluster_id }));
        let map = &self.settings.partitions;
        if *map != PartitionMap::default() {
            batch.insert(space.partitions_key(), space.encode_partitions(map));
        }
        for partition in std::iter::once(PartitionId::SYSTEM).chain(map.ids()) {
            let key = space.log_key(partition, Slot(1));
            let founded = LogRecord {
                epoch: Epoch(0),
                owner: Incarnation(0),
                batch: 0,
                revision: Revision::FIRST,
                body: Body::Filler,
            };
            let value = space.encode_log(&key, &founded);
            batch.insert(key, value);
        }
        if is_planted(PlantedBug::FounderOverwrites) {
            for write in &mut batch.writes {
                if let engine::Write::Insert(key, value) = write {
                    *write = engine::Write::Put(key.clone(), value.clone());
                }
            }
        }
        match self.world.engine.commit(batch).await {
            Ok(()) | Err(CommitError::Conflict { .. } | CommitError::Undetermined(_)) => {}
            Err(error) => return Err(OpenFailure::Write(error.to_string())),
        }
        let founded = self.read_identity().await?;
        check_format(founded.ok_or_else(|| OpenFailure::Write("the first record did not stay".to_owned()))?)
    }

    async fn read_identity(&self) -> Result<Option<Identity>, ReadFailure> {
        identity_of(self.snapshot().await?.as_ref(), &self.settings.space).await
    }
}

fn check_format(identity: Identity) -> Result<Identity, OpenFailure> {
    if identity.format == UNFINISHED {
        return Err(OpenFailure::Unfinished);
    }
    if identity.format > FORMAT {
        return Err(OpenFailure::NewerFormat { found: identity.format });
    }
    Ok(identity)
}

#[cfg(test)]
pub(crate) mod tests;
