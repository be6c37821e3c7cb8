//! A run: every chosen scenario, round by round, one system after the other, each on an empty store.

mod beside;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use tokio::signal::unix::{SignalKind, signal};

use crate::barrier::Barrier;
use crate::connection::Error;
use crate::cost;
use crate::result::{Measurement, Missing, Over, Results, compare, goals, growth, plot, ratios, table};
use crate::scenario::{self, Rows, Scale, Scenario, Stage};
use crate::system::{Programs, System};

/// What to measure, and how.
#[derive(Debug, Args)]
#[command(args_override_self = true)]
pub(crate) struct Options {
    /// Measure only these rows: whole names, or their first parts (create, or create/512b-300c)
    #[arg(long, value_delimiter = ',', value_name = "NAME")]
    load: Vec<String>,
    /// Print the rows there are, and end
    #[arg(long)]
    list: bool,
    /// A few minutes: small stores, and without --load only a choice of rows
    #[arg(long)]
    quick: bool,
    /// Systems, of floor, floor-one-thread, orlop (and orlop-100: with so many partitions), etcd, etcd-3 (three members), kine, tikv-1 (and tikv-2, ...: so many front ends)
    /// [default, without --peer: orlop and etcd in most rows, the others in some]
    #[arg(long = "system", value_delimiter = ',', value_name = "NAME", value_parser = System::parse)]
    systems: Vec<System>,
    /// A system that runs already, beside those of --system, as NAME=http://HOST:PORT or NAME=http://HOST:PORT,PID (its process, for
    /// CPU time and memory). What it has under /benchreg/ is deleted before each scenario
    #[arg(long = "peer", value_name = "NAME=URL", value_parser = System::parse_peer)]
    peers: Vec<System>,
    /// Rounds of each row [default: 3; with --quick 2; with --beside 6]
    #[arg(long)]
    rounds: Option<usize>,
    /// Seconds of a phase [default: 2]
    #[arg(long)]
    seconds: Option<f64>,
    /// Connections, each shared by an equal part of the clients
    #[arg(long, default_value_t = 10)]
    connections: usize,
    /// Serve and call by TLS, with a certificate at both ends, as kubeadm has it (kine asks for none of the client); also between the servers of a fleet
    #[arg(long, conflicts_with = "peers")]
    tls: bool,
    /// Also the size of five million keys (of rows that begin with size-)
    #[arg(long)]
    five_million: bool,
    /// Where results and the stores' data go: a directory on the disk that is to be measured
    #[arg(long, value_name = "DIR", default_value = "target/bench")]
    dir: PathBuf,
    /// Leave flame graphs of the servers in this directory, of each row's first round (needs perf, and a program with
    /// frame pointers: `cargo xtask profile` builds one)
    #[arg(long, value_name = "DIR")]
    profile: Option<PathBuf>,
    /// Fail when a row is missing
    #[arg(long)]
    strict: bool,
    /// Compare with the result of an earlier run
    #[arg(long, value_name = "FILE")]
    against: Option<PathBuf>,
    /// Compare with this other build of orlop alone, in turns of 0.1 s, which shows differences of a few percent. For rows that run at
    /// full speed; the throughput of one that ends early is off by up to a turn [default system: orlop]
    #[arg(long, value_name = "FILE", requires = "load", conflicts_with_all = ["peers", "profile", "against"])]
    beside: Option<PathBuf>,
    /// This is one of the two runs of --beside
    #[arg(long, hide = true)]
    one_side: bool,
    #[command(flatten)]
    programs: Programs,
}

/// Runs it all, and leaves `result.json`, `result.md` and `result.svg` in the directory, and `sizes.svg` and `partitions.svg`
/// where loads were measured on stores of different sizes, or in different numbers of partitions.
pub(crate) fn run(options: Options) -> Result<(), Error> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let local = tokio::task::LocalSet::new();
    local.block_on(&runtime, async {
        let (mut interrupted, mut terminated) =
            (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
        tokio::select! {
            done = measure(options) => done,
            // The servers are killed, and their stores removed, as their handles are dropped.
            _ = interrupted.recv() => Err("interrupted".into()),
            _ = terminated.recv() => Err("terminated".into()),
        }
    })
}

