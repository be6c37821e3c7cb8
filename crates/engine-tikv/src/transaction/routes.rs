//! Which store leads the region of a key, and the connection with it. Whatever fails is forgotten, and PD is asked again.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tikv_client::{Error, ProtoKeyError, ProtoRegionError};
use tokio::sync::OnceCell;
use tokio::time::timeout;
use tonic::Status;
use tonic::client::Grpc;
use tonic::codec::{CompressionEncoding, ProstCodec};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;

use super::messages::{Context, Exempt, Mutation, Response, Step};
use crate::limits::{REQUEST_TIME_MAX, STORES_KEPT_MAX};
use crate::pd::{Located, Pd, PdError, Peer, RegionSpan};
use crate::region_map::RegionMap;

/// See the module. Nothing is locked over a call.
pub(super) struct Routes {
    pd: Arc<Pd>,
    /// They may be out of date: TiKV refuses what goes by an old one.
    regions: Mutex<RegionMap<Context>>,
    /// By their ids.
    stores: Mutex<HashMap<u64, Connection>>,
}

/// One request makes it, and the others wait for that. They share a failure too, or each would take its time to fail in turn.
type Connection = Arc<OnceCell<Result<Channel, String>>>;

/// A region and its leader, as they were last heard of.
#[derive(Clone)]
pub(super) struct Route {
    pub(super) span: RegionSpan,
    context: Context,
}

impl Routes {
    pub(super) fn new(pd: Arc<Pd>) -> Routes {
        Routes { pd, regions: Mutex::default(), stores: Mutex::default() }
    }

    /// That of a region which holds `key`.
    pub(super) async fn of(&self, key: &[u8]) -> Result<Route, PdError> {
        if let Some((span, context)) = self.regions.lock().holding(key).cloned() {
            return Ok(Route { span, context });
        }
        let Located { span, id, epoch, leader } = self.pd.locate(key).await?;
        let context = Context { region_id: id, region_epoch: epoch, peer: leader, ..Context::default() };
        self.regions.lock().insert(span.clone(), context.clone());
        Ok(Route { span, context })
    }

    /// Sends one request, and answers what the store says against its keys: nothing if it has carried it out. After an error it may
    /// have done so all the same.
    pub(super) async fn send(
        &self,
        route: &Route,
        step: &impl Step,
        mutations: &[&Mutation],
        exempt: Exempt,
    ) -> Result<Vec<ProtoKeyError>, Error> {
        let id = route.context.peer.store_id;
        let store = self.connection(id);
        let answered = match store.get_or_init(|| self.pd.connect_with_store(id)).await {
            Ok(channel) => call(channel.clone(), step.of(route.context.with(exempt), mutations)).await,
            Err(error) => Err(Error::StringError(format!("store {id} of TiKV: {error}"))),
        };
        let Response { region_error, errors } = answered.inspect_err(|_| self.forget_store(id, &store))?;
        let Some(error) = region_error else { return Ok(errors) };
        if error.store_not_match.is_some() {
            self.forget_store(id, &store);
        }
        self.correct(route, &error);
        Err(Error::RegionError(error))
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
                regions.insert(route.span.clone(), Context { peer, ..route.context.clone() });
            }
            None => regions.retain(|context| *context != route.context),
        }
    }

    /// With all regions that it led: each of them would find out by itself that it is silent.
    fn forget_store(&self, id: u64, failed: &Connection) {
        self.regions.lock().retain(|context| context.peer.store_id != id);
        let mut stores = self.stores.lock();
        // Not a connection that was made since.
        if stores.get(&id).is_some_and(|store| Arc::ptr_eq(store, failed)) {
            stores.remove(&id);
        }
    }
}

async fn call<S: Step>(channel: Channel, request: S) -> Result<Response, Error> {
    let calling = async {
        // Some versions of TiKV compress whether or not they are asked to.
        let mut client = Grpc::new(channel).accept_compressed(CompressionEncoding::Gzip);
        client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let path = PathAndQuery::from_static(S::PATH);
        client.unary(tonic::Request::new(request), path, ProstCodec::<S, Response>::default()).await
    };
    match timeout(REQUEST_TIME_MAX, calling).await {
        Ok(answered) => answered.map(tonic::Response::into_inner).map_err(Error::GrpcAPI),
        Err(_) => Err(Error::StringError(format!("TiKV: no answer to {} in time", S::PATH))),
    }
}
