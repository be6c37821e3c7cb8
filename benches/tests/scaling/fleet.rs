//! The way of writes through a fleet, as `docs/architecture.md` has it: each step takes its CPU time on some server's cores. Nothing
//! says how large batches are or who is the limit: that comes out.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use base::{Random, SeededRandom};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{Semaphore, watch};
use tokio::task::spawn_local;

use crate::costs::{Cost, Costs};
use crate::machine::{Moment, Process, pass, simulate};

/// Creates of 512 B in a full batch on TiKV, of 512 KiB: `TIKV_BATCH_BYTES_MAX`.
const BATCH_WRITES_MAX: usize = 700;
/// How many servers the leader sends a batch to, and each of these in turn: `FED_MAX` of the server.
pub const FED_MAX: usize = 8;
/// A server asks the leader for revisions twice in so many microseconds, for all its batches that wait.
const ASK_WINDOW_US: f64 = 1000.0;
const LEADER: usize = 0;

#[derive(Clone, Copy)]
pub struct Setup {
    pub costs: Costs,
    pub servers: usize,
    /// Each server owns as many as the others, or one more.
    pub partitions: usize,
    pub machines: Machines,
    pub load: Load,
}

#[derive(Clone, Copy)]
pub enum Machines {
    /// One for all, as in the bench. TiKV and the clients take its cores too.
    Shared { cores: usize, bystanders: Cost },
    /// One for each server, `hop_us` apart. TiKV takes the same time for every commit, and a random one more, of this mean.
    Own { cores: usize, hop_us: f64, commit_us: f64, more_us: f64 },
}

/// Clients are spread over the servers, and each write goes to any partition.
#[derive(Clone, Copy)]
pub enum Load {
    /// So many, who write again when they have their answer.
    Clients(usize),
    /// So many writes a second, each at a random time.
    Rate(f64),
}

pub struct Outcome {
    pub writes_per_sec: f64,
    pub writes_per_commit: f64,
    /// CPU microseconds of each server for a write.
    pub cpu_us: Vec<f64>,
    /// For which part of the time the last server has taken events in, one after the other.
    pub serial_part: f64,
    /// 99th percentiles in milliseconds: until the answer, and until the last server shows the write.
    pub answered_ms: f64,
    pub shown_ms: f64,
}

#[derive(Clone, Copy)]
struct Write {
    /// The server of its client.
    at: usize,
    sent: Moment,
}

/// Writes that have become visible together.
type Published = Rc<[Write]>;

struct Server {
    process: Process,
    /// What it is to take in.
    inbox: UnboundedSender<Published>,
    /// What it has to send to each whom it feeds.
    feeds: RefCell<Vec<UnboundedSender<Published>>>,
    /// When it asks the leader, or has asked last, and the time before: microseconds from the start.
    asks: Cell<[f64; 2]>,
}

/// The batches that have revisions and are not visible yet, in their order; each with its writes once it is durable.
#[derive(Default)]
struct Numbering {
    taken: u64,
    open: BTreeMap<u64, Option<Vec<Write>>>,
}

/// Since the measuring began; latencies in microseconds.
#[derive(Default)]
struct Tally {
    commits: usize,
    answered: Vec<f64>,
    shown: Vec<f64>,
}

struct Fleet {
    setup: Setup,
    started: Moment,
    random: SeededRandom,
    servers: Vec<Server>,
    bystanders: Process,
    queues: Vec<UnboundedSender<Write>>,
    numbering: RefCell<Numbering>,
    tally: watch::Sender<Tally>,
}

impl Setup {
    /// The same setup has the same outcome.
    pub fn simulate(self) -> Outcome {
        let writes = match self.load {
            Load::Clients(clients) => (6 * clients).max(2000),
            Load::Rate(_) => 2000,
        };
        simulate(async {
            let fleet = Fleet::start(self);
            // At first all clients write at the same moment.
            fleet.measure(writes / 2).await;
            fleet.measure(writes).await
        })
    }
}

