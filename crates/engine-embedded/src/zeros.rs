//! Zeros that are written ahead of small commits (`docs/adr/0002-embedded-engine.md`).
//!
//! Space that was only allocated is marked as unwritten, and an fsync that covers such a block has to make the change of that mark
//! durable as well: a second write to the disk, which waits for the first. Over zeros that were written it has the data alone. But
//! they double what is written, so they are only for commits that are small, of which the disk sees whole blocks anyway.

use std::io;
use std::ops::Range;

use crate::fs::File;

/// So much is written ahead at once. The fsync that covers it takes about as long as one with a second write.
const STRETCH_BYTES: u64 = 128 << 10;
/// Commits are small where a stretch took so many fsyncs.
const STRETCH_FSYNCS_MIN: u32 = 8;
/// Zeros go page by page. Of one large write the system makes one large page, and each commit would dirty all of it.
const PAGE_BYTES: u64 = 4096;

/// Decides, for one segment, where zeros are of use.
pub(crate) struct Zeros {
    /// Where the stretch ends that is being written to, with zeros or without.
    stretch_end: u64,
    fsyncs: u32,
}

impl Zeros {
    /// Commits count as small until they are known.
    pub(crate) fn new() -> Zeros {
        Zeros { stretch_end: 0, fsyncs: STRETCH_FSYNCS_MIN }
    }

    /// What is to be zeroed before the fsync of frames that go up to `end`, in a file of `len` bytes; mostly nothing.
    pub(crate) fn before_fsync(&mut self, end: u64, len: u64) -> Range<u64> {
        self.fsyncs = self.fsyncs.saturating_add(1);
        if end <= self.stretch_end {
            return end..end;
        }
        self.stretch_end = (end + STRETCH_BYTES).next_multiple_of(PAGE_BYTES).min(len);
        let are_small = std::mem::take(&mut self.fsyncs) >= STRETCH_FSYNCS_MIN;
        end..if are_small { self.stretch_end } else { end }
    }
}

/// Writes zeros over a part of a file, or fails with any part of them written.
pub(crate) fn write(file: &dyn File, Range { start: mut at, end }: Range<u64>) -> io::Result<()> {
    static PAGE: [u8; PAGE_BYTES as usize] = [0; PAGE_BYTES as usize];
    while at < end {
        let len = (PAGE_BYTES - at % PAGE_BYTES).min(end - at);
        file.write_all_at(&PAGE[..len as usize], at)?;
        at += len;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE_BYTES: u64 = (8 << 20) + 100;

    /// Fills a file with commits of these sizes in turn. Returns which part of them went over zeros, and which part of the file
    /// was zeroed.
    fn filled(sizes: &[u64]) -> (f64, f64) {
        let mut zeros = Zeros::new();
        let (mut end, mut zeroed_to, mut zeroed) = (0, 0, 0);
        let (mut commits, mut over_zeros) = (0, 0);
        for size in sizes.iter().cycle() {
            end += size;
            if end > FILE_BYTES {
                break;
            }
            commits += 1;
            over_zeros += u32::from(end <= zeroed_to);
            let ahead = zeros.before_fsync(end, FILE_BYTES);
            assert!(ahead.start == end && ahead.end <= FILE_BYTES, "{ahead:?} behind {end}");
            zeroed += ahead.end - ahead.start;
            zeroed_to = zeroed_to.max(ahead.end);
        }
        (f64::from(over_zeros) / f64::from(commits), zeroed as f64 / FILE_BYTES as f64)
    }

    #[test]
    fn small_commits_go_over_zeros_of_which_none_is_written_twice() {
        for size in [100, 1000, 5000] {
            let (over_zeros, zeroed) = filled(&[size]);
            assert!(over_zeros > 0.95 && zeroed <= 1.0, "of {size} bytes: {over_zeros}, {zeroed}");
        }
    }

    #[test]
    fn large_commits_get_no_zeros_even_with_small_ones_between_them() {
        for sizes in [&[40_000][..], &[1 << 20], &[100_000, 1000]] {
            let (_, zeroed) = filled(sizes);
            assert!(zeroed < 0.02, "of {sizes:?} bytes: {zeroed}");
        }
    }
}
