use std::sync::Arc;
use std::time::Duration;

use base::Clock;
use engine::MemoryEngine;
use engine::fault::{CommitFault, FaultEngine, ReadFault};
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    CompactionRequest, DefragmentRequest, LeaseGrantRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
    PutRequest, WatchCreateRequest, WatchRequest,
};
use server::Config;
use tokio_stream::StreamExt;
use tonic::Code;

use crate::harness::{PATIENCE, TestServer, eventually, put_of, range_of, refused};

async fn faulty() -> (TestServer, Arc<FaultEngine>) {
    let engine = Arc::new(FaultEngine::new(Arc::new(MemoryEngine::new())));
    (TestServer::start_on(engine.clone(), Config::default()).await, engine)
}

/// A lease of 10 seconds with a key on it.
async fn leased(server: &TestServer) -> i64 {
    let grant = LeaseGrantRequest { ttl: 10, id: 0 };
    let lease = server.lease().lease_grant(grant).await.unwrap().into_inner().id;
    server.try_put(PutRequest { lease, ..put_of("leased", "x") }).await.unwrap();
    lease
}

/// Waits until a lease is gone, with its key, while time passes.
async fn vanished(server: &TestServer, id: i64, passing: Duration) {
    eventually(|| async {
        server.clock.advance(passing);
        let request = LeaseTimeToLiveRequest { id, keys: true };
        let told = server.lease().lease_time_to_live(request).await.unwrap().into_inner();
        (told.ttl == -1).then_some(())
    })
    .await;
    assert_eq!(server.range(range_of("leased", "")).await.unwrap().count, 0);
}

/// Commits pass so often, and are then refused until the engine is healed.
fn refuse_after(engine: &FaultEngine, passed: usize) {
    let passed = std::iter::repeat_n(CommitFault::Pass, passed);
    engine.script_commits(passed.chain([CommitFault::Refused; 1000]));
}

