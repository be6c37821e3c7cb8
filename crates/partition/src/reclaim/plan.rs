//! What some slots of a log have freed, in the batches that delete it.

use base::{PlantedBug, is_planted};
use bytes::Bytes;
use layout::KeySpace;
use layout::log::{Body, LogRecord, PartitionId, Slot};
use model::{Change, ChangeKind, Revision};

use super::DELETES_PER_BATCH_MAX;

/// See the module.
#[derive(Default)]
pub(super) struct Plan {
    /// Each to be durable before the next one is begun: a key's versions go in the order in which they were replaced.
    pub(super) parts: Vec<Part>,
    /// The last slot, if all were below the horizon. What it has replaced goes; it stays itself, and the position before it: it may
    /// be the newest of the log, or lie right before a takeover.
    pub(super) freed: Option<Slot>,
}

/// One batch. It may begin and end within a slot, as one transaction can have deleted any number of keys.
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
    ) -> Plan {
        let mut plan = Plan::default();
        let mut next_bodies = slots.iter().skip(1).map(|(_, next)| &next.body);
        for (slot, record) in slots.iter().take_while(|(_, record)| record.revision < horizon) {
            if let Body::Changes(changes) = &record.body
                && Some(*slot) != freed
            {
                changes.iter().for_each(|change| plan.free(space, change));
            }
            let Some(next_body) = next_bodies.next() else {
                plan.freed = Some(*slot);
                break;
            };
            // A filler stays too: behind it, the batch whose place it took may still be on its way.
            let stays = matches!(record.body, Body::Takeover | Body::Filler) || *next_body == Body::Takeover;
            let stays = stays && !is_planted(PlantedBug::FencesTrimmed);
            plan.add((!stays).then(|| space.log_key(partition, *slot)), Some(*slot));
        }
        if is_planted(PlantedBug::ReclaimsOutOfOrder) {
            plan.parts.reverse();
        }
        plan
    }

    fn free(&mut self, space: &KeySpace, Change { revision, key, kind, previous }: &Change) {
        let object = |revision: &Revision| space.object_key(key.as_slice(), *revision);
        let replaced = (!previous.is_none()).then(|| object(previous));
        let tombstone = (*kind == ChangeKind::Delete).then(|| object(revision));
        if replaced.is_some() || tombstone.is_some() {
            self.add(replaced.into_iter().chain(tombstone), None);
        }
    }

    /// Adds what has to be in one batch.
    fn add(&mut self, deletes: impl IntoIterator<Item = Bytes>, through: Option<Slot>) {
        let open = self.parts.pop_if(|last| last.deletes.len() < DELETES_PER_BATCH_MAX);
        let mut part = open.unwrap_or_default();
        part.deletes.extend(deletes);
        part.through = through.or(part.through);
        self.parts.push(part);
    }
}
