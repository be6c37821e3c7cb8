use std::assert_matches;
use std::os::unix::fs::MetadataExt;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use base::{Clock, SystemClock};
use bytes::Bytes;
use engine::{Batch, CommitError, Engine, ReadError, Write};

use super::{delete, dump, open, put, small};
use crate::fs::sim::SimFs;
use crate::{Config, EmbeddedEngine, OpenError};

fn config(dir: &tempfile::TempDir) -> Config {
    Config { dir: dir.path().join("data"), ..small() }
}

async fn read(engine: &EmbeddedEngine, key: &str) -> Option<String> {
    let value = engine.snapshot().await.unwrap().get(key.as_bytes()).await.unwrap();
    value.map(|value| String::from_utf8(value.to_vec()).unwrap())
}

#[tokio::test]
async fn what_was_committed_is_there_after_a_clean_stop_and_after_none() {
    let dir = tempfile::tempdir().unwrap();
    let engine = EmbeddedEngine::open(config(&dir)).unwrap();
    let long = "x".repeat(5000);
    for number in 0..30 {
        engine.commit(put(&format!("key {number}"), long.clone())).await.unwrap();
    }
    engine.commit(put("key 3", "new")).await.unwrap();
    let mut batch = Batch::new();
    batch.delete("key 4");
    engine.commit(batch).await.unwrap();
    for _ in 0..3 {
        engine.close().await;
        let engine = EmbeddedEngine::open(config(&dir)).unwrap();
        assert_eq!(read(&engine, "key 3").await.as_deref(), Some("new"));
        assert_eq!(read(&engine, "key 4").await, None);
        assert_eq!(read(&engine, "key 29").await.as_deref(), Some(long.as_str()));
        assert_eq!(dump(&engine).await.len(), 29);
        engine.close().await;
    }
}

#[tokio::test]
async fn a_copied_directory_has_a_reserve_again_that_takes_space() {
    let dir = tempfile::tempdir().unwrap();
    EmbeddedEngine::open(config(&dir)).unwrap().close().await;
    let reserve = config(&dir).dir.join("RESERVE");
    let file = std::fs::OpenOptions::new().write(true).open(&reserve).unwrap();
    let len = file.metadata().unwrap().len();
    // As `cp --sparse=always` leaves it.
    file.set_len(0).and_then(|()| file.set_len(len)).unwrap();
    EmbeddedEngine::open(config(&dir)).unwrap().close().await;
    assert!(file.metadata().unwrap().blocks() * 512 >= len);
}

#[tokio::test]
async fn values_read_together_keep_nothing_in_memory_that_lies_between_them() {
    let dir = tempfile::tempdir().unwrap();
    let engine = EmbeddedEngine::open(config(&dir)).unwrap();
    for number in 0..6 {
        engine.commit(put(&format!("short {number}"), vec![number; 200])).await.unwrap();
        engine.commit(put(&format!("long {number}"), vec![number; 1500])).await.unwrap();
    }
    for (kind, shares) in [("short", false), ("long", true)] {
        let keys: Vec<Bytes> = (0..6).map(|number| format!("{kind} {number}").into()).collect();
        let values: Vec<Bytes> = engine.get_many(&keys).await.unwrap().into_iter().flatten().collect();
        assert!(values.iter().zip(0..).all(|(value, number)| value.iter().all(|&byte| byte == number)));
        assert!(values.iter().all(|value| value.is_unique() != shares), "{kind}");
    }
}

/// Whenever it is looked at, 5 ms have passed: as if each read had to wait for the disk.
#[derive(Default)]
struct SlowDisk(AtomicU64);

impl Clock for SlowDisk {
    fn now(&self) -> Duration {
        Duration::from_millis(self.0.fetch_add(5, Ordering::Relaxed))
    }

    fn sleep_until(&self, _: Duration) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(std::future::ready(()))
    }
}

#[tokio::test]
async fn many_values_are_read_in_portions_whether_from_memory_or_from_disk() {
    for clock in [Arc::new(SystemClock) as Arc<dyn Clock>, Arc::new(SlowDisk::default())] {
        let dir = tempfile::tempdir().unwrap();
        let engine = EmbeddedEngine::open(Config { clock, ..config(&dir) }).unwrap();
        let records: Vec<(Bytes, Bytes)> =
            (0..200_u8).map(|number| (format!("key {number:03}").into(), vec![number; 100].into())).collect();
        let mut batch = Batch::new();
        records.iter().for_each(|(key, value)| batch.put(key.clone(), value.clone()));
        engine.commit(batch).await.unwrap();
        let keys: Vec<Bytes> = records.iter().rev().map(|(key, _)| key.clone()).collect();
        let values = engine.get_many(&keys).await.unwrap().into_iter().map(Option::unwrap);
        assert!(values.eq(records.iter().rev().map(|(_, value)| value.clone())));
    }
}

