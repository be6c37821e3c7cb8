//! What a store does beside its clients' work: it lets keys expire, and it compacts history. Both should not be felt.

use std::rc::Rc;
use std::time::Duration;

use base::{Clock, SystemClock};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DefragmentRequest, DefragmentResponse, LeaseGrantRequest,
    LeaseGrantResponse, RangeRequest, RangeResponse,
};

use super::Stage;
use super::objects::{MANY, Objects, count, fill, filling, update_each, updating};
use super::stalls::Standstills;
use crate::connection::{Error, Link};
use crate::cost::mib;
use crate::drive::{Driven, Pace, Turn, drive};
use crate::requests::{EVENTS, OTHERS, PODS};
use crate::system::System;

/// The load beside which it happens: steady, so that the seconds can be compared.
const UPDATES_PER_SEC: f64 = 1000.0;
const UPDATE_CLIENTS: usize = 50;
const UPDATED_OBJECTS: u64 = 5000;
/// A row, and the keys of each lease there: as many as kube-apiserver puts on one, and one, as of locks and registrations.
pub(super) const EXPIRY_ROWS: [(&str, u64); 2] = [("expiry/updates", 1000), ("expiry/small-leases", 1)];
pub(super) const RECLAIMING_ROW: &str = "compaction/pods";
/// How long an expiry is waited for, in times of the time to it.
const EXPIRY_WAITS: u32 = 3;

/// Updates while many keys expire at once.
pub(super) async fn expiry(
    stage: &mut Stage<'_>,
    row: &str,
    lease_keys: u64,
    value_bytes: usize,
) -> Result<(), Error> {
    if !stage.running.system.is_store() || !stage.wants(row) {
        return Ok(());
    }
    let others = fill(stage, OTHERS, UPDATED_OBJECTS, value_bytes).await?;
    let granted = SystemClock.now();
    let after = stage.scale.expiry_after;
    leased(stage, lease_keys, value_bytes).await?;
    let quiet = after.saturating_sub(SystemClock.now() - granted);
    // Else its worst second would be one of fewer than those of others.
    if quiet < after / 2 + Duration::from_secs(2) {
        stage.note(row, "it is too slow to write the keys before they expire");
        return Ok(());
    }
    // Half of the time again behind the expiry.
    let pace = Pace { clients: UPDATE_CLIENTS, time: quiet + after / 2, rate: Some(UPDATES_PER_SEC) };
    let (updates, link, mut left) = (updating(stage, &others, pace), stage.link.clone(), 0);
    let mut standstills = Standstills::default();
    let work = async {
        let driven = standstills.during(updates).await?;
        // What is put off until then is not felt.
        left = count(&link, 0, EVENTS).await?;
        Ok(driven)
    };
    let driven = stage.measure(row, work).await?;
    let due = usize::try_from(quiet.as_secs())?;
    if let Some(driven) = driven {
        worst(stage, row, &driven, &standstills, due);
    }
    stage.extra(row, "keys left when the updates end", left as f64);
    let deadline = granted + after * EXPIRY_WAITS;
    while count(&stage.link, 0, EVENTS).await? > 0 && SystemClock.now() < deadline {
        SystemClock.sleep(Duration::from_millis(200)).await;
    }
    let left = count(&stage.link, 0, EVENTS).await?;
    stage.extra(row, "keys left", left as f64);
    Ok(())
}

/// Writes keys with leases, so many of them to a lease.
async fn leased(stage: &Stage<'_>, lease_keys: u64, value_bytes: usize) -> Result<(), Error> {
    let request = LeaseGrantRequest { ttl: i64::try_from(stage.scale.expiry_after.as_secs())?, id: 0 };
    let grant = async |_| {
        let granted: LeaseGrantResponse =
            stage.link.connection(0)?.call(&stage.link.lease_grant, &request).await?;
        Ok::<_, Error>(granted.id)
    };
    let grants = stream::iter(0..stage.scale.expiring.div_ceil(lease_keys)).map(grant);
    let leases: Vec<i64> = grants.buffer_unordered(MANY).try_collect().await?;
    let (leases, events) = (Rc::new(leases), Objects::none(EVENTS, value_bytes));
    let operation = move |turn: Turn| {
        let (leases, events) = (leases.clone(), events.clone());
        async move {
            let lease = usize::try_from(turn.number / lease_keys)?;
            let Some(&lease) = leases.get(lease) else { return Ok(None) };
            events.create(&turn, lease).await?;
            Ok(Some(1))
        }
    };
    drive(&stage.link, filling(stage), operation).await?;
    Ok(())
}

