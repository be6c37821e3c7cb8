mod answer;
mod answered;
mod doomed;
mod leases;
mod put_off;

use std::sync::Arc;
use std::time::Duration;

use base::{Clock, PlantedBug, before, is_planted};
use bytes::Bytes;
use layout::log::PartitionId;
use layout::map::PartitionMap;
use model::{
    ChangeKind, Compare, CompareTarget, DeleteOp, Event, EventBatch, Key, KeyRange, Op, PutValue, RangeEnd,
    RangeOp, ReadRevision, Revision, Txn,
};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};

use crate::assignments::Assignments;
use crate::commands::Commands;
use crate::error::{ReadFailure, TxnFailure};
use crate::events::EventsPage;
use crate::lag::{LAGGING_READ_TIME_MAX, LAGGING_TIME_MIN};
use crate::leadership::{Leadership, NotConfirmed};
use crate::outcome::TxnOutcome;
use crate::ownership::Owned;
use crate::pins::Pin;
use crate::reader::View;
use crate::role::{Confirmed, Role};
use crate::rooms::Rooms;
use crate::route::only_touched;
use crate::sequencer::{Answer, Command, QueueRoom, Reply, TIME_LEFT_MIN};
use crate::splitting::{SplitFailure, Splitting};
use crate::state::{Follower, PartitionLoad, Shared};
use crate::traced::Traced;
pub use answer::{ANSWER_BYTES_MAX, CarriedOut};
use answered::Answered;
use put_off::Patience;

/// What waits for the sequencers, or for a turn at the engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Waiting {
    /// Transactions that it has not taken yet, nor set aside as overdue.
    pub txns: usize,
    /// About how many bytes those take, and those that are being committed, in pieces of 1 KiB.
    pub bytes: usize,
    /// Batches that wait for their turns, or at the [`Gate`](crate::Gate).
    pub batches: usize,
    /// Reads of the logs, and of the values before, that wait for their turns: those of watchers that are behind what memory holds.
    pub history_reads: usize,
}

/// A handle on all user keys, whose partitions this process owns when it leads. Cheap to clone.
#[derive(Clone)]
pub struct UserKeys {
    shared: Arc<Shared>,
    commands: Arc<Commands>,
    room: Arc<QueueRoom>,
    /// For those that are put off.
    put_off: Arc<Semaphore>,
    rooms: Rooms,
    leadership: Leadership,
    role: Arc<Role>,
    clock: Arc<dyn Clock>,
    owned: Arc<Owned>,
    assignments: Assignments,
    answered: Arc<Answered>,
}

impl UserKeys {
    pub(crate) fn new(
        shared: Arc<Shared>,
        (commands, rooms): (Arc<Commands>, Rooms),
        (owned, assignments): (Arc<Owned>, Assignments),
        (leadership, role, clock): (Leadership, Arc<Role>, Arc<dyn Clock>),
    ) -> UserKeys {
        let (room, put_off, answered) = (Arc::default(), put_off::room(), Arc::default());
        UserKeys {
            shared,
            commands,
            room,
            put_off,
            rooms,
            leadership,
            role,
            clock,
            owned,
            assignments,
            answered,
        }
    }

    pub(crate) fn room(&self) -> Arc<QueueRoom> {
        self.room.clone()
    }

    pub(crate) fn assignments(&self) -> &Assignments {
        &self.assignments
    }

    /// Whether this process owns the partition at this place for another one that leads.
    pub fn owns_at(&self, place: usize) -> bool {
        self.owned.has(place)
    }

    /// How many partitions this process owns: for another one that leads, or as the leader, which has what nobody else has.
    pub fn owned_count(&self) -> usize {
        match self.role.leads() {
            true => self.assignments.owners().borrow().iter().filter(|owner| owner.is_none()).count(),
            false => self.owned.count(),
        }
    }

    /// The only partition that `txn` touches, by its place; `None` when it touches several.
    pub fn place_of(&self, txn: &Txn) -> Option<usize> {
        self.shared.look_up(|map| only_touched(txn, map))
    }

    /// Whether this process carries such a transaction out: it leads, or owns the only partition that it touches.
    pub fn carries_out(&self, txn: &Txn) -> bool {
        self.role.leads() || self.owns(txn)
    }

    /// Whether this process owns the only partition that such a transaction touches, for another one that leads.
    pub fn owns(&self, txn: &Txn) -> bool {
        self.place_of(txn).is_some_and(|place| self.owned.has(place))
    }

