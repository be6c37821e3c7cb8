//! The writer thread: takes what waits, checks it, appends it to the log, makes it durable with one fsync,
//! applies it to the index, and answers. While it waits for the disk, the next group gathers.

mod stage;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::CommitError;
use foldhash::HashMap;
use parking_lot::{RwLockWriteGuard, lock_api};
use tracing::{error, warn};

use crate::index::Entry;
use crate::log::{Failure, Log};
use crate::queue::{Answer, Commit, Request, Taken};
use crate::shared::{Counters, FORGET_STEP, Shared};
use crate::state::{APPLY_STEP, CHANGES_KEPT, Change, Move, State};
use stage::Purpose;

/// How long nothing must have come before the last batch is marked as durable.
const IDLE: Duration = Duration::from_millis(200);

/// Steps of forgetting between two groups.
const FORGET_STEPS_MAX: usize = 16;

/// This part of the reserve may be written after a start by what frees space, even where only what is kept for copies is left: a
/// store begins with a record of its own, and must be there to be emptied.
const FIRST_SHARE_DIVISOR: u64 = 64;

/// What is staged and waits to be durable.
enum Pending {
    Commit {
        commit: Commit,
        seq: u64,
        changes: Vec<Change>,
    },
    /// A batch that failed its check, perhaps because of one staged before it.
    Conflict {
        commit: Commit,
        key: Bytes,
    },
    Relocation {
        answer: Answer<()>,
        seq: u64,
        from: u32,
        moves: Vec<Move>,
        deletions: Vec<Change>,
    },
    Retirement {
        answer: Answer<()>,
        seq: u64,
        segment: u32,
    },
}

/// The writer thread's own state.
pub(crate) struct Writer {
    shared: Arc<Shared>,
    log: Log,
    pending: Vec<Pending>,
    /// What the staged batches make of the keys they touch: the new entry, or `None` for a deletion.
    overlay: HashMap<Bytes, Option<Entry>>,
    /// How many of those that are pending are in the overlay. As a rule a batch is alone, and nobody looks.
    overlaid: usize,
    /// Why the log must not be written to any more.
    broken: Option<String>,
    /// When a full disk is looked at again for space.
    look_again_at: Duration,
    /// What is left of the bytes of [`FIRST_SHARE_DIVISOR`].
    first_bytes: u64,
}

impl Writer {
    pub(crate) fn new(shared: Arc<Shared>, log: Log) -> Writer {
        let first_bytes = shared.config.reserve_bytes / FIRST_SHARE_DIVISOR;
        Writer {
            shared,
            log,
            pending: Vec::new(),
            overlay: HashMap::default(),
            overlaid: 0,
            broken: None,
            look_again_at: Duration::ZERO,
            first_bytes,
        }
    }

    /// Works until the engine is closed or breaks.
    pub(crate) fn run(mut self) {
        loop {
            let idle = (!self.log.active.marked).then_some(IDLE);
            match self.shared.queue.take(idle) {
                Taken::Idle => {
                    if let Err(failure) = self.log.mark() {
                        self.after(failure);
                    }
                }
                Taken::Group(group) => {
                    if self.group(group) {
                        break;
                    }
                }
            }
            if self.broken.is_some() {
                break;
            }
            self.forget();
        }
        self.end();
    }

