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
    use std::assert_matches;

    use base::{ManualClock, SeededRandom, Shutdown, Supervisor};
    use engine::MemoryEngine;
    use engine::fault::{FaultEngine, FaultRates, ReadFault};
    use futures_util::future::join_all;
    use layout::KeySpace;
    use model::{Key, LeaseId, Op, PutLease, PutOp, PutValue, Txn};
    use partition::{Settings, Store, World};
    use watch::{Filter, Request, Session, Update};

    use super::*;

    /// A store without a cache, whose time stands still.
    async fn store(history_bytes_max: usize) -> (Arc<FaultEngine>, UserKeys) {
        let engine = Arc::new(FaultEngine::new(Arc::new(MemoryEngine::new())));
        let world = World {
            engine: engine.clone(),
            clock: Arc::new(ManualClock::default()),
            random: Arc::new(SeededRandom::new(1)),
            supervisor: Supervisor::new(Shutdown::new()),
        };
        let settings =
            Settings { cache_bytes_max: 0, history_bytes_max, ..Settings::new(KeySpace::new("").unwrap()) };
        (engine, Store::open(world, settings).await.unwrap().keys)
    }

    async fn put(keys: &UserKeys) -> Revision {
        let put = PutOp {
            key: Key::new("a").unwrap(),
            value: PutValue::Set("v".into()),
            lease: PutLease::Set(LeaseId::NONE),
            return_previous: false,
        };
        keys.txn(Txn::only(Op::Put(put))).await.unwrap().revision
    }

    #[tokio::test]
    async fn who_looks_up_several_events_is_told_what_is_not_about_one_of_them() {
        let (engine, keys) = store(1 << 20).await;
        put(&keys).await;
        let events = keys.events(put(&keys).await, &KeyRange::all()).await.unwrap().events;
        let history = PartitionHistory::new(keys);
        engine.script_reads([ReadFault::Corrupt]);
        assert_eq!(history.look_up(&events).await, None);
        engine.inject(FaultRates { read_unavailable: 1000, ..FaultRates::default() }, 1);
        assert_matches!(history.look_up(&events).await, Some(HistoryError::Unavailable(_)));
    }

    #[tokio::test]
    async fn a_hundred_streams_ask_the_engine_as_often_as_one_for_the_values_before() {
        assert_eq!(reads(100, false).await, reads(1, false).await);
    }

    #[tokio::test]
    async fn a_hundred_streams_ask_the_engine_as_often_as_one_for_events_that_memory_no_longer_holds() {
        assert_eq!(reads(100, true).await, reads(1, true).await);
    }

    /// Those of the engine for so many streams that are told of twenty updates, as they happen or `from_the_log`.
    async fn reads(streams: usize, from_the_log: bool) -> u64 {
        let (engine, keys) = store(if from_the_log { 0 } else { 1 << 20 }).await;
        let first = put(&keys).await.next();
        let (hub, history) = (hub_of(&keys), Arc::new(PartitionHistory::new(keys.clone())));
        let mut sessions = Vec::from_iter((0..streams).map(|_| Session::new(hub.clone(), history.clone())));
        let request = Request {
            range: KeyRange::all(),
            start: from_the_log.then_some(first),
            id: None,
            filter: Filter::default(),
            previous: true,
            progress: false,
        };
        let mut watch =
            || sessions.iter_mut().for_each(|session| _ = session.watch(request.clone()).unwrap());
        if !from_the_log {
            watch();
        }
        for _ in 0..20 {
            put(&keys).await;
        }
        if from_the_log {
            watch();
        }
        // Each read lets all others run, and is counted.
        engine.inject(FaultRates { delayed: 1000, ..FaultRates::default() }, 1);
        for update in join_all(sessions.iter_mut().map(Session::next)).await {
            let Ok(Update::Events { events, .. }) = update else { panic!("{update:?}") };
            assert_eq!(events.iter().filter(|(_, previous)| previous.is_some()).count(), 20);
        }
        engine.counts().delayed
    }
}
