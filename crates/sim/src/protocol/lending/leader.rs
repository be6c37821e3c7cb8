//! What a leader writes itself: transactions of one partition and of two, the keys of a lease, and the split.

use super::engine::Outcome;
use super::log::{End, Lease, PARTITIONS, partitions_of, range};
use super::state::{Batch, Command, Hold, Leader, State, small};
use super::{Lending, Steps};
use crate::protocol::clients::{Fate, Progress};
use crate::protocol::rule::Rule;
use crate::protocol::set::Set;
use crate::protocol::violation::Violation;

impl Lending {
    pub(super) fn leader_steps(&self, state: &State, who: usize, steps: &mut Steps<State>) {
        let leader = state.leader(who);
        for (command, keys) in self.commands(state) {
            self.carry_out(state, who, (command, keys), steps);
        }
        for partition in 0..usize::from(leader.count) {
            let keys = range(partition, leader.count);
            if self.has_to_detach(state, leader, keys) {
                self.carry_out(state, who, (Command::Detach, keys), steps);
            }
            if let Some(batch) = leader.batches[partition] {
                self.commit_steps(
                    state,
                    (&|| format!("L{who}"), batch),
                    |next, batch| next.leader_mut(who).batches[partition] = Some(batch),
                    |next, outcome| self.settle_own(next, (who, partition), batch, outcome),
                    steps,
                );
            }
        }
        self.split(state, who, steps);
    }

    /// The transactions that clients may send now, each with the keys that it touches.
    pub(super) fn commands(&self, state: &State) -> impl Iterator<Item = (Command, Set)> {
        let script = &self.config.script;
        let writes = (0..script.writes.len()).filter(|&write| {
            let has_its_lease = !self.config.attaches.has(write) || state.logs.lease != Lease::NotGranted;
            state.clients.writes[write].fate == Fate::NotInvoked && has_its_lease
        });
        let looks = self
            .config
            .looks
            .iter()
            .filter(|&read| state.clients.reads[read].progress == Progress::NotInvoked);
        let writes = writes.map(|write| (Command::Write(small(write)), script.writes[write].touches()));
        writes.chain(looks.map(|read| (Command::Look(small(read)), script.reads[read])))
    }

    /// `Sequencer::commit` with `Source::Here`, until the batch is sent. Liveness is looked at with the number in hand.
    fn carry_out(
        &self,
        state: &State,
        who: usize,
        (command, keys): (Command, Set),
        steps: &mut Steps<State>,
    ) {
        let leader = state.leader(who);
        let Some(pens) = self.hold_for(state, leader, keys) else { return };
        let is_refused = self.attaches(command) && leader.lease != Lease::Live;
        let mut next = *state;
        next.invoke(command);
        if is_refused || matches!(command, Command::Look(_)) {
            if state.is_confirmed(who) || !self.keeps(Rule::LeaderThatLooksChecksItsLease) {
                let violation =
                    self.answer_unchanged(&mut next, command, leader.numbering.newest, leader.index);
                steps.add_checked(next, violation, || {
                    format!("L{who} answers {command}, which changes nothing")
                });
            }
            return;
        }
        let revision = next.leader_mut(who).numbering.take();
        let batch = self.evaluate(state, (command, revision), (leader.index, keys), pens);
        let Some((first, _)) = batch.slots().next() else { return };
        next.leader_mut(who).batches[first] = Some(batch);
        steps.add(next, || format!("L{who} sends {command} at revision {revision}"));
    }

    /// `Sequencer::hold_for`: the pens of all logs that the keys need, when none is away or in use.
    fn hold_for(&self, state: &State, leader: &Leader, keys: Set) -> Option<[Option<End>; PARTITIONS]> {
        let partitions = partitions_of(keys, leader.count);
        let goes_ahead = partitions.iter().count() > 1 && !self.keeps(Rule::SpanningRecallsFirst);
        let mut pens = [None; PARTITIONS];
        for partition in partitions.iter() {
            pens[partition] = Some(match leader.holds[partition] {
                _ if leader.is_writing(partition) => return None,
                Hold::Here => leader.pens[partition],
                Hold::Lent { .. } if goes_ahead => state.logs.ends[partition],
                _ => return None,
            });
        }
        Some(pens)
    }

    /// `Splitting::carry_out` and `Splitting::write`: the map, the child's first slot and the parent's next one.
    fn split(&self, state: &State, who: usize, steps: &mut Steps<State>) {
        let leader = state.leader(who);
        if leader.count > 1 || !leader.is_free(0) {
            return;
        }
        let parent = leader.pens[0];
        let child = End { slot: 0, epoch: leader.system.epoch, revision: parent.revision };
        let pens = [self.keeps(Rule::SplitIsFenced).then_some(parent), Some(child)];
        let batch = self.evaluate(state, (Command::Split, parent.revision), Default::default(), pens);
        let mut next = *state;
        next.leader_mut(who).batches[0] = Some(batch);
        steps.add(next, || format!("L{who} sends the split"));
    }

    /// `Sequencer::settle` with `Source::Here`, and `Splitting::begin`.
    fn settle_own(
        &self,
        state: &mut State,
        (who, first): (usize, usize),
        batch: Batch,
        outcome: Outcome,
    ) -> Option<Violation> {
        let ends = state.logs.ends;
        let leader = state.leader_mut(who);
        leader.batches[first] = None;
        for (partition, pen) in batch.slots() {
            match outcome {
                Outcome::Durable => leader.pens[partition] = pen.behind(batch.revision),
                Outcome::Refused if partition == first => leader.pens[partition] = ends[partition],
                // Behind a filler the code does not see that another log is lost: it fails there again, without end.
                _ if ends[partition].slot != pen.slot => leader.holds[partition] = Hold::Lost,
                _ => {}
            }
        }
        let is_durable = outcome == Outcome::Durable;
        if batch.command == Command::Split {
            leader.count += u8::from(is_durable);
            return None;
        }
        let changes = if is_durable { batch.changes } else { Set::default() };
        self.settle_number(leader, batch.revision, changes);
        if !is_durable {
            state.send_away(batch.command);
        }
        state.acknowledge(changes, batch.revision)
    }

    /// `Numbering::happened_elsewhere`, and its like for a batch of the leader's own.
    pub(super) fn settle_number(&self, leader: &mut Leader, number: u8, changes: Set) {
        leader.index = leader.index.or(changes);
        leader.numbering.settle(number, !changes.is_empty(), self.keeps(Rule::PublishedInOrder));
        leader.earlier = leader.earlier.and(leader.numbering.open);
    }
}
