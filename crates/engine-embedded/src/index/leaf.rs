use std::cmp::{Ordering, Reverse};
use std::hint::black_box;
use std::ops::{BitXor, Range};

use base::{fit, fit_if_sparse, make_room};

use super::entry::{put_varint, take_varint};

/// A leaf is split when it has more rows: a search steps over half of them.
pub(super) const LEAF_ROWS_MAX: usize = 128;
/// And when it has more bytes: a change moves half of them. Each leaf takes some 200 beside its rows.
pub(super) const LEAF_BYTES_MAX: usize = 4 << 10;
/// A first key of more than a quarter of that does not count, up to so many bytes: else each of its versions would have a leaf, and
/// all of the key there. A scan backwards writes the keys of a leaf out.
const UNCOUNTED_KEY_BYTES_MAX: usize = 16 << 10;

/// A sorted run of keys, each with opaque bytes (its payload), front-coded as in a block of LevelDB: a row has only that part of its
/// key in which it differs from the one before. Of the versions of an object that is the end of the revision.
#[derive(Debug, Default)]
pub(super) struct Leaf {
    data: Vec<u8>,
    len: usize,
}

/// As it is stored: `shared` and the two lengths as varints, then the bytes.
#[derive(Clone, Copy)]
struct Row<'a> {
    /// How many bytes the key begins with as the one before does: all of them, which a search relies on.
    shared: usize,
    suffix: &'a [u8],
    payload: &'a [u8],
}

impl<'a> Row<'a> {
    fn new(key: &'a [u8], shared: usize, payload: &'a [u8]) -> Row<'a> {
        Row { shared, suffix: &key[shared..], payload }
    }

    /// It is all that a step of a search does.
    #[inline(always)]
    fn take(bytes: &mut &'a [u8]) -> Option<Row<'a>> {
        let (&[shared, suffix_len, payload_len], rest) = bytes.split_first_chunk()?;
        let ([shared, suffix_len, payload_len], rest) = match (shared | suffix_len | payload_len) < 0x80 {
            true => ([shared.into(), suffix_len.into(), payload_len.into()], rest),
            false => Row::long_numbers(bytes),
        };
        *bytes = rest;
        Some(Row { shared, suffix: bytes.split_off(..suffix_len)?, payload: bytes.split_off(..payload_len)? })
    }

    #[cold]
    fn long_numbers(mut bytes: &[u8]) -> ([usize; 3], &[u8]) {
        (std::array::from_fn(|_| take_varint(&mut bytes) as usize), bytes)
    }

    fn put(self, out: &mut Vec<u8>) {
        for number in [self.shared, self.suffix.len(), self.payload.len()] {
            put_varint(out, number as u64);
        }
        out.extend_from_slice(self.suffix);
        out.extend_from_slice(self.payload);
    }
}

/// Where a key is in a leaf, or would be, until that is changed.
#[derive(Clone, Copy)]
pub(super) struct Place {
    /// Where the first row begins whose key is not below it.
    start: usize,
    /// What it shares with the key before, and with that of this row.
    with_before: usize,
    with_row: usize,
    is_found: bool,
}

/// Goes through the rows of one leaf.
#[derive(Default)]
pub(super) struct Cursor {
    /// Where the next row begins.
    next: usize,
    /// Of the row that it has come to.
    pub(super) key: Vec<u8>,
}

impl Cursor {
    pub(super) fn is_behind(&self, leaf: &Leaf) -> bool {
        self.next == leaf.data.len()
    }

    /// Goes to the next row, and returns its payload.
    pub(super) fn advance<'a>(&mut self, leaf: &'a Leaf) -> Option<&'a [u8]> {
        let (row, end) = leaf.row_at(self.next)?;
        self.key.truncate(row.shared);
        self.key.extend_from_slice(row.suffix);
        self.next = end;
        Some(row.payload)
    }
}

impl Leaf {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Bytes of memory that the leaf takes.
    pub(super) fn memory(&self) -> usize {
        size_of::<Leaf>() + self.data.capacity()
    }

    /// How full it is, by its rows or by its bytes: a full one has [`LEAF_BYTES_MAX`].
    pub(super) fn weight(&self) -> usize {
        let first_len = self.row_at(0).map_or(0, |(first, _)| first.suffix.len());
        let uncounted =
            if first_len > LEAF_BYTES_MAX / 4 { first_len.min(UNCOUNTED_KEY_BYTES_MAX) } else { 0 };
        (self.data.len() - uncounted).max(self.len * (LEAF_BYTES_MAX / LEAF_ROWS_MAX))
    }

    /// The row that begins here, and where it ends.
    fn row_at(&self, start: usize) -> Option<(Row<'_>, usize)> {
        let mut rest = &self.data[start..];
        Some((Row::take(&mut rest)?, self.data.len() - rest.len()))
    }

    /// Has the processor fetch the whole leaf. These loads do not wait for one another, as each step of a search does for the one before.
    pub(super) fn prefetch(&self) {
        const CACHE_LINE_BYTES: usize = 64;
        black_box(self.data.iter().step_by(CACHE_LINE_BYTES).fold(0_u8, BitXor::bitxor));
    }

    /// No key is put together for this. A row that shares more with the key before it than `key` does is below `key`, as that one is;
    /// one that shares less is above. Only the others are compared.
    pub(super) fn find(&self, key: &[u8]) -> Place {
        let (mut rest, mut with_before) = (self.data.as_slice(), 0);
        loop {
            let start = self.data.len() - rest.len();
            let here = move |with_row, is_found| Place { start, with_before, with_row, is_found };
            let Some(row) = Row::take(&mut rest) else { return here(0, false) };
            if row.shared < with_before {
                return here(row.shared, false);
            }
            if row.shared == with_before {
                let more = shared_len(row.suffix, &key[with_before..]);
                match row.suffix.get(more).cmp(&key.get(with_before + more)) {
                    Ordering::Less => with_before += more,
                    order => return here(with_before + more, order.is_eq()),
                }
            }
        }
    }

