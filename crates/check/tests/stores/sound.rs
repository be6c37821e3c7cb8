//! Nothing is told of a store that is as it should be.

use std::sync::Arc;

use base::SeededRandom;
use engine::fault::{FaultEngine, FaultRates};
use engine::{Engine, MemoryEngine};
use layout::log::{Body, Epoch, Incarnation, LogRecord, PartitionId, Slot};
use layout::map::PartitionMap;
use model::{Change, ChangeKind, KeyMeta, LeaseId, Revision};
use partition::Import;

use crate::common::{Machine, Records, check_in, key, space};
use crate::life::Life;

const NONE: Vec<String> = Vec::new();

#[tokio::test]
async fn any_store_that_processes_write_restart_and_compact_is_sound() {
    for seed in 0..12 {
        let mut life = Life::begin(seed).await;
        for step in 0..120 {
            life = life.step(step).await;
            if step % 10 == 0 {
                assert_eq!(life.machine.records().await.problems().await, NONE, "seed {seed}, step {step}");
            }
        }
        assert_eq!(life.machine.records().await.problems().await, NONE, "seed {seed}");
        life.machine.stop().await;
    }
}

/// Who slept between its look at a log and its takeover leaves that where a slot was given up. It does no harm, and stays.
#[tokio::test]
async fn a_takeover_that_has_strayed_among_trimmed_slots_is_no_damage() {
    let machine = Machine::start(Arc::new(MemoryEngine::new())).await;
    for _ in 0..6 {
        machine.put("k", "value", LeaseId::NONE).await;
    }
    machine.compact(Revision::new(7)).await;
    let key_of = |slot| space().log_key(PartitionId::FIRST, Slot(slot));
    let sound = machine.records().await;
    let trimmed: Vec<_> = (1..8).filter(|slot| !sound.0.contains_key(&key_of(*slot))).collect();
    assert!(
        trimmed.len() > 2,
        "the first is right behind a slot that stays, the others behind a gap: {trimmed:?}"
    );
    let pairs = trimmed.iter().flat_map(|one| trimmed.iter().map(move |other| (*one, *other)));
    for ((one, other), term) in pairs.flat_map(|slots| [(slots, 9), (slots, 10)]) {
        let mut records = sound.clone();
        for (slot, term) in [(one, 9), (other, term)] {
            let (epoch, owner) = (Epoch::in_term(Epoch(term), 0).unwrap(), Incarnation(slot.into()));
            let stray = LogRecord { epoch, owner, batch: 0, revision: Revision::FIRST, body: Body::Takeover };
            records.0.insert(key_of(slot), space().encode_log(&key_of(slot), &stray));
        }
        assert_eq!(records.problems().await, NONE, "in slots {one} and {other}");
        records.0.remove(&space().reclaimed_key(PartitionId::FIRST));
        assert_eq!(records.problems().await, NONE, "in slots {one} and {other}, and the position is behind");
    }
    machine.stop().await;
}

/// As a leader leaves it that has slept within a step of reclaiming.
#[tokio::test]
async fn nor_is_a_position_that_is_behind_in_a_log_that_has_only_some_of_the_revisions() {
    let machine = Machine::founded(Arc::new(MemoryEngine::new()), &["m"]).await;
    for key in ["a", "a", "z", "z", "a"] {
        machine.put(key, "value", LeaseId::NONE).await;
    }
    machine.compact(Revision::new(5)).await;
    let mut records = machine.records().await;
    records.0.remove(&space().reclaimed_key(PartitionId::FIRST)).unwrap();
    assert_eq!(records.problems().await, NONE);
    // What is really lost there is still missed.
    machine.put("a", "value", LeaseId::NONE).await;
    let mut records = machine.records().await;
    records.0.remove(&space().log_key(PartitionId::FIRST, Slot(5))).unwrap();
    assert_ne!(records.problems().await, NONE);
    machine.stop().await;
}

#[tokio::test]
async fn but_a_gap_before_the_newest_slot_is_damage_though_that_is_a_compacted_takeover() {
    let machine = Machine::founded(Arc::new(MemoryEngine::new()), &["m"]).await;
    for key in ["a", "z", "z"] {
        machine.put(key, "value", LeaseId::NONE).await;
    }
    let machine = machine.restart().await;
    machine.compact(Revision::new(4)).await;
    let mut records = machine.records().await;
    records.0.remove(&space().log_key(PartitionId::FIRST, Slot(3))).unwrap();
    assert!(records.problems().await.concat().contains("slots 3 to 3 of partition 1 are missing"));
    machine.stop().await;
}

