use std::collections::{HashMap, HashSet, VecDeque};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use base::Clock;
use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{FuturesUnordered, StreamExt};
use model::Revision;
use prost::Message;
use proto::etcdserverpb::WatchRequest;
use proto::spliced::WatchResponse;
use tokio::sync::watch as watch_channel;
use tonic::{Status, Streaming};
use tracing::{debug, warn};
use watch::{HistoryError, Session, Update, WatchId};

use crate::backend::Backend;
use crate::clients::{Caller, ROOM_AGAIN_AFTER, Watcher};
use crate::convert::to_proto;
use crate::error::EtcdError;
use crate::peer::Leaderless;
use crate::watch::permits::Permits;
use crate::watch::progress::{self, ProgressRequests};
use crate::watch::requests::{Asked, Create, Requests};

/// Why a range may not be watched, as etcd says it there.
const NOT_PERMITTED: &str = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
/// The watcher id of an answer that is about no watcher, or about all of a stream.
const NO_WATCHER: i64 = -1;

/// The pause after the newest revision could not be confirmed.
const CONFIRM_AGAIN_AFTER: Duration = Duration::from_millis(100);

/// Drives one stream: from the client's requests and the session's updates to responses.
pub(super) struct Driver {
    backend: Arc<Backend>,
    session: Session,
    /// Whose watchers they are; nobody's in a call that no connection makes.
    caller: Option<Arc<Caller>>,
    /// What they take up of what the client may have.
    places: HashMap<WatchId, Watcher>,
    permits: Permits,
    progress: ProgressRequests,
    /// Responses that are ready to be sent: the fragments of one, or the answers to one request.
    outbound: VecDeque<WatchResponse>,
    /// Watchers that want large responses cut.
    fragmenting: HashSet<WatchId>,
    /// All that it waits for beside events: the server's end, the want of a leader, the next tick, and what the client asks. Each is
    /// looked at only when it has something to say: a look takes locks that many streams share, and each event would cost two.
    waits: FuturesUnordered<BoxFuture<'static, Wake>>,
    ended: bool,
    /// How many watchers read history, as last counted.
    behind: usize,
}

type Inbound = Box<Requests<Streaming<WatchRequest>>>;

/// What a stream waits for beside events.
enum Wake {
    /// It has to end.
    End(Status),
    /// The client asks for something; what it asks next is read when that is done.
    Request(Asked, Inbound),
    /// The client has closed its side, and may go on listening.
    NoMoreRequests,
    /// A request for progress has waited enough.
    Progress,
    /// Watchers that were told nothing are to be told how far they are.
    Tick,
}

impl Driver {
    pub(super) fn new(
        backend: Arc<Backend>,
        session: Session,
        requests: Streaming<WatchRequest>,
        caller: Option<Arc<Caller>>,
        permits: Permits,
    ) -> Driver {
        backend.metrics.watch.streams.inc();
        let stopping = backend.stopping.clone();
        let stopped = async move {
            stopping.begun().await;
            Wake::End(EtcdError::Stopped.into())
        };
        let request = next_request(backend.clone(), Box::new(Requests::new(requests)));
        Driver {
            waits: FuturesUnordered::from_iter([stopped.boxed(), request.boxed(), next_tick(&backend)]),
            backend,
            session,
            caller,
            places: HashMap::new(),
            permits,
            progress: ProgressRequests::default(),
            outbound: VecDeque::new(),
            fragmenting: HashSet::new(),
            ended: false,
            behind: 0,
        }
    }

    /// Ends the stream when this becomes true.
    pub(super) fn end_without_leader(&mut self, mut leaderless: watch_channel::Receiver<Leaderless>) {
        self.waits.push(Box::pin(async move {
            // Who would say so has gone: then the server stops.
            if leaderless.wait_for(Leaderless::is_so).await.is_err() {
                std::future::pending::<()>().await;
            }
            Wake::End(EtcdError::NoLeader.into())
        }));
    }

    /// The next response, or the status with which the stream ends; `None` after that.
    pub(super) async fn next(&mut self) -> Option<Result<WatchResponse, Status>> {
        while !self.ended {
            if let Some(response) = self.outbound.pop_front() {
                return Some(Ok(response));
            }
            let update = with_room(self.session.next(), self.caller.as_deref(), self.backend.clock.as_ref());
            tokio::select! {
                // The end comes first, and what the client asks; what the store has to say waits for neither for long.
                biased;
                Some(wake) = self.waits.next() => match wake {
                    Wake::End(status) => return self.end(status),
                    Wake::Request(request, requests) => {
                        self.handle(request);
                        self.waits.push(next_request(self.backend.clone(), requests).boxed());
                        // A frame holds thousands of requests, and some have no answer that would end this turn.
                        tokio::task::coop::consume_budget().await;
                    }
                    Wake::NoMoreRequests => {}
                    Wake::Progress => {
                        self.session.request_progress();
                        if self.progress.have_waited() {
                            self.wait_for_progress();
                        }
                    }
                    Wake::Tick => {
                        self.session.tick();
                        self.waits.push(next_tick(&self.backend));
                    }
                },
                update = update => match update {
                    Ok(update) => self.take(update),
                    Err(error) => return self.end(broken(&error)),
                },
            }
            self.count_behind();
        }
        None
    }