    /// The payload of the key that was looked for, if it is there.
    pub(super) fn payload(&self, place: Place) -> Option<&[u8]> {
        self.row_at(place.start).filter(|_| place.is_found).map(|(row, _)| row.payload)
    }

    /// Whether the key that was looked for lies behind all.
    pub(super) fn is_end(&self, place: Place) -> bool {
        place.start == self.data.len()
    }

    /// Before the first row whose key is not below `key`.
    pub(super) fn cursor_at(&self, key: &[u8]) -> Cursor {
        let place = self.find(key);
        Cursor { next: place.start, key: key[..place.with_before].to_vec() }
    }

    /// Sets the payload of `key`, whose place this is. `room` is for putting rows together.
    pub(super) fn set(&mut self, place: Place, key: &[u8], payload: &[u8], room: &mut Vec<u8>) {
        room.clear();
        Row::new(key, place.with_before, payload).put(room);
        let there = self.row_at(place.start);
        if let Some((next, _)) = there.filter(|_| !place.is_found) {
            Row { shared: place.with_row, suffix: &next.suffix[place.with_row - next.shared..], ..next }
                .put(room);
        }
        self.splice(place.start..there.map_or(place.start, |(_, end)| end), room);
        self.len += usize::from(!place.is_found);
    }

    /// Removes the key that was looked for, if it is there.
    pub(super) fn remove(&mut self, place: Place, room: &mut Vec<u8>) {
        let Some((row, mut end)) = self.row_at(place.start).filter(|_| place.is_found) else { return };
        room.clear();
        if let Some((next, its_end)) = self.row_at(end).filter(|(next, _)| next.shared > row.shared) {
            // It inherits what it had left to this row.
            let suffix = [&row.suffix[..next.shared - row.shared], next.suffix].concat();
            Row { shared: row.shared, suffix: &suffix, ..next }.put(room);
            end = its_end;
        }
        self.splice(place.start..end, room);
        self.len -= 1;
        fit_if_sparse(&mut self.data);
    }

    /// Puts `rows` in the place of these bytes.
    fn splice(&mut self, old: Range<usize>, rows: &[u8]) {
        let (old_len, end) = (self.data.len(), old.start + rows.len());
        let new_len = old_len - old.len() + rows.len();
        make_room(&mut self.data, new_len.saturating_sub(old_len));
        self.data.resize(new_len.max(old_len), 0);
        self.data.copy_within(old.end..old_len, end);
        self.data.truncate(new_len);
        self.data[old.start..end].copy_from_slice(rows);
    }

    /// Adds a key behind the `last` one, which is empty where there is none.
    pub(super) fn push(&mut self, last: &[u8], key: &[u8], payload: &[u8]) {
        Row::new(key, shared_len(last, key), payload).put(&mut self.data);
        self.len += 1;
    }

    /// Splits off the rows from one of those with these numbers on, but not the first one; nothing where there is none. Returns them with
    /// a key that separates the two: greater than all that stay, at most the first that goes.
    ///
    /// It splits where keys differ soonest (Bayer and Unterauer, "Prefix B-trees"): that key is short, and an object's records stay together.
    pub(super) fn split(&mut self, among: Range<usize>) -> Option<(Vec<u8>, Leaf)> {
        let mut rest = self.data.as_slice();
        let rows =
            std::iter::from_fn(|| Row::take(&mut rest)).enumerate().take(among.end).skip(among.start.max(1));
        let (at, Row { shared, .. }) = rows.min_by_key(|(at, row)| (row.shared, Reverse(*at)))?;
        let mut cursor = self.cursor_behind(at);
        let end = cursor.next;
        let payload = cursor.advance(self)?;
        let mut upper = Leaf { data: Vec::new(), len: self.len - at };
        upper.extend(Row::new(&cursor.key, 0, payload), &self.data[cursor.next..]);
        *self = Leaf { data: self.data[..end].to_vec(), len: at };
        cursor.key.truncate(shared + 1);
        Some((cursor.key, upper))
    }

    /// Appends all rows of `next`, which sort behind this leaf's.
    pub(super) fn join(&mut self, next: &Leaf) {
        let Some((first, end)) = next.row_at(0) else { return };
        let shared = shared_len(&self.cursor_behind(self.len).key, first.suffix);
        self.extend(Row::new(first.suffix, shared, first.payload), &next.data[end..]);
        self.len += next.len;
    }

    fn cursor_behind(&self, rows: usize) -> Cursor {
        let mut cursor = Cursor::default();
        for _ in 0..rows {
            cursor.advance(self);
        }
        cursor
    }

    /// Appends a row, and those behind it as they were stored.
    fn extend(&mut self, first: Row<'_>, others: &[u8]) {
        first.put(&mut self.data);
        self.data.extend_from_slice(others);
        fit(&mut self.data);
    }
}

/// The number of bytes that two keys share at their start.
pub(crate) fn shared_len(one: &[u8], other: &[u8]) -> usize {
    let mut shared = 0;
    for (one, other) in one.as_chunks().0.iter().zip(other.as_chunks().0) {
        let differing = u64::from_le_bytes(*one) ^ u64::from_le_bytes(*other);
        shared += (differing.trailing_zeros() / u8::BITS) as usize;
        if differing != 0 {
            return shared;
        }
    }
    shared + one[shared..].iter().zip(&other[shared..]).take_while(|(one, other)| one == other).count()
}
