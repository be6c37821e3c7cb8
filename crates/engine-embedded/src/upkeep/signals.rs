use std::collections::VecDeque;
use std::time::Duration;

use engine::ReadError;
use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;

use crate::hint::{Drafted, Source};

/// Something for the upkeep thread to do.
pub(crate) enum Work {
    Stop,
    /// Write the hint of a complete segment.
    Hint(Source),
    /// Prepare the file of the next segment.
    Spare,
    /// Give back the space of retired segments that no snapshot needs any more.
    GiveBack,
    /// Rewrite segments if too much is dead.
    Check,
    /// Rewrite what is worth it, and say when it is done.
    Reclaim(oneshot::Sender<Result<(), ReadError>>),
    /// The time given is over.
    Nothing,
}

/// Complete segments without a draft that may wait for their hints: a start that comes before reads all of them.
const HINTS_WAITING_MAX: usize = 4;
/// They wait until nothing else has come for so long. A segment that is rewritten meanwhile needs none.
const HINT_PAUSE: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Wanted {
    stop: bool,
    /// At most one per segment file.
    hints: VecDeque<u32>,
    /// It holds memory, so it waits for no pause, and no other is kept meanwhile.
    drafted: Option<Drafted>,
    spare: bool,
    give_back: bool,
    check: bool,
    /// One per caller of `reclaim` that waits.
    reclaims: Vec<oneshot::Sender<Result<(), ReadError>>>,
    full: bool,
}

impl Wanted {
    /// What goes before rewriting segments.
    fn urgent(&mut self) -> Option<Work> {
        // The next segment first: commits may wait for it.
        if std::mem::take(&mut self.spare) {
            return Some(Work::Spare);
        }
        if std::mem::take(&mut self.give_back) {
            return Some(Work::GiveBack);
        }
        // On a full disk a hint would take the space that is looked for.
        if self.full || (self.drafted.is_none() && self.hints.len() <= HINTS_WAITING_MAX) {
            return None;
        }
        self.next_hint().map(Work::Hint)
    }

    fn next_hint(&mut self) -> Option<Source> {
        self.drafted.take().map(Source::Draft).or_else(|| self.hints.pop_front().map(Source::File))
    }
}

/// What the upkeep thread was asked to do. Asking twice before it begins is asking once.
#[derive(Default)]
pub(crate) struct Signals {
    wanted: Mutex<Wanted>,
    changed: Condvar,
}

impl Signals {
    fn set(&self, change: impl FnOnce(&mut Wanted)) {
        change(&mut self.wanted.lock());
        self.changed.notify_one();
    }

    pub(crate) fn stop(&self) {
        self.set(|wanted| {
            wanted.stop = true;
            wanted.reclaims.clear();
        });
    }

    pub(crate) fn hint(&self, source: Source) {
        self.set(|wanted| match source {
            Source::Draft(drafted) if wanted.drafted.is_none() => wanted.drafted = Some(drafted),
            source => wanted.hints.push_back(source.segment()),
        });
    }

    pub(crate) fn prepare_spare(&self) {
        self.set(|wanted| wanted.spare = true);
    }

    /// A snapshot has ended that may have needed retired segments.
    pub(crate) fn give_back(&self) {
        self.set(|wanted| wanted.give_back = true);
    }

    pub(crate) fn check(&self) {
        self.set(|wanted| wanted.check = true);
    }

    pub(crate) fn disk_full(&self) {
        self.set(|wanted| {
            wanted.full = true;
            wanted.check = true;
        });
    }

    pub(crate) fn set_full(&self, full: bool) {
        self.wanted.lock().full = full;
    }

    /// Whether space was missing lately.
    pub(crate) fn is_full(&self) -> bool {
        self.wanted.lock().full
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.wanted.lock().stop
    }

    /// Asks for a reclaim; the answer is dropped when the engine closes before.
    pub(crate) fn reclaim(&self) -> oneshot::Receiver<Result<(), ReadError>> {
        let (answer, answered) = oneshot::channel();
        self.set(|wanted| {
            if !wanted.stop {
                wanted.reclaims.push(answer);
            }
        });
        answered
    }

