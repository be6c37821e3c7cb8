//! Turns for the reads of lists, of large objects, and of watches from the past (ADR 0046).
//!
//! What is asked for at the same time shares the network, and all of it is late together. It would then be asked for again, and leave
//! neither room nor time for commits.

use base::{Clock, Window};

use crate::limits::{BULK_TURN_TIME_MAX, LONG_READS_BYTES_MAX, SHORT_READ_BYTES_MAX, SHORT_READS_BYTES_MAX};

/// See the module. Short reads and long ones each go in the order of asking: a get, or the list of a namespace, does not wait behind
/// those of all pods.
pub(crate) struct BulkTurns {
    short: Window,
    long: Window,
}

impl BulkTurns {
    pub(crate) fn new() -> BulkTurns {
        BulkTurns { short: Window::new(SHORT_READS_BYTES_MAX), long: Window::new(LONG_READS_BYTES_MAX) }
    }

    /// Begins the `read` of so many keys and bytes in its turn. Cancel-safe. Others wait for a call that is not polled.
    pub(crate) async fn run<T>(
        &self,
        clock: &dyn Clock,
        (keys, bytes): (usize, usize),
        read: impl Future<Output = T>,
    ) -> T {
        let window = if keys == 1 || bytes <= SHORT_READ_BYTES_MAX { &self.short } else { &self.long };
        let turn = window.take(bytes).await;
        // By then it most likely waits for a region, and takes nothing from those that read elsewhere.
        turn.run(read, clock.sleep(BULK_TURN_TIME_MAX)).await
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};
    use std::pin::pin;

    use base::ManualClock;
    use futures_util::FutureExt;
    use tokio::sync::oneshot;

    use super::*;

    const PAGE: (usize, usize) = (500, LONG_READS_BYTES_MAX / 3);

    #[test]
    fn a_page_waits_for_those_before_it_and_short_reads_pass() {
        let (turns, clock) = (BulkTurns::new(), ManualClock::default());
        let is_read = |size| turns.run(&clock, size, ready(())).now_or_never().is_some();
        let mut under_way = Vec::new();
        for _ in 0..3 {
            assert!(is_read(PAGE));
            let mut read = Box::pin(turns.run(&clock, PAGE, pending::<()>()));
            assert!((&mut read).now_or_never().is_none());
            under_way.push(read);
        }
        assert!(!is_read(PAGE));
        assert!(is_read((1, PAGE.1)) && is_read((50, SHORT_READ_BYTES_MAX)));
        under_way.pop();
        assert!(is_read(PAGE));
    }

    #[test]
    fn a_read_that_hangs_goes_on_without_its_turn() {
        let (turns, clock, (region, answer)) = (BulkTurns::new(), ManualClock::default(), oneshot::channel());
        let mut hangs = pin!(turns.run(&clock, (500, LONG_READS_BYTES_MAX), answer));
        let mut next = pin!(turns.run(&clock, PAGE, ready(())));
        assert_eq!(((&mut hangs).now_or_never(), (&mut next).now_or_never()), (None, None));
        clock.advance(BULK_TURN_TIME_MAX);
        assert_eq!(((&mut hangs).now_or_never(), next.now_or_never()), (None, Some(())));
        region.send("late").unwrap();
        assert_eq!(hangs.now_or_never(), Some(Ok("late")));
    }
}
