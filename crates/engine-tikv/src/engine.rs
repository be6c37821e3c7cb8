use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use base::{PlantedBug, is_planted};
use bytes::Bytes;
use engine::{Batch, CommitError, Engine, KeySpan, Limits, ReadError, Snapshot, UnavailableSpans, Usage};
use futures_util::future::{BoxFuture, try_join_all};
use thiserror::Error;
use tokio::task::JoinSet;

use crate::client::Client;
use crate::config::{Config, ConfigError};
use crate::gc::{Collected, interval};
use crate::limits::{
    BACKGROUND_RECORDS, BULK_BATCH_BYTES_MIN, BULK_READ_BYTES_MIN, TIKV_BATCH_BYTES_MAX,
    TIKV_RECORD_KEY_BYTES_MAX,
};
use crate::pd::Pd;
use crate::shared::{Shared, age, earlier, numbered};
use crate::snapshot::TikvSnapshot;
use crate::standstill::{OnStandstill, Watch};
use crate::transaction::Lane;
use crate::unavailable::{Access, Looker, UNAVAILABLE, await_answers, survey};

/// The engine on a TiKV cluster. Cheap to share; several may use a cluster at the same time, in one process or many.
///
/// Beside the contract of [`Engine`]:
/// - a batch that is not [`engine::BatchClass::Normal`] may use half of TiKV's reserve (`storage.reserve-space`). Beyond that
///   [`CommitError::NoSpace`] is the answer to it too;
/// - a value must fit into one entry of TiKV's log (`raftstore.raft-entry-max-size`, 8 MiB unless set), or the batch is
///   never taken;
/// - a commit tries for 10 s and takes some more seconds to find out what became of it; a read tries for 10 s. A request
///   that is then on its way may still arrive: what it does is covered by the outcome that was reported;
/// - a batch that [is impatient](Batch::is_impatient) is refused after some 3 s where one of its regions answers no read or takes no write, and from then
///   on at once, until that does. A read of keys there first waits for that, 10 s at most;
/// - keys are those of TiKV's transactional API V1, without a keyspace, and of no other user of the cluster: each store
///   keeps to its prefix.
pub struct TikvEngine {
    shared: Arc<Shared>,
    /// What watches the cluster, and ends with this.
    watching: JoinSet<()>,
}

/// Why there is no connection to a cluster.
#[derive(Debug, Error)]
pub enum ConnectError {
    /// Trying again is in vain.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// No member of PD answers, or none knows who leads. It may come later.
    #[error("no PD is ready at {endpoints}: {reason}")]
    Unreachable {
        /// Where they were looked for.
        endpoints: String,
        /// What the last try ended with.
        reason: String,
    },
}

