//! What a partition knows of its keys without reading a value: the newest version of each, and beside it the
//! recent ones that it replaced, so that a read at a recent revision needs no engine either.
//!
//! Worked example. Revisions 2, 5 and 7 put, deleted and put key `a` again. The entry of `a` then has the version
//! of 7 as its newest and the tombstone of 5 and the version of 2 as its older ones. A read at 6 finds the newest
//! that is not above 6, the tombstone: no key. When the change of 5 is forgotten, the version of 2 and the
//! tombstone go (nobody can ask for a revision below 5 any more); the version of 7 stays. Had 7 not happened, the
//! entry would go with the tombstone.
//!
//! The owner's sequencer applies a batch before it is durable and takes it back if it fails. Readers never notice:
//! they read at a published revision, and a pending version lies above every published one.

mod block;
mod bounds;
mod entries;
mod entry;
mod groups;
mod keys;
mod tags;
mod versions;

use std::ops::ControlFlow;

use bytes::Bytes;
use model::{Change, ChangeKind, Key, KeyMeta, KeyRange, RangeEnd, Revision};

use block::Block;
use bounds::Bounds;
use entry::Entry;
use foldhash::fast::RandomState;
use groups::Groups;
use tags::Tagged;
pub(crate) use versions::Replaced;
use versions::Versions;

/// Keys of one partition in order, each with its newest version and its recent older ones.
///
/// A sorted list of sorted blocks: a look-up is a binary search for the block and one of the key's hash there, a count adds up
/// whole blocks and groups of them, and an insertion moves the keys behind it in one block.
#[derive(Debug, Default)]
pub(crate) struct Index {
    blocks: Vec<Block>,
    bounds: Bounds,
    groups: Groups,
    hasher: RandomState,
    live: usize,
}

impl Index {
    /// Builds an index from live keys in ascending order.
    pub(crate) fn loader() -> Loader {
        Loader { index: Index::default(), next: Block::to_load() }
    }

    /// The number of keys that exist in the newest state.
    pub(crate) fn len(&self) -> usize {
        self.live
    }

    /// The newest version of `key`, pending ones included, unless the key is deleted.
    pub(crate) fn newest(&self, key: &[u8]) -> Option<KeyMeta> {
        self.entry(key).and_then(Entry::newest)
    }

    /// The version of `key` as of `revision`.
    #[cfg(test)]
    pub(crate) fn at(&self, key: &[u8], revision: Revision) -> Option<KeyMeta> {
        self.entry(key).and_then(|entry| entry.at(revision))
    }

    /// How many keys of `range` exist as of `revision`.
    pub(crate) fn count(&self, range: &KeyRange, revision: Revision) -> usize {
        self.count_some(range, revision, usize::MAX).0
    }

    /// As [`Index::count`], of so much of `range` as takes about as long as to look at `keys_max` keys; and the rest of it.
    pub(crate) fn count_some(
        &self,
        range: &KeyRange,
        revision: Revision,
        keys_max: usize,
    ) -> (usize, Option<KeyRange>) {
        if range.is_single() {
            let found = self.entry(range.start()).and_then(|entry| entry.at(revision));
            return (usize::from(found.is_some()), None);
        }
        let (first, last) = self.ends_of(range);
        let (mut all, mut looked_at, mut at) = (0, 0, first);
        while let Some(block) = self.blocks.get(at).filter(|_| at <= last) {
            if looked_at > keys_max
                && let Ok(first) = Key::new(block.first_key())
            {
                return (all, range.starting_at(&first));
            }
            // Of those between the ends no key is looked at: each would have to be fetched from memory.
            let (count, blocks) = match first < at && at < last {
                true => self.groups.count(at..last, revision).unwrap_or_else(|| (block.count(revision), 1)),
                false => (block.count_in(range, revision), 1),
            };
            looked_at += if block.knows_count(revision) { 1 } else { block.len() };
            (all, at) = (all + count, at + blocks);
        }
        (all, None)
    }

    /// The first block that may have keys of `range`, and the last one; a place behind all where it has no end.
    fn ends_of(&self, range: &KeyRange) -> (usize, usize) {
        let first = self.block_of(range.start());
        match range.end() {
            RangeEnd::Single => (first, first),
            RangeEnd::Before(end) => (first, self.block_of(end)),
            RangeEnd::Unbounded => (first, self.blocks.len()),
        }
    }

