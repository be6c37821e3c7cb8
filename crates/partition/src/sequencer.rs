//! The owner's loop: takes waiting transactions, evaluates them in order, commits them as one batch, publishes.
//!
//! It never waits for a batch to fill: while one is being committed the next one gathers, so that batches grow
//! with the load and cost nothing when there is none. One commit is in flight at a time.
//!
//! Each partition has one, for the transactions that touch no other. One more takes those that touch several: it holds
//! the logs of all of them, in their order, while it evaluates and commits, and writes a slot of each. Where batches span
//! partitions ([`crate::BatchLimits::spans_partitions`]) that one takes all transactions.

mod command;
mod evaluating;
mod queue;
mod reach;
mod room;
mod settling;
mod turns;
mod unavailable;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use base::{Failure, OthersFirst};
use futures_util::FutureExt;
use layout::system::Alarm;
use model::{LeaseId, Revision};

use crate::begun::BegunBatch;
use crate::error::{ReadFailure, TxnFailure};
use crate::evaluate::{Leases, Pending};
use crate::log_writer::AppendError;
use crate::numbering::Numbers;
use crate::shared_log::HeldLog;
use crate::source::{Basis, Source};
use crate::state::{AtHand, Shared};
use crate::traced::{Step, Traced};
use crate::values::Found;
pub use command::Detached;
pub(crate) use command::{Answer, Command, Done, Evaluated, Reply};
use command::{EVENT_BYTES, event_bytes, may_change};
pub(crate) use queue::{Queue, TIME_LEFT_MIN};
pub(crate) use reach::{Reach, SendAgain};
pub(crate) use room::QueueRoom;
pub(crate) use turns::BatchTurns;
pub use turns::{BatchKind, Gate};
pub(crate) use unavailable::UNAVAILABLE;

/// A batch takes at most this many transactions: enough to share an fsync among all that wait, few enough that the
/// first of them does not wait long for the evaluation of the last.
const BATCH_TXNS_MAX: usize = 4096;
/// What a key that is deleted with its lease or its range adds to a batch, about: two records and its part of the slot.
const DELETED_KEY_BYTES: usize = 256;
/// How many transactions may wait for the sequencer; who comes later waits to wait.
pub(crate) const QUEUE_TXNS_MAX: usize = 8192;
/// The batch that is being put together.
struct Round {
    /// None while nobody in it may change anything.
    numbers: Option<Numbers>,
    /// Of an owner that does not lead, until the fate of the numbers is known.
    begun: Option<BegunBatch>,
    /// See [`Basis`].
    is_confirmed: bool,
    /// What who only looks may be told.
    told: Revision,
    leases: Arc<dyn Leases>,
    alarms: Vec<Alarm>,
    /// In the order of their revisions.
    pending: Vec<Pending>,
    done: Vec<Done>,
    /// The values that transactions of the round needed so far.
    at_hand: AtHand,
    /// Why the engine did not give such a value. It is not asked again: each try may take long, and the whole round waits.
    unreadable: Option<ReadFailure>,
    /// For how long it has waited for such values.
    fetched_for: Duration,
    /// About how many bytes it holds that its requests did not bring: these values, copies of them, and keys of ranges.
    grown_bytes: usize,
}

impl Round {
    /// Of those of its transactions that are traced.
    fn traced(&mut self) -> impl Iterator<Item = &mut Traced> {
        self.done.iter_mut().filter_map(|done| match done {
            Done::Txn { reply, .. } => reply.traced.as_deref_mut(),
            Done::Detached { reply, .. } => reply.traced.as_deref_mut(),
        })
    }

    fn puts(&self) -> bool {
        self.pending.iter().any(Pending::adds_data)
    }

    /// Gives their values to those of `versions` that the round itself has put. They are in the order of their objects' keys.
    fn fill_in(&self, versions: &mut [Found]) {
        let revisions: BTreeSet<_> = versions.iter().map(|version| version.meta.mod_revision).collect();
        for revision in revisions {
            let from = self.pending.partition_point(|pending| pending.change.revision < revision);
            for pending in
                self.pending.iter().skip(from).take_while(|pending| pending.change.revision == revision)
            {
                let place = versions.binary_search_by(|version| version.object_key.cmp(&pending.object_key));
                if let Some(version) = place.ok().and_then(|place| versions.get_mut(place)) {
                    version.key_value = Some(pending.key_value());
                }
            }
        }
    }
}

pub(crate) struct Sequencer {
    pub(crate) shared: Arc<Shared>,
    pub(crate) source: Source,
    pub(crate) reach: Reach,
    /// The revision of the newest state that a command sees, what is being committed included.
    pub(crate) newest: Revision,
}

