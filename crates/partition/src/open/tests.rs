mod succession;

use std::assert_matches;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use base::{ManualClock, SeededRandom, Shutdown};
use bytes::Bytes;
use engine::fault::{CommitFault, Delay, FaultEngine, ReadFault};
use engine::{KeySpan, MemoryEngine, ReadError, Scan, ScanPage, Usage};
use futures_util::FutureExt;
use model::{Key, KeyMeta, KeyRange, LeaseId, LeaseTtl, Op, PutLease, PutOp, PutValue, ReadRevision, Txn};
use tokio::sync::Barrier;
use tokio::sync::mpsc::unbounded_channel;

use super::loading::{INDEX_PIECES_MAX, LEASE_PIECES};
use super::vacancy::Silence;
use super::*;
use crate::{Authority, Confirmed, NotConfirmed, Proof};

const LEASE: LeaderLease = LeaderLease { length: Duration::from_secs(2) };

fn leased() -> Settings {
    Settings { leader_lease: Some(LEASE), ..Settings::new(KeySpace::default()) }
}

/// A store that leads, on a clock that stands still: nothing happens there because it takes long.
pub(crate) async fn leader_on(engine: Arc<dyn Engine>, leader_lease: Option<LeaderLease>) -> Store {
    let world = World {
        engine,
        clock: Arc::new(ManualClock::default()),
        random: Arc::new(SeededRandom::new(1)),
        supervisor: Supervisor::new(Shutdown::new()),
    };
    Store::open(world, Settings { leader_lease, ..Settings::new(KeySpace::default()) }).await.unwrap()
}

async fn put(keys: &UserKeys, key: &str) -> Revision {
    let (value, lease) = (PutValue::Set(Bytes::new()), PutLease::Set(LeaseId::NONE));
    let put = PutOp { key: Key::new(key.to_owned()).unwrap(), value, lease, return_previous: false };
    keys.txn(Txn::only(Op::Put(put))).await.unwrap().revision
}

/// An engine with TiKV's troubles.
#[derive(Default)]
struct Troubled {
    inner: MemoryEngine,
    clock: ManualClock,
    /// Nobody leads the region of this key: what was begun there is never settled.
    unled: Option<Bytes>,
    /// A lock holds up all scans until something is settled.
    is_locked: watch::Sender<bool>,
    /// So often the [`reclaimed_key`] has to be settled before it can be read: a lock may arrive behind a search.
    locks_to_come: watch::Sender<u32>,
    /// A lock holds up reads of the compacted revision until something is settled.
    is_compacted_locked: watch::Sender<bool>,
    /// How often something was settled.
    settled: AtomicUsize,
    /// It cannot be read at all.
    is_away: AtomicBool,
    /// Nobody is told the time while a test holds this.
    tells_time: tokio::sync::Mutex<()>,
    /// Values never come.
    has_slow_values: AtomicBool,
    scanned_back_to: ScannedBackTo,
}

/// Where the spans of backward scans began: TiKV passes over all of such a span.
type ScannedBackTo = Arc<parking_lot::Mutex<Vec<Bytes>>>;

fn reclaimed_key() -> Bytes {
    KeySpace::default().reclaimed_key(PartitionId::at(0))
}

/// A snapshot of [`Troubled`].
struct BehindLock {
    inner: Box<dyn Snapshot>,
    is_locked: watch::Receiver<bool>,
    locks_to_come: watch::Receiver<u32>,
    is_compacted_locked: watch::Receiver<bool>,
    has_slow_values: bool,
    scanned_back_to: ScannedBackTo,
}

#[async_trait]
impl Snapshot for BehindLock {
    async fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        self.inner.get(key).await
    }

    async fn get_many(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, ReadError> {
        self.locks_to_come
            .clone()
            .wait_for(|locks| *locks == 0 || !keys.contains(&reclaimed_key()))
            .await
            .unwrap();
        let are_others = !keys.contains(&KeySpace::default().compacted_key());
        self.is_compacted_locked.clone().wait_for(|is_locked| !is_locked || are_others).await.unwrap();
        let are_values =
            keys.iter().any(|key| *key >= KeySpace::default().object_span(&KeyRange::all()).start);
        if self.has_slow_values && are_values {
            std::future::pending().await
        } else {
            self.inner.get_many(keys).await
        }
    }

    async fn scan(&self, scan: &Scan) -> Result<ScanPage, ReadError> {
        self.is_locked.clone().wait_for(|is_locked| !is_locked).await.unwrap();
        if scan.direction == engine::Direction::Backward {
            self.scanned_back_to.lock().push(scan.span.start.clone());
        }
        self.inner.scan(scan).await
    }
}

