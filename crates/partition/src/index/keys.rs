use std::cmp::Ordering;

use base::{fit, fit_if_sparse, make_room};

/// Keys in ascending order, packed into one piece of memory: what all begin with once, and behind it the rest of each.
///
/// Neighbours among Kubernetes' keys share half of their bytes. By itself each would take these too, a pointer, a length
/// and what the allocator rounds up; and a list would wait for memory at each.
#[derive(Debug, Default)]
pub(super) struct Keys {
    bytes: Vec<u8>,
    prefix_len: usize,
    /// Where in `bytes` the rest of each key ends. It begins where the one before ends.
    ends: Vec<u32>,
}

impl Keys {
    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    /// The bytes of all keys, each written out.
    pub(super) fn whole_bytes(&self) -> usize {
        self.bytes.len() - self.prefix_len + self.prefix_len * self.len()
    }

    /// The key at this place, written into `room`.
    pub(super) fn get<'a>(&self, at: usize, room: &'a mut Vec<u8>) -> &'a [u8] {
        room.clear();
        room.extend_from_slice(self.prefix());
        room.extend_from_slice(self.rest(at));
        room
    }

    /// Whether `key` is the one at this place.
    pub(super) fn is_at(&self, at: usize, key: &[u8]) -> bool {
        key.strip_prefix(self.prefix()) == Some(self.rest(at))
    }

    /// Where `key` is, or would be.
    pub(super) fn find(&self, key: &[u8]) -> Result<usize, usize> {
        let Some(rest) = key.strip_prefix(self.prefix()) else {
            return Err(if key < self.prefix() { 0 } else { self.len() });
        };
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = low.midpoint(high);
            match self.rest(middle).cmp(rest) {
                Ordering::Less => low = middle + 1,
                Ordering::Greater => high = middle,
                Ordering::Equal => return Ok(middle),
            }
        }
        Err(low)
    }

    /// Adds a key at its place in the order.
    pub(super) fn insert(&mut self, at: usize, key: &[u8]) {
        if self.ends.is_empty() {
            *self = Keys { bytes: key.to_vec(), prefix_len: key.len(), ends: Vec::new() };
        } else if !key.starts_with(self.prefix()) {
            let shared = self.prefix().iter().zip(key).take_while(|(one, other)| one == other).count();
            self.shorten_prefix(shared);
        }
        let (rest, start, len_before) = (&key[self.prefix_len..], self.start(at), self.bytes.len());
        make_room(&mut self.bytes, rest.len());
        self.bytes.resize(len_before + rest.len(), 0);
        self.bytes.copy_within(start..len_before, start + rest.len());
        self.bytes[start..start + rest.len()].copy_from_slice(rest);
        make_room(&mut self.ends, 1);
        self.ends.insert(at, offset(start));
        let added = offset(rest.len());
        self.ends[at..].iter_mut().for_each(|end| *end += added);
    }

    /// Removes the key at this place. What the others share may be more from now on, which is found when they are packed anew.
    pub(super) fn remove(&mut self, at: usize) {
        let (start, end) = (self.start(at), self.ends.remove(at) as usize);
        self.bytes.drain(start..end);
        let removed = offset(end - start);
        self.ends[at..].iter_mut().for_each(|end| *end -= removed);
        fit_if_sparse(&mut self.bytes);
        fit_if_sparse(&mut self.ends);
    }

    pub(super) fn shrink_to_fit(&mut self) {
        fit(&mut self.bytes);
        fit(&mut self.ends);
    }

    fn prefix(&self) -> &[u8] {
        &self.bytes[..self.prefix_len]
    }

    fn start(&self, at: usize) -> usize {
        at.checked_sub(1).map_or(self.prefix_len, |before| self.ends[before] as usize)
    }

    fn rest(&self, at: usize) -> &[u8] {
        &self.bytes[self.start(at)..self.ends[at] as usize]
    }

    fn shorten_prefix(&mut self, prefix_len: usize) {
        let (stays, goes) = self.prefix().split_at(prefix_len);
        let mut bytes = Vec::with_capacity(self.bytes.len() + goes.len() * self.len());
        bytes.extend_from_slice(stays);
        let ends = (0..self.len()).map(|at| {
            bytes.extend_from_slice(goes);
            bytes.extend_from_slice(self.rest(at));
            offset(bytes.len())
        });
        *self = Keys { ends: ends.collect(), bytes, prefix_len };
    }
}

fn offset(at: usize) -> u32 {
    u32::try_from(at).expect("a block is split by its bytes too, and no request has a key of a gigabyte")
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_room_of_keys_that_were_removed_is_given_back() {
        let mut keys = Keys::default();
        (0..500).for_each(|at| keys.insert(at, format!("{at:03}-some-deployment-name-abcde").as_bytes()));
        (0..400).for_each(|_| keys.remove(0));
        assert!(keys.bytes.capacity() < keys.bytes.len() * 3 / 2, "{}", keys.bytes.capacity());
    }

    proptest! {
        /// Of few letters, so that keys begin alike, are the beginning of others, and come again.
        #[test]
        fn keys_are_what_a_sorted_list_of_them_is(toggled in vec(vec(0..2u8, 0..6), 0..80)) {
            let (mut keys, mut list, mut room) = (Keys::default(), Vec::new(), Vec::new());
            for key in toggled {
                let found = list.binary_search(&key);
                prop_assert_eq!(keys.find(&key), found);
                prop_assert_eq!((0..keys.len()).find(|&at| keys.is_at(at, &key)), found.ok());
                match found {
                    Ok(at) => {
                        keys.remove(at);
                        list.remove(at);
                    }
                    Err(at) => {
                        keys.insert(at, &key);
                        list.insert(at, key);
                    }
                }
                let all: Vec<_> = (0..keys.len()).map(|at| keys.get(at, &mut room).to_vec()).collect();
                prop_assert_eq!(&all, &list);
                prop_assert_eq!(keys.whole_bytes(), list.concat().len());
            }
        }
    }
}
