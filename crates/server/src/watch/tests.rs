use base::{ManualClock, SeededRandom, Shutdown, Supervisor};
use engine::MemoryEngine;
use engine::fault::{FaultEngine, FaultRates};
use layout::KeySpace;
use model::{Key, KeyRange, LeaseId, Op, PutLease, PutOp, PutValue, Txn};
use partition::{Settings, Store, World};
use prost::Message;
use proto::spliced::{Event, WatchResponse};
use watch::History;

use super::driver::fragments;
use super::*;

fn response(sizes: &[usize]) -> WatchResponse {
    let event = |&size: &usize| Event { kv: Some(vec![7; size].into()), ..Event::default() };
    WatchResponse { watch_id: 3, events: sizes.iter().map(event).collect(), ..WatchResponse::default() }
}

fn check(sizes: &[usize], bytes_max: usize, expected: &[(usize, bool)]) {
    let whole = response(sizes);
    let cut = fragments(whole.clone(), bytes_max);
    let shapes: Vec<_> = cut.iter().map(|part| (part.events.len(), part.fragment)).collect();
    assert_eq!(shapes, expected);
    let events: Vec<_> = cut.iter().flat_map(|part| part.events.clone()).collect();
    assert_eq!(events, whole.events, "nothing is lost, doubled or moved");
    for part in cut.iter().filter(|part| part.events.len() > 1) {
        assert!(part.encoded_len() <= bytes_max);
    }
}

#[test]
fn a_large_response_is_cut_and_all_but_the_last_part_say_that_more_follows() {
    check(&[400, 400, 400, 400, 400], 1000, &[(2, true), (2, true), (1, false)]);
}

#[test]
fn what_fits_and_what_cannot_be_cut_stays_whole() {
    check(&[400, 400], 1000, &[(2, false)]);
    check(&[4000], 1000, &[(1, false)]);
    check(&[4000, 10, 4000], 1000, &[(1, true), (1, true), (1, false)]);
}

fn put(number: usize) -> Op {
    Op::Put(PutOp {
        key: Key::new(number.to_string()).unwrap(),
        value: PutValue::Set("v".into()),
        lease: PutLease::Set(LeaseId::NONE),
        return_previous: false,
    })
}

#[tokio::test]
async fn what_several_events_replaced_is_read_together() {
    const EVENTS: usize = 32;
    let engine = Arc::new(FaultEngine::new(Arc::new(MemoryEngine::new())));
    let world = World {
        engine: engine.clone(),
        clock: Arc::new(ManualClock::default()),
        random: Arc::new(SeededRandom::new(1)),
        supervisor: Supervisor::new(Shutdown::new()),
    };
    let settings = Settings { cache_bytes_max: 0, ..Settings::new(KeySpace::new("").unwrap()) };
    let keys = Store::open(world, settings).await.unwrap().keys;
    let puts = || Txn { success: (0..EVENTS).map(put).collect(), ..Txn::default() };
    keys.txn(puts()).await.unwrap();
    let replaced_at = keys.txn(puts()).await.unwrap().revision;
    let events = keys.events(replaced_at, &KeyRange::all()).await.unwrap().events;
    // Takes no time here, and is counted.
    engine.inject(FaultRates { delayed: 1000, ..FaultRates::default() }, 1);
    let history = PartitionHistory::new(keys);
    assert_eq!(history.look_up(&events).await, None);
    assert_eq!(engine.counts().delayed, 2, "a snapshot, and one read of it");
    assert!(events.len() == EVENTS && events.iter().all(|event| event.previous().is_some()));
}
