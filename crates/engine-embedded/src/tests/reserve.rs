//! What is kept for copies stays for them: without it a full disk cannot be emptied.

use std::assert_matches;
use std::sync::atomic::Ordering;

use engine::{Batch, BatchClass, CommitError, Engine};

use super::{KIB, answers, open, put, small, writer_alone};
use crate::fs::Fs;
use crate::fs::sim::SimFs;
use crate::log::allocate_spare;
use crate::recover::recover;
use crate::reserve::{RESERVE_NAME, set_aside};

/// A batch that may use the reserve.
fn freeing(bytes: usize) -> Batch {
    Batch { class: BatchClass::Reclaim, ..put("freeing", vec![1; bytes]) }
}

/// A directory with a reserve of 24 KiB, whose last segment has about 1 KiB of room.
async fn nearly_rolled() -> SimFs {
    let fs = SimFs::default();
    let engine = open(&fs).unwrap();
    engine.commit(put("key", vec![7; 15 * KIB])).await.unwrap();
    engine.close().await;
    fs
}

#[tokio::test]
async fn the_first_deletion_on_a_full_disk_leaves_the_share_of_copies_too() {
    let fs = nearly_rolled().await;
    let (shared, writer) = writer_alone(&fs);
    fs.set_capacity(Some(fs.taken()));
    let answers = answers(&shared, writer, [freeing(20 * KIB), freeing(8 * KIB)]);
    assert_matches!(answers, [Err(CommitError::NoSpace(_)), Ok(())]);
}

#[tokio::test]
async fn deletions_leave_what_a_rewriting_under_way_has_yet_to_copy() {
    for (left_to_copy, room) in [(0, 11 * KIB..12 * KIB), (15 * KIB, 15 * KIB..16 * KIB)] {
        let fs = nearly_rolled().await;
        let (shared, writer) = writer_alone(&fs);
        fs.set_capacity(Some(fs.taken()));
        shared.left_to_copy.store(left_to_copy as u64, Ordering::Release);
        // So small that the first bytes of a start do for some of them.
        let answers = answers(&shared, writer, [(); 200].map(|()| freeing(10)));
        assert!(answers[50].is_ok() && answers[199].is_err());
        let left = shared.state.read().room as usize;
        assert!(room.contains(&left), "{left}");
    }
}

#[tokio::test]
async fn nor_do_they_give_up_the_file_that_was_made_for_it() {
    let fs = nearly_rolled().await;
    let (shared, writer) = writer_alone(&fs);
    fs.remove(RESERVE_NAME).unwrap();
    shared.reserve.store(0, Ordering::Release);
    let len = 15 * KIB as u64;
    *shared.spare.lock() = Some(allocate_spare(&fs, len, len).unwrap());
    shared.left_to_copy.store(len, Ordering::Release);
    fs.set_capacity(Some(fs.taken()));
    let [answer] = answers(&shared, writer, [freeing(2 * KIB)]);
    assert_eq!((answer.is_ok(), shared.spare.lock().as_ref().map(|spare| spare.len)), (false, Some(len)));
}

#[tokio::test]
async fn deletions_go_on_in_a_new_segment_where_the_last_one_does_not_get_its_space_again() {
    let fs = nearly_rolled().await;
    let (shared, writer) = writer_alone(&fs);
    fs.set_capacity(Some(fs.taken()));
    assert_matches!(answers(&shared, writer, [freeing(2 * KIB)]), [Ok(())]);
    // It was the reserve. As a write that failed leaves it.
    let last = recover(&fs, &small()).unwrap().active;
    let (shared, writer) = writer_alone(&fs);
    last.file.set_len(last.end).unwrap();
    fs.set_capacity(Some(fs.taken() + 18 * KIB));
    assert_matches!(answers(&shared, writer, [freeing(KIB)]), [Ok(())]);
}

#[tokio::test]
async fn a_segment_that_does_not_get_its_space_has_no_room_for_copies() {
    let fs = SimFs::default();
    open(&fs).unwrap().close().await;
    // As a copy with holes leaves it.
    let last = recover(&fs, &small()).unwrap().active;
    last.file.set_len(last.end).unwrap();
    fs.remove(RESERVE_NAME).unwrap();
    for (space, has_room) in [(4 * KIB, false), (20 * KIB, true)] {
        let copy = fs.after_kill();
        copy.set_capacity(Some(copy.taken() + space));
        assert_eq!(open(&copy).unwrap().room() > 8 * KIB as u64, has_room, "{space}");
    }
}

#[tokio::test]
async fn a_process_without_descriptors_keeps_its_reserve_and_does_not_say_that_the_disk_is_full() {
    let fs = nearly_rolled().await;
    let (shared, writer) = writer_alone(&fs);
    fs.faults(|faults| faults.descriptors = true);
    let answers = answers(&shared, writer, [freeing(4 * KIB)]);
    assert_matches!(answers, [Err(CommitError::Unavailable(_))]);
    assert!(shared.takes_new_data());
    set_aside(&fs, &shared.config).unwrap_err();
    assert_eq!(fs.content(RESERVE_NAME).len(), 24 * KIB);
}
