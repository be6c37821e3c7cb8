//! Reading on where something is damaged.

use std::collections::VecDeque;

use bytes::Bytes;
use engine::{Direction, KeySpan, ReadError, Scan};
use layout::Span;

use crate::Checking;
use crate::finding::{Finding, Phase, Problem};

/// One page has at most so many records.
pub(crate) const RECORDS_PER_PAGE_MAX: usize = 1024;
/// Of objects fewer: TiKV is asked by the number alone, and does not tell before that the next ones are large.
const OBJECTS_PER_PAGE_MAX: usize = 256;
/// And no further one when they have so many bytes: values of 1.5 MiB are usual at most.
pub(crate) const BYTES_PER_PAGE: usize = 4 << 20;

/// The records of a span in their order, page by page.
pub(crate) struct Pages {
    rest: Option<KeySpan>,
    ready: VecDeque<(Bytes, Option<Bytes>)>,
    phase: Phase,
    records_max: usize,
    /// Of the next page, where that is less than those of the check.
    pub(crate) bytes_max: usize,
}

impl Pages {
    pub(crate) fn of(span: Span, phase: Phase) -> Pages {
        let mut pages = Pages::empty(phase);
        pages.extend(span);
        pages
    }

    /// Of no record, until they are [extended](Pages::extend).
    pub(crate) fn empty(phase: Phase) -> Pages {
        Pages {
            rest: None,
            ready: VecDeque::new(),
            phase,
            records_max: RECORDS_PER_PAGE_MAX,
            bytes_max: usize::MAX,
        }
    }

    /// Goes on with a span that begins where the last one ends.
    pub(crate) fn extend(&mut self, Span { start, end }: Span) {
        let start = self.rest.take().map_or(start, |rest| rest.start);
        self.rest = Some(KeySpan { start, end: Some(end) });
    }

    /// The key of the last record that was read from the engine, unless it was handed out.
    pub(crate) fn last_ready(&self) -> Option<&Bytes> {
        self.ready.back().map(|(key, _)| key)
    }

    /// Of object records.
    pub(crate) fn of_objects(span: Span, phase: Phase) -> Pages {
        Pages { records_max: OBJECTS_PER_PAGE_MAX, ..Pages::of(span, phase) }
    }

    /// The next record; no value where the engine cannot read it, which was told.
    pub(crate) async fn next(
        &mut self,
        checking: &mut Checking<'_>,
    ) -> Result<Option<(Bytes, Option<Bytes>)>, ReadError> {
        while self.ready.is_empty() {
            let Some(span) = self.rest.take() else { return Ok(None) };
            self.fill(span, checking).await?;
        }
        Ok(self.ready.pop_front())
    }

    /// Whether everything that was read from the engine was handed out.
    pub(crate) fn is_read(&self) -> bool {
        self.ready.is_empty()
    }

    /// The key of the next record, if that has to be read from the engine first, and there is one.
    pub(crate) async fn key_of_next_page(&self, checking: &Checking<'_>) -> Result<Option<Bytes>, ReadError> {
        let Some(span) = self.rest.clone().filter(|_| self.is_read()) else { return Ok(None) };
        let first = checking.snapshot.first(span, Direction::Forward, false).await?;
        Ok(first.map(|(key, _)| key))
    }

    async fn fill(&mut self, span: KeySpan, checking: &mut Checking<'_>) -> Result<(), ReadError> {
        let mut scan = Scan {
            span,
            direction: Direction::Forward,
            records_max: self.records_max,
            bytes_max: checking.bytes_per_page.min(self.bytes_max),
            values: true,
        };
        let page = match checking.snapshot.scan(&scan).await {
            // One record that cannot be read hides all others of its page: they are read one by one.
            Err(ReadError::Corrupt(_)) => {
                scan.values = false;
                let page = checking.snapshot.scan(&scan).await?;
                self.rest = page.next;
                return self.fill_one_by_one(page.records, scan.span.end, checking).await;
            }
            page => page?,
        };
        let bytes = page.records.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum();
        checking.read_bytes += bytes;
        checking.observer.lock().read(self.phase, page.records.len() as u64, bytes);
        self.ready = page.records.into_iter().map(|(key, value)| (key, Some(value))).collect();
        self.rest = page.next;
        Ok(())
    }

    /// Reads the values of these keys until they are a page's worth; the others are of the rest then, which reaches to `end`.
    async fn fill_one_by_one(
        &mut self,
        keys: Vec<(Bytes, Bytes)>,
        end: Option<Bytes>,
        checking: &mut Checking<'_>,
    ) -> Result<(), ReadError> {
        let mut bytes = 0;
        for (key, _) in keys {
            if bytes >= checking.bytes_per_page.min(self.bytes_max).max(1) {
                self.rest = Some(KeySpan { start: key, end });
                break;
            }
            let value = checking.get(&key, self.phase).await?;
            bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
            self.ready.push_back((key, value));
        }
        checking.read_bytes += bytes as u64;
        checking.observer.lock().read(self.phase, self.ready.len() as u64, bytes as u64);
        Ok(())
    }
}

impl Checking<'_> {
    /// A record that a scan has named; none where it cannot be read, which is told the first time.
    async fn get(&mut self, key: &Bytes, phase: Phase) -> Result<Option<Bytes>, ReadError> {
        let (problem, text) = match self.snapshot.get(key).await {
            Ok(Some(value)) => return Ok(Some(value)),
            Ok(None) => (Problem::Missing, "the engine lists a record that it does not have".to_owned()),
            Err(ReadError::Corrupt(text)) => (Problem::Damaged, text),
            Err(error) => return Err(error),
        };
        if phase != Phase::Locating {
            self.found(Finding::new(problem, text).record(key));
        }
        Ok(None)
    }
}