#[tokio::test]
async fn an_insert_of_what_exists_fails_as_a_whole() {
    let dir = tempfile::tempdir().unwrap();
    let engine = EmbeddedEngine::open(config(&dir)).unwrap();
    engine.commit(put("there", "1")).await.unwrap();
    let mut batch = Batch::new();
    batch.put("other", "2");
    batch.insert("there", "2");
    assert_eq!(engine.commit(batch).await, Err(CommitError::Conflict { key: "there".into() }));
    assert_eq!(dump(&engine).await, [("there".into(), "1".into())]);
}

#[tokio::test]
async fn a_second_open_is_refused_and_says_who_has_the_directory() {
    let dir = tempfile::tempdir().unwrap();
    let engine = EmbeddedEngine::open(config(&dir)).unwrap();
    let error = EmbeddedEngine::open(config(&dir)).err().unwrap();
    assert_matches!(error, OpenError::Locked { .. });
    assert_eq!(
        error.to_string(),
        format!(
            "the data directory {} is in use by another process (process id {}); stop that process, or choose \
             another directory",
            dir.path().join("data").display(),
            std::process::id()
        )
    );
    drop(engine);
    EmbeddedEngine::open(config(&dir)).unwrap();
}

#[tokio::test]
async fn a_newer_format_is_refused_and_both_versions_are_named() {
    let dir = tempfile::tempdir().unwrap();
    EmbeddedEngine::open(config(&dir)).unwrap().close().await;
    let data = dir.path().join("data");
    std::fs::write(data.join("FORMAT"), "orlop embedded engine, format version 2\n").unwrap();
    let error = EmbeddedEngine::open(config(&dir)).err().unwrap();
    assert_eq!(
        error.to_string(),
        format!(
            "the data directory {} has format version 2, this program reads up to 1; use the program version that \
             wrote it, or a later one",
            data.display()
        )
    );
}

#[tokio::test]
async fn a_closed_engine_says_so() {
    let dir = tempfile::tempdir().unwrap();
    let engine = EmbeddedEngine::open(config(&dir)).unwrap();
    let snapshot = engine.snapshot().await.unwrap();
    engine.close().await;
    engine.close().await;
    assert_eq!(snapshot.get(b"key").await, Err(ReadError::Closed("it was closed".into())));
    assert_eq!(engine.snapshot().await.err(), Some(ReadError::Closed("it was closed".into())));
    assert_eq!(engine.commit(put("key", "")).await, Err(CommitError::Closed("it was closed".into())));
    assert_matches!(engine.reclaim().await, Err(ReadError::Closed(_)));
}

#[tokio::test]
async fn reclaim_gives_back_what_is_dead() {
    let dir = tempfile::tempdir().unwrap();
    let engine = EmbeddedEngine::open(config(&dir)).unwrap();
    let long = "x".repeat(1000);
    for round in 0..20 {
        for number in 0..20 {
            engine.commit(put(&format!("key {number}"), format!("{round}{long}"))).await.unwrap();
        }
    }
    let snapshot = engine.snapshot().await.unwrap();
    let mut batch = Batch::new();
    (0..10).for_each(|number| batch.delete(format!("key {number}")));
    engine.commit(batch).await.unwrap();
    engine.reclaim().await.unwrap();
    let usage = engine.usage();
    assert!(usage.total_bytes < usage.live_bytes * 12 / 10 + 2000, "{usage:?}");
    assert_eq!(snapshot.get(b"key 3").await.unwrap().unwrap().len(), 1002);
    assert_eq!(dump(&engine).await.len(), 10);
    engine.close().await;
    let engine = EmbeddedEngine::open(config(&dir)).unwrap();
    assert_eq!(dump(&engine).await.len(), 10);
    let reopened = engine.usage();
    assert_eq!(usage.live_bytes, reopened.live_bytes);
}

/// Some thirty segments, of each of which a sixteenth is dead.
async fn with_little_dead() -> EmbeddedEngine {
    let config = Config { segment_bytes: 64 << 10, ..small() };
    let engine = EmbeddedEngine::open_on(config, Arc::new(SimFs::default())).unwrap();
    for number in 0..128 {
        let mut batch = put("overwritten", vec![7; 1000]);
        (0..15).for_each(|part| batch.put(format!("key {number} {part}"), vec![7; 1000]));
        engine.commit(batch).await.unwrap();
    }
    engine
}