    /// Commits a group. Whether the engine is to end.
    fn group(&mut self, group: Vec<Request>) -> bool {
        let begun = self.shared.config.clock.now();
        let mut later = Vec::new();
        let mut close = false;
        for request in group {
            match request {
                Request::Commit(commit) => self.stage_commit(commit),
                Request::Forget => {}
                Request::Close => close = true,
                // After the batches, so that a copy never comes between a batch and its check.
                other => later.push(other),
            }
        }
        let has_batches = self.pending.iter().any(|pending| matches!(pending, Pending::Commit { .. }));
        for request in later {
            match request {
                Request::Relocate { segment, records, answer } => {
                    self.stage_relocation(segment, records, answer);
                }
                Request::Retire { segment, answer } => self.stage_retirement(segment, answer),
                Request::Roll { answer } => {
                    let rolled = self.roll(0, Purpose::Copy);
                    let _ = answer.send(rolled);
                }
                Request::Commit(_) | Request::Forget | Request::Close => {}
            }
        }
        let bytes = self.log.staged() as u64;
        // Whoever was staged is told of a failure.
        let is_durable = self.finish(false).is_ok();
        if let Some(observer) = &self.shared.config.observer
            && has_batches
            && is_durable
        {
            observer.commit(bytes, self.shared.config.clock.now().saturating_sub(begun));
        }
        close
    }

    /// Makes what is staged durable (with a footer behind it, if asked for), applies it and answers. After
    /// an error, too, everyone who was staged was told.
    fn finish(&mut self, footer: bool) -> Result<(), CommitError> {
        if footer {
            self.log.stage_footer();
        }
        let mut pending = std::mem::take(&mut self.pending);
        self.overlay.clear();
        self.overlay.shrink_to(CHANGES_KEPT);
        self.overlaid = 0;
        let bytes = self.log.staged() as u64;
        let mut flushed = Ok(());
        if bytes > 0 {
            let took = if footer { self.log.flush() } else { self.log.flush_and_go_on() };
            flushed = took.map(|took| self.count_fsync(bytes, took));
        }
        match flushed {
            Ok(()) => {
                if footer {
                    self.log.seal();
                }
                self.apply(&mut pending);
                pending.into_iter().for_each(Pending::succeed);
                Ok(())
            }
            Err(failure) => {
                let error = self.after(failure);
                pending.into_iter().for_each(|pending| pending.fail(&error));
                Err(error)
            }
        }
    }

    /// What a failure means for the engine, and for what was staged.
    fn after(&mut self, failure: Failure) -> CommitError {
        match failure {
            Failure::Refused(refusal) => {
                warn!(error = %refusal, "a write to the log was refused and taken back");
                refusal
            }
            Failure::Broken(reason) => {
                error!(error = reason, "the engine closes itself: its log may be damaged");
                let closed = format!("it closed itself after a failure: {reason}; restart the process");
                self.shared.poison(&closed);
                self.broken = Some(closed);
                CommitError::Undetermined(reason)
            }
        }
    }

    fn count_fsync(&self, bytes: u64, took: Duration) {
        let counters = &self.shared.counters;
        Counters::add(&counters.fsyncs, 1);
        Counters::add(&counters.log_bytes, bytes);
        Counters::add(&counters.fsync_nanos, u64::try_from(took.as_nanos()).unwrap_or(u64::MAX));
        if let Some(observer) = &self.shared.config.observer {
            observer.fsync(took);
        }
    }

    /// Shows what is durable.
    fn apply(&self, pending: &mut [Pending]) {
        let mut state = self.shared.state.write();
        for pending in pending {
            match pending {
                Pending::Commit { seq, changes, .. } => {
                    let count = changes.len();
                    let in_steps = count > APPLY_STEP;
                    for (number, change) in changes.drain(..).enumerate() {
                        state.apply(*seq, change, in_steps);
                        if in_steps && number % APPLY_STEP == APPLY_STEP - 1 {
                            bump(&mut state);
                        }
                    }
                    if count > 0 {
                        state.applied = *seq;
                    }
                    Counters::add(&self.shared.counters.batches, 1);
                }
                Pending::Relocation { moves, deletions, .. } if moves.is_empty() && deletions.is_empty() => {}
                Pending::Relocation { seq, from, moves, deletions, .. } => {
                    state.partly_copied.insert(*from);
                    moves.iter().for_each(|moved| state.relocate(moved));
                    deletions.iter().for_each(|change| state.count_deletion(change));
                    state.applied = *seq;
                }
                Pending::Retirement { seq, segment, .. } => {
                    state.applied = *seq;
                    state.retire(*segment, *seq);
                }
                Pending::Conflict { .. } => {}
            }
            bump(&mut state);
        }
        // Marks and footers count as well: the file is as long as what was written to it.
        let active = &self.log.active;
        state.grow_segment(active.header.segment, active.end, active.sealed);
        state.room = self.log.room();
        let wants = state.wants_reclaim(&self.shared.config);
        drop(state);
        if wants {
            self.shared.signals.check();
        }
        let has_spare = self.shared.spare.try_lock().is_none_or(|spare| spare.is_some());
        if active.end > active.capacity / 2 && !has_spare {
            self.shared.signals.prepare_spare();
        }
    }

