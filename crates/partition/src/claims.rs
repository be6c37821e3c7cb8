//! Who reads what many want: the first who misses it, for all of them.
//!
//! Watchers are woken by the same batch, or come back at the same moment, so that each would ask the engine before the first has its
//! answer.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

use base::{Clock, before};
use parking_lot::Mutex;
use tokio::sync::watch;

/// For so many reads of others somebody waits in [`Claims::find_or_read`]: one may be dropped. Where each fails, or what they read is
/// not kept, all would else read one after the other, and be woken each time.
pub(crate) const AWAITED_READS_MAX: usize = 2;

/// That for which a read is under way, by its name; each with whether that is answered. The channel closes when it is over.
#[derive(Debug)]
pub(crate) struct Claims<Name>(Mutex<BTreeMap<Name, watch::Receiver<bool>>>);

/// What its holder has to read. The others go on when it is dropped, whatever has come of that.
pub(crate) struct Claim<'a, Name: Ord> {
    claims: &'a Claims<Name>,
    names: Vec<Name>,
    is_answered: watch::Sender<bool>,
}

/// What others are reading.
pub(crate) struct Awaited<T>(Vec<(T, watch::Receiver<bool>)>);

impl<Name> Default for Claims<Name> {
    fn default() -> Self {
        Claims(Mutex::default())
    }
}

impl<Name: Ord + Clone> Claims<Name> {
    /// Claims those that nobody has claimed, and returns them. Another claim of them may have ended since the caller has missed them.
    pub(crate) fn claim<T>(
        &self,
        missing: impl IntoIterator<Item = (Name, T)>,
    ) -> (Claim<'_, Name>, Vec<T>, Awaited<T>) {
        let mut claim = Claim { claims: self, names: Vec::new(), is_answered: watch::Sender::new(false) };
        let (mut own, mut awaited, mut claimed) = (Vec::new(), Vec::new(), self.0.lock());
        for (name, wanted) in missing {
            match claimed.entry(name) {
                Entry::Vacant(vacant) => {
                    claim.names.push(vacant.key().clone());
                    vacant.insert(claim.is_answered.subscribe());
                    own.push(wanted);
                }
                Entry::Occupied(read) => awaited.push((wanted, read.get().clone())),
            }
        }
        drop(claimed);
        (claim, own, Awaited(awaited))
    }

    /// What `find` finds, or else what `read` answers, which is to leave it for others to find. It waits for who reads under the same name,
    /// however long that takes: its own read would only queue behind that one. Where that fails or is dropped, one other reads; after `deadline` all do.
    pub(crate) async fn find_or_read<T, E>(
        &self,
        name: Name,
        (clock, deadline): (&dyn Clock, Duration),
        find: impl Fn() -> Option<T>,
        read: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let mut waits_left = AWAITED_READS_MAX;
        loop {
            let (_claim, own, mut awaited) = self.claim([(name.clone(), ())]);
            if let Some(found) = find() {
                return Ok(found);
            }
            if !own.is_empty() || waits_left == 0 || clock.now() >= deadline {
                return read.await;
            }
            awaited.over().await;
            waits_left -= 1;
        }
    }
}

impl<Name: Ord> Claim<'_, Name> {
    /// The engine has answered: what is still missing, another read would not bring either.
    pub(crate) fn answered(self) {
        self.is_answered.send_replace(true);
    }
}

impl<Name: Ord> Drop for Claim<'_, Name> {
    fn drop(&mut self) {
        let mut claimed = self.claims.0.lock();
        self.names.iter().for_each(|name| drop(claimed.remove(name)));
    }
}

impl<T> Awaited<T> {
    async fn over(&mut self) {
        for (_, is_answered) in &mut self.0 {
            let _or_closed = is_answered.changed().await;
        }
    }

    /// Waits for the others until `deadline`, and answers with what they have no answer for: they have failed, were dropped, or are late.
    pub(crate) async fn left(mut self, clock: &dyn Clock, deadline: Duration) -> Vec<T> {
        before(clock, deadline, self.over()).await;
        self.0
            .into_iter()
            .filter(|(_, is_answered)| !*is_answered.borrow())
            .map(|(wanted, _)| wanted)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use base::ManualClock;
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn those_who_have_waited_for_two_in_vain_read_side_by_side() {
        let (claims, clock, reads) = (Claims::default(), ManualClock::default(), Cell::new(0));
        let reader = |_| {
            let read = async {
                reads.set(reads.get() + 1);
                std::future::pending::<Result<(), ()>>().await
            };
            Box::pin(claims.find_or_read("name", (&clock, Duration::MAX), || None, read))
        };
        let mut readers = Vec::from_iter((0..10).map(reader));
        for begun in [1, 2, 10] {
            assert!(readers.iter_mut().all(|reader| reader.now_or_never().is_none()));
            assert_eq!(reads.get(), begun);
            drop(readers.remove(0));
        }
    }
}
