//! Work that goes on while who waits for it is not polled.

use std::future::poll_fn;
use std::task::Poll;

use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tracing::Instrument;

use crate::tasks::Cancelled;

/// Does `work` in a task of its own from when it first has to wait, until it is done or this future is dropped. Without a
/// runtime, as in the simulation, it stays with the caller.
///
/// For work that holds, or stands in line for, what others need: the future of a stream whose client takes nothing is not
/// polled. A panic of `work` is the caller's; [`Cancelled`] when the runtime ends first.
pub async fn in_own_task<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> Result<T, Cancelled> {
    let mut work = Box::pin(work);
    if let Poll::Ready(done) = poll_fn(|context| Poll::Ready(work.as_mut().poll(context))).await {
        return Ok(done);
    }
    match Handle::try_current().is_ok() {
        true => begin_ahead(work).await,
        false => Ok(work.await),
    }
}

/// As [`in_own_task`], but the task begins with this call: for what is needed later. Panics without a runtime.
pub fn begin_ahead<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> impl Future<Output = Result<T, Cancelled>> {
    let mut task = JoinSet::new();
    task.spawn(work.in_current_span());
    async move {
        match task.join_next().await {
            Some(Ok(done)) => Ok(done),
            Some(Err(error)) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Some(Err(_)) | None => Err(Cancelled),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::sync::oneshot;
    use tokio::task::yield_now;

    use super::*;

    #[tokio::test]
    async fn work_goes_on_while_nobody_polls_and_ends_when_nobody_waits() {
        let ((goes_on, gone_on), (lives, ended)) = (oneshot::channel(), oneshot::channel::<()>());
        let mut waiting = Box::pin(in_own_task(async move {
            let _lives = lives;
            yield_now().await;
            goes_on.send(()).unwrap();
            std::future::pending::<()>().await;
        }));
        assert_eq!(waiting.as_mut().now_or_never(), None);
        gone_on.await.unwrap();
        drop(waiting);
        ended.await.unwrap_err();
    }

    #[tokio::test]
    #[should_panic(expected = "of the work")]
    async fn a_panic_is_that_of_who_waits() {
        let _ = in_own_task(yield_now().map(|()| panic!("of the work"))).await;
    }

    #[tokio::test]
    async fn what_need_not_wait_is_done_at_once() {
        assert_eq!(in_own_task(async { 7 }).now_or_never(), Some(Ok(7)));
    }
}