impl Fleet {
    fn start(setup: Setup) -> Rc<Fleet> {
        let (Machines::Shared { cores, .. } | Machines::Own { cores, .. }) = setup.machines;
        let shared =
            matches!(setup.machines, Machines::Shared { .. }).then(|| Rc::new(Semaphore::new(cores)));
        let server = |inbox| {
            let process = Process::new(cores, shared.clone());
            Server { process, inbox, feeds: RefCell::default(), asks: Cell::new([f64::MIN; 2]) }
        };
        let (inboxes, received): (Vec<_>, Vec<_>) = (0..setup.servers).map(|_| unbounded_channel()).unzip();
        let (queues, queued): (Vec<_>, Vec<_>) = (0..setup.partitions).map(|_| unbounded_channel()).unzip();
        let fleet = Rc::new(Fleet {
            setup,
            started: Moment::now(),
            random: SeededRandom::new(1),
            servers: inboxes.into_iter().map(server).collect(),
            bystanders: Process::new(cores, shared.clone()),
            queues,
            numbering: RefCell::default(),
            tally: watch::Sender::default(),
        });
        for (server, inbox) in received.into_iter().enumerate() {
            spawn_local(fleet.clone().follow(server, inbox));
        }
        for fed in 1..setup.servers {
            spawn_local(fleet.clone().feed(fed));
        }
        for (partition, queue) in queued.into_iter().enumerate() {
            spawn_local(fleet.clone().sequence(fleet.owner_of(partition), queue));
        }
        spawn_local(fleet.clone().load());
        fleet
    }

    /// What the next so many writes come to.
    async fn measure(&self, writes: usize) -> Outcome {
        let (began, last) = (Moment::now(), self.process(self.servers.len() - 1));
        self.tally.send_replace(Tally::default());
        self.servers.iter().for_each(|server| server.process.busy.set(0.0));
        let in_order = last.busy_in_order();
        self.tally.subscribe().wait_for(|tally| tally.answered.len() >= writes).await.unwrap();
        let Tally { commits, answered, shown } = self.tally.send_replace(Tally::default());
        let writes = answered.len() as f64;
        Outcome {
            writes_per_sec: writes / began.us_ago() * 1e6,
            writes_per_commit: writes / commits as f64,
            cpu_us: self.servers.iter().map(|server| server.process.busy.get() / writes).collect(),
            serial_part: (last.busy_in_order() - in_order) / began.us_ago(),
            answered_ms: p99(answered) / 1000.0,
            shown_ms: p99(shown) / 1000.0,
        }
    }

    async fn load(self: Rc<Self>) {
        match self.setup.load {
            Load::Clients(clients) => (0..clients).for_each(|client| self.write(client % self.servers.len())),
            Load::Rate(per_sec) => loop {
                pass(self.exponential(1e6 / per_sec)).await;
                self.write(self.any_of(self.servers.len()));
            },
        }
    }

    /// A client sends a write to the server `at`. What its call costs is paid with the answer.
    fn write(self: &Rc<Self>, at: usize) {
        let (fleet, partition) = (self.clone(), self.any_of(self.queues.len()));
        spawn_local(async move {
            let write = Write { at, sent: Moment::now() };
            fleet.hop(at, fleet.owner_of(partition)).await;
            fleet.queues[partition].send(write).unwrap();
        });
    }

    /// A partition's sequencer: one batch at a time, of all that waits.
    async fn sequence(self: Rc<Self>, owner: usize, mut queue: UnboundedReceiver<Write>) {
        loop {
            let mut batch = Vec::new();
            queue.recv_many(&mut batch, BATCH_WRITES_MAX).await;
            let number = self.take_revisions(owner).await;
            self.process(owner).work(self.setup.costs.commit.of(batch.len())).await;
            match self.setup.machines {
                Machines::Shared { bystanders, .. } => self.bystanders.work(bystanders.of(batch.len())).await,
                Machines::Own { commit_us, more_us, .. } => pass(commit_us + self.exponential(more_us)).await,
            }
            spawn_local(self.clone().settle(owner, number, batch));
        }
    }

