//! What many seeds have reached: that all of them pass means nothing if nothing happens in them.

use sim::Report;

/// After so many runs it shows what seeds reach, whichever they are.
const ENOUGH_RUNS: u64 = 1000;

/// Of so many runs at least one has to reach each of these: far more do, so that no draw of seeds is too unlucky.
const ONE_OF: u64 = 100;

/// Whether a run has reached something.
type Tells = fn(&Report) -> bool;

/// What the simulation is there for.
const KINDS: [(&str, Tells); 7] = [
    ("clients write", |report| report.revision > 20),
    ("a process is killed", |report| report.kills > 0),
    // Once at the end of every run.
    ("history is compacted while clients work", |report| report.compactions > 1),
    ("there are several partitions", |report| report.partitions > 1),
    ("owners beside the leader write", |report| report.owned > 0),
    ("batches share a commit", |report| report.groups > 0),
    ("the outcome of one that they share is unclear", |report| report.unclear_groups > 0),
];

/// How many runs have reached what.
#[derive(Default)]
pub(crate) struct Reached {
    runs: u64,
    counts: [u64; KINDS.len()],
}

impl Reached {
    /// Counts a run.
    pub(crate) fn add(&mut self, report: &Report) {
        self.runs += 1;
        for (count, (_, is_reached)) in self.counts.iter_mut().zip(KINDS) {
            *count += u64::from(is_reached(report));
        }
    }

    /// A line for each kind; none of a single seed.
    pub(crate) fn all(&self) -> impl Iterator<Item = String> {
        let kinds = self.counts.into_iter().zip(KINDS).filter(|_| self.runs > 1);
        kinds.map(|(count, (kind, _))| format!("{count:>6} in which {kind}"))
    }

    /// A line for each kind that too few runs have reached; none while there are too few runs to say.
    pub(crate) fn missed(&self) -> Vec<String> {
        if self.runs < ENOUGH_RUNS {
            return Vec::new();
        }
        let kinds = self.counts.iter().zip(KINDS).filter(|(count, _)| *count * ONE_OF < self.runs);
        kinds.map(|(count, (kind, _))| format!("only in {count} of {} runs {kind}", self.runs)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn missed(runs: u64, busy: u64) -> Vec<String> {
        let full = Report {
            revision: 50,
            kills: 9,
            compactions: 4,
            partitions: 3,
            owned: 7,
            groups: 2,
            unclear_groups: 1,
            ..Report::default()
        };
        let mut reached = Reached::default();
        for run in 0..runs {
            // All but kills.
            let kills = if run < busy { full.kills } else { 0 };
            reached.add(&Report { kills, ..full.clone() });
        }
        reached.missed()
    }

    #[test]
    fn what_hardly_any_of_many_runs_reaches_is_missed() {
        assert_eq!(missed(ENOUGH_RUNS, 9), ["only in 9 of 1000 runs a process is killed"]);
        assert_eq!(missed(ENOUGH_RUNS, 10), [""; 0]);
        assert_eq!(missed(ENOUGH_RUNS - 1, 0), [""; 0], "too few to say");
    }

    #[test]
    fn runs_in_which_nothing_happens_miss_everything() {
        let mut reached = Reached::default();
        (0..ENOUGH_RUNS)
            .for_each(|_| reached.add(&Report { compactions: 1, partitions: 1, ..Report::default() }));
        assert_eq!(reached.missed().len(), KINDS.len());
    }
}