impl TikvEngine {
    /// Connects to the cluster of PD, or fails: within some seconds where no member answers. No record is read or written.
    pub fn connect(config: Config) -> BoxFuture<'static, Result<TikvEngine, ConnectError>> {
        // An `async fn` is compiled anew in each crate that awaits it: here, with all of an HTTP client.
        Box::pin(TikvEngine::connected(config))
    }

    async fn connected(config: Config) -> Result<TikvEngine, ConnectError> {
        config.check()?;
        let pd = Arc::new(Pd::new(&config)?);
        pd.check_endpoints().await?;
        let endpoints = config.pd_endpoints.join(",");
        let unreachable = |reason| ConnectError::Unreachable { endpoints: endpoints.clone(), reason };
        let client = Client::connect(&config, Arc::clone(&pd)).await.map_err(unreachable)?;
        let shared = Shared::new(config, client, pd);
        let now = shared.timestamp().await.map_err(unreachable)?;
        shared.hold_versions(&now).await.map_err(unreachable)?;
        let (shared, mut watching) = (Arc::new(shared), JoinSet::new());
        watching.spawn(await_answers(shared.clone()));
        watching.spawn(survey(shared.clone()));
        Ok(TikvEngine { shared, watching })
    }

    /// Looks at PD's clock twice a second from now on. When that has stood still for 7 s, the log says so and `remedy` is applied:
    /// leases and locks end by that clock alone.
    pub fn watch_clock(mut self, remedy: OnStandstill) -> TikvEngine {
        self.watching.spawn(Watch::new(self.shared.clone(), remedy).run());
        self
    }

    /// Follows the members of PD and renewed certificates from now on, each within 10 s; and the size of the store.
    pub fn keep_up(mut self) -> TikvEngine {
        self.watching.spawn(crate::upkeep::run(self.shared.clone()));
        self.watching.spawn(crate::size::follow(self.shared.clone()));
        self
    }

    /// Lets the cluster forget what nobody reads any more: settles every lock below the safe point,
    /// in all keys of the cluster, and then moves it, to `safe_point` at most. It never passes what any service on the
    /// cluster holds on to, nor this store's lifetime of old versions.
    ///
    /// With [`crate::Collecting::Elsewhere`], only says what this store needs.
    pub async fn advance_gc(&self, safe_point: u64) -> Result<Collected, ReadError> {
        self.check_open()?;
        self.shared.collect(&numbered(safe_point)).await
    }

    /// How often [`Engine::reclaim`] should be called, so that versions that are kept this long go about when they may.
    pub fn reclaim_interval(gc_lifetime: Duration) -> Duration {
        interval(gc_lifetime)
    }

    #[cfg(all(test, feature = "cluster-tests"))]
    pub(crate) fn shared(&self) -> &Shared {
        &self.shared
    }

    pub(crate) async fn present(&self) -> Result<TikvSnapshot, ReadError> {
        self.check_open()?;
        TikvSnapshot::present(self.shared.clone()).await
    }

    fn check_open(&self) -> Result<(), ReadError> {
        match self.shared.closed() {
            Some(reason) => Err(ReadError::Closed(reason)),
            None => Ok(()),
        }
    }
}

#[async_trait]
impl Engine for TikvEngine {
    async fn snapshot(&self) -> Result<Box<dyn Snapshot>, ReadError> {
        Ok(Box::new(self.present().await?))
    }

