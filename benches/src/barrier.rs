//! Keeps the two runs of `--beside` in step. Else one is in a row while the other rests, or gets the memory of the other's store.

use std::io;
use std::os::fd::AsFd;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

/// The way to the other run; by default there is none, and nobody is waited for.
#[derive(Default)]
pub(crate) struct Barrier(Option<UnixStream>);

impl Barrier {
    /// Of a process whose standard input is one of a pair of sockets.
    pub(crate) fn on_stdin() -> io::Result<Barrier> {
        let socket = std::os::unix::net::UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        socket.set_nonblocking(true)?;
        Ok(Barrier(Some(UnixStream::from_std(socket)?)))
    }

    /// Waits until the other run has come here as often, or has ended: why is for that one to say.
    pub(crate) async fn wait(&mut self) {
        if let Some(other) = &mut self.0
            && other.write_u8(0).await.is_ok()
        {
            let _ = other.read_u8().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn one_run_waits_for_the_other_unless_that_has_ended() {
        let (one, other) = UnixStream::pair().unwrap();
        one.writable().await.unwrap();
        let (mut one, mut other) = (Barrier(Some(one)), Barrier(Some(other)));
        {
            let mut first = pin!(one.wait());
            assert!(first.as_mut().now_or_never().is_none());
            tokio::join!(first, other.wait());
        }
        drop(other);
        one.wait().await;
    }
}
