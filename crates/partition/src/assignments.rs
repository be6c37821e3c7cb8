//! The leader's side of owners beside it: which process owns which partition, and what each has on its way.
//!
//! While another process owns a partition, the leader's own hold on its log is kept by the task of that tenure: whoever in
//! this process wants the log waits for it, and has it recalled that way.

mod failures;
mod returns;
mod tenure;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use base::{PlantedBug, Shutdown, TaskKind, is_planted};
use layout::log::{Epoch, Incarnation, PartitionId};
use model::LeaseId;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};
use tracing::info;

use crate::assignment::{FromOwner, Grant, Tenure, ToOwner};
use crate::by_place::ByPlace;
use crate::office::Office;
use crate::open::KnownEnds;
use crate::sequencer::Detached;
use crate::state::Shared;
use failures::Failures;
use returns::Returns;
use tenure::Assigned;

/// The owner of each partition, by its place; none where that is the leader.
pub type Owners = Arc<[Option<Incarnation>]>;

/// See the module. Cheap to clone.
#[derive(Clone)]
pub struct Assignments {
    inner: Arc<Inner>,
}

struct Inner {
    shared: Arc<Shared>,
    /// Set when this process leads.
    office: OnceLock<Office>,
    owners: watch::Sender<Owners>,
    places: ByPlace<Arc<Mutex<Place>>>,
    members: Mutex<BTreeMap<u128, Member>>,
    /// Who was given partitions in vain.
    failures: Mutex<Failures>,
    returns: Returns,
}

/// What is known of a partition.
#[derive(Default)]
struct Place {
    /// How often it has changed hands in this term.
    hands: u32,
    /// How often it was fetched back, to stay for a while.
    fetched: u32,
    /// Who owns it, or is about to.
    tenure: Option<Held>,
    /// Somebody wants it where it is.
    is_kept: bool,
}

struct Held {
    member: Incarnation,
    recall: watch::Sender<bool>,
    asked: u64,
    detaching: BTreeMap<u64, oneshot::Sender<Result<Detached, String>>>,
    tenure: Tenure,
}

/// A process that can own partitions.
#[derive(Clone)]
struct Member {
    /// No bound of its own: all that is in here answers a question, of which each tenure has one at a time, or is one of
    /// few words about a tenure.
    line: mpsc::UnboundedSender<ToOwner>,
    tenures: Arc<Tenures>,
}

/// The tenures of one line, and where each hears what is said of it.
type Tenures = Mutex<BTreeMap<Tenure, mpsc::UnboundedSender<FromOwner>>>;

impl Assignments {
    pub(crate) fn new(shared: Arc<Shared>) -> Assignments {
        let inner = Inner {
            owners: watch::Sender::new(Owners::default()),
            places: ByPlace::default(),
            office: OnceLock::new(),
            members: Mutex::default(),
            failures: Mutex::default(),
            returns: Returns::default(),
            shared,
        };
        Assignments { inner: Arc::new(inner) }
    }

    /// There is one partition more.
    pub(crate) fn add_place(&self) {
        self.inner.places.add(Arc::default());
        self.inner.owners.send_modify(|owners| *owners = owners.iter().copied().chain([None]).collect());
    }

    fn place(&self, place: usize) -> Option<Arc<Mutex<Place>>> {
        self.inner.places.at(place)
    }

    /// This process leads from now on.
    pub(crate) fn lead(&self, office: Office) {
        let _ = self.inner.office.set(office);
    }

    /// Who owns what, as it changes; only a leader knows.
    pub fn owners(&self) -> watch::Receiver<Owners> {
        self.inner.owners.subscribe()
    }

    /// The processes that can own partitions now, beside the leader.
    pub fn members(&self) -> Vec<Incarnation> {
        self.inner.members.lock().keys().map(|&member| Incarnation(member)).collect()
    }

