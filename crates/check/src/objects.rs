//! Objects and index, side by side in the order of keys.

use bytes::Bytes;
use engine::ReadError;
use layout::object::{Object, key_of, meta_of};
use layout::{KeySpace, Span};
use model::{ChangeKind, Key, KeyMeta, KeyRange, LeaseId, Revision};

use crate::Checking;
use crate::finding::{Finding, Phase, Problem};
use crate::log::{UserLogs, wrong_meta};
use crate::pages::Pages;
use crate::sum::Sum;

/// The leases of so many keys are looked up at once.
const LEASES_PER_LOOK_MAX: usize = 512;

/// One version of a key, or its deletion.
#[derive(Clone, Debug)]
pub(crate) struct Version {
    pub(crate) key: Key,
    pub(crate) revision: Revision,
    /// None where the record cannot be read, which was told.
    pub(crate) kind: Option<ChangeKind>,
    pub(crate) record: Bytes,
}

impl Version {
    /// The revision that the next change of this key replaces.
    pub(crate) fn as_previous(&self) -> Revision {
        if self.kind == Some(ChangeKind::Delete) { Revision::NONE } else { self.revision }
    }
}

/// A part of the objects, with the index beside it.
pub(crate) struct ObjectsPart {
    /// The first record; none: the first of all.
    pub(crate) start: Option<ObjectPlace>,
    /// [Before](ObjectPlace::before) the first key that is left to another part; none: it may go to the last.
    pub(crate) end: Option<ObjectPlace>,
    /// It ends with the page with which so many bytes were read.
    pub(crate) bytes_max: u64,
    /// The compacted revision.
    pub(crate) compacted: Option<Revision>,
}

/// Where objects are read on.
#[derive(Clone, Debug)]
pub(crate) struct ObjectPlace {
    pub(crate) key: Key,
    pub(crate) record: Bytes,
}

impl ObjectPlace {
    /// Before all versions of a key, and behind those of all lower ones.
    pub(crate) fn before(space: &KeySpace, key: &Key) -> ObjectPlace {
        ObjectPlace { key: key.clone(), record: space.object_span(&KeyRange::single(key)).start }
    }
}

impl ObjectsPart {
    /// All of it, however much that is.
    pub(crate) fn between(
        start: Option<ObjectPlace>,
        end: Option<ObjectPlace>,
        compacted: Option<Revision>,
    ) -> ObjectsPart {
        ObjectsPart { start, end, bytes_max: u64::MAX, compacted }
    }

    /// Where its index records are, and its objects.
    fn spans(&self, space: &KeySpace) -> (Span, Span) {
        let (mut index, mut objects) = (space.index_span(), space.object_span(&KeyRange::all()));
        let records = |place: &ObjectPlace| (space.index_key(place.key.as_slice()), place.record.clone());
        if let Some(start) = &self.start {
            (index.start, objects.start) = records(start);
        }
        if let Some(end) = &self.end {
            (index.end, objects.end) = records(end);
        }
        (index, objects)
    }
}

/// What objects tell of.
#[derive(Default)]
pub(crate) struct Objects {
    /// Of the changes from the compacted revision on.
    pub(crate) sum: Sum,
    /// Where to go on, if there are more.
    pub(crate) next: Option<ObjectPlace>,
}

/// The index beside the objects.
struct Index {
    pages: Pages,
    /// What lies behind these. A part does not look for index records beyond its objects: the engine may have to pass millions of
    /// deleted keys or of versions for the next one, and would again for each part.
    beyond: Span,
    next: Option<(Key, KeyMeta, Bytes)>,
    /// Keys whose leases are to be looked up.
    attached: Vec<(Key, LeaseId)>,
}

