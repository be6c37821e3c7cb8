//! What gets through to a TiKV that is busy, or short of space (ADR 0031).

use std::assert_matches;
use std::fmt::Debug;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use engine::{Batch, BatchClass, CommitError, Engine};

use super::cluster::{Cluster, PacedClock, batch_of, values};
use crate::limits::PART_BYTES_MAX;
use crate::{Config, TikvEngine};

async fn connect(cluster: &Cluster, clock: PacedClock) -> TikvEngine {
    cluster.connect_with(Config { clock: Arc::new(clock), ..cluster.config() }).await
}

/// As TiKV with `scheduler-pending-write-threshold = 0`.
async fn refuse_all_writes(cluster: &Cluster) {
    for method in ["KvPrewrite", "KvCommit", "KvBatchRollback", "KvCheckTxnStatus", "KvResolveLock"] {
        cluster.admin(&format!("/inject?method={method}&kind=flowcontrol&count=1000000")).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_keeps_the_parts_that_a_busy_store_has_taken() {
    let cluster = Cluster::with_faults();
    let engine = connect(&cluster, PacedClock::Slow).await;
    let keys = ["a", "b", "c", "d"].map(|name| cluster.key(name));
    let mut batch = Batch::new();
    for key in &keys {
        batch.insert(key.clone(), vec![7; PART_BYTES_MAX]);
    }
    // The last one is refused more often than anything else is sent again.
    cluster.admin("/inject?method=KvPrewrite&kind=flowcontrol&skip=3&count=15").await;
    assert_eq!(engine.commit(batch).await, Ok(()));
    assert_eq!((cluster.calls("KvPrewrite").await, cluster.calls("KvBatchRollback").await), (4 + 15, 0));
    assert!(values(&engine, &keys.each_ref()).await.iter().all(Option::is_some));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_urgent_batch_goes_past_flow_control_once_that_has_refused_it() {
    let cluster = Cluster::with_faults();
    let (slot, engine) = (cluster.key("slot"), connect(&cluster, PacedClock::Slow).await);
    refuse_all_writes(&cluster).await;
    assert_eq!(engine.commit(Batch { class: BatchClass::Urgent, ..batch_of(&slot, &[]) }).await, Ok(()));
    assert_eq!(cluster.calls("KvPrewrite").await, 2);
    assert_eq!(values(&engine, &[&slot]).await, [Some("slot".into())]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_that_flow_control_keeps_refusing_is_certainly_not_applied() {
    let cluster = Cluster::with_faults();
    let (slot, engine) = (cluster.key("slot"), connect(&cluster, PacedClock::Fast).await);
    refuse_all_writes(&cluster).await;
    let answer = engine.commit(Batch { class: BatchClass::Reclaim, ..batch_of(&slot, &[]) }).await;
    assert_matches!(answer, Err(CommitError::Unavailable(_)));
    assert_eq!(values(&cluster.connect().await, &[&slot]).await, [None]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_almost_full_store_takes_what_frees_space_and_nothing_else() {
    let cluster = Cluster::with_faults();
    let (slot, engine) = (cluster.key("slot"), connect(&cluster, PacedClock::Slow).await);
    cluster.inject("KvPrewrite", "almostfull", &slot, 1_000).await;
    let answer = engine.commit(batch_of(&slot, &[])).await;
    assert_matches!(answer, Err(CommitError::NoSpace(_)));
    assert_eq!(engine.commit(Batch { class: BatchClass::Reclaim, ..batch_of(&slot, &[]) }).await, Ok(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_store_that_hands_its_region_over_with_the_rollback_costs_no_batch() {
    const PREWRITES_OF_ONE_TRANSACTION: usize = 8;
    let cluster = Cluster::with_faults();
    let (slot, engine) = (cluster.key("slot"), connect(&cluster, PacedClock::Slow).await);
    cluster.inject("KvPrewrite", "almostfull", &slot, PREWRITES_OF_ONE_TRANSACTION).await;
    assert_eq!(engine.commit(batch_of(&slot, &[])).await, Ok(()));
    assert_eq!(cluster.calls("KvBatchRollback").await, 1);
}

/// Else the answer would take more than a second, after which the owner of a partition counts as slow.
#[tokio::test(flavor = "multi_thread")]
async fn a_store_that_has_no_space_for_a_rollback_is_not_waited_for_once_more() {
    let cluster = Cluster::with_faults();
    let (slot, engine) = (cluster.key("slot"), connect(&cluster, PacedClock::Slow).await);
    for method in ["KvPrewrite", "KvBatchRollback"] {
        cluster.inject(method, "diskfull", &slot, 1_000).await;
    }
    let answer = engine.commit(batch_of(&slot, &[])).await;
    assert_matches!(answer, Err(CommitError::NoSpace(_)));
    assert_eq!(cluster.calls("KvBatchRollback").await, 2, "one for each of two transactions");
}

/// The slot of the largest deletion has up to 7.9 MB.
#[tokio::test(flavor = "multi_thread")]
async fn a_record_just_below_an_entry_of_tikvs_log_is_taken_and_a_larger_one_is_refused_once() {
    let cluster = Cluster::with_faults();
    let (slot, beside) = (cluster.key("slot"), cluster.key("beside"));
    let engine = connect(&cluster, PacedClock::Slow).await;
    let with_slot_of = |bytes| {
        let mut batch = Batch::new();
        batch.insert(slot.clone(), vec![7; bytes]);
        batch.put(beside.clone(), vec![7; PART_BYTES_MAX]);
        batch
    };
    let answer = engine.commit(with_slot_of(8 << 20)).await;
    assert_matches!(&answer, Err(CommitError::Unavailable(why)) if why.contains("raft-entry-max-size"));
    assert_eq!(values(&engine, &[&slot, &beside]).await, [None, None]);
    assert_eq!(cluster.calls("KvBatchRollback").await, 1, "of one transaction");
    assert_eq!(engine.commit(with_slot_of(8_000_000)).await, Ok(()));
    assert_eq!(values(&engine, &[&slot]).await[0].as_ref().map(|value| value.len()), Some(8_000_000));
}

/// A busy store does not say that its region has moved: only who asks PD again gets away from it.
async fn busy_until_pd_is_asked<T: Debug>(
    cluster: &Cluster,
    engine: &TikvEngine,
    work: impl Future<Output = T>,
) -> T {
    let (client, mut work) = (&engine.shared().client, pin!(work));
    let made_at = client.made_at();
    while client.made_at() == made_at {
        let ended = tokio::time::timeout(Duration::from_millis(1), &mut work).await;
        assert!(ended.is_err(), "{ended:?}");
    }
    cluster.admin("/clear").await;
    work.await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_that_a_store_stays_too_busy_for_looks_for_the_leader_again_before_it_fails() {
    let cluster = Cluster::with_faults();
    let (key, engine) = (cluster.key("absent"), cluster.connect().await);
    let snapshot = engine.snapshot().await.unwrap();
    cluster.inject("KvGet", "busy", &key, 1_000_000).await;
    let read = busy_until_pd_is_asked(&cluster, &engine, snapshot.get(&key));
    assert_eq!(read.await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn who_settles_a_commit_at_a_store_that_stays_too_busy_looks_for_the_leader_again_too() {
    let cluster = Cluster::with_faults();
    let (slot, engine) = (cluster.key("slot"), cluster.connect().await);
    let start = engine.shared().timestamp().await.unwrap();
    cluster.inject("KvCheckTxnStatus", "busy", &slot, 1_000_000).await;
    let settling = engine.shared().settle_primary(&slot, &start);
    let settled = busy_until_pd_is_asked(&cluster, &engine, settling).await;
    assert_eq!(settled.unwrap_err(), "TiKV has forgotten it", "its answer about one that has locked nothing");
}
