mod progress;

use std::assert_matches;
use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use async_trait::async_trait;
use model::{Change, ChangeKind, EventBatch, Key, KeyMeta, KeyRange, LeaseId};
use parking_lot::Mutex;
use proptest::prelude::*;

use super::*;
use crate::history::HistoryPage;
use crate::lag::Laggard;
use crate::watcher::Filter;

/// A store's past: all batches, and how far it is compacted.
#[derive(Default)]
struct Past {
    batches: Mutex<Vec<Arc<EventBatch>>>,
    compacted: Mutex<Option<Revision>>,
    /// How large the versions are that were replaced; as long as their revisions where it is 0.
    previous_bytes: AtomicUsize,
    /// Each look-up of replaced versions has to be polled twice.
    is_slow: AtomicBool,
    /// How many events what they replaced was looked up for, each time.
    looked_up_together: Mutex<Vec<usize>>,
    /// Nothing can be read at the moment.
    is_out_of_reach: AtomicBool,
    /// How many pages were read.
    reads: AtomicUsize,
}

impl Past {
    async fn take_time(&self) {
        let mut waits = self.is_slow.load(Ordering::Relaxed);
        poll_fn(|_| if std::mem::take(&mut waits) { Poll::Pending } else { Poll::Ready(()) }).await;
    }
}

#[async_trait]
impl History for Past {
    async fn events(&self, from: Revision, range: &KeyRange) -> Result<HistoryPage, HistoryError> {
        let in_reach = |_: &mut Context<'_>| match self.is_out_of_reach.load(Ordering::Relaxed) {
            true => Poll::Pending,
            false => Poll::Ready(()),
        };
        poll_fn(in_reach).await;
        self.reads.fetch_add(1, Ordering::Relaxed);
        if let Some(compacted) = self.compacted().filter(|&compacted| from < compacted) {
            return Err(HistoryError::Compacted(compacted));
        }
        let batches = self.batches.lock();
        // Two batches at a time, so that catching up takes several steps.
        let page: Vec<_> = batches.iter().filter(|batch| batch.revision >= from).take(2).collect();
        let events = page.iter().flat_map(|batch| &batch.events);
        let wanted = events
            .filter(|event| event.change.revision >= from && range.contains(event.change.key.as_slice()));
        let through = page.last().map_or(from.previous(), |batch| batch.revision);
        Ok(HistoryPage { events: wanted.cloned().collect(), through })
    }

    fn compacted(&self) -> Option<Revision> {
        *self.compacted.lock()
    }

    async fn look_up(&self, events: &[Arc<Event>]) -> Option<HistoryError> {
        self.looked_up_together.lock().push(events.len());
        self.take_time().await;
        let is_out_of_reach = self.is_out_of_reach.load(Ordering::Relaxed);
        is_out_of_reach.then(|| HistoryError::Unavailable("out of reach".to_owned()))
    }

    async fn previous(&self, event: &Arc<Event>) -> Result<Option<Bytes>, HistoryError> {
        if let Some(compacted) = self.compacted().filter(|&compacted| event.change.revision < compacted) {
            return Err(HistoryError::Compacted(compacted));
        }
        self.take_time().await;
        let previous = event.change.previous;
        let value = match self.previous_bytes.load(Ordering::Relaxed) {
            0 => Bytes::from(previous.get().to_string()),
            bytes => Bytes::from(vec![0; bytes]),
        };
        Ok((!previous.is_none()).then_some(value))
    }
}

/// A store that can be written to and watched.
struct Store {
    past: Arc<Past>,
    hub: Arc<Hub>,
    keys: BTreeMap<Key, Revision>,
    revision: Revision,
}

impl Store {
    fn new() -> Store {
        let hub = Arc::new(Hub::new(Revision::FIRST));
        Store { past: Arc::default(), hub, keys: BTreeMap::new(), revision: Revision::FIRST }
    }

    fn session(&self) -> Session {
        Session::new(self.hub.clone(), self.past.clone())
    }

    /// Commits transactions as one batch; each is a list of keys and whether to delete them.
    fn commit(&mut self, txns: &[Vec<(&str, bool)>]) {
        let after = self.revision;
        let mut events = Vec::new();
        for txn in txns {
            self.revision = self.revision.next();
            for &(key, delete) in txn {
                events.push(self.event(key, delete));
            }
        }
        let batch = Arc::new(EventBatch { after, revision: self.revision, events });
        self.past.batches.lock().push(batch.clone());
        self.hub.publish(&batch);
    }

