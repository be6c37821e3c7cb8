//! Single objects: created, updated, read, deleted, each by kube-apiserver's request for it.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::rc::Rc;

use base::{Clock, SystemClock};
use bytes::Bytes;
use proto::etcdserverpb::{RangeRequest, RangeResponse, TxnResponse};
use proto::mvccpb::KeyValue;

use super::{Scenario, Stage};
use crate::connection::{Error, Link};
use crate::drive::{Driven, Pace, Turn, drive};
use crate::requests::{self, Kind, LEASES, PODS};
use crate::system::System;

/// How many clients work unless the row says otherwise.
pub(super) const MANY: usize = 300;

/// Objects that this process has written, and at which revision.
#[derive(Default)]
pub(super) struct Objects {
    pub(super) kind: Kind,
    value: Bytes,
    /// What is added to a number in its key.
    offset: u64,
    /// By number; 0: there is none.
    revisions: RefCell<Vec<i64>>,
    /// The first number that nobody has taken.
    next: Cell<u64>,
    updates: Cell<u64>,
}

impl Objects {
    pub(super) fn none(kind: Kind, value_bytes: usize) -> Rc<Objects> {
        Rc::new(Objects { kind, value: requests::value(value_bytes), ..Objects::default() })
    }

    /// None yet of the same kind and size, whose keys are those of the numbers from `offset` on.
    pub(super) fn like(&self, offset: u64) -> Rc<Objects> {
        Rc::new(Objects { kind: self.kind, value: self.value.clone(), offset, ..Objects::default() })
    }

    fn key(&self, number: u64) -> Bytes {
        self.kind.key(self.offset + number)
    }

    /// The newest revision of any of them.
    pub(super) fn newest(&self) -> i64 {
        self.revisions.borrow().iter().copied().max().unwrap_or(0)
    }

    pub(super) fn len(&self) -> u64 {
        self.revisions.borrow().len() as u64
    }

    /// Whether an answer has one of them with all of its value.
    pub(super) fn is_whole(&self, object: Option<&KeyValue>) -> bool {
        object.is_some_and(|object| object.value.len() == self.value.len())
    }

    /// How many updates of them were answered.
    pub(super) fn updates(&self) -> u64 {
        self.updates.get()
    }

    fn revision(&self, number: u64) -> i64 {
        let number = usize::try_from(number).unwrap_or(usize::MAX);
        self.revisions.borrow().get(number).copied().unwrap_or(0)
    }

    fn set(&self, number: u64, revision: i64) {
        let number = usize::try_from(number).unwrap_or(usize::MAX);
        let mut revisions = self.revisions.borrow_mut();
        if revisions.len() <= number {
            revisions.resize(number + 1, 0);
        }
        if let Some(place) = revisions.get_mut(number) {
            *place = revision;
        }
    }

    /// An object that only this client writes; each in turn. Nothing if there is none.
    fn own(&self, turn: &Turn, clients: usize) -> Option<u64> {
        let (client, clients) = (turn.client as u64, clients as u64);
        let count = self.len().checked_sub(client)?.div_ceil(clients);
        Some(client + turn.round.checked_rem(count)? * clients)
    }

    async fn txn(turn: &Turn, request: proto::etcdserverpb::TxnRequest) -> Result<i64, Error> {
        let connection = turn.link.connection(turn.client)?;
        let answer: TxnResponse = connection.call(&turn.link.txn, &request).await?;
        if !answer.succeeded {
            return Err("a condition did not hold: somebody else writes here, or a write was lost".into());
        }
        Ok(answer.header.ok_or("an answer without a header")?.revision)
    }

    /// Takes so many numbers, and returns the first of them.
    fn take(&self, count: u64) -> u64 {
        self.next.replace(self.next.get() + count)
    }

    /// Creates the next object; returns its number and revision.
    pub(super) async fn create(&self, turn: &Turn, lease: i64) -> Result<(u64, i64), Error> {
        let number = self.take(1);
        let request = requests::create(self.key(number), self.value.clone(), lease);
        let revision = Self::txn(turn, request).await?;
        self.set(number, revision);
        Ok((number, revision))
    }

