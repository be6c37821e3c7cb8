//! What becomes of a leader that does not reach a part of the engine. While its own log is elsewhere it keeps its lease, and what it
//! cannot commit holds up every read and watch. It gives the lead up if another member gets there; where nobody does, another
//! leader would be no better, and might not even come to load the store.

use std::sync::Arc;
use std::time::Duration;

use base::Clock;
use bytes::Bytes;
use engine::{Engine, ReadError};
use fleet::Member;
use futures_util::stream::{self, StreamExt};
use proto::peer::ProbeRequest;
use tracing::warn;

use super::{Left, Peers, remote};

/// How many members are asked at a time.
const PROBES_MAX: usize = 8;
/// How long one may take to answer; and how often a leader looks whether there is something to ask.
const PROBE_TIME_MAX: Duration = Duration::from_secs(2);

pub(super) struct Probing {
    pub(super) peers: Arc<Peers>,
    pub(super) engine: Arc<dyn Engine>,
    pub(super) clock: Arc<dyn Clock>,
}

impl Probing {
    /// Completes when another one should lead.
    pub(super) async fn run(self) -> Left {
        loop {
            self.pause().await;
            let keys = self.engine.take_unreached();
            if !keys.is_empty()
                && self.peers.standing.leads_here()
                && let Some(left) = self.compare(&keys).await
            {
                return left;
            }
        }
    }

    /// Another member has to read the keys before and after this process has tried in vain: else they may have been away for all.
    async fn compare(&self, keys: &[Bytes]) -> Option<Left> {
        let Some(other) = self.one_that_reads(keys).await else {
            warn!(
                "something was tried in vain, and no other server reaches that part of TiKV either: look at TiKV"
            );
            return None;
        };
        let Err(ReadError::Unavailable(error)) = self.engine.get_many(keys).await else { return None };
        self.reads(&other, keys).await.then_some(Left::EngineUnreached { other: other.name, error })
    }

    async fn one_that_reads(&self, keys: &[Bytes]) -> Option<Member> {
        let mut others = self.peers.live(self.clock.now());
        others.retain(|member| member.incarnation != self.peers.own.incarnation);
        let ask = |other: Member| async move { self.reads(&other, keys).await.then_some(other) };
        stream::iter(others).map(ask).buffer_unordered(PROBES_MAX).filter_map(std::future::ready).next().await
    }

    /// Whether a member reads the keys in time.
    async fn reads(&self, member: &Member, keys: &[Bytes]) -> bool {
        let link = self.peers.owners.connect(member);
        let request = ProbeRequest { cluster_id: self.peers.cluster_id, keys: keys.to_vec() };
        tokio::select! {
            biased;
            read = async { remote::client(link.connected().await).probe(request).await } => read.is_ok(),
            () = self.pause() => false,
        }
    }

    async fn pause(&self) {
        self.clock.sleep_until(self.clock.now() + PROBE_TIME_MAX).await;
    }
}
