//! What a process reads before it serves: the state of the user keys, and, when it leads, that of the system partition.

use std::iter::once;
use std::ops::ControlFlow;

use base::{PlantedBug, is_planted};
use bytes::Bytes;
use engine::{Scan, Snapshot};
use futures_util::FutureExt;
use futures_util::future::try_join_all;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use layout::Span;
use layout::log::PartitionId;
use layout::map::PartitionMap;
use layout::meta::Reclaimed;
use layout::system::SystemRecord;
use model::{Key, KeyMeta, KeyRange, LeaseId, Revision};

use super::takeover::Taken;
use super::{OpenFailure, Opening};
use crate::attachments::Attachments;
use crate::error::ReadFailure;
use crate::events::LOGS_AT_ONCE_MAX;
use crate::index::{Index, Loader};
use crate::records::{
    compacted_of, empty_log, newest_slot, newest_slot_from, partition_map, reclaimed_in, reclaimed_of,
};
use crate::replica::Position;
use crate::system::{Holds, Tables, Trail};

/// Loading reads the records in pages of this many.
const RECORDS_PER_PAGE: usize = 8192;
/// And of about this many bytes.
const BYTES_PER_PAGE: usize = 8 << 20;
/// The index is read in so many pieces at the same time, each a page at a time. On TiKV they are cut where regions end.
pub(super) const INDEX_PIECES_MAX: usize = 8;
/// And the leases in so many.
pub(super) const LEASE_PIECES: i64 = 8;

/// What one snapshot tells of the user keys.
pub(super) struct Loaded {
    pub(super) map: PartitionMap,
    /// How far the log of each partition goes.
    pub(super) positions: Vec<Position>,
    pub(super) index: Index,
    pub(super) attachments: Attachments,
    /// The newest revision in the snapshot: the log is followed from there.
    pub(super) revision: Revision,
    pub(super) tables: Tables,
    pub(super) compacted: Option<Revision>,
}

/// What a leader knows beside the user keys.
pub(super) struct Inherited {
    pub(super) tables: Tables,
    pub(super) compacted: Option<Revision>,
    /// Of each partition.
    pub(super) reclaimed: Vec<Reclaimed>,
    pub(super) trail: Trail,
}

impl Opening {
    /// Loads the user keys as of one snapshot, whoever owns them.
    pub(super) async fn load(&self) -> Result<Loaded, OpenFailure> {
        let snapshot = self.snapshot().await?;
        let map = partition_map(snapshot.as_ref(), &self.settings.space).await?;
        let later = if is_planted(PlantedBug::LoadedInTwo) { Some(self.snapshot().await?) } else { None };
        let of_logs = later.as_ref().unwrap_or(&snapshot).as_ref();
        let reading: Vec<_> = map.ids().map(|partition| self.position(of_logs, partition).boxed()).collect();
        let positions: Vec<_> = stream::iter(reading).buffered(LOGS_AT_ONCE_MAX).try_collect().await?;
        let revision = positions.iter().map(|of| of.revision).max().unwrap_or(Revision::FIRST);
        let compacted = compacted_of(snapshot.as_ref(), &self.settings.space).await?;
        let index = self.load_index(snapshot.as_ref()).await?;
        let mut attachments = Attachments::default();
        index.visit(&KeyRange::all(), Revision::MAX, |key, meta| {
            if !meta.lease.is_none()
                && let Ok(key) = Key::new(Bytes::copy_from_slice(key))
            {
                attachments.moved(&key, LeaseId::NONE, meta.lease);
            }
            ControlFlow::Continue(())
        });
        let tables = self.load_tables(snapshot.as_ref()).await?;
        Ok(Loaded { map, positions, index, attachments, revision, tables, compacted })
    }

    async fn position(
        &self,
        snapshot: &dyn Snapshot,
        partition: PartitionId,
    ) -> Result<Position, ReadFailure> {
        let newest = newest_slot(snapshot, &self.settings.space, partition).await?;
        let (slot, record) = newest.ok_or_else(|| empty_log(partition))?;
        Ok(Position { partition, slot, revision: record.revision })
    }

    /// Loads the rest from one snapshot, taken after the takeovers are durable and before anybody took over again.
    pub(super) async fn inherit(
        &self,
        system: &Taken,
        users: &[(PartitionId, Taken)],
    ) -> Result<Inherited, OpenFailure> {
        let snapshot = self.snapshot().await?;
        let snapshot = snapshot.as_ref();
        // All at once: nobody can write meanwhile.
        let (owned, reclaimed, compacted, tables, trail) = tokio::join!(
            self.check_leading(snapshot, system),
            self.inherit_users(snapshot, users),
            compacted_of(snapshot, &self.settings.space),
            self.load_tables(snapshot),
            self.load_trail(snapshot),
        );
        owned?;
        Ok(Inherited { reclaimed: reclaimed?, compacted: compacted?, tables: tables?, trail: trail? })
    }

