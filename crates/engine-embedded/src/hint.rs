//! Hint files: for a complete segment, the sorted list of the newest record of each key in it, so that a start
//! reads keys and positions only. A hint repeats what its segment says; one that is missing or damaged is made
//! again from the segment.

mod draft;

use std::io;

use base::{GivingWay, give_way};
use bytes::Bytes;

use crate::format::{
    FORMAT_VERSION, FrameKind, Record, RecordKind, SegmentHeader, hint_name, u32_at, u64_at,
};
use crate::fs::{File, Fs};
use crate::index::{INLINE_BYTES_MAX, put_varint, shared_len, take_varint};
use crate::log::TEMPORARY_SUFFIX;
use crate::walk::{Frame, WalkError, Walker, read_header};
pub(crate) use draft::{Draft, Drafted, Source};

const HINT_MAGIC: &[u8; 8] = b"ORLOPHNT";
const HINT_HEADER_LEN: usize = 48;
const BLOCK_HEADER_LEN: usize = 8;
/// A block is written when it has reached this size. Each has a checksum and can be read alone.
const BLOCK_BYTES: usize = 64 << 10;
/// The largest block that is believed: one entry may be larger than a block by its key.
const BLOCK_BYTES_MAX: usize = (1 << 30) + BLOCK_BYTES;
/// Less than a millisecond's worth. A hint takes tens of them, and a write that is woken on its core would wait for that (ADR 0036).
const COMPARISONS_PER_TURN: usize = 1 << 13;
/// How the name begins under which a hint is written before it is complete.
pub(crate) const HINT_PREFIX: &str = "hint-";

/// The newest record of a key in one segment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Item {
    pub(crate) key: Vec<u8>,
    pub(crate) seq: u64,
    pub(crate) kind: ItemKind<Bytes>,
}

/// What that record does. `V` is a value that the index has in place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ItemKind<V> {
    Put { offset: u32, value_len: u32, inline: Option<V> },
    Deletion { first: u32, last: u32 },
}

impl<V> Default for ItemKind<V> {
    fn default() -> ItemKind<V> {
        ItemKind::Deletion { first: 0, last: 0 }
    }
}

impl<V> ItemKind<V> {
    fn map<W>(self, value: impl FnOnce(V) -> W) -> ItemKind<W> {
        match self {
            ItemKind::Put { offset, value_len, inline } => {
                ItemKind::Put { offset, value_len, inline: inline.map(value) }
            }
            ItemKind::Deletion { first, last } => ItemKind::Deletion { first, last },
        }
    }
}

/// The newest record of each key in a segment, sorted. Packed: a segment may hold half a million records.
#[derive(Default)]
pub(crate) struct Items {
    /// Keys, each with its value behind it where the index has that in place.
    bytes: Vec<u8>,
    packed: Vec<Packed>,
}

struct Packed {
    /// Where its key begins in `bytes`. Less than a segment is long, and so are all places in one.
    start: u32,
    key_len: u32,
    seq: u64,
    /// Where the record is: of two with one number the later counts.
    position: u32,
    kind: ItemKind<()>,
}

impl Packed {
    fn key<'a>(&self, bytes: &'a [u8]) -> &'a [u8] {
        &bytes[self.start as usize..][..self.key_len as usize]
    }

    fn kind<'a>(&self, bytes: &'a [u8]) -> ItemKind<&'a [u8]> {
        let value_len = match self.kind {
            ItemKind::Put { value_len, .. } => value_len as usize,
            ItemKind::Deletion { .. } => 0,
        };
        self.kind.map(|()| &bytes[(self.start + self.key_len) as usize..][..value_len])
    }
}

impl Items {
    pub(crate) fn is_empty(&self) -> bool {
        self.packed.is_empty()
    }

    /// Replaces `item` by the one at this place; `false` when there is none.
    pub(crate) fn read(&self, at: usize, item: &mut Item) -> bool {
        let Some(packed) = self.packed.get(at) else { return false };
        item.key.clear();
        item.key.extend_from_slice(packed.key(&self.bytes));
        item.seq = packed.seq;
        item.kind = packed.kind(&self.bytes).map(Bytes::copy_from_slice);
        true
    }
}

