//! The one message that answers a long range, read while it is sent (`docs/adr/0043-a-long-range-is-read-while-it-is-sent.md`).
//!
//! gRPC wants a message's length first, and the index knows it. The pieces of a [stream](super::range_stream) follow: encoded one
//! behind the other they are the very bytes of the whole answer.

mod message;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use base::begin_ahead;
use bytes::Bytes;
use futures_util::future::ready;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use model::{RangeOp, ReadRevision};
use partition::{Extent, RangeOutcome, ReadFailure, View};
use tonic::{Extensions, Status};

use super::kv::newest_is_compacted;
use super::range_stream::{Cursor, pieces_from};
use crate::backend::Backend;
use crate::convert::to_proto;
use crate::error::EtcdError;
use crate::failure;
use message::Envelope;

/// A shorter answer is made as a whole, which takes one round trip to TiKV: Kubernetes' pages of 500 objects as a rule.
const LONG_RANGE_BYTES_MIN: usize = 4 << 20;
/// So long this server reclaims nothing that is still to be sent: kube-apiserver's time for a request. In a fleet only the leader reclaims.
const LONG_RANGE_HOLD_TIME_MAX: Duration = Duration::from_secs(60);

/// An answer whose length is known, and whose first piece is read.
pub(super) struct LongRange {
    view: Arc<View>,
    is_of_newest: bool,
    envelope: Envelope,
    first: Vec<Bytes>,
    cursor: Cursor,
}

impl LongRange {
    /// Whether an answer is too long to be made as a whole.
    pub(super) fn is_long(extent: &Extent) -> bool {
        extent.bytes >= LONG_RANGE_BYTES_MIN
    }

    /// Reads the first piece: where the engine is away, no length is promised.
    pub(super) async fn begin(
        backend: &Arc<Backend>,
        view: View,
        op: &RangeOp,
        extent: Extent,
    ) -> Result<LongRange, ReadFailure> {
        let left_out = match &extent.rest {
            Some(rest) => view.count_rest(rest).await?,
            None => 0,
        };
        let outcome =
            RangeOutcome { versions: Vec::new(), more: left_out > 0, count: extent.keys + left_out };
        let without_keys = to_proto::range(backend.identity().header(view.newest()), outcome);
        let envelope = Envelope::new(without_keys, extent.bytes)?;
        let range = extent.rest.map_or_else(|| op.range.clone(), |rest| op.range.before(&rest));
        let view = Arc::new(view);
        let all_of_it = RangeOp { keys_only: op.keys_only, ..RangeOp::of(range) };
        let mut cursor =
            Cursor::in_view(backend.clone(), all_of_it, &view, extent.bytes / extent.keys.max(1));
        let first = cursor.read().await?.kvs;
        Ok(LongRange { view, is_of_newest: op.revision == ReadRevision::Latest, envelope, first, cursor })
    }

    /// The message behind gRPC's prefix, in pieces. An error comes behind all of it, and is the call's status.
    pub(super) fn send(
        self,
        backend: Arc<Backend>,
        extensions: Extensions,
    ) -> BoxStream<'static, Result<Bytes, Status>> {
        let LongRange { view, is_of_newest, envelope, first, cursor } = self;
        let (clock, until) = (backend.clock.clone(), backend.clock.now() + LONG_RANGE_HOLD_TIME_MAX);
        // In a task, as nothing here runs while the client takes nothing. It ends with the pieces.
        let holding = begin_ahead(async move {
            clock.sleep_until(until).await;
            drop(view);
        });
        let others = pieces_from(backend, extensions, cursor).map_ok(move |piece| {
            let _holding = &holding;
            piece.kvs
        });
        let others = others.map_err(move |status| {
            match is_of_newest && status.message() == EtcdError::Compacted.text() {
                true => failure::read(newest_is_compacted()),
                false => status,
            }
        });
        envelope.around(stream::once(ready(Ok(first))).chain(others).boxed()).boxed()
    }
}
