//! Wakes the followers of regions whose leader may hang (ADR 0032).
//!
//! A follower that hibernates does not miss its leader while the connection between their stores stays up. Any request wakes it, which it
//! refuses; it elects when it has heard nothing from then on.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, Stream, StreamExt};
use tikv_client::Error;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{Lane, Route, Routes, check_store};
use crate::limits::{MESSAGES_AT_ONCE_MAX, WAKE_TIME_MAX};
use crate::transaction::messages::{Context, GetRequest};

impl Routes {
    /// [`Routes::wake`] of the regions that hold these keys, as PD knows them now.
    pub(crate) fn wake_regions_of(self: &Arc<Self>, keys: Vec<Bytes>) {
        self.wake(self.pd.clone().locate_all(keys).map(|(located, _)| located.into()));
    }

    /// Nobody waits for it, and it is left out when too many are under way: a leader that hangs gives cause again.
    pub(super) fn wake(self: &Arc<Self>, regions: impl Stream<Item = Route> + Send + 'static) {
        let Ok(permit) = self.wakings.clone().try_acquire_owned() else { return };
        let (mut task, routes) = (JoinSet::new(), self.clone());
        task.spawn(async move {
            let _permit = permit;
            let waking = async { routes.ask_all_peers(regions.collect().await).await };
            let _ = timeout(WAKE_TIME_MAX, waking).await;
        });
        task.detach_all();
    }

    /// Each follower, as one that has slept gives no vote; and the leader, which they would else replace though it only hibernates too.
    /// Store by store, so that a silent one holds up no other.
    async fn ask_all_peers(&self, regions: Vec<Route>) {
        let mut by_store: HashMap<u64, Vec<GetRequest>> = HashMap::new();
        for route in regions {
            for peer in route.peers.iter() {
                let context = Some(Context { peer: peer.clone(), ..route.context.clone() });
                // Before anything was written: a leader has no value to send, and meets no lock.
                let request = GetRequest { context, key: route.span.start.clone(), version: 1 };
                by_store.entry(peer.store_id).or_default().push(request);
            }
        }
        join_all(by_store.into_iter().map(|(id, requests)| self.ask_store(id, requests))).await;
    }

    async fn ask_store(&self, id: u64, requests: Vec<GetRequest>) {
        let mut under_way = FuturesUnordered::new();
        for request in requests {
            if under_way.len() == MESSAGES_AT_ONCE_MAX {
                under_way.next().await;
            }
            under_way.push(self.ask(id, Lane::Normal, |store| async move {
                check_store(&store.get(request).await?).map_err(Error::RegionError)
            }));
        }
        under_way.count().await;
    }
}
