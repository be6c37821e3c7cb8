//! Going through a store that is served, again and again, in parts that are small enough to hold up nothing.
//!
//! Between two parts anything can be written, compacted and split. So a part compares only what one snapshot shows, and
//! takes from the one before it nothing but what never changes: a slot of a log that was read.

use bytes::Bytes;
use engine::{Direction, KeySpan, ReadError, Snapshot};
use layout::KeySpace;
use layout::log::{PartitionId, Slot};
use model::{KeyRange, Revision};

use crate::finding::{Finding, Observer, Phase};
use crate::log::{Last, UserLogs};
use crate::meta::Positions;
use crate::objects::{ObjectPlace, ObjectsPart};
use crate::pages::{BYTES_PER_PAGE, Pages};
use crate::{CheckFailure, Checking, Report};

/// A walk through a store, and how far it is.
#[derive(Clone, Debug, Default)]
pub struct Scrub {
    next: Part,
}

/// What comes next, in this order.
#[derive(Clone, Debug, Default)]
enum Part {
    /// Facts about the store, leases, alarms and their log: at once, as they say something about one another.
    #[default]
    System,
    /// The log of a partition of user keys.
    Log(LogPlace),
    /// Objects and index, from here on.
    Objects(ObjectsPlace),
}

#[derive(Clone, Debug, Default)]
struct ObjectsPlace {
    /// None before the first one.
    start: Option<ObjectPlace>,
    /// Of a key with more versions than a part takes, the newest record when that showed: it may be written faster than it is read.
    through: Option<Bytes>,
    /// The last record when the first one was read: keys that ascend may come faster than they are read, too.
    last: Option<Bytes>,
}

#[derive(Clone, Copy, Debug)]
struct LogPlace {
    partition: PartitionId,
    /// The slot that was read last, if any was.
    last: Option<Last>,
    /// The newest slot when the log was begun: with those that come meanwhile it might never end.
    through: Option<Slot>,
}

impl LogPlace {
    fn of(partition: PartitionId) -> LogPlace {
        LogPlace { partition, last: None, through: None }
    }
}

/// What one part has shown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Scrubbed {
    /// What was read, of each kind, and how much of it is wrong. The revisions are not told.
    pub report: Report,
    /// Bytes of keys and values that were read.
    pub bytes: u64,
    /// Whether that was the last part: the next one is the first again.
    pub ends_pass: bool,
}

impl Scrub {
    /// Checks the next part of the store that `snapshot` shows, some `bytes_max` bytes, and tells `observer` what is wrong.
    /// Take a new snapshot for each part. After an error the same part comes again.
    pub async fn part(
        &mut self,
        snapshot: &dyn Snapshot,
        space: &KeySpace,
        observer: &mut dyn Observer,
        bytes_max: u64,
    ) -> Result<Scrubbed, CheckFailure> {
        let mut checking = Checking::new(snapshot, space, observer);
        checking.bytes_per_page = usize::try_from(bytes_max).unwrap_or(usize::MAX).min(BYTES_PER_PAGE);
        let next = match self.next.clone() {
            Part::System => checking.system().await?,
            Part::Log(place) => checking.log_part(place, bytes_max).await?,
            Part::Objects(place) => checking.objects_part(place, bytes_max).await?,
        };
        let ends_pass = next.is_none();
        self.next = next.unwrap_or_default();
        Ok(Scrubbed { report: checking.report, bytes: checking.read_bytes, ends_pass })
    }
}

