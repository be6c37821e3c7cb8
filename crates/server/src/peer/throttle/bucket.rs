//! How many bytes may be written, and of which kind of batch.

use std::time::Duration;

use partition::BatchKind;

/// How often a batch that waits tries again. Twice as much time can be saved up, so that none is lost in between.
pub(super) const TICK: Duration = Duration::from_millis(10);
/// After so long the limit is the rate that was measured. It begins at half of that, so that the followers catch up.
const RECOVERY_TIME: Duration = Duration::from_secs(5);
/// So long after the followers were last behind there is no limit. It is 14 times the measured rate by then.
const THROTTLED_TIME_MAX: Duration = Duration::from_secs(20);
/// A lower rate, in bytes a second, is taken for this: such followers are as good as gone, and node leases have to be written.
const MEASURED_RATE_MIN: u64 = 512 << 10;

/// A leaky bucket for each kind, which leak at one rate together. A batch is admitted when its own is about empty, however large it is.
#[derive(Debug)]
pub(super) struct Bucket {
    measured_rate: u64,
    measured_at: Duration,
    /// In bytes.
    levels: [u64; BatchKind::ALL.len()],
    leaked_at: Duration,
}

impl Bucket {
    pub(super) fn new(measured_rate: u64, now: Duration) -> Bucket {
        Bucket { measured_rate, measured_at: now, levels: Default::default(), leaked_at: now }
    }

    /// The followers are behind still, or again.
    pub(super) fn measured(&mut self, rate: u64, now: Duration) {
        self.leak(now);
        (self.measured_rate, self.measured_at) = (rate, now);
    }

    /// The limit stays low for the last followers as long as they use what it leaves of the link: beside the others they would get too little
    /// again. One that is slow by itself does not raise the mean `rate` above the limit.
    pub(super) fn catching_up(&mut self, rate: u64, now: Duration) {
        if rate > self.rate(now) {
            self.measured(self.measured_rate, now);
        }
    }

    /// Whether the limit is still below what was measured: the time that the followers are given to catch up.
    pub(super) fn is_recovering(&self, now: Duration) -> bool {
        now < self.measured_at + RECOVERY_TIME
    }

    pub(super) fn is_over(&self, now: Duration) -> bool {
        now >= self.measured_at + THROTTLED_TIME_MAX
    }

    /// The limit in bytes a second, by the curve of CUBIC (RFC 9438, 4.2): it stays near what was measured for long, and soon leaves
    /// behind a rate that is not true any more.
    pub(super) fn rate(&self, now: Duration) -> u64 {
        let recovered = now.saturating_sub(self.measured_at).div_duration_f64(RECOVERY_TIME);
        let factor = 1.0 + (recovered - 1.0).powi(3) / 2.0;
        (self.measured_rate.max(MEASURED_RATE_MIN) as f64 * factor) as u64
    }

    /// Whether a batch may be written now; then it is counted.
    pub(super) fn admits(&mut self, kind: BatchKind, bytes: u32, now: Duration) -> bool {
        self.leak(now);
        let is_admitted = self.levels[kind as usize] <= self.bytes_in(2 * TICK, now);
        if is_admitted {
            self.levels[kind as usize] += u64::from(bytes);
        }
        is_admitted
    }

    /// Each kind has the same share, and leaves to the others what it does not need.
    fn leak(&mut self, now: Duration) {
        let mut left = self.bytes_in(now.saturating_sub(self.leaked_at), now);
        self.leaked_at = now;
        let mut levels = self.levels.each_mut();
        levels.sort_unstable();
        for (sharing, level) in (1..=levels.len() as u64).rev().zip(levels) {
            let leaked = (left / sharing).min(*level);
            *level -= leaked;
            left -= leaked;
        }
    }

    fn bytes_in(&self, time: Duration, now: Duration) -> u64 {
        (self.rate(now) as f64 * time.as_secs_f64()) as u64
    }
}

#[cfg(test)]
mod tests {
    use BatchKind::{LargeObjects, Light, MediumObjects};

    use super::*;

    const RATE: u64 = 10_000_000;

    /// What is admitted of each kind in ten seconds at half of [`RATE`], in tenths of MB/s: of batches with so many bytes, so many at each tick.
    fn admitted<const N: usize>(wanted: [(BatchKind, u32, usize); N]) -> [u32; N] {
        let (mut bucket, mut sums) = (Bucket::new(RATE, Duration::ZERO), [0; N]);
        for now in (0..1000).map(|tick| tick * TICK) {
            bucket.measured(RATE, now);
            for (sum, (kind, bytes, batches)) in sums.iter_mut().zip(wanted) {
                *sum += (0..batches).map(|_| u32::from(bucket.admits(kind, bytes, now)) * bytes).sum::<u32>();
            }
        }
        sums.map(|sum| sum / 1_000_000)
    }

    #[test]
    fn kinds_share_the_limit_evenly_and_one_that_wants_less_gets_all_of_that() {
        let (leases, pods, secrets) =
            ((Light, 1000, 10), (MediumObjects, 20_000, 99), (LargeObjects, 500_000, 9));
        assert_eq!([admitted([pods]), admitted([secrets])], [[50]; 2]);
        assert_eq!(admitted([leases, pods, secrets]), [10, 20, 20]);
    }

    #[test]
    fn the_limit_begins_at_half_and_grows_beyond_what_was_measured() {
        let bucket = Bucket::new(RATE, Duration::ZERO);
        let rates = [Duration::ZERO, RECOVERY_TIME, THROTTLED_TIME_MAX].map(|now| bucket.rate(now));
        assert_eq!(rates, [RATE / 2, RATE, 29 * RATE / 2]);
        assert_eq!(Bucket::new(0, Duration::ZERO).rate(RECOVERY_TIME), MEASURED_RATE_MIN);
    }

    /// Under lasting overload the limit never ends, and partitions have to be moved all the same.
    #[test]
    fn followers_count_as_behind_while_the_limit_is_below_what_they_were_sent() {
        let mut bucket = Bucket::new(RATE, Duration::ZERO);
        assert_eq!([Duration::ZERO, RECOVERY_TIME].map(|now| bucket.is_recovering(now)), [true, false]);
        assert!(!bucket.is_over(RECOVERY_TIME));
        bucket.catching_up(RATE, RECOVERY_TIME / 2);
        assert!(bucket.is_recovering(RECOVERY_TIME));
    }

    #[test]
    fn it_stays_low_for_a_follower_that_fills_the_link_and_for_no_other() {
        let now = RECOVERY_TIME / 2;
        let is_low = [RATE, RATE * 3 / 4].map(|sent| {
            let mut bucket = Bucket::new(RATE, Duration::ZERO);
            bucket.catching_up(sent, now);
            bucket.rate(now) == RATE / 2
        });
        assert_eq!(is_low, [true, false]);
    }
}
