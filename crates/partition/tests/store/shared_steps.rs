//! Watchers that read the logs do so together.

use std::assert_matches;
use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use base::ManualClock;
use engine::fault::ReadFault;
use futures_util::FutureExt;
use futures_util::future::join_all;
use layout::map::PartitionMap;
use model::{Event, KeyRange, Revision};
use partition::{EventsPage, ReadFailure, Settings};
use tokio::task::unconstrained;

use crate::common::{Machine, forgetful, key, settle};
use crate::steps::counting_reads;

/// A store without a cache, whose time stands still.
async fn store(splits: &[&str]) -> (Machine, Arc<ManualClock>) {
    let partitions = PartitionMap::split_at(&Vec::from_iter(splits.iter().map(|split| key(split)))).unwrap();
    let clock = Arc::new(ManualClock::default());
    (Machine::start_by(clock.clone(), Settings { partitions, ..forgetful() }).await, clock)
}

/// One in which each of these keys was put so often, in turn.
async fn written(splits: &[&str], keys: &[&str], rounds: usize) -> (Machine, Arc<ManualClock>) {
    let (machine, clock) = store(splits).await;
    for key in keys.iter().cycle().take(rounds * keys.len()) {
        machine.put(key, "x").await;
    }
    (machine, clock)
}

/// What a watcher is told until it has caught up.
async fn catch_up(machine: &Machine, from: i64, range: KeyRange) -> Vec<Arc<Event>> {
    let (mut next, mut events) = (Revision::new(from), Vec::new());
    while next <= machine.store.keys.published() {
        let page = machine.store.keys.events(next, &range).await.unwrap();
        events.extend(page.events);
        next = page.through.next();
    }
    events
}

fn revisions(events: &[Arc<Event>]) -> Vec<i64> {
    events.iter().map(|event| event.change.revision.get()).collect()
}

/// A step of a watcher of all keys.
async fn step(machine: &Machine, from: i64) -> Result<EventsPage, ReadFailure> {
    machine.store.keys.events(Revision::new(from), &KeyRange::all()).await
}

/// One that has asked the engine, or waits for another one, and goes no further until it is polled.
fn begun(machine: &Machine, from: i64) -> impl Future<Output = Result<EventsPage, ReadFailure>> + Unpin {
    let mut step = Box::pin(step(machine, from));
    assert!((&mut step).now_or_never().is_none());
    step
}

#[tokio::test]
async fn a_hundred_watchers_of_the_same_keys_take_the_reads_of_one_and_share_its_events() {
    for splits in [&[][..], &["b", "c"]] {
        let reads = async |watchers: usize| {
            let (machine, _clock) = written(splits, &["a", "b", "b", "c"], 100).await;
            let all = join_all((0..watchers).map(|_| catch_up(&machine, 2, KeyRange::all())));
            let (told, reads) = counting_reads(&machine, all).await;
            for events in &told {
                assert_eq!(revisions(events), Vec::from_iter(2..=401));
                assert!(events.iter().zip(&told[0]).all(|(event, first)| Arc::ptr_eq(event, first)));
            }
            reads
        };
        assert_eq!(reads(100).await, reads(1).await, "{splits:?}");
    }
}

#[tokio::test]
async fn of_watchers_whose_ranges_overlap_one_reads_an_event_for_all() {
    let names = Vec::from_iter((0..40).map(|number| format!("k{number:02}")));
    let names = Vec::from_iter(names.iter().map(String::as_str));
    for splits in [&[][..], &["k15", "k25"]] {
        let value_bytes = async |ranges: Vec<KeyRange>| {
            let (machine, _clock) = written(splits, &names, 5).await;
            let all = join_all(ranges.iter().map(|range| catch_up(&machine, 2, range.clone())));
            let (told, _) = counting_reads(&machine, all).await;
            let mut distinct = BTreeSet::new();
            for (range, events) in ranges.iter().zip(&told) {
                let puts = (2..=201).zip(names.iter().cycle());
                let wanted = puts.filter(|(_, name)| range.contains(name.as_bytes())).map(|(at, _)| at);
                assert_eq!(revisions(events), Vec::from_iter(wanted));
                distinct.extend(events.iter().map(Arc::as_ptr));
            }
            // The value before is kept with its event.
            assert_eq!(distinct.len(), 200, "{splits:?}");
            machine.engine.take_bytes_in_turn()
        };
        let overlapping =
            names.iter().flat_map(|name| [KeyRange::from(&key(name)), KeyRange::below(name.to_string())]);
        assert_eq!(value_bytes(overlapping.rev().collect()).await, value_bytes(vec![KeyRange::all()]).await);
    }
}

