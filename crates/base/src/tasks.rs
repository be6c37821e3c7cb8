use std::any::Any;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use parking_lot::Mutex;
use thiserror::Error;
use tokio::task::AbortHandle;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;
use tracing::{Instrument, error, info_span};

/// The signal to stop. Cheap to clone; every task holds one.
#[derive(Clone, Debug, Default)]
pub struct Shutdown(CancellationToken);

/// Gives a signal when it is dropped: the last one who needed something has gone.
#[derive(Debug)]
pub struct BeginOnDrop {
    _guard: DropGuard,
}

/// The work was given up because the process stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the process is stopping")]
pub struct Cancelled;

impl Shutdown {
    /// A signal that nobody has given yet.
    pub fn new() -> Shutdown {
        Shutdown::default()
    }

    /// A signal that is given with this one. For who looks at it often: each look takes a lock, which all clones share.
    pub fn child(&self) -> Shutdown {
        Shutdown(self.0.child_token())
    }

    /// Gives the signal.
    pub fn begin(&self) {
        self.0.cancel();
    }

    /// Whether it was given.
    pub fn has_begun(&self) -> bool {
        self.0.is_cancelled()
    }

    /// Gives the signal when what this returns is dropped, if nobody has before.
    pub fn begin_on_drop(&self) -> BeginOnDrop {
        BeginOnDrop { _guard: self.0.clone().drop_guard() }
    }

    /// Completes when it is given.
    pub async fn begun(&self) {
        self.0.cancelled().await;
    }

    /// Runs `work` until it is done or the signal is given, whichever comes first.
    pub async fn or<T>(&self, work: impl Future<Output = T>) -> Result<T, Cancelled> {
        tokio::select! {
            biased;
            () = self.0.cancelled() => Err(Cancelled),
            output = work => Ok(output),
        }
    }
}

/// What the end of a task means for the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TaskKind {
    /// The process cannot serve without it: when it fails or panics, the process stops with its reason.
    Essential,
    /// Its end concerns only whom it served.
    Request,
}

/// Why the process has to stop: the first essential task that failed, and its reason.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("task '{task}' failed: {reason}")]
pub struct Failure {
    /// The task's name.
    pub task: &'static str,
    /// Its reason.
    pub reason: String,
}

/// How the reason of a task begins that has panicked.
const PANICKED: &str = "it panicked";

impl Failure {
    /// Whether the task has panicked.
    pub fn is_panic(&self) -> bool {
        self.reason.starts_with(PANICKED)
    }
}

/// Runs tasks in the place of tokio's runtime: a simulation decides itself which task goes on when.
///
/// A task that panics is the runner's concern: unlike on tokio, nobody is told of it.
pub trait Spawn: Send + Sync + 'static {
    /// Runs `work` to its end, unless the whole process is thrown away before.
    fn spawn(&self, name: &'static str, work: Pin<Box<dyn Future<Output = ()> + Send>>);
}

/// What a task ends with: a `Result`, or nothing where it cannot fail.
pub trait TaskOutcome {
    /// The error is the reason why it failed.
    fn into_result(self) -> Result<(), String>;
}

impl TaskOutcome for () {
    fn into_result(self) -> Result<(), String> {
        Ok(())
    }
}

impl<E: std::fmt::Display> TaskOutcome for Result<(), E> {
    fn into_result(self) -> Result<(), String> {
        self.map_err(|error| error.to_string())
    }
}

/// A task's work, with the reason why it failed.
type Work = Pin<Box<dyn Future<Output = Result<(), String>> + Send>>;

/// Owns the tasks of a process: each has a name, is joined, and ends before the process does.
#[derive(Clone, Default)]
pub struct Supervisor {
    /// Who runs the tasks, unless it is tokio.
    spawn: Option<Arc<dyn Spawn>>,
    tracker: TaskTracker,
    /// Of tokio's tasks, those that run, among some that have ended.
    handles: Arc<Mutex<Vec<AbortHandle>>>,
    shutdown: Shutdown,
    failure: Arc<Mutex<Option<Failure>>>,
}

impl Supervisor {
    /// A supervisor whose tasks stop when `shutdown` is given.
    pub fn new(shutdown: Shutdown) -> Supervisor {
        Supervisor { shutdown, ..Supervisor::default() }
    }

    /// A supervisor whose tasks `spawn` runs.
    pub fn on(spawn: Arc<dyn Spawn>, shutdown: Shutdown) -> Supervisor {
        Supervisor { spawn: Some(spawn), shutdown, ..Supervisor::default() }
    }

    /// The signal that this supervisor's tasks follow.
    pub fn shutdown(&self) -> &Shutdown {
        &self.shutdown
    }

