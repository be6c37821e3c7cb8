//! The calls with one message each way that nearly all of Kubernetes' requests are.
//!
//! The generated server takes a call's messages as streams, with buffers and boxes of their own. Here a message and its answer each
//! get room of their size, and nothing else. What is odd about a call is left to the generated server, which has the words for it.

use std::convert::Infallible;
use std::sync::Arc;

use base::without_holding_up;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, Uri, header};
use http_body_util::Full;
use prost::Message;
use proto::codec::framed;
use proto::service::kv_server::{Kv, KvServer};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::metadata::{GRPC_CONTENT_TYPE, MetadataMap};

use super::message::{answer_in_pieces, gathered, message_of, whole_answer};
use super::paths::{DELETE_RANGE, PUT, TXN};
use super::services::Answering;
use super::timeout::overdue_at;
use crate::backend::Backend;
use crate::clients::AnswerRoom;
use crate::rpc::kv::{KvService, RangeAnswer};

const RANGE: &str = "/etcdserverpb.KV/Range";

/// The KV service.
pub(super) struct DirectKv {
    kv: Arc<KvService>,
    generated: KvServer<KvService>,
}

/// Whether a call is answered once its one message is there as a whole. Its body has to refuse what comes behind that.
pub(crate) fn is_direct(path: &str) -> bool {
    [TXN, RANGE, PUT, DELETE_RANGE].contains(&path)
}

/// Whether a call's messages are not compressed.
pub(super) fn is_plain(headers: &HeaderMap) -> bool {
    headers.get("grpc-encoding").is_none_or(|encoding| encoding == "identity")
}

impl DirectKv {
    pub(super) fn new(backend: &Arc<Backend>) -> DirectKv {
        let kv = Arc::new(KvService(backend.clone()));
        // Messages are limited by their bodies, with the error that Go's gRPC has for it.
        let generated = KvServer::from_arc(kv.clone()).max_decoding_message_size(usize::MAX);
        DirectKv { kv, generated }
    }

    /// Answers a call.
    pub(super) fn call(&self, request: Request<Body>) -> Answering<'_> {
        let is_plain = is_plain(request.headers());
        match request.uri().path() {
            TXN if is_plain => self.answer(TXN, request, |kv, request| kv.txn(request)),
            RANGE if is_plain => {
                let overdue_at = overdue_at(request.headers(), self.kv.0.clock.as_ref());
                self.answer(RANGE, request, move |kv, request| Box::pin(kv.answer_range(request, overdue_at)))
            }
            PUT if is_plain => self.answer(PUT, request, |kv, request| kv.put(request)),
            DELETE_RANGE if is_plain => {
                self.answer(DELETE_RANGE, request, |kv, request| kv.delete_range(request))
            }
            _ => self.generated.clone().call(request),
        }
    }

    /// By a `method` of the service. None of them looks at a call's metadata, or answers with any.
    fn answer<M, Q, A>(&self, path: &'static str, request: Request<Body>, method: M) -> Answering<'_>
    where
        M: FnOnce(&KvService, tonic::Request<Q>) -> BoxFuture<'_, Result<A, Status>> + Send + 'static,
        Q: Message + Default + 'static,
        A: Answer + 'static,
    {
        let (head, body) = request.into_parts();
        let extensions = head.extensions;
        Box::pin(async move {
            // All of it before anything is decoded: a transaction of many small operations takes a hundred times the bytes that it was
            // sent in, and must not wait in memory for a client that does not go on.
            let said = match gathered(body).await {
                Ok(said) => said,
                Err(status) => return Ok(status.into_http()),
            };
            let Some(Ok(message)) = message_of(said.clone()).map(Q::decode) else {
                return self.generated.clone().call(as_it_came(path, extensions, said)).await;
            };
            let request = tonic::Request::from_parts(MetadataMap::new(), extensions, message);
            let response = method(&self.kv, request).await.and_then(A::into_body).map(response_of);
            Ok::<_, Infallible>(response.unwrap_or_else(Status::into_http))
        })
    }
}

fn as_it_came(path: &'static str, extensions: http::Extensions, said: Bytes) -> Request<Body> {
    let mut request = Request::new(Body::new(Full::new(said)));
    (*request.uri_mut(), *request.extensions_mut()) = (Uri::from_static(path), extensions);
    request
}

