//! The loads. A scenario is played on an empty store and gives one row or more: what is written in one phase is what
//! the next one reads.

mod aged;
mod cold;
mod crowd;
mod fleet;
mod history;
mod latency;
mod objects;
mod overload;
mod pods;
mod probes;
mod raw;
mod scattered;
mod sizes;
mod stage;
mod stalls;
mod starts;
mod straggler;
mod takeover;
mod watches;

use std::fmt;
use std::time::Duration;

use crate::connection::Error;
use crate::system::System;
pub(crate) use stage::Stage;
use straggler::Role;

/// What is played on one store.
pub(crate) struct Scenario {
    pub(crate) name: String,
    pub(crate) about: &'static str,
    /// The rows that it gives, in their order.
    pub(crate) rows: Vec<String>,
    /// How large its values are.
    pub(crate) value_bytes: usize,
    play: Play,
}

#[derive(Clone, Copy)]
enum Play {
    Objects { clients: usize },
    NodeLeases,
    Cold,
    Reboot,
    KubeBrain,
    Pods,
    Unlimited,
    WatchFanOut(watches::FanOut),
    WatchIdle,
    WatchStart,
    Expiry { row: &'static str, lease_keys: u64 },
    Compaction,
    Reclaiming,
    Scattered,
    Start,
    StartAfterReboot,
    Fleet,
    Latency,
    CrowdOfReaders,
    CrowdOfWriters,
    Overload { row: &'static str, clients: usize },
    Straggler(Role),
    Takeover { row: &'static str, going: takeover::Going },
    Raw,
    Aged,
    Size { keys: u64 },
}

/// Scenarios whose rows a goal compares with one another.
#[derive(Clone, Copy, PartialEq)]
enum Series {
    /// Requests, and the fsyncs and transactions that they are made of.
    Below,
    Sizes,
}

/// How large and how long everything is.
#[derive(Clone, Debug)]
pub(crate) struct Scale {
    pub(crate) rounds: usize,
    /// The time of one phase.
    pub(crate) phase: Duration,
    /// Pods of the list rows.
    pub(crate) pods: u64,
    /// Lease objects of nodes.
    pub(crate) node_leases: u64,
    /// Keys that expire.
    pub(crate) expiring: u64,
    /// The time from the grant of their leases to their expiry.
    pub(crate) expiry_after: Duration,
    /// How often history is compacted; it is quiet for twice that time before.
    pub(crate) compact_every: Duration,
    /// Keys of a store that is started.
    pub(crate) start_keys: u64,
    /// Keys of a store whose objects are read after a restart, and of one whose leader goes.
    pub(crate) cold_keys: u64,
    /// Keys of the stores whose sizes are compared.
    pub(crate) sizes: Vec<u64>,
    /// How often objects come and go until a server is old: 40,000 writes each time.
    pub(crate) generations: u64,
    /// When a row of one system is given up.
    pub(crate) row_time_max: Duration,
    /// When a scenario on one system is given up.
    pub(crate) scenario_time_max: Duration,
}

impl Scale {
    pub(crate) fn full() -> Scale {
        Scale {
            rounds: 3,
            phase: Duration::from_secs(2),
            pods: 150_000,
            node_leases: 100_000,
            expiring: 100_000,
            expiry_after: Duration::from_secs(60),
            compact_every: Duration::from_secs(30),
            start_keys: 1_000_000,
            cold_keys: 200_000,
            sizes: vec![10_000, 100_000, 1_000_000],
            generations: 12,
            row_time_max: Duration::from_secs(600),
            scenario_time_max: Duration::from_secs(1800),
        }
    }

    pub(crate) fn quick() -> Scale {
        Scale {
            rounds: 2,
            phase: Duration::from_secs(2),
            pods: 15_000,
            node_leases: 10_000,
            expiring: 10_000,
            expiry_after: Duration::from_secs(30),
            compact_every: Duration::from_secs(5),
            start_keys: 100_000,
            cold_keys: 20_000,
            sizes: vec![10_000, 100_000],
            generations: 2,
            row_time_max: Duration::from_secs(60),
            scenario_time_max: Duration::from_secs(180),
        }
    }
}

impl fmt::Display for Scale {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "phases of {} s, {} pods, {} node leases, {} expiring keys, {} keys at a start",
            self.phase.as_secs_f64(),
            self.pods,
            self.node_leases,
            self.expiring,
            self.start_keys
        )
    }
}

/// Which rows are wanted.
pub(crate) struct Rows(Vec<String>);

/// What `--quick` measures unless rows are named.
const QUICK: [&str; 11] = [
    "create/512b-1c",
    "create/512b-300c",
    "update/512b-300c",
    "get/512b-300c",
    "delete/512b-300c",
    "node-lease",
    "list",
    "stream",
    "count",
    "probe/16c",
    "watch/100",
];

impl Rows {
    pub(crate) fn new(named: &[String], quick: bool) -> Rows {
        match named.is_empty() && quick {
            true => Rows(QUICK.iter().map(|name| (*name).to_owned()).collect()),
            false => Rows(named.to_vec()),
        }
    }

