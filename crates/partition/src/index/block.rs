use std::ops::Range;

use model::{Change, KeyMeta, KeyRange, RangeEnd, Revision};

use super::entries::Entries;
use super::entry::Entry;
use super::tags::Tagged;
use super::versions::{Replaced, Versions};

/// A block splits in halves when it grows beyond this. An insertion moves half of its keys on average
/// (8 KiB of Kubernetes'), and a count may look at each entry of the blocks at its ends: both stay within microseconds.
const ENTRIES_MAX: usize = 512;
/// And when its keys, written out, have more than this, unless it has only one: long keys make no insertion slow.
const KEY_BYTES_MAX: usize = 128 << 10;
/// How full blocks are when an index is loaded: with room, so that the first writes do not split all of them.
const ENTRIES_LOADED: usize = 448;
/// A block with no more entries than this looks for a neighbour to join.
pub(super) const ENTRIES_SMALL: usize = 64;
/// What two joined blocks may have together, well below the size at which they would split again.
const ENTRIES_MERGED_MAX: usize = 320;

/// A run of neighbouring keys.
#[derive(Debug, Default)]
pub(super) struct Block {
    entries: Entries,
    /// How many of them exist in the newest state.
    live: usize,
    /// At or above the revision of every version in the block.
    newest: Revision,
}

impl Block {
    fn with_capacity(len: usize) -> Block {
        Block { entries: Entries::with_capacity(len), ..Block::default() }
    }

    /// An empty one that an index is loaded into.
    pub(super) fn to_load() -> Block {
        Block::with_capacity(ENTRIES_LOADED)
    }

    /// Whether one that is being loaded is too full for this key.
    pub(super) fn is_loaded_before(&self, key: &[u8]) -> bool {
        self.len() >= ENTRIES_LOADED || self.key_bytes() + key.len() > KEY_BYTES_MAX
    }

    /// Adds a key that lies behind all others.
    pub(super) fn push(&mut self, key: Tagged<'_>, entry: Entry) {
        self.live += usize::from(entry.is_live());
        self.newest = self.newest.max(entry.newest_revision());
        self.entries.insert(self.len(), key, entry);
    }

    pub(super) fn shrink_to_fit(&mut self) {
        self.entries.shrink_to_fit();
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    fn key_bytes(&self) -> usize {
        self.entries.keys().whole_bytes()
    }

    pub(super) fn live(&self) -> usize {
        self.live
    }

    pub(super) fn newest(&self) -> Revision {
        self.newest
    }

    /// The key at this place, written into `room`.
    pub(super) fn key<'a>(&self, at: usize, room: &'a mut Vec<u8>) -> &'a [u8] {
        self.entries.keys().get(at, room)
    }

    pub(super) fn first_key(&self) -> Box<[u8]> {
        self.key(0, &mut Vec::new()).into()
    }

    pub(super) fn get(&self, key: Tagged<'_>) -> Option<&Entry> {
        self.entries.get(key)
    }

    /// Where the entries of `range` stand in their order. Only keys near its ends are looked at.
    fn places_of(&self, range: &KeyRange) -> Range<usize> {
        let keys = self.entries.keys();
        let start = keys.find(range.start());
        let (Ok(from) | Err(from)) = start;
        let (Ok(to) | Err(to)) = match range.end() {
            RangeEnd::Single => start.map(|at| at + 1),
            RangeEnd::Before(end) => keys.find(end),
            RangeEnd::Unbounded => Err(self.len()),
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
        self.entries.unordered().iter().filter(|entry| entry.exists_at(revision)).count()
    }

    /// As [`Block::count`], of the keys of `range`.
    pub(super) fn count_in(&self, range: &KeyRange, revision: Revision) -> usize {
        match self.places_of(range).len() {
            inside if inside == self.len() => self.count(revision),
            // None of its entries is a deletion.
            inside if self.knows_count(revision) && self.live == self.len() => inside,
            _ => self.versions_in(range, revision).count(),
        }
    }

    /// The keys of `range` in the block that exist as of `revision`: the place of each, and its version then.
    pub(super) fn versions_in(
        &self,
        range: &KeyRange,
        revision: Revision,
    ) -> impl Iterator<Item = (usize, KeyMeta)> {
        self.entries.at(self.places_of(range)).filter_map(move |(at, entry)| Some((at, entry.at(revision)?)))
    }

    /// Puts a change `into` the entry of its key, which says what it replaced there: `None` where that has stayed as it was.
    pub(super) fn apply(
        &mut self,
        change: &Change,
        tag: u16,
        into: fn(&mut Versions, &Change) -> Option<Replaced>,
    ) -> Option<Replaced> {
        self.newest = self.newest.max(change.revision);
        let key = Tagged { key: change.key.as_slice(), tag };
        let (replaced, was_live, is_live) = match self.entries.get_mut(key) {
            Some((_, entry)) => {
                let was_live = entry.is_live();
                (entry.change(|versions| into(versions, change))?, was_live, entry.is_live())
            }
            None => {
                let (Ok(at) | Err(at)) = self.entries.keys().find(key.key);
                let entry = Entry::created_by(change);
                let is_live = entry.is_live();
                self.entries.insert(at, key, entry);
                (Replaced::default(), false, is_live)
            }
        };
        self.live = self.live + usize::from(is_live) - usize::from(was_live);
        Some(replaced)
    }

    pub(super) fn revert(&mut self, key: Tagged<'_>, revision: Revision) {
        self.change_entry(key, |versions| versions.revert(revision));
    }

    pub(super) fn forget(&mut self, key: Tagged<'_>, revision: Revision) {
        self.change_entry(key, |versions| versions.forget(revision));
    }

    fn change_entry(&mut self, key: Tagged<'_>, change: impl FnOnce(&mut Versions) -> bool) {
        let Some((at, entry)) = self.entries.get_mut(key) else { return };
        let was_live = entry.is_live();
        let stays = entry.change(change);
        let is_live = stays && entry.is_live();
        if !stays {
            self.entries.remove(at);
        }
        self.live = self.live + usize::from(is_live) - usize::from(was_live);
    }

    pub(super) fn is_large(&self) -> bool {
        self.len() > ENTRIES_MAX || (self.key_bytes() > KEY_BYTES_MAX && self.len() > 1)
    }

    /// Splits off the upper half.
    pub(super) fn split(&mut self) -> Block {
        let middle = self.len() / 2;
        let mut upper = Block::with_capacity(self.len() - middle);
        std::mem::replace(self, Block::with_capacity(middle)).entries.take_each(|key, entry| {
            if self.len() < middle { self.push(key, entry) } else { upper.push(key, entry) }
        });
        upper
    }

    /// Whether the two can be one, with room to spare.
    pub(super) fn fits_with(&self, other: &Block) -> bool {
        self.len() + other.len() <= ENTRIES_MERGED_MAX
            && self.key_bytes() + other.key_bytes() <= KEY_BYTES_MAX / 2
    }

    /// Takes over the entries of the block behind this one.
    pub(super) fn append(&mut self, behind: Block) {
        let lower = std::mem::replace(self, Block::with_capacity(self.len() + behind.len()));
        for block in [lower, behind] {
            block.entries.take_each(|key, entry| self.push(key, entry));
        }
    }
}
