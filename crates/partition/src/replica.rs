//! The state in a process that does not own the keys: fed with what the owner publishes, or from the logs in the engine.

use std::sync::Arc;

use base::{PlantedBug, is_planted};
use bytes::Bytes;
use engine::Scan;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use layout::log::{Body, Epoch, LogRecord, PartitionId, Slot};
use layout::object::meta_of;
use model::{ChangeKind, Event, EventBatch, Key, Revision};
use parking_lot::Mutex;

use crate::error::ReadFailure;
use crate::events::{LOGS_AT_ONCE_MAX, ReadAhead};
use crate::history::event_to_keep;
use crate::open::KnownEnds;
use crate::reclaim::{LOG_BYTES_PER_STEP_MAX, SLOTS_PER_LOOK_MAX};
use crate::state::Shared;

/// What became of a batch that a replica was given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Applied {
    /// It is visible now.
    Done,
    /// The replica has it, or needs none any more because this process owns the keys.
    Known,
    /// Something before it is missing: [`Replica::catch_up`] finds that in the log.
    Gap,
}

/// What feeds the state while another process owns the keys. Cheap to clone.
///
/// Whatever order batches come in, from the owner and from the log at once, each becomes visible once, in order, and
/// nothing between two of them is left out: a batch names the revision that it follows.
#[derive(Clone)]
pub struct Replica {
    shared: Arc<Shared>,
    /// Held while a batch is applied.
    fed: Arc<Mutex<Fed>>,
    /// Held while logs are read that were behind: who follows and each listener want that at the same moment.
    filling: Arc<tokio::sync::Mutex<()>>,
}

/// How far a partition's log went when the state was loaded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Position {
    pub(crate) partition: PartitionId,
    pub(crate) slot: Slot,
    pub(crate) revision: Revision,
}

struct Fed {
    open: bool,
    /// Partitions whose logs ended below what was loaded of others, each with its last slot: something in between may have
    /// been on its way. Nothing else is applied before that is here.
    behind: Vec<(PartitionId, Slot)>,
    /// The highest revision that this replica was to catch up with.
    goal: Revision,
    /// What a leader has said last of the logs.
    ends: KnownEnds,
}

impl Replica {
    /// `loaded` is how far the log of each partition went when it was loaded.
    pub(crate) fn new(shared: Arc<Shared>, loaded: &[Position]) -> Replica {
        let position = shared.published();
        let behind =
            loaded.iter().filter(|of| of.revision < position).map(|of| (of.partition, of.slot)).collect();
        Replica {
            shared,
            fed: Arc::new(Mutex::new(Fed {
                open: true,
                behind,
                goal: Revision::NONE,
                ends: KnownEnds::default(),
            })),
            filling: Arc::default(),
        }
    }

    /// Everything at or below this revision is visible here.
    pub fn position(&self) -> Revision {
        self.shared.published()
    }

    /// Notes how far the owner has given history up.
    pub fn compacted(&self, revision: Revision) {
        self.shared.raise_compacted(revision);
    }

    /// Notes what a leader has said by [`Assignments::ends`](crate::Assignments::ends), in case that this process leads next.
    pub fn logs_end_at(&self, ends: KnownEnds) {
        self.fed.lock().ends = ends;
    }

    /// What was noted so, once.
    pub(crate) fn take_ends(&self) -> KnownEnds {
        std::mem::take(&mut self.fed.lock().ends)
    }

    /// Makes a batch visible that the owner has published; before that the fate of what this process has begun below it has
    /// to be known. Its values are kept as they are, some for long: [`event_of`] gives each memory of its own.
    pub async fn apply(&self, batch: Arc<EventBatch>) -> Applied {
        self.shared.begun.may_show(batch.revision).await;
        self.apply_now(batch)
    }

    /// How far to catch up for a batch that has met a gap. It may begin below what was loaded, and says that all of that is published.
    pub fn before(&self, batch: &EventBatch) -> Revision {
        batch.after.max(self.position())
    }

    fn apply_now(&self, batch: Arc<EventBatch>) -> Applied {
        let fed = self.fed.lock();
        let position = self.position();
        if !fed.open || batch.revision <= position {
            return Applied::Known;
        }
        if batch.after > position || !fed.behind.is_empty() {
            return Applied::Gap;
        }
        let batch = if batch.after < position { Arc::new(rest_of(&batch, position)) } else { batch };
        let moves = self.shared.take_in(batch.events.iter().map(|event| &event.change));
        self.shared.remember(&batch.events);
        self.shared.publish(batch, &moves);
        Applied::Done
    }

    /// Whether [`Replica::catch_up`] has to ask the engine for that.
    pub fn lacks(&self, through: Revision) -> bool {
        through > self.position() || through == self.position() && self.is_behind()
    }

    /// Follows the logs in the engine through a revision that **a leader has published**. What lies above is durable too, but the
    /// leader may not know yet, and answer a read without it: who has seen it here would see it vanish there.
    ///
    /// [`ReadFailure::Compacted`] when what is missing was given up: then the state has to be loaded anew. Cancel-safe.
    pub async fn catch_up(&self, published: Revision) -> Result<Revision, ReadFailure> {
        self.catch_up_by(published, ReadAhead::default()).await
    }

