//! PD's HTTP API, for what it has no gRPC call for.

use std::future::{pending, poll_fn};

use hyper::body::HttpBody;
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::{Body, Request, Response};
use tokio::net::TcpStream;
use tonic::Status;
use tonic::codegen::{Service, StdError};

use super::{Leader, address_in};

/// So many bytes of a refusal are quoted.
const QUOTED_BYTES: usize = 256;

/// Sends JSON to the leader; an error unless that answers with a success. The caller limits the time.
///
/// PD tells its two protocols apart as etcd does: with TLS by the content type, so the connection for gRPC will do. In the clear
/// it takes all of HTTP/2 for gRPC.
pub(super) async fn post(leader: Leader, has_tls: bool, path: &str, json: String) -> Result<(), StdError> {
    let (request, body) = (Request::post(path).header(CONTENT_TYPE, "application/json"), Body::from(json));
    if has_tls {
        let body = body.map_err(|error| Status::from_error(error.into())).boxed_unsync();
        let mut channel = leader.channel;
        poll_fn(|context| channel.poll_ready(context)).await?;
        return success(channel.call(request.body(body)?).await?).await;
    }
    let address = address_in(&leader.url);
    let request = request.header(HOST, address).body(body)?;
    let (mut sender, connection) = hyper::client::conn::handshake(TcpStream::connect(address).await?).await?;
    let broken = async {
        connection.await?;
        // It may end right behind the answer.
        pending().await
    };
    tokio::select! {
        answered = async { success(sender.send_request(request).await?).await } => answered,
        error = broken => error,
    }
}

async fn success(mut response: Response<Body>) -> Result<(), StdError> {
    if response.status().is_success() {
        return Ok(());
    }
    let mut reason = response.data().await.transpose()?.unwrap_or_default();
    reason.truncate(QUOTED_BYTES);
    Err(format!("{}: {}", response.status(), reason.trim_ascii().escape_ascii()).into())
}
