use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use engine::ReadError;
use futures_util::future::{BoxFuture, FutureExt};
use tikv_client::{Error, Timestamp, TimestampExt};
use tokio::sync::Semaphore;

use crate::client::Client;
use crate::config::Config;
use crate::error::{busy, is_not_connected, text};
use crate::limits::{READ_TIME_MAX, RENEW_AGAIN_AFTER, SLOW_SCANS_MAX};
use crate::pd::Pd;
use crate::portion::Portion;
use crate::prepared::Prepared;
use crate::readers::Readers;
use crate::recent::Recent;
use crate::regions::Regions;
use crate::retry::Tries;
use crate::together::Together;
use crate::transaction::Transactions;
use crate::turns::ReadTurns;
use crate::unreached::Unreached;

/// What the engine and its snapshots have in common.
pub(crate) struct Shared {
    pub(crate) config: Config,
    pub(crate) client: Client,
    pub(crate) pd: Arc<Pd>,
    pub(crate) transactions: Transactions,
    pub(crate) prepared: Prepared<BoxFuture<'static, Option<Timestamp>>>,
    pub(crate) readers: Readers,
    pub(crate) turns: ReadTurns,
    /// Those that ask PD for the time.
    time: Together<Timestamp>,
    pub(crate) recent: Recent,
    pub(crate) regions: Regions,
    pub(crate) portion: Portion,
    pub(crate) unreached: Unreached,
    /// A permit for each scan that is given more time.
    pub(crate) slow_scans: Semaphore,
    /// What PD has last said of the [size](crate::size) of the store; 0 before.
    pub(crate) size_bytes: AtomicU64,
    /// See [`engine::Usage::overdue`].
    pub(crate) overdue_secs: AtomicU64,
    closed: AtomicBool,
}

