//! The engine as processes see it over a network that delays, loses and reorders: the memory engine behind it, and
//! the [`Oracle`] beside it, which sees every batch at the moment at which it is applied.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use base::{Clock, PlantedBug, is_planted};
use bytes::Bytes;
use engine::{
    Batch, CommitError, Engine, KeySpan, MemoryEngine, ReadError, Scan, ScanPage, Snapshot, UnavailableSpans,
    Usage, successor,
};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::clock::MachineClock;
use crate::oracle::Oracle;
use crate::world::{Group, World};

/// How the engine and the way to it behave.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Weather {
    /// The longest that a message takes.
    pub(crate) hop_max: Duration,
    /// Commits in a thousand that are refused for certain.
    pub(crate) refused: u64,
    /// Commits in a thousand that find no space.
    pub(crate) no_space: u64,
    /// Commits in a thousand whose answer is lost.
    pub(crate) answer_lost: u64,
    /// Commits in a thousand that are lost on their way.
    pub(crate) lost: u64,
    /// Commits in a thousand whose caller hears "maybe" while they are still on their way.
    pub(crate) late: u64,
    /// How late those arrive at most.
    pub(crate) late_max: Duration,
    /// Reads in a thousand that find the engine unavailable.
    pub(crate) unreadable: u64,
}

/// What all processes share: the disk, so to say.
pub(crate) struct Disk {
    world: World,
    memory: MemoryEngine,
    weather: Mutex<Weather>,
    pub(crate) oracle: Arc<Oracle>,
}

/// What becomes of a commit on its way.
enum Fate {
    Arrives,
    Refused,
    NoSpace,
    AnswerLost,
    Lost,
    Late(Duration),
}

impl Disk {
    pub(crate) fn new(world: World, weather: Weather, oracle: Arc<Oracle>) -> Arc<Disk> {
        Arc::new(Disk { world, memory: MemoryEngine::new(), weather: Mutex::new(weather), oracle })
    }

    pub(crate) fn set_weather(&self, weather: Weather) {
        *self.weather.lock() = weather;
    }

    /// What is there, without any fault: for the checks of a test.
    pub(crate) async fn look(&self) -> Result<Box<dyn Snapshot>, ReadError> {
        self.memory.snapshot().await
    }

    fn weather(&self) -> Weather {
        *self.weather.lock()
    }

    pub(crate) async fn hop(&self) {
        self.world.linger(self.weather().hop_max).await;
    }

    fn fate(&self) -> Fate {
        let weather = self.weather();
        let mut draw = self.world.below(1000);
        let mut is = |share: u64| {
            let hit = draw < share;
            draw = draw.wrapping_sub(share);
            hit
        };
        if is(weather.refused) {
            Fate::Refused
        } else if is(weather.no_space) {
            Fate::NoSpace
        } else if is(weather.answer_lost) {
            Fate::AnswerLost
        } else if is(weather.lost) {
            Fate::Lost
        } else if is(weather.late) {
            let nanos = weather.late_max.as_nanos().max(1);
            Fate::Late(Duration::from_nanos(self.world.below(nanos as u64)))
        } else {
            Fate::Arrives
        }
    }

    async fn apply(&self, batch: Batch) -> Result<(), CommitError> {
        let writes = batch.writes.clone();
        let outcome = self.memory.commit(batch).await;
        if outcome.is_ok() {
            self.oracle.applied(&writes);
        }
        outcome
    }

    /// A commit once it has left its process: whatever becomes of that, this goes on.
    async fn travel(self: Arc<Disk>, batch: Batch, answer: oneshot::Sender<Result<(), CommitError>>) {
        let maybe = || Err(CommitError::Undetermined("simulated: no answer came".to_owned()));
        self.hop().await;
        let fate = self.fate();
        if matches!(fate, Fate::AnswerLost | Fate::Lost | Fate::Late(_)) {
            self.oracle.left_unclear(&batch.writes);
        }
        let outcome = match fate {
            Fate::Arrives => self.apply(batch).await,
            Fate::Refused => Err(CommitError::Unavailable("simulated".to_owned())),
            // Batches that free space may use what is set aside for them, where something is: on TiKV nothing.
            Fate::NoSpace if batch.class != engine::BatchClass::Normal && self.world.below(2) == 0 => {
                self.apply(batch).await
            }
            Fate::NoSpace => Err(CommitError::NoSpace("simulated".to_owned())),
            Fate::AnswerLost => {
                let _ = self.apply(batch).await;
                maybe()
            }
            Fate::Lost => maybe(),
            Fate::Late(by) => {
                self.hop().await;
                let _ = answer.send(maybe());
                self.world.sleep(by).await;
                self.world.tell(|| "a late batch arrives".to_owned());
                let _ = self.apply(batch).await;
                return;
            }
        };
        self.hop().await;
        let _ = answer.send(outcome);
    }

    async fn read_hop(&self) -> Result<(), ReadError> {
        self.hop().await;
        if self.world.chance(self.weather().unreadable) {
            return Err(ReadError::Unavailable("simulated".to_owned()));
        }
        Ok(())
    }
}

