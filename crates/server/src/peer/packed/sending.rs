//! The end that has calls.

use std::collections::HashMap;
use std::ops::Deref;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use base::{OthersFirst, Shutdown};
use bytes::Bytes;
use fleet::Unsent;
use futures_util::stream::Stream;
use http::HeaderMap;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use proto::peer as wire;
use tokio::sync::{mpsc, oneshot};
use tonic::Status;
use tracing::debug;

use super::exchange::headers_to_wire;
use super::{IN_MESSAGE_MAX, MESSAGE_BYTES};
use crate::peer::forward::Taken;
use crate::peer::{Connection, Outgoing, remote};

/// The largest message of answers: one answer of the largest size that a client is sent, beside others.
const ANSWERS_BYTES_MAX: usize = (2 << 30) + 2 * MESSAGE_BYTES;

/// Where calls over a connection go to be sent together.
#[derive(Default)]
pub(crate) struct Packing(Mutex<State>);

#[derive(Default)]
enum State {
    /// Nobody has looked for it yet.
    #[default]
    New,
    /// Each call goes by itself: the other end has not said yet that it takes them together, or takes none any more.
    Closed,
    Open(mpsc::UnboundedSender<Waiting>),
}

impl Packing {
    /// Where calls are taken now. The first one who asks is told by `true` that somebody has to [`open`] it.
    pub(in crate::peer) fn queue(&self) -> (Option<Queue>, bool) {
        let mut state = self.0.lock();
        match &*state {
            State::Open(queue) => (Some(Queue(queue.clone())), false),
            State::Closed => (None, false),
            State::New => {
                *state = State::Closed;
                (None, true)
            }
        }
    }
}

/// Takes calls that go together.
pub(in crate::peer) struct Queue(mpsc::UnboundedSender<Waiting>);

/// A call that has not gone yet.
struct Waiting {
    path: String,
    headers: HeaderMap,
    body: Bytes,
    answer: Answered,
}

/// Where the answer to a call goes.
struct Answered {
    to: oneshot::Sender<Result<wire::Answer, Unsent>>,
    /// Also when nobody waits any more: the other end is not told, and has the call until it answers.
    _room: Taken,
}

impl Answered {
    fn tell(self, answer: Result<wire::Answer, Unsent>) {
        // Somebody may have stopped waiting.
        let _ = self.to.send(answer);
    }
}

impl Queue {
    /// Sends a call. An error says whether the other end can have seen it. One whose future is dropped may be carried out or not.
    pub(in crate::peer) async fn send(
        self,
        path: &str,
        headers: HeaderMap,
        body: Bytes,
        room: Taken,
    ) -> Result<wire::Answer, Unsent> {
        let (to, answered) = oneshot::channel();
        let answer = Answered { to, _room: room };
        let waiting = Waiting { path: path.to_owned(), headers, body, answer };
        self.0.send(waiting).map_err(|_| unsent())?;
        // Whoever ends the stream waits for this end of the queue.
        drop(self);
        answered.await.map_err(|_| Unsent::Perhaps("its stream ended".to_owned()))?
    }
}

fn unsent() -> Unsent {
    Unsent::Certainly("the stream for it has ended".to_owned())
}

/// Takes calls to the other end of a connection, and the answers back, until that end takes none any more; or until
/// `drained`, when nobody waits for an answer. It ends with the last handle of the connection. `messages` counts what is sent.
pub(in crate::peer) async fn open(connection: Connection, drained: Shutdown, messages: Counter) {
    let server = connection.peer.name.clone();
    let outgoing = Arc::downgrade(&connection.shared);
    if let Err(status) = drained.or(carry(connection, &outgoing, messages)).await.unwrap_or(Ok(())) {
        debug!(server, %status, "calls do not go there together any more");
    }
    set(&outgoing, State::Closed);
}

async fn carry(connection: Connection, outgoing: &Weak<Outgoing>, messages: Counter) -> Result<(), Status> {
    let (queue, calls, unanswered) = queue(messages);
    let mut answers = remote::client(connection)
        .max_decoding_message_size(ANSWERS_BYTES_MAX)
        .carry_out(calls)
        .await?
        .into_inner();
    set(outgoing, State::Open(queue));
    while let Some(wire::CarryOutResponse { answers, closes }) = answers.message().await? {
        if closes {
            // What is in the queue still goes, and is answered.
            set(outgoing, State::Closed);
        }
        unanswered.answer(answers);
    }
    Ok(())
}

