//! Sends in one piece what a connection has to say at a time.
//!
//! The HTTP/2 library flushes each message with more than 256 bytes by itself: a system call for each answer and each event
//! of a watcher. Here they are copied together, until the connection has done all that it can; and where it is busy it begins
//! only when the tasks have run that have something for it.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::OthersFirst;

/// So much is held back at most. A client that takes no more keeps so much in memory, and the library waits.
const HELD_BYTES_MAX: usize = 64 << 10;
/// What is larger goes at once, with what is held before it: copying would cost more than it saves. Go's gRPC takes frames of
/// 16 KiB at most, and four of those go together.
const COPIED_BYTES_MAX: usize = 17 << 10;
/// The room for so much stays while nothing is held.
const KEPT_BYTES: usize = 4 << 10;
/// Pieces that are written in one system call: the library has two, the head of a frame and what is in it.
const PIECES_MAX: usize = 8;

/// What the library writes to and reads from. What is small is sent by [`Outbox::drive`], though a flush says that it was.
pub struct Connected<S>(Arc<Mutex<State<S>>>);

/// The other end of what was written.
pub struct Outbox<S> {
    state: Arc<Mutex<State<S>>>,
    others_first: OthersFirst,
}

struct State<S> {
    stream: S,
    held: Vec<u8>,
}

/// Puts an outbox before a stream.
pub fn outbox<S>(stream: S) -> (Connected<S>, Outbox<S>) {
    let state = Arc::new(Mutex::new(State { stream, held: Vec::new() }));
    (Connected(state.clone()), Outbox { state, others_first: OthersFirst::default() })
}

impl<S: AsyncWrite + Unpin> Outbox<S> {
    /// Lets a connection work that writes here, until it ends or cannot be written to. Cancel-safe, as far as that is.
    ///
    /// While it `is_busy`, others may have something for it when one has. Else nothing is waited for: a turn of the others
    /// wakes a thread, which costs more than a small answer.
    pub async fn drive<T, E>(
        &mut self,
        mut connection: Pin<&mut impl Future<Output = Result<T, E>>>,
        is_busy: impl Fn() -> bool,
    ) -> Result<T, E>
    where
        E: From<io::Error>,
    {
        poll_fn(|context| {
            if !self.others_first.have_run_if(&is_busy, context) {
                return Poll::Pending;
            }
            let ended = connection.as_mut().poll(context);
            match self.state.lock().poll_send(context) {
                Poll::Ready(Err(error)) if ended.is_pending() => Poll::Ready(Err(error.into())),
                _ => ended,
            }
        })
        .await
    }
}

impl<S: AsyncWrite + Unpin> State<S> {
    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.held.is_empty() {
            ready!(self.poll_write_with(context, &[]))?;
        }
        Pin::new(&mut self.stream).poll_flush(context)
    }

    /// Writes what is held and then these pieces, as much as the stream takes at once. Returns how much of the pieces.
    fn poll_write_with(
        &mut self,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut all = [IoSlice::new(&[]); PIECES_MAX];
        let held = std::iter::once(IoSlice::new(&self.held));
        let mut count = 0;
        for (place, piece) in all.iter_mut().zip(held.chain(pieces.iter().copied())) {
            *place = piece;
            count += 1;
        }
        let all = all.get(..count).unwrap_or_default();
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(context, all))?;
        if written == 0 {
            return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
        }
        let of_held = written.min(self.held.len());
        self.held.drain(..of_held);
        if self.held.is_empty() && self.held.capacity() > KEPT_BYTES {
            self.held = Vec::new();
        }
        Poll::Ready(Ok(written - of_held))
    }

    fn poll_write(&mut self, context: &mut Context<'_>, pieces: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        let length = pieces.iter().map(|piece| piece.len()).sum();
        loop {
            if length <= COPIED_BYTES_MAX && self.held.len() + length <= HELD_BYTES_MAX {
                if self.held.len() + length > KEPT_BYTES {
                    // At once: else what is held would be copied each time that it has doubled.
                    self.held.reserve_exact(HELD_BYTES_MAX - self.held.len());
                }
                pieces.iter().for_each(|piece| self.held.extend_from_slice(piece));
                return Poll::Ready(Ok(length));
            }
            // None of the pieces: only some of what was held has gone.
            let written = ready!(self.poll_write_with(context, pieces))?;
            if written > 0 {
                return Poll::Ready(Ok(written));
            }
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Connected<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Connected<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.0.lock().poll_write(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.0.lock().poll_write(context, pieces)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// What is held goes when the connection has done its work.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.0.lock();
        ready!(state.poll_send(context))?;
        Pin::new(&mut state.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests;
