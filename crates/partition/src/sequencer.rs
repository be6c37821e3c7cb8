//! The owner's loop: takes waiting transactions, evaluates them in order, commits them as one batch, publishes.
//!
//! It never waits for a batch to fill: while one is being committed the next one gathers, so that batches grow
//! with the load and cost nothing when there is none. One commit is in flight at a time.
//!
//! Each partition has one, for the transactions that touch no other. One more takes those that touch several: it holds
//! the logs of all of them, in their order, while it evaluates and commits, and writes a slot of each. Where batches span
//! partitions ([`BatchLimits::spans_partitions`]) that one takes all transactions.

mod reach;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use base::{Failure, OthersFirst, PlantedBug, is_planted};
use bytes::Bytes;
use engine::{BatchClass, Write};
use futures_util::FutureExt;
use layout::KeySpace;
use layout::log::{Body, PartitionId, Slot};
use layout::system::Alarm;
use model::{Change, ChangeKind, Event, Key, LeaseId, Op, PutLease, Revision, Txn};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};

use crate::begun::BegunBatch;
use crate::error::{ReadFailure, TxnFailure};
use crate::evaluate::{
    Evaluation, Leases, NotEvaluated, Pending, Present, delete_attached, evaluate, take_back,
};
use crate::index::Index;
use crate::log_writer::{AppendError, LogWriter, append_to_all};
use crate::numbering::Numbers;
use crate::open::BatchLimits;
use crate::outcome::{BranchOutcome, Unread};
use crate::shared_log::HeldLog;
use crate::source::{Basis, Source};
use crate::state::{AtHand, Move, Shared, State};
use crate::traced::{Step, Traced};
use crate::values::Found;
pub(crate) use reach::{Reach, SendAgain};

/// A batch takes at most this many transactions: enough to share an fsync among all that wait, few enough that the
/// first of them does not wait long for the evaluation of the last.
const BATCH_TXNS_MAX: usize = 4096;
/// Of the length of a key, so much counts as one change more.
const KEY_BYTES_PER_CHANGE: usize = 128;
/// What a key that is deleted with its lease adds to a batch, about: two records and its part of the slot.
const DETACHED_KEY_BYTES: usize = 256;
/// How many transactions may wait for the sequencer; who comes later waits to wait.
pub(crate) const QUEUE_TXNS_MAX: usize = 8192;
/// A transaction that keeps asking for other values is given up. Each round decides the compares of one more level
/// of nesting, and no decoder lets more than a hundred levels through.
const ROUNDS_MAX: usize = 128;
/// A transaction may compare and keep values of so many bytes together: more than 128 of the largest by default.
const NEEDED_BYTES_MAX: usize = 256 << 20;
/// What a key takes in memory that a transaction has looked at, about.
const LOOKED_AT_KEY_BYTES: usize = 200;

/// What the sequencer is asked to do.
pub(crate) enum Command {
    Txn(Txn, Reply<Evaluated>),
    /// Delete up to so many of the partition's keys that hang on a lease.
    DeleteAttached(LeaseId, usize, Reply<Detached>),
}

/// Where an answer goes, and the room in the queue that the command takes until then.
pub(crate) struct Reply<T> {
    pub(crate) to: oneshot::Sender<Result<T, TxnFailure>>,
    pub(crate) room: OwnedSemaphorePermit,
    pub(crate) weight_bytes: usize,
    /// How many partitions were known when the command was sent where it is: it belongs there as long as there are no more.
    pub(crate) partitions: usize,
    /// Of a request that is traced.
    pub(crate) traced: Option<Box<Traced>>,
}

/// The outcome of a transaction, its ranges still to be loaded.
pub(crate) struct Evaluated {
    pub(crate) revision: Revision,
    /// Whether it changed anything.
    pub(crate) changed: bool,
    pub(crate) branch: BranchOutcome<Unread, Found>,
}

/// What became of the keys that hung on a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Detached {
    /// How many keys were deleted now.
    pub deleted: usize,
    /// How many still hang on it. One partition counts only so far that this is 0 if and only if none does.
    pub left: usize,
}

/// A command that was evaluated, and what it will answer when the batch is durable.
pub(crate) enum Done {
    Txn {
        txn: Txn,
        reply: Reply<Evaluated>,
        /// A failure too is only true once what it was seen on is durable.
        answer: Result<Evaluated, TxnFailure>,
        puts: bool,
    },
    Detached {
        lease: LeaseId,
        count: usize,
        reply: Reply<Detached>,
        answer: Detached,
    },
}

