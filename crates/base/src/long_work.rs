//! Computing that may take seconds.

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::block_in_place;

/// Does `work` here and now. If it `is_long`, another thread takes this one's tasks over meanwhile, which costs a switch of
/// threads: a few such computations would else hold up all tasks, and with them the heartbeats of a server in a fleet.
///
/// What shares its task with the caller waits all the same, and so does everything where one thread runs all tasks.
pub fn without_holding_up<T>(is_long: bool, work: impl FnOnce() -> T) -> T {
    let has_threads = |runtime: Handle| runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
    match is_long && Handle::try_current().is_ok_and(has_threads) {
        true => block_in_place(work),
        false => work(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use tokio::task::JoinSet;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_beside_long_work_on_the_only_worker() {
        let mut worker = JoinSet::new();
        worker.spawn(async {
            let ((ran, has_run), mut other) = (mpsc::channel(), JoinSet::new());
            other.spawn(async move { ran.send(()) });
            // A backstop: nothing here takes time.
            without_holding_up(true, || has_run.recv_timeout(Duration::from_secs(60)))
        });
        assert_eq!(worker.join_all().await, [Ok(())]);
    }

    #[tokio::test]
    async fn it_is_done_also_where_one_thread_runs_all_tasks() {
        assert_eq!(without_holding_up(true, || 7), 7);
    }
}
