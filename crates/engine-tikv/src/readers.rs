//! Each read runs in a task of its own, whatever its caller does.
//!
//! `tikv-client` holds a lock while it asks PD: every other request of the process would wait behind a caller that is not polled, as a
//! stream is whose client takes nothing. And only a read that runs out of time has the client connect anew: where all callers give
//! up before, all would go to a silent store for ever.

use std::pin::pin;
use std::sync::Arc;

use engine::ReadError;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::Instrument;

use crate::limits::{GIVEN_UP_READS_MAX, READ_TIME_MAX};

/// See the module. Clones are the same.
#[derive(Clone)]
pub(crate) struct Readers {
    /// A permit for each read that goes on although its caller has gone.
    given_up: Arc<Semaphore>,
}

impl Readers {
    pub(crate) fn new() -> Readers {
        Readers { given_up: Arc::new(Semaphore::new(GIVEN_UP_READS_MAX)) }
    }

    /// What `read` comes to. It has to end by itself. One that panics is `Unavailable`, as those of `tikv-client`'s own tasks are.
    pub(crate) async fn carry_out<T: Send + 'static>(
        &self,
        read: impl Future<Output = Result<T, ReadError>> + Send + 'static,
    ) -> Result<T, ReadError> {
        let ((mut caller, answer), given_up) = (oneshot::channel(), self.given_up.clone());
        let (mut task, read) = (JoinSet::new(), read.in_current_span());
        task.spawn(async move {
            let mut read = pin!(read);
            tokio::select! {
                biased;
                done = &mut read => drop(caller.send(done)),
                () = caller.closed() => {
                    if let Ok(_permit) = given_up.try_acquire() {
                        // Not for all the time that a slow scan is given.
                        drop(timeout(2 * READ_TIME_MAX, read).await);
                    }
                }
            }
        });
        task.detach_all();
        answer.await.unwrap_or_else(|_| {
            Err(ReadError::Unavailable("the read has ended without an answer".to_owned()))
        })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn of_reads_that_are_given_up_one_goes_on() {
        let readers = Readers::new();
        let give_up = || {
            let (lives, ended) = oneshot::channel::<()>();
            let read = std::future::pending::<()>().map(move |()| Ok(lives));
            assert!(readers.carry_out(read).now_or_never().is_none());
            ended
        };
        let (mut first, second) = (give_up(), give_up());
        second.await.unwrap_err();
        assert_eq!(first.try_recv(), Err(oneshot::error::TryRecvError::Empty));
    }
}