    fn event(&mut self, key: &str, delete: bool) -> Arc<Event> {
        let (key, revision) = (Key::new(key.to_owned()).unwrap(), self.revision);
        let previous = self.keys.get(&key).copied().unwrap_or(Revision::NONE);
        let kind = if delete {
            self.keys.remove(&key);
            ChangeKind::Delete
        } else {
            self.keys.insert(key.clone(), revision);
            ChangeKind::Put(KeyMeta {
                create_revision: revision,
                mod_revision: revision,
                version: 1,
                lease: LeaseId::NONE,
                value_len: 0,
            })
        };
        Arc::new(Event::new(Change { revision, key, kind, previous }, Bytes::from(vec![0; 64])))
    }

    fn put(&mut self, key: &str) {
        self.commit(&[vec![(key, false)]]);
    }

    fn compact(&self, revision: Revision) {
        *self.past.compacted.lock() = Some(revision);
    }
}

fn request(start: &str, end: &str, from: Option<i64>) -> Request {
    Request {
        range: KeyRange::between(&Key::new(start.to_owned()).unwrap(), end.to_owned()),
        start: from.map(Revision::new),
        id: None,
        filter: Filter::default(),
        previous: true,
        progress: false,
    }
}

/// The next update if there is one without waiting.
fn poll(session: &mut Session) -> Option<Update> {
    let next = pin!(session.next());
    match next.poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(update) => Some(update.unwrap()),
        Poll::Pending => None,
    }
}

/// An update in a line: what the tests state.
fn line(update: Option<Update>) -> String {
    match update {
        None => "-".to_owned(),
        Some(Update::Progress { id, revision }) => {
            format!("progress {} {revision}", id.map_or(-1, |id| id.0))
        }
        Some(Update::Compacted { id, compacted, .. }) => format!("compacted {} {compacted}", id.0),
        Some(Update::Events { id, events, revision }) => {
            let event = |(event, previous): &(Arc<Event>, Option<Bytes>)| {
                let what = if event.is_delete() { "del" } else { "put" };
                let before =
                    previous.as_ref().map_or(String::new(), |_| format!("<{}", event.change.previous));
                format!("{what} {}@{}{before}", event.change.key, event.change.revision)
            };
            let events: Vec<_> = events.iter().map(event).collect();
            format!("{} [{}] {revision}", id.0, events.join(", "))
        }
    }
}

#[test]
fn a_watcher_hears_of_its_range_from_now_on() {
    let mut store = Store::new();
    store.put("pods/a");
    let mut session = store.session();
    let watched = session.watch(request("pods/", "pods0", None)).unwrap();
    assert_eq!(watched, Watched { id: WatchId(0), revision: Revision::new(2) });
    assert_eq!(line(poll(&mut session)), "-");
    store.put("podtemplates/a");
    assert_eq!(line(poll(&mut session)), "-");
    store.commit(&[vec![("pods/a", true), ("pods/b", false)], vec![("pods/b", false)]]);
    assert_eq!(
        line(poll(&mut session)),
        "0 [del pods/a@4<2, put pods/b@4, put pods/b@5<4] 5",
        "the events of a transaction come together, with the versions that they replaced"
    );
    assert_eq!(line(poll(&mut session)), "-");
}

#[test]
fn a_watcher_that_starts_in_the_past_catches_up_and_then_keeps_up() {
    let mut store = Store::new();
    for _ in 0..5 {
        store.put("a");
    }
    let mut session = store.session();
    session.watch(request("a", "b", Some(3))).unwrap();
    assert_eq!(line(poll(&mut session)), "0 [put a@3<2, put a@4<3] 4");
    store.put("a");
    assert_eq!(line(poll(&mut session)), "0 [put a@5<4, put a@6<5] 6");
    store.put("a");
    assert_eq!(line(poll(&mut session)), "0 [put a@7<6, put a@8<7] 8");
    assert_eq!(line(poll(&mut session)), "-");
    store.put("a");
    assert_eq!(line(poll(&mut session)), "0 [put a@9<8] 9");
}

