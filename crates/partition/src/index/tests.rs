use std::collections::BTreeMap;

use model::{ChangeKind, LeaseId};
use proptest::prelude::*;

use super::*;

/// The states that the index must tell, each written out whole.
#[derive(Default)]
struct States(BTreeMap<Revision, BTreeMap<Key, KeyMeta>>);

impl States {
    fn at(&self, revision: Revision) -> BTreeMap<Key, KeyMeta> {
        self.0.range(..=revision).next_back().map(|(_, state)| state.clone()).unwrap_or_default()
    }
}

/// Keys that begin alike and others, some of them the beginning of the next, or different only in zeros at the end.
fn key(number: u16) -> Key {
    const ENDS: [&str; 8] = ["", "\0", "\0\0", "\0x", "\u{1}", "a", "a-and-more-than-eight-bytes", "~"];
    let (family, end) = (number / 8, ENDS[usize::from(number % 8)]);
    let prefix = if family % 8 == 0 { "/r" } else { "/registry/pods/" };
    Key::new(format!("{prefix}{family:03}{end}")).unwrap()
}

fn change(state: &BTreeMap<Key, KeyMeta>, key: Key, delete: bool, revision: Revision) -> Change {
    let before = state.get(&key);
    let previous = before.map_or(Revision::NONE, |meta| meta.mod_revision);
    let kind = if delete {
        ChangeKind::Delete
    } else {
        ChangeKind::Put(KeyMeta {
            create_revision: before.map_or(revision, |meta| meta.create_revision),
            mod_revision: revision,
            version: before.map_or(1, |meta| meta.version + 1),
            lease: LeaseId::NONE,
            value_len: 3,
        })
    };
    Change { revision, key, kind, previous }
}

fn step(state: &mut BTreeMap<Key, KeyMeta>, change: &Change) {
    match change.kind {
        ChangeKind::Put(meta) => drop(state.insert(change.key.clone(), meta)),
        ChangeKind::Delete => drop(state.remove(&change.key)),
    }
}

fn listed(index: &Index, range: &KeyRange, revision: Revision) -> Vec<(Key, KeyMeta)> {
    let mut found = Vec::new();
    index.visit(range, revision, |key, meta| {
        found.push((Key::new(key.to_vec()).unwrap(), meta));
        ControlFlow::Continue(())
    });
    found
}

fn assert_tells(index: &Index, state: &BTreeMap<Key, KeyMeta>, revision: Revision, bounds: (u16, u16)) {
    let some = KeyRange::between(&key(bounds.0), key(bounds.1).bytes().clone());
    for range in [KeyRange::all(), some, KeyRange::from(&key(bounds.0)), KeyRange::single(&key(bounds.1))] {
        let expected: Vec<_> = state
            .iter()
            .filter(|(key, _)| range.contains(key.as_slice()))
            .map(|(key, meta)| (key.clone(), *meta))
            .collect();
        assert_eq!(listed(index, &range, revision), expected, "{range:?} at {revision}");
        assert_eq!(index.count(&range, revision), expected.len(), "{range:?} at {revision}");
        let portions = std::iter::successors(Some(index.count_some(&range, revision, 0)), |(_, rest)| {
            Some(index.count_some(rest.as_ref()?, revision, 0))
        });
        assert_eq!(
            portions.map(|(count, _)| count).sum::<usize>(),
            expected.len(),
            "{range:?} at {revision}"
        );
        let every_nth = expected.iter().step_by(expected.len().div_ceil(7).max(1));
        let sample: Vec<_> = every_nth.map(|(key, _)| key.bytes().clone()).collect();
        assert_eq!(index.sample(&range, revision, 7), sample, "{range:?} at {revision}");
    }
    assert_eq!(index.at(key(bounds.0).as_slice(), revision), state.get(&key(bounds.0)).copied());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    /// Whatever was put, deleted, taken back and forgotten: every revision from the floor on is told exactly.
    #[test]
    fn the_index_tells_every_state_that_history_still_holds(
        steps in proptest::collection::vec((0..600u16, 0..10u8), 1..1500),
        bounds in (0..600u16, 0..600u16),
    ) {
        let mut index = Index::default();
        let (mut states, mut state, mut history) = (States::default(), BTreeMap::new(), Vec::new());
        let (mut revision, mut floor) = (Revision::FIRST, Revision::FIRST);
        for (number, action) in steps {
            let next = revision.next();
            let delete = action < 3;
            if delete && !state.contains_key(&key(number)) {
                continue;
            }
            let change = change(&state, key(number), delete, next);
            let replaced = index.apply(&change);
            prop_assert_eq!(replaced.version, state.get(&change.key).copied());
            if action == 9 {
                index.revert(&change);
                continue;
            }
            step(&mut state, &change);
            revision = next;
            states.0.insert(revision, state.clone());
            history.push(change);
            if action == 8 {
                let forgotten = history.remove(0);
                floor = forgotten.revision;
                index.forget(&forgotten);
            }
        }
        prop_assert_eq!(index.len(), state.len());
        for look in [floor, Revision::new((floor.get() + revision.get()) / 2), revision, Revision::MAX] {
            assert_tells(&index, &states.at(look), look, bounds);
        }
        for change in &history {
            index.forget(change);
        }
        assert_tells(&index, &state, revision, bounds);
        let entries: usize = index.blocks.iter().map(Block::len).sum();
        prop_assert_eq!(entries, state.len(), "nothing is left of what nobody can ask for");
    }
}

