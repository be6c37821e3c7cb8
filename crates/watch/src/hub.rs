use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use model::{EventBatch, KeyRange, Revision};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::groups::{Groups, Place};
use crate::lag::{Laggard, Slowest, revisions_since};
use crate::watcher::{Filter, Inbox, WatchId};

/// Hands published events to the watchers that keep up.
#[derive(Debug)]
pub struct Hub {
    /// Every event at or below this revision has been handed out. Moves under the lock of `members`, after the
    /// events.
    position: AtomicI64,
    members: Mutex<Members>,
    /// The watchers that read history, for who asks which are slow; locked alone. As many as watchers may be made.
    behind: Mutex<HashMap<(u64, WatchId), Behind>>,
    /// How many sessions there have been.
    sessions: AtomicU64,
}

/// A watcher that reads history.
#[derive(Debug)]
struct Behind {
    client: Arc<str>,
    range: KeyRange,
    next: Revision,
}

/// Whoever asks which watchers are slow looks at so many at a time, so that publishing waits for tens of microseconds.
const SEATS_AT_ONCE_MAX: usize = 256;

#[derive(Debug, Default)]
struct Members {
    groups: Groups,
    seats: Vec<Option<Arc<Member>>>,
    free: Vec<Place>,
}

/// A watcher that keeps up: it is handed the events of its range as they are published.
#[derive(Debug)]
pub(crate) struct Member {
    id: WatchId,
    range: KeyRange,
    filter: Filter,
    pub(crate) inbox: Mutex<Inbox>,
    signal: Arc<Signal>,
}

/// How the hub wakes a session, and who that is.
#[derive(Debug)]
pub(crate) struct Signal {
    /// The session's number, and whose it is.
    session: u64,
    client: Arc<str>,
    /// The watchers that were handed something since the session looked last, each once.
    ready: Mutex<Vec<WatchId>>,
    notify: Notify,
}

/// A watcher that wants to join the hub.
pub(crate) struct Joining<'a> {
    pub(crate) id: WatchId,
    pub(crate) range: &'a KeyRange,
    pub(crate) filter: Filter,
    pub(crate) signal: &'a Arc<Signal>,
}

impl Signal {
    /// Adds the watchers that were handed something to `ready`.
    pub(crate) fn take_ready(&self, ready: &mut impl Extend<WatchId>) {
        ready.extend(self.ready.lock().drain(..));
    }

    /// Completes when a watcher was handed something since the last time.
    pub(crate) async fn notified(&self) {
        self.notify.notified().await;
    }
}

impl Hub {
    /// A hub that has handed out everything at or below `position`.
    pub fn new(position: Revision) -> Hub {
        Hub {
            position: AtomicI64::new(position.get()),
            members: Mutex::default(),
            behind: Mutex::default(),
            sessions: AtomicU64::new(0),
        }
    }

    /// What wakes a new session.
    pub(crate) fn signal(&self, client: Arc<str>) -> Arc<Signal> {
        let session = self.sessions.fetch_add(1, Ordering::Relaxed);
        Arc::new(Signal { session, client, ready: Mutex::default(), notify: Notify::new() })
    }

    /// Every event at or below this revision has been handed out.
    pub fn position(&self) -> Revision {
        Revision::new(self.position.load(Ordering::Acquire))
    }

    /// Moves the position of a hub that nobody watches yet on to where its batches begin.
    pub fn start_at(&self, position: Revision) {
        let _no_batch_meanwhile = self.members.lock();
        self.position.fetch_max(position.get(), Ordering::AcqRel);
    }

    /// How many watchers keep up.
    pub fn member_count(&self) -> usize {
        let members = self.members.lock();
        members.seats.len() - members.free.len()
    }

    /// Hands out the events of the next batch. A batch that was handed out already is left alone.
    pub fn publish(&self, batch: &EventBatch) {
        let members = self.members.lock();
        if batch.revision <= self.position() {
            return;
        }
        let mut touched: Vec<&Member> = Vec::new();
        for event in &batch.events {
            members.groups.visit(event.change.key.as_slice(), |place| {
                let Some(Some(member)) = members.seats.get(place) else { return };
                if !member.filter.admits(event) {
                    return;
                }
                let mut inbox = member.inbox.lock();
                if inbox.hand(event) && inbox.last_batch < batch.revision {
                    inbox.last_batch = batch.revision;
                    touched.push(member);
                }
            });
        }
        // Moved before sessions are woken, so that they find whole revisions.
        self.position.store(batch.revision.get(), Ordering::Release);
        touched.iter().for_each(|member| member.announce());
        drop(members);
    }

