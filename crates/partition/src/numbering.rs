//! Who gets which revisions, and the order in which batches become visible.
//!
//! Several logs are written at the same time, each with one batch on its way. The numbers of a batch are taken before it is
//! evaluated, all of them one after the other, so that a batch becomes visible when every number below has happened or
//! never will: the published revision is one that nothing at or below can follow, whatever partition it is in.
//!
//! Worked example. Batch A takes 5 and 6, batch B takes 7. B is durable first: its clients hear of 7, and a read of the
//! newest state waits. A is durable: 5, 6 and 7 become visible, in this order. Had A failed, 7 alone would have.

use std::collections::VecDeque;
use std::sync::Arc;

use base::{PlantedBug, is_planted};
use model::{Event, EventBatch, Revision};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::state::Shared;

/// Events that happened and cannot be shown yet, because something below them is on its way in another partition, take at most
/// this many bytes, and one batch of each partition more. Then nobody gets numbers until that is settled. Half of the default
/// history: all of it is published at one stroke, and must not push its own beginning out of that.
pub const UNSHOWN_BYTES_MAX: usize = 32 << 20;
/// Batches that become visible at the same moment are published as one, up to so many bytes: each costs every server a message,
/// and every watcher a response.
const TOGETHER_BYTES_MAX: usize = 256 << 10;

pub(crate) struct Numbering {
    shared: Arc<Shared>,
    numbers: Mutex<State>,
    /// A batch is settled.
    settled: Notify,
}

struct State {
    /// The last number that was given out and not given back.
    last: Revision,
    /// What was taken and is not visible yet, lowest first. While one log's outcome is unclear, what others write meanwhile
    /// stays here.
    open: VecDeque<Open>,
    /// What the events in there weigh.
    unshown_bytes: usize,
    takers: u64,
    /// Of this process's own batches that have changed something, the newest that is done.
    newest_done_here: u64,
}

struct Open {
    taker: u64,
    /// Another process has the numbers.
    is_lent: bool,
    /// Its events, once it has happened. What came to nothing is not here any more.
    settled: Option<Vec<Arc<Event>>>,
    /// What these events weigh.
    bytes: usize,
}

/// Numbers that a batch has, to be settled in any case: until then nothing above them becomes visible.
#[derive(Debug)]
#[must_use]
pub(crate) struct Numbers {
    pub(crate) taker: u64,
    pub(crate) first: Revision,
    pub(crate) last: Revision,
}

impl Numbers {
    /// Numbers that another process has given out.
    pub(crate) fn granted(taker: u64, first: Revision, count: usize) -> Numbers {
        Numbers { taker, first, last: last_of(first, count) }
    }
}

/// The last of so many numbers.
fn last_of(first: Revision, count: usize) -> Revision {
    // A batch is far smaller than that.
    Revision::new(first.previous().get().saturating_add(i64::try_from(count).unwrap_or(i64::MAX)))
}

impl Numbering {
    /// Gives out what comes after everything that is visible, all of which has happened.
    pub(crate) fn new(shared: Arc<Shared>) -> Numbering {
        let last = shared.published();
        let state = State { last, open: VecDeque::new(), unshown_bytes: 0, takers: 0, newest_done_here: 0 };
        Numbering { shared, numbers: Mutex::new(state), settled: Notify::new() }
    }

    /// The next `count` numbers, above all that anybody was told.
    ///
    /// Who only looks must not be told one of them as long as it is not certain that something at or above it stays: after
    /// a crash the number would be given to another one.
    ///
    /// Waits while too much cannot be shown. That ends without anybody who waits here: whoever holds it up has its numbers.
    /// Cancel-safe.
    pub(crate) async fn take(&self, count: usize) -> Numbers {
        self.give_out(count, false).await
    }

    /// As [`Numbering::take`], for a batch of another process.
    pub(crate) async fn lend(&self, count: usize) -> Numbers {
        self.give_out(count, true).await
    }

    async fn give_out(&self, count: usize, is_lent: bool) -> Numbers {
        self.until(|| self.take_now(count, is_lent)).await
    }

    /// Completes when all batches are settled that have numbers at the time of this call, not of the first poll. Cancel-safe.
    pub(crate) fn all_settled(&self) -> impl Future<Output = ()> {
        let last = self.numbers.lock().takers;
        self.until(move || {
            self.numbers.lock().open.front().is_none_or(|open| open.taker > last).then_some(())
        })
    }

    /// What `look` finds, now or after some batch is settled.
    async fn until<T>(&self, look: impl Fn() -> Option<T>) -> T {
        loop {
            // From now on no word is missed.
            let settled = self.settled.notified();
            if let Some(found) = look() {
                return found;
            }
            settled.await;
        }
    }

    fn take_now(&self, count: usize, is_lent: bool) -> Option<Numbers> {
        let mut state = self.numbers.lock();
        if state.unshown_bytes > UNSHOWN_BYTES_MAX {
            return None;
        }
        let first = state.last.next();
        let last = last_of(first, count);
        state.last = last;
        state.takers += 1;
        let taker = state.takers;
        state.open.push_back(Open { taker, is_lent, settled: None, bytes: 0 });
        Some(Numbers { taker, first, last })
    }

