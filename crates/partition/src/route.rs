//! Which partitions a transaction touches. It may have 150,000 ranges over a thousand of them: none is walked for each.

use std::collections::BTreeSet;
use std::ops::Range;

use layout::map::PartitionMap;
use model::{Op, Txn};

/// The places in the map of the partitions that some way through `txn` reads or writes; the first one when there is none.
pub(crate) fn touched(txn: &Txn, map: &PartitionMap) -> BTreeSet<usize> {
    let mut stretches = Vec::new();
    visit(txn, map, &mut |stretch| stretches.push(stretch));
    stretches.sort_unstable_by_key(|stretch| stretch.start);
    let (mut places, mut done) = (BTreeSet::new(), 0);
    for stretch in stretches {
        places.extend(map.places_in(stretch.start.max(done)..stretch.end));
        done = done.max(stretch.end);
    }
    if places.is_empty() {
        places.insert(0);
    }
    places
}

/// The only place in the map that `txn` touches; `None` when it touches several.
pub(crate) fn only_touched(txn: &Txn, map: &PartitionMap) -> Option<usize> {
    // Most stores have one, and then there is nothing to look up.
    if map.count() == 1 {
        return Some(0);
    }
    let (mut first, mut are_several) = (None, false);
    visit(txn, map, &mut |stretch| {
        for place in map.places_in(stretch).take(2) {
            are_several |= *first.get_or_insert(place) != place;
        }
    });
    (!are_several).then_some(first.unwrap_or(0))
}

/// Shows the [stretch](PartitionMap::stretch) of each compare and operation.
fn visit(txn: &Txn, map: &PartitionMap, touch: &mut impl FnMut(Range<usize>)) {
    for compare in &txn.compares {
        touch(map.stretch(&compare.range));
    }
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            Op::Range(range) => touch(map.stretch(&range.range)),
            Op::Put(put) => touch(map.stretch_of_key(put.key.as_slice())),
            Op::Delete(delete) => touch(map.stretch(&delete.range)),
            Op::Txn(nested) => visit(nested, map, touch),
        }
    }
}

#[cfg(test)]
mod tests {
    use model::{Key, KeyRange, RangeOp, Revision};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_transaction_touches_the_partitions_that_have_a_key_of_one_of_its_ranges(
            splits in proptest::collection::vec(2..30u8, 0..8),
            ranges in proptest::collection::vec((1..30u8, 1..31u8), 0..5),
        ) {
            let key = |byte| Key::new(vec![byte]).unwrap();
            // One after the other, so that places are not in the order of keys.
            let split = |map: PartitionMap, &at| map.split(&key(at), Revision::FIRST).unwrap_or(map);
            let map = splits.iter().fold(PartitionMap::default(), split);
            let read = |&(start, end)| Op::Range(RangeOp::of(KeyRange::between(&key(start), key(end).bytes().clone())));
            let txn = Txn { failure: ranges.iter().map(read).collect(), ..Txn::default() };
            let keys = ranges.iter().flat_map(|&(start, end)| start..end);
            let mut places = BTreeSet::from_iter(keys.map(|byte| map.place_of(&[byte])));
            places.extend(places.is_empty().then_some(0));
            prop_assert_eq!(only_touched(&txn, &map), places.first().copied().filter(|_| places.len() == 1));
            prop_assert_eq!(touched(&txn, &map), places);
        }
    }
}
