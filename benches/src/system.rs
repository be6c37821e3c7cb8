//! The systems that are compared: what starts them, each time fresh, and what they cost.

mod arguments;
mod child;
pub(crate) mod floor;
mod network;
mod tikv;
mod tls;

use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base::{Clock, SystemClock};
use proto::etcdserverpb::RangeResponse;
use proto::operator::{ListRequest, ListResponse, MoveRequest, MoveResponse, Partition};

use crate::connection::{Connection, Endpoint, Error};
use crate::cost::{self, Cost};
use crate::requests;
use arguments::PeerUrls;
use child::Child;
pub(crate) use child::send_signal;
use network::Network;
use tikv::{Tikv, TikvOptions};
use tls::Tls;

/// Where the programs are, and how far apart they run.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Programs {
    /// The program orlop
    #[arg(long, value_name = "FILE", default_value = "target/dist/orlop")]
    pub(crate) orlop: PathBuf,
    /// The program etcd
    #[arg(long, value_name = "FILE", default_value = "target/tools/etcd")]
    etcd: PathBuf,
    /// The program kine
    #[arg(long, value_name = "FILE", default_value = "target/tools/kine")]
    kine: PathBuf,
    #[command(flatten)]
    pub(crate) tikv: TikvOptions,
    /// Milliseconds there and back between any two servers, members of etcd, stores and PD; a write of TiKV takes as many again, as
    /// with replicas. Clients stay beside their servers
    #[arg(long, value_name = "MS", default_value_t = 0, conflicts_with = "real_tikv", value_parser = clap::value_parser!(u64).range(..=1000))]
    round_trip: u64,
    /// Megabits a second that all of these share in each direction: to whom a connection was made, and back
    #[arg(long, value_name = "MBIT", conflicts_with = "real_tikv")]
    bandwidth: Option<NonZeroU32>,
}

impl Programs {
    /// What of this belongs into the description of a run.
    pub(crate) fn unusual(&self) -> String {
        let apart = (self.round_trip > 0).then(|| format!(", round trips of {} ms", self.round_trip));
        let narrow = self.bandwidth.map(|megabits| format!(", {megabits} Mbit/s"));
        self.tikv.unusual() + &apart.unwrap_or_default() + &narrow.unwrap_or_default()
    }
}

/// One system, by what starts it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum System {
    /// Decodes a request and answers it at once; on a runtime with so many threads (0: one for each core).
    Floor(usize),
    /// Orlop on its embedded engine, with the keys in so many partitions.
    Orlop(usize),
    /// Orlop on TiKV, by so many processes.
    Tikv(usize),
    /// etcd, of so many members.
    Etcd(usize),
    /// kine on SQLite, made to sync each transaction.
    Kine,
    /// Something that runs already.
    Peer { name: String, address: String, pid: Option<u32> },
}

/// The most partitions that can be asked for: as many as there are namespaces in a load.
const PARTITIONS_MAX: usize = 1000;
/// The most front ends on TiKV that can be asked for: this is one machine.
const FRONT_ENDS_MAX: usize = 64;

impl System {
    /// The system of this name.
    pub(crate) fn parse(name: &str) -> Result<System, String> {
        if let Some(count) = name.strip_prefix("tikv-").and_then(|count| count.parse().ok())
            && (1..=FRONT_ENDS_MAX).contains(&count)
        {
            return Ok(System::Tikv(count));
        }
        if let Some(count) = name.strip_prefix("orlop-").and_then(|count| count.parse().ok())
            && (2..=PARTITIONS_MAX).contains(&count)
        {
            return Ok(System::Orlop(count));
        }
        match name {
            "floor" => Ok(System::Floor(0)),
            "floor-one-thread" => Ok(System::Floor(1)),
            "orlop" => Ok(System::Orlop(1)),
            "etcd" => Ok(System::Etcd(1)),
            "etcd-3" => Ok(System::Etcd(3)),
            "kine" => Ok(System::Kine),
            _ => Err(format!(
                "there is no such system; there are floor, floor-one-thread, orlop, orlop-2 to orlop-{PARTITIONS_MAX}, etcd, etcd-3, kine, \
                 tikv-1, tikv-2, ..."
            )),
        }
    }

