//! Clients that ask, and have no room for the answers: HTTP/2 lets them say so.

use std::assert_matches;
use std::net::SocketAddr;
use std::time::Duration;

use prost::Message;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest, TxnRequest,
    WatchCreateRequest, WatchProgressRequest, WatchRequest,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::clients::{LOOK_INTERVAL, limited};
use crate::harness::{PATIENCE, TestServer, all, eventually, op, put_of, range_of};

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
/// Answers of 1 MiB that are made for one client before it has taken any.
const LARGE_AT_A_TIME: usize = 64;

/// A connection that takes so many bytes of each answer, and no more.
struct Narrow {
    stream: TcpStream,
    next: u32,
}

impl Narrow {
    async fn connect(address: SocketAddr, window: u32) -> Narrow {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.set_nodelay(true).unwrap();
        stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
        let mut narrow = Narrow { stream, next: 1 };
        let initial_window_size = [&[0, 4], window.to_be_bytes().as_slice()].concat();
        narrow.send(SETTINGS, 0, 0, &initial_window_size).await;
        narrow
    }

    async fn send(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let [_, length @ ..] = u32::try_from(payload.len()).unwrap().to_be_bytes();
        let frame = [&length, [kind, flags].as_slice(), &stream.to_be_bytes(), payload].concat();
        self.stream.write_all(&frame).await.unwrap();
    }

    /// Sends a request.
    async fn ask(&mut self, method: &str, path: &str, message: Option<&[u8]>) {
        let stream = self.begin(method, path, message.is_some()).await;
        if let Some(message) = message {
            self.send(DATA, END_STREAM, stream, message).await;
        }
    }

    /// Sends the headers of a request. Returns its stream.
    async fn begin(&mut self, method: &str, path: &str, has_message: bool) -> u32 {
        let mut fields = Vec::new();
        for (name, value) in [
            (":method", method),
            (":scheme", "http"),
            (":path", path),
            (":authority", "x"),
            ("content-type", if has_message { "application/grpc" } else { "text/plain" }),
        ] {
            // As it stands, and not to be remembered.
            fields.push(0);
            for text in [name, value] {
                fields.push(u8::try_from(text.len()).unwrap());
                fields.extend_from_slice(text.as_bytes());
            }
        }
        let stream = self.next;
        self.next += 2;
        let end = if has_message { 0 } else { END_STREAM };
        self.send(HEADERS, END_HEADERS | end, stream, &fields).await;
        stream
    }

    /// Waits until the next answer begins, and says whether there is more of it: there is nothing else of a refusal.
    async fn answered(&mut self) -> bool {
        loop {
            let (kind, flags, _) = self.frame().await;
            if kind == HEADERS {
                return flags & END_STREAM == 0;
            }
        }
    }

    /// The next frame's kind, its flags and its length.
    async fn frame(&mut self) -> (u8, u8, usize) {
        let reading = async {
            let mut head = [0; 9];
            self.stream.read_exact(&mut head).await.unwrap();
            let [a, b, c, kind, flags, ..] = head;
            let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
            self.stream.read_exact(&mut payload).await.unwrap();
            (kind, flags, payload.len())
        };
        tokio::time::timeout(PATIENCE, reading).await.expect("the server has something to say")
    }

    /// Kind and length of the frames that come before the answer to a ping.
    async fn frames_so_far(&mut self) -> Vec<(u8, usize)> {
        self.send(PING, 0, 0, &[0; 8]).await;
        let mut frames = Vec::new();
        loop {
            match self.frame().await {
                (PING, ACK, _) => return frames,
                (kind, _, bytes) => frames.push((kind, bytes)),
            }
        }
    }

    /// Takes so many bytes more of each answer.
    async fn widen(&mut self, bytes: u32) {
        for stream in std::iter::once(0).chain((1..self.next).step_by(2)) {
            self.send(WINDOW_UPDATE, 0, stream, &bytes.to_be_bytes()).await;
        }
    }

