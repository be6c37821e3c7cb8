use std::collections::VecDeque;

use model::{Change, ChangeKind, KeyMeta, LeaseId, Revision};

/// The newest version of a key and, where history still needs them, the ones that it replaced.
///
/// A deletion is a version too, with version number 0.
#[derive(Debug)]
pub(crate) struct Entry {
    newest: KeyMeta,
    /// Older versions, oldest first; a key that is written all the time has hundreds of thousands, and loses one with each
    /// write. Boxed: almost every key has none, and pays eight bytes.
    #[expect(clippy::box_collection, reason = "the box is what keeps an entry without history small")]
    older: Option<Box<VecDeque<KeyMeta>>>,
}

/// What a change replaced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Replaced {
    /// The version, unless that was a deletion.
    pub(crate) version: Option<KeyMeta>,
    /// The revision of the version or the deletion.
    pub(crate) revision: Revision,
}

impl From<KeyMeta> for Replaced {
    fn from(replaced: KeyMeta) -> Replaced {
        Replaced { version: live(replaced), revision: replaced.mod_revision }
    }
}

/// What a deletion at `revision` leaves.
fn tombstone(revision: Revision) -> KeyMeta {
    KeyMeta {
        create_revision: Revision::NONE,
        mod_revision: revision,
        version: 0,
        lease: LeaseId::NONE,
        value_len: 0,
    }
}

fn live(meta: KeyMeta) -> Option<KeyMeta> {
    (meta.version != 0).then_some(meta)
}

impl Entry {
    pub(crate) fn new(newest: KeyMeta) -> Entry {
        Entry { newest, older: None }
    }

    pub(crate) fn created_by(change: &Change) -> Entry {
        Entry::new(version_of(change))
    }

    /// The newest version, unless it is a deletion.
    pub(crate) fn newest(&self) -> Option<KeyMeta> {
        live(self.newest)
    }

    pub(crate) fn newest_revision(&self) -> Revision {
        self.newest.mod_revision
    }

    /// The version as of `revision`, unless it is a deletion or there was none.
    pub(crate) fn at(&self, revision: Revision) -> Option<KeyMeta> {
        if self.newest.mod_revision <= revision {
            return live(self.newest);
        }
        let older = self.older.as_deref()?;
        let known = older.partition_point(|meta| meta.mod_revision <= revision);
        older.get(known.checked_sub(1)?).copied().and_then(live)
    }

    /// Puts the change on top, if it is newer. Returns what it replaced.
    pub(crate) fn apply(&mut self, change: &Change) -> Option<Replaced> {
        if change.revision <= self.newest.mod_revision {
            return None;
        }
        let replaced = std::mem::replace(&mut self.newest, version_of(change));
        self.older.get_or_insert_default().push_back(replaced);
        Some(Replaced::from(replaced))
    }

    /// Puts the change where its revision belongs, unless it is there. Returns what it replaced.
    pub(crate) fn take_in(&mut self, change: &Change) -> Option<Replaced> {
        if change.revision >= self.newest.mod_revision {
            return self.apply(change);
        }
        let older = self.older.get_or_insert_default();
        let at = older.binary_search_by_key(&change.revision, |meta| meta.mod_revision).err()?;
        older.insert(at, version_of(change));
        let before = at.checked_sub(1).and_then(|before| older.get(before));
        Some(before.copied().map_or_else(Replaced::default, Replaced::from))
    }

    /// Takes the newest version back. `false` when nothing is left of the entry.
    pub(crate) fn revert(&mut self, revision: Revision) -> bool {
        assert!(self.newest.mod_revision == revision, "only the newest version can be taken back");
        match self.older.as_mut().and_then(|older| older.pop_back()) {
            Some(before) => {
                self.newest = before;
                self.drop_empty_list();
                true
            }
            None => false,
        }
    }

    /// Drops the versions below `revision`, and its own if that is a deletion. `false` when nothing is left.
    pub(crate) fn forget(&mut self, revision: Revision) -> bool {
        if let Some(older) = self.older.as_mut() {
            let goes = |meta: &KeyMeta| {
                meta.mod_revision < revision || (meta.mod_revision == revision && meta.version == 0)
            };
            while older.front().is_some_and(goes) {
                older.pop_front();
            }
            if older.len() < older.capacity() / 8 {
                // With room for as many again, so that versions are moved rarely.
                older.shrink_to(older.len() * 2);
            }
            self.drop_empty_list();
        }
        let gone = self.newest.mod_revision <= revision && self.newest.version == 0;
        !gone || self.older.is_some()
    }

    fn drop_empty_list(&mut self) {
        if self.older.as_ref().is_some_and(|older| older.is_empty()) {
            self.older = None;
        }
    }
}

fn version_of(change: &Change) -> KeyMeta {
    match change.kind {
        ChangeKind::Put(meta) => meta,
        ChangeKind::Delete => tombstone(change.revision),
    }
}
