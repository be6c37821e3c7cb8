//! A transaction whose timestamp is older than its batch.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use base::ManualClock;
use bytes::Bytes;
use engine::{CommitError, Engine};
use tikv_client::TimestampExt;

use super::cluster::{Cluster, batch_of, values};
use crate::transaction::Mutations;
use crate::{Config, TikvEngine};

/// The next transaction with this slot begins at the present, however late it comes.
pub(super) async fn prepare_for_long(engine: &TikvEngine, slot: &Bytes) {
    let shared = engine.shared();
    let (start, young_for_long) =
        (shared.timestamp().await.ok(), shared.config.clock.now() + Duration::from_secs(3600));
    shared.prepared.put(slot.clone(), young_for_long, Box::pin(ready(start)));
}

#[tokio::test]
async fn the_first_try_has_the_timestamp_that_was_asked_for_ahead_and_the_next_a_new_one() {
    let cluster = Cluster::start();
    let engine =
        cluster.connect_with(Config { clock: Arc::new(ManualClock::default()), ..cluster.config() }).await;
    let (shared, slot) = (engine.shared(), cluster.key("slot"));
    engine.prepare(slot.clone());
    // The first of these questions may overtake that one.
    shared.timestamp().await.unwrap();
    let between = shared.timestamp().await.unwrap().version();
    let mutations = Mutations::of(&batch_of(&slot, &[])).unwrap();
    let start = async || shared.begin(mutations.clone(), &slot).await.unwrap().start().version();
    assert!([start().await, between, start().await].is_sorted());
}

#[tokio::test(flavor = "multi_thread")]
async fn what_was_written_since_is_overwritten_and_a_slot_that_was_taken_since_is_not() {
    let cluster = Cluster::start();
    let engine = cluster.connect().await;
    let [taken, free, record] = ["taken", "free", "record"].map(|name| cluster.key(name));
    for slot in [&taken, &free] {
        prepare_for_long(&engine, slot).await;
    }
    cluster.connect().await.commit(batch_of(&taken, &[(&record, "of another")])).await.unwrap();

    engine.commit(batch_of(&free, &[(&record, "ours")])).await.unwrap();
    let refused = engine.commit(batch_of(&taken, &[(&record, "too late")])).await;
    assert_eq!(refused, Err(CommitError::Conflict { key: taken }));
    assert_eq!(values(&engine, &[&record]).await, [Some("ours".into())]);
}
