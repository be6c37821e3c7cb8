//! An owner that does not lead: it takes a log up, evaluates with what the leader has granted, commits, and tells.

use super::engine::Outcome;
use super::log::PARTITIONS;
use super::state::{Batch, Command, Grant, Owner, Stage, State};
use super::{Lending, Steps};
use crate::protocol::rule::Rule;
use crate::protocol::set::Set;
use crate::protocol::violation::Violation;

impl Lending {
    pub(super) fn owner_steps(&self, state: &State, who: usize, owner: &Owner, steps: &mut Steps<State>) {
        match owner.stage {
            Stage::Assigned => self.take_up(state, who, owner, steps),
            Stage::Granted(command, grant) => {
                // Its replica has stood still, or has followed: that differs only when the partition is another one's.
                let followed = owner.index.or(self.within(state.logs.through(state.published()), owner.keys));
                self.use_grant(state, (who, owner), (command, grant), owner.index, steps);
                if followed != owner.index {
                    self.use_grant(state, (who, owner), (command, grant), followed, steps);
                }
            }
            Stage::Commits(batch) => self.commit_steps(
                state,
                (&|| format!("F{who}"), batch),
                |next, batch| next.owner_mut(who).stage = Stage::Commits(batch),
                |next, outcome| self.tell(next, who, batch, outcome),
                steps,
            ),
            // `Asking::happened`, where the leader says nothing: some leader has found the batch in the log.
            Stage::Tells { number, changes } if state.published() >= number => {
                if let Some(write) = state.awaited(changes) {
                    let mut next = *state;
                    let violation = next.acknowledge(changes, number);
                    steps.add_checked(next, violation, || {
                        format!("F{who} sees w{write} published, and answers")
                    });
                }
            }
            Stage::Idle | Stage::Asks(..) | Stage::Tells { .. } => {}
        }
    }

    /// `Ownership::own` and `Opening::take_up`: into the very slot that the assignment names.
    fn take_up(&self, state: &State, who: usize, owner: &Owner, steps: &mut Steps<State>) {
        let (partition, pen) = (usize::from(owner.partition), owner.pen);
        if state.published() < pen.revision && self.keeps(Rule::OwnerCatchesUp) {
            return;
        }
        let mut next = *state;
        let end = state.logs.ends[partition];
        if end.slot != pen.slot || end.epoch >= pen.epoch {
            next.owners[who] = None;
            return steps
                .add(next, || format!("F{who} finds that the log of P{} has gone on", partition + 1));
        }
        let pen = end.taken_at(pen.epoch);
        let index = self.within(state.logs.through(pen.revision.min(state.published())), owner.keys);
        next.logs.ends[partition] = pen;
        next.owners[who] = Some(Owner { pen, index, stage: Stage::Idle, ..*owner });
        steps.add(next, || format!("F{who} takes P{} up", partition + 1));
    }

    /// `Sequencer::commit` with `Source::Leader`, from the grant until the batch is sent.
    fn use_grant(
        &self,
        state: &State,
        (who, owner): (usize, &Owner),
        (command, grant): (Command, Grant),
        index: Set,
        steps: &mut Steps<State>,
    ) {
        let mut next = *state;
        let mut pens = [None; PARTITIONS];
        pens[usize::from(owner.partition)] = Some(owner.pen);
        let batch = grant
            .number
            .filter(|_| grant.is_attachable || !self.attaches(command))
            .map(|number| self.evaluate(state, (command, number), (index, owner.keys), pens))
            .filter(|batch| !batch.changes.is_empty());
        if let Some(batch) = batch {
            next.owner_mut(who).stage = Stage::Commits(batch);
            return steps.add(next, || format!("F{who} sends {command} at revision {}", batch.revision));
        }
        next.owner_mut(who).stage =
            grant.number.map_or(Stage::Idle, |number| Stage::Tells { number, changes: Set::default() });
        // `Shared::is_changed_by_others`.
        let later = index.without(owner.index).without(state.logs.through(grant.newest));
        if !later.is_empty() && self.keeps(Rule::OwnerThatLooksSeesNothingLater) {
            next.owner_mut(who).is_deposed = true;
            next.send_away(command);
            return steps.add(next, || format!("F{who} sees another's change, and sends {command} away"));
        }
        // `Source::confirm`. What the leader would say later it would say now too.
        let is_refused = !state.lender_of(who).is_some_and(|lender| self.passes_its_check(state, lender));
        if grant.number.is_some() && is_refused && self.keeps(Rule::OwnerThatLooksAsksAgain) {
            next.owner_mut(who).is_deposed = true;
            next.send_away(command);
            return steps.add(next, || format!("F{who} asks again in vain, and sends {command} away"));
        }
        let violation = self.answer_unchanged(&mut next, command, grant.newest, index);
        steps.add_checked(next, violation, || format!("F{who} answers {command}, which changes nothing"));
    }

    /// `Sequencer::settle` with `Source::Leader`: `Asking::happened` or `Asking::came_to_nothing`.
    fn tell(&self, state: &mut State, who: usize, batch: Batch, outcome: Outcome) -> Option<Violation> {
        let changes = if outcome == Outcome::Durable { batch.changes } else { Set::default() };
        let owner = state.owner_mut(who);
        owner.pen = match outcome {
            Outcome::Durable => owner.pen.behind(batch.revision),
            Outcome::Refused => owner.pen.behind(owner.pen.revision),
            Outcome::Deposed => owner.pen,
        };
        owner.is_deposed = outcome == Outcome::Deposed;
        owner.index = owner.index.or(changes);
        owner.stage = Stage::Tells { number: batch.revision, changes };
        if outcome != Outcome::Durable {
            state.send_away(batch.command);
        }
        if self.keeps(Rule::OwnerAnswersWhenTheLeaderKnows) {
            return None;
        }
        state.acknowledge(changes, batch.revision)
    }
}