    fn end(&mut self, status: Status) -> Option<Result<WatchResponse, Status>> {
        self.ended = true;
        Some(Err(status))
    }

    fn handle(&mut self, request: Asked) {
        match request {
            Asked::Create(create) => self.create(create),
            Asked::Cancel(id) => {
                if self.session.cancel(id) {
                    self.forget(id);
                    let response = self.response(self.session.revision(), id.0);
                    self.outbound.push_back(WatchResponse { canceled: true, ..response });
                }
            }
            Asked::Progress => {
                if self.progress.arrive() {
                    self.wait_for_progress();
                }
            }
            Asked::Nothing => {}
        }
    }

    /// Neither events nor further requests wait with it.
    fn wait_for_progress(&mut self) {
        self.waits.push(progress::wait(self.backend.clone()).map(|()| Wake::Progress).boxed());
    }

    fn create(&mut self, Create { request, start_revision, fragment, range_bytes }: Create) {
        if self.permits.ask(&request.range).is_err() {
            return self.refuse(NOT_PERMITTED.to_owned());
        }
        if start_revision < 0 {
            return self.refuse(EtcdError::Compacted.text().to_owned());
        }
        let place = match self.caller.as_ref().map(|caller| caller.begin_watcher(range_bytes)).transpose() {
            Ok(place) => place,
            Err(reason) => return self.refuse(reason),
        };
        let range = request.range.clone();
        match self.session.watch(request) {
            Err(refusal) => self.refuse(refusal.to_string()),
            Ok(watched) => {
                self.places.extend(place.map(|place| (watched.id, place)));
                self.permits.begin(watched.id, range);
                if fragment {
                    self.fragmenting.insert(watched.id);
                }
                self.backend.metrics.watch.watchers.inc();
                let response = self.response(watched.revision, watched.id.0);
                self.outbound.push_back(WatchResponse { created: true, ..response });
            }
        }
    }

    fn refuse(&mut self, cancel_reason: String) {
        let response = self.response(self.session.revision(), NO_WATCHER);
        self.outbound.push_back(WatchResponse { created: true, canceled: true, cancel_reason, ..response });
    }

    fn forget(&mut self, id: WatchId) {
        self.fragmenting.remove(&id);
        self.permits.end(id);
        self.places.remove(&id);
        self.backend.metrics.watch.watchers.dec();
    }

    fn take(&mut self, update: Update) {
        match update {
            Update::Progress { id, revision } => {
                let response = self.response(revision, id.map_or(NO_WATCHER, |id| id.0));
                self.outbound.push_back(response);
            }
            Update::Compacted { id, compacted, revision } => {
                self.forget(id);
                let response = self.response(revision, id.0);
                let compact_revision = compacted.get();
                self.outbound.push_back(WatchResponse { canceled: true, compact_revision, ..response });
            }
            Update::Events { id, events, revision } => {
                if self.withdraw(revision).contains(&id) {
                    return;
                }
                self.backend.metrics.watch.events.inc_by(events.len() as u64);
                if let Some(traces) = &self.backend.traces {
                    traces.delivered(id.0, &events);
                }
                if let Some((last, _)) = events.last() {
                    let now = self.backend.clock.now();
                    self.backend.metrics.published.delivered(last.change.revision, now);
                }
                let events = events.into_iter().map(|(event, previous)| to_proto::event(&event, previous));
                let response = WatchResponse { events: events.collect(), ..self.response(revision, id.0) };
                match self.fragmenting.contains(&id) {
                    true => self.outbound.extend(fragments(response, self.backend.config.max_request_bytes)),
                    false => self.outbound.push_back(response),
                }
            }
        }
    }

    /// Ends the watchers that may no longer watch what they do, and returns which.
    fn withdraw(&mut self, revision: Revision) -> Vec<WatchId> {
        let withdrawn = self.permits.withdrawn();
        for id in &withdrawn {
            self.session.cancel(*id);
            self.forget(*id);
            let cancel_reason = NOT_PERMITTED.to_owned();
            let response = self.response(revision, id.0);
            self.outbound.push_back(WatchResponse { canceled: true, cancel_reason, ..response });
        }
        withdrawn
    }

