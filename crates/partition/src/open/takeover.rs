//! How a process becomes the owner: the leader by silence in the system partition's log, of user keys by being the
//! leader; and how it shows that it is there.

use std::time::Duration;

use base::{Cancelled, PlantedBug, Shutdown, before, is_planted};
use engine::{Batch, BatchClass, CommitError, ReadError, Write};
use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use layout::log::{Body, Epoch, LogRecord, PartitionId, Slot};
use tokio::sync::{Mutex, oneshot};
use tracing::{debug, info, warn};

use super::{OpenFailure, Opening};
use crate::error::ReadFailure;
use crate::events::newest_slot_from;
use crate::leadership::LeaderLease;
use crate::log_writer::{AppendError, LogWriter};
use crate::replica::Replica;

/// A process that loses the race for a slot while it opens a store looks again this often; each time somebody else
/// has written.
const TAKEOVERS_MAX: usize = 16;

/// So often the engine may refuse a part of a takeover.
const REFUSALS_MAX: u32 = 16;
/// And for so long after the first time: a refusal may take a minute, in which this process's heartbeats keep all others from leading.
const REFUSED_TIME_MAX: Duration = Duration::from_secs(30);
/// The pause after each time.
const AGAIN_AFTER: Duration = Duration::from_millis(20);

/// How long each [turn](crate::Store::turn) lasts: about as long as a search for locks and a commit on TiKV.
pub(super) const TURN: Duration = Duration::from_millis(80);
/// The ends of so many logs are looked for at once, while nobody can write. Each look brings one slot. And so many are taken over with
/// one commit: where that fails they are taken over each by itself, all at once.
const ENDS_AT_ONCE_MAX: usize = 64;
/// About what it takes to find the ends of a thousand logs, and a twelfth of the time that a lock lives.
const LOOKS_SUSPECT_LOCK_AFTER: Duration = Duration::from_millis(250);

/// How long a log has been silent.
pub(super) struct Silence {
    /// The newest slot.
    pub(super) after: Slot,
    pub(super) length: Duration,
    /// By the engine's clock.
    pub(super) looked_at: Duration,
}

impl Silence {
    /// Whether the log has been silent for more than a lease, now that it was found so once more.
    ///
    /// From one look to the next no more counts than a heartbeat should take: while nobody could look, nobody could write either. When
    /// PD has changed its leader its clock is seconds ahead.
    pub(super) fn lasts_a_lease(&mut self, now: Duration, lease: LeaderLease) -> bool {
        self.length += now.saturating_sub(self.looked_at).min(lease.beat());
        self.looked_at = now;
        self.length > lease.length
    }
}

/// A partition that this process has taken over.
pub(crate) struct Taken {
    pub(crate) slot: Slot,
    pub(crate) record: LogRecord,
}

/// The system partition, when this process has taken it over.
pub(super) struct Lead {
    pub(super) system: Taken,
    /// Whether the leader before has given it up in order.
    pub(super) was_released: bool,
}

impl Opening {
    /// Takes the system partition over, at the next epoch, which is the term.
    ///
    /// With a lease a whole one of silence comes before each try: after a conflict somebody is there after all. `None` on a `stop`
    /// in that time.
    pub(super) async fn lead(
        &self,
        replica: &Replica,
        not_before: Duration,
        stop: &Shutdown,
    ) -> Result<Option<Lead>, OpenFailure> {
        let mut tries = 0;
        loop {
            let (last, before) = match self.leadership.lease() {
                Some(lease) => match stop.or(self.await_vacancy(lease, replica, not_before)).await {
                    Ok(newest) => newest?,
                    Err(Cancelled) => return Ok(None),
                },
                None if tries == TAKEOVERS_MAX => return Err(OpenFailure::Contended(PartitionId::SYSTEM.0)),
                None => {
                    tries += 1;
                    self.newest(PartitionId::SYSTEM, Slot(0)).await?
                }
            };
            let (epoch, was_released) = (Epoch(before.epoch.0 + 1), before.body == Body::Released);
            if let Some(system) = self.try_take_over(PartitionId::SYSTEM, (last, before), epoch).await? {
                return Ok(Some(Lead { system, was_released }));
            }
        }
    }

