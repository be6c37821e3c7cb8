//! How much one transaction may look at. A request is small, what it names is not: a thousand bytes can name every key a hundred
//! times, and nobody reads or writes while it is evaluated.
//!
//! Each range is counted when its turn comes, on the index as it is then. What only a walk shows (long keys, deleted ones) counts against
//! the ranges behind it: so a budget is overdrawn by one walk at most, and a transaction that is evaluated once is not refused for its only walk.

use std::ops::ControlFlow;

use model::{KeyMeta, KeyRange, Revision};

use crate::error::TxnFailure;
use crate::index::Index;
use crate::open::BatchLimits;

/// So often the ranges of a transaction may name every key: enough to compare, read and delete all of them.
const PASSES_MAX: usize = 4;
/// And in a small store so many keys.
const KEYS_NAMED_MIN: usize = 100_000;
/// A transaction is evaluated anew when values had to be read, and may spend so many budgets in all. One that is not nested is evaluated so
/// often at most: without the values that it compares, without those that it keeps, and with all.
const BUDGETS_MAX: usize = 3;
/// Keys are counted block by block: so many cost what it does to look at one.
const COUNTED_AS_ONE: usize = 128;
/// And so many deleted ones that a walk passes.
const PASSED_AS_ONE: usize = 32;
/// A key that is looked at is copied: so much of its length counts as one key more.
const KEY_BYTES_AS_ONE: usize = 256;

/// What a transaction has named and kept so far.
#[derive(Default)]
pub(crate) struct Budget {
    /// By the evaluations before this one.
    keys_before: usize,
    keys: usize,
    keys_max: usize,
    kept_bytes: usize,
    kept_bytes_max: usize,
}

impl Budget {
    /// Begins an evaluation on this index.
    pub(super) fn begin(&mut self, index: &Index, limits: BatchLimits) -> Result<(), TxnFailure> {
        let keys_max = KEYS_NAMED_MIN.max(PASSES_MAX * index.len()).min(limits.keys_named_max);
        let kept_bytes_max = limits.kept_bytes_max;
        *self = Budget { keys_before: self.keys(), keys_max, kept_bytes_max, ..Budget::default() };
        if self.keys_before > (BUDGETS_MAX - 1) * keys_max {
            return Err(TxnFailure::TooDear(
                "its ranges are looked at too often while values are read".to_owned(),
            ));
        }
        Ok(())
    }

    /// Counts a range, of which at most `looked_at_max` keys are looked at. Answers how many it has; none for a single key, as the size
    /// of a request bounds these.
    pub(super) fn spend(
        &mut self,
        index: &Index,
        range: &KeyRange,
        looked_at_max: usize,
    ) -> Result<usize, TxnFailure> {
        if range.is_single() {
            return Ok(0);
        }
        let count = index.count(range, Revision::MAX);
        self.keys += count.min(looked_at_max).max(count / COUNTED_AS_ONE);
        match self.keys > self.keys_max {
            true => {
                Err(TxnFailure::TooDear(format!("its ranges name more than {} keys together", self.keys_max)))
            }
            false => Ok(count),
        }
    }

    /// As [`Index::visit`] on the newest state, of a range that was just [counted](Budget::spend). Adds what the count has not told.
    pub(super) fn walk(
        &mut self,
        index: &Index,
        range: &KeyRange,
        mut visit: impl FnMut(&[u8], KeyMeta) -> ControlFlow<()>,
    ) {
        let mut for_length = 0;
        let passed = index.visit(range, Revision::MAX, |key, meta| {
            for_length += key.len() / KEY_BYTES_AS_ONE;
            visit(key, meta)
        });
        if !range.is_single() {
            self.keys += for_length + passed / PASSED_AS_ONE;
        }
    }

    /// Counts the value of a version that a put keeps.
    pub(super) fn keep(&mut self, version: &KeyMeta) -> Result<(), TxnFailure> {
        self.kept_bytes += version.value_len as usize;
        match self.kept_bytes > self.kept_bytes_max {
            true => Err(TxnFailure::TooDear(format!(
                "it keeps values of more than {} bytes",
                self.kept_bytes_max
            ))),
            false => Ok(()),
        }
    }

    /// How many keys were looked at, in all evaluations.
    pub(crate) fn keys(&self) -> usize {
        self.keys_before + self.keys
    }
}
