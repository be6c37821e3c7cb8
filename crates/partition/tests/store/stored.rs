//! The newest state as somebody reads it who does not serve the store: what a server would serve.

use std::assert_matches;

use bytes::Bytes;
use engine::{Batch, Engine};
use futures_util::future::join_all;
use layout::log::{Body, Epoch, Incarnation, LogRecord, PartitionId};
use layout::map::PartitionMap;
use model::{Key, KeyMeta, KeyRange, LeaseId, LeaseTtl, ReadRevision, Revision, Txn};
use partition::{ReadFailure, Settings, StoredState};
use proptest::prelude::*;

use crate::common::{Machine, delete_op, forgetful, key, put_op, retentive, space};
use crate::histories::{KEYS, any_settings, any_write};

async fn stored(machine: &Machine) -> StoredState {
    StoredState::open(machine.engine.snapshot().await.unwrap(), space()).await.unwrap()
}

async fn facts(state: &StoredState) -> Vec<(Key, KeyMeta)> {
    let (mut keys, mut rest) = (Vec::new(), Some(KeyRange::all()));
    while let Some(range) = rest {
        let page = state.facts(&range).await.unwrap();
        keys.extend(page.keys);
        rest = page.rest;
    }
    keys
}

fn named(facts: &[(Key, KeyMeta)]) -> Vec<(Bytes, Revision)> {
    facts.iter().map(|(key, meta)| (key.bytes().clone(), meta.mod_revision)).collect()
}

/// What lies in the engine is what this process serves.
async fn is_as_served(machine: &Machine) {
    let state = stored(machine).await;
    let view = machine.store.keys.view(ReadRevision::Latest).await.unwrap();
    assert_eq!((state.head().revision, state.term()), (view.revision(), machine.store.term()));
    let stored = facts(&state).await;
    assert_eq!(stored, view.facts(&KeyRange::all(), 1000).await.unwrap().keys);
    let named = named(&stored);
    assert_eq!(state.versions(&named).await.unwrap(), view.versions(&named).await.unwrap());
    assert_eq!(state.leases().await.unwrap(), machine.store.system.leases());
    let events = machine.store.keys.events(view.revision(), &KeyRange::all()).await.unwrap().events;
    let deletes = events.iter().filter(|event| event.is_delete()).map(|event| event.change.key.clone());
    let mut told: Vec<_> = deletes.collect();
    told.sort();
    let mut deleted = state.deleted().await.unwrap();
    deleted.sort();
    assert_eq!(deleted, told);
}

#[tokio::test]
async fn a_deletion_by_the_newest_revision_is_told_over_restarts_and_others_are_not() {
    let machine = Machine::start(forgetful()).await;
    for name in ["a", "b", "c"] {
        machine.put(name, "1").await;
    }
    machine.delete("c").await;
    let both = vec![delete_op("a"), put_op("b", "2", LeaseId::NONE), delete_op("none")];
    machine.txn(Txn { success: both, ..Txn::default() }).await.unwrap();
    let mut machine = machine;
    for _ in 0..3 {
        machine = machine.restart().await;
        assert_eq!(stored(&machine).await.deleted().await.unwrap(), [key("a")]);
    }
    machine.put("d", "1").await;
    assert!(stored(&machine).await.deleted().await.unwrap().is_empty());
}

#[tokio::test]
async fn more_keys_and_leases_than_a_page_holds_are_all_told() {
    let machine = Machine::start(retentive()).await;
    let ttl = LeaseTtl::clamped(60, 1).unwrap();
    let grants = (1..=3000).map(|id| machine.store.system.grant(LeaseId(id), ttl));
    assert!(join_all(grants).await.iter().all(Result::is_ok));
    let names: Vec<_> = (0..3000).map(|number| format!("k{number}")).collect();
    join_all(names.iter().map(|name| machine.put(name, "v"))).await;
    let state = stored(&machine).await;
    assert_eq!((facts(&state).await.len(), state.leases().await.unwrap().len()), (3000, 3000));
}

