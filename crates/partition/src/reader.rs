//! Reads at one exact revision: from the index while that reaches back so far, else from the object records.

mod extent;
mod objects;
mod scanned;
mod turns;

use std::borrow::Cow;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use layout::KeySpace;
use layout::object::Object;
use model::{Key, KeyMeta, KeyRange, RangeOp, ReadRevision, Revision};

use crate::ANSWER_BYTES_MAX;
use crate::error::ReadFailure;
use crate::outcome::RangeOutcome;
use crate::pins::Pin;
use crate::range::{certain_bytes, finish, select, value_bytes, versions_needed, wants_values};
use crate::state::{Rest, Shared};
use crate::values::{Found, ReadClass};
pub use extent::Extent;
pub(crate) use scanned::KeptScans;
pub(crate) use turns::ScanTurns;

/// One look at the index takes at most this many keys, so that a long list holds writers up for well under a
/// millisecond at a time.
const KEYS_PER_LOOK_MAX: usize = 2048;
/// And so many where it only counts them, which it has to where keys were written since the revision.
const KEYS_PER_COUNT_MAX: usize = 32_768;

/// A reader's hold on the state at one revision. What it needs is not reclaimed while it lives.
pub struct View {
    shared: Arc<Shared>,
    revision: Revision,
    newest: Revision,
    pin: Pin,
}

/// The keys that a range has found, whose values are still to be read.
pub struct Listed<'a> {
    view: &'a View,
    op: &'a RangeOp,
    found: Vec<Found>,
    count: usize,
}

impl Listed<'_> {
    /// How many bytes of values [`Listed::load`] reads, at most.
    pub fn value_bytes(&self) -> usize {
        value_bytes(self.op, &self.found)
    }

    /// Reads the answer. From `overdue_at` on, by the store's clock, it may wait at the engine for all that are not overdue.
    pub async fn load(self, overdue_at: Duration) -> Result<RangeOutcome, ReadFailure> {
        self.load_as(ReadClass::InTurn { overdue_at }).await
    }

    pub(crate) async fn load_as(self, class: ReadClass) -> Result<RangeOutcome, ReadFailure> {
        finish(self.op, self.found, self.count, (&self.view.shared.values, self.view.revision), class).await
    }
}

/// The encoded `KeyValue` in the object record of a put.
pub(crate) fn put_in(space: &KeySpace, key: &Bytes, record: &Bytes) -> Result<Bytes, ReadFailure> {
    match space.decode_object(key, record)? {
        Object::Put(key_value) => Ok(key_value),
        Object::Tombstone => {
            let key = key.escape_ascii();
            Err(ReadFailure::Corrupt(format!("the object record {key} should hold a value")))
        }
    }
}

/// Some of the versions in a range, and what is left of the range.
pub(crate) struct Page {
    pub(crate) found: Vec<Found>,
    pub(crate) rest: Option<KeyRange>,
}

impl View {
    /// A view of the state that `at` asks for. Whatever this process has published before the call is in the newest one.
    ///
    /// [`ReadFailure::Compacted`] for the newest one says that it is known here that this was overwritten and compacted
    /// since: there is a newer one, or there will be once it has arrived.
    pub(crate) fn open(shared: Arc<Shared>, at: ReadRevision) -> Result<View, ReadFailure> {
        let newest = shared.published();
        let revision = match at {
            ReadRevision::Latest => newest,
            ReadRevision::At(revision) => revision,
        };
        let pin = shared.pin(revision)?;
        // It may have been published after the look at the newest one.
        Ok(View::pinned(shared, newest.max(revision), pin))
    }

    /// A view of the state that `pin` holds, which was readable when it was first held.
    pub(crate) fn pinned(shared: Arc<Shared>, newest: Revision, pin: Pin) -> View {
        View { shared, revision: pin.revision(), newest, pin }
    }

    /// The revision that the view shows.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The revision that was the newest when the view was opened: what the headers of its answers say.
    pub fn newest(&self) -> Revision {
        self.newest
    }

    /// Answers `op`, whose own revision is not looked at.
    pub async fn range(&self, op: &RangeOp) -> Result<RangeOutcome, ReadFailure> {
        self.list(op).await?.load_as(ReadClass::PATIENT).await
    }

    /// As [`View::range`], for who wants to know how large the answer is before it is in memory.
    pub async fn list<'a>(&'a self, op: &'a RangeOp) -> Result<Listed<'a>, ReadFailure> {
        let needed = versions_needed(op);
        // What is read whole is not gone through twice: of an older state that is a scan of the engine.
        let is_count_found = needed == usize::MAX || needed > 0 && op.range.is_single();
        let count = if is_count_found { 0 } else { self.count(&op.range).await? };
        let (mut found, mut bytes) = (Vec::new(), 0);
        let mut rest = (needed > 0).then(|| op.range.clone());
        while let Some(range) = rest.take() {
            let limits = ChunkLimits {
                keys_max: needed - found.len(),
                bytes_max: ANSWER_BYTES_MAX - bytes,
                keys_only: !wants_values(op),
            };
            let page = self.page(&range, limits).await?;
            bytes += certain_bytes(op, &page.found);
            found.extend(page.found);
            if found.len() < needed {
                rest = page.rest;
            }
            if rest.is_some() {
                if bytes > ANSWER_BYTES_MAX {
                    return Err(ReadFailure::TooLarge(bytes));
                }
                // Between two steps everybody else has a turn.
                tokio::task::yield_now().await;
            }
        }
        let count = if is_count_found { found.len() } else { count };
        if op.is_plain()
            && count > op.limit
            && let Some(last) = op.limit.checked_sub(1).and_then(|last| found.get(last))
            && let Some(rest) = op.range.rest_after(&self.key_of(last)?)
        {
            self.remember_rest(&rest, count - op.limit);
        }
        select(op, &mut found);
        Ok(Listed { view: self, op, found, count })
    }

