use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use base::Clock;
use http::Request;
use tokio::sync::SemaphorePermit;
use tonic::Status;
use tracing::warn;

use super::{Caller, Client};
use crate::error::EtcdError;

/// Questions whether the server is well that one client may have under way beside its calls.
pub(super) const PROBES_MAX: usize = 1024;
/// How long a read of several keys that has its turn, or of one with a large value, waits for the client to take the answers before it.
pub(crate) const ROOM_TIME_MAX: Duration = Duration::from_secs(5);
/// The pause after a client had no room for an answer, or for an event.
pub(crate) const ROOM_AGAIN_AFTER: Duration = Duration::from_millis(100);
/// A message on a stream that is taken without room: a keep-alive, a question for progress, the beginning or end of a watch.
const SPARED_BYTES_MAX: usize = 1 << 10;
/// And so many of a client in a row: what a kube-apiserver asks in a minute when lists wait for a hundred of its watches.
pub(super) const SPARED_MAX: usize = 1 << 16;
/// What a header takes in memory beside its name and its value, about.
const HEADER_BYTES: usize = 100;

/// One call under way, and the bytes that are in memory for it, until it is dropped.
pub(crate) struct Call {
    caller: Arc<Caller>,
    is_probe: bool,
    /// Whether the connection waits for something of it.
    is_awaited: AtomicBool,
    /// Of what came before the first message.
    head_bytes: usize,
    /// Of the largest message that the client has sent: the call keeps the buffer that it was read into.
    request_bytes: AtomicUsize,
    /// Of answers that it has not taken.
    answer_bytes: AtomicUsize,
}

/// A call that was read from its connection, until it begins.
pub(crate) struct Heard(Arc<Caller>);

/// What a request takes in memory before its first message, about. What came in pieces lies in a buffer that may be twice as
/// large.
pub(crate) fn head_bytes<B>(request: &Request<B>) -> usize {
    let uri = request.uri();
    let host = uri.authority().map_or(0, |host| host.as_str().len());
    let path = uri.path_and_query().map_or(0, |path| path.as_str().len());
    let headers = request.headers().iter();
    let headers = headers.map(|(name, value)| HEADER_BYTES + 2 * (name.as_str().len() + value.len()));
    2 * (request.method().as_str().len() + host + path) + headers.sum::<usize>()
}

impl Drop for Heard {
    fn drop(&mut self) {
        let Heard(caller) = self;
        caller.calls.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Caller {
    /// Notes that the connection has a call more. Many are over as soon as they begin: then those that are read together with
    /// one are all that tells whether others have an answer soon.
    pub(crate) fn hear_call(self: &Arc<Caller>) -> Heard {
        self.calls.fetch_add(1, Ordering::Relaxed);
        Heard(self.clone())
    }

    /// Begins a call; refused when the client has too many, or too much in memory.
    pub(crate) fn begin_call(self: &Arc<Caller>, head_bytes: usize) -> Result<Arc<Call>, Status> {
        let client = self.client();
        let (call, others) = self.begin(head_bytes, false);
        if others >= client.limits.calls_per_client_max || !client.has_room(0) {
            return Err(self.refuse());
        }
        Ok(call)
    }

    /// Begins a question whether the server is well. It has an answer also when the client has too much under way: kubelet asks
    /// from the address of kube-apiserver, and would restart a server that is only busy.
    pub(crate) fn begin_probe(self: &Arc<Caller>, head_bytes: usize) -> Result<Arc<Call>, Status> {
        let (call, others) = self.begin(head_bytes, true);
        if others >= PROBES_MAX {
            return Err(self.refuse());
        }
        Ok(call)
    }

    /// Also returns how many others of its kind the client has.
    fn begin(self: &Arc<Caller>, head_bytes: usize, is_probe: bool) -> (Arc<Call>, usize) {
        let client = self.client();
        let others = client.calls(is_probe).fetch_add(1, Ordering::Relaxed);
        client.bytes.fetch_add(head_bytes, Ordering::Relaxed);
        self.calls.fetch_add(1, Ordering::Relaxed);
        let call = Call {
            caller: self.clone(),
            is_probe,
            is_awaited: AtomicBool::new(true),
            head_bytes,
            request_bytes: AtomicUsize::new(0),
            answer_bytes: AtomicUsize::new(0),
        };
        (Arc::new(call), others)
    }

    /// Waits for the turn of a read of several keys, which has it until its answer or a first piece is there, and then for room: answers are made
    /// faster than they are taken. Refused when there is none for long: the client may take none of them.
    pub(crate) async fn begin_list(
        &self,
        is_page: bool,
        clock: &dyn Clock,
    ) -> Result<SemaphorePermit<'_>, Status> {
        let turn = self.client().turns.list(is_page).await;
        // With the turn in hand: else all that wait for theirs would be refused one after the other.
        self.wait_for_room(clock).await.map(|()| turn)
    }

    /// The second half of [`Caller::begin_list`].
    pub(crate) async fn wait_for_room(&self, clock: &dyn Clock) -> Result<(), Status> {
        let late = clock.now() + ROOM_TIME_MAX;
        while !self.client().has_room(0) {
            if clock.now() >= late {
                return Err(self.refuse());
            }
            clock.sleep(ROOM_AGAIN_AFTER).await;
        }
        Ok(())
    }

    /// Has a further piece of a range `take` its turns, once half of the room is free that the client's watchers leave, however long
    /// that takes.
    ///
    /// The other half is for its writes, gets and watches. kube-apiserver leaves a stream unread when its own client stalls, and when
    /// an object cannot be decoded: any number of these may hold a piece.
    pub(crate) async fn begin_piece<F: Future>(&self, clock: &dyn Clock, take: impl Fn() -> F) -> F::Output {
        let client = self.client();
        loop {
            // With the turns in hand: else all streams would find the same room. Nobody keeps them from others while there is none.
            let turns = take().await;
            let watched = client.watcher_bytes.load(Ordering::Relaxed);
            if client.has_room(client.limits.bytes_per_client_max.saturating_sub(watched) / 2) {
                return turns;
            }
            drop(turns);
            clock.sleep(ROOM_AGAIN_AFTER).await;
        }
    }

    /// Whether a large answer of another server is thrown away, which the log then tells: the client has twice its bytes in memory.
    /// One that takes its answers has that only while it lists very much at once, and then its new calls are refused, too.
    pub(crate) fn loses_answer(&self) -> bool {
        let Client { limits, bytes, lost, .. } = self.client().as_ref();
        let loses = bytes.load(Ordering::Relaxed) / 2 > limits.bytes_per_client_max;
        if loses && (lost.fetch_add(1, Ordering::Relaxed) + 1).is_power_of_two() {
            warn!(
                client = %self.seat.address,
                "answers of another server are thrown away, though the calls have happened: their client has twice \
                 --max-inflight-bytes-per-client in memory"
            );
        }
        loses
    }

    /// The log names the client, seldom: the first time, the second, fourth, eighth.
    pub(super) fn refuse(&self) -> Status {
        let Client { limits, calls, bytes, refused, .. } = self.client().as_ref();
        let refused = refused.fetch_add(1, Ordering::Relaxed) + 1;
        if refused.is_power_of_two() {
            warn!(
                client = %self.seat.address,
                refused,
                calls = calls.load(Ordering::Relaxed),
                calls_max = limits.calls_per_client_max,
                bytes = bytes.load(Ordering::Relaxed),
                bytes_max = limits.bytes_per_client_max,
                "calls of a client are refused: it has more under way than --max-calls-per-client or \
                 --max-inflight-bytes-per-client allows"
            );
        }
        EtcdError::RequestTooManyRequests.into()
    }
}

impl Client {
    fn calls(&self, are_probes: bool) -> &AtomicUsize {
        if are_probes { &self.probes } else { &self.calls }
    }

