use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::pin::Pin;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use base::{Clock, Random, SystemClock, SystemRandom};
use bytes::Bytes;
use engine::{Batch, Engine};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::prefixed::Prefixed;
use crate::{Collecting, Config, ConnectError, TikvEngine};

/// Tries to connect, each of which fails only if it meets a fault.
const CONNECTS_MAX: usize = 50;

/// A cluster for one test.
pub(super) struct Cluster {
    pd: String,
    /// What every key of this test begins with: a real cluster is there for others too.
    prefix: String,
    /// The cluster itself, or what stands in front of a real one.
    server: Server,
}

/// The process of `tests/tikv`. It ends with its standard input, so also when the test is killed.
struct Server {
    child: Child,
    _tie: ChildStdin,
    admin: String,
    /// Whether the cluster is a real one with other users.
    is_shared: bool,
    /// The files of a real one that it has started.
    _files: Option<TempDir>,
}

impl Cluster {
    /// The cluster to test against. A real one is reached directly, and meets no faults.
    pub(super) fn start() -> Cluster {
        let cluster = Cluster::with_faults();
        Cluster { pd: real_pd().unwrap_or(cluster.pd), ..cluster }
    }

    /// The cluster to test against, whose faults can be chosen.
    pub(super) fn with_faults() -> Cluster {
        Cluster::start_with(real_pd(), &[], None)
    }

    /// One with three replicas of each region, which a real one need not have.
    pub(super) fn in_memory() -> Cluster {
        Cluster::start_with(None, &[], None)
    }

    /// The same for clients with the certificates that it writes into `dir`.
    pub(super) fn with_tls(dir: &Path) -> Cluster {
        Cluster::start_with(real_pd(), &["--tls".as_ref(), dir.as_os_str()], None)
    }

    /// One that nobody else writes to: in place of a real one a new one of the same programs, if they are named.
    pub(super) fn without_other_users() -> Cluster {
        let Some((pd, tikv)) = real_pd().and(real_programs()) else { return Cluster::in_memory() };
        let arguments = ["--real-pd".as_ref(), &*pd, "--real-tikv".as_ref(), &*tikv];
        Cluster::start_with(None, &arguments, Some(TempDir::new().expect("a directory")))
    }

    /// One whose clock and safe points are the test's alone. In place of a real one that is a new one of the same programs; `None`
    /// where these are not named: then the test says so, and has nothing to do.
    pub(super) fn with_own_clock() -> Option<Cluster> {
        if real_pd().is_none() || real_programs().is_some() {
            return Some(Cluster::without_other_users());
        }
        let test = std::thread::current().name().unwrap_or_default().to_owned();
        // Not by `println!`, of which nothing is shown when the test passes.
        let said =
            format!("{test} moves PD's clock: not run without ORLOP_TEST_PD_BIN and ORLOP_TEST_TIKV_BIN\n");
        std::io::stdout().write_all(said.as_bytes()).expect("an output");
        None
    }

    fn start_with(shared_pd: Option<String>, arguments: &[&OsStr], files: Option<TempDir>) -> Cluster {
        let name = format!("orlop-test/{:032x}", SystemRandom.next_u128());
        let program = std::env::var_os("ORLOP_TIKV_SERVER")
            .expect("ORLOP_TIKV_SERVER names the program: run `cargo xtask test --only unit`");
        let mut command = Command::new(program);
        if let Some(files) = &files {
            command.arg("--data").arg(files.path()).arg(format!("--split={name}/"));
        } else if let Some(pd) = &shared_pd {
            // Borders around its keys: the ids of its regions would change when other tests split theirs.
            command.arg(format!("--in-front-of={pd}")).arg(format!("--split={name}0,{name}/"));
        }
        command
            .arg("--tied")
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        let mut child = command.spawn().expect("the TiKV server starts");
        let tie = child.stdin.take().expect("a pipe");
        let mut line = String::new();
        BufReader::new(child.stdout.take().expect("a pipe")).read_line(&mut line).expect("its addresses");
        let addresses: serde_json::Value = serde_json::from_str(&line).expect("a line of JSON");
        let address = |name: &str| addresses[name].as_str().expect("an address").to_owned();
        let is_shared = shared_pd.is_some();
        let server = Server { child, _tie: tie, admin: address("admin"), is_shared, _files: files };
        Cluster { pd: address("pd"), prefix: format!("{name}/"), server }
    }

    pub(super) fn pd(&self) -> &str {
        &self.pd
    }

    pub(super) fn config(&self) -> Config {
        // Other users need their old versions.
        let collecting = if self.server.is_shared { Collecting::Elsewhere } else { Collecting::Here };
        Config { service: Some(self.prefix.clone()), collecting, ..Config::new(vec![self.pd.clone()]) }
    }

    /// An engine of its own on the cluster. It sees all keys.
    pub(super) async fn connect(&self) -> TikvEngine {
        self.connect_with(self.config()).await
    }

