//! The leader's side of a tenure: it lends, grants revisions, is told, recalls, and takes back.

use super::log::{End, Lease, range};
use super::state::{Command, Grant, Hold, Owner, Stage, State, small};
use super::{Lending, Steps};
use crate::protocol::rule::Rule;
use crate::protocol::set::Set;

/// A partition of a leader.
type Place = (usize, usize);

impl Lending {
    pub(super) fn tenure_steps(&self, state: &State, who: usize, steps: &mut Steps<State>) {
        for partition in 0..usize::from(state.leader(who).count) {
            let place = (who, partition);
            match state.leader(who).holds[partition] {
                Hold::Here => self.lend(state, place, steps),
                Hold::Lent { owner, slot, number } => {
                    self.listen(state, place, (owner.into(), slot), steps);
                    self.take_back(state, place, (owner.into(), slot, number), steps);
                }
                Hold::TakenBack { slot, number } => self.read_log(state, place, (slot, number), steps),
                Hold::Lost => {}
            }
        }
    }

    /// `Assignments::assign` and the begin of `Assigned::run`, for which nobody has to lead still.
    fn lend(&self, state: &State, (who, partition): Place, steps: &mut Steps<State>) {
        let leader = state.leader(who);
        if state.budget.loans == 0 || !leader.is_free(partition) {
            return;
        }
        let is_unused = |&owner: &usize| state.owners[owner].is_none() && !state.is_listened_to(owner);
        let Some(owner) = (0..state.owners.len()).find(is_unused) else { return };
        let pen = End { epoch: leader.pens[partition].epoch + 1, ..leader.pens[partition] };
        let count = if self.keeps(Rule::AssignmentTellsTheMap) { leader.count } else { self.founded() };
        let mut next = *state;
        next.budget.loans -= 1;
        next.leader_mut(who).pens[partition] = pen;
        next.leader_mut(who).holds[partition] =
            Hold::Lent { owner: small(owner), slot: pen.slot, number: None };
        next.owners[owner] = Some(Owner {
            partition: small(partition),
            keys: range(partition, count),
            pen,
            index: Set::default(),
            stage: Stage::Assigned,
            is_deposed: false,
        });
        steps.add(next, || format!("L{who} lends P{} to F{owner}", partition + 1));
    }

    /// `Assigned::serve`. The line keeps the order, so that an ask is served after the tell before it.
    fn listen(&self, state: &State, place: Place, (to, slot): (usize, u8), steps: &mut Steps<State>) {
        let ((who, partition), Some(owner)) = (place, state.owners[to]) else { return };
        let mut next = *state;
        match owner.stage {
            Stage::Idle if owner.is_deposed => {}
            Stage::Idle => self.hear_ask(state, who, (to, owner), steps),
            // The second half of `Assigned::grant`.
            Stage::Asks(command, mut grant) => {
                let leader = next.leader_mut(who);
                let number = leader.numbering.take();
                grant.number = Some(number);
                if self.keeps(Rule::LivenessFollowsTheNumbers) {
                    grant.is_attachable = self.attaches(command) && leader.lease == Lease::Live;
                }
                leader.holds[partition] = Hold::Lent { owner: small(to), slot, number: grant.number };
                next.owner_mut(to).stage = Stage::Granted(command, grant);
                steps.add(next, || format!("L{who} gives F{to} revision {number}"));
            }
            Stage::Tells { number, changes } => {
                let slot = if changes.is_empty() { slot } else { owner.pen.slot };
                next.leader_mut(who).holds[partition] = Hold::Lent { owner: small(to), slot, number: None };
                self.settle_number(next.leader_mut(who), number, changes);
                next.owner_mut(to).stage = Stage::Idle;
                let violation = next.acknowledge(changes, number);
                steps.add_checked(next, violation, || {
                    format!("L{who} hears from F{to} what became of {number}")
                });
            }
            Stage::Assigned | Stage::Granted(..) | Stage::Commits(_) => {}
        }
    }