#[tokio::test]
async fn long_logs_and_many_versions_are_read_in_pages() {
    let machine = Machine::start(Arc::new(MemoryEngine::new())).await;
    for number in 0..1500 {
        machine.put(&format!("k{}", number % 7), "value", LeaseId::NONE).await;
        // The system partition's log is trimmed, too.
        machine.grant(number + 1).await;
    }
    let (report, findings) = machine.records().await.check().await;
    let report = report.unwrap();
    assert_eq!((findings, report.keys, report.objects, report.leases), (Vec::new(), 7, 1500, 1500));
    assert_eq!(report.revision, Revision::new(1501));
    machine.stop().await;
}

#[tokio::test]
async fn a_lease_is_not_missed_whose_grant_stays_in_the_log_and_whose_end_was_trimmed() {
    let machine = Machine::start(Arc::new(MemoryEngine::new())).await;
    let lease = machine.grant(7).await;
    // The slot right before a takeover is never trimmed.
    let machine = machine.restart().await;
    machine.store.system.begin_revoke(lease).await.unwrap();
    machine.store.system.finish_revoke(lease).await.unwrap();
    for other in 100..1600 {
        machine.grant(other).await;
    }
    assert_eq!(machine.records().await.problems().await, NONE);
    machine.stop().await;
}

#[tokio::test]
async fn a_store_that_was_imported_is_sound_also_when_it_goes_on() {
    // The newest revision has changed nothing in the first and the last of these.
    let four = PartitionMap::split_at(&["b", "c", "d"].map(key)).unwrap();
    let maps = [PartitionMap::default(), four];
    for (revision, partitions) in maps.iter().flat_map(|map| [(9, map.clone()), (1_000_009, map.clone())]) {
        let engine = Arc::new(MemoryEngine::new());
        let import = Import::begin(engine.clone(), &SeededRandom::new(5), space()).await.unwrap();
        let mut import = import.with_partitions(partitions);
        let meta = |created, modified, version, value: &str| KeyMeta {
            create_revision: Revision::new(created),
            mod_revision: Revision::new(modified),
            version,
            lease: LeaseId::NONE,
            value_len: u32::try_from(value.len()).unwrap(),
        };
        import.lease(LeaseId(7), 60).await.unwrap();
        import.live(&key("a"), &meta(3, 7, 4, "first"), b"first").await.unwrap();
        let new = meta(5, 9, 2, "new");
        import.live(&key("b"), &new, b"new").await.unwrap();
        if revision == 9 {
            import.replaced(&key("b"), &meta(5, 5, 1, "old"), b"old").await.unwrap();
            let (at, previous) = (Revision::new(9), Revision::new(5));
            let put = Change { revision: at, key: key("b"), kind: ChangeKind::Put(new), previous };
            import.change(put).await.unwrap();
            let previous = Revision::NONE;
            import
                .change(Change { revision: at, key: key("c"), kind: ChangeKind::Delete, previous })
                .await
                .unwrap();
        }
        import.finish(Revision::new(revision)).await.unwrap();
        assert_eq!(Records::of(engine.as_ref()).await.problems().await, NONE);
        let machine = Machine::start(engine).await;
        machine.put("b", "newer", LeaseId(7)).await;
        assert_eq!(machine.records().await.problems().await, NONE);
        machine.compact(Revision::new(revision + 1)).await;
        assert_eq!(machine.records().await.problems().await, NONE);
        machine.stop().await;
    }
}

#[tokio::test]
async fn leases_are_not_read_one_by_one() {
    let machine = Machine::start(Arc::new(MemoryEngine::new())).await;
    for lease in 1..=200 {
        machine.grant(lease).await;
    }
    let engine = FaultEngine::new(machine.engine.clone());
    // Takes no time here, and is counted.
    engine.inject(FaultRates { delayed: 1000, ..FaultRates::default() }, 1);
    assert_eq!(check_in(engine.snapshot().await.unwrap().as_ref()).await.1, []);
    assert!((1..50).contains(&engine.counts().delayed), "{:?}", engine.counts());
}
