//! The connection with one store. Steps of transactions go there on streams of `BatchCommands`, many regions in a message (ADR 0037).
//!
//! A stream has one message under way, and is used again only when all of that was answered: so no answer can be taken for that of
//! another message.

mod merging;
mod reads;

use std::sync::Arc;

use futures_util::stream;
use parking_lot::Mutex;
use prost::Message;
use tikv_client::Error;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;
use tonic::client::Grpc;
use tonic::codec::{CompressionEncoding, ProstCodec};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming};

use self::merging::ValueSize;
use self::reads::Gathering;
use super::messages::{Answers, BatchRollbackRequest, Commands, GetRequest, Step};
use super::responses::{PlainResponse, Response};
use crate::limits::{
    IDLE_READ_STREAMS_MAX, KEPT_ANSWER_BYTES_MAX, PART_BYTES_MAX, REQUEST_TIME_MAX, STORE_STREAMS_MAX,
};

/// See the module.
pub(super) struct Store {
    client: Grpc<Channel>,
    idle: Mutex<Vec<CommandStream>>,
    /// Who waited for HTTP/2 to allow a further stream would do so in vain: idle ones are not closed.
    turns: Semaphore,
    /// The reads that others can still join.
    gathering: Mutex<Option<Gathering>>,
    value_size: ValueSize,
}

/// It is cancelled when this is dropped.
struct CommandStream {
    commands: mpsc::Sender<Commands>,
    answers: Streaming<Answers>,
}

impl CommandStream {
    /// In order: TiKV warns of one that is cancelled.
    async fn close(mut self) {
        drop(self.commands);
        // All was answered, however it ends.
        let _ = self.answers.message().await;
    }
}

impl Store {
    /// An answer of more than `message_bytes_max` is an error.
    pub(super) fn new(channel: Channel, message_bytes_max: usize) -> Store {
        // Some versions of TiKV compress whether or not they are asked to.
        let client = Grpc::new(channel)
            .accept_compressed(CompressionEncoding::Gzip)
            .max_decoding_message_size(message_bytes_max);
        Store {
            client,
            idle: Mutex::default(),
            gathering: Mutex::default(),
            value_size: ValueSize::new(),
            turns: Semaphore::new(STORE_STREAMS_MAX),
        }
    }

    /// Sends the requests in one message, and puts the response to each in its place. After an error some are missing, and may have been
    /// carried out all the same.
    pub(super) async fn send<S: Step>(
        self: Arc<Self>,
        requests: Vec<S>,
        responses: &mut [Option<Response>],
    ) -> Result<(), Error> {
        if S::IS_READ {
            let reads = requests.into_iter().filter_map(|request| request.into_command().read);
            return in_time(S::NAME, self.read_all(reads.collect(), responses)).await;
        }
        let exchange = async {
            // Never closed.
            let _turn = self.turns.acquire().await;
            self.exchange(requests, responses, |_| {}).await
        };
        in_time(S::NAME, exchange).await
    }

    /// As [`Store::send`] for the rollbacks of probes, with a call for each and no limit of time. Probes are given up by the hundred, and TiKV takes it
    /// badly when a stream ends with commands under way.
    pub(super) async fn probe<S: Step>(
        &self,
        requests: Vec<S>,
        responses: &mut [Option<Response>],
    ) -> Result<(), Error> {
        let rollbacks = requests.into_iter().filter_map(|request| request.into_command().rollback);
        for (rollback, place) in rollbacks.zip(responses) {
            let answered = self.call::<PlainResponse>(BatchRollbackRequest::PATH, rollback).await;
            *place = Some(answered.map_err(Error::GrpcAPI)?.into());
        }
        Ok(())
    }

    /// One message on a stream, for who has a turn. `on_answers` sees the responses whenever more have come.
    async fn exchange<S: Step>(
        &self,
        requests: Vec<S>,
        responses: &mut [Option<Response>],
        mut on_answers: impl FnMut(&mut [Option<Response>]),
    ) -> Result<(), Status> {
        let message = Commands::of(requests);
        // A stream keeps the room of its largest message.
        let mut is_large = message.encoded_len() > 2 * PART_BYTES_MAX;
        let mut stream = self.begin(message).await?;
        while responses.iter().any(Option::is_none) {
            let answers = stream.answers.message().await?.ok_or_else(ended)?;
            is_large |= answers.encoded_len() > KEPT_ANSWER_BYTES_MAX;
            answers.sort_into::<S>(responses).map_err(Status::internal)?;
            on_answers(responses);
        }
        match is_large || S::IS_READ && self.idle.lock().len() >= IDLE_READ_STREAMS_MAX {
            true => stream.close().await,
            false => self.idle.lock().push(stream),
        }
        Ok(())
    }

    /// The stream that the message is on its way in.
    async fn begin(&self, mut message: Commands) -> Result<CommandStream, Status> {
        while let Some(stream) = self.idle.lock().pop() {
            match stream.commands.try_send(message) {
                Ok(()) => return Ok(stream),
                // It has broken while it was idle, which says nothing about the store now.
                Err(unsent) => message = unsent.into_inner(),
            }
        }
        let (commands, mut queued) = mpsc::channel(1);
        // Before the call, which returns only with the first answer.
        commands.send(message).await.map_err(|_| ended())?;
        let request = Request::new(stream::poll_fn(move |context| queued.poll_recv(context)));
        let path = PathAndQuery::from_static(Commands::PATH);
        let answers = Box::pin(self.client().await?.streaming(request, path, ProstCodec::default())).await?;
        Ok(CommandStream { commands, answers: answers.into_inner() })
    }

    pub(super) async fn get(&self, request: GetRequest) -> Result<Response, Error> {
        in_time("get", self.call::<PlainResponse>(GetRequest::PATH, request)).await.map(Response::from)
    }

    async fn call<A: Message + Default + 'static>(
        &self,
        path: &'static str,
        request: impl Message + 'static,
    ) -> Result<A, Status> {
        let (request, path) = (Request::new(request), PathAndQuery::from_static(path));
        Ok(self.client().await?.unary(request, path, ProstCodec::default()).await?.into_inner())
    }

    async fn client(&self) -> Result<Grpc<Channel>, Status> {
        let mut client = self.client.clone();
        client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(client)
    }
}

fn ended() -> Status {
    Status::unavailable("the store has ended a stream of commands")
}

async fn in_time<T>(name: &str, call: impl Future<Output = Result<T, Status>>) -> Result<T, Error> {
    match timeout(REQUEST_TIME_MAX, call).await {
        Ok(answered) => answered.map_err(Error::GrpcAPI),
        Err(_) => Err(Error::GrpcAPI(Status::deadline_exceeded(format!("no answer to a {name} in time")))),
    }
}
