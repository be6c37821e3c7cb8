//! Large batches and the reads of clients wait for their turns at the engine, and what is urgent does not (ADR 0046 and 0063).

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use base::ManualClock;
use engine::MemoryEngine;
use engine::fault::{Delay, FaultEngine, ReadFault};
use futures_util::FutureExt;
use futures_util::future::join_all;
use layout::map::PartitionMap;
use model::{DeleteOp, KeyRange, LeaseId, Op, RangeOp, ReadRevision, Txn};
use partition::{BatchKind, BatchLimits, ChunkLimits, Gate, Settings, Store, UserKeys, View};
use tokio::sync::{mpsc, oneshot};

use crate::common::{Machine, delete, forgetful, key, put, put_op, retentive, settle};
use crate::owners::{way_to, world};

const LARGE_BYTES: usize = 100_000;

/// With room for one [`large`] value at a time, and partitions that begin at these keys.
pub fn narrow(borders: &[&str]) -> Settings {
    let partitions = PartitionMap::split_at(&Vec::from_iter(borders.iter().copied().map(key))).unwrap();
    Settings {
        partitions,
        batch: BatchLimits { bytes_max: LARGE_BYTES / 3, ..BatchLimits::default() },
        ..retentive()
    }
}

pub fn large() -> String {
    "v".repeat(LARGE_BYTES)
}

#[tokio::test]
async fn a_large_batch_waits_without_revisions_and_those_of_smaller_objects_pass() {
    let (machine, large) = (Machine::start_by(Arc::default(), narrow(&["b", "c"])).await, large());
    let hold = machine.engine.hold_next_commit();
    let (mut first, mut second) = (pin!(machine.put("a", &large)), pin!(machine.put("b", &large)));
    assert!((&mut first).now_or_never().is_none());
    hold.reached().await;
    assert!((&mut second).now_or_never().is_none());
    settle().await;
    assert_eq!(machine.put("c", &large[..10_000]).await.get(), 3);
    join_all((0..100).map(|_| machine.put("c", &large[..500]))).await;
    hold.release();
    assert_eq!((first.await.get(), second.await.get()), (2, 104));
}

#[tokio::test]
async fn a_batch_whose_client_has_gone_while_it_waited_is_not_written() {
    let (machine, large) = (Machine::start_by(Arc::default(), narrow(&["b"])).await, large());
    let hold = machine.engine.hold_next_commit();
    tokio::join!(machine.put("a", &large), async {
        hold.reached().await;
        let mut given_up = Box::pin(machine.put("b", &large));
        assert!((&mut given_up).now_or_never().is_none());
        settle().await;
        drop(given_up);
        hold.release();
    });
    assert_eq!(machine.put("b", "next").await.get(), 3);
}

#[tokio::test]
async fn a_batch_that_is_stuck_goes_on_without_its_turn() {
    let (clock, large) = (Arc::new(ManualClock::default()), large());
    let machine = Machine::start_by(clock.clone(), narrow(&["b"])).await;
    let hold = machine.engine.hold_next_commit();
    let (stuck, ()) = tokio::join!(machine.put("a", &large), async {
        hold.reached().await;
        clock.advance(Duration::from_secs(2));
        assert_eq!(machine.put("b", &large).await.get(), 3);
        hold.release();
    });
    assert_eq!(stuck.get(), 2);
}

#[tokio::test]
async fn reads_of_clients_take_turns_unless_they_answer_a_write() {
    let machine = Machine::start(Settings { cache_bytes_max: 0, ..forgetful() }).await;
    let (follower, _candidate) = machine.follower(2).await;
    let (from, newest) = (machine.put("a", &large()).await, machine.put("b", "small").await);
    let (keys, all) = (&machine.store.keys, KeyRange::all());
    let view = keys.view(ReadRevision::Latest).await.unwrap();

    let lists = [ReadRevision::Latest, ReadRevision::At(from)]
        .map(|revision| Op::Range(RangeOp { revision, ..RangeOp::of(all.clone()) }));
    let mut write = Txn::only(put_op("c", "x", LeaseId::NONE));
    write.success.extend(lists.clone());
    machine.txn(write).await.unwrap();
    follower.store.replica().catch_up(newest).await.unwrap();
    assert_eq!(machine.engine.take_bytes_in_turn(), 0);

    view.range(&RangeOp::of(KeyRange::single(&key("b")))).await.unwrap();
    assert!(machine.engine.take_bytes_in_turn() > "small".len());
    view.range(&RangeOp::of(all.clone())).await.unwrap();
    view.chunk(&all, ChunkLimits { keys_max: 1, bytes_max: 1, keys_only: false }).await.unwrap();
    keys.events(from, &all).await.unwrap();
    for list in lists {
        machine.txn(Txn::only(list)).await.unwrap();
    }
    assert_eq!(machine.engine.take_bytes_in_turn() / LARGE_BYTES, 5);
}

/// Tells the test of each batch, which passes when the sender is dropped.
pub(crate) struct Closed(pub(crate) mpsc::UnboundedSender<(BatchKind, usize, oneshot::Sender<()>)>);

#[async_trait]
impl Gate for Closed {
    fn is_open(&self) -> bool {
        self.0.is_closed()
    }

    async fn admit(&self, kind: BatchKind, bytes: usize) {
        let (holds, admitted) = oneshot::channel();
        self.0.send((kind, bytes, holds)).unwrap();
        admitted.await.unwrap_err();
    }
}

