//! Whether this process leads, who does otherwise, and how it then learns what is the newest.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use layout::meta::Leader;
use model::Revision;
use parking_lot::RwLock;
use tokio::sync::{Notify, watch};

use crate::leadership::NotConfirmed;

/// For so long a process stands last: a dozen others can lead in vain meanwhile, 40 s each.
pub(crate) const LAST_TIME_MAX: Duration = Duration::from_secs(600);

/// What a leader answers to one who does not lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Confirmed {
    /// Everything that was acknowledged before the question came is at or below it.
    pub revision: Revision,
    /// The revision below which history was given up.
    pub compacted: Option<Revision>,
}

/// How a process that does not lead asks the one that does.
#[async_trait]
pub trait Authority: Send + Sync + 'static {
    /// What the leader confirms after the call began: an answer to a question that was on its way before does not do
    /// (`docs/protocol.md`, R11). Bounded in time.
    async fn confirm(&self) -> Result<Confirmed, NotConfirmed>;
}

/// The part that this process plays among those that share an engine.
pub(crate) struct Role {
    /// As `leading`, for those who look at it with each request.
    leads: AtomicBool,
    leading: watch::Sender<bool>,
    leader: watch::Sender<Option<Leader>>,
    /// The epoch of `leader`, which the header of every answer tells.
    term: AtomicU64,
    authority: RwLock<Option<Arc<dyn Authority>>>,
    published: AtomicI64,
    /// Somebody has reason to believe that the leader has gone.
    look: Notify,
    turn: AtomicU32,
    /// By the machine's clock.
    last_until: RwLock<Duration>,
}

impl Default for Role {
    fn default() -> Role {
        Role {
            leads: AtomicBool::new(false),
            leading: watch::Sender::new(false),
            leader: watch::Sender::new(None),
            term: AtomicU64::new(0),
            authority: RwLock::default(),
            published: AtomicI64::new(0),
            look: Notify::new(),
            turn: AtomicU32::new(0),
            last_until: RwLock::default(),
        }
    }
}

impl Role {
    /// Whether this process has become the leader. It may have been deposed since: that is for the lease to say.
    pub(crate) fn leads(&self) -> bool {
        self.leads.load(Ordering::SeqCst)
    }

    pub(crate) fn now_leads(&self) {
        self.leads.store(true, Ordering::SeqCst);
        self.leading.send_replace(true);
        // Nobody is asked any more; who could be is let go.
        *self.authority.write() = None;
    }

    pub(crate) fn leading(&self) -> watch::Receiver<bool> {
        self.leading.subscribe()
    }

    /// Notes who took over last.
    pub(crate) fn saw(&self, leader: Leader) {
        self.leader.send_if_modified(|known| {
            let is_news = known.as_ref().is_none_or(|known| known.epoch < leader.epoch);
            if is_news {
                self.term.store(leader.epoch.0, Ordering::SeqCst);
                *known = Some(leader);
            }
            is_news
        });
    }

    /// The leader's epoch; 0 while none is known.
    pub(crate) fn term(&self) -> u64 {
        self.term.load(Ordering::SeqCst)
    }

    pub(crate) fn leader(&self) -> watch::Receiver<Option<Leader>> {
        self.leader.subscribe()
    }

    pub(crate) fn ask_through(&self, authority: Arc<dyn Authority>) {
        *self.authority.write() = Some(authority);
    }

    /// What the leader confirms.
    pub(crate) async fn ask(&self) -> Result<Confirmed, NotConfirmed> {
        let authority = self.authority.read().clone();
        match authority {
            Some(authority) => {
                authority.confirm().await.inspect(|confirmed| self.note_published(confirmed.revision))
            }
            None => Err(NotConfirmed::NoLeader("this server does not lead yet".to_owned())),
        }
    }

    /// A leader has confirmed this revision, or named it in a record of the system partition.
    pub(crate) fn note_published(&self, revision: Revision) {
        self.published.fetch_max(revision.get(), Ordering::Relaxed);
    }

    /// The highest revision that was [noted](Role::note_published).
    pub(crate) fn published(&self) -> Revision {
        Revision::new(self.published.load(Ordering::Relaxed))
    }

    /// Each turn has twice as many as the one before: however many of the first ones are dead, few turns pass.
    pub(crate) fn stand_behind(&self, others: usize) {
        self.turn.store(others.checked_ilog2().map_or(0, |log| log + 1), Ordering::Relaxed);
    }

    pub(crate) fn turn(&self) -> u32 {
        self.turn.load(Ordering::Relaxed)
    }

    pub(crate) fn stand_last(&self, now: Duration) {
        *self.last_until.write() = now + LAST_TIME_MAX;
    }

    pub(crate) fn stands_last(&self, now: Duration) -> bool {
        now < *self.last_until.read()
    }

    pub(crate) fn look_now(&self) {
        self.look.notify_one();
    }

    /// Completes when somebody wants the log to be looked at.
    pub(crate) async fn asked_to_look(&self) {
        self.look.notified().await;
    }
}
