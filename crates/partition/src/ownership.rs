//! Partitions that this process owns for another one that leads.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;

use base::{PlantedBug, Shutdown, TaskKind, is_planted};
use layout::log::Epoch;
use layout::map::PartitionMap;
use model::{KeyRange, LeaseId, Revision};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};
use tracing::info;

use crate::asking::{Asking, Line};
use crate::assignment::{Before, FromOwner, Tenure, ToOwner};
use crate::lag::LAGGING_TIME_MIN;
use crate::open::Opening;
use crate::replica::Replica;
use crate::rooms::Rooms;
use crate::sequencer::{Command, Detached, QueueRoom, Reach, Reply, Sequencer};
use crate::shared_log::SharedLog;
use crate::source::Source;
use crate::state::Shared;

/// What a process needs to own partitions. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Ownership {
    pub(crate) opening: Arc<Opening>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) replica: Replica,
    pub(crate) rooms: Rooms,
    pub(crate) room: Arc<QueueRoom>,
    pub(crate) owned: Arc<Owned>,
}

/// Which partitions are owned, or about to be.
#[derive(Debug)]
pub(crate) struct Owned {
    state: watch::Sender<State>,
}

#[derive(Debug, Default)]
struct State {
    /// No further ones are taken.
    closed: bool,
    /// How many tenures are not over.
    tenures: usize,
    /// The places of the partitions that are owned, and at which epoch: the tenure before this one may end after it has begun.
    owned: BTreeMap<usize, Epoch>,
    /// The keys of the tenures that may have a batch begun, also of those that are recalled.
    keys: BTreeMap<Tenure, KeyRange>,
}

impl Default for Owned {
    fn default() -> Owned {
        Owned { state: watch::Sender::new(State::default()) }
    }
}

impl Owned {
    /// Whether this process owns the partition at this place for another one that leads.
    pub(crate) fn has(&self, place: usize) -> bool {
        self.state.borrow().owned.contains_key(&place)
    }

    /// How many partitions this process owns for another one that leads.
    pub(crate) fn count(&self) -> usize {
        self.state.borrow().owned.len()
    }

    /// Completes when nothing is owned any more, nor will be until [`Owned::reopen`].
    pub(crate) async fn close(&self) {
        self.state.send_modify(|state| state.closed = true);
        // The sender lives as long as this does.
        let _ = self.state.subscribe().wait_for(|state| state.tenures == 0).await;
    }

    /// Partitions are taken again.
    pub(crate) fn reopen(&self) {
        self.state.send_modify(|state| state.closed = false);
    }

    fn enter(&self) -> bool {
        self.state.send_if_modified(|state| {
            let enters = !state.closed;
            state.tenures += usize::from(enters);
            enters
        })
    }

    fn leave(&self, tenure: Tenure) {
        self.state.send_modify(|state| {
            state.tenures -= 1;
            state.keys.remove(&tenure);
        });
    }

    /// Notes the keys of a tenure; `false` while one of another partition has some of them, which was split since. The versions
    /// of its stuck batch are in the index, and only tenures of one partition wait for one another at its desk.
    fn claim(&self, tenure: Tenure, keys: &KeyRange) -> bool {
        self.state.send_if_modified(|state| {
            let mut others = state.keys.iter().filter(|(other, _)| other.partition != tenure.partition);
            let is_free = !others.any(|(_, of_other)| of_other.overlaps(keys));
            if is_free {
                state.keys.insert(tenure, keys.clone());
            }
            is_free
        })
    }

    /// Unless it is `recalled` already: who says so calls [`Owned::end`] only once, behind that.
    fn begin(&self, place: usize, epoch: Epoch, recalled: &watch::Receiver<bool>) {
        self.state.send_modify(|state| {
            if !*recalled.borrow() {
                state.owned.insert(place, epoch);
            }
        });
    }

    fn end(&self, place: usize, epoch: Epoch) {
        self.state.send_modify(|state| state.owned.retain(|&at, of| (at, *of) != (place, epoch)));
    }

    async fn closed(&self) {
        let _ = self.state.subscribe().wait_for(|state| state.closed).await;
    }
}

/// The tenures that go over one line, and how to end each.
type Recalls = Arc<Mutex<BTreeMap<Tenure, watch::Sender<bool>>>>;

