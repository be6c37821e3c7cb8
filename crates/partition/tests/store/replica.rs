//! A process that follows another one: it tells the same states and events, whatever becomes of what it is sent, and
//! leads later without loading anything again.

use std::assert_matches;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use base::ManualClock;
use futures_util::FutureExt;
use layout::log::Epoch;
use model::{EventBatch, KeyRange, LeaseId, ReadRevision, Revision};
use parking_lot::Mutex;
use partition::{
    Applied, Authority, Before, Confirmed, Follower, FromOwner, Grant, INDEX_CHECK, LAGGING_TIME_MIN,
    NotConfirmed, ReadFailure, Replica, Settings, SystemFailure, Tenure, ToOwner, TxnFailure, UserKeys,
};
use proptest::prelude::*;
use tokio::sync::mpsc;

use crate::common::{Machine, USER, forgetful, put, retentive, settle};
use crate::histories::{any_settings, any_write, delete_range, range_of, split, write};
use crate::model::{History, Write};
use crate::owners::pass;

/// What the owner sent and the follower has not received.
#[derive(Default)]
pub struct Wire(Mutex<VecDeque<Arc<EventBatch>>>);

impl Follower for Wire {
    fn published(&self, batch: &Arc<EventBatch>) {
        self.0.lock().push_back(batch.clone());
    }
}

impl Wire {
    pub fn from(owner: &Machine) -> Arc<Wire> {
        let wire = Arc::new(Wire::default());
        owner.store.keys.follow(wire.clone());
        wire
    }

    pub fn next(&self) -> Option<Arc<EventBatch>> {
        self.0.lock().pop_front()
    }
}

/// Asks the owner directly.
struct Direct(UserKeys);

#[async_trait]
impl Authority for Direct {
    async fn confirm(&self) -> Result<Confirmed, NotConfirmed> {
        self.0.confirm().await?;
        Ok(Confirmed { revision: self.0.revision(), compacted: self.0.compacted() })
    }
}

pub fn ask(follower: &Machine, owner: &Machine) {
    follower.store.ask_through(Arc::new(Direct(owner.store.keys.clone())));
}

#[derive(Clone, Debug)]
enum Step {
    Writes(Vec<Vec<(usize, Option<String>)>>),
    DeleteRange(usize, usize),
    /// The next batch arrives, is lost, or arrives twice.
    Arrives,
    Lost,
    Twice,
    /// All arrive, what was lost is read from the log, and the follower tells what the owner does.
    Check(usize, usize),
    /// As `Check`, then the owner compacts at this many hundredths.
    Compact(i64),
    /// The follower takes over, and another one follows it.
    TakesOver,
    /// The owner splits the keys before this one, unless they are.
    Split(usize),
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        12 => proptest::collection::vec(any_write(), 1..5).prop_map(Step::Writes),
        1 => (0..7usize, 0..7usize).prop_map(|(start, end)| Step::DeleteRange(start, end)),
        6 => Just(Step::Arrives),
        2 => Just(Step::Lost),
        2 => Just(Step::Twice),
        1 => (0..7usize, 0..7usize).prop_map(|(start, end)| Step::Check(start, end)),
        1 => (0..=100i64).prop_map(Step::Compact),
        1 => Just(Step::TakesOver),
        1 => (0..7usize).prop_map(Step::Split),
    ]
}

/// Gives a batch to a replica, and has it look for what is missing before.
async fn give(replica: &Replica, batch: Arc<EventBatch>) {
    if replica.apply(batch.clone()).await == Applied::Gap {
        replica.catch_up(replica.before(&batch)).await.unwrap();
        assert_eq!(replica.apply(batch).await, Applied::Done, "the log has every batch that was lost");
    }
}

/// Everything arrives, or is read from the log where it was lost.
pub async fn arrive(replica: &Replica, wire: &Wire) {
    while let Some(batch) = wire.next() {
        give(replica, batch).await;
    }
    // The newest may have been lost: it is in the newest slot.
    replica.catch_up(Revision::MAX).await.unwrap();
}

