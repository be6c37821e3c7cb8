//! Evaluates the commands of a round in order, each on what those before it have changed. Nothing is durable yet.

use std::time::Duration;

use bytes::Bytes;
use model::Txn;

use super::command::{changes_for, is_forbidden};
use super::{Command, Detached, Done, Evaluated, Round, Sequencer};
use crate::BatchLimits;
use crate::error::{ReadFailure, TxnFailure};
use crate::evaluate::{
    Budget, Evaluation, NotEvaluated, Pending, Present, delete_attached, evaluate, take_back,
};
use crate::index::Index;
use crate::outcome::{BranchOutcome, Unread};
use crate::state::State;
use crate::traced::Step;
use crate::values::{Found, ReadClass};

/// A transaction that keeps asking for other values is given up. Each round decides the compares of one more level
/// of nesting, and no decoder lets more than a hundred levels through.
const ROUNDS_MAX: usize = 128;
/// A transaction may compare and keep values of so many bytes together: more than 128 of the largest by default.
const NEEDED_BYTES_MAX: usize = 256 << 20;
/// A round that has waited so long for values takes no further command: all that has a higher revision waits for it.
const FETCH_TIME_MAX: Duration = Duration::from_millis(250);
/// What a key takes in memory that a transaction has looked at, about.
const LOOKED_AT_KEY_BYTES: usize = 200;

impl Sequencer {
    /// Evaluates commands until the round has grown by as much as a batch takes, which the last one may go beyond, or has taken long. Answers the others.
    pub(super) async fn evaluate_all(&mut self, commands: Vec<Command>, round: &mut Round) -> Vec<Command> {
        let (mut commands, mut changes) = (commands.into_iter(), 0);
        for command in commands.by_ref() {
            let before = round.pending.len();
            self.evaluate(command, round).await;
            changes += changes_in(round.pending.get(before..).unwrap_or_default());
            let is_full =
                round.grown_bytes >= self.shared.batch.bytes_max || changes >= self.shared.batch.changes_max;
            // Behind a failure the others are done with at once.
            if is_full || round.fetched_for >= FETCH_TIME_MAX && round.unreadable.is_none() {
                break;
            }
        }
        match &mut round.numbers {
            Some(numbers) if !round.pending.is_empty() => self.source.keep(numbers, self.newest),
            Some(_) => self.only_looked(round),
            None => {}
        }
        commands.collect()
    }

    /// Nothing was changed: the numbers go back, and nobody is told one that another partition has on its way, and may
    /// never use; nor may anybody have read at it.
    fn only_looked(&mut self, round: &mut Round) {
        self.give_all_back(round);
        self.newest = self.source.newest(round.told, &self.shared);
        for done in &mut round.done {
            let Done::Txn { answer, .. } = done else { continue };
            match answer {
                Ok(evaluated) if evaluated.branch.reads_above(self.newest) => {
                    *answer = Err(ReadFailure::FutureRevision.into());
                }
                Ok(evaluated) => {
                    evaluated.revision = self.newest;
                    evaluated.branch.observed_at(self.newest);
                }
                Err(_) => {}
            }
        }
    }

    pub(super) fn give_all_back(&self, round: &mut Round) {
        round.begun = None;
        if let Some(numbers) = round.numbers.take() {
            self.source.came_to_nothing(numbers);
        }
    }

    async fn evaluate(&mut self, command: Command, round: &mut Round) {
        let before = round.pending.len();
        match command {
            Command::Txn(txn, mut reply) => {
                reply.begin(Step::Evaluate);
                let mut budget = Budget::default();
                let branch = self.evaluate_txn(&txn, round, &mut budget).await;
                round.grown_bytes += budget.keys() * LOOKED_AT_KEY_BYTES;
                // It may have taken as long as any one may: others have their turn before the next.
                if matches!(branch, Err(TxnFailure::TooDear(_) | TxnFailure::TooLarge(..))) {
                    round.grown_bytes += self.shared.batch.bytes_max;
                }
                let changes = round.pending.get(before..).unwrap_or_default();
                let changed = !changes.is_empty();
                let puts = changes.iter().any(Pending::adds_data);
                let answer = branch.map(|branch| Evaluated { revision: self.newest, changed, branch });
                round.done.push(Done::Txn { txn, reply, answer, puts });
            }
            Command::DeleteAttached(lease, count, reply) => {
                let deleted_max = if self.has_attached(lease) { count } else { 0 };
                let range = self.shared.look_up(|map| map.range(self.place()));
                let mut state = self.shared.state.write();
                let State { index, attachments, .. } = &mut *state;
                let present = self.present(index, round);
                let of_lease = (lease, &range, deleted_max);
                let (changes, left) = delete_attached(of_lease, present, attachments, &round.pending);
                let answer = Detached { deleted: changes.len(), left };
                drop(state);
                round.grown_bytes += changes.iter().map(|pending| pending.object_key.len()).sum::<usize>();
                self.keep(changes, round);
                round.done.push(Done::Detached { lease, count, reply, answer });
            }
        }
    }

