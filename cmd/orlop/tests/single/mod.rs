//! One server on a directory, and what lies in it.

#![allow(clippy::unwrap_used, reason = "a test whose equipment breaks has failed")]
#![allow(dead_code, reason = "each test program uses its part of it")]

use std::path::Path;

use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::{LeaseGrantRequest, PutRequest, RangeRequest, RangeResponse};
use rustix::process::Signal;
use tonic::transport::Channel;

use crate::clients::{connect, put, together};
use crate::program::{Program, output, succeeded};

/// Has a server listen where the system wants it.
pub const FREE_PORT: &str = "--listen-client-urls=http://127.0.0.1:0";

/// Starts a server on this directory: with its address, and a connection to it.
pub async fn start(dir: &Path) -> (Program, String, Channel) {
    let mut server = Program::start(&[FREE_PORT, &format!("--data-dir={}", dir.display())]);
    let address = server.address();
    let channel = connect(&address).await;
    (server, address, channel)
}

/// Ends it as it should end.
pub fn stop(server: Program) {
    server.signal(Signal::TERM);
    let (code, log) = server.end();
    assert_eq!(code, Some(0), "{log}");
}

/// 40 keys of 100,000 bytes, and one on the lease 7; revision 42.
pub async fn fill(channel: &Channel) {
    let grant = LeaseGrantRequest { ttl: 3600, id: 7 };
    LeaseClient::new(channel.clone()).lease_grant(grant).await.unwrap();
    let write = async |number| {
        put(channel, &format!("/registry/{number:03}"), &"x".repeat(100_000)).await.unwrap();
    };
    together((0..40).map(write)).await;
    let leased =
        PutRequest { key: "/registry/leased".into(), value: "y".into(), lease: 7, ..PutRequest::default() };
    KvClient::new(channel.clone()).put(leased).await.unwrap();
}

/// Every key with its value.
pub async fn all(channel: &Channel) -> RangeResponse {
    let everything =
        RangeRequest { key: [0].to_vec().into(), range_end: [0].to_vec().into(), ..RangeRequest::default() };
    let mut kv = KvClient::new(channel.clone()).max_decoding_message_size(1 << 30);
    kv.range(everything).await.unwrap().into_inner()
}

/// The keys before which the store of this server is split.
pub fn splits(address: &str) -> Vec<String> {
    let listed = succeeded(&output(&["partition", "list", "-o", "json", "--endpoints", address], &[]));
    let listed: serde_json::Value = serde_json::from_str(&listed).unwrap();
    let partitions = listed["partitions"].as_array().unwrap().iter().skip(1);
    partitions.map(|partition| partition["start"].as_str().unwrap().to_owned()).collect()
}