    /// At most `count_max` keys of `range` as of `revision`, from its first one on, with equally many between any two.
    pub(crate) fn sample(&self, range: &KeyRange, revision: Revision, count_max: usize) -> Vec<Bytes> {
        let step = self.count(range, revision).div_ceil(count_max.max(1)).max(1);
        let (mut sample, mut below, mut room) = (Vec::new(), 0, Vec::new());
        let (first, last) = self.ends_of(range);
        for (at, block) in (first..=last).zip(self.blocks.iter().skip(first)) {
            let is_whole = first < at && at < last;
            let count = if is_whole { block.count(revision) } else { block.count_in(range, revision) };
            let skipped = sample.len() * step - below;
            if skipped < count {
                let taken = block.versions_in(range, revision).skip(skipped).step_by(step);
                sample.extend(taken.map(|(at, _)| Bytes::copy_from_slice(block.key(at, &mut room))));
            }
            below += count;
        }
        sample
    }

    /// Shows the keys of `range` that exist as of `revision` to `visit`, in order, until it breaks.
    ///
    /// Returns how many steps more it may have taken for keys that are deleted in the newest state.
    pub(crate) fn visit(
        &self,
        range: &KeyRange,
        revision: Revision,
        mut visit: impl FnMut(&[u8], KeyMeta) -> ControlFlow<()>,
    ) -> usize {
        if range.is_single() {
            let found = self.entry(range.start()).and_then(|entry| entry.at(revision));
            let _ = found.map(|meta| visit(range.start(), meta));
            return 0;
        }
        let ((first, last), mut room, mut passed) = (self.ends_of(range), Vec::new(), 0);
        for block in self.blocks.iter().take(last + 1).skip(first) {
            if block.live() == 0 && block.knows_count(revision) {
                passed += 1;
                continue;
            }
            passed += block.len() - block.live();
            for (at, meta) in block.versions_in(range, revision) {
                if visit(block.key(at, &mut room), meta).is_break() {
                    return passed;
                }
            }
        }
        passed
    }

    /// Applies a change, whose revision must be above all others of its key. Returns what it replaced.
    pub(crate) fn apply(&mut self, change: &Change) -> Replaced {
        let replaced = self.put(change, Versions::apply);
        replaced.expect("changes of a key come in the order of revisions")
    }

    /// Applies a change that another process has made, unless it is known: then there is nothing that it replaced.
    ///
    /// It may lie below what is pending here. An owner that was asleep finds out last that its partition has another one, who
    /// may have been given lower revisions than it holds; what it has begun is taken back, and this stays.
    pub(crate) fn take_in(&mut self, change: &Change) -> Option<Replaced> {
        self.put(change, Versions::take_in)
    }

    fn put(
        &mut self,
        change: &Change,
        into: fn(&mut Versions, &Change) -> Option<Replaced>,
    ) -> Option<Replaced> {
        if self.blocks.is_empty() {
            self.blocks.push(Block::default());
        }
        let at = self.block_of(change.key.as_slice());
        let block = self.blocks.get_mut(at)?;
        let live_before = block.live();
        let replaced = block.apply(change, Tagged::new(change.key.as_slice(), &self.hasher).tag, into);
        self.live = self.live + block.live() - live_before;
        self.groups.changed(at, block, live_before);
        self.split_if_large(at);
        replaced
    }

    fn split_if_large(&mut self, at: usize) {
        let Some(block) = self.blocks.get_mut(at).filter(|block| block.is_large()) else { return };
        let upper = block.split();
        self.bounds.split(at, upper.first_key());
        self.blocks.insert(at + 1, upper);
        self.groups.remake_from(at, &self.blocks);
        // The half with a long key may be large still.
        self.split_if_large(at + 1);
        self.split_if_large(at);
    }

    /// Takes back a change that did not become durable; it must be the newest of its key.
    pub(crate) fn revert(&mut self, change: &Change) {
        self.edit(change.key.as_slice(), |block, key| block.revert(key, change.revision));
    }

