//! A young lock is left to its owner, who is about to take it away (ADR 0042).
//!
//! `tikv-client` resolves the lock of a committed transaction at once, and has TiKV search the whole region for its others: past every
//! lock that was removed there and is not compacted yet, on one of the few threads that all writes of that store go through.

use std::time::Duration;

use tikv_client::backoff::OPTIMISTIC_BACKOFF;
use tikv_client::{Backoff, Error, ProtoLockInfo, Snapshot, Timestamp, TransactionClient};
use tokio::time::sleep;

use crate::limits::YOUNG_LOCK_AGE_MAX;
use crate::read::{view, view_with};
use crate::shared::{age, numbered};

/// Whether all these locks are left alone by who has `waited` so long. That counts too, as PD's clock may stand still.
pub(crate) async fn are_young(client: &TransactionClient, locks: &[ProtoLockInfo], waited: Duration) -> bool {
    let Some(oldest) = locks.iter().map(|lock| lock.lock_version).min() else { return false };
    waited < YOUNG_LOCK_AGE_MAX
        && client.current_timestamp().await.is_ok_and(|now| age(&numbered(oldest), &now) < YOUNG_LOCK_AGE_MAX)
}

/// What `read` finds in a [`view`], which resolves locks only once they are not young.
pub(crate) async fn read_patiently<T, R: Future<Output = Result<T, Error>>>(
    client: TransactionClient,
    at: &Timestamp,
    read: impl Fn(Snapshot) -> R,
) -> Result<T, Error> {
    let (mut pauses, mut waited) = (OPTIMISTIC_BACKOFF, Duration::ZERO);
    while let Some(pause) = pauses.next_delay_duration() {
        let locks = match read(view_with(&client, at, Backoff::no_backoff())).await {
            Err(Error::ResolveLockError(locks)) => locks,
            done => return done,
        };
        if !are_young(&client, &locks, waited).await {
            break;
        }
        sleep(pause).await;
        waited += pause;
    }
    read(view(&client, at)).await
}
