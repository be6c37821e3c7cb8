//! Where a fleet ends: a calculation over what single operations cost its servers. `docs/scaling.md` is made of it.
//!
//! To measure anew: run what the page's end says, and this.

#![allow(clippy::unwrap_used, clippy::panic, reason = "a page that cannot be written fails the test")]

use std::path::Path;

use serde_json::Value;

/// CPU time of a server for an operation, in microseconds.
#[derive(Clone, Copy)]
struct Costs {
    /// The leader, for a write of its own client to its own partition.
    own_write: f64,
    /// The leader, for a write that an owner beside it has carried out.
    adopt: f64,
    /// The leader, for each batch that it sends to one follower.
    send_batch: f64,
    /// A follower, for each event.
    follow: f64,
    /// An owner beside the leader, for a write of its own client, with following.
    owned_write: f64,
    /// A server that passes a write on to its owner, beside following.
    forward: f64,
    /// A server that does not lead, for a read of the newest.
    read: f64,
    /// The leader, for such a read of another server.
    ask: f64,
}

/// A run of the bench, as it has written it down.
struct Run(Value);

impl Run {
    fn kept() -> Run {
        Run(serde_json::from_str(include_str!("../results/fleet.json")).unwrap())
    }

    /// Of a row on so many servers, over its rounds.
    fn median(&self, row: &str, servers: u32, number: impl Fn(&Value) -> Option<f64>) -> f64 {
        let all = self.0["measurements"].as_array().unwrap().iter();
        let rounds = all.filter(|one| one["row"] == row && one["system"] == format!("tikv-{servers}"));
        let mut numbers: Vec<f64> = rounds.map(|one| number(one).unwrap()).collect();
        numbers.sort_by(f64::total_cmp);
        numbers[(numbers.len() - 1) / 2].midpoint(numbers[numbers.len() / 2])
    }

    /// What an operation has cost one of the servers; the first one leads.
    fn cpu(&self, row: &str, servers: u32, server: u32) -> f64 {
        self.median(row, servers, |one| match servers {
            1 => one["server_cpu_us"].as_f64(),
            _ => one["extra"][format!("CPU µs of server {server}")].as_f64(),
        })
    }

    fn costs(&self) -> Costs {
        let (leader, other) = (|row| self.cpu(row, 2, 1), |row| self.cpu(row, 2, 2));
        Costs {
            own_write: leader("fleet/at-leader"),
            adopt: leader("fleet/at-owner"),
            // With one client each write is a batch.
            send_batch: (self.cpu("fleet/at-owner-1c", 7, 1) - leader("fleet/at-owner-1c")) / 5.0,
            follow: other("fleet/at-leader"),
            owned_write: other("fleet/at-owner"),
            forward: other("fleet/forwarded") - other("fleet/at-leader"),
            read: other("fleet/get"),
            ask: leader("fleet/get"),
        }
    }

    /// What a create has cost all servers together.
    fn create(&self, servers: u32) -> f64 {
        self.median(CREATES, servers, |one| one["server_cpu_us"].as_f64())
    }

    fn row(&self, servers: u32) -> String {
        let rate = self.median(CREATES, servers, |one| Some(one["ops"].as_f64()? / one["seconds"].as_f64()?));
        let others: Vec<_> =
            (2..=servers).map(|other| format!("{:.0}", self.cpu(CREATES, servers, other))).collect();
        let (all, leader) = (self.create(servers), self.cpu(CREATES, servers, 1));
        format!("| {servers} | {rate:.0} | {all:.0} | {leader:.0} | {} |\n", others.join(", "))
    }
}

/// The row whose clients are spread over all servers.
const CREATES: &str = "create/512b-300c";
/// Writes that share a batch: 300 clients on 12 partitions have no more in flight for each.
const WRITES_PER_BATCH: f64 = 25.0;
/// Cores of each server.
const CORES: f64 = 8.0;
/// Key and value of an event.
const EVENT_BYTES: f64 = 582.0;
/// How many servers the leader sends a batch to, and each of these in turn: `FED_MAX` of the server.
const FED: f64 = 8.0;
const FLEETS: [u32; 4] = [1, 4, 16, 64];

