use std::pin::{Pin, pin};

use base::ManualClock;
use engine::MemoryEngine;
use engine::fault::{CommitFault, FaultEngine, Hold};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};

use super::policy::BURST_BATCHES;
use super::*;

const BYTES_MAX: usize = 100;
const UNSHARED_TIME: Duration = Duration::from_secs(10);
const COMMITTED: Verdict = Verdict::Outcome(Ok(()));

/// A process with one turn, to which many batches have just come.
struct Process {
    engine: Arc<FaultEngine>,
    clock: Arc<ManualClock>,
    commits: GroupCommit,
}

/// A commit that has the turn until it is ended.
struct Busy<'a>(Hold, BoxFuture<'a, Verdict>);

impl Busy<'_> {
    async fn end(self) {
        self.0.release();
        assert_eq!(self.1.await, COMMITTED);
    }
}

impl Process {
    fn new() -> Process {
        let engine = Arc::new(FaultEngine::new(Arc::new(MemoryEngine::new())));
        let clock = Arc::new(ManualClock::default());
        let limits = GroupLimits {
            above_per_sec: NonZeroU32::MIN,
            commits_at_once: 1,
            bytes_max: BYTES_MAX,
            unshared_time: UNSHARED_TIME,
        };
        let commits = GroupCommit::new(engine.clone(), clock.clone(), limits);
        (0..2 * BURST_BATCHES).for_each(|_| _ = commits.policy.lock().arrives(clock.now()));
        Process { engine, clock, commits }
    }

    fn busy(&self) -> Busy<'_> {
        let hold = self.engine.hold_next_commit();
        Busy(hold, self.waiting(batch("busy")))
    }

    /// A commit that has begun, and is not done.
    fn waiting(&self, batch: Batch) -> BoxFuture<'_, Verdict> {
        let mut commit = self.commits.commit(batch).boxed();
        assert_eq!((&mut commit).now_or_never(), None);
        commit
    }

    /// The verdicts on batches that come while the turn is taken, when the next commits meet these faults.
    async fn verdicts<const N: usize>(&self, batches: [Batch; N], faults: &[CommitFault]) -> Vec<Verdict> {
        let busy = self.busy();
        let commits = batches.map(|batch| self.waiting(batch));
        self.engine.script_commits(faults.iter().copied());
        busy.end().await;
        join_all(commits).await
    }

    async fn has<const N: usize>(&self, keys: [&'static str; N]) -> Vec<bool> {
        self.engine.get_many(&keys.map(Into::into)).await.unwrap().iter().map(Option::is_some).collect()
    }
}

/// As that of clients, with this slot.
fn batch(slot: &'static str) -> Batch {
    sized(slot, slot.len())
}

fn sized(slot: &'static str, bytes: usize) -> Batch {
    let mut batch = Batch { is_impatient: true, ..Batch::new() };
    batch.insert(slot, vec![0; bytes - slot.len()]);
    batch
}

fn is_undetermined(verdict: &Verdict) -> bool {
    matches!(verdict, Verdict::Outcome(Err(CommitError::Undetermined(_))))
}

fn is_waiting(commit: Pin<&mut impl Future>) -> bool {
    commit.now_or_never().is_none()
}

#[tokio::test]
async fn those_that_come_while_the_turns_are_taken_are_one_commit() {
    let process = Process::new();
    let verdicts =
        process.verdicts(["a", "b", "c"].map(batch), &[CommitFault::Pass, CommitFault::Refused]).await;
    assert_eq!(verdicts, [COMMITTED; 3]);
    assert_eq!(process.has(["a", "b", "c"]).await, [true; 3]);
    assert_eq!(process.engine.counts().refused, 0, "there was no second one");
    assert_eq!(process.commits.shared_batches(), 3, "not the one that had the turn");
}

#[tokio::test]
async fn a_group_waits_for_a_commit_that_is_stuck_no_longer_than_its_time() {
    let process = Process::new();
    let _stuck = process.busy();
    let mut group = pin!(join_all(["a", "b"].map(|slot| process.waiting(batch(slot)))));
    process.clock.advance(GROUP_TIME_MAX - Duration::from_nanos(1));
    assert!(is_waiting(group.as_mut()));
    assert_eq!(process.has(["a", "b"]).await, [false; 2]);
    process.clock.advance(Duration::from_nanos(1));
    assert_eq!(group.await, [COMMITTED; 2]);
}

