//! Watches: how fast a write reaches all watchers, and how fast history is read again.

use std::cell::RefCell;
use std::collections::HashMap;
use std::future::Future;
use std::rc::Rc;

use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{RangeResponse, WatchRequest, WatchResponse};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use super::Stage;
use super::objects::{Objects, STRIDE, fill, updating};
use crate::connection::{Error, Link, Stream};
use crate::drive::{Driven, Pace, Turn, drive};
use crate::requests::{OTHERS, PODS, get, watch, watch_anew, watch_key};

/// Clients that write what is watched.
const WRITERS: usize = 8;
/// The most streams that watchers are spread over; each has an equal part of them.
const STREAMS_MAX: usize = 100;
/// Updates that are there before a watch begins in the past, at the least; it also takes as long as a phase.
const PAST_OBJECTS: u64 = 5000;
/// While Orlop has the last of those events in memory; after a restart, when it reads all in its log; and after further ones, for many
/// watchers at once, of one range and each of another.
pub(super) const PAST_ROWS: [&str; 4] =
    ["watch-start/1c", "watch-start/restarted", "watch-start/together", "watch-start/overlapping"];
/// Those many.
const RESUMING_WATCHERS: usize = 32;
/// Objects that are updated in turn while they are watched.
const UPDATED_OBJECTS: u64 = 1000;

/// The row of [`idle`], and its watchers.
pub(super) const IDLE_ROW: &str = "watch-idle/50000";
const IDLE_WATCHERS: usize = 50_000;

/// A row of [`fan_out`], its watchers, and what is written.
pub(super) type FanOut = (&'static str, usize, Written);

/// Each is a scenario of its own: kine's watches have hung behind those of the row before.
pub(super) const ROWS: [FanOut; 5] = [
    ("watch/1", 1, Written::Creates),
    ("watch/10", 10, Written::Creates),
    ("watch/100", 100, Written::Creates),
    ("watch/1000", 1000, Written::Creates),
    ("watch/updates-100", 100, Written::Updates),
];

/// What watchers are told of.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Written {
    Creates,
    /// Each with the value before it, as kube-apiserver asks before 1.38.
    Updates,
}

/// What the watchers have received, by revision.
struct Delivered {
    watchers: usize,
    counts: RefCell<HashMap<i64, usize>>,
    waiting: RefCell<HashMap<i64, oneshot::Sender<()>>>,
}

impl Delivered {
    fn one(&self, revision: i64) {
        let mut counts = self.counts.borrow_mut();
        let count = counts.entry(revision).or_default();
        *count += 1;
        if *count == self.watchers
            && let Some(waiting) = self.waiting.borrow_mut().remove(&revision)
        {
            counts.remove(&revision);
            // Nobody waits when the run has ended.
            let _ = waiting.send(());
        }
    }

    /// Waits until every watcher has it.
    async fn all_have(&self, revision: i64) -> Result<(), Error> {
        if self.counts.borrow().get(&revision) == Some(&self.watchers) {
            self.counts.borrow_mut().remove(&revision);
            return Ok(());
        }
        let (done, delivered) = oneshot::channel();
        self.waiting.borrow_mut().insert(revision, done);
        Ok(delivered.await?)
    }
}

/// 1 to 1,000 watchers of a prefix. An operation is an event that one watcher received; a latency is from a write to
/// its last watcher.
pub(super) async fn fan_out(
    stage: &mut Stage<'_>,
    (row, watchers, written): FanOut,
    value_bytes: usize,
) -> Result<(), Error> {
    if !stage.running.system.is_store() {
        return Ok(());
    }
    let objects = match written {
        Written::Creates => Objects::none(PODS, value_bytes),
        Written::Updates => fill(stage, PODS, UPDATED_OBJECTS, value_bytes).await?,
    };
    watched(stage, row, watchers, (&objects, written)).await
}

