//! The engine contract: an ordered, transactional byte store behind one small trait, and everything that holds
//! for each engine alike (the conformance suite, the fault wrapper, the memory engine as the reference).
//!
//! Nothing above the contract may know which engine it runs on, and nothing in this crate may know what the bytes
//! mean: record formats live in `layout`.
//!
//! What every engine guarantees:
//! - a committed batch is durable as a whole before [`Engine::commit`] returns, whatever crashes afterwards;
//! - a [`Snapshot`] shows durable batches only, whole, and never changes;
//! - batches of one caller that commits them one after another become visible in that order;
//! - the outcome of a commit is told apart as [`CommitError`] says: nothing that may have happened is ever
//!   reported as not having happened;
//! - a read whose future is kept but not polled, as that of a stream whose client takes nothing, holds up nobody else.

mod batch;
pub mod conformance;
mod error;
pub mod fault;
mod memory;
mod scan;
mod seed;
mod unavailable;

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

pub use batch::{Batch, BatchClass, Write};
pub use error::{CommitError, ReadError};
pub use memory::MemoryEngine;
pub use scan::{Direction, KeySpan, Pages, Scan, ScanPage, successor};
pub use unavailable::UnavailableSpans;

/// An ordered, transactional byte store. Shared by everything that reads or writes.
#[async_trait]
pub trait Engine: Send + Sync + 'static {
    /// A consistent view of all batches that are durable now, at least those acknowledged before the call.
    ///
    /// A view pins what it shows: nothing that is replaced meanwhile gives its space back. One that is not read for half a minute
    /// may fail from then on.
    async fn snapshot(&self) -> Result<Box<dyn Snapshot>, ReadError>;

    /// The values of `keys`, in their order, each as of a moment of its own. For records that never change, of which a snapshot
    /// shows no more and costs more than they do. The caller bounds the number of keys and the size of their values.
    ///
    /// One that is absent was so between the call and its end. One that is found may have been deleted a moment
    /// before the call; not by a batch that this engine has acknowledged, or that one of its snapshots has shown.
    ///
    /// The values may share memory with one another, of up to twice their size: who keeps a few of many for long copies them.
    async fn get_many(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, ReadError> {
        self.snapshot().await?.get_many(keys).await
    }

    /// As [`Engine::get_many`], for what no write waits for and any number of clients may want at once: gets and lists. The records have about so
    /// many `bytes`. An engine may have such reads wait for one another, so that they leave room for all else; but for none whose caller
    /// does not poll it. From `overdue_at` on, by the process's clock, it then lets those go first that are not overdue.
    async fn get_in_turn(
        &self,
        keys: &[Bytes],
        bytes: usize,
        overdue_at: Duration,
    ) -> Result<Vec<Option<Bytes>>, ReadError> {
        let _ = (bytes, overdue_at);
        self.get_many(keys).await
    }

    /// As [`Engine::get_many`], for what a batch waits for, and all else with it: fails as soon as a key is found to be
    /// [unavailable](Engine::unavailable).
    async fn get_impatiently(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, ReadError> {
        self.get_many(keys).await
    }

    /// Applies `batch` atomically and durably.
    ///
    /// Cancel-safety: when the future is dropped, the batch may be applied or not, as after
    /// [`CommitError::Undetermined`].
    async fn commit(&self, batch: Batch) -> Result<(), CommitError>;

    /// Says that a batch is about to come whose first insert has this key, so that the engine can begin with what does not depend on
    /// its records. For who waits for something else meanwhile. It changes no outcome, and the batch need not come. Never waits.
    fn prepare(&self, first_insert: Bytes) {
        let _ = first_insert;
    }

    /// At most `pieces - 1` keys that cut the range into parts of about equal size: hints for parallel scans.
    async fn split_points(&self, range: KeySpan, pieces: usize) -> Result<Vec<Bytes>, ReadError>;

    /// The time by the clock that all processes on this engine share: it never goes back, and whoever asks later, in any
    /// process, is not told less. Leases among processes go by it, so that no machine's clock is trusted.
    ///
    /// An engine that one process has for itself needs none and answers `Unavailable`.
    async fn time(&self) -> Result<Duration, ReadError> {
        Err(ReadError::Unavailable("this engine has no clock that processes share".to_owned()))
    }

    /// Ends what others have under way in `spans`, in no order: when it returns, each batch that had left
    /// a lock there is applied as a whole or never will be, and nobody waits for it any more. A batch whose owner is
    /// alive may so fail, for certain. One that writes there only later is not held up.
    ///
    /// For who takes over from a process that may have died. Engines without locks have nothing to do.
    async fn settle(&self, spans: &[KeySpan]) -> Result<(), ReadError> {
        let _ = spans;
        Ok(())
    }

    /// Reads on in the files that the engine keeps on this machine, from `at` on, and compares about `bytes_max` bytes with
    /// their checksums. That finds damage also where no read comes by, because the record is in memory, or is not needed
    /// any more: the next start may need it.
    ///
    /// For who looks for damage before somebody meets it. Engines without files of their own have nothing to do.
    async fn verify(&self, at: FilePlace, bytes_max: usize) -> Result<Verified, ReadError> {
        let _ = (at, bytes_max);
        Ok(Verified::default())
    }

    /// One round trip that costs the other end next to nothing, and is the same for all processes: so they can compare their networks.
    /// Bounded in time. An engine that is on one machine answers at once.
    async fn ping(&self) -> Result<(), ReadError> {
        Ok(())
    }

    /// Keys in the places at which something was last tried in vain for its whole time, unless they were taken before. To read
    /// them costs next to nothing, in any process, and shows whether that one reaches these places. Cheap: no I/O.
    ///
    /// An engine that is on one machine has none.
    fn take_unreached(&self) -> Vec<Bytes> {
        Vec::new()
    }

    /// Whether `keys` can be read from here at present. It asks also for those that are [unavailable](Engine::unavailable), which other
    /// reads may wait for: that can be out of date.
    async fn probe(&self, keys: &[Bytes]) -> Result<(), ReadError> {
        self.snapshot().await?.get_many(keys).await.map(drop)
    }

    /// Where this process knows that no commit gets through at present, though others may. It finds that out with a batch that
    /// [is impatient](Batch::is_impatient), or [such a read](Engine::get_impatiently), and finds out by itself when it is over. Advice:
    /// no outcome depends on it. Cheap: no I/O.
    ///
    /// An engine that is on one machine has none.
    fn unavailable(&self) -> UnavailableSpans {
        UnavailableSpans::default()
    }

    /// What the engine takes; the same for as long as it lives. Cheap: no I/O.
    fn limits(&self) -> Limits {
        Limits::NONE
    }

    /// What the engine occupies now. Cheap: no I/O.
    fn usage(&self) -> Usage;

    /// Gives back what space it can, without stopping reads or writes. Returns when it is done for now.
    async fn reclaim(&self) -> Result<(), ReadError>;

    /// Stops the engine: everything acknowledged is durable, later calls answer `Closed`.
    async fn close(&self);
}

/// A consistent, unchanging view of an engine.
#[async_trait]
pub trait Snapshot: Send + Sync {
    /// The value of `key`, if it exists.
    async fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError>;

    /// The values of `keys`, in their order. The caller bounds the number of keys and the size of their values.
    async fn get_many(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, ReadError>;

    /// The next records of a scan. A page is empty only when nothing is left, and has no `next` then.
    async fn scan(&self, scan: &Scan) -> Result<ScanPage, ReadError>;

    /// The first record of `span` in this direction, if there is one; without its value unless `values` are wanted.
    async fn first(
        &self,
        span: KeySpan,
        direction: Direction,
        values: bool,
    ) -> Result<Option<(Bytes, Bytes)>, ReadError> {
        let scan = Scan { span, direction, records_max: 1, bytes_max: usize::MAX, values };
        Ok(self.scan(&scan).await?.records.pop())
    }

    /// Advice: the caller paces itself by the bytes that it gets, so nothing is to be read that it has not asked for.
    fn forgo_read_around(&mut self) {}
}

/// A place in an engine's files, which the engine has given; the default is their beginning.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FilePlace {
    /// The file's number.
    pub file: u32,
    /// Where in it.
    pub offset: u64,
    /// The number of what stands there.
    pub number: u64,
    /// The newest file when the reading began, once it has: files may come faster than they are read.
    pub last_file: Option<u32>,
}

/// What came of reading a part of an engine's files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verified {
    /// Bytes that were read.
    pub bytes: u64,
    /// What is not as it was written, with the name of the file and the position. The rest of that file was not read.
    pub damage: Option<String>,
    /// Where to go on; `None` behind the last file.
    pub next: Option<FilePlace>,
}

