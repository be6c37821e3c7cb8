//! The upkeep thread: writes hints, prepares the next segment's file, rewrites mostly dead segments, and looks
//! for space after the disk was full. It changes the log only by asking the writer, in small steps.

mod relocate;
mod signals;

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use engine::{CommitError, ReadError};
use tracing::{info, warn};

use crate::config::SEGMENT_BYTES_MIN;
use crate::format::segment_name;
use crate::hint::{self, Drafted, Source};
use crate::log::{SPARE_DIVISOR_MAX, allocate_spare};
use crate::queue::Request;
use crate::shared::Shared;
use crate::state::Segment;
use crate::walk::WalkError;
pub(crate) use signals::{Signals, Work};

/// How often a full disk is looked at for space.
pub(crate) const FULL_RETRY: Duration = Duration::from_millis(500);

/// The upkeep thread's own state.
pub(crate) struct Upkeep {
    shared: Arc<Shared>,
    /// Damage that was found and not yet told to anybody who asked for space: it may be found in the background.
    untold: RefCell<Option<String>>,
    /// When the next segment's file could not be prepared, if that was the last try.
    no_spare_at: Cell<Option<Duration>>,
}

impl Upkeep {
    pub(crate) fn new(shared: Arc<Shared>) -> Upkeep {
        Upkeep { shared, untold: RefCell::default(), no_spare_at: Cell::default() }
    }

    /// Works until the engine is closed.
    pub(crate) fn run(self) {
        let clock = self.shared.config.clock.clone();
        // Space is looked for this long after the last time, and not after a silence: whoever is refused and tries
        // again makes the writer ask for something each time, and then there is none.
        let mut look_at = clock.now();
        loop {
            match self.shared.signals.take(self.is_full().then(|| look_at.saturating_sub(clock.now()))) {
                Work::Stop => return,
                Work::Hint(source) => self.hint(source),
                Work::Spare => self.spare(),
                Work::GiveBack => self.give_back(),
                Work::Check => self.reclaim_worst(),
                Work::Reclaim(answer) => {
                    let done = self.reclaim_all();
                    self.look_for_space();
                    let _ = answer.send(done);
                }
                Work::Nothing => {
                    self.reclaim_worst();
                    self.look_for_space();
                    look_at = clock.now() + FULL_RETRY;
                }
            }
        }
    }

    /// Whether space is missing, or was lately.
    fn is_full(&self) -> bool {
        !self.shared.takes_new_data() || self.shared.signals.is_full()
    }

    /// Writes the hint of a segment that was completed.
    fn hint(&self, source: Source) {
        let segment = source.segment();
        // One that was rewritten meanwhile has no hint any more: nobody would remove this one. Of damage was told.
        let is_whole = |segment: &Segment| segment.retired.is_none() && segment.may_be_rewritten();
        let file = |segment: &Segment| is_whole(segment).then(|| segment.file.clone());
        let Some(file) = self.shared.state.read().segments.get(&segment).and_then(file) else { return };
        let work = || {
            let Drafted { summary, records } = match source {
                Source::Draft(drafted) => drafted,
                Source::File(_) => hint::read_segment(file.as_ref())?,
            };
            hint::write(self.shared.fs.as_ref(), &summary, &records.finish()).map_err(WalkError::Io)
        };
        if let Err(error) = work() {
            self.report(
                segment,
                &error,
                "could not write the hint of a segment; the next start reads all of it",
            );
        }
    }

    /// Logs an error in a segment, and what follows from it.
    fn report(&self, segment: u32, error: &WalkError, consequence: &str) {
        let file = self.shared.fs.path(&segment_name(segment));
        match error {
            WalkError::Io(error) => warn!(file = %file.display(), %error, "{consequence}"),
            WalkError::Bad { offset, reason } => {
                tracing::error!(file = %file.display(), offset, reason, "a data file is damaged: {consequence}");
                self.tell(format!("{} at offset {offset}: {reason}", file.display()));
                self.mark(segment, |segment| segment.damaged = true);
            }
        }
    }

    /// Has whoever asks for space told why a segment is left as it is.
    fn tell(&self, why: String) {
        self.untold.borrow_mut().get_or_insert(why);
    }

    fn mark(&self, segment: u32, mark: impl FnOnce(&mut Segment)) {
        if let Some(segment) = self.shared.state.write().segments.get_mut(&segment) {
            mark(segment);
        }
    }

    /// Prepares the file of the next segment, so that no commit waits for it.
    fn spare(&self) {
        let mut spare = self.shared.spare.lock();
        // On a disk that was full the first space is the reserve's: beside a spare there may never be enough for it.
        if spare.is_some() || !self.shared.takes_new_data() {
            return;
        }
        let config = &self.shared.config;
        let (now, failed_at) = (config.clock.now(), self.no_spare_at.get());
        // The writer asks after each group of batches, also of refused ones.
        if failed_at.is_some_and(|failed_at| now < failed_at + FULL_RETRY) {
            return;
        }
        match allocate_spare(self.shared.fs.as_ref(), config.segment_bytes, config.segment_bytes) {
            Ok(ready) => *spare = Some(ready),
            Err(_) if failed_at.is_some() => {}
            // Whoever needs it meets the same error, and can say it to someone.
            Err(error) => info!(%error, "could not prepare the next segment file"),
        }
        self.no_spare_at.set(spare.is_none().then_some(now));
    }

