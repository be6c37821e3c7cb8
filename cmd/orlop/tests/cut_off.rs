//! Servers that lose TiKV, or one another's answers, while the others go on.
//! `cargo xtask test --only unit` runs this.

#![cfg(feature = "cluster-tests")]
#![allow(clippy::unwrap_used, clippy::panic, clippy::print_stdout, reason = "a test fails by panicking")]

mod clients;
mod cluster;
mod members;
mod program;
mod proxy;

use base::{PlantedBug, is_found_by};
use clients::{Renewals, connect, events_until, get, pause, put, try_get, wanting_a_leader, watch_range};
use cluster::Cluster;
use members::{Member, PATIENT, STEADY, members, members_with};
use proto::etcdserverpb::cluster_client::ClusterClient;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest, MemberListRequest, RangeRequest};
use proto::peer::ConfirmRequest;
use proto::peer::peer_client::PeerClient;
use proxy::start_behind_proxy_with;
use rustix::process::Signal;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

#[tokio::test(flavor = "multi_thread")]
async fn a_write_whose_answer_is_lost_between_servers_happens_once() {
    let cluster = Cluster::start();
    let (leader, network) = start_behind_proxy_with(&cluster, "a", &[PATIENT]).await;
    let other = Member::start_with(&cluster, "b", &[PATIENT]);
    other.ready().await;
    let (to_leader, to_other) = (leader.connect().await, other.connect().await);
    put(&to_other, "before", "1").await.unwrap();
    network.lose_answers();
    let breaks = async {
        while get(&to_leader, "k").await.is_none() {
            pause().await;
        }
        network.heal(1);
    };
    let (written, ()) = tokio::join!(put(&to_other, "k", "1"), breaks);
    let read = RangeRequest { key: "k".into(), ..RangeRequest::default() };
    assert_eq!(KvClient::new(to_leader).range(read).await.unwrap().into_inner().kvs[0].version, 1);
    assert_eq!(written.unwrap_err().message(), "etcdserver: request timed out");
}

