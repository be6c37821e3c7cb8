//! Founding a store with the state of another one that is served and written to meanwhile.
//!
//! Keys are copied page by page, each page as it is when it is read; between two pages come the changes of what is copied
//! already. So the copy is of no single revision while it lasts. It is of one when all is copied, and every change through
//! the newest revision of a page has come.
//!
//! Each batch has a record with it that says how far the copy is ([`Moving`]): whenever this process ends, what it has left
//! can be gone on with. No server starts on it before [`Ready::found`].

mod batch;
mod ending;
mod steps;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use base::Random;
use bytes::Bytes;
use engine::{Batch, CommitError, Engine, KeySpan, Scan, Snapshot};
use layout::KeySpace;
use layout::meta::{Identity, Moving, UNFINISHED};
use model::{Key, KeyMeta, KeyRange, Revision};
use thiserror::Error;

use crate::error::ReadFailure;
use crate::import::{ImportFailure, KeyTooLong, batch_bytes_max, check_key, occupied};
use batch::Unit;
pub use ending::{Ending, Ready};
pub(crate) use steps::Steps;

/// So many records are read at a time.
const MIGRATION_RECORDS_PER_PAGE_MAX: usize = 2048;
/// And about so many bytes of them.
const BYTES_PER_PAGE: usize = 4 << 20;
/// So many changes are carried over in one batch: each takes three records at most.
const CHANGES_PER_STEP_MAX: usize = 512;

/// Why a migration does not go on. What is there can be gone on with, unless the failure says otherwise.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum MigrationFailure {
    /// There is something else.
    #[error(transparent)]
    Occupied(ImportFailure),
    /// What is here was begun from another store.
    #[error(
        "a migration was begun here from the cluster {begun:x}, and this is {found:x}: give the endpoints of that one"
    )]
    OtherSource {
        /// The cluster that it was begun from.
        begun: u64,
        /// The one that was given.
        found: u64,
    },
    /// Another process writes to the same place.
    #[error("another migration works on this place: only one can")]
    Rival,
    /// A step failed before, or was not waited for: only [`Migration::open`] goes on.
    #[error("the migration was broken off: begin it again, and it goes on")]
    Over,
    /// The engine would not take a key.
    #[error("{0}: delete it in the source, put any other key, compact the source there, and run this again")]
    Key(#[from] KeyTooLong),
    /// It could not be read, or is damaged.
    #[error("what is copied cannot be read: {0}")]
    Read(#[from] ReadFailure),
    /// The engine did not take it.
    #[error("the engine does not take what is copied: {0}")]
    Write(CommitError),
}

impl MigrationFailure {
    /// Whether the engine was away or busy, or its answer was lost.
    pub fn may_pass(&self) -> bool {
        matches!(
            self,
            MigrationFailure::Read(ReadFailure::Unavailable(_))
                | MigrationFailure::Write(CommitError::Unavailable(_) | CommitError::Undetermined(_))
        )
    }

    pub(crate) fn of_commit(error: CommitError) -> MigrationFailure {
        match error {
            CommitError::Conflict { .. } => MigrationFailure::Rival,
            error => MigrationFailure::Write(error),
        }
    }
}

impl From<engine::ReadError> for MigrationFailure {
    fn from(error: engine::ReadError) -> MigrationFailure {
        MigrationFailure::Read(error.into())
    }
}

impl From<layout::Damaged> for MigrationFailure {
    fn from(damaged: layout::Damaged) -> MigrationFailure {
        MigrationFailure::Read(damaged.into())
    }
}

/// A key in one of its versions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Copied {
    /// The key.
    pub key: Key,
    /// What is known of the version; of the same length as `value`.
    pub meta: KeyMeta,
    /// The value.
    pub value: Bytes,
}

/// All live keys of a part of the source, as they were at one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// The keys, in their order.
    pub versions: Vec<Copied>,
    /// The revision.
    pub at: Revision,
    /// Where the next page begins; `None` when this is the last one.
    pub rest: Option<Key>,
}

