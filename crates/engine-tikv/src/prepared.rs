//! Timestamps that were asked for while their batches were still being made (ADR 0044).
//!
//! A batch reads nothing, so an earlier timestamp can only make it meet a conflict: as if its process had slept behind the question.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::limits::{PREPARED_AGE_MAX, PREPARED_MAX};

/// By primary key, each with the time at which it was asked for.
pub(crate) struct Prepared<T>(Mutex<HashMap<Bytes, (Duration, T)>>);

impl<T> Prepared<T> {
    pub(crate) fn new() -> Prepared<T> {
        Prepared(Mutex::default())
    }

    /// Instead of the one before for this key.
    pub(crate) fn put(&self, primary: Bytes, now: Duration, start: T) {
        let mut all = self.0.lock();
        // Of batches that never came or have shared the commit of another, for the most part. The others ask again.
        if all.len() >= PREPARED_MAX {
            all.clear();
        }
        all.insert(primary, (now, start));
    }

    /// Only once: TiKV knows a transaction by its timestamp.
    pub(crate) fn take(&self, primary: &Bytes, now: Duration) -> Option<T> {
        let (asked, start) = self.0.lock().remove(primary)?;
        (now <= asked + PREPARED_AGE_MAX).then_some(start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_is_taken_once_by_its_own_key_while_it_is_young() {
        let prepared = Prepared::new();
        for (primary, start) in [("a", 1), ("a", 2), ("b", 3)] {
            prepared.put(primary.into(), Duration::ZERO, start);
        }
        let taken = ["c", "a", "a"].map(|primary| prepared.take(&primary.into(), PREPARED_AGE_MAX));
        assert_eq!(taken, [None, Some(2), None]);
        assert_eq!(prepared.take(&"b".into(), PREPARED_AGE_MAX * 2), None);
    }

    #[test]
    fn those_that_are_never_taken_do_not_add_up() {
        let prepared = Prepared::new();
        (0..=PREPARED_MAX).for_each(|number| prepared.put(number.to_string().into(), Duration::ZERO, ()));
        assert_eq!(prepared.0.lock().len(), 1);
    }
}