async fn run(settings: Settings, steps: Vec<Step>) {
    let mut owner = Machine::start(settings).await;
    let mut history = History::default();
    let mut seed = 100;
    let (mut follower, mut candidate) = owner.follower(seed).await;
    ask(&follower, &owner);
    let mut wire = Wire::from(&owner);
    for step in steps {
        assert_eq!(follower.supervisor.failure(), None);
        let replica = follower.store.replica();
        match step {
            Step::Writes(transactions) => write(&owner, &mut history, &transactions).await,
            Step::DeleteRange(start, end) => {
                delete_range(&owner, &mut history, range_of(start, end)).await;
            }
            Step::Arrives => {
                if let Some(batch) = wire.next() {
                    give(&replica, batch).await;
                }
            }
            Step::Lost => drop(wire.next()),
            Step::Split(at) => split(&owner, at).await,
            Step::Twice => {
                if let Some(batch) = wire.next() {
                    give(&replica, batch.clone()).await;
                    assert_eq!(replica.apply(batch).await, Applied::Known);
                }
            }
            Step::Check(start, end) => {
                arrive(&replica, &wire).await;
                history.check(&follower.store.keys, &range_of(start, end)).await;
            }
            Step::Compact(share) => {
                arrive(&replica, &wire).await;
                let revision = history.compacted + (history.revision() - history.compacted) * share / 100;
                if revision > history.compacted {
                    owner.compact(revision).await;
                    history.compacted = revision;
                }
                history.check(&follower.store.keys, &KeyRange::all()).await;
            }
            Step::TakesOver => {
                // Without what is still on its way: it is in the log.
                candidate.lead().await.unwrap();
                owner.stop().await;
                owner = follower;
                history.check(&owner.store.keys, &KeyRange::all()).await;
                seed += 1;
                (follower, candidate) = owner.follower(seed).await;
                ask(&follower, &owner);
                wire = Wire::from(&owner);
            }
        }
    }
    arrive(&follower.store.replica(), &wire).await;
    history.check(&follower.store.keys, &KeyRange::all()).await;
    history.check(&owner.store.keys, &KeyRange::all()).await;
    history.check_engine(&owner.engine_view()).await;
    // It holds a handle of the owner's, to ask.
    drop((follower, candidate));
    owner.stop().await;
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 20, max_shrink_iters: 500, ..ProptestConfig::default() })]

    #[test]
    fn a_follower_tells_what_the_owner_does_whatever_becomes_of_what_it_is_sent(
        settings in any_settings(),
        steps in proptest::collection::vec(any_step(), 1..50),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(run(settings, steps));
    }
}

#[tokio::test]
async fn a_read_at_a_follower_waits_for_what_was_acknowledged_before() {
    let owner = Machine::start(retentive()).await;
    let (follower, _candidate) = owner.follower(2).await;
    ask(&follower, &owner);
    let wire = Wire::from(&owner);
    let written = owner.put("a", "1").await;
    let partition = follower.store.keys.clone();
    let known = partition.serializable_view(ReadRevision::Latest).await.unwrap();
    assert_eq!(known.revision(), written.previous(), "what it knows, without asking");
    let mut reading = std::pin::pin!(partition.view(ReadRevision::Latest));
    assert!(futures_util::poll!(&mut reading).is_pending(), "it has been told what it has to wait for");
    arrive(&follower.store.replica(), &wire).await;
    assert_eq!(reading.await.unwrap().revision(), written);
}

#[tokio::test]
async fn a_serializable_read_waits_for_what_its_server_has_answered_but_only_one_waits_in_vain() {
    let (owner, clock) = (Machine::start(retentive()).await, Arc::<ManualClock>::default());
    let (follower, _candidate) = owner.follower_by(clock.clone(), 2).await;
    let (keys, wire) = (&follower.store.keys, Wire::from(&owner));
    let read = || Box::pin(async { keys.serializable_view(ReadRevision::Latest).await.unwrap().revision() });
    let written = owner.put("a", "1").await;
    keys.answers_with(written);
    let mut reading = read();
    assert!(futures_util::poll!(&mut reading).is_pending());
    arrive(&follower.store.replica(), &wire).await;
    assert_eq!(reading.await, written);

    keys.answers_with(owner.put("a", "2").await);
    let mut reading = read();
    assert!(futures_util::poll!(&mut reading).is_pending());
    clock.advance(Duration::from_secs(1));
    assert_eq!(reading.await, written);
    assert_eq!(futures_util::poll!(read()), std::task::Poll::Ready(written));
}

