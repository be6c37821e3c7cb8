mod rests;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use base::{Clock, Failure, PlantedBug, Supervisor, before, is_planted};
use engine::{Engine, Snapshot};
use layout::KeySpace;
use layout::log::{Incarnation, PartitionId, Slot};
use layout::map::PartitionMap;
use model::{Change, ChangeKind, Event, EventBatch, Key, KeyMeta, KeyRange, LeaseId, RangeEnd, Revision};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Semaphore, watch};
use tracing::Span;

use crate::attachments::Attachments;
use crate::begun::Begun;
use crate::error::ReadFailure;
use crate::events::{LogEnds, SharedSteps, StepEnds};
use crate::history::History;
use crate::index::Index;
use crate::open::BatchLimits;
use crate::pins::{Pin, Pins};
use crate::previous::PreviousVersions;
use crate::reader::{KeptScans, ScanTurns};
use crate::reclaim::RECLAIMING_AT_ONCE_MAX;
use crate::records::newest_slot;
use crate::sequencer::BatchTurns;
use crate::values::Values;
use rests::Rests;
pub(crate) use rests::{Rest, copy_of};

/// A process that does not lead waits so long for what the leader has acknowledged to arrive; then the read fails. A
/// stream that broke is made anew well within it.
const BEHIND_TIME_MAX: Duration = Duration::from_secs(5);

/// The task of the [`Failure`] of a process whose index is found not to be what the logs make it.
pub const INDEX_CHECK: &str = "index check";

/// Who hears of every batch of a partition, in order, right after it has become visible.
pub trait Follower: Send + Sync + 'static {
    /// The batch is durable and visible, and nothing at or below its revision can appear any more. Must not wait.
    fn published(&self, batch: &Arc<EventBatch>);

    /// The change at this revision is about to be published, and its request, with this span, is traced. Must not wait.
    fn traced(&self, revision: Revision, request: &Span) {
        let _ = (revision, request);
    }
}

/// The state of all user keys, shared by their partitions' sequencers, their readers and their reclaiming.
pub(crate) struct Shared {
    /// Grows when a partition is split.
    known: RwLock<Known>,
    /// This life of this process, as whom it takes partitions over.
    owner: Incarnation,
    pub(crate) supervisor: Supervisor,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) space: KeySpace,
    pub(crate) batch: BatchLimits,
    pub(crate) turns: BatchTurns,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) values: Values,
    pub(crate) pins: Arc<Pins>,
    pub(crate) previous: PreviousVersions,
    pub(crate) rests: Rests,
    pub(crate) scans: KeptScans,
    pub(crate) scan_turns: Arc<ScanTurns>,
    pub(crate) step_ends: StepEnds,
    pub(crate) shared_steps: SharedSteps,
    pub(crate) log_ends: LogEnds,
    /// A permit for each partition that is being reclaimed.
    pub(crate) reclaiming: Arc<Semaphore>,
    /// Logs that were found to be dealt with through the revision of a split, which all partitions ask that come from it: one for each split at most.
    pub(crate) reclaimed_splits: Mutex<BTreeSet<(PartitionId, Revision)>>,
    /// The damage that reclaiming has met last, unless it has got on since.
    pub(crate) reclaim_damage: watch::Sender<Option<ReadFailure>>,
    /// Locked for the evaluation of one transaction, for the publication of one batch, or for one page of a read.
    pub(crate) state: RwLock<State>,
    /// The highest published revision; moves under the lock of `state`.
    published: watch::Sender<Revision>,
    /// The highest revision that somebody was told to have happened: above the published one while something below it is
    /// still on its way in another partition.
    newest: AtomicI64,
    /// The published revision that every follower was told of.
    told: watch::Sender<Revision>,
    compacted: Compacted,
    /// See [`crate::Store::lag`].
    pub(crate) lag: watch::Sender<Duration>,
    /// What this process has begun as an owner that does not lead.
    pub(crate) begun: Begun,
    /// Locked before `state`; replaced as a whole, so that nobody is called under the lock.
    followers: Mutex<Arc<[Arc<dyn Follower>]>>,
}

/// The partitions, as this process knows them.
struct Known {
    map: PartitionMap,
    /// For each place the highest revision that another process has made in it, as far as it is in the index.
    others: Vec<AtomicI64>,
    /// For each place what became visible.
    loads: Vec<Counted>,
}

/// What became visible of a partition.
#[derive(Debug, Default)]
struct Counted {
    changes: AtomicU64,
    bytes: AtomicU64,
    revision: AtomicI64,
}

impl Counted {
    fn add(&self, event: &Event) {
        self.changes.fetch_add(1, Ordering::Relaxed);
        self.bytes.fetch_add(event.key_value.len() as u64, Ordering::Relaxed);
        self.revision.store(event.change.revision.get(), Ordering::Relaxed);
    }
}