    /// As [`Opening::await_silence`], and makes sure that `replica` can be brought to the end of the logs: who could not tell what
    /// others have done must not lead.
    async fn await_vacancy(
        &self,
        lease: LeaderLease,
        replica: &Replica,
        not_before: Duration,
    ) -> Result<(Slot, LogRecord), OpenFailure> {
        loop {
            let newest = self.await_silence(lease, not_before).await?;
            // It would have to wait for the end of that, while its heartbeats keep all others from leading.
            if replica.has_begun() {
                let reason = "a batch that this server has begun as an owner is still on its way";
                return Err(OpenFailure::Write(reason.to_owned()));
            }
            // Only now: it breaks off what a living owner has under way.
            // Leases too: who does not reach them would keep the lead from those who do.
            self.settle([self.logs(), self.settings.space.system_span()]).await?;
            // Before it keeps others from leading who have less to read. No further: the one that was silent may wake up before
            // this one leads, and not know yet what it wrote.
            tokio::select! {
                biased;
                caught_up = replica.catch_up_with_known(self.role.published()) => caught_up?,
                () = self.silence_ends(lease, newest.0) => continue,
            };
            replica.check_nothing_is_missing().await?;
            return Ok(newest);
        }
    }

    /// Waits until the system partition's log has been silent for a lease, or its owner has given it up, or it never had
    /// one; at least until `not_before`, and for its turn. Answers its newest slot. An engine that does not answer is asked again.
    async fn await_silence(
        &self,
        lease: LeaderLease,
        not_before: Duration,
    ) -> Result<(Slot, LogRecord), OpenFailure> {
        let clock = self.world.clock.as_ref();
        let (mut seen, mut turn_at) = (None, None);
        loop {
            // While the setting is changed, server by server, the leader's may be longer: it answers reads for so long.
            let of_leader =
                self.role.leader().borrow().as_ref().map_or(Duration::ZERO, |leader| leader.times.lease);
            let longer = LeaderLease { length: lease.length.max(of_leader) };
            match self.look((longer, not_before), &mut seen).await {
                Ok(Some(newest)) => {
                    let turn_at = *turn_at.get_or_insert_with(|| clock.now() + TURN * self.role.turn());
                    if clock.now() >= turn_at {
                        return Ok(newest);
                    }
                    before(clock, turn_at, self.next_look(lease)).await;
                    continue;
                }
                Ok(None) => turn_at = None,
                Err(ReadFailure::Unavailable(error)) => debug!(error, "looking for a leader failed"),
                Err(failure) => return Err(failure.into()),
            }
            self.next_look(lease).await;
        }
    }

    /// Completes when it is time to look at the log again.
    async fn next_look(&self, lease: LeaderLease) {
        let clock = &self.world.clock;
        before(clock.as_ref(), clock.now() + lease.look(), self.role.asked_to_look()).await;
    }

    /// Tells this process of each new leader, without ever becoming one. Returns only where there is no other one to look for.
    pub(super) async fn look_for_leaders(&self) {
        let Some(lease) = self.leadership.lease().filter(|_| !self.role.leads()) else { return };
        let mut known = Slot(0);
        loop {
            let look = async {
                let (slot, record) = self.newest(PartitionId::SYSTEM, known).await?;
                known = slot;
                self.role.note_published(record.revision);
                self.tell_of(&record).await
            };
            if let Err(error) = look.await {
                debug!(%error, "looking for a leader failed");
            }
            self.next_look(lease).await;
        }
    }

    /// Completes when the system partition's log goes on behind `last`: this process has to learn who leads then.
    async fn silence_ends(&self, lease: LeaderLease, last: Slot) {
        let clock = &self.world.clock;
        loop {
            clock.sleep(lease.look()).await;
            if self.newest(PartitionId::SYSTEM, last).await.is_ok_and(|(slot, _)| slot != last) {
                return;
            }
        }
    }