/// What an engine takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The longest key of a record, in bytes. A batch with a longer one may be refused, each time that it is offered.
    pub key_bytes_max: usize,
    /// Bytes of keys and values in a batch. A larger one is taken, but costs more than two of half the size.
    pub batch_bytes_max: usize,
    /// Records in a batch that is in no hurry. A larger one holds up the batches beside it.
    pub background_records: usize,
    /// Bytes of keys and values in a batch that is small. A larger one may wait behind the largest.
    pub small_batch_bytes_max: usize,
}

impl Limits {
    /// Of an engine that has none that anybody meets.
    pub const NONE: Limits = Limits {
        key_bytes_max: usize::MAX,
        batch_bytes_max: usize::MAX,
        background_records: usize::MAX,
        small_batch_bytes_max: usize::MAX,
    };
}

/// What an engine occupies, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Allocated on disk (or in memory, for the memory engine).
    pub total_bytes: u64,
    /// Of these, what live records need.
    pub live_bytes: u64,
    /// The engine has this from others, who take minutes to notice a change and count all as live. Both are 0 until they have said.
    pub is_estimate: bool,
    /// For how much longer than they are needed old versions were still kept behind the last [`Engine::reclaim`], because of others
    /// who use the same storage.
    pub overdue: Duration,
}

impl Usage {
    /// What it comes to if all records are read, and then [the files](Engine::verify) that they are in; `None` where that is not known.
    pub fn bytes_to_check(self) -> Option<u64> {
        (!self.is_estimate).then_some(self.live_bytes + self.total_bytes)
    }
}
