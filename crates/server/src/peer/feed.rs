//! What is published here, for those who follow.
//!
//! The leader feeds a few members, who pass on what they hear to a few more each, and so on: what it sends does not grow with
//! the fleet ([ADR 0021](../../../../docs/adr/0021-followers-pass-events-on.md)).

use std::collections::VecDeque;
use std::sync::Arc;

use fleet::Member;
use layout::log::SystemChange;
use model::{EventBatch, Revision};
use parking_lot::Mutex;
use partition::{Follower, SystemFollower};
use proto::spliced::FollowResponse;
use thiserror::Error;
use tokio::sync::{Notify, watch};

use super::convert::batch_to_wire;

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
#[derive(Default)]
pub(crate) struct Feeds {
    state: Mutex<State>,
    /// Whether this process follows somebody, and passes on what it hears.
    passes_on: watch::Sender<bool>,
}

#[derive(Default)]
struct State {
    feeds: Vec<Arc<Shared>>,
    /// How often somebody was sent to another one: to each of them in turn.
    sent_on: usize,
    is_closed: bool,
}

struct Shared {
    by: Subscriber,
    queue: Mutex<Queue>,
    filled: Notify,
}

#[derive(Default)]
struct Queue {
    items: VecDeque<FollowResponse>,
    bytes: usize,
    /// Nothing comes behind the items.
    end: Option<FeedEnd>,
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
        let state = self.state.lock();
        if state.feeds.is_empty() {
            return;
        }
        let item = item();
        for feed in &state.feeds {
            feed.queue.lock().push(item.clone());
            feed.filled.notify_one();
        }
    }
}

impl State {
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
    fn push(&mut self, item: FollowResponse) {
        if self.end.is_some() {
            return;
        }
        self.bytes += weight(&item);
        self.items.push_back(item);
        // One alone is sent, however large it is.
        if self.bytes > FEED_BYTES_MAX && self.items.len() > 1 {
            *self = Queue { end: Some(FeedEnd::FellBehind), ..Queue::default() };
        }
    }
}

fn weight(item: &FollowResponse) -> usize {
    ITEM_BYTES + item.batch.iter().chain(&item.owners).map(bytes::Bytes::len).sum::<usize>()
}

