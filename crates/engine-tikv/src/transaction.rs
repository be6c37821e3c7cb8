//! The two-phase commit of one optimistic transaction (Percolator, as client-go does it): all keys are locked, then the primary
//! one is committed, which decides, with those of its region that fit into the same request; and the others behind the answer.
//!
//! Not by `tikv-client` 0.4: that leaves out the keys whose region PD does not name, and reports success (ADR 0028). Here a step is
//! done when a store has answered for each of its keys, and in no other way. Timestamps, the resolving of others' locks and the type
//! of errors are still those of `tikv-client`.

mod messages;
mod parts;
mod pauses;
mod routes;
mod store;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::{Batch, BatchClass};
use futures_util::stream::{self, StreamExt};
use tikv_client::{Backoff, Error, ProtoKeyError, Timestamp, TimestampExt, TransactionClient};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::debug;

use self::messages::{
    BatchRollbackRequest, CommitRequest, Exempt, Mutation, PrewriteRequest, Step, mutations_of,
};
use self::parts::{Part, bundled, size};
use self::pauses::Pauses;
use self::routes::{Open, Routes};
use crate::error::{busy, is_disk_full, is_entry_too_large, text};
use crate::limits::{
    COMMIT_TIME_MAX, COMMITS_BEHIND_MAX, LOCK_TIME_MAX, LOCK_TIME_MIN, MESSAGES_AT_ONCE_MAX, SAFE_AGE_MAX,
};
use crate::pd::Pd;
use crate::shared::age;

/// For how long the locks of a transaction of 1 MiB live. It grows with the root of the size, as in client-go (`ttlFactor`).
const LOCK_TIME_OF_A_MIB: Duration = Duration::from_secs(6);

/// Commits and rollbacks are small, and take locks out of everybody's way. That they may use the reserve of a disk TiKV knows itself.
const UNLOCKING: Exempt = Exempt { from_flow_control: true, from_almost_full: false };

/// What the transactions of an engine have in common. Clones are the same.
#[derive(Clone)]
pub(crate) struct Transactions {
    routes: Arc<Routes>,
    /// A permit for each whose secondary keys are being committed.
    behind: Arc<Semaphore>,
}

/// The writes of a batch as TiKV takes them. Clones share them.
#[derive(Clone)]
pub(crate) struct Mutations {
    /// In the order of their keys, one for each.
    all: Arc<[Mutation]>,
    class: BatchClass,
}

impl Mutations {
    /// An error where the batch inserts a key and writes it once more: no try of that can succeed.
    pub(crate) fn of(batch: &Batch) -> Result<Mutations, String> {
        mutations_of(&batch.writes).map(|all| Mutations { all: all.into(), class: batch.class })
    }
}

/// One try of a batch. Dropping it, or one of its calls, takes nothing back.
pub(crate) struct Transaction {
    sender: Sender,
    primary: Bytes,
    mutations: Mutations,
    is_commit_sent: bool,
}

/// Sends the steps of one transaction.
#[derive(Clone)]
struct Sender {
    all: Transactions,
    client: TransactionClient,
    start: Timestamp,
}

/// Why a part is not known to be carried out.
enum Setback {
    /// Locks of others were in the way, and are gone now.
    Cleared,
    /// Sending it again may help, after a pause.
    Passing(Error),
    /// It does not, or not before whoever asked has done something about it.
    Lasting(Error),
}

impl Transactions {
    pub(crate) fn new(pd: Arc<Pd>) -> Transactions {
        Transactions {
            routes: Arc::new(Routes::new(pd)),
            behind: Arc::new(Semaphore::new(COMMITS_BEHIND_MAX)),
        }
    }

    /// Something was tried in vain at these keys: their regions are to elect, if their leaders hang.
    pub(crate) fn wake_regions_of(&self, keys: &[&[u8]]) {
        self.routes.wake_regions_of(keys.iter().copied().map(Bytes::copy_from_slice).collect());
    }

