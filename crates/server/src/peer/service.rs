//! What a member answers to the others: most of it only as the leader.

use std::iter::{from_fn, once};
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use base::{Clock, TaskKind, before};
use fleet::{Member, Refused};
use futures_util::stream::{self, BoxStream, Stream, StreamExt};
use http::{Request as HttpRequest, Response as HttpResponse};
use layout::log::Incarnation;
use model::Revision;
use partition::{BatchKind, FromOwner, ToOwner, UserKeys};
use proto::peer::{
    AdmitRequest, AdmitResponse, CarryOutRequest, CarryOutResponse, ConfirmRequest, ConfirmResponse,
    FollowRequest, Hello, JoinRequest, JoinResponse, OwnRequest, OwnResponse, ProbeRequest, ProbeResponse,
    Refusal,
};
use proto::peer_service::peer_server::{Peer, PeerServer};
use proto::spliced::FollowResponse;
use tokio::sync::mpsc;
use tonic::Streaming;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::{Request, Response, Status};
use tracing::{debug, info, warn};

use super::convert::{batch_to_wire, delay_from_wire, member_from_wire, member_to_wire, revision_from_wire};
use super::feed::{Feed, FeedEnd, Subscribed, Subscriber};
use super::own::{from_owner, to_owner_to_wire};
use super::packed::serving::{self, ForMembers};
use super::protocol::{self, Spoken};
use super::remote::MESSAGE_BYTES_MAX;
use super::{LOOKS_PER_LEASE, Peers, answers};
use crate::backend::Backend;
use crate::clients::Turns;

/// How long a member that is sent here waits for this one to follow somebody itself.
const PASSING_ON_TIME_MAX: Duration = Duration::from_secs(1);
/// How long a member waits for this one to lead. It has found its name in the engine, which is written when a takeover begins: sent away,
/// it would come back some time after its end.
const ABOUT_TO_LEAD_TIME_MAX: Duration = Duration::from_millis(200);

/// The members' own service.
#[derive(Clone)]
pub(crate) struct PeerService {
    backend: Arc<Backend>,
    peers: Arc<Peers>,
    /// Carries out what they forward.
    calls: Arc<dyn ForMembers>,
}

impl PeerService {
    pub(crate) fn new(backend: Arc<Backend>, peers: Arc<Peers>, calls: Arc<dyn ForMembers>) -> PeerService {
        PeerService { backend, peers, calls }
    }