/// A change of the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Arrival {
    /// The key was put.
    Put(Copied),
    /// The key was deleted by this revision.
    Delete(Key, Revision),
}

impl Arrival {
    /// The key that was changed.
    pub fn key(&self) -> &Key {
        match self {
            Arrival::Put(Copied { key, .. }) | Arrival::Delete(key, _) => key,
        }
    }

    /// The bytes of its key and its value.
    pub fn bytes(&self) -> usize {
        match self {
            Arrival::Put(Copied { key, value, .. }) => key.as_slice().len() + value.len(),
            Arrival::Delete(key, _) => key.as_slice().len(),
        }
    }

    /// The revision that changed it.
    pub fn revision(&self) -> Revision {
        match self {
            Arrival::Put(Copied { meta, .. }) => meta.mod_revision,
            Arrival::Delete(_, revision) => *revision,
        }
    }
}

/// A store that is being copied from another one.
pub struct Migration {
    engine: Arc<dyn Engine>,
    space: KeySpace,
    cluster_id: u64,
    steps: Steps,
    /// A step failed: another process may have made it meanwhile.
    is_over: bool,
    /// The batch of that step.
    failed: Option<Batch>,
}

impl Migration {
    /// What a migration has left in what `snapshot` shows: none where nothing is under the prefix of `space`. Anything else
    /// that is there is a failure.
    pub async fn look(snapshot: &dyn Snapshot, space: &KeySpace) -> Result<Option<Moving>, MigrationFailure> {
        Ok(left(snapshot, space).await?.map(|(_, steps)| steps.state().clone()))
    }

    /// Begins to copy the cluster `source`, or goes on with what is there of it. Whoever else was at it fails at its next
    /// step.
    pub async fn open(
        engine: Arc<dyn Engine>,
        random: &dyn Random,
        space: KeySpace,
        source: u64,
    ) -> Result<Migration, MigrationFailure> {
        let Some((cluster_id, steps)) = left(engine.snapshot().await?.as_ref(), &space).await? else {
            return Migration::begin(engine, random, space, source).await;
        };
        let begun = steps.state().source;
        if begun != source {
            return Err(MigrationFailure::OtherSource { begun, found: source });
        }
        let mut migration = Migration { engine, space, cluster_id, steps, is_over: false, failed: None };
        let mut batch = Batch::new();
        migration.steps.claim(&migration.space, &mut batch);
        migration.commit(batch).await?;
        migration.is_alone().await?;
        // So the claim is not the last step, and others can tell it from their own.
        migration.step(Batch::new(), migration.state().clone()).await?;
        if migration.state().is_ending {
            migration.delete_all_replaced().await?;
            migration.take_back_rest().await?;
        }
        Ok(migration)
    }

    async fn begin(
        engine: Arc<dyn Engine>,
        random: &dyn Random,
        space: KeySpace,
        source: u64,
    ) -> Result<Migration, MigrationFailure> {
        let cluster_id = random.next_u64().max(1);
        let identity = Identity { format: UNFINISHED, cluster_id };
        let state = Moving { source, rest: Some(Bytes::new()), ..Moving::default() };
        let mut batch = Batch::new();
        batch.insert(space.identity_key(), space.encode_identity(identity));
        let steps = Steps::first(state, &space, &mut batch);
        let migration = Migration { engine, space, cluster_id, steps, is_over: false, failed: None };
        migration.commit(batch).await?;
        Ok(migration)
    }

    /// Between the look and the claim another process may have gone on, and even have ended.
    async fn is_alone(&self) -> Result<(), MigrationFailure> {
        let there = steps_in(self.engine.snapshot().await?.as_ref(), &self.space).await?;
        if there.as_ref().is_some_and(|there| self.steps.are_last(there)) {
            return Ok(());
        }
        if there.is_some_and(|there| self.steps.is_stray(&there)) {
            let mut batch = Batch::new();
            batch.delete(self.steps.last_key(&self.space));
            self.commit(batch).await?;
        }
        Err(MigrationFailure::Rival)
    }

