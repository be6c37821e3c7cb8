//! Keep-alives at a server that does not lead. Those that wait on a client's stream go to the leader as one call, so the stream
//! outlives leaders, and holds nothing between two calls that others need. A renewal may be sent twice: the second does what the first did.

use std::time::Duration;

use base::before;
use bytes::{Bytes, BytesMut};
use http::request::Parts;
use http::{Extensions, Request, Response};
use http_body_util::BodyExt;
use model::LeaseId;
use prost::Message;
use proto::codec::framed;
use proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use tonic::body::Body;
use tonic::{Code, Status};
use tracing::debug;

use super::Sender;
use crate::grpc::message::{message_of, take_message};
use crate::grpc::paths::KEEP_ALIVE;
use crate::peer::Route;

/// How long renewals wait for a leader that takes them: as long as etcd's client does before it begins another stream. It may be this
/// server alone that misses the leader, and then leases run out while their client waits here.
const RENEWAL_WAIT_MAX: Duration = Duration::from_millis(500);

type Renewed = Vec<LeaseKeepAliveResponse>;

impl Sender<'_> {
    /// Has the leader renew the first ones of `leases`, at least one, for the client whose stream has these extensions. `None` when this
    /// process leads.
    ///
    /// Fails with what the leader says of the first one; or with `Unavailable` and none of etcd's own texts, at which its client's
    /// `KeepAliveOnce` would give up.
    pub(crate) async fn renew(
        &self,
        client: Extensions,
        leases: &[LeaseId],
    ) -> Result<Option<Renewed>, Status> {
        let standing = &self.peers.standing;
        let ((head, body), begun) = (call_of(client, leases)?, self.clock.now());
        let _counted = self.peers.backlog.count(body.len());
        let (late, mut waits_until, mut tried) =
            (begun + self.request_timeout, begun + RENEWAL_WAIT_MAX, None);
        let mut refusal = None;
        while self.clock.now() < late
            && let Some(route) = before(self.clock, waits_until, standing.route(tried)).await
        {
            let connection = match route {
                Route::Here => return Ok(None),
                Route::There(connection) => connection,
                Route::Nowhere => break,
            };
            // One that is new may be about to lead, however long the one before has taken.
            if tried.replace(connection.id) != Some(connection.id) {
                (waits_until, refusal) = (self.clock.now() + RENEWAL_WAIT_MAX, None);
            }
            let sent = tokio::select! {
                biased;
                sent = self.send(&head, &body, true, (&connection, late)) => sent,
                // One that is cut off from the engine would hold them up, while the next one lets their leases run out.
                () = standing.another_than(tried) => continue,
            };
            let Some(sent) = sent.transpose() else { continue };
            self.count(sent.as_ref().map(drop));
            let Ok(response) = sent else { continue };
            match renewed_in(response, leases).await {
                Err(status) if status.code() == Code::Unavailable => {
                    debug!(%status, "the leader has renewed nothing");
                    refusal = Some(status);
                }
                renewed => return renewed.map(Some),
            }
        }
        Err(Status::unavailable(match refusal {
            Some(status) => {
                format!("the leader has not confirmed the renewal ({}): ask again", status.message())
            }
            None => "this server reaches no leader: ask another one".to_owned(),
        }))
    }
}

/// A stream of keep-alives that ends behind these.
fn call_of(client: Extensions, leases: &[LeaseId]) -> Result<(Parts, Bytes), Status> {
    let mut body = BytesMut::new();
    for &LeaseId(id) in leases {
        body.extend_from_slice(&framed(&LeaseKeepAliveRequest { id })?);
    }
    let request =
        Request::post(KEEP_ALIVE).header("content-type", "application/grpc").header("te", "trailers");
    let (mut head, ()) = request.body(()).expect("path and headers are constants").into_parts();
    head.extensions = client;
    Ok((head, body.freeze()))
}

/// The leader's answers to the first ones of `leases`; why there is none. What ended them is met again with the rest.
async fn renewed_in(response: Response<Body>, leases: &[LeaseId]) -> Result<Renewed, Status> {
    let (head, body) = response.into_parts();
    let body = body.collect().await?;
    let status = Status::from_header_map(body.trailers().unwrap_or(&head.headers));
    let mut arrived = BytesMut::from(body.to_bytes());
    let answer_to = |lease: &LeaseId| {
        let answer = LeaseKeepAliveResponse::decode(message_of(take_message(&mut arrived)?)?).ok();
        answer.filter(|answer| answer.id == lease.0)
    };
    let renewed: Renewed = leases.iter().map_while(answer_to).collect();
    match status.filter(|status| status.code() != Code::Ok) {
        _ if !renewed.is_empty() => Ok(renewed),
        Some(status) => Err(Status::new(status.code(), status.message())),
        None => Err(Status::internal("the leader's answer to a keep-alive makes no sense")),
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::grpc::message::{trailers, whole_answer};

    /// What is made of answers for these ids and this end, where 1, 2 and 3 were asked for.
    fn heard(ids: &[i64], end: Status) -> Result<Vec<i64>, Code> {
        let answer = |&id| framed(&LeaseKeepAliveResponse { header: None, id, ttl: 60 }).unwrap();
        let body = ids.iter().flat_map(answer).collect();
        let response = Response::new(whole_answer(body, trailers(end)));
        let renewed = renewed_in(response, &[1, 2, 3].map(LeaseId)).now_or_never().unwrap();
        renewed
            .map(|renewed| renewed.iter().map(|answer| answer.id).collect())
            .map_err(|status| status.code())
    }

    #[test]
    fn what_was_renewed_is_told_before_an_error() {
        assert_eq!(heard(&[1, 2, 3], Status::ok("")), Ok(vec![1, 2, 3]));
        assert_eq!(heard(&[1], Status::permission_denied("")), Ok(vec![1]));
        assert_eq!(heard(&[], Status::permission_denied("")), Err(Code::PermissionDenied));
    }

    #[test]
    fn no_answer_is_taken_for_that_of_another_lease() {
        assert_eq!(heard(&[1, 3], Status::ok("")), Ok(vec![1]));
        assert_eq!(heard(&[1, 2, 3, 4], Status::ok("")), Ok(vec![1, 2, 3]));
        assert_eq!(
            [&[2][..], &[]].map(|ids| heard(ids, Status::ok(""))),
            [Err(Code::Internal), Err(Code::Internal)]
        );
    }
}
