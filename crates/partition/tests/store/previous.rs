//! What an event replaced is read once for all who watch it.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use base::ManualClock;
use engine::fault::ReadFault;
use engine::{Batch, Engine};
use futures_util::FutureExt;
use futures_util::future::{join_all, try_join_all};
use model::{Event, KeyRange};
use partition::ReadFailure;
use tokio::task::unconstrained;

use crate::common::{Machine, forgetful, settle, space};
use crate::steps::counting_reads;

/// As it is counted: a snapshot, and the records.
const ONE_READ: u64 = 2;

/// A store without a cache, and events that have each replaced "old".
async fn replaced(count: usize) -> (Machine, Arc<ManualClock>, Vec<Arc<Event>>) {
    let clock = Arc::new(ManualClock::default());
    let (machine, mut events) = (Machine::start_by(clock.clone(), forgetful()).await, Vec::new());
    for number in 0..count {
        machine.put(&format!("k{number}"), "old").await;
        let revision = machine.put(&format!("k{number}"), "new").await;
        events.extend(machine.store.keys.events(revision, &KeyRange::all()).await.unwrap().events);
    }
    (machine, clock, events)
}

fn all_keep_it(events: &[Arc<Event>]) -> bool {
    let value = |event: &Arc<Event>| layout::object::value_of(&event.previous()?).ok();
    events.iter().all(|event| value(event).is_some_and(|value| value == "old"))
}

/// A look-up that has asked the engine, or waits for another one, and goes no further until it is polled.
fn begun<'a>(
    machine: &'a Machine,
    events: &'a [Arc<Event>],
) -> impl Future<Output = Result<(), ReadFailure>> + Unpin {
    machine.engine.script_reads([ReadFault::Delay(Duration::ZERO)]);
    let mut look_up = Box::pin(machine.store.keys.look_up_previous(events));
    assert!((&mut look_up).now_or_never().is_none());
    look_up
}

#[tokio::test]
async fn a_hundred_who_ask_at_once_take_one_read() {
    let (machine, _clock, events) = replaced(8).await;
    let keys = &machine.store.keys;
    let of_one = try_join_all((0..100).map(|_| keys.previous(&events[0])));
    let (found, reads) = counting_reads(&machine, of_one).await;
    assert_eq!((found.unwrap(), reads), (vec![events[0].previous(); 100], ONE_READ));
    let of_all = try_join_all((0..100).map(|_| keys.look_up_previous(&events)));
    assert_eq!(counting_reads(&machine, of_all).await, (Ok(vec![(); 100]), ONE_READ));
    assert!(all_keep_it(&events));
}

#[tokio::test]
async fn who_wants_more_than_another_reads_only_that_and_holds_up_nobody_while_it_waits() {
    let (machine, _clock, events) = replaced(4).await;
    let first = begun(&machine, &events[..2]);
    let mut second = Box::pin(machine.store.keys.look_up_previous(&events));
    assert!((&mut second).now_or_never().is_none());
    assert!(all_keep_it(&events[2..]) && events[0].previous().is_none());
    first.await.unwrap();
    assert_eq!(counting_reads(&machine, second).await, (Ok(()), 0));
}

/// As when its client has gone.
#[tokio::test]
async fn when_the_one_who_reads_is_dropped_one_other_reads() {
    let (machine, _clock, events) = replaced(2).await;
    let first = begun(&machine, &events);
    let mut others = Box::pin(join_all((0..10).map(|_| machine.store.keys.look_up_previous(&events))));
    assert!((&mut others).now_or_never().is_none());
    drop(first);
    assert_eq!(counting_reads(&machine, others).await, (vec![Ok(()); 10], ONE_READ));
    assert!(all_keep_it(&events));
}

#[tokio::test]
async fn the_failure_of_one_is_not_that_of_the_others() {
    let (machine, _clock, events) = replaced(2).await;
    let (first, keys) = (begun(&machine, &events), &machine.store.keys);
    let mut other = Box::pin(keys.look_up_previous(&events));
    assert!((&mut other).now_or_never().is_none());
    drop(first);
    machine.engine.script_reads([ReadFault::Unavailable]);
    assert_matches!(keys.look_up_previous(&events).await, Err(ReadFailure::Unavailable(_)));
    other.await.unwrap();
    assert!(all_keep_it(&events));
}