/// The records of a segment, gathered frame by frame.
#[derive(Default)]
pub(crate) struct Gather(Items);

impl Gather {
    /// None yet, with room for records that fill so many [bytes](Gather::bytes), whatever the length of their keys.
    fn with_room(bytes: usize) -> Gather {
        let packed = Vec::with_capacity(bytes / size_of::<Packed>());
        Gather(Items { bytes: Vec::with_capacity(bytes), packed })
    }

    /// The memory that they fill.
    fn bytes(&self) -> usize {
        self.0.bytes.len() + size_of_val(self.0.packed.as_slice())
    }

    /// Adds the records of a frame.
    pub(crate) fn add(&mut self, frame: &Frame<'_>) -> Result<(), WalkError> {
        if !matches!(frame.header.kind, FrameKind::Batch | FrameKind::Relocation) {
            return Ok(());
        }
        let Items { bytes, packed } = &mut self.0;
        for_each_record(frame, |record, position| {
            let start = bytes.len() as u32;
            bytes.extend_from_slice(record.key);
            let kind = match record.kind {
                RecordKind::Put => {
                    let inline = (record.value.len() <= INLINE_BYTES_MAX)
                        .then(|| bytes.extend_from_slice(record.value));
                    ItemKind::Put { offset: position, value_len: record.value.len() as u32, inline }
                }
                RecordKind::Deletion => {
                    let (first, last) = record.covers();
                    ItemKind::Deletion { first, last }
                }
            };
            packed.push(Packed { start, key_len: record.key.len() as u32, seq: record.seq, position, kind });
        })
    }

    /// The newest record of each key, sorted.
    pub(crate) fn finish(self) -> Items {
        let Items { bytes, mut packed } = self.0;
        let mut giving_way = GivingWay::every(COMPARISONS_PER_TURN);
        // The newest first among equals, which are then dropped.
        packed.sort_unstable_by(|one, other| {
            giving_way.after(1);
            let newer = (other.seq, other.position).cmp(&(one.seq, one.position));
            one.key(&bytes).cmp(other.key(&bytes)).then(newer)
        });
        packed.dedup_by(|later, kept| {
            giving_way.after(1);
            later.key(&bytes) == kept.key(&bytes)
        });
        Items { bytes, packed }
    }
}

/// Hands each record of a frame to `each`, with its position in the segment.
pub(crate) fn for_each_record<'a>(
    frame: &Frame<'a>,
    mut each: impl FnMut(Record<'a>, u32),
) -> Result<(), WalkError> {
    let mut at = 0;
    let body: &'a [u8] = frame.body;
    for _ in 0..frame.header.count {
        let position = frame.body_start + at as u64;
        match (Record::decode_unchecked(&body[at..]), u32::try_from(position)) {
            (Ok((record, _)), _) if record.seq > frame.header.seq => {
                return Err(WalkError::Bad {
                    offset: position,
                    reason: "a record was committed later than its frame was written",
                });
            }
            (Ok((record, len)), Ok(offset)) => {
                each(record, offset);
                at += len;
            }
            (Err(damage), _) => return Err(WalkError::Bad { offset: position, reason: damage.0 }),
            (_, Err(_)) => {
                return Err(WalkError::Bad {
                    offset: position,
                    reason: "a record lies beyond the largest segment",
                });
            }
        }
    }
    Ok(())
}

/// What a hint says about its segment as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Summary {
    pub(crate) header: SegmentHeader,
    /// Where the segment ends.
    pub(crate) end: u64,
    /// The number of its last frame.
    pub(crate) last_seq: u64,
}

/// Reads and checks all of a complete segment, for which there is no draft.
pub(crate) fn read_segment(file: &dyn File) -> Result<Drafted, WalkError> {
    let header = read_header(file)?;
    let mut walker = Walker::new(file, header).map_err(WalkError::Io)?;
    let mut records = draft::room_for(file.len().map_err(WalkError::Io)?);
    while let Some(frame) = walker.next_of_sealed()? {
        records.add(&frame)?;
    }
    Ok(Drafted { summary: Summary { header, end: walker.at, last_seq: walker.seq - 1 }, records })
}

