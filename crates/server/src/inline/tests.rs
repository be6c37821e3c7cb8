use std::future::{pending, ready};
use std::pin::pin;
use std::sync::atomic::AtomicUsize;

use base::ManualClock;
use tokio::sync::oneshot;
use tokio::task::coop::{consume_budget, has_budget_remaining};

use super::*;

fn inline_calls() -> (InlineExecutor, InlineCalls) {
    InlineCalls::new(Arc::new(ManualClock::default()), None)
}

/// Counts how often a task is woken.
#[derive(Default)]
struct Task(AtomicUsize);

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

impl Task {
    fn poll<F: Future>(self: &Arc<Task>, work: Pin<&mut F>) -> Poll<F::Output> {
        work.poll(&mut Context::from_waker(&Waker::from(self.clone())))
    }

    fn wakes(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

#[tokio::test]
async fn a_call_has_a_task_only_from_when_it_asks_for_one() {
    let (executor, mut calls) = inline_calls();
    let (answer, answered) = oneshot::channel();
    executor.execute(async move {
        let before = tokio::task::try_id();
        own_task().await;
        let after = tokio::task::try_id();
        own_task().await;
        answer.send((before, after, tokio::task::try_id())).unwrap();
    });
    let (before, after, later) = calls.run_with(pin!(answered)).await.unwrap();
    assert_eq!(before, tokio::task::try_id());
    assert_ne!(after, before);
    assert_eq!(later, after, "it has one already");
}

#[test]
fn the_task_is_woken_from_outside_and_not_by_what_runs_in_it() {
    let (executor, mut calls) = inline_calls();
    let ((commit, committed), (ask, asked), (answer, answered)) =
        (oneshot::channel(), oneshot::channel(), oneshot::channel());
    let connection = pin!(async move {
        executor.execute(async move {
            ask.send(()).unwrap();
            answer.send(committed.await.unwrap()).unwrap();
        });
        asked.await.unwrap();
        answered.await.unwrap()
    });
    let (task, mut running) = (Arc::<Task>::default(), pin!(calls.run_with(connection)));
    assert_eq!((task.poll(running.as_mut()), task.wakes()), (Poll::Pending, 0));
    commit.send(7).unwrap();
    assert_eq!(task.wakes(), 1);
    assert_eq!(task.poll(running), Poll::Ready(7));
}

#[test]
fn a_connection_that_always_has_more_lets_other_tasks_run_and_goes_on() {
    let (executor, mut calls) = inline_calls();
    let passes = Cell::new(0);
    let flood = pin!(poll_fn(|_| {
        passes.set(passes.get() + 1);
        executor.execute(ready(()));
        Poll::<()>::Pending
    }));
    let task = Arc::<Task>::default();
    assert!(task.poll(pin!(calls.run_with(flood))).is_pending());
    assert_eq!((passes.get(), task.wakes()), (PASSES_MAX, 1));
}

#[tokio::test]
async fn many_calls_leave_the_connection_its_budget() {
    let (executor, mut calls) = inline_calls();
    let done = Arc::new(AtomicUsize::new(0));
    for _ in 0..INLINE_CALLS_MAX {
        let done = done.clone();
        executor.execute(async move {
            for _ in 0..10 {
                consume_budget().await;
            }
            done.fetch_add(1, Ordering::Relaxed);
        });
    }
    let connection = poll_fn(|_| match done.load(Ordering::Relaxed) {
        0 => Poll::Pending,
        done => Poll::Ready((done, has_budget_remaining())),
    });
    assert_eq!(calls.run_with(pin!(connection)).await, (INLINE_CALLS_MAX, true));
}

#[tokio::test]
async fn calls_get_tasks_when_a_connection_has_too_many() {
    let (executor, mut calls) = inline_calls();
    (0..INLINE_CALLS_MAX + 3).for_each(|_| executor.execute(pending()));
    assert!(calls.run_with(pin!(pending::<()>())).now_or_never().is_none());
    assert_eq!(tokio::runtime::Handle::current().metrics().num_alive_tasks(), 3);
}

#[tokio::test]
async fn calls_get_tasks_when_those_before_them_have_taken_long() {
    let clock = ManualClock::default();
    let (executor, mut calls) = InlineCalls::new(Arc::new(clock.clone()), None);
    for _ in 0..5 {
        let clock = clock.clone();
        executor.execute(async move { clock.advance(PASS_TIME_MAX / 2) });
    }
    assert!(calls.run_with(pin!(pending::<()>())).now_or_never().is_none());
    assert_eq!(
        (clock.now(), tokio::runtime::Handle::current().metrics().num_alive_tasks()),
        (PASS_TIME_MAX, 3)
    );
}

#[tokio::test]
async fn a_call_that_panics_ends_alone() {
    let (executor, mut calls) = inline_calls();
    let ((first, of_first), (second, of_second)) = (oneshot::channel::<()>(), oneshot::channel());
    executor.execute(async move {
        let _stream = first;
        panic!("on purpose");
    });
    executor.execute(async move { second.send(2).unwrap() });
    let answers = calls.run_with(pin!(async { (of_first.await.ok(), of_second.await.ok()) })).await;
    assert_eq!(answers, (None, Some(2)));
}

#[test]
fn calls_end_with_their_connection() {
    let (executor, mut calls) = inline_calls();
    let held = Arc::new(());
    let begin = || {
        // As the HTTP/2 library's, each has an executor of its own.
        let holds = (held.clone(), executor.clone());
        executor.execute(pending::<()>().map(move |()| drop(holds)));
    };
    begin();
    assert!(calls.run_with(pin!(pending::<()>())).now_or_never().is_none());
    begin();
    drop(calls);
    assert_eq!(Arc::strong_count(&held), 1);
}