/// What became visible of a partition in this process, since that started, or since the partition was split off.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PartitionLoad {
    /// Keys put or deleted.
    pub changes: u64,
    /// Bytes of the keys and values put.
    pub bytes: u64,
    /// The last revision that changed something in it; none since then.
    pub revision: Option<Revision>,
}

/// What is in memory. The index holds the batches that are being committed too, above the published revision; attachments
/// are as everything durable makes them; the rest is as published.
pub(crate) struct State {
    pub(crate) index: Index,
    pub(crate) attachments: Attachments,
    pub(crate) history: History,
}

/// A key that is put on another lease, with the lease before and after.
pub(crate) type Move = (Key, LeaseId, LeaseId);

impl State {
    /// Carries out what durable changes mean for leases.
    pub(crate) fn attach(&mut self, moves: &[Move]) {
        for (key, before, after) in moves {
            self.attachments.moved(key, *before, *after);
        }
    }
}

/// The compacted revision, as far as this process has heard; shared by everything that reads.
#[derive(Clone, Debug, Default)]
pub(crate) struct Compacted {
    /// -1 for none, which lies below every revision, even the one before the first.
    revision: Arc<AtomicI64>,
}

impl Compacted {
    pub(crate) fn new(revision: Option<Revision>) -> Compacted {
        Compacted { revision: Arc::new(AtomicI64::new(revision.map_or(-1, Revision::get))) }
    }

    pub(crate) fn get(&self) -> Option<Revision> {
        let revision = self.revision.load(Ordering::SeqCst);
        (revision >= 0).then(|| Revision::new(revision))
    }

    pub(crate) fn raise(&self, revision: Revision) {
        self.revision.fetch_max(revision.get(), Ordering::SeqCst);
    }
}

/// What a [`Shared`] is made of.
pub(crate) struct Parts {
    pub(crate) map: PartitionMap,
    pub(crate) owner: Incarnation,
    pub(crate) supervisor: Supervisor,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) space: KeySpace,
    pub(crate) values: Values,
    pub(crate) state: State,
    pub(crate) published: Revision,
    pub(crate) compacted: Compacted,
    pub(crate) batch: BatchLimits,
    pub(crate) clock: Arc<dyn Clock>,
}

impl Shared {
    pub(crate) fn new(parts: Parts) -> Shared {
        let Parts {
            map,
            owner,
            supervisor,
            engine,
            space,
            values,
            state,
            published,
            compacted,
            batch,
            clock,
        } = parts;
        let others = std::iter::repeat_with(AtomicI64::default).take(map.count()).collect();
        let loads = std::iter::repeat_with(Counted::default).take(map.count()).collect();
        Shared {
            known: RwLock::new(Known { map, others, loads }),
            owner,
            supervisor,
            engine,
            space,
            batch,
            values,
            scan_turns: Arc::new(ScanTurns::new(clock.clone())),
            turns: BatchTurns::new(batch.bytes_max, clock.clone()),
            clock,
            pins: Arc::default(),
            previous: PreviousVersions::default(),
            rests: Rests::default(),
            scans: KeptScans::default(),
            step_ends: StepEnds::default(),
            shared_steps: SharedSteps::default(),
            log_ends: LogEnds::default(),
            reclaiming: Arc::new(Semaphore::new(RECLAIMING_AT_ONCE_MAX)),
            reclaimed_splits: Mutex::default(),
            reclaim_damage: watch::Sender::new(None),
            state: RwLock::new(state),
            published: watch::Sender::new(published),
            newest: AtomicI64::new(published.get()),
            told: watch::Sender::new(published),
            compacted,
            lag: watch::Sender::default(),
            begun: Begun::default(),
            followers: Mutex::new(Arc::new([])),
        }
    }

    /// The partitions as this process knows them now.
    pub(crate) fn map(&self) -> PartitionMap {
        self.known.read().map.clone()
    }

    /// As [`Shared::map`], for who only looks something up.
    pub(crate) fn look_up<T>(&self, what: impl FnOnce(&PartitionMap) -> T) -> T {
        what(&self.known.read().map)
    }

    /// What became visible of the partition at `place` in this process.
    pub(crate) fn load_of(&self, place: usize) -> PartitionLoad {
        let known = self.known.read();
        known.loads.get(place).map_or_else(PartitionLoad::default, |load| {
            let revision = load.revision.load(Ordering::Relaxed);
            PartitionLoad {
                changes: load.changes.load(Ordering::Relaxed),
                bytes: load.bytes.load(Ordering::Relaxed),
                revision: (revision > 0).then(|| Revision::new(revision)),
            }
        })
    }

