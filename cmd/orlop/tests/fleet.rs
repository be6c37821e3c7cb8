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
    assert!(follower.status().await.db_size > 0, "etcdctl divides by it");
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
    let of_everything = members.iter().map(|member| async move {
        MaintenanceClient::new(member.connect().await).hash(HashRequest {}).await.unwrap().into_inner().hash
    });
    let of_everything = futures_util::future::join_all(of_everything).await;
    assert_eq!(of_everything, [of_everything[0]; 3], "though only the leader knows of the lease");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_fails_no_request_but_those_of_the_one_that_goes() {
    let cluster = Cluster::start();
    let mut members = members_with(&cluster, ["a", "b", "c"], &[PATIENT]).await;
    let keeper = members[0].connect().await;
    let start = put(&keeper, "0", "start").await.unwrap();
    for going in 0..3 {
        let led = members[going].leads().await;
        let stop = Arc::new(AtomicBool::new(false));
        let others: Vec<_> = (0..3).filter(|&other| other != going).collect();
        let mut writers = Vec::new();
        for &other in &others {
            let channel = members[other].connect().await;
            let key = format!("{going}-{other}");
            let none = |_: &Status| false;
            writers.push(tokio::task::spawn(write_on(channel, key, stop.clone(), none)));
        }
        // Through the one that goes: what it took it has done, and the rest never reached it.
        let its_own = {
            let channel = members[going].connect().await;
            let unreached = |error: &Status| !error.message().starts_with("etcdserver: ");
            tokio::task::spawn(write_on(channel, format!("{going}-{going}"), stop.clone(), unreached))
        };
        let channel = members[others[0]].connect().await;
        // Reads of the newest go on as well.
        let reader = {
            let (channel, stop) = (channel.clone(), stop.clone());
            tokio::task::spawn(async move {
                let (mut reads, mut longest) = (0, Duration::ZERO);
                while !stop.load(Ordering::SeqCst) {
                    let begun = SystemClock.now();
                    try_get(&channel, "0").await.expect("a read");
                    longest = longest.max(SystemClock.now() - begun);
                    reads += 1;
                }
                (reads, longest)
            })
        };
        for key in [0, 1, 2].map(|through| format!("{going}-{through}")) {
            events_until(&mut watch(&channel, &key, start).await, |value| value == "10").await;
        }
        members[going].program.signal(Signal::TERM);
        let asked = SystemClock.now();
        if led {
            let heir = &members[others[0]];
            let second = &members[others[1]];
            while !heir.leads().await && !second.leads().await {
                pause().await;
            }
            went_on("another one led", asked);
        }
        members[going].start_again_after_end();
        members[going].ready().await;
        stop.store(true, Ordering::SeqCst);
        let (reads, longest) = reader.await.unwrap();
        println!("{reads} reads, the longest {longest:?}");
        let acknowledged = its_own.await.unwrap();
        let key = format!("{going}-{going}");
        let last = acknowledged.last().unwrap().1.clone();
        let seen = events_until(&mut watch(&channel, &key, start).await, |value| value == last).await;
        check_watch(&seen, &acknowledged);
        for (writer, other) in writers.into_iter().zip(others) {
            let acknowledged = writer.await.unwrap();
            assert!(acknowledged.len() > 10);
            let key = format!("{going}-{other}");
            let last = acknowledged.last().unwrap().1.clone();
            // Through the one that has just come back.
            let channel = members[going].connect().await;
            let seen = events_until(&mut watch(&channel, &key, start).await, |value| value == last).await;
            assert_eq!(seen, acknowledged, "nothing else was written: no request was sent twice");
        }
    }
}

