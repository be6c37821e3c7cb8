//! The log as it lies in an engine, for people and tests that look at a store which nobody serves.

use std::ops::RangeInclusive;

use bytes::Bytes;
use engine::{Scan, Snapshot};
use layout::KeySpace;
use layout::log::{Body, LogRecord, PartitionId, Slot};
use layout::map::PartitionMap;
use layout::meta::{FORMAT, UNFINISHED};
use layout::object::{Object, value_of};
use model::{Change, ChangeKind, Revision};
use thiserror::Error;

use crate::error::ReadFailure;
use crate::records::{compacted_of, identity_of, missing_slot, newest_slot, partition_map, reclaimed_of};

/// One page holds at most this many slots.
const SLOTS_PER_PAGE_MAX: usize = 256;
/// And about this many bytes of log records.
const BYTES_PER_PAGE: usize = 1 << 20;

/// Why a log could not be read. Reading changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum LogFailure {
    /// There is no store under this prefix.
    #[error("there is no store under the key prefix {prefix:?}")]
    Absent {
        /// The prefix that was looked under.
        prefix: String,
    },
    /// It was written by a newer version.
    #[error(
        "the store has format {found}, and this version of orlop reads up to format {FORMAT}: use a newer orlop"
    )]
    NewerFormat {
        /// The format that it has.
        found: u32,
    },
    /// It is the beginning of an import.
    #[error("an import was begun here and not finished: there is no log yet")]
    Unfinished,
    /// It could not be read, or is damaged: the text names the record.
    #[error(transparent)]
    Read(#[from] ReadFailure),
}

/// What a store says about itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogHead {
    /// The cluster's random name.
    pub cluster_id: u64,
    /// The revision of the newest change, or [`Revision::FIRST`].
    pub revision: Revision,
    /// The revision that was compacted through last; what is below it may be gone.
    pub compacted: Option<Revision>,
}

/// The next thing in a partition's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogItem {
    /// A slot and what it holds.
    Slot(Slot, LogRecord),
    /// These slots were removed, as their changes lay below a compaction.
    Gone(RangeInclusive<u64>),
}

/// Some of a log, in the order of its slots.
#[derive(Clone, Debug)]
pub struct LogPage {
    /// What is there.
    pub items: Vec<LogItem>,
    /// Where the next page begins; `None` at the end of the log.
    pub next: Option<Slot>,
}

/// The value that a change left behind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    /// The change deleted its key.
    Deleted,
    /// The value of the put.
    Value(Bytes),
    /// There was one, and a compaction freed it.
    Reclaimed,
}

/// Reads the log in a snapshot from front to back.
///
/// Every record is checked. A slot that is missing without a compaction to explain it is damage, and so is a value.
pub struct LogReader {
    pub(crate) snapshot: Box<dyn Snapshot>,
    pub(crate) space: KeySpace,
    map: PartitionMap,
    head: LogHead,
}

impl LogReader {
    /// Looks at the store that `snapshot` shows under the prefix of `space`.
    pub async fn open(snapshot: Box<dyn Snapshot>, space: KeySpace) -> Result<LogReader, LogFailure> {
        let Some(identity) = identity_of(snapshot.as_ref(), &space).await? else {
            return Err(LogFailure::Absent { prefix: space.prefix().to_owned() });
        };
        if identity.format == UNFINISHED {
            return Err(LogFailure::Unfinished);
        }
        if identity.format > FORMAT {
            return Err(LogFailure::NewerFormat { found: identity.format });
        }
        let compacted = compacted_of(snapshot.as_ref(), &space).await?;
        let map = partition_map(snapshot.as_ref(), &space).await?;
        let mut revision = Revision::FIRST;
        for partition in map.ids() {
            let newest = newest_slot(snapshot.as_ref(), &space, partition).await?;
            let (_, newest) = newest.ok_or_else(|| missing_slot(partition, Slot(1)))?;
            revision = revision.max(newest.revision);
        }
        let head = LogHead { cluster_id: identity.cluster_id, revision, compacted };
        Ok(LogReader { snapshot, space, map, head })
    }

    /// The partitions of the user keys.
    pub fn partitions(&self) -> &PartitionMap {
        &self.map
    }

    /// What the store says about itself.
    pub fn head(&self) -> LogHead {
        self.head
    }

