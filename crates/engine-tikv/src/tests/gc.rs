//! Forgetting old versions.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use engine::{Batch, Engine};
use tikv_client::TimestampExt;

use super::cluster::{Cluster, PacedClock, batch_of, values};
use crate::{Collecting, Config, TikvEngine, service_of};

const LIFETIME: Duration = Duration::from_secs(100);

fn config(cluster: &Cluster) -> Config {
    Config { gc_lifetime: LIFETIME, ..cluster.config() }
}

pub(super) fn put(cluster: &Cluster, key: &str, value: &'static str) -> Batch {
    let mut batch = Batch::new();
    batch.put(cluster.key(key), value);
    batch
}

#[tokio::test(flavor = "multi_thread")]
async fn versions_older_than_the_lifetime_go_and_no_others() {
    let Some(cluster) = Cluster::with_own_clock() else { return };
    let engine = cluster.connect_with(config(&cluster)).await;
    let shared = engine.shared();
    engine.commit(put(&cluster, "a", "first")).await.unwrap();
    let at_first = shared.timestamp().await.unwrap();
    engine.commit(put(&cluster, "a", "second")).await.unwrap();
    let at_second = shared.timestamp().await.unwrap();
    cluster.admin("/advance?ms=60000").await;
    engine.commit(put(&cluster, "a", "third")).await.unwrap();
    engine.reclaim().await.unwrap();
    cluster.admin("/collected").await;
    assert_eq!(shared.read_key(&at_first, &cluster.key("a")).await, Ok(Some("first".into())), "60 s old");
    cluster.admin("/advance?ms=60000").await;
    engine.reclaim().await.unwrap();
    cluster.admin("/collected").await;
    assert_eq!(shared.read_key(&at_first, &cluster.key("a")).await, Ok(None), "this is what R8 is about");
    assert_eq!(
        shared.read_key(&at_second, &cluster.key("a")).await,
        Ok(Some("second".into())),
        "the newest then"
    );
    assert_eq!(values(&engine, &[&cluster.key("a")]).await, [Some("third".into())]);
}

/// The primary key is gone, and with it all that was known of the transaction: whoever meets the lock then would roll
/// back what was acknowledged.
#[tokio::test(flavor = "multi_thread")]
async fn a_committed_record_survives_that_its_slot_is_forgotten() {
    let Some(cluster) = Cluster::with_own_clock() else { return };
    let (slot, record) = (cluster.key("a-slot"), cluster.key("m-record"));
    cluster.split(&record).await;
    let engine = cluster.connect_with(config(&cluster)).await;
    cluster.inject("KvCommit", "refuse", &record, 11).await;
    assert_eq!(engine.commit(batch_of(&slot, &[(&record, "1")])).await, Ok(()));
    let mut trim = Batch::new();
    trim.delete(slot.clone());
    engine.commit(trim).await.unwrap();
    cluster.admin("/advance?ms=120000").await;
    engine.reclaim().await.unwrap();
    cluster.admin("/collected").await;
    assert_eq!(values(&engine, &[&slot, &record]).await, [None, Some("1".into())]);
}

