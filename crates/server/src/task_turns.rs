//! The tasks of connections and of calls take turns while the runtime is crowded (`docs/adr/0064-calls-take-turns-in-a-crowd.md`,
//! `docs/adr/0066-connections-take-turns-too.md`).
//!
//! tokio has no priorities. A heartbeat goes through many tasks, each of which would wait for all others that can run.

mod woken;

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use base::{Clock, Tally, Window};
use futures_util::future::OptionFuture;
use tokio::runtime::Handle;
use tokio::task::yield_now;

use woken::Woken;

/// The runtime is crowded when more tasks wait in the queue that its threads share: some tens of milliseconds of small calls.
const QUEUED_TASKS_MAX: usize = 2048;
/// Or when a connection has waited for a thread for longer: a few hundred, each with its inline calls, take as long as those.
const QUEUED_TIME_MAX: Duration = Duration::from_millis(25);
/// So many calls of clients are in a queue of the runtime then, and as many of others: fewer than a thread has in its own, which goes first.
const QUEUED_CALLS_MAX: usize = 64;
/// As how many of them a connection counts.
const CONNECTION_WEIGHT: usize = 4;
/// So many of one connection are, or wait for that. The others wait for these, and the calls of a quiet connection do not wait for them.
const QUEUED_OF_CONNECTION_MAX: usize = 16;

/// What the connections of a server have in common. A turn lasts until its task runs: one that waits for anything else has none.
pub(crate) struct TaskTurns {
    /// Of [`QUEUED_CALLS_MAX`].
    of_clients: Window,
    /// The same for members and probes, who must not wait behind thousands of clients.
    of_others: Window,
    waiting: Tally,
}

impl Default for TaskTurns {
    fn default() -> TaskTurns {
        let (of_clients, of_others) = (Window::new(QUEUED_CALLS_MAX), Window::new(QUEUED_CALLS_MAX));
        TaskTurns { of_clients, of_others, waiting: Tally::default() }
    }
}

impl TaskTurns {
    /// How many tasks wait for a turn.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.get()
    }

    /// Does all that a client's connection does, from its handshake on. It has to stay in the task that polls it first.
    pub(crate) async fn run_connection(&self, clock: Arc<dyn Clock>, connection: impl Future<Output = ()>) {
        let woken = Arc::new(Woken::new(poll_fn(|task| Poll::Ready(task.waker().clone())).await, clock));
        let (waker, mut connection) = (Waker::from(woken.clone()), pin!(connection));
        loop {
            if woken.since() > QUEUED_TIME_MAX || self.is_crowded() {
                // Boxed: it is rare, and would make each task larger.
                Box::pin(self.wait(None, (&self.of_clients, CONNECTION_WEIGHT))).await;
            }
            woken.runs();
            if connection.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
                return;
            }
            until_woken().await;
        }
    }

    /// Until nobody waits: these keep the runtime's queue short, and it would fill again with those who pass them.
    fn is_crowded(&self) -> bool {
        self.waiting.get() > 0 || Handle::current().metrics().global_queue_depth() > QUEUED_TASKS_MAX
    }

    /// Completes when a task of this weight may run.
    async fn wait(&self, of_connection: Option<&Window>, (of_all, weight): (&Window, usize)) {
        let waits = self.waiting.count(1);
        let _of_connection = OptionFuture::from(of_connection.map(|window| window.take(1))).await;
        let _of_all = of_all.take(weight).await;
        drop(waits);
        yield_now().await;
    }
}

/// The turns of the calls of one connection.
pub(crate) struct CallTurns {
    all: Arc<TaskTurns>,
    /// Of [`QUEUED_OF_CONNECTION_MAX`].
    of_connection: Window,
    is_of_client: bool,
}

impl CallTurns {
    pub(crate) fn new(all: Arc<TaskTurns>, is_of_client: bool) -> CallTurns {
        CallTurns { all, of_connection: Window::new(QUEUED_OF_CONNECTION_MAX), is_of_client }
    }

    /// Carries out a call that has a task of its own.
    pub(crate) async fn run(self: Arc<Self>, mut call: impl Future<Output = ()> + Unpin) {
        let of_all = if self.is_of_client { &self.all.of_clients } else { &self.all.of_others };
        loop {
            if self.all.is_crowded() {
                Box::pin(self.all.wait(Some(&self.of_connection), (of_all, 1))).await;
            }
            if poll_fn(|task| Poll::Ready(Pin::new(&mut call).poll(task))).await.is_ready() {
                return;
            }
            until_woken().await;
        }
    }
}

/// Completes when the task is polled the next time.
async fn until_woken() {
    let mut is_woken = false;
    poll_fn(|_| if std::mem::replace(&mut is_woken, true) { Poll::Ready(()) } else { Poll::Pending }).await;
}

#[cfg(test)]
mod tests;
