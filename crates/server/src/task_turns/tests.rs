#![allow(clippy::disallowed_methods, reason = "how the runtime orders tasks is what is tested")]

use std::future::pending;
use std::sync::atomic::{AtomicUsize, Ordering};

use base::ManualClock;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::runtime::Builder;
use tokio::sync::{mpsc, oneshot};

use super::*;
use crate::grpc::paths::PUT;

type Work = BoxFuture<'static, ()>;

/// In which kind of task something runs.
#[derive(Clone, Copy)]
enum As {
    /// One that takes no turns, as those of the heartbeat.
    Task,
    /// Of the connection that all these have.
    CallOfOne,
    /// Of a connection that has no other.
    CallOfClient,
    CallOfMember,
    Connection,
    /// Of a client that has made this call before.
    CallAfter(&'static str),
    ConnectionAfter(&'static str),
}

struct Server {
    turns: Arc<TaskTurns>,
    of_one: Arc<ConnectionTurns>,
    clock: ManualClock,
}

impl Server {
    fn spawn(&self, kind: As, work: Work) {
        let turns = ConnectionTurns::new(self.turns.clone(), !matches!(kind, As::CallOfMember));
        let clock = Arc::new(self.clock.clone());
        if let As::CallAfter(path) | As::ConnectionAfter(path) = kind {
            turns.hear(path);
        }
        match kind {
            As::Task => tokio::spawn(work),
            As::CallOfOne => tokio::spawn(self.of_one.clone().run_call(work)),
            As::CallOfClient | As::CallOfMember | As::CallAfter(_) => tokio::spawn(turns.run_call(work)),
            As::Connection | As::ConnectionAfter(_) => {
                tokio::spawn(async move { turns.run_connection(clock, work).await })
            }
        };
    }
}

/// So many tasks are woken at once, and each works for so long. How many of them have run before each of the `others`, which come behind them
/// all. They then wait for ever, as for a region that is down; all get that far.
fn run_before<const N: usize>((count, kind, takes): (usize, As, Duration), others: [As; N]) -> [usize; N] {
    // With these settings nothing goes by the machine's clock.
    let runtime = Builder::new_multi_thread().worker_threads(1).global_queue_interval(31).build().unwrap();
    let turns = Arc::<TaskTurns>::default();
    let of_one = ConnectionTurns::new(turns.clone(), true);
    let server = Server { turns, of_one, clock: ManualClock::default() };
    let (have_run, (tell, mut told)) = (Arc::new(AtomicUsize::new(0)), mpsc::unbounded_channel());
    runtime.block_on(async {
        let mut wakes = Vec::new();
        for _ in 0..count {
            let (have_run, tell, clock) = (have_run.clone(), tell.clone(), server.clock.clone());
            let (wake, woken) = oneshot::channel();
            wakes.push(wake);
            let work = async move {
                tell.send(()).unwrap();
                woken.await.unwrap();
                clock.advance(takes);
                have_run.fetch_add(1, Ordering::Relaxed);
                tell.send(()).unwrap();
                pending::<()>().await;
            };
            server.spawn(kind, work.boxed());
            told.recv().await.unwrap();
        }
        // The only thread is held until all are in the queue.
        let ((holds, is_held), (release, held)) = (oneshot::channel(), std::sync::mpsc::channel::<()>());
        tokio::spawn(async move { holds.send(()).map(|()| held.recv()) });
        is_held.await.unwrap();
        wakes.into_iter().for_each(|wake| wake.send(()).unwrap());
        let answers = others.map(|kind| {
            let (have_run, (answer, answered)) = (have_run.clone(), oneshot::channel());
            server.spawn(kind, async move { answer.send(have_run.load(Ordering::Relaxed)).unwrap() }.boxed());
            answered
        });
        drop(release);
        for _ in 0..count {
            told.recv().await.unwrap();
        }
        let answers = futures_util::future::try_join_all(answers).await.unwrap();
        assert_eq!(server.turns.waiting(), 0);
        answers.try_into().unwrap()
    })
}

#[test]
fn other_tasks_and_other_connections_do_not_wait_for_a_crowd_of_calls() {
    let before =
        run_before((20_000, As::CallOfOne, Duration::ZERO), [As::Task, As::CallOfClient, As::Connection]);
    assert!(before.iter().all(|before| *before < 10_000), "{before:?}");
}

#[test]
fn other_tasks_and_members_do_not_wait_for_a_crowd_of_connections_and_a_further_client_does() {
    for (count, takes) in [(20_000, Duration::ZERO), (1000, Duration::from_millis(1))] {
        let [task, member, client] =
            run_before((count, As::Connection, takes), [As::Task, As::CallOfMember, As::Connection]);
        assert!(
            task.max(member) < count / 2 && client > count * 9 / 10,
            "{task}, {member}, {client} of {count}"
        );
    }
}

#[test]
fn who_holds_leases_does_not_wait_for_a_crowd_of_connections() {
    let others = [GRANT, KEEP_ALIVE, PUT].map(|path| [As::ConnectionAfter(path), As::CallAfter(path)]);
    let others: [As; 6] = others.as_flattened().try_into().unwrap();
    let before = run_before((20_000, As::Connection, Duration::ZERO), others);
    assert_eq!(before.map(|before| before < 10_000), [true, true, true, true, false, false], "{before:?}");
}

#[test]
fn fewer_that_are_soon_done_take_no_turns() {
    for kind in [As::CallOfOne, As::Connection] {
        let [before] = run_before((2000, kind, QUEUED_TIME_MAX / 2000), [As::Task]);
        assert!(before > 1800, "{before}");
    }
}