    /// A peer as NAME=URL or NAME=URL,PID.
    pub(crate) fn parse_peer(text: &str) -> Result<System, String> {
        let usage =
            "a peer is NAME=http://HOST:PORT, with its process id behind a comma if it is on this machine";
        let (name, rest) = text.split_once('=').ok_or(usage)?;
        let (url, pid) = match rest.split_once(',') {
            Some((url, pid)) => (url, Some(pid.parse().map_err(|_| usage)?)),
            None => (rest, None),
        };
        let address = url.strip_prefix("http://").ok_or(usage)?.trim_end_matches('/');
        Ok(System::Peer { name: name.to_owned(), address: address.to_owned(), pid })
    }

    /// What it is called in tables.
    pub(crate) fn name(&self) -> String {
        match self {
            System::Floor(0) => "floor".into(),
            System::Floor(_) => "floor-one-thread".into(),
            System::Orlop(1) => "orlop".into(),
            System::Orlop(count) => format!("orlop-{count}"),
            System::Tikv(count) => format!("tikv-{count}"),
            System::Etcd(1) => "etcd".into(),
            System::Etcd(count) => format!("etcd-{count}"),
            System::Kine => "kine".into(),
            System::Peer { name, .. } => name.clone(),
        }
    }

    /// Whether it can take many keys within a reasonable time. A transaction of kine's has one operation.
    pub(crate) fn has_large_transactions(&self) -> bool {
        *self != System::Kine
    }

    /// Whether several servers share the store.
    pub(crate) fn is_fleet(&self) -> bool {
        matches!(self, System::Tikv(2..))
    }

    /// Whether it keeps what is written to it.
    pub(crate) fn is_store(&self) -> bool {
        !matches!(self, System::Floor(_))
    }

    /// Starts it on an empty store in `dir`, and waits until it answers. With `by_tls` it serves by TLS alone.
    pub(crate) async fn start(
        &self,
        programs: &Programs,
        dir: &Path,
        value_bytes: usize,
        by_tls: bool,
    ) -> Result<Running, Error> {
        let mut running = Running {
            system: self.clone(),
            programs: programs.clone(),
            dir: dir.to_path_buf(),
            endpoints: Vec::new(),
            tls: by_tls.then(|| Tls::new(dir)).transpose()?,
            value_bytes,
            network: Network::new(Duration::from_millis(programs.round_trip), programs.bandwidth),
            peers: Vec::new(),
            store: None,
            front: Vec::new(),
        };
        running.start().await?;
        Ok(running)
    }
}

/// A system that runs. It is killed when this is dropped.
pub(crate) struct Running {
    pub(crate) system: System,
    programs: Programs,
    dir: PathBuf,
    pub(crate) endpoints: Vec<Endpoint>,
    tls: Option<Tls>,
    value_bytes: usize,
    network: Network,
    /// Of each server. They outlast a restart: etcd has them in its data.
    peers: Vec<PeerUrls>,
    /// What stores for it, in other processes.
    store: Option<Tikv>,
    front: Vec<Child>,
}

/// How long a start may take: a large store is read first.
const START_TIME_MAX: Duration = Duration::from_secs(120);
/// How often a start is looked at.
const START_POLL: Duration = Duration::from_millis(5);

