mod behind;
mod look_ups;
mod progress;

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::vec;

use base::{PlantedBug, is_planted};
use bytes::Bytes;
use foldhash::HashMap;
use model::{Event, Revision};
use thiserror::Error;

use crate::groups::Place;
use crate::history::{History, HistoryError, HistoryPage};
use crate::hub::{Hub, Joining, Member, Signal};
use crate::queue::Queue;
use crate::watcher::{Request, WatchId};
use behind::Behind;
use look_ups::ReplacedSize;
use progress::Barrier;

/// A response ends at the first revision that brings its events, with what they replaced, to this many bytes: large
/// enough that a client that catches up is not slowed down by headers, small enough that many streams fit in memory.
const UPDATE_BYTES_MAX: usize = 1 << 20;

/// An answer of history on its way.
type Pending<T> = Pin<Box<dyn Future<Output = Result<T, HistoryError>> + Send>>;

/// One client's stream: its watchers, and what to send next.
///
/// Bounds: the client's requests bound the number of watchers; each holds at most a few hundred references to
/// shared events; one update is put together at a time.
pub struct Session {
    hub: Arc<Hub>,
    history: Arc<dyn History>,
    signal: Arc<Signal>,
    watchers: HashMap<WatchId, Watcher>,
    next_id: i64,
    /// Watchers that were handed something.
    ready: Queue,
    /// Watchers that read history.
    behind: Behind,
    /// Watchers whose turn it is to say how far they are.
    due: BTreeSet<WatchId>,
    /// The revisions that watchers were told to start at.
    starts: BTreeSet<(Revision, WatchId)>,
    /// The client asked how far all of them are, and no barrier is set for that yet.
    progress_wanted: bool,
    barrier: Option<Barrier>,
    /// What was sent last was the progress of one who was due.
    due_had_turn: bool,
    /// What is being read; it survives when the future of `next` is dropped: a client that asks for progress more often than
    /// a part of history can be read would hold it up for ever.
    reading: Option<Reading>,
    /// What is being put together; it survives when the future of `next` is dropped.
    staged: Option<Staged>,
    replaced: ReplacedSize,
    /// Whose turn it was last, of those who keep up and those who read history.
    history_had_turn: bool,
}

struct Watcher {
    request: Request,
    phase: Phase,
    /// Something was sent for it since the last tick.
    told: bool,
    /// It began at this compacted revision and wants previous values: those at that very revision lie in the past
    /// that was given up.
    began_compacted: Option<Revision>,
}

enum Phase {
    /// It is handed what is published.
    Keeping { place: Place, member: Arc<Member> },
    /// It reads history from this revision on.
    Behind { next: Revision },
}

struct Staged {
    id: WatchId,
    /// Those that are not in `whole` yet. They are moved there: to count the owners of what all watchers share is slow.
    events: vec::IntoIter<Arc<Event>>,
    /// The first events, with what they replaced. What was looked up stays when a future is dropped, which each message of the client does:
    /// the store may not keep it for as long as a large revision takes.
    whole: Vec<(Arc<Event>, Option<Bytes>)>,
    /// For so many of the others it was looked up together.
    looked_up: usize,
    /// What the first of the others replaced, on its way: it survives for the same reason as [`Session::reading`].
    previous: Option<Pending<Option<Bytes>>>,
    /// Of values in `whole`.
    bytes: usize,
    /// What the header says: every event of the watcher at or below it has been sent with this update.
    revision: Revision,
}

impl Staged {
    fn new(id: WatchId, events: Vec<Arc<Event>>, revision: Revision) -> Staged {
        let whole = Vec::with_capacity(events.len());
        Staged { id, events: events.into_iter(), whole, looked_up: 0, previous: None, bytes: 0, revision }
    }

