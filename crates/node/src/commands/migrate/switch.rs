//! Makes a store of the copy, when it is what the source is.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use bytes::Bytes;
use engine::CommitError;
use layout::map::PartitionMap;
use model::{Change, ChangeKind, Key, LeaseId, Revision};
use partition::{Arrival, Copied, Ending, ImportFailure, MigrationFailure, Page};

use super::failure::MigrateFailure;
use super::mover::{Ended, Mover, Until};
use super::source::Source;
use super::watch::{Known, Told};
use crate::commands::ask::is_compacted;
use crate::console;

#[cfg(test)]
mod tests;

/// How often all of both is compared, when somebody puts to the source meanwhile.
const COMPARED_TIMES_MAX: usize = 5;
/// How often the switch is tried after a comparison, when keys go from the source meanwhile.
const ENDED_TIMES_MAX: usize = 20;
/// And how long after the last time: etcd ends leases in bursts, twice a second.
const END_AGAIN_AFTER: Duration = Duration::from_millis(100);

/// What was moved.
pub(super) struct Moved {
    pub(super) revision: Revision,
    pub(super) keys: u64,
    pub(super) bytes: u64,
    pub(super) leases: usize,
}

/// What both have at a revision.
struct Equal {
    revision: Revision,
    keys: u64,
    bytes: u64,
    /// How many keys hang on each lease.
    hanging: HashMap<LeaseId, u64>,
}

impl Equal {
    fn add(&mut self, version: &Copied) {
        self.keys += 1;
        self.bytes += bytes_of(version);
        if !version.meta.lease.is_none() {
            *self.hanging.entry(version.meta.lease).or_default() += 1;
        }
    }

    fn remove(&mut self, version: &Copied) {
        self.keys = self.keys.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(bytes_of(version));
        if let Entry::Occupied(mut keys) = self.hanging.entry(version.meta.lease) {
            *keys.get_mut() -= 1;
            if *keys.get() == 0 {
                keys.remove();
            }
        }
    }

    /// The leases that keys hang on, and that are not among these.
    fn missing_leases(&self, leases: &BTreeMap<LeaseId, i64>) -> BTreeSet<LeaseId> {
        self.hanging.keys().filter(|lease| !leases.contains_key(lease)).copied().collect()
    }
}

fn bytes_of(version: &Copied) -> u64 {
    (version.key.as_slice().len() + version.value.len()) as u64
}

/// Compares both until they are equal and the source stays as it is, and makes a store of the copy.
pub(super) async fn switch(mover: &mut Mover<'_>, fence: bool) -> Result<Moved, MigrateFailure> {
    // By somebody else, or by a run of this command that was killed.
    let was_fenced = fence && mover.patiently(async |mover| mover.source.is_fenced().await).await?;
    let fenced = if fence && !was_fenced {
        mover.patiently(async |mover| mover.source.fence().await).await
    } else {
        Ok(())
    };
    let switched = match fenced {
        Ok(()) => try_to_switch(mover).await,
        Err(failure) => Err(failure),
    };
    let failure = match switched {
        Err(failure) if fence => failure,
        switched => return switched,
    };
    // Where there may be a new store, nobody is to write to the old one by mistake. Others may reach an engine that this one does not.
    let stays = was_fenced
        || failure.may_be_switched()
        || mover.migration.is_superseded().await.unwrap_or_else(|unread| unread.may_pass());
    // Also when it is not known whether the alarm was raised.
    match !stays && mover.unfence().await {
        true => Err(failure),
        false => Err(MigrateFailure::Fenced(Box::new(failure))),
    }
}

async fn try_to_switch(mover: &mut Mover<'_>) -> Result<Moved, MigrateFailure> {
    for tries_left in (0..COMPARED_TIMES_MAX).rev() {
        let Some(equal) = compare(mover).await? else { continue };
        match end_when_still(mover, equal).await {
            Ok(Some(moved)) => return Ok(moved),
            Ok(None) => {}
            // The comparison waits for the source.
            Err(failure) if failure.may_pass() && tries_left > 0 => {}
            Err(failure) => return Err(failure),
        }
    }
    Err(MigrateFailure::Moving(COMPARED_TIMES_MAX))
}

