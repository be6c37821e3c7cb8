use std::time::Duration;

use http::{Request, Response};
use tonic::Status;
use tonic::body::Body;

use super::{Forwarding, Keyed, answers, whole};
use crate::peer::Route;

impl Forwarding<'_> {
    /// Carries out what another member has forwarded to this one, which leads; or has the owner of the keys do it, whom the
    /// other member may not reach. Nothing goes further than from the leader to an owner.
    pub(crate) async fn carry_out_or_pass_on(&self, service: &str, request: Request<Body>) -> Response<Body> {
        let late = self.sender.deadline(request.headers(), request.extensions());
        let done = self.owned_here_or_there(service, request, late).await;
        done.unwrap_or_else(Status::into_http)
    }

    async fn owned_here_or_there(
        &self,
        service: &str,
        request: Request<Body>,
        late: Duration,
    ) -> Result<Response<Body>, Status> {
        let (mut head, body) = request.into_parts();
        let body = self.buffered(body).await?;
        let here = self.here.carry_out(service, Request::from_parts(head.clone(), whole(&body))).await;
        if !answers::says_not_leading(here.headers()) || answers::was_passed_on(&head.headers) {
            return Ok(here);
        }
        let Keyed { place, brings_little } = self.keyed(head.uri.path(), &body);
        let owner = place.and_then(|place| self.to_owner(place));
        let Some(Route::There(connection)) = owner else { return Ok(here) };
        answers::mark_passed_on(&mut head.headers);
        let there = self.sender.send(&head, &body, brings_little, (&connection, late)).await?;
        // Who asked looks for the owner anew.
        Ok(there.unwrap_or(here))
    }
}
