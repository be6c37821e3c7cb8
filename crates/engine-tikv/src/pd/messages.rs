//! The messages of PD's protocol (`pdpb`, `metapb`) with the fields that are used here; the others are skipped.

use prost::Message;

#[derive(Clone, PartialEq, Message)]
pub(super) struct RequestHeader {
    #[prost(uint64, tag = "1")]
    pub(super) cluster_id: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ResponseHeader {
    #[prost(uint64, tag = "1")]
    pub(super) cluster_id: u64,
    #[prost(message, optional, tag = "2")]
    pub(super) error: Option<ResponseError>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ResponseError {
    #[prost(string, tag = "2")]
    pub(super) message: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct GetMembersRequest {
    #[prost(message, optional, tag = "1")]
    pub(super) header: Option<RequestHeader>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct GetMembersResponse {
    #[prost(message, optional, tag = "1")]
    pub(super) header: Option<ResponseHeader>,
    #[prost(message, repeated, tag = "2")]
    pub(super) members: Vec<Member>,
    #[prost(message, optional, tag = "3")]
    pub(super) leader: Option<Member>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Member {
    #[prost(string, repeated, tag = "4")]
    pub(super) client_urls: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Region {
    #[prost(uint64, tag = "1")]
    pub(super) id: u64,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) start_key: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    pub(super) end_key: Vec<u8>,
    #[prost(message, optional, tag = "4")]
    pub(super) region_epoch: Option<RegionEpoch>,
    #[prost(message, repeated, tag = "5")]
    pub(super) peers: Vec<Peer>,
}

/// Counts the changes of a region's replicas, and those of its borders.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct RegionEpoch {
    #[prost(uint64, tag = "1")]
    conf_ver: u64,
    #[prost(uint64, tag = "2")]
    version: u64,
}

/// A replica of a region.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Peer {
    #[prost(uint64, tag = "1")]
    pub(crate) id: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) store_id: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Store {
    #[prost(string, tag = "2")]
    pub(super) address: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct GetStoreRequest {
    #[prost(message, optional, tag = "1")]
    pub(super) header: Option<RequestHeader>,
    #[prost(uint64, tag = "2")]
    pub(super) store_id: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct GetStoreResponse {
    #[prost(message, optional, tag = "1")]
    pub(super) header: Option<ResponseHeader>,
    #[prost(message, optional, tag = "2")]
    pub(super) store: Option<Store>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct GetRegionRequest {
    #[prost(message, optional, tag = "1")]
    pub(super) header: Option<RequestHeader>,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) region_key: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct GetRegionResponse {
    #[prost(message, optional, tag = "1")]
    pub(super) header: Option<ResponseHeader>,
    #[prost(message, optional, tag = "2")]
    pub(super) region: Option<Region>,
    #[prost(message, optional, tag = "3")]
    pub(super) leader: Option<Peer>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ScanRegionsRequest {
    #[prost(message, optional, tag = "1")]
    pub(super) header: Option<RequestHeader>,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) start_key: Vec<u8>,
    #[prost(int32, tag = "3")]
    pub(super) limit: i32,
    #[prost(bytes = "vec", tag = "4")]
    pub(super) end_key: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ScanRegionsResponse {
    #[prost(message, optional, tag = "1")]
    pub(super) header: Option<ResponseHeader>,
    #[prost(message, repeated, tag = "2")]
    pub(super) region_metas: Vec<Region>,
    /// One for each of them.
    #[prost(message, repeated, tag = "3")]
    pub(super) leaders: Vec<Peer>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct UpdateServiceGcSafePointRequest {
    #[prost(message, optional, tag = "1")]
    pub(super) header: Option<RequestHeader>,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) service_id: Vec<u8>,
    #[prost(int64, tag = "3")]
    pub(super) ttl: i64,
    #[prost(uint64, tag = "4")]
    pub(super) safe_point: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct UpdateServiceGcSafePointResponse {
    #[prost(message, optional, tag = "1")]
    pub(super) header: Option<ResponseHeader>,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) service_id: Vec<u8>,
    #[prost(uint64, tag = "4")]
    pub(super) min_safe_point: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct UpdateGcSafePointRequest {
    #[prost(message, optional, tag = "1")]
    pub(super) header: Option<RequestHeader>,
    #[prost(uint64, tag = "2")]
    pub(super) safe_point: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct UpdateGcSafePointResponse {
    #[prost(message, optional, tag = "1")]
    pub(super) header: Option<ResponseHeader>,
    #[prost(uint64, tag = "2")]
    pub(super) new_safe_point: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct GetGcSafePointRequest {
    #[prost(message, optional, tag = "1")]
    pub(super) header: Option<RequestHeader>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct GetGcSafePointResponse {
    #[prost(message, optional, tag = "1")]
    pub(super) header: Option<ResponseHeader>,
    #[prost(uint64, tag = "2")]
    pub(super) safe_point: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct IsBootstrappedRequest {
    #[prost(message, optional, tag = "1")]
    pub(super) header: Option<RequestHeader>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct IsBootstrappedResponse {
    #[prost(message, optional, tag = "1")]
    pub(super) header: Option<ResponseHeader>,
}
