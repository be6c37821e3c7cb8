//! Connections in memory.

mod hand_over;

use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use base::{ManualClock, SeededRandom, Supervisor};
use engine::MemoryEngine;
use futures_util::FutureExt;
use futures_util::future::{join_all, poll_fn};
use layout::KeySpace;
use partition::{Settings, Store, World};
use prometheus_client::registry::Registry;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::{DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest};
use proto::service::kv_server::Kv;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadBuf, duplex};
use tokio::runtime::Builder;
use tokio::task::coop::unconstrained;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};

use super::*;
use crate::metrics::Metrics;
use crate::rpc::kv::KvService;
use crate::server::Parts;

/// More than a connection takes at once, so that nothing waits for room.
const PIPE_BYTES: usize = 1 << 20;
/// What HTTP/2 begins with, and settings that say nothing.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// Counts how often the server writes.
struct Counting {
    pipe: DuplexStream,
    writes: Arc<AtomicUsize>,
}

impl AsyncRead for Counting {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_read(context, buffer)
    }
}

impl AsyncWrite for Counting {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.writes.fetch_add(1, Ordering::Relaxed);
        Pin::new(&mut self.pipe).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_shutdown(context)
    }
}

pub(crate) async fn server(clock: ManualClock) -> Server {
    let world = World {
        engine: Arc::new(MemoryEngine::new()),
        clock: Arc::new(clock),
        random: Arc::new(SeededRandom::new(7)),
        supervisor: Supervisor::new(Shutdown::new()),
    };
    server_in(world, Settings::new(KeySpace::new("").unwrap())).await
}

pub(crate) async fn server_in(world: World, settings: Settings) -> Server {
    let store = Store::open(world.clone(), settings).await.unwrap();
    let World { engine, clock, random, supervisor } = world;
    let mut registry = Registry::default();
    let metrics = Metrics::new(&mut registry);
    let (config, registry) = (Config::default(), Arc::new(registry));
    let (fleet, permissions, tracing) = (None, None, None);
    Server::new(Parts {
        fleet,
        store,
        engine,
        clock,
        random,
        supervisor,
        permissions,
        tracing,
        config,
        metrics,
        registry,
    })
}

/// A client of a connection that nobody serves yet.
async fn connect(pipe: DuplexStream) -> KvClient<Channel> {
    KvClient::new(channel(pipe).await)
}

async fn channel(pipe: DuplexStream) -> Channel {
    let mut pipe = Some(pipe);
    let connector = tower::service_fn(move |_| {
        let pipe = pipe.take().ok_or(io::Error::from(io::ErrorKind::NotConnected));
        std::future::ready(pipe.map(TokioIo::new))
    });
    Endpoint::from_static("http://x").connect_with_connector(connector).await.unwrap()
}

async fn serve<S>(server: Server, stream: S, stopping: Shutdown)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let peer = SocketAddr::from(([127, 0, 0, 1], 1));
    let connection = Connection {
        shared: server.shared.clone(),
        serves: Serves::Everything,
        peer,
        seat: server.seat(Serves::Everything, peer.ip()).ok().flatten(),
        lead: None,
        turns: None,
    };
    connection.serve(stream, None, stopping, Shutdown::new()).await;
}

/// Reads are over as soon as they begin: no call is ever under way beside another one.
#[tokio::test]
async fn answers_to_what_was_asked_together_go_together() {
    // As orlop's own: there a task that was woken last runs next, which it does not where the test runs.
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let server = runtime.spawn(server(ManualClock::default())).await.unwrap();
    let (ours, pipe) = duplex(PIPE_BYTES);
    let client = connect(ours).await;
    let asked = join_all((0..90).map(|_| {
        let (mut client, range) =
            (client.clone(), RangeRequest { key: "a".into(), ..RangeRequest::default() });
        async move { client.range(range).await.unwrap() }
    }));
    let writes = Arc::<AtomicUsize>::default();
    let served = async {
        // Each turn runs all tasks of this one thread that are ready: then all that is asked lies in the pipe.
        for _ in 0..100 {
            tokio::task::yield_now().await;
        }
        runtime.spawn(serve(server, Counting { pipe, writes: writes.clone() }, Shutdown::new()));
    };
    tokio::join!(asked, served);
    let writes = writes.load(Ordering::Relaxed);
    assert!(writes <= 5, "90 answers took {writes} writes");
    runtime.shutdown_background();
}

