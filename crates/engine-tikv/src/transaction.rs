//! The two-phase commit of one optimistic transaction (Percolator, as client-go does it): all keys are locked, then the primary
//! one is committed, which decides, with those of its region that fit into the same request; and the others behind the answer.
//!
//! Not by `tikv-client` 0.4: that leaves out the keys whose region PD does not name, and reports success (ADR 0028). Here a step is
//! done when a store has answered for each of its keys, and in no other way. Timestamps, the resolving of others' locks and the type
//! of errors are still those of `tikv-client`.
//!
//! A read of keys is a transaction of one step (ADR 0038).

mod messages;
mod parts;
mod pauses;
mod responses;
mod routes;
mod sender;
mod store;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::{Batch, BatchClass, UnavailableSpans, Write};
use tikv_client::{Error, Timestamp, TimestampExt, TransactionClient};
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::debug;

use self::messages::{
    BatchGetRequest, BatchRollbackRequest, CommitRequest, Exempt, Mutation, PrewriteRequest, Step,
    mutations_of,
};
use self::parts::{Part, size};
pub(crate) use self::responses::Records;
pub(crate) use self::routes::Lane;
use self::routes::{Routes, Traffic};
use self::sender::{Sender, Setback};
use crate::error::text;
use crate::limits::{
    BULK_BATCH_BYTES_MIN, COMMIT_TIME_MAX, COMMITS_BEHIND_MAX, LOCK_TIME_MAX, LOCK_TIME_MIN,
    REQUEST_TIME_MAX, SAFE_AGE_MAX, SECONDARIES_TIME_MAX,
};
use crate::pd::{Located, Pd};
use crate::shared::{age, numbered};
use crate::unavailable::{UNAVAILABLE, Unavailable};

/// For how long the locks of a transaction of 1 MiB live. It grows with the root of the size, as in client-go (`ttlFactor`).
const LOCK_TIME_OF_A_MIB: Duration = Duration::from_secs(6);

/// Why a batch is refused when its [`Batch::time_max`] is over.
pub(crate) const OVERDUE: &str = "a region of TiKV that it needs has not answered in time";

/// Commits and rollbacks are small, and take locks out of everybody's way. That they may use the reserve of a disk TiKV knows itself.
const UNLOCKING: Exempt = Exempt { from_flow_control: true, from_almost_full: false };

/// What the transactions of an engine have in common.
pub(crate) struct Transactions {
    routes: Arc<Routes>,
    /// Apart: no heartbeat waits on its connection behind a list, or loses its route because a read was late.
    routes_of_reads: Arc<Routes>,
    /// A permit for each whose keys are being unlocked behind its answer.
    behind: Arc<Semaphore>,
    unavailable: Arc<Unavailable>,
}

/// The writes of a batch as TiKV takes them. Clones share them.
#[derive(Clone)]
pub(crate) struct Mutations {
    /// In the order of their keys, one for each.
    all: Arc<[Mutation]>,
    class: BatchClass,
    /// An urgent batch of nothing but inserts is a takeover of logs, each of which is scanned next. Every scan that met a lock of it would
    /// be made again and again.
    is_read_next: bool,
    is_impatient: bool,
    /// See [`Batch::time_max`].
    is_in_haste: bool,
}

impl Mutations {
    /// An error where the batch inserts a key and writes it once more: no try of that can succeed.
    pub(crate) fn of(batch: &Batch) -> Result<Mutations, String> {
        let Batch { class, writes, is_impatient, time_max } = batch;
        let is_read_next =
            *class == BatchClass::Urgent && writes.iter().all(|write| matches!(write, Write::Insert(..)));
        Ok(Mutations {
            all: mutations_of(writes)?.into(),
            class: *class,
            is_read_next,
            is_impatient: *is_impatient,
            is_in_haste: time_max.is_some(),
        })
    }
}

/// One try of a batch. Dropping it, or one of its calls, takes nothing back.
pub(crate) struct Transaction {
    sender: Sender,
    behind: Arc<Semaphore>,
    unavailable: Arc<Unavailable>,
    primary: Bytes,
    mutations: Mutations,
    is_commit_sent: bool,
}

