//! How long a step of a transaction waits before it sends again what was not carried out, and when it gives up.

use std::time::Duration;

use tikv_client::backoff::DEFAULT_REGION_BACKOFF;
use tikv_client::{Backoff, Error};

use crate::error::{busy, is_disk_full};
use crate::limits::{BUSY_TIME_MAX, FULL_TIME_MAX, PAUSE_MAX};

/// The pauses of one step: ten that grow, of 1.5 s together, or [`FULL_TIME_MAX`] for a store that is full.
///
/// Those for a busy store are counted apart, up to [`BUSY_TIME_MAX`], and do not grow: flow control refuses each request by chance, so
/// the last of many parts takes many rounds. Those of a read do: it is refused by a store that has too many of them.
pub(super) struct Pauses {
    backoff: Backoff,
    is_read: bool,
    in_all: Duration,
    while_busy: Duration,
    while_full: Duration,
}

impl Pauses {
    pub(super) fn new(is_read: bool) -> Pauses {
        Pauses {
            is_read,
            backoff: DEFAULT_REGION_BACKOFF,
            in_all: Duration::ZERO,
            while_busy: Duration::ZERO,
            while_full: Duration::ZERO,
        }
    }

    /// The pause after a round with these errors; `None`: there is no further round.
    pub(super) fn after(&mut self, errors: &[Error]) -> Option<Duration> {
        let grown = if self.is_read { self.while_busy.min(PAUSE_MAX) } else { Duration::ZERO };
        let asked = errors.iter().filter_map(busy).max().map_or(Duration::ZERO, |asked| asked.max(grown));
        self.while_busy += asked;
        let pause = match errors.iter().all(|error| busy(error).is_some()) {
            true => asked,
            false => self.backoff.next_delay_duration()?.max(asked),
        };
        self.in_all += pause;
        if errors.iter().any(is_disk_full) {
            self.while_full += pause;
        }
        (self.while_busy <= BUSY_TIME_MAX && self.while_full <= FULL_TIME_MAX).then_some(pause)
    }

    /// All of them so far.
    pub(super) fn in_all(&self) -> Duration {
        self.in_all
    }

    /// Whether a store has said that it is busy.
    pub(super) fn met_busy_store(&self) -> bool {
        !self.while_busy.is_zero()
    }
}

#[cfg(test)]
mod tests {
    use tikv_client::ProtoRegionError;

    use super::*;

    fn busy_for(milliseconds: u64) -> Error {
        let mut region = ProtoRegionError::default();
        region.server_is_busy.get_or_insert_default().backoff_ms = milliseconds;
        region.into()
    }

    fn all_pauses(errors: &[Error]) -> Vec<u128> {
        let mut pauses = Pauses::new(false);
        std::iter::from_fn(|| pauses.after(errors)).map(|pause| pause.as_millis()).collect()
    }

    #[test]
    fn a_full_store_is_given_a_quarter_of_a_second() {
        let full = ProtoRegionError { disk_full: Some(Default::default()), ..Default::default() };
        assert_eq!(all_pauses(&[full.into()]).iter().sum::<u128>(), 254);
    }

    #[test]
    fn a_busy_store_is_asked_more_often_than_a_silent_one_and_never_earlier_than_it_wants() {
        let silent = || Error::StringError("no answer".to_owned());
        assert_eq!(all_pauses(&[silent()]), [2, 4, 8, 16, 32, 64, 128, 256, 500, 500]);
        assert_eq!(all_pauses(&[busy_for(0)]), [100; 30]);
        assert_eq!(all_pauses(&[busy_for(0), busy_for(900)]), [900; 3]);
        assert_eq!(all_pauses(&[busy_for(0), silent()]), [100, 100, 100, 100, 100, 100, 128, 256, 500, 500]);
    }

    #[test]
    fn a_read_leaves_a_busy_store_alone_for_ever_longer() {
        let mut pauses = Pauses::new(true);
        let first = [(); 6].map(|()| pauses.after(&[busy_for(0)]).unwrap().as_millis());
        assert_eq!(first, [100, 100, 200, 400, 500, 500]);
    }
}
