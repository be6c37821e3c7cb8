//! Leader and owner of a partition as each of them sees the other, where one of them is late or its messages are lost.

use std::assert_matches;
use std::cell::Cell;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use base::{Clock, ManualClock, SeededRandom, Shutdown, Supervisor};
use engine::fault::{CommitFault, FaultEngine, ReadFault};
use engine::{Engine, MemoryEngine};
use futures_util::FutureExt;
use futures_util::future::{join, join3};
use layout::log::{Epoch, Incarnation, PartitionId, Slot};
use layout::map::PartitionMap;
use layout::system::Alarm;
use model::{DeleteOp, EventBatch, KeyRange, LeaseId, LeaseTtl, Op, RangeOp, ReadRevision, Revision, Txn};
use partition::{
    Assignments, BatchLimits, Before, Detached, FromOwner, Grant, Presence, Proof, ReadFailure, Settings,
    Settled, SplitFailure, Store, Tenure, ToOwner, TxnFailure, World,
};
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};

use crate::common::{
    Machine, USER, delete, delete_op, forgetful, key, put, put_op, retentive, settle, space,
};
use crate::settling::Noting;
use crate::turns::{large, narrow};

/// The leader's end of a line to an owner.
struct Leader<'a> {
    machine: &'a Machine,
    says: UnboundedSender<ToOwner>,
    hears: UnboundedReceiver<FromOwner>,
}

impl Leader<'_> {
    /// Assigns the partition behind its newest slot, for the so-manieth time.
    async fn assign(&mut self, time: u32) -> Tenure {
        self.assign_one(USER, time).await
    }

    async fn assign_one(&mut self, partition: PartitionId, time: u32) -> Tenure {
        let epoch = Epoch::in_term(Epoch(self.machine.store.term()), time).unwrap();
        let tenure = Tenure { partition, epoch };
        let (slot, record) = self.machine.slots(partition).await.pop().unwrap();
        let before =
            Before { slot, revision: record.revision, partitions: self.machine.settings.partitions.count() };
        self.says.send(ToOwner::Assign(tenure, before)).unwrap();
        assert_matches!(self.hears.recv().await, Some(FromOwner::Owns(of)) if of == tenure);
        tenure
    }

    /// Whoever asks for revisions next, and the number of the question.
    async fn asked(&mut self) -> (Tenure, u64) {
        loop {
            match self.hears.recv().await.unwrap() {
                FromOwner::Take(tenure, request, ..) => return (tenure, request),
                _ => continue,
            }
        }
    }
}

