//! A range answered in pieces, each read when the client has taken the one before.
//!
//! All pieces show one revision. It is not held between them, so that a client that takes its time keeps nothing
//! from being reclaimed: when history is given up beyond the revision meanwhile, the stream ends with the error
//! that says so, as etcd's does, and never with keys missing.

use std::sync::Arc;

use base::{Cancelled, in_own_task};
use futures_util::stream::{self, BoxStream, StreamExt};
use model::{KeyRange, RangeOp, ReadRevision};
use partition::{ChunkLimits, ReadFailure};
use proto::spliced::{RangeResponse, RangeStreamResponse};
use tokio::sync::SemaphorePermit;
use tonic::{Extensions, Status};

use super::kv::READS_MAX;
use crate::backend::Backend;
use crate::clients::Caller;
use crate::error::EtcdError;
use crate::failure;

/// The first piece has at most so many keys, so that the client has something early, as in etcd.
const FIRST_PIECE_KEYS: usize = 10;
/// Later ones grow to this size: from files larger ones are no faster, and a client that takes its time keeps one of them in
/// memory; from TiKV each costs a round trip.
const STREAM_PIECE_BYTES_MAX: usize = 512 << 10;

type Piece = Result<RangeStreamResponse, Status>;

/// The answer to `op`, in pieces.
pub(crate) fn pieces(
    backend: Arc<Backend>,
    extensions: Extensions,
    op: RangeOp,
    serializable: bool,
) -> BoxStream<'static, Piece> {
    let keys_left = if op.limit == 0 { usize::MAX } else { op.limit };
    let pieces = Pieces {
        backend,
        extensions: Arc::new(extensions),
        serializable,
        keys_only: op.keys_only,
        count_only: op.count_only,
        revision: op.revision,
        newest: None,
        rest: Some(op.range),
        keys_left,
        keys_sent: 0,
        keys_per_piece: FIRST_PIECE_KEYS,
    };
    stream::unfold(Some(pieces), |pieces| async { pieces?.next().await }).boxed()
}

/// How far a stream has come.
struct Pieces {
    backend: Arc<Backend>,
    /// Those of the call, which say whose it is.
    extensions: Arc<Extensions>,
    serializable: bool,
    keys_only: bool,
    count_only: bool,
    /// The revision that the pieces show; known from the first one on.
    revision: ReadRevision,
    /// The newest revision when the stream began: what its header says.
    newest: Option<model::Revision>,
    /// What is left of the range; none when the last piece was made.
    rest: Option<KeyRange>,
    keys_left: usize,
    keys_sent: usize,
    keys_per_piece: usize,
}

impl Pieces {
    /// The next piece, and how far the stream has come with it, unless that is an error.
    async fn next(mut self) -> Option<(Piece, Option<Pieces>)> {
        let rest = self.rest.take()?;
        let extensions = self.extensions.clone();
        let _turn = match self.wait(&extensions).await {
            Ok(turn) => turn,
            Err(refused) => return Some((Err(refused), None)),
        };
        // It is read to its end, also when the client stops taking: it holds the revision until then.
        Some(match in_own_task(async move { (self.piece(rest).await, self) }).await {
            Ok((Ok(piece), rest)) => (Ok(RangeStreamResponse { range_response: Some(piece) }), Some(rest)),
            Ok((Err(failure), _)) => (Err(failure::read(failure)), None),
            Err(Cancelled) => (Err(EtcdError::Stopped.into()), None),
        })
    }

    async fn piece(&mut self, rest: KeyRange) -> Result<RangeResponse, ReadFailure> {
        let is_newest = self.revision == ReadRevision::Latest;
        let mut piece = self.read(rest.clone()).await;
        for _ in 1..READS_MAX {
            // The newest state may be compacted before the first piece is read: its owner does not know of readers
            // elsewhere.
            if !(is_newest && matches!(piece, Err(ReadFailure::Compacted(_)))) {
                break;
            }
            self.revision = ReadRevision::Latest;
            self.newest = None;
            piece = self.read(rest.clone()).await;
        }
        piece
    }

    /// Waits until the next piece may be read: a client may have many streams, and take nothing. The first one is a page as any other.
    /// A stream that is under way is not refused, and takes no turn: it may not be polled for long, and would keep that.
    async fn wait<'a>(&self, extensions: &'a Extensions) -> Result<Option<SemaphorePermit<'a>>, Status> {
        if self.newest.is_none() {
            return self.backend.begin_list(extensions, true).await;
        }
        if let Some(caller) = extensions.get::<Arc<Caller>>() {
            caller.room(self.backend.clock.as_ref()).await;
        }
        Ok(None)
    }

    async fn read(&mut self, range: KeyRange) -> Result<RangeResponse, ReadFailure> {
        let keys = &self.backend.store.keys;
        // What was the newest revision is asked once. The state at a revision never changes.
        let view = match self.newest {
            None if !self.serializable => keys.view(self.revision).await?,
            _ => keys.serializable_view(self.revision).await?,
        };
        self.revision = ReadRevision::At(view.revision());
        let newest = *self.newest.get_or_insert(view.newest());
        if self.count_only {
            return Ok(self.last(newest, Vec::new(), view.count(&range).await?, false));
        }
        let limits = ChunkLimits {
            keys_max: self.keys_per_piece.min(self.keys_left),
            bytes_max: self.piece_bytes_max(),
            keys_only: self.keys_only,
        };
        let chunk = view.chunk(&range, limits).await?;
        let keys_left = self.keys_left - chunk.versions.len();
        // Before anything is noted: a piece that fails here may be read again.
        let cut = match &chunk.rest {
            Some(rest) if keys_left == 0 => Some(view.count(rest).await?),
            _ => None,
        };
        self.keys_left = keys_left;
        self.keys_sent += chunk.versions.len();
        self.adapt(chunk.versions.iter().map(|version| version.len()).sum());
        match (chunk.rest, cut) {
            (None, _) => Ok(self.last(newest, chunk.versions, 0, false)),
            (_, Some(cut)) => Ok(self.last(newest, chunk.versions, cut, cut > 0)),
            (rest, None) => {
                self.rest = rest;
                Ok(RangeResponse { kvs: chunk.versions, ..RangeResponse::default() })
            }
        }
    }

    /// The piece that ends the stream: it alone says who answers, and how many keys the range has.
    fn last(
        &self,
        newest: model::Revision,
        kvs: Vec<bytes::Bytes>,
        not_sent: usize,
        more: bool,
    ) -> RangeResponse {
        let count = i64::try_from(self.keys_sent + not_sent).unwrap_or(i64::MAX);
        RangeResponse { header: self.backend.header(newest), kvs, more, count }
    }

    fn piece_bytes_max(&self) -> usize {
        self.backend.config.max_request_bytes.min(STREAM_PIECE_BYTES_MAX)
    }

    /// Aims the next piece at that size: twice as many keys while pieces are much smaller. No piece is much larger, because
    /// it takes no further key beyond it.
    fn adapt(&mut self, bytes: usize) {
        if bytes < self.piece_bytes_max() / 2 {
            self.keys_per_piece = self.keys_per_piece.saturating_mul(2);
        }
    }
}

#[cfg(test)]
mod tests;