    /// Whether this row is one of them: its name is there, or the beginning of its name up to a slash or a dash.
    pub(crate) fn want(&self, row: &str) -> bool {
        let begins = |name: &String| row.strip_prefix(name.as_str()).is_some_and(ends_a_part);
        self.0.is_empty() || self.0.iter().any(begins)
    }

    /// An error that names what is the name of no row.
    pub(crate) fn must_exist(&self, scenarios: &[Scenario]) -> Result<(), Error> {
        let mut rows = scenarios.iter().flat_map(|scenario| &scenario.rows);
        match self.0.iter().find(|name| !rows.clone().any(|row| Rows(vec![(*name).clone()]).want(row))) {
            Some(unknown) if rows.next().is_some() => {
                Err(format!("no row has the name {unknown}: --list prints them").into())
            }
            _ => Ok(()),
        }
    }
}

fn ends_a_part(rest: &str) -> bool {
    rest.is_empty() || rest.starts_with('/') || rest.starts_with('-')
}

/// The sizes of values, with their names in rows.
const VALUES: [(&str, usize); 3] = [("512b", 512), ("2k", 2048), ("10k", 10 << 10)];
/// How many clients work at a time.
const CLIENTS: [usize; 4] = [1, 16, 300, 1000];

fn of_single_objects() -> Vec<Scenario> {
    let mut all = Vec::new();
    for (name, value_bytes) in VALUES {
        for clients in CLIENTS {
            let name = format!("{name}-{clients}c");
            let rows =
                ["create", "update", "get", "hot", "delete"].map(|phase| format!("{phase}/{name}")).to_vec();
            let about =
                "kube-apiserver's create, update, read (hot: of the same 2,000) and delete of single objects";
            all.push(Scenario { name, about, rows, value_bytes, play: Play::Objects { clients } });
        }
    }
    all
}

/// Every scenario.
pub(crate) fn all(scale: &Scale) -> Vec<Scenario> {
    let mut all = of_single_objects();
    let mut add = |name: &str, about, rows: &[&str], value_bytes, play| {
        let rows = rows.iter().map(|row| (*row).to_owned()).collect();
        all.push(Scenario { name: name.to_owned(), about, rows, value_bytes, play });
    };
    add("node leases", "lease objects of nodes updated in turn", &["node-lease/300c"], 400, Play::NodeLeases);
    add("cold reads", "all objects read after a restart, also from the disk", &cold::ROWS, 512, Play::Cold);
    add(
        "reboot",
        "all pods read after a start with no file in memory",
        &cold::REBOOT_ROWS,
        2048,
        Play::Reboot,
    );
    let rows = ["kubebrain/insert", "kubebrain/insert-read", "kubebrain/delete"];
    add("kubebrain", "the runs of KubeBrain's published table", &rows, 512, Play::KubeBrain);
    let about = "lists of all pods: in pages, streamed, counted, probed, and under 2,000 updates a second";
    add("pods", about, &pods::ROWS, 2048, Play::Pods);
    let about = "from a write to the last watcher of its prefix";
    for fan_out @ (row, ..) in watches::ROWS {
        add(row, about, &[row], 512, Play::WatchFanOut(fan_out));
    }
    let about = "the memory of watchers that hear nothing";
    add("idle watchers", about, &[watches::IDLE_ROW], 512, Play::WatchIdle);
    let about = "watches that begin in the past";
    add("old watches", about, &watches::PAST_ROWS, 512, Play::WatchStart);
    let about = "updates while many keys expire";
    for (row, lease_keys) in history::EXPIRY_ROWS {
        add(row, about, &[row], 512, Play::Expiry { row, lease_keys });
    }
    let about = "updates while history is compacted again and again";
    add("compaction", about, &["compaction/updates"], 512, Play::Compaction);
    let about = "updates while a compaction frees two versions of every pod, and the disk afterwards";
    add("reclaiming", about, &[history::RECLAIMING_ROW], 2048, Play::Reclaiming);
    let about = "behind updates all over a store and a restart: lists of the past, a watch, a compaction";
    add("scattered", about, &scattered::ROWS, 2048, Play::Scattered);
    let rows = ["start/killed", "start/clean"];
    add("start", "the start of a server on many keys", &rows, 512, Play::Start);
    let about = "the start of a server on many keys, with no file in memory";
    add("start after a reboot", about, &[starts::REBOOT_ROW], 512, Play::StartAfterReboot);
    let about = "what each server of a fleet pays, by where clients are and who owns their keys";
    add("fleet", about, &fleet::rows(), 512, Play::Fleet);
    let about = "one request by itself, and beside 1,000 creates a second: for --round-trip";
    add("latency", about, &latency::ROWS, 512, Play::Latency);
    let about = "64 clients move megabytes at the same moment, beside node leases: for --bandwidth";
    add("many lists", about, &[crowd::LIST_ROW], 10 << 10, Play::CrowdOfReaders);
    add("large objects", about, &[crowd::CREATE_ROW], 1_000_000, Play::CrowdOfWriters);
    let about = "more creates than a fleet on one machine answers in time, beside node leases";
    for (row, value_bytes, clients) in overload::ROWS {
        add(row, about, &[row], value_bytes, Play::Overload { row, clients });
    }
    let about = "one server stands still for 90 ms of every 100, and clients use the others";
    for (name, role) in [("slow follower", Role::Follower), ("slow leader", Role::Leader)] {
        add(name, about, &role.rows(), 512, Play::Straggler(role));
    }
    let about = "how long clients of the other servers wait when the leader of a fleet goes, or an owner";
    for (row, going) in takeover::ROWS {
        add(row, about, &[row], 512, Play::Takeover { row, going });
    }
    let about = "what lies below: appended files, the engine by itself (floor), plain transactions (tikv-1)";
    add("raw", about, &raw::ROWS, 512, Play::Raw);
    let about = "the same loads on a new server, and when many objects have come and gone there";
    add("aged", about, &Vec::from_iter(aged::rows().iter().map(String::as_str)), 512, Play::Aged);
    for &keys in &scale.sizes {
        let name = sizes::name(keys);
        let rows = sizes::PHASES.map(|phase| format!("size-{phase}/{name}"));
        let about = "the same loads on stores of different sizes";
        add(&format!("size {name}"), about, &rows.each_ref().map(String::as_str), 512, Play::Size { keys });
    }
    // Last: for ten seconds after gigabytes of memory were freed, a virtual machine's fsyncs may take 200 ms.
    let rows = pods::UNLIMITED_ROWS.map(|(row, _)| row);
    add("unlimited", "all pods in one answer", &rows, 2048, Play::Unlimited);
    all
}

/// Each round of each scenario, in the order in which they are played. Those of a series take turns, where the first of them
/// stands: a machine changes its pace within an hour by more than the rows differ that are compared.
pub(crate) fn turns<'s>(mut scenarios: Vec<&'s Scenario>, scale: &Scale) -> Vec<(&'s Scenario, usize)> {
    let mut turns = Vec::new();
    while !scenarios.is_empty() {
        let first = scenarios.remove(0);
        let mut series = vec![first];
        series.extend(
            scenarios.extract_if(.., |other| first.series().is_some() && other.series() == first.series()),
        );
        for round in 0..scale.rounds {
            turns.extend(series.iter().map(|scenario| (*scenario, round)));
        }
    }
    turns
}

