//! The end that carries calls out.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use async_trait::async_trait;
use base::Shutdown;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use http::{Request, Response};
use proto::peer as wire;
use tokio::sync::mpsc;
use tokio::task::coop::has_budget_remaining;
use tonic::body::Body;
use tonic::{Status, Streaming};
use tracing::debug;

use super::exchange::{answer_with, refusal, request_of};
use super::{IN_MESSAGE_MAX, MESSAGE_BYTES};
use crate::clients::Turns;
use crate::peer::forward::FORWARDED_MAX;

/// Carries out what clients have asked of other members.
#[async_trait]
pub(crate) trait ForMembers: Send + Sync {
    /// Answers a call that another member forwards.
    async fn carry_out_for_member(&self, request: Request<Body>) -> Response<Body>;
}

/// Carries out the calls of a stream side by side, until it ends. As many wait here for their answers, or answers for the
/// member, as that one has room for.
pub(in crate::peer) async fn serve(
    (here, turns): (Arc<dyn ForMembers>, Arc<Turns>),
    mut said: Streaming<wire::CarryOutRequest>,
    to_member: mpsc::UnboundedSender<wire::CarryOutResponse>,
    stopping: Shutdown,
) {
    let mut under_way = FuturesUnordered::new();
    let mut stops = pin!(stopping.begun());
    let (mut hears, mut closes) = (true, false);
    while hears || !under_way.is_empty() {
        let has_room = under_way.len() < FORWARDED_MAX;
        let answers = poll_fn(|context| {
            let (mut answers, mut bytes) = (Vec::new(), 0);
            while answers.len() < IN_MESSAGE_MAX
                && bytes < MESSAGE_BYTES
                && let Poll::Ready(Some(answer)) = under_way.poll_next_unpin(context)
            {
                let answer: wire::Answer = answer;
                bytes += answer.body.len();
                answers.push(answer);
            }
            if answers.is_empty() { Poll::Pending } else { Poll::Ready(answers) }
        });
        let message = tokio::select! {
            biased;
            answers = answers => wire::CarryOutResponse { answers, closes: false },
            () = &mut stops, if !closes => {
                closes = true;
                wire::CarryOutResponse { answers: Vec::new(), closes }
            }
            heard = said.message(), if hears && has_room => {
                match heard {
                    Ok(Some(wire::CarryOutRequest { calls })) => {
                        under_way.extend(calls.into_iter().map(|call| answer(here.as_ref(), &turns, call)));
                    }
                    Ok(None) => hears = false,
                    Err(status) => return debug!(%status, "a member's stream of calls broke"),
                }
                continue;
            }
        };
        if to_member.send(message).is_err() {
            return;
        }
    }
}

async fn answer(here: &dyn ForMembers, turns: &Arc<Turns>, call: wire::Call) -> wire::Answer {
    let number = call.number;
    match request_of(call) {
        Ok(mut request) => {
            request.extensions_mut().insert(turns.clone());
            answer_with(number, within_budget(here.carry_out_for_member(request)).await).await
        }
        Err(reason) => refusal(number, Status::invalid_argument(reason)),
    }
}

/// For one of thousands in a task. Once tokio's budget for the task is used up, all of them would be polled in vain, and woken again in
/// the reverse order: those in the middle would never get on. Where they wake themselves, [`FuturesUnordered`] stops.
fn within_budget<F: Future + Unpin>(mut work: F) -> impl Future<Output = F::Output> {
    poll_fn(move |context| {
        if !has_budget_remaining() {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        work.poll_unpin(context)
    })
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::task::coop::consume_budget;

    use super::*;

    /// Answers at once where the task has budget, and counts how often it is polled.
    #[derive(Default)]
    struct Polls(AtomicUsize);

    #[async_trait]
    impl ForMembers for Polls {
        async fn carry_out_for_member(&self, _: Request<Body>) -> Response<Body> {
            let mut work = pin!(consume_budget());
            poll_fn(|context| {
                self.0.fetch_add(1, Ordering::Relaxed);
                work.poll_unpin(context)
            })
            .await;
            Response::new(Body::empty())
        }
    }

    #[tokio::test]
    async fn of_thousands_of_calls_none_is_polled_in_vain_and_nearly_all_keep_their_order() {
        let (polls, turns) = (Polls::default(), Arc::default());
        let call = |number| wire::Call { number, path: "/call".to_owned(), ..wire::Call::default() };
        let calls = FuturesUnordered::from_iter((0..4000).map(|number| answer(&polls, &turns, call(number))));
        let order: Vec<_> = calls.map(|answer| answer.number).collect().await;
        assert_eq!((order.len(), polls.0.into_inner()), (4000, 4000));
        assert!(order[..3500].is_sorted());
    }
}