    /// Answers a call of the members' own protocol.
    pub(crate) async fn call(&self, request: HttpRequest<Body>) -> HttpResponse<Body> {
        let server = PeerServer::new(self.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
        match server.clone().call(request).await {
            Ok(response) => response,
            Err(never) => match never {},
        }
    }

    /// Refuses who serves another store.
    fn check_cluster(&self, cluster_id: u64) -> Result<(), Status> {
        match cluster_id == self.peers.cluster_id {
            true => Ok(()),
            false => Err(answers::wrong_cluster()),
        }
    }

    /// Refuses who serves another store, and everybody unless this process leads, now or in a moment.
    async fn check(&self, cluster_id: u64) -> Result<(), Status> {
        self.check_cluster(cluster_id)?;
        let Backend { store, clock, stopping, .. } = self.backend.as_ref();
        let mut leading = store.leading();
        let in_vain = async { stopping.or(clock.sleep(ABOUT_TO_LEAD_TIME_MAX)).await };
        tokio::select! {
            biased;
            Ok(_) = leading.wait_for(|leads| *leads) => Ok(()),
            _ = in_vain => Err(answers::not_leading()),
        }
    }

    /// Waits until this process passes on what it hears: whoever is sent here may be faster than what comes from the leader.
    async fn passes_on(&self, cluster_id: u64) -> Result<(), Status> {
        self.check_cluster(cluster_id)?;
        let clock = self.backend.clock.as_ref();
        let late = clock.now() + PASSING_ON_TIME_MAX;
        before(clock, late, self.peers.feeds.passing_on()).await.ok_or_else(nothing_to_pass_on)
    }

    /// What is the newest, if this process leads.
    async fn confirmed(&self, question: ConfirmRequest) -> Result<ConfirmResponse, Status> {
        self.check(question.cluster_id).await?;
        let Backend { store, .. } = self.backend.as_ref();
        // After the question came, and before the look at the revision.
        store.keys.confirm().await.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(ConfirmResponse {
            // Not the newest: below that something may be on its way, and who has just joined would think that it is settled.
            revision: store.keys.published().get(),
            compacted: store.keys.compacted().map(Revision::get),
            term: store.term(),
        })
    }

    fn heard(&self, request: JoinRequest) -> Refusal {
        let peers = &self.peers;
        if request.cluster_id != peers.cluster_id {
            return Refusal::WrongCluster;
        }
        if !peers.standing.takes_forwarded() {
            return Refusal::NotLeading;
        }
        let member = member_from_wire(request.member.unwrap_or_default());
        let spoken = Spoken { version: member.protocol, oldest: request.protocol_oldest };
        if !protocol::OWN.goes_with(spoken) {
            let Member { name, version, .. } = member;
            warn!(member = name, version, ?spoken, own = ?protocol::OWN, "a member of another protocol is refused");
            return Refusal::OtherProtocol;
        }
        let mut members = peers.members.lock();
        if request.leaves {
            members.left(&member.name, member.incarnation);
            return Refusal::None;
        }
        let (name, incarnation) = (member.name.clone(), member.incarnation);
        match members.heard(member, self.backend.clock.now()) {
            Ok(()) => {
                peers.stragglers.lock().reported(incarnation, request.delay.map(delay_from_wire));
                Refusal::None
            }
            Err(refused) => {
                warn!(member = name, error = %refused, "a member is refused");
                match refused {
                    Refused::Replaced => Refusal::Replaced,
                    Refused::Full => Refusal::Full,
                }
            }
        }
    }
}

#[async_trait]
impl Peer for PeerService {
    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        let refusal = self.heard(request.into_inner());
        let members = match refusal {
            Refusal::None => self.peers.live(self.backend.clock.now()),
            _ => Vec::new(),
        };
        Ok(Response::new(JoinResponse {
            refusal: refusal.into(),
            term: self.backend.store.term(),
            cluster_id: self.peers.cluster_id,
            members: members.into_iter().map(member_to_wire).collect(),
            alarms: self.backend.store.system.alarms().into_iter().map(|alarm| alarm as i32).collect(),
            protocol: protocol::OWN.version,
            protocol_oldest: protocol::OWN.oldest,
            stragglers: self.peers.stragglers.lock().names(),
        }))
    }

    async fn confirm(&self, request: Request<ConfirmRequest>) -> Result<Response<ConfirmResponse>, Status> {
        self.confirmed(request.into_inner()).await.map(Response::new)
    }

    type ConfirmEachStream = BoxStream<'static, Result<ConfirmResponse, Status>>;

    async fn confirm_each(
        &self,
        request: Request<Streaming<ConfirmRequest>>,
    ) -> Result<Response<Self::ConfirmEachStream>, Status> {
        let service = self.clone();
        let answer = move |question: Result<ConfirmRequest, Status>| {
            let service = service.clone();
            async move { service.confirmed(question?).await }
        };
        Ok(Response::new(request.into_inner().then(answer).boxed()))
    }

