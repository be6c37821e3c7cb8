//! What every other crate takes from the world outside: time, randomness, tasks and the signal to stop; how tasks
//! that have something for one connection share a system call; how bytes take turns; and how lists give memory back.
//!
//! This is the only crate that may read a clock, draw random numbers or spawn a task, so that a simulation can
//! put its own in their place. It must never depend on another crate of the project.

mod clock;
mod give_way;
mod long_work;
mod others_first;
mod outbox;
mod own_task;
mod planted;
mod random;
mod room;
mod tally;
mod tasks;
mod trace;
mod window;

pub use clock::{Clock, ManualClock, SystemClock, before, time_of_day};
pub use give_way::{GivingWay, give_way};
pub use long_work::without_holding_up;
pub use others_first::OthersFirst;
pub use outbox::{Connected, Outbox, outbox};
pub use own_task::{begin_ahead, in_own_task};
#[cfg(feature = "planted-by-environment")]
pub use planted::is_found_by;
#[cfg(feature = "planted")]
pub use planted::{Planted, plant};
pub use planted::{PlantedBug, is_planted};
pub use random::{Random, SeededRandom, SystemRandom};
pub use room::{fit, fit_if_sparse, make_room};
pub use tally::{Counted, Tally};
pub use tasks::{BeginOnDrop, Cancelled, Failure, Shutdown, Spawn, Supervisor, TaskKind, TaskOutcome};
pub use trace::{TRACE, step, traced};
pub use window::{Turn, Window};
