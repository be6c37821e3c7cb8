use std::collections::VecDeque;

use base::{BeginOnDrop, Shutdown};
use parking_lot::Mutex;

/// Connections for metrics and health alone. Some probes and whoever collects metrics need few; and they use files that the
/// process keeps from the connections of clients.
const OBSERVERS_MAX: usize = 128;
/// Requests at a time on each: all together are half of the probes that one address may have, as those of a connection
/// that is closed linger for a moment.
pub(crate) const OBSERVER_STREAMS_MAX: u32 = 4;
const _: () = assert!(2 * OBSERVERS_MAX * OBSERVER_STREAMS_MAX as usize <= super::call::PROBES_MAX);

/// The connections for metrics and health alone: perhaps anybody's, as that needs no certificate. They take no place from clients,
/// and with one too many the oldest goes: a probe that asks at once has its answer before so many newer ones have come.
///
/// For each the signal to go, the oldest first. It is given, too, when the connection has gone.
#[derive(Default)]
pub(crate) struct Observers(Mutex<VecDeque<Shutdown>>);

/// A connection's place among them, until it is dropped.
pub(crate) struct Place {
    lost: Shutdown,
    _free: BeginOnDrop,
}

impl Observers {
    /// Takes a place, if need be from the oldest.
    pub(crate) fn enter(&self) -> Place {
        let lost = Shutdown::new();
        let mut open = self.0.lock();
        open.retain(|place| !place.has_begun());
        if open.len() >= OBSERVERS_MAX
            && let Some(oldest) = open.pop_front()
        {
            oldest.begin();
        }
        open.push_back(lost.clone());
        Place { _free: lost.begin_on_drop(), lost }
    }
}

impl Place {
    /// Runs a connection until it ends, or another one has taken the place.
    pub(crate) async fn hold(self, connection: impl Future<Output = ()>) {
        let _ = self.lost.or(connection).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_oldest_loses_its_place_and_only_when_there_are_too_many() {
        let observers = Observers::default();
        let mut places: Vec<_> = (0..OBSERVERS_MAX).map(|_| observers.enter()).collect();
        drop(places.remove(7));
        let _one_more = observers.enter();
        assert!(places.iter().all(|place| !place.lost.has_begun()), "one place was free");
        let _too_many = observers.enter();
        assert!(places[0].lost.has_begun());
        assert!(places[1..].iter().all(|place| !place.lost.has_begun()));
    }
}
