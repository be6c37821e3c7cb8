//! One question for all who wait for its answer.

use std::future::Future;

use base::{PlantedBug, Shutdown, in_own_task, is_planted};
use futures_util::stream::{FuturesUnordered, StreamExt};
use thiserror::Error;
use tokio::sync::{mpsc, oneshot};

/// Who waits for the next question to be sent; further ones wait to wait.
const WAITING_MAX: usize = 4096;
/// How many questions are under way at a time. With a second one nobody who comes late waits for two whole answers.
const UNDER_WAY_MAX: usize = 2;

/// The question was not answered, because this process stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the process is stopping")]
pub struct NotAsked;

/// The handle of those who ask. Cheap to clone.
#[derive(Debug)]
pub struct Asks<T> {
    waiting: mpsc::Sender<oneshot::Sender<T>>,
}

impl<T> Clone for Asks<T> {
    fn clone(&self) -> Asks<T> {
        Asks { waiting: self.waiting.clone() }
    }
}

/// A handle for asking `question`, and the future that asks: at most two questions at a time, each for all who came
/// before it was sent. The future ends with `shutdown`, or when the last handle is gone.
///
/// A failure that `is_for_all` also goes to those who wait for the next question, or they would wait twice as long for theirs. A timer
/// for each cost a read a twentieth more.
pub fn asks<T, F>(
    question: impl Fn() -> F + Send + 'static,
    is_for_all: fn(&T) -> bool,
    shutdown: Shutdown,
) -> (Asks<T>, impl Future<Output = ()> + Send)
where
    T: Clone + Send + 'static,
    F: Future<Output = T> + Send + 'static,
{
    let (waiting, waiters) = mpsc::channel(WAITING_MAX);
    (Asks { waiting }, ask_all(question, is_for_all, waiters, shutdown))
}

impl<T: Send + 'static> Asks<T> {
    /// The answer to a question that is sent after this was called: what was true before the call is known to whoever
    /// answers. Or the failure of an earlier one. Cancel-safe.
    pub async fn ask(&self) -> Result<T, NotAsked> {
        let (answer, answered) = oneshot::channel();
        if let Err(refused) = self.waiting.try_send(answer) {
            // A place is kept for who has waited for it, also for a stream that is not polled and would never take it.
            let waiting = self.waiting.clone();
            let sent = in_own_task(async move { waiting.send(refused.into_inner()).await.is_ok() });
            if sent.await != Ok(true) {
                return Err(NotAsked);
            }
        }
        answered.await.map_err(|_| NotAsked)
    }
}

