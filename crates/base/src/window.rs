use std::pin::pin;

use tokio::sync::{Semaphore, SemaphorePermit};

/// Bounds the bytes that are under way. Room is given in the order of asking.
#[derive(Debug)]
pub struct Window {
    /// A permit for each byte.
    free: Semaphore,
    bytes: u32,
}

impl Window {
    /// One of so many bytes, less than 4 GiB.
    pub fn new(bytes: usize) -> Window {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        Window { free: Semaphore::new(bytes as usize), bytes }
    }

    /// Waits for room. What is larger than the window goes alone.
    ///
    /// Cancel-safe. Others wait also for a call that is not polled any more.
    pub async fn take(&self, bytes: usize) -> Turn<'_> {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).min(self.bytes);
        Turn(self.free.acquire_many(bytes).await.expect("nobody closes it"))
    }
}

/// Room in a [`Window`], until it is dropped.
#[derive(Debug)]
pub struct Turn<'w>(SemaphorePermit<'w>);

impl Turn<'_> {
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
        drop(first);
        let _large = large.now_or_never().unwrap();
        assert!(window.take(1).now_or_never().is_none());
    }
}