impl Transactions {
    pub(crate) fn new(pd: Arc<Pd>, message_bytes_max: usize) -> Transactions {
        Transactions {
            routes: Arc::new(Routes::new(pd.clone(), message_bytes_max, Traffic::Commits)),
            routes_of_reads: Arc::new(Routes::new(pd, message_bytes_max, Traffic::Reads)),
            behind: Arc::new(Semaphore::new(COMMITS_BEHIND_MAX)),
            unavailable: Arc::new(Unavailable::new()),
        }
    }

    /// The regions that impatient ones do not wait for.
    pub(crate) fn unavailable(&self) -> &Unavailable {
        &self.unavailable
    }

    /// Something was tried in vain at these keys: their regions are to elect, if their leaders hang.
    pub(crate) fn wake_regions_of(&self, keys: &[&[u8]]) {
        self.routes.wake_regions_of(keys.iter().copied().map(Bytes::copy_from_slice).collect());
    }

    /// Waits a while for the secondary keys that are being committed: others would wait for a process that has ended.
    pub(crate) async fn finish(&self) {
        let _ = timeout(SECONDARIES_TIME_MAX, self.behind.acquire_many(COMMITS_BEHIND_MAX as u32)).await;
    }

    /// The records that these keys, which are in order, had at a timestamp. A key is left out only when its store has said that it
    /// had none. The caller limits the time.
    pub(crate) async fn read(
        &self,
        client: TransactionClient,
        at: &Timestamp,
        keys: &[Bytes],
        lane: Lane,
    ) -> Result<Records, Error> {
        let sender = Sender { routes: self.routes_of_reads.clone(), lane, client, start: at.clone() };
        let read = BatchGetRequest { version: at.version(), ..BatchGetRequest::default() };
        sender.carry_out(&read, &Vec::from_iter(keys.iter().map(Mutation::of_key)), Exempt::default()).await
    }

    /// Whether the region of a key answers. The caller limits the time.
    pub(crate) async fn probe(&self, client: TransactionClient, key: &Bytes) -> Result<(), Error> {
        // Before anything was written: there is no value to send, and no lock to meet.
        let start = numbered(1);
        let read = BatchGetRequest { version: start.version(), ..BatchGetRequest::default() };
        let sender = Sender { routes: self.routes_of_reads.clone(), lane: Lane::Normal, client, start };
        sender.probe(&read, &Mutation::of_key(key)).await
    }

    /// Whether it takes a write, which is the rollback of a transaction that has never been: `start` is nobody's timestamp. No read sees the
    /// record of that, which goes with the old versions.
    ///
    /// It has the time of one request, as a commit's has. Sent again behind that, it would find the first one done, however slow the store.
    pub(crate) async fn probe_writing(
        &self,
        client: TransactionClient,
        key: &Bytes,
        start: Timestamp,
    ) -> Result<(), Error> {
        let rollback = BatchRollbackRequest { start_version: start.version(), ..Default::default() };
        let sender = Sender { routes: self.routes_of_reads.clone(), lane: Lane::Normal, client, start };
        let probed = timeout(REQUEST_TIME_MAX, sender.probe(&rollback, &Mutation::of_key(key))).await;
        probed.map_err(|_| Error::StringError(format!("no answer within {REQUEST_TIME_MAX:?}")))?
    }

    /// Reads and probes of a region go where PD has just said, if it knows a leader.
    pub(crate) fn read_from(&self, located: Located) {
        self.routes_of_reads.keep(located);
    }

    /// The region of this key may have another leader than a commit has last heard of: one that was given up found nothing out.
    pub(crate) fn forget_leader(&self, key: &[u8]) {
        self.routes.forget(key);
    }

    /// One with these writes, of whose keys `primary` is one. No other one may have this `start`.
    pub(crate) fn at(
        &self,
        client: TransactionClient,
        start: Timestamp,
        mutations: Mutations,
        primary: &Bytes,
    ) -> Transaction {
        Transaction {
            sender: Sender { routes: self.routes.clone(), lane: Lane::Normal, client, start },
            behind: self.behind.clone(),
            unavailable: self.unavailable.clone(),
            primary: primary.clone(),
            mutations,
            is_commit_sent: false,
        }
    }
}

