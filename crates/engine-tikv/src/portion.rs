use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::limits::{
    PORTION_BYTES, PORTION_RECORDS_MAX, PORTION_RECORDS_MIN, REQUEST_TIME_MAX, SMALL_RECORDS_MAX,
};

/// How large a record is taken to be before any was seen: too little costs a request or two, too much a refusal.
const RECORD_BYTES_GUESS: usize = 512 << 10;
/// Keys without values are at most this large in what is stored here.
const KEY_BYTES_GUESS: usize = 256;
/// Of records from this size on, the most that are ever asked for would be 16 times what a request should bring back.
const LARGE_BYTES: usize = 16 * PORTION_BYTES / PORTION_RECORDS_MAX;
/// So many scans are remembered that are among large records.
const SCANS_KEPT_MAX: usize = 64;

/// The end of its span that a scan moves towards. It stays from one page to the next, and so tells scans apart.
pub(crate) type FarEnd = Option<Bytes>;

/// How many records to ask TiKV for at once: it takes a count and no limit in bytes. The size of what came back last
/// tells what to expect.
#[derive(Debug)]
pub(crate) struct Portion {
    record_bytes: AtomicUsize,
    /// The same for single scans, the latest last. Between two of their pages others read small records, and would have each page
    /// ask for all large ones that are left.
    of_scans: Mutex<VecDeque<(FarEnd, usize)>>,
}

impl Default for Portion {
    fn default() -> Portion {
        Portion { record_bytes: AtomicUsize::new(RECORD_BYTES_GUESS), of_scans: Mutex::default() }
    }
}

impl Portion {
    /// Records to ask for.
    pub(crate) fn records(&self, values: bool) -> usize {
        let each = if values { self.record_bytes.load(Ordering::Relaxed) } else { KEY_BYTES_GUESS };
        records_of(each)
    }

    /// As [`Portion::records`], for a scan.
    pub(crate) fn records_towards(&self, end: &FarEnd, values: bool) -> usize {
        let own = self.of_scans.lock().iter().find(|(of, _)| values && of == end).map(|(_, each)| *each);
        self.records(values).min(own.map_or(usize::MAX, records_of))
    }

    /// So many records, at least two, had more than so many bytes. Returns how many to ask for instead: not just half, as `tikv-client`
    /// has TiKV make each answer to a scan that it refuses seven times.
    pub(crate) fn was_too_large(&self, records: usize, bytes: usize) -> usize {
        let each = bytes / records.max(1);
        self.record_bytes.fetch_max(each, Ordering::Relaxed);
        records_of(each).min(records / 2).max(1)
    }

    /// What came back: a portion that was larger than expected counts at once, a smaller one by and by.
    pub(crate) fn seen(&self, records: usize, bytes: usize) {
        if records == 0 {
            return;
        }
        let (seen, expected) = (bytes / records, self.record_bytes.load(Ordering::Relaxed));
        self.record_bytes.store(expected_next(expected, seen), Ordering::Relaxed);
    }

    /// As [`Portion::seen`], of a scan.
    pub(crate) fn seen_towards(&self, end: &FarEnd, records: usize, bytes: usize) {
        let Some(seen) = bytes.checked_div(records) else { return };
        self.seen(records, bytes);
        let mut scans = self.of_scans.lock();
        let known = scans.iter().position(|(of, _)| of == end).and_then(|place| scans.remove(place));
        let next = expected_next(known.map_or(0, |(_, each)| each), seen);
        if next >= LARGE_BYTES {
            if scans.len() == SCANS_KEPT_MAX {
                scans.pop_front();
            }
            scans.push_back((end.clone(), next));
        }
    }
}