#[tokio::test]
async fn a_revision_that_a_follower_does_not_know_is_in_the_future_if_the_leader_says_so() {
    let owner = Machine::start(retentive()).await;
    let (follower, _candidate) = owner.follower(2).await;
    ask(&follower, &owner);
    let wire = Wire::from(&owner);
    let written = owner.put("a", "1").await;
    let (keys, replica) = (&follower.store.keys, follower.store.replica());
    let mut reading = std::pin::pin!(keys.serializable_view(ReadRevision::At(written)));
    assert!(futures_util::poll!(&mut reading).is_pending(), "it has been told what it has to wait for");
    arrive(&replica, &wire).await;
    assert_eq!(reading.await.unwrap().revision(), written);
    let beyond = keys.serializable_view(ReadRevision::At(written.next())).await;
    assert_eq!(beyond.map(drop), Err(ReadFailure::FutureRevision));
}

#[tokio::test]
async fn a_read_at_a_follower_that_hears_nothing_fails_in_time() {
    let owner = Machine::start(retentive()).await;
    let (follower, _candidate) = owner.follower(2).await;
    let partition = &follower.store.keys;
    let alone = partition.view(ReadRevision::Latest).await.map(drop).unwrap_err();
    assert!(matches!(alone, ReadFailure::Unavailable(_)), "nobody to ask: {alone}");
    ask(&follower, &owner);
    owner.put("a", "1").await;
    let behind = partition.view(ReadRevision::Latest).await.map(drop).unwrap_err();
    assert_eq!(behind, ReadFailure::Unavailable(NotConfirmed::Behind.to_string()));
}

#[tokio::test]
async fn a_follower_that_lags_owns_nothing_and_lets_no_read_wait_for_long() {
    let (owner, clock) = (Machine::start(retentive()).await, Arc::<ManualClock>::default());
    let (follower, _candidate) = owner.follower_by(clock.clone(), 2).await;
    let (store, wire, moment) = (&follower.store, Wire::from(&owner), Duration::from_millis(500));
    ask(&follower, &owner);
    let ((_says, from_leader), (to_leader, _hears)) = (mpsc::unbounded_channel(), mpsc::unbounded_channel());
    let mut owning = std::pin::pin!(store.own(from_leader, to_leader));
    let read_in_a_moment = async || {
        let mut read = std::pin::pin!(store.keys.confirm());
        assert!((&mut read).now_or_never().is_none());
        pass(&clock, moment).await;
        read.now_or_never()
    };
    let test = async {
        owner.put("a", "1").await;
        assert_eq!(read_in_a_moment().await, None);
        clock.advance(10 * LAGGING_TIME_MIN);
        settle().await;
        assert!((&mut owning).now_or_never().is_none(), "it has only slept");
        pass(&clock, LAGGING_TIME_MIN).await;
        assert!(owning.now_or_never().is_some());
        assert_eq!(read_in_a_moment().await, Some(Err(NotConfirmed::Behind)));
        arrive(&store.replica(), &wire).await;
        store.keys.confirm().await.unwrap();
        pass(&clock, moment).await;
        assert_eq!(*store.lag().borrow(), Duration::ZERO);
    };
    tokio::select! {
        never = store.measure_lag() => match never {},
        () = test => {}
    }
}

#[tokio::test]
async fn a_follower_changes_nothing() {
    let owner = Machine::start(retentive()).await;
    let (follower, _candidate) = owner.follower(2).await;
    ask(&follower, &owner);
    let refused = follower.txn(put("a", "1")).await.unwrap_err();
    assert!(matches!(refused, TxnFailure::Elsewhere), "{refused}");
    let refused = follower.store.system.compact(Revision::FIRST).await.unwrap_err();
    assert!(matches!(refused, SystemFailure::Unavailable(_)), "{refused}");
    assert!(follower.store.system.confirm().await.is_err(), "what it knows of leases may be the past");
    settle().await;
    assert_eq!(owner.revision(), 1);
}

#[tokio::test]
async fn a_compaction_that_the_owner_confirmed_counts_at_the_follower_too() {
    let owner = Machine::start(retentive()).await;
    let (follower, _candidate) = owner.follower(2).await;
    ask(&follower, &owner);
    let wire = Wire::from(&owner);
    let (first, second) = (owner.put("a", "1").await, owner.put("a", "2").await);
    arrive(&follower.store.replica(), &wire).await;
    owner.compact(second.get()).await;
    let refused = follower.store.keys.view(ReadRevision::At(first)).await.map(drop);
    assert_eq!(refused, Err(ReadFailure::Compacted(second)));
}

