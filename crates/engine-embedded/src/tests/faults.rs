//! Disks that are full or fail.

use std::assert_matches;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::Duration;

use base::SeededRandom;
use engine::{Batch, BatchClass, CommitError, Engine, ReadError};

use tokio::sync::oneshot;

use super::{KIB, answers, delete, dump, open, put, small, writer_alone};
use crate::fs::sim::SimFs;
use crate::log::allocate_spare;
use crate::queue::{Commit, Request};
use crate::recover::recover;
use crate::{Config, EmbeddedEngine};

/// What takes longer never ends: the disk is looked at twice a second.
const HANGS_AFTER: Duration = Duration::from_secs(60);
/// Upkeep is faster once in some hundred times.
const TRIES: usize = 100;

/// Writes until the disk is full; the number of records that were taken.
async fn fill(engine: &EmbeddedEngine) -> usize {
    for number in 0..10_000 {
        match engine.commit(put(&format!("key {number:05}"), vec![7; 1000])).await {
            Ok(()) => {}
            Err(CommitError::NoSpace(_)) => return number,
            Err(other) => panic!("{other}"),
        }
    }
    panic!("the disk never filled");
}

#[tokio::test]
async fn on_a_full_disk_writes_are_refused_while_reads_and_deletions_go_on_and_make_room() {
    let fs = SimFs::default();
    fs.set_capacity(Some(120 * KIB));
    let engine = open(&fs).unwrap();
    let count = fill(&engine).await;
    assert!(count >= 75, "{count}");
    assert_eq!(dump(&engine).await.len(), count);
    // Once more, after a restart on the full disk.
    engine.close().await;
    drop(engine);
    let engine = open(&fs).unwrap();
    assert_matches!(engine.commit(put("more", vec![7; 1000])).await, Err(CommitError::NoSpace(_)));
    for number in 0..count * 3 / 4 {
        // Refused for a moment where the reserve is used up before upkeep has given anything back.
        while let Err(refused) = engine.commit(delete(&format!("key {number:05}"))).await {
            assert!(matches!(refused, CommitError::NoSpace(_)), "{refused}");
            engine.reclaim().await.unwrap();
        }
    }
    assert_eq!(dump(&engine).await.len(), count - count * 3 / 4);
    engine.reclaim().await.unwrap();
    assert!(fs.taken() < 100 * KIB, "{}", fs.taken());
    engine.commit(put("more", vec![7; 1000])).await.unwrap();
    assert_eq!(dump(&engine).await.len(), count - count * 3 / 4 + 1);
    assert!(fs.names().contains(&"RESERVE".to_owned()), "the reserve was set aside again: {:?}", fs.names());
    let again = fill(&engine).await;
    assert!(again > 10, "{again}");
}

/// A full disk with its reserve in use.
async fn on_its_reserve() -> (SimFs, EmbeddedEngine) {
    for _ in 0..TRIES {
        if let Some(full) = try_on_its_reserve().await {
            return full;
        }
    }
    panic!("the reserve is never in use");
}

/// `None` where upkeep was faster, which gives the space of older heartbeats back.
async fn try_on_its_reserve() -> Option<(SimFs, EmbeddedEngine)> {
    let fs = SimFs::default();
    fs.set_capacity(Some(80 * KIB));
    let engine = open(&fs).unwrap();
    fill(&engine).await;
    let mut heartbeat = Batch { class: BatchClass::Reclaim, ..Batch::default() };
    heartbeat.put("lease", vec![1; 4500]);
    while fs.names().contains(&"RESERVE".to_owned()) {
        engine.commit(heartbeat.clone()).await.ok()?;
    }
    // The reserve is a segment now.
    engine.commit(heartbeat).await.ok()?;
    let refused = engine.commit(put("more", vec![7; 1000])).await.err()?;
    refused.to_string().contains("the disk of data is full: its reserve is in use").then_some((fs, engine))
}

#[tokio::test]
async fn a_full_disk_that_is_given_more_space_takes_new_data_again() {
    let (fs, engine) = on_its_reserve().await;
    fs.set_capacity(None);
    engine.reclaim().await.unwrap();
    engine.commit(put("more", vec![7; 1000])).await.unwrap();
}