impl Feed {
    /// The next item. Cancel-safe.
    pub(crate) async fn next(&mut self) -> Result<FollowResponse, FeedEnd> {
        loop {
            {
                let mut queue = self.shared.queue.lock();
                if let Some(item) = queue.items.pop_front() {
                    queue.bytes -= weight(&item);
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
mod tests {
    use super::*;
    use bytes::Bytes;
    use model::{Change, ChangeKind, Event, Key};

    fn batch(revision: i64, bytes: usize) -> Arc<EventBatch> {
        let revision = Revision::new(revision);
        let key = Key::new("k").unwrap();
        let change = Change { revision, key, kind: ChangeKind::Delete, previous: Revision::NONE };
        let event = Arc::new(Event::new(change, Bytes::from(vec![0; bytes])));
        Arc::new(EventBatch { after: revision.previous(), revision, events: vec![event] })
    }

    fn feed(feeds: &Arc<Feeds>, by: Subscriber) -> Feed {
        match feeds.subscribe(by) {
            Subscribed::Feed(feed) => feed,
            _ => panic!("it is not fed here"),
        }
    }

    fn member(name: &str) -> Subscriber {
        let member = Member {
            name: name.to_owned(),
            incarnation: 1,
            started_at: std::time::Duration::ZERO,
            client_urls: Vec::new(),
            peer_urls: Vec::new(),
            version: String::new(),
            protocol: 1,
        };
        Subscriber { member: Some(member), ..Subscriber::default() }
    }

    #[tokio::test]
    async fn all_get_the_same_bytes_in_order_from_when_they_came() {
        let feeds = Arc::new(Feeds::default());
        feeds.published(&batch(2, 10));
        let mut first = feed(&feeds, Subscriber::default());
        feeds.published(&batch(3, 10));
        let mut second = feed(&feeds, Subscriber::default());
        feeds.applied(&[SystemChange::Compacted(Revision::new(2))]);
        feeds.published(&batch(4, 10));
        let third = first.next().await.unwrap();
        assert_eq!(third.batch, Some(batch_to_wire(&batch(3, 10))));
        for feed in [&mut first, &mut second] {
            assert_eq!(feed.next().await.unwrap().compacted, Some(2));
        }
        let (one, other) = (first.next().await.unwrap(), second.next().await.unwrap());
        assert_eq!(one.batch.as_ref().unwrap().as_ptr(), other.batch.as_ref().unwrap().as_ptr());
        drop((first, second));
        assert_eq!(feeds.count(), 0);
    }

    #[tokio::test]
    async fn one_that_falls_behind_is_cut_off_alone() {
        let feeds = Arc::new(Feeds::default());
        let (mut slow, mut quick) =
            (feed(&feeds, Subscriber::default()), feed(&feeds, Subscriber::default()));
        for revision in 2..40 {
            feeds.published(&batch(revision, FEED_BYTES_MAX / 32));
            quick.next().await.unwrap();
        }
        assert_eq!(slow.next().await, Err(FeedEnd::FellBehind));
        assert!(slow.shared.queue.lock().items.is_empty(), "nothing is kept for it");
        feeds.published(&batch(40, 1));
        assert!(quick.next().await.is_ok());
        assert_eq!(slow.next().await, Err(FeedEnd::FellBehind), "what would leave a gap is not sent");
    }

    #[tokio::test]
    async fn who_owns_what_counts_towards_the_bound() {
        let feeds = Arc::new(Feeds::default());
        let mut slow = feed(&feeds, Subscriber::default());
        let owners = Bytes::from(vec![0; FEED_BYTES_MAX / 2]);
        (0..2).for_each(|_| {
            feeds.hand(|| FollowResponse { owners: Some(owners.clone()), ..Default::default() })
        });
        assert_eq!(slow.next().await, Err(FeedEnd::FellBehind));
    }

    #[tokio::test]
    async fn a_batch_beyond_the_bound_is_sent_alone() {
        let feeds = Arc::new(Feeds::default());
        let mut feed = feed(&feeds, Subscriber::default());
        feeds.published(&batch(2, FEED_BYTES_MAX + 1));
        assert!(feed.next().await.is_ok());
    }

    #[test]
    fn their_number_is_bounded() {
        let feeds = Arc::new(Feeds::default());
        let all: Vec<_> = (0..FEEDS_MAX).map(|_| feed(&feeds, Subscriber::default())).collect();
        assert!(matches!(feeds.subscribe(Subscriber::default()), Subscribed::Full));
        drop(all);
        feed(&feeds, Subscriber::default());
    }

    #[test]
    fn who_comes_when_enough_follow_is_sent_to_each_of_them_in_turn() {
        let feeds = Arc::new(Feeds::default());
        let names: Vec<String> = (0..FED_MAX).map(|number| number.to_string()).collect();
        let fed: Vec<Feed> = names.iter().map(|name| feed(&feeds, member(name))).collect();
        let sent_to = |by: Subscriber| match feeds.subscribe(by) {
            Subscribed::Instead(member) => member.name,
            _ => panic!("it is sent to nobody"),
        };
        let all: Vec<String> = names.iter().map(|_| sent_to(member("next"))).collect();
        assert_eq!(all, names);
        let in_vain = vec!["1".to_owned()];
        for _ in 0..FED_MAX {
            assert!(!in_vain.contains(&sent_to(Subscriber { in_vain: in_vain.clone(), ..member("next") })));
            assert_ne!(sent_to(member("0")), "0", "its own stream before this one is still there");
        }
        let in_vain = vec!["1".to_owned(), "2".to_owned()];
        drop(feed(&feeds, Subscriber { in_vain, ..member("next") }));
        drop(feed(&feeds, Subscriber::default()));
        drop(fed);
        feed(&feeds, member("next"));
    }

    #[tokio::test]
    async fn what_is_passed_on_ends_with_its_source_and_what_is_published_here_does_not() {
        let feeds = Arc::new(Feeds::default());
        let passed_on = || Subscriber { passed_on: true, ..member("a") };
        assert!(matches!(feeds.subscribe(passed_on()), Subscribed::NothingToPassOn));
        let passes_on = feeds.pass_on();
        feeds.passing_on().await;
        let (mut hears, mut follows) = (feed(&feeds, passed_on()), feed(&feeds, member("b")));
        feeds.published(&batch(2, 10));
        drop(passes_on);
        assert!(hears.next().await.is_ok() && follows.next().await.is_ok());
        feeds.published(&batch(3, 10));
        assert_eq!(hears.next().await, Err(FeedEnd::NothingToPassOn));
        assert!(follows.next().await.is_ok());
        assert!(matches!(feeds.subscribe(passed_on()), Subscribed::NothingToPassOn));
    }

    #[tokio::test]
    async fn all_that_a_stuck_batch_has_held_up_is_sent_and_only_then_the_end() {
        let feeds = Arc::new(Feeds::default());
        let mut feed = feed(&feeds, Subscriber::default());
        // Each partition may have had one more on its way.
        (2..14).for_each(|revision| feeds.published(&batch(revision, partition::UNSHOWN_BYTES_MAX / 8)));
        feeds.close();
        for _ in 2..14 {
            feed.next().await.unwrap();
        }
        assert_eq!(feed.next().await, Err(FeedEnd::Closed));
        assert!(matches!(feeds.subscribe(Subscriber::default()), Subscribed::NothingToPassOn));
    }
}
