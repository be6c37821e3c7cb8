//! The same loads on stores of different sizes: what an operation costs should not depend on how much is there.

use std::rc::Rc;

use super::Stage;
use super::objects::{MANY, Objects, Reads, creating, deleting, fill, reading, updating};
use super::pods::{Listing, PAGES, counting, listing};
use super::probes::probing;
use super::watches::{Written, watched};
use crate::connection::Error;
use crate::drive::Pace;
use crate::requests::PODS;

pub(super) const PHASES: [&str; 9] =
    ["list", "stream", "count", "probe", "get", "update", "watch", "create", "delete"];
/// Of the updates of all pods, each with the value before.
const WATCHERS: usize = 100;

/// The name of a size: 10k, 1m.
pub(super) fn name(keys: u64) -> String {
    match keys {
        1_000_000.. => format!("{}m", keys / 1_000_000),
        _ => format!("{}k", keys / 1000),
    }
}

pub(super) async fn play(stage: &mut Stage<'_>, keys: u64, value_bytes: usize) -> Result<(), Error> {
    if !stage.running.system.has_large_transactions() || !stage.running.system.is_store() {
        return Ok(());
    }
    let objects = fill(stage, PODS, keys, value_bytes).await?;
    for phase in PHASES {
        measure(stage, &format!("size-{phase}/{}", name(keys)), phase, &objects).await?;
    }
    Ok(())
}

/// Measures one of the [`PHASES`] on a store that has these pods and no others, if its row is wanted.
pub(super) async fn measure(
    stage: &mut Stage<'_>,
    row: &str,
    phase: &str,
    objects: &Rc<Objects>,
) -> Result<(), Error> {
    if !stage.wants(row) {
        return Ok(());
    }
    let (link, keys, pace) = (stage.link.clone(), objects.len(), Pace::full(MANY, stage.scale.phase));
    match phase {
        "list" => stage.measure(row, listing(&link, pace.time, PAGES, keys)).await?,
        "stream" => stage.measure(row, listing(&link, pace.time, Listing::Stream, keys)).await?,
        "count" => stage.measure(row, counting(&link, pace.time, keys)).await?,
        "probe" => stage.measure(row, probing(&link, pace.time)).await?,
        "watch" => watched(stage, row, WATCHERS, (objects, Written::Updates)).await.map(|()| None)?,
        "get" => stage.measure(row, reading(stage, objects, pace, Reads::All)).await?,
        "update" => stage.measure(row, updating(stage, objects, pace)).await?,
        "create" => stage.measure(row, creating(stage, objects, pace)).await?,
        _ => stage.measure(row, deleting(stage, objects, pace)).await?,
    };
    Ok(())
}
