use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use base::{Cancelled, before, in_own_task};
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use model::{LeaseId, LeaseTtl};
use partition::SystemFailure;
use prost::Message;
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
};
use proto::service::lease_server::Lease;
use tonic::{Extensions, Request, Response, Status, Streaming};

use super::answer::sendable;
use crate::admission::LEASE_COST_BYTES;
use crate::backend::Backend;
use crate::clients::{ROOM_TIME_MAX, Turns};
use crate::error::EtcdError;
use crate::failure;
use crate::leases::TTL_SECS_MIN;
use crate::peer::wants_one_round;

/// How often an id is drawn for a lease before its grant is given up: 63 random bits are taken already about never.
const DRAWS_MAX: usize = 8;
/// How long a keepalive waits for a lease that is being revoked to vanish. The other leases of its stream wait with
/// it, as in etcd, so that it must end before a common TTL does.
const VANISHING_PATIENCE: Duration = Duration::from_secs(5);
/// So many keepalives that wait on one stream are answered together: on TiKV that takes a round trip to PD.
const KEEPALIVES_TOGETHER_MAX: usize = 256;

/// The lease service.
pub(crate) struct LeaseService(pub(crate) Arc<Backend>);

impl LeaseService {
    async fn grant(&self, id: i64, ttl: LeaseTtl) -> Result<LeaseId, Status> {
        let system = &self.0.store.system;
        if id != 0 {
            system.grant(LeaseId(id), ttl).await.map_err(failure::system)?;
            return Ok(LeaseId(id));
        }
        for _ in 0..DRAWS_MAX {
            // Positive ones only, as etcd draws them.
            let lease = LeaseId((self.0.random.next_u64() >> 1).cast_signed());
            if lease.is_none() {
                continue;
            }
            match system.grant(lease, ttl).await {
                Ok(()) => return Ok(lease),
                Err(SystemFailure::LeaseExists) => {}
                Err(failure) => return Err(failure::system(failure)),
            }
        }
        Err(EtcdError::LeaseExist.into())
    }

    /// The response with a list, when there is room for it: lists are made faster than a connection to another server takes them.
    async fn listed<M: Message>(&self, extensions: &Extensions, list: M) -> Result<Response<M>, Status> {
        let (bytes, clock) = (list.encoded_len(), self.0.clock.as_ref());
        let Some(turns) = Turns::of(extensions).filter(|_| Turns::is_large(bytes)) else {
            return Ok(Response::new(list));
        };
        let Some(room) = before(clock, clock.now() + ROOM_TIME_MAX, turns.answer(bytes)).await else {
            self.0.metrics.clients.refused_calls.inc();
            return Err(EtcdError::RequestTooManyRequests.into());
        };
        sendable(list, Some(room))
    }
}

/// Answers the first ones of the requests that are `waiting`, at least one. An error is the very first one's.
async fn keep_alive(
    backend: &Arc<Backend>,
    extensions: &Extensions,
    waiting: &[Result<LeaseKeepAliveRequest, Status>],
) -> Result<Vec<LeaseKeepAliveResponse>, Status> {
    let asked = until_error(waiting.iter().map(|request| Ok(LeaseId(request.clone()?.id))))?;
    if let Some(renewed) = renew_at_leader(backend, extensions, &asked).await? {
        return Ok(renewed);
    }
    // Asked each time: what a client may do can change while its stream lives.
    let access = backend.access(extensions);
    let allowed = |lease| access.write_lease(lease, &backend.store.keys).map(|()| lease);
    let leases = until_error(asked.into_iter().map(allowed))?;
    // Before the renewal: else a lease could end at a revision at which the client was told that it lives.
    let header = backend.newest_header();
    let ttls = backend.leases.renew(&leases, VANISHING_PATIENCE).await?;
    let ttls = ttls.into_iter().map(|ttl| ttl.map_or(0, LeaseTtl::secs));
    Ok(leases
        .into_iter()
        .zip(ttls)
        .map(|(LeaseId(id), ttl)| LeaseKeepAliveResponse { header, id, ttl })
        .collect())
}

/// `None` where this server leads. It goes on when the client stops taking answers: it stands in line for room that others need.
async fn renew_at_leader(
    backend: &Arc<Backend>,
    extensions: &Extensions,
    leases: &[LeaseId],
) -> Result<Option<Vec<LeaseKeepAliveResponse>>, Status> {
    let Some(peers) = backend.peers.clone().filter(|peers| !peers.standing.leads_here()) else {
        return Ok(None);
    };
    let (backend, extensions, leases) = (backend.clone(), extensions.clone(), leases.to_vec());
    let renewing = async move { backend.sender(&peers).renew(extensions, &leases).await };
    in_own_task(renewing).await.map_err(|Cancelled| EtcdError::Stopped)?
}

