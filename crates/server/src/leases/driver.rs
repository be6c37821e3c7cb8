use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use base::{Failure, Shutdown};
use futures_util::future::{BoxFuture, FutureExt, OptionFuture};
use futures_util::stream::{FuturesUnordered, StreamExt};
use layout::system::Alarm;
use lease::{ExpiryPace, REVOCATIONS_MAX};
use model::LeaseId;
use partition::{Store, SystemFailure};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tonic::Status;
use tracing::{debug, warn};

use super::{Request, Shared};
use crate::error::EtcdError;
use crate::failure;

/// One step of a revocation deletes at most this many keys, at one revision: as many as a transaction may have
/// operations, so that a lease with very many keys holds nobody up.
const KEYS_PER_STEP: usize = 128;
/// So many keys of expired leases are being deleted at a time, in each partition: a client's write waits for all that share its batch.
const EXPIRING_KEYS_MAX: usize = 256;
/// Leases with so few keys, as those of locks and elections, wait for no turn: all that expire at a time have no more together.
const FEW_KEYS: usize = EXPIRING_KEYS_MAX / REVOCATIONS_MAX;
/// How many revocations that clients asked for are under way at a time, beside those of expired leases.
const REQUESTED_MAX: usize = 256;
/// How long to wait before a failed revocation is tried again: doubled each time, up to the maximum.
const RETRY_AFTER_MIN: Duration = Duration::from_millis(500);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(30);
/// While time stands still for leases the next one comes no nearer, however near it is.
const LOOK_IN_OUTAGE_AFTER: Duration = Duration::from_millis(100);
/// How often it is looked whether leases may expire again, while the alarm CORRUPT forbids every change.
const LOOK_IN_ALARM_AFTER: Duration = Duration::from_millis(500);

/// How a revocation went.
enum End {
    /// The lease is gone.
    Vanished,
    /// It was gone when the revocation began.
    Unknown,
    /// It was not begun, and has to be tried again.
    Failed(Status),
    /// It is under way, and will be finished whatever is asked meanwhile.
    Begun(Status),
}

/// Ends leases: every revocation, of expired leases and on request, is carried out here, so that there is one at a
/// time for each lease and it is finished whatever becomes of who asked for it.
pub(super) struct Driver {
    shared: Arc<Shared>,
    store: Store,
    requests: mpsc::Receiver<Request>,
    /// Of expired leases with few keys.
    pace: ExpiryPace,
    /// Of those with more, which take long: nobody waits behind them but their like.
    pace_of_large: ExpiryPace,
    /// Those of them that there is no room for yet.
    large: VecDeque<LeaseId>,
    /// A permit for each of [`EXPIRING_KEYS_MAX`]; never closed.
    turns: Arc<Semaphore>,
    work: FuturesUnordered<BoxFuture<'static, (LeaseId, End)>>,
    under_way: HashMap<LeaseId, UnderWay>,
}

/// Why a lease is revoked, which says what it counts towards.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    Requested,
    Expired,
    ExpiredLarge,
}

/// A revocation that is being carried out.
struct UnderWay {
    cause: Cause,
    /// Whoever asked for it, if it was begun on request.
    by: Option<oneshot::Sender<Result<(), Status>>>,
    /// Others who asked since: for them the lease is gone when it is done.
    joined: Vec<oneshot::Sender<Result<(), Status>>>,
}

impl Driver {
    pub(super) fn new(shared: Arc<Shared>, store: Store, requests: mpsc::Receiver<Request>) -> Driver {
        Driver {
            shared,
            store,
            requests,
            pace: ExpiryPace::new(),
            pace_of_large: ExpiryPace::new(),
            large: VecDeque::new(),
            turns: Arc::new(Semaphore::new(EXPIRING_KEYS_MAX)),
            work: FuturesUnordered::new(),
            under_way: HashMap::new(),
        }
    }

