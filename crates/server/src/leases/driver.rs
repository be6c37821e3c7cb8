use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use base::{Clock, Failure, Shutdown, Turn, Window};
use futures_util::future::{BoxFuture, FutureExt, OptionFuture};
use futures_util::stream::{FuturesUnordered, StreamExt};
use layout::system::Alarm;
use lease::{ExpiryPace, REVOCATIONS_MAX, STEP_KEYS_MAX, StepSize};
use model::LeaseId;
use parking_lot::Mutex;
use partition::{Store, SystemFailure};
use tokio::sync::{mpsc, oneshot};
use tonic::Status;
use tracing::{debug, warn};

use super::{Request, Shared};
use crate::error::EtcdError;
use crate::failure;

/// So many keys of expired leases are being deleted at a time, in each partition: a client's write waits for all that share its batch.
/// That is two full steps, and it stays two where these are smaller.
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
    turns: Arc<Turns>,
    work: FuturesUnordered<BoxFuture<'static, (LeaseId, End)>>,
    under_way: HashMap<LeaseId, UnderWay>,
}

/// Expired leases with many keys take turns.
struct Turns {
    /// Of [`EXPIRING_KEYS_MAX`].
    window: Window,
    size: Mutex<StepSize>,
}

impl Turns {
    /// A turn for a lease that had so many `keys` when its revocation began, and how many of them to delete in it.
    async fn take(&self, keys: usize) -> (Turn, usize) {
        let size = self.size.lock().keys();
        let turn = self.window.take(keys.min(size) * STEP_KEYS_MAX / size).await;
        (turn, if keys <= STEP_KEYS_MAX { STEP_KEYS_MAX } else { size })
    }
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
            turns: Arc::new(Turns { window: Window::new(EXPIRING_KEYS_MAX), size: Mutex::default() }),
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
        let turns = (cause == Cause::ExpiredLarge).then(|| self.turns.clone());
        self.under_way.insert(lease, UnderWay { cause, by, joined: Vec::new() });
        let (store, clock) = (self.store.clone(), self.shared.clock.clone());
        self.work.push(
            async move { (lease, revoke(&store, clock.as_ref(), lease, turns.as_deref()).await) }.boxed(),
        );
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

/// Marks the lease, deletes its keys in steps, each in one of the `turns` if there are any, then lets it vanish. May be done again from
/// any point.
async fn revoke(store: &Store, clock: &dyn Clock, lease: LeaseId, turns: Option<&Turns>) -> End {
    match store.system.begin_revoke(lease).await {
        Ok(()) => {}
        Err(SystemFailure::LeaseNotFound) => return End::Unknown,
        Err(failure) => return End::Failed(failure::system(failure)),
    }
    let keys = store.keys.attached_count(lease);
    loop {
        let (_turn, count) = OptionFuture::from(turns.map(|turns| turns.take(keys))).await.unzip();
        if store.system.is_raised(Alarm::Corrupt) {
            return End::Begun(EtcdError::Corrupt.into());
        }
        let begun = clock.now();
        let detached = store.keys.delete_attached(lease, count.unwrap_or(STEP_KEYS_MAX)).await;
        if let Some(turns) = turns {
            turns.size.lock().took(clock.now().saturating_sub(begun));
        }
        match detached {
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
