use std::collections::BTreeMap;
use std::ops::Range;

use layout::log::{PartitionId, Slot};
use model::Revision;
use parking_lot::Mutex;

/// Where so many steps through the logs have ended is remembered; it is forgotten all together when there are more.
const STEP_ENDS_MAX: usize = 1 << 14;

/// Where those go on who read the logs, by how far they have come: to look for a revision takes some twenty reads in each log.
#[derive(Debug, Default)]
pub(crate) struct StepEnds(Mutex<BTreeMap<(PartitionId, Revision), Slot>>);

impl StepEnds {
    /// In each of these logs, everything before the slot is at or below `through`.
    pub(super) fn note(&self, through: Revision, slots: impl Iterator<Item = (PartitionId, Slot)>) {
        let mut ends = self.0.lock();
        if ends.len() >= STEP_ENDS_MAX {
            ends.clear();
        }
        ends.extend(slots.map(|(log, slot)| ((log, through), slot)));
    }

    /// Where in this log the last step has ended of those that ended at one of these revisions. Not only at the very last of them: a
    /// server that follows is sent a little more before it has to read again.
    pub(super) fn last_within(&self, log: PartitionId, revisions: Range<Revision>) -> Option<Slot> {
        let ends = self.0.lock();
        let (&(of, revision), &slot) = ends.range(..(log, revisions.end)).next_back()?;
        (of == log && revision >= revisions.start).then_some(slot)
    }
}
