use std::time::Duration;

use base::Failure;
use server::Departure;

use crate::app::{App, Past};
use crate::config::{Config, EngineKind};

/// The pause before a server comes back: doubled each time, up to the maximum, so that what fails at once again does not
/// fill the log.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// One that has served so long has not failed at once.
const LASTED_MIN: Duration = Duration::from_secs(60);
/// For how many leases a leader that was cut off from the others, or straggled, lets them lead.
const STAND_OFF_LEASES: u32 = 2;
/// And for how many more for each other one that it still heard from: that one sees first that nobody leads, is cut off as well,
/// and needs four to find out.
const LED_IN_VAIN_LEASES: u32 = 5;
/// No more of them count: even more look for the lead on the other side, and one of those has it before.
const LED_IN_VAIN_MAX: u32 = 8;

/// Decides whether, when and how a server comes back.
pub(super) struct Comeback {
    is_one_of_several: bool,
    leader_lease: Duration,
    pause: Duration,
    past: Past,
    is_first: bool,
}

impl Comeback {
    pub(super) fn new(config: &Config) -> Comeback {
        Comeback {
            is_one_of_several: config.engine == EngineKind::Tikv,
            leader_lease: config.leader_lease,
            pause: PAUSE_MIN,
            past: Past::default(),
            is_first: true,
        }
    }

    /// Whether the server has not failed yet.
    pub(super) fn is_first(&self) -> bool {
        self.is_first
    }

    /// Keeps what the next one takes over from this one.
    pub(super) fn remember(&mut self, app: &App) {
        // The next is later than this one, whose last words may still be on their way, and not later than another process.
        self.past.started_at = app.started_at() + Duration::from_millis(1);
        self.past.credentials = Some(app.credentials());
    }

    /// What the next one begins with.
    pub(super) fn past(&self) -> Past {
        self.past.clone()
    }

    /// Whether a server can come back from this. A panic is a mistake in the program: what it knows is not believed any more.
    pub(super) fn can_follow(&self, failure: &Failure) -> bool {
        self.is_one_of_several && !failure.is_panic()
    }

    /// The pause after which a server comes back that has served for `lasted` and failed; `None` when the process ends.
    pub(super) fn decide(
        &mut self,
        failure: &Failure,
        departure: Option<Departure>,
        lasted: Duration,
    ) -> Option<Duration> {
        self.is_first = false;
        self.past.stand_after = Duration::ZERO;
        self.past.departure.clone_from(&departure);
        if !self.can_follow(failure) {
            return None;
        }
        match departure {
            Some(Departure::Refused(_)) => return None,
            Some(Departure::CutOff { others }) => {
                let in_vain = LED_IN_VAIN_LEASES * others.min(LED_IN_VAIN_MAX);
                self.past.stand_after = self.leader_lease * (STAND_OFF_LEASES + in_vain);
            }
            Some(Departure::Straggled) => self.past.stand_after = self.leader_lease * STAND_OFF_LEASES,
            None => {}
        }
        if lasted >= LASTED_MIN {
            self.pause = PAUSE_MIN;
        }
        let pause = self.pause;
        self.pause = (self.pause * 2).min(PAUSE_MAX);
        Some(pause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_secs(2);

    fn one_of_several() -> Comeback {
        Comeback {
            is_one_of_several: true,
            leader_lease: LEASE,
            pause: PAUSE_MIN,
            past: Past::default(),
            is_first: true,
        }
    }

    fn failure(reason: &str) -> Failure {
        Failure { task: "sequencer", reason: reason.to_owned() }
    }

    #[test]
    fn one_that_was_deposed_comes_back_ever_later_until_it_lasts() {
        let mut comeback = one_of_several();
        let mut decide = |secs| comeback.decide(&failure("deposed"), None, Duration::from_secs(secs));
        assert_eq!(decide(1), Some(PAUSE_MIN));
        assert_eq!(decide(1), Some(PAUSE_MIN * 2));
        for _ in 0..20 {
            decide(1);
        }
        assert_eq!(decide(1), Some(PAUSE_MAX));
        assert_eq!(decide(60), Some(PAUSE_MIN));
        assert!(!comeback.is_first() && comeback.past().stand_after.is_zero());
    }

    #[test]
    fn one_that_was_cut_off_lets_others_lead_once() {
        let mut comeback = one_of_several();
        comeback.decide(&failure("cut off"), Some(Departure::CutOff { others: 0 }), Duration::ZERO);
        assert_eq!(comeback.past().stand_after, LEASE * 2);
        comeback.decide(&failure("deposed"), None, Duration::ZERO);
        assert!(comeback.past().stand_after.is_zero());
    }

    #[test]
    fn one_that_straggled_lets_others_lead_and_knows_why() {
        let mut comeback = one_of_several();
        comeback.decide(&failure("straggles"), Some(Departure::Straggled), Duration::ZERO).unwrap();
        assert_eq!(
            (comeback.past().stand_after, comeback.past().departure),
            (LEASE * 2, Some(Departure::Straggled))
        );
    }

    #[test]
    fn one_that_was_cut_off_with_others_is_not_back_before_each_of_them_has_led_in_vain() {
        let stands_after = |others| {
            let mut comeback = one_of_several();
            comeback.decide(&failure("cut off"), Some(Departure::CutOff { others }), Duration::ZERO);
            comeback.past().stand_after
        };
        for others in 1..=LED_IN_VAIN_MAX {
            assert!(stands_after(others) > LEASE * 4 * others, "{others}");
        }
        assert_eq!(stands_after(u32::MAX), stands_after(LED_IN_VAIN_MAX), "but not for ever");
    }

    #[test]
    fn one_that_is_alone_or_not_wanted_or_broken_does_not_come_back() {
        let refused = Some(Departure::Refused("two of one name".to_owned()));
        assert_eq!(one_of_several().decide(&failure("x"), refused, Duration::ZERO), None);
        let broken = failure("it panicked: an assertion");
        assert_eq!(one_of_several().decide(&broken, None, Duration::ZERO), None);
        let mut alone = Comeback { is_one_of_several: false, ..one_of_several() };
        assert_eq!(alone.decide(&failure("disk on fire"), None, Duration::ZERO), None);
    }
}
