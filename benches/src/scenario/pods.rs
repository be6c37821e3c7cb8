//! Lists of all pods of a large cluster.

use std::cell::Cell;
use std::future::Future;
use std::rc::Rc;
use std::time::Duration;

use base::{Clock, SystemClock};
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::FutureExt;
use proto::etcdserverpb::{RangeRequest, RangeResponse, RangeStreamResponse};
use tokio::task::LocalSet;

use super::objects::{Objects, count, fill, updating, updating_until};
use super::{Stage, probes};
use crate::connection::{Endpoint, Error, Link};
use crate::drive::{Driven, Pace, Turn, drive};
use crate::requests::PODS;

pub(super) const ROWS: [&str; 10] = [
    "list/alone",
    "stream/alone",
    "count/16c",
    "probe/16c",
    "update-2000/alone",
    "list/updates",
    "stream/updates",
    probes::BESIDE_UPDATES_ROW,
    "range/10000",
    "range/updates",
];
/// With the clients of each.
pub(super) const UNLIMITED_ROWS: [(&str, usize); 2] = [("range/all", 1), ("range/all-4c", 4)];

/// How a list is asked for.
#[derive(Clone, Copy)]
pub(super) enum Listing {
    /// With this limit; 0 is none.
    Pages(i64),
    Stream,
}

/// As kubectl and controllers ask.
pub(super) const PAGES: Listing = Listing::Pages(500);
/// As kube-apiserver fills and checks its cache where it does not stream.
pub(super) const LONG_PAGES: Listing = Listing::Pages(10_000);
/// Clients that count or probe.
pub(super) const CALLERS: usize = 16;
/// Updates a second of the pods while these are listed, and the clients for them.
const UPDATES_PER_SEC: f64 = 2000.0;
const UPDATE_CLIENTS: usize = 50;

pub(super) async fn play(stage: &mut Stage<'_>, value_bytes: usize) -> Result<(), Error> {
    if !stage.running.system.is_store() {
        return Ok(());
    }
    let pods = stage.scale.pods;
    let objects = fill(stage, PODS, pods, value_bytes).await?;
    let phase = stage.scale.phase;
    let link = stage.link.clone();
    let is_list = |row: &str| ["list", "stream", "range"].iter().any(|kind| row.starts_with(kind));
    if ROWS.iter().any(|row| is_list(row) && stage.wants(row)) {
        read_once(stage).await?;
    }
    for (row, how) in [("list/alone", PAGES), ("stream/alone", Listing::Stream)] {
        if stage.wants(row) {
            stage.measure(row, listing(&link, phase, how, pods)).await?;
        }
    }
    if stage.wants("count/16c") {
        stage.measure("count/16c", counting(&link, phase, pods)).await?;
    }
    if stage.wants("probe/16c") {
        stage.measure("probe/16c", probes::probing(&link, phase)).await?;
    }
    let row = "update-2000/alone";
    if stage.wants(row) {
        stage.measure(row, updating(stage, &objects, update_pace(phase))).await?;
    }
    beside_updates(stage, "list/updates", PAGES, &objects, phase).await?;
    beside_updates(stage, "stream/updates", Listing::Stream, &objects, phase).await?;
    if stage.wants(probes::BESIDE_UPDATES_ROW) {
        probes::beside_updates(stage, &objects).await?;
    }
    // Last: what an allocator has kept of one row hides the memory of the next.
    if stage.wants("range/10000") {
        stage.measure("range/10000", listing(&link, phase, LONG_PAGES, pods)).await?;
    }
    beside_updates(stage, "range/updates", LONG_PAGES, &objects, phase).await
}

/// All pods in one answer.
pub(super) async fn unlimited(stage: &mut Stage<'_>, value_bytes: usize) -> Result<(), Error> {
    if !stage.running.system.is_store() {
        return Ok(());
    }
    let (link, phase, pods) = (stage.link.clone(), stage.scale.phase, stage.scale.pods);
    fill(stage, PODS, pods, value_bytes).await?;
    read_once(stage).await?;
    for (row, clients) in UNLIMITED_ROWS {
        if stage.wants(row) {
            stage
                .measure(row, listing_at(&link, Pace::full(clients, phase), Listing::Pages(0), pods))
                .await?;
        }
    }
    Ok(())
}

/// So that no row is the first one to read the pods.
async fn read_once(stage: &Stage<'_>) -> Result<u64, Error> {
    tokio::time::timeout(stage.scale.row_time_max, objects_of(&stage.link, 0, PAGES)).await.unwrap_or(Ok(0))
}

pub(super) fn update_pace(time: Duration) -> Pace {
    Pace { clients: UPDATE_CLIENTS, time, rate: Some(UPDATES_PER_SEC) }
}

/// Measures lists that begin within `phase` while the pods are updated, if the row is wanted.
pub(super) async fn beside_updates(
    stage: &mut Stage<'_>,
    row: &str,
    how: Listing,
    objects: &Rc<Objects>,
    phase: Duration,
) -> Result<(), Error> {
    if !stage.wants(row) {
        return Ok(());
    }
    let lists = listing_apart(stage.running.endpoints.clone(), phase, how, stage.scale.pods);
    // The last list may end long after the phase.
    measure_beside(stage, row, lists, objects, update_pace(stage.scale.scenario_time_max)).await
}