    /// After the disk was full: sets the reserve aside again before anything else takes the space.
    fn look_for_space(&self) {
        if self.shared.takes_new_data() {
            self.shared.signals.set_full(false);
            return;
        }
        let is_regained = self.shared.regain_reserve(&mut self.shared.spare.lock());
        if !is_regained && self.prepare_small() && self.ask(|answer| Request::Roll { answer }).is_ok() {
            self.shared.regain_reserve(&mut self.shared.spare.lock());
        }
    }

    /// The last reserve is the segment that is written to, and may be hardly used. A small one takes its place where the space that
    /// this gives back is what a new reserve lacks.
    fn prepare_small(&self) -> bool {
        let config = &self.shared.config;
        let small = (config.segment_bytes / SPARE_DIVISOR_MAX).max(SEGMENT_BYTES_MIN);
        let room = self.shared.state.read().room;
        // A file takes whole blocks.
        let lacking = (config.reserve_bytes + small + SEGMENT_BYTES_MIN).saturating_sub(room).max(small);
        let fs = self.shared.fs.as_ref();
        let mut spare = self.shared.spare.lock();
        if spare.is_some()
            || !allocate_spare(fs, lacking, lacking).is_ok_and(|all| fs.remove(&all.name).is_ok())
        {
            return false;
        }
        *spare = allocate_spare(fs, small, small).ok();
        spare.is_some()
    }

    /// Asks the writer for something and waits for its answer.
    fn ask(&self, request: impl FnOnce(crate::queue::Answer<()>) -> Request) -> Result<(), CommitError> {
        let (answer, answered) = tokio::sync::oneshot::channel();
        self.shared.queue.push(request(answer)).map_err(|(_, reason)| CommitError::Closed(reason))?;
        match answered.blocking_recv() {
            Ok(answer) => answer,
            Err(_) => Err(CommitError::Closed("the writer ended".to_owned())),
        }
    }
}

