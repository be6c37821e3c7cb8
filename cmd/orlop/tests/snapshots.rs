//! Snapshots through a server that does not lead. What is in them is compared with etcd in `tests/etcd/migrate`.
//! `cargo xtask test --only unit` runs this.

#![cfg(feature = "cluster-tests")]
#![allow(clippy::unwrap_used, clippy::panic, reason = "a test fails by panicking")]

mod clients;
mod cluster;
mod members;
mod program;

use clients::{get, pause, put};
use cluster::Cluster;
use members::{Member, PATIENT, STEADY, members_with};
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use rustix::process::Signal;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Code, Request, Status, Streaming};
use tonic_prost::ProstCodec;

const SNAPSHOTS_BEGUN: &str = r#"grpc_server_started_total{grpc_type="server_stream",grpc_service="etcdserverpb.Maintenance",grpc_method="Snapshot"}"#;

/// More than the windows of both connections and all buffers take: a snapshot that nobody reads does not end.
const STORE_MIB: usize = 20;

/// A leader and one that follows, with a store of [`STORE_MIB`].
async fn filled(cluster: &Cluster) -> [Member; 2] {
    let members = members_with(cluster, ["a", "b"], &[PATIENT]).await;
    let (channel, value) = (members[0].connect().await, "v".repeat(1 << 20));
    for number in 0..STORE_MIB {
        put(&channel, &format!("large/{number}"), &value).await.unwrap();
    }
    members
}

async fn begin(member: &Member) -> Result<Streaming<SnapshotResponse>, Status> {
    Ok(MaintenanceClient::new(member.connect().await).snapshot(SnapshotRequest {}).await?.into_inner())
}

/// Reads a snapshot to its end; its MiB.
async fn take(mut snapshot: Streaming<SnapshotResponse>) -> Result<usize, Status> {
    let mut bytes = 0;
    while let Some(piece) = snapshot.message().await? {
        bytes += piece.blob.len();
    }
    Ok(bytes >> 20)
}

#[tokio::test(flavor = "multi_thread")]
async fn one_that_nobody_reads_holds_up_nothing_but_the_next_through_the_same_server() {
    let cluster = Cluster::start();
    let [leader, follower] = filled(&cluster).await;
    let unread = begin(&follower).await.unwrap();
    assert_eq!(take(begin(&leader).await.unwrap()).await.unwrap(), STORE_MIB);

    let channel = follower.connect().await;
    put(&channel, "beside", "it").await.unwrap();
    assert_eq!(get(&channel, "beside").await.as_deref(), Some("it"));
    let refused = begin(&follower).await.unwrap_err();
    assert_eq!(refused.code(), Code::ResourceExhausted);
    assert!(refused.message().contains("passes on a snapshot already"), "{refused}");

    assert_eq!(take(unread).await.unwrap(), STORE_MIB);
    begin(&follower).await.expect("the one before it has ended");
}

#[tokio::test(flavor = "multi_thread")]
async fn one_that_is_given_up_makes_room_for_the_next() {
    let cluster = Cluster::start();
    let [_leader, follower] = filled(&cluster).await;
    // More than the leader has under way at a time, and than would fill the connection to it.
    for _ in 0..5 {
        while let Err(refused) = begin(&follower).await {
            assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
            pause().await;
        }
    }
    put(&follower.connect().await, "after", "them").await.unwrap();
}

/// Nobody has looked at the permissions of such a client yet.
#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_never_ends_keeps_nobody_from_one() {
    let cluster = Cluster::start();
    let [_leader, follower] = members_with(&cluster, ["a", "b"], &[PATIENT]).await;
    let mut client = Grpc::new(follower.connect().await);
    client.ready().await.unwrap();
    let endless = client.streaming(
        Request::new(tokio_stream::pending()),
        PathAndQuery::from_static("/etcdserverpb.Maintenance/Snapshot"),
        ProstCodec::<SnapshotRequest, SnapshotResponse>::default(),
    );
    let another = async {
        while follower.metric(SNAPSHOTS_BEGUN) != Some(1) {
            pause().await;
        }
        take(begin(&follower).await.unwrap()).await.unwrap();
    };
    tokio::select! {
        answer = endless => panic!("{answer:?}"),
        () = another => {}
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_whose_leader_dies_ends_with_an_error() {
    let cluster = Cluster::start();
    let [leader, follower] = filled(&cluster).await;
    let snapshot = begin(&follower).await.unwrap();
    leader.program.signal(Signal::KILL);
    let broken = take(snapshot).await.unwrap_err();
    assert_eq!((broken.code(), broken.message()), (Code::Unavailable, "etcdserver: leader changed"));
}

#[tokio::test(flavor = "multi_thread")]
async fn one_whose_leader_dies_before_it_has_begun_comes_from_the_next() {
    let cluster = Cluster::start();
    let [leader, follower] = members_with(&cluster, ["a", "b"], &[STEADY]).await;
    get(&follower.connect().await, "by the leader").await;
    leader.program.signal(Signal::STOP);
    let (snapshot, ()) = tokio::join!(begin(&follower), async {
        while follower.metric(SNAPSHOTS_BEGUN) != Some(1) {
            pause().await;
        }
        leader.program.signal(Signal::KILL);
    });
    take(snapshot.unwrap()).await.unwrap();
}
