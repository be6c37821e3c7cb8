//! What a change of leaders costs where there are many servers, and many partitions.

use futures_util::future::{join, select_all};
use layout::map::PartitionMap;
use tokio::task::coop::unconstrained;

use super::*;
use crate::ToOwner;
use crate::open::takeover::REFUSALS_MAX;
use crate::open::vacancy::TURN;
use crate::role::LAST_TIME_MAX;

/// A server that does not lead, and its own way to the engine.
async fn follower(engine: &Arc<Troubled>, seed: u64) -> (Store, Candidate, Arc<FaultEngine>) {
    let clock = engine.clock.clone();
    let delay: Delay = Arc::new(move |length| {
        let clock = clock.clone();
        Box::pin(async move { clock.sleep(length).await })
    });
    let way = Arc::new(FaultEngine::with_delay(engine.clone(), delay));
    let world = World { engine: way.clone(), ..engine.world(seed) };
    let (store, candidate) = Store::join(world, leased(), Presence::default()).await.unwrap();
    (store, candidate, way)
}

/// One whose clock stands still, so that it writes no heartbeat.
async fn leader_of(partitions: u64, engine: &Arc<Troubled>) -> Store {
    let borders = Vec::from_iter((1..partitions).map(|place| Key::new(format!("{place:03}")).unwrap()));
    let settings = Settings { partitions: PartitionMap::split_at(&borders).unwrap(), ..leased() };
    Store::open(World { clock: Arc::new(ManualClock::default()), ..engine.world(0) }, settings).await.unwrap()
}

#[tokio::test]
async fn of_many_candidates_only_those_of_the_first_turn_that_has_any_try() {
    for (dead, turns, trying) in [(0, 0, 1), (1, 1, 1), (5, 3, 3)] {
        let engine = Arc::<Troubled>::default();
        let leader = leader_of(1, &engine).await;
        let (mut others, mut standing) = (Vec::new(), Vec::new());
        for before in dead..63 {
            let (store, candidate, way) = follower(&engine, 1 + before as u64).await;
            store.stand_behind(before);
            way.script_commits([CommitFault::Delay(TURN / 2)]);
            others.push((store, way));
            standing.push(Box::pin(candidate.lead()));
        }
        leader.system.give_up();
        let led = engine.within(LEASE.look() + TURN * (turns + 1), unconstrained(select_all(standing))).await;
        assert_eq!(led.map(|(led, ..)| led), Some(Ok(())), "{dead} are dead");
        assert_eq!(others.iter().map(|(_, way)| way.counts().delayed).sum::<u64>(), trying);
    }
}

#[tokio::test]
async fn who_stands_last_leads_if_no_other_does_and_has_its_turn_again_after_a_while() {
    for (living, since, winner) in [(2, Duration::ZERO, 1), (1, Duration::ZERO, 0), (2, LAST_TIME_MAX, 0)] {
        let engine = Arc::<Troubled>::default();
        let leader = leader_of(1, &engine).await;
        let ((unfit, first, _), (fit, second, _)) = (follower(&engine, 1).await, follower(&engine, 2).await);
        unfit.stand_last();
        fit.stand_behind(63);
        engine.clock.advance(since);
        leader.system.give_up();
        let standing = [first, second].into_iter().take(living).map(|candidate| Box::pin(candidate.lead()));
        let (led, who, _) = engine.within(LEASE.length, select_all(standing)).await.unwrap();
        assert_eq!((led, who), (Ok(()), winner), "{living} live, after {since:?}");
    }
}

#[tokio::test]
async fn a_leader_that_was_replaced_unawares_does_not_call_a_revision_of_the_next_one_future() {
    let engine = Arc::<Troubled>::default();
    let replaced = leader_of(1, &engine).await;
    let (next, candidate, _) = follower(&engine, 1).await;
    engine.within(2 * LEASE.length, candidate.lead()).await.unwrap().unwrap();
    let written = ReadRevision::At(put(&next.keys, "k").await);
    let answered = engine.within(LEASE.look(), replaced.keys.serializable_view(written)).await;
    assert!(matches!(answered, None | Some(Err(ReadFailure::Unavailable(_)))));
}