/// Measures `work`, and updates of the objects for as long as it takes, at the rate of `pace`.
pub(super) async fn measure_beside(
    stage: &mut Stage<'_>,
    row: &str,
    work: impl Future<Output = Result<Driven, Error>>,
    objects: &Rc<Objects>,
    pace: Pace,
) -> Result<(), Error> {
    let due = Rc::<Cell<Option<u64>>>::default();
    let updates = updating_until(stage, objects, pace, due.clone());
    let (rate, p99_us) = (Cell::new(0.0), Cell::new(0));
    let both = async {
        let (began, before) = (SystemClock.now(), objects.updates());
        // Those that are held up by then are still made, as they are the slowest; for the rate they come too late.
        let work = work.inspect(|_| {
            let seconds = (SystemClock.now() - began).as_secs_f64();
            due.set(Some((seconds * pace.rate.unwrap_or_default()) as u64));
            rate.set((objects.updates() - before) as f64 / seconds);
        });
        let (work, updates) = tokio::try_join!(work, updates)?;
        p99_us.set(updates.latency_us.value_at_quantile(0.99));
        Ok(work)
    };
    stage.measure(row, both).await?;
    stage.extra(row, "updates/s", rate.get());
    stage.extra(row, "their p99 ms", p99_us.get() as f64 / 1000.0);
    Ok(())
}

/// One client that lists all pods again and again. Operations are objects, a latency is that of a whole list.
pub(super) fn listing(
    link: &Rc<Link>,
    time: Duration,
    how: Listing,
    pods: u64,
) -> impl Future<Output = Result<Driven, Error>> + use<> {
    listing_at(link, Pace::full(1, time), how, pods)
}

fn listing_at(
    link: &Rc<Link>,
    pace: Pace,
    how: Listing,
    pods: u64,
) -> impl Future<Output = Result<Driven, Error>> + use<> {
    let link = link.clone();
    async move {
        let operation = move |turn: Turn| async move { list(&turn.link, 0, how, pods).await.map(Some) };
        drive(&link, pace, operation).await
    }
}

/// As [`listing`], with a connection and a thread of its own, as another program would. Else the answers to others would wait here,
/// behind a page and while that is decoded, and it would count as the server's time.
async fn listing_apart(
    endpoints: Vec<Endpoint>,
    time: Duration,
    how: Listing,
    pods: u64,
) -> Result<Driven, Error> {
    let list = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        LocalSet::new().block_on(&runtime, async {
            listing(&Rc::new(Link::open(&endpoints, endpoints.len()).await?), time, how, pods).await
        })
    };
    tokio::task::spawn_blocking(list).await?
}

/// Lists the pods at a revision, or with 0 the newest, which have to be so many.
pub(super) async fn list(link: &Link, revision: i64, how: Listing, pods: u64) -> Result<u64, Error> {
    let found = objects_of(link, revision, how).await?;
    match found == pods {
        true => Ok(found),
        false => Err(format!("a list has {found} objects of {pods}").into()),
    }
}

async fn objects_of(link: &Link, revision: i64, how: Listing) -> Result<u64, Error> {
    match how {
        Listing::Pages(limit) => pages(link, revision, limit).await,
        Listing::Stream => stream(link, revision).await,
    }
}

/// Page by page, all at the revision of the first.
async fn pages(link: &Link, mut revision: i64, limit: i64) -> Result<u64, Error> {
    let (mut key, range_end) = PODS.bounds();
    let mut found = 0;
    loop {
        let request = RangeRequest {
            key: key.clone(),
            range_end: range_end.clone(),
            limit,
            revision,
            ..RangeRequest::default()
        };
        let page: RangeResponse = link.reader()?.call(&link.range, &request).await?;
        found += page.kvs.len() as u64;
        match page.kvs.last() {
            Some(last) if page.more => {
                revision =
                    if revision == 0 { page.header.map_or(0, |header| header.revision) } else { revision };
                key = after(&last.key);
            }
            _ => return Ok(found),
        }
    }
}

/// The key that follows.
fn after(key: &[u8]) -> Bytes {
    let mut next = BytesMut::with_capacity(key.len() + 1);
    next.extend_from_slice(key);
    next.put_u8(0);
    next.freeze()
}

/// As one stream.
async fn stream(link: &Link, revision: i64) -> Result<u64, Error> {
    let (key, range_end) = PODS.bounds();
    let request = RangeRequest { key, range_end, revision, ..RangeRequest::default() };
    let mut stream = link.reader()?.begin(&link.range_stream, Some(&request)).await?;
    let mut found = 0;
    while let Some(piece) = stream.next::<RangeStreamResponse>().await? {
        found += piece.range_response.map_or(0, |response| response.kvs.len() as u64);
    }
    Ok(found)
}

/// Clients that count all pods.
pub(super) fn counting(
    link: &Rc<Link>,
    time: Duration,
    pods: u64,
) -> impl Future<Output = Result<Driven, Error>> + use<> {
    let link = link.clone();
    async move {
        let operation = move |turn: Turn| async move {
            match count(&turn.link, turn.client, PODS).await? {
                counted if counted == pods => Ok(Some(1)),
                counted => Err(format!("{counted} pods were counted of {pods}").into()),
            }
        };
        drive(&link, Pace::full(CALLERS, time), operation).await
    }
}
