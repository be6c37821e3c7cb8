//! Where to split a partition.

use bytes::Bytes;
use layout::map::SPLIT_KEY_BYTES_MAX;
use model::Key;

/// Each side gets at least one in so many of the changes or keys, or the split would help little.
const SHARE_MIN_ONE_IN: usize = 4;

/// As [`border`], of keys in the order in which they were changed: none unless both sides were written early and late. Keys that
/// ascend, as counters and times do, would all go to the new partition, and then to the next one.
pub(super) fn lasting_border(changed: &[Bytes]) -> Option<Key> {
    let border = border(changed.to_vec())?;
    let (one_half, other_half) = changed.split_at(changed.len() / 2);
    (has_both_sides(&border, one_half) && has_both_sides(&border, other_half)).then_some(border)
}

/// Whether each side has some of these keys, and half of a fair share at least.
pub(super) fn has_both_sides(border: &Key, keys: &[Bytes]) -> bool {
    let below = keys.iter().filter(|key| *key < border.bytes()).count();
    !keys.is_empty() && below.min(keys.len() - below) * 2 * SHARE_MIN_ONE_IN >= keys.len()
}

/// The key before which to split a partition that these keys stand for, each as often as it is there: so that both sides
/// get a fair share, and between two resources or namespaces where that is possible. None where nearly all is one key.
pub(super) fn border(mut keys: Vec<Bytes>) -> Option<Key> {
    keys.sort_unstable();
    let count = keys.len();
    let is_fair = |below: usize| below.min(count - below) * SHARE_MIN_ONE_IN >= count;
    let neighbours = keys.iter().zip(keys.iter().skip(1)).zip(1..);
    let borders = neighbours.filter(|(_, below)| is_fair(*below));
    let ranked = borders.filter_map(|((lower, upper), below)| {
        let border = highest_between(lower, upper)?;
        Some((depth(&border), below.abs_diff(count / 2), border))
    });
    ranked.min().and_then(|(.., border)| Key::new(border).ok())
}

/// The first folder that begins behind `lower` and holds `upper`, or `upper` itself: as much of it as a split key may have, unless
/// that does not tell them apart.
fn highest_between(lower: &Bytes, upper: &Bytes) -> Option<Bytes> {
    let shared = lower.iter().zip(upper.iter()).take_while(|(one, other)| one == other).count();
    let rest = upper.iter().skip(shared);
    let folder = rest.clone().position(|byte| *byte == b'/').map(|at| shared + at + 1);
    let len = folder.unwrap_or(upper.len()).min(SPLIT_KEY_BYTES_MAX);
    (shared < len).then(|| upper.slice(..len))
}

/// How deep below the root a border is; that of a folder counts as higher than one between its keys.
fn depth(border: &Bytes) -> usize {
    let folders = border.iter().filter(|byte| **byte == b'/').count();
    2 * folders + usize::from(!border.ends_with(b"/"))
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn border_of(keys: &[(&str, usize)]) -> Option<String> {
        let changed =
            keys.iter().flat_map(|(key, times)| vec![Bytes::copy_from_slice(key.as_bytes()); *times]);
        border(changed.collect()).map(|key| key.to_string())
    }

    #[test]
    fn it_lies_between_resources_or_else_namespaces_or_else_keys() {
        let found = border_of(&[
            ("/registry/configmaps/a/x", 3),
            ("/registry/pods/a/x", 2),
            ("/registry/pods/b/x", 5),
        ]);
        assert_eq!(found.as_deref(), Some("/registry/pods/"), "though the halves are not equal");
        let found =
            border_of(&[("/registry/pods/a/x", 2), ("/registry/pods/a/y", 2), ("/registry/pods/b/x", 2)]);
        assert_eq!(found.as_deref(), Some("/registry/pods/b/"));
        let leases = ["1", "2", "3", "4"].map(|node| format!("/registry/leases/kube-node-lease/node-{node}"));
        let found = border_of(&leases.each_ref().map(|key| (key.as_str(), 1)));
        assert_eq!(found, Some(leases[2].clone()));
    }

    #[test]
    fn where_one_key_is_nearly_all_there_is_none() {
        assert_eq!(border_of(&[]), None);
        assert_eq!(border_of(&[("/a", 100)]), None);
        assert_eq!(border_of(&[("/a", 1), ("/b", 100), ("/c", 1)]), None);
    }

    #[test]
    fn of_long_keys_it_is_the_beginning_or_there_is_none() {
        let long = "x".repeat(SPLIT_KEY_BYTES_MAX);
        let found = border_of(&[(&format!("a{long}"), 1), (&format!("b{long}"), 1)]);
        assert_eq!(found, Some(format!("b{}", &long[1..])));
        assert_eq!(border_of(&[(&format!("{long}a"), 1), (&format!("{long}b"), 1)]), None);
    }

    #[test]
    fn where_keys_only_ascend_none_lasts() {
        let keys = |number: fn(usize) -> usize| {
            (0..1000).map(|at| format!("/{:04}", number(at)).into()).collect::<Vec<_>>()
        };
        assert_eq!(lasting_border(&keys(|at| at)), None);
        assert_eq!(lasting_border(&keys(|at| at % 100)), Key::new("/0050").ok());
    }

    proptest! {
        #[test]
        fn both_sides_get_their_share(keys in vec("[/ab]{1,6}", 1..60)) {
            let changed: Vec<Bytes> = keys.iter().map(|key| Bytes::copy_from_slice(key.as_bytes())).collect();
            if let Some(border) = border(changed.clone()) {
                let below = changed.iter().filter(|key| key.as_ref() < border.as_slice()).count();
                let least = below.min(changed.len() - below);
                prop_assert!(least * SHARE_MIN_ONE_IN >= changed.len(), "{} of {:?}", border, changed);
            }
        }
    }
}
