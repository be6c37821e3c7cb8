//! How the keys of a step are cut into requests, and these put together into messages.

use super::messages::Mutation;
use super::routes::Route;
use crate::limits::{BUNDLE_PARTS_MAX, PART_BYTES_MAX};

/// What goes to a region in one request.
pub(super) struct Part<'m> {
    pub(super) route: Route,
    pub(super) mutations: Vec<&'m Mutation>,
}

/// What goes to a store in one message, which is no larger than a part may be. In a large store nearly each key is a part.
pub(super) struct Bundle<'m> {
    pub(super) store_id: u64,
    pub(super) parts: Vec<Part<'m>>,
    bytes: usize,
}

impl<'m> Part<'m> {
    /// Takes the first of `rest`, however large, and those behind it that lie in the region and fit.
    pub(super) fn take(route: Route, rest: &mut &[&'m Mutation]) -> Part<'m> {
        let mut bytes = 0;
        let fits = |mutation: &&&Mutation| {
            bytes += size(mutation);
            bytes <= PART_BYTES_MAX && route.span.contains(&mutation.key)
        };
        let (mutations, others) = rest.split_at(rest.iter().take_while(fits).count().max(1));
        *rest = others;
        Part { route, mutations: mutations.to_vec() }
    }
}

pub(super) fn size(mutation: &Mutation) -> usize {
    mutation.key.len() + mutation.value.len()
}

/// Each of the parts in one bundle.
pub(super) fn bundled(mut parts: Vec<Part<'_>>) -> Vec<Bundle<'_>> {
    parts.sort_by_key(|part| part.route.store_id());
    let mut bundles: Vec<Bundle<'_>> = Vec::new();
    for part in parts {
        let (store_id, bytes) = (part.route.store_id(), part.mutations.iter().copied().map(size).sum());
        let has_room =
            |last: &Bundle<'_>| last.parts.len() < BUNDLE_PARTS_MAX && last.bytes + bytes <= PART_BYTES_MAX;
        match bundles.last_mut().filter(|last| last.store_id == store_id && has_room(last)) {
            Some(last) => {
                last.parts.push(part);
                last.bytes += bytes;
            }
            None => bundles.push(Bundle { store_id, parts: vec![part], bytes }),
        }
    }
    // By their keys again: the primary one, a slot, is locked among the first. A lock without it stays in the way until its time is over.
    bundles.sort_by_key(|bundle| bundle.parts.first()?.mutations.first().map(|first| &first.key));
    bundles
}
