//! Lists of which there are very many, and so the room that each has to spare counts.

/// A list may have a quarter of its length to spare, and so many bytes: less is not worth a copy.
const SPARE_BYTES: usize = 256;

/// Makes room for `more` elements. Doubling would leave a third of all memory unused; this goes to the next of four sizes for each doubling,
/// which are those that mimalloc hands out anyway.
pub fn make_room<T>(list: &mut Vec<T>, more: usize) {
    if list.capacity() - list.len() < more {
        let bytes = (list.len() + more) * size_of::<T>();
        let step = bytes.next_power_of_two().div_ceil(8);
        list.reserve_exact(bytes.next_multiple_of(step) / size_of::<T>() - list.len());
    }
}

/// Moves the list to memory of its own size. `Vec::shrink_to_fit` leaves that to the allocator, and mimalloc keeps a block of which half is used.
pub fn fit<T>(list: &mut Vec<T>) {
    if list.capacity() > list.len() {
        let mut fitted = Vec::with_capacity(list.len());
        fitted.append(list);
        *list = fitted;
    }
}

/// After a removal: [`fit`]s a list that has much to spare. Over many removals each element is copied some four times.
pub fn fit_if_sparse<T>(list: &mut Vec<T>) {
    let bytes = |count: usize| count * size_of::<T>();
    if bytes(list.capacity() - list.len()) > bytes(list.len()) / 4 + SPARE_BYTES {
        fit(list);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_that_grows_has_a_quarter_to_spare_at_most_with_few_copies() {
        let (mut list, mut copied) = (Vec::new(), 0);
        for _ in 0..1000 {
            copied += if list.capacity() == list.len() { list.len() } else { 0 };
            make_room(&mut list, 1);
            list.push([0_u8; 24]);
            assert!(list.capacity() <= list.len() * 5 / 4);
        }
        assert!(copied <= 7 * 1000, "{copied}");
    }

    #[test]
    fn a_list_that_is_emptied_follows_its_length_with_few_copies() {
        let mut list: Vec<u64> = (0..1000).collect();
        let mut copied = 0;
        while list.pop().is_some() {
            let before = list.capacity();
            fit_if_sparse(&mut list);
            copied += if list.capacity() < before { list.len() } else { 0 };
            assert!(list.capacity() <= list.len() * 5 / 4 + SPARE_BYTES / 8);
            assert!(list.iter().copied().eq(0..list.len() as u64));
        }
        assert!(copied <= 4 * 1000, "{copied}");
    }
}
