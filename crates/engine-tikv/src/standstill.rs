//! PD's clock, when it stands still (ADR 0030).
//!
//! PD gives no timestamp below an earlier one. So when its machine's clock is set back, or a member takes over whose clock is behind,
//! it counts within one millisecond until that machine has caught up. For so long the lease of a dead leader would not end, nor the
//! locks of a dead owner.

use std::sync::Arc;
use std::time::Duration;

use tikv_client::{Timestamp, TimestampExt};
use tracing::{info, warn};

use crate::shared::{Shared, age, later};

/// The pause between two looks at the clock, which moves every 50 ms (`tso-update-physical-interval`).
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// One that has moved by less since the last look stands: PD adds a millisecond when its counter fills up.
const STANDS_BELOW: Duration = Duration::from_millis(25);
/// So many looks find it slow before anything is done: longer than the 5 s for which it may stand after any change of PD's leader
/// (`tso-save-interval`).
const SLOW_LOOKS: u32 = 14;
/// By how much it is advanced at a look. Half the pace of time, so that PD's machine still catches up; and less than the shortest
/// lease leaves a leader between two heartbeats.
const STEP: Duration = Duration::from_millis(250);
/// It runs by itself when so many looks in a row find more than a step. A single one may find two steps of other servers.
const QUICK_LOOKS: u32 = 4;

/// What is done when PD's clock stands still.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnStandstill {
    /// PD is told to advance it, at half the pace of time, until it runs by itself.
    Advance,
    /// The log says so.
    Wait,
}

/// What the looks at the clock have found. They are counted and not timed: this machine's clock may jump too.
#[derive(Default)]
struct Looks {
    /// Slow ones since the clock last ran by itself.
    slow: u32,
    /// Quick ones in a row.
    quick: u32,
}

impl Looks {
    fn note(&mut self, moved: Duration) {
        // The step of another server counts as slow: this one goes on at once when that one dies.
        if moved < STEP + STANDS_BELOW {
            *self = Looks { slow: self.slow.saturating_add(1), quick: 0 };
        } else if self.is_standstill() && self.quick + 1 < QUICK_LOOKS {
            self.quick += 1;
        } else {
            *self = Looks::default();
        }
    }

    fn is_standstill(&self) -> bool {
        self.slow >= SLOW_LOOKS
    }
}

/// Watches the clock of one engine.
pub(crate) struct Watch {
    shared: Arc<Shared>,
    remedy: OnStandstill,
    looks: Looks,
    /// Whether the log has been told that PD refuses, since it last did not.
    told_of_refusal: bool,
}

impl Watch {
    pub(crate) fn new(shared: Arc<Shared>, remedy: OnStandstill) -> Watch {
        Watch { shared, remedy, looks: Looks::default(), told_of_refusal: false }
    }

    /// Until the engine is closed.
    pub(crate) async fn run(mut self) {
        let (clock, mut before) = (self.shared.config.clock.clone(), None);
        while self.shared.closed().is_none() {
            // That PD does not answer is said by all who need it.
            before = match (before, self.shared.timestamp().await.ok()) {
                (Some(before), Some(now)) => Some(self.look(&before, now).await),
                (_, now) => now,
            };
            clock.sleep(LOOK_EVERY).await;
        }
    }

    /// Answers where the clock is afterwards.
    async fn look(&mut self, before: &Timestamp, now: Timestamp) -> Timestamp {
        let (moved, was_standstill) = (age(before, &now), self.looks.is_standstill());
        self.looks.note(moved);
        if self.looks.is_standstill() != was_standstill {
            self.tell_of_change();
        }
        if self.looks.is_standstill() && moved < STANDS_BELOW && self.remedy == OnStandstill::Advance {
            return self.advance(now).await;
        }
        now
    }

    /// To a time and not by one: servers that have seen the same make one step together.
    async fn advance(&mut self, now: Timestamp) -> Timestamp {
        let next = later(&now, STEP);
        let Err(error) = self.shared.pd.advance_clock(next.version()).await else {
            self.told_of_refusal = false;
            return next;
        };
        if !std::mem::replace(&mut self.told_of_refusal, true) {
            warn!(%error, "PD's clock cannot be advanced: until it runs, no server can take the place of one that dies");
        }
        now
    }

    fn tell_of_change(&self) {
        let meanwhile = match self.remedy {
            _ if !self.looks.is_standstill() => return info!("PD's clock runs again"),
            OnStandstill::Advance => "this server advances it, and a takeover takes longer",
            OnStandstill::Wait => "no server can take the place of one that dies (--pd-clock wait)",
        };
        warn!(
            "PD's clock stands still, as when its leader's machine is behind what one of its machines has been: check their \
             clocks. Until it runs again {meanwhile}"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether it is a standstill after these: so many looks, each of which finds it moved by so many milliseconds.
    fn is_standstill_after(found: &[(u32, u64)]) -> bool {
        let mut looks = Looks::default();
        for &(times, moved) in found {
            (0..times).for_each(|_| looks.note(Duration::from_millis(moved)));
        }
        looks.is_standstill()
    }

    #[test]
    fn changes_of_pds_leader_are_no_standstill() {
        assert!(!is_standstill_after(&[(1, 5_000), (11, 0), (1, 5_000), (11, 0)]));
        assert!(!is_standstill_after(&[(100, 450)]));
    }

    #[test]
    fn a_clock_that_only_a_full_counter_or_another_server_moves_stands_still() {
        for moved in [0, 10, 250, 260] {
            assert!(is_standstill_after(&[(SLOW_LOOKS, moved)]), "{moved}");
        }
    }

    #[test]
    fn a_standstill_outlasts_two_steps_in_one_look_and_ends_when_the_clock_runs() {
        assert!(is_standstill_after(&[(SLOW_LOOKS, 0), (3, 500), (1, 250), (3, 500)]));
        assert!(!is_standstill_after(&[(SLOW_LOOKS, 0), (QUICK_LOOKS, 500), (1, 0)]));
    }
}
