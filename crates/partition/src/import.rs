//! Founding a store with a state that it did not write itself: keys, their facts and values, leases, one revision.
//!
//! The records are those of a store that made the newest revision itself, was compacted at it, and has given everything
//! back that this frees. Nothing is served before all of them are there: the identity says that the import is not
//! finished, and only the last batch makes it a store's.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base::Random;
use bytes::Bytes;
use engine::{Batch, CommitError, Direction, Engine, KeySpan, Snapshot};
use layout::KeySpace;
use layout::log::{Body, Epoch, Incarnation, LogRecord, PartitionId, Slot, SystemChange};
use layout::map::PartitionMap;
use layout::meta::{FORMAT, Identity, UNFINISHED};
use layout::system::LeaseRecord;
use model::{Change, ChangeKind, Key, KeyMeta, LeaseId, Revision};
use thiserror::Error;
use tracing::warn;

use crate::error::ReadFailure;
use crate::migration::Steps;
use crate::records::identity_of;

/// One batch of an import has at most so many records: what it takes in memory, and of an engine's patience.
pub(crate) const IMPORT_RECORDS_MAX: usize = 2048;
/// And no further one when they have so many bytes, or as many as the engine likes.
const IMPORT_BYTES_MAX: usize = 4 << 20;
/// So often a batch is offered that the engine refuses, or whose outcome it does not say. TiKV tries for 10 s each time.
const IMPORT_OFFERS_MAX: usize = 30;
const OFFER_AGAIN_AFTER: Duration = Duration::from_secs(1);
/// One slot of the log grants so many leases.
const LEASES_PER_SLOT_MAX: usize = 1024;

/// Why nothing could be imported. Nothing is served of what was written until then, unless it is [`ImportFailure::Unclear`].
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ImportFailure {
    /// There is a store.
    #[error("there is a store already, and an import never changes one: import into an empty place")]
    NotEmpty,
    /// There is what an import left behind that was broken off.
    #[error(
        "an import was begun here and not finished: delete what it has left, or choose another place, and import again. \
         What `orlop migrate` has begun it goes on with"
    )]
    Unfinished,
    /// The engine would not take a key.
    #[error("{0}: delete it where it comes from, or choose the embedded engine")]
    Key(#[from] KeyTooLong),
    /// It could not be looked at.
    #[error("the engine cannot be read: {0}")]
    Read(ReadFailure),
    /// The engine did not take it.
    #[error("the engine does not take what is imported: {0}")]
    Write(CommitError),
    /// All was written, and it is not known whether the last record, which makes a store of it, was taken.
    #[error("it is not known whether the last record was written: {0}")]
    Unclear(CommitError),
}

/// A key that is longer than the engine takes.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("the key that begins with {:.80} has {} bytes, more than the engine takes", .0.to_string(), .0.as_slice().len())]
pub struct KeyTooLong(pub Key);

/// Whether the engine takes the records of `key`. It would refuse them as it does when it is busy, without saying which.
pub(crate) fn check_key(engine: &dyn Engine, space: &KeySpace, key: &Key) -> Result<(), KeyTooLong> {
    match space.fits(key.as_slice(), engine.limits().key_bytes_max) {
        true => Ok(()),
        false => Err(KeyTooLong(key.clone())),
    }
}

/// The bytes of keys and values that fill a batch.
pub(crate) fn batch_bytes_max(engine: &dyn Engine) -> usize {
    IMPORT_BYTES_MAX.min(engine.limits().batch_bytes_max)
}

/// A store that is being founded. When it is dropped before [`Import::finish`], no server starts on it.
pub struct Import {
    engine: Arc<dyn Engine>,
    space: KeySpace,
    cluster_id: u64,
    partitions: PartitionMap,
    batch: Batch,
    batch_bytes: usize,
    /// The changes of the newest revision, in their order.
    changes: Vec<Change>,
    leases: Vec<SystemChange>,
    /// The next slot of the system partition.
    next: Slot,
    /// Of a migration, which counts its batches.
    steps: Option<Steps>,
}

