//! What a scan of object records has found beyond its page. Nobody knows beforehand how many versions the keys have, so that is most of it.
//!
//! It stays true, as a state never changes. The records that it names may go.

use std::collections::VecDeque;

use bytes::Bytes;
use model::{Key, KeyRange, Revision};
use parking_lot::Mutex;

use crate::state::copy_of;

/// So many scans are kept, for as many lists at a time.
const KEPT_SCANS_MAX: usize = 16;
/// And none whose keys have more bytes.
const KEPT_SCAN_BYTES_MAX: usize = 2 << 20;

/// The newest version of a key that is not above some revision. It may be a deletion.
#[derive(Clone)]
pub(super) struct Version {
    pub(super) key: Key,
    pub(super) revision: Revision,
    pub(super) object_key: Bytes,
}

/// The versions of all keys in `range` that lie before `until`, in order.
pub(super) struct Scanned {
    pub(super) range: KeyRange,
    pub(super) until: Option<Key>,
    pub(super) versions: Vec<Version>,
    /// The mean size of the records in the last read for them; 0 before the first. Of keys that are gone nothing else tells it.
    pub(super) record_bytes: usize,
}

impl Scanned {
    /// Whether `rest` is the same range from a key on that was scanned.
    fn begins(&self, rest: &KeyRange) -> bool {
        self.range.end() == rest.end()
            && self.range.contains(rest.start())
            && self.until.as_ref().is_none_or(|until| rest.start() < until.bytes())
    }

    /// The versions in such a rest.
    pub(super) fn within(&self, rest: &KeyRange) -> &[Version] {
        let before = self.versions.partition_point(|version| version.key.bytes() < rest.start());
        self.versions.get(before..).unwrap_or_default()
    }

    /// What was not scanned.
    pub(super) fn rest(&self) -> Option<KeyRange> {
        self.range.starting_at(self.until.as_ref()?)
    }
}

/// The latest last, each with the revision that it is of.
#[derive(Default)]
pub(crate) struct KeptScans(Mutex<VecDeque<(Revision, Scanned)>>);

impl KeptScans {
    pub(super) fn keep(&self, revision: Revision, scanned: Scanned) {
        let bytes =
            scanned.versions.iter().map(|version| version.key.as_slice().len() + version.object_key.len());
        if bytes.sum::<usize>() > KEPT_SCAN_BYTES_MAX {
            return;
        }
        let Some(range) = copy_of(&scanned.range) else { return };
        let mut kept = self.0.lock();
        if kept.len() == KEPT_SCANS_MAX {
            kept.pop_front();
        }
        kept.push_back((revision, Scanned { range, ..scanned }));
    }

    /// One that tells how `range` begins at that revision.
    pub(super) fn take(&self, revision: Revision, range: &KeyRange) -> Option<Scanned> {
        let mut kept = self.0.lock();
        let place = kept.iter().rposition(|(of, scanned)| *of == revision && scanned.begins(range))?;
        kept.remove(place).map(|(_, scanned)| scanned)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(start: &'static str, end: &'static str) -> KeyRange {
        KeyRange::from_wire(start, end).unwrap()
    }

    /// Of the range from c to x, as far as m.
    fn scanned(key_bytes: usize) -> Scanned {
        let (key, object_key) = (Key::new("d").unwrap(), vec![0; key_bytes].into());
        let versions = vec![Version { key, revision: Revision::FIRST, object_key }];
        Scanned { range: range("c", "x"), until: Key::new("m").ok(), versions, record_bytes: 0 }
    }

    #[test]
    fn a_scan_is_of_use_for_the_same_list_where_it_has_been() {
        let kept = KeptScans::default();
        kept.keep(Revision::new(7), scanned(1));
        for (at, start, end) in [(8, "d", "x"), (7, "b", "x"), (7, "m", "x"), (7, "d", "y"), (7, "d", "")] {
            assert!(kept.take(Revision::new(at), &range(start, end)).is_none(), "{at} {start} {end}");
        }
        assert_eq!(kept.take(Revision::new(7), &range("d", "x")).unwrap().rest(), Some(range("m", "x")));
    }

    #[test]
    fn only_the_latest_are_kept_and_no_large_one() {
        let kept = KeptScans::default();
        (0..=KEPT_SCANS_MAX).for_each(|number| kept.keep(Revision::new(1 + number as i64), scanned(1)));
        kept.keep(Revision::new(99), scanned(KEPT_SCAN_BYTES_MAX));
        let is_kept = |at| kept.take(Revision::new(at), &range("c", "x")).is_some();
        assert_eq!([1, 2, 99].map(is_kept), [false, true, false]);
    }
}
