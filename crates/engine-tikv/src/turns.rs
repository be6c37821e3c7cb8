//! Turns for the values that clients read (ADR 0046, 0063 and 0070).
//!
//! What is asked for at the same time shares the network and the stores, and all of it is late together. It would then be asked for again,
//! and leave neither room nor time for commits.

use std::time::Duration;

use base::{Clock, Window};

use crate::limits::{
    BULK_READ_BYTES_MIN, KEYS_UNDER_WAY_MAX, LONG_READS_BYTES_MAX, READ_TURN_TIME_MAX, SHORT_READ_BYTES_MAX,
    SHORT_READS_BYTES_MAX, SHORT_RECORD_BYTES_MIN, SMALL_READ_KEYS_MAX,
};

/// See the module. Small reads, short ones and long ones each go in the order of asking: a get does not wait behind the lists of
/// namespaces, nor one of these behind those of all pods.
pub(crate) struct ReadTurns {
    small: Window,
    short: Window,
    long: Window,
}

impl ReadTurns {
    pub(crate) fn new() -> ReadTurns {
        ReadTurns {
            small: Window::new(KEYS_UNDER_WAY_MAX),
            short: Window::new(SHORT_READS_BYTES_MAX),
            long: Window::new(LONG_READS_BYTES_MAX),
        }
    }

    /// Begins the `read` of so many keys and bytes in its turn, which goes by [whether it is overdue](Window::take_by_age). Cancel-safe.
    /// Others wait for a call that is not polled.
    pub(crate) async fn run<T>(
        &self,
        (clock, overdue_at): (&dyn Clock, Duration),
        (keys, bytes): (usize, usize),
        read: impl Future<Output = T>,
    ) -> T {
        let (window, size) = if keys <= SMALL_READ_KEYS_MAX && bytes < BULK_READ_BYTES_MIN {
            (&self.small, keys)
        } else if keys == 1 || bytes <= SHORT_READ_BYTES_MAX {
            (&self.short, bytes.max(keys * SHORT_RECORD_BYTES_MIN))
        } else {
            (&self.long, bytes)
        };
        let turn = window.take_by_age(size, clock, overdue_at).await;
        // By then it most likely waits for a region, and takes nothing from those that read elsewhere.
        turn.run(read, clock.sleep(READ_TURN_TIME_MAX)).await
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::{pending, ready};
    use std::pin::pin;

    use base::ManualClock;
    use futures_util::FutureExt;
    use tokio::sync::oneshot;

    use super::*;

    const PAGE: (usize, usize) = (500, LONG_READS_BYTES_MAX / 3);

    #[test]
    fn a_page_waits_for_those_before_it_and_short_reads_pass() {
        let (turns, clock) = (ReadTurns::new(), ManualClock::default());
        let is_read = |size| turns.run((&clock, Duration::MAX), size, ready(())).now_or_never().is_some();
        let mut under_way = Vec::new();
        for _ in 0..3 {
            assert!(is_read(PAGE));
            let mut read = Box::pin(turns.run((&clock, Duration::MAX), PAGE, pending::<()>()));
            assert!((&mut read).now_or_never().is_none());
            under_way.push(read);
        }
        assert!(!is_read(PAGE));
        assert!(is_read((1, PAGE.1)) && is_read((50, SHORT_READ_BYTES_MAX)));
        under_way.pop();
        assert!(is_read(PAGE));
    }

    /// How many reads of this size begin while none is answered, and whether one of another size does then.
    fn crowd(size: (usize, usize), other: (usize, usize)) -> (usize, bool) {
        let (turns, clock, begun) = (ReadTurns::new(), ManualClock::default(), Cell::new(0));
        let read = || async {
            begun.set(begun.get() + 1);
            pending::<()>().await;
        };
        let mut reads =
            Vec::from_iter((0..1000).map(|_| Box::pin(turns.run((&clock, Duration::MAX), size, read()))));
        assert!(reads.iter_mut().all(|read| read.now_or_never().is_none()));
        (begun.get(), turns.run((&clock, Duration::MAX), other, ready(())).now_or_never().is_some())
    }

    #[test]
    fn gets_and_lists_of_small_objects_are_bounded_too_and_do_not_wait_for_each_other() {
        let (get, list) = ((1, 100), (100, 10_000));
        assert_eq!(crowd(get, list), (512, true));
        assert_eq!(crowd((16, 1600), get), (32, false));
        assert_eq!(crowd(list, get), (40, true));
    }

    #[test]
    fn a_read_that_hangs_goes_on_without_its_turn() {
        let (turns, clock, (region, answer)) = (ReadTurns::new(), ManualClock::default(), oneshot::channel());
        let mut hangs = pin!(turns.run((&clock, Duration::MAX), (500, LONG_READS_BYTES_MAX), answer));
        let mut next = pin!(turns.run((&clock, Duration::MAX), PAGE, ready(())));
        assert_eq!(((&mut hangs).now_or_never(), (&mut next).now_or_never()), (None, None));
        clock.advance(READ_TURN_TIME_MAX);
        assert_eq!(((&mut hangs).now_or_never(), next.now_or_never()), (None, Some(())));
        region.send("late").unwrap();
        assert_eq!(hangs.now_or_never(), Some(Ok("late")));
    }
}