    /// Runs `work` as a task. An `Err`, or a panic, of an essential task is recorded and begins the shutdown.
    pub fn spawn<F>(&self, name: &'static str, kind: TaskKind, work: F)
    where
        F: Future<Output: TaskOutcome> + Send + 'static,
    {
        // Of one type from here on, so that what runs a task is compiled once and not for each of them.
        self.run(name, kind, Box::pin(work.map(TaskOutcome::into_result)));
    }

    fn run(&self, name: &'static str, kind: TaskKind, work: Work) {
        let supervisor = self.clone();
        // Of its own: a request that is traced ends, though it has begun something that stays.
        let work = work.instrument(info_span!(parent: None, "task", name));
        if let Some(spawn) = &self.spawn {
            let work = self.tracker.track_future(async move {
                if let Err(reason) = work.await {
                    supervisor.ended(name, kind, reason);
                }
            });
            return spawn.spawn(name, Box::pin(work));
        }
        // What a task that panicked has left half done is its own: others learn of it from its failure.
        let work = AssertUnwindSafe(work).catch_unwind();
        let task = self.tracker.spawn(async move {
            let ended = work.await.unwrap_or_else(|panic| Err(format!("{PANICKED}: {}", said(&*panic))));
            if let Err(reason) = ended {
                supervisor.ended(name, kind, reason);
            }
        });
        let mut handles = self.handles.lock();
        if handles.len() == handles.capacity() {
            handles.retain(|handle| !handle.is_finished());
            // Room for as many again: a task costs the same however many there are, and a burst is not remembered.
            let running = handles.len();
            handles.shrink_to(2 * running);
            handles.reserve(running);
        }
        handles.push(task.abort_handle());
    }

    /// Ends the tasks that have not ended by themselves, wherever they are, and so frees what they hold.
    pub fn abort(&self) {
        let handles = std::mem::take(&mut *self.handles.lock());
        handles.iter().for_each(AbortHandle::abort);
    }

    fn ended(&self, task: &'static str, kind: TaskKind, reason: String) {
        match kind {
            TaskKind::Essential => self.fail(Failure { task, reason }),
            TaskKind::Request => error!(task, error = reason, "a task failed"),
        }
    }

    /// Records why the process has to stop, and begins to. Only the first reason is kept: the others follow
    /// from it.
    pub fn fail(&self, failure: Failure) {
        let mut first = self.failure.lock();
        if first.is_none() {
            error!(task = failure.task, error = failure.reason, "stopping");
            *first = Some(failure);
        }
        drop(first);
        self.shutdown.begin();
    }

    /// The reason recorded, if there is one.
    pub fn failure(&self) -> Option<Failure> {
        self.failure.lock().clone()
    }

    /// Waits until every task has ended.
    pub async fn all_ended(&self) {
        self.tracker.close();
        self.tracker.wait().await;
    }

    /// Waits until every task has ended, at most `grace`. `false` when some had not.
    pub async fn drain(&self, grace: Duration) -> bool {
        tokio::time::timeout(grace, self.all_ended()).await.is_ok()
    }
}

/// What a panic gave as its reason.
fn said(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("it gave no reason")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_first_failure_of_an_essential_task_stops_the_others_and_is_kept() {
        let supervisor = Supervisor::new(Shutdown::new());
        let shutdown = supervisor.shutdown().clone();
        supervisor.spawn("waits", TaskKind::Essential, async move {
            shutdown.begun().await;
            Err("stopped with the others")
        });
        supervisor.spawn("fails", TaskKind::Essential, async { Err("disk on fire") });
        assert!(supervisor.drain(Duration::from_secs(30)).await);
        assert_eq!(supervisor.failure(), Some(Failure { task: "fails", reason: "disk on fire".into() }));
    }

    #[tokio::test]
    async fn a_panic_of_an_essential_task_stops_the_process() {
        let supervisor = Supervisor::new(Shutdown::new());
        supervisor.spawn("breaks", TaskKind::Essential, async {
            assert!(std::hint::black_box(false), "broken");
            Ok::<_, String>(())
        });
        supervisor.shutdown().begun().await;
        assert!(supervisor.drain(Duration::from_secs(30)).await);
        assert_eq!(supervisor.failure().unwrap().reason, "it panicked: broken");
    }

    #[tokio::test]
    async fn tasks_that_have_ended_are_forgotten_also_after_a_burst() {
        let supervisor = Supervisor::new(Shutdown::new());
        let spawn = || supervisor.spawn("request", TaskKind::Request, async { Ok::<_, String>(()) });
        (0..1000).for_each(|_| spawn());
        for _ in 0..1000 {
            supervisor.all_ended().await;
            spawn();
        }
        assert!(supervisor.handles.lock().len() < 10);
    }

    #[tokio::test]
    async fn a_failed_request_concerns_nobody_else() {
        let supervisor = Supervisor::new(Shutdown::new());
        supervisor.spawn("request", TaskKind::Request, async { Err("client went away") });
        assert!(supervisor.drain(Duration::from_secs(30)).await);
        assert_eq!(supervisor.failure(), None);
        assert!(!supervisor.shutdown().has_begun());
    }
}
