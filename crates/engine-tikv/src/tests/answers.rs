//! What a commit answers, whatever the cluster does to it: one test for each weakness of `tikv-client` 0.4.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use base::{Clock, SystemClock};
use bytes::Bytes;
use engine::{Batch, CommitError, Direction, Engine, KeySpan, Scan};
use futures_util::FutureExt;

use super::cluster::{Cluster, PacedClock, batch_of, values};
use crate::limits::PART_BYTES_MAX;
use crate::limits::READ_TIME_MAX;
use crate::transaction::Mutations;
use crate::{Config, ConnectError, TikvEngine};

/// So many faults in a row exhaust the retries of one request.
const BEYOND_RETRIES: usize = 11;

/// A slot and a record that lie in regions of their own.
struct TwoRegions {
    cluster: Cluster,
    slot: Bytes,
    record: Bytes,
}

impl TwoRegions {
    async fn start() -> TwoRegions {
        let cluster = Cluster::with_faults();
        let (slot, record) = (cluster.key("a-slot"), cluster.key("m-record"));
        cluster.split(&record).await;
        TwoRegions { cluster, slot, record }
    }

    fn batch(&self) -> Batch {
        batch_of(&self.slot, &[(&self.record, "1")])
    }

    async fn found(&self, engine: &dyn Engine) -> [bool; 2] {
        let found = values(engine, &[&self.slot, &self.record]).await;
        [found[0].is_some(), found[1].is_some()]
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_whose_answer_is_lost_is_undetermined_and_the_batch_is_whole() {
    let two = TwoRegions::start().await;
    let engine = two.cluster.connect().await;
    two.cluster.inject("KvCommit", "lose", &two.slot, BEYOND_RETRIES).await;
    let answer = engine.commit(two.batch()).await;
    assert_matches!(answer, Err(CommitError::Undetermined(_)));
    assert_eq!(two.cluster.calls("KvBatchRollback").await, 0, "R9");
    assert_eq!(two.found(&engine).await, [true, true]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_that_is_answered_too_late_is_undetermined_and_the_batch_is_whole() {
    let two = TwoRegions::start().await;
    let config = Config { clock: Arc::new(PacedClock::Fast), ..two.cluster.config() };
    let engine = two.cluster.connect_with(config).await;
    two.cluster.inject("KvCommit", "hang", &two.slot, 1).await;
    let answer = engine.commit(two.batch()).await;
    assert_matches!(answer, Err(CommitError::Undetermined(_)));
    let found = two.found(&two.cluster.connect().await).await;
    assert_eq!(found, [true, true]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_request_that_never_arrives_is_followed_by_a_new_transaction() {
    let two = TwoRegions::start().await;
    let engine = two.cluster.connect().await;
    two.cluster.inject("KvCommit", "refuse", &two.slot, BEYOND_RETRIES).await;
    assert_eq!(engine.commit(two.batch()).await, Ok(()));
    assert_eq!(two.found(&engine).await, [true, true]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_that_cannot_be_prewritten_is_unavailable_and_leaves_nothing_behind() {
    let two = TwoRegions::start().await;
    let config = Config { clock: Arc::new(PacedClock::Fast), ..two.cluster.config() };
    let engine = two.cluster.connect_with(config).await;
    two.cluster.inject("KvPrewrite", "refuse", &two.slot, 1_000).await;
    let answer = engine.commit(two.batch()).await;
    assert_matches!(answer, Err(CommitError::Unavailable(_)));
    two.cluster.admin("/clear").await;
    // Also the lock that was written in the other region is gone, at once.
    let other = two.cluster.connect().await;
    assert_eq!(two.found(&other).await, [false, false]);
    assert_eq!(other.commit(two.batch()).await, Ok(()));
}

/// PD that was started again knows of no region until its leader has reported, and gives timestamps all the while.
#[tokio::test(flavor = "multi_thread")]
async fn a_batch_is_not_acknowledged_while_pd_does_not_say_where_a_part_of_it_belongs() {
    for knows_where_the_slot_is in [true, false] {
        let two = TwoRegions::start().await;
        let config = Config { clock: Arc::new(PacedClock::Fast), ..two.cluster.config() };
        let engine = two.cluster.connect_with(config).await;
        if knows_where_the_slot_is {
            assert_eq!(engine.commit(batch_of(&two.cluster.key("a-earlier"), &[])).await, Ok(()));
        }
        two.cluster.admin("/inject?method=GetRegion&kind=noregion&count=1000000").await;
        let answer = engine.commit(two.batch()).await;
        two.cluster.admin("/clear").await;
        let found = two.found(&two.cluster.connect().await).await;
        assert!(answer.is_err() && found == [false, false], "{answer:?}, and there are {found:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_primary_key_that_is_locked_and_then_nowhere_to_be_found_is_not_taken_for_committed() {
    let two = TwoRegions::start().await;
    let config = Config { clock: Arc::new(PacedClock::Fast), ..two.cluster.config() };
    let engine = two.cluster.connect_with(config).await;
    assert_eq!(engine.commit(batch_of(&two.cluster.key("a-earlier"), &[])).await, Ok(()));
    two.cluster.inject("KvCommit", "notleader", &two.slot, 1).await;
    two.cluster.admin("/inject?method=GetRegion&kind=noregion&count=1000000").await;
    let answer = engine.commit(batch_of(&two.slot, &[])).await;
    assert!(answer.is_err(), "{answer:?}");
}

/// Nobody else could take that lock away before the primary key is found again.
#[tokio::test(flavor = "multi_thread")]
async fn a_region_that_is_nowhere_to_be_found_keeps_no_other_one_from_being_unlocked() {
    let two = TwoRegions::start().await;
    let engine = two.cluster.connect().await;
    for in_region in ["a-earlier", "n-earlier"] {
        engine.commit(batch_of(&two.cluster.key(in_region), &[])).await.unwrap();
    }
    two.cluster.inject("KvPrewrite", "notleader", &two.slot, 1).await;
    two.cluster.admin("/inject?method=GetRegion&kind=noregion&count=1000000").await;
    let (shared, mutations) = (engine.shared(), Mutations::of(&two.batch()).unwrap());
    let mut txn = shared.begin(mutations, &two.slot).await.unwrap();
    txn.commit(std::future::pending()).await.unwrap_err();
    txn.roll_back().await.unwrap_err();
    assert_eq!(two.cluster.calls("KvBatchRollback").await, 1);

    // The next one locks nothing that it could only hold up others with.
    let prewrites = two.cluster.calls("KvPrewrite").await;
    let mutations = Mutations::of(&two.batch()).unwrap();
    let mut next = shared.begin(mutations, &two.slot).await.unwrap();
    next.commit(std::future::pending()).await.unwrap_err();
    assert_eq!(two.cluster.calls("KvPrewrite").await, prewrites);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_takes_nothing_for_absent_while_pd_does_not_say_where_it_is() {
    let two = TwoRegions::start().await;
    assert_eq!(two.cluster.connect().await.commit(two.batch()).await, Ok(()));
    let config = Config { clock: Arc::new(PacedClock::Fast), ..two.cluster.config() };
    let snapshot = two.cluster.connect_with(config).await.snapshot().await.unwrap();
    assert!(snapshot.get(&two.slot).await.unwrap().is_some());
    snapshot.get_many(std::slice::from_ref(&two.slot)).await.unwrap();
    two.cluster.admin("/inject?method=GetRegion&kind=noregion&count=1000000").await;
    let keys = [two.slot.clone(), two.record.clone()];
    let scan = Scan {
        span: KeySpan { start: two.slot.clone(), end: Some(two.cluster.key("z")) },
        direction: Direction::Forward,
        records_max: 10,
        bytes_max: 1 << 20,
        values: true,
    };
    let (one, both, page) =
        tokio::join!(snapshot.get(&two.record), snapshot.get_many(&keys), snapshot.scan(&scan));
    assert!(one.is_err() && both.is_err() && page.is_err(), "{one:?} {both:?} {page:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_batch_goes_in_parts_of_which_only_the_refused_one_is_sent_again() {
    let cluster = Cluster::with_faults();
    let engine = cluster.connect().await;
    let keys: Vec<Bytes> = (0..30).map(|number| cluster.key(&format!("{number:02}"))).collect();
    let mut batch = Batch::new();
    for key in keys.iter().rev() {
        // Three fit into a part, with their keys.
        batch.insert(key.clone(), vec![7; PART_BYTES_MAX / 4]);
    }
    cluster.inject("KvPrewrite", "epoch", &keys[0], 1).await;
    assert_eq!(engine.commit(batch).await, Ok(()));
    assert_eq!(cluster.calls("KvPrewrite").await, 10 + 1);
    assert!(values(&engine, &keys.iter().collect::<Vec<_>>()).await.iter().all(Option::is_some));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_parts_for_one_store_share_a_try_to_connect_that_fails() {
    let cluster = Cluster::with_faults();
    let engine = cluster.connect().await;
    let mut batch = Batch::new();
    for name in ["a", "b", "c"] {
        batch.insert(cluster.key(name), vec![7; PART_BYTES_MAX]);
    }
    cluster.admin("/clear").await;
    // A try asks twice.
    cluster.admin("/inject?method=GetStore&kind=refuse&count=2").await;
    assert_eq!(engine.commit(batch).await, Ok(()));
    assert_eq!(cluster.calls("GetStore").await, 2 + 1 + 1, "in vain, for the prewrites, for the commit");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_asks_pd_for_no_region_that_it_knows_or_whose_new_leader_a_store_names() {
    let two = TwoRegions::start().await;
    let engine = two.cluster.connect().await;
    assert_eq!(engine.commit(batch_of(&two.slot, &[])).await, Ok(()));
    let region = two.cluster.region(&two.slot).await;
    two.cluster.admin(&format!("/transfer?region={region}")).await;
    two.cluster.admin("/clear").await;
    assert_eq!(engine.commit(batch_of(&two.cluster.key("b-slot"), &[])).await, Ok(()));
    assert_eq!((two.cluster.calls("KvPrewrite").await, two.cluster.calls("GetRegion").await), (2, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_busy_server_is_asked_again() {
    let two = TwoRegions::start().await;
    let engine = two.cluster.connect().await;
    for method in ["KvPrewrite", "KvCommit"] {
        two.cluster.inject(method, "busy", &two.slot, 2).await;
    }
    assert_eq!(engine.commit(two.batch()).await, Ok(()));
    for method in ["KvGet", "KvBatchGet", "KvScan"] {
        two.cluster.inject(method, "busy", &two.record, 2).await;
    }
    assert_eq!(two.found(&engine).await, [true, true]);
    let got = engine.snapshot().await.unwrap().get(&two.record).await;
    assert_eq!(got, Ok(Some("1".into())));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_busy_server_gets_no_further_transaction_before_the_time_that_it_asks_for() {
    const ASKED: Duration = Duration::from_millis(300);
    let two = TwoRegions::start().await;
    let engine = two.cluster.connect().await;
    two.cluster.admin(&format!("/inject?method=KvPrewrite&kind=busy&ms={}", ASKED.as_millis())).await;
    let begun = SystemClock.now();
    assert_eq!(engine.commit(two.batch()).await, Ok(()));
    let took = SystemClock.now() - begun;
    assert!(took >= ASKED, "{took:?}");
}

/// Such a batch is its maker's mistake. That must not end the stores of a cluster which others share.
#[tokio::test(flavor = "multi_thread")]
async fn a_batch_that_names_a_key_twice_does_tikv_no_harm() {
    let cluster = Cluster::start();
    let (slot, record) = (cluster.key("slot"), cluster.key("record"));
    let engine = cluster.connect().await;
    assert_eq!(engine.commit(batch_of(&slot, &[(&record, "1"), (&record, "2")])).await, Ok(()));
    assert_eq!(values(&engine, &[&record]).await, [Some("2".into())]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_that_inserts_a_key_and_writes_it_again_is_refused_at_once() {
    let cluster = Cluster::start();
    let (slot, engine) = (cluster.key("slot"), cluster.connect().await);
    let answer = engine.commit(batch_of(&slot, &[(&slot, "2")])).now_or_never();
    let is_refused = matches!(&answer, Some(Err(CommitError::Unavailable(why))) if why.contains("once more"));
    assert!(is_refused, "{answer:?}");
    assert_eq!(values(&engine, &[&slot]).await, [None]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_is_plainly_two_phase() {
    let cluster = Cluster::with_faults();
    let engine = cluster.connect().await;
    cluster.admin("/clear").await;
    let mut batch = Batch::new();
    batch.insert(cluster.key("slot"), "1");
    assert_eq!(engine.commit(batch).await, Ok(()));
    // The server for tests refuses a prewrite that asks for anything else.
    assert_eq!((cluster.calls("KvPrewrite").await, cluster.calls("KvCommit").await), (1, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn who_loses_the_race_for_a_slot_is_told_of_a_conflict_and_leaves_nothing() {
    let cluster = Cluster::start();
    let (first, second) = (cluster.connect().await, cluster.connect().await);
    let (slot, mine, others) = (cluster.key("slot"), cluster.key("mine"), cluster.key("others"));
    assert_eq!(first.commit(batch_of(&slot, &[(&mine, "1")])).await, Ok(()));
    let answer = second.commit(batch_of(&slot, &[(&others, "1")])).await;
    assert_eq!(answer, Err(CommitError::Conflict { key: slot.clone() }));
    assert_eq!(values(&second, &[&mine, &others]).await, [Some("1".into()), None]);
}

#[tokio::test(flavor = "multi_thread")]
async fn who_is_overtaken_at_one_of_many_slots_does_not_read_them_one_by_one() {
    let cluster = Cluster::with_faults();
    let (engine, mut takeovers) = (cluster.connect().await, Batch::new());
    let slots = Vec::from_iter((0..200).map(|log| cluster.key(&format!("slot {log:03}"))));
    slots.iter().for_each(|slot| takeovers.insert(slot.clone(), "takeover"));
    cluster.admin("/inject?method=KvPrewrite&kind=delay&ms=1000").await;
    let overtaking = async {
        while cluster.admin("/unmet").await.trim() != "0" {}
        engine.commit(batch_of(&slots[199], &[])).await
    };
    let (first, second) = tokio::join!(engine.commit(takeovers), overtaking);
    // On a machine that stands still it is the second one that loses.
    assert_eq!(first.and(second), Err(CommitError::Conflict { key: slots[199].clone() }));
    assert!(cluster.calls("KvGet").await + cluster.calls("KvBatchGet").await < 10);
}

#[tokio::test(flavor = "multi_thread")]
async fn writers_of_the_same_key_wait_for_each_other() {
    const WRITERS: usize = 8;
    let cluster = Cluster::start();
    let engine = Arc::new(cluster.connect().await);
    let key = cluster.key("hot");
    let mut writers = tokio::task::JoinSet::new();
    for writer in 0..WRITERS {
        let (engine, key) = (Arc::clone(&engine), key.clone());
        writers.spawn(async move {
            let mut batch = Batch::new();
            batch.put(key, writer.to_string());
            engine.commit(batch).await
        });
    }
    while let Some(answer) = writers.join_next().await {
        assert_eq!(answer.unwrap(), Ok(()));
    }
    assert!(values(&*engine, &[&key]).await[0].is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_follows_another_whose_secondary_keys_are_still_locked() {
    let two = TwoRegions::start().await;
    let engine = two.cluster.connect().await;
    // The commit of secondary keys goes on behind the answer, and here it never arrives.
    two.cluster.inject("KvCommit", "refuse", &two.record, BEYOND_RETRIES).await;
    assert_eq!(engine.commit(two.batch()).await, Ok(()));
    let next = two.cluster.key("b-slot");
    assert_eq!(engine.commit(batch_of(&next, &[(&two.record, "2")])).await, Ok(()));
    assert_eq!(values(&engine, &[&two.record]).await, [Some("2".into())]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_is_not_begun_anew_because_tikv_is_too_busy_to_clear_a_lock() {
    let two = TwoRegions::start().await;
    let engine = two.cluster.connect().await;
    two.cluster.inject("KvCommit", "refuse", &two.record, BEYOND_RETRIES).await;
    assert_eq!(engine.commit(two.batch()).await, Ok(()));
    two.cluster.inject("KvCheckTxnStatus", "busy", &two.slot, 1).await;
    assert_eq!(engine.commit(batch_of(&two.cluster.key("b-slot"), &[(&two.record, "2")])).await, Ok(()));
    assert_eq!(two.cluster.calls("KvBatchRollback").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn regions_that_split_and_move_under_a_batch_do_not_divide_it() {
    let two = TwoRegions::start().await;
    let engine = two.cluster.connect().await;
    for round in 0..20 {
        let slot = two.cluster.key(&format!("a-slot{round:02}"));
        let record = two.cluster.key(&format!("m-record{round:02}"));
        let trouble = async {
            two.cluster.split(&record).await;
            let region = two.cluster.region(&slot).await;
            two.cluster.admin(&format!("/transfer?region={region}")).await;
        };
        let (answer, ()) = tokio::join!(engine.commit(batch_of(&slot, &[(&record, "1")])), trouble);
        assert_eq!(answer, Ok(()), "round {round}");
        assert!(values(&engine, &[&slot, &record]).await.iter().all(Option::is_some), "round {round}");
    }
}

/// TiKV elects another leader after 10 to 20 s, and until then PD names the store that is gone.
#[tokio::test(flavor = "multi_thread")]
async fn who_connects_while_a_store_is_gone_finds_the_next_leader() {
    let cluster = Cluster::with_faults();
    let key = cluster.key("slot");
    let region = cluster.region(&key).await;
    cluster.admin(&format!("/stop?region={region}")).await;
    let engine = cluster.connect().await;
    let shared = engine.shared();
    let begun = shared.config.clock.now();
    let elected = async {
        // Another test may have been given the port, and then nothing tells the client at once that the store is gone.
        while shared.client.made_at() < begun && shared.config.clock.now() < begun + READ_TIME_MAX / 2 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        cluster.admin(&format!("/transfer?region={region}")).await;
    };
    // Each finds its own way; the last one, of `tikv-client`, by connecting anew.
    let (absent, snapshot) = ([cluster.key("absent")], engine.snapshot().await.unwrap());
    let (written, many, one, ()) = tokio::join!(
        engine.commit(batch_of(&key, &[])),
        engine.get_many(&absent),
        snapshot.get(&absent[0]),
        elected
    );
    assert_eq!((written, many, one), (Ok(()), Ok(vec![None]), Ok(None)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_that_was_not_used_since_its_store_was_removed_is_found() {
    let two = TwoRegions::start().await;
    let regions = [two.cluster.region(&two.slot).await, two.cluster.region(&two.record).await];
    let transfer = async |region: &str| two.cluster.admin(&format!("/transfer?region={region}")).await;
    // Round the three stores, to that of the other one.
    for _ in 0..2 {
        transfer(&regions[1]).await;
    }
    let engine = two.cluster.connect().await;
    let read_both = async || {
        for key in [&two.slot, &two.record] {
            assert_eq!(engine.snapshot().await.unwrap().get(key).await, Ok(None));
            assert_eq!(values(&engine, &[key]).await, [None]);
        }
    };
    read_both().await;
    two.cluster.admin(&format!("/remove?region={}", regions[0])).await;
    for region in &regions {
        transfer(region).await;
    }
    // The first one makes `tikv-client` forget where the store was, and not that it led the other one.
    read_both().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_store_is_found_out_by_a_read_that_nobody_waits_for() {
    let cluster = Cluster::with_faults();
    let keys = [cluster.key("a")];
    let engine = cluster.connect_with(Config { clock: Arc::new(PacedClock::Fast), ..cluster.config() }).await;
    cluster.inject("KvBatchGet", "hang", &keys[0], 1_000).await;
    assert!(engine.get_many(&keys).now_or_never().is_none());
    let noted = async {
        while engine.take_unreached().is_empty() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    // A backstop: a read tries for two seconds here.
    tokio::time::timeout(Duration::from_secs(120), noted).await.expect("it is tried for its whole time");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pd_that_is_not_there_is_named() {
    // A port that was free a moment ago, and that nobody else is given while it is held here.
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = taken.local_addr().unwrap().to_string();
    drop(taken);
    let refused = TikvEngine::connect(Config::new(vec![endpoint.clone()])).await.err().unwrap();
    assert!(matches!(refused, ConnectError::Unreachable { .. }), "{refused}");
    assert!(refused.to_string().contains(&endpoint), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn of_several_members_of_pd_one_is_enough() {
    let cluster = Cluster::start();
    let endpoints = vec!["127.0.0.1:1".to_owned(), cluster.pd().to_owned()];
    let engine = cluster.connect_with(Config { pd_endpoints: endpoints, ..cluster.config() }).await;
    assert_eq!(engine.commit(batch_of(&cluster.key("slot"), &[])).await, Ok(()));
}
