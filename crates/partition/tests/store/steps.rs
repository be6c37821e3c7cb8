//! What it costs to read the past, step by step.

use std::sync::Arc;

use engine::Engine;
use engine::fault::FaultRates;
use layout::map::PartitionMap;
use model::{KeyRange, ReadRevision, Revision};
use partition::{ChunkLimits, ReadFailure, Settings};

use crate::common::{Machine, forgetful, key};
use crate::settling::Noting;

/// What `work` comes to, and how often the engine was asked for it.
pub(crate) async fn counting_reads<T>(machine: &Machine, work: impl Future<Output = T>) -> (T, u64) {
    // Takes no time here, and is counted.
    machine.engine.inject(FaultRates { delayed: 1000, ..FaultRates::default() }, 1);
    let before = machine.engine.counts().delayed;
    (work.await, machine.engine.counts().delayed - before)
}

#[tokio::test]
async fn what_many_events_replaced_takes_as_few_reads_as_what_one_did() {
    let reads = async |count: usize| {
        let machine = Machine::start(forgetful()).await;
        for value in ["old", "new"] {
            for number in 0..count {
                machine.put(&format!("k{number}"), value).await;
            }
        }
        let keys = &machine.store.keys;
        let events = keys.events(Revision::FIRST, &KeyRange::all()).await.unwrap().events;
        let all_replaced = async {
            keys.look_up_previous(&events).await.unwrap();
            for (put, replacing) in events.iter().zip(&events[count..]) {
                assert_eq!(keys.previous(put).await, Ok(None));
                assert_eq!(keys.previous(replacing).await, Ok(Some(put.key_value.clone())));
            }
        };
        assert_eq!(events.len(), 2 * count);
        counting_reads(&machine, all_replaced).await.1
    };
    assert_eq!(reads(16).await, reads(1).await);
}

#[tokio::test]
async fn the_keys_of_a_state_are_known_without_the_engine_for_longer_than_its_events() {
    let machine = Machine::start(Settings { history_bytes_max: 10_000, ..forgetful() }).await;
    let value = "v".repeat(5000);
    machine.put("a", &value).await;
    machine.put("b", &value).await;
    let (keys, all, then) = (&machine.store.keys, KeyRange::all(), Revision::new(machine.revision()));
    machine.delete("b").await;
    for (creates, asks_engine) in [(false, false), (true, true)] {
        for number in 0..50 {
            let key = if creates { format!("new-{number}") } else { "a".to_owned() };
            machine.put(&key, &value).await;
        }
        // Of two revisions: what one step has read serves the next who asks for the same.
        let from = if creates { then.previous() } else { then };
        assert!(counting_reads(&machine, keys.events(from, &all)).await.1 > 0);
        let view = keys.view(ReadRevision::At(then)).await.unwrap();
        let (facts, reads) = counting_reads(&machine, view.facts(&all, 100)).await;
        let revisions: Vec<_> = facts.unwrap().keys.iter().map(|(_, meta)| meta.mod_revision).collect();
        assert_eq!((revisions, reads > 0), (vec![then.previous(), then], asks_engine));
    }
}

/// Who looks for a slot halves the whole log, and asks the engine each time.
#[tokio::test]
async fn a_step_through_the_logs_goes_on_where_the_one_before_has_ended() {
    for splits in [&[][..], &[key("b")]] {
        let partitions = PartitionMap::split_at(splits).unwrap();
        let machine = Machine::start(Settings { partitions, ..forgetful() }).await;
        for _ in 0..500 {
            machine.put("a", "").await;
            machine.put("b", "").await;
        }
        // A delay of no time, which is counted.
        machine.engine.inject(FaultRates { delayed: 1000, ..FaultRates::default() }, 1);
        let (mut next, mut reads, mut before) = (Revision::FIRST, Vec::new(), 0);
        while next <= machine.store.keys.published() {
            let page = machine.store.keys.events(next, &KeyRange::all()).await.unwrap();
            next = page.through.next();
            let all = machine.engine.counts().delayed;
            reads.push(all - before);
            before = all;
        }
        let (first, others) = reads.split_first().unwrap();
        assert!(*first > 10 && others.len() > 5 && others.iter().all(|reads| *reads < 8), "{reads:?}");
    }
}

#[tokio::test]
async fn what_a_server_has_just_missed_is_found_with_as_few_reads_in_a_long_log_as_in_a_short_one() {
    let reads = async |slots: usize| {
        let machine = Machine::start(forgetful()).await;
        for _ in 0..slots {
            machine.put("k", "x").await;
        }
        let from = Revision::new(machine.revision() - 2);
        let (page, reads) = counting_reads(&machine, machine.store.keys.events(from, &KeyRange::all())).await;
        assert_eq!(page.unwrap().events.len(), 3);
        reads
    };
    assert_eq!(reads(1000).await, reads(20).await);
}