    /// Reads until the server closes the connection.
    async fn ended(mut self) {
        let _ = tokio::io::copy(&mut self.stream, &mut tokio::io::sink()).await;
    }
}

/// A message as gRPC sends it.
fn message_of(message: &impl Message) -> Vec<u8> {
    let message = message.encode_to_vec();
    [&[0, 0, 0, 0, u8::try_from(message.len()).unwrap()], message.as_slice()].concat()
}

#[tokio::test]
async fn pages_that_a_client_does_not_take_are_bounded_and_then_it_is_cut_off() {
    for (window, is_observed) in [(0, false), (0, true), (1, false), (1, true)] {
        let server = TestServer::start_with(limited(|limits| limits.calls_per_client_max = 3)).await;
        let address = if is_observed { server.observation } else { server.address };
        let mut narrow = Narrow::connect(address, window).await;
        let mut answered = 0;
        for _ in 0..30 {
            narrow.ask("GET", "/metrics", None).await;
            answered += usize::from(narrow.answered().await);
        }
        assert_eq!(answered, 3, "with a window of {window}");
        let get = async |target| TestServer::http_at(address, "GET", target, "").await.0;
        assert_eq!(get("/metrics").await, "HTTP/1.1 429 Too Many Requests");
        assert_eq!(get("/livez").await, "HTTP/1.1 200 OK", "who asks for that is answered");
        let written = server.try_put(put_of("k", "")).await;
        assert_eq!(written.is_ok(), is_observed, "who needs no certificate takes nothing from who does");
        let ended = tokio::spawn(narrow.ended());
        eventually(async || {
            server.clock.advance(LOOK_INTERVAL);
            ended.is_finished().then_some(())
        })
        .await;
        eventually(async || (get("/metrics").await == "HTTP/1.1 200 OK").then_some(())).await;
        server.stop().await;
    }
}

/// kubelet asks from an address that every process of its machine has.
#[tokio::test]
async fn nobody_has_so_many_probes_under_way_on_the_port_for_metrics_that_another_is_refused() {
    let server = TestServer::start().await;
    let mut strangers = Vec::new();
    for _ in 0..140 {
        let mut narrow = Narrow::connect(server.observation, 0).await;
        for _ in 0..10 {
            narrow.ask("GET", "/livez", None).await;
        }
        narrow.answered().await;
        strangers.push(narrow);
    }
    assert_eq!(TestServer::http_at(server.observation, "GET", "/livez", "").await.0, "HTTP/1.1 200 OK");
    drop(strangers);
    server.stop().await;
}

/// The HTTP/2 library would keep them for as long as the answer waits, seventy times as large as they were sent.
#[tokio::test]
async fn trailers_end_the_connection() {
    let server = TestServer::start().await;
    for address in [server.address, server.observation] {
        let mut narrow = Narrow::connect(address, 0).await;
        let stream = narrow.begin("GET", "/nothing", true).await;
        narrow.answered().await;
        narrow.send(HEADERS, END_HEADERS | END_STREAM, stream, b"\x00\x01a\x00").await;
        tokio::time::timeout(PATIENCE, narrow.ended()).await.unwrap();
    }
    server.stop().await;
}

/// The HTTP/2 library keeps each for as long as the connection lasts, if that had no window for its answer.
#[tokio::test]
async fn a_client_that_cancels_call_after_call_is_asked_to_connect_anew_and_then_cut_off() {
    let server = TestServer::start().await;
    cancel_until_cut_off(&server, server.observation).await;
    server.stop().await;
}

#[tokio::test]
async fn so_it_is_with_as_many_streams_as_etcd_allows() {
    let server = TestServer::start_with(limited(|limits| {
        (limits.streams_per_connection_max, limits.calls_per_client_max) = (u32::MAX, 200);
    }))
    .await;
    cancel_until_cut_off(&server, server.address).await;
    server.stop().await;
}

