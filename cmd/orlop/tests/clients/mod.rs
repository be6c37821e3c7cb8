//! What clients of a server do.

#![allow(clippy::unwrap_used, reason = "a test whose equipment breaks has failed")]
#![allow(clippy::print_stdout, reason = "how long something took is shown when a test fails")]
#![allow(dead_code, reason = "each test program uses its part of it")]

use std::collections::HashMap;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{LazyLock, Mutex};
use std::time::Duration;

use base::{Clock, Random, SystemClock, SystemRandom};
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest, RangeRequest, WatchCreateRequest,
    WatchRequest, WatchResponse,
};
use tokio::runtime::{Handle, Id};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

/// A connection to the server at this address.
pub async fn connect(address: &str) -> Channel {
    Channel::from_shared(format!("http://{address}")).unwrap().connect().await.unwrap()
}

/// Writes; the revision.
pub async fn put(channel: &Channel, key: &str, value: &str) -> Result<i64, Status> {
    let request = PutRequest {
        key: key.as_bytes().to_vec().into(),
        value: value.as_bytes().to_vec().into(),
        ..PutRequest::default()
    };
    let response = KvClient::new(channel.clone()).put(request).await?.into_inner();
    Ok(response.header.unwrap().revision)
}

/// Does the first of these, whose revision is known then, and the others at the same time: so the store has few commits to make.
pub async fn together<W: Future<Output = ()>>(writes: impl IntoIterator<Item = W>) {
    let mut writes = writes.into_iter();
    if let Some(first) = writes.next() {
        first.await;
    }
    futures_util::future::join_all(writes).await;
}

/// The newest value.
pub async fn try_get(channel: &Channel, key: &str) -> Result<Option<String>, Status> {
    let request = RangeRequest { key: key.as_bytes().to_vec().into(), ..RangeRequest::default() };
    let response = KvClient::new(channel.clone()).range(request).await?.into_inner();
    Ok(response.kvs.first().map(|kv| String::from_utf8(kv.value.to_vec()).unwrap()))
}

/// The newest value, from a server that must answer.
pub async fn get(channel: &Channel, key: &str) -> Option<String> {
    try_get(channel, key).await.unwrap()
}

/// A watch on a key, from this revision on.
pub async fn watch(channel: &Channel, key: &str, revision: i64) -> Streaming<WatchResponse> {
    watch_range(channel, key, "", revision).await
}

/// A watch on the keys from one to before another, from this revision on.
pub async fn watch_range(channel: &Channel, key: &str, end: &str, revision: i64) -> Streaming<WatchResponse> {
    let create = WatchCreateRequest {
        key: key.as_bytes().to_vec().into(),
        range_end: end.as_bytes().to_vec().into(),
        start_revision: revision,
        ..WatchCreateRequest::default()
    };
    watch_as(channel, create).await
}

/// A watch as it is asked for.
pub async fn watch_as(channel: &Channel, create: WatchCreateRequest) -> Streaming<WatchResponse> {
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = tokio_stream::StreamExt::chain(tokio_stream::once(create), tokio_stream::pending());
    WatchClient::new(channel.clone()).watch(requests).await.unwrap().into_inner()
}

/// The next events of a watch that must not end: revisions and values, through the response in which `is_last` says so.
pub async fn events_until(
    watch: &mut Streaming<WatchResponse>,
    mut is_last: impl FnMut(&str) -> bool,
) -> Vec<(i64, String)> {
    let mut events = Vec::new();
    loop {
        let response = watch.message().await.unwrap().expect("the watch goes on");
        assert!(!response.canceled, "{response:?}");
        let mut is_over = false;
        for event in response.events {
            let kv = event.kv.unwrap();
            let value = String::from_utf8(kv.value.to_vec()).unwrap();
            is_over |= is_last(&value);
            events.push((kv.mod_revision, value));
        }
        if is_over {
            return events;
        }
    }
}

/// The values that the key was given from `revision` on, as many as are asked for.
pub async fn watched(channel: &Channel, key: &str, revision: i64, count: usize) -> Vec<String> {
    let mut seen = 0;
    let mut watch = watch(channel, key, revision).await;
    let events = events_until(&mut watch, |_| {
        seen += 1;
        seen == count
    });
    events.await.into_iter().map(|(_, value)| value).collect()
}

