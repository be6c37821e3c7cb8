use std::error::Error;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use base::{PlantedBug, is_planted};
use bytes::Bytes;
use engine::{KeySpan, ReadError};
use tikv_client::{Timestamp, TimestampExt};
use tokio::time::timeout;
use tracing::{info, warn};

use crate::config::{Collecting, Config};
use crate::limits::{READ_TIME_MAX, REQUEST_TIME_MAX, SAFE_AGE_MAX};
use crate::pd::Pd;
use crate::shared::{Shared, age, earlier, numbered};

/// The service under which whoever collects says how far it goes. PD keeps it for ever.
const COLLECTOR: &str = "gc_worker";

/// How long the cluster keeps what a command needs that says nothing more: it may have been killed, and nobody comes back.
const COMMAND_HELD_FOR: Duration = Duration::from_secs(60);
/// After so long it says it again, with the next that it reads.
const COMMAND_SAYS_AGAIN_AFTER: Duration = Duration::from_secs(15);

/// How far old versions can be forgotten.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Collected {
    /// The timestamp below which the cluster keeps the newest version of each key only; 0 if it was not moved here.
    pub safe_point: u64,
    /// Who holds on to older versions than this engine wants to keep, if somebody does.
    pub held_by: Option<String>,
}

impl Shared {
    /// Says that this store needs the versions of its lifetime: whoever collects leaves them, for three times as long as that, or
    /// for a minute when a command says so. To be repeated within that time. Returns how far the cluster may have forgotten already.
    pub(crate) async fn hold_versions(&self, now: &Timestamp) -> Result<u64, String> {
        let safe_point = earlier(now, self.config.gc_lifetime).version();
        let held_for = match self.config.releases_service {
            true => Some(COMMAND_HELD_FOR),
            false => Some(self.config.gc_lifetime * 3),
        };
        let hold = async |safe_point| {
            let held = self.pd.hold_safe_point(&self.config.service, safe_point, held_for).await;
            held.map_err(|error| error.to_string())
        };
        let mut least = hold(safe_point).await?;
        let mut held_from = 0;
        if least.safe_point > safe_point {
            // Others have let the cluster forget more already, and PD takes nothing below that. What is there from now on ages
            // until it has the whole lifetime.
            least = hold(least.safe_point).await?;
            held_from = least.safe_point;
            info!(
                service = least.service,
                missing = ?age(&numbered(safe_point), &numbered(held_from)),
                "old versions were collected earlier than this store needs them; from now on they are kept"
            );
        }
        // PD lets anybody move it past what services hold, and TiKV's own client libraries do.
        let collected = self.pd.safe_point().await.map_err(|error| error.to_string())?;
        self.held_from.store(held_from.max(collected), Ordering::Release);
        self.held_at.store(now.version(), Ordering::Release);
        Ok(least.safe_point)
    }

    /// Says again that old versions are needed, before what was read of the time `at` is believed. If that comes too late, it is known
    /// afterwards which may be missing.
    pub(crate) async fn hold_for_longer(&self, at: &Timestamp, now: &Timestamp) -> Result<(), ReadError> {
        let is_kept = match self.config.releases_service {
            true => age(&numbered(self.held_at.load(Ordering::Acquire)), now) < COMMAND_SAYS_AGAIN_AFTER,
            // What a server has said may be replaced by another server of the store at any time, and runs out while none leads.
            false => age(at, now) <= SAFE_AGE_MAX,
        };
        if is_kept {
            return Ok(());
        }
        let mut tries = self.tries(READ_TIME_MAX);
        while let Err(reason) = self.hold_versions(now).await {
            if !tries.again().await {
                return Err(ReadError::Unavailable(reason));
            }
        }
        Ok(())
    }

    /// Moves the cluster's safe point to `wanted`, or as far as other services allow. First every lock below it is
    /// settled, in all keys: TiKV forgets what became of a transaction, and a lock that is met later would then be
    /// rolled back although it was committed.
    pub(crate) async fn collect(&self, wanted: &Timestamp) -> Result<Collected, ReadError> {
        let unavailable = |error: String| ReadError::Unavailable(error);
        let now = self.timestamp().await.map_err(unavailable)?;
        let forgotten = self.hold_versions(&now).await.map_err(unavailable)?;
        if self.config.collecting == Collecting::Elsewhere {
            return Ok(Collected { safe_point: 0, held_by: None });
        }
        let own = earlier(&now, self.config.gc_lifetime).version();
        let wanted = wanted.version().min(own);
        if wanted < forgotten {
            return Ok(Collected { safe_point: forgotten, held_by: None });
        }
        let least = match self.pd.hold_safe_point(COLLECTOR, wanted, None).await {
            Ok(least) => least,
            Err(error) => {
                // PD 9 refuses to go back, and another store on the cluster may have gone further just now.
                let forgotten = self.hold_versions(&now).await.map_err(unavailable)?;
                return match wanted < forgotten {
                    true => Ok(Collected { safe_point: forgotten, held_by: None }),
                    false => Err(unavailable(error.to_string())),
                };
            }
        };
        let safe_point = wanted.min(least.safe_point);
        let held_by = (least.safe_point < wanted).then_some(least.service);
        let everything = KeySpan { start: Bytes::new(), end: None };
        self.check_no_async_commit(&everything, &numbered(safe_point)).await?;
        if !is_planted(PlantedBug::CollectsOverLocks) {
            self.clear_locks(&everything, &numbered(safe_point)).await?;
        }
        let moved = self.pd.move_safe_point(safe_point).await;
        let safe_point = moved.map_err(|error| unavailable(error.to_string()))?;
        info!(safe_point, held_by, "old versions can be forgotten");
        Ok(Collected { safe_point, held_by })
    }
}

impl Drop for Shared {
    /// Lets the cluster forget at once what only this engine needed.
    fn drop(&mut self) {
        if !self.config.releases_service {
            return;
        }
        let config = self.config.clone();
        // Here the process may be about to end, and with it the runtime that the engine is on.
        let releasing = thread::Builder::new().name("tikv-release".to_owned()).spawn(move || {
            if let Err(error) = release(&config) {
                warn!(%error, service = config.service, "TiKV keeps old versions for a while that nobody needs");
            }
        });
        if let Ok(thread) = releasing {
            // It has said itself what went wrong.
            let _ = thread.join();
        }
    }
}

/// Takes back what [`Shared::hold_versions`] has said.
fn release(config: &Config) -> Result<(), Box<dyn Error + Send + Sync>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let released = runtime.block_on(async {
        let pd = Pd::new(config)?;
        timeout(REQUEST_TIME_MAX, pd.hold_safe_point(&config.service, 0, Some(Duration::ZERO))).await??;
        Ok(())
    });
    // Not waiting for PD's name to be looked up.
    runtime.shutdown_background();
    released
}

/// How often to collect, for versions that are kept this long.
pub(crate) fn interval(lifetime: Duration) -> Duration {
    lifetime / 2
}