async fn cancel_until_cut_off(server: &TestServer, address: SocketAddr) {
    let mut narrow = Narrow::connect(address, 1 << 20).await;
    let mut asked_at = None;
    for calls in 0..=3 * 256 {
        let stream = narrow.begin("GET", "/ui", false).await;
        loop {
            match narrow.frame().await.0 {
                HEADERS => break,
                GOAWAY => asked_at = Some(calls),
                _ => {}
            }
        }
        narrow.send(RST_STREAM, 0, stream, &[0, 0, 0, 8]).await;
    }
    assert_matches!(asked_at, Some(256 | 257));
    tokio::time::timeout(PATIENCE, narrow.ended()).await.unwrap();
    assert!(server.get("/metrics").await.1.contains("orlop_client_connections_cut_total 1\n"));
}

#[tokio::test]
async fn an_answer_counts_until_all_of_it_is_taken() {
    let server = TestServer::start_with(limited(|limits| limits.bytes_per_client_max = 1 << 20)).await;
    server.put("k", &"v".repeat(200_000)).await;
    let message = message_of(&range_of("k", ""));
    let mut narrow = Narrow::connect(server.address, 1).await;
    let mut answered = 0;
    for _ in 0..30 {
        narrow.ask("POST", "/etcdserverpb.KV/Range", Some(&message)).await;
        answered += usize::from(narrow.answered().await);
    }
    assert!((5..=6).contains(&answered), "{answered} answers of 200 kB within 1 MiB");
    drop(narrow);
    eventually(async || server.try_put(put_of("k", "")).await.ok()).await;
    server.stop().await;
}

/// Else kube-apiserver could not write while it takes a list of all pods.
#[tokio::test]
async fn a_long_range_that_is_not_taken_counts_with_one_piece() {
    let server = TestServer::start_with(limited(|limits| limits.bytes_per_client_max = 8 << 20)).await;
    for key in 0..100 {
        server.put(&format!("k{key}"), &"v".repeat(100_000)).await;
    }
    for window in [0, 1] {
        let mut narrow = Narrow::connect(server.address, window).await;
        let mut answered = 0;
        for _ in 0..30 {
            narrow.ask("POST", "/etcdserverpb.KV/Range", Some(&message_of(&all()))).await;
            answered += usize::from(narrow.answered().await);
        }
        assert!((12..=16).contains(&answered), "{answered} answers of 10 MB within 8 MiB, window {window}");
        drop(narrow);
        assert_eq!(eventually(async || server.range(all()).await.ok()).await.kvs.len(), 100);
    }
    server.stop().await;
}

#[tokio::test]
async fn large_answers_are_made_as_those_before_them_are_taken() {
    const CALLS: usize = 80;
    let server = TestServer::start().await;
    server.put("k", &"v".repeat(1 << 20)).await;
    let read = range_of("k", "");
    let txn = TxnRequest { success: vec![op(Request::RequestRange(read.clone()))], ..TxnRequest::default() };
    for (path, message) in
        [("/etcdserverpb.KV/Txn", message_of(&txn)), ("/etcdserverpb.KV/Range", message_of(&read))]
    {
        let mut narrow = Narrow::connect(server.address, 1).await;
        for _ in 0..CALLS {
            narrow.ask("POST", path, Some(&message)).await;
        }
        for _ in 0..LARGE_AT_A_TIME {
            assert!(narrow.answered().await);
        }
        for _ in 0..20 {
            // Small answers do not wait, though the client is the same.
            server.put("other", "").await;
        }
        for (kind, _) in narrow.frames_so_far().await {
            assert_ne!(kind, HEADERS, "{path}: one more was made");
        }
        narrow.widen(1 << 27).await;
        for _ in LARGE_AT_A_TIME..CALLS {
            // Between the ends of others.
            while !narrow.answered().await {}
        }
    }
    server.stop().await;
}

