//! Simulated time, and cores that take it. It is tokio's paused clock, which jumps to the next timer when all tasks wait.

#![allow(clippy::disallowed_methods, reason = "the clock is a simulated one")]

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::task::LocalSet;
use tokio::time::Instant;

/// tokio's timers tell milliseconds apart: so many of them stand for a microsecond.
const TICKS_PER_US: f64 = 10.0;
/// A thread's turn at a shared core, at most. About as long as most steps, so that long ones get no more than their share.
const TURN_US: f64 = 100.0;

/// Runs `simulation`, and the tasks that it spawns until it ends.
pub fn simulate<T>(simulation: impl Future<Output = T>) -> T {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    LocalSet::new().block_on(&runtime, simulation)
}

pub async fn pass(us: f64) {
    tokio::time::sleep(Duration::from_millis((us * TICKS_PER_US).round() as u64)).await;
}

/// A point of simulated time.
#[derive(Clone, Copy)]
pub struct Moment(Instant);

impl Moment {
    pub fn now() -> Moment {
        Moment(Instant::now())
    }

    pub fn us_ago(self) -> f64 {
        self.0.elapsed().as_millis() as f64 / TICKS_PER_US
    }
}

/// A process with a thread for each core. Work gets a thread in the order in which it comes, and keeps it until it is done.
pub struct Process {
    threads: Semaphore,
    /// The cores, where other processes have them too: threads take turns at them.
    shared: Option<Rc<Semaphore>>,
    /// For what it does one after the other.
    order: Semaphore,
    /// For how many microseconds it has done such work, and since when it does the next.
    in_order: Cell<(f64, Option<Moment>)>,
    /// CPU time so far in microseconds.
    pub busy: Cell<f64>,
}

impl Process {
    pub fn new(cores: usize, shared: Option<Rc<Semaphore>>) -> Process {
        let (threads, order) = (Semaphore::new(cores), Semaphore::new(1));
        Process { threads, shared, order, in_order: Cell::default(), busy: Cell::default() }
    }

    pub async fn work(&self, us: f64) {
        let _thread = self.threads.acquire().await.unwrap();
        match &self.shared {
            None => pass(us).await,
            Some(cores) => {
                let turns = (us / TURN_US).ceil();
                for _ in 0..turns as usize {
                    let _core = cores.acquire().await.unwrap();
                    pass(us / turns).await;
                }
            }
        }
        self.busy.update(|busy| busy + us);
    }

    pub async fn work_in_order(&self, us: f64) {
        let _turn = self.order.acquire().await.unwrap();
        self.in_order.set((self.busy_in_order(), Some(Moment::now())));
        self.work(us).await;
        self.in_order.set((self.busy_in_order(), None));
    }

    /// For how many microseconds it has worked in order, up to this moment.
    pub fn busy_in_order(&self) -> f64 {
        let (done, since) = self.in_order.get();
        done + since.map_or(0.0, Moment::us_ago)
    }
}

#[test]
fn work_takes_as_many_cores_as_there_are_and_one_where_it_is_in_order() {
    let took = |in_order| {
        simulate(async move {
            let (process, began) = (Process::new(4, None), Moment::now());
            let work =
                async |_| if in_order { process.work_in_order(2.5).await } else { process.work(2.5).await };
            futures_util::future::join_all((0..8).map(work)).await;
            (began.us_ago(), process.busy.get())
        })
    };
    assert_eq!([took(false), took(true)], [(5.0, 20.0), (20.0, 20.0)]);
}
