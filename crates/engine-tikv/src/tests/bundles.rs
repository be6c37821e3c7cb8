//! A batch, and a read of keys, in a store of many regions.

use std::time::Duration;

use bytes::Bytes;
use engine::{Batch, CommitError, Engine};
use futures_util::future::join_all;

use super::cluster::{Cluster, batch_of, values};
use crate::Config;
use crate::TikvEngine;
use crate::limits::{
    KEPT_ANSWER_BYTES_MAX, MERGED_BYTES_MAX, PART_BYTES_MAX, SINGLE_ASKS_MAX, SMALL_READ_KEYS_MAX,
};
use crate::transaction::{Lane, Mutations};

const REGIONS: usize = 12;
/// The server for tests has so many, and each new region is led by the next one.
const STORES: u64 = 3;

/// With a key in each region.
async fn split() -> (Cluster, Vec<Bytes>) {
    let cluster = Cluster::with_faults();
    let keys: Vec<_> = (0..REGIONS).map(|number| cluster.key(&format!("k{number:02}"))).collect();
    for key in &keys {
        cluster.split(key).await;
    }
    (cluster, keys)
}

fn to_each(keys: &[Bytes]) -> Batch {
    batch_of(&keys[0], &keys[1..].iter().map(|key| (key, "1")).collect::<Vec<_>>())
}

