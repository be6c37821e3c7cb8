//! What changes at the compacted revision itself have replaced. [`crate::reclaim`] keeps it for watchers that were there before;
//! it goes when somebody asks for all the space that there is. Else a store that is full could stay so: to compact further takes
//! a newer revision, and that takes a write.

use engine::{Batch, CommitError, Scan, Write};
use layout::log::{Body, PartitionId};
use model::Revision;
use tracing::warn;

use crate::error::ReadFailure;
use crate::reclaim::{DELETES_PER_BATCH_MAX, LOG_BYTES_PER_STEP_MAX, SLOTS_PER_STEP_MAX, reclaiming_batch};
use crate::records::reclaimed_of;
use crate::state::Shared;

impl Shared {
    /// Deletes every version in the partition that was replaced at or below `compacted`, a revision that is compacted, unless a reader
    /// holds an older state. A deletion's tombstone stays, so no key comes back to life.
    pub(crate) async fn free_replaced(
        &self,
        partition: PartitionId,
        compacted: Revision,
    ) -> Result<(), ReadFailure> {
        if let Some(pinned) = self.pins.lowest().filter(|pinned| *pinned < compacted) {
            warn!(
                partition = partition.0,
                revision = pinned.get(),
                "a snapshot or a list still reads a compacted revision: defragment again for the space that it holds"
            );
            return Ok(());
        }
        let snapshot = self.engine.snapshot().await?;
        let reclaimed = reclaimed_of(snapshot.as_ref(), &self.space, partition).await?;
        let span = self.space.log_span(partition, reclaimed.changes_through.next());
        let mut pages = Scan::forward(span, SLOTS_PER_STEP_MAX, LOG_BYTES_PER_STEP_MAX).pages();
        while let Some(page) = pages.next(snapshot.as_ref()).await? {
            // Of the whole page together: on TiKV a commit for each slot would take minutes.
            let mut deletes = Vec::new();
            for (key, value) in page {
                let Body::Changes(changes) = self.space.decode_log(&key, &value)?.body else { continue };
                if changes.first().is_some_and(|first| first.revision > compacted) {
                    return self.delete_all(deletes).await;
                }
                let replaced = changes
                    .iter()
                    .filter(|change| change.revision <= compacted && !change.previous.is_none());
                let objects =
                    replaced.map(|change| self.space.object_key(change.key.as_slice(), change.previous));
                deletes.extend(objects.map(Write::Delete));
            }
            self.delete_all(deletes).await?;
        }
        Ok(())
    }

    async fn delete_all(&self, mut deletes: Vec<Write>) -> Result<(), ReadFailure> {
        while !deletes.is_empty() {
            let rest = deletes.split_off(deletes.len().min(DELETES_PER_BATCH_MAX));
            let batch = Batch { writes: std::mem::replace(&mut deletes, rest), ..reclaiming_batch() };
            match self.engine.commit(batch).await {
                Ok(()) => {}
                Err(CommitError::Closed(reason)) => return Err(ReadFailure::Closed(reason)),
                // Whether it happened or not, it can be done again.
                Err(error) => return Err(ReadFailure::Unavailable(error.to_string())),
            }
        }
        Ok(())
    }
}
