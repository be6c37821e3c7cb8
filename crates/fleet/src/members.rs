use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use base::{PlantedBug, is_planted};
use thiserror::Error;

use crate::member::Member;

/// The most names that are kept: far more than there are frontends, so that nobody can fill the memory with names.
pub(crate) const MEMBERS_MAX: usize = 1024;
/// For how many leases a name is remembered after its last sign of life: until then an older process with the name is
/// known as such.
const REMEMBERED_LEASES_MAX: u32 = 1024;
/// For how many leases a leader is new.
const NEW_LEASES: u32 = 60;
/// How many older processes with a name are told apart from newer ones.
const REPLACED_MAX: usize = 16;

/// Why a member was not taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Refused {
    /// A process that came later has the name.
    #[error("a process that was started later has the same name")]
    Replaced,
    /// There are too many members.
    #[error("there are {MEMBERS_MAX} members already")]
    Full,
}

/// Who lives, as the leader knows it. It begins empty with each leader, and is told again within a fraction of a lease.
///
/// No input or output: the time is an argument, and must not go back.
#[derive(Debug)]
pub struct Members {
    lease: Duration,
    entries: BTreeMap<String, Entry>,
}

#[derive(Debug)]
struct Entry {
    member: Member,
    joined_at: Duration,
    heard_at: Duration,
    /// It said that it stops.
    left: bool,
    /// Older processes with this name, the newest last.
    replaced: VecDeque<u128>,
}

impl Members {
    /// An empty table, for members that speak several times in a `lease`.
    pub fn new(lease: Duration) -> Members {
        Members { lease, entries: BTreeMap::new() }
    }

    /// The member has said that it lives. A process that was not known under this name replaces the one that was; from
    /// then on the older one is refused.
    pub fn heard(&mut self, member: Member, now: Duration) -> Result<(), Refused> {
        self.forget(now);
        if !self.entries.contains_key(&member.name) {
            self.make_room(now);
        }
        let is_full = self.entries.len() >= MEMBERS_MAX;
        match self.entries.get_mut(&member.name) {
            None if is_full => Err(Refused::Full),
            None => {
                let entry = Entry {
                    joined_at: now,
                    heard_at: now,
                    left: false,
                    replaced: VecDeque::new(),
                    member: member.clone(),
                };
                self.entries.insert(member.name, entry);
                Ok(())
            }
            Some(entry) => entry.heard(member, now),
        }
    }

    /// The member has said that it stops: it is not waited for. Nothing happens if another process has the name.
    pub fn left(&mut self, name: &str, incarnation: u128) {
        if let Some(entry) = self.entries.get_mut(name)
            && entry.member.incarnation == incarnation
        {
            entry.left = true;
        }
    }

    /// Who was heard from within the last lease, by name.
    pub fn live(&self, now: Duration) -> Vec<Member> {
        let live = self.entries.values().filter(|entry| entry.is_heard(now, self.lease));
        live.map(|entry| entry.member.clone()).collect()
    }

    /// How many others still speak: who does was heard from within half a lease. So nobody is counted of those who fell silent
    /// together, though the last of them still lives by a whole one.
    pub fn others_heard(&self, now: Duration) -> u32 {
        let heard = self.live(now + self.lease / 2).len();
        u32::try_from(heard.saturating_sub(1)).unwrap_or(u32::MAX)
    }

    /// Whether this process was heard from within the last lease: also one that has said since that it stops, and has to
    /// finish what it has begun.
    pub fn is_there(&self, incarnation: u128, now: Duration) -> bool {
        let mut entries = self.entries.values();
        entries.any(|entry| entry.member.incarnation == incarnation && entry.heard_at + self.lease >= now)
    }

    /// Whether fewer than half of those who lived a lease ago were heard from since: then it is rather this process that
    /// is cut off, and another one should lead.
    pub fn is_cut_off(&self, now: Duration) -> bool {
        let Some(lease_ago) = now.checked_sub(self.lease) else { return false };
        let lived = |entry: &&Entry| entry.joined_at < lease_ago && entry.is_heard(lease_ago, self.lease);
        let lived: Vec<_> = self.entries.values().filter(lived).collect();
        let heard = lived.iter().filter(|entry| entry.is_heard(now, self.lease)).count();
        2 * heard < lived.len() && !is_planted(PlantedBug::LeadsAlone)
    }

