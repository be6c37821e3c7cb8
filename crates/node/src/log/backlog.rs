//! Records wait here for a thread that writes them. Where standard error is a pipe that nobody reads, or a file on a disk that hangs, two records
//! would else stop both workers of a small server, and with them probes, keep-alives and the answer to SIGTERM.
//!
//! Not `tracing-appender`: that bounds lines instead of bytes, can be flushed only by ending it, and prints to standard output when that takes long.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tracing::warn;

/// Records that wait, beside those that are being written: some 20,000.
const BACKLOG_BYTES_MAX: usize = 4 << 20;

/// See the module. Each `write` is one record, and never waits for the output.
#[derive(Default)]
pub(super) struct Backlog {
    state: Mutex<State>,
    filled: Condvar,
    emptied: Condvar,
}

#[derive(Default)]
struct State {
    records: Vec<u8>,
    is_writing: bool,
    /// How many there was no room for, since that was said.
    lost: u64,
}

impl Backlog {
    /// With a thread that writes to `output` for as long as the process lives. `None` where the system has none.
    pub(super) fn start(mut output: impl Write + Send + 'static) -> Option<Arc<Backlog>> {
        let backlog = Arc::new(Backlog::default());
        let waiting = backlog.clone();
        let write = move || {
            loop {
                waiting.write_to(&mut output);
            }
        };
        std::thread::Builder::new().name("log-writer".to_owned()).spawn(write).ok().map(|_| backlog)
    }

    /// Writes what is there, as soon as something is.
    fn write_to(&self, output: &mut impl Write) {
        let mut state = self.state.lock();
        self.filled.wait_while(&mut state, |state| state.records.is_empty());
        let State { records, lost, .. } =
            std::mem::replace(&mut *state, State { is_writing: true, ..State::default() });
        drop(state);
        // Line by line: to a pipe that is shared with others, only a short write is whole.
        for line in records.split_inclusive(|byte| *byte == b'\n') {
            // With the output closed there is nobody left to tell.
            let _ = output.write_all(line);
        }
        if lost > 0 {
            warn!(count = lost, "records were left out of the log: standard error did not take them");
        }
        self.state.lock().is_writing = false;
        self.emptied.notify_all();
    }

    /// Waits until all is written, for `time_max` at most.
    pub(super) fn flush_within(&self, time_max: Duration) {
        let is_behind = |state: &mut State| state.is_writing || !state.records.is_empty();
        self.emptied.wait_while_for(&mut self.state.lock(), is_behind, time_max);
    }
}

impl Write for &Backlog {
    fn write(&mut self, record: &[u8]) -> io::Result<usize> {
        let mut state = self.state.lock();
        match state.records.len() < BACKLOG_BYTES_MAX {
            true => state.records.extend_from_slice(record),
            false => state.lost += 1,
        }
        self.filled.notify_one();
        Ok(record.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_there_is_no_room_for_is_left_out_whole_and_counted_behind_the_rest() {
        let (backlog, mut output) = (Arc::new(Backlog::default()), Vec::new());
        let record = format!("{}\n", "x".repeat(1023));
        for _ in 0..BACKLOG_BYTES_MAX / record.len() + 7 {
            (&*backlog).write_all(record.as_bytes()).unwrap();
        }
        let log = tracing_subscriber::fmt().with_ansi(false).with_writer(backlog.clone()).finish();
        tracing::subscriber::with_default(log, || backlog.write_to(&mut output));
        assert_eq!(output.len(), BACKLOG_BYTES_MAX);
        output.clear();
        backlog.write_to(&mut output);
        assert!(output.ends_with(b"did not take them count=7\n"), "{}", output.escape_ascii());
    }
}
