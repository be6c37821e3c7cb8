//! That pieces find what one does is part of each test that calls [`Records::check`](crate::common::Records::check).

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use check::{CheckFailure, Pieces};
use engine::{Engine, MemoryEngine, ReadError, Scan, ScanPage, Snapshot};
use futures_util::FutureExt;
use layout::Span;
use layout::log::{PartitionId, Slot};
use model::{KeyRange, LeaseId};
use parking_lot::Mutex;

use crate::common::{Machine, Told, space};

/// Scans that begin in some spans are counted, and never answered; but for the one with this number, which fails.
struct Hanging {
    snapshot: Box<dyn Snapshot>,
    spans: Vec<Span>,
    begun: Mutex<usize>,
    fails: Option<usize>,
}

#[async_trait]
impl Snapshot for Hanging {
    async fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        self.snapshot.get(key).await
    }

    async fn get_many(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, ReadError> {
        self.snapshot.get_many(keys).await
    }

    async fn scan(&self, scan: &Scan) -> Result<ScanPage, ReadError> {
        if !self.spans.iter().any(|span| span.contains(&scan.span.start)) {
            return self.snapshot.scan(scan).await;
        }
        *self.begun.lock() += 1;
        if Some(*self.begun.lock()) == self.fails {
            return Err(ReadError::Unavailable("no leader".to_owned()));
        }
        std::future::pending().await
    }
}

/// How many scans of `spans` a check of twelve partitions has begun when it gets no further, and how it has failed.
async fn hanging_in(spans: Vec<Span>, fails: Option<usize>) -> (usize, Option<CheckFailure>) {
    let splits = ["10", "15", "20", "25", "30", "35", "40", "45", "50", "55", "60"];
    let machine = Machine::founded(Arc::new(MemoryEngine::new()), &splits).await;
    for number in 0..80 {
        machine.put(&format!("{number:02}"), "value", LeaseId::NONE).await;
    }
    let pieces = Pieces::of(machine.engine.as_ref(), &space()).await.unwrap();
    let hanging =
        Hanging { snapshot: machine.engine.snapshot().await.unwrap(), spans, begun: Mutex::new(0), fails };
    let ended = check::check_in_pieces(&hanging, &space(), &pieces, &mut Told::default()).now_or_never();
    (hanging.begun.into_inner(), ended.map(Result::unwrap_err))
}

#[tokio::test]
async fn eight_logs_are_read_at_a_time_and_eight_pieces_of_the_objects() {
    let log = |place| space().log_span(PartitionId::at(place), Slot(0));
    assert_eq!(hanging_in((0..12).map(log).collect(), None).await, (8, None));
    assert_eq!(hanging_in(vec![space().object_span(&KeyRange::all())], None).await, (8, None));
}

#[tokio::test]
async fn a_piece_that_cannot_be_read_ends_the_check() {
    let (_, failure) = hanging_in(vec![space().object_span(&KeyRange::all())], Some(5)).await;
    assert_eq!(failure, Some(ReadError::Unavailable("no leader".to_owned()).into()));
}