/// Measures one row in which pods are written and watched. Afterwards nobody watches.
pub(super) async fn watched(
    stage: &mut Stage<'_>,
    row: &str,
    watchers: usize,
    (objects, written): (&Rc<Objects>, Written),
) -> Result<(), Error> {
    let delivered = Rc::new(Delivered { watchers, counts: RefCell::default(), waiting: RefCell::default() });
    let mut readers = JoinSet::new();
    let streams = watchers.min(STREAMS_MAX);
    for number in 0..streams {
        // A member of etcd that is behind would begin with what was written before.
        let _: RangeResponse =
            stage.link.connection(number)?.call(&stage.link.range, &get(PODS.key(0))).await?;
        let stream = opened(
            &stage.link,
            number,
            vec![watch(PODS, 0, written == Written::Updates); watchers / streams],
        )
        .await?;
        let (objects, delivered) = (objects.clone(), delivered.clone());
        readers.spawn_local(async move { read(stream, (&objects, written), &delivered).await });
    }
    let writes = writing(stage, (objects, written), delivered);
    let driven = async {
        tokio::select! {
            driven = writes => driven,
            Some(ended) = readers.join_next() => Err(ended?.err().unwrap_or_else(|| "a watch ended".into())),
        }
    };
    stage.measure(row, driven).await?;
    readers.shutdown().await;
    stage.link = Rc::new(Link::open(&stage.running.endpoints, stage.link.connections.len()).await?);
    Ok(())
}

/// Watchers that hear nothing, on a server that has done nothing else: memory that it had freed would hide theirs. An operation is a
/// watcher that is made, a latency is that of all on a stream.
pub(super) async fn idle(stage: &mut Stage<'_>) -> Result<(), Error> {
    if !stage.running.system.is_store() {
        return Ok(());
    }
    let (before, streams) = (stage.running.cost()?, Rc::new(RefCell::new(Vec::new())));
    let kept = streams.clone();
    let operation = move |turn: Turn| {
        let kept = kept.clone();
        async move {
            let number = usize::try_from(turn.number)?;
            if number == STREAMS_MAX {
                return Ok(None);
            }
            // Each of its own key, as kubelets have them: those of one range would share its cost.
            let keys = (number..IDLE_WATCHERS).step_by(STREAMS_MAX).map(|key| PODS.key(key as u64));
            let stream = opened(&turn.link, number, keys.map(watch_key).collect()).await?;
            kept.borrow_mut().push(stream);
            Ok(Some((IDLE_WATCHERS / STREAMS_MAX) as u64))
        }
    };
    let (link, pace) = (stage.link.clone(), Pace::full(1, stage.scale.scenario_time_max));
    stage.measure(IDLE_ROW, drive(&link, pace, operation)).await?;
    if let Some((before, after)) = before.zip(stage.running.cost()?) {
        let each = after.own_bytes().saturating_sub(before.own_bytes()) as f64 / IDLE_WATCHERS as f64;
        stage.extra(IDLE_ROW, "KiB/watcher", each / 1024.0);
    }
    drop(streams);
    Ok(())
}

/// Clients that write objects, and wait for each until all watchers have it.
fn writing(
    stage: &Stage<'_>,
    (objects, written): (&Rc<Objects>, Written),
    delivered: Rc<Delivered>,
) -> impl Future<Output = Result<Driven, Error>> + use<> {
    let (link, objects) = (stage.link.clone(), objects.clone());
    let pace = Pace::full(WRITERS, stage.scale.phase);
    async move {
        let operation = move |turn: Turn| {
            let (objects, delivered) = (objects.clone(), delivered.clone());
            async move {
                let revision = match written {
                    Written::Creates => objects.create(&turn, 0).await?.1,
                    Written::Updates => {
                        // From all over the store: the first ones were just updated, and what they replace is in memory.
                        let turn = Turn { round: turn.round.wrapping_mul(STRIDE), ..turn };
                        objects.updated_at(&turn, WRITERS).await?.ok_or("there is nothing to update")?
                    }
                };
                delivered.all_have(revision).await?;
                Ok(Some(delivered.watchers as u64))
            }
        };
        drive(&link, pace, operation).await
    }
}

/// A stream with these watchers, which have begun.
async fn opened(link: &Link, number: usize, watchers: Vec<WatchRequest>) -> Result<Stream, Error> {
    let mut stream = link.connection(number)?.begin::<WatchRequest>(&link.watch, None).await?;
    for watcher in &watchers {
        stream.send(watcher)?;
    }
    let mut begun = 0;
    while begun < watchers.len() {
        let response: WatchResponse = stream.next().await?.ok_or("a watch ended before it began")?;
        begun += usize::from(response.created);
    }
    Ok(stream)
}

