use std::collections::BTreeMap;
use std::ops::ControlFlow;

use proptest::prelude::*;

use super::leaf::{LEAF_BYTES_MAX, LEAF_ROWS_MAX};
use super::*;

fn entry(number: u32) -> Entry {
    let inline = number.is_multiple_of(3).then(|| vec![7; (number % 41) as usize].into());
    let value_len = inline.as_ref().map_or(number, |value: &bytes::Bytes| value.len() as u32);
    Entry { segment: number % 1000, offset: number, value_len, oldest: (number % 1000) / 2, inline }
}

fn span(start: &[u8], end: Option<&[u8]>) -> KeySpan {
    KeySpan { start: Bytes::copy_from_slice(start), end: end.map(Bytes::copy_from_slice) }
}

fn visits(index: &Index, span: &KeySpan, direction: Direction) -> Vec<(Vec<u8>, Option<Entry>)> {
    let mut visits = Vec::new();
    let _ = index.scan(span, direction, |key, entry| {
        visits.push((key.to_vec(), entry));
        ControlFlow::Continue(())
    });
    visits
}

type Model = BTreeMap<Vec<u8>, Entry>;

fn assert_span(index: &Index, model: &Model, span: &KeySpan) {
    let is_inside = |key: &[u8]| *key >= *span.start && span.end.as_deref().is_none_or(|end| key < end);
    let backward = visits(index, span, Direction::Backward).into_iter().rev().collect();
    for visits in [visits(index, span, Direction::Forward), backward] {
        assert!(
            visits.is_sorted_by(|one, next| one.0 < next.0) && visits.iter().all(|(key, _)| is_inside(key))
        );
        let found = visits.iter().filter_map(|(key, entry)| Some((key, entry.as_ref()?)));
        assert!(found.eq(model.iter().filter(|(key, _)| is_inside(key))), "{span:?}");
    }
    let points = index.split_points(span, 1000);
    assert!(points.is_sorted_by(|one, next| one < next));
    assert!(points.iter().all(|point| *point != span.start && is_inside(point)));
}

fn built(model: &Model, siblings: &Siblings) -> Index {
    let mut builder = Builder::new(siblings.clone());
    model.iter().for_each(|(key, entry)| builder.push(key, entry));
    builder.finish()
}

/// None; neighbours; and prefixes that differ in length, have others between them, or nothing behind them.
fn siblings() -> impl Strategy<Value = Siblings> {
    let pairs: [(&[u8], &[u8]); 5] =
        [(&[], &[]), (&[0], &[1]), (&[0], &[255]), (&[0, 255], &[1]), (&[0], &[1, 255])];
    prop::sample::select(pairs.to_vec())
        .prop_map(|(lower, upper)| Siblings::new(lower.into(), upper.into()).unwrap_or_default())
}

/// Keys that share prefixes, are prefixes of each other, or are empty.
fn key() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        20 => prop::collection::vec(prop::sample::select(vec![0u8, 1, b'a', 255]), 0..5),
        40 => (prop::sample::select(vec![0u8, 1, 255]), 0..400u32).prop_map(|(kind, number)| {
            [&[kind], format!("/registry/pods/ns-{}/pod-{number}", number % 7).as_bytes()].concat()
        }),
        1 => (0..3u8, 0..6000usize).prop_map(|(byte, len)| vec![byte; len]),
    ]
}

#[derive(Clone, Debug)]
enum Step {
    Insert(Vec<u8>, u32),
    Remove(Vec<u8>),
    RemoveSpan(Vec<u8>, Vec<u8>),
    Build,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        300 => (key(), any::<u32>()).prop_map(|(key, number)| Step::Insert(key, number % (1 << 30))),
        100 => key().prop_map(Step::Remove),
        1 => (key(), key()).prop_map(|(one, other)| Step::RemoveSpan(one, other)),
        1 => Just(Step::Build),
    ]
}

fn insert(index: &mut Index, key: &[u8], entry: Entry) -> Option<Entry> {
    index.insert(key, entry, |_, _| ())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn an_index_behaves_as_an_ordered_map(
        steps in prop::collection::vec(step(), 1..3000),
        siblings in siblings(),
        spans in prop::collection::vec((key(), prop::option::of(key())), 8),
    ) {
        let mut index = Index::new(siblings.clone());
        let mut model = BTreeMap::new();
        for step in steps {
            match step {
                Step::Insert(key, number) => {
                    prop_assert_eq!(insert(&mut index, &key, entry(number)), model.insert(key, entry(number)));
                }
                Step::Remove(key) => prop_assert_eq!(index.remove(&key), model.remove(&key)),
                Step::RemoveSpan(one, other) => {
                    let (low, high) = if one <= other { (one, other) } else { (other, one) };
                    let keys: Vec<_> = model.range(low..high).map(|(key, _)| key.clone()).collect();
                    for key in keys {
                        prop_assert_eq!(index.remove(&key), model.remove(&key));
                    }
                }
                Step::Build => {
                    assert_span(&index, &model, &span(b"", None));
                    index = built(&model, &siblings);
                }
            }
        }
        for index in [index, built(&model, &siblings)] {
            assert_span(&index, &model, &span(b"", None));
            let mut get = index.getter();
            prop_assert!(model.iter().all(|(key, entry)| get(key).as_ref() == Some(entry)));
            for (start, end) in &spans {
                prop_assert_eq!(get(start), model.get(start).cloned());
                assert_span(&index, &model, &span(start, end.as_deref()));
            }
        }
    }
}

