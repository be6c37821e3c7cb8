//! A TiKV that some servers do not reach, that sheds load, or that is full.

use super::*;
use crate::members::STEADY;

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_alone_does_not_reach_a_store_of_tikv_gives_way() {
    let cluster = Cluster::with_faults();
    let region = cluster.region_of_keys();
    let [mut leader] = members_with(&cluster.second_entrance(), ["a"], &[PATIENT]).await;
    let other = Member::start_with(&cluster, "b", &[PATIENT]);
    other.ready().await;
    let channel = other.connect().await;
    put(&channel, "before", "1").await.unwrap();
    cluster.admin(&format!("/cut?region={region}"));
    while put(&channel, "after", "1").await.is_err() {
        pause().await;
    }
    assert!(other.leads().await);
    assert_eq!(get(&channel, "before").await.as_deref(), Some("1"));
    leader.program.log_line("does not reach a part of TiKV which the server b does");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_does_not_reach_a_store_which_the_leader_does_is_not_ready_until_it_does() {
    let cluster = Cluster::with_faults();
    let region = cluster.region_of_keys();
    let [leader] = members_with(&cluster, ["a"], &[PATIENT]).await;
    put(&leader.connect().await, "key", "1").await.unwrap();
    // It comes later, and so has to read the value in TiKV.
    let mut other = Member::start_with(&cluster.second_entrance(), "b", &[PATIENT]);
    other.ready().await;
    cluster.admin(&format!("/cut?region={region}"));
    let channel = other.connect().await;
    let read = RangeRequest { key: "key".into(), ..RangeRequest::default() };
    let says_so =
        |(code, why): (_, String)| code == 503 && why.contains("a part of TiKV which the server a does");
    while !says_so(http(&other.address, "/readyz")) {
        KvClient::new(channel.clone()).range(read.clone()).await.unwrap_err();
    }
    other.program.log_line("Until then it is not ready");
    assert_eq!([&leader, &other].map(|member| member.metric("orlop_engine_unreached")), [Some(0), Some(1)]);
    assert_eq!(http(&other.address, "/livez").0, 200);
    // From now on the leader answers no probe in time. Two reads in vain take longer than a comparison.
    cluster.admin(&format!("/stop?region={region}"));
    for _ in 0..2 {
        KvClient::new(channel.clone()).range(read.clone()).await.unwrap_err();
    }
    assert!(says_so(http(&other.address, "/readyz")), "nothing has become better here");
    cluster.admin(&format!("/transfer?region={region}"));
    other.program.log_line("reaches that part of TiKV again");
    other.ready().await;
    assert_eq!(other.metric("orlop_engine_unreached"), Some(0));
    assert_eq!(get(&channel, "key").await.as_deref(), Some("1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_misses_a_store_owns_nothing_and_lets_another_lead_first() {
    const FLAGS: [&str; 2] = ["--initial-partition-splits=b,c", PATIENT];
    const OWNED: &str = "orlop_partitions_owned";
    let cluster = Cluster::with_faults();
    let region = cluster.region_of_values();
    let [leader, healthy] = members_with(&cluster, ["a", "c"], &FLAGS).await;
    put(&leader.connect().await, "key", "1").await.unwrap();
    let cut_off = Member::start_with(&cluster.second_entrance(), "b", &FLAGS);
    cut_off.ready().await;
    cut_off.until(OWNED, |owned| owned == 1).await;
    cluster.admin(&format!("/cut?region={region}"));
    try_get(&cut_off.connect().await, "key").await.unwrap_err();
    cut_off.until(OWNED, |owned| owned == 0).await;
    healthy.until(OWNED, |owned| owned == 2).await;
    leader.program.signal(Signal::TERM);
    while !healthy.leads().await {
        assert!(!cut_off.leads().await, "it comes first by its name alone");
        pause().await;
    }
    cluster.admin(&format!("/transfer?region={region}"));
    cut_off.until(OWNED, |owned| owned > 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_stays_while_nobody_reaches_a_store_of_tikv() {
    let cluster = Cluster::with_faults();
    let region = cluster.region_of_keys();
    let [mut leader, other] = members_with(&cluster, ["a", "b"], &[PATIENT]).await;
    let (channel, term) = (other.connect().await, leader.status().await.raft_term);
    cluster.admin(&format!("/stop?region={region}"));
    put(&channel, "key", "1").await.unwrap_err();
    leader.program.log_line("no other server reaches that part of TiKV either");
    cluster.admin(&format!("/transfer?region={region}"));
    while put(&channel, "key", "2").await.is_err() {
        pause().await;
    }
    assert_eq!(leader.status().await.raft_term, term);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_that_is_down_holds_up_no_other_key_though_it_is_written_to_and_the_leader_changes() {
    const UNAVAILABLE: &str = "orlop_engine_unavailable_regions";
    let cluster = Cluster::with_faults();
    let region = cluster.region_of_values_with(b'd');
    let [leader, other] = members_with(&cluster, ["a", "b"], &["--partition-owners=leader", PATIENT]).await;
    let channel = other.connect().await;
    let mut watch = watch_range(&channel, "a", "z", put(&channel, "key", "0").await.unwrap() + 1).await;
    cluster.take_down(&region);
    let is_down = std::cell::Cell::new(true);
    let insisting = async {
        while put(&channel, "down", "through").await.is_err() {}
        assert!(!is_down.get());
    };
    tokio::join!(insisting, async {
        for (server, value) in [(&leader, "1"), (&other, "2")] {
            server.until(UNAVAILABLE, |regions| regions == 1).await;
            put(&channel, "key", value).await.unwrap();
            assert_eq!(get(&channel, "key").await.as_deref(), Some(value));
            assert_eq!(events_until(&mut watch, |seen| seen == value).await.len(), 1);
            leader.program.signal(Signal::TERM);
        }
        is_down.set(false);
        cluster.admin("/clear");
    });
    assert_eq!(events_until(&mut watch, |seen| seen == "through").await.len(), 1);
    assert_eq!(other.metric(UNAVAILABLE), Some(0));
}

/// Its batches are not stuck, so that the leader sees nothing wrong with it.
#[tokio::test(flavor = "multi_thread")]
async fn an_owner_that_alone_cannot_write_to_a_region_gives_its_partition_back() {
    const FLAGS: [&str; 2] = ["--initial-partition-splits=m", PATIENT];
    let cluster = Cluster::with_faults();
    let region = cluster.region_of_values();
    let [leader] = members_with(&cluster, ["a"], &FLAGS).await;
    let mut cut_off = Member::start_with(&cluster.second_entrance(), "b", &FLAGS);
    cut_off.ready().await;
    cut_off.until("orlop_partitions_owned", |owned| owned == 1).await;
    cluster.admin(&format!("/cut?region={region}"));
    let channel = leader.connect().await;
    for key in ["a", "z"] {
        while put(&channel, key, "1").await.is_err() {
            pause().await;
        }
    }
    cut_off.program.log_line("a region of TiKV does not answer");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tikv_that_sheds_all_load_takes_heartbeats_and_what_they_wait_for() {
    let cluster = Cluster::with_faults();
    let [leader] = members_with(&cluster, ["a"], &[PATIENT]).await;
    let channel = leader.connect().await;
    put(&channel, "key", "1").await.unwrap();
    for method in ["KvPrewrite", "KvCommit"] {
        cluster.admin(&format!("/inject?method={method}&kind=flowcontrol&count=1000000"));
    }
    let lease = LeaseGrantRequest { ttl: 600, id: 0 };
    LeaseClient::new(channel.clone()).lease_grant(lease).await.unwrap();
    // Beyond the leader's lease: only a heartbeat lets it answer again.
    cluster.admin("/advance?ms=30000");
    while try_get(&channel, "key").await.is_err() {
        pause().await;
    }
    put(&channel, "key", "2").await.unwrap_err();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_on_a_full_tikv_is_still_read() {
    let cluster = Cluster::with_faults();
    let [mut leader, other] = members_with(&cluster, ["a", "b"], &[PATIENT]).await;
    let channel = other.connect().await;
    put(&channel, "key", "1").await.unwrap();
    cluster.admin("/inject?method=KvPrewrite&kind=diskfull&count=1000000");
    leader.program.log_line("TiKV is full");
    // Beyond the lease.
    cluster.admin("/advance?ms=30000");
    for channel in [&leader.connect().await, &channel] {
        assert_eq!(get(channel, "key").await.as_deref(), Some("1"));
    }
    cluster.admin("/clear");
    while put(&channel, "key", "2").await.is_err() {
        pause().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_comes_back_though_the_members_of_pd_that_it_was_started_with_are_gone() {
    let cluster = Cluster::with_faults();
    let retired = proxy::Proxy::start(cluster.endpoints().replace("--pd-endpoints=", "")).await;
    let [mut sleeper, other] = members(&cluster.reached_at(retired.address.clone()), ["a", "b"]).await;
    retired.close();
    sleeper.program.signal(Signal::STOP);
    while !other.leads().await {
        pause().await;
    }
    sleeper.program.signal(Signal::CONT);
    sleeper.program.log_line("comes back");
    sleeper.program.log_line("store loaded");
    sleeper.ready().await;
}

/// Their changes are in the log of its heartbeats.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_outlives_a_region_of_the_leases_that_takes_no_writes() {
    let cluster = Cluster::with_faults();
    let region = cluster.region_of_leases();
    let [mut leader, other] = members_with(&cluster, ["a", "b"], &[STEADY]).await;
    let (channel, term) = (other.connect().await, leader.status().await.raft_term);
    let grant =
        async |id| LeaseClient::new(channel.clone()).lease_grant(LeaseGrantRequest { ttl: 600, id }).await;
    cluster.stall_writes(&region);
    // Each try lasts for most of a lease.
    grant(1).await.unwrap_err();
    put(&channel, "key", "1").await.unwrap();
    assert_eq!(get(&channel, "key").await.as_deref(), Some("1"));
    leader.program.log_line("has not answered in time");
    cluster.admin("/clear");
    while grant(0).await.is_err() {}
    assert_eq!(other.status().await.raft_term, term);
}

/// Nobody could take its place: that is a write there too.
#[tokio::test(flavor = "multi_thread")]
async fn and_one_of_the_records_about_the_store_when_it_compacts() {
    let cluster = Cluster::with_faults();
    let region = cluster.region_of_meta();
    let [leader] = members_with(&cluster, ["a"], &[STEADY]).await;
    let (channel, term) = (leader.connect().await, leader.status().await.raft_term);
    let revision = put(&channel, "key", "1").await.unwrap();
    let compact = async || {
        KvClient::new(channel.clone()).compact(CompactionRequest { revision, physical: false }).await
    };
    cluster.stall_writes(&region);
    compact().await.unwrap_err();
    assert_eq!(get(&channel, "key").await.as_deref(), Some("1"));
    // Its client has timed out before the last try. This waits until it is given up.
    LeaseClient::new(channel.clone()).lease_grant(LeaseGrantRequest { ttl: 600, id: 0 }).await.unwrap();
    cluster.admin("/clear");
    while compact().await.is_err_and(|error| !error.message().contains("compacted")) {
        pause().await;
    }
    assert_eq!(leader.status().await.raft_term, term);
}

#[tokio::test(flavor = "multi_thread")]
async fn or_trims_its_log() {
    let cluster = Cluster::with_faults();
    let region = cluster.region_of_meta();
    let [mut leader] = members_with(&cluster, ["a"], &[STEADY]).await;
    let mut leases = LeaseClient::new(leader.connect().await);
    cluster.stall_writes(&region);
    // A slot for each, which are enough for a trim. One of them waits for that, which must take less than a request may.
    for _ in 0..1300 {
        leases.lease_grant(LeaseGrantRequest { ttl: 600, id: 0 }).await.unwrap();
    }
    leader.program.log_line("is not trimmed yet");
}
