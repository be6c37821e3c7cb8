//! Several servers on one TiKV cluster, each of which owns some of the partitions.
//! `cargo xtask test --only unit` runs this.

#![cfg(feature = "cluster-tests")]
#![allow(clippy::unwrap_used, clippy::panic, clippy::print_stdout, reason = "a test fails by panicking")]
#![allow(clippy::disallowed_methods, reason = "clients are tasks of the test, which waits for them")]

mod clients;
mod cluster;
mod members;
mod older;
mod program;
mod proxy;
mod writers;

use std::collections::{BTreeMap, HashMap};
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use base::{Clock, SystemClock};
use bytes::Bytes;
use clients::{
    events_until, free_address, get, http, pause, put, report, try_get, wanting_a_leader, watch_range,
    went_on,
};
use cluster::Cluster;
use futures_util::FutureExt;
use futures_util::future::{join_all, try_join_all};
use http_body_util::StreamBody;
use hyper::Request;
use hyper::body::Frame;
use members::{Member, PATIENT, STEADY, members_with};
use older::{Known, Older};
use program::{failed, output};
use proto::codec::framed;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest,
};
use proto::operator::partitions_client::PartitionsClient;
use proto::operator::{ListRequest, MoveRequest};
use proxy::{Proxy, start_behind_proxy_with};
use rustix::process::Signal;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::{Code, Status};
use writers::{Written, all_events, check, never, unknown, writers};

/// Keys below `/b`, from there to `/c`, and so on.
const SPLITS: &str = "--initial-partition-splits=/b,/c,/d,/e,/f";
/// One key of each partition.
const KEYS: [&str; 6] = ["/a", "/b", "/c", "/d", "/e", "/f"];

/// Three servers, the first of which leads, and the six partitions are spread over them.
async fn spread(cluster: &Cluster) -> [Member; 3] {
    spread_with(cluster, &[SPLITS]).await
}

/// As [`spread`], where nobody is taken for dead because the machine is slow.
async fn spread_for_long(cluster: &Cluster) -> [Member; 3] {
    spread_with(cluster, &[SPLITS, PATIENT]).await
}

async fn spread_with(cluster: &Cluster, arguments: &[&str]) -> [Member; 3] {
    let mut started = Vec::new();
    for name in ["a", "b", "c"] {
        let member = Member::start_with(cluster, name, arguments);
        member.ready().await;
        started.push(member);
    }
    owns(&started.iter().collect::<Vec<_>>(), &[2, 2, 2]).await;
    started.try_into().unwrap_or_else(|_| unreachable!("three were started"))
}

/// Waits until the members own so many partitions each.
async fn owns(members: &[&Member], counts: &[u64]) {
    while members.iter().map(|member| owned(member)).collect::<Vec<_>>() != counts {
        clients::long_pause().await;
    }
}

fn owned(member: &Member) -> u64 {
    member.metric("orlop_partitions_owned").unwrap_or(u64::MAX)
}

