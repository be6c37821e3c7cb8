//! Turns away clients for what the HTTP/2 library has no limit for: pings, trailers, and calls that are cancelled.
//!
//! The HTTP/2 library answers every PING and has no limit for them. etcd has one, through Go's gRPC: pings that come
//! within 5 seconds of the last are strikes, unless the server has sent something of use in between; with the third
//! strike the client is told to calm down, in the words that its library knows, and the connection is closed. The
//! same is done here, beside the library, by looking at the frames that pass.
//!
//! Different from etcd: a client without calls under way may ping every 5 seconds too (etcd: every 2 hours).
//!
//! The library keeps a request's trailers for as long as its answer waits, whether or not anybody will read them. gRPC has none, and Go's
//! ends a connection on which they come. And it keeps a call that is cancelled while its answer waits for the socket, until that takes
//! more; and to the connection's end one whose answer waits for the connection's window (h2 0.4.21, `assign_connection_capacity`). Which
//! calls these are cannot be seen from here, so all count, and after some thousand the client is asked to connect anew.
//!
//! Nor does it say which call was the last one until the client has answered its GOAWAY: the guard does, for one that is not waited for.

pub(crate) mod frames;
mod preface;

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use base::{Clock, Shutdown};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use frames::{Direction, Frame, Frames};
use preface::FirstBytes;

/// etcd's `--grpc-keepalive-min-time` by default.
const PING_INTERVAL_MIN: Duration = Duration::from_secs(5);
/// What Go's gRPC forgives.
const STRIKES_MAX: u32 = 2;

/// A connection lasts for as many cancelled calls as it can have at a time, and for so many at least.
const RESETS_MIN: u32 = 256;
/// After so many times that it is cut. Who has heard of its end may still cancel all that it has, and what was on its way.
const RESETS_TIMES_MAX: u32 = 3;

/// A GOAWAY frame: 22 bytes, on no stream; every stream may have been worked on; ENHANCE_YOUR_CALM; and the words by
/// which Go's gRPC clients know to ping less often from then on.
const CALM_DOWN: &[u8] =
    b"\x00\x00\x16\x07\x00\x00\x00\x00\x00\x7f\xff\xff\xff\x00\x00\x00\x0btoo_many_pings";

/// The head of a GOAWAY frame that has the last stream and a reason, and no words.
const GOAWAY_HEAD: &[u8] = b"\x00\x00\x08\x07\x00\x00\x00\x00\x00";
const NO_ERROR: [u8; 4] = [0; 4];

/// What a guard has seen of a client, for who serves the connection.
pub(crate) struct Conduct {
    /// Given when the client should be asked to connect anew.
    worn_out: Shutdown,
    spoke: AtomicBool,
    offence: OnceLock<&'static str>,
    is_dismissed: AtomicBool,
}

impl Conduct {
    pub(crate) fn new(worn_out: Shutdown) -> Arc<Conduct> {
        let [spoke, is_dismissed] = [false; 2].map(AtomicBool::new);
        Arc::new(Conduct { worn_out, spoke, offence: OnceLock::new(), is_dismissed })
    }

    /// Has the next flush name the last call that was read. The client then knows that later ones have not happened, and gRPC sends them
    /// to another server (RFC 9113, section 6.8). So nothing may be read any more.
    pub(crate) fn dismiss(&self) {
        self.is_dismissed.store(true, Ordering::Relaxed);
    }

    /// Whether the client has sent anything but a part of HTTP/2's preface.
    pub(crate) fn has_spoken(&self) -> bool {
        self.spoke.load(Ordering::Relaxed)
    }

    /// Why the guard has ended the connection, unless the client was told.
    pub(crate) fn offence(&self) -> Option<&'static str> {
        self.offence.get().copied()
    }
}

/// See the module.
pub(crate) struct FrameGuard<S> {
    stream: S,
    clock: Arc<dyn Clock>,
    conduct: Arc<Conduct>,
    first_bytes: FirstBytes,
    inbound: Frames,
    outbound: Frames,
    last_ping: Option<Duration>,
    /// Something of use was sent since the last ping.
    useful: bool,
    strikes: u32,
    resets: u64,
    /// With so many the connection is worn out. Without a number nothing is held against the client.
    resets_max: Option<u32>,
    /// How much of the last words has been sent.
    said: usize,
}