/// An event of a deletion is small, and what it deleted is not.
#[test]
fn an_update_is_cut_between_revisions_by_all_that_is_in_it() {
    let mut store = Store::new();
    store.past.previous_bytes.store(UPDATE_BYTES_MAX / 2, Ordering::Relaxed);
    store.commit(&[vec![("a", false), ("b", false), ("c", false), ("d", false)]]);
    let (mut live, mut late) = (store.session(), store.session());
    live.watch(request("a", "e", None)).unwrap();
    store.commit(&[vec![("a", true)], vec![("b", true), ("c", true)], vec![("d", true)]]);
    late.watch(request("a", "e", Some(3))).unwrap();
    late.request_progress();
    for session in [&mut live, &mut late] {
        assert_eq!(line(poll(session)), "0 [del a@3<2, del b@4<2, del c@4<2] 4");
        assert_eq!(line(poll(session)), "0 [del d@5<2] 5");
    }
    assert_eq!(line(poll(&mut late)), "progress -1 5");
}

/// Each message of the client drops the future: kube-apiserver asks for progress every 100 ms, which TiKV may take for a read.
#[test]
fn what_a_large_revision_replaced_is_looked_up_once_however_often_the_client_interrupts() {
    let mut store = Store::new();
    store.commit(&[vec![("a", false), ("b", false), ("c", false)]]);
    let mut session = store.session();
    session.watch(request("a", "d", None)).unwrap();
    store.commit(&[vec![("a", true), ("b", true), ("c", true)]]);
    store.past.is_slow.store(true, Ordering::Relaxed);
    // Once for all together, and once for each: this store has forgotten them again.
    let interrupted = std::iter::repeat_with(|| poll(&mut session)).take(4);
    assert!(interrupted.into_iter().all(|update| update.is_none()));
    assert_eq!(line(poll(&mut session)), "0 [del a@3<2, del b@3<2, del c@3<2] 3");
}

#[test]
fn a_look_up_that_another_watcher_has_overtaken_is_not_taken_for_the_next_event() {
    let mut store = Store::new();
    store.put("a");
    store.commit(&[vec![("b", false), ("c", false)]]);
    let mut session = store.session();
    session.watch(request("a", "d", None)).unwrap();
    store.commit(&[vec![("a", true), ("b", true), ("c", true)]]);
    store.past.is_slow.store(true, Ordering::Relaxed);
    assert!(poll(&mut session).is_none());
    store.past.is_slow.store(false, Ordering::Relaxed);
    assert!(store.past.batches.lock()[2].events[0].keep_previous("2".into()));
    assert_eq!(line(poll(&mut session)), "0 [del a@4<2, del b@4<3, del c@4<3] 4");
    assert_eq!(*store.past.looked_up_together.lock(), [3, 2]);
}

/// One after the other, each may take a call to the engine.
#[test]
fn what_many_events_replaced_is_looked_up_together() {
    let mut store = Store::new();
    let keys: Vec<String> = (0..130).map(|number| format!("a{number}")).collect();
    let txn: Vec<_> = keys.iter().map(|key| (key.as_str(), false)).collect();
    store.commit(std::slice::from_ref(&txn));
    let mut session = store.session();
    session.watch(request("a", "b", None)).unwrap();
    store.commit(&[txn]);
    let Some(Update::Events { events, .. }) = poll(&mut session) else { panic!("there are events") };
    assert_eq!(events.iter().filter(|(_, previous)| previous.is_some()).count(), 130);
    assert_eq!(std::mem::take(&mut *store.past.looked_up_together.lock()), [8, 122]);
    store.put("a1");
    assert_eq!(line(poll(&mut session)), "0 [put a1@4<3] 4");
    assert_eq!(store.past.looked_up_together.lock().len(), 0, "one alone is only asked for");
    store.commit(&[keys.iter().map(|key| (key.as_str(), true)).collect()]);
    assert!(poll(&mut session).is_some());
    assert_eq!(*store.past.looked_up_together.lock(), [32, 32, 32, 32, 2], "what was deleted may be large");
}

