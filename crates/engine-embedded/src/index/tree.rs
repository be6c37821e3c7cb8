//! An ordered map of bytes in two levels: a map from the lowest key that a leaf may hold to the leaf. The first leaf's is the empty key and
//! never goes, so every key has its leaf.

use std::collections::BTreeMap;
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::ops::ControlFlow;

use engine::KeySpan;
use smallvec::SmallVec;

use super::leaf::{Cursor, LEAF_BYTES_MAX, Leaf};

/// A leaf that weighs less is joined with the next one, if the two have room to spare in one.
const SMALL_WEIGHT: usize = LEAF_BYTES_MAX / 4;
const JOINED_WEIGHT: usize = LEAF_BYTES_MAX * 3 / 4;

/// The lowest key that a leaf may hold. As a rule it lies in the map itself, so that a search follows no pointers to keys.
pub(super) type Low = SmallVec<u8, 64>;

/// Keys and their payloads. A key without a payload is not there.
pub(super) struct Tree {
    pub(super) leaves: BTreeMap<Low, Leaf>,
    /// Room to put a payload together in, and rows.
    payload: Vec<u8>,
    rows: Vec<u8>,
}

impl Tree {
    /// Of leaves in their order. They go into the map at once: one by one they would leave each of its nodes half empty.
    pub(super) fn new(leaves: impl IntoIterator<Item = (Low, Leaf)>) -> Tree {
        Tree { leaves: BTreeMap::from_iter(leaves), payload: Vec::new(), rows: Vec::new() }
    }

    /// Bytes of memory that it takes, not counting what the allocator adds. Walks the leaves.
    pub(super) fn memory(&self) -> usize {
        let of_low = |low: &Low| size_of::<Low>() + if low.spilled() { low.capacity() } else { 0 };
        self.leaves.iter().map(|(low, leaf)| of_low(low) + leaf.memory()).sum()
    }

    fn leaf_of(&self, key: &[u8]) -> &Leaf {
        self.leaves.range::<[u8], _>(up_to(key)).next_back().expect("every key has its leaf").1
    }

    /// Gets the payloads of one key after the other, each first in the leaf of the one before: those of a list are neighbours.
    pub(super) fn getter<'a>(&'a self) -> impl FnMut(&[u8]) -> Option<&'a [u8]> {
        let mut last = None;
        move |key| {
            let get = |leaf: &'a Leaf| leaf.payload(leaf.find(key));
            last.and_then(get).or_else(|| {
                let leaf = *last.insert(self.leaf_of(key));
                leaf.prefetch();
                get(leaf)
            })
        }
    }

    /// Has `change` write the payload of `key` anew, given the one that it has.
    pub(super) fn change<T>(&mut self, key: &[u8], change: impl FnOnce(&[u8], &mut Vec<u8>) -> T) -> T {
        let (low, leaf) = leaf_of_mut(&mut self.leaves, key);
        leaf.prefetch();
        let place = leaf.find(key);
        self.payload.clear();
        let answer = change(leaf.payload(place).unwrap_or_default(), &mut self.payload);
        if self.payload.is_empty() {
            leaf.remove(place, &mut self.rows);
            if leaf.weight() < SMALL_WEIGHT {
                let (low, weight) = (low.clone(), leaf.weight());
                self.join(&low, weight);
            }
            return answer;
        }
        // Keys that arrive in order (a log's slots) fill their leaf and then begin another, instead of leaving every leaf half full.
        let len = leaf.len();
        let among = if leaf.is_end(place) { len..len + 1 } else { len * 3 / 8..len * 5 / 8 + 2 };
        leaf.set(place, key, &self.payload, &mut self.rows);
        if leaf.weight() > LEAF_BYTES_MAX
            && let Some((low, upper)) = leaf.split(among)
        {
            self.leaves.insert(Low::from(&low[..]), upper);
        }
        answer
    }

    /// Saves a leaf where that can be done, now that the one at `low` has become small.
    fn join(&mut self, low: &[u8], weight: usize) {
        if weight == 0 && !low.is_empty() {
            // The leaf before takes over its keys.
            self.leaves.remove(low);
            return;
        }
        let next = self.leaves.range::<[u8], _>((Excluded(low), Unbounded)).next();
        let fitting = next.filter(|(_, next)| weight + next.weight() <= JOINED_WEIGHT);
        if let Some(next) = fitting.map(|(low, _)| low.clone()).and_then(|low| self.leaves.remove(&low)) {
            leaf_of_mut(&mut self.leaves, low).1.join(&next);
        }
    }

    /// The leaves that begin inside of a span that is not empty.
    pub(super) fn leaves_inside<'a>(
        &'a self,
        span: &KeySpan,
    ) -> impl DoubleEndedIterator<Item = (&'a Low, &'a Leaf)> + use<'a> {
        self.leaves
            .range::<[u8], _>((Excluded(&*span.start), span.end.as_deref().map_or(Unbounded, Excluded)))
    }

    /// The leaves that may have keys of a span that is not empty, each with a cursor before the first of these.
    fn leaves_of(&self, span: &KeySpan) -> impl DoubleEndedIterator<Item = (&Leaf, Cursor)> {
        let first = std::iter::once_with(|| self.leaf_of(&span.start));
        let others = self.leaves_inside(span).map(|(_, leaf)| (leaf, Cursor::default()));
        first.map(|leaf| (leaf, leaf.cursor_at(&span.start))).chain(others)
    }

    /// Visits the keys of a span that is not empty with their payloads, lowest first. Breaks when `visit` does.
    pub(super) fn ascend(
        &self,
        span: &KeySpan,
        mut visit: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        for (leaf, mut cursor) in self.leaves_of(span) {
            while let Some(payload) = cursor.advance(leaf).filter(|_| is_before_end(&cursor.key, span)) {
                visit(&cursor.key, payload)?;
            }
        }
        ControlFlow::Continue(())
    }

    /// As [`Tree::ascend`], highest first.
    pub(super) fn descend(
        &self,
        span: &KeySpan,
        mut visit: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        // A leaf can only be read from its front.
        let (mut keys, mut rows) = (Vec::new(), Vec::new());
        for (leaf, mut cursor) in self.leaves_of(span).rev() {
            while let Some(payload) = cursor.advance(leaf).filter(|_| is_before_end(&cursor.key, span)) {
                rows.push((keys.len(), payload));
                keys.extend_from_slice(&cursor.key);
            }
            while let Some((start, payload)) = rows.pop() {
                visit(&keys[start..], payload)?;
                keys.truncate(start);
            }
        }
        ControlFlow::Continue(())
    }
}

fn leaf_of_mut<'a>(leaves: &'a mut BTreeMap<Low, Leaf>, key: &[u8]) -> (&'a Low, &'a mut Leaf) {
    leaves.range_mut::<[u8], _>(up_to(key)).next_back().expect("every key has its leaf")
}

/// The span of all leaf bounds that can have `key` in their leaf.
fn up_to(key: &[u8]) -> (Bound<&[u8]>, Bound<&[u8]>) {
    (Unbounded, Included(key))
}

pub(super) fn is_before_end(key: &[u8], span: &KeySpan) -> bool {
    span.end.as_deref().is_none_or(|end| key < end)
}