#[test]
fn siblings_lie_apart_and_in_order() {
    for (lower, upper) in [("", "a"), ("a", "a"), ("a", "ab"), ("ab", "a"), ("b", "a")] {
        assert_eq!(Siblings::new(lower.into(), upper.into()), None, "{lower} and {upper}");
    }
}

/// Objects with names of 64 bytes that have little in common: so many versions of each, and with `is_live` a record that names it.
fn objects(count: u64, versions: u64, is_live: bool) -> Index {
    let mut index = Index::new(Siblings::new("i".into(), "o".into()).unwrap());
    for revision in 0..count * versions {
        let name = format!("{:016x}", (revision % count).wrapping_mul(0x9e37_79b9_7f4a_7c15)).repeat(4);
        insert(&mut index, &[b"o", name.as_bytes(), &revision.to_be_bytes()].concat(), entry(1));
        if is_live {
            insert(&mut index, &[b"i", name.as_bytes()].concat(), entry(1));
        }
    }
    index
}

#[test]
fn a_name_is_in_memory_once_however_many_records_have_it() {
    let bytes_each = |versions, is_live| objects(2000, versions, is_live).memory() / 2000;
    let alone = bytes_each(1, false);
    assert!(bytes_each(1, true) < alone + 16 && bytes_each(11, false) < alone + 10 * 16);
}

#[test]
fn the_versions_of_a_key_that_is_longer_than_a_leaf_share_it_too() {
    let (mut index, name) = (Index::new(Siblings::default()), vec![b'k'; 2 * LEAF_BYTES_MAX]);
    for revision in 0..1000_u64 {
        insert(&mut index, &[&name[..], &revision.to_be_bytes()].concat(), entry(1));
    }
    assert!(index.memory() < 25 * name.len(), "{}", index.memory());
}

#[test]
fn a_scan_through_siblings_alone_can_be_stopped_on_its_way() {
    let index = objects(100, 16, false);
    for direction in [Direction::Forward, Direction::Backward] {
        let visits = visits(&index, &span(b"i", Some(b"j")), direction);
        assert_eq!(visits.len(), 100 * 16 / SIBLINGS_PASSED_MAX);
        assert!(visits.iter().all(|(_, entry)| entry.is_none()));
    }
}

#[test]
fn no_leaf_outgrows_its_bounds() {
    for index in [objects(3000, 1, true), objects(3, 1000, true)] {
        assert!(index.tree.leaves.values().all(|leaf| leaf.weight() <= LEAF_BYTES_MAX));
    }
}

#[test]
fn keys_in_order_fill_their_leaves_and_trimming_frees_them() {
    let mut index = Index::new(Siblings::default());
    for slot in 0..100_000u64 {
        insert(&mut index, &slot.to_be_bytes(), entry(1));
    }
    assert!(index.tree.leaves.len() <= 100_000 / LEAF_ROWS_MAX + 2, "{}", index.tree.leaves.len());
    for slot in 0..99_000u64 {
        index.remove(&slot.to_be_bytes());
    }
    assert!(index.tree.leaves.len() <= 1_000 / LEAF_ROWS_MAX + 3, "{}", index.tree.leaves.len());
}

#[test]
fn a_million_prefixed_keys_take_far_less_memory_than_their_bytes() {
    let mut index = Index::new(Siblings::default());
    let mut bytes = 0;
    for number in 0..30_000u64 {
        // Neighbours arrive far apart, as they do when names are random.
        let key = format!(
            "/registry/pods/namespace-{:03}/some-deployment-name-{:016x}-abcde",
            number % 100,
            number
        );
        bytes += key.len();
        let entry = Entry { segment: 9, offset: 1 << 25, value_len: 600, oldest: 9, inline: None };
        insert(&mut index, key.as_bytes(), entry);
    }
    assert!(index.memory() < bytes * 3 / 4, "{} of {bytes}", index.memory());
}

/// As when history is compacted: versions of each object have come beside it, and go again.
#[test]
fn leaves_give_back_the_room_of_what_was_removed() {
    let key = |number: u64, version: u64| {
        format!("/registry/pods/{:016x}/{version:08}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15))
    };
    let (mut aged, mut new) = (Index::new(Siblings::default()), Index::new(Siblings::default()));
    for (version, number) in (0..3).flat_map(|version| (0..3000).map(move |number| (version, number))) {
        insert(&mut aged, key(number, version).as_bytes(), entry(1));
    }
    for number in 0..3000 {
        assert!((0..2).all(|version| aged.remove(key(number, version).as_bytes()).is_some()));
        insert(&mut new, key(number, 2).as_bytes(), entry(1));
    }
    assert!(aged.memory() < new.memory() * 3 / 2, "{} and {}", aged.memory(), new.memory());
}
