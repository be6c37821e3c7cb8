use std::sync::Arc;
use std::time::Duration;

use foldhash::HashMap;
use parking_lot::Mutex;

/// How long a client may take nothing of an answer that waits for it. An answer is offered in small pieces, so that a
/// slow client is not taken for one that stands still.
pub(crate) const STALL_TIME_MAX: Duration = Duration::from_secs(60);

/// The answers of a connection that wait for the client.
#[derive(Default)]
pub(crate) struct Stalls(Mutex<Waiting>);

#[derive(Default)]
struct Waiting {
    next: u64,
    answers: HashMap<u64, Pieces>,
}

/// What waits of one answer.
struct Pieces {
    count: usize,
    /// When the client took one, or when the first was there.
    since: Duration,
}

/// One answer. It waits for the client while some piece of it was offered and not taken.
pub(crate) struct Answer {
    stalls: Arc<Stalls>,
    number: u64,
}

impl Stalls {
    /// An answer of which nothing is there yet.
    pub(crate) fn begin(self: &Arc<Stalls>) -> Answer {
        let mut waiting = self.0.lock();
        let number = waiting.next;
        waiting.next += 1;
        Answer { stalls: self.clone(), number }
    }

    /// Whether nothing waits for the client.
    pub(super) fn are_none(&self) -> bool {
        self.0.lock().answers.is_empty()
    }

    /// Whether the client has taken nothing of some answer for too long.
    pub(crate) fn are_there(&self, now: Duration) -> bool {
        let waiting = self.0.lock();
        waiting.answers.values().any(|pieces| now.saturating_sub(pieces.since) >= STALL_TIME_MAX)
    }
}

impl Answer {
    /// A piece waits for the client from `now` on.
    pub(crate) fn offered(&self, now: Duration) {
        let mut waiting = self.stalls.0.lock();
        waiting.answers.entry(self.number).or_insert(Pieces { count: 0, since: now }).count += 1;
    }

    /// The client has taken a piece, or will never do so. It is seldom that others wait, and somebody has to know the time.
    pub(crate) fn taken(&self, now: impl FnOnce() -> Duration) {
        let mut waiting = self.stalls.0.lock();
        match waiting.answers.get_mut(&self.number) {
            Some(pieces) if pieces.count > 1 => *pieces = Pieces { count: pieces.count - 1, since: now() },
            _ => drop(waiting.answers.remove(&self.number)),
        }
    }
}