    /// Serves a process that can own partitions, until it says nothing more: `from_member` ends. What it owned is taken
    /// back then.
    ///
    /// When this process stops, everything is called back, and `to_member` ends with the last tenure.
    pub async fn serve(
        &self,
        member: Incarnation,
        mut from_member: mpsc::UnboundedReceiver<FromOwner>,
        to_member: mpsc::UnboundedSender<ToOwner>,
    ) {
        let line = to_member.downgrade();
        let known = Member { line: to_member, tenures: Arc::default() };
        let tenures = known.tenures.clone();
        let before = self.inner.members.lock().insert(member.0, known);
        if let Some(before) = before {
            // It has given that line up, and this process may never hear its end.
            before.tenures.lock().clear();
        }
        let stopping = self.leader_stopping();
        let mut is_known = true;
        loop {
            let message = tokio::select! {
                biased;
                () = stopping.begun(), if is_known => {
                    // From now on the line is held by its tenures alone.
                    self.forget(member, &tenures);
                    is_known = false;
                    continue;
                }
                message = from_member.recv() => message,
            };
            let Some(message) = message else { break };
            let of_tenure = tenures.lock().get(&message.tenure()).cloned();
            // A task that has just ended does not listen any more: nor does the tenure go on.
            let unheard = match of_tenure {
                Some(of_tenure) => of_tenure.send(message).err().map(|unheard| unheard.0),
                None => Some(message),
            };
            // Without a line its end tells it.
            if let Some((message, line)) = unheard.zip(line.upgrade()) {
                self.answer_too_late(&line, &message);
            }
        }
        self.forget(member, &tenures);
        // Each tenure's task sees the end of what it listens to.
        tenures.lock().clear();
    }

    /// The tenure is over: its owner is refused what it asks for, and so answers nobody from what it knows (R12).
    fn answer_too_late(&self, line: &mpsc::UnboundedSender<ToOwner>, message: &FromOwner) {
        let FromOwner::Take(tenure, request, ..) = message else { return };
        let answer = if is_planted(PlantedBug::OldEpochConfirmed) {
            let (newest, attachable, alarms) = (self.inner.shared.newest(), Vec::new(), Vec::new());
            Ok(Grant { taker: 0, first: newest.next(), newest, compacted: None, attachable, alarms })
        } else {
            Err("the partition belongs to another server by now".to_owned())
        };
        let _ = line.send(ToOwner::Granted(*tenure, *request, answer));
    }

    /// Assigns nothing more over the line that has these tenures.
    fn forget(&self, member: Incarnation, tenures: &Arc<Tenures>) {
        let mut members = self.inner.members.lock();
        if members.get(&member.0).is_some_and(|now| Arc::ptr_eq(&now.tenures, tenures)) {
            members.remove(&member.0);
        }
    }

    /// Gives the partition at `place` to a process that can own it; to the leader for `None`. `false` when this process
    /// does not lead, or the other one cannot own anything now. The partition is on its way when this returns.
    pub fn assign(&self, place: usize, owner: Option<Incarnation>) -> bool {
        let Some((office, known)) = self.inner.office.get().zip(self.place(place)) else {
            return false;
        };
        let mut known = known.lock();
        if let Some(held) = &known.tenure {
            let stays = owner == Some(held.member);
            if !stays {
                held.recall.send_replace(true);
            }
            // Back at the leader first.
            return stays || owner.is_none();
        }
        let Some(owner) = owner else { return true };
        // Until the tenure is among those of the line: one that ends meanwhile has to end it too.
        let members = self.inner.members.lock();
        let Some(member) = members.get(&owner.0).cloned() else { return false };
        let Some(partition) = self.inner.shared.look_up(|map| map.id(place)) else { return false };
        let Some(epoch) = known.next_epoch(office.term) else { return false };
        let tenure = Tenure { partition, epoch };
        let (recall, recalled) = watch::channel(false);
        known.tenure = Some(Held { member: owner, recall, asked: 0, detaching: BTreeMap::new(), tenure });
        drop(known);
        let (to_tenure, heard) = mpsc::unbounded_channel();
        member.tenures.lock().insert(tenure, to_tenure);
        drop(members);
        let assigned = Assigned { assignments: self.clone(), place, owner, tenure, member, heard, recalled };
        office.opening.world.supervisor.spawn("assignment", TaskKind::Essential, assigned.run());
        true
    }

