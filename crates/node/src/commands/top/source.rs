//! Where the state comes from.

use std::time::Duration;

use http::{Request, StatusCode};
use http_body_util::{BodyExt, Limited};
use server::observe::State;
use thiserror::Error;
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::transport::Channel;

use crate::commands::client::{ClientFailure, ClientTlsArguments, with_causes};

/// How long a server may take to answer.
const LOOK_TIME_MAX: Duration = Duration::from_secs(5);
/// The largest answer that is read: some ten times that of a server with the most partitions and members.
const STATE_BYTES_MAX: usize = 32 << 20;

/// A server that is asked for its state, again and again. Its connection is made anew when it breaks.
pub(super) struct Source {
    channel: Channel,
}

/// Why there is no state to see now.
#[derive(Debug, Error)]
pub(super) enum LookFailure {
    /// Nobody answers, or not to the end.
    #[error("{0}")]
    Unreachable(String),
    /// Somebody else answers.
    #[error("it answers {0}: is this one of the server's --listen-metrics-urls?")]
    Refused(StatusCode),
    /// The server says why not: it is not ready, or has too much to do.
    #[error("it answers {0}: {1}")]
    Declined(StatusCode, String),
    /// What it answers is something else.
    #[error("what it answers is not the state of an Orlop server: {0}")]
    Unreadable(serde_json::Error),
}

impl Source {
    /// The server at the URL that was given with `--endpoint`; nothing is sent yet. Must be called within a tokio runtime.
    pub(super) fn of(url: &str, tls: &ClientTlsArguments) -> Result<Source, ClientFailure> {
        let endpoint = tls.endpoint(("--endpoint", url))?;
        Ok(Source { channel: endpoint.connect_timeout(LOOK_TIME_MAX).connect_lazy() })
    }

    /// The state now.
    pub(super) async fn look(&self) -> Result<State, LookFailure> {
        match tokio::time::timeout(LOOK_TIME_MAX, self.ask()).await {
            Ok(looked) => looked,
            Err(_) => Err(LookFailure::Unreachable(format!("nothing within {LOOK_TIME_MAX:?}"))),
        }
    }

    async fn ask(&self) -> Result<State, LookFailure> {
        let unreachable = |error: tonic::transport::Error| LookFailure::Unreachable(with_causes(&error));
        let mut channel = self.channel.clone();
        std::future::poll_fn(|context| GrpcService::poll_ready(&mut channel, context))
            .await
            .map_err(unreachable)?;
        // The channel adds where it goes.
        let mut request = Request::new(Body::empty());
        *request.uri_mut() = http::Uri::from_static("/debug/state");
        let response = GrpcService::call(&mut channel, request).await.map_err(unreachable)?;
        let status = response.status();
        if ![StatusCode::OK, StatusCode::SERVICE_UNAVAILABLE, StatusCode::TOO_MANY_REQUESTS].contains(&status)
        {
            return Err(LookFailure::Refused(status));
        }
        let body = Limited::new(response.into_body(), STATE_BYTES_MAX).collect().await;
        let body = body.map_err(|error| LookFailure::Unreachable(with_causes(error.as_ref())))?.to_bytes();
        if status != StatusCode::OK {
            let said = String::from_utf8_lossy(&body);
            return Err(LookFailure::Declined(
                status,
                said.chars().take_while(|it| !it.is_control()).collect(),
            ));
        }
        serde_json::from_slice(&body).map_err(LookFailure::Unreadable)
    }
}