impl Ownership {
    /// Owns what the leader assigns, until it says nothing more: `from_leader` ends; or until this process is to stop, or turns
    /// out to be far behind. Then everything is given back in order, and `from_leader` has to be brought until this returns.
    pub(crate) async fn run(
        &self,
        mut from_leader: mpsc::UnboundedReceiver<ToOwner>,
        to_leader: mpsc::UnboundedSender<FromOwner>,
    ) {
        let line = Arc::new(Line::new(to_leader));
        let recalls = Recalls::default();
        let (alive, mut all_over) = mpsc::channel::<Infallible>(1);
        let (unsettled, mut all_settled) = mpsc::channel::<Infallible>(1);
        // Taken away when no more tenures begin, and when none is left.
        let (mut alive, mut unsettled) = (Some(alive), Some(unsettled));
        let leaving = self.opening.world.supervisor.shutdown().child();
        // What makes it lag most likely makes its batches slow, and all others wait for these.
        let mut lags = pin!(self.lags());
        loop {
            let message = tokio::select! {
                biased;
                () = self.owned.closed() => break,
                () = leaving.begun(), if alive.is_some() => {
                    alive = None;
                    self.recall_all(&recalls);
                    continue;
                }
                () = &mut lags, if !leaving.has_begun() => {
                    leaving.begin();
                    continue;
                }
                // Nothing is ever sent: it ends with the last tenure, and then with the last answer to a client.
                _ = all_over.recv(), if alive.is_none() && unsettled.is_some() => {
                    unsettled = None;
                    continue;
                }
                _ = all_settled.recv(), if unsettled.is_none() => break,
                message = from_leader.recv() => message,
            };
            match message {
                None => break,
                Some(ToOwner::Assign(tenure, before)) => {
                    let Some((alive, unsettled)) = alive.clone().zip(unsettled.clone()) else {
                        line.say(FromOwner::Released(tenure));
                        continue;
                    };
                    let (recall, recalled) = watch::channel(false);
                    recalls.lock().insert(tenure, recall);
                    let ownership = self.clone();
                    let (line, recalls, leaving) = (line.clone(), recalls.clone(), leaving.clone());
                    let spawn = &self.opening.world.supervisor;
                    // After a panic nobody would be told that the partition is free, and nobody else get it.
                    spawn.spawn("tenure", TaskKind::Essential, async move {
                        let asking = ownership.asking(tenure, line.clone(), (recalled, unsettled));
                        ownership.tenure(asking, before, &leaving).await;
                        recalls.lock().remove(&tenure);
                        line.say(FromOwner::Released(tenure));
                        drop(alive);
                    });
                }
                Some(ToOwner::Recall(tenure)) => {
                    if let Some(recall) = recalls.lock().get(&tenure) {
                        self.recall(&tenure, recall);
                    }
                }
                Some(ToOwner::Granted(_, request, granted)) => line.granted(request, granted),
                Some(ToOwner::Settled(_, request)) => line.settled(request),
                Some(ToOwner::DeleteAttached(tenure, request, lease, count)) => {
                    let (ownership, line) = (self.clone(), line.clone());
                    let recalled = recalls.lock().get(&tenure).map(watch::Sender::subscribe);
                    self.opening.world.supervisor.spawn("lease keys", TaskKind::Request, async move {
                        let detached = ownership.delete_attached(tenure, recalled, lease, count).await;
                        line.say(FromOwner::Detached(tenure, request, detached));
                    });
                }
            }
        }
        line.end();
        self.recall_all(&recalls);
        drop(alive);
        let _ = all_over.recv().await;
    }

    async fn lags(&self) {
        // The sender lives as long as this does.
        let _ = self.shared.lag.subscribe().wait_for(|lag| *lag >= LAGGING_TIME_MIN).await;
    }

    fn recall_all(&self, recalls: &Recalls) {
        recalls.lock().iter().for_each(|(tenure, recall)| self.recall(tenure, recall));
    }

    fn recall(&self, tenure: &Tenure, recall: &watch::Sender<bool>) {
        recall.send_replace(true);
        // What comes from now on goes to the leader, also while a batch is stuck here.
        self.owned.end(tenure.partition.place(), tenure.epoch);
    }

