//! Reading over regions.

use std::sync::Arc;

use base::ManualClock;
use bytes::Bytes;
use engine::{Batch, Direction, Engine, KeySpan, Scan};
use futures_util::FutureExt;

use super::cluster::{Cluster, PacedClock, batch_of, values};
use crate::Config;
use crate::limits::{RECENT_AGE_MAX, REQUEST_TIME_MAX};

const RECORDS: usize = 3_000;

async fn filled(cluster: &Cluster) -> crate::TikvEngine {
    let config = Config { clock: Arc::new(PacedClock::Slow), ..cluster.config() };
    let engine = cluster.connect_with(config).await;
    let mut batch = Batch::new();
    for number in 0..RECORDS {
        batch.put(key(cluster, number), vec![number as u8; 200]);
    }
    engine.commit(batch).await.unwrap();
    engine
}

fn key(cluster: &Cluster, number: usize) -> Bytes {
    cluster.key(&format!("k{number:06}"))
}

fn span(cluster: &Cluster) -> KeySpan {
    KeySpan { start: cluster.key("k"), end: Some(cluster.key("l")) }
}

async fn scanned(engine: &dyn Engine, mut scan: Scan) -> Vec<Bytes> {
    let snapshot = engine.snapshot().await.unwrap();
    let mut keys = Vec::new();
    loop {
        let page = snapshot.scan(&scan).await.unwrap();
        keys.extend(page.records.into_iter().map(|(key, _)| key));
        let Some(next) = page.next else { return keys };
        scan.span = next;
    }
}

