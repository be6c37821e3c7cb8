//! A leader that stops does not wait for the rest of a write whose sender is slow or stands still: the whole fleet would wait with it.

use std::error::Error as _;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use http::Response;
use http_body::{Body, Frame, SizeHint};
use thiserror::Error;
use tonic::Status;

use crate::backend::Backend;

/// For so long behind the last of a message that has come before the hand-over its rest is waited for: half of what a hand-over may take.
pub(crate) const MESSAGE_REST_TIME_MAX: Duration = Duration::from_millis(100);

#[derive(Debug, Error)]
#[error("this server stops, and the message of the call has not come to its end: nothing was done")]
struct Unfinished;

/// The body of a call with one message, which is not begun before the body has ended.
pub(super) struct Impatient<B> {
    body: B,
    backend: Arc<Backend>,
    /// While the next frame is waited for; in a hand-over, while any is.
    too_late: Option<BoxFuture<'static, ()>>,
}

impl<B> Impatient<B> {
    pub(super) fn new(body: B, backend: Arc<Backend>) -> Impatient<B> {
        Impatient { body, backend, too_late: None }
    }
}

impl<B: Body<Error = Status> + Unpin> Body for Impatient<B> {
    type Data = B::Data;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, Status>>> {
        let Impatient { body, backend, too_late } = self.get_mut();
        let frame = match Pin::new(body).poll_frame(context) {
            Poll::Ready(frame) => frame,
            Poll::Pending => {
                ready!(
                    too_late
                        .get_or_insert_with(|| patience_ends(backend.clone()).boxed())
                        .poll_unpin(context)
                );
                *too_late = None;
                let mut status = Status::unavailable(Unfinished.to_string());
                status.set_source(Arc::new(Unfinished));
                Some(Err(status))
            }
        };
        if !backend.hand_over.has_begun() {
            *too_late = None;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

async fn patience_ends(backend: Arc<Backend>) {
    let late = backend.clock.now() + MESSAGE_REST_TIME_MAX;
    backend.hand_over.begun().await;
    backend.clock.sleep_until(late).await;
}

/// The answer to a call; or, where its message was not waited for, what [`Grpc::turn_away`](super::Grpc::turn_away) says.
pub(crate) fn unless_unfinished<B>(response: Response<B>) -> Result<Response<B>, h2::Error> {
    let cause = response.extensions().get::<Status>().and_then(Status::source);
    match cause.is_some_and(|cause| cause.is::<Unfinished>()) {
        true => Err(h2::Reason::REFUSED_STREAM.into()),
        false => Ok(response),
    }
}