#[tokio::test]
async fn a_read_at_a_follower_that_is_behind_a_compaction_waits_for_what_is_above() {
    let owner = Machine::start(retentive()).await;
    let (follower, _candidate) = owner.follower(2).await;
    let wire = Wire::from(&owner);
    owner.put("a", "1").await;
    let newest = owner.put("a", "2").await;
    follower.store.replica().compacted(newest);
    let partition = &follower.store.keys;
    let mut reading = std::pin::pin!(partition.serializable_view(ReadRevision::Latest));
    assert!(futures_util::poll!(&mut reading).is_pending(), "the newest that it has is compacted");
    arrive(&follower.store.replica(), &wire).await;
    assert_eq!(reading.await.unwrap().revision(), newest);
}

#[tokio::test]
async fn what_a_follower_reads_while_the_owner_reclaims_is_compacted_and_not_absent() {
    let owner = Machine::start(forgetful()).await;
    owner.put("a", "1").await;
    let (follower, _candidate) = owner.follower(2).await;
    let view = follower.store.keys.serializable_view(ReadRevision::Latest).await.unwrap();
    owner.put("a", "2").await;
    // What a change at the compacted revision replaced stays for watchers: only then does the first version go.
    let newest = owner.put("a", "3").await;
    owner.compact(newest.get()).await;
    let all = model::RangeOp::of(KeyRange::all());
    assert_eq!(view.range(&all).await.map(drop), Err(ReadFailure::Compacted(newest)));
}

/// No index says here which keys there were: nothing but the compacted revision tells that one is missing.
#[tokio::test]
async fn a_list_from_the_engine_by_who_has_not_heard_of_a_compaction_is_not_short() {
    let owner = Machine::start(forgetful()).await;
    owner.put("a", "1").await;
    let old = owner.put("b", "1").await;
    owner.put("a", "2").await;
    let newest = owner.put("a", "3").await;
    let (follower, _candidate) = owner.follower(2).await;
    follower.store.replica().catch_up(newest).await.unwrap();
    let view = follower.store.keys.serializable_view(ReadRevision::At(old)).await.unwrap();
    assert_eq!(view.count(&KeyRange::all()).await, Ok(2));
    owner.compact(newest.get()).await;
    let listed = view.range(&model::RangeOp::of(KeyRange::all())).await;
    assert_eq!(listed.map(|listed| listed.versions.len()), Err(ReadFailure::Compacted(newest)));
}

#[tokio::test]
async fn who_has_missed_what_was_compacted_must_load_anew_and_does_not_lead() {
    let owner = Machine::start(forgetful()).await;
    let (follower, candidate) = owner.follower(2).await;
    owner.put("a", "1").await;
    owner.put("a", "2").await;
    let newest = owner.put("a", "3").await;
    owner.compact(newest.get()).await;
    let missed = follower.store.replica().catch_up(Revision::MAX).await;
    assert_eq!(missed, Err(ReadFailure::Compacted(newest)));
    assert_eq!(candidate.lead().await, Err(partition::OpenFailure::FellBehind(newest)));
    let (fresh, candidate) = owner.follower(3).await;
    candidate.lead().await.unwrap();
    assert_eq!(fresh.put("a", "4").await, newest.next());
}

#[tokio::test]
async fn what_the_owner_has_not_published_is_not_shown_from_the_log() {
    let owner = Machine::start(retentive()).await;
    let (follower, _candidate) = owner.follower(2).await;
    let replica = follower.store.replica();
    let published = owner.put("a", "1").await;
    let newest = owner.put("a", "2").await;
    assert_eq!(replica.catch_up(published).await, Ok(published));
    assert_eq!(replica.catch_up(newest).await, Ok(newest));
}

#[tokio::test]
async fn what_was_loaded_is_shown_once_the_leader_has_published_it() {
    let owner = Machine::start(retentive()).await;
    owner.put("a", "1").await;
    let (follower, _candidate) = owner.follower(2).await;
    assert!(follower.store.ready().await.is_err(), "nobody says that it is published");
    struct Says(i64);
    #[async_trait]
    impl Authority for Says {
        async fn confirm(&self) -> Result<Confirmed, NotConfirmed> {
            Ok(Confirmed { revision: Revision::new(self.0), compacted: None })
        }
    }
    follower.store.ask_through(Arc::new(Says(1)));
    assert_eq!(follower.store.ready().await, Err(NotConfirmed::Behind));
    follower.store.ask_through(Arc::new(Says(2)));
    assert_eq!(follower.store.ready().await, Ok(()));
}