    fn count(&self, events: &[Arc<Event>]) {
        let Known { map, loads, .. } = &*self.known.read();
        for event in events {
            let place = if loads.len() == 1 { 0 } else { map.place_of(event.change.key.as_slice()) };
            if let Some(load) = loads.get(place) {
                load.add(event);
            }
        }
    }

    /// Knows these partitions from now on, unless those that are known are newer.
    pub(crate) fn now_split(&self, map: PartitionMap) {
        let mut known = self.known.write();
        for place in known.map.count()..map.count() {
            // What others have done to its keys was counted where it was split off.
            let parent = map.parent(place).and_then(|(parent, _)| known.others.get(parent));
            let others = parent.map_or(0, |parent| parent.load(Ordering::SeqCst));
            known.others.push(AtomicI64::new(others));
            known.loads.push(Counted::default());
        }
        if map.count() > known.map.count() {
            known.map = map;
        }
    }

    pub(crate) fn published(&self) -> Revision {
        *self.published.borrow()
    }

    /// Nothing that anybody was told to have happened lies above it. What lies at or below it may still be on its way, until
    /// it is published.
    pub(crate) fn newest(&self) -> Revision {
        Revision::new(self.newest.load(Ordering::SeqCst)).max(self.published())
    }

    /// Whether some of the log of the partition at `place` is [unavailable](Engine::unavailable) from here.
    pub(crate) fn is_log_unavailable(&self, place: usize) -> bool {
        self.engine.unavailable().overlaps(&self.space.log_span(PartitionId::at(place), Slot(0)).into())
    }

    pub(crate) fn raise_newest(&self, revision: Revision) {
        self.newest.fetch_max(revision.get(), Ordering::SeqCst);
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Revision> {
        self.published.subscribe()
    }

    pub(crate) fn compacted(&self) -> Option<Revision> {
        self.compacted.get()
    }

    /// Holds the state at `revision` for a reader, unless it is compacted or has not happened yet.
    pub(crate) fn pin(&self, revision: Revision) -> Result<Pin, ReadFailure> {
        if revision > self.published() && !is_planted(PlantedBug::ReadUnresolved) {
            return Err(ReadFailure::FutureRevision);
        }
        // Pinned before the look at the compacted revision: see `Pins`.
        let pin = self.pins.pin(revision);
        match self.compacted() {
            Some(compacted) if revision < compacted => Err(ReadFailure::Compacted(compacted)),
            _ => Ok(pin),
        }
    }

    pub(crate) fn raise_compacted(&self, revision: Revision) {
        self.compacted.raise(revision);
    }

    /// Whether, in `snapshot`, nobody else has become the leader, which takes the system partition over before anything.
    ///
    /// Until somebody does, only this process reclaims, and it leaves alone what its own readers hold.
    pub(crate) async fn is_leader_in(&self, snapshot: &dyn Snapshot) -> Result<bool, ReadFailure> {
        let newest = newest_slot(snapshot, &self.space, PartitionId::SYSTEM).await?;
        Ok(newest.is_some_and(|(_, record)| record.owner == self.owner))
    }

    /// Puts changes that another process has made into the index, unless they are there, and their values at hand.
    /// Returns the keys that hang on another lease afterwards.
    ///
    /// Who owns a partition knows its changes before they are published.
    ///
    /// Each change names the version that it has replaced. Where the index has another one, one of the two processes has missed
    /// something, and nobody knows what else: this one stops. Loaded anew it is right, whichever it was.
    pub(crate) fn take_in<'a>(&self, changes: impl Iterator<Item = &'a Change>) -> Vec<Move> {
        let (mut moves, mut difference) = (Vec::new(), None);
        let mut state = self.state.write();
        let known = self.known.read();
        let Known { map, others, .. } = &*known;
        for change in changes {
            let key = &change.key;
            let Some(replaced) = state.index.take_in(change) else { continue };
            difference = difference.or_else(|| difference_of(change, replaced.version));
            let before = replaced.version.map_or(LeaseId::NONE, |meta| meta.lease);
            let after = match change.kind {
                ChangeKind::Put(meta) => meta.lease,
                ChangeKind::Delete => LeaseId::NONE,
            };
            if let Some(others) = others.get(map.place_of(key.as_slice())) {
                others.fetch_max(change.revision.get(), Ordering::SeqCst);
            }
            if before != after {
                // A copy, because attachments live longer than what the event shares its bytes with.
                let key = Key::new(bytes::Bytes::copy_from_slice(key.as_slice()));
                moves.extend(key.map(|key| (key, before, after)));
            }
        }
        drop((known, state));
        if let Some(reason) = difference {
            self.supervisor.fail(Failure { task: INDEX_CHECK, reason });
        }
        moves
    }

