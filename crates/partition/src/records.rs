//! Single records of a store, read from a snapshot and decoded: what the store is, and how far its logs reach.

use bytes::Bytes;
use engine::{Direction, KeySpan, Snapshot};
use layout::log::{LogRecord, PartitionId, Slot};
use layout::map::PartitionMap;
use layout::meta::{Identity, Reclaimed};
use layout::{Damaged, KeySpace, Span};
use model::Revision;

use crate::error::ReadFailure;

/// Which store this is; `None` where none was founded.
pub(crate) async fn identity_of(
    snapshot: &dyn Snapshot,
    space: &KeySpace,
) -> Result<Option<Identity>, ReadFailure> {
    let record = snapshot.get(&space.identity_key()).await?;
    Ok(record.map(|record| space.decode_identity(&record)).transpose()?)
}

/// The compacted revision; `None` before the first compaction.
pub(crate) async fn compacted_of(
    snapshot: &dyn Snapshot,
    space: &KeySpace,
) -> Result<Option<Revision>, ReadFailure> {
    let record = snapshot.get(&space.compacted_key()).await?;
    Ok(record.map(|record| space.decode_compacted(&record)).transpose()?)
}

/// The partitions of the user keys; there is no record of them where the keys are not split.
pub(crate) async fn partition_map(
    snapshot: &dyn Snapshot,
    space: &KeySpace,
) -> Result<PartitionMap, ReadFailure> {
    match snapshot.get(&space.partitions_key()).await? {
        Some(record) => Ok(space.decode_partitions(&record)?),
        None => Ok(PartitionMap::default()),
    }
}

/// How far a partition's log is reclaimed.
pub(crate) async fn reclaimed_of(
    snapshot: &dyn Snapshot,
    space: &KeySpace,
    partition: PartitionId,
) -> Result<Reclaimed, ReadFailure> {
    Ok(reclaimed_in(snapshot.get(&space.reclaimed_key(partition)).await?, space, partition)?)
}

/// The same from its record, of which there is none until something is reclaimed.
pub(crate) fn reclaimed_in(
    record: Option<Bytes>,
    space: &KeySpace,
    partition: PartitionId,
) -> Result<Reclaimed, Damaged> {
    record.map_or(Ok(Reclaimed::default()), |record| space.decode_reclaimed(partition, &record))
}

/// The newest slot of a partition's log, and what it holds.
pub(crate) async fn newest_slot(
    snapshot: &dyn Snapshot,
    space: &KeySpace,
    partition: PartitionId,
) -> Result<Option<(Slot, LogRecord)>, ReadFailure> {
    newest_slot_from(snapshot, space, (partition, Slot(0))).await
}

/// As [`newest_slot`], for who knows that the log has reached `known`. Each slot leaves a deleted lock in TiKV, and until these are
/// compacted away a backward scan passes over all of them in its range, whatever its limit (tikv/tikv#11485).
pub(crate) async fn newest_slot_from(
    snapshot: &dyn Snapshot,
    space: &KeySpace,
    (partition, known): (PartitionId, Slot),
) -> Result<Option<(Slot, LogRecord)>, ReadFailure> {
    one_slot(snapshot, space, space.log_span(partition, known), Direction::Backward).await
}

/// The first slot of `span` in this direction, and what it holds.
pub(crate) async fn one_slot(
    snapshot: &dyn Snapshot,
    space: &KeySpace,
    span: Span,
    direction: Direction,
) -> Result<Option<(Slot, LogRecord)>, ReadFailure> {
    let span = KeySpan::from(span);
    let Some((key, value)) = snapshot.first(span, direction, true).await? else { return Ok(None) };
    let (_, slot) = space.decode_log_key(&key)?;
    Ok(Some((slot, space.decode_log(&key, &value)?)))
}

pub(crate) fn missing_slot(partition: PartitionId, slot: Slot) -> ReadFailure {
    ReadFailure::Corrupt(format!("slot {} of partition {} is missing", slot.0, partition.0))
}

pub(crate) fn empty_log(partition: PartitionId) -> ReadFailure {
    ReadFailure::Corrupt(format!("the log of partition {} is empty", partition.0))
}