/// Nobody asks for space here: the clients only try again, without a pause.
#[tokio::test]
async fn a_full_disk_that_is_given_more_space_takes_new_data_again_while_clients_try_all_the_time() {
    let (fs, engine) = on_its_reserve().await;
    fs.set_capacity(None);
    let retried = async { while engine.commit(put("more", vec![7; 1000])).await.is_err() {} };
    let taken = tokio::time::timeout(HANGS_AFTER, retried).await;
    assert!(taken.is_ok(), "still refused: {:?}", fs.names());
}

/// There is less space than a reserve needs, and more together with what is left of the last one.
#[tokio::test]
async fn what_a_reserve_has_left_is_given_back_for_the_next() {
    let (fs, engine) = on_its_reserve().await;
    fs.set_capacity(Some(fs.taken() + 20 * KIB));
    in_the_end(&engine, put("more", vec![7; 1000])).await;
}

/// Uses up what is left for those who free space; live data, so that nothing of it can be given back.
async fn use_up(engine: &EmbeddedEngine, name: &str) {
    for number in 0..10_000 {
        let mut batch = Batch { class: BatchClass::Reclaim, ..Batch::default() };
        batch.put(format!("{name} {number}"), vec![1; 500]);
        match engine.commit(batch).await {
            Ok(()) => {}
            Err(CommitError::NoSpace(_)) => return,
            Err(other) => panic!("{other}"),
        }
    }
    panic!("the reserve is never used up");
}

/// Tries again until it is taken.
async fn in_the_end(engine: &EmbeddedEngine, batch: Batch) {
    let tried = async {
        while let Err(refused) = engine.commit(batch.clone()).await {
            assert!(matches!(refused, CommitError::NoSpace(_)), "{refused}");
            tokio::task::yield_now().await;
        }
    };
    assert!(tokio::time::timeout(HANGS_AFTER, tried).await.is_ok(), "still refused");
}

#[tokio::test]
async fn space_that_is_too_little_for_a_reserve_does_for_emptying_a_full_disk() {
    let (fs, engine) = on_its_reserve().await;
    use_up(&engine, "more").await;
    fs.set_capacity(Some(fs.taken() + 12 * KIB));
    // Nobody asks for space here: what is dead is found by itself.
    for (key, _) in dump(&engine).await {
        in_the_end(&engine, delete(std::str::from_utf8(&key).unwrap())).await;
    }
    in_the_end(&engine, put("new", vec![7; 1000])).await;
}

#[tokio::test]
async fn a_store_whose_reserve_is_used_up_starts_and_can_be_emptied() {
    let (fs, mut engine) = on_its_reserve().await;
    use_up(&engine, "more").await;
    for number in 0..3 {
        engine.close().await;
        drop(engine);
        engine = open(&fs).unwrap();
        let mut first = Batch { class: BatchClass::Reclaim, ..Batch::default() };
        first.put("start", vec![number; 100]);
        engine.commit(first).await.unwrap();
    }
}

/// Deletes ten records on a disk whose reserve is used up, and that has so many bytes more now.
async fn delete_ten_with(space: usize) -> SimFs {
    let (fs, engine) = on_its_reserve().await;
    use_up(&engine, "more").await;
    engine.close().await;
    drop(engine);
    let (shared, writer) = writer_alone(&fs);
    fs.set_capacity(Some(fs.taken() + space));
    let deletions: [Batch; 10] = std::array::from_fn(|number| delete(&format!("key {number:05}")));
    answers(&shared, writer, deletions).into_iter().for_each(Result::unwrap);
    fs
}

#[tokio::test]
async fn space_for_a_new_reserve_is_not_taken_for_a_deletion() {
    // Enough for the reserve, and not for a segment beside it.
    let fs = delete_ten_with(31 * KIB).await;
    assert!(fs.names().contains(&"RESERVE".to_owned()), "{:?}", fs.names());
}

#[tokio::test]
async fn where_there_is_little_space_deletions_have_no_segment_each() {
    let segments = |fs: &SimFs| fs.names().iter().filter(|name| name.ends_with(".seg")).count();
    let fs = delete_ten_with(7 * KIB).await;
    assert!(segments(&fs) <= 8, "{:?}", fs.names());
}

/// The sizes of a real store, with a KiB for each MiB.
fn in_proportion() -> Config {
    let mut config = Config { random: Arc::new(SeededRandom::new(1)), ..Config::new("data") };
    config.segment_bytes /= 1024;
    config.reserve_bytes /= 1024;
    config
}

