use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use base::{ManualClock, SeededRandom, Shutdown, Supervisor};
use engine::fault::{Delay, FaultEngine, ReadFault};
use engine::{Engine, MemoryEngine};
use layout::KeySpace;
use model::{DeleteOp, Key, KeyRange, LeaseId, Op, PutLease, PutOp, PutValue, ReadRevision, Revision, Txn};
use partition::{Authority, Confirmed, NotConfirmed, Presence, Settings, Store, World};
use prometheus_client::registry::Registry;
use proto::etcdserverpb::{HashKvRequest, HashRequest, RangeRequest};
use proto::service::kv_server::Kv;
use proto::service::maintenance_server::Maintenance;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::task::coop::unconstrained;
use tonic::Request;
use watch::History;

use super::*;
use crate::clients::{Clients, ROOM_AGAIN_AFTER};
use crate::config::{ClientLimits, Config};
use crate::metrics::Metrics;
use crate::permissions::Permissions;
use crate::rpc::kv::KvService;
use crate::rpc::maintenance::MaintenanceService;
use crate::server::{Parts, Server};
use crate::watch::PartitionHistory;

/// A leader that answers one question and is gone.
struct AnswersOnce {
    revision: Revision,
    asked: AtomicUsize,
}

#[async_trait]
impl Authority for AnswersOnce {
    async fn confirm(&self) -> Result<Confirmed, NotConfirmed> {
        match self.asked.fetch_add(1, Ordering::Relaxed) {
            0 => Ok(Confirmed { revision: self.revision, compacted: None }),
            _ => Err(NotConfirmed::Behind),
        }
    }
}

fn put(number: usize) -> Op {
    Op::Put(PutOp {
        key: key(number),
        value: PutValue::Set("v".into()),
        lease: PutLease::Set(LeaseId::NONE),
        return_previous: false,
    })
}

fn server(store: Store, world: World) -> Server {
    server_with(None, store, world)
}

fn server_with(permissions: Option<Permissions>, store: Store, world: World) -> Server {
    let World { engine, clock, random, supervisor } = world;
    let mut registry = Registry::default();
    let metrics = Metrics::new(&mut registry);
    Server::new(Parts {
        store,
        engine,
        clock,
        random,
        supervisor,
        permissions,
        config: Config { reads_ahead: true, ..Config::default() },
        fleet: None,
        tracing: None,
        metrics,
        registry: Arc::new(registry),
    })
}

#[tokio::test]
async fn the_leader_is_asked_once_for_all_pieces_and_not_for_serializable_ones() {
    let engine = Arc::new(MemoryEngine::new());
    let world = |seed| World {
        engine: engine.clone(),
        clock: Arc::new(ManualClock::default()),
        random: Arc::new(SeededRandom::new(seed)),
        supervisor: Supervisor::new(Shutdown::new()),
    };
    let settings = Settings::new(KeySpace::new("").unwrap());
    let leader = Store::open(world(1), settings.clone()).await.unwrap();
    let puts = Txn { success: (0..100).map(put).collect(), ..Txn::default() };
    let revision = leader.keys.txn(puts).await.unwrap().revision;

    let (follower, _candidate) = Store::join(world(2), settings, Presence::default()).await.unwrap();
    let authority = Arc::new(AnswersOnce { revision, asked: AtomicUsize::new(0) });
    follower.ask_through(authority.clone());
    let server = server(follower, world(3));
    let answer: Vec<Piece> =
        pieces(server.shared.backend.clone(), Extensions::new(), RangeOp::of(KeyRange::all()), false)
            .collect()
            .await;
    let keys = answer.iter().map(|piece| piece.as_ref().unwrap().range_response.as_ref().unwrap().kvs.len());
    assert_eq!((answer.len() > 3, keys.sum()), (true, 100));
    assert_eq!(authority.asked.load(Ordering::Relaxed), 1);

    // It answers no more.
    let stream = |serializable| {
        pieces(server.shared.backend.clone(), Extensions::new(), RangeOp::of(KeyRange::all()), serializable)
    };
    assert!(stream(true).all(async |piece| piece.is_ok()).await);
    assert!(stream(false).all(async |piece| piece.is_err()).await);
}

