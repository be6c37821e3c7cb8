//! Regions that do not answer while others may (ADR 0054). An impatient commit or read that takes long looks for them, and they are asked until they answer.
//!
//! What decides is a read of its own, not the commit's error: a commit can be slow or refused for reasons that the next one has not.

use std::collections::{HashMap, HashSet};
use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::{KeySpan, ReadError, UnavailableSpans};
use futures_util::stream::{self, FuturesUnordered, StreamExt};
use tokio::sync::{Notify, Semaphore, watch};
use tracing::{info, warn};

use crate::cursor::is_empty;
use crate::error::text;
use crate::limits::{
    LOOK_AFTER, LOOKING_COMMITS_MAX, PROBE_PAUSE, PROBES_AT_ONCE_MAX, READ_TIME_MAX, REGIONS_PER_ASK,
    REQUEST_TIME_MAX, SURVEY_PAUSE, SURVEYED_REGIONS_MAX, TRY_TIME_MAX, UNAVAILABLE_REGIONS_MAX,
};
use crate::pd::Located;
use crate::shared::Shared;

/// Why a batch or a read is refused that needs one.
pub(crate) const UNAVAILABLE: &str = "a region of TiKV that it needs does not answer";

/// See the module.
pub(crate) struct Unavailable {
    known: watch::Sender<Known>,
    /// A permit for each [`Looker::Awaited`] that is looking.
    looking: Semaphore,
    /// And one for all of [`Looker::Background`].
    looking_in_background: Semaphore,
    /// See [`Unavailable::suspect_more`].
    suspected: Notify,
}

/// Who has taken long, and looks for the reason.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Looker {
    /// Revisions are not shown until it is done.
    Awaited,
    /// It reclaims. Such batches come by the dozen, each with hundreds of regions, and must not keep the others from looking.
    Background,
}

#[derive(Default)]
struct Known {
    /// By their ids.
    regions: HashMap<u64, Region>,
    /// Of these. Made once for each change: thousands of reads may wait for one, and each batch and list asks.
    spans: UnavailableSpans,
}

#[derive(Clone)]
struct Region {
    id: u64,
    /// As PD has said last.
    span: KeySpan,
    /// What it is asked for.
    key: Bytes,
}

impl Unavailable {
    pub(crate) fn new() -> Unavailable {
        Unavailable {
            known: watch::Sender::default(),
            looking: Semaphore::new(LOOKING_COMMITS_MAX),
            looking_in_background: Semaphore::new(1),
            suspected: Notify::new(),
        }
    }

    pub(crate) fn spans(&self) -> UnavailableSpans {
        self.known.borrow().spans.clone()
    }

    /// All of them, as soon as they are such as `is_awaited`. Cancel-safe.
    pub(crate) async fn wait_for(&self, is_awaited: impl Fn(&UnavailableSpans) -> bool) -> UnavailableSpans {
        let mut changes = self.known.subscribe();
        loop {
            let spans = self.spans();
            if is_awaited(&spans) {
                return spans;
            }
            // The sender lives as long as this does.
            let _ = changes.changed().await;
        }
    }

    /// Has all regions of the store asked, soon.
    pub(crate) fn suspect_more(&self) {
        self.suspected.notify_one();
    }

    /// All at once: who leaves out what needs them is not to meet the next one.
    fn add(&self, found: Vec<(Region, String)>) {
        self.change(|regions| {
            for (region, error) in found {
                if regions.len() < UNAVAILABLE_REGIONS_MAX && !regions.contains_key(&region.id) {
                    warn!(
                        region = region.id,
                        error, "a region of TiKV does not answer: writes that need it wait, and others go on"
                    );
                    regions.insert(region.id, region);
                }
            }
        });
    }

    /// Adds regions, takes some out, or replaces them.
    fn change(&self, change: impl FnOnce(&mut HashMap<u64, Region>)) {
        self.known.send_if_modified(|Known { regions, spans }| {
            let count = regions.len();
            change(regions);
            let before =
                std::mem::replace(spans, regions.values().map(|region| region.span.clone()).collect());
            regions.len() != count || *spans != before
        });
    }
}

impl Shared {
    /// For beside a commit or a read of these `keys`: asks their regions again and again, once that has taken long. A leader that has lost
    /// its followers still answers reads for some seconds.
    pub(crate) async fn look_for_unavailable(
        &self,
        keys: impl Fn() -> Vec<Bytes>,
        looker: Looker,
    ) -> Infallible {
        let unavailable = self.transactions.unavailable();
        let turns = match looker {
            Looker::Awaited => &unavailable.looking,
            Looker::Background => &unavailable.looking_in_background,
        };
        loop {
            self.config.clock.sleep(LOOK_AFTER).await;
            if let Ok(_turn) = turns.try_acquire() {
                // With the first one: to ask hundreds in turns may take longer than a commit lasts.
                let at_each = || unavailable.suspect_more();
                let look = async {
                    self.find_silent(self.regions_of(keys()).await, PROBES_AT_ONCE_MAX, at_each).await
                };
                // Boxed: it is large and rare.
                Box::pin(look).await;
            }
        }
    }

    /// Before a read of these `keys`: waits while one of them is unavailable, for as long as a read tries. One probe asks for all such
    /// reads, each of which would ask PD for the region several times a second.
    pub(crate) async fn await_regions_of(&self, keys: &[Bytes]) -> Result<(), ReadError> {
        let unavailable = self.transactions.unavailable();
        let are_there = |spans: &UnavailableSpans| !spans.contains_any(keys);
        if are_there(&unavailable.spans()) {
            return Ok(());
        }
        // Boxed: it is rare.
        let waited = Box::pin(self.tries(READ_TIME_MAX).run(unavailable.wait_for(are_there))).await;
        waited.map(drop).map_err(|_| ReadError::Unavailable(UNAVAILABLE.to_owned()))
    }

