use std::ops::Range;

use model::Revision;

use super::block::Block;

/// Blocks of a group. A count of five million keys then adds up some hundred numbers, of groups and of the blocks at both ends.
/// Few in tests, whose indexes are small.
const BLOCKS: usize = if cfg!(test) { 2 } else { 64 };

/// What each run of [`BLOCKS`] blocks has together, so that a count need not look at them.
#[derive(Debug, Default)]
pub(super) struct Groups(Vec<Group>);

#[derive(Debug)]
struct Group {
    /// How many keys exist in the newest state.
    live: usize,
    /// At or above the revision of every version.
    newest: Revision,
}

impl Groups {
    /// Blocks have come or gone at this place, so that those behind it are in other groups.
    pub(super) fn remake_from(&mut self, at: usize, blocks: &[Block]) {
        self.0.truncate(at / BLOCKS);
        self.0.extend(blocks.as_chunks::<BLOCKS>().0.iter().skip(self.0.len()).map(|blocks| Group {
            live: blocks.iter().map(Block::live).sum(),
            newest: blocks.iter().map(Block::newest).max().unwrap_or_default(),
        }));
    }

    /// The block at this place was changed.
    pub(super) fn changed(&mut self, at: usize, block: &Block, live_before: usize) {
        if let Some(group) = self.0.get_mut(at / BLOCKS) {
            group.live = group.live + block.live() - live_before;
            group.newest = group.newest.max(block.newest());
        }
    }

    /// How many keys exist as of `revision` in the first of these blocks, and how many blocks that are: where these are a group,
    /// and nothing was written there since.
    pub(super) fn count(&self, blocks: Range<usize>, revision: Revision) -> Option<(usize, usize)> {
        let is_whole = blocks.start.is_multiple_of(BLOCKS) && blocks.len() >= BLOCKS;
        let group = self.0.get(blocks.start / BLOCKS).filter(|group| is_whole && group.newest <= revision)?;
        Some((group.live, BLOCKS))
    }
}
