//! A clock that a suite can set wrong while the process runs. Only in builds with the feature `planted`.
//!
//! It is the one of Orlop's own leases, pauses and limits. The timers of its libraries go by the machine's.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use base::Clock;
use parking_lot::Mutex;

/// The environment variable. It names a file that says how many milliseconds the clock is ahead: a signed number of eight bytes,
/// the lowest first. When that falls, the clock stands still for as long.
const VARIABLE: &str = "CLOCK_OFFSET_FILE";
/// Who sleeps looks so often whether the clock has jumped.
const LOOK_AFTER: Duration = Duration::from_millis(50);

/// Wraps `clock`, if the environment asks for that.
pub(crate) fn wrap(clock: Arc<dyn Clock>) -> io::Result<Arc<dyn Clock>> {
    let Some(path) = std::env::var_os(VARIABLE) else { return Ok(clock) };
    Ok(Arc::new(WrongClock { right: clock, offset: File::open(path)?, last: Mutex::default() }))
}

struct WrongClock {
    right: Arc<dyn Clock>,
    offset: File,
    last: Mutex<Duration>,
}

impl Clock for WrongClock {
    fn now(&self) -> Duration {
        let mut bytes = [0; 8];
        // The offset is read last: who was put to sleep in between has the one for after that.
        let right = self.right.now();
        let millis = self.offset.read_exact_at(&mut bytes, 0).map_or(0, |()| i64::from_le_bytes(bytes));
        let by = Duration::from_millis(millis.unsigned_abs());
        let mut last = self.last.lock();
        *last = (*last).max(if millis < 0 { right.saturating_sub(by) } else { right + by });
        *last
    }

    fn sleep_until(&self, deadline: Duration) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(async move {
            while let Some(rest) = deadline.checked_sub(self.now()).filter(|rest| !rest.is_zero()) {
                self.right.sleep_until(self.right.now() + rest.min(LOOK_AFTER)).await;
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use base::ManualClock;

    use super::*;

    #[test]
    fn it_jumps_ahead_and_stands_still_but_never_goes_back() {
        let (right, offset) = (ManualClock::default(), tempfile::tempfile().unwrap());
        let clock = WrongClock { right: Arc::new(right.clone()), offset, last: Mutex::default() };
        for (passes, ahead, shows) in [(10, 0_i64, 10), (1, 60, 71), (5, 50, 71), (6, 50, 72)] {
            right.advance(Duration::from_millis(passes));
            clock.offset.write_all_at(&ahead.to_le_bytes(), 0).unwrap();
            assert_eq!(clock.now(), Duration::from_millis(shows));
        }
    }
}
