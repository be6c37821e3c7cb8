//! The writer's end of the segment log: what is staged for the active segment, how it becomes durable, and how a
//! new segment begins. Owned by the writer thread alone.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use base::{Clock, PlantedBug, Random, is_planted};
use engine::CommitError;
use tracing::warn;

use crate::format::{
    FRAME_HEADER_LEN, FrameKind, FramePlace, FrameWriter, SEGMENT_HEADER_LEN, SegmentHeader, segment_name,
};
use crate::fs::{File, Fs, is_no_space};
use crate::hint::{Draft, Source, Summary};
use crate::queue::GROUP_BYTES_MAX;
use crate::reserve::RESERVE_NAME;
use crate::zeros::{self, Zeros};

/// How the name of the next segment begins until it gets its own.
pub(crate) const SPARE_PREFIX: &str = "spare-";
/// How the names of files end that no longer matter when the directory is opened.
pub(crate) const TEMPORARY_SUFFIX: &str = ".tmp";
/// On a disk that is nearly full a segment may be smaller than configured, down to this part of it.
pub(crate) const SPARE_DIVISOR_MAX: u64 = 16;

/// The segment that is written to.
pub(crate) struct Active {
    pub(crate) header: SegmentHeader,
    pub(crate) file: Arc<dyn File>,
    /// Where the next frame goes.
    pub(crate) end: u64,
    /// Everything before it was fsynced.
    pub(crate) durable: u64,
    /// Frames may be written up to here.
    pub(crate) capacity: u64,
    /// The space up to `capacity` was taken from the file system.
    pub(crate) allocated: bool,
    /// The footer is written.
    pub(crate) sealed: bool,
    /// A frame behind the last batch says that it is durable.
    pub(crate) marked: bool,
}

/// A file with space for the next segment.
pub(crate) struct Spare {
    pub(crate) name: String,
    pub(crate) file: Arc<dyn File>,
    pub(crate) len: u64,
}

/// Why the log did not take what was staged.
pub(crate) enum Failure {
    /// It is certain that nothing of it is in the log.
    Refused(CommitError),
    /// It is unknown; the log must not be written to again.
    Broken(String),
}

/// The active segment and what is staged for it.
pub(crate) struct Log {
    fs: Arc<dyn Fs>,
    clock: Arc<dyn Clock>,
    random: Arc<dyn Random>,
    segment_bytes: u64,
    pub(crate) active: Active,
    /// Frames behind `active.end` that are not written yet.
    buffer: Vec<u8>,
    /// The number of the next frame, and of the first that is not durable.
    next_seq: u64,
    settled_seq: u64,
    zeros: Zeros,
    /// Of the hint of the active segment, with what is staged.
    draft: Draft,
    /// The bug is planted: nothing is fsynced.
    fsyncs_nothing: bool,
}

/// What a log needs to know of its surroundings.
pub(crate) struct LogParts {
    pub(crate) fs: Arc<dyn Fs>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) random: Arc<dyn Random>,
    pub(crate) segment_bytes: u64,
}

impl Log {
    pub(crate) fn new(parts: LogParts, active: Active, next_seq: u64) -> Log {
        let LogParts { fs, clock, random, segment_bytes } = parts;
        Log {
            fs,
            clock,
            random,
            segment_bytes,
            active,
            buffer: Vec::new(),
            next_seq,
            settled_seq: next_seq,
            zeros: Zeros::new(),
            draft: Draft::NONE,
            fsyncs_nothing: is_planted(PlantedBug::AckBeforeFsync),
        }
    }

    /// Whether a frame of `len` bytes goes into the active segment, with room left for the footer, and there is space for it.
    pub(crate) fn fits(&mut self, len: usize) -> bool {
        let end = self.active.end + (self.buffer.len() + len + FRAME_HEADER_LEN) as u64;
        end <= self.active.capacity && self.take_space()
    }

