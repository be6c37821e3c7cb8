use std::collections::VecDeque;

use super::leaf::{Cursor, LEAF_BYTES_MAX, Leaf};
use super::siblings::Column;
use super::tree::{Low, Tree};
use super::{Entry, Index, Siblings};

/// How full the leaves of a built index are: with some room, so that the first inserts do not split every one.
const BUILT_WEIGHT: usize = LEAF_BYTES_MAX * 7 / 8;

/// Builds an index from keys in ascending order.
pub(crate) struct Builder {
    siblings: Siblings,
    rows: Rows,
    /// They all come before the first of their hosts, and wait here. Their memory is given back as they get their places.
    guests: Rows,
    /// In the first leaf of `guests`, at the next one, and its payload; that is empty while the cursor is at none.
    guest: (Cursor, Vec<u8>),
    /// Room to encode an entry in, and a payload.
    entry: Vec<u8>,
    payload: Vec<u8>,
}

impl Builder {
    pub(crate) fn new(siblings: Siblings) -> Builder {
        let (rows, guests) = (Rows::new(), Rows::new());
        Builder { siblings, rows, guests, guest: Default::default(), entry: Vec::new(), payload: Vec::new() }
    }

    /// Adds an entry whose key is above all those added before.
    pub(crate) fn push(&mut self, key: &[u8], entry: &Entry) {
        self.entry.clear();
        entry.encode(&mut self.entry);
        self.payload.clear();
        let (row, column) = self.siblings.row_of(key);
        if column == Column::Guest {
            column.replace(&[], &self.entry, &mut self.payload);
            return self.guests.push(&row, &self.payload);
        }
        self.place_guests(|guest| guest < key);
        let (cursor, waiting) = &mut self.guest;
        let of_guest = if cursor.key == key { std::mem::take(waiting) } else { Vec::new() };
        column.replace(&of_guest, &self.entry, &mut self.payload);
        self.rows.push(key, &self.payload);
    }

    /// Moves guests to the other rows, up to the first that is not due.
    fn place_guests(&mut self, is_due: impl Fn(&[u8]) -> bool) {
        let (cursor, waiting) = &mut self.guest;
        loop {
            if waiting.is_empty() {
                waiting.extend_from_slice(self.guests.take(cursor).unwrap_or_default());
            }
            if waiting.is_empty() || !is_due(&cursor.key) {
                return;
            }
            self.rows.push(&cursor.key, waiting);
            waiting.clear();
        }
    }

    pub(crate) fn finish(mut self) -> Index {
        self.place_guests(|_| true);
        Index { tree: Tree::new(self.rows.leaves), siblings: self.siblings, entry: Vec::new() }
    }
}

/// Leaves that are filled in the order of their keys.
struct Rows {
    /// There is always one.
    leaves: VecDeque<(Low, Leaf)>,
    last: Vec<u8>,
}

impl Rows {
    fn new() -> Rows {
        Rows { leaves: VecDeque::from([Default::default()]), last: Vec::new() }
    }

    fn push(&mut self, key: &[u8], payload: &[u8]) {
        let (_, leaf) = self.leaves.back_mut().expect("there is always a leaf");
        leaf.push(&self.last, key, payload);
        key.clone_into(&mut self.last);
        // Before this row, or before its guest.
        if leaf.weight() > BUILT_WEIGHT
            && let Some((low, upper)) = leaf.split(leaf.len().saturating_sub(2)..leaf.len())
        {
            self.leaves.push_back((Low::from(&low[..]), upper));
        }
    }

    /// Advances a cursor in the first leaf, which is dropped when it has been read.
    fn take(&mut self, cursor: &mut Cursor) -> Option<&[u8]> {
        if self.leaves.len() > 1 && cursor.is_behind(&self.leaves[0].1) {
            self.leaves.pop_front();
            *cursor = Cursor::default();
        }
        cursor.advance(&self.leaves[0].1)
    }
}