    fn asking(
        &self,
        tenure: Tenure,
        line: Arc<Line>,
        (recalled, unsettled): (watch::Receiver<bool>, mpsc::Sender<Infallible>),
    ) -> Asking {
        let (keys, supervisor) = (KeyRange::all(), self.opening.world.supervisor.clone());
        Asking { tenure, keys, line, recalled, unsettled, shared: self.shared.clone(), supervisor }
    }

    /// Owns a partition until it is recalled or lost.
    async fn tenure(&self, asking: Asking, before: Before, leaving: &Shutdown) {
        if !self.owned.enter() {
            return;
        }
        let end = self.own(asking.clone(), before, leaving).await;
        self.owned.leave(asking.tenure);
        let Tenure { partition, epoch } = asking.tenure;
        match end {
            Ok(()) => info!(partition = partition.0, epoch = epoch.0, "a partition is given back"),
            Err(reason) => {
                info!(partition = partition.0, epoch = epoch.0, reason, "a partition is not owned")
            }
        }
    }

    async fn own(&self, asking: Asking, before: Before, leaving: &Shutdown) -> Result<(), String> {
        let Tenure { partition, epoch } = asking.tenure;
        let Before { slot, revision, partitions } = before;
        if partitions > self.shared.look_up(PartitionMap::count) {
            // Which keys it has, and which it has no more.
            self.rooms.look().await.map_err(|error| error.to_string())?;
        }
        let place = partition.place();
        let room = self.rooms.at(place).ok_or_else(|| "there is no such partition".to_owned())?;
        let revision = if is_planted(PlantedBug::OwnerNotCaughtUp) { Revision::NONE } else { revision };
        // All that others have done to the partition has to be in the index.
        let arrived = tokio::select! {
            biased;
            () = asking.recalled() => return Err("it is recalled already".to_owned()),
            arrived = self.shared.arrived(revision) => arrived,
        };
        if !arrived || self.replica.is_behind() {
            // Else it would be given one partition after the other, and nobody could write that for as long again.
            leaving.begin();
            return Err("what came before has not arrived in time".to_owned());
        }
        let keys = self.shared.look_up(|map| map.range(place));
        if !self.owned.claim(asking.tenure, &keys) {
            return Err("a batch of the partition that it was split off has not ended here".to_owned());
        }
        let taken = self.opening.take_up(partition, slot, epoch).await.map_err(|error| error.to_string())?;
        info!(partition = partition.0, epoch = epoch.0, "this server owns a partition");
        asking.line.say(FromOwner::Owns(asking.tenure));
        self.owned.begin(place, epoch, &asking.recalled);
        let sequencer = Sequencer {
            shared: self.shared.clone(),
            source: Source::Leader(Asking { keys, ..asking }),
            reach: Reach::One(place, SharedLog::new(self.opening.pen(partition, &taken))),
            newest: revision,
        };
        let end = room.shifts.own(sequencer).await;
        self.owned.end(place, epoch);
        end.map_err(|lost| lost.reason)
    }

    /// Given up with the tenure, which is over where there is no `recalled`: by the next one another lease may have the id.
    async fn delete_attached(
        &self,
        tenure: Tenure,
        recalled: Option<watch::Receiver<bool>>,
        lease: LeaseId,
        count: usize,
    ) -> Result<Detached, String> {
        let gone = || "the partition is owned no more".to_owned();
        let room = self.rooms.at(tenure.partition.place()).ok_or_else(gone)?;
        let commands = room.commands.upgrade().ok_or_else(gone)?;
        let mut recalled = recalled.ok_or_else(gone)?;
        let deleting = async {
            let room = self.room.take_least().await;
            let (to, answer) = oneshot::channel();
            commands
                .send(Command::DeleteAttached(lease, count, Reply::new(to, room)))
                .await
                .map_err(|_| gone())?;
            drop(commands);
            let answer = answer.await.map_err(|_| gone())?;
            answer.map_err(|failure| failure.to_string())
        };
        tokio::select! {
            biased;
            _ = recalled.wait_for(|recalled| *recalled) => Err(gone()),
            detached = deleting => detached,
        }
    }
}
