//! The bench, small: the floor that it starts, and an Orlop of this process as a peer.

#![allow(clippy::unwrap_used, clippy::panic, reason = "a test whose equipment breaks has failed")]

use std::ffi::OsString;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Output;

use node::config::{Command, Config, Source, read};
use node::{App, World};
use serde_json::Value;

struct Arguments(Vec<String>);

impl Source for Arguments {
    fn arguments(&self) -> Vec<OsString> {
        self.0.iter().map(Into::into).collect()
    }

    fn variables(&self) -> Vec<(OsString, OsString)> {
        Vec::new()
    }

    fn read_file(&self, _: &Path) -> std::io::Result<String> {
        Err(std::io::ErrorKind::NotFound.into())
    }
}

fn config(dir: &Path) -> Config {
    let data = format!("--data-dir={}", dir.display());
    match read(&Arguments(vec!["--listen-client-urls=http://127.0.0.1:0".into(), data])).unwrap() {
        Command::Serve(config) => *config,
        other => panic!("{other:?}"),
    }
}

/// Runs the bench with these arguments to its end.
async fn bench(arguments: &[String]) -> Output {
    bench_with(arguments, &std::env::var("PATH").unwrap()).await
}

/// The same, with programs looked for elsewhere.
async fn bench_with(arguments: &[String], path: &str) -> Output {
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_orlop-bench"));
    command.arg("run").args(arguments).env("PATH", path);
    tokio::task::spawn_blocking(move || command.output()).await.unwrap().unwrap()
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_floor_and_orlop_are_measured_side_by_side_and_compared_with_an_earlier_run() {
    // Not in memory, where the temporary directory may be: nothing would count what is written.
    let data = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let results = tempfile::tempdir().unwrap();
    let app = App::build(&config(data.path()), World::default()).await.unwrap();
    let url = app.listen_urls().next().unwrap().to_string();
    let running = app.start();

    let rows = "create/512b-16c,update/512b-16c,get/512b-16c,delete/512b-16c,kubebrain,watch/10,watch-start/1c,\
                node-lease,list/alone,stream/alone,count,probe";
    let result = results.path().join("result.json");
    let arguments: Vec<String> = [
        "--quick",
        "--rounds=1",
        "--seconds=0.2",
        "--system=floor",
        &format!("--peer=orlop={url},{}", std::process::id()),
        &format!("--load={rows}"),
        &format!("--dir={}", results.path().display()),
    ]
    .map(str::to_owned)
    .to_vec();
    let ran = bench(&arguments).await;
    assert!(ran.status.success(), "{}", text(&ran.stderr));

    let json: Value = serde_json::from_slice(&std::fs::read(&result).unwrap()).unwrap();
    assert_eq!(json["missing"], Value::Array(Vec::new()));
    let measured = json["measurements"].as_array().unwrap();
    let of = |system: &str| measured.iter().filter(|one| one["system"] == system).collect::<Vec<_>>();
    assert_eq!((of("floor").len(), of("orlop").len()), (8, 15), "{json}");
    for one in measured {
        assert!(one["ops"].as_u64().unwrap() > 0, "{one}");
        assert!(one["p50_us"].as_u64() <= one["p999_us"].as_u64(), "{one}");
        assert!(one["rss_mib"].as_f64().unwrap() > 0.0, "{one}");
    }
    let written = of("orlop").iter().map(|one| one["written_bytes"].as_f64().unwrap()).sum::<f64>();
    assert!(written > 0.0, "Orlop writes to its disk");
    let said = text(&ran.stdout);
    assert!(said.contains("### create/512b-16c") && said.contains("| orlop |"), "{said}");
    assert!(std::fs::read_to_string(results.path().join("result.svg")).unwrap().contains("orlop"));

    // Against what was just written.
    let earlier = results.path().join("earlier.json");
    std::fs::rename(&result, &earlier).unwrap();
    let against = format!("--against={}", earlier.display());
    let again = ["--load=get/512b-16c", "--quick", "--rounds=1", "--seconds=0.1", "--system=floor", &against];
    let mut again = again.map(str::to_owned).to_vec();
    again.push(format!("--dir={}", results.path().display()));
    let ran = bench(&again).await;
    assert!(ran.status.success(), "{}", text(&ran.stderr));
    let said = text(&ran.stdout);
    assert!(said.contains("NOT COMPARABLE"), "the phases are shorter: {said}");
    assert!(said.contains("| get/512b-16c | floor | "), "{said}");
    running.drain().await.unwrap();
}

#[tokio::test]
async fn a_run_by_tls_is_answered_and_says_so() {
    let results = tempfile::tempdir().unwrap();
    let dir = format!("--dir={}", results.path().display());
    let arguments =
        ["--tls", "--strict", "--load=get/512b-1c", "--rounds=1", "--seconds=0.1", "--system=floor", &dir];
    let ran = bench(&arguments.map(str::to_owned)).await;
    assert!(ran.status.success(), "{}", text(&ran.stderr));
    let said = text(&ran.stdout);
    assert!(said.contains("| floor |") && said.contains("by TLS"), "{said}");
}

/// A program with this name and text, in a directory of its own.
fn script(name: &str, text: &str) -> tempfile::TempDir {
    // Nothing may be carried out from where temporary files are.
    let programs = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let file = programs.path().join(name);
    std::fs::write(&file, text).unwrap();
    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o755)).unwrap();
    programs
}

