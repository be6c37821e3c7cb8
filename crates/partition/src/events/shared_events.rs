//! Watchers of ranges that overlap read each event once (`docs/adr/0065-an-event-of-the-past-is-read-once.md`).

use std::collections::VecDeque;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::Duration;

use base::Clock;
use foldhash::HashMap;
use model::{Change, Event, Revision};
use parking_lot::Mutex;
use tokio::sync::SetOnce;

use crate::claims::AWAITED_READS_MAX;

/// What an event takes here beside itself, about: its name and place in a table that is half full, and in its portion.
const PLACE_BYTES: usize = 96;

/// The revision of an event and a hash of its key, which itself would keep a whole slot in memory.
type Name = (Revision, u64);

/// The events that one watcher reads at a time. There are none where that has failed or was given up.
type Portion = SetOnce<Vec<Arc<Event>>>;

/// Where an event is, or will be.
#[derive(Clone)]
struct Place {
    portion: Arc<Portion>,
    index: usize,
}

/// The events that are being read, and those that were read last: within a bound of bytes, but the last portion in any case.
pub(super) struct SharedEvents {
    known: Mutex<Known>,
    bytes_max: usize,
}

#[derive(Default)]
struct Known {
    places: HashMap<Name, Place>,
    /// The portions that were read, the oldest first.
    kept: VecDeque<Claimed>,
    bytes: usize,
}

/// A portion and the names of its events.
#[derive(Default)]
struct Claimed {
    portion: Arc<Portion>,
    names: Vec<Name>,
    /// Once it is read.
    bytes: usize,
}

/// What its holder has to read. The others go on when it is dropped, whatever has come of that.
struct Claim<'a> {
    shared: &'a SharedEvents,
    claimed: Claimed,
}

impl SharedEvents {
    pub(super) fn new(bytes_max: usize) -> SharedEvents {
        SharedEvents { known: Mutex::default(), bytes_max }
    }

    /// The events of these changes. `read` is given those that nobody has read lately or is reading, and answers with their events, in order.
    ///
    /// Others are waited for however long they take. What one of them fails to read or gives up is tried in the same way once more, unless
    /// `deadline` has passed; then it reads the rest by itself.
    pub(super) async fn of<E, R: Future<Output = Result<Vec<Arc<Event>>, E>>>(
        &self,
        changes: Vec<Change>,
        (clock, deadline): (&dyn Clock, Duration),
        read: impl Fn(Vec<Change>) -> R,
    ) -> Result<Vec<Arc<Event>>, E> {
        let mut wanted = Vec::from_iter(changes.into_iter().map(|change| Wanted { change, event: None }));
        for _ in 0..AWAITED_READS_MAX {
            let (claim, own, awaited) = self.claim(&mut wanted);
            // Its own first: nobody is to wait for one who waits.
            if !own.is_empty() {
                claim.keep(read(own).await?);
            }
            for (wanted, Place { portion, index }) in awaited {
                wanted.take(portion.wait().await.get(index));
            }
            if missing(&mut wanted).next().is_none() || clock.now() >= deadline {
                break;
            }
        }
        let rest = Vec::from_iter(missing(&mut wanted).map(|wanted| wanted.change.clone()));
        if !rest.is_empty() {
            let events = read(rest).await?;
            missing(&mut wanted).zip(events).for_each(|(wanted, event)| wanted.event = Some(event));
        }
        Ok(wanted.into_iter().filter_map(|wanted| wanted.event).collect())
    }

    /// Of those that are missing, takes what is kept and claims what is not known. Returns the changes of these, and where they and the
    /// rest will be. Only that keeps a whole portion in memory.
    fn claim<'w>(&self, wanted: &'w mut [Wanted]) -> (Claim<'_>, Vec<Change>, Vec<(&'w mut Wanted, Place)>) {
        let (mut claimed, mut own, mut awaited) = (Claimed::default(), Vec::new(), Vec::new());
        let mut known = self.known.lock();
        for wanted in missing(wanted) {
            let Change { revision, key, .. } = &wanted.change;
            let name = (*revision, known.places.hasher().hash_one(key.as_slice()));
            let place = known.places.entry(name).or_insert_with(|| {
                claimed.names.push(name);
                own.push(wanted.change.clone());
                Place { portion: claimed.portion.clone(), index: own.len() - 1 }
            });
            match place.portion.get() {
                Some(events) => wanted.take(events.get(place.index)),
                None => awaited.push((wanted, place.clone())),
            }
        }
        (Claim { shared: self, claimed }, own, awaited)
    }
}

