//! Whether this process still is the one that owns the store: what must be asked before anything is answered that no
//! commit has proved.

mod outages;

use std::sync::Arc;
use std::time::Duration;

use base::{PlantedBug, is_planted};
use engine::{Engine, ReadError};
use layout::KeySpace;
use layout::log::{PartitionId, Slot};
use parking_lot::Mutex;
use thiserror::Error;
use tokio::sync::watch;
use tracing::warn;

use crate::records::newest_slot_from;

pub use outages::Outages;

/// How many heartbeats a lease has room for: one may be late or lost.
const BEATS_PER_LEASE: u32 = 4;
/// How often a candidate looks at the log during the silence that it waits for.
const LOOKS_PER_LEASE: u32 = 20;
/// However long its own lease is: others may have a short one, and lead one after the other in seconds.
const LOOK_PAUSE_MAX: Duration = Duration::from_secs(1);

/// How the processes that share an engine agree on who owns the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderLease {
    /// How long the owner may answer reads after its last heartbeat, and how long the system partition's log must have
    /// been silent before another process takes over. By the engine's clock.
    pub length: Duration,
}

impl LeaderLease {
    /// How long to wait from one heartbeat to the next.
    pub(crate) fn beat(self) -> Duration {
        self.length / BEATS_PER_LEASE
    }

    /// How long to wait from one look at the log to the next.
    pub(crate) fn look(self) -> Duration {
        (self.length / LOOKS_PER_LEASE).min(LOOK_PAUSE_MAX)
    }
}

/// It is not certain that what this process knows is the newest. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum NotConfirmed {
    /// This process does not lead, and knows nobody who does or does not reach them.
    #[error("no leader answers: {0}")]
    NoLeader(String),
    /// Something that comes before the newest revision is not known here in time: the leader has acknowledged it and this
    /// process has not heard of it, or it is still on its way in another partition.
    #[error("what comes before the newest revision has not arrived at this server in time")]
    Behind,
    /// Its lease has run out: another process may have taken over.
    #[error("this server's lease as leader has run out; another one may have taken over")]
    Lapsed,
    /// The engine's clock cannot be read.
    #[error(transparent)]
    Clock(#[from] ReadError),
}

/// A process's own view of its ownership. Cheap to clone; clones share it.
#[derive(Clone)]
pub(crate) struct Leadership {
    leased: Option<Arc<Leased>>,
}

struct Leased {
    engine: Arc<dyn Engine>,
    space: KeySpace,
    lease: LeaderLease,
    /// Until when nobody else can have taken over.
    until: Mutex<Option<Duration>>,
    /// The same by the machine's clock; zero while there is no lease.
    seems_until: Mutex<Duration>,
    /// This process's last slot of the system partition, while the engine has no space for the next one.
    full_after: Mutex<Option<Slot>>,
    /// How long the last record of the system partition took.
    record_took: Mutex<Duration>,
    outages: Outages,
    /// Told whenever this process has read the end of the system partition's log, or has been answered when it wrote there.
    reached: watch::Sender<()>,
}

impl Leased {
    /// Whether the log shows that nobody has taken over, where there is no space to extend the lease: a takeover is a newer slot, and
    /// the newest one is never trimmed. So a store on a full TiKV can still be read.
    async fn is_still_last(&self) -> bool {
        let Some(last) = *self.full_after.lock() else { return false };
        let Ok(snapshot) = self.engine.snapshot().await else { return false };
        let newest = newest_slot_from(snapshot.as_ref(), &self.space, (PartitionId::SYSTEM, last)).await;
        matches!(newest, Ok(Some((slot, _))) if slot == last)
    }
}

impl Leadership {
    /// The ownership of whoever has the engine for itself, as the embedded engine's lock on its directory gives it;
    /// or, with a lease, that of one process among several, which has it only while it is extended.
    pub(crate) fn new(engine: Arc<dyn Engine>, space: KeySpace, lease: Option<LeaderLease>) -> Leadership {
        let leased = lease.map(|lease| {
            Arc::new(Leased {
                engine,
                space,
                lease,
                until: Mutex::new(None),
                seems_until: Mutex::default(),
                full_after: Mutex::new(None),
                record_took: Mutex::default(),
                outages: Outages::default(),
                reached: watch::Sender::default(),
            })
        });
        Leadership { leased }
    }

    /// Completes when it is certain that, at some moment after the call, nobody had taken over: whatever was
    /// acknowledged by anybody before the call is known here.
    pub(crate) async fn confirm(&self) -> Result<(), NotConfirmed> {
        let Some(leased) = &self.leased else { return Ok(()) };
        if is_planted(PlantedBug::UnprovedAnswer) {
            return Ok(());
        }
        // The clock is asked now, not before: a process that slept since must see that it did.
        let now = leased.engine.time().await?;
        let until = *leased.until.lock();
        if until.is_some_and(|until| now < until) || leased.is_still_last().await {
            Ok(())
        } else {
            Err(NotConfirmed::Lapsed)
        }
    }

