//! The clock of a machine, which may be as wrong as any: it shows a time of its own, runs too fast or too slow, jumps, and
//! stands still with its machine.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use base::Clock;
use parking_lot::Mutex;

use crate::world::World;

/// How far a wrong clock goes while another one goes a hundred.
const PACES: [u32; 4] = [20, 95, 105, 500];
/// How far a wrong clock is off at most when the run begins.
const OFFSET_MAX: Duration = Duration::from_hours(100 * 24);

/// What all processes of a machine go by, one after the other. Cheap to clone; clones are the same clock.
#[derive(Clone)]
pub(crate) struct MachineClock {
    world: World,
    is_right: bool,
    hand: Arc<Mutex<Hand>>,
}

#[derive(Clone, Copy)]
struct Hand {
    /// What it showed at some time of the world.
    shown: Duration,
    at: Duration,
    percent: u32,
}

impl MachineClock {
    /// One that goes as the world does.
    pub(crate) fn right(world: World) -> MachineClock {
        let at = world.now();
        MachineClock {
            world,
            is_right: true,
            hand: Arc::new(Mutex::new(Hand { shown: at, at, percent: 100 })),
        }
    }

    /// One that goes wrong in a way that the world's chance draws.
    pub(crate) fn wrong(world: World) -> MachineClock {
        let clock = MachineClock { is_right: false, ..MachineClock::right(world) };
        clock.jump(OFFSET_MAX);
        clock.hand.lock().percent = *clock.world.pick(&PACES);
        clock
    }

    /// Puts it forward, by any time up to `most`.
    pub(crate) fn jump(&self, most: Duration) {
        let by = Duration::from_nanos(self.world.below(most.as_nanos().max(1) as u64));
        self.world.tell(|| format!("a clock jumps by {by:?}"));
        self.set(self.now() + by);
    }

    /// Lets it go on from this time. Whoever has seen a later one must have ended.
    pub(crate) fn set(&self, shown: Duration) {
        let at = self.world.now();
        let mut hand = self.hand.lock();
        *hand = Hand { shown, at, ..*hand };
    }

    /// Whether it was made to go right.
    pub(crate) fn is_right(&self) -> bool {
        self.is_right
    }

    /// From now on it goes as the world does. It keeps its time.
    pub(crate) fn mend(&self) {
        self.set(self.now());
        self.hand.lock().percent = 100;
    }
}

impl Clock for MachineClock {
    fn now(&self) -> Duration {
        let now = self.world.now();
        let Hand { shown, at, percent } = *self.hand.lock();
        shown + (now - at) * percent / 100
    }

    /// As on a real machine, a timer runs as long as it was set for, and only then the clock is looked at again.
    fn sleep_until(&self, deadline: Duration) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(async move {
            loop {
                let now = self.now();
                if now >= deadline {
                    return;
                }
                let percent = self.hand.lock().percent;
                self.world.sleep((deadline - now) * 100 / percent + Duration::from_nanos(1)).await;
            }
        })
    }
}