/// What a reader is told when the log did not take what was asked of it.
fn read_error(error: &CommitError) -> ReadError {
    match error {
        CommitError::Closed(reason) | CommitError::Undetermined(reason) => ReadError::Closed(reason.clone()),
        other => ReadError::Unavailable(other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use base::ManualClock;
    use engine::{Batch, Engine};

    use super::*;
    use crate::format::{FRAME_HEADER_LEN, SEGMENT_HEADER_LEN};
    use crate::fs::Fs;
    use crate::fs::sim::SimFs;
    use crate::recover::recover;
    use crate::reserve::RESERVE_NAME;
    use crate::state::State;
    use crate::tests::{open, put, writer_alone};
    use crate::{Config, EmbeddedEngine};

    /// The upkeep of a directory whose first segment is complete, and nobody else.
    async fn upkeep_alone(fs: &SimFs) -> Upkeep {
        let config = Config { segment_bytes: SEGMENT_BYTES_MIN, reserve_bytes: 0, ..Config::new("data") };
        let engine = EmbeddedEngine::open_on(config.clone(), Arc::new(fs.clone())).unwrap();
        for key in ["first", "second"] {
            let mut batch = Batch::new();
            batch.put(key, vec![1; 3000]);
            engine.commit(batch).await.unwrap();
        }
        engine.close().await;
        let recovered = recover(fs, &config).unwrap();
        let state = State::new(recovered.index, recovered.segments, recovered.next_seq - 1);
        Upkeep::new(Arc::new(Shared::new(config, Arc::new(fs.clone()), state, 0)))
    }

    #[tokio::test]
    async fn a_segment_that_was_retired_gets_no_hint() {
        let fs = SimFs::default();
        let upkeep = upkeep_alone(&fs).await;
        let name = crate::format::hint_name(1);
        for is_retired in [false, true] {
            if is_retired {
                // A snapshot may still have its file open.
                let mut state = upkeep.shared.state.write();
                let next_seq = state.applied + 1;
                state.retire(1, next_seq);
            }
            let _ = fs.remove(&name);
            upkeep.hint(Source::File(1));
            assert_eq!(fs.names().contains(&name), !is_retired);
        }
    }

    #[tokio::test]
    async fn who_asks_for_a_reclaim_goes_before_the_rewriting_that_nobody_waits_for() {
        let upkeep = upkeep_alone(&SimFs::default()).await;
        let signals = &upkeep.shared.signals;
        let _answered = signals.reclaim();
        upkeep.reclaim_worst();
        let next = || signals.take(Some(Duration::from_millis(1)));
        assert!(matches!((next(), next()), (Work::Reclaim(_), Work::Check)));
    }

    #[tokio::test]
    async fn a_reclaim_writes_the_hints_that_wait_but_not_on_a_full_disk_nor_at_the_end() {
        let fs = SimFs::default();
        let upkeep = upkeep_alone(&fs).await;
        let signals = &upkeep.shared.signals;
        let name = crate::format::hint_name(1);
        let is_written = || {
            upkeep.reclaim_all().unwrap();
            fs.remove(&name).is_ok()
        };
        let _ = fs.remove(&name);
        signals.hint(Source::File(1));
        signals.set_full(true);
        assert!(!is_written(), "it would take the space that is looked for");
        signals.set_full(false);
        assert!(is_written(), "it has waited");
        signals.hint(Source::File(1));
        signals.stop();
        assert!(!is_written(), "the next start makes it");
    }

    #[tokio::test]
    async fn a_segment_that_was_cut_between_two_frames_gets_no_hint_that_would_hide_it() {
        let fs = SimFs::default();
        let upkeep = upkeep_alone(&fs).await;
        let _ = fs.remove(&crate::format::hint_name(1));
        fs.open(&segment_name(1)).unwrap().set_len((SEGMENT_HEADER_LEN + FRAME_HEADER_LEN) as u64).unwrap();
        upkeep.hint(Source::File(1));
        assert!(recover(&fs, &upkeep.shared.config).is_err());
        assert!(matches!(upkeep.reclaim_all(), Err(ReadError::Corrupt(_))));
    }

    #[tokio::test]
    async fn the_hint_of_a_draft_needs_no_segment_and_hides_no_cut_in_it() {
        let fs = SimFs::default();
        let upkeep = upkeep_alone(&fs).await;
        let (segment, name) = (fs.open(&segment_name(1)).unwrap(), crate::format::hint_name(1));
        let drafted = hint::read_segment(segment.as_ref()).unwrap();
        let _ = fs.remove(&name);
        segment.set_len((SEGMENT_HEADER_LEN + FRAME_HEADER_LEN) as u64).unwrap();
        upkeep.hint(Source::Draft(drafted));
        assert!(fs.names().contains(&name));
        assert!(recover(&fs, &upkeep.shared.config).is_err());
    }

    /// A directory with five records of 2,000 bytes, of which one was replaced.
    async fn with_a_fifth_dead() -> SimFs {
        let fs = SimFs::default();
        let engine = open(&fs).unwrap();
        for key in ["a", "a", "b", "c", "d"] {
            engine.commit(put(key, vec![1; 2000])).await.unwrap();
        }
        engine.close().await;
        fs
    }

    #[tokio::test]
    async fn new_data_does_not_wait_for_the_end_of_a_reclaim_that_has_found_space() {
        let fs = with_a_fifth_dead().await;
        let (shared, writer) = writer_alone(&fs);
        fs.remove(RESERVE_NAME).unwrap();
        shared.reserve.store(0, Ordering::Release);
        std::thread::scope(|scope| {
            scope.spawn(|| writer.run());
            let reclaimed = scope.spawn(|| Upkeep::new(shared.clone()).reclaim_all()).join();
            assert!(shared.queue.push(Request::Close).is_ok());
            reclaimed.unwrap().unwrap();
        });
        assert!(shared.takes_new_data());
    }

    #[tokio::test]
    async fn a_rewriting_says_what_it_has_yet_to_copy_until_it_is_done() {
        let fs = with_a_fifth_dead().await;
        let (shared, writer) = writer_alone(&fs);
        let (answer, _) = tokio::sync::oneshot::channel();
        for request in [Request::Roll { answer }, Request::Close] {
            assert!(shared.queue.push(request).is_ok());
        }
        writer.run();
        let (shared, writer) = writer_alone(&fs);
        let left = || shared.left_to_copy.load(Ordering::Acquire);
        std::thread::scope(|scope| {
            let reclaiming = scope.spawn(|| Upkeep::new(shared.clone()).reclaim_all());
            while left() == 0 && !reclaiming.is_finished() {
                std::thread::yield_now();
            }
            let before = left();
            scope.spawn(|| writer.run());
            let reclaimed = reclaiming.join();
            assert!(shared.queue.push(Request::Close).is_ok());
            reclaimed.unwrap().unwrap();
            assert!((8000..9000).contains(&before) && left() == 0, "{before}");
        });
    }

    #[test]
    fn a_full_disk_is_not_asked_for_the_next_segment_with_every_write() {
        let (fs, clock) = (SimFs::default(), Arc::<ManualClock>::default());
        let config = Config { clock: clock.clone(), segment_bytes: SEGMENT_BYTES_MIN, ..Config::new("data") };
        let state = State::new(crate::index::Index::new(config.siblings.clone()), [].into(), 0);
        let upkeep = Upkeep::new(Arc::new(Shared::new(config, Arc::new(fs.clone()), state, 1)));
        let is_prepared = |capacity| {
            fs.set_capacity(capacity);
            upkeep.spare();
            upkeep.shared.spare.lock().is_some()
        };
        assert!(!is_prepared(Some(0)) && !is_prepared(None));
        clock.advance(FULL_RETRY);
        assert!(is_prepared(None));
    }
}
