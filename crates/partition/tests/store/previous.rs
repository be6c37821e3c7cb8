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

use crate::common::{Machine, forgetful, space};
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
