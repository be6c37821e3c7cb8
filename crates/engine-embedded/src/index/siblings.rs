//! Records that are written together, under keys that differ in how they begin, lie together in the index
//! (`docs/adr/0034-the-engines-index-has-a-key-once.md`).
//!
//! Worked example, with `i` as the prefix of guests and `o` as that of their hosts. The records `ia`, `ib`, `m`, `oa1`, `oa2` and `ob`
//! are the rows `m`, `oa` (guest), `oa1`, `oa2` and `ob` (guest and host). A scan of everything goes through the rows below `i`, then
//! through those of `o` for the guests, then through all from `i` on for the others.

use std::borrow::Cow;

use bytes::Bytes;
use engine::KeySpan;

use super::entry::{put_varint, take_varint};
use super::tree::is_before_end;

/// Two prefixes behind which keys go on alike, and are written at the same time. An engine that is told of them has what these keys share
/// in memory once, and finds both in one place. Nothing of it is stored, and no answer depends on it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Siblings(Option<Prefixes>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Prefixes {
    guests: Bytes,
    hosts: Bytes,
}

/// Which of the two entries that a row can have is meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Column {
    /// Of the key that has the prefix of guests where the row's has that of hosts.
    Guest,
    /// Of the row's own key.
    Own,
}

impl Siblings {
    /// Keys that begin with `lower` go on as those do that begin with `upper`. `None` unless all of the former lie below all of the latter.
    pub fn new(lower: Bytes, upper: Bytes) -> Option<Siblings> {
        (lower < upper && !upper.starts_with(&lower))
            .then(|| Siblings(Some(Prefixes { guests: lower, hosts: upper })))
    }

    /// Where the entry of `key` is.
    pub(super) fn row_of<'a>(&self, key: &'a [u8]) -> (Cow<'a, [u8]>, Column) {
        match self.0.as_ref().and_then(|prefixes| prefixes.row_of_guest(key)) {
            Some(row) => (row.into(), Column::Guest),
            None => (key.into(), Column::Own),
        }
    }

    /// The reverse of [`Siblings::row_of`]. The key may be written into `room`.
    pub(super) fn key_of<'a>(&self, row: &'a [u8], column: Column, room: &'a mut Vec<u8>) -> &'a [u8] {
        let (Some(Prefixes { guests, hosts }), Column::Guest) = (&self.0, column) else { return row };
        room.clear();
        room.extend_from_slice(guests);
        room.extend_from_slice(&row[hosts.len()..]);
        room
    }

    /// Where the entries of a span are, in their order. None of these spans of rows is empty.
    pub(super) fn rows_of(&self, span: &KeySpan) -> impl DoubleEndedIterator<Item = (KeySpan, Column)> {
        let parts = match &self.0 {
            Some(prefixes) if is_before_end(&prefixes.guests, span) => {
                let border = &prefixes.guests;
                // No row begins as guests do.
                let below = KeySpan { start: span.start.clone(), end: Some(border.clone()) };
                let rest = KeySpan { start: border.max(&span.start).clone(), end: span.end.clone() };
                [Some(below), prefixes.rows_of_guests(&rest), Some(rest)]
            }
            _ => [Some(span.clone()), None, None],
        };
        let parts = parts.into_iter().zip([Column::Own, Column::Guest, Column::Own]);
        parts.filter_map(|(rows, column)| {
            Some((rows.filter(|rows| is_before_end(&rows.start, rows))?, column))
        })
    }
}

impl Prefixes {
    fn row_of_guest(&self, key: &[u8]) -> Option<Vec<u8>> {
        key.strip_prefix(&*self.guests).map(|rest| [&self.hosts, rest].concat())
    }

    /// Of a span that neither begins nor ends below the guests.
    fn rows_of_guests(&self, span: &KeySpan) -> Option<KeySpan> {
        let start = self.row_of_guest(&span.start)?.into();
        let end = span.end.as_ref().and_then(|end| self.row_of_guest(end)).or_else(|| self.behind_hosts());
        Some(KeySpan { start, end: end.map(Bytes::from) })
    }

    fn behind_hosts(&self) -> Option<Vec<u8>> {
        let last = self.hosts.iter().rposition(|&byte| byte < u8::MAX)?;
        Some([&self.hosts[..last], &[self.hosts[last] + 1]].concat())
    }
}

/// A row's payload is the length of the guest's entry, that entry, and its own. One of the two may be empty.
impl Column {
    pub(super) fn of(self, payload: &[u8]) -> Option<&[u8]> {
        Some(entries_of(payload)[self as usize]).filter(|entry| !entry.is_empty())
    }

    /// Writes what becomes of `payload` with this `entry`, or without one where that is empty.
    pub(super) fn replace(self, payload: &[u8], entry: &[u8], out: &mut Vec<u8>) {
        let mut entries = entries_of(payload);
        entries[self as usize] = entry;
        let [guest, own] = entries;
        if !guest.is_empty() || !own.is_empty() {
            put_varint(out, guest.len() as u64);
            out.extend_from_slice(guest);
            out.extend_from_slice(own);
        }
    }
}

fn entries_of(mut payload: &[u8]) -> [&[u8]; 2] {
    let guest_len = take_varint(&mut payload) as usize;
    payload.split_at(guest_len).into()
}