/// Status and body of what the address answers; 0 when the connection ends before the answer, as it does at the moment at
/// which a server begins to serve.
pub fn http(address: &str, path: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    let mut answer = String::new();
    let sent = stream.write_all(request.as_bytes());
    let is_whole = sent.and_then(|()| stream.read_to_string(&mut answer)).is_ok();
    let Some((head, body)) = answer.split_once("\r\n\r\n").filter(|_| is_whole) else {
        return (0, answer);
    };
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
}

/// An address that nobody listens on now. Its port is none that connections get by themselves: one of these could have it by the
/// time that a server wants it.
///
/// Ports come in pairs, as in `tests/harness/port.go`: the even one is given, the odd one above it stays bound until this program
/// ends, and is the proof that the pair is taken. So no other test gets it, of this program or another one, while its server is
/// not there.
pub fn free_address() -> String {
    const TRIES: usize = 1000;
    static CLAIMS: Mutex<Vec<TcpListener>> = Mutex::new(Vec::new());
    let claimed = (0..TRIES).find_map(|_| {
        let port = 12_000 + 2 * (SystemRandom.next_u64() % 9_999);
        let claim = TcpListener::bind(format!("127.0.0.1:{}", port + 1)).ok()?;
        let address = format!("127.0.0.1:{port}");
        TcpListener::bind(&address).ok()?;
        Some((address, claim))
    });
    let (address, claim) = claimed.expect("some ports are free");
    CLAIMS.lock().unwrap().push(claim);
    address
}

/// A test that takes so long waits for what does not come: on a busy machine the longest ones take some minutes.
const TEST_DEADLINE: Duration = Duration::from_secs(900);

/// As [`pause`], for what takes seconds and is costly to look at.
pub async fn long_pause() {
    for _ in 0..10 {
        pause().await;
    }
}

/// The pause between two looks at something that is waited for; what it is waited for decides, not how long. But a test that has
/// been waiting for minutes fails.
pub async fn pause() {
    // Every test has a runtime of its own, with a number that comes only once.
    static BEGUN: LazyLock<Mutex<HashMap<Id, Duration>>> = LazyLock::new(Mutex::default);
    let now = SystemClock.now();
    let begun = *BEGUN.lock().unwrap().entry(Handle::current().id()).or_insert(now);
    assert!(now - begun < TEST_DEADLINE, "what this test waits for has not come in {TEST_DEADLINE:?}");
    SystemClock.sleep_until(now + Duration::from_millis(5)).await;
}

/// Until others have taken over, clients wait for 7 s at most, the README says. The rest is room for a slow machine on which much
/// else runs: where that was ten times as much as there were processors it took 10 s.
const TAKEOVER_DEADLINE: Duration = Duration::from_secs(90);

/// Says how long after `since` something went on that a server's end had interrupted, and fails the test when that was far too late.
pub fn went_on(what: &str, since: Duration) {
    report(what, SystemClock.now() - since);
}

/// As [`went_on`], of a time that is known.
pub fn report(what: &str, took: Duration) {
    // Not by `println!`, of which nothing is shown when the test passes.
    let test = std::thread::current().name().unwrap_or_default().to_owned();
    writeln!(std::io::stdout().lock(), "fail-over: {what} after {took:.2?} ({test})").unwrap();
    assert!(took < TAKEOVER_DEADLINE, "{what} only after {took:?}");
}

/// A request as kube-apiserver sends it: it is to fail where nobody leads.
pub fn wanting_a_leader<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert("hasleader", "true".parse().unwrap());
    request
}

/// A stream of keep-alives.
pub struct Renewals {
    asked: UnboundedSender<LeaseKeepAliveRequest>,
    answers: Streaming<LeaseKeepAliveResponse>,
}

impl Renewals {
    /// On which nothing is said yet.
    pub async fn open(channel: &Channel) -> Renewals {
        let (asked, requests) = unbounded_channel();
        let mut client = LeaseClient::new(channel.clone());
        let answers =
            client.lease_keep_alive(UnboundedReceiverStream::new(requests)).await.unwrap().into_inner();
        Renewals { asked, answers }
    }

    /// The answer to one more, or why the stream has ended.
    pub async fn renew(&mut self, id: i64) -> Result<LeaseKeepAliveResponse, Status> {
        let _ = self.asked.send(LeaseKeepAliveRequest { id });
        self.answers.message().await.map(Option::unwrap)
    }
}
