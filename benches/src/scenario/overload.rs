//! More writes wait, and go on coming, than a store carries in the time that a request may take.

use std::cell::Cell;
use std::rc::Rc;

use super::Stage;
use super::crowd::beside_node_leases;
use super::objects::{Objects, count};
use crate::connection::{CallError, Error, Link};
use crate::drive::{Pace, Turn, drive};
use crate::requests::PODS;

/// Each with the size of its objects and its clients. An operation is a create that was acknowledged; a latency is also that of one that
/// failed. They are nearly as many calls, and as many bytes, as one address may have at a server.
pub(super) const ROWS: [(&str, usize, usize); 2] =
    [("overload/create", 2048, 45_000), ("overload/large", 50_000, 9000)];

/// Each takes up to 3,000 calls.
const CONNECTIONS: usize = 15;
/// By default four times what a request may take: at first no queue is that long.
const PHASES: u32 = 14;

/// Each client creates one object after the other, whatever the answer, and nodes renew their leases meanwhile. If one of those fails,
/// so does the row.
pub(super) async fn play(
    stage: &mut Stage<'_>,
    row: &str,
    (value_bytes, clients): (usize, usize),
) -> Result<(), Error> {
    if !stage.running.system.is_store() {
        return Ok(());
    }
    let link = Rc::new(Link::open(&stage.running.endpoints, CONNECTIONS).await?);
    let (objects, failed) = (Objects::none(PODS, value_bytes), Rc::new(Cell::new(0_u64)));
    let (counted, acknowledged) = (failed.clone(), Cell::new(0));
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
    let pace = Pace::full(clients, stage.scale.phase * PHASES);
    let creating = async { drive(&link, pace, create).await.inspect(|driven| acknowledged.set(driven.ops)) };
    beside_node_leases(stage, row, creating).await?;
    let unacknowledged = count(&stage.link, 0, PODS).await?.saturating_sub(acknowledged.get());
    stage.extra(row, "failed", failed.get() as f64);
    stage.extra(row, "of these written", unacknowledged as f64);
    Ok(())
}
