//! What every engine is asked, and how long it takes: measured from outside, so that it means the same for each.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use base::Clock;
use bytes::Bytes;
use engine::{
    Batch, CommitError, Engine, FilePlace, KeySpan, Limits, ReadError, Scan, ScanPage, Snapshot,
    UnavailableSpans, Usage, Verified,
};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::Histogram;
use super::silence::Silence;
use crate::observe::HistogramState;

type Label = [(&'static str, &'static str); 1];

/// What is counted of the engine.
#[derive(Debug)]
pub(crate) struct EngineMetrics {
    commits: Commits,
    commit_secs: Histogram,
    commit_records: Histogram,
    commit_bytes: Histogram,
    snapshot_secs: Histogram,
    get_secs: Histogram,
    get_many_secs: Histogram,
    get_in_turn_secs: Histogram,
    scan_secs: Histogram,
    unavailable: Counter,
    corrupt: Counter,
    closed: Counter,
    reclaims_failed: Counter,
    open_snapshots: Gauge,
    silence: Silence,
}

#[derive(Debug)]
struct Commits {
    committed: Counter,
    conflict: Counter,
    unavailable: Counter,
    no_space: Counter,
    undetermined: Counter,
    closed: Counter,
}

impl EngineMetrics {
    pub(super) fn new(registry: &mut Registry) -> EngineMetrics {
        let commits = Family::<Label, Counter>::default();
        let help =
            "Batches that the engine was given, by what became of them; undetermined: it may have happened";
        registry.register("orlop_engine_commits", help, commits.clone());
        let failed = Family::<Label, Counter>::default();
        registry.register("orlop_engine_reads_failed", "Reads that gave no answer, by why", failed.clone());
        // 0.1 ms, what memory takes, to 13 s.
        let secs = || Histogram::of_durations(Duration::from_micros(100), 18);
        let reads = Family::<Label, Histogram>::new_with_constructor(secs);
        let help = "How long a read takes, by what is asked: a record, several, values for a client with the wait for their turn, a step of a scan";
        registry.register("orlop_engine_read_duration_seconds", help, reads.clone());
        let of_outcome = |outcome| commits.get_or_create_owned(&[("outcome", outcome)]);
        let of_reason = |reason| failed.get_or_create_owned(&[("reason", reason)]);
        let of_call = |call| reads.get_or_create_owned(&[("call", call)]);
        let metrics = EngineMetrics {
            commits: Commits {
                committed: of_outcome("committed"),
                conflict: of_outcome("conflict"),
                unavailable: of_outcome("unavailable"),
                no_space: of_outcome("no_space"),
                undetermined: of_outcome("undetermined"),
                closed: of_outcome("closed"),
            },
            commit_secs: secs(),
            commit_records: Histogram::of_numbers(1, 4, 8),
            commit_bytes: Histogram::of_numbers(256, 4, 9),
            snapshot_secs: secs(),
            get_secs: of_call("get"),
            get_many_secs: of_call("get_many"),
            get_in_turn_secs: of_call("get_in_turn"),
            scan_secs: of_call("scan"),
            unavailable: of_reason("unavailable"),
            corrupt: of_reason("corrupt"),
            closed: of_reason("closed"),
            reclaims_failed: Counter::default(),
            open_snapshots: Gauge::default(),
            silence: Silence::default(),
        };
        for (name, help, histogram) in [
            ("commit_duration_seconds", "How long the engine takes to commit a batch", &metrics.commit_secs),
            ("commit_records", "Records in a batch that the engine was given", &metrics.commit_records),
            (
                "commit_bytes",
                "Bytes of keys and values in a batch that the engine was given",
                &metrics.commit_bytes,
            ),
            (
                "snapshot_duration_seconds",
                "How long the engine takes to open a snapshot",
                &metrics.snapshot_secs,
            ),
        ] {
            registry.register(format!("orlop_engine_{name}"), help, histogram.clone());
        }
        let help =
            "How often the engine was to give space back and did not: on TiKV its safe point has not moved";
        registry.register("orlop_engine_reclaims_failed", help, metrics.reclaims_failed.clone());
        let help = "Snapshots of the engine that are open";
        registry.register("etcd_mvcc_db_open_read_transactions", help, metrics.open_snapshots.clone());
        metrics
    }

    /// How long commits take.
    pub(super) fn commit_seconds(&self) -> HistogramState {
        self.commit_secs.state()
    }

