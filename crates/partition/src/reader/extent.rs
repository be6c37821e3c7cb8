//! How large the answer to a range is, from the index alone.

use layout::object::key_only_len;
use model::{KeyRange, RangeOp};

use super::{KEYS_PER_LOOK_MAX, View};
use crate::range::is_in_key_order;

/// The keys that answer a range, of which none is in memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Extent {
    /// How many they are.
    pub keys: usize,
    /// Exactly what their `KeyValue`s take as a repeated field of protobuf, with a tag of one byte.
    pub bytes: usize,
    /// What the limit has cut off of the range. There may be no key in it.
    pub rest: Option<KeyRange>,
}

impl View {
    /// Measures the answer to `op` without reading a value. `None` where the index cannot tell: the revision is too old for it, or
    /// `op` sorts, filters or only counts.
    pub async fn extent(&self, op: &RangeOp) -> Option<Extent> {
        if !is_in_key_order(op) || op.count_only {
            return None;
        }
        let limit = if op.limit == 0 { usize::MAX } else { op.limit };
        let mut extent = Extent { keys: 0, bytes: 0, rest: (!op.range.is_empty()).then(|| op.range.clone()) };
        while let Some(range) = extent.rest.take_if(|_| extent.keys < limit) {
            if extent.keys > 0 {
                tokio::task::yield_now().await;
            }
            let keys_max = limit.min(extent.keys + KEYS_PER_LOOK_MAX);
            extent.rest = self.look_while(&range, |key, meta| {
                extent.keys += 1;
                extent.bytes += field_len(match op.keys_only {
                    true => key_only_len(key.len(), &meta),
                    false => meta.key_value_len(key.len(), meta.value_len as usize),
                });
                extent.keys < keys_max
            })?;
        }
        Some(extent)
    }
}

/// A message of `len` bytes behind its tag and its length, of which seven bits go in a byte.
fn field_len(len: usize) -> usize {
    2 + len.max(1).ilog2() as usize / 7 + len
}
