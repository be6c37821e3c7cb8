use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use tokio::sync::{Mutex, OwnedMutexGuard, watch};
use tokio::task::coop::unconstrained;

use crate::log_writer::LogWriter;

/// The log of a partition. Whoever holds it holds the partition: nobody else writes to it or evaluates on it meanwhile.
#[derive(Clone)]
pub(crate) struct SharedLog {
    log: Arc<Mutex<LogWriter>>,
    wanted: Arc<watch::Sender<WantedFor>>,
    away: Arc<watch::Sender<bool>>,
}

/// What somebody wants a log for that another one holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WantedFor {
    /// A transaction that needs it together with others.
    Several,
    /// A split, after which it may go where it was.
    Split,
}

/// A log that is held.
pub(crate) type HeldLog = OwnedMutexGuard<LogWriter>;

impl SharedLog {
    pub(crate) fn new(log: LogWriter) -> SharedLog {
        SharedLog {
            log: Arc::new(Mutex::new(log)),
            wanted: Arc::new(watch::Sender::new(WantedFor::Several)),
            away: Arc::new(watch::Sender::new(false)),
        }
    }

    /// Holds the log, as soon as nobody else does; who does is told that somebody waits.
    pub(crate) async fn hold(&self, wanted: WantedFor) -> HeldLog {
        let mut held = pin!(self.log.clone().lock_owned());
        // In the queue before anybody is told: who gives the partition away hears of it, or comes after. Where a task has had its
        // turn, tokio's locks do not even queue it.
        match unconstrained(poll_fn(|context| Poll::Ready(held.as_mut().poll(context)))).await {
            Poll::Ready(held) => held,
            Poll::Pending => {
                self.wanted.send_replace(wanted);
                held.await
            }
        }
    }

    /// As [`SharedLog::hold`], for who gives the partition away: nobody is told that somebody waits.
    pub(crate) async fn hold_to_give_away(&self) -> HeldLog {
        self.log.clone().lock_owned().await
    }

    /// As [`SharedLog::hold`], unless the partition is away, or goes away meanwhile: `None` then. Nobody is told that
    /// somebody waits.
    pub(crate) async fn hold_unless_away(&self) -> Option<HeldLog> {
        let mut away = self.away.subscribe();
        tokio::select! {
            biased;
            // The sender lives as long as this does.
            _ = away.wait_for(|away| *away) => None,
            held = self.log.clone().lock_owned() => Some(held),
        }
    }

    /// Whether another process owns the partition, or is about to, or has it until this one has taken it back.
    pub(crate) fn set_away(&self, away: bool) {
        self.away.send_replace(away);
    }

    /// See [`SharedLog::set_away`].
    pub(crate) fn is_away(&self) -> bool {
        *self.away.borrow()
    }

    /// Changes when somebody wants to hold what another one holds.
    pub(crate) fn wanted(&self) -> watch::Receiver<WantedFor> {
        self.wanted.subscribe()
    }
}