impl Transaction {
    /// Its timestamp, by which TiKV knows it.
    pub(crate) fn start(&self) -> &Timestamp {
        &self.sender.start
    }

    pub(crate) fn keys(&self) -> Vec<&[u8]> {
        self.mutations.all.iter().map(|mutation| mutation.key.as_ref()).collect()
    }

    /// Whether a request to commit it may have been sent. Nobody else sends one: without it, it is never committed.
    pub(crate) fn is_commit_sent(&self) -> bool {
        self.is_commit_sent
    }

    /// `Ok`, with its commit timestamp: the store of the primary key has said that it is committed, after those of all keys had said that they are locked.
    /// After an error it may be committed too; but not where it is `overdue` before all are locked. The caller limits the time.
    pub(crate) async fn commit(&mut self, overdue: impl Future<Output = ()>) -> Result<Timestamp, Error> {
        tokio::select! {
            biased;
            locked = self.prewrite() => locked?,
            _ = self.loses_patience(&self.mutations.all) => return Err(Error::StringError(UNAVAILABLE.to_owned())),
            () = overdue => {
                self.forget_leaders_of_secondaries();
                return Err(Error::StringError(OVERDUE.to_owned()));
            }
        }
        let (start_version, commit_version) = (self.start().version(), self.commit_version().await?);
        let commit = CommitRequest { start_version, commit_version, ..CommitRequest::default() };
        let keys = self.mutations.all.iter().map(|mutation| Mutation::of_key(&mutation.key));
        let (primary, secondaries): (Vec<_>, Vec<_>) =
            keys.partition(|mutation| mutation.key == self.primary);
        self.is_commit_sent = true;
        let left = self.commit_primary(&commit, &primary, secondaries).await?;
        self.unavailable.note_commit();
        if let Some(ended) = self.unlock_behind(commit, left)
            && self.mutations.is_read_next
        {
            let _ = timeout(SECONDARIES_TIME_MAX, ended).await;
        }
        Ok(numbered(commit_version))
    }

    /// What is given up before a request is late has not found out whether a leader hangs. The next batch may need the primary key's at once.
    fn forget_leaders_of_secondaries(&self) {
        let secondaries = self.mutations.all.iter().filter(|mutation| mutation.key != self.primary);
        secondaries.for_each(|mutation| self.sender.routes.forget(&mutation.key));
    }

    /// Completes when it is impatient, and one of `keys` is in a region that is unavailable: with all of these.
    async fn loses_patience(&self, keys: &[Mutation]) -> UnavailableSpans {
        let is_needed =
            |spans: &UnavailableSpans| spans.contains_any(keys.iter().map(|mutation| &mutation.key));
        self.unavailable.wait_for(|spans| self.mutations.is_impatient && is_needed(spans)).await
    }

    async fn prewrite(&self) -> Result<(), Error> {
        let Mutations { all, class, .. } = &self.mutations;
        let bytes = all.iter().map(size).sum();
        let prewrite = PrewriteRequest {
            primary_lock: self.primary.clone(),
            start_version: self.start().version(),
            lock_ttl: lock_time(bytes).as_millis() as u64,
            txn_size: all.len() as u64,
            ..PrewriteRequest::default()
        };
        let exempt = Exempt {
            from_flow_control: *class == BatchClass::Urgent,
            from_almost_full: *class != BatchClass::Normal,
        };
        let lane = if bytes >= BULK_BATCH_BYTES_MIN && *class != BatchClass::Urgent {
            Lane::Bulk
        } else {
            Lane::Normal
        };
        Sender { lane, ..self.sender.clone() }.carry_out(&prewrite, all, exempt).await.map(drop)
    }

    /// The timestamp to commit at, once all keys were locked; unless that took so long that some may not be any more.
    ///
    /// Whoever takes a lock away rolls the primary key back first, which keeps that from being locked later. But TiKV forgets a
    /// rollback with the old versions, and then lets one that has slept lock and commit the rest.
    async fn commit_version(&self) -> Result<u64, Error> {
        let now = self.sender.client.current_timestamp().await?;
        match age(self.start(), &now) {
            took if took > SAFE_AGE_MAX => {
                Err(Error::StringError(format!("locking its keys took {took:?} by PD's clock")))
            }
            _ => Ok(now.version()),
        }
    }