/// A server that asks its engine for every value.
async fn forgetful(delay: Delay) -> (Arc<FaultEngine>, Server) {
    forgetful_at(delay, ManualClock::default()).await
}

pub(crate) async fn forgetful_at(delay: Delay, clock: ManualClock) -> (Arc<FaultEngine>, Server) {
    let engine = Arc::new(FaultEngine::with_delay(Arc::new(MemoryEngine::new()), delay));
    let world = World {
        engine: engine.clone(),
        clock: Arc::new(clock),
        random: Arc::new(SeededRandom::new(1)),
        supervisor: Supervisor::new(Shutdown::new()),
    };
    let forgetful =
        Settings { history_bytes_max: 0, cache_bytes_max: 0, ..Settings::new(KeySpace::new("").unwrap()) };
    let store = Store::open(world.clone(), forgetful).await.unwrap();
    (engine, server(store, world))
}

/// Else the one would hold its revision, and the other one a snapshot, for as long as their clients take nothing.
#[tokio::test]
async fn a_piece_and_a_page_of_history_are_read_on_while_their_streams_are_not_polled() {
    let has_waited = Arc::new(Notify::new());
    let waits = has_waited.clone();
    let delay = move |_| {
        let waits = waits.clone();
        tokio::task::yield_now().map(move |()| waits.notify_one()).boxed()
    };
    let (engine, server) = forgetful(Arc::new(delay)).await;
    let store = &server.shared.backend.store;
    for number in 0..2 {
        store.keys.txn(Txn::only(put(number))).await.unwrap();
    }
    let (history, all) = (PartitionHistory::new(store.keys.clone()), KeyRange::all());
    let mut stream = pieces(server.shared.backend.clone(), Extensions::new(), RangeOp::of(all.clone()), true);
    for mut parked in
        [stream.next().map(drop).boxed(), history.events(Revision::FIRST, &all).map(drop).boxed()]
    {
        engine.script_reads([ReadFault::Delay(Duration::from_secs(1))]);
        assert_eq!(parked.as_mut().now_or_never(), None);
        // A backstop: nothing here takes time.
        tokio::time::timeout(Duration::from_secs(60), has_waited.notified()).await.expect("it goes on");
    }
}

const KEYS: usize = 1000;

/// A stream of [`KEYS`] keys for a client with these turns, behind its first piece.
async fn under_way(server: &Server, turns: &Arc<Turns>) -> BoxStream<'static, Piece> {
    under_way_for(server, turns.clone()).await
}

async fn under_way_for(
    server: &Server,
    whose: impl Clone + Send + Sync + 'static,
) -> BoxStream<'static, Piece> {
    let backend = &server.shared.backend;
    backend.store.keys.txn(Txn { success: (0..KEYS).map(put).collect(), ..Txn::default() }).await.unwrap();
    let mut extensions = Extensions::new();
    extensions.insert(whose);
    let mut stream = pieces(backend.clone(), extensions, RangeOp::of(KeyRange::all()), false);
    assert_eq!(keys_of([stream.next().await.unwrap()]), Vec::from_iter(0..10));
    stream
}

fn keys_of(pieces: impl IntoIterator<Item = Piece>) -> Vec<usize> {
    let versions = pieces.into_iter().flat_map(|piece| piece.unwrap().range_response.unwrap().kvs);
    let keys = versions.map(|version| layout::object::key_of(&version).unwrap());
    keys.map(|key| str::from_utf8(&key).unwrap().parse().unwrap()).collect()
}

pub(crate) fn at_once() -> Delay {
    Arc::new(|_| ready(()).boxed())
}

fn free(turns: &Turns) -> Vec<tokio::sync::OwnedSemaphorePermit> {
    std::iter::from_fn(|| turns.piece_ahead()).collect()
}

