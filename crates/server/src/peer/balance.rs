//! Spreading the partitions over the members, and splitting those that are written most, while this process leads.
//!
//! Every member gets about as much to write as any other one, and of partitions that are hardly written about as many; the
//! leader, which does more than that, not more than others. Few partitions move at a time. One that was fetched back, because
//! a transaction needed it together with others or its owner did not get done with it, stays with the leader for a while, longer
//! each time.

mod border;
mod moves;
mod rates;
mod reach;
mod trials;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use base::{Clock, Shutdown, Supervisor, TaskKind};
use fleet::{Member, Rest};
use layout::log::Incarnation;
use model::Key;
use partition::{Assignments, Store};
use proto::spliced::FollowResponse;
use tracing::{info, warn};

use super::Peers;
use super::owners::Table;
use moves::{Partition, next_moves, weighed};
use rates::Rates;
use reach::Reach;
use trials::Trials;

/// How often it is looked whether something should move.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// The pause after everybody was told who owns what, for each partition: that message grows with their number, and so does how
/// many move at a time. Meanwhile the leader passes on what comes to the wrong server.
const TELL_PAUSE_PER_PARTITION: Duration = Duration::from_micros(50);

/// The pause after a split by itself, until the rates show what it has done; and between warnings of one that is not made.
const SPLIT_AGAIN_AFTER: Duration = Duration::from_secs(30);
/// Nothing is split by itself once there are so many partitions for each server: partitions are never joined again.
const SPLITS_PER_SERVER_MAX: usize = 8;
/// So many of the newest changes tell where to split.
const CHANGES_LOOKED_AT: usize = 8192;
/// Or so many of a partition's keys.
const KEYS_LOOKED_AT: usize = 1024;

/// When partitions are split by themselves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SplitAbove {
    /// Keys put or deleted in a second, for a while; 0 is never.
    pub writes_per_sec: u64,
    /// Keys that exist; 0 is never.
    pub keys: u64,
}

/// A split that is due.
struct Due {
    place: usize,
    border: Key,
    because: &'static str,
}

/// See the module.
pub(crate) struct Balance {
    pub(crate) peers: Arc<Peers>,
    pub(crate) store: Store,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) supervisor: Supervisor,
}

/// What does not move for a while.
#[derive(Debug, Default)]
struct Rests {
    /// By their places, partitions that were fetched back.
    fetched: BTreeMap<usize, Rest>,
    /// Members that were given partitions in vain.
    failed: BTreeMap<u128, Rest>,
    /// Members that are far slower than the others.
    straggling: BTreeSet<u128>,
}

impl Rests {
    /// Why a member is to own nothing at this time, if so.
    fn why_unfit(&self, member: u128, now: Duration) -> Option<&'static str> {
        if self.straggling.contains(&member) {
            return Some("straggles");
        }
        self.failed.get(&member)?.lasts(now).then_some("has failed with another one")
    }

    /// Notes who of these members was given a partition in vain since the last time. Who is not there now is remembered as
    /// long as its `failures` are: its line may have broken, and will again.
    fn note_failures(
        &mut self,
        members: &[Incarnation],
        failures: impl Fn(Incarnation) -> u32,
        now: Duration,
    ) {
        self.failed.retain(|member, _| failures(Incarnation(*member)) > 0);
        for &member in members {
            self.failed.entry(member.0).or_default().note(failures(member), now);
        }
    }
}

impl Balance {
    /// Until `shutdown`.
    pub(crate) async fn run(self, shutdown: Shutdown) {
        let _ = shutdown.or(self.balance()).await;
    }

