//! The services that calls are for.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;

use async_trait::async_trait;
use futures_util::{FutureExt, TryFutureExt};
use http::{Request, Response};
use http_body_util::BodyExt;
use proto::codec::SmallCodec;
use proto::etcdserverpb::WatchRequest;
use proto::operator::checks_server::ChecksServer;
use proto::operator::partitions_server::PartitionsServer;
use proto::service::auth_server::AuthServer;
use proto::service::cluster_server::ClusterServer;
use proto::service::lease_server::LeaseServer;
use proto::service::maintenance_server::MaintenanceServer;
use proto::service::watch_server::{Watch, WatchServer};
use tonic::Streaming;
use tonic::body::Body;
use tonic::codec::Codec;
use tonic::codegen::Service;
use tonic_health::pb::health_server::HealthServer;
use tonic_health::server::{HealthReporter, HealthService};

use super::direct::{DirectKv, is_plain, response_of};
use super::paths::WATCH;
use super::watch_body::WatchBody;
use crate::backend::Backend;
use crate::clients::AnswerRoom;
use crate::peer::forward::CarriesOut;
use crate::rpc::auth::AuthService;
use crate::rpc::check::ChecksService;
use crate::rpc::cluster::ClusterService;
use crate::rpc::lease::LeaseService;
use crate::rpc::maintenance::MaintenanceService;
use crate::rpc::partitions::PartitionsService;
use crate::watch::WatchService;

/// An answer on its way, as the generated services make it.
pub(super) type Answering<'a> = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send + 'a>>;

/// All of them.
pub(super) struct Services {
    kv: DirectKv,
    watch: Arc<WatchService>,
    lease: LeaseServer<LeaseService>,
    maintenance: MaintenanceServer<MaintenanceService>,
    cluster: ClusterServer<ClusterService>,
    auth: AuthServer<AuthService>,
    partitions: PartitionsServer<PartitionsService>,
    checks: ChecksServer<ChecksService>,
    health: HealthServer<HealthService>,
    reflection: tonic::service::Routes,
}

impl Services {
    pub(super) fn new(backend: &Arc<Backend>, health: &HealthReporter) -> Services {
        // Messages are limited by their bodies, with the error that Go's gRPC has for it.
        let unlimited = usize::MAX;
        Services {
            kv: DirectKv::new(backend),
            watch: Arc::new(WatchService::new(backend.clone())),
            lease: LeaseServer::new(LeaseService(backend.clone())).max_decoding_message_size(unlimited),
            maintenance: MaintenanceServer::new(MaintenanceService(backend.clone()))
                .max_decoding_message_size(unlimited),
            cluster: ClusterServer::new(ClusterService(backend.clone())).max_decoding_message_size(unlimited),
            auth: AuthServer::new(AuthService(backend.clone())).max_decoding_message_size(unlimited),
            partitions: PartitionsServer::new(PartitionsService(backend.clone()))
                .max_decoding_message_size(unlimited),
            checks: ChecksServer::new(ChecksService(backend.clone())).max_decoding_message_size(unlimited),
            health: HealthServer::new(HealthService::from_health_reporter(health.clone())),
            reflection: reflection(),
        }
    }

    /// Answers a call of a service.
    pub(super) fn call(&self, service: &str, request: Request<Body>) -> Answering<'_> {
        match service {
            "etcdserverpb.KV" => self.kv.call(request),
            "etcdserverpb.Watch" if request.uri().path() == WATCH && is_plain(request.headers()) => {
                Box::pin(self.watch(request).map(Ok))
            }
            // It has the words for what is refused.
            "etcdserverpb.Watch" => WatchServer::from_arc(self.watch.clone()).call(request),
            "etcdserverpb.Lease" => Box::pin(self.lease.clone().call(request).map_ok(keeping_room)),
            "etcdserverpb.Maintenance" => self.maintenance.clone().call(request),
            "etcdserverpb.Cluster" => self.cluster.clone().call(request),
            "etcdserverpb.Auth" => self.auth.clone().call(request),
            "orlop.v1.Partitions" => self.partitions.clone().call(request),
            "orlop.v1.Checks" => self.checks.clone().call(request),
            "grpc.health.v1.Health" => self.health.clone().call(request),
            _ => Box::pin(self.reflection.clone().call(request)),
        }
    }

    /// As the generated server does it, but for the [body](WatchBody).
    async fn watch(&self, request: Request<Body>) -> Response<Body> {
        let decoder = SmallCodec::<(), WatchRequest>::default().decoder();
        let request = request.map(|body| Streaming::new_request(decoder, body, None, Some(usize::MAX)));
        match self.watch.watch(tonic::Request::from_http(request)).await {
            Ok(responses) => response_of(Body::new(WatchBody::new(responses.into_inner()))),
            Err(status) => status.into_http(),
        }
    }
}

