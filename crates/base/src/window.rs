use std::pin::pin;
use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::Tally;

/// Bounds what is under way, in its user's unit: bytes, or calls. Room is given in the order of asking.
#[derive(Debug)]
pub struct Window {
    free: Arc<Semaphore>,
    size: u32,
    waiting: Tally,
}

impl Window {
    /// One of this size, and at most of [`u32::MAX`].
    pub fn new(size: usize) -> Window {
        let size = u32::try_from(size).unwrap_or(u32::MAX);
        Window { free: Arc::new(Semaphore::new(size as usize)), size, waiting: Tally::default() }
    }

    /// How much of it is not free.
    pub fn taken(&self) -> usize {
        self.size as usize - self.free.available_permits()
    }

    /// How many wait for room.
    pub fn waiting(&self) -> usize {
        self.waiting.get()
    }

    /// Waits for room. What is larger than the window goes alone.
    ///
    /// Cancel-safe. Others wait also for a call that is not polled any more.
    pub async fn take(&self, size: usize) -> Turn {
        let size = u32::try_from(size).unwrap_or(u32::MAX).min(self.size);
        let _waits = self.waiting.count(1);
        Turn(self.free.clone().acquire_many_owned(size).await.expect("nobody closes it"))
    }
}

/// Room in a [`Window`], until it is dropped.
#[derive(Debug)]
pub struct Turn(OwnedSemaphorePermit);

impl Turn {
    /// Does `work`, which goes on without the room once `lapsed` has completed: what is stuck must not hold up all others.
    pub async fn run<T>(self, work: impl Future<Output = T>, lapsed: impl Future<Output = ()>) -> T {
        let (Turn(room), mut work) = (self, pin!(work));
        tokio::select! {
            biased;
            done = &mut work => return done,
            () = lapsed => drop(room),
        }
        work.await
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn what_is_larger_than_the_window_goes_alone_and_is_not_passed() {
        let window = Window::new(10);
        let first = [4, 4].map(|bytes| window.take(bytes).now_or_never().unwrap());
        let mut large = pin!(window.take(usize::MAX));
        assert!((&mut large).now_or_never().is_none());
        assert!(window.take(1).now_or_never().is_none());
        assert_eq!(window.waiting(), 1);
        drop(first);
        let _large = large.now_or_never().unwrap();
        assert_eq!(window.waiting(), 0);
        assert!(window.take(1).now_or_never().is_none());
    }
}
