//! A TiKV cluster for a test.

#![allow(dead_code, reason = "each test program uses its part of it")]

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, Command, Stdio};

use base::{Random, SystemRandom};
use engine_tikv::TikvEngine;
use layout::KeySpace;
use tempfile::TempDir;

use crate::clients::http;

/// The process of `tests/tikv`, or a real cluster.
pub struct Cluster {
    pd: String,
    /// Where faults are asked for.
    admin: Option<String>,
    prefix: String,
    _server: Option<Server>,
}

/// Ends with the test; with its standard input also when the test is killed.
struct Server {
    child: Child,
    _tie: ChildStdin,
    /// Those of a real cluster that it has started.
    _files: Option<TempDir>,
}

impl Cluster {
    /// The cluster to test on. A real one is reached directly, and meets no faults.
    pub fn start() -> Cluster {
        match real_pd() {
            Some(pd) => Cluster { pd, admin: None, prefix: unique_prefix(), _server: None },
            None => {
                // As in a large store, index and objects lie apart from the logs, and stay locked for a moment behind a commit.
                let prefix = unique_prefix();
                Cluster::start_with(&[&format!("--split={prefix}\x03")], prefix)
            }
        }
    }

    /// The cluster to test on, whose faults can be chosen.
    pub fn with_faults() -> Cluster {
        Cluster::start_with(&[], unique_prefix())
    }

    /// The same, with its PD at this address, and for these keys.
    pub fn start_at(pd: &str, prefix: String) -> Cluster {
        Cluster::start_with(&["--pd-addr", pd], prefix)
    }

    /// The same, with these flags of `tikv-server`, which stands in front of a real one.
    pub fn start_with(flags: &[&str], prefix: String) -> Cluster {
        Cluster::spawn(flags, prefix, None)
    }

    /// The same, with a clock, a safe point and an id that are the test's alone. In place of a real one that is a new one of the same
    /// programs; `None` where these are not named: then the test says so, and has nothing to do.
    pub fn of_its_own(flags: &[&str]) -> Option<Cluster> {
        if real_pd().is_none() {
            return Some(Cluster::start_with(flags, unique_prefix()));
        }
        if let [Ok(pd), Ok(tikv)] = ["ORLOP_TEST_PD_BIN", "ORLOP_TEST_TIKV_BIN"].map(std::env::var) {
            let flags = [flags, &["--real-pd", &pd, "--real-tikv", &tikv]].concat();
            return Some(Cluster::spawn(&flags, unique_prefix(), Some(TempDir::new().unwrap())));
        }
        let test = std::thread::current().name().unwrap_or_default().to_owned();
        // Not by `println!`, of which nothing is shown when the test passes.
        let said = format!(
            "{test} needs a cluster of its own: not run without ORLOP_TEST_PD_BIN and ORLOP_TEST_TIKV_BIN\n"
        );
        std::io::stdout().write_all(said.as_bytes()).unwrap();
        None
    }

    fn spawn(flags: &[&str], prefix: String, files: Option<TempDir>) -> Cluster {
        let program = std::env::var_os("ORLOP_TIKV_SERVER")
            .expect("ORLOP_TIKV_SERVER names the program: run `cargo xtask test --only unit`");
        let mut command = Command::new(program);
        command.arg("--tied").args(flags);
        if let Some(files) = &files {
            command.arg("--data").arg(files.path());
        } else if let Some(pd) = real_pd() {
            // Borders around its keys: the ids of its regions would change when other tests split theirs.
            let behind = format!("{}0", prefix.trim_end_matches('/'));
            command.arg(format!("--in-front-of={pd}")).arg(format!("--split={behind},{prefix}"));
        }
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.spawn().unwrap();
        let tie = child.stdin.take().unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let address = |name: &str| {
            let (_, rest) = line.split_once(&format!("\"{name}\":\"")).expect("it says where it is");
            rest.split_once('"').unwrap().0.to_owned()
        };
        let server = Some(Server { child, _tie: tie, _files: files });
        Cluster { pd: address("pd"), admin: Some(address("admin")), prefix, _server: server }
    }

