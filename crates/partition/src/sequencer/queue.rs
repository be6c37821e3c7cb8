//! What waits for a sequencer: in the order of coming, but what is overdue goes last (`docs/adr/0067-what-is-overdue-goes-last.md`).

use std::collections::VecDeque;
use std::time::Duration;

use tokio::sync::mpsc;

use super::{Command, QUEUE_TXNS_MAX};
use crate::error::TxnFailure;

/// A transaction is overdue when it has less time left until its deadline: for its commit, and for its answer through a busy server.
pub(crate) const TIME_LEFT_MIN: Duration = Duration::from_secs(2);

/// See the module.
pub(crate) struct Queue {
    arriving: mpsc::Receiver<Command>,
    /// At most [`QUEUE_TXNS_MAX`], the oldest first.
    overdue: VecDeque<Command>,
}

impl Queue {
    pub(crate) fn new(arriving: mpsc::Receiver<Command>) -> Queue {
        Queue { arriving, overdue: VecDeque::new() }
    }

    pub(super) fn len(&self) -> usize {
        self.arriving.len() + self.overdue.len()
    }

    /// The next one to be carried out, if any waits.
    pub(super) fn next_at(&mut self, now: Duration) -> Option<Command> {
        // They take room that others wait for.
        while self.overdue.pop_front_if(|command| command.is_abandoned()).is_some() {}
        while let Ok(command) = self.arriving.try_recv() {
            if !command.is_overdue(now) {
                return Some(command);
            }
            if self.overdue.len() >= QUEUE_TXNS_MAX
                && let Some(oldest) = self.overdue.pop_front()
            {
                oldest.fail(TxnFailure::Unavailable("more writes come than the engine takes".to_owned()));
            }
            self.overdue.push_back(command);
        }
        self.overdue.pop_front()
    }

    /// The one that has waited longest, or the next that comes; `None` when none can. Cancel-safe.
    pub(crate) async fn oldest(&mut self) -> Option<Command> {
        match self.overdue.pop_front() {
            None => self.arriving.recv().await,
            overdue => overdue,
        }
    }

    /// No further ones can come.
    pub(crate) fn close(&mut self) {
        self.arriving.close();
    }
}
