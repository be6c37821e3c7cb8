//! A server's connections as if it were of version 0.1: whatever that did not know yet is taken out of the messages between
//! it and the others, on their way.

#![allow(clippy::unwrap_used, reason = "a test whose equipment breaks has failed")]
#![allow(clippy::disallowed_methods, reason = "its connections are tasks of the test, and end with it")]

mod strip;

use std::error::Error;
use std::pin::{Pin, pin};
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use futures_util::stream::{self, StreamExt};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http2 as client;
use hyper::header::HeaderValue;
use hyper::server::conn::http2 as server;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use proto::codec::PREFIX_BYTES;
use tokio::net::{TcpListener, TcpStream};
use tonic::Code;

pub use strip::Known;

type Body = StreamBody<Pin<Box<dyn stream::Stream<Item = Result<Frame<Bytes>, hyper::Error>> + Send>>>;

/// Where the others reach the server, in both directions.
pub struct Older {
    pub address: String,
}

impl Older {
    /// In front of the server that will listen at `target`. Of its messages only what is `known` arrives.
    pub async fn start(target: String, known: Known) -> Older {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let known = Arc::new(known);
        tokio::task::spawn(async move {
            while let Ok((near, _)) = listener.accept().await {
                near.set_nodelay(true).unwrap();
                tokio::task::spawn(connect(near, target.clone(), known.clone()));
            }
        });
        Older { address }
    }
}

/// Serves one connection, over one to the server; both end together.
async fn connect(near: TcpStream, target: String, known: Arc<Known>) {
    let Ok(far) = TcpStream::connect(&target).await else { return };
    far.set_nodelay(true).unwrap();
    let handshake = client::handshake::<_, _, Body>(TokioExecutor::new(), TokioIo::new(far)).await;
    let Ok((sender, far)) = handshake else { return };
    let service = service_fn(move |request: Request<Incoming>| {
        let (sender, known) = (sender.clone(), known.clone());
        async move {
            let path = request.uri().path().to_owned();
            if known.lacks(&path) {
                return Ok(unimplemented());
            }
            let request = request.map(|body| filtered(body, known.clone(), known.request_of(&path)));
            let response = send(sender, request).await?;
            let of_response = known.response_of(&path);
            Ok::<_, h2::Error>(response.map(|body| filtered(body, known, of_response)))
        }
    });
    let near = server::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(near), service);
    let mut near = pin!(near);
    tokio::select! {
        _ = &mut near => return,
        _ = far => near.as_mut().graceful_shutdown(),
    }
    // What the server has answered is still on its way.
    let _ = near.await;
}

/// What an older server answers to a method that it does not have.
fn unimplemented() -> Response<Body> {
    let mut response = Response::new(StreamBody::new(stream::empty().boxed()));
    let headers = response.headers_mut();
    headers.insert("content-type", HeaderValue::from_static("application/grpc"));
    headers.insert("grpc-status", HeaderValue::from(Code::Unimplemented as i32));
    response
}

/// Sends a request on. One that the server certainly has not looked at is refused here too: then it can be sent elsewhere.
async fn send(
    mut sender: client::SendRequest<Body>,
    request: Request<Body>,
) -> Result<Response<Incoming>, h2::Error> {
    let refused = || h2::Error::from(h2::Reason::REFUSED_STREAM);
    sender.ready().await.map_err(|_| refused())?;
    sender.try_send_request(request).await.map_err(|error| {
        let cause = error.error().source().and_then(|cause| cause.downcast_ref::<h2::Error>());
        let is_refused =
            |cause: &h2::Error| cause.is_go_away() || cause.reason() == Some(h2::Reason::REFUSED_STREAM);
        match error.message().is_some() || cause.is_some_and(is_refused) {
            true => refused(),
            false => h2::Reason::INTERNAL_ERROR.into(),
        }
    })
}

/// A body whose messages have nothing in them that is not known of this type; as it is where they are of no such type.
fn filtered(body: Incoming, known: Arc<Known>, message: Option<String>) -> Body {
    let filter = Filter { known, message, rest: BytesMut::new() };
    let frames = stream::unfold((body, filter), |(mut body, mut filter)| async move {
        let frame = body.frame().await?;
        Some((frame.map(|frame| filter.pass(frame)), (body, filter)))
    });
    StreamBody::new(frames.boxed())
}

struct Filter {
    known: Arc<Known>,
    message: Option<String>,
    /// The beginning of a message whose end has not come.
    rest: BytesMut,
}

impl Filter {
    fn pass(&mut self, frame: Frame<Bytes>) -> Frame<Bytes> {
        let Some(message) = &self.message else { return frame };
        let data = match frame.into_data() {
            Ok(data) => data,
            // Trailers: every message has come.
            Err(frame) => return frame,
        };
        self.rest.extend_from_slice(&data);
        let mut passed = BytesMut::new();
        while self.rest.len() >= PREFIX_BYTES {
            let length = (&self.rest[1..PREFIX_BYTES]).get_u32() as usize;
            if self.rest.len() < PREFIX_BYTES + length {
                break;
            }
            let whole = self.rest.split_to(PREFIX_BYTES + length);
            assert_eq!(whole[0], 0, "members do not compress");
            let stripped = self.known.strip(message, &whole[PREFIX_BYTES..]);
            passed.extend_from_slice(&[0]);
            passed.extend_from_slice(&(stripped.len() as u32).to_be_bytes());
            passed.extend_from_slice(&stripped);
        }
        Frame::data(passed.freeze())
    }
}