    /// What `first` replaced, which is the first of the events. Cancel-safety: the next call goes on where this one was.
    async fn previous(
        &mut self,
        history: &Arc<dyn History>,
        first: &Arc<Event>,
        expected: ReplacedSize,
    ) -> Result<Option<Bytes>, HistoryError> {
        let pending = self.previous.get_or_insert_with(|| {
            let mut together = Vec::new();
            if self.looked_up == 0 {
                let next = expected.looked_up_together(self.events.as_slice());
                self.looked_up = next.len();
                together.extend_from_slice(if next.len() > 1 { next } else { &[] });
            }
            let (history, first) = (history.clone(), first.clone());
            Box::pin(async move {
                if !together.is_empty()
                    && let Some(error) = history.look_up(&together).await
                {
                    return Err(error);
                }
                history.previous(&first).await
            })
        });
        let previous = pending.await;
        self.previous = None;
        previous
    }

    /// Moves the first of the events to those that are whole.
    fn complete_first(&mut self, previous: Option<Bytes>) {
        let Some(event) = self.events.next() else { return };
        // Another watcher has found it meanwhile: what was on its way for the others ends with this, and is asked for again.
        let is_overtaken = self.previous.take().is_some();
        self.looked_up = if is_overtaken { 0 } else { self.looked_up.saturating_sub(1) };
        self.bytes += event.key_value.len() + previous.as_ref().map_or(0, Bytes::len);
        self.whole.push((event, previous));
    }
}

/// A part of history on its way.
struct Reading {
    id: WatchId,
    /// How far everything was handed out before.
    position: Revision,
    page: Pending<HistoryPage>,
}

/// A new watcher.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Watched {
    /// Its number on the stream.
    pub id: WatchId,
    /// The store's revision when it began; one without a start gets everything above.
    pub revision: Revision,
}

/// Why a watcher was not made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Refusal {
    /// Its range can hold no key.
    #[error("mvcc: watcher range is empty")]
    EmptyRange,
    /// The number that the client chose is taken.
    #[error("mvcc: duplicate watch ID provided on the WatchStream")]
    DuplicateId,
}

/// What to send next.
#[derive(Debug)]
pub enum Update {
    /// Events of a watcher, each with the version replaced where that was asked for and existed. Those of one
    /// revision are never split over two updates.
    Events {
        /// The watcher.
        id: WatchId,
        /// The events, in the order of revisions.
        events: Vec<(Arc<Event>, Option<Bytes>)>,
        /// The header's revision.
        revision: Revision,
    },
    /// Every event at or below the revision has been sent: for one watcher, or for all of the stream.
    Progress {
        /// The watcher, or all.
        id: Option<WatchId>,
        /// The revision.
        revision: Revision,
    },
    /// The watcher asked for events that were compacted; it is gone.
    Compacted {
        /// The watcher.
        id: WatchId,
        /// The oldest revision that it could begin at instead.
        compacted: Revision,
        /// The header's revision.
        revision: Revision,
    },
}

impl Session {
    /// A stream without watchers.
    pub fn new(hub: Arc<Hub>, history: Arc<dyn History>) -> Session {
        Session::of_client(hub, history, Arc::default())
    }

    /// A stream without watchers, of a client that is called so where slow watchers are listed.
    pub fn of_client(hub: Arc<Hub>, history: Arc<dyn History>, client: Arc<str>) -> Session {
        let signal = hub.signal(client);
        Session {
            hub,
            history,
            signal,
            watchers: HashMap::default(),
            next_id: 0,
            ready: Queue::default(),
            behind: Behind::default(),
            due: BTreeSet::new(),
            starts: BTreeSet::new(),
            progress_wanted: false,
            barrier: None,
            due_had_turn: false,
            reading: None,
            staged: None,
            replaced: ReplacedSize::default(),
            history_had_turn: false,
        }
    }

    /// The revision up to which everything was handed out: what a header says when nothing else is known.
    pub fn revision(&self) -> Revision {
        self.hub.position()
    }

    /// How many watchers there are.
    pub fn len(&self) -> usize {
        self.watchers.len()
    }

    /// Whether there are no watchers.
    pub fn is_empty(&self) -> bool {
        self.watchers.is_empty()
    }

