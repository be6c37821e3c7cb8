//! Where the range of the next page ends.
//!
//! To say how many keys a range has, etcd walks its index to the range's end whatever the limit, and writers wait meanwhile. With
//! "from here on" for each page, a million keys take minutes and five million most of an hour. So a range ends where the keys before
//! suggest. Any end is right: a page that is not full only says that there is nothing more before it.

use bytes::Bytes;
use model::prefix_end;

/// An end has so many bytes at most, so that it takes at most as many requests to get out of a part without keys.
const END_BYTES_MAX: usize = 256;

/// The end behind a full page from `start` through `last`: a few times as far. `None` is the end of all keys.
pub(super) fn after_full(start: &[u8], last: &[u8]) -> Option<Bytes> {
    let shared =
        start.iter().zip(last).take(END_BYTES_MAX - 1).take_while(|(one, other)| one == other).count();
    let (prefix, rest) = last.split_at(shared);
    let further = rest.first().and_then(|&byte| {
        let covered = byte.saturating_sub(start.get(shared).copied().unwrap_or(0));
        byte.checked_add(covered.checked_mul(2)?)?.checked_add(1)
    });
    match further {
        Some(byte) => Some([prefix, &[byte]].concat().into()),
        None => prefix_end(prefix).map(Bytes::from),
    }
}

/// The next end, when all before this one is read: that of the keys which share one byte less with it.
pub(super) fn wider(end: &[u8]) -> Option<Bytes> {
    prefix_end(end.split_last()?.1).map(Bytes::from)
}

#[cfg(test)]
mod tests {
    use base::{Random, SeededRandom};
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// How many keys etcd walks over until all of these are read, and in how many requests.
    fn cost(mut keys: Vec<Vec<u8>>, limit: usize) -> (usize, usize) {
        keys.sort_unstable();
        keys.dedup();
        let below = |key: &[u8]| keys.partition_point(|other| other.as_slice() < key);
        let (mut start, mut end) = (vec![0], None::<Bytes>);
        let (mut read, mut walked, mut requests) = (0, 0, 0);
        loop {
            assert!(end.as_ref().is_none_or(|end| *end > start));
            let found = &keys[below(&start)..end.as_deref().map_or(keys.len(), below)];
            (read, walked, requests) = (read + found.len().min(limit), walked + found.len(), requests + 1);
            (start, end) = match end {
                _ if found.len() > limit => {
                    ([&found[limit - 1], &[0][..]].concat(), after_full(&start, &found[limit - 1]))
                }
                Some(end) => (end.to_vec(), wider(&end)),
                None => break,
            };
        }
        assert_eq!(read, keys.len());
        (walked, requests)
    }

    #[test]
    fn each_key_is_walked_over_a_few_times_however_many_there_are() {
        const KEYS: usize = 100_000;
        const LIMIT: usize = 50;
        let random = SeededRandom::new(1);
        let shapes: [&dyn Fn(usize) -> String; 4] = [
            &|number| format!("/registry/pods/default/pod-{number:08}"),
            &|_| format!("/registry/events/default/{:016x}", random.next_u64()),
            &|number| format!("/registry/pods/team-{}/web-{:x}", number % 1500, random.next_u64()),
            &|number| format!("/registry/r{}/{}/{number}", number % 40, number % 7),
        ];
        for shape in shapes {
            let (walked, requests) =
                cost((0..KEYS).map(|number| shape(number).into_bytes()).collect(), LIMIT);
            // Without ends it is 1,000 times, in 2,000 requests.
            assert!(
                walked < 25 * KEYS && requests < 8 * KEYS / LIMIT,
                "{}: {walked} in {requests}",
                shape(0)
            );
        }
    }

    proptest! {
        #[test]
        fn all_keys_are_read_once(keys in vec(vec(prop::sample::select(&[0, 1, 128, 254, 255][..]), 1..5), 0..60), limit in 1..5usize) {
            cost(keys, limit);
        }
    }
}
