//! The calls to PD that `tikv-client` does not offer: where regions end and who leads them, how far a service allows to collect,
//! how large regions are, and moving its clock.

mod api;
mod codec;
mod dialer;
mod locating;
mod members;
mod messages;
mod signpost;

use std::path::Path;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{Either, join_all, select};
use futures_util::stream::{FuturesUnordered, StreamExt};
use prost::Message;
use thiserror::Error;
use tikv_client::{SecurityManager, TransactionClient};
use tokio::sync::Mutex;
use tokio::time::timeout;
use tonic::client::Grpc;
use tonic::codec::ProstCodec;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tracing::warn;

use self::codec::{decode_key, encode_before, encode_key};
use self::dialer::{Dialer, LastConnections};
use self::members::Members;
pub use self::members::PdMembers;
use self::messages::{
    GetGcSafePointRequest, GetGcSafePointResponse, GetMembersRequest, GetMembersResponse, GetRegionRequest,
    GetRegionResponse, GetStoreRequest, GetStoreResponse, IsBootstrappedRequest, IsBootstrappedResponse,
    Region, RequestHeader, ResponseHeader, ScanRegionsRequest, ScanRegionsResponse, Store,
    UpdateGcSafePointRequest, UpdateGcSafePointResponse, UpdateServiceGcSafePointRequest,
    UpdateServiceGcSafePointResponse,
};
pub(crate) use self::messages::{Peer, RegionEpoch};
use crate::config::{Config, ConfigError, Tls};
use crate::limits::{CONNECT_TIME_MAX, PD_ENDPOINTS_HEAD_START, REGIONS_PER_ASK, REQUEST_TIME_MAX};

/// Above every key, and every border of a region, that a cluster really has.
pub(crate) const HIGHEST_KEY: [u8; 64] = [0xff; 64];

/// PD did not answer, or not what was asked for. Whoever asked may ask again.
#[derive(Debug, Error)]
#[error("PD: {0}")]
pub(crate) struct PdError(pub(crate) String);

/// A client of PD's leader. It finds the leader anew after every failure.
pub(crate) struct Pd {
    endpoints: Vec<String>,
    members: PdMembers,
    tls: Option<Tls>,
    leader: Mutex<Option<Arc<Leader>>>,
    last_connections: LastConnections,
    /// That of the first answer, to this engine or one before it. Another cluster may come to be where this one was.
    cluster_id: OnceLock<u64>,
}

#[derive(Clone)]
struct Leader {
    url: String,
    channel: Channel,
    cluster_id: u64,
}

/// From where to where a region reaches; no end is the end of all keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RegionSpan {
    pub(crate) start: Bytes,
    pub(crate) end: Option<Bytes>,
}

impl RegionSpan {
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && self.end.as_deref().is_none_or(|end| key < end)
    }
}

/// A region, and all that a request to it has to name.
pub(crate) struct Located {
    pub(crate) cluster_id: u64,
    pub(crate) span: RegionSpan,
    pub(crate) id: u64,
    pub(crate) epoch: Option<RegionEpoch>,
    /// None while PD has not heard from one, as after its start.
    pub(crate) leader: Option<Peer>,
    /// The leader too.
    pub(crate) peers: Vec<Peer>,
}

/// The least of all service safe points, and whose it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LeastSafePoint {
    pub(crate) service: String,
    pub(crate) safe_point: u64,
}

/// What a request and its response have in common.
trait Call: Message + Default + 'static {
    type Response: Message + Default + HasHeader + 'static;
    const PATH: &'static str;
}

trait HasHeader {
    fn header(&self) -> Option<&ResponseHeader>;
}

macro_rules! call {
    ($request:ty, $response:ty, $path:literal) => {
        impl Call for $request {
            type Response = $response;
            const PATH: &'static str = $path;
        }
        impl HasHeader for $response {
            fn header(&self) -> Option<&ResponseHeader> {
                self.header.as_ref()
            }
        }
    };
}

