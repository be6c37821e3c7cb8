//! When the leader shows the others that it is there.

use std::sync::Arc;
use std::time::Duration;

use base::{Clock, Shutdown};

use crate::leadership::LeaderLease;
use crate::sequencer::QueueRoom;

/// The log counts as slow when so many heartbeats in a row were late: any disk has one now and then.
const LATE_BEATS_MIN: u32 = 2;

/// See the module.
pub(crate) struct Heartbeat {
    clock: Arc<dyn Clock>,
    interval: Duration,
    next: Duration,
    /// Heartbeats since the log last took a record in half of the interval: one that is given up has to be rolled back, too.
    late_beats: u32,
    stopping: Shutdown,
    /// Transactions that are under way take some of it.
    room: Arc<QueueRoom>,
}

impl Heartbeat {
    pub(crate) fn new(
        lease: LeaderLease,
        clock: Arc<dyn Clock>,
        stopping: Shutdown,
        room: Arc<QueueRoom>,
    ) -> Heartbeat {
        let interval = lease.beat();
        Heartbeat { next: clock.now() + interval, clock, interval, late_beats: 0, stopping, room }
    }

    /// A record is being written, which shows it as well.
    pub(super) fn shown(&mut self) {
        self.next = self.clock.now() + self.interval;
    }

    /// The record that was [shown](Heartbeat::shown) last is done with. One that was late says something of the log only if it `is_alone`: nothing but its slot.
    pub(super) fn ended(&mut self, is_durable: bool, is_alone: bool) {
        let is_quick = is_durable && self.clock.now() + self.interval / 2 < self.next;
        self.late_beats = if is_quick { 0 } else { self.late_beats.saturating_add(is_alone.into()) };
    }

    /// For how long another record may be tried, so that a heartbeat behind it is in time for a lease that has so much `left`. `None` where
    /// that would be as slow.
    pub(super) fn time_for_others(&self, left: Duration) -> Option<Duration> {
        (self.late_beats < LATE_BEATS_MIN).then(|| left.saturating_sub(self.interval))
    }

    /// Whether the time between two heartbeats has passed since the last record was begun.
    pub(super) fn is_overdue(&self) -> bool {
        self.clock.now() >= self.next
    }

    /// Completes when a record has to be written. Cancel-safe.
    ///
    /// A process that stops keeps the lead for the transactions that it has begun, however long the engine takes for them.
    /// Whatever else keeps it from giving the lead up does so only until the lease has run out.
    pub(super) async fn due(&self) {
        self.clock.sleep_until(self.next).await;
        while self.stopping.has_begun() && self.room.taken_bytes() == 0 {
            self.clock.sleep(self.interval).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use base::ManualClock;
    use futures_util::FutureExt;

    use super::*;

    const LEASE: LeaderLease = LeaderLease { length: Duration::from_secs(4) };

    #[test]
    fn a_record_is_due_when_none_was_written_for_a_while() {
        let clock = Arc::new(ManualClock::default());
        let mut heartbeat = Heartbeat::new(LEASE, clock.clone(), Shutdown::new(), Arc::default());
        let is_due = |heartbeat: &Heartbeat| heartbeat.due().now_or_never().is_some();
        assert!(!is_due(&heartbeat));
        clock.advance(LEASE.beat());
        assert!(is_due(&heartbeat));
        heartbeat.shown();
        assert!(!is_due(&heartbeat));
    }

    #[test]
    fn time_is_kept_for_a_heartbeat_unless_two_in_a_row_were_late() {
        let clock = Arc::new(ManualClock::default());
        let mut heartbeat = Heartbeat::new(LEASE, clock.clone(), Shutdown::new(), Arc::default());
        let mut after = |took, is_durable, is_alone| {
            heartbeat.shown();
            clock.advance(took);
            heartbeat.ended(is_durable, is_alone);
            heartbeat.time_for_others(LEASE.length)
        };
        let (quick, late, kept) = (LEASE.beat() / 4, LEASE.beat() / 2, Some(LEASE.length - LEASE.beat()));
        assert_eq!([after(late, true, true), after(quick, false, true)], [kept, None]);
        assert_eq!([after(quick, true, false), after(late, true, true)], [kept, kept]);
        assert_eq!([after(late, false, false), after(late, true, true)], [kept, None]);
    }

    #[test]
    fn who_stops_keeps_the_lead_for_transactions_alone() {
        let (clock, stopping, room) =
            (Arc::new(ManualClock::default()), Shutdown::new(), Arc::<QueueRoom>::default());
        let heartbeat = Heartbeat::new(LEASE, clock.clone(), stopping.clone(), room.clone());
        clock.advance(LEASE.length);
        stopping.begin();
        let txn = room.take_least().now_or_never().unwrap();
        assert!(heartbeat.due().now_or_never().is_some());
        drop(txn);
        let mut due = std::pin::pin!(heartbeat.due());
        assert!(due.as_mut().now_or_never().is_none());
        let _late = room.take_least().now_or_never().unwrap();
        clock.advance(LEASE.beat());
        assert!(due.now_or_never().is_some());
    }
}
