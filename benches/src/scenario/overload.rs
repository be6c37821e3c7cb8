//! More writes wait, and go on coming, than a store carries in the time that a request may take.

use std::cell::Cell;
use std::rc::Rc;

use super::Stage;
use super::objects::{Objects, count};
use crate::connection::{CallError, Error, Link};
use crate::drive::{Pace, Turn, drive};
use crate::requests::PODS;

/// An operation is a create that was acknowledged. A latency is also that of one that failed.
pub(super) const ROW: &str = "overload/create";

/// Nearly as many calls as one address may have at a server.
const CLIENTS: usize = 45_000;
/// Each takes 3,000 of them.
const CONNECTIONS: usize = 15;
/// By default four times what a request may take: at first no queue is that long.
const PHASES: u32 = 14;

/// Each client creates one object after the other, whatever the answer.
pub(super) async fn play(stage: &mut Stage<'_>, value_bytes: usize) -> Result<(), Error> {
    if !stage.running.system.is_store() {
        return Ok(());
    }
    let link = Rc::new(Link::open(&stage.running.endpoints, CONNECTIONS).await?);
    let (objects, failed) = (Objects::none(PODS, value_bytes), Rc::new(Cell::new(0_u64)));
    let counted = failed.clone();
    let create = move |turn: Turn| {
        let (objects, failed) = (objects.clone(), counted.clone());
        async move {
            match objects.create(&turn, 0).await {
                Ok(_) => Ok(Some(1)),
                Err(error) if matches!(error.downcast_ref(), Some(CallError::Status { .. })) => {
                    failed.update(|count| count + 1);
                    Ok(Some(0))
                }
                Err(error) => Err(error),
            }
        }
    };
    let pace = Pace::full(CLIENTS, stage.scale.phase * PHASES);
    let Some(driven) = stage.measure(ROW, drive(&link, pace, create)).await? else { return Ok(()) };
    let unacknowledged = count(&stage.link, 0, PODS).await?.saturating_sub(driven.ops);
    stage.extra(ROW, "failed", failed.get() as f64);
    stage.extra(ROW, "of these written", unacknowledged as f64);
    Ok(())
}