/// The scenarios and their rows, for people.
pub(crate) fn listed(scenarios: &[Scenario]) -> String {
    let lines = scenarios.iter().flat_map(|scenario| {
        let about = scenario.about;
        scenario.rows.iter().map(move |row| format!("{row:<24} {about}"))
    });
    lines.collect::<Vec<_>>().join("\n")
}

impl Scenario {
    /// Who plays it unless systems are named: so that all of it takes two hours or so. kine would take minutes to be filled, and cannot
    /// keep the pace of the steady loads; most rows of a fleet would measure the TiKV server of the tests.
    pub(crate) fn systems(&self) -> Vec<System> {
        use System::{Etcd, Floor, Kine, Orlop, Tikv};
        match (self.play, self.value_bytes) {
            (Play::Objects { clients: objects::MANY }, 512) => {
                vec![Floor(0), Orlop(1), Etcd(1), Kine, Tikv(1), Tikv(2), Tikv(3), Tikv(4)]
            }
            (Play::Objects { clients: 1 }, 512) => vec![Floor(0), Orlop(1), Etcd(1), Kine],
            (Play::Objects { .. } | Play::NodeLeases, _) => vec![Floor(0), Orlop(1), Etcd(1)],
            (Play::KubeBrain, _) => vec![Orlop(1), Etcd(1), Kine, Tikv(3)],
            (Play::WatchFanOut(_), _) => vec![Orlop(1), Etcd(1), Tikv(3)],
            (Play::Fleet, _) => vec![Tikv(2), Tikv(3)],
            (Play::Latency | Play::Straggler(_), _) => vec![Etcd(3), Tikv(3)],
            (Play::Takeover { .. } | Play::CrowdOfReaders | Play::CrowdOfWriters, _) => vec![Tikv(3)],
            (Play::Overload { .. }, _) => vec![Tikv(3)],
            (Play::Raw, _) => vec![Floor(0), Tikv(1)],
            (Play::Aged, _) => vec![Orlop(1), Etcd(1), Tikv(1)],
            (Play::Size { keys: 100_000 }, _) => vec![Orlop(1), Orlop(10), Orlop(100), Orlop(1000)],
            (Play::Size { .. }, _) => vec![Orlop(1)],
            _ => vec![Orlop(1), Etcd(1)],
        }
    }

