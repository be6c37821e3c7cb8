//! Clients that do not take their answers, or do not send their calls to the end.

use super::*;

/// Sends a transaction, and takes nothing of its answer but the beginning.
async fn ask_and_take_nothing(address: &str, txn: TxnRequest) -> Result<Streaming<TxnResponse>, Status> {
    let endpoint = Channel::from_shared(format!("http://{address}")).unwrap();
    let channel = endpoint.initial_stream_window_size(1 << 16).initial_connection_window_size(1 << 16);
    let mut client = Grpc::new(channel.connect().await.unwrap()).max_decoding_message_size(usize::MAX);
    client.ready().await.unwrap();
    let path = "/etcdserverpb.KV/Txn".parse().unwrap();
    client
        .server_streaming(Request::new(txn), path, ProstCodec::default())
        .await
        .map(tonic::Response::into_inner)
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_that_take_no_answers_hold_up_nobody_else() {
    let cluster = Cluster::start();
    let members = members_with(&cluster, ["a", "b"], &[PATIENT]).await;
    let channel = members[1].connect().await;
    for number in 0..8 {
        put(&channel, &format!("large/{number}"), &"x".repeat(1 << 20)).await.unwrap();
    }
    // Too large to go with others to the leader.
    let put_much = Op::RequestPut(PutRequest {
        key: "much".into(),
        value: vec![b'x'; 70_000].into(),
        ..PutRequest::default()
    });
    let read_all = Op::RequestRange(RangeRequest {
        key: "large/".into(),
        range_end: "large0".into(),
        ..RangeRequest::default()
    });
    let ops = std::iter::once(put_much).chain(std::iter::repeat_n(read_all, 2));
    let success = ops.map(|op| RequestOp { request: Some(op) }).collect();
    let txn = TxnRequest { success, ..TxnRequest::default() };
    let mut answers = Vec::new();
    for _ in 0..6 {
        answers.push(ask_and_take_nothing(&members[1].address, txn.clone()).await.unwrap());
    }
    for member in &members {
        assert_eq!(get(&member.connect().await, "much").await.map(|value| value.len()), Some(70_000));
    }
    put(&channel, "small", "1").await.unwrap();
    let whole = answers.pop().unwrap().message().await.unwrap().unwrap();
    assert_eq!(whole.responses.len(), 3);
    let revoked = LeaseClient::new(channel).lease_revoke(LeaseRevokeRequest { id: 7 }).await;
    assert_eq!(revoked.unwrap_err().message(), "etcdserver: requested lease not found", "an error stays one");
}

#[tokio::test(flavor = "multi_thread")]
async fn of_answers_that_a_client_does_not_take_only_some_are_kept_where_it_has_asked() {
    const CALLS: usize = 400;
    let cluster = Cluster::start();
    let arguments = [PATIENT, "--max-inflight-bytes-per-client=134217728"];
    let [leader, mut follower] = members_with(&cluster, ["a", "b"], &arguments).await;
    put(&leader.connect().await, "large", &"x".repeat(1 << 20)).await.unwrap();
    let read = Op::RequestRange(RangeRequest { key: "large".into(), ..RangeRequest::default() });
    let txn = TxnRequest { success: vec![RequestOp { request: Some(read) }], ..TxnRequest::default() };
    // So that all are let in before the first answer counts.
    leader.program.signal(Signal::STOP);
    let asked = (0..CALLS).map(|_| ask_and_take_nothing(&follower.address, txn.clone()));
    let wake = async {
        while follower.metric("orlop_forwarding_calls") < Some(CALLS as u64) {
            pause().await;
        }
        leader.program.signal(Signal::CONT);
    };
    let (answers, ()) = tokio::join!(futures_util::future::join_all(asked), wake);
    let (kept, lost): (Vec<_>, Vec<_>) = answers.into_iter().partition(Result::is_ok);
    // Twice the limit, and what the server's threads look at in the same moment.
    assert!((1..320).contains(&kept.len()), "{} answers of 1 MiB are kept", kept.len());
    assert!(lost.into_iter().all(|lost| lost.unwrap_err().message() == "etcdserver: request timed out"));
    follower.program.log_line("answers of another server are thrown away");
    for answer in kept {
        assert_eq!(answer.unwrap().message().await.unwrap().unwrap().responses.len(), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_that_never_come_whole_hold_up_nobody_else() {
    // As many as one server forwards at a time.
    const CALLS: u64 = 8192;
    let cluster = Cluster::start();
    let [_leader, follower] = members_with(&cluster, ["a", "b"], &[PATIENT]).await;
    let silent = follower.connect().await;
    let calls: FuturesUnordered<_> = (0..CALLS)
        .map(|_| {
            let mut client = Grpc::new(silent.clone());
            async move {
                client.ready().await.unwrap();
                let nothing = Request::new(tokio_stream::pending::<PutRequest>());
                let path = "/etcdserverpb.KV/Put".parse().unwrap();
                let codec = ProstCodec::<_, PutResponse>::default();
                client.client_streaming(nothing, path, codec).await.map(drop)
            }
        })
        .collect();
    let first = tokio::task::spawn(calls.into_future());
    while follower.metric(PUTS_BEGUN) != Some(CALLS) {
        pause().await;
    }
    put(&follower.connect().await, "k", "1").await.unwrap();
    assert!(!first.is_finished(), "the put had to wait until one of them was given up");
    first.abort();
}