    /// How many watchers read history: those that do not keep up, and those that began in the past.
    pub fn behind_count(&self) -> usize {
        self.behind.len()
    }

    /// Adds a watcher.
    pub fn watch(&mut self, request: Request) -> Result<Watched, Refusal> {
        if request.range.is_empty() {
            return Err(Refusal::EmptyRange);
        }
        let id = self.choose_id(request.id)?;
        // It would hear of progress below where it began, or of what it has still to read.
        self.lift_barrier();
        let joining = Joining { id, range: &request.range, filter: request.filter, signal: &self.signal };
        let (revision, phase) = match request.start {
            None => {
                let (position, place, member) = self.hub.join_now(&joining);
                (position, Phase::Keeping { place, member })
            }
            Some(start) => {
                let phase = match self.hub.join(&joining, start) {
                    Some((place, member)) => Phase::Keeping { place, member },
                    None => Phase::Behind { next: start },
                };
                (self.hub.position(), phase)
            }
        };
        if let Phase::Behind { next } = phase {
            self.behind.insert(id, next);
            self.hub.reads_history(&self.signal, (id, &request.range), next);
        }
        let began_compacted =
            request.start.filter(|_| request.previous && request.start == self.history.compacted());
        self.starts.extend(request.start.map(|start| (start, id)));
        self.watchers.insert(id, Watcher { request, phase, told: false, began_compacted });
        Ok(Watched { id, revision })
    }

    /// Ends a watcher. `false` when there is none with this number.
    pub fn cancel(&mut self, id: WatchId) -> bool {
        let Some(watcher) = self.watchers.remove(&id) else { return false };
        self.leave(id, &watcher);
        self.ready.remove(id);
        self.barrier.iter_mut().for_each(|barrier| barrier.owing.remove(id));
        if let Phase::Behind { next } = watcher.phase {
            self.behind.remove(id, next);
        }
        self.due.remove(&id);
        if let Some(start) = watcher.request.start {
            self.starts.remove(&(start, id));
        }
        if self.staged.as_ref().is_some_and(|staged| staged.id == id) {
            self.staged = None;
        }
        if self.reading.as_ref().is_some_and(|reading| reading.id == id) {
            self.reading = None;
        }
        true
    }

    /// What to send next; waits until there is something.
    ///
    /// Cancel-safety: nothing is lost when the future is dropped.
    pub async fn next(&mut self) -> Result<Update, HistoryError> {
        loop {
            if let Some(update) = self.finish_staged().await? {
                return Ok(update);
            }
            self.signal.take_ready(&mut self.ready);
            if let Some(update) = self.progress() {
                return Ok(update);
            }
            let history_first = !self.history_had_turn && !self.behind.is_empty();
            if self.barrier.is_some() || !self.ready.is_empty() && !history_first {
                self.history_had_turn = false;
                self.stage_ready();
            } else if !self.behind.is_empty() {
                if let Some(update) = self.stage_history().await? {
                    return Ok(update);
                }
                self.history_had_turn = true;
                // History that is in memory never has anybody wait, however long it is and however little of it is wanted.
                tokio::task::coop::consume_budget().await;
            } else {
                self.signal.notified().await;
            }
        }
    }

    fn choose_id(&mut self, wanted: Option<WatchId>) -> Result<WatchId, Refusal> {
        match wanted {
            Some(id) if self.watchers.contains_key(&id) => Err(Refusal::DuplicateId),
            Some(id) => Ok(id),
            None => {
                while self.watchers.contains_key(&WatchId(self.next_id)) {
                    self.next_id += 1;
                }
                self.next_id += 1;
                Ok(WatchId(self.next_id - 1))
            }
        }
    }

    /// Makes the hub forget a watcher.
    fn leave(&self, id: WatchId, watcher: &Watcher) {
        match watcher.phase {
            Phase::Keeping { place, .. } => self.hub.leave(&watcher.request.range, place),
            Phase::Behind { .. } => self.hub.reads_no_history(&self.signal, id),
        }
    }