    /// Decides the transaction, and answers the secondary keys that are not known to be committed with that.
    ///
    /// A store carries out one request as a whole or not at all, so neighbours of the primary key may go with it. But only in that very
    /// request: cut anew after a split of the region, they could be committed without it. So any further try is of the primary key alone.
    async fn commit_primary(
        &self,
        commit: &CommitRequest,
        primary: &[Mutation],
        mut secondaries: Vec<Mutation>,
    ) -> Result<Vec<Mutation>, Error> {
        if let Ok(route) = self.sender.routes.of(&self.primary).await
            && let Some(first) = secondaries.iter().position(|mutation| route.span.contains(&mutation.key))
        {
            let candidates: Vec<_> = primary.iter().chain(secondaries.iter().skip(first)).collect();
            let part = Part::take(route, &mut candidates.as_slice());
            let neighbours = first..first + part.mutations.len() - primary.len();
            match self.sender.send(commit, vec![part], Exempt::default()).await.open.pop() {
                None => {
                    secondaries.drain(neighbours);
                    return Ok(secondaries);
                }
                Some((_, Setback::Lasting(error))) => return Err(error),
                Some((_, Setback::Passing(_) | Setback::Cleared)) => {}
            }
        }
        self.sender.carry_out(commit, primary, UNLOCKING).await.map(|_| secondaries)
    }

    /// In a task, for whose end nobody has to wait. Locks that stay are resolved by whoever meets them, once they are not young.
    fn unlock_behind(&self, step: impl Step, keys: Vec<Mutation>) -> Option<oneshot::Receiver<()>> {
        if keys.is_empty() {
            return None;
        }
        let permit = self.behind.clone().try_acquire_owned().ok()?;
        let (mut task, sender) = (JoinSet::new(), self.sender.clone());
        let (ends, ended) = oneshot::channel();
        task.spawn(async move {
            let _until_its_end = (permit, ends);
            match timeout(COMMIT_TIME_MAX, sender.carry_out(&step, &keys, UNLOCKING)).await {
                Ok(Ok(_)) => {}
                Ok(Err(error)) => debug!(reason = text(&error), "keys stay locked"),
                Err(_) => debug!("keys stay locked: unlocking them took too long"),
            }
        });
        task.detach_all();
        Some(ended)
    }

    /// Takes its locks away, also those that are still on their way. It must be certain that it is not committed.
    ///
    /// One that is impatient does not wait for those in regions that are unavailable, and one in haste for none but that of its primary key.
    pub(crate) async fn roll_back(&self) -> Result<(), Error> {
        let rollback = BatchRollbackRequest { start_version: self.start().version(), ..Default::default() };
        let mut awaited =
            Vec::from_iter(self.mutations.all.iter().map(|mutation| Mutation::of_key(&mutation.key)));
        if self.mutations.is_in_haste {
            let secondaries = awaited.extract_if(.., |mutation| mutation.key != self.primary);
            self.unlock_behind(rollback.clone(), secondaries.collect());
        }
        loop {
            let unavailable = tokio::select! {
                biased;
                unavailable = self.loses_patience(&awaited) => unavailable,
                done = self.sender.carry_out(&rollback, &awaited, UNLOCKING) => return done.map(drop),
            };
            let behind = awaited.extract_if(.., |mutation| unavailable.contains(&mutation.key));
            // They may have been silent for a moment only.
            self.unlock_behind(rollback.clone(), behind.collect());
        }
    }
}

/// For how long nobody who meets a lock of a transaction of this size takes its owner for dead.
fn lock_time(bytes: usize) -> Duration {
    let mebibytes = bytes as f64 / f64::from(1 << 20);
    LOCK_TIME_OF_A_MIB.mul_f64(mebibytes.sqrt()).clamp(LOCK_TIME_MIN, LOCK_TIME_MAX)
}
