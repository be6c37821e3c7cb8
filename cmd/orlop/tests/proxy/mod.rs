//! A network between two servers that can be cut.

#![allow(clippy::unwrap_used, reason = "a test whose equipment breaks has failed")]
#![allow(clippy::disallowed_methods, reason = "its connections are tasks of the test, and end with it")]
#![allow(dead_code, reason = "each test program uses its part of it")]

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base::{Clock, SystemClock};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::clients::free_address;
use crate::cluster::Cluster;
use crate::members::Member;

/// Passes on what comes to its address, as long as it is not cut.
pub struct Proxy {
    /// Where it is reached.
    pub address: String,
    network: watch::Sender<Network>,
    answers: Arc<Way>,
    /// Where new connections go, if anywhere.
    target: watch::Sender<Option<String>>,
}

/// What becomes of the bytes in one direction.
#[derive(Default)]
struct Way {
    vanish: AtomicBool,
    trickle: AtomicBool,
}

/// What becomes of bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Network {
    /// They arrive. Connections end with the network that they were made in.
    Whole(u64),
    /// They vanish, and no connection ends: as if a cable were pulled.
    Cut,
}

impl Proxy {
    /// In front of this address.
    pub async fn start(target: String) -> Proxy {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (network, state) = watch::channel(Network::Whole(0));
        let (target, targets) = watch::channel(Some(target));
        let answers = Arc::<Way>::default();
        tokio::task::spawn(accept(listener, targets, state, answers.clone()));
        Proxy { address, network, answers, target }
    }

    /// From now on only those get through who are connected already.
    pub fn close(&self) {
        self.target.send_replace(None);
    }

    /// New connections go elsewhere, as when a name resolves to another address.
    pub fn point_at(&self, target: String) {
        self.target.send_replace(Some(target));
    }

    /// From now on nothing arrives.
    pub fn cut(&self) {
        self.network.send_replace(Network::Cut);
    }

    /// From now on requests arrive, and answers do not.
    pub fn lose_answers(&self) {
        self.answers.vanish.store(true, Ordering::SeqCst);
    }

    /// Whether answers come with 200 KB a second at most.
    pub fn set_slow(&self, is_slow: bool) {
        self.answers.trickle.store(is_slow, Ordering::SeqCst);
    }

    /// New connections work again; the old ones are broken.
    pub fn heal(&self, times: u64) {
        self.network.send_replace(Network::Whole(times));
        self.answers.vanish.store(false, Ordering::SeqCst);
    }
}

/// Starts a server that the others reach through a proxy, with further arguments, and waits until it is ready.
pub async fn start_behind_proxy_with(cluster: &Cluster, name: &str, arguments: &[&str]) -> (Member, Proxy) {
    let peer = free_address();
    let proxy = Proxy::start(peer.clone()).await;
    let advertised = format!("--advertise-peer-urls=http://{}", proxy.address);
    let arguments = [arguments, &[&advertised]].concat();
    let member = Member::start_at(cluster, (name, "http"), peer, &arguments);
    member.ready().await;
    (member, proxy)
}

async fn accept(
    listener: TcpListener,
    targets: watch::Receiver<Option<String>>,
    network: watch::Receiver<Network>,
    answers: Arc<Way>,
) {
    while let Ok((near, _)) = listener.accept().await {
        let Some(target) = targets.borrow().clone() else { continue };
        tokio::task::spawn(connect(near, target, network.clone(), answers.clone()));
    }
}

async fn connect(near: TcpStream, target: String, mut network: watch::Receiver<Network>, answers: Arc<Way>) {
    // A connection that is made while the network is cut comes about when it is healed, if anybody still waits.
    let Ok(whole) = network.wait_for(|network| *network != Network::Cut).await.map(|network| *network) else {
        return;
    };
    let Ok(far) = TcpStream::connect(&target).await else { return };
    let ((near_in, near_out), (far_in, far_out)) = (near.into_split(), far.into_split());
    let is_another = move |now: &Network| *now != whole && *now != Network::Cut;
    let requests = Way::default();
    let both = async {
        tokio::select! {
            () = pass(near_in, far_out, (whole, network.clone()), &requests) => {}
            () = pass(far_in, near_out, (whole, network.clone()), &answers) => {}
        }
    };
    let mut healed = network.clone();
    tokio::select! {
        () = both => {}
        _ = healed.wait_for(is_another) => {}
    }
}

/// Until one end closes.
async fn pass(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    (made_in, mut network): (Network, watch::Receiver<Network>),
    bytes: &Way,
) {
    let mut buffer = vec![0; 64 << 10];
    loop {
        // While it is cut even an end is not seen.
        if network.wait_for(|network| *network != Network::Cut).await.is_err() {
            return;
        }
        let read = tokio::select! {
            biased;
            _ = network.wait_for(|network| *network == Network::Cut) => continue,
            read = from.read(&mut buffer) => read,
        };
        // In this order, the other way round than `heal`: an old connection is ended only a moment after that.
        let is_lost = bytes.vanish.load(Ordering::SeqCst) || *network.borrow() != made_in;
        match read {
            // Nothing that comes behind it arrives either.
            Ok(1..) if is_lost => std::future::pending().await,
            Ok(length @ 1..) if to.write_all(&buffer[..length]).await.is_ok() => {
                if bytes.trickle.load(Ordering::SeqCst) {
                    SystemClock.sleep(Duration::from_micros(5 * length as u64)).await;
                }
            }
            _ => return,
        }
    }
}
