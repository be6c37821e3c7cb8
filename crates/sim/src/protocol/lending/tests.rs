use super::*;
use crate::protocol::checker::follow;
use crate::protocol::script::WriteOp;

#[test]
fn one_run_has_a_split_a_loan_a_lease_and_another_leader() {
    let writes = vec![WriteOp::to(&[1]), WriteOp::to(&[0, 1])];
    let config = Config {
        script: Script { writes, reads: vec![Set::of(&[0, 1])] },
        looks: Set::default(),
        attaches: Set::of(&[0]),
        is_split_later: true,
        hands_over: false,
        budget: Budget { loans: 2, seizures: 0, leader_changes: 1, fillers: 0 },
    };
    let model = Lending { config, rules: Rules { without: None } };
    let way = [
        "L0 grants the lease",
        "L0 sends the split",
        "the engine applies the split",
        "L0 learns that the engine has applied the split",
        "L0 lends P2 to F0",
        "F0 takes P2 up",
        "F0 asks L0 for w0",
        "L0 gives F0 revision 1",
        "L0 begins to revoke the lease",
        "F0 sends w0 at revision 1",
        "L1 takes the system partition over, with a map of 1",
        "the engine applies w0",
        "L1 takes P1 over",
        "L1 finds a partition more",
        "L1 takes P2 over",
        "L1 leads from revision 1",
        "F0 learns that the engine has applied w0",
        "F0 sees w0 published, and answers",
        "L1 lends P2 to F1",
        "F1 takes P2 up",
        "F1 asks L1 for the deletion of the lease's keys",
        "L1 gives F1 revision 2",
        "F1 sends the deletion of the lease's keys at revision 2",
        "the engine applies the deletion of the lease's keys",
        "F1 learns that the engine has applied the deletion of the lease's keys",
        "L1 hears from F1 what became of 2",
        "L1 ends the lease",
        "L1 recalls P2 from F1",
        "L1 sends w1 at revision 3",
        "the engine applies w1",
        "L1 learns that the engine has applied w1",
        "L1 confirms revision 3 for r0",
        "L1 answers r0 at 3",
    ];
    let end = follow(&model, &way);
    assert!(model.is_answered(&end));
    assert_eq!(end.logs.all(), Set::of(&[0, 1]).with(log::deletion(1)));
}

#[test]
fn a_read_that_was_begun_before_the_hand_over_is_answered_after_the_next_leader_has_written() {
    let config = Config {
        script: Script { writes: vec![WriteOp::to(&[0])], reads: vec![Set::of(&[0])] },
        hands_over: true,
        budget: Budget { leader_changes: 1, ..Budget::default() },
        ..Config::default()
    };
    let model = Lending { config, rules: Rules { without: None } };
    let way = [
        "L0 begins r0",
        "L0 begins no more calls",
        "L0 looks at its lease a last time",
        "L0 gives the lead up",
        "L1 takes the system partition over, with a map of 2",
        "L1 takes P1 over",
        "L1 takes P2 over",
        "L1 leads from revision 0",
        "L1 sends w0 at revision 1",
        "the engine applies w0",
        "L1 learns that the engine has applied w0",
        "L0 takes its last confirmation for that of r0",
        "L0 answers r0 at 0",
    ];
    assert!(model.is_answered(&follow(&model, &way)));
}
