//! Cuts a range into the pieces of a stream.

use std::sync::{Arc, Weak};

use model::{KeyRange, RangeOp, ReadRevision, Revision};
use partition::{ChunkKeys, ChunkLimits, ReadFailure, View};
use proto::spliced::RangeResponse;

use crate::backend::Backend;
use crate::rpc::kv::may_read_again;

/// The first piece has at most so many keys, so that the client has something early, as in etcd.
const FIRST_PIECE_KEYS: usize = 10;
/// Later ones grow to this size: from files larger ones are no faster, and a client that takes its time keeps a few of them in
/// memory; from TiKV each costs a round trip.
const STREAM_PIECE_BYTES_MAX: usize = 512 << 10;
/// Those of one long message from TiKV, of which the client can use nothing before the last round trip.
const FAR_PIECE_BYTES_MAX: usize = 2 << 20;

/// Where the next piece begins. After an error it is of no more use.
#[derive(Clone)]
pub(crate) struct Cursor {
    backend: Arc<Backend>,
    /// Read in for as long as somebody holds it: a new one cannot be had of a revision that was compacted meanwhile.
    held: Weak<View>,
    serializable: bool,
    keys_only: bool,
    count_only: bool,
    /// The revision that the pieces show; known from the first one on.
    revision: ReadRevision,
    /// The newest revision when the stream began: what its header says.
    newest: Option<Revision>,
    /// What is left of the range; none behind the last piece.
    rest: Option<KeyRange>,
    keys_max: usize,
    keys_found: usize,
    keys_per_piece: usize,
    bytes_per_piece: usize,
    last_piece: (usize, usize),
}

/// A piece without its values. It holds their revision.
pub(super) struct Unread {
    view: Arc<View>,
    keys: ChunkKeys,
    response: RangeResponse,
}

impl Unread {
    pub(super) async fn load(self) -> Result<RangeResponse, ReadFailure> {
        Ok(RangeResponse { kvs: self.view.load_chunk(self.keys).await?, ..self.response })
    }
}

impl Cursor {
    pub(super) fn new(backend: Arc<Backend>, op: RangeOp, serializable: bool) -> Cursor {
        Cursor {
            bytes_per_piece: backend.config.max_request_bytes.min(STREAM_PIECE_BYTES_MAX),
            backend,
            held: Weak::new(),
            serializable,
            keys_only: op.keys_only,
            count_only: op.count_only,
            revision: op.revision,
            newest: None,
            rest: Some(op.range),
            keys_max: if op.limit == 0 { usize::MAX } else { op.limit },
            keys_found: 0,
            keys_per_piece: FIRST_PIECE_KEYS,
            last_piece: (0, 0),
        }
    }

    /// What is left of the range.
    pub(super) fn rest(&self) -> Option<&KeyRange> {
        self.rest.as_ref()
    }

    /// At the revision of `view`, whatever `op` says, and with full pieces from the first one on: a key and its value have
    /// `mean_bytes`.
    pub(crate) fn in_view(backend: Arc<Backend>, op: RangeOp, view: &Arc<View>, mean_bytes: usize) -> Cursor {
        let bytes_per_piece =
            if backend.config.reads_ahead { FAR_PIECE_BYTES_MAX } else { STREAM_PIECE_BYTES_MAX };
        Cursor {
            held: Arc::downgrade(view),
            revision: ReadRevision::At(view.revision()),
            newest: Some(view.newest()),
            keys_per_piece: bytes_per_piece.div_ceil(mean_bytes.max(1)),
            bytes_per_piece,
            ..Cursor::new(backend, op, true)
        }
    }

    pub(super) fn is_at_start(&self) -> bool {
        self.newest.is_none()
    }

    pub(super) fn is_at_end(&self) -> bool {
        self.rest.is_none()
    }

    /// The keys and the bytes of the piece before the next; none at the start and at the end.
    pub(super) fn last_piece(&self) -> (usize, usize) {
        if self.is_at_end() { (0, 0) } else { self.last_piece }
    }

    /// The keys whose values may still be read.
    pub(super) fn values_ahead(&self) -> Option<&KeyRange> {
        self.rest.as_ref().filter(|_| !self.keys_only && !self.count_only)
    }

    /// The next piece with its values.
    pub(crate) async fn read(&mut self) -> Result<RangeResponse, ReadFailure> {
        let (before, mut tries) = (self.clone(), 0);
        loop {
            tries += 1;
            match async { self.find().await?.load().await }.await {
                // The newest state may be compacted before the first piece is read: its owner does not know of readers elsewhere.
                Err(ReadFailure::Compacted(_)) if before.revision == ReadRevision::Latest => {
                    may_read_again(tries)?;
                    self.clone_from(&before);
                }
                piece => return piece,
            }
        }
    }

    /// Finds the keys of the next piece, and goes behind them. Only the last piece says who answers, and how many keys the range has.
    pub(super) async fn find(&mut self) -> Result<Unread, ReadFailure> {
        let view = match self.held.upgrade() {
            Some(held) => held,
            // What was the newest revision is asked once. The state at a revision never changes.
            None => {
                Arc::new(self.backend.view(self.revision, self.serializable || !self.is_at_start()).await?)
            }
        };
        self.revision = ReadRevision::At(view.revision());
        let newest = *self.newest.get_or_insert(view.newest());
        let (keys, rest) = match self.rest.take() {
            Some(range) if !self.count_only => view.find_chunk(&range, self.limits()).await?,
            uncut => (ChunkKeys::default(), uncut),
        };
        self.keys_found += keys.count();
        let left_out = match rest {
            None => 0,
            Some(all) if self.count_only => view.count(&all).await?,
            Some(rest) if self.keys_found == self.keys_max => view.count_rest(&rest).await?,
            Some(rest) => {
                self.rest = Some(rest);
                self.last_piece = (keys.count(), keys.bytes());
                self.adapt();
                return Ok(Unread { view, keys, response: RangeResponse::default() });
            }
        };
        let response = RangeResponse {
            header: self.backend.header(newest),
            kvs: Vec::new(),
            more: left_out > 0 && !self.count_only,
            count: i64::try_from(self.keys_found + left_out).unwrap_or(i64::MAX),
        };
        Ok(Unread { view, keys, response })
    }

    fn limits(&self) -> ChunkLimits {
        ChunkLimits {
            keys_max: self.keys_per_piece.min(self.keys_max - self.keys_found),
            bytes_max: self.bytes_per_piece,
            keys_only: self.keys_only,
        }
    }

    /// Aims the next piece at its largest size: twice as many keys while pieces are much smaller. No piece is much larger, because
    /// it takes no further key beyond it.
    fn adapt(&mut self) {
        let (_, bytes) = self.last_piece;
        if bytes < self.bytes_per_piece / 2 {
            self.keys_per_piece = self.keys_per_piece.saturating_mul(2);
        }
    }
}
