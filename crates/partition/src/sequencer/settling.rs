//! Commits a round that was evaluated, and then publishes it or takes it back.

use std::sync::Arc;

use base::Failure;
use bytes::Bytes;
use engine::{Batch, BatchClass, Write};
use foldhash::{HashMap, HashMapExt, HashSet, HashSetExt};
use layout::log::{Body, PartitionId, Slot};
use layout::{KeySpace, Packer};
use model::{Change, ChangeKind, Event, Key, Revision};

use super::{Command, Done, Evaluated, Reply, Round, Sequencer};
use crate::error::TxnFailure;
use crate::evaluate::{Pending, take_back};
use crate::history::event_to_keep;
use crate::log_writer::{AppendError, LogWriter, append_to_all};
use crate::shared_log::HeldLog;
use crate::source::Source;
use crate::state::Move;
use crate::traced::Step;

impl Sequencer {
    /// Writes the round's changes as one batch, which proves that nobody has taken over. What only looked needs that
    /// proof as well: the state that it saw may be another's past.
    ///
    /// A partition that was only looked at gets a slot too: its owner could be another one by now.
    pub(super) async fn append(&mut self, round: &Round, held: &mut [HeldLog]) -> Result<(), AppendError> {
        let Some(before) = round.numbers.as_ref().map(|numbers| numbers.first.previous()) else {
            held.iter().try_for_each(|log| log.check_known()).map_err(AppendError::Closed)?;
            if self.may_have_seen_later(round.told) {
                return Err(AppendError::Deposed("another process owns the partition by now".to_owned()));
            }
            return if round.is_confirmed { Ok(()) } else { self.source.confirm().await };
        };
        let class = if round.puts() { BatchClass::Normal } else { BatchClass::Reclaim };
        let bodies = self.bodies(round, held);
        let space = &self.shared.space;
        let records = || Batch {
            writes: writes_of(&round.pending, space, before),
            class,
            is_impatient: true,
            time_max: None,
        };
        let mut logs: Vec<&mut LogWriter> = held.iter_mut().map(|log| &mut **log).collect();
        append_to_all(&mut logs, bodies, self.newest, records).await
    }

    /// Whether this is an owner beside the leader whose index may have what others did to its keys above `told`. After a split that is
    /// counted for another partition.
    fn may_have_seen_later(&self, told: Revision) -> bool {
        let Source::Leader(asking) = &self.source else { return false };
        self.shared.is_changed_by_others(self.place(), told)
            || self.shared.look_up(|map| map.range(self.place())) != asking.keys
    }

    /// What each log's slot says.
    fn bodies(&self, round: &Round, held: &[HeldLog]) -> Vec<Body> {
        let changes = round.pending.iter().map(|pending| pending.change.clone());
        if held.len() == 1 {
            return vec![Body::Changes(changes.collect())];
        }
        let mut of_partition: HashMap<_, Vec<Change>> = HashMap::with_capacity(held.len());
        self.shared.look_up(|map| {
            for change in changes {
                let place = map.place_of(change.key.as_slice());
                of_partition.entry(PartitionId::at(place)).or_default().push(change);
            }
        });
        let mut body =
            |log: &HeldLog| Body::Changes(of_partition.remove(&log.partition()).unwrap_or_default());
        held.iter().map(&mut body).collect()
    }

    pub(super) fn settle(
        &mut self,
        mut round: Round,
        outcome: Result<(), AppendError>,
        held: &[HeldLog],
    ) -> Result<(), Failure> {
        match outcome {
            Ok(()) => {
                self.publish(round, held.first().map_or(Slot(0), |log| log.end().0));
                Ok(())
            }
            Err(AppendError::NoSpace(reason)) => {
                self.fail(round, &TxnFailure::NoSpace(reason));
                Ok(())
            }
            Err(AppendError::Refused(reason)) => {
                self.fail(round, &TxnFailure::Unavailable(reason));
                Ok(())
            }
            Err(AppendError::Deposed(reason) | AppendError::Closed(reason)) => {
                self.fail(round, &self.not_done(&reason));
                Err(Failure { task: "sequencer", reason })
            }
            Err(AppendError::Unknown(reason)) => {
                // Its numbers stay open: it may have happened, and nothing above it may be shown as if it had not.
                round.numbers = None;
                self.fail(round, &TxnFailure::Undetermined(reason.clone()));
                Err(Failure { task: "sequencer", reason })
            }
        }
    }

