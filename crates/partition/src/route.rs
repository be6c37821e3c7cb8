//! Which partitions a transaction touches.

use std::collections::BTreeSet;

use layout::map::PartitionMap;
use model::{Op, Txn};

/// The places in the map of the partitions that some way through `txn` reads or writes; the first one when there is none.
pub(crate) fn touched(txn: &Txn, map: &PartitionMap) -> BTreeSet<usize> {
    let mut places = BTreeSet::new();
    visit(txn, map, &mut |place| _ = places.insert(place));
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
    visit(txn, map, &mut |place| are_several |= *first.get_or_insert(place) != place);
    (!are_several).then_some(first.unwrap_or(0))
}

fn visit(txn: &Txn, map: &PartitionMap, touch: &mut impl FnMut(usize)) {
    for compare in &txn.compares {
        map.overlapping(&compare.range).for_each(&mut *touch);
    }
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            Op::Range(range) => map.overlapping(&range.range).for_each(&mut *touch),
            Op::Put(put) => touch(map.place_of(put.key.as_slice())),
            Op::Delete(delete) => map.overlapping(&delete.range).for_each(&mut *touch),
            Op::Txn(nested) => visit(nested, map, touch),
        }
    }
}
