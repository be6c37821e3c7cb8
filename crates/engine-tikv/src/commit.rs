//! One batch as one transaction, tried until its outcome is certain or the time is up.

use std::future::pending;
use std::time::Duration;

use base::{PlantedBug, begin_ahead, is_planted};
use bytes::Bytes;
use engine::{Batch, CommitError, Write};
use futures_util::future::OptionFuture;
use tikv_client::{Error, TimestampExt};
use tracing::{debug, warn};

use crate::cursor::alone;
use crate::error::{Refusal, is_about_locks, is_disk_full, is_entry_too_large, refusal, text};
use crate::limits::{COMMIT_TIME_MAX, SETTLE_TIME_MAX};
use crate::retry::Tries;
use crate::shared::Shared;
use crate::transaction::{Lane, Mutations, OVERDUE, Transaction};
use crate::unavailable::{Access, Looker, UNAVAILABLE};

/// What became of one transaction.
#[derive(Debug)]
enum Outcome {
    Committed,
    /// Nothing was applied: this key, which the batch inserts, exists.
    Taken(Bytes),
    /// Nothing was applied, and never will be.
    NotApplied(Cause),
    /// Perhaps.
    Unknown(String),
}

/// Why a transaction was certainly not applied.
#[derive(Debug)]
enum Cause {
    /// Locks of others are in the way.
    Locks(String),
    NoSpace(String),
    /// A record is larger than TiKV takes.
    TooLarge(String),
    Other(String),
}

impl Shared {
    /// See [`engine::Engine::commit`].
    pub(crate) async fn commit_batch(&self, batch: &Batch) -> Result<(), CommitError> {
        let keys = || batch.writes.iter().map(|write| write.key().clone()).collect();
        // What has revisions has a slot.
        let looker = if inserts(batch).next().is_some() { Looker::Awaited } else { Looker::Background };
        tokio::select! {
            biased;
            committed = self.commit_in_tries(batch) => committed,
            never = self.look_for_unavailable(keys, Access::Write, looker), if batch.is_impatient => match never {},
        }
    }

    /// Applies `batch` with one transaction. One that was certainly not applied is followed by another, until the time
    /// is up.
    async fn commit_in_tries(&self, batch: &Batch) -> Result<(), CommitError> {
        let mutations = Mutations::of(batch).map_err(CommitError::Unavailable)?;
        let mut tries = self.tries(COMMIT_TIME_MAX);
        let (deadline, mut was_full) = (batch.time_max.map(|time_max| tries.begun() + time_max), false);
        loop {
            if let Some(reason) = self.closed() {
                return Err(CommitError::Closed(reason));
            }
            if batch.is_impatient && batch.needs(&self.transactions.unavailable().spans()) {
                return Err(CommitError::Unavailable(UNAVAILABLE.to_owned()));
            }
            if deadline.is_some_and(|deadline| self.config.clock.now() >= deadline) {
                // No try lasts so long that it would be in vain.
                self.note_unreached(keys(batch));
                return Err(CommitError::Unavailable(OVERDUE.to_owned()));
            }
            let reason = match self.commit_once(batch, mutations.clone(), (&mut tries, deadline)).await {
                Outcome::Committed => return Ok(()),
                Outcome::Taken(key) => return Err(CommitError::Conflict { key }),
                Outcome::Unknown(reason) => {
                    if tries.is_over() {
                        self.in_vain(&tries, keys(batch)).await;
                    }
                    return Err(CommitError::Undetermined(reason));
                }
                // A full store hands the region to one that is not, but as a rule only with the next write: that was the rollback.
                Outcome::NotApplied(Cause::NoSpace(reason)) if !was_full => {
                    was_full = true;
                    reason
                }
                Outcome::NotApplied(Cause::NoSpace(reason)) => return Err(CommitError::NoSpace(reason)),
                Outcome::NotApplied(Cause::TooLarge(reason)) => return Err(CommitError::Unavailable(reason)),
                Outcome::NotApplied(Cause::Other(reason)) => reason,
                Outcome::NotApplied(Cause::Locks(reason)) => {
                    // Within the time of the commit: what was cleared until then stays so.
                    let _ = tries.run(Box::pin(self.clear_the_way(batch, deadline))).await;
                    reason
                }
            };
            debug!(reason, "a transaction was not applied");
            if !tries.again().await {
                self.in_vain(&tries, keys(batch)).await;
                return Err(CommitError::Unavailable(reason));
            }
        }
    }