#[tokio::test]
async fn who_goes_on_a_little_behind_where_a_step_has_ended_does_not_look_for_that() {
    let machine = Machine::start(forgetful()).await;
    for _ in 0..500 {
        machine.put("k", "x").await;
    }
    let (keys, all) = (&machine.store.keys, KeyRange::all());
    let through = keys.events(Revision::FIRST, &all).await.unwrap().through;
    let from = Revision::new(through.get() + 30);
    let (page, reads) = counting_reads(&machine, keys.events(from, &all)).await;
    assert_eq!(page.unwrap().events[0].change.revision, from);
    assert!(reads < 8, "{reads}");
}

#[tokio::test]
async fn who_catches_up_with_a_busy_log_does_not_read_the_quiet_ones_with_each_step() {
    let splits: Vec<_> = (0..50).map(|number| key(&format!("b{number:02}"))).collect();
    let partitions = PartitionMap::split_at(&splits).unwrap();
    let reads = async |busy_slots: usize| {
        let leader = Machine::start(Settings { partitions: partitions.clone(), ..forgetful() }).await;
        let (follower, _candidate) = leader.follower(2).await;
        for quiet in &splits {
            leader.put(&quiet.to_string(), "x").await;
            for _ in 0..busy_slots / splits.len() {
                leader.put("a", "x").await;
            }
        }
        let (replica, newest) = (follower.store.replica(), leader.store.keys.published());
        let (reached, reads) = counting_reads(&follower, replica.catch_up(newest)).await;
        assert_eq!((reached, follower.store.keys.key_count()), (Ok(newest), 51));
        reads
    };
    // Twenty steps more.
    let (few, many) = (reads(100).await, reads(1400).await);
    assert!(many < few + 20 * 8, "{few} and {many}");
}

/// It has passed over the slots that were trimmed, which are still there for who began to read before.
#[tokio::test]
async fn a_step_that_was_compacted_tells_nobody_where_to_go_on() {
    let engine = Arc::new(Noting::default());
    let leader = Machine::on_engine(engine.clone(), forgetful()).await;
    leader.put("known", "x").await;
    let (follower, _candidate) = leader.follower(2).await;
    for number in 0..20 {
        leader.put(&number.to_string(), "x").await;
    }
    let earlier = engine.snapshot().await.unwrap();
    leader.compact(15).await;
    let step = follower.store.keys.events(Revision::new(2), &KeyRange::all()).await;
    assert_eq!(step.map(drop), Err(ReadFailure::Compacted(Revision::new(15))));
    *engine.earlier.lock() = Some(earlier);
    follower.store.replica().catch_up(leader.store.keys.published()).await.unwrap();
    assert_eq!(follower.store.keys.key_count(), 21);
}

/// It is kept with what it replaced, and counts for its own bytes.
#[tokio::test]
async fn an_event_from_the_log_does_not_hold_on_to_its_slot() {
    let machine = Machine::start(forgetful()).await;
    machine.put("k", "1").await;
    let machine = machine.restart().await;
    let events = machine.store.keys.events(Revision::FIRST, &KeyRange::all()).await.unwrap().events;
    assert!(events[0].key_value.as_ptr_range().contains(&events[0].change.key.as_slice().as_ptr()));
}

#[tokio::test]
async fn twice_as_many_partitions_that_were_split_off_one_another_are_compacted_with_twice_the_reads() {
    let reads = async |count: usize| {
        let machine = Machine::start(forgetful()).await;
        for number in 0..count {
            machine.store.keys.split(key(&format!("{number:03}"))).await.unwrap();
        }
        let revision = machine.put("k", "1").await;
        counting_reads(&machine, machine.compact(revision.get())).await.1
    };
    let (few, many) = (reads(64).await, reads(128).await);
    assert!(many < few * 5 / 2, "{few} and {many}");
}

#[tokio::test]
async fn large_values_that_were_deleted_since_are_not_read_anew_for_each_chunk() {
    const KEYS: usize = 100;
    let (machine, value) = (Machine::start(forgetful()).await, "x".repeat(10_000));
    let names = Vec::from_iter((0..KEYS).map(|number| format!("k{number}")));
    for name in &names {
        machine.put(name, &value).await;
    }
    let revision = Revision::new(machine.revision());
    for name in &names {
        machine.delete(name).await;
    }
    let machine = machine.restart().await;
    let view = machine.store.keys.view(ReadRevision::At(revision)).await.unwrap();
    let limits = ChunkLimits { keys_max: KEYS, bytes_max: value.len(), keys_only: false };
    let (mut rest, mut found) = (Some(KeyRange::all()), 0);
    machine.engine.take_snapshot_keys();
    while let Some(range) = rest {
        let chunk = view.chunk(&range, limits).await.unwrap();
        (rest, found) = (chunk.rest, found + chunk.versions.len());
    }
    let read = machine.engine.take_snapshot_keys();
    assert!(found == KEYS && (KEYS..2 * KEYS).contains(&read), "{found} found, {read} read");
}
