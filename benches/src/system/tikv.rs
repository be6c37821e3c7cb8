//! What stores for a fleet: the TiKV server for tests, or one process each of the real PD and TiKV.

use std::path::{Path, PathBuf};
use std::time::Duration;

use base::{Clock, SystemClock};
use bytes::Bytes;
use layout::KeySpace;
use tikv_client::{TransactionClient, TransactionOptions};

use super::arguments::{flag, free_address};
use super::child::Child;
use super::network::{Network, RELAY_HOST};
use super::{START_POLL, START_TIME_MAX};
use crate::connection::Error;
use crate::requests::PODS;

/// TiKV's own, but for the gigabytes that it would set aside on the disk for each round, and the open files that it would demand.
const TIKV_SETTINGS: &str = "storage.reserve-space = '0'\nstorage.reserve-raft-space = '0'\n\
                             rocksdb.max-open-files = 256\nraftdb.max-open-files = 256\n";
/// Else PD looks for further stores for each region all the time.
const PD_SETTINGS: &str = "[replication]\nmax-replicas = 1\n";
/// `tikv-client` may wait for ever for a PD that is starting.
const ASK_FOR: Duration = Duration::from_secs(2);
/// An object of 4 KiB is so many times as large as its record in the index.
const OBJECTS_TO_INDEX: u64 = 32;
/// One to four servers each get an equal share of so many.
const PARTITIONS: u64 = 12;

/// Which one, and where its programs are.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct TikvOptions {
    /// The TiKV server for tests
    #[arg(long, value_name = "FILE", default_value = "target/tools/tikv-server")]
    tikv_server: PathBuf,
    /// The real tikv-server: fleets get a new cluster of one store, instead of the server for tests
    #[arg(long, value_name = "FILE", requires = "real_pd")]
    real_tikv: Option<PathBuf>,
    /// The real pd-server, for --real-tikv
    #[arg(long, value_name = "FILE", requires = "real_tikv")]
    real_pd: Option<PathBuf>,
    /// Cut the pods of a fleet into so many regions of TiKV beforehand, as a large store has them: four or more for each GiB
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=1000))]
    regions: u64,
    /// Put the pods of a fleet into so many partitions
    #[arg(long, value_name = "N", default_value_t = PARTITIONS, value_parser = clap::value_parser!(u64).range(1..=1000))]
    pub(super) partitions: u64,
}

impl TikvOptions {
    /// What of this belongs into the description of a run.
    pub(super) fn unusual(&self) -> String {
        let real = self.real_tikv.is_some().then(|| ", on the real TiKV".to_owned());
        let regions = (self.regions > 1).then(|| format!(", {} regions", self.regions));
        let partitions = (self.partitions != PARTITIONS).then(|| format!(", {} partitions", self.partitions));
        [real, regions, partitions].into_iter().flatten().collect()
    }
}

/// One that serves. It is killed when this is dropped.
pub(super) struct Tikv {
    /// PD's address.
    pub(super) pd: String,
    processes: Vec<Child>,
}

impl Tikv {
    /// Starts an empty one in `dir`.
    pub(super) async fn start(
        options: &TikvOptions,
        dir: &Path,
        network: &mut Network,
    ) -> Result<Tikv, Error> {
        let Some((pd, tikv)) = options.real_pd.as_ref().zip(options.real_tikv.as_ref()) else {
            return Tikv::for_tests(options, flag("data", dir.join("tikv").display()), dir, network).await;
        };
        let real = Tikv::real(pd, tikv, dir).await?;
        if options.regions > 1 {
            // It has the regions split when it starts, and is needed for nothing else.
            drop(Tikv::for_tests(options, flag("in-front-of", &real.pd), dir, network).await?);
        }
        Ok(real)
    }

