use std::sync::atomic::{AtomicUsize, Ordering};

/// How much of something is under way, for people. Unlike a [`Window`](crate::Window) it bounds nothing.
#[derive(Debug, Default)]
pub struct Tally(AtomicUsize);

impl Tally {
    /// The sum of what is counted now.
    pub fn get(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    /// Adds `amount`, until the result is dropped.
    pub fn count(&self, amount: usize) -> Counted<'_> {
        self.0.fetch_add(amount, Ordering::Relaxed);
        Counted { tally: self, amount }
    }
}

/// A part of a [`Tally`], until it is dropped.
#[derive(Debug)]
#[must_use]
pub struct Counted<'a> {
    tally: &'a Tally,
    amount: usize,
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.tally.0.fetch_sub(self.amount, Ordering::Relaxed);
    }
}