    /// `Asking::take` and the first half of `Assigned::grant`. Who is refused gives the partition back. Revisions are given
    /// whatever the lease is, as by a leader whose clock has stood still; a look takes one where it might have written.
    fn hear_ask(&self, state: &State, who: usize, (to, owner): (usize, Owner), steps: &mut Steps<State>) {
        let leader = state.leader(who);
        let own = self.commands(state).filter(|(_, keys)| keys.without(owner.keys).is_empty());
        let detach = self.has_to_detach(state, leader, owner.keys).then_some(Command::Detach);
        for command in own.map(|(command, _)| command).chain(detach) {
            let is_attachable = self.attaches(command) && leader.lease == Lease::Live;
            let grant = Grant { number: None, newest: leader.numbering.newest, is_attachable };
            let mut next = *state;
            next.invoke(command);
            if matches!(command, Command::Look(_)) && self.passes_its_check(state, who) {
                next.owner_mut(to).stage = Stage::Granted(command, grant);
                steps.add(next, || format!("L{who} confirms F{to} for {command}"));
            }
            next.owner_mut(to).stage = Stage::Asks(command, grant);
            steps.add(next, || format!("F{to} asks L{who} for {command}"));
        }
    }

    /// Whether a leader answers an ask with `Proof::Grant`.
    pub(super) fn passes_its_check(&self, state: &State, who: usize) -> bool {
        state.is_confirmed(who) || !self.keeps(Rule::AskChecksTheLease)
    }

    /// The end of `Assigned::listen`, and `Assigned::take_over`. An owner that is recalled gives the partition back when it
    /// has nothing begun; one that is not waited for notices nothing.
    fn take_back(
        &self,
        state: &State,
        (who, partition): Place,
        (from, slot, number): (usize, u8, Option<u8>),
        steps: &mut Steps<State>,
    ) {
        let mut next = *state;
        let how = match state.owners[from].map(|owner| owner.stage) {
            // The task that would take it back is in `Assigned::grant`.
            Some(Stage::Asks(..)) => return,
            None | Some(Stage::Idle | Stage::Assigned) => {
                next.owners[from] = None;
                "recalls"
            }
            Some(_) if state.budget.seizures == 0 => return,
            Some(_) => {
                next.budget.seizures -= 1;
                "takes back"
            }
        };
        let epoch = state.leader(who).pens[partition].epoch + 1;
        let taken = match self.keeps(Rule::TakingBackIsFenced) {
            true => self.take_over(&mut next, partition, epoch),
            false => Some(End { epoch, ..state.logs.ends[partition] }),
        };
        let leader = next.leader_mut(who);
        leader.pens[partition] = taken.unwrap_or_default();
        leader.holds[partition] = match (taken, number) {
            (None, _) => Hold::Lost,
            (Some(_), None) => Hold::Here,
            (Some(_), Some(number)) => Hold::TakenBack { slot, number },
        };
        let lost = if taken.is_none() { ", and finds a later leader's epoch" } else { "" };
        steps.add(next, || format!("L{who} {how} P{} from F{from}{lost}", partition + 1));
    }

    /// `Assigned::events_between` and `Assigned::settle`: the number has happened if the log has a change with it, before the
    /// takeover. Behind that a later leader may have given the same number out again.
    fn read_log(&self, state: &State, (who, partition): Place, open: (u8, u8), steps: &mut Steps<State>) {
        let (slot, number) = open;
        let mut found = state.logs.behind(partition, slot).and(state.logs.at(number));
        if self.keeps(Rule::TakenBackEndsAtTheTakeover) {
            found = found.without(state.logs.behind(partition, state.leader(who).pens[partition].slot));
        }
        if !self.keeps(Rule::TakenBackIsRead) {
            found = Set::default();
        }
        let mut next = *state;
        next.leader_mut(who).holds[partition] = Hold::Here;
        self.settle_number(next.leader_mut(who), number, found);
        steps.add(next, || {
            format!("L{who} settles revision {number} with the changes {found} of P{}'s log", partition + 1)
        });
    }
}
