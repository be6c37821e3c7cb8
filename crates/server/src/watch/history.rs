use std::sync::Arc;

use async_trait::async_trait;
use base::in_own_task;
use bytes::Bytes;
use model::{Event, EventBatch, KeyRange, Revision};
use partition::{Follower, ReadFailure, UserKeys};
use prometheus_client::metrics::counter::Counter;
use watch::{History, HistoryError, HistoryPage, Hub};

/// The past of the keys, for watchers.
pub struct PartitionHistory {
    keys: UserKeys,
    /// Steps that were read.
    reads: Counter,
}

impl PartitionHistory {
    /// The past of `keys`.
    pub fn new(keys: UserKeys) -> PartitionHistory {
        PartitionHistory::counted(keys, Counter::default())
    }

    /// The past of `keys`, of which each step that is read is counted.
    pub(crate) fn counted(keys: UserKeys, reads: Counter) -> PartitionHistory {
        PartitionHistory { keys, reads }
    }
}

#[async_trait]
impl History for PartitionHistory {
    async fn events(&self, from: Revision, range: &KeyRange) -> Result<HistoryPage, HistoryError> {
        self.reads.inc();
        let (keys, range) = (self.keys.clone(), range.clone());
        let page = read(async move { keys.events(from, &range).await }).await?;
        Ok(HistoryPage { events: page.events, through: page.through })
    }

    fn compacted(&self) -> Option<Revision> {
        self.keys.compacted()
    }

    async fn look_up(&self, events: &[Arc<Event>]) -> Option<HistoryError> {
        let (keys, events) = (self.keys.clone(), events.to_vec());
        let failure = read(async move { keys.look_up_previous(&events).await }).await.err();
        failure.filter(|failure| matches!(failure, HistoryError::Unavailable(_)))
    }

    async fn previous(&self, event: &Arc<Event>) -> Result<Option<Bytes>, HistoryError> {
        let (keys, event) = (self.keys.clone(), event.clone());
        read(async move { keys.previous(&event).await }).await
    }
}

/// A read may hold a turn at the disk, or a snapshot, which keeps in the engine whatever is replaced meanwhile.
async fn read<T: Send + 'static>(
    work: impl Future<Output = Result<T, ReadFailure>> + Send + 'static,
) -> Result<T, HistoryError> {
    in_own_task(work)
        .await
        .map_err(|stopped| HistoryError::Unavailable(stopped.to_string()))?
        .map_err(history_error)
}

fn history_error(failure: ReadFailure) -> HistoryError {
    match failure {
        ReadFailure::Compacted(compacted) => HistoryError::Compacted(compacted),
        ReadFailure::Corrupt(reason) => HistoryError::Corrupt(reason),
        ReadFailure::FutureRevision | ReadFailure::TooLarge(_) => {
            HistoryError::Unavailable(failure.to_string())
        }
        ReadFailure::Unavailable(reason) | ReadFailure::Closed(reason) => HistoryError::Unavailable(reason),
    }
}

/// Passes published batches on to the hub.
pub(crate) struct HubFollower(pub(crate) Arc<Hub>);

impl Follower for HubFollower {
    fn published(&self, batch: &Arc<EventBatch>) {
        self.0.publish(batch);
    }
}

/// A hub that follows `keys`.
pub fn hub_of(keys: &UserKeys) -> Arc<Hub> {
    let hub = Arc::new(Hub::new(keys.published()));
    let position = keys.follow(Arc::new(HubFollower(hub.clone())));
    hub.start_at(position);
    hub
}

#[cfg(test)]
mod tests {
    use base::{ManualClock, SeededRandom, Shutdown, Supervisor};
    use engine::MemoryEngine;
    use engine::fault::{FaultEngine, FaultRates, ReadFault};
    use layout::KeySpace;
    use model::{Key, LeaseId, Op, PutLease, PutOp, PutValue, Txn};
    use partition::{Settings, Store, World};

    use super::*;

    #[tokio::test]
    async fn who_looks_up_several_events_is_told_what_is_not_about_one_of_them() {
        let engine = Arc::new(FaultEngine::new(Arc::new(MemoryEngine::new())));
        let world = World {
            engine: engine.clone(),
            clock: Arc::new(ManualClock::default()),
            random: Arc::new(SeededRandom::new(1)),
            supervisor: Supervisor::new(Shutdown::new()),
        };
        let settings = Settings { cache_bytes_max: 0, ..Settings::new(KeySpace::new("").unwrap()) };
        let keys = Store::open(world, settings).await.unwrap().keys;
        let put = PutOp {
            key: Key::new("a").unwrap(),
            value: PutValue::Set("v".into()),
            lease: PutLease::Set(LeaseId::NONE),
            return_previous: false,
        };
        let put = Txn::only(Op::Put(put));
        keys.txn(put.clone()).await.unwrap();
        let replaced_at = keys.txn(put).await.unwrap().revision;
        let events = keys.events(replaced_at, &KeyRange::all()).await.unwrap().events;
        let history = PartitionHistory::new(keys);
        engine.script_reads([ReadFault::Corrupt]);
        assert_eq!(history.look_up(&events).await, None);
        engine.inject(FaultRates { read_unavailable: 1000, ..FaultRates::default() }, 1);
        assert!(matches!(history.look_up(&events).await, Some(HistoryError::Unavailable(_))));
    }
}