impl Sequencer {
    /// Runs until every sender of commands is gone, or the partition is recalled or lost.
    pub(crate) async fn run(mut self, commands: &mut Queue) -> Result<(), Failure> {
        let mut others_first = OthersFirst::default();
        loop {
            let first = tokio::select! {
                biased;
                () = self.source.recalled() => return Ok(()),
                first = self.next_of(commands) => first,
            };
            let Some(first) = first else { return Ok(()) };
            // The first one that comes would be a batch of its own, though others are about to come.
            others_first.run().await;
            let gathered = self.gather(first, commands);
            others_first.found(gathered.len());
            let recalled = self.source.recalled();
            tokio::select! {
                biased;
                committed = self.commit_all(gathered) => committed?,
                never = turn_away(commands, recalled) => match never {},
            }
        }
    }

    /// Waits for a command. Cancel-safe.
    async fn next_of(&self, commands: &mut Queue) -> Option<Command> {
        match commands.next_at(self.shared.clock.now()) {
            None => commands.oldest().await,
            waiting => waiting,
        }
    }

    /// Carries the commands out: as a rule in one batch. What is left when the partition is recalled or lost is not begun.
    async fn commit_all(&mut self, mut commands: Vec<Command>) -> Result<(), Failure> {
        loop {
            let mut later = Vec::new();
            let committed = self.commit(commands, &mut later).await;
            if committed.is_err() || later.is_empty() || self.source.recalled().now_or_never().is_some() {
                let reason =
                    committed.as_ref().err().map_or("the store is stopping", |failure| &failure.reason);
                later.into_iter().for_each(|command| command.fail(self.not_done(reason)));
                return committed;
            }
            commands = later;
        }
    }

    /// The failure of what was certainly not done, and will not be here. Where the leader is another process, it finds who does it.
    fn not_done(&self, reason: &str) -> TxnFailure {
        match self.source {
            Source::Here { .. } => TxnFailure::Unavailable(reason.to_owned()),
            Source::Leader(_) => TxnFailure::Elsewhere,
        }
    }

    /// What is there, up to a batch. How many keys it changes shows only when it is evaluated.
    fn gather(&self, first: Command, commands: &mut Queue) -> Vec<Command> {
        let (mut weight_bytes, now) = (self.weigh(&first), self.shared.clock.now());
        let mut gathered = Vec::with_capacity(BATCH_TXNS_MAX.min(1 + commands.len()));
        gathered.push(first);
        while gathered.len() < BATCH_TXNS_MAX && weight_bytes < self.shared.batch.bytes_max {
            let Some(command) = commands.next_at(now) else { break };
            weight_bytes += self.weigh(&command);
            gathered.push(command);
        }
        gathered
    }

    /// About how many bytes a command adds to a batch.
    fn weigh(&self, command: &Command) -> usize {
        match command {
            Command::Txn(_, reply) => reply.weight_bytes + reply.doomed_keys * DELETED_KEY_BYTES,
            // By the keys that are there: most leases have far fewer than may be deleted at a time.
            Command::DeleteAttached(lease, count, reply) => {
                reply.weight_bytes + self.attached(*lease, *count) * DELETED_KEY_BYTES
            }
        }
    }

    /// Each key that goes with its lease counts as a transaction: many of them are no large object.
    fn txns_of(&self, command: &Command) -> usize {
        match command {
            Command::Txn(..) => 1,
            Command::DeleteAttached(lease, count, _) => self.attached(*lease, *count).max(1),
        }
    }

    /// About how many bytes the events of a command have.
    fn event_bytes_of(&self, command: &Command) -> usize {
        match command {
            Command::Txn(txn, reply) => event_bytes(txn) + reply.doomed_keys * EVENT_BYTES,
            Command::DeleteAttached(lease, count, _) => self.attached(*lease, *count) * EVENT_BYTES,
        }
    }

    /// Carries the commands out as one batch, but for those that it has no room for after all: these are added to `later`. All are
    /// when the partition is recalled before their turn.
    async fn commit(&mut self, mut commands: Vec<Command>, later: &mut Vec<Command>) -> Result<(), Failure> {
        // Behind a batch that was stuck there may be thousands, whose clients have tried again long since. What is unavailable here
        // may not be so for another owner.
        if !self.sends_elsewhere() && !self.sift(&mut commands, &mut Vec::new()) {
            return Ok(());
        }
        let Some((mut held, mut commands)) = self.hold_for(commands).await else { return Ok(()) };
        if !self.sift(&mut commands, &mut held) {
            return Ok(());
        }
        let (shared, bytes) = (self.shared.clone(), commands.iter().map(|command| self.weigh(command)).sum());
        let txns = commands.iter().map(|command| self.txns_of(command)).sum();
        let event_bytes = || commands.iter().map(|command| self.event_bytes_of(command)).sum();
        let turn = tokio::select! {
            biased;
            // First: the leader is not to wait for a batch whose turn has come in the same moment.
            () = self.source.recalled() => {
                later.extend(commands);
                return Ok(());
            }
            turn = shared.turns.take(txns, bytes, event_bytes) => turn,
        };
        let Some(turn) = turn else { return self.commit_held(commands, held, later).await };
        turn.run(Box::pin(self.commit_held(commands, held, later)), shared.turns.lapse()).await
    }