/// The calls that `delay` holds up, of who takes over from a dead leader and has missed its last write.
async fn calls_to_take_over(partitions: u64, is_told: bool, delay: fn(&FaultEngine)) -> u64 {
    let engine = Arc::<Troubled>::default();
    let dead = leader_of(partitions, &engine).await;
    let (next, candidate, way) = follower(&engine, 1).await;
    let missed = put(&dead.keys, "k").await;
    if is_told {
        next.replica.logs_end_at(dead.assignments().ends());
    }
    delay(&way);
    engine.within(2 * LEASE.length, candidate.lead()).await.unwrap().unwrap();
    assert_eq!((next.keys.published(), next.keys.key_count()), (missed, 1));
    way.counts().delayed
}

#[tokio::test]
async fn a_hundred_partitions_more_cost_a_takeover_one_commit_and_a_look_at_each_whose_end_is_not_told() {
    let of_100_more = async |is_told, delay| {
        calls_to_take_over(102, is_told, delay).await - calls_to_take_over(2, is_told, delay).await
    };
    assert_eq!(
        of_100_more(false, |way| way.script_commits([CommitFault::Delay(Duration::ZERO); 200])).await,
        1
    );
    let reads = |way: &FaultEngine| way.script_reads([ReadFault::Delay(Duration::ZERO); 2000]);
    // A look is a snapshot and a scan.
    assert_eq!([of_100_more(false, reads).await, of_100_more(true, reads).await], [200, 0]);
}

/// The time between a leader's last record and the moment that the next one takes writes, where nothing takes any but each `call` of the engine.
async fn time_to_lead(partitions: u64, is_planned: bool, call: Duration) -> Duration {
    const STEP: Duration = Duration::from_millis(1);
    let engine = Arc::<Troubled>::default();
    let leader = leader_of(partitions, &engine).await;
    let (next, candidate, way) = follower(&engine, 1).await;
    next.replica.logs_end_at(leader.assignments().ends());
    if is_planned {
        leader.system.give_up();
    }
    // tokio's time moves only when nothing else can.
    let rest = || tokio::time::sleep(STEP);
    rest().await;
    way.script_reads([ReadFault::Delay(call); 1000]);
    way.script_commits([CommitFault::Delay(call); 1000]);
    let (mut leading, begun) = (pin!(candidate.lead()), engine.clock.now());
    loop {
        tokio::select! {
            biased;
            led = &mut leading => return led.map(|()| engine.clock.now() - begun).unwrap(),
            () = rest() => engine.clock.advance(STEP),
        }
    }
}

/// Nobody writes meanwhile. On TiKV a snapshot is one round trip, a read two and a commit four.
#[tokio::test(start_paused = true)]
async fn a_thousand_partitions_are_taken_over_in_as_few_calls_in_a_row_as_two() {
    let call = Duration::from_millis(1);
    assert_eq!([time_to_lead(2, true, call).await, time_to_lead(1000, true, call).await], [19 * call; 2]);
}

/// With the default lease, on a clock that is the test's: what a machine adds is in docs/performance.md.
#[tokio::test(start_paused = true)]
async fn the_next_one_leads_200_ms_after_a_stop_and_3_s_after_a_crash_where_a_call_takes_10_ms() {
    let call = Duration::from_millis(10);
    let (stop, crash) = (time_to_lead(5, true, call).await, time_to_lead(5, false, call).await);
    assert!(stop <= Duration::from_millis(200), "{stop:?}");
    assert!((LEASE.length..=Duration::from_secs(3)).contains(&crash), "{crash:?}");
}

/// Does something `meanwhile`, when a candidate is about to commit the takeovers of the user keys.
async fn before_the_takeovers<T>(way: &FaultEngine, meanwhile: impl Future<Output = T>) -> T {
    // The takeover of the system partition, and the first heartbeat.
    (0..2).for_each(|_| way.hold_next_commit().release());
    let takeovers = way.hold_next_commit();
    takeovers.reached().await;
    meanwhile.await
}

#[tokio::test]
async fn a_write_that_gets_in_before_the_takeovers_is_not_missed() {
    let engine = Arc::<Troubled>::default();
    let sleeper = leader_of(3, &engine).await;
    let (next, candidate, way) = follower(&engine, 1).await;
    let leading = engine.within(2 * LEASE.length, candidate.lead());
    let (late, led) = tokio::join!(before_the_takeovers(&way, put(&sleeper.keys, "001")), leading);
    assert_eq!((led, next.keys.published()), (Some(Ok(())), late));
    for key in ["000", "001", "002"] {
        assert!(put(&next.keys, key).await > late);
    }
}