impl Done {
    /// Gives the answer.
    pub(crate) fn answer(self) {
        match self {
            Done::Txn { reply, answer, .. } => reply.answer(answer),
            Done::Detached { reply, answer, .. } => reply.answer(Ok(answer)),
        }
    }

    /// Gives this answer instead.
    pub(crate) fn fail(self, failure: &TxnFailure) {
        match self {
            Done::Txn { reply, answer: Err(seen), .. } if is_planted(PlantedBug::ToldOfFailedBatch) => {
                reply.answer(Err(seen));
            }
            Done::Txn { reply, .. } => reply.answer(Err(failure.clone())),
            Done::Detached { reply, .. } => reply.answer(Err(failure.clone())),
        }
    }

    /// The command again.
    fn command(self) -> Command {
        match self {
            Done::Txn { txn, reply, .. } => Command::Txn(txn, reply),
            Done::Detached { lease, count, reply, .. } => Command::DeleteAttached(lease, count, reply),
        }
    }
}

/// The batch that is being put together.
struct Round {
    /// None while nobody in it may change anything.
    numbers: Option<Numbers>,
    /// Of an owner that does not lead, until the fate of the numbers is known.
    begun: Option<BegunBatch>,
    /// What who only looks may be told.
    told: Revision,
    leases: Arc<dyn Leases>,
    alarms: Vec<Alarm>,
    /// In the order of their revisions.
    pending: Vec<Pending>,
    done: Vec<Done>,
    /// The values that transactions of the round needed so far.
    at_hand: AtHand,
    /// About how many bytes it holds that its requests did not bring: these values, copies of them, and keys of ranges.
    grown_bytes: usize,
}

pub(crate) struct Sequencer {
    pub(crate) shared: Arc<Shared>,
    pub(crate) source: Source,
    pub(crate) reach: Reach,
    /// The revision of the newest state that a command sees, what is being committed included.
    pub(crate) newest: Revision,
}

impl Sequencer {
    /// Runs until every sender of commands is gone, or the partition is recalled or lost.
    pub(crate) async fn run(mut self, commands: &mut mpsc::Receiver<Command>) -> Result<(), Failure> {
        let mut others_first = OthersFirst::default();
        loop {
            let first = tokio::select! {
                biased;
                () = self.source.recalled() => return Ok(()),
                first = commands.recv() => first,
            };
            let Some(first) = first else { return Ok(()) };
            // The first one that comes would be a batch of its own, though others are about to come.
            others_first.run().await;
            let gathered = self.gather(first, commands);
            others_first.found(gathered.len());
            self.commit_all(gathered).await?;
        }
    }

    /// Carries the commands out: as a rule in one batch. What is left when the partition is recalled or lost is not begun.
    async fn commit_all(&mut self, mut commands: Vec<Command>) -> Result<(), Failure> {
        loop {
            let mut later = Vec::new();
            let committed = self.commit(commands, &mut later).await;
            if committed.is_err() || later.is_empty() || self.source.recalled().now_or_never().is_some() {
                let reason =
                    committed.as_ref().err().map_or("the store is stopping", |failure| &failure.reason);
                later.into_iter().for_each(|command| command.fail(self.not_done(reason)));
                return committed;
            }
            commands = later;
        }
    }

    /// The failure of what was certainly not done, and will not be here. Where the leader is another process, it finds who does it.
    fn not_done(&self, reason: &str) -> TxnFailure {
        match self.source {
            Source::Here { .. } => TxnFailure::Unavailable(reason.to_owned()),
            Source::Leader(_) => TxnFailure::Elsewhere,
        }
    }

    /// What is there, up to a batch: with at most about twice `changes_max` changes.
    fn gather(&self, first: Command, commands: &mut mpsc::Receiver<Command>) -> Vec<Command> {
        let BatchLimits { changes_max, bytes_max, .. } = self.shared.batch;
        // Where there is no limit, a range must not end the batch: those behind it would wait for a commit more.
        let of_range = if changes_max == usize::MAX { 1 } else { changes_max };
        let (mut weight_bytes, mut changes) = self.weigh(&first, of_range);
        let mut gathered = Vec::with_capacity(BATCH_TXNS_MAX.min(1 + commands.len()));
        gathered.push(first);
        while gathered.len() < BATCH_TXNS_MAX && weight_bytes < bytes_max && changes < changes_max {
            let Ok(command) = commands.try_recv() else { break };
            let (more_bytes, more_changes) = self.weigh(&command, of_range);
            weight_bytes += more_bytes;
            changes = changes.saturating_add(more_changes);
            gathered.push(command);
        }
        gathered
    }