#[async_trait]
impl CarriesOut for Services {
    async fn carry_out(&self, service: &str, request: Request<Body>) -> Response<Body> {
        answered(self.call(service, request).await)
    }
}

/// Has what a generated server encodes take the room that was waited for, until it is sent.
fn keeping_room(mut response: Response<Body>) -> Response<Body> {
    let Some(room) = response.extensions_mut().remove::<AnswerRoom>() else { return response };
    response.map(|body| {
        Body::new(body.map_frame(move |frame| frame.map_data(|data| room.clone().taken_by(data))))
    })
}

/// What came of a call that always has an answer.
pub(super) fn answered(answer: Result<Response<Body>, Infallible>) -> Response<Body> {
    match answer {
        Ok(response) => response,
        Err(never) => match never {},
    }
}

/// A question of reflection names a file or a symbol. Its answer repeats it twice, and some answers wait that nobody counts.
const REFLECTION_BYTES_MAX: usize = 4 << 10;

fn reflection() -> tonic::service::Routes {
    let configured = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(proto::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(proto::OPERATOR_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let readable = "descriptors made by the compiler can be read";
    let v1 = configured().build_v1().expect(readable).max_decoding_message_size(REFLECTION_BYTES_MAX);
    let v1alpha =
        configured().build_v1alpha().expect(readable).max_decoding_message_size(REFLECTION_BYTES_MAX);
    tonic::service::Routes::new(v1).add_service(v1alpha).prepare()
}

#[cfg(test)]
mod tests {
    use base::ManualClock;
    use bytes::Bytes;
    use http_body_util::Full;
    use prost::Message;
    use proto::etcdserverpb::{LeaseGrantRequest, LeaseLeasesRequest, LeaseTimeToLiveRequest, PutRequest};

    use super::*;
    use crate::clients::Turns;
    use crate::grpc::paths::{LEASES, PUT, TIME_TO_LIVE, forwarded_service};
    use crate::serve::tests::server;

    /// The answer to a call of another server, as its connection would hold it.
    async fn unsent(services: &Services, turns: &Arc<Turns>, path: &str, message: impl Message) -> Bytes {
        let body = Body::new(Full::new(proto::codec::framed(&message).unwrap()));
        let request = Request::post(path).extension(turns.clone()).body(body).unwrap();
        let mut answer = services.carry_out(forwarded_service(path).unwrap(), request).await;
        answer.frame().await.unwrap().unwrap().into_data().unwrap()
    }

    #[tokio::test]
    async fn lists_of_leases_and_of_their_keys_take_room_until_they_are_sent() {
        let server = server(ManualClock::default()).await;
        let (services, turns) =
            (Services::new(&server.shared.backend, &HealthReporter::new()), Arc::default());
        for number in 0..1500 {
            let grant = LeaseGrantRequest { id: i64::MAX - number, ttl: 60 };
            unsent(&services, &turns, "/etcdserverpb.Lease/LeaseGrant", grant).await;
            let put =
                PutRequest { key: format!("{number:20}").into(), lease: i64::MAX, ..PutRequest::default() };
            unsent(&services, &turns, PUT, put).await;
        }
        let all_is_free = || turns.answer(usize::MAX).now_or_never().is_some();
        let keys =
            unsent(&services, &turns, TIME_TO_LIVE, LeaseTimeToLiveRequest { id: i64::MAX, keys: true })
                .await;
        assert!(!all_is_free());
        drop(keys);
        assert!(all_is_free());
        let _leases = unsent(&services, &turns, LEASES, LeaseLeasesRequest {}).await;
        assert!(!all_is_free());
    }
}
