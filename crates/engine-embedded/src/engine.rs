use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::JoinHandle;

use async_trait::async_trait;
use bytes::Bytes;
use engine::{Batch, CommitError, Engine, FilePlace, KeySpan, Limits, ReadError, Snapshot, Usage, Verified};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::config::Config;
use crate::error::OpenError;
use crate::fs::{Fs, RealFs};
use crate::log::{Log, LogParts};
use crate::queue::{Commit, Request};
use crate::read::Reach;
use crate::recover::{lock, recover};
use crate::shared::{Shared, Stats};
use crate::snapshot::{self, EmbeddedSnapshot};
use crate::state::State;
use crate::upkeep::Upkeep;
use crate::verify::verify;
use crate::writer::Writer;

/// The split points that are given at most, whatever is asked for: each is worth a scan of its own.
const PIECES_MAX: usize = 1024;
/// To stage and apply so many deletions takes the writer half a millisecond, and a client's write may wait for two such batches.
const BACKGROUND_RECORDS: usize = 256;

/// An engine on one directory of this machine. Dropping it closes it; [`Engine::close`] does so without blocking
/// the thread.
pub struct EmbeddedEngine {
    shared: Arc<Shared>,
    /// The writer and the upkeep thread, and the lock on the directory, until the engine is closed.
    running: Mutex<Option<Running>>,
}

struct Running {
    writer: JoinHandle<()>,
    upkeep: JoinHandle<()>,
    lock: Box<dyn Send + Sync>,
    shared: Arc<Shared>,
}

impl EmbeddedEngine {
    /// Opens the directory, creating and recovering it as needed. Blocks: it reads the index from disk.
    pub fn open(config: Config) -> Result<EmbeddedEngine, OpenError> {
        config.check()?;
        let fs = RealFs::new(&config.dir).map_err(|source| OpenError::Io {
            operation: "create",
            path: config.dir.clone(),
            source,
        })?;
        EmbeddedEngine::open_on(config, Arc::new(fs))
    }

    /// Opens the directory that `fs` shows.
    pub(crate) fn open_on(config: Config, fs: Arc<dyn Fs>) -> Result<EmbeddedEngine, OpenError> {
        let lock = lock(fs.as_ref(), &config)?;
        let recovered = recover(fs.as_ref(), &config)?;
        let mut log = Log::new(
            LogParts {
                fs: fs.clone(),
                clock: config.clock.clone(),
                random: config.random.clone(),
                segment_bytes: config.segment_bytes,
            },
            recovered.active,
            recovered.next_seq,
        );
        let mut state = State::new(recovered.index, recovered.segments, recovered.next_seq - 1);
        // Upkeep counts on the room from now on.
        log.take_space();
        state.room = log.room();
        let shared = Arc::new(Shared::new(config, fs, state, recovered.reserve));
        // Hints wait until there is a reserve.
        shared.signals.set_full(!shared.takes_new_data());
        shared.signals.check();
        let upkeep = Upkeep::new(shared.clone());
        let upkeep = spawn(&shared, "engine-upkeep", move || upkeep.run(), |_| ())?;
        let writer = Writer::new(shared.clone(), log);
        // Nobody else answers what waits for the writer.
        let give_up = |shared: &Shared| drop(shared.queue.drain());
        let writer = match spawn(&shared, "engine-writer", move || writer.run(), give_up) {
            Ok(writer) => writer,
            Err(error) => {
                shared.signals.stop();
                return Err(error);
            }
        };
        let running = Mutex::new(Some(Running { writer, upkeep, lock, shared: shared.clone() }));
        Ok(EmbeddedEngine { shared, running })
    }

    #[cfg(test)]
    pub(crate) fn room(&self) -> u64 {
        self.shared.state.read().room
    }

    /// What the engine did since it was opened.
    pub fn stats(&self) -> Stats {
        self.shared.counters.read()
    }

    /// Bytes of memory that the index takes. Not cheap: it walks the index.
    pub fn index_memory(&self) -> u64 {
        self.shared.state.read().index.memory() as u64
    }

    /// Begins to close, and gives what there is to wait for.
    fn stop(&self, reason: &str) -> Option<Running> {
        let running = self.running.lock().take();
        self.shared.queue.close(reason);
        running
    }
}

/// Starts one of the engine's threads. Should it panic, the engine is closed and `after_panic` runs: else the process would live on, and
/// commits would wait for ever, or no space would be given back.
fn spawn(
    shared: &Arc<Shared>,
    name: &'static str,
    work: impl FnOnce() + Send + 'static,
    after_panic: fn(&Shared),
) -> Result<JoinHandle<()>, OpenError> {
    let its_own = shared.clone();
    let guarded = move || {
        // What it has left half done is not looked at: a closed engine answers nothing.
        if catch_unwind(AssertUnwindSafe(work)).is_err() {
            its_own.poison(&format!("the thread {name} has panicked"));
            after_panic(&its_own);
        }
    };
    std::thread::Builder::new().name(name.to_owned()).spawn(guarded).map_err(|source| OpenError::Io {
        operation: "start a thread for",
        path: shared.config.dir.clone(),
        source,
    })
}

