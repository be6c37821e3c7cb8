//! Bugs planted on purpose, so that the test suites can show that they would catch them.
//!
//! They are compiled in with the feature `planted` alone, which no build that is meant to serve has: without it
//! [`is_planted`] is a constant, and the bugs are not in the program. With it a test plants them on its own thread; only
//! the feature `planted-by-environment` lets a whole process have one.

/// A bug that stands in the code behind [`is_planted`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlantedBug {
    /// The embedded engine answers before the fsync that it promised.
    AckBeforeFsync,
    /// A watch stream says how far it is before it has sent what lies below.
    ProgressBeforeEvent,
    /// The owner of a partition leaves a slot of its log empty now and then.
    SkippedSlot,
    /// An owner answers what only looked without making sure that it still is the owner.
    UnprovedAnswer,
    /// A candidate takes over without waiting for silence.
    ImpatientCandidate,
    /// A lease runs from when its heartbeat was known to be durable, not from when it was begun.
    LeaseFromTheEnd,
    /// A takeover of user keys does not look at the epoch before it.
    EpochIgnored,
    /// A batch whose slot is still empty is called failed, and its slot is left to it.
    NoFiller,
    /// Reclaiming goes through the compacted revision instead of ending below it.
    ReclaimsTooMuch,
    /// A process that follows shows what is in the log, whether its owner has published it or not.
    UnpublishedShown,
    /// A batch becomes visible while one with lower revisions is on its way in another partition.
    AheadOfOthers,
    /// An owner beside the leader answers before the leader knows what it has written.
    OwnerAnswersFirst,
    /// A leader that takes a partition back does not look in its log for what its owner had not told.
    TakenBackUnread,
    /// An owner puts keys on a lease without having asked the leader for it.
    LeaseUnasked,
    /// A lease ends when no key is known to hang on it, though a batch is on its way that was begun before its revocation.
    LeaseEndsAtOnce,
    /// A new leader does not look whether the one before it has split a partition meanwhile.
    SplitOverlooked,
    /// A partition that was split off is reclaimed before the log that tells of its keys' older versions.
    ReclaimsBeforeParent,
    /// What was sent to a partition before that was split is carried out there, whatever it touches.
    SplitUnsorted,
    /// The engine answers with the time of the process's own machine instead of the one that all processes share.
    ClockOfItsOwn,
    /// A commit of several partitions' batches whose outcome is unclear is taken for refused.
    UnclearGroupRefused,
    /// Invariant 2: a batch takes its slot whether or not somebody has it.
    SlotOverwritten,
    /// R4: a takeover does not look whether it is the log's last slot once it is durable.
    NoSecondLook,
    /// R4: a slot is taken for the newest because the next one is empty, though history was compacted since it was known to be.
    TrimmedTakenForEnd,
    /// R7: takeovers and the slots before them are trimmed as any other.
    FencesTrimmed,
    /// R8: TiKV is told to forget old transactions whose locks are still there.
    CollectsOverLocks,
    /// R8: a snapshot is read whatever TiKV has collected since.
    SnapshotOfAnyAge,
    /// R9: a transaction without a clear answer is rolled back, though its commit request may have left.
    RollbackAfterCommit,
    /// R10: who reads an old revision from the engine does not look there how far history is compacted.
    CompactedUnread,
    /// R15: a transaction is told what it has seen of a batch that fails.
    ToldOfFailedBatch,
    /// R18: the revision of a batch that fails is shown, and given out again.
    FailedRevisionShown,
    /// R19: a takeover leaves the locks of the dead where they are.
    TakeoverUnsettled,
    /// R20: a leader goes on however few it hears.
    LeadsAlone,
    /// R22: an event whose previous value is gone is told without it.
    PreviousLeftOut,
    /// R23: what a compaction has freed is given back in another order than it was replaced in.
    ReclaimsOutOfOrder,
    /// R26: founding a store does not look whether somebody has.
    FounderOverwrites,
    /// R27: a call that may have reached another server is sent again.
    SentAgain,
    /// R28: a server says that a revision is in the future without having asked the leader.
    FutureUnasked,
    /// R11: who comes while a question to the leader is under way is given its answer.
    AskJoined,
    /// R25: the ends of the logs are read in a later snapshot than the keys.
    LoadedInTwo,
    /// R5: a process gets its name back from a later one.
    NameShared,
    /// R5: who is given a partition again goes on from what it knew.
    OwnerNotCaughtUp,
    /// R12: the leader confirms an owner whose tenure is over.
    OldEpochConfirmed,
    /// R6: a revision is read while something below it is on its way.
    ReadUnresolved,
    /// R24: the past of a partition is read from its own log alone.
    LineageIgnored,
    /// R29: the leader reads what is visible, without waiting for what was acknowledged.
    AcknowledgedUnawaited,
}

