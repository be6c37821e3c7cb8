//! Saying to the leader that this process lives; and, while it leads, keeping the table of those who do.

mod complaining;
mod probing;
mod timing;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base::{Clock, Shutdown, before};
use engine::Engine;
use fleet::{Comparison, Member, Refused};
use partition::{Store, System};
use proto::peer::{JoinRequest, JoinResponse, Refusal};
use thiserror::Error;
use tracing::{debug, info, warn};

use super::convert::{alarm_from_wire, delay_to_wire, member_to_wire};
use super::protocol::{self, Spoken};
use super::{Connection, Departure, Peers, remote};
use crate::backend::Backend;
use complaining::Complaining;
pub(crate) use probing::EngineUnreached;
use probing::Probing;
pub use timing::SetAside;
use timing::{delay_to_report, measure_delay};

/// How often a member speaks in a lease: one message may be late or lost.
const BEATS_PER_LEASE: u32 = 4;
/// For so many leases a member hears that it belongs elsewhere before it believes so: the address of a leader that died
/// may have been given to another cluster's server, and then somebody else leads within one; or its name still leads there though it
/// lives, and then it needs five to give way.
const WRONG_CLUSTER_LEASES: u32 = 8;
/// And so often in a row, though it may have slept in between.
const WRONG_CLUSTER_MAX: u32 = WRONG_CLUSTER_LEASES * BEATS_PER_LEASE;
/// How long a goodbye may take: nobody depends on it.
const GOODBYE_TIME_MAX: Duration = Duration::from_millis(200);
/// How long an answer about the server's state waits for what the leader says of alarms.
const ALARMS_TIME_MAX: Duration = Duration::from_millis(500);

/// The server leaves the fleet.
#[derive(Debug, Error)]
pub(crate) enum Left {
    /// It is not taken.
    #[error("{0}")]
    Refused(String),
    /// It is cut off from the others.
    #[error(
        "fewer than half of the members were heard from for a lease: another server should lead, which reaches them"
    )]
    CutOff,
    /// More of the others do not reach it than do.
    #[error(
        "the servers {names} do not reach this one at its --advertise-peer-urls, {urls}: give it URLs under which they do. \
         Until then another server should lead"
    )]
    Unreached {
        /// Who says so.
        names: String,
        /// Where they should reach it.
        urls: String,
    },
    /// It does not reach a part of the engine that another one does.
    #[error("{0}. Until then another server should lead")]
    EngineUnreached(EngineUnreached),
    /// It is far slower than the others.
    #[error(
        "this server straggles: it waits {:.0?} for PD, and most others {:.0?} or less. Look at its processors and its network. Until \
         then another server should lead", .0.delay, .0.usual
    )]
    Straggles(Comparison),
}

impl Left {
    /// A leader's reason to leave, unless TiKV has no space for a takeover: then nothing would be read anywhere until it has.
    fn if_replaceable(self, peers: &Peers) -> Option<Left> {
        if peers.assignments.is_engine_full() {
            warn!("{self}. No other can take over while TiKV is full, so this server goes on leading");
            return None;
        }
        Some(self)
    }

    fn replaced(Member { name, .. }: &Member) -> Left {
        Left::Refused(format!(
            "another server was started with the name {name:?}, and takes the place of this one: give each server a \
             --name of its own"
        ))
    }
}

/// This server's lease and the leader's, which differ while the setting is changed.
struct Leases {
    /// The leader may go by this when it decides who lives, and who complains.
    shorter: Duration,
    /// Nobody takes over before this is over.
    longer: Duration,
}

impl Leases {
    fn of(peers: &Peers) -> Leases {
        let own = peers.fleet.leader_lease;
        let of_leader = peers.leader.borrow().as_ref().map(|leader| leader.times.lease);
        let other = of_leader.filter(|lease| !lease.is_zero()).unwrap_or(own);
        Leases { shorter: own.min(other), longer: own.max(other) }
    }
}

