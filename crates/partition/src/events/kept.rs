use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

use model::Revision;

/// What a page takes beside what it holds, about: itself, and its places in the table and in the order.
const PAGE_BYTES: usize = 512;

/// The pages of history that were read last, by what they are of and the revisions that they tell. Within a bound of bytes, but the
/// last one in any case: others may wait for it.
pub(super) struct Kept<Of, Page> {
    by_start: BTreeMap<(Of, Revision), Weighed<Page>>,
    /// The oldest first.
    order: VecDeque<(Of, Revision)>,
    bytes: usize,
    bytes_max: usize,
}

struct Weighed<Page> {
    page: Page,
    through: Revision,
    bytes: usize,
}

impl<Of: Ord + Clone, Page: Clone> Kept<Of, Page> {
    pub(super) fn new(bytes_max: usize) -> Kept<Of, Page> {
        Kept { by_start: BTreeMap::new(), order: VecDeque::new(), bytes: 0, bytes_max }
    }

    /// One that tells `revision`. It is the one that begins last: who is a little behind another reader has that one's rest, and from
    /// then on both ask for the same.
    pub(super) fn telling(&self, of: &Of, revision: Revision) -> Option<Page> {
        let ((found_of, _), found) = self.by_start.range(..=(of.clone(), revision)).next_back()?;
        (found_of == of && revision <= found.through).then(|| found.page.clone())
    }

    /// Keeps a page of so many bytes, unless it tells nothing, or one begins there already. Returns those that make room, for
    /// who holds a lock to drop them later.
    pub(super) fn keep(
        &mut self,
        (of, revisions): (Of, RangeInclusive<Revision>),
        page: Page,
        bytes: usize,
    ) -> Vec<Page> {
        if !revisions.is_empty()
            && let Entry::Vacant(vacant) = self.by_start.entry((of, *revisions.start()))
        {
            self.order.push_back(vacant.key().clone());
            vacant.insert(Weighed { page, through: *revisions.end(), bytes: PAGE_BYTES + bytes });
            self.bytes += PAGE_BYTES + bytes;
        }
        let mut dropped = Vec::new();
        while self.bytes > self.bytes_max
            && self.order.len() > 1
            && let Some(oldest) = self.order.pop_front().and_then(|start| self.by_start.remove(&start))
        {
            self.bytes -= oldest.bytes;
            dropped.push(oldest.page);
        }
        dropped
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Named = Kept<char, &'static str>;

    fn keep(
        kept: &mut Named,
        of: char,
        (from, through): (i64, i64),
        page: &'static str,
    ) -> Vec<&'static str> {
        kept.keep((of, Revision::new(from)..=Revision::new(through)), page, 1000 * page.len())
    }

    fn telling(kept: &Named, of: char, revision: i64) -> &'static str {
        kept.telling(&of, Revision::new(revision)).unwrap_or("-")
    }

    #[test]
    fn a_page_is_found_for_its_own_revisions_and_for_nothing_else() {
        let mut kept = Named::new(usize::MAX);
        keep(&mut kept, 'a', (3, 6), "x");
        keep(&mut kept, 'a', (5, 7), "y");
        keep(&mut kept, 'a', (6, 5), "empty");
        assert_eq!(
            [2, 3, 4, 5, 6, 7, 8].map(|at| telling(&kept, 'a', at)),
            ["-", "x", "x", "y", "y", "y", "-"]
        );
        assert_eq!(telling(&kept, 'b', 6), "-");
    }

    #[test]
    fn the_oldest_make_room_and_the_newest_stays_in_any_case() {
        let mut kept = Named::new(2 * (1000 + PAGE_BYTES));
        assert!(keep(&mut kept, 'b', (1, 1), "x").is_empty());
        assert!(keep(&mut kept, 'b', (1, 1), "again").is_empty());
        assert!(keep(&mut kept, 'a', (1, 1), "y").is_empty());
        assert_eq!(keep(&mut kept, 'a', (2, 2), "z"), ["x"]);
        assert_eq!(keep(&mut kept, 'a', (3, 3), "large"), ["y", "z"]);
        assert_eq!([telling(&kept, 'b', 1), telling(&kept, 'a', 3)], ["-", "large"]);
    }
}
