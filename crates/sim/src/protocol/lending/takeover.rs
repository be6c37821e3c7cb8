//! Another leader: it takes the system partition over, then every log, and leads.

use super::log::{End, TERM};
use super::numbering::Numbering;
use super::state::{Leader, Phase, State};
use super::{Lending, Steps};
use crate::protocol::rule::Rule;

impl Lending {
    /// `Opening::lead`. The candidate may have heard of the split, or not.
    pub(super) fn elect(&self, state: &State, steps: &mut Steps<State>) {
        let Some(who) = state.leaders.iter().position(Option::is_none) else { return };
        for count in (self.founded()..=state.logs.count).filter(|_| state.budget.leader_changes > 0) {
            let mut next = *state;
            next.budget.leader_changes -= 1;
            next.logs.system = state.logs.system.taken_at(state.logs.system.epoch + TERM);
            next.leaders[who] = Some(Leader::elected(next.logs.system, count));
            steps.add(next, || format!("L{who} takes the system partition over, with a map of {count}"));
        }
    }

    /// `Candidate::take_over_all`. One that meets a later leader takes no step any more.
    pub(super) fn candidate_steps(&self, state: &State, who: usize, steps: &mut Steps<State>) {
        let candidate = state.leader(who);
        let rest =
            || (0..usize::from(candidate.count)).filter(|&partition| candidate.pens[partition].slot == 0);
        for partition in rest() {
            let mut next = *state;
            if let Some(pen) = self.take_over(&mut next, partition, candidate.system.epoch) {
                next.leader_mut(who).pens[partition] = pen;
                steps.add(next, || format!("L{who} takes P{} over", partition + 1));
            }
        }
        if rest().next().is_some() && self.keeps(Rule::NewLeaderTakesAllLogsOver) {
            return;
        }
        if candidate.count < state.logs.count && self.keeps(Rule::NewLeaderLooksForSplits) {
            let mut next = *state;
            next.leader_mut(who).count = state.logs.count;
            steps.add(next, || format!("L{who} finds a partition more"));
        } else if state.is_confirmed(who) {
            self.begin_to_lead(state, who, steps);
        }
    }

    /// `Opening::take_over`: the new end of the log, unless that has this epoch or a later one.
    pub(super) fn take_over(&self, state: &mut State, partition: usize, epoch: u8) -> Option<End> {
        let end = &mut state.logs.ends[partition];
        if end.epoch >= epoch && self.keeps(Rule::DeposedLeaderTakesNothingBack) {
            return None;
        }
        *end = end.taken_at(epoch);
        Some(*end)
    }

    /// `Opening::inherit`, `Replica::catch_up` and `Candidate::start`: revisions go on behind the highest in any log.
    fn begin_to_lead(&self, state: &State, who: usize, steps: &mut Steps<State>) {
        let mut next = *state;
        let leader = next.leader_mut(who);
        for partition in 0..usize::from(leader.count) {
            if leader.pens[partition].slot == 0 {
                leader.pens[partition] = End { epoch: leader.system.epoch, ..state.logs.ends[partition] };
            }
        }
        let newest = leader.pens.iter().map(|pen| pen.revision).max().unwrap_or(0);
        leader.phase = Phase::Leads;
        leader.index = state.logs.through(newest);
        leader.numbering = Numbering::after(newest);
        leader.lease = state.logs.lease;
        steps.add(next, || format!("L{who} leads from revision {newest}"));
    }
}