    /// The watchers that are the furthest behind, at most `count_max`, the slowest first. What a stream has handed to its
    /// connection counts as sent, whether the client has taken it or not.
    ///
    /// Looks at every watcher, some at a time: those that come or go meanwhile may be missing.
    pub fn slowest(&self, count_max: usize) -> Vec<Laggard> {
        let mut slowest = Slowest::new(count_max);
        let position = self.position();
        for Behind { client, range, next } in self.behind.lock().values() {
            let revisions = revisions_since(*next, position);
            if slowest.admits(revisions) {
                let (client, range) = (client.clone(), range.clone());
                slowest.add(Laggard { client, range, revisions, events: 0, bytes: 0, reads_history: true });
            }
        }
        let mut looked_at = 0;
        loop {
            let members = self.members.lock();
            let seats = members.seats.get(looked_at..).unwrap_or_default();
            if seats.is_empty() {
                return slowest.take();
            }
            let position = self.position();
            for member in seats.iter().take(SEATS_AT_ONCE_MAX).flatten() {
                member.lag(position, &mut slowest);
            }
            looked_at += SEATS_AT_ONCE_MAX;
        }
    }

    /// A watcher reads history from `next` on.
    pub(crate) fn reads_history(&self, signal: &Signal, (id, range): (WatchId, &KeyRange), next: Revision) {
        let behind = Behind { client: signal.client.clone(), range: range.clone(), next };
        self.behind.lock().insert((signal.session, id), behind);
    }

    /// A watcher reads history no more.
    pub(crate) fn reads_no_history(&self, signal: &Signal, id: WatchId) {
        self.behind.lock().remove(&(signal.session, id));
    }

    /// The position, once everybody whom it concerns has been told: a session that then finds none of its watchers
    /// ready has sent everything at or below it.
    pub(crate) fn settled_position(&self) -> Revision {
        let _told = self.members.lock();
        self.position()
    }

    /// Lets a watcher join that has everything before `next`, unless something at or above `next` was handed out
    /// already; then it has to read that first.
    pub(crate) fn join(&self, joining: &Joining<'_>, next: Revision) -> Option<(Place, Arc<Member>)> {
        let mut members = self.members.lock();
        (self.position() < next).then(|| members.seat(joining, next))
    }

    /// Lets a watcher join that wants what happens from now on. Returns the revision after which that is.
    pub(crate) fn join_now(&self, joining: &Joining<'_>) -> (Revision, Place, Arc<Member>) {
        let mut members = self.members.lock();
        let position = self.position();
        let (place, member) = members.seat(joining, position.next());
        (position, place, member)
    }

    pub(crate) fn leave(&self, range: &KeyRange, place: Place) {
        let mut members = self.members.lock();
        members.groups.remove(range, place);
        if let Some(seat) = members.seats.get_mut(place) {
            *seat = None;
            members.free.push(place);
        }
    }
}

impl Member {
    /// Tells the session that something is here, unless it has yet to look at what came before.
    fn announce(&self) {
        let was_listed = std::mem::replace(&mut self.inbox.lock().is_listed, true);
        if !was_listed {
            self.signal.ready.lock().push(self.id);
            self.signal.notify.notify_one();
        }
    }

    /// Adds itself to the slowest, if it is one of them.
    fn lag(&self, position: Revision, slowest: &mut Slowest) {
        let inbox = self.inbox.lock();
        let Some(first) = inbox.first_left() else { return };
        let revisions = revisions_since(first, position);
        if slowest.admits(revisions) {
            let (events, bytes) = inbox.waiting();
            let (client, range) = (self.signal.client.clone(), self.range.clone());
            slowest.add(Laggard { client, range, revisions, events, bytes, reads_history: false });
        }
    }
}

impl Members {
    fn seat(&mut self, joining: &Joining<'_>, from: Revision) -> (Place, Arc<Member>) {
        let member = Arc::new(Member {
            id: joining.id,
            range: joining.range.clone(),
            filter: joining.filter,
            inbox: Mutex::new(Inbox::new(from)),
            signal: joining.signal.clone(),
        });
        let place = self.free.pop().unwrap_or(self.seats.len());
        match self.seats.get_mut(place) {
            Some(seat) => *seat = Some(member.clone()),
            None => self.seats.push(Some(member.clone())),
        }
        self.groups.add(joining.range, place);
        (place, member)
    }
}
