//! A batch from its evaluation to its outcome, whoever writes it, and what must hold when the engine applies it.

use super::log::{End, PARTITIONS, Written, deleted_by, deletion};
use super::state::{Batch, Command, State};
use super::{Lending, Steps};
use crate::protocol::set::Set;
use crate::protocol::violation::{Promise, Violation};

/// What a writer finds in the first slot of its batch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Durable,
    /// Its own filler.
    Refused,
    Deposed,
}

impl Lending {
    /// The keys that a change is of.
    pub(super) fn keys_of(&self, change: usize) -> Set {
        match deleted_by(change) {
            Some(key) => Set::default().with(key),
            None => self.config.script.writes[change].writes,
        }
    }

    /// Those of the changes that are of these keys.
    pub(super) fn within(&self, changes: Set, keys: Set) -> Set {
        changes.iter().filter(|&change| !self.keys_of(change).and(keys).is_empty()).collect()
    }

    /// The keys that a batch with these changes depends on.
    fn touched_by(&self, command: Command, changes: Set) -> Set {
        match command {
            Command::Write(write) => self.config.script.writes[usize::from(write)].touches(),
            _ => changes.iter().filter_map(deleted_by).collect(),
        }
    }

    /// `Sequencer::evaluate` and `Sequencer::append`, by who knows `index` and has `keys`.
    pub(super) fn evaluate(
        &self,
        state: &State,
        (command, revision): (Command, u8),
        (index, keys): (Set, Set),
        pens: [Option<End>; PARTITIONS],
    ) -> Batch {
        let changes = match command {
            Command::Write(write) => Set::of(&[write]),
            Command::Detach => self.attached(&state.logs, index).and(keys).iter().map(deletion).collect(),
            Command::Look(_) | Command::Split => Set::default(),
        };
        let saw = self.within(index, self.touched_by(command, changes));
        Batch { command, revision, changes, saw, pens, is_applied: false }
    }

    /// `LogWriter::offer` and `LogWriter::clear_up`. Every outcome may be undetermined at first: the engine applies a batch
    /// at any time while its slots are free, and the writer finds out later. `note` marks the batch as applied, `settle` is
    /// what its writer does with the outcome.
    pub(super) fn commit_steps(
        &self,
        state: &State,
        (name, batch): (&dyn Fn() -> String, Batch),
        note: impl Fn(&mut State, Batch),
        settle: impl Fn(&mut State, Outcome) -> Option<Violation>,
        steps: &mut Steps<State>,
    ) {
        let command = batch.command;
        let is_free = |(partition, pen): (usize, End)| state.logs.ends[partition].slot == pen.slot;
        let Some((first, pen)) = batch.slots().next() else { return };
        let mut end = |mut next: State, outcome, words: &str| {
            let violation = settle(&mut next, outcome);
            steps.add_checked(next, violation, || format!("{} {words} {command}", name()));
        };
        if batch.is_applied {
            return end(*state, Outcome::Durable, "learns that the engine has applied");
        }
        if !is_free((first, pen)) {
            return end(*state, Outcome::Deposed, "finds another's record in the slot of");
        }
        let can_apply = batch.slots().all(is_free);
        if state.budget.fillers > 0 || !can_apply {
            let mut next = *state;
            next.budget.fillers -= u8::from(can_apply);
            next.logs.ends[first] = pen.behind(pen.revision);
            end(next, Outcome::Refused, "puts a filler into the slot of");
        }
        if can_apply {
            let mut next = *state;
            apply(&mut next, batch);
            note(&mut next, Batch { is_applied: true, saw: Set::default(), ..batch });
            steps.add_checked(next, self.harm(state, batch), || format!("the engine applies {command}"));
        }
    }

    /// The promise that is broken if the engine applies this batch now.
    fn harm(&self, state: &State, batch: Batch) -> Option<Violation> {
        let Batch { command, revision, changes, saw, .. } = batch;
        if changes.is_empty() {
            return None;
        }
        let (logs, keys) = (&state.logs, self.touched_by(command, changes));
        let there = self.within(logs.all(), keys);
        let written = changes.iter().flat_map(|change| self.keys_of(change).iter());
        let resolved = written.map(|key| state.looked[key]).fold(state.published(), u8::max);
        let (promise, why) = if command == Command::Detach && self.attached(logs, there).and(keys) != keys {
            (Promise::OnlyLeasedKeysExpire, format!("not all of the keys {keys} hang on it"))
        } else if !changes.and(logs.all()).is_empty() {
            (Promise::NoWriteTwice, "it is in a log already".to_owned())
        } else if revision <= resolved {
            (Promise::ResolvedStaysResolved, format!("{resolved} was shown without it"))
        } else if !logs.at(revision).is_empty() || !there.without(logs.through(revision)).is_empty() {
            (
                Promise::RevisionsIncrease,
                "another change has this revision, or its key a higher one".to_owned(),
            )
        } else if saw != there {
            (Promise::TransactionsAreSerial, format!("it saw the changes {saw}, and follows {there}"))
        } else {
            return None;
        };
        Some(Violation::new(promise, format!("{command} at revision {revision}: {why}")))
    }
}

impl Batch {
    /// The logs that it writes, in their order.
    pub(super) fn slots(self) -> impl Iterator<Item = (usize, End)> {
        self.pens.into_iter().enumerate().filter_map(|(partition, pen)| Some((partition, pen?)))
    }
}

fn apply(state: &mut State, batch: Batch) {
    let mut written = Written { revision: batch.revision, ..Written::default() };
    for (partition, pen) in batch.slots() {
        state.logs.ends[partition] = pen.behind(batch.revision);
        written.slots[partition] = pen.slot + 1;
    }
    for change in batch.changes.iter() {
        state.logs.changes[change] = written;
    }
    if batch.command == Command::Split {
        state.logs.count = 2;
    }
}
