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

/// The events for which a read is under way, by their addresses; each with a channel that closes when that is over.
#[derive(Debug, Default)]
pub(super) struct Claims(Mutex<BTreeMap<usize, watch::Receiver<()>>>);

/// What its holder has to read. The others go on when it is dropped, whatever the events keep by then.
pub(super) struct Claim<'a> {
    claims: &'a Claims,
    pub(super) missing: Vec<Missing<'a>>,
    under_way: watch::Sender<()>,
}

/// What others are reading.
#[derive(Default)]
pub(super) struct Awaited<'a> {
    missing: Vec<Missing<'a>>,
    reads: Vec<watch::Receiver<()>>,
}

impl Claims {
    /// Claims those that nobody has claimed.
    pub(super) fn claim<'a>(&'a self, missing: Vec<Missing<'a>>) -> (Claim<'a>, Awaited<'a>) {
        let mut claim = Claim { claims: self, missing: Vec::new(), under_way: watch::Sender::new(()) };
        let (mut awaited, mut claimed) = (Awaited::default(), self.0.lock());
        for (event, object_key) in missing {
            match claimed.entry(address(event)) {
                // A claim has ended since the caller looked.
                Entry::Vacant(_) if event.previous().is_some() => {}
                Entry::Vacant(vacant) => {
                    vacant.insert(claim.under_way.subscribe());
                    claim.missing.push((event, object_key));
                }
                Entry::Occupied(read) => {
                    if !awaited.reads.last().is_some_and(|last| last.same_channel(read.get())) {
                        awaited.reads.push(read.get().clone());
                    }
                    awaited.missing.push((event, object_key));
                }
            }
        }
        drop(claimed);
        (claim, awaited)
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        let mut claimed = self.claims.0.lock();
        self.missing.iter().for_each(|(event, _)| drop(claimed.remove(&address(event))));
    }
}

impl<'a> Awaited<'a> {
    /// Waits for the others until `deadline`, and answers with what they have not brought: they have failed, were dropped, or are late.
    pub(super) async fn left(self, clock: &dyn Clock, deadline: Duration) -> Vec<Missing<'a>> {
        let Awaited { mut missing, reads } = self;
        let all_over = async {
            for mut read in reads {
                // Nothing is ever sent.
                let _closed = read.changed().await;
            }
        };
        before(clock, deadline, all_over).await;
        missing.retain(|(event, _)| event.previous().is_none());
        missing
    }
}

/// No other event has it while this one is borrowed.
fn address(event: &Arc<Event>) -> usize {
    Arc::as_ptr(event).addr()
}
