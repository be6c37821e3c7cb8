//! When sharing a commit is worth a wait, and the risk of being held up by another partition. Time is an argument.

use std::num::NonZeroU32;
use std::time::Duration;

/// So many batches may come ahead of the rate before it counts as exceeded: below it chance brings some together too.
pub(super) const BURST_BATCHES: u32 = 16;
/// A commit that takes so long has met trouble, as has one that fails: a hundred times what it takes as a rule.
pub(super) const SLOW_COMMIT_TIME_MIN: Duration = Duration::from_millis(500);
/// And so many times what the others take. Where all are slow the server or TiKV has too much to do, and sharing is the way out of that.
const SLOWER_TIMES_MIN: u32 = 3;
/// What commits take is the mean of about so many.
const COMMITS_REMEMBERED: u32 = 16;

/// See the module.
pub(super) struct Policy {
    /// Between two batches at the rate above which they share.
    interval: Duration,
    /// When the next batch would come at that rate, as in the generic cell rate algorithm (ITU-T I.371).
    due: Duration,
    unshared_time: Duration,
    unshared_until: Duration,
    /// What commits that succeed have taken lately: an exponentially weighted moving average.
    usual_time: Duration,
}

impl Policy {
    pub(super) fn new(above_per_sec: NonZeroU32, unshared_time: Duration) -> Policy {
        let interval = Duration::from_secs(1) / above_per_sec.get();
        let [due, unshared_until, usual_time] = [Duration::ZERO; 3];
        Policy { interval, due, unshared_time, unshared_until, usual_time }
    }

    /// Counts a batch that comes `now`. Whether it may wait for others.
    pub(super) fn arrives(&mut self, now: Duration) -> bool {
        let burst = self.interval * BURST_BATCHES;
        // A crowd is remembered over the pause in which its clients take their answers, and no longer.
        self.due = (self.due.max(now) + self.interval).min(now + 2 * burst);
        self.due > now + burst && now >= self.unshared_until
    }

    /// A commit that has `begun` then is over `now`.
    pub(super) fn ended(&mut self, begun: Duration, now: Duration, is_durable: bool) {
        let took = now.saturating_sub(begun);
        if !is_durable || took >= SLOW_COMMIT_TIME_MIN.max(self.usual_time * SLOWER_TIMES_MIN) {
            self.unshared_until = now + self.unshared_time;
        }
        if is_durable {
            self.usual_time = (self.usual_time * (COMMITS_REMEMBERED - 1) + took) / COMMITS_REMEMBERED;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLISECOND: Duration = Duration::from_millis(1);
    const UNSHARED_TIME: Duration = Duration::from_secs(10);

    fn above_a_thousand() -> Policy {
        Policy::new(NonZeroU32::new(1000).unwrap(), UNSHARED_TIME)
    }

    /// How many of a hundred batches that come `now` may wait.
    fn of_a_crowd(policy: &mut Policy, now: Duration) -> u32 {
        (0..100).map(|_| u32::from(policy.arrives(now))).sum()
    }

    #[test]
    fn none_waits_at_the_rate_and_all_do_soon_above_it() {
        let mut policy = above_a_thousand();
        assert!((0..1000).all(|number| !policy.arrives(MILLISECOND * number)));
        let twice = (2000..3000).map(|number| policy.arrives(MILLISECOND * number / 2));
        assert_eq!(twice.filter(|waits| !waits).count() as u32, 2 * BURST_BATCHES - 1);
    }

    #[test]
    fn a_crowd_outlasts_a_short_pause_and_however_large_no_long_one() {
        let mut policy = above_a_thousand();
        assert_eq!(of_a_crowd(&mut policy, Duration::ZERO), 100 - BURST_BATCHES);
        assert_eq!(of_a_crowd(&mut policy, MILLISECOND * BURST_BATCHES), 100);
        assert_eq!(of_a_crowd(&mut policy, MILLISECOND * 3 * BURST_BATCHES), 100 - BURST_BATCHES);
    }

    #[test]
    fn none_waits_for_a_while_behind_a_commit_that_failed_or_was_slow() {
        let slow = SLOW_COMMIT_TIME_MIN;
        for (took, is_durable, is_trouble) in
            [(slow - MILLISECOND, true, false), (slow, true, true), (MILLISECOND, false, true)]
        {
            let mut policy = above_a_thousand();
            policy.ended(Duration::ZERO, took, is_durable);
            assert_eq!(of_a_crowd(&mut policy, took + UNSHARED_TIME - MILLISECOND) == 0, is_trouble);
            assert_eq!(of_a_crowd(&mut policy, took + UNSHARED_TIME), 100);
        }
    }

    /// Else a server that is slow because it shares nothing would stay so.
    #[test]
    fn commits_that_stay_slow_are_shared_again_unless_most_others_are_quick() {
        for (slow_among_ten, is_shared) in [(10, true), (5, true), (1, false)] {
            let (mut policy, mut now) = (above_a_thousand(), Duration::ZERO);
            for number in 0..1000 {
                let took = if number % 10 < slow_among_ten { 2 * SLOW_COMMIT_TIME_MIN } else { MILLISECOND };
                policy.ended(now, now + took, true);
                now += 100 * MILLISECOND;
            }
            assert_eq!(of_a_crowd(&mut policy, now) > 0, is_shared, "{slow_among_ten} of ten are slow");
        }
    }
}
