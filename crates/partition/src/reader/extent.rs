//! How large the answer to a range is, from the index alone.

use std::ops::ControlFlow;

use bytes::Bytes;
use layout::object::key_only_len;
use model::{Key, KeyRange, RangeOp};

use super::{KEYS_PER_LOOK_MAX, View};
use crate::error::ReadFailure;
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
            let next =
                self.extent_in_index(&range, KEYS_PER_LOOK_MAX.min(limit - extent.keys), op.keys_only)?;
            extent = Extent { keys: extent.keys + next.keys, bytes: extent.bytes + next.bytes, ..next };
        }
        Some(extent)
    }

    fn extent_in_index(&self, range: &KeyRange, keys_max: usize, keys_only: bool) -> Option<Extent> {
        let state = self.shared.state.read();
        if self.revision < state.history.index_floor() {
            return None;
        }
        let mut extent = Extent { keys: 0, bytes: 0, rest: None };
        state.index.visit(range, self.revision, |key, meta| {
            extent.keys += 1;
            extent.bytes += field_len(match keys_only {
                true => key_only_len(key.len(), &meta),
                false => meta.key_value_len(key.len(), meta.value_len as usize),
            });
            if extent.keys < keys_max {
                return ControlFlow::Continue(());
            }
            extent.rest = Key::new(Bytes::copy_from_slice(key)).ok().and_then(|last| range.rest_after(&last));
            ControlFlow::Break(())
        });
        Some(extent)
    }

    /// How many keys the limit has cut off. It is remembered for the next page.
    pub async fn count_behind(&self, extent: &Extent) -> Result<usize, ReadFailure> {
        let Some(rest) = &extent.rest else { return Ok(0) };
        let count = self.count(rest).await?;
        if count > 0 && self.is_published() {
            self.shared.rests.remember(self.revision, rest, count);
        }
        Ok(count)
    }
}

/// A message of `len` bytes behind its tag and its length, of which seven bits go in a byte.
fn field_len(len: usize) -> usize {
    2 + len.max(1).ilog2() as usize / 7 + len
}
