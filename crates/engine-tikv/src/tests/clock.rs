//! The clock that all processes share.

use std::assert_matches;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use engine::{Engine, ReadError};
use futures_util::FutureExt;
use socket2::{Domain, Socket, Type};

use super::cluster::Cluster;
use crate::Config;

#[tokio::test(flavor = "multi_thread")]
async fn all_engines_on_a_cluster_go_by_one_clock_that_never_goes_back() {
    let cluster = Cluster::start();
    let engines = [cluster.connect().await, cluster.connect().await];
    let mut last = Duration::ZERO;
    for round in 0..100 {
        let now = engines[round % 2].time().await.unwrap();
        assert!(now >= last, "{now:?} after {last:?}");
        last = now;
    }
    engines[0].close().await;
    assert_matches!(engines[0].time().await, Err(ReadError::Closed(_)));
}

#[tokio::test(flavor = "multi_thread")]
async fn it_is_pds_clock_and_not_the_machines() {
    let Some(cluster) = Cluster::with_own_clock() else { return };
    let engine = cluster.connect().await;
    let before = engine.time().await.unwrap();
    cluster.admin("/advance?ms=3600000").await;
    let after = engine.time().await.unwrap();
    assert!(after - before >= Duration::from_secs(3_600), "{:?}", after - before);
}

/// Nothing refuses a connection there, as a process that is gone does.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_of_pd_whose_machine_is_off_keeps_nobody_from_connecting() {
    let cluster = Cluster::with_faults();
    // Linux drops what comes when as many wait as may.
    let off = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    off.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
    off.listen(0).unwrap();
    let address = off.local_addr().unwrap().as_socket().unwrap();
    let connect = || TcpStream::connect_timeout(&address, Duration::from_millis(500)).ok();
    let _waiting: Vec<_> = std::iter::from_fn(connect).collect();
    connects_beside(&cluster, address).await;
}

/// The kernel takes connections for it.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_of_pd_that_hangs_keeps_nobody_from_connecting() {
    let cluster = Cluster::with_faults();
    let hangs = TcpListener::bind("127.0.0.1:0").unwrap();
    connects_beside(&cluster, hangs.local_addr().unwrap()).await;
}

async fn connects_beside(cluster: &Cluster, member: SocketAddr) {
    cluster.admin(&format!("/member?url=http://{member}")).await;
    let config = cluster.config();
    let pd_endpoints = [vec![member.to_string()], config.pd_endpoints.clone()].concat();
    let connecting = cluster.connect_with(Config { pd_endpoints, ..config });
    let engine = tokio::time::timeout(Duration::from_secs(60), connecting).await.unwrap();
    engine.time().await.unwrap();
}

/// As when PD's leader dies without a word: its connections have no end.
#[tokio::test(flavor = "multi_thread")]
async fn a_connection_that_fell_silent_is_made_anew() {
    let cluster = Cluster::with_faults();
    let engine = cluster.connect().await;
    engine.time().await.unwrap();
    cluster.admin("/silence").await;
    engine.time().await.unwrap();
}

/// While PD elects a leader it may take longer than a call waits.
#[tokio::test(flavor = "multi_thread")]
async fn connecting_anew_goes_on_when_nobody_waits_for_it() {
    let cluster = Cluster::start();
    let engine = cluster.connect().await;
    let shared = engine.shared();
    let begun = shared.config.clock.now();
    let waiting = shared.client.renew(&shared.config, begun).now_or_never();
    assert!(waiting.is_none(), "it was begun, and given up at once");
    let connected = async {
        while shared.client.made_at() < begun {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), connected).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_ping_is_answered_by_pd() {
    let cluster = Cluster::with_faults();
    let engine = cluster.connect().await;
    engine.ping().await.unwrap();
    cluster.admin("/inject?method=IsBootstrapped&kind=refuse&count=2").await;
    assert_matches!(engine.ping().await, Err(ReadError::Unavailable(_)));
    engine.ping().await.unwrap();
}