    /// About how many bytes a command adds to a batch, and how many keys it changes at most; of a range that it deletes nobody
    /// knows yet, and `of_range` counts.
    fn weigh(&self, command: &Command, of_range: usize) -> (usize, usize) {
        match command {
            Command::Txn(txn, reply) => (reply.weight_bytes, changes_of(txn, of_range)),
            // By the keys that are there: most leases have far fewer than may be deleted at a time.
            Command::DeleteAttached(lease, count, reply) => {
                let keys = self.attached(*lease, *count);
                (reply.weight_bytes + keys * DETACHED_KEY_BYTES, keys)
            }
        }
    }

    /// Carries the commands out as one batch, but for those that it has no room for after all: these are added to `later`.
    async fn commit(&mut self, commands: Vec<Command>, later: &mut Vec<Command>) -> Result<(), Failure> {
        let Some((mut held, mut commands)) = self.hold_for(commands).await else { return Ok(()) };
        if commands.is_empty() {
            return Ok(());
        }
        loop {
            let mut round = match self.begin(&commands).await {
                Ok(round) => round,
                Err(reason) => {
                    // Whoever owns the partition next carries them out.
                    commands.into_iter().for_each(|command| command.fail(TxnFailure::Elsewhere));
                    return Err(Failure { task: "sequencer", reason });
                }
            };
            later.extend(self.evaluate_all(commands, &mut round).await);
            let commits = Step::Commit { txns: round.done.len(), revision: self.newest };
            round.traced().for_each(|traced| traced.begin(commits));
            match self.append(&round, &mut held).await {
                // The disk is full for new data; what frees space must still get through. That can turn into a put
                // without the puts before it, so that it may take more than one try; each has fewer commands.
                Err(AppendError::NoSpace(reason)) if round.puts() => {
                    commands = self.refuse_puts(round, &reason)
                }
                outcome => return self.settle(round, outcome, &held),
            }
        }
    }

    /// Numbers are taken for all that may need one, and only while the logs are held: whatever was acknowledged before a
    /// command came has a lower one.
    async fn begin(&mut self, commands: &[Command]) -> Result<Round, String> {
        let count = commands.iter().filter(|command| self.may_change(command)).count();
        let leases = || commands.iter().flat_map(Command::leases).collect();
        let Basis { numbers, newest, leases, alarms } = self.source.take(count, leases, &self.shared).await?;
        self.newest = numbers.as_ref().map_or(newest, |numbers| numbers.first.previous());
        let begun = match (&self.source, &numbers) {
            (Source::Leader(_), Some(numbers)) => {
                let begun = self.shared.begun.begin(self.place(), numbers.first);
                Some(begun.ok_or_else(|| "another process owns the partition by now".to_owned())?)
            }
            _ => None,
        };
        let (pending, done) = (Vec::with_capacity(count), Vec::with_capacity(commands.len()));
        Ok(Round {
            numbers,
            begun,
            told: newest,
            leases,
            alarms,
            pending,
            done,
            at_hand: AtHand::default(),
            grown_bytes: 0,
        })
    }

    /// Whether some way through the command changes something.
    fn may_change(&self, command: &Command) -> bool {
        match command {
            Command::Txn(txn, _) => may_change(txn),
            Command::DeleteAttached(lease, ..) => self.has_attached(*lease),
        }
    }

    /// Whether keys of the partition hang on a lease that ends. Most leases have none: a revision that was taken for them would be
    /// missing afterwards, as others write meanwhile. Stays false until the command is done, as nothing is put on such a lease.
    fn has_attached(&self, lease: LeaseId) -> bool {
        self.attached(lease, 1) > 0
    }

    /// How many of the partition's keys hang on a lease, counted up to `count_max`.
    fn attached(&self, lease: LeaseId, count_max: usize) -> usize {
        let range = self.shared.look_up(|map| map.range(self.place()));
        self.shared.state.read().attachments.within(lease, &range).take(count_max).count()
    }

