//! Regions that do not answer while others may (ADR 0054, 0056). An impatient commit or read that takes long looks for them, and they are asked until they answer.
//!
//! What decides is a request of its own, not the commit's error: a commit can be slow or refused for reasons that the next one has not.

mod probes;
mod recovery;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use engine::{KeySpan, ReadError, UnavailableSpans};
use tokio::sync::{Notify, Semaphore, watch};
use tracing::warn;

pub(crate) use self::probes::survey;
pub(crate) use self::recovery::await_answers;
use crate::limits::{LOOKING_COMMITS_MAX, READ_TIME_MAX, RELAPSE_TIME_MAX, UNAVAILABLE_REGIONS_MAX};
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
    suspects_writes: AtomicBool,
    commits: AtomicU64,
}

/// Who has taken long, and looks for the reason.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Looker {
    /// Revisions are not shown until it is done.
    Awaited,
    /// It reclaims. Such batches come by the dozen, each with hundreds of regions, and must not keep the others from looking.
    Background,
}

/// What a region is asked for. A store with a sick disk answers reads from its memory, and takes no writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    /// After a read. Only for who has tried to write: a check or a backup changes nothing.
    Write,
}

#[derive(Default)]
struct Known {
    /// By their ids.
    regions: HashMap<u64, Region>,
    /// Of these. Made once for each change: thousands of reads may wait for one, and each batch and list asks.
    spans: UnavailableSpans,
    /// Of those among them that answer no read.
    unreadable: UnavailableSpans,
    /// When regions were last taken out of them, by their ids and those of their leaders' stores.
    back_since: HashMap<(u64, u64), Duration>,
}

#[derive(Clone)]
struct Region {
    id: u64,
    /// As PD has said last.
    span: KeySpan,
    /// That of its leader; 0 without one.
    store_id: u64,
    /// What it is asked for.
    key: Bytes,
    access: Access,
    /// Whether it has answered the last read.
    is_readable: bool,
    /// Whether it was back a moment ago, with the same leader: then one answer says little.
    is_on_probation: bool,
}

/// What a region has not answered, and why.
struct Silence {
    to: Access,
    error: String,
}

impl Unavailable {
    pub(crate) fn new() -> Unavailable {
        Unavailable {
            known: watch::Sender::default(),
            looking: Semaphore::new(LOOKING_COMMITS_MAX),
            looking_in_background: Semaphore::new(1),
            suspected: Notify::new(),
            suspects_writes: AtomicBool::new(false),
            commits: AtomicU64::new(0),
        }
    }

    /// A transaction is committed: so some regions take writes.
    pub(crate) fn note_commit(&self) {
        self.commits.fetch_add(1, Ordering::Relaxed);
    }

    /// How many were [noted](Unavailable::note_commit).
    fn commits(&self) -> u64 {
        self.commits.load(Ordering::Relaxed)
    }

    pub(crate) fn spans(&self) -> UnavailableSpans {
        self.known.borrow().spans.clone()
    }

    /// All of them, as soon as they are such as `is_awaited`. Cancel-safe.
    pub(crate) async fn wait_for(&self, is_awaited: impl Fn(&UnavailableSpans) -> bool) -> UnavailableSpans {
        self.wait_for_some(|known| &known.spans, is_awaited).await
    }

    async fn wait_for_some(
        &self,
        some: fn(&Known) -> &UnavailableSpans,
        is_awaited: impl Fn(&UnavailableSpans) -> bool,
    ) -> UnavailableSpans {
        let mut changes = self.known.subscribe();
        loop {
            let spans = some(&self.known.borrow()).clone();
            if is_awaited(&spans) {
                return spans;
            }
            // The sender lives as long as this does.
            let _ = changes.changed().await;
        }
    }

    /// Has all regions of the store asked for this, soon.
    pub(crate) fn suspect_more(&self, access: Access) {
        self.suspects_writes.fetch_or(access == Access::Write, Ordering::Relaxed);
        self.suspected.notify_one();
    }

    /// Completes when [more are suspected](Unavailable::suspect_more): with what to ask them for.
    async fn suspicion(&self) -> Access {
        self.suspected.notified().await;
        if self.suspects_writes.swap(false, Ordering::Relaxed) { Access::Write } else { Access::Read }
    }