/// An answer of so many bytes is encoded while other tasks wait. The largest has 2 GiB.
const ENCODED_IN_TURN_BYTES_MAX: usize = 32 << 20;

/// What a method answers with.
trait Answer {
    /// The message, and the status behind it.
    fn into_body(self) -> Result<Body, Status>;
}

impl<M: Message> Answer for tonic::Response<M> {
    fn into_body(self) -> Result<Body, Status> {
        let is_long = self.get_ref().encoded_len() > ENCODED_IN_TURN_BYTES_MAX;
        let mut message = without_holding_up(is_long, || framed(self.get_ref()))?;
        if let Some(room) = self.extensions().get::<AnswerRoom>() {
            message = room.clone().taken_by(message);
        }
        Ok(whole_answer(message, only(Status::GRPC_STATUS, const { HeaderValue::from_static("0") })))
    }
}

impl Answer for RangeAnswer {
    fn into_body(self) -> Result<Body, Status> {
        match self {
            RangeAnswer::Whole(answer) => answer.into_body(),
            RangeAnswer::InPieces(pieces) => Ok(answer_in_pieces(pieces)),
        }
    }
}

pub(super) fn response_of(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.headers_mut() = only(header::CONTENT_TYPE, GRPC_CONTENT_TYPE);
    response
}

/// One header, without room for more.
fn only(name: HeaderName, value: HeaderValue) -> HeaderMap {
    let mut headers = HeaderMap::with_capacity(1);
    headers.insert(name, value);
    headers
}

#[cfg(test)]
mod tests {
    use base::ManualClock;
    use http_body_util::BodyExt;
    use proto::etcdserverpb::{
        DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, request_op,
    };

    use super::*;
    use crate::serve::tests::server;

    async fn heard(answering: Answering<'_>) -> (HeaderMap, Option<HeaderMap>, Bytes) {
        let (head, body) = answering.await.unwrap().into_parts();
        let body = body.collect().await.unwrap();
        (head.headers, body.trailers().cloned(), body.to_bytes())
    }

    #[tokio::test]
    async fn whatever_is_said_is_answered_as_by_the_generated_server() {
        let servers = [server(ManualClock::default()).await, server(ManualClock::default()).await];
        let [direct, mut other] = servers.each_ref().map(|server| DirectKv::new(&server.shared.backend));
        let put = PutRequest { key: "a".into(), value: "b".into(), prev_kv: true, ..PutRequest::default() };
        let success = vec![RequestOp { request: Some(request_op::Request::RequestPut(put.clone())) }];
        let messages = [
            framed(&put),
            framed(&TxnRequest { success, ..TxnRequest::default() }),
            framed(&RangeRequest { key: "a".into(), ..RangeRequest::default() }),
            framed(&RangeRequest { key: "a".into(), revision: 1 << 40, ..RangeRequest::default() }),
            framed(&DeleteRangeRequest { key: "a".into(), prev_kv: true, ..DeleteRangeRequest::default() }),
        ];
        let odd = [&b""[..], b"\0\0", b"\0\0\0\0\0", b"\0\0\0\0\x02a", b"\x01\0\0\0\0", b"\0\0\0\0\x01\xff"];
        let mut answered = 0;
        for said in messages.map(Result::unwrap).into_iter().chain(odd.map(Bytes::from_static)) {
            for path in [PUT, TXN, RANGE, DELETE_RANGE] {
                for encoding in [None, Some("identity"), Some("gzip")] {
                    let request = || {
                        let mut request = as_it_came(path, http::Extensions::new(), said.clone());
                        if let Some(encoding) = encoding {
                            request.headers_mut().insert("grpc-encoding", HeaderValue::from_static(encoding));
                        }
                        request
                    };
                    let expected = heard(other.generated.call(request())).await;
                    assert_eq!(heard(direct.call(request())).await, expected, "{path} {encoding:?} {said:?}");
                    answered += usize::from(!expected.2.is_empty());
                }
            }
        }
        assert!(answered >= 8, "all but {answered} were refused");
    }
}
