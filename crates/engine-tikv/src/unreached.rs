//! Where something was tried in vain: for who wants to know whether other processes get there.

use bytes::Bytes;
use engine::successor;
use parking_lot::Mutex;

use crate::limits::UNREACHED_KEYS_MAX;

/// See [`engine::Engine::take_unreached`].
#[derive(Default)]
pub(crate) struct Unreached(Mutex<Vec<Bytes>>);

impl Unreached {
    /// Something with these keys was given up. It is not known at which of them: of many, some from all over are kept.
    pub(crate) fn note(&self, mut keys: Vec<&[u8]>) {
        keys.sort_unstable();
        let step = keys.len().div_ceil(UNREACHED_KEYS_MAX).max(1);
        // The very next key is in the same region, and has neither a value nor the lock of what was given up.
        *self.0.lock() = keys.into_iter().step_by(step).map(successor).collect();
    }

    pub(crate) fn take(&self) -> Vec<Bytes> {
        std::mem::take(&mut self.0.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_many_keys_some_from_all_over_are_told_once() {
        let keys: Vec<[u8; 2]> = (0..=u16::MAX).rev().map(u16::to_be_bytes).collect();
        let unreached = Unreached::default();
        unreached.note(keys.iter().map(|key| &key[..]).collect());
        let expected: Vec<Bytes> = (0..=u8::MAX).map(|high| vec![high, 0, 0].into()).collect();
        assert_eq!(unreached.take(), expected);
        assert!(unreached.take().is_empty());
    }
}