    /// Is refused the creation of an object that is there.
    pub(super) async fn create_again(&self, turn: &Turn, number: u64) -> Result<(), Error> {
        let request = requests::create(self.key(number), self.value.clone(), 0);
        let answer: TxnResponse = turn.link.connection(turn.client)?.call(&turn.link.txn, &request).await?;
        if answer.succeeded { Err("an object was created twice".into()) } else { Ok(()) }
    }

    /// Updates one of the client's objects.
    pub(super) async fn update(&self, turn: &Turn, clients: usize) -> Result<Option<u64>, Error> {
        Ok(self.updated_at(turn, clients).await?.map(|_| 1))
    }

    /// As [`Objects::update`]; returns the revision.
    pub(super) async fn updated_at(&self, turn: &Turn, clients: usize) -> Result<Option<i64>, Error> {
        let Some(number) = self.own(turn, clients) else { return Ok(None) };
        let request = requests::update(self.key(number), self.value.clone(), self.revision(number));
        let revision = Self::txn(turn, request).await?;
        self.set(number, revision);
        self.updates.set(self.updates.get() + 1);
        Ok(Some(revision))
    }

    /// Deletes one of the client's objects; nothing when all are deleted.
    async fn delete(&self, turn: &Turn, clients: usize) -> Result<Option<u64>, Error> {
        let number = turn.client as u64 + turn.round * clients as u64;
        let revision = self.revision(number);
        if revision == 0 {
            return Ok(None);
        }
        Self::txn(turn, requests::delete(self.key(number), revision)).await?;
        self.set(number, 0);
        Ok(Some(1))
    }

    /// Reads an object.
    pub(super) async fn get(&self, turn: &Turn, number: u64) -> Result<(), Error> {
        let request = requests::get(self.key(number));
        let connection = turn.link.connection(turn.client)?;
        let answer: RangeResponse = connection.call(&turn.link.range, &request).await?;
        match self.is_whole(answer.kvs.first()) {
            true => Ok(()),
            false => Err("an object that was written cannot be read".into()),
        }
    }
}

/// How many objects of a kind the store has, asked on the connection of this client.
pub(super) async fn count(link: &Link, client: usize, kind: Kind) -> Result<u64, Error> {
    let (key, range_end) = kind.bounds();
    let request = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
    let answer: RangeResponse = link.connection(client)?.call(&link.range, &request).await?;
    Ok(u64::try_from(answer.count)?)
}

/// Clients that create objects, numbered from those there are on.
pub(super) fn creating(
    stage: &Stage<'_>,
    objects: &Rc<Objects>,
    pace: Pace,
) -> impl Future<Output = Result<Driven, Error>> + use<> {
    let (link, objects) = (stage.link.clone(), objects.clone());
    async move {
        let operation = move |turn: Turn| {
            let objects = objects.clone();
            async move { objects.create(&turn, 0).await.map(|_| Some(1)) }
        };
        drive(&link, pace, operation).await
    }
}

/// Clients that update objects, each its own.
pub(super) fn updating(
    stage: &Stage<'_>,
    objects: &Rc<Objects>,
    pace: Pace,
) -> impl Future<Output = Result<Driven, Error>> + use<> {
    updating_until(stage, objects, pace, Rc::default())
}

/// As [`updating`], and no more turns than `turns_max`, once that is known.
pub(super) fn updating_until(
    stage: &Stage<'_>,
    objects: &Rc<Objects>,
    pace: Pace,
    turns_max: Rc<Cell<Option<u64>>>,
) -> impl Future<Output = Result<Driven, Error>> + use<> {
    let (link, objects) = (stage.link.clone(), objects.clone());
    async move {
        let operation = move |turn: Turn| {
            let (objects, is_over) = (objects.clone(), turns_max.get().is_some_and(|max| turn.number >= max));
            async move { if is_over { Ok(None) } else { objects.update(&turn, pace.clients).await } }
        };
        drive(&link, pace, operation).await
    }
}