call!(GetMembersRequest, GetMembersResponse, "/pdpb.PD/GetMembers");
call!(IsBootstrappedRequest, IsBootstrappedResponse, "/pdpb.PD/IsBootstrapped");
call!(GetRegionRequest, GetRegionResponse, "/pdpb.PD/GetRegion");
call!(GetStoreRequest, GetStoreResponse, "/pdpb.PD/GetStore");
call!(ScanRegionsRequest, ScanRegionsResponse, "/pdpb.PD/ScanRegions");
call!(UpdateServiceGcSafePointRequest, UpdateServiceGcSafePointResponse, "/pdpb.PD/UpdateServiceGCSafePoint");
call!(GetGcSafePointRequest, GetGcSafePointResponse, "/pdpb.PD/GetGCSafePoint");
call!(UpdateGcSafePointRequest, UpdateGcSafePointResponse, "/pdpb.PD/UpdateGCSafePoint");

impl Pd {
    /// A client that connects when it is first asked.
    pub(crate) fn new(config: &Config) -> Result<Pd, ConfigError> {
        // So that it is said at once what is wrong with the files.
        security(&config.tls).map_err(ConfigError::Tls)?;
        let cluster_id = config.pd_members.get().cluster_id;
        Ok(Pd {
            endpoints: config.pd_endpoints.clone(),
            members: config.pd_members.clone(),
            tls: config.tls.clone(),
            leader: Mutex::new(None),
            last_connections: LastConnections::default(),
            cluster_id: if cluster_id == 0 { OnceLock::new() } else { cluster_id.into() },
        })
    }

    /// Refuses endpoints of several clusters, as far as they answer now: each server would take the one that answers it first. Not one
    /// that knows its cluster.
    pub(crate) async fn check_endpoints(&self) -> Result<(), ConfigError> {
        if self.cluster_id.get().is_some() {
            return Ok(());
        }
        let dialer = self.dialer().map_err(ConfigError::Tls)?;
        let answers = join_all(self.endpoints.iter().map(|endpoint| members_from(endpoint, &dialer))).await;
        let answers = self.endpoints.iter().zip(answers);
        let mut clusters =
            answers.filter_map(|(endpoint, answer)| Some((endpoint, answer.ok()?.header?.cluster_id)));
        let Some((first, id)) = clusters.next() else { return Ok(()) };
        match clusters.find(|(_, other)| *other != id) {
            Some((other, _)) => Err(ConfigError::SeveralClusters(first.clone(), other.clone())),
            None => Ok(()),
        }
    }

    /// Notes who the members are now.
    pub(crate) async fn refresh_members(&self) -> Result<(), PdError> {
        let members = Members::from(self.ask(|header| GetMembersRequest { header }).await?);
        // PD answers this call whichever cluster it is meant for.
        if self.cluster_id.get() == Some(&members.cluster_id) {
            self.members.set(members);
        }
        Ok(())
    }

    /// Asks what PD knows without looking. Not for a timestamp: on that busy connection the next packet makes up for a lost one at once,
    /// and on this one it costs what it does on those with the stores.
    pub(crate) async fn ping(&self) -> Result<(), PdError> {
        self.ask(|header| IsBootstrappedRequest { header }).await.map(drop)
    }

    /// A new client of the cluster, if PD has a leader that answers now.
    pub(crate) async fn new_client(
        &self,
        settings: tikv_client::Config,
    ) -> Result<TransactionClient, PdError> {
        // Members name a leader that is gone for some seconds more, and one that has resigned says so when it is asked.
        // What it says of the region does not matter: that may be another user's.
        self.ask(|header| GetRegionRequest { header, region_key: encode_key(&[]) }).await?;
        let leader = self.leader().await?;
        match timeout(CONNECT_TIME_MAX, signpost::connect(&leader, self.tls.as_ref(), settings)).await {
            Ok(connected) => connected.map_err(|error| PdError(error.to_string())),
            Err(_) => Err(PdError(format!("{} did not answer in time", leader.url))),
        }
    }

    /// The region that holds `key`.
    pub(crate) async fn region_of(&self, key: &[u8]) -> Result<RegionSpan, PdError> {
        self.region_at(encode_key(key)).await
    }

    /// The region that holds the keys just before `end`; no end stands for the end of all keys.
    pub(crate) async fn region_before(&self, end: Option<&[u8]>) -> Result<RegionSpan, PdError> {
        self.region_at(end.map_or_else(|| HIGHEST_KEY.to_vec(), encode_before)).await
    }

