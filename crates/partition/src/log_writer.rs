//! The owner's pen on a partition's log: one record at a time, each in the next slot, each with a known outcome.

use std::sync::Arc;
use std::time::Duration;

use base::{Clock, PlantedBug, is_planted};
use bytes::Bytes;
use engine::{Batch, BatchClass, CommitError, Engine, ReadError, Write};
use layout::log::{Body, Epoch, Incarnation, LogRecord, PartitionId, Slot};
use layout::{Damaged, KeySpace};
use model::Revision;
use tracing::warn;

use crate::group_commit::{GroupCommit, Verdict};
use crate::open::World;
use crate::records::reclaimed_in;

/// A batch that the engine certainly did not take is offered again this often before its clients hear of it:
/// kube-apiserver does not retry a transaction, so a hiccup would reach a user.
const OFFERS_MAX: u32 = 6;
/// A refusal is slow when it comes so long after the first offer: longer than all pauses together.
const SLOW_REFUSAL_TIME_MIN: Duration = Duration::from_secs(1);
/// After a slow one a batch of so many bytes is not offered again. It may just be too much for the engine, and all that has a higher
/// revision waits: on TiKV six offers take a minute.
const HUGE_BATCH_BYTES: usize = 4 << 20;
/// The pause before the second offer; it doubles with each one. Together about 0.6 s.
const PAUSE_FIRST: Duration = Duration::from_millis(20);
/// The longest pause while an outcome is being cleared up.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// How often the planted bug skips a slot: once in so many.
const PLANTED_EVERY: u64 = 7;

/// Why a record is not in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AppendError {
    /// It certainly is not and never will be.
    Refused(String),
    /// It certainly is not: there is no space.
    NoSpace(String),
    /// Someone else owns the partition. It certainly is not.
    Deposed(String),
    /// It certainly is not: the engine was closed, or has closed itself, before; or the outcome of an earlier record is unknown.
    Closed(String),
    /// The engine closed before the outcome was known, or the slot does not tell it. The log takes nothing more from this pen.
    Unknown(String),
}

pub(crate) struct LogWriter {
    engine: Arc<dyn Engine>,
    groups: Option<Arc<GroupCommit>>,
    clock: Arc<dyn Clock>,
    space: KeySpace,
    partition: PartitionId,
    epoch: Epoch,
    owner: Incarnation,
    next: Slot,
    /// The partition's revision with the newest slot.
    revision: Revision,
    batches: u64,
    /// Why nobody here knows what the next slot holds.
    unknown: Option<String>,
}

/// Where and as whom a [`LogWriter`] writes.
pub(crate) struct Pen {
    pub(crate) partition: PartitionId,
    pub(crate) epoch: Epoch,
    pub(crate) owner: Incarnation,
    /// The newest slot of the log.
    pub(crate) last: Slot,
    /// The partition's revision with it.
    pub(crate) revision: Revision,
}

/// What the slot says that a record was to take.
enum Occupant {
    Nobody,
    /// The record itself.
    Ours,
    /// A filler of ours, after which the record can never appear.
    OurFiller,
    Other(LogRecord),
    /// Nothing any more: the slot was trimmed, so that others have written far beyond it.
    Trimmed,
}

impl LogWriter {
    pub(crate) fn new(
        world: &World,
        groups: Option<Arc<GroupCommit>>,
        space: KeySpace,
        pen: Pen,
    ) -> LogWriter {
        let Pen { partition, epoch, owner, last, revision } = pen;
        let (engine, clock, next) = (world.engine.clone(), world.clock.clone(), last.next());
        LogWriter {
            engine,
            groups,
            clock,
            space,
            partition,
            epoch,
            owner,
            next,
            revision,
            batches: 0,
            unknown: None,
        }
    }

    /// Fails once an append has ended as [`AppendError::Unknown`]: the state in memory may lack that batch. Its sequencer has ended, but
    /// another one holds this log in its turn until the process has drained.
    pub(crate) fn check_known(&self) -> Result<(), String> {
        self.unknown.clone().map_or(Ok(()), Err)
    }

    /// See [`Engine::prepare`]. Not while a record is on its way, as that borrows the pen (R15).
    pub(crate) fn prepare(&self) {
        self.engine.prepare(self.next_key());
    }

    /// The key of the next slot.
    pub(crate) fn next_key(&self) -> Bytes {
        self.space.log_key(self.partition, self.next)
    }

    /// Writes the next slot together with what `writes` makes (the same each time), atomically and durably;
    /// `revision` is the partition's with it.
    ///
    /// Returns when the outcome is certain: while the engine says "maybe", nothing else can be written here.
    pub(crate) async fn append(
        &mut self,
        revision: Revision,
        body: Body,
        class: BatchClass,
        writes: impl Fn() -> Vec<Write>,
    ) -> Result<Slot, AppendError> {
        self.append_batch(revision, body, || Batch { writes: writes(), class, ..Batch::new() }).await
    }

