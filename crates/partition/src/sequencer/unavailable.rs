//! What needs a part of the engine that is unavailable stays out of batches: theirs would be stuck, and everything above their revisions
//! with them (ADR 0054).

use std::collections::BTreeSet;
use std::slice::from_ref;

use engine::UnavailableSpans;
use model::{KeyRange, Op, Txn};

use super::command::Answer;
use super::reach::{Reach, touched_by};
use super::{Command, Round, Sequencer};
use crate::error::TxnFailure;
use crate::shared_log::HeldLog;

/// Why a change has not happened that was put off.
pub(crate) const UNAVAILABLE: &str = "a write needs a region of TiKV that does not answer";

impl Sequencer {
    /// Takes out the commands that cannot be written now, and tells who waits for them. Of several logs those are let go that cannot be
    /// written: a batch has a slot in each that is held. Whether there were any of either.
    pub(super) fn put_off(&self, commands: &mut Vec<Command>, held: &mut Vec<HeldLog>) -> bool {
        let (unavailable, before) = (self.shared.engine.unavailable(), commands.len() + held.len());
        if unavailable.is_empty() {
            return false;
        }
        let is_down = |log: &HeldLog| unavailable.contains(&log.next_key());
        let down =
            BTreeSet::from_iter(held.iter().filter(|log| is_down(log)).map(|log| log.partition().place()));
        let in_hand = BTreeSet::from_iter(held.iter().map(|log| log.partition().place()));
        let is_held = |place| in_hand.contains(&place);
        let needs_log = |command: &Command| match self.reaches_all() {
            true => {
                let touched = self.shared.look_up(|map| touched_by(from_ref(command), map));
                touched
                    .into_iter()
                    .any(|place| down.contains(&place) || !is_held(place) && self.cannot_be_held(place))
            }
            false => !down.is_empty() && self.may_change(command),
        };
        held.retain(|log| !(self.reaches_all() && is_down(log)));
        let needs_them = |command: &mut Command| needs_log(command) || self.needs(command, &unavailable);
        for command in commands.extract_if(.., needs_them) {
            match command {
                Command::Txn(txn, reply) => reply.answer(Ok(Answer::PutOff(txn))),
                // Who ends a lease tries again by itself.
                detaching => detaching.fail(TxnFailure::Unavailable(UNAVAILABLE.to_owned())),
            }
        }
        commands.len() + held.len() < before
    }

    /// Whether others would be held in vain while the log at `place` is waited for: it would be stranded if it were fetched from its owner,
    /// and a batch that has it here may be stuck.
    pub(super) fn cannot_be_held(&self, place: usize) -> bool {
        let Reach::All(logs) = &self.reach else { return false };
        logs.at(place).is_some_and(|log| log.is_taken() && !log.is_stranded())
            && self.shared.is_log_unavailable(place)
    }

    /// Takes a round back that was certainly not written. Answers the commands that may get through without those that are put off; where
    /// none is, the others fail.
    pub(super) fn after_refusal(
        &mut self,
        round: Round,
        held: &mut Vec<HeldLog>,
        reason: String,
    ) -> Vec<Command> {
        let mut commands = self.undo(round);
        if !self.put_off(&mut commands, held) {
            // The keys of a lease first: which of them go depends on the commands before, and is not foreseen.
            let detaches = |command: &Command| matches!(command, Command::DeleteAttached(..));
            let (any_detaches, failure) = (commands.iter().any(detaches), TxnFailure::Unavailable(reason));
            let suspects = commands.extract_if(.., |command| detaches(command) || !any_detaches);
            suspects.for_each(|command| command.fail(failure.clone()));
        }
        commands.retain(|command| !command.is_abandoned());
        commands
    }

    /// Whether some way through a command writes a record of a key there.
    fn needs(&self, command: &Command, unavailable: &UnavailableSpans) -> bool {
        let space = &self.shared.space;
        let is_there = |keys: &KeyRange| {
            let spans = [space.index_span_of(keys), space.object_span(keys)];
            spans.into_iter().any(|span| unavailable.overlaps(&span.into()))
        };
        match command {
            Command::Txn(txn, _) => may_change_any(txn, &is_there),
            Command::DeleteAttached(lease, count, _) => {
                let range = self.shared.look_up(|map| map.range(self.place()));
                let state = self.shared.state.read();
                let mut doomed = state.attachments.within(*lease, &range).take(*count);
                doomed.any(|key| is_there(&KeyRange::single(key)))
            }
        }
    }
}

/// Whether some way through `txn` puts or deletes keys that are meant.
fn may_change_any(txn: &Txn, is_meant: &impl Fn(&KeyRange) -> bool) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match op {
        Op::Range(_) => false,
        Op::Put(put) => is_meant(&KeyRange::single(&put.key)),
        Op::Delete(delete) => is_meant(&delete.range),
        Op::Txn(nested) => may_change_any(nested, is_meant),
    })
}
