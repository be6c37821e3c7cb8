//! The loop that writes the system partition's log: like a user partition's, with changes instead of transactions.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use base::Failure;
use engine::{Batch, BatchClass, Write};
use layout::KeySpace;
use layout::log::{Body, PartitionId, SystemChange};
use layout::meta::Reclaimed;
use layout::system::{Alarm, LeaseRecord};
use model::{LeaseId, Revision};
use tokio::sync::{mpsc, oneshot, watch};
use tracing::warn;

use super::SystemState;
use super::heartbeat::Heartbeat;
use super::trail::{Holds, Trail, Trim};
use crate::error::SystemFailure;
use crate::leadership::Leadership;
use crate::log_writer::{AppendError, LogWriter};

/// A batch takes at most this many changes.
const BATCH_CHANGES_MAX: usize = 4096;
/// A record with changes that leaves no time for a heartbeat is tried so often, each time behind one: by default for some 4 s together.
const RECORD_TRIES_MAX: usize = 3;
/// Behind a trim that was refused, none is tried for so long: all changes wait for it.
const TRIM_AGAIN_AFTER: Duration = Duration::from_secs(30);

/// A change that the sequencer is asked to make, and whom to tell how that went.
pub(crate) type Command = (SystemChange, Answer);

type Answer = oneshot::Sender<Result<(), SystemFailure>>;

pub(crate) struct SystemSequencer {
    pub(crate) state: Arc<SystemState>,
    pub(crate) space: KeySpace,
    pub(crate) log: LogWriter,
    pub(crate) trail: Trail,
    /// The log is not trimmed before then.
    pub(crate) trim_from: Duration,
    pub(crate) leadership: Leadership,
    /// None where there are no others.
    pub(crate) heartbeat: Option<Heartbeat>,
    pub(crate) commands: mpsc::Receiver<Command>,
    /// The store's revision: nothing above it can be compacted.
    pub(crate) published: watch::Receiver<Revision>,
}

/// The batch that is being put together, and what it makes of the tables.
#[derive(Default)]
struct Round {
    changes: Vec<SystemChange>,
    /// A record is to be written even without changes, so that others see that somebody is there.
    beat: bool,
    answers: Vec<(SystemChange, Answer, Result<(), SystemFailure>)>,
    leases: HashMap<LeaseId, Option<LeaseRecord>>,
    compacted: Option<Revision>,
    alarms: BTreeMap<Alarm, bool>,
    trim: Option<Trim>,
}

impl Round {
    fn heartbeat() -> Round {
        Round { beat: true, ..Round::default() }
    }

    /// Whether its record is nothing but a slot, and so needs no region but that of the heartbeats.
    fn is_slot_alone(&self) -> bool {
        self.changes.is_empty() && self.trim.is_none()
    }

    fn grants(&self) -> bool {
        self.changes.iter().any(is_grant)
    }
}

fn is_grant(change: &SystemChange) -> bool {
    matches!(change, SystemChange::LeaseGranted(..))
}

/// Whether it is one of leases or alarms, whose records lie behind all others. That of a compaction lies before them.
fn is_of_tables(change: &SystemChange) -> bool {
    !matches!(change, SystemChange::Compacted(_))
}

/// Lets another process take over without the silence, as the last thing done in the system partition's `log`.
pub(crate) async fn give_up(leadership: &Leadership, log: &mut LogWriter, published: Revision) {
    if leadership.release()
        && let Err(error) = log.append(published, Body::Released, BatchClass::Urgent, Vec::new).await
    {
        warn!(?error, "the store is not given up in so many words; others will wait for the lease");
    }
}

impl SystemSequencer {
    /// Runs until every sender of commands is gone, or the partition is given up or lost.
    pub(crate) async fn run(mut self) -> Result<(), Failure> {
        while let Some((commands, beat)) = self.next().await {
            if let Err(lost) = self.take_turn(commands, beat).await {
                self.refuse_waiting(&lost).await;
                return Err(lost);
            }
        }
        let published = self.revision();
        give_up(&self.leadership, &mut self.log, published).await;
        Ok(())
    }