    async fn evaluate_txn(
        &mut self,
        txn: &Txn,
        round: &mut Round,
        budget: &mut Budget,
    ) -> Result<BranchOutcome<Unread, Found>, TxnFailure> {
        if let Some(alarm) = round.alarms.iter().find(|alarm| is_forbidden(txn, **alarm)) {
            return Err(TxnFailure::Alarm(*alarm));
        }
        let mut needed_bytes = 0;
        for _ in 0..ROUNDS_MAX {
            let evaluated = {
                let mut state = self.shared.state.write();
                let evaluated = evaluate(txn, self.present(&mut state.index, round), budget);
                within(self.shared.batch, evaluated, &mut state.index)
            };
            match evaluated {
                Ok(Evaluation { pending, branch }) => {
                    self.keep(pending, round);
                    return Ok(branch);
                }
                Err(NotEvaluated::Failed(failure)) => return Err(failure),
                // Only this loop changes the state, so that what is fetched now is still the newest then.
                Err(NotEvaluated::Needs(mut found)) => {
                    found.sort_unstable_by(|one, other| one.object_key.cmp(&other.object_key));
                    found.dedup_by(|one, other| one.object_key == other.object_key);
                    let bytes = found.iter().map(|found| found.len(false)).sum::<usize>();
                    needed_bytes += bytes;
                    if needed_bytes > NEEDED_BYTES_MAX {
                        let reason =
                            format!("it compares or keeps values of more than {NEEDED_BYTES_MAX} bytes");
                        return Err(TxnFailure::TooDear(reason));
                    }
                    round.grown_bytes += bytes;
                    self.fetch(found, round).await?;
                }
            }
        }
        Err(TxnFailure::Unavailable("the transaction needs too many values one after another".to_owned()))
    }

    /// Puts the values of these versions at hand. They are in the order of their objects' keys.
    async fn fetch(&self, mut needed: Vec<Found>, round: &mut Round) -> Result<(), TxnFailure> {
        round.fill_in(&mut needed);
        let mut found = Vec::with_capacity(needed.len());
        for version in needed {
            match self.shared.values.at_hand(&version) {
                Some(key_value) => drop(round.at_hand.insert(version.object_key, key_value)),
                None => found.push(version),
            }
        }
        if found.is_empty() {
            return Ok(());
        }
        if let Some(failure) = &round.unreadable {
            return Err(failure.clone().into());
        }
        let keys: Vec<Bytes> = found.iter().map(|found| found.object_key.clone()).collect();
        let since = self.shared.clock.now();
        let values = self.shared.values.load(found, self.newest, ReadClass::Impatient).await;
        round.fetched_for += self.shared.clock.now().saturating_sub(since);
        if let Err(failure @ ReadFailure::Unavailable(_)) = &values {
            // What is known to be unavailable fails at once from now on, and says nothing of other keys.
            if !self.shared.engine.unavailable().contains_any(&keys) {
                round.unreadable = Some(failure.clone());
            }
        }
        round.at_hand.extend(keys.into_iter().zip(values?));
        Ok(())
    }

    fn present<'a>(&'a self, index: &'a mut Index, round: &'a Round) -> Present<'a> {
        Present {
            space: &self.shared.space,
            index,
            leases: round.leases.as_ref(),
            values: &round.at_hand,
            revision: self.newest,
            compacted: self.shared.compacted(),
            limits: self.shared.batch,
        }
    }

    fn keep(&mut self, pending: Vec<Pending>, round: &mut Round) {
        if !pending.is_empty() {
            self.newest = self.newest.next();
            round.pending.extend(pending);
        }
    }
}

/// Refuses what changes too many keys, or too long ones, and takes that back.
fn within(
    limits: BatchLimits,
    evaluated: Result<Evaluation, NotEvaluated>,
    index: &mut Index,
) -> Result<Evaluation, NotEvaluated> {
    let Ok(Evaluation { pending, .. }) = &evaluated else { return evaluated };
    let BatchLimits { txn_changes_max, txn_key_bytes_max, .. } = limits;
    let key_bytes: usize = pending.iter().map(|pending| pending.change.key.as_slice().len()).sum();
    let failure = if pending.len() > txn_changes_max {
        TxnFailure::TooLarge(pending.len(), txn_changes_max)
    } else if key_bytes > txn_key_bytes_max {
        TxnFailure::TooDear(format!(
            "it changes keys of {key_bytes} bytes together, and the engine takes {txn_key_bytes_max}"
        ))
    } else {
        return evaluated;
    };
    take_back(pending, index);
    Err(NotEvaluated::Failed(failure))
}

/// What these count for against `changes_max`.
fn changes_in(pending: &[Pending]) -> usize {
    pending.iter().map(|pending| changes_for(&pending.change.key)).sum()
}