    async fn region_at(&self, region_key: Vec<u8>) -> Result<RegionSpan, PdError> {
        span_of(&self.region_and_leader(region_key).await?.0)
    }

    /// The region that holds `key`, and where it is.
    pub(crate) async fn locate(&self, key: &[u8]) -> Result<Located, PdError> {
        let (region, leader) = self.region_and_leader(encode_key(key)).await?;
        self.located(region, leader)
    }

    /// Of what PD has answered.
    fn located(&self, region: Region, leader: Option<Peer>) -> Result<Located, PdError> {
        let cluster_id = *self.cluster_id.get().expect("it is known before anything else is asked");
        let (span, leader) = (span_of(&region)?, leader.filter(|leader| leader.store_id != 0));
        Ok(Located {
            cluster_id,
            span,
            id: region.id,
            epoch: region.region_epoch,
            leader,
            peers: region.peers,
        })
    }

    async fn region_and_leader(&self, region_key: Vec<u8>) -> Result<(Region, Option<Peer>), PdError> {
        let ask = |header| GetRegionRequest { header, region_key: region_key.clone() };
        let GetRegionResponse { region, leader, .. } = self.ask(ask).await?;
        Ok((region.ok_or_else(|| PdError("no region holds the key".to_owned()))?, leader))
    }

    /// A [connection](Dialer::connect) with a store, at the address that it has now. The error says why there is none.
    pub(crate) async fn connect_with_store(&self, store_id: u64) -> Result<Channel, String> {
        let asked = self.ask(|header| GetStoreRequest { header, store_id }).await;
        let Store { address } =
            asked.map_err(|error| error.to_string())?.store.ok_or("PD does not know it")?;
        self.dialer()?.connect(&address).await.map_err(|PdError(reason)| format!("{address}: {reason}"))
    }

    /// The regions that PD has heard of, in order: from that with `start` up to the one that reaches `end`, or [`REGIONS_PER_ASK`].
    pub(crate) async fn regions_from(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> Result<Vec<Located>, PdError> {
        let ask = |header| ScanRegionsRequest {
            header,
            start_key: encode_key(start),
            limit: i32::try_from(REGIONS_PER_ASK).unwrap_or(i32::MAX),
            end_key: end.map(encode_key).unwrap_or_default(),
        };
        let ScanRegionsResponse { region_metas, leaders, .. } = self.ask(ask).await?;
        let mut leaders = leaders.into_iter();
        region_metas.into_iter().map(|region| self.located(region, leaders.next())).collect()
    }

    /// Says that `service` needs what lies at or above `safe_point`, for `ttl`. Returns the least of all that is in
    /// force now: lower than `safe_point` if another service holds on to more, or higher if this one comes too late and
    /// was not taken. With a `ttl` of 0 it needs nothing any more.
    pub(crate) async fn hold_safe_point(
        &self,
        service: &str,
        safe_point: u64,
        ttl: Option<Duration>,
    ) -> Result<LeastSafePoint, PdError> {
        let ttl_secs = ttl.map_or(i64::MAX, |ttl| i64::try_from(ttl.as_secs()).unwrap_or(i64::MAX));
        let ask = |header| UpdateServiceGcSafePointRequest {
            header,
            service_id: service.as_bytes().to_vec(),
            ttl: ttl_secs,
            safe_point,
        };
        let response = self.ask(ask).await?;
        let service = String::from_utf8_lossy(&response.service_id).into_owned();
        Ok(LeastSafePoint { service, safe_point: response.min_safe_point })
    }

    /// The safe point of the whole cluster.
    pub(crate) async fn safe_point(&self) -> Result<u64, PdError> {
        Ok(self.ask(|header| GetGcSafePointRequest { header }).await?.safe_point)
    }

    /// Moves the safe point of the whole cluster, and returns where it is now: a higher one stays.
    pub(crate) async fn move_safe_point(&self, safe_point: u64) -> Result<u64, PdError> {
        Ok(self.ask(|header| UpdateGcSafePointRequest { header, safe_point }).await?.new_safe_point)
    }

    /// Forgets the connection, as after one that broke.
    #[cfg(all(test, feature = "cluster-tests"))]
    pub(crate) async fn disconnect(&self) {
        *self.leader.lock().await = None;
    }

    /// Asks once more after a failure: one that led when it was asked last says only now that it does not. All that is asked here
    /// can be asked twice.
    async fn ask<R: Call>(
        &self,
        request: impl Fn(Option<RequestHeader>) -> R,
    ) -> Result<R::Response, PdError> {
        // Boxed: each read and commit would have room for it, and few ask.
        let once = || Box::pin(self.ask_once(&request));
        match once().await {
            Err(_) => once().await,
            answered => answered,
        }
    }

    async fn ask_once<R: Call>(
        &self,
        request: impl Fn(Option<RequestHeader>) -> R,
    ) -> Result<R::Response, PdError> {
        let leader = self.leader().await?;
        let request = request(Some(RequestHeader { cluster_id: leader.cluster_id }));
        let answered = send(leader.channel.clone(), request).await;
        if answered.is_err() {
            self.forget(&leader).await;
        }
        answered
    }

    /// Unless another question has failed there before, and a leader was found since.
    async fn forget(&self, failed: &Arc<Leader>) {
        self.leader.lock().await.take_if(|known| Arc::ptr_eq(known, failed));
    }

    async fn leader(&self) -> Result<Arc<Leader>, PdError> {
        let mut known = self.leader.lock().await;
        if let Some(leader) = known.as_ref() {
            return Ok(leader.clone());
        }
        Ok(known.insert(Arc::new(self.find_leader().await?)).clone())
    }

    fn dialer(&self) -> Result<Dialer<'_>, String> {
        Ok(Dialer {
            certificates: certificates(self.tls.as_ref()),
            security: security(&self.tls)?,
            last: &self.last_connections,
        })
    }