    /// Evaluates commands until the round has grown by as much as a batch takes. Answers the others.
    async fn evaluate_all(&mut self, commands: Vec<Command>, round: &mut Round) -> Vec<Command> {
        let mut commands = commands.into_iter();
        for command in commands.by_ref() {
            self.evaluate(command, round).await;
            if round.grown_bytes >= self.shared.batch.bytes_max {
                break;
            }
        }
        match &mut round.numbers {
            Some(numbers) if !round.pending.is_empty() => self.source.keep(numbers, self.newest),
            Some(_) => self.only_looked(round),
            None => {}
        }
        commands.collect()
    }

    /// Nothing was changed: the numbers go back, and nobody is told one that another partition has on its way, and may
    /// never use; nor may anybody have read at it.
    fn only_looked(&mut self, round: &mut Round) {
        self.give_all_back(round);
        self.newest = self.source.newest(round.told, &self.shared);
        for done in &mut round.done {
            let Done::Txn { answer, .. } = done else { continue };
            match answer {
                Ok(evaluated) if evaluated.branch.reads_above(self.newest) => {
                    *answer = Err(ReadFailure::FutureRevision.into());
                }
                Ok(evaluated) => {
                    evaluated.revision = self.newest;
                    evaluated.branch.observed_at(self.newest);
                }
                Err(_) => {}
            }
        }
    }

    fn give_all_back(&self, round: &mut Round) {
        round.begun = None;
        if let Some(numbers) = round.numbers.take() {
            self.source.came_to_nothing(numbers);
        }
    }

    async fn evaluate(&mut self, command: Command, round: &mut Round) {
        let before = round.pending.len();
        match command {
            Command::Txn(txn, mut reply) => {
                reply.begin(Step::Evaluate);
                let branch = self.evaluate_txn(&txn, round).await;
                let changes = round.pending.get(before..).unwrap_or_default();
                let changed = !changes.is_empty();
                let puts = changes.iter().any(|pending| pending.object.is_some());
                let answer = branch.map(|branch| Evaluated { revision: self.newest, changed, branch });
                round.done.push(Done::Txn { txn, reply, answer, puts });
            }
            Command::DeleteAttached(lease, count, reply) => {
                let deleted_max = if self.has_attached(lease) { count } else { 0 };
                let range = self.shared.look_up(|map| map.range(self.place()));
                let mut state = self.shared.state.write();
                let State { index, attachments, .. } = &mut *state;
                let present = self.present(index, round);
                let of_lease = (lease, &range, deleted_max);
                let (changes, left) = delete_attached(of_lease, present, attachments, &round.pending);
                let answer = Detached { deleted: changes.len(), left };
                drop(state);
                self.keep(changes, round);
                round.done.push(Done::Detached { lease, count, reply, answer });
            }
        }
    }

    async fn evaluate_txn(
        &mut self,
        txn: &Txn,
        round: &mut Round,
    ) -> Result<BranchOutcome<Unread, Found>, TxnFailure> {
        if let Some(alarm) = round.alarms.iter().find(|alarm| is_forbidden(txn, **alarm)) {
            return Err(TxnFailure::Alarm(*alarm));
        }
        let mut needed_bytes = 0;
        for _ in 0..ROUNDS_MAX {
            let evaluated = {
                let mut state = self.shared.state.write();
                let evaluated = evaluate(txn, self.present(&mut state.index, round));
                within(self.shared.batch.changes_max, evaluated, &mut state.index)
            };
            match evaluated {
                Ok(Evaluation { pending, branch, looked_at }) => {
                    round.grown_bytes += looked_at * LOOKED_AT_KEY_BYTES;
                    self.keep(pending, round);
                    return Ok(branch);
                }
                Err(NotEvaluated::Failed(failure)) => return Err(failure),
                // Only this loop changes the state, so that what is fetched now is still the newest then.
                Err(NotEvaluated::Needs(mut found)) => {
                    found.sort_unstable_by(|one, other| one.object_key.cmp(&other.object_key));
                    found.dedup_by(|one, other| one.object_key == other.object_key);
                    let bytes = found.iter().map(|found| found.len(false)).sum::<usize>();
                    needed_bytes += bytes;
                    if needed_bytes > NEEDED_BYTES_MAX {
                        let reason =
                            format!("it compares or keeps values of more than {NEEDED_BYTES_MAX} bytes");
                        return Err(TxnFailure::TooDear(reason));
                    }
                    round.grown_bytes += bytes;
                    self.fetch(found, round).await?;
                }
            }
        }
        Err(TxnFailure::Unavailable("the transaction needs too many values one after another".to_owned()))
    }

