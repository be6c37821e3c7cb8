//! The program on a TiKV cluster: one that the test starts, or the real one that `ORLOP_TEST_PD` names.
//! `cargo xtask test --only unit` runs this.

#![cfg(feature = "cluster-tests")]
#![allow(clippy::unwrap_used, clippy::panic, clippy::print_stdout, reason = "a test fails by panicking")]
#![allow(clippy::disallowed_methods, reason = "clients are tasks of the test, which waits for them")]

mod authority;
mod clients;
mod cluster;
mod members;
mod program;

use authority::Authority;
use clients::{connect, events_until, free_address, get, http, pause, put, try_get, watch, watched};
use cluster::{Cluster, unique_prefix};
use engine::{Batch, Direction, Engine, KeySpan};
use engine_tikv::TikvEngine;
use layout::KeySpace;
use layout::meta::{FORMAT, Identity};
use members::{Member, members_with};
use program::{Program, output, text};
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use rustix::process::Signal;
use tonic::transport::Channel;

const FREE_PORT: &str = "--listen-client-urls=http://127.0.0.1:0";
const FREE_PEER_PORT: &str = "--listen-peer-urls=http://127.0.0.1:0";

/// A server on the cluster, and a connection to it.
async fn serve(cluster: &Cluster) -> (Program, Channel) {
    let (server, address) = start(cluster).await;
    (server, connect(&address).await)
}

/// A server on the cluster that is ready, and its address.
async fn start(cluster: &Cluster) -> (Program, String) {
    let mut server = Program::start(&[
        FREE_PORT,
        FREE_PEER_PORT,
        "--engine=tikv",
        &cluster.endpoints(),
        &cluster.prefix(),
    ]);
    let address = server.address();
    ready(&address).await;
    (server, address)
}

/// Waits until the server is ready: it leads as soon as it has seen that nobody else does.
async fn ready(address: &str) {
    while http(address, "/readyz").0 != 200 {
        pause().await;
    }
}

