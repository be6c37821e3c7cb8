use std::cmp::Reverse;
use std::collections::BTreeSet;

use model::Revision;

use crate::queue::Queue;
use crate::watcher::WatchId;

/// The watchers of a stream that read history, and whose turn it is.
///
/// Every other turn is of the one that has least to read. With equal turns each of a hundred would read at a hundredth of the pace, and
/// none get nearer while the store is written faster than that. So they catch up one by one, and none stands still meanwhile.
#[derive(Default)]
pub(super) struct Behind {
    in_turn: Queue,
    /// By the revision that they read from.
    by_next: BTreeSet<(Revision, Reverse<WatchId>)>,
    is_turn_of_nearest: bool,
}

impl Behind {
    pub(super) fn len(&self) -> usize {
        self.in_turn.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.in_turn.is_empty()
    }

    /// Adds one that reads from `next` on.
    pub(super) fn insert(&mut self, id: WatchId, next: Revision) {
        self.in_turn.push_back(id);
        self.by_next.insert((next, Reverse(id)));
    }

    /// Removes one that was added with this `next`.
    pub(super) fn remove(&mut self, id: WatchId, next: Revision) {
        self.in_turn.remove(id);
        self.by_next.remove(&(next, Reverse(id)));
    }

    /// Who reads next, until [`Behind::end_turn`] or a change of who is here.
    pub(super) fn whose_turn(&self) -> Option<WatchId> {
        match self.is_turn_of_nearest {
            true => self.by_next.last().map(|(_, Reverse(id))| *id),
            false => self.in_turn.front(),
        }
    }

    /// Removes the one that has read from `next` on.
    pub(super) fn end_turn(&mut self, id: WatchId, next: Revision) {
        self.remove(id, next);
        self.is_turn_of_nearest = !self.is_turn_of_nearest;
    }
}
