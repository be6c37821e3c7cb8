//! The worst second of a steady load before and after something began, without those in which the machine itself stood still.
//!
//! A virtual machine may do that at a fixed beat: then the half that it falls into has the worst second, whatever the store does.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use base::{Clock, SystemClock, before};

/// For so long at a time the witness sleeps, who asks nothing of the store.
const NAP: Duration = Duration::from_millis(5);
/// Woken later than this it has not just waited for a core: several time slices of Linux's scheduler.
const LATE: Duration = Duration::from_millis(15);

/// The seconds of a load in which the load generator itself was not run, each with its neighbours.
#[derive(Debug, Default)]
pub(super) struct Standstills(BTreeSet<usize>);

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
            self.0.extend(first.saturating_sub(1)..=last + 1);
        }
    }

    /// What a row tells of the 99.9th percentile of each second, in ms, when something began with the second `begun`. Equally many
    /// count on both sides: of more seconds the worst one is worse.
    pub(super) fn extras(&self, tails: &[f64], begun: usize) -> [(&'static str, f64); 4] {
        // The first second has connections and caches that are new.
        let (left_out, kept): (Vec<_>, Vec<_>) =
            tails.iter().copied().enumerate().skip(1).partition(|(second, _)| self.0.contains(second));
        let (quiet, then) = kept.split_at(kept.partition_point(|(second, _)| *second < begun));
        [
            ("worst p99.9 ms, quiet", worst(quiet.iter().rev().take(then.len()))),
            ("worst p99.9 ms, then", worst(then.iter().take(quiet.len()))),
            ("seconds left out", left_out.len() as f64),
            ("worst p99.9 ms, left out", worst(left_out.iter())),
        ]
    }
}

fn worst<'a>(seconds: impl Iterator<Item = &'a (usize, f64)>) -> f64 {
    seconds.map(|(_, tail)| *tail).fold(0.0, f64::max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_counts_unless_the_witness_had_it_too() {
        let tails = [99.0, 3.0, 2.0, 2.0, 2.0, 2.0, 80.0, 2.0, 4.0];
        let (mut standstills, due) = (Standstills::default(), Duration::from_secs(6));
        for (late, expected) in [(LATE, [3.0, 80.0, 0.0, 0.0]), (2 * LATE, [2.0, 4.0, 3.0, 80.0])] {
            standstills.note(due, due + late);
            assert_eq!(standstills.extras(&tails, 5).map(|(_, number)| number), expected);
        }
    }
}