    /// The first command of the next round, or that it is time for a heartbeat; `None` when nobody can ask any more.
    async fn next(&mut self) -> Option<(Vec<Command>, bool)> {
        let due = async {
            match &self.heartbeat {
                Some(heartbeat) => heartbeat.due().await,
                None => std::future::pending().await,
            }
        };
        let first = tokio::select! {
            biased;
            () = self.state.given_up.notified() => {
                self.commands.close();
                self.commands.recv().await
            }
            () = due => return Some((Vec::new(), true)),
            first = self.commands.recv() => first,
        };
        first.map(|first| (vec![first], false))
    }

    /// What each record names: who does not hear from this process may follow the logs so far (ADR 0039).
    fn revision(&self) -> Revision {
        *self.published.borrow()
    }

    /// Tells those who still wait that nothing of theirs was begun.
    async fn refuse_waiting(&mut self, lost: &Failure) {
        self.commands.close();
        while let Some((_, answer)) = self.commands.recv().await {
            let _ = answer.send(Err(SystemFailure::Unavailable(lost.reason.clone())));
        }
    }

    /// Writes a heartbeat if it is time to `beat`, and then what waits. Not in one record: the leases may be in a region that is slow.
    async fn take_turn(&mut self, mut commands: Vec<Command>, beat: bool) -> Result<(), Failure> {
        if beat {
            self.commit(Round::heartbeat()).await?;
        }
        while commands.len() < BATCH_CHANGES_MAX {
            let Ok(command) = self.commands.try_recv() else { break };
            commands.push(command);
        }
        if commands.is_empty() { Ok(()) } else { self.commit(self.evaluate(commands)).await }
    }

    async fn commit(&mut self, mut round: Round) -> Result<(), Failure> {
        let mut tries = 0;
        let outcome = loop {
            let deadline = self.deadline_of(&round);
            match self.append(&round, deadline).await {
                // The disk is full for new leases; what frees space must still get through.
                Err(AppendError::NoSpace(reason)) if round.grants() => {
                    round = self.refuse(round, is_grant, &SystemFailure::NoSpace(reason));
                }
                Err(AppendError::Refused(reason)) if deadline.is_some() => {
                    tries += 1;
                    if tries % RECORD_TRIES_MAX == 0 {
                        // A compaction has tries of its own then: it is rare, and would hardly ever come without leases.
                        let only_compacts = !round.changes.iter().any(is_of_tables);
                        let is_late = |change: &_| only_compacts || is_of_tables(change);
                        round = self.refuse(round, is_late, &SystemFailure::Unavailable(reason));
                    }
                    if let Err(error) = self.append(&Round::heartbeat(), None).await {
                        break Err(error);
                    }
                }
                outcome => break outcome,
            }
        };
        let is_taken = outcome.is_ok();
        self.settle(round, outcome)?;
        // After the answers. The next record waits for it, also a heartbeat.
        if is_taken { self.trim().await } else { Ok(()) }
    }

    /// Until when the record of a round may be tried: the lead must not be lost over another region than that of the log (ADR 0056).
    fn deadline_of(&self, round: &Round) -> Option<Duration> {
        let heartbeat = self.heartbeat.as_ref().filter(|_| !round.is_slot_alone())?;
        let now = self.log.now();
        Some(now + heartbeat.time_for_others(self.leadership.time_left(now))?)
    }

    /// Fails the changes of a round that are meant, and evaluates the others anew.
    fn refuse(
        &self,
        round: Round,
        is_meant: impl Fn(&SystemChange) -> bool,
        failure: &SystemFailure,
    ) -> Round {
        let commands = round.answers.into_iter().map(|(change, answer, _)| (change, answer));
        let (refused, rest): (Vec<_>, Vec<_>) = commands.partition(|(change, _)| is_meant(change));
        for (_, answer) in refused {
            let _ = answer.send(Err(failure.clone()));
        }
        self.evaluate(rest)
    }

