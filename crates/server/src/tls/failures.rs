//! How many failed handshakes the log is told of: whoever reaches the port can make thousands in a second.

use std::time::Duration;

use parking_lot::Mutex;

/// So many are warned of in a minute. Each may be another client's, with another reason, so it is more than one.
const WARNINGS_MAX: u32 = 60;
const MINUTE: Duration = Duration::from_secs(60);

/// When the minute began, and the warnings since.
#[derive(Default)]
pub(super) struct Failures(Mutex<(Duration, u32)>);

impl Failures {
    /// Counts one; whether it is to be warned of.
    pub(super) fn count(&self, now: Duration) -> bool {
        let (began, warnings) = &mut *self.0.lock();
        if now.saturating_sub(*began) >= MINUTE {
            (*began, *warnings) = (now, 0);
        }
        *warnings = warnings.saturating_add(1);
        *warnings <= WARNINGS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_minute_has_its_warnings_however_many_failed_before() {
        let failures = Failures::default();
        let warned = |second| (0..1000).filter(|_| failures.count(Duration::from_secs(second))).count();
        assert_eq!([100, 159, 160].map(warned), [60, 0, 60]);
    }
}
