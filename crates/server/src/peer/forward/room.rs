//! How much may be on its way to other members, and to each of them.

use std::time::Duration;

use base::{Clock, Counted, Tally, Turn, Window};

use crate::peer::packed::BODY_BYTES_MAX;

/// Calls that are forwarded at the same time; who comes later waits. As many as wait for the store in one process.
pub(crate) const FORWARDED_MAX: usize = 8192;
/// And the bytes of their requests together: more waits.
const FORWARDED_BYTES_MAX: usize = 128 << 20;
/// A request is small up to here, as that of a node lease or an event. All others have half of both, so that these need not wait (ADR 0069).
const SMALL_BODY_BYTES_MAX: usize = 2 << 10;
/// The bytes of large requests on one connection: half of what the other end lets come before it has read it. HTTP/2 gives that
/// out to whoever came first, so that with more, heartbeats and questions for revisions would wait until all have gone.
const LARGE_BYTES_MAX: usize = 8 << 20;
/// Calls on one connection that read many values. They wait for their turns at the other end, which small writes do not need.
const READING_MUCH_MAX: usize = 256;
/// Calls with keep-alives on one connection, of 4 KiB at most. They have room of their own: they need no commit, and leases would run
/// out while writes wait for the engine.
const RENEWING_MAX: usize = 1024;
/// A call is overdue when it has less time left: a second before it is at the other end, so that it can be begun there (ADR 0067).
const FORWARD_TIME_LEFT_MIN: Duration = Duration::from_secs(3);
/// So much of small calls that are overdue waits among the others, and as much of medium ones: next to nothing of what is sent while those keep coming, and enough
/// to fill the room soon when they do not.
const OVERDUE_BYTES_MAX: usize = 256 << 10;
/// The bytes are counted in pieces of this size.
const BYTES_PER_PERMIT: usize = 1 << 10;

/// Room for what is forwarded to anybody.
pub(crate) struct Room {
    calls: Window,
    bytes: Window,
    /// Half of the bytes, for calls that are not small. Each counts for its part of all bytes at least, so they have half of the calls too.
    half: Window,
}

/// What one connection may take of the [`Room`]: half, so that a member that sleeps keeps nothing from going to the others.
pub(crate) struct Share {
    room: Room,
    large: Window,
    reading_much: Window,
    renewing: Window,
    /// Of [`OVERDUE_BYTES_MAX`].
    overdue_small: Window,
    /// The same for those that are neither small nor large.
    overdue_medium: Window,
    /// For one call that is large or reads much. It may wait for long where small ones have room.
    overdue_other: Window,
}

/// The room that one call takes, until it is dropped.
pub(in crate::peer) enum Taken {
    Call {
        _reading_much: Option<Turn>,
        _large: Option<Turn>,
        _of_halves: Option<[Turn; 2]>,
        _of_share: [Turn; 2],
        _of_room: [Turn; 2],
    },
    Renewals {
        _of_share: Turn,
    },
}

impl Room {
    pub(crate) fn new() -> Room {
        Room::of(FORWARDED_MAX, FORWARDED_BYTES_MAX)
    }

    fn of(calls: usize, bytes: usize) -> Room {
        let pieces = bytes / BYTES_PER_PERMIT;
        Room { calls: Window::new(calls), bytes: Window::new(pieces), half: Window::new(pieces / 2) }
    }

    /// By how many calls, and about how many bytes.
    #[cfg(test)]
    pub(crate) fn taken(&self) -> (usize, usize) {
        (self.calls.taken(), self.bytes.taken() * BYTES_PER_PERMIT)
    }

    /// As [`Room::take`]. Calls that have so little time `left` that they are overdue let all others go first, but for a few at a time.
    pub(in crate::peer) async fn take_by_age(
        &self,
        share: &Share,
        (bytes, reads_much): (usize, bool),
        (clock, left): (&dyn Clock, impl Fn() -> Duration),
    ) -> Taken {
        tokio::select! {
            biased;
            taken = self.take(share, bytes, reads_much) => return taken,
            () = async { clock.sleep(left().saturating_sub(FORWARD_TIME_LEFT_MIN)).await } => {}
        }
        let overdue = match bytes {
            _ if reads_much || bytes > BODY_BYTES_MAX => &share.overdue_other,
            ..=SMALL_BODY_BYTES_MAX => &share.overdue_small,
            _ => &share.overdue_medium,
        };
        let _among_the_others = overdue.take(pieces_of(bytes)).await;
        self.take(share, bytes, reads_much).await
    }