/// One process's way to the disk.
pub(crate) struct SimEngine {
    disk: Arc<Disk>,
    /// That of the process's machine, which an engine must not take for the one that all share.
    clock: MachineClock,
    /// What it takes for unavailable, and until when.
    down: Mutex<(UnavailableSpans, Duration)>,
    /// What was there when the process last took a snapshot or committed.
    recent: Mutex<Option<Arc<dyn Snapshot>>>,
}

impl SimEngine {
    pub(crate) fn new(disk: Arc<Disk>, clock: MachineClock) -> SimEngine {
        SimEngine { disk, clock, down: Mutex::default(), recent: Mutex::default() }
    }

    /// A view of the present, behind which [`Engine::get_many`] finds nothing that was deleted before it.
    async fn look(&self) -> Result<Arc<dyn Snapshot>, ReadError> {
        let present: Arc<dyn Snapshot> = self.disk.look().await?.into();
        *self.recent.lock() = Some(present.clone());
        Ok(present)
    }

    /// Blames a refusal on one of the batch's keys, for a time that is mostly shorter than its client waits.
    fn blame_one_of(&self, keys: &[Bytes]) {
        let world = &self.disk.world;
        let start = world.pick(keys).clone();
        let span = KeySpan { end: Some(successor(&start)), start };
        let length = Duration::from_millis(*world.pick(&[1, 30, 30, 300, 300, 8_000]));
        world.tell(|| format!("{} is unavailable for {length:?}", span.start.escape_ascii()));
        *self.down.lock() = (UnavailableSpans::from_iter([span]), world.now() + length);
    }
}

#[async_trait]
impl Engine for SimEngine {
    async fn snapshot(&self) -> Result<Box<dyn Snapshot>, ReadError> {
        self.disk.read_hop().await?;
        let inner = self.look().await?;
        self.disk.hop().await;
        Ok(Box::new(SimSnapshot { disk: self.disk.clone(), inner }))
    }

    /// As stale as the contract allows, and more so than on TiKV, where that ends after a second (ADR 0058).
    async fn get_many(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, ReadError> {
        let recent = self.recent.lock().clone();
        let Some(inner) = recent else { return self.snapshot().await?.get_many(keys).await };
        let found = SimSnapshot { disk: self.disk.clone(), inner }.get_many(keys).await?;
        if found.iter().all(Option::is_some) {
            self.disk.hop().await;
            return Ok(found);
        }
        let present = self.snapshot().await?.get_many(keys).await?;
        Ok(found.into_iter().zip(present).map(|(found, present)| found.or(present)).collect())
    }

    async fn commit(&self, batch: Batch) -> Result<(), CommitError> {
        let keys = batch.writes.iter().filter(|_| batch.is_impatient).map(|write| write.key().clone());
        let (keys, (answer, answered)) = (Vec::from_iter(keys), oneshot::channel());
        self.disk.world.spawn(Group::WORLD, self.disk.clone().travel(batch, answer));
        let lost = || CommitError::Undetermined("simulated: the connection broke".to_owned());
        let outcome = answered.await.unwrap_or_else(|_| Err(lost()));
        if outcome.is_ok() {
            // The memory engine is never closed.
            let _ = self.look().await;
        }
        if matches!(outcome, Err(CommitError::Unavailable(_)))
            && !keys.is_empty()
            && self.disk.world.chance(500)
        {
            self.blame_one_of(&keys);
        }
        outcome
    }

    fn unavailable(&self) -> UnavailableSpans {
        let (spans, until) = &*self.down.lock();
        if self.disk.world.now() < *until { spans.clone() } else { UnavailableSpans::default() }
    }

    async fn split_points(&self, range: KeySpan, pieces: usize) -> Result<Vec<Bytes>, ReadError> {
        self.disk.read_hop().await?;
        self.disk.memory.split_points(range, pieces).await
    }

    async fn time(&self) -> Result<Duration, ReadError> {
        self.disk.read_hop().await?;
        let now = match is_planted(PlantedBug::ClockOfItsOwn) {
            true => self.clock.now(),
            false => self.disk.world.now(),
        };
        self.disk.hop().await;
        Ok(now)
    }

    fn usage(&self) -> Usage {
        self.disk.memory.usage()
    }

    async fn reclaim(&self) -> Result<(), ReadError> {
        self.disk.memory.reclaim().await
    }

    async fn close(&self) {
        // The disk belongs to nobody: other processes go on.
        self.disk.world.tell(|| format!("closed at {:?}", self.disk.world.now()));
    }
}

struct SimSnapshot {
    disk: Arc<Disk>,
    inner: Arc<dyn Snapshot>,
}

#[async_trait]
impl Snapshot for SimSnapshot {
    async fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        self.disk.read_hop().await?;
        self.inner.get(key).await
    }

    async fn get_many(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, ReadError> {
        self.disk.read_hop().await?;
        self.inner.get_many(keys).await
    }

    async fn scan(&self, scan: &Scan) -> Result<ScanPage, ReadError> {
        self.disk.read_hop().await?;
        self.inner.scan(scan).await
    }
}