    /// Whether another process has gone on since this one began, and may make a store of the copy, or has. Changes nothing.
    pub async fn is_superseded(&self) -> Result<bool, MigrationFailure> {
        let there = steps_in(self.engine.snapshot().await?.as_ref(), &self.space).await?;
        Ok(there.is_some_and(|there| self.steps.has_later_claim(&there)))
    }

    /// How far it is.
    pub fn state(&self) -> &Moving {
        self.steps.state()
    }

    /// Whether what is copied is the source's state at the revision through which its changes have come.
    pub fn is_of_one_revision(&self) -> bool {
        let Moving { watched, copied_at, rest, .. } = self.state();
        rest.is_none() && watched >= copied_at
    }

    /// Copies everything once more, from the first key on. From now on the changes above `watched` come.
    pub async fn start(&mut self, watched: Revision) -> Result<(), MigrationFailure> {
        let state = Moving { watched, rest: Some(Bytes::new()), ..self.state().clone() };
        self.step(Batch::new(), state).await
    }

    /// The first key that is still to be copied; `None` when all are.
    pub fn rest(&self) -> Option<&Bytes> {
        self.state().rest.as_ref()
    }

    /// Makes the first keys that are still to be copied, up to where the page ends, what the page says. It must have been
    /// read after every change that was carried over, and the next change is carried over only after this.
    pub async fn page(&mut self, page: Page) -> Result<(), MigrationFailure> {
        let Page { versions, at, rest } = page;
        let mut versions = versions.into_iter().peekable();
        let start = self.rest().cloned().unwrap_or_default();
        let mut span = Some(self.index_span(&start, rest.as_ref()));
        let mut unit = Unit::default();
        while let Some(part) = span {
            let (present, next) = self.present(part).await?;
            for (key, meta) in present {
                while let Some(version) = versions.next_if(|version| version.key < key) {
                    self.replace(&mut unit, None, version, at).await?;
                }
                match versions.next_if(|version| version.key == key) {
                    Some(version) if version.meta == meta => {}
                    Some(version) => self.replace(&mut unit, Some(meta), version, at).await?,
                    None => {
                        self.make_room(&mut unit, 0, at).await?;
                        unit.delete(&self.space, &key, &meta);
                    }
                }
            }
            span = next;
        }
        for version in versions {
            self.replace(&mut unit, None, version, at).await?;
        }
        let copied_at = self.state().copied_at.max(at);
        let rest = rest.map(|key| key.bytes().clone());
        let state = Moving { copied_at, rest, ..self.state().clone() };
        self.step(unit.take(), state).await
    }

    async fn replace(
        &mut self,
        unit: &mut Unit,
        old: Option<KeyMeta>,
        new: Copied,
        at: Revision,
    ) -> Result<(), MigrationFailure> {
        check_key(self.engine.as_ref(), &self.space, &new.key)?;
        self.make_room(unit, new.value.len(), at).await?;
        unit.replace(&self.space, old, &new);
        Ok(())
    }

    /// Writes what there is, if so many bytes more were too much for one batch.
    async fn make_room(
        &mut self,
        unit: &mut Unit,
        bytes: usize,
        at: Revision,
    ) -> Result<(), MigrationFailure> {
        let Some(last) = unit.last_if_full(bytes, batch_bytes_max(self.engine.as_ref())) else {
            return Ok(());
        };
        let copied_at = self.state().copied_at.max(at);
        let state =
            Moving { copied_at, rest: Some(last.successor().bytes().clone()), ..self.state().clone() };
        self.step(unit.take(), state).await
    }

