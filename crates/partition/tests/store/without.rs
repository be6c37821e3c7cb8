//! With a rule of the protocol taken out of the code, its scenario fails.

use base::{PlantedBug, is_found_by};

#[test]
fn a_slot_is_inserted_and_never_put() {
    let test = "ownership::a_deposed_owner_fails_at_its_next_write_for_certain_and_stops";
    assert!(is_found_by(PlantedBug::SlotOverwritten, test).unwrap());
}

#[test]
fn a_takeover_compares_epochs() {
    let test = "ownership::who_is_overtaken_while_it_opens_does_not_serve";
    assert!(is_found_by(PlantedBug::EpochIgnored, test).unwrap());
}

#[test]
fn a_batch_has_failed_only_behind_a_filler() {
    let test = "faults::a_batch_that_arrives_after_its_filler_changes_nothing";
    assert!(is_found_by(PlantedBug::NoFiller, test).unwrap());
}

#[test]
fn an_owner_asks_the_leader_for_leases() {
    let test = "owners::an_owner_puts_nothing_on_a_lease_whose_revocation_has_begun";
    assert!(is_found_by(PlantedBug::LeaseUnasked, test).unwrap());
}

#[test]
fn who_owned_a_key_before_a_split_does_not_write_it() {
    let test = "splits::what_waited_for_the_partition_is_carried_out_where_it_belongs_now";
    assert!(is_found_by(PlantedBug::SplitUnsorted, test).unwrap());
}

#[test]
fn nothing_is_shown_above_what_is_on_its_way() {
    let test = "partitions::a_write_is_answered_before_an_earlier_one_elsewhere_and_a_read_waits_for_both";
    assert!(is_found_by(PlantedBug::AheadOfOthers, test).unwrap());
}

#[test]
fn a_log_that_is_taken_back_is_read() {
    let test = "owners::what_an_owner_has_written_and_not_told_is_found_in_its_log";
    assert!(is_found_by(PlantedBug::TakenBackUnread, test).unwrap());
}

#[test]
fn reclaiming_follows_the_lineage() {
    let test =
        "splits::a_deletion_is_given_back_after_what_it_hides_in_the_log_that_the_partition_comes_from";
    assert!(is_found_by(PlantedBug::ReclaimsBeforeParent, test).unwrap());
}

#[test]
fn an_owner_answers_only_what_the_leader_knows() {
    let test = "owners::a_batch_that_the_leader_has_found_by_itself_is_answered";
    assert!(is_found_by(PlantedBug::OwnerAnswersFirst, test).unwrap());
}

#[test]
fn a_lease_waits_for_what_was_allowed_on_it() {
    let test = "owners::a_lease_ends_only_after_what_an_owner_was_allowed_to_put_on_it";
    assert!(is_found_by(PlantedBug::LeaseEndsAtOnce, test).unwrap());
}

#[test]
fn a_new_leader_looks_for_splits() {
    let test = "splits::who_loaded_before_a_split_follows_it_and_takes_the_new_partition_over";
    assert!(is_found_by(PlantedBug::SplitOverlooked, test).unwrap());
}

#[test]
fn logs_are_followed_only_as_far_as_is_published() {
    let test = "replica::what_the_owner_has_not_published_is_not_shown_from_the_log";
    assert!(is_found_by(PlantedBug::UnpublishedShown, test).unwrap());
}

#[test]
fn r4_a_takeover_looks_again() {
    let test = "ownership::a_takeover_that_lands_in_a_slot_that_was_trimmed_meanwhile_is_none";
    assert!(is_found_by(PlantedBug::NoSecondLook, test).unwrap());
}

#[test]
fn r4_an_empty_slot_may_have_been_trimmed() {
    for test in [
        "ownership::a_takeover_that_lands_in_a_slot_that_was_trimmed_meanwhile_is_none",
        "ownership::a_log_is_taken_over_at_its_end_however_old_what_was_told_of_that",
    ] {
        assert!(is_found_by(PlantedBug::TrimmedTakenForEnd, test).unwrap(), "{test}");
    }
}