    /// Takes out what is not to be written now, so that no partition is fetched for it, and no turn taken. Whether anything is left.
    fn sift(&self, commands: &mut Vec<Command>, held: &mut Vec<HeldLog>) -> bool {
        commands.retain(|command| !command.is_abandoned());
        self.put_off(commands, held);
        !commands.is_empty()
    }

    /// As [`Sequencer::commit`], with nothing left to wait for but revisions.
    async fn commit_held(
        &mut self,
        mut commands: Vec<Command>,
        mut held: Vec<HeldLog>,
        later: &mut Vec<Command>,
    ) -> Result<(), Failure> {
        // A log or a turn may have been held by a batch that was stuck.
        self.sift(&mut commands, &mut held);
        while !commands.is_empty() {
            let mut round = match self.begin(&commands, &held).await {
                Ok(round) => round,
                Err(reason) => {
                    // Whoever owns the partition next carries them out.
                    commands.into_iter().for_each(|command| command.fail(TxnFailure::Elsewhere));
                    return Err(Failure { task: "sequencer", reason });
                }
            };
            later.extend(self.evaluate_all(commands, &mut round).await);
            let commits = Step::Commit { txns: round.done.len(), revision: self.newest };
            round.traced().for_each(|traced| traced.begin(commits));
            match self.append(&round, &mut held).await {
                // The disk is full for new data; what frees space must still get through. That can turn into a put
                // without the puts before it, so that it may take more than one try; each has fewer commands.
                Err(AppendError::NoSpace(reason)) if round.puts() => {
                    commands = self.refuse_puts(round, &reason)
                }
                Err(AppendError::Refused(reason)) if !self.shared.engine.unavailable().is_empty() => {
                    commands = self.after_refusal(round, &mut held, reason)
                }
                outcome => return self.settle(round, outcome, &held),
            }
        }
        Ok(())
    }

    /// Numbers are taken for all that may need one, and only while the logs are held: whatever was acknowledged before a
    /// command came has a lower one.
    async fn begin(&mut self, commands: &[Command], held: &[HeldLog]) -> Result<Round, String> {
        let count = commands.iter().filter(|command| self.may_change(command)).count();
        let leases = || commands.iter().flat_map(Command::leases).collect();
        if let (Source::Leader(_), Some(log), 1..) = (&self.source, held.first(), count) {
            log.prepare();
        }
        let Basis { numbers, is_confirmed, newest, leases, alarms } =
            self.source.take(count, leases, &self.shared).await?;
        self.newest = numbers.as_ref().map_or(newest, |numbers| numbers.first.previous());
        let begun = match (&self.source, &numbers) {
            (Source::Leader(_), Some(numbers)) => {
                let begun = self.shared.begun.begin(self.place(), numbers.first);
                Some(begun.ok_or_else(|| "another process owns the partition by now".to_owned())?)
            }
            _ => None,
        };
        let (pending, done) = (Vec::with_capacity(count), Vec::with_capacity(commands.len()));
        Ok(Round {
            numbers,
            begun,
            is_confirmed,
            told: newest,
            leases,
            alarms,
            pending,
            done,
            at_hand: AtHand::default(),
            unreadable: None,
            fetched_for: Duration::ZERO,
            grown_bytes: 0,
        })
    }

    /// Whether some way through the command changes something.
    fn may_change(&self, command: &Command) -> bool {
        match command {
            Command::Txn(txn, _) => may_change(txn),
            Command::DeleteAttached(lease, ..) => self.has_attached(*lease),
        }
    }

    /// Whether keys of the partition hang on a lease that ends. Most leases have none: a revision that was taken for them would be
    /// missing afterwards, as others write meanwhile. Stays false until the command is done, as nothing is put on such a lease.
    fn has_attached(&self, lease: LeaseId) -> bool {
        self.attached(lease, 1) > 0
    }

    /// How many of the partition's keys hang on a lease, counted up to `count_max`.
    fn attached(&self, lease: LeaseId, count_max: usize) -> usize {
        let range = self.shared.look_up(|map| map.range(self.place()));
        self.shared.state.read().attachments.within(lease, &range).take(count_max).count()
    }
}

/// Once the partition is `recalled`, sends those who wait to its next owner: the batch before them may be stuck for longer than they
/// have time. Cancel-safe.
async fn turn_away(commands: &mut Queue, recalled: impl Future<Output = ()>) -> Infallible {
    recalled.await;
    while let Some(command) = commands.oldest().await {
        command.fail(TxnFailure::Elsewhere);
    }
    std::future::pending().await
}