    async fn probe(&self, request: Request<ProbeRequest>) -> Result<Response<ProbeResponse>, Status> {
        let ProbeRequest { cluster_id, keys } = request.into_inner();
        self.check_cluster(cluster_id)?;
        self.backend.engine.probe(&keys).await.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Response::new(ProbeResponse {}))
    }

    async fn admit(&self, request: Request<AdmitRequest>) -> Result<Response<AdmitResponse>, Status> {
        let AdmitRequest { cluster_id, kind, bytes } = request.into_inner();
        self.check_cluster(cluster_id)?;
        let kind = BatchKind::ALL.get(kind as usize).unwrap_or(&BatchKind::LargeObjects);
        self.peers.throttle.admit(*kind, bytes).await;
        Ok(Response::new(AdmitResponse {}))
    }

    type FollowStream = BoxStream<'static, Result<FollowResponse, Status>>;

    async fn follow(&self, request: Request<FollowRequest>) -> Result<Response<Self::FollowStream>, Status> {
        let FollowRequest { cluster_id, name, follower, passed_on, in_vain, position } = request.into_inner();
        let position = position.map(revision_from_wire).transpose().map_err(Status::invalid_argument)?;
        match passed_on {
            true => self.passes_on(cluster_id).await?,
            false => self.check(cluster_id).await?,
        }
        let by = Subscriber { member: follower.map(member_from_wire), passed_on, in_vain };
        let feed = match self.peers.feeds.subscribe(by) {
            Subscribed::Feed(feed) => feed,
            Subscribed::Instead(instead) => {
                debug!(member = name, instead = instead.name, "a member is sent to another one that follows");
                let follow_instead = Some(member_to_wire(instead));
                let only = FollowResponse { follow_instead, ..FollowResponse::default() };
                return Ok(Response::new(stream::iter([Ok(only)]).boxed()));
            }
            Subscribed::Full => {
                return Err(Status::resource_exhausted("there are as many followers as are served"));
            }
            Subscribed::NothingToPassOn => return Err(nothing_to_pass_on()),
        };
        // Asked after the feed has begun: between the two nothing is missing.
        let keys = self.backend.store.keys.clone();
        let (compacted, published) = (keys.compacted(), keys.published());
        // Before what may take long: the follower needs it to forward, and waits for the first item only for a moment.
        let owners =
            FollowResponse { owners: Some(self.peers.owners.encoded()), ..FollowResponse::default() };
        let reached = FollowResponse { published: Some(published.get()), ..FollowResponse::default() };
        // Behind what it has missed, as in the feed: that tells of a compaction only when it happens.
        let compacted = compacted.map(|compacted| FollowResponse {
            compacted: Some(compacted.get()),
            ..FollowResponse::default()
        });
        let missed = missed(keys, position.unwrap_or(published)..published);
        let first = once(owners).chain(missed).chain([reached]).chain(compacted);
        info!(member = name, passed_on, "a member follows");
        Ok(Response::new(stream::iter(first.map(Ok)).chain(items_of(feed, name)).boxed()))
    }

    type OwnStream = BoxStream<'static, Result<OwnResponse, Status>>;

    async fn own(
        &self,
        request: Request<Streaming<OwnRequest>>,
    ) -> Result<Response<Self::OwnStream>, Status> {
        let mut said = request.into_inner();
        let hello = said.message().await?.and_then(|first| first.hello);
        let Hello { cluster_id, member } =
            hello.ok_or_else(|| Status::invalid_argument("the first message has to say who speaks"))?;
        self.check(cluster_id).await?;
        let lead = self.backend.hand_over.keep_lead().ok_or_else(answers::not_leading)?;
        let member = member_from_wire(member.unwrap_or_default());
        info!(member = member.name, "a member can own partitions");
        let (to_member, mut from_here) = mpsc::unbounded_channel();
        let serving = serve_owner(self.clone(), member, said, to_member);
        let supervisor = &self.backend.supervisor;
        supervisor.spawn("owner", TaskKind::Request, serving);
        let items = stream::poll_fn(move |context| {
            let _until_its_last_tenure_has_ended = &lead;
            from_here.poll_recv(context)
        });
        let throttle = self.peers.throttle.clone();
        let to_wire = move |message| {
            Ok(OwnResponse { throttled: throttle.limit().is_some(), ..to_owner_to_wire(message) })
        };
        Ok(Response::new(items.map(to_wire).boxed()))
    }

    type CarryOutStream = BoxStream<'static, Result<CarryOutResponse, Status>>;

    async fn carry_out(
        &self,
        request: Request<Streaming<CarryOutRequest>>,
    ) -> Result<Response<Self::CarryOutStream>, Status> {
        let (to_member, mut from_here) = mpsc::unbounded_channel();
        let stopping = self.backend.stopping.clone();
        let turns = request.extensions().get::<Arc<Turns>>().cloned().unwrap_or_default();
        let serving = serving::serve((self.calls.clone(), turns), request.into_inner(), to_member, stopping);
        self.backend.supervisor.spawn("calls of a member", TaskKind::Request, serving);
        let items = stream::poll_fn(move |context| from_here.poll_recv(context));
        Ok(Response::new(items.map(Ok).boxed()))
    }
}

