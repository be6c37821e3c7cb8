//! PD's HTTP API, for what it has no gRPC call for.

use std::future::{pending, poll_fn};

use engine::KeySpan;
use hyper::body::HttpBody;
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::{Body, Method, Request, Response};
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::Status;
use tonic::codegen::{Service, StdError};

use super::codec::encode_key;
use super::{Leader, Pd, PdError, address_in, deepest};
use crate::limits::{PD_ANSWER_BYTES_MAX, REQUEST_TIME_MAX};

/// So many bytes of a refusal are quoted.
const QUOTED_BYTES: usize = 256;

impl Pd {
    /// Has PD give no timestamp below this one any more. Where it is further already, nothing happens.
    pub(crate) async fn advance_clock(&self, to: u64) -> Result<(), PdError> {
        const PATH: &str = "/pd/api/v1/admin/reset-ts";
        // Not with `force-use-larger`: up to 8.5 a leader that has not loaded its time yet would take this one, and give timestamps
        // a second time (tikv/pd#9124). Without, it refuses the step as too long.
        let json = format!(r#"{{"tso":"{to}"}}"#);
        let leader = self.leader().await?;
        match self.call(&leader, Method::POST, PATH, json).await {
            Err(reason) if !reason.contains("is smaller than now") => {
                self.forget(&leader).await;
                Err(PdError(format!("{PATH}: {reason}")))
            }
            _ => Ok(()),
        }
    }

    /// The bytes of one replica of each region that has a part of `span`, as TiKV has last told them: in whole MiB, one at least.
    ///
    /// A failure leaves the connection alone: it may be that only this is not let through.
    pub(crate) async fn size_of(&self, span: &KeySpan) -> Result<u64, PdError> {
        const PATH: &str = "/pd/api/v1/stats/region";
        let border = |key: &[u8]| percent_encode(&encode_key(key), NON_ALPHANUMERIC).to_string();
        let (start, end) = (border(&span.start), span.end.as_deref().map(border).unwrap_or_default());
        let target = format!("{PATH}?start_key={start}&end_key={end}");
        let answer = self.call(&*self.leader().await?, Method::GET, &target, String::new()).await;
        answer.and_then(|stats| storage_bytes(&stats)).map_err(|reason| PdError(format!("{PATH}: {reason}")))
    }

    /// The body of the answer, if that is a success; else why not.
    async fn call(
        &self,
        leader: &Leader,
        method: Method,
        target: &str,
        json: String,
    ) -> Result<Vec<u8>, String> {
        let request = Request::builder().method(method).uri(target).header(CONTENT_TYPE, "application/json");
        match timeout(REQUEST_TIME_MAX, send(leader.clone(), self.tls.is_some(), request, Body::from(json)))
            .await
        {
            Ok(answered) => answered.map_err(|error| deepest(&*error)),
            Err(_) => Err("no answer in time".to_owned()),
        }
    }
}

fn storage_bytes(stats: &[u8]) -> Result<u64, String> {
    let stats: serde_json::Value = serde_json::from_slice(stats).map_err(|error| error.to_string())?;
    let mib = stats.get("storage_size").and_then(|size| size.as_u64());
    Ok(mib.ok_or("the answer has no storage_size")?.saturating_mul(1 << 20))
}

/// PD tells its two protocols apart as etcd does: with TLS by the content type, so the connection for gRPC will do. In the clear
/// it takes all of HTTP/2 for gRPC.
async fn send(
    leader: Leader,
    has_tls: bool,
    request: hyper::http::request::Builder,
    body: Body,
) -> Result<Vec<u8>, StdError> {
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

async fn success(mut response: Response<Body>) -> Result<Vec<u8>, StdError> {
    let mut body = Vec::new();
    while let Some(piece) = response.data().await {
        body.extend(piece?);
        if body.len() > PD_ANSWER_BYTES_MAX {
            return Err(format!("the answer has more than {PD_ANSWER_BYTES_MAX} bytes").into());
        }
    }
    if response.status().is_success() {
        return Ok(body);
    }
    body.truncate(QUOTED_BYTES);
    Err(format!("{}: {}", response.status(), body.trim_ascii().escape_ascii()).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_is_in_mib_and_what_is_none_is_not_taken_for_nothing() {
        let stats =
            br#"{"count": 5, "storage_size": 4, "user_storage_size": 0, "store_peer_size": {"1": 4}}"#;
        assert_eq!(storage_bytes(stats), Ok(4 << 20));
        for other in ["", "<html>", "[]", "{}", r#"{"storage_size": -1}"#] {
            assert!(storage_bytes(other.as_bytes()).is_err(), "{other}");
        }
    }

    #[tokio::test]
    async fn an_answer_is_read_up_to_a_bound() {
        let of = |bytes| success(Response::new(Body::from(vec![b' '; bytes])));
        assert_eq!(of(PD_ANSWER_BYTES_MAX).await.unwrap().len(), PD_ANSWER_BYTES_MAX);
        assert!(of(PD_ANSWER_BYTES_MAX + 1).await.is_err());
    }
}
