use std::convert::Infallible;

use base::{ManualClock, SeededRandom, Shutdown, Supervisor};
use bytes::Bytes;
use engine::MemoryEngine;
use engine::fault::{FaultEngine, Hold};
use futures_util::stream::BoxStream;
use http_body::Frame;
use http_body_util::StreamBody;
use layout::KeySpace;
use layout::map::PartitionMap;
use model::{Key, LeaseId, Op, PutLease, PutOp, PutValue, Txn};
use partition::{BatchLimits, Settings, World};
use proto::codec::{SmallCodec, framed};
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCancelRequest, WatchCreateRequest, WatchProgressRequest};
use proto::service::watch_server::Watch;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::codec::Codec;

use super::*;
use crate::serve::tests::server_in;
use crate::watch::WatchService;
use crate::watch::progress::PROGRESS_WAIT_TIME_MAX;

const PROGRESS: RequestUnion = RequestUnion::ProgressRequest(WatchProgressRequest {});

/// A stream with a watcher of a key that nobody writes, on a store with a log for the keys below "m" and one for the others.
struct Watching {
    clock: ManualClock,
    engine: Arc<FaultEngine>,
    backend: Arc<Backend>,
    requests: mpsc::UnboundedSender<Bytes>,
    responses: BoxStream<'static, Result<WatchResponse, Status>>,
}

impl Watching {
    async fn new() -> Watching {
        let (clock, engine) =
            (ManualClock::default(), Arc::new(FaultEngine::new(Arc::new(MemoryEngine::new()))));
        let world = World {
            engine: engine.clone(),
            clock: Arc::new(clock.clone()),
            random: Arc::new(SeededRandom::new(1)),
            supervisor: Supervisor::new(Shutdown::new()),
        };
        let settings = Settings {
            partitions: PartitionMap::split_at(&[Key::new("m").unwrap()]).unwrap(),
            batch: BatchLimits { spans_partitions: false, ..BatchLimits::default() },
            ..Settings::new(KeySpace::default())
        };
        let backend = server_in(world, settings).await.shared.backend.clone();
        let (requests, sent) = mpsc::unbounded_channel();
        let frames = UnboundedReceiverStream::new(sent).map(|bytes| Ok::<_, Infallible>(Frame::data(bytes)));
        let decoder = SmallCodec::<WatchRequest, WatchRequest>::default().decoder();
        let call = tonic::Request::new(Streaming::new_request(decoder, StreamBody::new(frames), None, None));
        let responses = WatchService::new(backend.clone()).watch(call).await.unwrap().into_inner();
        let mut watching = Watching { clock, engine, backend, requests, responses };
        watching.send([create()]);
        assert!(watching.heard().await.unwrap().created);
        watching
    }

    /// In one frame.
    fn send(&self, requests: impl IntoIterator<Item = RequestUnion>) {
        let message = |request| framed(&WatchRequest { request_union: Some(request) }).unwrap();
        self.requests.send(requests.into_iter().flat_map(message).collect()).unwrap();
    }

    /// The next response, if there is one when all has run that can.
    async fn heard(&mut self) -> Option<WatchResponse> {
        for _ in 0..100 {
            if let Some(response) = self.responses.next().now_or_never() {
                return Some(response.unwrap().unwrap());
            }
            tokio::task::yield_now().await;
        }
        None
    }

    /// The revision that the next response tells as that of the whole stream.
    async fn progress(&mut self) -> Option<i64> {
        let response = self.heard().await?;
        assert_eq!(response.watch_id, NO_WATCHER);
        Some(response.header.unwrap().revision)
    }

    /// Has revision 3 acknowledged. It is not visible before the commit of revision 2 is released.
    async fn acknowledge_ahead(&self) -> Hold {
        let (keys, slow) = (&self.backend.store.keys, self.engine.hold_next_commit());
        let mut below = pin!(keys.txn(put("a")));
        let above = async {
            slow.reached().await;
            keys.txn(put("z")).await.unwrap().revision.get()
        };
        tokio::select! {
            _ = &mut below => panic!("its commit is held"),
            above = above => assert_eq!(above, 3),
        }
        slow
    }
}

fn create() -> RequestUnion {
    RequestUnion::CreateRequest(WatchCreateRequest {
        key: "idle".into(),
        start_revision: 1,
        ..Default::default()
    })
}

fn put(key: &'static str) -> Txn {
    let (value, lease) = (PutValue::Set("v".into()), PutLease::Set(LeaseId::NONE));
    Txn::only(Op::Put(PutOp { key: Key::new(key).unwrap(), value, lease, return_previous: false }))
}

#[tokio::test]
async fn progress_is_told_through_what_was_acknowledged_before_the_request() {
    let mut watching = Watching::new().await;
    let slow = watching.acknowledge_ahead().await;
    watching.send([PROGRESS]);
    assert_eq!(watching.progress().await, None);
    slow.release();
    assert_eq!(watching.progress().await, Some(3));
    assert_eq!(watching.progress().await, None);
}

#[tokio::test]
async fn or_soon_as_far_as_the_server_is_and_other_requests_do_not_wait_for_that() {
    let mut watching = Watching::new().await;
    let _stuck = watching.acknowledge_ahead().await;
    watching.send([PROGRESS, create()]);
    assert!(watching.heard().await.unwrap().created);
    assert_eq!(watching.progress().await, None);
    watching.clock.advance(PROGRESS_WAIT_TIME_MAX);
    assert_eq!(watching.progress().await, Some(1));
}

#[tokio::test]
async fn requests_for_progress_that_come_during_a_wait_share_the_next_one() {
    let mut watching = Watching::new().await;
    let slow = watching.acknowledge_ahead().await;
    watching.send([PROGRESS; 1000]);
    assert_eq!(watching.progress().await, None);
    watching.clock.advance(PROGRESS_WAIT_TIME_MAX);
    assert_eq!((watching.progress().await, watching.progress().await), (Some(1), None));
    slow.release();
    assert_eq!((watching.progress().await, watching.progress().await), (Some(3), None));
}

#[tokio::test]
async fn other_tasks_run_between_thousands_of_requests_that_have_no_answer() {
    let mut watching = Watching::new().await;
    let of_nobody = RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 7 });
    watching.send(std::iter::repeat_n(of_nobody, 2000).chain([create()]));
    let (mut next, mut turns) = (watching.responses.next(), 0);
    let response = poll_fn(|context| {
        turns += 1;
        next.poll_unpin(context)
    });
    assert!(response.await.unwrap().unwrap().created);
    assert!(turns > 10, "{turns} turns");
}
