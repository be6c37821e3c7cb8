use std::time::Duration;

/// How long a rest lasts: doubled each time, up to the maximum.
const REST_TIME_MIN: Duration = Duration::from_secs(10);
const REST_TIME_MAX: Duration = Duration::from_secs(1280);

/// For how long something is left alone after it went wrong: longer each time, until it has gone well for long.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rest {
    times: u32,
    length: Duration,
    until: Duration,
}

impl Rest {
    /// Notes how often it has gone wrong by now. What comes while it is left alone belongs to the same trouble.
    pub fn note(&mut self, times: u32, now: Duration) {
        if times > self.times && !self.lasts(now) {
            self.renew(now);
        }
        self.times = times;
    }

    /// It is going wrong: the rest counts from `now`.
    pub(crate) fn renew(&mut self, now: Duration) {
        if !self.lasts(now) {
            let before = if self.is_forgotten(now) { Duration::ZERO } else { self.length };
            self.length = (before * 2).clamp(REST_TIME_MIN, REST_TIME_MAX);
        }
        self.until = now + self.length;
    }

    /// Whether it is left alone at this time.
    pub fn lasts(&self, now: Duration) -> bool {
        now < self.until
    }

    /// Whether the next one would be as short as a first one.
    pub(crate) fn is_forgotten(&self, now: Duration) -> bool {
        now > self.until + REST_TIME_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_goes_wrong_again_is_left_alone_for_longer_until_it_has_gone_well_for_long() {
        let (mut rest, mut now) = (Rest::default(), Duration::from_secs(10_000));
        rest.note(1, now);
        assert_eq!(rest.until - now, REST_TIME_MIN);
        rest.note(5, now + REST_TIME_MIN / 2);
        assert_eq!(rest.until - now, REST_TIME_MIN, "the same trouble");
        now = rest.until;
        rest.note(5, now);
        assert_eq!(rest.until, now, "nothing new");
        rest.note(6, now);
        assert_eq!(rest.until - now, 2 * REST_TIME_MIN);
        now = rest.until + 2 * REST_TIME_MAX;
        rest.note(7, now);
        assert_eq!(rest.until - now, REST_TIME_MIN);
    }
}
