//! Servers that work, but far more slowly than the others (ADR 0048). Every read and watch of the fleet waits for the leader and for the
//! slowest owner, so these had better be neither.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use tracing::field::debug;
use tracing::{info, warn};

use crate::members::MEMBERS_MAX;
use crate::{Delay, Member, Rest};

/// A server straggles that waits so many times as long as most others. More than 5/2: where PD pauses for all, three of one server's five
/// periods may have that, and two of another's.
const SLOWER_TIMES: u32 = 3;
/// And this much longer still: the zones of a region are less far apart.
const EXCESS_MIN: Duration = Duration::from_millis(5);
/// A leader gives way when that is so much, for so long: then its clients have to go elsewhere, and it loads the store anew.
const LEADER_EXCESS_MIN: Duration = Duration::from_millis(20);
const LEADER_BORNE_TIME_MAX: Duration = Duration::from_secs(20);
/// After a leader that straggled, the next one does not give way until it has been well for so long: it may be the lead itself that is
/// too much for a server.
const WELL_TIME_MIN: Duration = Duration::from_secs(600);
/// And for so long once it was as slow itself: else each peak of the load would cost a leader.
const WELL_AGAIN_TIME_MIN: Duration = Duration::from_hours(6);
/// For so long a server that has gone is expected back, as from a restart; and a straggler stays one that cannot be compared.
const UNKNOWN_TIME_MAX: Duration = Duration::from_secs(300);

/// Who is set aside: as the leader decides, and as the others were told. The time is an argument, and must not go back.
#[derive(Debug, Default)]
pub struct Stragglers {
    /// What members that live have reported last, by their incarnations.
    delays: BTreeMap<u128, Delay>,
    /// By their names: a leader that gives way comes back as another incarnation, and so does a server that is restarted.
    known: BTreeMap<String, Straggler>,
    /// The most members that there were lately, and when last.
    most_members: (usize, Duration),
    /// Since when this process, which leads, is slow enough to give way.
    slow_since: Option<Duration>,
    /// Until when it does not.
    stays_until: Duration,
}

#[derive(Debug, Default)]
struct Straggler {
    /// None of one that was only told of.
    incarnation: Option<u128>,
    slow_at: Duration,
    rest: Rest,
    is_set_aside: bool,
}

/// One server's delay beside that of the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Comparison {
    /// Its [`Delay::lasting`].
    pub delay: Duration,
    /// More than half of the others have no higher [`Delay::mean`].
    pub usual: Duration,
}

impl Comparison {
    fn excess(&self) -> Duration {
        self.delay.saturating_sub(self.usual.saturating_mul(SLOWER_TIMES))
    }
}

impl Stragglers {
    /// Whether the server of this name should own nothing, and let others lead.
    pub fn contains(&self, name: &str) -> bool {
        self.known.get(name).is_some_and(|known| known.is_set_aside)
    }

    /// All of these. Also who has gone while it was, for some minutes.
    pub fn names(&self) -> Vec<String> {
        self.known.keys().filter(|name| self.contains(name)).cloned().collect()
    }

    /// The [names](Stragglers::names) that `leader` has said. This process begins with them if it leads next.
    pub fn told(&mut self, leader: &str, names: Vec<String>, now: Duration) {
        self.known = names.into_iter().map(|name| (name, Straggler::on_trial(None, now))).collect();
        match self.contains(leader) {
            true => self.leader_has_straggled(now),
            // So it is not the lead that is too much.
            false => self.stays_until = Duration::ZERO,
        }
    }

    /// Another one, or this process before it came back.
    pub fn leader_has_straggled(&mut self, now: Duration) {
        self.stays_until = now + WELL_TIME_MIN;
    }

    /// What a member has reported; kept until [`Stragglers::judge`] finds that it has gone.
    pub fn reported(&mut self, incarnation: u128, delay: Option<Delay>) {
        match delay {
            Some(delay) => self.delays.insert(incarnation, delay),
            None => self.delays.remove(&incarnation),
        };
    }

