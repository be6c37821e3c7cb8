//! Tests of the engine as a whole, through the contract.

mod basics;
mod conformance;
mod damage;
mod faults;
mod model;
mod power;
mod read_only;
mod reserve;
mod verify;

use std::sync::Arc;

use base::SeededRandom;
use bytes::Bytes;
use engine::{Batch, CommitError, Direction, Engine, KeySpan, Scan, Snapshot};
use tokio::sync::oneshot;

use crate::fs::sim::SimFs;
use crate::log::{Log, LogParts};
use crate::queue::{Commit, Request};
use crate::recover::recover;
use crate::shared::Shared;
use crate::state::State;
use crate::writer::Writer;
use crate::{Config, EmbeddedEngine, OpenError, Siblings};

const KIB: usize = 1024;

/// Small segments, so that a test fills several.
fn small() -> Config {
    let mut config = Config::new("data");
    config.segment_bytes = 16 << 10;
    config.reserve_bytes = 24 << 10;
    config.random = Arc::new(SeededRandom::new(1));
    // Of the keys of the random histories.
    config.siblings = Siblings::new("/some/prefix/1".into(), "/some/prefix/large/".into()).unwrap();
    config
}

pub(crate) fn open(fs: &SimFs) -> Result<EmbeddedEngine, OpenError> {
    EmbeddedEngine::open_on(small(), Arc::new(fs.clone()))
}

pub(crate) fn put(key: &str, value: impl Into<Bytes>) -> Batch {
    let mut batch = Batch::new();
    batch.put(key.to_owned(), value);
    batch
}

fn delete(key: &str) -> Batch {
    let mut batch = Batch { class: engine::BatchClass::Reclaim, ..Batch::default() };
    batch.delete(key.to_owned());
    batch
}

/// A writer on this directory, without an upkeep thread: what it does depends on nobody's time.
pub(crate) fn writer_alone(fs: &SimFs) -> (Arc<Shared>, Writer) {
    let config = small();
    let recovered = recover(fs, &config).unwrap();
    let parts = LogParts {
        fs: Arc::new(fs.clone()),
        clock: config.clock.clone(),
        random: config.random.clone(),
        segment_bytes: config.segment_bytes,
    };
    let log = Log::new(parts, recovered.active, recovered.next_seq);
    let state = State::new(recovered.index, recovered.segments, recovered.next_seq - 1);
    let shared = Arc::new(Shared::new(config, Arc::new(fs.clone()), state, recovered.reserve));
    (shared.clone(), Writer::new(shared, log))
}

/// What a writer answers to these, until it is closed.
fn answers<const N: usize>(
    shared: &Shared,
    writer: Writer,
    batches: [Batch; N],
) -> [Result<(), CommitError>; N] {
    let answered = batches.map(|batch| {
        let (answer, answered) = oneshot::channel();
        assert!(shared.queue.push(Request::Commit(Commit { batch, answer, _room: None })).is_ok());
        answered
    });
    assert!(shared.queue.push(Request::Close).is_ok());
    writer.run();
    answered.map(|mut answered| answered.try_recv().unwrap())
}

/// Everything that a snapshot shows.
async fn records(snapshot: &dyn Snapshot) -> Vec<(Bytes, Bytes)> {
    let mut span = Some(KeySpan { start: Bytes::new(), end: None });
    let mut records = Vec::new();
    while let Some(rest) = span {
        let scan = Scan {
            span: rest,
            direction: Direction::Forward,
            records_max: 7,
            bytes_max: 1 << 20,
            values: true,
        };
        let page = snapshot.scan(&scan).await.unwrap();
        records.extend(page.records);
        span = page.next;
    }
    records
}

/// Everything that an engine shows now.
async fn dump(engine: &EmbeddedEngine) -> Vec<(Bytes, Bytes)> {
    records(engine.snapshot().await.unwrap().as_ref()).await
}