#[tokio::test]
async fn calls_about_single_keys_take_no_task_and_those_that_may_bring_much_do() {
    let (ours, pipe) = duplex(PIPE_BYTES);
    let mut serving = pin!(serve(server(ManualClock::default()).await, pipe, Shutdown::new()));
    // The tasks of calls go here, and never run.
    let tasks = Builder::new_current_thread().enable_all().build().unwrap();
    let serving = poll_fn(|context| {
        let _entered = tasks.enter();
        serving.as_mut().poll(context)
    });
    let client = connect(ours).await;
    let asking = async {
        let get = RangeRequest { key: "a".into(), ..RangeRequest::default() };
        let delete = DeleteRangeRequest { key: "a".into(), prev_kv: true, ..DeleteRangeRequest::default() };
        client.clone().put(PutRequest { key: "a".into(), ..PutRequest::default() }).await.unwrap();
        assert_eq!(client.clone().range(get.clone()).await.unwrap().into_inner().count, 1);
        assert_eq!(client.clone().delete_range(delete.clone()).await.unwrap().into_inner().deleted, 1);
        assert_eq!(tasks.metrics().num_alive_tasks(), 0);
        let [mut first, mut second, mut third] = [client.clone(), client.clone(), client];
        tokio::select! {
            _ = first.range(RangeRequest { range_end: "b".into(), ..get.clone() }) => panic!("a list"),
            _ = second.delete_range(DeleteRangeRequest { range_end: "b".into(), ..delete }) => panic!("a deletion"),
            _ = third.range_stream(get) => panic!("a stream"),
            () = async {
                while tasks.metrics().num_alive_tasks() < 3 {
                    tokio::task::yield_now().await;
                }
            } => {}
        }
    };
    tokio::select! {
        () = serving => panic!("the connection has ended"),
        () = asking => {}
    }
    tasks.shutdown_background();
}

#[tokio::test]
async fn a_call_that_has_arrived_when_the_server_stops_is_not_cut_off() {
    let (clock, stopping) = (ManualClock::default(), Shutdown::new());
    let (mut client, pipe) = duplex(PIPE_BYTES);
    let mut serving = Box::pin(serve(server(clock.clone()).await, pipe, stopping.clone()));
    client.write_all(PREFACE).await.unwrap();
    assert!(serving.as_mut().now_or_never().is_none());
    stopping.begin();
    assert!(serving.as_mut().now_or_never().is_none());
    // GET /
    client.write_all(b"\0\0\x03\x01\x05\0\0\0\x01\x82\x84\x86").await.unwrap();
    clock.advance(DRAIN_LOOK_INTERVAL);
    assert!(serving.as_mut().now_or_never().is_none());
}

#[tokio::test]
async fn a_preface_may_come_in_pieces() {
    const SETTINGS: u8 = 4;
    for piece_len in 1..PREFACE.len() {
        let (mut client, pipe) = duplex(PIPE_BYTES);
        let mut serving = Box::pin(serve(server(ManualClock::default()).await, pipe, Shutdown::new()));
        for piece in PREFACE.chunks(piece_len) {
            client.write_all(piece).await.unwrap();
            assert!(unconstrained(serving.as_mut()).now_or_never().is_none(), "pieces of {piece_len}");
        }
        let mut head = [0; 9];
        tokio::select! {
            () = serving => panic!("pieces of {piece_len}: the connection has ended"),
            read = client.read_exact(&mut head) => read.unwrap(),
        };
        assert_eq!(head[3], SETTINGS, "pieces of {piece_len}");
    }
}

