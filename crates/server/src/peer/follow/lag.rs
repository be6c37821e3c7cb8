//! Whether what a member passes on comes in time.

use std::time::Duration;

use model::Revision;

use crate::peer::Heard;

/// So long may be waited for what the leader has named already. It takes milliseconds with each member in between, and whoever
/// reads the newest here waits as long.
const LATE_AFTER: Duration = Duration::from_secs(2);
/// When one stream after another is late, it may be the leader that is. Then each is followed at least twice as long as the one
/// before, up to this: who goes elsewhere leaves its own followers, and has to catch up.
const PATIENCE_MAX: Duration = Duration::from_secs(32);

/// How late a stream is, by what the leader has said to this process otherwise.
#[derive(Debug, Default)]
pub(super) struct Lag {
    /// At least so long it is followed.
    patience: Duration,
    /// How long it was waited for in all.
    followed: Duration,
    /// What was missing when it was looked last and nothing was late.
    named: Revision,
    /// How long it was waited for. Only time counts in which the stream brought nothing: what this process has not taken yet is not
    /// the sender's fault.
    waited: Duration,
}

impl Lag {
    /// Another stream begins.
    pub(super) fn begin(&mut self) {
        let patience = if self.is_late() { (self.patience * 2).min(PATIENCE_MAX) } else { LATE_AFTER };
        *self = Lag { patience, ..Lag::default() };
    }

    /// Takes note of what is here by now, and of what the leader has named.
    pub(super) fn look(&mut self, position: Revision, heard: &Heard) {
        if position >= self.named {
            self.named = Revision::new(position.get().saturating_add(heard.behind(position)));
            self.waited = Duration::ZERO;
        }
    }

    /// Takes note of how long the stream was waited for since the last look.
    pub(super) fn wait(&mut self, time: Duration) {
        self.waited += time;
        self.followed += time;
    }

    /// Whether somebody else had better be followed.
    pub(super) fn is_late(&self) -> bool {
        self.waited >= LATE_AFTER && self.followed >= self.patience
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: Duration = Duration::from_millis(100);

    /// Whether a stream is late within a minute, in which the leader names a revision with each step. The stream brings each of them so
    /// many steps later, and is waited for as long in each step.
    fn is_late(behind: i64, waits: Duration) -> bool {
        let (heard, mut lag) = (Heard::default(), Lag::default());
        (1..600).any(|step| {
            heard.of(Revision::new(step));
            lag.look(Revision::new((step - behind).max(0)), &heard);
            lag.wait(waits);
            lag.is_late()
        })
    }

    #[test]
    fn a_stream_is_late_that_goes_on_and_never_brings_in_time_what_the_leader_has_named() {
        assert!(!is_late(0, STEP) && !is_late(10, STEP));
        assert!(is_late(30, STEP));
    }

    #[test]
    fn a_stream_is_not_late_while_this_process_has_not_taken_what_it_brings() {
        assert!(!is_late(30, STEP / 20));
    }

    #[test]
    fn of_streams_that_are_late_one_after_another_each_is_followed_for_longer() {
        let (heard, mut lag) = (Heard::default(), Lag::default());
        heard.of(Revision::new(7));
        // For how many seconds one is followed that brings nothing.
        let mut follow = || {
            lag.begin();
            lag.look(Revision::FIRST, &heard);
            (1..).find(|_| {
                lag.wait(Duration::from_secs(1));
                lag.is_late()
            })
        };
        assert_eq!([(); 6].map(|()| follow()), [2, 4, 8, 16, 32, 32].map(Some));
        lag.begin();
        lag.begin();
        assert_eq!(lag.patience, LATE_AFTER, "one was not late");
    }
}
