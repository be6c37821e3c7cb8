//! `orlop migrate`: what it prints, certificates, and TiKV. That an etcd moves, while a writer writes and
//! the move is killed, is shown by tests/etcd/migrate.

#![allow(clippy::unwrap_used, reason = "a test whose equipment breaks has failed")]

mod authority;
mod clients;
#[cfg(feature = "cluster-tests")]
mod cluster;
mod program;
mod single;

use std::path::Path;
use std::process::Output;

use authority::Authority;
use program::{Program, failed, output, succeeded, text};
use single::{all, fill, splits, start, stop};

fn migrate(from: &str, dir: &Path, flags: &[&str]) -> Output {
    let (from, dir) = (format!("--from={from}"), format!("--data-dir={}", dir.display()));
    output(&[&["migrate", &from, &dir], flags].concat(), &[])
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_moves_and_what_was_done_is_said() {
    let temp = tempfile::tempdir().unwrap();
    let (server, address, channel) = start(&temp.path().join("old")).await;
    fill(&channel).await;
    let before = all(&channel).await;
    let new = temp.path().join("new");
    let could = succeeded(&migrate(&address, &new, &["--dry-run"]));
    let expected = format!(
        "the source has 41 keys and 1 leases at revision 42; {} is free. Nothing was written\n",
        new.display()
    );
    assert_eq!(could, expected);
    let said = succeeded(&migrate(&address, &new, &["--switch"]));
    let expected = format!(
        "caught up: about 41 keys at revision 42\nswitched: {} is a store with 41 keys and 1 leases at revision 42, equal to \
         the source\n",
        new.display()
    );
    assert_eq!(said, expected);
    let again = failed(&migrate(&address, &new, &["--switch"]));
    assert!(again.contains("there is a store already"), "{again}");
    drop(channel);
    stop(server);
    let (server, _, channel) = start(&new).await;
    assert_eq!(all(&channel).await.kvs, before.kvs);
    drop(channel);
    stop(server);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_is_split_as_asked_when_it_is_migrated_imported_or_restored() {
    let temp = tempfile::tempdir().unwrap();
    let at = |name: &str| temp.path().join(name).display().to_string();
    let (server, address, channel) = start(at("old").as_ref()).await;
    fill(&channel).await;
    let before = all(&channel).await;
    let flag = "--initial-partition-splits=/registry/010,/registry/020";
    let variable = [("ORLOP_INITIAL_PARTITION_SPLITS", "/registry/030")];
    succeeded(&migrate(&address, at("migrated").as_ref(), &["--switch", flag]));
    succeeded(&output(&["backup", "--endpoints", &address, "--to", &at("a.backup")], &[]));
    succeeded(&output(&["restore", &at("a.backup"), "--data-dir", &at("restored")], &variable));
    succeeded(&output(&["export", "--data-dir", &at("migrated"), "--to-snapshot", &at("a.db")], &[]));
    let import = ["import", "--from-snapshot", &at("a.db"), "--data-dir", &at("imported"), flag];
    assert!(output(&import, &variable).status.success());
    drop(channel);
    stop(server);
    let by_flag = &["/registry/010", "/registry/020"][..];
    for (name, expected) in [("migrated", by_flag), ("restored", &["/registry/030"]), ("imported", by_flag)] {
        succeeded(&output(&["check", "--data-dir", &at(name)], &[]));
        let (server, address, channel) = start(at(name).as_ref()).await;
        assert_eq!(splits(&address), expected, "{name}");
        assert_eq!(all(&channel).await.kvs, before.kvs, "{name}");
        assert!(clients::put(&channel, "/registry/015", "").await.unwrap() > before.header.unwrap().revision);
        drop(channel);
        stop(server);
    }
}

#[test]
fn a_command_line_that_cannot_be_meant_is_refused() {
    for (flags, text_of) in [
        (&["migrate"][..], "--from"),
        (&["migrate", "--from=a", "--fence"], "--switch"),
        (&["migrate", "--from=a", "--dry-run", "--switch"], "--switch"),
        (&["migrate", "--from=a", "--initial-partition-splits=none"], "--switch"),
        (&["migrate", "--from=a", "--from-cert=b"], "--from-key"),
        (&["migrate", "--from=a", "--engine=tikv"], "--pd-endpoints"),
        (&["migrate", "--from=a", "--initial-partition-splits=b,a"], "must ascend"),
    ] {
        let refused = output(flags, &[]);
        assert_eq!(refused.status.code(), Some(64), "{flags:?}");
        assert!(text(&refused.stderr).contains(text_of), "{}", text(&refused.stderr));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_was_killed_before_there_was_an_engine_is_gone_on_with() {
    let temp = tempfile::tempdir().unwrap();
    let (server, address, channel) = start(&temp.path().join("old")).await;
    let new = temp.path().join("new");
    std::fs::create_dir(&new).unwrap();
    for name in ["LOCK", "RESERVE", "0000000001.seg"] {
        std::fs::write(new.join(name), []).unwrap();
        assert!(succeeded(&migrate(&address, &new, &["--dry-run"])).contains("is free"), "{name}");
    }
    std::fs::write(new.join("mine"), []).unwrap();
    assert!(failed(&migrate(&address, &new, &["--switch"])).contains("holds no data of Orlop"));
    std::fs::remove_file(new.join("mine")).unwrap();
    std::fs::remove_file(new.join("0000000001.seg")).unwrap();
    assert!(succeeded(&migrate(&address, &new, &["--switch"])).contains("switched"));
    drop(channel);
    stop(server);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_with_a_store_under_another_prefix_stays_as_it_is() {
    let temp = tempfile::tempdir().unwrap();
    let (source, address, channel) = start(&temp.path().join("old")).await;
    let dir = temp.path().join("blue");
    let flags = [single::FREE_PORT, "--key-prefix=blue/", &format!("--data-dir={}", dir.display())];
    let mut server = Program::start(&flags);
    server.greeting();
    stop(server);
    for flag in ["--dry-run", "--switch"] {
        let refused = failed(&migrate(&address, &dir, &[flag]));
        assert!(refused.contains("is not empty, and a store is never changed"), "{refused}");
    }
    let mut server = Program::start(&flags);
    server.greeting();
    stop(server);
    drop(channel);
    stop(source);
}

#[test]
fn over_tls_both_sides_have_to_be_known() {
    let temp = tempfile::tempdir().unwrap();
    let (ours, theirs) =
        (Authority::new(&temp.path().join("ours")), Authority::new(&temp.path().join("theirs")));
    let named = |flags: [String; 3], names: [&str; 3]| {
        let from = ["--peer-cert-file", "--peer-key-file", "--peer-trusted-ca-file"];
        let mut renamed = flags;
        for ((flag, from), to) in renamed.iter_mut().zip(from).zip(names) {
            *flag = flag.replace(from, to);
        }
        renamed
    };
    let as_source = |flags| named(flags, ["--from-cert", "--from-key", "--from-cacert"]);
    let [cert, key, ca] =
        named(ours.flags("server", &ours), ["--cert-file", "--key-file", "--trusted-ca-file"]);
    let data = format!("--data-dir={}", temp.path().join("data").display());
    let url = "--listen-client-urls=https://127.0.0.1:0";
    let mut server = Program::start(&[url, &data, &cert, &key, &ca, "--client-cert-auth"]);
    let greeting = server.greeting();
    let endpoint = greeting.lines().find_map(|line| line.trim().strip_prefix("on    ")).unwrap();
    let new = temp.path().join("new");
    let [cert, key, ca] = as_source(ours.flags("client", &ours));
    let refused = failed(&migrate(endpoint, &new, &[&cert, &key]));
    assert!(refused.contains("say with --from-cacert who signs the server's certificate"), "{refused}");
    let refused = failed(&migrate(endpoint, &new, &[&ca]));
    assert!(refused.contains("orlop: "), "{refused}");
    let [other_cert, other_key, other_ca] = as_source(theirs.flags("client", &theirs));
    let refused = failed(&migrate(endpoint, &new, &[&cert, &key, &other_ca]));
    assert!(refused.contains("invalid peer certificate"), "{refused}");
    failed(&migrate(endpoint, &new, &[&other_cert, &other_key, &ca]));
    assert!(!new.exists(), "nothing was begun");
    let said = succeeded(&migrate(endpoint, &new, &[&cert, &key, &ca, "--switch", "-o", "json"]));
    let last = said.lines().last().unwrap();
    assert_eq!(last, r#"{"bytes":0,"keys":0,"leases":0,"revision":1,"switched":true}"#);
}

#[cfg(feature = "cluster-tests")]
#[tokio::test(flavor = "multi_thread")]
async fn a_store_moves_to_tikv_and_only_to_a_free_prefix() {
    let cluster = cluster::Cluster::start();
    let temp = tempfile::tempdir().unwrap();
    let (source, address, channel) = start(&temp.path().join("old")).await;
    fill(&channel).await;
    let before = all(&channel).await;
    let (endpoints, prefix, from) = (cluster.endpoints(), cluster.prefix(), format!("--from={address}"));
    let to_tikv = |flags: &[&str]| {
        output(&[&["migrate", &from, "--engine=tikv", &endpoints, &prefix], flags].concat(), &[])
    };
    // One that follows, and another one at the same prefix: the first one fails as soon as it writes.
    let arguments = ["migrate", &from, "--engine=tikv", &endpoints, &prefix];
    let mut first = Program::start(&arguments);
    assert_eq!(first.line(), "caught up: about 41 keys at revision 42\n");
    let could = succeeded(&to_tikv(&["--dry-run"]));
    assert!(could.contains("has everything through revision 42"), "{could}");
    let said = succeeded(&to_tikv(&["--switch"]));
    assert!(said.contains("41 keys and 1 leases at revision 42"), "{said}");
    clients::put(&channel, "/registry/late", "z").await.unwrap();
    let (code, log) = first.end();
    assert_eq!(code, Some(1), "{log}");
    assert!(log.contains("another migration works on this place"), "{log}");
    assert!(failed(&to_tikv(&["--switch"])).contains("there is a store already"));
    let free_peer = "--listen-peer-urls=http://127.0.0.1:0";
    let mut server = Program::start(&[single::FREE_PORT, free_peer, "--engine=tikv", &endpoints, &prefix]);
    let address = server.address();
    while clients::http(&address, "/readyz").0 != 200 {
        clients::pause().await;
    }
    assert_eq!(all(&clients::connect(&address).await).await.kvs, before.kvs);
    assert!(
        splits(&address).contains(&"/registry/pods/".to_owned()),
        "as a store that a server founds there"
    );
    stop(server);
    drop(channel);
    stop(source);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dry_run_refuses_to_go_on_from_another_source() {
    let temp = tempfile::tempdir().unwrap();
    let (_one, from_one, _) = start(&temp.path().join("one")).await;
    let (_other, from_other, _) = start(&temp.path().join("other")).await;
    let new = temp.path().join("new");
    let mut copy =
        Program::start(&["migrate", &format!("--from={from_one}"), &format!("--data-dir={}", new.display())]);
    assert!(copy.line().starts_with("caught up"));
    stop(copy);
    succeeded(&migrate(&from_one, &new, &["--dry-run"]));
    let refused = failed(&migrate(&from_other, &new, &["--dry-run"]));
    assert!(refused.contains("a migration was begun here from the cluster"), "{refused}");
}

#[cfg(feature = "cluster-tests")]
#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_is_too_long_for_tikv_is_named_by_a_migration_and_by_an_import() {
    let (cluster, temp) = (cluster::Cluster::start(), tempfile::tempdir().unwrap());
    let (source, address, channel) = start(&temp.path().join("old")).await;
    clients::put(&channel, &format!("/long/{}", "x".repeat(9000)), "1").await.unwrap();
    let is_refused = |command: &[&str]| {
        let place = ["--engine=tikv", &cluster.endpoints(), &format!("{}{}", cluster.prefix(), command[0])];
        let said = failed(&output(&[command, &place].concat(), &[]));
        assert!(
            said.contains("begins with /long/xxx") && said.contains("has 9006 bytes") && said.len() < 600,
            "{said}"
        );
    };
    is_refused(&["migrate", &format!("--from={address}"), "--switch"]);
    drop(channel);
    stop(source);
    let [dir, file] = ["old", "old.db"].map(|name| temp.path().join(name).display().to_string());
    succeeded(&output(&["export", "--data-dir", &dir, "--to-snapshot", &file], &[]));
    is_refused(&["import", "--from-snapshot", &file]);
}

#[cfg(feature = "cluster-tests")]
#[tokio::test(flavor = "multi_thread")]
async fn who_follows_into_tikv_commits_once_a_second_and_has_it_forget_old_versions() {
    use base::{Clock, SystemClock};

    let Some(cluster) = cluster::Cluster::of_its_own(&[]) else { return };
    let temp = tempfile::tempdir().unwrap();
    let (_server, address, channel) = start(temp.path()).await;
    let (before, begun) = (cluster.admin("/safepoint"), SystemClock.now());
    let store = ["--engine=tikv", &cluster.endpoints(), &cluster.prefix(), "--tikv-gc-lifetime=1m"];
    let _moving =
        Program::start(&[&["migrate", "--from", &address, "--tikv-gc=advance"][..], &store].concat());
    // The first time is half of the lifetime away.
    while cluster.admin("/safepoint") == before {
        clients::put(&channel, "k", "v").await.unwrap();
        clients::long_pause().await;
    }
    let calls: serde_json::Value = serde_json::from_str(&cluster.admin("/counts")).unwrap();
    let (commits, seconds) = (calls["KvPrewrite"].as_u64().unwrap(), (SystemClock.now() - begun).as_secs());
    // Twice that: it has begun without waiting.
    assert!(commits < 2 * seconds, "{commits} in {seconds} s");
}
