use std::ops::Range;

use base::{fit, fit_if_sparse, make_room};

use super::entry::Entry;
use super::keys::Keys;
use super::tags::{Tagged, Tags};

/// The keys of a block and their entries, named by their places in the order of the keys. Entries lie as they came: an insertion
/// moves two bytes for each one behind it, instead of a line of the processor's cache.
#[derive(Debug, Default)]
pub(super) struct Entries {
    keys: Keys,
    /// Of each key.
    tags: Tags,
    /// Where in `all` the entry of each key is.
    cells: Vec<u16>,
    all: Vec<Entry>,
}

impl Entries {
    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) fn keys(&self) -> &Keys {
        &self.keys
    }

    /// All of them, in no order.
    pub(super) fn unordered(&self) -> &[Entry] {
        &self.all
    }

    /// Those at these places, in order, each with its place.
    pub(super) fn at(&self, places: Range<usize>) -> impl Iterator<Item = (usize, &Entry)> {
        places.filter_map(|at| Some((at, self.all.get(usize::from(*self.cells.get(at)?))?)))
    }

    pub(super) fn get(&self, key: Tagged<'_>) -> Option<&Entry> {
        self.all.get(usize::from(*self.cells.get(self.find(key)?)?))
    }

    /// The place of a key, and its entry.
    pub(super) fn get_mut(&mut self, key: Tagged<'_>) -> Option<(usize, &mut Entry)> {
        let at = self.find(key)?;
        Some((at, self.all.get_mut(usize::from(*self.cells.get(at)?))?))
    }

    fn find(&self, Tagged { key, tag }: Tagged<'_>) -> Option<usize> {
        self.tags.find(tag, |at| self.keys.is_at(at, key))
    }

    /// Adds a key at its place in the order.
    pub(super) fn insert(&mut self, at: usize, Tagged { key, tag }: Tagged<'_>, entry: Entry) {
        self.keys.insert(at, key);
        make_room(&mut self.tags.0, 1);
        self.tags.0.insert(at, tag);
        make_room(&mut self.cells, 1);
        self.cells.insert(at, u16::try_from(self.all.len()).expect("a block has a few hundred entries"));
        make_room(&mut self.all, 1);
        self.all.push(entry);
    }

    /// Removes the key at this place.
    pub(super) fn remove(&mut self, at: usize) {
        self.keys.remove(at);
        self.tags.0.remove(at);
        let cell = self.cells.remove(at);
        self.all.swap_remove(usize::from(cell));
        // What lay last lies in its cell now.
        if let Some(moved) = self.cells.iter_mut().find(|other| usize::from(**other) == self.all.len()) {
            *moved = cell;
        }
        fit_if_sparse(&mut self.tags.0);
        fit_if_sparse(&mut self.cells);
        fit_if_sparse(&mut self.all);
    }

    /// Hands out all keys and their entries, in order.
    pub(super) fn take_each(self, mut take: impl FnMut(Tagged<'_>, Entry)) {
        let mut all: Vec<_> = self.all.into_iter().map(Some).collect();
        let mut room = Vec::new();
        for (at, (cell, tag)) in self.cells.into_iter().zip(self.tags.0).enumerate() {
            let entry =
                all.get_mut(usize::from(cell)).and_then(Option::take).expect("each key has its own entry");
            take(Tagged { key: self.keys.get(at, &mut room), tag }, entry);
        }
    }

    /// Room for so many.
    pub(super) fn with_capacity(len: usize) -> Entries {
        let (tags, cells) = (Tags(Vec::with_capacity(len)), Vec::with_capacity(len));
        Entries { keys: Keys::default(), tags, cells, all: Vec::with_capacity(len) }
    }

    pub(super) fn shrink_to_fit(&mut self) {
        self.keys.shrink_to_fit();
        fit(&mut self.tags.0);
        fit(&mut self.cells);
        fit(&mut self.all);
    }
}