/// As those of kube-apiserver, most of whose resources are quiet.
#[tokio::test]
async fn watchers_of_other_keys_in_the_same_partition_read_no_slot_again() {
    let reads = async |quiet: usize| {
        let (machine, _clock) = written(&["b"], &["a", "b"], 200).await;
        let keys = (0..quiet).map(|number| format!("b{number}")).chain(["b".to_owned()]);
        let all = join_all(keys.map(|name| catch_up(&machine, 2, KeyRange::single(&key(&name)))));
        let (mut told, reads) = counting_reads(&machine, all).await;
        assert_eq!(revisions(&told.pop().unwrap()), Vec::from_iter((3..=401).step_by(2)));
        assert!(told.iter().all(Vec::is_empty));
        reads
    };
    assert_eq!(reads(100).await, reads(0).await);
}

#[tokio::test]
async fn watchers_that_begin_at_different_revisions_fall_into_step() {
    let reads = async |watchers: i64, slots: usize| {
        let (machine, _clock) = written(&[], &["k"], slots).await;
        let all = join_all((2..2 + watchers).map(|from| catch_up(&machine, from, KeyRange::all())));
        let (told, reads) = counting_reads(&machine, all).await;
        for (from, events) in (2..).zip(told) {
            assert_eq!(revisions(&events), Vec::from_iter(from..=machine.revision()));
        }
        reads
    };
    // Each looks for its first slot, a little longer in the longer log. The 30 steps more are read once.
    let of_one = reads(1, 2560).await - reads(1, 640).await;
    let of_ten = reads(10, 2560).await - reads(10, 640).await;
    assert!(of_ten < of_one * 3 / 2, "{of_one} and {of_ten}");
}

#[tokio::test]
async fn a_watcher_of_a_busy_log_does_not_read_the_quiet_ones_with_each_step() {
    let splits = Vec::from_iter((0..50).map(|number| format!("b{number:02}")));
    let splits = Vec::from_iter(splits.iter().map(String::as_str));
    let reads = async |busy_slots: usize| {
        let (machine, _clock) = written(&splits, &["a"], busy_slots).await;
        let (events, reads) = counting_reads(&machine, catch_up(&machine, 2, KeyRange::all())).await;
        assert_eq!(events.len(), busy_slots);
        reads
    };
    // Twenty steps more; and the quiet ones each time that half of what is known of them is used up.
    let (few, many) = (reads(100).await, reads(1400).await);
    assert!(many < few + 20 * 8 + 4 * 50, "{few} and {many}");
}

#[tokio::test]
async fn quiet_logs_that_were_read_one_after_the_other_do_not_cost_a_step_each() {
    let names = Vec::from_iter((0..40).map(|number| format!("b{number:02}")));
    let (machine, _clock) = written(&Vec::from_iter(names.iter().map(String::as_str)), &["a"], 20).await;
    for name in &names {
        machine.put("a", "x").await;
        catch_up(&machine, 2, KeyRange::single(&key(name))).await;
    }
    let (mut next, mut steps) = (Revision::new(2), 0);
    while next <= machine.store.keys.published() {
        next = machine.store.keys.events(next, &KeyRange::all()).await.unwrap().through.next();
        steps += 1;
    }
    assert!(steps <= 4, "{steps}");
}

#[tokio::test]
async fn what_was_read_of_a_log_hides_nothing_that_is_written_or_split_off_later() {
    for splits in [&[][..], &["m"]] {
        let (machine, _clock) = written(splits, &["a", "x"], 2).await;
        for later in ["y", "z"] {
            catch_up(&machine, 2, KeyRange::from(&key("x"))).await;
            machine.store.keys.split(key(later)).await.unwrap();
            for name in [later, "x", "a", "a"] {
                machine.put(name, "x").await;
            }
        }
        let all = catch_up(&machine, 2, KeyRange::all()).await;
        assert_eq!(all.len(), 12);
        for start in ["x", "y", "z"] {
            let range = KeyRange::from(&key(start));
            let wanted = all.iter().filter(|event| range.contains(event.change.key.as_slice()));
            let wanted = revisions(&Vec::from_iter(wanted.cloned()));
            assert_eq!(revisions(&catch_up(&machine, 2, range).await), wanted, "{start} of {splits:?}");
        }
    }
}

#[tokio::test]
async fn what_was_read_is_told_to_nobody_once_it_is_compacted() {
    let (machine, _clock) = written(&[], &["k"], 5).await;
    step(&machine, 2).await.unwrap();
    machine.store.system.compact(Revision::new(4)).await.unwrap();
    assert_eq!(step(&machine, 2).await.err(), Some(ReadFailure::Compacted(Revision::new(4))));
}

#[tokio::test]
async fn the_failure_of_one_is_not_that_of_the_others_and_neither_is_its_end() {
    let (machine, _clock) = written(&[], &["k"], 5).await;
    machine.engine.script_reads([ReadFault::Delay(Duration::ZERO)]);
    let (first, second, third) = (begun(&machine, 2), begun(&machine, 2), begun(&machine, 2));
    drop(first);
    machine.engine.script_reads([ReadFault::Unavailable]);
    assert_matches!(second.await, Err(ReadFailure::Unavailable(_)));
    assert_eq!(third.await.unwrap().events.len(), 5);
}

