//! The parts of an engine that are known not to answer, while others may.

use std::sync::Arc;

use bytes::Bytes;

use crate::KeySpan;

/// Keys at which no commit gets through at present: see [`crate::Engine::unavailable`]. The default is none. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnavailableSpans {
    /// In order, and none overlap.
    spans: Arc<[KeySpan]>,
}

impl UnavailableSpans {
    /// How many there are. Those that overlap count as one.
    pub fn len(&self) -> usize {
        self.spans.len()
    }

    /// Whether all is well.
    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// Whether this key is in one of them.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.first_that_ends_above(key).is_some_and(|span| *span.start <= *key)
    }

    /// Whether any of these keys is.
    pub fn contains_any<'k>(&self, keys: impl IntoIterator<Item = &'k Bytes>) -> bool {
        keys.into_iter().any(|key| self.contains(key))
    }

    /// Whether any key of the span `keys` is.
    pub fn overlaps(&self, keys: &KeySpan) -> bool {
        self.first_that_ends_above(&keys.start)
            .is_some_and(|span| ends_above(keys, &keys.start) && ends_above(keys, &span.start))
    }

    fn first_that_ends_above(&self, key: &[u8]) -> Option<&KeySpan> {
        self.spans.get(self.spans.partition_point(|span| !ends_above(span, key)))
    }
}

impl FromIterator<KeySpan> for UnavailableSpans {
    fn from_iter<I: IntoIterator<Item = KeySpan>>(spans: I) -> UnavailableSpans {
        let mut spans = Vec::from_iter(spans.into_iter().filter(|span| ends_above(span, &span.start)));
        spans.sort_unstable_by(|one, other| one.start.cmp(&other.start));
        spans.dedup_by(|next, before| {
            let overlaps = ends_above(before, &next.start);
            if overlaps {
                before.end = before.end.take().zip(next.end.take()).map(|(one, other)| one.max(other));
            }
            overlaps
        });
        UnavailableSpans { spans: spans.into() }
    }
}

fn ends_above(span: &KeySpan, key: &[u8]) -> bool {
    span.end.as_deref().is_none_or(|end| key < end)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From one key to another of five, or to the last: also the empty ones.
    fn all_spans() -> Vec<KeySpan> {
        let ends = || (0..5).map(|end| Some(vec![end].into())).chain([None]);
        (0..5).flat_map(|start| ends().map(move |end| KeySpan { start: vec![start].into(), end })).collect()
    }

    fn holds(span: &KeySpan, key: u8) -> bool {
        span.start[0] <= key && span.end.as_ref().is_none_or(|end| key < end[0])
    }

    #[test]
    fn any_two_spans_have_the_keys_of_either_and_no_others() {
        let all = all_spans();
        for (one, other) in all.iter().flat_map(|one| all.iter().map(move |other| (one, other))) {
            let spans = UnavailableSpans::from_iter([one.clone(), other.clone()]);
            let has = |key| holds(one, key) || holds(other, key);
            assert!((0..6).all(|key| spans.contains(&[key]) == has(key)), "{one:?} {other:?}");
            for keys in &all {
                let expected = (0..6).any(|key| has(key) && holds(keys, key));
                assert_eq!(spans.overlaps(keys), expected, "{one:?} {other:?} {keys:?}");
            }
        }
    }
}