    /// Gives back what lies above `used`, where nobody has taken anything behind it: without a rival, revisions are dense.
    pub(crate) fn keep(&self, numbers: &mut Numbers, used: Revision) {
        let mut state = self.numbers.lock();
        if state.last == numbers.last {
            state.last = used;
        }
        numbers.last = used;
    }

    /// From now on reads wait for the batch. To be said before its keys leave their leases: a lease ends when it has none, and who
    /// is told so must not read one.
    pub(crate) fn is_durable(&self, numbers: &Numbers) {
        self.shared.raise_newest(numbers.last);
    }

    /// The batch is durable, with these events: what it has done becomes visible as soon as all below is settled.
    pub(crate) fn happened(&self, numbers: Numbers, events: Vec<Arc<Event>>) {
        self.is_durable(&numbers);
        self.settle(&mut self.numbers.lock(), &numbers, events);
    }

    /// As [`Numbering::happened`], for a batch that another process has evaluated: these events are not in the index yet.
    pub(crate) fn happened_elsewhere(&self, mut numbers: Numbers, events: Vec<Arc<Event>>) {
        let Some(used) = events.last().map(|event| event.change.revision) else {
            return self.came_to_nothing(numbers);
        };
        self.keep(&mut numbers, used);
        self.is_durable(&numbers);
        self.shared.adopt(&events);
        self.happened(numbers, events);
    }

    /// The batch certainly never becomes durable, or has changed nothing.
    pub(crate) fn came_to_nothing(&self, numbers: Numbers) {
        if is_planted(PlantedBug::FailedRevisionShown) {
            self.shared.raise_newest(numbers.last);
        }
        let mut state = self.numbers.lock();
        if state.last == numbers.last {
            state.last = numbers.first.previous();
        }
        self.settle(&mut state, &numbers, Vec::new());
    }

    /// Whether this process's own batches take as long as the one with these numbers, which it has lent: it has one on its
    /// way, and got done with none that it has begun since.
    pub(crate) fn is_as_slow_here(&self, lent: &Numbers) -> bool {
        let state = self.numbers.lock();
        state.has_own() && state.newest_done_here < lent.taker
    }

    fn settle(&self, state: &mut State, numbers: &Numbers, events: Vec<Arc<Event>>) {
        // From behind: where one is stuck, all that wait for it lie between it and those on their way.
        match state.open.iter().rposition(|open| open.taker == numbers.taker) {
            // It weighs nothing, so nothing would bound how many of its kind wait.
            Some(place) if events.is_empty() => drop(state.open.remove(place)),
            Some(place) => {
                let open = &mut state.open[place];
                open.bytes = events.iter().map(|event| event.weight()).sum();
                state.unshown_bytes += open.bytes;
                if !open.is_lent {
                    state.newest_done_here = state.newest_done_here.max(open.taker);
                }
                open.settled = Some(events);
            }
            None => {}
        }
        self.advance(state);
        self.settled.notify_waiters();
    }

    /// Makes visible what nothing can come before any more. Under the lock of the numbers until all is published, so that
    /// the order holds.
    fn advance(&self, state: &mut State) {
        if is_planted(PlantedBug::AheadOfOthers) {
            state.open.make_contiguous().sort_by_key(|open| open.settled.is_none());
        }
        while let Some((revision, events)) = state.take_visible() {
            let after = self.shared.published();
            self.shared.publish(Arc::new(EventBatch { after, revision, events }), &[]);
        }
    }
}

impl State {
    /// The events of the lowest batches, if these have happened, and the revision with them.
    fn take_visible(&mut self) -> Option<(Revision, Vec<Arc<Event>>)> {
        let (mut events, mut bytes) = (Vec::new(), 0);
        while let Some(Open { settled: Some(next), bytes: more, .. }) = self.open.front_mut() {
            match events.is_empty() {
                true => events = std::mem::take(next),
                false if bytes + *more <= TOGETHER_BYTES_MAX => events.append(next),
                false => break,
            }
            bytes += *more;
            self.open.pop_front();
        }
        self.unshown_bytes -= bytes;
        Some((events.last()?.change.revision, events))
    }

    /// Whether this process itself has a batch on its way.
    fn has_own(&self) -> bool {
        self.open.iter().any(|open| !open.is_lent && open.settled.is_none())
    }
}

#[cfg(test)]
mod tests {
    use engine::MemoryEngine;

    use super::*;
    use crate::open::tests::leader_on;

    #[tokio::test]
    async fn what_came_to_nothing_does_not_pile_up_behind_a_batch_that_is_stuck() {
        let store = leader_on(Arc::new(MemoryEngine::new()), None).await;
        let numbering = &store.assignments().office().unwrap().numbering;
        let _stuck = numbering.lend(1).await;
        for _ in 0..100 {
            numbering.came_to_nothing(numbering.take(1).await);
        }
        assert_eq!(numbering.numbers.lock().open.len(), 1);
    }
}
