//! How much one transaction may look at. A request is small, what it names is not: a thousand bytes can name every key a hundred
//! times, and nobody reads or writes while it is evaluated.

use model::{KeyRange, Revision};

use crate::error::TxnFailure;
use crate::index::Index;

/// So often the ranges of a transaction may name every key: enough to compare, read and delete all of them.
const PASSES_MAX: usize = 4;
/// And in a small store so many keys.
const KEYS_NAMED_MIN: usize = 100_000;
/// Keys are counted block by block: so many cost what it does to look at one.
const COUNTED_AS_ONE: usize = 128;

/// What the ranges of a transaction have named so far.
pub(super) struct Budget {
    keys: usize,
    keys_max: usize,
}

impl Budget {
    /// For a transaction on this index, of at most `keys_max` keys however many that has.
    pub(super) fn new(index: &Index, keys_max: usize) -> Budget {
        Budget { keys: 0, keys_max: KEYS_NAMED_MIN.max(PASSES_MAX * index.len()).min(keys_max) }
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

    /// How many keys are looked at.
    pub(super) fn keys(&self) -> usize {
        self.keys
    }
}
