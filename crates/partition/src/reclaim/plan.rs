//! What some slots of a log have freed, in the batches that delete it: the objects in the order of their keys, then the slots.

use base::{GivingWay, PlantedBug, is_planted};
use bytes::Bytes;
use layout::KeySpace;
use layout::log::{Body, LogRecord, PartitionId, Slot};
use model::{Change, ChangeKind, Revision};

use super::{DELETES_PER_BATCH_MAX, RECLAIMING_AT_ONCE_MAX};

/// One batch gives back what so many batches of clients have freed: so reclaiming is that much faster than they were.
const SLOTS_PER_BATCH: usize = 8;
/// Less than a millisecond's worth, of which a plan takes tens (ADR 0036).
const COMPARISONS_PER_TURN: usize = 1 << 13;
/// To make the keys of what a change has freed takes about as long as so many.
const COMPARISONS_PER_CHANGE: usize = 8;

/// How many records a batch should delete of what these slots have freed, in a store of so many partitions: the engine's
/// `background_records`, unless it takes more to stay ahead of the clients. That goes by the changes in their batches then, or `now` where
/// these are fewer: a burst is over by the time that it is compacted.
pub(super) fn deletes_per_batch(
    slots: &[(Slot, LogRecord)],
    now: Option<usize>,
    partitions: usize,
    background_records: usize,
) -> usize {
    let changes = |(_, record): &(Slot, LogRecord)| match &record.body {
        Body::Changes(changes) => changes.len(),
        _ => 0,
    };
    let then = slots.iter().map(changes).sum::<usize>().div_ceil(slots.len().max(1));
    // By and large each change frees one record, and the slot is one.
    let of_a_slot = 1 + now.map_or(then, |now| now.min(then));
    // All are written at once, and reclaimed in turns.
    let turns = partitions.div_ceil(RECLAIMING_AT_ONCE_MAX);
    (of_a_slot * SLOTS_PER_BATCH * turns).max(background_records).min(DELETES_PER_BATCH_MAX)
}

/// See the module.
#[derive(Default)]
pub(super) struct Plan {
    /// Each to be durable before the next one is begun: a key's versions go in the order in which they were replaced.
    pub(super) parts: Vec<Part>,
    /// The last slot, if all were below the horizon. What it has replaced goes; it stays itself, and the position before it: it may
    /// be the newest of the log, or lie right before a takeover.
    pub(super) freed: Option<Slot>,
    /// The last slot that it is of.
    pub(super) last: Option<Slot>,
    deletes_per_batch: usize,
}

/// Where a plan was given up. All that it deletes before that is gone.
pub(super) struct Interrupted {
    /// Of the plan.
    pub(super) last: Option<Slot>,
    /// Of the part that has failed.
    pub(super) first_delete: Bytes,
}

/// One batch.
#[derive(Default)]
pub(super) struct Part {
    pub(super) deletes: Vec<Bytes>,
    /// With it everything in this slot and those before it is dealt with.
    pub(super) through: Option<Slot>,
}

impl Plan {
    /// Of `slots`, in order, up to the first that is not below `horizon`. `freed` is that of the plan before.
    pub(super) fn of(
        (space, partition): (&KeySpace, PartitionId),
        slots: &[(Slot, LogRecord)],
        horizon: Revision,
        freed: Option<Slot>,
        deletes_per_batch: usize,
    ) -> Plan {
        let mut plan = Plan { deletes_per_batch, ..Plan::default() };
        let below = slots.iter().take_while(|(_, record)| record.revision < horizon);
        let mut changes = Vec::new();
        for (slot, record) in below.clone() {
            if let Body::Changes(of_slot) = &record.body
                && Some(*slot) != freed
            {
                changes.extend(
                    of_slot
                        .iter()
                        .filter(|change| !change.previous.is_none() || change.kind == ChangeKind::Delete),
                );
            }
        }
        // TiKV takes two entries of a Raft log for each region that a batch touches. Stable: the changes of a key keep their order.
        let mut giving_way = GivingWay::every(COMPARISONS_PER_TURN);
        changes.sort_by(|one, other| {
            giving_way.after(1);
            one.key.as_slice().cmp(other.key.as_slice())
        });
        for change in changes {
            plan.free(space, change);
            giving_way.after(COMPARISONS_PER_CHANGE);
        }
        let mut next_bodies = slots.iter().skip(1).map(|(_, next)| &next.body);
        for (slot, record) in below {
            plan.last = Some(*slot);
            let Some(next_body) = next_bodies.next() else {
                plan.freed = Some(*slot);
                break;
            };
            // A filler stays too: behind it, the batch whose place it took may still be on its way. And both have the revision of the slot
            // before them, so a new leader could not tell that they are missing (ADR 0051).
            let stays = matches!(record.body, Body::Takeover | Body::Filler) || *next_body == Body::Takeover;
            let stays = stays && !is_planted(PlantedBug::FencesTrimmed);
            plan.add((!stays).then(|| space.log_key(partition, *slot)), Some(*slot));
        }
        if is_planted(PlantedBug::ReclaimsOutOfOrder) {
            plan.parts.reverse();
        }
        plan
    }

