//! Lists of which there are very many, and so the room that each has to spare counts.

/// A list may have a quarter of its length to spare, and so many bytes: less is not worth a copy.
const SPARE_BYTES: usize = 256;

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
