use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use crate::limits::REGIONS_KEPT_MAX;
use crate::pd::RegionSpan;

/// Something about each of up to [`REGIONS_KEPT_MAX`] regions. None overlap: what was heard last stands.
pub(crate) struct RegionMap<T> {
    by_start: BTreeMap<Bytes, (RegionSpan, T)>,
}

impl<T> Default for RegionMap<T> {
    fn default() -> Self {
        RegionMap { by_start: BTreeMap::new() }
    }
}

impl<T> RegionMap<T> {
    /// In place of all that it overlaps: one that is left from before a merge would hide the keys behind it. A full map starts anew.
    pub(crate) fn insert(&mut self, span: RegionSpan, about: T) {
        let end = span.end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        while let Some((known, _)) = self.last_below(end)
            && known.end.as_ref().is_none_or(|end| *end > span.start)
        {
            self.by_start.remove(&known.start.clone());
        }
        if self.by_start.len() >= REGIONS_KEPT_MAX {
            self.by_start.clear();
        }
        self.by_start.insert(span.start.clone(), (span, about));
    }

    /// The one that holds `key`.
    pub(crate) fn holding(&self, key: &[u8]) -> Option<&(RegionSpan, T)> {
        self.last_below(Bound::Included(key)).filter(|(span, _)| span.contains(key))
    }

    /// The one that holds the keys just before `end`; no end stands for the end of all keys.
    pub(crate) fn before(&self, end: Option<&[u8]>) -> Option<&(RegionSpan, T)> {
        self.last_below(end.map_or(Bound::Unbounded, Bound::Excluded))
            .filter(|(span, _)| span.end.as_deref().is_none_or(|border| end.is_some_and(|end| end <= border)))
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &T> {
        self.by_start.values().map(|(_, about)| about)
    }

    /// Forgets the one that begins at `start`, if it is the one that is meant.
    pub(crate) fn remove_if(&mut self, start: &[u8], is_meant: impl FnOnce(&T) -> bool) {
        if self.by_start.get(start).is_some_and(|(_, about)| is_meant(about)) {
            self.by_start.remove(start);
        }
    }

    pub(crate) fn retain(&mut self, mut stays: impl FnMut(&T) -> bool) {
        self.by_start.retain(|_, (_, about)| stays(about));
    }

    fn last_below(&self, bound: Bound<&[u8]>) -> Option<&(RegionSpan, T)> {
        self.by_start.range::<[u8], _>((Bound::Unbounded, bound)).next_back().map(|(_, region)| region)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map_of(regions: &[(&'static str, &'static str)]) -> RegionMap<usize> {
        let mut map = RegionMap::default();
        for (number, &(start, end)) in regions.iter().enumerate() {
            map.insert(RegionSpan { start: start.into(), end: Some(end.into()) }, number);
        }
        map
    }

    fn holders<const N: usize>(map: &RegionMap<usize>, keys: [&str; N]) -> [Option<usize>; N] {
        keys.map(|key| map.holding(key.as_bytes()).map(|(_, number)| *number))
    }

    #[test]
    fn a_merged_region_takes_the_place_of_its_parts_and_of_no_neighbour() {
        let map = map_of(&[("a", "c"), ("m", "p"), ("t", "z"), ("c", "t")]);
        assert_eq!(holders(&map, ["b", "c", "n", "q", "t"]), [0, 3, 3, 3, 2].map(Some));
    }

    #[test]
    fn a_part_of_a_split_region_leaves_the_other_parts_unknown() {
        let map = map_of(&[("a", "z"), ("m", "p")]);
        assert_eq!(holders(&map, ["b", "n", "p"]), [None, Some(1), None]);
    }
}