    /// The same cluster and keys under other addresses, at which `/cut` takes a store away.
    pub fn second_entrance(&self) -> Cluster {
        self.reached_at(self.admin("/second"))
    }

    /// The same cluster and keys, for who is told this address of PD.
    pub fn reached_at(&self, pd: String) -> Cluster {
        Cluster { pd, admin: None, prefix: self.prefix.clone(), _server: None }
    }

    /// Asks for a fault; `tikv-server -explain` lists them.
    pub fn admin(&self, path: &str) -> String {
        let (status, answer) = http(self.admin.as_deref().unwrap(), path);
        assert_eq!(status, 200, "{path}: {answer}");
        answer
    }

    /// Has a region answer every call for keys that it has no leader, until `/clear`.
    pub fn take_down(&self, region: &str) {
        for method in ["KvPrewrite", "KvBatchRollback", "KvBatchGet", "KvGet"] {
            self.admin(&format!("/inject?method={method}&kind=notleader&count=1000000&region={region}"));
        }
    }

    /// Has a region answer reads, and no write, until `/clear`.
    pub fn stall_writes(&self, region: &str) {
        for method in ["KvPrewrite", "KvBatchRollback"] {
            self.admin(&format!("/inject?method={method}&kind=stall&count=1000000&region={region}"));
        }
    }

    /// Has a region of its own for the logs of all partitions with keys, and for the keys. Returns its number.
    pub fn region_of_keys(&self) -> String {
        self.region_from_log(1)
    }

    /// Has a region begin with the log of a partition. Returns its number.
    pub fn region_from_log(&self, partition: u8) -> String {
        self.split_at(&[2, 0, 0, 0, partition])
    }

    /// Has a region of its own for the log of the first partition with keys. Returns its number.
    pub fn region_of_first_log(&self) -> String {
        self.region_of_keys();
        self.region_from_log(2);
        self.region_of_keys()
    }

    /// Has a region of its own for the records about the store, which lie before all logs. Returns its number.
    pub fn region_of_meta(&self) -> String {
        self.split_at(&[1]);
        self.split_at(&[2]);
        self.split_at(&[1])
    }

    /// Has a region of its own for leases and alarms, which lie behind everything else. Returns its number.
    pub fn region_of_leases(&self) -> String {
        self.split_at(&[5])
    }

    /// Has a region of its own for the values, without which a store can be loaded and taken over. Returns its number.
    pub fn region_of_values(&self) -> String {
        self.split_at(&[4]);
        self.region_of_leases();
        // A real TiKV leaves the number with the right half.
        self.split_at(&[4])
    }

    /// Has a region of its own for the values of the keys that begin with this letter. Returns its number.
    pub fn region_of_values_with(&self, letter: u8) -> String {
        self.split_at(&[4, letter]);
        self.split_at(&[4, letter + 1]);
        self.split_at(&[4, letter])
    }

    /// Has a region of its own for the store, before any of the above. Returns its number.
    pub fn region_of_all(&self) -> String {
        self.split_at(&[])
    }

    fn split_at(&self, rest: &[u8]) -> String {
        let key: String =
            [self.prefix.as_bytes(), rest].concat().iter().map(|byte| format!("%{byte:02x}")).collect();
        self.admin(&format!("/split?key={key}"))
    }

    /// The flag that says where it is.
    pub fn endpoints(&self) -> String {
        format!("--pd-endpoints={}", self.pd)
    }

    /// The flag for keys that nobody else has.
    pub fn prefix(&self) -> String {
        format!("--key-prefix={}", self.prefix)
    }

    /// A way to the records of the store, behind the back of its servers.
    pub async fn engine(&self) -> (TikvEngine, KeySpace) {
        let engine = TikvEngine::connect(engine_tikv::Config::new(vec![self.pd.clone()])).await.unwrap();
        (engine, KeySpace::new(&self.prefix).unwrap())
    }
}

fn real_pd() -> Option<String> {
    std::env::var("ORLOP_TEST_PD").ok()
}

/// For keys that nobody else has.
pub fn unique_prefix() -> String {
    format!("orlop-test/{:032x}/", SystemRandom.next_u128())
}

impl Drop for Server {
    fn drop(&mut self) {
        // Fails only when it has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