impl Shared {
    pub(crate) fn new(config: Config, client: Client, pd: Arc<Pd>) -> Shared {
        Shared {
            transactions: Transactions::new(pd.clone(), config.message_bytes_max),
            config,
            client,
            pd,
            prepared: Prepared::new(),
            readers: Readers::new(),
            turns: ReadTurns::new(),
            time: Together::default(),
            recent: Recent::default(),
            regions: Regions::default(),
            portion: Portion::default(),
            unreached: Unreached::default(),
            slow_scans: Semaphore::new(SLOW_SCANS_MAX),
            size_bytes: AtomicU64::new(0),
            overdue_secs: AtomicU64::new(0),
            closed: AtomicBool::new(false),
        }
    }

    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Release);
    }

    /// Why nothing can be done any more, if the engine was closed.
    pub(crate) fn closed(&self) -> Option<String> {
        self.closed.load(Ordering::Acquire).then(|| "it was closed".to_owned())
    }

    pub(crate) fn tries(&self, length: Duration) -> Tries<'_> {
        Tries::new(&*self.config.clock, length)
    }

    /// Something was tried for its whole time, at these keys.
    pub(crate) async fn in_vain(&self, tries: &Tries<'_>, keys: Vec<&[u8]>) {
        self.note_unreached(keys);
        self.client.renew(&self.config, tries.begun()).await;
    }

    /// The regions of these keys are to elect, if their leaders hang; and it is told to who asks.
    pub(crate) fn note_unreached(&self, keys: Vec<&[u8]>) {
        self.transactions.wake_regions_of(&keys);
        self.unreached.note(keys);
    }

    /// Heeds what an error asks for before the next try.
    ///
    /// `tikv-client` 0.4 keeps a region's leader that took no connection or is no more, and never asks PD again, which names another one after an
    /// election: only a new client does. TiKV elects after 10 to 20 s, and until then PD names the dead one.
    pub(crate) async fn heed(&self, tries: &mut Tries<'_>, error: &Error) {
        tries.heed(error);
        if is_not_connected(error) {
            self.forget_leaders(tries).await;
        }
    }

    /// As [`Shared::heed`], for what may have gone through `tikv-client`. It also keeps a leader that is busy, which refuses before it looks whether it
    /// still leads; and PD moves regions away from such a store. Not in the first tries: most are busy for a moment.
    pub(crate) async fn heed_client(&self, tries: &mut Tries<'_>, error: &Error) {
        self.heed(tries, error).await;
        if busy(error).is_some() && self.config.clock.now() >= tries.begun() + RENEW_AGAIN_AFTER {
            self.forget_leaders(tries).await;
        }
    }

    /// Makes a new client, unless that was done lately.
    async fn forget_leaders(&self, tries: &Tries<'_>) {
        let since = self.config.clock.now().saturating_sub(RENEW_AGAIN_AFTER);
        let _ = tries.run(self.client.renew(&self.config, since)).await;
    }

    /// One try, begun at `since`, took too long: it may be one that connects with a store, or asks a PD, that is not there any more.
    pub(crate) async fn took_too_long(&self, tries: &Tries<'_>, since: Duration) {
        let _ = tries.run(self.client.renew(&self.config, since)).await;
    }

    /// Asks PD for `what`, for as long as a read tries.
    pub(crate) async fn ask_pd<T, E: ToString, F: Future<Output = Result<T, E>>>(
        &self,
        what: &str,
        ask: impl Fn() -> F,
    ) -> Result<T, ReadError> {
        let mut tries = self.tries(READ_TIME_MAX);
        loop {
            let reason = match tries.run(ask()).await {
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(error)) => error.to_string(),
                Err(_) => format!("PD did not say in time {what}"),
            };
            if !tries.again().await {
                return Err(ReadError::Unavailable(reason));
            }
        }
    }

    /// [`Shared::timestamp`] for who only reads: it may be that of others too.
    pub(crate) async fn now(self: &Arc<Self>) -> Result<Timestamp, ReadError> {
        let ask = || {
            let shared = self.clone();
            async move { shared.timestamp().await.map_err(ReadError::Unavailable) }.boxed()
        };
        self.time.carry_out(&self.readers, ask).await
    }

    /// The present, by PD's clock: above the timestamp of everything that was committed before the call.
    pub(crate) async fn timestamp(&self) -> Result<Timestamp, String> {
        let mut tries = self.tries(READ_TIME_MAX);
        loop {
            let (client, begun) = (self.client.now(), self.config.clock.now());
            let reason = match tries.run_once(client.current_timestamp()).await {
                Ok(Ok(timestamp)) => {
                    self.recent.note(begun, &timestamp);
                    return Ok(timestamp);
                }
                Ok(Err(error)) => text(&error),
                Err(_) => {
                    self.took_too_long(&tries, begun).await;
                    "PD gave no timestamp in time".to_owned()
                }
            };
            if !tries.again().await {
                self.in_vain(&tries, Vec::new()).await;
                return Err(reason);
            }
        }
    }
}

/// A timestamp `by` earlier.
pub(crate) fn earlier(timestamp: &Timestamp, by: Duration) -> Timestamp {
    let physical = timestamp.physical.saturating_sub(milliseconds(by)).max(0);
    Timestamp { physical, logical: 0, ..timestamp.clone() }
}

/// A timestamp `by` later.
pub(crate) fn later(timestamp: &Timestamp, by: Duration) -> Timestamp {
    Timestamp {
        physical: timestamp.physical.saturating_add(milliseconds(by)),
        logical: 0,
        ..timestamp.clone()
    }
}

/// How much later than `start` the timestamp `now` is, by PD's clock.
pub(crate) fn age(start: &Timestamp, now: &Timestamp) -> Duration {
    Duration::from_millis(u64::try_from(now.physical - start.physical).unwrap_or(0))
}

/// The timestamp with this number.
pub(crate) fn numbered(version: u64) -> Timestamp {
    Timestamp::from_version(version)
}

fn milliseconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}
