use super::entry::Entry;
use super::heads::Sorted;
use super::tags::{Tagged, Tags};

/// Room is made for so many entries at a time. They are most of an index's memory, and doubling would leave a third of it unused.
const GROWTH: usize = 64;

/// The entries of a block. They lie as they came, and their order is kept beside them: an insertion moves two bytes for each entry
/// behind it, instead of a line of the processor's cache.
#[derive(Debug, Default)]
pub(super) struct Entries {
    all: Vec<Entry>,
    /// Of each one in `all`.
    tags: Tags,
    /// Where in `all` the lowest key is, the next one, and so on.
    order: Vec<u16>,
}

/// Where an entry lies, until one is removed.
#[derive(Clone, Copy)]
pub(super) struct Cell(usize);

impl Entries {
    /// All of them, in no order.
    pub(super) fn unordered(&self) -> &[Entry] {
        &self.all
    }

    /// Those from this place in the order on.
    pub(super) fn ascending(&self, from: usize) -> impl DoubleEndedIterator<Item = &Entry> + Clone {
        let order = self.order.get(from..).unwrap_or_default();
        order.iter().filter_map(|cell| self.all.get(usize::from(*cell)))
    }

    pub(super) fn get(&self, key: Tagged<'_>) -> Option<&Entry> {
        self.all.get(self.find(key)?)
    }

    pub(super) fn get_mut(&mut self, key: Tagged<'_>) -> Option<(Cell, &mut Entry)> {
        let cell = self.find(key)?;
        Some((Cell(cell), self.all.get_mut(cell)?))
    }

    fn find(&self, Tagged { key, tag }: Tagged<'_>) -> Option<usize> {
        self.tags.find(tag, |cell| self.all.get(cell).is_some_and(|entry| *entry.key == *key))
    }

    /// Adds an entry at this place in the order.
    pub(super) fn insert(&mut self, at: usize, entry: Entry, tag: u16) {
        if self.all.len() == self.all.capacity() {
            self.all.reserve_exact(GROWTH);
        }
        self.order.insert(at, u16::try_from(self.all.len()).expect("a block has a few hundred entries"));
        self.all.push(entry);
        self.tags.0.push(tag);
    }

    /// Removes an entry, and returns its place in the order.
    pub(super) fn remove(&mut self, Cell(cell): Cell) -> usize {
        self.all.swap_remove(cell);
        self.tags.0.swap_remove(cell);
        let place_of = |cell| self.order.iter().position(|other| usize::from(*other) == cell);
        let (at, moved) = place_of(cell).zip(place_of(self.all.len())).expect("every entry is in the order");
        // What lay last lies in its cell now.
        self.order.swap(at, moved);
        self.order.remove(at);
        at
    }

    /// All entries with their tags, in order.
    pub(super) fn into_sorted(self) -> impl Iterator<Item = (Entry, u16)> {
        let mut cells: Vec<_> = self.all.into_iter().zip(self.tags.0).map(Some).collect();
        self.order.into_iter().map(move |cell| {
            cells.get_mut(usize::from(cell)).and_then(Option::take).expect("each is in the order once")
        })
    }

    /// Of entries with their tags, in order.
    pub(super) fn from_sorted(sorted: impl Iterator<Item = (Entry, u16)>) -> Entries {
        let (all, tags): (Vec<_>, _) = sorted.unzip();
        Entries { order: (0..).take(all.len()).collect(), all, tags: Tags(tags) }
    }
}

impl Sorted for Entries {
    fn len(&self) -> usize {
        self.order.len()
    }

    fn key(&self, at: usize) -> &[u8] {
        self.ascending(at).next().map_or(&[], |entry| &entry.key)
    }
}
