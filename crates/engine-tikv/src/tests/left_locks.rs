//! Locks of owners that are gone.

use std::sync::Arc;
use std::time::Duration;

use base::{Clock, SystemClock};
use bytes::Bytes;
use engine::{Batch, BatchClass, Direction, Engine, KeySpan, Scan};
use tikv_client::{CheckLevel, Transaction, TransactionClient, TransactionOptions};

use super::cluster::{Cluster, PacedClock, batch_of, text, values};
use crate::cursor::alone;
use crate::limits::{LOCKS_PER_SCAN, REQUEST_TIME_MAX, SECONDARIES_TIME_MAX, YOUNG_LOCK_AGE_MAX};
use crate::locks::span_range;
use crate::{Config, TikvEngine};

/// Longer than any lock lives that nobody renews.
const LONG: &str = "/advance?ms=60000";
/// Requests that meet a lock before it is resolved, while PD's clock stands still: between them lie 2, 4, and up to 256 ms.
const WHILE_YOUNG: u64 = 9;

/// The keys of this test, from the first to behind the last.
fn all(cluster: &Cluster) -> KeySpan {
    KeySpan { start: cluster.key(""), end: Some(cluster.key("~")) }
}

async fn lock_count(engine: &TikvEngine, cluster: &Cluster) -> usize {
    let now = engine.shared().timestamp().await.unwrap();
    let range = span_range(&all(cluster));
    engine.shared().client.now().scan_locks(&now, range, 1_000).await.unwrap().len()
}

