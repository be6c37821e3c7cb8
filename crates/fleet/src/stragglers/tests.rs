use super::*;

/// In place of a delay: it lives, and reports none.
const SILENT: u64 = 0;

/// Servers `a`, which leads, `b`, and so on.
#[derive(Default)]
struct Fleet {
    stragglers: Stragglers,
    restarts: u128,
    now: Duration,
    gives_way: bool,
}

impl Fleet {
    fn member(&self, place: usize) -> Member {
        let name = ('a'..).nth(place).unwrap().to_string();
        Member { name, incarnation: self.restarts * 100 + place as u128, ..Member::default() }
    }

    /// Who is set aside after so many seconds with these delays, in milliseconds.
    fn after(&mut self, seconds: u64, delays: &[u64]) -> String {
        let live = Vec::from_iter((0..delays.len()).map(|place| self.member(place)));
        for (member, &delay) in live.iter().zip(delays).filter(|(_, delay)| **delay != SILENT) {
            let delay = Duration::from_millis(delay);
            self.stragglers.reported(member.incarnation, Some(Delay { lasting: delay, mean: delay }));
        }
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            self.gives_way |= self.stragglers.judge(&live, &live[0], self.now).is_some();
        }
        self.stragglers.names().concat()
    }

    fn gives_way_within(&mut self, seconds: u64, delay: u64) -> bool {
        self.after(seconds, &[delay, 1, 1]);
        self.gives_way
    }
}

#[test]
fn a_straggler_is_far_slower_than_most_others() {
    let fleets: [(&[u64], &str); 10] = [
        (&[1, 8, 1], "b"),
        (&[1, 7, 1], ""),
        (&[40, 100, 40], ""),
        (&[1, 40, 40], ""),
        (&[1, 40, 40, 1, 1], "bc"),
        (&[1, 40], "b"),
        (&[40, 1], "a"),
        (&[40], ""),
        (&[1, 40, SILENT], ""),
        (&[1, 40, SILENT, 1], "b"),
    ];
    for (delays, stragglers) in fleets {
        assert_eq!(Fleet::default().after(1, delays), stragglers, "{delays:?}");
    }
}

#[test]
fn pauses_of_pd_that_fall_into_more_periods_of_one_server_do_not_make_it_one() {
    let (mut fleet, pause) = (Fleet::default(), Duration::from_secs(1));
    fleet.stragglers.reported(0, Some(Delay { lasting: Duration::ZERO, mean: pause * 2 / 5 }));
    fleet.stragglers.reported(1, Some(Delay { lasting: pause, mean: pause * 3 / 5 }));
    assert_eq!(fleet.after(1, &[SILENT; 2]), "");
}

#[test]
fn it_has_to_be_quick_for_longer_each_time_unless_it_is_restarted() {
    let mut fleet = Fleet::default();
    for (restarts, rest) in [(0, 10), (0, 20), (0, 40), (1, 11)] {
        assert_eq!(fleet.after(100, &[1, 40, 1]), "b");
        fleet.restarts = restarts;
        assert_eq!(fleet.after(rest - 1, &[1; 3]), "b");
        assert_eq!(fleet.after(1, &[1; 3]), "");
    }
}

#[test]
fn a_load_that_makes_each_server_slow_in_turn_leaves_half_of_them() {
    let mut fleet = Fleet::default();
    let turns = [[1, 40, 1, 1], [1, 1, 40, 1], [1, 1, 1, 40]];
    assert_eq!(turns.map(|delays| fleet.after(1, &delays)), ["b", "bc", "cd"]);
}

#[test]
fn the_next_leader_keeps_it_aside_until_it_is_back_and_has_been_measured() {
    let mut fleet = Fleet::default();
    fleet.stragglers.told("c", vec!["c".to_owned()], fleet.now);
    assert_eq!(fleet.after(100, &[1, 1]), "c");
    assert_eq!(fleet.after(100, &[1, 1, SILENT]), "c");
    assert_eq!(fleet.after(10, &[1; 3]), "");
}

#[test]
fn nothing_is_kept_of_one_that_has_gone_for_good() {
    let mut fleet = Fleet::default();
    assert_eq!(fleet.after(1, &[1, 1, 40]), "c");
    assert_eq!(fleet.after(1300, &[1, 1]), "");
    assert_eq!((fleet.stragglers.known.len(), fleet.stragglers.delays.len()), (0, 2));
}

#[test]
fn a_leader_gives_way_when_it_is_very_slow_without_a_break() {
    let mut fleet = Fleet::default();
    for (seconds, delay) in [(1000, 22), (20, 23), (1, 1), (20, 23)] {
        assert!(!fleet.gives_way_within(seconds, delay), "{seconds} s with {delay} ms");
    }
    assert!(fleet.gives_way_within(1, 23));
}

#[test]
fn the_lead_does_not_go_round_where_it_is_too_much_for_any_server() {
    let mut fleet = Fleet::default();
    fleet.stragglers.told("c", vec!["c".to_owned()], fleet.now);
    for (seconds, delay) in [(10, 1), (10_000, 40), (3600, 1), (1000, 40), (6 * 3600, 1)] {
        assert!(!fleet.gives_way_within(seconds, delay), "{seconds} s with {delay} ms");
    }
    assert!(fleet.gives_way_within(21, 40), "this is another trouble");
}

#[test]
fn a_straggler_that_comes_back_as_an_earlier_version_is_not_one_for_ever() {
    let mut fleet = Fleet::default();
    fleet.stragglers.told("c", vec!["b".to_owned()], fleet.now);
    assert_eq!(fleet.after(311, &[1, SILENT, 1]), "");
}

#[test]
fn a_leader_of_three_stays_while_another_server_restarts() {
    let mut fleet = Fleet::default();
    fleet.after(1, &[1; 3]);
    fleet.after(300, &[40, 1]);
    assert!(!fleet.gives_way);
    fleet.after(21, &[40, 1]);
    assert!(fleet.gives_way, "now they are two");
}

#[test]
fn it_does_not_give_way_to_one_that_has_withdrawn_its_report() {
    let mut fleet = Fleet::default();
    fleet.after(1, &[40, 1]);
    fleet.stragglers.reported(1, None);
    fleet.after(1000, &[40, SILENT]);
    assert!(!fleet.gives_way);
}

#[test]
fn a_straggler_that_has_the_lead_back_from_a_quick_server_gives_way_again() {
    let mut fleet = Fleet::default();
    fleet.stragglers.leader_has_straggled(fleet.now);
    fleet.stragglers.told("b", vec!["a".to_owned()], fleet.now);
    assert!(fleet.gives_way_within(21, 40));
}
