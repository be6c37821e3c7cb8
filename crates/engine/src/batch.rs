use std::time::Duration;

use bytes::Bytes;

use crate::UnavailableSpans;

/// Writes that are applied all together or not at all. Each key occurs at most once.
///
/// An engine may find out what became of a batch whose outcome is unclear by what the key of its first insert holds. So
/// nobody may delete or overwrite that record before the batch's sender knows the outcome. A slot of a log has this property,
/// as the one before a takeover is never trimmed, and so has the identity of a store.
///
/// Of a batch without an insert, an unclear outcome may stay unclear.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    /// The writes; their order matters only in which insert is the first.
    pub writes: Vec<Write>,
    /// What the batch is for, which decides what it may still do on an engine that is full or busy.
    pub class: BatchClass,
    /// Whether it is to be refused as soon as it is known to need a part of the engine that is [unavailable](crate::Engine::unavailable).
    /// For who holds up others, and can make a batch without that part.
    pub is_impatient: bool,
    /// After so long it is to be refused, if that is still possible; and then the key of its first insert is free again, whatever holds up
    /// the others. For who has to insert that in time. Advice: an engine that is on one machine does not heed it.
    pub time_max: Option<Duration>,
}

/// One write of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// Creates or overwrites a record.
    Put(Bytes, Bytes),
    /// Creates a record that must not exist: if it does, the whole batch fails with `Conflict`.
    Insert(Bytes, Bytes),
    /// Deletes a record; one that does not exist is no error.
    Delete(Bytes),
}

/// What a batch is for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BatchClass {
    /// New data: refused when the disk is full.
    #[default]
    Normal,
    /// Frees space (deletions, compaction) or keeps the store alive (leases): may use the engine's reserve, so
    /// that a full disk can be emptied.
    Reclaim,
    /// Says who owns a log or leads, or holds up what does: as `Reclaim`, and an engine that sheds load takes it all the same.
    Urgent,
}

impl Batch {
    /// A batch of new data.
    pub fn new() -> Batch {
        Batch::default()
    }

    /// Adds a put.
    pub fn put(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.writes.push(Write::Put(key.into(), value.into()));
    }

    /// Adds an insert.
    pub fn insert(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.writes.push(Write::Insert(key.into(), value.into()));
    }

    /// Adds a deletion.
    pub fn delete(&mut self, key: impl Into<Bytes>) {
        self.writes.push(Write::Delete(key.into()));
    }

    /// Whether it writes to any of these spans.
    pub fn needs(&self, spans: &UnavailableSpans) -> bool {
        spans.contains_any(self.writes.iter().map(Write::key))
    }

    /// The bytes of its keys and values.
    pub fn bytes(&self) -> usize {
        let bytes = |write: &Write| match write {
            Write::Put(key, value) | Write::Insert(key, value) => key.len() + value.len(),
            Write::Delete(key) => key.len(),
        };
        self.writes.iter().map(bytes).sum()
    }
}

impl Write {
    /// The key that the write is about.
    pub fn key(&self) -> &Bytes {
        match self {
            Write::Put(key, _) | Write::Insert(key, _) | Write::Delete(key) => key,
        }
    }
}
