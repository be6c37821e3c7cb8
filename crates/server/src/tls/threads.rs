//! Where handshakes are computed (`docs/adr/0071-handshakes-have-threads-of-their-own.md`).
//!
//! A signature takes a millisecond or ten, and anybody can ask for one. Among the tasks that serve, thousands would come before each call.

use std::io;
use std::panic::resume_unwind;
use std::sync::Arc;

use base::{Turn, Window};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::yield_now;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

/// Some thousand handshakes a second with RSA, which is as many connections as there may be in a few seconds.
const HANDSHAKE_THREADS_MAX: usize = 8;

/// Half as many threads as the runtime has that makes them, and one at least.
pub(super) struct Threads {
    runtime: Arc<OwnRuntime>,
    /// One for each thread.
    turns: Window,
}

/// One that a task may drop. The second is only taken for that.
struct OwnRuntime(Handle, Option<Runtime>);

impl Threads {
    pub(super) fn new() -> io::Result<Threads> {
        let count = (Handle::current().metrics().num_workers() / 2).clamp(1, HANDSHAKE_THREADS_MAX);
        // Sockets stay with the runtime that has accepted them.
        let runtime = Builder::new_multi_thread()
            .worker_threads(count)
            .thread_name("handshakes")
            .enable_time()
            .build()?;
        let runtime = Arc::new(OwnRuntime(runtime.handle().clone(), Some(runtime)));
        Ok(Threads { runtime, turns: Window::new(count) })
    }

    /// The same threads, with one more turn that is not for those who wait here.
    pub(super) fn apart(&self) -> Threads {
        Threads { runtime: self.runtime.clone(), turns: Window::new(1) }
    }

    /// Has `work` done there, whether or not this is polled meanwhile. Dropping it ends the work.
    pub(super) async fn run<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> T {
        // Nothing cancels it while it is waited for.
        let done = AbortOnDropHandle::new(self.runtime.0.spawn(work.in_current_span())).await;
        done.unwrap_or_else(|error| resume_unwind(error.into_panic()))
    }

    /// Completes when a task there may compute for long. Those that need no turn go first.
    pub(super) async fn turn(&self) -> Turn {
        let turn = self.turns.take(1).await;
        // Or a turn would be over before anybody else could ask for one, and all would wait in the runtime's queue.
        yield_now().await;
        turn
    }
}

impl Drop for OwnRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.1.take() {
            runtime.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use parking_lot::Mutex;

    use super::*;

    #[tokio::test]
    async fn what_needs_no_turn_passes_all_that_wait_for_one() {
        let (threads, order) = (Arc::new(Threads::new().unwrap()), Arc::new(Mutex::new(String::new())));
        let task = |name: char| {
            let (there, order) = (threads.clone(), order.clone());
            threads.run(async move {
                let _turn = if name == '!' { None } else { Some(there.turn().await) };
                order.lock().push(name);
            })
        };
        // The one thread is busy until all have come.
        let (all_have_come, until_all_have_come) = std::sync::mpsc::channel();
        tokio::join!(
            biased;
            threads.run(async move { until_all_have_come.recv().unwrap() }),
            join_all("abcdefgh!".chars().map(task)),
            async { all_have_come.send(()).unwrap() },
        );
        assert_eq!(*order.lock(), "!abcdefgh");
    }
}