#[tokio::test]
async fn a_version_that_is_gone_is_damage() {
    let machine = Machine::start(forgetful()).await;
    let revision = machine.put("a", "1").await;
    let mut batch = Batch::new();
    batch.delete(space().object_key(b"a", revision));
    machine.engine.commit(batch).await.unwrap();
    let state = stored(&machine).await;
    let read = state.versions(&named(&facts(&state).await)).await;
    assert_matches!(read, Err(ReadFailure::Corrupt(text)) if text.contains("missing"));
}

#[tokio::test]
async fn several_logs_are_whole_when_the_leader_has_given_the_store_up() {
    let one = Machine::start(forgetful()).await;
    assert!(stored(&one).await.is_whole(), "whatever is in one log is a beginning of it");
    let partitions = PartitionMap::split_at(&[key("m")]).unwrap();
    let machine = Machine::start(Settings { partitions, ..forgetful() }).await;
    machine.put("a", "1").await;
    assert!(!stored(&machine).await.is_whole(), "a change of a lower revision may be on its way");
    // What a leader writes last where several processes share the engine.
    let (slot, record) = machine.slots(PartitionId::SYSTEM).await.pop().unwrap();
    let released = LogRecord { body: Body::Released, batch: record.batch + 1, ..record };
    let released_key = space().log_key(PartitionId::SYSTEM, slot.next());
    let view = machine.engine_view();
    let stopped = machine.stop().await;
    let mut batch = Batch::new();
    batch.insert(released_key.clone(), space().encode_log(&released_key, &released));
    stopped.engine.commit(batch).await.unwrap();
    let state = || async {
        StoredState::open(stopped.engine.snapshot().await.unwrap(), space()).await.unwrap().is_whole()
    };
    assert!(state().await);
    // Another process owns a partition and did not give it back: what it was given revisions for may still arrive.
    let put_last = async |owner: Incarnation| {
        let (slot, last) = view.slots(PartitionId::FIRST).await.pop().unwrap();
        let record =
            LogRecord { owner, epoch: Epoch(last.epoch.0 + 1), body: Body::Takeover, batch: 0, ..last };
        let log_key = space().log_key(PartitionId::FIRST, slot.next());
        let mut batch = Batch::new();
        batch.insert(log_key.clone(), space().encode_log(&log_key, &record));
        stopped.engine.commit(batch).await.unwrap();
    };
    put_last(Incarnation(!record.owner.0)).await;
    assert!(!state().await, "the owner is not fenced");
    put_last(record.owner).await;
    assert!(state().await, "the leader has taken it back");
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn what_is_stored_is_what_is_served(
        settings in any_settings(),
        lives in proptest::collection::vec(proptest::collection::vec(any_write(), 1..12), 1..4),
        compact in 0..100_i64,
    ) {
        runtime().block_on(async {
            let mut machine = Machine::start(settings).await;
            let ttl = LeaseTtl::clamped(60, 1).unwrap();
            machine.store.system.grant(LeaseId(-7), ttl).await.unwrap();
            machine.store.system.grant(LeaseId(7), ttl).await.unwrap();
            for writes in lives {
                let txns = writes.iter().map(|write| {
                    let ops = write.iter().map(|(at, value)| match value {
                        Some(value) => put_op(KEYS[*at], value, LeaseId(if at % 2 == 0 { 7 } else { 0 })),
                        None => delete_op(KEYS[*at]),
                    });
                    machine.txn(Txn { success: ops.collect(), ..Txn::default() })
                });
                assert!(join_all(txns).await.iter().all(Result::is_ok));
                is_as_served(&machine).await;
                machine = machine.restart().await;
                is_as_served(&machine).await;
            }
            let revision = machine.revision() * compact / 100;
            if revision > 0 {
                machine.compact(revision).await;
                is_as_served(&machine).await;
            }
        });
    }
}