/// Updates while history is compacted, to what was the newest revision the time before.
pub(super) async fn compaction(stage: &mut Stage<'_>, value_bytes: usize) -> Result<(), Error> {
    let row = "compaction/updates";
    if !stage.running.system.is_store() || !stage.wants(row) {
        return Ok(());
    }
    let objects = fill(stage, OTHERS, UPDATED_OBJECTS, value_bytes).await?;
    let every = stage.scale.compact_every;
    let (quiet, link) = (every * 2, stage.link.clone());
    let compactions = async {
        let began = SystemClock.now();
        SystemClock.sleep_until(began + every).await;
        let mut target = objects.newest();
        for due in [quiet, every * 3] {
            SystemClock.sleep_until(began + due).await;
            compact(&link, target, false).await?;
            target = objects.newest();
        }
        Ok(())
    };
    updates_beside(stage, row, &objects, quiet, compactions).await.map(drop)
}

/// Measures steady updates of `objects`, their worst seconds and the disk. `compactions` is begun with them, and leaves them `quiet` for
/// half of their time. Whether they came to their end.
async fn updates_beside(
    stage: &mut Stage<'_>,
    row: &str,
    objects: &Rc<Objects>,
    quiet: Duration,
    compactions: impl Future<Output = Result<(), Error>>,
) -> Result<bool, Error> {
    // A disk that discards what was freed stalls for seconds after the store of the system before was removed, which would count as quiet.
    SystemClock.sleep(stage.scale.compact_every / 3).await;
    let pace = Pace { clients: UPDATE_CLIENTS, time: quiet * 2, rate: Some(UPDATES_PER_SEC) };
    let (updates, mut standstills) = (updating(stage, objects, pace), Standstills::default());
    let driven =
        async { tokio::try_join!(standstills.during(updates), compactions).map(|(driven, ())| driven) };
    let Some(driven) = stage.measure(row, driven).await? else { return Ok(false) };
    worst(stage, row, &driven, &standstills, usize::try_from(quiet.as_secs())?);
    stage.extra_disk(row);
    Ok(true)
}

/// Updates while one compaction frees twice as much as there are pods; and what these take on the disk afterwards.
pub(super) async fn reclaiming(stage: &mut Stage<'_>, value_bytes: usize) -> Result<(), Error> {
    if !stage.running.system.is_store() || !stage.wants(RECLAIMING_ROW) {
        return Ok(());
    }
    let others = fill(stage, OTHERS, UPDATED_OBJECTS, value_bytes).await?;
    let (pods, written) = (fill(stage, PODS, stage.scale.pods, value_bytes).await?, stage.written()?);
    update_each(stage, &pods).await?;
    update_each(stage, &pods).await?;
    stage.rest(written).await?;
    let (quiet, before, link) = (stage.scale.compact_every, stage.running.disk_bytes(), stage.link.clone());
    let compaction = async {
        SystemClock.sleep(quiet).await;
        compact(&link, others.newest(), false).await
    };
    if !updates_beside(stage, RECLAIMING_ROW, &others, quiet, compaction).await? {
        return Ok(());
    }
    stage.extra(RECLAIMING_ROW, "disk MiB before", before.map_or(0.0, mib));
    give_back(stage, RECLAIMING_ROW, pods.len() + others.len(), value_bytes).await
}

/// Has all history thrown away and the space given back, and adds to `row` what so many `objects` take then.
pub(super) async fn give_back(
    stage: &mut Stage<'_>,
    row: &str,
    objects: u64,
    value_bytes: usize,
) -> Result<(), Error> {
    // kine's compaction and its vacuum are its own affair, and a fleet's space is TiKV's.
    if matches!(stage.running.system, System::Kine | System::Tikv(_)) {
        return Ok(());
    }
    let link = &stage.link;
    let one = RangeRequest { key: PODS.key(0), limit: 1, ..RangeRequest::default() };
    let answer: RangeResponse = link.connection(0)?.call(&link.range, &one).await?;
    compact(link, answer.header.ok_or("an answer has no header")?.revision, true).await?;
    let _: DefragmentResponse = link.connection(0)?.call(&link.defragment, &DefragmentRequest {}).await?;
    stage.extra(row, "disk MiB, given back", stage.running.disk_bytes().map_or(0.0, mib));
    stage.extra(row, "keys and values MiB", mib(objects * u64::try_from(PODS.key(0).len() + value_bytes)?));
    Ok(())
}

/// With `physical` it waits until the history is gone, which kube-apiserver does not.
pub(super) async fn compact(link: &Link, revision: i64, physical: bool) -> Result<(), Error> {
    let request = CompactionRequest { revision, physical };
    let _: CompactionResponse = link.connection(0)?.call(&link.compact, &request).await?;
    Ok(())
}

fn worst(stage: &mut Stage<'_>, row: &str, driven: &Driven, standstills: &Standstills, begun: usize) {
    for (name, number) in standstills.extras(&driven.tails_ms(), begun) {
        stage.extra(row, name, number);
    }
}
