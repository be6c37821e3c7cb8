use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use base::give_way;
use bytes::Bytes;
use engine::{ReadError, Scan, ScanPage, Snapshot};

use crate::queue::Request;
use crate::read::{Files, Memory, Reach, Wanted, in_order};
use crate::shared::{FORGET_STEP, Shared};
use crate::state::Found;

/// Entries that are looked at under one hold of the lock.
const LOOKS_MAX: usize = 512;
/// Values, and their bytes, that are read before others have their turn.
const VALUES_DIRECT_MAX: usize = 64;
const BYTES_DIRECT_MAX: usize = 256 << 10;
/// If that takes longer, the disk is asked, though the file system has not said so.
const DIRECT_TIME_MAX: Duration = Duration::from_millis(2);

/// A view of the batches up to one of them.
pub(crate) struct EmbeddedSnapshot {
    shared: Arc<Shared>,
    at: u64,
    reach: Reach,
}

impl EmbeddedSnapshot {
    pub(crate) fn open(shared: &Arc<Shared>) -> Result<EmbeddedSnapshot, ReadError> {
        let mut state = shared.state.write();
        if let Some(reason) = &state.closed {
            return Err(ReadError::Closed(reason.clone()));
        }
        let at = state.open_snapshot();
        drop(state);
        Ok(EmbeddedSnapshot { shared: shared.clone(), at, reach: Reach::Around })
    }
}

/// The values of `keys` as of the batch `at`, which a snapshot holds; without one, each as it is when it is looked up.
pub(crate) async fn get_many(
    shared: &Arc<Shared>,
    keys: &[Bytes],
    at: Option<u64>,
    reach: Reach,
) -> Result<Vec<Option<Bytes>>, ReadError> {
    let (files, wanted) = look_up(shared, keys, at)?;
    let put = |slots: &mut Vec<Option<Bytes>>, slot: usize, value| slots[slot] = Some(value);
    let memory = if at.is_none() { Memory::Shared } else { Memory::Own };
    read(shared, (files, wanted), (memory, reach), vec![None; keys.len()], put).await
}

/// Looks up keys, a bounded number under each hold of the lock.
fn look_up(shared: &Shared, keys: &[Bytes], at: Option<u64>) -> Result<(Files, Vec<Wanted>), ReadError> {
    let mut files = Files::default();
    let mut wanted = Vec::with_capacity(keys.len());
    for (chunk_number, chunk) in keys.chunks(LOOKS_MAX).enumerate() {
        let state = shared.state.read();
        if let Some(reason) = &state.closed {
            return Err(ReadError::Closed(reason.clone()));
        }
        // The index may have a part of the batch behind it.
        let mut get = state.getter(at.unwrap_or(state.applied));
        for (number, key) in chunk.iter().enumerate() {
            if let Some(entry) = get(key) {
                files.keep(&state, &entry);
                wanted.push(Wanted { key: key.clone(), entry, slot: chunk_number * LOOKS_MAX + number });
            }
        }
    }
    Ok((files, wanted))
}

/// Reads values: here in portions, as long as the system has the files in memory, because what another thread has read is not in
/// this one's cache; the rest on a thread for blocking work, so that nobody else waits for the disk.
async fn read<T: Send + 'static>(
    shared: &Arc<Shared>,
    (files, wanted): (Files, Vec<Wanted>),
    (memory, reach): (Memory, Reach),
    mut slots: T,
    put: fn(&mut T, usize, Bytes),
) -> Result<T, ReadError> {
    let wanted = in_order(wanted, |slot, value| put(&mut slots, slot, value));
    let clock = &shared.config.clock;
    let mut done = 0;
    loop {
        let end = done + portion(&wanted[done..]);
        let begun = clock.now();
        done += files.read_cached(shared.fs.as_ref(), &wanted[done..end], memory, |slot, value| {
            put(&mut slots, slot, value)
        })?;
        if done == wanted.len() {
            return Ok(slots);
        }
        if done < end || clock.now().saturating_sub(begun) > DIRECT_TIME_MAX {
            break;
        }
        tokio::task::yield_now().await;
        give_way();
    }
    let (fs, disk, records) = (shared.fs.clone(), shared.disk.clone(), wanted.len() - done);
    let rest = move || {
        files
            .read(fs.as_ref(), &disk, &wanted[done..], (memory, reach), |slot, value| {
                put(&mut slots, slot, value)
            })
            .map(|()| slots)
    };
    shared.disk.turns.read(records, rest).await
}