    /// Those of the regions that do not answer are unavailable when all were asked. `at_each` is called as soon as one is found.
    async fn find_silent(&self, regions: Vec<Region>, at_once: usize, at_each: impl Fn()) {
        let probe = |region: Region| async {
            self.why_silent(&region, REQUEST_TIME_MAX).await.map(|error| (region, error))
        };
        let probes = stream::iter(Vec::from_iter(regions.into_iter().map(probe)));
        let silent: Vec<_> =
            probes.buffer_unordered(at_once).filter_map(ready).inspect(|_| at_each()).collect().await;
        if silent.is_empty() {
            return;
        }
        self.note_unreached(silent.iter().map(|(region, _)| region.key.as_ref()).collect());
        self.transactions.unavailable().add(silent);
    }

    /// Asks the regions of `span`, as far as PD says which they are.
    async fn survey(&self, mut span: KeySpan) {
        for _ in 0..SURVEYED_REGIONS_MAX / REGIONS_PER_ASK {
            let Ok(page) = self.pd.regions_from(&span.start, span.end.as_deref()).await else { return };
            let next = page.last().and_then(|last| last.span.end.clone());
            let region = |located: Located| {
                let key = located.span.start.clone().max(span.start.clone());
                self.region_to_ask(located, key)
            };
            self.find_silent(page.into_iter().map(region).collect(), REGIONS_PER_ASK, || ()).await;
            let Some(start) = next else { return };
            span.start = start;
            if is_empty(&span) {
                return;
            }
        }
    }

    /// As PD has them now, and as far as it says: a border that is out of date would hold up the wrong keys.
    async fn regions_of(&self, keys: Vec<Bytes>) -> Vec<Region> {
        // A copy: it may share its memory with a whole request.
        let region =
            |(located, key): (Located, Bytes)| self.region_to_ask(located, Bytes::copy_from_slice(&key));
        self.pd.clone().locate_all(keys).map(region).collect().await
    }

    /// A probe goes to the leader that PD has just named. The one of the last read, hours ago, may hang and lead nothing; and a second
    /// question may find PD away. Either would make a healthy region seem silent.
    fn region_to_ask(&self, located: Located, key: Bytes) -> Region {
        let span = KeySpan { start: located.span.start.clone(), end: located.span.end.clone() };
        let region = Region { id: located.id, span, key };
        self.transactions.read_from(located);
        region
    }

    async fn why_silent(&self, region: &Region, time_max: Duration) -> Option<String> {
        match self.tries(time_max).run(self.transactions.probe(self.client.now(), &region.key)).await {
            Ok(answered) => answered.err().map(|error| text(&error)),
            Err(_) => Some(format!("no answer within {time_max:?}")),
        }
    }

    /// Asks a region until it answers, or was split or merged: then the one that has its key now is told beside its id.
    async fn until_it_answers(&self, region: Region, turns: &Semaphore) -> (u64, Option<Region>) {
        loop {
            // Never closed.
            let turn = turns.acquire().await;
            // Longer than a request or a connection may take: only one that has failed has PD asked who leads by now.
            if self.closed().is_some() || self.why_silent(&region, TRY_TIME_MAX).await.is_none() {
                self.transactions.forget_leader(&region.key);
                return (region.id, None);
            }
            let now = self.regions_of(vec![region.key.clone()]).await.pop();
            if let Some(now) = now.filter(|now| now.span != region.span) {
                return (region.id, Some(now));
            }
            drop(turn);
            // No commit is tried there any more, which would see to this. Each by itself: other servers may reach some of them.
            self.note_unreached(vec![&region.key]);
            self.config.clock.sleep(PROBE_PAUSE).await;
        }
    }
}

/// Asks each region that is unavailable until it answers, for as long as the engine is open.
pub(crate) async fn await_answers(shared: Arc<Shared>) {
    let (unavailable, turns) = (shared.transactions.unavailable(), Semaphore::new(PROBES_AT_ONCE_MAX));
    let (mut changes, mut asked, mut answers) =
        (unavailable.known.subscribe(), HashSet::new(), FuturesUnordered::new());
    loop {
        for region in changes.borrow_and_update().regions.values().filter(|region| asked.insert(region.id)) {
            answers.push(shared.until_it_answers(region.clone(), &turns));
        }
        let (id, successor) = tokio::select! {
            biased;
            Some(ended) = answers.next() => ended,
            _ = changes.changed() => continue,
        };
        if shared.closed().is_some() {
            return;
        }
        asked.remove(&id);
        match &successor {
            Some(now) => {
                info!(region = id, now = now.id, "a region of TiKV that does not answer has other borders");
                // The keys that it has lost may be in one that is down too.
                unavailable.suspect_more();
            }
            None => info!(region = id, "a region of TiKV answers again"),
        }
        unavailable.change(|regions| {
            regions.remove(&id);
            regions.extend(successor.map(|now| (now.id, now)));
        });
    }
}

/// Asks all regions of the store whenever a commit has found one, or a read of keys has tried for long: they fail by the hundred,
/// with their store, and each that is found by a commit holds everybody up.
pub(crate) async fn survey(shared: Arc<Shared>) {
    let Some(records) = &shared.config.records else { return };
    loop {
        shared.transactions.unavailable().suspected.notified().await;
        if shared.closed().is_some() {
            return;
        }
        shared.survey(records.clone()).await;
        shared.config.clock.sleep(SURVEY_PAUSE).await;
    }
}
