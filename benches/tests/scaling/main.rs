//! Where a fleet ends: a simulation with what its steps have cost real servers. `docs/scaling.md` is made of it.
//!
//! To measure anew: run what the page's end says, and this.

#![allow(clippy::unwrap_used, clippy::panic, reason = "a page that cannot be written fails the test")]

mod costs;
mod fleet;
mod machine;

use std::path::Path;
use std::sync::LazyLock;

use costs::{COMMITTED, Cost, Costs, Run, SERIAL_PART, SPREAD};
use fleet::{FED_MAX, Load, Machines, Outcome, Setup};

/// The fleets that the bench has run, and its partitions.
const MEASURED: [usize; 5] = [1, 2, 3, 4, 7];
const PARTITIONS: usize = 12;
/// Those that are only simulated, and their machines.
const FLEETS: [usize; 4] = [1, 4, 16, 64];
const CORES: usize = 8;
const MACHINES: Machines = Machines::Own { cores: CORES, hop_us: 250.0, commit_us: 3000.0, more_us: 1000.0 };
/// Enough to fill any of them: four times as many wrote no more.
const CROWD: Load = Load::Clients(4000);
/// The leases of 100,000 nodes.
const STEADY: Load = Load::Rate(10_000.0);
/// Key and value of an event.
const EVENT_BYTES: f64 = 582.0;

/// A row of the bench on so many servers: each number as it was measured, and as it is simulated.
struct Check {
    clients: usize,
    servers: usize,
    rate: [f64; 2],
    batch: [f64; 2],
    cpu: [f64; 2],
    leader: [f64; 2],
}

static CHECKS: LazyLock<Vec<Check>> = LazyLock::new(|| {
    let run = Run::kept();
    SPREAD.iter().flat_map(|&row| MEASURED.map(|servers| Check::of(&run, row, servers))).collect()
});
static FULL: LazyLock<[Outcome; 4]> = LazyLock::new(|| simulate(CROWD));

fn simulate(load: Load) -> [Outcome; 4] {
    let costs = Run::kept().costs();
    FLEETS.map(|servers| {
        Setup { costs, servers, partitions: servers.max(PARTITIONS), machines: MACHINES, load }.simulate()
    })
}

impl Check {
    fn of(run: &Run, (row, clients): (&str, usize), servers: usize) -> Check {
        let machines = Machines::Shared { cores: 2, bystanders: run.bystanders() };
        let setup = Setup {
            costs: run.costs(),
            servers,
            partitions: PARTITIONS,
            machines,
            load: Load::Clients(clients),
        };
        let outcome = setup.simulate();
        let rate = run.median(row, servers, |one| Some(one["ops"].as_f64()? / one["seconds"].as_f64()?));
        Check {
            clients,
            servers,
            rate: [rate, outcome.writes_per_sec],
            batch: [run.extra(row, servers, COMMITTED), outcome.writes_per_commit],
            cpu: [run.median(row, servers, |one| one["server_cpu_us"].as_f64()), outcome.cpu_us.iter().sum()],
            leader: [run.cpu(row, servers, 1), outcome.cpu_us[0]],
        }
    }

    fn line(&self) -> String {
        let both = |[measured, simulated]: [f64; 2], digits: usize| {
            format!("{measured:.digits$} *{simulated:.digits$}*")
        };
        let cells = [both(self.rate, 0), both(self.batch, 1), both(self.cpu, 0), both(self.leader, 0)];
        format!("| {} | {} | {} |\n", self.clients, self.servers, cells.join(" | "))
    }
}

/// The least and the most that a number of the checks is simulated as, times what was measured.
fn errors(number: impl Fn(&Check) -> [f64; 2]) -> (f64, f64) {
    let ratios = CHECKS.iter().map(number).map(|[measured, simulated]| simulated / measured);
    ratios.fold((f64::MAX, 0.0), |(least, most), ratio| (least.min(ratio), most.max(ratio)))
}

fn costs_table(costs: &Costs) -> String {
    let steps = [
        ("its owner", "evaluating and committing", costs.commit),
        ("its owner", "the call, where the client is its own", costs.serve),
        (
            "else the client's server",
            "the call, and passing it on. The owner too pays for that batch",
            costs.forward,
        ),
        ("an owner that does not lead", "asking for revisions, and telling of the events", costs.ask),
        ("the leader", "its side of that", costs.lend),
        ("every server", "taking in what is published", costs.follow),
        ("the leader, or who passes it on", "sending that to one server", costs.send),
    ];
    steps
        .map(|(who, what, Cost { write, batch })| format!("| {who} | {what} | {write:.1} | {batch:.0} |\n"))
        .concat()
}