    /// Waits until there is room for a call with a body of so many bytes, on the connection with this share. Cancel-safe.
    pub(in crate::peer) async fn take(&self, share: &Share, bytes: usize, reads_much: bool) -> Taken {
        let pieces = pieces_of(bytes);
        let of_half = pieces.max(FORWARDED_BYTES_MAX / FORWARDED_MAX / BYTES_PER_PERMIT);
        // The narrowest first: who waits there holds nothing that others need.
        Taken::Call {
            _reading_much: if reads_much { Some(share.reading_much.take(1).await) } else { None },
            _large: if bytes > BODY_BYTES_MAX { Some(share.large.take(pieces).await) } else { None },
            _of_halves: match bytes > SMALL_BODY_BYTES_MAX {
                true => Some([share.room.half.take(of_half).await, self.half.take(of_half).await]),
                false => None,
            },
            _of_share: [share.room.calls.take(1).await, share.room.bytes.take(pieces).await],
            _of_room: [self.calls.take(1).await, self.bytes.take(pieces).await],
        }
    }
}

fn pieces_of(bytes: usize) -> usize {
    bytes / BYTES_PER_PERMIT + 1
}

impl Share {
    /// Waits until there is room for a call with keep-alives. Cancel-safe.
    pub(in crate::peer) async fn take_for_renewals(&self) -> Taken {
        Taken::Renewals { _of_share: self.renewing.take(1).await }
    }
}

impl Default for Share {
    fn default() -> Share {
        let room = Room::of(FORWARDED_MAX / 2, FORWARDED_BYTES_MAX / 2);
        let large = Window::new(LARGE_BYTES_MAX / BYTES_PER_PERMIT);
        Share {
            room,
            large,
            reading_much: Window::new(READING_MUCH_MAX),
            renewing: Window::new(RENEWING_MAX),
            overdue_small: Window::new(OVERDUE_BYTES_MAX / BYTES_PER_PERMIT),
            overdue_medium: Window::new(OVERDUE_BYTES_MAX / BYTES_PER_PERMIT),
            overdue_other: Window::new(1),
        }
    }
}

/// The calls that are being forwarded or wait for that, and their bytes, for people.
#[derive(Default)]
pub(crate) struct Backlog {
    calls: Tally,
    bytes: Tally,
}

impl Backlog {
    pub(crate) fn calls_and_bytes(&self) -> (usize, usize) {
        (self.calls.get(), self.bytes.get())
    }

