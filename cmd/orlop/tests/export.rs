//! `orlop export`: what an operator gets, and what is said when something is in the way. That a real etcd takes the file
//! is shown by tests/etcd/migrate.

#![allow(clippy::unwrap_used, reason = "a test whose equipment breaks has failed")]

mod clients;
#[cfg(feature = "cluster-tests")]
mod cluster;
mod program;
mod single;

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use clients::put;
use program::{failed, limited, output, succeeded, text, under_ulimit};
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::{DeleteRangeRequest, RangeResponse};
use single::{all, start, stop};
use tonic::transport::Channel;

/// 40 keys of 100,000 bytes, one of them on a lease, and one deletion; revision 43.
async fn fill(channel: &Channel) {
    single::fill(channel).await;
    let delete = DeleteRangeRequest { key: "/registry/039".into(), ..DeleteRangeRequest::default() };
    KvClient::new(channel.clone()).delete_range(delete).await.unwrap();
}

/// A directory with that in it, and no server.
async fn filled(dir: &Path) -> RangeResponse {
    let (server, _, channel) = start(dir).await;
    fill(&channel).await;
    let before = all(&channel).await;
    drop(channel);
    stop(server);
    before
}

fn export(dir: &Path, file: &Path, flags: &[&str]) -> Output {
    let (dir, file) = (format!("--data-dir={}", dir.display()), format!("--to-snapshot={}", file.display()));
    output(&[&["export", &dir, &file], flags].concat(), &[])
}

/// What an Orlop holds that the file is imported into.
async fn imported(file: &Path, dir: &Path) -> RangeResponse {
    let (file, dir_flag) =
        (format!("--from-snapshot={}", file.display()), format!("--data-dir={}", dir.display()));
    let done = output(&["import", &file, &dir_flag], &[]);
    assert_eq!(done.status.code(), Some(0), "{}", text(&done.stderr));
    let (server, _, channel) = start(dir).await;
    let found = all(&channel).await;
    drop(channel);
    stop(server);
    found
}