    /// One look at the newest slot; answers it when nobody leads. `seen` is what the looks before have found.
    async fn look(
        &self,
        (lease, not_before): (LeaderLease, Duration),
        seen: &mut Option<Silence>,
    ) -> Result<Option<(Slot, LogRecord)>, ReadFailure> {
        let (slot, record) = self.newest_of_leader(lease, seen).await?;
        self.leadership.note_reached();
        self.role.note_published(record.revision);
        let free = record.body == Body::Released || record.epoch == Epoch(0);
        if !free {
            self.tell_of(&record).await?;
        }
        // Asked after the look: the silence begins when the slot was seen, not when the look began, or the owner's
        // lease could still run.
        let now = self.world.engine.time().await?;
        if now < not_before {
            return Ok(None);
        }
        if free || is_planted(PlantedBug::ImpatientCandidate) {
            return Ok(Some((slot, record)));
        }
        match seen {
            Some(silence) if silence.after == slot => {
                Ok(silence.lasts_a_lease(now, lease).then_some((slot, record)))
            }
            _ => {
                *seen = Some(Silence { after: slot, length: Duration::ZERO, looked_at: now });
                Ok(None)
            }
        }
    }

    /// The newest slot of the system partition. A leader that has died within a heartbeat has left a lock on the next one, which holds
    /// a look up for longer than a lease: that is silence too, as long as the slot before can be read.
    async fn newest_of_leader(
        &self,
        lease: LeaderLease,
        seen: &mut Option<Silence>,
    ) -> Result<(Slot, LogRecord), ReadFailure> {
        let (system, clock) = (PartitionId::SYSTEM, &self.world.clock);
        let Some(silence) = seen else { return self.newest(system, Slot(0)).await };
        let known = silence.after;
        let held_up_for_a_lease = async {
            clock.sleep(lease.look()).await;
            loop {
                // It may have written more before the lock. Found only in the end, that would begin the silence anew.
                let after = silence.after.next();
                let looked_at = tokio::select! {
                    biased;
                    now = self.time_after_finding(after, lease) => now,
                    () = self.silent_for_a_lease(silence, lease) => return,
                };
                *silence = Silence { after, length: Duration::ZERO, looked_at };
            }
        };
        tokio::select! {
            biased;
            newest = self.newest(system, known) => return newest,
            () = held_up_for_a_lease => {}
        }
        // The heartbeat may turn out to be committed: only the look decides.
        self.settle_log(system).await?;
        self.newest(system, known).await
    }

    /// Counts the time in which the slot that it began with can be read.
    async fn silent_for_a_lease(&self, silence: &mut Silence, lease: LeaderLease) {
        let clock = &self.world.clock;
        while !(self.system_record(silence.after).await.is_ok()
            && self.world.engine.time().await.is_ok_and(|now| silence.lasts_a_lease(now, lease)))
        {
            clock.sleep(lease.look()).await;
        }
    }

    /// The engine's time, once this slot was found written by the leader that is known. Another one may have a longer lease.
    async fn time_after_finding(&self, slot: Slot, lease: LeaderLease) -> Duration {
        let clock = &self.world.clock;
        loop {
            if let Ok(Some(record)) = self.system_record(slot).await
                && record.epoch.0 == self.role.term()
                && let Ok(now) = self.world.engine.time().await
            {
                return now;
            }
            clock.sleep(lease.look()).await;
        }
    }

    async fn system_record(&self, slot: Slot) -> Result<Option<LogRecord>, ReadFailure> {
        let key = self.settings.space.log_key(PartitionId::SYSTEM, slot);
        let value = self.snapshot().await?.get(&key).await?;
        Ok(value.map(|value| self.settings.space.decode_log(&key, &value)).transpose()?)
    }

