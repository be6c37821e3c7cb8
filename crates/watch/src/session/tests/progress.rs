use std::assert_matches;

use super::*;
use crate::watcher::HANDED_MAX;

/// A stream with two watchers of `a` that have an event each to send, at revision 2.
fn busy(store: &mut Store) -> Session {
    let mut session = store.session();
    for _ in 0..2 {
        session.watch(Request { previous: false, ..request("a", "b", None) }).unwrap();
    }
    store.put("a");
    session
}

/// The next updates, with a further event behind each: the stream never has a pause.
fn under_load<const N: usize>(store: &mut Store, session: &mut Session) -> [String; N] {
    [(); N].map(|()| {
        let told = line(poll(session));
        store.put("a");
        told
    })
}

#[test]
fn progress_waits_until_every_watcher_of_the_stream_has_everything() {
    let mut store = Store::new();
    for _ in 0..6 {
        store.put("a");
    }
    let mut session = store.session();
    session.request_progress();
    assert_eq!(line(poll(&mut session)), "-", "there is nobody whose progress it could be");
    session.watch(request("z", "zz", None)).unwrap();
    session.watch(request("a", "b", Some(2))).unwrap();
    let told: Vec<_> = std::iter::from_fn(|| poll(&mut session)).map(|update| line(Some(update))).collect();
    assert_eq!(told.last().unwrap(), "progress -1 7");
    assert_eq!(told.len(), 4, "three steps of history came first: {told:?}");
}

#[test]
fn a_tick_makes_those_speak_who_were_told_nothing() {
    let mut store = Store::new();
    let mut session = store.session();
    session.watch(Request { progress: true, ..request("a", "b", None) }).unwrap();
    session.watch(Request { progress: true, ..request("c", "d", None) }).unwrap();
    session.watch(request("e", "f", None)).unwrap();
    store.put("a");
    assert_eq!(line(poll(&mut session)), "0 [put a@2] 2");
    session.tick();
    assert_eq!(line(poll(&mut session)), "progress 1 2");
    assert_eq!(line(poll(&mut session)), "-");
    session.tick();
    let mut told = [line(poll(&mut session)), line(poll(&mut session))];
    told.sort();
    assert_eq!(told, ["progress 0 2", "progress 1 2"]);
}

#[test]
fn a_crowd_says_how_far_it_is_while_its_stream_waits_for_one_that_starts_in_the_future() {
    let mut session = Store::new().session();
    let asking = || Request { progress: true, ..request("a", "b", None) };
    let ids: Vec<_> = (0..CROWD).map(|_| session.watch(asking()).unwrap().id).collect();
    let late = session.watch(request("a", "b", Some(9))).unwrap().id;
    session.request_progress();
    session.tick();
    for WatchId(id) in ids {
        assert_eq!(line(poll(&mut session)), format!("progress {id} 1"));
    }
    assert_eq!(line(poll(&mut session)), "-");
    session.cancel(late);
    assert_eq!(line(poll(&mut session)), "progress -1 1");
}

#[test]
fn a_stream_without_a_pause_answers_behind_what_was_there_and_before_what_came_since() {
    let mut store = Store::new();
    let mut session = busy(&mut store);
    session.request_progress();
    let told = ["0 [put a@2] 2", "1 [put a@2] 2", "progress -1 2", "0 [put a@3, put a@4, put a@5] 5"];
    assert_eq!(under_load(&mut store, &mut session), told);
}

#[test]
fn a_request_that_comes_while_one_is_answered_gets_a_revision_of_its_own() {
    let mut store = Store::new();
    let mut session = busy(&mut store);
    session.request_progress();
    assert_eq!(under_load(&mut store, &mut session), ["0 [put a@2] 2"]);
    session.request_progress();
    let told: Vec<_> = std::iter::from_fn(|| poll(&mut session)).map(|update| line(Some(update))).collect();
    assert_eq!(told, ["1 [put a@2] 2", "progress -1 2", "0 [put a@3] 3", "1 [put a@3] 3", "progress -1 3"]);
}

#[test]
fn a_watcher_that_begins_meanwhile_hears_of_no_progress_before_its_beginning() {
    let mut store = Store::new();
    let mut session = busy(&mut store);
    session.request_progress();
    assert_eq!(under_load(&mut store, &mut session), ["0 [put a@2] 2"]);
    assert_eq!(session.watch(request("z", "zz", None)).unwrap().revision, Revision::new(3));
    let told = ["1 [put a@2, put a@3] 3", "0 [put a@3] 3", "progress -1 3"];
    assert_eq!(under_load(&mut store, &mut session), told);
}

#[test]
fn a_watcher_that_turns_out_to_have_missed_events_reads_them_before_the_answer() {
    let mut store = Store::new();
    let mut session = store.session();
    session.watch(request("a", "b", None)).unwrap();
    (0..=HANDED_MAX).for_each(|_| store.put("a"));
    session.request_progress();
    assert_matches!(poll(&mut session), Some(Update::Events { events, .. }) if events.len() == HANDED_MAX);
    assert_eq!(line(poll(&mut session)), "0 [put a@514<513] 514");
    assert_eq!(line(poll(&mut session)), "progress -1 514");
}

#[test]
fn quiet_watchers_say_how_far_they_are_in_turns_with_busy_ones() {
    let mut store = Store::new();
    let mut session = busy(&mut store);
    for _ in 0..2 {
        session.watch(Request { progress: true, ..request("z", "zz", None) }).unwrap();
    }
    session.tick();
    let told = ["progress 2 2", "0 [put a@2, put a@3] 3", "progress 3 4"];
    assert_eq!(under_load(&mut store, &mut session), told);
}

#[test]
fn quiet_watchers_say_how_far_they_are_while_another_cannot_read_its_past() {
    let mut store = Store::new();
    store.put("a");
    store.past.is_out_of_reach.store(true, Ordering::Relaxed);
    let mut session = store.session();
    session.watch(Request { progress: true, ..request("a", "b", Some(2)) }).unwrap();
    for _ in 0..2 {
        session.watch(Request { progress: true, ..request("z", "zz", None) }).unwrap();
    }
    session.tick();
    assert_eq!([(); 3].map(|()| line(poll(&mut session))), ["progress 1 2", "progress 2 2", "-"]);
}

#[test]
fn watchers_that_are_due_all_the_time_hold_up_neither_history_nor_a_request() {
    let mut store = Store::new();
    store.put("a");
    let mut session = store.session();
    session.watch(Request { progress: true, ..request("z", "zz", None) }).unwrap();
    session.watch(request("a", "b", Some(2))).unwrap();
    session.request_progress();
    let told = [(); 4].map(|()| {
        session.tick();
        line(poll(&mut session))
    });
    assert_eq!(told, ["progress 0 2", "1 [put a@2] 2", "progress 0 2", "progress -1 2"]);
}

#[test]
fn a_watcher_whose_events_wait_tells_these_at_a_tick() {
    let mut store = Store::new();
    let mut session = store.session();
    session.watch(Request { progress: true, ..request("a", "b", None) }).unwrap();
    store.put("a");
    session.tick();
    assert_eq!([(); 2].map(|()| line(poll(&mut session))), ["0 [put a@2] 2", "-"]);
}
