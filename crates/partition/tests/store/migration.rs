//! A store that is copied while it is written to, by processes that end at any step, is in the end what its source is.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::SeededRandom;
use bytes::Bytes;
use engine::fault::{CommitFault, FaultEngine};
use engine::{Direction, Engine, KeySpan, MemoryEngine};
use layout::log::{PartitionId, Slot};
use layout::map::PartitionMap;
use model::{Change, ChangeKind, Key, KeyMeta, KeyRange, LeaseId, ReadRevision, Revision};
use partition::{
    Arrival, Copied, Ending, Import, ImportFailure, Migration, MigrationFailure, OpenFailure, Page,
};
use proptest::prelude::*;

use crate::common::{Machine, forgetful, key, space};

const CLUSTER: u64 = 0xc1;
const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

/// A source as a plain model: the changes of each revision from 2 on.
#[derive(Default)]
struct Source {
    history: Vec<Vec<Arrival>>,
}

impl Source {
    fn revision(&self) -> Revision {
        Revision::new(1 + i64::try_from(self.history.len()).unwrap())
    }

    /// Every key as of a revision.
    fn state(&self, at: Revision) -> BTreeMap<Key, Copied> {
        let mut state = BTreeMap::new();
        let through = usize::try_from(at.get() - 1).unwrap();
        for change in self.history[..through].iter().flatten() {
            match change {
                Arrival::Put(version) => drop(state.insert(version.key.clone(), version.clone())),
                Arrival::Delete(key, _) => drop(state.remove(key)),
            }
        }
        state
    }

    /// One transaction: puts where there is a value, deletions elsewhere.
    fn write(&mut self, ops: &BTreeMap<usize, Option<u8>>) {
        let (before, revision) = (self.state(self.revision()), self.revision().next());
        let mut changes = Vec::new();
        for (&at, value) in ops {
            let name = key(NAMES[at]);
            match (before.get(&name), value) {
                (old, Some(value)) => {
                    let value = Bytes::from(vec![*value; 1 + usize::from(*value)]);
                    let meta = KeyMeta {
                        create_revision: old.map_or(revision, |old| old.meta.create_revision),
                        mod_revision: revision,
                        version: old.map_or(1, |old| old.meta.version + 1),
                        lease: LeaseId(if at % 2 == 0 { 7 } else { 0 }),
                        value_len: u32::try_from(value.len()).unwrap(),
                    };
                    changes.push(Arrival::Put(Copied { key: name, meta, value }));
                }
                (Some(_), None) => changes.push(Arrival::Delete(name, revision)),
                (None, None) => {}
            }
        }
        if !changes.is_empty() {
            self.history.push(changes);
        }
    }

    fn page(&self, start: &Bytes, keys_max: usize) -> Page {
        let at = self.revision();
        let mut behind: Vec<Copied> = self.state(at).into_values().collect();
        behind.retain(|version| version.key.bytes() >= start);
        let rest = (behind.len() > keys_max).then(|| behind[keys_max - 1].key.successor());
        behind.truncate(keys_max);
        Page { versions: behind, at, rest }
    }

    fn changes(&self, watched: Revision, revisions_max: usize) -> (Vec<Arrival>, Revision) {
        let from = usize::try_from(watched.get() - 1).unwrap();
        let some: Vec<_> = self.history[from..].iter().take(revisions_max).collect();
        let through = Revision::new(watched.get() + i64::try_from(some.len()).unwrap());
        (some.into_iter().flatten().cloned().collect(), through)
    }

    /// What makes a store of it.
    fn ending(&self) -> Ending {
        let revision = self.revision();
        let before = self.state(revision.previous().max(Revision::FIRST));
        let newest = self.history.last().cloned().unwrap_or_default();
        let replaced = newest.iter().filter_map(|change| before.get(change.key())).cloned();
        let change = |change: &Arrival| Change {
            revision,
            key: change.key().clone(),
            kind: match change {
                Arrival::Put(version) => ChangeKind::Put(version.meta),
                Arrival::Delete(..) => ChangeKind::Delete,
            },
            previous: before.get(change.key()).map_or(Revision::NONE, |old| old.meta.mod_revision),
        };
        Ending {
            revision,
            leases: vec![(LeaseId(7), 60)],
            changes: newest.iter().map(change).collect(),
            replaced: replaced.collect(),
            partitions: PartitionMap::default(),
        }
    }

