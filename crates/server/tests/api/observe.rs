use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use server::observe::{PrefixState, State, WatcherState};
use tokio_stream::StreamExt;

use crate::harness::{TestServer, eventually, put_of, range_of};

const OK: &str = "HTTP/1.1 200 OK";

async fn state(server: &TestServer) -> State {
    // A state may be half a second old.
    server.clock.advance(Duration::from_secs(1));
    let (status, headers, body) = server.observe("GET", "/debug/state").await;
    assert_eq!(status, OK);
    assert!(headers.contains("content-type: application/json"), "{headers}");
    serde_json::from_str(&body).unwrap()
}

fn prefixes(hot: &[PrefixState]) -> Vec<&str> {
    hot.iter().map(|hot| hot.prefix.as_str()).collect()
}

#[tokio::test]
async fn the_state_shows_what_was_asked_of_the_server_and_where() {
    let server = TestServer::start().await;
    let before = state(&server).await;
    assert_eq!((before.revision, before.keys, before.leads), (1, 0, true));
    for number in 0..10 {
        server.put(&format!("/registry/pods/blue/{number}"), "a value").await;
    }
    server.range(range_of("/registry/nodes/", "/registry/nodes0")).await.unwrap();
    server.try_put(put_of("", "")).await.unwrap_err();
    let after = state(&server).await;
    assert_eq!((after.revision, after.keys, after.compacted), (11, 10, None));
    assert_eq!(after.at_millis - before.at_millis, 1000);
    assert_eq!(after.incarnation, before.incarnation);
    let put = after.calls.iter().find(|call| call.method == "/etcdserverpb.KV/Put").unwrap();
    assert_eq!((put.started, put.failed, put.endless), (11, 1, false));
    assert_eq!(put.seconds.counts.iter().sum::<u64>(), 11);
    assert_eq!(put.seconds.counts.len(), put.seconds.bounds.len() + 1);
    assert_eq!(prefixes(&after.hot.writes), ["/registry/pods/blue/"]);
    assert_eq!(prefixes(&after.hot.reads), ["/registry/nodes/"]);
    let members = after.members.unwrap();
    assert_eq!((members.len(), &members[0].id), (1, &after.member_id));
    assert_eq!(after.leader.as_deref(), Some(members[0].name.as_str()));
    server.stop().await;
}

#[tokio::test]
async fn no_name_of_a_key_and_no_value_is_in_the_state() {
    let server = TestServer::start().await;
    server.put("/registry/secrets/blue/the-name", "the-value").await;
    server.put("the-name", "the-value").await;
    let (_, _, body) = server.observe("GET", "/debug/state").await;
    assert!(body.contains("/registry/secrets/blue/"), "{body}");
    assert!(!body.contains("the-name") && !body.contains("the-value"), "{body}");
    server.stop().await;
}

#[tokio::test]
async fn each_partition_is_shown_with_its_keys_its_owner_and_its_load() {
    let server = TestServer::start_split(&["/b", "/m\0<i>"]).await;
    server.put("/a", "1").await;
    server.put("/c", "22").await;
    server.put("/d", "22").await;
    let State { partitions, leader, .. } = state(&server).await;
    let ranges: Vec<_> = partitions.iter().map(|of| (of.start.as_str(), of.end.as_deref())).collect();
    assert_eq!(ranges, [("", Some("/b")), ("/b", Some("/m\\x00<i>")), ("/m\\x00<i>", None)]);
    assert!(partitions.iter().all(|of| of.owner == leader && leader.is_some()));
    let loads: Vec<_> = partitions.iter().map(|of| (of.id, of.events, of.revision)).collect();
    assert_eq!(loads, [(1, 1, Some(2)), (2, 2, Some(4)), (3, 0, None)]);
    server.stop().await;
}

#[tokio::test]
async fn a_client_that_takes_no_events_is_named_with_what_waits_for_it() {
    let server = TestServer::start().await;
    let create = WatchCreateRequest {
        key: b"/registry/pods/".to_vec().into(),
        range_end: b"/registry/pods0".to_vec().into(),
        ..WatchCreateRequest::default()
    };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = tokio_stream::iter([request]).chain(tokio_stream::pending());
    let mut responses = server.watch().watch(requests).await.unwrap().into_inner();
    assert!(responses.message().await.unwrap().unwrap().created);
    // More than the windows of a connection take.
    let value = "v".repeat(200_000);
    let slow = eventually(async || {
        server.put("/registry/pods/a", &value).await;
        state(&server).await.slowest_watchers.pop().filter(|slow| slow.revisions > 20)
    })
    .await;
    let WatcherState { client, prefix, bytes, events, reads_history, .. } = slow;
    assert_eq!((client.as_str(), prefix.as_str()), ("127.0.0.1", "/registry/pods/"));
    assert!(reads_history || (events > 0 && bytes > 0));
    drop(responses);
    eventually(async || state(&server).await.slowest_watchers.is_empty().then_some(())).await;
    server.stop().await;
}

#[tokio::test]
async fn the_state_is_shown_where_no_keys_are_served_and_nowhere_else() {
    let server = TestServer::start().await;
    assert_eq!(server.get("/debug/state").await.0, "HTTP/1.1 404 Not Found");
    let (status, headers, _) = server.observe("POST", "/debug/state").await;
    assert_eq!(status, "HTTP/1.1 405 Method Not Allowed");
    assert!(headers.contains("allow: GET"), "{headers}");
    assert_eq!(server.observe("GET", "/version").await.0, "HTTP/1.1 404 Not Found");
    // However many ask, it is put together twice a second.
    let (_, _, first) = server.observe("GET", "/debug/state").await;
    server.put("/a/b", "1").await;
    server.clock.advance(Duration::from_millis(400));
    assert_eq!(server.observe("GET", "/debug/state").await.2, first);
    server.clock.advance(Duration::from_millis(100));
    assert_ne!(server.observe("GET", "/debug/state").await.2, first);
    server.stop().await;
}

/// The text between two tags of a page.
fn between<'a>(page: &'a str, begin: &str, end: &str) -> &'a str {
    page.split_once(begin).unwrap().1.split_once(end).unwrap().0
}

#[tokio::test]
async fn the_page_is_one_file_whose_policy_lets_nothing_else_run() {
    let server = TestServer::start().await;
    let (status, headers, page) = server.observe("GET", "/ui").await;
    assert_eq!(status, OK);
    assert!(headers.contains("content-type: text/html; charset=utf-8"), "{headers}");
    let policy = headers.lines().find_map(|line| line.strip_prefix("content-security-policy: ")).unwrap();
    assert!(policy.starts_with("default-src 'none';") && !policy.contains("unsafe"), "{policy}");
    for (what, begin, end) in [("style-src", "<style>", "</style>"), ("script-src", "<script>", "</script>")]
    {
        let hash =
            aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, between(&page, begin, end).as_bytes());
        let allowed = format!("{what} 'sha256-{}';", STANDARD.encode(hash));
        assert!(policy.contains(&allowed), "{allowed} is not in {policy}");
    }
    // Nothing of it is elsewhere, and nothing is put in as markup.
    for outside in
        ["http://", "https://", " src=", "@import", "url(", "innerHTML", "insertAdjacentHTML", "eval("]
    {
        let found = page.replace("http://www.w3.org/2000/svg", "").contains(outside);
        assert!(!found, "{outside} is in the page");
    }
    assert_eq!(server.observe("POST", "/ui").await.0, "HTTP/1.1 405 Method Not Allowed");
    assert_eq!(server.get("/ui").await.0, "HTTP/1.1 404 Not Found");
    server.stop().await;
}