#[tokio::test]
async fn a_batch_waits_at_the_gate_without_revisions() {
    let (machine, large) = (Machine::start_by(Arc::default(), narrow(&["b"])).await, large());
    let (gate, mut asked) = mpsc::unbounded_channel();
    machine.store.admit_through(Arc::new(Closed(gate)));
    let (late, ()) = tokio::join!(machine.put("a", &large), async {
        let (kind, bytes, _holds) = asked.recv().await.unwrap();
        assert_eq!(
            (kind, bytes, machine.store.keys.waiting().batches),
            (BatchKind::LargeObjects, LARGE_BYTES + 100, 1)
        );
        drop(asked);
        assert_eq!(machine.put("b", "passes").await.get(), 2);
    });
    assert_eq!((late.get(), machine.store.keys.waiting().batches), (3, 0));
}

#[tokio::test]
async fn a_range_that_is_deleted_weighs_as_much_as_its_keys() {
    let machine = Machine::start_by(Arc::default(), narrow(&[])).await;
    let puts = (0..300).map(|number| put_op(&format!("{number:03}"), "", LeaseId::NONE));
    machine.txn(Txn { success: puts.collect(), ..Txn::default() }).await.unwrap();
    let (gate, mut asked) = mpsc::unbounded_channel();
    machine.store.admit_through(Arc::new(Closed(gate)));
    let all = Txn::only(Op::Delete(DeleteOp { range: KeyRange::all(), return_previous: false }));
    for wanted in [(BatchKind::LargeObjects, 301 * 100), (BatchKind::Light, 100)] {
        let admitted = asked.recv().map(|batch| batch.map(|(kind, bytes, _)| (kind, bytes)));
        let (deleted, admitted) = tokio::join!(machine.txn(all.clone()), admitted);
        assert_eq!((deleted.is_ok(), admitted), (true, Some(wanted)));
    }
}

/// A store, and a view of a state with the one key "a" that its index has forgotten.
async fn forgotten_state(clock: &Arc<ManualClock>) -> (Arc<FaultEngine>, UserKeys, View) {
    let engine = way_to(Arc::new(MemoryEngine::new()), clock);
    let keys = Store::open(world(engine.clone(), clock.clone(), 1), forgetful()).await.unwrap().keys;
    let old = keys.txn(put("a", "1")).await.unwrap().revision;
    for _ in 0..3 {
        keys.txn(put("b", "1")).await.unwrap();
    }
    let view = keys.view(ReadRevision::At(old)).await.unwrap();
    (engine, keys, view)
}

#[tokio::test]
async fn a_scan_of_an_old_state_waits_for_four_others_until_their_turns_lapse_polled_or_not() {
    let (clock, all) = (Arc::<ManualClock>::default(), KeyRange::all());
    let (engine, _keys, view) = forgotten_state(&clock).await;
    settle().await;
    // A snapshot, and a scan that hangs.
    engine.script_reads([ReadFault::Pass, ReadFault::Delay(Duration::from_secs(60))].repeat(4));
    let mut counts = [(); 5].map(|()| Box::pin(view.count(&all)));
    assert!(counts.iter_mut().all(|count| count.now_or_never().is_none()));
    clock.advance(Duration::from_secs(1));
    assert_eq!((&mut counts[4]).await, Ok(1));
}

#[tokio::test]
async fn gets_of_an_old_state_take_turns_with_those_scans() {
    let (clock, get) = (Arc::<ManualClock>::default(), RangeOp::of(KeyRange::single(&key("a"))));
    let (engine, _keys, view) = forgotten_state(&clock).await;
    let mut stuck = Vec::new();
    for (more, is_answered) in [(255, true), (1, false)] {
        settle().await;
        for _ in 0..more {
            // A snapshot, and a scan that hangs.
            engine.script_reads([ReadFault::Pass, ReadFault::Delay(Duration::from_secs(60))]);
            stuck.push(Box::pin(view.range(&get)));
            assert!(stuck.last_mut().unwrap().now_or_never().is_none());
            settle().await;
        }
        assert_eq!(view.range(&get).now_or_never().is_some(), is_answered);
    }
}

#[tokio::test]
async fn a_long_range_of_an_old_state_is_counted_in_four_pieces_at_a_time() {
    let [under_way, most] = [(); 2].map(|()| Arc::new(AtomicUsize::new(0)));
    let seen = most.clone();
    let counted: Delay = Arc::new(move |_| {
        most.fetch_max(under_way.fetch_add(1, Ordering::Relaxed) + 1, Ordering::Relaxed);
        let under_way = under_way.clone();
        Box::pin(settle().map(move |()| _ = under_way.fetch_sub(1, Ordering::Relaxed)))
    });
    let engine = Arc::new(FaultEngine::with_delay(Arc::new(MemoryEngine::new()), counted));
    let keys = Store::open(world(engine.clone(), Arc::default(), 1), forgetful()).await.unwrap().keys;
    // Six versions of each key, so that borders fall between those of one.
    for hundred in (0..6).flat_map(|_| 0..30) {
        let puts = (0..100).map(|number| put_op(&format!("{hundred:02}{number:02}"), "", LeaseId::NONE));
        keys.txn(Txn { success: puts.collect(), ..Txn::default() }).await.unwrap();
    }
    let old = keys.txn(delete("2000")).await.unwrap().revision;
    for later in [delete("2500"), put("2000", ""), put("28", "")] {
        keys.txn(later).await.unwrap();
    }
    let view = keys.view(ReadRevision::At(old)).await.unwrap();
    settle().await;
    engine.script_reads([ReadFault::Delay(Duration::from_secs(1)); 100]);
    assert_eq!(view.count(&KeyRange::all()).await, Ok(2999));
    assert_eq!(seen.load(Ordering::Relaxed), 4);
}