    /// Asks the endpoints; and the other members, when those have failed or take long: retired ones may be silent for ever.
    async fn find_leader(&self) -> Result<Leader, PdError> {
        let dialer = self.dialer().map_err(PdError)?;
        let mut of_named = pin!(self.leader_among(&self.endpoints, &dialer));
        let of_others = || self.leader_among_others(&dialer);
        match timeout(PD_ENDPOINTS_HEAD_START, &mut of_named).await {
            Ok(Ok(leader)) => Ok(leader),
            Ok(Err(failure)) => of_others().await.ok_or(failure),
            Err(_) => match select(of_named, pin!(of_others())).await {
                Either::Left((Ok(leader), _)) | Either::Right((Some(leader), _)) => Ok(leader),
                Either::Left((Err(failure), of_others)) => of_others.await.ok_or(failure),
                Either::Right((None, of_named)) => of_named.await,
            },
        }
    }

    async fn leader_among_others(&self, dialer: &Dialer<'_>) -> Option<Leader> {
        let is_named = |url: &String| self.endpoints.iter().any(|named| address_in(named) == address_in(url));
        let mut others = self.members.get().urls;
        others.retain(|url| !is_named(url));
        let leader = self.leader_among(&others, dialer).await.ok()?;
        warn!(
            members = self.members.get().urls.join(","),
            "another member of PD has named its leader, and none of --pd-endpoints: if they are gone, name these for the next start"
        );
        Some(leader)
    }

    /// Asks all at once: one that hangs costs no time.
    async fn leader_among(&self, endpoints: &[String], dialer: &Dialer<'_>) -> Result<Leader, PdError> {
        let mut asked = FuturesUnordered::new();
        for endpoint in endpoints {
            asked.push(async move { (endpoint, leader_from(endpoint, dialer).await) });
        }
        let mut reasons = Vec::new();
        while let Some((endpoint, answer)) = asked.next().await {
            match answer {
                Ok((leader, _))
                    if *self.cluster_id.get_or_init(|| leader.cluster_id) != leader.cluster_id =>
                {
                    reasons.push(format!("{endpoint}: it belongs to another cluster than before"));
                }
                Ok((leader, members)) => {
                    self.members.set(members);
                    return Ok(leader);
                }
                Err(PdError(reason)) => reasons.push(format!("{endpoint}: {reason}")),
            }
        }
        // The same text each time, whoever has failed first.
        reasons.sort();
        Err(PdError(reasons.join("; ")))
    }
}

/// Host and port of a URL, or of an endpoint without a scheme.
pub(crate) fn address_in(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, address)| address)
}