/// A change of a step, and its event once that is there.
struct Wanted {
    change: Change,
    event: Option<Arc<Event>>,
}

impl Wanted {
    /// Unless it is another one with the same hash.
    fn take(&mut self, event: Option<&Arc<Event>>) {
        self.event = event.filter(|event| event.change == self.change).cloned();
    }
}

fn missing(wanted: &mut [Wanted]) -> impl Iterator<Item = &mut Wanted> {
    wanted.iter_mut().filter(|wanted| wanted.event.is_none())
}

impl Known {
    fn forget(&mut self, claimed: &Claimed) {
        claimed.names.iter().for_each(|name| drop(self.places.remove(name)));
        self.bytes -= claimed.bytes;
    }
}

impl Claim<'_> {
    /// Hands the events to those who wait, and keeps them in place of the oldest ones.
    fn keep(mut self, events: Vec<Arc<Event>>) {
        let bytes = events.iter().map(|event| event.weight() + PLACE_BYTES).sum();
        let read = Claimed { bytes, ..std::mem::take(&mut self.claimed) };
        let _first = read.portion.set(events);
        // Freed behind the lock.
        let mut dropped = Vec::new();
        let mut known = self.shared.known.lock();
        known.kept.push_back(read);
        known.bytes += bytes;
        while known.bytes > self.shared.bytes_max
            && known.kept.len() > 1
            && let Some(oldest) = known.kept.pop_front()
        {
            known.forget(&oldest);
            dropped.push(oldest);
        }
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        if !self.claimed.names.is_empty() {
            self.shared.known.lock().forget(&self.claimed);
            let _first = self.claimed.portion.set(Vec::new());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::poll_fn;
    use std::task::Poll;

    use base::ManualClock;
    use bytes::Bytes;
    use futures_util::FutureExt;
    use futures_util::future::LocalBoxFuture;
    use model::{ChangeKind, Key};

    use super::*;

    const VALUE_BYTES: usize = 10_000;
    const DEADLINE: Duration = Duration::from_secs(2);

    /// Each letter is a key, and all have changed at one revision.
    fn changes(letters: &str) -> Vec<Change> {
        let change = |letter| Change {
            key: Key::new(vec![letter]).unwrap(),
            revision: Revision::new(2),
            previous: Revision::FIRST,
            kind: ChangeKind::Delete,
        };
        letters.bytes().map(change).collect()
    }

    fn letters<'a>(changes: impl IntoIterator<Item = &'a Change>) -> String {
        changes.into_iter().map(|change| char::from(change.key.as_slice()[0])).collect()
    }

    type Step<'a> = LocalBoxFuture<'a, Result<String, ()>>;

    /// Watchers whose reads are noted, and answered when they are polled the second time. One with an `x` fails.
    struct Watchers {
        shared: SharedEvents,
        clock: ManualClock,
        reads: RefCell<Vec<String>>,
    }

    impl Watchers {
        fn keeping(events: usize) -> Watchers {
            let shared = SharedEvents::new(events * VALUE_BYTES + VALUE_BYTES / 2);
            Watchers { shared, clock: ManualClock::default(), reads: RefCell::default() }
        }

        async fn read(&self, changes: Vec<Change>) -> Result<Vec<Arc<Event>>, ()> {
            self.reads.borrow_mut().push(letters(&changes));
            let mut polls = [Poll::Pending, Poll::Ready(())].into_iter();
            poll_fn(|_| polls.next().unwrap()).await;
            if letters(&changes).contains('x') {
                return Err(());
            }
            let event = |change| Arc::new(Event::new(change, Bytes::from(vec![0; VALUE_BYTES])));
            Ok(changes.into_iter().map(event).collect())
        }

        fn step(&self, keys: &str) -> Step<'_> {
            let events = self.shared.of(changes(keys), (&self.clock, DEADLINE), |own| self.read(own));
            events.map(|events| Ok(letters(events?.iter().map(|event| &event.change)))).boxed_local()
        }

        fn begun(&self, keys: &str) -> Step<'_> {
            let mut step = self.step(keys);
            assert!((&mut step).now_or_never().is_none());
            step
        }

        fn reads(&self) -> String {
            self.reads.take().join(" ")
        }
    }

    fn finish(mut step: Step<'_>) -> Result<String, ()> {
        (0..10).find_map(|_| (&mut step).now_or_never()).expect("it waits for nobody")
    }

    #[test]
    fn each_reads_what_nobody_else_does_and_is_handed_the_rest_though_that_is_no_longer_kept() {
        let watchers = Watchers::keeping(0);
        let keys = ["bc", "abcd", "ade", "c"];
        let steps = keys.map(|keys| watchers.begun(keys));
        assert_eq!(steps.map(|step| finish(step).unwrap()), keys);
        assert_eq!(watchers.reads(), "bc ad e");
    }

    #[test]
    fn the_oldest_make_room_and_the_newest_stay_in_any_case() {
        let watchers = Watchers::keeping(3);
        for keys in ["ab", "bc", "abc", "d", "abcd", "efgh", "e", "d"] {
            assert_eq!(finish(watchers.step(keys)).unwrap(), keys);
        }
        assert_eq!(watchers.reads(), "ab c d ab efgh d");
        assert_eq!(watchers.shared.known.lock().places.len(), 1);
    }

    #[test]
    fn what_one_has_failed_to_read_or_given_up_is_read_by_one_of_the_others() {
        for gives_up in [false, true] {
            let watchers = Watchers::keeping(10);
            let [first, mut second, mut third] = ["ax", "a", "ab"].map(|keys| watchers.begun(keys));
            match gives_up {
                true => drop(first),
                false => finish(first).map(drop).unwrap_err(),
            }
            assert!((&mut second).now_or_never().is_none() && (&mut third).now_or_never().is_none());
            assert_eq!([second, third].map(|step| finish(step).unwrap()), ["a", "ab"]);
            assert_eq!(watchers.reads(), "ax b a");
        }
    }

    #[test]
    fn who_has_waited_in_vain_twice_or_for_long_reads_by_itself() {
        for (waited, reads) in [(Duration::ZERO, [2, 4]), (DEADLINE, [4, 4])] {
            let watchers = Watchers::keeping(10);
            let mut steps = VecDeque::from(["a"; 4].map(|keys| watchers.begun(keys)));
            watchers.clock.advance(waited);
            for so_far in reads {
                drop(steps.pop_front());
                steps.retain_mut(|step| step.now_or_never().is_none());
                assert_eq!(watchers.reads.borrow().len(), so_far, "after {waited:?}");
            }
        }
    }

    #[test]
    fn who_reads_by_itself_reads_only_what_it_lacks() {
        let watchers = Watchers::keeping(10);
        let [first, second] = ["b", "abc"].map(|keys| watchers.begun(keys));
        watchers.clock.advance(DEADLINE);
        drop(first);
        assert_eq!(finish(second).unwrap(), "abc");
        assert_eq!(watchers.reads(), "b ac b");
    }

    #[test]
    fn another_event_with_the_same_hash_is_not_taken() {
        let watchers = Watchers::keeping(10);
        let (claim, ..) =
            watchers.shared.claim(&mut [Wanted { change: changes("a").remove(0), event: None }]);
        claim.keep(Vec::from_iter(changes("b").into_iter().map(|b| Arc::new(Event::new(b, Bytes::new())))));
        assert_eq!(finish(watchers.step("a")).unwrap(), "a");
    }
}
