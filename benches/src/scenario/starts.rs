//! The start of a server on a large store.

use std::time::Duration;

use hdrhistogram::Histogram;

use super::Stage;
use super::cold::reboot;
use super::history::give_back;
use super::objects::{Objects, create_each, fill};
use crate::connection::Error;
use crate::cost::mib;
use crate::drive::Driven;
use crate::requests::PODS;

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
    give_back(stage, "start/clean", keys, value_bytes).await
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

fn started(took: Duration) -> Result<Driven, Error> {
    let micros = u64::try_from(took.as_micros())?.max(1);
    let mut latency_us = Histogram::new_with_max(micros.max(2), 3)?;
    latency_us.record(micros)?;
    Ok(Driven { ops: 1, elapsed: took, latency_us, seconds: Vec::new() })
}