/// Since when, and how often in a row, a server of another store was found where the leader should be.
struct WrongCluster {
    since: Duration,
    count: u32,
}

impl WrongCluster {
    /// It was found once more: whether that is to be believed.
    fn again(&mut self, now: Duration, leases: &Leases) -> bool {
        self.count += 1;
        self.count > WRONG_CLUSTER_MAX && now >= self.since + leases.longer * WRONG_CLUSTER_LEASES
    }
}

pub(crate) struct Heartbeat {
    peers: Arc<Peers>,
    store: Store,
    clock: Arc<dyn Clock>,
    wrong_cluster: Option<WrongCluster>,
    /// No leader has taken this process yet.
    is_newcomer: bool,
    /// The leader has answered, for [`Complaining`].
    reached: Arc<AtomicBool>,
}

impl Heartbeat {
    pub(crate) fn new(peers: Arc<Peers>, store: Store, clock: Arc<dyn Clock>) -> Heartbeat {
        Heartbeat { peers, store, clock, wrong_cluster: None, is_newcomer: true, reached: Arc::default() }
    }

    pub(crate) async fn run(mut self, engine: Arc<dyn Engine>, shutdown: Shutdown) -> Result<(), Left> {
        let (peers, clock) = (self.peers.clone(), self.clock.clone());
        if peers.fleet.has_straggled {
            // If it leads again, nobody else could.
            peers.stragglers.lock().leader_has_straggled(clock.now());
        }
        let probing = Probing {
            peers: peers.clone(),
            store: self.store.clone(),
            engine: engine.clone(),
            clock: clock.clone(),
        };
        let complaining = Complaining {
            peers: self.peers.clone(),
            system: self.store.system.clone(),
            clock: self.clock.clone(),
            reached: self.reached.clone(),
        };
        // Beside the heartbeats, which must not wait for the engine.
        let member = async {
            tokio::select! {
                biased;
                left = self.beat_on() => left,
                left = complaining.run() => left,
                left = probing.run() => left,
                never = measure_delay(&peers, engine.as_ref(), clock.as_ref()) => match never {},
            }
        };
        match shutdown.or(member).await {
            Ok(left) => {
                self.leave(&left);
                Err(left)
            }
            Err(_) => {
                self.say_goodbye().await;
                Ok(())
            }
        }
    }

    /// Speaks several times in a lease, until this process has to leave.
    async fn beat_on(&mut self) -> Left {
        let mut link = self.peers.standing.link.clone();
        let mut leading = self.peers.standing.leading();
        loop {
            let interval = Leases::of(&self.peers).shorter / BEATS_PER_LEASE;
            let next = self.clock.now() + interval;
            if let Err(left) = self.beat(interval).await {
                return left;
            }
            tokio::select! {
                biased;
                // Another leader knows nobody yet.
                () = link.changed() => {}
                Ok(()) = leading.changed() => {}
                () = self.clock.sleep_until(next) => {}
            }
        }
    }

    async fn beat(&mut self, time_max: Duration) -> Result<(), Left> {
        if self.peers.standing.leads_here() {
            self.beat_here()?;
            return self.look_for_stragglers();
        }
        let Some(connection) = self.peers.standing.link.connection() else { return self.look_for_stranger() };
        self.wrong_cluster = None;
        let leader = connection.peer.clone();
        let begun = self.clock.now();
        let answer = join(&self.peers, connection, false, (self.clock.as_ref(), time_max)).await;
        match answer {
            Ok(JoinResponse { refusal, members, alarms, protocol, protocol_oldest, stragglers, .. }) => {
                let id = fleet::member_id(self.peers.cluster_id, &leader.name);
                self.peers.metrics.round_trip(id, self.clock.now().saturating_sub(begun));
                let refusal = Refusal::try_from(refusal).unwrap_or(Refusal::NotLeading);
                self.peers.standing.note_answer(refusal == Refusal::None);
                if refusal == Refusal::None {
                    self.peers.stragglers.lock().told(&leader.name, stragglers, self.clock.now());
                    let candidates =
                        members.iter().map(|member| member.name.as_str()).filter(|name| *name != leader.name);
                    let is_set_aside = |name: &str| self.peers.is_set_aside(name);
                    self.store.stand_behind(place_among(candidates, &self.peers.own.name, is_set_aside));
                    self.reached.store(true, Ordering::Relaxed);
                    self.is_newcomer = false;
                    hear_of(&self.store.system, alarms);
                }
                if refusal == Refusal::OtherProtocol {
                    let leaders = Spoken { version: protocol, oldest: protocol_oldest };
                    return Err(Left::Refused(protocol::OWN.refusal(&leader.name, leaders)));
                }
                self.judge(refusal, &leader)
            }
            Err(error) => {
                self.peers.metrics.heartbeats_failed.inc();
                debug!(leader = leader.name, error, "the leader does not answer");
                Ok(())
            }
        }
    }

