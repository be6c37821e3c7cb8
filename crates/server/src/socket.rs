//! Where connections come in, also before there is anybody to serve them.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::server::Acceptor;
use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream, ToSocketAddrs};

/// Connections that wait for the server; further ones are closed. Clients of gRPC keep one or a few.
const KEPT_MAX: usize = 1024;
/// Connections that are not accepted yet: as many as the system allows (`net.core.somaxconn`), as Go's servers have. Who finds no
/// place tries again after a second. tokio asks for 128, and one kube-apiserver opens about as many at once.
const BACKLOG: i32 = i32::MAX;
/// What every connection of HTTP/2 in the clear begins with (RFC 9113, section 3.4).
const HTTP2_PREFACE: &[u8] = b"PRI ";
/// The largest first message of TLS that is looked into: one with large keys takes some KiB.
const HELLO_BYTES_MAX: usize = 16 << 10;
/// How soon to look again at a first message that has not arrived whole.
const LOOK_PAUSE: Duration = Duration::from_millis(10);

/// A socket that listens, and connections that came before the server.
///
/// A client of gRPC takes a server whose connection is made for one that can serve, sends it its share of the requests, and
/// has them fail. As long as its connection says nothing it asks the other servers that it knows, or waits. So its
/// connection is kept, with all that it has sent, until there is a server.
#[derive(Debug)]
pub struct Socket {
    listener: TcpListener,
    kept: Mutex<VecDeque<(TcpStream, SocketAddr)>>,
}

impl Socket {
    /// Listens on an address. Who connects from now on waits.
    pub async fn bind(address: impl ToSocketAddrs) -> io::Result<Socket> {
        let listener = TcpListener::bind(address).await?;
        SockRef::from(&listener).listen(BACKLOG)?;
        Ok(Socket { listener, kept: Mutex::default() })
    }

    /// Where it listens, with the port that it really has.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// The next connection; first those that were kept. Cancel-safe.
    pub(crate) async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        let kept = self.kept.lock().pop_front();
        match kept {
            Some(kept) => Ok(kept),
            None => self.accept_new().await,
        }
    }

    /// The next connection that nobody has looked at. Cancel-safe.
    pub(crate) async fn accept_new(&self) -> io::Result<(TcpStream, SocketAddr)> {
        self.listener.accept().await
    }

    /// Keeps a connection for [`Socket::accept`]. The oldest goes if there are too many.
    pub(crate) fn keep(&self, connection: (TcpStream, SocketAddr)) {
        let mut kept = self.kept.lock();
        if kept.len() == KEPT_MAX {
            kept.pop_front();
        }
        kept.push_back(connection);
    }
}

/// Whether a client can speak nothing but HTTP/2, as clients of gRPC do. Takes nothing of what it has sent, and waits until that
/// is enough to tell. Cancel-safe.
pub(crate) async fn speaks_http2_only(stream: &TcpStream, by_tls: bool) -> io::Result<bool> {
    let mut begun = vec![0; HELLO_BYTES_MAX];
    loop {
        let length = stream.peek(&mut begun).await?;
        let is_all = length == 0 || length == HELLO_BYTES_MAX;
        let begun = begun.get(..length).unwrap_or_default();
        let told = match by_tls {
            true => offers_http2_only(begun),
            false => begins_http2(begun),
        };
        match told {
            Some(told) => return Ok(told),
            None if is_all => return Ok(false),
            // A large hello comes in several packets. One who peeks does not hear of the next one.
            None => tokio::time::sleep(LOOK_PAUSE).await,
        }
    }
}

/// Whether a connection in the clear begins as one of HTTP/2; `None` while that is open.
fn begins_http2(begun: &[u8]) -> Option<bool> {
    let is_open = begun.len() < HTTP2_PREFACE.len() && HTTP2_PREFACE.starts_with(begun);
    (!is_open).then(|| begun.starts_with(HTTP2_PREFACE))
}