/// Those before the first error; that error where there are none.
fn until_error(mut leases: impl Iterator<Item = Result<LeaseId, Status>>) -> Result<Vec<LeaseId>, Status> {
    let first = leases.next().transpose()?;
    Ok(first.into_iter().chain(leases.map_while(Result::ok)).collect())
}

#[async_trait]
impl Lease for LeaseService {
    async fn lease_grant(
        &self,
        request: Request<LeaseGrantRequest>,
    ) -> Result<Response<LeaseGrantResponse>, Status> {
        self.0.access(request.extensions()).grant()?;
        let LeaseGrantRequest { ttl, id } = request.into_inner();
        self.0.admit(LEASE_COST_BYTES).await?;
        let ttl = LeaseTtl::clamped(ttl, TTL_SECS_MIN).ok_or(EtcdError::LeaseTtlTooLarge)?;
        let lease = self.0.within_timeout(self.grant(id, ttl)).await?;
        let granted = u64::try_from(ttl.secs()).unwrap_or_default();
        self.0.metrics.leases.ttl_secs.count(granted);
        let header = self.0.newest_header();
        Ok(Response::new(LeaseGrantResponse { header, id: lease.0, ttl: ttl.secs(), error: String::new() }))
    }

    async fn lease_revoke(
        &self,
        request: Request<LeaseRevokeRequest>,
    ) -> Result<Response<LeaseRevokeResponse>, Status> {
        self.0.admit(0).await?;
        let access = self.0.access(request.extensions());
        let lease = LeaseId(request.into_inner().id);
        access.write_lease(lease, &self.0.store.keys)?;
        self.0.within_timeout(self.0.leases.revoke(lease)).await?;
        Ok(Response::new(LeaseRevokeResponse { header: self.0.newest_header() }))
    }

    type LeaseKeepAliveStream = BoxStream<'static, Result<LeaseKeepAliveResponse, Status>>;

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        let (metadata, extensions, requests) = request.into_parts();
        // What waits on it takes room at a server that passes it on, which all clients share.
        self.0.access(&extensions).grant()?;
        let state = (requests.ready_chunks(KEEPALIVES_TOGETHER_MAX), Vec::new(), self.0.clone(), extensions);
        let answers =
            stream::try_unfold(state, |(mut requests, mut waiting, backend, extensions)| async move {
                if waiting.is_empty() {
                    let Some(arrived) = requests.next().await else { return Ok::<_, Status>(None) };
                    waiting = arrived;
                }
                let answers = keep_alive(&backend, &extensions, &waiting).await?;
                let left = waiting.split_off(answers.len());
                Ok(Some((stream::iter(answers).map(Ok), (requests, left, backend, extensions))))
            });
        let rounds = if wants_one_round(&metadata) { 1 } else { usize::MAX };
        Ok(Response::new(answers.take(rounds).try_flatten().boxed()))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<LeaseTimeToLiveRequest>,
    ) -> Result<Response<LeaseTimeToLiveResponse>, Status> {
        let (_, extensions, LeaseTimeToLiveRequest { id, keys }) = request.into_parts();
        let _turn = if keys { self.0.begin_list(&extensions, false).await? } else { None };
        let access = self.0.access(&extensions);
        let header = self.0.newest_header();
        let lease = LeaseId(id);
        access.ask()?;
        let remaining = self.0.leases.remaining(lease).await?;
        // The very keys that are told: others may have been put on it meanwhile.
        let keys = if keys { self.0.store.keys.attached(lease) } else { Vec::new() };
        access.read_attached(&keys)?;
        let answer = match remaining {
            Some(time) => LeaseTimeToLiveResponse {
                header,
                id,
                ttl: i64::try_from(time.left.as_secs()).unwrap_or(i64::MAX),
                granted_ttl: time.granted.secs(),
                keys,
            },
            // Not an error: this is how clients ask whether a lease exists.
            None => LeaseTimeToLiveResponse { header, id, ttl: -1, ..LeaseTimeToLiveResponse::default() },
        };
        self.listed(&extensions, answer).await
    }

    async fn lease_leases(
        &self,
        request: Request<LeaseLeasesRequest>,
    ) -> Result<Response<LeaseLeasesResponse>, Status> {
        self.0.access(request.extensions()).ask()?;
        let _turn = self.0.begin_list(request.extensions(), false).await?;
        // As it is after the wait.
        let access = self.0.access(request.extensions());
        let leases = self.0.leases.list().await?;
        for lease in &leases {
            access.read_lease(*lease, &self.0.store.keys)?;
        }
        let leases = leases.into_iter().map(|lease| LeaseStatus { id: lease.0 }).collect();
        self.listed(request.extensions(), LeaseLeasesResponse { header: self.0.newest_header(), leases })
            .await
    }
}
