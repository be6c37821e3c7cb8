//! Which store leads the region of a key, and the connection with it. Whatever fails is forgotten, and PD is asked again.

mod waking;

use std::collections::HashMap;
use std::sync::Arc;

use engine::successor;
use futures_util::stream;
use parking_lot::Mutex;
use tikv_client::{Error, ProtoKeyError, ProtoRegionError};
use tokio::sync::{OnceCell, Semaphore};

use super::messages::{Context, Exempt, Mutation, Step};
use super::parts::{Bundle, Part};
use super::responses::{Records, Response};
use super::store::Store;
use crate::error::is_late;
use crate::limits::{SINGLE_ASKS_MAX, STORES_KEPT_MAX, WAKINGS_MAX};
use crate::pd::{Located, Pd, PdError, Peer, RegionSpan};
use crate::region_map::RegionMap;

/// See the module. Nothing is locked over a call.
pub(super) struct Routes {
    pd: Arc<Pd>,
    /// They may be out of date: TiKV refuses what goes by an old one.
    regions: Mutex<RegionMap<Route>>,
    /// By their ids.
    stores: Mutex<HashMap<(u64, Lane), Connection>>,
    wakings: Arc<Semaphore>,
    /// One at a time asks PD for many regions: when a store is gone, each step misses them in each round.
    scanning: Semaphore,
    message_bytes_max: usize,
    traffic: Traffic,
}

/// What goes by them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Traffic {
    Commits,
    /// And probes.
    Reads,
}

/// Which of two connections with a store a request takes: on one, all waits behind what was sent before (ADR 0046).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Lane {
    Normal,
    /// For what is large, or has a large answer.
    Bulk,
}

/// One request makes it, and the others wait for that. They share a failure too, or each would take its time to fail in turn.
type Connection = Arc<OnceCell<Result<Arc<Store>, String>>>;

/// Keys that a step is not known to be carried out for, with what the store says against them. After an error it may be all the same.
pub(super) type Open<'m> = (Vec<&'m Mutation>, Result<Vec<ProtoKeyError>, Error>);

/// Of an exchange with a store.
struct Failure {
    error: Error,
    /// No other had failed on that connection.
    is_first: bool,
}

/// A region and its leader, as they were last heard of.
#[derive(Clone)]
pub(super) struct Route {
    pub(super) span: RegionSpan,
    context: Context,
    peers: Arc<[Peer]>,
}

impl Route {
    pub(super) fn store_id(&self) -> u64 {
        self.context.peer.store_id
    }
}

/// Without a leader it leads to no store, and is of use only to [wake](Routes::wake) the region.
impl From<Located> for Route {
    fn from(Located { cluster_id, span, id, epoch, leader, peers }: Located) -> Route {
        let peer = leader.unwrap_or_default();
        let context = Context { cluster_id, region_id: id, region_epoch: epoch, peer, ..Context::default() };
        Route { span, context, peers: peers.into() }
    }
}

impl Routes {
    pub(super) fn new(pd: Arc<Pd>, message_bytes_max: usize, traffic: Traffic) -> Routes {
        Routes {
            pd,
            message_bytes_max,
            traffic,
            regions: Mutex::default(),
            stores: Mutex::default(),
            scanning: Semaphore::new(1),
            wakings: Arc::new(Semaphore::new(WAKINGS_MAX)),
        }
    }

    /// That of a region which holds `key`.
    pub(super) async fn of(&self, key: &[u8]) -> Result<Route, PdError> {
        if let Some(route) = self.known(key) {
            return Ok(route);
        }
        let located = self.pd.locate(key).await?;
        let id = located.id;
        self.keep(located).ok_or_else(|| PdError(format!("region {id} has no leader")))
    }

    /// Goes by what PD has said of a region from now on, unless that names no leader.
    pub(super) fn keep(&self, located: Located) -> Option<Route> {
        let route = located.leader.is_some().then(|| Route::from(located))?;
        self.regions.lock().insert(route.span.clone(), route.clone());
        Some(route)
    }

    /// Cuts keys, which are in order, at the borders of regions. After an error the others are left in `rest`.
    pub(super) async fn cut<'m>(
        &self,
        rest: &mut &[&'m Mutation],
        parts: &mut Vec<Part<'m>>,
    ) -> Result<(), PdError> {
        let (mut asked, mut scans) = (0, true);
        while let (Some(first), Some(last)) = (rest.first(), rest.last()) {
            if let Some(route) = self.known(&first.key) {
                parts.push(Part::take(route, rest));
            } else if scans
                && asked >= SINGLE_ASKS_MAX
                && let Ok(_turn) = self.scanning.try_acquire()
            {
                // PD may limit these questions alone.
                (asked, scans) = (0, self.learn(&first.key, &last.key).await.is_ok());
            } else {
                asked += 1;
                parts.push(Part::take(self.of(&first.key).await?, rest));
            }
        }
        Ok(())
    }

    /// Asks for many regions at once, from that of one key towards that of another. What is known stays: a store may have named the leader.
    async fn learn(&self, first: &[u8], last: &[u8]) -> Result<(), PdError> {
        let found = self.pd.regions_from(first, Some(&successor(last))).await?;
        let mut regions = self.regions.lock();
        for located in found {
            if located.leader.is_some() && regions.holding(&located.span.start).is_none() {
                regions.insert(located.span.clone(), located.into());
            }
        }
        Ok(())
    }

    /// As [`Routes::of`], without asking PD.
    pub(super) fn known(&self, key: &[u8]) -> Option<Route> {
        self.regions.lock().holding(key).map(|(_, route)| route.clone())
    }

