//! What a process answers that cannot serve yet, because its engine is not there.

use std::convert::Infallible;
use std::fmt::Display;
use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base::{Shutdown, SystemClock};
use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use http::{Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tonic::Status;
use tonic::body::Body;
use tracing::debug;

use crate::clients::{OBSERVER_STREAMS_MAX, Observers};
use crate::grpc::is_grpc;
use crate::guard::{Conduct, FrameGuard};
use crate::serve::{Listener, Serves};
use crate::socket::{Socket, speaks_http2_only};

/// A connection that has not said by then what it speaks is left to the server. Probes ask at once.
const SILENT_TIME_MAX: Duration = Duration::from_secs(1);
/// The pause after a connection could not be accepted.
const ACCEPT_RETRY_AFTER: Duration = Duration::from_millis(50);

/// What is waited for; it is asked anew for each answer.
type Why<'a> = &'a (dyn Display + Sync);

/// Runs `work`, and meanwhile says on `listeners` that the process lives and is not ready: `/livez` is ok, `/readyz` and
/// `/health` say `why`. These connections are closed when the work is done. Those of gRPC, and silent ones, wait for the server,
/// or for the next call of this: see [`crate::Socket`].
///
/// Cancel-safety: dropping it drops the work.
pub async fn while_waiting<T>(
    listeners: &[&Listener],
    why: impl Display + Sync,
    work: impl Future<Output = T>,
) -> T {
    tokio::pin!(work);
    // Each by itself: whoever crowds one of them keeps no probe from another.
    let answering = join_all(listeners.iter().map(|listener| answer_on(listener, &why)));
    tokio::select! {
        // What is waited for first: nobody has to be told any more when it is there.
        biased;
        done = &mut work => done,
        // There is no listener: with one this has no end.
        _ = answering => work.await,
    }
}

/// Answers whoever connects with a listener. With too many at a time the oldest goes, as on the server's own port for probes.
async fn answer_on(listener: &Listener, why: Why<'_>) -> Infallible {
    let (places, mut connections) = (Observers::default(), FuturesUnordered::new());
    loop {
        tokio::select! {
            // Whoever has been answered makes room.
            biased;
            Some(()) = connections.next() => {}
            connection = accept(&listener.socket) => {
                connections.push(places.enter().hold(answer_connection(listener, connection, why)));
            }
        }
    }
}

/// The next connection. One that fails is passed over: the real server looks into that.
async fn accept(socket: &Socket) -> (TcpStream, SocketAddr) {
    loop {
        match socket.accept_new().await {
            Ok(connection) => return connection,
            Err(error) => debug!(%error, "a connection could not be accepted"),
        }
        tokio::time::sleep(ACCEPT_RETRY_AFTER).await;
    }
}

async fn answer_connection(listener: &Listener, connection: (TcpStream, SocketAddr), why: Why<'_>) {
    let mut unread = Unread { socket: &listener.socket, connection: Some(connection) };
    let Some((stream, _)) = &unread.connection else { return };
    let speaks_http2_only = speaks_http2_only(stream, listener.tls.is_some());
    let speaks_http2_only = match tokio::time::timeout(SILENT_TIME_MAX, speaks_http2_only).await {
        Ok(Ok(true)) if listener.serves != Serves::Observation => return,
        Err(_) => return,
        Ok(told) => told,
    };
    let Some((stream, peer)) = unread.connection.take() else { return };
    if let Err(error) = speaks_http2_only {
        return debug!(%error, "a connection ended");
    }
    match &listener.tls {
        None => answer_all(stream, why).await,
        Some(tls) => match tls.accept(stream, peer.ip()).await {
            Ok(accepted) => answer_all(accepted.stream, why).await,
            Err(error) => debug!(%error, "a TLS handshake failed"),
        },
    }
}

/// A connection that nobody has read from. Unless it is taken it is kept for the server, also when that comes before the first
/// word of the client.
struct Unread<'a> {
    socket: &'a Socket,
    connection: Option<(TcpStream, SocketAddr)>,
}

impl Drop for Unread<'_> {
    fn drop(&mut self) {
        if let Some(connection) = self.connection.take() {
            self.socket.keep(connection);
        }
    }
}

async fn answer_all<S>(stream: S, why: Why<'_>)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let service = service_fn(|request: Request<Incoming>| {
        let response = answer(&request, &why.to_string());
        async move { Ok::<_, Infallible>(response) }
    });
    let mut builder = Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new());
    builder.http2().timer(TokioTimer::new()).max_concurrent_streams(OBSERVER_STREAMS_MAX);
    // Nobody is asked to connect anew: nothing lasts here.
    let conduct = Conduct::new(Shutdown::new());
    let stream = FrameGuard::new(stream, Arc::new(SystemClock), conduct, Some(OBSERVER_STREAMS_MAX));
    if let Err(error) = builder.serve_connection(TokioIo::new(stream), service).await {
        debug!(error, "a connection ended");
    }
}

