//! The memory allocator, and the thread that gives what it has freed back to the system (`docs/adr/0055-a-thread-purges-memory.md`).

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

/// Requests and answers are many short-lived pieces of memory, handed from thread to thread: the system's allocator
/// took a seventh of a write's CPU time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Sooner than mimalloc does it by itself: after 4 s, on whichever thread allocates then. And so often that little is purged at a time:
/// who is woken on this thread's core waits for all of it.
const PURGE_EVERY: Duration = Duration::from_millis(250);

/// Does `work`, while a thread of its own purges memory that is free, so that no worker of the runtime has to.
pub(crate) fn purging<T>(work: impl FnOnce() -> T) -> T {
    // A server declines huge pages. Where mimalloc expects them, it purges only whole ones.
    mimalloc::option_set_enabled(mimalloc::sys::mi_option_allow_thp, false);
    thread::scope(|scope| {
        let (_working, ended) = mpsc::channel::<()>();
        let purge = move || {
            while ended.recv_timeout(PURGE_EVERY) == Err(RecvTimeoutError::Timeout) {
                mimalloc::collect(true);
            }
        };
        // Without the thread, mimalloc purges as it always does.
        let _ = thread::Builder::new().name("purge".to_owned()).spawn_scoped(scope, purge);
        work()
    })
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;

    use super::*;

    fn resident_mib() -> usize {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let kib = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
        kib.trim_end_matches("kB").trim().parse::<usize>().unwrap() / 1024
    }

    #[test]
    fn memory_goes_back_to_the_system_though_nobody_asks_for_more() {
        purging(|| {
            let blocks = black_box(vec![vec![1_u8; 1 << 20]; 256]);
            assert!(resident_mib() >= 256);
            drop(blocks);
            // A backstop of a minute. To look allocates too little to make mimalloc purge.
            let is_back = (0..240).any(|_| {
                thread::sleep(PURGE_EVERY);
                resident_mib() < 64
            });
            assert!(is_back, "{} MiB are left", resident_mib());
        });
    }
}
