//! Locks that transactions have left behind.

use std::time::Duration;

use engine::{Direction, KeySpan, ReadError, successor};
use futures_util::future::try_join_all;
use tikv_client::transaction::ResolveLocksOptions;
use tikv_client::{Backoff, BoundRange, Key, ProtoLockInfo, Timestamp, TimestampExt};
use tracing::debug;

use crate::cursor::{alone, is_empty};
use crate::error::{is_txn_not_found, text};
use crate::limits::{CLEAR_TIME_MAX, CLEAR_WIDTH_MAX, LOCKS_PER_SCAN, READ_TIME_MAX, SETTLE_TIME_MAX};
use crate::shared::{Shared, age, numbered};

impl Shared {
    /// Ends every transaction that holds a lock in `span` and began before now: it is committed if its primary key is,
    /// else rolled back, though its owner may still be alive.
    pub(crate) async fn settle_span(&self, span: &KeySpan) -> Result<(), ReadError> {
        let now = self.timestamp().await.map_err(ReadError::Unavailable)?;
        self.clear_locks(span, &now).await
    }

    /// Clears all locks in `span` of transactions that began at or before `until`: region by region, so that one in
    /// trouble does not undo the work on the others.
    pub(crate) async fn clear_locks(&self, span: &KeySpan, until: &Timestamp) -> Result<(), ReadError> {
        let clear =
            |piece| async move { self.clear_piece(&piece, until).await.map_err(ReadError::Unavailable) };
        self.in_each_region(span, clear).await
    }

    /// Fails when an async commit that began at or before `until` has left a lock in `span`. Those are never Orlop's, and
    /// `tikv-client` 0.4 may roll one back that was acknowledged, or commit a part of one.
    pub(crate) async fn check_no_async_commit(
        &self,
        span: &KeySpan,
        until: &Timestamp,
    ) -> Result<(), ReadError> {
        self.in_each_region(span, |mut rest| async move {
            while let Some(last) = self.check_some_locks(&rest, until).await? {
                rest.start = successor(&last);
            }
            Ok(())
        })
        .await
    }

    /// [`Shared::check_no_async_commit`] of the first locks in `span`. Answers the key of the last one when there may be more.
    async fn check_some_locks(
        &self,
        span: &KeySpan,
        until: &Timestamp,
    ) -> Result<Option<Vec<u8>>, ReadError> {
        let scan = || async { self.client.now().scan_locks(until, span_range(span), LOCKS_PER_SCAN).await };
        let mut locks = self.again_while_it_helps(|| vec![span.clone()], scan).await?;
        if let Some(lock) = locks.iter().find(|lock| lock.use_async_commit) {
            return Err(ReadError::Unavailable(format!(
                "another user of TiKV has left the lock of an async commit on the key {}: have it read that key, or leave \
                 collecting to it (--tikv-gc hold), as always beside a TiDB",
                lock.key.escape_ascii()
            )));
        }
        // Where the region was split meanwhile, each part has answered with up to so many.
        locks.sort_unstable_by(|one, other| one.key.cmp(&other.key));
        let last = locks.into_iter().nth(LOCKS_PER_SCAN as usize - 1).map(|lock| lock.key);
        Ok(last.filter(|last| span.end.as_ref().is_none_or(|end| successor(last) < end)))
    }

    /// Does `work` on each piece of `span` that lies in one region, on several at a time.
    async fn in_each_region<W: Future<Output = Result<(), ReadError>>>(
        &self,
        span: &KeySpan,
        work: impl Fn(KeySpan) -> W,
    ) -> Result<(), ReadError> {
        let mut rest = Some(span.clone());
        while let Some(span) = rest {
            let pieces = self.pieces(&span, Direction::Forward, CLEAR_WIDTH_MAX).await?;
            try_join_all(pieces.iter().cloned().map(&work)).await?;
            let reached = pieces.last().and_then(|piece| piece.end.clone());
            rest = reached.map(|start| KeySpan { start, end: span.end }).filter(|rest| !is_empty(rest));
        }
        Ok(())
    }

    async fn clear_piece(&self, piece: &KeySpan, until: &Timestamp) -> Result<(), String> {
        let all = self.tries(CLEAR_TIME_MAX);
        loop {
            match self.clear_for_a_while(piece, until).await {
                Err(_) if !all.is_over() => {}
                cleared => return cleared,
            }
        }
    }

