//! The connection with one store. Steps of transactions go there on streams of `BatchCommands`, many regions in a message (ADR 0037).
//!
//! A stream has one message under way, and is used again only when all of that was answered: so no answer can be taken for that of
//! another transaction, and nobody has to read for others.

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

use super::messages::{Answers, Commands, GetRequest, Response, Step};
use crate::limits::{PART_BYTES_MAX, REQUEST_TIME_MAX, STORE_STREAMS_MAX};

/// See the module.
pub(super) struct Store {
    channel: Channel,
    idle: Mutex<Vec<CommandStream>>,
    /// Who waited for HTTP/2 to allow a further stream would do so in vain: idle ones are not closed.
    turns: Semaphore,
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
    pub(super) fn new(channel: Channel) -> Store {
        Store { channel, idle: Mutex::default(), turns: Semaphore::new(STORE_STREAMS_MAX) }
    }

    /// Sends the requests in one message, and puts the response to each in its place. After an error some are missing, and may have been
    /// carried out all the same.
    pub(super) async fn send<S: Step>(
        &self,
        requests: Vec<S>,
        responses: &mut [Option<Response>],
    ) -> Result<(), Error> {
        let exchange = async {
            // Never closed.
            let _turn = self.turns.acquire().await;
            let message = Commands::of(requests);
            // A stream keeps the room of its largest message.
            let is_large = message.encoded_len() > 2 * PART_BYTES_MAX;
            let mut stream = self.begin(message).await?;
            while responses.iter().any(Option::is_none) {
                let answers = stream.answers.message().await?.ok_or_else(ended)?;
                answers.sort_into::<S>(responses).map_err(Status::internal)?;
            }
            match is_large {
                true => stream.close().await,
                false => self.idle.lock().push(stream),
            }
            Ok(())
        };
        in_time(S::NAME, exchange).await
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
        let answers = self.client().await?.streaming(request, path, ProstCodec::default()).await?;
        Ok(CommandStream { commands, answers: answers.into_inner() })
    }

    pub(super) async fn get(&self, request: GetRequest) -> Result<Response, Error> {
        let path = PathAndQuery::from_static(GetRequest::PATH);
        let call =
            async { self.client().await?.unary(Request::new(request), path, ProstCodec::default()).await };
        in_time("get", call).await.map(tonic::Response::into_inner)
    }

    async fn client(&self) -> Result<Grpc<Channel>, Status> {
        // Some versions of TiKV compress whether or not they are asked to.
        let mut client = Grpc::new(self.channel.clone()).accept_compressed(CompressionEncoding::Gzip);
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
