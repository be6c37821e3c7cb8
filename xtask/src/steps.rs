//! The steps of `cargo xtask test`: the checks in one row, beside them the builds and then the suites, which whoever is free
//! takes. What is quick and fails often comes first.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;

use crate::context::{Context, is_ci, is_late, output, run};
use crate::scratch::Scratch;
use crate::variant::PLANTED;
use crate::{browser, deny, fuzz, tidy, tools};

/// One step: a name for `--only`, what it does, and the doing.
pub(crate) struct Step {
    pub(crate) name: &'static str,
    pub(crate) about: &'static str,
    pub(crate) run: fn(&Context) -> Result<(), String>,
}

impl PartialEq for Step {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

/// A suite of Go tests hangs when it takes longer than this; each of them takes a few minutes.
const GO_TEST_TIMEOUT: &str = "-timeout=40m";

/// Tests that say that they may run beside others (`t.Parallel`) wait for most of their time: for a lease to end, or for a disk.
const GO_TESTS_AT_ONCE: &str = "-parallel=8";

/// The features with the tests that need a TiKV cluster.
const CLUSTER_TESTS: &str = "engine-tikv/cluster-tests,orlop/cluster-tests";

/// What reads the code, builds it and tests its parts: this keeps the machine busy.
pub(crate) const CHECKS: &[Step] = &[
    Step { name: "tools", about: "the tools needed beyond Rust are there", run: tools::run },
    Step { name: "fmt", about: "rustfmt would change nothing", run: fmt },
    Step { name: "tidy", about: "the rules of the house hold", run: tidy::run },
    Step { name: "clippy", about: "clippy has nothing to say about any target", run: clippy },
    Step { name: "unit", about: "unit, property and contract tests of every crate, also on TiKV", run: unit },
    Step { name: "doc", about: "the documentation builds, no link in it is broken", run: doc },
    Step { name: "fuzz", about: "nothing is found in what parses bytes, in a minute", run: fuzz::step },
    Step { name: "proto", about: "our protocol descriptors are etcd's", run: proto },
    Step { name: "deny", about: "licences and sources of what is built in", run: deny::step },
    Step { name: "sim", about: "fresh seeds of the simulation", run: sim },
    Step {
        name: "protocol",
        about: "the model of the fleet's protocol, and what each rule is for",
        run: protocol,
    },
];

/// What the suites need.
pub(crate) const BUILDS: &[Step] = &[
    Step { name: "build", about: "build the release binary that the suites run against", run: build },
    Step { name: "planted", about: "build a binary with bugs that can be switched on", run: planted },
    Step { name: "golint", about: "gofmt and go vet have nothing to say about the suites", run: golint },
    Step { name: "reference", about: "build the real etcd, etcdctl and etcdutl", run: reference },
    Step {
        name: "tikv-server",
        about: "build and test the TiKV server that tests run against",
        run: tikv_server,
    },
];

/// The program against real clients: for half of the time these wait, for a lease to end or a cluster to be up. Kubernetes, which
/// takes most of the machine, comes when nearly all else is done.
pub(crate) const SUITES: &[Step] = &[
    Step { name: "etcd", about: "etcd's contract, etcdctl, what others got wrong", run: etcd },
    Step { name: "robustness", about: "etcd's robustness validators, while faults strike", run: robustness },
    Step { name: "power", about: "power cuts under the running binary", run: power },
    Step { name: "storage", about: "Kubernetes' own tests of its storage", run: storage },
    Step { name: "ui", about: "the page /ui in a real browser", run: ui },
    Step { name: "deploy", about: "the chart, its manifests and the unit fit the program", run: deploy },
    Step {
        name: "observability",
        about: "dashboard and alerts ask for what servers print",
        run: observability,
    },
    Step { name: "kube", about: "a real Kubernetes control plane", run: kube },
];

/// All steps.
pub(crate) fn all() -> impl Iterator<Item = &'static Step> {
    CHECKS.iter().chain(BUILDS).chain(SUITES)
}

/// Finds a step by its name.
pub(crate) fn parse(name: &str) -> Result<&'static Step, String> {
    all().find(|step| step.name == name).ok_or_else(|| {
        let names: Vec<_> = all().map(|step| step.name).collect();
        format!("there is no such step; the steps are {}", names.join(", "))
    })
}

