//! The newest timestamp that PD has given out lately, at which records that never change are looked for first (ADR 0058).

use std::time::Duration;

use parking_lot::Mutex;
use tikv_client::{Timestamp, TimestampExt};

use crate::limits::RECENT_AGE_MAX;
use crate::shared::numbered;

/// The latest time at which one was asked for, and the highest that has come: which is not below the answer to that question.
#[derive(Default)]
pub(crate) struct Recent(Mutex<Option<(Duration, u64)>>);

impl Recent {
    /// PD has given out this one, to a question that was `asked` then or later.
    pub(crate) fn note(&self, asked: Duration, timestamp: &Timestamp) {
        let mut recent = self.0.lock();
        let (last_asked, highest) = recent.unwrap_or_default();
        *recent = Some((last_asked.max(asked), highest.max(timestamp.version())));
    }

    /// One that is not below any that was noted, nor below that of a commit which was over [`RECENT_AGE_MAX`] before `now`.
    pub(crate) fn at(&self, now: Duration) -> Option<Timestamp> {
        let (asked, version) = (*self.0.lock())?;
        (now <= asked + RECENT_AGE_MAX).then(|| numbered(version))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_the_highest_for_as_long_as_the_last_question_is_recent() {
        let (recent, second) = (Recent::default(), Duration::from_secs(1));
        assert_eq!(recent.at(Duration::ZERO), None);
        // Answers overtake one another.
        for (asked, version) in [(2, 7), (1, 9), (0, 5)] {
            recent.note(asked * second, &numbered(version));
        }
        assert_eq!(recent.at(2 * second + RECENT_AGE_MAX), Some(numbered(9)));
        assert_eq!(recent.at(2 * second + RECENT_AGE_MAX + Duration::from_nanos(1)), None);
    }
}
