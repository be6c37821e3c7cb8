//! How many keys one step of an expiry deletes (`docs/adr/0061-an-expiry-takes-small-steps.md`). Time is an argument.

use std::time::Duration;

/// One step of a revocation deletes at most this many keys, at one revision: as many as a transaction may have operations.
/// A lease that has no more goes in one step.
pub const STEP_KEYS_MAX: usize = 128;
/// Two such steps in a batch take about as long as its fsync does on a fast disk.
const STEP_KEYS_MIN: usize = 16;
/// A step has a key for so much of the time that steps take: 12,500 keys a second. Several times what deleting one costs, or larger
/// steps would call for yet larger ones.
const TIME_PER_KEY: Duration = Duration::from_micros(80);
/// What steps take is the mean of about so many.
const STEPS_REMEMBERED: u32 = 8;

/// The smallest steps that keep the rate up. A client's write waits for all keys in its batch and in the one before, so they are few
/// where commits are quick, and more on a slow disk or beside many writes.
#[derive(Debug, Default)]
pub struct StepSize {
    /// An exponentially weighted moving average.
    usual_time: Duration,
}

impl StepSize {
    /// Of the next step: from 16 to [`STEP_KEYS_MAX`].
    pub fn keys(&self) -> usize {
        (self.usual_time.div_duration_f64(TIME_PER_KEY).round() as usize).clamp(STEP_KEYS_MIN, STEP_KEYS_MAX)
    }

    /// A step has taken so long. One that was stuck counts for no more than any slow one.
    pub fn took(&mut self, time: Duration) {
        let time = time.min(TIME_PER_KEY * STEP_KEYS_MAX as u32);
        self.usual_time = (self.usual_time * (STEPS_REMEMBERED - 1) + time) / STEPS_REMEMBERED;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After many steps, each of which takes a commit, and 20 µs for each key.
    fn settled(size: &mut StepSize, commit_micros: u64) -> usize {
        for _ in 0..100 {
            size.took(Duration::from_micros(commit_micros + 20 * size.keys() as u64));
        }
        size.keys()
    }

    #[test]
    fn steps_grow_with_what_a_commit_takes_and_shrink_again() {
        let mut size = StepSize::default();
        assert_eq!([200, 3_000, 50_000, 200].map(|commit| settled(&mut size, commit)), [16, 50, 128, 16]);
    }

    #[test]
    fn one_step_that_was_stuck_does_not_make_the_next_ones_large() {
        let mut size = StepSize::default();
        settled(&mut size, 200);
        size.took(Duration::from_secs(10));
        assert_eq!(size.keys(), 22);
    }
}