#[tokio::test]
async fn pieces_are_read_side_by_side_and_come_in_order_whichever_is_there_first() {
    let (waits, mut waiting) = mpsc::unbounded_channel();
    let until_dropped = move |_| {
        let (hold, held) = oneshot::channel::<()>();
        waits.send(hold).unwrap();
        held.map(drop).boxed()
    };
    let (engine, server) = forgetful(Arc::new(until_dropped)).await;
    let stream = under_way(&server, &Arc::default()).await;
    engine.script_reads([ReadFault::Delay(Duration::from_secs(1)); PIECES_AT_ONCE_MAX]);
    let last_one_first = async {
        let mut holds = Vec::new();
        while holds.len() < PIECES_AT_ONCE_MAX {
            // A backstop: nothing here takes time.
            holds.push(tokio::time::timeout(Duration::from_secs(60), waiting.recv()).await.unwrap());
        }
        while holds.pop().is_some() {
            tokio::task::yield_now().await;
        }
    };
    let (rest, ()) = tokio::join!(stream.collect::<Vec<_>>(), last_one_first);
    assert_eq!(keys_of(rest), Vec::from_iter(10..KEYS));
}

#[tokio::test]
async fn what_is_read_ahead_takes_turns_of_the_client_and_a_stream_is_whole_without_any() {
    let ((_, server), turns) = (forgetful(at_once()).await, Arc::default());
    let all = free(&turns).len();
    let mut stream = under_way(&server, &turns).await;
    stream.next().await.unwrap().unwrap();
    assert_eq!(free(&turns).len(), all - (PIECES_AT_ONCE_MAX - 1));
    drop(stream);
    let taken = free(&turns);
    assert_eq!(taken.len(), all);
    let rest: Vec<_> = under_way(&server, &turns).await.collect().await;
    assert_eq!(keys_of(rest), Vec::from_iter(10..KEYS));
}

/// Whether the next piece comes.
async fn goes_on<T>(stream: &mut BoxStream<'_, T>) -> bool {
    completes(&mut stream.next()).await
}

/// Whether it does, when everybody has done what there is to do.
pub(crate) async fn completes(future: &mut (impl Future + Unpin)) -> bool {
    for _ in 0..100 {
        if future.now_or_never().is_some() {
            return true;
        }
        tokio::task::yield_now().await;
    }
    false
}

#[tokio::test]
async fn lists_and_streams_that_wait_for_a_region_that_is_down_leave_turns_for_others() {
    /// More than twice as many as there are turns for lists, or for pieces.
    const STUCK: usize = 600;
    let (engine, server) = forgetful(Arc::new(|_| std::future::pending().boxed())).await;
    let (backend, mut extensions) = (&server.shared.backend, Extensions::new());
    extensions.insert(Arc::<Turns>::default());
    backend.store.keys.txn(Txn { success: (0..4).map(put).collect(), ..Txn::default() }).await.unwrap();
    let [down, well] = [0, 2].map(|first| KeyRange::between(&key(first), key(first + 2).as_slice().to_vec()));
    let take_down = async || {
        let objects = backend.config.key_space.object_span(&down);
        engine.take_down([objects.clone().into()]);
        engine.get_impatiently(&[objects.start]).await.unwrap_err();
    };
    let list = |first: usize, count_only| {
        let [key, range_end] = [first, first + 2].map(|number| key(number).as_slice().to_vec().into());
        let message = RangeRequest { key, range_end, count_only, ..RangeRequest::default() };
        let request = Request::from_parts(MetadataMap::new(), extensions.clone(), message);
        async { KvService(backend.clone()).answer_range(request, Duration::MAX).await.map(drop) }
            .into_stream()
            .boxed()
    };
    let stream = |range: &KeyRange| {
        pieces(backend.clone(), extensions.clone(), RangeOp::of(range.clone()), false).map_ok(drop).boxed()
    };
    engine.script_reads([ReadFault::Delay(Duration::MAX); 2 * STUCK]);
    let mut stuck = Vec::from_iter((0..STUCK).flat_map(|_| [list(0, false), stream(&down)]));
    for read in &mut stuck {
        assert!(!goes_on(read).await);
    }
    // It is found when they wait for turns already, and the first ones give theirs up.
    take_down().await;
    stuck.drain(..2 * 256);
    for read in &mut stuck {
        assert!(!goes_on(read).await);
    }
    // Further reads of the engine come through.
    engine.heal();
    take_down().await;
    for other in [list(2, false), stream(&well), list(0, true)] {
        assert!(goes_on(&mut other.map(Result::unwrap).boxed()).await);
    }
}

