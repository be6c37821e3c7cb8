//! More is asked for at one moment than the network or TiKV carries in seconds, and nodes renew their leases meanwhile.

use std::rc::Rc;

use proto::etcdserverpb::{RangeRequest, RangeResponse};

use super::Stage;
use super::objects::{Objects, fill};
use super::pods::measure_beside;
use crate::connection::{Error, Link};
use crate::drive::{Driven, Pace, Turn, drive};
use crate::requests::{LEASES, PODS};

/// An operation of both is an object.
pub(super) const LIST_ROW: &str = "crowd/list";
pub(super) const CREATE_ROW: &str = "crowd/create";

const CLIENTS: usize = 64;
/// What each of them lists, about.
const PODS_EACH: u64 = 350;
/// They keep the rate while a write takes less than 3 s.
const NODES: usize = 300;
const LEASES_PER_SEC: f64 = 100.0;
const LEASE_BYTES: usize = 400;

/// Each lists some namespaces, after a restart: nothing is in a cache.
pub(super) async fn readers(stage: &mut Stage<'_>, value_bytes: usize) -> Result<(), Error> {
    if !stage.running.system.is_store() || !stage.can_restart_for(&[LIST_ROW]) {
        return Ok(());
    }
    fill(stage, PODS, CLIENTS as u64 * PODS_EACH, value_bytes).await?;
    stage.restart(false).await?;
    let list = async |turn: Turn| {
        let border = |part: usize| PODS.begin_of_part(part as u64, CLIENTS as u64).into();
        let request = RangeRequest {
            key: border(turn.client),
            range_end: border(turn.client + 1),
            ..RangeRequest::default()
        };
        let listed: RangeResponse =
            turn.link.connection(turn.client)?.call(&turn.link.range, &request).await?;
        Ok(listed.kvs.len() as u64)
    };
    each_once(stage, LIST_ROW, list).await
}

/// Each creates one object.
pub(super) async fn writers(stage: &mut Stage<'_>, value_bytes: usize) -> Result<(), Error> {
    if !stage.running.system.is_store() {
        return Ok(());
    }
    let objects = Objects::none(PODS, value_bytes);
    each_once(stage, CREATE_ROW, async move |turn| objects.create(&turn, 0).await.map(|_| 1)).await
}

/// Each client does the `work` once.
async fn each_once(
    stage: &mut Stage<'_>,
    row: &str,
    work: impl AsyncFnOnce(Turn) -> Result<u64, Error> + Clone + 'static,
) -> Result<(), Error> {
    let link = Rc::new(Link::open(&stage.running.endpoints, stage.connections).await?);
    let once = move |turn: Turn| {
        let work = work.clone();
        async move { if turn.round == 0 { work(turn).await.map(Some) } else { Ok(None) } }
    };
    let crowd = drive(&link, Pace::full(CLIENTS, stage.scale.row_time_max), once);
    beside_node_leases(stage, row, crowd).await
}

/// Measures a `crowd`, which has to have connections of its own: the leases do in kube-apiserver.
pub(super) async fn beside_node_leases(
    stage: &mut Stage<'_>,
    row: &str,
    crowd: impl Future<Output = Result<Driven, Error>>,
) -> Result<(), Error> {
    let leases = fill(stage, LEASES, NODES as u64, LEASE_BYTES).await?;
    let pace = Pace { clients: NODES, time: stage.scale.row_time_max, rate: Some(LEASES_PER_SEC) };
    measure_beside(stage, row, crowd, &leases, pace).await
}
