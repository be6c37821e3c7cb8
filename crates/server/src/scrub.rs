//! Looking for damage before a client meets it: the store is gone through in the background, slowly, again and again.
//!
//! What is found is logged and counted, and nothing else. etcd raises its alarm CORRUPT, with which all writes end: there it
//! means that one member differs from the others, which go on. Here all servers have the same records, and a read of one
//! that is damaged is refused by itself. So the alarm would take from clients what is whole, too.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use base::{Clock, Shutdown};
use check::{CheckFailure, Finding, Observer, Scrub};
use engine::{Engine, FilePlace, ReadError};
use layout::KeySpace;
use tokio::sync::watch;
use tracing::{debug, error, info, warn};

use crate::metrics::ScrubMetrics;

/// One part reads about so many bytes, on a snapshot of its own: so long is nothing reclaimed that was replaced meanwhile.
const PART_BYTES: usize = 1 << 20;
/// And counts as so many at least: opening a snapshot costs something, too.
const PART_BYTES_MIN: u64 = 64 << 10;
/// A small store is not gone through more often than this.
const PASS_TIME_MIN: Duration = Duration::from_secs(60);
/// How long to wait after the engine did not answer.
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// A part that takes longer was more work than its bytes say: TiKV passes over deleted records, of which it tells nothing.
const SLOW_PART: Duration = Duration::from_secs(2);
/// Behind such a part the engine is left alone for so many times as long.
const REST_PER_SLOW_PART: u32 = 10;
/// And no longer than this: the process may have slept meanwhile.
const REST_TIME_MAX: Duration = Duration::from_secs(600);
/// Of so many problems it is remembered that they were logged; further ones are only counted.
const PROBLEMS_LOGGED_MAX: usize = 256;

/// Goes through a store and its engine's files.
pub(crate) struct Scrubber {
    engine: Arc<dyn Engine>,
    space: KeySpace,
    metrics: Arc<ScrubMetrics>,
    /// Where in the engine's files it is; none: they are read, and the records come.
    files: Option<FilePlace>,
    records: Scrub,
    told: Told,
}

/// What a part has cost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Done {
    pub(crate) bytes: u64,
    pub(crate) ends_pass: bool,
}

/// What was found.
#[derive(Default)]
struct Told {
    /// In this pass.
    problems: u64,
    logged: HashSet<String>,
}

impl Told {
    fn of_file(&mut self, damage: &str) {
        self.problems += 1;
        if self.is_new(damage) {
            error!(damage, "a data file is damaged");
        }
    }

    /// Whether something is to be logged: once, and not with each pass.
    fn is_new(&mut self, text: &str) -> bool {
        self.logged.len() < PROBLEMS_LOGGED_MAX && self.logged.insert(text.to_owned())
    }
}

impl Observer for Told {
    fn found(&mut self, finding: &Finding) {
        self.problems += 1;
        let Finding { problem, text, key, revision, record } = finding;
        let key = key.as_ref().map(|key| key.escape_ascii().to_string()).unwrap_or_default();
        let record = record.as_ref().map(|record| record.escape_ascii().to_string()).unwrap_or_default();
        if self.is_new(&format!("{text} {key} {record}")) {
            let revision = revision.map_or(0, |revision| revision.get());
            error!(problem = problem.name(), key, revision, record, "the store is damaged: {text}");
        }
    }
}

impl Scrubber {
    pub(crate) fn new(engine: Arc<dyn Engine>, space: KeySpace, metrics: Arc<ScrubMetrics>) -> Scrubber {
        let (files, records, told) = (Some(FilePlace::default()), Scrub::default(), Told::default());
        Scrubber { engine, space, metrics, files, records, told }
    }

    /// Reads the next part. After an error the same part comes again.
    pub(crate) async fn part(&mut self) -> Result<Done, CheckFailure> {
        let done = match self.files {
            Some(at) => {
                let verified = self.engine.verify(at, PART_BYTES).await?;
                if let Some(damage) = &verified.damage {
                    self.told.of_file(damage);
                }
                self.files = verified.next;
                Done { bytes: verified.bytes, ends_pass: false }
            }
            None => {
                let mut snapshot = self.engine.snapshot().await?;
                snapshot.forgo_read_around();
                let (bytes_max, before) = (PART_BYTES as u64, self.told.problems);
                let part = self.records.part(snapshot.as_ref(), &self.space, &mut self.told, bytes_max).await;
                // What it has found so far is found again.
                let part = part.inspect_err(|_| self.told.problems = before)?;
                Done { bytes: part.bytes, ends_pass: part.ends_pass }
            }
        };
        self.metrics.bytes.inc_by(done.bytes);
        // What was found stays until a whole pass has not found it any more.
        let known = self.metrics.problems.get();
        self.metrics.problems.set(if done.ends_pass {
            self.told.problems
        } else {
            known.max(self.told.problems)
        });
        if done.ends_pass {
            self.metrics.passes.inc();
            match self.told.problems {
                0 => debug!("the store was gone through, and nothing is damaged"),
                problems => warn!(
                    problems,
                    "the store was gone through: `orlop check --endpoints` lists what is damaged"
                ),
            }
            self.told.problems = 0;
            self.files = Some(FilePlace::default());
        }
        Ok(done)
    }

