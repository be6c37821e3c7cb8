//! A batch in a store of many regions.

use bytes::Bytes;
use engine::{Batch, CommitError, Engine};

use super::cluster::{Cluster, batch_of, values};
use crate::limits::{PART_BYTES_MAX, SINGLE_ASKS_MAX};
use crate::transaction::Mutations;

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
    let txn = shared.transactions.begin(shared.client.now(), mutations, &keys[0]).await.unwrap();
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
    for (value_bytes, streams) in [(PART_BYTES_MAX, 1), (1 << 20, 2)] {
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
