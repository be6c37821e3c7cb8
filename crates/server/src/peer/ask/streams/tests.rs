//! A leader of the test's, which answers each question with its own number as the revision.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use base::{ManualClock, Shutdown, Supervisor, TaskKind};
use fleet::{LinkSettings, Peer};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use proto::codec::SmallCodec;
use tokio::net::TcpListener;
use tokio::sync::Notify;
use tonic::body::Body;
use tonic::server::{Grpc, StreamingService};

use super::*;

/// The question that is refused.
const REFUSED: u64 = 100;
/// And the one that is answered only when the test says so.
const HELD: u64 = 101;

#[derive(Clone, Default)]
struct Leader {
    is_older: bool,
    calls: Arc<Mutex<Vec<String>>>,
    holds: Arc<Notify>,
    goes_on: Arc<Notify>,
}

impl StreamingService<ConfirmRequest> for Leader {
    type Response = ConfirmResponse;
    type ResponseStream = tonic::codegen::BoxStream<ConfirmResponse>;
    type Future = std::future::Ready<Result<Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, request: tonic::Request<Streaming<ConfirmRequest>>) -> Self::Future {
        let leader = self.clone();
        let answers = request.into_inner().then(move |question| leader.clone().answer(question));
        std::future::ready(Ok(Response::new(Box::pin(answers))))
    }
}

impl Leader {
    async fn answer(self, question: Result<ConfirmRequest, Status>) -> Result<ConfirmResponse, Status> {
        let number = question?.cluster_id;
        if number == HELD {
            self.holds.notify_one();
            self.goes_on.notified().await;
        }
        let answer = ConfirmResponse { revision: number.cast_signed(), ..ConfirmResponse::default() };
        if number == REFUSED { Err(Status::unavailable("not now")) } else { Ok(answer) }
    }

    async fn serve(self, request: http::Request<Incoming>) -> Result<http::Response<Body>, Infallible> {
        let method = request.uri().path().strip_prefix("/orlop.peer.v1.Peer/");
        self.calls.lock().extend(method.map(str::to_owned));
        if method.is_none() {
            let mut answer = http::Response::new(Body::empty());
            *answer.headers_mut() = fleet::introduction(7, "a");
            return Ok(answer);
        }
        if self.is_older && method == Some("ConfirmEach") {
            return Ok(Status::unimplemented("").into_http());
        }
        Ok(Grpc::new(SmallCodec::default()).streaming(self, request).await)
    }

    async fn connect(&self) -> Connection {
        let (leader, supervisor) = (self.clone(), Supervisor::new(Shutdown::new()));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        supervisor.spawn("leader", TaskKind::Request, async move {
            let socket = TokioIo::new(listener.accept().await.unwrap().0);
            let service = service_fn(move |request| leader.clone().serve(request));
            http2::Builder::new(TokioExecutor::new()).serve_connection(socket, service).await
        });
        let (mut link, driver) = fleet::link(LinkSettings::new(
            7,
            Arc::new(ManualClock::default()),
            supervisor.clone(),
            Duration::from_secs(3600),
        ));
        let (_peer, known) = tokio::sync::watch::channel(Some(Peer { name: "a".to_owned(), term: 1, url }));
        supervisor.spawn("link", TaskKind::Request, driver.run(known, Shutdown::new()));
        link.changed().await;
        link.connection().unwrap()
    }
}

async fn answer_to(connection: &Connection, number: u64) -> Option<i64> {
    ask(connection, ConfirmRequest { cluster_id: number }).await.ok().map(|answer| answer.revision)
}

#[tokio::test]
async fn questions_take_as_many_calls_as_are_under_way_at_a_time() {
    let leader = Leader::default();
    let connection = leader.connect().await;
    for _ in 0..10 {
        assert_eq!(tokio::join!(answer_to(&connection, 1), answer_to(&connection, 2)), (Some(1), Some(2)));
    }
    assert_eq!(*leader.calls.lock(), ["ConfirmEach"; 2]);
}

#[tokio::test]
async fn the_answer_to_a_question_that_was_given_up_is_not_taken_for_the_next_ones() {
    let leader = Leader::default();
    let connection = leader.connect().await;
    assert_eq!(answer_to(&connection, 1).await, Some(1));
    tokio::select! {
        biased;
        () = leader.holds.notified() => leader.goes_on.notify_one(),
        answer = answer_to(&connection, HELD) => panic!("{answer:?}"),
    }
    assert_eq!(answer_to(&connection, 2).await, Some(2));
}

#[tokio::test]
async fn behind_a_refusal_questions_go_on_a_new_stream() {
    let leader = Leader::default();
    let connection = leader.connect().await;
    for (number, answer) in [(1, Some(1)), (REFUSED, None), (2, Some(2)), (3, Some(3))] {
        assert_eq!(answer_to(&connection, number).await, answer);
    }
    assert_eq!(*leader.calls.lock(), ["ConfirmEach"; 2]);
}

#[tokio::test]
async fn an_older_leader_is_offered_a_stream_once_and_answers_every_question() {
    let leader = Leader { is_older: true, ..Leader::default() };
    let connection = leader.connect().await;
    assert_eq!((answer_to(&connection, 1).await, answer_to(&connection, 2).await), (Some(1), Some(2)));
    assert_eq!(*leader.calls.lock(), ["ConfirmEach", "Confirm", "Confirm"]);
}
