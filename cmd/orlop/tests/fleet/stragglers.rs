//! One server is far slower than the others (ADR 0048).

use std::time::Duration;

use base::{Clock, SystemClock};
use proto::operator::ListRequest;
use proto::operator::partitions_client::PartitionsClient;
use rustix::process::{Pid, Signal, kill_process};
use tokio::task::JoinSet;

use crate::clients::{get, pause, put};
use crate::cluster::Cluster;
use crate::members::{Member, STEADY, members_with};

/// Three partitions.
const FLAGS: [&str; 2] = ["--initial-partition-splits=b,c", STEADY];
const OWNED: &str = "orlop_partitions_owned";

/// The server stands still most of the time, and never for long enough to be taken for dead.
async fn while_it_straggles(member: &Member, work: impl Future<Output = ()>) {
    let (pid, mut throttle) =
        (Pid::from_raw(member.program.pid().cast_signed()).unwrap(), JoinSet::<()>::new());
    // In a task of its own: `work` blocks while it asks for metrics.
    throttle.spawn(async move {
        loop {
            for (signal, millis) in [(Signal::STOP, 600), (Signal::CONT, 100)] {
                kill_process(pid, signal).unwrap();
                SystemClock.sleep(Duration::from_millis(millis)).await;
            }
        }
    });
    work.await;
    throttle.shutdown().await;
    member.program.signal(Signal::CONT);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_straggles_owns_nothing_until_it_is_quick_again() {
    let cluster = Cluster::start();
    let [leader, slow, other] = members_with(&cluster, ["a", "b", "c"], &FLAGS).await;
    slow.until(OWNED, |owned| owned == 1).await;
    while_it_straggles(&slow, other.until(OWNED, |owned| owned == 2)).await;
    slow.until("orlop_straggler", |is| is == 1).await;
    assert_eq!([&leader, &slow].map(|member| member.metric(OWNED)), [Some(1), Some(0)]);
    let channel = slow.connect().await;
    put(&channel, "key", "1").await.unwrap();
    assert_eq!(get(&channel, "key").await.unwrap(), "1");
    slow.until(OWNED, |owned| owned == 1).await;
    slow.until("orlop_straggler", |is| is == 0).await;
}

/// Nobody could take it over.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_straggles_keeps_a_partition_whose_log_is_down() {
    const KEYS: [&str; 4] = ["a", "b", "c", "d"];
    let cluster = Cluster::with_faults();
    let flags = ["--initial-partition-splits=b,c,d", STEADY];
    let [leader, slow] = members_with(&cluster, ["a", "b"], &flags).await;
    slow.until(OWNED, |owned| owned == 2).await;
    let channel = leader.connect().await;
    let owners = async || {
        let listed = PartitionsClient::new(channel.clone()).list(ListRequest {}).await.unwrap().into_inner();
        Vec::from_iter(listed.partitions.into_iter().map(|partition| partition.owner))
    };
    let owned_by = async |name| owners().await.iter().filter(|owner| *owner == name).count();
    while owned_by("b").await < 2 {
        pause().await;
    }
    // One region for a log of each: the leader finds it down when it writes its own.
    let before = owners().await;
    let first = before.windows(2).position(|pair| pair[0] != pair[1]).unwrap();
    let (leaders, kept) = if before[first] == "a" { (first, first + 1) } else { (first + 1, first) };
    let region_from = |place: usize| cluster.region_from_log(u8::try_from(place + 1).unwrap());
    let [_, _, region] = [first, first + 2, first].map(region_from);
    put(&channel, KEYS[leaders], "1").await.unwrap();
    cluster.take_down(&region);
    put(&channel, KEYS[leaders], "2").await.unwrap_err();
    leader.until("orlop_engine_unavailable_regions", |regions| regions == 1).await;
    let other_is_back = async {
        while owned_by("a").await < 3 {
            pause().await;
        }
    };
    while_it_straggles(&slow, other_is_back).await;
    assert_eq!((owners().await[kept].as_str(), slow.metric(OWNED)), ("b", Some(1)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_straggles_gives_way_and_comes_back_as_a_straggler() {
    let cluster = Cluster::start();
    let [mut slow, next] = members_with(&cluster, ["a", "b"], &FLAGS).await;
    put(&slow.connect().await, "key", "1").await.unwrap();
    while_it_straggles(&slow, next.until("etcd_server_is_leader", |leads| leads == 1)).await;
    slow.program.log_line("this server straggles");
    slow.program.log_line("store loaded");
    slow.ready().await;
    slow.until("orlop_straggler", |is| is == 1).await;
    assert_eq!(get(&slow.connect().await, "key").await.unwrap(), "1");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_straggles_and_has_to_stay_gives_its_partitions_away_unless_it_is_only_named() {
    let keeps = async |who, partitions| {
        let (cluster, flag) = (Cluster::start(), format!("--set-aside-stragglers={who}"));
        let [slow, other] = members_with(&cluster, ["a", "b"], &[FLAGS[0], FLAGS[1], &flag]).await;
        let beyond_giving_way = async {
            slow.until("orlop_straggler", |is| is == 1).await;
            // With `all` it would give way 20 s from here.
            SystemClock.sleep(Duration::from_secs(25)).await;
            other.until(OWNED, |owned| owned >= 3 - partitions).await;
        };
        while_it_straggles(&slow, beyond_giving_way).await;
        assert_eq!((slow.leads().await, slow.metric(OWNED)), (true, Some(partitions)), "{who}");
    };
    tokio::join!(keeps("followers", 0), keeps("none", 1));
}
