use std::ops::Range;

use model::{Change, KeyRange, RangeEnd, Revision};

use super::entries::Entries;
use super::entry::{Entry, Replaced};
use super::heads::{Heads, Sorted};
use super::tags::Tagged;

/// A block splits in halves when it grows beyond this. An insertion moves half of its heads on average
/// (3 KiB), and a count may look at each key of the blocks at its ends: both stay within microseconds.
const ENTRIES_MAX: usize = 512;
/// How full blocks are when an index is loaded: with room, so that the first writes do not split all of them.
pub(super) const ENTRIES_LOADED: usize = 448;
/// A block with no more entries than this looks for a neighbour to join.
pub(super) const ENTRIES_SMALL: usize = 64;
/// What two joined blocks may have together, well below the size at which they would split again.
pub(super) const ENTRIES_MERGED_MAX: usize = 320;

/// A run of neighbouring keys.
#[derive(Debug, Default)]
pub(super) struct Block {
    entries: Entries,
    heads: Heads<2>,
    /// How many of them exist in the newest state.
    live: usize,
    /// At or above the revision of every version in the block.
    newest: Revision,
}

impl Block {
    /// A block of entries with their tags, in order.
    pub(super) fn of(sorted: impl Iterator<Item = (Entry, u16)>) -> Block {
        let entries = Entries::from_sorted(sorted);
        let mut heads = Heads::default();
        heads.remake(&entries);
        let live = entries.unordered().iter().filter(|entry| entry.newest().is_some()).count();
        let newest = entries.unordered().iter().map(Entry::newest_revision).max().unwrap_or_default();
        Block { entries, heads, live, newest }
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn live(&self) -> usize {
        self.live
    }

    pub(super) fn newest(&self) -> Revision {
        self.newest
    }

    pub(super) fn first_key(&self) -> &[u8] {
        self.entries.key(0)
    }

    pub(super) fn entries_from(&self, key: &[u8]) -> impl Iterator<Item = &Entry> + Clone {
        let (Ok(at) | Err(at)) = self.heads.find(key, &self.entries);
        self.entries.ascending(at)
    }

    pub(super) fn get(&self, key: Tagged<'_>) -> Option<&Entry> {
        self.entries.get(key)
    }

    /// Where the entries of `range` stand in their order. Only keys near its ends are looked at.
    fn places_of(&self, range: &KeyRange) -> Range<usize> {
        let start = self.heads.find(range.start(), &self.entries);
        let (Ok(from) | Err(from)) = start;
        let (Ok(to) | Err(to)) = match range.end() {
            RangeEnd::Single => start.map(|at| at + 1),
            RangeEnd::Before(end) => self.heads.find(end, &self.entries),
            RangeEnd::Unbounded => Err(self.entries.len()),
        };
        from..to
    }

    /// Whether [`Block::count`] need not look at each key.
    pub(super) fn knows_count(&self, revision: Revision) -> bool {
        self.newest <= revision
    }

    /// How many keys of the block exist as of `revision`.
    pub(super) fn count(&self, revision: Revision) -> usize {
        if self.knows_count(revision) {
            return self.live;
        }
        self.entries.unordered().iter().filter(|entry| entry.at(revision).is_some()).count()
    }

    /// As [`Block::count`], of the keys of `range`.
    pub(super) fn count_in(&self, range: &KeyRange, revision: Revision) -> usize {
        match self.places_of(range).len() {
            inside if inside == self.len() => self.count(revision),
            // None of its entries is a deletion.
            inside if self.knows_count(revision) && self.live == self.len() => inside,
            _ => self.keys_in(range, revision).count(),
        }
    }

    /// The keys of `range` in the block that exist as of `revision`.
    pub(super) fn keys_in(&self, range: &KeyRange, revision: Revision) -> impl Iterator<Item = &[u8]> {
        let places = self.places_of(range);
        let inside = self.entries.ascending(places.start).take(places.len());
        inside.filter(move |entry| entry.at(revision).is_some()).map(|entry| &*entry.key)
    }

    /// Puts a change `into` the entry of its key, which says what it replaced there: `None` where that has stayed as it was.
    pub(super) fn apply(
        &mut self,
        change: &Change,
        tag: u16,
        into: fn(&mut Entry, &Change) -> Option<Replaced>,
    ) -> Option<Replaced> {
        self.newest = self.newest.max(change.revision);
        let key = change.key.as_slice();
        let (replaced, was_live, is_live) = match self.entries.get_mut(Tagged { key, tag }) {
            Some((_, entry)) => {
                let was_live = entry.newest().is_some();
                (into(entry, change)?, was_live, entry.newest().is_some())
            }
            None => {
                let (Ok(at) | Err(at)) = self.heads.find(key, &self.entries);
                let entry = Entry::created_by(change);
                let is_live = entry.newest().is_some();
                self.entries.insert(at, entry, tag);
                self.heads.inserted(at, &self.entries);
                (Replaced::default(), false, is_live)
            }
        };
        self.live = self.live + usize::from(is_live) - usize::from(was_live);
        Some(replaced)
    }

    pub(super) fn revert(&mut self, key: Tagged<'_>, revision: Revision) {
        self.change_entry(key, |entry| entry.revert(revision));
    }

    pub(super) fn forget(&mut self, key: Tagged<'_>, revision: Revision) {
        self.change_entry(key, |entry| entry.forget(revision));
    }

    fn change_entry(&mut self, key: Tagged<'_>, change: impl FnOnce(&mut Entry) -> bool) {
        let Some((cell, entry)) = self.entries.get_mut(key) else { return };
        let was_live = entry.newest().is_some();
        let stays = change(entry);
        let is_live = stays && entry.newest().is_some();
        if !stays {
            self.heads.removed(self.entries.remove(cell));
        }
        self.live = self.live + usize::from(is_live) - usize::from(was_live);
    }

    /// Splits off the upper half when the block has become large.
    pub(super) fn split_if_large(&mut self) -> Option<Block> {
        if self.entries.len() <= ENTRIES_MAX {
            return None;
        }
        let middle = self.entries.len() / 2;
        let mut sorted = std::mem::take(&mut self.entries).into_sorted();
        *self = Block::of(sorted.by_ref().take(middle));
        Some(Block::of(sorted))
    }

    /// Takes over the entries of the block behind this one.
    pub(super) fn append(&mut self, behind: Block) {
        *self =
            Block::of(std::mem::take(&mut self.entries).into_sorted().chain(behind.entries.into_sorted()));
    }
}
