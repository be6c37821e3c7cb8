//! The lease: its records in the system partition's log, and its end where its keys are.
//!
//! The code deletes in rounds, and each round waits for the batches before it. Here keys are deleted whenever the leader
//! knows some, and only the batches before the first round are waited for, which allows all that the code does.

use super::log::{KEYS, Lease, Logs};
use super::state::{Command, Leader, State};
use super::{Lending, Steps};
use crate::protocol::rule::Rule;
use crate::protocol::set::Set;

impl Lending {
    /// `System::grant`, and `revoke` of the server's driver of leases.
    pub(super) fn lease_steps(&self, state: &State, who: usize, steps: &mut Steps<State>) {
        let leader = state.leader(who);
        match leader.lease {
            _ if self.config.attaches.is_empty() => {}
            Lease::NotGranted => self.record(state, who, (Lease::Live, "grants the lease"), steps),
            // `SystemState::apply`, and `Numbering::all_settled` in `UserKeys::delete_attached`.
            Lease::Live if leader.is_marking => {
                let mut next = *state;
                let leader = next.leader_mut(who);
                (leader.lease, leader.is_marking) = (Lease::Revoking, false);
                leader.earlier = leader.numbering.open;
                steps.add(next, || format!("L{who} learns that the revocation is durable"));
            }
            Lease::Live => self.record(state, who, (Lease::Revoking, "begins to revoke the lease"), steps),
            // The end of `UserKeys::delete_attached`, and `System::finish_revoke`.
            Lease::Revoking => {
                let has_waited = leader.earlier.is_empty() || !self.keeps(Rule::LeaseWaitsForEarlierBatches);
                if has_waited && self.attached(&state.logs, leader.index).is_empty() {
                    self.record(state, who, (Lease::Gone, "ends the lease"), steps);
                }
            }
            Lease::Gone => {}
        }
    }

    /// `SystemSequencer::append`, which does nothing where the next slot is another's.
    fn record(&self, state: &State, who: usize, (lease, words): (Lease, &str), steps: &mut Steps<State>) {
        let pen = state.leader(who).system;
        let mut next = *state;
        if pen.slot == state.logs.system.slot {
            next.logs.system = pen.behind(0);
            next.leader_mut(who).system = next.logs.system;
        } else if self.keeps(Rule::LeaseRecordIsFenced) {
            return;
        }
        next.logs.lease = lease;
        match lease {
            Lease::Revoking => next.leader_mut(who).is_marking = true,
            _ => next.leader_mut(who).lease = lease,
        }
        steps.add(next, || format!("L{who} {words}"));
    }

    /// `Shared::places_of`: whether `UserKeys::detach` goes to the partition with these keys.
    pub(super) fn has_to_detach(&self, state: &State, leader: &Leader, keys: Set) -> bool {
        leader.lease == Lease::Revoking && !self.attached(&state.logs, leader.index).and(keys).is_empty()
    }

    /// The keys that hang on the lease, for who knows these changes.
    pub(super) fn attached(&self, logs: &Logs, index: Set) -> Set {
        let newest = |key| {
            let of_key = index.iter().filter(|&change| self.keys_of(change).has(key));
            of_key.max_by_key(|&change| logs.changes[change].revision)
        };
        (0..KEYS).filter(|&key| newest(key).is_some_and(|change| self.config.attaches.has(change))).collect()
    }

    pub(super) fn attaches(&self, command: Command) -> bool {
        matches!(command, Command::Write(write) if self.config.attaches.has(write.into()))
    }
}