/// An owner that slept has begun something above the revisions that its successor was given.
#[test]
fn what_another_owner_has_done_below_a_pending_change_is_there_when_that_is_taken_back() {
    let revision = Revision::new;
    for exists in [true, false] {
        for (deletes, pending_deletes) in [(false, false), (true, false), (false, true), (true, true)] {
            let (mut index, mut state) = (Index::default(), BTreeMap::new());
            if exists {
                let old = change(&state, key(1), false, revision(2));
                index.apply(&old);
                step(&mut state, &old);
            }
            let pending = change(&state, key(1), pending_deletes, revision(7));
            index.apply(&pending);
            let others = change(&state, key(1), deletes, revision(5));
            let replaced = index.take_in(&others).unwrap();
            assert_eq!(replaced.version, state.get(&others.key).copied());
            assert_eq!(index.take_in(&others), None, "it is known now");
            step(&mut state, &others);
            for look in [5, 6] {
                assert_tells(&index, &state, revision(look), (1, 2));
            }
            index.revert(&pending);
            assert_eq!(index.len(), state.len());
            assert_tells(&index, &state, Revision::MAX, (1, 2));
            index.forget(&others);
            assert_tells(&index, &state, Revision::MAX, (1, 2));
        }
    }
}

/// Who measures often writes one key. This ends in a moment unless each version that goes costs as much as those that stay.
#[test]
fn a_key_that_is_written_all_the_time_forgets_one_version_with_each_write() {
    let (mut index, mut state, mut changes) = (Index::default(), BTreeMap::new(), Vec::new());
    for revision in 2..200_000 {
        let change = change(&state, key(1), false, Revision::new(revision));
        index.apply(&change);
        step(&mut state, &change);
        changes.push(change);
    }
    for change in &changes {
        index.forget(change);
        let told = index.at(change.key.as_slice(), change.revision).map(|meta| meta.mod_revision);
        assert_eq!(told, Some(change.revision), "what history begins with stays");
    }
    assert_eq!(index.at(key(1).as_slice(), Revision::new(199_998)), None);
}

#[test]
fn a_loaded_index_tells_what_was_loaded() {
    let mut state = BTreeMap::new();
    for number in 0..999 {
        let change = change(&state, key(number), false, Revision::new(i64::from(number) + 2));
        step(&mut state, &change);
    }
    let mut loader = Index::loader();
    for (key, meta) in &state {
        loader.add(key, *meta);
    }
    let index = loader.finish();
    assert_tells(&index, &state, Revision::new(1000), (10, 700));
    assert!(index.blocks.len() > 2);
}

