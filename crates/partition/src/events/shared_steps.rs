//! Watchers that read the logs do so together (`docs/adr/0060-watchers-read-the-logs-together.md`).
//!
//! Those of the same range share steps, those of ranges that overlap events, and those of any keys the pages of the logs. What is kept cannot be out of date: it tells only of
//! revisions that were published before it was read.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use base::{Clock, TaskKind, Window};
use layout::log::PartitionId;
use layout::map::PartitionMap;
use model::{Change, Event, KeyRange, RangeEnd, Revision};
use parking_lot::Mutex;

use super::kept::Kept;
use super::read_ahead::{ChangesPage, ReadAhead};
use super::shared_events::SharedEvents;
use super::silence::Silence;
use super::{EVENT_BYTES_PER_STEP_MAX, EventsPage, logs_of};
use crate::claims::Claims;
use crate::error::ReadFailure;
use crate::state::Shared;
use crate::values::ReadClass;

/// Of steps, and of single events, which are mostly the same: two full steps, for who is one behind the others.
const KEPT_EVENT_BYTES_MAX: usize = 3 * EVENT_BYTES_PER_STEP_MAX;
/// Of the pages of the logs: some 70,000 changes of Kubernetes' keys.
const KEPT_LOG_BYTES_MAX: usize = 16 << 20;
/// So long after the last step all is given up. Watchers that have lost their server come back within seconds.
const KEPT_TIME_MAX: Duration = Duration::from_secs(10);
/// A watcher waits for another one that reads just what it needs; behind one that has failed for a further one, unless it has waited
/// for so long. A read that fails may take ten seconds, which must not add up from one watcher to the next.
const STEP_WAIT_MAX: Duration = Duration::from_secs(2);
/// The steps that are reading have so many logs together, and a page of up to 1 MiB of each. One with more goes alone.
const LOGS_UNDER_WAY_MAX: usize = 16;
/// A step that has had no answer for so long most likely waits for a region, and goes on without its turn.
const STEP_SILENCE_MAX: Duration = Duration::from_secs(1);

/// What watchers have read of the logs lately, and are reading.
pub(crate) struct SharedSteps {
    /// Locked for a look or a note.
    lately: Arc<Mutex<Option<Lately>>>,
    steps: Claims<(KeyRange, Revision)>,
    logs: Claims<(BTreeSet<PartitionId>, Revision)>,
    /// Of [`LOGS_UNDER_WAY_MAX`].
    turns: Window,
}

struct Lately {
    /// It has every split that was there when one of the pages was read.
    map: PartitionMap,
    pages: Kept<PartitionId, Arc<ChangesPage>>,
    steps: Kept<KeyRange, Arc<EventsPage>>,
    events: Arc<SharedEvents>,
    used_at: Duration,
}

impl Default for SharedSteps {
    fn default() -> SharedSteps {
        SharedSteps {
            lately: Arc::default(),
            steps: Claims::default(),
            logs: Claims::default(),
            turns: Window::new(LOGS_UNDER_WAY_MAX),
        }
    }
}

impl SharedSteps {
    /// How many steps wait for a turn.
    pub(crate) fn waiting(&self) -> usize {
        self.turns.waiting()
    }

    /// Whether these are the first since all was given up.
    fn keep_pages(&self, map: PartitionMap, ahead: &ReadAhead, now: Duration) -> bool {
        let mut lately = self.lately.lock();
        let are_first = lately.is_none();
        let known = lately.get_or_insert_with(|| Lately {
            map: map.clone(),
            pages: Kept::new(KEPT_LOG_BYTES_MAX),
            steps: Kept::new(KEPT_EVENT_BYTES_MAX),
            events: Arc::new(SharedEvents::new(KEPT_EVENT_BYTES_MAX)),
            used_at: now,
        });
        if map.count() > known.map.count() {
            known.map = map;
        }
        let keep = |(log, page): (PartitionId, &Arc<ChangesPage>)| {
            known.pages.keep((log, page.from..=page.through), page.clone(), page.bytes())
        };
        let _dropped = Vec::from_iter(ahead.pages().flat_map(keep));
        drop(lately);
        are_first
    }

    fn keep_step(&self, range: &KeyRange, from: Revision, page: &EventsPage) {
        let end_bytes = if let RangeEnd::Before(end) = range.end() { end.len() } else { 0 };
        let bytes = range.start().len() + end_bytes + page.events.iter().map(|e| e.weight()).sum::<usize>();
        let (told, page) = ((range.clone(), from..=page.through), Arc::new(page.clone()));
        let _dropped = self.lately.lock().as_mut().map(|lately| lately.steps.keep(told, page, bytes));
    }
}

