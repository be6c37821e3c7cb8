//! Questions for the newest revision go on streams that stay open (`docs/adr/0029-questions-on-open-streams.md`).
//!
//! A stream belongs to one question until that is answered, and ends with a question that is given up or refused. So an answer cannot be
//! taken for that of a later question (`docs/protocol.md`, R11).

use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::stream::{self, StreamExt};
use parking_lot::Mutex;
use proto::peer::{ConfirmRequest, ConfirmResponse};
use tokio::sync::mpsc;
use tonic::{Code, Response, Status, Streaming};

use crate::peer::{Connection, remote};

/// Those of one connection. They end with its last handle.
#[derive(Default)]
pub(in crate::peer) struct Streams {
    /// All that was asked on these is answered. They are as many as questions were under way at a time, which [`fleet::asks()`] bounds.
    idle: Mutex<Vec<Stream>>,
    /// The other end is of a version that takes each question as a call.
    are_unknown: AtomicBool,
}

struct Stream {
    questions: mpsc::Sender<ConfirmRequest>,
    answers: Streaming<ConfirmResponse>,
}

/// What the other end answers once it has heard this question. Cancel-safe.
pub(super) async fn ask(
    connection: &Connection,
    question: ConfirmRequest,
) -> Result<ConfirmResponse, Status> {
    let Streams { are_unknown, .. } = &connection.shared.questions;
    if !are_unknown.load(Ordering::Relaxed) {
        match ask_on_stream(connection, question).await {
            Err(status) if status.code() == Code::Unimplemented => are_unknown.store(true, Ordering::Relaxed),
            answered => return answered,
        }
    }
    // In boxes, as all that is rare here.
    Box::pin(remote::client(connection.clone()).confirm(question)).await.map(Response::into_inner)
}

async fn ask_on_stream(connection: &Connection, question: ConfirmRequest) -> Result<ConfirmResponse, Status> {
    let Streams { idle, .. } = &connection.shared.questions;
    let ended = || Status::unavailable("the stream of questions has ended");
    let taken = idle.lock().pop();
    let mut stream = match taken {
        Some(stream) => stream.questions.try_send(question).map(|()| stream).map_err(|_| ended())?,
        None => Box::pin(Stream::open(connection, question)).await?,
    };
    let answer = stream.answers.message().await?.ok_or_else(ended)?;
    idle.lock().push(stream);
    Ok(answer)
}

impl Stream {
    /// One on which `first` is asked.
    async fn open(connection: &Connection, first: ConfirmRequest) -> Result<Stream, Status> {
        let (questions, mut later) = mpsc::channel(1);
        let all = stream::iter([first]).chain(stream::poll_fn(move |context| later.poll_recv(context)));
        let answers = remote::client(connection.clone()).confirm_each(all).await?.into_inner();
        Ok(Stream { questions, answers })
    }
}

#[cfg(test)]
mod tests;