/// The store keeps 16 MiB of them, and TiKV has 2 s to send them.
#[test]
fn large_values_that_were_replaced_are_looked_up_few_at_a_time() {
    for are_deleted in [false, true] {
        let mut store = Store::new();
        let keys: Vec<String> = (0..20).map(|number| format!("a{number}")).collect();
        let txn = |delete| [keys.iter().map(|key| (key.as_str(), delete)).collect()];
        store.commit(&txn(false));
        let mut session = store.session();
        session.watch(request("a", "b", None)).unwrap();
        store.past.previous_bytes.store(UPDATE_BYTES_MAX / 4, Ordering::Relaxed);
        store.commit(&txn(are_deleted));
        assert!(poll(&mut session).is_some());
        assert_eq!(*store.past.looked_up_together.lock(), [8, 4, 4, 4]);
    }
}

#[test]
fn what_an_event_has_at_hand_is_not_asked_for() {
    let mut store = Store::new();
    store.put("a");
    let mut session = store.session();
    session.watch(request("a", "c", None)).unwrap();
    store.commit(&[vec![("a", false), ("b", false)]]);
    store.past.batches.lock()[1].events[0].keep_previous("2".into());
    store.past.is_out_of_reach.store(true, Ordering::Relaxed);
    assert_eq!(line(poll(&mut session)), "0 [put a@3<2, put b@3] 3");
}

#[tokio::test]
async fn who_reads_a_long_history_of_other_keys_lets_others_run() {
    let mut store = Store::new();
    (0..1000).for_each(|_| store.put("other"));
    store.put("a");
    let mut session = store.session();
    session.watch(request("a", "b", Some(2))).unwrap();
    let first = tokio::select! {
        biased;
        _ = session.next() => "the watcher",
        () = tokio::task::yield_now() => "another one",
    };
    assert_eq!(first, "another one");
    assert_eq!(line(session.next().await.ok()), "0 [put a@1002] 1002");
}

/// The stream stands still meanwhile, each time for as long as the store tries.
#[test]
fn what_many_events_replaced_is_not_asked_for_again_when_it_cannot_be_read() {
    let mut store = Store::new();
    let mut session = store.session();
    store.put("a");
    session.watch(request("a", "c", None)).unwrap();
    store.commit(&[vec![("a", false), ("b", false)]]);
    store.past.is_out_of_reach.store(true, Ordering::Relaxed);
    let update = pin!(session.next()).poll(&mut Context::from_waker(Waker::noop()));
    assert_matches!(update, Poll::Ready(Err(HistoryError::Unavailable(_))));
}

#[test]
fn a_watcher_that_was_handed_many_batches_has_one_turn_like_the_others() {
    let mut store = Store::new();
    let mut session = store.session();
    session.watch(request("a", "b", None)).unwrap();
    session.watch(request("c", "d", None)).unwrap();
    (0..100).for_each(|_| store.put("a"));
    store.put("c");
    let Some(Update::Events { id, events, .. }) = poll(&mut session) else { panic!("there are events") };
    assert_eq!((id, events.len()), (WatchId(0), 100));
    store.put("a");
    assert_eq!(line(poll(&mut session)), "1 [put c@102] 102");
    assert_eq!(line(poll(&mut session)), "0 [put a@103<101] 103");
}

#[test]
fn a_watcher_whose_past_is_out_of_reach_holds_up_no_other_on_its_stream() {
    let mut store = Store::new();
    store.put("a");
    let mut session = store.session();
    session.watch(request("a", "b", Some(2))).unwrap();
    session.watch(request("c", "d", None)).unwrap();
    session.watch(request("c", "d", None)).unwrap();
    store.past.is_out_of_reach.store(true, Ordering::Relaxed);
    assert_eq!(line(poll(&mut session)), "-");
    store.put("c");
    assert_eq!(line(poll(&mut session)), "1 [put c@3] 3");
    assert_eq!(line(poll(&mut session)), "2 [put c@3] 3");
    assert_eq!(line(poll(&mut session)), "-");
    store.past.is_out_of_reach.store(false, Ordering::Relaxed);
    assert_eq!(line(poll(&mut session)), "0 [put a@2] 3");
}