async fn measure(options: Options) -> Result<(), Error> {
    let scale = scale(&options);
    let scenarios = scenario::all(&scale);
    if options.list {
        say(&scenario::listed(&scenarios))?;
        return Ok(());
    }
    // Before hours are spent.
    let earlier = options.against.as_deref().map(Results::read).transpose()?;
    let rows = Rows::new(&options.load, options.quick);
    rows.must_exist(&scenarios)?;
    std::fs::create_dir_all(&options.dir)?;
    if let Some(other) = options.beside.as_deref().filter(|_| !options.one_side) {
        let count = options.rounds.unwrap_or(beside::ROUNDS).max(1);
        let rounds = beside::measure([&options.programs.orlop, other], count, &options.dir).await?;
        return Ok(say(&ratios(&rounds))?);
    }
    let (load, processors) = cost::machine();
    let by_tls = if options.tls { ", by TLS" } else { "" };
    let unusual = options.programs.unusual();
    let mut results = Results::new(format!("{scale}{by_tls}{unusual}"), load, processors);
    let chosen = scenarios.iter().filter(|scenario| scenario.rows.iter().any(|row| rows.want(row)));
    let mut files = Vec::new();
    for (scenario, round) in scenario::turns(chosen.collect(), &scale) {
        for system in systems(&options, scenario, round) {
            progress(&format!("{} on {}, round {}", scenario.name, system.name(), round + 1));
            let played = play(&options, (&scale, &rows), scenario, &system, round).await;
            note(played, (scenario, &rows), &system, &mut results)?;
        }
        // What is there is kept, whatever becomes of the rest.
        results.load_average.1 = cost::machine().0;
        files = write(&results, &options.dir)?;
    }
    say(&report(&results))?;
    if let Some(earlier) = earlier {
        say(&compare(&earlier, &results))?;
    }
    say(&format!("in {}: {}", options.dir.display(), files.join(", ")))?;
    if let Some(missing) = results.missing.first().filter(|_| options.strict) {
        return Err(format!("{} is missing on {}: {}", missing.row, missing.system, missing.reason).into());
    }
    let Some(graphs) = options.profile else { return Ok(()) };
    say(&format!("in {}, a directory for each system: flame graphs, ROW.svg", graphs.display()))?;
    match results.missing.first() {
        Some(missing) => Err(format!(
            "there is no flame graph of {} on {}: {}",
            missing.row, missing.system, missing.reason
        )
        .into()),
        None => Ok(()),
    }
}

/// The table of each row, and how far they are from the goals.
fn report(results: &Results) -> String {
    format!("{}\n{}", table(results), goals(results))
}

/// Writes the numbers, their tables and their plots. Answers the names of the files.
fn write(results: &Results, dir: &Path) -> Result<Vec<&'static str>, Error> {
    results.write(&dir.join("result.json"))?;
    std::fs::write(dir.join("result.md"), report(results))?;
    plot(results, &dir.join("result.svg"))?;
    let mut files = vec!["result.json", "result.md", "result.svg"];
    for (file, over) in [("sizes.svg", Over::Keys), ("partitions.svg", Over::Partitions)] {
        files.extend(growth(results, over, &dir.join(file))?.then_some(file));
    }
    Ok(files)
}

/// The systems of a round, each round beginning with another, so that none is always behind the same.
fn systems(options: &Options, scenario: &Scenario, round: usize) -> Vec<System> {
    let mut systems = options.systems.clone();
    if systems.is_empty() && options.peers.is_empty() {
        systems = if options.one_side { vec![System::Orlop(1)] } else { scenario.systems() };
    }
    systems.extend(options.peers.iter().cloned());
    let by = round % systems.len().max(1);
    systems.rotate_left(by);
    systems
}

/// What was measured, and what was not; an error where the system could not be started or stopped.
type Played = Result<(Vec<Measurement>, Vec<Missing>), Error>;