#[tokio::test]
async fn a_slot_that_is_taken_costs_only_the_logs_of_its_commit_one_each() {
    let engine = Arc::<Troubled>::default();
    let sleeper = leader_of(200, &engine).await;
    let (_next, candidate, way) = follower(&engine, 1).await;
    let late = before_the_takeovers(&way, async {
        put(&sleeper.keys, "001").await;
        way.script_commits([CommitFault::Delay(Duration::ZERO); 300]);
    });
    assert_eq!(
        tokio::join!(late, engine.within(2 * LEASE.length, unconstrained(candidate.lead()))).1,
        Some(Ok(()))
    );
    assert_eq!(way.counts().delayed, 64);
}

/// As who knows nothing of the logs.
async fn take_over(
    opening: &Opening,
    logs: Vec<PartitionId>,
    epoch: Epoch,
) -> Result<Vec<(PartitionId, Taken)>, OpenFailure> {
    opening.take_over_together(logs, epoch, (&KnownEnds::default(), Revision::NONE)).await
}

/// A process that has come as far as to take so many logs over, and its way to the engine.
async fn about_to_take_over(
    partitions: usize,
    engine: &Arc<Troubled>,
) -> (impl Future<Output = Result<usize, OpenFailure>>, Arc<FaultEngine>) {
    let (dead, way) =
        (leader_of(partitions as u64, engine).await, Arc::new(FaultEngine::new(engine.clone())));
    let opening =
        Opening::new(World { engine: way.clone(), ..engine.world(1) }, leased(), Presence::default());
    opening.leadership.extend(Some(engine.clock.now()), engine.clock.now()).await;
    let taking = async move {
        let epoch = Epoch::in_term(Epoch(dead.term() + 1), 0).unwrap();
        Ok(take_over(&opening, (0..partitions).map(PartitionId::at).collect(), epoch).await?.len())
    };
    (unconstrained(taking), way)
}

#[tokio::test]
async fn logs_that_are_refused_together_are_taken_over_each_by_itself() {
    let engine = Arc::<Troubled>::default();
    let (taking, way) = about_to_take_over(3, &engine).await;
    way.script_commits([CommitFault::Refused]);
    way.script_commits([CommitFault::Delay(Duration::ZERO); 10]);
    assert_eq!((engine.within(LEASE.look(), taking).await, way.counts().delayed), (Some(Ok(3)), 3));
}

/// Its heartbeats keep all others from leading so long.
#[tokio::test]
async fn a_takeover_that_is_refused_for_good_fails_no_later_for_having_many_logs() {
    let engine = Arc::<Troubled>::default();
    let (taking, way) = about_to_take_over(200, &engine).await;
    way.script_commits(std::iter::repeat_n(CommitFault::Refused, 10_000));
    assert!(matches!(engine.within(LEASE.beat(), taking).await, Some(Err(OpenFailure::Write(_)))));
}

/// As of a candidate that was stopped while its takeovers were on their way.
#[tokio::test]
async fn a_lock_that_comes_to_a_log_behind_the_search_is_not_waited_out() {
    for (slept, taken) in [(Duration::ZERO, Some(Ok(3))), (LEASE.length, None)] {
        let engine = Arc::<Troubled>::default();
        let (taking, _) = about_to_take_over(3, &engine).await;
        engine.clock.advance(slept);
        engine.is_locked.send_replace(true);
        assert_eq!(engine.within(LEASE.beat(), taking).await, taken, "but by who may be replaced");
    }
}

/// As of a leader that has died within a compaction.
#[tokio::test]
async fn nor_is_one_on_the_compacted_revision() {
    let engine = Arc::<Troubled>::default();
    let (taking, _) = about_to_take_over(3, &engine).await;
    engine.is_compacted_locked.send_replace(true);
    assert_eq!(engine.within(LEASE.beat(), taking).await, Some(Ok(3)));
}

#[tokio::test]
async fn a_leader_that_may_have_been_replaced_clears_no_lock_to_take_a_partition_back() {
    for (slept, stays_locked) in [(Duration::ZERO, false), (2 * LEASE.length, true)] {
        let engine = Arc::<Troubled>::default();
        let leader = leader_of(2, &engine).await;
        let ((to_owner, mut from_leader), (to_leader, from_owner)) =
            (unbounded_channel(), unbounded_channel());
        let (assignments, owner) = (leader.assignments(), layout::log::Incarnation(7));
        let owner_dies = async {
            assert!(assignments.assign(0, Some(owner)));
            assert!(matches!(from_leader.recv().await, Some(ToOwner::Assign(..))));
            engine.clock.advance(slept);
            engine.is_locked.send_replace(true);
            drop(to_leader);
            std::future::pending::<()>().await;
        };
        engine
            .within(slept + LEASE.look(), join(assignments.serve(owner, from_owner, to_owner), owner_dies))
            .await;
        assert_eq!((*engine.is_locked.borrow(), assignments.is_here(0)), (stays_locked, !stays_locked));
    }
}