    /// Adds what is missing to the staged update, and gives it out.
    async fn finish_staged(&mut self) -> Result<Option<Update>, HistoryError> {
        let Some(staged) = &mut self.staged else { return Ok(None) };
        let id = staged.id;
        let watcher = self.watchers.get(&id);
        let wants_previous = watcher.is_some_and(|watcher| watcher.request.previous);
        let began_compacted = watcher.and_then(|watcher| watcher.began_compacted);
        while let Some(event) = staged.events.as_slice().first() {
            let change = &event.change;
            let is_new_revision =
                staged.whole.last().is_some_and(|(last, _)| last.change.revision != change.revision);
            if is_new_revision && staged.bytes >= UPDATE_BYTES_MAX {
                break;
            }
            // Kubernetes' own tests want an error here, and etcd sends the event without its previous value, which
            // is one for kube-apiserver. The next revision is the first that this watcher can have whole.
            if began_compacted == Some(change.revision) && !change.previous.is_none() {
                let whole_from = change.revision.next();
                return Ok(Some(self.compacted(id, whole_from)));
            }
            // Of many who watch, the first one has looked it up.
            let at_hand = if wants_previous { event.previous() } else { None };
            let is_missing = wants_previous && at_hand.is_none() && !change.previous.is_none();
            let previous = match is_missing {
                true => match staged.previous(&self.history, &event.clone(), self.replaced).await {
                    Ok(previous) => previous,
                    Err(HistoryError::Compacted(_)) if is_planted(PlantedBug::PreviousLeftOut) => None,
                    Err(HistoryError::Compacted(compacted)) => {
                        return Ok(Some(self.compacted(id, compacted)));
                    }
                    Err(error) => return Err(error),
                },
                false => at_hand,
            };
            if let Some(previous) = &previous {
                self.replaced.seen(previous.len());
            }
            staged.complete_first(previous);
        }
        staged.bytes = 0;
        let events = std::mem::take(&mut staged.whole);
        let revision = match events.last() {
            Some((last, _)) if !staged.events.as_slice().is_empty() => last.change.revision,
            _ => {
                let revision = staged.revision;
                self.staged = None;
                revision
            }
        };
        if let Some(watcher) = self.watchers.get_mut(&id) {
            watcher.told = true;
        }
        Ok(Some(Update::Events { id, events, revision }))
    }

    /// Stages what the next ready watcher was handed; while there is a barrier, what the next one owes below that.
    fn stage_ready(&mut self) {
        let turns = self.barrier.as_mut().map_or(&mut self.ready, |barrier| &mut barrier.owing);
        let Some(id) = turns.pop_front() else { return };
        let Some(watcher) = self.watchers.get_mut(&id) else { return };
        let Phase::Keeping { place, member } = &watcher.phase else { return };
        let mut inbox = member.inbox.lock();
        // Before the position is read: for what is whole only after that, the hub lists the watcher again.
        inbox.is_listed = false;
        // Above the position a revision may be here in part.
        let position = self.hub.position();
        let through = self.barrier.as_ref().map_or(position, |barrier| barrier.revision);
        let events = inbox.take_through(through, UPDATE_BYTES_MAX);
        if inbox.is_empty()
            && let Some(next) = inbox.lagging
        {
            drop(inbox);
            self.hub.leave(&watcher.request.range, *place);
            watcher.phase = Phase::Behind { next };
            self.hub.reads_history(&self.signal, (id, &watcher.request.range), next);
            self.behind.insert(id, next);
            if next <= through {
                self.lift_barrier();
            }
        } else if inbox.has_through(position) {
            inbox.is_listed = true;
            let barrier = self.barrier.as_mut().filter(|_| inbox.has_through(through));
            barrier.map_or(&mut self.ready, |barrier| &mut barrier.owing).push_back(id);
        }
        if let Some(last) = events.last() {
            let revision = last.change.revision;
            self.staged = Some(Staged::new(id, events, revision));
        }
    }

