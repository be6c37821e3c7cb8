//! Who the clients are and what each of them takes up, so that none takes what the others need.
//!
//! A client is an address: whoever comes from the same one shares its limits. What is over a limit is refused at once,
//! so that refusing costs next to nothing. Only reads of many keys and large answers wait, within the bound on calls; and some refusals for the end
//! of what they refuse.

mod call;
mod observers;
mod stalls;
mod turns;
mod watcher;

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use thiserror::Error;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::config::ClientLimits;
use crate::tls::ClientName;
pub(crate) use call::{Call, ROOM_AGAIN_AFTER, ROOM_TIME_MAX, head_bytes};
pub(crate) use observers::{OBSERVER_STREAMS_MAX, Observers};
#[cfg(test)]
use stalls::STALL_TIME_MAX;
pub(crate) use stalls::{Answer, Stalls};
pub(crate) use turns::{AnswerRoom, Turns};
pub(crate) use watcher::Watcher;

/// The watchers of one connection; kube-apiserver has one or two on each.
const WATCHERS_MAX: usize = 100_000;
/// Refused calls of one client whose messages are still being read, to be thrown away. Further ones are answered at once.
const DISCARDS_MAX: usize = 4096;

/// A connection with no more calls under way than these has one answer at a time, as a rule: of kube-apiserver's, most
/// have a watch and a call beside it.
const FEW_CALLS: usize = 2;

/// All clients that are connected.
pub(crate) struct Clients {
    limits: ClientLimits,
    connected: Mutex<Connected>,
}

#[derive(Default)]
struct Connected {
    /// Without those for metrics and health alone.
    connections: usize,
    /// By address, and whether it observes: that needs no certificate, and takes nothing from who has one there.
    clients: HashMap<(IpAddr, bool), Entry>,
}

struct Entry {
    client: Arc<Client>,
    connections: usize,
}

/// One client: what it takes up on all its connections.
pub(crate) struct Client {
    limits: ClientLimits,
    /// Calls under way.
    calls: AtomicUsize,
    /// Questions whether the server is well.
    probes: AtomicUsize,
    /// Bytes of requests, answers and watchers that are in memory for it.
    bytes: AtomicUsize,
    /// Of these, those of its watchers, which stay for as long as it likes.
    watcher_bytes: AtomicUsize,
    /// Calls that were refused.
    refused: AtomicUsize,
    /// Messages that were taken since one last found room.
    spared: AtomicUsize,
    /// Answers that were thrown away.
    lost: AtomicUsize,
    turns: Turns,
    /// Places for refused calls that are read to their end.
    discards: Arc<Semaphore>,
}

/// Why a connection is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(crate) enum Full {
    /// There are as many as there may be.
    #[error("there are {0} connections already, the most that --max-connections allows")]
    All(usize),
    /// There are as many from its address as there may be from one.
    #[error(
        "there are {0} connections from its address already, the most that --max-connections-per-client allows"
    )]
    Client(usize),
}

/// A connection's place among them, until it is dropped.
pub(crate) struct Seat {
    clients: Arc<Clients>,
    observes: bool,
    address: IpAddr,
    client: Arc<Client>,
}

/// Who calls: a connection, as its calls see it.
pub(crate) struct Caller {
    seat: Seat,
    /// The name in the client's certificate; none without one.
    pub(crate) name: Option<ClientName>,
    watchers: AtomicUsize,
    /// Calls under way on the connection, and those that are about to begin.
    calls: AtomicUsize,
    /// Answers that wait for the client to take them.
    pub(crate) stalls: Arc<Stalls>,
}

impl Clients {
    pub(crate) fn new(limits: ClientLimits) -> Arc<Clients> {
        Arc::new(Clients { limits, connected: Mutex::default() })
    }

    /// Takes a place for a connection from `address`.
    pub(crate) fn connect(self: &Arc<Clients>, address: IpAddr) -> Result<Seat, Full> {
        self.enter(address, false)
    }

    /// As [`Clients::connect`], for metrics and health alone: [`Observers`] bound how many of these there are.
    pub(crate) fn observe(self: &Arc<Clients>, address: IpAddr) -> Result<Seat, Full> {
        self.enter(address, true)
    }

    fn enter(self: &Arc<Clients>, address: IpAddr, observes: bool) -> Result<Seat, Full> {
        let address = whose(address);
        let mut connected = self.connected.lock();
        if !observes && connected.connections >= self.limits.connections_max {
            return Err(Full::All(self.limits.connections_max));
        }
        let entry = connected.clients.entry((address, observes)).or_insert_with(|| Entry {
            client: Arc::new(Client {
                limits: self.limits.clone(),
                calls: AtomicUsize::new(0),
                probes: AtomicUsize::new(0),
                bytes: AtomicUsize::new(0),
                watcher_bytes: AtomicUsize::new(0),
                refused: AtomicUsize::new(0),
                spared: AtomicUsize::new(0),
                lost: AtomicUsize::new(0),
                turns: Turns::default(),
                discards: Arc::new(Semaphore::new(DISCARDS_MAX)),
            }),
            connections: 0,
        });
        // An entry that is new has room: the limit is at least one.
        if !observes && entry.connections >= self.limits.connections_per_client_max {
            return Err(Full::Client(self.limits.connections_per_client_max));
        }
        entry.connections += 1;
        let client = entry.client.clone();
        connected.connections += usize::from(!observes);
        Ok(Seat { clients: self.clone(), observes, address, client })
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        let mut connected = self.clients.connected.lock();
        connected.connections -= usize::from(!self.observes);
        let key = (self.address, self.observes);
        if let Some(entry) = connected.clients.get_mut(&key) {
            entry.connections -= 1;
            if entry.connections == 0 {
                connected.clients.remove(&key);
            }
        }
    }
}

impl Caller {
    pub(crate) fn new(seat: Seat, name: Option<ClientName>) -> Arc<Caller> {
        Arc::new(Caller {
            seat,
            name,
            watchers: AtomicUsize::new(0),
            calls: AtomicUsize::new(0),
            stalls: Arc::default(),
        })
    }

    /// What the client is called where people look: the name in its certificate, if it has one, and its address.
    pub(crate) fn label(&self) -> String {
        match &self.name {
            Some(name) => format!("{} ({})", name.as_str(), self.seat.address),
            None => self.seat.address.to_string(),
        }
    }

    pub(crate) fn client(&self) -> &Arc<Client> {
        &self.seat.client
    }

    /// A place for a refused call while it is read to its end, which its client may never send.
    pub(crate) fn begin_discard(&self) -> Option<OwnedSemaphorePermit> {
        self.client().discards.clone().try_acquire_owned().ok()
    }

    /// Whether more calls may have an answer when one has.
    pub(crate) fn is_busy(&self) -> bool {
        self.calls.load(Ordering::Relaxed) > FEW_CALLS
    }

    /// Whether the connection has no call, and no piece of an answer that the client has not taken.
    pub(crate) fn is_idle(&self) -> bool {
        self.calls.load(Ordering::Relaxed) == 0 && self.stalls.are_none()
    }
}

/// Who an address belongs to: of IPv6, a network of /64 is usually one machine's own.
pub(crate) fn whose(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(address) => address.into(),
        IpAddr::V6(address) => {
            let network = address.to_bits() & !u128::from(u64::MAX);
            Ipv6Addr::from_bits(network).into()
        }
    }
}

#[cfg(test)]
mod tests;
