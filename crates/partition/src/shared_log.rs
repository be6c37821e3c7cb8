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
    whereabouts: Arc<watch::Sender<Whereabouts>>,
}

/// Where a partition is, as the leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Whereabouts {
    /// In this process.
    Here,
    /// Another process owns it, or is about to, or has it until this one has taken it back.
    Away,
    /// Away, and the engine does not let this process take it back. Nobody waits for it: that may have no end.
    Stranded,
}

/// What somebody wants a log for that another one holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WantedFor {
    /// A transaction that needs it together with others.
    Several,
    /// A split, after which it may go where it was.
    Split,
}

/// What is told of a partition that is stranded.
pub(crate) const STRANDED: &str =
    "a partition cannot be taken back from its owner now: TiKV does not answer for its log";

/// A log that is held.
pub(crate) type HeldLog = OwnedMutexGuard<LogWriter>;

impl SharedLog {
    pub(crate) fn new(log: LogWriter) -> SharedLog {
        SharedLog {
            log: Arc::new(Mutex::new(log)),
            wanted: Arc::new(watch::Sender::new(WantedFor::Several)),
            whereabouts: Arc::new(watch::Sender::new(Whereabouts::Here)),
        }
    }

    /// Holds the log, as soon as nobody else does; who does is told that somebody waits. `None` when the partition is stranded.
    pub(crate) async fn hold(&self, wanted: WantedFor) -> Option<HeldLog> {
        let mut held = pin!(self.log.clone().lock_owned());
        // In the queue before anybody is told: who gives the partition away hears of it, or comes after. Where a task has had its
        // turn, tokio's locks do not even queue it.
        match unconstrained(poll_fn(|context| Poll::Ready(held.as_mut().poll(context)))).await {
            Poll::Ready(held) => Some(held),
            Poll::Pending => {
                self.wanted.send_replace(wanted);
                self.unless(|is| *is == Whereabouts::Stranded, held).await
            }
        }
    }

    /// Has the partition fetched, if it is away, for who is about to hold it together with others.
    pub(crate) fn fetch_ahead(&self) {
        if self.is_away() {
            self.wanted.send_replace(WantedFor::Several);
        }
    }

    /// As [`SharedLog::hold`], for who gives the partition away: nobody is told that somebody waits.
    pub(crate) async fn hold_to_give_away(&self) -> HeldLog {
        self.log.clone().lock_owned().await
    }

    /// As [`SharedLog::hold`], unless the partition is away, or goes away meanwhile: `None` then. Nobody is told that
    /// somebody waits.
    pub(crate) async fn hold_unless_away(&self) -> Option<HeldLog> {
        self.unless(|is| *is != Whereabouts::Here, self.log.clone().lock_owned()).await
    }

    async fn unless(
        &self,
        is_out_of_reach: fn(&Whereabouts) -> bool,
        held: impl Future<Output = HeldLog>,
    ) -> Option<HeldLog> {
        let mut whereabouts = self.whereabouts.subscribe();
        tokio::select! {
            biased;
            // The sender lives as long as this does.
            _ = whereabouts.wait_for(is_out_of_reach) => None,
            held = held => Some(held),
        }
    }

    pub(crate) fn set_whereabouts(&self, whereabouts: Whereabouts) {
        self.whereabouts.send_replace(whereabouts);
    }

    pub(crate) fn is_away(&self) -> bool {
        *self.whereabouts.borrow() != Whereabouts::Here
    }

    pub(crate) fn is_stranded(&self) -> bool {
        *self.whereabouts.borrow() == Whereabouts::Stranded
    }

    /// Changes when somebody wants to hold what another one holds.
    pub(crate) fn wanted(&self) -> watch::Receiver<WantedFor> {
        self.wanted.subscribe()
    }
}