impl Troubled {
    /// A process of its own, on the engine's clock.
    fn world(self: &Arc<Troubled>, seed: u64) -> World {
        let (clock, random) = (Arc::new(self.clock.clone()), Arc::new(SeededRandom::new(seed)));
        World { engine: self.clone(), clock, random, supervisor: Supervisor::new(Shutdown::new()) }
    }

    /// What `work` comes to, unless that takes more than `time`.
    async fn within<T>(&self, time: Duration, work: impl Future<Output = T>) -> Option<T> {
        let late = self.clock.now() + time;
        let passing = async {
            while self.clock.now() < late {
                self.clock.advance(Duration::from_millis(1));
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            biased;
            done = work => Some(done),
            () = passing => None,
        }
    }
}

#[async_trait]
impl Engine for Troubled {
    async fn snapshot(&self) -> Result<Box<dyn Snapshot>, ReadError> {
        if self.is_away.load(Ordering::Relaxed) {
            return Err(ReadError::Unavailable("away".to_owned()));
        }
        Ok(Box::new(BehindLock {
            inner: self.inner.snapshot().await?,
            is_locked: self.is_locked.subscribe(),
            locks_to_come: self.locks_to_come.subscribe(),
            is_compacted_locked: self.is_compacted_locked.subscribe(),
            has_slow_values: self.has_slow_values.load(Ordering::Relaxed),
            scanned_back_to: self.scanned_back_to.clone(),
        }))
    }

    async fn commit(&self, batch: Batch) -> Result<(), CommitError> {
        self.inner.commit(batch).await
    }

    async fn split_points(&self, range: KeySpan, pieces: usize) -> Result<Vec<Bytes>, ReadError> {
        self.inner.split_points(range, pieces).await
    }

    async fn time(&self) -> Result<Duration, ReadError> {
        drop(self.tells_time.lock().await);
        Ok(self.clock.now())
    }

    async fn settle(&self, spans: &[KeySpan]) -> Result<(), ReadError> {
        self.settled.fetch_add(1, Ordering::Relaxed);
        self.is_locked.send_replace(false);
        self.is_compacted_locked.send_replace(false);
        let is_settled = |key: &Bytes| {
            spans.iter().any(|span| span.start <= *key && span.end.as_ref().is_none_or(|end| key < end))
        };
        if is_settled(&reclaimed_key()) {
            self.locks_to_come.send_modify(|locks| *locks = locks.saturating_sub(1));
        }
        if self.unled.iter().any(is_settled) { std::future::pending().await } else { Ok(()) }
    }

    fn usage(&self) -> Usage {
        self.inner.usage()
    }

    async fn reclaim(&self) -> Result<(), ReadError> {
        self.inner.reclaim().await
    }