/// One scenario on one system.
async fn play(
    options: &Options,
    (scale, rows): (&Scale, &Rows),
    scenario: &Scenario,
    system: &System,
    round: usize,
) -> Played {
    let dir = tempfile::tempdir_in(&options.dir)?;
    let running = system.start(&options.programs, dir.path(), scenario.value_bytes, options.tls).await?;
    let mut stage = Stage::new(running, options.connections, scale, rows, round).await?;
    if options.one_side {
        stage.barrier = Barrier::on_stdin()?;
    }
    if let (0, Some(dir)) = (round, &options.profile) {
        stage.profile_into(dir.join(system.name()));
    }
    let done = tokio::time::timeout(scale.scenario_time_max, scenario.run(&mut stage)).await;
    let failed = match done {
        Ok(Ok(())) => None,
        Ok(Err(error)) => Some(error.to_string()),
        Err(_) => Some(format!("not done in {} s", scale.scenario_time_max.as_secs())),
    };
    // It may have been behind the last row.
    if let Some(reason) = &failed {
        progress(&format!("  failed: {reason}"));
        // They go with the directory.
        stage.running.ends_of_logs().for_each(|lines| progress(&lines));
    }
    stage.barrier.wait().await;
    stage.running.stop().await?;
    Ok(stage.end(scenario, failed))
}

/// Adds what was played to the results. The run goes on whatever has failed, unless a system has never worked.
fn note(
    played: Played,
    (scenario, rows): (&Scenario, &Rows),
    system: &System,
    results: &mut Results,
) -> Result<(), Error> {
    let system = system.name();
    let (found, missing) = match played {
        Err(error) if results.measurements.iter().any(|known| known.system == system) => {
            let missing = |row: &String| Missing {
                row: row.clone(),
                system: system.clone(),
                reason: error.to_string(),
            };
            (Vec::new(), scenario.rows.iter().filter(|row| rows.want(row)).map(missing).collect())
        }
        played => played?,
    };
    results.measurements.extend(found);
    for one in missing {
        progress(&format!("  {}: {}", one.row, one.reason));
        if !results.missing.iter().any(|known| known.row == one.row && known.system == one.system) {
            results.missing.push(one);
        }
    }
    Ok(())
}

fn scale(options: &Options) -> Scale {
    let mut scale = if options.quick { Scale::quick() } else { Scale::full() };
    if let Some(rounds) = options.rounds {
        scale.rounds = rounds.max(1);
    }
    if let Some(seconds) = options.seconds {
        scale.phase = Duration::from_secs_f64(seconds.clamp(0.05, 3600.0));
    }
    if options.five_million {
        scale.sizes.push(5_000_000);
    }
    scale
}

/// Prints a result. Whoever reads it may have seen enough.
fn say(text: &str) -> std::io::Result<()> {
    match writeln!(std::io::stdout(), "{text}") {
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(()),
        done => done,
    }
}

#[expect(clippy::print_stderr, reason = "how far it has come is for people, not part of the result")]
fn progress(text: &str) {
    eprintln!("{text}");
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches};

    use super::*;

    /// Who is measured in a row, with these arguments.
    fn measured(row: &str, arguments: &[&str]) -> String {
        let matches =
            Options::augment_args(Command::new("run").no_binary_name(true)).get_matches_from(arguments);
        let scenarios = scenario::all(&Scale::full());
        let scenario = scenarios.iter().find(|scenario| scenario.rows.iter().any(|its| its == row)).unwrap();
        let systems = systems(&Options::from_arg_matches(&matches).unwrap(), scenario, 0);
        systems.iter().map(System::name).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_system_that_does_not_start_ends_the_run_only_if_it_has_never_worked() {
        let (scenarios, rows) = (scenario::all(&Scale::full()), Rows::new(&["get".to_owned()], false));
        let mut results = crate::result::tests::results(&[("orlop", &[(10, 1.0)])]);
        let mut fails = |system| note(Err("no port".into()), (&scenarios[0], &rows), &system, &mut results);
        assert!(fails(System::Etcd(1)).is_err());
        fails(System::Orlop(1)).unwrap();
        let [Missing { row, reason, .. }] = results.missing.as_slice() else { panic!() };
        assert_eq!((row.as_str(), reason.as_str()), ("get/512b-1c", "no port"));
    }

    #[test]
    fn unless_systems_are_named_each_row_has_its_own() {
        assert_eq!(measured("create/512b-300c", &[]), "floor orlop etcd kine tikv-1 tikv-2 tikv-3 tikv-4");
        assert_eq!(measured("start/killed", &[]), "orlop etcd");
        assert_eq!(measured("takeover/killed", &[]), "tikv-3");
        assert_eq!(measured("start/killed", &["--system=tikv-4"]), "tikv-4");
        assert_eq!(measured("create/512b-300c", &["--one-side"]), "orlop");
    }
}
