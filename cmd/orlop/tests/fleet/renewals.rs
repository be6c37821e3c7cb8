//! Leases that are kept alive through a server that does not lead.

use clients::Renewals;
use proto::etcdserverpb::LeaseKeepAliveResponse;

use super::*;

const RENEWED: &str = "etcd_debugging_lease_renewed_total";
const FORWARDED: &str = "orlop_forwarded_calls_total{outcome=\"answered\"}";

async fn grant(channel: &Channel, id: i64) {
    LeaseClient::new(channel.clone()).lease_grant(LeaseGrantRequest { ttl: 600, id }).await.unwrap();
}

/// As etcd's `KeepAliveOnce`, which gives up at any of etcd's own errors, and tries again at other ones that are `Unavailable`.
async fn renew_once(channel: &Channel) -> LeaseKeepAliveResponse {
    loop {
        match Renewals::open(channel).await.renew(7).await {
            Ok(renewed) => return renewed,
            Err(refused) => {
                let is_ours = refused.message() == "this server reaches no leader: ask another one"
                    || refused.message().starts_with("the leader has not confirmed the renewal (");
                assert!(refused.code() == Code::Unavailable && is_ours, "{refused}");
            }
        }
        pause().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_of_keep_alives_outlives_its_leaders() {
    let cluster = Cluster::start();
    let [first, second, last] = members_with(&cluster, ["a", "b", "c"], &[members::STEADY]).await;
    let channel = last.connect().await;
    grant(&channel, 7).await;
    let mut renewals = Renewals::open(&channel).await;
    for (leader, signal) in [(first, Signal::KILL), (second, Signal::TERM)] {
        assert_eq!(renewals.renew(7).await.unwrap().ttl, 600);
        leader.program.signal(signal);
        leader.program.end();
        while put(&channel, "k", "1").await.is_err() {
            pause().await;
        }
    }
    let renewed = renewals.renew(7).await.unwrap();
    assert_eq!((renewed.ttl, renewed.header.unwrap().member_id), (600, last.status().await.leader));
}

/// The one in between would bear with the silence of the first leader for half a minute and more.
#[tokio::test(flavor = "multi_thread")]
async fn a_renewal_that_waits_at_a_leader_goes_to_the_next_one_as_soon_as_that_leads() {
    let cluster = Cluster::start();
    let [first, next] = members_with(&cluster, ["a", "b"], &[members::STEADY]).await;
    let between = Member::start_with(&cluster, "c", &["--leader-lease=60s"]);
    between.ready().await;
    let channel = between.connect().await;
    grant(&channel, 7).await;
    first.program.signal(Signal::STOP);
    let renewed = renew_once(&channel).await;
    assert_eq!((renewed.ttl, renewed.header.unwrap().member_id), (600, next.status().await.leader));
    assert_eq!(between.metric("orlop_forwarded_calls_total{outcome=\"undetermined\"}"), Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_that_take_no_answers_to_their_keep_alives_hold_up_nobody_else() {
    let cluster = Cluster::start();
    let [_leader, other] = members_with(&cluster, ["a", "b"], &[PATIENT]).await;
    let channel = other.connect().await;
    grant(&channel, 7).await;
    let narrow =
        Channel::from_shared(format!("http://{}", other.address)).unwrap().initial_stream_window_size(64);
    let mut deaf = LeaseClient::new(narrow.connect().await.unwrap());
    let mut untaken = Vec::new();
    for _ in 0..20 {
        untaken.push(
            deaf.lease_keep_alive(tokio_stream::iter([LeaseKeepAliveRequest { id: 7 }; 2000])).await.unwrap(),
        );
    }
    other.until(FORWARDED, |calls| calls > 20).await;
    assert_eq!(Renewals::open(&channel).await.renew(7).await.unwrap().ttl, 600);
    assert_eq!(other.metric("orlop_forwarded_calls_total{outcome=\"undetermined\"}"), Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renewal_whose_answer_is_lost_between_servers_is_not_given_up() {
    let cluster = Cluster::start();
    let (leader, network) = start_behind_proxy_with(&cluster, "a", &[PATIENT]).await;
    let other = Member::start_with(&cluster, "b", &[PATIENT]);
    other.ready().await;
    let channel = other.connect().await;
    grant(&channel, 7).await;
    // The calls that go together have their stream from then on, without which none would arrive.
    renew_once(&channel).await;
    network.lose_answers();
    let breaks = async {
        leader.until(RENEWED, |renewed| renewed > 1).await;
        network.heal(1);
    };
    let (renewed, ()) = tokio::join!(renew_once(&channel), breaks);
    assert_eq!(renewed.ttl, 600);
}

#[tokio::test(flavor = "multi_thread")]
async fn keep_alives_that_wait_go_to_the_leader_together_and_are_answered_in_their_order() {
    let cluster = Cluster::start();
    let [leader, other] = members_with(&cluster, ["a", "b"], &[PATIENT]).await;
    grant(&leader.connect().await, 7).await;
    let asked = tokio_stream::iter((0..5000).map(|id| LeaseKeepAliveRequest { id }));
    let answers = LeaseClient::new(other.connect().await).lease_keep_alive(asked).await.unwrap().into_inner();
    let ttls: Vec<_> = answers.map(Result::unwrap).map(|answer| (answer.id, answer.ttl)).collect().await;
    assert_eq!(ttls, Vec::from_iter((0..5000).map(|id| (id, if id == 7 { 600 } else { 0 }))));
    let calls = other.metric(FORWARDED).unwrap();
    assert!((5000 / 256..500).contains(&calls), "{calls}");
}

#[tokio::test(flavor = "multi_thread")]
async fn who_is_refused_by_the_leader_is_told_why_and_not_that_there_is_none() {
    let cluster = Cluster::with_faults();
    let region = cluster.region_of_values();
    let [leader, other] = members_with(&cluster, ["a", "b"], &[PATIENT]).await;
    let channel = leader.connect().await;
    grant(&channel, 7).await;
    let attached = PutRequest { key: "k".into(), lease: 7, ..PutRequest::default() };
    KvClient::new(channel.clone()).put(attached).await.unwrap();
    cluster.take_down(&region);
    LeaseClient::new(channel).lease_revoke(LeaseRevokeRequest { id: 7 }).await.unwrap_err();
    let refused = Renewals::open(&other.connect().await).await.renew(7).await.unwrap_err();
    assert_eq!(
        (refused.code(), refused.message()),
        (
            Code::Unavailable,
            "the leader has not confirmed the renewal (etcdserver: request timed out): ask again"
        )
    );
}