fn set(outgoing: &Weak<Outgoing>, state: State) {
    if let Some(outgoing) = outgoing.upgrade() {
        *outgoing.packing.0.lock() = state;
    }
}

/// Takes calls at one end and sends them at the other; who waits for answers is told when what the last one keeps is dropped.
fn queue(messages: Counter) -> (mpsc::UnboundedSender<Waiting>, Calls, EndOnDrop) {
    let (queue, calls) = mpsc::unbounded_channel();
    let unanswered = Arc::new(Unanswered::default());
    let calls = Calls {
        queue: calls,
        unanswered: unanswered.clone(),
        messages,
        count: 0,
        others_first: OthersFirst::default(),
    };
    (queue, calls, EndOnDrop(unanswered))
}

/// Who waits for which answer; nothing once there are none any more.
struct Unanswered(Mutex<Option<HashMap<u64, Answered>>>);

impl Default for Unanswered {
    fn default() -> Unanswered {
        Unanswered(Mutex::new(Some(HashMap::new())))
    }
}

impl Unanswered {
    /// Has somebody wait for the answer to a call that is about to be sent; `false` when none can come.
    fn wait(&self, number: u64, answer: Answered) -> bool {
        match &mut *self.0.lock() {
            Some(waiting) => {
                waiting.insert(number, answer);
                true
            }
            None => {
                answer.tell(Err(unsent()));
                false
            }
        }
    }

    fn answer(&self, answers: Vec<wire::Answer>) {
        let mut waiting = self.0.lock();
        for answer in answers {
            if let Some(answered) = waiting.as_mut().and_then(|waiting| waiting.remove(&answer.number)) {
                answered.tell(Ok(answer));
            }
        }
    }
}

/// No answer comes any more after this: whoever still waits hears that the outcome is unknown.
struct EndOnDrop(Arc<Unanswered>);

impl Deref for EndOnDrop {
    type Target = Unanswered;

    fn deref(&self) -> &Unanswered {
        &self.0
    }
}

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        let EndOnDrop(unanswered) = self;
        *unanswered.0.lock() = None;
    }
}

/// What is sent: all calls that wait at the time.
struct Calls {
    queue: mpsc::UnboundedReceiver<Waiting>,
    unanswered: Arc<Unanswered>,
    messages: Counter,
    /// Calls that have gone.
    count: u64,
    others_first: OthersFirst,
}

impl Calls {
    /// The call as it goes, unless nobody waits for it any more.
    fn take(&mut self, Waiting { path, headers, body, answer }: Waiting) -> Option<wire::Call> {
        self.count += 1;
        let number = self.count;
        let goes = !answer.to.is_closed() && self.unanswered.wait(number, answer);
        goes.then(|| wire::Call { number, path, headers: headers_to_wire(&headers), body })
    }
}

impl Stream for Calls {
    type Item = wire::CarryOutRequest;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<wire::CarryOutRequest>> {
        if !self.others_first.have_run(context) {
            return Poll::Pending;
        }
        let (mut calls, mut bytes) = (Vec::new(), 0);
        while calls.len() < IN_MESSAGE_MAX && bytes < MESSAGE_BYTES {
            match self.queue.poll_recv(context) {
                Poll::Ready(Some(waiting)) => {
                    if let Some(call) = self.take(waiting) {
                        bytes += call.body.len();
                        calls.push(call);
                    }
                }
                Poll::Ready(None) if calls.is_empty() => return Poll::Ready(None),
                Poll::Pending if calls.is_empty() => return Poll::Pending,
                Poll::Ready(None) | Poll::Pending => break,
            }
        }
        self.others_first.found(calls.len());
        self.messages.inc();
        Poll::Ready(Some(wire::CarryOutRequest { calls }))
    }
}