    /// Drops what nobody can ask for once every revision before `change` is out of reach: the versions that it
    /// replaced, and its tombstone.
    pub(crate) fn forget(&mut self, change: &Change) {
        if Index::keeps_for(change) {
            self.forget_below(change.key.as_slice(), change.revision);
        }
    }

    /// Whether there is anything to forget. Not where the change created its key: a tombstone below it goes with the deletion's own change.
    pub(crate) fn keeps_for(change: &Change) -> bool {
        !change.previous.is_none() || change.kind == ChangeKind::Delete
    }

    /// As [`Index::forget`], of the change of `key` at `revision`.
    pub(crate) fn forget_below(&mut self, key: &[u8], revision: Revision) {
        self.edit(key, |block, key| block.forget(key, revision));
    }

    fn edit(&mut self, key: &[u8], edit: impl FnOnce(&mut Block, Tagged<'_>)) {
        let at = self.block_of(key);
        let Some(block) = self.blocks.get_mut(at) else { return };
        let live_before = block.live();
        edit(block, Tagged::new(key, &self.hasher));
        self.live = self.live + block.live() - live_before;
        self.groups.changed(at, block, live_before);
        let blocks_before = self.blocks.len();
        self.merge_if_small(at);
        if self.blocks.len() < blocks_before {
            // It may have gone into the one before it.
            self.groups.remake_from(at.saturating_sub(1), &self.blocks);
        }
    }

    /// Puts a block that has become small into its neighbour, so that deletions leave no trail of tiny blocks.
    fn merge_if_small(&mut self, at: usize) {
        let Some(block) = self.blocks.get(at) else { return };
        if block.len() == 0 {
            self.blocks.remove(at);
            if !self.blocks.is_empty() {
                // The block before takes over its keys; of the first one, the one behind.
                self.bounds.joined(at.max(1));
            }
            return;
        }
        let fits = |other: Option<&Block>| other.is_some_and(|other| other.fits_with(block));
        if block.len() > block::ENTRIES_SMALL {
            return;
        }
        let lower = if fits(self.blocks.get(at + 1)) {
            at
        } else if at > 0 && fits(self.blocks.get(at - 1)) {
            at - 1
        } else {
            return;
        };
        let upper = self.blocks.remove(lower + 1);
        self.bounds.joined(lower + 1);
        if let Some(block) = self.blocks.get_mut(lower) {
            block.append(upper);
        }
    }

    fn entry(&self, key: &[u8]) -> Option<&Entry> {
        self.blocks.get(self.block_of(key))?.get(Tagged::new(key, &self.hasher))
    }

    /// Where the block that holds `key`, or would, is.
    fn block_of(&self, key: &[u8]) -> usize {
        self.bounds.block_of(key)
    }
}

/// An index that is being built.
pub(crate) struct Loader {
    index: Index,
    /// The block that is being filled.
    next: Block,
}

impl Loader {
    /// Adds a key that lies behind all that were added before.
    pub(crate) fn add(&mut self, key: &Key, meta: KeyMeta) {
        if self.next.is_loaded_before(key.as_slice()) {
            self.end_block();
        }
        self.next.push(Tagged::new(key.as_slice(), &self.index.hasher), Entry::new(meta));
        self.index.live += 1;
    }

    /// One for keys that lie behind all of this one, and are added at the same time.
    pub(crate) fn for_later_keys(&self) -> Loader {
        Loader { index: Index { hasher: self.index.hasher.clone(), ..Index::default() }, ..Index::loader() }
    }

    /// Adds the keys of one that [`Loader::for_later_keys`] has made.
    pub(crate) fn append(&mut self, later: Loader) {
        self.end_block();
        self.index.blocks.extend(later.index.blocks);
        self.index.live += later.index.live;
        self.next = later.next;
    }

    fn end_block(&mut self) {
        if self.next.len() > 0 {
            self.next.shrink_to_fit();
            self.index.blocks.push(std::mem::replace(&mut self.next, Block::to_load()));
        }
    }

    pub(crate) fn finish(mut self) -> Index {
        self.end_block();
        self.index.bounds = Bounds::new(self.index.blocks.iter().skip(1).map(Block::first_key).collect());
        self.index.groups.remake_from(0, &self.index.blocks);
        self.index
    }
}

#[cfg(test)]
mod tests;
