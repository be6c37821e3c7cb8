//! What updates all over a store cost afterwards, when nothing of them is in a cache. With `--regions` each lies in another one.

use std::rc::Rc;

use super::Stage;
use super::history::compact;
use super::objects::{STRIDE, fill, filling};
use super::pods::{Listing, PAGES, list};
use super::watches::replay;
use crate::connection::{Error, Link};
use crate::drive::{Pace, Turn, drive};
use crate::requests::PODS;

/// An operation is an object: listed as it was before the last quarter of the updates, which is what a long list of a busy store comes
/// to; told to a watcher with the value before; and given back in its old version.
pub(super) const ROWS: [&str; 4] =
    ["scattered/list", "scattered/stream", "scattered/watch", "scattered/reclaim"];

pub(super) async fn play(stage: &mut Stage<'_>, value_bytes: usize) -> Result<(), Error> {
    if !stage.running.system.is_store() {
        return Ok(());
    }
    if !stage.can_restart_for(&ROWS) {
        return Ok(());
    }
    let count = stage.scale.cold_keys / 4;
    let objects = fill(stage, PODS, count, value_bytes).await?;
    let from = objects.newest() + 1;
    let updated = objects.clone();
    let updating = move |turn: Turn| {
        // Each once, and not in the order of their numbers, in which many share a namespace.
        let (objects, turn) = (updated.clone(), Turn { client: 0, round: turn.number * STRIDE, ..turn });
        async move { if turn.number < count { objects.update(&turn, 1).await } else { Ok(None) } }
    };
    drive(&stage.link, filling(stage), updating).await?;
    let ([listed, streamed, watched, reclaimed], newest) = (ROWS, objects.newest());
    let earlier = newest - (newest - from) / 4;
    once(stage, listed, async move |link| list(&link, earlier, PAGES, count).await).await?;
    once(stage, streamed, async move |link| list(&link, earlier, Listing::Stream, count).await).await?;
    once(stage, watched, async move |link| replay(&link, &objects, from).await).await?;
    once(stage, reclaimed, async move |link| compact(&link, newest, true).await.map(|()| count)).await
}

/// After a restart: a second time it would be in the cache, or done.
async fn once(
    stage: &mut Stage<'_>,
    row: &str,
    work: impl AsyncFnOnce(Rc<Link>) -> Result<u64, Error> + Clone + 'static,
) -> Result<(), Error> {
    if !stage.wants(row) {
        return Ok(());
    }
    stage.restart(false).await?;
    let (link, pace) = (stage.link.clone(), Pace::full(1, stage.scale.scenario_time_max));
    let operation = move |turn: Turn| {
        let work = work.clone();
        async move { if turn.number == 0 { work(turn.link).await.map(Some) } else { Ok(None) } }
    };
    stage.measure(row, drive(&link, pace, operation)).await.map(drop)
}
