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
    /// A permit for each commit or read that is looking.
    looking: Semaphore,
    /// See [`Unavailable::suspect_more`].
    suspected: Notify,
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
    /// As it was when it was found.
    span: KeySpan,
    /// What it is asked for.
    key: Bytes,
}

impl Region {
    fn of(Located { id, span, .. }: Located, key: Bytes) -> Region {
        Region { id, span: KeySpan { start: span.start, end: span.end }, key }
    }
}

impl Unavailable {
    pub(crate) fn new() -> Unavailable {
        Unavailable {
            known: watch::Sender::default(),
            looking: Semaphore::new(LOOKING_COMMITS_MAX),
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

    /// Adds regions, or takes some out.
    fn change(&self, change: impl FnOnce(&mut HashMap<u64, Region>)) {
        self.known.send_if_modified(|Known { regions, spans }| {
            let before = regions.len();
            change(regions);
            *spans = regions.values().map(|region| region.span.clone()).collect();
            regions.len() != before
        });
    }
}

impl Shared {
    /// For beside a commit or a read of these `keys`: asks their regions again and again, once that has taken long. A leader that has lost
    /// its followers still answers reads for some seconds.
    pub(crate) async fn look_for_unavailable(&self, keys: impl Fn() -> Vec<Bytes>) -> Infallible {
        let unavailable = self.transactions.unavailable();
        loop {
            self.config.clock.sleep(LOOK_AFTER).await;
            if let Ok(_turn) = unavailable.looking.try_acquire() {
                // Boxed: it is large and rare.
                let look =
                    async { self.find_silent(self.regions_of(keys()).await, PROBES_AT_ONCE_MAX).await };
                if Box::pin(look).await {
                    unavailable.suspect_more();
                }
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

    /// Those of the regions that do not answer are unavailable from now on. Whether there are any.
    async fn find_silent(&self, regions: Vec<Region>, at_once: usize) -> bool {
        let probe = |region: Region| async {
            self.why_silent(&region, REQUEST_TIME_MAX).await.map(|error| (region, error))
        };
        let probes = stream::iter(Vec::from_iter(regions.into_iter().map(probe)));
        let silent: Vec<_> = probes.buffer_unordered(at_once).filter_map(ready).collect().await;
        if silent.is_empty() {
            return false;
        }
        self.note_unreached(silent.iter().map(|(region, _)| region.key.as_ref()).collect());
        self.transactions.unavailable().add(silent);
        true
    }

    /// Asks the regions of `span`, as far as PD says which they are.
    async fn survey(&self, mut span: KeySpan) {
        for _ in 0..SURVEYED_REGIONS_MAX / REGIONS_PER_ASK {
            let Ok(page) = self.pd.regions_from(&span.start, span.end.as_deref()).await else { return };
            let next = page.last().and_then(|last| last.span.end.clone());
            let region = |located: Located| {
                let key = located.span.start.clone().max(span.start.clone());
                Region::of(located, key)
            };
            self.find_silent(page.into_iter().map(region).collect(), REGIONS_PER_ASK).await;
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
        let region = |(located, key): (Located, Bytes)| Region::of(located, Bytes::copy_from_slice(&key));
        self.pd.clone().locate_all(keys).map(region).collect().await
    }

    async fn why_silent(&self, region: &Region, time_max: Duration) -> Option<String> {
        match self.tries(time_max).run(self.transactions.probe(self.client.now(), &region.key)).await {
            Ok(answered) => answered.err().map(|error| text(&error)),
            Err(_) => Some(format!("no answer within {time_max:?}")),
        }
    }

    async fn until_it_answers(&self, region: Region, turns: &Semaphore) -> u64 {
        loop {
            // Never closed.
            let turn = turns.acquire().await;
            // Longer than a request or a connection may take: only one that has failed has PD asked who leads by now.
            if self.closed().is_some() || self.why_silent(&region, TRY_TIME_MAX).await.is_none() {
                self.transactions.forget_leader(&region.key);
                return region.id;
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
        let id = tokio::select! {
            biased;
            Some(id) = answers.next() => id,
            _ = changes.changed() => continue,
        };
        if shared.closed().is_some() {
            return;
        }
        asked.remove(&id);
        unavailable.change(|regions| drop(regions.remove(&id)));
        info!(region = id, "a region of TiKV answers again");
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
