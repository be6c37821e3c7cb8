//! The tasks of connections and of calls take turns while the runtime is crowded (`docs/adr/0064-calls-take-turns-in-a-crowd.md`,
//! `docs/adr/0066-connections-take-turns-too.md`, `docs/adr/0068-who-holds-leases-waits-apart.md`).
//!
//! tokio has no priorities. A heartbeat goes through many tasks, each of which would wait for all others that can run.

mod woken;

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use base::{Clock, Tally, Window};
use futures_util::future::OptionFuture;
use tokio::runtime::Handle;
use tokio::task::yield_now;

use crate::grpc::paths::{GRANT, KEEP_ALIVE};
use woken::Woken;

/// The runtime is crowded when more tasks wait in the queue that its threads share: some tens of milliseconds of small calls.
const QUEUED_TASKS_MAX: usize = 2048;
/// Or when a connection has waited for a thread for longer: a few hundred, each with its inline calls, take as long as those.
const QUEUED_TIME_MAX: Duration = Duration::from_millis(25);
/// So many calls are in a queue of the runtime then, of each of the three kinds: together fewer than a thread has in its own, which goes first.
const QUEUED_CALLS_MAX: usize = 64;
/// As how many of them a connection counts.
const CONNECTION_WEIGHT: usize = 4;
/// So many of one connection are, or wait for that. The others wait for these, and the calls of a quiet connection do not wait for them.
const QUEUED_OF_CONNECTION_MAX: usize = 16;

/// What the connections of a server have in common. A turn lasts until its task runs: one that waits for anything else has none.
pub(crate) struct TaskTurns {
    /// Of [`QUEUED_CALLS_MAX`].
    of_clients: Window,
    /// The same for clients that have leases: a keep-alive takes several turns, and a lease may have 2 s.
    of_lease_holders: Window,
    /// And for members and probes, who must not wait behind thousands of clients.
    of_others: Window,
    waiting: Tally,
}

impl Default for TaskTurns {
    fn default() -> TaskTurns {
        let [of_clients, of_lease_holders, of_others] = [QUEUED_CALLS_MAX; 3].map(Window::new);
        TaskTurns { of_clients, of_lease_holders, of_others, waiting: Tally::default() }
    }
}

impl TaskTurns {
    /// How many tasks wait for a turn.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.get()
    }

    /// Until nobody waits: these keep the runtime's queue short, and it would fill again with those who pass them.
    fn is_crowded(&self) -> bool {
        self.waiting.get() > 0 || Handle::current().metrics().global_queue_depth() > QUEUED_TASKS_MAX
    }
}

/// The turns of one connection, and of its calls.
pub(crate) struct ConnectionTurns {
    all: Arc<TaskTurns>,
    /// Of [`QUEUED_OF_CONNECTION_MAX`].
    of_calls: Window,
    is_of_client: bool,
    holds_leases: AtomicBool,
}

impl ConnectionTurns {
    pub(crate) fn new(all: Arc<TaskTurns>, is_of_client: bool) -> Arc<ConnectionTurns> {
        let (of_calls, holds_leases) = (Window::new(QUEUED_OF_CONNECTION_MAX), AtomicBool::new(false));
        Arc::new(ConnectionTurns { all, of_calls, is_of_client, holds_leases })
    }

    /// Takes note of a call that has come. Who has asked for a lease counts as its holder for good: it may keep that alive by single calls.
    pub(crate) fn hear(&self, path: &str) {
        if [GRANT, KEEP_ALIVE].contains(&path) {
            self.holds_leases.store(true, Ordering::Relaxed);
        }
    }

    /// Does all that a client's connection does. It has to stay in the task that polls it first.
    pub(crate) async fn run_connection(&self, clock: Arc<dyn Clock>, connection: impl Future<Output = ()>) {
        let woken = Arc::new(Woken::new(poll_fn(|task| Poll::Ready(task.waker().clone())).await, clock));
        let (waker, mut connection) = (Waker::from(woken.clone()), pin!(connection));
        loop {
            if woken.since() > QUEUED_TIME_MAX || self.all.is_crowded() {
                // Boxed: it is rare, and would make each task larger.
                Box::pin(self.wait(None, CONNECTION_WEIGHT)).await;
            }
            woken.runs();
            if connection.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
                return;
            }
            until_woken().await;
        }
    }

    /// Carries out a call that has a task of its own.
    pub(crate) async fn run_call(self: Arc<Self>, mut call: impl Future<Output = ()> + Unpin) {
        loop {
            if self.all.is_crowded() {
                Box::pin(self.wait(Some(&self.of_calls), 1)).await;
            }
            if poll_fn(|task| Poll::Ready(Pin::new(&mut call).poll(task))).await.is_ready() {
                return;
            }
            until_woken().await;
        }
    }

    /// Completes when a task of this weight may run.
    async fn wait(&self, of_connection: Option<&Window>, weight: usize) {
        let waits = self.all.waiting.count(1);
        let _of_connection = OptionFuture::from(of_connection.map(|window| window.take(1))).await;
        let _of_kind = self.of_kind().take(weight).await;
        drop(waits);
        yield_now().await;
    }

    /// See [`ConnectionTurns::hear`].
    pub(crate) fn holds_leases(&self) -> bool {
        self.holds_leases.load(Ordering::Relaxed)
    }

    fn of_kind(&self) -> &Window {
        match (self.is_of_client, self.holds_leases()) {
            (true, false) => &self.all.of_clients,
            (true, true) => &self.all.of_lease_holders,
            (false, _) => &self.all.of_others,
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
