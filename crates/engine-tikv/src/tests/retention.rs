//! Reads that take longer than old versions are kept.

use std::assert_matches;
use std::time::Duration;

use bytes::Bytes;
use engine::{Engine, ReadError, Scan, Snapshot};
use tikv_client::TimestampExt;

use super::cluster::{Cluster, values};
use super::gc::put;
use crate::limits::{GC_LIFETIME_MIN, HELD_AGE_MAX, READ_PAUSE_MAX};
use crate::snapshot::TikvSnapshot;
use crate::transaction::Lane;
use crate::{Collecting, Config, TikvEngine};

const OLD: Result<Option<Bytes>, ReadError> = Ok(Some(Bytes::from_static(b"old")));
const A_WHILE: Duration = Duration::from_secs(40);

/// A command's snapshot of a record that was replaced since, and a server that collects as early as any may.
struct Reading {
    cluster: Cluster,
    server: TikvEngine,
    snapshot: TikvSnapshot,
}

impl Reading {
    async fn begin() -> Option<Reading> {
        let cluster = Cluster::with_own_clock()?;
        let server = cluster.connect_with(Config { gc_lifetime: GC_LIFETIME_MIN, ..cluster.config() }).await;
        let command = Config { service: None, collecting: Collecting::Elsewhere, ..cluster.config() };
        server.commit(put(&cluster, "stays", "for ever")).await.unwrap();
        server.commit(put(&cluster, "a", "old")).await.unwrap();
        let snapshot = cluster.connect_with(command).await.present().await.unwrap();
        server.commit(put(&cluster, "a", "new")).await.unwrap();
        Some(Reading { cluster, server, snapshot })
    }

    async fn read(&self) -> Result<Option<Bytes>, ReadError> {
        self.snapshot.get(&self.cluster.key("a")).await
    }

    async fn pause(&self, time: Duration) {
        self.cluster.admin(&format!("/advance?ms={}", time.as_millis())).await;
    }

    /// Whether a read has held the server up.
    async fn collect(&self) -> bool {
        let held_by = self.server.advance_gc(u64::MAX >> 1).await.unwrap().held_by;
        self.cluster.admin("/collected").await;
        held_by.is_some_and(|service| service.starts_with("orlop-read-"))
    }
}

#[track_caller]
fn assert_collected<T: std::fmt::Debug>(answer: &Result<T, ReadError>) {
    assert_matches!(answer, Err(ReadError::Unavailable(why)) if why.contains("has collected"));
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_snapshot_shows_is_kept_as_long_as_it_is_read_and_not_much_longer() {
    let Some(reading) = Reading::begin().await else { return };
    reading.pause(A_WHILE).await;
    for _ in 0..4 {
        assert_eq!(reading.read().await, OLD);
        reading.pause(READ_PAUSE_MAX / 2).await;
        assert!(reading.collect().await);
    }
    // One that was killed says nothing more.
    reading.pause(READ_PAUSE_MAX / 2 + A_WHILE).await;
    assert!(!reading.collect().await);
    assert_collected(&reading.read().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_later_snapshot_does_not_replace_the_hold_of_an_earlier_one() {
    let Some(reading) = Reading::begin().await else { return };
    reading.pause(A_WHILE).await;
    let later = reading.server.snapshot().await.unwrap();
    reading.pause(A_WHILE).await;
    assert_eq!(reading.read().await, OLD);
    assert_eq!(later.get(&reading.cluster.key("a")).await, Ok(Some("new".into())));
    assert!(reading.collect().await);
    assert_eq!(reading.read().await, OLD);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_read_keeps_the_cluster_from_collecting_for_much_more_than_a_day() {
    let Some(reading) = Reading::begin().await else { return };
    reading.pause(HELD_AGE_MAX - READ_PAUSE_MAX / 2).await;
    for is_held in [true, false] {
        assert_eq!(reading.read().await, OLD);
        reading.pause(READ_PAUSE_MAX / 2 + A_WHILE).await;
        assert_eq!(reading.collect().await, is_held);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_whose_versions_were_collected_fails_instead_of_missing_keys() {
    let Some(reading) = Reading::begin().await else { return };
    let Reading { cluster, snapshot, .. } = &reading;
    assert_eq!(reading.read().await, OLD);
    reading.pause(A_WHILE * 2).await;
    assert!(!reading.collect().await, "a young one holds nothing");
    assert_collected(&reading.read().await);
    assert_collected(&snapshot.get_many(&[cluster.key("a")]).await);
    assert_collected(&snapshot.scan(&Scan::forward(cluster.key("a")..cluster.key("z"), 10, 1_000)).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn who_slept_over_a_read_of_unchanging_records_believes_what_is_found_and_no_absence() {
    let Some(reading) = Reading::begin().await else { return };
    let (snapshot, keys) = (&reading.snapshot, ["stays", "never"].map(|key| reading.cluster.key(key)));
    reading.pause(A_WHILE * 2).await;
    reading.collect().await;
    assert_eq!(snapshot.get_unchanging(&keys[..1], Lane::Normal).await, Ok(vec![Some("for ever".into())]));
    assert_collected(&snapshot.get_unchanging(&keys, Lane::Normal).await);
}

/// As `KVStore.GC` of TiKV's client for Go does, and `gc` of `tikv-client`.
#[tokio::test(flavor = "multi_thread")]
async fn a_long_read_fails_instead_of_missing_keys_when_somebody_has_collected_who_heeds_no_service() {
    let Some(reading) = Reading::begin().await else { return };
    let Reading { cluster, server, .. } = &reading;
    let replaced = server.shared().timestamp().await.unwrap();
    reading.pause(A_WHILE).await;
    assert_eq!(reading.read().await, OLD);
    server.shared().pd.move_safe_point(replaced.version()).await.unwrap();
    cluster.admin("/collected").await;
    assert_collected(&reading.read().await);
    assert_eq!(values(server, &[&cluster.key("a")]).await, [Some("new".into())]);
}