#[tokio::test]
async fn a_full_disk_takes_new_data_again_when_every_second_record_is_deleted() {
    let fs = SimFs::default();
    fs.set_capacity(Some(300 * KIB));
    let engine = EmbeddedEngine::open_on(in_proportion(), Arc::new(fs.clone())).unwrap();
    let count = fill(&engine).await;
    for number in (0..count).step_by(2) {
        in_the_end(&engine, delete(&format!("key {number:05}"))).await;
    }
    engine.reclaim().await.unwrap();
    in_the_end(&engine, put("more", vec![7; 1000])).await;
    assert_eq!(dump(&engine).await.len(), count / 2 + 1);
}

#[tokio::test]
async fn the_smaller_reserve_of_an_earlier_version_does_until_there_is_space_for_more() {
    let fs = SimFs::default();
    let earlier = Config { reserve_bytes: 8 << 10, ..small() };
    let engine = EmbeddedEngine::open_on(earlier, Arc::new(fs.clone())).unwrap();
    engine.close().await;
    drop(engine);
    let set_aside = || fs.content("RESERVE").len();
    let little = fs.after_kill();
    little.set_capacity(Some(little.taken() + KIB));
    let engine = open(&little).unwrap();
    assert_eq!(little.content("RESERVE").len(), 8 * KIB);
    assert!(fill(&engine).await >= 10);
    for number in 0..10 {
        engine.commit(delete(&format!("key {number:05}"))).await.unwrap();
    }
    assert_eq!(set_aside(), 8 * KIB);
    open(&fs).unwrap();
    assert_eq!(set_aside(), 24 * KIB);
}

#[tokio::test]
async fn at_a_start_the_reserve_has_its_space_before_hints_are_made_again() {
    let fs = SimFs::default();
    let engine = open(&fs).unwrap();
    for number in 0..40 {
        engine.commit(put(&format!("key {number}"), vec![7; 1000])).await.unwrap();
    }
    engine.close().await;
    drop(engine);
    for name in fs.names().iter().filter(|name| *name == "RESERVE" || name.ends_with(".hint")) {
        crate::fs::Fs::remove(&fs, name).unwrap();
    }
    fs.set_capacity(Some(fs.taken() + 24 * KIB));
    assert_eq!(recover(&fs, &small()).unwrap().reserve, 24 << 10);
}

/// A segment without space of its own, as a copied file may be, on a disk of which the next file has the last.
#[tokio::test]
async fn the_last_space_of_a_disk_does_for_the_end_of_a_segment_and_the_next() {
    for (batch, is_prepared) in [(put("second", vec![2; 1000]), true), (delete("first"), false)] {
        let fs = SimFs::default();
        let engine = open(&fs).unwrap();
        engine.commit(put("first", vec![1; 1000])).await.unwrap();
        engine.close().await;
        drop(engine);
        let last = recover(&fs, &small()).unwrap().active;
        last.file.set_len(last.end).unwrap();
        let (shared, writer) = writer_alone(&fs);
        if is_prepared {
            let len = shared.config.segment_bytes;
            *shared.spare.lock() = Some(allocate_spare(&fs, len, len).unwrap());
        }
        fs.set_capacity(Some(fs.taken()));
        let [answer] = answers(&shared, writer, [batch]);
        answer.unwrap();
        assert_eq!(dump(&open(&fs).unwrap()).await.len(), if is_prepared { 2 } else { 0 });
    }
}

#[tokio::test]
async fn a_copied_segment_with_holes_has_its_space_before_it_is_written_to() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config { dir: dir.path().join("data"), ..small() };
    let open = || EmbeddedEngine::open(config.clone()).unwrap();
    open().close().await;
    let file = std::fs::File::options().write(true).open(config.dir.join("0000000001.seg")).unwrap();
    let len = file.metadata().unwrap().len();
    file.set_len(4096).and_then(|()| file.set_len(len)).unwrap();
    let has_holes = || file.metadata().unwrap().blocks() * 512 < len;
    assert!(has_holes());
    open().commit(put("key", "value")).await.unwrap();
    assert!(!has_holes());
}

