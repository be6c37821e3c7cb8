//! Progress: of single watchers at a tick, and of the whole stream when its client asks. Neither waits for a pause in the events.

use base::{PlantedBug, is_planted};
use model::Revision;

use super::{Phase, Session, Update, Watcher};
use crate::queue::Queue;

/// The answer to a request for progress, on its way. Until it is sent no event above its revision is: a client resumes behind the
/// revision of the last response, and would get such an event twice.
pub(super) struct Barrier {
    pub(super) revision: Revision,
    /// The watchers that may have events at or below it, in turn.
    pub(super) owing: Queue,
}

impl Session {
    /// The client asks how far the whole stream is. It is told behind the events that were handed out by now, however many follow
    /// them; where a watcher reads history, when that has caught up. Beside a watcher that starts in the future, it may be told only
    /// when something else has woken the stream.
    pub fn request_progress(&mut self) {
        self.progress_wanted = true;
    }

    /// The interval of progress notifications has passed: watchers that want them and were told nothing since the
    /// last tick are to say how far they are, whatever the others of the stream have to do.
    pub fn tick(&mut self) {
        self.due.clear();
        for (&id, watcher) in &mut self.watchers {
            if watcher.request.progress && !watcher.told {
                self.due.insert(id);
            }
            watcher.told = false;
        }
    }

    /// What can be said about progress now. Nothing may be staged. Where a barrier is left behind, somebody owes events below it.
    pub(super) fn progress(&mut self) -> Option<Update> {
        // Tens of thousands may be due, and be so again before all have spoken: behind each, everything else has a turn.
        let due_had_turn = std::mem::take(&mut self.due_had_turn);
        if due_had_turn {
            self.set_barrier();
        }
        let others_first = due_had_turn && !(self.ready.is_empty() && self.behind.is_empty());
        if self.barrier.is_none() && !others_first {
            let update = self.progress_of_next_due();
            self.due_had_turn = update.is_some();
            if update.is_some() {
                return update;
            }
            self.set_barrier();
        }
        let is_reached =
            |barrier: &mut Barrier| barrier.owing.is_empty() || is_planted(PlantedBug::ProgressBeforeEvent);
        let Barrier { revision, owing } = self.barrier.take_if(is_reached)?;
        self.ready.extend(owing);
        Some(Update::Progress { id: None, revision })
    }

    /// Those that have events to tell are passed over, as in etcd.
    fn progress_of_next_due(&mut self) -> Option<Update> {
        self.due.first()?;
        let revision = self.hub.position();
        let mut due = std::iter::from_fn(|| self.due.pop_first());
        let id = due.find(|id| self.watchers.get(id).is_some_and(|watcher| watcher.has_sent(revision)))?;
        Some(Update::Progress { id: Some(id), revision })
    }

    /// Begins to answer the client's request, if there is one and every watcher keeps up.
    fn set_barrier(&mut self) {
        let all_have_started = || self.starts.last().is_none_or(|(start, _)| *start <= self.hub.position());
        if self.progress_wanted
            && self.barrier.is_none()
            && self.behind.is_empty()
            && !self.watchers.is_empty()
            && all_have_started()
        {
            self.progress_wanted = false;
            // In this order: who was handed something up to the position is among the ready ones then.
            let revision = self.hub.settled_position();
            self.signal.take_ready(&mut self.ready);
            self.barrier = Some(Barrier { revision, owing: std::mem::take(&mut self.ready) });
        }
    }

    /// Gives a barrier up that would not be true of every watcher. The request waits for the next one.
    pub(super) fn lift_barrier(&mut self) {
        if let Some(Barrier { owing, .. }) = self.barrier.take() {
            self.ready.extend(owing);
            self.progress_wanted = true;
        }
    }
}

impl Watcher {
    /// Whether it has sent all that it was handed through `position`. Not one that starts later: it must not hear of revisions
    /// before its start.
    fn has_sent(&self, position: Revision) -> bool {
        let Phase::Keeping { member, .. } = &self.phase else { return false };
        let has_all = member.inbox.lock().first_left().is_none_or(|first| first > position);
        self.request.start.is_none_or(|start| start <= position)
            && (has_all || is_planted(PlantedBug::ProgressBeforeEvent))
    }
}
