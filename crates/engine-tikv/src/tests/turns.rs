//! Large reads and batches, beside small ones (ADR 0046).

use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use base::ManualClock;
use bytes::Bytes;
use engine::{Batch, BatchClass, Engine};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt, TryFutureExt, TryStreamExt};

use super::cluster::Cluster;
use crate::limits::{BULK_BATCH_BYTES_MIN, BULK_READ_BYTES_MIN, SHORT_READS_BYTES_MAX};

fn put(key: &Bytes, bytes: usize) -> Batch {
    let mut batch = Batch::new();
    batch.put(key.clone(), vec![7; bytes]);
    batch
}

/// How many connections with the store were made: for each, PD is asked where that is.
async fn connects(
    cluster: &Cluster,
    work: impl Future<Output = Result<impl Sized, impl std::fmt::Debug>>,
) -> u64 {
    let before = cluster.calls("GetStore").await;
    work.await.unwrap();
    cluster.calls("GetStore").await - before
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_large_has_connections_of_its_own_whose_failures_leave_the_others_alone() {
    let cluster = Cluster::in_memory();
    let (engine, keys) = (cluster.connect().await, [cluster.key("k")]);
    let (small, large) = (|| put(&keys[0], 1), || put(&keys[0], BULK_BATCH_BYTES_MIN));
    engine.commit(small()).await.unwrap();
    engine.get_many(&keys).await.unwrap();
    assert_eq!(connects(&cluster, engine.commit(Batch { class: BatchClass::Urgent, ..large() })).await, 0);
    assert_eq!(connects(&cluster, engine.commit(large())).await, 1);
    assert_eq!(
        connects(&cluster, engine.get_in_turn(&keys, BULK_READ_BYTES_MIN - 1, Duration::MAX)).await,
        0
    );
    assert_eq!(connects(&cluster, engine.get_in_turn(&keys, BULK_READ_BYTES_MIN, Duration::MAX)).await, 1);

    cluster.inject("KvPrewrite", "refuse", &keys[0], 1).await;
    assert_eq!(connects(&cluster, engine.commit(large())).await, 1);
    assert_eq!(connects(&cluster, engine.commit(small())).await, 0);

    cluster.inject("KvPrewrite", "refuse", &keys[0], 1).await;
    assert_eq!(connects(&cluster, engine.commit(small())).await, 1);
    assert_eq!(connects(&cluster, engine.commit(large())).await, 1, "it may have fallen silent as well");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_begins_in_its_turn_and_waits_for_none_that_is_not_polled() {
    let (cluster, clock) = (Cluster::start(), ManualClock::default());
    let (engine, keys) = (cluster.connect().await, [cluster.key("k")]);
    let mut first = Box::pin(engine.shared().turns.run(
        (&clock, Duration::MAX),
        (1, SHORT_READS_BYTES_MAX),
        pending::<()>(),
    ));
    let mut parked = pin!(engine.get_in_turn(&keys, SHORT_READS_BYTES_MAX, Duration::MAX));
    assert!((&mut first).now_or_never().is_none() && (&mut parked).now_or_never().is_none());

    engine.commit(put(&keys[0], 1)).await.unwrap();
    let written = engine.get_many(&keys).await.unwrap();
    assert_eq!(written, [Some(Bytes::from_static(&[7]))]);
    drop(first);
    assert_eq!(engine.get_in_turn(&keys, BULK_READ_BYTES_MIN, Duration::MAX).await.unwrap(), written);
    assert_eq!(parked.await.unwrap(), written);
}

#[tokio::test]
async fn a_read_that_is_overdue_lets_a_later_one_go_first() {
    let (cluster, clock) = (Cluster::start(), ManualClock::default());
    let (engine, keys) = (cluster.connect().await, [cluster.key("k")]);
    let size = (1, SHORT_READS_BYTES_MAX);
    // Connects, for which a turn might be too short.
    engine.get_in_turn(&keys, size.1, Duration::MAX).await.unwrap();
    let mut first = Box::pin(engine.shared().turns.run((&clock, Duration::MAX), size, pending::<()>()));
    assert!((&mut first).now_or_never().is_none());
    let read = |(name, overdue_at)| engine.get_in_turn(&keys, size.1, overdue_at).map_ok(move |_| name);
    let mut reads = FuturesUnordered::new();
    for asked in [('a', Duration::ZERO), ('b', Duration::ZERO), ('c', Duration::MAX)] {
        reads.push(read(asked));
        assert!(reads.next().now_or_never().is_none());
        // Its task gets in line.
        tokio::task::yield_now().await;
    }
    drop(first);
    let order: String = reads.try_collect().await.unwrap();
    assert_eq!(order.replace('a', ""), "cb");
}