/// The end of one segment fails, and behind it in the same group somebody else wants to write.
#[tokio::test]
async fn nothing_is_written_behind_a_footer_that_may_not_be_durable() {
    let fs = SimFs::default();
    let engine = open(&fs).unwrap();
    engine.commit(put("first", vec![1; 9000])).await.unwrap();
    engine.close().await;
    drop(engine);
    let (shared, writer) = writer_alone(&fs);
    let (answer, too_large) = oneshot::channel();
    let commit = Commit { batch: put("second", vec![2; 9000]), answer, _room: None };
    assert!(shared.queue.push(Request::Commit(commit)).is_ok());
    let (answer, behind) = oneshot::channel();
    assert!(shared.queue.push(Request::Retire { segment: 77, answer }).is_ok());
    fs.faults(|faults| faults.fsync = true);
    writer.run();
    fs.faults(|faults| faults.fsync = false);
    assert!(too_large.await.unwrap().is_err() && behind.await.unwrap().is_err());
    assert_eq!(dump(&open(&fs).unwrap()).await.len(), 1);
}

#[tokio::test]
async fn after_a_full_disk_the_next_segment_does_not_take_the_space_of_the_reserve() {
    let fs = SimFs::default();
    fs.set_capacity(Some(80 * KIB));
    let engine = open(&fs).unwrap();
    fill(&engine).await;
    let mut heartbeat = Batch { class: BatchClass::Reclaim, ..Batch::default() };
    heartbeat.put("lease", vec![1; 500]);
    while fs.names().contains(&"RESERVE".to_owned()) {
        engine.commit(heartbeat.clone()).await.unwrap();
    }
    // The reserve is a segment now. Most of it that is not kept for copies is used, or all.
    for _ in 0..16 {
        if engine.commit(heartbeat.clone()).await.is_err() {
            break;
        }
    }
    // Enough for a new reserve, not for a segment beside it.
    fs.set_capacity(Some(108 * KIB));
    for _ in 0..3 {
        in_the_end(&engine, heartbeat.clone()).await;
    }
    engine.reclaim().await.unwrap();
    assert!(fs.names().contains(&"RESERVE".to_owned()), "{:?}", fs.names());
    engine.commit(put("more", vec![7; 1000])).await.unwrap();
}

#[test]
fn the_file_of_the_next_segment_gives_its_space_to_the_reserve() {
    let fs = SimFs::default();
    let (shared, _writer) = writer_alone(&fs);
    fs.set_capacity(Some(fs.taken()));
    crate::fs::Fs::remove(&fs, "RESERVE").unwrap();
    let bytes = shared.config.segment_bytes;
    assert!(shared.regain_reserve(&mut Some(allocate_spare(&fs, bytes, bytes).unwrap())));
}

#[tokio::test]
async fn a_failed_write_is_taken_back_and_named_as_not_applied() {
    let fs = SimFs::default();
    let engine = open(&fs).unwrap();
    engine.commit(put("before", "1")).await.unwrap();
    for (through, kind) in
        [(0, io::ErrorKind::StorageFull), (50, io::ErrorKind::StorageFull), (70, io::ErrorKind::Other)]
    {
        fs.faults(|faults| faults.write = Some((through, kind)));
        let error = engine.commit(put("during", "2")).await.unwrap_err();
        match kind {
            io::ErrorKind::StorageFull => assert!(matches!(error, CommitError::NoSpace(_)), "{error}"),
            _ => assert!(matches!(error, CommitError::Unavailable(_)), "{error}"),
        }
        assert!(error.to_string().contains("0000000001.seg"), "{error}");
        fs.faults(|faults| faults.write = None);
        assert_eq!(dump(&engine).await.len(), 1);
        let killed = open(&fs.after_kill()).unwrap();
        assert_eq!(dump(&killed).await, [("before".into(), "1".into())]);
    }
    engine.commit(put("after", "3")).await.unwrap();
    let killed = open(&fs.after_kill()).unwrap();
    assert_eq!(dump(&killed).await.len(), 2);
}

#[tokio::test]
async fn a_failed_fsync_closes_the_engine_and_leaves_the_batch_undetermined() {
    let fs = SimFs::default();
    let engine = open(&fs).unwrap();
    engine.commit(put("before", "1")).await.unwrap();
    let snapshot = engine.snapshot().await.unwrap();
    fs.faults(|faults| faults.fsync = true);
    let error = engine.commit(put("during", "2")).await.unwrap_err();
    assert!(matches!(error, CommitError::Undetermined(_)), "{error}");
    fs.faults(|faults| faults.fsync = false);
    let error = engine.commit(put("after", "3")).await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "the engine is closed: it closed itself after a failure: could not fsync data/0000000001.seg: input/output \
         error; restart the process"
    );
    assert_matches!(snapshot.get(b"before").await, Err(ReadError::Closed(_)));
    assert_matches!(engine.snapshot().await.err(), Some(ReadError::Closed(_)));
    drop(engine);
    let engine = open(&fs).unwrap();
    let found = dump(&engine).await.len();
    assert!(found == 1 || found == 2);
}

