//! A state that the index has forgotten, as the object records tell it. In a busy store that is each list which takes some seconds.

use std::sync::Arc;

use bytes::Bytes;
use engine::{Direction, KeySpan, Scan, Snapshot};
use futures_util::future::try_join_all;
use layout::object::{Object, meta_of};
use model::{Key, KeyMeta, KeyRange};

use super::scanned::{Scanned, Version};
use super::{ChunkLimits, KEYS_PER_LOOK_MAX, Page, View};
use crate::error::ReadFailure;
use crate::index::Index;
use crate::state::Shared;
use crate::values::Found;

/// One step over the object records takes at most this many.
const RECORDS_PER_STEP_MAX: usize = 4096;
/// A count goes through so many pieces of its range at the same time, a step of each: as many as scans have turns.
const COUNTED_PIECES_MAX: usize = 4;
/// Most ranges end within so many steps. Cutting them would cost a question to the engine, and more steps that each find little.
const STEPS_BEFORE_PIECES: usize = 4;
/// A step for few keys takes this many records for each: enough for keys that are written now and then.
const RECORDS_PER_KEY: usize = 8;
/// But at least this many.
const RECORDS_PER_STEP_MIN: usize = 64;
/// And reads at most this many of them at a time, so that it holds little more than it may return.
const OBJECTS_PER_READ_MAX: usize = 128;
/// And about so many bytes, where each is taken to be as large as its key's value is now.
const BYTES_PER_READ_MAX: usize = 4 << 20;
/// What a version counts for there whose key was deleted since, or is being written.
const DELETED_BYTES_GUESS: usize = 128 << 10;

const ALL_KEYS: ChunkLimits = ChunkLimits { keys_max: usize::MAX, bytes_max: usize::MAX, keys_only: true };

impl View {
    /// The rest of a long range is counted in pieces side by side, on TiKV cut where regions end.
    pub(super) async fn count_in_engine(&self, range: &KeyRange) -> Result<usize, ReadFailure> {
        let (first, rest) = self.count_in_steps(range.clone(), STEPS_BEFORE_PIECES).await?;
        let Some(rest) = rest else { return Ok(first) };
        let counting =
            self.pieces_of(rest).await?.into_iter().map(|piece| self.count_in_steps(piece, usize::MAX));
        Ok(first + try_join_all(counting).await?.into_iter().map(|(count, _)| count).sum::<usize>())
    }

    /// Ranges that are `range` together, with about as many records each. The versions of a key stay in one of them.
    async fn pieces_of(&self, mut range: KeyRange) -> Result<Vec<KeyRange>, ReadFailure> {
        let Shared { engine, space, .. } = self.shared.as_ref();
        let mut pieces = Vec::new();
        for border in engine.split_points(space.object_span(&range).into(), COUNTED_PIECES_MAX).await? {
            // A hint, which need not be the key of a record.
            if let Ok((key, _)) = space.decode_object_key(&border)
                && key.bytes() > range.start()
                && let Some(rest) = range.starting_at(&key)
            {
                pieces.push(range.before(&rest));
                range = rest;
            }
        }
        pieces.push(range);
        Ok(pieces)
    }

    /// The keys that so many steps find at the beginning of `range`, and its rest.
    async fn count_in_steps(
        &self,
        mut range: KeyRange,
        steps_max: usize,
    ) -> Result<(usize, Option<KeyRange>), ReadFailure> {
        let mut count = 0;
        for _ in 0..steps_max {
            let snapshot: Arc<dyn Snapshot> = self.shared.engine.snapshot().await?.into();
            let scanned = self.scan(&snapshot, &range, ALL_KEYS.keys_max).await?;
            let doubtful = self.not_living_on(&scanned.versions);
            let (live, _) = self.live_versions(snapshot.as_ref(), &doubtful, ALL_KEYS, &mut 0).await?;
            count += scanned.versions.len() - doubtful.len() + live.len();
            let Some(rest) = scanned.rest() else { return Ok((count, None)) };
            range = rest;
            tokio::task::yield_now().await;
        }
        Ok((count, Some(range)))
    }

