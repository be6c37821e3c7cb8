//! A server that follows a leader and members of the test's, by a clock that stands still until the test moves it.

use base::{ManualClock, SeededRandom, Supervisor, TaskKind};
use engine::MemoryEngine;
use engine::fault::{FaultEngine, ReadFault};
use fleet::Peer;
use futures_util::FutureExt;
use futures_util::stream::{self, BoxStream, StreamExt};
use layout::KeySpace;
use model::{Key, LeaseId, Op, PutLease, PutOp, PutValue, Revision, Txn};
use partition::{Authority, Candidate, Confirmed, NotConfirmed, Presence, Settings, World};
use prometheus_client::registry::Registry;
use proto::peer as wire;
use proto::peer_service::peer_server::{self, PeerServer};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;
use tonic::{Request, Response, Streaming};
use tower::util::MapResponseLayer;

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};

use super::*;
use crate::metrics::Metrics;
use crate::peer::convert::member_to_wire;
use crate::peer::feed::tests::feeds_by;
use crate::peer::feed::{FeedEnd, Subscribed, Subscriber};
use crate::peer::own::Owning;
use crate::peer::standing::Standing;

/// Who passes on what the leader publishes, in the order in which the leader names them.
const MEMBERS: [&str; 2] = ["first", "second"];
const STEP: Duration = Duration::from_millis(100);

type Answer<T> = Result<Response<T>, Status>;

