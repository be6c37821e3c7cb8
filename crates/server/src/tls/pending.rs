use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use base::{Shutdown, Turn, Window};
use parking_lot::Mutex;
use tracing::warn;

use crate::clients::whose;

/// Handshakes at a time that wait for their answer, and as many that have it. Honest clients get there only when thousands
/// come at once, and then come again; each can hold some 64 KiB.
pub(super) const HANDSHAKES_MAX: usize = 1024;
/// Addresses with no more than these count alike: else many with one silent handshake each would push out an honest client that makes two.
const FEW_HANDSHAKES: usize = 4;

/// The handshakes under way. When there are too many, the oldest of the address that has most is given up: a client
/// that says nothing loses its place, and one that floods takes only its own.
#[derive(Clone, Default)]
pub(super) struct Pending(Arc<Mutex<Queue>>);

#[derive(Default)]
struct Queue {
    next: u64,
    waiting: HashMap<IpAddr, OfAddress>,
    count: usize,
    given_up: u64,
}

struct OfAddress {
    /// In the order in which they came. Never empty.
    places: BTreeMap<u64, Shutdown>,
    /// Of [`FEW_HANDSHAKES`].
    turns: Arc<Window>,
}

impl Default for OfAddress {
    fn default() -> OfAddress {
        OfAddress { places: BTreeMap::new(), turns: Arc::new(Window::new(FEW_HANDSHAKES)) }
    }
}

impl Queue {
    fn remove(&mut self, address: IpAddr, number: u64) -> Option<Shutdown> {
        let of_address = &mut self.waiting.get_mut(&address)?.places;
        let lost = of_address.remove(&number)?;
        if of_address.is_empty() {
            self.waiting.remove(&address);
        }
        self.count -= 1;
        Some(lost)
    }

    fn give_up_one(&mut self) {
        let oldest = self.waiting.iter().filter_map(|(address, OfAddress { places, .. })| {
            Some((Reverse(places.len().max(FEW_HANDSHAKES)), *places.keys().next()?, *address))
        });
        let Some((_, number, address)) = oldest.min() else { return };
        if let Some(lost) = self.remove(address, number) {
            lost.begin();
        }
        self.given_up += 1;
        // Seldom: it may be thousands in a second.
        if self.given_up.is_power_of_two() {
            warn!(%address, given_up = self.given_up, "too many TLS handshakes are under way: one is given up");
        }
    }
}

/// A place among them, until it is dropped.
pub(super) struct Place {
    pending: Pending,
    address: IpAddr,
    number: u64,
    lost: Shutdown,
    turns: Arc<Window>,
}

impl Pending {
    /// Takes a place, if need be from another one.
    pub(super) fn enter(&self, address: IpAddr) -> Place {
        let (lost, address) = (Shutdown::new(), whose(address));
        let mut queue = self.0.lock();
        let number = queue.next;
        queue.next += 1;
        if queue.count >= HANDSHAKES_MAX {
            queue.give_up_one();
        }
        let of_address = queue.waiting.entry(address).or_default();
        of_address.places.insert(number, lost.clone());
        let turns = of_address.turns.clone();
        queue.count += 1;
        drop(queue);
        Place { pending: self.clone(), address, number, lost, turns }
    }
}

impl Place {
    /// Completes when another has taken the place.
    pub(super) async fn lost(&self) {
        self.lost.begun().await;
    }

    /// Completes when it is one of the few of its address that may ask for a thread: others do not wait for all of a flood.
    pub(super) async fn turn_of_address(&self) -> Turn {
        self.turns.take(1).await
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.pending.0.lock().remove(self.address, self.number);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn address(last: u8) -> IpAddr {
        [192, 0, 2, last].into()
    }

    #[test]
    fn who_floods_takes_places_from_nobody_else() {
        let pending = Pending::default();
        let honest = pending.enter(address(2));
        let flood: Vec<_> = (0..5 * HANDSHAKES_MAX).map(|_| pending.enter(address(1))).collect();
        assert!(!honest.lost.has_begun());
        assert_eq!(flood.iter().filter(|place| !place.lost.has_begun()).count(), HANDSHAKES_MAX - 1);
        drop((honest, flood));
        let queue = pending.0.lock();
        assert_eq!((queue.count, queue.waiting.len()), (0, 0));
    }

    #[test]
    fn nor_do_many_addresses_with_one_each_from_a_client_with_some() {
        let pending = Pending::default();
        let stranger = |number: usize| {
            pending.enter(std::net::Ipv4Addr::from_bits(u32::try_from(number).unwrap()).into())
        };
        let _silent: Vec<_> = (0..HANDSHAKES_MAX).map(stranger).collect();
        let honest: Vec<_> = (0..FEW_HANDSHAKES).map(|_| pending.enter(address(2))).collect();
        assert!(honest.iter().all(|place| !place.lost.has_begun()));
    }

    #[test]
    fn few_of_a_flood_ask_for_a_thread_at_a_time() {
        let pending = Pending::default();
        let places = [1, 1, 1, 1, 1, 2].map(|last| pending.enter(address(last)));
        let turns = places.each_ref().map(|place| place.turn_of_address().now_or_never());
        assert_eq!(turns.map(|turn| turn.is_some()), [true, true, true, true, false, true]);
    }

    #[tokio::test]
    async fn only_the_oldest_loses_its_place_and_only_when_there_are_too_many() {
        let pending = Pending::default();
        let mut places: Vec<_> = (0..HANDSHAKES_MAX).map(|_| pending.enter(address(1))).collect();
        assert!(places.iter().all(|place| !place.lost.has_begun()));
        drop(places.remove(7));
        let _one_more = pending.enter(address(1));
        assert!(places.iter().all(|place| !place.lost.has_begun()), "one place was free");
        let _too_many = pending.enter(address(1));
        places[0].lost().await;
        assert!(places[1..].iter().all(|place| !place.lost.has_begun()));
    }
}