async fn read(
    mut stream: Stream,
    (objects, written): (&Objects, Written),
    delivered: &Delivered,
) -> Result<(), Error> {
    while let Some(response) = stream.next::<WatchResponse>().await? {
        if response.canceled {
            return Err(format!("a watch was cancelled: {}", response.cancel_reason).into());
        }
        for event in response.events {
            let lacks_previous = written == Written::Updates && !objects.is_whole(event.prev_kv.as_ref());
            if lacks_previous || !objects.is_whole(event.kv.as_ref()) {
                return Err("an event lacks its value, or the one before".into());
            }
            delivered.one(event.kv.map_or(0, |kv| kv.mod_revision));
        }
    }
    Ok(())
}

/// Clients that watch from an old revision to the newest. An operation is an event, a latency is
/// that of a whole watch.
pub(super) async fn from_the_past(stage: &mut Stage<'_>, value_bytes: usize) -> Result<(), Error> {
    if !stage.running.system.is_store() {
        return Ok(());
    }
    let objects = fill(stage, OTHERS, PAST_OBJECTS, value_bytes).await?;
    let from = objects.newest() + 1;
    updating(stage, &objects, Pace::full(100, stage.scale.phase)).await?;
    let alone = vec![watch(OTHERS, from, false)];
    let of_one_range = vec![watch(OTHERS, from, true); RESUMING_WATCHERS];
    let of_many_ranges = (0..RESUMING_WATCHERS).map(|watcher| watch_anew(OTHERS, from, watcher)).collect();
    let [running, restarted, together, overlapping] = PAST_ROWS;
    catch_up(stage, running, alone.clone(), &objects).await?;
    for (row, watches) in [(restarted, alone), (together, of_one_range), (overlapping, of_many_ranges)] {
        if stage.can_restart_for(&[row]) && stage.wants(row) {
            stage.restart(false).await?;
            catch_up(stage, row, watches, &objects).await?;
        }
    }
    Ok(())
}

/// One of these watches for each client, all at once, as of those who have lost their server. Each only once: Orlop would answer the
/// next one with what it has just read.
async fn catch_up(
    stage: &mut Stage<'_>,
    row: &str,
    watches: Vec<WatchRequest>,
    objects: &Rc<Objects>,
) -> Result<(), Error> {
    let pace = Pace::full(watches.len(), stage.scale.row_time_max);
    let (link, objects) = (stage.link.clone(), objects.clone());
    let operation = move |turn: Turn| {
        let (objects, watch) =
            (objects.clone(), watches.get(turn.client).filter(|_| turn.round == 0).cloned());
        async move {
            let Some(watch) = watch else { return Ok(None) };
            told(&turn.link, &objects, watch).await.map(Some)
        }
    };
    stage.measure(row, async move { drive(&link, pace, operation).await }).await?;
    Ok(())
}

/// One watch of all updates of these objects, which begin at the revision `from`, with the values before. Returns how many they are.
pub(super) async fn replay(link: &Link, objects: &Objects, from: i64) -> Result<u64, Error> {
    told(link, objects, watch(objects.kind, from, true)).await
}

async fn told(link: &Link, objects: &Objects, request: WatchRequest) -> Result<u64, Error> {
    let prev_kv =
        matches!(&request.request_union, Some(RequestUnion::CreateRequest(create)) if create.prev_kv);
    let mut stream = link.reader()?.begin::<WatchRequest>(&link.watch, None).await?;
    stream.send(&request)?;
    let (newest, updates, mut events, mut last) = (objects.newest(), objects.updates(), 0, 0);
    while last < newest {
        let response: WatchResponse = stream.next().await?.ok_or("a watch ended")?;
        if response.canceled {
            return Err(format!("a watch was cancelled: {}", response.cancel_reason).into());
        }
        let whole =
            response.events.iter().filter(|event| !prev_kv || objects.is_whole(event.prev_kv.as_ref()));
        events += whole.count() as u64;
        last = response.events.last().and_then(|event| event.kv.as_ref()).map_or(last, |kv| kv.mod_revision);
    }
    match events == updates {
        true => Ok(events),
        false => Err(format!("a watch has {events} whole events of {updates}").into()),
    }
}
