use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use base::{ManualClock, SeededRandom, Shutdown, Supervisor};
use engine::MemoryEngine;
use engine::fault::{FaultEngine, ReadFault};
use futures_util::FutureExt;
use layout::KeySpace;
use model::{Key, LeaseId, Op, PutLease, PutOp, PutValue, Revision, Txn};
use partition::{Authority, Confirmed, NotConfirmed, Presence, Settings, Store, World};
use prometheus_client::registry::Registry;
use tokio::sync::Notify;
use watch::History;

use super::*;
use crate::config::Config;
use crate::metrics::Metrics;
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
        key: Key::new(format!("{number:03}")).unwrap(),
        value: PutValue::Set("v".into()),
        lease: PutLease::Set(LeaseId::NONE),
        return_previous: false,
    })
}

fn server(store: Store, world: World) -> Server {
    let World { engine, clock, random, supervisor } = world;
    let mut registry = Registry::default();
    let metrics = Metrics::new(&mut registry);
    Server::new(Parts {
        store,
        engine,
        clock,
        random,
        supervisor,
        permissions: None,
        config: Config::default(),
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

/// Else the one would hold its revision, and the other one a snapshot, for as long as their clients take nothing.
#[tokio::test]
async fn a_piece_and_a_page_of_history_are_read_on_while_their_streams_are_not_polled() {
    let has_waited = Arc::new(Notify::new());
    let waits = has_waited.clone();
    let delay = move |_| {
        let waits = waits.clone();
        tokio::task::yield_now().map(move |()| waits.notify_one()).boxed()
    };
    let engine = Arc::new(FaultEngine::with_delay(Arc::new(MemoryEngine::new()), Arc::new(delay)));
    let world = World {
        engine: engine.clone(),
        clock: Arc::new(ManualClock::default()),
        random: Arc::new(SeededRandom::new(1)),
        supervisor: Supervisor::new(Shutdown::new()),
    };
    let forgetful =
        Settings { history_bytes_max: 0, cache_bytes_max: 0, ..Settings::new(KeySpace::new("").unwrap()) };
    let store = Store::open(world.clone(), forgetful).await.unwrap();
    for number in 0..2 {
        store.keys.txn(Txn::only(put(number))).await.unwrap();
    }
    let (history, all) = (PartitionHistory::new(store.keys.clone()), KeyRange::all());
    let server = server(store, world);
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
