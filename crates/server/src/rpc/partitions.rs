use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use layout::log::{Incarnation, PartitionId};
use layout::map::BadSplits;
use model::{Key, RangeEnd};
use partition::SplitFailure;
use proto::operator::partitions_server::Partitions;
use proto::operator::{
    ListRequest, ListResponse, MoveRequest, MoveResponse, Partition, SplitRequest, SplitResponse,
};
use tonic::{Request, Response, Status};
use tracing::info;

use crate::backend::Backend;
use crate::error::EtcdError;
use crate::peer::Peers;

/// A partition that is moved has to be at its new owner within this time: twice what a change of hands may take.
const MOVE_TIME_MAX: Duration = Duration::from_secs(12);
/// A server that the leader does not know as one that can own partitions, or does not reach, is waited for so long: a new leader knows nobody at first.
const JOIN_TIME_MAX: Duration = Duration::from_secs(3);
/// How often it is looked whether it is there.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// So much of a name that no server has is said in the error.
const NAME_SHOWN_CHARACTERS: usize = 100;

/// What operators ask about partitions. The leader answers.
pub(crate) struct PartitionsService(pub(crate) Arc<Backend>);

impl PartitionsService {
    /// The partitions as the leader has them, in the order of their keys.
    fn list_now(&self) -> Vec<Partition> {
        let keys = &self.0.store.keys;
        let map = keys.partitions();
        let described = map.by_keys().map(|place| {
            let range = map.range(place);
            let end = match range.end() {
                RangeEnd::Before(end) => end.clone(),
                RangeEnd::Single | RangeEnd::Unbounded => Bytes::new(),
            };
            // The first one begins before every key, and no key is empty.
            let start = if range.start().as_ref() == [0] { Bytes::new() } else { range.start().clone() };
            Partition {
                id: PartitionId::at(place).0,
                start,
                end,
                owner: self.owner_of(place).unwrap_or_default(),
                keys: keys.keys_of(place) as u64,
                writes: keys.load_of(place).changes,
                parent: map.parent(place).map_or(0, |(parent, _)| PartitionId::at(parent).0),
            }
        });
        described.collect()
    }

    /// The name of the server that owns a partition; none while it changes hands.
    fn owner_of(&self, place: usize) -> Option<String> {
        let assignments = self.0.store.assignments();
        let Some(owner) = assignments.owner_of(place) else {
            return assignments.is_here(place).then(|| self.0.config.name.clone());
        };
        let peers = self.0.peers.as_ref()?;
        let live = peers.live(self.0.clock.now());
        live.into_iter().find(|member| member.incarnation == owner.0).map(|member| member.name)
    }

    async fn move_to(&self, place: usize, server: &str) -> Result<(), Status> {
        let (assignments, clock) = (self.0.store.assignments(), &self.0.clock);
        let owner = match server == self.0.config.name {
            true => None,
            false => Some(self.awaited_member(server).await),
        };
        // Said first: meanwhile the leader connects with nobody who is new.
        if assignments.is_engine_full() {
            return Err(Status::resource_exhausted("TiKV is full, and nothing is moved until it has space"));
        }
        let owner = owner.transpose()?;
        let is_there = || match owner {
            None => assignments.is_here(place),
            Some(_) => assignments.owner_of(place) == owner,
        };
        // Nobody would get it, and who was to would count as having failed.
        if assignments.is_log_unavailable(place) && !is_there() {
            return Err(Status::failed_precondition(
                "a region of TiKV with the log of this partition is down: nobody can take it over until that is back",
            ));
        }
        assignments.keep(place);
        let late = clock.now() + MOVE_TIME_MAX;
        // From when it is given: until then it is fetched from whoever has it.
        let mut failures_before = None;
        loop {
            if is_there() {
                // What moved away from another one is not kept any more.
                assignments.keep(place);
                info!(partition = PartitionId::at(place).0, server, "a partition was moved");
                return Ok(());
            }
            if clock.now() >= late {
                let text = format!("{server} has not taken the partition within {MOVE_TIME_MAX:?}");
                return Err(Status::unavailable(text));
            }
            // Not once more: nobody writes to the partition while it is tried.
            let failures = owner.map_or(0, |owner| assignments.failures(owner));
            if failures_before.is_none_or(|before| failures <= before) {
                if assignments.assign(place, owner) {
                    failures_before.get_or_insert(failures);
                }
            } else if assignments.is_here(place) {
                self.0.confirm().await?;
                return Err(Status::failed_precondition(format!(
                    "{server} could not take the partition, which the leader has now: the log of {server} says why"
                )));
            }
            self.next_look().await?;
        }
    }

