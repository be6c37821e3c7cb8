//! Clients that take more than their share, while another goes on.

use std::time::Duration;

use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCancelRequest, WatchCreateRequest, WatchRequest};
use server::{ClientLimits, Config};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_stream::StreamExt;
use tonic::Code;
use tonic::transport::Channel;

use crate::harness::{PATIENCE, TestServer, all, eventually, put_of, refused};

/// In which the server looks at its connections.
pub const LOOK_INTERVAL: Duration = Duration::from_secs(15);

pub fn limited(change: impl FnOnce(&mut ClientLimits)) -> Config {
    let mut config = Config::default();
    change(&mut config.client_limits);
    config
}

async fn counted(server: &TestServer, name: &str) -> u64 {
    let (_, metrics) = server.get("/metrics").await;
    let line = metrics.lines().find_map(|line| line.strip_prefix(name)).unwrap();
    line.trim().parse().unwrap()
}

async fn cut(server: &TestServer) -> u64 {
    counted(server, "orlop_client_connections_cut_total").await
}

#[tokio::test]
async fn who_takes_nothing_of_an_answer_for_a_minute_is_cut_off() {
    let server = TestServer::start().await;
    for n in 0..8 {
        server.put(&format!("k{n}"), &"v".repeat(1_000_000)).await;
    }
    let url = format!("http://{}", server.address);
    let channel = Channel::from_shared(url).unwrap().connect().await.unwrap();
    let mut slow = proto::etcdserverpb::kv_client::KvClient::new(channel)
        .max_decoding_message_size(usize::MAX)
        .range_stream(all())
        .await
        .unwrap()
        .into_inner();
    assert!(slow.next().await.unwrap().is_ok(), "it has begun, and reads no further");
    // An idle watch waits for the server, not the server for it.
    let (requests, stream) = tokio::sync::mpsc::channel(1);
    let create = WatchCreateRequest { key: "a".into(), ..WatchCreateRequest::default() };
    let create = RequestUnion::CreateRequest(create);
    requests.send(WatchRequest { request_union: Some(create) }).await.unwrap();
    let mut idle =
        server.watch().watch(tokio_stream::wrappers::ReceiverStream::new(stream)).await.unwrap().into_inner();
    assert!(idle.next().await.unwrap().unwrap().created);

    server.clock.advance(LOOK_INTERVAL * 3);
    assert_eq!(cut(&server).await, 0);
    eventually(async || {
        server.clock.advance(LOOK_INTERVAL);
        (cut(&server).await == 1).then_some(())
    })
    .await;
    let error = loop {
        match slow.next().await.unwrap() {
            Ok(_) => {}
            Err(error) => break error,
        }
    };
    assert!([Code::Unknown, Code::Unavailable, Code::Internal].contains(&error.code()), "{error}");
    server.put("a", "others go on").await;
    assert_eq!(idle.next().await.unwrap().unwrap().events.len(), 1);
    drop((requests, idle));
    server.stop().await;
}

#[tokio::test]
async fn connections_beyond_the_limit_are_closed_at_once() {
    // One is the test's own.
    let server = TestServer::start_with(limited(|limits| limits.connections_per_client_max = 3)).await;
    let connect = async || {
        let mut stream = TcpStream::connect(server.address).await.unwrap();
        let asked = stream.write_all(b"GET /livez HTTP/1.1\r\nhost: x\r\n\r\n").await;
        let mut answer = [0; 15];
        asked.ok()?;
        (stream.read_exact(&mut answer).await.is_ok() && &answer == b"HTTP/1.1 200 OK").then_some(stream)
    };
    let held = [connect().await.unwrap(), connect().await.unwrap()];
    for _ in 0..10 {
        assert!(connect().await.is_none());
    }
    server.put("a", "others go on").await;
    drop(held);
    eventually(connect).await;
    let refused = eventually(async || Some(counted(&server, "orlop_client_connections_refused_total").await));
    assert!(refused.await >= 10);
    server.stop().await;
}

