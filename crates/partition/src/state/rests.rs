use std::collections::VecDeque;

use bytes::Bytes;
use model::{Key, KeyRange, RangeEnd, Revision};
use parking_lot::Mutex;

/// Of so many pieces the rest is remembered: of lists that are read at the same time, each is then counted once.
const RESTS_MAX: usize = 256;
/// A list that has so many takes no more from others: a fast one would push out the one that a slow one needs. Several may read the same.
const RESTS_OF_A_LIST_MAX: usize = 8;
/// What is left behind a key that is longer is counted again.
const REST_BYTES_MAX: usize = 4 << 10;

/// How many keys were left behind the newest pieces of long lists. Who reads on at the same revision, whose state never
/// changes, is told with each piece how many follow: to count them each time would take far longer than to read the piece.
#[derive(Debug, Default)]
pub(crate) struct Rests(Mutex<VecDeque<(Revision, KeyRange, usize)>>);

/// The keys in a range, and in another one right before it, together.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Rest {
    pub(crate) count: usize,
    /// That other one: the pieces that other servers were asked for meanwhile, as clients take turns with all that they know.
    pub(crate) skipped: KeyRange,
}

impl Rests {
    /// The state at `revision` has so many keys in `range`.
    pub(crate) fn remember(&self, revision: Revision, range: &KeyRange, count: usize) {
        let Some(range) = copy_of(range) else { return };
        let mut rests = self.0.lock();
        if rests.len() == RESTS_MAX {
            let is_of_list = |rest| is_of_list(rest, revision, &range);
            let has_enough = rests.iter().filter(|rest| is_of_list(rest)).count() >= RESTS_OF_A_LIST_MAX;
            let oldest = rests.iter().position(|rest| !has_enough || is_of_list(rest));
            rests.remove(oldest.unwrap_or(0));
        }
        rests.push_back((revision, range, count));
    }

    /// The least that is remembered of the state at `revision` of which `range` is the end.
    pub(crate) fn nearest(&self, revision: Revision, range: &KeyRange) -> Option<Rest> {
        let rests = self.0.lock();
        let of_list = rests.iter().filter(|rest| is_of_list(rest, revision, range));
        let before = of_list.filter(|(_, of, _)| of.contains(range.start()));
        let (_, of, count) = before.max_by_key(|(_, of, _)| of.start())?;
        Some(Rest { count: *count, skipped: of.before(range) })
    }
}

/// The pieces of a list are of one revision, and end alike.
fn is_of_list((at, of, _): &(Revision, KeyRange, usize), revision: Revision, range: &KeyRange) -> bool {
    *at == revision && of.end() == range.end()
}

/// One that shares no bytes with a request; none of one that is not worth keeping.
pub(crate) fn copy_of(range: &KeyRange) -> Option<KeyRange> {
    let end = match range.end() {
        RangeEnd::Before(end) => Some(end),
        RangeEnd::Unbounded => None,
        RangeEnd::Single => return None,
    };
    if range.start().len() + end.map_or(0, Bytes::len) > REST_BYTES_MAX {
        return None;
    }
    let start = Key::new(Bytes::copy_from_slice(range.start())).ok()?;
    Some(match end {
        Some(end) => KeyRange::between(&start, Bytes::copy_from_slice(end)),
        None => KeyRange::from(&start),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const REVISION: Revision = Revision::new(5);

    fn between(start: &str, end: &str) -> KeyRange {
        KeyRange::between(&Key::new(start.to_owned()).unwrap(), end.to_owned())
    }

    #[test]
    fn the_newest_rests_are_remembered_within_bounds() {
        let rests = Rests::default();
        let (range, long) = (|number| between("a", &format!("b{number}")), "c".repeat(REST_BYTES_MAX));
        (0..=RESTS_MAX).for_each(|number| rests.remember(REVISION, &range(number), 7));
        rests.remember(REVISION, &between("a", &long), 7);
        let known =
            [range(1), range(0), between("a", &long)].map(|of| rests.nearest(REVISION, &of).is_some());
        assert_eq!(known, [true, false, false]);
    }

    #[test]
    fn a_fast_list_does_not_push_out_a_slow_one() {
        let rests = Rests::default();
        rests.remember(REVISION, &between("a", "b"), 7);
        (0..2 * RESTS_MAX)
            .for_each(|piece| rests.remember(REVISION, &between(&format!("c{piece:03}"), "d"), 1));
        assert!(rests.nearest(REVISION, &between("a", "b")).is_some());
        assert_eq!(rests.nearest(REVISION, &between("c511", "d")).unwrap().skipped, between("c511", "c511"));
    }

    #[test]
    fn a_rest_is_one_of_the_same_list_that_begins_no_later() {
        let rests = Rests::default();
        for (start, count) in [("d", 5), ("b", 9), ("f", 1)] {
            rests.remember(REVISION, &between(start, "x"), count);
        }
        let nearest = |start, end| rests.nearest(REVISION, &between(start, end));
        assert_eq!(nearest("d", "x"), Some(Rest { count: 5, skipped: between("d", "d") }));
        assert_eq!(nearest("e", "x"), Some(Rest { count: 5, skipped: between("d", "e") }));
        assert_eq!([nearest("a", "x"), nearest("e", "y"), nearest("y", "x")], [None, None, None]);
        assert_eq!(rests.nearest(REVISION.next(), &between("d", "x")), None);
    }
}