    /// Whether a small message on a stream is taken: also without room, but not for ever, as each may have an answer that piles up.
    fn spares(&self, bytes: usize) -> bool {
        if self.has_room(bytes) {
            self.spared.store(0, Ordering::Relaxed);
            return true;
        }
        self.spared.fetch_add(1, Ordering::Relaxed) < SPARED_MAX
    }

    /// Whether so many bytes more are within the limit.
    pub(crate) fn has_room(&self, bytes: usize) -> bool {
        self.bytes.load(Ordering::Relaxed).saturating_add(bytes) <= self.limits.bytes_per_client_max
    }
}

impl Call {
    /// Whose call it is.
    pub(crate) fn caller(&self) -> &Caller {
        &self.caller
    }

    /// A message of so many bytes is about to be received; the one before it has been dealt with. Refused when it is
    /// too much, unless it is a small one `of_stream`: that would end the stream, and with it watches or leases, whose clients then
    /// ask for far more.
    pub(crate) fn receive(&self, bytes: usize, of_stream: bool) -> Result<(), Status> {
        let more = bytes.saturating_sub(self.request_bytes.load(Ordering::Relaxed));
        let client = self.caller.client();
        let is_taken = match of_stream && bytes <= SPARED_BYTES_MAX {
            true => client.spares(more),
            false => client.has_room(more),
        };
        if !is_taken {
            return Err(self.caller.refuse());
        }
        client.bytes.fetch_add(more, Ordering::Relaxed);
        self.request_bytes.fetch_add(more, Ordering::Relaxed);
        Ok(())
    }

    /// An answer of so many bytes is there. It counts, and is never refused: what it answers has happened.
    pub(crate) fn answer(&self, bytes: usize) {
        self.caller.client().bytes.fetch_add(bytes, Ordering::Relaxed);
        self.answer_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// The client has taken so many bytes, or what is left if it is less.
    pub(crate) fn taken(&self, bytes: usize) {
        // Meanwhile more may be made.
        let took = self
            .answer_bytes
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |left| Some(left.saturating_sub(bytes)));
        let taken = took.unwrap_or_else(|left| left).min(bytes);
        self.caller.client().bytes.fetch_sub(taken, Ordering::Relaxed);
    }

    /// The connection has been handed all of the answer, whatever the client has taken of it: it waits for nothing more.
    pub(crate) fn end_answer(&self) {
        if self.is_awaited.swap(false, Ordering::Relaxed) {
            self.caller.calls.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.end_answer();
        let bytes = self.head_bytes + *self.request_bytes.get_mut() + *self.answer_bytes.get_mut();
        let client = self.caller.client();
        client.bytes.fetch_sub(bytes, Ordering::Relaxed);
        client.calls(self.is_probe).fetch_sub(1, Ordering::Relaxed);
    }
}