    fn not_living_on(&self, versions: &[Version]) -> Vec<Version> {
        let mut doubtful = Vec::new();
        for some in versions.chunks(KEYS_PER_LOOK_MAX) {
            let index = &self.shared.state.read().index;
            doubtful.extend(some.iter().filter(|version| self.living_on(index, version).is_none()).cloned());
        }
        doubtful
    }

    /// The newest version of its key, if that has existed ever since the revision: then `version` is no deletion.
    fn living_on(&self, index: &Index, version: &Version) -> Option<KeyMeta> {
        // One that is not published may be of an owner that has not heard of a deletion.
        let newest = index.newest(version.key.as_slice()).filter(|newest| newest.mod_revision <= self.newest);
        newest.filter(|newest| newest.create_revision <= self.revision)
    }

    pub(super) async fn page_of_engine(
        &self,
        range: &KeyRange,
        limits: ChunkLimits,
    ) -> Result<Page, ReadFailure> {
        let snapshot: Arc<dyn Snapshot> = self.shared.engine.snapshot().await?.into();
        if let Some(scanned) = self.shared.scans.take(self.revision, range) {
            match self.page_of(snapshot.as_ref(), scanned, range, limits).await {
                // A deletion may have been reclaimed since, whatever is pinned. That looks like a value that is gone.
                Err(ReadFailure::Corrupt(_) | ReadFailure::Compacted(_)) => {}
                page => return page,
            }
        }
        let scanned = self.scan(&snapshot, range, limits.keys_max).await?;
        self.page_of(snapshot.as_ref(), scanned, range, limits).await
    }

    /// The first versions of `range`, which begins within what was scanned. Others are kept for the next page.
    async fn page_of(
        &self,
        snapshot: &dyn Snapshot,
        scanned: Scanned,
        range: &KeyRange,
        limits: ChunkLimits,
    ) -> Result<Page, ReadFailure> {
        let mut record_bytes = scanned.record_bytes;
        let (found, cut_at) =
            self.live_versions(snapshot, scanned.within(range), limits, &mut record_bytes).await?;
        let Some(cut_at) = cut_at else { return Ok(Page { found, rest: scanned.rest() }) };
        self.shared.scans.keep(self.revision, Scanned { record_bytes, ..scanned });
        Ok(Page { found, rest: range.starting_at(&cut_at) })
    }

    /// The beginning of `range`: as a rule more than `keys_wanted`, and maybe nothing.
    async fn scan(
        &self,
        snapshot: &Arc<dyn Snapshot>,
        range: &KeyRange,
        keys_wanted: usize,
    ) -> Result<Scanned, ReadFailure> {
        let scanned = self.versions_in(snapshot, range, keys_wanted).await;
        // Read last in the same snapshot: below the compacted revision, versions may have been missing above.
        match self.shared.values.compacted_in(snapshot.as_ref()).await? {
            Some(compacted) if self.revision < compacted && !self.is_held_in(snapshot.as_ref()).await? => {
                Err(ReadFailure::Compacted(compacted))
            }
            _ => scanned,
        }
    }

    /// Whether the pin has kept what this view needs: it counts for what this process reclaims, and that is all there is
    /// from when it took the partition over until somebody else does.
    async fn is_held_in(&self, snapshot: &dyn Snapshot) -> Result<bool, ReadFailure> {
        Ok(self.pin.counts && self.shared.is_leader_in(snapshot).await?)
    }

