//! For how many events a stream looks up at a time what they replaced.
//!
//! One after the other, each may take a call to the engine. Too many large ones do not come in the time of one call, nor does the store
//! keep them until they are sent. An event does not tell how large they are.

use std::sync::Arc;

use model::{ChangeKind, Event};

use super::UPDATE_BYTES_MAX;

/// However small they are.
const LOOKED_UP_AT_ONCE_MAX: usize = 128;
/// A put is taken to replace its own size at least, and a deletion so much.
const DELETED_BYTES_GUESS: usize = 32 << 10;
/// What a new stream expects: eight at a time, which are 12 MiB of the largest objects of Kubernetes.
const FIRST_BYTES_GUESS: usize = 128 << 10;

/// How large a stream expects a replaced version to be, by those that it has sent.
#[derive(Clone, Copy)]
pub(super) struct ReplacedSize(usize);

impl Default for ReplacedSize {
    fn default() -> ReplacedSize {
        ReplacedSize(FIRST_BYTES_GUESS)
    }
}

impl ReplacedSize {
    /// A larger one counts at once, a smaller one by and by.
    pub(super) fn seen(&mut self, bytes: usize) {
        self.0 = bytes.max(self.0 / 2);
    }

    /// The first of these events, as many as one update may take.
    pub(super) fn looked_up_together(self, events: &[Arc<Event>]) -> &[Arc<Event>] {
        let mut bytes = 0;
        let fit = events.iter().take(LOOKED_UP_AT_ONCE_MAX).take_while(|event| {
            let fits = bytes < UPDATE_BYTES_MAX;
            bytes += self.0.max(match event.change.kind {
                ChangeKind::Delete => DELETED_BYTES_GUESS,
                ChangeKind::Put(_) => event.key_value.len(),
            });
            fits
        });
        events.get(..fit.count()).unwrap_or_default()
    }
}