/// Makes a store of the copy as soon as the source stands still; none when somebody puts to it, and all has to be compared
/// anew. Only deletions are followed: leases go on ending when nobody writes any more.
async fn end_when_still(mover: &mut Mover<'_>, mut equal: Equal) -> Result<Option<Moved>, MigrateFailure> {
    if let Some(moved) = end(mover, &equal).await? {
        return Ok(Some(moved));
    }
    let leases = mover.stop.or(mover.source.leases()).await?;
    for _ in 1..ENDED_TIMES_MAX {
        if mover.stop.asked_within(END_AGAIN_AFTER).await {
            return Err(MigrateFailure::Stopped);
        }
        if !follow_deletions(mover, &mut equal).await? {
            return Ok(None);
        }
        if let Some(moved) = end(mover, &equal).await? {
            return Ok(Some(moved));
        }
    }
    // A lease that had gone after the first try has taken its keys along since. In etcd a key can outlive its lease, for ever
    // (etcd#6093, #12651).
    let outlived = equal.missing_leases(&leases);
    match outlived.is_empty() {
        true => Err(MigrateFailure::Shrinking(ENDED_TIMES_MAX)),
        false => Err(MigrateFailure::Outlived { leases: outlived }),
    }
}

/// What makes a store of the copy; none when the source is not any more what was compared. It may take a minute.
async fn ending(
    source: &mut Source,
    equal: &Equal,
    partitions: PartitionMap,
) -> Result<Option<Ending>, MigrateFailure> {
    let revision = equal.revision;
    let leases = source.leases().await?;
    // The keys of a lease may go later than the lease.
    if !equal.missing_leases(&leases).is_empty() || source.head().await?.revision != revision {
        return Ok(None);
    }
    let Some((changes, replaced)) = changed(source, revision).await? else { return Ok(None) };
    let is_still = source.leases().await? == leases && source.head().await?.revision == revision;
    Ok(is_still.then(|| Ending {
        revision,
        leases: leases.into_iter().collect(),
        changes,
        replaced,
        partitions,
    }))
}

/// Makes a store of the copy; none when the source is not any more what was compared.
async fn end(mover: &mut Mover<'_>, equal: &Equal) -> Result<Option<Moved>, MigrateFailure> {
    let ending = ending(&mut mover.source, equal, mover.partitions.clone());
    let Some(ending) = mover.stop.or(ending).await? else { return Ok(None) };
    if !mover.revision_limit.admits(ending.changes.iter().map(|change| &change.key)) {
        return Err(MigrateFailure::LargeRevision(ending.changes.len()));
    }
    mover.bar.say("switching".to_owned());
    let revision = equal.revision;
    let moved = Moved { revision, keys: equal.keys, bytes: equal.bytes, leases: ending.leases.len() };
    let of_target = MigrateFailure::of_target(mover.place);
    let ready = mover.migration.end(ending).await.map_err(&of_target)?;
    match mover.stop.or(mover.source.head()).await {
        Ok(head) if head.revision == revision => {}
        // The next run takes back what was written: that reads all of the copy.
        Err(failure) if !failure.may_pass() => return Err(failure),
        other => {
            mover.migration.take_back(ready).await.map_err(&of_target)?;
            return other.map(|_| None);
        }
    }
    let is_done = match ready.found().await {
        Ok(()) => true,
        Err(MigrationFailure::Write(CommitError::Undetermined(_))) => is_store(mover).await?,
        Err(failure) => return Err(of_target(failure)),
    };
    if !is_done {
        return Ok(None);
    }
    check_nothing_came_late(mover, revision).await?;
    Ok(Some(moved))
}

/// The last batch took a moment, on an engine in trouble a long one. The store is there now, whether or not the source answers.
async fn check_nothing_came_late(mover: &mut Mover<'_>, switched: Revision) -> Result<(), MigrateFailure> {
    match mover.head_of_any_member().await.map(|head| head.revision) {
        Ok(now) if now == switched => {}
        Ok(now) => return Err(MigrateFailure::Late { place: mover.place.to_owned(), switched, now }),
        Err(failure) => mover.bar.aside(|| {
            console::say(format!(
                "the source did not answer after the switch ({failure}): unless it is still at revision {switched}, the store \
                 lacks what came later"
            ));
        }),
    }
    Ok(())
}

/// Whether the copy is a store, after a last batch whose outcome is unclear. Where it is none that batch never comes any more,
/// because the migration was begun again.
async fn is_store(mover: &mut Mover<'_>) -> Result<bool, MigrateFailure> {
    match mover.reopened().await {
        Ok(migration) => {
            mover.migration = migration;
            Ok(false)
        }
        Err(MigrateFailure::Occupied { source: ImportFailure::NotEmpty, .. }) => Ok(true),
        Err(why) => Err(MigrateFailure::Unclear { place: mover.place.to_owned(), why: Box::new(why) }),
    }
}