fn nothing_to_pass_on() -> Status {
    Status::unavailable("this server follows nobody or stops, and has nothing to pass on")
}

/// The batches that lead from one position to a later one, as far as recent history has them: the follower would else read the log of every
/// partition. Each is looked up when it is to be sent, so that nothing is kept for a slow one.
fn missed(keys: UserKeys, mut positions: Range<Revision>) -> impl Iterator<Item = FollowResponse> {
    from_fn(move || {
        let batch = keys.batch_after(positions.start).filter(|_| !positions.is_empty())?;
        positions.start = batch.revision;
        Some(FollowResponse { batch: Some(batch_to_wire(&batch)), ..FollowResponse::default() })
    })
}

/// What a member is fed, until that ends.
fn items_of(feed: Feed, name: String) -> impl Stream<Item = Result<FollowResponse, Status>> {
    stream::unfold(Some((feed, name)), |state| async {
        let (mut feed, name) = state?;
        match feed.next().await {
            Ok(item) => Some((Ok(item), Some((feed, name)))),
            Err(end @ FeedEnd::FellBehind) => {
                warn!(member = name, reason = %end, "a member follows no more");
                Some((Err(Status::resource_exhausted(end.to_string())), None))
            }
            Err(end) => Some((Err(Status::unavailable(end.to_string())), None)),
        }
    })
}

/// Hands on what an owner says, until its stream ends or it is silent; it owns nothing any more then.
async fn serve_owner(
    service: PeerService,
    member: Member,
    mut said: Streaming<OwnRequest>,
    to_member: mpsc::UnboundedSender<ToOwner>,
) {
    let PeerService { backend, peers, .. } = service;
    let (to_assignments, heard) = mpsc::unbounded_channel();
    let served = backend.store.assignments().serve(Incarnation(member.incarnation), heard, to_member);
    let pump = async {
        let to_assignments = to_assignments;
        let mut silent = pin!(falls_silent(&peers, backend.clock.as_ref(), &member));
        loop {
            let message = tokio::select! {
                biased;
                () = &mut silent => return warn!(member = member.name, "an owner is silent: its partitions are taken back"),
                message = said.message() => message,
            };
            let read = match message {
                Ok(Some(message)) => from_owner(message),
                Ok(None) => Err("it has ended its stream".to_owned()),
                Err(status) => Err(status.to_string()),
            };
            match read {
                Ok(message) => {
                    if matches!(message, FromOwner::Take(..)) {
                        peers.metrics.revision_requests.inc();
                    }
                    let _ = to_assignments.send(message);
                }
                Err(reason) => {
                    return info!(member = member.name, reason, "a member owns partitions no more");
                }
            }
        }
    };
    tokio::join!(served, pump);
}

/// Completes when a member that was heard of is not heard of for a lease any more. One that has said goodbye still has to
/// give back what it owns.
async fn falls_silent(peers: &Peers, clock: &dyn Clock, member: &Member) {
    let mut was_heard = false;
    loop {
        let is_heard = peers.members.lock().is_there(member.incarnation, clock.now());
        if was_heard && !is_heard {
            return;
        }
        was_heard |= is_heard;
        clock.sleep(peers.fleet.leader_lease / LOOKS_PER_LEASE).await;
    }
}
