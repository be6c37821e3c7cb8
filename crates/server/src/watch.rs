//! The Watch service: each stream takes the client's requests and sends what its session says next, when the client
//! is ready for it.

pub(crate) mod driver;
mod history;
mod permits;
mod progress;
mod requests;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use futures_util::stream::BoxStream;
use proto::etcdserverpb::WatchRequest;
use proto::service::watch_server::Watch;
use proto::spliced::WatchResponse;
use tonic::{Request, Response, Status, Streaming};
use watch::{Hub, Session};

use crate::backend::Backend;
use crate::clients::Caller;
use crate::grpc::wants_leader;
use driver::Driver;
pub use history::{PartitionHistory, hub_of};
use permits::Permits;

/// The watch service.
pub(crate) struct WatchService {
    backend: Arc<Backend>,
    hub: Arc<Hub>,
    history: Arc<PartitionHistory>,
}

impl WatchService {
    /// The service over the backend's keys.
    pub(crate) fn new(backend: Arc<Backend>) -> WatchService {
        let partition = backend.store.keys.clone();
        let hub = backend.hub.clone();
        let reads = backend.metrics.watch.history_reads.clone();
        WatchService { backend, hub, history: Arc::new(PartitionHistory::counted(partition, reads)) }
    }
}

#[async_trait::async_trait]
impl Watch for WatchService {
    type WatchStream = BoxStream<'static, Result<WatchResponse, Status>>;

    async fn watch(
        &self,
        request: Request<Streaming<WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let caller = request.extensions().get::<Arc<Caller>>().cloned();
        // kube-apiserver's watches say so: on a server that is cut off they would miss what happens.
        let peers = self.backend.peers.as_ref().filter(|_| wants_leader(request.metadata().as_ref()));
        let leaderless = peers.map(|peers| peers.leaderless());
        let permits = Permits::new(self.backend.clone(), request.extensions().clone());
        let client = caller.as_ref().map(|caller| caller.label()).unwrap_or_default();
        let session = Session::of_client(self.hub.clone(), self.history.clone(), client.into());
        // In a box, because it is moved to and fro with each response.
        let mut driver = Driver::new(self.backend.clone(), session, request.into_inner(), caller, permits);
        if let Some(leaderless) = leaderless {
            driver.end_without_leader(leaderless);
        }
        let driver = Box::new(driver);
        // No task and no queue between: the next response is made when the connection has room for it, so that a
        // slow client holds one response at most.
        let responses = futures_util::stream::unfold(driver, async |mut driver| {
            let response = driver.next().await?;
            Some((response, driver))
        });
        Ok(Response::new(Box::pin(responses)))
    }
}