    /// Reads the next part of history for the watcher whose turn it is.
    async fn stage_history(&mut self) -> Result<Option<Update>, HistoryError> {
        // Who has begun to read goes on, whoever has come since.
        let turn = self.reading.as_ref().map(|reading| reading.id).or_else(|| self.behind.whose_turn());
        let Some((&id, Watcher { request, phase: Phase::Behind { next }, .. })) =
            turn.and_then(|id| self.watchers.get_key_value(&id))
        else {
            return Ok(None);
        };
        let next = *next;
        // Who starts in what was given up is refused even where memory still has it, as on every other frontend.
        let starts = request.start == Some(next);
        if let Some(compacted) = self.history.compacted().filter(|&compacted| starts && next < compacted) {
            return Ok(Some(self.compacted(id, compacted)));
        }
        if self.reading.is_none() {
            let (history, range) = (self.history.clone(), request.range.clone());
            // Read first: history tells at least what has been handed out by now.
            let position = self.hub.position();
            let page = Box::pin(async move { history.events(next, &range).await });
            self.reading = Some(Reading { id, position, page });
        }
        let Some((position, page)) = self.finish_reading().await else { return Ok(None) };
        let mut page = match page {
            Ok(page) => page,
            Err(HistoryError::Compacted(compacted)) => return Ok(Some(self.compacted(id, compacted))),
            Err(error) => return Err(error),
        };
        self.behind.end_turn(id, next);
        let Some(watcher) = self.watchers.get_mut(&id) else { return Ok(None) };
        // What is visible and not handed out yet comes from there: progress tells of nothing above what was handed out.
        let handed_out = self.hub.position();
        page.events.retain(|event| event.change.revision <= handed_out);
        page.through = page.through.min(handed_out);
        // A page that tells of nothing from `next` on says that there is nothing through the position either; an empty
        // store has a revision that no event has.
        let through = if page.through < next { position } else { page.through };
        let next = through.next().max(next);
        let Request { range, filter, .. } = &watcher.request;
        let joining = Joining { id, range, filter: *filter, signal: &self.signal };
        let joined = self.hub.join(&joining, next);
        let caught_up = joined.is_some();
        match caught_up {
            true => self.hub.reads_no_history(&self.signal, id),
            false => self.hub.reads_history(&self.signal, (id, range), next),
        }
        watcher.phase = match joined {
            Some((place, member)) => Phase::Keeping { place, member },
            None => Phase::Behind { next },
        };
        let filter = watcher.request.filter;
        let mut events = page.events;
        events.retain(|event| filter.admits(event));
        if let Some(last) = events.last() {
            // A watcher that has caught up has everything through the page's end.
            let revision = if caught_up { through } else { last.change.revision };
            self.staged = Some(Staged::new(id, events, revision));
        }
        if !caught_up {
            self.behind.insert(id, next);
        }
        Ok(None)
    }

    /// The part of history that is being read, and how far everything was handed out before. `None` as soon as other watchers
    /// have something: what is read may be out of reach for long.
    async fn finish_reading(&mut self) -> Option<(Revision, Result<HistoryPage, HistoryError>)> {
        let Reading { position, page, .. } = self.reading.as_mut()?;
        let (others_have_nothing, signal) = (self.ready.is_empty() && self.due.is_empty(), &self.signal);
        let others = async {
            if others_have_nothing {
                signal.notified().await;
            }
        };
        let page = tokio::select! {
            // What is there counts, however much the others have.
            biased;
            page = page => page,
            () = others => return None,
        };
        let position = *position;
        self.reading = None;
        Some((position, page))
    }

    fn compacted(&mut self, id: WatchId, compacted: Revision) -> Update {
        self.cancel(id);
        Update::Compacted { id, compacted, revision: self.hub.position() }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // The order in which they leave decides that of the others in the hub: by the table's, a simulation would not repeat.
        let mut watchers = Vec::from_iter(&self.watchers);
        watchers.sort_unstable_by_key(|(id, _)| **id);
        for (&id, watcher) in watchers {
            self.leave(id, watcher);
        }
    }
}

#[cfg(test)]
mod tests;