    /// The versions as the object records tell them: of each key the newest that is not above the revision.
    async fn versions_in(
        &self,
        snapshot: &Arc<dyn Snapshot>,
        range: &KeyRange,
        keys_wanted: usize,
    ) -> Result<Scanned, ReadFailure> {
        if range.is_single()
            && let Ok(key) = Key::new(range.start().clone())
        {
            let versions = self.newest_version(snapshot, &key).await?.into_iter().collect();
            return Ok(Scanned { range: range.clone(), until: None, versions, record_bytes: 0 });
        }
        let span = self.shared.space.object_span(range);
        let records_max =
            keys_wanted.saturating_mul(RECORDS_PER_KEY).clamp(RECORDS_PER_STEP_MIN, RECORDS_PER_STEP_MAX);
        let scan = Scan { values: false, ..Scan::forward(span, records_max, usize::MAX) };
        let page = self.shared.scan_turns.clone().scan(snapshot.clone(), scan).await?;
        let mut versions: Vec<Version> = Vec::new();
        for (object_key, _) in page.records {
            let (key, revision) = self.shared.space.decode_object_key(&object_key)?;
            if let Some(last) = versions.last_mut()
                && last.key == key
            {
                if revision <= self.revision {
                    (last.revision, last.object_key) = (revision, object_key);
                }
                continue;
            }
            versions.push(Version { key, revision, object_key });
        }
        // The last key's versions may go on in the next step.
        let until = if page.next.is_none() { None } else { self.split_key(snapshot, &mut versions).await? };
        versions.retain(|version| version.revision <= self.revision);
        Ok(Scanned { range: range.clone(), until, versions, record_bytes: 0 })
    }

    /// The step ended within the versions of a key: that key is left for the next one, unless it fills a step by
    /// itself; then its newest version is looked up from behind. Returns where the next step begins.
    async fn split_key(
        &self,
        snapshot: &Arc<dyn Snapshot>,
        versions: &mut Vec<Version>,
    ) -> Result<Option<Key>, ReadFailure> {
        let Some(Version { key, .. }) = versions.pop() else { return Ok(None) };
        if !versions.is_empty() {
            return Ok(Some(key));
        }
        versions.extend(self.newest_version(snapshot, &key).await?);
        Ok(Some(key.successor()))
    }

    /// The newest version of `key` that is not above the revision, which may be a deletion.
    async fn newest_version(
        &self,
        snapshot: &Arc<dyn Snapshot>,
        key: &Key,
    ) -> Result<Option<Version>, ReadFailure> {
        let space = &self.shared.space;
        let start = space.object_span(&KeyRange::single(key)).start;
        let end = space.object_key(key.as_slice(), self.revision.next());
        let span = KeySpan { start, end: Some(end) };
        let scan =
            Scan { direction: Direction::Backward, values: false, ..Scan::forward(span, 1, usize::MAX) };
        let mut newest = self.shared.scan_turns.clone().scan(snapshot.clone(), scan).await?;
        let Some((object_key, _)) = newest.records.pop() else { return Ok(None) };
        let (key, revision) = space.decode_object_key(&object_key)?;
        Ok(Some(Version { key, revision, object_key }))
    }

