use std::collections::VecDeque;

use futures_util::FutureExt;
use proptest::collection::vec;
use proptest::prelude::*;
use tokio::io::AsyncWriteExt;

use super::*;

/// Takes what is written in these portions, of which one of nothing lets the writer wait; then everything.
#[derive(Default)]
struct Taker {
    portions: VecDeque<usize>,
    taken: Vec<Vec<u8>>,
    is_shut: bool,
}

impl AsyncWrite for Taker {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let portion = self.portions.pop_front().unwrap_or(usize::MAX);
        if portion == 0 {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let mut taken = Vec::new();
        for piece in pieces {
            taken.extend_from_slice(&piece[..piece.len().min(portion - taken.len())]);
        }
        let length = taken.len();
        self.taken.push(taken);
        Poll::Ready(Ok(length))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.is_shut = true;
        Poll::Ready(Ok(()))
    }
}

fn lengths(outbox: &Outbox<Taker>) -> Vec<usize> {
    outbox.state.lock().stream.taken.iter().map(Vec::len).collect()
}

async fn send(outbox: &Outbox<Taker>) {
    poll_fn(|context| outbox.state.lock().poll_send(context)).await.unwrap();
}

#[tokio::test]
async fn many_answers_go_in_one_piece_when_the_connection_has_done_its_work() {
    let (mut connected, outbox) = outbox(Taker::default());
    for _ in 0..10 {
        connected.write_all(&[1; 500]).await.unwrap();
        connected.flush().await.unwrap();
    }
    assert!(lengths(&outbox).is_empty());
    send(&outbox).await;
    assert_eq!(lengths(&outbox), [5000]);
    send(&outbox).await;
    assert_eq!(lengths(&outbox), [5000], "there is nothing more");
}

#[tokio::test]
async fn a_connection_works_and_then_its_answers_are_sent() {
    for is_busy in [true, false] {
        let (mut connected, mut outbox) = outbox(Taker::default());
        let work = async {
            connected.write_all(&[1; 500]).await?;
            connected.write_all(&[2; 500]).await?;
            tokio::task::yield_now().await;
            connected.write_all(&[3; 500]).await
        };
        outbox.drive(std::pin::pin!(work), || is_busy).await.unwrap();
        assert_eq!(lengths(&outbox), [1000, 500]);
    }
}

#[tokio::test]
async fn a_large_piece_goes_at_once_behind_what_was_held() {
    let (mut connected, outbox) = outbox(Taker::default());
    connected.write_all(&[1; 500]).await.unwrap();
    let large = [2; COPIED_BYTES_MAX + 1];
    let written = connected.write_vectored(&[IoSlice::new(&[1; 9]), IoSlice::new(&large)]).await.unwrap();
    assert_eq!((written, lengths(&outbox)), (9 + large.len(), vec![509 + large.len()]));
}

#[tokio::test]
async fn the_frames_of_a_list_go_four_at_a_time() {
    const FRAME_BYTES: usize = 9 + (16 << 10);
    let (mut connected, outbox) = outbox(Taker::default());
    for _ in 0..8 {
        connected.write_all(&[1; FRAME_BYTES]).await.unwrap();
    }
    assert_eq!(lengths(&outbox), [4 * FRAME_BYTES; 2]);
}

#[tokio::test]
async fn what_is_held_for_a_client_that_takes_nothing_is_bounded() {
    let (mut connected, outbox) = outbox(Taker { portions: VecDeque::from([0; 100]), ..Taker::default() });
    let mut written = 0;
    while connected.write_all(&[1; 1000]).now_or_never().is_some() {
        written += 1000;
    }
    assert!((HELD_BYTES_MAX - 1000..=HELD_BYTES_MAX).contains(&written), "{written}");
    send(&outbox).await;
    assert_eq!(lengths(&outbox), [written]);
    assert!(outbox.state.lock().held.capacity() <= KEPT_BYTES, "the room is given back");
}

#[tokio::test]
async fn a_connection_that_ends_has_sent_everything() {
    let (mut connected, outbox) = outbox(Taker { portions: VecDeque::from([0, 3, 0]), ..Taker::default() });
    connected.write_all(&[1; 10]).await.unwrap();
    connected.shutdown().await.unwrap();
    assert_eq!((lengths(&outbox), outbox.state.lock().stream.is_shut), (vec![3, 7], true));
}

proptest! {
    #[test]
    fn whatever_is_written_arrives_in_order(
        writes in vec((1..3 * COPIED_BYTES_MAX, any::<bool>()), 1..40),
        portions in vec(0..2 * COPIED_BYTES_MAX, 0..60),
    ) {
        let (mut connected, outbox) = outbox(Taker { portions: portions.into(), ..Taker::default() });
        let mut expected = Vec::new();
        let all = async {
            for (number, (length, sends)) in writes.into_iter().enumerate() {
                let bytes = vec![number as u8; length];
                connected.write_all(&bytes).await.unwrap();
                expected.extend(bytes);
                if sends {
                    send(&outbox).await;
                }
            }
            send(&outbox).await;
        };
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(all);
        prop_assert_eq!(outbox.state.lock().stream.taken.concat(), expected);
    }
}
