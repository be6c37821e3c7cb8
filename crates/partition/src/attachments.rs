use std::collections::{BTreeMap, BTreeSet};

use model::{Key, KeyRange, LeaseId};

/// Which keys hang on which lease. Derived from the index; only keys with a lease are here.
#[derive(Debug, Default)]
pub(crate) struct Attachments {
    /// No hash table: that grows all at once, while every read and write waits.
    keys: BTreeMap<LeaseId, BTreeSet<Key>>,
}

impl Attachments {
    /// Moves `key` from the lease that it hung on to the one that it hangs on now; either may be none. The key is
    /// kept as it is: it should share its bytes with nothing larger.
    pub(crate) fn moved(&mut self, key: &Key, from: LeaseId, to: LeaseId) {
        if from == to {
            return;
        }
        if !from.is_none()
            && let Some(keys) = self.keys.get_mut(&from)
        {
            keys.remove(key);
            if keys.is_empty() {
                self.keys.remove(&from);
            }
        }
        if !to.is_none() {
            self.keys.entry(to).or_default().insert(key.clone());
        }
    }

    /// The keys that hang on `lease`, in order.
    pub(crate) fn of(&self, lease: LeaseId) -> impl Iterator<Item = &Key> {
        self.keys.get(&lease).into_iter().flatten()
    }

    /// Whether `key` hangs on `lease`.
    pub(crate) fn has(&self, lease: LeaseId, key: &Key) -> bool {
        self.keys.get(&lease).is_some_and(|keys| keys.contains(key))
    }

    /// The keys in `range` that hang on `lease`, in order. Those outside are not looked at.
    pub(crate) fn within(&self, lease: LeaseId, range: &KeyRange) -> impl Iterator<Item = &Key> {
        let keys = Key::new(range.start().clone()).ok().zip(self.keys.get(&lease));
        let keys = keys.into_iter().flat_map(|(start, keys)| keys.range(start..));
        keys.take_while(move |key| range.compare_to_end(key.as_slice()).is_lt())
    }

    /// How many keys hang on `lease`.
    pub(crate) fn count(&self, lease: LeaseId) -> usize {
        self.keys.get(&lease).map_or(0, BTreeSet::len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_hangs_on_the_lease_that_it_was_moved_to_last() {
        let (a, b) = (Key::new("a").unwrap(), Key::new("b").unwrap());
        let (one, two) = (LeaseId(1), LeaseId(2));
        let mut attachments = Attachments::default();
        attachments.moved(&b, LeaseId::NONE, one);
        attachments.moved(&a, LeaseId::NONE, one);
        assert_eq!(attachments.of(one).collect::<Vec<_>>(), [&a, &b]);
        attachments.moved(&a, one, two);
        attachments.moved(&b, one, LeaseId::NONE);
        assert_eq!((attachments.count(one), attachments.count(two)), (0, 1));
        attachments.moved(&a, two, LeaseId::NONE);
        assert!(attachments.keys.is_empty(), "nothing is left of leases without keys");
    }

    #[test]
    fn the_keys_of_a_lease_are_found_in_ranges_that_begin_and_end_anywhere() {
        let key = |text: &str| Key::new(text.to_owned()).unwrap();
        let (lease, mut attachments) = (LeaseId(1), Attachments::default());
        for text in ["b", "d", "f"] {
            attachments.moved(&key(text), LeaseId::NONE, lease);
        }
        let check = |range: KeyRange, expected: &[&str]| {
            let expected: Vec<_> = expected.iter().map(|text| key(text)).collect();
            let found: Vec<_> = attachments.within(lease, &range).cloned().collect();
            assert_eq!(found, expected, "{range:?}");
        };
        check(KeyRange::all(), &["b", "d", "f"]);
        check(KeyRange::below("d"), &["b"]);
        check(KeyRange::below("e"), &["b", "d"]);
        check(KeyRange::between(&key("b"), "f"), &["b", "d"]);
        check(KeyRange::between(&key("b\0"), "f\0"), &["d", "f"]);
        check(KeyRange::between(&key("e"), "c"), &[]);
        check(KeyRange::from(&key("e")), &["f"]);
        check(KeyRange::from(&key("g")), &[]);
        check(KeyRange::single(&key("d")), &["d"]);
        check(KeyRange::single(&key("c")), &[]);
        assert_eq!(attachments.within(LeaseId(2), &KeyRange::below("z")).count(), 0);
    }
}
