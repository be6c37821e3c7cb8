//! What is published here, for those who follow.
//!
//! The leader feeds a few members, who pass on what they hear to a few more each, and so on: what it sends does not grow with
//! the fleet ([ADR 0021](../../../../docs/adr/0021-followers-pass-events-on.md)).

mod meter;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use base::Clock;
use fleet::Member;
use layout::log::SystemChange;
use model::{EventBatch, Revision};
use parking_lot::Mutex;
use partition::{Follower, KnownEnds, SystemFollower};
use proto::spliced::FollowResponse;
use thiserror::Error;
use tokio::sync::{Notify, watch};

use super::convert::{batch_to_wire, ends_to_wire};
use super::throttle::{Congestion, Throttle};
use meter::{Flow, Meter};

/// What one follower was not sent yet weighs at most so much: then it is cut off, and has to catch up. Well above what is published at
/// one stroke when a stuck batch ends, which would else cut all of them off. They share these bytes.
const FEED_BYTES_MAX: usize = 2 * partition::UNSHOWN_BYTES_MAX;
/// How many follow one process, before it sends who comes next to one of them. Each costs it a message for each batch; and
/// each level of them costs those below it the time that a message takes. A thousand members are three levels.
const FED_MAX: usize = 8;
/// How many may follow nevertheless, because they are of a version that goes to no other, or were sent to others in vain: as
/// many as there can be members.
const FEEDS_MAX: usize = 1024;
/// Who was sent to so many others in vain is not sent to another one.
pub(super) const IN_VAIN_MAX: usize = 2;
/// What an item weighs beside what is encoded in it.
const ITEM_BYTES: usize = 64;

/// All who follow this process.
pub(crate) struct Feeds {
    state: Mutex<State>,
    /// Whether this process follows somebody, and passes on what it hears.
    passes_on: watch::Sender<bool>,
    /// Is told how those keep up who follow this process as the leader.
    throttle: Arc<Throttle>,
    clock: Arc<dyn Clock>,
}

#[derive(Default)]
struct State {
    feeds: Vec<Arc<Shared>>,
    /// How often somebody was sent to another one: to each of them in turn.
    sent_on: usize,
    is_closed: bool,
    meter: Meter,
}

struct Shared {
    by: Subscriber,
    queue: Mutex<Queue>,
    filled: Notify,
}

#[derive(Default)]
struct Queue {
    /// Each with when it was handed in.
    items: VecDeque<(FollowResponse, Duration)>,
    bytes: usize,
    /// Nothing comes behind the items.
    end: Option<FeedEnd>,
    /// Since the last look of the meter.
    handed_bytes: usize,
    taken_bytes: usize,
}

/// Who wants to follow.
#[derive(Clone, Debug, Default)]
pub(crate) struct Subscriber {
    /// Who it is, if it passes on what it hears; it goes to another one that does, too.
    pub(crate) member: Option<Member>,
    /// It wants to hear what a process that does not lead passes on.
    pub(crate) passed_on: bool,
    /// Names of those whom it has followed in vain.
    pub(crate) in_vain: Vec<String>,
}

/// What becomes of who wants to follow.
pub(crate) enum Subscribed {
    /// Everything that is published from now on.
    Feed(Feed),
    /// Enough follow already: this one of them passes the same on.
    Instead(Member),
    /// There is no room for another one.
    Full,
    /// This process follows nobody, or stops.
    NothingToPassOn,
}

/// What one follower is sent; it ends when the feed is dropped.
pub(crate) struct Feed {
    feeds: Arc<Feeds>,
    shared: Arc<Shared>,
}

/// Why a follower is sent nothing more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(crate) enum FeedEnd {
    /// More came than it took.
    #[error("it fell behind")]
    FellBehind,
    /// It heard what this process passes on, which has lost whom it follows.
    #[error("there is nothing to pass on any more")]
    NothingToPassOn,
    /// This process stops.
    #[error("this server stops")]
    Closed,
}

/// While this lives, what this process hears is passed on.
pub(crate) struct PassesOn(Arc<Feeds>);

impl Feeds {
    pub(super) fn new(throttle: Arc<Throttle>, clock: Arc<dyn Clock>) -> Feeds {
        Feeds { state: Mutex::default(), passes_on: watch::Sender::default(), throttle, clock }
    }

    /// Feeds who wants to follow, or says who does.
    pub(crate) fn subscribe(self: &Arc<Feeds>, by: Subscriber) -> Subscribed {
        let mut state = self.state.lock();
        if state.is_closed || by.passed_on && !*self.passes_on.borrow() {
            return Subscribed::NothingToPassOn;
        }
        if state.feeds.len() >= FED_MAX
            && let Some(instead) = state.instead(&by)
        {
            return Subscribed::Instead(instead);
        }
        if state.feeds.len() >= FEEDS_MAX {
            return Subscribed::Full;
        }
        let shared = Arc::new(Shared { by, queue: Mutex::default(), filled: Notify::new() });
        state.feeds.push(shared.clone());
        Subscribed::Feed(Feed { feeds: self.clone(), shared })
    }

    /// Tells all where the logs end: any of them may lead next.
    pub(crate) fn tell_ends(&self, ends: &KnownEnds) {
        self.hand(|| FollowResponse { ends: Some(ends_to_wire(ends)), ..FollowResponse::default() });
    }