    /// Whether somebody waits for a reclaim that has not begun.
    pub(crate) fn has_reclaims(&self) -> bool {
        !self.wanted.lock().reclaims.is_empty()
    }

    /// The most urgent work; waits for some, with `retry` no longer than that. When `retry` is zero nothing but the
    /// end goes before it.
    pub(crate) fn take(&self, retry: Option<Duration>) -> Work {
        let mut wanted = self.wanted.lock();
        loop {
            if wanted.stop {
                return Work::Stop;
            }
            if retry.is_some_and(|retry| retry.is_zero()) {
                return Work::Nothing;
            }
            if let Some(work) = wanted.urgent() {
                return work;
            }
            if let Some(answer) = wanted.reclaims.pop() {
                return Work::Reclaim(answer);
            }
            if std::mem::take(&mut wanted.check) {
                return Work::Check;
            }
            match retry.or((!wanted.hints.is_empty()).then_some(HINT_PAUSE)) {
                Some(pause) => {
                    if self.changed.wait_for(&mut wanted, pause).timed_out() {
                        return match retry {
                            Some(_) => Work::Nothing,
                            None => wanted.next_hint().map_or(Work::Nothing, Work::Hint),
                        };
                    }
                }
                None => self.changed.wait(&mut wanted),
            }
        }
    }

    /// Urgent work that came while segments are rewritten.
    pub(crate) fn take_urgent(&self) -> Option<Work> {
        self.wanted.lock().urgent()
    }

    /// All segments that wait for their hints.
    pub(crate) fn take_hints(&self) -> Vec<Source> {
        let mut wanted = self.wanted.lock();
        std::iter::from_fn(|| wanted.next_hint()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::SegmentHeader;
    use crate::hint::{Gather, Summary};

    #[test]
    fn a_retry_that_is_due_goes_before_what_is_asked_for_again_and_again() {
        let signals = Signals::default();
        signals.prepare_spare();
        signals.check();
        assert!(matches!(signals.take(Some(Duration::ZERO)), Work::Nothing));
        assert!(matches!(signals.take(Some(Duration::from_secs(60))), Work::Spare));
        assert!(matches!(signals.take(None), Work::Check));
    }

    #[test]
    fn hints_wait_for_a_pause_but_not_too_many_of_them() {
        let signals = Signals::default();
        (0..=HINTS_WAITING_MAX as u32).for_each(|segment| signals.hint(Source::File(segment)));
        signals.check();
        assert!(matches!(signals.take(None), Work::Hint(Source::File(0))));
        assert!(signals.take_urgent().is_none());
        assert!(matches!(signals.take(None), Work::Check));
        assert!(matches!(signals.take(None), Work::Hint(Source::File(1))));
        assert_eq!(signals.take_hints().iter().map(Source::segment).collect::<Vec<_>>(), [2, 3, 4]);
    }

    #[test]
    fn hints_wait_while_space_is_looked_for() {
        let signals = Signals::default();
        (0..=HINTS_WAITING_MAX as u32).for_each(|segment| signals.hint(Source::File(segment)));
        signals.set_full(true);
        assert!(matches!(signals.take(Some(Duration::from_millis(1))), Work::Nothing));
        signals.set_full(false);
        assert!(matches!(signals.take(None), Work::Hint(Source::File(0))));
    }

    #[test]
    fn the_end_goes_before_a_retry() {
        let signals = Signals::default();
        signals.stop();
        assert!(matches!(signals.take(Some(Duration::ZERO)), Work::Stop));
    }

    #[test]
    fn a_draft_waits_for_space_alone_and_no_second_one_is_kept() {
        let signals = Signals::default();
        signals.set_full(true);
        for segment in [1, 2] {
            let header = SegmentHeader { segment, salt: 0, first_seq: 1 };
            let summary = Summary { header, end: 0, last_seq: 1 };
            signals.hint(Source::Draft(Drafted { summary, records: Gather::default() }));
        }
        assert!(signals.take_urgent().is_none());
        signals.set_full(false);
        assert!(
            matches!(signals.take_urgent(), Some(Work::Hint(first @ Source::Draft(_))) if first.segment() == 1)
        );
        assert!(matches!(signals.take_hints()[..], [Source::File(2)]));
    }
}