/// Whoever collects takes the record's lock away, and TiKV forgets that the transaction was rolled back: it lets the slot be locked.
#[tokio::test(flavor = "multi_thread")]
async fn who_slept_over_a_collection_between_two_locks_does_not_commit_half_a_batch() {
    let Some(cluster) = Cluster::with_own_clock() else { return };
    let (slot, record) = (cluster.key("a-slot"), cluster.key("m-record"));
    cluster.split(&record).await;
    let sleeper =
        cluster.connect_with(Config { clock: Arc::new(PacedClock::Slow), ..config(&cluster) }).await;
    cluster.inject("KvPrewrite", "refuse", &slot, 1_000).await;
    let mut commit = pin!(sleeper.commit(batch_of(&slot, &[(&record, "1")])));
    tokio::select! {
        outcome = &mut commit => panic!("{outcome:?}"),
        () = async { while cluster.calls("KvPrewrite").await < 3 {} } => {}
    }
    cluster.admin("/advance?ms=120000").await;
    cluster.connect_with(config(&cluster)).await.reclaim().await.unwrap();
    cluster.admin("/collected").await;
    cluster.admin("/clear").await;
    assert_eq!(commit.await, Ok(()));
    assert_eq!(values(&sleeper, &[&slot, &record]).await, [Some("slot".into()), Some("1".into())]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_longer_lifetime_is_no_reason_to_fail() {
    let Some(cluster) = Cluster::with_own_clock() else { return };
    let before = cluster.connect_with(config(&cluster)).await.advance_gc(u64::MAX >> 1).await.unwrap();
    let longer = Config { gc_lifetime: LIFETIME * 2, ..config(&cluster) };
    let engine = cluster.connect_with(longer).await;
    assert_eq!(engine.advance_gc(u64::MAX >> 1).await, Ok(before.clone()), "it stays where it is");
    cluster.admin("/advance?ms=150000").await;
    let later = engine.advance_gc(u64::MAX >> 1).await.unwrap();
    assert!(later.safe_point > before.safe_point, "{later:?} after {before:?}");
}

/// PD refuses it from 9.0 on, and names no reason by which it could be told from others.
#[tokio::test(flavor = "multi_thread")]
async fn who_would_collect_less_than_another_store_does_not_fail() {
    let Some(cluster) = Cluster::with_own_clock() else { return };
    cluster.admin("/pd9").await;
    let store = async |service: &str| {
        let service = Some(service.to_owned());
        cluster.connect_with(Config { service, ..config(&cluster) }).await
    };
    let (blue, green) = (store("blue").await, store("green").await);
    let now = blue.shared().timestamp().await.unwrap();
    cluster.admin("/advance?ms=300000").await;
    // Either waits for the other, which has said last what it needs when it connected.
    green.advance_gc(u64::MAX >> 1).await.unwrap();
    let further = blue.advance_gc(u64::MAX >> 1).await.unwrap().safe_point;
    assert!(further > now.version());
    green.advance_gc(now.version()).await.unwrap();
    assert_eq!(cluster.admin("/safepoint").await, further.to_string(), "it stays where it is");
    for _ in 0..50 {
        // The one that asked for its time first may come last.
        let (one, other) = tokio::join!(blue.advance_gc(u64::MAX >> 1), green.advance_gc(u64::MAX >> 1));
        one.unwrap();
        other.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stores_whose_prefixes_are_the_same_path_each_keep_what_they_need() {
    let Some(cluster) = Cluster::with_own_clock() else { return };
    let store = async |prefix: &str| {
        cluster.connect_with(Config { service: Some(service_of(prefix)), ..config(&cluster) }).await
    };
    let (_waits, collects) = (store("blue").await, store("./blue/").await);
    cluster.admin("/advance?ms=200000").await;
    assert_eq!(collects.advance_gc(u64::MAX >> 1).await.unwrap().held_by.as_deref(), Some("orlop/blue"));
}

#[tokio::test(flavor = "multi_thread")]
async fn what_another_service_holds_on_to_is_kept() {
    let Some(cluster) = Cluster::with_own_clock() else { return };
    let engine = cluster.connect_with(config(&cluster)).await;
    let shared = engine.shared();
    let old = shared.timestamp().await.unwrap();
    shared.pd.hold_safe_point("backup", old.version(), Some(Duration::from_secs(3_600))).await.unwrap();
    cluster.admin("/advance?ms=600000").await;
    let collected = engine.advance_gc(u64::MAX >> 1).await.unwrap();
    assert_eq!(collected.safe_point, old.version());
    assert_eq!(collected.held_by.as_deref(), Some("backup"));
}

#[tokio::test(flavor = "multi_thread")]
async fn other_stores_on_the_cluster_keep_what_they_need() {
    let Some(cluster) = Cluster::with_own_clock() else { return };
    let short = cluster.connect_with(config(&cluster)).await;
    let long = Config {
        gc_lifetime: Duration::from_secs(1_000),
        service: Some("another".to_owned()),
        collecting: Collecting::Elsewhere,
        ..cluster.config()
    };
    // PD does not let anybody hold what it may have forgotten by now.
    short.reclaim().await.unwrap();
    let long = cluster.connect_with(long).await;
    cluster.admin("/advance?ms=500000").await;
    long.reclaim().await.unwrap();
    let collected = short.advance_gc(u64::MAX >> 1).await.unwrap();
    assert_eq!(collected.held_by.as_deref(), Some("another"));
    let now = short.shared().timestamp().await.unwrap();
    let kept = crate::shared::age(&crate::shared::numbered(collected.safe_point), &now);
    assert!(kept > Duration::from_secs(590), "{kept:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn it_is_told_how_long_old_versions_are_overdue_that_another_holds_or_nobody_collects() {
    let Some(cluster) = Cluster::with_own_clock() else { return };
    let collects = cluster.connect_with(config(&cluster)).await;
    let holds = cluster.connect_with(Config { collecting: Collecting::Elsewhere, ..config(&cluster) }).await;
    let hours_overdue = async |engine: &TikvEngine| {
        engine.reclaim().await.unwrap();
        engine.usage().overdue.as_secs() / 3_600
    };
    assert_eq!([hours_overdue(&collects).await, hours_overdue(&holds).await], [0, 0]);
    let (pd, old) = (&collects.shared().pd, collects.shared().timestamp().await.unwrap().version());
    pd.hold_safe_point("backup", old, None).await.unwrap();
    cluster.admin("/advance?ms=9000000").await;
    assert_eq!([hours_overdue(&holds).await, hours_overdue(&collects).await], [2, 2]);
    pd.hold_safe_point("backup", old, Some(Duration::ZERO)).await.unwrap();
    assert_eq!([hours_overdue(&collects).await, hours_overdue(&holds).await], [0, 0]);
}
