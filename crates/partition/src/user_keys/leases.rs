//! The keys that hang on leases, and how they go with them ([ADR 0026](../../../../docs/adr/0026-a-lease-ends-where-its-keys-are.md)).

use std::time::Duration;

use base::{PlantedBug, before, is_planted};
use bytes::Bytes;
use futures_util::future::join_all;
use model::{Key, KeyRange, LeaseId};

use super::UserKeys;
use crate::error::TxnFailure;
use crate::sequencer::{Command, Detached, UNAVAILABLE};
use crate::shared_log::STRANDED;

/// How often, and after which pause, a partition that changes hands is asked again to delete what hangs on a lease: for
/// about as long as a change of hands may take.
const DETACH_TRIES_MAX: usize = 120;
const DETACH_AGAIN_AFTER: Duration = Duration::from_millis(50);
/// How long a lease without keys waits for the batches that might still put one on it.
const EARLIER_BATCHES_TIME_MAX: Duration = Duration::from_secs(6);
/// What the command weighs beside the keys that it deletes.
const COMMAND_BYTES: usize = 1 << 10;

impl UserKeys {
    /// The keys that hang on `lease`, in order.
    pub fn attached(&self, lease: LeaseId) -> Vec<Bytes> {
        let state = self.shared.state.read();
        state.attachments.of(lease).map(|key| key.bytes().clone()).collect()
    }

    /// The first key in `range` that hangs on `lease`.
    pub fn first_attached(&self, lease: LeaseId, range: &KeyRange) -> Option<Key> {
        self.shared.state.read().attachments.within(lease, range).next().cloned()
    }

    /// How many keys hang on `lease`.
    pub fn attached_count(&self, lease: LeaseId) -> usize {
        self.shared.state.read().attachments.count(lease)
    }

    /// Deletes keys that hang on `lease`, up to `count` in each partition, those at one revision, with ordinary delete events. In all
    /// partitions at once that have some: one that cannot be written keeps its own keys, and no others. Its failure is told when the others
    /// have none left, as whoever is told pauses.
    ///
    /// When none is left, no batch that was begun before the call can add one: so of a lease that is being revoked that is final.
    pub async fn delete_attached(&self, lease: LeaseId, count: usize) -> Result<Detached, TxnFailure> {
        let office = self.assignments.office().filter(|_| self.role.leads()).ok_or(TxnFailure::Elsewhere)?;
        let earlier_batches = office.numbering.all_settled();
        let detaching =
            self.shared.places_of(lease).into_iter().map(|place| self.detach(place, lease, count));
        let of_each = join_all(detaching).await;
        let (deleted, left) = (of_each.iter().flatten().sum(), self.attached_count(lease));
        if let Some(failure) = of_each.into_iter().find_map(Result::err)
            && (deleted == 0 || left == 0)
        {
            return Err(failure);
        }
        if left > 0 || is_planted(PlantedBug::LeaseEndsAtOnce) {
            return Ok(Detached { deleted, left });
        }
        let late = self.clock.now() + EARLIER_BATCHES_TIME_MAX;
        match before(self.clock.as_ref(), late, earlier_batches).await {
            Some(()) => Ok(Detached { deleted, left: self.attached_count(lease) }),
            None => Err(TxnFailure::Undetermined(format!(
                "a write that may put a key on the lease {lease} is still on its way"
            ))),
        }
    }

    /// Deletes attached keys of one partition, wherever that is: while it changes hands it is waited for, unless it is stranded.
    /// Answers how many.
    async fn detach(&self, place: usize, lease: LeaseId, count: usize) -> Result<usize, TxnFailure> {
        let commands = self.commands.of_one.at(place).ok_or(TxnFailure::Elsewhere)?;
        let mut tries = 0;
        loop {
            let failure = match self.assignments.delete_attached(place, lease, count).await {
                Some(Ok(detached)) => return Ok(detached.deleted),
                // Other leases wait for the turn of this one. Of its failure an owner tells nothing but the words.
                Some(Err(reason)) if reason.ends_with(UNAVAILABLE) => {
                    return Err(TxnFailure::Unavailable(UNAVAILABLE.to_owned()));
                }
                // What it has deleted is not there the next time.
                Some(Err(reason)) => TxnFailure::Undetermined(reason),
                None => {
                    let ask = |reply| Command::DeleteAttached(lease, count, reply);
                    match self.ask(&commands, (COMMAND_BYTES, Duration::MAX), ask).await {
                        Err(TxnFailure::Elsewhere) if self.assignments.is_stranded(place) => {
                            TxnFailure::Unavailable(STRANDED.to_owned())
                        }
                        Err(TxnFailure::Elsewhere) => TxnFailure::Elsewhere,
                        done => return done.map(|detached| detached.deleted),
                    }
                }
            };
            tries += 1;
            if tries == DETACH_TRIES_MAX || self.assignments.is_stranded(place) {
                return Err(failure);
            }
            self.clock.sleep(DETACH_AGAIN_AFTER).await;
        }
    }
}
