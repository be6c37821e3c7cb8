//! A border has to be a good one for a while before a partition is split there.
//!
//! The newest changes are those of a second or two. What is hot moves on, as from one large Job to the next, and a split is for ever.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use model::Key;

use super::border::{has_both_sides, lasting_border};

/// So long after a border was found, both of its sides must still be written.
const TRIAL_TIME_MIN: Duration = Duration::from_secs(10);

/// A border for each partition that is written too much, by its place, and when it was found.
#[derive(Debug, Default)]
pub(super) struct Trials(BTreeMap<usize, (Key, Duration)>);

impl Trials {
    /// The first of the `hot` places that has a border which has stood its trial. Where one has not, another one is tried.
    pub(super) fn passed(
        &mut self,
        hot: &[usize],
        now: Duration,
        newest_puts: impl Fn(usize) -> Vec<Bytes>,
    ) -> Option<(usize, Key)> {
        self.0.retain(|place, _| hot.contains(place));
        for &place in hot {
            let trial = self.0.get(&place);
            if trial.is_some_and(|(_, since)| now < *since + TRIAL_TIME_MIN) {
                continue;
            }
            let puts = newest_puts(place);
            if let Some((border, _)) = trial.filter(|(border, _)| has_both_sides(border, &puts)) {
                return Some((place, border.clone()));
            }
            match lasting_border(&puts) {
                Some(border) => self.0.insert(place, (border, now)),
                None => self.0.remove(&place),
            };
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pods_of(job: u64) -> Vec<Bytes> {
        (0..100).map(|at| format!("/pods/job-{job}-{}", at % 10).into()).collect()
    }

    /// When two hot partitions are split first within ten minutes, which of them, and where.
    fn first_split(puts: impl Fn(usize, u64) -> Vec<Bytes>) -> Option<(u64, usize, String)> {
        let mut trials = Trials::default();
        (0..600).find_map(|secs| {
            let (place, border) =
                trials.passed(&[0, 1], Duration::from_secs(secs), |place| puts(place, secs))?;
            Some((secs, place, border.to_string()))
        })
    }

    #[test]
    fn a_hot_spot_that_moves_on_is_split_only_where_it_stays() {
        assert_eq!(first_split(|_, secs| pods_of(secs / 9)), None);
        assert_eq!(first_split(|_, secs| pods_of((secs / 9).min(3))), Some((40, 0, "/pods/job-3-5".into())));
    }

    #[test]
    fn one_that_moves_does_not_keep_a_cooler_one_from_being_split() {
        let puts = |place, secs| pods_of(if place == 0 { secs } else { 7 });
        assert_eq!(first_split(puts), Some((10, 1, "/pods/job-7-5".into())));
    }

    #[test]
    fn where_all_is_being_deleted_by_then_nothing_is_split() {
        assert_eq!(first_split(|_, secs| if secs < 5 { pods_of(0) } else { Vec::new() }), None);
    }

    #[test]
    fn a_trial_begins_anew_when_the_partition_was_cool_in_between() {
        let mut trials = Trials::default();
        let looks: [(u64, &[usize]); 4] = [(0, &[0]), (5, &[]), (10, &[0]), (20, &[0])];
        let passed =
            looks.map(|(secs, hot)| trials.passed(hot, Duration::from_secs(secs), |_| pods_of(0)).is_some());
        assert_eq!(passed, [false, false, false, true]);
    }
}