/// The library has the time of the runtime.
#[tokio::test(start_paused = true)]
async fn a_connection_that_says_nothing_is_cut_off_and_one_that_idles_is_not() {
    for (said, is_cut_off) in [(&PREFACE[..0], true), (&PREFACE[..23], true), (PREFACE, false)] {
        let (server, (mut client, pipe)) = (server(ManualClock::default()).await, duplex(PIPE_BYTES));
        let cut = server.shared.backend.metrics.clients.cut_connections.clone();
        client.write_all(said).await.unwrap();
        let mut serving = Box::pin(serve(server, pipe, Shutdown::new()));
        assert!(timeout(FIRST_WORD_TIME_MAX - Duration::from_secs(1), serving.as_mut()).await.is_err());
        let has_ended = timeout(FIRST_WORD_TIME_MAX, serving).await.is_ok();
        assert_eq!((has_ended, cut.get()), (is_cut_off, is_cut_off.into()));
    }
}

#[tokio::test]
async fn a_list_that_is_refused_in_its_turn_is_counted() {
    let clock = ManualClock::default();
    let server = server(clock.clone()).await;
    let seat = server.seat(Serves::Everything, [127, 0, 0, 1].into()).unwrap();
    let caller = Caller::new(seat.unwrap(), None);
    let call = caller.begin_call(0).unwrap();
    // An answer that is never taken.
    call.answer(1 << 40);
    let range = RangeRequest { key: "a".into(), range_end: "b".into(), ..RangeRequest::default() };
    let mut list = tonic::Request::new(range);
    list.extensions_mut().insert(caller.clone());
    let kv = KvService(server.shared.backend.clone());
    let mut asked = kv.range(list);
    assert!(asked.as_mut().now_or_never().is_none());
    clock.advance(Duration::from_secs(5));
    assert!(asked.await.is_err());
    assert_eq!(server.shared.backend.metrics.clients.refused_calls.get(), 1);
}

#[tokio::test]
async fn a_write_is_given_up_when_the_server_that_has_forwarded_it_does() {
    let clock = ManualClock::default();
    let kv = KvService(server(clock.clone()).await.shared.backend.clone());
    let put = PutRequest { key: "a".into(), ..PutRequest::default() };
    let mut put = http::Request::builder().header("orlop-time-left", "2000").body(put).unwrap();
    crate::peer::time_left::hear(&mut put);
    // The store does not get to run.
    let mut asked = kv.put(tonic::Request::from_http(put));
    assert!(asked.as_mut().now_or_never().is_none());
    clock.advance(Duration::from_millis(1999));
    assert!(asked.as_mut().now_or_never().is_none());
    clock.advance(Duration::from_millis(1));
    assert_eq!(asked.now_or_never().unwrap().unwrap_err().message(), "etcdserver: request timed out");
}

#[tokio::test]
async fn the_connection_of_a_server_outlives_more_cancelled_calls_than_that_of_a_client() {
    const HEADERS: u8 = 1;
    const GOAWAY: u8 = 7;
    let get = |id: u32| [&b"\0\0\x03\x01\x05"[..], &id.to_be_bytes(), b"\x82\x84\x86"].concat();
    let cancel = |id: u32| [&b"\0\0\x04\x03\0"[..], &id.to_be_bytes(), b"\0\0\0\x08"].concat();
    let last = 4 * u32::try_from(RESET_STREAMS_PENDING_MAX).unwrap() + 1;
    let cancelled = Vec::from_iter((1..last).step_by(2).flat_map(|id| [get(id), cancel(id)].concat()));
    for (serves, expected) in [(Serves::Everything, GOAWAY), (Serves::Peers, HEADERS)] {
        let (server, (mut client, pipe)) = (server(ManualClock::default()).await, duplex(PIPE_BYTES));
        client.write_all(&[PREFACE, &cancelled, &get(last)].concat()).await.unwrap();
        let peer = SocketAddr::from(([127, 0, 0, 1], 1));
        let seat = server.seat(serves, peer.ip()).unwrap();
        let connection =
            Connection { shared: server.shared.clone(), serves, peer, seat, lead: None, turns: None };
        let first_word = async move {
            let mut head = [0; 9];
            while ![HEADERS, GOAWAY].contains(&head[3]) {
                client.read_exact(&mut head).await.unwrap();
                client.read_exact(&mut vec![0; head[2].into()]).await.unwrap();
            }
            head[3]
        };
        let serving = connection.serve(pipe, None, Shutdown::new(), Shutdown::new());
        assert_eq!(tokio::join!(serving, first_word).1, expected);
    }
}