/// Writes who the store under the cluster's prefix is, whatever was there.
async fn with_identity(cluster: &Cluster, identity: Identity) -> (TikvEngine, KeySpace) {
    let (engine, space) = cluster.engine().await;
    let mut batch = Batch::new();
    batch.put(space.identity_key(), space.encode_identity(identity));
    engine.commit(batch).await.unwrap();
    (engine, space)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_does_not_come_back_to_another_store_than_it_had() {
    let cluster = Cluster::start();
    let (mut asleep, address) = start(&cluster).await;
    asleep.signal(Signal::STOP);
    with_identity(&cluster, Identity { format: FORMAT, cluster_id: 0xabc }).await;
    let _next = serve(&cluster).await;
    asleep.signal(Signal::CONT);
    // Nor does it end: whoever starts it again would not tell it which store it had.
    asleep.log_line("is expected here, and there is the store abc");
    assert_eq!((http(&address, "/livez").0, http(&address, "/readyz").0), (200, 503));
}

#[tokio::test(flavor = "multi_thread")]
async fn who_names_a_store_starts_with_no_other_one_and_founds_none() {
    let cluster = Cluster::start();
    with_identity(&cluster, Identity { format: FORMAT, cluster_id: 0xabc }).await;
    let mistyped = format!("{}typo/", cluster.prefix().trim_end_matches('/'));
    // Once more: the first try has founded none.
    for (prefix, said) in
        [(&cluster.prefix(), "the store abc"), (&mistyped, "no store"), (&mistyped, "no store")]
    {
        let arguments =
            [FREE_PORT, FREE_PEER_PORT, "--engine=tikv", &cluster.endpoints(), prefix, "--cluster-id=def"];
        let (code, log) = Program::start(&arguments).wait();
        assert!(
            code == Some(1) && log.contains(&format!("def is expected here, and there is {said}")),
            "{log}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_prefix_that_a_newer_format_uses_is_refused_and_left_as_it_is() {
    let cluster = Cluster::start();
    let (engine, space) = with_identity(&cluster, Identity { format: 4_000_000, cluster_id: 7 }).await;
    let arguments = [FREE_PORT, FREE_PEER_PORT, "--engine=tikv", &cluster.endpoints(), &cluster.prefix()];
    let (code, log) = Program::start(&arguments).wait();
    assert!(code == Some(1) && log.contains("format 4000000") && log.contains("use a newer orlop"), "{log}");
    let all = space.all_records();
    let (span, snapshot) = (KeySpan::from(all), engine.snapshot().await.unwrap());
    for direction in [Direction::Forward, Direction::Backward] {
        let (key, _) = snapshot.first(span.clone(), direction, false).await.unwrap().unwrap();
        assert_eq!(key, space.identity_key(), "nothing was written");
    }
}

#[tokio::test]
async fn where_clients_need_certificates_and_other_servers_none_the_log_warns() {
    let (cluster, dir) = (Cluster::start(), tempfile::tempdir().unwrap());
    let authority = Authority::new(dir.path());
    let [cert, key, ca] = authority.flags("a", &authority).map(|flag| flag.replace("--peer-", "--"));
    let (clients, pd) = ("--listen-client-urls=https://127.0.0.1:0", cluster.endpoints());
    let mut server =
        Program::start(&[clients, FREE_PEER_PORT, "--engine=tikv", &pd, &cluster.prefix(), &cert, &key, &ca]);
    server.log_line("whoever reaches it may read and write every key");
}

#[tokio::test]
async fn where_a_client_that_is_not_let_in_could_come_as_a_server_the_log_warns() {
    let (cluster, dir) = (Cluster::start(), tempfile::tempdir().unwrap());
    let [one, other] = ["one", "other"].map(|name| Authority::new(&dir.path().join(name)));
    for (of_peers, warns) in [(&one, true), (&other, false)] {
        let mut flags = vec![cluster.endpoints(), cluster.prefix()];
        flags.extend(one.flags("a", &one).map(|flag| flag.replace("--peer-", "--")));
        flags.extend(of_peers.flags("b", of_peers));
        let mut flags: Vec<_> = flags.iter().map(String::as_str).collect();
        flags.extend(["--listen-client-urls=https://127.0.0.1:0", "--listen-peer-urls=https://127.0.0.1:0"]);
        flags.extend(["--engine=tikv", "--client-cert-allowed-cn=apiserver"]);
        let mut server = Program::start(&flags);
        server.greeting();
        server.signal(Signal::TERM);
        let (_, log) = server.wait();
        assert_eq!(log.contains("name the same authority"), warns, "{log}");
    }
}

#[tokio::test]
async fn what_was_acknowledged_is_there_after_a_stop_and_after_a_kill() {
    let cluster = Cluster::start();
    let (mut server, channel) = serve(&cluster).await;
    let mut revision = put(&channel, "a", "0").await.unwrap();
    let first = revision;
    for (round, signal) in [Signal::TERM, Signal::KILL, Signal::KILL, Signal::TERM].into_iter().enumerate() {
        server.signal(signal);
        server.end();
        let channel;
        (server, channel) = serve(&cluster).await;
        assert_eq!(get(&channel, "a").await, Some(round.to_string()), "after {signal:?}");
        let next = put(&channel, "a", &(round + 1).to_string()).await.unwrap();
        assert_eq!(next, revision + 1, "after {signal:?}");
        revision = next;
        let history = watched(&channel, "a", first, round + 2).await;
        assert_eq!(history, (0..round + 2).map(|value| value.to_string()).collect::<Vec<_>>());
    }
}

#[tokio::test]
async fn a_process_that_is_killed_while_it_writes_loses_nothing_that_it_acknowledged() {
    let cluster = Cluster::start();
    let (server, channel) = serve(&cluster).await;
    let writing = async {
        let mut acknowledged = 0;
        while put(&channel, &format!("k{acknowledged:04}"), "1").await.is_ok() {
            acknowledged += 1;
            if acknowledged == 30 {
                server.signal(Signal::KILL);
            }
        }
        acknowledged
    };
    let acknowledged = writing.await;
    server.end();
    let (_server, channel) = serve(&cluster).await;
    for number in 0..acknowledged {
        assert!(get(&channel, &format!("k{number:04}")).await.is_some(), "{number} of {acknowledged}");
    }
    put(&channel, "after", "1").await.unwrap();
}

#[tokio::test]
async fn the_log_of_all_partitions_is_printed_in_the_order_of_revisions_while_they_are_served() {
    let cluster = Cluster::start();
    let (endpoints, prefix) = (cluster.endpoints(), cluster.prefix());
    let splits = "--initial-partition-splits=b,c";
    let mut server =
        Program::start(&[FREE_PORT, FREE_PEER_PORT, "--engine=tikv", &endpoints, &prefix, splits]);
    let address = server.address();
    ready(&address).await;
    let channel = connect(&address).await;
    for key in ["a", "c", "b", "a"] {
        put(&channel, key, "1").await.unwrap();
    }
    let printed = output(&["log", "--engine=tikv", &endpoints, &prefix], &[]);
    assert_eq!((printed.status.code(), text(&printed.stderr)), (Some(0), ""));
    let changed: Vec<_> = text(&printed.stdout)
        .lines()
        .map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap())
        .filter(|line| line["type"] == "revision")
        .map(|line| (line["revision"].as_i64().unwrap(), line["partition"].as_i64().unwrap()))
        .collect();
    assert_eq!(changed, [(2, 1), (3, 3), (4, 2), (5, 1)]);
}

/// As after a power cut of a data centre: PD is there first.
#[tokio::test]
async fn it_waits_for_tikv_alive_and_not_ready() {
    let cluster = Cluster::with_faults();
    let (server, _) = serve(&cluster).await;
    server.signal(Signal::TERM);
    server.end();
    for method in ["KvGet", "KvBatchGet", "KvScan"] {
        cluster.admin(&format!("/inject?method={method}&kind=regionnotfound&count=1000000"));
    }
    let address = free_address();
    let url = format!("--listen-client-urls=http://{address}");
    let mut server =
        Program::start(&[&url, FREE_PEER_PORT, "--engine=tikv", &cluster.endpoints(), &cluster.prefix()]);
    server.log_line("the store cannot be loaded yet");
    assert_eq!((http(&address, "/livez").0, http(&address, "/readyz").0), (200, 503));
    cluster.admin("/clear");
    server.greeting();
    ready(&address).await;
}

#[tokio::test]
async fn a_key_that_tikv_does_not_take_is_refused_and_holds_up_nobody() {
    let cluster = Cluster::start();
    let (_server, channel) = serve(&cluster).await;
    let refused = put(&channel, &"k".repeat(4000), "1").await.unwrap_err();
    assert_eq!(refused.message(), "etcdserver: request is too large");
    put(&channel, &"k".repeat(3000), "1").await.unwrap();
}

/// All that write to the partition would wait for it, and it would be given up in the end.
#[tokio::test]
async fn more_keys_than_tikv_takes_at_once_are_refused_and_can_be_deleted_in_parts() {
    let cluster = Cluster::start();
    let (_server, channel) = serve(&cluster).await;
    let mut keys = KvClient::new(channel.clone());
    for batch in 0..100 {
        let put = |number| PutRequest {
            key: format!("{}/{batch:02}/{number}", batch % 6).into_bytes().into(),
            ..PutRequest::default()
        };
        let op = |number| RequestOp { request: Some(Op::RequestPut(put(number))) };
        let txn = TxnRequest { success: (0..101).map(op).collect(), ..TxnRequest::default() };
        keys.txn(txn).await.unwrap();
    }
    let delete = |from: &str, to: &str| DeleteRangeRequest {
        key: from.as_bytes().to_vec().into(),
        range_end: to.as_bytes().to_vec().into(),
        ..DeleteRangeRequest::default()
    };
    let refused = keys.delete_range(delete("0", "6")).await.unwrap_err();
    assert_eq!(refused.message(), "etcdserver: request is too large");
    let mut deleted = 0;
    for (from, to) in [("0", "1"), ("1", "2"), ("2", "3"), ("3", "4"), ("4", "5"), ("5", "6")] {
        deleted += keys.delete_range(delete(from, to)).await.unwrap().into_inner().deleted;
    }
    assert_eq!(deleted, 10_100);
}

#[tokio::test]
async fn who_leads_has_tikv_forget_old_versions() {
    let Some(cluster) = Cluster::of_its_own(&[]) else { return };
    let (endpoints, prefix) = (cluster.endpoints(), cluster.prefix());
    let flags = [FREE_PORT, FREE_PEER_PORT, "--engine=tikv", &endpoints, &prefix, "--tikv-gc-lifetime=1m"];
    let mut first = Program::start(&flags);
    ready(&first.address()).await;
    let mut successor = Program::start(&flags);
    ready(&successor.address()).await;
    first.signal(Signal::KILL);
    first.end();
    // The first time is half of the lifetime away.
    let before = cluster.admin("/safepoint");
    while cluster.admin("/safepoint") == before {
        clients::long_pause().await;
    }
}

#[tokio::test]
async fn a_server_and_a_command_reach_tikv_by_tls() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start_with(&["--tls", dir.path().to_str().unwrap()], unique_prefix());
    let files =
        ["ca", "cert", "key"].map(|kind| format!("--tikv-{kind}-file={}/{kind}.pem", dir.path().display()));
    let store = ["--engine=tikv", &cluster.endpoints(), &cluster.prefix(), &files[0], &files[1], &files[2]];
    let mut server = Program::start(&[&[FREE_PORT, FREE_PEER_PORT][..], &store].concat());
    let address = server.address();
    ready(&address).await;
    put(&connect(&address).await, "by-tls", "1").await.unwrap();
    let log = output(&[&["log"][..], &store].concat(), &[]);
    assert!(log.status.success() && text(&log.stdout).lines().count() > 0, "{}", text(&log.stderr));
}

#[tokio::test]
async fn it_waits_for_pd_alive_and_not_ready() {
    let (pd, address, prefix) = (free_address(), free_address(), unique_prefix());
    let url = format!("--listen-client-urls=http://{address}");
    let store = [format!("--pd-endpoints={pd}"), format!("--key-prefix={prefix}")];
    let observed = format!("http://{}", free_address());
    let metrics = format!("--listen-metrics-urls={observed}");
    let mut server = Program::start(&[&url, &metrics, FREE_PEER_PORT, "--engine=tikv", &store[0], &store[1]]);
    let waiting = server.log_line("waiting for TiKV");
    assert!(waiting.contains(&format!("no PD is ready at {pd}")), "{waiting}");
    assert_eq!(http(&address, "/livez").0, 200);
    let (status, body) = http(&address, "/readyz");
    assert!(status == 503 && body.contains("TiKV's PD does not answer"), "{status} {body}");
    let top = output(&["top", &format!("--endpoint={observed}")], &[]);
    assert!(text(&top.stderr).contains("not ready: TiKV's PD does not answer"), "{top:?}");
    let channel = connect(&address).await;
    // Clients of gRPC that know other servers ask those; who knows only this one waits.
    let early = tokio::task::spawn(async move { put(&channel, "a", "1").await });

    let _cluster = Cluster::start_at(&pd, prefix);
    let greeting = server.greeting();
    assert!(greeting.contains(&format!("TiKV at {pd}")), "{greeting}");
    ready(&address).await;
    early.await.unwrap().unwrap();
    let channel = connect(&address).await;
    assert_eq!(get(&channel, "a").await.as_deref(), Some("1"));
}

/// As when a cluster was deleted and set up again under its names, and the servers were forgotten.
#[tokio::test(flavor = "multi_thread")]
async fn another_cluster_at_the_address_of_pd_is_named_and_not_taken_for_the_store() {
    let pd = format!("--pd-addr={}", free_address());
    let Some(cluster) = Cluster::of_its_own(&[&pd]) else { return };
    let (mut server, channel) = serve(&cluster).await;
    put(&channel, "a", "1").await.unwrap();
    let flags = ["--engine=tikv", &cluster.endpoints(), &cluster.prefix()].map(str::to_owned);
    drop(cluster);
    let _other = Cluster::of_its_own(&[&pd]);
    server.log_line("belongs to another cluster than before");
    let (read, written) = tokio::join!(try_get(&channel, "a"), put(&channel, "a", "2"));
    assert!(read.is_err() && written.is_err(), "{read:?} {written:?}");
    let checked = output(&["check", &flags[0], &flags[1], &flags[2]], &[]);
    assert!(text(&checked.stderr).contains("no store"), "{}", text(&checked.stderr));
}

#[tokio::test]
async fn a_machine_whose_time_is_off_is_told_so_and_loses_nothing_when_pds_clock_jumps() {
    let Some(cluster) = Cluster::of_its_own(&[]) else { return };
    cluster.admin("/advance?ms=3600000");
    let (mut server, channel) = serve(&cluster).await;
    let told = server.log_line("this machine's time is not that of the TiKV cluster");
    // Less the time until it asks.
    let is_told = (3590..=3600).any(|secs| told.contains(&format!("off_by_secs={secs}")));
    assert!(is_told, "{told}");
    let first = put(&channel, "a", "0").await.unwrap();
    for value in ["1", "2", "3"] {
        // Longer than any lease: until its next heartbeat, whoever leads cannot know whether another one does.
        cluster.admin("/advance?ms=60000");
        while put(&channel, "a", value).await.is_err() {
            pause().await;
        }
        while try_get(&channel, "a").await.ok().flatten().as_deref() != Some(value) {
            pause().await;
        }
    }
    // A write whose outcome was unknown was sent again, by this test.
    let mut seen = events_until(&mut watch(&channel, "a", first).await, |value| value == "3").await;
    seen.dedup_by(|one, before| one.1 == before.1);
    assert_eq!(seen.iter().map(|(_, value)| value.as_str()).collect::<Vec<_>>(), ["0", "1", "2", "3"]);
}

/// As when the clock of PD's machine was an hour ahead, and has been set right.
#[tokio::test]
async fn while_pds_clock_stands_still_a_dead_leader_is_replaced_once_a_server_may_advance_it() {
    let Some(cluster) = Cluster::of_its_own(&[]) else { return };
    cluster.admin("/stand?ms=3600000");
    let [leader, mut waits] = members_with(&cluster, ["a", "b"], &["--pd-clock=wait"]).await;
    put(&leader.connect().await, "a", "1").await.unwrap();
    // It dies within a heartbeat, whose lock does not end either.
    cluster.admin("/inject?method=KvCommit&kind=stall");
    while cluster.admin("/unmet") != "0" {
        pause().await;
    }
    leader.program.signal(Signal::KILL);
    assert!(waits.program.log_line("PD's clock stands still").contains("--pd-clock wait"));
    assert_eq!(waits.metric("etcd_server_is_leader"), Some(0));
    assert!(!cluster.admin("/counts").contains("ResetTS"));

    cluster.admin("/inject?method=ResetTS&kind=refuse");
    let mut advances = Member::start(&cluster, "c");
    advances.program.log_line("PD's clock cannot be advanced");
    advances.ready().await;
    let channel = advances.connect().await;
    while put(&channel, "b", "2").await.is_err() {
        pause().await;
    }
    assert_eq!(get(&channel, "a").await.as_deref(), Some("1"));
    cluster.admin("/advance?ms=7200000");
    advances.program.log_line("PD's clock runs again");
}

#[test]
fn while_it_waits_for_pd_it_can_be_asked_to_stop() {
    let pd = format!("--pd-endpoints={}", free_address());
    let mut server = Program::start(&[FREE_PORT, FREE_PEER_PORT, "--engine=tikv", &pd]);
    server.log_line("waiting for TiKV");
    server.signal(Signal::TERM);
    assert_eq!(server.end().0, Some(0));
}

#[test]
fn a_file_for_tls_that_cannot_be_read_is_named() {
    let files = ["--tikv-ca-file=/nowhere/ca", "--tikv-cert-file=/nowhere/c", "--tikv-key-file=/nowhere/k"];
    let arguments =
        [&[FREE_PORT, FREE_PEER_PORT, "--engine=tikv", "--pd-endpoints=127.0.0.1:1"][..], &files].concat();
    let refused = output(&arguments, &[]);
    assert_eq!(refused.status.code(), Some(1));
    let said = text(&refused.stderr);
    assert!(said.contains("orlop: TLS to TiKV: ") && said.contains("/nowhere/"), "{said}");
}