/// Sends a transaction, and takes nothing of its answer but the beginning.
async fn ask_and_take_nothing(address: &str, txn: TxnRequest) -> Result<Streaming<TxnResponse>, Status> {
    let endpoint = Channel::from_shared(format!("http://{address}")).unwrap();
    let channel = endpoint.initial_stream_window_size(1 << 16).initial_connection_window_size(1 << 16);
    let mut client = Grpc::new(channel.connect().await.unwrap()).max_decoding_message_size(usize::MAX);
    client.ready().await.unwrap();
    let path = "/etcdserverpb.KV/Txn".parse().unwrap();
    client
        .server_streaming(Request::new(txn), path, ProstCodec::default())
        .await
        .map(tonic::Response::into_inner)
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_that_take_no_answers_hold_up_nobody_else() {
    let cluster = Cluster::start();
    let members = members_with(&cluster, ["a", "b"], &[PATIENT]).await;
    let channel = members[1].connect().await;
    for number in 0..8 {
        put(&channel, &format!("large/{number}"), &"x".repeat(1 << 20)).await.unwrap();
    }
    // Too large to go with others to the leader.
    let put_much = Op::RequestPut(PutRequest {
        key: "much".into(),
        value: vec![b'x'; 70_000].into(),
        ..PutRequest::default()
    });
    let read_all = Op::RequestRange(RangeRequest {
        key: "large/".into(),
        range_end: "large0".into(),
        ..RangeRequest::default()
    });
    let ops = std::iter::once(put_much).chain(std::iter::repeat_n(read_all, 2));
    let success = ops.map(|op| RequestOp { request: Some(op) }).collect();
    let txn = TxnRequest { success, ..TxnRequest::default() };
    let mut answers = Vec::new();
    for _ in 0..6 {
        answers.push(ask_and_take_nothing(&members[1].address, txn.clone()).await.unwrap());
    }
    for member in &members {
        assert_eq!(get(&member.connect().await, "much").await.map(|value| value.len()), Some(70_000));
    }
    put(&channel, "small", "1").await.unwrap();
    let whole = answers.pop().unwrap().message().await.unwrap().unwrap();
    assert_eq!(whole.responses.len(), 3);
    let revoked = LeaseClient::new(channel).lease_revoke(LeaseRevokeRequest { id: 7 }).await;
    assert_eq!(revoked.unwrap_err().message(), "etcdserver: requested lease not found", "an error stays one");
}

#[tokio::test(flavor = "multi_thread")]
async fn of_answers_that_a_client_does_not_take_only_some_are_kept_where_it_has_asked() {
    const CALLS: usize = 400;
    let cluster = Cluster::start();
    let arguments = [PATIENT, "--max-inflight-bytes-per-client=134217728"];
    let [leader, mut follower] = members_with(&cluster, ["a", "b"], &arguments).await;
    put(&leader.connect().await, "large", &"x".repeat(1 << 20)).await.unwrap();
    let read = Op::RequestRange(RangeRequest { key: "large".into(), ..RangeRequest::default() });
    let txn = TxnRequest { success: vec![RequestOp { request: Some(read) }], ..TxnRequest::default() };
    // So that all are let in before the first answer counts.
    leader.program.signal(Signal::STOP);
    let asked = (0..CALLS).map(|_| ask_and_take_nothing(&follower.address, txn.clone()));
    let wake = async {
        while follower.metric("orlop_forwarding_calls") < Some(CALLS as u64) {
            pause().await;
        }
        leader.program.signal(Signal::CONT);
    };
    let (answers, ()) = tokio::join!(futures_util::future::join_all(asked), wake);
    let (kept, lost): (Vec<_>, Vec<_>) = answers.into_iter().partition(Result::is_ok);
    // Twice the limit, and what the server's threads look at in the same moment.
    assert!((1..320).contains(&kept.len()), "{} answers of 1 MiB are kept", kept.len());
    assert!(lost.into_iter().all(|lost| lost.unwrap_err().message() == "etcdserver: request timed out"));
    follower.program.log_line("answers of another server are thrown away");
    for answer in kept {
        assert_eq!(answer.unwrap().message().await.unwrap().unwrap().responses.len(), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_that_never_come_whole_hold_up_nobody_else() {
    // As many as one server forwards at a time.
    const CALLS: u64 = 8192;
    let cluster = Cluster::start();
    let [_leader, follower] = members_with(&cluster, ["a", "b"], &[PATIENT]).await;
    let silent = follower.connect().await;
    let calls: FuturesUnordered<_> = (0..CALLS)
        .map(|_| {
            let mut client = Grpc::new(silent.clone());
            async move {
                client.ready().await.unwrap();
                let nothing = Request::new(tokio_stream::pending::<PutRequest>());
                let path = "/etcdserverpb.KV/Put".parse().unwrap();
                let codec = ProstCodec::<_, PutResponse>::default();
                client.client_streaming(nothing, path, codec).await.map(drop)
            }
        })
        .collect();
    let first = tokio::task::spawn(calls.into_future());
    while follower.metric(PUTS_BEGUN) != Some(CALLS) {
        pause().await;
    }
    put(&follower.connect().await, "k", "1").await.unwrap();
    assert!(!first.is_finished(), "the put had to wait until one of them was given up");
    first.abort();
}

/// etcd's client gives its leases up for lost when it hears that there is no leader.
#[tokio::test(flavor = "multi_thread")]
async fn who_keeps_a_lease_alive_through_another_server_hears_of_a_change_of_leaders() {
    let cluster = Cluster::start();
    let [leader, other] = members_with(&cluster, ["a", "b"], &[PATIENT]).await;
    let mut client = LeaseClient::new(other.connect().await);
    let granted = client.lease_grant(LeaseGrantRequest { ttl: 60, id: 7 }).await.unwrap().into_inner();
    let renewal = LeaseKeepAliveRequest { id: granted.id };
    let requests = tokio_stream::StreamExt::chain(tokio_stream::once(renewal), tokio_stream::pending());
    let mut renewed = client.lease_keep_alive(requests).await.unwrap().into_inner();
    assert_eq!(renewed.message().await.unwrap().unwrap().ttl, 60);
    leader.program.signal(Signal::KILL);
    assert_eq!(renewed.message().await.unwrap_err().message(), "etcdserver: leader changed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_stops_keeps_the_lead_for_what_it_has_begun() {
    // A machine that stands still for a second takes the lead from it too, but hardly each time.
    const TRIES: usize = 5;
    let mut given_up = Vec::new();
    while given_up.len() < TRIES {
        let cluster = Cluster::with_faults();
        match stop_while_it_writes(&cluster).await {
            Ok(()) => return,
            Err(error) => given_up.push(error),
        }
    }
    panic!("it was begun, and given up each time: {given_up:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_is_replaced_while_it_stops_has_not_failed() {
    let cluster = Cluster::start();
    let [mut leader, other] = members_with(&cluster, ["a", "b"], &["--leader-lease=1s"]).await;
    let writing = begin_a_write(&leader).await;
    leader.program.signal(Signal::TERM);
    while !other.leads().await {
        pause().await;
    }
    // On a slow machine it has given the call up by now.
    drop(writing.await);
    let (code, log) = leader.program.wait();
    assert_eq!(code, Some(0), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_others_hear_the_last_writes_of_a_leader_that_stops_from_that_leader() {
    let cluster = Cluster::start();
    let [mut leader, mut next] =
        members_with(&cluster, ["a", "b"], &[PATIENT, "--scrub-bytes-per-second=0"]).await;
    next.program.log_line("following the leader");
    let writing = begin_a_write(&leader).await;
    leader.program.signal(Signal::TERM);
    leader.program.log_line("asked to stop");
    // It notices the goodbye with its next call.
    while next.status().await.leader != 0 {
        pause().await;
    }
    writing.await.unwrap();
    next.program.log_line("this server leads the store");
    assert!(get(&next.connect().await, "k").await.is_some());
    assert_eq!(engine_reads(&next, "get_many"), 2, "of what a leader inherits, and none of a value");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_stands_still_and_owns_nothing_holds_no_hand_over_up() {
    let cluster = Cluster::start();
    let [mut leader, mut next, asleep] = members_with(&cluster, ["a", "b", "c"], &[PATIENT]).await;
    put(&asleep.connect().await, "k", "1").await.unwrap();
    asleep.program.signal(Signal::STOP);
    leader.program.signal(Signal::TERM);
    // Each line begins with its time.
    let led = next.program.log_line("this server leads the store");
    let cut = leader.program.log_line("cutting connections");
    assert!(led < cut, "{cut}\n{led}");
}

/// As when the nodes of both are drained at once.
#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_stops_finds_the_next_leader_for_what_it_has_begun() {
    // On a machine that stands still it gives the call up too, but hardly each time.
    const TRIES: usize = 5;
    let mut given_up = Vec::new();
    while given_up.len() < TRIES {
        let cluster = Cluster::start();
        let [mut leader, mut stops, next] = members_with(&cluster, ["a", "b", "c"], &[PATIENT]).await;
        let writing = begin_a_write(&stops).await;
        stops.program.signal(Signal::TERM);
        stops.program.log_line("asked to stop");
        leader.program.signal(Signal::TERM);
        leader.program.wait();
        match writing.await {
            Ok(()) => return assert!(get(&next.connect().await, "k").await.is_some()),
            Err(error) => given_up.push(error),
        }
    }
    panic!("it was begun, and given up each time: {given_up:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_alarm_is_cleared_under_the_member_id_of_the_leader_before() {
    let cluster = Cluster::start();
    let [mut leader, next] = members_with(&cluster, ["a", "b"], &[PATIENT]).await;
    let channel = next.connect().await;
    let mut maintenance = MaintenanceClient::new(channel.clone());
    let raise = AlarmRequest { action: 1, member_id: 0, alarm: 1 };
    let member_id = maintenance.alarm(raise).await.unwrap().into_inner().alarms[0].member_id;
    leader.program.signal(Signal::TERM);
    leader.program.wait();
    while !next.leads().await {
        pause().await;
    }
    maintenance.alarm(AlarmRequest { action: 2, member_id, ..raise }).await.unwrap();
    put(&channel, "k", "1").await.unwrap();
}

/// A write of the key `k` that the server has begun. Its message is sent when the answer is waited for.
async fn begin_a_write(server: &Member) -> impl Future<Output = Result<(), Status>> + use<> {
    let mut client = Grpc::new(server.connect().await);
    let (send, late) = tokio::sync::oneshot::channel();
    let writing = tokio::task::spawn(async move {
        client.ready().await.unwrap();
        let message = Request::new(futures_util::stream::once(async { late.await.unwrap() }));
        let codec = ProstCodec::<PutRequest, PutResponse>::default();
        client.client_streaming(message, "/etcdserverpb.KV/Put".parse().unwrap(), codec).await
    });
    while server.metric(PUTS_BEGUN) != Some(1) {
        pause().await;
    }
    async move {
        // Nobody takes it where the call was given up.
        let _ = send.send(PutRequest { key: "k".into(), ..PutRequest::default() });
        writing.await.unwrap().map(drop)
    }
}

/// Asks a leader to stop while it writes for longer than others wait for one that is silent: the error of what it did not do.
async fn stop_while_it_writes(cluster: &Cluster) -> Result<(), Status> {
    let lease = ["--leader-lease=1s"];
    let mut leader = Member::start_with(cluster, "a", &lease);
    leader.ready().await;
    let other = Member::start_with(cluster, "b", &lease);
    other.ready().await;
    let channel = leader.connect().await;
    put(&channel, "0", "start").await?;
    // And for less than a request to TiKV may take.
    let region = cluster.region_of_keys();
    cluster.admin(&format!("/inject?method=KvPrewrite&kind=delay&ms=1800&region={region}"));
    let writing = tokio::task::spawn(async move { put(&channel, "0", "slow").await });
    while leader.metric(PUTS_BEGUN) != Some(2) && !writing.is_finished() {
        pause().await;
    }
    leader.program.signal(Signal::TERM);
    writing.await.unwrap()?;
    let (code, log) = leader.program.wait();
    assert_eq!(code, Some(0), "{log}");
    assert_eq!(try_get(&other.connect().await, "0").await?.as_deref(), Some("slow"));
    Ok(())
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
async fn of_two_with_one_name_the_first_one_stops_and_says_what_to_do() {
    let cluster = Cluster::start();
    let [leader, twin] = members(&cluster, ["a", "twin"]).await;
    let second = Member::start(&cluster, "twin");
    let (code, log) = twin.program.end();
    assert_eq!(code, Some(1), "{log}");
    assert!(log.contains("orlop: ") && log.contains("\"twin\"") && log.contains("--name"), "{log}");
    second.ready().await;
    assert!(leader.leads().await);
    put(&second.connect().await, "k", "v").await.unwrap();

    // The leader as well: the other one takes its place.
    let usurper = Member::start(&cluster, "a");
    let (code, log) = leader.program.end();
    assert!(code == Some(1) && log.contains("--name"), "{log}");
    usurper.ready().await;
    assert_eq!(get(&usurper.connect().await, "k").await.as_deref(), Some("v"));
}

/// As when a pod is deleted by force, and its container runs on.
#[tokio::test(flavor = "multi_thread")]
async fn of_two_with_one_name_and_one_url_the_first_one_stops_whichever_leads() {
    for later_one_leads in [false, true] {
        let cluster = Cluster::start();
        let (mut first, name) = start_behind_proxy_with(&cluster, "a", &[]).await;
        put(&first.connect().await, "k", "v").await.unwrap();
        if later_one_leads {
            first.program.signal(Signal::STOP);
        }
        let second =
            Member::start_with(&cluster, "a", &[&format!("--advertise-peer-urls=http://{}", name.address)]);
        name.point_at(second.peer.clone());
        if later_one_leads {
            second.ready().await;
            first.program.signal(Signal::CONT);
        }
        let (code, log) = first.program.wait();
        assert!(code == Some(1) && log.contains("--name"), "{log}");
        second.ready().await;
        assert_eq!(get(&second.connect().await, "k").await.as_deref(), Some("v"));
    }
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
        pause().await;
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
async fn a_leader_that_comes_back_is_still_the_earlier_one_of_its_name() {
    let cluster = Cluster::start();
    let [mut sleeper, other] = members(&cluster, ["a", "b"]).await;
    sleeper.program.signal(Signal::STOP);
    while !other.leads().await {
        pause().await;
    }
    let replacement = Member::start(&cluster, "a");
    replacement.ready().await;
    sleeper.program.signal(Signal::CONT);
    sleeper.program.log_line("comes back");
    sleeper.program.log_line("--name");
    assert_eq!(sleeper.program.wait().0, Some(1));
    put(&replacement.connect().await, "k", "v").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_of_a_version_too_far_away_is_refused_with_the_versions_that_go() {
    let cluster = Cluster::start();
    let mut leader = Member::start(&cluster, "a");
    leader.ready().await;
    let cluster_id = leader.status().await.header.unwrap().cluster_id;
    let mut peer = PeerClient::new(connect(&leader.peer).await);
    let mut join = async |protocol, protocol_oldest| {
        let member = Some(proto::peer::Member { name: "far".to_owned(), protocol, ..Default::default() });
        let request = JoinRequest { cluster_id, member, protocol_oldest, leaves: false };
        peer.join(request).await.unwrap().into_inner()
    };
    let leaders = join(1, 1).await;
    assert_eq!((leaders.refusal(), leaders.protocol_oldest), (Refusal::None, 1));
    let newest = leaders.protocol;
    assert_eq!(join(newest + 1, newest).await.refusal(), Refusal::None, "the next version");
    for (protocol, oldest) in [(newest + 2, newest + 1), (0, 0)] {
        let refused = join(protocol, oldest).await;
        assert_eq!((refused.refusal(), refused.protocol), (Refusal::OtherProtocol, newest));
        leader.program.log_line("a member of another protocol is refused");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_address_belongs_to_another_cluster_is_named() {
    let (cluster, other) = (Cluster::start(), Cluster::start());
    let stranger = Member::start(&other, "stranger");
    stranger.ready().await;
    put(&stranger.connect().await, "k", "theirs").await.unwrap();
    let wrong = format!("--advertise-peer-urls=http://{}", stranger.peer);
    let leader = Member::start_with(&cluster, "a", &[&wrong]);
    leader.ready().await;
    let lost = Member::start(&cluster, "b");
    let (status, body) = http(&lost.address, "/readyz");
    assert_eq!(status, 503, "{body}");
    let refused = put(&lost.connect().await, "k", "ours").await;
    assert!(refused.is_err(), "nothing is written into another cluster");
    let (code, log) = lost.program.end();
    assert_eq!(code, Some(1), "{log}");
    assert!(log.contains("--advertise-peer-urls") && log.contains(&stranger.peer), "{log}");
    assert_eq!(get(&stranger.connect().await, "k").await.as_deref(), Some("theirs"));
    put(&leader.connect().await, "k", "ours").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn who_has_met_another_server_at_the_leaders_address_connects_again() {
    let cluster = Cluster::start();
    let (leader, name) = start_behind_proxy_with(&cluster, "a", &[PATIENT]).await;
    let other = Member::start_with(&cluster, "b", &[PATIENT]);
    other.ready().await;
    let term = leader.status().await.raft_term;
    name.point_at(other.peer.clone());
    let mut misled = Member::start_with(&cluster, "c", &[PATIENT]);
    misled.program.log_line("another server answers there");
    let elsewhere = Cluster::start();
    let [stranger] = members(&elsewhere, ["stranger"]).await;
    name.point_at(stranger.peer.clone());
    misled.program.log_line("but a server of cluster");
    name.point_at(leader.peer.clone());
    misled.ready().await;
    put(&misled.connect().await, "k", "1").await.unwrap();
    assert_eq!(misled.status().await.raft_term, term);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_alone_does_not_reach_a_store_of_tikv_gives_way() {
    let cluster = Cluster::with_faults();
    let region = cluster.region_of_keys();
    let [mut leader] = members_with(&cluster.second_entrance(), ["a"], &[PATIENT]).await;
    let other = Member::start_with(&cluster, "b", &[PATIENT]);
    other.ready().await;
    let channel = other.connect().await;
    put(&channel, "before", "1").await.unwrap();
    cluster.admin(&format!("/cut?region={region}"));
    while put(&channel, "after", "1").await.is_err() {
        pause().await;
    }
    assert!(other.leads().await);
    assert_eq!(get(&channel, "before").await.as_deref(), Some("1"));
    leader.program.log_line("does not reach a part of TiKV which the server b does");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_does_not_reach_a_store_which_the_leader_does_is_not_ready_until_it_does() {
    let cluster = Cluster::with_faults();
    let region = cluster.region_of_keys();
    let [leader] = members_with(&cluster, ["a"], &[PATIENT]).await;
    put(&leader.connect().await, "key", "1").await.unwrap();
    // It comes later, and so has to read the value in TiKV.
    let mut other = Member::start_with(&cluster.second_entrance(), "b", &[PATIENT]);
    other.ready().await;
    cluster.admin(&format!("/cut?region={region}"));
    let channel = other.connect().await;
    let read = RangeRequest { key: "key".into(), ..RangeRequest::default() };
    let says_so =
        |(code, why): (_, String)| code == 503 && why.contains("a part of TiKV which the server a does");
    while !says_so(http(&other.address, "/readyz")) {
        KvClient::new(channel.clone()).range(read.clone()).await.unwrap_err();
    }
    other.program.log_line("Until then it is not ready");
    assert_eq!(http(&other.address, "/livez").0, 200);
    // From now on the leader answers no probe in time. Two reads in vain take longer than a comparison.
    cluster.admin(&format!("/stop?region={region}"));
    for _ in 0..2 {
        KvClient::new(channel.clone()).range(read.clone()).await.unwrap_err();
    }
    assert!(says_so(http(&other.address, "/readyz")), "nothing has become better here");
    cluster.admin(&format!("/transfer?region={region}"));
    other.program.log_line("reaches that part of TiKV again");
    other.ready().await;
    assert_eq!(get(&channel, "key").await.as_deref(), Some("1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_stays_while_nobody_reaches_a_store_of_tikv() {
    let cluster = Cluster::with_faults();
    let region = cluster.region_of_keys();
    let [mut leader, other] = members_with(&cluster, ["a", "b"], &[PATIENT]).await;
    let (channel, term) = (other.connect().await, leader.status().await.raft_term);
    cluster.admin(&format!("/stop?region={region}"));
    put(&channel, "key", "1").await.unwrap_err();
    leader.program.log_line("no other server reaches that part of TiKV either");
    cluster.admin(&format!("/transfer?region={region}"));
    while put(&channel, "key", "2").await.is_err() {
        pause().await;
    }
    assert_eq!(leader.status().await.raft_term, term);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tikv_that_sheds_all_load_takes_heartbeats_and_what_they_wait_for() {
    let cluster = Cluster::with_faults();
    let [leader] = members_with(&cluster, ["a"], &[PATIENT]).await;
    let channel = leader.connect().await;
    put(&channel, "key", "1").await.unwrap();
    for method in ["KvPrewrite", "KvCommit"] {
        cluster.admin(&format!("/inject?method={method}&kind=flowcontrol&count=1000000"));
    }
    let lease = LeaseGrantRequest { ttl: 600, id: 0 };
    LeaseClient::new(channel.clone()).lease_grant(lease).await.unwrap();
    // Beyond the leader's lease: only a heartbeat lets it answer again.
    cluster.admin("/advance?ms=30000");
    while try_get(&channel, "key").await.is_err() {
        pause().await;
    }
    put(&channel, "key", "2").await.unwrap_err();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_on_a_full_tikv_is_still_read() {
    let cluster = Cluster::with_faults();
    let [mut leader, other] = members_with(&cluster, ["a", "b"], &[PATIENT]).await;
    let channel = other.connect().await;
    put(&channel, "key", "1").await.unwrap();
    cluster.admin("/inject?method=KvPrewrite&kind=diskfull&count=1000000");
    leader.program.log_line("TiKV is full");
    // Beyond the lease.
    cluster.admin("/advance?ms=30000");
    for channel in [&leader.connect().await, &channel] {
        assert_eq!(get(channel, "key").await.as_deref(), Some("1"));
    }
    cluster.admin("/clear");
    while put(&channel, "key", "2").await.is_err() {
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

/// As when the address of a pod is given to another one.
#[tokio::test(flavor = "multi_thread")]
async fn no_write_is_forwarded_to_where_another_store_serves_its_clients() {
    let (cluster, dir) = (Cluster::start(), tempfile::tempdir().unwrap());
    let [mut leader, other] = members_with(&cluster, ["a", "b"], &[PATIENT]).await;
    leader.program.signal(Signal::KILL);
    leader.program.wait();
    let (data, url) = (
        format!("--data-dir={}", dir.path().display()),
        format!("--listen-client-urls=http://{}", leader.peer),
    );
    let mut stranger = Program::start(&[&data, &url]);
    stranger.greeting();
    // Until the lease of the leader is over.
    while put(&other.connect_again().await, "key", "1").await.is_err() {
        pause().await;
    }
    assert_eq!(get(&connect(&leader.peer).await, "key").await, None);
    assert_eq!(get(&other.connect().await, "key").await.as_deref(), Some("1"));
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

#[tokio::test(flavor = "multi_thread")]
async fn with_certificates_only_servers_of_the_authority_are_let_in_and_believed() {
    let cluster = Cluster::start();
    let dir = tempfile::tempdir().unwrap();
    let ours = Authority::new(&dir.path().join("ours"));
    let theirs = Authority::new(&dir.path().join("theirs"));
    let start = |name: &str, flags: [String; 3]| {
        let flags: Vec<_> = flags.iter().map(String::as_str).chain([PATIENT]).collect();
        Member::start_with(&cluster, name, &flags)
    };
    let leader = start("a", ours.flags("a", &ours));
    leader.ready().await;
    let follower = start("b", ours.flags("b", &ours));
    follower.ready().await;
    let (to_leader, to_follower) = (leader.connect().await, follower.connect().await);
    put(&to_follower, "k", "1").await.unwrap();
    assert_eq!(get(&to_leader, "k").await.as_deref(), Some("1"));

    // One that believes the leader and is not believed, one that does not believe it, and one without a certificate.
    let not_believed = start("c", theirs.flags("c", &ours));
    let unbelieving = start("d", ours.flags("d", &theirs));
    let without = Member::start_with(&cluster, "e", &[PATIENT]);
    for (mut stranger, why) in [
        (not_believed, "it has refused this server's certificate"),
        (unbelieving, "invalid peer certificate"),
        (without, "this server has no certificate"),
    ] {
        let said = stranger.program.log_line(why);
        assert!(said.contains("the leader a at https://"), "{said}");
        let channel = stranger.connect().await;
        let waits = tokio::task::spawn(async move { put(&channel, "k", "theirs").await });
        assert_eq!(http(&stranger.address, "/readyz").0, 503);
        assert!(!waits.is_finished(), "as long as it is not ready it answers no client");
        waits.abort();
    }
    assert_eq!(get(&to_follower, "k").await.as_deref(), Some("1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn one_that_comes_back_goes_on_with_the_certificate_that_was_right_last() {
    let (cluster, dir) = (Cluster::start(), tempfile::tempdir().unwrap());
    let authority = Authority::new(dir.path());
    let start = |name: &str| {
        Member::start_with(&cluster, name, &authority.flags(name, &authority).each_ref().map(String::as_str))
    };
    let mut first = start("a");
    first.ready().await;
    let second = start("b");
    second.ready().await;
    std::fs::write(dir.path().join("a"), "no certificate").unwrap();
    first.program.signal(Signal::STOP);
    while !second.leads().await {
        pause().await;
    }
    first.program.signal(Signal::CONT);
    first.program.log_line("this server comes back");
    first.ready().await;
    put(&first.connect_again().await, "k", "1").await.unwrap();
}
