//! Keeping the versions that a snapshot shows for as long as it is read (ADR 0053).
//!
//! TiKV does not refuse a read below its safe point: it leaves keys out. So the safe point is looked at after each answer, and that alone
//! decides whether the answer counts. The hold at PD only keeps collectors from getting so far.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use base::{PlantedBug, is_planted};
use engine::ReadError;
use tikv_client::{Timestamp, TimestampExt};
use tracing::warn;

use crate::limits::{HELD_AGE_MAX, HOLD_AGAIN_AFTER, READ_PAUSE_MAX, SAFE_AGE_MAX};
use crate::shared::{Shared, age};

/// See the module. One for each snapshot.
#[derive(Default)]
pub(crate) struct Retention {
    /// How many times [`HOLD_AGAIN_AFTER`] the snapshot was old when PD was last told of it.
    told_in_period: AtomicU64,
}

impl Retention {
    /// Fails unless the versions of the time `at` are still there, now that an answer has come; and has them kept for the next one.
    /// By PD's clock: the machine's may have stood still with the machine.
    pub(crate) async fn confirm(&self, shared: &Shared, at: &Timestamp) -> Result<(), ReadError> {
        let age = age(at, &shared.timestamp().await.map_err(ReadError::Unavailable)?);
        if age <= SAFE_AGE_MAX || is_planted(PlantedBug::SnapshotOfAnyAge) {
            return Ok(());
        }
        if shared.ask_pd("where its safe point is", || shared.pd.safe_point()).await? > at.version() {
            return Err(collected(age));
        }
        let period = age.as_secs() / HOLD_AGAIN_AFTER.as_secs();
        if age <= HELD_AGE_MAX && self.told_in_period.fetch_max(period, Ordering::Relaxed) < period {
            hold(shared, at).await;
        }
        Ok(())
    }
}

/// Under a name that says from which second on. So whoever else uses that name asks for the same, and the thousand reads of a server that
/// has slept are a few services to PD.
async fn hold(shared: &Shared, at: &Timestamp) {
    let second = at.physical / 1000;
    let (service, from) =
        (format!("orlop-read-{second}"), Timestamp { physical: second * 1000, ..Timestamp::default() });
    if let Err(error) = shared.pd.hold_safe_point(&service, from.version(), Some(READ_PAUSE_MAX)).await {
        warn!(%error, service, "PD was not told to keep what a long read needs; that is tried again");
    }
}

fn collected(age: Duration) -> ReadError {
    ReadError::Unavailable(format!(
        "TiKV has collected the old versions that a read needs which began {} s ago: begin anew. They are kept for up to {} hours, \
         unless the read stands still for minutes, or whoever collects does not heed PD's service safe points",
        age.as_secs(),
        HELD_AGE_MAX.as_secs() / 3600,
    ))
}