#[tokio::test]
async fn on_request_also_less_than_a_tenth_is_given_back_and_nothing_is_rewritten_for_nothing() {
    let engine = with_little_dead().await;
    engine.reclaim().await.unwrap();
    let (usage, retired) = (engine.usage(), engine.stats().segments_retired);
    assert!(usage.total_bytes < usage.live_bytes * 102 / 100, "{usage:?}");
    engine.reclaim().await.unwrap();
    assert_eq!(engine.stats().segments_retired, retired);
    assert_eq!(dump(&engine).await.len(), 128 * 15 + 1);
}

#[tokio::test]
async fn a_store_does_not_double_for_less_than_a_tenth_while_a_snapshot_keeps_its_files() {
    let engine = with_little_dead().await;
    let _snapshot = engine.snapshot().await.unwrap();
    engine.reclaim().await.unwrap();
    assert_eq!(engine.stats().segments_retired, 4);
}

#[tokio::test]
async fn near_a_quota_what_is_dead_is_given_back_unasked_before_it_is_a_third() {
    const QUOTA: u64 = 1 << 20;
    let config = Config { quota_bytes: Some(QUOTA), ..small() };
    let engine = EmbeddedEngine::open_on(config, Arc::new(SimFs::default())).unwrap();
    for number in (0..720).chain(0..300) {
        engine.commit(put(&format!("key {number}"), vec![7; 1000])).await.unwrap();
    }
    let late = SystemClock.now() + Duration::from_secs(60);
    while engine.usage().total_bytes > QUOTA / 10 * 9 {
        assert!(SystemClock.now() < late, "{:?}", engine.usage());
        SystemClock.sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn what_is_left_of_a_large_batch_is_copied_in_small_steps() {
    let dir = tempfile::tempdir().unwrap();
    let engine = EmbeddedEngine::open(Config { segment_bytes: 8 << 20, ..config(&dir) }).unwrap();
    let (mut puts, mut deletions) = (Batch::new(), Batch::new());
    for number in 0..40 {
        puts.put(format!("key {number}"), vec![number; 100_000]);
        if number < 16 {
            deletions.delete(format!("key {number}"));
        }
    }
    engine.commit(puts).await.unwrap();
    engine.commit(deletions).await.unwrap();
    let before = engine.stats();
    engine.reclaim().await.unwrap();
    let after = engine.stats();
    assert_eq!(after.segments_retired, 1);
    // Of three values each: commits get their turn in between.
    assert!(after.fsyncs >= before.fsyncs + 8, "{before:?} and then {after:?}");
}

#[tokio::test]
async fn data_that_never_changes_does_not_keep_the_deletions_of_other_keys() {
    let fs = SimFs::default();
    let engine = open(&fs).unwrap();
    let keys: Vec<_> = (0..2000).map(|number| format!("{number:0100}")).collect();
    let write_all = async |write: fn(Bytes) -> Write| {
        for some in keys.chunks(50) {
            let writes = some.iter().map(|key| write(key.clone().into())).collect();
            engine.commit(Batch { writes, ..Batch::default() }).await.unwrap();
        }
    };
    write_all(|key| Write::Put(key, "old".into())).await;
    for number in 0..48 {
        engine.commit(put(&format!("cold {number}"), vec![7; 1000])).await.unwrap();
    }
    write_all(|key| Write::Put(key, "new".into())).await;
    let snapshot = engine.snapshot().await.unwrap();
    write_all(Write::Delete).await;
    engine.reclaim().await.unwrap();
    assert!(
        engine.usage().total_bytes > 200 << 10,
        "nothing that lives is copied while its file has to stay"
    );
    drop(snapshot);
    engine.reclaim().await.unwrap();
    let usage = engine.usage();
    assert!(usage.total_bytes < usage.live_bytes * 13 / 10 + (40 << 10), "{usage:?}");
    engine.close().await;
    assert_eq!(dump(&open(&fs).unwrap()).await.len(), 48);
}

#[tokio::test]
async fn retired_segments_are_given_back_in_steps_and_only_when_the_last_snapshot_that_needs_them_has_ended()
{
    let fs = SimFs::default();
    let engine = open(&fs).unwrap();
    engine.commit(put("a", vec![1; 3000])).await.unwrap();
    let snapshot = engine.snapshot().await.unwrap();
    engine.commit(delete("a")).await.unwrap();
    engine.reclaim().await.unwrap();
    let retired = engine.stats().segments_retired;
    assert_eq!((retired > 0, fs.given_back()), (true, 0));
    assert_eq!(snapshot.get(b"a").await.unwrap().unwrap(), vec![1; 3000]);
    drop(snapshot);
    // It waits for what the upkeep was asked before.
    engine.reclaim().await.unwrap();
    assert_eq!(fs.given_back(), engine.stats().segments_retired);
}