/// Else those that kube-apiserver leaves unread would have all of its calls refused.
#[tokio::test]
async fn streams_take_turns_for_their_pieces_and_leave_half_of_their_clients_room() {
    let (clock, limits) = (ManualClock::default(), ClientLimits::default());
    let (_, server) = forgetful_at(at_once(), clock.clone()).await;
    let caller =
        Caller::new(Clients::new(limits.clone()).connect("192.0.2.1".parse().unwrap()).unwrap(), None);
    let mut stream = under_way_for(&server, caller.clone()).await;
    let unread = caller.begin_call(0).unwrap();
    unread.answer(limits.bytes_per_client_max / 2 + 1);
    assert!(!goes_on(&mut stream).await);
    let pages: Vec<_> =
        std::iter::from_fn(|| unconstrained(caller.begin_list(true, &clock)).now_or_never()?.ok()).collect();
    assert_eq!(pages.len(), 256, "it keeps no turn while it waits for room");
    drop(unread);
    clock.advance(ROOM_AGAIN_AFTER);
    assert!(!goes_on(&mut stream).await);
    drop(pages);
    assert!(goes_on(&mut stream).await);
    let _watcher = caller.begin_watcher(limits.bytes_per_client_max / 4 * 3).unwrap();
    let mut next = under_way_for(&server, caller.clone()).await;
    assert!(goes_on(&mut next).await, "no waiting gives back what watchers take");
}

/// How long it waits is up to its client, who would read what is written hours after it may not any more.
#[tokio::test]
async fn a_read_whose_permission_is_withdrawn_while_it_waits_for_its_turn_is_refused() {
    let (dir, clock) = (tempfile::tempdir().unwrap(), Arc::new(ManualClock::default()));
    let (file, supervisor) = (dir.path().join("permissions.toml"), Supervisor::new(Shutdown::new()));
    std::fs::write(&file, "['*']\nread = ['']\nadmin = true").unwrap();
    let permissions = Permissions::open(file.clone(), clock.clone(), &supervisor).await.unwrap();
    let (engine, random) = (Arc::new(MemoryEngine::new()), Arc::new(SeededRandom::new(1)));
    let world = World { engine, clock: clock.clone(), random, supervisor: supervisor.clone() };
    let store = Store::open(world.clone(), Settings::new(KeySpace::default())).await.unwrap();
    let backend = server_with(Some(permissions.clone()), store, world).shared.backend.clone();
    let seat = Clients::new(ClientLimits::default()).connect("192.0.2.1".parse().unwrap()).unwrap();
    let (caller, mut extensions) = (Caller::new(seat, None), Extensions::new());
    extensions.insert(caller.clone());
    let take = |is_page| unconstrained(caller.begin_list(is_page, clock.as_ref())).now_or_never()?.ok();
    let turns = Vec::from_iter(std::iter::from_fn(|| take(true).or_else(|| take(false))));

    let page = RangeRequest { key: "a".into(), range_end: "z".into(), limit: 1, ..RangeRequest::default() };
    let service = KvService(backend.clone());
    let range = service
        .answer_range(Request::from_parts(MetadataMap::new(), extensions.clone(), page), Duration::MAX);
    let maintenance = MaintenanceService(backend.clone());
    let hash = maintenance.hash(Request::from_parts(MetadataMap::new(), extensions.clone(), HashRequest {}));
    let of_keys = Request::from_parts(MetadataMap::new(), extensions.clone(), HashKvRequest::default());
    let mut stream = pieces(backend, extensions, RangeOp::of(KeyRange::all()), false);
    let withdraw = async {
        std::fs::write(&file, "['*']\nread = ['/public/']").unwrap();
        permissions.follow_again(clock.clone(), &supervisor).await;
        drop(turns);
    };
    let (range, piece, hash, of_keys, ()) =
        tokio::join!(biased; range, stream.next(), hash, maintenance.hash_kv(of_keys), withdraw);
    let refusals = [range.err(), piece.unwrap().err(), hash.err(), of_keys.err()];
    let codes = refusals.map(|refusal| refusal.map(|status| status.code()));
    assert_eq!(codes, [Some(tonic::Code::PermissionDenied); 4]);
}

