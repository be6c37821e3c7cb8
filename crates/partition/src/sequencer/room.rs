//! How many bytes may wait for the sequencers of a process (`docs/adr/0069-small-writes-have-room-of-their-own.md`).

use std::time::Duration;

use base::{Clock, Turn, Window};

use super::turns::LARGE_TXN_BYTES;

/// The small transactions that wait for sequencers or are being committed hold so many bytes together; and so do the medium ones, and
/// the large ones. Who comes later waits to wait.
const WAITING_BYTES_MAX: usize = 128 << 20;
/// What a small one weighs: an update of Kubernetes whose request has 2 KiB. What a server forwards as small must not wait among larger
/// ones here, as it keeps its room there.
const SMALL_WEIGHT_BYTES_MAX: usize = 3 << 10;
/// They are counted in pieces of this size.
const PIECE_BYTES: usize = 1 << 10;
/// One that waits for room is overdue so much sooner than in the queue, so that it can be begun there.
const OVERDUE_SOONER_BY: Duration = Duration::from_secs(1);

/// See the module. Each size has its own: node leases must not wait for room behind a flood of objects that are other partitions'.
pub(crate) struct QueueRoom {
    small: Window,
    medium: Window,
    large: Window,
}

impl Default for QueueRoom {
    fn default() -> QueueRoom {
        let [small, medium, large] = [WAITING_BYTES_MAX / PIECE_BYTES; 3].map(Window::new);
        QueueRoom { small, medium, large }
    }
}

impl QueueRoom {
    /// Waits for room for a command of this weight, which is overdue in the queue from `overdue_at` on. Cancel-safe.
    pub(crate) async fn take(&self, weight_bytes: usize, clock: &dyn Clock, overdue_at: Duration) -> Turn {
        let window = match weight_bytes {
            ..=SMALL_WEIGHT_BYTES_MAX => &self.small,
            LARGE_TXN_BYTES.. => &self.large,
            _ => &self.medium,
        };
        let overdue_at = overdue_at.saturating_sub(OVERDUE_SOONER_BY);
        window.take_by_age(weight_bytes / PIECE_BYTES + 1, clock, overdue_at).await
    }

    /// The same for one that weighs nothing, and has time.
    pub(crate) async fn take_least(&self) -> Turn {
        self.small.take(1).await
    }

    /// About how many bytes are taken: none if and only if no command is under way.
    pub(crate) fn taken_bytes(&self) -> usize {
        (self.small.taken() + self.medium.taken() + self.large.taken()) * PIECE_BYTES
    }
}

#[cfg(test)]
mod tests {
    use base::ManualClock;
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn each_size_has_room_while_the_others_have_none() {
        let (room, clock, mut taken) = (QueueRoom::default(), ManualClock::default(), Vec::new());
        for (bytes, full) in
            [LARGE_TXN_BYTES, SMALL_WEIGHT_BYTES_MAX + 1, SMALL_WEIGHT_BYTES_MAX].into_iter().zip(1..)
        {
            taken.extend(std::iter::from_fn(|| room.take(bytes, &clock, Duration::MAX).now_or_never()));
            assert_eq!(room.taken_bytes().div_ceil(WAITING_BYTES_MAX), full);
        }
        taken.clear();
        assert_eq!(room.taken_bytes(), 0);
    }

    #[test]
    fn who_waits_for_room_is_overdue_a_second_sooner_than_in_the_queue() {
        let (room, clock) = (QueueRoom::default(), ManualClock::default());
        let take = |millis| Box::pin(room.take(WAITING_BYTES_MAX, &clock, Duration::from_millis(millis)));
        let (mut full, mut waiting) = (take(0).now_or_never(), [1000, 1000, 1001].map(take).map(Some));
        let mut order = Vec::new();
        for _ in 0..4 {
            for (place, asking) in waiting.iter_mut().enumerate() {
                if let Some(turn) = asking.as_mut().and_then(FutureExt::now_or_never) {
                    (full, *asking) = (Some(turn), None);
                    order.push(place);
                }
            }
            drop(full.take());
        }
        assert_eq!(order, [0, 2, 1]);
    }
}