impl Running {
    /// Returns the time to the first answer; of a fleet that of its first server.
    pub(crate) async fn start(&mut self) -> Result<Duration, Error> {
        let (began, mut took) = (SystemClock.now(), Duration::ZERO);
        if let System::Peer { address, .. } = &self.system {
            self.endpoints = vec![Endpoint { address: address.clone(), tls: None }];
            return self.answers().await.map(|()| took);
        }
        let count = if let System::Tikv(count) | System::Etcd(count) = self.system { count } else { 1 };
        if self.peers.is_empty() {
            self.peers = (0..count).map(|_| self.free_peer_urls()).collect::<Result<_, _>>()?;
        }
        let pd = match self.system {
            System::Tikv(_) => Some(self.tikv_server().await?),
            _ => None,
        };
        self.endpoints.clear();
        for number in 0..count {
            let endpoint = self.free_endpoint()?;
            let args = self.arguments(&endpoint, number, pd.as_deref())?;
            let program = match &self.system {
                System::Floor(_) => std::env::current_exe()?,
                System::Etcd(_) => self.programs.etcd.clone(),
                System::Kine => self.programs.kine.clone(),
                _ => self.programs.orlop.clone(),
            };
            self.front.push(Child::start(&program, &args, &self.dir, &format!("front-{number}"))?);
            self.endpoints.push(endpoint);
            // Of a fleet, the first one leads. A member of etcd does not answer alone.
            if number == if self.system.is_fleet() { 0 } else { count - 1 } {
                self.answers().await?;
                took = SystemClock.now() - began;
            }
        }
        self.answers().await?;
        if self.system.is_fleet() {
            self.spread(Duration::ZERO).await?;
        }
        Ok(took)
    }

    /// The last lines that each server has logged.
    pub(crate) fn ends_of_logs(&self) -> impl Iterator<Item = String> {
        self.front.iter().map(Child::end_of_log)
    }

    /// Asks those of this project's programs to stop, and waits for it: one that is built to learn from its work writes that down then.
    pub(crate) async fn stop(&mut self) -> Result<(), Error> {
        if matches!(self.system, System::Floor(_) | System::Orlop(_) | System::Tikv(_)) {
            // The first one leads: no other has to.
            for child in self.front.iter_mut().rev() {
                if child.lives().is_ok() {
                    child.stop(false).await?;
                }
            }
        }
        Ok(())
    }

    /// Waits until no partition has to move any more: each server has as many as the first one, which leads, or one more. The leader
    /// may keep them for so long before it begins.
    pub(crate) async fn spread(&self, kept_for: Duration) -> Result<(), Error> {
        let deadline = SystemClock.now() + kept_for + START_TIME_MAX;
        loop {
            let partitions = match self.partitions().await {
                Ok(partitions) => partitions,
                // Behind a filling the TiKV server of the tests may stand still for longer than the leader's lease.
                Err(_) if SystemClock.now() < deadline => {
                    SystemClock.sleep(START_POLL).await;
                    continue;
                }
                Err(error) => return Err(error),
            };
            let owned_by = |number| partitions.iter().filter(|one| one.owner == server_name(number)).count();
            let (owned, share): (Vec<_>, _) = ((0..self.front.len()).map(owned_by).collect(), owned_by(0));
            let is_even = owned.iter().all(|count| (share..=share + 1).contains(count));
            if is_even && owned.iter().sum::<usize>() == partitions.len() {
                return Ok(());
            }
            if SystemClock.now() > deadline {
                return Err(
                    format!("the partitions are not spread evenly over the servers: {owned:?}").into()
                );
            }
            SystemClock.sleep(START_POLL).await;
        }
    }

    async fn partitions(&self) -> Result<Vec<Partition>, Error> {
        let connection = Connection::open(self.endpoints.first().ok_or("there is no server")?).await?;
        let path = connection.path("orlop.v1.Partitions/List")?;
        let listed: ListResponse = connection.call(&path, &ListRequest::default()).await?;
        Ok(listed.partitions)
    }

    /// Has one server of a fleet own every partition, until others are to.
    pub(crate) async fn give_all_to(&self, number: usize) -> Result<(), Error> {
        let connection = Connection::open(self.endpoints.first().ok_or("there is no server")?).await?;
        let path = connection.path("orlop.v1.Partitions/Move")?;
        for partition in self.partitions().await? {
            let request = MoveRequest { partition: partition.id, server: server_name(number) };
            connection.call::<_, MoveResponse>(&path, &request).await?;
        }
        Ok(())
    }

    /// Starts the store, unless it runs, and says where its PD is.
    pub(crate) async fn tikv_server(&mut self) -> Result<String, Error> {
        let store = match self.store.take() {
            Some(store) => store,
            None => Tikv::start(&self.programs.tikv, &self.dir, &mut self.network).await?,
        };
        Ok(self.store.insert(store).pd.clone())
    }