/// How many cores the leader keeps busy, and the busiest other server.
fn cores(outcome: &Outcome) -> String {
    let of = |us: f64| format!("{:.1}", us * outcome.writes_per_sec / 1e6);
    let other = outcome.cpu_us[1..].iter().copied().reduce(f64::max);
    format!("{} | {}", of(outcome.cpu_us[0]), other.map(of).unwrap_or_default())
}

fn full_line((servers, outcome): (&usize, &Outcome)) -> String {
    let Outcome { writes_per_sec: rate, writes_per_commit: batch, serial_part, .. } = outcome;
    let gigabits = rate * EVENT_BYTES * 8.0 * (servers - 1).min(FED_MAX) as f64 / 1e9;
    let (thousands, serial, cores) = (rate / 1e3, serial_part * 100.0, cores(outcome));
    let serial = if *servers > 1 { format!("{serial:.0} %") } else { String::new() };
    format!("| {servers} | {thousands:.0} | {batch:.0} | {cores} | {serial} | {gigabits:.1} |\n")
}

fn steady_line((servers, outcome): (&usize, &Outcome)) -> String {
    let Outcome { writes_per_commit: batch, answered_ms, shown_ms, .. } = outcome;
    format!("| {servers} | {batch:.1} | {} | {answered_ms:.0} | {shown_ms:.0} |\n", cores(outcome))
}

fn page() -> String {
    let run = Run::kept();
    let (costs, read, ask) = (run.costs(), run.cpu("fleet/get", 2, 2), run.cpu("fleet/get", 2, 1));
    let range = |(least, most): (f64, f64)| format!("{least:.1} to {most:.1}");
    let create = |servers| CHECKS.iter().find(|check| check.servers == servers).unwrap().cpu[0];
    let parts = [
        ("costs", costs_table(&costs)),
        ("serial part", format!("{:.0}", SERIAL_PART * 100.0)),
        ("serial", format!("{:.1}", costs.serial)),
        ("checks", CHECKS.iter().map(Check::line).collect()),
        ("rate errors", range(errors(|check| check.rate))),
        ("cpu errors", range(errors(|check| check.cpu))),
        ("four to one", format!("{:.1}", create(4) / create(1))),
        ("full", FLEETS.iter().zip(&*FULL).map(full_line).collect()),
        ("steady", FLEETS.iter().zip(&simulate(STEADY)).map(steady_line).collect()),
        ("read", format!("{read:.0}")),
        ("ask", format!("{ask:.1}")),
        ("reads of one", format!("{:.0}", CORES as f64 * 1e3 / read)),
    ];
    let text = include_str!("page.txt").to_owned();
    parts.iter().fold(text, |text, (name, part)| text.replace(&format!("{{{name}}}"), part.trim_end()))
}

#[test]
fn the_page_is_the_one_that_the_simulation_makes() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/scaling.md");
    let expected = page();
    if std::fs::read_to_string(&path).unwrap_or_default() != expected {
        std::fs::write(&path, expected).unwrap();
        panic!("docs/scaling.md was not up to date. It was written anew: look at it and keep it.");
    }
}

#[test]
fn the_fleets_that_were_measured_are_simulated_within_a_half() {
    let numbers: [fn(&Check) -> [f64; 2]; 4] = [|it| it.rate, |it| it.batch, |it| it.cpu, |it| it.leader];
    for (least, most) in numbers.map(errors) {
        assert!(least > 1.0 / 1.5 && most < 1.5, "{least} to {most}");
    }
}

/// What the page says of its tables.
#[test]
fn one_server_ends_at_its_cores_and_fleets_at_the_task_that_takes_events_in() {
    let [one, fleets @ ..] = &*FULL;
    assert!(one.cpu_us[0] * one.writes_per_sec / 1e6 > 0.95 * CORES as f64);
    assert!(
        fleets.iter().all(|fleet| fleet.serial_part > 0.9 && fleet.writes_per_sec > 1.4 * one.writes_per_sec)
    );
}

/// Another test keeps that page equal to the code.
#[test]
fn the_bounds_that_are_simulated_are_the_servers() {
    let limits = include_str!("../../../docs/limits.md");
    let rows = [
        format!("| `FED_MAX` = `{FED_MAX}` |"),
        "| `TIKV_BATCH_BYTES_MAX` = `512 << 10` |".to_owned(),
        "| `ASKS_MAX` = `2` | times in a millisecond".to_owned(),
    ];
    for row in rows {
        assert!(limits.contains(&row), "{row} is not in docs/limits.md any more: change fleet.rs too");
    }
}