    /// How far each log is reclaimed, unless somebody has taken one over since: that would be in its next slot, for ever (R7).
    async fn inherit_users(
        &self,
        snapshot: &dyn Snapshot,
        users: &[(PartitionId, Taken)],
    ) -> Result<Vec<Reclaimed>, OpenFailure> {
        let space = &self.settings.space;
        let (next, reclaimed): (Vec<_>, Vec<_>) = users
            .iter()
            .map(|(partition, taken)| {
                (space.log_key(*partition, taken.slot.next()), space.reclaimed_key(*partition))
            })
            .unzip();
        let read = tokio::try_join!(snapshot.get_many(&next), snapshot.get_many(&reclaimed));
        let (next, reclaimed) = read.map_err(ReadFailure::from)?;
        let of_each =
            users.iter().zip(next).zip(reclaimed).map(|(((partition, _), next), reclaimed)| match next {
                Some(_) => Err(OpenFailure::Contended(partition.0)),
                None => Ok(reclaimed_in(reclaimed, space, *partition).map_err(ReadFailure::from)?),
            });
        of_each.collect()
    }

    /// Whether nobody has taken the system partition over since.
    async fn check_leading(&self, snapshot: &dyn Snapshot, taken: &Taken) -> Result<(), OpenFailure> {
        let partition = PartitionId::SYSTEM;
        let newest = newest_slot_from(snapshot, &self.settings.space, (partition, taken.slot)).await?;
        let (owner, epoch) = (taken.record.owner, taken.record.epoch);
        match newest {
            Some((_, record)) if record.owner == owner && record.epoch == epoch => Ok(()),
            _ => Err(OpenFailure::Contended(partition.0)),
        }
    }

    pub(super) async fn load_index(&self, snapshot: &dyn Snapshot) -> Result<Index, ReadFailure> {
        let span = self.settings.space.index_span();
        let borders = self.world.engine.split_points(span.clone().into(), INDEX_PIECES_MAX).await?;
        let mut loader = Index::loader();
        let pieces = cut(span, borders);
        let reading: Vec<_> =
            pieces.map(|piece| self.load_piece(snapshot, piece, loader.for_later_keys()).boxed()).collect();
        try_join_all(reading).await?.into_iter().for_each(|piece| loader.append(piece));
        Ok(loader.finish())
    }

    async fn load_piece(
        &self,
        snapshot: &dyn Snapshot,
        piece: Span,
        mut loader: Loader,
    ) -> Result<Loader, ReadFailure> {
        self.scan(snapshot, piece, |key, value| {
            let (key, meta): (Key, KeyMeta) = self.settings.space.decode_index(key, value)?;
            loader.add(&key, meta);
            Ok(())
        })
        .await?;
        Ok(loader)
    }

    /// In pieces at the same time, because nobody writes while a new leader reads them. The ids that are drawn for leases spread evenly
    /// over the positive numbers.
    pub(super) async fn load_tables(&self, snapshot: &dyn Snapshot) -> Result<Tables, ReadFailure> {
        let space = &self.settings.space;
        let width = i64::MAX / LEASE_PIECES;
        let borders = (1..LEASE_PIECES).map(|piece| space.lease_key(LeaseId(piece * width))).collect();
        let read = |piece| async move {
            let mut records = Vec::new();
            self.scan(snapshot, piece, |key, value| {
                space.decode_system(key, value).map(|record| records.push(record))
            })
            .await?;
            Ok::<_, ReadFailure>(records)
        };
        let mut tables = Tables::default();
        for record in try_join_all(cut(space.system_span(), borders).map(read)).await?.into_iter().flatten() {
            match record {
                SystemRecord::Lease(lease, record) => drop(tables.leases.insert(lease, record)),
                SystemRecord::Alarm(alarm) => drop(tables.alarms.insert(alarm)),
            }
        }
        Ok(tables)
    }

    async fn load_trail(&self, snapshot: &dyn Snapshot) -> Result<Trail, ReadFailure> {
        let reclaimed = reclaimed_of(snapshot, &self.settings.space, PartitionId::SYSTEM).await?;
        let mut trail = Trail::default();
        let space = &self.settings.space;
        let span = space.log_span(PartitionId::SYSTEM, reclaimed.trimmed_through.next());
        self.scan(snapshot, span, |key, value| {
            let (_, slot) = space.decode_log_key(key)?;
            trail.push(slot, Holds::of(&space.decode_log(key, value)?.body));
            Ok(())
        })
        .await?;
        Ok(trail)
    }

    async fn scan(
        &self,
        snapshot: &dyn Snapshot,
        span: Span,
        mut record: impl FnMut(&Bytes, &Bytes) -> Result<(), layout::Damaged>,
    ) -> Result<(), ReadFailure> {
        let mut pages = Scan::forward(span, RECORDS_PER_PAGE, BYTES_PER_PAGE).pages();
        while let Some(page) = pages.next(snapshot).await? {
            for (key, value) in &page {
                record(key, value)?;
            }
        }
        Ok(())
    }
}

/// The pieces of a span between these borders, which lie in it, in order.
fn cut(Span { start, end }: Span, borders: Vec<Bytes>) -> impl Iterator<Item = Span> {
    let (starts, ends) = (once(start).chain(borders.clone()), borders.into_iter().chain(once(end)));
    starts.zip(ends).map(|(start, end)| Span { start, end })
}