    /// The newest revision that anybody was told to have happened: everything acknowledged so far is at or below it.
    ///
    /// With several partitions, something at or below it may still be on its way; reads wait for that.
    pub fn revision(&self) -> Revision {
        self.shared.newest()
    }

    /// Nothing at or below this revision can appear any more.
    pub fn published(&self) -> Revision {
        self.shared.published()
    }

    /// How many partitions the keys are split into.
    pub fn partition_count(&self) -> usize {
        self.shared.look_up(PartitionMap::count)
    }

    /// The partitions, as this process knows them now.
    pub fn partitions(&self) -> PartitionMap {
        self.shared.map()
    }

    /// How many keys the partition at this place has.
    pub fn keys_of(&self, place: usize) -> usize {
        self.keys_in(&self.shared.look_up(|map| map.range(place)))
    }

    /// What became visible of the partition at this place in this process.
    pub fn load_of(&self, place: usize) -> PartitionLoad {
        self.shared.load_of(place)
    }

    /// The keys that were put in the partition at this place, of the newest `count` changes, as far as recent history tells: each as often
    /// as it was, the newest first. What is deleted tells nothing of where writes will be.
    pub fn newest_puts(&self, place: usize, count: usize) -> Vec<Bytes> {
        let range = self.shared.look_up(|map| map.range(place));
        let state = self.shared.state.read();
        let newest = state.history.newest().flat_map(|batch| batch.events.iter().rev()).take(count);
        let puts = newest.filter(|event| event.change.kind != ChangeKind::Delete);
        puts.map(|event| event.change.key.bytes()).filter(|key| range.contains(key)).cloned().collect()
    }

    /// At most `count_max` keys of the partition at this place, in order, with equally many between any two.
    pub fn sample_of(&self, place: usize, count_max: usize) -> Vec<Bytes> {
        let range = self.shared.look_up(|map| map.range(place));
        self.shared.state.read().index.sample(&range, self.shared.published(), count_max)
    }

    /// Looks up what the partitions are now, when somebody says that there are so many.
    pub async fn look_for_partitions(&self, count: usize) -> Result<(), ReadFailure> {
        match count > self.partition_count() {
            true => self.rooms.look().await,
            false => Ok(()),
        }
    }

    /// Splits the partition that `key` belongs to before it, if this process leads. Answers the new one, which begins with
    /// `key`. No data moves, and nothing that is under way is disturbed: what touches the partition waits for a moment.
    ///
    /// Cancel-safety: a split whose future is dropped goes on.
    pub async fn split(&self, key: Key) -> Result<PartitionId, SplitFailure> {
        let (shared, assignments) = (self.shared.clone(), self.assignments.clone());
        Splitting { shared, assignments, rooms: self.rooms.clone() }.split(key).await
    }

    /// The revision below which history was given up.
    pub fn compacted(&self) -> Option<Revision> {
        self.shared.compacted()
    }

    /// How many keys exist.
    pub fn key_count(&self) -> usize {
        self.keys_in(&KeyRange::all())
    }

    /// What waits now.
    pub fn waiting(&self) -> Waiting {
        Waiting {
            txns: self.commands.waiting(),
            batches: self.shared.turns.waiting(),
            history_reads: self.shared.shared_steps.waiting() + self.shared.previous.waiting(),
            bytes: self.room.taken_bytes(),
        }
    }

    /// Tells `follower` of every batch from now on. Returns the published revision before the first of them.
    pub fn follow(&self, follower: Arc<dyn Follower>) -> Revision {
        self.shared.follow(follower)
    }

    /// Runs a transaction: durable when this returns, unless the failure says otherwise.
    ///
    /// No way through it may change a key twice, except by deletions that overlap: who makes it checks that.
    ///
    /// Cancel-safety: a transaction whose future is dropped may happen or not.
    pub async fn txn(&self, txn: Txn) -> Result<TxnOutcome, TxnFailure> {
        self.carry_out(txn, Duration::MAX).await?.load().await
    }