    /// Fails when this server stops: nothing moves any more then, and the call keeps the lead.
    async fn next_look(&self) -> Result<(), EtcdError> {
        let Backend { clock, stopping, .. } = self.0.as_ref();
        stopping.or(clock.sleep(LOOK_EVERY)).await.map_err(|_| EtcdError::Stopped)
    }

    /// The server of this name, if it can own partitions within [`JOIN_TIME_MAX`].
    async fn awaited_member(&self, name: &str) -> Result<Incarnation, Status> {
        let peers = self.0.peers.as_ref().ok_or_else(|| nobody_called(name))?;
        if let Some(reason) = peers.why_no_owners() {
            return Err(Status::failed_precondition(reason));
        }
        let clock = &self.0.clock;
        let late = clock.now() + JOIN_TIME_MAX;
        loop {
            let member = self.member(peers, name);
            if member.is_ok() {
                return member;
            }
            if clock.now() >= late {
                return self.0.confirm().await.and(member);
            }
            self.next_look().await?;
        }
    }

    /// The server of this name, if it can own partitions now.
    fn member(&self, peers: &Peers, name: &str) -> Result<Incarnation, Status> {
        let can_own = self.0.store.assignments().members();
        let mut live = peers.live(self.0.clock.now()).into_iter();
        let named =
            live.find(|member| member.name == name && can_own.contains(&Incarnation(member.incarnation)));
        let member = named.ok_or_else(|| nobody_called(name))?;
        // Nobody could pass a write on to it, until the partition is taken back.
        if !peers.owners.is_reached(member.incarnation) {
            return Err(Status::failed_precondition(format!(
                "{name} could not take the partition, which stays where it is: the leader does not reach {}, its --advertise-peer-urls",
                member.peer_urls.join(",")
            )));
        }
        Ok(Incarnation(member.incarnation))
    }
}

fn nobody_called(name: &str) -> Status {
    // It comes back in a header, which has to be short.
    let name: String = name.chars().take(NAME_SHOWN_CHARACTERS).collect();
    Status::not_found(format!("no server that can own partitions is called {name:?}"))
}

/// A split that has failed, for who asked.
fn status_of(failure: SplitFailure) -> Status {
    let text = failure.to_string();
    match failure {
        SplitFailure::Bad(BadSplits::There(_)) => Status::already_exists(text),
        SplitFailure::Bad(BadSplits::Number(_)) | SplitFailure::NoSpace(_) => {
            Status::resource_exhausted(text)
        }
        SplitFailure::Bad(BadSplits::Order(..) | BadSplits::Length(_)) => Status::invalid_argument(text),
        SplitFailure::NotLeading | SplitFailure::Unavailable(_) | SplitFailure::Undetermined(_) => {
            Status::unavailable(text)
        }
    }
}

#[async_trait]
impl Partitions for PartitionsService {
    async fn list(&self, request: Request<ListRequest>) -> Result<Response<ListResponse>, Status> {
        self.0.access(request.extensions()).administer()?;
        self.0.confirm().await?;
        let revision = self.0.store.keys.revision().get();
        Ok(Response::new(ListResponse { revision, partitions: self.list_now() }))
    }

    async fn split(&self, request: Request<SplitRequest>) -> Result<Response<SplitResponse>, Status> {
        self.0.access(request.extensions()).administer()?;
        let key = Key::new(request.into_inner().key)
            .map_err(|_| Status::invalid_argument("say before which key to split: none is given"))?;
        let splitting = async { self.0.store.keys.split(key).await.map_err(status_of) };
        let PartitionId(id) = self.0.within_timeout(splitting).await?;
        Ok(Response::new(SplitResponse { id }))
    }

    async fn r#move(&self, request: Request<MoveRequest>) -> Result<Response<MoveResponse>, Status> {
        self.0.access(request.extensions()).administer()?;
        let MoveRequest { partition, server } = request.into_inner();
        self.0.confirm().await?;
        let place = PartitionId(partition).place();
        if partition == 0 || place >= self.0.store.keys.partition_count() {
            return Err(Status::not_found(format!("there is no partition {partition}")));
        }
        self.move_to(place, &server).await?;
        Ok(Response::new(MoveResponse {}))
    }
}
