//! What becomes of a server that does not reach a part of the engine which another one does.
//!
//! A leader gives the lead up: while its own log is elsewhere it would keep its lease, and what it cannot commit holds up every read
//! and watch. Any other server is not ready, so that clients go where all can be read; it owns nothing, and lets others lead first.
//! Where nobody gets there nothing changes: another leader would be no better, and might not even come to load the store.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use base::Clock;
use bytes::Bytes;
use engine::{Engine, ReadError};
use fleet::Member;
use futures_util::stream::{self, StreamExt};
use partition::Store;
use proto::peer::ProbeRequest;
use thiserror::Error;
use tracing::{info, warn};

use super::remote::MemberLink;
use super::{Left, Peers, remote};

/// How many members are asked at a time.
const PROBES_MAX: usize = 8;
/// How long one may take to answer; and how often a server looks whether there is something to ask.
const PROBE_TIME_MAX: Duration = Duration::from_secs(2);
/// The pause before one that has read the keys is asked again.
const WITNESS_PAUSE: Duration = Duration::from_millis(500);

/// Whom this process compares itself with.
enum Witness {
    Leader,
    Other(MemberLink),
}

/// This process does not reach a part of the engine that another one does.
#[derive(Clone, Debug, Error)]
#[error(
    "this server does not reach a part of TiKV which the server {other} does ({error}): look at the network between this machine \
     and TiKV's stores"
)]
pub(crate) struct EngineUnreached {
    /// Who gets there.
    other: String,
    /// What the engine says.
    error: String,
}

pub(super) struct Probing {
    pub(super) peers: Arc<Peers>,
    pub(super) store: Store,
    pub(super) engine: Arc<dyn Engine>,
    pub(super) clock: Arc<dyn Clock>,
}

impl Probing {
    /// Completes when another one should lead.
    pub(super) async fn run(self) -> Left {
        loop {
            self.pause().await;
            let keys = self.engine.take_unreached();
            if keys.is_empty() {
                continue;
            }
            let Some(unreached) = self.compare(&keys).await else { continue };
            if self.peers.standing.leads_here() {
                let Some(left) = Left::EngineUnreached(unreached).if_replaceable(&self.peers) else {
                    continue;
                };
                return left;
            }
            self.peers.engine_unreached.send_replace(Some(unreached.clone()));
            warn!("{unreached}. Until then it is not ready");
            self.until_reached(&keys).await;
            self.peers.engine_unreached.send_replace(None);
        }
    }

    /// Tries the same keys until they are read here: who is not ready gets no requests that would tell, and that the leader fails
    /// to answer says nothing of this process. Or until it leads itself, and is compared with the others anew.
    async fn until_reached(&self, keys: &[Bytes]) {
        while !self.peers.standing.leads_here() {
            self.store.stand_last();
            if self.why_unreached(keys).await.is_none() {
                return info!("this server reaches that part of TiKV again");
            }
            self.pause().await;
        }
    }

    async fn why_unreached(&self, keys: &[Bytes]) -> Option<String> {
        let Err(ReadError::Unavailable(error)) = self.engine.probe(keys).await else { return None };
        Some(error)
    }

    /// One other member has to read the keys all the while that this process tries in vain: else they may have been away for all, or be in a
    /// store that is late by chance.
    async fn compare(&self, keys: &[Bytes]) -> Option<EngineUnreached> {
        let (witness, _) = self.one_that_reads(keys).await?;
        let error = tokio::select! {
            biased;
            error = self.why_unreached(keys) => error?,
            () = async {
                while self.name_if_it_reads(&witness, keys).await.is_some() {
                    self.clock.sleep(WITNESS_PAUSE).await;
                }
            } => return None,
        };
        // Of those who are members by now.
        let (_, other) = self.one_that_reads(keys).await?;
        Some(EngineUnreached { other, error })
    }

    /// A member that reads the keys, and its name. The leader asks all others, and these ask the leader.
    async fn one_that_reads(&self, keys: &[Bytes]) -> Option<(Witness, String)> {
        if !self.peers.standing.leads_here() {
            return self.name_if_it_reads(&Witness::Leader, keys).await.map(|name| (Witness::Leader, name));
        }
        let mut others = self.peers.live(self.clock.now());
        others.retain(|member| member.incarnation != self.peers.own.incarnation);
        let ask = |other: Member| async move {
            let witness = Witness::Other(self.peers.owners.connect(&other));
            self.name_if_it_reads(&witness, keys).await.map(|name| (witness, name))
        };
        let found = stream::iter(others).map(ask).buffer_unordered(PROBES_MAX).filter_map(ready).next().await;
        if found.is_none() {
            warn!(
                "something was tried in vain, and no other server reaches that part of TiKV either: look at TiKV"
            );
        }
        found
    }

    /// Who that is, if it reads the keys in time.
    async fn name_if_it_reads(&self, witness: &Witness, keys: &[Bytes]) -> Option<String> {
        let request = ProbeRequest { cluster_id: self.peers.cluster_id, keys: keys.to_vec() };
        let probe = async {
            let connection = match witness {
                Witness::Leader => self.peers.standing.link.connection()?,
                Witness::Other(link) => link.connected().await,
            };
            let name = connection.peer.name.clone();
            remote::client(connection).probe(request).await.is_ok().then_some(name)
        };
        tokio::select! {
            biased;
            name = probe => name,
            () = self.pause() => None,
        }
    }

    async fn pause(&self) {
        self.clock.sleep(PROBE_TIME_MAX).await;
    }
}
