//! Scans: region by region, in portions.

use bytes::Bytes;
use engine::{Direction, KeySpan, ReadError, successor};
use futures_util::future::try_join_all;
use tikv_client::{Error, Key, KvPair, Snapshot, Timestamp};
use tracing::warn;

use crate::client::with_request_time;
use crate::cursor::Cursor;
use crate::error::{is_too_large, text};
use crate::limits::{READ_WIDTH_MAX, REQUEST_TIME_MAX, SLOW_SCAN_TIME_MAX};
use crate::locks::span_range;
use crate::pd::HIGHEST_KEY;
use crate::portion::grown;
use crate::read::{Failed, view};
use crate::shared::Shared;
use crate::transaction::Records;
use crate::young_locks::read_patiently;

/// One request's worth of records, and whether it was cut off at its limit.
struct Found {
    records: Records,
    complete: bool,
}

/// What one request of a scan asks for.
struct Ask {
    piece: KeySpan,
    direction: Direction,
    values: bool,
    limit: usize,
}

impl Ask {
    async fn through(&self, mut view: Snapshot) -> Result<Records, Error> {
        let mut piece = self.piece.clone();
        if self.direction == Direction::Backward {
            // For TiKV, a scan backward from no key at all begins at the lowest one.
            piece.end.get_or_insert_with(|| Bytes::from_static(&HIGHEST_KEY));
        }
        let (range, limit) = (span_range(&piece), u32::try_from(self.limit).unwrap_or(u32::MAX));
        let keys = |key: Key| (Bytes::from(Vec::from(key)), Bytes::new());
        let pairs = |KvPair(key, value)| (Bytes::from(Vec::from(key)), Bytes::from(value));
        Ok(match (self.direction, self.values) {
            (Direction::Forward, true) => view.scan(range, limit).await?.map(pairs).collect(),
            (Direction::Forward, false) => view.scan_keys(range, limit).await?.map(keys).collect(),
            (Direction::Backward, true) => view.scan_reverse(range, limit).await?.map(pairs).collect(),
            (Direction::Backward, false) => view.scan_keys_reverse(range, limit).await?.map(keys).collect(),
        })
    }
}

impl Shared {
    /// Reads on for `cursor` until its page is full or the scan complete. Regions that turn out to be empty or nearly so
    /// are read several at a time.
    pub(crate) async fn fill(
        &self,
        at: &Timestamp,
        cursor: &mut Cursor,
        values: bool,
    ) -> Result<(), ReadError> {
        let (mut width, mut larger) = (1, None);
        while let Some(rest) = cursor.wanted().cloned() {
            let end = match cursor.direction() {
                Direction::Forward => rest.end.clone(),
                Direction::Backward => Some(rest.start.clone()),
            };
            let portion = larger.take().unwrap_or_else(|| self.portion.records_towards(&end, values));
            let (limit, begun) = (portion.min(cursor.room()), self.config.clock.now());
            let pieces = self.pieces(&rest, cursor.direction(), width).await?;
            let asks = pieces.iter().map(|piece| {
                let piece = piece.clone();
                self.scan_piece(at, Ask { piece, direction: cursor.direction(), values, limit })
            });
            let found = try_join_all(asks).await?;
            width = (width * 2).min(READ_WIDTH_MAX);
            for (piece, found) in pieces.iter().zip(found) {
                let records = found.records.len();
                let bytes = found.records.iter().map(|(key, value)| key.len() + value.len()).sum();
                if values {
                    self.portion.seen_towards(&end, records, bytes);
                }
                if !cursor.take(piece, found.records, found.complete) {
                    // Where records are dense, one region at a time fills the page; more would be read in vain.
                    width = 1;
                    larger = grown(records, bytes, self.config.clock.now().saturating_sub(begun));
                    break;
                }
            }
        }
        Ok(())
    }

    /// The first `width` pieces of the span that lie in one region each.
    pub(crate) async fn pieces(
        &self,
        span: &KeySpan,
        direction: Direction,
        width: usize,
    ) -> Result<Vec<KeySpan>, ReadError> {
        let mut pieces: Vec<KeySpan> = Vec::new();
        let mut rest = Some(span.clone());
        while let Some(span) = rest.take_if(|_| pieces.len() < width) {
            let piece = self.first_piece(&span, direction).await?;
            rest = match direction {
                Direction::Forward => piece.end.clone().map(|start| KeySpan { start, end: span.end.clone() }),
                Direction::Backward => {
                    Some(KeySpan { start: span.start.clone(), end: Some(piece.start.clone()) })
                }
            };
            rest = rest.filter(|rest| !crate::cursor::is_empty(rest));
            pieces.push(piece);
        }
        Ok(pieces)
    }

    pub(crate) async fn first_piece(
        &self,
        span: &KeySpan,
        direction: Direction,
    ) -> Result<KeySpan, ReadError> {
        let ask = || self.regions.first_piece(&self.pd, &*self.config.clock, span, direction);
        self.ask_pd("where regions end", ask).await
    }

    /// Reads the near end of a piece.
    async fn scan_piece(&self, at: &Timestamp, mut ask: Ask) -> Result<Found, ReadError> {
        loop {
            match self.scan_once(at, &ask).await {
                Ok(records) => return Ok(Found { complete: records.len() < ask.limit, records }),
                Err(Failed::TooLarge(_)) if ask.limit > 1 => {
                    ask.limit = self.portion.was_too_large(ask.limit, self.config.message_bytes_max);
                }
                Err(failed) => return Err(failed.into()),
            }
        }
    }

    async fn scan_once(&self, at: &Timestamp, ask: &Ask) -> Result<Records, Failed> {
        let read = || read_patiently(self.client.now(), at, |view| ask.through(view));
        match self.again_while_it_helps(|| vec![ask.piece.clone()], read).await {
            Err(Failed::Late) if self.answers_for(at, &ask.piece).await => {
                Box::pin(self.scan_slowly(at, ask)).await
            }
            scanned => scanned,
        }
    }

    /// Whether the store that has the piece answers at once when it is asked for one key: the one behind its first, which may
    /// be a record's and locked.
    async fn answers_for(&self, at: &Timestamp, piece: &KeySpan) -> bool {
        let mut view = view(&self.client.now(), at);
        let asking = view.get(successor(&piece.start).to_vec());
        matches!(self.tries(REQUEST_TIME_MAX).run(asking).await, Ok(Ok(_)))
    }

    /// With time. A scan that is given up begins anew, so one that needs longer than a request may take would never get any further.
    async fn scan_slowly(&self, at: &Timestamp, ask: &Ask) -> Result<Records, Failed> {
        let unavailable = |reason| Failed::Error(ReadError::Unavailable(reason));
        // Before its time begins: a check, or a server that starts, has more scans under way than there are turns.
        let _turn = self.slow_scans.acquire().await;
        let scanning = async {
            warn!(
                "TiKV is slow to scan, as over many deleted records that it has not compacted yet: waiting longer"
            );
            // The tries before were given up before they could be told of one.
            self.clear_orphans(vec![ask.piece.clone()]).await;
            let client =
                with_request_time(&self.config, &self.pd, SLOW_SCAN_TIME_MAX).await.map_err(unavailable)?;
            ask.through(view(&client, at)).await.map_err(|error| match is_too_large(&error) {
                true => Failed::TooLarge(text(&error)),
                false => unavailable(text(&error)),
            })
        };
        self.tries(SLOW_SCAN_TIME_MAX).run(scanning).await.unwrap_or(Err(Failed::Late))
    }
}