    /// A newcomer that keeps finding another store where the leader should be was set up wrongly. A member was not: the leader is gone, and
    /// nobody has been able to take over yet, or a name server is behind.
    fn look_for_stranger(&mut self) -> Result<(), Left> {
        let Some(problem) = self.peers.standing.link.stranger() else { return Ok(()) };
        let now = self.clock.now();
        let said = self.wrong_cluster.get_or_insert(WrongCluster { since: now, count: 0 });
        if !said.again(now, &Leases::of(&self.peers)) {
            return Ok(());
        }
        if self.is_newcomer {
            return Err(Left::Refused(problem));
        }
        self.wrong_cluster = None;
        warn!(problem, "this server goes on waiting for a leader");
        Ok(())
    }

    fn judge(&self, refusal: Refusal, leader: &fleet::Peer) -> Result<(), Left> {
        match refusal {
            Refusal::None => Ok(()),
            // The other protocol is told with the leader's versions, and a link makes no connection with another cluster.
            Refusal::NotLeading | Refusal::OtherProtocol | Refusal::WrongCluster => {
                debug!(leader = leader.name, "it does not lead (any more)");
                Ok(())
            }
            Refusal::Replaced => Err(Left::replaced(&self.peers.own)),
            Refusal::Full => {
                Err(Left::Refused("the store has as many servers as are taken: stop some of them".to_owned()))
            }
        }
    }

    /// The leader is a member as the others are.
    fn beat_here(&self) -> Result<(), Left> {
        let now = self.clock.now();
        self.peers.leads_since.get_or_init(|| now);
        let mut members = self.peers.members.lock();
        match members.heard(self.peers.own.clone(), now) {
            Err(Refused::Replaced) => return Err(Left::replaced(&self.peers.own)),
            // Others fill the table: the leader serves nevertheless.
            Ok(()) | Err(Refused::Full) => {}
        }
        match members.is_cut_off(now) {
            true => Left::CutOff.if_replaceable(&self.peers).map_or(Ok(()), Err),
            false => Ok(()),
        }
    }

    fn look_for_stragglers(&self) -> Result<(), Left> {
        let (peers, now) = (&self.peers, self.clock.now());
        let (live, delay) = (peers.live(now), *peers.delay.lock());
        let mut stragglers = peers.stragglers.lock();
        stragglers.reported(peers.own.incarnation, delay);
        let slow =
            stragglers.judge(&live, &peers.own, now).filter(|_| peers.fleet.set_aside == SetAside::All);
        slow.and_then(|slow| Left::Straggles(slow).if_replaceable(peers)).map_or(Ok(()), Err)
    }

    fn leave(&self, left: &Left) {
        let departure = match left {
            Left::Refused(reason) => Departure::Refused(reason.clone()),
            Left::Straggles(_) => Departure::Straggled,
            Left::CutOff | Left::Unreached { .. } | Left::EngineUnreached(_) => {
                Departure::CutOff { others: self.peers.members.lock().others_heard(self.clock.now()) }
            }
        };
        // The first reason counts.
        let _ = self.peers.departure.set(departure);
    }