    /// Carries changes over, which come in their order and from the one behind the last on. Then every change through
    /// `watched` has come.
    pub async fn changes(
        &mut self,
        changes: Vec<Arrival>,
        watched: Revision,
    ) -> Result<(), MigrationFailure> {
        let mut rest = changes.into_iter().peekable();
        let bytes_max = batch_bytes_max(self.engine.as_ref()) / 2;
        while rest.peek().is_some() {
            let mut some = Vec::new();
            let mut bytes = 0;
            while some.len() < CHANGES_PER_STEP_MAX && bytes < bytes_max {
                let Some(change) = rest.next() else { break };
                bytes += change.bytes();
                some.push(change);
            }
            // A revision may be cut in two.
            let through = some.last().map_or(Revision::NONE, |last| last.revision().previous());
            self.some_changes(some, if rest.peek().is_some() { through } else { watched }).await?;
        }
        if watched > self.state().watched {
            self.step(Batch::new(), Moving { watched, ..self.state().clone() }).await?;
        }
        Ok(())
    }

    async fn some_changes(&mut self, some: Vec<Arrival>, watched: Revision) -> Result<(), MigrationFailure> {
        let watched = self.state().watched.max(watched);
        // The last one of each key; what is not copied yet is read later, at a later revision.
        let mut seen = HashSet::new();
        let is_copied = |key: &Key| self.rest().is_none_or(|rest| key.bytes() < rest);
        let mut last: Vec<Arrival> = some.into_iter().rev().collect();
        last.retain(|change| is_copied(change.key()) && seen.insert(change.key().clone()));
        let olds = self.newest_of(last.iter().map(Arrival::key)).await?;
        let mut unit = Unit::default();
        for (change, old) in last.into_iter().zip(olds) {
            // A page was read when this had happened. Not so at the same revision: one of etcd can change a key twice.
            if old.is_some_and(|old| old.mod_revision > change.revision()) {
                continue;
            }
            match (change, old) {
                (Arrival::Put(version), old) => {
                    check_key(self.engine.as_ref(), &self.space, &version.key)?;
                    unit.replace(&self.space, old, &version);
                }
                (Arrival::Delete(key, _), Some(old)) => unit.delete(&self.space, &key, &old),
                (Arrival::Delete(..), None) => {}
            }
        }
        self.step(unit.take(), Moving { watched, ..self.state().clone() }).await
    }

    /// What the copy has of each of these keys, in one read.
    pub async fn newest_of(
        &self,
        keys: impl Iterator<Item = &Key>,
    ) -> Result<Vec<Option<KeyMeta>>, MigrationFailure> {
        let index_keys = Vec::from_iter(keys.map(|key| self.space.index_key(key.as_slice())));
        let records = self.engine.snapshot().await?.get_many(&index_keys).await?;
        let decode = |(key, record): (&Bytes, Option<Bytes>)| {
            record.map(|record| Ok(self.space.decode_index(key, &record)?.1)).transpose()
        };
        index_keys.iter().zip(records).map(decode).collect()
    }

    /// The first key from `start` to the end of the page that is not, in every byte of its records, what the page says;
    /// none when all are.
    pub async fn difference(&self, start: &Bytes, page: &Page) -> Result<Option<Key>, MigrationFailure> {
        let mut expected = page.versions.iter();
        let mut span = Some(self.index_span(start, page.rest.as_ref()));
        while let Some(part) = span {
            let (present, next) = self.present(part).await?;
            for (key, meta) in present {
                match expected.next() {
                    Some(version) if version.key == key && version.meta == meta => {}
                    Some(version) => return Ok(Some(version.key.clone().min(key))),
                    None => return Ok(Some(key)),
                }
            }
            span = next;
        }
        if let Some(missing) = expected.next() {
            return Ok(Some(missing.key.clone()));
        }
        let keys: Vec<Bytes> = page.versions.iter().map(|version| self.object_key(version)).collect();
        let records = self.engine.snapshot().await?.get_many(&keys).await?;
        let differs = page.versions.iter().zip(&keys).zip(records).find(|((version, object_key), record)| {
            let Copied { key, meta, value } = version;
            *record != Some(self.space.encode_put(object_key, key.as_slice(), meta, value))
        });
        Ok(differs.map(|((version, _), _)| version.key.clone()))
    }

    fn object_key(&self, version: &Copied) -> Bytes {
        self.space.object_key(version.key.as_slice(), version.meta.mod_revision)
    }