    /// One at the present with these writes, of whose keys `primary` is one. No store is asked yet.
    pub(crate) async fn begin(
        &self,
        client: TransactionClient,
        mutations: Mutations,
        primary: &Bytes,
    ) -> Result<Transaction, Error> {
        let start = client.current_timestamp().await?;
        Ok(Transaction {
            sender: Sender { all: self.clone(), client, start },
            primary: primary.clone(),
            mutations,
            is_commit_sent: false,
        })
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

    /// `Ok`: the store of the primary key has said that it is committed, after those of all keys had said that they are locked.
    /// After an error it may be committed too. The caller limits the time.
    pub(crate) async fn commit(&mut self) -> Result<(), Error> {
        self.prewrite().await?;
        let (start_version, commit_version) = (self.start().version(), self.commit_version().await?);
        let commit = CommitRequest { start_version, commit_version, ..CommitRequest::default() };
        let keys = self.mutations.all.iter().map(Mutation::without_value);
        let (primary, secondaries): (Vec<_>, Vec<_>) =
            keys.partition(|mutation| mutation.key == self.primary);
        self.is_commit_sent = true;
        let left = self.commit_primary(&commit, &primary, secondaries).await?;
        self.commit_behind(commit, left);
        Ok(())
    }

    async fn prewrite(&self) -> Result<(), Error> {
        let Mutations { all, class } = &self.mutations;
        let prewrite = PrewriteRequest {
            primary_lock: self.primary.clone(),
            start_version: self.start().version(),
            lock_ttl: lock_time(all.iter().map(size).sum()).as_millis() as u64,
            txn_size: all.len() as u64,
            ..PrewriteRequest::default()
        };
        let exempt = Exempt {
            from_flow_control: *class == BatchClass::Urgent,
            from_almost_full: *class != BatchClass::Normal,
        };
        self.sender.carry_out(&prewrite, all, exempt).await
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
        if let Ok(route) = self.sender.all.routes.of(&self.primary).await
            && let Some(first) = secondaries.iter().position(|mutation| route.span.contains(&mutation.key))
        {
            let candidates: Vec<_> = primary.iter().chain(secondaries.iter().skip(first)).collect();
            let part = Part::take(route, &mut candidates.as_slice());
            let neighbours = first..first + part.mutations.len() - primary.len();
            match self.sender.send(commit, vec![part], Exempt::default()).await.pop() {
                None => {
                    secondaries.drain(neighbours);
                    return Ok(secondaries);
                }
                Some((_, Setback::Lasting(error))) => return Err(error),
                Some((_, Setback::Passing(_) | Setback::Cleared)) => {}
            }
        }
        self.sender.carry_out(commit, primary, UNLOCKING).await.map(|()| secondaries)
    }

    /// Nobody waits for it. Locks that stay are committed by whoever meets them.
    fn commit_behind(&self, commit: CommitRequest, secondaries: Vec<Mutation>) {
        if secondaries.is_empty() {
            return;
        }
        let Ok(permit) = self.sender.all.behind.clone().try_acquire_owned() else { return };
        let (mut task, sender) = (JoinSet::new(), self.sender.clone());
        task.spawn(async move {
            let _permit = permit;
            match timeout(COMMIT_TIME_MAX, sender.carry_out(&commit, &secondaries, UNLOCKING)).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => debug!(reason = text(&error), "secondary keys stay locked"),
                Err(_) => debug!("secondary keys stay locked: committing them took too long"),
            }
        });
        task.detach_all();
    }

    /// Takes its locks away, also those that are still on their way. It must be certain that it is not committed.
    pub(crate) async fn roll_back(&self) -> Result<(), Error> {
        let rollback = BatchRollbackRequest { start_version: self.start().version(), ..Default::default() };
        self.sender.carry_out(&rollback, &self.mutations.all, UNLOCKING).await
    }
}

impl Sender {
    /// Sends the step for all these, which are in order, and then again for those that were not answered for, as long as there
    /// are [`Pauses`]. Each step may be carried out twice. The error holds those of all parts.
    ///
    /// It is exempt from flow control only after a pause for that: so it is still slowed down, and TiKV has fewer threads for such requests.
    async fn carry_out(&self, step: &impl Step, mutations: &[Mutation], exempt: Exempt) -> Result<(), Error> {
        let mut open: Vec<&Mutation> = mutations.iter().collect();
        let mut pauses = Pauses::new();
        while !open.is_empty() {
            let (mut errors, mut lasts) = (Vec::new(), false);
            let from_flow_control = exempt.from_flow_control && pauses.met_busy_store();
            let exempt = Exempt { from_flow_control, ..exempt };
            for (mutations, setback) in self.round(step, std::mem::take(&mut open), exempt).await {
                open.extend(mutations);
                lasts |= matches!(setback, Setback::Lasting(_));
                if let Setback::Passing(error) | Setback::Lasting(error) = setback {
                    errors.push(error);
                }
            }
            open.sort_unstable_by_key(|mutation| &mutation.key);
            if !errors.is_empty() {
                match pauses.after(&errors) {
                    Some(pause) if !lasts => sleep(pause).await,
                    _ => return Err(joined(errors)),
                }
            }
        }
        Ok(())
    }