    /// Waits until every endpoint answers a read.
    async fn answers(&mut self) -> Result<(), Error> {
        let deadline = SystemClock.now() + START_TIME_MAX;
        for endpoint in &self.endpoints {
            loop {
                let failed = match answers(endpoint).await {
                    Ok(()) => break,
                    Err(error) => error,
                };
                for child in &mut self.front {
                    child.lives()?;
                }
                if SystemClock.now() > deadline {
                    let (name, url) = (self.system.name(), endpoint.url());
                    return Err(format!("{name} does not answer at {url}: {failed}").into());
                }
                SystemClock.sleep(START_POLL).await;
            }
        }
        Ok(())
    }

    /// Where its data is.
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Whether its servers can be ended, and started again.
    pub(crate) fn can_restart(&self) -> bool {
        self.system.is_store() && !matches!(self.system, System::Peer { .. })
    }

    /// Ends the processes that answer, so that they can be started again on what they have stored. With `kill` they are not asked,
    /// but killed.
    pub(crate) async fn end_servers(&mut self, kill: bool) -> Result<(), Error> {
        for child in &mut self.front {
            child.stop(kill).await?;
        }
        self.front.clear();
        Ok(())
    }

    /// Ends the server at this place, and leaves the others. With `kill` it is not asked, but killed.
    pub(crate) async fn end_server(&mut self, place: usize, kill: bool) -> Result<(), Error> {
        self.endpoints.remove(place);
        self.front.remove(place).stop(kill).await
    }

    /// The processes that answer.
    pub(crate) fn pids(&self) -> Vec<u32> {
        match &self.system {
            System::Peer { pid, .. } => pid.iter().copied().collect(),
            _ => self.front.iter().map(Child::pid).collect(),
        }
    }

    /// What the processes that answer cost; nothing for a peer without a process id.
    pub(crate) fn cost(&self) -> Result<Option<Cost>, Error> {
        let pids = self.pids();
        Ok(if pids.is_empty() { None } else { Some(cost::of_all(&pids)?) })
    }

    /// The same for each of them.
    pub(crate) fn costs(&self) -> Result<Vec<Cost>, Error> {
        Ok(self.pids().into_iter().map(cost::of).collect::<std::io::Result<_>>()?)
    }

    /// What the processes behind them cost, if there are any.
    pub(crate) fn store_cost(&self) -> Result<Option<Cost>, Error> {
        Ok(self.store.as_ref().map(|store| cost::of_all(&store.pids())).transpose()?)
    }

    /// The bytes on the disk.
    pub(crate) fn disk_bytes(&self) -> Option<u64> {
        self.can_restart().then(|| cost::disk_bytes(&self.dir))
    }
}

async fn answers(endpoint: &Endpoint) -> Result<(), Error> {
    let connection = Connection::open(endpoint).await?;
    let path = connection.path("etcdserverpb.KV/Range")?;
    let request = requests::get("/registry/health".into());
    let call = connection.call::<_, RangeResponse>(&path, &request);
    tokio::time::timeout(START_TIME_MAX, call).await??;
    Ok(())
}

/// The name of a server of a fleet.
fn server_name(number: usize) -> String {
    format!("front-{number}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_system_has_the_name_by_which_it_is_found() {
        for name in
            ["floor", "floor-one-thread", "orlop", "orlop-100", "etcd", "etcd-3", "kine", "tikv-1", "tikv-3"]
        {
            assert_eq!(System::parse(name).unwrap().name(), name);
        }
        assert!(System::parse("tikv-0").is_err() && System::parse("consul").is_err());
    }

    #[test]
    fn a_peer_is_a_name_a_url_and_perhaps_a_process() {
        let peer = System::parse_peer("other=http://127.0.0.1:1234/,77").unwrap();
        let expected = System::Peer { name: "other".into(), address: "127.0.0.1:1234".into(), pid: Some(77) };
        assert_eq!(peer, expected);
        for wrong in ["http://127.0.0.1:1", "a=https://127.0.0.1:1", "a=http://127.0.0.1:1,x"] {
            assert!(System::parse_peer(wrong).is_err(), "{wrong}");
        }
    }
}
