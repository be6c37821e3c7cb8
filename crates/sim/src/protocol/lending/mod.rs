//! The protocol as it is built: the leader owns all partitions and lends them, and everything meets in one state.
//!
//! Two keys, in one partition that may be split or in two, and one lease. L0 leads; L1 and L2 may take its place, and who
//! is deposed runs on. Each tenure has an owner of its own, F0 and F1, which may outlive its leader as on a third
//! server. Each step names the code that it stands for.
//!
//! Steps of the code are one here where nothing is lost by that: a client calls at the last moment and hears at the first,
//! which makes the most demands on what others are told; a takeover looks and inserts at once, as one that meets a taken
//! slot looks again. A client sends again what certainly failed, so that "answered" means that every operation has
//! *succeeded*, but for a put that finds its lease revoked.
//!
//! Two things of ADR 0041 need no step. Logs that are taken over with one commit are takeovers with nothing between them, and a
//! partition that is left unclaimed is one whose owner has nothing begun and takes no step until it is recalled.
//!
//! Taken as given: a leader's lease has lapsed when another one takes the system partition over (the `system` model), and
//! a replica has what the logs have up to a revision that some leader has published. Left out: batches of several
//! commands, versions in the index that are not durable (`Begun`), queues and routing, trimmed logs, and a lease that is
//! granted again.

mod engine;
mod hand_over;
mod leader;
mod lease;
mod log;
mod numbering;
mod owner;
mod reads;
mod state;
mod takeover;
mod tenure;
#[cfg(test)]
mod tests;

use self::log::{KEYS, Lease, Logs};
use self::state::{Leader, Phase, Stage, State};
use super::checker::{Model, Steps};
use super::clients::Clients;
use super::rule::{Rule, Rules};
use super::script::Script;
use super::set::Set;
use super::violation::{Promise, Violation};

/// How large a run is.
#[derive(Clone, Debug, Default)]
pub(crate) struct Config {
    /// Its places are keys.
    pub(crate) script: Script,
    /// The reads that are transactions which change nothing, each of one key.
    pub(crate) looks: Set,
    /// The writes that put their keys on the lease, each key once. If there is one, the lease is granted and revoked.
    pub(crate) attaches: Set,
    /// Whether the store is founded with one partition and split, or with two.
    pub(crate) is_split_later: bool,
    /// Whether the first leader may stop, and heartbeats are followed.
    pub(crate) hands_over: bool,
    pub(crate) budget: Budget,
}

/// How often each of these may still happen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Budget {
    pub(crate) loans: u8,
    /// A partition is taken back without consent: a line broke, or an owner sleeps or has died.
    pub(crate) seizures: u8,
    pub(crate) leader_changes: u8,
    /// A batch is late, and its writer takes the slot with a filler.
    pub(crate) fillers: u8,
}

/// The protocol as it is built with a configuration, and perhaps without a rule.
pub(crate) struct Lending {
    pub(crate) config: Config,
    pub(crate) rules: Rules,
}

impl Lending {
    fn keeps(&self, rule: Rule) -> bool {
        self.rules.keeps(rule)
    }

    /// How many partitions the store is founded with.
    fn founded(&self) -> u8 {
        if self.config.is_split_later { 1 } else { 2 }
    }
}

impl Model for Lending {
    type State = State;

    fn start(&self) -> State {
        let logs = Logs::founded(self.founded());
        let first =
            Leader { phase: Phase::Leads, pens: logs.ends, ..Leader::elected(logs.system, logs.count) };
        State {
            logs,
            leaders: [Some(first), None, None],
            owners: [None, None],
            clients: Clients::default(),
            looked: [0; KEYS],
            budget: self.config.budget,
        }
    }

    fn steps(&self, state: &State, steps: &mut Steps<State>) {
        self.elect(state, steps);
        for (who, leader) in state.all_leaders() {
            if leader.phase == Phase::TakesOver {
                self.candidate_steps(state, who, steps);
            } else {
                self.leader_steps(state, who, steps);
                self.tenure_steps(state, who, steps);
                self.lease_steps(state, who, steps);
                self.read_steps(state, who, steps);
                self.hand_over_steps(state, who, steps);
                self.heartbeat(state, who, steps);
            }
        }
        for (who, owner) in state.owners.iter().enumerate() {
            if let Some(owner) = owner {
                self.owner_steps(state, who, owner, steps);
            }
        }
    }

    /// An owner to whom nobody listens gets no revisions: when it has nothing begun, it is as good as gone.
    fn normalize(&self, state: &mut State) {
        for who in 0..state.owners.len() {
            let is_idle = state.owners[who].is_some_and(|owner| match owner.stage {
                Stage::Idle => true,
                Stage::Tells { changes, .. } => state.awaited(changes).is_none(),
                _ => false,
            });
            if is_idle && !state.is_listened_to(who) {
                state.owners[who] = None;
            }
        }
    }

    fn violation(&self, state: &State) -> Option<Violation> {
        let hanging = self.attached(&state.logs, state.logs.all());
        if state.logs.lease == Lease::Gone && !hanging.is_empty() {
            let particulars = format!("the keys {hanging} hang on a lease that is not there");
            return Some(Violation::new(Promise::NoKeyOutlivesItsLease, particulars));
        }
        for (who, leader) in state.all_leaders() {
            let published = leader.numbering.published;
            let missing = state.logs.through(published).without(leader.index);
            if !missing.is_empty() {
                let particulars = format!("L{who} has published {published} without the changes {missing}");
                return Some(Violation::new(Promise::WatchesMissNothing, particulars));
            }
        }
        state.clients.contradiction(&self.config.script, |write, _| usize::from(state.logs.all().has(write)))
    }

    fn is_answered(&self, state: &State) -> bool {
        let has_ended = self.config.attaches.is_empty() || state.logs.lease == Lease::Gone;
        state.clients.are_answered(&self.config.script) && has_ended && state.logs.count == 2
    }
}
