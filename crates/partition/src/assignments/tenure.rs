mod taking_back;

use std::collections::BTreeMap;
use std::time::Duration;

use base::Failure;
use layout::log::{Incarnation, Slot};
use layout::map::PartitionMap;
use model::LeaseId;
use tokio::sync::{mpsc, watch};
use tracing::warn;

use super::{Assignments, Member};
use crate::assignment::{Before, FromOwner, Grant, Proof, Settled, Tenure, ToOwner};
use crate::numbering::Numbers;
use crate::office::Office;
use crate::shared_log::{WantedFor, Whereabouts};
use taking_back::TakingBack;

/// How long a new owner may take until it has the log, and one that is to give it back until it has done so. What comes
/// before a revision may take 5 s to arrive there.
const HAND_OVER_TIME_MAX: Duration = Duration::from_secs(6);
/// What an owner has begun has to be done with between one and two times this. Until then nobody, at any server, is shown what
/// comes after it: an owner that alone does not reach the engine must not hold up all others.
const SETTLE_TIME_MAX: Duration = Duration::from_secs(5);
/// A batch of an owner that takes longer than this, from its revisions on, is slow. Everybody waits for it.
const QUICK_TIME_MAX: Duration = Duration::from_secs(1);
/// So many slow batches in a row end a tenure: fewer may be a hiccup.
const SLOW_BATCHES_MAX: usize = 5;

/// A partition that another process owns, or is about to, or owned until now.
pub(super) struct Assigned {
    pub(super) assignments: Assignments,
    pub(super) place: usize,
    pub(super) owner: Incarnation,
    pub(super) tenure: Tenure,
    pub(super) member: Member,
    /// What the owner says.
    pub(super) heard: mpsc::UnboundedReceiver<FromOwner>,
    /// Becomes true when the partition is to be given back.
    pub(super) recalled: watch::Receiver<bool>,
}

/// What the owner has on its way.
struct Open {
    /// By what they are called, and since when it has them.
    numbers: BTreeMap<u64, (Numbers, Duration)>,
    /// Everything through this slot is known here.
    slot: Slot,
    /// How many of its batches were slow, without a quick one since.
    slow: usize,
}

/// How far a tenure is. In the first and the last the owner's word is waited for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Offered,
    Owned,
    Recalled,
}

/// How a tenure ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    /// The owner has had the partition, and has given it back in order.
    Released,
    /// It has gone and left nothing undone, or was called back before it had it.
    Over,
    /// It has gone, and left something undone.
    Broken,
    /// It did not take it over, did not get done with it, or was slow.
    Failed,
}

impl Assigned {
    /// Until this process has the partition again, which it needs to go on; or stops without having needed it.
    pub(super) async fn run(mut self) -> Result<(), Failure> {
        let assignments = self.assignments.clone();
        let Some(office) = assignments.office() else { return Ok(()) };
        let Some(shared_log) = office.logs.at(self.place) else { return Ok(()) };
        // Whoever wants this partition alone finds it at its new owner, also who waits for it now.
        shared_log.set_whereabouts(Whereabouts::Away);
        // Whoever waits for the log from here on needs it together with others.
        let wanted = shared_log.wanted();
        let log = shared_log.hold_to_give_away().await;
        // Taking it back would make a new pen, behind a batch that the state here may lack.
        log.check_known().map_err(|reason| Failure { task: "assignment", reason })?;
        let (slot, revision) = log.end();
        let mut open = Open { numbers: BTreeMap::new(), slot, slow: 0 };
        let partitions = assignments.inner.shared.look_up(PartitionMap::count);
        self.say(ToOwner::Assign(self.tenure, Before { slot, revision, partitions }));
        let end = self.listen(office, &mut open, wanted.clone()).await;
        let has_failed = end == End::Failed || open.is_too_slow();
        if has_failed {
            // Perhaps nobody gets done with this partition: then it must not put one member after the other out of service.
            self.note_fetched();
        }
        if has_failed || end == End::Broken {
            assignments.inner.failures.lock().note(self.owner, office.now());
        }
        self.member.end(&self.tenure);
        self.heard.close();
        // Also what is being sent at this moment.
        while let Some(message) = self.heard.recv().await {
            // Came while this ended: whoever waits for an answer would do so for ever.
            assignments.answer_too_late(&self.member.line, &message);
        }
        if assignments.owner_of(self.place).is_some() {
            assignments.set_owner(self.place, None);
        }
        self.give_up_detaching();
        let taking_back = TakingBack { assignments: &assignments, office, partition: self.tenure.partition };
        let has_left_nothing = end == End::Released && open.numbers.is_empty();
        let stops = office.opening.world.supervisor.shutdown().has_begun();
        // An owner that was silent hears that it has lost all when its line ends, and taking back may last for days. But with the line
        // a leader that stops keeps the lead, and finds what was left. Where it begins to stop only later, the next leader does.
        let _line = (stops && !has_left_nothing).then_some(self);
        // The next leader takes all over together. Of its takeover the owner tells no slot.
        let last = open.slot.max(slot.next());
        if stops && has_left_nothing && !shared_log.leave_until(last, wanted, &office.term_ended).await {
            return Ok(());
        }
        taking_back.run((&shared_log, log), open, has_left_nothing.then_some(last)).await
    }

