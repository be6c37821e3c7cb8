//! Which store leads the region of a key, and the connection with it. Whatever fails is forgotten, and PD is asked again.

use std::collections::{BTreeMap, HashMap};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tikv_client::{Error, ProtoKeyError, ProtoRegionError};
use tokio::sync::OnceCell;
use tokio::time::timeout;
use tonic::Status;
use tonic::client::Grpc;
use tonic::codec::{CompressionEncoding, ProstCodec};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;

use super::messages::{Context, Mutation, Response, Step};
use crate::limits::{REGIONS_KEPT_MAX, REQUEST_TIME_MAX};
use crate::pd::{Located, Pd, PdError, Peer, RegionSpan};

/// See the module. Nothing is locked over a call.
pub(super) struct Routes {
    pd: Arc<Pd>,
    /// By the start of their regions. They may overlap: TiKV refuses what goes by an old one.
    regions: Mutex<BTreeMap<Bytes, Route>>,
    /// By their ids. One connects, and the others wait for that.
    stores: Mutex<HashMap<u64, Arc<OnceCell<Channel>>>>,
}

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
        if let Some(route) = self.known(key) {
            return Ok(route);
        }
        let Located { span, id, epoch, leader } = self.pd.locate(key).await?;
        let route = Route { span, context: Context { region_id: id, region_epoch: epoch, peer: leader } };
        let mut regions = self.regions.lock();
        if regions.len() >= REGIONS_KEPT_MAX {
            regions.clear();
            self.stores.lock().clear();
        }
        regions.insert(route.span.start.clone(), route.clone());
        Ok(route)
    }

    fn known(&self, key: &[u8]) -> Option<Route> {
        let regions = self.regions.lock();
        let (_, route) = regions.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()?;
        route.span.contains(key).then(|| route.clone())
    }

    /// Sends one request, and answers what the store says against its keys: nothing if it has carried it out. After an error it may
    /// have done so all the same.
    pub(super) async fn send(
        &self,
        route: &Route,
        step: &impl Step,
        mutations: &[&Mutation],
    ) -> Result<Vec<ProtoKeyError>, Error> {
        let id = route.context.peer.store_id;
        let store = self.stores.lock().entry(id).or_default().clone();
        let answered = match store.get_or_try_init(|| self.pd.connect_with_store(id)).await {
            Ok(channel) => call(channel.clone(), step.of(route.context.clone(), mutations)).await,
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

    /// Takes the leader that a store names, which PD hears of later; else the region is forgotten.
    fn correct(&self, route: &Route, error: &ProtoRegionError) {
        let mut regions = self.regions.lock();
        match error.not_leader.as_ref().and_then(|moved| moved.leader.as_ref()) {
            Some(leader) => {
                let mut route = route.clone();
                route.context.peer = Peer { id: leader.id, store_id: leader.store_id };
                regions.insert(route.span.start.clone(), route)
            }
            None => regions.remove(&route.span.start),
        };
    }

    /// With all regions that it led: each of them would find out by itself that it is silent.
    fn forget_store(&self, id: u64, failed: &Arc<OnceCell<Channel>>) {
        self.regions.lock().retain(|_, route| route.context.peer.store_id != id);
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
