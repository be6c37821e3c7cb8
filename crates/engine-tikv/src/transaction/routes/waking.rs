//! Wakes the followers of regions whose leader may hang (ADR 0032).
//!
//! A follower that hibernates does not miss its leader while the connection between their stores stays up. Any request wakes it, which it
//! refuses; it elects when it has heard nothing from then on.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, Stream, StreamExt};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{Route, Routes};
use crate::limits::{PARTS_AT_ONCE_MAX, WAKE_TIME_MAX};
use crate::transaction::messages::{Context, GetRequest};

impl Routes {
    /// [`Routes::wake`] of the regions that hold these keys, as PD knows them now.
    pub(crate) fn wake_regions_of(self: &Arc<Self>, mut keys: Vec<Bytes>) {
        keys.sort_unstable();
        let state = (self.pd.clone(), keys.into_iter().peekable());
        self.wake(stream::unfold(state, |(pd, mut keys)| async move {
            let route = Route::from(pd.locate(&keys.next()?).await.ok()?);
            while keys.next_if(|key| route.span.contains(key)).is_some() {}
            Some((route, (pd, keys)))
        }));
    }

    /// Nobody waits for it, and it is left out when too many are under way: a leader that hangs gives cause again.
    pub(super) fn wake(self: &Arc<Self>, regions: impl Stream<Item = Route> + Send + 'static) {
        let Ok(permit) = self.wakings.clone().try_acquire_owned() else { return };
        let (mut task, routes) = (JoinSet::new(), self.clone());
        task.spawn(async move {
            let _permit = permit;
            let waking = regions.for_each_concurrent(PARTS_AT_ONCE_MAX, |route| routes.wake_followers(route));
            let _ = timeout(WAKE_TIME_MAX, waking).await;
        });
        task.detach_all();
    }

    /// All of them: one that sleeps on takes its leader for alive, and gives no vote.
    async fn wake_followers(&self, route: Route) {
        for peer in route.peers.iter().filter(|peer| peer.id != route.context.peer.id) {
            let context = Some(Context { peer: peer.clone(), ..route.context.clone() });
            // Before anything was written: one that leads by now has no value to send, and meets no lock.
            let request = GetRequest { context, key: route.span.start.clone(), version: 1 };
            let _ = self.ask(peer.store_id, GetRequest::PATH, request).await;
        }
    }
}
