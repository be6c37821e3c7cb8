//! From addresses to a connection of TCP.

use std::io;
use std::net::SocketAddr;

use futures_util::stream::{FuturesUnordered, StreamExt};
use socket2::SockRef;
use tokio::net::TcpStream;
use tracing::debug;

/// What the kernel takes of a connection between servers beyond what it has sent, about: a millisecond at 1 Gbit/s.
const UNSENT_BYTES_MAX: u32 = 128 << 10;

/// For both ends of a connection between servers. On a full network the kernel would queue megabytes of events, and revisions and
/// heartbeats behind them; in HTTP/2's own queue the streams take turns (ADR 0046).
pub fn bound_unsent(stream: &TcpStream) {
    if let Err(error) = SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX) {
        debug!(%error, "TCP_NOTSENT_LOWAT could not be set");
    }
}

/// A connection to whichever address takes one first. All at once: a network that drops IPv6 says nothing of it.
pub(super) async fn first_of(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let mut tries: FuturesUnordered<_> = addresses.iter().copied().map(TcpStream::connect).collect();
    let mut last = io::Error::other("its name has no address");
    while let Some(tried) = tries.next().await {
        match tried {
            Ok(stream) => {
                bound_unsent(&stream);
                return Ok(stream);
            }
            Err(error) => last = error,
        }
    }
    Err(last)
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    fn bound() -> TcpSocket {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        socket
    }

    #[tokio::test]
    async fn an_address_that_refuses_or_is_silent_keeps_nobody_from_the_next() {
        let (refuses, silent) = (bound(), bound().listen(1).unwrap());
        let serves = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let all = [silent.local_addr(), refuses.local_addr(), serves.local_addr()].map(Result::unwrap);
        // Linux lets one more wait than it was told, and then says nothing.
        let _waiting = [first_of(&all[..1]).await.unwrap(), first_of(&all[..1]).await.unwrap()];
        assert_eq!(first_of(&all).await.unwrap().peer_addr().unwrap(), all[2]);
        assert_eq!(first_of(&all[1..2]).await.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
    }

    #[tokio::test]
    async fn the_kernel_queues_little_of_a_connection() {
        let listener = bound().listen(1).unwrap();
        let stream = first_of(&[listener.local_addr().unwrap()]).await.unwrap();
        assert_eq!(SockRef::from(&stream).tcp_notsent_lowat().unwrap(), UNSENT_BYTES_MAX);
    }
}
