//! Several servers on one TiKV cluster, any of which serves any client.
//! `cargo xtask test --only unit` runs this.

#![cfg(feature = "cluster-tests")]
#![allow(clippy::unwrap_used, clippy::panic, clippy::print_stdout, reason = "a test fails by panicking")]
#![allow(clippy::disallowed_methods, reason = "clients are tasks of the test, which waits for them")]

mod authority;
mod clients;
mod cluster;
mod members;
mod program;
mod proxy;
mod writers;

#[path = "fleet/behind.rs"]
mod behind;
#[path = "fleet/groups.rs"]
mod groups;
#[path = "fleet/identity.rs"]
mod identity;
#[path = "fleet/renewals.rs"]
mod renewals;
#[path = "fleet/slow_clients.rs"]
mod slow_clients;
#[path = "fleet/stops.rs"]
mod stops;
#[path = "fleet/stragglers.rs"]
mod stragglers;
#[path = "fleet/tikv_troubles.rs"]
mod tikv_troubles;

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use authority::Authority;
use base::{Clock, SystemClock};
use clients::{
    connect, events_until, free_address, get, http, pause, put, try_get, watch, watch_as, watch_range,
    watched, went_on,
};
use cluster::Cluster;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use members::{Member, PATIENT, members, members_with};
use program::Program;
use proto::etcdserverpb::cluster_client::ClusterClient;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{
    AlarmRequest, CompactionRequest, Compare, DeleteRangeRequest, HashKvRequest, HashRequest,
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
    MemberListRequest, PutRequest, PutResponse, RangeRequest, RequestOp, TxnRequest, TxnResponse,
    WatchCreateRequest,
};
use proto::peer::peer_client::PeerClient;
use proto::peer::{FollowRequest, JoinRequest, Refusal};
use proxy::start_behind_proxy_with;
use rustix::process::Signal;
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};
use tonic_prost::ProstCodec;

const PUTS_BEGUN: &str =
    r#"grpc_server_started_total{grpc_type="unary",grpc_service="etcdserverpb.KV",grpc_method="Put"}"#;

