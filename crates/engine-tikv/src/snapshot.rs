use std::collections::HashMap;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use engine::{ReadError, Scan, ScanPage, Snapshot, successor};
use futures_util::future::try_join_all;
use tikv_client::Timestamp;

use crate::cursor::Cursor;
use crate::limits::{PORTION_RECORDS_MIN, READ_WIDTH_MAX, REQUEST_TIME_MAX};
use crate::read::Failed;
use crate::retention::Retention;
use crate::shared::Shared;
use crate::transaction::{Lane, Records};

/// The records as they were at a timestamp. Only one that is read for long holds anything on the cluster: see [`Retention`].
#[derive(Clone)]
pub(crate) struct TikvSnapshot {
    shared: Arc<Shared>,
    at: Timestamp,
    retention: Arc<Retention>,
}

impl TikvSnapshot {
    /// Of everything that was committed before the call.
    pub(crate) async fn present(shared: Arc<Shared>) -> Result<TikvSnapshot, ReadError> {
        let at = shared.now().await?;
        Ok(TikvSnapshot { shared, at, retention: Arc::default() })
    }

    /// Of what was committed a moment ago, unless PD has not been asked [lately](crate::recent).
    pub(crate) fn recent(shared: &Arc<Shared>) -> Option<TikvSnapshot> {
        let at = shared.recent.at(shared.config.clock.now())?;
        Some(TikvSnapshot { shared: shared.clone(), at, retention: Arc::default() })
    }

    /// Whether what was just read is all that there was.
    async fn confirm(&self) -> Result<(), ReadError> {
        self.retention.confirm(&self.shared, &self.at).await
    }

    /// The values of records that never change. One that is found is right however old the snapshot has become, so PD is asked
    /// for the time only when one is missing.
    pub(crate) async fn get_unchanging(
        &self,
        keys: &[Bytes],
        lane: Lane,
    ) -> Result<Vec<Option<Bytes>>, ReadError> {
        let values = self.values_of(keys, lane).await?;
        if values.iter().any(Option::is_none) {
            self.confirm().await?;
        }
        Ok(values)
    }

    /// Not [confirmed](TikvSnapshot::confirm).
    pub(crate) async fn values_of(
        &self,
        keys: &[Bytes],
        lane: Lane,
    ) -> Result<Vec<Option<Bytes>>, ReadError> {
        let mut wanted = keys.to_vec();
        wanted.sort();
        wanted.dedup();
        let found = self.read_portions(&wanted, lane).await?;
        Ok(keys.iter().map(|key| found.get(key).cloned()).collect())
    }

    /// The records with these keys, in portions, some of them at the same time.
    async fn read_portions(&self, keys: &[Bytes], lane: Lane) -> Result<HashMap<Bytes, Bytes>, ReadError> {
        let mut found = HashMap::with_capacity(keys.len());
        let mut rest = keys;
        while !rest.is_empty() {
            // Asked each time: the records before may have been larger than was expected.
            let portion = self.shared.portion.records(true);
            let (now, later) = rest.split_at(rest.len().min(portion * READ_WIDTH_MAX));
            let reading = now.chunks(portion).map(|keys| self.read_portion(keys, lane));
            found.extend(try_join_all(reading).await?.into_iter().flatten());
            rest = later;
        }
        Ok(found)
    }

    /// Reads the keys with one request, or with as many as it takes when the answer does not fit into a message, or into its time.
    async fn read_portion(&self, keys: &[Bytes], lane: Lane) -> Result<Records, ReadError> {
        let mut pairs = Vec::with_capacity(keys.len());
        let mut waiting = vec![keys];
        while let Some(keys) = waiting.pop() {
            match self.shared.read_keys(&self.at, keys, lane).await {
                Ok(found) => pairs.extend(found),
                Err(failed) if self.is_for_their_size(&failed, keys, lane).await => {
                    let fewer =
                        self.shared.portion.was_too_large(keys.len(), self.shared.config.message_bytes_max);
                    waiting.extend(keys.chunks(fewer).rev());
                }
                Err(failed) => return Err(failed.into()),
            }
        }
        Ok(pairs)
    }

    /// Whether a read of fewer keys may do better. Else who asks for the same ones again, as a watch that is resumed, would never get on.
    async fn is_for_their_size(&self, failed: &Failed, keys: &[Bytes], lane: Lane) -> bool {
        match failed {
            Failed::TooLarge(_) => keys.len() > 1,
            // Boxed: it is large and rare.
            Failed::Late => {
                keys.len() > PORTION_RECORDS_MIN && Box::pin(self.stores_answer(keys, lane)).await
            }
            Failed::Error(_) => false,
        }
    }

    /// Whether the stores of these keys answer at once when they are asked for the very next ones, which have no values.
    async fn stores_answer(&self, keys: &[Bytes], lane: Lane) -> bool {
        let (shared, next) = (&self.shared, Vec::from_iter(keys.iter().map(|key| successor(key))));
        let asking = shared.transactions.read(shared.client.now(), &self.at, &next, lane);
        matches!(shared.tries(REQUEST_TIME_MAX).run(asking).await, Ok(Ok(_)))
    }
}

#[async_trait]
impl Snapshot for TikvSnapshot {
    async fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        let (snapshot, key) = (self.clone(), key.to_vec());
        self.shared
            .readers
            .carry_out(async move {
                let value = snapshot.shared.read_key(&snapshot.at, &key).await?;
                snapshot.confirm().await?;
                Ok(value)
            })
            .await
    }

    async fn get_many(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, ReadError> {
        let (snapshot, keys) = (self.clone(), keys.to_vec());
        self.shared
            .readers
            .carry_out(async move {
                let values = snapshot.values_of(&keys, Lane::Normal).await?;
                snapshot.confirm().await?;
                Ok(values)
            })
            .await
    }

    async fn scan(&self, scan: &Scan) -> Result<ScanPage, ReadError> {
        let (snapshot, mut cursor, values) = (self.clone(), Cursor::new(scan), scan.values);
        self.shared
            .readers
            .carry_out(async move {
                snapshot.shared.fill(&snapshot.at, &mut cursor, values).await?;
                snapshot.confirm().await?;
                Ok(cursor.finish())
            })
            .await
    }
}
