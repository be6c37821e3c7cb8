use engine::Batch;
use layout::log::{PartitionId, Slot};
use layout::map::{PARTITIONS_MAX, PartitionMap};
use layout::meta::Moving;
use model::{Change, ChangeKind, Key, KeyRange, LeaseId, Revision};

use super::{Copied, Migration, MigrationFailure, page_of};
use crate::import::{IMPORT_RECORDS_MAX, Import, ImportFailure};

/// What a store has beside its keys.
#[derive(Clone, Debug, Default)]
pub struct Ending {
    /// The revision that it is at; every key is at most of this one.
    pub revision: Revision,
    /// All leases, with the seconds that they were granted.
    pub leases: Vec<(LeaseId, i64)>,
    /// What this revision changed, each key once.
    pub changes: Vec<Change>,
    /// The versions that these have replaced or deleted, as far as they are known.
    pub replaced: Vec<Copied>,
    /// As for [`Import::with_partitions`].
    pub partitions: PartitionMap,
}

/// A store of which everything is there but that it is one.
pub struct Ready {
    import: Import,
    /// The objects that were written for it.
    objects: Vec<(Key, Revision)>,
}

impl Ready {
    /// Makes it a store. Durable when this returns; then a server can start on it. After a failure it may be one.
    pub async fn found(self) -> Result<(), MigrationFailure> {
        self.import.found().await.map_err(of_import)
    }
}

impl Migration {
    /// Writes everything that makes a store of what was copied, as the last thing that this does. When it is not to be one
    /// after all, [`Migration::take_back`] goes on, and so does [`Migration::open`], which has to read all of the copy.
    pub async fn end(&mut self, ending: Ending) -> Result<Ready, MigrationFailure> {
        if std::mem::replace(&mut self.is_over, true) {
            return Err(MigrationFailure::Over);
        }
        let Ending { revision, leases, changes, replaced, partitions } = ending;
        self.steps.set(Moving { is_ending: true, ..self.state().clone() });
        let place = (self.engine.clone(), self.space.clone(), self.cluster_id);
        let mut import = Import::of_copied(place, self.steps.clone()).with_partitions(partitions);
        let deletions = changes.iter().filter(|change| change.kind == ChangeKind::Delete);
        let tombstones = deletions.map(|change| (change.key.clone(), change.revision));
        let objects =
            replaced.iter().map(|old| (old.key.clone(), old.meta.mod_revision)).chain(tombstones).collect();
        let written = async {
            for (lease, ttl_secs) in leases {
                import.lease(lease, ttl_secs).await?;
            }
            for Copied { key, meta, value } in replaced {
                import.replaced(&key, &meta, &value).await?;
            }
            for change in changes {
                import.change(change).await?;
            }
            import.prepare(revision).await
        };
        written.await.map_err(of_import)?;
        Ok(Ready { import, objects })
    }

    /// Deletes what was written to make a store of what is copied.
    pub async fn take_back(&mut self, Ready { import, objects }: Ready) -> Result<(), MigrationFailure> {
        self.steps = import.into_steps().ok_or(MigrationFailure::Over)?;
        self.is_over = false;
        for some in objects.chunks(IMPORT_RECORDS_MAX) {
            self.delete_replaced(some).await?;
        }
        self.take_back_rest().await
    }

    /// All of that which is no object.
    pub(super) async fn take_back_rest(&mut self) -> Result<(), MigrationFailure> {
        // Whoever wrote them may have been told other partitions.
        let [first, last] = [PartitionId::SYSTEM, PartitionId::at(PARTITIONS_MAX - 1)]
            .map(|partition| self.space.log_span(partition, Slot(0)));
        self.delete_span(first.start..last.end).await?;
        self.delete_span(self.space.system_span()).await?;
        let mut batch = Batch::new();
        batch.delete(self.space.compacted_key());
        batch.delete(self.space.partitions_key());
        self.step(batch, Moving { is_ending: false, ..self.state().clone() }).await
    }

    async fn delete_span(&mut self, span: layout::Span) -> Result<(), MigrationFailure> {
        let mut pages = page_of(span, false).pages();
        while pages.has_more() {
            let page = pages.next(self.engine.snapshot().await?.as_ref()).await?.unwrap_or_default();
            let mut batch = Batch::new();
            page.into_iter().for_each(|(key, _)| batch.delete(key));
            self.step(batch, self.state().clone()).await?;
        }
        Ok(())
    }

    pub(super) async fn delete_all_replaced(&mut self) -> Result<(), MigrationFailure> {
        let span = self.space.object_span(&KeyRange::all());
        let mut pages = page_of(span, false).pages();
        while pages.has_more() {
            let page = pages.next(self.engine.snapshot().await?.as_ref()).await?.unwrap_or_default();
            let objects = page.iter().map(|(key, _)| self.space.decode_object_key(key));
            self.delete_replaced(&objects.collect::<Result<Vec<_>, _>>()?).await?;
        }
        Ok(())
    }

    /// Deletes those of the objects that the index does not name.
    async fn delete_replaced(&mut self, objects: &[(Key, Revision)]) -> Result<(), MigrationFailure> {
        let newest = self.newest_of(objects.iter().map(|(key, _)| key)).await?;
        let mut batch = Batch::new();
        for ((key, revision), newest) in objects.iter().zip(newest) {
            if newest.is_none_or(|newest| newest.mod_revision != *revision) {
                batch.delete(self.space.object_key(key.as_slice(), *revision));
            }
        }
        if batch.writes.is_empty() { Ok(()) } else { self.step(batch, self.state().clone()).await }
    }
}

fn of_import(failure: ImportFailure) -> MigrationFailure {
    match failure {
        ImportFailure::Write(error) => MigrationFailure::of_commit(error),
        ImportFailure::Key(key) => MigrationFailure::Key(key),
        ImportFailure::Read(failure) => MigrationFailure::Read(failure),
        other => MigrationFailure::Occupied(other),
    }
}