    pub(super) async fn connect_with(&self, config: Config) -> TikvEngine {
        for _ in 0..CONNECTS_MAX {
            match TikvEngine::connect(config.clone()).await {
                Ok(engine) => return engine,
                // As every user of it: it may be in trouble at the moment.
                Err(ConnectError::Unreachable { .. }) => {}
                Err(error) => panic!("{error}"),
            }
        }
        panic!("the cluster cannot be reached")
    }

    /// An engine that sees only the store `name` of this test, and has time for everything.
    pub(super) async fn store(&self, name: &str) -> Arc<dyn Engine> {
        let config = Config { clock: Arc::new(PacedClock::Slow), ..self.config() };
        Arc::new(Prefixed::new(self.connect_with(config).await, self.key(&format!("{name}/"))))
    }

    /// The same, of which the outcome of every batch can be told.
    pub(super) async fn marking_store(&self, name: &str) -> Arc<dyn Engine> {
        Arc::new(Prefixed::new(self.connect().await, self.key(&format!("{name}/"))).marking())
    }

    /// A key of this test.
    pub(super) fn key(&self, name: &str) -> Bytes {
        Bytes::from(format!("{}{name}", self.prefix))
    }

    /// Sends a request to the side door and returns the answer.
    pub(super) async fn admin(&self, request: &str) -> String {
        let mut stream = TcpStream::connect(&self.server.admin).await.expect("it listens");
        stream.write_all(format!("GET {request} HTTP/1.0\r\n\r\n").as_bytes()).await.expect("a request");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.expect("an answer");
        let (head, body) = answer.split_once("\r\n\r\n").expect("an HTTP response");
        assert!(head.starts_with("HTTP/1.0 200"), "{request}: {head} {body}");
        body.to_owned()
    }

    /// The id of the region that holds `key`.
    pub(super) async fn region(&self, key: &Bytes) -> String {
        self.admin(&format!("/region?key={}", text(key))).await
    }

    /// The next `count` calls of `method` that concern the region of `key` meet `kind`.
    pub(super) async fn inject(&self, method: &str, kind: &str, key: &Bytes, count: usize) {
        let region = self.region(key).await;
        self.admin(&format!("/inject?method={method}&kind={kind}&count={count}&region={region}")).await;
    }

    /// From now on a region begins at `key`.
    pub(super) async fn split(&self, key: &Bytes) {
        self.admin(&format!("/split?key={}", text(key))).await;
    }

    /// How often `method` was called since the faults were cleared last.
    pub(super) async fn calls(&self, method: &str) -> u64 {
        self.counts().await.get(method).copied().unwrap_or(0)
    }

    /// How often anything was that can meet a fault.
    pub(super) async fn all_calls(&self) -> u64 {
        self.counts().await.iter().filter(|(method, _)| *method != "Tso").map(|(_, count)| count).sum()
    }

    async fn counts(&self) -> HashMap<String, u64> {
        serde_json::from_str(&self.admin("/counts").await).expect("JSON")
    }
}

fn real_pd() -> Option<String> {
    std::env::var("ORLOP_TEST_PD").ok()
}

fn real_programs() -> Option<(OsString, OsString)> {
    std::env::var_os("ORLOP_TEST_PD_BIN").zip(std::env::var_os("ORLOP_TEST_TIKV_BIN"))
}

impl Drop for Server {
    fn drop(&mut self) {
        // Fails only when it has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub(super) fn text(key: &Bytes) -> &str {
    std::str::from_utf8(key).expect("the keys of a test are text")
}

/// A batch as the owner of a log makes it: the next slot first, then the records.
pub(super) fn batch_of(slot: &Bytes, records: &[(&Bytes, &'static str)]) -> Batch {
    let mut batch = Batch::new();
    batch.insert(slot.clone(), "slot");
    for (key, value) in records {
        batch.put((*key).clone(), *value);
    }
    batch
}

/// What a new snapshot shows under these keys.
pub(super) async fn values(engine: &dyn Engine, keys: &[&Bytes]) -> Vec<Option<Bytes>> {
    let keys: Vec<Bytes> = keys.iter().map(|key| (*key).clone()).collect();
    engine.snapshot().await.expect("a snapshot").get_many(&keys).await.expect("the values")
}

/// The machine's clock at another pace.
pub(super) enum PacedClock {
    /// Six times as much time passes: what takes its time must not take ours. A commit is given up before its request is sent a second
    /// time, which it is after 2 s of the machine's.
    Fast,
    /// A tenth: nothing is given up because the machine is busy.
    Slow,
}

const FAST: u32 = 6;
const SLOW: u32 = 10;

impl Clock for PacedClock {
    fn now(&self) -> Duration {
        match self {
            PacedClock::Fast => SystemClock.now() * FAST,
            PacedClock::Slow => SystemClock.now() / SLOW,
        }
    }

    fn sleep_until(&self, deadline: Duration) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        let deadline = match self {
            PacedClock::Fast => deadline / FAST,
            // What was lost in the division: `now` has to be there afterwards.
            PacedClock::Slow => deadline * SLOW + Duration::from_nanos(u64::from(SLOW)),
        };
        Box::pin(async move { SystemClock.sleep_until(deadline).await })
    }
}
