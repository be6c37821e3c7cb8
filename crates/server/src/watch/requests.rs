//! What the client of a watch stream asks, in its order, each once it can be done.
//!
//! Who watches from now on is told when that is: not below anything that was acknowledged before. So the newest revision is confirmed
//! first, which on TiKV is a round trip. One confirmation holds for all requests that had arrived when it began, and for no later one.

use std::collections::VecDeque;

use bytes::Bytes;
use futures_util::future::{BoxFuture, poll_immediate};
use futures_util::stream::{Fuse, Stream, StreamExt};
use model::{KeyRange, Revision};
use proto::etcdserverpb::watch_create_request::FilterType;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use tonic::Status;
use tracing::debug;
use watch::{Filter, Request, WatchId};

/// So many requests of a stream share a confirmation,
const CONFIRMED_REQUESTS_MAX: usize = 256;
/// and no further one once their keys have so many bytes.
const CONFIRMED_BYTES_MAX: usize = 64 << 10;

/// A request, without the memory of its message.
pub(super) enum Asked {
    Create(Create),
    Cancel(WatchId),
    Progress,
    /// Of a kind that is not known here.
    Nothing,
}

/// A request for a watcher.
pub(super) struct Create {
    pub(super) request: Request,
    /// As it was sent: 0 for "from now on", and maybe below.
    pub(super) start_revision: i64,
    /// Whether large responses are to be cut.
    pub(super) fragment: bool,
    /// Of the keys that it names.
    pub(super) range_bytes: usize,
}

/// See the module.
pub(super) struct Requests<S> {
    stream: Fuse<S>,
    /// Those that had arrived before the last confirmation.
    confirmed: VecDeque<Asked>,
}

impl<S: Stream<Item = Result<WatchRequest, Status>> + Unpin> Requests<S> {
    pub(super) fn new(stream: S) -> Requests<S> {
        Requests { stream: stream.fuse(), confirmed: VecDeque::new() }
    }

    /// The next one, behind `confirm` if it needs that; `None` when the client has closed its side. With an error the stream has to end.
    /// Not cancel-safe.
    pub(super) async fn next<'a>(
        &mut self,
        confirm: impl FnOnce() -> BoxFuture<'a, Result<(), Status>>,
    ) -> Result<Option<Asked>, Status> {
        if self.confirmed.is_empty() {
            // An idle stream keeps no room for them.
            self.confirmed = VecDeque::new();
            match self.read().await? {
                Some(first @ Asked::Create(Create { start_revision: 0, .. })) => self.gather(first).await?,
                other => return Ok(other),
            }
            confirm().await?;
        }
        Ok(self.confirmed.pop_front())
    }

    /// Keeps `first`, and those that have arrived behind it. Waits for none.
    async fn gather(&mut self, first: Asked) -> Result<(), Status> {
        let mut bytes = first.range_bytes();
        self.confirmed.push_back(first);
        while self.confirmed.len() < CONFIRMED_REQUESTS_MAX && bytes < CONFIRMED_BYTES_MAX {
            let Some(asked) = poll_immediate(self.read()).await.transpose()?.flatten() else { break };
            bytes += asked.range_bytes();
            self.confirmed.push_back(asked);
        }
        Ok(())
    }

    async fn read(&mut self) -> Result<Option<Asked>, Status> {
        let read = self.stream.next().await.transpose();
        Ok(read.inspect_err(|status| debug!(error = %status, "a watch stream broke"))?.map(Asked::from))
    }
}

impl Asked {
    fn range_bytes(&self) -> usize {
        match self {
            Asked::Create(create) => create.range_bytes,
            Asked::Cancel(_) | Asked::Progress | Asked::Nothing => 0,
        }
    }
}

impl From<WatchRequest> for Asked {
    fn from(request: WatchRequest) -> Asked {
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => Asked::Create(Create {
                request: request_of(&create),
                start_revision: create.start_revision,
                fragment: create.fragment,
                range_bytes: create.key.len() + create.range_end.len(),
            }),
            Some(RequestUnion::CancelRequest(cancel)) => Asked::Cancel(WatchId(cancel.watch_id)),
            Some(RequestUnion::ProgressRequest(_)) => Asked::Progress,
            None => Asked::Nothing,
        }
    }
}

