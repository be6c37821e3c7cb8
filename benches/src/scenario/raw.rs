//! What a write costs below Orlop: files, its engine by itself, and plain transactions on TiKV. All of it is done by this
//! process, so the load generator's CPU time is what it costs, with making the records: that has rows of its own.

use std::cell::Cell;
use std::fs::File;
use std::future::ready;
use std::hint::black_box;
use std::io::{Seek, Write};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use engine::{Batch, Engine};
use engine_embedded::{Config, EmbeddedEngine, Siblings};
use tikv_client::transaction::HeartbeatOption;
use tikv_client::{CheckLevel, TransactionClient, TransactionOptions};

use super::Stage;
use crate::connection::Error;
use crate::drive::{Pace, Turn, drive};
use crate::requests::{self, PODS};
use crate::system::System;

/// Objects in a batch of the row's name.
const BATCHES: [usize; 2] = [1, 128];
/// On TiKV so many transactions are under way at a time, with so many objects each: what 300 clients of 12 partitions give.
const TXNS: usize = 12;
const TXN_OBJECTS: usize = 25;

/// All rows.
pub(super) const ROWS: [&str; 7] = [
    "raw/records-1",
    "raw/records-128",
    "raw/append-1",
    "raw/append-128",
    "raw/engine-1",
    "raw/engine-128",
    "raw/tikv",
];

pub(super) async fn play(stage: &mut Stage<'_>, value_bytes: usize) -> Result<(), Error> {
    let records = Records { value: requests::value(value_bytes), next: Cell::new(0) };
    match stage.running.system {
        System::Floor(0) => below_one_process(stage, Rc::new(records)).await,
        System::Tikv(1) => transactions(stage, Rc::new(records)).await,
        _ => Ok(()),
    }
}

/// What Orlop writes to create objects, about: of each its value under a key of its own and an entry of the index, and of all
/// together one of the log.
struct Records {
    value: Bytes,
    next: Cell<u64>,
}

/// The bytes of an entry of the index, and what the log says of each object beside its key.
const INDEX_BYTES: usize = 24;
const LOG_BYTES: usize = 32;

impl Records {
    fn of(&self, objects: usize) -> Vec<(Bytes, Bytes)> {
        let first = self.next.replace(self.next.get() + objects as u64);
        let mut records = Vec::with_capacity(2 * objects + 1);
        let mut logged = Vec::new();
        for number in (first..).take(objects) {
            let key = PODS.key(number);
            logged.extend_from_slice(&key);
            logged.extend_from_slice(&[0; LOG_BYTES]);
            let under = |kind: &[u8], revision: &[u8]| Bytes::from([kind, &key, revision].concat());
            records.push((
                under(b"o", &number.to_be_bytes()),
                Bytes::from([&key, self.value.as_ref()].concat()),
            ));
            records.push((under(b"i", &[]), Bytes::from_static(&[0; INDEX_BYTES])));
        }
        records.push((Bytes::from(format!("l{first:020}")), logged.into()));
        records
    }
}

async fn below_one_process(stage: &mut Stage<'_>, records: Rc<Records>) -> Result<(), Error> {
    let (link, time) = (stage.link.clone(), stage.scale.phase);
    let dir = stage.running.dir().join("raw");
    std::fs::create_dir_all(&dir)?;
    for objects in BATCHES {
        let row = format!("raw/records-{objects}");
        if stage.wants(&row) {
            let records = records.clone();
            let operation = move |_: Turn| {
                black_box(records.of(objects));
                ready(Ok(Some(objects as u64)))
            };
            stage.measure(&row, drive(&link, Pace::full(1, time), operation)).await?;
        }
        let row = format!("raw/append-{objects}");
        if stage.wants(&row) {
            let path = dir.join("appended");
            let file = Rc::new(sized_file(&path, if objects == 1 { time } else { Duration::ZERO })?);
            let records = records.clone();
            let operation = move |_: Turn| {
                let (file, records) = (file.clone(), records.clone());
                async move { append(&file, &records.of(objects)).map(|()| Some(objects as u64)) }
            };
            stage.measure(&row, drive(&link, Pace::full(1, time), operation)).await?;
            std::fs::remove_file(path)?;
        }
        let row = format!("raw/engine-{objects}");
        if stage.wants(&row) {
            let siblings = Siblings::new("i".into(), "o".into()).ok_or("the prefixes are out of order")?;
            let config = Config { siblings, ..Config::new(dir.join(format!("engine-{objects}"))) };
            let engine = Rc::new(EmbeddedEngine::open(config)?);
            let (records, committing) = (records.clone(), engine.clone());
            let operation = move |_: Turn| {
                let (engine, records) = (committing.clone(), records.clone());
                async move {
                    let mut batch = Batch::new();
                    records.of(objects).into_iter().for_each(|(key, value)| batch.put(key, value));
                    engine.commit(batch).await?;
                    Ok(Some(objects as u64))
                }
            };
            stage.measure(&row, drive(&link, Pace::full(1, time), operation)).await?;
            engine.close().await;
        }
    }
    Ok(())
}

/// A file that has its size already, as a segment of the engine, and zeros for `small_for` of small appends, as the engine writes
/// ahead of those: an fsync over space that is only allocated also has to record that this is written now.
fn sized_file(path: &Path, small_for: Duration) -> Result<File, Error> {
    const BYTES: u64 = 4 << 30;
    /// For a second: some 25,000 fsyncs.
    const ZEROS_BYTES: f64 = (32 << 20) as f64;
    let mut file = File::create(path)?;
    rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, BYTES)?;
    // Page by page: a larger piece would be one in the system's cache too, and be written whole by each fsync.
    let page = [0; 4096];
    for _ in 0..BYTES.min((small_for.as_secs_f64() * ZEROS_BYTES) as u64) / page.len() as u64 {
        file.write_all(&page)?;
    }
    file.rewind()?;
    file.sync_all()?;
    Ok(file)
}

fn append(mut file: &File, records: &[(Bytes, Bytes)]) -> Result<(), Error> {
    let parts = records.iter().flat_map(|(key, value)| [key.as_ref(), value.as_ref()]);
    file.write_all(&parts.collect::<Vec<_>>().concat())?;
    Ok(file.sync_data()?)
}

async fn transactions(stage: &mut Stage<'_>, records: Rc<Records>) -> Result<(), Error> {
    let row = "raw/tikv";
    if !stage.wants(row) {
        return Ok(());
    }
    let client = Rc::new(TransactionClient::new(vec![stage.running.tikv_server().await?]).await?);
    let operation = move |_: Turn| {
        let (client, records) = (client.clone(), records.clone());
        async move {
            // The library commits the primary key by itself: one call more than the engine makes within a region (ADR 0028).
            let options = TransactionOptions::new_optimistic()
                .drop_check(CheckLevel::None)
                .heartbeat_option(HeartbeatOption::NoHeartbeat);
            let mut txn = client.begin_with_options(options).await?;
            for (key, value) in records.of(TXN_OBJECTS) {
                txn.put(key.to_vec(), value.to_vec()).await?;
            }
            txn.commit().await?;
            Ok(Some(TXN_OBJECTS as u64))
        }
    };
    let (link, pace) = (stage.link.clone(), Pace::full(TXNS, stage.scale.phase));
    stage.measure(row, drive(&link, pace, operation)).await?;
    Ok(())
}