/// Partitions and clients are spread evenly over so many servers.
impl Costs {
    /// What a write to the store costs the leader.
    fn leader(&self, servers: f64) -> f64 {
        let others = servers - 1.0;
        let carried_out = (self.own_write + self.adopt * others) / servers;
        let passed_on = self.forward * others / servers / servers;
        carried_out + passed_on + self.send_batch / WRITES_PER_BATCH * others.min(FED)
    }

    /// What it costs each other server, of those that pass the most on.
    fn other(&self, servers: f64) -> f64 {
        let passed_on = self.forward * (servers - 1.0) / servers;
        let told = ((servers - 1.0 - FED) / FED).ceil().clamp(0.0, FED);
        let telling = self.send_batch / WRITES_PER_BATCH * told;
        self.follow + telling + (self.owned_write - self.follow + passed_on) / servers
    }

    fn row(&self, servers: u32) -> String {
        let count = f64::from(servers);
        let (leader, other) = (self.leader(count), self.other(count));
        let writes = CORES * 1e6 / leader.max(if servers > 1 { other } else { 0.0 });
        let others = if servers > 1 { format!("{other:.0}") } else { String::new() };
        let gigabits = writes * EVENT_BYTES * (count - 1.0).min(FED) * 8.0 / 1e9;
        // The leader is asked for every read of another server.
        let by_leader = if servers > 1 { CORES * 1e6 / self.ask } else { f64::INFINITY };
        let reads = (count * CORES * 1e6 / self.read).min(by_leader);
        format!(
            "| {servers} | {leader:.0} | {others} | {:.0} | {gigabits:.1} | {:.0} |\n",
            writes / 1e3,
            reads / 1e3
        )
    }
}

