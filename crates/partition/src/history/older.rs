use std::collections::VecDeque;

use model::{EventBatch, Revision};

use crate::index::Index;

/// What the index and this queue take for a version that was replaced, about, beside its key.
const VERSION_BYTES: usize = 160;

/// Which versions the index still has although their events have left history. A list in pages needs these facts for as long as it lasts,
/// and they take a tenth of what a pod's event does.
#[derive(Debug)]
pub(super) struct OlderVersions {
    /// The revision of each change, oldest first, and its key where it has replaced a version. One that has created its key counts too:
    /// a read of a state before it passes that key, under the lock.
    changes: VecDeque<(Revision, Option<Box<[u8]>>)>,
    bytes: usize,
    bytes_max: usize,
    floor: Revision,
}

impl OlderVersions {
    pub(super) fn new(floor: Revision, bytes_max: usize) -> OlderVersions {
        // Else it would be copied as it grows, while every read and write waits.
        let changes = VecDeque::with_capacity(bytes_max / VERSION_BYTES + 1);
        OlderVersions { changes, bytes: 0, bytes_max, floor }
    }

    /// The index tells every state from this revision on.
    pub(super) fn floor(&self) -> Revision {
        self.floor
    }

    /// Takes note of the next batch that leaves history, and has the index forget the oldest versions beyond the bound.
    pub(super) fn push(&mut self, batch: &EventBatch, index: &mut Index) {
        for change in batch.events.iter().map(|event| &event.change) {
            let key = Index::keeps_for(change).then(|| change.key.as_slice());
            self.bytes += weight(key);
            self.changes.push_back((change.revision, key.map(Box::from)));
            while self.bytes > self.bytes_max
                && let Some((revision, key)) = self.changes.pop_front()
            {
                self.bytes -= weight(key.as_deref());
                self.floor = revision;
                if let Some(key) = key {
                    index.forget_below(&key, revision);
                }
            }
        }
    }
}

fn weight(key: Option<&[u8]>) -> usize {
    VERSION_BYTES + key.map_or(0, <[u8]>::len)
}