async fn ask_all<T, F>(
    question: impl Fn() -> F,
    is_for_all: fn(&T) -> bool,
    mut waiters: mpsc::Receiver<oneshot::Sender<T>>,
    shutdown: Shutdown,
) where
    T: Clone,
    F: Future<Output = T>,
{
    let mut under_way = FuturesUnordered::new();
    loop {
        tokio::select! {
            // Answers before questions: they make room, and whoever comes meanwhile shares the next question.
            biased;
            () = shutdown.begun() => return,
            Some(answer) = under_way.next() => {
                let is_shared = is_for_all(&answer) || is_planted(PlantedBug::AskJoined);
                while is_shared && let Ok(late) = waiters.try_recv() {
                    let _ = late.send(T::clone(&answer));
                }
            }
            first = waiters.recv(), if under_way.len() < UNDER_WAY_MAX => {
                let Some(first) = first else { return };
                // Taken before the question is sent: it serves these, and nobody who comes later.
                let mut served = vec![first];
                while served.len() < WAITING_MAX && let Ok(waiter) = waiters.try_recv() {
                    served.push(waiter);
                }
                let question = question();
                under_way.push(async move {
                    let answer = question.await;
                    for waiter in served {
                        // Who has gone away needs no answer.
                        let _ = waiter.send(answer.clone());
                    }
                    answer
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Duration;

    use base::{Clock, ManualClock, Random, SeededRandom};
    use futures_util::FutureExt;
    use tokio::task::unconstrained;
    use tokio::time::timeout;

    use super::*;

    /// The order in which things happen.
    #[derive(Default)]
    struct Order(AtomicU64);

    impl Order {
        fn next(&self) -> u64 {
            self.0.fetch_add(1, Ordering::SeqCst)
        }
    }

    async fn yield_some(random: &SeededRandom, most: u64) {
        for _ in 0..random.next_u64() % most {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test]
    async fn an_answer_serves_only_those_who_came_before_its_question_was_sent() {
        for seed in 0..50 {
            let random = Arc::new(SeededRandom::new(seed));
            let order = Arc::new(Order::default());
            let questions = Arc::new(AtomicU64::new(0));
            let question = {
                let (random, order, questions) = (random.clone(), order.clone(), questions.clone());
                move || {
                    let (random, order, questions) = (random.clone(), order.clone(), questions.clone());
                    async move {
                        let sent = order.next();
                        assert!(questions.fetch_add(1, Ordering::SeqCst) < 2, "two at a time");
                        yield_some(&random, 20).await;
                        questions.fetch_sub(1, Ordering::SeqCst);
                        sent
                    }
                }
            };
            let (asks, asking) = asks(question, |_| false, Shutdown::new());
            let clients = futures_util::future::join_all((0..100).map(|_| {
                let (asks, random, order) = (asks.clone(), random.clone(), order.clone());
                async move {
                    yield_some(&random, 200).await;
                    let came = order.next();
                    let sent = asks.ask().await.unwrap();
                    assert!(came < sent, "asked at {came}, answered by a question of {sent}");
                    sent
                }
            }));
            drop(asks);
            let (sent, ()) = tokio::join!(clients, asking);
            let distinct: std::collections::HashSet<_> = sent.iter().collect();
            assert!(distinct.len() < 60, "{} questions for 100", distinct.len());
        }
    }

    #[test]
    fn without_r11_it_serves_who_came_later() {
        let test = "asks::tests::an_answer_serves_only_those_who_came_before_its_question_was_sent";
        assert!(base::is_found_by(PlantedBug::AskJoined, test).unwrap());
    }

    #[tokio::test]
    async fn those_who_wait_and_are_not_polled_keep_nobody_from_asking() {
        let (asks, asking) = asks(|| async {}, |()| false, Shutdown::new());
        let mut parked: Vec<_> = (0..2 * WAITING_MAX).map(|_| Box::pin(unconstrained(asks.ask()))).collect();
        assert!(parked.iter_mut().all(|asked| asked.now_or_never().is_none()));
        tokio::select! {
            // A backstop: nothing here takes time.
            answer = timeout(Duration::from_secs(60), asks.ask()) => assert_eq!(answer, Ok(Ok(()))),
            () = asking => unreachable!("there is a handle"),
        }
    }

    #[tokio::test]
    async fn who_asks_while_the_process_stops_is_told() {
        let shutdown = Shutdown::new();
        let (asks, asking) = asks(std::future::pending::<()>, |()| false, shutdown.clone());
        let stop = async { shutdown.begin() };
        let (answer, (), ()) = tokio::join!(asks.ask(), asking, stop);
        assert_eq!(answer, Err(NotAsked));
        assert_eq!(asks.ask().await, Err(NotAsked));
    }

    #[tokio::test]
    async fn who_waits_for_the_questions_before_fails_with_them() {
        let clock = ManualClock::default();
        let time = clock.clone();
        let in_vain = move || {
            let time = time.clone();
            async move { time.sleep(Duration::from_secs(7)).await }
        };
        let (asks, asking) = asks(in_vain, |()| true, Shutdown::new());
        let (mut asking, mut answers) =
            (Box::pin(asking), [(); UNDER_WAY_MAX + 1].map(|()| Box::pin(asks.ask())));
        for answer in &mut answers {
            assert_eq!((answer.now_or_never(), (&mut asking).now_or_never()), (None, None));
        }
        clock.advance(Duration::from_secs(7));
        assert_eq!((&mut asking).now_or_never(), None);
        assert_eq!(answers.map(FutureExt::now_or_never), [Some(Ok(())); UNDER_WAY_MAX + 1]);
    }
}
