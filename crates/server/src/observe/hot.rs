use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use base::Clock;
use model::{Op, Txn};
use parking_lot::Mutex;

use super::sketch::Sketch;
use super::state::{HotPrefixesState, PrefixState, SHOWN_BYTES_MAX, shown};

/// Counts are of this and the window before: so hot is what was hot within the last 10 to 20 s.
const WINDOW: Duration = Duration::from_secs(10);
/// So many requests of a window are counted one by one; a busier server counts one in [`SAMPLED_ONE_IN`], so that it pays
/// next to nothing. At 1,638 requests/s and more a prefix has to have some hundred requests in a window to be counted well.
const COUNTED_IN_WINDOW_MAX: u64 = 16_384;
/// See [`COUNTED_IN_WINDOW_MAX`].
const SAMPLED_ONE_IN: u64 = 16;
/// Of a transaction so many operations are counted; etcd and kube-apiserver have at most 128 by default.
const OPS_COUNTED_MAX: usize = 128;
/// The hottest that are told, of reads and of writes each.
pub(super) const PREFIXES_SHOWN_MAX: usize = 20;

/// Which key prefixes are read and written most: a key up to its last `/`.
///
/// A request costs one atomic addition. One that is counted takes a short lock as well and looks its prefixes up: all of
/// them on a server with little to do, else one in 16, chosen by chance.
pub(crate) struct HotPrefixes {
    clock: Arc<dyn Clock>,
    /// Requests, to choose by.
    requests: AtomicU64,
    /// One in so many is counted, and counts for as many.
    one_in: AtomicU64,
    windows: Mutex<Windows>,
}

#[derive(Default)]
struct Windows {
    current: Window,
    last: Window,
}

#[derive(Default)]
struct Window {
    began: Duration,
    /// Requests, as far as they can be told.
    requests: u64,
    reads: Sketch,
    writes: Sketch,
}

impl HotPrefixes {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> HotPrefixes {
        let mut windows = Windows::default();
        windows.current.began = clock.now();
        windows.last.began = clock.now();
        HotPrefixes {
            clock,
            requests: AtomicU64::new(0),
            one_in: AtomicU64::new(1),
            windows: Mutex::new(windows),
        }
    }

    /// A range that begins with `start` is read.
    pub(crate) fn read(&self, start: &[u8]) {
        let Some(weight) = self.choose() else { return };
        self.count(weight, |window| window.reads.add(counted_as(start), weight));
    }

    /// A transaction is run. What it would do if its compares hold is counted.
    pub(crate) fn txn(&self, txn: &Txn) {
        let Some(weight) = self.choose() else { return };
        self.count(weight, |window| window.ops(&txn.success, weight, &mut 0));
    }

    /// What a request counts, if it is one of those that are.
    fn choose(&self) -> Option<u64> {
        let one_in = self.one_in.load(Ordering::Relaxed);
        let request = self.requests.fetch_add(1, Ordering::Relaxed);
        // Mixed, so that requests that come in a fixed order are no problem.
        mix(request).is_multiple_of(one_in).then_some(one_in)
    }

    fn count(&self, weight: u64, add: impl FnOnce(&mut Window)) {
        let now = self.clock.now();
        let mut windows = self.windows.lock();
        self.turn(&mut windows, now);
        windows.current.requests += weight;
        if windows.current.requests > COUNTED_IN_WINDOW_MAX {
            self.one_in.store(SAMPLED_ONE_IN, Ordering::Relaxed);
        }
        add(&mut windows.current);
    }

    /// Begins the next window when it is time.
    fn turn(&self, windows: &mut Windows, now: Duration) {
        let age = now.saturating_sub(windows.current.began);
        if age < WINDOW {
            return;
        }
        let next = Window { began: now, ..Window::default() };
        let ended = std::mem::replace(&mut windows.current, next);
        let is_busy = ended.requests > COUNTED_IN_WINDOW_MAX && age < WINDOW * 2;
        self.one_in.store(if is_busy { SAMPLED_ONE_IN } else { 1 }, Ordering::Relaxed);
        windows.last = match age < WINDOW * 2 {
            true => ended,
            // Nothing was counted since: it is too long ago to be hot.
            false => Window { began: now, ..Window::default() },
        };
    }

    /// The hottest now.
    pub(crate) fn hottest(&self) -> HotPrefixesState {
        let now = self.clock.now();
        let mut windows = self.windows.lock();
        self.turn(&mut windows, now);
        let Windows { current, last } = &*windows;
        let covered = now.saturating_sub(last.began).max(Duration::from_secs(1));
        HotPrefixesState {
            seconds: covered.as_secs_f64(),
            one_in: self.one_in.load(Ordering::Relaxed),
            reads: hottest_of([&last.reads, &current.reads], covered),
            writes: hottest_of([&last.writes, &current.writes], covered),
        }
    }
}

impl Window {
    fn ops(&mut self, ops: &[Op], weight: u64, counted: &mut usize) {
        for op in ops {
            if *counted >= OPS_COUNTED_MAX {
                return;
            }
            *counted += 1;
            match op {
                Op::Range(read) => self.reads.add(counted_as(read.range.start()), weight),
                Op::Put(put) => self.writes.add(counted_as(put.key.as_slice()), weight),
                Op::Delete(delete) => self.writes.add(counted_as(delete.range.start()), weight),
                Op::Txn(nested) => self.ops(&nested.success, weight, counted),
            }
        }
    }
}