#[tokio::test]
async fn a_connection_takes_the_turns_of_lease_holders_from_its_first_grant_on() {
    let (server, (ours, pipe)) = (server(ManualClock::default()).await, duplex(PIPE_BYTES));
    let (serves, peer) = (Serves::Everything, SocketAddr::from(([127, 0, 0, 1], 1)));
    let (seat, turns) = (server.seat(serves, peer.ip()).unwrap(), ConnectionTurns::new(Arc::default(), true));
    let connection = Connection {
        shared: server.shared.clone(),
        serves,
        peer,
        seat,
        lead: None,
        turns: Some(turns.clone()),
    };
    let asking = async {
        let channel = channel(ours).await;
        let put = PutRequest { key: "a".into(), ..PutRequest::default() };
        KvClient::new(channel.clone()).put(put).await.unwrap();
        assert!(!turns.holds_leases());
        LeaseClient::new(channel).lease_grant(LeaseGrantRequest { ttl: 60, id: 0 }).await.unwrap();
        assert!(turns.holds_leases());
    };
    tokio::join!(connection.serve(pipe, None, Shutdown::new(), Shutdown::new()), asking);
}

#[tokio::test]
async fn the_kernel_queues_little_of_what_goes_to_another_server() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    tune(&stream, Serves::Peers);
    assert_ne!(SockRef::from(&stream).tcp_notsent_lowat().unwrap(), 0);
}

/// All that a client gets who says this and then stands still, from a server that stops.
async fn heard_by_one_that_stands_still(said: &[u8]) -> Vec<u8> {
    let (clock, stop, (mut client, pipe)) = (ManualClock::default(), Shutdown::new(), duplex(PIPE_BYTES));
    client.write_all(said).await.unwrap();
    let mut serving = pin!(serve(server(clock.clone()).await, pipe, stop.clone()));
    while timeout(Duration::from_millis(1), serving.as_mut()).await.is_err() {
        stop.begin();
        clock.advance(DRAIN_LOOK_INTERVAL);
    }
    let mut heard = Vec::new();
    client.read_to_end(&mut heard).await.unwrap();
    heard
}

#[tokio::test(start_paused = true)]
async fn a_client_that_does_not_answer_the_goodbye_is_told_which_call_was_its_last() {
    let get = |stream: u8| [b"\0\0\x03\x01\x05\0\0\0", &[stream][..], b"\x82\x84\x86"].concat();
    let goaway = |last: u8| [b"\0\0\x08\x07\0\0\0\0\0\0\0\0", &[last][..], b"\0\0\0\0"].concat();
    assert!(heard_by_one_that_stands_still(PREFACE).await.ends_with(&goaway(0)));
    assert!(
        heard_by_one_that_stands_still(&[PREFACE, &get(1), &get(3)].concat()).await.ends_with(&goaway(3))
    );
    let of_http1 = heard_by_one_that_stands_still(b"GET /livez HTTP/1.1\r\n").await;
    assert!(!of_http1.contains(&0), "{of_http1:?}");
}