impl Checking<'_> {
    /// Checks objects and index.
    pub(crate) async fn objects(&mut self, log: &UserLogs, part: ObjectsPart) -> Result<Objects, ReadError> {
        let (of_index, of_objects) = part.spans(self.space);
        let mut index =
            Index { pages: Pages::empty(Phase::Objects), beyond: of_index, next: None, attached: Vec::new() };
        if part.bytes_max == u64::MAX {
            // Of a whole check, whose pages can all be full.
            self.extend(&mut index, None).await?;
        }
        let mut pages = Pages::of_objects(of_objects, Phase::Objects);
        let (mut sum, mut last, mut next) = (Sum::default(), None::<Version>, None);
        while let Some((record, value)) = pages.next(self).await? {
            self.report.objects += 1;
            let Some(version) = self.version(record, value) else { continue };
            if self.space.index_key(version.key.as_slice()) >= index.beyond.start {
                let of_page = pages.last_ready().and_then(|record| self.space.decode_object_key(record).ok());
                let through = of_page.as_ref().map_or(&version.key, |(key, _)| key);
                self.extend(&mut index, Some(&through.successor())).await?;
            }
            if let Some(done) = last.take_if(|last| last.key != version.key) {
                self.newest(&mut index, &done).await?;
            }
            self.succeeds(&version, last.as_ref(), (log, part.compacted));
            if version.revision >= crate::floor(log)
                && let Some(kind) = &version.kind
            {
                let previous = last.as_ref().map_or(Revision::NONE, Version::as_previous);
                sum.add(&version.key, version.revision, kind, previous, crate::floor(log));
            }
            last = Some(version);
            if self.read_bytes >= part.bytes_max {
                next = self.next_object(&pages).await?;
                if next.is_some() {
                    break;
                }
            } else {
                // A page that falls just short of the part is not followed by another whole one.
                pages.bytes_max = usize::try_from(part.bytes_max - self.read_bytes).unwrap_or(usize::MAX);
            }
        }
        let behind = next.as_ref().map(|next| &next.key);
        // Of a key that goes on behind this part, the newest version is not known yet.
        if let Some(done) = last.filter(|last| Some(&last.key) != behind) {
            self.newest(&mut index, &done).await?;
        }
        self.extend(&mut index, behind).await?;
        self.index_only(&mut index, behind).await?;
        self.look_up_leases(&mut index).await?;
        Ok(Objects { sum, next })
    }

    /// Where the next page begins, if this one is at its end.
    async fn next_object(&self, pages: &Pages) -> Result<Option<ObjectPlace>, ReadError> {
        let Some(record) = pages.key_of_next_page(self).await? else { return Ok(None) };
        let key = self.space.decode_object_key(&record).ok().map(|(key, _)| key);
        Ok(key.map(|key| ObjectPlace { key, record }))
    }

    /// Reads an object record as far as it goes.
    pub(crate) fn version(&mut self, record: Bytes, value: Option<Bytes>) -> Option<Version> {
        let (key, revision) = match self.space.decode_object_key(&record) {
            Ok(read) => read,
            Err(damaged) => {
                self.found(Finding::damaged(&damaged, &record));
                return None;
            }
        };
        let object = match value.map(|value| self.space.decode_object(&record, &value)) {
            Some(Ok(object)) => object,
            Some(Err(damaged)) => {
                self.found(Finding::damaged(&damaged, &record).of(&key, revision));
                return Some(Version { key, revision, kind: None, record });
            }
            None => return Some(Version { key, revision, kind: None, record }),
        };
        let Object::Put(key_value) = object else {
            return Some(Version { key, revision, kind: Some(ChangeKind::Delete), record });
        };
        let read = key_of(&key_value).and_then(|of| Ok((of, meta_of(&key_value)?)));
        let kind = match read {
            Ok((of, meta)) => {
                let wrong = if of != key.as_slice() {
                    Some("an object holds another key than its record's")
                } else if meta.mod_revision != revision {
                    Some("an object holds another revision than its record's")
                } else {
                    wrong_meta(&meta)
                };
                if let Some(text) = wrong {
                    let finding = Finding::new(Problem::Contradiction, text).of(&key, revision);
                    self.found(finding.record(&record));
                }
                Some(ChangeKind::Put(meta))
            }
            Err(reason) => {
                let text = format!("an object holds no key and value: {reason}");
                let finding = Finding::new(Problem::Damaged, text).of(&key, revision);
                self.found(finding.record(&record));
                None
            }
        };
        Some(Version { key, revision, kind, record })
    }

    /// Whether a version can be the next one of its key, and whether a compaction has left what it should not.
    fn succeeds(
        &mut self,
        version: &Version,
        last: Option<&Version>,
        (log, compacted): (&UserLogs, Option<Revision>),
    ) {
        let Version { key, revision, .. } = version;
        let tell =
            |problem, text: &str| Finding::new(problem, text).of(key, *revision).record(&version.record);
        if let Some(newest) = log.newest.filter(|newest| revision > newest) {
            let text = format!("an object is above the newest revision of the log, {newest}");
            self.found(tell(Problem::Contradiction, &text));
        }
        if log.is_reclaimed(key, *revision) {
            if let Some(last) = last {
                let text = "an older version is still there, and a compaction has given it back";
                let finding = Finding::new(Problem::Leftover, text).of(key, last.revision);
                self.found(finding.record(&last.record));
            }
            if version.kind == Some(ChangeKind::Delete) {
                self.found(tell(
                    Problem::Leftover,
                    "a tombstone is still there, and a compaction has given it back",
                ));
            }
        }
        let (Some(kind), Some(before)) = (version.kind, last.and_then(|last| last.kind)) else { return };
        let wrong = match (before, kind) {
            // A defragmentation gives back what was replaced, and leaves tombstones to reclaiming.
            (ChangeKind::Delete, _) if Some(*revision) <= compacted => None,
            (ChangeKind::Delete, ChangeKind::Delete) => {
                Some("a key was deleted that did not exist: what created it is missing")
            }
            (ChangeKind::Delete, ChangeKind::Put(meta)) if meta.version != 1 => {
                Some("a version that is not the first follows a deletion")
            }
            (ChangeKind::Put(old), ChangeKind::Put(new))
                if new.version != 1
                    && (new.version != old.version + 1 || new.create_revision != old.create_revision) =>
            {
                Some("a version of the key is missing before this one")
            }
            _ => None,
        };
        if let Some(text) = wrong {
            self.found(tell(Problem::Missing, text));
        }
    }

    /// Compares the newest object of a key with the index.
    async fn newest(&mut self, index: &mut Index, newest: &Version) -> Result<(), ReadError> {
        self.index_only(index, Some(&newest.key)).await?;
        let entry = index.next.take_if(|(key, _, _)| *key == newest.key);
        let found = entry.is_some();
        let Version { key, revision, .. } = newest;
        let tell = |problem, text: String| Finding::new(problem, text).of(key, *revision);
        match (newest.kind, entry) {
            (Some(ChangeKind::Put(_)), None) => {
                let text = "the index has no record of a key that exists: reads do not find it".to_owned();
                self.found(tell(Problem::Missing, text).record(&self.space.index_key(key.as_slice())));
            }
            // What cannot be read may be a deletion.
            (Some(ChangeKind::Delete) | None, None) => {}
            (Some(ChangeKind::Delete), Some((_, _, at))) => {
                let text = "the index has a record of a key whose newest object is its deletion".to_owned();
                self.found(tell(Problem::Contradiction, text).record(&at));
            }
            (_, Some((_, meta, at))) if meta.mod_revision != *revision => {
                if meta.mod_revision > *revision {
                    let text = format!(
                        "the object of revision {} is missing, which the index names",
                        meta.mod_revision
                    );
                    let lost = self.space.object_key(key.as_slice(), meta.mod_revision);
                    let finding = tell(Problem::Missing, text).at(meta.mod_revision);
                    self.found(finding.record(&lost));
                } else {
                    let text = format!(
                        "the index says that revision {} is the newest, and there is an object of revision {revision}",
                        meta.mod_revision
                    );
                    self.found(tell(Problem::Contradiction, text).record(&at));
                }
            }
            (Some(ChangeKind::Put(object)), Some((_, meta, at))) if object != meta => {
                let text = format!("the index says {}, and the object says {}", facts(&meta), facts(&object));
                self.found(tell(Problem::Contradiction, text).record(&at));
            }
            _ => {}
        }
        if found {
            self.advance(index).await?;
        }
        Ok(())
    }

    /// Tells of the index records before `until` (all without): they have no objects.
    async fn index_only(&mut self, index: &mut Index, until: Option<&Key>) -> Result<(), ReadError> {
        while let Some((key, meta, _)) =
            index.next.take_if(|(key, _, _)| until.is_none_or(|until| *key < *until))
        {
            let lost = self.space.object_key(key.as_slice(), meta.mod_revision);
            let text = "the object of a key that the index names is missing: reads of it fail";
            let finding = Finding::new(Problem::Missing, text).of(&key, meta.mod_revision);
            self.found(finding.record(&lost));
            self.advance(index).await?;
        }
        Ok(())
    }

    /// Has the index be read up to before a key, or to its end.
    async fn extend(&mut self, index: &mut Index, until: Option<&Key>) -> Result<(), ReadError> {
        let end = until.map_or_else(|| index.beyond.end.clone(), |key| self.space.index_key(key.as_slice()));
        if end > index.beyond.start {
            let start = std::mem::replace(&mut index.beyond.start, end.clone());
            index.pages.extend(Span { start, end });
        }
        if index.next.is_none() { self.advance(index).await } else { Ok(()) }
    }

    /// Goes to the next index record that can be read.
    async fn advance(&mut self, index: &mut Index) -> Result<(), ReadError> {
        index.next = None;
        while let Some((record, value)) = index.pages.next(self).await? {
            self.report.keys += 1;
            let Some(value) = value else { continue };
            let (key, meta) = match self.space.decode_index(&record, &value) {
                Ok(read) => read,
                Err(damaged) => {
                    self.found(Finding::damaged(&damaged, &record));
                    continue;
                }
            };
            if !meta.lease.is_none() {
                index.attached.push((key.clone(), meta.lease));
                if index.attached.len() >= LEASES_PER_LOOK_MAX {
                    self.look_up_leases(index).await?;
                }
            }
            index.next = Some((key, meta, record));
            break;
        }
        Ok(())
    }

    /// Whether the leases exist that keys hang on.
    async fn look_up_leases(&mut self, index: &mut Index) -> Result<(), ReadError> {
        let attached = std::mem::take(&mut index.attached);
        let records: Vec<_> = attached.iter().map(|(_, lease)| self.space.lease_key(*lease)).collect();
        let found = self.lease_records(&records).await?;
        for (((key, lease), record), found) in attached.iter().zip(&records).zip(found) {
            if found.is_none() {
                let text = format!(
                    "the key hangs on the lease {:x}, which does not exist: it never expires",
                    lease.0
                );
                self.found(Finding::new(Problem::Missing, text).key(key).record(record));
            }
        }
        Ok(())
    }
}

fn facts(meta: &KeyMeta) -> String {
    format!(
        "create revision {}, version {}, lease {:x}, {} bytes",
        meta.create_revision, meta.version, meta.lease.0, meta.value_len
    )
}