    /// The same, split before these names.
    fn ending_split(&self, splits: &[&str]) -> Ending {
        let keys: Vec<Key> = splits.iter().map(|name| key(name)).collect();
        Ending { partitions: PartitionMap::split_at(&keys).unwrap(), ..self.ending() }
    }
}

async fn open(engine: &Arc<impl Engine>) -> Result<Migration, MigrationFailure> {
    let engine: Arc<dyn Engine> = engine.clone();
    Migration::open(engine, &SeededRandom::new(5), space(), CLUSTER).await
}

async fn copy_page(migration: &mut Migration, source: &Source, keys_max: usize) {
    if let Some(start) = migration.rest().cloned() {
        migration.page(source.page(&start, keys_max)).await.unwrap();
    }
}

async fn carry_over(migration: &mut Migration, source: &Source, revisions_max: usize) {
    let (changes, through) = source.changes(migration.state().watched, revisions_max);
    migration.changes(changes, through).await.unwrap();
}

async fn copy_all(migration: &mut Migration, source: &Source) {
    while migration.rest().is_some() {
        copy_page(migration, source, 2).await;
    }
    carry_over(migration, source, usize::MAX).await;
    assert!(migration.is_of_one_revision());
    assert_eq!(migration.state().watched, source.revision());
    let page = source.page(&Bytes::new(), usize::MAX);
    assert_eq!(migration.difference(&Bytes::new(), &page).await.unwrap(), None);
}

/// How many partitions have slots.
async fn logs(engine: &MemoryEngine) -> usize {
    let (snapshot, mut logs) = (engine.snapshot().await.unwrap(), 0);
    for partition in (0..8).map(PartitionId) {
        let span = KeySpan::from(space().log_span(partition, Slot(0)));
        logs += usize::from(snapshot.first(span, Direction::Forward, false).await.unwrap().is_some());
    }
    logs
}

/// A server on the new store serves what the source has, and tells what its newest revision did.
async fn is_as_source(engine: Arc<MemoryEngine>, source: &Source) {
    let machine = Machine::on(engine, forgetful()).await;
    let revision = source.revision();
    let expected: Vec<Copied> = source.state(revision).into_values().collect();
    let view = machine.store.keys.view(ReadRevision::Latest).await.unwrap();
    assert_eq!(view.revision(), revision);
    let facts = view.facts(&KeyRange::all(), 1000).await.unwrap().keys;
    let named: Vec<_> = facts.iter().map(|(key, meta)| (key.bytes().clone(), meta.mod_revision)).collect();
    let values = view.versions(&named).await.unwrap();
    let served = facts.into_iter().zip(values).map(|((key, meta), version)| {
        let value = layout::object::value_of(&version).unwrap();
        Copied { key, meta, value }
    });
    assert_eq!(served.collect::<Vec<_>>(), expected);
    // Nothing but the newest versions, and what the newest revision replaced or deleted.
    let ending = source.ending();
    let deleted = ending.changes.iter().filter(|change| change.kind == ChangeKind::Delete).count();
    let objects = machine.objects().await.len();
    assert!(objects <= expected.len() + ending.replaced.len() + deleted, "{objects} objects");
    assert_eq!(machine.store.system.leases().len(), 1);
    if revision > Revision::FIRST {
        let told = machine.store.keys.events(revision, &KeyRange::all()).await.unwrap().events;
        let told: Vec<_> = told.iter().map(|event| event.change.clone()).collect();
        assert_eq!(told, ending.changes);
    }
    let restarted = machine.restart().await;
    assert_eq!(restarted.store.keys.revision(), revision);
}