    async fn balance(&self) {
        let mut leading = self.store.leading();
        // The sender lives as long as the store does.
        let _ = leading.wait_for(|leads| *leads).await;
        let assignments = self.store.assignments();
        let mut owners = assignments.owners();
        let mut rests = Rests::default();
        let (mut rates, mut trials, mut split_after) = (Rates::default(), Trials::default(), Duration::ZERO);
        let mut reach = Reach::default();
        let mut told = self.store.keys.revision();
        // What it knew while it followed is over.
        self.tell(&owners.borrow_and_update().clone());
        loop {
            tokio::select! {
                biased;
                changed = owners.changed() => if changed.is_err() { return },
                () = self.clock.sleep(LOOK_EVERY) => {
                    let (keys, now) = (&self.store.keys, self.clock.now());
                    rates.observe(now, (0..keys.partition_count()).map(|place| keys.load_of(place).changes));
                    // A new owner waits until it sees all that came before, and would count as having failed.
                    let is_held_up = keys.published() < std::mem::replace(&mut told, keys.revision())
                        || self.peers.throttle.is_recovering();
                    // An owner that was silent for a moment was in nobody's list then.
                    let owners = owners.borrow().clone();
                    if self.table(&owners) != self.peers.owners.table() {
                        self.tell(&owners);
                    }
                    if self.peers.spreads && !assignments.is_engine_full() {
                        self.look_who_is_reached(assignments, &mut reach);
                        let failures = |member| assignments.failures(member);
                        rests.note_failures(&assignments.members(), failures, self.clock.now());
                        self.note_fetched(&mut rests.fetched);
                        rests.straggling = self.straggling();
                        self.relieve(assignments, &rests);
                        if is_held_up || is_any_changing_hands(assignments) {
                            continue;
                        }
                        let fit = self.fit(assignments, &reach, &rests);
                        // A split brings its partition here: it gains nothing unless a part can be given away.
                        if now >= split_after && !fit.is_empty() {
                            split_after = now + self.split_one(&mut rates, &mut trials);
                        }
                        if self.peers.has_owners() {
                            self.move_some(assignments, (&rates, &fit), &rests);
                        }
                    }
                    continue;
                }
            }
            let now = owners.borrow_and_update().clone();
            self.tell(&now);
            let pause = TELL_PAUSE_PER_PARTITION * u32::try_from(now.len()).unwrap_or(u32::MAX);
            self.clock.sleep(pause).await;
        }
    }

    fn table(&self, owners: &[Option<Incarnation>]) -> Table {
        let members: BTreeMap<_, _> =
            self.members().into_iter().map(|member| (member.incarnation, Arc::new(member))).collect();
        owners.iter().map(|owner| members.get(&owner.as_ref()?.0).cloned()).collect()
    }

    /// Tells everybody who owns what.
    fn tell(&self, owners: &[Option<Incarnation>]) {
        let table = self.table(owners);
        let owners = &self.peers.owners;
        owners.set(table);
        self.peers
            .feeds
            .hand(|| FollowResponse { owners: Some(owners.encoded()), ..FollowResponse::default() });
    }

    /// Notes what was fetched back since the last time.
    fn note_fetched(&self, fetched: &mut BTreeMap<usize, Rest>) {
        let now = self.clock.now();
        let assignments = self.store.assignments();
        for place in 0..self.store.keys.partition_count() {
            fetched.entry(place).or_default().note(assignments.fetched(place), now);
        }
    }

    /// Splits a partition if that is due and allowed. Returns the pause before the next look for one.
    fn split_one(&self, rates: &mut Rates, trials: &mut Trials) -> Duration {
        let servers = 1 + self.owning(self.store.assignments()).len();
        let Some(Due { place, border, because }) = self.split_due(rates, trials) else {
            return Duration::ZERO;
        };
        let (writes_per_sec, keys) = (rates.per_sec(place), self.store.keys.keys_of(place));
        if self.store.keys.partition_count() < servers * SPLITS_PER_SERVER_MAX {
            info!(place, writes_per_sec, keys, %border, "a partition is split, because {because}");
            rates.halve(place);
            self.split(border);
        } else {
            warn!(
                place, writes_per_sec, keys, %border,
                "a partition should be split, because {because}, but there are {SPLITS_PER_SERVER_MAX} or more for each server \
                 that can own some: add servers, or use `orlop partition split`"
            );
        }
        SPLIT_AGAIN_AFTER
    }

    /// The partition that is written most, or has the most keys, if that is too much for one.
    fn split_due(&self, rates: &Rates, trials: &mut Trials) -> Option<Due> {
        let SplitAbove { writes_per_sec, keys: keys_max } = self.peers.fleet.split_above;
        let keys = &self.store.keys;
        let written = if writes_per_sec > 0 { rates.above(writes_per_sec) } else { Vec::new() };
        // One whose writes go to a single key has none, nor one whose keys only ascend.
        let by_writes = trials
            .passed(&written, self.clock.now(), |place| keys.newest_puts(place, CHANGES_LOOKED_AT))
            .map(|(place, border)| Due { place, border, because: "much is written to it" });
        if by_writes.is_some() || keys_max == 0 {
            return by_writes;
        }
        let counted = (0..keys.partition_count()).map(|place| (keys.keys_of(place) as u64, place)).max();
        let (_, place) = counted.filter(|(count, _)| *count > keys_max)?;
        let border = border::border(keys.sample_of(place, KEYS_LOOKED_AT))?;
        Some(Due { place, border, because: "it has many keys" })
    }

    /// In a task of its own: it may have to wait for the partition.
    fn split(&self, border: Key) {
        let keys = self.store.keys.clone();
        self.supervisor.spawn("split by itself", TaskKind::Request, async move {
            if let Err(error) = keys.split(border).await {
                warn!(%error, "a partition is not split; it is looked at again later");
            }
        });
    }