impl<S> FrameGuard<S> {
    /// `calls_max` is none for a connection whose other end may do as it likes.
    pub(crate) fn new(
        stream: S,
        clock: Arc<dyn Clock>,
        conduct: Arc<Conduct>,
        calls_max: Option<u32>,
    ) -> FrameGuard<S> {
        FrameGuard {
            stream,
            clock,
            conduct,
            first_bytes: FirstBytes::default(),
            inbound: Frames::new(Direction::FromClient),
            outbound: Frames::new(Direction::FromServer),
            last_ping: None,
            useful: false,
            strikes: 0,
            resets: 0,
            resets_max: calls_max.map(|calls_max| calls_max.max(RESETS_MIN)),
            said: 0,
        }
    }

    /// Fails with the offence for which the connection ends at once.
    fn received(&mut self, bytes: &[u8]) -> Result<(), &'static str> {
        if !bytes.is_empty() && !self.conduct.has_spoken() {
            self.conduct.spoke.store(true, Ordering::Relaxed);
        }
        let Some(resets_max) = self.resets_max.map(u64::from) else { return Ok(()) };
        let (mut pings, mut has_trailers) = (0, false);
        self.inbound.pass(bytes, |frame| match frame {
            Frame::Ping => pings += 1,
            Frame::Reset => self.resets += 1,
            Frame::Trailers => has_trailers = true,
            Frame::Useful | Frame::Other => {}
        });
        self.pinged(pings);
        if self.resets >= resets_max {
            self.conduct.worn_out.begin();
        }
        if has_trailers {
            Err("it has sent trailers")
        } else if self.resets > u64::from(RESETS_TIMES_MAX) * resets_max {
            Err("it goes on cancelling calls, and does not connect anew")
        } else {
            Ok(())
        }
    }

    fn pinged(&mut self, pings: u32) {
        for _ in 0..pings {
            let now = self.clock.now();
            let soon = self.last_ping.is_some_and(|last| now < last + PING_INTERVAL_MIN);
            if std::mem::take(&mut self.useful) {
                self.strikes = 0;
            } else if soon {
                self.strikes = self.strikes.saturating_add(1);
            }
            self.last_ping = Some(now);
        }
    }

    fn sent(&mut self, bytes: &[u8]) {
        let useful = &mut self.useful;
        self.outbound.pass(bytes, |frame| *useful |= frame == Frame::Useful);
    }
}

impl<S: AsyncWrite + Unpin> FrameGuard<S> {
    /// Ends the connection of a client that has struck out, as soon as no frame is half sent. Ready when there is no
    /// reason to.
    fn poll_patience(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.strikes <= STRIKES_MAX || !self.outbound.is_between_frames() {
            return Poll::Ready(Ok(()));
        }
        ready!(self.poll_last_words(context, CALM_DOWN))?;
        Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the client pings too often")))
    }

    /// The GOAWAY that is due for a client that is dismissed. None for one that may do as it likes: its frames are not followed.
    fn dismissal(&self) -> Option<Vec<u8>> {
        let is_due = self.conduct.is_dismissed.load(Ordering::Relaxed) && self.outbound.is_between_frames();
        let last = self.inbound.newest_stream().filter(|_| is_due)?;
        Some([GOAWAY_HEAD, &last.to_be_bytes(), &NO_ERROR].concat())
    }

    fn poll_last_words(&mut self, context: &mut Context<'_>, words: &[u8]) -> Poll<io::Result<()>> {
        while let Some(rest) = words.get(self.said..).filter(|rest| !rest.is_empty()) {
            self.said += ready!(Pin::new(&mut self.stream).poll_write(context, rest))?;
        }
        Pin::new(&mut self.stream).poll_flush(context)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for FrameGuard<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let guard = self.get_mut();
        let before = buffer.filled().len();
        ready!(guard.first_bytes.poll_read(&mut guard.stream, context, buffer))?;
        Poll::Ready(guard.received(buffer.filled().get(before..).unwrap_or_default()).map_err(|offence| {
            io::Error::new(io::ErrorKind::ConnectionAborted, *guard.conduct.offence.get_or_init(|| offence))
        }))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for FrameGuard<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let guard = self.get_mut();
        ready!(guard.poll_patience(context))?;
        let written = ready!(Pin::new(&mut guard.stream).poll_write(context, bytes))?;
        guard.sent(bytes.get(..written).unwrap_or_default());
        Poll::Ready(Ok(written))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let guard = self.get_mut();
        ready!(guard.poll_patience(context))?;
        let written = ready!(Pin::new(&mut guard.stream).poll_write_vectored(context, slices))?;
        let mut left = written;
        for slice in slices {
            let part = slice.get(..left.min(slice.len())).unwrap_or_default();
            guard.sent(part);
            left -= part.len();
        }
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let guard = self.get_mut();
        ready!(guard.poll_patience(context))?;
        match guard.dismissal() {
            Some(goaway) => guard.poll_last_words(context, &goaway),
            None => Pin::new(&mut guard.stream).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests;
