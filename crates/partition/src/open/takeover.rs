//! How a process becomes the owner: the leader after a [vacancy](super::vacancy), of user keys by being the
//! leader; and how it shows that it is there.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use base::{Cancelled, PlantedBug, Shutdown, before, is_planted};
use engine::{Batch, BatchClass, CommitError, ReadError, Write};
use futures_util::FutureExt;
use futures_util::future::{self, join_all};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use layout::log::{Body, Epoch, LogRecord, PartitionId, Slot};
use model::Revision;
use tokio::sync::{Mutex, oneshot};
use tracing::{debug, info};

use super::ends::{Ends, KnownEnds};
use super::vacancy::Silence;
use super::{OpenFailure, Opening};
use crate::error::ReadFailure;
use crate::log_writer::{AppendError, LogWriter};
use crate::records::{empty_log, newest_slot_from};
use crate::replica::Replica;

/// A process that loses the race for a slot while it opens a store looks again this often; each time somebody else
/// has written.
const TAKEOVERS_MAX: usize = 16;

/// So often the engine may refuse a part of a takeover.
pub(super) const REFUSALS_MAX: u32 = 16;
/// And for so long after the first time: a refusal may take a minute, in which this process's heartbeats keep all others from leading.
const REFUSED_TIME_MAX: Duration = Duration::from_secs(30);
/// The pause after each time.
const AGAIN_AFTER: Duration = Duration::from_millis(20);

/// The ends of so many logs are looked for at once, while nobody can write. Each look brings one slot. And so many are taken over with
/// one commit: where that fails they are taken over each by itself, all at once.
const ENDS_AT_ONCE_MAX: usize = 64;
/// About what it takes to scan for the ends of a thousand logs, and a twelfth of the time that a lock lives.
const LOOKS_SUSPECT_LOCK_AFTER: Duration = Duration::from_millis(250);
/// A look at several logs is given up after this while others are being written: most likely one of them holds up the rest.
const SHARED_LOOK_TIME_MAX: Duration = Duration::from_millis(500);

/// A partition that this process has taken over.
pub(crate) struct Taken {
    pub(crate) slot: Slot,
    pub(crate) record: LogRecord,
}

