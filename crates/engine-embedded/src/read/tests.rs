//! What the disk is asked, counted.

use std::collections::BTreeSet;

use base::ManualClock;
use engine::Engine;
use parking_lot::Mutex;

use super::disk::{ASKED_MAX, STRETCH_BYTES, STRETCHES_PERIOD, UNSEEN_MAX};
use super::turns::DISK_READS_MAX;
use super::*;
use crate::format::FrameWriter;
use crate::fs::sim::SimFs;
use crate::tests::{open, put};

const PAGE: u64 = 4096;
const RECORDS: usize = 2000;
/// A list comes in so many pieces, each from all over the file.
const PIECES: usize = 20;

/// The system's cache of a file, over a disk that is done with a read when somebody waits for it.
#[derive(Default)]
struct Cache {
    /// Those that it has, or that are on their way.
    pages: BTreeSet<u64>,
    under_way: Vec<Vec<u64>>,
    most_under_way: usize,
    reads: u64,
}

fn pages(bytes: Range<u64>) -> Range<u64> {
    bytes.start / PAGE..bytes.end.div_ceil(PAGE)
}

impl Cache {
    fn ask(&mut self, pages: Range<u64>) {
        let missing: Vec<u64> = pages.filter(|page| self.pages.insert(*page)).collect();
        for read in missing.chunk_by(|page, next| page + 1 == *next) {
            self.reads += 1;
            self.under_way.push(read.to_vec());
        }
        self.most_under_way = self.most_under_way.max(self.under_way.len());
    }
}

struct Cold {
    bytes: Vec<u8>,
    cache: Mutex<Cache>,
}

impl File for Cold {
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let (pages, mut cache) = (pages(offset..offset + buffer.len() as u64), self.cache.lock());
        cache.ask(pages.clone());
        cache.under_way.retain(|read| !read.iter().any(|page| pages.contains(page)));
        let bytes = self.bytes.get(offset as usize..offset as usize + buffer.len());
        buffer.copy_from_slice(bytes.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn read_cached_at(&self, buffer: &mut [u8], offset: u64) -> bool {
        let pages = pages(offset..offset + buffer.len() as u64);
        self.cache.lock().ask(pages.clone());
        let waits = self.cache.lock().under_way.iter().flatten().any(|page| pages.contains(page));
        !waits && self.read_exact_at(buffer, offset).is_ok()
    }

    fn tells_of_waiting(&self) -> bool {
        true
    }

    fn will_read(&self, bytes: Range<u64>) {
        self.cache.lock().ask(pages(bytes));
    }

    fn write_all_at(&self, _: &[u8], _: u64) -> io::Result<()> {
        unreachable!()
    }

    fn sync_data(&self) -> io::Result<()> {
        unreachable!()
    }

    fn sync_all(&self) -> io::Result<()> {
        unreachable!()
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        unreachable!()
    }

    fn allocate(&self, _: u64) -> io::Result<()> {
        unreachable!()
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.bytes.len() as u64)
    }
}

struct Segment {
    file: Arc<Cold>,
    entries: Vec<Entry>,
    clock: ManualClock,
    disk: Disk,
}

fn value(number: usize) -> Vec<u8> {
    (number as u64).to_le_bytes().repeat(256)
}

impl Segment {
    fn new() -> Segment {
        let (mut bytes, clock) = (Vec::new(), ManualClock::default());
        let mut frame = FrameWriter::begin(&mut bytes);
        let write = |value: Vec<u8>| {
            let offset = frame.record(Record { kind: RecordKind::Put, seq: 1, key: b"k", value: &value });
            Entry {
                segment: 1,
                offset: offset as u32,
                value_len: value.len() as u32,
                oldest: 1,
                inline: None,
            }
        };
        let entries = (0..RECORDS).map(value).map(write).collect();
        let file = Arc::new(Cold { bytes, cache: Mutex::default() });
        Segment { file, entries, disk: Disk::new(Arc::new(clock.clone())), clock }
    }