    /// Of `versions`, those that are no deletions, with their facts; and the first key that was left out because of
    /// a limit. Each read sets [`record_bytes`](Scanned::record_bytes) for the next.
    async fn live_versions(
        &self,
        snapshot: &dyn Snapshot,
        versions: &[Version],
        limits: ChunkLimits,
        record_bytes: &mut usize,
    ) -> Result<(Vec<Found>, Option<Key>), ReadFailure> {
        let is_full = |found: &[Found], bytes| {
            !found.is_empty() && (bytes >= limits.bytes_max || found.len() == limits.keys_max)
        };
        let mut found = Vec::with_capacity(versions.len().min(limits.keys_max));
        let mut bytes = 0;
        let mut rest = versions;
        while let Some(first) = rest.first() {
            if is_full(&found, bytes) {
                return Ok((found, Some(first.key.clone())));
            }
            let (keys_max, bytes_max) =
                (limits.keys_max - found.len(), limits.bytes_max.saturating_sub(bytes));
            let known =
                self.known_to_index(rest, ChunkLimits { keys_max, bytes_max, ..limits }, *record_bytes);
            let group = rest.split_off(..known.len()).unwrap_or_default();
            let unknown = group.iter().zip(&known).filter(|(_, meta)| meta.is_none());
            let object_keys: Vec<Bytes> = unknown.map(|(version, _)| version.object_key.clone()).collect();
            // On TiKV even a read of nothing asks PD.
            let records =
                if object_keys.is_empty() { Vec::new() } else { snapshot.get_many(&object_keys).await? };
            let read: usize = records.iter().flatten().map(Bytes::len).sum();
            *record_bytes = read.checked_div(records.len()).unwrap_or(*record_bytes);
            let mut records = records.into_iter();
            for (version, meta) in group.iter().zip(known) {
                if is_full(&found, bytes) {
                    return Ok((found, Some(version.key.clone())));
                }
                let next = match meta {
                    Some(meta) if meta.mod_revision != version.revision => {
                        let lost = self.shared.space.object_key(version.key.as_slice(), meta.mod_revision);
                        return Err(self.shared.values.explain_absence(snapshot, &lost, self.revision).await);
                    }
                    Some(meta) => Some(version.found(meta, None, limits.keys_only)),
                    None => {
                        self.live_version(snapshot, version, records.next().flatten(), limits.keys_only)
                            .await?
                    }
                };
                bytes += next.as_ref().map_or(0, |found| found.len(limits.keys_only));
                found.extend(next);
            }
        }
        Ok((found, None))
    }

    /// Most keys still have the version that they had: the index knows that it is one, and all about it.
    ///
    /// Of the first of `versions`, at least one: so many that the others among them fill one read, or that there is no `room` for more,
    /// where those whose keys are gone take `record_bytes` each.
    fn known_to_index(
        &self,
        versions: &[Version],
        room: ChunkLimits,
        record_bytes: usize,
    ) -> Vec<Option<KeyMeta>> {
        let state = self.shared.state.read();
        let (mut known, mut live, mut bytes) = (Vec::new(), 0, 0);
        let (mut unknown, mut unknown_bytes) = (0, 0);
        for version in versions.iter().take(KEYS_PER_LOOK_MAX) {
            let newest = self.living_on(&state.index, version);
            let value_len = newest.map_or(DELETED_BYTES_GUESS, |newest| newest.value_len as usize);
            // The others may all be deletions.
            if newest.is_some() {
                live += 1;
                bytes += version.key.as_slice().len() + if room.keys_only { 0 } else { value_len };
            } else if !room.keys_only {
                bytes += record_bytes;
            }
            let meta = newest.filter(|newest| newest.mod_revision <= self.revision);
            known.push(meta);
            if meta.is_none() {
                (unknown, unknown_bytes) = (unknown + 1, unknown_bytes + value_len);
            }
            let fills_read = unknown == OBJECTS_PER_READ_MAX || unknown_bytes >= BYTES_PER_READ_MAX;
            if fills_read || live >= room.keys_max || bytes >= room.bytes_max {
                break;
            }
        }
        known
    }

    /// What the record of a version says; `None` where it is a deletion.
    async fn live_version(
        &self,
        snapshot: &dyn Snapshot,
        version: &Version,
        record: Option<Bytes>,
        keys_only: bool,
    ) -> Result<Option<Found>, ReadFailure> {
        let object_key = &version.object_key;
        let Some(record) = record else {
            return Err(self.shared.values.explain_absence(snapshot, object_key, self.revision).await);
        };
        let Object::Put(key_value) = self.shared.space.decode_object(object_key, &record)? else {
            return Ok(None);
        };
        let meta = meta_of(&key_value).map_err(|why| {
            ReadFailure::Corrupt(format!("the object record {}: {why}", object_key.escape_ascii()))
        })?;
        Ok(Some(version.found(meta, Some(key_value), keys_only)))
    }
}

impl Version {
    fn found(&self, meta: KeyMeta, key_value: Option<Bytes>, keys_only: bool) -> Found {
        match keys_only {
            true => Found::key_only(self.key.as_slice(), meta),
            false => Found { object_key: self.object_key.clone(), meta, key_value },
        }
    }
}
