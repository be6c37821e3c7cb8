//! What an owner knows is of one tenure: it answers from that neither behind its end, nor in the next one.

use std::time::Duration;

use partition::TxnFailure;

use crate::common::{delete, deleted, put, settle};
use crate::owners::{Lent, pass, with_lent};

/// Has the leader take the partition back, and put `a`. The owner is told of no event.
async fn leader_puts(lent: &Lent) {
    let (leader, _) = &lent.leader;
    assert!(leader.assignments().assign(0, None));
    pass(&lent.clock, Duration::from_secs(7)).await;
    leader.keys.txn(put("a", "x")).await.unwrap();
}

/// How many keys the owner says that it has deleted. Where it finds none it writes no slot, which would be refused.
async fn owner_deletes(lent: &Lent) -> Result<usize, TxnFailure> {
    lent.owner.0.keys.txn(delete("a")).await.map(|outcome| deleted(&outcome))
}

/// R5.
#[tokio::test]
async fn who_is_given_a_partition_again_answers_nothing_until_it_has_what_was_written_meanwhile() {
    with_lent(async |lent| {
        let (leader, owner) = (&lent.leader.0, &lent.owner.0);
        leader_puts(lent).await;
        assert!(leader.assignments().assign(0, Some(owner.incarnation)));
        settle().await;
        assert_eq!(owner_deletes(lent).await, Err(TxnFailure::Elsewhere));
        owner.replica().catch_up(leader.keys.published()).await.unwrap();
        settle().await;
        assert_eq!(owner_deletes(lent).await, Ok(1));
    })
    .await;
}

/// R12.
#[tokio::test]
async fn an_owner_that_has_not_heard_that_its_partition_was_taken_back_is_confirmed_no_more() {
    with_lent(async |lent| {
        assert_eq!(owner_deletes(lent).await, Ok(0));
        lent.hears_recalls.set(false);
        leader_puts(lent).await;
        assert_eq!(owner_deletes(lent).await, Err(TxnFailure::Elsewhere));
    })
    .await;
}
