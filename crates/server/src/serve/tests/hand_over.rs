//! A leader that stops. The engine's clock stands still, so no lease runs out: another one leads only if the lead is given up.

use bytes::Bytes;
use h2::SendStream;
use h2::client::{ResponseFuture, SendRequest};
use model::{Op, Txn};
use partition::LeaderLease;
use prost::Message;
use proto::codec::{PREFIX_BYTES, framed};
use proto::etcdserverpb::{HashKvRequest, LeaseGrantRequest, RangeResponse};
use tonic::{Code, Status};

use super::*;
use crate::convert::from_proto;
use crate::grpc::impatient::MESSAGE_REST_TIME_MAX;

/// A leader, and another server that would like to be it.
struct Two {
    leader: Server,
    next: Store,
    clock: ManualClock,
}

impl Two {
    async fn start() -> Two {
        let clock = ManualClock::default();
        let world = World {
            engine: Arc::new(MemoryEngine::new().with_time(|| Duration::from_secs(1))),
            clock: Arc::new(clock.clone()),
            random: Arc::new(SeededRandom::new(7)),
            supervisor: Supervisor::new(Shutdown::new()),
        };
        let leader_lease = Some(LeaderLease { length: Duration::from_secs(2) });
        let settings =
            Settings { leader_lease, cache_bytes_max: 0, ..Settings::new(KeySpace::new("").unwrap()) };
        let leader = server_in(world.clone(), settings.clone()).await;
        let world = World { supervisor: Supervisor::new(Shutdown::new()), ..world };
        let (next, candidate) = Store::join(world.clone(), settings, Default::default()).await.unwrap();
        world.supervisor.spawn("candidate", TaskKind::Essential, candidate.lead());
        Two { leader, next, clock }
    }

    /// A connection to the leader, which says GOAWAY when that stops.
    async fn connect(&self) -> SendRequest<Bytes> {
        let Shared { backend, supervisor, .. } = self.leader.shared.as_ref();
        self.connect_with(backend.hand_over.keep_lead(), supervisor.shutdown().clone()).await
    }

    /// As of a client to which the GOAWAY is still on its way.
    async fn connect_from_afar(&self) -> SendRequest<Bytes> {
        self.connect_with(None, Shutdown::new()).await
    }

    async fn connect_with(&self, lead: Option<KeepsLead>, stop: Shutdown) -> SendRequest<Bytes> {
        let serves = Serves::Everything;
        let (peer, (ours, pipe)) = (SocketAddr::from(([127, 0, 0, 1], 1)), duplex(PIPE_BYTES));
        let (shared, seat) = (self.leader.shared.clone(), self.leader.seat(serves, peer.ip()).unwrap());
        let turns = task_turns(&shared, serves);
        let serving =
            Connection { shared, serves, peer, seat, lead, turns }.serve(pipe, None, stop, Shutdown::new());
        let (client, connection) = h2::client::handshake(ours).await.unwrap();
        let both = async { tokio::join!(serving, connection).1 };
        self.leader.shared.supervisor.spawn("connection", TaskKind::Request, both);
        client
    }

    async fn stop(&self) {
        at_rest().await;
        self.leader.shared.supervisor.shutdown().begin();
    }

    async fn is_handed_over_after(&self, time: Duration) -> bool {
        at_rest().await;
        self.clock.advance(time);
        at_rest().await;
        self.next.look_now();
        at_rest().await;
        *self.next.leading().borrow()
    }
}

/// tokio's paused clock moves when no task can go on.
async fn at_rest() {
    let _ = tokio::time::timeout(Duration::from_millis(1), std::future::pending::<()>()).await;
}

/// A call whose message is not sent yet.
struct Begun(ResponseFuture, SendStream<Bytes>);

impl Begun {
    async fn new(client: &SendRequest<Bytes>, method: &str) -> Begun {
        let request = hyper::Request::post(format!("http://x/etcdserverpb.{method}"));
        let request = request.header("content-type", "application/grpc").body(()).unwrap();
        let (response, body) = client.clone().ready().await.unwrap().send_request(request, false).unwrap();
        Begun(response, body)
    }

    async fn error_of(self, message: &impl Message) -> Code {
        let Begun(response, mut body) = self;
        body.send_data(framed(message).unwrap(), true).unwrap();
        let (head, mut body) = response.await.unwrap().into_parts();
        assert_eq!(body.data().await.transpose().unwrap(), None);
        Status::from_header_map(&body.trailers().await.unwrap().unwrap_or(head.headers)).unwrap().code()
    }

    async fn answer_to(self, message: &impl Message) -> Bytes {
        let Begun(response, mut body) = self;
        body.send_data(framed(message).unwrap(), true).unwrap();
        let answer = response.await.unwrap().into_body().data().await.expect("an answer, and no error");
        answer.unwrap().slice(PREFIX_BYTES..)
    }
}

fn get() -> RangeRequest {
    RangeRequest { key: "k".into(), ..RangeRequest::default() }
}

fn put() -> PutRequest {
    PutRequest { key: "k".into(), value: "v".into(), ..PutRequest::default() }
}