    /// As [`View::count`], of what a limit has cut off a range. It is remembered for the next page.
    pub async fn count_rest(&self, rest: &KeyRange) -> Result<usize, ReadFailure> {
        let count = self.count(rest).await?;
        self.remember_rest(rest, count);
        Ok(count)
    }

    /// Who reads a long list in pieces asks next for what the limit has cut off.
    fn remember_rest(&self, rest: &KeyRange, count: usize) {
        // What a transaction reads may not be published yet, and could still change.
        if count > 0 && self.revision <= self.shared.published() {
            self.shared.rests.remember(self.revision, rest, count);
        }
    }

    /// The encoded `KeyValue`s of the first keys in `range`, at most `keys_max` and about `bytes_max`, and what is
    /// left of the range.
    pub async fn chunk(&self, range: &KeyRange, limits: ChunkLimits) -> Result<Chunk, ReadFailure> {
        let (keys, rest) = self.find_chunk(range, limits).await?;
        Ok(Chunk { versions: self.load_chunk(keys).await?, rest })
    }

    /// The first half of [`View::chunk`], which as a rule needs no engine: who has it can go on with the rest of the range while the
    /// values are read.
    pub async fn find_chunk(
        &self,
        range: &KeyRange,
        limits: ChunkLimits,
    ) -> Result<(ChunkKeys, Option<KeyRange>), ReadFailure> {
        let keys_max = limits.keys_max.clamp(1, KEYS_PER_LOOK_MAX);
        let page = self.page(range, ChunkLimits { keys_max, ..limits }).await?;
        let mut rest = page.rest;
        let mut found = page.found;
        let mut bytes = 0;
        let fits = found.iter().take_while(|found| {
            let fits = bytes < limits.bytes_max;
            bytes += found.len(limits.keys_only);
            fits
        });
        let taken = fits.count().max(1);
        if taken < found.len() {
            found.truncate(taken);
            rest = match found.last() {
                Some(last) => range.rest_after(&self.key_of(last)?),
                None => None,
            };
        }
        Ok((ChunkKeys(found), rest))
    }

    /// The second half: the encoded `KeyValue`s of what this view has found.
    pub async fn load_chunk(&self, ChunkKeys(found): ChunkKeys) -> Result<Vec<Bytes>, ReadFailure> {
        self.shared.values.load(found, self.revision, ReadClass::PATIENT).await
    }

    /// The first keys in `range` with all that is known of them but their values, at most `keys_max`, and what is left of
    /// the range. There may be none although there is a rest.
    pub async fn facts(&self, range: &KeyRange, keys_max: usize) -> Result<Facts, ReadFailure> {
        let keys_max = keys_max.clamp(1, KEYS_PER_LOOK_MAX);
        let limits = ChunkLimits { keys_max, bytes_max: usize::MAX, keys_only: true };
        let Page { found, rest } = self.page(range, limits).await?;
        let facts = found.iter().map(|found| Ok((self.key_of(found)?, found.meta)));
        Ok(Facts { keys: facts.collect::<Result<_, ReadFailure>>()?, rest })
    }

    /// The encoded `KeyValue`s of versions that this view shows, each named by its key and revision, in their order. They
    /// are not kept in memory. The caller bounds their number and the size of their values.
    pub async fn versions(&self, versions: &[(Bytes, Revision)]) -> Result<Vec<Bytes>, ReadFailure> {
        let space = &self.shared.space;
        let keys = versions.iter().map(|(key, revision)| space.object_key(key, *revision));
        let keys: Vec<Bytes> = keys.collect();
        let snapshot = self.shared.engine.snapshot().await?;
        let records = snapshot.get_many(&keys).await?;
        let mut key_values = Vec::with_capacity(keys.len());
        for (key, record) in keys.iter().zip(records) {
            let Some(record) = record else {
                return Err(self.shared.values.explain_absence(snapshot.as_ref(), key, self.revision).await);
            };
            key_values.push(put_in(space, key, &record)?);
        }
        Ok(key_values)
    }

    fn key_of(&self, found: &Found) -> Result<Key, ReadFailure> {
        if let Some(key_value) = &found.key_value {
            let key = layout::object::key_of(key_value).ok().and_then(|key| Key::new(key).ok());
            return key.ok_or_else(|| ReadFailure::Corrupt("a version names no key".to_owned()));
        }
        Ok(self.shared.space.decode_object_key(&found.object_key)?.0)
    }