fn page() -> String {
    let run = Run::kept();
    let costs @ Costs { own_write, adopt, send_batch, follow, owned_write, forward, read, ask } = run.costs();
    let rows: String = FLEETS.iter().map(|&servers| costs.row(servers)).collect();
    let together: String = (1..=4).map(|servers| run.row(servers)).collect();
    let (calculated, measured) = (costs.leader(4.0), run.cpu(CREATES, 4, 1));
    let share = 100.0 * calculated / measured;
    let times = run.create(4) / run.create(1);
    format!(
        "\
# Scaling

Where a fleet on TiKV ends, by a calculation over measured costs. [A test](../benches/tests/scaling.rs) makes this page of
[a run of the bench](../benches/results/fleet.json).
**No fleet of [more than 32 servers](performance.md#larger-fleets) has carried a load, and none has run on more than one machine.**

## What an operation costs

CPU µs of each server: creates and reads of 512 B, 300 clients, 12 partitions, on the TiKV server of the tests. The
machine has 2 cores; built by `cargo xtask dist`, medians of three rounds with 2 servers:

| who | for | µs |
|---|---|---|
| the leader | a write of its own client to its own partition | {own_write:.0} |
| the leader | a write that another server has carried out: its revision, its lease, its events | {adopt:.0} |
| the leader, or who passes it on | a batch sent to one follower, of the difference between 2 and 7 servers at one client | {send_batch:.0} |
| every other server | an event that it follows | {follow:.0} |
| an owner beside the leader | a write of its own client, with following | {owned_write:.0} |
| a server whose client writes to another one's partition | passing that on, beside following | {forward:.0} |
| a server that does not lead | a read of the newest | {read:.0} |
| the leader | being asked for that | {ask:.0} |

With one client, and so batches of one write, everything costs some ten times as much. **The machine's pace changes**: runs have differed
by half of these costs.

## Several servers on one machine

300 clients that create objects of 512 B, spread over the servers and 12 partitions, of which each server has its share before they begin; three rounds. The 2 cores of the machine are also
those of the TiKV server, which takes half of them, and of the clients: so more servers do less together.

| servers | creates a second | CPU µs for each: all servers | the leader | each other one |
|---|---|---|---|---|
{together}
**The CPU time for a write grows with the number of servers**, because each of them follows every event, and passes on most of
what its clients write: {times:.1} times with four servers what one takes. Calls that go to another server share messages
([ADR 0022](adr/0022-calls-go-to-others-together.md)).

## Where it ends

Servers of {CORES} cores, partitions and clients spread evenly, {WRITES_PER_BATCH} writes in a batch. Reads are without writes,
and writes without reads:

| servers | leader, µs for a write | every other one | thousand writes/s at most | then the leader sends, Gbit/s | thousand reads of the newest/s at most |
|---|---|---|---|---|---|
{rows}
**Take these as upper bounds.** Where the calculation can be compared, it is too good: with four servers it has {calculated:.0} µs for the leader, and above
{measured:.0} were measured. If it is off by as much with more, they end at {share:.0} % of these writes.

**The leader is the ceiling from a few servers on.** It gives out the revisions, and hears of the events of all partitions
([ADR 0014](adr/0014-owners-beside-the-leader.md)). More servers take the writing off it, until what it does for the writes of
others is all that is left. It sends events to {FED} servers, who pass them on
([ADR 0021](adr/0021-followers-pass-events-on.md)); when it sent them to all, 64 servers wrote half of what 16 did.

What would move it, in this order: events that go from the owner of a partition to the followers, so that the leader has revisions
and leases alone; reads that are answered by owners instead of the leader.

## What is assumed

- TiKV and its PD keep up. Their CPU is not in the table: [a real one](tikv.md#how-fast) took 100 µs for a create with one replica, and 270 with 1,000 regions.
- A batch lies in one region. With 1,000 a create took its server a third more.
- Cores add up: a server with {CORES} of them does {CORES} times what one does. A partition is written by one task at a time.
- An event is {EVENT_BYTES} bytes of key and value, sent to every server once, however many watchers that has.
- Passing a batch on costs a follower what sending it costs the leader. That was not measured.
- Nobody has to [catch up from the logs](limits.md), which is slower than the rates of 4 servers and more: at those none could be restarted.
- The leader stays. A new one writes all partitions itself at first.
- Transactions touch one partition. One over several fetches them back to the leader.
- The leader's share of a batch does not become cheaper with larger ones. It does.

## What is counted

`each_server_carries_out_its_share_with_one_commit_for_a_batch` runs three servers with two partitions each: all clients are at
one of them, each server carries out a third of the writes, and commits no more often than it writes. The leader is asked once
for each batch of another owner (twice if it turns out to change nothing), and a partition has one batch on its way. However many partitions a server has, their questions
go to the leader at most twice in a millisecond (`a_thousand_partitions_ask_twice_in_a_millisecond_and_none_waits_longer`;
`orlop_owner_revision_asks_total` counts them). Questions for the revision of reads are not paced: a server has two under way
at most, each for all reads that were waiting.

## Repeat it

```sh
cargo xtask bench --trained --seconds 2 --load fleet,create/512b-300c --system tikv-1,tikv-2,tikv-3,tikv-4,tikv-7
cp target/bench/result.json benches/results/fleet.json
```
"
    )
}

#[test]
fn the_page_is_the_one_that_the_calculation_makes() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/scaling.md");
    let expected = page();
    if std::fs::read_to_string(&path).unwrap_or_default() != expected {
        std::fs::write(&path, expected).unwrap();
        panic!("docs/scaling.md was not up to date. It was written anew: look at it and keep it.");
    }
}

#[test]
fn the_leader_is_the_ceiling_and_more_servers_raise_it() {
    let measured = Run::kept().costs();
    let costs = FLEETS.map(|servers| measured.leader(f64::from(servers)));
    assert!(costs.is_sorted_by(|fewer, more| fewer > more), "{costs:?}");
    assert!(FLEETS[1..].iter().all(|&count| measured.leader(count.into()) > measured.other(count.into())));
}