#[tokio::test]
async fn who_comes_when_a_group_is_under_way_is_not_told_its_outcome() {
    let process = Process::new();
    let busy = process.busy();
    let mut group = pin!(join_all(["a", "b"].map(|slot| process.waiting(batch(slot)))));
    busy.end().await;
    let hold = process.engine.hold_next_commit();
    assert!(is_waiting(group.as_mut()));
    let late = process.waiting(batch("c"));
    hold.release();
    assert_eq!(group.await, [COMMITTED; 2]);
    assert_eq!(process.has(["c"]).await, [false]);
    assert_eq!(late.await, COMMITTED);
    assert_eq!(process.has(["c"]).await, [true]);
}

#[tokio::test]
async fn a_group_that_is_full_is_followed_by_another() {
    let process = Process::new();
    let batches = [sized("a", BYTES_MAX / 2), sized("b", BYTES_MAX / 2), batch("c"), batch("d")];
    let verdicts = process.verdicts(batches, &[CommitFault::Pass, CommitFault::Refused]).await;
    assert_eq!(verdicts, [COMMITTED, COMMITTED, Verdict::GroupRefused, Verdict::GroupRefused]);
}

#[tokio::test]
async fn what_is_large_waits_for_no_turn() {
    let process = Process::new();
    let _stuck = process.busy();
    assert_eq!(process.commits.commit(sized("large", BYTES_MAX / 2 + 1)).now_or_never(), Some(COMMITTED));
}

#[tokio::test]
async fn nor_does_anything_for_a_while_behind_a_commit_that_has_failed() {
    let process = Process::new();
    process.verdicts(["a", "b"].map(batch), &[CommitFault::Refused]).await;
    let hold = process.engine.hold_next_commit();
    let _stuck = (process.waiting(batch("stuck")), hold);
    assert_eq!(process.commits.commit(batch("c")).now_or_never(), Some(COMMITTED));
    process.clock.advance(UNSHARED_TIME);
    assert_eq!(process.commits.commit(batch("d")).now_or_never(), None);
}

#[tokio::test]
async fn no_batch_is_told_the_refusal_of_its_group_but_one_that_is_alone_its_own() {
    for fault in [CommitFault::Refused, CommitFault::NoSpace] {
        let verdicts = Process::new().verdicts(["a", "b"].map(batch), &[fault]).await;
        assert_eq!(verdicts, vec![Verdict::GroupRefused; 2]);
    }
    let verdicts = Process::new().verdicts([batch("a")], &[CommitFault::NoSpace]).await;
    assert!(matches!(verdicts[..], [Verdict::Outcome(Err(CommitError::NoSpace(_)))]), "{verdicts:?}");
}

#[tokio::test]
async fn a_slot_that_is_taken_keeps_the_whole_group_out() {
    let process = Process::new();
    assert_eq!(process.commits.commit(batch("b")).await, COMMITTED);
    assert_eq!(process.verdicts(["a", "b", "c"].map(batch), &[]).await, vec![Verdict::GroupRefused; 3]);
    assert_eq!(process.has(["a", "c"]).await, [false; 2]);
}

#[tokio::test]
async fn two_who_want_one_slot_are_not_both_told_that_they_have_it() {
    let process = Process::new();
    assert_eq!(process.verdicts(["a", "a"].map(batch), &[]).await, vec![Verdict::GroupRefused; 2]);
    assert_eq!(process.has(["a"]).await, [false]);
}

#[tokio::test]
async fn what_may_have_happened_to_a_group_may_have_happened_to_each() {
    for fault in [CommitFault::UndeterminedApplied, CommitFault::UndeterminedNotApplied] {
        let verdicts = Process::new().verdicts(["a", "b"].map(batch), &[fault]).await;
        assert!(verdicts.iter().all(is_undetermined), "{verdicts:?}");
    }
}

#[tokio::test]
async fn when_the_first_one_gives_up_the_others_hear_that_it_may_have_happened() {
    let process = Process::new();
    let busy = process.busy();
    let [mut first, second] = ["a", "b"].map(|slot| process.waiting(batch(slot)));
    busy.end().await;
    let _unanswered = process.engine.hold_next_answer();
    assert!(is_waiting(Pin::new(&mut first)));
    drop(first);
    assert!(is_undetermined(&second.await));
    assert_eq!(process.has(["b"]).await, [true]);
    assert_eq!(process.commits.commit(batch("c")).await, COMMITTED, "and the turn is free");
}

#[test]
fn a_group_begins_with_its_newest_slot_and_uses_the_reserve_only_if_all_may() {
    let deletion = |slot| Batch { class: BatchClass::Reclaim, ..batch(slot) };
    let mixed = merged(vec![deletion("a"), batch("b"), deletion("c")]).unwrap();
    assert_eq!(Vec::from_iter(mixed.writes.iter().map(|write| write.key().clone())), ["c", "b", "a"]);
    assert_eq!(mixed.class, BatchClass::Normal);
    assert_eq!(merged(vec![deletion("a"), deletion("b")]).unwrap().class, BatchClass::Reclaim);
}