    /// `backend` is the flag that says where it stores.
    async fn for_tests(
        options: &TikvOptions,
        backend: String,
        dir: &Path,
        network: &mut Network,
    ) -> Result<Tikv, Error> {
        let mut args = vec!["--tied".to_owned(), backend, flag("split", borders(options.regions).join(","))];
        if network.has_relays() {
            let millis = network.round_trip.as_millis();
            args.extend([
                flag("advertise-host", RELAY_HOST),
                flag("replication-time", format!("{millis}ms")),
            ]);
        }
        let said = |processes: &[Child], what: &str| {
            let said: serde_json::Value =
                serde_json::from_str(processes.first()?.output().lines().next()?).ok()?;
            Some(said.get(what)?.as_str()?.to_owned())
        };
        let started = vec![Child::start(&options.tikv_server, &args, dir, "for-tests")?];
        let Tikv { pd, processes } =
            Tikv::once_it_serves(started, async |processes| said(processes, "pd")).await?;
        for store in said(&processes, "stores").ok_or("the TiKV server names no stores")?.split(',') {
            network.attach(store)?;
        }
        Ok(Tikv { pd: network.attach(&pd)?, processes })
    }

    async fn real(pd_program: &Path, tikv_program: &Path, dir: &Path) -> Result<Tikv, Error> {
        let (pd, pd_settings, tikv_settings) = (free_address()?, dir.join("pd.toml"), dir.join("tikv.toml"));
        std::fs::write(&pd_settings, PD_SETTINGS)?;
        std::fs::write(&tikv_settings, TIKV_SETTINGS)?;
        let of_pd = [
            flag("data-dir", dir.join("pd").display()),
            flag("client-urls", format!("http://{pd}")),
            flag("peer-urls", format!("http://{}", free_address()?)),
            flag("config", pd_settings.display()),
        ];
        let of_tikv = [
            flag("data-dir", dir.join("tikv").display()),
            flag("pd-endpoints", &pd),
            flag("addr", free_address()?),
            flag("status-addr", free_address()?),
            flag("config", tikv_settings.display()),
        ];
        let processes = vec![
            Child::start(pd_program, &of_pd, dir, "pd")?,
            Child::start(tikv_program, &of_tikv, dir, "store")?,
        ];
        let answers = async |_: &[Child]| {
            tokio::time::timeout(ASK_FOR, read_from(&pd)).await.ok()?.ok().map(|()| pd.clone())
        };
        Tikv::once_it_serves(processes, answers).await
    }

    /// `serves_at` has PD's address from then on.
    async fn once_it_serves(
        mut processes: Vec<Child>,
        serves_at: impl AsyncFn(&[Child]) -> Option<String>,
    ) -> Result<Tikv, Error> {
        let deadline = SystemClock.now() + START_TIME_MAX;
        while SystemClock.now() < deadline {
            if let Some(pd) = serves_at(&processes).await {
                return Ok(Tikv { pd, processes });
            }
            processes.iter_mut().try_for_each(Child::lives)?;
            SystemClock.sleep(START_POLL).await;
        }
        let logs: Vec<_> = processes.iter().map(Child::end_of_log).collect();
        Err(format!("TiKV does not begin to serve:\n{}", logs.join("\n")).into())
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        self.processes.iter().map(Child::pid).collect()
    }
}

/// The record keys at which regions begin.
fn borders(regions: u64) -> Vec<String> {
    if regions == 1 {
        return Vec::new();
    }
    let [index, objects] = KeySpace::default().sibling_prefixes();
    let cut = |prefix: Bytes, parts| {
        (0..parts).map(move |part| {
            format!("{}{}", String::from_utf8_lossy(&prefix), PODS.begin_of_part(part, parts))
        })
    };
    cut(index, regions.div_ceil(OBJECTS_TO_INDEX)).chain(cut(objects, regions)).collect()
}

async fn read_from(pd: &str) -> Result<(), tikv_client::Error> {
    let client = TransactionClient::new(vec![pd]).await?;
    let mut snapshot =
        client.snapshot(client.current_timestamp().await?, TransactionOptions::new_optimistic());
    snapshot.get("health".to_owned()).await.map(drop)
}