impl Running {
    /// Waits for the threads; the directory is free afterwards.
    fn join(self) {
        // A thread that panicked has said so already.
        let _ = self.writer.join();
        let _ = self.upkeep.join();
        // Otherwise the next start removes it; until then it would take space for nothing.
        if let Some(spare) = self.shared.spare.lock().take() {
            let _ = self.shared.fs.remove(&spare.name);
        }
        drop(self.lock);
    }
}

impl Drop for EmbeddedEngine {
    fn drop(&mut self) {
        if let Some(running) = self.stop("the engine was dropped") {
            running.join();
        }
    }
}

#[async_trait]
impl Engine for EmbeddedEngine {
    async fn snapshot(&self) -> Result<Box<dyn Snapshot>, ReadError> {
        Ok(Box::new(EmbeddedSnapshot::open(&self.shared)?))
    }

    async fn get_many(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, ReadError> {
        snapshot::get_many(&self.shared, keys, None, Reach::Around).await
    }

    fn limits(&self) -> Limits {
        Limits { background_records: BACKGROUND_RECORDS, ..Limits::NONE }
    }

    async fn commit(&self, batch: Batch) -> Result<(), CommitError> {
        let closed = || {
            let reason = self.shared.queue.closed().unwrap_or_else(|| "the engine was closed".to_owned());
            CommitError::Closed(reason)
        };
        let Some(room) = self.shared.queue.room(batch.bytes()).await else { return Err(closed()) };
        let (answer, answered) = oneshot::channel();
        let commit = Commit { batch, answer, _room: Some(room) };
        if self.shared.queue.push(Request::Commit(commit)).is_err() {
            return Err(closed());
        }
        match answered.await {
            Ok(answer) => answer,
            Err(_) => Err(CommitError::Undetermined("the writer ended without an answer".to_owned())),
        }
    }

    async fn split_points(&self, span: KeySpan, pieces: usize) -> Result<Vec<Bytes>, ReadError> {
        let state = self.shared.state.read();
        if let Some(reason) = &state.closed {
            return Err(ReadError::Closed(reason.clone()));
        }
        Ok(state.index.split_points(&span, pieces.min(PIECES_MAX)))
    }

    async fn verify(&self, at: FilePlace, bytes_max: usize) -> Result<Verified, ReadError> {
        let shared = self.shared.clone();
        match tokio::task::spawn_blocking(move || verify(&shared, at, bytes_max)).await {
            Ok(verified) => verified,
            Err(error) => Err(ReadError::Unavailable(format!("the read was given up: {error}"))),
        }
    }

    fn usage(&self) -> Usage {
        let (total_bytes, live_bytes) = self.shared.state.read().usage();
        Usage { total_bytes, live_bytes, ..Usage::default() }
    }

    async fn reclaim(&self) -> Result<(), ReadError> {
        match self.shared.signals.reclaim().await {
            Ok(done) => done,
            Err(_) => {
                let reason = self.shared.state.read().closed.clone();
                Err(ReadError::Closed(reason.unwrap_or_else(|| "the engine was closed".to_owned())))
            }
        }
    }

    async fn close(&self) {
        let Some(running) = self.stop("it was closed") else { return };
        // The threads finish what came before; joining them here would block others on this runtime's thread.
        let _ = tokio::task::spawn_blocking(move || running.join()).await;
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::time::Duration;

    use super::*;
    use crate::fs::sim::SimFs;

    /// A clock that is a bug for the thread of this name.
    struct PanicsIn(&'static str);

    impl base::Clock for PanicsIn {
        fn now(&self) -> Duration {
            assert_ne!(std::thread::current().name(), Some(self.0), "a bug");
            Duration::ZERO
        }

        fn sleep_until(&self, _: Duration) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
            Box::pin(std::future::pending())
        }
    }

    #[tokio::test]
    async fn a_thread_that_panics_closes_the_engine_and_leaves_nobody_waiting() {
        for thread in ["engine-writer", "engine-upkeep"] {
            let config = Config { clock: Arc::new(PanicsIn(thread)), ..Config::new("data") };
            let engine = EmbeddedEngine::open_on(config, Arc::new(SimFs::default())).unwrap();
            let reason = loop {
                let mut batch = Batch::new();
                batch.put("k", "v");
                if let Err(CommitError::Closed(reason)) = engine.commit(batch).await {
                    break reason;
                }
            };
            assert_eq!(reason, format!("the thread {thread} has panicked"));
            assert!(matches!(engine.snapshot().await, Err(ReadError::Closed(_))));
            engine.close().await;
        }
    }

    #[test]
    fn hints_wait_after_a_start_without_a_reserve() {
        let config = Config { segment_bytes: 16 << 10, reserve_bytes: 24 << 10, ..Config::new("data") };
        for (capacity, waits) in [(None, false), (Some(20 << 10), true)] {
            let fs = SimFs::default();
            fs.set_capacity(capacity);
            let engine = EmbeddedEngine::open_on(config.clone(), Arc::new(fs)).unwrap();
            assert_eq!(engine.shared.signals.is_full(), waits);
        }
    }
}