    /// Decides who of those that `live` is set aside, for their `leader`. Returns why that should give way, if it should.
    pub fn judge(&mut self, live: &[Member], leader: &Member, now: Duration) -> Option<Comparison> {
        let reported = live.iter().filter_map(|member| self.delays.remove_entry(&member.incarnation));
        self.delays = reported.collect();
        self.known.retain(|_, known| !known.rest.is_forgotten(now));
        let (most, seen_at) = self.most_members;
        if live.len() >= most || now > seen_at + UNKNOWN_TIME_MAX {
            self.most_members = (live.len(), now);
        }
        let compared = self.compare(self.most_members.0);
        for member in live {
            let is_slow = compared.get(&member.incarnation).map(|it| it.excess() >= EXCESS_MIN);
            self.note(member, is_slow, now);
        }
        self.set_aside(live, &compared, now);
        let own = compared.get(&leader.incarnation).filter(|it| it.excess() >= LEADER_EXCESS_MIN);
        self.gives_way(own.is_some(), now).then_some(*own?)
    }

    /// Of those, among so many `members`, that have reported. The others are taken to be slow, so that nobody is set aside for them.
    fn compare(&self, members: usize) -> BTreeMap<u128, Comparison> {
        let mut means = Vec::from_iter(self.delays.iter().map(|(&member, delay)| (delay.mean, member)));
        means.sort_unstable();
        let middle = members.saturating_sub(1) / 2;
        let compare = |(place, (_, member)): (usize, &(Duration, u128))| {
            // Without itself.
            let &(usual, _) = means.get(middle + usize::from(place <= middle))?;
            Some((*member, Comparison { delay: self.delays.get(member)?.lasting, usual }))
        };
        means.iter().enumerate().filter_map(compare).collect()
    }

    /// `is_slow` is none where that cannot be told.
    fn note(&mut self, Member { name, incarnation, .. }: &Member, is_slow: Option<bool>, now: Duration) {
        if self.known.get(name).is_some_and(|known| known.incarnation != Some(*incarnation))
            && self.known.remove(name).is_some_and(|before| before.is_set_aside)
        {
            self.known.insert(name.clone(), Straggler::on_trial(Some(*incarnation), now));
        }
        if is_slow.is_none()
            && let Some(known) = self.known.get_mut(name)
            && known.is_set_aside
            && now < known.slow_at + UNKNOWN_TIME_MAX
        {
            known.rest.renew(now);
        }
        if is_slow == Some(true) && (self.known.len() < MEMBERS_MAX || self.known.contains_key(name)) {
            let known = self.known.entry(name.clone()).or_default();
            (known.incarnation, known.slow_at) = (Some(*incarnation), now);
            known.rest.renew(now);
        }
    }

    /// At most half of all, those that were slow last: a load that is too much for any server must not put one after the other out of service.
    fn set_aside(&mut self, live: &[Member], compared: &BTreeMap<u128, Comparison>, now: Duration) {
        let mut live = Vec::from_iter(live);
        live.sort_by_key(|member| Reverse(self.known.get(&member.name).map(|known| known.slow_at)));
        let mut room = live.len() / 2;
        for Member { name: member, incarnation, .. } in live {
            let Some(known) = self.known.get_mut(member) else { break };
            let is_set_aside = known.rest.lasts(now) && room > 0;
            room -= usize::from(is_set_aside);
            match (std::mem::replace(&mut known.is_set_aside, is_set_aside), is_set_aside) {
                (false, true) => {
                    let (delay, usual) =
                        compared.get(incarnation).map(|it| (debug(it.delay), debug(it.usual))).unzip();
                    warn!(member, delay, usual, "a server straggles: look at its processors and its network");
                }
                (true, false) => info!(member, "a server is not taken for a straggler any more"),
                _ => {}
            }
        }
    }

    fn gives_way(&mut self, is_slow: bool, now: Duration) -> bool {
        if is_slow && now < self.stays_until {
            self.stays_until = now + WELL_AGAIN_TIME_MIN;
            return false;
        }
        self.slow_since = is_slow.then(|| self.slow_since.unwrap_or(now));
        self.slow_since.take_if(|since| now >= *since + LEADER_BORNE_TIME_MAX).is_some()
    }
}

impl Straggler {
    /// Set aside until it has shown how it is now.
    fn on_trial(incarnation: Option<u128>, now: Duration) -> Straggler {
        let mut straggler =
            Straggler { incarnation, slow_at: now, rest: Rest::default(), is_set_aside: true };
        straggler.rest.renew(now);
        straggler
    }
}

#[cfg(test)]
mod tests;
