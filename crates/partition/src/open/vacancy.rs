//! How a process that does not lead watches the system partition's log: for who leads, and for the silence after which nobody does.

use std::time::Duration;

use base::{PlantedBug, before, is_planted};
use layout::log::{Body, Epoch, LogRecord, PartitionId, Slot};
use tracing::{debug, info, warn};

use super::{OpenFailure, Opening};
use crate::error::ReadFailure;
use crate::leadership::LeaderLease;
use crate::replica::Replica;

/// How long each [turn](crate::Store::turn) lasts: about as long as a search for locks and a commit on TiKV.
pub(super) const TURN: Duration = Duration::from_millis(80);
/// So often a process tries to lead on one silence. One that fails again lets a lease pass: each try breaks off those of others.
const TRIES_PER_SILENCE_MAX: u32 = 2;

/// How long a log has been silent.
pub(super) struct Silence {
    /// The newest slot.
    after: Slot,
    length: Duration,
    /// By the engine's clock.
    looked_at: Duration,
    /// How often this process has tried to end it.
    tries: u32,
}

impl Silence {
    /// From a look on that has found the newest slot by this time.
    pub(super) fn new(after: Slot, looked_at: Duration) -> Silence {
        Silence { after, length: Duration::ZERO, looked_at, tries: 0 }
    }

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

impl Opening {
    /// As [`Opening::await_silence`], and makes sure that `replica` can be brought to the end of the logs: who could not tell what
    /// others have done must not lead.
    pub(super) async fn await_vacancy(
        &self,
        lease: LeaderLease,
        replica: &Replica,
        not_before: Duration,
        seen: &mut Option<Silence>,
    ) -> Result<(Slot, LogRecord), OpenFailure> {
        loop {
            seen.take_if(|silence| silence.tries >= TRIES_PER_SILENCE_MAX);
            let newest = self.await_silence(lease, not_before, seen).await?;
            if let Some(silence) = seen {
                silence.tries += 1;
            }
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
    ///
    /// What was `seen` before a try that has failed still counts while the log ends there: a lease that has run out stays so.
    async fn await_silence(
        &self,
        lease: LeaderLease,
        not_before: Duration,
        seen: &mut Option<Silence>,
    ) -> Result<(Slot, LogRecord), OpenFailure> {
        let clock = self.world.clock.as_ref();
        let mut turn_at = None;
        loop {
            // While the setting is changed, server by server, the leader's may be longer: it answers reads for so long.
            let of_leader =
                self.role.leader().borrow().as_ref().map_or(Duration::ZERO, |leader| leader.times.lease);
            let longer = LeaderLease { length: lease.length.max(of_leader) };
            match self.look((longer, not_before), seen).await {
                Ok(Some(newest)) => {
                    let turn_at = *turn_at.get_or_insert_with(|| self.turn_at(lease));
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

    /// When this process may try for a lead that is vacant now.
    fn turn_at(&self, lease: LeaderLease) -> Duration {
        let now = self.world.clock.now();
        // More than turns: others may find the vacancy two looks later.
        let last = if self.role.stands_last(now) { lease.length / 2 } else { Duration::ZERO };
        now + TURN * self.role.turn() + last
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
        // Who has taken over has no lease before its first heartbeat, and that of the leader before is over. Or a later leader
        // is named already: then the next slot is taken.
        let lease = self.leadership.lease().filter(|_| record.epoch.0 > self.role.term()).unwrap_or(lease);
        match seen {
            Some(silence) if silence.after == slot => {
                Ok(silence.lasts_a_lease(now, lease).then_some((slot, record)))
            }
            _ => {
                *seen = Some(Silence::new(slot, now));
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
        if silence.tries > 0 {
            // The lock is most likely that of who has won.
            return self.newest(system, known).await;
        }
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
                *silence = Silence::new(after, looked_at);
            }
        };
        tokio::select! {
            biased;
            newest = self.newest(system, known) => return newest,
            () = held_up_for_a_lease => {}
        }
        // The heartbeat may turn out to be committed: only the look decides.
        self.settle_log(system, known).await?;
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
}
