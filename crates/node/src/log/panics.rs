use std::backtrace::{Backtrace, BacktraceStatus};
use std::{panic, thread};

use tracing::error;
use tracing::field::display;

use super::{BACKLOG, flush};

/// Makes a record of the log of each panic, once the process logs.
///
/// Rust's own report waits for standard error: where nobody reads that, the thread would never get to unwind, and a server that is
/// broken would neither end nor give up what it holds.
pub fn take_panics() {
    let report = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        if BACKLOG.get().is_none() {
            return report(panic);
        }
        let backtrace = Backtrace::capture();
        let backtrace = (backtrace.status() == BacktraceStatus::Captured).then(|| display(backtrace));
        let (at, said) = (panic.location().map(display), panic.payload_as_str());
        error!(thread = thread::current().name(), at, said, backtrace, "a thread has panicked");
        // The process may end at once.
        flush();
    }));
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::process::{Command, Stdio};

    use super::*;
    use crate::config::{LogConfig, LogFormat};

    const IS_CHILD: &str = "PANICS_TEST_CHILD";

    /// The hook and the log are the process's, so the test runs itself.
    #[test]
    fn a_panic_is_a_record_and_does_not_wait_for_a_log_that_is_not_read() {
        if std::env::var_os(IS_CHILD).is_some() {
            take_panics();
            crate::log::start(LogConfig { level: tracing::Level::INFO, format: LogFormat::Json }, None);
            panic::catch_unwind(|| panic!("broken")).unwrap_err();
            return;
        }
        let log_of_child = |log: Stdio| {
            let mut child = Command::new(std::env::current_exe().unwrap());
            child.args(["--nocapture", "a_panic_is_a_record"]).env(IS_CHILD, "1");
            let ended = child.stderr(log).output().unwrap();
            assert!(ended.status.success(), "{ended:?}");
            ended.stderr
        };
        let record: serde_json::Value = serde_json::from_slice(&log_of_child(Stdio::piped())).unwrap();
        assert_eq!([&record["level"], &record["said"]], ["ERROR", "broken"]);
        assert!(record["at"].as_str().unwrap().starts_with(file!()), "{record}");

        let (_unread, mut full) = std::io::pipe().unwrap();
        full.write_all(&vec![0; rustix::pipe::fcntl_getpipe_size(&full).unwrap()]).unwrap();
        log_of_child(full.into());
    }
}
