//! Batches of several partitions share a commit, where the engine has enough commits to do already (ADR 0057).
//!
//! The more partitions are written, the fewer writes a batch has, and on TiKV a commit costs as much as several writes. So while
//! [many come](policy), only a few commits begin at once. Batches that come meanwhile gather, and are one batch of the engine: it inserts the
//! slot of each, as that of a transaction over several partitions does.
//!
//! Worked example, with one turn. A takes it, and is committed by itself. B comes and waits, C and D join B. A is durable: B commits the
//! group, and tells C and D. Had the slot of C been taken, none of the three would be applied, and each would be offered again by itself.

mod policy;
#[cfg(test)]
mod tests;

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use base::{Clock, OthersFirst, PlantedBug, before, is_planted};
use engine::{Batch, BatchClass, CommitError, Engine};
use foldhash::{HashSet, HashSetExt};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tracing::warn;

use policy::Policy;

/// For how long a group waits for a turn: the commits that have them may be stuck, or far away.
const GROUP_TIME_MAX: Duration = Duration::from_millis(2);

/// When the batches of several partitions share a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupLimits {
    /// Not unless the process has more batches in a second,
    pub above_per_sec: NonZeroU32,
    /// and so many commits under way.
    pub commits_at_once: usize,
    /// Bytes of keys and values in a group. A batch of more than half as many goes by itself.
    pub bytes_max: usize,
    /// For so long behind a commit that has failed or was slow none is shared: what is wrong with one partition is to hold others up once.
    pub unshared_time: Duration,
}

/// See the module. One for each process.
pub(crate) struct GroupCommit {
    engine: Arc<dyn Engine>,
    clock: Arc<dyn Clock>,
    bytes_max: usize,
    /// Locked when a batch comes, and when a commit is over.
    policy: Mutex<Policy>,
    /// A commit has one while it is under way, unless it has waited for that in vain.
    turns: Semaphore,
    /// The group that was begun last. Locked to join it, or to begin the next one.
    newest: Mutex<Option<Gathering>>,
    /// See [`GroupCommit::shared_batches`].
    shared_batches: AtomicU64,
}

/// What became of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// As true as if the engine had said it of this batch alone.
    Outcome(Result<(), CommitError>),
    /// Its group is certainly not applied, now or later. The reason may be another batch's: this one is to be offered by itself.
    GroupRefused,
}

/// A group, as those see it who want to join. It is closed when its first batch stops waiting.
struct Gathering {
    /// No bound of its own: `bytes` has one.
    members: mpsc::UnboundedSender<Member>,
    bytes: usize,
}

/// A batch whose commit is left to the first one of its group.
struct Member {
    batch: Batch,
    verdict: oneshot::Sender<Verdict>,
}

/// Where a batch stands in its group.
enum Place {
    First(Batch, mpsc::UnboundedReceiver<Member>),
    Behind(oneshot::Receiver<Verdict>),
}

impl GroupCommit {
    pub(crate) fn new(engine: Arc<dyn Engine>, clock: Arc<dyn Clock>, limits: GroupLimits) -> GroupCommit {
        let GroupLimits { above_per_sec, commits_at_once, bytes_max, unshared_time } = limits;
        let policy = Mutex::new(Policy::new(above_per_sec, unshared_time));
        let turns = Semaphore::new(commits_at_once);
        let (newest, shared_batches) = Default::default();
        GroupCommit { engine, clock, bytes_max, policy, turns, newest, shared_batches }
    }

    /// How many batches were given to the engine together with others, whatever became of them.
    pub(crate) fn shared_batches(&self) -> u64 {
        self.shared_batches.load(Ordering::Relaxed)
    }

    /// Commits a sequencer's batch, which is impatient and has no time of its own, by itself or with others.
    ///
    /// Cancel-safety: as [`Engine::commit`]; and the others of its group may hear [`CommitError::Undetermined`].
    pub(crate) async fn commit(&self, batch: Batch) -> Verdict {
        let (bytes, turn) = (batch.bytes(), self.turns.try_acquire());
        let may_wait = self.policy.lock().arrives(self.clock.now());
        if turn.is_ok() || !may_wait || bytes > self.bytes_max / 2 {
            return Verdict::Outcome(self.commit_now(batch).await);
        }
        match self.join(batch, bytes) {
            // Boxed: only one of a group needs it.
            Place::First(batch, joined) => Box::pin(self.commit_group(batch, joined)).await,
            Place::Behind(verdict) => verdict.await.unwrap_or_else(|_| {
                let reason = "the commit that it shared with another partition was given up";
                Verdict::Outcome(Err(CommitError::Undetermined(reason.to_owned())))
            }),
        }
    }