#[test]
fn r5_who_is_given_a_partition_again_catches_up() {
    let test =
        "epochs::who_is_given_a_partition_again_answers_nothing_until_it_has_what_was_written_meanwhile";
    assert!(is_found_by(PlantedBug::OwnerNotCaughtUp, test).unwrap());
}

#[test]
fn r6_r14_r29_a_read_waits_for_revisions_that_are_on_their_way() {
    let test = "owners::nothing_is_read_above_revisions_that_are_on_their_way_to_an_owner";
    for bug in [PlantedBug::ReadUnresolved, PlantedBug::AheadOfOthers, PlantedBug::AcknowledgedUnawaited] {
        assert!(is_found_by(bug, test).unwrap(), "{bug:?}");
    }
}

#[test]
fn r7_who_has_slept_meets_a_taken_slot() {
    let test =
        "ownership::an_owner_that_slept_through_takeovers_and_a_compaction_writes_nothing_into_the_past";
    assert!(is_found_by(PlantedBug::FencesTrimmed, test).unwrap());
}

#[test]
fn r10_what_was_reclaimed_is_not_absent() {
    let test = "replica::a_list_from_the_engine_by_who_has_not_heard_of_a_compaction_is_not_short";
    assert!(is_found_by(PlantedBug::CompactedUnread, test).unwrap());
}

#[test]
fn r12_an_old_epoch_is_not_confirmed() {
    let test = "epochs::an_owner_that_has_not_heard_that_its_partition_was_taken_back_is_confirmed_no_more";
    assert!(is_found_by(PlantedBug::OldEpochConfirmed, test).unwrap());
}

#[test]
fn r15_nothing_of_a_failed_batch_is_told() {
    let test = "visibility::a_failure_that_was_seen_on_a_batch_that_fails_is_not_told";
    assert!(is_found_by(PlantedBug::ToldOfFailedBatch, test).unwrap());
}

#[test]
fn r18_a_revision_that_is_used_again_was_shown_to_nobody() {
    let test = "faults::an_engine_that_keeps_refusing_is_told_and_nothing_was_changed";
    assert!(is_found_by(PlantedBug::FailedRevisionShown, test).unwrap());
}

#[test]
fn r19_a_takeover_settles_what_the_dead_have_left() {
    let test =
        "settling::what_the_dead_have_left_is_settled_before_the_log_is_read_and_again_before_it_is_loaded";
    assert!(is_found_by(PlantedBug::TakeoverUnsettled, test).unwrap());
}

#[test]
fn r23_versions_go_in_the_order_in_which_they_were_replaced() {
    let test = "compaction::a_crash_within_a_slot_that_has_freed_much_raises_no_key_from_the_dead";
    assert!(is_found_by(PlantedBug::ReclaimsOutOfOrder, test).unwrap());
}

#[test]
fn r24_the_past_is_in_the_logs_of_the_lineage() {
    let test = "splits::what_is_split_goes_on_where_it_was_and_moves_no_data";
    assert!(is_found_by(PlantedBug::LineageIgnored, test).unwrap());
}

#[test]
fn r26_a_store_is_founded_once() {
    let test = "ownership::of_two_founders_one_finds_what_the_other_founded";
    assert!(is_found_by(PlantedBug::FounderOverwrites, test).unwrap());
}

#[test]
fn r28_only_the_leader_knows_what_is_in_the_future() {
    let test = "replica::a_revision_that_a_follower_does_not_know_is_in_the_future_if_the_leader_says_so";
    assert!(is_found_by(PlantedBug::FutureUnasked, test).unwrap());
}

#[test]
fn a_test_that_has_nothing_to_do_with_a_rule_passes_without_it_and_a_wrong_name_is_an_error() {
    let test = "ownership::of_two_founders_one_finds_what_the_other_founded";
    assert!(!is_found_by(PlantedBug::FutureUnasked, test).unwrap());
    assert!(is_found_by(PlantedBug::FutureUnasked, "no_such_test").is_err());
}