    /// Tells this process who leads, if that is news: who has written this slot of the system partition.
    async fn tell_of(&self, newest: &LogRecord) -> Result<(), ReadFailure> {
        let is_known = self.role.leader().borrow().as_ref().is_some_and(|known| known.epoch >= newest.epoch);
        if is_known {
            return Ok(());
        }
        let snapshot = self.snapshot().await?;
        if let Some(record) = snapshot.get(&self.settings.space.leader_key()).await? {
            let mut leader = self.settings.space.decode_leader(&record)?;
            // Until its first heartbeat they name the one before. It answers nothing so long, so its lease need not be known.
            if (leader.epoch, leader.incarnation) != (newest.epoch, newest.owner) {
                return Ok(());
            }
            if let Some(record) = snapshot.get(&self.settings.space.leader_times_key()).await? {
                let (whose, times) = self.settings.space.decode_leader_times(&record)?;
                // One of an earlier version leaves those of the one before it.
                if whose == leader.incarnation {
                    leader.times = times;
                }
            }
            if self.leadership.lease().is_some_and(|own| own.length < leader.times.lease) {
                warn!(
                    leader = leader.name,
                    lease = ?leader.times.lease,
                    "the leader has a longer --leader-lease than this server: if it dies, nobody leads for so long"
                );
            }
            info!(leader = leader.name, term = leader.epoch.0, "another server leads the store");
            self.role.saw(leader);
        }
        Ok(())
    }

    /// Carries `work` out, and writes the heartbeats of `term` meanwhile, where there is a lease to be kept. Answers the slots that
    /// they took.
    pub(super) async fn beat_during<T>(
        &self,
        work: impl Future<Output = Result<T, OpenFailure>>,
        log: &mut LogWriter,
        term: Epoch,
    ) -> Result<(T, Vec<Slot>), OpenFailure> {
        let Some(lease) = self.leadership.lease() else { return Ok((work.await?, Vec::new())) };
        let first = self.first_beat(log, term).await?;
        let (done, mut is_done) = oneshot::channel();
        let work = async {
            let outcome = work.await;
            // The other half waits for it.
            let _ = done.send(());
            outcome
        };
        let clock = &self.world.clock;
        let beats = async {
            let mut slots = vec![first];
            loop {
                // What is begun is finished, so that every outcome is known.
                tokio::select! {
                    biased;
                    _ = &mut is_done => return Ok::<_, OpenFailure>(slots),
                    () = clock.sleep(lease.beat()) => {}
                }
                let begun = self.leadership.begin_record().await.unwrap_or(None);
                slots.extend(self.beat(log, begun, &[]).await?.ok());
            }
        };
        let (outcome, slots) = tokio::join!(work, beats);
        Ok((outcome?, slots?))
    }

    /// Names this process as the leader, with the length of its lease, which begins here.
    ///
    /// Not with the takeover: that of a sleeper may land in a slot that was trimmed (R4), and would put its name over the leader's.
    /// The slot behind a takeover that was seen to be the newest is a fence for ever (R7).
    async fn first_beat(&self, log: &mut LogWriter, term: Epoch) -> Result<Slot, OpenFailure> {
        let records = self.settings.space.leader_records(&self.as_leader(term));
        let writes = records.map(|(key, value)| Write::Put(key, value));
        let log = Mutex::new(log);
        let offer = || async {
            let begun = self.leadership.begin_record().await.map_err(ReadFailure::from)?;
            match self.beat(*log.lock().await, begun, &writes).await {
                Ok(answer) => answer.map(Ok).map_err(OpenFailure::Write),
                // No patience helps: the log is not this process's any more.
                Err(lost) => Ok(Err(lost)),
            }
        };
        self.patiently(offer).await?
    }

