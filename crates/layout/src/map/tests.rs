use proptest::prelude::*;

use super::*;

fn key(text: &str) -> Key {
    Key::new(text.to_owned()).unwrap()
}

fn of(id: u32, start: &'static str, parent: Option<(u32, i64)>) -> Partition {
    let parent = parent.map(|(parent, newest)| (PartitionId(parent), Revision::new(newest)));
    Partition { id: PartitionId(id), start: start.into(), parent }
}

/// A map as it was first, and after each split; the revision of the n-th is n times ten.
fn history(first: &[Key], later: &[Key]) -> Vec<PartitionMap> {
    let mut maps = vec![PartitionMap::split_at(first).unwrap()];
    for (at, split) in later.iter().enumerate() {
        let revision = Revision::new(10 * (at as i64 + 1));
        if let Ok(next) = maps.last().unwrap().split(split, revision) {
            maps.push(next);
        }
    }
    maps
}

proptest! {
    #[test]
    fn a_map_reads_back_and_every_key_belongs_to_the_partition_whose_range_holds_it(
        splits in proptest::collection::btree_set("[a-f]{1,3}", 0..6),
        later in proptest::collection::vec("[a-f]{1,3}", 0..6),
        keys in proptest::collection::vec("[a-f]{1,3}", 1..20),
        (start, end) in ("[a-f]{1,3}", "[a-f]{1,3}"),
    ) {
        let splits: Vec<Key> = splits.iter().map(|split| key(split)).collect();
        let later: Vec<Key> = later.iter().map(|split| key(split)).collect();
        let map = history(&splits, &later).pop().unwrap();
        let space = KeySpace::new("blue").unwrap();
        prop_assert_eq!(space.decode_partitions(&space.encode_partitions(&map)), Ok(map.clone()));
        let range = KeyRange::between(&key(&start), end);
        let overlapping: Vec<usize> = map.overlapping(&range).collect();
        for name in keys {
            let inside: Vec<_> =
                (0..map.count()).filter(|&place| map.range(place).contains(name.as_bytes())).collect();
            prop_assert_eq!(inside, vec![map.place_of(name.as_bytes())]);
            if range.contains(name.as_bytes()) {
                prop_assert!(overlapping.contains(&map.place_of(name.as_bytes())));
            }
        }
        for place in overlapping {
            prop_assert!(map.range(place).overlaps(&range));
        }
    }

    #[test]
    fn a_map_knows_in_whose_log_a_change_was_written(
        splits in proptest::collection::btree_set("[a-f]{1,3}", 0..4),
        later in proptest::collection::vec("[a-f]{1,3}", 1..8),
        name in "[a-f]{1,3}",
        end in "[a-f]{1,3}",
    ) {
        let splits: Vec<Key> = splits.iter().map(|split| key(split)).collect();
        let later: Vec<Key> = later.iter().map(|split| key(split)).collect();
        let (mut place, mut written) = (0, Vec::new());
        let mut map = PartitionMap::split_at(&splits).unwrap();
        // A write at each revision, and a split after each tenth.
        for (at, split) in later.iter().enumerate() {
            for revision in 10 * at + 1..=10 * at + 10 {
                place = map.place_of(name.as_bytes());
                written.push((Revision::new(revision as i64), place));
            }
            map = map.split(split, Revision::new(10 * at as i64 + 10)).unwrap_or(map);
        }
        let range = KeyRange::between(&key(&name), end);
        for (revision, place) in &written {
            prop_assert_eq!(map.place_at(name.as_bytes(), *revision), *place);
            if !range.is_empty() {
                prop_assert!(map.logs_of(&range, *revision).contains(place));
            }
        }
        prop_assert!(place < map.count());
    }
}

#[test]
fn what_is_split_keeps_its_place_and_its_lower_part() {
    let maps = history(&[key("m")], &[key("f"), key("c"), key("t")]);
    let last = maps.last().unwrap();
    let starts = ["", "c", "f", "m", "t"];
    assert_eq!(last.by_keys().collect::<Vec<_>>(), [0, 3, 2, 1, 4]);
    assert_eq!(last.splits().collect::<Vec<_>>(), starts[1..].iter().collect::<Vec<_>>());
    assert_eq!(last.parent(3), Some((0, Revision::new(20))));
    assert_eq!(last.range(0), KeyRange::below("c"));
    // The keys from "f" to "m" came from the first one, those from "c" to "f" too, later.
    assert_eq!(last.place_at(b"g", Revision::new(10)), 0);
    assert_eq!(last.place_at(b"g", Revision::new(11)), 2);
    assert_eq!(last.place_at(b"d", Revision::new(20)), 0);
    let pair = KeyRange::between(&key("d"), "g");
    assert_eq!(last.logs_of(&pair, Revision::new(21)), BTreeSet::from([2, 3]));
    assert_eq!(last.logs_of(&pair, Revision::new(20)), BTreeSet::from([0, 2, 3]));
}

#[test]
fn a_split_where_a_partition_begins_is_refused() {
    let map = PartitionMap::split_at(&[key("m")]).unwrap();
    assert_eq!(map.split(&key("m"), Revision::FIRST), Err(BadSplits::There(key("m"))));
    assert_eq!(map.split(&key("\0"), Revision::FIRST), Err(BadSplits::There(key("\0"))), "no key is lower");
    let many: Vec<Key> = (1..PARTITIONS_MAX).map(|number| key(&format!("{number:08}"))).collect();
    let full = PartitionMap::split_at(&many).unwrap();
    assert_eq!(full.split(&key("x"), Revision::FIRST), Err(BadSplits::Number(PARTITIONS_MAX)));
}

#[test]
fn splits_that_do_not_ascend_are_refused() {
    let refused = PartitionMap::split_at(&[key("b"), key("a")]).unwrap_err();
    assert_eq!(refused, BadSplits::Order(key("b"), key("a")));
    assert!(PartitionMap::split_at(&[key("a"), key("a")]).is_err());
    let many: Vec<Key> = (0..PARTITIONS_MAX).map(|number| key(&format!("{number:08}"))).collect();
    assert_eq!(PartitionMap::split_at(&many), Err(BadSplits::Number(PARTITIONS_MAX)));
}

#[test]
fn a_map_that_leaves_keys_or_numbers_out_is_damage() {
    let space = KeySpace::new("blue").unwrap();
    for partitions in [
        vec![of(1, "a", None)],
        vec![],
        vec![of(2, "", None)],
        vec![of(1, "", None), of(3, "a", None)],
        vec![of(1, "", None), of(1, "a", None)],
        vec![of(0, "", None), of(2, "a", None)],
        vec![of(1, "", None), of(2, "a", Some((2, 5)))],
    ] {
        let map = PartitionMap::of(partitions);
        assert!(space.decode_partitions(&space.encode_partitions(&map)).is_err(), "{map:?}");
    }
}

#[test]
fn a_border_does_not_keep_the_memory_that_its_key_lay_in() {
    let event = bytes::Bytes::from(vec![b'k'; 1000]);
    let _map = PartitionMap::default().split(&Key::new(event.slice(..3)).unwrap(), Revision::FIRST).unwrap();
    assert!(event.is_unique());
}