fn fmt(context: &Context) -> Result<(), String> {
    run(&mut context.cargo(&["fmt", "--all", "--check"]))
}

fn clippy(context: &Context) -> Result<(), String> {
    let targets = ["clippy", "--workspace", "--all-targets", "--features", CLUSTER_TESTS, "--locked"];
    run(context.cargo(&targets).args(["--", "-D", "warnings"]))?;
    // As it is released: all others here are built with the bugs that tests switch on.
    run(&mut context.cargo(&["clippy", "--package", "orlop", "--locked", "--", "-D", "warnings"]))
}

/// A unit test that takes minutes, and waits most of the time.
const LONG_UNIT_TEST: &str = "the_suite_passes_on_a_cluster_in_trouble";

/// Those that need a cluster start one, or use the real one that `ORLOP_TEST_PD` names.
fn unit(context: &Context) -> Result<(), String> {
    build_tikv_server(context)?;
    let scratch = Scratch::of("unit");
    let test = |more: &[&str]| {
        let args = ["test", "--workspace", "--features", CLUSTER_TESTS, "--locked", "--no-fail-fast"];
        let mut command = context.cargo(&args);
        scratch.give_to(&mut command);
        run(command.args(more).env("ORLOP_TIKV_SERVER", context.tool(TIKV_SERVER)))
    };
    test(&["--no-run"])?;
    thread::scope(|scope| {
        let long = scope.spawn(|| test(&["--quiet", "--lib", LONG_UNIT_TEST]));
        let others = test(&["--", "--skip", LONG_UNIT_TEST]);
        // Each once, and not timed.
        let others = others.and(test(&["--bench", "hot_paths"]));
        let long = long.join().unwrap_or_else(|_| Err("a run of the unit tests panicked".to_owned()));
        others.and(long)
    })
}

fn doc(context: &Context) -> Result<(), String> {
    let args = ["doc", "--workspace", "--no-deps", "--document-private-items", "--locked"];
    run(context.cargo(&args).env("RUSTDOCFLAGS", "-D warnings"))
}

/// In CI it is the program in which bugs can be switched on, and none are: else most of the project would be optimized twice.
fn build(context: &Context) -> Result<(), String> {
    match is_ci() {
        true => build_planted(context, "orlop"),
        false => run(&mut context.cargo(&["build", "--release", "--package", "orlop", "--locked"])),
    }
}

/// How many fresh seeds a run of the checks plays.
const SIM_SEEDS: &str = "1000";
/// Before how many steps of one more seed the process is killed, once each.
const SIM_KILLS: &str = "750";

/// How many seeds may pass until a planted bug is found: the rarest takes some hundreds, at times thousands.
const SIM_FIND_SEEDS: &str = "20000";

/// What is played where the checks have taken long already.
const SIM_SEEDS_LATE: &str = "100";

/// One seed is played on one thread, so these run beside one another.
fn sim(context: &Context) -> Result<(), String> {
    build_planted(context, "orlop-sim")?;
    if is_late() {
        println!(
            "the checks have taken long already: {SIM_SEEDS_LATE} seeds, and no search for planted bugs"
        );
        return play(context, &["--seeds".to_owned(), SIM_SEEDS_LATE.to_owned()]);
    }
    let runs: [&[&str]; 3] = [
        &["--seeds", SIM_SEEDS],
        &["--kill-at-each", SIM_KILLS],
        &["--find-planted", "--seeds", SIM_FIND_SEEDS],
    ];
    let play = |args: &[&str]| play(context, &args.iter().map(ToString::to_string).collect::<Vec<_>>());
    thread::scope(|scope| {
        let runs = runs.map(|args| scope.spawn(move || play(args)));
        let ended = runs.map(|run| run.join().unwrap_or_else(|_| Err("a run of it panicked".to_owned())));
        ended.into_iter().collect()
    })
}

/// Runs the simulation with these arguments.
pub(crate) fn play(context: &Context, args: &[String]) -> Result<(), String> {
    run(run_planted(context, "orlop-sim")?.args(args))
}

fn protocol(context: &Context) -> Result<(), String> {
    check_protocol(context, &[])
}

/// Searches the model of the protocol with these arguments.
pub(crate) fn check_protocol(context: &Context, args: &[String]) -> Result<(), String> {
    run(run_planted(context, "orlop-protocol")?.args(args))
}