#[tokio::test]
async fn a_transaction_takes_room_for_what_it_answers_with_and_not_for_what_it_sorts_or_counts() {
    let server = TestServer::start().await;
    for key in 0..100 {
        server.put(&format!("k{key}"), &"v".repeat(20_000)).await;
    }
    let of_lock = RangeRequest { limit: 1, sort_target: 2, sort_order: 1, ..range_of("k", "l") };
    for range in [of_lock, RangeRequest { count_only: true, revision: 2, ..range_of("k", "l") }] {
        let txn = TxnRequest { success: vec![op(Request::RequestRange(range))], ..TxnRequest::default() };
        let mut narrow = Narrow::connect(server.address, 1).await;
        for _ in 0..LARGE_AT_A_TIME {
            narrow.ask("POST", "/etcdserverpb.KV/Txn", Some(&message_of(&txn))).await;
            assert!(narrow.answered().await);
        }
    }
    server.stop().await;
}

#[tokio::test]
async fn of_many_gets_at_a_forgotten_revision_few_hold_their_values_while_they_wait() {
    const IN_MEMORY: u64 = LARGE_AT_A_TIME as u64 + 256;
    let server = TestServer::start().await;
    server.put("k", &"v".repeat(1 << 20)).await;
    server.put("k", "").await;
    let server = server.restart().await;
    let mut narrow = Narrow::connect(server.address, 1).await;
    let old = message_of(&RangeRequest { revision: 2, ..range_of("k", "") });
    for _ in 0..2 * IN_MEMORY {
        narrow.ask("POST", "/etcdserverpb.KV/Range", Some(&old)).await;
    }
    narrow.frames_so_far().await;
    let begun = format!("etcd_mvcc_range_total {IN_MEMORY}\n");
    let have_begun = async || server.get("/metrics").await.1.contains(&begun);
    eventually(async || have_begun().await.then_some(())).await;
    for _ in 0..20 {
        assert!(have_begun().await, "more have");
    }
    drop(narrow);
    server.stop().await;
}

#[tokio::test]
async fn a_large_value_that_finds_no_room_for_long_is_refused() {
    let server = TestServer::start().await;
    server.put("k", &"v".repeat(1 << 20)).await;
    let mut narrow = Narrow::connect(server.address, 1).await;
    for _ in 0..LARGE_AT_A_TIME {
        narrow.ask("POST", "/etcdserverpb.KV/Range", Some(&message_of(&range_of("k", "")))).await;
        assert!(narrow.answered().await);
    }
    let mut client = server.kv();
    let reading = tokio::spawn(async move { client.range(range_of("k", "")).await });
    let has_begun =
        async || server.get("/metrics").await.1.contains("etcd_mvcc_range_total 65").then_some(());
    eventually(has_begun).await;
    server.clock.advance(Duration::from_secs(5));
    assert_eq!(reading.await.unwrap().unwrap_err().message(), "etcdserver: too many requests");
    drop(narrow);
    server.stop().await;
}

#[tokio::test]
async fn a_stream_that_is_under_way_waits_for_room_however_long_others_take_it() {
    const KEYS: usize = 10;
    const VALUE_BYTES: usize = 300_000;
    let server = TestServer::start_with(limited(|limits| limits.bytes_per_client_max = 1 << 20)).await;
    for key in 0..KEYS {
        server.put(&format!("k{key}"), &"v".repeat(VALUE_BYTES)).await;
    }
    // One piece of it is made, and then an answer that takes all room.
    let [mut stream, mut narrow] =
        [Narrow::connect(server.address, 1).await, Narrow::connect(server.address, 1).await];
    stream.ask("POST", "/etcdserverpb.KV/RangeStream", Some(&message_of(&all()))).await;
    while stream.frame().await.0 != DATA {}
    narrow.ask("POST", "/etcdserverpb.KV/Range", Some(&message_of(&all()))).await;
    assert!(narrow.answered().await);
    stream.widen(1 << 24).await;
    let reading = tokio::spawn(async move {
        let mut bytes = 0;
        loop {
            match stream.frame().await {
                (DATA, _, more) => bytes += more,
                (HEADERS, ..) => return bytes,
                _ => {}
            }
        }
    });
    let has_turn = async || {
        server.clock.advance(Duration::from_millis(100));
        assert_eq!(server.get("/livez").await.0, "HTTP/1.1 200 OK");
    };
    for _ in 0..200 {
        has_turn().await;
    }
    assert!(!reading.is_finished());
    drop(narrow);
    eventually(async || {
        has_turn().await;
        reading.is_finished().then_some(())
    })
    .await;
    assert!(reading.await.unwrap() > KEYS * VALUE_BYTES);
    server.stop().await;
}

