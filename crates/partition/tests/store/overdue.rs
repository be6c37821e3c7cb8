//! Writes that have little time left go behind those that can still be answered (ADR 0067).

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use base::ManualClock;
use engine::fault::Hold;
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, join_all};
use partition::TxnFailure;
use tokio::task::unconstrained;

use crate::common::{Machine, put};
use crate::turns::{large, narrow};

type Write<'a> = LocalBoxFuture<'a, Result<i64, TxnFailure>>;

/// One in which a [`large`] value fills a batch. Its clock shows 1 s.
async fn store() -> (Machine, Arc<ManualClock>) {
    let clock = Arc::new(ManualClock::default());
    clock.advance(Duration::from_secs(1));
    (Machine::start_by(clock.clone(), narrow(&[])).await, clock)
}

/// A put that is sent, and is given up when the clock shows so many seconds. It answers its revision.
fn sent<'a>(machine: &'a Machine, value: &str, deadline: u64) -> Write<'a> {
    let done = machine.store.keys.carry_out(put("k", value), Duration::from_secs(deadline));
    let mut write = unconstrained(async { Ok(done.await?.load().await?.revision.get()) }).boxed_local();
    assert!((&mut write).now_or_never().is_none());
    write
}

/// A write at revision 2 whose commit does not end yet.
async fn stuck(machine: &Machine) -> (Hold, Write<'_>) {
    let (hold, write) = (machine.engine.hold_next_commit(), sent(machine, "first", 8));
    hold.reached().await;
    (hold, write)
}

#[tokio::test]
async fn those_that_have_less_than_two_seconds_left_go_last_and_in_their_order() {
    // In one batch, and each in its own.
    for value in ["small".to_owned(), large()] {
        let (machine, clock) = store().await;
        let (hold, _first) = stuck(&machine).await;
        let mut writes = Vec::from([4, 3, 8].map(|deadline| sent(&machine, &value, deadline)));
        clock.advance(Duration::from_secs(1));
        writes.extend([3, 4].map(|deadline| sent(&machine, &value, deadline)));
        hold.release();
        assert_eq!(join_all(writes).await, [3, 6, 4, 7, 5].map(Ok));
    }
}

#[tokio::test]
async fn of_more_overdue_ones_than_a_queue_holds_the_oldest_hear_that_they_have_not_happened() {
    let (machine, _clock) = store().await;
    let (hold, _first) = stuck(&machine).await;
    let mut overdue = Vec::from_iter((0..8000).map(|_| sent(&machine, "overdue", 2)));
    let (filling, next_hold) = (sent(&machine, &large(), 8), machine.engine.hold_next_commit());
    hold.release();
    next_hold.reached().await;
    overdue.extend((0..200).map(|_| sent(&machine, "overdue", 2)));
    next_hold.release();
    assert_eq!(filling.await, Ok(3));
    let outcomes = join_all(overdue).await;
    let (refused, written) = outcomes.split_at(8);
    refused.iter().for_each(|outcome| assert_matches!(outcome, Err(TxnFailure::Unavailable(_))));
    assert_eq!(written, Vec::from_iter((4..4 + 8192).map(Ok)));
}

#[tokio::test]
async fn one_that_is_given_up_frees_its_room_while_others_keep_the_sequencer_busy() {
    let ((machine, _clock), large) = (store().await, large());
    let (mut hold, _first) = stuck(&machine).await;
    let mut overdue = Some(sent(&machine, &large.repeat(10), 2));
    let _others = [(); 2].map(|()| sent(&machine, &large, 8));
    for takes_room in [true, false] {
        let next_hold = machine.engine.hold_next_commit();
        std::mem::replace(&mut hold, next_hold).release();
        hold.reached().await;
        assert_eq!(machine.store.keys.waiting().bytes > 10 * large.len(), takes_room);
        drop(overdue.take());
    }
}