/// Builds one of the programs with planted bugs. They are built as one selection of packages, and beside the product: what
/// cargo has built for one of them is then what it needs for the others.
fn build_planted(context: &Context, program: &str) -> Result<(), String> {
    let packages = ["--package", "orlop", "--package", "sim", "--features", "orlop/planted"];
    let args = ["build", "--quiet", "--release", "--locked", "--bin", program];
    let mut cargo = context.cargo(&args);
    if is_ci() {
        // Optimizing for size takes half of the time, and the suites spend theirs elsewhere. The search of the model does not.
        cargo.env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "z");
        cargo.args(["--config", "profile.release.package.sim.opt-level=3"]);
    }
    PLANTED.build(context, cargo.args(packages))
}

fn run_planted(context: &Context, program: &str) -> Result<Command, String> {
    build_planted(context, program)?;
    Ok(Command::new(context.target.join("release").join(program)))
}

/// In the same target directory, as most of what it needs is there; so the release binary has to be put back.
fn planted(context: &Context) -> Result<(), String> {
    build_planted(context, "orlop")?;
    let planted = context.planted();
    let copy = || {
        planted.parent().map_or(Ok(()), std::fs::create_dir_all)?;
        // Not over a binary that may be running.
        let new = planted.with_extension("new");
        std::fs::copy(context.orlop(), &new)?;
        std::fs::rename(&new, &planted)
    };
    let copied = copy().map_err(|error| format!("copying to {}: {error}", planted.display()));
    build(context)?;
    copied
}

fn golint(context: &Context) -> Result<(), String> {
    let gofmt = Path::new(output(&mut context.go(".", &["env", "GOROOT"]))?.trim()).join("bin").join("gofmt");
    for module in context.go_modules()? {
        let unformatted = output(Command::new(&gofmt).arg("-l").arg(context.root.join(&module)))?;
        if !unformatted.is_empty() {
            return Err(format!("gofmt would change these files, run `gofmt -w {module}`:\n{unformatted}"));
        }
        // What is vetted is built before. kine is 20 lines and an SQLite that takes minutes, and only the bench needs it.
        if module != "tests/kine" {
            run(&mut context.go(&module, &["vet", "./..."]))?;
        }
    }
    Ok(())
}

/// Builds the real etcd and etcdctl.
pub(crate) fn reference(context: &Context) -> Result<(), String> {
    for name in ["etcd", "etcdctl"] {
        let package = format!("./cmd/{name}");
        run(context.go("tests/etcd", &["build", "-o"]).arg(context.tool(name)).arg(package))?;
    }
    // Its main package is a public one.
    let etcdutl = "go.etcd.io/etcd/etcdutl/v3";
    run(context.go("tests/etcd", &["build", "-o"]).arg(context.tool("etcdutl")).arg(etcdutl))
}

/// The program that `tests/tikv` makes.
pub(crate) const TIKV_SERVER: &str = "tikv-server";

/// The program that takes the place of one server with several.
const FLEET: &str = "fleet";

/// Builds the TiKV server for tests, without testing it.
pub(crate) fn build_tikv_server(context: &Context) -> Result<(), String> {
    let server = context.tool(TIKV_SERVER);
    // Another step may be running the one that is there.
    let new = context.tool(&format!("{TIKV_SERVER}.{}", std::process::id()));
    run(context.go("tests/tikv", &["build", "-o"]).arg(&new).arg("./cmd/tikv-server"))?;
    std::fs::rename(&new, &server)
        .map_err(|error| format!("moving {} to {}: {error}", new.display(), server.display()))
}

fn tikv_server(context: &Context) -> Result<(), String> {
    build_tikv_server(context)?;
    run(context.go("tests/tikv", &["build", "-o"]).arg(context.tool(FLEET)).arg("./cmd/fleet"))?;
    suite(context, "tests/tikv", &[])
}

/// The TiKV server, if it is built.
fn tikv_program(context: &Context) -> Result<PathBuf, String> {
    let server = context.tool(TIKV_SERVER);
    match server.is_file() {
        true => Ok(server),
        false => Err(format!("{} does not exist: run the step tikv-server first", server.display())),
    }
}