impl Import {
    /// Begins an import under the prefix of `space`, where no record may be.
    pub async fn begin(
        engine: Arc<dyn Engine>,
        random: &dyn Random,
        space: KeySpace,
    ) -> Result<Import, ImportFailure> {
        let snapshot = engine.snapshot().await.map_err(|error| ImportFailure::Read(error.into()))?;
        if let Some(failure) = occupied(snapshot.as_ref(), &space).await.map_err(ImportFailure::Read)? {
            return Err(failure);
        }
        let cluster_id = random.next_u64().max(1);
        let mut import = Import::of(engine, space, cluster_id);
        import.claim().await?;
        Ok(import)
    }

    fn of(engine: Arc<dyn Engine>, space: KeySpace, cluster_id: u64) -> Import {
        Import {
            engine,
            space,
            cluster_id,
            partitions: PartitionMap::default(),
            batch: Batch::new(),
            batch_bytes: 0,
            changes: Vec::new(),
            leases: Vec::new(),
            next: Slot(1),
            steps: None,
        }
    }

    /// Goes on where the keys of a store that is being founded are there already.
    pub(crate) fn of_copied(
        (engine, space, cluster_id): (Arc<dyn Engine>, KeySpace, u64),
        steps: Steps,
    ) -> Import {
        Import { steps: Some(steps), ..Import::of(engine, space, cluster_id) }
    }

    /// Those that it was [made of](Import::of_copied), and has gone on with.
    pub(crate) fn into_steps(self) -> Option<Steps> {
        self.steps
    }

    /// The store will have these partitions instead of one. None of them may have been split off another one: they are as
    /// [`PartitionMap::split_at`] makes them.
    pub fn with_partitions(self, partitions: PartitionMap) -> Import {
        Import { partitions, ..self }
    }

    /// Takes the place, so that nobody else founds a store here.
    async fn claim(&mut self) -> Result<(), ImportFailure> {
        let identity = Identity { format: UNFINISHED, cluster_id: self.cluster_id };
        let (key, value) = (self.space.identity_key(), self.space.encode_identity(identity));
        let mut batch = Batch::new();
        batch.insert(key.clone(), value.clone());
        match self.write(batch).await {
            Err(ImportFailure::Write(CommitError::Conflict { .. })) => {
                // An offer whose outcome was unclear may have been taken: nobody else has this cluster id.
                let unknown = |failure: ReadFailure| CommitError::Undetermined(failure.to_string());
                let is_ours = self.has(&key, &value).await.map_err(unknown).map_err(ImportFailure::Write)?;
                if is_ours { Ok(()) } else { Err(ImportFailure::NotEmpty) }
            }
            done => done,
        }
    }

    async fn has(&self, key: &Bytes, value: &Bytes) -> Result<bool, ReadFailure> {
        Ok(self.engine.snapshot().await?.get(key).await?.as_ref() == Some(value))
    }

    /// Adds a lease.
    pub async fn lease(&mut self, lease: LeaseId, ttl_secs: i64) -> Result<(), ImportFailure> {
        let key = self.space.lease_key(lease);
        let value = self.space.encode_lease(&key, LeaseRecord { ttl_secs, revoking: false });
        self.put(key, value).await?;
        self.leases.push(SystemChange::LeaseGranted(lease, ttl_secs));
        if self.leases.len() == LEASES_PER_SLOT_MAX {
            self.grant().await?;
        }
        Ok(())
    }

    /// Adds a live key in its newest version.
    pub async fn live(&mut self, key: &Key, meta: &KeyMeta, value: &[u8]) -> Result<(), ImportFailure> {
        self.replaced(key, meta, value).await?;
        let index_key = self.space.index_key(key.as_slice());
        let index = self.space.encode_index(&index_key, meta);
        self.put(index_key, index).await
    }

