//! Short calls run in the task of their connection (`docs/adr/0025-short-calls-run-inline.md`).
//!
//! The HTTP/2 library wants a task for each call. Such a task is woken twice, often on another core than the one that has read its
//! request, and there it takes the lock of its connection for each frame. Here every call begins *inline*, between two passes of its
//! connection; one that may take long asks for a task of its [own](own_task).

use std::cell::Cell;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use base::Clock;
use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{FuturesUnordered, StreamExt};
use futures_util::task::AtomicWaker;
use hyper::rt::Executor;
use hyper_util::rt::TokioExecutor;
use tokio::sync::mpsc;
use tokio::task::coop::unconstrained;

use crate::task_turns::ConnectionTurns;

/// Passes over a connection and its calls before other tasks run. A read is answered after two.
const PASSES_MAX: usize = 4;
/// Calls of one connection that are inline at a time. Further ones get tasks: such a connection has work for more than one core.
const INLINE_CALLS_MAX: usize = 64;
/// When the calls of one pass have taken so long, as with large values, those that have not run yet get tasks.
const PASS_TIME_MAX: Duration = Duration::from_millis(1);

type Call = BoxFuture<'static, ()>;

tokio::task_local! {
    /// Set while calls run inline.
    static PASS: Pass;
}

struct Pass {
    clock: Arc<dyn Clock>,
    ends_at: Duration,
    /// Whether the call that runs has asked for a task.
    wants_task: Cell<bool>,
}

/// Goes on in a task of its own, where the call is inline: for what would hold up the other calls of its connection, or could use
/// another core meanwhile. Anywhere else it does nothing.
pub(crate) async fn own_task() {
    poll_fn(|context| match PASS.try_with(|pass| pass.wants_task.set(true)) {
        Ok(()) => {
            // Whatever lies between this and the new task has to look here again.
            context.waker().wake_by_ref();
            Poll::Pending
        }
        Err(_) => Poll::Ready(()),
    })
    .await;
}

/// Where the HTTP/2 library hands in the calls of one connection. It has as many as the connection has read in one pass.
#[derive(Clone)]
pub(crate) struct InlineExecutor(mpsc::UnboundedSender<Call>);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for InlineExecutor {
    fn execute(&self, call: F) {
        // Without a connection nobody can be answered.
        let _ = self.0.send(Box::pin(call));
    }
}

/// The calls of one connection that are inline. They end when this is dropped.
pub(crate) struct InlineCalls {
    begun: mpsc::UnboundedReceiver<Call>,
    running: FuturesUnordered<Inline>,
    /// For those that are not. None where there is no lease to lose.
    turns: Option<Arc<ConnectionTurns>>,
    wakes: Arc<Wakes>,
    clock: Arc<dyn Clock>,
}

impl InlineCalls {
    pub(crate) fn new(
        clock: Arc<dyn Clock>,
        turns: Option<Arc<ConnectionTurns>>,
    ) -> (InlineExecutor, InlineCalls) {
        let (executor, begun) = mpsc::unbounded_channel();
        let running = FuturesUnordered::new();
        let calls = InlineCalls { begun, running, turns, wakes: Arc::default(), clock };
        (InlineExecutor(executor), calls)
    }

    /// Runs a connection and its calls alternately, until the connection ends. Cancel-safe, as far as that is.
    pub(crate) fn run_with<C: Future>(
        &mut self,
        mut connection: Pin<&mut C>,
    ) -> impl Future<Output = C::Output> {
        let waker = Waker::from(self.wakes.clone());
        poll_fn(move |task| {
            self.wakes.task.register(task.waker());
            let context = &mut Context::from_waker(&waker);
            for _ in 0..PASSES_MAX {
                self.wakes.begin_pass();
                self.poll_calls(context);
                if let Poll::Ready(ended) = connection.as_mut().poll(context) {
                    return Poll::Ready(ended);
                }
                if !self.take_begun() && self.wakes.may_sleep() {
                    return Poll::Pending;
                }
            }
            task.waker().wake_by_ref();
            Poll::Pending
        })
    }

    fn poll_calls(&mut self, context: &mut Context<'_>) {
        if self.running.is_empty() {
            return;
        }
        let ends_at = self.clock.now() + PASS_TIME_MAX;
        PASS.sync_scope(Pass { clock: self.clock.clone(), ends_at, wants_task: Cell::new(false) }, || {
            while let Poll::Ready(Some(left)) = self.running.poll_next_unpin(context) {
                if let Some(call) = left {
                    self.spawn(call);
                }
            }
        });
    }

    /// Takes the calls that the connection has read. Whether some of them are inline.
    fn take_begun(&mut self) -> bool {
        let before = self.running.len();
        while let Ok(call) = self.begun.try_recv() {
            match self.running.len() < INLINE_CALLS_MAX {
                true => self.running.push(Inline(Some(call))),
                false => self.spawn(call),
            }
        }
        self.running.len() > before
    }

    /// Gives the call a task, which goes on when this is dropped.
    fn spawn(&self, call: Call) {
        match self.turns.clone() {
            Some(turns) => TokioExecutor::new().execute(turns.run_call(call)),
            None => TokioExecutor::new().execute(call),
        }
    }
}

/// A call for as long as it is inline. It ends with what is left of the call, if that is to have a task.
struct Inline(Option<Call>);

impl Future for Inline {
    type Output = Option<Call>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Call>> {
        let is_in_time = PASS.with(|pass| pass.clock.now() < pass.ends_at);
        let Some(call) = self.0.as_mut().filter(|_| is_in_time) else { return Poll::Ready(self.0.take()) };
        // tokio's budget is one for a task: some dozen calls would use it up, and none would be left to send their answers.
        let poll = || unconstrained(call).poll_unpin(context);
        // A call that panics ends alone, as in a task. Its stream is reset when it is dropped.
        match (catch_unwind(AssertUnwindSafe(poll)), PASS.with(|pass| pass.wants_task.take())) {
            (Ok(Poll::Pending), false) => Poll::Pending,
            (Ok(Poll::Pending), true) => Poll::Ready(self.0.take()),
            (Ok(Poll::Ready(())) | Err(_), _) => Poll::Ready(None),
        }
    }
}

/// Wakes the task only while that sleeps. A connection and its calls wake one another all the time, and for a task that wakes itself
/// tokio wakes a second thread.
#[derive(Default)]
struct Wakes {
    state: AtomicU8,
    task: AtomicWaker,
}

const ASLEEP: u8 = 0;
const RUNNING: u8 = 1;
const WOKEN: u8 = 2;

impl Wakes {
    fn begin_pass(&self) {
        self.state.swap(RUNNING, Ordering::AcqRel);
    }

    /// Whether nothing has happened since the pass began. Then whatever does wakes the task.
    fn may_sleep(&self) -> bool {
        self.state.compare_exchange(RUNNING, ASLEEP, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }
}

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.swap(WOKEN, Ordering::AcqRel) == ASLEEP {
            self.task.wake();
        }
    }
}

#[cfg(test)]
mod tests;