/// They were let in while the client had room.
#[tokio::test]
async fn calls_about_many_keys_that_end_late_are_not_answered_beyond_the_clients_room() {
    const CALLS: usize = 30;
    let server = TestServer::start_with(limited(|limits| limits.bytes_per_client_max = 1 << 20)).await;
    let lease =
        server.lease().lease_grant(LeaseGrantRequest { ttl: 1000, id: 1 }).await.unwrap().into_inner().id;
    server.try_put(PutRequest { lease, ..put_of(&"k".repeat(200_000), "") }).await.unwrap();
    for (path, message) in [
        ("/etcdserverpb.KV/RangeStream", message_of(&all())),
        (
            "/etcdserverpb.Lease/LeaseTimeToLive",
            message_of(&LeaseTimeToLiveRequest { id: lease, keys: true }),
        ),
    ] {
        let mut narrow = Narrow::connect(server.address, 1).await;
        let mut streams = Vec::new();
        for _ in 0..CALLS {
            streams.push(narrow.begin("POST", path, true).await);
        }
        let let_others_work = async || {
            for _ in 0..20 {
                assert_eq!(server.get("/livez").await.0, "HTTP/1.1 200 OK");
            }
        };
        for &stream in &streams {
            // The message is let in, and the call is carried out when it ends.
            narrow.send(DATA, 0, stream, &message).await;
        }
        let_others_work().await;
        for stream in streams {
            narrow.send(DATA, END_STREAM, stream, &[]).await;
        }
        let_others_work().await;
        let begun = narrow.frames_so_far().await.iter().filter(|&&(kind, _)| kind == DATA).count();
        assert!((4..=6).contains(&begun), "{path}: {begun} answers of 200 kB within 1 MiB");
        drop(narrow);
        eventually(async || server.try_put(put_of("other", "")).await.ok()).await;
    }
    server.stop().await;
}

/// They were let in while the client had room, and have waited for their pace since.
#[tokio::test]
async fn lists_that_come_at_once_are_not_answered_beyond_the_clients_room() {
    let server = TestServer::start_with(limited(|limits| limits.bytes_per_client_max = 1 << 20)).await;
    server.put("k", &"v".repeat(200_000)).await;
    let mut narrow = Narrow::connect(server.address, 1).await;
    let mut streams = Vec::new();
    for _ in 0..30 {
        let stream = narrow.begin("POST", "/etcdserverpb.KV/Range", true).await;
        narrow.send(DATA, 0, stream, &message_of(&all())).await;
        streams.push(stream);
    }
    narrow.frames_so_far().await;
    let end_of = |stream: u32| [&[0, 0, 0, DATA, END_STREAM][..], &stream.to_be_bytes()].concat();
    narrow.stream.write_all(&Vec::from_iter(streams.into_iter().flat_map(end_of))).await.unwrap();
    for _ in 0..5 {
        while narrow.frame().await.0 != DATA {}
    }
    let metrics = async || server.observe("GET", "/metrics").await.2;
    eventually(async || metrics().await.contains("orlop_lists_waiting 0\n").then_some(())).await;
    let more = narrow.frames_so_far().await.iter().filter(|&&(kind, _)| kind == DATA).count();
    assert!(more <= 1, "{} answers of 200 kB within 1 MiB", 5 + more);
    drop(narrow);
    server.stop().await;
}