#[tokio::test(flavor = "multi_thread")]
async fn events_of_all_owners_come_to_a_server_once_however_many_watch_there() {
    let cluster = Cluster::start();
    let [leader, watched, other] = spread_for_long(&cluster).await;
    let (to_watched, to_other) = (watched.connect().await, other.connect().await);
    let start = put(&to_other, KEYS[0], "start").await.unwrap();
    let mut watchers = Vec::new();
    for _ in 0..100 {
        let mut watcher = watch_range(&to_watched, "/", "0", start).await;
        events_until(&mut watcher, |value| value == "start").await;
        watchers.push(watcher);
    }
    let counted = [
        "orlop_replica_log_reads_total",
        "orlop_watch_history_reads_total",
        r#"orlop_engine_read_duration_seconds_count{call="get_many"}"#,
    ];
    let reads = || counted.map(|name| watched.metric(name).unwrap());
    let (before, mut written) = (reads(), Vec::new());
    for (number, key) in KEYS.iter().cycle().take(60).enumerate() {
        let value = number.to_string();
        written.push((put(&to_other, key, &value).await.unwrap(), value));
    }
    for watcher in &mut watchers {
        assert_eq!(events_until(watcher, |value| value == "59").await, written);
    }
    assert_eq!(reads(), before, "nothing is read for them");
    assert_eq!(leader.metric("orlop_leader_followers"), Some(2), "and each server has one stream");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_server_writes_its_share_and_all_of_them_serve_every_key() {
    let cluster = Cluster::start();
    let members = spread_for_long(&cluster).await;
    let channels = [members[0].connect().await, members[1].connect().await, members[2].connect().await];
    let mut last = 0;
    for number in 0..60 {
        let key = KEYS[number % KEYS.len()];
        let value = number.to_string();
        let revision = put(&channels[number / 6 % 3], key, &value).await.unwrap();
        assert!(revision > last, "revisions of all partitions are one sequence: {revision} after {last}");
        last = revision;
        assert_eq!(
            get(&channels[number / 2 % 3], key).await,
            Some(value),
            "read at once through another one"
        );
    }
    owns(&members.iter().collect::<Vec<_>>(), &[2, 2, 2]).await;

    // What touches several partitions is written as one, and the partitions are spread again some time later.
    let put_of = |key: &str| {
        let put = PutRequest {
            key: key.as_bytes().to_vec().into(),
            value: b"txn".to_vec().into(),
            ..Default::default()
        };
        RequestOp { request: Some(Op::RequestPut(put)) }
    };
    let success = KEYS.map(put_of).to_vec();
    let txn = TxnRequest { success, ..TxnRequest::default() };
    let mut kv = KvClient::new(channels[1].clone());
    let written = kv.txn(txn).await.unwrap().into_inner();
    assert_eq!(written.header.unwrap().revision, last + 1);
    for key in KEYS {
        assert_eq!(get(&channels[2], key).await.as_deref(), Some("txn"));
    }
    let range = DeleteRangeRequest {
        key: b"/".to_vec().into(),
        range_end: b"0".to_vec().into(),
        ..DeleteRangeRequest::default()
    };
    assert_eq!(kv.delete_range(range).await.unwrap().into_inner().deleted, 6);
    owns(&members.iter().collect::<Vec<_>>(), &[2, 2, 2]).await;
}

/// What kube-apiserver does for a list from its cache, with each call at another server, after numbers were taken and not used.
#[tokio::test(flavor = "multi_thread")]
async fn a_quiet_watch_on_any_server_comes_as_far_as_a_read_on_another_one() {
    let cluster = Cluster::start();
    let members = spread_for_long(&cluster).await;
    let channels = [members[0].connect().await, members[1].connect().await, members[2].connect().await];
    let mut watches = Vec::new();
    for channel in &channels {
        let create = WatchCreateRequest { key: "/quiet".into(), ..WatchCreateRequest::default() };
        let (ask, asked) = tokio::sync::mpsc::unbounded_channel();
        ask.send(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }).unwrap();
        let asked = tokio_stream::wrappers::UnboundedReceiverStream::new(asked);
        let mut told = WatchClient::new(channel.clone()).watch(asked).await.unwrap().into_inner();
        assert!(told.message().await.unwrap().unwrap().created);
        watches.push((ask, told));
    }
    for round in 0..12 {
        let channel = &channels[round % 3];
        let nothing = |key| DeleteRangeRequest { key: format!("{key}/absent").into(), ..Default::default() };
        let deleted = KEYS.map(async |key| KvClient::new(channel.clone()).delete_range(nothing(key)).await);
        let (deleted, written) = tokio::join!(try_join_all(deleted), put(channel, KEYS[round % 6], ""));
        let headers = deleted.unwrap().into_iter().map(|answer| answer.into_inner().header.unwrap().revision);
        let acknowledged = headers.fold(written.unwrap(), i64::max);
        let probe = RangeRequest { key: "/quiet".into(), ..RangeRequest::default() };
        let read = KvClient::new(channels[(round + 1) % 3].clone()).range(probe).await.unwrap();
        let newest = read.into_inner().header.unwrap().revision;
        assert!(newest >= acknowledged);
        for (ask, told) in &mut watches {
            let progress = Some(RequestUnion::ProgressRequest(WatchProgressRequest {}));
            while {
                ask.send(WatchRequest { request_union: progress.clone() }).unwrap();
                told.message().await.unwrap().unwrap().header.unwrap().revision < newest
            } {
                pause().await;
            }
        }
    }
}

