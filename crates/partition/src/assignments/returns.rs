//! Partitions that are given back in order at about the same time are taken over together (ADR 0052).
//!
//! An owner that stops gives all of its own back at once, and nobody writes them until the leader has them again.

use std::collections::BTreeMap;
use std::time::Duration;

use base::before;
use layout::log::{Epoch, PartitionId, Slot};
use model::Revision;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::open::{KnownEnds, Opening, Taken};

/// A group waits for the one before it, and grows meanwhile, but no longer than this: that one may be stuck, or TiKV far away.
const GATHER_TIME_MAX: Duration = Duration::from_millis(5);

/// A log whose owner has left nothing undone.
pub(super) struct Returned {
    pub(super) partition: PartitionId,
    /// All of its changes are in this slot or before.
    pub(super) end: Slot,
    /// At which it is to be taken over.
    pub(super) epoch: Epoch,
}

/// See the module.
#[derive(Default)]
pub(super) struct Returns {
    /// The next group, which has a partition once at most. The first one to come does the work for all.
    gathering: Mutex<Vec<(Returned, oneshot::Sender<Taken>)>>,
    /// Held by a group that is under way.
    turn: tokio::sync::Mutex<()>,
}

impl Returns {
    /// As [`Opening::take_over_known`], with whatever else is returned. History is `compacted` so far at least.
    ///
    /// Not cancel-safe: others may wait for this call.
    pub(super) async fn take_over(
        &self,
        opening: &Opening,
        log: Returned,
        compacted: Revision,
    ) -> Option<Taken> {
        let (tell, told) = oneshot::channel();
        let is_first = {
            let mut gathering = self.gathering.lock();
            gathering.push((log, tell));
            gathering.len() == 1
        };
        if is_first {
            self.take_over_group(opening, compacted).await;
        }
        told.await.ok()
    }

    async fn take_over_group(&self, opening: &Opening, compacted: Revision) {
        let clock = opening.world.clock.as_ref();
        let _turn = before(clock, clock.now() + GATHER_TIME_MAX, self.turn.lock()).await;
        let group = std::mem::take(&mut *self.gathering.lock());
        let slots = group.iter().map(|(log, _)| (log.partition, log.end)).collect();
        let epochs: BTreeMap<_, _> = group.iter().map(|(log, _)| (log.partition, log.epoch)).collect();
        // Only a later leader can have changed anything behind these ends, and that above all that was compacted here.
        let mut taken = opening.take_over_known(&KnownEnds { through: compacted, slots }, &epochs).await;
        for (log, tell) in group {
            if let Some(taken) = taken.remove(&log.partition) {
                let _ = tell.send(taken);
            }
        }
    }
}
