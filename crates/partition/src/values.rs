mod cache;
mod replaced;

use std::sync::Arc;
use std::time::Duration;

use base::{GivingWay, PlantedBug, is_planted};
use bytes::Bytes;
use engine::{Engine, ReadError, Snapshot};
use futures_util::future::try_join_all;
use layout::KeySpace;
use layout::object::{Object, encode_key_only};
use model::{Event, KeyMeta, Revision};

use crate::ANSWER_BYTES_MAX;
use crate::error::ReadFailure;
use crate::records::compacted_of;
use cache::ValueCache;

/// One request to the engine asks for at most this much, so that a large list holds only a few pieces of itself twice.
/// Values themselves are at most a request's size.
const FETCH_BYTES_MAX: usize = 4 << 20;
/// And for at most this many records.
const FETCH_RECORDS_MAX: usize = 1024;
/// So many requests of one read are under way: a server that catches up has to read faster than all others write.
const FETCHES_AT_ONCE_MAX: usize = 4;
/// More values than this at a time are a list's. They are kept only where they take the place of no others: a list that is
/// larger than the cache would empty it, and find nothing there the next time.
const KEPT_AT_ONCE_MAX: usize = 16;
/// After so many values, which take a tenth of a millisecond, other threads may have the core.
const GIVE_WAY_EVERY: usize = 128;

/// A version of a key that a read found: its facts, and its encoded `KeyValue` where that is at hand already.
#[derive(Clone, Debug)]
pub(crate) struct Found {
    /// Where its object is.
    pub(crate) object_key: Bytes,
    pub(crate) meta: KeyMeta,
    pub(crate) key_value: Option<Bytes>,
}

/// How long a read may wait at the engine.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ReadClass {
    /// A write waits for it, or all that this server shows.
    Normal,
    /// See [`Engine::get_impatiently`].
    Impatient,
    /// See [`Engine::get_in_turn`].
    InTurn { overdue_at: Duration },
}

impl ReadClass {
    /// In its turn, however long that takes.
    pub(crate) const PATIENT: ReadClass = ReadClass::InTurn { overdue_at: Duration::MAX };
}

/// A version whose value has to be read, and its place among all that were found.
type Missing<'a> = (usize, &'a Found);

impl Found {
    /// A version of `key` whose value is not wanted.
    pub(crate) fn key_only(key: &[u8], meta: KeyMeta) -> Found {
        Found { object_key: Bytes::new(), meta, key_value: Some(encode_key_only(key, &meta)) }
    }

    /// How long its encoded `KeyValue` will be, about.
    pub(crate) fn unread_bytes(&self) -> usize {
        self.object_key.len() + self.meta.value_len as usize
    }

    /// How long what is returned of it is, about.
    pub(crate) fn len(&self, keys_only: bool) -> usize {
        match &self.key_value {
            Some(key_value) if keys_only => key_value.len(),
            _ => self.meta.value_len as usize,
        }
    }
}

/// The values of versions: a bounded cache before the engine. An object never changes, so nothing in the cache
/// can be out of date.
#[derive(Clone)]
pub(crate) struct Values {
    engine: Arc<dyn Engine>,
    space: KeySpace,
    /// None when it may hold nothing.
    cache: Option<Arc<ValueCache>>,
}

impl Values {
    pub(crate) fn new(engine: Arc<dyn Engine>, space: KeySpace, cache_bytes_max: u64) -> Values {
        let cache = (cache_bytes_max > 0).then(|| Arc::new(ValueCache::new(space.clone(), cache_bytes_max)));
        Values { engine, space, cache }
    }

    /// Takes note of a change that has become durable, and whose object is at `object_key`.
    pub(crate) fn changed(&self, object_key: &[u8], event: &Event) {
        match &self.cache {
            Some(cache) if event.is_delete() => cache.delete(object_key),
            Some(cache) => cache.insert(object_key, event.key_value.clone()),
            None => {}
        }
    }