    /// Adds a version that the newest revision replaced or deleted: who watches is told of it as the previous one.
    pub async fn replaced(&mut self, key: &Key, meta: &KeyMeta, value: &[u8]) -> Result<(), ImportFailure> {
        check_key(self.engine.as_ref(), &self.space, key)?;
        let object_key = self.space.object_key(key.as_slice(), meta.mod_revision);
        let object = self.space.encode_put(&object_key, key.as_slice(), meta, value);
        self.put(object_key, object).await
    }

    /// Adds the next change of the newest revision. `previous` is the revision that it replaced, [`Revision::NONE`] where
    /// there was none or nobody knows any more.
    pub async fn change(&mut self, change: Change) -> Result<(), ImportFailure> {
        if change.kind == ChangeKind::Delete {
            check_key(self.engine.as_ref(), &self.space, &change.key)?;
            let object_key = self.space.object_key(change.key.as_slice(), change.revision);
            let tombstone = self.space.encode_tombstone(&object_key);
            self.put(object_key, tombstone).await?;
        }
        self.changes.push(change);
        Ok(())
    }

    /// Makes all of it a store that is at `revision`, which no change may exceed, and compacted through it. Durable when
    /// this returns.
    pub async fn finish(mut self, revision: Revision) -> Result<(), ImportFailure> {
        self.prepare(revision).await?;
        self.found().await
    }

    /// Writes all but what makes it a store.
    pub(crate) async fn prepare(&mut self, revision: Revision) -> Result<(), ImportFailure> {
        self.grant().await?;
        if revision > Revision::FIRST {
            let compacted = self.space.encode_compacted(revision);
            self.put(self.space.compacted_key(), compacted).await?;
            self.slot_of_system(vec![SystemChange::Compacted(revision)]).await?;
        }
        self.begin_partitions().await?;
        if revision > Revision::FIRST {
            self.log_newest(revision).await?;
        }
        if self.next == Slot(1) {
            self.slot(PartitionId::SYSTEM, Slot(1), Revision::FIRST, Body::Filler).await?;
        }
        self.flush().await
    }

    async fn begin_partitions(&mut self) -> Result<(), ImportFailure> {
        if self.partitions.count() > 1 {
            self.put(self.space.partitions_key(), self.space.encode_partitions(&self.partitions)).await?;
        }
        for partition in self.partitions.ids() {
            self.slot(partition, Slot(1), Revision::FIRST, Body::Filler).await?;
        }
        Ok(())
    }

    /// Writes the newest revision as a transaction is written: a slot in each partition of which it has changed keys.
    async fn log_newest(&mut self, revision: Revision) -> Result<(), ImportFailure> {
        let mut by_place = BTreeMap::<usize, Vec<Change>>::new();
        for change in std::mem::take(&mut self.changes) {
            by_place.entry(self.partitions.place_of(change.key.as_slice())).or_default().push(change);
        }
        // Some log has to say where the store is.
        if by_place.is_empty() {
            return self.slot(PartitionId::FIRST, Slot(2), revision, Body::Filler).await;
        }
        for (place, changes) in by_place {
            self.slot(PartitionId::at(place), Slot(2), revision, Body::Changes(changes)).await?;
        }
        Ok(())
    }

    /// Makes it a store.
    pub(crate) async fn found(mut self) -> Result<(), ImportFailure> {
        let identity = Identity { format: FORMAT, cluster_id: self.cluster_id };
        let (key, value) = (self.space.identity_key(), self.space.encode_identity(identity));
        let mut batch = Batch::new();
        batch.put(key.clone(), value.clone());
        match self.write(batch).await {
            // It may be one all the same, and be served by now.
            Err(ImportFailure::Write(error @ CommitError::Undetermined(_))) if self.steps.is_none() => {
                match self.has(&key, &value).await {
                    Ok(true) => Ok(()),
                    _ => Err(ImportFailure::Unclear(error)),
                }
            }
            done => done,
        }
    }