    /// Forgets versions that no snapshot needs, a bounded number at a time so that no batch waits for it.
    fn forget(&self) {
        // Mostly there are none, and then no reader has to be waited for.
        if !self.shared.state.read().can_forget() {
            return;
        }
        let mut state = self.shared.state.write();
        for _ in 0..FORGET_STEPS_MAX {
            state.forget(FORGET_STEP);
            if !state.can_forget() {
                return;
            }
            bump(&mut state);
        }
        drop(state);
        let _ = self.shared.queue.push(Request::Forget);
    }

    /// Ends: what still waits is refused, and what is in the log is durable.
    fn end(&mut self) {
        if self.broken.is_none() {
            let marked = self.log.mark().and_then(|()| self.log.flush().map(|_| ()));
            if let Err(failure) = marked {
                self.after(failure);
            }
        }
        let reason = self.shared.queue.closed().unwrap_or_else(|| "the writer ended".to_owned());
        self.shared.poison(&reason);
        for request in self.shared.queue.drain() {
            let closed = Err(CommitError::Closed(reason.clone()));
            match request {
                Request::Commit(commit) => drop(commit.answer.send(closed)),
                Request::Relocate { answer, .. }
                | Request::Retire { answer, .. }
                | Request::Roll { answer } => drop(answer.send(closed)),
                Request::Forget | Request::Close => {}
            }
        }
    }
}

impl Pending {
    fn succeed(self) {
        // Nobody may be waiting any more: a dropped commit is applied all the same.
        match self {
            Pending::Commit { commit, .. } => drop(commit.answer.send(Ok(()))),
            Pending::Conflict { commit, key } => {
                drop(commit.answer.send(Err(CommitError::Conflict { key })));
            }
            Pending::Relocation { answer, .. } | Pending::Retirement { answer, .. } => {
                drop(answer.send(Ok(())));
            }
        }
    }

    fn fail(self, error: &CommitError) {
        match self {
            Pending::Commit { commit, .. } => drop(commit.answer.send(Err(error.clone()))),
            // The batch that it conflicts with may not exist after all, but this one was never written.
            Pending::Conflict { commit, .. } => {
                drop(commit.answer.send(Err(stage::not_written(error.clone()))));
            }
            Pending::Relocation { answer, .. } | Pending::Retirement { answer, .. } => {
                drop(answer.send(Err(error.clone())));
            }
        }
    }
}

/// Lets those who wait for the lock have it for a moment. To let go and take it again would not: the lock is not fair.
fn bump(state: &mut RwLockWriteGuard<'_, State>) {
    lock_api::RwLockWriteGuard::bump(state);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::sim::SimFs;
    use crate::tests::writer_alone;

    #[test]
    fn the_memory_of_a_batch_that_was_far_larger_than_others_is_given_back() {
        let (_, mut writer) = writer_alone(&SimFs::default());
        writer.overlay.reserve(10 * CHANGES_KEPT);
        writer.finish(false).unwrap();
        assert!(writer.overlay.capacity() <= 2 * CHANGES_KEPT, "{}", writer.overlay.capacity());
    }
}