    fn publish(&mut self, mut round: Round, slot: Slot) {
        self.tell_of_traced(&mut round);
        let begun = round.begun.take();
        let Some(numbers) = round.numbers else {
            return round.done.into_iter().for_each(Done::answer);
        };
        let (events, moves) = self.events_of(round.pending);
        if !moves.is_empty() {
            if let Source::Here { numbering, .. } = &self.source {
                numbering.is_durable(&numbers);
            }
            self.shared.state.write().attach(&moves);
        }
        // The leader publishes it as soon as it knows.
        drop(begun);
        self.source.happened(numbers, (slot, events), round.done);
    }

    /// The events of changes that are durable, and the keys that they put on another lease.
    fn events_of(&self, changes: Vec<Pending>) -> (Vec<Arc<Event>>, Vec<Move>) {
        let mut events = Vec::with_capacity(changes.len());
        let mut moves = Vec::new();
        for pending in changes {
            let (before, after) = (pending.lease_before, pending.lease_after());
            if before != after {
                // A copy, because attachments live longer than what the request's key shares its bytes with.
                let key = Key::new(Bytes::copy_from_slice(pending.change.key.as_slice()));
                moves.extend(key.map(|key| (key, before, after)));
            }
            let key_value = pending.key_value();
            let event = event_to_keep(pending.change, key_value);
            self.shared.values.changed(&pending.object_key, &event);
            events.push(Arc::new(event));
        }
        if self.reaches_all() {
            // As the logs tell them later: within a revision, partition by partition.
            self.shared.look_up(|map| {
                for of_revision in
                    events.chunk_by_mut(|one, next| one.change.revision == next.change.revision)
                {
                    of_revision.sort_by_key(|event| map.place_of(event.change.key.as_slice()));
                }
            });
        }
        (events, moves)
    }

    /// Those who follow are told which of the round's changes are traced, before they are told of the changes.
    fn tell_of_traced(&self, round: &mut Round) {
        for done in &mut round.done {
            if let Done::Txn { reply: Reply { traced: Some(traced), .. }, answer, .. } = done {
                traced.begin(Step::Publish);
                if let Ok(Evaluated { revision, changed: true, .. }) = answer {
                    self.shared.traced(*revision, traced.request());
                }
            }
        }
    }

    fn fail(&mut self, mut round: Round, failure: &TxnFailure) {
        self.take_back(&mut round);
        round.done.into_iter().for_each(|done| done.fail(failure));
    }

    /// Takes a round back, tells those who put something that there is no space, and gives the others back.
    pub(super) fn refuse_puts(&mut self, mut round: Round, reason: &str) -> Vec<Command> {
        self.take_back(&mut round);
        let mut rest = Vec::new();
        for done in round.done {
            match done {
                Done::Txn { reply, puts: true, .. } => {
                    reply.answer(Err(TxnFailure::NoSpace(reason.to_owned())));
                }
                done => rest.push(done.command()),
            }
        }
        rest
    }

    /// Takes a round back, and answers its commands.
    pub(super) fn undo(&self, mut round: Round) -> Vec<Command> {
        self.take_back(&mut round);
        round.done.into_iter().map(Done::command).collect()
    }

    /// The round has not happened. Its numbers were shown to nobody, so that others may have them.
    fn take_back(&self, round: &mut Round) {
        take_back(&round.pending, &mut self.shared.state.write().index);
        self.give_all_back(round);
    }
}

/// The index and object records of changes. A key that several transactions of the batch changed has one index
/// record, that of the last, and an object record for each.
///
/// `before` lies above the revisions of all earlier batches.
fn writes_of(pending: &[Pending], space: &KeySpace, before: Revision) -> Vec<Write> {
    let mut writes = Vec::with_capacity(pending.len() * 2 + 1);
    // Most batches change each key once, and then there is nothing to look out for.
    let changed_again = pending.iter().any(|pending| pending.follows > before);
    let mut indexed = HashSet::new();
    let mut packer = Packer::for_changes(space, pending.iter().map(|pending| &pending.object_key));
    for Pending { change, object_key, object, .. } in pending.iter().rev() {
        let object = object.clone().unwrap_or_else(|| space.encode_tombstone(object_key));
        writes.push(Write::Put(packer.copy(object_key), object));
        if changed_again && !indexed.insert(&change.key) {
            continue;
        }
        let index_key = packer.index_key(change.key.as_slice());
        writes.push(match &change.kind {
            ChangeKind::Put(meta) => {
                let record = packer.encode_index(&index_key, meta);
                Write::Put(index_key, record)
            }
            ChangeKind::Delete => Write::Delete(index_key),
        });
    }
    writes
}
