use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::{Clock, Tally, before};

/// Those that are overdue and wait among the others ask for this part of a window together, or are only one: next to nothing of a long
/// queue, and enough to fill the window soon when there is none.
const OVERDUE_PART: u32 = 16;
/// No clock gets that far. What is never overdue says [`Duration::MAX`], or some seconds less.
const NEVER: Duration = Duration::from_secs(u64::MAX / 2);

/// Bounds what is under way, in its user's unit: bytes, or calls. Room is given in the order of asking.
#[derive(Debug)]
pub struct Window {
    free: Arc<Semaphore>,
    size: u32,
    waiting: Tally,
    /// Of an [`OVERDUE_PART`].
    overdue: Semaphore,
}

impl Window {
    /// One of this size, and at most of [`u32::MAX`].
    pub fn new(size: usize) -> Window {
        let size = u32::try_from(size).unwrap_or(u32::MAX);
        let [free, overdue] = [size, size.div_ceil(OVERDUE_PART)].map(|size| Semaphore::new(size as usize));
        Window { free: Arc::new(free), size, waiting: Tally::default(), overdue }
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

    /// As [`Window::take`], but from `overdue_at` on it lets all go first that are not overdue, but for a few. In the order of asking, each
    /// would get its room just before it is given up, once more ask than there is room for.
    pub async fn take_by_age(&self, size: usize, clock: &dyn Clock, overdue_at: Duration) -> Turn {
        if overdue_at >= NEVER {
            return self.take(size).await;
        }
        match before(clock, overdue_at, self.take(size)).await {
            Some(turn) => turn,
            // Boxed: it is rare, and each caller would take room for it.
            None => Box::pin(self.take_overdue(size)).await,
        }
    }

    async fn take_overdue(&self, size: usize) -> Turn {
        let part = u32::try_from(size).unwrap_or(u32::MAX).min(self.size.div_ceil(OVERDUE_PART));
        let waits = self.waiting.count(1);
        let _among_the_others = self.overdue.acquire_many(part).await.expect("nobody closes it");
        drop(waits);
        self.take(size).await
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
    use crate::ManualClock;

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

    /// In which order a full window of 32 is given to those that have asked in this order, each for so much. After that a second passes,
    /// which makes those with a small letter overdue, and `Z` asks.
    fn order(names: &str, size: usize) -> String {
        let (window, clock) = (Window::new(32), ManualClock::default());
        let mut taken = Vec::from_iter(std::iter::from_fn(|| window.take(size).now_or_never()));
        let ask = |name: char| {
            let overdue_at = Duration::from_secs(if name.is_lowercase() { 1 } else { 2 });
            let mut asking = Box::pin(window.take_by_age(size, &clock, overdue_at));
            assert!((&mut asking).now_or_never().is_none());
            (name, asking)
        };
        let (mut waiting, mut order) = (Vec::from_iter(names.chars().map(ask)), String::new());
        clock.advance(Duration::from_secs(1));
        assert!(waiting.iter_mut().all(|(_, asking)| asking.now_or_never().is_none()));
        waiting.push(ask('Z'));
        while !waiting.is_empty() {
            assert_eq!(window.waiting(), waiting.len());
            taken.pop();
            waiting.retain_mut(|(name, asking)| {
                asking.now_or_never().inspect(|_| order.push(*name)).map(|turn| taken.push(turn)).is_none()
            });
        }
        order
    }

    #[test]
    fn what_is_overdue_lets_the_others_go_first_but_for_a_sixteenth_of_the_window_or_one() {
        assert_eq!(order("abcdE", 1), "EabZcd");
        assert_eq!(order("abcdE", 8), "EaZbcd");
        assert_eq!(order("ABCDE", 8), "ABCDEZ");
    }
}