    /// Serves the owner until it has given the partition back, or cannot be waited for.
    async fn listen(
        &mut self,
        office: &Office,
        open: &mut Open,
        mut wanted: watch::Receiver<WantedFor>,
    ) -> End {
        let world = &office.opening.world;
        let shutdown = world.supervisor.shutdown().clone();
        let mut late = world.clock.sleep(HAND_OVER_TIME_MAX);
        let mut stage = Stage::Offered;
        let mut look = world.clock.sleep(SETTLE_TIME_MAX);
        let mut oldest = None;
        let mut recalled = self.recalled.clone();
        loop {
            let recall = tokio::select! {
                biased;
                heard = self.heard.recv() => match heard {
                    // The line has broken: in order it ends with nothing left.
                    None if !open.numbers.is_empty() || stage == Stage::Offered => return End::Broken,
                    None => return End::Over,
                    // It was not called back and has not had it: it could not take it over.
                    Some(FromOwner::Released(_)) if stage == Stage::Offered => return End::Failed,
                    Some(FromOwner::Released(_)) if self.assignments.owner_of(self.place).is_some() => {
                        return End::Released;
                    }
                    Some(FromOwner::Released(_)) => return End::Over,
                    Some(FromOwner::Owns(_)) => {
                        self.assignments.set_owner(self.place, Some(self.owner));
                        if stage == Stage::Offered {
                            stage = Stage::Owned;
                        }
                        false
                    }
                    Some(message) => {
                        self.serve(office, open, message).await;
                        stage != Stage::Recalled && open.is_too_slow()
                    }
                },
                () = &mut late, if stage != Stage::Owned => {
                    warn!(partition = self.tenure.partition.0, "a partition is taken from an owner that does not answer");
                    // It may take the partition for its own once it wakes up.
                    self.say(ToOwner::Recall(self.tenure));
                    return End::Failed;
                }
                () = &mut look, if !open.numbers.is_empty() => {
                    let still = open.numbers.keys().next().copied();
                    if still == oldest {
                        warn!(partition = self.tenure.partition.0, "a partition is taken from an owner that does not get done");
                        self.say(ToOwner::Recall(self.tenure));
                        return End::Failed;
                    }
                    oldest = still;
                    look = world.clock.sleep(SETTLE_TIME_MAX);
                    false
                }
                () = becomes_true(&mut recalled), if stage != Stage::Recalled => true,
                Ok(()) = wanted.changed(), if stage != Stage::Recalled => {
                    if *wanted.borrow_and_update() == WantedFor::Several {
                        self.note_fetched();
                    }
                    true
                }
                () = shutdown.begun(), if stage != Stage::Recalled => true,
            };
            if recall {
                self.say(ToOwner::Recall(self.tenure));
                late = world.clock.sleep(HAND_OVER_TIME_MAX);
                stage = Stage::Recalled;
            }
        }
    }

    /// No answer of the owner counts any more, and taking back may last for days: other leases wait for the turns of these.
    fn give_up_detaching(&self) {
        if let Some(place) = self.assignments.place(self.place)
            && let Some(held) = &mut place.lock().tenure
        {
            held.detaching.clear();
        }
    }

