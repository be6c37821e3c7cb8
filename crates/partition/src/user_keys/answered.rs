//! A serializable read shows what this process has answered before, as that of a member of etcd does. It answers a write when the leader
//! knows of it, and hears of it from there a moment later.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use base::before;
use model::Revision;

use super::UserKeys;

/// How long a serializable read waits for that. Then it shows what has arrived: it has to be answered without a leader, too.
const ANSWERED_WAIT_MAX: Duration = Duration::from_secs(1);

/// The highest revision that a client of this process was told, unless that was waited for in vain.
#[derive(Default)]
pub(super) struct Answered(AtomicI64);

impl UserKeys {
    /// A client of this process is about to be told of this revision, which may not be visible here yet.
    pub fn answers_with(&self, revision: Revision) {
        // A leader waits for all that anybody was told.
        if !self.role.leads() {
            self.answered.0.fetch_max(revision.get(), Ordering::SeqCst);
        }
    }

    /// Completes when that is visible here, or has taken too long. Cancel-safe.
    pub(super) async fn show_answered(&self) {
        let (answered, clock) = (self.answered.0.load(Ordering::SeqCst), self.clock.as_ref());
        if answered <= self.shared.told_through().get() {
            return;
        }
        let shown = Box::pin(self.shared.shows(Revision::new(answered)));
        if before(clock, clock.now() + ANSWERED_WAIT_MAX, shown).await.is_none() {
            // Else each further read would wait as long. A later one that is there by now is still waited for.
            let _ = self.answered.0.compare_exchange(answered, 0, Ordering::SeqCst, Ordering::SeqCst);
        }
    }
}
