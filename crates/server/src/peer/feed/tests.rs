use super::*;
use base::{ManualClock, Shutdown};
use bytes::Bytes;
use model::{Change, ChangeKind, Event, Key};

pub(in crate::peer) fn feeds_by(clock: &ManualClock) -> Arc<Feeds> {
    let clock = Arc::new(clock.clone());
    Arc::new(Feeds::new(Arc::new(Throttle::new(clock.clone(), Shutdown::new())), clock))
}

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
    let feeds = feeds_by(&ManualClock::default());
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
    let feeds = feeds_by(&ManualClock::default());
    let (mut slow, mut quick) = (feed(&feeds, Subscriber::default()), feed(&feeds, Subscriber::default()));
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
    let feeds = feeds_by(&ManualClock::default());
    let mut slow = feed(&feeds, Subscriber::default());
    let owners = Bytes::from(vec![0; FEED_BYTES_MAX / 2]);
    (0..2).for_each(|_| feeds.hand(|| FollowResponse { owners: Some(owners.clone()), ..Default::default() }));
    assert_eq!(slow.next().await, Err(FeedEnd::FellBehind));
}

#[tokio::test]
async fn a_batch_beyond_the_bound_is_sent_alone() {
    let feeds = feeds_by(&ManualClock::default());
    let mut feed = feed(&feeds, Subscriber::default());
    feeds.published(&batch(2, FEED_BYTES_MAX + 1));
    assert!(feed.next().await.is_ok());
}

#[test]
fn their_number_is_bounded() {
    let feeds = feeds_by(&ManualClock::default());
    let all: Vec<_> = (0..FEEDS_MAX).map(|_| feed(&feeds, Subscriber::default())).collect();
    assert!(matches!(feeds.subscribe(Subscriber::default()), Subscribed::Full));
    drop(all);
    feed(&feeds, Subscriber::default());
}

#[test]
fn who_comes_when_enough_follow_is_sent_to_each_of_them_in_turn() {
    let feeds = feeds_by(&ManualClock::default());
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
    let feeds = feeds_by(&ManualClock::default());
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
    let feeds = feeds_by(&ManualClock::default());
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

#[tokio::test]
async fn writes_are_limited_by_what_the_leaders_own_followers_take() {
    for (passed_on, taken, limit_kb) in [(false, 2, Some(1000)), (false, 4, None), (true, 2, None)] {
        let clock = ManualClock::default();
        let feeds = feeds_by(&clock);
        let _passes_on = feeds.pass_on();
        let mut both = ["a", "b"].map(|name| feed(&feeds, Subscriber { passed_on, ..member(name) }));
        for _second in 0..3 {
            (0..4).for_each(|_| feeds.published(&batch(2, 1_000_000)));
            for turn in 0..2 * taken {
                both[turn % 2].next().await.unwrap();
            }
            clock.advance(Duration::from_secs(1));
        }
        feeds.published(&batch(2, 1));
        assert_eq!(feeds.throttle.limit().map(|limit| limit / 1000), limit_kb);
    }
}
