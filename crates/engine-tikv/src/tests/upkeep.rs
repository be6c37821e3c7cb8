//! What changes around an engine that runs for long.

use std::sync::Arc;

use base::ManualClock;
use engine::Engine;

use super::cluster::{Cluster, batch_of};
use super::tls::files;
use crate::Config;
use crate::limits::CLIENT_AGE_MAX;
use crate::pd::Pd;
use crate::upkeep::look;

#[tokio::test(flavor = "multi_thread")]
async fn a_new_member_of_pd_is_heard_of_though_nothing_has_failed() {
    let cluster = Cluster::with_faults();
    let (engine, new) = (cluster.connect().await, "http://127.0.0.1:1".to_owned());
    cluster.admin(&format!("/member?url={new}")).await;
    for is_news in [true, false] {
        let before = engine.shared().client.made_at();
        look(engine.shared()).await;
        assert!(engine.shared().config.pd_members.get().urls.contains(&new));
        assert_eq!(engine.shared().client.made_at() > before, is_news, "also by tikv-client");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renewed_certificate_is_taken_up_before_it_is_needed_and_one_that_is_half_written_is_not() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, tls) = (Cluster::with_tls(dir.path()), files(dir.path()));
    let engine = cluster.connect_with(Config { tls: Some(tls.clone()), ..cluster.config() }).await;
    let first = std::fs::read_to_string(&tls.cert_file).unwrap();
    let renewed = format!("{first}\n");
    for (certificate, is_taken_up) in
        [(&*first, false), (&first[..100], false), (&renewed, true), (&renewed, false)]
    {
        let before = engine.shared().client.made_at();
        std::fs::write(&tls.cert_file, certificate).unwrap();
        look(engine.shared()).await;
        assert_eq!(engine.shared().client.made_at() > before, is_taken_up, "{certificate}");
        engine.time().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn old_clients_are_replaced_and_leave_no_task_behind() {
    let (cluster, clock) = (Cluster::start(), ManualClock::default());
    let slot = cluster.key("slot");
    assert_eq!(cluster.connect().await.commit(batch_of(&slot, &[])).await, Ok(()));
    let engine = cluster.connect_with(Config { clock: Arc::new(clock.clone()), ..cluster.config() }).await;
    let tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
    let at_first = tasks();
    for round in 1..=50 {
        clock.advance(CLIENT_AGE_MAX);
        look(engine.shared()).await;
        assert_eq!(engine.shared().client.made_at(), CLIENT_AGE_MAX * round);
        assert_eq!(engine.snapshot().await.unwrap().get(&slot).await, Ok(Some("slot".into())));
    }
    assert!(tasks() < at_first + 50, "{} tasks, and {at_first} at first", tasks());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_stores_do_not_answer_replaces_none() {
    let (cluster, clock) = (Cluster::with_faults(), ManualClock::default());
    let engine = cluster.connect_with(Config { clock: Arc::new(clock.clone()), ..cluster.config() }).await;
    cluster.admin("/inject?method=KvGet&kind=refuse&count=1000").await;
    clock.advance(CLIENT_AGE_MAX);
    look(engine.shared()).await;
    assert!(engine.shared().client.made_at().is_zero());
}

/// As after PD's start, until that region has reported; and it may be another user's.
#[tokio::test(flavor = "multi_thread")]
async fn nobody_has_to_know_the_first_region_of_the_cluster_to_connect() {
    let cluster = Cluster::with_faults();
    cluster.admin("/inject?method=GetRegion&kind=noregion&count=1000000").await;
    cluster.connect().await.time().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn questions_that_fail_on_one_connection_have_the_leader_of_pd_looked_for_once() {
    let cluster = Cluster::with_faults();
    let (pd, key) = (Pd::new(&cluster.config()).unwrap(), cluster.key("k"));
    pd.locate(&key).await.unwrap();
    let (of_one_search, asked) = (cluster.calls("GetMembers").await, cluster.calls("GetRegion").await);
    cluster.admin("/inject?method=GetRegion&kind=stall").await;
    let fails_sooner = async {
        while cluster.calls("GetRegion").await == asked {}
        cluster.admin("/inject?method=GetRegion&kind=refuse").await;
        pd.locate(&key).await
    };
    tokio::try_join!(pd.locate(&key), fails_sooner).unwrap();
    assert_eq!(cluster.calls("GetMembers").await, 2 * of_one_search);
}