    /// Asks PD for the timestamp of the next transaction with this primary key.
    pub(crate) fn prepare(&self, primary: Bytes) {
        let client = self.client.now();
        let asking = begin_ahead(async move { client.current_timestamp().await.ok() });
        self.prepared.put(primary, self.config.clock.now(), Box::pin(async { asking.await.ok()? }));
    }

    /// A transaction at the timestamp that was prepared for it, or else at the present. No store is asked yet.
    pub(crate) async fn begin(&self, mutations: Mutations, primary: &Bytes) -> Result<Transaction, Error> {
        let (client, prepared) = (self.client.now(), self.prepared.take(primary, self.config.clock.now()));
        let start = match OptionFuture::from(prepared).await.flatten() {
            Some(start) => start,
            None => client.current_timestamp().await?,
        };
        Ok(self.transactions.at(client, start, mutations, primary))
    }

    async fn commit_once(
        &self,
        batch: &Batch,
        mutations: Mutations,
        (tries, deadline): (&mut Tries<'_>, Option<Duration>),
    ) -> Outcome {
        let Some(primary) = primary(batch) else { return Outcome::Committed };
        let begun = self.config.clock.now();
        let mut txn = match tries.run_once(self.begin(mutations, primary.key())).await {
            Ok(Ok(txn)) => txn,
            Ok(Err(error)) => return Outcome::NotApplied(Cause::Other(text(&error))),
            Err(_) => {
                self.took_too_long(tries, begun).await;
                return Outcome::NotApplied(Cause::Other("PD gave no timestamp in time".to_owned()));
            }
        };
        let begun = self.config.clock.now();
        let error = match tries.run_once(txn.commit(self.reached(deadline))).await {
            Ok(Ok(committed_at)) => {
                self.recent.note(begun, &committed_at);
                return Outcome::Committed;
            }
            Ok(Err(error)) => error,
            Err(_) => {
                self.took_too_long(tries, begun).await;
                let took = self.config.clock.now().saturating_sub(begun);
                let reason = Cause::Other(format!("TiKV did not carry it out within {took:?}"));
                return Box::pin(self.settle(primary, &txn, reason)).await;
            }
        };
        self.heed(tries, &error).await;
        match refusal(&error) {
            Refusal::Exists(key) if inserts(batch).any(|inserted| *inserted == key) => {
                self.roll_back(&txn).await;
                Outcome::Taken(key)
            }
            Refusal::Exists(_) | Refusal::Conflict => {
                self.roll_back(&txn).await;
                let taken = Box::pin(self.unless_refused(batch, deadline, self.taken(batch))).await.flatten();
                taken.unwrap_or_else(|| Outcome::NotApplied(Cause::Other(text(&error))))
            }
            Refusal::Unclear => Box::pin(self.settle(primary, &txn, cause(&error))).await,
        }
    }

    /// Finds out what became of a transaction that gave no clear answer. Its commit request, if it was sent, may be on
    /// its way: so nothing is rolled back before the primary key says that it is not committed.
    async fn settle(&self, primary: &Write, txn: &Transaction, cause: Cause) -> Outcome {
        if !txn.is_commit_sent() {
            self.roll_back(txn).await;
            return Outcome::NotApplied(cause);
        }
        if is_planted(PlantedBug::RollbackAfterCommit) {
            self.roll_back(txn).await;
        }
        let settled = self.settle_primary(primary.key(), txn.start()).await;
        match (settled, primary) {
            // What is there now is there for good, by the contract of `Batch`: so it tells.
            (Ok(()), Write::Insert(key, ours)) => match self.present(key).await {
                Some(None) => {
                    self.roll_back(txn).await;
                    Outcome::NotApplied(cause)
                }
                Some(Some(value)) if value != *ours => {
                    self.roll_back(txn).await;
                    Outcome::Taken(key.clone())
                }
                // Ours, or one that looks the same.
                Some(Some(_)) => Outcome::Unknown(cause.into_text()),
                None => Outcome::Unknown(format!("{}; its primary key cannot be read", cause.into_text())),
            },
            // Without an insert, the record at the primary key says nothing about this batch.
            (Ok(()), Write::Put(..) | Write::Delete(_)) => Outcome::Unknown(cause.into_text()),
            (Err(reason), _) => {
                Outcome::Unknown(format!("{}; looking at its primary key: {reason}", cause.into_text()))
            }
        }
    }

    /// Takes back what a transaction has left, after a certain failure. What cannot be taken back now holds others up
    /// for as long as its locks live.
    async fn roll_back(&self, txn: &Transaction) {
        let mut tries = self.tries(SETTLE_TIME_MAX);
        loop {
            let reason = match tries.run(txn.roll_back()).await {
                Ok(Ok(())) => return,
                // Asking again makes no space, and the leader has to hear of it before its lease is over.
                Ok(Err(error)) if is_disk_full(&error) => {
                    return debug!("there is no space to roll a transaction back");
                }
                Ok(Err(error)) => {
                    self.heed(&mut tries, &error).await;
                    text(&error)
                }
                Err(_) => "it took too long".to_owned(),
            };
            if !tries.again().await {
                self.unreached.note(txn.keys());
                let transaction = txn.start().version();
                return warn!(transaction, reason, "a transaction was not rolled back");
            }
        }
    }

    /// Whether one of the keys that the batch inserts exists; `None` when none does, or nobody can tell.
    async fn taken(&self, batch: &Batch) -> Option<Outcome> {
        let mut keys: Vec<_> = inserts(batch).cloned().collect();
        if keys.is_empty() {
            return None;
        }
        keys.sort_unstable();
        let found = self.read_keys(&self.timestamp().await.ok()?, &keys, Lane::Normal).await.ok()?;
        found.into_iter().next().map(|(key, _)| Outcome::Taken(key))
    }

    /// What the key holds now; the outer `None`: it cannot be read.
    async fn present(&self, key: &[u8]) -> Option<Option<Bytes>> {
        let now = self.timestamp().await.ok()?;
        self.read_key(&now, key).await.ok()
    }

    /// Clears orphaned locks from the keys of the batch, unless that is about to be refused anyway.
    async fn clear_the_way(&self, batch: &Batch, deadline: Option<Duration>) {
        let mut keys = keys(batch);
        keys.sort_unstable();
        self.unless_refused(batch, deadline, self.clear_orphans(keys.into_iter().map(alone).collect())).await;
    }

    /// Does `work` between two tries of a batch, and leaves it undone once the next try would be refused.
    async fn unless_refused<T>(
        &self,
        batch: &Batch,
        deadline: Option<Duration>,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        tokio::select! {
            biased;
            _ = self.transactions.unavailable().wait_for(|spans| batch.needs(spans)), if batch.is_impatient => None,
            () = self.reached(deadline) => None,
            done = work => Some(done),
        }
    }

    async fn reached(&self, deadline: Option<Duration>) {
        match deadline {
            Some(deadline) => self.config.clock.sleep_until(deadline).await,
            None => pending().await,
        }
    }
}

impl Cause {
    fn into_text(self) -> String {
        match self {
            Cause::Locks(reason)
            | Cause::NoSpace(reason)
            | Cause::TooLarge(reason)
            | Cause::Other(reason) => reason,
        }
    }
}

fn cause(error: &Error) -> Cause {
    if is_disk_full(error) {
        Cause::NoSpace(text(error))
    } else if is_entry_too_large(error) {
        Cause::TooLarge(format!(
            "a record is larger than TiKV takes (raftstore.raft-entry-max-size): {}",
            text(error)
        ))
    } else if is_about_locks(error) {
        Cause::Locks(text(error))
    } else {
        Cause::Other(text(error))
    }
}

/// The write whose key decides: the first insert, because what its key holds later tells what became of the batch.
fn primary(batch: &Batch) -> Option<&Write> {
    let insert = batch.writes.iter().find(|write| matches!(write, Write::Insert(..)));
    insert.or_else(|| batch.writes.first())
}

fn keys(batch: &Batch) -> Vec<&[u8]> {
    batch.writes.iter().map(|write| write.key().as_ref()).collect()
}

fn inserts(batch: &Batch) -> impl Iterator<Item = &Bytes> {
    batch.writes.iter().filter_map(|write| match write {
        Write::Insert(key, _) => Some(key),
        Write::Put(..) | Write::Delete(_) => None,
    })
}
