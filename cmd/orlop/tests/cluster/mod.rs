//! A TiKV cluster for a test.

#![allow(dead_code, reason = "each test program uses its part of it")]

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, Command, Stdio};

use base::{Random, SystemRandom};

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
        let program = std::env::var_os("ORLOP_TIKV_SERVER")
            .expect("ORLOP_TIKV_SERVER names the program: run `cargo xtask test --only unit`");
        let mut command = Command::new(program);
        command.arg("--tied").args(flags);
        if let Some(pd) = real_pd() {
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
        let server = Some(Server { child, _tie: tie });
        Cluster { pd: address("pd"), admin: Some(address("admin")), prefix, _server: server }
    }

    /// Whether a test cannot run, because it `needs` what a real cluster does not offer. It says so then.
    pub fn rules_out(needs: &str) -> bool {
        let is_real = real_pd().is_some();
        if is_real {
            let test = std::thread::current().name().unwrap_or_default().to_owned();
            // Not by `println!`, of which nothing is shown when the test passes.
            let said = format!("{test} needs {needs}: not run on ORLOP_TEST_PD\n");
            std::io::stdout().write_all(said.as_bytes()).unwrap();
        }
        is_real
    }

    /// The same cluster and keys under other addresses, at which `/cut` takes a store away.
    pub fn second_entrance(&self) -> Cluster {
        Cluster { pd: self.admin("/second"), admin: None, prefix: self.prefix.clone(), _server: None }
    }

    /// Asks for a fault; `tikv-server -explain` lists them.
    pub fn admin(&self, path: &str) -> String {
        let (status, answer) = http(self.admin.as_deref().unwrap(), path);
        assert_eq!(status, 200, "{path}: {answer}");
        answer
    }

    /// Has a region of its own for the logs of all partitions with keys, and for the keys. Returns its number.
    pub fn region_of_keys(&self) -> String {
        self.split_at(&[2, 0, 0, 0, 1])
    }

    /// Has a region of its own for leases and alarms, which lie behind everything else. Returns its number.
    pub fn region_of_leases(&self) -> String {
        self.split_at(&[5])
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