    /// As long as a read tries. What that is not enough for goes on over new connections: `tikv-client` does not forget a store that
    /// it has never reached. Locks that were cleared stay cleared.
    async fn clear_for_a_while(&self, piece: &KeySpan, until: &Timestamp) -> Result<(), String> {
        let mut tries = self.tries(READ_TIME_MAX);
        loop {
            let options = ResolveLocksOptions { async_commit_only: false, batch_size: LOCKS_PER_SCAN };
            let client = self.client.now();
            let clearing = client.cleanup_locks(span_range(piece), until, options);
            let reason = match tries.run(clearing).await {
                Ok(Ok(_)) => return Ok(()),
                Ok(Err(error)) => {
                    self.heed_client(&mut tries, &error).await;
                    text(&error)
                }
                Err(_) => "clearing locks took too long".to_owned(),
            };
            if !tries.again().await {
                self.in_vain(&tries, vec![&piece.start]).await;
                return Err(reason);
            }
        }
    }

    /// Clears locks in the spans, which are in order, whose time to live is over: nobody renews them any more.
    /// `tikv-client` does not get past one whose primary key was never written.
    ///
    /// The regions of the spans are asked one by one, and none in between: when one refuses, `tikv-client` begins anew with
    /// all of the request's regions behind it too, each time.
    pub(crate) async fn clear_orphans(&self, spans: Vec<KeySpan>) {
        let mut spans = spans.into_iter().peekable();
        while let Some(KeySpan { start, mut end }) = spans.next() {
            let rest = KeySpan { start: start.clone(), end: None };
            let Ok(region) = self.first_piece(&rest, Direction::Forward).await else { return };
            while let Some(span) =
                spans.next_if(|span| region.end.as_ref().is_none_or(|end| span.start < *end))
            {
                end = span.end;
            }
            if let Err(reason) = self.clear_orphans_of_region(&KeySpan { start, end }).await {
                debug!(reason, "orphaned locks could not be cleared");
            }
        }
    }

    async fn clear_orphans_of_region(&self, span: &KeySpan) -> Result<(), String> {
        let now = self.timestamp().await?;
        let tries = self.tries(SETTLE_TIME_MAX);
        let client = self.client.now();
        let scanning = client.scan_locks(&now, span_range(span), LOCKS_PER_SCAN);
        let locks = match tries.run(scanning).await {
            Ok(found) => found.map_err(|error| text(&error))?,
            Err(_) => return Err("looking for locks took too long".to_owned()),
        };
        let mut cleared = None;
        for lock in locks.iter().filter(|lock| is_over(lock, &now)) {
            // Clearing one lock clears those of its transaction in the same region, and often there is one only.
            if cleared == Some(lock.lock_version) {
                continue;
            }
            debug!(transaction = lock.lock_version, "clearing a lock that its owner has left behind");
            self.clear_piece(&alone(&lock.key), &numbered(lock.lock_version)).await?;
            cleared = Some(lock.lock_version);
        }
        Ok(())
    }

    /// Decides for ever what becomes of the transaction that began at `start`: if it is not committed at its primary
    /// key by now, it never will be. To be called when no request of it will be sent any more, except one to commit that
    /// is on its way already.
    pub(crate) async fn settle_primary(&self, primary: &[u8], start: &Timestamp) -> Result<(), String> {
        let mut tries = self.tries(SETTLE_TIME_MAX);
        loop {
            // A time to live of zero has `tikv-client` settle the lock at once, whether it is alive or not.
            let lock = ProtoLockInfo {
                key: primary.to_vec(),
                primary_lock: primary.to_vec(),
                lock_version: start.version(),
                lock_ttl: 0,
                ..ProtoLockInfo::default()
            };
            let client = self.client.now();
            let settling = client.resolve_locks(vec![lock], start.clone(), Backoff::no_backoff());
            let reason = match tries.run(settling).await {
                Ok(Ok(alive)) if alive.is_empty() => return Ok(()),
                Ok(Ok(_)) => "its lock is still alive".to_owned(),
                // Its primary key was locked, and that leaves a trace until old versions are collected: it may have been committed.
                Ok(Err(error)) if is_txn_not_found(&error) => return Err("TiKV has forgotten it".to_owned()),
                Ok(Err(error)) => {
                    self.heed_client(&mut tries, &error).await;
                    text(&error)
                }
                Err(_) => "looking at the primary key took too long".to_owned(),
            };
            if !tries.again().await {
                self.in_vain(&tries, vec![primary]).await;
                return Err(reason);
            }
        }
    }
}

/// Whether the lock's time to live has passed.
fn is_over(lock: &ProtoLockInfo, now: &Timestamp) -> bool {
    age(&numbered(lock.lock_version), now) > Duration::from_millis(lock.lock_ttl)
}

/// The span as `tikv-client` takes it.
pub(crate) fn span_range(span: &KeySpan) -> BoundRange {
    let start = Key::from(span.start.to_vec());
    let end = span.end.as_ref().map(|end| Key::from(end.to_vec()));
    BoundRange::from((start, end))
}
