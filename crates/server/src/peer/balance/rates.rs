use std::collections::VecDeque;
use std::time::Duration;

/// What was written so long ago counts for about a third of what is written now: long enough that partitions do not move
/// with every second's chance.
const MEMORY: Duration = Duration::from_secs(10);
/// A rate has lasted when it was seen at three quarters of so many looks: a burst that is high enough lifts any average.
const LOOKS_KEPT: usize = 20;

/// How much is written to each partition, by its place.
#[derive(Debug, Default)]
pub(super) struct Rates {
    seen_at: Duration,
    partitions: Vec<Rate>,
}

#[derive(Debug)]
struct Rate {
    changes: u64,
    per_sec: f64,
    /// What each of the last looks has seen.
    seen: VecDeque<u64>,
}

impl Rate {
    fn has_lasted_above(&self, per_sec: u64) -> bool {
        4 * self.seen.iter().filter(|seen| **seen > per_sec).count() >= 3 * LOOKS_KEPT
    }
}

impl Rates {
    /// Takes note of how many changes each partition has had by now.
    pub(super) fn observe(&mut self, now: Duration, changes: impl Iterator<Item = u64>) {
        let passed = now.saturating_sub(self.seen_at).as_secs_f64();
        self.seen_at = now;
        let share_of_now = 1.0 - (-passed / MEMORY.as_secs_f64()).exp();
        for (place, changes) in changes.enumerate() {
            match self.partitions.get_mut(place) {
                // A new one, or the first look.
                None => self.partitions.push(Rate { changes, per_sec: 0.0, seen: VecDeque::new() }),
                Some(rate) if passed > 0.0 => {
                    let now_per_sec = changes.saturating_sub(rate.changes) as f64 / passed;
                    rate.per_sec += (now_per_sec - rate.per_sec) * share_of_now;
                    rate.changes = changes;
                    rate.seen.truncate(LOOKS_KEPT - 1);
                    rate.seen.push_front(now_per_sec as u64);
                }
                Some(_) => {}
            }
        }
    }

    /// Keys put or deleted in a second, about.
    pub(super) fn per_sec(&self, place: usize) -> u64 {
        self.partitions.get(place).map_or(0, |rate| rate.per_sec as u64)
    }

    /// Where more than that has been written for a while; the most first.
    pub(super) fn above(&self, per_sec: u64) -> Vec<usize> {
        let lasting = self.partitions.iter().enumerate().filter(|(_, rate)| rate.has_lasted_above(per_sec));
        let mut above: Vec<_> =
            lasting.map(|(place, _)| place).filter(|place| self.per_sec(*place) > per_sec).collect();
        above.sort_by_key(|place| std::cmp::Reverse(self.per_sec(*place)));
        above
    }

    /// Half of what was written to one partition goes to a new one from now on, about.
    pub(super) fn halve(&mut self, place: usize) {
        if let Some(rate) = self.partitions.get_mut(place) {
            rate.per_sec /= 2.0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_is_smoothed_and_what_lasts_is_told() {
        let mut rates = Rates::default();
        let mut changes = 1_000_000;
        for half_secs in 0..200_u32 {
            rates.observe(Duration::from_millis(500) * half_secs, [changes, 7].into_iter());
            match half_secs {
                0 => assert_eq!(rates.per_sec(0), 0, "what came before the first look is not counted"),
                2 => assert!(rates.per_sec(0) < 200, "{}", rates.per_sec(0)),
                _ => {}
            }
            changes += 500;
        }
        assert!((990..=1_000).contains(&rates.per_sec(0)), "{}", rates.per_sec(0));
        assert_eq!((rates.per_sec(1), rates.per_sec(2)), (0, 0));
        let highest = rates.per_sec(0);
        assert_eq!((rates.above(900), rates.above(1_000)), (vec![0], vec![]));
        rates.halve(0);
        assert_eq!(rates.per_sec(0), highest / 2);
    }

    #[test]
    fn a_burst_is_never_above_however_high_it_is() {
        let mut rates = Rates::default();
        for half_secs in 0..100_u32 {
            let changes = u64::from(half_secs.min(14)) * 50_000;
            rates.observe(Duration::from_millis(500) * half_secs, [changes].into_iter());
            assert!(rates.above(5_000).is_empty());
        }
    }

    #[test]
    fn those_above_a_rate_come_with_the_highest_first() {
        let mut rates = Rates::default();
        for secs in 0..100 {
            rates.observe(Duration::from_secs(secs), [30, 1, 90].into_iter().map(|rate| rate * secs));
        }
        assert_eq!(rates.above(10), [2, 0]);
    }
}