    /// Ends all feeds behind what they have been handed, and begins no more.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        state.feeds.iter().for_each(|feed| feed.end(FeedEnd::Closed));
    }

    /// How many follow.
    pub(crate) fn count(&self) -> usize {
        self.state.lock().feeds.len()
    }

    /// Passes on what is handed in here, as long as the result lives.
    pub(super) fn pass_on(self: &Arc<Feeds>) -> PassesOn {
        self.passes_on.send_replace(true);
        PassesOn(self.clone())
    }

    /// Completes when this process passes on what it hears. Cancel-safe.
    pub(super) async fn passing_on(&self) {
        // The sender is here.
        let _ = self.passes_on.subscribe().wait_for(|passes_on| *passes_on).await;
    }

    /// Hands an item to all; it is made only if there is anybody.
    pub(super) fn hand(&self, item: impl FnOnce() -> FollowResponse) {
        let mut state = self.state.lock();
        if state.feeds.is_empty() {
            return;
        }
        let now = self.clock.now();
        if state.meter.is_due(now)
            && let Some(congestion) = state.measure(now)
        {
            self.throttle.note(congestion);
        }
        let item = item();
        for feed in &state.feeds {
            feed.queue.lock().push(item.clone(), now);
            feed.filled.notify_one();
        }
    }
}

impl State {
    fn measure(&mut self, now: Duration) -> Option<Congestion> {
        let of_leader = self.feeds.iter().filter(|feed| !feed.by.passed_on);
        let flows = Vec::from_iter(of_leader.filter_map(|feed| feed.queue.lock().take_flow(now)));
        self.meter.look(&flows, now)
    }

    /// Who passes on to this one what is published here; none for one that has to be fed here.
    fn instead(&mut self, by: &Subscriber) -> Option<Member> {
        let own = by.member.as_ref()?;
        if by.in_vain.len() >= IN_VAIN_MAX {
            return None;
        }
        // Its own stream before this one may still be there.
        let goes = |member: &&Member| member.name != own.name && !by.in_vain.contains(&member.name);
        // Who was cut off, or hangs, passes nothing on.
        let fed = self.feeds.iter().filter(|feed| feed.queue.lock().end.is_none());
        let mut others = fed.filter_map(|feed| feed.by.member.as_ref()).filter(goes);
        let count = others.clone().count();
        let turn = self.sent_on.checked_rem(count)?;
        self.sent_on += 1;
        others.nth(turn).cloned()
    }
}

impl Drop for PassesOn {
    fn drop(&mut self) {
        let PassesOn(feeds) = self;
        let state = feeds.state.lock();
        feeds.passes_on.send_replace(false);
        for feed in state.feeds.iter().filter(|feed| feed.by.passed_on) {
            feed.end(FeedEnd::NothingToPassOn);
        }
    }
}

impl Shared {
    fn end(&self, end: FeedEnd) {
        self.queue.lock().end.get_or_insert(end);
        self.filled.notify_one();
    }
}

impl Queue {
    /// None of one that has ended.
    fn take_flow(&mut self, now: Duration) -> Option<Flow> {
        self.end.is_none().then(|| Flow {
            handed_bytes: std::mem::take(&mut self.handed_bytes),
            taken_bytes: std::mem::take(&mut self.taken_bytes),
            waiting_bytes: self.bytes,
            waited: self.items.front().map_or(Duration::ZERO, |(_, since)| now.saturating_sub(*since)),
        })
    }

    fn pop(&mut self) -> Option<FollowResponse> {
        let (item, _) = self.items.pop_front()?;
        self.bytes -= weight(&item);
        self.taken_bytes += weight(&item);
        Some(item)
    }

    fn push(&mut self, item: FollowResponse, now: Duration) {
        if self.end.is_some() {
            return;
        }
        self.bytes += weight(&item);
        self.handed_bytes += weight(&item);
        self.items.push_back((item, now));
        // One alone is sent, however large it is.
        if self.bytes > FEED_BYTES_MAX && self.items.len() > 1 {
            *self = Queue { end: Some(FeedEnd::FellBehind), ..Queue::default() };
        }
    }
}

fn weight(item: &FollowResponse) -> usize {
    ITEM_BYTES + item.batch.iter().chain(&item.owners).chain(&item.ends).map(bytes::Bytes::len).sum::<usize>()
}

impl Feed {
    /// The next item. Cancel-safe.
    pub(crate) async fn next(&mut self) -> Result<FollowResponse, FeedEnd> {
        loop {
            {
                let mut queue = self.shared.queue.lock();
                if let Some(item) = queue.pop() {
                    return Ok(item);
                }
                if let Some(end) = queue.end {
                    return Err(end);
                }
            }
            self.shared.filled.notified().await;
        }
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.feeds.state.lock().feeds.retain(|feed| !Arc::ptr_eq(feed, &self.shared));
    }
}

impl Follower for Feeds {
    fn published(&self, batch: &Arc<EventBatch>) {
        self.hand(|| FollowResponse { batch: Some(batch_to_wire(batch)), ..FollowResponse::default() });
    }
}

impl SystemFollower for Feeds {
    fn applied(&self, changes: &[SystemChange]) {
        for change in changes {
            if let SystemChange::Compacted(revision) = change {
                let compacted = Some(Revision::get(*revision));
                self.hand(|| FollowResponse { compacted, ..FollowResponse::default() });
            }
        }
    }
}

#[cfg(test)]
pub(super) mod tests;
