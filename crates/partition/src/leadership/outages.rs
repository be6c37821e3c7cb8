//! The times in which a leader could not write: no lease could end then, and as a rule none be kept alive.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

/// What each silence of the system partition's log had beyond a leader's lease, while this process led. By the machine's clock.
/// There are none where there are no other processes. Cheap to clone; clones share it.
#[derive(Clone, Debug, Default)]
pub struct Outages(Arc<Mutex<Sum>>);

#[derive(Debug, Default)]
struct Sum {
    /// When the next one begins, unless a record becomes durable before.
    next: Option<Duration>,
    /// Of those that are over.
    past: Duration,
}

impl Outages {
    /// A record has become durable, and lets the leader serve for `lease`.
    pub(super) fn recorded(&self, now: Duration, lease: Duration) {
        let mut sum = self.0.lock();
        *sum = Sum { past: sum.total(now), next: Some(now + lease) };
    }

    /// How long all have lasted, with the one that lasts.
    pub fn total(&self, now: Duration) -> Duration {
        self.0.lock().total(now)
    }

    /// Whether there is one now.
    pub fn lasts(&self, now: Duration) -> bool {
        self.0.lock().next.is_some_and(|begin| now > begin)
    }
}

impl Sum {
    fn total(&self, now: Duration) -> Duration {
        self.past + self.next.map_or(Duration::ZERO, |begin| now.saturating_sub(begin))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_silence_has_beyond_the_lease_counts_while_it_lasts_and_afterwards() {
        let (outages, secs) = (Outages::default(), Duration::from_secs);
        assert_eq!(outages.total(secs(100)), secs(0), "who has not led has had none");
        for now in [100, 101, 103] {
            outages.recorded(secs(now), secs(2));
        }
        assert_eq!([105, 110].map(|now| outages.total(secs(now))), [secs(0), secs(5)]);
        assert_eq!([105, 110].map(|now| outages.lasts(secs(now))), [false, true]);
        outages.recorded(secs(115), secs(2));
        assert_eq!([117, 118].map(|now| outages.total(secs(now))), [secs(10), secs(11)]);
    }
}