    /// Has the active segment take its space unless it has, as after a start or a write that failed. Whether it can be written to.
    pub(crate) fn take_space(&mut self) -> bool {
        if self.active.sealed {
            return false;
        }
        if !self.active.allocated {
            self.active.allocated = self.active.file.allocate(self.active.capacity).is_ok();
            if !self.active.allocated {
                // Some file systems keep what they could set aside: that may be the last space of the disk.
                let _ = self.active.file.set_len(self.active.end);
            }
        }
        self.active.allocated
    }

    /// Bytes that still go into the active segment, besides what is staged; none until it has [its space](Log::take_space).
    pub(crate) fn room(&self) -> u64 {
        let used = self.active.end + (self.buffer.len() + FRAME_HEADER_LEN) as u64;
        if self.active.sealed || !self.active.allocated {
            0
        } else {
            self.active.capacity.saturating_sub(used)
        }
    }

    /// The number that the next frame gets.
    pub(crate) fn next_seq(&self) -> u64 {
        self.next_seq
    }

    /// Bytes that are staged.
    pub(crate) fn staged(&self) -> usize {
        self.buffer.len()
    }

    /// Stages a frame. `fill` writes its records; it is told the segment and the position of the buffer's start
    /// in it.
    pub(crate) fn stage<T>(
        &mut self,
        kind: FrameKind,
        fill: impl FnOnce(&mut FrameWriter<'_>, u32, u64) -> T,
    ) -> T {
        let (segment, start) = (self.active.header.segment, self.buffer.len());
        let mut frame = FrameWriter::begin(&mut self.buffer);
        let filled = fill(&mut frame, segment, self.active.end);
        frame.end(
            kind,
            FramePlace {
                segment,
                salt: self.active.header.salt,
                seq: self.next_seq,
                durable_end: self.active.durable,
            },
        );
        self.draft.add(&self.active.header, self.active.end + start as u64, &self.buffer[start..]);
        self.next_seq += 1;
        filled
    }

    /// Makes everything staged durable. Answers how long the fsync took.
    pub(crate) fn flush(&mut self) -> Result<Duration, Failure> {
        self.write(Range::default())?;
        self.sync()
    }

    /// As [`Log::flush`], where more is to come in this segment. Not with its footer: a power cut may make anything of zeros that
    /// were on their way, and whatever stands behind a footer is damage.
    pub(crate) fn flush_and_go_on(&mut self) -> Result<Duration, Failure> {
        let ahead = self.zeros.before_fsync(self.active.end + self.buffer.len() as u64, self.active.capacity);
        self.write(ahead)?;
        self.sync()
    }

    fn sync(&mut self) -> Result<Duration, Failure> {
        let begun = self.clock.now();
        if !self.fsyncs_nothing
            && let Err(error) = self.active.file.sync_data()
        {
            // After a failed fsync the kernel may have dropped the pages and report success the next time.
            return Err(Failure::Broken(self.describe("fsync", &error)));
        }
        self.active.durable = self.active.end;
        self.settled_seq = self.next_seq;
        self.active.marked = false;
        Ok(self.clock.now().saturating_sub(begun))
    }

    /// Writes everything staged, and zeros `ahead` of it, without making it durable.
    fn write(&mut self, ahead: Range<u64>) -> Result<(), Failure> {
        let file = self.active.file.as_ref();
        let written =
            file.write_all_at(&self.buffer, self.active.end).and_then(|()| zeros::write(file, ahead));
        if let Err(error) = written {
            let refusal = self.refusal("write to", &error);
            self.roll_back(&error)?;
            return Err(Failure::Refused(refusal));
        }
        self.active.end += self.buffer.len() as u64;
        self.clear_buffer();
        Ok(())
    }

    /// Forgets what is staged. The memory of a batch far larger than a group is given back.
    fn clear_buffer(&mut self) {
        self.buffer.clear();
        self.buffer.shrink_to(2 * GROUP_BYTES_MAX);
    }

    /// Takes back what a failed write may have left behind the end.
    fn roll_back(&mut self, cause: &io::Error) -> Result<(), Failure> {
        self.clear_buffer();
        self.next_seq = self.settled_seq;
        // It has the records that are taken back.
        self.draft = Draft::NONE;
        let cut = self.active.file.set_len(self.active.end).and_then(|()| self.active.file.sync_all());
        self.active.allocated = false;
        cut.map_err(|error| {
            let cause = self.describe("write to", cause);
            Failure::Broken(format!("{cause}, and then {}", self.describe("truncate", &error)))
        })
    }

    /// Writes a frame that says how far the segment is durable, so that damage to the last batch cannot pass
    /// for a write that was cut off. It is not made durable itself: that comes with what follows.
    pub(crate) fn mark(&mut self) -> Result<(), Failure> {
        if self.active.marked || self.active.sealed || !self.fits(FRAME_HEADER_LEN) {
            self.active.marked = true;
            return Ok(());
        }
        self.stage(FrameKind::Mark, |_, _, _| ());
        self.write(Range::default())?;
        self.settled_seq = self.next_seq;
        self.active.marked = true;
        Ok(())
    }

    /// Stages the footer: the next flush completes the segment.
    pub(crate) fn stage_footer(&mut self) {
        self.stage(FrameKind::Footer, |_, _, _| ());
    }

    /// After the flush of a footer: gives back the space behind it.
    pub(crate) fn seal(&mut self) {
        self.active.sealed = true;
        if let Err(error) = self.active.file.set_len(self.active.end) {
            warn!(segment = self.active.header.segment, %error, "could not give back unused space of a segment");
        }
    }

    /// The file of a new segment that has room for a frame of `len` bytes besides its own.
    pub(crate) fn allocate_spare(&self, len: usize, segments: usize) -> Result<Spare, CommitError> {
        allocate_spare(self.fs.as_ref(), self.segment_bytes, spare_len(len, segments))
            .map_err(|error| self.refusal("allocate a segment file for", &error))
    }

    /// The reserve as the file of a new segment, if it is there and has room for a frame of `len` bytes. It has another name
    /// then: whoever looks for the reserve finds that there is none.
    pub(crate) fn take_reserve(&self, len: usize, segments: usize) -> Option<Spare> {
        let file = self.fs.open(RESERVE_NAME).ok()?;
        let spare = Spare { name: spare_name(), len: file.len().ok()?, file };
        let is_taken =
            self.is_enough(&spare, len, segments) && self.fs.rename(RESERVE_NAME, &spare.name).is_ok();
        is_taken.then_some(spare)
    }

    /// Whether a spare has room for a frame of `len` bytes.
    pub(crate) fn is_enough(&self, spare: &Spare, len: usize, segments: usize) -> bool {
        spare.len >= spare_len(len, segments)
    }

    /// Makes `spare` the active segment; the one before must be sealed. `segments` are those that exist. Returns what the hint
    /// of the one before is to be made of.
    pub(crate) fn begin_segment(&mut self, spare: Spare, segments: &[u32]) -> Result<Source, Failure> {
        let Some(segment) = self.active.header.segment.checked_add(1) else {
            let text = "there is no number left for another segment file".to_owned();
            return Err(Failure::Refused(CommitError::Unavailable(text)));
        };
        let active = begin_segment(
            self.fs.as_ref(),
            spare,
            SegmentHeader { segment, salt: self.random.next_u64() as u32, first_seq: self.next_seq },
            segments,
        )?;
        let Active { header, end, .. } = std::mem::replace(&mut self.active, active);
        let sealed = Summary { header, end, last_seq: self.next_seq - 1 };
        self.zeros = Zeros::new();
        self.next_seq += 1;
        self.settled_seq = self.next_seq;
        Ok(self.draft.roll(sealed, self.segment_bytes))
    }

    fn describe(&self, operation: &str, error: &io::Error) -> String {
        let path = self.fs.path(&segment_name(self.active.header.segment));
        format!("could not {operation} {}: {error}", path.display())
    }

    fn refusal(&self, operation: &str, error: &io::Error) -> CommitError {
        refusal(error, self.describe(operation, error))
    }
}

fn refusal(error: &io::Error, text: String) -> CommitError {
    if is_no_space(error) {
        CommitError::NoSpace(format!("{text}; delete or compact data, or give the data directory more space"))
    } else {
        CommitError::Unavailable(text)
    }
}

/// The length of a segment that holds its own frames and one of `len` bytes.
fn spare_len(len: usize, segments: usize) -> u64 {
    (SEGMENT_HEADER_LEN + FRAME_HEADER_LEN + 4 * segments + len + FRAME_HEADER_LEN) as u64
}

/// Numbers the spare files of this process: one may be prepared while another is about to get its final name.
static SPARES: AtomicU64 = AtomicU64::new(0);

fn spare_name() -> String {
    format!("{SPARE_PREFIX}{}{TEMPORARY_SUFFIX}", SPARES.fetch_add(1, Ordering::Relaxed))
}

/// Takes space for a segment: as configured, or less on a disk that is nearly full, but at least `len_min`.
pub(crate) fn allocate_spare(fs: &dyn Fs, segment_bytes: u64, len_min: u64) -> io::Result<Spare> {
    let name = spare_name();
    let file = fs.create(&name)?;
    let len_least = len_min.max(segment_bytes / SPARE_DIVISOR_MAX);
    let mut len = segment_bytes.max(len_min);
    loop {
        match file.allocate(len) {
            Ok(()) => return Ok(Spare { name, file, len }),
            Err(error) if is_no_space(&error) && len > len_least => {
                file.set_len(0)?;
                len = (len / 2).max(len_least);
            }
            Err(error) => {
                drop(file);
                // What was allocated of it must not be missing elsewhere.
                let _ = fs.remove(&name);
                return Err(error);
            }
        }
    }
}

/// Writes the header and the manifest of a new segment and gives it its name, durably.
pub(crate) fn begin_segment(
    fs: &dyn Fs,
    spare: Spare,
    header: SegmentHeader,
    segments: &[u32],
) -> Result<Active, Failure> {
    let SegmentHeader { segment, salt, first_seq } = header;
    let mut bytes = header.encode().to_vec();
    let mut frame = FrameWriter::begin(&mut bytes);
    frame.segments(segments.iter().copied());
    frame.end(FrameKind::Manifest, FramePlace { segment, salt, seq: first_seq, durable_end: 0 });
    let name = segment_name(segment);
    let refuse = |error: io::Error| {
        let text = format!("could not begin {}: {error}", fs.path(&name).display());
        Failure::Refused(refusal(&error, text))
    };
    spare.file.write_all_at(&bytes, 0).map_err(refuse)?;
    spare.file.sync_all().map_err(refuse)?;
    fs.rename(&spare.name, &name).map_err(refuse)?;
    fs.sync_dir().map_err(|error| {
        Failure::Broken(format!("could not fsync the directory of {}: {error}", fs.path(&name).display()))
    })?;
    let end = bytes.len() as u64;
    Ok(Active {
        header,
        file: spare.file,
        end,
        durable: end,
        capacity: spare.len,
        allocated: true,
        sealed: false,
        marked: true,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;
    use crate::format::{Record, RecordKind, deletion_value, hint_name};
    use crate::fs::sim::SimFs;
    use crate::hint::{self, Drafted};
    use crate::recover::recover;

    fn log_on(fs: &SimFs) -> Log {
        let config = Config { segment_bytes: 16 << 10, reserve_bytes: 0, ..Config::new("data") };
        let recovered = recover(fs, &config).unwrap();
        let parts = LogParts {
            fs: Arc::new(fs.clone()),
            clock: config.clock,
            random: config.random,
            segment_bytes: config.segment_bytes,
        };
        Log::new(parts, recovered.active, recovered.next_seq)
    }

    #[test]
    fn zeros_go_ahead_of_the_first_commit_and_not_of_the_next_nor_of_a_footer() {
        type Flush = fn(&mut Log) -> Result<Duration, Failure>;
        // Writes and fsyncs, as the disk counts them until its power is cut.
        let operations = |flushes: &[Flush]| {
            let fs = SimFs::default();
            let mut log = log_on(&fs);
            let mut left = 100;
            fs.faults(|faults| faults.power = Some(left));
            for flush in flushes {
                log.stage(FrameKind::Mark, |_, _, _| ());
                assert!(flush(&mut log).is_ok());
            }
            assert_eq!(fs.content(&segment_name(1)).len() as u64, log.active.capacity);
            fs.faults(|faults| left = faults.power.unwrap());
            100 - left
        };
        let pages = 4;
        assert_eq!(operations(&[Log::flush_and_go_on]), 2 + pages);
        assert_eq!(operations(&[Log::flush_and_go_on, Log::flush_and_go_on]), 4 + pages);
        assert_eq!(operations(&[Log::flush]), 2);
    }

    #[test]
    fn the_memory_of_a_batch_that_was_far_larger_than_others_is_given_back() {
        let fs = SimFs::default();
        let mut log = log_on(&fs);
        for fails in [false, true] {
            fs.faults(|faults| faults.write = fails.then_some((0, io::ErrorKind::Other)));
            log.buffer.reserve(3 * GROUP_BYTES_MAX);
            log.stage(FrameKind::Mark, |_, _, _| ());
            assert_eq!(log.flush().is_err(), fails);
            assert!(log.buffer.capacity() <= 2 * GROUP_BYTES_MAX, "{}", log.buffer.capacity());
        }
    }

    fn roll(log: &mut Log) -> Source {
        log.stage_footer();
        assert!(log.flush().is_ok());
        log.seal();
        log.begin_segment(log.allocate_spare(0, 0).unwrap(), &[]).ok().unwrap()
    }

    fn stage(log: &mut Log, frame: FrameKind, kind: RecordKind, key: &[u8], value: &[u8]) {
        let seq = if frame == FrameKind::Relocation { 1 } else { log.next_seq() };
        log.stage(frame, |frame, _, _| frame.record(Record { kind, seq, key, value }));
    }

    #[test]
    fn a_draft_gives_the_hint_that_reading_the_segment_gives() {
        let fs = SimFs::default();
        let mut log = log_on(&fs);
        assert!(matches!(roll(&mut log), Source::File(1)), "the first segment was there before this log");
        stage(&mut log, FrameKind::Batch, RecordKind::Put, b"c", &[1; 500]);
        stage(&mut log, FrameKind::Batch, RecordKind::Put, b"b", b"in the index");
        assert!(log.flush_and_go_on().is_ok() && log.mark().is_ok());
        stage(&mut log, FrameKind::Batch, RecordKind::Deletion, b"c", &deletion_value(1, 2));
        stage(&mut log, FrameKind::Relocation, RecordKind::Put, b"a", &[2; 500]);
        log.stage(FrameKind::Retirement, |frame, _, _| frame.segments([1]));
        let Source::Draft(drafted) = roll(&mut log) else { panic!("nothing was drafted") };
        let read = hint::read_segment(fs.open(&segment_name(2)).unwrap().as_ref()).unwrap();
        let [drafted, read] = [drafted, read].map(|Drafted { summary, records }| {
            hint::write(&fs, &summary, &records.finish()).unwrap();
            fs.content(&hint_name(2))
        });
        assert_eq!(drafted, read);
    }

    #[test]
    fn a_write_that_was_taken_back_comes_into_no_hint() {
        let fs = SimFs::default();
        let mut log = log_on(&fs);
        roll(&mut log);
        stage(&mut log, FrameKind::Batch, RecordKind::Put, b"refused", b"");
        fs.faults(|faults| faults.write = Some((0, io::ErrorKind::Other)));
        assert!(matches!(log.flush(), Err(Failure::Refused(_))));
        fs.faults(|faults| faults.write = None);
        assert!(matches!([roll(&mut log), roll(&mut log)], [Source::File(2), Source::Draft(_)]));
    }
}