#[derive(Clone, Debug)]
enum Action {
    Write(BTreeMap<usize, Option<u8>>),
    Page(usize),
    Changes(usize),
    /// The process ends, and another one goes on.
    Restart,
    /// The source has compacted what was not carried over yet.
    CopyAnew,
    /// Everything was written, with these splits, but what makes it a store.
    BreakOffAtTheEnd(Vec<&'static str>),
    /// The same, and the process takes it back itself.
    TakeBack(Vec<&'static str>),
}

fn any_splits() -> impl Strategy<Value = Vec<&'static str>> {
    proptest::sample::subsequence(NAMES.to_vec(), 0..4)
}

fn any_action() -> impl Strategy<Value = Action> {
    let ops = proptest::collection::btree_map(0..NAMES.len(), proptest::option::of(any::<u8>()), 1..4);
    prop_oneof![
        6 => ops.prop_map(Action::Write),
        4 => (1..4_usize).prop_map(Action::Page),
        4 => (1..4_usize).prop_map(Action::Changes),
        2 => Just(Action::Restart),
        1 => Just(Action::CopyAnew),
        1 => any_splits().prop_map(Action::BreakOffAtTheEnd),
        1 => any_splits().prop_map(Action::TakeBack),
    ]
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn what_is_copied_under_writes_and_restarts_is_in_the_end_what_the_source_has(
        before in proptest::collection::vec(
            proptest::collection::btree_map(0..NAMES.len(), proptest::option::of(any::<u8>()), 1..4), 0..12),
        actions in proptest::collection::vec(any_action(), 0..40),
        splits in any_splits(),
    ) {
        runtime().block_on(async {
            let engine = Arc::new(MemoryEngine::new());
            let mut source = Source::default();
            before.iter().for_each(|ops| source.write(ops));
            let mut migration = open(&engine).await.unwrap();
            migration.start(source.revision()).await.unwrap();
            for action in actions {
                match action {
                    Action::Write(ops) => source.write(&ops),
                    Action::Page(keys_max) => copy_page(&mut migration, &source, keys_max).await,
                    Action::Changes(revisions_max) => carry_over(&mut migration, &source, revisions_max).await,
                    Action::Restart => {
                        let state = migration.state().clone();
                        drop(migration);
                        migration = open(&engine).await.unwrap();
                        assert_eq!(*migration.state(), state);
                    }
                    Action::CopyAnew => migration.start(source.revision()).await.unwrap(),
                    Action::TakeBack(splits) => {
                        copy_all(&mut migration, &source).await;
                        let ready = migration.end(source.ending_split(&splits)).await.unwrap();
                        migration.take_back(ready).await.unwrap();
                    }
                    Action::BreakOffAtTheEnd(splits) => {
                        copy_all(&mut migration, &source).await;
                        drop(migration.end(source.ending_split(&splits)).await.unwrap());
                        migration = open(&engine).await.unwrap();
                        assert!(!migration.state().is_ending);
                    }
                }
            }
            copy_all(&mut migration, &source).await;
            migration.end(source.ending_split(&splits)).await.unwrap().found().await.unwrap();
            assert_eq!(logs(&engine).await, 2 + splits.len(), "with that of the system, and none of an earlier end");
            is_as_source(engine, &source).await;
        });
    }
}

fn filled() -> Source {
    let mut source = Source::default();
    for at in 0..NAMES.len() {
        source.write(&BTreeMap::from([(at, Some(1))]));
    }
    source
}

#[tokio::test]
async fn no_server_starts_before_the_end_and_only_a_migration_goes_on() {
    let engine = Arc::new(MemoryEngine::new());
    let source = filled();
    let mut migration = open(&engine).await.unwrap();
    migration.start(source.revision()).await.unwrap();
    copy_all(&mut migration, &source).await;
    let ready = migration.end(source.ending()).await.unwrap();
    let opened = Machine::try_on(engine.clone(), forgetful()).await.err();
    assert_eq!(opened, Some(OpenFailure::Unfinished));
    let import = Import::begin(engine.clone(), &SeededRandom::new(6), space()).await.err();
    assert_eq!(import, Some(ImportFailure::Unfinished));
    let other = Migration::open(engine.clone(), &SeededRandom::new(6), space(), 0xbad).await.err();
    assert_eq!(other, Some(MigrationFailure::OtherSource { begun: CLUSTER, found: 0xbad }));
    ready.found().await.unwrap();
    let again = open(&engine).await.err();
    assert_eq!(again, Some(MigrationFailure::Occupied(ImportFailure::NotEmpty)));
    is_as_source(engine, &source).await;
}

#[tokio::test]
async fn what_an_import_has_left_is_not_gone_on_with() {
    let engine = Arc::new(MemoryEngine::new());
    drop(Import::begin(engine.clone(), &SeededRandom::new(5), space()).await.unwrap());
    let refused = open(&engine).await.err();
    assert_eq!(refused, Some(MigrationFailure::Occupied(ImportFailure::Unfinished)));
}

#[tokio::test]
async fn of_two_at_the_same_place_the_first_one_fails_for_certain() {
    let engine = Arc::new(MemoryEngine::new());
    let source = filled();
    let mut first = open(&engine).await.unwrap();
    first.start(source.revision()).await.unwrap();
    copy_page(&mut first, &source, 2).await;
    let mut second = open(&engine).await.unwrap();
    let start = first.rest().cloned().unwrap();
    assert_eq!(first.page(source.page(&start, 2)).await, Err(MigrationFailure::Rival));
    copy_all(&mut second, &source).await;
    assert_eq!(first.start(Revision::new(1)).await, Err(MigrationFailure::Over), "nor later");
    let mut third = open(&engine).await.unwrap();
    let ready = second.end(source.ending()).await.err();
    assert_eq!(ready, Some(MigrationFailure::Rival), "nor at the end");
    carry_over(&mut third, &source, 1).await;
    third.end(source.ending()).await.unwrap().found().await.unwrap();
    is_as_source(engine, &source).await;
}

#[tokio::test]
async fn who_has_slept_while_another_one_ended_changes_nothing_in_the_store() {
    let engine = Arc::new(MemoryEngine::new());
    let mut source = filled();
    let mut asleep = open(&engine).await.unwrap();
    asleep.start(source.revision()).await.unwrap();
    copy_all(&mut asleep, &source).await;
    let mut other = open(&engine).await.unwrap();
    other.end(source.ending()).await.unwrap().found().await.unwrap();
    is_as_source(engine.clone(), &source).await;
    let moved = source.revision();
    source.write(&BTreeMap::from([(0, Some(9))]));
    let (changes, through) = source.changes(moved, 1);
    assert_eq!(asleep.changes(changes, through).await, Err(MigrationFailure::Rival));
}

#[tokio::test]
async fn a_batch_of_a_dead_process_that_arrives_late_changes_nothing() {
    let memory = Arc::new(MemoryEngine::new());
    let slow = Arc::new(FaultEngine::new(memory.clone()));
    let source = filled();
    let mut first = open(&slow).await.unwrap();
    first.start(source.revision()).await.unwrap();
    let hold = slow.hold_next_commit();
    let old_page = source.page(&Bytes::new(), 6);
    let mut source = source;
    let (late, ()) = tokio::join!(first.page(old_page), async {
        hold.reached().await;
        let mut second = open(&memory).await.unwrap();
        source.write(&BTreeMap::from([(0, None), (1, Some(2))]));
        copy_all(&mut second, &source).await;
        // The steps between have come and gone.
        source.write(&BTreeMap::from([(2, None)]));
        carry_over(&mut second, &source, 1).await;
        hold.release();
    });
    assert_eq!(late, Err(MigrationFailure::Rival));
    let mut third = open(&memory).await.unwrap();
    copy_all(&mut third, &source).await;
    third.end(source.ending()).await.unwrap().found().await.unwrap();
    is_as_source(memory, &source).await;
}

#[tokio::test]
async fn who_comes_while_another_one_goes_on_or_ends_withdraws() {
    for ends in [false, true] {
        let memory = Arc::new(MemoryEngine::new());
        let slow = Arc::new(FaultEngine::new(memory.clone()));
        let source = filled();
        let mut first = open(&memory).await.unwrap();
        first.start(source.revision()).await.unwrap();
        let hold = slow.hold_next_commit();
        let (second, first) = tokio::join!(open(&slow), async {
            hold.reached().await;
            copy_all(&mut first, &source).await;
            // The second one has seen a step that is gone by now, and the one after it too.
            let mut first = Some(first);
            if ends {
                let ready = first.take().unwrap().end(source.ending()).await.unwrap();
                ready.found().await.unwrap();
            }
            hold.release();
            first
        });
        assert_eq!(second.err(), Some(MigrationFailure::Rival));
        if let Some(mut first) = first {
            copy_all(&mut first, &source).await;
            first.end(source.ending()).await.unwrap().found().await.unwrap();
        }
        is_as_source(memory, &source).await;
    }
}

#[tokio::test]
async fn a_key_that_one_revision_puts_and_deletes_is_gone_though_the_two_come_apart() {
    let (engine, mut source) = (Arc::new(MemoryEngine::new()), Source::default());
    let mut migration = open(&engine).await.unwrap();
    migration.start(source.revision()).await.unwrap();
    copy_all(&mut migration, &source).await;
    source.write(&[(0, Some(1))].into());
    let (put, revision) = source.changes(Revision::FIRST, 1);
    migration.changes(put, revision.previous()).await.unwrap();
    migration.changes(vec![Arrival::Delete(key("a"), revision)], revision).await.unwrap();
    let nothing = Page { versions: Vec::new(), at: revision, rest: None };
    assert_eq!(migration.difference(&Bytes::new(), &nothing).await, Ok(None));
}

#[tokio::test]
async fn a_process_finds_out_whether_another_one_has_gone_on_also_after_its_own_end() {
    let (engine, source) = (Arc::new(MemoryEngine::new()), Source::default());
    let mut first = open(&engine).await.unwrap();
    first.start(source.revision()).await.unwrap();
    copy_all(&mut first, &source).await;
    assert_eq!(first.is_superseded().await, Ok(false));
    let mut second = open(&engine).await.unwrap();
    assert_eq!(first.is_superseded().await, Ok(true));
    drop(second.end(source.ending()).await.unwrap());
    assert_eq!(second.is_superseded().await, Ok(false));
    open(&engine).await.unwrap().end(source.ending()).await.unwrap().found().await.unwrap();
    assert_eq!((first.is_superseded().await, second.is_superseded().await), (Ok(true), Ok(true)));
}

/// One that has copied all, of a source that has changed since.
async fn one_change_behind(engine: &Arc<FaultEngine>) -> (Migration, Source, (Vec<Arrival>, Revision)) {
    let (mut migration, mut source) = (open(engine).await.unwrap(), filled());
    migration.start(source.revision()).await.unwrap();
    copy_all(&mut migration, &source).await;
    source.write(&[(0, Some(9))].into());
    let change = source.changes(migration.state().watched, 1);
    (migration, source, change)
}

#[tokio::test]
async fn who_has_slept_stays_fenced_by_one_that_got_no_further_than_its_claim() {
    let engine = Arc::new(FaultEngine::new(Arc::new(MemoryEngine::new())));
    let (mut asleep, _, (changes, through)) = one_change_behind(&engine).await;
    engine.script_commits([CommitFault::UndeterminedApplied]);
    assert!(open(&engine).await.is_err());
    open(&engine).await.unwrap().end(filled().ending()).await.unwrap().found().await.unwrap();
    assert_eq!(asleep.changes(changes, through).await, Err(MigrationFailure::Rival));
}

#[tokio::test]
async fn a_step_without_an_answer_is_gone_on_from_unless_another_one_has() {
    let faults = [CommitFault::UndeterminedApplied, CommitFault::UndeterminedNotApplied];
    for (fault, has_rival) in faults.into_iter().flat_map(|fault| [(fault, false), (fault, true)]) {
        let memory = Arc::new(MemoryEngine::new());
        let engine = Arc::new(FaultEngine::new(memory.clone()));
        let (mut migration, source, (changes, through)) = one_change_behind(&engine).await;
        engine.script_commits([fault]);
        assert!(migration.changes(changes, through).await.unwrap_err().may_pass());
        if has_rival {
            let mut rival = open(&memory).await.unwrap();
            copy_all(&mut rival, &source).await;
            rival.start(through).await.unwrap();
            let goes_on = async { migration.recover().await.and(migration.start(through).await) };
            assert_eq!(goes_on.await, Err(MigrationFailure::Rival), "{fault:?}");
            migration = rival;
        }
        migration.recover().await.unwrap();
        copy_all(&mut migration, &source).await;
        migration.end(source.ending()).await.unwrap().found().await.unwrap();
        is_as_source(memory, &source).await;
    }
}

#[tokio::test]
async fn a_claim_that_came_too_late_and_stays_supersedes_nobody() {
    let (engine, source) = (Arc::new(FaultEngine::new(Arc::new(MemoryEngine::new()))), filled());
    let (mut first, claim) = (open(&engine).await.unwrap(), engine.hold_next_commit());
    let (second, ()) = tokio::join!(open(&engine), async {
        claim.reached().await;
        first.start(source.revision()).await.unwrap();
        copy_all(&mut first, &source).await;
        claim.release();
    });
    assert_eq!((second.err(), first.is_superseded().await), (Some(MigrationFailure::Rival), Ok(false)));
}
