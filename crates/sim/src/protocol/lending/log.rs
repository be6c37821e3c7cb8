//! What the engine holds. Of a log only its end is kept, and of each change where it is.
//!
//! A *change* is a number: that of a write of the script, or [`deletion`] of a key with its lease.

use crate::protocol::set::Set;

pub(super) const KEYS: usize = 2;
pub(super) const PARTITIONS: usize = 2;
/// The changes below this one are writes.
const FIRST_DELETION: usize = 3;
const CHANGES: usize = FIRST_DELETION + KEYS;
/// The epochs of a term begin at a multiple of this.
pub(super) const TERM: u8 = 10;

pub(super) fn deletion(key: usize) -> usize {
    FIRST_DELETION + key
}

/// The key that a change deletes, if it is no write.
pub(super) fn deleted_by(change: usize) -> Option<usize> {
    change.checked_sub(FIRST_DELETION)
}

/// The keys of a partition, by a map with `count` of them.
pub(super) fn range(partition: usize, count: u8) -> Set {
    if count == 1 { Set::of(&[0, 1]) } else { Set::default().with(partition) }
}

/// The partitions of keys, by a map with `count` of them.
pub(super) fn partitions_of(keys: Set, count: u8) -> Set {
    if count == 1 { Set::of(&[0]) } else { keys }
}

/// The newest slot of a log, as it is or as a writer believes: then it is its pen. Slot 0 is that of no log.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct End {
    pub(super) slot: u8,
    pub(super) epoch: u8,
    pub(super) revision: u8,
}

impl End {
    /// With the same writer's next record.
    pub(super) fn behind(self, revision: u8) -> Self {
        Self { slot: self.slot + 1, revision, ..self }
    }

    /// With a takeover.
    pub(super) fn taken_at(self, epoch: u8) -> Self {
        Self { slot: self.slot + 1, epoch, ..self }
    }
}

/// What the system partition says of the lease.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Lease {
    NotGranted,
    Live,
    Revoking,
    Gone,
}

/// Where a change is: all 0 while it is nowhere.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct Written {
    pub(super) revision: u8,
    pub(super) slots: [u8; PARTITIONS],
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Logs {
    pub(super) system: End,
    /// The highest revision that a heartbeat has named.
    pub(super) named: u8,
    pub(super) lease: Lease,
    /// The record of the partitions: how many there are.
    pub(super) count: u8,
    pub(super) ends: [End; PARTITIONS],
    pub(super) changes: [Written; CHANGES],
}

impl Logs {
    pub(super) fn founded(count: u8) -> Self {
        let first = End::default().taken_at(TERM);
        let ends = [first, if count == 1 { End::default() } else { first }];
        Self { system: first, named: 0, lease: Lease::NotGranted, count, ends, changes: Default::default() }
    }

    /// Every change that is durable.
    pub(super) fn all(&self) -> Set {
        self.through(u8::MAX)
    }

    /// The changes at or below a revision.
    pub(super) fn through(&self, revision: u8) -> Set {
        (0..CHANGES).filter(|&change| (1..=revision).contains(&self.changes[change].revision)).collect()
    }

    /// The changes at a revision.
    pub(super) fn at(&self, revision: u8) -> Set {
        self.through(revision).without(self.through(revision - 1))
    }

    /// The changes behind a slot of a log.
    pub(super) fn behind(&self, partition: usize, slot: u8) -> Set {
        (0..CHANGES).filter(|&change| self.changes[change].slots[partition] > slot).collect()
    }
}