fn proto(context: &Context) -> Result<(), String> {
    let descriptors = context.target.join("descriptors.bin");
    // Of the whole workspace, as the unit tests are: for a package alone cargo would build other variants of all it needs.
    run(&mut context.cargo(&["build", "--quiet", "--locked", "--workspace", "--example", "descriptors"]))?;
    let program = context.target.join("debug").join("examples").join("descriptors");
    run(Command::new(program).arg(&descriptors))?;
    suite(context, "tests/proto", &[("ORLOP_DESCRIPTORS", descriptors)])
}

fn etcd(context: &Context) -> Result<(), String> {
    let binaries = binaries(context)?;
    suite(context, "tests/harness", &binaries)?;
    suite(context, "tests/etcd", &binaries)
}

/// No etcd is needed.
fn deploy(context: &Context) -> Result<(), String> {
    let orlop = context.orlop();
    if !orlop.is_file() {
        return Err(format!("{} does not exist: run the step build first", orlop.display()));
    }
    suite(context, "tests/deploy", &[("ORLOP_BIN", orlop), ("ORLOP_TIKV_SERVER", tikv_program(context)?)])
}

fn observability(context: &Context) -> Result<(), String> {
    suite(context, "tests/observability", &binaries(context)?)
}

fn ui(context: &Context) -> Result<(), String> {
    let mut environment = binaries(context)?;
    let browser::Browser { program, libraries } = browser::browser(context)?;
    environment.extend([("ORLOP_CHROMIUM", program), ("ORLOP_CHROMIUM_LIBRARIES", libraries.into())]);
    suite(context, "tests/ui", &environment)
}

fn power(context: &Context) -> Result<(), String> {
    suite(context, "tests/power", &planted_too(context)?)
}

fn robustness(context: &Context) -> Result<(), String> {
    let mut environment = planted_too(context)?;
    environment.push(("ORLOP_TARGET_DIR", context.target.clone()));
    environment.push(("ORLOP_TIKV_SERVER", tikv_program(context)?));
    suite(context, "tests/robustness", &environment)
}

/// The programs, and the one with bugs that can be switched on.
fn planted_too(context: &Context) -> Result<Vec<(&'static str, PathBuf)>, String> {
    let planted = context.planted();
    if !planted.is_file() {
        return Err(format!("{} does not exist: run the step planted first", planted.display()));
    }
    let mut programs = binaries(context)?;
    programs.push(("ORLOP_PLANTED_BIN", planted));
    Ok(programs)
}

fn kube(context: &Context) -> Result<(), String> {
    let mut environment = binaries(context)?;
    environment.push(("ORLOP_TARGET_DIR", context.target.clone()));
    environment.push(("ORLOP_TIKV_SERVER", tikv_program(context)?));
    suite(context, "tests/kube", &environment)
}

fn storage(context: &Context) -> Result<(), String> {
    let mut environment = binaries(context)?;
    environment.push(("ORLOP_TARGET_DIR", context.target.clone()));
    suite(context, "tests/apiserver", &environment)
}

/// The programs that the suites start, under the names by which they look for them.
fn binaries(context: &Context) -> Result<Vec<(&'static str, PathBuf)>, String> {
    let binaries = vec![
        ("ORLOP_BIN", context.orlop()),
        ("ETCD_BIN", context.tool("etcd")),
        ("ETCDCTL_BIN", context.tool("etcdctl")),
        ("ORLOP_FLEET_BIN", context.tool(FLEET)),
        ("ETCDUTL_BIN", context.tool("etcdutl")),
    ];
    if let Some((_, path)) = binaries.iter().find(|(_, path)| !path.is_file()) {
        let first = "run the steps build, reference and tikv-server first";
        return Err(format!("{} does not exist: {first}", path.display()));
    }
    Ok(binaries)
}

/// Runs all tests of a Go module, always anew: what they test is not in Go's cache.
fn suite(context: &Context, module: &str, environment: &[(&str, PathBuf)]) -> Result<(), String> {
    if !context.root.join(module).join("go.mod").is_file() {
        return Err(format!("there is no Go module at {module}"));
    }
    // One package at a time: each of them keeps the machine busy with stores of its own.
    // And not vetted again, with all that it is built on: that is the step golint.
    let how = ["test", "-count=1", "-p=1", "-vet=off", GO_TESTS_AT_ONCE, GO_TEST_TIMEOUT, "./..."];
    let mut command = context.go(module, &how);
    let scratch = Scratch::of(module);
    scratch.give_to(&mut command);
    for (name, path) in environment {
        command.env(name, path);
    }
    run(&mut command)
}