/// The store goes on at a quarter of the pace at which history is read: ten with equal turns would all fall further behind.
#[test]
fn many_who_read_history_on_one_stream_catch_up_one_by_one_and_none_stands_still() {
    let mut store = Store::new();
    (0..20).for_each(|_| store.put("a"));
    let mut session = store.session();
    for _ in 0..10 {
        session.watch(request("a", "b", Some(2))).unwrap();
    }
    let mut heard = BTreeSet::new();
    for step in 0..10_000 {
        if step % 2 == 0 && session.behind_count() > 0 {
            store.put("a");
        }
        // Those who keep up are told first: only a read of history counts as a step.
        let reads = store.past.reads.load(Ordering::Relaxed);
        while store.past.reads.load(Ordering::Relaxed) == reads
            && let Some(Update::Events { id, .. }) = poll(&mut session)
        {
            heard.insert(id);
        }
        assert!(step < 20 || heard.len() == 10, "only {heard:?} have had a turn");
    }
    assert_eq!(session.behind_count(), 0);
}

/// That may take long for a large batch, and the thread has other things to do.
#[test]
fn a_session_waits_until_a_batch_is_handed_out_as_a_whole() {
    let mut store = Store::new();
    let mut session = store.session();
    let watched = session.watch(request("a", "b", None)).unwrap();
    store.put("a");
    store.revision = store.revision.next();
    let (first, second) = (store.event("a", false), store.event("aa", false));
    let Phase::Keeping { member, .. } = &session.watchers[&watched.id].phase else { panic!("it keeps up") };
    assert!(member.inbox.lock().hand(&first));
    assert_eq!(line(poll(&mut session)), "0 [put a@2] 2");
    assert_eq!(line(poll(&mut session)), "-");
    let (after, revision) = (store.revision.previous(), store.revision);
    store.hub.publish(&EventBatch { after, revision, events: vec![second] });
    assert_eq!(line(poll(&mut session)), "0 [put a@3<2, put aa@3] 3");
}

/// Everything is visible a moment before it is handed out.
#[test]
fn nothing_is_told_from_history_that_progress_does_not_reach() {
    let mut store = Store::new();
    store.put("a");
    let hub = std::mem::replace(&mut store.hub, Arc::new(Hub::new(Revision::new(2))));
    store.put("a");
    let mut session = Session::new(hub.clone(), store.past.clone());
    session.watch(request("a", "b", Some(2))).unwrap();
    session.request_progress();
    assert_eq!(line(poll(&mut session)), "0 [put a@2] 2");
    assert_eq!(line(poll(&mut session)), "progress -1 2");
    hub.publish(&store.past.batches.lock()[1]);
    assert_eq!(line(poll(&mut session)), "0 [put a@3<2] 3");
}

#[test]
fn a_watcher_may_start_at_the_revision_of_an_empty_store() {
    let mut store = Store::new();
    let mut session = store.session();
    session.watch(request("a", "b", Some(1))).unwrap();
    session.request_progress();
    assert_eq!(line(poll(&mut session)), "progress -1 1");
    store.put("a");
    assert_eq!(line(poll(&mut session)), "0 [put a@2] 2");
}

#[test]
fn a_watcher_that_starts_in_the_future_hears_nothing_before() {
    let mut store = Store::new();
    let mut session = store.session();
    session.watch(Request { progress: true, ..request("a", "b", Some(4)) }).unwrap();
    store.put("a");
    store.put("a");
    session.tick();
    session.request_progress();
    assert_eq!(line(poll(&mut session)), "-", "neither events nor progress below its start");
    store.put("a");
    assert_eq!(line(poll(&mut session)), "0 [put a@4<3] 4");
    assert_eq!(line(poll(&mut session)), "progress -1 4", "the question is answered when there is an answer");
}

#[test]
fn a_watcher_may_start_at_the_compacted_revision_but_not_below() {
    let mut store = Store::new();
    for _ in 0..4 {
        store.put("a");
    }
    store.compact(Revision::new(4));
    let mut session = store.session();
    session.watch(request("a", "b", Some(3))).unwrap();
    session.watch(Request { previous: false, ..request("a", "b", Some(4)) }).unwrap();
    assert_eq!(line(poll(&mut session)), "compacted 0 4");
    assert_eq!(line(poll(&mut session)), "1 [put a@4, put a@5] 5");
    assert!(!session.cancel(WatchId(0)), "a compacted watcher is gone");
}

#[test]
fn a_watcher_that_begins_at_the_compacted_revision_is_told_where_previous_values_begin() {
    let mut store = Store::new();
    for _ in 0..4 {
        store.put("a");
    }
    store.put("b");
    store.compact(Revision::new(4));
    let mut session = store.session();
    session.watch(request("a", "b", Some(4))).unwrap();
    session.watch(request("b", "c", Some(4))).unwrap();
    assert_eq!(line(poll(&mut session)), "compacted 0 5");
    assert_eq!(line(poll(&mut session)), "1 [put b@6] 6", "nobody is cancelled for what another one misses");
    session.watch(request("a", "b", Some(5))).unwrap();
    assert_eq!(line(poll(&mut session)), "2 [put a@5<4] 6");
}