    fn note_fetched(&self) {
        if let Some(place) = self.assignments.place(self.place) {
            place.lock().fetched += 1;
        }
    }

    async fn serve(&self, office: &Office, open: &mut Open, message: FromOwner) {
        match message {
            FromOwner::Take(_, request, count, leases, proof) => {
                let granted = self.grant(office, open, count, leases, proof).await;
                if granted.is_err() && !self.heard.is_closed() {
                    // The owner gives the partition up. While the lease has lapsed the next one would do so as well.
                    self.note_fetched();
                }
                self.say(ToOwner::Granted(self.tenure, request, granted));
            }
            FromOwner::Settle(_, request, Settled { taker, slot, events }) => {
                open.slot = open.slot.max(slot);
                if let Some((numbers, since)) = open.numbers.remove(&taker) {
                    let is_slow = office.now().saturating_sub(since) > QUICK_TIME_MAX;
                    // Where the leader is as slow, that is not the owner's fault, nor would it help to take the partition back.
                    let is_slow_alone = is_slow
                        && office.leadership.record_took() <= QUICK_TIME_MAX
                        && !office.numbering.is_as_slow_here(&numbers);
                    if open.note(is_slow_alone, !events.is_empty()) {
                        warn!(
                            partition = self.tenure.partition.0,
                            "an owner is slow, and has to give a partition back"
                        );
                    }
                    office.numbering.happened_elsewhere(numbers, events);
                }
                // Nobody waits to hear of what came to nothing.
                if request != 0 {
                    self.say(ToOwner::Settled(self.tenure, request));
                }
            }
            FromOwner::Detached(_, request, detached) => {
                let place = self.assignments.place(self.place);
                let waiting =
                    place.and_then(|place| place.lock().tenure.as_mut()?.detaching.remove(&request));
                let _ = waiting.map(|waiting| waiting.send(detached));
            }
            FromOwner::Owns(_) | FromOwner::Released(_) => {}
        }
    }

    /// Revisions for the owner's next batch, if this process still leads; or seems to, where a slot is going to show that.
    async fn grant(
        &self,
        office: &Office,
        open: &mut Open,
        count: usize,
        leases: Vec<LeaseId>,
        proof: Proof,
    ) -> Result<Grant, String> {
        // Owners that went on without a lease would do no wrong, but take the slots that the next leader is after.
        if proof == Proof::Grant || !office.leadership.seems_to_last(office.now()) {
            office.leadership.confirm().await.map_err(|error| error.to_string())?;
        }
        let shared = &self.assignments.inner.shared;
        let (newest, compacted) = (shared.newest(), shared.compacted());
        let (mut taker, mut first) = (0, newest);
        if count > 0 {
            let numbers = office.numbering.lend(count).await;
            if self.heard.is_closed() {
                // Else all above them would wait until the partition is taken back.
                office.numbering.came_to_nothing(numbers);
                return Err("its line has ended".to_owned());
            }
            (taker, first) = (numbers.taker, numbers.first);
            open.numbers.insert(taker, (numbers, office.now()));
        }
        // With the numbers in hand: a revocation that begins later waits for them.
        let attachable = leases.into_iter().filter(|&lease| office.leases.is_attachable(lease)).collect();
        Ok(Grant { taker, first, newest, compacted, attachable, alarms: office.leases.alarms() })
    }

    fn say(&self, message: ToOwner) {
        // Whoever has gone is noticed by what it does not say.
        let _ = self.member.line.send(message);
    }
}

impl Open {
    /// Notes a batch that is settled: whether it is the slow one that is too many. One that has changed nothing may have been
    /// quick because the engine did not see it.
    fn note(&mut self, is_slow: bool, has_changed: bool) -> bool {
        match is_slow {
            true => self.slow += 1,
            false if has_changed && !self.is_too_slow() => self.slow = 0,
            false => {}
        }
        is_slow && self.slow == SLOW_BATCHES_MAX
    }

    /// Whether the owner is to lose the partition: that does not pass any more.
    fn is_too_slow(&self) -> bool {
        self.slow >= SLOW_BATCHES_MAX
    }
}

async fn becomes_true(recalled: &mut watch::Receiver<bool>) {
    // Who would say so has gone: then it is over as well.
    let _ = recalled.wait_for(|recalled| *recalled).await;
}