    async fn close(&self) {
        self.inner.close().await;
    }
}

/// As after PD has changed its leader.
#[test]
fn a_time_in_which_nobody_could_look_is_no_silence_of_the_leader() {
    let lease = LeaderLease { length: Duration::from_secs(2) };
    let mut silence = Silence::new(Slot(7), Duration::ZERO);
    assert!(!silence.lasts_a_lease(Duration::from_secs(20), lease), "the leader is given time to write");
    let mut now = Duration::from_secs(20);
    while !silence.lasts_a_lease(now, lease) {
        now += lease.look();
    }
    assert!(now > Duration::from_secs(21) && now < Duration::from_secs(22), "{now:?}");
}

#[tokio::test]
async fn a_region_of_the_index_without_a_leader_holds_up_no_takeover() {
    let unled = Some(KeySpace::default().index_key(b"k"));
    let engine = Arc::new(Troubled { unled, ..Troubled::default() });
    let store =
        engine.within(2 * LEASE.length, Store::open(engine.world(1), leased())).await.unwrap().unwrap();
    assert!(*store.leading().borrow());
}

/// As of reclaiming, which is dropped in the middle of a commit when a leader stops.
#[tokio::test]
async fn a_lock_that_arrives_behind_a_hand_over_is_not_waited_for() {
    let engine = Arc::<Troubled>::default();
    let leader = Store::open(engine.world(1), leased()).await.unwrap();
    let (_next, candidate) = Store::join(engine.world(2), leased(), Presence::default()).await.unwrap();
    engine.locks_to_come.send_replace(2);
    leader.system.give_up();
    engine.within(LEASE.length / 4, candidate.lead()).await.unwrap().unwrap();
}

/// Or thousands of regions, which take as long.
#[tokio::test]
async fn a_region_of_objects_without_a_leader_holds_up_a_takeover_little_and_a_hand_over_not_at_all() {
    let unled = Some(KeySpace::default().object_key(b"k", Revision::FIRST));
    let engine = Arc::new(Troubled { unled, ..Troubled::default() });
    for (seed, millis) in [(1, 300), (2, 50)] {
        let world = engine.world(seed);
        let supervisor = world.supervisor.clone();
        engine.within(Duration::from_millis(millis), Store::open(world, leased())).await.unwrap().unwrap();
        supervisor.shutdown().begin();
        assert!(supervisor.drain(Duration::from_secs(60)).await);
    }
}

/// A candidate beside a leader that writes nothing any more: its clock stands still.
async fn beside_a_dead_leader() -> (Arc<Troubled>, [Store; 2], Candidate) {
    let engine = Arc::new(Troubled::default());
    let dead = leader_on(engine.clone(), Some(LEASE)).await;
    let (store, candidate) = Store::join(engine.world(2), leased(), Presence::default()).await.unwrap();
    (engine, [dead, store], candidate)
}

#[tokio::test]
async fn a_leader_that_died_within_a_heartbeat_is_replaced_after_a_lease_as_any_other() {
    let (engine, _stores, candidate) = beside_a_dead_leader().await;
    let mut leading = pin!(candidate.lead());
    assert_eq!(engine.within(LEASE.beat(), &mut leading).await, None);
    engine.is_locked.send_replace(true);
    assert_eq!(engine.within(LEASE.length - LEASE.beat(), &mut leading).await, None);
    assert!(*engine.is_locked.borrow(), "within its lease nothing of the leader's is broken off");
    assert_eq!(engine.within(LEASE.beat(), &mut leading).await, Some(Ok(())));
}

#[tokio::test]
async fn so_is_one_whose_last_records_nobody_had_seen_and_no_earlier() {
    let (engine, [dead, _store], candidate) = beside_a_dead_leader().await;
    let mut leading = pin!(candidate.lead());
    assert_eq!(engine.within(2 * LEASE.beat(), &mut leading).await, None);
    for id in 1..20 {
        dead.system.grant(LeaseId(id), LeaseTtl::clamped(60, 1).unwrap()).await.unwrap();
    }
    engine.is_locked.send_replace(true);
    assert_eq!(engine.within(LEASE.length, &mut leading).await, None);
    assert_eq!(engine.within(LEASE.beat(), &mut leading).await, Some(Ok(())));
}

#[tokio::test]
async fn the_longer_lease_of_a_leader_that_came_while_a_look_was_held_up_is_waited_for() {
    let (engine, _stores, candidate) = beside_a_dead_leader().await;
    let mut leading = pin!(candidate.lead());
    assert_eq!(engine.within(LEASE.beat(), &mut leading).await, None);
    let (longer, way) =
        (LeaderLease { length: 3 * LEASE.length }, Arc::new(FaultEngine::new(engine.clone())));
    let world = World { engine: way.clone(), ..engine.world(3) };
    let opening = Store::open(world, Settings { leader_lease: Some(longer), ..leased() });
    let _next = engine.within(2 * longer.length, opening).await.unwrap().unwrap();
    let _heartbeat = way.hold_next_commit();
    engine.is_locked.send_replace(true);
    assert_eq!(engine.within(longer.length, &mut leading).await, None);
}

#[test]
fn without_the_silence_a_living_leader_is_replaced() {
    let test = "open::tests::a_leader_that_died_within_a_heartbeat_is_replaced_after_a_lease_as_any_other";
    assert!(base::is_found_by(base::PlantedBug::ImpatientCandidate, test).unwrap());
}

#[tokio::test]
async fn an_owner_whose_batch_is_stuck_leaves_the_lead_to_others_until_that_has_ended() {
    let (engine, [_dead, store], candidate) = beside_a_dead_leader().await;
    let stuck = store.ownership.shared.begun.begin(0, Revision::new(9));
    let mut leading = pin!(candidate.lead());
    assert_eq!(engine.within(3 * LEASE.length, &mut leading).await, None);
    drop(stuck);
    assert_eq!(engine.within(2 * LEASE.length, &mut leading).await, Some(Ok(())));
}

/// As [`beside_a_dead_leader`], which has published a revision that the candidate lacks. It reaches the engine through the wrapper.
async fn behind_a_dead_leader() -> (Arc<Troubled>, Arc<FaultEngine>, [Store; 2], Candidate) {
    let engine = Arc::new(Troubled::default());
    let dead = leader_on(engine.clone(), Some(LEASE)).await;
    dead.keys.split(Key::new("k").unwrap()).await.unwrap();
    let wrapper = Arc::new(FaultEngine::new(engine.clone()));
    let world = World { engine: wrapper.clone(), ..engine.world(2) };
    let (store, candidate) = Store::join(world, leased(), Presence::default()).await.unwrap();
    put(&dead.keys, "k").await;
    (engine, wrapper, [dead, store], candidate)
}

#[async_trait]
impl Authority for Confirmed {
    async fn confirm(&self) -> Result<Confirmed, NotConfirmed> {
        Ok(*self)
    }
}

#[tokio::test]
async fn who_was_catching_up_goes_on_with_that_before_it_keeps_others_from_leading() {
    for has_only_asked in [false, true] {
        let (engine, wrapper, [dead, store], candidate) = behind_a_dead_leader().await;
        let revision = dead.keys.published();
        if has_only_asked {
            store.ask_through(Arc::new(Confirmed { revision, compacted: None }));
            store.role.ask().await.unwrap();
        } else {
            wrapper.script_reads([ReadFault::Unavailable]);
            store.replica().catch_up(revision).await.unwrap_err();
        }
        let takeover = wrapper.hold_next_commit();
        tokio::select! {
            led = engine.within(3 * LEASE.length, candidate.lead()) => panic!("{led:?}"),
            () = takeover.reached() => assert_eq!(store.keys.published(), revision),
        }
    }
}

#[tokio::test]
async fn leases_and_alarms_that_cannot_be_written_cost_neither_the_lead_nor_a_compaction_beside_them() {
    let engine = Arc::new(Troubled::default());
    let wrapper = Arc::new(FaultEngine::new(engine.clone()));
    let leader = Store::open(World { engine: wrapper.clone(), ..engine.world(1) }, leased()).await.unwrap();
    let (revision, system) = (put(&leader.keys, "a").await, &leader.system);
    wrapper.take_down([KeySpace::default().system_span().into()]);
    let grant = system.grant(LeaseId(1), LeaseTtl::clamped(60, 1).unwrap());
    let all =
        async { tokio::join!(grant, system.raise(layout::system::Alarm::NoSpace), system.compact(revision)) };
    let (granted, raised, compacted) = engine.within(LEASE.length * 3, all).await.unwrap();
    for outcome in [granted, raised] {
        assert_matches!(outcome, Err(crate::SystemFailure::Unavailable(_)));
    }
    assert_eq!((compacted, system.confirm().await), (Ok(()), Ok(())));
}

#[tokio::test]
async fn a_record_of_the_leader_names_what_is_published_and_not_what_is_only_acknowledged() {
    let engine = Arc::new(Troubled::default());
    let wrapper = Arc::new(FaultEngine::new(engine.clone()));
    let leader = leader_on(wrapper.clone(), Some(LEASE)).await;
    leader.keys.split(Key::new("m").unwrap()).await.unwrap();
    let (store, candidate) = Store::join(engine.world(2), leased(), Presence::default()).await.unwrap();
    let mut looking = pin!(candidate.lead());
    let mut named = async |lease| {
        leader.system.grant(LeaseId(lease), LeaseTtl::clamped(60, 1).unwrap()).await.unwrap();
        assert_eq!(engine.within(LEASE.beat(), &mut looking).await, None);
        store.published_by_leader()
    };
    let (published, stuck) = (put(&leader.keys, "z").await, wrapper.hold_next_commit());
    let (_, overtaking) = tokio::join!(put(&leader.keys, "a"), async {
        stuck.reached().await;
        let overtaking = put(&leader.keys, "z").await;
        assert_eq!(named(1).await, published);
        stuck.release();
        overtaking
    });
    assert_eq!(named(2).await, overtaking);
}

#[tokio::test]
async fn who_has_taken_a_log_over_catches_up_without_a_scan_over_all_of_it() {
    let (engine, _, [dead, store], candidate) = behind_a_dead_leader().await;
    engine.within(3 * LEASE.length, candidate.lead()).await.unwrap().unwrap();
    assert_eq!(store.keys.published(), dead.keys.published());
    let (space, scans) = (KeySpace::default(), engine.scanned_back_to.lock().clone());
    let slots = scans.iter().filter_map(|start| space.decode_log_key(start).ok());
    let slots: Vec<_> = slots.filter(|(log, _)| *log == PartitionId::at(1)).map(|(_, slot)| slot).collect();
    // The last one is of the catching up.
    assert_eq!(slots.last(), store.assignments().ends().slots.get(&PartitionId::at(1)), "{slots:?}");
}

#[tokio::test]
async fn who_is_still_catching_up_learns_that_another_one_leads() {
    let (engine, _, [dead, store], candidate) = behind_a_dead_leader().await;
    store.ask_through(Arc::new(Confirmed { revision: dead.keys.published(), compacted: None }));
    store.role.ask().await.unwrap();
    engine.has_slow_values.store(true, Ordering::Relaxed);
    let mut leading = pin!(candidate.lead());
    assert_eq!(engine.within(2 * LEASE.length, &mut leading).await, None);
    let next =
        engine.within(2 * LEASE.length, Store::open(engine.world(3), leased())).await.unwrap().unwrap();
    assert_eq!(engine.within(LEASE.beat(), &mut leading).await, None);
    assert_eq!(store.term(), next.term());
}

#[tokio::test]
async fn and_so_does_who_was_deposed_within_its_own_takeover() {
    let (engine, _, [dead, store], candidate) = behind_a_dead_leader().await;
    engine.has_slow_values.store(true, Ordering::Relaxed);
    let mut leading = pin!(candidate.lead());
    assert_eq!(engine.within(2 * LEASE.length, &mut leading).await, None);
    let next =
        engine.within(2 * LEASE.length, Store::open(engine.world(3), leased())).await.unwrap().unwrap();
    assert_eq!(next.term(), dead.term() + 2, "there was one in between");
    assert_eq!(engine.within(LEASE.length, &mut leading).await, None);
    assert_eq!(store.term(), next.term());
}

#[tokio::test]
async fn who_is_named_as_the_leader_and_has_not_written_the_log_is_not_believed() {
    let (engine, [dead, store], candidate) = beside_a_dead_leader().await;
    let (space, real) = (KeySpace::default(), dead.leader().borrow().clone().unwrap());
    let mut stray = real.clone();
    stray.epoch.0 += 1;
    let mut leading = pin!(candidate.lead());
    for named in [stray, real.clone()] {
        let mut batch = engine::Batch::new();
        space.leader_records(&named).into_iter().for_each(|(key, value)| batch.put(key, value));
        engine.commit(batch).await.unwrap();
        assert_eq!(engine.within(LEASE.beat(), &mut leading).await, None);
    }
    assert_eq!(store.leader().borrow().as_ref(), Some(&real));
}

#[tokio::test]
async fn who_loads_while_the_leader_writes_misses_nothing() {
    let engine = Arc::new(Troubled::default());
    let leader = leader_on(engine.clone(), Some(LEASE)).await;
    let keys = leader.keys.clone();
    let writes_a_key: Delay = Arc::new(move |_| {
        let keys = keys.clone();
        Box::pin(async move {
            put(&keys, &keys.revision().to_string()).await;
        })
    });
    let between_reads = FaultEngine::with_delay(engine.clone(), writes_a_key);
    between_reads.script_reads([ReadFault::Delay(Duration::from_secs(1)); 20]);
    let world = World { engine: Arc::new(between_reads), ..engine.world(2) };
    let (store, _candidate) = Store::join(world, leased(), Presence::default()).await.unwrap();
    while store.keys.published() < leader.keys.published() {
        store.replica.catch_up(leader.keys.published()).await.unwrap();
    }
    assert!(leader.keys.key_count() > 3);
    assert_eq!(store.keys.key_count(), leader.keys.key_count());
}

#[test]
fn without_r25_it_misses_what_came_between_two_snapshots() {
    let test = "open::tests::who_loads_while_the_leader_writes_misses_nothing";
    assert!(base::is_found_by(base::PlantedBug::LoadedInTwo, test).unwrap());
}

#[tokio::test]
async fn nobody_takes_over_while_the_longer_lease_of_the_leader_runs() {
    let (engine, length) = (Arc::new(Troubled::default()), 10 * LEASE.length);
    // Its own clock stands still: it writes no heartbeat.
    let leader = leader_on(engine.clone(), Some(LeaderLease { length })).await;
    let mut next = pin!(Store::open(engine.world(2), leased()));
    assert!(engine.within(length - LEASE.beat(), &mut next).await.is_none());
    leader.keys.confirm().await.unwrap();
    engine.within(LEASE.length, &mut next).await.unwrap().unwrap();
    assert_eq!(leader.keys.confirm().await, Err(NotConfirmed::Lapsed));
}

#[tokio::test]
async fn who_slept_over_its_takeover_does_not_hide_the_longer_lease_of_the_leader() {
    let (engine, length) = (Arc::new(Troubled::default()), 3 * LEASE.length);
    let leader = leader_on(engine.clone(), Some(LeaderLease { length })).await;
    let wrapper = Arc::new(FaultEngine::new(engine.clone()));
    let (takeover, world) =
        (wrapper.hold_next_commit(), World { engine: wrapper.clone(), ..engine.world(2) });
    let mut sleeper = pin!(Store::open(world, leased()));
    assert!(engine.within(2 * length, &mut sleeper).await.is_none());
    takeover.reached().await;
    // So many slots that the one is trimmed which the sleeper is about to take.
    for id in 1..1500 {
        leader.system.grant(LeaseId(id), LeaseTtl::clamped(60, 1).unwrap()).await.unwrap();
    }
    let before = engine.usage();
    takeover.release();
    assert!(engine.within(LEASE.look(), &mut sleeper).await.is_none());
    assert_ne!(engine.usage(), before, "its takeover was committed");
    let newcomer = engine.within(2 * LEASE.length, Store::open(engine.world(3), leased())).await;
    leader.keys.confirm().await.unwrap();
    assert!(newcomer.is_none(), "two lead at once");
}

#[tokio::test]
async fn a_first_heartbeat_that_is_lost_is_written_again_in_the_same_term() {
    let (engine, wrapper, [dead, store], candidate) = behind_a_dead_leader().await;
    wrapper.script_commits([CommitFault::Pass, CommitFault::UndeterminedNotApplied]);
    assert_eq!(engine.within(2 * LEASE.length, candidate.lead()).await, Some(Ok(())));
    store.keys.confirm().await.unwrap();
    let (newcomer, looks) = Store::join(engine.world(3), leased(), Presence::default()).await.unwrap();
    assert_eq!(engine.within(LEASE.look(), looks.lead()).await, None);
    assert_eq!(newcomer.term(), dead.term() + 1);
}

#[tokio::test]
async fn a_heartbeat_that_is_answered_after_another_one_has_taken_over_gives_no_lease() {
    let engine = Arc::new(Troubled::default());
    let wrapper = Arc::new(FaultEngine::new(engine.clone()));
    let leader = leader_on(wrapper.clone(), Some(LEASE)).await;
    let answer = wrapper.hold_next_answer();
    let overtaken = async {
        answer.reached().await;
        engine.within(2 * LEASE.length, Store::open(engine.world(2), leased())).await.unwrap().unwrap();
        answer.release();
    };
    tokio::join!(leader.system.raise(layout::system::Alarm::NoSpace), overtaken).0.unwrap();
    assert_eq!(leader.keys.confirm().await, Err(NotConfirmed::Lapsed));
}

#[test]
fn with_a_lease_from_the_answer_on_two_lead_at_once() {
    let test = "open::tests::a_heartbeat_that_is_answered_after_another_one_has_taken_over_gives_no_lease";
    assert!(base::is_found_by(base::PlantedBug::LeaseFromTheEnd, test).unwrap());
}

#[tokio::test]
async fn a_look_that_is_held_up_while_nothing_can_be_read_is_no_silence() {
    let (engine, _stores, candidate) = beside_a_dead_leader().await;
    let mut leading = pin!(candidate.lead());
    assert_eq!(engine.within(LEASE.beat(), &mut leading).await, None);
    engine.is_locked.send_replace(true);
    assert_eq!(engine.within(2 * LEASE.look(), &mut leading).await, None);
    engine.is_away.store(true, Ordering::Relaxed);
    assert_eq!(engine.within(3 * LEASE.length, &mut leading).await, None);
    assert!(*engine.is_locked.borrow());
}

/// Meanwhile its heartbeats keep everybody else from leading.
#[tokio::test]
async fn a_part_of_a_takeover_that_is_refused_slowly_is_given_up_by_the_time() {
    let engine = Arc::new(Troubled::default());
    let opening = Opening::new(engine.world(1), leased(), Presence::default());
    let refused = || async {
        engine.clock.advance(Duration::from_secs(10));
        Err::<(), _>(ReadFailure::Unavailable("too late".to_owned()))
    };
    assert!(engine.within(Duration::from_secs(3600), opening.patiently(refused)).await.unwrap().is_err());
    assert!((30..60).contains(&engine.clock.now().as_secs()), "after {:?}", engine.clock.now());
}

/// A snapshot whose scans each wait until so many are under way.
struct Together(Box<dyn Snapshot>, Barrier);

#[async_trait]
impl Snapshot for Together {
    async fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        self.0.get(key).await
    }