/// Who owns each partition, as the server shows it that answers for its state at this address.
fn shown_owners(address: &str) -> Vec<Option<String>> {
    let (code, state) = http(address, "/debug/state");
    assert_eq!(code, 200, "{state}");
    let state: serde_json::Value = serde_json::from_str(&state).unwrap();
    let partitions = state["partitions"].as_array().unwrap().iter();
    partitions.map(|of| of["owner"].as_str().map(str::to_owned)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_server_shows_who_owns_which_partition() {
    let cluster = Cluster::start();
    let mut members = Vec::new();
    let mut addresses = Vec::new();
    for name in ["a", "b", "c"] {
        let address = free_address();
        let observed = format!("--listen-metrics-urls=http://{address}");
        let member = Member::start_with(&cluster, name, &[SPLITS, &observed]);
        member.ready().await;
        members.push(member);
        addresses.push(address);
    }
    // All show the same, and `owned` is by name.
    let shown = async |addresses: &[String], owned: &[(&str, usize)]| loop {
        let shown: Vec<_> = addresses.iter().map(|address| shown_owners(address)).collect();
        let count = |name: &str| shown[0].iter().filter(|owner| owner.as_deref() == Some(name)).count();
        if shown.iter().all(|other| *other == shown[0]) && owned.iter().all(|&(name, n)| count(name) == n) {
            return;
        }
        pause().await;
    };
    shown(&addresses, &[("a", 2), ("b", 2), ("c", 2)]).await;
    // What one leaves that dies is shown with those who have it next.
    members[2].program.signal(Signal::KILL);
    shown(&addresses[..2], &[("a", 3), ("b", 3)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_server_carries_out_its_share_with_one_commit_for_a_batch() {
    const ROUNDS: u64 = 50;
    let cluster = Cluster::start();
    let members = spread_for_long(&cluster).await;
    // All clients are at one server.
    let channel = members[0].connect().await;
    let count = |name: &str| members.iter().map(|member| member.metric(name).unwrap()).collect::<Vec<_>>();
    let (puts, commits) = ("etcd_mvcc_put_total", "orlop_engine_commits_total{outcome=\"committed\"}");
    let asked = || members[0].metric("orlop_leader_revision_requests_total").unwrap();
    let begun = SystemClock.now();
    let before = (count(puts), count(commits), asked());
    for round in 0..ROUNDS {
        let value = round.to_string();
        let writes = KEYS.map(|key| put(&channel, key, &value));
        for written in futures_util::future::join_all(writes).await {
            written.unwrap();
        }
    }
    let after = (count(puts), count(commits), asked());
    let carried_out: Vec<_> = after.0.iter().zip(&before.0).map(|(after, before)| after - before).collect();
    let share = ROUNDS * KEYS.len() as u64 / 3;
    assert_eq!(carried_out, [share; 3], "each the writes to its own partitions");
    // One in a quarter of the lease, and one that was on its way.
    let heartbeats = (SystemClock.now() - begun).as_secs() / 5 + 2;
    for ((after, before), (name, beside)) in
        after.1.iter().zip(&before.1).zip([("a", heartbeats), ("b", 0), ("c", 0)])
    {
        let commits = after - before;
        println!("{name}: {commits} commits for {share} writes");
        assert!(commits <= share + beside, "{name} committed {commits} times for {share} writes");
    }
    let of_owners = after.1[1] + after.1[2] - before.1[1] - before.1[2];
    assert_eq!(after.2 - before.2, of_owners, "the leader is asked once for each batch of another owner");
    let asks: u64 = count("orlop_owner_revision_asks_total").iter().sum();
    println!("{asks} asks for {} batches", after.2);
    assert!((2 * ROUNDS..=after.2).contains(&asks), "and for some of them together: {asks}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_is_one_transaction_of_tikv_and_no_read_whoever_owns_its_key() {
    let cluster = Cluster::with_faults();
    let members = spread_for_long(&cluster).await;
    let channel = members[0].connect().await;
    let mut timestamps = Vec::new();
    for key in KEYS {
        // Heartbeats, and looks at them and at PD's clock, come between the writes, on a slow machine between most. They only add.
        let mut costs = Vec::new();
        for _ in 0..40 {
            cluster.admin("/clear");
            put(&channel, key, "x").await.unwrap();
            let mut calls: BTreeMap<String, u64> = serde_json::from_str(&cluster.admin("/counts")).unwrap();
            // No call, and counted behind the answer.
            calls.remove("BatchCommandsDone");
            // Pings.
            calls.remove("IsBootstrapped");
            costs.push((calls.values().sum::<u64>(), calls));
        }
        let (_, mut least) = costs.into_iter().min().unwrap();
        timestamps.extend(least.remove("Tso"));
        // All of its records lie in one region.
        let expected = [("KvPrewrite", 1), ("KvCommit", 1), ("BatchCommands", 2)];
        assert_eq!(least, expected.map(|(call, count)| (call.to_owned(), count)).into(), "{key}");
    }
    assert_eq!(timestamps, [2; 6], "to begin and to commit: the leader asks for none to give revisions out");
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_go_to_their_owners_many_in_a_message_and_share_commits() {
    const AT_ONCE: usize = 1000;
    let cluster = Cluster::with_faults();
    let members = spread_for_long(&cluster).await;
    let channel = members[0].connect().await;
    let count = |name: &str| members[0].metric(name).unwrap();
    // The first ones go by themselves, while the others are asked whether they take many.
    while count("orlop_forwarding_messages_total") == 0 {
        put(&channel, "/b", "").await.unwrap();
    }
    let (calls, messages) =
        ("orlop_forwarded_calls_total{outcome=\"answered\"}", "orlop_forwarding_messages_total");
    let before = (count(calls), count(messages));
    let commits = || {
        let committed = "orlop_engine_commits_total{outcome=\"committed\"}";
        members.iter().map(|member| member.metric(committed).unwrap()).collect::<Vec<_>>()
    };
    // As long as a disk and a network take: a client on a busy machine is no faster than a commit in memory.
    cluster.admin("/inject?method=KvCommit&kind=delay&ms=100&count=1000000");
    let commits_before = commits();
    let writes = (0..AT_ONCE).map(|number| put(&channel, KEYS[number % KEYS.len()], "1"));
    futures_util::future::join_all(writes).await.into_iter().collect::<Result<Vec<_>, _>>().unwrap();
    for (after, before) in commits().into_iter().zip(commits_before) {
        let (commits, share) = (after - before, AT_ONCE as u64 / 3);
        assert!(commits < share / 2, "{commits} commits for {share} writes");
    }
    let (calls, messages) = (count(calls) - before.0, count(messages) - before.1);
    println!("{calls} calls went in {messages} messages");
    assert!((AT_ONCE / 2..AT_ONCE).contains(&(calls as usize)), "those of two thirds of the keys");
    assert!((1..calls / 2).contains(&messages), "{calls} calls went in {messages} messages");
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_of_a_lease_go_with_it_wherever_they_are_owned() {
    let cluster = Cluster::start();
    let members = spread_for_long(&cluster).await;
    let channel = members[1].connect().await;
    let mut leases = LeaseClient::new(members[2].connect().await);
    leases.lease_grant(LeaseGrantRequest { ttl: 100, id: 7 }).await.unwrap();
    let mut kv = KvClient::new(channel.clone());
    for key in KEYS {
        let put = PutRequest { key: key.as_bytes().to_vec().into(), lease: 7, ..PutRequest::default() };
        kv.put(put).await.unwrap();
        let put = PutRequest { key: key.as_bytes().to_vec().into(), lease: 8, ..PutRequest::default() };
        let refused = kv.put(put).await.unwrap_err();
        assert_eq!(refused.message(), "etcdserver: requested lease not found");
    }
    leases.lease_revoke(LeaseRevokeRequest { id: 7 }).await.unwrap();
    for key in KEYS {
        assert_eq!(get(&channel, key).await, None, "{key} is gone when the answer comes");
    }
    owns(&members.iter().collect::<Vec<_>>(), &[2, 2, 2]).await;
}

/// What all writers of a key have written: those at a server that was away may have had no time.
async fn by_key(
    tasks: impl IntoIterator<Item = tokio::task::JoinHandle<(&'static str, Written)>>,
) -> Vec<(&'static str, Written)> {
    let mut written: HashMap<&'static str, Written> = HashMap::new();
    for task in tasks {
        let (key, more) = task.await.unwrap();
        let of_key = written.entry(key).or_default();
        of_key.acknowledged.extend(more.acknowledged);
        of_key.unknown.extend(more.unknown);
    }
    written.into_iter().collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_owner_that_dies_is_replaced_and_nothing_is_lost() {
    let cluster = Cluster::start();
    let [leader, mut owner, other] = spread(&cluster).await;
    let channel = other.connect().await;
    let start = put(&channel, "/a", "start-").await.unwrap() + 1;
    let stop = Arc::new(AtomicBool::new(false));
    let mut tasks = writers(&channel, &KEYS, "", &stop, unknown);
    let its_own = writers(&owner.connect().await, &KEYS, "own-", &stop, |_| true);
    // While they write.
    while get(&channel, "/f").await.is_none_or(|value| value.len() < 2) {
        pause().await;
    }
    owner.program.signal(Signal::KILL);
    let killed = SystemClock.now();
    for key in KEYS {
        while put(&channel, key, "").await.is_err() {
            pause().await;
        }
    }
    went_on("writes to all partitions went on", killed);
    owns(&[&leader, &other], &[3, 3]).await;
    owner.start_again();
    owner.ready().await;
    owns(&[&leader, &owner, &other], &[2, 2, 2]).await;
    stop.store(true, Ordering::SeqCst);
    tasks.extend(its_own);
    check(&channel, start, by_key(tasks).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_and_an_owner_die_at_once_and_nothing_is_lost() {
    let cluster = Cluster::start();
    let [leader, owner, other] = spread(&cluster).await;
    let channel = other.connect().await;
    let start = put(&channel, "/a", "start-").await.unwrap() + 1;
    let stop = Arc::new(AtomicBool::new(false));
    let tasks = writers(&channel, &KEYS, "", &stop, unknown);
    while get(&channel, "/f").await.is_none_or(|value| value.len() < 2) {
        pause().await;
    }
    let killed = SystemClock.now();
    leader.program.signal(Signal::KILL);
    owner.program.signal(Signal::KILL);
    leader.program.end();
    owner.program.end();
    owns(&[&other], &[6]).await;
    while put(&channel, "0", "1").await.is_err() {
        pause().await;
    }
    went_on("writes went on", killed);
    let before = get(&channel, "/f").await;
    while get(&channel, "/f").await == before {
        pause().await;
    }
    stop.store(true, Ordering::SeqCst);
    let written = futures_util::future::join_all(tasks).await;
    check(&channel, start, written.into_iter().map(Result::unwrap).collect()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_owner_that_slept_commits_nothing_and_answers_nothing_stale() {
    let cluster = Cluster::start();
    let [leader, owner, other] = spread(&cluster).await;
    let (to_owner, to_other) = (owner.connect().await, other.connect().await);
    for key in KEYS {
        put(&to_other, key, "old").await.unwrap();
    }
    owner.program.signal(Signal::STOP);
    let asleep = SystemClock.now();
    // They are sent while it sleeps, and wait in its socket.
    let late: Vec<_> = KEYS
        .into_iter()
        .map(|key| {
            let channel = to_owner.clone();
            tokio::task::spawn(async move { (key, put(&channel, key, "late").await) })
        })
        .collect();
    owns(&[&leader, &other], &[3, 3]).await;
    went_on("the sleeper's partitions had other owners", asleep);
    let mut new = HashMap::new();
    for key in KEYS {
        // A call that is in the sleeper's socket is not sent to anybody else.
        let revision = loop {
            if let Ok(revision) = put(&to_other, key, "new").await {
                break revision;
            }
        };
        new.insert(key, revision);
    }
    let reads = futures_util::future::join_all(KEYS.map(|key| try_get(&to_owner, key)));
    let wake = async { owner.program.signal(Signal::CONT) };
    let (reads, ()) = tokio::join!(reads, wake);
    for value in reads.into_iter().flatten() {
        let value = value.unwrap();
        assert!(value == "new" || value == "late", "it must not answer with the past: {value}");
    }
    // What it was asked meanwhile may have happened before it slept, or by another one when it woke.
    for task in late {
        let (key, answer) = task.await.unwrap();
        let now = get(&to_other, key).await;
        match answer {
            Ok(revision) if revision > new[key] => assert_eq!(now.as_deref(), Some("late"), "{key}"),
            Ok(_) => assert_eq!(now.as_deref(), Some("new"), "{key}"),
            Err(_) => {}
        }
    }
    owner.ready().await;
    owns(&[&leader, &owner, &other], &[2, 2, 2]).await;
    for key in KEYS {
        put(&owner.connect_again().await, key, "newest").await.unwrap();
        assert_eq!(get(&to_other, key).await.as_deref(), Some("newest"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_owner_that_is_cut_off_from_the_leader_loses_its_partitions_though_both_reach_tikv() {
    let cluster = Cluster::start();
    let (leader, before_leader) = start_behind_proxy(&cluster, "a").await;
    let (owner, before_owner) = start_behind_proxy(&cluster, "b").await;
    let proxies = [before_leader, before_owner];
    owns(&[&leader, &owner], &[3, 3]).await;
    let (here, there) = (leader.connect().await, owner.connect().await);
    let start = put(&here, "/a", "start").await.unwrap() + 1;
    let mut watch_there = watch_range(&there, "/", "0", start).await;
    let stop = Arc::new(AtomicBool::new(false));
    let mut tasks = writers(&here, &KEYS, "", &stop, unknown);
    tasks.extend(writers(&there, &KEYS, "cut-", &stop, unknown));
    while get(&here, "/f").await.is_none_or(|value| value.len() < 2) {
        pause().await;
    }
    proxies.iter().for_each(Proxy::cut);
    let cut = SystemClock.now();
    owns(&[&leader], &[6]).await;
    went_on("the leader had the partitions of the one that was cut off", cut);
    // Everything goes on at the leader; at the other one nothing that is asked for the newest is answered with the past.
    for key in KEYS {
        while put(&here, key, "").await.is_err() {
            pause().await;
        }
    }
    for read in futures_util::future::join_all(KEYS.map(|key| try_get(&there, key))).await {
        assert_eq!(read.unwrap_err().code(), Code::Unavailable, "it cannot know what is the newest");
    }
    owns(&[&leader, &owner], &[6, 0]).await;
    proxies.iter().for_each(|proxy| proxy.heal(1));
    owns(&[&leader, &owner], &[3, 3]).await;
    for key in KEYS {
        while put(&there, key, "").await.is_err() {
            pause().await;
        }
    }
    stop.store(true, Ordering::SeqCst);
    check(&here, start, by_key(tasks).await).await;
    // And a watch at the one that was cut off has brought the same.
    let seen = all_events(&mut watch_there).await;
    let told = all_events(&mut watch_range(&here, "/", "0", start).await).await;
    assert_eq!(seen, told);
}

/// A server that the others reach through a proxy.
async fn start_behind_proxy(cluster: &Cluster, name: &str) -> (Member, Proxy) {
    start_behind_proxy_with(cluster, name, &[SPLITS]).await
}

/// Two servers with three partitions each, of which the others reach the second one through a proxy.
async fn leader_and_owner_behind_proxy(cluster: &Cluster, arguments: &[&str]) -> (Member, Member, Proxy) {
    let leader = Member::start_with(cluster, "a", arguments);
    leader.ready().await;
    let (owner, proxy) = start_behind_proxy_with(cluster, "b", arguments).await;
    owns(&[&leader, &owner], &[3, 3]).await;
    (leader, owner, proxy)
}

#[tokio::test(flavor = "multi_thread")]
async fn who_does_not_reach_an_owner_writes_there_through_the_leader() {
    let cluster = Cluster::start();
    let (leader, owner, proxy) = leader_and_owner_behind_proxy(&cluster, &[SPLITS, PATIENT]).await;
    proxy.close();
    let other = Member::start_with(&cluster, "c", &[SPLITS, PATIENT]);
    other.ready().await;
    owns(&[&leader, &owner, &other], &[2, 2, 2]).await;
    let channel = other.connect().await;
    for value in ["1", "2"] {
        for key in KEYS {
            put(&channel, key, value).await.unwrap();
            assert_eq!(get(&channel, key).await.as_deref(), Some(value));
        }
    }
    owns(&[&leader, &owner, &other], &[2, 2, 2]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn whom_the_leader_does_not_reach_owns_nothing() {
    let cluster = Cluster::start();
    let (leader, owner, proxy) = leader_and_owner_behind_proxy(&cluster, &[SPLITS, STEADY]).await;
    // What it says itself still arrives.
    proxy.cut();
    owns(&[&leader, &owner], &[6, 0]).await;
    for channel in [leader.connect().await, owner.connect().await] {
        for key in KEYS {
            put(&channel, key, "1").await.unwrap();
        }
    }
    proxy.heal(1);
    owns(&[&leader, &owner], &[3, 3]).await;
}

/// It is the lightest one, as nothing gets written to it.
#[tokio::test(flavor = "multi_thread")]
async fn a_partition_whose_log_is_down_stays_and_the_others_are_spread() {
    let cluster = Cluster::with_faults();
    let region = cluster.region_of_first_log();
    let (leader, owner, proxy) = leader_and_owner_behind_proxy(&cluster, &[SPLITS, STEADY]).await;
    proxy.cut();
    owns(&[&leader, &owner], &[6, 0]).await;
    let channel = leader.connect().await;
    put(&channel, KEYS[0], "1").await.unwrap();
    cluster.take_down(&region);
    put(&channel, KEYS[0], "2").await.unwrap_err();
    leader.until("orlop_engine_unavailable_regions", |regions| regions == 1).await;
    proxy.heal(1);
    owns(&[&leader, &owner], &[3, 3]).await;
    // Nor is it moved on request.
    let endpoints = format!("--endpoints=http://{}", leader.address);
    let refused = failed(&output(&["partition", "move", "1", "b", &endpoints], &[]));
    assert!(refused.contains("with the log of this partition is down"), "{refused}");
    assert_eq!([&leader, &owner].map(owned), [3, 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_split_by_itself_while_nobody_could_be_given_a_part() {
    let cluster = Cluster::start();
    let flags = [SPLITS, STEADY, "--partition-split-keys=9"];
    let (leader, owner, proxy) = leader_and_owner_behind_proxy(&cluster, &flags).await;
    proxy.cut();
    owns(&[&leader, &owner], &[6, 0]).await;
    let channel = leader.connect().await;
    for number in 0..10 {
        put(&channel, &format!("/a{number}"), "").await.unwrap();
    }
    // The leader looks twice a second.
    SystemClock.sleep(std::time::Duration::from_secs(3)).await;
    assert_eq!(owned(&leader), 6);
    proxy.heal(1);
    owns(&[&leader, &owner], &[3, 4]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_ends_when_its_leader_stops() {
    let cluster = Cluster::start();
    let [leader, asleep] =
        members_with(&cluster, ["a", "b"], &["--initial-partition-splits=/b", PATIENT]).await;
    owns(&[&leader, &asleep], &[1, 1]).await;
    let client = PartitionsClient::new(leader.connect().await);
    let list = async || client.clone().list(ListRequest::default()).await.unwrap().into_inner().partitions;
    let partition = list().await.iter().find(|partition| partition.owner == "a").unwrap().id;
    asleep.program.signal(Signal::STOP);
    let moving = async { client.clone().r#move(MoveRequest { partition, server: "b".to_owned() }).await };
    let stopping = async {
        while list().await.iter().any(|partition| partition.owner == "a") {
            pause().await;
        }
        leader.program.signal(Signal::TERM);
    };
    assert_eq!(tokio::join!(moving, stopping).0.unwrap_err().message(), "etcdserver: server stopped");
}

#[tokio::test(flavor = "multi_thread")]
async fn no_partition_is_moved_to_whom_the_leader_does_not_reach() {
    let cluster = Cluster::start();
    let [leader] = members_with(&cluster, ["a"], &[SPLITS, PATIENT]).await;
    let nowhere = free_address();
    let advertised = format!("--advertise-peer-urls=http://{nowhere}");
    let other = Member::start_with(&cluster, "b", &[SPLITS, PATIENT, &advertised]);
    other.ready().await;
    let endpoints = format!("--endpoints=http://{}", leader.address);
    let refused = failed(&output(&["partition", "move", "1", "b", &endpoints], &[]));
    assert!(refused.contains(&format!("the leader does not reach http://{nowhere}")), "{refused}");
    assert_eq!(owned(&leader), 6);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_that_wants_a_leader_ends_where_none_is_reached() {
    let cluster = Cluster::start();
    let (_leader, proxy) = start_behind_proxy_with(&cluster, "a", &[SPLITS, STEADY]).await;
    let cut_off = Member::start_with(&cluster, "b", &[SPLITS]);
    cut_off.ready().await;
    let channel = cut_off.connect().await;
    let mut patient = watch_range(&channel, "/", "0", 0).await;
    assert!(patient.message().await.unwrap().unwrap().created);
    let mut client = WatchClient::new(channel.clone());
    let mut ends = client.watch(wanting_a_leader(tokio_stream::pending())).await.unwrap().into_inner();
    proxy.cut();
    let no_leader = |status: Status| assert_eq!(status.message(), "etcdserver: no leader");
    no_leader(ends.message().await.unwrap_err());
    no_leader(client.watch(wanting_a_leader(tokio_stream::pending())).await.unwrap_err());
    let read = RangeRequest { key: "a".into(), serializable: true, ..RangeRequest::default() };
    no_leader(KvClient::new(channel.clone()).range(wanting_a_leader(read)).await.unwrap_err());
    let renewals = wanting_a_leader(tokio_stream::pending());
    no_leader(LeaseClient::new(channel.clone()).lease_keep_alive(renewals).await.unwrap_err());
    assert!(patient.message().now_or_never().is_none(), "who has not asked for that waits");
    proxy.heal(1);
    while client.watch(wanting_a_leader(tokio_stream::pending())).await.is_err() {
        pause().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_began_before_the_first_split_follows_its_partition() {
    let cluster = Cluster::start();
    let [leader, other] = members_with(&cluster, ["a", "b"], &[PATIENT]).await;
    let mut channel = leader.connect().await;
    // One for each half: whichever is given away.
    let mut begun = Vec::new();
    for key in ["a", "z"] {
        let (says, said) = mpsc::channel::<Result<Frame<Bytes>, Status>>(1);
        let call = Request::post("/etcdserverpb.KV/Put").header("content-type", "application/grpc");
        let call = call.body(Body::new(StreamBody::new(ReceiverStream::new(said)))).unwrap();
        poll_fn(|context| channel.poll_ready(context)).await.unwrap();
        begun.push((key, says, channel.call(call)));
    }
    // Behind their headers on the same connection.
    put(&channel, "k", "1").await.unwrap();
    let endpoint = format!("--endpoints=http://{}", leader.address);
    assert!(output(&["partition", "split", "m", &endpoint], &[]).status.success());
    owns(&[&leader, &other], &[1, 1]).await;
    for (key, says, answer) in begun {
        let message = framed(&PutRequest { key: key.into(), value: "late".into(), ..PutRequest::default() });
        says.send(Ok(Frame::data(message.unwrap()))).await.unwrap();
        drop(says);
        let answer = answer.await.unwrap();
        assert_eq!(answer.headers().get("grpc-message"), None, "{key}");
        assert_eq!(get(&channel, key).await.as_deref(), Some("late"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_that_is_all_there_is_stays_with_the_leader() {
    let cluster = Cluster::start();
    let [leader, other] = members_with(&cluster, ["a", "b"], &[PATIENT]).await;
    let endpoint = format!("--endpoints=http://{}", other.address);
    let refused = failed(&output(&["partition", "move", "1", "b", &endpoint], &[]));
    assert!(refused.contains("split it first"), "{refused}");
    for member in [leader, other] {
        put(&member.connect().await, "k", "1").await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_of_owners_fails_no_request_of_the_others() {
    let cluster = Cluster::start();
    restart_in_turn(spread_for_long(&cluster).await).await;
}

/// To each of the servers the others are of version 0.1: of what they say only that arrives, so that calls do not go
/// there together.
#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_upgrade_from_0_1_fails_no_request_of_the_others() {
    let cluster = Cluster::start();
    let mut started = Vec::new();
    for name in ["a", "b", "c"] {
        let peer = free_address();
        let older = Older::start(peer.clone(), Known::of(proto::PEER_DESCRIPTOR_SET_0_1)).await;
        let advertised = format!("--advertise-peer-urls=http://{}", older.address);
        let arguments = [SPLITS, PATIENT, &advertised];
        let member = Member::start_at(&cluster, (name, "http"), peer, &arguments);
        member.ready().await;
        started.push(member);
    }
    owns(&started.iter().collect::<Vec<_>>(), &[2, 2, 2]).await;
    restart_in_turn(started.try_into().unwrap_or_else(|_| unreachable!("three were started"))).await;
}

/// Restarts one after the other while clients write to all partitions through another one, which may not fail.
async fn restart_in_turn(mut members: [Member; 3]) {
    for going in 0..3 {
        let channel = members[(going + 1) % 3].connect().await;
        let start = put(&channel, "/a", &format!("start-{going}")).await.unwrap() + 1;
        let stop = Arc::new(AtomicBool::new(false));
        let tags = ["0-", "1-", "2-"];
        let tasks = writers(&channel, &KEYS, tags[going], &stop, never);
        let wrote = |value: Option<String>| value.is_some_and(|value| value.starts_with(tags[going]));
        while !wrote(get(&channel, "/f").await) {
            pause().await;
        }
        let who = if members[going].leads().await { "the leader" } else { "an owner" };
        members[going].program.signal(Signal::TERM);
        members[going].start_again_after_end();
        members[going].ready().await;
        let everybody: Vec<_> = members.iter().collect();
        owns(&everybody, &[2, 2, 2]).await;
        stop.store(true, Ordering::SeqCst);
        let written = try_join_all(tasks).await.unwrap();
        let longest = written.iter().map(|(_, written)| written.longest).max().unwrap();
        report(&format!("while {who} was restarted, the slowest write was answered"), longest);
        check(&channel, start, written).await;
        let delete = DeleteRangeRequest { key: b"/end".to_vec().into(), ..DeleteRangeRequest::default() };
        KvClient::new(channel).delete_range(delete).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn on_an_almost_full_tikv_a_leader_is_replaced_and_the_store_emptied() {
    let cluster = Cluster::with_faults();
    let [leader, other, _third] = spread(&cluster).await;
    let channel = other.connect().await;
    for key in KEYS {
        while put(&channel, key, "1").await.is_err() {
            pause().await;
        }
    }
    cluster.admin("/inject?method=KvPrewrite&kind=almostfull&count=1000000");
    leader.program.signal(Signal::KILL);
    while put(&channel, KEYS[0], "2").await.unwrap_err().code() != Code::ResourceExhausted {
        pause().await;
    }
    // It shares its record with heartbeats.
    while LeaseClient::new(channel.clone()).lease_grant(LeaseGrantRequest { ttl: 60, id: 0 }).await.is_err() {
        pause().await;
    }
    let all = DeleteRangeRequest { key: "/".into(), range_end: "0".into(), prev_kv: false };
    while KvClient::new(channel.clone()).delete_range(all.clone()).await.is_err() {
        pause().await;
    }
    for key in KEYS {
        assert_eq!(get(&channel, key).await, None);
    }
}

/// There is no space for a takeover.
#[tokio::test(flavor = "multi_thread")]
async fn on_a_full_tikv_no_partition_is_fetched_from_its_owner() {
    let cluster = Cluster::with_faults();
    let mut members = spread_for_long(&cluster).await;
    cluster.admin("/inject?method=KvPrewrite&kind=diskfull&count=1000000");
    members[0].program.log_line("TiKV is full");
    let channel = members[0].connect().await;
    let all = DeleteRangeRequest { key: "/".into(), range_end: "0".into(), prev_kv: false };
    let refused = KvClient::new(channel.clone()).delete_range(all.clone()).await.unwrap_err();
    assert_eq!(refused.message(), "etcdserver: mvcc: database space exceeded");
    let endpoints = format!("--endpoints=http://{}", members[0].address);
    assert!(failed(&output(&["partition", "move", "1", "b", &endpoints], &[])).contains("TiKV is full"));
    for key in KEYS {
        let split = failed(&output(&["partition", "split", &format!("{key}x"), &endpoints], &[]));
        assert!(split.contains("TiKV is full"), "{split}");
        // A transaction is its owner's, even one that does nothing.
        let nothing = DeleteRangeRequest { key: key.into(), ..DeleteRangeRequest::default() };
        KvClient::new(channel.clone()).delete_range(nothing).await.unwrap();
    }
    assert_eq!(members.each_ref().map(owned), [2, 2, 2]);
    cluster.admin("/clear");
    while KvClient::new(channel.clone()).delete_range(all.clone()).await.is_err() {
        pause().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_is_told_to_owns_everything() {
    let cluster = Cluster::start();
    let leader = Member::start_with(&cluster, "a", &[SPLITS, PATIENT, "--partition-owners=leader"]);
    leader.ready().await;
    let other = Member::start_with(&cluster, "b", &[SPLITS, PATIENT]);
    other.ready().await;
    let channel = other.connect().await;
    for key in KEYS {
        put(&channel, key, "1").await.unwrap();
    }
    owns(&[&leader, &other], &[6, 0]).await;
}

/// etcd's `ordering.NewKV` fails else, and `endpoints.Manager` does not list what it has just added.
#[tokio::test(flavor = "multi_thread")]
async fn a_serializable_read_shows_what_was_written_through_the_same_server() {
    let cluster = Cluster::start();
    let members = spread_for_long(&cluster).await;
    let channel = &members[1].connect().await;
    // Side by side: what is answered is then often not published yet. A large call goes to its owner by itself.
    let write_and_read = async |key: &'static str| {
        for value in ["small".to_owned(), "large".repeat(20_000)].iter().cycle().take(40) {
            let (written, asked_at) = (put(channel, key, value).await.unwrap(), SystemClock.now());
            let read = RangeRequest { key: key.into(), serializable: true, ..RangeRequest::default() };
            let read = KvClient::new(channel.clone()).range(read).await.unwrap().into_inner();
            let has_waited_in_vain = (SystemClock.now() - asked_at).as_secs() >= 1;
            if has_waited_in_vain {
                // The machine has stood still, and the others may not wait at all.
                return Err(());
            }
            if read.kvs.first().map(|found| found.mod_revision) != Some(written) {
                return Ok(Some((key, written)));
            }
        }
        Ok(None)
    };
    for _ in 0..5 {
        // To their ends: a put that was given up could arrive in the next try.
        let reads = join_all(KEYS.map(write_and_read)).await;
        if let Ok(missed) = Result::<Vec<_>, ()>::from_iter(reads) {
            return assert_eq!(missed, [None; 6]);
        }
    }
    panic!("each time a read has waited in vain");
}
