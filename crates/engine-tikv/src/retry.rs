use std::future::Future;
use std::time::Duration;

use base::{Clock, before};
use futures_util::FutureExt;
use tikv_client::Error;

use crate::error::busy;
use crate::limits::{PAUSE_FIRST, PAUSE_MAX, TRY_TIME_MAX};

/// The tries of one operation: pauses that grow, up to a point in time.
pub(crate) struct Tries<'c> {
    clock: &'c dyn Clock,
    begun: Duration,
    deadline: Duration,
    pause: Duration,
}

/// The time was up before the work was done.
pub(crate) struct TimeIsUp;

impl<'c> Tries<'c> {
    /// Tries from now on, for `length`.
    pub(crate) fn new(clock: &'c dyn Clock, length: Duration) -> Tries<'c> {
        let begun = clock.now();
        Tries { clock, begun, deadline: begun + length, pause: PAUSE_FIRST }
    }

    /// When the first try began.
    pub(crate) fn begun(&self) -> Duration {
        self.begun
    }

    /// Whether the time is up.
    pub(crate) fn is_over(&self) -> bool {
        self.clock.now() >= self.deadline
    }

    /// Runs `work`, and drops it when the time is up.
    pub(crate) fn run<T>(&self, work: impl Future<Output = T>) -> impl Future<Output = Result<T, TimeIsUp>> {
        before(self.clock, self.deadline, work).map(|done| done.ok_or(TimeIsUp))
    }

    /// Runs one try of `work`, and drops it after [`TRY_TIME_MAX`], or when the time is up.
    pub(crate) fn run_once<T>(
        &self,
        work: impl Future<Output = T>,
    ) -> impl Future<Output = Result<T, TimeIsUp>> {
        let deadline = self.deadline.min(self.clock.now() + TRY_TIME_MAX);
        before(self.clock, deadline, work).map(|done| done.ok_or(TimeIsUp))
    }

    /// Leaves TiKV alone for longer before the next try, if it says that it is busy.
    pub(crate) fn heed(&mut self, error: &Error) {
        self.pause = self.pause.max(busy(error).unwrap_or_default());
    }

    /// Pauses before the next try. `false`: there is none, the time is up.
    pub(crate) async fn again(&mut self) -> bool {
        let next = self.clock.now() + self.pause;
        if next >= self.deadline {
            return false;
        }
        self.pause = (self.pause * 2).min(PAUSE_MAX);
        self.clock.sleep_until(next).await;
        true
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use base::ManualClock;
    use tikv_client::ProtoRegionError;

    use super::*;

    #[tokio::test]
    async fn tries_end_with_their_time() {
        let clock = ManualClock::default();
        let tries = Tries::new(&clock, Duration::from_secs(1));
        assert!(matches!(tries.run(std::future::ready(7)).await, Ok(7)));
        clock.advance(Duration::from_secs(1));
        assert!(matches!(tries.run(std::future::ready(7)).await, Ok(7)), "what is done counts");
        assert!(tries.run(std::future::pending::<()>()).await.is_err());
    }

    /// The pauses before the next tries, each of which ends with this error.
    async fn pauses(error: &Error) -> [u128; 5] {
        let clock = ManualClock::default();
        let mut tries = Tries::new(&clock, Duration::from_secs(60));
        let mut pauses = [0; 5];
        for pause in &mut pauses {
            tries.heed(error);
            *pause = tries.pause.as_millis();
            let (again, ()) = tokio::join!(tries.again(), async { clock.advance(Duration::from_secs(2)) });
            assert!(again);
        }
        pauses
    }

    #[tokio::test]
    async fn one_that_is_busy_is_left_alone_for_longer_and_for_as_long_as_it_asks() {
        let busy = |asked: u64| {
            let mut region =
                ProtoRegionError { server_is_busy: Some(Default::default()), ..Default::default() };
            region.server_is_busy.as_mut().unwrap().backoff_ms = asked;
            Error::from(region)
        };
        let moved = ProtoRegionError { not_leader: Some(Default::default()), ..Default::default() };
        assert_eq!(pauses(&moved.into()).await, [5, 10, 20, 40, 80]);
        assert_eq!(pauses(&busy(0)).await, [100, 200, 400, 500, 500]);
        assert_eq!(pauses(&busy(20)).await, [20, 40, 80, 160, 320]);
        assert_eq!(pauses(&busy(900)).await, [900; 5]);
        assert_eq!(pauses(&busy(1 << 40)).await, [2_000; 5], "within the time that there is");
    }

    #[tokio::test]
    async fn pauses_double_up_to_a_bound_and_there_is_no_try_after_the_end() {
        let clock = Arc::new(ManualClock::default());
        let mut tries = Tries::new(&*clock, Duration::from_secs(60));
        let mut pauses = Vec::new();
        while tries.pause < PAUSE_MAX {
            let pause = tries.pause;
            let (again, ()) = tokio::join!(tries.again(), async { clock.advance(pause) });
            assert!(again);
            pauses.push(pause);
        }
        assert!(pauses.windows(2).all(|two| two[1] == two[0] * 2) && pauses[0] == PAUSE_FIRST);
        clock.advance(Duration::from_secs(60));
        assert!(!tries.again().await);
    }
}