/// A scan of all the test's records whose own limits cut nothing off.
fn all_at_once(cluster: &Cluster) -> Scan {
    let direction = Direction::Forward;
    Scan { span: span(cluster), direction, records_max: 1_000, bytes_max: 1 << 30, values: true }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scan_over_many_regions_gives_each_record_once_and_in_order() {
    let cluster = Cluster::start();
    let engine = filled(&cluster).await;
    for number in (0..RECORDS).step_by(100) {
        cluster.split(&key(&cluster, number)).await;
    }
    let want: Vec<Bytes> = (0..RECORDS).map(|number| key(&cluster, number)).collect();
    for direction in [Direction::Forward, Direction::Backward] {
        for records_max in [1_000, 70] {
            let scan =
                Scan { span: span(&cluster), direction, records_max, bytes_max: 1 << 20, values: true };
            let mut keys = scanned(&engine, scan).await;
            if direction == Direction::Backward {
                keys.reverse();
            }
            assert!(keys == want, "{direction:?} in pages of {records_max}: {} records", keys.len());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_page_asks_only_the_regions_that_it_needs() {
    let cluster = Cluster::with_faults();
    let engine = filled(&cluster).await;
    for number in (0..RECORDS).step_by(100) {
        cluster.split(&key(&cluster, number)).await;
    }
    let scan = Scan {
        span: span(&cluster),
        direction: Direction::Forward,
        records_max: 50,
        bytes_max: 1 << 20,
        values: true,
    };
    let snapshot = engine.snapshot().await.unwrap();
    snapshot.scan(&scan).await.unwrap();
    cluster.admin("/clear").await;
    assert_eq!(snapshot.scan(&scan).await.unwrap().records.len(), 50);
    // The piece before the first border holds nothing; then one region fills the page.
    let asked = cluster.calls("KvScan").await;
    assert!(asked <= 4, "{asked} requests for 50 records of 30 regions");
}

#[tokio::test(flavor = "multi_thread")]
async fn behind_empty_regions_several_are_asked_at_once_and_never_more_than_four() {
    let cluster = Cluster::with_faults();
    let engine = filled(&cluster).await;
    // Seven hold nothing, and then come ten that would each fill the page.
    let empty = (1..7).map(|number| cluster.key(&format!("k-{number}")));
    for border in empty.chain((0..1000).step_by(100).map(|number| key(&cluster, number))) {
        cluster.split(&border).await;
    }
    let direction = Direction::Forward;
    let scan = Scan { span: span(&cluster), direction, records_max: 10, bytes_max: 1 << 20, values: true };
    let snapshot = engine.snapshot().await.unwrap();
    snapshot.scan(&scan).await.unwrap();
    cluster.admin("/clear").await;
    assert_eq!(snapshot.scan(&scan).await.unwrap().records.len(), 10);
    assert_eq!(cluster.calls("KvScan").await, 1 + 2 + 4 + 4, "the last three before the eighth had answered");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_page_of_small_records_takes_two_requests() {
    let cluster = Cluster::with_faults();
    let snapshot = filled(&cluster).await.snapshot().await.unwrap();
    let scan = Scan::forward(span(&cluster), 8192, usize::MAX);
    // Until it has learnt how large records are, and the locks are gone.
    snapshot.scan(&scan).await.unwrap();
    cluster.admin("/clear").await;
    let keys = snapshot.scan(&scan).await.unwrap().records.into_iter().map(|(key, _)| key);
    assert!(keys.eq((0..RECORDS).map(|number| key(&cluster, number))));
    assert_eq!(cluster.calls("KvScan").await, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn split_points_are_the_borders_of_regions() {
    let cluster = Cluster::start();
    let engine = cluster.connect().await;
    let borders: Vec<Bytes> = (1..10).map(|number| key(&cluster, number)).collect();
    for border in &borders {
        cluster.split(border).await;
    }
    assert_eq!(engine.split_points(span(&cluster), 100).await, Ok(borders.clone()));
    let some = engine.split_points(span(&cluster), 4).await.unwrap();
    assert!(some.len() == 3 && some.iter().all(|point| borders.contains(point)), "{some:?}");
    assert_eq!(engine.split_points(span(&cluster), 1).await, Ok(Vec::new()));
}

#[tokio::test(flavor = "multi_thread")]
async fn values_of_megabytes_are_read() {
    let cluster = Cluster::start();
    let engine = cluster.connect().await;
    let keys: Vec<Bytes> = (0..6).map(|number| key(&cluster, number)).collect();
    for key in &keys {
        let mut batch = Batch::new();
        batch.put(key.clone(), vec![7; 3 << 20]);
        engine.commit(batch).await.unwrap();
    }
    // An engine that has seen nothing yet expects smaller records.
    let engine = cluster.connect().await;
    let values = engine.snapshot().await.unwrap().get_many(&keys).await.unwrap();
    assert!(values.iter().all(|value| value.as_ref().is_some_and(|value| value.len() == 3 << 20)));
    let engine = cluster.connect().await;
    assert_eq!(scanned(&engine, all_at_once(&cluster)).await, keys);
}

#[tokio::test(flavor = "multi_thread")]
async fn values_that_do_not_fit_into_one_message_come_in_several() {
    const VALUE_BYTES: usize = 300 << 10;
    let cluster = Cluster::start();
    let engine = cluster.connect().await;
    let keys: Vec<Bytes> = (0..6).map(|number| key(&cluster, number)).collect();
    let small = cluster.key("small");
    for (key, bytes) in keys.iter().map(|key| (key, VALUE_BYTES)).chain([(&small, 1)]) {
        let mut batch = Batch::new();
        batch.put(key.clone(), vec![7; bytes]);
        engine.commit(batch).await.unwrap();
    }
    // It asks for all at once, after it has seen small records.
    let unwary = async || {
        let engine =
            cluster.connect_with(Config { message_bytes_max: 2 * VALUE_BYTES, ..cluster.config() }).await;
        for _ in 0..10 {
            values(&engine, &[&small, &small]).await;
        }
        assert!(engine.shared().portion.records(true) > keys.len());
        engine
    };
    let found = unwary().await.snapshot().await.unwrap().get_many(&keys).await.unwrap();
    assert!(found.iter().all(|value| value.as_ref().is_some_and(|value| value.len() == VALUE_BYTES)));
    let engine = unwary().await;
    assert_eq!(scanned(&engine, all_at_once(&cluster)).await, keys);
}

#[tokio::test(flavor = "multi_thread")]
async fn values_that_do_not_come_in_the_time_of_one_request_come_in_several_unless_their_store_is_silent() {
    let read_despite = async |fault: &str| {
        let cluster = Cluster::with_faults();
        let (engine, keys) =
            (cluster.connect().await, Vec::from_iter((0..32).map(|number| key(&cluster, number))));
        let mut batch = Batch::new();
        for key in &keys {
            batch.put(key.clone(), vec![7; 1 << 10]);
        }
        engine.commit(batch).await.unwrap();
        let expected = loop {
            let values = engine.get_many(&keys).await.unwrap();
            if engine.shared().portion.records(true) > keys.len() {
                break values;
            }
        };
        cluster.admin(&format!("/inject?method=KvBatchGet&count=1000&kind={fault}")).await;
        let is_read = engine.get_many(&keys).await.inspect(|values| assert_eq!(*values, expected)).is_ok();
        (is_read, engine.shared().portion.records(true))
    };
    // 2.4 s for all of them.
    let (slow, silent) = tokio::join!(read_despite("trickle&ms=70"), read_despite("stall"));
    assert!(slow.0 && !silent.0);
    assert!(silent.1 > 32, "nothing says that they are large");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scan_that_always_takes_longer_than_a_request_may_gets_to_its_end() {
    let cluster = Cluster::with_faults();
    let engine = cluster.connect().await;
    engine.commit(batch_of(&key(&cluster, 0), &[])).await.unwrap();
    let delay = REQUEST_TIME_MAX.as_millis() + 500;
    cluster.admin(&format!("/inject?method=KvScan&kind=delay&ms={delay}&count=1000")).await;
    let direction = Direction::Forward;
    let scan = Scan { span: span(&cluster), direction, records_max: 9, bytes_max: 1 << 20, values: true };
    assert_eq!(scanned(&engine, scan).await, [key(&cluster, 0)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scan_that_goes_on_among_large_records_asks_for_few_although_small_ones_were_read_since() {
    let cluster = Cluster::with_faults();
    let config = Config { clock: Arc::new(PacedClock::Slow), ..cluster.config() };
    let (engine, small) = (cluster.connect_with(config).await, [cluster.key("small")]);
    engine.commit(batch_of(&small[0], &[])).await.unwrap();
    for number in 0..10 {
        let mut batch = Batch::new();
        batch.put(key(&cluster, number), vec![7; 512 << 10]);
        engine.commit(batch).await.unwrap();
    }
    let snapshot = engine.snapshot().await.unwrap();
    let direction = Direction::Forward;
    let first = Scan { span: span(&cluster), direction, records_max: 1000, bytes_max: 1, values: true };
    let span = snapshot.scan(&first).await.unwrap().next.unwrap();
    for _ in 0..20 {
        snapshot.get_many(&small).await.unwrap();
    }
    cluster.admin("/clear").await;
    assert_eq!(snapshot.scan(&Scan { span, bytes_max: usize::MAX, ..first }).await.unwrap().records.len(), 9);
    assert_eq!(cluster.calls("KvScan").await, 3, "four at a time");
}

/// As that of a stream whose client takes nothing. Each of these asks PD first, most with a lock of `tikv-client`.
#[tokio::test(flavor = "multi_thread")]
async fn a_read_that_is_not_polled_holds_up_no_commit() {
    let cluster = Cluster::start();
    let keys = [key(&cluster, 0)];
    let direction = Direction::Forward;
    let scan = Scan { span: span(&cluster), direction, records_max: 1, bytes_max: 1, values: true };
    for read in ["time", "snapshot", "unchanging", "get", "get_many", "scan"] {
        // A new one knows no store yet.
        let config = Config { clock: Arc::new(PacedClock::Slow), ..cluster.config() };
        let engine = cluster.connect_with(config).await;
        engine.shared().first_piece(&scan.span, direction).await.unwrap();
        let (connected_at, snapshot) = (engine.shared().client.made_at(), engine.snapshot().await.unwrap());
        let mut parked = match read {
            "time" => engine.time().map(drop).boxed(),
            "snapshot" => engine.snapshot().map(drop).boxed(),
            "unchanging" => engine.get_many(&keys).map(drop).boxed(),
            "get" => snapshot.get(&keys[0]).map(drop).boxed(),
            "get_many" => snapshot.get_many(&keys).map(drop).boxed(),
            _ => snapshot.scan(&scan).map(drop).boxed(),
        };
        let _polled_once = parked.as_mut().now_or_never();
        engine.commit(batch_of(&cluster.key(&format!("slot/{read}")), &[])).await.unwrap();
        assert_eq!(engine.shared().client.made_at(), connected_at, "behind {read} it has tried in vain");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pd_is_asked_for_no_record_that_never_changes_unless_that_is_young_or_it_was_not_asked_lately() {
    let (cluster, clock) = (Cluster::with_faults(), Arc::new(ManualClock::default()));
    let engine = cluster.connect_with(Config { clock: clock.clone(), ..cluster.config() }).await;
    let (other, [own, young, absent]) = (cluster.connect().await, [0, 1, 2].map(|it| key(&cluster, it)));
    // Which are found, and whether PD was asked.
    let read = async |keys: &[&Bytes]| {
        cluster.admin("/clear").await;
        let values = engine.get_many(&Vec::from_iter(keys.iter().copied().cloned())).await.unwrap();
        (Vec::from_iter(values.iter().map(Option::is_some)), cluster.calls("Tso").await > 0)
    };
    engine.commit(batch_of(&own, &[])).await.unwrap();
    other.commit(batch_of(&young, &[])).await.unwrap();
    assert_eq!(read(&[&own]).await, (vec![true], false));
    assert_eq!(read(&[&young, &own, &absent]).await, (vec![true, true, false], true));
    assert_eq!(read(&[&young]).await, (vec![true], false));
    let mut deletion = Batch::new();
    deletion.delete(young.clone());
    other.commit(deletion).await.unwrap();
    clock.advance(2 * RECENT_AGE_MAX);
    assert_eq!(read(&[&young]).await, (vec![false], true));
}
