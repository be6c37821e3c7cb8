//! One region does not answer, and the others do (ADR 0054).

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use engine::{Batch, BatchClass, CommitError, Direction, Engine, KeySpan, ReadError, Write, successor};
use futures_util::FutureExt;
use futures_util::future::join_all;

use super::cluster::{Cluster, batch_of, values};
use super::left_locks::leave_uncommitted;
use super::prepared::prepare_for_long;
use crate::limits::{LONG_READS_BYTES_MAX, LOOKING_COMMITS_MAX, PROBATION_ANSWERS, REQUEST_TIME_MAX};
use crate::transaction::{Mutations, OVERDUE};
use crate::unavailable::{Access, UNAVAILABLE};
use crate::{Config, TikvEngine};

/// A slot and a key in a region that stays well, a key in one that does not, and one behind that.
async fn regions(cluster: &Cluster) -> [Bytes; 4] {
    for border in ["m", "t"] {
        cluster.split(&cluster.key(border)).await;
    }
    ["a", "b", "n", "z"].map(|name| cluster.key(name))
}

async fn take_down(cluster: &Cluster, key: &Bytes, kind: &str) {
    for method in ["KvPrewrite", "KvCommit", "KvBatchRollback", "KvBatchGet"] {
        cluster.inject(method, kind, key, 1_000_000).await;
    }
}

fn impatient(slot: &Bytes, keys: &[&Bytes]) -> Batch {
    let records = Vec::from_iter(keys.iter().map(|key| (*key, "value")));
    Batch { is_impatient: true, ..batch_of(slot, &records) }
}

async fn is_refused(engine: &TikvEngine, batch: Batch) -> bool {
    matches!(engine.commit(batch).await, Err(CommitError::Unavailable(_)))
}