    /// Reads these records at once, and checks them.
    fn read(&self, numbers: impl Iterator<Item = usize> + Clone) {
        let want = |slot: usize| Wanted { key: "k".into(), entry: self.entries[slot].clone(), slot };
        let (wanted, mut got): (Vec<_>, _) = (numbers.clone().map(want).collect(), Vec::new());
        let files = Files([(1, self.file.clone() as Arc<dyn File>)].into_iter().collect());
        let put = |slot, value: Bytes| got.push((slot, value.to_vec()));
        files.read(&SimFs::default(), &self.disk, &wanted, (Memory::Own, Reach::Around), put).unwrap();
        got.sort();
        assert!(got.into_iter().eq(numbers.map(|number| (number, value(number)))));
    }

    /// Empties the cache, and returns it as it was.
    fn evict(&self) -> Cache {
        std::mem::take(&mut self.file.cache.lock())
    }
}

#[test]
fn a_list_costs_a_read_for_each_stretch_and_not_for_each_record() {
    let segment = Segment::new();
    (0..PIECES).for_each(|piece| segment.read((piece..RECORDS).step_by(PIECES)));
    let stretches = segment.file.len().unwrap().div_ceil(STRETCH_BYTES);
    assert!(segment.evict().reads <= stretches + 2 * stretches.div_ceil(UNSEEN_MAX + 1));
}

#[test]
fn a_get_reads_its_record_alone() {
    let segment = Segment::new();
    segment.read(0..1);
    assert_eq!(segment.evict().pages.len(), 1);
}

#[test]
fn what_the_system_did_not_keep_is_not_read_around_again_for_a_while() {
    let segment = Segment::new();
    let pages_of_a_piece = || {
        segment.read((0..RECORDS).step_by(PIECES));
        segment.evict().pages.len()
    };
    let (around, alone) = (pages_of_a_piece(), pages_of_a_piece());
    assert!(alone <= 2 * RECORDS / PIECES && around > 4 * alone, "{around} {alone}");
    segment.clock.advance(STRETCHES_PERIOD);
    assert_eq!(pages_of_a_piece(), around);
}

#[test]
fn readers_share_a_short_queue_at_the_disk() {
    for (readers, share) in [(1, ASKED_MAX), (2, ASKED_MAX / 2), (DISK_READS_MAX, 1)] {
        let segment = Segment::new();
        let _turns = segment.disk.turns.of_all.try_acquire_many(readers as u32).unwrap();
        segment.read((0..RECORDS).step_by(100));
        // One place in eight is three reads.
        let most = segment.evict().most_under_way;
        assert!((share..=share + 2).contains(&most), "{readers}: {most}");
    }
}

#[test]
fn what_is_in_memory_takes_no_place_in_that_queue() {
    let segment = Segment::new();
    segment.read(0..RECORDS);
    let mut cache = Cache { pages: segment.evict().pages, ..Cache::default() };
    cache.pages.retain(|page| page % 50 != 0);
    *segment.file.cache.lock() = cache;
    segment.read((0..RECORDS).step_by(3));
    assert_eq!(segment.evict().most_under_way, ASKED_MAX);
}

/// As in a store that has run for a while: the system has forgotten the dead versions between those that live.
#[test]
fn one_miss_does_not_read_around_all_that_is_in_memory() {
    let segment = Segment::new();
    let live = (0..RECORDS).step_by(40);
    live.clone().skip(1).for_each(|number| segment.read(number..=number));
    let before = segment.file.cache.lock().pages.len();
    segment.read(live);
    let cache = segment.evict();
    assert!((cache.pages.len() - before) as u64 * PAGE <= (UNSEEN_MAX + 1) * STRETCH_BYTES);
    assert!(cache.under_way.is_empty(), "what is around was not waited for");
}

#[tokio::test]
async fn a_snapshot_can_do_without_what_is_around() {
    let fs = SimFs::default();
    let engine = open(&fs).unwrap();
    let mut keys = Vec::new();
    for key in (0..LIST_RECORDS_MIN).map(|number| number.to_string()) {
        engine.commit(put(&key, value(0))).await.unwrap();
        keys.push(Bytes::from(key));
    }
    fs.faults(|faults| faults.uncached = Some((0, std::thread::current().id())));
    let mut sparing = engine.snapshot().await.unwrap();
    sparing.forgo_read_around();
    sparing.get_many(&keys).await.unwrap();
    assert!(fs.take_announced() < STRETCH_BYTES);
    engine.snapshot().await.unwrap().get_many(&keys).await.unwrap();
    assert!(fs.take_announced() >= STRETCH_BYTES);
}