    /// How long the engine has answered no commit though some are under way.
    pub(super) fn silence(&self, now: Duration) -> Duration {
        self.silence.length(now)
    }

    fn committed(&self, outcome: &Result<(), CommitError>) {
        let Commits { committed, conflict, unavailable, no_space, undetermined, closed } = &self.commits;
        let counter = match outcome {
            Ok(()) => committed,
            Err(CommitError::Conflict { .. }) => conflict,
            Err(CommitError::Unavailable(_)) => unavailable,
            Err(CommitError::NoSpace(_)) => no_space,
            Err(CommitError::Undetermined(_)) => undetermined,
            Err(CommitError::Closed(_)) => closed,
        };
        counter.inc();
    }

    fn read<T>(&self, outcome: &Result<T, ReadError>) {
        match outcome {
            Ok(_) => {}
            Err(ReadError::Unavailable(_)) => drop(self.unavailable.inc()),
            Err(ReadError::Corrupt(_)) => drop(self.corrupt.inc()),
            Err(ReadError::Closed(_)) => drop(self.closed.inc()),
        }
    }
}

/// An engine of which the calls are counted. A call costs one allocation more than without.
pub(super) struct MeasuredEngine {
    pub(super) engine: Arc<dyn Engine>,
    pub(super) metrics: Arc<EngineMetrics>,
    pub(super) clock: Arc<dyn Clock>,
}

struct MeasuredSnapshot {
    snapshot: Box<dyn Snapshot>,
    metrics: Arc<EngineMetrics>,
    clock: Arc<dyn Clock>,
}

/// Does `work`, and says how long it took; a read that failed counts as one, too.
async fn timed<T>(
    (metrics, clock): (&EngineMetrics, &dyn Clock),
    histogram: &Histogram,
    work: impl Future<Output = Result<T, ReadError>>,
) -> Result<T, ReadError> {
    let begun = clock.now();
    let done = work.await;
    histogram.observe(clock.now().saturating_sub(begun));
    metrics.read(&done);
    done
}

#[async_trait]
impl Engine for MeasuredEngine {
    async fn snapshot(&self) -> Result<Box<dyn Snapshot>, ReadError> {
        let MeasuredEngine { engine, metrics, clock } = self;
        let opened = timed((metrics, clock.as_ref()), &metrics.snapshot_secs, engine.snapshot()).await;
        opened.map(|snapshot| -> Box<dyn Snapshot> {
            metrics.open_snapshots.inc();
            Box::new(MeasuredSnapshot { snapshot, metrics: metrics.clone(), clock: clock.clone() })
        })
    }