#[test]
fn an_idle_watcher_survives_every_compaction() {
    let mut store = Store::new();
    let mut session = store.session();
    session.watch(request("a", "b", None)).unwrap();
    for _ in 0..9 {
        store.put("z");
    }
    store.compact(Revision::new(10));
    assert_eq!(line(poll(&mut session)), "-");
    store.put("a");
    assert_eq!(line(poll(&mut session)), "0 [put a@11] 11");
}

#[test]
fn an_event_whose_previous_version_is_gone_ends_the_watcher_instead_of_coming_without() {
    let mut store = Store::new();
    let mut session = store.session();
    session.watch(request("a", "b", None)).unwrap();
    store.put("a");
    store.put("a");
    store.put("z");
    store.compact(Revision::new(4));
    assert_eq!(line(poll(&mut session)), "compacted 0 4");
}

#[test]
fn without_r22_it_comes_without() {
    let test =
        "session::tests::an_event_whose_previous_version_is_gone_ends_the_watcher_instead_of_coming_without";
    assert!(base::is_found_by(PlantedBug::PreviousLeftOut, test).unwrap());
}

#[test]
fn numbers_are_given_in_order_and_taken_ones_are_refused() {
    let store = Store::new();
    let mut session = store.session();
    let with_id = |id| Request { id: Some(WatchId(id)), ..request("a", "b", None) };
    assert_eq!(session.watch(with_id(1)).unwrap().id, WatchId(1));
    assert_eq!(session.watch(with_id(1)), Err(Refusal::DuplicateId));
    assert_eq!(session.watch(request("a", "b", None)).unwrap().id, WatchId(0));
    assert_eq!(session.watch(request("a", "b", None)).unwrap().id, WatchId(2));
    assert_eq!(session.watch(request("b", "b", None)), Err(Refusal::EmptyRange));
    assert!(session.cancel(WatchId(0)) && !session.cancel(WatchId(0)));
    assert_eq!(store.hub.member_count(), 2);
    drop(session);
    assert_eq!(store.hub.member_count(), 0, "a stream that ends leaves nothing behind");
}

#[test]
fn a_filter_leaves_out_what_it_names() {
    let mut store = Store::new();
    let mut session = store.session();
    let only =
        |no_put, no_delete| Request { filter: Filter { no_put, no_delete }, ..request("a", "b", None) };
    session.watch(only(true, false)).unwrap();
    session.watch(only(false, true)).unwrap();
    store.put("a");
    store.commit(&[vec![("a", true)]]);
    let mut told = [line(poll(&mut session)), line(poll(&mut session))];
    told.sort();
    assert_eq!(told, ["0 [del a@3<2] 3", "1 [put a@2] 2"]);
}

#[test]
fn a_watcher_that_does_not_take_its_events_reads_them_from_history_later() {
    let mut store = Store::new();
    let mut session = store.session();
    session.watch(request("a", "b", None)).unwrap();
    let batches = crate::watcher::HANDED_MAX + 50;
    for _ in 0..batches {
        store.put("a");
    }
    let mut seen = Vec::new();
    while let Some(Update::Events { events, .. }) = poll(&mut session) {
        seen.extend(events.iter().map(|(event, _)| event.change.revision.get()));
    }
    assert_eq!(seen, (2..=batches as i64 + 1).collect::<Vec<_>>());
}

#[test]
fn a_stuck_watcher_holds_a_bounded_part_of_what_history_forgets() {
    let mut store = Store::new();
    let mut session = store.session();
    session.watch(request("a", "b", None)).unwrap();
    let large = Bytes::from(vec![0; 1 << 20]);
    let mut weak = Vec::new();
    for _ in 0..40 {
        store.revision = store.revision.next();
        let event = store.event("a", false);
        let event = Arc::new(Event::new(event.change.clone(), large.clone()));
        weak.push(Arc::downgrade(&event));
        let batch =
            EventBatch { after: store.revision.previous(), revision: store.revision, events: vec![event] };
        store.hub.publish(&batch);
    }
    let held = weak.iter().filter(|event| event.strong_count() > 0).count();
    assert_eq!(held, crate::watcher::HANDED_BYTES_MAX >> 20);
}