    /// Sends the step once. Answers all that it is not known to be carried out for, and why.
    async fn round<'m, S: Step>(
        &self,
        step: &S,
        mutations: Vec<&'m Mutation>,
        exempt: Exempt,
    ) -> Vec<(Vec<&'m Mutation>, Setback)> {
        let (mut parts, mut open, mut rest) = (Vec::new(), Vec::new(), mutations.as_slice());
        // PD is asked no more in this round: it may take long to fail each time.
        if let Err(error) = self.all.routes.cut(&mut rest, &mut parts).await {
            let (routed, unrouted) = match S::UNLOCKS {
                true => self.by_known_routes(rest),
                false => (Vec::new(), rest.to_vec()),
            };
            parts.extend(routed);
            open.push((unrouted, Setback::Passing(Error::StringError(error.to_string()))));
        }
        open.extend(self.send(step, parts, exempt).await);
        open
    }

    /// The parts whose routes are known without PD, and all that is in none of them.
    fn by_known_routes<'m>(&self, mut rest: &[&'m Mutation]) -> (Vec<Part<'m>>, Vec<&'m Mutation>) {
        let (mut parts, mut unrouted) = (Vec::new(), Vec::new());
        while let Some(first) = rest.first() {
            match self.all.routes.known(&first.key) {
                Some(route) => parts.push(Part::take(route, &mut rest)),
                None => unrouted.extend(rest.split_off_first().copied()),
            }
        }
        (parts, unrouted)
    }

    /// Answers as [`Sender::round`] does.
    async fn send<'m, S: Step>(
        &self,
        step: &S,
        parts: Vec<Part<'m>>,
        exempt: Exempt,
    ) -> Vec<(Vec<&'m Mutation>, Setback)> {
        let sends = bundled(parts).into_iter().map(|bundle| self.all.routes.send(step, bundle, exempt));
        let open = stream::iter(Vec::from_iter(sends)).buffer_unordered(MESSAGES_AT_ONCE_MAX).concat().await;
        let setbacks = Vec::from_iter(open.into_iter().map(|open| self.setback::<S>(open)));
        stream::iter(setbacks).buffer_unordered(MESSAGES_AT_ONCE_MAX).collect().await
    }

    async fn setback<'m, S: Step>(&self, (mutations, said): Open<'m>) -> (Vec<&'m Mutation>, Setback) {
        let setback = match said {
            Ok(objections) => self.resolve(objections).await,
            Err(error) if is_entry_too_large(&error) => Setback::Lasting(error),
            Err(error) if is_disk_full(&error) && !S::WAITS_FOR_SPACE => Setback::Lasting(error),
            Err(error) => Setback::Passing(error),
        };
        (mutations, setback)
    }

    /// Where nothing but locks is in the way, those go whose transactions are decided.
    async fn resolve(&self, objections: Vec<ProtoKeyError>) -> Setback {
        if objections.iter().any(|objection| objection.locked.is_none()) {
            return Setback::Lasting(Error::MultipleKeyErrors(
                objections.into_iter().map(Error::from).collect(),
            ));
        }
        let locks = objections.into_iter().filter_map(|objection| objection.locked).collect();
        // Boxed: it is large and rare.
        match Box::pin(self.client.resolve_locks(locks, self.start.clone(), Backoff::no_backoff())).await {
            Ok(alive) if alive.is_empty() => Setback::Cleared,
            Ok(alive) => Setback::Passing(Error::ResolveLockError(alive)),
            Err(error) if busy(&error).is_some() => Setback::Passing(error),
            Err(error) => Setback::Lasting(error),
        }
    }
}

/// For how long nobody who meets a lock of a transaction of this size takes its owner for dead.
fn lock_time(bytes: usize) -> Duration {
    let mebibytes = bytes as f64 / f64::from(1 << 20);
    LOCK_TIME_OF_A_MIB.mul_f64(mebibytes.sqrt()).clamp(LOCK_TIME_MIN, LOCK_TIME_MAX)
}

fn joined(errors: Vec<Error>) -> Error {
    match <[Error; 1]>::try_from(errors) {
        Ok([error]) => error,
        Err(errors) => Error::ExtractedErrors(errors),
    }
}
