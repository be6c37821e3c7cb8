//! The ordered index of all live records: keys and where their records are, packed into the leaves of a [`tree`], with [`siblings`] side by
//! side.

mod builder;
mod entry;
mod leaf;
mod siblings;
#[cfg(test)]
mod tests;
mod tree;

use std::ops::ControlFlow;

use bytes::Bytes;
use engine::{Direction, KeySpan};

pub(crate) use builder::Builder;
pub(crate) use entry::{Entry, INLINE_BYTES_MAX, put_varint, take_varint};
pub(crate) use leaf::shared_len;
use siblings::Column;
pub use siblings::Siblings;
use tree::Tree;

/// A scan says where it is when it has passed so many siblings in a row, which takes as long as to hand out a few records.
const SIBLINGS_PASSED_MAX: usize = 16;

/// The ordered map from keys to entries.
pub(crate) struct Index {
    tree: Tree,
    siblings: Siblings,
    /// Room to encode an entry in.
    entry: Vec<u8>,
}

impl Index {
    pub(crate) fn new(siblings: Siblings) -> Index {
        Builder::new(siblings).finish()
    }

    /// Bytes of memory that the index takes, not counting what the allocator adds. Walks the leaves.
    pub(crate) fn memory(&self) -> usize {
        self.tree.memory()
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<Entry> {
        self.getter()(key)
    }

    /// Gets one key after the other, which is cheaper for neighbours.
    pub(crate) fn getter(&self) -> impl FnMut(&[u8]) -> Option<Entry> {
        let mut get = self.tree.getter();
        move |key| {
            let (row, column) = self.siblings.row_of(key);
            column.of(get(&row)?).map(Entry::decode)
        }
    }

    /// Sets the entry of `key`, and returns the one before. `adapt` makes of the new one what it has to be in its place.
    pub(crate) fn insert(
        &mut self,
        key: &[u8],
        mut entry: Entry,
        adapt: impl FnOnce(&mut Entry, &Entry),
    ) -> Option<Entry> {
        self.replace(key, |old, out| {
            if let Some(old) = old {
                adapt(&mut entry, old);
            }
            entry.encode(out);
        })
    }

    /// Removes `key` and returns its entry.
    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<Entry> {
        self.replace(key, |_, _| ())
    }

    fn replace(&mut self, key: &[u8], encode: impl FnOnce(Option<&Entry>, &mut Vec<u8>)) -> Option<Entry> {
        let (row, column) = self.siblings.row_of(key);
        self.tree.change(&row, |payload, out| {
            let old = column.of(payload).map(Entry::decode);
            self.entry.clear();
            encode(old.as_ref(), &mut self.entry);
            column.replace(payload, &self.entry, out);
            old
        })
    }

    /// Visits the keys of a span with their entries. Breaks when `visit` does.
    ///
    /// The work between two visits is bounded: where it has to go far, it visits keys that have no entry too, in their order.
    pub(crate) fn scan(
        &self,
        span: &KeySpan,
        direction: Direction,
        mut visit: impl FnMut(&[u8], Option<Entry>) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let (mut room, mut passed) = (Vec::new(), 0);
        let mut visit_row = |column: Column, row: &[u8], payload: &[u8]| {
            let entry = column.of(payload);
            passed += 1;
            if entry.is_none() && passed < SIBLINGS_PASSED_MAX {
                return ControlFlow::Continue(());
            }
            passed = 0;
            visit(self.siblings.key_of(row, column, &mut room), entry.map(Entry::decode))
        };
        let mut parts = self.siblings.rows_of(span);
        match direction {
            Direction::Forward => parts.try_for_each(|(rows, column)| {
                self.tree.ascend(&rows, |row, payload| visit_row(column, row, payload))
            }),
            Direction::Backward => parts.rev().try_for_each(|(rows, column)| {
                self.tree.descend(&rows, |row, payload| visit_row(column, row, payload))
            }),
        }
    }

    /// Fewer than `pieces` keys inside of the span, in order: a scan goes through about as many leaves from each to the next.
    pub(crate) fn split_points(&self, span: &KeySpan, pieces: usize) -> Vec<Bytes> {
        let lows_of = |(rows, column)| self.tree.leaves_inside(&rows).map(move |(low, _)| (low, column));
        let lows: Vec<_> = self.siblings.rows_of(span).flat_map(lows_of).collect();
        let pieces = pieces.min(lows.len() + 1);
        let chosen = (1..pieces).map(|piece| lows[piece * (lows.len() + 1) / pieces - 1]);
        let key_of = |(low, column): (&tree::Low, _)| {
            Bytes::copy_from_slice(self.siblings.key_of(low, column, &mut Vec::new()))
        };
        chosen.map(key_of).collect()
    }
}
