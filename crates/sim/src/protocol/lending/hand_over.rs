//! A leader that stops (ADR 0040), and what its heartbeats tell those who do not hear from it (ADR 0039).
//!
//! The code gives the lead up when no call needs it. Here that may be at any moment, as it is there once the callers have gone away:
//! with batches on their way, and with partitions that are lent. Nor does it stop the leader's other steps.

use super::state::{Phase, State, small};
use super::{Lending, Steps};
use crate::protocol::clients::{Progress, Read};
use crate::protocol::rule::Rule;

impl Lending {
    /// `HandOver::start`. Only the first leader stops. `Released` is no step: another one may take over at any time here.
    pub(super) fn hand_over_steps(&self, state: &State, who: usize, steps: &mut Steps<State>) {
        if !self.config.hands_over || who > 0 {
            return;
        }
        self.last_reads(state, who, steps);
        let leader = state.leader(who);
        let (phase, words) = match leader.phase {
            Phase::Leads => (Phase::Refuses, "begins no more calls"),
            Phase::Refuses if state.is_confirmed(who) || !self.keeps(Rule::HandOverChecksTheLease) => {
                (Phase::Confirms(leader.numbering.newest), "looks at its lease a last time")
            }
            Phase::Confirms(newest)
                if leader.numbering.published >= newest || !self.keeps(Rule::HandOverWaitsForTheNewest) =>
            {
                (Phase::HandedOver, "gives the lead up")
            }
            _ => return,
        };
        let mut next = *state;
        next.leader_mut(who).phase = phase;
        steps.add(next, || format!("L{who} {words}"));
    }

    /// `Grpc::keep_lead_for`, and `Backend::view` of a read whose own confirmation fails.
    fn last_reads(&self, state: &State, who: usize, steps: &mut Steps<State>) {
        let phase = state.leader(who).phase;
        for read in self.plain_reads() {
            let mut next = *state;
            match state.clients.reads[read].progress {
                Progress::NotInvoked if phase == Phase::Leads || !self.keeps(Rule::HandOverRefusesCalls) => {
                    next.clients.invoke_read(read);
                    steps.add(next, || format!("L{who} begins r{read}"));
                }
                Progress::Invoked if phase == Phase::HandedOver => {
                    next.clients.grant(read, 0, [small(who); 2]);
                    steps.add(next, || format!("L{who} takes its last confirmation for that of r{read}"));
                }
                Progress::Invoked if !state.is_confirmed(who) => {
                    next.clients.reads[read] = Read::default();
                    steps.add(next, || format!("L{who} gives r{read} up"));
                }
                _ => {}
            }
        }
    }

    /// `SystemSequencer::revision`, and a server that follows all logs so far at once.
    pub(super) fn heartbeat(&self, state: &State, who: usize, steps: &mut Steps<State>) {
        let numbering = state.leader(who).numbering;
        let named = match self.keeps(Rule::HeartbeatNamesThePublished) {
            true => numbering.published,
            false => numbering.newest,
        };
        if self.config.hands_over && state.is_confirmed(who) && named > state.logs.named {
            let mut next = *state;
            next.logs.named = named;
            steps.add(next, || format!("L{who} names revision {named} in a heartbeat"));
        }
    }
}
