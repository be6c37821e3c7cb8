//! What a consistent list from kube-apiserver's cache costs the store, and since Kubernetes 1.38 a get: a read that tells the newest
//! revision, then requests to a watch for its progress until that has come so far.
//!
//! Each probe asks at once, as for a resource that is read less than ten times a second: kube-apiserver asks no more often.

use std::cell::Cell;
use std::future::Future;
use std::rc::Rc;
use std::time::Duration;

use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    RangeRequest, RangeResponse, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use tokio::sync::Mutex;

use super::Stage;
use super::objects::Objects;
use super::pods::{CALLERS, measure_beside, update_pace};
use crate::connection::{Error, Link, Stream};
use crate::drive::{Driven, Pace, Turn, drive};
use crate::requests::{OTHERS, get, watch_of};

pub(super) const BESIDE_UPDATES_ROW: &str = "probe/updates";
/// kube-apiserver's `progressRequestPeriod`.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(100);
/// So few that a client which has had to ask again is in time for its next turn.
const STEADY_PER_SEC: f64 = 100.0;

/// Clients that probe as fast as they can, each at one server.
pub(super) fn probing(
    link: &Rc<Link>,
    time: Duration,
) -> impl Future<Output = Result<Driven, Error>> + use<> {
    probes(link.clone(), Pace::full(CALLERS, time), |turn| turn.client, Rc::default())
}

/// Measures probes while the `objects` are updated, which are not those that are watched. As with etcd's client, reads go to each
/// server in turn, and a watch stays at one.
pub(super) async fn beside_updates(stage: &mut Stage<'_>, objects: &Rc<Objects>) -> Result<(), Error> {
    let (time, asked_again) = (stage.scale.phase, Rc::<Cell<u64>>::default());
    let pace = Pace { clients: CALLERS, time, rate: Some(STEADY_PER_SEC) };
    let in_turn = |turn: &Turn| turn.client + turn.round as usize;
    let work = probes(stage.link.clone(), pace, in_turn, asked_again.clone());
    let updates = update_pace(stage.scale.scenario_time_max);
    measure_beside(stage, BESIDE_UPDATES_ROW, work, objects, updates).await?;
    let share = asked_again.get() as f64 / (STEADY_PER_SEC * time.as_secs_f64());
    stage.extra(BESIDE_UPDATES_ROW, "asked again %", 100.0 * share);
    Ok(())
}

/// `reader` says on whose connection a turn reads.
async fn probes(
    link: Rc<Link>,
    pace: Pace,
    reader: fn(&Turn) -> usize,
    asked_again: Rc<Cell<u64>>,
) -> Result<Driven, Error> {
    let mut streams = Vec::new();
    for client in 0..pace.clients {
        streams.push(Mutex::new(opened(&link, client).await?));
    }
    let streams = Rc::new(streams);
    let operation = move |turn: Turn| {
        let (streams, asked_again) = (streams.clone(), asked_again.clone());
        async move {
            let request = RangeRequest { limit: 1, ..get("/registry/absent".into()) };
            let answer: RangeResponse =
                turn.link.connection(reader(&turn))?.call(&turn.link.range, &request).await?;
            let revision = answer.header.map_or(0, |header| header.revision);
            let mut stream = streams.get(turn.client).ok_or("no stream")?.lock().await;
            loop {
                match tokio::time::timeout(ASK_AGAIN_AFTER, progressed(&mut stream, revision)).await {
                    Ok(progressed) => return progressed.map(|()| Some(1)),
                    Err(_) => asked_again.update(|count| count + 1),
                }
            }
        }
    };
    drive(&link, pace, operation).await
}

/// A watch that has begun.
async fn opened(link: &Link, client: usize) -> Result<Stream, Error> {
    let mut stream = link.connection(client)?.begin::<WatchRequest>(&link.watch, None).await?;
    // As kube-apiserver's. kine tells no other watch of its progress.
    let create = WatchCreateRequest { progress_notify: true, ..watch_of(OTHERS) };
    stream.send(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })?;
    stream.next::<WatchResponse>().await?;
    Ok(stream)
}

/// Asks once, and waits until the watch has come so far.
async fn progressed(stream: &mut Stream, revision: i64) -> Result<(), Error> {
    let ask = WatchRequest { request_union: Some(RequestUnion::ProgressRequest(WatchProgressRequest {})) };
    stream.send(&ask)?;
    while let Some(response) = stream.next::<WatchResponse>().await? {
        if response.header.is_some_and(|header| header.revision >= revision) {
            return Ok(());
        }
    }
    Err("a watch ended".into())
}
