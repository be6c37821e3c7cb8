//! Lets threads that wait for this one's core have it, in the middle of a list or other bulk work (`docs/adr/0036-lists-give-way.md`).

use std::cell::Cell;
use std::time::Duration;

use crate::{Clock, SystemClock};

/// A thread gives away one part in so many of its time at most. A program that always has work takes a whole time slice whenever it is offered the
/// core, and a list beside it would hardly get on.
const GIVEN_ONE_IN: u32 = 4;
/// That is its share over so long a time: a single wait of some milliseconds does not end the giving.
const GIVEN_OVER: Duration = Duration::from_millis(100);

thread_local! {
    /// From when this thread has given away no more than its share.
    static EVEN_AT: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Offers the core to other threads, unless this one has lately waited too much for that. For bulk work, some times in a millisecond and
/// with no lock held: the system lets a thread that was woken wait for milliseconds behind one that runs, and a write wakes several in turn.
///
/// Costs a system call where nobody waits. Other tasks of this thread do not run.
pub fn give_way() {
    EVEN_AT.with(|even_at| within_share(even_at, &SystemClock, std::thread::yield_now));
}

/// Calls [`give_way`] at even distances in bulk work that has no steps of its own.
#[derive(Debug)]
pub struct GivingWay {
    every: usize,
    done: usize,
}

impl GivingWay {
    /// After so many units of work, which should take less than a millisecond.
    pub const fn every(units: usize) -> GivingWay {
        GivingWay { every: units, done: 0 }
    }

    /// Counts what was done since the last call.
    #[inline]
    pub fn after(&mut self, units: usize) {
        self.done += units;
        if self.done >= self.every {
            self.done = 0;
            give_way();
        }
    }
}

fn within_share(even_at: &Cell<Duration>, clock: &impl Clock, give: impl FnOnce()) {
    let begun = clock.now();
    if even_at.get() < begun + GIVEN_OVER {
        give();
        let given = clock.now().saturating_sub(begun);
        // A process that was stopped just then gives way again soon, however long that was.
        even_at.set(even_at.get().max(begun) + given.min(GIVEN_OVER) * GIVEN_ONE_IN);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ManualClock;

    /// How often the core is offered in 10,000 steps of 0.3 ms where others keep it for so long, and how long all of it takes.
    fn beside(others: Duration) -> (u32, Duration) {
        let (even_at, clock, mut offers) = (Cell::default(), ManualClock::default(), 0);
        let begun = clock.now();
        for _ in 0..10_000 {
            clock.advance(Duration::from_micros(300));
            within_share(&even_at, &clock, || {
                offers += 1;
                clock.advance(others);
            });
        }
        (offers, clock.now() - begun)
    }

    #[test]
    fn who_needs_little_is_offered_the_core_at_every_step() {
        assert_eq!(beside(Duration::from_micros(90)).0, 10_000);
    }

    #[test]
    fn who_takes_all_that_it_gets_has_a_quarter_of_the_time() {
        let (_, took) = beside(Duration::from_millis(3));
        assert!(took.abs_diff(Duration::from_secs(4)) < GIVEN_OVER, "{took:?}");
    }
}