    /// Puts the values of these versions at hand.
    async fn fetch(&self, needed: Vec<Found>, round: &mut Round) -> Result<(), TxnFailure> {
        let mut found = Vec::with_capacity(needed.len());
        for version in needed {
            match round.key_value_of(&version) {
                Some(key_value) => drop(round.at_hand.insert(version.object_key, key_value)),
                None => found.push(version),
            }
        }
        let keys: Vec<Bytes> = found.iter().map(|found| found.object_key.clone()).collect();
        let values = self.shared.values.load(found, self.newest).await?;
        round.at_hand.extend(keys.into_iter().zip(values));
        Ok(())
    }

    fn present<'a>(&'a self, index: &'a mut Index, round: &'a Round) -> Present<'a> {
        Present {
            space: &self.shared.space,
            index,
            leases: round.leases.as_ref(),
            values: &round.at_hand,
            revision: self.newest,
            compacted: self.shared.compacted(),
            changes_max: self.shared.batch.changes_max,
        }
    }

    fn keep(&mut self, pending: Vec<Pending>, round: &mut Round) {
        if !pending.is_empty() {
            self.newest = self.newest.next();
            round.pending.extend(pending);
        }
    }

    /// Writes the round's changes as one batch, which proves that nobody has taken over. What only looked needs that
    /// proof as well: the state that it saw may be another's past.
    ///
    /// A partition that was only looked at gets a slot too: its owner could be another one by now.
    async fn append(&mut self, round: &Round, held: &mut [HeldLog]) -> Result<(), AppendError> {
        let Some(before) = round.numbers.as_ref().map(|numbers| numbers.first.previous()) else {
            if self.may_have_seen_later(round.told) {
                return Err(AppendError::Deposed("another process owns the partition by now".to_owned()));
            }
            return self.source.confirm().await.map_err(AppendError::Refused);
        };
        let class = if round.puts() { BatchClass::Normal } else { BatchClass::Reclaim };
        let bodies = self.bodies(round, held);
        let space = &self.shared.space;
        let writes = || writes_of(&round.pending, space, before);
        let mut logs: Vec<&mut LogWriter> = held.iter_mut().map(|log| &mut **log).collect();
        append_to_all(&mut logs, bodies, self.newest, class, writes).await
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
        let mut of_partition: HashMap<_, Vec<Change>> = HashMap::new();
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

    fn settle(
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
            if pending.object.is_some() {
                self.shared.values.remember(pending.object_key, key_value.clone());
            }
            events.push(Arc::new(Event::new(compact(pending.change, &key_value), key_value)));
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
    fn refuse_puts(&mut self, mut round: Round, reason: &str) -> Vec<Command> {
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

    /// The round has not happened. Its numbers were shown to nobody, so that others may have them.
    fn take_back(&self, round: &mut Round) {
        take_back(&round.pending, &mut self.shared.state.write().index);
        self.give_all_back(round);
    }
}

impl Round {
    /// Of those of its transactions that are traced.
    fn traced(&mut self) -> impl Iterator<Item = &mut Traced> {
        self.done.iter_mut().filter_map(|done| match done {
            Done::Txn { reply, .. } => reply.traced.as_deref_mut(),
            Done::Detached { reply, .. } => reply.traced.as_deref_mut(),
        })
    }

    fn puts(&self) -> bool {
        self.pending.iter().any(|pending| pending.object.is_some())
    }

    /// The value of a version that the round itself has put.
    fn key_value_of(&self, version: &Found) -> Option<Bytes> {
        let revision = version.meta.mod_revision;
        let from = self.pending.partition_point(|pending| pending.change.revision < revision);
        let rest = self.pending.get(from..).unwrap_or_default();
        let of_revision = rest.iter().take_while(|pending| pending.change.revision == revision);
        of_revision
            .into_iter()
            .find(|pending| pending.object_key == version.object_key)
            .map(Pending::key_value)
    }
}

/// The index and object records of changes. A key that several transactions of the batch changed has one index
/// record, that of the last, and an object record for each.
///
/// `before` lies above the revisions of all earlier batches.
fn writes_of(pending: &[Pending], space: &KeySpace, before: Revision) -> Vec<Write> {
    let mut writes = Vec::with_capacity(pending.len() * 2);
    // Most batches change each key once, and then there is nothing to look out for.
    let changed_again = pending.iter().any(|pending| pending.follows > before);
    let mut indexed = HashSet::new();
    for Pending { change, object_key, object, .. } in pending.iter().rev() {
        let object = object.clone().unwrap_or_else(|| space.encode_tombstone(object_key));
        writes.push(Write::Put(object_key.clone(), object));
        if changed_again && !indexed.insert(&change.key) {
            continue;
        }
        let index_key = space.index_key(change.key.as_slice());
        writes.push(match &change.kind {
            ChangeKind::Put(meta) => {
                let record = space.encode_index(&index_key, meta);
                Write::Put(index_key, record)
            }
            ChangeKind::Delete => Write::Delete(index_key),
        });
    }
    writes
}

/// Refuses what changes too many keys, and takes that back.
fn within(
    changes_max: usize,
    evaluated: Result<Evaluation, NotEvaluated>,
    index: &mut Index,
) -> Result<Evaluation, NotEvaluated> {
    let Ok(Evaluation { pending, .. }) = &evaluated else { return evaluated };
    let changes = pending.iter().map(|pending| changes_for(&pending.change.key)).sum();
    if changes <= changes_max {
        return evaluated;
    }
    take_back(pending, index);
    Err(NotEvaluated::Failed(TxnFailure::TooLarge(changes, changes_max)))
}

fn changes_for(key: &Key) -> usize {
    1 + key.as_slice().len() / KEY_BYTES_PER_CHANGE
}

impl Command {
    /// The leases that some way through it puts keys on.
    fn leases(&self) -> Vec<LeaseId> {
        match self {
            Command::Txn(txn, _) => leases_of(txn),
            Command::DeleteAttached(..) => Vec::new(),
        }
    }

    pub(crate) fn fail(self, failure: TxnFailure) {
        match self {
            Command::Txn(_, reply) => reply.answer(Err(failure)),
            Command::DeleteAttached(_, _, reply) => reply.answer(Err(failure)),
        }
    }
}

fn changes_of(txn: &Txn, of_range: usize) -> usize {
    let ops = txn.success.iter().chain(&txn.failure);
    let changes = ops.map(|op| match op {
        Op::Range(_) => 0,
        Op::Put(put) => changes_for(&put.key),
        Op::Delete(delete) if delete.range.is_single() => 1,
        Op::Delete(_) => of_range,
        Op::Txn(nested) => changes_of(nested, of_range),
    });
    changes.fold(0, usize::saturating_add)
}

fn may_change(txn: &Txn) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match op {
        Op::Range(_) => false,
        Op::Put(_) | Op::Delete(_) => true,
        Op::Txn(nested) => may_change(nested),
    })
}

