use std::collections::VecDeque;

use model::{Change, ChangeKind, KeyMeta, LeaseId, Revision};

/// The newest version of a key and, until they are forgotten, the ones that it replaced.
///
/// A deletion is a version too, with version number 0.
#[derive(Debug)]
pub(super) struct Versions {
    newest: KeyMeta,
    /// Oldest first. A key that is written all the time has hundreds of thousands, and loses one with each write.
    older: VecDeque<KeyMeta>,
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

/// The version, unless it is a deletion.
pub(super) fn live(meta: KeyMeta) -> Option<KeyMeta> {
    (meta.version != 0).then_some(meta)
}

impl Versions {
    pub(super) fn new(newest: KeyMeta) -> Versions {
        Versions { newest, older: VecDeque::new() }
    }

    /// The newest version, also if it is a deletion.
    pub(super) fn newest(&self) -> KeyMeta {
        self.newest
    }

    /// The newest version, if there is no other.
    pub(super) fn only(&self) -> Option<KeyMeta> {
        self.older.is_empty().then_some(self.newest)
    }

    /// The version as of `revision`, unless it is a deletion or there was none.
    pub(super) fn at(&self, revision: Revision) -> Option<KeyMeta> {
        if self.newest.mod_revision <= revision {
            return live(self.newest);
        }
        let known = self.older.partition_point(|meta| meta.mod_revision <= revision);
        self.older.get(known.checked_sub(1)?).copied().and_then(live)
    }

    /// Puts the change on top, if it is newer. Returns what it replaced.
    pub(super) fn apply(&mut self, change: &Change) -> Option<Replaced> {
        if change.revision <= self.newest.mod_revision {
            return None;
        }
        let replaced = std::mem::replace(&mut self.newest, version_of(change));
        if self.older.is_empty() {
            // Most keys never have a second one, and a queue begins with room for four.
            self.older.reserve_exact(1);
        }
        self.older.push_back(replaced);
        Some(Replaced::from(replaced))
    }

    /// Puts the change where its revision belongs, unless it is there. Returns what it replaced.
    pub(super) fn take_in(&mut self, change: &Change) -> Option<Replaced> {
        if change.revision >= self.newest.mod_revision {
            return self.apply(change);
        }
        let older = &mut self.older;
        let at = older.binary_search_by_key(&change.revision, |meta| meta.mod_revision).err()?;
        older.insert(at, version_of(change));
        let before = at.checked_sub(1).and_then(|before| older.get(before));
        Some(before.copied().map_or_else(Replaced::default, Replaced::from))
    }

    /// Takes the newest version back. `false` when nothing is left.
    pub(super) fn revert(&mut self, revision: Revision) -> bool {
        assert!(self.newest.mod_revision == revision, "only the newest version can be taken back");
        self.older.pop_back().map(|before| self.newest = before).is_some()
    }

    /// Drops the versions below `revision`, and its own if that is a deletion. `false` when nothing is left.
    pub(super) fn forget(&mut self, revision: Revision) -> bool {
        let goes = |meta: &KeyMeta| {
            meta.mod_revision < revision || (meta.mod_revision == revision && meta.version == 0)
        };
        while self.older.front().is_some_and(goes) {
            self.older.pop_front();
        }
        if self.older.is_empty() || self.older.len() < self.older.capacity() / 8 {
            // With room for as many again, so that versions are moved rarely.
            self.older.shrink_to(self.older.len() * 2);
        }
        let gone = self.newest.mod_revision <= revision && self.newest.version == 0;
        !gone || !self.older.is_empty()
    }
}

/// The version that a change makes.
pub(super) fn version_of(change: &Change) -> KeyMeta {
    match change.kind {
        ChangeKind::Put(meta) => meta,
        ChangeKind::Delete => tombstone(change.revision),
    }
}