async fn until_only(engine: &TikvEngine, regions: usize) {
    engine.shared().transactions.unavailable().wait_for(|spans| spans.len() == regions).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_without_a_leader_and_one_that_hangs_are_found_and_left_out_until_they_answer() {
    let with = async |fault| {
        let cluster = Cluster::with_faults();
        let ([slot, well, down, behind], engine) = (regions(&cluster).await, cluster.connect().await);
        take_down(&cluster, &down, fault).await;
        assert!(is_refused(&engine, impatient(&slot, &[&well, &down, &behind])).await, "{fault}");
        until_only(&engine, 1).await;
        let known = ["l", "m", "s", "t"].map(|name| engine.unavailable().contains(&cluster.key(name)));
        assert_eq!(known, [false, true, true, false], "{fault}: its whole region");

        let prewrites = cluster.calls("KvPrewrite").await;
        assert!(is_refused(&engine, impatient(&slot, &[&cluster.key("s")])).await, "{fault}");
        assert_eq!(cluster.calls("KvPrewrite").await, prewrites, "{fault}: at once");
        assert_eq!(engine.commit(impatient(&slot, &[&well, &behind])).await, Ok(()), "{fault}");
        assert_eq!(cluster.calls("KvCheckTxnStatus").await, 0, "{fault}: no lock was left in the way");
        while engine.take_unreached().is_empty() {
            tokio::task::yield_now().await;
        }

        cluster.admin("/clear").await;
        until_only(&engine, 0).await;
        assert_eq!(values(&engine, &[&down]).await, [None], "{fault}");
        assert_eq!(engine.commit(impatient(&cluster.key("c"), &[&down])).await, Ok(()), "{fault}");
    };
    tokio::join!(with("notleader"), with("stall"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_impatient_read_finds_them_too_and_reads_all_others() {
    let with = async |fault| {
        let cluster = Cluster::with_faults();
        let ([slot, well, down, _], engine) = (regions(&cluster).await, cluster.connect().await);
        engine.commit(impatient(&slot, &[&well, &down])).await.unwrap();
        take_down(&cluster, &down, fault).await;
        let refused = engine.get_impatiently(&[well.clone(), down.clone()]).await;
        assert_eq!(refused, Err(ReadError::Unavailable(UNAVAILABLE.to_owned())), "{fault}");
        assert_eq!(engine.get_impatiently(&[down]).now_or_never(), Some(refused), "{fault}");
        assert_eq!(engine.get_impatiently(&[well]).await, Ok(vec![Some("value".into())]), "{fault}");
    };
    tokio::join!(with("notleader"), with("stall"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_region_of_a_store_that_is_gone_answers_again_at_its_next_leader() {
    let cluster = Cluster::in_memory();
    let ([slot, _, down, _], engine) = (regions(&cluster).await, cluster.connect().await);
    let region = cluster.region(&down).await;
    cluster.admin(&format!("/transfer?region={region}")).await;
    cluster.admin(&format!("/stop?region={region}")).await;
    assert!(is_refused(&engine, impatient(&slot, &[&down])).await);
    assert!(engine.unavailable().contains(&down));
    cluster.admin(&format!("/transfer?region={region}")).await;
    until_only(&engine, 0).await;
    assert_eq!(engine.commit(impatient(&slot, &[&down])).await, Ok(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn with_one_region_all_others_of_the_store_are_found_and_none_beside_it() {
    let cluster = Cluster::with_faults();
    let [slot, _, down, last] = regions(&cluster).await;
    let (end, foreign) = (cluster.key("zz"), cluster.key("zzz"));
    cluster.split(&end).await;
    let records = Some(KeySpan { start: slot.clone(), end: Some(end) });
    let engine = cluster.connect_with(Config { records, ..cluster.config() }).await;
    for key in [&down, &last, &foreign] {
        take_down(&cluster, key, "notleader").await;
    }
    assert!(is_refused(&engine, impatient(&slot, &[&down])).await);
    let spans = engine.shared().transactions.unavailable().wait_for(|spans| spans.contains(&last)).await;
    assert!(spans.contains(&down) && !spans.contains(&foreign));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_survey_takes_no_region_for_silent_because_pd_has_gone_away_behind_its_answer() {
    let cluster = Cluster::with_faults();
    let [slot, _, down, _] = regions(&cluster).await;
    let records = Some(KeySpan { start: slot, end: Some(cluster.key("zz")) });
    let engine = cluster.connect_with(Config { records, ..cluster.config() }).await;
    take_down(&cluster, &down, "notleader").await;
    cluster.admin("/inject?method=GetRegion&kind=refuse&count=1000000").await;
    let unavailable = engine.shared().transactions.unavailable();
    unavailable.suspect_more(Access::Read);
    assert_eq!(unavailable.wait_for(|spans| spans.contains(&down)).await.len(), 1);
}

/// Here the lower half keeps the id, and with it the fault.
#[tokio::test(flavor = "multi_thread")]
async fn keys_that_are_split_off_a_region_that_is_down_are_written_again() {
    let cluster = Cluster::in_memory();
    let ([slot, _, down, _], engine) = (regions(&cluster).await, cluster.connect().await);
    take_down(&cluster, &down, "notleader").await;
    assert!(is_refused(&engine, impatient(&slot, &[&down])).await);
    let upper = cluster.key("p");
    cluster.split(&upper).await;
    let spans = engine.shared().transactions.unavailable().wait_for(|spans| !spans.contains(&upper)).await;
    assert!(spans.contains(&down));
    assert_eq!(engine.commit(impatient(&slot, &[&upper])).await, Ok(()));
    cluster.admin("/clear").await;
    until_only(&engine, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn batches_that_reclaim_look_one_at_a_time_and_leave_the_turns_to_those_that_are_waited_for() {
    let cluster = Cluster::with_faults();
    let ([_, _, down, _], engine) = (regions(&cluster).await, cluster.connect().await);
    take_down(&cluster, &down, "stall").await;
    let deleting = |number| {
        let writes = vec![Write::Delete(cluster.key(&format!("n{number}")))];
        is_refused(&engine, Batch { writes, class: BatchClass::Reclaim, is_impatient: true, ..Batch::new() })
    };
    assert_eq!(join_all((0..LOOKING_COMMITS_MAX).map(deleting)).await, [true; LOOKING_COMMITS_MAX]);
    assert!(engine.unavailable().contains(&down));
    assert!(cluster.calls("KvBatchGet").await < LOOKING_COMMITS_MAX as u64);
}

/// The search would wait for that region, and all reads of the newest for the batch.
#[tokio::test(flavor = "multi_thread")]
async fn a_batch_that_needs_one_does_not_search_for_locks_that_it_has_met_elsewhere() {
    let cluster = Cluster::with_faults();
    let ([slot, well, down, behind], engine) = (regions(&cluster).await, cluster.connect().await);
    leave_uncommitted(&cluster, &well, &behind).await;
    take_down(&cluster, &down, "notleader").await;
    assert!(is_refused(&engine, impatient(&slot, &[&well, &down])).await);
    assert_eq!(cluster.calls("KvScanLock").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_that_try_for_long_find_them_and_then_wait_for_them_without_asking() {
    let cluster = Cluster::with_faults();
    let [slot, well, down, behind] = regions(&cluster).await;
    cluster.connect().await.commit(impatient(&slot, &[&well, &down])).await.unwrap();
    let records = Some(KeySpan { start: slot, end: Some(behind) });
    let engine = cluster.connect_with(Config { records, ..cluster.config() }).await;
    take_down(&cluster, &down, "notleader").await;
    let [well, down] = [well, down].map(|key| [key.clone(), key]);
    engine.get_many(&down).await.unwrap_err();
    engine.shared().transactions.unavailable().wait_for(|spans| spans.contains(&down[0])).await;

    let refused = Err(ReadError::Unavailable(UNAVAILABLE.to_owned()));
    let large = |keys| engine.get_in_turn(keys, LONG_READS_BYTES_MAX, Duration::MAX);
    let (small_one, large_one, probed) =
        tokio::join!(engine.get_many(&down), large(&down), engine.probe(&down));
    assert_eq!((&small_one, &large_one), (&refused, &refused));
    assert!(probed.is_err() && probed != refused.map(drop), "a probe says what TiKV has answered");
    let mut waiting = large(&down);
    assert_eq!((&mut waiting).now_or_never(), None);
    let values = Ok(vec![Some("value".into()); 2]);
    assert_eq!(large(&well).await, values);
    cluster.admin("/clear").await;
    // Its time does not count as long as it is not polled.
    until_only(&engine, 0).await;
    assert_eq!(waiting.await, values);
}

/// Those of heartbeats and takeovers: nothing can take their place.
#[tokio::test(flavor = "multi_thread")]
async fn a_batch_that_is_not_impatient_is_tried_at_a_region_that_is_unavailable() {
    let cluster = Cluster::with_faults();
    let ([slot, _, down, _], engine) = (regions(&cluster).await, cluster.connect().await);
    cluster.inject("KvBatchGet", "notleader", &down, 1_000_000).await;
    cluster.inject("KvPrewrite", "notleader", &down, 1_000_000).await;
    assert!(is_refused(&engine, impatient(&slot, &[&down])).await);
    let prewrites = cluster.calls("KvPrewrite").await;
    let (committed, ()) = tokio::join!(engine.commit(batch_of(&slot, &[(&down, "value")])), async {
        while cluster.calls("KvPrewrite").await == prewrites {}
        cluster.admin("/clear").await;
    });
    assert_eq!(committed, Ok(()));
}

/// Else no batch would get through an overloaded cluster.
#[tokio::test(flavor = "multi_thread")]
async fn a_commit_that_takes_long_goes_on_where_its_regions_answer() {
    let cluster = Cluster::with_faults();
    let [slot, well, other, _] = regions(&cluster).await;
    let engine = cluster.connect().await;
    cluster.inject("KvPrewrite", "busy", &other, 1_000_000).await;
    let (committed, ()) = tokio::join!(engine.commit(impatient(&slot, &[&well, &other])), async {
        // Until it has asked both regions twice.
        while cluster.calls("KvBatchGet").await < 2 * 2 {}
        assert!(engine.unavailable().is_empty());
        cluster.admin("/clear").await;
    });
    assert_eq!((committed, engine.unavailable().len()), (Ok(()), 0));
}

/// A store that has too many reads may well take writes.
#[tokio::test(flavor = "multi_thread")]
async fn that_a_region_is_busy_or_full_is_an_answer() {
    let cluster = Cluster::with_faults();
    let (key, engine) = (cluster.key("key"), cluster.connect().await);
    let shared = engine.shared();
    for (fault, answers) in [("busy", true), ("diskfull", true), ("notleader", false)] {
        cluster.admin("/clear").await;
        cluster.inject("KvBatchRollback", fault, &key, 1_000_000).await;
        let start = shared.timestamp().await.unwrap();
        let probed = shared.transactions.probe_writing(shared.client.now(), &key, start).await;
        assert_eq!(probed.is_ok(), answers, "{fault}: {probed:?}");
        cluster.inject("KvBatchGet", fault, &key, 1_000_000).await;
        let probed = shared.transactions.probe(shared.client.now(), &key).await;
        assert_eq!(probed.is_ok(), answers, "{fault}: {probed:?}");
    }
}

/// A real store would answer a second request as soon as it is done with the first.
#[tokio::test(flavor = "multi_thread")]
async fn a_probe_that_writes_has_one_request_and_ends_no_stream_when_that_is_late() {
    let cluster = Cluster::with_faults();
    let (key, engine) = (cluster.key("key"), cluster.connect().await);
    let shared = engine.shared();
    cluster.inject("KvBatchRollback", "hang", &key, 1).await;
    let start = shared.timestamp().await.unwrap();
    shared.transactions.probe_writing(shared.client.now(), &key, start).await.unwrap_err();
    assert_eq!(cluster.calls("BatchCommandsStream").await, 0);
}

async fn make_sick(cluster: &Cluster, key: &Bytes) {
    for method in ["KvPrewrite", "KvCommit", "KvBatchRollback"] {
        cluster.inject(method, "stall", key, 1_000_000).await;
    }
}

/// As with a disk that has stalled.
#[tokio::test(flavor = "multi_thread")]
async fn regions_that_answer_reads_and_take_no_writes_are_left_out_of_batches_and_still_read() {
    let cluster = Cluster::with_faults();
    let [slot, well, sick, last] = regions(&cluster).await;
    let records = Some(KeySpan { start: slot.clone(), end: Some(cluster.key("zz")) });
    let engine = cluster.connect_with(Config { records, ..cluster.config() }).await;
    engine.commit(batch_of(&sick, &[])).await.unwrap();
    for key in [&sick, &last] {
        make_sick(&cluster, key).await;
    }
    assert!(is_refused(&engine, impatient(&slot, &[&well, &cluster.key("o")])).await);
    assert!(engine.unavailable().contains(&sick));
    engine.shared().transactions.unavailable().wait_for(|spans| spans.contains(&last)).await;
    assert_eq!(engine.get_many(&[sick.clone(), last]).await, Ok(vec![Some("slot".into()), None]));
    assert_eq!(engine.commit(impatient(&slot, &[&well])).await, Ok(()));

    cluster.admin("/clear").await;
    until_only(&engine, 0).await;
    let (snapshot, probed) =
        (engine.snapshot().await.unwrap(), KeySpan { start: cluster.key("o"), end: Some(cluster.key("zz")) });
    assert_eq!(snapshot.first(probed, Direction::Forward, false).await, Ok(None), "no probe is seen");
    assert_eq!(engine.commit(impatient(&cluster.key("c"), &[&cluster.key("o")])).await, Ok(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn who_only_reads_writes_no_probe() {
    let cluster = Cluster::with_faults();
    let [slot, well, down, behind] = regions(&cluster).await;
    let records = Some(KeySpan { start: slot, end: Some(cluster.key("zz")) });
    let engine = cluster.connect_with(Config { records, ..cluster.config() }).await;
    for key in [&down, &behind] {
        take_down(&cluster, key, "notleader").await;
    }
    engine.get_impatiently(&[well, down]).await.unwrap_err();
    engine.shared().transactions.unavailable().wait_for(|spans| spans.contains(&behind)).await;
    assert_eq!(cluster.calls("KvBatchRollback").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_that_is_silent_again_has_to_answer_often_or_get_another_leader() {
    let with = async |has_new_leader| {
        let cluster = Cluster::in_memory();
        let ([slot, _, sick, _], engine) = (regions(&cluster).await, cluster.connect().await);
        let probes_until_back = async |has_new_leader| {
            make_sick(&cluster, &sick).await;
            assert!(is_refused(&engine, impatient(&slot, &[&sick])).await);
            if has_new_leader {
                cluster.admin(&format!("/transfer?region={}", cluster.region(&sick).await)).await;
            }
            cluster.admin("/clear").await;
            until_only(&engine, 0).await;
            cluster.calls("KvBatchGet").await >= PROBATION_ANSWERS as u64 - 1
        };
        assert_eq!(
            [probes_until_back(false).await, probes_until_back(has_new_leader).await],
            [false, !has_new_leader]
        );
    };
    tokio::join!(with(false), with(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn so_has_the_only_region_of_a_batch_while_others_are_committed() {
    let cluster = Cluster::with_faults();
    let ([_, _, sick, _], engine) = (regions(&cluster).await, cluster.connect().await);
    let (mut slots, mut probes) = ((0..).map(|number| cluster.key(&format!("a{number}"))), Vec::new());
    for _ in 0..2 {
        make_sick(&cluster, &sick).await;
        let mut refusal = pin!(is_refused(&engine, impatient(&sick, &[])));
        loop {
            let other = engine.commit(batch_of(&slots.next().unwrap(), &[]));
            tokio::select! {
                is_refused = &mut refusal => break assert!(is_refused),
                committed = other => committed.unwrap(),
            }
        }
        cluster.admin("/clear").await;
        until_only(&engine, 0).await;
        probes.push(cluster.calls("KvBatchGet").await >= PROBATION_ANSWERS as u64 - 1);
    }
    assert_eq!(probes, [false, true]);
}

/// Its revisions are not shown until it is refused.
#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_waits_for_no_region_that_is_found_meanwhile() {
    let cluster = Cluster::with_faults();
    let ([slot, _, first, second], engine) = (regions(&cluster).await, cluster.connect().await);
    take_down(&cluster, &first, "notleader").await;
    assert!(is_refused(&engine, impatient(&slot, &[&first])).await);
    take_down(&cluster, &second, "stall").await;
    let mutations = Mutations::of(&impatient(&slot, &[&first, &second])).unwrap();
    let txn = engine.shared().begin(mutations, &slot).await.unwrap();
    let keys = [second];
    let (rolled_back, _) = tokio::join!(txn.roll_back(), engine.get_impatiently(&keys));
    rolled_back.unwrap();
}

/// As a commit that several partitions share, with the log of one of them there.
#[tokio::test(flavor = "multi_thread")]
async fn a_batch_that_has_met_a_conflict_does_not_wait_to_read_its_slot_in_such_a_region() {
    let cluster = Cluster::with_faults();
    let ([slot, well, down, _], engine) = (regions(&cluster).await, cluster.connect().await);
    prepare_for_long(&engine, &slot).await;
    engine.commit(batch_of(&cluster.key("c"), &[(&well, "newer")])).await.unwrap();
    take_down(&cluster, &down, "stall").await;
    let mut batch = impatient(&slot, &[&well]);
    batch.insert(down, "another slot");
    assert_eq!(engine.commit(batch).await, Err(CommitError::Unavailable(UNAVAILABLE.to_owned())));
}

/// As that of leases, behind which a heartbeat has to be in time.
#[tokio::test(flavor = "multi_thread")]
async fn a_batch_whose_time_is_over_frees_its_slot_without_waiting_for_other_regions() {
    let cluster = Cluster::with_faults();
    let [slot, _, sick, _] = regions(&cluster).await;
    let engine = cluster.connect().await;
    make_sick(&cluster, &sick).await;
    let hasty = Batch { time_max: Some(REQUEST_TIME_MAX / 2), ..batch_of(&slot, &[(&sick, "value")]) };
    assert_eq!(engine.commit(hasty).await, Err(CommitError::Unavailable(OVERDUE.to_owned())));
    assert!(engine.take_unreached().contains(&successor(&sick)), "others may get there");
    assert_eq!(engine.commit(batch_of(&slot, &[])).await, Ok(()));
    assert_eq!(cluster.calls("KvCheckTxnStatus").await, 0, "no lock was left in the way");
}

/// Else each try could go to one that hangs, and leads nothing any more.
#[tokio::test(flavor = "multi_thread")]
async fn behind_a_batch_whose_time_is_over_pd_is_asked_who_leads() {
    let cluster = Cluster::with_faults();
    let ([slot, _, key, _], engine) = (regions(&cluster).await, cluster.connect().await);
    let asks_of = async |slot, key| {
        cluster.admin("/clear").await;
        engine.commit(batch_of(&cluster.key(slot), &[(&cluster.key(key), "value")])).await.unwrap();
        cluster.calls("GetRegion").await
    };
    asks_of("c", "o").await;
    let mutations = Mutations::of(&batch_of(&slot, &[(&key, "value")])).unwrap();
    let mut txn = engine.shared().begin(mutations, &slot).await.unwrap();
    // Else a thread that is held up finds the answers at its first look, and is not late.
    cluster.inject("KvPrewrite", "stall", &key, 1).await;
    txn.commit(std::future::ready(())).await.unwrap_err();
    assert!(asks_of("e", "q").await > 0);
}
