//! More partitions are written than a server begins commits at once, so that their batches share these.

use tokio::task::JoinHandle;

use super::*;
use crate::members::STEADY;
use crate::writers::{Written, check, unknown, writers};

/// One of each partition.
const KEYS: [&str; 24] = [
    "/A", "/B", "/C", "/D", "/E", "/F", "/G", "/H", "/I", "/J", "/K", "/L", "/M", "/N", "/O", "/P", "/Q",
    "/R", "/S", "/T", "/U", "/V", "/W", "/X",
];
/// However slow the machine is.
const EAGER: &str = "--group-commit-above=1";
const PUTS: &str = "etcd_mvcc_put_total";

/// A writer of each key.
struct Load {
    writers: Vec<JoinHandle<(&'static str, Written)>>,
    stop: Arc<AtomicBool>,
}

impl Load {
    /// Returns when all `owners` have shared commits. The slots of most are then not in the region of the one that decides.
    /// Writes of the first key may fail in any way, those of the others as `excuse` says.
    async fn start(
        cluster: &Cluster,
        channel: &Channel,
        owners: &[&Member],
        excuse: fn(&Status) -> bool,
    ) -> Load {
        (1..=KEYS.len() as u8).for_each(|partition| drop(cluster.region_from_log(partition)));
        cluster.admin("/inject?method=KvPrewrite&kind=delay&ms=20&count=1000000");
        let stop = Arc::new(AtomicBool::new(false));
        let mut all = writers(channel, &KEYS[..1], "v", &stop, unknown);
        all.extend(writers(channel, &KEYS[1..], "v", &stop, excuse));
        for owner in owners {
            owner.until("orlop_batches_shared_total", |batches| batches >= 6 * KEYS.len() as u64).await;
        }
        Load { writers: all, stop }
    }

    async fn stop(self) -> Vec<(&'static str, Written)> {
        self.stop.store(true, Ordering::SeqCst);
        futures_util::future::try_join_all(self.writers).await.unwrap()
    }
}

fn splits() -> String {
    format!("--initial-partition-splits={}", KEYS[1..].join(","))
}

/// Returns when the server has carried out ten more writes for each key.
async fn writes_on(owner: &Member) {
    let before = owner.metric(PUTS).unwrap();
    owner.until(PUTS, |puts| puts >= before + 10 * KEYS.len() as u64).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_of_shared_commits_is_lost_with_an_owner_that_leaves_slots_locked() {
    let cluster = Cluster::with_faults();
    let [leader, owner] = members_with(&cluster, ["a", "b"], &[&splits(), EAGER, STEADY]).await;
    owner.until("orlop_partitions_owned", |owned| owned == KEYS.len() as u64 / 2).await;
    let channel = leader.connect().await;
    let load = Load::start(&cluster, &channel, &[&leader, &owner], unknown).await;
    cluster.admin("/clear");
    // Where these do not decide their commit, their clients have an answer.
    for partition in (1..=KEYS.len() as u8).step_by(3) {
        let region = cluster.region_from_log(partition);
        cluster.admin(&format!("/inject?method=KvCommit&kind=stall&count=1&region={region}"));
    }
    while cluster.admin("/unmet") != "0" {
        pause().await;
    }
    owner.program.signal(Signal::KILL);
    leader.until("orlop_partitions_owned", |owned| owned == KEYS.len() as u64).await;
    writes_on(&leader).await;
    let written = load.stop().await;
    // It knows only what is in TiKV.
    let newcomer = Member::start_with(&cluster, "c", &[STEADY]);
    newcomer.ready().await;
    check(&newcomer.connect().await, 1, written).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_whose_log_is_down_has_none_refused_that_have_shared_its_commits() {
    let cluster = Cluster::with_faults();
    let [server] = members_with(&cluster, ["a"], &[&splits(), EAGER, STEADY]).await;
    let channel = server.connect().await;
    // On a slow machine it can take that long to find the region.
    let is_late = |error: &Status| error.message().contains("timed out");
    let load = Load::start(&cluster, &channel, &[&server], is_late).await;
    cluster.admin("/clear");
    cluster.take_down(&cluster.region_from_log(1));
    cluster.admin("/inject?method=KvPrewrite&kind=delay&ms=20&count=1000000");
    server.until("orlop_engine_unavailable_regions", |regions| regions > 0).await;
    writes_on(&server).await;
    cluster.admin("/clear");
    server.until("orlop_engine_unavailable_regions", |regions| regions == 0).await;
    writes_on(&server).await;
    check(&channel, 1, load.stop().await).await;
}