fn names(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name());
    let mut names: Vec<_> = entries.map(|name| name.into_string().unwrap()).collect();
    names.sort();
    names
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_store_is_written_into_one_file_that_only_its_owner_reads() {
    let temp = tempfile::tempdir().unwrap();
    let (dir, file) = (temp.path().join("data"), temp.path().join("a.db"));
    let before = filled(&dir).await;
    let said = succeeded(&export(&dir, &file, &[]));
    assert_eq!(said, format!("exported 40 keys and 1 leases at revision 43 to {}\n", file.display()));
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(names(temp.path()), ["a.db", "data"], "nothing else is left");

    let other = temp.path().join("b.db");
    let said = succeeded(&export(&dir, &other, &["-o", "json"]));
    let len = other.metadata().unwrap().len();
    let path = other.display();
    assert_eq!(
        said,
        format!("{{\"bytes\":{len},\"file\":\"{path}\",\"keys\":40,\"leases\":1,\"revision\":43}}\n")
    );
    assert!(std::fs::read(&file).unwrap() == std::fs::read(&other).unwrap(), "the same store, the same file");

    let after = imported(&file, &temp.path().join("new")).await;
    assert_eq!((after.kvs, after.header.unwrap().revision), (before.kvs, 43));
    // And the store is what it was.
    let checked = output(&["check", "--data-dir", &dir.display().to_string()], &[]);
    assert!(succeeded(&checked).contains("at revision 43: everything is as it should be"));
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_in_the_way_is_named_and_nothing_is_written() {
    let temp = tempfile::tempdir().unwrap();
    let (dir, file) = (temp.path().join("data"), temp.path().join("a.db"));
    let (server, _, channel) = start(&dir).await;
    put(&channel, "a", "1").await.unwrap();
    let refused = failed(&export(&dir, &file, &[]));
    assert!(
        refused.contains(&format!("in use by another process (process id {})", server.pid())),
        "{refused}"
    );
    drop(channel);
    stop(server);

    std::fs::write(&file, "precious").unwrap();
    let refused = failed(&export(&dir, &file, &[]));
    assert!(refused.contains("a.db exists already, and nothing is overwritten"), "{refused}");
    assert_eq!(std::fs::read(&file).unwrap(), b"precious");
    std::fs::remove_file(&file).unwrap();

    let partial = temp.path().join("a.db.partial");
    std::fs::write(&partial, "of another one").unwrap();
    let refused = failed(&export(&dir, &file, &[]));
    assert!(refused.contains("a.db.partial is what a command has left that was killed"), "{refused}");
    assert_eq!(std::fs::read(&partial).unwrap(), b"of another one");
    std::fs::remove_file(&partial).unwrap();

    let refused = failed(&export(&dir, &temp.path().join("none/a.db"), &[]));
    assert!(refused.contains("none/a.db: No such file or directory"), "{refused}");
    let refused = failed(&export(&temp.path().join("none"), &file, &[]));
    assert!(refused.contains("none"), "{refused}");
    let refused = failed(&export(&dir, &file, &["--key-prefix=blue/"]));
    assert!(refused.contains("there is no store under the key prefix \"blue/\""), "{refused}");
    assert_eq!(names(temp.path()), ["data"]);

    let wrong = output(&["export", "--data-dir", &dir.display().to_string()], &[]);
    assert_eq!(wrong.status.code(), Some(64));
    assert!(text(&wrong.stderr).contains("--to-snapshot"), "{}", text(&wrong.stderr));
    let wrong = export(&dir, &file, &["--engine=tikv"]);
    assert_eq!(wrong.status.code(), Some(64));
    assert!(text(&wrong.stderr).contains("--pd-endpoints"), "{}", text(&wrong.stderr));
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_is_named_and_no_file_is_made_of_it() {
    let temp = tempfile::tempdir().unwrap();
    let (dir, file) = (temp.path().join("data"), temp.path().join("a.db"));
    filled(&dir).await;
    let segment = dir.join("0000000001.seg");
    let mut bytes = std::fs::read(&segment).unwrap();
    // In the middle of the value of some key, which nothing but its checksum tells.
    let place = bytes.windows(64).position(|some| some.iter().all(|byte| *byte == b'x')).unwrap();
    bytes[place + 40] = b'y';
    std::fs::write(&segment, bytes).unwrap();
    let refused = failed(&export(&dir, &file, &[]));
    assert!(refused.contains("0000000001.seg"), "{refused}");
    assert_eq!(names(temp.path()), ["data"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_gets_full_is_named_and_leaves_nothing() {
    let temp = tempfile::tempdir().unwrap();
    let (dir, file) = (temp.path().join("data"), temp.path().join("a.db"));
    filled(&dir).await;
    let (dir_flag, to) =
        (format!("--data-dir={}", dir.display()), format!("--to-snapshot={}", file.display()));
    let refused = failed(&limited(3000, &["export", &dir_flag, &to]));
    assert!(refused.contains("a.db.partial: File too large"), "{refused}");
    assert_eq!(names(temp.path()), ["data"]);
    succeeded(&export(&dir, &file, &[]));
}

/// As the usual limit is for a store of some hundred segments.
#[tokio::test(flavor = "multi_thread")]
async fn a_soft_limit_of_open_files_that_is_too_low_for_the_store_is_raised() {
    let temp = tempfile::tempdir().unwrap();
    let (dir, file) = (temp.path().join("data"), temp.path().join("a.db"));
    filled(&dir).await;
    let (dir_flag, to) =
        (format!("--data-dir={}", dir.display()), format!("--to-snapshot={}", file.display()));
    let refused = failed(&under_ulimit("-n 8", &["export", &dir_flag, &to]));
    assert!(refused.contains("Too many open files"), "{refused}");
    succeeded(&under_ulimit("-Sn 8", &["export", &dir_flag, &to]));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_that_is_killed_leaves_nothing_under_its_name() {
    let temp = tempfile::tempdir().unwrap();
    let (dir, file) = (temp.path().join("data"), temp.path().join("a.db"));
    filled(&dir).await;
    let partial = temp.path().join("a.db.partial");
    let mut command = Command::new(env!("CARGO_BIN_EXE_orlop"));
    command.arg("export").arg(format!("--data-dir={}", dir.display()));
    command.arg(format!("--to-snapshot={}", file.display())).env_clear();
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    // As soon as there is something of it. It may have been faster than that.
    while !partial.exists() && child.try_wait().unwrap().is_none() {
        std::thread::yield_now();
    }
    child.kill().unwrap();
    let was_faster = child.wait().unwrap().success();
    if was_faster || file.exists() {
        let after = imported(&file, &temp.path().join("new")).await;
        assert_eq!(after.kvs.len(), 40, "what has its name is whole");
        return;
    }
    assert!(failed(&export(&dir, &file, &[])).contains("delete it"));
    std::fs::remove_file(&partial).unwrap();
    succeeded(&export(&dir, &file, &[]));
}

#[cfg(feature = "cluster-tests")]
async fn on_tikv(cluster: &cluster::Cluster, flags: &[&str]) -> (program::Program, Channel) {
    let (endpoints, prefix) = (cluster.endpoints(), cluster.prefix());
    let free_peer = "--listen-peer-urls=http://127.0.0.1:0";
    // On a busy machine a heartbeat may be late behind large writes, and a read would be refused.
    let patient = "--leader-lease=20s";
    let arguments =
        [&[single::FREE_PORT, free_peer, patient, "--engine=tikv", &endpoints, &prefix], flags].concat();
    let mut server = program::Program::start(&arguments);
    let address = server.address();
    while clients::http(&address, "/readyz").0 != 200 {
        clients::pause().await;
    }
    let channel = clients::connect(&address).await;
    (server, channel)
}

#[cfg(feature = "cluster-tests")]
#[tokio::test(flavor = "multi_thread")]
async fn a_store_on_tikv_is_written_into_a_file_too() {
    let cluster = cluster::Cluster::start();
    let temp = tempfile::tempdir().unwrap();
    let to = |name: &str| format!("--to-snapshot={}", temp.path().join(name).display());
    let (endpoints, prefix) = (cluster.endpoints(), cluster.prefix());
    let export = |to: &str| output(&["export", "--engine=tikv", &endpoints, &prefix, to], &[]);
    let (server, channel) = on_tikv(&cluster, &["--initial-partition-splits=none"]).await;
    fill(&channel).await;
    let before = all(&channel).await;
    // With one partition a store is of one revision at any time, and what is acknowledged is in the file.
    succeeded(&export(&to("served.db")));
    drop(channel);
    stop(server);
    succeeded(&export(&to("stopped.db")));
    for name in ["served.db", "stopped.db"] {
        let after = imported(&temp.path().join(name), &temp.path().join(format!("of-{name}"))).await;
        assert_eq!((&after.kvs, after.header.unwrap().revision), (&before.kvs, 43), "{name}");
    }
}

#[cfg(feature = "cluster-tests")]
#[tokio::test(flavor = "multi_thread")]
async fn a_store_with_several_partitions_is_exported_when_its_servers_have_stopped() {
    let cluster = cluster::Cluster::start();
    let temp = tempfile::tempdir().unwrap();
    let file = temp.path().join("a.db");
    let (endpoints, prefix) = (cluster.endpoints(), cluster.prefix());
    let to = format!("--to-snapshot={}", file.display());
    let export = || output(&["export", "--engine=tikv", &endpoints, &prefix, &to], &[]);
    let splits = "--initial-partition-splits=/registry/010,/registry/030";
    let (server, channel) = on_tikv(&cluster, &[splits]).await;
    fill(&channel).await;
    let before = all(&channel).await;
    drop(channel);
    let refused = failed(&export());
    assert!(refused.contains("has several partitions and a server that leads"), "{refused}");
    assert_eq!(names(temp.path()), [""; 0]);
    stop(server);
    succeeded(&export());
    let after = imported(&file, &temp.path().join("new")).await;
    assert_eq!((after.kvs, after.header.unwrap().revision), (before.kvs, 43));
}