    /// Those who have said that they can own something, and are still heard of.
    fn owning(&self, assignments: &Assignments) -> Vec<Member> {
        let can_own = assignments.members();
        let listed = self.members().into_iter();
        listed.filter(|member| can_own.contains(&Incarnation(member.incarnation))).collect()
    }

    /// Takes back what belongs to somebody whom this process has not reached for a lease.
    fn look_who_is_reached(&self, assignments: &Assignments, reach: &mut Reach) {
        let now = self.clock.now();
        let (owners, owning) = (&self.peers.owners, self.owning(assignments));
        owners.keep_in_touch(&owning);
        reach.observe(
            now,
            owning.iter().map(|member| (member.incarnation, owners.is_reached(member.incarnation))),
        );
        let owned = assignments.owners().borrow().clone();
        for (place, owner) in owned.iter().enumerate() {
            let Some(Incarnation(owner)) = *owner else { continue };
            if reach.is_missed_since(owner, now.saturating_sub(self.peers.fleet.leader_lease)) {
                warn!(
                    place,
                    owner = format!("{owner:032x}"),
                    "a partition is taken back: its owner is not reached"
                );
                assignments.assign(place, None);
            }
        }
    }

    fn straggling(&self) -> BTreeSet<u128> {
        let members = self.members().into_iter();
        members
            .filter(|member| self.peers.is_set_aside(&member.name))
            .map(|member| member.incarnation)
            .collect()
    }

    /// Takes back what belongs to somebody who straggles, or has failed as an owner: all others would wait for each of these partitions anew.
    fn relieve(&self, assignments: &Assignments, rests: &Rests) {
        let now = self.clock.now();
        let owned = assignments.owners().borrow().clone();
        for (place, owner) in owned.iter().enumerate() {
            let Some(why) = owner.and_then(|Incarnation(owner)| rests.why_unfit(owner, now)) else {
                continue;
            };
            if !stays(assignments, place) {
                info!(place, "a partition is taken back: its owner {why}");
                assignments.assign(place, None);
            }
        }
    }

    /// Who can be given a partition now.
    fn fit(&self, assignments: &Assignments, reach: &Reach, rests: &Rests) -> Vec<Incarnation> {
        let now = self.clock.now();
        let owning = self.owning(assignments).into_iter().map(|member| member.incarnation);
        let is_fit = |member: &u128| reach.is_reached(*member) && rests.why_unfit(*member, now).is_none();
        owning.filter(is_fit).map(Incarnation).collect()
    }

    fn move_some(&self, assignments: &Assignments, (rates, fit): (&Rates, &[Incarnation]), rests: &Rests) {
        let (now, owners) = (self.clock.now(), assignments.owners().borrow().clone());
        let partitions = weighed(&owners, rates).enumerate().map(|(place, partition)| Partition {
            may_go: rests.fetched.get(&place).is_none_or(|fetched| !fetched.lasts(now)),
            is_kept: stays(assignments, place),
            ..partition
        });
        let lead =
            rests.straggling.contains(&self.peers.own.incarnation).then_some(Partition::STRAGGLING_LEAD);
        for (place, owner) in next_moves(partitions.chain(lead).collect(), fit) {
            info!(place, "a partition is moved, to spread the load");
            assignments.assign(place, owner);
        }
    }

    fn members(&self) -> Vec<Member> {
        self.peers.live(self.clock.now())
    }
}

/// One that does counts as the leader's, and another one would go to the same member.
fn is_any_changing_hands(assignments: &Assignments) -> bool {
    let owners = assignments.owners().borrow().clone();
    owners.iter().enumerate().any(|(place, owner)| owner.is_none() && !assignments.is_here(place))
}

/// Whether a partition stays where it is until it fails itself: somebody wants it there, or its log is down. Then nobody could take it
/// over, and who was to would count as having failed, and lose all others.
fn stays(assignments: &Assignments, place: usize) -> bool {
    assignments.is_kept(place) || assignments.is_log_unavailable(place)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_comes_back_over_another_line_has_its_failures_behind_it_and_who_is_started_again_has_not() {
        let (mut rests, mut now) = (Rests::default(), Duration::from_secs(10_000));
        let (broken, restarted) = (Incarnation(1), Incarnation(2));
        for (times, length) in [(1, Duration::from_secs(10)), (2, Duration::from_secs(20))] {
            let failures = |member| if member == broken { times } else { 0 };
            rests.note_failures(&[], failures, now);
            rests.note_failures(&[broken, restarted], failures, now);
            let rest = rests.failed[&broken.0];
            assert!(rest.lasts(now + length - Duration::from_nanos(1)) && !rest.lasts(now + length));
            assert!(!rests.failed[&restarted.0].lasts(now));
            now += length;
        }
        rests.note_failures(&[], |_| 0, now);
        assert!(rests.failed.is_empty());
    }
}