    /// Writes the grants of the leases that were added since.
    async fn grant(&mut self) -> Result<(), ImportFailure> {
        let leases = std::mem::take(&mut self.leases);
        if leases.is_empty() { Ok(()) } else { self.slot_of_system(leases).await }
    }

    async fn slot_of_system(&mut self, changes: Vec<SystemChange>) -> Result<(), ImportFailure> {
        let system = PartitionId::SYSTEM;
        if self.next == Slot(1) {
            // The first one founds, as in every store.
            self.slot(system, Slot(1), Revision::FIRST, Body::Filler).await?;
            self.next = Slot(2);
        }
        self.slot(system, self.next, Revision::FIRST, Body::System(changes)).await?;
        self.next = self.next.next();
        Ok(())
    }

    async fn slot(
        &mut self,
        partition: PartitionId,
        slot: Slot,
        revision: Revision,
        body: Body,
    ) -> Result<(), ImportFailure> {
        let key = self.space.log_key(partition, slot);
        let record = LogRecord { epoch: Epoch(0), owner: Incarnation(0), batch: 0, revision, body };
        let value = self.space.encode_log(&key, &record);
        self.put(key, value).await
    }

    async fn put(&mut self, key: Bytes, value: Bytes) -> Result<(), ImportFailure> {
        self.batch_bytes += key.len() + value.len();
        self.batch.put(key, value);
        if self.batch.writes.len() < IMPORT_RECORDS_MAX
            && self.batch_bytes < batch_bytes_max(self.engine.as_ref())
        {
            return Ok(());
        }
        self.flush().await
    }

    async fn flush(&mut self) -> Result<(), ImportFailure> {
        self.batch_bytes = 0;
        let batch = std::mem::take(&mut self.batch);
        if batch.writes.is_empty() { Ok(()) } else { self.write(batch).await }
    }

    /// Writes a batch; one of a migration with its step, and only once: a migration can be gone on with.
    ///
    /// An import cannot, and hours of work may be in it. So it offers a batch again while the engine is busy or does not say what
    /// became of it. The place is claimed, and the same records are written: it does not matter whether the first offer was taken.
    /// Nor does it come after a later one, when a server may have changed them: TiKV refuses what began before what is there.
    async fn write(&mut self, mut batch: Batch) -> Result<(), ImportFailure> {
        if let Some(steps) = &mut self.steps {
            steps.advance(&self.space, &mut batch);
            return self.engine.commit(batch).await.map_err(ImportFailure::Write);
        }
        let mut unclear = None;
        for offers_left in (0..IMPORT_OFFERS_MAX).rev() {
            let Err(error) = self.engine.commit(batch.clone()).await else { return Ok(()) };
            let is_unclear = matches!(error, CommitError::Undetermined(_));
            let may_pass = is_unclear || matches!(error, CommitError::Unavailable(_));
            if offers_left == 0 || !may_pass {
                // That the engine did not take this offer says nothing about one before.
                let was_told = matches!(error, CommitError::Conflict { .. });
                return Err(ImportFailure::Write(unclear.filter(|_| !was_told).unwrap_or(error)));
            }
            warn!(%error, offers_left, "a batch of the import is offered again");
            if is_unclear {
                unclear = Some(error);
            }
            tokio::time::sleep(OFFER_AGAIN_AFTER).await;
        }
        Ok(())
    }
}

/// What is in the way of an import, if anything is.
pub(crate) async fn occupied(
    snapshot: &dyn Snapshot,
    space: &KeySpace,
) -> Result<Option<ImportFailure>, ReadFailure> {
    if let Some(identity) = identity_of(snapshot, space).await? {
        let is_unfinished = identity.format == UNFINISHED;
        return Ok(Some(if is_unfinished { ImportFailure::Unfinished } else { ImportFailure::NotEmpty }));
    }
    let span = KeySpan::from(space.all_records());
    let first = snapshot.first(span, Direction::Forward, false).await?;
    Ok(first.map(|_| ImportFailure::NotEmpty))
}