    /// Writes a heartbeat that was `begun` at that time, together with `writes`. The inner error says why the engine has refused it:
    /// the log is still this process's then.
    async fn beat(
        &self,
        log: &mut LogWriter,
        begun: Option<Duration>,
        writes: &[Write],
    ) -> Result<Result<Slot, String>, OpenFailure> {
        match log.append(log.end().1, Body::System(Vec::new()), BatchClass::Urgent, || writes.to_vec()).await
        {
            Ok(slot) => {
                self.leadership.extend(begun).await;
                Ok(Ok(slot))
            }
            Err(AppendError::Refused(reason) | AppendError::NoSpace(reason)) => Ok(Err(reason)),
            Err(
                AppendError::Deposed(reason) | AppendError::Closed(reason) | AppendError::Unknown(reason),
            ) => Err(OpenFailure::Write(reason)),
        }
    }

    /// Does a part of a takeover until the engine does not refuse it: a leader takes many partitions over, and would begin
    /// anew with all of them.
    pub(super) async fn patiently<T, F, E>(&self, work: impl Fn() -> F) -> Result<T, OpenFailure>
    where
        F: Future<Output = Result<T, E>>,
        OpenFailure: From<E>,
    {
        let mut first_refusal = None;
        let mut is_early = || {
            let now = self.world.clock.now();
            now < *first_refusal.get_or_insert(now) + REFUSED_TIME_MAX
        };
        for _ in 1..REFUSALS_MAX {
            match work().await.map_err(OpenFailure::from) {
                Err(OpenFailure::Read(ReadFailure::Unavailable(error)) | OpenFailure::Write(error))
                    if is_early() =>
                {
                    debug!(error, "a part of the takeover is tried again");
                    self.world.clock.sleep(AGAIN_AFTER).await;
                }
                done => return done,
            }
        }
        work().await.map_err(OpenFailure::from)
    }

    /// The engine's time, as soon as it tells it.
    pub(super) async fn time_patiently(&self) -> Result<Duration, OpenFailure> {
        loop {
            match self.world.engine.time().await {
                Err(ReadError::Unavailable(error)) => {
                    debug!(error, "the engine does not tell its time");
                    self.world.clock.sleep(AGAIN_AFTER).await;
                }
                told => return Ok(told.map_err(ReadFailure::from)?),
            }
        }
    }

    /// As [`Opening::take_over`] for each of them, patiently; with one commit for many, unless something is in the way of one of these.
    pub(super) async fn take_over_together(
        &self,
        partitions: Vec<PartitionId>,
        epoch: Epoch,
    ) -> Result<Vec<(PartitionId, Taken)>, OpenFailure> {
        let look = |partition| async move {
            let (last, before) = self.patiently(|| self.newest(partition, Slot(0))).await?;
            let takeover = (before.epoch < epoch).then(|| self.behind((last, before), epoch));
            Ok((partition, last, takeover))
        };
        let looks = stream::iter(partitions).map(look).buffered(ENDS_AT_ONCE_MAX).try_collect();
        let ends: Vec<_> = self.read_past_locks(LOOKS_SUSPECT_LOCK_AFTER, looks).await?;
        let takeovers: Vec<_> = ends
            .iter()
            .filter_map(|(partition, _, takeover)| Some((*partition, takeover.as_ref()?)))
            .collect();
        // Once, whatever comes of it: each further try would lock the sound logs again while it waits for one that is not.
        join_all(takeovers.chunks(ENDS_AT_ONCE_MAX).map(|together| self.offer(together))).await;
        let failed = &Shutdown::new();
        // Each finds that its takeover is the newest slot (R4), or writes it by itself.
        let take_over = |(partition, last, offered): (_, _, Option<Taken>)| async move {
            if let Some(offered) = offered.filter(|_| is_planted(PlantedBug::NoSecondLook)) {
                return Ok((partition, offered));
            }
            let taken = self.patiently(|| self.take_over(partition, last, epoch)).await;
            Ok((partition, taken.inspect_err(|_| failed.begin())?))
        };
        // When one fails no further one is begun, and none is broken off: that would leave locks behind.
        let ends = stream::iter(ends).take_until(failed.begun());
        let taken: Vec<_> = ends.map(take_over).buffered(ENDS_AT_ONCE_MAX).collect().await;
        taken.into_iter().collect()
    }