/// What connections are made with, from the files as they are now: `tikv-client` keeps what it has read, but for the key, which it
/// reads each time. Renewed files would not fit together.
fn security(tls: &Option<Tls>) -> Result<SecurityManager, String> {
    let Some(Tls { ca_file, cert_file, key_file }) = tls else { return Ok(SecurityManager::default()) };
    // As it was checked: the file may be emptied at any moment, to be written anew.
    let authorities = signpost::piped(authorities(ca_file)?).map_err(|error| error.to_string())?;
    SecurityManager::load(signpost::path_of(&authorities), cert_file, key_file)
        .map_err(|error| error.to_string())
}

/// What a client or a connection keeps of the files for TLS, as far as they can be read.
pub(crate) fn certificates(tls: Option<&Tls>) -> Vec<u8> {
    let files = tls.into_iter().flat_map(|tls| [&tls.ca_file, &tls.cert_file]);
    files.flat_map(|file| std::fs::read(file).unwrap_or_default()).collect()
}

/// What the file of authorities holds. Given an empty one, `tikv-client` would connect in the clear.
fn authorities(file: &Path) -> Result<Vec<u8>, String> {
    match std::fs::read(file) {
        Ok(pem) if pem.is_empty() => {
            Err(format!("{}: it is empty: expected certificates, PEM", file.display()))
        }
        read => read.map_err(|error| format!("{}: {error}", file.display())),
    }
}

async fn members_from(endpoint: &str, dialer: &Dialer<'_>) -> Result<GetMembersResponse, PdError> {
    send(dialer.connect(endpoint).await?, GetMembersRequest::default()).await
}

/// Asks one member who leads, and connects to that one. Also answers all members.
async fn leader_from(endpoint: &str, dialer: &Dialer<'_>) -> Result<(Leader, Members), PdError> {
    let mut answer = members_from(endpoint, dialer).await?;
    let leader = answer.leader.take().ok_or_else(|| PdError("it knows of no leader".to_owned()))?;
    let members @ Members { cluster_id, .. } = Members::from(answer);
    let mut reason = "the leader has no address".to_owned();
    for url in &leader.client_urls {
        match connect_with_leader(url, dialer).await {
            Ok(channel) => return Ok((Leader { url: url.clone(), channel, cluster_id }, members)),
            Err(error) => reason = format!("{url}: {error}"),
        }
    }
    Err(PdError(reason))
}

/// A member that is cut off from the others names for a minute who led before, and may be the first to answer each time. So that
/// one has to say itself that it leads.
async fn connect_with_leader(url: &String, dialer: &Dialer<'_>) -> Result<Channel, PdError> {
    let channel = dialer.connect(url).await?;
    match send(channel.clone(), GetMembersRequest::default()).await?.leader {
        Some(leader) if leader.client_urls.contains(url) => Ok(channel),
        _ => Err(PdError("it does not lead any more".to_owned())),
    }
}

/// What lies at the bottom of an error: above it stands "transport error", whether a name is unknown or a certificate wrong.
fn deepest(error: &(dyn std::error::Error + 'static)) -> String {
    error.source().map_or_else(|| error.to_string(), deepest)
}

async fn send<R: Call>(channel: Channel, request: R) -> Result<R::Response, PdError> {
    let sending = async {
        let mut client = Grpc::new(channel);
        client.ready().await.map_err(|error| PdError(error.to_string()))?;
        let path = PathAndQuery::from_static(R::PATH);
        let codec = ProstCodec::<R, R::Response>::default();
        let answered = client.unary(tonic::Request::new(request), path, codec).await;
        let response = answered.map_err(|status| PdError(status.to_string()))?.into_inner();
        match response.header().and_then(|header| header.error.as_ref()) {
            Some(error) => Err(PdError(error.message.clone())),
            None => Ok(response),
        }
    };
    match timeout(REQUEST_TIME_MAX, sending).await {
        Ok(sent) => sent,
        Err(_) => Err(PdError(format!("no answer to {} in time", R::PATH))),
    }
}

fn span_of(region: &Region) -> Result<RegionSpan, PdError> {
    let key = |encoded: &[u8]| decode_key(encoded).ok_or_else(|| PdError("a border is no key".to_owned()));
    let end = if region.end_key.is_empty() { None } else { Some(key(&region.end_key)?) };
    Ok(RegionSpan { start: key(&region.start_key)?, end })
}
