use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use base::{Clock, give_way};
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use tonic::Status;

use crate::clients::{Answer, Call};

/// An answer is offered in pieces of at most this size: whether the client takes something is seen at each, and a
/// piece goes out in a moment on any line.
const PIECE_BYTES_MAX: usize = 256 << 10;

/// What a call holds until the client has taken all of its answer.
pub(crate) struct Offered {
    call: Arc<Call>,
    answer: Answer,
    clock: Arc<dyn Clock>,
    /// Whether the answer was counted as a whole.
    is_counted: bool,
}

/// A body whose data comes in small pieces, each counted against its client until it is taken.
pub(crate) struct Pieces<B> {
    body: B,
    rest: Bytes,
    /// What the body has made behind that, as far as it tells. That counts too.
    bytes_ahead: usize,
    offered: Option<Arc<Offered>>,
}

/// A piece on its way. That the connection asks for the next one says nothing: it has a queue for each call, in which a piece
/// waits for the client as long as that likes. It drops the piece once it is sent.
struct Piece {
    bytes: Bytes,
    offered: Arc<Offered>,
}

impl Offered {
    /// An answer that is there as a whole counts from now on, not only once the connection asks for it.
    pub(crate) fn new(call: Arc<Call>, body: &impl Body, clock: Arc<dyn Clock>) -> Offered {
        let whole = body.size_hint().exact().and_then(|bytes| usize::try_from(bytes).ok());
        call.answer(whole.unwrap_or(0));
        Offered { answer: call.caller().stalls.begin(), call, clock, is_counted: whole.is_some() }
    }

    fn has_made(&self, bytes: usize) {
        if !self.is_counted {
            self.call.answer(bytes);
        }
    }
}

impl Piece {
    fn offer(bytes: Bytes, offered: &Arc<Offered>) -> Bytes {
        offered.answer.offered(offered.clock.now());
        Bytes::from_owner(Piece { bytes, offered: offered.clone() })
    }
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Piece {
    fn drop(&mut self) {
        self.offered.call.taken(self.bytes.len());
        self.offered.answer.taken(|| self.offered.clock.now());
    }
}

impl<B> Pieces<B> {
    pub(crate) fn new(body: B, offered: Option<Offered>) -> Pieces<B> {
        Pieces { body, rest: Bytes::new(), bytes_ahead: 0, offered: offered.map(Arc::new) }
    }

    fn next_piece(&mut self) -> Bytes {
        if self.rest.len() > PIECE_BYTES_MAX {
            give_way();
        }
        let piece = self.rest.split_to(self.rest.len().min(PIECE_BYTES_MAX));
        match &self.offered {
            Some(offered) => Piece::offer(piece, offered),
            None => piece,
        }
    }

    /// There is no more of the answer.
    fn end(&mut self) {
        if let Some(offered) = self.offered.take() {
            offered.call.end_answer();
        }
    }
}

impl<B> Body for Pieces<B>
where
    B: Body<Data = Bytes, Error = Status> + Unpin,
{
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        if !this.rest.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(this.next_piece()))));
        }
        let frame = match ready!(Pin::new(&mut this.body).poll_frame(context)) {
            Some(Ok(frame)) => frame,
            ended => {
                this.end();
                return Poll::Ready(ended);
            }
        };
        match frame.into_data() {
            Ok(data) => {
                let ahead = usize::try_from(this.body.size_hint().lower()).unwrap_or_default();
                let counted = std::mem::replace(&mut this.bytes_ahead, ahead);
                if let Some(offered) = &this.offered {
                    offered.has_made((data.len() + ahead).saturating_sub(counted));
                }
                this.rest = data;
                Poll::Ready(Some(Ok(Frame::data(this.next_piece()))))
            }
            Err(trailers) => {
                this.end();
                Poll::Ready(Some(Ok(trailers)))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::default()
    }
}
