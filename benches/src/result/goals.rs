//! How far a run is from [the numbers that Orlop is meant to reach](list::GOALS).

mod list;

use std::cell::Cell;

use super::{Measurement, Missing, Results, Spread, firsts};

/// A number that has to stay on one side of a bound, for several rows.
struct Goal {
    what: &'static str,
    bound: Bound,
    /// Whether it is meant for this row on this system: one case.
    is_for: fn(&Measurement) -> bool,
    /// Of one round of a case; nothing where what it is compared with was not measured.
    number: fn(Round<'_>) -> Option<f64>,
}

#[derive(Clone, Copy)]
enum Bound {
    AtMost(f64),
    AtLeast(f64),
}

/// A measurement among those of its round. Only these are compared: the machine changes its pace between rounds.
#[derive(Clone, Copy)]
struct Round<'r> {
    results: &'r Results,
    measured: &'r Measurement,
    /// Set when it is compared with what has failed in some round.
    is_incomplete: &'r Cell<bool>,
}

impl<'r> Round<'r> {
    /// Another row on another system.
    fn beside(self, row: &str, system: &str) -> Option<&'r Measurement> {
        if self.results.missing.iter().any(|missing| missing.row == row && missing.system == system) {
            self.is_incomplete.set(true);
        }
        let round = self.measured.round;
        let mut all = self.results.measurements.iter();
        all.find(|other| other.round == round && other.row == row && other.system == system)
    }

    /// As a multiple of the same on another system.
    fn times(self, system: &str, number: fn(&Measurement) -> Option<f64>) -> Option<f64> {
        Some(number(self.measured)? / number(self.beside(&self.measured.row, system)?)?)
    }

    /// As a multiple of the same in another row.
    fn times_row(self, row: &str, number: fn(&Measurement) -> Option<f64>) -> Option<f64> {
        Some(number(self.measured)? / number(self.beside(row, &self.measured.system)?)?)
    }
}

impl Bound {
    /// By how much a number is on the wrong side; not above 0 where it is on the right one.
    fn missed_by(self, number: f64) -> f64 {
        match self {
            Bound::AtMost(most) => number - most,
            Bound::AtLeast(least) => least - number,
        }
    }

    fn text(self) -> String {
        let (sign, number) = match self {
            Bound::AtMost(most) => ("≤", most),
            Bound::AtLeast(least) => ("≥", least),
        };
        format!("{sign} {}", (number * 100.0).round() / 100.0)
    }
}

impl Goal {
    /// The names of its cases with their numbers, the best one first; and whether something has failed that they are made of.
    fn cases(&self, results: &Results) -> (Vec<(String, Spread)>, bool) {
        let is_incomplete = &Cell::new(results.missing.iter().any(|missing| self.lacks(missing)));
        let meant = results.measurements.iter().filter(|measured| (self.is_for)(measured));
        let named = firsts(meant.map(|measured| (measured.row.as_str(), measured.system.as_str())));
        let case = |(row, system)| {
            let number = |measured: &Measurement| (self.number)(Round { results, measured, is_incomplete });
            // Nothing of nothing is no ratio.
            let spread =
                results.spread(row, system, |measured| number(measured).filter(|it| !it.is_nan()))?;
            let on = if system == "orlop" { String::new() } else { format!(" on {system}") };
            Some((format!("{row}{on}"), spread))
        };
        let mut cases: Vec<_> = named.into_iter().filter_map(case).collect();
        let missed_by = |(_, spread): &(String, Spread)| self.bound.missed_by(spread.median);
        cases.sort_by(|one, other| missed_by(one).total_cmp(&missed_by(other)));
        (cases, is_incomplete.get())
    }

    fn lacks(&self, Missing { row, system, .. }: &Missing) -> bool {
        (self.is_for)(&Measurement { row: row.clone(), system: system.clone(), ..Measurement::default() })
    }

    /// Its line of the table; none where the run has no case of it.
    fn line(&self, results: &Results) -> Option<String> {
        let ((cases, is_incomplete), what, bound) = (self.cases(results), self.what, self.bound.text());
        let Some(((_, best), (name, worst))) = cases.first().zip(cases.last()) else {
            return is_incomplete.then(|| format!("| {what} | {bound} | **incomplete** |  |  |  |\n"));
        };
        let within = cases.iter().filter(|(_, spread)| self.bound.missed_by(spread.median) <= 0.0).count();
        let reached = match within {
            some if is_incomplete => format!("**incomplete**: in {some} of {}", cases.len()),
            0 => "**no**".to_owned(),
            all if all == cases.len() => "yes".to_owned(),
            some => format!("**in {some} of {}**", cases.len()),
        };
        let best = if cases.len() > 1 { format!("{:.2}", best.median) } else { String::new() };
        let worst = worst.text(2);
        Some(format!("| {what} | {bound} | {reached} | {best} | {worst} | {name} |\n"))
    }
}

