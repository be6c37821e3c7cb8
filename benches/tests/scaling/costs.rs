//! What the steps of a write cost, from a run of the bench. Only rows whose clients are at one server, and whose partitions at one, go
//! into those of the servers: the others are there to check the simulation with.

use std::ops::Sub;

use serde_json::Value;

/// The part of following that one task does, and so one core: decoding, the index, the cache. By `perf record --call-graph dwarf` on the
/// follower of the row `fleet/at-leader`: the samples below `Following::take_all`, of 2,200. Nine tenths of them are in what is done for each
/// event, so it is taken not to become less in larger batches.
pub const SERIAL_PART: f64 = 0.56;

/// CPU time in microseconds, for writes that go together.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Cost {
    pub write: f64,
    pub batch: f64,
}

impl Cost {
    pub fn of(self, writes: usize) -> f64 {
        self.write * writes as f64 + self.batch
    }

    /// From what a write has cost in batches of two sizes: each is (writes in a batch, µs for a write).
    fn fitted([(many, cheap), (few, dear)]: [(f64, f64); 2]) -> Cost {
        let batch = (dear - cheap) / (few.recip() - many.recip());
        Cost { write: cheap - batch / many, batch }
    }

    fn for_one_of(self, writes: f64) -> f64 {
        self.write + self.batch / writes
    }
}

impl Sub for Cost {
    type Output = Cost;

    fn sub(self, other: Cost) -> Cost {
        Cost { write: self.write - other.write, batch: self.batch - other.batch }
    }
}

/// What the servers pay.
#[derive(Clone, Copy, Debug, Default)]
pub struct Costs {
    /// An owner: evaluating and committing.
    pub commit: Cost,
    /// An owner: the calls of its own clients.
    pub serve: Cost,
    /// Another server: the calls of its clients, and passing them on. What it pays for a batch the owner pays too, for each such server.
    pub forward: Cost,
    /// An owner beside the leader: asking for revisions, and telling of the events.
    pub ask: Cost,
    /// The leader: the revisions of another owner, and hearing of its events.
    pub lend: Cost,
    /// Every server: taking in what is published.
    pub follow: Cost,
    /// Sending that to one server.
    pub send: Cost,
    /// What of `follow` a server does for one event after the other, in microseconds.
    pub serial: f64,
}

/// A run of the bench, as it has written it down.
pub struct Run(Value);

/// Names of extras.
pub const COMMITTED: &str = "writes in a commit";
const PUBLISHED: &str = "in a published batch";
/// The rows whose clients and partitions are spread over all servers, and their clients.
pub const SPREAD: [(&str, usize); 2] = [("fleet/spread", 300), ("fleet/spread-24c", 24)];

impl Run {
    pub fn kept() -> Run {
        Run(serde_json::from_str(include_str!("../../results/fleet.json")).unwrap())
    }

    /// Of a row on so many servers, over its rounds.
    pub fn median(&self, row: &str, servers: usize, number: impl Fn(&Value) -> Option<f64>) -> f64 {
        let all = self.0["measurements"].as_array().unwrap().iter();
        let rounds = all.filter(|one| one["row"] == row && one["system"] == format!("tikv-{servers}"));
        let mut numbers: Vec<f64> = rounds.map(|one| number(one).unwrap()).collect();
        numbers.sort_by(f64::total_cmp);
        numbers[(numbers.len() - 1) / 2].midpoint(numbers[numbers.len() / 2])
    }

    pub fn extra(&self, row: &str, servers: usize, name: &str) -> f64 {
        self.median(row, servers, |one| one["extra"][name].as_f64())
    }

    /// What an operation has cost one of the servers; the first one leads.
    pub fn cpu(&self, row: &str, servers: usize, server: usize) -> f64 {
        match servers {
            1 => self.median(row, 1, |one| one["server_cpu_us"].as_f64()),
            _ => self.extra(row, servers, &format!("CPU µs of server {server}")),
        }
    }

    /// Of a row with two servers and of its twin with few clients, whose batches are counted as `batches`.
    fn fitted(&self, row: &str, batches: &str, cpu: impl Fn(&str) -> f64) -> Cost {
        Cost::fitted([row, &format!("{row}-24c")].map(|row| (self.extra(row, 2, batches), cpu(row))))
    }

    pub fn costs(&self) -> Costs {
        let follow = self.fitted("fleet/at-leader", PUBLISHED, |row| self.cpu(row, 2, 2));
        let send =
            self.fitted("fleet/at-owner", PUBLISHED, |row| (self.cpu(row, 7, 1) - self.cpu(row, 2, 1)) / 5.0);
        let beside_following = |row, server| {
            self.fitted(row, COMMITTED, |row| {
                let published = self.extra(row, 2, PUBLISHED);
                let sending = if server == 1 { send.for_one_of(published) } else { 0.0 };
                self.cpu(row, 2, server) - follow.for_one_of(published) - sending
            })
        };
        let forward = beside_following("fleet/forwarded", 2);
        let commit = beside_following("fleet/forwarded", 1) - Cost { write: 0.0, ..forward };
        let serve = beside_following("fleet/at-leader", 1) - commit;
        let serial = SERIAL_PART * self.cpu("fleet/at-leader", 2, 2);
        let ask = beside_following("fleet/at-owner", 2) - commit - serve;
        Costs {
            commit,
            serve,
            forward,
            ask,
            lend: beside_following("fleet/at-owner", 1),
            follow,
            send,
            serial,
        }
    }

    /// What shared the cores with the servers: the TiKV server of the tests, and the clients.
    pub fn bystanders(&self) -> Cost {
        let of = |row: &str, whose: &str| self.median(row, 2, |one| one[whose].as_f64());
        self.fitted("fleet/spread", COMMITTED, |row| of(row, "store_cpu_us") + of(row, "generator_cpu_us"))
    }
}

#[test]
fn two_sizes_of_batches_tell_the_cost_of_a_write_from_that_of_its_batch() {
    let cost = Cost { write: 30.0, batch: 200.0 };
    assert_eq!(Cost::fitted([16.0, 2.0].map(|writes| (writes, cost.for_one_of(writes)))), cost);
}