    /// As [`LogWriter::append`]. A [`Batch::time_max`] is for all offers together.
    pub(crate) async fn append_batch(
        &mut self,
        revision: Revision,
        body: Body,
        records: impl Fn() -> Batch,
    ) -> Result<Slot, AppendError> {
        let slot = self.next;
        append_to_all(&mut [self], vec![body], revision, records).await.map(|()| slot)
    }

    /// Offers a batch to the engine until its outcome is certain. `slots` are the records that it inserts, this log's
    /// first. With `groups` it may share a commit.
    async fn offer(
        &mut self,
        slots: &[(Bytes, Bytes)],
        batch: u64,
        records: impl Fn() -> Batch,
        groups: Option<Arc<GroupCommit>>,
    ) -> Result<(), AppendError> {
        // Made anew for each offer: a second one is rare, and a copy at hand would cost every batch.
        let offer = || with_slots(records(), slots);
        let (mut pause, begun) = (PAUSE_FIRST, self.now());
        for offers_left in (0..OFFERS_MAX).rev() {
            let mut offered = offer();
            let deadline = offered.time_max.map(|time_max| begun + time_max);
            offered.time_max = deadline.map(|deadline| deadline.saturating_sub(self.now()));
            let (bytes, is_impatient) = (offered.bytes(), offered.is_impatient);
            let outcome = match &groups {
                None => self.engine.commit(offered).await,
                // What was refused is not to take others with it again.
                Some(groups) if offers_left + 1 < OFFERS_MAX => groups.commit_now(offered).await,
                Some(groups) => match groups.commit(offered).await {
                    Verdict::Outcome(outcome) => outcome,
                    Verdict::GroupRefused => continue,
                },
            };
            match outcome {
                Ok(()) => return Ok(()),
                Err(CommitError::NoSpace(reason)) => return Err(AppendError::NoSpace(reason)),
                Err(CommitError::Closed(reason)) => return Err(AppendError::Closed(reason)),
                Err(CommitError::Unavailable(reason)) => {
                    let is_slow = self.now() >= begun + SLOW_REFUSAL_TIME_MIN;
                    if is_slow {
                        // Its clients may have timed out, and then nobody else says why.
                        let partition = self.partition.0;
                        warn!(partition, bytes, error = reason, "the engine has refused a batch");
                    }
                    if offers_left == 0
                        || deadline.is_some_and(|deadline| self.now() + pause >= deadline)
                        || (is_slow && bytes >= HUGE_BATCH_BYTES)
                        || (is_impatient && offer().needs(&self.engine.unavailable()))
                    {
                        return Err(AppendError::Refused(reason));
                    }
                    self.pause(&mut pause).await;
                }
                Err(CommitError::Undetermined(reason)) => return self.clear_up(batch, reason).await,
                Err(CommitError::Conflict { key }) => {
                    let reason = format!("{} is taken", key.escape_ascii());
                    return self.clear_up(batch, reason).await;
                }
            }
        }
        Err(AppendError::Refused("the engine refused every offer".to_owned()))
    }

    /// The time by the clock that its pauses go by.
    pub(crate) fn now(&self) -> Duration {
        self.clock.now()
    }

    /// The partition whose log this is.
    pub(crate) fn partition(&self) -> PartitionId {
        self.partition
    }

    /// The newest slot, and the partition's revision with it.
    pub(crate) fn end(&self) -> (Slot, Revision) {
        (Slot(self.next.0 - 1), self.revision)
    }

    /// Finds out what became of `batch`: reads its slot, and takes the slot with a filler if nobody has it, after
    /// which the batch can never appear. When it is there, the slot is still to be passed.
    async fn clear_up(&mut self, batch: u64, why: String) -> Result<(), AppendError> {
        warn!(
            partition = self.partition.0,
            slot = self.next.0,
            error = why,
            "clearing up the outcome of a batch"
        );
        let mut pause = PAUSE_FIRST;
        loop {
            match self.occupant(batch).await {
                Ok(Occupant::Ours) => return Ok(()),
                Ok(Occupant::OurFiller) => {
                    self.advance(self.revision);
                    return Err(AppendError::Refused(why));
                }
                Ok(Occupant::Trimmed) => {
                    let reason = format!(
                        "slot {} of partition {} was trimmed by another owner",
                        self.next.0, self.partition.0
                    );
                    return Err(AppendError::Unknown(reason));
                }
                Ok(Occupant::Other(record)) => {
                    let reason = format!(
                        "slot {} of partition {} was taken by {:032x} in epoch {}",
                        self.next.0, self.partition.0, record.owner.0, record.epoch.0
                    );
                    return Err(AppendError::Deposed(reason));
                }
                Ok(Occupant::Nobody) if is_planted(PlantedBug::NoFiller) => {
                    return Err(AppendError::Refused(why));
                }
                Ok(Occupant::Nobody) => {
                    if self.fill().await? {
                        return Err(AppendError::Refused(why));
                    }
                }
                Err(ReadError::Closed(reason) | ReadError::Corrupt(reason)) => {
                    return Err(AppendError::Unknown(reason));
                }
                Err(ReadError::Unavailable(_)) => {}
            }
            self.pause(&mut pause).await;
        }
    }