impl Checking<'_> {
    async fn system(&mut self) -> Result<Option<Part>, CheckFailure> {
        let positions = self.meta().await?;
        self.refuse_strangers(&positions)?;
        self.system_state().await?;
        self.system_log(&positions).await?;
        self.unknown().await?;
        Ok(Some(Part::Log(LogPlace::of(PartitionId::FIRST))))
    }

    async fn log_part(&mut self, place: LogPlace, bytes_max: u64) -> Result<Option<Part>, CheckFailure> {
        let LogPlace { partition, mut last, through } = place;
        // Compactions and splits may have come since the last part. What is wrong with these was told by the first.
        let positions = Checking::new(self.snapshot, self.space, &mut Silent).meta().await?;
        let through = match through {
            Some(through) => Some(through),
            None => self.newest_slot(partition).await?,
        };
        let Some(through) = through else {
            self.empty_log(partition);
            return Ok(Some(behind(partition, &positions)));
        };
        let from = last.map_or(Slot(0), |last| last.slot.next());
        let mut pages = Pages::of(self.space.log_span(partition, from), Phase::Log);
        while let Some((key, value)) = pages.next(self).await? {
            last = match self.user_slot(partition, &positions, last, (&key, value)) {
                Ok((read, _)) => Some(read),
                Err(unreadable) => unreadable,
            };
            if last.is_some_and(|last| last.slot >= through && !last.is_in_doubt()) {
                break;
            }
            if self.read_bytes >= bytes_max && pages.is_read() {
                return Ok(Some(Part::Log(LogPlace { partition, last, through: Some(through) })));
            }
        }
        self.no_stray(partition, last);
        Ok(Some(behind(partition, &positions)))
    }

    async fn objects_part(
        &mut self,
        place: ObjectsPlace,
        bytes_max: u64,
    ) -> Result<Option<Part>, CheckFailure> {
        let ObjectsPlace { mut start, through, last } = place;
        let last = match last {
            None => self.last_record(&KeyRange::all()).await?,
            last => last,
        };
        if let (Some(start), Some(through)) = (&mut start, &through)
            && start.record > *through
            && let Some(newest) = self.last_record(&KeyRange::single(&start.key)).await?
        {
            start.record = newest;
        }
        let key = start.as_ref().map(|start| start.key.clone());
        let compacted = self.compacted().await?;
        let part = ObjectsPart { start, end: None, bytes_max, compacted };
        let objects = self.objects(&UserLogs::default(), part).await?;
        let Some(next) = objects.next.filter(|next| Some(&next.record) <= last.as_ref()) else {
            return Ok(None);
        };
        let through = match through {
            _ if key.as_ref() != Some(&next.key) => None,
            None => self.last_record(&KeyRange::single(&next.key)).await?,
            through => through,
        };
        Ok(Some(Part::Objects(ObjectsPlace { start: Some(next), through, last })))
    }

    /// None also where its record is damaged, which the first part has told.
    async fn compacted(&self) -> Result<Option<Revision>, ReadError> {
        match self.snapshot.get(&self.space.compacted_key()).await {
            Ok(record) => Ok(record.and_then(|record| self.space.decode_compacted(&record).ok())),
            Err(ReadError::Corrupt(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn last_record(&self, range: &KeyRange) -> Result<Option<Bytes>, ReadError> {
        let span = KeySpan::from(self.space.object_span(range));
        Ok(self.snapshot.first(span, Direction::Backward, false).await?.map(|(record, _)| record))
    }

    async fn newest_slot(&self, partition: PartitionId) -> Result<Option<Slot>, ReadError> {
        let span = KeySpan::from(self.space.log_span(partition, Slot(0)));
        let newest = self.snapshot.first(span, Direction::Backward, false).await?;
        let slot_of = |key: &Bytes| self.space.decode_log_key(key).ok().map(|(_, slot)| slot);
        Ok(newest.map(|(key, _)| slot_of(&key).unwrap_or(Slot(u64::MAX))))
    }
}

/// What comes behind the log of a partition.
fn behind(partition: PartitionId, positions: &Positions) -> Part {
    let next = positions.map.ids().find(|id| *id > partition);
    next.map_or(Part::Objects(ObjectsPlace::default()), |next| Part::Log(LogPlace::of(next)))
}

/// Nobody is told.
struct Silent;

impl Observer for Silent {
    fn found(&mut self, _: &Finding) {}
}