/// What a client can do, and what the store can do meanwhile.
#[derive(Clone, Debug)]
enum Step {
    Commit(Vec<Vec<(u8, bool)>>),
    Watch { start: u8, end: u8, from: Option<u8>, progress: bool },
    Cancel(u8),
    Progress,
    Tick,
    Take(u8),
}

fn any_step() -> impl Strategy<Value = Step> {
    let txn = proptest::collection::vec((0..6u8, any::<bool>()), 1..4);
    prop_oneof![
        4 => proptest::collection::vec(txn, 1..4).prop_map(Step::Commit),
        2 => (0..6u8, 1..7u8, proptest::option::of(0..40u8), any::<bool>())
            .prop_map(|(start, end, from, progress)| Step::Watch { start, end, from, progress }),
        1 => (0..8u8).prop_map(Step::Cancel),
        1 => Just(Step::Progress),
        1 => Just(Step::Tick),
        4 => (1..6u8).prop_map(Step::Take),
    ]
}

const NAMES: [&str; 7] = ["a", "b", "c", "d", "e", "f", "g"];

/// A watcher as the client sees it: what it asked for, and what came.
struct Seen {
    range: KeyRange,
    from: Revision,
    events: Vec<(Revision, Key)>,
    /// Everything through here must have come.
    told: Revision,
}

impl Seen {
    fn expected(&self, store: &Store, through: Revision) -> Vec<(Revision, Key)> {
        let batches = store.past.batches.lock();
        let events = batches.iter().flat_map(|batch| &batch.events);
        let wanted = events.filter(|event| {
            let revision = event.change.revision;
            revision >= self.from && revision <= through && self.range.contains(event.change.key.as_slice())
        });
        wanted.map(|event| (event.change.revision, event.change.key.clone())).collect()
    }

    fn assert_complete(&self, store: &Store, through: Revision) {
        assert_eq!(
            self.events,
            self.expected(store, through),
            "everything through {through}, once, in order"
        );
    }
}

fn take(store: &Store, session: &mut Session, seen: &mut BTreeMap<WatchId, Seen>) -> bool {
    match poll(session) {
        None => return false,
        Some(Update::Events { id, events, revision }) => {
            let watcher = seen.get_mut(&id).unwrap();
            assert!(revision >= watcher.told, "a header does not go back");
            watcher
                .events
                .extend(events.iter().map(|(event, _)| (event.change.revision, event.change.key.clone())));
            watcher.told = revision;
            watcher.assert_complete(store, revision);
        }
        Some(Update::Progress { id, revision }) => {
            for (&other, watcher) in &mut *seen {
                if id.is_none_or(|id| id == other) {
                    assert!(revision >= watcher.told);
                    watcher.told = revision;
                    watcher.assert_complete(store, revision);
                }
            }
        }
        Some(Update::Compacted { .. }) => panic!("nothing was compacted"),
    }
    true
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, ..ProptestConfig::default() })]

    /// Whatever the client and the store do: each watcher gets every event from its start on, once, in order, whole
    /// revisions only, and no header or progress runs ahead of what was sent.
    #[test]
    fn every_watcher_gets_everything_once_and_in_order(steps in proptest::collection::vec(any_step(), 1..120)) {
        let mut store = Store::new();
        let mut session = store.session();
        let mut seen: BTreeMap<WatchId, Seen> = BTreeMap::new();
        for step in steps {
            match step {
                Step::Commit(txns) => {
                    let named = |(key, delete): &(u8, bool)| (NAMES[usize::from(*key)], *delete);
                    let txns: Vec<Vec<_>> = txns.iter().map(|txn| {
                        let mut txn: Vec<_> = txn.iter().map(named).collect();
                        txn.sort_unstable();
                        txn.dedup_by_key(|(key, _)| *key);
                        txn
                    }).collect();
                    store.commit(&txns);
                }
                Step::Watch { start, end, from, progress } => {
                    let (start, end) = (NAMES[usize::from(start)], NAMES[usize::from(end)]);
                    let request = Request { progress, ..request(start, end, from.map(i64::from)) };
                    let range = request.range.clone();
                    let Ok(watched) = session.watch(request) else { continue };
                    let from = from.map_or(watched.revision.next(), |from| Revision::new(i64::from(from)));
                    seen.insert(watched.id, Seen { range, from, events: Vec::new(), told: Revision::NONE });
                }
                Step::Cancel(id) => {
                    let id = WatchId(i64::from(id));
                    prop_assert_eq!(session.cancel(id), seen.remove(&id).is_some());
                }
                Step::Progress => session.request_progress(),
                Step::Tick => session.tick(),
                Step::Take(count) => {
                    for _ in 0..count {
                        take(&store, &mut session, &mut seen);
                    }
                }
            }
        }
        while take(&store, &mut session, &mut seen) {}
        for watcher in seen.values() {
            watcher.assert_complete(&store, store.revision);
        }
    }
}

