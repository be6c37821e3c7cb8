//! Who reads what an event replaced: the first who misses it, for all who watch it.
//!
//! All of them are woken by the same batch, so that each would ask the engine before the first has its answer.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use base::{Clock, before};
use bytes::Bytes;
use model::Event;
use parking_lot::Mutex;
use tokio::sync::watch;

/// An event that does not keep what it replaced, and the key of the object record of that.
pub(super) type Missing<'a> = (&'a Arc<Event>, Bytes);

/// The events for which a read is under way, by their addresses; each with whether that is answered. The channel closes when it is over.
#[derive(Debug, Default)]
pub(super) struct Claims(Mutex<BTreeMap<usize, watch::Receiver<bool>>>);

/// What its holder has to read. The others go on when it is dropped, whatever the events keep by then.
pub(super) struct Claim<'a> {
    claims: &'a Claims,
    pub(super) missing: Vec<Missing<'a>>,
    is_answered: watch::Sender<bool>,
}

/// What others are reading.
pub(super) struct Awaited<'a>(Vec<(Missing<'a>, watch::Receiver<bool>)>);

impl Claims {
    /// Claims those that nobody has claimed.
    pub(super) fn claim<'a>(&'a self, missing: Vec<Missing<'a>>) -> (Claim<'a>, Awaited<'a>) {
        let mut claim = Claim { claims: self, missing: Vec::new(), is_answered: watch::Sender::new(false) };
        let (mut awaited, mut claimed) = (Vec::new(), self.0.lock());
        for (event, object_key) in missing {
            match claimed.entry(address(event)) {
                // A claim has ended since the caller looked.
                Entry::Vacant(_) if event.previous().is_some() => {}
                Entry::Vacant(vacant) => {
                    vacant.insert(claim.is_answered.subscribe());
                    claim.missing.push((event, object_key));
                }
                Entry::Occupied(read) => awaited.push(((event, object_key), read.get().clone())),
            }
        }
        drop(claimed);
        (claim, Awaited(awaited))
    }
}

impl Claim<'_> {
    /// The engine has answered: what the events do not keep now, another read would not bring either.
    pub(super) fn answered(self) {
        self.is_answered.send_replace(true);
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        let mut claimed = self.claims.0.lock();
        self.missing.iter().for_each(|(event, _)| drop(claimed.remove(&address(event))));
    }
}

impl<'a> Awaited<'a> {
    /// Waits for the others until `deadline`, and answers with what they have no answer for: they have failed, were dropped, or are late.
    pub(super) async fn left(mut self, clock: &dyn Clock, deadline: Duration) -> Vec<Missing<'a>> {
        let all_over = async {
            for (_, is_answered) in &mut self.0 {
                let _or_closed = is_answered.changed().await;
            }
        };
        before(clock, deadline, all_over).await;
        self.0
            .into_iter()
            .filter(|(_, is_answered)| !*is_answered.borrow())
            .map(|(missing, _)| missing)
            .collect()
    }
}

/// No other event has it while this one is borrowed.
fn address(event: &Arc<Event>) -> usize {
    Arc::as_ptr(event).addr()
}
