use std::collections::HashMap;

use bytes::Bytes;
use engine::Batch;
use layout::KeySpace;
use layout::meta::Moving;

/// The steps of a migration. Each batch inserts the record of the next one and deletes that of the one before, so one of two
/// processes at the same place fails for certain.
///
/// The first step of a process stays, in the finished store too, and so does its last one. A batch of the process
/// before it, that arrives late or is made by one that has slept, would be that very step, and is refused for good.
#[derive(Clone)]
pub(crate) struct Steps {
    number: u64,
    state: Moving,
    stay: Vec<u64>,
}

impl Steps {
    /// The first one, with what `batch` writes.
    pub(super) fn first(state: Moving, space: &KeySpace, batch: &mut Batch) -> Steps {
        let mut steps = Steps { number: 0, state, stay: Vec::new() };
        steps.claim(space, batch);
        steps
    }

    /// Those that were written; none where there are none.
    pub(super) fn left(mut steps: HashMap<u64, Moving>) -> Option<Steps> {
        let number = steps.keys().max().copied()?;
        let state = steps.remove(&number)?;
        Some(Steps { number, state, stay: steps.into_keys().collect() })
    }

    /// How far the migration is with the last one.
    pub(super) fn state(&self) -> &Moving {
        &self.state
    }

    /// How far it is with the next one.
    pub(super) fn set(&mut self, state: Moving) {
        self.state = state;
    }

    /// The first step of this process, with what `batch` writes.
    pub(super) fn claim(&mut self, space: &KeySpace, batch: &mut Batch) {
        // It may be the claim of one that got no further, and fences the one before that.
        self.stay.push(self.number);
        self.advance(space, batch);
        self.stay.push(self.number);
    }

    /// One more step, with what `batch` writes.
    pub(crate) fn advance(&mut self, space: &KeySpace, batch: &mut Batch) {
        self.number += 1;
        let key = space.moving_key(self.number);
        batch.insert(key.clone(), space.encode_moving(&key, &self.state));
        if let Some(before) = self.replaced_key(space) {
            batch.delete(before);
        }
    }

    /// Where the step is that goes with the last one, and in no other way; `None` where that stays.
    pub(super) fn replaced_key(&self, space: &KeySpace) -> Option<Bytes> {
        let before = self.number - 1;
        (!self.stay.contains(&before)).then(|| space.moving_key(before))
    }

    /// Whether the last one, a claim, has landed among steps that had come and gone: then it fences nobody.
    pub(super) fn is_stray(&self, there: &Steps) -> bool {
        !there.stay.contains(&(self.number - 1))
    }

    /// Whether these are the steps that are there.
    pub(super) fn are_last(&self, there: &Steps) -> bool {
        self.number == there.number
    }

    /// Whether among the steps that are there another process has a later first one.
    pub(super) fn has_later_claim(&self, there: &Steps) -> bool {
        // One below the last step of this process is a stray.
        there.stay.iter().any(|number| *number >= self.number && !self.stay.contains(number))
    }

    /// Where the last one is.
    pub(super) fn last_key(&self, space: &KeySpace) -> Bytes {
        space.moving_key(self.number)
    }
}