/// They may be those of its successor's commits.
#[tokio::test]
async fn a_candidate_that_may_have_been_replaced_clears_no_lock_behind_its_takeovers() {
    for (slept, settles) in [(Duration::ZERO, true), (2 * LEASE.length, false)] {
        let engine = Arc::<Troubled>::default();
        let _dead = leader_of(3, &engine).await;
        let (_next, candidate, way) = follower(&engine, 1).await;
        let sleeps = before_the_takeovers(&way, async {
            let heartbeat = way.hold_next_commit();
            engine.clock.advance(slept);
            (heartbeat, engine.settled.load(Ordering::Relaxed))
        });
        let ((_heartbeat, before), _) =
            tokio::join!(sleeps, engine.within(slept + 2 * LEASE.length, candidate.lead()));
        assert_eq!(engine.settled.load(Ordering::Relaxed) > before, settles, "after {slept:?}");
    }
}

#[tokio::test]
async fn who_is_asked_to_stop_within_its_takeover_lets_nobody_wait_for_a_lease() {
    let (engine, stop) = (Arc::<Troubled>::default(), Shutdown::new());
    let _dead = leader_of(3, &engine).await;
    let (stopped, candidate, way) = follower(&engine, 1).await;
    let leading = engine.within(2 * LEASE.length, candidate.lead_unless(stop.clone()));
    assert_eq!(tokio::join!(before_the_takeovers(&way, async { stop.begin() }), leading).1, Some(Ok(())));
    assert!(!*stopped.leading().borrow());
    engine.within(LEASE.look(), Store::open(engine.world(2), leased())).await.unwrap().unwrap();
}

#[tokio::test]
async fn whose_takeover_fails_lets_nobody_wait_for_a_lease_and_others_go_first() {
    for (living, winner, time) in [(2, 1, LEASE.length / 2), (1, 0, LEASE.length)] {
        let engine = Arc::<Troubled>::default();
        let leader = leader_of(1, &engine).await;
        let ((_unfit, first, way), (fit, second, _)) =
            (follower(&engine, 1).await, follower(&engine, 2).await);
        fit.stand_behind(1);
        // The takeover of the system partition and the first heartbeat; then that of the user keys, together and by itself.
        way.script_commits([CommitFault::Delay(Duration::ZERO); 2]);
        way.script_commits([CommitFault::Refused; 1 + REFUSALS_MAX as usize]);
        leader.system.give_up();
        let standing = [first, second].into_iter().take(living).map(|candidate| Box::pin(candidate.lead()));
        let (led, who, _) = engine.within(time, select_all(standing)).await.unwrap();
        assert_eq!((led, who), (Ok(()), winner), "{living} live");
    }
}

#[tokio::test]
async fn a_takeover_that_is_lost_is_tried_again_at_once_and_then_after_another_silence() {
    for fault in [CommitFault::Refused, CommitFault::UndeterminedNotApplied] {
        for (lost, leases) in [(1, 1), (2, 2), (3, 2)] {
            let engine = Arc::<Troubled>::default();
            let _dead = leader_of(1, &engine).await;
            let (_next, candidate, way) = follower(&engine, 1).await;
            way.script_commits(vec![fault; lost]);
            let mut leading = pin!(candidate.lead());
            assert_eq!(engine.within(LEASE.length * leases, &mut leading).await, None, "{lost} {fault:?}");
            assert_eq!(engine.within(LEASE.length / 2, leading).await, Some(Ok(())), "{lost} {fault:?}");
        }
    }
}

#[tokio::test]
async fn the_silence_before_a_lost_takeover_does_not_count_against_who_has_written_since() {
    let engine = Arc::<Troubled>::default();
    let slow = leader_of(1, &engine).await;
    let (_next, candidate, way) = follower(&engine, 1).await;
    let (takeover, mut leading) = (way.hold_next_commit(), pin!(candidate.lead()));
    tokio::select! {
        led = engine.within(2 * LEASE.length, &mut leading) => panic!("{led:?}"),
        () = takeover.reached() => {}
    }
    slow.system.grant(LeaseId(1), LeaseTtl::clamped(60, 1).unwrap()).await.unwrap();
    takeover.release();
    engine.is_locked.send_replace(true);
    assert_eq!(engine.within(LEASE.beat(), &mut leading).await, None);
    assert!(engine.is_locked.send_replace(false), "nothing of that one is broken off");
    assert_eq!(engine.within(LEASE.length, &mut leading).await, None);
    assert_eq!(engine.within(LEASE.beat(), leading).await, Some(Ok(())));
}

