//! Which store leads the region of a key, and the connection with it. Whatever fails is forgotten, and PD is asked again.

mod waking;

use std::collections::HashMap;
use std::sync::Arc;

use futures_util::stream;
use parking_lot::Mutex;
use prost::Message;
use tikv_client::{Error, ProtoKeyError, ProtoRegionError};
use tokio::sync::{OnceCell, Semaphore};
use tokio::time::timeout;
use tonic::Status;
use tonic::client::Grpc;
use tonic::codec::{CompressionEncoding, ProstCodec};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;

use super::messages::{Context, Exempt, Mutation, Response, Step};
use crate::error::is_late;
use crate::limits::{REQUEST_TIME_MAX, STORES_KEPT_MAX, WAKINGS_MAX};
use crate::pd::{Located, Pd, PdError, Peer, RegionSpan};
use crate::region_map::RegionMap;

/// See the module. Nothing is locked over a call.
pub(super) struct Routes {
    pd: Arc<Pd>,
    /// They may be out of date: TiKV refuses what goes by an old one.
    regions: Mutex<RegionMap<Route>>,
    /// By their ids.
    stores: Mutex<HashMap<u64, Connection>>,
    wakings: Arc<Semaphore>,
}

/// One request makes it, and the others wait for that. They share a failure too, or each would take its time to fail in turn.
type Connection = Arc<OnceCell<Result<Channel, String>>>;

/// A region and its leader, as they were last heard of.
#[derive(Clone)]
pub(super) struct Route {
    pub(super) span: RegionSpan,
    context: Context,
    peers: Arc<[Peer]>,
}

/// Without a leader it leads to no store, and is of use only to [wake](Routes::wake) the region.
impl From<Located> for Route {
    fn from(Located { span, id, epoch, leader, peers }: Located) -> Route {
        let peer = leader.unwrap_or_default();
        let context = Context { region_id: id, region_epoch: epoch, peer, ..Context::default() };
        Route { span, context, peers: peers.into() }
    }
}

impl Routes {
    pub(super) fn new(pd: Arc<Pd>) -> Routes {
        Routes {
            pd,
            regions: Mutex::default(),
            stores: Mutex::default(),
            wakings: Arc::new(Semaphore::new(WAKINGS_MAX)),
        }
    }

    /// That of a region which holds `key`.
    pub(super) async fn of(&self, key: &[u8]) -> Result<Route, PdError> {
        if let Some(route) = self.known(key) {
            return Ok(route);
        }
        let located = self.pd.locate(key).await?;
        if located.leader.is_none() {
            return Err(PdError(format!("region {} has no leader", located.id)));
        }
        let route = Route::from(located);
        self.regions.lock().insert(route.span.clone(), route.clone());
        Ok(route)
    }

    /// As [`Routes::of`], without asking PD.
    pub(super) fn known(&self, key: &[u8]) -> Option<Route> {
        self.regions.lock().holding(key).map(|(_, route)| route.clone())
    }

    /// Sends one request, and answers what the store says against its keys: nothing if it has carried it out. After an error it may
    /// have done so all the same.
    pub(super) async fn send<S: Step>(
        self: &Arc<Self>,
        route: &Route,
        step: &S,
        mutations: &[&Mutation],
        exempt: Exempt,
    ) -> Result<Vec<ProtoKeyError>, Error> {
        let id = route.context.peer.store_id;
        let answered = self.ask(id, S::PATH, step.of(route.context.with(exempt), mutations)).await;
        let Response { region_error, errors } =
            answered.inspect_err(|error| self.forget_regions_of(id, error))?;
        let Some(error) = region_error else { return Ok(errors) };
        self.correct(route, &error);
        Err(Error::RegionError(error))
    }

    /// What the store with this id answers. Where it does not, or another one in its place, the next request connects anew.
    async fn ask(
        &self,
        id: u64,
        path: &'static str,
        request: impl Message + 'static,
    ) -> Result<Response, Error> {
        let store = self.connection(id);
        let answered = match store.get_or_init(|| self.pd.connect_with_store(id)).await {
            Ok(channel) => call(channel.clone(), path, request).await,
            Err(error) => Err(Error::StringError(format!("store {id} of TiKV: {error}"))),
        };
        let answered = match answered {
            Ok(Response { region_error: Some(error), .. }) if error.store_not_match.is_some() => {
                Err(Error::RegionError(error))
            }
            answered => answered,
        };
        answered.inspect_err(|_| self.forget_connection(id, &store))
    }

    fn connection(&self, id: u64) -> Connection {
        let mut stores = self.stores.lock();
        if stores.len() >= STORES_KEPT_MAX && !stores.contains_key(&id) {
            stores.clear();
        }
        stores.entry(id).or_default().clone()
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
            None => regions.retain(|known| known.context != route.context),
        }
    }

    /// All that a store led: each of them would find out by itself that it is silent, and then wait for an election of its own.
    fn forget_regions_of(self: &Arc<Self>, id: u64, error: &Error) {
        let is_led = |route: &Route| route.context.peer.store_id == id;
        let mut regions = self.regions.lock();
        let led: Vec<Route> = regions.values().filter(|route| is_led(route)).cloned().collect();
        regions.retain(|route| !is_led(route));
        // Of a connection that breaks the other stores hear themselves.
        if is_late(error) && !led.is_empty() {
            self.wake(stream::iter(led));
        }
    }

    fn forget_connection(&self, id: u64, failed: &Connection) {
        let mut stores = self.stores.lock();
        // Not a connection that was made since.
        if stores.get(&id).is_some_and(|store| Arc::ptr_eq(store, failed)) {
            stores.remove(&id);
        }
    }
}

async fn call<Q: Message + 'static>(
    channel: Channel,
    path: &'static str,
    request: Q,
) -> Result<Response, Error> {
    let calling = async {
        // Some versions of TiKV compress whether or not they are asked to.
        let mut client = Grpc::new(channel).accept_compressed(CompressionEncoding::Gzip);
        client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let path = PathAndQuery::from_static(path);
        client.unary(tonic::Request::new(request), path, ProstCodec::<Q, Response>::default()).await
    };
    match timeout(REQUEST_TIME_MAX, calling).await {
        Ok(answered) => answered.map(tonic::Response::into_inner).map_err(Error::GrpcAPI),
        Err(_) => Err(Error::GrpcAPI(Status::deadline_exceeded(format!("no answer to {path} in time")))),
    }
}
