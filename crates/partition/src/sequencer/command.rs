//! What a sequencer is asked to do, what it answers, and what can be told of a command before it is evaluated.

use std::time::Duration;

use base::{PlantedBug, Turn, is_planted};
use layout::system::Alarm;
use model::{Key, LeaseId, Op, PutLease, PutOp, PutValue, Revision, Txn};
use tokio::sync::oneshot;

use crate::error::TxnFailure;
use crate::outcome::{BranchOutcome, Unread};
use crate::traced::{Step, Traced};
use crate::values::Found;

/// Of the length of a key, so much counts as one change more.
const KEY_BYTES_PER_CHANGE: usize = 128;
/// An event beside its value, with a key of Kubernetes.
pub(super) const EVENT_BYTES: usize = 100;

/// What the sequencer is asked to do.
pub(crate) enum Command {
    Txn(Txn, Reply<Answer>),
    /// Delete up to so many of the partition's keys that hang on a lease.
    DeleteAttached(LeaseId, usize, Reply<Detached>),
}

/// Where an answer goes, and the room in the queue that the command takes until then.
pub(crate) struct Reply<T> {
    pub(crate) to: oneshot::Sender<Result<T, TxnFailure>>,
    pub(crate) room: Turn,
    pub(crate) weight_bytes: usize,
    /// How many keys the ranges had that a transaction may delete, when it came: its request does not tell.
    pub(crate) doomed_keys: usize,
    /// How many partitions were known when the command was sent where it is: it belongs there as long as there are no more.
    pub(crate) partitions: usize,
    /// From when on it goes behind all that are not overdue.
    pub(crate) overdue_at: Duration,
    /// Of a request that is traced.
    pub(crate) traced: Option<Box<Traced>>,
}

/// What became of a transaction that has not failed.
pub(crate) enum Answer {
    Evaluated(Evaluated),
    /// Nothing: it needs a part of the engine that is unavailable. Who has sent it may do so again.
    PutOff(Txn),
}

/// The outcome of a transaction, its ranges still to be loaded.
pub(crate) struct Evaluated {
    pub(crate) revision: Revision,
    /// Whether it changed anything.
    pub(crate) changed: bool,
    pub(crate) branch: BranchOutcome<Unread, Found>,
}

/// What became of the keys that hung on a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Detached {
    /// How many keys were deleted now.
    pub deleted: usize,
    /// How many still hang on it. One partition counts only so far that this is 0 if and only if none does.
    pub left: usize,
}

/// A command that was evaluated, and what it will answer when the batch is durable.
pub(crate) enum Done {
    Txn {
        txn: Txn,
        reply: Reply<Answer>,
        /// A failure too is only true once what it was seen on is durable.
        answer: Result<Evaluated, TxnFailure>,
        puts: bool,
    },
    Detached {
        lease: LeaseId,
        count: usize,
        reply: Reply<Detached>,
        answer: Detached,
    },
}

impl Done {
    /// Gives the answer.
    pub(crate) fn answer(self) {
        match self {
            Done::Txn { reply, answer, .. } => reply.answer(answer.map(Answer::Evaluated)),
            Done::Detached { reply, answer, .. } => reply.answer(Ok(answer)),
        }
    }

    /// Gives this answer instead.
    pub(crate) fn fail(self, failure: &TxnFailure) {
        match self {
            Done::Txn { reply, answer: Err(seen), .. } if is_planted(PlantedBug::ToldOfFailedBatch) => {
                reply.answer(Err(seen));
            }
            Done::Txn { reply, .. } => reply.answer(Err(failure.clone())),
            Done::Detached { reply, .. } => reply.answer(Err(failure.clone())),
        }
    }

    /// The command again.
    pub(super) fn command(self) -> Command {
        match self {
            Done::Txn { txn, reply, .. } => Command::Txn(txn, reply),
            Done::Detached { lease, count, reply, .. } => Command::DeleteAttached(lease, count, reply),
        }
    }
}