    /// Goes through the store with so many bytes a second, while this process leads it, until `shutdown`.
    pub(crate) async fn run(
        mut self,
        bytes_per_sec: u64,
        clock: Arc<dyn Clock>,
        (mut leading, shutdown): (watch::Receiver<bool>, Shutdown),
    ) {
        let mut pass_begun = clock.now();
        loop {
            // One of several servers is enough: they have the same records.
            match shutdown.or(leading.wait_for(|leads| *leads)).await {
                Ok(Ok(_)) => {}
                Ok(Err(_)) | Err(_) => return,
            }
            let begun = clock.now();
            let next = match shutdown.or(self.part()).await {
                Err(_) | Ok(Err(CheckFailure::Read(ReadError::Closed(_)))) => return,
                Ok(Ok(Done { bytes, ends_pass })) => {
                    let next = begun + time_for(bytes.max(PART_BYTES_MIN), bytes_per_sec);
                    match ends_pass {
                        true => {
                            let next = next.max(pass_begun + PASS_TIME_MIN);
                            pass_begun = next;
                            next
                        }
                        false => next,
                    }
                }
                Ok(Err(error)) => {
                    info!(%error, "looking for damage is held up");
                    clock.now() + RETRY_AFTER
                }
            };
            let next = next.max(rested_at(begun, clock.now()));
            if shutdown.or(clock.sleep_until(next)).await.is_err() {
                return;
            }
        }
    }
}

/// When the engine has had its rest from a part that took from `begun` to `ended`.
fn rested_at(begun: Duration, ended: Duration) -> Duration {
    let took = ended.saturating_sub(begun);
    if took > SLOW_PART { ended + (took * REST_PER_SLOW_PART).min(REST_TIME_MAX) } else { ended }
}

/// How long so many bytes may take.
pub(crate) fn time_for(bytes: u64, bytes_per_sec: u64) -> Duration {
    Duration::from_secs_f64(bytes as f64 / bytes_per_sec.max(1) as f64)
}

#[cfg(test)]
mod tests {
    use base::{ManualClock, Supervisor, TaskKind};
    use engine::fault::{Delay, FaultEngine, ReadFault};
    use engine::{Batch, MemoryEngine};
    use partition::{Settings, Store, World};
    use prometheus_client::registry::Registry;

    use super::*;

    /// A store with so many keys of 1000 bytes.
    async fn store(keys: usize) -> (Arc<MemoryEngine>, Supervisor, Store) {
        let (engine, supervisor) = (Arc::new(MemoryEngine::new()), Supervisor::default());
        let world = World {
            engine: engine.clone(),
            clock: Arc::new(ManualClock::default()),
            random: Arc::new(base::SeededRandom::new(1)),
            supervisor: supervisor.clone(),
        };
        let store = Store::open(world, Settings::new(KeySpace::new("").unwrap())).await.unwrap();
        for number in 0..keys {
            let put = model::PutOp {
                key: model::Key::new(format!("{number:05}")).unwrap(),
                value: model::PutValue::Set(vec![b'x'; 1000].into()),
                lease: model::PutLease::Set(model::LeaseId::NONE),
                return_previous: false,
            };
            store.keys.txn(model::Txn::only(model::Op::Put(put))).await.unwrap();
        }
        (engine, supervisor, store)
    }

    fn scrubber(engine: Arc<dyn Engine>) -> (Scrubber, Arc<ScrubMetrics>) {
        let metrics = Arc::new(ScrubMetrics::new(&mut Registry::default()));
        (Scrubber::new(engine, KeySpace::new("").unwrap(), metrics.clone()), metrics)
    }

    async fn pass(scrubber: &mut Scrubber) {
        while !scrubber.part().await.unwrap().ends_pass {}
    }

