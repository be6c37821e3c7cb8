//! Reading a span of keys, a bounded page at a time.

use std::ops::Range;

use bytes::Bytes;

use crate::{ReadError, Snapshot};

/// The lowest key above `key`.
pub fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// The keys from `start` on and before `end`; no `end` means to the last key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeySpan {
    /// The first key of the span.
    pub start: Bytes,
    /// The first key behind the span.
    pub end: Option<Bytes>,
}

impl From<Range<Bytes>> for KeySpan {
    fn from(Range { start, end }: Range<Bytes>) -> KeySpan {
        KeySpan { start, end: Some(end) }
    }
}

/// One step of a scan: what to read, which way, and when to stop.
#[derive(Clone, Debug)]
pub struct Scan {
    /// The keys to read.
    pub span: KeySpan,
    /// The order to read them in.
    pub direction: Direction,
    /// Stop after this many records (at least 1).
    pub records_max: usize,
    /// Stop when keys and values together reach this many bytes; a page holds at least one record all the same.
    pub bytes_max: usize,
    /// Whether values are wanted; without them a page's values are empty and the engine may spare the reads.
    pub values: bool,
}

impl Scan {
    /// The lowest records of `span`, with their values.
    pub fn forward(span: impl Into<KeySpan>, records_max: usize, bytes_max: usize) -> Scan {
        Scan { span: span.into(), direction: Direction::Forward, records_max, bytes_max, values: true }
    }

    /// This step, and more like it until the span is read.
    pub fn pages(self) -> Pages {
        Pages(Some(self))
    }
}

/// The order of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Lowest key first.
    Forward,
    /// Highest key first.
    Backward,
}

/// The records that one step of a scan found, and how to go on.
#[derive(Clone, Debug, Default)]
pub struct ScanPage {
    /// Keys and values in the order of the scan.
    pub records: Vec<(Bytes, Bytes)>,
    /// The span that is left to read; `None` when the scan is complete.
    pub next: Option<KeySpan>,
}

/// What is left of a scan.
#[derive(Debug)]
pub struct Pages(Option<Scan>);

impl Pages {
    /// The records of the next page; `None` behind the last. Each may be of another snapshot. A page that fails is not passed over.
    pub async fn next(&mut self, snapshot: &dyn Snapshot) -> Result<Option<Vec<(Bytes, Bytes)>>, ReadError> {
        let Some(scan) = &self.0 else { return Ok(None) };
        let ScanPage { records, next } = snapshot.scan(scan).await?;
        self.0 = next.map(|span| Scan { span, ..*scan });
        Ok(Some(records))
    }

    /// Whether there may be another page.
    pub fn has_more(&self) -> bool {
        self.0.is_some()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::fault::{FaultEngine, ReadFault};
    use crate::{Batch, Engine, MemoryEngine};

    #[tokio::test]
    async fn pages_have_each_record_of_their_span_once_though_a_read_fails() {
        let (engine, mut batch) = (FaultEngine::new(Arc::new(MemoryEngine::new())), Batch::new());
        let records = ["a", "b", "c", "d"].map(|key| (Bytes::from(key), Bytes::from("v")));
        records.iter().for_each(|(key, value)| batch.insert(key.clone(), value.clone()));
        engine.commit(batch).await.unwrap();
        let snapshot = engine.snapshot().await.unwrap();
        let mut pages = Scan::forward(Bytes::from("a")..Bytes::from("d"), 2, usize::MAX).pages();
        assert_eq!(pages.next(snapshot.as_ref()).await.unwrap().unwrap(), records[..2]);
        engine.script_reads([ReadFault::Unavailable]);
        assert!(pages.next(snapshot.as_ref()).await.is_err() && pages.has_more());
        assert_eq!(pages.next(snapshot.as_ref()).await.unwrap().unwrap(), records[2..3]);
        assert_eq!(pages.next(snapshot.as_ref()).await.unwrap(), None);
    }
}
