//! Measuring how quick this server is, so that the leader can tell who straggles (ADR 0048).

use std::convert::Infallible;
use std::time::Duration;

use base::Clock;
use engine::Engine;
use fleet::{Delay, DelayMeter};

use super::{Leases, Peers};

/// A ping that fails counts as this much slower: else a server that PD refuses would seem the quickest.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);

/// Which servers are set aside when they are far slower than the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetAside {
    /// They own no partitions, and a leader gives way.
    All,
    /// A leader stays.
    Followers,
    /// They are only named.
    None,
}

/// Keeps [`Peers::delay`] up to date.
pub(super) async fn measure_delay(peers: &Peers, engine: &dyn Engine, clock: &dyn Clock) -> Infallible {
    let mut meter = DelayMeter::new(peers.fleet.leader_lease, clock.now());
    loop {
        clock.sleep_until(meter.due()).await;
        if engine.ping().await.is_err() {
            clock.sleep(FAILURE_PAUSE).await;
        }
        if let Some(delay) = meter.answered(clock.now()) {
            *peers.delay.lock() = Some(delay);
        }
    }
}

/// None where the leader must not give way for it: this server could not lead, or has measured over other periods.
pub(super) fn delay_to_report(peers: &Peers) -> Option<Delay> {
    let Leases { shorter, longer } = Leases::of(peers);
    let counts = shorter == longer && peers.engine_unreached.borrow().is_none();
    peers.delay.lock().filter(|_| counts)
}
