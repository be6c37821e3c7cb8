//! The code's `Numbering`, for batches of one revision each.

use crate::protocol::set::Set;

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct Numbering {
    /// The last number that was given out and not given back.
    last: u8,
    /// Given out and not settled.
    pub(super) open: Set,
    /// Settled, and not visible yet.
    happened: Set,
    /// The highest revision that is known to have happened.
    pub(super) newest: u8,
    pub(super) published: u8,
}

impl Numbering {
    /// `Numbering::new`.
    pub(super) fn after(revision: u8) -> Self {
        Self { last: revision, newest: revision, published: revision, ..Self::default() }
    }

    /// `Numbering::take_now`.
    pub(super) fn take(&mut self) -> u8 {
        self.last += 1;
        assert!(self.last < 8, "a set has room for the revisions of a run");
        self.open = self.open.with(self.last.into());
        self.last
    }

    /// `Numbering::happened`, or `Numbering::came_to_nothing`; then `Numbering::advance`.
    pub(super) fn settle(&mut self, number: u8, has_happened: bool, is_in_order: bool) {
        self.open = self.open.without(Set::of(&[number]));
        if has_happened {
            self.happened = self.happened.with(number.into());
            self.newest = self.newest.max(number);
        } else if self.last == number {
            self.last -= 1;
        }
        for revision in 1..=self.last {
            if is_in_order && self.open.has(revision.into()) {
                break;
            }
            if self.happened.has(revision.into()) {
                self.happened = self.happened.without(Set::of(&[revision]));
                self.published = self.published.max(revision);
            }
        }
    }
}