/// Completes when there is a lock.
async fn is_locked(engine: &TikvEngine, cluster: &Cluster) {
    while lock_count(engine, cluster).await == 0 {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// A transaction on these keys, the first of them primary.
async fn transaction(cluster: &Cluster, keys: impl IntoIterator<Item = &Bytes>) -> Transaction {
    let client = TransactionClient::new(vec![cluster.pd().to_owned()]).await.unwrap();
    let options = TransactionOptions::new_optimistic().drop_check(CheckLevel::None).no_resolve_regions();
    let mut txn = client.begin_with_options(options).await.unwrap();
    for key in keys {
        txn.put(key.to_vec(), b"of the dead".to_vec()).await.unwrap();
    }
    txn
}

/// Leaves a lock on `secondary` whose primary key was never written: its owner died in between.
async fn leave_orphan(cluster: &Cluster, primary: &Bytes, secondary: &Bytes) {
    cluster.split(secondary).await;
    cluster.inject("KvPrewrite", "refuse", primary, 1_000).await;
    let mut txn = transaction(cluster, [primary, secondary]).await;
    txn.commit().await.expect_err("its primary key is refused");
    drop(txn);
    cluster.admin("/clear").await;
}

/// Leaves locks on both keys, of a transaction that was not committed.
pub(super) async fn leave_uncommitted(cluster: &Cluster, primary: &Bytes, secondary: &Bytes) {
    cluster.split(secondary).await;
    cluster.inject("KvCommit", "refuse", primary, 1_000).await;
    let mut txn = transaction(cluster, [primary, secondary]).await;
    txn.commit().await.expect_err("its commit is refused");
    drop(txn);
    cluster.admin("/clear").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_orphaned_secondary_lock_stops_no_read_after_its_time() {
    let cluster = Cluster::with_faults();
    let (primary, secondary) = (cluster.key("a"), cluster.key("m"));
    let engine = cluster.connect().await;
    assert_eq!(engine.commit(batch_of(&cluster.key("slot"), &[(&secondary, "1")])).await, Ok(()));
    leave_orphan(&cluster, &primary, &secondary).await;
    assert_eq!(lock_count(&engine, &cluster).await, 1);
    cluster.admin(LONG).await;
    assert_eq!(values(&engine, &[&secondary]).await, [Some("1".into())]);
    assert_eq!(lock_count(&engine, &cluster).await, 0);
}

/// The requests of `method` that it takes to get past the lock of a committed transaction that is so old, and stays so.
async fn requests_to_pass_a_lock(method: &str, age: Duration) -> u64 {
    let cluster = Cluster::in_memory();
    let (slot, record) = (cluster.key("a"), cluster.key("m"));
    cluster.split(&record).await;
    let engine = cluster.connect_with(Config { clock: Arc::new(PacedClock::Slow), ..cluster.config() }).await;
    cluster.admin("/stand?ms=3600000").await;
    // The owner does not get to commit the secondary key.
    cluster.inject("KvCommit", "refuse", &record, 1_000).await;
    assert_eq!(engine.commit(batch_of(&slot, &[(&record, "1")])).await, Ok(()));
    cluster.admin(&format!("/stand?ms={}", age.as_millis())).await;
    let (snapshot, before) = (engine.snapshot().await.unwrap(), cluster.calls(method).await);
    match method {
        "KvGet" => assert_eq!(snapshot.get(&record).await, Ok(Some("1".into()))),
        "KvBatchGet" => assert_eq!(snapshot.get_many(&[record]).await, Ok(vec![Some("1".into())])),
        "KvScan" => {
            let first = snapshot.first(alone(&record), Direction::Forward, true).await;
            assert_eq!(first, Ok(Some((record, "1".into()))));
        }
        _ => assert_eq!(engine.commit(batch_of(&cluster.key("b"), &[(&record, "2")])).await, Ok(())),
    }
    assert_eq!(cluster.calls("KvResolveLock").await, 1, "{method}");
    cluster.calls(method).await - before
}

#[tokio::test(flavor = "multi_thread")]
async fn a_young_lock_is_left_to_its_owner_for_a_while_and_an_old_one_is_not() {
    for method in ["KvGet", "KvBatchGet", "KvScan", "KvPrewrite"] {
        let young = requests_to_pass_a_lock(method, Duration::from_millis(1)).await;
        let old = requests_to_pass_a_lock(method, YOUNG_LOCK_AGE_MAX).await;
        assert!(young > WHILE_YOUNG && old < WHILE_YOUNG, "{method}: {young} and {old} requests");
    }
}

/// Locks of living owners are gone before anybody asks after them, so the suite on a cluster in trouble hardly gets here.
#[tokio::test(flavor = "multi_thread")]
async fn a_committed_lock_is_resolved_whatever_goes_wrong_with_that() {
    let cluster = Cluster::in_memory();
    cluster.split(&cluster.key("m")).await;
    let engine = cluster.connect_with(Config { clock: Arc::new(PacedClock::Slow), ..cluster.config() }).await;
    cluster.inject("KvCommit", "refuse", &cluster.key("m"), 1_000).await;
    for kind in ["notleader", "busy", "refuse", "lose"] {
        let [slot, record] = ["a", "m"].map(|name| cluster.key(&format!("{name}/{kind}")));
        assert_eq!(engine.commit(batch_of(&slot, &[(&record, kind)])).await, Ok(()));
        cluster.admin(LONG).await;
        cluster.inject("KvCheckTxnStatus", kind, &slot, 1).await;
        cluster.inject("KvResolveLock", kind, &record, 1).await;
        assert_eq!(values(&engine, &[&record]).await, [Some(kind.into())]);
    }
    assert!(cluster.calls("KvResolveLock").await >= 7, "each but the one whose answer was lost took two");
}

/// Such a scan is given up before it is told of the lock.
#[tokio::test(flavor = "multi_thread")]
async fn an_orphaned_lock_on_its_first_key_stops_no_scan_that_takes_longer_than_a_request_may() {
    let cluster = Cluster::with_faults();
    let (primary, secondary) = (cluster.key("a"), cluster.key("m"));
    let engine = cluster.connect().await;
    assert_eq!(engine.commit(batch_of(&secondary, &[])).await, Ok(()));
    leave_orphan(&cluster, &primary, &secondary).await;
    cluster.admin(LONG).await;
    let delay = REQUEST_TIME_MAX.as_millis() + 500;
    cluster.admin(&format!("/inject?method=KvScan&kind=delay&ms={delay}&count=1000")).await;
    let span = KeySpan { start: secondary.clone(), ..all(&cluster) };
    let scan = Scan { span, direction: Direction::Forward, records_max: 1, bytes_max: 1, values: false };
    let page = engine.snapshot().await.unwrap().scan(&scan).await.unwrap();
    assert_eq!(page.records, [(secondary, Bytes::new())]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_orphaned_secondary_lock_stops_no_commit_after_its_time() {
    let cluster = Cluster::with_faults();
    let (primary, secondary) = (cluster.key("a"), cluster.key("m"));
    let engine = cluster.connect().await;
    leave_orphan(&cluster, &primary, &secondary).await;
    cluster.admin(LONG).await;
    assert_eq!(engine.commit(batch_of(&cluster.key("slot"), &[(&secondary, "2")])).await, Ok(()));
    assert_eq!(values(&engine, &[&secondary]).await, [Some("2".into())]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_request_that_decides_leaves_no_lock_in_its_region_and_the_others_follow() {
    let cluster = Cluster::with_faults();
    let [below, before, slot, behind, above] = ["a", "l", "m", "n", "z"].map(|name| cluster.key(name));
    cluster.split(&before).await;
    cluster.split(&above).await;
    let engine = cluster.connect().await;
    let records = [&below, &before, &behind, &above];
    // Only the first one gets through there.
    let region = cluster.region(&slot).await;
    cluster.admin(&format!("/inject?method=KvCommit&kind=refuse&skip=1&count=1000&region={region}")).await;
    assert_eq!(engine.commit(batch_of(&slot, &records.map(|key| (key, "1")))).await, Ok(()));
    let unlocked = async { while lock_count(&engine, &cluster).await > 0 {} };
    // A backstop: nothing here takes time.
    tokio::time::timeout(Duration::from_secs(60), unlocked).await.expect("no lock stays");
    assert_eq!(values(&engine, &records).await, vec![Some("1".into()); 4]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_takeover_of_logs_in_two_regions_waits_a_while_for_the_second_one_and_so_does_closing() {
    let cluster = Cluster::with_faults();
    let slots = ["a", "m"].map(|name| cluster.key(name));
    cluster.split(&slots[1]).await;
    let engine = cluster.connect().await;
    let mut batch = Batch { class: BatchClass::Urgent, ..Batch::new() };
    for slot in &slots {
        batch.insert(slot.clone(), Bytes::from("taken"));
    }
    cluster.inject("KvCommit", "stall", &slots[1], 1_000).await;
    let begun = SystemClock.now();
    assert_eq!(engine.commit(batch).await, Ok(()));
    assert!(SystemClock.now() - begun >= SECONDARIES_TIME_MAX);
    engine.close().await;
    assert!(SystemClock.now() - begun >= 2 * SECONDARIES_TIME_MAX);
}

#[tokio::test(flavor = "multi_thread")]
async fn who_meets_many_locks_of_a_living_transaction_asks_after_it_once_with_each_try() {
    let cluster = Cluster::with_faults();
    let keys = Vec::from_iter((100..200).map(|number| cluster.key(&number.to_string())));
    let engine = cluster.connect().await;
    cluster.inject("KvCommit", "refuse", &keys[0], 1_000).await;
    transaction(&cluster, &keys).await.commit().await.expect_err("its commit is refused");
    cluster.admin("/clear").await;
    let records = Vec::from_iter(keys.iter().map(|key| (key, "1")));
    tokio::select! {
        answer = engine.commit(batch_of(&cluster.key("slot"), &records)) => answer.unwrap(),
        () = async { while cluster.calls("KvPrewrite").await < WHILE_YOUNG + 2 {} } => {}
    }
    let (asked, tried) = (cluster.calls("KvCheckTxnStatus").await, cluster.calls("KvPrewrite").await);
    assert!((1..=tried).contains(&asked), "{asked} times in {tried} tries");
}

/// The region is split while the request that decides is on its way, and the primary key's half takes no commit from then on.
#[tokio::test(flavor = "multi_thread")]
async fn a_neighbour_of_the_primary_key_is_not_committed_without_it() {
    let cluster = Cluster::with_faults();
    let (slot, record) = (cluster.key("a"), cluster.key("m"));
    let (engine, successor) = (cluster.connect().await, cluster.connect().await);
    cluster.inject("KvCommit", "stall", &slot, 1).await;
    let commits = async |count| while cluster.calls("KvCommit").await < count {};
    let mut committing = engine.commit(batch_of(&slot, &[(&record, "1")]));
    tokio::select! {
        answer = &mut committing => panic!("{answer:?}"),
        () = commits(1) => cluster.split(&record).await,
    }
    cluster.inject("KvCommit", "refuse", &slot, 1_000).await;
    tokio::select! {
        answer = committing => assert!(answer.is_err()),
        () = commits(5) => {}
    }
    successor.settle(&[all(&cluster)]).await.unwrap();
    assert_eq!(values(&successor, &[&slot, &record]).await, [None, None]);
}

/// Between the two keys lie regions that nobody leads: asked for their locks, they would refuse again and again.
#[tokio::test(flavor = "multi_thread")]
async fn an_orphan_is_looked_for_only_where_somebody_reads_or_writes() {
    let cluster = Cluster::with_faults();
    let (locked, slot) = (cluster.key("m"), cluster.key("slot"));
    let between = ["n", "o", "p", "q", "r"].map(|name| cluster.key(name));
    let engine = cluster.connect().await;
    for writes in [false, true] {
        leave_orphan(&cluster, &cluster.key("a"), &locked).await;
        cluster.admin(LONG).await;
        for border in between.iter().chain([&slot]) {
            cluster.split(border).await;
        }
        for region in &between {
            cluster.inject("KvScanLock", "notleader", region, 1_000_000).await;
        }
        match writes {
            false => assert_eq!(values(&engine, &[&locked, &slot]).await, [None, None]),
            true => assert_eq!(engine.commit(batch_of(&slot, &[(&locked, "2")])).await, Ok(())),
        }
        let asked = cluster.calls("KvScanLock").await;
        assert!(asked < 20, "{asked} requests");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn settling_a_span_ends_what_the_dead_have_begun_at_once() {
    let cluster = Cluster::with_faults();
    let (primary, secondary) = (cluster.key("a"), cluster.key("m"));
    let engine = cluster.connect().await;
    leave_uncommitted(&cluster, &primary, &secondary).await;
    leave_orphan(&cluster, &cluster.key("b"), &cluster.key("n")).await;
    assert_eq!(lock_count(&engine, &cluster).await, 3);
    // PD's clock stands where it stood: all of these locks are still alive.
    engine.settle(&[all(&cluster)]).await.unwrap();
    assert_eq!(lock_count(&engine, &cluster).await, 0);
    assert_eq!(values(&engine, &[&primary, &secondary]).await, [None, None]);
}

#[tokio::test(flavor = "multi_thread")]
async fn what_the_dead_had_on_its_way_arrives_after_the_takeover_and_stops_nobody() {
    let cluster = Cluster::with_faults();
    let record = cluster.key("m");
    // First: a request that is on its way to a region as it was before would be refused, and leave no lock.
    cluster.split(&record).await;
    let (owner, successor) = (cluster.connect().await, cluster.connect().await);
    assert_eq!(owner.commit(batch_of(&cluster.key("a1"), &[(&record, "1")])).await, Ok(()));
    assert_eq!(values(&successor, &[&record]).await, [Some("1".into())], "and it is locked no more");
    let region = cluster.region(&record).await;
    cluster.admin(&format!("/inject?method=KvPrewrite&kind=delay&ms=5000&region={region}")).await;
    let (slot, sent_before) = (cluster.key("a2"), cluster.calls("KvPrewrite").await);
    let has_begun = async {
        while cluster.calls("KvPrewrite").await < sent_before + 2 {}
        is_locked(&successor, &cluster).await;
    };
    tokio::select! {
        answer = owner.commit(batch_of(&slot, &[(&record, "of the dead")])) => panic!("{answer:?}"),
        // The owner dies with one of its two locks written, and the other one on its way.
        () = has_begun => {}
    }
    successor.settle(&[all(&cluster)]).await.unwrap();
    assert_eq!(lock_count(&successor, &cluster).await, 0);
    assert_eq!(successor.commit(batch_of(&slot, &[])).await, Ok(()), "it has taken over");
    is_locked(&successor, &cluster).await;
    cluster.admin(LONG).await;
    assert_eq!(values(&successor, &[&record]).await, [Some("1".into())]);
    assert_eq!(successor.commit(batch_of(&cluster.key("a3"), &[(&record, "2")])).await, Ok(()));
    assert_eq!(values(&successor, &[&slot, &record]).await, [Some("slot".into()), Some("2".into())]);
}

#[tokio::test(flavor = "multi_thread")]
async fn settling_leaves_alone_what_is_elsewhere_and_keeps_what_is_committed() {
    let cluster = Cluster::with_faults();
    let (slot, record) = (cluster.key("a"), cluster.key("m"));
    cluster.split(&record).await;
    let engine = cluster.connect().await;
    cluster.inject("KvCommit", "refuse", &record, 11).await;
    assert_eq!(engine.commit(batch_of(&slot, &[(&record, "1")])).await, Ok(()));
    leave_uncommitted(&cluster, &cluster.key("x"), &cluster.key("y")).await;
    engine.settle(&[KeySpan { start: cluster.key("m"), end: Some(cluster.key("n")) }]).await.unwrap();
    assert_eq!(lock_count(&engine, &cluster).await, 2, "those of x and y");
    assert_eq!(values(&engine, &[&slot, &record]).await, [Some("slot".into()), Some("1".into())]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_that_is_settled_under_its_feet_fails_or_succeeds_as_a_whole() {
    let cluster = Cluster::with_faults();
    let record = cluster.key("m");
    cluster.split(&record).await;
    let (owner, successor) = (cluster.connect().await, cluster.connect().await);
    for round in 0..10 {
        let slot = cluster.key(&format!("a{round}"));
        cluster.admin("/inject?method=KvCommit&kind=delay&ms=20").await;
        let spans = [all(&cluster)];
        let (answer, settled) =
            tokio::join!(owner.commit(batch_of(&slot, &[(&record, "1")])), successor.settle(&spans));
        settled.unwrap();
        let there = values(&successor, &[&slot]).await[0].is_some();
        // Rolled back, it is tried again; committed, the answer may only be that it is unclear.
        assert!(answer.is_ok() && there || answer.is_err(), "round {round}: {answer:?}, there: {there}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_waits_for_a_commit_whose_primary_key_is_not_written_yet() {
    let cluster = Cluster::with_faults();
    let (slot, record) = (cluster.key("a"), cluster.key("m"));
    cluster.split(&record).await;
    let (writer, reader) = (cluster.connect().await, cluster.connect().await);
    let region = cluster.region(&slot).await;
    cluster.admin(&format!("/inject?method=KvPrewrite&kind=delay&ms=1000&region={region}")).await;
    let is_over = tokio::sync::Notify::new();
    let reading = async {
        // From when the secondary key is locked; the primary one is then most likely not. On a slow machine all may be over.
        tokio::select! {
            biased;
            () = is_locked(&reader, &cluster) => {}
            () = is_over.notified() => {}
        }
        values(&reader, &[&slot, &record]).await
    };
    let writing = async {
        let answer = writer.commit(batch_of(&slot, &[(&record, "1")])).await;
        is_over.notify_one();
        answer
    };
    let (answer, seen) = tokio::join!(writing, reading);
    assert_eq!(answer, Ok(()));
    assert_eq!(seen[0].is_some(), seen[1].is_some(), "a snapshot shows a batch as a whole");
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_collected_while_an_async_commit_of_somebody_else_has_left_a_lock() {
    let Some(cluster) = Cluster::with_own_clock() else { return };
    let engine = cluster.connect().await;
    let keys: Vec<Bytes> = (0..=LOCKS_PER_SCAN).map(|number| cluster.key(&format!("{number:06}"))).collect();
    cluster.inject("KvCommit", "refuse", &keys[0], 1_000).await;
    transaction(&cluster, &keys).await.commit().await.expect_err("its commit is refused");
    cluster.admin("/clear").await;
    let behind_one_scan = text(keys.last().unwrap());
    cluster.admin(&format!("/async?key={behind_one_scan}")).await;
    cluster.admin("/advance?ms=36000000").await;
    let refused = engine.reclaim().await.unwrap_err().to_string();
    assert!(refused.contains(behind_one_scan) && refused.contains("--tikv-gc hold"), "{refused}");
    assert_eq!(cluster.calls("KvResolveLock").await, 0);
    assert_eq!(cluster.admin("/safepoint").await, "0");
}

/// As after PD's start. `tikv-client` would remember the region without one.
#[tokio::test(flavor = "multi_thread")]
async fn a_lock_is_resolved_though_pd_has_once_known_no_leader_of_its_region() {
    let cluster = Cluster::in_memory();
    let (slot, record) = (cluster.key("a"), cluster.key("m"));
    cluster.split(&record).await;
    let engine = cluster.connect().await;
    assert_eq!(values(&engine, &[&record, &cluster.key("n")]).await, [None, None]);
    leave_uncommitted(&cluster, &slot, &record).await;
    cluster.admin(LONG).await;
    cluster.admin("/inject?method=GetRegion&kind=noleader&count=1").await;
    assert_eq!(values(&engine, &[&record, &cluster.key("n")]).await, [None, None]);
}
