//! How large a store is said to be.

use std::sync::Arc;
use std::time::Duration;

use base::ManualClock;
use engine::{Batch, Engine, KeySpan};
use tokio::time::{sleep, timeout};

use super::cluster::Cluster;
use super::tls::files;
use crate::size::ASK_EVERY;
use crate::{Config, TikvEngine};

const MIB: u64 = 1 << 20;

/// The keys that begin with this one, in a region of their own.
async fn region_at(cluster: &Cluster, name: &str) -> KeySpan {
    let (start, end) = (cluster.key(name), cluster.key(&format!("{name}~")));
    cluster.split(&start).await;
    cluster.split(&end).await;
    KeySpan { start, end: Some(end) }
}

/// An engine that follows the size of a store, and writes nothing.
struct Onlooker {
    engine: TikvEngine,
    clock: ManualClock,
}

impl Onlooker {
    async fn of(cluster: &Cluster, records: KeySpan) -> Onlooker {
        let clock = ManualClock::default();
        let config = Config { records: Some(records), clock: Arc::new(clock.clone()), ..cluster.config() };
        Onlooker { engine: cluster.connect_with(config).await.keep_up(), clock }
    }

    /// Lets its time pass until this is so. A real TiKV takes a minute or two to tell PD.
    async fn until(&self, is_so: impl AsyncFn() -> bool) {
        let waiting = async {
            while !is_so().await {
                self.clock.advance(ASK_EVERY);
                sleep(Duration::from_millis(100)).await;
            }
        };
        timeout(Duration::from_secs(600), waiting).await.unwrap();
    }

    fn mib(&self) -> u64 {
        self.engine.usage().total_bytes / MIB
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_has_the_size_of_its_own_regions_whoever_has_written_them() {
    // RocksDB takes a record in its memory to be as large as those of all regions are on average.
    let cluster = Cluster::without_other_users();
    let small = Onlooker::of(&cluster, region_at(&cluster, "a").await).await;
    let large = Onlooker::of(&cluster, region_at(&cluster, "b").await).await;
    let writer = cluster.store("b").await;
    // TiKV looks at a region again when a sixteenth of its largest size was written: 16 MiB.
    for number in 0..24 {
        let mut batch = Batch::new();
        batch.put(number.to_string(), vec![7; MIB as usize]);
        writer.commit(batch).await.unwrap();
    }
    large.until(async || large.mib() >= 16).await;
    assert!(large.mib() <= 2 * 24, "{} MiB", large.mib());
    small.until(async || small.mib() > 0).await;
    assert_eq!(small.mib(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_size_stays_while_pd_does_not_say_it_and_is_asked_for_again() {
    let cluster = Cluster::in_memory();
    let onlooker = Onlooker::of(&cluster, region_at(&cluster, "a").await).await;
    onlooker.until(async || onlooker.mib() == 1).await;
    cluster.admin("/inject?method=RegionStats&kind=refuse&count=1000000").await;
    // One may have been on its way, and the one before the last is dealt with.
    let refused = cluster.calls("RegionStats").await + 3;
    onlooker.until(async || cluster.calls("RegionStats").await >= refused).await;
    cluster.split(&cluster.key("a/")).await;
    assert_eq!(onlooker.mib(), 1);
    cluster.admin("/clear").await;
    onlooker.until(async || onlooker.mib() == 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn it_is_asked_for_over_tls_too() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::with_tls(dir.path());
    let engine = cluster.connect_with(Config { tls: Some(files(dir.path())), ..cluster.config() }).await;
    let records = region_at(&cluster, "a").await;
    assert_eq!(engine.shared().pd.size_of(&records).await.unwrap(), MIB);
}