/// Who was asked for a stream, and whom the one that asked has followed in vain.
type Asked = (&'static str, Vec<String>);

/// The leader, or a member that passes on what was published once, and nothing after that.
struct Source {
    name: &'static str,
    /// Whom the leader sends others to.
    members: Vec<Member>,
    published: Revision,
    /// Whether a member has anything to pass on.
    is_ready: Arc<AtomicBool>,
    /// Ends what was passed on.
    breaks: Shutdown,
    asked: mpsc::UnboundedSender<Asked>,
}

#[tonic::async_trait]
impl peer_server::Peer for Source {
    type FollowStream = BoxStream<'static, Result<Passed, Status>>;

    async fn follow(&self, request: Request<wire::FollowRequest>) -> Answer<Self::FollowStream> {
        let in_vain = request.into_inner().in_vain;
        let instead = self.members.iter().find(|member| !in_vain.contains(&member.name));
        self.asked.send((self.name, in_vain.clone())).unwrap();
        if self.members.is_empty() && !self.is_ready.load(Ordering::SeqCst) {
            return Err(Status::unavailable("nothing to pass on"));
        }
        let items = match instead {
            Some(instead) => {
                let follow_instead = Some(member_to_wire(instead.clone()));
                stream::iter([Ok(Passed { follow_instead, ..Passed::default() })]).boxed()
            }
            None => {
                let published = [Revision::FIRST, self.published]
                    .map(|revision| Ok(Passed { published: Some(revision.get()), ..Passed::default() }));
                let (first, breaks) = (stream::iter(published), self.breaks.clone());
                first.chain(stream::pending()).take_until(async move { breaks.begun().await }).boxed()
            }
        };
        Ok(Response::new(items))
    }

    async fn join(&self, _: Request<wire::JoinRequest>) -> Answer<wire::JoinResponse> {
        Err(Status::unimplemented(""))
    }

    async fn confirm(&self, _: Request<wire::ConfirmRequest>) -> Answer<wire::ConfirmResponse> {
        Err(Status::unimplemented(""))
    }

    type ConfirmEachStream = BoxStream<'static, Result<wire::ConfirmResponse, Status>>;

    async fn confirm_each(
        &self,
        _: Request<Streaming<wire::ConfirmRequest>>,
    ) -> Answer<Self::ConfirmEachStream> {
        Err(Status::unimplemented(""))
    }

    async fn probe(&self, _: Request<wire::ProbeRequest>) -> Answer<wire::ProbeResponse> {
        Err(Status::unimplemented(""))
    }

    async fn admit(&self, _: Request<wire::AdmitRequest>) -> Answer<wire::AdmitResponse> {
        Err(Status::unimplemented(""))
    }

    type OwnStream = BoxStream<'static, Result<wire::OwnResponse, Status>>;

    async fn own(&self, _: Request<Streaming<wire::OwnRequest>>) -> Answer<Self::OwnStream> {
        self.asked.send((self.name, Vec::new())).unwrap();
        Ok(Response::new(stream::iter([Err(Status::unavailable("it breaks"))]).boxed()))
    }

    type CarryOutStream = BoxStream<'static, Result<wire::CarryOutResponse, Status>>;

    async fn carry_out(&self, _: Request<Streaming<wire::CarryOutRequest>>) -> Answer<Self::CarryOutStream> {
        Err(Status::unimplemented(""))
    }
}

impl Source {
    /// Serves from now on. Returns where.
    async fn serve(self, supervisor: &Supervisor) -> Member {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (name, url) = (self.name, format!("http://{}", listener.local_addr().unwrap()));
        let introduce = MapResponseLayer::new(move |mut answer: http::Response<tonic::body::Body>| {
            answer.headers_mut().extend(fleet::introduction(7, name));
            answer
        });
        let server = Server::builder().layer(introduce).add_service(PeerServer::new(self));
        let serving = server.serve_with_incoming(TcpListenerStream::new(listener));
        supervisor.spawn("source", TaskKind::Request, serving);
        member(name, vec![url])
    }
}

fn member(name: &str, peer_urls: Vec<String>) -> Member {
    Member {
        name: name.to_owned(),
        incarnation: 1,
        started_at: Duration::ZERO,
        client_urls: Vec::new(),
        peer_urls,
        version: String::new(),
        protocol: 1,
    }
}

/// One that follows, and whom it asks for that.
struct Follows {
    following: Following,
    clock: ManualClock,
    engine: Arc<FaultEngine>,
    asked: mpsc::UnboundedReceiver<Asked>,
    members_are_ready: Arc<AtomicBool>,
    /// Ends what is followed.
    breaks: Shutdown,
    _leader: watch::Sender<Option<Peer>>,
    _candidate: Candidate,
}

impl Follows {
    /// All has been published through this revision.
    async fn new(published: Revision) -> Follows {
        Follows::loaded_from(Arc::new(MemoryEngine::new()), published).await
    }

    async fn loaded_from(memory: Arc<MemoryEngine>, published: Revision) -> Follows {
        Follows::sent_to(memory, published, |members| members).await
    }

    /// The leader sends it to what `named` makes of the members.
    async fn sent_to(
        memory: Arc<MemoryEngine>,
        published: Revision,
        named: fn(Vec<Member>) -> Vec<Member>,
    ) -> Follows {
        let (clock, supervisor) = (ManualClock::default(), Supervisor::new(Shutdown::new()));
        let (sender, asked) = mpsc::unbounded_channel();
        let (breaks, members_are_ready) = (Shutdown::new(), Arc::new(AtomicBool::new(true)));
        let source = |name, members| {
            let (breaks, asked) = (breaks.clone(), sender.clone());
            Source { name, members, published, is_ready: members_are_ready.clone(), breaks, asked }
        };
        let mut members = Vec::new();
        for name in MEMBERS {
            members.push(source(name, Vec::new()).serve(&supervisor).await);
        }
        let leader = source("leader", named(members)).serve(&supervisor).await;

        let shared_clock: Arc<dyn Clock> = Arc::new(clock.clone());
        let settings =
            LinkSettings::new(7, shared_clock.clone(), supervisor.clone(), Duration::from_secs(60));
        let drained = Shutdown::new();
        let (link, driver) = fleet::link(settings.clone());
        let leader = Peer { name: leader.name, term: 1, url: leader.peer_urls[0].clone() };
        let (leader, known) = watch::channel(Some(leader));
        supervisor.spawn("link", TaskKind::Request, driver.run(known, drained.clone()));

        let of_engine = clock.clone();
        let delay = move |length| -> Pin<Box<dyn Future<Output = ()> + Send>> {
            let clock = of_engine.clone();
            Box::pin(async move { clock.sleep(length).await })
        };
        let engine = Arc::new(FaultEngine::with_delay(memory, Arc::new(delay)));
        let world = World {
            engine: engine.clone(),
            clock: shared_clock.clone(),
            random: Arc::new(SeededRandom::new(7)),
            supervisor,
        };
        let settings_of_store = Settings::new(KeySpace::new("").unwrap());
        let (store, candidate) = Store::join(world, settings_of_store, Presence::default()).await.unwrap();
        let following = Following {
            heard: Arc::default(),
            owners: Arc::new(Owners::new(1, settings.clone(), drained.clone())),
            metrics: Metrics::new(&mut Registry::default()).fleet,
            store,
            link,
            clock: shared_clock,
            cluster_id: 1,
            own: member("own", Vec::new()),
            feeds: feeds_by(&clock),
            settings,
            drained,
            patience: 8 * STEP,
            interval: STEP,
            held_up: watch::Sender::new(false),
        };
        Follows {
            following,
            clock,
            engine,
            asked,
            members_are_ready,
            breaks,
            _leader: leader,
            _candidate: candidate,
        }
    }
}

/// Whether a stream is followed: what comes is passed on then.
fn follows(following: &Following) -> bool {
    following.feeds.passing_on().now_or_never().is_some()
}

/// How long it goes on following a stream that brings nothing more, up to a minute.
async fn patience(following: &Following, clock: &ManualClock) -> Duration {
    let begun = clock.now();
    while follows(following) && clock.now() - begun < Duration::from_secs(60) {
        clock.advance(STEP);
        // It looks at the clock.
        tokio::task::yield_now().await;
    }
    clock.now() - begun
}

async fn leader_on(memory: Arc<MemoryEngine>) -> Store {
    let world = World {
        engine: memory,
        clock: Arc::new(ManualClock::default()),
        random: Arc::new(SeededRandom::new(1)),
        supervisor: Supervisor::new(Shutdown::new()),
    };
    Store::open(world, Settings::new(KeySpace::new("").unwrap())).await.unwrap()
}

#[tokio::test]
async fn what_was_loaded_is_not_passed_on_before_it_is_published() {
    let memory = Arc::new(MemoryEngine::new());
    let leader = leader_on(memory.clone()).await;
    let (key, value, lease) =
        (Key::new("k").unwrap(), PutValue::Set("".into()), PutLease::Set(LeaseId::NONE));
    let put = Txn::only(Op::Put(PutOp { key, value, lease, return_previous: false }));
    let before = leader.keys.txn(put.clone()).await.unwrap().revision;
    let loaded = leader.keys.txn(put).await.unwrap().revision;
    for published in [before, loaded] {
        let all = Follows::loaded_from(memory.clone(), published).await;
        let heard = async {
            while all.following.heard.behind(Revision::NONE) < published.get() {
                tokio::task::yield_now().await;
            }
            match published == loaded {
                true => all.following.feeds.passing_on().await,
                false => assert!(!follows(&all.following)),
            }
        };
        tokio::select! {
            biased;
            lost = all.following.follow() => panic!("{lost}"),
            () = heard => {}
        }
    }
}

/// A leader that has published more than has come.
struct Ahead;

#[tonic::async_trait]
impl Authority for Ahead {
    async fn confirm(&self) -> Result<Confirmed, NotConfirmed> {
        Ok(Confirmed { revision: Revision::new(7), compacted: None })
    }
}

#[tokio::test]
async fn a_member_that_passes_on_too_late_is_left_for_another_one() {
    let Follows { following, clock, mut asked, breaks, _leader, _candidate, .. } =
        Follows::new(Revision::FIRST).await;
    let test = async {
        for (place, name) in MEMBERS.into_iter().enumerate() {
            let in_vain = MEMBERS[..place].to_vec();
            for expected in ["leader", name] {
                let (source, named) = asked.recv().await.unwrap();
                assert_eq!(
                    (source, named),
                    (expected, in_vain.iter().map(|&name| name.to_owned()).collect())
                );
            }
            following.feeds.passing_on().await;
            if place == 0 {
                assert_eq!(
                    patience(&following, &clock).await.as_secs(),
                    60,
                    "nothing is known to be missing"
                );
            }
            // The store alone knows, as from a heartbeat in the log.
            following.store.ask_through(Arc::new(Ahead));
            assert!(following.store.keys.confirm().now_or_never().is_none());
            let patience = patience(&following, &clock).await;
            // The second one for longer: it may be the leader that is late.
            let expected = if place == 0 { 2..4 } else { 4..6 };
            assert!(expected.contains(&patience.as_secs()), "{name} was followed for {patience:?}");
            clock.advance(AGAIN_AFTER_MAX);
        }
        let late = vec![MEMBERS[1].to_owned()];
        assert_eq!(asked.recv().await.unwrap(), ("leader", late.clone()));
        assert_eq!(asked.recv().await.unwrap(), (MEMBERS[0], late), "the first may be better by now");

        following.feeds.passing_on().await;
        breaks.begin();
        while follows(&following) {
            tokio::task::yield_now().await;
        }
        clock.advance(AGAIN_AFTER_MAX);
        let broken = vec![MEMBERS[0].to_owned()];
        assert_eq!(asked.recv().await.unwrap(), ("leader", broken), "who names two is sent to nobody");
    };
    tokio::select! {
        biased;
        lost = following.follow() => panic!("{lost}"),
        () = test => {}
    }
}

#[tokio::test]
async fn who_has_slept_does_not_take_a_member_for_late() {
    let Follows { following, clock, asked: _asked, _leader, _candidate, .. } =
        Follows::new(Revision::FIRST).await;
    let test = async {
        following.feeds.passing_on().await;
        following.heard.of(Revision::new(7));
        // Then it knows that something is missing.
        clock.advance(2 * STEP);
        tokio::task::yield_now().await;
        clock.advance(Duration::from_secs(4));
        let patience = patience(&following, &clock).await;
        assert!(patience.as_secs() >= 1, "the member was followed for {patience:?} more");
    };
    tokio::select! {
        biased;
        lost = following.follow() => panic!("{lost}"),
        () = test => {}
    }
}

/// Its watchers had better watch elsewhere.
#[tokio::test]
async fn who_cannot_show_what_it_hears_is_without_a_leader_after_a_while() {
    let Follows { following, clock, engine, asked: _asked, _leader, _candidate, .. } =
        Follows::new(Revision::new(5)).await;
    let (_leads, here) = watch::channel(false);
    let (never, ticks) = (Shutdown::new(), Arc::new(clock.clone()));
    let standing = Standing::new(here, (never.clone(), never), ticks, following.link.clone());
    let (sender, mut leaderless) = watch::channel(crate::peer::Leaderless::default());
    let mut link = following.link.clone();
    while link.connection().is_none() {
        link.changed().await;
    }
    engine.script_reads([ReadFault::Delay(Duration::from_secs(40))]);
    let test = async {
        following.feeds.passing_on().await;
        let begun = clock.now();
        let passes = async {
            loop {
                clock.advance(STEP);
                tokio::task::yield_now().await;
            }
        };
        let told = async {
            leaderless.wait_for(|leaderless| leaderless.is_so()).await.unwrap();
            let after = clock.now() - begun;
            leaderless.wait_for(|leaderless| !leaderless.is_so()).await.unwrap();
            (after, clock.now() - begun)
        };
        let (after, until) = tokio::select! {
            told = told => told,
            () = passes => unreachable!(),
        };
        assert!(after > HELD_UP_TIME_MAX && until >= Duration::from_secs(40), "{after:?} {until:?}");
    };
    tokio::select! {
        biased;
        lost = following.follow() => panic!("{lost}"),
        () = standing.look_for_silence(Duration::from_secs(2), following.held_up.subscribe(), sender) => panic!(),
        () = test => {}
    }
}

/// What each stream begins with.
fn owners_of(partitions: u32) -> FollowResponse {
    FollowResponse { owners: Some(wire::Owners { owners: Vec::new(), partitions }), ..Default::default() }
}

#[tokio::test]
async fn where_the_logs_end_is_passed_on() {
    let all = Follows::new(Revision::FIRST).await;
    let Subscribed::Feed(mut feed) = all.following.feeds.subscribe(Subscriber::default()) else { panic!() };
    let ends = wire::KnownEnds { through: 5, slots: [(1, 9)].into() };
    let item = FollowResponse { ends: Some(ends.clone()), ..Default::default() };
    assert!(all.following.take(&all.following.store.replica(), item).await.is_ok());
    assert_eq!(feed.next().now_or_never().unwrap().unwrap().ends, Some(ends.encode_to_vec().into()));
}

#[tokio::test]
async fn who_fails_to_read_what_it_has_missed_is_held_up_from_stream_to_stream() {
    let all = Follows::new(Revision::FIRST).await;
    let is_held_up_after = async |item| {
        assert!(!matches!(
            all.following.take(&all.following.store.replica(), item).await,
            Err(NotTaken::Lost(_))
        ));
        *all.following.held_up.borrow()
    };
    let published = || FollowResponse { published: Some(5), ..Default::default() };
    all.engine.script_reads([ReadFault::Unavailable]);
    assert!(is_held_up_after(published()).await);
    assert!(is_held_up_after(owners_of(1)).await);
    assert!(!is_held_up_after(published()).await);
}

#[tokio::test]
async fn after_a_split_no_event_waits_for_the_engine_and_the_partitions_are_looked_up_until_it_answers() {
    let memory = Arc::new(MemoryEngine::new());
    let leader = leader_on(memory.clone()).await;
    let Follows { following, clock, engine, _leader, _candidate, .. } =
        Follows::loaded_from(memory, Revision::FIRST).await;
    leader.keys.split(Key::new("m").unwrap()).await.unwrap();
    engine.script_reads([ReadFault::Delay(Duration::from_secs(40)), ReadFault::Unavailable]);
    assert!(following.take(&following.store.replica(), owners_of(2)).now_or_never().is_some());
    let known = async {
        while following.store.keys.partition_count() < 2 {
            clock.advance(STEP);
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        biased;
        never = following.look_up_partitions() => match never {},
        () = known => {}
    }
}

#[test]
fn a_connection_that_ends_does_not_say_that_this_process_is_too_slow() {
    let mut status = Status::resource_exhausted("it fell behind");
    assert!(says_too_slow(&status));
    status.set_source(Arc::new(std::io::Error::other("too_many_data_frames")));
    assert!(!says_too_slow(&status));
}

#[tokio::test]
async fn who_is_sent_to_a_member_that_has_gone_asks_again_at_once() {
    let gone = |_| vec![member("gone", vec!["http://127.0.0.1:1".to_owned()])];
    let mut all = Follows::sent_to(Arc::new(MemoryEngine::new()), Revision::FIRST, gone).await;
    let asks_again = async {
        all.asked.recv().await;
        all.clock.advance(AGAIN_AFTER_MIN);
        // A backstop.
        tokio::time::timeout(Duration::from_secs(60), all.asked.recv()).await.unwrap()
    };
    tokio::select! {
        lost = all.following.follow() => panic!("{lost}"),
        asked = asks_again => assert_eq!(asked, Some(("leader", vec!["gone".to_owned()]))),
    }
}

#[tokio::test]
async fn nobody_is_looked_for_in_the_place_of_a_leader_that_takes_a_new_connection() {
    let Follows { following, _leader, .. } = Follows::new(Revision::FIRST).await;
    let mut link = following.link.clone();
    link.changed().await;
    let id = link.connection().unwrap().id;
    let is_over = |broken| following.look_for_another(1, broken).now_or_never().is_some();
    assert_eq!([id, id - 1].map(is_over), [false, true]);
}

#[tokio::test]
async fn who_is_fed_by_the_leader_because_no_member_was_ready_goes_to_one_when_it_is() {
    let mut all = Follows::new(Revision::FIRST).await;
    all.members_are_ready.store(false, Ordering::SeqCst);
    let (following, in_vain) = (&all.following, MEMBERS.map(String::from));
    let mut link = following.link.clone();
    link.changed().await;
    let (begun, mut lag) = (watch::Sender::new(None), Lag::default());
    let mut until_a_member_is_asked = async || {
        while all.asked.try_recv() != Ok((MEMBERS[0], Vec::new())) {
            assert!(follows(following) && all.clock.now() < 1000 * upstream::RELIEVE_AFTER);
            all.clock.advance(STEP / 10);
            tokio::task::yield_now().await;
        }
    };
    let test = async {
        following.feeds.passing_on().await;
        until_a_member_is_asked().await;
        all.members_are_ready.store(true, Ordering::SeqCst);
        let hears_here = following.feeds.subscribe(Subscriber { passed_on: true, ..Subscriber::default() });
        let Subscribed::Feed(mut hears_here) = hears_here else { panic!() };
        until_a_member_is_asked().await;
        // So that no two hear from each other.
        assert_eq!(hears_here.next().await, Err(FeedEnd::NothingToPassOn));
        all.breaks.begin();
    };
    let followed = following.follow_one(link.connection().unwrap(), (&in_vain, &begun), &mut lag);
    assert!(
        matches!(tokio::join!(followed, test).0, Ok(End::NotPassedOn(member, _)) if member == MEMBERS[0])
    );
}

/// A leader that confirms once, and then waits for an owner's batch.
#[derive(Default)]
struct HeldUp(AtomicBool);

#[tonic::async_trait]
impl Authority for HeldUp {
    async fn confirm(&self) -> Result<Confirmed, NotConfirmed> {
        match self.0.swap(true, Ordering::SeqCst) {
            false => Ok(Confirmed { revision: Revision::FIRST, compacted: None }),
            true => Err(NotConfirmed::Behind),
        }
    }
}

#[tokio::test]
async fn an_owner_whose_stream_broke_tells_the_leader_though_it_is_behind_and_stops() {
    let Follows { following, mut asked, _leader, _candidate, .. } = Follows::new(Revision::FIRST).await;
    let Following { store, mut link, clock, cluster_id, own, drained, .. } = following;
    link.changed().await;
    store.ask_through(Arc::new(HeldUp::default()));
    let (_all_is_reached, unreached) = watch::channel(None);
    let owning = Owning {
        store,
        link,
        clock,
        cluster_id,
        own,
        asks: Default::default(),
        is_throttled: Arc::default(),
        unreached,
        drained,
    };
    let stop = Shutdown::new();
    tokio::join!(owning.run(stop.clone()), async {
        asked.recv().await.unwrap();
        stop.begin();
    });
    assert!(asked.try_recv().is_ok(), "a second stream was begun");
}