#[tokio::test]
async fn that_it_is_gone_is_an_answer_for_all() {
    let (machine, _clock, events) = replaced(2).await;
    let mut loss = Batch::new();
    loss.delete(space().object_key(b"k0", events[0].change.previous));
    machine.engine.commit(loss).await.unwrap();
    let all = try_join_all((0..10).map(|_| machine.store.keys.look_up_previous(&events)));
    assert_eq!(counting_reads(&machine, all).await, (Ok(vec![(); 10]), ONE_READ));
    assert_matches!(machine.store.keys.previous(&events[0]).await, Err(ReadFailure::Corrupt(_)));
}

/// It may wait for a region that is down, of which the others need nothing.
#[tokio::test]
async fn one_that_is_stuck_is_waited_for_only_for_a_moment() {
    let (machine, clock, events) = replaced(2).await;
    let _stuck = begun(&machine, &events);
    let mut other = Box::pin(machine.store.keys.previous(&events[1]));
    assert!((&mut other).now_or_never().is_none());
    clock.advance(Duration::from_millis(250));
    assert_eq!(other.now_or_never(), Some(Ok(events[1].previous())));
    assert!(all_keep_it(&events[1..]));
}

/// A look-up for each of these events, which goes no further until it is polled, and how many of them have asked the engine.
async fn crowd<'a>(
    machine: &'a Machine,
    events: &'a [Arc<Event>],
) -> (Vec<impl Future<Output = Result<(), ReadFailure>> + Unpin>, u64) {
    let begin = |event| {
        let mut look_up = Box::pin(machine.store.keys.look_up_previous(event));
        assert!((&mut look_up).now_or_never().is_none());
        look_up
    };
    // Else the runtime would have some of them wait, for the sake of other tasks.
    let begun = unconstrained(async { Vec::from_iter(events.chunks(1).map(begin)) });
    let crowd = counting_reads(machine, begun).await;
    machine.engine.heal();
    crowd
}

#[tokio::test]
async fn sixteen_ask_at_once_for_events_of_the_log_and_who_keeps_up_does_not_wait_for_them() {
    let (machine, _clock, events) = replaced(41).await;
    let (of_log, in_memory) = events.split_at(40);
    let (look_ups, asking) = crowd(&machine, of_log).await;
    assert_eq!((asking, machine.store.keys.waiting().history_reads), (16, 24));
    assert_eq!(machine.store.keys.look_up_previous(in_memory).now_or_never(), Some(Ok(())));
    try_join_all(look_ups).await.unwrap();
    assert!(all_keep_it(&events));
}

#[tokio::test]
async fn however_long_many_have_waited_for_their_turns_they_take_one_read() {
    let (machine, clock, events) = replaced(18).await;
    let ((before, _), wanted) = (crowd(&machine, &events[..16]).await, &events[16..17]);
    let mut all = Box::pin(try_join_all((0..20).map(|_| machine.store.keys.look_up_previous(wanted))));
    assert!((&mut all).now_or_never().is_none());
    clock.advance(Duration::from_secs(10));
    drop(before);
    assert_eq!(counting_reads(&machine, all).await, (Ok(vec![(); 20]), ONE_READ));
}

#[tokio::test]
async fn one_that_is_stuck_has_its_turn_for_a_second() {
    let (machine, clock, events) = replaced(18).await;
    let (_before, _) = crowd(&machine, &events[..15]).await;
    machine.engine.script_reads([ReadFault::Delay(Duration::MAX)]);
    let look_up = |event| Box::pin(machine.store.keys.look_up_previous(event));
    let (mut stuck, mut other) = (look_up(&events[15..16]), look_up(&events[16..17]));
    for (millis, is_other_done) in [(0, false), (999, false), (1, true)] {
        clock.advance(Duration::from_millis(millis));
        settle().await;
        assert!((&mut stuck).now_or_never().is_none());
        assert_eq!((&mut other).now_or_never().is_some(), is_other_done);
    }
}