    /// As [`UserKeys::txn`], for who wants to know how large the answer is before it is in memory. It is given up at
    /// `deadline`, by the store's clock, and from 2 s before that goes behind all that have more time.
    pub async fn carry_out(&self, mut txn: Txn, deadline: Duration) -> Result<CarriedOut<'_>, TxnFailure> {
        let (mut patience, mut overdue_at) =
            (Patience::since(self.clock.now()), deadline.saturating_sub(TIME_LEFT_MIN));
        loop {
            txn = match self.submit(txn, overdue_at).await? {
                (Answer::Evaluated(mut evaluated), pin) => {
                    evaluated.branch.select();
                    self.answers_with(evaluated.revision);
                    return Ok(CarriedOut { keys: self, evaluated, pin });
                }
                (Answer::PutOff(txn), _) => txn,
            };
            // Boxed: it is rare, and each write would take room for it.
            Box::pin(self.pause_before_next_try(&txn, &mut patience)).await?;
            // Few are put off, and they are to hear in time that they have not happened.
            overdue_at = Duration::MAX;
        }
    }

    /// Sends a transaction to its sequencer, once.
    async fn submit(&self, txn: Txn, overdue_at: Duration) -> Result<(Answer, Option<Pin>), TxnFailure> {
        if !self.carries_out(&txn) {
            return Err(TxnFailure::Elsewhere);
        }
        // What the answer has to read must not be reclaimed before it is read.
        let pin = self.pin_for(&txn)?;
        let weight_bytes = weight_of(&txn);
        let (commands, partitions) =
            self.shared.look_up(|map| (self.commands.for_txn(&txn, map), map.count()));
        let mut doomed_keys = 0;
        let _ = self.count_doomed(&txn, &mut doomed_keys);
        if doomed_keys == self.shared.batch.txn_changes_max {
            // Boxed: it is rare, and each write would take room for it.
            Box::pin(self.refuse_too_large(&txn)).await?;
        }
        let command = |reply| Command::Txn(txn, Reply { doomed_keys, partitions, ..reply });
        Ok((self.ask(&commands, (weight_bytes, overdue_at), command).await?, pin))
    }

    /// A view of the state that `at` asks for: exact, and with everything that was acknowledged before the call, also by
    /// another process that may have taken over.
    pub async fn view(&self, at: ReadRevision) -> Result<View, ReadFailure> {
        self.confirm().await?;
        self.open(at).await
    }

    /// A view of the state that this process knows: exact, but another process may have gone on. Only what is not known
    /// here yet is asked of the leader, who has to be sure that it still is. What this process [has answered](UserKeys::answers_with) is
    /// waited for, a second at most.
    pub async fn serializable_view(&self, at: ReadRevision) -> Result<View, ReadFailure> {
        if at == ReadRevision::Latest {
            self.show_answered().await;
            self.reached(Revision::MAX).await?;
        }
        match self.open(at).await {
            Err(ReadFailure::FutureRevision) if !is_planted(PlantedBug::FutureUnasked) => {
                Box::pin(self.view(at)).await
            }
            known => known,
        }
    }

    /// A view of what is visible here, of the newest state that is not compacted: a process that does not lead may hear
    /// of a compaction before it hears of everything below.
    async fn open(&self, at: ReadRevision) -> Result<View, ReadFailure> {
        // What happened in one partition may be known before what came before it in another.
        if let ReadRevision::At(revision) = at
            && !is_planted(PlantedBug::ReadUnresolved)
        {
            self.reached(revision).await?;
        }
        loop {
            match View::open(self.shared.clone(), at) {
                Err(ReadFailure::Compacted(compacted)) if at == ReadRevision::Latest => {
                    self.arrived(compacted).await?;
                }
                opened => return opened,
            }
        }
    }

    /// Completes when it is certain that [`UserKeys::published`], read from then on, is not below any revision that was
    /// acknowledged before the call, also by another process that may have taken over; and that every follower has been told.
    pub async fn confirm(&self) -> Result<(), NotConfirmed> {
        if self.role.leads() {
            // First: what is acknowledged while the engine is asked need not be waited for.
            let newest = self.shared.newest();
            self.leadership.confirm().await?;
            if is_planted(PlantedBug::AcknowledgedUnawaited) {
                return Ok(());
            }
            return self.arrived(newest).await;
        }
        if *self.shared.lag.borrow() >= LAGGING_TIME_MIN {
            let (clock, confirming) = (self.clock.as_ref(), Box::pin(self.confirm_by_leader()));
            return before(clock, clock.now() + LAGGING_READ_TIME_MAX, confirming)
                .await
                .ok_or(NotConfirmed::Behind)?;
        }
        self.confirm_by_leader().await
    }

    /// As [`UserKeys::confirm`], for who can do without: it ends where that fails, and a leader does not ask whether it still is one.
    pub async fn try_confirm(&self) {
        let _ = match self.role.leads() {
            true => self.arrived(self.shared.newest()).await,
            false => self.confirm_by_leader().await,
        };
    }

    async fn confirm_by_leader(&self) -> Result<(), NotConfirmed> {
        let Confirmed { revision, compacted } = self.role.ask().await?;
        // Whoever was told of a compaction must find it here too.
        if let Some(compacted) = compacted {
            self.shared.raise_compacted(compacted);
        }
        self.arrived(revision).await
    }

    /// Completes when everything through `revision` is visible here, unless nobody was told of that revision yet.
    pub(crate) async fn reached(&self, revision: Revision) -> Result<(), NotConfirmed> {
        self.arrived(revision.min(self.shared.newest())).await
    }

    /// Completes when everything through `revision` is visible here, and every follower was told.
    async fn arrived(&self, revision: Revision) -> Result<(), NotConfirmed> {
        match self.shared.arrived(revision).await {
            true => Ok(()),
            false => Err(NotConfirmed::Behind),
        }
    }

    /// What happened in `range` from `from` on: the next step's worth. Those who ask for the same share the reads of the engine; for
    /// that `range` is kept for a while, and should have memory of its own. Reads of the logs take turns: others wait for a call
    /// that is not polled.
    pub async fn events(&self, from: Revision, range: &KeyRange) -> Result<EventsPage, ReadFailure> {
        self.shared.events(from, range).await
    }

    /// The published batch that has what came next after `revision`, while recent history has it.
    pub fn batch_after(&self, revision: Revision) -> Option<Arc<EventBatch>> {
        self.shared.state.read().history.after(revision).cloned()
    }

    /// The encoded version that an event replaced; `None` where there was none.
    pub async fn previous(&self, event: &Arc<Event>) -> Result<Option<Bytes>, ReadFailure> {
        self.shared.previous(event).await
    }

    /// Reads together what these events replaced, so that [`UserKeys::previous`] has it at hand for a while. What is gone or damaged is no
    /// error here. The caller bounds their number.
    pub async fn look_up_previous(&self, events: &[Arc<Event>]) -> Result<(), ReadFailure> {
        self.shared.look_up_previous(events).await
    }

    /// Waits until what a compaction at `revision` has freed is gone, but for what readers hold.
    /// [`ReadFailure::Corrupt`] when damage is in the way of that.
    pub async fn reclaimed(&self, revision: Revision) -> Result<(), ReadFailure> {
        let mut damage = self.shared.reclaim_damage.subscribe();
        for room in self.rooms.all() {
            let mut reclaimed = room.reclaimed.subscribe();
            // The senders live as long as this does.
            tokio::select! {
                biased;
                _ = reclaimed.wait_for(|done| done.is_some_and(|done| done >= revision)) => {}
                Ok(damage) = damage.wait_for(Option::is_some) => return damage.clone().map_or(Ok(()), Err),
            }
        }
        Ok(())
    }

    /// The newest compaction that this process has carried out in all partitions, but for what readers hold. Only a leader does.
    pub fn reclaimed_through(&self) -> Option<Revision> {
        self.rooms.all().iter().map(|room| *room.reclaimed.borrow()).min().flatten()
    }

    /// Frees also what changes at the compacted revision itself have replaced, which is else kept for watchers until a later
    /// compaction: one that has still to be told of such a change with its previous value is cancelled as compacted.
    ///
    /// For the process that leads.
    pub async fn free_replaced(&self) -> Result<(), ReadFailure> {
        let Some(compacted) = self.compacted() else { return Ok(()) };
        for partition in self.shared.map().ids() {
            self.shared.free_replaced(partition, compacted).await?;
        }
        Ok(())
    }

    /// Changes several times in a lease, as long as this process reaches the log that says who leads. Without that another one may
    /// lead, and write, and nothing here shows it.
    pub fn log_reached(&self) -> watch::Receiver<()> {
        self.leadership.reached()
    }

    /// The published revision, as it moves.
    pub fn revisions(&self) -> watch::Receiver<Revision> {
        self.shared.subscribe()
    }

    fn keys_in(&self, range: &KeyRange) -> usize {
        self.shared.state.read().index.count(range, self.shared.published())
    }

    fn pin_for(&self, txn: &Txn) -> Result<Option<Pin>, TxnFailure> {
        let Some(lowest) = lowest_read(txn, self.published()) else { return Ok(None) };
        if !self.shared.pins.are_counted() {
            // Another process reclaims, and knows nothing of what is read here.
            return Ok(None);
        }
        loop {
            // Only a branch that runs may fail the transaction for its revision: that is for the sequencer to say,
            // which lets no read below the compacted revision pass.
            let lowest = lowest.max(self.compacted().unwrap_or(Revision::NONE));
            match self.shared.pin(lowest) {
                Ok(pin) => return Ok(Some(pin)),
                // The compacted revision has moved meanwhile.
                Err(ReadFailure::Compacted(_)) => {}
                Err(failure) => return Err(failure.into()),
            }
        }
    }

    async fn ask<T>(
        &self,
        commands: &mpsc::Sender<Command>,
        (weight_bytes, overdue_at): (usize, Duration),
        command: impl FnOnce(Reply<T>) -> Command,
    ) -> Result<T, TxnFailure> {
        let stopping = || TxnFailure::Unavailable("the store is stopping".to_owned());
        let traced = Traced::queue();
        let room = self.room.take(weight_bytes, self.clock.as_ref(), overdue_at).await;
        let place = commands.reserve().await.map_err(|_| stopping())?;
        let (to, answer) = oneshot::channel();
        place.send(command(Reply { weight_bytes, overdue_at, traced, ..Reply::new(to, room) }));
        let lost = || TxnFailure::Undetermined("the store stopped before it answered".to_owned());
        answer.await.unwrap_or_else(|_| Err(lost()))
    }
}