    /// How many keys `range` holds.
    pub async fn count(&self, range: &KeyRange) -> Result<usize, ReadFailure> {
        // Who reads the newest state begins a list, and nobody has counted it.
        let is_old = self.revision < self.newest;
        match is_old.then(|| self.shared.rests.nearest(self.revision, range)).flatten() {
            Some(Rest { count, skipped }) => Ok(count.saturating_sub(self.count_anew(&skipped).await?)),
            None => self.count_anew(range).await,
        }
    }

    async fn count_anew(&self, range: &KeyRange) -> Result<usize, ReadFailure> {
        let (mut count, mut rest) = (0, Some(Cow::Borrowed(range)));
        while let Some(range) = rest.filter(|rest| !rest.is_empty()) {
            let Some((some, after)) = self.count_in_index(&range) else {
                return Ok(count + Box::pin(self.count_in_engine(&range)).await?);
            };
            (count, rest) = (count + some, after.map(Cow::Owned));
            if rest.is_some() {
                tokio::task::yield_now().await;
            }
        }
        Ok(count)
    }

    /// The keys at the beginning of `range`, and its rest; `None` when the index has forgotten the revision.
    fn count_in_index(&self, range: &KeyRange) -> Option<(usize, Option<KeyRange>)> {
        let state = self.shared.state.read();
        let is_known = self.revision >= state.history.index_floor();
        is_known.then(|| state.index.count_some(range, self.revision, KEYS_PER_COUNT_MAX))
    }

    /// The next versions of `range`, in the order of their keys; there may be none although there is a rest.
    async fn page(&self, range: &KeyRange, limits: ChunkLimits) -> Result<Page, ReadFailure> {
        if range.is_empty() {
            return Ok(Page { found: Vec::new(), rest: None });
        }
        let in_index = ChunkLimits { keys_max: limits.keys_max.min(KEYS_PER_LOOK_MAX), ..limits };
        match self.page_of_index(range, in_index) {
            Some(page) => Ok(page),
            // In a box, as all that is large and rare: else every read would take room for it.
            None => Box::pin(self.page_of_engine(range, limits)).await,
        }
    }

    fn page_of_index(&self, range: &KeyRange, limits: ChunkLimits) -> Option<Page> {
        let (space, mut found, mut bytes) = (&self.shared.space, Vec::new(), 0);
        let rest = self.look_while(range, |key, meta| {
            found.push(match limits.keys_only {
                true => Found::key_only(key, meta),
                false => {
                    Found { object_key: space.object_key(key, meta.mod_revision), meta, key_value: None }
                }
            });
            bytes += meta.value_len as usize;
            found.len() < limits.keys_max && (limits.keys_only || bytes < limits.bytes_max)
        })?;
        Some(Page { found, rest })
    }

    /// Gives `take` the keys of `range` for as long as it answers that it wants another, under one hold of the lock. Returns what is left of the range;
    /// the outer `None`: the index has forgotten the revision.
    fn look_while(
        &self,
        range: &KeyRange,
        mut take: impl FnMut(&[u8], KeyMeta) -> bool,
    ) -> Option<Option<KeyRange>> {
        let state = self.shared.state.read();
        if self.revision < state.history.index_floor() {
            return None;
        }
        let mut last = None;
        state.index.visit(range, self.revision, |key, meta| {
            if take(key, meta) {
                return ControlFlow::Continue(());
            }
            last = Key::new(Bytes::copy_from_slice(key)).ok();
            ControlFlow::Break(())
        });
        Some(last.and_then(|last| range.rest_after(&last)))
    }
}

/// How much of a range one chunk takes.
#[derive(Clone, Copy, Debug)]
pub struct ChunkLimits {
    /// At most this many keys; at least one.
    pub keys_max: usize,
    /// No further key once the values have reached this many bytes.
    pub bytes_max: usize,
    /// Leave the values out.
    pub keys_only: bool,
}

/// The keys of a part of a range.
#[derive(Clone, Debug)]
pub struct Facts {
    /// Keys and what is known of them, in order.
    pub keys: Vec<(Key, KeyMeta)>,
    /// What is left of the range; `None` when this was all.
    pub rest: Option<KeyRange>,
}

/// The keys of a chunk whose values are still to be read.
#[derive(Debug, Default)]
pub struct ChunkKeys(Vec<Found>);

impl ChunkKeys {
    /// How many they are.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// How long their encoded `KeyValue`s are together, about.
    pub fn bytes(&self) -> usize {
        self.0
            .iter()
            .map(|found| found.key_value.as_ref().map_or_else(|| found.unread_bytes(), Bytes::len))
            .sum()
    }
}

/// A part of a range.
#[derive(Clone, Debug)]
pub struct Chunk {
    /// The encoded `KeyValue`s, in the order of their keys.
    pub versions: Vec<Bytes>,
    /// What is left of the range; `None` when this was all.
    pub rest: Option<KeyRange>,
}
