use std::collections::BTreeMap;
use std::collections::btree_map::IntoValues;
use std::collections::hash_map::Entry;

use foldhash::HashMap;

use crate::watcher::WatchId;

/// Watchers that wait for their turn, each once. Any of them leaves in logarithmic time: a compaction can end all of a stream at once.
#[derive(Default)]
pub(crate) struct Queue {
    by_ticket: BTreeMap<u64, WatchId>,
    tickets: HashMap<WatchId, u64>,
    next_ticket: u64,
}

impl Queue {
    pub(crate) fn len(&self) -> usize {
        self.tickets.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.tickets.is_empty()
    }

    pub(crate) fn front(&self) -> Option<WatchId> {
        self.by_ticket.values().next().copied()
    }

    /// One that waits already keeps its place.
    pub(crate) fn push_back(&mut self, id: WatchId) {
        if let Entry::Vacant(vacant) = self.tickets.entry(id) {
            self.by_ticket.insert(*vacant.insert(self.next_ticket), id);
            self.next_ticket += 1;
        }
    }

    pub(crate) fn pop_front(&mut self) -> Option<WatchId> {
        let (_, id) = self.by_ticket.pop_first()?;
        self.tickets.remove(&id);
        Some(id)
    }

    pub(crate) fn remove(&mut self, id: WatchId) {
        if let Some(ticket) = self.tickets.remove(&id) {
            self.by_ticket.remove(&ticket);
        }
    }
}

impl Extend<WatchId> for Queue {
    fn extend<I: IntoIterator<Item = WatchId>>(&mut self, ids: I) {
        ids.into_iter().for_each(|id| self.push_back(id));
    }
}

impl IntoIterator for Queue {
    type Item = WatchId;
    type IntoIter = IntoValues<u64, WatchId>;

    fn into_iter(self) -> Self::IntoIter {
        self.by_ticket.into_values()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_waits_once_and_who_has_left_comes_back_at_the_end() {
        let mut queue = Queue::default();
        queue.extend([3, 1, 2, 3].map(WatchId));
        queue.remove(WatchId(1));
        queue.push_back(WatchId(1));
        assert_eq!((queue.len(), queue.front()), (3, Some(WatchId(3))));
        assert_eq!(std::iter::from_fn(|| queue.pop_front()).collect::<Vec<_>>(), [3, 2, 1].map(WatchId));
        assert!(queue.is_empty());
    }
}
