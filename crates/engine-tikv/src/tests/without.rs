//! Rules of the protocol that no model has: with each taken out, its scenario fails.

use base::{PlantedBug, is_found_by};

use super::cluster::Cluster;

#[test]
fn r8_locks_are_settled_before_versions_are_forgotten() {
    let Some(_) = Cluster::with_own_clock() else { return };
    let test = "tests::gc::a_committed_record_survives_that_its_slot_is_forgotten";
    assert!(is_found_by(PlantedBug::CollectsOverLocks, test).unwrap());
}

#[test]
fn r8_no_answer_counts_below_the_safe_point() {
    let Some(_) = Cluster::with_own_clock() else { return };
    let test = "tests::retention::a_snapshot_whose_versions_were_collected_fails_instead_of_missing_keys";
    assert!(is_found_by(PlantedBug::SnapshotOfAnyAge, test).unwrap());
}

#[test]
fn r9_no_rollback_after_a_commit_request() {
    let test = "tests::answers::a_commit_whose_answer_is_lost_is_undetermined_and_the_batch_is_whole";
    assert!(is_found_by(PlantedBug::RollbackAfterCommit, test).unwrap());
}
