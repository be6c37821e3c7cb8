//! Only a few lists begin at a time, and other tasks run in between (`docs/adr/0072-lists-begin-at-a-pace.md`).
//!
//! A list keeps a thread for as long as a hundred small calls do, and its answer is in memory from then on. Behind thousands of them each
//! step of another call would wait for seconds. A get of a large value counts as one.

use std::sync::Arc;
use std::time::Duration;

use base::{Clock, Tally, Window, begin_ahead};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::task::yield_now;

/// The lists that are about to begin weigh so much for each thread of the runtime: a few milliseconds of work.
const PACED_BYTES_MAX: usize = 2 << 20;
/// One that weighs less begins at once.
const PACED_BYTES_MIN: usize = 64 << 10;
/// A key weighs as much as so many bytes.
const KEY_WEIGHT: usize = 256;
/// For so long others wait for a list that may begin, and [waits for its turn to run](crate::task_turns). Without that wait
/// they would all queue up there; without its end hardly any would begin in a crowd of small calls.
const BEGIN_TIME_MAX: Duration = Duration::from_millis(50);
/// So many streams wait for one piece only: waiting for each costs a tenth of their speed.
const UNPACED_STREAMS_MAX: usize = 8;

/// Where lists wait to begin: those of a server, or of one client. A client has no more in the server's line than fills that, so clients
/// take turns however many lists each has.
#[derive(Clone)]
pub(crate) struct Line(Arc<Window>);

impl Default for Line {
    fn default() -> Line {
        let threads = Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
        Line(Arc::new(Window::new(threads * PACED_BYTES_MAX)))
    }
}

/// What the lists of all clients have in common.
pub(crate) struct ListPacer {
    line: Line,
    /// Of [`UNPACED_STREAMS_MAX`].
    unpaced: Arc<Semaphore>,
    waiting: Tally,
    clock: Arc<dyn Clock>,
}

impl ListPacer {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Arc<ListPacer> {
        let unpaced = Arc::new(Semaphore::new(UNPACED_STREAMS_MAX));
        Arc::new(ListPacer { line: Line::default(), unpaced, waiting: Tally::default(), clock })
    }

    /// How many wait to begin, in any line.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.get()
    }

    /// For one list or stream of the client with this line.
    pub(crate) fn pace(self: &Arc<ListPacer>, of_client: Line) -> ListPace {
        ListPace { all: self.clone(), of_client, unpaced: None }
    }
}

/// What one list waits for, or the pieces of one stream.
pub(crate) struct ListPace {
    all: Arc<ListPacer>,
    of_client: Line,
    unpaced: Option<OwnedSemaphorePermit>,
}

impl ListPace {
    /// Completes when so many keys and bytes may be read. From `overdue_at` on it lets other lists go first.
    ///
    /// Nothing is held from then on, so nobody waits here for the engine or for a client. Cancel-safe.
    pub(crate) async fn wait(&self, keys: usize, bytes: usize, overdue_at: Duration) {
        let Some(weight) = weight_of(keys, bytes) else { return };
        let _waits = self.all.waiting.count(1);
        let (all, Line(of_client), (begin, may_begin)) =
            (self.all.clone(), self.of_client.clone(), oneshot::channel());
        // In a task, which needs no turn to run as that of a call may. It ends with this future.
        let _in_line = begin_ahead(async move {
            let ListPacer { line: Line(of_all), clock, .. } = all.as_ref();
            let _of_client = of_client.take_by_age(weight, clock.as_ref(), overdue_at).await;
            let _of_all = of_all.take_by_age(weight, clock.as_ref(), overdue_at).await;
            // Behind what this thread can run, and what the network has brought meanwhile.
            yield_now().await;
            let _ = begin.send(());
            clock.sleep(BEGIN_TIME_MAX).await;
        });
        // That fails only when the runtime ends.
        let _ = may_begin.await;
    }

    /// The same for a piece of a stream, which is never overdue.
    pub(crate) async fn wait_for_piece(&mut self, keys: usize, bytes: usize) {
        // Only who has waited once: short streams would hand their places on, and none would ever wait.
        if self.unpaced.is_none() && weight_of(keys, bytes).is_some() {
            self.wait(keys, bytes, Duration::MAX).await;
            self.unpaced = self.all.unpaced.clone().try_acquire_owned().ok();
        }
    }
}

/// `None` for what begins at once.
fn weight_of(keys: usize, bytes: usize) -> Option<usize> {
    Some(bytes + keys * KEY_WEIGHT).filter(|weight| *weight >= PACED_BYTES_MIN)
}

#[cfg(test)]
mod tests;
