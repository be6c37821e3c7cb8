//! A network between the processes of a system, on one machine: each is told the address of a relay that holds all bytes back.
//!
//! Unlike `tc netem` it needs no rights. It loses nothing, and TCP's own handshake and windows do not see it.

use std::convert::Infallible;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::Duration;

use base::{Clock, SystemClock};
use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::connection::Error;

/// A relay has the port of its server on this host, so a server can name it before it is there.
pub(super) const RELAY_HOST: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
/// Connections take turns on a wire with so much each.
const READ_BYTES: usize = 64 << 10;
/// So many reads are on their way in one direction of a connection; then the sender waits.
const READS_UNDER_WAY: usize = 4096;

/// Its relays take no more connections when it is dropped.
pub(super) struct Network {
    pub(super) round_trip: Duration,
    /// To the servers, and back.
    wires: [Wire; 2],
    relays: JoinSet<io::Result<Infallible>>,
}

/// One direction of the network. Clones share its bandwidth.
#[derive(Clone)]
struct Wire {
    delay: Duration,
    megabits: Option<NonZeroU32>,
    busy_until: Arc<Mutex<Duration>>,
}

impl Wire {
    /// Waits until so many bytes can begin to go, and answers when they have arrived.
    fn send(&self, bytes: usize) -> Duration {
        let now = SystemClock.now();
        let Some(megabits) = self.megabits else { return now + self.delay };
        let mut busy_until = self.busy_until.lock();
        let (begin, takes) = (now.max(*busy_until), Duration::from_micros(8 * bytes as u64) / megabits.get());
        *busy_until = begin + takes;
        drop(busy_until);
        thread::sleep(begin - now);
        begin + takes + self.delay
    }
}

impl Network {
    pub(super) fn new(round_trip: Duration, megabits: Option<NonZeroU32>) -> Network {
        let wire = || Wire { delay: round_trip / 2, megabits, busy_until: Arc::default() };
        Network { round_trip, wires: [wire(), wire()], relays: JoinSet::new() }
    }

    /// Not where it holds nothing back.
    pub(super) fn has_relays(&self) -> bool {
        self.wires.iter().any(|wire| !wire.delay.is_zero() || wire.megabits.is_some())
    }

    /// Where others reach the server that listens at `address`, or is going to.
    pub(super) fn attach(&mut self, address: &str) -> Result<String, Error> {
        if !self.has_relays() {
            return Ok(address.to_owned());
        }
        let (server, wires) = (address.parse::<SocketAddr>()?, self.wires.clone());
        let relay = SocketAddr::from((RELAY_HOST, server.port()));
        let listener = TcpListener::bind(relay)?;
        listener.set_nonblocking(true)?;
        let listener = tokio::net::TcpListener::from_std(listener)?;
        self.relays.spawn(async move {
            loop {
                let client = listener.accept().await?.0.into_std()?;
                // Where the server is gone, its client is hung up on.
                let _ = connect(client, server, wires.clone());
            }
        });
        Ok(relay.to_string())
    }
}

fn connect(client: TcpStream, server: SocketAddr, [there, back]: [Wire; 2]) -> io::Result<()> {
    client.set_nonblocking(false)?;
    let server = TcpStream::connect(server)?;
    pass_on(client.try_clone()?, server.try_clone()?, there)?;
    pass_on(server, client, back)
}

/// Until either end is closed. By threads, as tokio's timers count whole milliseconds.
fn pass_on(mut from: TcpStream, mut to: TcpStream, wire: Wire) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (sent, arriving) = sync_channel(READS_UNDER_WAY);
    thread::Builder::new().name("relay".into()).spawn(move || {
        let mut buffer = vec![0; READ_BYTES];
        while let Ok(length @ 1..) = from.read(&mut buffer)
            && sent.send((wire.send(length), buffer[..length].to_vec())).is_ok()
        {}
    })?;
    thread::Builder::new().name("relay".into()).spawn(move || {
        for (due, bytes) in arriving {
            thread::sleep(due.saturating_sub(SystemClock.now()));
            to.write_all(&bytes)?;
        }
        to.shutdown(Shutdown::Write)
    })?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn all_bytes_and_the_end_come_back_from_an_echo_no_sooner_than_a_round_trip() {
        let echo = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut network = Network::new(Duration::from_millis(200), None);
        let relay = network.attach(&echo.local_addr().unwrap().to_string()).unwrap();
        tokio::task::spawn_blocking(move || {
            echo.accept().and_then(|(stream, _)| io::copy(&mut &stream, &mut &stream))
        });

        let (sent, mut received) = (Vec::from_iter((0..200_000_u32).flat_map(u32::to_be_bytes)), Vec::new());
        let (began, mut client) = (SystemClock.now(), TcpStream::connect(relay).unwrap());
        client.write_all(&sent).unwrap();
        client.shutdown(Shutdown::Write).unwrap();
        client.read_to_end(&mut received).unwrap();
        assert!(received == sent);
        assert!(SystemClock.now() - began >= network.round_trip);
    }

    #[test]
    fn connections_share_the_bandwidth() {
        let Network { wires: [one, _], .. } = Network::new(Duration::ZERO, NonZeroU32::new(8));
        let (first, second) = (one.clone().send(100_000), one.send(50_000));
        assert!(second - first >= Duration::from_millis(50) && SystemClock.now() >= first);
    }
}
