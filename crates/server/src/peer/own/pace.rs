//! How often a server asks the leader for revisions.
//!
//! Each partition asks for each of its batches, and what that costs the leader is being woken and a system call each way. So that this
//! does not grow with the number of partitions, those who come too soon wait, and go in one write to the connection.

use std::sync::Arc;
use std::time::Duration;

use base::Clock;
use futures_util::stream::{self, Stream, StreamExt};
use partition::FromOwner;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::mpsc;

/// The leader is asked at most so often in [`WINDOW`].
const ASKS_MAX: usize = 2;
const WINDOW: Duration = Duration::from_millis(1);

/// What owners say, in its order. `asks` counts how often something in it asks for revisions.
pub(super) fn paced(
    from_here: mpsc::UnboundedReceiver<FromOwner>,
    clock: Arc<dyn Clock>,
    asks: Counter,
) -> impl Stream<Item = FromOwner> {
    let pace = Pace { from_here, clock, asks, turns: [Duration::ZERO; ASKS_MAX] };
    stream::unfold(pace, |mut pace| async { Some((pace.next().await?, pace)) }).flat_map(stream::iter)
}

struct Pace {
    from_here: mpsc::UnboundedReceiver<FromOwner>,
    clock: Arc<dyn Clock>,
    asks: Counter,
    /// From when the leader may be asked the next times.
    turns: [Duration; ASKS_MAX],
}

impl Pace {
    /// What goes together next. What became of a batch waits only behind a question: clients and watchers wait for it.
    async fn next(&mut self) -> Option<Vec<FromOwner>> {
        let mut said = vec![self.from_here.recv().await?];
        if let [FromOwner::Take(..)] = said.as_slice() {
            let [turn, ..] = &mut self.turns;
            self.clock.sleep_until(*turn).await;
            *turn = self.clock.now() + WINDOW;
            self.turns.rotate_left(1);
            self.asks.inc();
            // A partition has one batch on its way, so this ends.
            said.extend(std::iter::from_fn(|| self.from_here.try_recv().ok()));
        }
        Some(said)
    }
}

#[cfg(test)]
mod tests {
    use base::ManualClock;
    use futures_util::FutureExt;
    use layout::log::{Epoch, PartitionId};
    use partition::Tenure;

    use super::*;

    fn tenure(place: usize) -> Tenure {
        Tenure { partition: PartitionId::at(place), epoch: Epoch(1) }
    }

    fn take(place: usize) -> FromOwner {
        FromOwner::Take(tenure(place), 1, 1, Vec::new(), partition::Proof::Slot)
    }

    /// The places of the partitions of which something goes now.
    fn goes(stream: &mut (impl Stream<Item = FromOwner> + Unpin)) -> Vec<usize> {
        std::iter::from_fn(|| stream.next().now_or_never()?)
            .map(|said| said.tenure().partition.place())
            .collect()
    }

    #[test]
    fn a_thousand_partitions_ask_twice_in_a_millisecond_and_none_waits_longer() {
        let (clock, asks, (say, said)) =
            (ManualClock::default(), Counter::default(), mpsc::unbounded_channel());
        let mut stream = paced(said, Arc::new(clock.clone()), asks.clone()).boxed();
        let mut gone = Vec::new();
        for place in 0..=1000 {
            say.send(take(place)).unwrap();
            gone.extend(goes(&mut stream));
            assert!(place < gone.len() + 100, "{place}");
            assert!(asks.get() <= 2 * (place as u64 / 100 + 1), "{place}");
            clock.advance(Duration::from_micros(10));
        }
        assert!(gone.into_iter().eq(0..=1000));
    }

    #[test]
    fn what_asks_for_nothing_waits_only_behind_a_question() {
        let (clock, (say, said)) = (ManualClock::default(), mpsc::unbounded_channel());
        let mut stream = paced(said, Arc::new(clock.clone()), Counter::default()).boxed();
        for (place, message) in [take(0), take(1), FromOwner::Owns(tenure(2))].into_iter().enumerate() {
            say.send(message).unwrap();
            assert_eq!(goes(&mut stream), [place]);
        }
        say.send(take(3)).unwrap();
        say.send(FromOwner::Released(tenure(4))).unwrap();
        drop(say);
        assert!(goes(&mut stream).is_empty());
        clock.advance(WINDOW);
        assert_eq!(goes(&mut stream), [3, 4]);
    }
}