/// Whether the first message of a TLS client names HTTP/2 and no other protocol; `None` while it has not arrived whole.
fn offers_http2_only(mut hello: &[u8]) -> Option<bool> {
    let mut acceptor = Acceptor::default();
    // It takes some KiB at a time.
    while !hello.is_empty() {
        let accepted = acceptor.read_tls(&mut hello).ok().map(|_| acceptor.accept());
        match accepted {
            Some(Ok(None)) => {}
            Some(Ok(Some(accepted))) => {
                let protocols = accepted.client_hello().alpn();
                return Some(protocols.is_some_and(|protocols| protocols.eq([b"h2".as_slice()])));
            }
            // It is no hello.
            Some(Err(_)) | None => return Some(false),
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures_util::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    async fn begun_with(text: &[u8]) -> (Socket, TcpStream, (TcpStream, SocketAddr)) {
        let socket = Socket::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(socket.local_addr().unwrap()).await.unwrap();
        client.write_all(text).await.unwrap();
        let accepted = socket.accept().await.unwrap();
        (socket, client, accepted)
    }

    #[tokio::test]
    async fn what_is_kept_comes_first_and_whole() {
        let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
        let (socket, _client, accepted) = begun_with(preface).await;
        assert!(speaks_http2_only(&accepted.0, false).await.unwrap());
        socket.keep(accepted);
        let _later = TcpStream::connect(socket.local_addr().unwrap()).await.unwrap();
        let (mut first, _) = socket.accept().await.unwrap();
        let mut sent = vec![0; preface.len()];
        first.read_exact(&mut sent).await.unwrap();
        assert_eq!(sent, preface);
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn hundreds_connect_while_nobody_accepts() {
        let allowed = std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap();
        let socket = Socket::bind("127.0.0.1:0").await.unwrap();
        let mut clients = Vec::new();
        for _ in 0..allowed.trim().parse::<usize>().unwrap().min(200) {
            let connecting = TcpStream::connect(socket.local_addr().unwrap());
            clients.push(tokio::time::timeout(Duration::from_secs(60), connecting).await.unwrap().unwrap());
        }
    }

    /// The first message of a TLS client that offers these protocols.
    fn hello(protocols: &[&[u8]]) -> Vec<u8> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = rustls::ClientConfig::builder_with_provider(provider);
        let config = config.with_safe_default_protocol_versions().unwrap();
        let mut config = config.with_root_certificates(rustls::RootCertStore::empty()).with_no_client_auth();
        config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
        let name = "localhost".try_into().unwrap();
        let mut client = rustls::ClientConnection::new(Arc::new(config), name).unwrap();
        let mut sent = Vec::new();
        client.write_tls(&mut sent).unwrap();
        sent
    }

    #[tokio::test]
    async fn probes_and_browsers_are_told_apart_from_clients_of_grpc() {
        let (_socket, _client, (stream, _)) = begun_with(b"GET /readyz HTTP/1.1\r\n").await;
        assert!(!speaks_http2_only(&stream, false).await.unwrap());
        assert_eq!(offers_http2_only(&hello(&[b"h2"])), Some(true));
        assert_eq!(offers_http2_only(&hello(&[b"h2", b"http/1.1"])), Some(false));
        assert_eq!(offers_http2_only(&hello(&[])), Some(false));
        assert_eq!(offers_http2_only(b"GET / HTTP/1.1"), Some(false));
        // A long list of protocols makes a hello that is read in several steps.
        let long = [b'x'; 250];
        assert_eq!(offers_http2_only(&hello(&[&long[..]; 30])), Some(false));
    }

    #[tokio::test]
    async fn a_client_of_grpc_is_known_however_its_first_message_is_cut() {
        let (hello, preface) = (hello(&[b"h2"]), b"PRI * HTTP/2.0\r\n".to_vec());
        for (begin, by_tls, cuts) in [(hello, true, [1, 40]), (preface, false, [1, 3])] {
            for cut in cuts {
                let (_socket, mut client, (stream, _)) = begun_with(&begin[..cut]).await;
                let told = speaks_http2_only(&stream, by_tls);
                tokio::pin!(told);
                // Nothing can be told of the first part, which has arrived.
                stream.readable().await.unwrap();
                assert!(told.as_mut().now_or_never().is_none());
                client.write_all(&begin[cut..]).await.unwrap();
                assert!(told.await.unwrap(), "cut after {cut} bytes");
            }
        }
    }
}
