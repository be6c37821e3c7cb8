use std::time::Duration;

use model::{Key, Revision};
use partition::{Arrival, Copied};
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
use proto::mvccpb::Event;
use proto::mvccpb::event::EventType;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use super::failure::MigrateFailure;
use super::source::{copied, revision_of};
use crate::commands::ask::ALL;

/// How often a source is asked how far a watch is, when it says nothing. It does not answer while it is behind.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(500);
/// And how often in a row at most.
const ASKED_TIMES_MAX: usize = 120;
/// So many times it is not asked, but left to itself.
const SILENCES_MIN: usize = 2;

/// What a watch tells.
pub(super) enum Told {
    /// Changes in their order, and through which revision they are all.
    Changes(Vec<Known>, Revision),
    /// Some of what was asked for is compacted.
    Compacted,
    /// Nothing.
    Nothing,
}

/// A change, and the version before it where that is known.
pub(super) struct Known {
    pub(super) arrival: Arrival,
    pub(super) replaced: Option<Copied>,
}

/// A watch of all keys.
pub(super) struct Watch {
    requests: mpsc::Sender<WatchRequest>,
    responses: Streaming<WatchResponse>,
    /// [`Watch::next`] tells nothing of this revision and those before.
    behind: Revision,
}

impl Watch {
    /// Asks for every change from this revision on. Too large ones come in pieces.
    pub(super) async fn open(
        watches: &mut WatchClient<Channel>,
        from: Revision,
        previous: bool,
    ) -> Result<Watch, MigrateFailure> {
        let create = WatchCreateRequest {
            key: ALL.into(),
            range_end: ALL.into(),
            start_revision: from.get(),
            prev_kv: previous,
            fragment: true,
            ..WatchCreateRequest::default()
        };
        let (requests, sent) = mpsc::channel(1);
        let first = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let gone = || MigrateFailure::Early;
        requests.send(first).await.map_err(|_| gone())?;
        let responses = watches.watch(ReceiverStream::new(sent)).await?.into_inner();
        Ok(Watch { requests, responses, behind: Revision::NONE })
    }

    /// Has it pass over the changes through this revision.
    pub(super) fn behind(self, revision: Revision) -> Watch {
        Watch { behind: revision, ..self }
    }

    /// The next that it tells. Cancel-safe.
    pub(super) async fn next(&mut self) -> Result<Told, MigrateFailure> {
        let response = self.message().await?;
        if response.canceled {
            return cancelled(&response);
        }
        let is_cut = response.fragment;
        let mut known = known(response)?;
        known.retain(|known| known.arrival.revision() > self.behind);
        let Some(last) = known.last().map(|last| last.arrival.revision()) else { return Ok(Told::Nothing) };
        // More of the last revision is to come.
        let through = if is_cut { last.previous() } else { last };
        Ok(Told::Changes(known, through))
    }

    /// The next that it tells within this time.
    pub(super) async fn within(&mut self, time: Duration) -> Result<Option<Told>, MigrateFailure> {
        tokio::time::timeout(time, self.next()).await.ok().transpose()
    }

    /// All changes of the revision that this was opened at, which is the newest one.
    pub(super) async fn first_revision(mut self, at: Revision) -> Result<Option<Vec<Known>>, MigrateFailure> {
        let mut found = Vec::new();
        let mut asked = 0;
        while asked < ASKED_TIMES_MAX {
            asked += 1;
            // Not at once: before 3.4.31 and 3.5.13 etcd tells of progress while events are still to come (etcd#15220).
            if asked > SILENCES_MIN {
                let ask = RequestUnion::ProgressRequest(WatchProgressRequest {});
                // One that waits to be sent is enough.
                let _ = self.requests.try_send(WatchRequest { request_union: Some(ask) });
            }
            while let Ok(response) = tokio::time::timeout(ASK_AGAIN_AFTER, self.message()).await {
                let response = response?;
                if response.canceled {
                    return cancelled(&response).map(|_| None);
                }
                let through = response.header.as_ref().map_or(0, |header| header.revision);
                let (is_cut, is_created) = (response.fragment, response.created);
                let some = known(response)?;
                let is_progress = some.is_empty() && !is_created;
                let is_last = !some.is_empty() && !is_cut;
                if !some.is_empty() {
                    // etcd takes seconds for each fragment of a large revision.
                    asked = 0;
                }
                found.extend(some.into_iter().filter(|known| known.arrival.revision() == at));
                if is_last || (is_progress && through >= at.get()) {
                    return Ok(Some(found));
                }
            }
        }
        Err(MigrateFailure::Sent("nothing about its newest revision"))
    }

    async fn message(&mut self) -> Result<WatchResponse, MigrateFailure> {
        self.responses.message().await?.ok_or(MigrateFailure::Early)
    }
}

fn cancelled(response: &WatchResponse) -> Result<Told, MigrateFailure> {
    match response.compact_revision {
        0 => Err(MigrateFailure::Server(Status::unavailable(response.cancel_reason.clone()))),
        _ => Ok(Told::Compacted),
    }
}

fn known(response: WatchResponse) -> Result<Vec<Known>, MigrateFailure> {
    response.events.into_iter().map(of_event).collect()
}

fn of_event(event: Event) -> Result<Known, MigrateFailure> {
    let is_delete = event.r#type() == EventType::Delete;
    let kv = event.kv.ok_or(MigrateFailure::Sent("a change without a key"))?;
    let replaced = event.prev_kv.map(copied).transpose()?;
    let arrival = if is_delete {
        let key = Key::new(kv.key).map_err(|_| MigrateFailure::Sent("a key without a byte"))?;
        Arrival::Delete(key, revision_of(kv.mod_revision)?)
    } else {
        Arrival::Put(copied(kv)?)
    };
    Ok(Known { arrival, replaced })
}