/// Plays `script` with an owner and the leader's end of its line.
async fn with_owner(script: impl AsyncFnOnce(&Machine, Leader<'_>)) {
    let machine = Machine::start(retentive()).await;
    machine.put("a", "old").await;
    let (owner, _candidate) = machine.follower(2).await;
    as_owner(&machine, &owner, script).await;
}

async fn as_owner(machine: &Machine, owner: &Machine, script: impl AsyncFnOnce(&Machine, Leader<'_>)) {
    let (says, from_leader) = mpsc::unbounded_channel();
    let (to_leader, hears) = mpsc::unbounded_channel();
    let leader = Leader { machine, says, hears };
    tokio::join!(owner.store.own(from_leader, to_leader), script(owner, leader));
}

/// The leader has taken the partition back from an owner that was late, and given it to the same one again.
#[tokio::test]
async fn a_tenure_that_ends_late_leaves_the_next_one_as_it_is() {
    with_owner(async |owner, mut leader| {
        let first = leader.assign(1).await;
        let second = leader.assign(2).await;
        for tenure in [first, second] {
            let refusing = async {
                let (asks, request) = leader.asked().await;
                assert_eq!(asks, tenure);
                let over = Err("it is over".to_owned());
                leader.says.send(ToOwner::Granted(tenure, request, over)).unwrap();
            };
            let (refused, ()) = tokio::join!(owner.txn(put("a", "new")), refusing);
            assert_eq!(refused.unwrap_err(), TxnFailure::Elsewhere);
            settle().await;
        }
    })
    .await;
}

#[tokio::test]
async fn no_write_waits_at_an_owner_that_was_recalled_while_it_took_the_partition_up() {
    with_owner(async |owner, mut leader| {
        let first = leader.assign(1).await;
        let meanwhile = async {
            let (_, request) = leader.asked().await;
            let (takeover, says) = (owner.engine.hold_next_commit(), leader.says.clone());
            let recall_both = async move {
                takeover.reached().await;
                for epoch in [first.epoch, Epoch(first.epoch.0 + 1)] {
                    says.send(ToOwner::Recall(Tenure { epoch, ..first })).unwrap();
                }
                settle().await;
            };
            join(leader.assign(2), recall_both).await;
            tokio::select! {
                biased;
                refused = owner.txn(put("a", "new")) => assert_eq!(refused, Err(TxnFailure::Elsewhere)),
                () = settle() => panic!("it waits behind what is stuck"),
            }
            leader.says.send(ToOwner::Granted(first, request, Err("it is over".to_owned()))).unwrap();
        };
        join(owner.txn(put("a", "stuck")), meanwhile).await.0.unwrap_err();
    })
    .await;
}

#[tokio::test]
async fn writes_that_wait_behind_a_stuck_batch_go_to_the_next_owner_when_the_partition_is_recalled() {
    with_owner(async |owner, mut leader| {
        let tenure = leader.assign(1).await;
        let meanwhile = async {
            let (_, request) = leader.asked().await;
            let mut behind = pin!(owner.txn(put("a", "behind")));
            assert!((&mut behind).now_or_never().is_none());
            leader.says.send(ToOwner::Recall(tenure)).unwrap();
            settle().await;
            assert_eq!(behind.now_or_never(), Some(Err(TxnFailure::Elsewhere)));
            leader.says.send(ToOwner::Granted(tenure, request, Err("it is over".to_owned()))).unwrap();
        };
        join(owner.txn(put("a", "stuck")), meanwhile).await.0.unwrap_err();
    })
    .await;
}

#[tokio::test]
async fn a_batch_that_waits_for_its_turn_is_not_begun_once_its_partition_is_recalled() {
    let machine = Machine::start(narrow(&["b"])).await;
    let (owner, _candidate) = machine.follower_by(Arc::new(ManualClock::default()), 2).await;
    as_owner(&machine, &owner, async |owner, mut leader| {
        let (first, second) = (leader.assign(1).await, leader.assign_one(PartitionId::at(1), 1).await);
        let write = |name| owner.txn(put(name, &large()));
        let script = async move {
            assert_eq!(leader.asked().await.0, first);
            let recall = async {
                settle().await;
                leader.says.send(ToOwner::Recall(second)).unwrap();
            };
            assert_eq!(join(write("b"), recall).await.0, Err(TxnFailure::Elsewhere));
            assert_matches!(leader.hears.recv().await, Some(FromOwner::Released(of)) if of == second);
        };
        join(write("a"), script).await.0.unwrap_err();
    })
    .await;
}

/// By then the leader may have ended the lease itself, and another one may have its id.
#[tokio::test]
async fn keys_of_a_lease_are_not_deleted_in_a_later_tenure_than_that_was_asked_in() {
    with_owner(async |owner, mut leader| {
        let first = leader.assign(1).await;
        let meanwhile = async {
            let (_, request) = leader.asked().await;
            leader.says.send(ToOwner::DeleteAttached(first, 1, LEASE, 10)).unwrap();
            settle().await;
            leader.says.send(ToOwner::Recall(first)).unwrap();
            settle().await;
            while leader.hears.try_recv().is_ok() {}
            leader.assign(2).await;
            leader.says.send(ToOwner::Granted(first, request, Err("it is over".to_owned()))).unwrap();
        };
        join(owner.txn(put("a", "stuck")), meanwhile).await.0.unwrap_err();
        settle().await;
        while let Ok(said) = leader.hears.try_recv() {
            assert_matches!(said, FromOwner::Released(_));
        }
    })
    .await;
}

/// R10. An owner that does not lead holds nothing up; a hold that it takes as the leader comes too late for what it had begun before.
#[tokio::test]
async fn an_older_range_that_is_read_once_its_owner_leads_misses_no_key_that_was_reclaimed_meanwhile() {
    let machine = Machine::start(forgetful()).await;
    machine.put("a", "old").await;
    let older = machine.put("b", "old").await;
    machine.put("a", "new").await;
    let newest = machine.put("a", "newer").await.get();
    let (owner, candidate) = machine.follower(2).await;
    let (says, from_leader) = mpsc::unbounded_channel();
    let (to_leader, hears) = mpsc::unbounded_channel();
    let mut leader = Leader { machine: &machine, says, hears };
    let range = RangeOp { revision: ReadRevision::At(older), ..RangeOp::of(KeyRange::all()) };
    let keys = &owner.store.keys;
    let script = async move {
        leader.assign(1).await;
        let granting = async {
            let (tenure, request) = leader.asked().await;
            leader.says.send(ToOwner::Granted(tenure, request, grant_of(newest, newest))).unwrap();
        };
        join(keys.carry_out(Txn::only(Op::Range(range)), Duration::MAX), granting).await.0.unwrap()
    };
    let (_, unread) = join(owner.store.own(from_leader, to_leader), script).await;
    machine.compact(newest).await;
    candidate.lead().await.unwrap();
    assert_eq!(unread.load().await, Err(ReadFailure::Compacted(Revision::new(newest)).into()));
}

fn grant_of(first: i64, newest: i64) -> Result<Grant, String> {
    let (first, newest) = (Revision::new(first), Revision::new(newest));
    Ok(Grant { taker: 1, first, newest, compacted: None, attachable: Vec::new(), alarms: Vec::new() })
}

#[tokio::test]
async fn a_partition_is_not_taken_up_while_a_batch_of_the_one_that_it_was_split_off_is_stuck() {
    with_owner(async |owner, mut leader| {
        leader.assign(1).await;
        let hold = owner.engine.hold_next_commit();
        let split = async {
            let (tenure, request) = leader.asked().await;
            leader.says.send(ToOwner::Granted(tenure, request, grant_of(3, 2))).unwrap();
            hold.reached().await;
            let next = leader.machine.rival().await.unwrap();
            let partition = next.store.keys.split(key("m")).await.unwrap();
            let child = Tenure { partition, epoch: Epoch::in_term(Epoch(next.store.term()), 5).unwrap() };
            let (slot, _) = *next.slots(partition).await.last().unwrap();
            let before = Before { slot, revision: Revision::new(2), partitions: 2 };
            leader.says.send(ToOwner::Assign(child, before)).unwrap();
            let answer = leader.hears.recv().await.unwrap();
            assert_matches!(answer, FromOwner::Released(of) if of == child);
            hold.release();
        };
        let (stuck, ()) = tokio::join!(owner.txn(put("z", "never")), split);
        assert_eq!(stuck.unwrap_err(), TxnFailure::Elsewhere);
    })
    .await;
}

#[tokio::test]
async fn an_owner_prepares_its_commit_while_it_asks_for_revisions() {
    with_owner(async |owner, mut leader| {
        leader.assign(1).await;
        let granting = async {
            let Some(FromOwner::Take(tenure, request, 1, _, Proof::Slot)) = leader.hears.recv().await else {
                panic!()
            };
            let prepared = owner.engine.prepared();
            leader.says.send(ToOwner::Granted(tenure, request, grant_of(3, 2))).unwrap();
            let Some(FromOwner::Settle(_, request, settled)) = leader.hears.recv().await else { panic!() };
            assert_eq!(prepared, Some(space().log_key(USER, settled.slot)));
            leader.says.send(ToOwner::Settled(tenure, request)).unwrap();
        };
        join(owner.txn(put("a", "new")), granting).await.0.unwrap();
    })
    .await;
}

/// R1. The revisions may be those of a leader that was deposed, and no slot is written that would show it.
#[tokio::test]
async fn an_owner_that_has_taken_revisions_and_changed_nothing_asks_again_before_it_answers() {
    with_owner(async |owner, mut leader| {
        leader.assign(1).await;
        for (word, expected) in
            [(grant_of(2, 2), Ok(2)), (Err("no lease".to_owned()), Err(TxnFailure::Elsewhere))]
        {
            let granting = async {
                let (tenure, request) = leader.asked().await;
                leader.says.send(ToOwner::Granted(tenure, request, grant_of(3, 2))).unwrap();
                settle().await;
                assert!(
                    matches!(leader.hears.try_recv(), Ok(FromOwner::Settle(..))),
                    "nobody waits for 3 meanwhile"
                );
                let Ok(FromOwner::Take(_, request, 0, _, Proof::Grant)) = leader.hears.try_recv() else {
                    panic!()
                };
                leader.says.send(ToOwner::Granted(tenure, request, word)).unwrap();
            };
            let (answer, ()) = join(owner.txn(delete("absent")), granting).await;
            assert_eq!(answer.map(|outcome| outcome.revision.get()), expected);
        }
    })
    .await;
}

#[tokio::test]
async fn an_owner_that_slept_over_a_split_shows_nothing_later_than_it_says() {
    with_owner(async |owner, mut leader| {
        leader.assign(1).await;
        let sleep = async {
            let (tenure, request) = leader.asked().await;
            let next = leader.machine.rival().await.unwrap();
            next.store.keys.split(key("m")).await.unwrap();
            let later = next.put("z", "later").await;
            owner.store.keys.look_for_partitions(2).await.unwrap();
            owner.store.replica().catch_up(later).await.unwrap();
            leader.says.send(ToOwner::Granted(tenure, request, grant_of(9, 2))).unwrap();
        };
        let success = vec![Op::Range(RangeOp::of(KeyRange::single(&key("z")))), delete_op("absent")];
        let (looked, ()) = tokio::join!(owner.txn(Txn { success, ..Txn::default() }), sleep);
        assert_eq!(looked, Err(TxnFailure::Elsewhere));
    })
    .await;
}

#[tokio::test]
async fn a_batch_that_the_leader_has_found_by_itself_is_answered() {
    with_owner(async |owner, mut leader| {
        leader.assign(1).await;
        let mut writing = Box::pin(owner.txn(put("a", "new")));
        let found = async {
            let (tenure, request) = leader.asked().await;
            let (first, newest) = (Revision::new(3), Revision::new(2));
            leader.says.send(ToOwner::Granted(tenure, request, grant_of(3, 2))).unwrap();
            let Some(FromOwner::Settle(_, _, settled)) = leader.hears.recv().await else { panic!() };
            // Nobody answers that: the partition was taken back meanwhile, and the batch found in the log.
            settle().await;
            EventBatch { after: newest, revision: first, events: settled.events }
        };
        let batch = tokio::select! {
            biased;
            _ = &mut writing => panic!("the leader would confirm reads without it"),
            batch = found => batch,
        };
        owner.store.replica().apply(Arc::new(batch)).await;
        assert_eq!(writing.await.unwrap().revision, Revision::new(3));
    })
    .await;
}

/// The world of a process whose clock moves as the test says.
pub fn world(engine: Arc<dyn Engine>, clock: Arc<ManualClock>, seed: u64) -> World {
    let random = Arc::new(SeededRandom::new(seed));
    World { engine, clock, random, supervisor: Supervisor::new(Shutdown::new()) }
}

/// A store on a clock of its own.
async fn leader_on(clock: Arc<ManualClock>) -> Store {
    Store::open(world(Arc::new(MemoryEngine::new()), clock, 1), retentive()).await.unwrap()
}

/// A way to this engine, on which time passes as the clock says.
pub fn way_to(engine: Arc<MemoryEngine>, clock: &Arc<ManualClock>) -> Arc<FaultEngine> {
    let clock = clock.clone();
    let delay = move |length| -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let clock = clock.clone();
        Box::pin(async move { clock.sleep(length).await })
    };
    Arc::new(FaultEngine::with_delay(engine, Arc::new(delay)))
}

/// Lets everybody do what there is to do, again and again while so much time passes.
pub async fn pass(clock: &ManualClock, length: Duration) {
    let end = clock.now() + length;
    settle().await;
    while clock.now() < end {
        clock.advance(Duration::from_millis(250).min(end - clock.now()));
        settle().await;
    }
}

/// A leader that has lent the lower of two partitions, and the owner, each with a way of its own to the engine.
pub struct Lent {
    pub clock: Arc<ManualClock>,
    pub leader: (Store, Arc<FaultEngine>),
    pub owner: (Store, Arc<FaultEngine>),
    /// Whether the owner hears that it has to give the partition back.
    pub hears_recalls: Cell<bool>,
}

impl Lent {
    /// Writes at the owner, whose engine takes so long for it.
    async fn put_in(&self, length: Duration) {
        let (owner, engine) = &self.owner;
        engine.script_commits([CommitFault::Delay(length)]);
        let (written, ()) = tokio::join!(owner.keys.txn(put("a", "x")), pass(&self.clock, length));
        written.unwrap();
    }

    /// Who owns the partition, and how often it was lent to the owner in vain.
    async fn state(&self) -> (Option<Incarnation>, u32) {
        settle().await;
        let (assignments, owner) = (self.leader.0.assignments(), self.owner.0.incarnation);
        (assignments.owner_of(0), assignments.failures(owner))
    }
}

pub async fn with_lent(script: impl AsyncFnOnce(&Lent)) {
    with_lent_by(retentive(), script).await;
}

async fn with_lent_by(settings: Settings, script: impl AsyncFnOnce(&Lent)) {
    let (clock, memory) = (Arc::<ManualClock>::default(), Arc::new(MemoryEngine::new()));
    let settings = Settings { partitions: PartitionMap::split_at(&[key("m")]).unwrap(), ..settings };
    let (first, second) = (way_to(memory.clone(), &clock), way_to(memory, &clock));
    let leader = Store::open(world(first.clone(), clock.clone(), 1), settings.clone()).await.unwrap();
    let joining = Store::join(world(second.clone(), clock.clone(), 2), settings, Presence::default());
    let (owner, _candidate) = joining.await.unwrap();
    let (to_owner, mut on_the_way) = mpsc::unbounded_channel();
    let (arrives, from_leader) = mpsc::unbounded_channel();
    let (to_leader, from_owner) = mpsc::unbounded_channel();
    let hears_recalls = Cell::new(true);
    let lent = Lent { clock, leader: (leader.clone(), first), owner: (owner.clone(), second), hears_recalls };
    let carry = async {
        while let Some(word) = on_the_way.recv().await {
            if lent.hears_recalls.get() || !matches!(word, ToOwner::Recall(_)) {
                arrives.send(word).unwrap();
            }
        }
    };
    let (assignments, member) = (leader.assignments(), owner.incarnation);
    let script = async {
        settle().await;
        assert!(assignments.assign(0, Some(member)));
        assignments.owners().wait_for(|owners| owners[0] == Some(member)).await.unwrap();
        script(&lent).await;
    };
    tokio::select! {
        () = assignments.serve(member, from_owner, to_owner) => panic!("the line has ended"),
        () = carry => panic!("the line has ended"),
        () = owner.own(from_leader, to_leader) => panic!("the line has ended"),
        () = script => {}
    }
}

const SLOW: Duration = Duration::from_secs(2);

#[tokio::test]
async fn an_owner_that_is_slow_with_one_batch_after_another_has_to_give_its_partition_back() {
    with_lent(async |lent| {
        let owner = lent.owner.0.incarnation;
        for length in [SLOW, SLOW, SLOW, SLOW, Duration::ZERO, SLOW, SLOW, SLOW, SLOW] {
            lent.put_in(length).await;
        }
        assert_eq!(lent.state().await, (Some(owner), 0), "there was a quick one between them");
        lent.put_in(SLOW).await;
        assert_eq!(lent.state().await, (None, 1));
        lent.leader.0.keys.txn(put("a", "x")).await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn an_owner_refuses_what_an_alarm_forbids_from_the_moment_on_that_it_is_raised() {
    with_lent(async |lent| {
        let (system, owner) = (&lent.leader.0.system, &lent.owner.0.keys);
        let refused = |alarm| Some(TxnFailure::Alarm(alarm));
        owner.txn(put("a", "1")).await.unwrap();
        system.raise(Alarm::NoSpace).await.unwrap();
        assert_eq!(owner.txn(put("a", "2")).await.err(), refused(Alarm::NoSpace));
        owner.txn(delete("a")).await.unwrap();
        system.raise(Alarm::Corrupt).await.unwrap();
        assert_eq!(owner.txn(delete("a")).await.err(), refused(Alarm::Corrupt));
        for alarm in [Alarm::NoSpace, Alarm::Corrupt] {
            system.clear(alarm).await.unwrap();
        }
        owner.txn(put("a", "3")).await.unwrap();
    })
    .await;
}

const LEASE: LeaseId = LeaseId(1);

#[tokio::test]
async fn an_owner_puts_nothing_on_a_lease_whose_revocation_has_begun() {
    with_lent(async |lent| {
        let (system, owner) = (&lent.leader.0.system, &lent.owner.0.keys);
        let attach = || owner.txn(Txn::only(put_op("a", "x", LEASE)));
        system.grant(LEASE, LeaseTtl::clamped(60, 1).unwrap()).await.unwrap();
        attach().await.unwrap();
        system.begin_revoke(LEASE).await.unwrap();
        assert_eq!(attach().await, Err(TxnFailure::LeaseNotFound));
    })
    .await;
}

#[tokio::test]
async fn a_lease_ends_only_after_what_an_owner_was_allowed_to_put_on_it() {
    with_lent(async |lent| {
        let (Store { system, keys, .. }, (owner, engine)) = (&lent.leader.0, &lent.owner);
        system.grant(LEASE, LeaseTtl::clamped(60, 1).unwrap()).await.unwrap();
        let hold = engine.hold_next_commit();
        let (attached, detached) = tokio::join!(owner.keys.txn(Txn::only(put_op("a", "x", LEASE))), async {
            hold.reached().await;
            system.begin_revoke(LEASE).await.unwrap();
            let release = async {
                settle().await;
                hold.release();
            };
            tokio::join!(keys.delete_attached(LEASE, 10), release).0
        });
        attached.unwrap();
        assert_eq!(detached, Ok(Detached { deleted: 0, left: 1 }));
        assert_eq!(keys.delete_attached(LEASE, 10).await, Ok(Detached { deleted: 1, left: 0 }));
    })
    .await;
}

/// Its turn is wanted by other leases.
#[tokio::test]
async fn an_owner_is_not_asked_again_and_again_for_keys_of_a_lease_that_it_cannot_write() {
    with_lent(async |lent| {
        let (Store { system, keys, .. }, (owner, engine)) = (&lent.leader.0, &lent.owner);
        system.grant(LEASE, LeaseTtl::clamped(60, 1).unwrap()).await.unwrap();
        owner.keys.txn(Txn::only(put_op("a", "x", LEASE))).await.unwrap();
        engine.take_down([space().index_span().into()]);
        let detached = within(&lent.clock, SLOW, keys.delete_attached(LEASE, 10)).await;
        assert_matches!(detached, Err(TxnFailure::Unavailable(_)));
    })
    .await;
}

/// What `work` comes to, which must not take longer than `length`.
async fn within<T>(clock: &ManualClock, length: Duration, work: impl Future<Output = T>) -> T {
    tokio::select! {
        done = work => done,
        () = pass(clock, length) => panic!("not done in {length:?}"),
    }
}

#[tokio::test]
async fn a_partition_that_cannot_be_taken_back_holds_up_no_other_one_for_long() {
    let clock = Arc::<ManualClock>::default();
    let engine = way_to(Arc::new(MemoryEngine::new()), &clock);
    let settings = Settings { partitions: PartitionMap::split_at(&[key("m")]).unwrap(), ..retentive() };
    let leader = Store::open(world(engine.clone(), clock.clone(), 1), settings).await.unwrap();
    let (keys, assignments, member) = (&leader.keys, leader.assignments(), Incarnation(7));
    leader.system.grant(LEASE, LeaseTtl::clamped(60, 1).unwrap()).await.unwrap();
    keys.txn(Txn::only(put_op("z", "x", LEASE))).await.unwrap();
    let takeover = engine.hold_next_commit();
    let (says, from_member) = mpsc::unbounded_channel();
    let (to_member, _hears) = mpsc::unbounded_channel();
    tokio::join!(assignments.serve(member, from_member, to_member), async {
        settle().await;
        assert!(assignments.assign(1, Some(member)));
        drop(says);
    });
    takeover.reached().await;

    let both = || keys.txn(Txn { success: vec![delete_op("a"), delete_op("z")], ..Txn::default() });
    let behind_it = async {
        settle().await;
        keys.txn(put("a", "x")).await
    };
    let (first, lower) = within(&clock, Duration::from_secs(6), join(both(), behind_it)).await;
    assert_matches!(&first, Err(TxnFailure::Unavailable(_)));
    lower.unwrap();
    let at_once = join3(both(), keys.delete_attached(LEASE, 10), keys.split(key("t")));
    let (second, detached, split) = within(&clock, Duration::ZERO, at_once).await;
    assert!(second.is_err() && split.is_err(), "nobody waits for it any more");
    assert_eq!(detached.unwrap_err(), first.unwrap_err(), "and all are told why");
    for key in ["b", "c", "d"] {
        keys.txn(Txn::only(put_op(key, "x", LEASE))).await.unwrap();
    }
    while keys.delete_attached(LEASE, 1).await.is_ok() {}
    assert_eq!(keys.attached(LEASE), ["z"], "the others go without a pause");

    takeover.release();
    settle().await;
    assert_eq!(keys.delete_attached(LEASE, 10).await, Ok(Detached { deleted: 1, left: 0 }));
    both().await.unwrap();
}

#[tokio::test]
async fn a_lease_does_not_wait_for_an_owner_that_has_gone_while_its_partition_cannot_be_taken_back() {
    let clock = Arc::<ManualClock>::default();
    let engine = way_to(Arc::new(MemoryEngine::new()), &clock);
    let leader = Store::open(world(engine.clone(), clock.clone(), 1), retentive()).await.unwrap();
    let (keys, assignments, member) = (&leader.keys, leader.assignments(), Incarnation(7));
    leader.system.grant(LEASE, LeaseTtl::clamped(60, 1).unwrap()).await.unwrap();
    keys.txn(Txn::only(put_op("a", "x", LEASE))).await.unwrap();
    let takeover = engine.hold_next_commit();
    let lent = over_a_line(assignments, member, async |tenure, says, hears| {
        says.send(FromOwner::Owns(tenure)).unwrap();
        assert_matches!(hears.recv().await, Some(ToOwner::DeleteAttached(..)));
    });
    let revocation = async {
        assignments.owners().wait_for(|owners| owners[0] == Some(member)).await.unwrap();
        within(&clock, Duration::from_secs(6), keys.delete_attached(LEASE, 10)).await.unwrap_err();
        takeover.release();
    };
    tokio::join!(lent, revocation);
    assert_eq!(keys.delete_attached(LEASE, 10).await, Ok(Detached { deleted: 1, left: 0 }));
}

/// Else it would go on taking writes for all its partitions, and wait for revisions that nobody gives.
#[tokio::test]
async fn an_owner_that_was_silent_hears_of_the_end_before_its_partition_is_taken_back() {
    let clock = Arc::<ManualClock>::default();
    let engine = way_to(Arc::new(MemoryEngine::new()), &clock);
    let leader = Store::open(world(engine.clone(), clock.clone(), 1), retentive()).await.unwrap();
    let (assignments, member) = (leader.assignments(), Incarnation(7));
    let ((to_owner, mut hears), (says, from_owner)) = (mpsc::unbounded_channel(), mpsc::unbounded_channel());
    let taking_back = engine.hold_next_commit();
    tokio::join!(assignments.serve(member, from_owner, to_owner), async {
        assert!(assignments.assign(0, Some(member)));
        let Some(ToOwner::Assign(tenure, _)) = hears.recv().await else { panic!("it is assigned") };
        says.send(FromOwner::Owns(tenure)).unwrap();
        drop(says);
        taking_back.reached().await;
        settle().await;
        assert!(hears.is_closed());
        taking_back.release();
    });
}

#[tokio::test]
async fn however_often_it_is_tried_a_partition_is_taken_back_at_the_next_epoch() {
    let clock = Arc::<ManualClock>::default();
    let engine = way_to(Arc::new(MemoryEngine::new()), &clock);
    let leader = Store::open(world(engine.clone(), clock.clone(), 1), retentive()).await.unwrap();
    let mut epochs = Vec::new();
    for _ in 0..2 {
        let lent = over_a_line(leader.assignments(), Incarnation(7), async |tenure, _, _| {
            epochs.push(tenure.epoch);
            engine.script_commits([CommitFault::NoSpace; 5]);
        });
        within(&clock, Duration::from_secs(60), lent).await;
    }
    assert_eq!(epochs[1].0, epochs[0].0 + 2, "one to take it back, and one to give it away");
}

#[tokio::test]
async fn no_revisions_are_lent_over_a_line_that_has_ended() {
    let clock = Arc::<ManualClock>::default();
    let engine = way_to(Arc::new(MemoryEngine::new()), &clock);
    let settings = Settings { partitions: PartitionMap::split_at(&[key("m")]).unwrap(), ..retentive() };
    let leader = Store::open(world(engine.clone(), clock.clone(), 1), settings).await.unwrap();
    let taking_back = engine.hold_next_commit();
    let lent = over_a_line(leader.assignments(), Incarnation(7), async |tenure, says, _| {
        says.send(FromOwner::Owns(tenure)).unwrap();
        says.send(FromOwner::Take(tenure, 1, 1, Vec::new(), Proof::Slot)).unwrap();
    });
    tokio::join!(lent, async {
        taking_back.reached().await;
        let elsewhere = leader.keys.txn(put("z", "x")).await.unwrap();
        settle().await;
        assert_eq!(leader.keys.published(), elsewhere.revision);
        taking_back.release();
    });
    assert_eq!(leader.assignments().fetched(0), 0, "the partition is not to blame");
}

#[tokio::test]
async fn an_owner_without_keys_of_a_lease_hears_nothing_of_its_end() {
    let leader = leader_on(Arc::default()).await;
    leader.system.grant(LEASE, LeaseTtl::clamped(60, 1).unwrap()).await.unwrap();
    over_a_line(leader.assignments(), Incarnation(7), async |tenure, says, hears| {
        says.send(FromOwner::Owns(tenure)).unwrap();
        settle().await;
        tokio::select! {
            heard = hears.recv() => panic!("{heard:?}"),
            detached = leader.keys.delete_attached(LEASE, 10) => assert_eq!(detached.unwrap().left, 0),
        }
    })
    .await;
}

#[tokio::test]
async fn an_owner_keeps_its_partition_while_the_leader_is_as_slow() {
    with_lent(async |lent| {
        let (leader, engine) = &lent.leader;
        let hold = engine.hold_next_commit();
        let (written, ()) = tokio::join!(leader.keys.txn(put("z", "x")), async {
            hold.reached().await;
            for _ in 0..6 {
                lent.put_in(SLOW).await;
            }
            assert_eq!(lent.state().await, (Some(lent.owner.0.incarnation), 0));
            hold.release();
        });
        written.unwrap();
        for _ in 0..5 {
            lent.put_in(SLOW).await;
        }
        assert_eq!(lent.state().await, (None, 1));
    })
    .await;
}

/// The leader cannot tell whether its answer has arrived, and what the owner does with it.
#[tokio::test]
async fn nothing_is_read_above_revisions_that_are_on_their_way_to_an_owner() {
    let settings = Settings { partitions: PartitionMap::split_at(&[key("m")]).unwrap(), ..retentive() };
    let world = world(Arc::new(MemoryEngine::new()), Arc::default(), 1);
    let leader = Store::open(world, settings).await.unwrap();
    over_a_line(leader.assignments(), Incarnation(7), async |tenure, says, hears| {
        says.send(FromOwner::Owns(tenure)).unwrap();
        says.send(FromOwner::Take(tenure, 1, 1, Vec::new(), Proof::Slot)).unwrap();
        let Some(ToOwner::Granted(_, 1, Ok(Grant { taker, .. }))) = hears.recv().await else { panic!() };
        let written = leader.keys.txn(put("z", "1")).await.unwrap().revision;
        let mut newest = pin!(leader.keys.view(ReadRevision::Latest));
        let mut at_written = pin!(leader.keys.serializable_view(ReadRevision::At(written)));
        for _ in 0..2 {
            assert!(newest.as_mut().now_or_never().is_none(), "R29");
            assert!(at_written.as_mut().now_or_never().is_none(), "R6");
            settle().await;
        }
        let unused = Settled { taker, slot: Slot(0), events: Vec::new() };
        says.send(FromOwner::Settle(tenure, 0, unused)).unwrap();
        assert_eq!([newest.await.unwrap().revision(), at_written.await.unwrap().revision()], [written; 2]);
    })
    .await;
}

/// It reaches the leader, and not the engine: so it is there, and what it has begun comes to no end.
#[tokio::test]
async fn an_owner_that_does_not_get_done_holds_nobody_up_for_long() {
    let clock = Arc::new(ManualClock::default());
    let leader = leader_on(clock.clone()).await;
    let (assignments, member) = (leader.assignments(), Incarnation(7));
    over_a_line(assignments, member, async |tenure, says, hears| {
        says.send(FromOwner::Owns(tenure)).unwrap();
        says.send(FromOwner::Take(tenure, 1, 1, Vec::new(), Proof::Slot)).unwrap();
        assert_matches!(hears.recv().await, Some(ToOwner::Granted(_, 1, Ok(_))));
        assert_eq!(assignments.failures(member), 0);
        while !assignments.is_here(0) {
            clock.advance(Duration::from_secs(1));
            settle().await;
        }
        assert_eq!(hears.recv().await, Some(ToOwner::Recall(tenure)));
        assert_eq!(assignments.failures(member), 1);
        assert!(clock.now() <= Duration::from_secs(15), "{:?}", clock.now());
        let done = leader.keys.txn(put("a", "x")).await.unwrap();
        leader.keys.confirm().await.unwrap();
        assert_eq!(leader.keys.published(), done.revision);

        // One that gives back at once what it was given could not take it over.
        assert!(assignments.assign(0, Some(member)));
        let Some(ToOwner::Assign(tenure, _)) = hears.recv().await else { panic!() };
        says.send(FromOwner::Released(tenure)).unwrap();
        while !assignments.is_here(0) {
            settle().await;
        }
        assert_eq!(assignments.failures(member), 2);
    })
    .await;
}

/// Whichever read it sleeps over. The next leader gives out the same revisions again, as nobody has seen them.
#[tokio::test]
async fn a_leader_that_sleeps_while_it_takes_a_partition_back_takes_nothing_of_the_next_one_for_its_owners() {
    for reads_before in 0..12 {
        let (clock, memory) = (Arc::<ManualClock>::default(), Arc::new(MemoryEngine::new()));
        let settings = Settings { partitions: PartitionMap::split_at(&[key("m")]).unwrap(), ..retentive() };
        let engine = way_to(memory.clone(), &clock);
        let leader = Store::open(world(engine.clone(), clock.clone(), 1), settings.clone()).await.unwrap();
        let over = Shutdown::new();
        let lending = over_a_line(leader.assignments(), Incarnation(7), async |tenure, says, hears| {
            says.send(FromOwner::Owns(tenure)).unwrap();
            says.send(FromOwner::Take(tenure, 1, 2, Vec::new(), Proof::Slot)).unwrap();
            assert_matches!(hears.recv().await, Some(ToOwner::Granted(_, 1, Ok(_))));
            let passing = std::iter::repeat_n(ReadFault::Pass, reads_before);
            engine.script_reads(passing.chain([ReadFault::Delay(SLOW)]));
            says.send(FromOwner::Released(tenure)).unwrap();
            settle().await;
            let next = Store::open(world(memory, clock.clone(), 2), settings).await.unwrap();
            for (name, revision) in [("z", 2), ("a", 3)] {
                assert_eq!(next.keys.txn(put(name, "")).await.unwrap().revision, Revision::new(revision));
            }
            pass(&clock, SLOW).await;
            over.begin();
            std::future::pending().await
        });
        // The partition may never be here again.
        over.or(lending).await.unwrap_err();
        assert_eq!(leader.keys.published(), Revision::FIRST, "it knows nothing of 2");
    }
}

#[tokio::test]
async fn what_an_owner_has_left_on_its_keys_is_settled_and_nothing_of_others() {
    let (engine, clock) = (Arc::new(Noting::default()), Arc::new(ManualClock::default()));
    let settings = Settings { partitions: PartitionMap::split_at(&[key("m")]).unwrap(), ..retentive() };
    let leader = Store::open(world(engine.clone(), clock.clone(), 1), settings).await.unwrap();
    let object = |key| space().object_key(key, Revision::FIRST);
    let keys = [space().index_key(b"a"), object(b"a"), space().index_key(b"m"), object(b"m")];
    let assignments = leader.assignments();
    over_a_line(assignments, Incarnation(7), async |tenure, says, hears| {
        says.send(FromOwner::Owns(tenure)).unwrap();
        says.send(FromOwner::Take(tenure, 1, 1, Vec::new(), Proof::Slot)).unwrap();
        assert_matches!(hears.recv().await, Some(ToOwner::Granted(_, 1, Ok(_))));
        assert_eq!(engine.settled(&keys), [true; 4], "when the store was opened");
        while !assignments.is_here(0) {
            pass(&clock, Duration::from_secs(1)).await;
        }
        assert_eq!(engine.settled(&keys), [true, true, false, false]);
    })
    .await;
}

/// One that is split because much is written to it goes back to where it was, and does not rest with the leader.
#[tokio::test]
async fn a_partition_that_is_called_back_to_be_split_does_not_count_as_fetched() {
    let leader = leader_on(Arc::default()).await;
    let (assignments, member) = (leader.assignments(), Incarnation(7));
    over_a_line(assignments, member, async |tenure, says, hears| {
        says.send(FromOwner::Owns(tenure)).unwrap();
        let (split, ()) = tokio::join!(leader.keys.split(key("m")), async {
            assert_eq!(hears.recv().await, Some(ToOwner::Recall(tenure)));
            says.send(FromOwner::Released(tenure)).unwrap();
        });
        split.unwrap();
        assert_eq!((assignments.fetched(0), assignments.failures(member)), (0, 0));
    })
    .await;
}

#[tokio::test]
async fn a_split_that_cannot_be_leaves_the_partition_with_its_owner() {
    let leader = leader_on(Arc::default()).await;
    over_a_line(leader.assignments(), Incarnation(7), async |tenure, says, hears| {
        says.send(FromOwner::Owns(tenure)).unwrap();
        tokio::select! {
            split = leader.keys.split(key(&"m".repeat(2000))) => assert_matches!(split, Err(SplitFailure::Bad(_))),
            heard = hears.recv() => panic!("{heard:?}"),
        }
    })
    .await;
}

/// The connection of the first line carries nothing any more, and its end was never heard.
#[tokio::test]
async fn who_comes_back_over_another_line_has_nothing_left_of_the_first() {
    // Its clock stands still: nothing is taken back because it takes long.
    let leader = leader_on(Arc::default()).await;
    let (assignments, member) = (leader.assignments(), Incarnation(7));
    let (says, from_member) = mpsc::unbounded_channel();
    let (to_member, mut hears) = mpsc::unbounded_channel();
    let (_says_again, from_member_again) = mpsc::unbounded_channel();
    let (to_member_again, _hears_again) = mpsc::unbounded_channel();
    let script = async {
        settle().await;
        let mut owners = assignments.owners();
        assert!(assignments.assign(0, Some(member)));
        let Some(ToOwner::Assign(tenure, _)) = hears.recv().await else { panic!() };
        says.send(FromOwner::Owns(tenure)).unwrap();
        owners.wait_for(|owners| owners[0] == Some(member)).await.unwrap();
        let taken_back = async {
            while !assignments.is_here(0) {
                settle().await;
            }
        };
        tokio::select! {
            () = assignments.serve(member, from_member_again, to_member_again) => panic!("the line has ended"),
            () = taken_back => {}
        }
    };
    tokio::select! {
        () = assignments.serve(member, from_member, to_member) => panic!("the line has ended"),
        () = script => {}
    }
    leader.keys.txn(put("a", "x")).await.unwrap();
}

/// Lends the partition over a line of its own, which ends with the script.
async fn over_a_line(
    assignments: &Assignments,
    member: Incarnation,
    script: impl AsyncFnOnce(Tenure, &UnboundedSender<FromOwner>, &mut UnboundedReceiver<ToOwner>),
) {
    let (says, from_member) = mpsc::unbounded_channel();
    let (to_member, mut hears) = mpsc::unbounded_channel();
    let script = async move {
        settle().await;
        assert!(assignments.assign(0, Some(member)));
        let Some(ToOwner::Assign(tenure, _)) = hears.recv().await else { panic!() };
        script(tenure, &says, &mut hears).await;
    };
    tokio::join!(assignments.serve(member, from_member, to_member), script);
    while !assignments.is_here(0) {
        settle().await;
    }
}

#[tokio::test]
async fn a_line_that_breaks_with_something_undone_is_a_failure_that_outlives_it() {
    // Its clock stands still: nothing is taken back because it takes long.
    let leader = leader_on(Arc::default()).await;
    let (assignments, member) = (leader.assignments(), Incarnation(7));
    over_a_line(assignments, member, async |_, _, _| {}).await;
    assert_eq!(assignments.failures(member), 1, "it had not taken the partition over");
    over_a_line(assignments, member, async |tenure, says, hears| {
        says.send(FromOwner::Owns(tenure)).unwrap();
        says.send(FromOwner::Take(tenure, 1, 1, Vec::new(), Proof::Slot)).unwrap();
        assert_matches!(hears.recv().await, Some(ToOwner::Granted(_, 1, Ok(_))));
    })
    .await;
    assert_eq!(assignments.failures(member), 2, "it had begun a batch");
    over_a_line(assignments, member, async |tenure, says, _| says.send(FromOwner::Owns(tenure)).unwrap())
        .await;
    over_a_line(assignments, member, async |tenure, says, _| {
        says.send(FromOwner::Owns(tenure)).unwrap();
        says.send(FromOwner::Released(tenure)).unwrap();
    })
    .await;
    assert_eq!(assignments.failures(member), 2, "it had nothing left to do");
    assert_eq!(assignments.failures(Incarnation(8)), 0, "who is started again is another one");
}

#[tokio::test]
async fn a_deletion_that_is_too_large_fetches_no_partition_and_one_that_just_fits_is_made() {
    let batch = BatchLimits { txn_changes_max: 2, ..retentive().batch };
    with_lent_by(Settings { batch, ..retentive() }, async |lent| {
        let (leader, owner) = (&lent.leader.0, &lent.owner.0);
        for (server, name) in [(leader, "y"), (leader, "z"), (owner, "a")] {
            server.keys.txn(put(name, "x")).await.unwrap();
        }
        let all = Txn::only(Op::Delete(DeleteOp { range: KeyRange::all(), return_previous: false }));
        assert_eq!(leader.keys.txn(all.clone()).await, Err(TxnFailure::TooLarge(3, 2)));
        assert_eq!(lent.state().await, (Some(owner.incarnation), 0));
        owner.keys.txn(delete("a")).await.unwrap();
        leader.keys.txn(all).await.unwrap();
        assert_eq!(leader.keys.key_count(), 0);
    })
    .await;
}

/// Nobody would be told that the partition is free.
#[tokio::test]
async fn an_owner_whose_tenure_panics_ends() {
    let (clock, memory) = (Arc::<ManualClock>::default(), Arc::new(MemoryEngine::new()));
    let leader = Store::open(world(memory.clone(), clock.clone(), 1), retentive()).await.unwrap();
    let way = Arc::new(FaultEngine::with_delay(memory, Arc::new(|_| panic!("a bug"))));
    let second = world(way.clone(), clock, 2);
    let tasks = second.supervisor.clone();
    let (owner, _candidate) = Store::join(second, retentive(), Presence::default()).await.unwrap();
    let (says, from_leader) = mpsc::unbounded_channel();
    let (to_leader, _hears) = mpsc::unbounded_channel();
    way.script_commits([CommitFault::Delay(Duration::ZERO)]);
    let tenure = Tenure { partition: USER, epoch: Epoch::in_term(Epoch(leader.term()), 1).unwrap() };
    let before =
        Before { slot: leader.assignments().ends().slots[&USER], revision: Revision::FIRST, partitions: 1 };
    says.send(ToOwner::Assign(tenure, before)).unwrap();
    tokio::select! {
        () = owner.own(from_leader, to_leader) => {}
        () = settle() => {}
    }
    assert_eq!(tasks.failure().unwrap().task, "tenure");
}

#[tokio::test]
async fn the_partitions_of_a_transaction_are_fetched_from_their_owners_at_the_same_time() {
    let clock = Arc::<ManualClock>::default();
    let engine = way_to(Arc::new(MemoryEngine::new()), &clock);
    let settings = Settings { partitions: PartitionMap::split_at(&[key("m")]).unwrap(), ..retentive() };
    let leader = Store::open(world(engine, clock.clone(), 1), settings).await.unwrap();
    let (assignments, member) = (leader.assignments(), Incarnation(7));
    let (says, from_member) = mpsc::unbounded_channel();
    let (to_member, mut hears) = mpsc::unbounded_channel();
    tokio::join!(assignments.serve(member, from_member, to_member), async {
        settle().await;
        assert!(assignments.assign(0, Some(member)) && assignments.assign(1, Some(member)));
        settle().await;
        let both = leader.keys.txn(Txn { success: vec![delete_op("a"), delete_op("z")], ..Txn::default() });
        let before_any_is_back = async {
            settle().await;
            let heard = std::iter::from_fn(|| hears.try_recv().ok());
            assert_eq!(heard.filter(|said| matches!(said, ToOwner::Recall(_))).count(), 2);
            drop(says);
        };
        join(both, before_any_is_back).await.0.unwrap();
    });
}

#[tokio::test]
async fn a_partition_is_not_given_away_behind_a_batch_whose_outcome_is_unknown() {
    let machine = Machine::start(retentive()).await;
    let (assignments, member) = (machine.store.assignments(), Incarnation(7));
    let (says, from_member) = mpsc::unbounded_channel();
    let (to_member, mut hears) = mpsc::unbounded_channel();
    let commit = machine.engine.hold_next_commit();
    machine.engine.script_commits([CommitFault::UndeterminedApplied]);
    let meanwhile = async {
        commit.reached().await;
        assert!(assignments.assign(0, Some(member)));
        machine.engine.script_reads([ReadFault::Corrupt]);
        commit.release();
        settle().await;
        drop(says);
    };
    let serving = assignments.serve(member, from_member, to_member);
    let (_, unclear, ()) = join3(serving, machine.txn(put("a", "1")), meanwhile).await;
    assert_matches!(unclear, Err(TxnFailure::Undetermined(_)));
    assert!(!std::iter::from_fn(|| hears.try_recv().ok()).any(|said| matches!(said, ToOwner::Assign(..))));
}

#[tokio::test]
async fn what_an_owner_has_written_and_not_told_is_found_in_its_log() {
    let (clock, engine) = (Arc::<ManualClock>::default(), Arc::new(MemoryEngine::new()));
    let leader = Store::open(world(engine.clone(), clock.clone(), 1), retentive()).await.unwrap();
    let (owner, _candidate) =
        Store::join(world(engine, clock, 2), retentive(), Presence::default()).await.unwrap();
    let ((to_owner, from_leader), (to_leader, mut from_owner)) =
        (mpsc::unbounded_channel(), mpsc::unbounded_channel());
    let (assignments, member) = (leader.assignments(), owner.incarnation);
    let (passes_on, passed_on) = mpsc::unbounded_channel();
    let breaks_before_it_tells = async move {
        assert!(assignments.assign(0, Some(member)));
        while let Some(said) = from_owner.recv().await.filter(|said| !matches!(said, FromOwner::Settle(..))) {
            passes_on.send(said).unwrap();
        }
    };
    let taken_back = async {
        join(assignments.serve(member, passed_on, to_owner), breaks_before_it_tells).await;
        while !assignments.is_here(0) {
            settle().await;
        }
    };
    let writes = async {
        assignments.owners().wait_for(|owners| owners[0] == Some(member)).await.unwrap();
        // It never hears what became of that.
        drop(owner.keys.txn(put("a", "1")).await);
    };
    tokio::select! {
        _ = join(owner.own(from_leader, to_leader), writes) => panic!("the write has ended"),
        () = taken_back => {}
    }
    assert_eq!((leader.keys.key_count(), leader.keys.published().get()), (1, 2));
}

#[tokio::test]
async fn writers_hear_when_a_partition_has_no_owner_and_again_when_the_leader_can_write_it() {
    with_lent(async |lent| {
        let (assignments, takeover) = (lent.leader.0.assignments(), lent.leader.1.hold_next_commit());
        assert!(assignments.assign(0, None));
        takeover.reached().await;
        let mut owners = assignments.owners();
        assert_eq!(owners.borrow_and_update()[0], None);
        takeover.release();
        settle().await;
        assert!(assignments.is_here(0) && owners.has_changed().unwrap());
    })
    .await;
}