/// As that of another candidate's takeover.
#[tokio::test]
async fn the_silence_before_a_lost_takeover_is_no_reason_to_clear_a_lock_that_has_come_since() {
    let engine = Arc::<Troubled>::default();
    let _dead = leader_of(1, &engine).await;
    let (_next, candidate, way) = follower(&engine, 1).await;
    way.script_commits([CommitFault::Refused]);
    let mut leading = pin!(candidate.lead());
    while way.counts().refused == 0 {
        assert_eq!(engine.within(Duration::from_millis(1), &mut leading).await, None);
    }
    engine.is_locked.send_replace(true);
    assert_eq!(engine.within(LEASE.length / 2, &mut leading).await, None);
    assert!(*engine.is_locked.borrow());
}

#[tokio::test]
async fn a_candidate_stops_reading_the_logs_when_a_stream_has_brought_what_it_lacked() {
    let engine = Arc::<Troubled>::default();
    let leader = leader_of(3, &engine).await;
    let (next, candidate, _) = follower(&engine, 1).await;
    let last = leader.keys.batch_after(put(&leader.keys, "k").await.previous()).unwrap();
    engine.has_slow_values.store(true, Ordering::Relaxed);
    leader.system.give_up();
    let mut leading = pin!(candidate.lead());
    assert_eq!(engine.within(LEASE.beat(), &mut leading).await, None);
    next.replica.apply(last).await;
    assert_eq!(engine.within(LEASE.look(), leading).await, Some(Ok(())));
}

#[tokio::test]
async fn nothing_is_inherited_of_a_log_that_has_gone_on_behind_the_takeover() {
    let engine = Arc::<Troubled>::default();
    let _dead = leader_of(2, &engine).await;
    let [first, later] = [1, 2].map(|seed| Opening::new(engine.world(seed), leased(), Presence::default()));
    let ([own, next], last) =
        ([2, 3].map(|term| Epoch::in_term(Epoch(term), 0).unwrap()), PartitionId::at(1));
    let system = first.take_over(PartitionId::SYSTEM, Slot(0), Epoch(2)).await.unwrap();
    let users = take_over(&first, vec![PartitionId::at(0), last], own).await.unwrap();
    assert_eq!(first.inherit(&system, &users).await.err(), None);
    later.take_over(last, Slot(0), next).await.unwrap();
    assert_eq!(first.inherit(&system, &users).await.err(), Some(OpenFailure::Contended(last.0)));
    assert_eq!(take_over(&first, vec![last], own).await.err(), Some(OpenFailure::Contended(last.0)), "R2");
}

const LONG: Option<LeaderLease> = Some(LeaderLease { length: Duration::from_secs(600) });

#[tokio::test]
async fn who_has_a_long_lease_does_not_miss_a_short_vacancy() {
    let engine = Arc::<Troubled>::default();
    let leader = Store::open(engine.world(1), leased()).await.unwrap();
    let mut next = pin!(Store::open(engine.world(2), Settings { leader_lease: LONG, ..leased() }));
    assert!(engine.within(LEASE.beat(), &mut next).await.is_none());
    leader.system.give_up();
    engine.within(LEASE.length, next).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_long_lease_that_was_given_up_is_not_waited_for_when_the_next_dies_in_its_takeover() {
    let engine = Arc::<Troubled>::default();
    let leader = leader_on(engine.clone(), LONG).await;
    let mut third = Box::pin(Store::open(engine.world(3), leased()));
    assert!(engine.within(LEASE.beat(), &mut third).await.is_none());
    let way = Arc::new(FaultEngine::new(engine.clone()));
    let takeover = way.hold_next_answer();
    leader.system.give_up();
    let dies = Store::open(World { engine: way, ..engine.world(2) }, leased());
    assert!(engine.within(LEASE.beat(), dies).await.is_none());
    takeover.reached().await;
    assert_eq!(engine.within(2 * LEASE.length, third).await.unwrap().unwrap().term(), 3);
}