    fn evaluate(&self, commands: Vec<Command>) -> Round {
        let mut round = Round::default();
        for (change, answer) in commands {
            let outcome = self.evaluate_change(change, &mut round);
            round.answers.push((change, answer, outcome));
        }
        round
    }

    fn evaluate_change(&self, change: SystemChange, round: &mut Round) -> Result<(), SystemFailure> {
        match change {
            SystemChange::LeaseGranted(lease, ttl_secs) => {
                if self.lease(lease, round).is_some() {
                    return Err(SystemFailure::LeaseExists);
                }
                round.leases.insert(lease, Some(LeaseRecord { ttl_secs, revoking: false }));
            }
            SystemChange::LeaseRevoking(lease) => match self.lease(lease, round) {
                None => return Err(SystemFailure::LeaseNotFound),
                Some(record) if record.revoking => return Ok(()),
                Some(record) => {
                    round.leases.insert(lease, Some(LeaseRecord { revoking: true, ..record }));
                }
            },
            SystemChange::LeaseRevoked(lease) => {
                if self.lease(lease, round).is_none() {
                    return Err(SystemFailure::LeaseNotFound);
                }
                round.leases.insert(lease, None);
            }
            SystemChange::Compacted(revision) => {
                let compacted = round.compacted.or_else(|| self.state.compacted.get());
                if let Some(compacted) = compacted.filter(|&compacted| revision <= compacted) {
                    return Err(SystemFailure::Compacted(compacted));
                }
                if revision > *self.published.borrow() {
                    return Err(SystemFailure::FutureRevision);
                }
                round.compacted = Some(revision);
            }
            SystemChange::AlarmRaised(alarm) | SystemChange::AlarmCleared(alarm) => {
                let raise = change == SystemChange::AlarmRaised(alarm);
                let raised = round.alarms.get(&alarm).copied();
                if raised.unwrap_or_else(|| self.state.tables.read().alarms.contains(&alarm)) == raise {
                    return Ok(());
                }
                round.alarms.insert(alarm, raise);
            }
        }
        round.changes.push(change);
        Ok(())
    }

    fn lease(&self, lease: LeaseId, round: &Round) -> Option<LeaseRecord> {
        match round.leases.get(&lease) {
            Some(pending) => *pending,
            None => self.state.tables.read().leases.get(&lease).copied(),
        }
    }

    /// Writes the round's changes as one record, which proves that nobody has taken over and extends the lease. An
    /// answer without a change needs that proof as well.
    async fn append(&mut self, round: &Round, deadline: Option<Duration>) -> Result<(), AppendError> {
        if round.changes.is_empty() && !round.beat {
            let confirmed = self.leadership.confirm().await;
            return confirmed.map_err(|error| AppendError::Refused(error.to_string()));
        }
        if let Some(heartbeat) = &mut self.heartbeat {
            heartbeat.shown();
            self.log.prepare();
        }
        // Without the time the record is as good; the lease just does not get longer.
        let begun = self.leadership.begin_record().await.unwrap_or(None);
        // Heartbeats wait behind this record: a client must not cost the lead by asking for a lease.
        let may_be_refused = round.grants() && self.heartbeat.is_none();
        let class = if may_be_refused { BatchClass::Normal } else { BatchClass::Urgent };
        let body = Body::System(round.changes.clone());
        let (space, since) = (&self.space, self.log.now());
        let time_max = deadline.map(|deadline| deadline.saturating_sub(since));
        // A trim can wait for a region that is down, and heartbeats cannot wait for the trim.
        let is_impatient = round.trim.is_some();
        let records = || Batch { writes: writes_of(round, space), class, time_max, is_impatient };
        let appended = self.log.append_batch(self.revision(), body, records).await;
        if let Some(heartbeat) = &mut self.heartbeat {
            heartbeat.ended(appended.is_ok(), round.is_slot_alone());
        }
        // Also of one that was refused: an owner that is refused as slowly is not to blame.
        self.leadership.note_record(self.log.now().saturating_sub(since));
        // A trim writes to other regions too, and says nothing of whether there is space for heartbeats.
        if let (Err(AppendError::NoSpace(reason)), None) = (&appended, &round.trim) {
            self.leadership.note_no_space(self.log.end().0, reason);
        }
        let slot = appended?;
        self.leadership.note_durable(self.log.now());
        self.leadership.extend(begun, since).await;
        self.trail.push(slot, Holds::Changes);
        Ok(())
    }