#[tokio::test(flavor = "multi_thread")]
async fn whatever_is_written_through_one_is_read_through_another_at_once() {
    let cluster = Cluster::start();
    let members = members_with(&cluster, ["a", "b", "c"], &[PATIENT]).await;
    let channels = [members[0].connect().await, members[1].connect().await, members[2].connect().await];
    let mut last = 0;
    for number in 0..60 {
        let (writer, reader) = (&channels[number % 3], &channels[(number / 3) % 3]);
        let value = number.to_string();
        let revision = put(writer, "k", &value).await.unwrap();
        assert!(revision > last, "revisions of all of them are one sequence");
        last = revision;
        assert_eq!(get(reader, "k").await, Some(value), "through {} after {}", number / 3 % 3, number % 3);
    }
    for channel in &channels {
        let history: Vec<String> = (0..60).map(|number| number.to_string()).collect();
        assert_eq!(watched(channel, "k", last - 59, 60).await, history);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_kind_of_change_works_through_one_that_does_not_lead() {
    let cluster = Cluster::start();
    let [leader, follower] = members_with(&cluster, ["a", "b"], &[PATIENT]).await;
    let (there, here) = (leader.connect().await, follower.connect().await);

    // A transaction, and a deletion.
    let created = Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key: b"t".to_vec().into(),
        target_union: Some(TargetUnion::CreateRevision(0)),
        ..Compare::default()
    };
    let put_t =
        PutRequest { key: b"t".to_vec().into(), value: b"1".to_vec().into(), ..PutRequest::default() };
    let success = vec![RequestOp { request: Some(Op::RequestPut(put_t)) }];
    let txn = TxnRequest { compare: vec![created], success, failure: Vec::new() };
    let mut kv = KvClient::new(here.clone());
    assert!(kv.txn(txn.clone()).await.unwrap().into_inner().succeeded);
    assert!(!kv.txn(txn).await.unwrap().into_inner().succeeded, "it is there now");
    assert_eq!(get(&there, "t").await.as_deref(), Some("1"));
    let delete = DeleteRangeRequest { key: b"t".to_vec().into(), prev_kv: true, ..Default::default() };
    let deleted = kv.delete_range(delete).await.unwrap().into_inner();
    assert_eq!((deleted.deleted, deleted.prev_kvs[0].value.as_ref()), (1, &b"1"[..]));
    assert_eq!(get(&here, "t").await, None);

    // A lease, from its grant to its end.
    let mut leases = LeaseClient::new(here.clone());
    let granted = leases.lease_grant(LeaseGrantRequest { ttl: 100, id: 7 }).await.unwrap().into_inner();
    assert_eq!((granted.id, granted.ttl), (7, 100));
    let twice = leases.lease_grant(LeaseGrantRequest { ttl: 100, id: 7 }).await.unwrap_err();
    assert_eq!(
        (twice.code(), twice.message()),
        (Code::FailedPrecondition, "etcdserver: lease already exists")
    );
    let attached = PutRequest { key: b"l".to_vec().into(), lease: 7, ..PutRequest::default() };
    kv.put(attached).await.unwrap();
    let beats = tokio_stream::iter([7, 7, 8].map(|id| LeaseKeepAliveRequest { id }));
    let mut renewed = leases.lease_keep_alive(beats).await.unwrap().into_inner();
    let mut ttls = Vec::new();
    while let Some(answer) = renewed.message().await.unwrap() {
        ttls.push((answer.id, answer.ttl));
    }
    assert_eq!(ttls, [(7, 100), (7, 100), (8, 0)], "each is answered in turn, an unknown one with 0");
    let left = LeaseTimeToLiveRequest { id: 7, keys: true };
    let left = leases.lease_time_to_live(left).await.unwrap().into_inner();
    assert_eq!((left.granted_ttl, left.keys), (100, vec![b"l".to_vec().into()]));
    let listed = leases.lease_leases(LeaseLeasesRequest {}).await.unwrap().into_inner().leases;
    assert_eq!(listed.iter().map(|lease| lease.id).collect::<Vec<_>>(), [7]);
    leases.lease_revoke(LeaseRevokeRequest { id: 7 }).await.unwrap();
    assert_eq!(get(&here, "l").await, None, "its keys are gone when the answer comes");

    // An alarm, and a compaction that waits until space is free.
    let mut maintenance = MaintenanceClient::new(here.clone());
    let raise = AlarmRequest { action: 1, member_id: 0, alarm: 1 };
    maintenance.alarm(raise).await.unwrap();
    let refused = put(&here, "x", "1").await.unwrap_err();
    assert_eq!(refused.message(), "etcdserver: mvcc: database space exceeded");
    // It has the size from PD, having written nothing itself.
    follower.until("etcd_mvcc_db_total_size_in_bytes", |bytes| bytes > 0).await;
    assert!(follower.status().await.db_size >= 1 << 20);
    // It hears of them with its next heartbeat.
    let told = async || {
        let errors = follower.status().await.errors;
        errors.iter().any(|error| error.ends_with("alarm:NOSPACE"))
    };
    while !told().await {
        pause().await;
    }
    maintenance.alarm(AlarmRequest { action: 2, ..raise }).await.unwrap();
    let revision = put(&here, "x", "1").await.unwrap();
    put(&here, "x", "2").await.unwrap();
    kv.compact(CompactionRequest { revision, physical: true }).await.unwrap();
    for channel in [&here, &there] {
        let below = RangeRequest { key: b"x".to_vec().into(), revision: revision - 1, ..Default::default() };
        let gone = KvClient::new(channel.clone()).range(below).await.unwrap_err();
        assert_eq!(gone.message(), "etcdserver: mvcc: required revision has been compacted");
        assert_eq!(get(channel, "x").await.as_deref(), Some("2"));
    }
}

/// R22: else it would serve watches from memory that the others cancel, until something else tells it.
#[tokio::test(flavor = "multi_thread")]
async fn who_begins_to_follow_is_told_of_a_compaction_that_it_may_have_missed() {
    let cluster = Cluster::start();
    let [leader] = members_with(&cluster, ["a"], &[PATIENT]).await;
    let channel = leader.connect().await;
    let revision = put(&channel, "k", "1").await.unwrap();
    KvClient::new(channel.clone()).compact(CompactionRequest { revision, physical: false }).await.unwrap();
    let cluster_id = leader.status().await.header.unwrap().cluster_id;
    let request = FollowRequest { cluster_id, name: "b".to_owned(), ..FollowRequest::default() };
    let mut items = PeerClient::new(connect(&leader.peer).await).follow(request).await.unwrap().into_inner();
    put(&channel, "k", "2").await.unwrap();
    let mut told = None;
    while let Some(item) = items.message().await.unwrap().filter(|item| item.batch.is_none()) {
        told = told.or(item.compacted);
    }
    assert_eq!(told, Some(revision));
}

#[tokio::test(flavor = "multi_thread")]
async fn each_names_all_and_who_leads() {
    let cluster = Cluster::start();
    let members = members_with(&cluster, ["a", "b", "c"], &[PATIENT]).await;
    let written_at = put(&members[0].connect().await, "k", "").await.unwrap();
    let mut statuses = Vec::new();
    for member in &members {
        // Status tells what has arrived there.
        get(&member.connect().await, "k").await;
        let mut client = ClusterClient::new(member.connect().await);
        let listed = loop {
            // Each is listed from its first word to the leader on.
            let listed = client.member_list(MemberListRequest { linearizable: true }).await.unwrap();
            let listed = listed.into_inner().members;
            if listed.len() == 3 {
                break listed;
            }
            pause().await;
        };
        for (listed, member) in listed.iter().zip(&members) {
            assert_eq!(listed.name, member.name);
            assert_eq!(listed.client_ur_ls, [format!("http://{}", member.address)]);
            assert_eq!(listed.peer_ur_ls, [format!("http://{}", member.peer)]);
        }
        let status = member.status().await;
        let header = status.header.unwrap();
        assert_eq!(header.revision, written_at);
        assert_eq!(listed.iter().filter(|listed| listed.id == header.member_id).count(), 1);
        assert!(status.errors.is_empty() && status.raft_term == header.raft_term, "{status:?}");
        statuses.push((header.cluster_id, status.leader, status.raft_term, header.member_id));
    }
    let leader = statuses[0].3;
    assert!(
        statuses
            .iter()
            .all(|status| (status.0, status.1, status.2) == (statuses[0].0, leader, statuses[0].2))
    );
    assert_eq!(statuses.iter().map(|status| status.3).collect::<HashSet<_>>().len(), 3);
    for member in &members {
        let peers_port = connect(&member.peer).await;
        let refused = try_get(&peers_port, "k").await.unwrap_err();
        assert_eq!(refused.code(), Code::Unimplemented, "the members' port is not for clients: {refused}");
        let refused = put(&peers_port, "k", "v").await.unwrap_err();
        assert_eq!(refused.code(), Code::FailedPrecondition, "nobody's member: {refused}");
    }
}

/// Writes numbers, one after the other, until it is told to stop: which were acknowledged, at which revisions.
///
/// An error is nobody's acknowledgement: `excuse` says whether it may come.
async fn write_on(
    channel: Channel,
    key: String,
    stop: Arc<AtomicBool>,
    excuse: impl Fn(&Status) -> bool,
) -> Vec<(i64, String)> {
    let mut acknowledged = Vec::new();
    let mut number = 0;
    while !stop.load(Ordering::SeqCst) {
        let value = number.to_string();
        match put(&channel, &key, &value).await {
            Ok(revision) => acknowledged.push((revision, value)),
            Err(error) if excuse(&error) => pause().await,
            Err(error) => panic!("write {number} of {key}: {error}"),
        }
        number += 1;
    }
    acknowledged
}

/// The watch saw everything that was acknowledged, in order, each once.
fn check_watch(seen: &[(i64, String)], acknowledged: &[(i64, String)]) {
    assert!(seen.windows(2).all(|pair| pair[0].0 < pair[1].0), "in order, none twice: {seen:?}");
    let seen: HashSet<_> = seen.iter().collect();
    for write in acknowledged {
        assert!(seen.contains(write), "{write:?} was acknowledged and not seen");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_goes_on_over_the_death_of_the_leader_and_misses_nothing() {
    let cluster = Cluster::start();
    let [leader, second, third] = members(&cluster, ["a", "b", "c"]).await;
    let (to_second, to_third) = (second.connect().await, third.connect().await);
    let start = put(&to_second, "k", "start").await.unwrap();
    let mut watch_here = watch(&to_third, "k", start).await;
    let stop = Arc::new(AtomicBool::new(false));
    // What was on its way to the leader may have happened or not.
    let unknown = |error: &Status| error.code() == Code::Unavailable;
    let writer = tokio::task::spawn(write_on(to_second.clone(), "k".to_owned(), stop.clone(), unknown));
    let mut seen =
        events_until(&mut watch_here, |value| value.parse().is_ok_and(|number: u32| number >= 30)).await;
    leader.program.signal(Signal::KILL);
    let killed = SystemClock.now();
    leader.program.end();
    // Taken by whoever leads next: the writer's next ones are as well.
    while put(&to_third, "other", "1").await.is_err() {
        pause().await;
    }
    went_on("writes went on", killed);
    let mut left = 50;
    let go_on = events_until(&mut watch_here, |_| {
        left -= 1;
        left == 0
    });
    seen.extend(go_on.await);
    stop.store(true, Ordering::SeqCst);
    let acknowledged = writer.await.unwrap();
    put(&to_second, "k", "end").await.unwrap();
    seen.extend(events_until(&mut watch_here, |value| value == "end").await);
    check_watch(&seen, &acknowledged);
    // And it is what the log says.
    let history = events_until(&mut watch(&to_second, "k", start).await, |value| value == "end").await;
    assert_eq!(seen, history);
}

/// How often a server has made this call to its engine.
fn engine_reads(member: &Member, call: &str) -> u64 {
    member.metric(&format!(r#"orlop_engine_read_duration_seconds_count{{call="{call}"}}"#)).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_comes_to_a_server_once_however_many_watch_there() {
    let cluster = Cluster::start();
    let [leader, follower] = members_with(&cluster, ["a", "b"], &[PATIENT]).await;
    let (to_leader, to_follower) = (leader.connect().await, follower.connect().await);
    let start = put(&to_leader, "k", "start").await.unwrap();
    let mut watchers = Vec::new();
    for _ in 0..100 {
        // With the value before, as kube-apiserver asks.
        let create = WatchCreateRequest {
            key: "k".into(),
            start_revision: start,
            prev_kv: true,
            ..Default::default()
        };
        let mut watcher = watch_as(&to_follower, create).await;
        events_until(&mut watcher, |value| value == "start").await;
        watchers.push(watcher);
    }
    let counted = ["orlop_replica_log_reads_total", "orlop_watch_history_reads_total"];
    let reads = || counted.map(|name| follower.metric(name).unwrap());
    let values_read = || engine_reads(&follower, "get") + engine_reads(&follower, "get_many");
    let (before, values_read_before) = (reads(), values_read());
    let mut written = Vec::new();
    for number in 0..50 {
        let value = number.to_string();
        written.push((put(&to_leader, "k", &value).await.unwrap(), value));
    }
    for watcher in &mut watchers {
        assert_eq!(events_until(watcher, |value| value == "49").await, written);
    }
    assert_eq!(reads(), before, "no history is read for them");
    let values_read = values_read() - values_read_before;
    assert!(values_read <= 50, "{values_read} reads of the engine for 50 events");
    assert_eq!(leader.metric("orlop_leader_followers"), Some(1), "and there is one stream");
}

#[tokio::test(flavor = "multi_thread")]
async fn all_have_the_same_hash_of_a_revision() {
    let cluster = Cluster::start();
    let members = members_with(&cluster, ["a", "b", "c"], &[PATIENT]).await;
    let mut revisions = Vec::new();
    for (number, member) in members.iter().cycle().take(30).enumerate() {
        let key = (number % 7).to_string();
        revisions.push(put(&member.connect().await, &key, &number.to_string()).await.unwrap());
    }
    let mut hashes = HashSet::new();
    for revision in [revisions[10], revisions[29]] {
        let of_all = members.iter().map(|member| async move {
            let mut client = MaintenanceClient::new(member.connect().await);
            let answer = client.hash_kv(HashKvRequest { revision }).await.unwrap().into_inner();
            (answer.hash, answer.compact_revision, answer.hash_revision)
        });
        let of_all = futures_util::future::join_all(of_all).await;
        assert_eq!(of_all, [of_all[0]; 3], "at revision {revision}");
        hashes.insert(of_all[0].0);
    }
    assert_eq!(hashes.len(), 2, "another state has another hash");

    let grant = LeaseGrantRequest { id: 0, ttl: 3600 };
    LeaseClient::new(members[0].connect().await).lease_grant(grant).await.unwrap();
    let raise = AlarmRequest { action: 1, member_id: 0, alarm: 1 };
    MaintenanceClient::new(members[0].connect().await).alarm(raise).await.unwrap();
    let of_everything = members.iter().map(|member| async move {
        MaintenanceClient::new(member.connect().await).hash(HashRequest {}).await.unwrap().into_inner().hash
    });
    let of_everything = futures_util::future::join_all(of_everything).await;
    assert_eq!(
        of_everything, [of_everything[0]; 3],
        "though only the leader knows of the lease, and has the alarm"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_slept_through_its_lease_answers_nothing_stale_and_comes_back() {
    let cluster = Cluster::start();
    let [first, second] = members(&cluster, ["a", "b"]).await;
    let (to_first, to_second) = (first.connect().await, second.connect().await);
    put(&to_first, "a", "old").await.unwrap();
    first.program.signal(Signal::STOP);
    // It reaches the sleeper's socket, and may still be carried out: it is not sent to anybody else.
    let unknown = put(&to_second, "a", "lost").await.unwrap_err();
    assert_eq!((unknown.code(), unknown.message()), (Code::Unavailable, "etcdserver: request timed out"));
    assert_eq!(second.metric("orlop_writes_undetermined_total"), Some(1));
    // This one waits for the next leader. If that takes too long, it is certainly not done.
    let next = loop {
        match put(&to_second, "a", "new").await {
            Ok(revision) => break revision,
            Err(late) => assert_eq!(late.message(), "etcdserver: unhealthy cluster"),
        }
        pause().await;
    };
    assert!(second.leads().await);

    // They are sent after the new value was acknowledged, and wait in the sleeper's socket.
    let reads = futures_util::future::join_all((0..16).map(|_| try_get(&to_first, "a")));
    let wake = async { first.program.signal(Signal::CONT) };
    let (reads, ()) = tokio::join!(reads, wake);
    for read in reads {
        match read {
            Ok(value) => assert_eq!(value.as_deref(), Some("new"), "it must not answer with the past"),
            // Or the connection's end, as this client puts it.
            Err(refused) => {
                let ends = [Code::Unavailable, Code::Internal, Code::Cancelled];
                assert!(ends.contains(&refused.code()), "{refused}");
            }
        }
    }
    // Nobody has to start it again.
    let value = loop {
        match try_get(&first.connect_again().await, "a").await {
            Ok(value) => break value,
            Err(_) => pause().await,
        }
    };
    assert_eq!(value.as_deref(), Some("new"));
    first.ready().await;
    assert!(!first.leads().await && second.leads().await, "it follows now");
    assert_eq!(
        put(&first.connect_again().await, "a", "newest").await.unwrap(),
        next + 1,
        "nothing in between"
    );
    assert_eq!(get(&to_second, "a").await.as_deref(), Some("newest"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_hears_from_too_few_resigns_and_leads_again_when_nobody_else_does() {
    let cluster = Cluster::start();
    let [mut leader, second, third] = members(&cluster, ["a", "b", "c"]).await;
    put(&leader.connect().await, "k", "1").await.unwrap();
    let mut client = ClusterClient::new(leader.connect().await);
    while client.member_list(MemberListRequest::default()).await.unwrap().into_inner().members.len() < 3 {
        pause().await;
    }
    second.program.signal(Signal::STOP);
    third.program.signal(Signal::STOP);
    leader.program.log_line("fewer than half of the members");
    leader.program.log_line("this server comes back");
    leader.program.log_line("this server leads the store");
    leader.ready().await;
    // Alone, it is the whole fleet.
    assert_eq!(get(&leader.connect_again().await, "k").await.as_deref(), Some("1"));
    put(&leader.connect_again().await, "k", "2").await.unwrap();
    second.program.signal(Signal::CONT);
    third.program.signal(Signal::CONT);
    for member in [&second, &third] {
        member.ready().await;
        assert_eq!(get(&member.connect().await, "k").await.as_deref(), Some("2"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_that_lost_the_leaders_stream_finds_all_of_it_in_the_log() {
    assert!(values_read_after_a_sleep(&["--history-bytes=0"]).await > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_that_lost_the_leaders_stream_finds_it_in_the_logs_of_several_partitions() {
    let two_logs = ["--initial-partition-splits=m", "--partition-owners=leader", "--history-bytes=0"];
    assert!(values_read_after_a_sleep(&two_logs).await > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_that_lost_the_leaders_stream_is_sent_what_the_leader_remembers() {
    let two_logs = ["--initial-partition-splits=m", "--partition-owners=leader"];
    assert_eq!(values_read_after_a_sleep(&two_logs).await, 0);
}

/// Has a server sleep until it has missed writes, all of which its watcher must be told of. Answers how often it asked TiKV for them.
async fn values_read_after_a_sleep(of_leader: &[&str]) -> u64 {
    let cluster = Cluster::start();
    let [leader] = members_with(&cluster, ["a"], of_leader).await;
    // It waits for a new stream, however slow the machine is.
    let follower = Member::start_with(&cluster, "b", &[PATIENT]);
    follower.ready().await;
    let (to_leader, to_follower) = (leader.connect().await, follower.connect().await);
    let start = put(&to_leader, "k", "start").await.unwrap();
    let mut watch_here = watch_range(&to_follower, "k", "z", start).await;
    let mut seen = events_until(&mut watch_here, |value| value == "start").await;
    let read_before = engine_reads(&follower, "get_many");
    follower.program.signal(Signal::STOP);
    let mut written = seen.clone();
    // The leader gives the sleeper's stream up when no sign of life comes from it for a while.
    let (mut number, mut missed) = (0, 0);
    while missed < 50 {
        missed += usize::from(leader.metric("orlop_leader_followers") == Some(0));
        let value = number.to_string();
        written.push((put(&to_leader, ["k", "x"][number % 2], &value).await.unwrap(), value));
        number += 1;
        pause().await;
    }
    follower.program.signal(Signal::CONT);
    written.push((put(&to_leader, "k", "end").await.unwrap(), "end".to_owned()));
    seen.extend(events_until(&mut watch_here, |value| value == "end").await);
    assert_eq!(seen, written);
    assert_eq!(get(&to_follower, "k").await.as_deref(), Some("end"));
    engine_reads(&follower, "get_many") - read_before
}

#[tokio::test(flavor = "multi_thread")]
async fn the_lease_can_be_changed_server_by_server() {
    let cluster = Cluster::start();
    let [mut leader] = members_with(&cluster, ["a"], &[PATIENT]).await;
    let term = leader.status().await.raft_term;
    let hasty = Member::start_with(&cluster, "b", &["--leader-lease=2s"]);
    let slow = Member::start_with(&cluster, "c", &["--leader-lease=600s"]);
    // While the slow one speaks four times, the leader is silent for more than two of the short leases, again and again. At its
    // own pace the slow one would take minutes for that.
    let heard = "etcd_network_peer_round_trip_time_seconds_count";
    let beats = || {
        let (_, metrics) = http(&slow.address, "/metrics");
        metrics
            .lines()
            .filter(|line| line.starts_with(heard))
            .find_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok())
    };
    let late = SystemClock.now() + Duration::from_secs(140);
    while beats() < Some(4) {
        assert!(SystemClock.now() < late, "it speaks too seldom for this leader");
        clients::long_pause().await;
    }
    assert_eq!(hasty.status().await.raft_term, term);
    while put(&hasty.connect().await, "k", "v").await.is_err() {
        pause().await;
    }
    leader.program.signal(Signal::TERM);
    assert_eq!(leader.program.wait().0, Some(0));
    while try_get(&slow.connect().await, "k").await.is_err() {
        pause().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn who_has_a_longer_lease_than_the_leader_complains_at_the_leaders_pace() {
    let cluster = Cluster::start();
    let nowhere = format!("--advertise-peer-urls=http://{}", free_address());
    let mut leader = Member::start_with(&cluster, "a", &[&nowhere]);
    leader.ready().await;
    let _others = ["b", "c"].map(|name| Member::start_with(&cluster, name, &["--leader-lease=1h"]));
    leader.program.log_line("the servers b, c do not reach this one");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_the_others_do_not_reach_gives_way_to_one_that_they_do() {
    let cluster = Cluster::start();
    let nowhere = format!("--advertise-peer-urls=http://{}", free_address());
    let leader = Member::start_with(&cluster, "a", &[&nowhere]);
    leader.ready().await;
    // It never hears of them.
    let others = [Member::start(&cluster, "b"), Member::start(&cluster, "c")];
    for member in others.iter().chain([&leader]) {
        member.ready().await;
        while put(&member.connect_again().await, "k", &member.name).await.is_err() {
            pause().await;
        }
    }
}