/// Writes the hint of a segment.
pub(crate) fn write(fs: &dyn Fs, summary: &Summary, items: &Items) -> io::Result<()> {
    let name = format!("{HINT_PREFIX}{}{TEMPORARY_SUFFIX}", summary.header.segment);
    let file = fs.create(&name)?;
    let written = write_to(file.as_ref(), summary, items);
    drop(file);
    if let Err(error) = written {
        let _ = fs.remove(&name);
        return Err(error);
    }
    // Not fsynced: after a power loss its checksums tell, and it is made again.
    fs.rename(&name, &hint_name(summary.header.segment))
}

fn write_to(file: &dyn File, summary: &Summary, Items { bytes, packed }: &Items) -> io::Result<()> {
    let mut header = [0; HINT_HEADER_LEN];
    header[..8].copy_from_slice(HINT_MAGIC);
    header[8..12].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
    header[12..16].copy_from_slice(&summary.header.segment.to_le_bytes());
    header[16..20].copy_from_slice(&summary.header.salt.to_le_bytes());
    header[20..28].copy_from_slice(&summary.end.to_le_bytes());
    header[28..36].copy_from_slice(&summary.last_seq.to_le_bytes());
    header[36..44].copy_from_slice(&(packed.len() as u64).to_le_bytes());
    let crc = crc32fast::hash(&header[..44]);
    header[44..].copy_from_slice(&crc.to_le_bytes());
    file.write_all_at(&header, 0)?;
    let mut at = HINT_HEADER_LEN as u64;
    let mut block = vec![0; BLOCK_HEADER_LEN];
    let mut key: &[u8] = &[];
    for item in packed {
        encode(&mut block, (key, item.key(bytes)), item.seq, item.kind(bytes));
        key = item.key(bytes);
        if block.len() >= BLOCK_BYTES {
            at = write_block(file, at, &mut block)?;
            key = &[];
            give_way();
        }
    }
    if block.len() > BLOCK_HEADER_LEN {
        write_block(file, at, &mut block)?;
    }
    Ok(())
}

fn write_block(file: &dyn File, at: u64, block: &mut Vec<u8>) -> io::Result<u64> {
    let (header, body) = block.split_at_mut(BLOCK_HEADER_LEN);
    header[..4].copy_from_slice(&(body.len() as u32).to_le_bytes());
    header[4..].copy_from_slice(&crc32fast::hash(body).to_le_bytes());
    file.write_all_at(block, at)?;
    let end = at + block.len() as u64;
    block.truncate(BLOCK_HEADER_LEN);
    Ok(end)
}

fn encode(out: &mut Vec<u8>, (before, key): (&[u8], &[u8]), seq: u64, kind: ItemKind<&[u8]>) {
    let shared = shared_len(before, key);
    put_varint(out, shared as u64);
    put_varint(out, (key.len() - shared) as u64);
    out.extend_from_slice(&key[shared..]);
    put_varint(out, seq);
    match kind {
        ItemKind::Deletion { first, last } => {
            put_varint(out, 0);
            put_varint(out, u64::from(first));
            put_varint(out, u64::from(last));
        }
        ItemKind::Put { offset, value_len, inline } => {
            put_varint(out, if inline.is_some() { 2 } else { 1 });
            put_varint(out, u64::from(offset));
            put_varint(out, u64::from(value_len));
            if let Some(value) = inline {
                out.extend_from_slice(value);
            }
        }
    }
}

/// Why a hint cannot be used.
#[derive(Debug)]
pub(crate) struct BadHint;

/// Reads a hint item by item. It opens the file for each block: those of all segments are read side by side, and a start must not
/// need more open files than the store had when it ran.
pub(crate) struct HintReader {
    segment: u32,
    len: u64,
    at: u64,
    items_left: u64,
    block: Vec<u8>,
    block_at: usize,
    key: Vec<u8>,
    /// The last key of the block before; none before the first.
    last_of_block: Option<Vec<u8>>,
}