    /// Runs until `shutdown`, or until nobody can ask any more. What is under way then is finished by the next
    /// start.
    pub(super) async fn run(mut self, shutdown: Shutdown) -> Result<(), Failure> {
        loop {
            let deadline = self.expire();
            let requested =
                self.under_way.values().filter(|under_way| under_way.cause == Cause::Requested).count();
            let clock = self.shared.clock.clone();
            let due = async {
                match deadline {
                    Some(deadline) => clock.sleep_until(deadline).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                // Ends before beginnings: they make room.
                biased;
                () = shutdown.begun() => return Ok(()),
                Some((lease, end)) = self.work.next() => self.ended(lease, end),
                request = self.requests.recv(), if requested < REQUESTED_MAX => match request {
                    Some(request) => self.requested(request),
                    None => return Ok(()),
                },
                () = self.shared.woken.notified() => {}
                () = due => {}
            }
        }
    }

    /// Begins to revoke what is due, as far as the pace permits. Returns when the next lease is due at the earliest; none while
    /// there is no room for it.
    fn expire(&mut self) -> Option<Duration> {
        if self.store.system.is_raised(Alarm::Corrupt) {
            return Some(self.shared.clock.now() + LOOK_IN_ALARM_AFTER);
        }
        let now = self.shared.now();
        let (due, next) = {
            let mut book = self.shared.book.lock();
            let due = book.table.expire_due(now, self.pace.room());
            (due, book.table.next_deadline())
        };
        for lease in due {
            // On request already: that revocation takes it in.
            if self.under_way.contains_key(&lease) {
                continue;
            }
            debug!(lease_id = %lease, "lease expired");
            self.shared.metrics.leases.expired.inc();
            if self.store.keys.attached_count(lease) > FEW_KEYS {
                self.large.push_back(lease);
                continue;
            }
            self.pace.began(1);
            self.begin(lease, Cause::Expired, None);
        }
        while self.pace_of_large.room() > 0
            && let Some(lease) = self.large.pop_front()
        {
            self.pace_of_large.began(1);
            self.begin(lease, Cause::ExpiredLarge, None);
        }
        let next = next.filter(|_| self.pace.room() > 0)?;
        let (outages, now) = (&self.shared.outages, self.shared.clock.now());
        let next = next.saturating_add(outages.total(now));
        Some(if outages.lasts(now) { next.max(now + LOOK_IN_OUTAGE_AFTER) } else { next })
    }

    fn requested(&mut self, Request { lease, answer }: Request) {
        match self.under_way.get_mut(&lease) {
            Some(under_way) => under_way.joined.push(answer),
            None => {
                // Once it is gone its id may be another one's.
                self.large.retain(|waiting| *waiting != lease);
                self.begin(lease, Cause::Requested, Some(answer));
            }
        }
    }

    fn begin(&mut self, lease: LeaseId, cause: Cause, by: Option<oneshot::Sender<Result<(), Status>>>) {
        let keys = self.store.keys.attached_count(lease);
        let of_a_step = u32::try_from(keys.min(KEYS_PER_STEP)).expect("a step has few keys");
        let turns = (cause == Cause::ExpiredLarge).then(|| (self.turns.clone(), of_a_step));
        self.under_way.insert(lease, UnderWay { cause, by, joined: Vec::new() });
        let store = self.store.clone();
        self.work.push(async move { (lease, revoke(&store, lease, turns).await) }.boxed());
    }

    fn ended(&mut self, lease: LeaseId, end: End) {
        let Some(UnderWay { cause, by, joined }) = self.under_way.remove(&lease) else { return };
        match cause {
            Cause::Requested => {}
            Cause::Expired => self.pace.ended(),
            Cause::ExpiredLarge => self.pace_of_large.ended(),
        }
        let gone = || Err(EtcdError::LeaseNotFound.into());
        let (first, others) = match end {
            End::Vanished => (Ok(()), gone()),
            End::Unknown => (gone(), gone()),
            End::Failed(status) => {
                self.retry_later(lease, &status);
                (Err(status.clone()), Err(status))
            }
            End::Begun(status) => {
                self.retry_later(lease, &status);
                let perhaps = || Err(EtcdError::Timeout.into());
                (perhaps(), perhaps())
            }
        };
        // Whoever has gone away hears nothing.
        if let Some(by) = by {
            let _ = by.send(first);
        }
        for joined in joined {
            let _ = joined.send(others.clone());
        }
    }

    fn retry_later(&self, lease: LeaseId, status: &Status) {
        let (now, mut book) = (self.shared.now(), self.shared.book.lock());
        let failures = book.failures.get(&lease).copied().unwrap_or_default();
        let wait = RETRY_AFTER_MIN.saturating_mul(1 << failures.min(16)).min(RETRY_AFTER_MAX);
        // Not of one that lives on as if nobody had asked, or has gone all the same.
        if book.table.requeue(lease, now + wait) {
            book.failures.insert(lease, failures.saturating_add(1));
        }
        drop(book);
        let error = status.message();
        warn!(lease_id = %lease, error, retry_after = ?wait, "a lease could not be revoked");
    }
}

/// Marks the lease, deletes its keys in steps, each with so many permits of `turns`, then lets it vanish. May be done again from
/// any point.
async fn revoke(store: &Store, lease: LeaseId, turns: Option<(Arc<Semaphore>, u32)>) -> End {
    match store.system.begin_revoke(lease).await {
        Ok(()) => {}
        Err(SystemFailure::LeaseNotFound) => return End::Unknown,
        Err(failure) => return End::Failed(failure::system(failure)),
    }
    loop {
        let _turn = OptionFuture::from(turns.as_ref().map(|(turns, keys)| turns.acquire_many(*keys))).await;
        if store.system.is_raised(Alarm::Corrupt) {
            return End::Begun(EtcdError::Corrupt.into());
        }
        match store.keys.delete_attached(lease, KEYS_PER_STEP).await {
            Ok(detached) if detached.left == 0 => break,
            // Nothing can be attached any more, so that the steps come to an end.
            Ok(_) => tokio::task::yield_now().await,
            Err(failure) => return End::Begun(failure::txn(failure)),
        }
    }
    match store.system.finish_revoke(lease).await {
        Ok(()) => End::Vanished,
        Err(SystemFailure::LeaseNotFound) => End::Unknown,
        Err(failure) => End::Begun(failure::system(failure)),
    }
}
