use std::collections::BTreeMap;

use bytes::Bytes;
use engine::{Direction, KeySpan};

use super::*;
use crate::fs::Fs;
use crate::fs::sim::SimFs;
use crate::index::Siblings;

fn state(segments: u32) -> State {
    let fs = SimFs::default();
    let file = |id: u32| fs.create(&id.to_string()).unwrap();
    let segments: BTreeMap<_, _> = (1..=segments).map(|id| (id, Segment::new(file(id)))).collect();
    State::new(Index::new(Siblings::default()), segments, 0)
}

fn put(state: &mut State, seq: u64, key: &'static str, segment: u32) {
    let entry = Entry { segment, offset: seq as u32, value_len: 100, oldest: segment, inline: None };
    let change = Change { key: Bytes::from_static(key.as_bytes()), entry: Some(entry), deletion: None };
    state.apply(seq, change, false);
    state.applied = seq;
}

fn relocate(state: &mut State, key: &'static str, from: (u32, u32), to: (u32, u32)) {
    state.partly_copied.insert(from.0);
    state.relocate(&Move { key: Bytes::from_static(key.as_bytes()), from, to });
}

fn covers(state: &State, key: &str) -> (u32, u32) {
    state.cover(&state.index.get(key.as_bytes()).unwrap())
}

#[test]
fn a_deletion_covers_every_segment_that_holds_a_version() {
    let mut state = state(5);
    put(&mut state, 1, "key", 2);
    assert_eq!(covers(&state, "key"), (2, 2));
    put(&mut state, 2, "key", 4);
    assert_eq!(covers(&state, "key"), (2, 4));
    // Segment 2 goes: only from segment 4 on there are versions of a record put later.
    state.retire(2, 3);
    put(&mut state, 4, "key", 5);
    assert_eq!(covers(&state, "key"), (3, 5));
}

#[test]
fn a_deletion_covers_the_copy_left_behind_until_its_segment_is_retired() {
    let mut state = state(5);
    put(&mut state, 1, "key", 2);
    relocate(&mut state, "key", (2, 1), (5, 9));
    assert_eq!(covers(&state, "key"), (2, 5));
    assert_eq!(state.segments[&2].live, 0);
    state.retire(2, 2);
    assert_eq!(covers(&state, "key"), (5, 5));
}

#[test]
fn a_record_that_changed_meanwhile_is_not_moved_back() {
    let mut state = state(5);
    put(&mut state, 1, "key", 2);
    put(&mut state, 2, "key", 4);
    relocate(&mut state, "key", (2, 1), (5, 9));
    assert_eq!(state.index.get(b"key").unwrap().segment, 4);
}

#[test]
fn a_retired_file_stays_open_for_the_snapshots_before_only() {
    let mut state = state(3);
    put(&mut state, 1, "key", 2);
    let old = state.open_snapshot();
    state.retire(2, 2);
    state.applied = 2;
    let new = state.open_snapshot();
    assert!(state.forget_files().is_empty() && state.segments.contains_key(&2));
    state.close_snapshot(old);
    // Whoever has the lock closes nothing.
    assert!(state.forget_files().len() == 1 && !state.segments.contains_key(&2));
    state.close_snapshot(new);
}

#[test]
fn versions_are_kept_only_while_a_snapshot_needs_them() {
    let mut state = state(3);
    put(&mut state, 1, "key", 1);
    let first = state.open_snapshot();
    for seq in 2..100 {
        put(&mut state, seq, "key", 2);
    }
    assert_eq!(state.getter(first)(b"key").unwrap().segment, 1);
    assert_eq!(state.undo.len(), 1, "one snapshot needs one version of a key, however often it changes");
    state.close_snapshot(first);
    assert!(state.can_forget());
    state.forget(8);
    assert!(!state.can_forget());
    assert_eq!(state.undo.len(), 0);
}

#[test]
fn a_scan_counts_what_only_older_snapshots_need() {
    let mut state = state(1);
    let keys = ["a", "b", "c", "d", "e", "f"];
    (1..).zip(keys).for_each(|(seq, key)| put(&mut state, seq, key, 1));
    state.open_snapshot();
    for key in &keys[1..5] {
        let change = Change { key: Bytes::from_static(key.as_bytes()), entry: None, deletion: None };
        state.apply(7, change, false);
    }
    state.applied = 7;
    let newer = state.open_snapshot();
    for direction in [Direction::Forward, Direction::Backward] {
        let (mut found, mut steps) = (Vec::new(), 0);
        let mut rest = Some(KeySpan { start: Bytes::new(), end: None });
        while let Some(span) = rest {
            let step = state.scan(newer, &span, direction, (10, 2));
            found.extend(step.found.into_iter().map(|found| found.key));
            rest = step.rest;
            steps += 1;
        }
        found.sort();
        assert_eq!(found, ["a", "f"]);
        assert!(steps >= 3, "six keys in {steps} steps of two");
    }
}

#[test]
fn after_a_search_in_vain_more_has_to_die_before_the_next() {
    let config = Config::new("unused");
    let mut state = state(1);
    state.total_bytes = 3 * config.segment_bytes;
    assert!(state.wants_reclaim(&config));
    state.found_nothing_to_rewrite();
    state.total_bytes += config.segment_bytes / 4;
    assert!(!state.wants_reclaim(&config));
    state.total_bytes += 1;
    assert!(state.wants_reclaim(&config));
}
