//! What a backup asks a server for.

use std::collections::BTreeMap;

use backup::Head;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::{RangeRequest, RangeResponse, RangeStreamResponse};
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Streaming};

use super::failure::BackupFailure;
use super::file::{Begun, Target};
use super::previous::Previous;
use crate::commands::ask::{self, ALL, AtOnce, in_time};
use crate::commands::bar::Bar;

/// The largest piece of a list that is taken: above the largest value that a server has.
const PIECE_BYTES_MAX: usize = 128 << 20;

pub(super) struct Source {
    pub(super) kv: KvClient<Channel>,
    leases: LeaseClient<Channel>,
    pub(super) at_once: AtOnce,
}

impl Source {
    pub(super) fn new(channel: Channel) -> Source {
        Source {
            kv: KvClient::new(channel.clone()).max_decoding_message_size(PIECE_BYTES_MAX),
            leases: LeaseClient::new(channel).max_decoding_message_size(PIECE_BYTES_MAX),
            at_once: AtOnce::default(),
        }
    }

    /// The store's newest revision, which is linearizable, and how many keys it has.
    pub(super) async fn head(&mut self) -> Result<Head, BackupFailure> {
        let count = RangeRequest {
            key: ALL.into(),
            range_end: ALL.into(),
            count_only: true,
            ..RangeRequest::default()
        };
        let answer = in_time(self.kv.range(count)).await?.into_inner();
        let header = answer.header.ok_or(BackupFailure::Early)?;
        let keys = answer.count.unsigned_abs();
        Ok(Head { cluster_id: header.cluster_id, revision: header.revision, keys, since: None })
    }

    /// Whether this is the store that a backup was begun from.
    pub(super) async fn is_of(&mut self, cluster_id: u64) -> Result<(), BackupFailure> {
        match self.head().await?.cluster_id {
            found if found == cluster_id => Ok(()),
            found => Err(BackupFailure::OtherCluster { begun: cluster_id, found }),
        }
    }

    /// Whether the server has the keys that are there already, as they were at the backup's revision. The store may have been put
    /// back to an earlier state since, and have gone on otherwise.
    pub(super) async fn has_copied(&mut self, begun: &Begun, target: &Target) -> Result<(), BackupFailure> {
        let partial = target.partial();
        let mut copied = Previous::open(&partial)?;
        let RangeRequest { key: end, revision, .. } = behind(begun);
        let request = RangeRequest {
            key: ALL.into(),
            range_end: end,
            revision,
            keys_only: true,
            ..RangeRequest::default()
        };
        let mut pieces = self.pieces(request).await?;
        let mut keys = 0;
        while let Some(RangeResponse { header, kvs, .. }) = next(&mut pieces).await? {
            kvs.iter().try_for_each(|listed| copied.has(listed))?;
            keys += kvs.len() as u64;
            if header.is_some() {
                if keys == begun.keys {
                    return Ok(());
                }
                let reason = "it has keys that the server does not have: the store was put back since";
                return Err(BackupFailure::since(&partial, &reason));
            }
        }
        Err(BackupFailure::Early)
    }

    /// All leases that live, with the time that they were granted.
    pub(super) async fn leases(&mut self) -> Result<BTreeMap<i64, i64>, BackupFailure> {
        Ok(ask::leases(&self.leases).await?)
    }

    /// Copies the keys behind the last one that is there, as they were at the backup's revision.
    pub(super) async fn keys(
        &mut self,
        begun: &mut Begun,
        target: &Target,
        bar: &Bar,
    ) -> Result<(), BackupFailure> {
        let mut pieces = self.pieces(behind(begun)).await?;
        while let Some(RangeResponse { header, kvs, .. }) = next(&mut pieces).await? {
            for key_value in &kvs {
                begun.key(key_value, target)?;
            }
            bar.add(kvs.len() as u64);
            if header.is_some() {
                return Ok(());
            }
        }
        Err(BackupFailure::Early)
    }

    /// Begins a list. Pieces may be empty: a server would else be taken for gone while it passes over many deleted keys.
    pub(super) async fn pieces(
        &mut self,
        range: RangeRequest,
    ) -> Result<Streaming<RangeStreamResponse>, BackupFailure> {
        let mut request = Request::new(range);
        request.metadata_mut().insert(server::EMPTY_PIECES_HEADER, MetadataValue::from_static("true"));
        Ok(in_time(self.kv.range_stream(request)).await?.into_inner())
    }
}

/// Asks for the keys behind the last one that is there, and with none for every key, as they were at the backup's revision.
pub(super) fn behind(begun: &Begun) -> RangeRequest {
    RangeRequest {
        key: engine::successor(begun.writer.last_key()),
        range_end: ALL.into(),
        revision: begun.head.revision,
        ..RangeRequest::default()
    }
}

pub(super) async fn next(
    pieces: &mut Streaming<RangeStreamResponse>,
) -> Result<Option<RangeResponse>, BackupFailure> {
    Ok(in_time(pieces.message()).await?.and_then(|piece| piece.range_response))
}
