use std::sync::Arc;

use base::{ManualClock, Shutdown};
use futures_util::{FutureExt, stream};
use http::Request;
use http_body_util::{BodyExt, Full};
use proptest::prelude::*;
use proto::codec::framed;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{PutRequest, ResponseHeader, WatchCreateRequest, WatchRequest};
use tonic::Code;
use tonic_health::server::HealthReporter;

use super::*;
use crate::clients::{Caller, Clients};
use crate::config::ClientLimits;
use crate::grpc::paths::{PUT, WATCH};
use crate::grpc::pieces::{Offered, Pieces};
use crate::grpc::response_body::Counted;
use crate::grpc::services::{Services, answered};
use crate::serve::tests::server;

const LARGE: usize = SHARED_VALUE_BYTES_MIN;

fn body_of(responses: impl IntoIterator<Item = Result<WatchResponse, Status>>) -> WatchBody {
    WatchBody::new(stream::iter(Vec::from_iter(responses)).boxed())
}

fn with_values(sizes: &[usize]) -> WatchResponse {
    let event = |&size: &usize| Event { kv: Some(vec![7; size].into()), ..Event::default() };
    WatchResponse { events: sizes.iter().map(event).collect(), ..WatchResponse::default() }
}

/// All frames of data, and the status behind them.
fn sent(mut body: impl Body<Data = Bytes, Error = Status> + Unpin) -> (Vec<Bytes>, Code) {
    let mut frames = Vec::new();
    loop {
        match body.frame().now_or_never().unwrap().unwrap().unwrap().into_data() {
            Ok(data) => frames.push(data),
            Err(end) => {
                assert!(body.frame().now_or_never().unwrap().is_none());
                return (frames, Status::from_header_map(end.trailers_ref().unwrap()).unwrap().code());
            }
        }
    }
}

fn any_response() -> impl Strategy<Value = WatchResponse> {
    let value = || {
        let size = prop_oneof![0..200_usize, LARGE - 2..LARGE + 2];
        proptest::option::of((any::<u8>(), size).prop_map(|(byte, size)| Bytes::from(vec![byte; size])))
    };
    let event = (0..2, value(), value()).prop_map(|(r#type, kv, prev_kv)| Event { r#type, kv, prev_kv });
    (any::<(Option<i64>, i64, [bool; 3], i64)>(), "a?", proptest::collection::vec(event, 0..4)).prop_map(
        |((revision, watch_id, [created, canceled, fragment], compact_revision), cancel_reason, events)| {
            let header = revision.map(|revision| ResponseHeader { revision, ..ResponseHeader::default() });
            WatchResponse {
                header,
                watch_id,
                created,
                canceled,
                compact_revision,
                cancel_reason,
                fragment,
                events,
            }
        },
    )
}

proptest! {
    #[test]
    fn the_bytes_are_those_of_prost_and_an_error_comes_behind_all_of_them(
        responses in proptest::collection::vec(any_response(), 0..5),
        fails: bool,
    ) {
        let expected = Vec::from_iter(responses.iter().flat_map(|response| framed(response).unwrap()));
        let end = [Err(Status::unavailable("")), Ok(with_values(&[1]))].into_iter().filter(|_| fails);
        let (frames, code) = sent(body_of(responses.into_iter().map(Ok).chain(end)));
        prop_assert!(frames.concat() == expected && !frames.contains(&Bytes::new()));
        prop_assert_eq!(code, if fails { Code::Unavailable } else { Code::Ok });
    }
}

#[test]
fn small_responses_that_are_there_go_together_and_no_more_are_made_than_a_frame_takes() {
    let (frames, _) = sent(body_of(vec![Ok(with_values(&[1 << 10])); 40]));
    let each = framed(&with_values(&[1 << 10])).unwrap().len();
    assert_eq!(Vec::from_iter(frames.iter().map(Bytes::len)), [32 * each, 8 * each]);
}

#[tokio::test]
async fn the_watchers_of_a_large_value_are_sent_the_same_memory() {
    let server = server(ManualClock::default()).await;
    let services = Services::new(&server.shared.backend, &HealthReporter::new());
    let call = async |service, path, message: Bytes| {
        let request = Request::post(path).body(tonic::body::Body::new(Full::new(message))).unwrap();
        answered(services.call(service, request).await).into_body()
    };
    let create = WatchCreateRequest { key: "a".into(), ..WatchCreateRequest::default() };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut streams = Vec::new();
    for _ in 0..2 {
        let mut stream = call("etcdserverpb.Watch", WATCH, framed(&create).unwrap()).await;
        stream.frame().await.unwrap().unwrap();
        streams.push(stream);
    }
    let put = PutRequest { key: "a".into(), value: vec![7; LARGE].into(), ..PutRequest::default() };
    call("etcdserverpb.KV", PUT, framed(&put).unwrap()).await;
    let mut values = Vec::new();
    for stream in &mut streams {
        let mut next = async || stream.frame().await.unwrap().unwrap().into_data().unwrap();
        assert!(next().await.len() < LARGE);
        values.push(next().await);
    }
    assert_eq!(values[0].as_ptr(), values[1].as_ptr());
}

/// Else the streams of a client that reads none could each keep a response that nobody counts.
#[test]
fn all_of_a_response_counts_against_its_client_from_its_first_frame_on_and_once() {
    let limits = ClientLimits::default();
    let seat = Clients::new(limits.clone()).connect("192.0.2.1".parse().unwrap()).unwrap();
    let (caller, response) = (Caller::new(seat, None), with_values(&[LARGE, 100, 2 * LARGE]));
    let has_counted = |bytes: usize| {
        let room = limits.bytes_per_client_max - bytes;
        caller.client().has_room(room) && !caller.client().has_room(room + 1)
    };
    let (bytes, clock) = (framed(&response).unwrap().len(), Arc::new(ManualClock::default()));
    let body = tonic::body::Body::new(body_of(vec![Ok(response); 2]));
    let offered = Offered::new(caller.begin_call(0).unwrap(), &body, clock.clone());
    let mut pieces = Pieces::new(Counted::elsewhere(clock).around(body, None, None), Some(offered));
    for _ in 0..2 {
        let mut untaken = Vec::new();
        for _ in 0..4 {
            untaken.push(pieces.frame().now_or_never());
            assert!(has_counted(bytes));
        }
        drop(untaken);
        assert!(has_counted(0));
    }
}

#[tokio::test]
async fn a_stream_that_would_be_compressed_is_refused() {
    let server = server(ManualClock::default()).await;
    let services = Services::new(&server.shared.backend, &HealthReporter::new());
    let request = Request::post(WATCH).header("grpc-encoding", "gzip").body(tonic::body::Body::empty());
    let refusal = answered(services.call("etcdserverpb.Watch", request.unwrap()).await);
    assert_eq!(Status::from_header_map(refusal.headers()).unwrap().code(), Code::Unimplemented);
}

#[test]
fn a_server_that_stops_ends_the_stream_between_two_messages() {
    let (response, stopping) = (with_values(&[2 * LARGE, LARGE]), Shutdown::new());
    let body = tonic::body::Body::new(body_of(vec![Ok(response.clone()); 2]));
    let counted = Counted::elsewhere(Arc::new(ManualClock::default()));
    let mut body = counted.around(body, None, Some(stopping.clone()));
    let first = body.frame().now_or_never().unwrap().unwrap().unwrap().into_data().unwrap();
    stopping.begin();
    let (rest, code) = sent(body);
    assert_eq!(
        ([&first[..], &rest.concat()].concat(), code),
        (framed(&response).unwrap().into(), Code::Unavailable)
    );
}