    async fn get_many(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, ReadError> {
        self.check_open()?;
        self.shared.await_regions_of(keys).await?;
        self.shared.readers.carry_out(get_unchanging(self.shared.clone(), keys.to_vec(), Lane::Normal)).await
    }

    async fn get_impatiently(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, ReadError> {
        let needs = |spans: &UnavailableSpans| spans.contains_any(keys);
        tokio::select! {
            biased;
            _ = self.shared.transactions.unavailable().wait_for(needs) => Err(ReadError::Unavailable(UNAVAILABLE.to_owned())),
            read = self.get_many(keys) => read,
            never = self.shared.look_for_unavailable(|| keys.to_vec(), Access::Read, Looker::Awaited) => match never {},
        }
    }

    async fn get_in_turn(
        &self,
        keys: &[Bytes],
        bytes: usize,
        overdue_at: Duration,
    ) -> Result<Vec<Option<Bytes>>, ReadError> {
        self.check_open()?;
        // Before its turn, which it would keep from others.
        self.shared.await_regions_of(keys).await?;
        let (shared, size) = (self.shared.clone(), (keys.len(), bytes));
        let lane = if bytes >= BULK_READ_BYTES_MIN { Lane::Bulk } else { Lane::Normal };
        let read = get_unchanging(shared.clone(), keys.to_vec(), lane);
        self.shared
            .readers
            .carry_out(async move { shared.turns.run((&*shared.config.clock, overdue_at), size, read).await })
            .await
    }

    async fn commit(&self, batch: Batch) -> Result<(), CommitError> {
        if let Some(reason) = self.shared.closed() {
            return Err(CommitError::Closed(reason));
        }
        if batch.writes.is_empty() {
            return Ok(());
        }
        self.shared.commit_batch(&batch).await
    }

    fn prepare(&self, first_insert: Bytes) {
        self.shared.prepare(first_insert);
    }

    async fn split_points(&self, range: KeySpan, pieces: usize) -> Result<Vec<Bytes>, ReadError> {
        self.check_open()?;
        if pieces <= 1 || crate::cursor::is_empty(&range) {
            return Ok(Vec::new());
        }
        self.shared
            .ask_pd("where regions end", || self.shared.regions.cut(&self.shared.pd, &range, pieces))
            .await
    }

    /// PD's, to the millisecond.
    async fn time(&self) -> Result<Duration, ReadError> {
        self.check_open()?;
        if is_planted(PlantedBug::ClockOfItsOwn) {
            return Ok(self.shared.config.clock.now());
        }
        let now = self.shared.now().await?;
        Ok(Duration::from_millis(u64::try_from(now.physical).unwrap_or(0)))
    }

    async fn settle(&self, spans: &[KeySpan]) -> Result<(), ReadError> {
        self.check_open()?;
        let spans = spans.iter().filter(|span| !crate::cursor::is_empty(span));
        try_join_all(spans.map(|span| self.shared.settle_span(span))).await.map(drop)
    }

    fn limits(&self) -> Limits {
        Limits {
            key_bytes_max: TIKV_RECORD_KEY_BYTES_MAX,
            batch_bytes_max: TIKV_BATCH_BYTES_MAX,
            background_records: BACKGROUND_RECORDS,
            small_batch_bytes_max: BULK_BATCH_BYTES_MIN - 1,
        }
    }

    async fn ping(&self) -> Result<(), ReadError> {
        self.check_open()?;
        self.shared.pd.ping().await.map_err(|error| ReadError::Unavailable(error.to_string()))
    }

    fn take_unreached(&self) -> Vec<Bytes> {
        self.shared.unreached.take()
    }

    fn unavailable(&self) -> UnavailableSpans {
        self.shared.transactions.unavailable().spans()
    }

    /// TiKV's estimate of one replica of each region that has a part of [`Config::records`], with their old versions. Known only to
    /// an engine that [keeps up](TikvEngine::keep_up).
    fn usage(&self) -> Usage {
        let bytes = self.shared.size_bytes.load(Ordering::Relaxed);
        let overdue = Duration::from_secs(self.shared.overdue_secs.load(Ordering::Relaxed));
        Usage { total_bytes: bytes, live_bytes: bytes, is_estimate: true, overdue }
    }

    /// Moves the cluster's safe point as far as it may go: see [`TikvEngine::advance_gc`]. TiKV gives the space back by
    /// and by.
    async fn reclaim(&self) -> Result<(), ReadError> {
        self.check_open()?;
        let now = self.shared.timestamp().await.map_err(ReadError::Unavailable)?;
        let wanted = earlier(&now, self.shared.config.gc_lifetime);
        self.shared.collect(&wanted).await?;
        // Whoever collects, and whoever keeps that one from it.
        let reached = self.shared.ask_pd("how far it has collected", || self.shared.pd.safe_point()).await?;
        self.shared.overdue_secs.store(age(&numbered(reached), &wanted).as_secs(), Ordering::Relaxed);
        Ok(())
    }

    async fn close(&self) {
        self.shared.close();
        self.shared.transactions.finish().await;
    }
}

/// Most were written long ago, so that a recent snapshot has them, for which PD is not asked (ADR 0058).
async fn get_unchanging(
    shared: Arc<Shared>,
    keys: Vec<Bytes>,
    lane: Lane,
) -> Result<Vec<Option<Bytes>>, ReadError> {
    let mut values = match TikvSnapshot::recent(&shared) {
        Some(recent) => recent.values_of(&keys, lane).await?,
        None => vec![None; keys.len()],
    };
    let (missing, places): (Vec<_>, Vec<_>) =
        keys.into_iter().zip(&mut values).filter(|(_, value)| value.is_none()).unzip();
    if !missing.is_empty() {
        let found = TikvSnapshot::present(shared).await?.get_unchanging(&missing, lane).await?;
        places.into_iter().zip(found).for_each(|(place, value)| *place = value);
    }
    Ok(values)
}
