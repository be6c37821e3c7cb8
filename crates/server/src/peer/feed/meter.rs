//! Whether more is published than the followers can be sent.

use std::time::Duration;

use crate::peer::throttle::Congestion;

/// Two looks are so far apart at least. In less time a slow link carries too few batches to tell its rate.
const INTERVAL: Duration = Duration::from_millis(400);
/// A follower is behind when something has waited so long to be sent to it. As a rule nothing waits at all: HTTP/2 takes 400 KB at once.
const BEHIND_TIME_MIN: Duration = Duration::from_millis(100);
/// And when so much waits: less may be there because this process has stood still.
const BEHIND_BYTES_MIN: usize = 128 << 10;

/// What has gone through one feed since the last look, and what is in it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Flow {
    pub(super) handed_bytes: usize,
    pub(super) taken_bytes: usize,
    pub(super) waiting_bytes: usize,
    /// For how long the oldest item has been there.
    pub(super) waited: Duration,
}

impl Flow {
    fn is_behind(&self) -> bool {
        self.waited >= BEHIND_TIME_MIN && self.waiting_bytes >= BEHIND_BYTES_MIN
    }
}

/// What was seen at the last look.
#[derive(Debug, Default)]
pub(super) struct Meter {
    looked_at: Duration,
    were_most_behind: bool,
}

impl Meter {
    pub(super) fn is_due(&self, now: Duration) -> bool {
        now >= self.looked_at + INTERVAL
    }

    /// Judges the time since the last look, when that is due.
    pub(super) fn look(&mut self, flows: &[Flow], now: Duration) -> Option<Congestion> {
        let behind = || flows.iter().filter(|flow| flow.is_behind());
        let are_most_behind = behind().count() > flows.len() / 2;
        let before = std::mem::replace(self, Meter { looked_at: now, were_most_behind: are_most_behind });
        // Those that take nothing may sleep. And one alone is most likely slow by itself, also where there is no other.
        let moving = behind().filter(|flow| flow.taken_bytes > 0).count();
        let taken: usize = flows.iter().map(|flow| flow.taken_bytes).sum();
        let handed: usize = flows.iter().map(|flow| flow.handed_bytes).sum();
        // The mean: connections share a full link very unevenly, but what one does not get the others do.
        let rate = (taken as f64 / flows.len() as f64 / (now - before.looked_at).as_secs_f64()) as u64;
        // Only between two such looks the link was full all the time.
        match are_most_behind && before.were_most_behind && moving > 1 {
            true => Some(Congestion::MostBehind { rate }),
            false => (moving > 0 && taken > handed).then_some(Congestion::CatchingUp { rate }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const QUICK: Flow =
        Flow { handed_bytes: 900, taken_bytes: 900, waiting_bytes: 0, waited: Duration::ZERO };
    const SLOW: Flow = Flow { taken_bytes: 300, waiting_bytes: 1 << 20, waited: SECOND, ..QUICK };
    const ASLEEP: Flow = Flow { taken_bytes: 0, ..SLOW };

    fn twice(flows: &[Flow]) -> [Option<Congestion>; 2] {
        let mut meter = Meter::default();
        [1, 2].map(|look| meter.look(flows, look * SECOND))
    }

    #[test]
    fn when_most_stay_behind_the_rate_is_the_mean_of_all() {
        assert_eq!(twice(&[SLOW, QUICK, SLOW]), [None, Some(Congestion::MostBehind { rate: 500 })]);
        assert_eq!(twice(&[SLOW, ASLEEP, SLOW]), [None, Some(Congestion::MostBehind { rate: 200 })]);
    }

    #[test]
    fn nobody_is_slowed_down_for_a_few_for_sleepers_or_for_a_moment() {
        let (burst, pause) = (Flow { waited: Duration::ZERO, ..SLOW }, Flow { waiting_bytes: 600, ..SLOW });
        let fleets: [&[Flow]; 7] = [
            &[],
            &[SLOW],
            &[SLOW, SLOW, QUICK, QUICK],
            &[SLOW, ASLEEP],
            &[ASLEEP; 2],
            &[burst; 2],
            &[pause; 2],
        ];
        for flows in fleets {
            assert_eq!(twice(flows), [None; 2], "{flows:?}");
        }
    }

    #[test]
    fn the_last_one_is_seen_to_catch_up() {
        let flows = [QUICK, Flow { taken_bytes: 1100, ..SLOW }];
        assert_eq!(twice(&flows), [Some(Congestion::CatchingUp { rate: 1000 }); 2]);
    }
}
