//! Transactions that wait outside of the sequencers for a part of the engine that is unavailable (ADR 0054).

use std::sync::Arc;
use std::time::Duration;

use base::before;
use model::Txn;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{UserKeys, weight_of};
use crate::error::TxnFailure;
use crate::sequencer::UNAVAILABLE;

/// Until which age one is sent again. Less than a request may take: so its client hears that it has not happened.
const PUT_OFF_TIME_MAX: Duration = Duration::from_secs(6);
/// And after which pause.
const PUT_OFF_PAUSE: Duration = Duration::from_millis(200);
/// So many wait, and further ones fail at once. Each keeps its room at a server that has forwarded it: this is half of what that has
/// for this one, and the rest is for writes that get through.
const PUT_OFF_TXNS_MAX: usize = 2048;
/// A transaction counts as one for each so many bytes that it has begun: together 4 MiB, half of that room for large ones.
const BYTES_PER_TXN: usize = 2 << 10;

/// Room for all that are put off.
pub(super) fn room() -> Arc<Semaphore> {
    Arc::new(Semaphore::new(PUT_OFF_TXNS_MAX))
}

/// What one transaction has for its tries.
pub(super) struct Patience {
    deadline: Duration,
    /// From when it is first put off.
    room: Option<OwnedSemaphorePermit>,
}

impl Patience {
    pub(super) fn since(begin: Duration) -> Patience {
        Patience { deadline: begin + PUT_OFF_TIME_MAX, room: None }
    }
}

impl UserKeys {
    /// Fails where a transaction that was put off gets no further try. A leader that stops keeps the lead until each is answered.
    pub(super) async fn pause_before_next_try(
        &self,
        txn: &Txn,
        patience: &mut Patience,
    ) -> Result<(), TxnFailure> {
        if patience.room.is_none() {
            let count = u32::try_from(weight_of(txn).div_ceil(BYTES_PER_TXN)).unwrap_or(u32::MAX);
            patience.room = self.put_off.clone().try_acquire_many_owned(count).ok();
        }
        let (now, stopping) = (self.clock.now(), self.assignments.leader_stopping());
        if patience.room.is_none()
            || now >= patience.deadline
            || before(self.clock.as_ref(), now + PUT_OFF_PAUSE, stopping.begun()).await.is_some()
        {
            return Err(TxnFailure::Unavailable(UNAVAILABLE.to_owned()));
        }
        Ok(())
    }
}
