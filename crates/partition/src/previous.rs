//! The versions that events replaced, for those who watch them.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use base::Window;
use bytes::Bytes;
use model::Event;
use parking_lot::Mutex;

use crate::claims::Claims;
use crate::error::ReadFailure;
use crate::reader::put_in;
use crate::state::Shared;

/// The newest events keep what they replaced up to so many bytes, with their own: whoever watches them asks at about the same
/// time. One event keeps it in any case.
const PREVIOUS_BYTES_MAX: usize = 16 << 20;
/// For so long somebody waits for what others read, who may be stuck for a value that only they need.
const CLAIM_WAIT_MAX: Duration = Duration::from_millis(250);
/// So many look-ups are under way for events that memory no longer holds (ADR 0063).
const LOOK_UPS_UNDER_WAY_MAX: usize = 16;
/// For how long one counts as under way. Then it most likely waits for a region.
const LOOK_UP_TURN_TIME_MAX: Duration = Duration::from_secs(1);

/// An event that does not keep what it replaced, and the key of the object record of that.
type Missing<'a> = (&'a Arc<Event>, Bytes);

/// Remembers which events keep what they replaced, and for which that is being read.
#[derive(Debug)]
pub(crate) struct PreviousVersions {
    kept: Mutex<Kept>,
    /// By the addresses of the events: no other one has that while it is borrowed.
    claims: Claims<usize>,
    /// Of [`LOOK_UPS_UNDER_WAY_MAX`].
    turns: Window,
}

#[derive(Debug, Default)]
struct Kept {
    /// Not kept alive from here: it would keep its value, and what it replaced, when nobody has it any more.
    events: VecDeque<(Weak<Event>, usize)>,
    bytes: usize,
}

impl Default for PreviousVersions {
    fn default() -> PreviousVersions {
        let turns = Window::new(LOOK_UPS_UNDER_WAY_MAX);
        PreviousVersions { kept: Mutex::default(), claims: Claims::default(), turns }
    }
}

impl PreviousVersions {
    /// How many look-ups wait for a turn.
    pub(crate) fn waiting(&self) -> usize {
        self.turns.waiting()
    }

    /// Has the event keep the version that it replaced, until others have taken its place.
    fn keep(&self, event: &Arc<Event>, replaced: Bytes) {
        let weight = event.weight() + replaced.len();
        let mut kept = self.kept.lock();
        if !event.keep_previous(replaced) {
            return;
        }
        kept.events.push_back((Arc::downgrade(event), weight));
        kept.bytes += weight;
        while kept.bytes > PREVIOUS_BYTES_MAX
            && kept.events.len() > 1
            && let Some((oldest, weight)) = kept.events.pop_front()
        {
            if let Some(oldest) = oldest.upgrade() {
                oldest.forget_previous();
            }
            kept.bytes -= weight;
        }
    }
}

impl Shared {
    /// The version that the event replaced, encoded; `None` where there was none.
    pub(crate) async fn previous(&self, event: &Arc<Event>) -> Result<Option<Bytes>, ReadFailure> {
        if event.change.previous.is_none() {
            return Ok(None);
        }
        self.look_up_previous(std::slice::from_ref(event)).await?;
        let object_key = match self.previous_in_memory(event) {
            Ok(previous) => return Ok(Some(previous)),
            Err(object_key) => object_key,
        };
        // It is gone or damaged, or has had to make room already.
        let records = self.engine.get_many(std::slice::from_ref(&object_key)).await?;
        let Some(record) = records.into_iter().next().flatten() else {
            // The newest state that it belongs to is the one before the event.
            let (snapshot, at) = (self.engine.snapshot().await?, event.change.revision.previous());
            return Err(self.values.explain_absence(snapshot.as_ref(), &object_key, at).await);
        };
        let previous = put_in(&self.space, &object_key, &record)?;
        self.previous.keep(event, previous.clone());
        Ok(Some(previous))
    }

