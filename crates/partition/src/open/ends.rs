//! Finding that logs end where they are expected to, with reads of single keys (ADR 0051).
//!
//! A scan for the end of a log is a request of its own, and nobody can write while a new leader looks at all logs, twice. A slot whose next
//! one is empty is the newest, unless that next one was trimmed; and only what lies below the compacted revision is.

use std::collections::BTreeMap;

use base::{PlantedBug, is_planted};
use engine::Snapshot;
use futures_util::future::join_all;
use layout::log::{LogRecord, PartitionId, Slot};
use model::Revision;
use tracing::debug;

use super::Opening;
use crate::error::ReadFailure;

/// Two slots of so many logs are one read, of four at most that go side by side. As a rule the second slot is empty.
const ENDS_PER_READ_MAX: usize = 256;

/// How far logs have come at least. It stays true, however old it is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KnownEnds {
    /// No later slot of these logs has a change at or below this revision.
    pub through: Revision,
    /// Logs of user keys; any may be missing.
    pub slots: BTreeMap<PartitionId, Slot>,
}

/// The newest slots of logs, and what they hold.
pub(super) type Ends = BTreeMap<PartitionId, (Slot, LogRecord)>;

impl Opening {
    /// Those of the `known` slots that are the newest of their logs, at some moment after the call. Of the others only a scan tells, which
    /// also says what is wrong where they cannot be read.
    pub(super) async fn confirm_ends(&self, known: &KnownEnds) -> Ends {
        if known.slots.is_empty() {
            return Ends::new();
        }
        let not_confirmed = |error: &ReadFailure| debug!(%error, "the ends of some logs are not confirmed");
        let Ok(snapshot) = self.snapshot().await.inspect_err(not_confirmed) else { return Ends::new() };
        let logs = Vec::from_iter(known.slots.iter().map(|(&log, &slot)| (log, slot)));
        let reads =
            logs.chunks(ENDS_PER_READ_MAX).map(|logs| self.read_ends(snapshot.as_ref(), logs, known.through));
        join_all(reads).await.into_iter().flat_map(|ends| ends.inspect_err(not_confirmed)).flatten().collect()
    }

    async fn read_ends(
        &self,
        snapshot: &dyn Snapshot,
        logs: &[(PartitionId, Slot)],
        through: Revision,
    ) -> Result<Ends, ReadFailure> {
        let (space, mut ends) = (&self.settings.space, Ends::new());
        let slots = logs.iter().flat_map(|&(log, slot)| [slot, slot.next()].map(|at| space.log_key(log, at)));
        let mut records = snapshot.get_many(&Vec::from_iter(slots.chain([space.compacted_key()]))).await?;
        let compacted = records.pop().flatten().map(|record| space.decode_compacted(&record)).transpose()?;
        if compacted > Some(through) && !is_planted(PlantedBug::TrimmedTakenForEnd) {
            return Ok(ends);
        }
        for (&(log, slot), records) in logs.iter().zip(records.chunks(2)) {
            if let [Some(record), None] = records {
                ends.insert(log, (slot, space.decode_log(&space.log_key(log, slot), record)?));
            }
        }
        Ok(ends)
    }
}