impl Command {
    /// The leases that some way through it puts keys on.
    pub(super) fn leases(&self) -> Vec<LeaseId> {
        match self {
            Command::Txn(txn, _) => leases_of(txn),
            Command::DeleteAttached(..) => Vec::new(),
        }
    }

    /// Whether nobody waits for its answer any more.
    pub(super) fn is_abandoned(&self) -> bool {
        match self {
            Command::Txn(_, reply) => reply.to.is_closed(),
            Command::DeleteAttached(_, _, reply) => reply.to.is_closed(),
        }
    }

    /// The end of a lease never is: it has no client that would give up.
    pub(super) fn is_overdue(&self, now: Duration) -> bool {
        matches!(self, Command::Txn(_, reply) if reply.overdue_at < now)
    }

    pub(crate) fn fail(self, failure: TxnFailure) {
        match self {
            Command::Txn(_, reply) => reply.answer(Err(failure)),
            Command::DeleteAttached(_, _, reply) => reply.answer(Err(failure)),
        }
    }
}

pub(super) fn may_change(txn: &Txn) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match op {
        Op::Range(_) => false,
        Op::Put(_) | Op::Delete(_) => true,
        Op::Txn(nested) => may_change(nested),
    })
}

/// About how many bytes the events of the larger branch have. A range that is deleted counts as one key: see [`Reply::doomed_keys`].
pub(super) fn event_bytes(txn: &Txn) -> usize {
    let of_op = |op: &Op| match op {
        Op::Range(_) => 0,
        Op::Put(PutOp { value: PutValue::Set(value), .. }) => EVENT_BYTES + value.len(),
        Op::Put(_) | Op::Delete(_) => EVENT_BYTES,
        Op::Txn(nested) => event_bytes(nested),
    };
    usize::max(txn.success.iter().map(of_op).sum(), txn.failure.iter().map(of_op).sum())
}

/// As in etcd: without space nothing is put, and with damage nothing is changed.
pub(super) fn is_forbidden(txn: &Txn, alarm: Alarm) -> bool {
    match alarm {
        Alarm::NoSpace => may_put(txn),
        Alarm::Corrupt => may_change(txn),
    }
}

fn may_put(txn: &Txn) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match op {
        Op::Range(_) | Op::Delete(_) => false,
        Op::Put(_) => true,
        Op::Txn(nested) => may_put(nested),
    })
}

fn leases_of(txn: &Txn) -> Vec<LeaseId> {
    let of_op = |op: &Op| match op {
        Op::Range(_) | Op::Delete(_) => Vec::new(),
        Op::Put(put) => match put.lease {
            PutLease::Set(lease) if !lease.is_none() => vec![lease],
            PutLease::Set(_) | PutLease::Keep => Vec::new(),
        },
        Op::Txn(nested) => leases_of(nested),
    };
    txn.success.iter().chain(&txn.failure).flat_map(of_op).collect()
}

impl<T> Reply<T> {
    /// Of a command that weighs nothing, and has time.
    pub(crate) fn new(to: oneshot::Sender<Result<T, TxnFailure>>, room: Turn) -> Reply<T> {
        Reply {
            to,
            room,
            weight_bytes: 0,
            doomed_keys: 0,
            partitions: 0,
            overdue_at: Duration::MAX,
            traced: None,
        }
    }

    pub(super) fn begin(&mut self, step: Step) {
        if let Some(traced) = &mut self.traced {
            traced.begin(step);
        }
    }

    pub(super) fn answer(self, answer: Result<T, TxnFailure>) {
        // A client that has gone away hears nothing; what was begun for it has happened all the same.
        let _ = self.to.send(answer);
        drop(self.room);
    }
}

pub(super) fn changes_for(key: &Key) -> usize {
    1 + key.as_slice().len() / KEY_BYTES_PER_CHANGE
}