impl Taken {
    /// Whether a second look has found it to be the newest slot (R4).
    fn is_end_of(&self, partition: PartitionId, confirmed: &Ends) -> bool {
        confirmed.get(&partition).is_some_and(|(_, record)| *record == self.record)
            || is_planted(PlantedBug::NoSecondLook)
    }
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
    /// With a lease a whole one of silence behind the newest slot comes before each try, of which some may have been `seen` by the call
    /// before. `None` on a `stop` in that time.
    pub(super) async fn lead(
        &self,
        replica: &Replica,
        not_before: Duration,
        seen: &mut Option<Silence>,
        stop: &Shutdown,
    ) -> Result<Option<Lead>, OpenFailure> {
        let mut tries = 0;
        loop {
            let (last, before) = match self.leadership.lease() {
                Some(lease) => match stop.or(self.await_vacancy(lease, replica, not_before, seen)).await {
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
                match self.beat(log, begun, &[]).await {
                    Ok(slot) => slots.extend(slot.ok()),
                    // The work may take long, and what it reads slowly the next leader would tell.
                    Err(lost) => {
                        future::select(is_done, pin!(self.look_for_leaders())).await;
                        return Err(lost);
                    }
                }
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
        let since = log.now();
        match log.append(log.end().1, Body::System(Vec::new()), BatchClass::Urgent, || writes.to_vec()).await
        {
            Ok(slot) => {
                self.leadership.extend(begun, since).await;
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
                Err(error) if error.may_pass() && is_early() => {
                    debug!(%error, "a part of the takeover is tried again");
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
    ///
    /// History is `compacted` so far at least. That and what is `known` of the logs spare the scans, as long as nothing more has happened.
    pub(super) async fn take_over_together(
        &self,
        partitions: Vec<PartitionId>,
        epoch: Epoch,
        (known, compacted): (&KnownEnds, Revision),
    ) -> Result<Vec<(PartitionId, Taken)>, OpenFailure> {
        let ends = self
            .read_past_locks(LOOKS_SUSPECT_LOCK_AFTER, self.first_looks(partitions, epoch, known))
            .await?;
        let takeovers: Vec<_> = ends
            .iter()
            .filter_map(|(partition, _, takeover)| Some((*partition, takeover.as_ref()?)))
            .collect();
        let offered = self.offer_all(&takeovers, compacted).await;
        let confirmed =
            &self.read_past_locks(LOOKS_SUSPECT_LOCK_AFTER, self.confirm_ends(&offered).map(Ok)).await?;
        let failed = &Shutdown::new();
        // Each finds that its takeover is the newest slot (R4), or writes it by itself.
        let take_over = |(partition, last, offered): (_, _, Option<Taken>)| async move {
            if let Some(offered) = offered.filter(|offered| offered.is_end_of(partition, confirmed)) {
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

    /// Takes those logs over that end as is `known`, each at its epoch, with one try and no scan. History is compacted `known.through` at least.
    ///
    /// The others are left out, and may have their takeover nevertheless: [`Opening::take_over`] finds that.
    pub(crate) async fn take_over_known(
        &self,
        known: &KnownEnds,
        epochs: &BTreeMap<PartitionId, Epoch>,
    ) -> BTreeMap<PartitionId, Taken> {
        let behind = |(partition, end): (_, (Slot, LogRecord))| {
            // R2.
            let epoch = epochs.get(&partition).filter(|epoch| end.1.epoch < **epoch)?;
            Some((partition, self.behind(end, *epoch)))
        };
        let mut taken: BTreeMap<_, _> =
            self.confirm_ends_soon(known).await.into_iter().filter_map(behind).collect();
        let takeovers = Vec::from_iter(taken.iter().map(|(partition, taken)| (*partition, taken)));
        let offered = self.offer_all(&takeovers, known.through).await;
        let confirmed = self.confirm_ends_soon(&offered).await;
        taken.retain(|partition, taken| taken.is_end_of(*partition, &confirmed));
        taken
    }

    async fn confirm_ends_soon(&self, known: &KnownEnds) -> Ends {
        let clock = self.world.clock.as_ref();
        before(clock, clock.now() + SHARED_LOOK_TIME_MAX, self.confirm_ends(known)).await.unwrap_or_default()
    }

    /// Offers many with one commit. Answers where the logs end if that has worked; history was `compacted` so far before the first looks.
    async fn offer_all(&self, takeovers: &[(PartitionId, &Taken)], compacted: Revision) -> KnownEnds {
        // Once, whatever comes of it: each further try would lock the sound logs again while it waits for one that is not.
        let offers = join_all(takeovers.chunks(ENDS_AT_ONCE_MAX).map(|together| self.offer(together))).await;
        for error in offers.into_iter().filter_map(Result::err) {
            debug!(%error, "some logs are not taken over together");
        }
        // What has come behind the first looks was not published before them, and so not compacted.
        let slots = takeovers.iter().map(|(partition, taken)| (*partition, taken.slot)).collect();
        KnownEnds { through: compacted, slots }
    }

    /// The newest slot of each log, and the takeover that would follow it, unless the log has `epoch` or a later one (R2).
    async fn first_looks(
        &self,
        partitions: Vec<PartitionId>,
        epoch: Epoch,
        known: &KnownEnds,
    ) -> Result<Vec<(PartitionId, Slot, Option<Taken>)>, OpenFailure> {
        let mut confirmed = self.confirm_ends(known).await;
        if !known.slots.is_empty() {
            info!(
                logs = partitions.len(),
                as_told = confirmed.len(),
                "the leader before has told where logs end"
            );
        }
        let look = |partition| {
            let end = confirmed.remove(&partition);
            async move {
                let (last, before) = match end {
                    Some(end) => end,
                    None => self.patiently(|| self.newest(partition, Slot(0))).await?,
                };
                Ok((partition, last, (before.epoch < epoch).then(|| self.behind((last, before), epoch))))
            }
        };
        stream::iter(partitions).map(look).buffered(ENDS_AT_ONCE_MAX).try_collect().await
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
    pub(super) async fn newest(
        &self,
        partition: PartitionId,
        known: Slot,
    ) -> Result<(Slot, LogRecord), ReadFailure> {
        let snapshot = self.snapshot().await?;
        newest_slot_from(snapshot.as_ref(), &self.settings.space, (partition, known))
            .await?
            .ok_or_else(|| empty_log(partition))
    }
}
