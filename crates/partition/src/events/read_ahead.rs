//! Merging logs by revision, step by step.
//!
//! A step ends where the page of the busiest log does. The pages of quieter ones reach much further, and serve the next steps too: to
//! read every log for every step would be slower than they are written.

use std::collections::{BTreeMap, BTreeSet};

use layout::log::{PartitionId, Slot};
use model::{Change, Revision};

/// Some of the changes that one log tells, in the order of their revisions.
pub(super) struct ChangesPage {
    pub(super) changes: Vec<Change>,
    /// Every change from this revision on is there,
    pub(super) from: Revision,
    /// and through this one.
    pub(super) through: Revision,
    /// There is nothing more.
    pub(super) complete: bool,
    /// The slots that were passed, in order, each with a revision that everything before it is at or below.
    pub(super) passed: Vec<(Revision, Slot)>,
}

impl ChangesPage {
    /// Whether half of it is left at least. One that is nearly used up would make the step short, and some page always is.
    fn lasts_from(&self, from: Revision) -> bool {
        self.complete || self.through.get() - from.get() >= from.get() - self.from.get()
    }
}

/// One page of each log, at most.
#[derive(Default)]
pub(crate) struct ReadAhead {
    pages: BTreeMap<PartitionId, ChangesPage>,
    ends: BTreeMap<PartitionId, Revision>,
}

impl ReadAhead {
    /// For who knows of logs that they have nothing wanted above these revisions: most of them need not be read then.
    pub(crate) fn ending_at(ends: BTreeMap<PartitionId, Revision>) -> ReadAhead {
        ReadAhead { pages: BTreeMap::new(), ends }
    }

    /// Keeps the pages of `logs` that serve a step from this revision on. Answers the others, which are to be added.
    pub(super) fn lacking(
        &mut self,
        mut logs: BTreeSet<PartitionId>,
        from: Revision,
    ) -> BTreeSet<PartitionId> {
        logs.retain(|log| self.ends.get(log).is_none_or(|end| *end >= from));
        self.pages.retain(|log, page| page.lasts_from(from) && logs.remove(log));
        logs
    }

    pub(super) fn add(&mut self, log: PartitionId, page: ChangesPage) {
        self.pages.insert(log, page);
    }

    /// The changes from `from` on as far as all logs are known, and how far that is: through `end` where all are complete, or without
    /// one as far as the longest goes.
    pub(super) fn merged(&self, from: Revision, end: Option<Revision>) -> (Vec<Change>, Revision) {
        let pages = || self.pages.values();
        let known = pages().filter(|page| !page.complete).map(|page| page.through).chain(end).min();
        let through = known.or_else(|| pages().map(|page| page.through).max()).unwrap_or(Revision::NONE);
        let of_step = |change: &&Change| (from..=through).contains(&change.revision);
        let mut changes: Vec<Change> =
            pages().flat_map(|page| &page.changes).filter(of_step).cloned().collect();
        changes.sort_by_key(|change| change.revision);
        (changes, through.max(from.previous()))
    }

    /// Of each log the last slot that was passed before which everything is at or below `through`.
    pub(super) fn slots_behind(&self, through: Revision) -> impl Iterator<Item = (PartitionId, Slot)> {
        self.pages.iter().filter_map(move |(log, page)| {
            Some((*log, page.passed.iter().rfind(|(revision, _)| *revision <= through)?.1))
        })
    }
}