    #[tokio::test]
    async fn damage_is_counted_until_a_pass_finds_none_and_logged_once() {
        let (engine, _supervisor, _store) = store(3).await;
        let (mut scrubber, metrics) = scrubber(engine.clone());
        pass(&mut scrubber).await;
        assert_eq!((metrics.passes.get(), metrics.problems.get()), (1, 0));
        let record = KeySpace::new("").unwrap().index_key(b"00001");
        let sound = engine.snapshot().await.unwrap().get(&record).await.unwrap().unwrap();
        let write = |value: bytes::Bytes| {
            let mut batch = Batch::new();
            batch.put(record.clone(), value);
            engine.commit(batch)
        };
        write("no index record".into()).await.unwrap();
        for passes in 2..4 {
            pass(&mut scrubber).await;
            assert_eq!(metrics.passes.get(), passes);
            assert!(metrics.problems.get() > 0);
            assert_eq!(scrubber.told.logged.len() as u64, metrics.problems.get());
        }
        write(sound).await.unwrap();
        scrubber.part().await.unwrap();
        assert!(metrics.problems.get() > 0, "the pass has not come by there yet");
        pass(&mut scrubber).await;
        assert_eq!(metrics.problems.get(), 0);
    }

    #[tokio::test]
    async fn damage_counts_once_though_its_part_is_read_twice() {
        let (engine, _supervisor, _store) = store(3).await;
        let (space, mut batch) = (KeySpace::new("").unwrap(), Batch::new());
        batch.put(space.object_key(b"00000", model::Revision::new(2)), "no object");
        engine.commit(batch).await.unwrap();
        let mut counts = HashSet::new();
        for passing in 0.. {
            let engine = Arc::new(FaultEngine::new(engine.clone()));
            engine.script_reads(vec![ReadFault::Pass; passing].into_iter().chain([ReadFault::Unavailable]));
            let ((mut scrubber, metrics), mut has_failed) = (scrubber(engine), false);
            while metrics.passes.get() == 0 {
                has_failed |= scrubber.part().await.is_err();
            }
            counts.insert(metrics.problems.get());
            if !has_failed {
                break;
            }
        }
        assert!(counts.len() == 1 && !counts.contains(&0), "{counts:?}");
    }

    /// With a runtime of one thread, whoever yields lets the task come as far as it can.
    async fn settle() {
        for _ in 0..100 {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test]
    async fn an_engine_that_was_slow_with_a_part_is_left_alone_for_ten_times_as_long() {
        let (engine, _supervisor, _store) = store(3).await;
        let (clock, supervisor) = (ManualClock::default(), Supervisor::default());
        let moved = clock.clone();
        let delay: Delay = Arc::new(move |time| {
            moved.advance(time);
            Box::pin(async {})
        });
        let engine = Arc::new(FaultEngine::with_delay(engine, delay));
        engine.script_reads([ReadFault::Delay(Duration::from_secs(3))]);
        let (scrubber, metrics) = scrubber(engine);
        let stop = (watch::channel(true).1, supervisor.shutdown().clone());
        supervisor.spawn("scrub", TaskKind::Essential, scrubber.run(u64::MAX, Arc::new(clock.clone()), stop));
        for second in 0..40 {
            settle().await;
            assert!(second >= 30 || metrics.passes.get() == 0, "second {second}");
            clock.advance(Duration::from_secs(1));
        }
        assert_eq!(metrics.passes.get(), 1);
    }

    #[tokio::test]
    async fn no_more_is_read_than_the_rate_allows_and_only_while_the_process_leads() {
        let (engine, _supervisor, _store) = store(5000).await;
        let (scrubber, metrics) = scrubber(engine);
        let (clock, supervisor) = (ManualClock::default(), Supervisor::default());
        let (leads, leading) = watch::channel(false);
        let bytes_per_sec = 500_000;
        let stop = (leading, supervisor.shutdown().clone());
        supervisor.spawn(
            "scrub",
            TaskKind::Essential,
            scrubber.run(bytes_per_sec, Arc::new(clock.clone()), stop),
        );
        clock.advance(Duration::from_secs(1000));
        settle().await;
        assert_eq!(metrics.bytes.get(), 0, "another process leads");
        leads.send_replace(true);
        let part_bytes = 2 * PART_BYTES as u64;
        for second in 0..120 {
            settle().await;
            assert!(metrics.bytes.get() <= second * bytes_per_sec + part_bytes, "second {second}");
            clock.advance(Duration::from_secs(1));
        }
        // Log, objects and index have about 6 MB.
        assert!(metrics.passes.get() >= 2 && metrics.bytes.get() > 10_000_000, "{}", metrics.bytes.get());
        supervisor.shutdown().begin();
        assert!(supervisor.drain(Duration::from_secs(60)).await);
    }
}