    /// Lets old slots go, with a slot of its own: without that fence one who slept would set back how far the next leader has trimmed,
    /// and the gap would look like damage. What the engine does not take is tried again after a later record.
    async fn trim(&mut self) -> Result<(), Failure> {
        if self.log.now() < self.trim_from {
            return Ok(());
        }
        let Some(trim @ Trim { through, .. }) = self.trail.trim() else { return Ok(()) };
        let round = Round { trim: Some(trim), ..Round::heartbeat() };
        let deadline = self.deadline_of(&round);
        // The record before has taken its time. Behind the heartbeat it has all of it.
        if deadline.is_some() && self.heartbeat.as_ref().is_some_and(Heartbeat::is_overdue) {
            return Ok(());
        }
        let mut outcome = self.append(&round, deadline).await;
        match &outcome {
            Ok(()) => self.trail.trimmed(through),
            Err(error) => warn!(?error, "the system partition's log is not trimmed yet"),
        }
        // Also without a deadline, where the log itself is slow: each heartbeat would be followed by such a trim.
        if matches!(outcome, Err(AppendError::Refused(_))) && self.heartbeat.is_some() {
            self.trim_from = self.log.now() + TRIM_AGAIN_AFTER;
            outcome = self.append(&Round::heartbeat(), None).await;
        }
        self.settle(round, outcome)
    }

    fn settle(&self, round: Round, outcome: Result<(), AppendError>) -> Result<(), Failure> {
        let (failure, lost) = match outcome {
            Ok(()) => {
                if !round.changes.is_empty() {
                    self.state.apply(&round.changes);
                }
                for (_, answer, outcome) in round.answers {
                    let _ = answer.send(outcome);
                }
                return Ok(());
            }
            Err(AppendError::NoSpace(reason)) => (SystemFailure::NoSpace(reason), None),
            Err(AppendError::Refused(reason)) => (SystemFailure::Unavailable(reason), None),
            Err(AppendError::Deposed(reason) | AppendError::Closed(reason)) => {
                (SystemFailure::Unavailable(reason.clone()), Some(reason))
            }
            Err(AppendError::Unknown(reason)) => (SystemFailure::Undetermined(reason.clone()), Some(reason)),
        };
        for (_, answer, _) in round.answers {
            let _ = answer.send(Err(failure.clone()));
        }
        lost.map_or(Ok(()), |reason| Err(Failure { task: "system sequencer", reason }))
    }
}

/// The records of the tables that the changes touch: one for each key, as it is after all of them. And what is trimmed.
fn writes_of(round: &Round, space: &KeySpace) -> Vec<Write> {
    let mut writes = Vec::new();
    for (&lease, record) in &round.leases {
        let key = space.lease_key(lease);
        writes.push(match record {
            Some(record) => Write::Put(key.clone(), space.encode_lease(&key, *record)),
            None => Write::Delete(key),
        });
    }
    if let Some(Trim { through, slots }) = &round.trim {
        let (system, reclaimed) =
            (PartitionId::SYSTEM, Reclaimed { changes_through: *through, trimmed_through: *through });
        writes.push(Write::Put(space.reclaimed_key(system), space.encode_reclaimed(system, reclaimed)));
        writes.extend(slots.iter().map(|slot| Write::Delete(space.log_key(system, *slot))));
    }
    if let Some(compacted) = round.compacted {
        writes.push(Write::Put(space.compacted_key(), space.encode_compacted(compacted)));
    }
    for (&alarm, &raised) in &round.alarms {
        let key = space.alarm_key(alarm);
        writes.push(match raised {
            true => Write::Put(key.clone(), space.encode_alarm(&key)),
            false => Write::Delete(key),
        });
    }
    writes
}