    /// Takes note of a deletion, whose tombstone is at `object_key`. It may be long ago.
    pub(crate) fn deleted(&self, object_key: &[u8]) {
        if let Some(cache) = &self.cache {
            cache.delete(object_key);
        }
    }

    /// The value of a version, if it is in the cache.
    pub(crate) fn cached(&self, object_key: &Bytes) -> Option<Bytes> {
        self.cache.as_ref()?.get(object_key)
    }

    /// The encoded `KeyValue` of a version, if the engine need not be asked for it.
    pub(crate) fn at_hand(&self, version: &Found) -> Option<Bytes> {
        version.key_value.clone().or_else(|| self.cached(&version.object_key))
    }

    /// The encoded `KeyValue`s of `found`, in order. They belong to the state at revision `at`, or happened from it
    /// on: whether one that is missing can have been compacted goes by that.
    pub(crate) async fn load(
        &self,
        found: Vec<Found>,
        at: Revision,
        class: ReadClass,
    ) -> Result<Vec<Bytes>, ReadFailure> {
        let mut loaded = Vec::with_capacity(found.len());
        let mut missing = Vec::new();
        for (place, version) in giving_way(&found).enumerate() {
            loaded.push(self.at_hand(version).unwrap_or_else(|| {
                missing.push((place, version));
                Bytes::new()
            }));
        }
        if !missing.is_empty() {
            Box::pin(self.fetch(&missing, &mut loaded, at, class)).await?;
        }
        Ok(loaded)
    }

    /// As [`Values::load`], for one message: what none can hold is not read. The store may be far larger than the memory.
    pub(crate) async fn load_answer(
        &self,
        found: Vec<Found>,
        keys_only: bool,
        at: Revision,
        class: ReadClass,
    ) -> Result<Vec<Bytes>, ReadFailure> {
        match found.iter().map(|found| found.len(keys_only)).sum() {
            ..=ANSWER_BYTES_MAX => self.load(found, at, class).await,
            bytes => Err(ReadFailure::TooLarge(bytes)),
        }
    }