    /// Leaves out what is done: of a hundred batches a busy TiKV may always refuse one. Only where it ends with the same slot, as further
    /// ones have keys in between. Its batches may have another size.
    pub(super) fn resume(&mut self, Interrupted { last, first_delete }: &Interrupted) {
        if self.last == *last
            && let Some(failed) = self.parts.iter().position(|part| part.deletes.contains(first_delete))
        {
            self.parts.drain(..failed);
        }
    }

    fn free(&mut self, space: &KeySpace, Change { revision, key, kind, previous }: &Change) {
        let object = |revision: &Revision| space.object_key(key.as_slice(), *revision);
        let replaced = (!previous.is_none()).then(|| object(previous));
        let tombstone = (*kind == ChangeKind::Delete).then(|| object(revision));
        self.add(replaced.into_iter().chain(tombstone), None);
    }

    /// Adds what has to be in one batch.
    fn add(&mut self, deletes: impl IntoIterator<Item = Bytes>, through: Option<Slot>) {
        let open = self.parts.pop_if(|last| last.deletes.len() < self.deletes_per_batch);
        let mut part = open.unwrap_or_default();
        part.deletes.extend(deletes);
        part.through = through.or(part.through);
        self.parts.push(part);
    }
}

#[cfg(test)]
mod tests {
    use layout::log::{Epoch, Incarnation};
    use model::Key;

    use super::*;

    fn key(number: u64) -> Key {
        Key::new(format!("k{number:03}")).unwrap()
    }

    fn slots_that_delete(keys: u64) -> [(Slot, LogRecord); 3] {
        [1, 2, 3].map(|slot| {
            let revision = Revision::new(10 * slot as i64);
            let deletion = |number| Change {
                revision,
                key: key(number),
                kind: ChangeKind::Delete,
                previous: revision.previous(),
            };
            let body = Body::Changes((0..keys).rev().map(deletion).collect());
            (Slot(slot), LogRecord { epoch: Epoch(1), owner: Incarnation(1), batch: slot, revision, body })
        })
    }

    #[test]
    fn batches_are_as_small_as_the_engine_likes_them_unless_clients_would_get_ahead() {
        let largest = |(keys, partitions, liked)| {
            let slots = slots_that_delete(keys);
            let (space, size) =
                (KeySpace::new("p").unwrap(), deletes_per_batch(&slots, None, partitions, liked));
            let many = slots_that_delete(400);
            Plan::of((&space, PartitionId(1)), &many, Revision::new(30), None, size).parts[0].deletes.len()
        };
        assert_eq!([(1, 9, 128), (39, 9, 128), (400, 9, 128)].map(largest), [128, 320, 1024]);
        assert_eq!(largest((1, 512, 128)), 512, "each has one turn in 32");
        assert_eq!(largest((1, 1, usize::MAX)), 1024);
    }

    #[test]
    fn they_are_small_after_a_burst_and_not_before_one() {
        let size = |(then, now)| deletes_per_batch(&slots_that_delete(then), Some(now), 1, 128);
        assert_eq!([(400, 1), (400, 39), (400, 400), (1, 400)].map(size), [128, 320, 1024, 128]);
    }

    #[test]
    fn objects_go_by_their_keys_the_older_ones_first_and_the_position_last() {
        const KEYS: u64 = 400;
        let (space, partition) = (KeySpace::new("p").unwrap(), PartitionId(1));
        let slots = slots_that_delete(KEYS);
        let Plan { parts, .. } = Plan::of((&space, partition), &slots, Revision::new(30), None, 1024);
        let versions =
            |number| [9, 10, 19, 20].map(|at| space.object_key(key(number).as_slice(), Revision::new(at)));
        let wanted =
            (0..KEYS).flat_map(versions).chain([1, 2].map(|slot| space.log_key(partition, Slot(slot))));
        assert!(parts.iter().flat_map(|part| part.deletes.clone()).eq(wanted));
        assert_eq!(Vec::from_iter(parts.iter().map(|part| part.through)), [None, Some(Slot(2))]);

        let first_delete = &parts[1].deletes[0];
        for (last, parts_left) in [(2, 1), (1, 2)] {
            let mut plan = Plan::of((&space, partition), &slots, Revision::new(30), None, 1024);
            plan.resume(&Interrupted { last: Some(Slot(last)), first_delete: first_delete.clone() });
            assert_eq!(plan.parts.len(), parts_left, "after a plan through slot {last}");
        }
        let mut smaller = Plan::of((&space, partition), &slots, Revision::new(30), None, 300);
        smaller.resume(&Interrupted { last: Some(Slot(2)), first_delete: first_delete.clone() });
        assert!(smaller.parts.len() == 3 && smaller.parts[0].deletes.contains(first_delete));
    }
}