    /// Returns the batch's place in the order of revisions.
    async fn take_revisions(&self, owner: usize) -> u64 {
        if owner != LEADER {
            let (asks, now) = (&self.servers[owner].asks, self.started.us_ago());
            asks.update(
                |[last, before]| {
                    if last >= now { [last, before] } else { [now.max(before + ASK_WINDOW_US), last] }
                },
            );
            pass(asks.get()[0] - now).await;
            self.hop(owner, LEADER).await;
            self.process(LEADER).work(self.setup.costs.lend.batch / 2.0).await;
        }
        let number = self.numbering.borrow_mut().take();
        self.hop(LEADER, owner).await;
        number
    }

    /// The leader hears that a batch is durable and publishes what nothing is missing below; then its clients are answered.
    async fn settle(self: Rc<Self>, owner: usize, number: u64, batch: Vec<Write>) {
        let Costs { ask, lend, serial, .. } = self.setup.costs;
        if owner != LEADER {
            self.process(owner).work(ask.of(batch.len())).await;
            self.hop(owner, LEADER).await;
            self.process(LEADER).work(lend.of(batch.len()) - lend.batch / 2.0).await;
        }
        // The leader does a part of this side by side. Here it is no faster than its followers, which stands for the limit on writes that
        // it sets when they fall behind (ADR 0047).
        self.process(LEADER).work_in_order(serial * batch.len() as f64).await;
        let visible = self.numbering.borrow_mut().settle(number, batch.clone());
        if !visible.is_empty() {
            self.servers[LEADER].inbox.send(visible.into()).unwrap();
        }
        self.hop(LEADER, owner).await;
        self.tally.send_modify(|tally| tally.commits += 1);
        let mut by_server = BTreeMap::<_, Vec<_>>::new();
        batch.into_iter().for_each(|write| by_server.entry(write.at).or_default().push(write));
        for (at, writes) in by_server {
            spawn_local(self.clone().answer(owner, at, writes));
        }
    }

    /// The writes of a batch that came through the server `at` share their messages.
    async fn answer(self: Rc<Self>, owner: usize, at: usize, writes: Vec<Write>) {
        let Costs { serve, forward, .. } = self.setup.costs;
        if at != owner {
            self.process(owner).work(forward.batch).await;
            self.hop(owner, at).await;
        }
        self.process(at).work(if at == owner { serve } else { forward }.of(writes.len())).await;
        self.tally.send_modify(|tally| tally.answered.extend(writes.iter().map(|write| write.sent.us_ago())));
        if let Load::Clients(_) = self.setup.load {
            writes.iter().for_each(|_| self.write(at));
        }
    }

    /// A server receives all that has come for it at a time, and shows it beside receiving the next.
    async fn follow(self: Rc<Self>, server: usize, mut inbox: UnboundedReceiver<Published>) {
        let Costs { follow, serial, .. } = self.setup.costs;
        loop {
            let published = all_that_waits(&mut inbox).await;
            self.process(server).work(follow.of(published.len()) - serial * published.len() as f64).await;
            spawn_local(self.clone().show(server, published));
        }
    }

    async fn show(self: Rc<Self>, server: usize, published: Published) {
        // The leader has done that when it heard of them.
        if server != LEADER {
            self.process(server).work_in_order(self.setup.costs.serial * published.len() as f64).await;
        }
        self.servers[server].feeds.borrow().iter().for_each(|feed| feed.send(published.clone()).unwrap());
        if server == self.servers.len() - 1 {
            self.tally
                .send_modify(|tally| tally.shown.extend(published.iter().map(|write| write.sent.us_ago())));
        }
    }

    /// The stream to the server `fed`: from the leader, or from one of the first that it feeds.
    async fn feed(self: Rc<Self>, fed: usize) {
        let from = if fed <= FED_MAX { LEADER } else { 1 + fed % FED_MAX };
        let (feed, mut handed) = unbounded_channel();
        self.servers[from].feeds.borrow_mut().push(feed);
        loop {
            let (fleet, published) = (self.clone(), all_that_waits(&mut handed).await);
            self.process(from).work(self.setup.costs.send.of(published.len())).await;
            spawn_local(async move {
                fleet.hop(from, fed).await;
                fleet.servers[fed].inbox.send(published).unwrap();
            });
        }
    }

    async fn hop(&self, from: usize, to: usize) {
        if let Machines::Own { hop_us, .. } = self.setup.machines
            && from != to
        {
            pass(hop_us).await;
        }
    }

