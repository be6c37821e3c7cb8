//! Who is asked when the leader of a region does not answer (ADR 0032). That this ends in an election only a real TiKV shows:
//! `TestAFleetOnARealTikvWhoseRaftHangs`.

use std::sync::Arc;
use std::time::Duration;

use engine::Engine;

use super::cluster::{Cluster, PacedClock, batch_of};
use crate::Config;

/// Of each region in memory.
const PEERS: u64 = 3;

/// Completes when the leader and the followers of so many regions were asked. Nothing else reads a single key here.
async fn are_woken(cluster: &Cluster, regions: u64) {
    let asked = async {
        while cluster.calls("KvGet").await < regions * PEERS {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    // A backstop: they are on their way.
    tokio::time::timeout(Duration::from_secs(60), asked).await.expect("all peers are asked");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_that_is_silent_to_a_commit_has_the_followers_of_its_idle_regions_woken_too() {
    let cluster = Cluster::in_memory();
    let (busy, idle) = (cluster.key("a"), cluster.key("m"));
    cluster.split(&idle).await;
    // Round the three stores, to that of the other one.
    for _ in 0..2 {
        cluster.admin(&format!("/transfer?region={}", cluster.region(&idle).await)).await;
    }
    let engine = cluster.connect_with(Config { clock: Arc::new(PacedClock::Slow), ..cluster.config() }).await;
    engine.commit(batch_of(&idle, &[])).await.unwrap();
    cluster.inject("KvPrewrite", "stall", &busy, 1).await;
    engine.commit(batch_of(&busy, &[])).await.unwrap();
    are_woken(&cluster, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_that_was_in_vain_wakes_the_followers_of_its_region() {
    let cluster = Cluster::in_memory();
    let keys = [cluster.key("a")];
    let engine = cluster.connect_with(Config { clock: Arc::new(PacedClock::Fast), ..cluster.config() }).await;
    cluster.inject("KvBatchGet", "stall", &keys[0], 1_000).await;
    engine.get_many(&keys).await.unwrap_err();
    are_woken(&cluster, 1).await;
}

/// As after a start of PD: a leader that hangs sends it no heartbeat, so that no request goes to a store at all.
#[tokio::test(flavor = "multi_thread")]
async fn a_commit_that_was_in_vain_wakes_regions_of_which_pd_knows_no_leader() {
    let cluster = Cluster::in_memory();
    let (slot, record) = (cluster.key("a"), cluster.key("m"));
    cluster.split(&record).await;
    let engine = cluster.connect_with(Config { clock: Arc::new(PacedClock::Fast), ..cluster.config() }).await;
    cluster.admin("/inject?method=GetRegion&kind=noleader&count=1000000").await;
    engine.commit(batch_of(&slot, &[(&record, "1")])).await.unwrap_err();
    assert_eq!(cluster.calls("KvPrewrite").await, 0);
    are_woken(&cluster, 2).await;
}
