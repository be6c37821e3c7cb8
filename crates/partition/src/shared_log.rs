use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use base::Shutdown;
use layout::log::Slot;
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
    /// Given back in order, and at the first try to take it over. Writes wait for that: sent away, they would come again too late.
    Returning,
    /// Given back to this process while it stops, which takes it back only for who wants it. All changes of its log are in this slot or before.
    Unclaimed(Slot),
    /// Away, and the engine does not let this process take it back, or it leads no more. Nobody waits for it: that may have no end.
    Stranded,
}

/// What somebody wants a log for that another one holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WantedFor {
    /// A transaction that needs it together with others.
    Several,
    /// A split, after which it may go where it was.
    Split,
    /// A transaction, while it is [unclaimed](Whereabouts::Unclaimed).
    Itself,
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
            // One that is left to the next leader is free, with a pen from before its last owner.
            Poll::Ready(held) => (!self.is_stranded()).then_some(held),
            Poll::Pending => {
                self.wanted.send_replace(wanted);
                self.unless(|is| *is == Whereabouts::Stranded, held).await
            }
        }
    }

    /// Whether somebody has the log just now, here or as its owner.
    pub(crate) fn is_taken(&self) -> bool {
        self.is_away() || self.log.try_lock().is_err()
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

    /// As [`SharedLog::hold`], unless the partition is away and not returning, or that comes to be so: `None` then. No owner is
    /// told that somebody waits.
    pub(crate) async fn hold_unless_away(&self) -> Option<HeldLog> {
        if matches!(*self.whereabouts.borrow(), Whereabouts::Unclaimed(_)) {
            return Box::pin(self.hold(WantedFor::Itself)).await;
        }
        self.unless(
            |is| !matches!(is, Whereabouts::Here | Whereabouts::Returning),
            self.log.clone().lock_owned(),
        )
        .await
    }

    /// For who holds the log: leaves the partition unclaimed at its `end` until it is `wanted`. `false` when it is `too_late` before.
    pub(crate) async fn leave_until(
        &self,
        end: Slot,
        mut wanted: watch::Receiver<WantedFor>,
        too_late: &Shutdown,
    ) -> bool {
        self.set_whereabouts(Whereabouts::Unclaimed(end));
        let is_wanted = too_late.or(wanted.changed()).await.is_ok();
        if !is_wanted {
            self.set_whereabouts(Whereabouts::Stranded);
        }
        is_wanted
    }

    /// For who holds the log: the partition is [returning](Whereabouts::Returning) unless `takeover` fails. One that is unclaimed or
    /// stranded stays so.
    pub(crate) async fn returning_by<T>(&self, takeover: impl Future<Output = Option<T>>) -> Option<T> {
        let change = |from, to| self.whereabouts.send_modify(|is| *is = if *is == from { to } else { *is });
        change(Whereabouts::Away, Whereabouts::Returning);
        let taken = takeover.await;
        if taken.is_none() {
            change(Whereabouts::Returning, Whereabouts::Away);
        }
        taken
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

    /// A slot of the log behind which nothing was published before the call; none while somebody may be writing.
    pub(crate) fn end(&self) -> Option<Slot> {
        // Held first: the pen of one that is away is from before its owner.
        let pen = self.log.try_lock().ok();
        match *self.whereabouts.borrow() {
            Whereabouts::Here => pen.map(|pen| pen.end().0),
            Whereabouts::Unclaimed(end) => Some(end),
            Whereabouts::Away | Whereabouts::Returning | Whereabouts::Stranded => None,
        }
    }

    pub(crate) fn set_whereabouts(&self, whereabouts: Whereabouts) {
        self.whereabouts.send_replace(whereabouts);
    }

    pub(crate) fn is_away(&self) -> bool {
        *self.whereabouts.borrow() != Whereabouts::Here
    }

    /// Whether [`SharedLog::hold_unless_away`] would neither wait nor claim it, but fail.
    pub(crate) fn is_out_of_hand(&self) -> bool {
        matches!(*self.whereabouts.borrow(), Whereabouts::Away | Whereabouts::Stranded)
    }

    pub(crate) fn is_stranded(&self) -> bool {
        *self.whereabouts.borrow() == Whereabouts::Stranded
    }

    /// Changes when somebody wants to hold what another one holds.
    pub(crate) fn wanted(&self) -> watch::Receiver<WantedFor> {
        self.wanted.subscribe()
    }
}
