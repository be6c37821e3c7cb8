//! What is read of a store that fits into the cache comes from there, however much has been written.

use engine::fault::ReadFault;
use model::{KeyRange, RangeOp, ReadRevision, Revision};
use partition::{Applied, Settings};

use crate::common::{Machine, retentive};
use crate::replica::{Wire, arrive, ask};

const CACHE_BYTES: u64 = 1 << 20;
const VALUE_BYTES: usize = 1000;
/// They take a fifth of the cache.
const KEYS: usize = 200;
/// So often each is written: four times what the cache holds.
const ROUNDS: usize = 20;

/// Writes many versions of the keys that `name` gives for a round and a number, and deletes those that the next round has not.
/// Returns their value.
async fn write_rounds(owner: &Machine, name: fn(usize, usize) -> String) -> String {
    let value = "v".repeat(VALUE_BYTES);
    for (round, number) in (1..=ROUNDS).flat_map(|round| (0..KEYS).map(move |number| (round, number))) {
        owner.put(&name(round, number), &value).await;
        if round > 1 && name(round - 1, number) != name(round, number) {
            owner.delete(&name(round - 1, number)).await;
        }
    }
    value
}

fn pod(round: usize, number: usize) -> String {
    format!("pod-{round}-{number}")
}

/// After [`write_rounds`], with an engine that answers no read, asks the owner and its follower for all keys and for what some more writes replace.
async fn nothing_is_read_from_the_engine(name: fn(usize, usize) -> String) {
    let owner = Machine::start(Settings { cache_bytes_max: CACHE_BYTES, ..retentive() }).await;
    let (follower, _candidate) = owner.follower(7).await;
    let wire = Wire::from(&owner);
    ask(&follower, &owner);
    let value = write_rounds(&owner, name).await;
    arrive(&follower.store.replica(), &wire).await;
    owner.engine.script_reads([ReadFault::Corrupt; 10]);
    let both = [&owner.store.keys, &follower.store.keys];
    for keys in both {
        let view = keys.view(ReadRevision::At(keys.revision())).await.unwrap();
        assert_eq!(view.range(&RangeOp::of(KeyRange::all())).await.unwrap().versions.len(), KEYS);
    }
    for number in 0..KEYS {
        let key = name(ROUNDS, number);
        match number % 4 < 2 {
            true => owner.put(&key, "new").await,
            false => owner.delete(&key).await,
        };
        let batch = wire.next().unwrap();
        assert_eq!(follower.store.replica().apply(batch.clone()).await, Applied::Done);
        // Only one is asked: they share the event, which keeps the answer.
        let previous = both[number % 2].previous(&batch.events[0]).await.unwrap().unwrap();
        assert_eq!(layout::object::value_of(&previous).unwrap(), value);
    }
}

#[tokio::test]
async fn objects_that_are_updated_in_turn_stay_in_the_cache() {
    nothing_is_read_from_the_engine(|_, number| format!("lease-{number}")).await;
}

#[tokio::test]
async fn objects_that_were_deleted_make_room_for_others() {
    nothing_is_read_from_the_engine(pod).await;
}

#[tokio::test]
async fn a_watch_of_the_past_leaves_no_deleted_objects_in_the_cache() {
    let owner = Machine::start(Settings { cache_bytes_max: CACHE_BYTES, ..retentive() }).await;
    write_rounds(&owner, pod).await;
    let owner = owner.restart().await;
    let keys = &owner.store.keys;
    let mut through = Revision::FIRST;
    while through < keys.revision() {
        through = keys.events(through.next(), &KeyRange::all()).await.unwrap().through;
    }
    owner.engine.script_reads([ReadFault::Corrupt; 10]);
    let view = keys.view(ReadRevision::At(through)).await.unwrap();
    assert_eq!(view.range(&RangeOp::of(KeyRange::all())).await.unwrap().versions.len(), KEYS);
}