    /// Those that were silent when they were `asked`. All at once: who leaves out what needs them is not to meet the next one.
    ///
    /// Probation is for the sake of others: unless these answer, it would only make a stall of the whole cluster longer.
    fn add(&self, found: Vec<(Region, Silence)>, asked: Duration, others_answer: bool) {
        self.change(|Known { regions, back_since, .. }| {
            for (region, Silence { to, error }) in found {
                let back = back_since.get(&(region.id, region.store_id));
                let is_outdated = back.is_some_and(|back| *back > asked);
                if is_outdated || regions.len() >= UNAVAILABLE_REGIONS_MAX || regions.contains_key(&region.id)
                {
                    continue;
                }
                let is_on_probation =
                    others_answer && back.is_some_and(|back| asked < *back + RELAPSE_TIME_MAX);
                let is_readable = to == Access::Write;
                warn!(
                    region = region.id,
                    store = region.store_id,
                    answers_reads = is_readable,
                    again = is_on_probation,
                    error,
                    "a region of TiKV does not answer: writes that need it wait, and others go on"
                );
                regions.insert(region.id, Region { is_readable, is_on_probation, ..region });
            }
        });
    }

    /// Takes a region out that answers by `now`.
    fn remove(&self, region: &Region, now: Duration) {
        self.change(|Known { regions, back_since, .. }| {
            regions.remove(&region.id);
            back_since.retain(|_, back| now < *back + RELAPSE_TIME_MAX);
            if back_since.len() < UNAVAILABLE_REGIONS_MAX {
                back_since.insert((region.id, region.store_id), now);
            }
        });
    }

    /// Puts a region in the place of the one with this id.
    fn replace(&self, id: u64, by: Region) {
        self.change(|Known { regions, .. }| {
            regions.remove(&id);
            regions.insert(by.id, by);
        });
    }

    fn change(&self, change: impl FnOnce(&mut Known)) {
        self.known.send_if_modified(|known| {
            let before = (known.regions.len(), known.spans.clone(), known.unreadable.clone());
            change(known);
            let (regions, span) = (known.regions.values(), |region: &Region| region.span.clone());
            known.spans = regions.clone().map(span).collect();
            known.unreadable = regions.filter(|region| !region.is_readable).map(span).collect();
            before != (known.regions.len(), known.spans.clone(), known.unreadable.clone())
        });
    }
}

impl Shared {
    /// Before a read of these `keys`: waits while the region of one answers no read, for as long as a read tries. One probe asks for all such
    /// reads, each of which would ask PD for the region several times a second.
    pub(crate) async fn await_regions_of(&self, keys: &[Bytes]) -> Result<(), ReadError> {
        let unavailable = self.transactions.unavailable();
        let are_there = |spans: &UnavailableSpans| !spans.contains_any(keys);
        if are_there(&unavailable.known.borrow().unreadable) {
            return Ok(());
        }
        let readable = unavailable.wait_for_some(|known| &known.unreadable, are_there);
        // Boxed: it is rare.
        let waited = Box::pin(self.tries(READ_TIME_MAX).run(readable)).await;
        waited.map(drop).map_err(|_| ReadError::Unavailable(UNAVAILABLE.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn led_by(store_id: u64) -> Region {
        let (key, access) = (Bytes::from("a"), Access::Write);
        let span = KeySpan { start: key.clone(), end: None };
        Region { id: 1, span, store_id, key, access, is_readable: false, is_on_probation: false }
    }

    /// Of a region that was back at 5 s, led by store 7, and is found silent: whether it is on probation, if it is unavailable.
    fn when_silent(store_id: u64, asked: Duration, others_answer: bool) -> Option<bool> {
        let unavailable = Unavailable::new();
        unavailable.remove(&led_by(7), 5 * SECOND);
        unavailable.add(
            vec![(led_by(store_id), Silence { to: Access::Read, error: String::new() })],
            asked,
            others_answer,
        );
        unavailable.known.borrow().regions.get(&1).map(|region| region.is_on_probation)
    }

    #[test]
    fn a_relapse_is_one_of_the_same_leader_and_soon_while_others_answer() {
        assert_eq!(when_silent(7, 6 * SECOND, true), Some(true));
        assert_eq!(when_silent(7, 6 * SECOND, false), Some(false));
        assert_eq!(when_silent(8, 6 * SECOND, true), Some(false));
        assert_eq!(when_silent(7, 5 * SECOND + RELAPSE_TIME_MAX, true), Some(false));
    }

    #[test]
    fn what_a_survey_has_found_before_a_region_was_back_counts_no_more() {
        assert_eq!(when_silent(7, 4 * SECOND, true), None);
    }
}