#[tokio::test]
async fn whoever_reaches_the_metrics_keeps_neither_clients_nor_probes_out() {
    let config = limited(|limits| (limits.connections_max, limits.connections_per_client_max) = (3, 3));
    let server = TestServer::start_with(config).await;
    let mut held = Vec::new();
    for _ in 0..200 {
        held.push(TcpStream::connect(server.observation).await.unwrap());
    }
    assert_eq!(server.observe("GET", "/livez").await.0, "HTTP/1.1 200 OK");
    // Connections are accepted in their order: all of these count now.
    let url = format!("http://{}", server.address);
    let channel = Channel::from_shared(url).unwrap().connect().await.unwrap();
    proto::etcdserverpb::kv_client::KvClient::new(channel).put(put_of("a", "1")).await.unwrap();
    server.stop().await;
}

#[tokio::test]
async fn calls_beyond_the_limit_are_refused_and_have_not_happened() {
    let server = TestServer::start_with(limited(|limits| limits.calls_per_client_max = 2)).await;
    let mut held = Vec::new();
    for _ in 0..2 {
        let (sender, requests) = tokio::sync::mpsc::channel::<WatchRequest>(1);
        let requests = tokio_stream::wrappers::ReceiverStream::new(requests);
        held.push((sender, server.watch().watch(requests).await.unwrap().into_inner()));
    }
    let expected = (Code::ResourceExhausted, "etcdserver: too many requests".to_owned());
    assert_eq!(refused(server.try_put(put_of("a", "1")).await), expected);
    held.pop();
    eventually(async || server.try_put(put_of("a", "2")).await.ok()).await;
    assert_eq!(server.pairs(all()).await, [("a".to_owned(), "2".to_owned())]);
    assert!(counted(&server, "orlop_client_calls_refused_total").await >= 1);
    drop(held);
    server.stop().await;
}

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;

/// A frame of HTTP/2: a client's library would stop sending as soon as it hears of a refusal, which takes time on a network.
fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Reads on until so many frames of a kind have come.
async fn frames(from: &mut TcpStream, kind: u8, mut count: usize) {
    while count > 0 {
        let mut head = [0; 9];
        from.read_exact(&mut head).await.unwrap();
        let mut payload = vec![0; usize::from(head[1]) << 8 | usize::from(head[2])];
        from.read_exact(&mut payload).await.unwrap();
        assert_ne!(head[3], GOAWAY, "{}", payload.escape_ascii());
        count -= usize::from(head[3] == kind);
    }
}

/// A connection on which so many large puts have begun, as the streams 1, 3, 5 and so on.
async fn begin_puts(server: &TestServer, count: usize) -> TcpStream {
    // POST, http, and then path and content type as they are.
    let put = b"\x83\x86\x04\x14/etcdserverpb.KV/Put\x0f\x10\x10application/grpc";
    let mut client = TcpStream::connect(server.address).await.unwrap();
    let greeting = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(), frame(SETTINGS, 0, 0, &[])];
    client.write_all(&greeting.concat()).await.unwrap();
    frames(&mut client, WINDOW_UPDATE, 1).await;
    let mut said = Vec::new();
    for stream in (1..).step_by(2).take(count) {
        said.extend(frame(HEADERS, 4, stream, put));
        said.extend(frame(DATA, 0, stream, &[&[0, 0, 0x15, 0, 0][..], &[0; 300]].concat()));
    }
    client.write_all(&said).await.unwrap();
    client
}

#[tokio::test]
async fn only_so_many_refusals_wait_for_the_end_of_their_calls_and_not_for_long() {
    const WAIT: usize = 4096;
    let server = TestServer::start_with(limited(|limits| limits.calls_per_client_max = 1)).await;
    let mut client = begin_puts(&server, 1 + WAIT + 10).await;
    tokio::time::timeout(PATIENCE, frames(&mut client, HEADERS, 10)).await.unwrap();
    let time_passes = eventually(async || {
        server.clock.advance(Duration::from_millis(100));
        None::<()>
    });
    tokio::select! {
        () = frames(&mut client, HEADERS, WAIT) => {}
        () = time_passes => {}
    }
    drop(client);
    server.stop().await;
}