/// etcd's client gives a watch up that ends with this refusal, and kube-apiserver lists everything anew.
#[tokio::test]
async fn streams_of_a_client_without_room_stay_open_whatever_little_it_says() {
    let server = TestServer::start_with(limited(|limits| limits.bytes_per_client_max = 1 << 20)).await;
    for key in ["a", "b", "c"] {
        server.put(key, &"v".repeat(500_000)).await;
    }
    server.lease().lease_grant(LeaseGrantRequest { id: 7, ttl: 3600 }).await.unwrap();
    let ((ask, asked), (beat, beats)) = (mpsc::channel(1), mpsc::channel(1));
    let mut told = server.watch().watch(ReceiverStream::new(asked)).await.unwrap().into_inner();
    let mut renewed = server.lease().lease_keep_alive(ReceiverStream::new(beats)).await.unwrap().into_inner();
    let create = RequestUnion::CreateRequest(WatchCreateRequest { key: "k".into(), ..Default::default() });
    ask.send(WatchRequest { request_union: Some(create) }).await.unwrap();
    assert!(told.message().await.unwrap().unwrap().created);

    let mut narrow = Narrow::connect(server.address, 1000).await;
    narrow.ask("POST", "/etcdserverpb.KV/Range", Some(&message_of(&all()))).await;
    assert!(narrow.answered().await);
    assert!(server.try_put(put_of("other", "")).await.is_err(), "it has no room");
    let progress = RequestUnion::ProgressRequest(WatchProgressRequest {});
    ask.send(WatchRequest { request_union: Some(progress) }).await.unwrap();
    beat.send(LeaseKeepAliveRequest { id: 7 }).await.unwrap();
    assert_eq!(renewed.message().await.unwrap().unwrap().ttl, 3600);
    drop(narrow);
    eventually(async || {
        server.clock.advance(Duration::from_millis(100));
        server.try_put(put_of("other", "")).await.ok()
    })
    .await;
    server.clock.advance(Duration::from_millis(100));
    assert!(!told.message().await.unwrap().unwrap().canceled);
    drop((ask, beat, told, renewed));
    server.stop().await;
}

#[tokio::test]
async fn an_event_is_made_for_a_stream_when_the_client_has_room() {
    const STREAMS: usize = 30;
    const VALUE_BYTES: usize = 200_000;
    let server = TestServer::start_with(limited(|limits| limits.bytes_per_client_max = 1 << 20)).await;
    let create = WatchCreateRequest { key: "k".into(), start_revision: 2, ..WatchCreateRequest::default() };
    let message = message_of(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
    // Room for the answer to the request, and the beginning of an event.
    let mut narrow = Narrow::connect(server.address, 1000).await;
    for _ in 0..STREAMS {
        narrow.ask("POST", "/etcdserverpb.Watch/Watch", Some(&message)).await;
        assert!(narrow.answered().await);
    }
    server.put("k", &"v".repeat(VALUE_BYTES)).await;
    let has_turn = async || {
        server.clock.advance(Duration::from_millis(100));
        assert_eq!(server.get("/livez").await.0, "HTTP/1.1 200 OK");
    };
    for _ in 0..20 {
        has_turn().await;
    }
    let begun =
        narrow.frames_so_far().await.iter().filter(|&&(kind, bytes)| kind == DATA && bytes > 100).count();
    assert!((4..=7).contains(&begun), "{begun} events of 200 kB within 1 MiB");

    narrow.widen(1 << 24).await;
    let taking = tokio::spawn(async move {
        let mut bytes = 0;
        while bytes < STREAMS * (VALUE_BYTES - 1000) {
            if let (DATA, _, more) = narrow.frame().await {
                bytes += more;
            }
        }
    });
    eventually(async || {
        has_turn().await;
        taking.is_finished().then_some(())
    })
    .await;
    taking.await.unwrap();
    server.stop().await;
}