/// Copies what is missing, and compares every key; none when the source has compacted that revision meanwhile.
async fn compare(mover: &mut Mover<'_>) -> Result<Option<Equal>, MigrateFailure> {
    if mover.run(Until::CaughtUp).await? == Ended::Stopped {
        return Err(MigrateFailure::Stopped);
    }
    let revision = mover.watched();
    let mut equal = Equal { revision, keys: 0, bytes: 0, hanging: HashMap::new() };
    let mut rest = Some(Bytes::new());
    while let Some(start) = rest {
        let page = match mover.page_at(&start, revision).await {
            Ok(page) => page,
            Err(MigrateFailure::Server(status)) if is_compacted(&status) => return Ok(None),
            Err(failure) => return Err(failure),
        };
        mover.patiently(async |mover| is_copied(mover, &start, &page, revision).await).await?;
        page.versions.iter().for_each(|version| equal.add(version));
        mover.bar.say(format!(
            "comparing at revision {revision}: {} of {} keys",
            equal.keys,
            mover.keys_there()
        ));
        rest = page.rest.map(|key| key.bytes().clone());
    }
    Ok(Some(equal))
}

/// Fails when the keys from `start` to the end of the page are not what the page says.
async fn is_copied(
    mover: &Mover<'_>,
    start: &Bytes,
    page: &Page,
    revision: Revision,
) -> Result<(), MigrateFailure> {
    let difference = mover.migration.difference(start, page).await;
    match difference.map_err(MigrateFailure::of_target(mover.place))? {
        Some(key) => Err(MigrateFailure::Differs { place: mover.place.to_owned(), key, revision }),
        None => Ok(()),
    }
}

/// Carries over what the source has deleted since, and compares that; false when it has done anything else.
async fn follow_deletions(mover: &mut Mover<'_>, equal: &mut Equal) -> Result<bool, MigrateFailure> {
    let mut now = mover.ask().await?.revision;
    if now == equal.revision {
        return Ok(true);
    }
    let mut watch = mover.stop.or(mover.source.watch_behind(equal.revision, true)).await?;
    while equal.revision < now {
        let (known, through) = match mover.stop.or(watch.next()).await? {
            Told::Changes(known, through) => (known, through),
            Told::Compacted => return Ok(false),
            Told::Nothing => continue,
        };
        // It may have come in part only, and is followed to its end.
        now = known.last().map_or(now, |last| now.max(last.arrival.revision()));
        let mut deletions = Vec::with_capacity(known.len());
        for Known { arrival, replaced } in known {
            let (Arrival::Delete(..), Some(replaced)) = (&arrival, replaced) else { return Ok(false) };
            deletions.push((arrival, replaced));
        }
        let (arrivals, gone): (Vec<Arrival>, Vec<Copied>) = deletions.into_iter().unzip();
        let carried_over = mover.migration.changes(arrivals, through).await;
        carried_over.map_err(MigrateFailure::of_target(mover.place))?;
        let left = mover.migration.newest_of(gone.iter().map(|version| &version.key)).await;
        for (version, left) in gone.into_iter().zip(left.map_err(MigrateFailure::of_target(mover.place))?) {
            if left.is_some() {
                let place = mover.place.to_owned();
                return Err(MigrateFailure::Differs { place, key: version.key, revision: through });
            }
            equal.remove(&version);
        }
        equal.revision = through;
    }
    Ok(true)
}

/// What the newest revision changed, and the versions before.
async fn changed(
    source: &mut Source,
    revision: Revision,
) -> Result<Option<(Vec<Change>, Vec<Copied>)>, MigrateFailure> {
    if revision == Revision::FIRST {
        return Ok(Some((Vec::new(), Vec::new())));
    }
    let mut told = source.watch(revision, true).await?.first_revision(revision).await?;
    if told.is_none() {
        // An Orlop tells what a compacted revision did, but not what it replaced.
        told = source.watch(revision, false).await?.first_revision(revision).await?;
    }
    let Some(known) = told else { return Ok(None) };
    // A transaction of etcd can change a key twice: the last one counts.
    let mut order: Vec<Key> = Vec::new();
    let mut last: HashMap<Key, Known> = HashMap::new();
    for known in known {
        let key = known.arrival.key().clone();
        if last.insert(key.clone(), known).is_none() {
            order.push(key);
        }
    }
    let (mut changes, mut replaced) = (Vec::new(), Vec::new());
    for (key, Known { arrival, replaced: before }) in
        order.into_iter().filter_map(|key| last.remove_entry(&key))
    {
        let kind = match arrival {
            Arrival::Put(version) => ChangeKind::Put(version.meta),
            Arrival::Delete(..) => ChangeKind::Delete,
        };
        let previous = before.as_ref().map_or(Revision::NONE, |before| before.meta.mod_revision);
        changes.push(Change { revision, key, kind, previous });
        replaced.extend(before);
    }
    Ok(Some((changes, replaced)))
}