fn hottest_of(sketches: [&Sketch; 2], covered: Duration) -> Vec<PrefixState> {
    let mut counts: HashMap<&[u8], u64> = HashMap::new();
    for (prefix, count) in sketches.into_iter().flat_map(Sketch::at_least) {
        *counts.entry(prefix).or_default() += count;
    }
    let mut counts: Vec<(&[u8], u64)> = counts.into_iter().filter(|(_, count)| *count > 0).collect();
    counts.sort_unstable_by(|(a_prefix, a), (b_prefix, b)| b.cmp(a).then_with(|| a_prefix.cmp(b_prefix)));
    counts.truncate(PREFIXES_SHOWN_MAX);
    let state = |(prefix, count): (&[u8], u64)| PrefixState {
        prefix: shown(prefix),
        per_second: count as f64 / covered.as_secs_f64(),
    };
    counts.into_iter().map(state).collect()
}

/// A key up to its last `/`, with it: what it is kept under, without its own name. Empty for a key without one.
pub(super) fn folder(key: &[u8]) -> &[u8] {
    let end = key.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1);
    key.get(..end).unwrap_or_default()
}

/// Of a key's folder what is shown, and one byte to tell that there is more: clients choose keys, which may have megabytes.
fn counted_as(key: &[u8]) -> &[u8] {
    let folder = folder(key);
    folder.get(..=SHOWN_BYTES_MAX).unwrap_or(folder)
}

/// A number that looks drawn (the end of SplitMix64).
fn mix(number: u64) -> u64 {
    let mixed = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed ^ (mixed >> 31)
}

#[cfg(test)]
mod tests {
    use base::ManualClock;
    use bytes::Bytes;
    use model::{DeleteOp, Key, KeyRange, LeaseId, PutOp, PutValue};

    use super::*;

    fn put(key: &str) -> Op {
        let key = Key::new(key.to_owned()).unwrap();
        let value = PutValue::Set(Bytes::from_static(b"secret"));
        Op::Put(PutOp { key, value, lease: model::PutLease::Set(LeaseId::NONE), return_previous: false })
    }

    fn delete(key: &str) -> Op {
        let range = KeyRange::single(&Key::new(key.to_owned()).unwrap());
        Op::Delete(DeleteOp { range, return_previous: false })
    }

    fn lines(prefixes: &[PrefixState]) -> Vec<String> {
        prefixes.iter().map(|state| format!("{} {:.1}", state.prefix, state.per_second)).collect()
    }

    fn hot() -> (Arc<ManualClock>, HotPrefixes) {
        let clock = Arc::new(ManualClock::default());
        (clock.clone(), HotPrefixes::new(clock))
    }

    #[test]
    fn reads_and_writes_are_counted_by_the_folder_of_their_key() {
        let (clock, hot) = hot();
        for number in 0..30 {
            hot.txn(&Txn::only(put(&format!("/registry/pods/blue/{number}"))));
        }
        hot.txn(&Txn::only(delete("/registry/leases/a")));
        hot.read(b"/registry/pods/");
        hot.read(b"lonely");
        clock.advance(Duration::from_secs(5));
        let HotPrefixesState { reads, writes, one_in, .. } = hot.hottest();
        assert_eq!(one_in, 1);
        assert_eq!(lines(&writes), ["/registry/pods/blue/ 6.0", "/registry/leases/ 0.2"]);
        assert_eq!(lines(&reads), [" 0.2", "/registry/pods/ 0.2"]);
    }

    #[test]
    fn of_a_long_folder_no_more_is_kept_than_is_shown() {
        let (_, hot) = hot();
        let begin = "a".repeat(SHOWN_BYTES_MAX);
        for end in ["-b/", "-c/"] {
            hot.read(format!("{begin}{end}").as_bytes());
            hot.txn(&Txn::only(put(&format!("{begin}{end}"))));
        }
        let (found, both) = (hot.hottest(), [format!("{begin}… 2.0")]);
        assert_eq!((lines(&found.reads), lines(&found.writes)), (both.to_vec(), both.to_vec()));
    }

    #[test]
    fn what_was_hot_a_while_ago_is_hot_no_more() {
        let (clock, hot) = hot();
        hot.read(b"/old/a");
        clock.advance(WINDOW);
        hot.read(b"/new/a");
        assert_eq!(lines(&hot.hottest().reads), ["/new/ 0.1", "/old/ 0.1"]);
        clock.advance(WINDOW);
        assert_eq!(lines(&hot.hottest().reads), ["/new/ 0.1"]);
        clock.advance(WINDOW * 2);
        assert_eq!(lines(&hot.hottest().reads), [""; 0]);
    }

    #[test]
    fn on_a_busy_server_some_are_counted_for_all() {
        let (clock, hot) = hot();
        for number in 0..400_000 {
            // In a fixed order, of which each sixteenth alone would show nothing but one prefix.
            hot.read(if number % 4 == 0 { b"/rare/a" } else { b"/usual/a" });
        }
        clock.advance(Duration::from_secs(4));
        let found = hot.hottest();
        assert_eq!(found.one_in, SAMPLED_ONE_IN);
        let rate = |name: &str| found.reads.iter().find(|state| state.prefix == name).unwrap().per_second;
        assert!((rate("/rare/") / 25_000.0 - 1.0).abs() < 0.05, "{}", rate("/rare/"));
        assert!((rate("/usual/") / 75_000.0 - 1.0).abs() < 0.05, "{}", rate("/usual/"));
        // A quiet window ends that.
        clock.advance(WINDOW);
        hot.hottest();
        clock.advance(WINDOW);
        assert_eq!(hot.hottest().one_in, 1);
    }
}
