use std::collections::BTreeMap;

use engine::Snapshot;
use layout::KeySpace;
use layout::log::{LogRecord, PartitionId, Slot};
use parking_lot::Mutex;

use crate::error::ReadFailure;
use crate::records::{empty_log, newest_slot, newest_slot_from};

/// How far each log is known to have come, so that its end is not looked for over all of it: see [`newest_slot_from`].
#[derive(Debug, Default)]
pub(crate) struct LogEnds(Mutex<BTreeMap<PartitionId, Slot>>);

impl LogEnds {
    /// This slot has been committed.
    pub(crate) fn note(&self, log: PartitionId, slot: Slot) {
        let mut ends = self.0.lock();
        let end = ends.entry(log).or_insert(slot);
        *end = slot.max(*end);
    }

    /// The newest slot of a log in this snapshot, and what it holds.
    pub(super) async fn newest(
        &self,
        snapshot: &dyn Snapshot,
        space: &KeySpace,
        log: PartitionId,
    ) -> Result<(Slot, LogRecord), ReadFailure> {
        let known = self.0.lock().get(&log).copied().unwrap_or(Slot(0));
        let newest = match newest_slot_from(snapshot, space, (log, known)).await? {
            Some(newest) => newest,
            // The snapshot is older than what is known.
            None => newest_slot(snapshot, space, log).await?.ok_or_else(|| empty_log(log))?,
        };
        self.note(log, newest.0);
        Ok(newest)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use engine::{Engine, MemoryEngine};

    use super::*;
    use crate::open::tests::leader_on;

    #[tokio::test]
    async fn a_snapshot_from_before_the_known_end_has_an_end_of_its_own() {
        let (engine, space, log) = (Arc::new(MemoryEngine::new()), KeySpace::default(), PartitionId::FIRST);
        let _store = leader_on(engine.clone(), None).await;
        let (snapshot, ends) = (engine.snapshot().await.unwrap(), LogEnds::default());
        let end = ends.newest(snapshot.as_ref(), &space, log).await.unwrap();
        ends.note(log, end.0.next());
        assert_eq!(ends.newest(snapshot.as_ref(), &space, log).await.unwrap(), end);
    }
}