    async fn fetch(
        &self,
        missing: &[Missing<'_>],
        loaded: &mut [Bytes],
        at: Revision,
        class: ReadClass,
    ) -> Result<(), ReadFailure> {
        for together in portions(missing).chunks(FETCHES_AT_ONCE_MAX) {
            let records =
                try_join_all(together.iter().map(|portion| self.records_of(portion, class))).await?;
            for (portion, records) in together.iter().zip(records) {
                self.take(portion, records, loaded, at).await?;
            }
        }
        Ok(())
    }

    async fn records_of(
        &self,
        missing: &[Missing<'_>],
        class: ReadClass,
    ) -> Result<Vec<Option<Bytes>>, ReadError> {
        let keys: Vec<Bytes> = missing.iter().map(|(_, found)| found.object_key.clone()).collect();
        let bytes = missing.iter().map(|(_, found)| found.unread_bytes()).sum();
        // Without a snapshot: an object never changes, and once it is gone it does not come back.
        match class {
            ReadClass::Normal => self.engine.get_many(&keys).await,
            ReadClass::Impatient => self.engine.get_impatiently(&keys).await,
            ReadClass::InTurn { overdue_at } => self.engine.get_in_turn(&keys, bytes, overdue_at).await,
        }
    }

    /// Puts what the engine has answered into its places.
    async fn take(
        &self,
        missing: &[Missing<'_>],
        records: Vec<Option<Bytes>>,
        loaded: &mut [Bytes],
        at: Revision,
    ) -> Result<(), ReadFailure> {
        let keeping =
            self.cache.as_ref().filter(|cache| missing.len() <= KEPT_AT_ONCE_MAX || cache.has_room());
        for (&(place, found), record) in giving_way(missing).zip(records) {
            let Some(record) = record else {
                let snapshot = self.engine.snapshot().await?;
                return Err(self.explain_absence(snapshot.as_ref(), &found.object_key, at).await);
            };
            match (self.space.decode_object(&found.object_key, &record)?, loaded.get_mut(place)) {
                (Object::Put(key_value), Some(place)) => {
                    if let Some(cache) = keeping {
                        // Among others it may share memory with them.
                        let alone = missing.len() == 1;
                        let own = if alone { key_value.clone() } else { Bytes::copy_from_slice(&key_value) };
                        cache.insert(&found.object_key, own);
                    }
                    *place = key_value;
                }
                _ => {
                    let key = found.object_key.escape_ascii();
                    return Err(ReadFailure::Corrupt(format!("the object record {key} should hold a value")));
                }
            }
        }
        Ok(())
    }

    /// The object of a version that the state at revision `at` needs is not there: either that state was compacted,
    /// which the same snapshot tells, or the object was lost, which must not look like an absent key.
    pub(crate) async fn explain_absence(
        &self,
        snapshot: &dyn Snapshot,
        object_key: &Bytes,
        at: Revision,
    ) -> ReadFailure {
        match self.compacted_in(snapshot).await {
            Err(failure) => failure,
            Ok(Some(compacted)) if at < compacted => ReadFailure::Compacted(compacted),
            Ok(_) => {
                ReadFailure::Corrupt(format!("the object record {} is missing", object_key.escape_ascii()))
            }
        }
    }

    /// The compacted revision as this snapshot has it.
    pub(crate) async fn compacted_in(
        &self,
        snapshot: &dyn Snapshot,
    ) -> Result<Option<Revision>, ReadFailure> {
        Ok(compacted_of(snapshot, &self.space).await?.filter(|_| !is_planted(PlantedBug::CompactedUnread)))
    }
}

fn giving_way<T>(all: &[T]) -> impl Iterator<Item = &T> {
    let mut giving_way = GivingWay::every(GIVE_WAY_EVERY);
    all.iter().inspect(move |_| giving_way.after(1))
}

/// What each request to the engine asks for.
fn portions<'a, 'f>(missing: &'a [Missing<'f>]) -> Vec<&'a [Missing<'f>]> {
    let (mut records, mut bytes) = (0, 0);
    let is_last = |(_, found): &Missing<'_>| {
        (records, bytes) = (records + 1, bytes + found.meta.value_len as usize);
        let is_full = records >= FETCH_RECORDS_MAX || bytes >= FETCH_BYTES_MAX;
        if is_full {
            (records, bytes) = (0, 0);
        }
        is_full
    };
    missing.split_inclusive(is_last).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use engine::MemoryEngine;
    use engine::fault::{Delay, FaultEngine, ReadFault};
    use futures_util::FutureExt;
    use model::LeaseId;

    use super::*;

    /// How many requests are under way for so many values of this length, while the engine answers none.
    fn asked_for(count: usize, value_len: u32) -> usize {
        let asked = Arc::new(AtomicUsize::new(0));
        let counted = asked.clone();
        let for_ever: Delay = Arc::new(move |_| {
            counted.fetch_add(1, Ordering::Relaxed);
            Box::pin(std::future::pending())
        });
        let engine = FaultEngine::with_delay(Arc::new(MemoryEngine::new()), for_ever);
        engine.script_reads([ReadFault::Delay(Duration::from_secs(1)); 100]);
        let values = Values::new(Arc::new(engine), KeySpace::new("").unwrap(), 0);
        let at = Revision::FIRST;
        let meta =
            KeyMeta { create_revision: at, mod_revision: at, version: 1, lease: LeaseId::NONE, value_len };
        let found = vec![Found { object_key: "k".into(), meta, key_value: None }; count];
        assert!(values.load(found, at, ReadClass::Normal).now_or_never().is_none());
        asked.load(Ordering::Relaxed)
    }

    #[test]
    fn many_values_are_asked_for_in_portions_four_at_a_time() {
        assert_eq!([1, 1024, 1025, 4096, 10_000].map(|count| asked_for(count, 512)), [1, 1, 2, 4, 4]);
        assert_eq!([4, 5, 100].map(|count| asked_for(count, 1 << 20)), [1, 2, 4]);
    }
}