/// Runs a system in turns, and sees that nothing is left. One build of Orlop never serves, and the other is not there.
async fn beside(system: &str) -> Output {
    let programs = script("orlop", "#!/bin/sh\nexec sleep 600\n");
    let orlop = format!("--orlop={}/orlop", programs.path().display());
    let stores = tempfile::tempdir().unwrap();
    let dir = format!("--dir={}", stores.path().display());
    let arguments =
        ["--beside=absent", &orlop, "--load=get/512b-1c", "--rounds=2", "--seconds=0.3", system, &dir];
    let ran = bench(&arguments.map(str::to_owned)).await;
    assert_eq!(stores.path().read_dir().unwrap().count(), 0);
    ran
}

#[tokio::test]
async fn two_runs_in_turns_come_to_their_ends_and_are_compared() {
    let ran = beside("--system=floor").await;
    assert!(ran.status.success(), "{}", text(&ran.stderr));
    let row = text(&ran.stdout).lines().find(|line| line.starts_with("| get/512b-1c | floor | ")).unwrap();
    assert!(!row.contains("| floor | – "), "{row}");
}

#[tokio::test]
async fn a_run_in_turns_that_fails_ends_the_other_and_says_why() {
    let ran = beside("--system=orlop").await;
    assert!(!ran.status.success());
    assert!(text(&ran.stderr).contains("absent could not be started"), "{}", text(&ran.stderr));
}

/// Profiles the floor with this program in the place of perf.
async fn profile_with(perf: &str, results: &Path) -> Output {
    let programs = script("perf", perf);
    let arguments: Vec<String> = [
        "--load=get/512b-1c",
        "--quick",
        "--rounds=1",
        "--seconds=0.1",
        "--system=floor",
        &format!("--dir={}", results.display()),
        &format!("--profile={}", results.display()),
    ]
    .map(str::to_owned)
    .to_vec();
    let path = format!("{}:{}", programs.path().display(), std::env::var("PATH").unwrap());
    bench_with(&arguments, &path).await
}

#[tokio::test]
async fn a_row_that_is_profiled_leaves_a_flame_graph_and_its_stacks() {
    let results = tempfile::tempdir().unwrap();
    // It records until it is told to end, as perf does.
    let perf = "#!/bin/sh\n\
        case $1 in\n\
        record) exec sleep 600 ;;\n\
        script) printf 'worker\\n\\t 1 answer\\n\\t 2 main\\n\\n' ;;\n\
        esac\n";
    let ran = profile_with(perf, results.path()).await;
    assert!(ran.status.success(), "{}", text(&ran.stderr));
    let left = |ending: &str| {
        std::fs::read_to_string(results.path().join(format!("floor/get-512b-1c.{ending}"))).unwrap()
    };
    assert_eq!(left("folded"), "worker;main;answer 1\n");
    assert!(left("svg").contains("<title>answer ("), "{}", left("svg"));
    assert!(left("txt").contains(" 100.0  100.0  answer\n"), "{}", left("txt"));
}

#[tokio::test]
async fn what_perf_says_is_the_error_when_it_takes_no_samples() {
    let results = tempfile::tempdir().unwrap();
    let ran = profile_with("#!/bin/sh\necho 'no permission to sample' >&2\nexit 255\n", results.path()).await;
    assert!(!ran.status.success());
    let said = text(&ran.stderr);
    assert!(said.contains("no flame graph of get/512b-1c on floor"), "{said}");
    assert!(said.contains("no permission to sample"), "{said}");
}

#[tokio::test]
async fn what_is_not_there_is_named_before_anything_starts() {
    let ran = bench(&["--load=creation".to_owned()]).await;
    assert!(!ran.status.success());
    assert!(text(&ran.stderr).contains("no row has the name creation"), "{}", text(&ran.stderr));
}

#[tokio::test]
async fn what_a_real_tikv_says_is_the_error_when_it_does_not_start() {
    let pd = script("pd", "#!/bin/sh\nexec sleep 600\n");
    let tikv = script("tikv", "#!/bin/sh\necho 'too few open files'\nexit 1\n");
    let arguments = [
        "--load=raw/tikv".to_owned(),
        "--system=tikv-1".to_owned(),
        format!("--real-pd={}/pd", pd.path().display()),
        format!("--real-tikv={}/tikv", tikv.path().display()),
        format!("--dir={}", pd.path().display()),
    ];
    let ran = bench(&arguments).await;
    assert!(
        !ran.status.success() && text(&ran.stderr).contains("too few open files"),
        "{}",
        text(&ran.stderr)
    );
}