#[test]
fn the_watchers_that_stand_still_are_named_and_those_that_keep_up_are_not() {
    let mut store = Store::new();
    let named = |name: &str| Session::of_client(store.hub.clone(), store.past.clone(), name.into());
    let (mut quick, mut stuck, mut late) = (named("quick"), named("stuck"), named("late"));
    quick.watch(request("a", "z", None)).unwrap();
    stuck.watch(request("a", "c", None)).unwrap();
    store.put("a");
    store.put("x");
    store.put("b");
    while poll(&mut quick).is_some() {}
    late.watch(request("x", "y", Some(2))).unwrap();
    let said = |store: &Store| -> Vec<String> {
        let slowest = store.hub.slowest(5).into_iter();
        let line = |Laggard { client, revisions, events, bytes, reads_history, .. }: Laggard| {
            format!(
                "{client}: {revisions} revisions, {events} events, {bytes} bytes, history {reads_history}"
            )
        };
        slowest.map(line).collect()
    };
    assert_eq!(
        said(&store),
        [
            "stuck: 3 revisions, 2 events, 128 bytes, history false",
            "late: 3 revisions, 0 events, 0 bytes, history true"
        ]
    );
    // Whoever has read and sent all, and whoever is gone, is slow no more.
    while poll(&mut late).is_some() {}
    drop(stuck);
    assert_eq!(said(&store), [""; 0]);
    drop((quick, late));
}

#[test]
fn a_watcher_that_falls_back_to_history_is_as_far_behind_as_before() {
    let mut store = Store::new();
    let mut stuck = Session::of_client(store.hub.clone(), store.past.clone(), "stuck".into());
    let watched = stuck.watch(request("a", "c", None)).unwrap();
    let events = crate::watcher::HANDED_MAX as u64 + 10;
    (0..events).for_each(|_| store.put("a"));
    let of = |store: &Store| store.hub.slowest(1).pop().map(|slow| (slow.revisions, slow.reads_history));
    assert_eq!(of(&store), Some((events, false)));
    // What it was handed is sent; the rest it reads from history.
    assert!(poll(&mut stuck).is_some());
    assert_eq!(of(&store), Some((10, true)));
    stuck.cancel(watched.id);
    assert_eq!(of(&store), None);
}

/// As many as a connection may have. What looks at all of them for each one takes minutes.
const CROWD: usize = 100_000;

#[test]
fn a_compaction_ends_a_crowd_of_watchers_in_their_order() {
    let mut store = Store::new();
    store.put("a");
    store.put("a");
    let mut session = store.session();
    let ids: Vec<_> = (0..CROWD).map(|_| session.watch(request("a", "b", Some(2))).unwrap().id).collect();
    store.compact(store.revision);
    for WatchId(id) in ids {
        assert_eq!(line(poll(&mut session)), format!("compacted {id} 3"));
    }
    assert_eq!((session.len(), session.behind_count()), (0, 0));
}

#[test]
fn what_goes_back_of_a_revision_that_does_not_fit_is_not_counted() {
    let mut store = Store::new();
    let mut stuck = store.session();
    stuck.watch(request("a", "c", None)).unwrap();
    (1..crate::watcher::HANDED_MAX).for_each(|_| store.put("a"));
    let held = |store: &Store| store.hub.slowest(1).pop().map(|slow| (slow.events, slow.bytes)).unwrap();
    let before = held(&store);
    store.commit(&[vec![("a", false), ("b", false)]]);
    assert_eq!(held(&store), before);
}