    /// Whether the lease lasts by the machine's clock. That may have stood still: it proves nothing.
    pub(crate) fn seems_to_last(&self, now: Duration) -> bool {
        self.leased.as_ref().is_none_or(|leased| now < *leased.seems_until.lock())
    }

    /// How long it still seems to last; see [`Leadership::seems_to_last`]. Zero where there are no others.
    pub(crate) fn time_left(&self, now: Duration) -> Duration {
        self.leased.as_ref().map_or(Duration::ZERO, |leased| leased.seems_until.lock().saturating_sub(now))
    }

    /// The time at which a record of the system partition begins to be written. If it becomes durable, the lease runs
    /// from then.
    pub(crate) async fn begin_record(&self) -> Result<Option<Duration>, ReadError> {
        match &self.leased {
            Some(leased) => leased.engine.time().await.map(Some),
            None => Ok(None),
        }
    }

    /// A record of the system partition that was begun then is durable, as its newest: nobody takes over for a lease.
    /// `since` is its begin by the machine's clock, for [`Leadership::seems_to_last`].
    pub(crate) async fn extend(&self, begun: Option<Duration>, since: Duration) {
        if let Some(leased) = &self.leased {
            *leased.seems_until.lock() = since + leased.lease.length;
        }
        let begun = match is_planted(PlantedBug::LeaseFromTheEnd) {
            true => self.begin_record().await.unwrap_or(begun),
            false => begun,
        };
        if let (Some(leased), Some(begun)) = (&self.leased, begun) {
            let mut until = leased.until.lock();
            *until = (*until).max(Some(begun + leased.lease.length));
            *leased.full_after.lock() = None;
        }
        self.note_reached();
    }

    /// This process has just seen who leads, in the log.
    pub(crate) fn note_reached(&self) {
        if let Some(leased) = &self.leased {
            leased.reached.send_replace(());
        }
    }

    /// Changes with each [`Leadership::note_reached`]; closed where there are no other processes.
    pub(crate) fn reached(&self) -> watch::Receiver<()> {
        self.leased.as_ref().map_or_else(|| watch::channel(()).1, |leased| leased.reached.subscribe())
    }

    /// The engine has no space for a record of the system partition after `last`, which this process has written.
    pub(crate) fn note_no_space(&self, last: Slot, error: &str) {
        self.note_reached();
        if let Some(leased) = &self.leased
            && leased.full_after.lock().replace(last).is_none()
        {
            warn!(
                error,
                "TiKV is full: give it space. Reads go on while this server runs, and no other can take its place"
            );
        }
    }

    /// Whether the engine had no space for the last heartbeat. It has none for a takeover then: a partition that changed hands would
    /// be nobody's until there is.
    pub(crate) fn is_engine_full(&self) -> bool {
        self.leased.as_ref().is_some_and(|leased| leased.full_after.lock().is_some())
    }

    /// Notes how long a record of the system partition took.
    pub(crate) fn note_record(&self, took: Duration) {
        if let Some(leased) = &self.leased {
            *leased.record_took.lock() = took;
        }
    }

    /// How long the last record of the system partition took, of which there are several in a lease: how quick the engine is for this
    /// process. Zero where there are no others.
    pub(crate) fn record_took(&self) -> Duration {
        self.leased.as_ref().map_or(Duration::ZERO, |leased| *leased.record_took.lock())
    }

    /// Notes when, by the machine's clock, a record of the system partition has become durable.
    pub(crate) fn note_durable(&self, now: Duration) {
        if let Some(leased) = &self.leased {
            leased.outages.recorded(now, leased.lease.length);
        }
    }

    pub(crate) fn outages(&self) -> Outages {
        self.leased.as_ref().map(|leased| leased.outages.clone()).unwrap_or_default()
    }

    /// Nothing is confirmed any more: the next record invites others to take over. `false` when there are no others.
    pub(crate) fn release(&self) -> bool {
        match &self.leased {
            Some(leased) => {
                *leased.until.lock() = None;
                *leased.seems_until.lock() = Duration::ZERO;
                *leased.full_after.lock() = None;
                true
            }
            None => false,
        }
    }

    /// The lease, if there is one.
    pub(crate) fn lease(&self) -> Option<LeaderLease> {
        self.leased.as_ref().map(|leased| leased.lease)
    }
}

#[cfg(test)]
pub(crate) mod tests;
