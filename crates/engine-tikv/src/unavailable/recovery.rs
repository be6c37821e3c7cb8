//! Finds out when regions that are unavailable are back.

use std::collections::HashSet;
use std::sync::Arc;

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::Semaphore;
use tracing::info;

use super::probes::Probed;
use super::{Access, Region, Silence};
use crate::limits::{
    PROBATION_ANSWERS, PROBATION_PAUSE, PROBE_PAUSE, PROBES_AT_ONCE_MAX, REQUEST_TIME_MAX, TRY_TIME_MAX,
};
use crate::shared::Shared;

/// Why a region is not asked any more.
enum End {
    Back,
    /// It was split or merged, and this one has its key now.
    Succeeded(Region),
}

impl Shared {
    /// Asks a region until it answers, on probation often in a row; and keeps up with what becomes of it meanwhile.
    async fn until_it_answers(&self, region: &mut Region, turns: &Semaphore) -> End {
        let mut answers = 0;
        loop {
            // Never closed.
            let turn = turns.acquire().await;
            if self.closed().is_some() {
                return End::Back;
            }
            // At first longer than a request or a connection may take: only one that has failed has PD asked who leads by now.
            let probed = self.probe(region, if answers == 0 { TRY_TIME_MAX } else { REQUEST_TIME_MAX }).await;
            answers = if matches!(probed, Probed::Answers) { answers + 1 } else { 0 };
            if answers >= if region.is_on_probation { PROBATION_ANSWERS } else { 1 } {
                self.transactions.forget_leader(&region.key);
                return End::Back;
            }
            let is_readable = !matches!(probed, Probed::Silent(Silence { to: Access::Read, .. }));
            if std::mem::replace(&mut region.is_readable, is_readable) != is_readable {
                self.transactions.unavailable().replace(region.id, region.clone());
            }
            match self.regions_of(vec![region.key.clone()], region.access).await.pop() {
                Some(now) if now.span != region.span => return End::Succeeded(Region { is_readable, ..now }),
                // The remedy for a sick store.
                Some(now) if now.store_id != region.store_id => {
                    (region.store_id, region.is_on_probation) = (now.store_id, false)
                }
                _ => {}
            }
            drop(turn);
            if !is_readable {
                // No commit is tried there any more, which would see to this. Each by itself: other servers may reach some of them.
                self.note_unreached(vec![&region.key]);
            }
            self.config.clock.sleep(if answers == 0 { PROBE_PAUSE } else { PROBATION_PAUSE }).await;
        }
    }
}

/// Asks each region that is unavailable until it answers, for as long as the engine is open.
pub(crate) async fn await_answers(shared: Arc<Shared>) {
    let (unavailable, turns) = (shared.transactions.unavailable(), Semaphore::new(PROBES_AT_ONCE_MAX));
    let ask = async |mut region: Region| (shared.until_it_answers(&mut region, &turns).await, region);
    let (mut changes, mut asked, mut answers) =
        (unavailable.known.subscribe(), HashSet::new(), FuturesUnordered::new());
    loop {
        for region in changes.borrow_and_update().regions.values().filter(|region| asked.insert(region.id)) {
            answers.push(ask(region.clone()));
        }
        let (end, region) = tokio::select! {
            biased;
            Some(ended) = answers.next() => ended,
            _ = changes.changed() => continue,
        };
        if shared.closed().is_some() {
            return;
        }
        asked.remove(&region.id);
        match end {
            End::Succeeded(now) => {
                info!(
                    region = region.id,
                    now = now.id,
                    "a region of TiKV that does not answer has other borders"
                );
                // The keys that it has lost may be in one that is down too.
                unavailable.suspect_more(if now.is_readable { now.access } else { Access::Read });
                unavailable.replace(region.id, now);
            }
            End::Back => {
                info!(region = region.id, "a region of TiKV answers again");
                unavailable.remove(&region, shared.config.clock.now());
            }
        }
    }
}