    /// Commits a batch without a wait for others. When that fails or is slow, none is shared for a while.
    pub(crate) async fn commit_now(&self, batch: Batch) -> Result<(), CommitError> {
        let begun = self.clock.now();
        let outcome = self.engine.commit(batch).await;
        self.policy.lock().ended(begun, self.clock.now(), outcome.is_ok());
        outcome
    }

    /// Adds a batch to the group that is gathering, or begins one.
    fn join(&self, mut batch: Batch, bytes: usize) -> Place {
        let mut newest = self.newest.lock();
        if let Some(group) = newest.as_mut().filter(|group| group.bytes + bytes <= self.bytes_max) {
            let (verdict, heard) = oneshot::channel();
            match group.members.send(Member { batch, verdict }) {
                Ok(()) => {
                    group.bytes += bytes;
                    return Place::Behind(heard);
                }
                Err(too_late) => batch = too_late.0.batch,
            }
        }
        let (members, joined) = mpsc::unbounded_channel();
        *newest = Some(Gathering { members, bytes });
        Place::First(batch, joined)
    }

    /// Waits for a turn, commits the `first` batch with all that have `joined` it by then, and tells those.
    async fn commit_group(&self, first: Batch, mut joined: mpsc::UnboundedReceiver<Member>) -> Verdict {
        let turn = before(self.clock.as_ref(), self.clock.now() + GROUP_TIME_MAX, self.turns.acquire()).await;
        let (mut batches, mut waiting) = (vec![first], Vec::new());
        joined.close();
        while let Some(Member { batch, verdict }) = joined.recv().await {
            batches.push(batch);
            waiting.push(verdict);
        }
        let verdict = match <[Batch; 1]>::try_from(batches) {
            Ok([only]) => return Verdict::Outcome(self.commit_now(only).await),
            Err(batches) => self.commit_together(batches).await,
        };
        drop(turn);
        // The lowest revisions are settled last, as a rule: then all are published as one, which each server pays for once.
        for member in waiting.into_iter().rev() {
            // Who does not wait any more does not need it.
            let _ = member.send(verdict.clone());
        }
        OthersFirst::default().run().await;
        verdict
    }

    async fn commit_together(&self, batches: Vec<Batch>) -> Verdict {
        let count = batches.len();
        let Some(batch) = merged(batches) else { return Verdict::GroupRefused };
        self.shared_batches.fetch_add(count as u64, Ordering::Relaxed);
        match self.commit_now(batch).await {
            Err(
                error
                @ (CommitError::Conflict { .. } | CommitError::Unavailable(_) | CommitError::NoSpace(_)),
            ) => {
                warn!(batches = count, %error, "a commit of several partitions was refused: each goes by itself for a while");
                Verdict::GroupRefused
            }
            Err(CommitError::Undetermined(_)) if is_planted(PlantedBug::UnclearGroupRefused) => {
                Verdict::GroupRefused
            }
            outcome @ (Ok(()) | Err(CommitError::Undetermined(_) | CommitError::Closed(_))) => {
                Verdict::Outcome(outcome)
            }
        }
    }
}

/// One batch with the writes of all. `None` where two have the same key, as an owner and its successor in one process can: only one of them may
/// get the slot.
fn merged(batches: Vec<Batch>) -> Option<Batch> {
    let count = batches.iter().map(|batch| batch.writes.len()).sum();
    let mut keys = HashSet::with_capacity(count);
    if !batches.iter().flat_map(|batch| &batch.writes).all(|write| keys.insert(write.key())) {
        return None;
    }
    // New data does not get into the reserve by the side of a deletion.
    let adds_data = batches.iter().any(|batch| batch.class == BatchClass::Normal);
    let class = if adds_data { BatchClass::Normal } else { BatchClass::Reclaim };
    let mut writes = Vec::with_capacity(count);
    // The newest first: a timestamp that was prepared for the first insert meets a conflict if it is older than the last commit of another.
    writes.extend(batches.into_iter().rev().flat_map(|batch| batch.writes));
    Some(Batch { writes, class, is_impatient: true, time_max: None })
}