impl PlantedBug {
    /// The bugs that are searched for with seeds and faults.
    pub const SEARCHED: [PlantedBug; 20] = [
        PlantedBug::AckBeforeFsync,
        PlantedBug::ProgressBeforeEvent,
        PlantedBug::SkippedSlot,
        PlantedBug::UnprovedAnswer,
        PlantedBug::ImpatientCandidate,
        PlantedBug::LeaseFromTheEnd,
        PlantedBug::EpochIgnored,
        PlantedBug::NoFiller,
        PlantedBug::ReclaimsTooMuch,
        PlantedBug::UnpublishedShown,
        PlantedBug::AheadOfOthers,
        PlantedBug::OwnerAnswersFirst,
        PlantedBug::TakenBackUnread,
        PlantedBug::LeaseUnasked,
        PlantedBug::LeaseEndsAtOnce,
        PlantedBug::SplitOverlooked,
        PlantedBug::SplitUnsorted,
        PlantedBug::ReclaimsBeforeParent,
        PlantedBug::ClockOfItsOwn,
        PlantedBug::UnclearGroupRefused,
    ];

    /// Rules of the protocol, taken out. Each has a test that fails then: see `is_found_by`.
    pub const RULES: [PlantedBug; 25] = [
        PlantedBug::SlotOverwritten,
        PlantedBug::NoSecondLook,
        PlantedBug::TrimmedTakenForEnd,
        PlantedBug::FencesTrimmed,
        PlantedBug::CollectsOverLocks,
        PlantedBug::SnapshotOfAnyAge,
        PlantedBug::RollbackAfterCommit,
        PlantedBug::CompactedUnread,
        PlantedBug::ToldOfFailedBatch,
        PlantedBug::FailedRevisionShown,
        PlantedBug::TakeoverUnsettled,
        PlantedBug::LeadsAlone,
        PlantedBug::PreviousLeftOut,
        PlantedBug::ReclaimsOutOfOrder,
        PlantedBug::FounderOverwrites,
        PlantedBug::SentAgain,
        PlantedBug::FutureUnasked,
        PlantedBug::AskJoined,
        PlantedBug::LoadedInTwo,
        PlantedBug::NameShared,
        PlantedBug::OwnerNotCaughtUp,
        PlantedBug::OldEpochConfirmed,
        PlantedBug::ReadUnresolved,
        PlantedBug::LineageIgnored,
        PlantedBug::AcknowledgedUnawaited,
    ];

    /// What it is called where words are typed.
    pub const fn name(self) -> &'static str {
        match self {
            PlantedBug::AckBeforeFsync => "ack-before-fsync",
            PlantedBug::ProgressBeforeEvent => "progress-before-event",
            PlantedBug::SkippedSlot => "skipped-slot",
            PlantedBug::UnprovedAnswer => "unproved-answer",
            PlantedBug::ImpatientCandidate => "impatient-candidate",
            PlantedBug::LeaseFromTheEnd => "lease-from-the-end",
            PlantedBug::EpochIgnored => "epoch-ignored",
            PlantedBug::NoFiller => "no-filler",
            PlantedBug::ReclaimsTooMuch => "reclaims-too-much",
            PlantedBug::UnpublishedShown => "unpublished-shown",
            PlantedBug::UnclearGroupRefused => "unclear-group-refused",
            PlantedBug::AheadOfOthers => "ahead-of-others",
            PlantedBug::OwnerAnswersFirst => "owner-answers-first",
            PlantedBug::TakenBackUnread => "taken-back-unread",
            PlantedBug::LeaseUnasked => "lease-unasked",
            PlantedBug::LeaseEndsAtOnce => "lease-ends-at-once",
            PlantedBug::SplitOverlooked => "split-overlooked",
            PlantedBug::SplitUnsorted => "split-unsorted",
            PlantedBug::ReclaimsBeforeParent => "reclaims-before-parent",
            PlantedBug::ClockOfItsOwn => "clock-of-its-own",
            PlantedBug::SlotOverwritten => "slot-overwritten",
            PlantedBug::NoSecondLook => "no-second-look",
            PlantedBug::TrimmedTakenForEnd => "trimmed-taken-for-end",
            PlantedBug::FencesTrimmed => "fences-trimmed",
            PlantedBug::CollectsOverLocks => "collects-over-locks",
            PlantedBug::SnapshotOfAnyAge => "snapshot-of-any-age",
            PlantedBug::RollbackAfterCommit => "rollback-after-commit",
            PlantedBug::CompactedUnread => "compacted-unread",
            PlantedBug::ToldOfFailedBatch => "told-of-failed-batch",
            PlantedBug::FailedRevisionShown => "failed-revision-shown",
            PlantedBug::TakeoverUnsettled => "takeover-unsettled",
            PlantedBug::LeadsAlone => "leads-alone",
            PlantedBug::PreviousLeftOut => "previous-left-out",
            PlantedBug::ReclaimsOutOfOrder => "reclaims-out-of-order",
            PlantedBug::FounderOverwrites => "founder-overwrites",
            PlantedBug::SentAgain => "sent-again",
            PlantedBug::FutureUnasked => "future-unasked",
            PlantedBug::AskJoined => "ask-joined",
            PlantedBug::LoadedInTwo => "loaded-in-two",
            PlantedBug::NameShared => "name-shared",
            PlantedBug::OwnerNotCaughtUp => "owner-not-caught-up",
            PlantedBug::OldEpochConfirmed => "old-epoch-confirmed",
            PlantedBug::ReadUnresolved => "read-unresolved",
            PlantedBug::LineageIgnored => "lineage-ignored",
            PlantedBug::AcknowledgedUnawaited => "acknowledged-unawaited",
        }
    }

    /// The bug of this name.
    pub fn named(name: &str) -> Option<PlantedBug> {
        PlantedBug::SEARCHED.into_iter().chain(PlantedBug::RULES).find(|bug| bug.name() == name)
    }
}