    /// Which of these members, who say that they do not reach this process, are not heard here either; if they are more than
    /// those who are heard, with this process: then another one should lead. Of two halves the one with the leader goes on.
    ///
    /// With each name comes whether that member has reached any leader since it was started. Those that have not, and were never
    /// heard here, are newcomers that perhaps nobody reaches: they only tip the balance where as many others miss this process as
    /// reach it. One of them may have led those until now. While this process is alone and new itself, they count in full.
    pub fn outnumbered_by(&self, complaining: BTreeMap<String, bool>, now: Duration) -> Option<Vec<String>> {
        let live = self.live(now);
        let is_new = |entry: &Entry| now.saturating_sub(entry.joined_at) < self.lease * NEW_LEASES;
        let is_alone_and_new = live.len() == 1 && self.entries.values().all(is_new);
        let is_unheard = |name: &String| live.iter().all(|member| member.name != *name);
        let unheard: Vec<_> = complaining.into_iter().filter(|(name, _)| is_unheard(name)).collect();
        let is_known = |(name, has_reached): &&(String, bool)| {
            *has_reached || is_alone_and_new || self.entries.contains_key(name)
        };
        let known = unheard.iter().filter(is_known).count();
        let is_outnumbered = known >= live.len() && unheard.len() > live.len();
        is_outnumbered.then(|| unheard.into_iter().map(|(name, _)| name).collect())
    }

    /// Forgets the name that was silent for the longest time, if there are too many and it does not live.
    fn make_room(&mut self, now: Duration) {
        let is_full = self.entries.len() >= MEMBERS_MAX;
        let silent = self.entries.iter().filter(|(_, entry)| is_full && !entry.is_heard(now, self.lease));
        let longest = silent.min_by_key(|(_, entry)| entry.heard_at).map(|(name, _)| name.clone());
        if let Some(name) = longest {
            self.entries.remove(&name);
        }
    }

    fn forget(&mut self, now: Duration) {
        let kept = self.lease * REMEMBERED_LEASES_MAX;
        self.entries.retain(|_, entry| now.saturating_sub(entry.heard_at) <= kept);
    }
}

impl Entry {
    fn heard(&mut self, member: Member, now: Duration) -> Result<(), Refused> {
        if self.replaced.contains(&member.incarnation) && !is_planted(PlantedBug::NameShared) {
            return Err(Refused::Replaced);
        }
        let (known, older) = (self.member.started_at, self.member.incarnation);
        // Each leader begins to listen anew, and may hear of the later one first.
        if !member.started_at.is_zero() && member.started_at < known && !self.left {
            return Err(Refused::Replaced);
        }
        if older != member.incarnation {
            if self.replaced.len() == REPLACED_MAX {
                self.replaced.pop_front();
            }
            self.replaced.push_back(older);
            self.joined_at = now;
            self.left = false;
        }
        self.member = member;
        // One that has left says nothing more; what still comes was on its way.
        if !self.left {
            self.heard_at = now;
        }
        Ok(())
    }

