//! How quick a server is, by a measure that is the same for all, whatever they own or lead: how long it waits for a ping of PD.

use std::collections::VecDeque;
use std::time::Duration;

/// With periods of 2 s these are 62.5 ms apart, and meet every part of the 100 ms in which Linux enforces a CPU limit.
const SAMPLES_PER_PERIOD: u32 = 32;
/// So many periods count.
const PERIODS_KEPT: usize = 5;
/// A period is a lease, so that the reports of all servers are of nearly the same time; but no shorter than this.
const PERIOD_MIN: Duration = Duration::from_secs(2);

/// How long a server has waited for pings in the last five periods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delay {
    /// The mean of the third worst period: one or two pauses do not raise it.
    pub lasting: Duration,
    /// The mean of all: any pause does.
    pub mean: Duration,
}

/// Says when to ping, and makes a [`Delay`] of when the answers came. The time is an argument, and must not go back.
#[derive(Debug)]
pub struct DelayMeter {
    interval: Duration,
    due: Duration,
    samples: Vec<Duration>,
    /// The mean of each, the newest first.
    periods: VecDeque<Duration>,
}

impl DelayMeter {
    /// For a server with this leader's lease.
    pub fn new(lease: Duration, now: Duration) -> DelayMeter {
        let interval = lease.max(PERIOD_MIN) / SAMPLES_PER_PERIOD;
        DelayMeter { interval, due: now + interval, samples: Vec::new(), periods: VecDeque::new() }
    }

    /// When to ask next.
    pub fn due(&self) -> Duration {
        self.due
    }

    /// A ping was answered. It counts from when it was due, and so does each that became due meanwhile: requests would have waited
    /// as long. Returns the delay at the end of a period, from the third one on.
    pub fn answered(&mut self, now: Duration) -> Option<Delay> {
        while self.samples.len() < SAMPLES_PER_PERIOD as usize {
            self.samples.push(now.checked_sub(self.due)?);
            self.due += self.interval;
        }
        // One pause spoils one period, however long it is.
        self.due = self.due.max(now);
        self.periods.push_front(self.samples.drain(..).sum::<Duration>() / SAMPLES_PER_PERIOD);
        self.periods.truncate(PERIODS_KEPT);
        let mut sorted = Vec::from(self.periods.clone());
        sorted.sort_unstable();
        let mean = sorted.iter().sum::<Duration>().div_f64(sorted.len() as f64);
        Some(Delay { lasting: *sorted.iter().nth_back(PERIODS_KEPT / 2)?, mean })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first five that are reported, lasting and mean, where `comes` says when what was due at some time is answered. All in milliseconds.
    fn reported(comes: impl Fn(u64) -> u64) -> Vec<(u128, u128)> {
        let mut meter = DelayMeter::new(PERIOD_MIN, Duration::ZERO);
        let ask = || {
            let due = u64::try_from(meter.due().as_millis()).unwrap();
            meter.answered(meter.due() + Duration::from_millis(comes(due) - due))
        };
        let delays = std::iter::repeat_with(ask).flatten();
        delays.take(5).map(|delay| (delay.lasting.as_millis(), delay.mean.as_millis())).collect()
    }

    #[test]
    fn a_limit_on_the_cpu_is_seen_whenever_in_its_100_ms_the_process_runs() {
        for phase in 0..100 {
            let delays = reported(|due| (due..).find(|now| (now + phase) % 100 < 10).unwrap());
            assert!(delays.iter().all(|(lasting, _)| (35..=50).contains(lasting)), "{phase}: {delays:?}");
        }
    }

    #[test]
    fn one_long_pause_raises_only_the_mean_and_is_forgotten() {
        let delays = reported(|due| if due == 1000 { 60_000 } else { due + 1 });
        assert!(delays.iter().all(|(lasting, _)| *lasting == 1), "{delays:?}");
        assert!(delays[2].1 > 1000 && delays[3].1 == 1, "{delays:?}");
    }
}