/// Waits for `work` while time passes: the store offers a refused batch a few more times.
async fn while_time_passes<T>(server: &TestServer, work: impl Future<Output = T>) -> T {
    let passing = async {
        loop {
            server.clock.advance(Duration::from_millis(1));
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        biased;
        answer = tokio::time::timeout(PATIENCE, work) => answer.unwrap(),
        () = passing => unreachable!("time does not end"),
    }
}

#[tokio::test]
async fn a_write_that_the_engine_refuses_has_not_happened() {
    let (server, engine) = faulty().await;
    refuse_after(&engine, 0);
    let answer = refused(while_time_passes(&server, server.try_put(put_of("a", "1"))).await);
    engine.heal();
    assert_eq!(answer, (Code::Unavailable, "etcdserver: unhealthy cluster".to_owned()));
    assert_eq!(server.put("a", "2").await.header.unwrap().revision, 2);
    assert_eq!(server.range(range_of("a", "")).await.unwrap().kvs[0].version, 1);
    server.stop().await;
}

#[tokio::test]
async fn a_write_that_takes_too_long_times_out_and_may_happen_later() {
    let (server, engine) = faulty().await;
    let held = engine.hold_next_commit();
    let answer = while_time_passes(&server, server.try_put(put_of("a", "1"))).await;
    assert_eq!(refused(answer), (Code::Unavailable, "etcdserver: request timed out".to_owned()));
    assert_eq!(server.range(range_of("a", "")).await.unwrap().count, 0);
    held.release();
    eventually(|| async { (server.range(range_of("a", "")).await.unwrap().count == 1).then_some(()) }).await;
    server.stop().await;
}

#[tokio::test]
async fn transactions_that_wait_are_bounded_by_their_operations_however_few_bytes_these_came_in() {
    use proto::etcdserverpb::{RequestOp, TxnRequest, request_op::Request};

    let (server, engine) = faulty().await;
    let nest = |txn: TxnRequest, _| {
        let ops = vec![RequestOp { request: Some(Request::RequestTxn(txn)) }; 33];
        TxnRequest { compare: Vec::new(), success: ops.clone(), failure: ops }
    };
    // 290,000 of them in little more than a megabyte.
    let mut large = (0..3).fold(TxnRequest::default(), nest);
    large.success.push(RequestOp { request: Some(Request::RequestPut(put_of("a", "1"))) });
    let held = engine.hold_next_commit();
    let (mut kv, request) = (server.kv().max_decoding_message_size(usize::MAX), large.clone());
    let first = tokio::task::spawn(async move { kv.txn(request).await });
    held.reached().await;
    assert_eq!(refused(server.kv().txn(large.clone()).await).1, "etcdserver: too many requests");
    held.release();
    first.await.unwrap().unwrap();
    server.kv().max_decoding_message_size(usize::MAX).txn(large).await.unwrap();
    server.stop().await;
}

/// Waits until the metrics have all these lines.
async fn counted(server: &TestServer, lines: &[&str]) {
    eventually(|| async {
        let (_, metrics) = server.get("/metrics").await;
        lines.iter().all(|line| metrics.lines().any(|found| found == *line)).then_some(())
    })
    .await;
}

#[tokio::test]
async fn an_engine_that_answers_no_write_makes_the_server_unready_and_is_no_reason_to_start_it_anew() {
    let (server, engine) = faulty().await;
    let held = engine.hold_next_commit();
    let mut kv = server.kv();
    let put = tokio::task::spawn(async move { kv.put(put_of("a", "1")).await });
    held.reached().await;
    assert_eq!(server.get("/readyz").await.0, "HTTP/1.1 200 OK", "it may only be slow");
    server.clock.advance(server.config.request_timeout + Duration::from_secs(1));
    let (status, report) = server.get("/readyz").await;
    assert_eq!(status, "HTTP/1.1 503 Service Unavailable");
    assert!(
        report.contains("[-]linearizable_read failed: the engine has not answered a write for"),
        "{report}"
    );
    assert_eq!(server.get("/health").await.0, "HTTP/1.1 503 Service Unavailable");
    assert_eq!(server.get("/livez").await.0, "HTTP/1.1 200 OK");
    assert_eq!(refused(put.await.unwrap()).1, "etcdserver: request timed out");
    counted(&server, &["etcd_server_proposals_failed_total 1", "orlop_writes_undetermined_total 1"]).await;
    let silence = server.config.request_timeout.as_secs() + 1;
    counted(&server, &[&format!("orlop_engine_silence_seconds {silence}")]).await;
    held.release();
    eventually(|| async { (server.get("/readyz").await.0 == "HTTP/1.1 200 OK").then_some(()) }).await;
    server.stop().await;
}

#[tokio::test]
async fn a_write_whose_client_does_not_wait_for_the_answer_counts_as_failed_and_undetermined() {
    let (server, engine) = faulty().await;
    let held = engine.hold_next_commit();
    let mut kv = server.kv();
    let put = tokio::task::spawn(async move { kv.put(put_of("a", "1")).await });
    held.reached().await;
    counted(&server, &["etcd_server_proposals_pending 1", "orlop_writes_undetermined_total 0"]).await;
    put.abort();
    let lines = [
        "etcd_server_proposals_pending 0",
        "etcd_server_proposals_failed_total 1",
        "orlop_writes_undetermined_total 1",
    ];
    counted(&server, &lines).await;
    held.release();
    server.stop().await;
}

#[tokio::test]
async fn damaged_data_is_named_and_never_guessed() {
    let (server, engine) = faulty().await;
    server.put("a", "1").await;
    let server = server.restart().await;
    engine.script_reads([ReadFault::Pass, ReadFault::Corrupt]);
    let (code, text) = refused(server.range(range_of("a", "")).await);
    assert_eq!(code, Code::DataLoss);
    assert!(text.starts_with("etcdserver: corrupt cluster: "), "{text}");
    server.stop().await;
}

#[tokio::test]
async fn an_expiry_that_fails_is_tried_again_whichever_step_it_is() {
    for passed in 0..3 {
        let (server, engine) = faulty().await;
        let lease = leased(&server).await;
        refuse_after(&engine, passed);
        server.clock.advance(Duration::from_secs(10));
        eventually(|| async {
            server.clock.advance(Duration::from_millis(100));
            (engine.counts().refused > 20).then_some(())
        })
        .await;
        engine.heal();
        vanished(&server, lease, Duration::from_millis(100)).await;
        server.stop().await;
    }
}

/// A server with a lease whose revocation was begun, and then met an engine that refuses; it works again.
async fn revocation_begun() -> (TestServer, i64) {
    let (server, engine) = faulty().await;
    let lease = leased(&server).await;
    refuse_after(&engine, 1);
    let mut client = server.lease();
    let revoke = client.lease_revoke(LeaseRevokeRequest { id: lease });
    assert_eq!(refused(while_time_passes(&server, revoke).await).0, Code::Unavailable);
    engine.heal();
    (server, lease)
}

#[tokio::test]
async fn a_revocation_that_was_begun_is_finished_later() {
    let (server, lease) = revocation_begun().await;
    let put = server.try_put(PutRequest { lease, ..put_of("b", "x") }).await;
    assert_eq!(refused(put).0, Code::NotFound, "nothing can be attached any more");
    vanished(&server, lease, Duration::from_millis(100)).await;
    server.stop().await;
}

#[tokio::test]
async fn a_revocation_that_was_begun_is_finished_after_a_restart() {
    let (server, lease) = revocation_begun().await;
    let server = server.restart().await;
    vanished(&server, lease, Duration::ZERO).await;
    server.stop().await;
}

#[tokio::test]
async fn a_full_disk_without_room_for_a_deletion_still_gives_space_back() {
    let (server, engine) = faulty().await;
    for value in ["1", "2"] {
        server.try_put(put_of("a", value)).await.unwrap();
    }
    server.kv().compact(CompactionRequest { revision: 3, physical: true }).await.unwrap();
    engine.script_commits([CommitFault::NoSpace]);
    server.maintenance().defragment(DefragmentRequest {}).await.unwrap();
    assert_eq!(
        engine.counts().no_space,
        1,
        "what the compacted revision has replaced could not be deleted at first"
    );
    server.stop().await;
}

#[tokio::test]
async fn space_is_given_back_though_the_client_has_stopped_waiting() {
    let (server, engine) = faulty().await;
    for value in ["1", "2"] {
        server.try_put(put_of("a", value)).await.unwrap();
    }
    server.kv().compact(CompactionRequest { revision: 3, physical: true }).await.unwrap();
    let (hold, mut maintenance) = (engine.hold_next_commit(), server.maintenance());
    tokio::select! {
        done = maintenance.defragment(DefragmentRequest {}) => panic!("its deletions are held: {done:?}"),
        () = hold.reached() => {}
    }
    let has = async |part: &str| server.get("/metrics").await.1.contains(part).then_some(());
    eventually(|| has(r#"grpc_method="Defragment",grpc_code="Canceled"} 1"#)).await;
    hold.release();
    eventually(|| has("etcd_disk_backend_defrag_duration_seconds_count 1")).await;
    server.stop().await;
}

/// Another partition holds up what is visible, so that nobody can say what now is.
#[tokio::test]
async fn a_watch_from_now_on_waits_and_the_others_go_on() {
    let engine = Arc::new(FaultEngine::new(Arc::new(MemoryEngine::new())));
    let server = TestServer::start_split_on(engine.clone(), &["m"]).await;
    let (requests, stream) = tokio::sync::mpsc::channel(1);
    let mut responses =
        server.watch().watch(tokio_stream::wrappers::ReceiverStream::new(stream)).await.unwrap().into_inner();
    let watch = async |start_revision| {
        let create = WatchCreateRequest { key: "a".into(), start_revision, ..WatchCreateRequest::default() };
        let request_union = Some(RequestUnion::CreateRequest(create));
        requests.send(WatchRequest { request_union }).await.unwrap();
    };
    watch(2).await;
    assert!(responses.next().await.unwrap().unwrap().created);
    let held = engine.hold_next_commit();
    let waits = async {
        held.reached().await;
        server.try_put(put_of("z", "1")).await.unwrap();
        watch(0).await;
        let seconds = async {
            for _ in 0..500 {
                server.clock.advance(Duration::from_millis(10));
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            biased;
            told = responses.next() => panic!("{told:?}"),
            () = seconds => held.release(),
        }
    };
    let (put, ()) = tokio::join!(server.try_put(put_of("a", "1")), waits);
    put.unwrap();
    let mut told = Vec::new();
    while told.len() < 2 {
        let response = while_time_passes(&server, responses.next()).await.unwrap().unwrap();
        told.push((response.watch_id, response.created, response.events.len()));
    }
    told.sort_unstable();
    assert_eq!(told, [(0, false, 1), (1, true, 0)]);
    drop((requests, responses));
    server.stop().await;
}

#[tokio::test]
async fn a_stream_ends_when_nobody_can_say_what_now_is_so_that_its_client_goes_elsewhere() {
    let engine = Arc::new(FaultEngine::new(Arc::new(MemoryEngine::new())));
    let server = TestServer::start_split_on(engine.clone(), &["m"]).await;
    let held = engine.hold_next_commit();
    let ends = async {
        held.reached().await;
        server.try_put(put_of("z", "1")).await.unwrap();
        let create = WatchCreateRequest { key: "a".into(), ..WatchCreateRequest::default() };
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = StreamExt::chain(tokio_stream::once(create), tokio_stream::pending());
        let mut responses = server.watch().watch(requests).await.unwrap().into_inner();
        let told = while_time_passes(&server, responses.next()).await.unwrap();
        assert_eq!(told.unwrap_err().code(), Code::Unavailable);
        held.release();
    };
    let _ = tokio::join!(server.try_put(put_of("a", "1")), ends);
    server.stop().await;
}

#[tokio::test]
async fn a_read_is_overdue_at_the_engine_after_two_thirds_of_the_time_that_its_client_gives_it() {
    let (server, engine) = faulty().await;
    server.put("a", "x").await;
    server.put("b", "x").await;
    // Nothing is in its cache.
    let server = server.restart().await;
    let mut limited = tonic::Request::new(range_of("a", ""));
    limited.set_timeout(Duration::from_secs(300));
    server.kv().range(limited).await.unwrap();
    assert_eq!(engine.take_overdue_at(), Some(server.clock.now() + Duration::from_secs(200)));
    server.range(range_of("b", "")).await.unwrap();
    assert_eq!(engine.take_overdue_at(), Some(Duration::MAX));
}
