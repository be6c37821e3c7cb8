//! The connection of a command with a server, as etcdctl has it.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use thiserror::Error;
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

/// How long one endpoint may take to answer, at first and when it is asked whether it is still there.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(5);
/// A connection that is silent is asked so often whether anybody is there; etcd's server takes no more than that.
const KEEPALIVE: Duration = Duration::from_secs(15);
/// How a certificate begins in a PEM file.
const CERTIFICATE: &[u8] = b"-----BEGIN CERTIFICATE-----";

/// Where a server is, and how it is known.
#[derive(Args, Clone, Debug, PartialEq, Eq)]
pub struct ClientArguments {
    /// Servers of the store; the first that answers is used
    #[arg(long, value_name = "URLS", value_delimiter = ',', default_value = "http://127.0.0.1:2379")]
    endpoints: Vec<String>,
    #[command(flatten)]
    tls: ClientTlsArguments,
}

/// How a server is known, and what it is shown.
#[derive(Args, Clone, Debug, PartialEq, Eq)]
pub struct ClientTlsArguments {
    /// Who signs the certificates of servers, PEM; needed with https://, which an endpoint without a scheme then is
    #[arg(long, value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// The certificate to show, PEM
    #[arg(long, value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    /// Its private key, PEM
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
}

/// Why no server was reached.
#[derive(Debug, Error)]
pub(crate) enum ClientFailure {
    #[error("{}: {source}", .file.display())]
    File { file: PathBuf, source: std::io::Error },
    #[error("{flag}: {endpoint}: {reason}")]
    Endpoint { flag: &'static str, endpoint: String, reason: String },
    #[error("no server answers: {0}")]
    Unreachable(String),
}

impl ClientArguments {
    /// A connection with the first endpoint that answers.
    pub(super) async fn connect(&self) -> Result<Channel, ClientFailure> {
        self.connect_in_turn(0).await
    }

    /// The same, but each `turn` begins with another one: a server may answer and yet be cut off.
    pub(super) async fn connect_in_turn(&self, turn: usize) -> Result<Channel, ClientFailure> {
        let mut endpoints = self.endpoints.clone();
        endpoints.rotate_left(turn % self.endpoints.len().max(1));
        self.tls.servers("--endpoints", &endpoints).connect().await
    }
}

impl ClientTlsArguments {
    /// The servers that were named with this flag.
    pub(super) fn servers<'a>(&'a self, flag: &'static str, endpoints: &'a [String]) -> Servers<'a> {
        let Self { cacert, cert, key } = self;
        let flags = Flags { endpoints: flag, cacert: "--cacert" };
        Servers { flags, endpoints, cacert, identity: cert.as_ref().zip(key.as_ref()) }
    }

    /// The server that was named with this flag; nothing is sent yet.
    pub(super) fn endpoint(&self, (flag, given): (&'static str, &str)) -> Result<Endpoint, ClientFailure> {
        self.servers(flag, &[]).endpoint(given)
    }
}

/// Servers, and how they are known.
pub(crate) struct Servers<'a> {
    pub(crate) flags: Flags,
    pub(crate) endpoints: &'a [String],
    pub(crate) cacert: &'a Option<PathBuf>,
    /// The files of a certificate to show and of its key.
    pub(crate) identity: Option<(&'a PathBuf, &'a PathBuf)>,
}

/// What the person calls them who gave them.
#[derive(Clone, Copy)]
pub(crate) struct Flags {
    pub(crate) endpoints: &'static str,
    pub(crate) cacert: &'static str,
}