    fn series(&self) -> Option<Series> {
        match (self.play, self.value_bytes) {
            (Play::Objects { clients: 1 | objects::MANY }, 512) | (Play::Raw, _) => Some(Series::Below),
            (Play::Size { .. }, _) => Some(Series::Sizes),
            _ => None,
        }
    }

    /// Plays it. The first error ends it.
    pub(crate) async fn run(&self, stage: &mut Stage<'_>) -> Result<(), Error> {
        match self.play {
            Play::Objects { clients } => objects::phases(stage, self, clients).await,
            Play::NodeLeases => objects::node_leases(stage, self.value_bytes).await,
            Play::Cold => cold::play(stage, self.value_bytes).await,
            Play::Reboot => cold::after_reboot(stage, self.value_bytes).await,
            Play::KubeBrain => objects::kubebrain(stage, self.value_bytes).await,
            Play::Pods => pods::play(stage, self.value_bytes).await,
            Play::Unlimited => pods::unlimited(stage, self.value_bytes).await,
            Play::WatchFanOut(fan_out) => watches::fan_out(stage, fan_out, self.value_bytes).await,
            Play::Latency => latency::play(stage, self.value_bytes).await,
            Play::CrowdOfReaders => crowd::readers(stage, self.value_bytes).await,
            Play::CrowdOfWriters => crowd::writers(stage, self.value_bytes).await,
            Play::Overload { row, clients } => overload::play(stage, row, (self.value_bytes, clients)).await,
            Play::Straggler(role) => straggler::play(stage, role, self.value_bytes).await,
            Play::WatchIdle => watches::idle(stage).await,
            Play::WatchStart => watches::from_the_past(stage, self.value_bytes).await,
            Play::Expiry { row, lease_keys } => {
                history::expiry(stage, row, lease_keys, self.value_bytes).await
            }
            Play::Compaction => history::compaction(stage, self.value_bytes).await,
            Play::Reclaiming => history::reclaiming(stage, self.value_bytes).await,
            Play::Scattered => scattered::play(stage, self.value_bytes).await,
            Play::Start => starts::play(stage, self.value_bytes).await,
            Play::StartAfterReboot => starts::after_reboot(stage, self.value_bytes).await,
            Play::Fleet => fleet::play(stage, self.value_bytes).await,
            Play::Takeover { row, going } => takeover::play(stage, row, going, self.value_bytes).await,
            Play::Raw => raw::play(stage, self.value_bytes).await,
            Play::Aged => aged::play(stage, self.value_bytes).await,
            Play::Size { keys } => sizes::play(stage, keys, self.value_bytes).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_is_named_once_and_found_by_its_parts() {
        let scenarios = all(&Scale::full());
        let rows: Vec<&String> = scenarios.iter().flat_map(|scenario| &scenario.rows).collect();
        assert_eq!(rows.len(), rows.iter().collect::<std::collections::BTreeSet<_>>().len());
        let named = |names: &[&str]| Rows::new(&names.iter().map(|&n| n.into()).collect::<Vec<_>>(), false);
        assert!(named(&["create"]).want("create/512b-1c"));
        assert!(named(&["create/512b-1c"]).want("create/512b-1c"));
        assert!(named(&["create/512b"]).want("create/512b-1c"));
        assert!(!named(&["create/512b-1"]).want("create/512b-16c"));
        assert!(!named(&["watch/1"]).want("watch/10"));
        assert!(named(&[]).want("anything"));
        assert!(named(&["create", "probe"]).must_exist(&scenarios).is_ok());
        let unknown = named(&["creation"]).must_exist(&scenarios).unwrap_err().to_string();
        assert!(unknown.contains("creation") && unknown.contains("--list"), "{unknown}");
    }

    #[test]
    fn scenarios_whose_rows_are_compared_take_turns() {
        let scale = Scale { rounds: 2, ..Scale::full() };
        let scenarios = all(&scale);
        let names = ["512b-1c", "512b-16c", "512b-300c", "start", "raw", "size 10k", "size 1m"];
        let chosen = scenarios.iter().filter(|scenario| names.contains(&scenario.name.as_str())).collect();
        let turns = turns(chosen, &scale).into_iter().map(|(it, round)| format!("{} {round}", it.name));
        assert_eq!(
            turns.collect::<Vec<_>>().join(", "),
            "512b-1c 0, 512b-300c 0, raw 0, 512b-1c 1, 512b-300c 1, raw 1, 512b-16c 0, 512b-16c 1, start 0, \
             start 1, size 10k 0, size 1m 0, size 10k 1, size 1m 1"
        );
    }

    #[test]
    fn what_a_quick_run_measures_exists() {
        assert!(Rows::new(&[], true).must_exist(&all(&Scale::quick())).is_ok());
    }
}