    /// The places of the partitions in which keys hang on `lease`. Costs a look-up for each of these, however many keys there are.
    pub(crate) fn places_of(&self, lease: LeaseId) -> Vec<usize> {
        let State { attachments, .. } = &*self.state.read();
        let Known { map, .. } = &*self.known.read();
        let place_of = |key: &Key| map.place_of(key.as_slice());
        let behind = |place: &usize| {
            let RangeEnd::Before(end) = map.range(*place).end().clone() else { return None };
            attachments.within(lease, &KeyRange::from(&Key::new(end).ok()?)).next().map(place_of)
        };
        std::iter::successors(attachments.of(lease).next().map(place_of), behind).collect()
    }

    /// Whether another process has changed something above `revision` in the partition at `place`, and it is in the index.
    pub(crate) fn is_changed_by_others(&self, place: usize, revision: Revision) -> bool {
        let known = self.known.read();
        known.others.get(place).is_some_and(|others| others.load(Ordering::SeqCst) > revision.get())
    }

    /// Keeps the values of events of other processes at hand. History shares them with the cache, where a single one may stay for long:
    /// so each has to have memory of its own.
    pub(crate) fn remember(&self, events: &[Arc<Event>]) {
        for event in events {
            let Change { key, revision, .. } = &event.change;
            self.values.changed(&self.space.object_key(key.as_slice(), *revision), event);
        }
    }

    /// Takes in what another process has made durable in a partition that it owns.
    pub(crate) fn adopt(&self, events: &[Arc<Event>]) {
        let moves = self.take_in(events.iter().map(|event| &event.change));
        self.state.write().attach(&moves);
        self.remember(events);
    }

    /// Completes when everything through `revision` is visible here, and every follower was told; `false` when that takes
    /// too long.
    pub(crate) async fn arrived(&self, revision: Revision) -> bool {
        if self.told_through() >= revision {
            return true;
        }
        let late = self.clock.now() + BEHIND_TIME_MAX;
        before(self.clock.as_ref(), late, self.shows(revision)).await.is_some()
    }

    /// Completes when everything through `revision` is visible here, and every follower was told. Cancel-safe.
    pub(crate) async fn shows(&self, revision: Revision) {
        // The sender lives as long as the partition does.
        let _ = self.told().wait_for(|published| *published >= revision).await;
    }

    /// Tells the followers of a change that is traced.
    pub(crate) fn traced(&self, revision: Revision, request: &Span) {
        let followers = self.followers.lock().clone();
        followers.iter().for_each(|follower| follower.traced(revision, request));
    }

    /// Adds a follower. Returns the published revision before the first batch that it hears of.
    pub(crate) fn follow(&self, follower: Arc<dyn Follower>) -> Revision {
        let mut followers = self.followers.lock();
        *followers = followers.iter().cloned().chain([follower]).collect();
        self.published()
    }

    /// Makes a durable batch visible: to readers, to history, to followers, in this order.
    pub(crate) fn publish(&self, batch: Arc<EventBatch>, moves: &[Move]) {
        // What leaves history is freed last: readers wait for the lock, and watchers to be told.
        let (followers, _forgotten) = {
            let followers = self.followers.lock();
            let mut state = self.state.write();
            state.attach(moves);
            let State { index, history, .. } = &mut *state;
            let forgotten = history.push(batch.clone(), index);
            self.published.send_replace(batch.revision);
            // Who follows from here on was told a revision that includes the batch.
            (followers.clone(), forgotten)
        };
        self.count(&batch.events);
        for follower in followers.iter() {
            follower.published(&batch);
        }
        self.told.send_replace(batch.revision);
    }

    /// Everything through this revision is visible, and every follower was told.
    pub(crate) fn told_through(&self) -> Revision {
        *self.told.borrow()
    }

    /// The published revision, as it moves; each once all followers were told.
    pub(crate) fn told(&self) -> watch::Receiver<Revision> {
        self.told.subscribe()
    }
}

/// What is wrong, if `change` has not replaced the version that the index has.
fn difference_of(change: &Change, in_index: Option<KeyMeta>) -> Option<String> {
    let Change { key, revision, previous, .. } = change;
    let here = in_index.map_or(Revision::NONE, |meta| meta.mod_revision);
    (here != *previous).then(|| {
        format!(
            "revision {revision} has replaced revision {previous} of the key {key}, and this server had {here} (0 is none): it has to \
             load the store anew. Please report this, and run `orlop check`"
        )
    })
}

/// Encoded `KeyValue`s at hand, by the keys of their objects.
pub(crate) type AtHand = HashMap<bytes::Bytes, bytes::Bytes>;
