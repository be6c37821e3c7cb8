use layout::log::{Incarnation, PartitionId};
use model::{RangeEnd, Revision};
use partition::PartitionLoad;

use super::hot::folder;
use super::state::{EngineState, MemberState, PartitionState, State, WatchState, WatcherState, shown};
use crate::backend::Backend;

/// The slowest watchers that are told.
const WATCHERS_SHOWN_MAX: usize = 20;

impl Backend {
    /// What this server knows of itself and the store now.
    pub(crate) fn state(&self) -> State {
        let store = &self.store;
        let leads = *store.leading().borrow();
        let leader = self.leader_name();
        let Incarnation(incarnation) = store.incarnation;
        let lag = self.peers.as_ref().map(|peers| peers.heard.behind(store.keys.revision()));
        State {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            name: self.config.name.clone(),
            member_id: format!("{:x}", self.config.member_id),
            cluster_id: format!("{:x}", store.cluster_id),
            at_millis: u64::try_from(self.clock.now().as_millis()).unwrap_or(u64::MAX),
            incarnation: format!("{incarnation:x}"),
            revision: store.keys.revision().get(),
            compacted: store.keys.compacted().map(Revision::get),
            keys: store.keys.key_count() as u64,
            term: store.term(),
            leads,
            partitions: self.partitions(leader.as_deref()),
            leader,
            members: self.members(),
            lag_revisions: if leads { 0 } else { lag.unwrap_or(0) },
            engine: self.engine_state(),
            calls: self.metrics.grpc.calls(),
            watch: self.watch_state(),
            hot: self.hot.hottest(),
            slowest_watchers: self.slowest_watchers(),
        }
    }

    fn leader_name(&self) -> Option<String> {
        let Some(peers) = &self.peers else { return Some(self.config.name.clone()) };
        let _ = peers.leader_id()?;
        peers.leader.borrow().as_ref().map(|leader| leader.name.clone())
    }

    fn members(&self) -> Option<Vec<MemberState>> {
        let Some(peers) = &self.peers else {
            return Some(vec![MemberState {
                name: self.config.name.clone(),
                id: format!("{:x}", self.config.member_id),
                version: env!("CARGO_PKG_VERSION").to_owned(),
                client_urls: self.config.advertise_client_urls.clone(),
            }]);
        };
        if !peers.standing.leads_here() {
            return None;
        }
        let live = peers.live(self.clock.now());
        let member = |member: fleet::Member| MemberState {
            id: format!("{:x}", fleet::member_id(self.store.cluster_id, &member.name)),
            name: member.name,
            version: member.version,
            client_urls: member.client_urls,
        };
        Some(live.into_iter().map(member).collect())
    }

    fn engine_state(&self) -> EngineState {
        let (usage, waiting) = (self.engine.usage(), self.store.keys.waiting());
        EngineState {
            total_bytes: usage.total_bytes,
            live_bytes: usage.live_bytes,
            size_is_estimate: usage.is_estimate,
            quota_bytes: self.config.quota_backend_bytes,
            commit_seconds: self.metrics.commit_seconds(),
            fsync_seconds: self.metrics.fsync_seconds(),
            queue_transactions: waiting.txns as u64,
            queue_bytes: waiting.bytes as u64,
        }
    }

    fn watch_state(&self) -> WatchState {
        let watch = &self.metrics.watch;
        WatchState {
            streams: watch.streams.get(),
            watchers: watch.watchers.get(),
            reading_history: watch.slow_watchers.get(),
            events: watch.events.get(),
            delivery_seconds: self.metrics.published.delivery_seconds(),
        }
    }

    /// What the owner of the partition at this place is called; `leader` owns what nobody else does.
    fn owner_name(&self, place: usize, leader: Option<&str>) -> Option<String> {
        if let Some(peers) = &self.peers {
            if let Some(owner) = peers.owners.name_at(place) {
                return Some(owner);
            }
            // Lent to a member that is no longer heard of: soon it is taken back.
            if peers.standing.leads_here() && self.store.assignments().owner_of(place).is_some() {
                return None;
            }
        }
        leader.map(str::to_owned)
    }

    fn partitions(&self, leader: Option<&str>) -> Vec<PartitionState> {
        let keys = &self.store.keys;
        let map = keys.partitions();
        let state = |place: usize| {
            let range = map.range(place);
            let PartitionLoad { changes, bytes, revision } = keys.load_of(place);
            PartitionState {
                id: PartitionId::at(place).0,
                start: if place == 0 { String::new() } else { shown(range.start()) },
                end: match range.end() {
                    RangeEnd::Before(end) => Some(shown(end)),
                    RangeEnd::Single | RangeEnd::Unbounded => None,
                },
                owner: self.owner_name(place, leader),
                events: changes,
                bytes,
                revision: revision.map(Revision::get),
            }
        };
        map.by_keys().map(state).collect()
    }

    fn slowest_watchers(&self) -> Vec<WatcherState> {
        let slowest = self.hub.slowest(WATCHERS_SHOWN_MAX).into_iter();
        let state = |slow: watch::Laggard| WatcherState {
            client: shown(slow.client.as_bytes()),
            prefix: shown(folder(slow.range.start())),
            revisions: slow.revisions,
            events: slow.events as u64,
            bytes: slow.bytes as u64,
            reads_history: slow.reads_history,
        };
        slowest.map(state).collect()
    }
}