    /// PD is asked again who leads the region of `key`.
    pub(super) fn forget(&self, key: &[u8]) {
        if let Some(route) = self.known(key) {
            self.regions.lock().remove_if(&route.span.start, |_| true);
        }
    }

    /// Sends one message. The store has carried the step out for all keys but those that are open.
    pub(super) async fn send<'m, S: Step>(
        self: &Arc<Self>,
        step: &S,
        bundle: Bundle<'m>,
        exempt: Exempt,
        lane: Lane,
    ) -> (Records, Vec<Open<'m>>) {
        let Bundle { store_id, parts, .. } = bundle;
        let requests =
            parts.iter().map(|part| step.of(part.route.context.with(exempt), &part.mutations)).collect();
        let mut responses = vec![None; parts.len()];
        let places = &mut responses;
        let exchange = |store: Arc<Store>| async move {
            match self.traffic {
                // Never late: reads get through, and are not to lose their connection and their routes with each. Boxed: it is rare.
                Traffic::Reads if !S::IS_READ => Box::pin(store.probe(requests, places)).await?,
                Traffic::Reads | Traffic::Commits => store.send(requests, places).await?,
            }
            places.iter().flatten().try_for_each(check_store).map_err(Error::RegionError)
        };
        let failure = self.ask(store_id, lane, exchange).await.err();
        let (mut found, mut open, mut unanswered) = (Vec::new(), Vec::new(), Vec::new());
        for (part, response) in parts.into_iter().zip(responses) {
            match response {
                Some(Response { region_error: Some(error), .. }) => {
                    self.correct(&part.route, &error);
                    open.push((part.mutations, Err(Error::RegionError(error))));
                }
                Some(Response { errors, records, .. }) if errors.is_empty() => found.extend(records),
                Some(Response { errors, .. }) => open.push((part.mutations, Ok(errors))),
                None => unanswered.extend(part.mutations),
            }
        }
        // Reads come by the thousand: those of a region that hangs would each forget what the others have just learnt.
        if let Some(Failure { error, is_first }) = &failure
            && (*is_first || self.traffic == Traffic::Commits)
        {
            let led = self.forget_regions_of(store_id);
            // Of a connection that breaks the other stores hear themselves. A read may be late because it is large.
            if is_late(error) && self.traffic == Traffic::Commits && !led.is_empty() {
                self.wake(stream::iter(led));
            }
        }
        if !unanswered.is_empty() {
            let error =
                failure.map_or_else(|| Error::StringError("no answer".to_owned()), |failure| failure.error);
            open.push((unanswered, Err(error)));
        }
        (found, open)
    }

    /// Has an exchange with the store of this id. Where that fails, the next one connects anew if it can.
    async fn ask<F>(&self, id: u64, lane: Lane, exchange: impl FnOnce(Arc<Store>) -> F) -> Result<(), Failure>
    where
        F: Future<Output = Result<(), Error>>,
    {
        let connection = self.connection(id, lane);
        let store = |channel| Arc::new(Store::new(channel, self.message_bytes_max));
        let connect = || async { Box::pin(self.pd.connect_with_store(id)).await.map(store) };
        let answered = match connection.get_or_init(connect).await {
            Ok(store) => exchange(store.clone()).await,
            Err(error) => Err(Error::StringError(format!("store {id} of TiKV: {error}"))),
        };
        answered.map_err(|error| Failure { error, is_first: self.forget_connection(id, lane, &connection) })
    }

    fn connection(&self, id: u64, lane: Lane) -> Connection {
        let mut stores = self.stores.lock();
        if stores.len() >= 2 * STORES_KEPT_MAX && !stores.contains_key(&(id, lane)) {
            stores.clear();
        }
        stores.entry((id, lane)).or_default().clone()
    }

    /// Takes the leader that a store names, which PD hears of later; else the region is forgotten. Also when the store is busy: it
    /// says that before it looks whether it leads, and PD takes the regions of a slow store away from it.
    fn correct(&self, route: &Route, error: &ProtoRegionError) {
        let mut regions = self.regions.lock();
        match error.not_leader.as_ref().and_then(|moved| moved.leader.as_ref()) {
            Some(leader) => {
                let peer = Peer { id: leader.id, store_id: leader.store_id };
                let context = Context { peer, ..route.context.clone() };
                regions.insert(route.span.clone(), Route { context, ..route.clone() });
            }
            None => regions.remove_if(&route.span.start, |known| known.context == route.context),
        }
    }

    /// All that a store led: each of them would find out by itself that it is silent, and then wait for an election of its own.
    fn forget_regions_of(&self, id: u64) -> Vec<Route> {
        let is_led = |route: &Route| route.store_id() == id;
        let mut regions = self.regions.lock();
        let led: Vec<Route> = regions.values().filter(|route| is_led(route)).cloned().collect();
        regions.retain(|route| !is_led(route));
        led
    }

    /// Whether it was still in use.
    fn forget_connection(&self, id: u64, lane: Lane, failed: &Connection) -> bool {
        let mut stores = self.stores.lock();
        // Not a connection that was made since.
        let is_in_use = stores.get(&(id, lane)).is_some_and(|store| Arc::ptr_eq(store, failed));
        if is_in_use {
            stores.remove(&(id, lane));
            // It may be needed next in an hour, and find out only then. Not the other way round: what is large may just be late.
            stores.remove(&(id, Lane::Bulk));
        }
        is_in_use
    }
}

/// An error when another store has answered in the place of the one that was meant.
fn check_store(response: &Response) -> Result<(), Box<ProtoRegionError>> {
    match &response.region_error {
        Some(error) if error.store_not_match.is_some() => Err(error.clone()),
        _ => Ok(()),
    }
}