/// Whether the bug is to happen here: the test of this thread has planted it, or, with the feature
/// `planted-by-environment`, the variable `PLANTED_BUG` has its name.
#[cfg(feature = "planted")]
pub fn is_planted(bug: PlantedBug) -> bool {
    here::BUG.get() == Some(bug) || here::of_process() == Some(bug)
}

/// Whether the bug is to happen here: never, in a build without the feature `planted`.
#[cfg(not(feature = "planted"))]
pub const fn is_planted(_bug: PlantedBug) -> bool {
    false
}

/// Plants a bug in what this thread runs, until the answer is dropped.
#[cfg(feature = "planted")]
#[must_use = "the bug is gone when the answer is dropped"]
pub fn plant(bug: PlantedBug) -> Planted {
    here::BUG.set(Some(bug));
    Planted(())
}

/// Whether the test of this program that has this path fails with the bug, which a process of its own has.
///
/// # Errors
///
/// With what the process printed, when it has not run exactly that test.
#[cfg(feature = "planted-by-environment")]
pub fn is_found_by(bug: PlantedBug, test: &str) -> std::io::Result<bool> {
    let mut command = std::process::Command::new(std::env::current_exe()?);
    let output = command.args(["--exact", test]).env("PLANTED_BUG", bug.name()).output()?;
    match String::from_utf8_lossy(&output.stdout) {
        said if said.contains(" 0 passed; 1 failed") => Ok(true),
        said if said.contains(" 1 passed; 0 failed") => Ok(false),
        said => Err(std::io::Error::other(said)),
    }
}

/// A planted bug; see [`plant`].
#[cfg(feature = "planted")]
#[derive(Debug)]
pub struct Planted(());

#[cfg(feature = "planted")]
impl Drop for Planted {
    fn drop(&mut self) {
        here::BUG.set(None);
    }
}

#[cfg(feature = "planted")]
mod here {
    use std::cell::Cell;

    use super::PlantedBug;

    thread_local! {
        pub(super) static BUG: Cell<Option<PlantedBug>> = const { Cell::new(None) };
    }

    #[cfg(feature = "planted-by-environment")]
    pub(super) fn of_process() -> Option<PlantedBug> {
        static OF_PROCESS: std::sync::LazyLock<Option<PlantedBug>> =
            std::sync::LazyLock::new(|| PlantedBug::named(&std::env::var("PLANTED_BUG").ok()?));
        *OF_PROCESS
    }

    #[cfg(not(feature = "planted-by-environment"))]
    pub(super) const fn of_process() -> Option<PlantedBug> {
        None
    }
}

#[cfg(all(test, feature = "planted"))]
mod tests {
    use super::*;

    #[test]
    fn a_bug_is_there_on_this_thread_until_it_is_taken_out() {
        assert!(!is_planted(PlantedBug::SkippedSlot));
        let planted = plant(PlantedBug::SkippedSlot);
        assert!(is_planted(PlantedBug::SkippedSlot) && !is_planted(PlantedBug::AckBeforeFsync));
        let elsewhere =
            std::thread::scope(|scope| scope.spawn(|| is_planted(PlantedBug::SkippedSlot)).join());
        assert!(!elsewhere.expect("the other thread"));
        drop(planted);
        assert!(!is_planted(PlantedBug::SkippedSlot));
    }
}
