//! The start of a server on a large store.

use std::time::Duration;

use hdrhistogram::Histogram;
use proto::etcdserverpb::{DefragmentRequest, DefragmentResponse, RangeRequest, RangeResponse};

use super::Stage;
use super::cold::reboot;
use super::history::compact;
use super::objects::{Objects, create_each, fill};
use crate::connection::Error;
use crate::drive::Driven;
use crate::requests::PODS;
use crate::system::System;

pub(super) const REBOOT_ROW: &str = "reboot/start";

/// After it was killed right behind its last write, and after it was asked to stop. The operation is the start, to the first answer.
pub(super) async fn play(stage: &mut Stage<'_>, value_bytes: usize) -> Result<(), Error> {
    let keys = stage.scale.start_keys;
    if !stage.can_restart_for(&["start/clean", "start/killed"]) {
        return Ok(());
    }
    // One by one: etcd keeps its last 5,000 transactions in memory, and does them again after a kill, however large they are.
    create_each(stage, &Objects::none(PODS, value_bytes), keys).await?;
    let filled = stage.running.cost()?.unwrap_or_default();
    for (row, kill) in [("start/killed", true), ("start/clean", false)] {
        let took = stage.restart(kill).await?;
        let cost = stage.running.cost()?;
        stage.keep(row, started(took)?).await?;
        stage.extra(row, "start s", took.as_secs_f64());
        stage.extra(row, "start CPU s", cost.map_or(0.0, |cost| cost.cpu.as_secs_f64()));
        stage.extra(row, "RSS MiB when filled", mib(filled.rss_bytes));
        stage.extra(row, "RSS MiB when filled, without files", mib(filled.own_bytes()));
        stage.extra(row, "RSS MiB, without files", mib(cost.unwrap_or_default().own_bytes()));
        stage.extra(row, "disk MiB", stage.running.disk_bytes().map_or(0.0, mib));
    }
    // kine's compaction and its vacuum are its own affair, and a fleet's space is TiKV's.
    if matches!(stage.running.system, System::Kine | System::Tikv(_)) {
        return Ok(());
    }
    give_back(stage).await?;
    stage.extra("start/clean", "disk MiB, given back", stage.running.disk_bytes().map_or(0.0, mib));
    let live_bytes = keys * u64::try_from(PODS.key(0).len() + value_bytes)?;
    stage.extra("start/clean", "keys and values MiB", mib(live_bytes));
    Ok(())
}

/// The start after a [`reboot`].
pub(super) async fn after_reboot(stage: &mut Stage<'_>, value_bytes: usize) -> Result<(), Error> {
    if !stage.can_restart_for(&[REBOOT_ROW]) {
        return Ok(());
    }
    fill(stage, PODS, stage.scale.start_keys, value_bytes).await?;
    let took = reboot(stage).await?;
    stage.keep(REBOOT_ROW, started(took)?).await?;
    stage.extra(REBOOT_ROW, "start s", took.as_secs_f64());
    Ok(())
}

fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

/// Has all history thrown away, and the space that it took given back.
async fn give_back(stage: &mut Stage<'_>) -> Result<(), Error> {
    let link = &stage.link;
    let one = RangeRequest { key: PODS.key(0), limit: 1, ..RangeRequest::default() };
    let answer: RangeResponse = link.connection(0)?.call(&link.range, &one).await?;
    let revision = answer.header.ok_or("an answer has no header")?.revision;
    compact(link, revision, true).await?;
    let defragment = DefragmentRequest {};
    let _: DefragmentResponse = link.connection(0)?.call(&link.defragment, &defragment).await?;
    Ok(())
}

fn started(took: Duration) -> Result<Driven, Error> {
    let micros = u64::try_from(took.as_micros())?.max(1);
    let mut latency_us = Histogram::new_with_max(micros.max(2), 3)?;
    latency_us.record(micros)?;
    Ok(Driven { ops: 1, elapsed: took, latency_us, seconds: Vec::new() })
}