/// How many records a scan asks for next, if that is more than a [`Portion`] ever has: its last request was cut off at so many
/// `records`, which had these `bytes`, and it `took` so long. As many as would then come in half the time of a request.
///
/// Whatever its limit, TiKV begins each scan by passing all removed locks up to the end of the range, until it has compacted them. In an
/// index that is being written, these are several times [`PORTION_RECORDS_MAX`].
pub(crate) fn grown(records: usize, bytes: usize, took: Duration) -> Option<usize> {
    let by_size = PORTION_BYTES * records / bytes.max(1);
    let by_time = (REQUEST_TIME_MAX / 2).div_duration_f64(took) * records as f64;
    let next = SMALL_RECORDS_MAX.min(by_size).min(by_time as usize);
    (records >= PORTION_RECORDS_MAX && next > PORTION_RECORDS_MAX).then_some(next)
}

fn records_of(record_bytes: usize) -> usize {
    (PORTION_BYTES / record_bytes.max(1)).clamp(PORTION_RECORDS_MIN, PORTION_RECORDS_MAX)
}

fn expected_next(expected: usize, seen: usize) -> usize {
    seen.max(expected.midpoint(seen))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::MESSAGE_BYTES_MAX;

    #[test]
    fn after_one_answer_that_was_too_large_the_next_one_fits() {
        // Those of Kubernetes' largest objects.
        let fewer = Portion::default().was_too_large(PORTION_RECORDS_MAX, MESSAGE_BYTES_MAX);
        assert!(fewer * (3 << 19) < MESSAGE_BYTES_MAX, "{fewer}");
        assert_eq!(
            [2, 3, 4].map(|records| Portion::default().was_too_large(records, MESSAGE_BYTES_MAX)),
            [1, 1, 2]
        );
    }

    #[test]
    fn a_portion_holds_about_the_same_bytes_whatever_the_size_of_the_records() {
        let portion = Portion::default();
        assert_eq!(portion.records(true), PORTION_BYTES / RECORD_BYTES_GUESS);
        for _ in 0..100 {
            portion.seen(100, 100 * 100);
        }
        assert_eq!(portion.records(true), PORTION_RECORDS_MAX);
        portion.seen(10, 10 * (256 << 10));
        assert_eq!(portion.records(true), 8, "a larger one counts at once");
        assert_eq!(portion.was_too_large(8, MESSAGE_BYTES_MAX), 4);
        assert_eq!(portion.records(true), 4);
        portion.seen(1, 64 << 20);
        assert_eq!(portion.records(true), PORTION_RECORDS_MIN);
        assert_eq!(portion.records(false), PORTION_RECORDS_MAX, "keys alone are small");
    }

    #[test]
    fn a_scan_among_large_records_asks_for_few_whatever_others_read_until_it_is_past_them() {
        let (portion, end) = (Portion::default(), Some("z".into()));
        portion.seen_towards(&end, 10, 10 * (256 << 10));
        for _ in 0..100 {
            portion.seen_towards(&None, 100, 100 * 100);
        }
        assert_eq!(portion.records_towards(&end, true), 8);
        assert_eq!(portion.records_towards(&end, false), PORTION_RECORDS_MAX);
        assert_eq!(portion.records_towards(&None, true), PORTION_RECORDS_MAX);
        for _ in 0..4 {
            portion.seen_towards(&end, 8, 8 * 100);
        }
        assert_eq!(portion.records_towards(&end, true), PORTION_RECORDS_MAX);
    }

    #[test]
    fn only_the_latest_scans_are_remembered() {
        let portion = Portion::default();
        for number in 0..1000 {
            portion.seen_towards(&Some(number.to_string().into()), 1, 1 << 20);
        }
        let scans = portion.of_scans.lock();
        assert_eq!((scans.len(), scans.back()), (SCANS_KEPT_MAX, Some(&(Some("999".into()), 1 << 20))));
    }

    #[test]
    fn a_scan_asks_for_more_only_behind_many_records_that_were_small_and_came_soon() {
        let behind = |records, each, millis| grown(records, records * each, Duration::from_millis(millis));
        assert_eq!(
            [0, 100, 250, 1000].map(|millis| behind(1024, 100, millis)),
            [Some(8192), Some(8192), Some(4096), None]
        );
        assert_eq!([512, 2048].map(|each| behind(1024, each, 1)), [Some(4096), None]);
        assert_eq!(behind(1000, 100, 1), None);
    }
}
