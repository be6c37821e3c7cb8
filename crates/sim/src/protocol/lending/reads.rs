//! Reads, transactions that change nothing, and what clients are told.

use super::log::Lease;
use super::state::{Command, State, small};
use super::{Lending, Steps};
use crate::protocol::clients::{Answer, Fate, Progress, Read};
use crate::protocol::rule::Rule;
use crate::protocol::set::Set;
use crate::protocol::violation::{Promise, Violation};

impl Lending {
    /// `UserKeys::view`. A follower asks the leader and waits for the same stream, so that it shows nothing else.
    pub(super) fn read_steps(&self, state: &State, who: usize, steps: &mut Steps<State>) {
        let leader = state.leader(who);
        let (newest, published) = (leader.numbering.newest, leader.numbering.published);
        let asked = [small(who); 2];
        for number in self.plain_reads() {
            let read = state.clients.reads[number];
            let mut next = *state;
            match read.progress {
                // `UserKeys::confirm`.
                Progress::NotInvoked if state.is_confirmed(who) || !self.keeps(Rule::ReadChecksTheLease) => {
                    let revision = if self.keeps(Rule::ReadWaitsForTheNewest) { newest } else { published };
                    next.clients.invoke_read(number);
                    next.clients.grant(number, revision, asked);
                    steps.add(next, || format!("L{who} confirms revision {revision} for r{number}"));
                }
                // `View::open`.
                Progress::Granted if read.epochs == asked && published >= read.revision => {
                    let shown = leader.index.and(state.logs.through(published));
                    let violation = self.answer(&mut next, number, published, shown);
                    steps.add_checked(next, violation, || format!("L{who} answers r{number} at {published}"));
                }
                // `NotConfirmed::Behind`.
                Progress::Granted if read.epochs == asked && !state.is_confirmed(who) => {
                    next.clients.reads[number] = Read::default();
                    steps.add(next, || format!("L{who} gives r{number} up"));
                }
                _ => {}
            }
        }
    }

    /// The reads that are no transactions.
    pub(super) fn plain_reads(&self) -> impl Iterator<Item = usize> {
        (0..self.config.script.reads.len()).filter(|&read| !self.config.looks.has(read))
    }

    /// `Sequencer::only_looked`: what a command that has changed nothing answers, at `revision`, by who knows `index`.
    pub(super) fn answer_unchanged(
        &self,
        state: &mut State,
        command: Command,
        revision: u8,
        index: Set,
    ) -> Option<Violation> {
        match command {
            Command::Look(read) => {
                for key in self.config.script.reads[usize::from(read)].iter() {
                    state.looked[key] = state.looked[key].max(revision);
                }
                self.answer(state, read.into(), revision, index)
            }
            Command::Write(write) => {
                state.clients.reset_write(write.into(), Fate::Failed);
                (state.logs.lease == Lease::Live).then(|| {
                    Violation::new(
                        Promise::GrantedLeasesAreThere,
                        format!("{command} is told that it is not"),
                    )
                })
            }
            Command::Detach | Command::Split => None,
        }
    }

    fn answer(&self, state: &mut State, read: usize, header: u8, index: Set) -> Option<Violation> {
        let (script, logs) = (&self.config.script, state.logs);
        let of_key = |changes, key| self.within(changes, Set::default().with(key));
        let later = self.within(index, script.reads[read]).without(logs.through(header));
        let mut violation = (!later.is_empty()).then(|| {
            let particulars = format!("read r{read} at revision {header} has the later changes {later}");
            Violation::new(Promise::ReadsAreExact, particulars)
        });
        for place in script.reads[read].iter() {
            let answer = Answer { read, place, header, shown: of_key(index, place) };
            violation =
                violation.or(state.clients.answer(script, answer, |key, at| of_key(logs.through(at), key)).0);
        }
        violation
    }
}

impl State {
    /// The client of a command calls, if it has one.
    pub(super) fn invoke(&mut self, command: Command) {
        match command {
            Command::Write(write) => self.clients.invoke_write(write.into()),
            Command::Look(read) => self.clients.invoke_read(read.into()),
            Command::Detach | Command::Split => {}
        }
    }

    /// The command was certainly not carried out, and will be sent again.
    pub(super) fn send_away(&mut self, command: Command) {
        match command {
            Command::Write(write) => self.clients.reset_write(write.into(), Fate::NotInvoked),
            Command::Look(read) => self.clients.reads[usize::from(read)] = Read::default(),
            Command::Detach | Command::Split => {}
        }
    }

    /// `Done::answer`, if a client waits for one of these changes.
    pub(super) fn acknowledge(&mut self, changes: Set, revision: u8) -> Option<Violation> {
        let write = self.awaited(changes)?;
        let violation = self.clients.acknowledge(write, revision);
        self.clients.reset_write(write, Fate::Acknowledged);
        violation
    }
}
