use std::collections::VecDeque;

use bytes::Bytes;
use foldhash::HashMap;
use model::Revision;

use super::cache::weight;

/// The hash of a version's key, and its revision.
type Name = (u64, Revision);

/// The versions that were replaced or deleted last, within a bound of bytes: for watchers who want the value before, and for
/// reads that began a moment ago.
pub(super) struct Replaced {
    values: HashMap<Name, Bytes>,
    /// Oldest first.
    order: VecDeque<Name>,
    bytes: u64,
    bytes_max: u64,
}

impl Replaced {
    pub(super) fn new(bytes_max: u64) -> Replaced {
        Replaced { values: HashMap::default(), order: VecDeque::new(), bytes: 0, bytes_max }
    }

    pub(super) fn get(&self, name: Name) -> Option<Bytes> {
        self.values.get(&name).cloned()
    }

    /// Keeps a version in place of the oldest ones.
    pub(super) fn push(&mut self, name: Name, key_value: Bytes) {
        self.bytes += weight(&key_value);
        match self.values.insert(name, key_value) {
            Some(again) => self.bytes -= weight(&again),
            None => self.order.push_back(name),
        }
        while self.bytes > self.bytes_max
            && let Some(oldest) = self.order.pop_front()
        {
            self.bytes -= self.values.remove(&oldest).as_ref().map_or(0, weight);
        }
    }
}