impl Shared {
    /// As [`Shared::events`], for a revision that memory no longer holds.
    pub(super) async fn shared_step(
        &self,
        from: Revision,
        range: &KeyRange,
    ) -> Result<EventsPage, ReadFailure> {
        // How far a watcher gets there is not up to who else has watched.
        if let Some(compacted) = self.compacted().filter(|compacted| from < *compacted) {
            return Err(ReadFailure::Compacted(compacted));
        }
        let (shared, deadline) = (&self.shared_steps, self.clock.now() + STEP_WAIT_MAX);
        let find = || {
            let kept = self.read_lately(|lately| lately.steps.telling(range, from))??;
            let before = kept.events.partition_point(|event| event.change.revision < from);
            Some(EventsPage { events: kept.events.get(before..)?.to_vec(), through: kept.through })
        };
        let read = async {
            let ahead = self.shared_pages(from, range, deadline).await?;
            // A page that was complete when it was read says nothing of what came later.
            let end = ahead.pages().map(|(_, page)| page.through).min().unwrap_or_else(|| self.published());
            let (changes, through) = self.step_of(&ahead, (from, Some(end)), range);
            // It has the changes of all keys, and the values may have to wait for a turn.
            drop(ahead);
            let page = EventsPage { events: self.shared_events(changes, from, deadline).await?, through };
            shared.keep_step(range, from, &page);
            Ok(page)
        };
        shared.steps.find_or_read((range.clone(), from), (self.clock.as_ref(), deadline), find, read).await
    }

    /// The events of a step's changes.
    async fn shared_events(
        &self,
        changes: Vec<Change>,
        from: Revision,
        deadline: Duration,
    ) -> Result<Vec<Arc<Event>>, ReadFailure> {
        let read = |changes| self.events_apart(changes, from, ReadClass::PATIENT);
        match self.read_lately(|lately| lately.events.clone()) {
            Some(shared) => shared.of(changes, (self.clock.as_ref(), deadline), read).await,
            None => read(changes).await,
        }
    }

    /// A page of each log of `range`, for a step from this revision on.
    async fn shared_pages(
        &self,
        from: Revision,
        range: &KeyRange,
        deadline: Duration,
    ) -> Result<ReadAhead, ReadFailure> {
        let find =
            || self.kept_pages(from, range)?.into_iter().map(|(log, page)| Some((log, page?))).collect();
        // As this process knows them, which only decides who waits for whom.
        let logs = self.look_up(|map| logs_of(map, range, from));
        let (steps, count) = (&self.shared_steps, logs.len());
        let read = async {
            let turn = steps.turns.take(count).await;
            // Those before it in the line may have read its revision with their own.
            if let Some(kept) = find() {
                return Ok(kept);
            }
            let silence = Silence::new(self.clock.as_ref());
            turn.run(self.read_pages(from, range, &silence), silence.reaches(STEP_SILENCE_MAX)).await
        };
        steps.logs.find_or_read((logs, from), (self.clock.as_ref(), deadline), find, read).await
    }

    /// Reads those pages of a step that are not kept, and keeps them.
    async fn read_pages(
        &self,
        from: Revision,
        range: &KeyRange,
        silence: &Silence<'_>,
    ) -> Result<ReadAhead, ReadFailure> {
        // Those that will soon be used up are read with it, also complete ones: each may end at another revision.
        let kept = self.kept_pages(from, range).into_iter().flatten();
        let lasting = kept.filter_map(|(log, page)| Some((log, page.filter(|it| it.lasts_from(from))?)));
        let mut ahead = ReadAhead::from_iter(lasting);
        // Asked before the snapshot is taken, which may hold a batch that is durable but not published yet.
        let revisions = from..=self.published();
        let snapshot = silence.of(self.engine.snapshot().await?);
        let (map, _) = self.read_logs(&snapshot, revisions, range, &mut ahead).await?;
        if self.shared_steps.keep_pages(map, &ahead, self.clock.now()) {
            self.forget_steps_when_unused();
        }
        Ok(ahead)
    }

    fn forget_steps_when_unused(&self) {
        let forgetting = forget_when_unused(Arc::downgrade(&self.shared_steps.lately), self.clock.clone());
        let shutdown = self.supervisor.shutdown().clone();
        self.supervisor.spawn("forget steps", TaskKind::Request, async move {
            let _or_stopped = shutdown.or(forgetting).await;
        });
    }

    /// Each log of `range`, with its page that tells `from`.
    fn kept_pages(
        &self,
        from: Revision,
        range: &KeyRange,
    ) -> Option<Vec<(PartitionId, Option<Arc<ChangesPage>>)>> {
        self.read_lately(|Lately { map, pages, .. }| {
            logs_of(map, range, from).into_iter().map(|log| (log, pages.telling(&log, from))).collect()
        })
    }

    fn read_lately<T>(&self, find: impl FnOnce(&Lately) -> T) -> Option<T> {
        let (now, mut lately) = (self.clock.now(), self.shared_steps.lately.lock());
        let lately = lately.as_mut()?;
        lately.used_at = now;
        Some(find(lately))
    }
}

/// Gives the memory back once nobody has read the logs for a while. It keeps nothing of a store that is gone.
async fn forget_when_unused(lately: Weak<Mutex<Option<Lately>>>, clock: Arc<dyn Clock>) {
    let kept_until = || {
        let lately = lately.upgrade()?;
        let mut lately = lately.lock();
        let until = lately.as_ref()?.used_at + KEPT_TIME_MAX;
        let unused = lately.take_if(|_| clock.now() >= until);
        // Before the freeing, which takes milliseconds.
        drop(lately);
        unused.is_none().then_some(until)
    };
    while let Some(until) = kept_until() {
        clock.sleep_until(until).await;
    }
}