impl Drop for Calls {
    fn drop(&mut self) {
        self.queue.close();
        while let Ok(Waiting { answer, .. }) = self.queue.try_recv() {
            answer.tell(Err(unsent()));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use futures_util::{FutureExt, StreamExt};
    use tonic::Code;

    use super::*;
    use crate::peer::forward::{Room, Share};
    use crate::peer::packed::exchange::{refusal, response_of};

    const PATH: &str = "/etcdserverpb.KV/Put";

    type Sending = Pin<Box<dyn Future<Output = Result<wire::Answer, Unsent>>>>;

    fn place_in(room: &Room) -> Taken {
        room.take(&Share::default(), 0, false).now_or_never().unwrap()
    }

    /// So many calls that are ready to go, in order.
    fn waiting(queue: &mpsc::UnboundedSender<Waiting>, count: u8) -> Vec<Sending> {
        let send = |number| {
            let body = Bytes::from(vec![number]);
            let mut sending =
                Box::pin(Queue(queue.clone()).send(PATH, HeaderMap::new(), body, place_in(&Room::new())))
                    as Sending;
            assert!((&mut sending).now_or_never().is_none(), "not answered");
            sending
        };
        (0..count).map(send).collect()
    }

    /// The first byte of each call's body in the next message, and how to answer it.
    async fn next(calls: &mut Calls) -> Vec<(u64, u8)> {
        let message = calls.next().await.unwrap();
        message.calls.iter().map(|call| (call.number, call.body[0])).collect()
    }

    fn code(answer: wire::Answer) -> Code {
        Status::from_header_map(response_of(answer).unwrap().headers()).unwrap().code()
    }

    #[tokio::test]
    async fn whatever_waits_goes_in_one_message_and_each_call_has_its_own_answer() {
        let messages = Counter::default();
        let (queue, mut calls, unanswered) = queue(messages.clone());
        let mut sending = waiting(&queue, 3);
        // Nobody waits for the second one any more.
        drop(sending.remove(1));
        let sent = next(&mut calls).await;
        assert_eq!((sent.iter().map(|&(_, body)| body).collect::<Vec<_>>(), messages.get()), (vec![0, 2], 1));
        let codes = [Code::NotFound, Code::OutOfRange];
        let answers =
            sent.iter().zip(codes).map(|(&(number, _), code)| refusal(number, Status::new(code, "")));
        // In any order.
        unanswered.answer(answers.rev().collect());
        for (sending, expected) in sending.into_iter().zip(codes) {
            assert_eq!(code(sending.await.unwrap()), expected);
        }
    }

    #[tokio::test]
    async fn a_call_that_has_gone_takes_room_until_it_is_answered_though_nobody_waits_for_that() {
        let (room, (queue, mut calls, unanswered)) = (Room::new(), queue(Counter::default()));
        let mut sending = Box::pin(Queue(queue).send(PATH, HeaderMap::new(), "1".into(), place_in(&room)));
        assert!((&mut sending).now_or_never().is_none());
        let (number, _) = next(&mut calls).await[0];
        drop(sending);
        assert_eq!(room.taken().0, 1);
        unanswered.answer(vec![refusal(number, Status::unavailable(""))]);
        assert_eq!(room.taken().0, 0);
    }

    /// R27: only what was certainly not looked at may be sent again.
    #[tokio::test]
    async fn when_the_stream_ends_a_call_that_has_gone_is_perhaps_carried_out_and_no_other() {
        let (queue, mut calls, unanswered) = queue(Counter::default());
        let gone = waiting(&queue, 1).remove(0);
        next(&mut calls).await;
        let in_queue = waiting(&queue, 1).remove(0);
        drop((calls, unanswered));
        assert_matches!(gone.await, Err(Unsent::Perhaps(_)));
        assert_matches!(in_queue.await, Err(Unsent::Certainly(_)));
        let late = Queue(queue).send(PATH, HeaderMap::new(), Bytes::new(), place_in(&Room::new())).await;
        assert_matches!(late, Err(Unsent::Certainly(_)));
    }

    #[tokio::test]
    async fn a_call_that_is_sent_after_the_last_answer_has_not_gone() {
        let (queue, mut calls, unanswered) = queue(Counter::default());
        let sending = waiting(&queue, 1).remove(0);
        drop(unanswered);
        // It lets others go first once.
        for _ in 0..2 {
            assert!(calls.next().now_or_never().is_none(), "there is nothing to send");
        }
        assert_matches!(sending.await, Err(Unsent::Certainly(_)));
    }
}