/// Which objects are read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reads {
    /// Each, again and again. Of large ones most are not in Orlop's cache.
    All,
    /// Each, and no second time.
    Once,
    /// The first [`HOT_OBJECTS`], again and again.
    Hot,
}

/// With the largest values a third of Orlop's cache.
const HOT_OBJECTS: u64 = 2000;

/// Clients that read objects.
pub(super) fn reading(
    stage: &Stage<'_>,
    objects: &Rc<Objects>,
    pace: Pace,
    reads: Reads,
) -> impl Future<Output = Result<Driven, Error>> + use<> {
    let (link, objects) = (stage.link.clone(), objects.clone());
    let count = objects.len().clamp(1, if reads == Reads::Hot { HOT_OBJECTS } else { u64::MAX });
    async move {
        let operation = move |turn: Turn| {
            let objects = objects.clone();
            async move {
                if reads == Reads::Once && turn.number >= count {
                    return Ok(None);
                }
                // Each in turn, but not in the order in which they were written.
                let number = turn.number.wrapping_mul(STRIDE) % count;
                objects.get(&turn, number).await.map(|()| Some(1))
            }
        };
        drive(&link, pace, operation).await
    }
}

/// A prime, so that all numbers have their turn; and far from every round number, or what is left of it would be a short step.
pub(super) const STRIDE: u64 = 2_654_435_761;

/// Clients that delete objects, each its own, until none is left.
pub(super) fn deleting(
    stage: &Stage<'_>,
    objects: &Rc<Objects>,
    pace: Pace,
) -> impl Future<Output = Result<Driven, Error>> + use<> {
    let (link, objects) = (stage.link.clone(), objects.clone());
    async move {
        let operation = move |turn: Turn| {
            let objects = objects.clone();
            async move { objects.delete(&turn, pace.clients).await }
        };
        drive(&link, pace, operation).await
    }
}

/// Objects of one transaction that fills a store: with values of 10 KiB it still is smaller than the largest request.
const FILL_OBJECTS: u64 = 100;
/// And how many such transactions are in flight.
const FILL_CLIENTS: usize = 8;

/// Writes objects, fast, without measuring, and waits for what the system has put off meanwhile.
pub(super) async fn fill(
    stage: &Stage<'_>,
    kind: Kind,
    count: u64,
    value_bytes: usize,
) -> Result<Rc<Objects>, Error> {
    let (objects, written, began) = (Objects::none(kind, value_bytes), stage.written()?, SystemClock.now());
    match stage.running.system.has_large_transactions() {
        true => create_together(stage, &objects, count).await?,
        false => create_each(stage, &objects, count).await?,
    }
    if stage.running.system.is_fleet() {
        // Large transactions have fetched the partitions back to the leader, who keeps them for up to as long as that went on.
        stage.running.spread(SystemClock.now() - began).await?;
    }
    stage.rest(written).await?;
    Ok(objects)
}

/// Creates objects as kube-apiserver does, until there are so many.
pub(super) async fn create_each(stage: &Stage<'_>, objects: &Rc<Objects>, count: u64) -> Result<(), Error> {
    let objects = objects.clone();
    let operation = move |turn: Turn| {
        let objects = objects.clone();
        async move {
            match objects.next.get() < count {
                true => objects.create(&turn, 0).await.map(|_| Some(1)),
                false => Ok(None),
            }
        }
    };
    drive(&stage.link, filling(stage), operation).await.map(drop)
}

/// How a system is filled fastest with single creates.
pub(super) fn filling(stage: &Stage<'_>) -> Pace {
    // kine takes three times as many from one client as from many.
    let clients = if stage.running.system == System::Kine { 1 } else { MANY };
    Pace::full(clients, stage.scale.scenario_time_max)
}

