//! A range answered in pieces. Each is read when the client has taken the one before, or
//! [ahead](crate::Config::reads_ahead), a few side by side.
//!
//! All pieces show one revision. It is held only while one is read, so that a client that takes its time keeps nothing
//! from being reclaimed: when history is given up beyond the revision meanwhile, the stream ends with the error
//! that says so, as etcd's does, and never with keys missing. A [long range](super::long_range) holds it for longer.

mod cursor;

use std::collections::VecDeque;
use std::sync::Arc;

use base::{Cancelled, begin_ahead, in_own_task};
use futures_util::future::{BoxFuture, FutureExt, ready};
use futures_util::stream::{self, BoxStream, Stream, StreamExt, TryStreamExt};
use model::RangeOp;
use partition::ReadFailure;
use proto::spliced::{RangeResponse, RangeStreamResponse};
use tokio::sync::SemaphorePermit;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Status};

use crate::backend::Backend;
use crate::clients::{Caller, Turns};
use crate::error::EtcdError;
use crate::failure;
use crate::list_pace::ListPace;
pub(super) use cursor::Cursor;

/// So many pieces of one stream are read at a time, or wait for its client.
const PIECES_AT_ONCE_MAX: usize = 3;

/// The header by which a call asks for empty pieces too: its client can then tell a server that passes over many deleted keys from
/// one that has gone. Its value says nothing.
pub const EMPTY_PIECES_HEADER: &str = "orlop-empty-pieces";

type Piece = Result<RangeStreamResponse, Status>;

/// A piece that is being read, or was.
type Begun = BoxFuture<'static, Result<Result<RangeResponse, ReadFailure>, Cancelled>>;

/// The answer to `op`, in pieces. A step over the records of an old state may meet only keys that were deleted, or made later: its
/// piece is empty.
pub(crate) fn pieces(
    backend: Arc<Backend>,
    extensions: Extensions,
    op: RangeOp,
    serializable: bool,
) -> BoxStream<'static, Piece> {
    let cursor = Cursor::new(backend.clone(), op, serializable);
    let pieces = pieces_from(backend, extensions, cursor);
    pieces.map_ok(|piece| RangeStreamResponse { range_response: Some(piece) }).boxed()
}

/// Those that the call with this metadata is sent. Unless it [asks](EMPTY_PIECES_HEADER), none but the last is empty: kube-apiserver
/// would fail its list for that.
pub(crate) fn wanted(pieces: BoxStream<'static, Piece>, metadata: &MetadataMap) -> BoxStream<'static, Piece> {
    if metadata.contains_key(EMPTY_PIECES_HEADER) {
        return pieces;
    }
    let tells_something = |piece: &RangeResponse| !piece.kvs.is_empty() || piece.header.is_some();
    pieces.try_filter(move |piece| ready(piece.range_response.as_ref().is_some_and(tells_something))).boxed()
}

/// The pieces that `cursor` has before it. Nothing comes behind an error.
pub(super) fn pieces_from(
    backend: Arc<Backend>,
    extensions: Extensions,
    cursor: Cursor,
) -> impl Stream<Item = Result<RangeResponse, Status>> {
    let pace = backend.pace(&extensions);
    let pieces = Pieces { backend, pace, extensions: Arc::new(extensions), cursor, begun: VecDeque::new() };
    stream::try_unfold(pieces, Pieces::next)
}

/// How far a stream has come.
struct Pieces {
    backend: Arc<Backend>,
    /// Those of the call, which say whose it is.
    extensions: Arc<Extensions>,
    pace: ListPace,
    /// Behind those that are begun.
    cursor: Cursor,
    begun: VecDeque<Begun>,
}

impl Pieces {
    /// The next piece, if there is one, and how far the stream has come with it.
    async fn next(mut self) -> Result<Option<(RangeResponse, Pieces)>, Status> {
        if self.cursor.is_at_end() && self.begun.is_empty() {
            return Ok(None);
        }
        let stopped = |Cancelled| Status::from(EtcdError::Stopped);
        // That goes on also when the client stops taking: it holds a turn, and the revision.
        let in_turn = async move {
            // Before the turns: nothing may wait between the look at the client's room and the read. It is taken to be like the last one.
            let (keys, bytes) = self.cursor.last_piece();
            self.pace.wait_for_piece(keys, bytes).await;
            let extensions = self.extensions.clone();
            let _turns = wait(&self.backend, &extensions, &self.cursor).await?;
            self.begin_more().await.map_err(failure::read)
        };
        let mut pieces = in_own_task(in_turn).await.map_err(stopped)??;
        let first = pieces.begun.pop_front().expect("one is begun, unless the range was at its end");
        let piece = first.await.map_err(stopped)?.map_err(failure::read)?;
        Ok(Some((piece, pieces)))
    }

    /// Begins as many pieces as there are turns for. Where that leaves none, the next one is read here; and so is the first of a
    /// stream, which says at which revision the others are.
    async fn begin_more(mut self) -> Result<Pieces, ReadFailure> {
        while self.backend.config.reads_ahead
            && !self.cursor.is_at_start()
            && !self.cursor.is_at_end()
            && self.begun.len() < PIECES_AT_ONCE_MAX
            && let Some(turn) = Turns::of(&self.extensions).and_then(Turns::piece_ahead)
        {
            let reading = begin_ahead(self.cursor.find().await?.load());
            self.begun.push_back(reading.inspect(|_| drop(turn)).boxed());
        }
        if self.begun.is_empty() {
            let piece = self.cursor.read().await;
            self.begun.push_back(ready(Ok(piece)).boxed());
        }
        Ok(self)
    }
}

/// Waits until the next piece may be read: a client may have many streams, and take nothing. The first one is a page as any other.
/// A stream that is under way is not refused.
async fn wait<'a>(
    backend: &Backend,
    extensions: &'a Extensions,
    cursor: &Cursor,
) -> Result<[Option<SemaphorePermit<'a>>; 2], Status> {
    let values = cursor.values_ahead();
    if let Some(range) = cursor.rest().filter(|_| cursor.is_at_start()) {
        let turns = backend.begin_read(extensions, values, || backend.begin_list(extensions, true)).await?;
        // How long it has waited is up to the client, and it has no revision yet.
        backend.access(extensions).read(range)?;
        return Ok(turns);
    }
    let (Some(caller), Some(turns)) = (extensions.get::<Arc<Caller>>(), Turns::of(extensions)) else {
        return backend.begin_read(extensions, values, || ready(Ok(None))).await;
    };
    let take = || backend.begin_read(extensions, values, || turns.list(true).map(|turn| Ok(Some(turn))));
    caller.begin_piece(backend.clock.as_ref(), take).await
}

#[cfg(test)]
pub(crate) mod tests;
