//! Which partitions should move, and to whom.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use layout::log::Incarnation;

use super::rates::Rates;

/// What a partition counts beside what is written to it, in writes per second: so much that partitions are spread by their
/// number as long as little is written.
const PARTITION_WEIGHT: u64 = 1000;
/// After a move the fuller of the two members must have less than before by one part in so many of what moved: rates change
/// all the time.
const GAIN_MIN_ONE_IN: u64 = 4;
/// One partition in so many moves at a time, and at least one for each member: nobody writes it meanwhile, but a new leader has all of them.
const MOVING_ONE_IN: usize = 32;

/// A member; `None` is the leader.
type Owner = Option<Incarnation>;

/// A partition, as far as it matters where it should be.
#[derive(Clone, Copy, Debug)]
pub(super) struct Partition {
    pub(super) owner: Owner,
    pub(super) weight: u64,
    /// Whether others than the leader may get it now.
    pub(super) may_go: bool,
    /// Somebody wants it where it is: it counts, and does not move.
    pub(super) is_kept: bool,
}

impl Partition {
    /// As if the leader had this one too: more than all others together, so that it gives these away and gets none.
    pub(super) const STRAGGLING_LEAD: Partition =
        Partition { owner: None, weight: u32::MAX as u64, may_go: false, is_kept: true };

    /// What is written to it in a second.
    fn rate(&self) -> u64 {
        self.weight - PARTITION_WEIGHT
    }

    /// Whether that is most of its weight.
    fn is_hot(&self) -> bool {
        self.rate() >= PARTITION_WEIGHT
    }
}

/// The partitions of these owners, by their places: each weighs what is written to it, and is free to move.
pub(super) fn weighed(owners: &[Owner], rates: &Rates) -> impl Iterator<Item = Partition> {
    owners.iter().enumerate().map(|(place, &owner)| Partition {
        owner,
        weight: PARTITION_WEIGHT + rates.per_sec(place),
        may_go: true,
        is_kept: false,
    })
}

/// What should move now, each by its place. Nothing when no move makes it more even among `members` and the leader.
pub(super) fn next_moves(mut partitions: Vec<Partition>, members: &[Incarnation]) -> Vec<(usize, Owner)> {
    let count = partitions.len().div_ceil(MOVING_ONE_IN).max(members.len());
    let next = || {
        let (place, owner) = next_move(&partitions, members)?;
        let moved = partitions.get_mut(place)?;
        (moved.owner, moved.is_kept) = (owner, true);
        Some((place, owner))
    };
    std::iter::from_fn(next).take(count).collect()
}

/// Hot partitions are spread by what is written alone, and the others fill up. Else idle ones would leave a server one by one while its
/// rates rise, and it would seem to have its share with all that is written.
fn next_move(partitions: &[Partition], members: &[Incarnation]) -> Option<(usize, Owner)> {
    paying_move(partitions, members, Partition::rate, Partition::is_hot)
        .or_else(|| paying_move(partitions, members, |of| of.weight, |of| !of.is_hot()))
}

/// One that `may_move` to the emptiest member by this `measure`, from the fullest one with which that pays: one that has a single hot
/// partition keeps it. The lightest one: it holds the fewest writes up, and is not one that was hot a moment ago.
fn paying_move(
    partitions: &[Partition],
    members: &[Incarnation],
    measure: fn(&Partition) -> u64,
    may_move: fn(&Partition) -> bool,
) -> Option<(usize, Owner)> {
    let loads = loads(partitions, members, measure);
    let (&emptiest, &least) = loads.iter().min_by_key(|(_, load)| **load)?;
    let emptiest = emptiest.map(Incarnation);
    let paying =
        partitions.iter().enumerate().filter(|(_, of)| may_move(of)).filter_map(|(place, partition)| {
            let (Partition { owner, may_go, is_kept, .. }, weight) = (*partition, measure(partition));
            let before = *loads.get(&owner.map(|owner| owner.0))?;
            // What the fuller one of the two has then.
            let after = (before - weight).max(least + weight);
            let pays = after + weight / GAIN_MIN_ONE_IN < before;
            (pays && !is_kept && (may_go || emptiest.is_none())).then_some((Reverse(before), weight, place))
        });
    paying.min().map(|(.., place)| (place, emptiest))
}