#[test]
fn without_r27_it_happens_twice() {
    let test = "a_write_whose_answer_is_lost_between_servers_happens_once";
    assert!(is_found_by(PlantedBug::SentAgain, test).unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_reaches_only_tikv_follows_all_logs_and_says_of_nothing_that_it_is_the_newest() {
    let cluster = Cluster::start();
    let flags = ["--initial-partition-splits=b,c", "--partition-owners=leader", STEADY];
    let (leader, network) = start_behind_proxy_with(&cluster, "a", &flags).await;
    let cut_off = Member::start(&cluster, "b");
    cut_off.ready().await;
    let (to_leader, channel) = (leader.connect().await, cut_off.connect().await);
    let mut watch = watch_range(&channel, "a", "z", 0).await;
    assert!(watch.message().await.unwrap().unwrap().created);
    network.cut();
    for _round in 0..2 {
        let mut written = Vec::new();
        for key in ["c", "a", "b", "a", "last"] {
            written.push((put(&to_leader, key, key).await.unwrap(), key.to_owned()));
        }
        while cut_off.metric("etcd_debugging_mvcc_current_revision") < written[4].0.try_into().ok() {
            pause().await;
        }
        assert_eq!(events_until(&mut watch, |value| value == "last").await, written);
    }
    // R28: nor does it know when "from now on" is.
    let mut from_now = watch_range(&channel, "a", "z", 0).await;
    let (read, created) = tokio::join!(try_get(&channel, "a"), from_now.message());
    assert_eq!([read.unwrap_err().code(), created.unwrap_err().code()], [tonic::Code::Unavailable; 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_misses_the_leader_sends_renewals_elsewhere_before_they_time_out() {
    let cluster = Cluster::start();
    let (_leader, network) = start_behind_proxy_with(&cluster, "a", &[STEADY]).await;
    let mut cut_off = Member::start_with(&cluster, "b", &[STEADY]);
    cut_off.ready().await;
    network.cut();
    cut_off.program.log_line("the connection to another server has ended");
    cut_off.program.log_line("no connection to another server");
    let refused = Renewals::open(&cut_off.connect().await).await.renew(7).await.unwrap_err();
    assert_eq!(
        (refused.code(), refused.message()),
        (tonic::Code::Unavailable, "this server reaches no leader: ask another one")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_cannot_see_that_it_was_replaced_confirms_no_revision_to_others() {
    let cluster = Cluster::with_faults();
    let region = cluster.region_of_all();
    let [blind] = members_with(&cluster.second_entrance(), ["a"], &[STEADY]).await;
    let other = Member::start(&cluster, "b");
    other.ready().await;
    let question = ConfirmRequest { cluster_id: blind.status().await.header.unwrap().cluster_id };
    let mut peer = PeerClient::new(connect(&blind.peer).await);
    peer.confirm(question).await.unwrap();
    cluster.admin(&format!("/cut?region={region}"));
    while !other.leads().await {
        clients::long_pause().await;
    }
    let refused = peer.confirm(question).await.unwrap_err();
    assert!(refused.message().contains("has run out"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_cannot_see_that_it_was_replaced_ends_the_watches_that_ask_for_a_leader() {
    let cluster = Cluster::with_faults();
    let region = cluster.region_of_all();
    let [blind] = members_with(&cluster.second_entrance(), ["a"], &[STEADY]).await;
    let other = Member::start(&cluster, "b");
    other.ready().await;
    let mut client = WatchClient::new(blind.connect().await);
    let mut watch = client.watch(wanting_a_leader(tokio_stream::pending())).await.unwrap().into_inner();
    cluster.admin(&format!("/cut?region={region}"));
    // No write before that: it would find the region unavailable while the other one can still be asked, and give way.
    while !other.leads().await {
        clients::long_pause().await;
    }
    while put(&other.connect_again().await, "k", "1").await.is_err() {
        pause().await;
    }
    assert_eq!(watch.message().await.unwrap_err().message(), "etcdserver: no leader");
    assert_eq!(blind.metric("etcd_server_has_leader"), Some(0));
    // Nor does it tell clients that it is the only one.
    let mut client = ClusterClient::new(blind.connect().await);
    let listed = client.member_list(MemberListRequest { linearizable: true }).await;
    assert_eq!(listed.unwrap_err().code(), tonic::Code::Unavailable);
}

/// etcd's client asks for a leader with every lease that it keeps alive.
#[tokio::test(flavor = "multi_thread")]
async fn a_lease_is_kept_alive_through_a_server_that_reaches_the_leader_and_not_tikv() {
    let cluster = Cluster::with_faults();
    let region = cluster.region_of_all();
    let [leader] = members_with(&cluster, ["a"], &[PATIENT]).await;
    let blind = Member::start(&cluster.second_entrance(), "b");
    blind.ready().await;
    let channel = blind.connect().await;
    let watch = WatchClient::new(channel.clone()).watch(wanting_a_leader(tokio_stream::pending())).await;
    cluster.admin(&format!("/cut?region={region}"));
    assert_eq!(watch.unwrap().into_inner().message().await.unwrap_err().message(), "etcdserver: no leader");
    let grant = LeaseGrantRequest { ttl: 600, id: 7 };
    LeaseClient::new(leader.connect().await).lease_grant(grant).await.unwrap();
    let renewals = wanting_a_leader(tokio_stream::once(LeaseKeepAliveRequest { id: 7 }));
    let mut renewed = LeaseClient::new(channel).lease_keep_alive(renewals).await.unwrap().into_inner();
    assert_eq!(renewed.message().await.unwrap().unwrap().ttl, 600);
}

/// A renewal would wait there for longer than many a lease lasts.
#[tokio::test(flavor = "multi_thread")]
async fn no_lease_is_kept_alive_through_a_leader_that_cannot_see_that_it_was_replaced() {
    let cluster = Cluster::with_faults();
    let region = cluster.region_of_all();
    let [_blind] = members(&cluster.second_entrance(), ["a"]).await;
    let other = Member::start(&cluster, "b");
    other.ready().await;
    let channel = other.connect().await;
    LeaseClient::new(channel.clone()).lease_grant(LeaseGrantRequest { ttl: 600, id: 7 }).await.unwrap();
    let mut renewals = Renewals::open(&channel).await;
    assert_eq!(renewals.renew(7).await.unwrap().ttl, 600);
    cluster.admin(&format!("/cut?region={region}"));
    while put(&other.connect_again().await, "k", "1").await.is_err() {
        pause().await;
    }
    let renewed = renewals.renew(7).await.unwrap();
    let own_id = other.status().await.header.unwrap().member_id;
    assert_eq!((renewed.ttl, renewed.header.unwrap().member_id), (600, own_id));
}

#[tokio::test(flavor = "multi_thread")]
async fn who_does_not_reach_the_leases_leaves_the_lead_to_one_that_does() {
    let cluster = Cluster::with_faults();
    let region = cluster.region_of_leases();
    let [mut leader] = members_with(&cluster, ["a"], &[STEADY]).await;
    // By its name it is the first one to try.
    let cut_off = Member::start(&cluster.second_entrance(), "b");
    cut_off.ready().await;
    let other = Member::start_with(&cluster, "c", &[STEADY]);
    other.ready().await;
    let term = leader.status().await.raft_term;
    cluster.admin(&format!("/cut?region={region}"));
    leader.program.signal(Signal::TERM);
    leader.program.wait();
    while !other.leads().await {
        clients::long_pause().await;
    }
    assert_eq!(other.status().await.raft_term, term + 1, "nobody has led in between");
}

/// Nobody could take over, and nothing would be read until there is space.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_hears_from_too_few_stays_while_tikv_is_full() {
    let cluster = Cluster::with_faults();
    let [mut leader, others @ ..] = members(&cluster, ["a", "b", "c"]).await;
    put(&leader.connect().await, "k", "1").await.unwrap();
    let mut client = ClusterClient::new(leader.connect().await);
    while client.member_list(MemberListRequest::default()).await.unwrap().into_inner().members.len() < 3 {
        pause().await;
    }
    cluster.admin("/inject?method=KvPrewrite&kind=diskfull&count=1000000");
    leader.program.log_line("TiKV is full");
    others.iter().for_each(|other| other.program.signal(Signal::STOP));
    let said = leader.program.log_line("fewer than half of the members");
    assert!(said.contains("goes on leading"), "{said}");
    others.iter().for_each(|other| other.program.signal(Signal::CONT));
    for member in others.iter().chain([&leader]) {
        member.ready().await;
        assert_eq!(get(&member.connect().await, "k").await.as_deref(), Some("1"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_was_started_again_and_cannot_take_over_is_not_taken_for_one() {
    let cluster = Cluster::with_faults();
    let [mut leader, other] = members(&cluster, ["a", "b"]).await;
    let channel = other.connect().await;
    cluster.admin("/inject?method=KvPrewrite&kind=diskfull&count=1000000");
    leader.program.signal(Signal::KILL);
    leader.program.wait();
    leader.start_again();
    // It may be about to lead.
    while other.metric("etcd_server_has_leader") != Some(1) {
        pause().await;
    }
    let watch = WatchClient::new(channel.clone()).watch(wanting_a_leader(tokio_stream::pending())).await;
    assert_eq!(watch.unwrap().into_inner().message().await.unwrap_err().message(), "etcdserver: no leader");
    assert_eq!(other.metric("etcd_server_has_leader"), Some(0));
    let grant = wanting_a_leader(LeaseGrantRequest { ttl: 600, id: 7 });
    let granted = LeaseClient::new(channel).lease_grant(grant).await;
    assert_eq!(granted.unwrap_err().message(), "etcdserver: no leader");
    cluster.admin("/clear");
    while other.metric("etcd_server_has_leader") != Some(1) {
        pause().await;
    }
}

/// Asks for the members with a method of 64,000 bytes that Huffman's code makes twice as long, and waits for the answer. By hand, as
/// a library would send it in that code.
async fn call_with_a_long_method(address: &str) {
    const HEADERS: u8 = 1;
    let frame = |kind: u8, flags: u8, payload: &[u8]| {
        [&payload.len().to_be_bytes()[5..], &[kind, flags, 0, 0, 0, 1], payload].concat()
    };
    let others = b"\x86\x01\x01x\x04\x20/etcdserverpb.Cluster/MemberList\x0f\x10\x10application/grpc";
    let headers = [&b"\x02\x7f\x81\xf3\x03"[..], &[b'`'; 64_000], others].concat();
    let mut sent = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0".to_vec();
    for (piece, (kind, flags)) in headers.chunks(1 << 14).zip([(HEADERS, 0), (9, 0), (9, 0), (9, 4)]) {
        sent.extend(frame(kind, flags, piece));
    }
    sent.extend(frame(0, 1, &[0; 5]));
    let (mut connection, mut head) = (TcpStream::connect(address).await.unwrap(), [0; 9]);
    connection.write_all(&sent).await.unwrap();
    while head[3] != HEADERS {
        connection.read_exact(&mut vec![0; head[2].into()]).await.unwrap();
        connection.read_exact(&mut head).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_with_a_long_method_does_not_cut_its_server_off() {
    let cluster = Cluster::start();
    let [_leader, other] = members_with(&cluster, ["a", "b"], &[PATIENT]).await;
    call_with_a_long_method(&other.address).await;
    let outcome = |outcome| other.metric(&format!("orlop_forwarded_calls_total{{outcome=\"{outcome}\"}}"));
    assert_eq!(
        ["answered", "undetermined"].map(outcome),
        [Some(1), Some(0)],
        "the connection was there to the end"
    );
}