/// In a crowd its values wait for their turn, and those of the other would queue behind them.
#[tokio::test]
async fn one_that_is_slow_is_waited_for() {
    let (machine, clock) = written(&[], &["k"], 5).await;
    machine.engine.script_reads([ReadFault::Delay(Duration::ZERO)]);
    let (slow, mut other) = (begun(&machine, 2), begun(&machine, 2));
    clock.advance(Duration::from_secs(60));
    settle().await;
    assert!((&mut other).now_or_never().is_none());
    slow.await.unwrap();
    let (page, reads) = counting_reads(&machine, other).await;
    assert_eq!((page.unwrap().events.len(), reads), (5, 0));
}

#[tokio::test]
async fn behind_one_that_has_taken_long_in_vain_nobody_waits_for_a_further_one() {
    let (machine, clock) = written(&[], &["k"], 5).await;
    machine.engine.script_reads([ReadFault::Delay(Duration::ZERO), ReadFault::Delay(Duration::MAX)]);
    let (first, mut stuck, third) = (begun(&machine, 2), begun(&machine, 2), begun(&machine, 2));
    clock.advance(Duration::from_secs(2));
    drop(first);
    assert!((&mut stuck).now_or_never().is_none());
    assert_eq!(third.now_or_never().unwrap().unwrap().events.len(), 5);
}

/// So many steps, each from another revision on, and how many of them have asked the engine.
async fn crowd(
    machine: &Machine,
    count: i64,
) -> (Vec<impl Future<Output = Result<EventsPage, ReadFailure>> + Unpin>, u64) {
    // Else the runtime would have some of them wait, for the sake of other tasks.
    let begin = unconstrained(async { Vec::from_iter((2..2 + count).map(|from| begun(machine, from))) });
    counting_reads(machine, begin).await
}

#[tokio::test]
async fn the_steps_that_ask_the_engine_at_once_have_16_logs_together_or_are_alone() {
    for (logs, at_once) in [(1, 16), (4, 4), (100, 1)] {
        let splits = Vec::from_iter((1..logs).map(|number| format!("b{number:02}")));
        let splits = Vec::from_iter(splits.iter().map(String::as_str));
        let (machine, _clock) = written(&splits, &["a"], 200).await;
        let (steps, asking) = crowd(&machine, 150).await;
        assert_eq!(asking, at_once, "of {logs} logs");
        assert_eq!(machine.store.keys.waiting().history_reads as u64, 150 - at_once);
        for (from, page) in (2..).zip(join_all(steps).await) {
            let page = page.unwrap();
            assert!(!page.events.is_empty());
            assert_eq!(revisions(&page.events), Vec::from_iter(from..=page.through.get()));
        }
    }
}

#[tokio::test]
async fn who_has_waited_for_its_turn_reads_no_slot_that_was_read_meanwhile() {
    let ((machine, _clock), quiet) = (written(&[], &["k"], 100).await, KeyRange::single(&key("quiet")));
    let (before, _) = crowd(&machine, 16).await;
    let mut last = pin!(machine.store.keys.events(Revision::new(70), &quiet));
    assert!((&mut last).now_or_never().is_none());
    join_all(before).await;
    let (page, reads) = counting_reads(&machine, last).await;
    assert_eq!((page.unwrap().through.get(), reads), (80, 0));
}

#[tokio::test]
async fn a_step_keeps_its_turn_however_old_it_is_until_it_has_had_no_answer_for_a_second() {
    let (machine, clock) = written(&[], &["k"], 100).await;
    let (mut steps, _) = crowd(&machine, 16).await;
    machine.engine.heal();
    let mut other = begun(&machine, 90);
    let mut is_other_told_after = async |millis, next: Option<Duration>| {
        clock.advance(Duration::from_millis(millis));
        settle().await;
        machine.engine.script_reads(next.map(ReadFault::Delay));
        assert!((&mut steps[0]).now_or_never().is_none());
        (&mut other).now_or_never().is_some()
    };
    for next in [Duration::ZERO, Duration::ZERO, Duration::ZERO, Duration::MAX] {
        assert!(!is_other_told_after(400, Some(next)).await);
    }
    assert!(!is_other_told_after(999, None).await);
    assert!(is_other_told_after(1, None).await);
}

#[tokio::test]
async fn the_memory_is_given_back_when_nobody_has_read_the_logs_for_a_while() {
    let (machine, clock) = written(&[], &["k"], 5).await;
    let is_kept_after = async |seconds, event: &Weak<Event>| {
        clock.advance(Duration::from_secs(seconds));
        settle().await;
        event.upgrade().is_some()
    };
    for _ in 0..2 {
        let event = Arc::downgrade(&step(&machine, 2).await.unwrap().events[0]);
        assert!(is_kept_after(9, &event).await);
        step(&machine, 2).await.unwrap();
        assert!(is_kept_after(9, &event).await, "it was used again");
        assert!(!is_kept_after(1, &event).await);
    }
}
