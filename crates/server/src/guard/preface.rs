//! Hands HTTP/2's connection preface on in one piece.
//!
//! The library takes a connection for HTTP/1 first, and for HTTP/2 only if all of the preface is there when that fails (hyper-util
//! 0.1.23, `auto::Connection`). It answers 400 to one that the network or a proxy has cut in two.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};

/// RFC 9113, section 3.4.
pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The first bytes of a connection, which are held back for as long as they may be the beginning of the preface.
#[derive(Default)]
pub(super) struct FirstBytes {
    bytes: [u8; PREFACE.len()],
    /// So many were read,
    read: usize,
    /// and so many handed on.
    given: usize,
    /// They are the preface, or will never be.
    is_decided: bool,
}

impl FirstBytes {
    /// As [`AsyncRead::poll_read`] of `stream`, of which nobody else may have read.
    pub(super) fn poll_read(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while !self.is_decided {
            let mut first = ReadBuf::new(&mut self.bytes);
            first.set_filled(self.read);
            ready!(Pin::new(&mut *stream).poll_read(context, &mut first))?;
            let has_ended = first.filled().len() == self.read;
            self.is_decided = has_ended || first.remaining() == 0 || !PREFACE.starts_with(first.filled());
            self.read = first.filled().len();
        }
        if self.given == self.read {
            return Pin::new(stream).poll_read(context, buffer);
        }
        let end = self.read.min(self.given + buffer.remaining());
        buffer.put_slice(self.bytes.get(self.given..end).unwrap_or_default());
        self.given = end;
        Poll::Ready(Ok(()))
    }
}
