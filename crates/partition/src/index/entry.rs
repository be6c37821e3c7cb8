use model::{Change, KeyMeta, LeaseId, Revision};

use super::versions::{Versions, live, version_of};

/// What the index has of a key, in 24 bytes. Almost every key has one version, with numbers that fit there.
#[derive(Debug)]
pub(super) enum Entry {
    /// One version without a lease. `age` is how many revisions before it the key was created.
    Plain { revision: Revision, age: u32, version: u32, value_len: u32 },
    /// The version that created the key, with a lease: one of Kubernetes' events.
    Leased { revision: Revision, lease: LeaseId, value_len: u32 },
    /// Any other. What a count needs of the newest version is here too, so that it follows no pointer.
    Boxed { revision: Revision, is_live: bool, versions: Box<Versions> },
}

const _: () = assert!(size_of::<Entry>() == 24 && size_of::<Option<Entry>>() == 24);

impl Entry {
    pub(super) fn new(newest: KeyMeta) -> Entry {
        Entry::packed(newest).unwrap_or_else(|| Entry::boxed(Box::new(Versions::new(newest))))
    }

    pub(super) fn created_by(change: &Change) -> Entry {
        Entry::new(version_of(change))
    }

    fn packed(only: KeyMeta) -> Option<Entry> {
        let KeyMeta { create_revision, mod_revision: revision, version, lease, value_len } = only;
        match (u32::try_from(revision.get() - create_revision.get()).ok()?, u32::try_from(version).ok()?) {
            (age, version) if lease == LeaseId::NONE => {
                Some(Entry::Plain { revision, age, version, value_len })
            }
            (0, 1) => Some(Entry::Leased { revision, lease, value_len }),
            _ => None,
        }
    }

    fn boxed(versions: Box<Versions>) -> Entry {
        let newest = versions.newest();
        Entry::Boxed { revision: newest.mod_revision, is_live: live(newest).is_some(), versions }
    }

    /// The newest version, also if it is a deletion.
    fn top(&self) -> KeyMeta {
        let (mod_revision, age, version, lease, value_len) = match *self {
            Entry::Plain { revision, age, version, value_len } => {
                (revision, age, version, LeaseId::NONE, value_len)
            }
            Entry::Leased { revision, lease, value_len } => (revision, 0, 1, lease, value_len),
            Entry::Boxed { ref versions, .. } => return versions.newest(),
        };
        let create_revision = Revision::new(mod_revision.get() - i64::from(age));
        KeyMeta { create_revision, mod_revision, version: version.into(), lease, value_len }
    }

    /// The newest version, unless it is a deletion.
    pub(super) fn newest(&self) -> Option<KeyMeta> {
        live(self.top())
    }

    pub(super) fn newest_revision(&self) -> Revision {
        let (Entry::Plain { revision, .. } | Entry::Leased { revision, .. } | Entry::Boxed { revision, .. }) =
            self;
        *revision
    }

    /// Whether the newest version is no deletion.
    pub(super) fn is_live(&self) -> bool {
        !matches!(self, Entry::Plain { version: 0, .. } | Entry::Boxed { is_live: false, .. })
    }

    /// The version as of `revision`, unless it is a deletion or there was none.
    pub(super) fn at(&self, revision: Revision) -> Option<KeyMeta> {
        match self {
            Entry::Boxed { versions, .. } => versions.at(revision),
            _ => self.newest().filter(|only| only.mod_revision <= revision),
        }
    }

    /// Whether [`Entry::at`] has one.
    pub(super) fn exists_at(&self, revision: Revision) -> bool {
        if self.newest_revision() <= revision { self.is_live() } else { self.at(revision).is_some() }
    }

    /// Changes the versions, and packs what is left where it fits.
    pub(super) fn change<T>(&mut self, change: impl FnOnce(&mut Versions) -> T) -> T {
        let meanwhile = Entry::Plain { revision: Revision::NONE, age: 0, version: 0, value_len: 0 };
        let mut versions = match std::mem::replace(self, meanwhile) {
            Entry::Boxed { versions, .. } => versions,
            packed => Box::new(Versions::new(packed.top())),
        };
        let answer = change(&mut versions);
        *self = versions.only().and_then(Entry::packed).unwrap_or_else(|| Entry::boxed(versions));
        answer
    }
}

#[cfg(test)]
mod tests {
    use model::{ChangeKind, Key};
    use proptest::prelude::*;

    use super::*;

    /// Small numbers, and those around the largest that is packed.
    fn number() -> impl Strategy<Value = i64> {
        prop_oneof![0..3_i64, (-1..3_i64).prop_map(|beside| i64::from(u32::MAX) + beside)]
    }

    fn put(meta: KeyMeta) -> Change {
        let key = Key::new("a").unwrap();
        Change { revision: meta.mod_revision, key, kind: ChangeKind::Put(meta), previous: Revision::NONE }
    }

    proptest! {
        #[test]
        fn a_version_is_told_as_it_was_and_takes_no_more_room_once_it_is_the_only_one_again(
            (created, age, version) in (number(), number(), number()),
            lease in prop_oneof![Just(0), any::<i64>()],
            value_len: u32,
        ) {
            let (create_revision, mod_revision) = (Revision::new(1 + created), Revision::new(1 + created + age));
            let meta = KeyMeta { create_revision, mod_revision, version: 1 + version, lease: LeaseId(lease), value_len };
            let fits = match lease {
                0 => age.max(meta.version) <= u32::MAX.into(),
                _ => (age, meta.version) == (0, 1),
            };
            let next = KeyMeta { mod_revision: mod_revision.next(), version: meta.version + 1, ..meta };
            let mut entry = Entry::new(meta);
            for _ in ["new", "after a change was taken back"] {
                prop_assert_eq!(matches!(entry, Entry::Boxed { .. }), !fits);
                prop_assert_eq!([mod_revision.previous(), mod_revision].map(|at| entry.at(at)), [None, Some(meta)]);
                entry.change(|versions| versions.apply(&put(next)));
                prop_assert_eq!((entry.at(mod_revision), entry.newest()), (Some(meta), Some(next)));
                prop_assert!(entry.change(|versions| versions.revert(next.mod_revision)));
            }
        }
    }
}