/// A table of the goals of which the run has cases, in Markdown; empty where it has none. A case counts by the median of its rounds.
pub(crate) fn goals(results: &Results) -> String {
    const HEAD: &str =
        "| goal | bound | reached | best case | worst case | which is |\n|---|---|---|---|---|---|\n";
    let lines: String = list::GOALS.iter().filter_map(|goal| goal.line(results)).collect();
    if lines.is_empty() { lines } else { format!("{HEAD}{lines}") }
}

#[cfg(test)]
mod tests {
    use super::super::tests::results;
    use super::*;

    fn line(results: &Results, what: &str) -> String {
        goals(results).lines().find(|line| line.contains(what)).unwrap().to_owned()
    }

    #[test]
    fn a_round_is_compared_with_the_same_round_of_the_other() {
        // The medians, 20 and 100, would be within the bound.
        let orlop = [(1, 10.0), (1, 20.0), (1, 50.0)];
        let run = results(&[("orlop", &orlop), ("etcd", &[(1, 200.0), (1, 40.0), (1, 100.0)])]);
        assert_eq!(
            line(&run, "CPU of a write, × etcd's"),
            "| CPU of a write, × etcd's | ≤ 0.33 | **no** |  | 0.50 (0.05–0.50) | create/512b-300c |"
        );
    }

    #[test]
    fn a_goal_is_reached_when_all_its_cases_are_and_the_worst_is_named() {
        let mut run = results(&[("orlop", &[(250, 1.0)]), ("etcd", &[(100, 1.0)])]);
        assert!(line(&run, "writes a second").contains("| ≥ 2.5 | yes |"));
        let mut more = results(&[("orlop", &[(200, 1.0)]), ("etcd", &[(100, 1.0)])]).measurements;
        more.iter_mut().for_each(|measured| measured.row = "update/2k-1000c".into());
        run.measurements.splice(..0, more);
        assert!(line(&run, "writes a second").ends_with("| **in 1 of 2** | 2.50 | 2.00 | update/2k-1000c |"));
    }

    #[test]
    fn an_expiry_that_has_left_keys_reaches_nothing() {
        let reached = |left| {
            let mut run = results(&[("orlop", &[(1, 1.0)])]);
            let numbers = [
                ("worst p99.9 ms, quiet", 3.0),
                ("worst p99.9 ms, then", 3.0),
                ("keys left when the updates end", left),
            ];
            run.measurements[0].row = "expiry/updates".into();
            run.measurements[0].extra.extend(numbers.map(|(name, number)| (name.into(), number)));
            line(&run, "compaction or expiry").contains("| yes |")
        };
        assert_eq!([0.0, 9.0].map(reached), [true, false]);
    }

    #[test]
    fn nothing_is_said_of_what_was_not_measured() {
        assert_eq!(goals(&results(&[("orlop", &[(1, 1.0)])])), "");
        assert!(!goals(&results(&[("orlop", &[(1, 1.0)]), ("etcd", &[(1, 9.0)])])).contains("floor"));
    }

    #[test]
    fn a_goal_is_not_reached_by_what_is_left_after_a_failure() {
        let after_failure = |measured: &[_], row: &str, system: &str| {
            let mut run = results(measured);
            run.missing.push(Missing { row: row.into(), system: system.into(), reason: String::new() });
            line(&run, "writes a second").split(" | ").nth(2).unwrap().to_owned()
        };
        let both: [(_, &[_]); 2] = [("orlop", &[(250, 1.0)]), ("etcd", &[(100, 1.0)])];
        assert_eq!(after_failure(&both, "update/2k-1000c", "orlop"), "**incomplete**: in 1 of 1");
        assert_eq!(after_failure(&both, "create/512b-300c", "etcd"), "**incomplete**: in 1 of 1");
        assert_eq!(after_failure(&both[..1], "create/512b-300c", "etcd"), "**incomplete**");
        assert_eq!(after_failure(&both, "create/512b-300c", "kine"), "yes");
    }
}
