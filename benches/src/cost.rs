//! What a process costs, from the operating system.

use std::fs;
use std::io;
use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use base::Clock;

use crate::connection::Error;

/// What a process has used so far, and what it holds now.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Cost {
    /// User and system time of all its threads, also of those that have ended.
    pub(crate) cpu: Duration,
    /// Resident memory, in bytes.
    pub(crate) rss_bytes: u64,
    /// Of that, what is mapped from files. Who reads them instead has the same in the system's cache, where it does not count.
    pub(crate) mapped_bytes: u64,
    /// Bytes that it caused to be written to storage.
    pub(crate) written_bytes: u64,
    /// And to be read from it: not what the system had in its cache.
    pub(crate) read_bytes: u64,
}

impl Cost {
    /// Resident memory that is not mapped from files, in bytes.
    pub(crate) fn own_bytes(&self) -> u64 {
        self.rss_bytes.saturating_sub(self.mapped_bytes)
    }
}

/// Linux counts CPU time in hundredths of a second here, on every architecture that it supports (`USER_HZ`).
const TICKS_PER_SEC: u64 = 100;

/// Reads the cost of process `pid`.
pub(crate) fn of(pid: u32) -> io::Result<Cost> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // The name in parentheses may hold anything; the numbers follow the last parenthesis.
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
    let ticks = number(fields.get(11)) + number(fields.get(12));
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let io = fs::read_to_string(format!("/proc/{pid}/io"))?;
    Ok(Cost {
        cpu: Duration::from_millis(ticks * 1000 / TICKS_PER_SEC),
        rss_bytes: labelled(&status, "VmRSS:") * 1024,
        mapped_bytes: labelled(&status, "RssFile:") * 1024,
        written_bytes: labelled(&io, "write_bytes:"),
        read_bytes: labelled(&io, "read_bytes:"),
    })
}

/// The cost of several processes together.
pub(crate) fn of_all(pids: &[u32]) -> io::Result<Cost> {
    let mut all = Cost::default();
    for &pid in pids {
        let one = of(pid)?;
        all.cpu += one.cpu;
        all.rss_bytes += one.rss_bytes;
        all.mapped_bytes += one.mapped_bytes;
        all.written_bytes += one.written_bytes;
        all.read_bytes += one.read_bytes;
    }
    Ok(all)
}

/// Who has written less has put off nothing that would show.
const BUSY_BYTES_MIN: u64 = 8 << 20;
/// Longer than the second for which the embedded engine waits for a pause before it writes the hints of full files.
const REST: Duration = Duration::from_millis(1250);
const RESTS_MAX: usize = 16;

/// Waits until what was put off during work is done: until nothing more is `written`, of which there was so much `before` it. For
/// 20 s at most.
pub(crate) async fn until_at_rest(
    clock: &dyn Clock,
    before: u64,
    written: impl Fn() -> Result<u64, Error>,
) -> Result<(), Error> {
    let mut last = written()?;
    if last.saturating_sub(before) < BUSY_BYTES_MIN {
        return Ok(());
    }
    for _ in 0..RESTS_MAX {
        clock.sleep(REST).await;
        let now = written()?;
        if std::mem::replace(&mut last, now) == now {
            break;
        }
    }
    Ok(())
}

/// Allocators keep what was freed for longer than this.
const SAMPLE_EVERY: Duration = Duration::from_millis(100);

/// What `work` gives, and the most that a `sample` was meanwhile. Linux's own peak of resident memory counts mapped files: when etcd
/// maps its file anew, that hides as much of its heap.
pub(crate) async fn with_peak<T>(
    clock: &dyn Clock,
    sample: impl Fn() -> u64,
    work: impl Future<Output = T>,
) -> (T, u64) {
    let (mut work, mut peak) = (pin!(work), 0);
    loop {
        let done = base::before(clock, clock.now() + SAMPLE_EVERY, &mut work).await;
        peak = peak.max(sample());
        if let Some(done) = done {
            return (done, peak);
        }
    }
}

/// The bytes that the files below `dir` take on the disk.
pub(crate) fn disk_bytes(dir: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let Ok(entries) = dir.read_dir() else { return 0 };
    entries
        .flatten()
        .map(|entry| match entry.metadata() {
            Ok(data) if data.is_dir() => disk_bytes(&entry.path()),
            Ok(data) => data.blocks() * 512,
            Err(_) => 0,
        })
        .sum()
}

/// So many bytes in MiB.
pub(crate) fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

/// The load average of the last minute, and the number of processors.
pub(crate) fn machine() -> (f64, usize) {
    let text = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let load = text.split_whitespace().next().and_then(|first| first.parse().ok()).unwrap_or(0.0);
    (load, std::thread::available_parallelism().map_or(1, usize::from))
}

fn labelled(text: &str, label: &str) -> u64 {
    let line = text.lines().find_map(|line| line.strip_prefix(label));
    number(line.and_then(|rest| rest.split_whitespace().next()).as_ref())
}

fn number(field: Option<&&str>) -> u64 {
    field.and_then(|field| field.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use base::ManualClock;
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn who_has_written_much_is_waited_for_until_it_writes_no_more() {
        let (clock, written) = (ManualClock::default(), Cell::new(BUSY_BYTES_MIN));
        assert!(until_at_rest(&clock, 1, || Ok(written.get())).now_or_never().is_some(), "it was too little");
        let mut waiting = pin!(until_at_rest(&clock, 0, || Ok(written.get())));
        let mut is_over_after = |bytes: u64| {
            written.set(written.get() + bytes);
            clock.advance(REST);
            waiting.as_mut().now_or_never().is_some()
        };
        assert!(!is_over_after(0), "it has only begun to wait");
        assert!(!is_over_after(4096));
        assert!(is_over_after(0));
    }

    #[test]
    fn a_process_has_a_cost_and_one_that_is_gone_has_none() {
        let own = of(std::process::id()).unwrap();
        assert!(0 < own.own_bytes() && own.own_bytes() < own.rss_bytes);
        let twice = of_all(&[std::process::id(), std::process::id()]).unwrap();
        assert!(twice.rss_bytes > own.rss_bytes);
        assert!(of(u32::MAX).is_err());
    }

    #[test]
    fn a_mapped_file_is_no_memory_of_its_own() {
        assert_eq!(Cost { rss_bytes: 600, mapped_bytes: 510, ..Cost::default() }.own_bytes(), 90);
    }

    #[test]
    fn a_peak_counts_though_it_is_over_before_the_work() {
        let (clock, bytes) = (ManualClock::default(), Cell::new(0));
        let mut working = pin!(with_peak(&clock, || bytes.get(), clock.sleep(3 * SAMPLE_EVERY)));
        for now in [10, 30, 20] {
            assert_eq!(working.as_mut().now_or_never(), None);
            bytes.set(now);
            clock.advance(SAMPLE_EVERY);
        }
        assert_eq!(working.now_or_never(), Some(((), 30)));
    }

    #[test]
    fn the_disk_that_a_directory_takes_is_that_of_all_files_below_it() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("below")).unwrap();
        fs::write(dir.path().join("below/file"), vec![1; 100_000]).unwrap();
        let bytes = disk_bytes(dir.path());
        assert!((100_000..200_000).contains(&bytes), "{bytes}");
    }
}
