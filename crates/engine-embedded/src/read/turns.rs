//! Who may wait for the disk.

use std::sync::Arc;

use base::in_own_task;
use engine::ReadError;
use tokio::sync::Semaphore;

use super::LIST_RECORDS_MIN;

/// Reads that wait for the disk at a time, each with a thread: about what a solid-state disk works on at once.
pub(super) const DISK_READS_MAX: usize = 32;
/// So many of them are of lists, which take hundreds of times as long. A get does not wait for these: a write may wait for it.
const LIST_READS_MAX: usize = 24;

/// See the module. Clones share the turns.
#[derive(Clone)]
pub(crate) struct Turns {
    pub(super) of_all: Arc<Semaphore>,
    of_lists: Arc<Semaphore>,
}

impl Turns {
    pub(super) fn new() -> Turns {
        Turns {
            of_all: Arc::new(Semaphore::new(DISK_READS_MAX)),
            of_lists: Arc::new(Semaphore::new(LIST_READS_MAX)),
        }
    }

    /// How many have their turn.
    pub(super) fn readers(&self) -> usize {
        DISK_READS_MAX - self.of_all.available_permits()
    }

    /// Reads so many `records` in its turn, on a thread for blocking work, also while the caller is not polled.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        records: usize,
        read: impl FnOnce() -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, ReadError> {
        let Turns { of_all, of_lists } = self.clone();
        let reading = in_own_task(async move {
            let of_list =
                if records >= LIST_RECORDS_MIN { Some(of_lists.acquire_owned().await) } else { None };
            let turn = (of_list, of_all.acquire_owned().await);
            tokio::task::spawn_blocking(move || {
                // Also when nobody waits for it any more.
                let _turn = turn;
                read()
            })
            .await
        });
        let given_up = |reason: String| ReadError::Unavailable(format!("the read was given up: {reason}"));
        let read = reading.await.map_err(|stopped| given_up(stopped.to_string()))?;
        read.map_err(|error| given_up(error.to_string()))?
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::sync::mpsc;
    use std::task::{Context, Waker};
    use std::time::Duration;

    use super::*;

    fn begun<F: Future>(read: F) -> Pin<Box<F>> {
        let mut read = Box::pin(read);
        assert!(read.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        read
    }

    async fn has_a_turn_for_a_get(turns: &Turns) -> bool {
        // A backstop: nothing here takes time.
        tokio::time::timeout(Duration::from_secs(60), turns.read(1, || Ok(()))).await == Ok(Ok(()))
    }

    #[tokio::test]
    async fn who_waits_for_a_turn_and_is_not_polled_keeps_nobody_from_the_disk() {
        let turns = Turns::new();
        turns.of_all.forget_permits(DISK_READS_MAX);
        let _stalled = begun(turns.read(1, || Ok(())));
        turns.of_all.add_permits(1);
        assert!(has_a_turn_for_a_get(&turns).await);
    }

    #[tokio::test]
    async fn a_get_passes_any_number_of_lists() {
        let turns = Turns::new();
        let list = |_| {
            let (disk, answer) = mpsc::channel::<()>();
            (disk, begun(turns.read(500, move || Ok(answer.recv()))))
        };
        let _lists = Vec::from_iter((0..2 * DISK_READS_MAX).map(list));
        assert!(has_a_turn_for_a_get(&turns).await);
        assert_eq!(turns.readers(), LIST_READS_MAX);
    }
}