    /// Where the logs end that nobody is writing to, for who leads next. Only a leader knows any.
    pub fn ends(&self) -> KnownEnds {
        // First: what is published by now lies in the slots that are known from now on.
        let through = self.inner.shared.published();
        let logs = self.office().map(|office| office.logs.all()).unwrap_or_default();
        let ends =
            logs.iter().enumerate().filter_map(|(place, log)| Some((PartitionId::at(place), log.end()?)));
        KnownEnds { through, slots: ends.collect() }
    }

    /// Whether the engine has no space for a takeover: a partition that is assigned now is nobody's until it has.
    pub fn is_engine_full(&self) -> bool {
        self.office().is_some_and(|office| office.leadership.is_engine_full())
    }

    /// Whether a part of the log of the partition at `place` is known to be [unavailable](engine::Engine::unavailable): nobody could
    /// take it over now.
    pub fn is_log_unavailable(&self, place: usize) -> bool {
        self.inner.shared.is_log_unavailable(place)
    }

    /// Keeps the partition at `place` with whoever gets it next, for who spreads them: until that one loses it.
    pub fn keep(&self, place: usize) {
        if let Some(place) = self.place(place) {
            place.lock().is_kept = true;
        }
    }

    /// Whether the partition at `place` is to stay where it is.
    pub fn is_kept(&self, place: usize) -> bool {
        self.place(place).is_some_and(|place| place.lock().is_kept)
    }

    /// Whether the leader itself has the partition at `place`, and gives it to nobody now.
    pub fn is_here(&self, place: usize) -> bool {
        self.office().is_some() && self.place(place).is_some_and(|place| place.lock().tenure.is_none())
    }

    /// Whether this process has been trying for long to take the partition at `place` back.
    pub(crate) fn is_stranded(&self, place: usize) -> bool {
        self.office().and_then(|office| office.logs.at(place)).is_some_and(|log| log.is_stranded())
    }

    /// How often a partition was given to this process in vain: it did not take it over, was slow, or did not get done with
    /// what it had begun there, also because its line broke. 0 once nothing went wrong with it for an hour.
    pub fn failures(&self, member: Incarnation) -> u32 {
        self.office().map_or(0, |office| self.inner.failures.lock().of(member, office.now()))
    }

    /// Who owns the partition at `place` now; none for the leader, and while it changes hands.
    pub fn owner_of(&self, place: usize) -> Option<Incarnation> {
        self.inner.owners.borrow().get(place).copied().flatten()
    }

    /// How often the partition at `place` was fetched back, because a transaction needed it together with others, because its
    /// owner was there and did not get done with it, or because that could not be given revisions.
    pub fn fetched(&self, place: usize) -> u32 {
        self.place(place).map_or(0, |place| place.lock().fetched)
    }

    /// Deletes keys that hang on a lease where another process owns the partition; `None` when this one does.
    pub(crate) async fn delete_attached(
        &self,
        place: usize,
        lease: LeaseId,
        count: usize,
    ) -> Option<Result<Detached, String>> {
        let (answer, answered) = oneshot::channel();
        {
            let known = self.place(place)?;
            let mut known = known.lock();
            // Under the lock: who ends the tenure finds this among those that wait.
            self.owner_of(place)?;
            let held = known.tenure.as_mut()?;
            held.asked += 1;
            held.detaching.insert(held.asked, answer);
            let member = self.inner.members.lock().get(&held.member.0)?.clone();
            let _ = member.line.send(ToOwner::DeleteAttached(held.tenure, held.asked, lease, count));
        }
        Some(answered.await.unwrap_or_else(|_| Err("the partition has changed hands".to_owned())))
    }

