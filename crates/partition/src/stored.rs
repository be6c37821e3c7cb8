//! The newest state as it lies in an engine, for who takes it elsewhere while nobody serves it.

use bytes::Bytes;
use engine::{Direction, Scan, Snapshot};
use layout::KeySpace;
use layout::log::{Body, Epoch, Incarnation, PartitionId, Slot};
use layout::system::{LeaseRecord, SystemRecord};
use model::{ChangeKind, Key, KeyRange, LeaseId, Revision};

use crate::error::ReadFailure;
use crate::log_reader::{LogFailure, LogHead, LogReader};
use crate::reader::{Facts, put_in};
use crate::records::{empty_log, newest_slot};

/// One page holds at most this many records.
const STORED_RECORDS_PER_PAGE_MAX: usize = 2048;
/// And about this many bytes of them.
const BYTES_PER_PAGE: usize = 4 << 20;

/// Reads the newest state in a snapshot: what a server that starts on it would serve.
///
/// Every record that is read is checked. Nothing is changed, and nothing kept in memory.
pub struct StoredState {
    log: LogReader,
    term: u64,
    is_given_up: bool,
}

impl StoredState {
    /// Looks at the store that `snapshot` shows under the prefix of `space`.
    pub async fn open(snapshot: Box<dyn Snapshot>, space: KeySpace) -> Result<StoredState, LogFailure> {
        let log = LogReader::open(snapshot, space).await?;
        let system = newest_slot(log.snapshot.as_ref(), &log.space, PartitionId::SYSTEM).await?;
        let (_, record) = system.ok_or_else(|| empty_log(PartitionId::SYSTEM))?;
        let is_given_up = match record.body {
            _ if record.epoch == Epoch(0) => true,
            Body::Released => all_last_written_by(&log, record.owner).await?,
            _ => false,
        };
        Ok(StoredState { log, term: record.epoch.0, is_given_up })
    }

    /// What the store says about itself.
    pub fn head(&self) -> LogHead {
        self.log.head()
    }

    /// How often the store has changed hands; 0 before the first server.
    pub fn term(&self) -> u64 {
        self.term
    }

    /// Whether the snapshot shows every change below the newest revision, and no other one can follow. With one partition
    /// it always does. With several, servers write them side by side: until the leader has given the store up, and has
    /// taken back whatever it had lent, a change of a lower revision that will be acknowledged may be on its way.
    pub fn is_whole(&self) -> bool {
        self.log.partitions().count() == 1 || self.is_given_up
    }

    /// All leases, in the order of their ids.
    pub async fn leases(&self) -> Result<Vec<(LeaseId, LeaseRecord)>, ReadFailure> {
        let span = self.log.space.system_span();
        let mut leases = Vec::new();
        let mut pages = page_of(span, Direction::Forward).pages();
        while let Some(page) = pages.next(self.log.snapshot.as_ref()).await? {
            for (key, value) in &page {
                if let SystemRecord::Lease(lease, record) = self.log.space.decode_system(key, value)? {
                    leases.push((lease, record));
                }
            }
        }
        leases.sort_unstable_by_key(|(lease, _)| *lease);
        Ok(leases)
    }

    /// The first keys of `range` with all that is known of them but their values, and what is left of the range.
    pub async fn facts(&self, range: &KeyRange) -> Result<Facts, ReadFailure> {
        let span = self.log.space.index_span_of(range);
        let page = self.log.snapshot.scan(&page_of(span, Direction::Forward)).await?;
        let decoded = page.records.iter().map(|(key, value)| self.log.space.decode_index(key, value));
        let keys = decoded.collect::<Result<Vec<_>, _>>()?;
        let rest = match (page.next, keys.last()) {
            (Some(_), Some((last, _))) => range.rest_after(last),
            _ => None,
        };
        Ok(Facts { keys, rest })
    }

    /// The keys that the newest revision deleted.
    pub async fn deleted(&self) -> Result<Vec<Key>, ReadFailure> {
        let mut deleted = Vec::new();
        for partition in self.log.partitions().ids() {
            deleted.extend(self.deleted_in(partition, self.head().revision).await?);
        }
        Ok(deleted)
    }

    /// Those of one partition. All changes of a revision in it are in one slot; slots without changes may lie behind it.
    async fn deleted_in(&self, partition: PartitionId, revision: Revision) -> Result<Vec<Key>, ReadFailure> {
        let span = self.log.space.log_span(partition, Slot(0));
        // One by one: for a page that does not fill, TiKV passes over all slots that were trimmed.
        let mut pages = Scan { records_max: 1, ..page_of(span, Direction::Backward) }.pages();
        while let Some(page) = pages.next(self.log.snapshot.as_ref()).await? {
            for (key, value) in &page {
                let record = self.log.space.decode_log(key, value)?;
                if record.revision < revision {
                    return Ok(Vec::new());
                }
                if let Body::Changes(changes) = record.body {
                    let deletes = changes
                        .into_iter()
                        .filter(|change| change.revision == revision && change.kind == ChangeKind::Delete);
                    return Ok(deletes.map(|change| change.key).collect());
                }
            }
        }
        Ok(Vec::new())
    }

    /// The encoded `KeyValue`s of versions of the newest state, each named by its key and revision, in their order. The
    /// caller bounds their number and the size of their values.
    pub async fn versions(&self, versions: &[(Bytes, Revision)]) -> Result<Vec<Bytes>, ReadFailure> {
        let keys = versions.iter().map(|(key, revision)| self.log.space.object_key(key, *revision));
        let keys: Vec<Bytes> = keys.collect();
        let records = self.log.snapshot.get_many(&keys).await?;
        let put = |(key, record): (&Bytes, Option<Bytes>)| match record {
            Some(record) => put_in(&self.log.space, key, &record),
            None => Err(ReadFailure::Corrupt(format!("the object record {} is missing", key.escape_ascii()))),
        };
        keys.iter().zip(records).map(put).collect()
    }
}

/// Whether every log of user keys ends with a record of `leader`, which has given the store up. One that it has lent and not
/// taken back ends with a record of the owner. That one may not have noticed yet, and a batch of it still arrive, with
/// revisions that it was given. Who has no record there yet has no revisions either, and gets none any more.
async fn all_last_written_by(log: &LogReader, leader: Incarnation) -> Result<bool, LogFailure> {
    for partition in log.partitions().ids() {
        let newest = newest_slot(log.snapshot.as_ref(), &log.space, partition).await?;
        let (_, record) = newest.ok_or_else(|| empty_log(partition))?;
        if record.owner != leader {
            return Ok(false);
        }
    }
    Ok(true)
}

fn page_of(span: layout::Span, direction: Direction) -> Scan {
    Scan { direction, ..Scan::forward(span, STORED_RECORDS_PER_PAGE_MAX, BYTES_PER_PAGE) }
}