/// Opens the hint of the segment with this header.
pub(crate) fn open(fs: &dyn Fs, header: SegmentHeader) -> Result<(Summary, HintReader), BadHint> {
    let file = fs.open(&hint_name(header.segment)).map_err(|_| BadHint)?;
    let mut bytes = [0; HINT_HEADER_LEN];
    file.read_exact_at(&mut bytes, 0).map_err(|_| BadHint)?;
    let matches = &bytes[..8] == HINT_MAGIC
        && crc32fast::hash(&bytes[..44]) == u32_at(&bytes, 44)
        && u32_at(&bytes, 8) == FORMAT_VERSION
        && u32_at(&bytes, 12) == header.segment
        && u32_at(&bytes, 16) == header.salt;
    if !matches {
        return Err(BadHint);
    }
    let summary = Summary { header, end: u64_at(&bytes, 20), last_seq: u64_at(&bytes, 28) };
    let reader = HintReader {
        len: file.len().map_err(|_| BadHint)?,
        segment: header.segment,
        at: HINT_HEADER_LEN as u64,
        items_left: u64_at(&bytes, 36),
        block: Vec::new(),
        block_at: 0,
        key: Vec::new(),
        last_of_block: None,
    };
    Ok((summary, reader))
}

impl HintReader {
    /// Replaces `item` by the next one; `false` when there is none.
    pub(crate) fn next(&mut self, fs: &dyn Fs, item: &mut Item) -> Result<bool, BadHint> {
        if self.items_left == 0 {
            return Ok(false);
        }
        if self.block_at == self.block.len() {
            if !self.block.is_empty() {
                self.last_of_block = Some(std::mem::take(&mut self.key));
            }
            self.read_block(fs)?;
        }
        let mut bytes = &self.block[self.block_at..];
        let shared = take_varint(&mut bytes) as usize;
        let suffix = take(&mut bytes)?;
        // Each key once, in order: the merge of the hints, and with it every search, goes by that.
        let ascends = match (self.block_at, &self.last_of_block) {
            (0, Some(last)) => suffix > last.as_slice(),
            (0, None) => true,
            _ => self.key.get(shared..).is_some_and(|before| suffix > before),
        };
        if shared > self.key.len() || !ascends {
            return Err(BadHint);
        }
        self.key.truncate(shared);
        self.key.extend_from_slice(suffix);
        item.key.clear();
        item.key.extend_from_slice(&self.key);
        item.seq = take_varint(&mut bytes);
        let kind = take_varint(&mut bytes);
        let mut number = || u32::try_from(take_varint(&mut bytes)).map_err(|_| BadHint);
        let (first, second) = (number()?, number()?);
        item.kind = match kind {
            0 => ItemKind::Deletion { first, last: second },
            1 => ItemKind::Put { offset: first, value_len: second, inline: None },
            2 => {
                let (value, rest) = bytes.split_at_checked(second as usize).ok_or(BadHint)?;
                bytes = rest;
                let inline = Some(Bytes::copy_from_slice(value));
                ItemKind::Put { offset: first, value_len: second, inline }
            }
            _ => return Err(BadHint),
        };
        self.block_at = self.block.len() - bytes.len();
        self.items_left -= 1;
        Ok(true)
    }

    fn read_block(&mut self, fs: &dyn Fs) -> Result<(), BadHint> {
        let file = fs.open(&hint_name(self.segment)).map_err(|_| BadHint)?;
        let mut header = [0; BLOCK_HEADER_LEN];
        file.read_exact_at(&mut header, self.at).map_err(|_| BadHint)?;
        let len = u32_at(&header, 0) as usize;
        let start = self.at + BLOCK_HEADER_LEN as u64;
        if len == 0 || len > BLOCK_BYTES_MAX || start + len as u64 > self.len {
            return Err(BadHint);
        }
        self.block.resize(len, 0);
        file.read_exact_at(&mut self.block, start).map_err(|_| BadHint)?;
        if crc32fast::hash(&self.block) != u32_at(&header, 4) {
            return Err(BadHint);
        }
        self.at = start + len as u64;
        // The system reads nothing ahead for a file that was just opened, and the merge would wait twice for each block.
        file.will_read(self.at..self.at + 2 * BLOCK_BYTES as u64);
        self.block_at = 0;
        Ok(())
    }
}

fn take<'a>(bytes: &mut &'a [u8]) -> Result<&'a [u8], BadHint> {
    let len = take_varint(bytes) as usize;
    let (taken, rest) = bytes.split_at_checked(len).ok_or(BadHint)?;
    *bytes = rest;
    Ok(taken)
}
