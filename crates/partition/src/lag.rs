//! How far in time a process is behind the leader (ADR 0047).

use std::collections::VecDeque;
use std::time::Duration;

use model::Revision;

/// A process that is so far behind *lags*: twice as long as a read waits, so it has answered none of the newest for a while.
pub const LAGGING_TIME_MIN: Duration = Duration::from_secs(10);
/// There a read of the newest fails after so long, and etcd's client asks the next server. Not at once: one that knows no other would use
/// up its 100 tries within seconds.
pub(crate) const LAGGING_READ_TIME_MAX: Duration = Duration::from_millis(300);
/// The pause between two looks.
pub(crate) const LOOK_PAUSE: Duration = Duration::from_millis(500);
/// So many looks are remembered: ten minutes.
const LAG_LOOKS_MAX: u32 = 1200;

/// What the leader had published at each look, as far as that is not shown here. Looks are counted, and not the time: a process that has
/// slept has not tried to keep up.
#[derive(Debug, Default)]
pub(crate) struct Unshown(VecDeque<Revision>);

impl Unshown {
    /// For how long something has been known to be `published` that is above `shown`.
    pub(crate) fn look(&mut self, published: Revision, shown: Revision) -> Duration {
        self.0.retain(|&published| published > shown);
        let looks = u32::try_from(self.0.len()).unwrap_or(LAG_LOOKS_MAX);
        if looks == LAG_LOOKS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(published);
        LOOK_PAUSE * looks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lag_is_the_age_of_the_oldest_revision_that_is_not_shown() {
        let mut unshown = Unshown::default();
        let mut look = |(published, shown)| unshown.look(Revision::new(published), Revision::new(shown));
        let looks = [(1000, 1), (2000, 1000), (2001, 1500), (2002, 1999), (2002, 2000), (2002, 2002)];
        assert_eq!(looks.map(&mut look), [0, 0, 1, 2, 2, 0].map(|looks| LOOK_PAUSE * looks));
        let longest = (0..2 * LAG_LOOKS_MAX).map(|_| look((3000, 2002))).max();
        assert_eq!(longest, Some(LOOK_PAUSE * LAG_LOOKS_MAX));
    }
}