    /// Tries to take the next slot with a filler. `false` when that is unclear or someone was first: the next look
    /// tells.
    async fn fill(&mut self) -> Result<bool, AppendError> {
        let filler = self.next_batch();
        let (key, record) = self.record(filler, self.revision, Body::Filler);
        let batch =
            Batch { writes: vec![Write::Insert(key, record)], class: BatchClass::Urgent, ..Batch::new() };
        match self.engine.commit(batch).await {
            Ok(()) => {
                self.advance(self.revision);
                Ok(true)
            }
            Err(CommitError::Closed(reason)) => Err(AppendError::Unknown(reason)),
            Err(_) => Ok(false),
        }
    }

    /// Who holds the next slot, where `batch` was to be.
    async fn occupant(&self, batch: u64) -> Result<Occupant, ReadError> {
        let corrupt = |error: Damaged| ReadError::Corrupt(error.to_string());
        let snapshot = self.engine.snapshot().await?;
        let key = self.next_key();
        let Some(value) = snapshot.get(&key).await? else {
            let record = snapshot.get(&self.space.reclaimed_key(self.partition)).await?;
            let trimmed = reclaimed_in(record, &self.space, self.partition).map_err(corrupt)?.trimmed_through;
            return Ok(if self.next <= trimmed { Occupant::Trimmed } else { Occupant::Nobody });
        };
        let record = self.space.decode_log(&key, &value).map_err(corrupt)?;
        // In another epoch it was written by another task, which this process has taken the partition over from, or for.
        Ok(match record.owner == self.owner && record.epoch == self.epoch {
            true if record.batch == batch => Occupant::Ours,
            // Nothing else of ours was offered for this slot.
            true => Occupant::OurFiller,
            false => Occupant::Other(record),
        })
    }

    fn record(&self, batch: u64, revision: Revision, body: Body) -> (Bytes, Bytes) {
        let key = self.next_key();
        let record = LogRecord { epoch: self.epoch, owner: self.owner, batch, revision, body };
        let value = self.space.encode_log(&key, &record);
        (key, value)
    }

    fn next_batch(&mut self) -> u64 {
        self.batches += 1;
        self.batches
    }

    fn advance(&mut self, revision: Revision) {
        self.revision = revision;
        let slot = self.next;
        self.next = slot.next();
        if is_planted(PlantedBug::SkippedSlot) && slot.0.is_multiple_of(PLANTED_EVERY) {
            self.next = self.next.next();
        }
    }

    async fn pause(&self, pause: &mut Duration) {
        self.clock.sleep(*pause).await;
        *pause = (*pause * 2).min(PAUSE_MAX);
    }
}

/// A batch that also inserts these slots, in its first places: an engine may treat the first record as the one that decides.
fn with_slots(mut batch: Batch, slots: &[(Bytes, Bytes)]) -> Batch {
    let take = if is_planted(PlantedBug::SlotOverwritten) { Write::Put } else { Write::Insert };
    for (place, (key, record)) in slots.iter().enumerate() {
        batch.writes.push(take(key.clone(), record.clone()));
        let last = batch.writes.len() - 1;
        batch.writes.swap(place, last);
    }
    batch
}

/// Writes the next slot of each of these logs, which one process holds, with one body each, together with what `records`
/// makes: all or nothing. As [`LogWriter::append`] otherwise.
///
/// The slots stand and fall together, so that the first of them tells what became of all: a filler there keeps the others
/// free.
pub(crate) async fn append_to_all(
    logs: &mut [&mut LogWriter],
    bodies: Vec<Body>,
    revision: Revision,
    records: impl Fn() -> Batch,
) -> Result<(), AppendError> {
    // Heartbeats and splits wait for nobody, and nobody with revisions is to wait for them.
    let is_of_clients = bodies.iter().all(|body| matches!(body, Body::Changes(_)));
    let (mut slots, mut batches) = (Vec::with_capacity(logs.len()), Vec::with_capacity(logs.len()));
    for (log, body) in logs.iter_mut().zip(bodies) {
        log.check_known().map_err(AppendError::Closed)?;
        let batch = log.next_batch();
        slots.push(log.record(batch, revision, body));
        batches.push(batch);
    }
    let committed = match logs.first_mut().zip(batches.first()) {
        Some((first, &batch)) => {
            let groups = first.groups.clone().filter(|_| is_of_clients);
            first.offer(&slots, batch, records, groups).await
        }
        // Only a slot proves anything. A leader has the log of each partition that it has made, before that is known.
        None => Err(AppendError::Deposed("another process has split the partitions".to_owned())),
    };
    match &committed {
        Ok(()) => logs.iter_mut().for_each(|log| log.advance(revision)),
        Err(AppendError::Unknown(reason)) => {
            logs.iter_mut().for_each(|log| log.unknown = Some(reason.clone()))
        }
        Err(_) => {}
    }
    committed
}
