use std::hash::BuildHasher;

use foldhash::fast::RandomState;

/// So many are compared at once.
const CHUNK: usize = 64;

/// A key with a few bits of its hash.
#[derive(Clone, Copy)]
pub(super) struct Tagged<'a> {
    pub(super) key: &'a [u8],
    pub(super) tag: u16,
}

impl<'a> Tagged<'a> {
    pub(super) fn new(key: &'a [u8], hasher: &RandomState) -> Tagged<'a> {
        // Any bits are as good as others.
        Tagged { key, tag: hasher.hash_one(key) as u16 }
    }
}

/// The tags of a block's keys. They lie side by side, so whoever looks for one key reads them, and then most
/// likely that key alone, however much it looks like its neighbours.
#[derive(Debug, Default)]
pub(super) struct Tags(pub(super) Vec<u16>);

impl Tags {
    /// The place with this tag that is the right one.
    pub(super) fn find(&self, tag: u16, is_right: impl Fn(usize) -> bool) -> Option<usize> {
        self.0.chunks(CHUNK).enumerate().find_map(|(number, chunk)| {
            // Without a way out in between, so that the compiler compares many with one instruction.
            let is_here = chunk.iter().fold(false, |is_here, other| is_here | (*other == tag));
            let places = is_here.then_some(chunk)?.iter().enumerate().filter(|(_, other)| **other == tag);
            places.map(|(at, _)| number * CHUNK + at).find(|&at| is_right(at))
        })
    }
}
