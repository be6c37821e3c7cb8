//! Reading at a timestamp, and reading again while that can help.

use std::future::Future;

use bytes::Bytes;
use engine::{KeySpan, ReadError};
use tikv_client::backoff::OPTIMISTIC_BACKOFF;
use tikv_client::{
    Backoff, CheckLevel, Error, RetryOptions, Snapshot, Timestamp, TransactionClient, TransactionOptions,
};

use crate::cursor::alone;
use crate::error::{is_about_locks, is_too_large, text};
use crate::limits::{READ_TIME_MAX, TRY_TIME_MAX};
use crate::shared::Shared;
use crate::transaction::{Lane, Records};
use crate::unavailable::Access;
use crate::young_locks::read_patiently;

/// How often `tikv-client` sends a request again by itself; some refusals will not change, and reads are tried again
/// here anyway.
const READ_BACKOFF: Backoff = Backoff::no_jitter_backoff(2, 64, 6);

/// Reads that meet locks look for orphans after so many tries: before that, the owner is most likely just at work.
const TRIES_BEFORE_ORPHANS: usize = 3;

/// Why a read gave nothing.
pub(crate) enum Failed {
    /// The answer would not fit into a message: ask for less.
    TooLarge(String),
    /// The last try had no answer when the time was up.
    Late,
    Error(ReadError),
}

impl From<Failed> for ReadError {
    /// For who cannot ask for less.
    fn from(failed: Failed) -> ReadError {
        match failed {
            Failed::TooLarge(reason) => ReadError::Unavailable(reason),
            Failed::Late => ReadError::Unavailable("TiKV did not answer in time".to_owned()),
            Failed::Error(error) => error,
        }
    }
}

/// A view of `tikv-client`. Made anew for each request: it remembers all that was read through it.
pub(crate) fn view(client: &TransactionClient, at: &Timestamp) -> Snapshot {
    view_with(client, at, OPTIMISTIC_BACKOFF)
}

/// A [`view`] with these pauses for locks. Without any it resolves none, and fails with those that it meets.
pub(crate) fn view_with(client: &TransactionClient, at: &Timestamp, for_locks: Backoff) -> Snapshot {
    let retries = RetryOptions::new(READ_BACKOFF, for_locks);
    let options = TransactionOptions::new_optimistic().drop_check(CheckLevel::None).retry_options(retries);
    client.snapshot(at.clone(), options)
}

impl Shared {
    /// The value of one key.
    pub(crate) async fn read_key(&self, at: &Timestamp, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        let get = |mut view: Snapshot| async move { view.get(key.to_vec()).await };
        let read = || read_patiently(self.client.now(), at, get);
        Ok(self.again_while_it_helps(|| vec![alone(key)], read).await?.map(Bytes::from))
    }

    /// The records with these keys, which are in order, each once.
    pub(crate) async fn read_keys(
        &self,
        at: &Timestamp,
        keys: &[Bytes],
        lane: Lane,
    ) -> Result<Records, Failed> {
        let suspects_from = self.config.clock.now() + TRY_TIME_MAX;
        let read = || {
            if self.config.clock.now() >= suspects_from {
                // Nothing else would tell a server that writes nothing there.
                self.transactions.unavailable().suspect_more(Access::Read);
            }
            self.transactions.read(self.client.now(), at, keys, lane)
        };
        let records = self.again_while_it_helps(|| keys.iter().map(|key| alone(key)).collect(), read).await?;
        self.portion.seen(records.len(), records.iter().map(|(key, value)| key.len() + value.len()).sum());
        Ok(records)
    }

    /// Reads until it works or the time is up. What was read, in `spans`, may be locked by transactions whose owners are
    /// gone: these are cleared on the way.
    pub(crate) async fn again_while_it_helps<T, R>(
        &self,
        spans: impl Fn() -> Vec<KeySpan>,
        read: impl Fn() -> R,
    ) -> Result<T, Failed>
    where
        R: Future<Output = Result<T, Error>>,
    {
        let mut tries = self.tries(READ_TIME_MAX);
        let mut locked = 0;
        loop {
            if let Some(reason) = self.closed() {
                return Err(Failed::Error(ReadError::Closed(reason)));
            }
            let begun = self.config.clock.now();
            let failed = match tries.run_once(read()).await {
                Ok(Ok(read)) => return Ok(read),
                Ok(Err(error)) if is_too_large(&error) => return Err(Failed::TooLarge(text(&error))),
                Ok(Err(error)) => {
                    locked += usize::from(is_about_locks(&error));
                    self.heed_client(&mut tries, &error).await;
                    Failed::Error(ReadError::Unavailable(text(&error)))
                }
                Err(_) => {
                    self.took_too_long(&tries, begun).await;
                    Failed::Late
                }
            };
            // Within the time of the read: what was cleared until then stays so.
            if locked >= TRIES_BEFORE_ORPHANS {
                let _ = tries.run(Box::pin(self.clear_orphans(spans()))).await;
            }
            if !tries.again().await {
                self.in_vain(&tries, spans().iter().map(|span| span.start.as_ref()).collect()).await;
                return Err(failed);
            }
        }
    }
}
