use super::heads::{Heads, Sorted};

/// Where the blocks of an index begin, apart from the first one: no key of a block lies below its bound, and none of the block
/// before at or above it. What is deleted moves no bound.
#[derive(Debug, Default)]
pub(super) struct Bounds {
    bounds: Vec<Box<[u8]>>,
    heads: Heads<4>,
}

impl Sorted for Vec<Box<[u8]>> {
    fn len(&self) -> usize {
        Vec::len(self)
    }

    fn key(&self, at: usize) -> &[u8] {
        self.get(at).map_or(&[], |bound| bound)
    }
}

impl Bounds {
    /// Bounds in ascending order.
    pub(super) fn new(bounds: impl Iterator<Item = Box<[u8]>>) -> Bounds {
        let bounds: Vec<_> = bounds.collect();
        let mut heads = Heads::default();
        heads.remake(&bounds);
        Bounds { bounds, heads }
    }

    /// The block that holds `key`, or would.
    pub(super) fn block_of(&self, key: &[u8]) -> usize {
        match self.heads.find(key, &self.bounds) {
            Ok(bound) => bound + 1,
            Err(below) => below,
        }
    }

    /// A block was put behind the one at this place: keys from `bound` on are there.
    pub(super) fn split(&mut self, at: usize, bound: &[u8]) {
        self.bounds.insert(at, bound.into());
        self.heads.inserted(at, &self.bounds);
    }

    /// The block at this place, which is not the first one, was put into the one before it.
    pub(super) fn joined(&mut self, at: usize) {
        self.bounds.remove(at - 1);
        self.heads.removed(at - 1);
    }
}