/// Updates each object once.
pub(super) async fn update_each(stage: &Stage<'_>, objects: &Rc<Objects>) -> Result<(), Error> {
    let objects = objects.clone();
    let operation = move |turn: Turn| {
        let objects = objects.clone();
        async move {
            match turn.client as u64 + turn.round * (MANY as u64) < objects.len() {
                true => objects.update(&turn, MANY).await,
                false => Ok(None),
            }
        }
    };
    drive(&stage.link, Pace::full(MANY, stage.scale.scenario_time_max), operation).await.map(drop)
}

async fn create_together(stage: &Stage<'_>, objects: &Rc<Objects>, count: u64) -> Result<(), Error> {
    let objects = objects.clone();
    let operation = move |turn: Turn| {
        let objects = objects.clone();
        async move {
            if objects.next.get() >= count {
                return Ok(None);
            }
            let from = objects.take(FILL_OBJECTS);
            let numbers = from..count.min(from + FILL_OBJECTS);
            let puts = numbers.clone().map(|number| (objects.key(number), objects.value.clone()));
            let revision = Objects::txn(&turn, requests::fill(puts)).await?;
            numbers.for_each(|number| objects.set(number, revision));
            Ok(Some(FILL_OBJECTS))
        }
    };
    drive(&stage.link, Pace::full(FILL_CLIENTS, stage.scale.scenario_time_max), operation).await.map(drop)
}

/// Creates, updates, reads and deletes.
pub(super) async fn phases(stage: &mut Stage<'_>, scenario: &Scenario, clients: usize) -> Result<(), Error> {
    let objects = Objects::none(PODS, scenario.value_bytes);
    let pace = Pace::full(clients, stage.scale.phase);
    let last = scenario.rows.iter().rposition(|row| stage.wants(row)).unwrap_or(0);
    for row in scenario.rows.iter().take(last + 1) {
        let phase = row.split('/').next().unwrap_or_default();
        if phase != "create" && !stage.wants(row) {
            continue;
        }
        match phase {
            "create" => stage.measure(row, creating(stage, &objects, pace)).await?,
            "update" => stage.measure(row, updating(stage, &objects, pace)).await?,
            "get" => stage.measure(row, reading(stage, &objects, pace, Reads::All)).await?,
            "hot" => stage.measure(row, reading(stage, &objects, pace, Reads::Hot)).await?,
            _ => stage.measure(row, deleting(stage, &objects, pace)).await?,
        };
    }
    Ok(())
}

/// Lease objects of nodes, each updated in turn.
pub(super) async fn node_leases(stage: &mut Stage<'_>, value_bytes: usize) -> Result<(), Error> {
    let leases = fill(stage, LEASES, stage.scale.node_leases, value_bytes).await?;
    // A phase is too short for a turn of all of them: it begins the second one.
    let written = stage.written()?;
    update_each(stage, &leases).await?;
    stage.rest(written).await?;
    let work = updating(stage, &leases, Pace::full(MANY, stage.scale.phase));
    stage.measure("node-lease/300c", work).await?;
    Ok(())
}

/// Insert, insert and read, delete: 300 clients, keys of 70 bytes, values of 512.
pub(super) async fn kubebrain(stage: &mut Stage<'_>, value_bytes: usize) -> Result<(), Error> {
    let objects = Objects::none(PODS, value_bytes);
    let pace = Pace::full(MANY, stage.scale.phase);
    stage.measure("kubebrain/insert", creating(stage, &objects, pace)).await?;
    let (link, both) = (stage.link.clone(), objects.clone());
    let operation = move |turn: Turn| {
        let objects = both.clone();
        async move {
            let (number, _) = objects.create(&turn, 0).await?;
            objects.get(&turn, number).await?;
            Ok(Some(2))
        }
    };
    let row = "kubebrain/insert-read";
    stage.measure(row, async move { drive(&link, pace, operation).await }).await?;
    stage.measure("kubebrain/delete", deleting(stage, &objects, pace)).await?;
    Ok(())
}