/// The lowest revision that the answer of a transaction may have to be read at; `None` when there is nothing to read.
fn lowest_read(txn: &Txn, published: Revision) -> Option<Revision> {
    let of_op = |op: &Op| match op {
        Op::Range(RangeOp { revision: ReadRevision::At(revision), .. }) => Some((*revision).min(published)),
        Op::Range(_) => Some(published),
        Op::Put(put) => put.return_previous.then_some(published),
        Op::Delete(delete) => delete.return_previous.then_some(published),
        Op::Txn(nested) => lowest_read(nested, published),
    };
    txn.success.iter().chain(&txn.failure).filter_map(of_op).min()
}

fn weight_of(txn: &Txn) -> usize {
    let of_range = |range: &KeyRange| match range.end() {
        RangeEnd::Before(end) => OP_BYTES + range.start().len() + end.len(),
        RangeEnd::Single | RangeEnd::Unbounded => OP_BYTES + range.start().len(),
    };
    let of_op = |op: &Op| match op {
        Op::Range(RangeOp { range, .. }) | Op::Delete(DeleteOp { range, .. }) => of_range(range),
        Op::Put(put) => {
            let value_len = match &put.value {
                PutValue::Set(value) => value.len(),
                PutValue::Keep => 0,
            };
            OP_BYTES + put.key.as_slice().len() + value_len
        }
        Op::Txn(nested) => weight_of(nested),
    };
    let of_compare = |compare: &Compare| match &compare.target {
        CompareTarget::Value(value) => of_range(&compare.range) + value.len(),
        _ => of_range(&compare.range),
    };
    let ops = txn.success.iter().chain(&txn.failure).map(of_op);
    OP_BYTES + ops.chain(txn.compares.iter().map(of_compare)).sum::<usize>()
}

/// What an operation weighs beside its key and value, about.
const OP_BYTES: usize = 200;

#[cfg(test)]
mod tests {
    use model::CompareOperator;

    use super::*;

    #[test]
    fn a_transaction_weighs_at_least_as_much_as_the_keys_that_it_names() {
        let range = KeyRange::from_wire(vec![1; 10_000], vec![2; 10_000]).unwrap();
        let (operator, target) = (CompareOperator::Equal, CompareTarget::Version(1));
        let txn = Txn {
            compares: vec![Compare { range: range.clone(), operator, target }],
            success: vec![Op::Range(RangeOp::of(range.clone()))],
            failure: vec![Op::Delete(DeleteOp { range, return_previous: false })],
        };
        assert!(weight_of(&txn) > 60_000, "{}", weight_of(&txn));
    }
}
