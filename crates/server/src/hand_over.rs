//! A leader that stops gives the lead up as soon as no call needs it, however long its clients take for their answers
//! ([ADR 0040](../../../docs/adr/0040-the-lead-goes-before-the-clients.md)).

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use base::{BeginOnDrop, Clock, Shutdown, Supervisor, TaskKind, before};
use partition::Store;

use crate::peer::feed::Feeds;

/// A batch that is stuck holds a confirmation up for seconds. Without one the last reads fail, and are asked elsewhere.
const LAST_CONFIRMATION_TIME_MAX: Duration = Duration::from_millis(500);

/// The lead is not given up while there is one of these. After the last one there is never another.
pub(crate) type KeepsLead = Arc<BeginOnDrop>;

/// See the module.
pub(crate) struct HandOver {
    lead: Weak<BeginOnDrop>,
    awaited: Shutdown,
    is_confirmed: Arc<AtomicBool>,
}

impl HandOver {
    /// Of a server of `store`, whose last call has ended when it is `drained`. Its `feeds` last for as long as it leads: who had missed
    /// the last batches would have to read every log.
    pub(crate) fn start(
        store: Store,
        feeds: Option<Arc<Feeds>>,
        clock: Arc<dyn Clock>,
        supervisor: &Supervisor,
        drained: Shutdown,
    ) -> HandOver {
        let (stopping, awaited, unneeded) = (supervisor.shutdown().clone(), Shutdown::new(), Shutdown::new());
        let (kept, is_confirmed) = (Arc::new(unneeded.clone().begin_on_drop()), Arc::<AtomicBool>::default());
        let hand_over = HandOver {
            lead: Arc::downgrade(&kept),
            awaited: awaited.clone(),
            is_confirmed: is_confirmed.clone(),
        };
        let handing_over = async move {
            let close_feeds = || feeds.iter().for_each(|feeds| feeds.close());
            stopping.begun().await;
            if store.system.leader_lease().is_none() || !*store.leading().borrow() {
                // Nobody waits for this server: it takes calls to the last.
                close_feeds();
                return std::future::pending().await;
            }
            awaited.begin();
            drop(kept);
            unneeded.begun().await;
            let late = clock.now() + LAST_CONFIRMATION_TIME_MAX;
            let confirmed = before(clock.as_ref(), late, store.keys.confirm()).await;
            is_confirmed.store(confirmed == Some(Ok(())), Ordering::SeqCst);
            feeds.iter().for_each(|feeds| feeds.tell_ends(&store.assignments().ends()));
            store.system.give_up();
            close_feeds();
        };
        supervisor.spawn("hand-over", TaskKind::Essential, async move {
            // A store that nobody holds is given up by itself.
            let _ = drained.or(handing_over).await;
        });
        hand_over
    }

    /// `None` when it is too late: no call may be begun then.
    pub(crate) fn keep_lead(&self) -> Option<KeepsLead> {
        self.lead.upgrade()
    }

    /// Completes when others wait for those that keep the lead. Never in a server that does not lead. Cancel-safe.
    pub(crate) async fn begun(&self) {
        self.awaited.begun().await;
    }

    /// Whether [`HandOver::begun`] is complete.
    pub(crate) fn has_begun(&self) -> bool {
        self.awaited.has_begun()
    }

    /// Whether the lead was confirmed after the last call was begun. What is known here is new enough for all of them then,
    /// whoever leads by now.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.is_confirmed.load(Ordering::SeqCst)
    }
}