#[tokio::test]
async fn what_a_failed_fsync_left_in_the_cache_is_durable_once_a_start_has_shown_it() {
    for seed in 0..20 {
        let fs = SimFs::default();
        let engine = open(&fs).unwrap();
        engine.commit(put("before", "1")).await.unwrap();
        fs.faults(|faults| faults.fsync = true);
        engine.commit(put("during", vec![2; 9000])).await.unwrap_err();
        fs.faults(|faults| faults.fsync = false);
        drop(engine);
        // The machine goes on, and so does its cache: the batch is read from there.
        let engine = open(&fs).unwrap();
        assert_eq!(dump(&engine).await.len(), 2);
        engine.commit(put("after", "3")).await.unwrap();
        let shown = dump(&engine).await;
        let cut = fs.power_loss(&SeededRandom::new(seed));
        drop(engine);
        assert_eq!(dump(&open(&cut).unwrap()).await, shown, "seed {seed}");
    }
}

#[tokio::test]
async fn a_write_that_cannot_be_taken_back_closes_the_engine() {
    let fs = SimFs::default();
    let engine = open(&fs).unwrap();
    fs.faults(|faults| (faults.write, faults.set_len) = (Some((10, io::ErrorKind::Other)), true));
    let error = engine.commit(put("during", "2")).await.unwrap_err();
    assert!(matches!(error, CommitError::Undetermined(_)), "{error}");
    assert_matches!(engine.commit(put("after", "3")).await, Err(CommitError::Closed(_)));
}

#[tokio::test]
async fn a_read_that_fails_says_where_and_may_be_tried_again() {
    let fs = SimFs::default();
    let engine = open(&fs).unwrap();
    engine.commit(put("key", vec![1; 100])).await.unwrap();
    let snapshot = engine.snapshot().await.unwrap();
    fs.faults(|faults| faults.read = true);
    let error = snapshot.get(b"key").await.unwrap_err();
    assert!(matches!(&error, ReadError::Unavailable(text) if text.contains("0000000001.seg")), "{error}");
    fs.faults(|faults| faults.read = false);
    assert_eq!(snapshot.get(b"key").await.unwrap().unwrap().len(), 100);
}

#[tokio::test]
async fn no_thread_of_the_runtime_waits_for_the_disk_to_read() {
    let fs = SimFs::default();
    let engine = open(&fs).unwrap();
    for number in 0..20_u8 {
        engine.commit(put(&format!("{number:02}"), vec![number; 3000])).await.unwrap();
    }
    let all = dump(&engine).await;
    // Every other one, so that each is a read of its own.
    let (keys, values): (Vec<_>, Vec<_>) =
        all.iter().step_by(2).cloned().map(|(key, value)| (key, Some(value))).unzip();
    for cached_bytes in [0, 8000] {
        fs.faults(|faults| faults.uncached = Some((cached_bytes, std::thread::current().id())));
        assert_eq!(engine.get_many(&keys).await.unwrap(), values);
        assert_eq!(engine.snapshot().await.unwrap().get(&keys[2]).await.unwrap(), values[2]);
        assert_eq!(dump(&engine).await, all);
    }
}

/// Else a store that has grown up to the limit of open files runs, and does not start again.
#[tokio::test]
async fn a_start_keeps_no_more_files_open_than_the_segments() {
    let before = SimFs::default();
    let engine = open(&before).unwrap();
    for number in 0..40 {
        engine.commit(put(&format!("key {number}"), vec![7; 5_000])).await.unwrap();
    }
    // It writes the hints that wait.
    engine.reclaim().await.unwrap();
    engine.close().await;
    let fs = before.after_kill();
    let count = |suffix| fs.names().iter().filter(|name| name.ends_with(suffix)).count();
    assert!(count(".hint") >= 10, "{:?}", fs.names());
    crate::recover::recover(&fs, &small()).unwrap();
    assert_eq!(fs.open_most(), count(".seg") + 1);
}