impl Servers<'_> {
    /// A connection with the first one that answers.
    pub(super) async fn connect(&self) -> Result<Channel, ClientFailure> {
        let mut reasons = Vec::new();
        for (place, endpoint) in self.endpoints.iter().enumerate() {
            let server = self.endpoint(endpoint)?;
            // The last one may take longer, as there is nobody else to turn to.
            let is_last = place + 1 == self.endpoints.len();
            let time_max = if is_last { KEEPALIVE + CONNECT_TIME_MAX } else { CONNECT_TIME_MAX };
            match answered(&server, time_max).await {
                Ok(channel) => return Ok(channel),
                Err(reason) => reasons.push(format!("{endpoint}: {reason}")),
            }
        }
        Err(ClientFailure::Unreachable(reasons.join("; ")))
    }

    /// One of them; nothing is sent yet.
    pub(crate) fn endpoint(&self, given: &str) -> Result<Endpoint, ClientFailure> {
        let flag = self.flags.endpoints;
        let wrong = |reason: String| ClientFailure::Endpoint { flag, endpoint: given.to_owned(), reason };
        // As etcdctl: who names certificates does not mean to talk in the clear.
        let scheme = if self.cacert.is_some() || self.identity.is_some() { "https" } else { "http" };
        let url = if given.contains("://") { given.to_owned() } else { format!("{scheme}://{given}") };
        let endpoint = Endpoint::from_shared(url.clone()).map_err(|error| wrong(with_causes(&error)))?;
        let endpoint = endpoint
            .http2_keep_alive_interval(KEEPALIVE)
            .keep_alive_timeout(CONNECT_TIME_MAX)
            .tcp_nodelay(true);
        if !url.starts_with("https://") {
            return Ok(endpoint);
        }
        let read = |file: &PathBuf| {
            std::fs::read(file).map_err(|source| ClientFailure::File { file: file.clone(), source })
        };
        let Some(ca) = self.cacert else {
            return Err(wrong(format!("say with {} who signs the server's certificate", self.flags.cacert)));
        };
        let authorities = read(ca)?;
        // Without one no server would be believed, and each of them would be said to be the wrong one.
        if !authorities.windows(CERTIFICATE.len()).any(|bytes| bytes == CERTIFICATE) {
            let source =
                std::io::Error::new(std::io::ErrorKind::InvalidData, "there is no PEM certificate in it");
            return Err(ClientFailure::File { file: ca.clone(), source });
        }
        let mut tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(authorities));
        if let Some((cert, key)) = self.identity {
            tls = tls.identity(Identity::from_pem(read(cert)?, read(key)?));
        }
        endpoint.tls_config(tls).map_err(|error| wrong(with_causes(&error)))
    }
}

/// A connection, or why there is none.
pub(super) async fn connected(server: &Endpoint) -> Result<Channel, String> {
    match timeout(CONNECT_TIME_MAX, server.connect()).await {
        Ok(connected) => connected.map_err(|error| with_causes(&error)),
        Err(_) => Err(format!("nothing within {CONNECT_TIME_MAX:?}")),
    }
}

/// A connection on which any answer at all has come within `time_max`, also a refusal. One is made as well with a server that is frozen,
/// still starts, or is about to refuse the certificate.
async fn answered(server: &Endpoint, time_max: Duration) -> Result<Channel, String> {
    let channel = connected(server).await?;
    match timeout(time_max, HealthClient::new(channel.clone()).check(HealthCheckRequest::default())).await {
        Err(_) => Err(format!("nothing within {time_max:?}")),
        Ok(Err(status)) if is_of_the_connection(&status) => Err(told(&status)),
        Ok(_) => Ok(channel),
    }
}

/// Whether the connection has failed, and no server has said this.
pub(super) fn is_of_the_connection(status: &Status) -> bool {
    std::error::Error::source(status).is_some()
}

/// What a server answered; where it did not, why the connection failed.
pub(super) fn told(status: &Status) -> String {
    let reason = std::error::Error::source(status).map(with_causes);
    format!("{} ({})", reason.as_deref().unwrap_or(status.message()), status.code())
}

/// An error with what caused it: the first alone says only "transport error".
pub(super) fn with_causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text = format!("{text}: {error}");
        cause = error.source();
    }
    text
}
