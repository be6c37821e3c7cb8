use std::collections::{HashMap, HashSet};

use model::{Change, ChangeKind, Key, LeaseId, Revision};
use partition::Import;
use snapshot::{Record, Snapshot, Version};

use super::failure::LoadFailure;
use super::progress::Progress;

/// What a snapshot holds, by a first reading of its keys. Memory: every key, and some 80 bytes for each, as a server
/// takes too.
pub(super) struct Survey {
    /// The newest revision.
    pub(super) revision: Revision,
    newest: HashMap<Key, Newest>,
    records: u64,
    /// With their times to live.
    leases: Vec<(LeaseId, i64)>,
}

/// The newest change of a key. Records are known by their number: in etcd a transaction can change a key twice.
#[derive(Clone, Copy)]
struct Newest {
    record: u64,
    revision: Revision,
    is_live: bool,
    /// The record of the version that it replaced, and its revision, if the snapshot has that.
    previous: Option<(u64, Revision)>,
}

impl Newest {
    /// The newest change after one more.
    fn then(self, record: u64, revision: Revision, is_live: bool) -> Newest {
        let previous = match self {
            // Of two changes in one transaction the last one counts, and both have replaced the same.
            Newest { previous, .. } if self.revision == revision => previous,
            Newest { record, revision, is_live: true, .. } => Some((record, revision)),
            Newest { .. } => None,
        };
        Newest { record, revision, is_live, previous }
    }
}

/// What was imported.
pub(super) struct Loaded {
    pub(super) keys: u64,
    pub(super) leases: u64,
    pub(super) revision: Revision,
}

impl Survey {
    pub(super) fn of(snapshot: &Snapshot, progress: &mut Progress) -> Result<Survey, LoadFailure> {
        let compacted = snapshot.compacted()?.unwrap_or(Revision::FIRST);
        let (revision, leases) = (compacted.max(Revision::FIRST), snapshot.leases()?);
        let mut survey = Survey { revision, newest: HashMap::new(), records: 0, leases };
        for record in snapshot.records()? {
            let Record { revision, key, version } = record?;
            survey.records += 1;
            survey.revision = survey.revision.max(revision);
            progress.step();
            let Some(key) = key else { continue };
            let is_live = version.is_some();
            let number = survey.records;
            if let Some(newest) = survey.newest.get_mut(&key) {
                *newest = newest.then(number, revision, is_live);
            } else {
                survey.newest.insert(key, Newest { record: number, revision, is_live, previous: None });
            }
        }
        Ok(survey)
    }

    /// The keys that this revision has changed, if it is the newest one.
    pub(super) fn changed_at(&self, revision: Revision) -> impl Iterator<Item = &Key> {
        self.newest.iter().filter(move |(_, newest)| newest.revision == revision).map(|(key, _)| key)
    }

    /// Imports the newest state, as that of `revision`.
    pub(super) async fn load(
        &self,
        snapshot: &Snapshot,
        mut import: Import,
        revision: Revision,
        progress: &mut Progress,
    ) -> Result<Loaded, LoadFailure> {
        let mut loaded = Loaded { keys: 0, leases: 0, revision };
        let mut leases = HashSet::from([LeaseId::NONE]);
        for &(lease, ttl_secs) in &self.leases {
            import.lease(lease, ttl_secs).await?;
            leases.insert(lease);
            loaded.leases += 1;
        }
        progress.expect(self.records);
        let mut left_behind = 0;
        for (number, record) in (1..).zip(snapshot.records()?) {
            let mut record = record?;
            progress.step();
            let Some(key) = &record.key else { continue };
            let Some(newest) = self.newest.get(key) else { continue };
            if number == newest.record {
                loaded.keys += u64::from(newest.is_live);
                // A key can outlive its lease in etcd, for ever (etcd#6093, #12651). Here each lease exists that a key hangs on.
                if let Some(Version { meta, .. }) = &mut record.version
                    && !leases.contains(&meta.lease)
                {
                    meta.lease = LeaseId::NONE;
                    left_behind += 1;
                }
                newest_of(&mut import, key, &record, (*newest, revision)).await?;
            } else if newest.revision == revision
                && newest.previous.is_some_and(|(replaced, _)| replaced == number)
                && let Some(Version { meta, value }) = &record.version
            {
                import.replaced(key, meta, value).await?;
            }
        }
        import.finish(revision).await?;
        if left_behind > 0 {
            progress.say(&format!(
                "{left_behind} keys hung on leases that the snapshot does not have: they hang on none now, and never expire"
            ));
        }
        Ok(loaded)
    }
}

/// Imports the newest change of a key, where something is left of it.
async fn newest_of(
    import: &mut Import,
    key: &Key,
    record: &Record,
    (newest, at): (Newest, Revision),
) -> Result<(), LoadFailure> {
    let mut kind = ChangeKind::Delete;
    if let Some(Version { meta, value }) = &record.version {
        import.live(key, meta, value).await?;
        kind = ChangeKind::Put(*meta);
    }
    // Watchers that start at the newest revision are told what it changed.
    if newest.revision == at {
        let previous = newest.previous.map_or(Revision::NONE, |(_, revision)| revision);
        import.change(Change { revision: at, key: key.clone(), kind, previous }).await?;
    }
    Ok(())
}