    /// Takes a partition over at `epoch`, unless somebody with this or a later one was there: then a later leader has
    /// been elected. Its log has reached `known`. Done again at the same epoch it writes nothing more.
    pub(crate) async fn take_over(
        &self,
        partition: PartitionId,
        known: Slot,
        epoch: Epoch,
    ) -> Result<Taken, OpenFailure> {
        for _ in 0..TAKEOVERS_MAX {
            let (last, before) = self.newest(partition, known).await?;
            if before.body == Body::Takeover && (before.owner, before.epoch) == (self.owner, epoch) {
                // Of a try before, which could not be looked at.
                return Ok(Taken { slot: last, record: before });
            }
            if before.epoch >= epoch && !is_planted(PlantedBug::EpochIgnored) {
                return Err(OpenFailure::Contended(partition.0));
            }
            if let Some(taken) = self.try_take_over(partition, (last, before), epoch).await? {
                return Ok(taken);
            }
        }
        Err(OpenFailure::Contended(partition.0))
    }

    /// Takes a partition over at `epoch` for a leader that says that `slot` is the newest of its log: not if it is not,
    /// because what is known here is known through that slot.
    pub(crate) async fn take_up(
        &self,
        partition: PartitionId,
        slot: Slot,
        epoch: Epoch,
    ) -> Result<Taken, OpenFailure> {
        let (last, before) = self.newest(partition, slot).await?;
        if last != slot || before.epoch >= epoch {
            return Err(OpenFailure::Contended(partition.0));
        }
        let taken = self.try_take_over(partition, (last, before), epoch).await?;
        taken.ok_or(OpenFailure::Contended(partition.0))
    }

    /// Writes a takeover record behind the newest slot, and makes sure that it is the newest when it is durable; `None`
    /// when it is not.
    async fn try_take_over(
        &self,
        partition: PartitionId,
        (last, before): (Slot, LogRecord),
        epoch: Epoch,
    ) -> Result<Option<Taken>, OpenFailure> {
        let taken = self.behind((last, before), epoch);
        self.offer(&[(partition, &taken)]).await?;
        let (slot, record) = self.newest(partition, last).await?;
        let is_newest = slot == taken.slot && record == taken.record;
        Ok((is_newest || is_planted(PlantedBug::NoSecondLook)).then_some(taken))
    }

    /// The takeover that would follow this slot.
    fn behind(&self, (last, before): (Slot, LogRecord), epoch: Epoch) -> Taken {
        let (owner, revision) = (self.owner, before.revision);
        Taken {
            slot: last.next(),
            record: LogRecord { epoch, owner, batch: 0, revision, body: Body::Takeover },
        }
    }

    /// Writes all of these takeovers, or none: only a look at the logs tells.
    async fn offer(&self, takeovers: &[(PartitionId, &Taken)]) -> Result<(), OpenFailure> {
        let mut batch = Batch { class: BatchClass::Urgent, ..Batch::new() };
        for (partition, Taken { slot, record }) in takeovers {
            let key = self.settings.space.log_key(*partition, *slot);
            batch.insert(key.clone(), self.settings.space.encode_log(&key, record));
        }
        match self.world.engine.commit(batch).await {
            Ok(()) | Err(CommitError::Conflict { .. } | CommitError::Undetermined(_)) => Ok(()),
            Err(error) => Err(OpenFailure::Write(error.to_string())),
        }
    }

    /// The newest slot of a log that has reached `known`.
    async fn newest(&self, partition: PartitionId, known: Slot) -> Result<(Slot, LogRecord), ReadFailure> {
        let snapshot = self.snapshot().await?;
        newest_slot_from(snapshot.as_ref(), &self.settings.space, (partition, known))
            .await?
            .ok_or_else(|| ReadFailure::Corrupt(format!("the log of partition {} is empty", partition.0)))
    }
}