#[tokio::test]
async fn streams_that_wait_for_room_keep_no_turns_of_reads_beside_a_region_that_is_down() {
    let ((engine, server), limits) = (forgetful(at_once()).await, ClientLimits::default());
    let caller =
        Caller::new(Clients::new(limits.clone()).connect("192.0.2.1".parse().unwrap()).unwrap(), None);
    let mut stream = under_way_for(&server, caller.clone()).await;
    let objects = server.shared.backend.config.key_space.object_span(&KeyRange::single(&key(KEYS)));
    engine.take_down([objects.clone().into()]);
    engine.get_impatiently(&[objects.start]).await.unwrap_err();
    let mut extensions = Extensions::new();
    extensions.insert(caller.clone());
    let turns = Turns::of(&extensions).unwrap();
    let take_all = || Vec::from_iter(std::iter::from_fn(|| unconstrained(turns.doubtful()).now_or_never()));
    let all = take_all();
    assert!(!goes_on(&mut stream).await);
    // The room goes while it waits for such a turn.
    let (unread, count) = (caller.begin_call(0).unwrap(), all.len());
    unread.answer(limits.bytes_per_client_max / 2 + 1);
    drop(all);
    assert!(!goes_on(&mut stream).await);
    assert_eq!(take_all().len(), count);
}

#[tokio::test]
async fn nothing_comes_behind_a_piece_that_could_not_be_read() {
    let (engine, server) = forgetful(at_once()).await;
    let stream = under_way(&server, &Arc::default()).await;
    engine.script_reads([ReadFault::Unavailable]);
    assert_eq!(stream.map(|piece| piece.is_ok()).collect::<Vec<_>>().await, [false]);
}

/// Gives each of [`KEYS`] keys so many versions, and deletes these. Returns a read of that state, which only the engine tells.
async fn forgotten(server: &Server, versions: usize, deleted: &[KeyRange]) -> RangeOp {
    let keys = &server.shared.backend.store.keys;
    for _ in 0..versions {
        keys.txn(Txn { success: (0..KEYS).map(put).collect(), ..Txn::default() }).await.unwrap();
    }
    for range in deleted.iter().cloned() {
        keys.txn(Txn::only(Op::Delete(DeleteOp { range, return_previous: false }))).await.unwrap();
    }
    let revision = ReadRevision::At(keys.revision());
    for _ in 0..2 {
        keys.txn(Txn::only(put(0))).await.unwrap();
    }
    RangeOp { revision, ..RangeOp::of(KeyRange::all()) }
}

fn key(number: usize) -> Key {
    Key::new(format!("{number:03}")).unwrap()
}