    fn process(&self, server: usize) -> &Process {
        &self.servers[server].process
    }

    /// The leader comes last: it counts itself as fuller.
    fn owner_of(&self, partition: usize) -> usize {
        (partition + 1) % self.servers.len()
    }

    fn any_of(&self, count: usize) -> usize {
        (self.random.next_u64() % count as u64) as usize
    }

    fn exponential(&self, mean: f64) -> f64 {
        const STEPS: usize = 1 << 30;
        -mean * ((self.any_of(STEPS) + 1) as f64 / STEPS as f64).ln()
    }
}

impl Numbering {
    fn take(&mut self) -> u64 {
        self.taken += 1;
        self.open.insert(self.taken, None);
        self.taken
    }

    /// Returns the writes that become visible.
    fn settle(&mut self, number: u64, batch: Vec<Write>) -> Vec<Write> {
        self.open.insert(number, Some(batch));
        let mut visible = Vec::new();
        while let Some(lowest) = self.open.first_entry().filter(|lowest| lowest.get().is_some()) {
            visible.extend(lowest.remove().into_iter().flatten());
        }
        visible
    }
}

async fn all_that_waits(channel: &mut UnboundedReceiver<Published>) -> Published {
    let mut all = Vec::new();
    channel.recv_many(&mut all, usize::MAX).await;
    all.concat().into()
}

fn p99(mut latencies: Vec<f64>) -> f64 {
    latencies.sort_by(f64::total_cmp);
    latencies[latencies.len() * 99 / 100]
}

/// Cases whose outcome is known without a simulation.
mod tests {
    use super::*;

    const FREE: Cost = Cost { write: 0.0, batch: 0.0 };

    fn setup(servers: usize, clients: usize, costs: Costs) -> Setup {
        let machines = Machines::Own { cores: 4, hop_us: 100.0, commit_us: 1000.0, more_us: 0.0 };
        Setup { costs, servers, partitions: 12, machines, load: Load::Clients(clients) }
    }

    fn is_about(found: f64, expected: f64) -> bool {
        (found / expected - 1.0).abs() < 0.1
    }

    #[test]
    fn a_write_through_the_leader_takes_its_commit_and_three_round_trips_to_the_owner() {
        let outcome = Setup { partitions: 1, ..setup(10, 1, Costs::default()) }.simulate();
        // The last server is two hops from the leader, and so is the answer.
        assert_eq!((outcome.answered_ms, outcome.shown_ms), (1.6, 1.6));
    }

    #[test]
    fn cores_add_up_and_so_do_servers() {
        let costs = Costs { commit: Cost { write: 400.0, ..FREE }, ..Costs::default() };
        let rate = |servers| Setup { partitions: 48, ..setup(servers, 500, costs) }.simulate().writes_per_sec;
        let [one, two] = [1, 2].map(rate);
        // At times nearly all clients wait for the same one of two.
        assert!(is_about(one, 10_000.0) && (1.7..2.1).contains(&(two / one)), "{one} {two}");
    }

    #[test]
    fn no_fleet_writes_more_than_one_task_takes_in() {
        let costs = Costs { follow: Cost { write: 100.0, ..FREE }, serial: 100.0, ..Costs::default() };
        for servers in [1, 4] {
            let rate = setup(servers, 500, costs).simulate().writes_per_sec;
            assert!(is_about(rate, 10_000.0), "{servers}: {rate}");
        }
    }

    #[test]
    fn a_slow_commit_holds_up_what_is_shown_of_other_partitions_and_not_their_answers() {
        let machines = Machines::Own { cores: 4, hop_us: 0.0, commit_us: 0.0, more_us: 1000.0 };
        let busy =
            Setup { machines, partitions: 1000, load: Load::Rate(50_000.0), ..setup(1, 0, Costs::default()) };
        let Outcome { writes_per_sec, answered_ms, shown_ms, .. } = busy.simulate();
        assert!(
            is_about(writes_per_sec, 50_000.0) && shown_ms > 1.3 * answered_ms,
            "{answered_ms} {shown_ms}"
        );
    }
}