fn request_of(create: &WatchCreateRequest) -> Request {
    let filter = Filter {
        no_put: create.filters.contains(&FilterType::Noput.into()),
        no_delete: create.filters.contains(&FilterType::Nodelete.into()),
    };
    // An empty key is the smallest that there is. Copied, because a part of a message keeps all of it in memory.
    let key = if create.key.is_empty() { &[0] } else { create.key.as_ref() };
    let (key, range_end) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(&create.range_end));
    let range = KeyRange::from_wire(key, range_end).unwrap_or_else(|_| KeyRange::all());
    Request {
        range,
        start: (create.start_revision > 0).then(|| Revision::new(create.start_revision)),
        id: (create.watch_id != 0).then_some(WatchId(create.watch_id)),
        filter,
        previous: create.prev_kv,
        progress: create.progress_notify,
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use proto::etcdserverpb::WatchCancelRequest;
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::UnboundedReceiverStream;

    use super::*;

    type Sent = Result<WatchRequest, Status>;

    fn create(watch_id: i64, start_revision: i64, key_bytes: usize) -> Sent {
        let key = vec![b'k'; key_bytes].into();
        let create = WatchCreateRequest { watch_id, start_revision, key, ..WatchCreateRequest::default() };
        Ok(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })
    }

    fn from_now(watch_id: i64) -> Sent {
        create(watch_id, 0, 1)
    }

    /// What is done, in its order, of a stream that stays open and has the requests `at_first`; each confirmation brings one of the `later` ones.
    fn done(at_first: impl IntoIterator<Item = Sent>, mut later: Vec<Sent>) -> Vec<String> {
        let (client, stream) = mpsc::unbounded_channel();
        at_first.into_iter().for_each(|sent| client.send(sent).unwrap());
        let (mut requests, mut done) = (Requests::new(UnboundedReceiverStream::new(stream)), Vec::new());
        loop {
            let confirm = || {
                done.push("confirm".to_owned());
                later.pop().into_iter().for_each(|sent| client.send(sent).unwrap());
                std::future::ready(Ok(())).boxed()
            };
            match requests.next(confirm).now_or_never().map(|asked| asked.unwrap().unwrap()) {
                Some(Asked::Create(create)) => done.push(format!("+{}", create.request.id.unwrap().0)),
                Some(Asked::Cancel(id)) => done.push(format!("-{}", id.0)),
                Some(Asked::Progress | Asked::Nothing) => panic!("nobody has sent that"),
                None => break,
            }
        }
        assert_eq!(requests.confirmed.capacity(), 0);
        done
    }

    #[test]
    fn those_that_have_arrived_share_a_confirmation_and_keep_their_order() {
        let cancel = RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 2 });
        let cancel = Ok(WatchRequest { request_union: Some(cancel) });
        let sent = [create(1, 7, 1), from_now(2), cancel, create(3, 7, 1), from_now(4)];
        assert_eq!(done(sent, vec![]), ["+1", "confirm", "+2", "-2", "+3", "+4"]);
    }

    /// Its client may have been told of a write that the confirmation knows nothing of.
    #[test]
    fn one_that_arrives_during_a_confirmation_waits_for_the_next() {
        let done = done([from_now(1), from_now(2)], vec![from_now(3)]);
        assert_eq!(done, ["confirm", "+1", "+2", "confirm", "+3"]);
    }

    #[test]
    fn only_so_many_are_held_and_so_many_bytes() {
        let between =
            |done: Vec<String>| Vec::from_iter(done[1..].split(|step| step == "confirm").map(<[_]>::len));
        let many = (0..=CONFIRMED_REQUESTS_MAX as i64).map(|id| from_now(id + 1));
        assert_eq!(between(done(many, vec![])), [CONFIRMED_REQUESTS_MAX, 1]);
        let large = (1..=5).map(|id| create(id, 0, CONFIRMED_BYTES_MAX / 2));
        assert_eq!(between(done(large, vec![])), [2, 2, 1]);
    }

    #[tokio::test]
    async fn what_came_before_the_client_closed_its_side_is_done() {
        let mut requests = Requests::new(futures_util::stream::iter([from_now(1), from_now(2)]));
        for is_there in [true, true, false] {
            let asked = requests.next(|| std::future::ready(Ok(())).boxed()).await.unwrap();
            assert_eq!(asked.is_some(), is_there);
        }
    }
}
