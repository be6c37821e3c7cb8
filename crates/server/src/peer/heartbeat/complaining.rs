//! What becomes of a leader that the others do not reach. They say so in the engine, because they have no other way to it; it
//! looks there, and gives the lead up when they are more than those who reach it. Else it would lead for ever, and nobody could
//! write through the others.
//!
//! So two processes with one name and one URL learn of each other too, as a pod and the one that it was meant to replace: neither can
//! connect with the other. The earlier one ends, and only the later one ever complains.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use base::Clock;
use layout::log::Epoch;
use partition::System;
use tracing::debug;

use super::{Leases, Left, Peers};

/// A server complains when the leader has not answered for so many leases: an ordinary change of leaders takes one and a moment.
const SILENT_LEASES: u32 = 2;
/// How often a leader looks for complaints. They are said again in each lease: so it finds those of all who still complain, and
/// when it looks first, the others have had time to find it.
const LEASES_PER_LOOK: u32 = 2;

pub(super) struct Complaining {
    pub(super) peers: Arc<Peers>,
    pub(super) system: System,
    pub(super) clock: Arc<dyn Clock>,
    /// Whether the leader has answered since this was asked last.
    pub(super) reached: Arc<AtomicBool>,
}

impl Complaining {
    /// Complains of others until this process leads, then listens to what they say of it. Completes when another one should lead.
    pub(super) async fn run(self) -> Left {
        let mut leading = self.peers.standing.leading();
        tokio::select! {
            biased;
            Ok(_) = leading.wait_for(|leads| *leads) => {}
            left = self.complain() => return left,
        }
        loop {
            self.pass(LEASES_PER_LOOK).await;
            if let Some(left) = self.listen().await {
                return left;
            }
        }
    }

    /// Completes when a later process of this one's name leads.
    async fn complain(&self) -> Left {
        let (mut silence, mut is_newcomer) = (Silence::default(), true);
        let (complaints, name) = (self.system.complaints(), &self.peers.own.name);
        loop {
            self.pass(1).await;
            let own = &self.peers.own;
            match self.peers.leader.borrow().as_ref() {
                // It is about to lead.
                Some(leader) if leader.incarnation.0 == own.incarnation => continue,
                Some(leader) if leader.name == *name && leader.times.started_at > own.started_at => {
                    return Left::replaced(own);
                }
                _ => {}
            }
            let is_reached = self.reached.swap(false, Ordering::Relaxed);
            is_newcomer &= !is_reached;
            let Some(term) = silence.after_lease(self.term(), is_reached) else { continue };
            let said = match is_newcomer {
                true => complaints.add_newcomer(name, term).await,
                false => complaints.add(name, term).await,
            };
            if let Err(error) = said {
                debug!(%error, "the leader is not told that it is not reached");
            }
        }
    }

    /// Why another one should lead, if enough others say that they do not reach this process.
    async fn listen(&self) -> Option<Left> {
        let complaining = match self.system.complaints().take(self.term()?).await {
            Ok(complaining) => complaining,
            Err(error) => {
                debug!(%error, "it is not known who does not reach this server");
                return None;
            }
        };
        if complaining.contains_key(&self.peers.own.name) {
            return Some(Left::replaced(&self.peers.own));
        }
        let names = self.peers.members.lock().outnumbered_by(complaining, self.clock.now())?;
        Left::Unreached { names: names.join(", "), urls: self.peers.own.peer_urls.join(", ") }
            .if_replaceable(&self.peers)
    }

    /// The term of whoever leads, as far as that is known.
    fn term(&self) -> Option<Epoch> {
        self.peers.leader.borrow().as_ref().map(|leader| leader.epoch)
    }

    /// Also a leader that becomes known meanwhile may have a shorter lease.
    async fn pass(&self, leases: u32) {
        let (begun, mut leader) = (self.clock.now(), self.peers.leader.clone());
        loop {
            leader.mark_unchanged();
            tokio::select! {
                biased;
                () = self.clock.sleep_until(begun + Leases::of(&self.peers).shorter * leases) => return,
                Ok(()) = leader.changed() => {}
            }
        }
    }
}

/// For how long the leader of a term has not answered.
#[derive(Debug, Default)]
struct Silence {
    term: Option<Epoch>,
    leases: u32,
}

impl Silence {
    /// One more lease has passed: the term of the leader to complain of, if it is time to.
    fn after_lease(&mut self, term: Option<Epoch>, is_reached: bool) -> Option<Epoch> {
        let goes_on = !is_reached && self.term == term;
        self.leases = if goes_on { self.leases + 1 } else { 0 };
        self.term = term;
        term.filter(|_| self.leases >= SILENT_LEASES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_complains_in_each_lease_once_a_leader_has_not_answered_for_two() {
        let mut silence = Silence::default();
        let mut complains = |term, answers: &[bool]| -> Vec<bool> {
            let after = |&is_reached| silence.after_lease(Some(Epoch(term)), is_reached).is_some();
            answers.iter().map(after).collect()
        };
        assert_eq!(complains(1, &[true, false, false, false]), [false, false, true, true]);
        assert_eq!(complains(2, &[false, false, false]), [false, false, true], "another one leads");
        assert_eq!(complains(2, &[true, false, false]), [false, false, true], "it has answered again");
        assert_eq!([0; 3].map(|_| Silence::default().after_lease(None, false)), [None; 3], "nobody leads");
    }
}