    /// The index records from one key on and before another one.
    fn index_span(&self, start: &Bytes, end: Option<&Key>) -> KeySpan {
        let range = match (Key::new(start.clone()).ok(), end) {
            (None, None) => KeyRange::all(),
            (None, Some(end)) => KeyRange::below(end.bytes().clone()),
            (Some(start), None) => KeyRange::from(&start),
            (Some(start), Some(end)) => KeyRange::between(&start, end.bytes().clone()),
        };
        KeySpan::from(self.space.index_span_of(&range))
    }

    /// The first keys that are there, and where more may be.
    async fn present(
        &self,
        span: KeySpan,
    ) -> Result<(Vec<(Key, KeyMeta)>, Option<KeySpan>), MigrationFailure> {
        let page = self.engine.snapshot().await?.scan(&page_of(span, true)).await?;
        let decoded = page.records.iter().map(|(key, value)| self.space.decode_index(key, value));
        Ok((decoded.collect::<Result<_, _>>()?, page.next))
    }

    /// Writes a batch, and with it how far this is then.
    async fn step(&mut self, mut batch: Batch, state: Moving) -> Result<(), MigrationFailure> {
        if std::mem::replace(&mut self.is_over, true) {
            return Err(MigrationFailure::Over);
        }
        self.steps.set(state);
        self.steps.advance(&self.space, &mut batch);
        self.commit(batch.clone()).await.inspect_err(|_| self.failed = Some(batch))?;
        self.is_over = false;
        Ok(())
    }

    /// After a failure that [may pass](MigrationFailure::may_pass): makes the step that has failed, if one has and unless it was made
    /// after all. Then it goes on from its [state](Migration::state). As in an import, the first offer cannot come behind this one.
    pub async fn recover(&mut self) -> Result<(), MigrationFailure> {
        let Some(batch) = self.failed.clone() else { return Ok(()) };
        match self.commit(batch).await {
            Err(MigrationFailure::Rival) => {
                let replaced = self.steps.replaced_key(&self.space).ok_or(MigrationFailure::Over)?;
                if self.engine.snapshot().await?.get(&replaced).await?.is_some()
                    || self.is_superseded().await?
                {
                    return Err(MigrationFailure::Rival);
                }
            }
            committed => committed?,
        }
        (self.is_over, self.failed) = (false, None);
        Ok(())
    }

    async fn commit(&self, batch: Batch) -> Result<(), MigrationFailure> {
        self.engine.commit(batch).await.map_err(MigrationFailure::of_commit)
    }
}

/// What a migration has left: the cluster id of the new store, and its steps.
async fn left(snapshot: &dyn Snapshot, space: &KeySpace) -> Result<Option<(u64, Steps)>, MigrationFailure> {
    match occupied(snapshot, space).await? {
        None => return Ok(None),
        Some(ImportFailure::Unfinished) => {}
        Some(other) => return Err(MigrationFailure::Occupied(other)),
    }
    let identity = snapshot.get(&space.identity_key()).await?.unwrap_or_default();
    let cluster_id = space.decode_identity(&identity)?.cluster_id;
    match steps_in(snapshot, space).await? {
        Some(steps) => Ok(Some((cluster_id, steps))),
        // An import, or a restore.
        None => Err(MigrationFailure::Occupied(ImportFailure::Unfinished)),
    }
}

async fn steps_in(snapshot: &dyn Snapshot, space: &KeySpace) -> Result<Option<Steps>, MigrationFailure> {
    let mut pages = page_of(space.meta_span(), true).pages();
    let mut steps: HashMap<u64, Moving> = HashMap::new();
    while let Some(page) = pages.next(snapshot).await? {
        for (key, value) in &page {
            if let Some(number) = space.decode_moving_key(key) {
                steps.insert(number, space.decode_moving(key, value)?);
            }
        }
    }
    Ok(Steps::left(steps))
}

fn page_of(span: impl Into<KeySpan>, values: bool) -> Scan {
    Scan { values, ..Scan::forward(span, MIGRATION_RECORDS_PER_PAGE_MAX, BYTES_PER_PAGE) }
}