/// What the partitions of each member come to. The leader counts as half a partition more.
fn loads(
    partitions: &[Partition],
    members: &[Incarnation],
    measure: fn(&Partition) -> u64,
) -> BTreeMap<Option<u128>, u64> {
    let others = members.iter().map(|member| (Some(member.0), 0));
    let mut loads: BTreeMap<_, _> = others.chain([(None, PARTITION_WEIGHT / 2)]).collect();
    for partition in partitions {
        loads.entry(partition.owner.map(|owner| owner.0)).and_modify(|load| *load += measure(partition));
    }
    loads
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const IDLE: Partition = Partition { owner: None, weight: PARTITION_WEIGHT, may_go: true, is_kept: false };

    fn members(count: u128) -> Vec<Incarnation> {
        (1..=count).map(Incarnation).collect()
    }

    /// Moves partitions until nothing moves any more. Answers what each member has then, the leader last, and how often something moved.
    fn settle(partitions: &mut [Partition], members: &[Incarnation]) -> (Vec<u64>, usize) {
        // One that moves for its weight may move again for the others'.
        for times in 0..=2 * partitions.len().pow(2) {
            let moves = next_moves(partitions.to_vec(), members);
            if moves.is_empty() {
                let of = |who| partitions.iter().filter(|of| of.owner == who).map(|of| of.weight).sum();
                return (members.iter().copied().map(Some).chain([None]).map(of).collect(), times);
            }
            for (place, owner) in moves {
                // From one member to another one by way of the leader, who decides anew.
                partitions[place].owner = owner.filter(|_| partitions[place].owner.is_none());
            }
        }
        panic!("partitions move for ever: {partitions:?}");
    }

    fn weighing(weights: impl IntoIterator<Item = u64>) -> Vec<Partition> {
        weights.into_iter().map(|weight| Partition { weight, ..IDLE }).collect()
    }

    proptest! {
        #[test]
        fn everybody_gets_about_as_many_and_the_leader_not_more(count in 0..100_usize, others in 0..6_u128) {
            let mut partitions = vec![IDLE; count];
            for members in [members(others), members(others + 1)] {
                let (owned, _) = settle(&mut partitions, &members);
                let (least, most) = (owned.iter().min().unwrap(), owned.iter().max().unwrap());
                prop_assert!(most - least <= PARTITION_WEIGHT, "{:?}", owned);
                prop_assert_eq!(owned.last(), Some(least));
            }
        }

        #[test]
        fn nobody_keeps_a_partition_of_which_the_emptiest_would_relieve_it(
            rates in proptest::collection::vec(prop_oneof![0..100_u64, 0..2000_u64, 0..20_000_u64], 1..100), others in 1..6_u128
        ) {
            let mut partitions = weighing(rates.iter().map(|rate| PARTITION_WEIGHT + rate));
            for count in [others, others + 1] {
                let members = members(count);
                settle(&mut partitions, &members);
                for partition in &partitions {
                    let measure = if partition.is_hot() { Partition::rate } else { |of: &Partition| of.weight };
                    let has = |who| partitions.iter().filter(|of| of.owner == who).map(measure).sum::<u64>();
                    let least = members.iter().copied().map(Some).chain([None]).map(has).min().unwrap();
                    let weight = measure(partition);
                    let apart = weight + weight / GAIN_MIN_ONE_IN + PARTITION_WEIGHT / 2;
                    prop_assert!(has(partition.owner) - least <= apart, "{:?} in {:?}", partition, partitions);
                }
            }
        }
    }

    /// As namespaces are written: the first of 60 partitions takes fifteen times what the last one does.
    #[test]
    fn under_uneven_load_each_has_its_share_of_the_writes_within_a_fifth() {
        let mut partitions = weighing((4..64).map(|rank| PARTITION_WEIGHT + 40_000 / rank));
        let all: u64 = partitions.iter().map(Partition::rate).sum();
        for others in 1..=3 {
            settle(&mut partitions, &members(others));
            let share = all / (others as u64 + 1);
            for who in members(others).into_iter().map(Some).chain([None]) {
                let has: u64 = partitions.iter().filter(|of| of.owner == who).map(Partition::rate).sum();
                assert!(has.abs_diff(share) <= share / 5, "{who:?} has {has}, a share is {share}");
            }
        }
    }

    #[test]
    fn a_hot_partition_that_has_a_member_for_itself_does_not_keep_the_others_where_they_are() {
        let (owned, _) = settle(&mut weighing([5900, 1000, 1000, 1000, 1000, 1000]), &members(3));
        assert_eq!(owned, [2000, 2000, 1000, 5900]);
    }

    #[test]
    fn of_members_with_equally_many_partitions_one_that_has_both_hot_ones_gives_one_away() {
        let (owners, mut rates) =
            ([Some(Incarnation(1)), Some(Incarnation(1)), None, None], Rates::default());
        assert_eq!(next_moves(weighed(&owners, &rates).collect(), &members(1)), []);
        for secs in 0..100 {
            rates.observe(std::time::Duration::from_secs(secs), [5000 * secs, 5000 * secs, 0, 0].into_iter());
        }
        assert_eq!(next_moves(weighed(&owners, &rates).collect(), &members(1)), [(0, None)]);
    }

    #[test]
    fn two_partitions_of_one_member_that_get_hot_slowly_are_parted() {
        let members = members(2);
        for (count, rate_max) in [(9, 3000), (24, 3000), (24, 10_000)] {
            let mut partitions = vec![IDLE; count];
            settle(&mut partitions, &members);
            let of_first = (0..count).filter(|place| partitions[*place].owner == Some(members[0]));
            let hot: Vec<_> = of_first.take(2).collect();
            for rate in (0..=rate_max).step_by(50) {
                hot.iter().for_each(|place| partitions[*place].weight = PARTITION_WEIGHT + rate);
                settle(&mut partitions, &members);
            }
            assert_ne!(
                partitions[hot[0]].owner, partitions[hot[1]].owner,
                "{count} partitions, {rate_max} a second"
            );
        }
    }

    #[test]
    fn nothing_moves_because_rates_hover_around_what_is_hot() {
        let of = |owner, rate| Partition { owner, weight: PARTITION_WEIGHT + rate, ..IDLE };
        let other = Some(Incarnation(1));
        let partitions = [(None, 999), (None, 999), (None, 999), (other, 999), (other, 1001), (other, 1001)];
        assert_eq!(next_move(&partitions.map(|(owner, rate)| of(owner, rate)), &members(1)), None);
    }

    #[test]
    fn spreading_takes_a_turn_for_each_partition_of_a_member_and_some_thirty_at_most() {
        let turns = |count, others| settle(&mut vec![IDLE; count], &members(others)).1;
        assert_eq!([turns(30, 9), turns(512, 63), turns(1000, 9)], [3, 8, 29]);
    }

    #[test]
    fn what_has_to_stay_stays_with_the_leader() {
        let stays = Partition { may_go: false, ..IDLE };
        assert_eq!(settle(&mut [stays, stays, stays, IDLE], &members(1)).0, [1000, 3000]);
    }

    #[test]
    fn a_member_that_comes_gets_its_share_from_the_fullest() {
        let (of_first, second) = (Partition { owner: Some(Incarnation(1)), ..IDLE }, Some(Incarnation(2)));
        let mut partitions = [of_first, of_first, of_first, IDLE, IDLE];
        assert_eq!(next_move(&partitions, &members(2)), Some((0, second)));
        partitions[0].is_kept = true;
        assert_eq!(next_move(&partitions, &members(2)), Some((1, second)));
    }

    #[test]
    fn a_leader_that_straggles_keeps_nothing_that_another_can_have() {
        let lead = Partition::STRAGGLING_LEAD;
        let mut partitions = [weighing([1000, 1000, 1000, 3000]), vec![lead]].concat();
        assert_eq!(settle(&mut partitions, &[]).1, 0);
        assert_eq!(settle(&mut partitions, &members(1)).0, [6000, lead.weight]);
        assert_eq!(settle(&mut partitions, &members(2)).0, [3000, 3000, lead.weight]);
    }
}