    fn response(&self, revision: Revision, watch_id: i64) -> WatchResponse {
        WatchResponse { header: self.backend.header(revision), watch_id, ..WatchResponse::default() }
    }

    fn count_behind(&mut self) {
        let behind = self.session.behind_count();
        if behind != self.behind {
            let slow = &self.backend.metrics.watch.slow_watchers;
            slow.inc_by(behind as i64 - self.behind as i64);
            self.behind = behind;
        }
    }
}

/// Lets `next` go on while the client has room: every stream keeps the bytes of an event, and a client may have many
/// streams and read none. Cancel-safe, if `next` is.
async fn with_room<T>(next: impl Future<Output = T>, caller: Option<&Caller>, clock: &dyn Clock) -> T {
    let mut next = pin!(next);
    loop {
        // At each turn: the other streams may have had the same event since the last one.
        let turn = poll_fn(|context| match caller.is_none_or(|caller| caller.client().has_room(0)) {
            true => next.as_mut().poll(context).map(Some),
            false => Poll::Ready(None),
        });
        if let Some(done) = turn.await {
            return done;
        }
        clock.sleep(ROOM_AGAIN_AFTER).await;
    }
}

/// What the client asks next, once that can be done. Events do not wait for it.
async fn next_request(backend: Arc<Backend>, mut requests: Inbound) -> Wake {
    // In a box: else each idle stream would take room for it.
    match requests.next(|| confirm(&backend).boxed()).await {
        Ok(Some(request)) => Wake::Request(request, requests),
        Ok(None) => Wake::NoMoreRequests,
        Err(status) => Wake::End(status),
    }
}

/// Completes when it is certain what is the newest. Clients do not make a watch again that is refused, so it is tried for as long as
/// any request may take. Then the stream has to end: clients make all its watches again, at another server if they know one.
async fn confirm(backend: &Backend) -> Result<(), Status> {
    let (keys, clock) = (&backend.store.keys, &backend.clock);
    let late = clock.now() + backend.config.request_timeout;
    while let Err(error) = keys.confirm().await {
        if clock.now() >= late {
            return Err(EtcdError::Timeout.into());
        }
        debug!(%error, "a watch from now on waits");
        clock.sleep(CONFIRM_AGAIN_AFTER).await;
    }
    Ok(())
}

/// The next tick comes after the interval and up to a tenth at random on top, so that the streams do not all speak at once
/// (as etcd does it).
fn next_tick(backend: &Backend) -> BoxFuture<'static, Wake> {
    let interval = backend.config.watch_progress_notify_interval;
    let tenth = u64::try_from(interval.as_nanos() / 10).unwrap_or(u64::MAX).max(1);
    let jitter = Duration::from_nanos(backend.random.next_u64() % tenth);
    let clock = backend.clock.clone();
    let time = clock.now() + interval + jitter;
    Box::pin(async move {
        clock.sleep_until(time).await;
        Wake::Tick
    })
}

impl Drop for Driver {
    fn drop(&mut self) {
        let watch = &self.backend.metrics.watch;
        watch.streams.dec();
        watch.watchers.dec_by(self.session.len() as i64);
        watch.slow_watchers.dec_by(self.behind as i64);
    }
}

fn broken(error: &HistoryError) -> Status {
    warn!(error = %error, "a watch stream cannot go on");
    match error {
        HistoryError::Corrupt(_) => EtcdError::Corrupt.into(),
        // Clients resume where they were after this text; "no leader" would make them give up.
        HistoryError::Compacted(_) | HistoryError::Unavailable(_) => EtcdError::Timeout.into(),
    }
}

/// What a response spends on an event beside its bytes: a tag and a length.
const EVENT_FRAME_BYTES: usize = 5;

/// Cuts a response into several of about `bytes_max` each; all but the last say that more follows.
pub(crate) fn fragments(response: WatchResponse, bytes_max: usize) -> Vec<WatchResponse> {
    if response.events.len() < 2 || response.encoded_len() < bytes_max {
        return vec![response];
    }
    let WatchResponse { events, .. } = response.clone();
    let head = WatchResponse { events: Vec::new(), fragment: true, ..response };
    let head_bytes = head.encoded_len();
    let mut fragments = Vec::new();
    let mut current = head.clone();
    let mut bytes = head_bytes;
    for event in events {
        let event_bytes = event.encoded_len() + EVENT_FRAME_BYTES;
        if !current.events.is_empty() && bytes + event_bytes >= bytes_max {
            fragments.push(std::mem::replace(&mut current, head.clone()));
            bytes = head_bytes;
        }
        bytes += event_bytes;
        current.events.push(event);
    }
    current.fragment = false;
    fragments.push(current);
    fragments
}

#[cfg(test)]
mod tests;