    /// The slots of a partition from `first` on: the next page's worth.
    pub async fn page(&self, partition: PartitionId, first: Slot) -> Result<LogPage, ReadFailure> {
        let span = self.space.log_span(partition, first);
        let scan = Scan::forward(span, SLOTS_PER_PAGE_MAX, BYTES_PER_PAGE);
        let page = self.snapshot.scan(&scan).await?;
        let mut items = Vec::with_capacity(page.records.len());
        let mut expected = first;
        for (key, value) in &page.records {
            let (_, slot) = self.space.decode_log_key(key)?;
            let record = self.space.decode_log(key, value)?;
            if slot != expected {
                let gone = expected.0..=slot.0.saturating_sub(1);
                self.explain_gap(partition, &gone, &record).await?;
                items.push(LogItem::Gone(gone));
            }
            expected = slot.next();
            items.push(LogItem::Slot(slot, record));
        }
        Ok(LogPage { items, next: page.next.map(|_| expected) })
    }

    /// Whether a compaction can have removed slots that are missing before `record`.
    async fn explain_gap(
        &self,
        partition: PartitionId,
        gone: &RangeInclusive<u64>,
        record: &LogRecord,
    ) -> Result<(), ReadFailure> {
        let trimmed = reclaimed_of(self.snapshot.as_ref(), &self.space, partition).await?;
        // The position may be behind after a step that came late. All that goes lies below C*, though.
        // One of several logs has only some of the revisions, so that its gap may end anywhere behind the slot before it.
        let last = match self.map.count() {
            1 => None,
            _ => self.revision_in(partition, Slot(gone.start().saturating_sub(1))).await?,
        };
        let below = Some(last.unwrap_or_else(|| before(record))) < self.head.compacted;
        if *gone.end() <= trimmed.trimmed_through.0 || (partition != PartitionId::SYSTEM && below) {
            return Ok(());
        }
        Err(missing_slot(partition, Slot(*gone.start())))
    }

    async fn revision_in(&self, partition: PartitionId, slot: Slot) -> Result<Option<Revision>, ReadFailure> {
        let key = self.space.log_key(partition, slot);
        let Some(value) = self.snapshot.get(&key).await? else { return Ok(None) };
        Ok(Some(self.space.decode_log(&key, &value)?.revision))
    }

    /// What each change of one slot left behind, in their order.
    pub async fn contents(&self, changes: &[Change]) -> Result<Vec<Content>, ReadFailure> {
        let object_key = |change: &Change| self.space.object_key(change.key.as_slice(), change.revision);
        let keys: Vec<Bytes> = changes.iter().map(object_key).collect();
        let records = self.snapshot.get_many(&keys).await?;
        let mut contents = Vec::with_capacity(changes.len());
        for ((change, key), record) in changes.iter().zip(&keys).zip(records) {
            contents.push(self.content(change, key, record)?);
        }
        Ok(contents)
    }

    fn content(&self, change: &Change, key: &Bytes, record: Option<Bytes>) -> Result<Content, ReadFailure> {
        let object = record.map(|record| self.space.decode_object(key, &record)).transpose()?;
        let corrupt = |what: &str| {
            let key = key.escape_ascii();
            Err(ReadFailure::Corrupt(format!("the object record {key} {what}")))
        };
        match (change.kind, object) {
            (ChangeKind::Put(_), Some(Object::Put(key_value))) => match value_of(&key_value) {
                Ok(value) => Ok(Content::Value(value)),
                Err(reason) => corrupt(&format!("is damaged: {reason}")),
            },
            (ChangeKind::Put(_), Some(Object::Tombstone)) => corrupt("should hold a value"),
            (ChangeKind::Put(_), None) => match self.head.compacted {
                Some(compacted) if change.revision < compacted => Ok(Content::Reclaimed),
                _ => corrupt("is missing"),
            },
            (ChangeKind::Delete, _) => Ok(Content::Deleted),
        }
    }
}

/// The revision of the partition before a slot.
fn before(record: &LogRecord) -> Revision {
    match &record.body {
        Body::Changes(changes) => changes.first().map_or(record.revision, |first| first.revision.previous()),
        Body::Takeover | Body::Released | Body::Filler | Body::System(_) => record.revision,
    }
}