fn answer<B>(request: &Request<B>, why: &str) -> Response<Body> {
    if is_grpc(request) {
        return Status::unavailable(format!("etcdserver: not ready: {why}")).into_http();
    }
    let (status, text) = match request.uri().path() {
        path if path == "/livez" || path.starts_with("/livez/") => (StatusCode::OK, "ok\n".to_owned()),
        path if path == "/readyz" || path.starts_with("/readyz/") => {
            (StatusCode::SERVICE_UNAVAILABLE, format!("[-]engine failed: {why}\n"))
        }
        "/health" => {
            let reason = crate::http::json_string(why);
            (StatusCode::SERVICE_UNAVAILABLE, format!("{{\"health\":\"false\",\"reason\":{reason}}}\n"))
        }
        _ => (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {why}\n")),
    };
    let mut response = Response::new(Body::new(Full::new(Bytes::from(text))));
    *response.status_mut() = status;
    let kind = header::HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(header::CONTENT_TYPE, kind);
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    #[tokio::test]
    async fn trailers_end_the_connection_here_too() {
        const GET: &[u8] = b"\0\0\x03\x01\x04\0\0\0\x01\x82\x86\x84";
        const TRAILERS: &[u8] = b"\0\0\x04\x01\x05\0\0\0\x01\0\x01a\0";
        let (mut client, server) = tokio::io::duplex(1 << 16);
        let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
        client.write_all(&[preface, GET, TRAILERS].concat()).await.unwrap();
        tokio::time::timeout(Duration::from_secs(60), answer_all(server, &"no PD")).await.unwrap();
    }

    async fn said(path: &str, content_type: &str) -> (u16, String, String) {
        let request = Request::builder().uri(path).header(header::CONTENT_TYPE, content_type);
        let request = request.version(http::Version::HTTP_2).body(()).unwrap();
        let response = answer(&request, "no PD \"yet\"");
        let status = response.status().as_u16();
        let code = response.headers().get("grpc-status").map_or("", |code| code.to_str().unwrap()).to_owned();
        let body = response.into_body().collect().await.unwrap().to_bytes();
        (status, code, String::from_utf8(body.to_vec()).unwrap())
    }

    #[tokio::test]
    async fn it_lives_and_is_not_ready_and_says_why() {
        assert_eq!(said("/livez", "").await, (200, String::new(), "ok\n".into()));
        let (status, _, text) = said("/readyz", "").await;
        assert!(status == 503 && text.contains("no PD"), "{text}");
        let (status, _, text) = said("/health", "").await;
        assert!(status == 503 && text.contains(r#""reason":"no PD \"yet\"""#), "{text}");
        let (status, code, _) = said("/etcdserverpb.KV/Range", "application/grpc").await;
        assert_eq!((status, code.as_str()), (200, "14"), "Unavailable");
    }

    async fn listener() -> (Listener, SocketAddr) {
        let socket = Socket::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        (Listener { socket: socket.into(), tls: None, serves: Serves::Everything }, address)
    }

    #[tokio::test]
    async fn who_has_said_nothing_yet_is_left_to_the_server() {
        let (listener, address) = listener().await;
        let work = async {
            let client = TcpStream::connect(address).await.unwrap();
            for _ in 0..100 {
                tokio::task::yield_now().await;
            }
            client
        };
        let client = while_waiting(&[&listener], "wait", work).await;
        let (_server, peer) = listener.socket.accept().await.unwrap();
        assert_eq!(peer, client.local_addr().unwrap());
    }

    /// What a probe is told.
    async fn lives(address: SocketAddr) -> StatusCode {
        let stream = TcpStream::connect(address).await.unwrap();
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.unwrap();
        let request = Request::builder().uri("/livez").header("host", "x").body(Full::<Bytes>::default());
        let (response, _) = tokio::join!(
            async {
                let response = sender.send_request(request.unwrap()).await.unwrap();
                drop(sender);
                response
            },
            connection
        );
        response.status()
    }

    #[tokio::test]
    async fn it_ends_with_the_work() {
        let (listener, address) = listener().await;
        assert_eq!(while_waiting(&[&listener], "wait", lives(address)).await, StatusCode::OK);
        assert_eq!(while_waiting(&[], "wait", async { 1 }).await, 1);
    }

    #[tokio::test]
    async fn a_crowd_keeps_no_probe_out_and_takes_no_place_on_another_listener() {
        let [(crowded, address), (free, beside)] = [listener().await, listener().await];
        let begin = async |address| {
            let mut client = TcpStream::connect(address).await.unwrap();
            client.write_all(b"GET /livez HTTP/1.1\r\n").await.unwrap();
            client
        };
        let finish = async |client: &mut TcpStream| {
            let mut answer = [0; 12];
            client.write_all(b"host: x\r\n\r\n").await.ok()?;
            client.read_exact(&mut answer).await.ok().map(|_| answer)
        };
        let work = async {
            let (mut early, mut crowd) = (begin(beside).await, Vec::new());
            for _ in 0..300 {
                crowd.push(begin(address).await);
            }
            assert_eq!(lives(address).await, StatusCode::OK);
            assert_eq!(finish(&mut crowd[0]).await, None, "the oldest has gone");
            assert_eq!(finish(&mut early).await.as_ref(), Some(b"HTTP/1.1 200"));
        };
        while_waiting(&[&crowded, &free], "wait", work).await;
    }
}