    /// Has these events keep what they replaced, with one read of the engine for those that nobody else is reading, and more
    /// only where these get no answer. What is gone or damaged is left to [`Shared::previous`], which says so.
    pub(crate) async fn look_up_previous(&self, events: &[Arc<Event>]) -> Result<(), ReadFailure> {
        let replacing = events.iter().filter(|event| !event.change.previous.is_none());
        let missing = Vec::from_iter(
            replacing.filter_map(|event| Some((event, self.previous_in_memory(event).err()?))),
        );
        let Some((first, _)) = missing.first() else { return Ok(()) };
        // All who keep up have the same events, so they read no more than is written. They are not to wait for those who do not.
        if first.change.revision > self.state.read().history.floor() {
            return self.share_previous(missing).await;
        }
        let turn = self.previous.turns.take(1).await;
        turn.run(self.share_previous(missing), self.clock.sleep(LOOK_UP_TURN_TIME_MAX)).await
    }

    /// Reads those that nobody has read meanwhile, or is reading, and waits for the others.
    async fn share_previous(&self, mut missing: Vec<Missing<'_>>) -> Result<(), ReadFailure> {
        let deadline = self.clock.now() + CLAIM_WAIT_MAX;
        while !missing.is_empty() && self.clock.now() < deadline {
            let named = missing.into_iter().map(|missing| (Arc::as_ptr(missing.0).addr(), missing));
            let (claim, mut own, awaited) = self.previous.claims.claim(named);
            own.retain(|(event, _)| event.previous().is_none());
            self.read_previous(&own).await?;
            // At once: nobody is to wait for one who waits.
            claim.answered();
            missing = awaited.left(self.clock.as_ref(), deadline).await;
        }
        self.read_previous(&missing).await
    }

    async fn read_previous(&self, missing: &[Missing<'_>]) -> Result<(), ReadFailure> {
        if missing.is_empty() {
            return Ok(());
        }
        let object_keys = Vec::from_iter(missing.iter().map(|(_, object_key)| object_key.clone()));
        let records = self.engine.get_many(&object_keys).await?;
        for ((event, object_key), record) in missing.iter().zip(records) {
            if let Some(Ok(previous)) = record.map(|record| put_in(&self.space, object_key, &record)) {
                // Among others it may share memory with them.
                let own = if missing.len() == 1 { previous } else { Bytes::copy_from_slice(&previous) };
                self.previous.keep(event, own);
            }
        }
        Ok(())
    }

    /// The version that the event replaced, or else the key of its object record.
    fn previous_in_memory(&self, event: &Arc<Event>) -> Result<Bytes, Bytes> {
        if let Some(previous) = event.previous() {
            return Ok(previous);
        }
        let object_key = self.space.object_key(event.change.key.as_slice(), event.change.previous);
        let previous = self.values.cached(&object_key).ok_or(object_key)?;
        self.previous.keep(event, previous.clone());
        Ok(previous)
    }
}

#[cfg(test)]
mod tests {
    use model::{Change, ChangeKind, Key, Revision};

    use super::*;

    fn deletion(revision: i64, key_value: Bytes) -> Arc<Event> {
        let (revision, previous, key) = (Revision::new(revision), Revision::new(1), Key::new("k").unwrap());
        Arc::new(Event::new(Change { revision, key, kind: ChangeKind::Delete, previous }, key_value))
    }

    #[test]
    fn an_event_that_nobody_has_any_more_holds_no_memory() {
        let (versions, read) = (PreviousVersions::default(), Bytes::from(vec![0; 1000]));
        versions.keep(&deletion(2, read.slice(..10)), read.slice(10..20));
        assert!(read.is_unique());
    }

    #[test]
    fn what_events_keep_is_bounded_and_the_newest_keeps_it_in_any_case() {
        let versions = PreviousVersions::default();
        let events = [2, 3, 4, 5].map(|revision| deletion(revision, Bytes::new()));
        let kept = || events.iter().map(|event| event.previous().is_some()).collect::<Vec<_>>();
        for event in &events[..3] {
            versions.keep(event, vec![0; PREVIOUS_BYTES_MAX / 3].into());
            versions.keep(event, vec![0; PREVIOUS_BYTES_MAX / 3].into());
        }
        assert_eq!(kept(), [false, true, true, false]);
        versions.keep(&events[3], vec![0; PREVIOUS_BYTES_MAX + 1].into());
        assert_eq!(kept(), [false, false, false, true]);
    }
}