    /// A call of so many bytes is in the backlog until the result is dropped.
    pub(super) fn count(&self, bytes: usize) -> [Counted<'_>; 2] {
        [self.calls.count(1), self.bytes.count(bytes)]
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use base::ManualClock;
    use futures_util::FutureExt;

    use super::*;

    /// As many calls of this size as there is room for.
    fn fill(room: &Room, share: &Share, bytes: usize) -> Vec<Taken> {
        std::iter::from_fn(|| room.take(share, bytes, false).now_or_never()).collect()
    }

    #[test]
    fn a_member_that_answers_nothing_leaves_room_for_the_others() {
        for bytes in [100, BODY_BYTES_MAX, 1 << 20] {
            let (room, asleep, awake) = (Room::new(), Share::default(), Share::default());
            let unanswered = fill(&room, &asleep, bytes);
            let mut waiting = pin!(room.take(&asleep, bytes, false));
            assert!((&mut waiting).now_or_never().is_none());
            assert!(room.take(&awake, bytes, false).now_or_never().is_some());
            drop(unanswered);
            assert!(waiting.now_or_never().is_some());
            assert_eq!(room.taken(), (0, 0));
        }
    }

    #[test]
    fn small_calls_pass_large_ones_that_wait() {
        let (room, share) = (Room::new(), Share::default());
        let large = fill(&room, &share, 1536 << 10);
        assert_eq!(large.len(), 5);
        let mut waiting = pin!(room.take(&share, 1536 << 10, false));
        assert!((&mut waiting).now_or_never().is_none());
        assert!(room.take(&share, 100, false).now_or_never().is_some());
    }

    #[test]
    fn small_calls_have_half_of_the_room_however_many_others_wait_for_however_many_members() {
        for bytes in [SMALL_BODY_BYTES_MAX + 1, BODY_BYTES_MAX, 1 << 20] {
            let (room, shares) = (Room::new(), [(); 20].map(|()| Share::default()));
            let calls =
                shares.iter().flat_map(|share| [share; 5000]).map(|share| room.take(share, bytes, false));
            let mut calls = Vec::from_iter(calls.map(Box::pin));
            let _sent = Vec::from_iter(calls.iter_mut().filter_map(FutureExt::now_or_never));
            let small = [0, 1, 19].map(|member| fill(&room, &shares[member], SMALL_BODY_BYTES_MAX));
            assert!(small[0].len() >= FORWARDED_MAX / 4, "{bytes}");
            assert!(small.iter().flatten().count() >= FORWARDED_MAX / 2, "{bytes}");
        }
    }

    /// In which order calls are sent, each of a name, a size and the seconds that it has left, while those of this size that fill the
    /// room are answered one by one. A second passes before the last one comes.
    fn order_behind(filling_bytes: usize, calls: &[(char, usize, u64)]) -> String {
        let (room, share, clock) = (Room::new(), Share::default(), ManualClock::default());
        let (mut filling, mut sent) = (fill(&room, &share, filling_bytes), Vec::new());
        let mut waiting = Vec::new();
        for step in 0..2 * calls.len() + 1 {
            if step == calls.len() - 1 {
                clock.advance(Duration::from_secs(1));
            }
            match calls.get(step) {
                Some(&(name, bytes, left)) => {
                    let left = move || Duration::from_secs(left);
                    waiting.push((name, Box::pin(room.take_by_age(&share, (bytes, false), (&clock, left)))));
                }
                None => drop(filling.pop()),
            }
            waiting.retain_mut(|(name, call)| {
                call.now_or_never().map(|taken| sent.push((*name, taken))).is_none()
            });
        }
        sent.into_iter().map(|(name, _)| name).collect()
    }

    #[test]
    fn calls_that_are_overdue_let_the_others_go_first_but_for_a_few_and_go_when_there_is_room() {
        const LARGE: usize = 1 << 20;
        let large = [('a', LARGE, 4), ('b', LARGE, 4), ('c', LARGE, 5), ('d', LARGE, 7)];
        assert_eq!(order_behind(LARGE, &large), "cadb");
        // Three of them fit into 256 KiB.
        let medium =
            ['a', 'b', 'c', 'd', 'e'].map(|name| (name, BODY_BYTES_MAX, if name == 'e' { 7 } else { 4 }));
        assert_eq!(order_behind(BODY_BYTES_MAX, &medium), "abced");
    }

    #[test]
    fn a_small_call_that_is_overdue_does_not_wait_for_larger_ones() {
        let (room, share, clock) = (Room::new(), Share::default(), ManualClock::default());
        let (_larger, mut small) =
            ([1 << 20, BODY_BYTES_MAX].map(|bytes| fill(&room, &share, bytes)), fill(&room, &share, 100));
        let overdue = |bytes| Box::pin(room.take_by_age(&share, (bytes, false), (&clock, || Duration::ZERO)));
        let mut calls = [1 << 20, 63 << 10, 63 << 10, 63 << 10, 63 << 10, 100].map(overdue);
        assert!(calls.iter_mut().all(|call| call.now_or_never().is_none()));
        small.pop();
        assert_eq!(calls.iter_mut().position(|call| call.now_or_never().is_some()), Some(5));
    }

    #[test]
    fn renewals_wait_for_one_another_and_not_for_writes() {
        let (room, share) = (Room::new(), Share::default());
        let _writes = fill(&room, &share, 100);
        let renewing: Vec<_> = std::iter::from_fn(|| share.take_for_renewals().now_or_never()).collect();
        assert_eq!(renewing.len(), RENEWING_MAX);
    }

    #[test]
    fn a_call_that_is_larger_than_the_room_goes_alone() {
        assert_eq!(fill(&Room::new(), &Share::default(), 2 * FORWARDED_BYTES_MAX).len(), 1);
    }

    #[test]
    fn small_calls_pass_any_number_that_read_much() {
        let (room, share) = (Room::new(), Share::default());
        let lists = (0..FORWARDED_MAX).map(|_| room.take(&share, BODY_BYTES_MAX, true));
        let mut lists = Vec::from_iter(lists.map(Box::pin));
        let _sent = Vec::from_iter(lists.iter_mut().filter_map(FutureExt::now_or_never));
        assert!(room.take(&share, 100, false).now_or_never().is_some());
    }
}
