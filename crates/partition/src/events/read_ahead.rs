//! Merging logs by revision, step by step.
//!
//! A step ends where the page of the busiest log does. The pages of quieter ones reach much further, and serve the next steps too: to
//! read every log for every step would be slower than they are written.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::ops::RangeInclusive;
use std::sync::Arc;

use layout::log::{PartitionId, Slot};
use model::{Change, ChangeKind, KeyRange, Revision};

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
    /// Of the slots, of which the keys of the changes are parts.
    pub(super) record_bytes: usize,
}

impl ChangesPage {
    /// What it takes in memory, about.
    pub(super) fn bytes(&self) -> usize {
        self.record_bytes + self.changes.capacity() * size_of::<Change>() + size_of_val(&*self.passed)
    }

    fn within(&self, revisions: RangeInclusive<Revision>) -> &[Change] {
        let first = self.changes.partition_point(|change| change.revision < *revisions.start());
        let end = self.changes.partition_point(|change| change.revision <= *revisions.end());
        self.changes.get(first..end).unwrap_or_default()
    }

    /// Whether half of it is left at least. One that is nearly used up would make the step short, and some page always is.
    pub(super) fn lasts_from(&self, from: Revision) -> bool {
        self.through.get() - from.get() >= from.get() - self.from.get()
    }
}

/// One page of each log, at most.
#[derive(Default)]
pub(crate) struct ReadAhead {
    pages: BTreeMap<PartitionId, Arc<ChangesPage>>,
    ends: BTreeMap<PartitionId, Revision>,
}

impl FromIterator<(PartitionId, Arc<ChangesPage>)> for ReadAhead {
    fn from_iter<I: IntoIterator<Item = (PartitionId, Arc<ChangesPage>)>>(pages: I) -> ReadAhead {
        ReadAhead { pages: pages.into_iter().collect(), ends: BTreeMap::new() }
    }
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
        self.pages.retain(|log, page| (page.complete || page.lasts_from(from)) && logs.remove(log));
        logs
    }

    pub(super) fn add(&mut self, log: PartitionId, page: Arc<ChangesPage>) {
        self.pages.insert(log, page);
    }

    pub(super) fn pages(&self) -> impl Iterator<Item = (PartitionId, &Arc<ChangesPage>)> {
        self.pages.iter().map(|(log, page)| (*log, page))
    }

    /// The changes in `range` from `from` on as far as all logs are known, and how far that is: through `end` where all are complete, or without
    /// one as far as the longest goes. But only until their keys and values hold `bytes_max`, and the rest of that revision.
    ///
    /// It costs what it answers: the pages of a thousand logs may have a million changes, and serve a hundred steps.
    pub(super) fn merged(
        &self,
        (from, end): (Revision, Option<Revision>),
        range: &KeyRange,
        bytes_max: usize,
    ) -> (Vec<Change>, Revision) {
        let pages = || self.pages.values();
        let known = pages().filter(|page| !page.complete).map(|page| page.through).chain(end).min();
        let through = known.or_else(|| pages().map(|page| page.through).max()).unwrap_or(Revision::NONE);
        let mut rests = Vec::from_iter(pages().map(|page| page.within(from..=through)));
        let first_of = |log, rest: &mut &[Change]| {
            let wanted = rest.iter().position(|change| range.contains(change.key.as_slice()))?;
            *rest = rest.get(wanted..)?;
            Some(Reverse((rest.first()?.revision, log)))
        };
        let mut next =
            BinaryHeap::from_iter(rests.iter_mut().enumerate().filter_map(|(log, rest)| first_of(log, rest)));
        let (mut changes, mut bytes) = (Vec::<Change>::new(), 0);
        while let Some(Reverse((revision, log))) = next.pop() {
            if bytes >= bytes_max && changes.last().is_some_and(|last| last.revision < revision) {
                return (changes, revision.previous());
            }
            let Some(rest) = rests.get_mut(log) else { continue };
            if let Some(change) = rest.split_off_first() {
                bytes += bytes_of(change);
                changes.push(change.clone());
            }
            next.extend(first_of(log, rest));
        }
        (changes, through.max(from.previous()))
    }

    /// Of each log the last slot that was passed before which everything is at or below `through`.
    pub(super) fn slots_behind(&self, through: Revision) -> impl Iterator<Item = (PartitionId, Slot)> {
        self.pages.iter().filter_map(move |(log, page)| {
            Some((*log, page.passed.iter().rfind(|(revision, _)| *revision <= through)?.1))
        })
    }
}

fn bytes_of(change: &Change) -> usize {
    let value_len = match change.kind {
        ChangeKind::Put(meta) => meta.value_len as usize,
        ChangeKind::Delete => 0,
    };
    change.key.as_slice().len() + value_len
}

#[cfg(test)]
mod tests {
    use model::Key;

    use super::*;

    /// Of deletions of one key of one byte, at these revisions.
    fn page(key: &'static str, revisions: &[i64], through: i64) -> Arc<ChangesPage> {
        let (key, through) = (Key::new(key).unwrap(), Revision::new(through));
        let change = |revision: &i64| Change {
            key: key.clone(),
            revision: Revision::new(*revision),
            previous: Revision::FIRST,
            kind: ChangeKind::Delete,
        };
        Arc::new(ChangesPage {
            changes: revisions.iter().map(change).collect(),
            from: Revision::FIRST,
            through,
            complete: false,
            passed: Vec::new(),
            record_bytes: 0,
        })
    }

    #[test]
    fn logs_are_merged_as_far_as_all_are_known_and_a_step_ends_between_two_revisions() {
        let mut ahead = ReadAhead::default();
        ahead.add(PartitionId(2), page("b", &[3, 4, 7], 8));
        ahead.add(PartitionId(1), page("a", &[2, 4, 4, 9], 9));
        let merged =
            |range, bytes_max| {
                let (changes, through) = ahead.merged((Revision::new(3), None), &range, bytes_max);
                (
                    Vec::from_iter(changes.iter().map(|change| {
                        format!("{}{}", change.key.as_slice().escape_ascii(), change.revision)
                    }))
                    .join(" "),
                    through.get(),
                )
            };
        assert_eq!(merged(KeyRange::all(), 100), ("b3 a4 a4 b4 b7".to_owned(), 8));
        assert_eq!(merged(KeyRange::all(), 2), ("b3 a4 a4 b4".to_owned(), 6));
        assert_eq!(merged(KeyRange::below("b"), 2), ("a4 a4".to_owned(), 8));
    }
}