/// How many pieces before the last are empty, for a call with this metadata that lists ten keys among deleted ones.
async fn empty_pieces_for(metadata: MetadataMap) -> usize {
    let (_, server) = forgetful(at_once()).await;
    let deleted = [KeyRange::below("100"), KeyRange::between(&key(105), "900"), KeyRange::from(&key(905))];
    let ReadRevision::At(revision) = forgotten(&server, 3, &deleted).await.revision else { panic!() };
    let (key, range_end, revision) = ("\0".into(), "\0".into(), revision.get());
    let message = RangeRequest { key, range_end, revision, ..RangeRequest::default() };
    let request = Request::from_parts(metadata, Extensions::new(), message);
    let stream = KvService(server.shared.backend.clone()).range_stream(request).await.unwrap();
    let all: Vec<_> = stream.into_inner().collect().await;
    let told: Vec<_> = all.iter().flatten().filter_map(|piece| piece.range_response.as_ref()).collect();
    let (last, others) = told.split_last().unwrap();
    let empty = others.iter().filter(|piece| piece.kvs.is_empty()).count();
    assert_eq!((last.header.is_some(), last.count, last.more), (true, 10, false));
    assert_eq!(keys_of(all), Vec::from_iter((100..105).chain(900..905)));
    empty
}

/// kube-apiserver: "no results were found, but etcd indicated there were more values remaining".
#[tokio::test]
async fn no_piece_but_the_last_is_empty_however_many_deleted_keys_lie_between() {
    assert_eq!(empty_pieces_for(MetadataMap::new()).await, 0);
}

#[tokio::test]
async fn who_asks_for_empty_pieces_hears_of_steps_over_deleted_keys() {
    let mut metadata = MetadataMap::new();
    metadata.insert(EMPTY_PIECES_HEADER, "true".parse().unwrap());
    assert!(empty_pieces_for(metadata).await > 0);
}

/// kube-apiserver asks for each page of a list as a stream with a limit.
#[tokio::test]
async fn what_is_left_behind_the_pages_of_a_list_is_counted_once() {
    let reads = Arc::new(AtomicUsize::new(0));
    let counted = reads.clone();
    let count = move |_| ready(_ = counted.fetch_add(1, Ordering::Relaxed)).boxed();
    let (engine, server) = forgetful(Arc::new(count)).await;
    let op = forgotten(&server, 20, &[]).await;
    engine.script_reads([ReadFault::Delay(Duration::from_secs(1)); 200]);
    let page_from = async |first| {
        let op = RangeOp { range: KeyRange::from(&key(first)), limit: 3, ..op.clone() };
        let mut page: Vec<_> =
            pieces(server.shared.backend.clone(), Extensions::new(), op, true).collect().await;
        (page.pop().unwrap().unwrap().range_response.unwrap().count, reads.swap(0, Ordering::Relaxed))
    };
    let ((all, reads_of_first), (rest, reads_of_second)) = (page_from(0).await, page_from(3).await);
    assert_eq!((all, rest), (1000, 997));
    assert!(
        reads_of_second < reads_of_first / 2,
        "{reads_of_second} reads, and {reads_of_first} for the first"
    );
}

/// Whether what the first transaction has written to `key` is gone from the engine after ten seconds. A physical compaction does not
/// tell: it waits for no reader.
pub(crate) async fn is_reclaimed_soon(engine: &FaultEngine, clock: &ManualClock, key: &[u8]) -> bool {
    for _ in 0..1000 {
        clock.advance(Duration::from_millis(10));
        tokio::task::yield_now().await;
    }
    let object = KeySpace::new("").unwrap().object_key(key, Revision::FIRST.next());
    engine.get_many(&[object]).await.unwrap() == [None]
}

#[tokio::test]
async fn pieces_that_wait_for_their_client_keep_nothing_from_being_reclaimed() {
    let clock = ManualClock::default();
    let (engine, server) = forgetful_at(at_once(), clock.clone()).await;
    let mut stream = under_way(&server, &Arc::default()).await;
    stream.next().await.unwrap().unwrap();
    let Store { keys, system, .. } = &server.shared.backend.store;
    for _ in 0..2 {
        keys.txn(Txn::only(put(KEYS - 1))).await.unwrap();
    }
    assert!(!is_reclaimed_soon(&engine, &clock, b"999").await);
    system.compact(keys.revision()).await.unwrap();
    assert!(is_reclaimed_soon(&engine, &clock, b"999").await);
    let last = stream.collect::<Vec<_>>().await.pop().unwrap();
    assert_eq!(last.unwrap_err().message(), EtcdError::Compacted.text());
}
