//! The tasks of calls, which take turns while the runtime is crowded (`docs/adr/0064-calls-take-turns-in-a-crowd.md`).
//!
//! tokio has no priorities. A heartbeat goes through many tasks, each of which would wait for all calls that can run.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use base::{Tally, Window};
use futures_util::FutureExt;
use hyper::rt::Executor;
use hyper_util::rt::TokioExecutor;
use tokio::runtime::Handle;
use tokio::task::yield_now;

use super::Call;

/// The runtime is crowded when more tasks wait in the queue that its threads share: some tens of milliseconds of small calls.
const QUEUED_TASKS_MAX: usize = 2048;
/// So many calls are in a queue of the runtime then: fewer than a thread has in its own, which goes first.
const QUEUED_CALLS_MAX: usize = 64;
/// So many of one connection are, or wait for that. The others wait for these, and the calls of a quiet connection do not wait for them.
const QUEUED_OF_CONNECTION_MAX: usize = 16;

/// What the connections of a server have in common. A turn lasts until its call runs: one that waits for anything else has none.
pub(crate) struct CallTurns {
    /// Of [`QUEUED_CALLS_MAX`].
    of_all: Window,
    waiting: Tally,
}

impl Default for CallTurns {
    fn default() -> CallTurns {
        CallTurns { of_all: Window::new(QUEUED_CALLS_MAX), waiting: Tally::default() }
    }
}

impl CallTurns {
    /// Until nobody waits: these keep the runtime's queue short, and it would fill again with those who pass them.
    fn is_crowded(&self) -> bool {
        self.waiting.get() > 0 || Handle::current().metrics().global_queue_depth() > QUEUED_TASKS_MAX
    }

    /// Completes when a call of this connection may run.
    async fn wait(&self, of_connection: &Window) {
        let waits = self.waiting.count(1);
        let _turns = (of_connection.take(1).await, self.of_all.take(1).await);
        drop(waits);
        yield_now().await;
    }
}

/// See the module.
pub(super) struct CallTasks {
    /// None where there is no lease to lose.
    turns: Option<Arc<CallTurns>>,
    /// Of [`QUEUED_OF_CONNECTION_MAX`].
    of_connection: Arc<Window>,
}

impl CallTasks {
    pub(super) fn new(turns: Option<Arc<CallTurns>>) -> CallTasks {
        CallTasks { turns, of_connection: Arc::new(Window::new(QUEUED_OF_CONNECTION_MAX)) }
    }

    /// Gives the call a task, which goes on when this is dropped.
    pub(super) fn spawn(&self, mut call: Call) {
        let Some(turns) = self.turns.clone() else { return TokioExecutor::new().execute(call) };
        let of_connection = self.of_connection.clone();
        TokioExecutor::new().execute(async move {
            loop {
                if turns.is_crowded() {
                    // Boxed: it is rare, and would be most of each task.
                    Box::pin(turns.wait(&of_connection)).await;
                }
                if poll_until_woken(&mut call).await.is_ready() {
                    return;
                }
            }
        });
    }
}

/// Polls the call once. Unless that ends it, this completes when it wants to be polled again.
async fn poll_until_woken(call: &mut Call) -> Poll<()> {
    let mut is_woken = false;
    poll_fn(|context| match std::mem::replace(&mut is_woken, true) {
        false => call.poll_unpin(context).map(Poll::Ready),
        true => Poll::Ready(Poll::Pending),
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::runtime::Builder;
    use tokio::sync::{mpsc, oneshot};

    use super::*;

    /// Of so many calls of one connection, how many have run before a task that has come behind them all, and before a call of another
    /// connection that has. Each then waits for ever, as for a region that is down; all get that far.
    fn run_before_others(count: usize) -> [usize; 2] {
        // With these settings nothing goes by the clock.
        let runtime =
            Builder::new_multi_thread().worker_threads(1).global_queue_interval(31).build().unwrap();
        let (have_run, (tell, mut told)) = (Arc::new(AtomicUsize::new(0)), mpsc::unbounded_channel());
        let other = || {
            let (have_run, (answer, answered)) = (have_run.clone(), oneshot::channel());
            (async move { answer.send(have_run.load(Ordering::Relaxed)).unwrap() }, answered)
        };
        let ((task, of_task), (call, of_call)) = (other(), other());
        // The only thread is held until all are in the queue.
        let (release, held) = std::sync::mpsc::channel::<()>();
        runtime.spawn(async move { held.recv() });
        runtime.block_on(async {
            let turns = Some(Arc::<CallTurns>::default());
            let crowd = CallTasks::new(turns.clone());
            for _ in 0..count {
                let (have_run, tell) = (have_run.clone(), tell.clone());
                crowd.spawn(Box::pin(async move {
                    have_run.fetch_add(1, Ordering::Relaxed);
                    tell.send(()).unwrap();
                    pending::<()>().await;
                }));
            }
            runtime.spawn(task);
            CallTasks::new(turns).spawn(Box::pin(call));
            drop(release);
            for _ in 0..count {
                told.recv().await.unwrap();
            }
            [of_task.await.unwrap(), of_call.await.unwrap()]
        })
    }

    #[test]
    fn other_tasks_and_other_connections_do_not_wait_for_a_crowd_of_calls() {
        let before = run_before_others(20_000);
        assert!(before.iter().all(|before| *before < 10_000), "{before:?}");
    }

    #[test]
    fn fewer_take_no_turns() {
        let before = run_before_others(2000);
        assert!(before.iter().all(|before| *before > 1800), "{before:?}");
    }
}