#[tokio::test]
async fn large_calls_that_are_refused_while_they_arrive_do_not_end_their_connection() {
    const CALLS: usize = 200;
    let for_want_of_bytes = limited(|limits| limits.bytes_per_client_max = 1 << 20);
    for config in [for_want_of_bytes, limited(|limits| limits.calls_per_client_max = 1)] {
        let server = TestServer::start_with(config).await;
        let mut client = begin_puts(&server, CALLS).await;
        for piece in 1..=10 {
            // Meanwhile the server has its turn on this thread.
            server.get("/livez").await;
            let data = |stream| frame(DATA, u8::from(piece == 10), stream, &[0; 300]);
            let of_all: Vec<_> = (1..).step_by(2).take(CALLS).flat_map(data).collect();
            client.write_all(&of_all).await.unwrap();
        }
        tokio::time::timeout(PATIENCE, frames(&mut client, HEADERS, CALLS)).await.unwrap();
        client.write_all(&frame(PING, 0, 0, &[0; 8])).await.unwrap();
        frames(&mut client, PING, 1).await;
        drop(client);
        server.stop().await;
    }
}

#[tokio::test]
async fn who_does_not_take_its_answers_gets_no_further_ones() {
    let server = TestServer::start_with(limited(|limits| limits.bytes_per_client_max = 10 << 20)).await;
    for n in 0..4 {
        server.put(&format!("k{n}"), &"v".repeat(1_000_000)).await;
    }
    let url = format!("http://{}", server.address);
    let channel = Channel::from_shared(url).unwrap().connect().await.unwrap();
    let (mut held, mut error) = (Vec::new(), None);
    while error.is_none() {
        // Answered with all keys, of which the client takes what fits into its window, and no more.
        let mut call = tonic::client::Grpc::new(channel.clone());
        call.ready().await.unwrap();
        let codec = tonic_prost::ProstCodec::<_, proto::etcdserverpb::RangeResponse>::default();
        let path = tonic::codegen::http::uri::PathAndQuery::from_static("/etcdserverpb.KV/Range");
        match call.server_streaming(tonic::Request::new(all()), path, codec).await {
            Ok(answer) => held.push(answer),
            Err(status) => error = Some(status),
        }
    }
    assert_eq!(error.unwrap().message(), "etcdserver: too many requests");
    assert!((2..=5).contains(&held.len()), "{} answers of 4 MB within 10 MiB", held.len());
    drop(held);
    eventually(async || server.try_put(put_of("a", "1")).await.ok()).await;
    server.stop().await;
}

#[tokio::test]
async fn what_is_watched_counts_until_the_watcher_ends() {
    let server = TestServer::start_with(limited(|limits| limits.bytes_per_client_max = 1 << 20)).await;
    let (requests, stream) = tokio::sync::mpsc::channel(1);
    let mut responses =
        server.watch().watch(tokio_stream::wrappers::ReceiverStream::new(stream)).await.unwrap().into_inner();
    let mut ask = async |request| {
        requests.send(WatchRequest { request_union: Some(request) }).await.unwrap();
        responses.next().await.unwrap().unwrap()
    };
    let create = |n: usize| {
        let key = format!("{n}{}", "k".repeat(100_000)).into();
        RequestUnion::CreateRequest(WatchCreateRequest { key, ..WatchCreateRequest::default() })
    };
    let mut created = 0;
    let refused = loop {
        let response = ask(create(created)).await;
        if response.canceled || created == 20 {
            break response;
        }
        created += 1;
    };
    assert!((8..=10).contains(&created), "{created} watchers of 100 kB within 1 MiB");
    assert_eq!(refused.cancel_reason, "etcdserver: too many requests");
    let cancel = RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 0 });
    assert!(ask(cancel).await.canceled);
    assert!(!ask(create(0)).await.canceled, "there is room again");
    drop((requests, responses));
    server.stop().await;
}

#[tokio::test]
async fn the_headers_of_a_call_count_until_it_ends() {
    let server = TestServer::start_with(limited(|limits| limits.bytes_per_client_max = 1 << 20)).await;
    let watch = async || {
        // The call ends with the sender.
        let (sender, requests) = tokio::sync::mpsc::channel::<WatchRequest>(1);
        let mut request = tonic::Request::new(tokio_stream::wrappers::ReceiverStream::new(requests));
        request.metadata_mut().insert("x", "y".repeat(60_000).parse().unwrap());
        server.watch().watch(request).await.map(|stream| (sender, stream))
    };
    let mut held = Vec::new();
    let error = loop {
        match watch().await {
            Err(status) => break Some(status),
            Ok(_) if held.len() == 20 => break None,
            Ok(stream) => held.push(stream),
        }
    };
    assert_eq!(error.unwrap().message(), "etcdserver: too many requests");
    drop(held);
    eventually(async || watch().await.ok()).await;
    server.stop().await;
}