#[tokio::test(start_paused = true)]
async fn reads_that_were_begun_keep_nobody_from_leading_and_are_answered_all_the_same() {
    let two = Two::start().await;
    let client = two.connect().await;
    Begun::new(&client, "KV/Put").await.answer_to(&put()).await;
    let range = Begun::new(&client, "KV/Range").await;
    let stream = Begun::new(&client, "KV/RangeStream").await;
    let hash = Begun::new(&client, "Maintenance/HashKV").await;
    two.stop().await;
    assert!(!two.is_handed_over_after(Duration::ZERO).await, "calls may be on their way");
    assert!(two.is_handed_over_after(LATE_CALLS_TIME_MAX).await);
    assert_eq!(RangeResponse::decode(range.answer_to(&get()).await).unwrap().kvs[0].value, "v");
    stream.answer_to(&get()).await;
    hash.answer_to(&HashKvRequest::default()).await;
}

#[tokio::test(start_paused = true)]
async fn a_write_that_was_begun_is_waited_for() {
    let two = Two::start().await;
    let client = two.connect().await;
    let (write, _read) = (Begun::new(&client, "KV/Put").await, Begun::new(&client, "KV/Range").await);
    two.stop().await;
    assert!(!two.is_handed_over_after(LATE_CALLS_TIME_MAX).await);
    write.answer_to(&put()).await;
    assert!(two.is_handed_over_after(Duration::ZERO).await);
    assert_eq!(two.next.keys.revision().get(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_write_is_waited_for_whose_rest_comes_soon() {
    let two = Two::start().await;
    let Begun(response, mut body) = Begun::new(&two.connect().await, "KV/Put").await;
    let mut message = framed(&put()).unwrap();
    assert!(
        !two.is_handed_over_after(2 * MESSAGE_REST_TIME_MAX).await,
        "before the stop it may take its time"
    );
    body.send_data(message.split_to(1), false).unwrap();
    two.stop().await;
    let pause = MESSAGE_REST_TIME_MAX / (message.len() as u32 + 1);
    while !message.is_empty() {
        assert!(!two.is_handed_over_after(pause).await);
        body.send_data(message.split_to(1), message.is_empty()).unwrap();
    }
    response.await.unwrap();
    assert!(two.is_handed_over_after(Duration::ZERO).await);
    assert_eq!(two.next.keys.revision().get(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_write_that_trickles_in_is_refused_and_has_not_happened() {
    let two = Two::start().await;
    let Begun(response, mut body) = Begun::new(&two.connect().await, "KV/Put").await;
    let mut message = framed(&put()).unwrap();
    two.stop().await;
    at_rest().await;
    for is_over in [false, false, false, true] {
        body.send_data(message.split_to(1), false).unwrap();
        assert_eq!(two.is_handed_over_after(MESSAGE_REST_TIME_MAX / 4).await, is_over);
    }
    assert_eq!(response.await.unwrap_err().reason(), Some(h2::Reason::REFUSED_STREAM));
    assert_eq!(two.next.keys.revision().get(), 1);
}

/// Also where all but the end of the stream has come: the client will send it again.
#[tokio::test(start_paused = true)]
async fn a_write_whose_client_stands_still_is_refused_and_has_not_happened() {
    let (put, grant) = (framed(&put()).unwrap(), framed(&LeaseGrantRequest { ttl: 60, id: 7 }).unwrap());
    for (method, sent) in [("KV/Put", put.slice(..7)), ("KV/Put", put), ("Lease/LeaseGrant", grant)] {
        let two = Two::start().await;
        let Begun(response, mut body) = Begun::new(&two.connect().await, method).await;
        body.send_data(sent, false).unwrap();
        two.stop().await;
        assert!(two.is_handed_over_after(MESSAGE_REST_TIME_MAX).await, "{method}");
        assert_eq!(response.await.unwrap_err().reason(), Some(h2::Reason::REFUSED_STREAM));
        assert_eq!((two.next.keys.revision().get(), two.next.system.leases().len()), (1, 0));
    }
}

/// A read would miss what the next leader has acknowledged.
#[tokio::test(start_paused = true)]
async fn what_comes_after_the_hand_over_is_refused_as_never_begun() {
    let two = Two::start().await;
    let client = two.connect_from_afar().await;
    two.stop().await;
    assert!(two.is_handed_over_after(Duration::ZERO).await);
    for method in ["KV/Range", "KV/Put"] {
        let Begun(response, mut body) = Begun::new(&client, method).await;
        body.send_data(framed(&get()).unwrap(), true).unwrap();
        assert_eq!(response.await.unwrap_err().reason(), Some(h2::Reason::REFUSED_STREAM));
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_was_replaced_before_it_stopped_answers_no_read() {
    let two = Two::start().await;
    two.leader.shared.backend.store.system.give_up();
    assert!(two.is_handed_over_after(Duration::ZERO).await);
    let read = Begun::new(&two.connect_from_afar().await, "KV/Range").await;
    two.stop().await;
    at_rest().await;
    assert_eq!(read.error_of(&get()).await, Code::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn a_read_whose_values_the_next_leader_has_reclaimed_is_to_be_asked_elsewhere() {
    let two = Two::start().await;
    let client = two.connect().await;
    Begun::new(&client, "KV/Put").await.answer_to(&put()).await;
    let reads = [Begun::new(&client, "KV/Range").await, Begun::new(&client, "KV/RangeStream").await];
    two.stop().await;
    assert!(two.is_handed_over_after(LATE_CALLS_TIME_MAX).await);
    let Store { keys, system, .. } = &two.next;
    for _ in 0..2 {
        keys.txn(Txn::only(Op::Put(from_proto::put(put()).unwrap()))).await.unwrap();
    }
    system.compact(keys.revision()).await.unwrap();
    keys.reclaimed(keys.revision()).await.unwrap();
    for read in reads {
        assert_eq!(read.error_of(&get()).await, Code::Unavailable);
    }
}