    async fn get_many(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, ReadError> {
        self.0.get_many(keys).await
    }

    async fn scan(&self, scan: &Scan) -> Result<ScanPage, ReadError> {
        self.1.wait().await;
        self.0.scan(scan).await
    }
}

#[tokio::test]
async fn the_pieces_of_the_index_are_read_at_the_same_time_and_are_one_afterwards() {
    let (engine, space) = (Arc::new(Troubled::default()), KeySpace::default());
    let keys: Vec<_> = (0..5000).map(|number| format!("{number:04}").into_bytes()).collect();
    let (create_revision, mod_revision) = (Revision::FIRST, Revision::FIRST);
    let meta = KeyMeta { create_revision, mod_revision, version: 1, lease: LeaseId::NONE, value_len: 0 };
    let mut batch = engine::Batch::new();
    for record in keys.iter().map(|key| space.index_key(key)) {
        batch.put(record.clone(), space.encode_index(&record, &meta));
    }
    engine.commit(batch).await.unwrap();
    let snapshot = Together(engine.snapshot().await.unwrap(), Barrier::new(INDEX_PIECES_MAX));
    let opening = Opening::new(engine.world(1), leased(), Presence::default());
    let index = engine.within(LEASE.length, opening.load_index(&snapshot)).await.unwrap().unwrap();
    assert_eq!(index.sample(&KeyRange::all(), Revision::FIRST, usize::MAX), keys);
    assert!(index.len() == keys.len() && keys.iter().all(|key| index.newest(key) == Some(meta)));
}

#[tokio::test]
async fn the_pieces_of_the_leases_are_read_at_the_same_time_and_leave_none_out() {
    let engine = Arc::new(Troubled::default());
    let system = leader_on(engine.clone(), None).await.system;
    let border = i64::MAX / LEASE_PIECES;
    for id in [i64::MIN, -1, 1, border - 1, border, 7 * border, i64::MAX] {
        system.grant(LeaseId(id), LeaseTtl::clamped(60, 1).unwrap()).await.unwrap();
    }
    system.raise(layout::system::Alarm::NoSpace).await.unwrap();
    let snapshot = Together(engine.snapshot().await.unwrap(), Barrier::new(LEASE_PIECES.try_into().unwrap()));
    let opening = Opening::new(engine.world(1), leased(), Presence::default());
    let tables = engine.within(LEASE.length, opening.load_tables(&snapshot)).await.unwrap().unwrap();
    assert_eq!((tables.leases, tables.alarms.len()), (system.leases().into_iter().collect(), 1));
}

/// A leader of two partitions with a clock of its own, and its way to the engine.
async fn leader_of_halves(engine: &Arc<Troubled>, clock: &ManualClock) -> (Store, Arc<FaultEngine>) {
    let way = Arc::new(FaultEngine::new(engine.clone()));
    let world = World { engine: way.clone(), clock: Arc::new(clock.clone()), ..engine.world(1) };
    let partitions = PartitionMap::split_at(&[Key::new("m").unwrap()]).unwrap();
    (Store::open(world, Settings { partitions, ..leased() }).await.unwrap(), way)
}

#[tokio::test]
async fn a_leader_whose_lease_has_run_out_gives_an_owner_no_revisions_unless_its_own_clock_has_stood_still() {
    let (engine, own_clock) = (Arc::new(Troubled::default()), ManualClock::default());
    let (leader, way) = leader_of_halves(&engine, &own_clock).await;
    let (assignments, member, system) = (leader.assignments(), Incarnation(7), &leader.system);
    let record = async || system.grant(LeaseId(1), LeaseTtl::clamped(60, 1).unwrap()).await.unwrap();
    let ((says, from_member), (to_member, mut hears)) = (unbounded_channel(), unbounded_channel());
    tokio::join!(assignments.serve(member, from_member, to_member), async move {
        assert!(assignments.assign(0, Some(member)));
        let Some(ToOwner::Assign(tenure, _)) = hears.recv().await else { panic!() };
        says.send(FromOwner::Owns(tenure)).unwrap();
        let mut is_granted = async |proof| {
            says.send(FromOwner::Take(tenure, 1, 1, Vec::new(), proof)).unwrap();
            matches!(hears.recv().await, Some(ToOwner::Granted(_, _, Ok(_))))
        };
        assert!(is_granted(Proof::Grant).await);
        engine.clock.advance(LEASE.length);
        assert_eq!((is_granted(Proof::Grant).await, is_granted(Proof::Slot).await), (false, true));

        // A record counts from its begin, however late its answer is.
        let answer = way.hold_next_answer();
        let ((), _next_heartbeat) = tokio::join!(record(), async {
            answer.reached().await;
            own_clock.advance(LEASE.length);
            engine.clock.advance(LEASE.length);
            answer.release();
            way.hold_next_commit()
        });
        assert!(!is_granted(Proof::Slot).await);
    });
}

#[tokio::test]
async fn a_read_waits_for_nothing_that_is_acknowledged_while_the_lease_is_looked_at() {
    let engine = Arc::new(Troubled::default());
    let (Store { keys, system: _leads, .. }, way) = leader_of_halves(&engine, &engine.clock).await;
    let (silence, mut view) = (engine.tells_time.lock().await, pin!(keys.view(ReadRevision::Latest)));
    assert!(view.as_mut().now_or_never().is_none());
    let earlier = way.hold_next_commit();
    tokio::join!(put(&keys, "a"), async {
        earlier.reached().await;
        assert_eq!(put(&keys, "z").await.get(), 3);
        drop(silence);
        assert_eq!(view.now_or_never().expect("it waits for 3").unwrap().revision(), Revision::FIRST);
        earlier.release();
    });
}

/// A leader that takes so many milliseconds for each of its next answers.
struct Halting(ManualClock, parking_lot::Mutex<std::array::IntoIter<u64, 3>>);

#[async_trait]
impl Authority for Halting {
    async fn confirm(&self) -> Result<Confirmed, NotConfirmed> {
        self.0.advance(Duration::from_millis(self.1.lock().next().unwrap()));
        Ok(Confirmed { revision: Revision::FIRST, compacted: None })
    }
}

#[tokio::test]
async fn a_pause_of_the_leader_is_not_taken_for_lag_of_who_follows() {
    for (answers, keeps_up) in [([1, 600, 600], true), ([600, 1, 600], true), ([600, 600, 1], false)] {
        let engine = Arc::<Troubled>::default();
        let _leader = leader_on(engine.clone(), Some(LEASE)).await;
        let (store, _candidate) = Store::join(engine.world(2), leased(), Presence::default()).await.unwrap();
        store.ask_through(Arc::new(Halting(engine.clock.clone(), answers.into_iter().into())));
        assert_eq!(store.keeps_up(Duration::from_millis(500)).await, keeps_up, "{answers:?}");
    }
}

/// The records of the two lie in different regions.
#[tokio::test]
async fn a_compaction_is_not_refused_with_a_lease_that_shares_its_record() {
    let space = KeySpace::default();
    for (down, is_compacted) in [(space.system_span(), true), (space.meta_span(), false)] {
        let engine = Arc::<Troubled>::default();
        let way = Arc::new(FaultEngine::new(engine.clone()));
        let store = Store::open(World { engine: way.clone(), ..engine.world(1) }, leased()).await.unwrap();
        let revision = put(&store.keys, "k").await;
        way.take_down([down.into()]);
        let grant = store.system.grant(LeaseId(1), LeaseTtl::clamped(60, 1).unwrap());
        let both = futures_util::future::join(store.system.compact(revision), grant);
        let (compacted, granted) = engine.within(10 * LEASE.length, both).await.unwrap();
        // Which of the regions is down is not known, so the lease goes either way.
        assert_matches!(granted, Err(crate::SystemFailure::Unavailable(_)));
        assert_eq!([compacted.is_ok(), store.system.compacted().is_some()], [is_compacted; 2]);
    }
}
