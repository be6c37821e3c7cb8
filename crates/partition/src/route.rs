//! Which partitions a transaction touches. It may have 150,000 ranges over a thousand of them: none is walked for each.

use std::ops::Range;

use layout::map::PartitionMap;
use model::{DeleteOp, Op, PutOp, RangeOp, Txn};

/// The places in the map of the partitions that some way through one of `txns` reads or writes, in order. One that touches none
/// counts for the first.
pub(crate) fn touched<'a>(txns: impl IntoIterator<Item = &'a Txn>, map: &PartitionMap) -> Vec<usize> {
    let mut stretches = Vec::new();
    for txn in txns {
        let before = stretches.len();
        visit(txn, map, &mut |stretch| stretches.extend(Some(stretch).filter(|it| !it.is_empty())));
        if stretches.len() == before {
            stretches.push(0..1);
        }
    }
    stretches.sort_unstable_by_key(|stretch| stretch.start);
    let (mut places, mut done) = (Vec::with_capacity(stretches.len().min(map.count())), 0);
    for stretch in stretches {
        places.extend(map.places_in(stretch.start.max(done)..stretch.end));
        done = done.max(stretch.end);
    }
    places.sort_unstable();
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

/// Shows the [stretch](PartitionMap::stretch) of each compare, and of each operation that the first compare does not cover: a
/// transaction of Kubernetes compares one key, and names it once or twice more.
fn visit(txn: &Txn, map: &PartitionMap, touch: &mut impl FnMut(Range<usize>)) {
    for compare in &txn.compares {
        touch(map.stretch(&compare.range));
    }
    let compared = txn.compares.first().map(|compare| &compare.range);
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            Op::Range(RangeOp { range, .. }) | Op::Delete(DeleteOp { range, .. }) => {
                if compared != Some(range) {
                    touch(map.stretch(range));
                }
            }
            Op::Put(PutOp { key, .. }) => {
                if !compared.is_some_and(|range| range.contains(key.as_slice())) {
                    touch(map.stretch_of_key(key.as_slice()));
                }
            }
            Op::Txn(nested) => visit(nested, map, touch),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use model::{
        Compare, CompareOperator, CompareTarget, Key, KeyRange, LeaseId, PutLease, PutValue, Revision,
    };
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn what_is_compared_hides_no_other_key_of_a_transaction() {
        let key = |name: &'static str| Key::new(name).unwrap();
        let map = PartitionMap::split_at(&[key("b"), key("c")]).unwrap();
        let (operator, target) = (CompareOperator::Equal, CompareTarget::Version(0));
        let compare = Compare { range: KeyRange::single(&key("b")), operator, target };
        let put = |name| {
            let (value, lease) = (PutValue::Set("".into()), PutLease::Set(LeaseId::NONE));
            Op::Put(PutOp { key: key(name), value, lease, return_previous: false })
        };
        let read = |range| Op::Range(RangeOp::of(range));
        for (op, places) in [
            (put("b"), &[1][..]),
            (put("c"), &[1, 2]),
            (read(compare.range.clone()), &[1]),
            (read(KeyRange::from(&key("b"))), &[1, 2]),
        ] {
            let txn = Txn { compares: vec![compare.clone()], success: vec![op], ..Txn::default() };
            assert_eq!(touched([&txn], &map), places);
        }
    }

    proptest! {
        #[test]
        fn a_transaction_touches_the_partitions_that_have_a_key_of_one_of_its_ranges(
            splits in vec(2..30u8, 0..8),
            // Without an end it is one key.
            txns in vec(vec((1..30u8, proptest::option::of(1..31u8)), 0..5), 1..4),
        ) {
            let key = |byte| Key::new(vec![byte]).unwrap();
            // One after the other, so that places are not in the order of keys.
            let split = |map: PartitionMap, &at| map.split(&key(at), Revision::FIRST).unwrap_or(map);
            let map = splits.iter().fold(PartitionMap::default(), split);
            let read = |&(start, end): &(u8, Option<u8>)| Op::Range(RangeOp::of(match end {
                Some(end) => KeyRange::between(&key(start), key(end).bytes().clone()),
                None => KeyRange::single(&key(start)),
            }));
            let (mut batch, mut of_batch) = (Vec::new(), BTreeSet::new());
            for ranges in txns {
                let txn = Txn { failure: ranges.iter().map(read).collect(), ..Txn::default() };
                let keys = ranges.iter().flat_map(|&(start, end)| start..end.unwrap_or(start + 1));
                let mut places = BTreeSet::from_iter(keys.map(|byte| map.place_of(&[byte])));
                places.extend(places.is_empty().then_some(0));
                prop_assert_eq!(only_touched(&txn, &map), places.first().copied().filter(|_| places.len() == 1));
                batch.push(txn);
                of_batch.extend(places);
                prop_assert_eq!(touched(&batch, &map), Vec::from_iter(of_batch.iter().copied()));
            }
        }
    }
}
