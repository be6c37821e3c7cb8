use std::time::Duration;

use base::{PlantedBug, is_planted};
use bytes::Bytes;
use engine::{KeySpan, ReadError};
use tikv_client::{Timestamp, TimestampExt};
use tracing::info;

use crate::config::Collecting;
use crate::shared::{Shared, age, earlier, numbered};

/// The service under which whoever collects says how far it goes. PD keeps it for ever.
const COLLECTOR: &str = "gc_worker";

/// How far old versions can be forgotten.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Collected {
    /// The timestamp below which the cluster keeps the newest version of each key only; 0 if it was not moved here.
    pub safe_point: u64,
    /// Who holds on to older versions than this engine wants to keep, if somebody does.
    pub held_by: Option<String>,
}

impl Shared {
    /// Says that this store needs the versions of its lifetime, if the engine has a name for that: whoever collects leaves them, for three
    /// times as long. To be repeated within that time. Returns how far the cluster may have forgotten already.
    pub(crate) async fn hold_versions(&self, now: &Timestamp) -> Result<u64, String> {
        let Some(service) = &self.config.service else {
            return self.pd.safe_point().await.map_err(|error| error.to_string());
        };
        let safe_point = earlier(now, self.config.gc_lifetime).version();
        let hold = async |safe_point| {
            let held = self.pd.hold_safe_point(service, safe_point, Some(self.config.gc_lifetime * 3)).await;
            held.map_err(|error| error.to_string())
        };
        let mut least = hold(safe_point).await?;
        if least.safe_point > safe_point {
            // Others have let the cluster forget more already, and PD takes nothing below that. What is there from now on ages
            // until it has the whole lifetime.
            least = hold(least.safe_point).await?;
            info!(
                service = least.service,
                missing = ?age(&numbered(safe_point), &numbered(least.safe_point)),
                "old versions were collected earlier than this store needs them; from now on they are kept"
            );
        }
        Ok(least.safe_point)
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

/// How often to collect, for versions that are kept this long.
pub(crate) fn interval(lifetime: Duration) -> Duration {
    lifetime / 2
}