    /// As [`Replica::catch_up`], with what is known of the logs `ahead`.
    pub(crate) async fn catch_up_by(
        &self,
        published: Revision,
        mut ahead: ReadAhead,
    ) -> Result<Revision, ReadFailure> {
        self.aim_at(published);
        let through = if is_planted(PlantedBug::UnpublishedShown) { Revision::MAX } else { published };
        if through >= self.position() {
            self.fill().await?;
        }
        loop {
            let after = self.position();
            if after >= through {
                return Ok(after);
            }
            let page = tokio::select! {
                biased;
                // It was on its way in a stream.
                () = self.shared.shows(through) => return Ok(self.position()),
                page = self.shared.events_of_log(after.next()..=through, &mut ahead) => page?,
            };
            if page.through <= after {
                return Ok(after);
            }
            // What was read together shares its memory.
            let own = |read: Arc<Event>| {
                event_to_keep(read.change.clone(), Bytes::copy_from_slice(&read.key_value))
            };
            let events = page.events.into_iter().map(own).map(Arc::new).collect();
            self.apply(Arc::new(EventBatch { after, revision: page.through, events })).await;
        }
    }

    /// As [`Replica::catch_up`], and as far as any earlier try was to go.
    pub(crate) async fn catch_up_with_known(&self, published: Revision) -> Result<Revision, ReadFailure> {
        self.catch_up(self.aim_at(published)).await
    }

    fn aim_at(&self, published: Revision) -> Revision {
        let goal = &mut self.fed.lock().goal;
        *goal = published.max(*goal);
        *goal
    }

    /// [`ReadFailure::Compacted`] when the logs do not tell any more what is missing here.
    pub(crate) async fn check_nothing_is_missing(&self) -> Result<(), ReadFailure> {
        let snapshot = self.shared.engine.snapshot().await?;
        match self.shared.values.compacted_in(snapshot.as_ref()).await? {
            Some(compacted) if self.position().next() < compacted => Err(ReadFailure::Compacted(compacted)),
            _ => Ok(()),
        }
    }

    /// Reads what was on its way when the state was loaded: nothing at or below what was loaded can follow any more.
    async fn fill(&self) -> Result<(), ReadFailure> {
        let _alone = self.filling.lock().await;
        let (behind, position) = {
            let fed = self.fed.lock();
            (fed.behind.clone(), self.position())
        };
        let read = |from| async move {
            let changes = self.shared.changes_after(from, position).await?;
            self.check_no_stray(from, position).await?;
            Ok::<_, ReadFailure>((from, changes))
        };
        let mut logs = stream::iter(behind.into_iter().map(read)).buffered(LOGS_AT_ONCE_MAX);
        while let Some((from, changes)) = logs.try_next().await? {
            let mut fed = self.fed.lock();
            // This process may own everything by now.
            if !fed.open {
                break;
            }
            let moves = self.shared.take_in(changes.iter());
            let mut state = self.shared.state.write();
            state.attach(&moves);
            // History begins above.
            changes.iter().for_each(|change| state.index.forget(change));
            drop(state);
            fed.behind.retain(|of| *of != from);
        }
        Ok(())
    }

    /// [`ReadFailure::Compacted`] when a slot behind this one was given up, and that does not show as a gap: one that slept over its
    /// takeover has left it in that place. The log goes on behind such a one at a lower epoch, as it never does else (invariant 12).
    ///
    /// As far as the changes `through` this revision go. The record of what is trimmed would say less far, but it can be behind.
    async fn check_no_stray(
        &self,
        (partition, slot): (PartitionId, Slot),
        through: Revision,
    ) -> Result<(), ReadFailure> {
        let (space, snapshot) = (&self.shared.space, self.shared.engine.snapshot().await?);
        let span = space.log_span(partition, slot.next());
        let mut pages = Scan::forward(span, SLOTS_PER_LOOK_MAX, LOG_BYTES_PER_STEP_MAX).pages();
        let mut highest = Epoch(0);
        while let Some(page) = pages.next(snapshot.as_ref()).await? {
            for (key, value) in page {
                let LogRecord { epoch, revision, body, .. } = space.decode_log(&key, &value)?;
                if epoch < std::mem::replace(&mut highest, epoch) {
                    let compacted = self.shared.values.compacted_in(snapshot.as_ref()).await?;
                    return Err(ReadFailure::Compacted(compacted.unwrap_or(Revision::NONE)));
                }
                if revision > through && matches!(body, Body::Changes(_)) {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Takes no batches any more: this process owns the keys, and makes them.
    pub(crate) fn close(&self) {
        self.fed.lock().open = false;
    }

    /// Whether a batch is on its way that this process has begun for another one that led.
    pub(crate) fn has_begun(&self) -> bool {
        !self.shared.begun.is_empty()
    }

    /// Whether something is still to be read that was on its way when the state was loaded.
    pub(crate) fn is_behind(&self) -> bool {
        !self.fed.lock().behind.is_empty()
    }
}

/// The part of a batch that lies above `position`.
fn rest_of(batch: &EventBatch, position: Revision) -> EventBatch {
    let events = batch.events.iter().filter(|event| event.change.revision > position);
    EventBatch { after: position, revision: batch.revision, events: events.cloned().collect() }
}

/// The event of a key's version that is known by its encoded `KeyValue`, as it comes from an owner. `previous` is the
/// revision that it replaced; an error says what is wrong with the bytes. They are copied, so that the event does not keep the
/// message in memory that it came in.
pub fn event_of(key_value: &[u8], previous: Revision, is_delete: bool) -> Result<Event, &'static str> {
    let key_value = Bytes::copy_from_slice(key_value);
    let meta = meta_of(&key_value)?;
    let key = Key::new(layout::object::key_of(&key_value)?).map_err(|_| "its key is empty")?;
    let kind = if is_delete { ChangeKind::Delete } else { ChangeKind::Put(meta) };
    let change = model::Change { revision: meta.mod_revision, key, kind, previous };
    Ok(Event::new(change, key_value))
}
