//! A store that is served is gone through in parts: nothing is told of a sound one, whatever is written, restarted and
//! compacted between two parts, and damage is told whichever part comes by it.

use std::sync::Arc;

use check::{Scrub, Scrubbed};
use engine::{Batch, Engine, MemoryEngine};
use layout::log::{PartitionId, Slot};
use model::{LeaseId, Revision};

use crate::common::{Machine, Told, key, line, space};
use crate::life::Life;

/// So few that nearly each record is a part of its own.
const TINY_BYTES: u64 = 1;

/// The next part; what was told of it is added to `told`.
async fn part(scrub: &mut Scrub, engine: &dyn Engine, bytes_max: u64, told: &mut Told) -> Scrubbed {
    let snapshot = engine.snapshot().await.unwrap();
    scrub.part(snapshot.as_ref(), &space(), told, bytes_max).await.unwrap()
}

/// What one pass tells, with the parts that it took.
async fn pass(engine: &dyn Engine, bytes_max: u64) -> (Vec<String>, Vec<Scrubbed>) {
    let (mut scrub, mut told, mut parts) = (Scrub::default(), Told::default(), Vec::new());
    while parts.last().is_none_or(|part: &Scrubbed| !part.ends_pass) {
        parts.push(part(&mut scrub, engine, bytes_max, &mut told).await);
    }
    (told.0.iter().map(line).collect(), parts)
}

#[tokio::test]
async fn a_sound_store_that_changes_between_all_parts_is_never_said_to_be_damaged() {
    let mut passes = 0;
    for seed in 0..8 {
        let mut life = Life::begin(seed).await;
        let (mut scrub, mut told) = (Scrub::default(), Told::default());
        // Whether a lot or little happens between two parts.
        let parts_per_step = 1 + seed % 7;
        for step in 0..300 {
            life = life.step(step).await;
            if step == 150 && seed.is_multiple_of(3) {
                life.machine.store.keys.split(key("k5")).await.unwrap();
            }
            for _ in 0..parts_per_step {
                let done = part(&mut scrub, life.machine.engine.as_ref(), TINY_BYTES, &mut told).await;
                passes += u32::from(done.ends_pass);
                assert_eq!((&told.0, done.report.problems), (&Vec::new(), 0), "seed {seed}, step {step}");
            }
        }
        life.machine.stop().await;
    }
    assert!(passes > 15, "the store was gone through {passes} times");
}

#[tokio::test]
async fn a_part_reads_no_index_record_beyond_its_objects() {
    let machine = Machine::start(Arc::new(MemoryEngine::new())).await;
    for number in 0..20 {
        machine.put(&format!("k{number}"), "", LeaseId::NONE).await;
    }
    let (told, parts) = pass(machine.engine.as_ref(), TINY_BYTES).await;
    assert!(told.is_empty() && parts.len() > 20);
    assert_eq!(parts.iter().map(|part| part.report.keys).sum::<u64>(), 20);
    machine.stop().await;
}

#[tokio::test]
async fn a_pass_gets_past_a_key_that_is_written_faster_than_it_is_read() {
    let machine = Machine::start(Arc::new(MemoryEngine::new())).await;
    machine.put("later", "", LeaseId::NONE).await;
    let (mut scrub, mut told) = (Scrub::default(), Told::default());
    for parts in 0.. {
        assert!(parts < 999);
        for number in 0..3 {
            machine.put("hot", "", LeaseId::NONE).await;
            machine.put(&format!("queue/{parts:03}/{number}"), "", LeaseId::NONE).await;
        }
        if part(&mut scrub, machine.engine.as_ref(), TINY_BYTES, &mut told).await.ends_pass {
            break;
        }
    }
    assert_eq!(told.0, []);
    machine.stop().await;
}

#[tokio::test]
async fn what_a_defragmentation_leaves_of_a_key_that_was_made_twice_is_no_damage() {
    let machine = Machine::start(Arc::new(MemoryEngine::new())).await;
    // In one batch, which is not reclaimed before a later one is compacted.
    let put = || machine.put("pod", "", LeaseId::NONE);
    tokio::join!(biased; put(), machine.delete("pod"), put(), put(), machine.delete("pod"));
    machine.compact(Revision::new(6)).await;
    machine.store.keys.free_replaced().await.unwrap();
    let (found, parts) = pass(machine.engine.as_ref(), 1 << 20).await;
    assert_eq!(parts.iter().map(|part| part.report.objects).sum::<u64>(), 2, "the tombstones");
    assert_eq!(found, [""; 0]);
    let mut told = Told::default();
    check::check(machine.engine.snapshot().await.unwrap().as_ref(), &space(), &mut told).await.unwrap();
    assert_eq!(told.0, []);
    machine.stop().await;
}

#[tokio::test]
async fn parts_of_any_size_read_every_record_once() {
    let machine = Machine::start(Arc::new(MemoryEngine::new())).await;
    for number in 0..300 {
        machine.put(&format!("k{}", number % 70), &"x".repeat(number), LeaseId::NONE).await;
    }
    for bytes_max in [TINY_BYTES, 700, 1 << 20] {
        let (found, parts) = pass(machine.engine.as_ref(), bytes_max).await;
        let count = |of: fn(&Scrubbed) -> u64| parts.iter().map(of).sum::<u64>();
        assert_eq!((found, count(|part| part.report.objects)), (Vec::new(), 300), "{bytes_max} bytes");
        let largest = parts.iter().map(|part| part.bytes).max().unwrap();
        // Beyond its bytes a part has a page of each kind at most, which is no larger.
        assert!(largest <= 3 * bytes_max.max(700), "{largest} bytes in a part of {bytes_max}");
        assert_eq!(parts.len() == 3, bytes_max == 1 << 20, "{} parts of {bytes_max}", parts.len());
    }
    machine.stop().await;
}

#[tokio::test]
async fn damage_is_told_once_in_a_pass_whatever_the_size_of_its_parts() {
    let machine = Machine::start(Arc::new(MemoryEngine::new())).await;
    let lease = machine.grant(0x70d3).await;
    for name in ["a", "b", "c", "d"] {
        machine.put(name, "value", lease).await;
    }
    let engine = machine.engine.clone();
    machine.stop().await;
    let mut damage = Batch::new();
    damage.delete(space().object_key(b"a", Revision::new(2)));
    damage.delete(space().index_key(b"b"));
    damage.put(space().object_key(b"d", Revision::new(5)), "no object".as_bytes());
    damage.delete(space().log_key(PartitionId::FIRST, Slot(4)));
    engine.commit(damage).await.unwrap();
    let expected = [
        "missing: slots 4 to 4 of partition 1 are missing",
        "missing a @2: the object of a key that the index names is missing: reads of it fail",
        "missing b @3: the index has no record of a key that exists: reads do not find it",
    ];
    for bytes_max in [120, 1 << 20] {
        let (found, _) = pass(engine.as_ref(), bytes_max).await;
        assert_eq!(found[..3], expected, "parts of {bytes_max} bytes");
        assert!(found.len() == 4 && found[3].starts_with("damaged d @5: "), "{found:?}");
    }
}