/// As in etcd: without space nothing is put, and with damage nothing is changed.
fn is_forbidden(txn: &Txn, alarm: Alarm) -> bool {
    match alarm {
        Alarm::NoSpace => may_put(txn),
        Alarm::Corrupt => may_change(txn),
    }
}

fn may_put(txn: &Txn) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match op {
        Op::Range(_) | Op::Delete(_) => false,
        Op::Put(_) => true,
        Op::Txn(nested) => may_put(nested),
    })
}

fn leases_of(txn: &Txn) -> Vec<LeaseId> {
    let of_op = |op: &Op| match op {
        Op::Range(_) | Op::Delete(_) => Vec::new(),
        Op::Put(put) => match put.lease {
            PutLease::Set(lease) if !lease.is_none() => vec![lease],
            PutLease::Set(_) | PutLease::Keep => Vec::new(),
        },
        Op::Txn(nested) => leases_of(nested),
    };
    txn.success.iter().chain(&txn.failure).flat_map(of_op).collect()
}

impl<T> Reply<T> {
    fn begin(&mut self, step: Step) {
        if let Some(traced) = &mut self.traced {
            traced.begin(step);
        }
    }

    fn answer(self, answer: Result<T, TxnFailure>) {
        // A client that has gone away hears nothing; what it asked for has happened all the same.
        let _ = self.to.send(answer);
        drop(self.room);
    }
}

/// The change with its key out of `key_value`, which history holds anyway: the key that came with the request shares
/// its bytes with everything else that came over the connection with it, and would keep all of that in memory.
fn compact(change: Change, key_value: &Bytes) -> Change {
    match layout::object::key_of(key_value).ok().and_then(|key| Key::new(key).ok()) {
        Some(key) => Change { key, ..change },
        None => change,
    }
}
