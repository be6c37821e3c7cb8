//! Reads of one region at one timestamp share a request: a store pays more for that than for a key (ADR 0058).

use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use tokio::sync::oneshot;

use crate::limits::{MERGED_BYTES_MAX, SMALL_READ_KEYS_MAX};
use crate::transaction::messages::BatchGetRequest;
use crate::transaction::responses::Response;

/// A request, and where its response goes. Who gets none asks by itself.
pub(super) type Read = (BatchGetRequest, oneshot::Sender<Response>);

/// Those who share a request, each with its keys.
#[derive(Default)]
pub(super) struct Callers(Vec<(Vec<Bytes>, oneshot::Sender<Response>)>);

/// How large the values are expected to be that come on a connection. An answer comes as a whole or not at all, so large ones share none:
/// nor does anything on a new connection, as the one before may have ended with an answer that was late.
pub(super) struct ValueSize(AtomicUsize);

impl ValueSize {
    pub(super) fn new() -> ValueSize {
        ValueSize(AtomicUsize::new(MERGED_BYTES_MAX))
    }

    /// Of the largest one in a message. A larger one counts at once, a smaller one by and by.
    pub(super) fn seen(&self, bytes: usize) {
        self.0.store(bytes.max(self.0.load(Ordering::Relaxed) / 2), Ordering::Relaxed);
    }

    /// So many keys may share a request.
    pub(super) fn keys_max(&self) -> usize {
        (MERGED_BYTES_MAX / self.0.load(Ordering::Relaxed).max(1)).min(SMALL_READ_KEYS_MAX)
    }
}

/// Requests for all these, of which those that are shared have `keys_max` keys at most.
pub(super) fn merged(mut reads: Vec<Read>, keys_max: usize) -> (Vec<BatchGetRequest>, Vec<Callers>) {
    reads.sort_by_key(|(read, _)| (read.context.as_ref().map(|context| context.region_id), read.version));
    let mut merged: Vec<(BatchGetRequest, Callers)> = Vec::new();
    for (read, caller) in reads {
        match merged.last_mut() {
            Some((shared, callers)) if can_join(shared, &read, keys_max) => {
                shared.keys.extend_from_slice(&read.keys);
                callers.0.push((read.keys, caller));
            }
            _ => merged.push((read.clone(), Callers(vec![(read.keys, caller)]))),
        }
    }
    for (shared, _) in &mut merged {
        shared.keys.sort_unstable();
        shared.keys.dedup();
    }
    merged.into_iter().unzip()
}

fn can_join(shared: &BatchGetRequest, read: &BatchGetRequest, keys_max: usize) -> bool {
    (&shared.context, shared.version) == (&read.context, read.version)
        && shared.keys.len() + read.keys.len() <= keys_max
}

impl Callers {
    /// Tells each what the store would have told it alone; and none of several where a key is locked, which need not be theirs.
    pub(super) fn answer(self, response: Response) {
        if self.0.len() > 1 && !response.errors.is_empty() {
            return;
        }
        for (keys, caller) in self.0 {
            let records = response.records.iter().filter(|(key, _)| keys.contains(key)).cloned().collect();
            let (region_error, errors) = (response.region_error.clone(), response.errors.clone());
            drop(caller.send(Response { region_error, errors, records }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transaction::messages::Context;

    /// Reads by their regions, timestamps and keys, each letter of which is one.
    fn of(reads: &[(u64, u64, &str)]) -> (Vec<String>, Vec<Callers>, Vec<oneshot::Receiver<Response>>) {
        let read = |&(region_id, version, keys): &(u64, u64, &str)| {
            let context = Some(Context { region_id, ..Context::default() });
            let (keys, (caller, response)) = (keys.bytes().map(|key| vec![key].into()), oneshot::channel());
            ((BatchGetRequest { context, keys: keys.collect(), version }, caller), response)
        };
        let (reads, responses) = reads.iter().map(read).unzip();
        let (requests, callers) = merged(reads, SMALL_READ_KEYS_MAX);
        let keys = |request: BatchGetRequest| String::from_utf8(request.keys.concat()).unwrap();
        (requests.into_iter().map(keys).collect(), callers, responses)
    }

    fn found(keys: &[&'static str]) -> Response {
        let records = keys.iter().map(|&key| (key.into(), key.repeat(2).into())).collect();
        Response { records, ..Response::default() }
    }

    #[test]
    fn only_those_of_one_region_and_timestamp_share_a_request_which_stays_small() {
        let reads = [(1, 5, "bc"), (2, 5, "x"), (1, 6, "d"), (1, 5, "ab"), (1, 5, "efghijklmnopq")];
        assert_eq!(of(&reads).0, ["abc", "efghijklmnopq", "d", "x"]);
    }

    #[test]
    fn none_shares_one_on_a_new_connection_or_behind_a_large_value() {
        let size = ValueSize::new();
        assert_eq!(size.keys_max(), 1);
        let after = |bytes| {
            size.seen(bytes);
            size.keys_max()
        };
        assert_eq!([500, 500, 500, 500, 0, 1 << 20, 500].map(after), [2, 4, 8, 16, 16, 0, 0]);
    }

    /// What each of three who share a request is told.
    fn told(response: Response) -> Vec<Option<Response>> {
        let (_, mut callers, responses) = of(&[(1, 5, "ab"), (1, 5, "b"), (1, 5, "c")]);
        callers.remove(0).answer(response);
        responses.into_iter().map(|mut response| response.try_recv().ok()).collect()
    }

    #[test]
    fn each_gets_its_own_records_and_all_what_is_wrong_with_the_region() {
        assert_eq!(told(found(&["a", "b"])), [found(&["a", "b"]), found(&["b"]), found(&[])].map(Some));
        let moved = Response { region_error: Some(Box::default()), ..Response::default() };
        assert_eq!(told(moved.clone()), vec![Some(moved); 3]);
    }

    #[test]
    fn where_a_key_is_locked_each_asks_by_itself() {
        let locked = Response { errors: vec![Default::default()], ..found(&["a"]) };
        assert_eq!(told(locked.clone()), [None, None, None]);
        let (_, mut alone, mut responses) = of(&[(1, 5, "ab")]);
        alone.remove(0).answer(locked.clone());
        assert_eq!(responses[0].try_recv(), Ok(locked));
    }
}