    /// Whether, seen from `now`, it spoke within a lease before, or after.
    fn is_heard(&self, now: Duration, lease: Duration) -> bool {
        !self.left && self.heard_at + lease >= now
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    const LEASE: Duration = Duration::from_secs(2);

    fn member(name: &str, incarnation: u128) -> Member {
        Member {
            name: name.to_owned(),
            incarnation,
            started_at: Duration::ZERO,
            client_urls: Vec::new(),
            peer_urls: Vec::new(),
            version: String::new(),
            protocol: 1,
        }
    }

    fn secs(secs: f64) -> Duration {
        Duration::from_secs_f64(secs)
    }

    fn names(members: &Members, now: f64) -> Vec<String> {
        members.live(secs(now)).into_iter().map(|member| member.name).collect()
    }

    #[test]
    fn who_is_silent_for_a_lease_or_says_goodbye_is_not_listed() {
        let mut members = Members::new(LEASE);
        for (name, at) in [("b", 1.0), ("a", 2.0), ("c", 2.5)] {
            members.heard(member(name, 1), secs(at)).unwrap();
        }
        assert_eq!(names(&members, 2.5), ["a", "b", "c"]);
        members.left("c", 2);
        assert_eq!(names(&members, 3.5), ["a", "c"], "another process with the name does not count");
        members.left("c", 1);
        members.heard(member("c", 1), secs(3.5)).unwrap();
        assert_eq!(names(&members, 3.5), ["a"], "what was on its way brings it not back");
        assert!(members.is_there(1, secs(4.5)), "it stops, which takes a moment");
        assert!(!members.is_there(1, secs(4.6)), "but not longer than a lease");
        members.heard(member("c", 2), secs(3.6)).unwrap();
        assert_eq!(names(&members, 3.6), ["a", "c"], "one that is started again does");
    }

    #[test]
    fn of_two_with_one_name_the_later_one_stays() {
        let mut members = Members::new(LEASE);
        members.heard(member("a", 1), secs(0.0)).unwrap();
        members.heard(member("a", 2), secs(0.1)).unwrap();
        assert_eq!(members.heard(member("a", 1), secs(0.2)), Err(Refused::Replaced));
        members.heard(member("a", 2), secs(0.3)).unwrap();
        members.heard(member("a", 3), secs(0.4)).unwrap();
        assert_eq!(members.heard(member("a", 1), secs(0.5)), Err(Refused::Replaced));
        assert_eq!(members.heard(member("a", 2), secs(0.5)), Err(Refused::Replaced));
        assert_eq!(members.live(secs(0.5)), [member("a", 3)]);
    }

    #[test]
    fn without_r5_they_take_it_from_each_other() {
        let test = "members::tests::of_two_with_one_name_the_later_one_stays";
        assert!(base::is_found_by(PlantedBug::NameShared, test).unwrap());
    }

    #[test]
    fn a_new_leader_that_hears_of_the_later_one_first_refuses_the_older_one() {
        let started = |incarnation, at| Member { started_at: secs(at), ..member("a", incarnation) };
        let mut members = Members::new(LEASE);
        members.heard(started(2, 20.0), secs(0.0)).unwrap();
        assert_eq!(members.heard(started(1, 10.0), secs(0.1)), Err(Refused::Replaced));
        assert_eq!(members.live(secs(0.1)), [started(2, 20.0)]);
        members.heard(started(3, 30.0), secs(0.2)).unwrap();
        members.heard(started(4, 0.0), secs(0.3)).unwrap();
        assert_eq!(
            members.live(secs(0.3)),
            [started(4, 0.0)],
            "who does not say when is taken for the later one"
        );
    }

    #[test]
    fn an_older_one_that_comes_back_is_let_in_when_the_later_one_has_left() {
        let started = |incarnation, at| Member { started_at: secs(at), ..member("a", incarnation) };
        let mut members = Members::new(LEASE);
        members.heard(started(2, 20.0), secs(0.0)).unwrap();
        members.left("a", 2);
        members.heard(started(1, 10.0), secs(0.1)).unwrap();
        assert_eq!(members.live(secs(0.1)), [started(1, 10.0)]);
    }

    #[test]
    fn names_are_bounded_and_forgotten() {
        let mut members = Members::new(LEASE);
        for number in 0..MEMBERS_MAX {
            members.heard(member(&number.to_string(), 1), secs(0.0)).unwrap();
        }
        assert_eq!(members.heard(member("one more", 1), secs(1.0)), Err(Refused::Full));
        members.heard(member("0", 1), secs(1.0)).unwrap();
        // One that has gone gives its place up: who is started again and again may have another name each time.
        members.left("7", 1);
        members.heard(member("one more", 1), secs(1.0)).unwrap();
        assert!(!members.entries.contains_key("7") && members.entries.len() == MEMBERS_MAX);
        assert_eq!(members.heard(member("another", 1), secs(1.0)), Err(Refused::Full));
        let later = LEASE * REMEMBERED_LEASES_MAX + secs(0.5);
        members.heard(member("one more", 1), later).unwrap();
        assert_eq!(members.entries.keys().collect::<Vec<_>>(), ["0", "one more"]);
    }

    #[test]
    fn without_r20_a_leader_goes_on_alone() {
        let test = "members::tests::a_leader_that_hears_from_fewer_than_half_for_a_lease_is_cut_off";
        assert!(base::is_found_by(PlantedBug::LeadsAlone, test).unwrap());
    }

    #[test]
    fn a_leader_that_hears_from_fewer_than_half_for_a_lease_is_cut_off() {
        let mut members = Members::new(LEASE);
        let hear = |members: &mut Members, names: &[&str], at: f64| {
            names.iter().for_each(|name| members.heard(member(name, 1), secs(at)).unwrap());
        };
        for at in 0..20 {
            hear(&mut members, &["self", "a", "b"], f64::from(at) / 2.0);
            assert!(!members.is_cut_off(secs(f64::from(at) / 2.0)));
        }
        // From 9.5 on only the leader is heard.
        for at in [10.0, 10.5, 11.0, 11.5] {
            hear(&mut members, &["self"], at);
            assert!(!members.is_cut_off(secs(at)), "{at}: no lease of silence yet");
        }
        hear(&mut members, &["self"], 12.0);
        assert!(members.is_cut_off(secs(12.0)));
        // One of two others is half of them with the leader itself.
        hear(&mut members, &["a"], 12.0);
        assert!(!members.is_cut_off(secs(12.0)));
    }

    #[test]
    fn members_that_said_goodbye_or_just_came_are_not_missed() {
        let mut members = Members::new(LEASE);
        for at in 0..10 {
            for name in ["self", "a", "b"] {
                members.heard(member(name, 1), secs(f64::from(at) / 2.0)).unwrap();
            }
        }
        members.left("a", 1);
        members.left("b", 1);
        members.heard(member("c", 1), secs(4.9)).unwrap();
        for at in [5.0, 6.0, 6.8, 7.0] {
            members.heard(member("self", 1), secs(at)).unwrap();
            assert!(!members.is_cut_off(secs(at)), "{at}");
        }
    }

    #[test]
    fn a_leader_gives_way_when_more_complain_that_they_do_not_reach_it_than_do() {
        let mut members = Members::new(LEASE);
        members.heard(member("self", 1), secs(1.0)).unwrap();
        let outnumbered = |members: &Members, names: &[&str], at: f64| {
            members.outnumbered_by(names.iter().map(|&name| (name.to_owned(), false)).collect(), secs(at))
        };
        assert_eq!(outnumbered(&members, &[], 1.0), None);
        assert_eq!(outnumbered(&members, &["a"], 1.0), None, "of two halves the one with the leader goes on");
        let both = Some(vec!["a".to_owned(), "b".to_owned()]);
        assert_eq!(outnumbered(&members, &["a", "b"], 1.0), both, "though it never heard of them");
        members.heard(member("a", 1), secs(1.5)).unwrap();
        assert_eq!(outnumbered(&members, &["a", "b"], 1.5), None, "one of them reaches it by now");
        members.heard(member("self", 1), secs(4.0)).unwrap();
        assert_eq!(outnumbered(&members, &["a", "b"], 4.0), both, "and then no more");
        members.heard(member("self", 1), secs(200.0)).unwrap();
        assert_eq!(outnumbered(&members, &["c", "d"], 200.0), None, "it has served for long without them");
    }

    /// One that leads since the network broke in two has not heard of anybody in the other part.
    #[test]
    fn a_new_leader_gives_way_to_more_than_reach_it_though_only_the_one_before_has_heard_of_them() {
        let mut members = Members::new(LEASE);
        for name in ["self", "a"] {
            members.heard(member(name, 1), secs(1.0)).unwrap();
        }
        let outnumbered = |names: &[&str], has_reached| {
            let complaining = names.iter().map(|&name| (name.to_owned(), has_reached));
            members.outnumbered_by(complaining.collect(), secs(1.0)).map(|unheard| unheard.len())
        };
        assert_eq!(outnumbered(&["b", "c", "d"], true), Some(3));
        assert_eq!(outnumbered(&["b", "c"], true), None, "of two halves the one with the leader goes on");
        assert_eq!(outnumbered(&["b", "c", "d"], false), None, "perhaps nobody reaches these newcomers");
    }

    /// The leader of the larger part has died, and comes back without having reached anybody.
    #[test]
    fn newcomers_tip_the_balance_where_as_many_others_miss_a_leader_as_reach_it() {
        let mut members = Members::new(LEASE);
        for name in ["self", "a"] {
            members.heard(member(name, 1), secs(1.0)).unwrap();
        }
        let gives_way = |complaining: [(&str, bool); 3]| {
            let complaining = complaining.map(|(name, has_reached)| (name.to_owned(), has_reached));
            members.outnumbered_by(BTreeMap::from(complaining), secs(1.0)).is_some()
        };
        assert!(gives_way([("b", true), ("c", true), ("d", false)]));
        assert!(!gives_way([("b", true), ("c", false), ("d", false)]));
    }

    #[test]
    fn who_fell_silent_with_others_does_not_count_as_heard_though_it_was_the_last() {
        let mut members = Members::new(LEASE);
        for (name, at) in [("b", 0.6), ("c", 0.8), ("d", 1.0), ("a", 2.3), ("self", 2.7)] {
            members.heard(member(name, 1), secs(at)).unwrap();
        }
        assert_eq!(names(&members, 2.7), ["a", "c", "d", "self"]);
        assert_eq!(members.others_heard(secs(2.7)), 1);
    }

    proptest! {
        #[test]
        fn a_live_name_has_one_process_and_it_never_goes_back(
            steps in vec((0..3_u8, 0..5_u128, 0..800_u64), 1..100)
        ) {
            let mut members = Members::new(LEASE);
            let mut now = Duration::ZERO;
            let mut successions = std::collections::HashMap::<u8, Vec<u128>>::new();
            for (name, incarnation, millis) in steps {
                now += Duration::from_millis(millis);
                let seen = successions.entry(name).or_default();
                let is_old = seen.contains(&incarnation) && seen.last() != Some(&incarnation);
                let heard = members.heard(member(&name.to_string(), incarnation), now);
                prop_assert_eq!(heard, if is_old { Err(Refused::Replaced) } else { Ok(()) });
                if !seen.contains(&incarnation) {
                    seen.push(incarnation);
                }
                for live in members.live(now) {
                    let seen = &successions[&live.name.parse::<u8>().unwrap()];
                    prop_assert_eq!(seen.last(), Some(&live.incarnation));
                }
            }
        }
    }
}
