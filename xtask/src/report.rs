//! Runs steps and says what came of them.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{self, Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, mpsc};
use std::time::{Duration, Instant};
use std::{env, iter, thread};

use crate::context::{Context, ELAPSED, elapsed, is_ci};
use crate::steps::{BUILDS, CHECKS, SUITES, Step};

/// No step takes half as long, also with nothing built before and on a slow machine. Who waits for the checks should be
/// told which step hangs, and not only that time is up.
const STEP_TIME_MAX: Duration = Duration::from_hours(1);

/// All steps together, in CI: whoever ended them from outside some minutes later would not be told which one hangs.
const CI_TIME_MAX: Duration = Duration::from_mins(87);

enum Outcome {
    Passed(Duration),
    Failed(Duration),
    NotRun,
}

/// Runs one step, and returns whether it passed.
pub(crate) fn run(context: &Context, step: &'static Step) -> bool {
    println!("\n==> {}: {}", step.name, step.about);
    let watched = watch(step.name);
    let (begin, spent) = (now(), cpu_of_children());
    let result = (step.run)(context);
    drop(watched);
    if let Err(error) = &result {
        println!("{error}");
    }
    if let (Some(before), Some(after)) = (spent, cpu_of_children()) {
        let (took, busy) = (begin.elapsed().as_secs_f64(), (after.saturating_sub(before)).as_secs_f64());
        println!("<== {}: {took:.1} s, with {busy:.1} s of CPU time", step.name);
    }
    result.is_ok()
}

/// The CPU time of all programs that this one has started and seen the end of, as Linux counts it (proc_pid_stat(5), cutime and
/// cstime); nothing on other systems.
fn cpu_of_children() -> Option<Duration> {
    /// Linux counts in hundredths of a second for programs, whatever it does itself.
    const TICKS_PER_SEC: f64 = 100.0;
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    // The second field is the program's name in brackets, in which there may be anything.
    let (_, fields) = stat.rsplit_once(')')?;
    let ticks = fields.split_whitespace().skip(13).take(2).map(|field| field.parse::<f64>().ok());
    Some(Duration::from_secs_f64(ticks.sum::<Option<f64>>()? / TICKS_PER_SEC))
}

/// Runs the chosen steps, two at a time, and returns whether all of them passed: the checks in their order, beside them the
/// builds, and then the suites. What a step prints is shown when it has ended, and is in `target/steps` before.
pub(crate) fn run_all(context: &Context, chosen: &[&'static Step], fail_fast: bool) -> bool {
    let program = match own_copy(context) {
        Ok(program) => program,
        Err(error) => {
            println!("copying this program into {}: {error}", context.target.display());
            return false;
        }
    };
    let begin = now();
    let failed = AtomicBool::new(false);
    let suites = Mutex::new(SUITES.iter());
    let next_suite = || suites.lock().ok()?.next();
    let run_row = |row: &mut dyn Iterator<Item = &'static Step>| {
        let mut outcomes = Vec::new();
        for step in row.filter(|step| chosen.contains(step)) {
            let is_over = is_ci() && begin.elapsed() > CI_TIME_MAX;
            let outcome = match is_over || failed.load(Ordering::Relaxed) && fail_fast {
                true => Outcome::NotRun,
                false => run_apart(context, &program, step, begin.elapsed()),
            };
            // Also one that was not run, because time is up: nothing is known of it.
            failed.fetch_or(!matches!(outcome, Outcome::Passed(_)), Ordering::Relaxed);
            outcomes.push((step.name, outcome));
        }
        outcomes
    };
    let outcomes = thread::scope(|scope| {
        let (building, built) = mpsc::channel::<()>();
        let beside = scope.spawn(move || {
            let mut outcomes = run_row(&mut BUILDS.iter());
            drop(building);
            outcomes.extend(run_row(&mut iter::from_fn(next_suite)));
            outcomes
        });
        let mut outcomes = run_row(&mut CHECKS.iter());
        // Nothing is ever sent: the suites can run when the sender has gone.
        let _ = built.recv();
        outcomes.extend(run_row(&mut iter::from_fn(next_suite)));
        match beside.join() {
            Ok(others) => outcomes.extend(others),
            Err(_) => failed.store(true, Ordering::Relaxed),
        }
        outcomes
    });
    println!("\nSummary");
    for (name, outcome) in outcomes {
        match outcome {
            Outcome::Passed(took) => println!("  {name:<13} passed   {:>7.1} s", took.as_secs_f64()),
            Outcome::Failed(took) => println!("  {name:<13} FAILED   {:>7.1} s", took.as_secs_f64()),
            Outcome::NotRun => println!("  {name:<13} not run"),
        }
    }
    !failed.into_inner()
}

/// A copy of this program that stays as it is, while the steps build the whole workspace and so this one too.
fn own_copy(context: &Context) -> io::Result<PathBuf> {
    let copy = context.tool("xtask");
    copy.parent().map_or(Ok(()), fs::create_dir_all)?;
    let new = copy.with_extension("new");
    fs::copy(env::current_exe()?, &new)?;
    fs::rename(&new, &copy)?;
    Ok(copy)
}

/// Runs a step as a program of its own that prints into a file, so that all of it can be shown in one piece: the other row
/// prints too.
fn run_apart(context: &Context, program: &Path, step: &Step, elapsed: Duration) -> Outcome {
    let begin = now();
    let log = context.target.join("steps").join(format!("{}.log", step.name));
    let ended = start_apart(program, step, &log, elapsed).and_then(|mut child| child.wait());
    let shown = File::open(&log).and_then(|mut log| io::copy(&mut log, &mut io::stdout().lock()));
    match (ended, shown) {
        (Ok(status), Ok(_)) if status.success() => Outcome::Passed(begin.elapsed()),
        (Ok(_), Ok(_)) => Outcome::Failed(begin.elapsed()),
        (Err(error), _) | (_, Err(error)) => {
            println!("\nstep {} with its output in {}: {error}", step.name, log.display());
            Outcome::Failed(begin.elapsed())
        }
    }
}

fn start_apart(program: &Path, step: &Step, log: &Path, elapsed: Duration) -> io::Result<Child> {
    log.parent().map_or(Ok(()), fs::create_dir_all)?;
    let log = File::create(log)?;
    let output = log.try_clone()?;
    Command::new(program)
        .args(["test", "--only", step.name])
        .env(ELAPSED, elapsed.as_secs().to_string())
        .stdin(Stdio::null())
        .stdout(output)
        .stderr(log)
        .spawn()
}

/// Ends the program with a word about the step, unless what is returned is dropped before the step's time is up.
fn watch(step: &'static str) -> mpsc::Sender<()> {
    let left = if is_ci() { CI_TIME_MAX.saturating_sub(elapsed()) } else { STEP_TIME_MAX };
    let (time_max, why) = if left < STEP_TIME_MAX {
        (left, "the time of all checks is up")
    } else {
        (STEP_TIME_MAX, "it hangs")
    };
    let (running, ended) = mpsc::channel();
    #[expect(clippy::disallowed_methods, reason = "it ends with the step, or ends the program")]
    thread::spawn(move || {
        if ended.recv_timeout(time_max) == Err(mpsc::RecvTimeoutError::Timeout) {
            println!("\nstep {step} is not over after {} minutes: {why}", time_max.as_secs() / 60);
            process::exit(1);
        }
    });
    running
}

#[expect(clippy::disallowed_methods, reason = "tells people how long a step took; nothing to simulate")]
fn now() -> Instant {
    Instant::now()
}
