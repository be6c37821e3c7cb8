//! What becomes of the versions that a range holds: filtered, sorted, cut and loaded, as etcd does it.

use std::cmp::Reverse;

use base::without_holding_up;
use bytes::Bytes;
use layout::object::value_of;
use model::{RangeFilter, RangeOp, Revision, SortOrder, SortTarget};

use crate::error::ReadFailure;
use crate::outcome::RangeOutcome;
use crate::values::{Found, ReadClass, Values};

/// So many versions are sorted while other tasks wait. Five million took 4 s.
const SORTED_IN_TURN_MAX: usize = 50_000;

/// Whether the versions are wanted in the order of their keys and unfiltered, so that the limit can cut first.
///
/// A range that is sorted by something else but in no order is one of these: etcd cuts it at the limit and sorts
/// what is left, and so do we.
fn is_cut_first(op: &RangeOp) -> bool {
    let in_key_order =
        op.order == SortOrder::None || (op.target == SortTarget::Key && op.order == SortOrder::Ascend);
    in_key_order && op.filter == RangeFilter::default()
}

/// Whether the answer is the first versions of the range, in the order of their keys.
pub(crate) fn is_in_key_order(op: &RangeOp) -> bool {
    is_cut_first(op) && op.target == SortTarget::Key
}

/// How many versions of the range must be looked at, in the order of their keys, to answer it.
pub(crate) fn versions_needed(op: &RangeOp) -> usize {
    match op.limit {
        _ if op.count_only => 0,
        0 => usize::MAX,
        // One more tells whether the limit cut any off.
        limit if is_cut_first(op) => limit.saturating_add(1),
        _ => usize::MAX,
    }
}

/// Whether the range needs values, be it only to sort by them.
pub(crate) fn wants_values(op: &RangeOp) -> bool {
    !op.keys_only || op.target == SortTarget::Value
}

/// How many bytes of values are read for the answer to `op`, at most.
pub(crate) fn value_bytes(op: &RangeOp, found: &[Found]) -> usize {
    found.iter().map(|found| found.len(!wants_values(op))).sum()
}

/// How many bytes these versions take in memory by the time `op` is answered, at least: of a range that is filtered or sorted, perhaps
/// no more than they do now.
pub(crate) fn certain_bytes(op: &RangeOp, found: &[Found]) -> usize {
    match is_cut_first(op) {
        true => value_bytes(op, found),
        false => found.iter().filter_map(|found| found.key_value.as_ref()).map(Bytes::len).sum(),
    }
}

/// Filters and sorts the versions that were found, as far as that needs no values, and keeps one more than the limit. Once, and before
/// anything is waited for: a range of a million keys may answer with one.
pub(crate) fn select(op: &RangeOp, found: &mut Vec<Found>) {
    if is_in_key_order(op) {
        return;
    }
    without_holding_up(found.len() > SORTED_IN_TURN_MAX, || {
        found.retain(|found| op.filter.admits(found.meta.create_revision, found.meta.mod_revision));
        match op.target {
            SortTarget::Version => sort(found, op.order, |found| found.meta.version),
            SortTarget::Create => sort(found, op.order, |found| found.meta.create_revision),
            SortTarget::Mod => sort(found, op.order, |found| found.meta.mod_revision),
            SortTarget::Key if op.order == SortOrder::Descend => found.reverse(),
            SortTarget::Key | SortTarget::Value => {}
        }
        if op.limit > 0 && op.target != SortTarget::Value {
            found.truncate(op.limit.saturating_add(1));
        }
        found.shrink_to_fit();
    });
}

/// Makes the answer to `op` from the versions [selected](select) in the state at a revision and the number of keys in the range.
pub(crate) async fn finish(
    op: &RangeOp,
    mut found: Vec<Found>,
    count: usize,
    (values, at): (&Values, Revision),
    class: ReadClass,
) -> Result<RangeOutcome, ReadFailure> {
    if op.target == SortTarget::Value {
        let key_values = values.load_answer(found, false, at, class).await?;
        let is_long = key_values.len() > SORTED_IN_TURN_MAX;
        return without_holding_up(is_long, || sort_by_value(op, key_values, count));
    }
    let more = cut(&mut found, op.limit);
    Ok(RangeOutcome { versions: values.load_answer(found, op.keys_only, at, class).await?, more, count })
}

fn sort_by_value(op: &RangeOp, key_values: Vec<Bytes>, count: usize) -> Result<RangeOutcome, ReadFailure> {
    let with_value = |key_value| (value_of(&key_value).unwrap_or_default(), key_value);
    let mut versions: Vec<_> = key_values.into_iter().map(with_value).collect();
    sort(&mut versions, op.order, |(value, _)| value.clone());
    let more = cut(&mut versions, op.limit);
    let strip = |key_value: Bytes| match op.keys_only {
        true => layout::object::without_value(&key_value).map_err(|why| ReadFailure::Corrupt(why.to_owned())),
        false => Ok(key_value),
    };
    let versions = versions.into_iter().map(|(_, key_value)| strip(key_value)).collect::<Result<_, _>>()?;
    Ok(RangeOutcome { versions, more, count })
}

/// By something else than keys: then no order is an ascending one. Equal ones stay in the order of their keys.
fn sort<T, K: Ord>(versions: &mut [T], order: SortOrder, key: impl Fn(&T) -> K) {
    match order {
        SortOrder::None | SortOrder::Ascend => versions.sort_by_key(key),
        SortOrder::Descend => versions.sort_by_key(|version| Reverse(key(version))),
    }
}

fn cut<T>(versions: &mut Vec<T>, limit: usize) -> bool {
    let more = limit > 0 && versions.len() > limit;
    if more {
        versions.truncate(limit);
    }
    more
}
