//! The worst second of a steady load before and after something began, less the time for which the machine itself stood still.
//!
//! A virtual machine may do that at a fixed beat: then the half that it falls into has the worst second, whatever the store does.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use base::{Clock, SystemClock, before};

/// For so long at a time the witness sleeps, who asks nothing of the store.
const NAP: Duration = Duration::from_millis(5);
/// Woken later than this it has not just waited for a core: several time slices of Linux's scheduler.
const LATE: Duration = Duration::from_millis(15);

/// For each second of a load the longest time for which the load generator itself was not run, in it or beside it.
#[derive(Debug, Default)]
pub(super) struct Standstills(BTreeMap<usize, Duration>);

impl Standstills {
    /// Notes those that come while `load` runs, whose seconds count from now.
    pub(super) async fn during<T>(&mut self, load: impl Future<Output = T>) -> T {
        let (mut load, began) = (pin!(load), SystemClock.now());
        loop {
            let due = SystemClock.now() + NAP;
            if let Some(done) = before(&SystemClock, due, &mut load).await {
                return done;
            }
            self.note(due - began, SystemClock.now() - began);
        }
    }

    fn note(&mut self, due: Duration, woken: Duration) {
        if woken > due + LATE {
            let [first, last] = [due, woken].map(|time| time.as_secs() as usize);
            for second in first.saturating_sub(1)..=last + 1 {
                let longest = self.0.entry(second).or_default();
                *longest = (woken - due).max(*longest);
            }
        }
    }

    /// What a row tells of the 99.9th percentile of each second, in ms, when something began with the second `begun`. Equally many
    /// count on both sides: of more seconds the worst one is worse.
    pub(super) fn extras(&self, tails: &[f64], begun: usize) -> [(&'static str, f64); 4] {
        let count = begun.saturating_sub(1).min(tails.len().saturating_sub(begun));
        // Without the first second, which has connections and caches that are new.
        let [quiet, then] =
            [begun - count, begun].map(|first| tails.iter().enumerate().skip(first).take(count));
        let excused = |(second, tail): (usize, &f64)| {
            tail - self.0.get(&second).map_or(0.0, |still| still.as_secs_f64() * 1000.0)
        };
        let whole = |(_, tail): (usize, &f64)| *tail;
        [
            ("worst p99.9 ms, quiet", worst(quiet.clone().map(excused))),
            ("worst p99.9 ms, then", worst(then.clone().map(excused))),
            ("with standstills, quiet", worst(quiet.map(whole))),
            ("with standstills, then", worst(then.map(whole))),
        ]
    }
}

fn worst(tails: impl Iterator<Item = f64>) -> f64 {
    tails.fold(0.0, f64::max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_counts_but_for_as_long_as_the_witness_had_it_too() {
        let tails = [99.0, 3.0, 2.0, 2.0, 2.0, 2.0, 80.0, 2.0, 4.0, 99.0];
        let (mut standstills, due) = (Standstills::default(), Duration::from_secs(6));
        for (late, then) in [(LATE, 80.0), (2 * LATE, 50.0), (6 * LATE, 4.0), (2 * LATE, 4.0)] {
            standstills.note(due, due + late);
            assert_eq!(standstills.extras(&tails, 5).map(|(_, number)| number), [3.0, then, 3.0, 80.0]);
        }
    }
}