/// Keys come and go in no order, so that blocks are split and joined in the middle of others.
#[test]
fn counts_are_right_while_blocks_come_and_go() {
    const KEYS: u16 = 6000;
    let (mut index, mut state, mut revision) = (Index::default(), BTreeMap::new(), Revision::FIRST);
    for (delete, stride) in [(false, 2411), (true, 7)] {
        let numbers: Vec<u16> =
            (0..u32::from(KEYS)).map(|at| (at * stride % u32::from(KEYS)) as u16).collect();
        for numbers in numbers.chunks(300) {
            let (before, state_before) = (revision, state.clone());
            let changes: Vec<Change> = (numbers.iter())
                .map(|number| {
                    revision = revision.next();
                    change(&state, key(*number), delete, revision)
                })
                .collect();
            for change in &changes {
                index.apply(change);
                step(&mut state, change);
            }
            assert_tells(&index, &state_before, before, (700, 5000));
            changes.iter().for_each(|change| index.forget(change));
            assert_tells(&index, &state, revision, (700, 5000));
        }
    }
}

#[test]
fn counts_are_right_when_a_block_goes_into_one_of_the_group_before() {
    let (mut index, mut state) = loaded();
    let mut revision = Revision::FIRST;
    // The fourth one stays too large for the third, which goes into the second.
    for (block, stay) in [(1, 200), (2, 10)] {
        let all = KeyRange::all();
        let block = &index.blocks[block];
        let key_at = |(at, _)| Key::new(block.key(at, &mut Vec::new()).to_vec()).unwrap();
        for key in block.versions_in(&all, Revision::MAX).skip(stay).map(key_at).collect::<Vec<_>>() {
            revision = revision.next();
            let change = change(&state, key, true, revision);
            index.apply(&change);
            index.forget(&change);
            step(&mut state, &change);
            assert_eq!(
                index.groups.count(0..2, revision),
                Some((index.blocks[0].live() + index.blocks[1].live(), 2))
            );
        }
    }
    assert_eq!(index.blocks[1].len(), 210);
}

/// An index of some blocks, and its state.
fn loaded() -> (Index, BTreeMap<Key, KeyMeta>) {
    let (mut loader, mut state) = (Index::loader(), BTreeMap::new());
    (0..6000)
        .for_each(|number| step(&mut state, &change(&BTreeMap::new(), key(number), false, Revision::FIRST)));
    state.iter().for_each(|(key, meta)| loader.add(key, *meta));
    (loader.finish(), state)
}

#[test]
fn a_count_takes_groups_of_blocks_at_once() {
    let (index, keys) = loaded();
    let steps_max = index.blocks.len() / 2 + 1;
    assert_eq!(index.count_some(&KeyRange::all(), Revision::FIRST, steps_max), (keys.len(), None));
}

#[test]
fn blocks_that_empty_are_joined() {
    let mut state = BTreeMap::new();
    let mut index = Index::default();
    let mut revision = Revision::FIRST;
    for delete in [false, true] {
        for number in 0..5000 {
            revision = revision.next();
            let change = change(&state, key(number), delete, revision);
            index.apply(&change);
            index.forget(&change);
            step(&mut state, &change);
            assert!(index.blocks.len() <= index.len() / 60 + 1);
        }
    }
    assert!(index.blocks.is_empty());
}

/// A short key among long ones that begin alike takes their common beginning away, and a long one comes among many short ones.
#[test]
fn no_block_is_large_however_long_the_keys_are() {
    let long =
        |number: u16, len: usize| Key::new([key(number).as_slice(), &vec![b'x'; len]].concat()).unwrap();
    let alike = (0..300).map(|number| Key::new(format!("{}{number}", "/r".repeat(2000))).unwrap());
    let keys: Vec<_> =
        alike.chain((0..900).map(key)).chain((0..40).map(|at| long(at * 21, 200_000))).collect();
    let (mut index, mut state, mut revision) = (Index::default(), BTreeMap::new(), Revision::FIRST);
    for delete in [false, true] {
        for key in &keys {
            revision = revision.next();
            let change = change(&state, key.clone(), delete, revision);
            index.apply(&change);
            index.forget(&change);
            step(&mut state, &change);
            assert!(!index.blocks.iter().any(Block::is_large));
        }
        let mut loader = Index::loader();
        state.iter().for_each(|(key, meta)| loader.add(key, *meta));
        let loaded = loader.finish();
        assert!(!loaded.blocks.iter().any(Block::is_large));
        for index in [&index, &loaded] {
            assert_tells(index, &state, revision, (10, 700));
            assert!(keys.iter().all(|key| index.newest(key.as_slice()) == state.get(key).copied()));
        }
    }
}