/// How many of these values are read before others have their turn.
fn portion(wanted: &[Wanted]) -> usize {
    let mut bytes = 0;
    let fit = wanted.iter().take(VALUES_DIRECT_MAX).take_while(|wanted| {
        bytes += wanted.entry.value_len as usize;
        bytes <= BYTES_DIRECT_MAX
    });
    fit.count().max(1).min(wanted.len())
}

impl Drop for EmbeddedSnapshot {
    fn drop(&mut self) {
        let mut state = self.shared.state.write();
        state.close_snapshot(self.at);
        state.forget(FORGET_STEP);
        let rest = state.can_forget();
        let keeps_retired = state.keeps_retired();
        drop(state);
        if keeps_retired {
            // That waits for the disk, and this may be a thread of the runtime.
            self.shared.signals.give_back();
        }
        if rest {
            // Much was pinned: the writer thread forgets it in steps. A closed engine need not.
            let _ = self.shared.queue.push(Request::Forget);
        }
    }
}

#[async_trait]
impl Snapshot for EmbeddedSnapshot {
    async fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        let key = Bytes::copy_from_slice(key);
        let found = look_up(&self.shared, std::slice::from_ref(&key), Some(self.at))?;
        read(&self.shared, found, (Memory::Own, self.reach), None, |slot, _, value| *slot = Some(value)).await
    }

    async fn get_many(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, ReadError> {
        get_many(&self.shared, keys, Some(self.at), self.reach).await
    }

    async fn scan(&self, scan: &Scan) -> Result<ScanPage, ReadError> {
        let mut page = Page::new(scan);
        let mut span = Some(scan.span.clone());
        while let Some(rest) = span.take() {
            // A page bounds what is found, not what lies between.
            tokio::task::coop::consume_budget().await;
            let state = self.shared.state.read();
            if let Some(reason) = &state.closed {
                return Err(ReadError::Closed(reason.clone()));
            }
            let room = scan.records_max.max(1) - page.found.len();
            let step = state.scan(self.at, &rest, scan.direction, (room.min(LOOKS_MAX), LOOKS_MAX));
            let mut full = false;
            for found in step.found {
                if !page.takes(&found) {
                    page.next = Some(page.rest_from(&found.key));
                    full = true;
                    break;
                }
                if scan.values {
                    page.files.keep(&state, &found.entry);
                }
                page.add(found);
            }
            drop(state);
            if full {
                break;
            }
            if page.found.len() >= scan.records_max.max(1) {
                page.next = step.rest;
                break;
            }
            span = step.rest;
        }
        self.fill(page).await
    }

    fn forgo_read_around(&mut self) {
        self.reach = Reach::Exact;
    }
}

/// A page that is being gathered.
struct Page<'a> {
    scan: &'a Scan,
    files: Files,
    found: Vec<Found>,
    bytes: usize,
    next: Option<engine::KeySpan>,
}

impl<'a> Page<'a> {
    fn new(scan: &'a Scan) -> Page<'a> {
        Page { scan, files: Files::default(), found: Vec::new(), bytes: 0, next: None }
    }

    fn size(&self, found: &Found) -> usize {
        found.key.len() + if self.scan.values { found.entry.value_len as usize } else { 0 }
    }

    /// Whether the page has room for a record: always for the first, then while the bytes allow it.
    fn takes(&self, found: &Found) -> bool {
        self.found.is_empty() || self.bytes + self.size(found) <= self.scan.bytes_max
    }

    fn add(&mut self, found: Found) {
        self.bytes += self.size(&found);
        self.found.push(found);
    }

    /// The span from the record `key`, which did not fit, to the end of the scan.
    fn rest_from(&self, key: &Bytes) -> engine::KeySpan {
        let span = &self.scan.span;
        match self.scan.direction {
            engine::Direction::Forward => engine::KeySpan { start: key.clone(), end: span.end.clone() },
            engine::Direction::Backward => {
                engine::KeySpan { start: span.start.clone(), end: Some(engine::successor(key)) }
            }
        }
    }
}

impl EmbeddedSnapshot {
    /// Reads the values of a gathered page.
    async fn fill(&self, page: Page<'_>) -> Result<ScanPage, ReadError> {
        let Page { scan, files, found, next, .. } = page;
        let records = found.iter().map(|found| (found.key.clone(), Bytes::new())).collect();
        if !scan.values {
            return Ok(ScanPage { records, next });
        }
        let wanted = found
            .into_iter()
            .enumerate()
            .map(|(slot, Found { key, entry })| Wanted { key, entry, slot })
            .collect();
        let put = |records: &mut Vec<(Bytes, Bytes)>, slot: usize, value| records[slot].1 = value;
        let records = read(&self.shared, (files, wanted), (Memory::Own, self.reach), records, put).await?;
        Ok(ScanPage { records, next })
    }
}