async fn found(engine: &dyn Engine, keys: &[Bytes]) -> usize {
    values(engine, &keys.iter().collect::<Vec<_>>()).await.iter().flatten().count()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_step_is_one_message_to_each_store_on_a_stream_that_stays() {
    let (cluster, keys) = split().await;
    let engine = cluster.connect().await;
    let (shared, mutations) = (engine.shared(), Mutations::of(&to_each(&keys)).unwrap());
    let txn = shared.begin(mutations, &keys[0]).await.unwrap();
    for steps in 1..=2 {
        txn.roll_back().await.unwrap();
        assert_eq!(cluster.calls("KvBatchRollback").await, steps * REGIONS as u64);
        assert_eq!(cluster.calls("BatchCommands").await, steps * STORES);
    }
    assert_eq!(cluster.calls("BatchCommandsStream").await, STORES);
}

#[tokio::test(flavor = "multi_thread")]
async fn of_a_message_only_that_is_sent_again_which_was_not_answered_for() {
    for fault in ["refuse", "lose", "stall", "epoch", "busy"] {
        let (cluster, keys) = split().await;
        let engine = cluster.connect().await;
        cluster.inject("KvPrewrite", fault, &keys[5], 1).await;
        engine.commit(to_each(&keys)).await.unwrap();
        assert_eq!(cluster.calls("KvPrewrite").await, REGIONS as u64 + 1, "{fault}");
        assert_eq!(found(&engine, &keys).await, REGIONS, "{fault}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_objection_of_one_region_in_a_message_stops_the_whole_batch() {
    let (cluster, keys) = split().await;
    let engine = cluster.connect().await;
    let (taken, others) = keys.split_last().unwrap();
    engine.commit(batch_of(taken, &[])).await.unwrap();
    let mut batch = to_each(others);
    batch.insert(taken.clone(), "again");
    assert_eq!(engine.commit(batch).await, Err(CommitError::Conflict { key: taken.clone() }));
    assert_eq!(found(&engine, others).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_that_has_carried_a_large_value_is_not_kept() {
    let cluster = Cluster::with_faults();
    let engine = cluster.connect().await;
    // One is that of the commits, on the other connection.
    for (value_bytes, streams) in [(PART_BYTES_MAX, 2), (1 << 20, 2), (PART_BYTES_MAX, 3)] {
        let mut batch = Batch::new();
        batch.put(cluster.key("k"), vec![7; value_bytes]);
        engine.commit(batch).await.unwrap();
        assert_eq!(cluster.calls("BatchCommandsStream").await, streams);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_writer_asks_pd_for_many_regions_at_once_unless_that_is_refused() {
    // A question that fails is asked twice.
    for (refuses, singly, together) in [(false, SINGLE_ASKS_MAX, 1), (true, REGIONS, 2)] {
        let (cluster, keys) = split().await;
        let engine = cluster.connect().await;
        cluster.admin("/clear").await;
        if refuses {
            cluster.admin("/inject?method=ScanRegions&kind=refuse&count=1000").await;
        }
        engine.commit(to_each(&keys)).await.unwrap();
        assert_eq!(cluster.calls("GetRegion").await, singly as u64);
        assert_eq!(cluster.calls("ScanRegions").await, together);
        assert_eq!(cluster.calls("KvPrewrite").await, REGIONS as u64, "each has found its leader");
    }
}

/// Gives each key a value of this size, and leaves no lock.
async fn fill(cluster: &Cluster, keys: &[Bytes], value_bytes: usize) {
    let engine = cluster.connect().await;
    for key in keys {
        let mut batch = Batch::new();
        batch.put(key.clone(), vec![7; value_bytes]);
        engine.commit(batch).await.unwrap();
    }
}

/// It knows no region, and expects small records: so it asks for all keys at once. Calls are counted from here.
async fn new_reader(cluster: &Cluster, config: Config) -> TikvEngine {
    let engine = cluster.connect_with(config).await;
    (0..20).for_each(|_| engine.shared().portion.seen(1, 1));
    cluster.admin("/clear").await;
    engine
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_of_scattered_keys_is_one_message_to_each_store_and_that_of_one_region_a_plain_call() {
    let (cluster, keys) = split().await;
    fill(&cluster, &keys[1..], 1).await;
    let engine = new_reader(&cluster, cluster.config()).await;
    assert_eq!(found(&engine, &keys).await, REGIONS - 1);
    assert_eq!(found(&engine, &keys[1..2]).await, 1);
    assert_eq!(cluster.calls("BatchCommands").await, STORES);
    assert_eq!(cluster.calls("GetRegion").await, SINGLE_ASKS_MAX as u64);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_was_not_answered_for_is_read_again_and_no_other() {
    let (cluster, keys) = split().await;
    fill(&cluster, &keys, 1).await;
    for fault in ["refuse", "lose", "stall", "epoch", "busy"] {
        let engine = new_reader(&cluster, cluster.config()).await;
        cluster.inject("KvBatchGet", fault, &keys[5], 1).await;
        assert_eq!(found(&engine, &keys).await, REGIONS, "{fault}");
        assert_eq!(cluster.calls("KvBatchGet").await, REGIONS as u64 + 1, "{fault}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn scattered_keys_are_read_whose_transaction_has_left_them_locked() {
    let (cluster, keys) = split().await;
    let engine = new_reader(&cluster, cluster.config()).await;
    cluster.admin("/inject?method=KvCommit&kind=refuse&skip=1&count=1000000").await;
    engine.commit(to_each(&keys)).await.unwrap();
    assert_eq!(found(&engine, &keys).await, REGIONS);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_that_is_given_up_does_not_end_its_streams() {
    let (cluster, keys) = split().await;
    let engine = new_reader(&cluster, cluster.config()).await;
    cluster.admin("/inject?method=KvBatchGet&kind=delay&ms=200&count=1000").await;
    let now = engine.shared().timestamp().await.unwrap();
    let counted = async |what, count| while cluster.calls(what).await < count {};
    tokio::select! {
        _ = engine.shared().read_keys(&now, &keys, Lane::Normal) => {}
        () = counted("BatchCommands", STORES) => {}
    }
    // A backstop.
    tokio::time::timeout(Duration::from_secs(120), counted("BatchCommandsDone", STORES)).await.unwrap();
    assert_eq!(cluster.calls("BatchCommandsBroken").await, 0);
}

/// On one thread, where a stream is put back before its readers go on.
#[tokio::test]
async fn a_stream_that_has_brought_a_large_value_is_not_kept() {
    let (cluster, keys) = split().await;
    fill(&cluster, &keys[..1], KEPT_ANSWER_BYTES_MAX).await;
    let engine = new_reader(&cluster, cluster.config()).await;
    let now = engine.shared().timestamp().await.unwrap();
    for streams in [STORES, STORES + 1] {
        assert!(engine.shared().read_keys(&now, &keys, Lane::Normal).await.is_ok());
        assert_eq!(cluster.calls("BatchCommandsStream").await, streams);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn scattered_values_that_do_not_fit_into_one_message_come_in_several() {
    const VALUE_BYTES: usize = 10 << 10;
    let (cluster, keys) = split().await;
    let neighbours = keys.iter().map(|key| Bytes::from([key, &b"2"[..]].concat()));
    let keys: Vec<Bytes> = neighbours.chain(keys.clone()).collect();
    fill(&cluster, &keys, VALUE_BYTES).await;
    let engine =
        new_reader(&cluster, Config { message_bytes_max: 2 * VALUE_BYTES, ..cluster.config() }).await;
    assert_eq!(found(&engine, &keys).await, keys.len());
}

#[tokio::test]
async fn reads_of_different_callers_share_a_message_and_none_waits_for_one_that_hangs() {
    let (cluster, keys) = split().await;
    fill(&cluster, &keys, 1).await;
    let engine = new_reader(&cluster, cluster.config()).await;
    found(&engine, &keys).await;
    cluster.admin("/clear").await;
    cluster.inject("KvBatchGet", "stall", &keys[0], 1000).await;
    let (shared, now) = (engine.shared(), engine.shared().timestamp().await.unwrap());
    let read = async |key: &[Bytes]| {
        let records = shared.read_keys(&now, key, Lane::Normal).await.ok();
        assert_eq!(records, Some(vec![(key[0].clone(), vec![7].into())]));
    };
    tokio::select! {
        biased;
        () = read(&keys[..1]) => panic!("it is never answered"),
        _ = join_all(keys[1..].chunks(1).map(read)) => {}
    }
    assert_eq!(cluster.calls("BatchCommands").await, STORES);
    assert!(cluster.calls("KvBatchGet").await <= REGIONS as u64, "one was asked for again");
}

/// A store with twenty keys in one region, each of which has its own name for a value so many times; and a reader that has seen them.
async fn neighbours(times: usize) -> (Cluster, Vec<Bytes>, TikvEngine) {
    let cluster = Cluster::with_faults();
    let keys = Vec::from_iter((0..20).map(|number| cluster.key(&format!("k{number:02}"))));
    let (engine, mut batch) = (new_reader(&cluster, cluster.config()).await, Batch::new());
    keys.iter().for_each(|key| batch.put(key.clone(), key.repeat(times)));
    engine.commit(batch).await.unwrap();
    for _ in 0..5 {
        requests_for_each(&cluster, &engine, &keys).await;
    }
    (cluster, keys, engine)
}

/// How many requests it takes when each key is read by another caller.
async fn requests_for_each(cluster: &Cluster, engine: &TikvEngine, keys: &[Bytes]) -> u64 {
    let (now, before) = (engine.shared().timestamp().await.unwrap(), cluster.calls("KvBatchGet").await);
    let read = async |key: &[Bytes]| {
        let records = engine.shared().read_keys(&now, key, Lane::Normal).await.ok().unwrap();
        assert!(records.len() == 1 && records[0].0 == key[0] && records[0].1.ends_with(&key[0]));
    };
    join_all(keys.chunks(1).map(read)).await;
    cluster.calls("KvBatchGet").await - before
}

#[tokio::test]
async fn those_of_one_region_share_a_request_unless_their_values_are_large() {
    let (cluster, keys, engine) = neighbours(1).await;
    assert_eq!(requests_for_each(&cluster, &engine, &keys).await, 2);
    let (cluster, keys, engine) = neighbours(MERGED_BYTES_MAX / keys[0].len()).await;
    assert_eq!(requests_for_each(&cluster, &engine, &keys[..4]).await, 4);
}

#[tokio::test]
async fn each_of_a_shared_request_has_its_value_whatever_that_meets() {
    let (cluster, keys, engine) = neighbours(1).await;
    for fault in ["notleader", "epoch", "busy", "lose"] {
        cluster.inject("KvBatchGet", fault, &keys[0], 1).await;
        assert!(requests_for_each(&cluster, &engine, &keys[..SMALL_READ_KEYS_MAX]).await > 1, "{fault}");
    }
}

#[tokio::test]
async fn a_key_of_it_that_is_locked_is_not_taken_for_absent() {
    let (cluster, mut keys, engine) = neighbours(1).await;
    let (slot, locked) = (cluster.key("a"), cluster.key("k"));
    cluster.split(&locked).await;
    requests_for_each(&cluster, &engine, &keys).await;
    // To the end: only a reader takes the lock away.
    cluster.inject("KvCommit", "refuse", &locked, 1_000_000).await;
    let mut batch = batch_of(&slot, &[]);
    batch.put(locked.clone(), locked.clone());
    engine.commit(batch).await.unwrap();
    keys[0] = locked;
    assert!(requests_for_each(&cluster, &engine, &keys[..4]).await > 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_that_the_store_ends_while_they_are_idle_fail_no_commit_and_no_read() {
    let (cluster, keys) = split().await;
    let engine = new_reader(&cluster, cluster.config()).await;
    cluster.admin("/inject?method=BatchCommandsDone&kind=refuse&count=1000").await;
    assert_eq!(found(&engine, &keys).await, 0);
    engine.commit(to_each(&keys)).await.unwrap();
    assert_eq!(found(&engine, &keys).await, REGIONS);
    assert!(cluster.calls("BatchCommandsStream").await > 2 * STORES, "none has ended");
    assert_eq!(cluster.calls("KvBatchRollback").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_of_another_cluster_at_a_known_address_takes_no_write_and_answers_no_get() {
    let (cluster, keys) = split().await;
    let engine = cluster.connect().await;
    cluster.inject("KvPrewrite", "stranger", &keys[5], 1).await;
    engine.commit(to_each(&keys)).await.unwrap();
    cluster.inject("KvBatchGet", "stranger", &keys[7], 1).await;
    assert_eq!(engine.get_many(&keys).await.unwrap().iter().flatten().count(), REGIONS);
}