    async fn get_many(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, ReadError> {
        let MeasuredEngine { engine, metrics, clock } = self;
        timed((metrics, clock.as_ref()), &metrics.get_many_secs, engine.get_many(keys)).await
    }

    async fn get_impatiently(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, ReadError> {
        let MeasuredEngine { engine, metrics, clock } = self;
        timed((metrics, clock.as_ref()), &metrics.get_many_secs, engine.get_impatiently(keys)).await
    }

    async fn get_in_turn(
        &self,
        keys: &[Bytes],
        bytes: usize,
        overdue_at: Duration,
    ) -> Result<Vec<Option<Bytes>>, ReadError> {
        let MeasuredEngine { engine, metrics, clock } = self;
        timed(
            (metrics, clock.as_ref()),
            &metrics.get_in_turn_secs,
            engine.get_in_turn(keys, bytes, overdue_at),
        )
        .await
    }

    async fn commit(&self, batch: Batch) -> Result<(), CommitError> {
        let MeasuredEngine { engine, metrics, clock } = self;
        metrics.commit_records.count(batch.writes.len() as u64);
        metrics.commit_bytes.count(batch.bytes() as u64);
        let begun = clock.now();
        let waiting = metrics.silence.wait(begun);
        let outcome = engine.commit(batch).await;
        let ended = clock.now();
        waiting.answered(ended);
        metrics.commit_secs.observe(ended.saturating_sub(begun));
        metrics.committed(&outcome);
        outcome
    }

    fn prepare(&self, first_insert: Bytes) {
        self.engine.prepare(first_insert);
    }

    async fn split_points(&self, range: KeySpan, pieces: usize) -> Result<Vec<Bytes>, ReadError> {
        self.engine.split_points(range, pieces).await
    }

    async fn time(&self) -> Result<Duration, ReadError> {
        self.engine.time().await
    }

    async fn settle(&self, spans: &[KeySpan]) -> Result<(), ReadError> {
        self.engine.settle(spans).await
    }

    async fn verify(&self, at: FilePlace, bytes_max: usize) -> Result<Verified, ReadError> {
        self.engine.verify(at, bytes_max).await
    }

    fn limits(&self) -> Limits {
        self.engine.limits()
    }

    async fn ping(&self) -> Result<(), ReadError> {
        self.engine.ping().await
    }

    fn take_unreached(&self) -> Vec<Bytes> {
        self.engine.take_unreached()
    }

    fn unavailable(&self) -> UnavailableSpans {
        self.engine.unavailable()
    }

    fn usage(&self) -> Usage {
        self.engine.usage()
    }

    async fn reclaim(&self) -> Result<(), ReadError> {
        let reclaimed = self.engine.reclaim().await;
        self.metrics.reclaims_failed.inc_by(reclaimed.is_err().into());
        reclaimed
    }

    async fn close(&self) {
        self.engine.close().await;
    }
}

#[async_trait]
impl Snapshot for MeasuredSnapshot {
    async fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        let MeasuredSnapshot { snapshot, metrics, clock } = self;
        timed((metrics, clock.as_ref()), &metrics.get_secs, snapshot.get(key)).await
    }

    async fn get_many(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, ReadError> {
        let MeasuredSnapshot { snapshot, metrics, clock } = self;
        timed((metrics, clock.as_ref()), &metrics.get_many_secs, snapshot.get_many(keys)).await
    }

    async fn scan(&self, scan: &Scan) -> Result<ScanPage, ReadError> {
        let MeasuredSnapshot { snapshot, metrics, clock } = self;
        timed((metrics, clock.as_ref()), &metrics.scan_secs, snapshot.scan(scan)).await
    }

    fn forgo_read_around(&mut self) {
        self.snapshot.forgo_read_around();
    }
}

impl Drop for MeasuredSnapshot {
    fn drop(&mut self) {
        self.metrics.open_snapshots.dec();
    }
}

#[cfg(test)]
mod tests {
    use base::ManualClock;
    use engine::MemoryEngine;
    use engine::fault::FaultEngine;
    use prometheus_client::encoding::text::encode;

    use super::*;

    #[tokio::test]
    async fn what_became_of_batches_and_reads_is_counted() {
        let mut registry = Registry::default();
        let metrics = Arc::new(EngineMetrics::new(&mut registry));
        let clock = Arc::new(ManualClock::default());
        let inner = Arc::new(FaultEngine::new(Arc::new(MemoryEngine::new())));
        let engine = MeasuredEngine { engine: inner.clone(), metrics, clock };
        assert_eq!(
            (
                engine.get_in_turn(&["slot".into()], 10, Duration::MAX).await.unwrap(),
                inner.take_bytes_in_turn()
            ),
            (vec![None], 10)
        );
        inner.take_down([KeySpan { start: "x".into(), end: None }]);
        engine.get_impatiently(&["x".into()]).await.unwrap_err();
        let insert = || {
            let mut batch = Batch::new();
            batch.insert("slot", "0123456789");
            batch
        };
        engine.commit(insert()).await.unwrap();
        engine.commit(insert()).await.unwrap_err();
        let snapshot = engine.snapshot().await.unwrap();
        assert!(snapshot.get(b"slot").await.unwrap().is_some());
        let shown = || {
            let mut text = String::new();
            encode(&mut text, &registry).unwrap();
            text
        };
        let text = shown();
        for line in [
            "orlop_engine_commits_total{outcome=\"committed\"} 1",
            "orlop_engine_commits_total{outcome=\"conflict\"} 1",
            "orlop_engine_commits_total{outcome=\"undetermined\"} 0",
            "orlop_engine_commit_duration_seconds_count 2",
            "orlop_engine_commit_records_sum 2.0",
            "orlop_engine_commit_bytes_sum 28.0",
            "orlop_engine_read_duration_seconds_count{call=\"get\"} 1",
            "orlop_engine_read_duration_seconds_count{call=\"get_in_turn\"} 1",
            "etcd_mvcc_db_open_read_transactions 1",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is missing in\n{text}");
        }
        drop(snapshot);
        engine.close().await;
        assert!(engine.snapshot().await.is_err() && engine.reclaim().await.is_err());
        let text = shown();
        for line in [
            "etcd_mvcc_db_open_read_transactions 0",
            "orlop_engine_reclaims_failed_total 1",
            "orlop_engine_reads_failed_total{reason=\"closed\"} 1",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is missing in\n{text}");
        }
    }
}
