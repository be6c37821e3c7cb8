//! Servers that are sent less than is written (ADR 0047).

use proto::etcdserverpb::watch_client::WatchClient;
use proto::operator::ListRequest;
use proto::operator::partitions_client::PartitionsClient;
use proto::peer::peer_client::PeerClient;
use proto::peer::{AdmitRequest, FollowRequest};
use tonic::transport::Endpoint;

use crate::clients::{get, http, long_pause, pause, put, wanting_a_leader};
use crate::cluster::Cluster;
use crate::members::{Member, PATIENT, members_with};
use crate::proxy::start_behind_proxy_with;

/// Two partitions, with the keys `a` and `b`.
const FLAGS: [&str; 2] = ["--initial-partition-splits=b", PATIENT];

/// A key of the leader, which is called `a`, and one of the other server, once that owns a partition.
async fn keys_of_both(leader: &Member) -> [&'static str; 2] {
    let mut client = PartitionsClient::new(leader.connect().await);
    loop {
        let partitions = client.list(ListRequest::default()).await.unwrap().into_inner().partitions;
        match [0, 1].map(|place| partitions[place].owner.as_str()) {
            ["a", "b"] => return ["a", "b"],
            ["b", "a"] => return ["b", "a"],
            _ => long_pause().await,
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_batches_of_leader_and_owner_wait_when_most_followers_are_behind() {
    let cluster = Cluster::start();
    let [leader, owner] = members_with(&cluster, ["a", "b"], &FLAGS).await;
    let keys = keys_of_both(&leader).await;
    let cluster_id = leader.status().await.header.unwrap().cluster_id;
    let narrow = Endpoint::from_shared(format!("http://{}", leader.peer))
        .unwrap()
        .initial_stream_window_size(64 << 10);
    let mut peer = PeerClient::new(narrow.connect().await.unwrap());
    let mut followers = Vec::new();
    for _ in 0..3 {
        followers.push(
            peer.follow(FollowRequest { cluster_id, ..FollowRequest::default() }).await.unwrap().into_inner(),
        );
    }
    let (channel, value) = (leader.connect().await, "v".repeat(600_000));
    // They take one batch of two, however fast the machine is.
    let writes = async {
        loop {
            let (one, other) = tokio::join!(put(&channel, keys[0], &value), put(&channel, keys[1], &value));
            one.and(other).unwrap();
            for follower in &mut followers {
                follower.message().await.unwrap();
                pause().await;
            }
        }
    };
    let waits = async {
        leader.until("orlop_leader_write_limit_bytes_per_second", |limit| limit > 0).await;
        // With one partition each, they wait for no turn.
        for member in [&leader, &owner] {
            member.until("orlop_batches_waiting", |batches| batches == 1).await;
        }
    };
    tokio::select! {
        () = writes => {}
        () = waits => {}
    }
    drop(followers);
    // More than is admitted while the limit lasts.
    for bytes in [u32::MAX; 4] {
        peer.admit(AdmitRequest { cluster_id, kind: 3, bytes }).await.unwrap();
    }
    assert_eq!(leader.metric("orlop_leader_write_limit_bytes_per_second"), Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_with_a_slow_link_gives_up_its_partitions_and_watchers_until_it_has_caught_up() {
    let cluster = Cluster::start();
    let (leader, network) = start_behind_proxy_with(&cluster, "a", &FLAGS).await;
    let slow = Member::start_with(&cluster, "b", &FLAGS);
    slow.ready().await;
    let [key, _] = keys_of_both(&leader).await;
    let (to_leader, channel) = (leader.connect().await, slow.connect().await);
    let watch =
        async || WatchClient::new(channel.clone()).watch(wanting_a_leader(tokio_stream::pending())).await;
    let mut watcher = watch().await.unwrap().into_inner();

    network.set_slow(true);
    // Of two minutes and a half.
    for _ in 0..30 {
        put(&to_leader, key, &"v".repeat(1_000_000)).await.unwrap();
    }
    put(&to_leader, key, "last").await.unwrap();
    assert_eq!(watcher.message().await.unwrap_err().message(), "etcdserver: no leader");
    assert!(slow.metric("orlop_replica_lag_seconds") > Some(10));
    assert!(http(&slow.address, "/readyz").1.contains("s behind it"));
    assert_eq!(slow.metric("orlop_partitions_owned"), Some(0));
    assert_eq!(leader.metric("orlop_leader_write_limit_bytes_per_second"), Some(0));

    network.set_slow(false);
    slow.until("etcd_server_has_leader", |has| has == 1).await;
    slow.until("orlop_partitions_owned", |owned| owned == 1).await;
    watch().await.unwrap();
    assert_eq!(get(&channel, key).await.unwrap(), "last");
}