    fn set_owner(&self, place: usize, owner: Option<Incarnation>) {
        let who = owner.map_or_else(|| "the leader".to_owned(), |owner| format!("{:032x}", owner.0));
        info!(place, owner = who, "a partition has changed hands");
        self.inner.owners.send_modify(|owners| {
            // Not a copy for each: when a leader stops, all change hands at once.
            if let Some(known) = Arc::make_mut(owners).get_mut(place) {
                *known = owner;
            }
        });
    }

    /// Begins when this process stops, if it leads by now; else never.
    pub(crate) fn leader_stopping(&self) -> Shutdown {
        self.office().map(|office| office.opening.world.supervisor.shutdown().clone()).unwrap_or_default()
    }

    pub(crate) fn office(&self) -> Option<&Office> {
        self.inner.office.get()
    }
}

impl Place {
    fn next_epoch(&mut self, term: Epoch) -> Option<Epoch> {
        self.hands += 1;
        Epoch::in_term(term, self.hands)
    }
}

impl Member {
    fn end(&self, tenure: &Tenure) {
        self.tenures.lock().remove(tenure);
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::time::Duration;

    use engine::MemoryEngine;
    use tokio::task::yield_now;

    use super::*;
    use crate::leadership::LeaderLease;
    use crate::leadership::tests::Timed;
    use crate::open::tests::leader_on;

    #[tokio::test]
    async fn what_its_owner_does_not_get_done_with_rests_with_the_leader() {
        let leader = leader_on(Arc::new(MemoryEngine::new()), None).await;
        let (assignments, member) = (leader.assignments(), Incarnation(7));
        let (says, from_member) = mpsc::unbounded_channel();
        let (to_member, mut hears) = mpsc::unbounded_channel();
        let is_back = async || {
            while !assignments.is_here(0) {
                yield_now().await;
            }
            (assignments.fetched(0), assignments.failures(member))
        };
        let script = async {
            while !assignments.assign(0, Some(member)) {
                yield_now().await;
            }
            let Some(ToOwner::Assign(tenure, _)) = hears.recv().await else { panic!() };
            says.send(FromOwner::Released(tenure)).unwrap();
            assert_eq!(is_back().await, (1, 1), "it could not take it over");
            assert!(assignments.assign(0, Some(member)));
            drop(says);
        };
        tokio::join!(assignments.serve(member, from_member, to_member), script);
        assert_eq!(is_back().await, (1, 2), "its line broke");
    }

    #[tokio::test]
    async fn what_its_owner_gets_no_revisions_for_rests_with_the_leader_and_nobody_has_failed() {
        let engine = Arc::new(Timed::at(100));
        let leader = leader_on(engine.clone(), Some(LeaderLease { length: Duration::from_secs(3) })).await;
        let (assignments, member) = (leader.assignments(), Incarnation(7));
        let (says, from_member) = mpsc::unbounded_channel();
        let (to_member, mut hears) = mpsc::unbounded_channel();
        let script = async move {
            while !assignments.assign(0, Some(member)) {
                yield_now().await;
            }
            let Some(ToOwner::Assign(tenure, _)) = hears.recv().await else { panic!() };
            says.send(FromOwner::Owns(tenure)).unwrap();
            engine.set(200);
            says.send(FromOwner::Take(tenure, 1, 1, Vec::new(), crate::Proof::Grant)).unwrap();
            assert_matches!(hears.recv().await, Some(ToOwner::Granted(_, 1, Err(_))));
        };
        tokio::join!(assignments.serve(member, from_member, to_member), script);
        assert_eq!((assignments.fetched(0), assignments.failures(member)), (1, 0));
    }
}