    async fn say_goodbye(&self) {
        let Some(connection) = self.peers.standing.link.connection() else { return };
        let said = join(&self.peers, connection, true, (self.clock.as_ref(), GOODBYE_TIME_MAX)).await;
        match said {
            Ok(_) => info!("the leader knows that this server stops"),
            Err(error) => debug!(error, "the leader was not told that this server stops"),
        }
    }
}

/// Who lives, for this process that leads. One that has just begun to waits for what the others say: clients take the list for whole,
/// and connect with nobody else.
pub(crate) async fn all_members(peers: &Peers, clock: &dyn Clock) -> Vec<Member> {
    let since = *peers.leads_since.get_or_init(|| clock.now());
    clock.sleep_until(since + peers.fleet.leader_lease / BEATS_PER_LEASE).await;
    peers.live(clock.now())
}

/// How many come before this server of those who would lead next: they go by their names, and stragglers last.
fn place_among<'a>(
    candidates: impl Iterator<Item = &'a str>,
    own: &str,
    is_set_aside: impl Fn(&str) -> bool,
) -> usize {
    let own = (is_set_aside(own), own);
    candidates.filter(|&name| (is_set_aside(name), name) < own).count()
}

fn hear_of(system: &System, alarms: Vec<i32>) {
    system.heard_of(alarms.into_iter().filter_map(alarm_from_wire));
}

/// Has the leader say now which alarms are raised: whoever has just raised one is told of it here too. Without an answer in
/// time it stays at what it said last.
pub(crate) async fn ask_for_alarms(Backend { peers, store, clock, .. }: &Backend) {
    let Some(peers) = peers.as_ref().filter(|peers| !peers.standing.leads_here()) else { return };
    let Some(connection) = peers.standing.link.connection() else { return };
    match join(peers, connection, false, (clock.as_ref(), ALARMS_TIME_MAX)).await {
        Ok(JoinResponse { refusal, alarms, .. }) if refusal == Refusal::None as i32 => {
            hear_of(&store.system, alarms)
        }
        Ok(_) => {}
        Err(error) => debug!(error, "the leader does not say which alarms are raised"),
    }
}

async fn join(
    peers: &Peers,
    connection: Connection,
    leaves: bool,
    (clock, time_max): (&dyn Clock, Duration),
) -> Result<JoinResponse, String> {
    let member = Some(member_to_wire(peers.own.clone()));
    let protocol_oldest = protocol::OWN.oldest;
    let delay = delay_to_report(peers).map(delay_to_wire);
    let request = JoinRequest { cluster_id: peers.cluster_id, member, leaves, protocol_oldest, delay };
    let answered = before(clock, clock.now() + time_max, remote::client(connection).join(request)).await;
    answered.ok_or("no answer in time")?.map(tonic::Response::into_inner).map_err(|status| status.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stranger_at_the_leaders_address_is_borne_until_somebody_else_could_lead() {
        let leases = Leases { shorter: Duration::from_secs(1), longer: Duration::from_secs(10) };
        let believed_at = |pause: Duration| {
            let mut said = WrongCluster { since: Duration::ZERO, count: 0 };
            (0..1000).map(|beat| pause * beat).find(|now| said.again(*now, &leases))
        };
        assert_eq!(believed_at(leases.shorter / BEATS_PER_LEASE), Some(leases.longer * WRONG_CLUSTER_LEASES));
        let sleep = Duration::from_secs(3_600);
        assert_eq!(believed_at(sleep), Some(sleep * WRONG_CLUSTER_MAX), "time alone is not enough");
    }

    #[test]
    fn a_straggler_lets_all_others_lead_first() {
        let all = ["a", "b", "c"];
        assert_eq!(all.map(|own| place_among(all.into_iter(), own, |name| name == "a")), [2, 0, 1]);
    }
}
