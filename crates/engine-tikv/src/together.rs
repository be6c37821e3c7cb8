//! One read for all who want it at the same moment, as the time: each read of the newest state asks for that, and a task and a
//! request for each were a fifth of what it costs.
//!
//! Nobody joins a read that has begun (`docs/protocol.md`, R11), and no read waits for another one.

use std::sync::Arc;

use engine::ReadError;
use futures_util::future::{BoxFuture, FutureExt, WeakShared};
use parking_lot::Mutex;

use crate::readers::Readers;

type Read<T> = BoxFuture<'static, Result<T, ReadError>>;

/// See the module.
#[derive(Default)]
pub(crate) struct Together<T> {
    /// The read whose task has not run yet. It is given up with the last of its callers.
    next: Arc<Mutex<Option<WeakShared<Read<T>>>>>,
}

impl<T: Clone + Send + Sync + 'static> Together<T> {
    /// What a read comes to that begins after this call: the one that `read` makes, or that of another caller.
    pub(crate) async fn carry_out(
        &self,
        readers: &Readers,
        read: impl FnOnce() -> Read<T>,
    ) -> Result<T, ReadError> {
        let shared = {
            let mut next = self.next.lock();
            next.as_ref().and_then(WeakShared::upgrade).unwrap_or_else(|| {
                let (open, readers, read) = (self.next.clone(), readers.clone(), read());
                let begins = async move {
                    *open.lock() = None;
                    read.await
                };
                let shared = async move { readers.carry_out(begins).await }.boxed().shared();
                *next = shared.downgrade();
                shared
            })
        };
        shared.await
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::future::{join_all, pending, ready};
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn who_comes_before_a_read_begins_shares_it() {
        let (together, readers) = (Together::default(), Readers::new());
        let all = (1..=10).map(|number| together.carry_out(&readers, move || ready(Ok(number)).boxed()));
        assert_eq!(join_all(all).await, vec![Ok(1); 10]);
    }

    #[tokio::test]
    async fn who_comes_later_has_its_own_and_does_not_wait_for_the_one_before() {
        let (together, readers) = (Together::default(), Readers::new());
        let (begins, begun) = oneshot::channel();
        let hangs = async move {
            begins.send(()).unwrap();
            pending().await
        };
        let mut first = pin!(together.carry_out(&readers, || hangs.boxed()));
        assert_eq!(first.as_mut().now_or_never(), None);
        begun.await.unwrap();
        assert_eq!(together.carry_out(&readers, || ready(Ok(2)).boxed()).await, Ok(2));
    }
}