/// A leader gives numbers to an owner, and dies with what it had given to others: its successor gives lower ones out again.
#[tokio::test]
async fn an_owner_that_finds_out_late_that_it_has_a_successor_knows_what_that_has_done() {
    let leader = Machine::start(retentive()).await;
    let mut history = History::default();
    leader.put("a", "old").await;
    history.write(&[Write::Put("a".into(), "old".into(), LeaseId::NONE)]);
    let (owner, _candidate) = leader.follower(2).await;
    let (to_owner, from_leader) = mpsc::unbounded_channel();
    let (to_leader, mut from_owner) = mpsc::unbounded_channel();
    let script = async {
        let epoch = Epoch::in_term(Epoch(leader.store.term()), 1).unwrap();
        let tenure = Tenure { partition: USER, epoch };
        let (slot, _) = *leader.slots(USER).await.last().unwrap();
        let before = Before { slot, revision: Revision::new(2), partitions: 1 };
        to_owner.send(ToOwner::Assign(tenure, before)).unwrap();
        assert_matches!(from_owner.recv().await, Some(FromOwner::Owns(_)));
        let late = owner.txn(put("a", "late"));
        let meanwhile = async {
            let Some(FromOwner::Take(_, request, 1, ..)) = from_owner.recv().await else { panic!() };
            let hold = owner.engine.hold_next_commit();
            let (first, newest) = (Revision::new(9), Revision::new(2));
            let grant = Grant {
                taker: 7,
                first,
                newest,
                compacted: None,
                attachable: Vec::new(),
                alarms: Vec::new(),
            };
            to_owner.send(ToOwner::Granted(tenure, request, Ok(grant))).unwrap();
            hold.reached().await;
            let successor = leader.rival().await.unwrap();
            let wire = Wire::from(&successor);
            ask(&owner, &successor);
            assert_eq!(successor.put("a", "new").await.get(), 3);
            history.write(&[Write::Put("a".into(), "new".into(), LeaseId::NONE)]);
            assert_eq!(owner.store.replica().apply(wire.next().unwrap()).await, Applied::Done);
            history.check(&owner.store.keys, &KeyRange::all()).await;
            hold.release();
        };
        let (refused, ()) = tokio::join!(late, meanwhile);
        assert_eq!(refused.unwrap_err(), TxnFailure::Elsewhere);
        history.check(&owner.store.keys, &KeyRange::all()).await;
        drop(to_owner);
    };
    tokio::join!(owner.store.own(from_leader, to_leader), script);
}

#[tokio::test]
async fn who_has_not_read_what_it_has_missed_does_not_keep_up() {
    let owner = Machine::start(retentive()).await;
    let (follower, _candidate) = owner.follower(2).await;
    let missed = owner.put("a", "1").await;
    ask(&follower, &owner);
    assert!(!follower.store.keeps_up(Duration::from_secs(60)).await);
    follower.store.replica().catch_up(missed).await.unwrap();
    assert!(follower.store.keeps_up(Duration::ZERO).await);
}

#[tokio::test]
async fn who_has_missed_a_change_stops_when_the_key_changes_again() {
    for (first, missed) in [(None, Some("1")), (Some("1"), Some("2")), (Some("1"), None)] {
        let owner = Machine::start(retentive()).await;
        if let Some(value) = first {
            owner.put("k", value).await;
        }
        let (follower, _candidate) = owner.follower(2).await;
        let (wire, replica) = (Wire::from(&owner), follower.store.replica());
        match missed {
            Some(value) => owner.put("k", value).await,
            None => owner.delete("k").await,
        };
        let batch = wire.next().unwrap();
        replica
            .apply(Arc::new(EventBatch { after: batch.after, revision: batch.revision, events: Vec::new() }))
            .await;
        owner.put("other", "x").await;
        replica.apply(wire.next().unwrap()).await;
        assert_eq!(follower.supervisor.failure(), None);
        owner.put("k", "3").await;
        replica.apply(wire.next().unwrap()).await;
        let failure = follower.supervisor.failure().unwrap();
        assert!(failure.task == INDEX_CHECK && failure.reason.contains("of the key k, "), "{failure}");
    }
}

#[tokio::test]
async fn who_can_do_without_waits_for_what_the_leader_has_unless_none_is_known() {
    let owner = Machine::start(retentive()).await;
    let ((follower, _candidate), wire) = (owner.follower(2).await, Wire::from(&owner));
    owner.put("a", "1").await;
    assert!(follower.store.keys.try_confirm().now_or_never().is_some());
    ask(&follower, &owner);
    let mut confirmed = Box::pin(follower.store.keys.try_confirm());
    assert!(confirmed.as_mut().now_or_never().is_none());
    arrive(&follower.store.replica(), &wire).await;
    assert!(confirmed.now_or_never().is_some());
}
