//! What the processes of the model know, and have on its way.

use std::fmt;

use super::Budget;
use super::log::{End, KEYS, Lease, Logs, PARTITIONS, deleted_by};
use super::numbering::Numbering;
use crate::protocol::clients::{Clients, Fate};
use crate::protocol::set::Set;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct State {
    pub(super) logs: Logs,
    /// In the order of their terms.
    pub(super) leaders: [Option<Leader>; 3],
    /// One for each tenure that is not over.
    pub(super) owners: [Option<Owner>; 2],
    pub(super) clients: Clients,
    /// For each key the highest revision at which a transaction that changed nothing has told of it.
    pub(super) looked: [u8; KEYS],
    pub(super) budget: Budget,
}

/// A process that has taken the system partition over, whoever has done so since.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Leader {
    pub(super) phase: Phase,
    pub(super) system: End,
    /// How many partitions it knows.
    pub(super) count: u8,
    pub(super) pens: [End; PARTITIONS],
    pub(super) holds: [Hold; PARTITIONS],
    /// Each at the first partition that it holds.
    pub(super) batches: [Option<Batch>; PARTITIONS],
    /// The changes that it knows to be durable.
    pub(super) index: Set,
    pub(super) numbering: Numbering,
    pub(super) lease: Lease,
    /// It has written that the lease is being revoked, and not heard of that yet.
    pub(super) is_marking: bool,
    /// The numbers that were open when it began to delete the lease's keys, and still are.
    pub(super) earlier: Set,
}

/// A leader's life, in its order.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Phase {
    TakesOver,
    Leads,
    /// It stops, and begins no more calls.
    Refuses,
    /// It still led after that, and this was the newest revision.
    Confirms(u8),
    HandedOver,
}

/// Where a leader believes a partition to be. `slot` is the last one that it was told of, `number` what the owner has.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Hold {
    Here,
    Lent {
        owner: u8,
        slot: u8,
        number: Option<u8>,
    },
    /// The takeover is durable, the log is still to be read.
    TakenBack {
        slot: u8,
        number: u8,
    },
    /// A later leader has it. The process is about to end, and its other tasks run until then.
    Lost,
}

/// One tenure at a process that does not lead, with what is on the line.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Owner {
    pub(super) partition: u8,
    /// The keys that it takes for the partition's.
    pub(super) keys: Set,
    pub(super) pen: End,
    /// The changes of these keys that it knows for certain: its replica may have more.
    pub(super) index: Set,
    pub(super) stage: Stage,
    /// Its sequencer has ended with `AppendError::Deposed`: it asks no more.
    pub(super) is_deposed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Stage {
    Assigned,
    Idle,
    /// The leader has heard it, and has still to give a number.
    Asks(Command, Grant),
    Granted(Command, Grant),
    Commits(Batch),
    /// What became of its number is on the line.
    Tells {
        number: u8,
        changes: Set,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Grant {
    pub(super) number: Option<u8>,
    /// What who only looks is told.
    pub(super) newest: u8,
    pub(super) is_attachable: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Command {
    Write(u8),
    Look(u8),
    /// Delete the partition's keys that hang on the lease.
    Detach,
    Split,
}

/// An engine batch whose writer does not know the outcome.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Batch {
    pub(super) command: Command,
    pub(super) revision: u8,
    pub(super) changes: Set,
    /// The changes of the keys that it touches on which it was evaluated.
    pub(super) saw: Set,
    /// It inserts the slot behind each.
    pub(super) pens: [Option<End>; PARTITIONS],
    pub(super) is_applied: bool,
}

pub(super) fn small(number: usize) -> u8 {
    u8::try_from(number).expect("there are few of them")
}

impl State {
    pub(super) fn all_leaders(&self) -> impl Iterator<Item = (usize, &Leader)> {
        self.leaders.iter().enumerate().filter_map(|(who, leader)| Some((who, leader.as_ref()?)))
    }

    pub(super) fn leader(&self, who: usize) -> &Leader {
        self.leaders[who].as_ref().expect("only who was elected takes steps")
    }

    pub(super) fn leader_mut(&mut self, who: usize) -> &mut Leader {
        self.leaders[who].as_mut().expect("only who was elected takes steps")
    }

    pub(super) fn owner_mut(&mut self, who: usize) -> &mut Owner {
        self.owners[who].as_mut().expect("only a tenure that is not over takes steps")
    }

    /// `Leadership::confirm`.
    pub(super) fn is_confirmed(&self, who: usize) -> bool {
        self.leader(who).system.epoch == self.logs.system.epoch
    }

    /// The highest revision that a replica can show.
    pub(super) fn published(&self) -> u8 {
        self.all_leaders().map(|(_, leader)| leader.numbering.published).fold(self.logs.named, u8::max)
    }

    /// Whether some leader has lent a partition to this owner, and not taken it back.
    pub(super) fn is_listened_to(&self, who: usize) -> bool {
        self.lender_of(who).is_some()
    }

    /// The leader that listens to this owner.
    pub(super) fn lender_of(&self, who: usize) -> Option<usize> {
        let is_lent = |hold: &Hold| matches!(*hold, Hold::Lent { owner, .. } if usize::from(owner) == who);
        self.all_leaders().find_map(|(lender, leader)| leader.holds.iter().any(is_lent).then_some(lender))
    }

    /// The write among these changes whose client waits.
    pub(super) fn awaited(&self, changes: Set) -> Option<usize> {
        let mut writes = changes.iter().filter(|&change| deleted_by(change).is_none());
        writes.find(|&write| self.clients.writes[write].fate == Fate::Invoked)
    }
}

impl Leader {
    pub(super) fn elected(system: End, count: u8) -> Self {
        Self {
            phase: Phase::TakesOver,
            system,
            count,
            pens: Default::default(),
            holds: [Hold::Here; PARTITIONS],
            batches: [None; PARTITIONS],
            index: Set::default(),
            numbering: Numbering::default(),
            lease: Lease::NotGranted,
            is_marking: false,
            earlier: Set::default(),
        }
    }

    /// Whether one of its own batches holds the log.
    pub(super) fn is_writing(&self, partition: usize) -> bool {
        self.batches[partition].is_some()
            || self.batches.iter().flatten().any(|b| b.pens[partition].is_some())
    }

    /// Whether `SharedLog::hold` would not wait.
    pub(super) fn is_free(&self, partition: usize) -> bool {
        self.holds[partition] == Hold::Here && !self.is_writing(partition)
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Write(write) => write!(f, "w{write}"),
            Self::Look(read) => write!(f, "r{read}"),
            Self::Detach => write!(f, "the deletion of the lease's keys"),
            Self::Split => write!(f, "the split"),
        }
    }
}
