use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{Caller, WATCHERS_MAX};

/// What a watcher takes in memory beside the keys that it names, about.
const WATCHER_BYTES: usize = 1 << 10;

/// A watcher's place among those of its connection, and its client's memory for it, until it is dropped.
pub(crate) struct Watcher {
    caller: Arc<Caller>,
    bytes: usize,
}

impl Caller {
    /// Takes a place for a watcher that names its keys with so many bytes. The error tells the client why there is none.
    pub(crate) fn begin_watcher(self: &Arc<Caller>, range_bytes: usize) -> Result<Watcher, String> {
        let others = self.watchers.fetch_add(1, Ordering::Relaxed);
        let watcher = Watcher { caller: self.clone(), bytes: WATCHER_BYTES + range_bytes };
        let client = self.client();
        client.bytes.fetch_add(watcher.bytes, Ordering::Relaxed);
        let watched = client.watcher_bytes.fetch_add(watcher.bytes, Ordering::Relaxed) + watcher.bytes;
        if others >= WATCHERS_MAX {
            return Err(format!("a connection may have at most {WATCHERS_MAX} watchers: open another"));
        }
        // No waiting gives back what watchers take, and without room beside them they would be told nothing for good.
        let bytes_max = client.limits.bytes_per_client_max;
        match client.has_room(0) && watched <= bytes_max - bytes_max / 8 {
            true => Ok(watcher),
            false => Err(self.refuse().message().to_owned()),
        }
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.caller.client().bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        self.caller.client().watcher_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        self.caller.watchers.fetch_sub(1, Ordering::Relaxed);
    }
}
