use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use base::{Clock, Supervisor};
use parking_lot::{Mutex, RwLock};
use rustls::ServerConfig;
use rustls::server::Acceptor;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;
use tracing::{debug, info, warn};

use super::config::server_config;
use super::failures::Failures;
use super::files::TlsError;
use super::name::ClientName;
use super::pending::{Pending, Place};
use super::settings::TlsSettings;
use super::threads::Threads;
use crate::files::{Followed, Seen, blocking, follow, look};

/// How long a handshake may take until its hello is answered, and again from then on; etcd has that for both.
const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(10);

/// Makes TLS connections of connections, with the certificates that the files hold now. Cheap to clone; clones share
/// everything. Many listeners may use one.
#[derive(Clone)]
pub struct TlsAcceptor {
    current: Arc<Current>,
    unanswered: Pending,
    /// Apart, or a crowd would push out each one that has been paid for before it is through.
    answered: Pending,
    threads: Arc<Threads>,
    failures: Arc<Failures>,
    clock: Arc<dyn Clock>,
}

/// What the files held when they could be used last.
struct Current {
    settings: TlsSettings,
    seen: Mutex<Seen>,
    config: RwLock<Arc<ServerConfig>>,
}

/// A connection after its handshake.
pub struct Accepted<S> {
    /// The connection, in the clear.
    pub stream: TlsStream<S>,
    /// The common name in the client's certificate. Only a client whose certificate was found good has one.
    pub client: Option<ClientName>,
}

/// Why there is no connection. The stream is closed.
#[derive(Debug, Error)]
pub enum HandshakeError {
    /// The client, or its turn, did not come in time.
    #[error("a half of the TLS handshake took longer than {HANDSHAKE_TIME_MAX:?}")]
    Late,
    /// Too many handshakes were under way, and this was the oldest of the address that had most.
    #[error("too many TLS handshakes were under way, and this one had waited longest")]
    Crowded,
    /// It was refused by one of the two, or the client went away.
    #[error("{0}")]
    Failed(#[source] io::Error),
}

impl HandshakeError {
    /// Whether the client went away without a reason, as probes of a port do.
    pub fn is_probe(&self) -> bool {
        let gone = [io::ErrorKind::UnexpectedEof, io::ErrorKind::ConnectionReset, io::ErrorKind::BrokenPipe];
        matches!(self, HandshakeError::Failed(error) if gone.contains(&error.kind()))
    }
}

impl TlsAcceptor {
    /// Reads the files, and has a task of `supervisor` read them again within a second of a change. New connections get
    /// what is read then, connections that exist stay as they are. Files that cannot be used, such as half-written
    /// ones, or a certificate without its new key, change nothing; a warning says why.
    ///
    /// Fails when the files cannot be used now.
    pub async fn open(
        settings: TlsSettings,
        clock: Arc<dyn Clock>,
        supervisor: &Supervisor,
    ) -> Result<TlsAcceptor, TlsError> {
        let acceptor = TlsAcceptor::read(settings, clock.clone()).await?;
        follow(acceptor.current.clone(), clock, supervisor);
        Ok(acceptor)
    }

    /// Takes what has changed since the supervisor before has ended, and has a task of this one follow the files.
    pub async fn follow_again(&self, supervisor: &Supervisor) {
        look(&self.current).await;
        follow(self.current.clone(), self.clock.clone(), supervisor);
    }

    async fn read(settings: TlsSettings, clock: Arc<dyn Clock>) -> Result<TlsAcceptor, TlsError> {
        let current = blocking(move || {
            let seen = Mutex::new(Seen::of(&files_of(&settings)));
            server_config(&settings).map(|config| Current {
                settings,
                seen,
                config: RwLock::new(Arc::new(config)),
            })
        })
        .await;
        Ok(TlsAcceptor {
            current: Arc::new(current?),
            unanswered: Pending::default(),
            answered: Pending::default(),
            threads: Arc::new(Threads::new().map_err(TlsError::Threads)?),
            failures: Arc::default(),
            clock,
        })
    }

    /// One with the same files and threads, whose handshakes neither wait for these nor lose their places to them: for probes.
    pub fn apart(&self) -> TlsAcceptor {
        let (unanswered, answered) = Default::default();
        TlsAcceptor { unanswered, answered, threads: Arc::new(self.threads.apart()), ..self.clone() }
    }

    /// Does the handshake with a client, on threads that do nothing else.
    ///
    /// Ends after twice 10 seconds at most, and earlier when it waits longest of too many. Dropping it has the stream closed.
    pub async fn accept<S>(&self, stream: S, from: IpAddr) -> Result<Accepted<S>, HandshakeError>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let (acceptor, unanswered) = (self.clone(), self.enter(&self.unanswered, from));
        self.threads.run(async move { acceptor.shake_hands(stream, from, unanswered).await }).await
    }

    async fn shake_hands<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
        from: IpAddr,
        unanswered: (Place, Duration),
    ) -> Result<Accepted<S>, HandshakeError> {
        let answering = async {
            let hello = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
            let _turns = (unanswered.0.turn_of_address().await, self.threads.turn().await);
            let config = self.current.config.read().clone();
            // This signs, unless it has to ask for the key of another curve.
            Ok(hello.into_stream(config))
        };
        let rest = self.within(&unanswered, answering).await?;
        drop(unanswered);
        let stream = self.within(&self.enter(&self.answered, from), rest).await?;
        let shown = stream.get_ref().1.peer_certificates();
        let client = shown.and_then(<[_]>::first).and_then(ClientName::of);
        Ok(Accepted { stream, client })
    }

    /// A place, and until when it is kept.
    fn enter(&self, among: &Pending, from: IpAddr) -> (Place, Duration) {
        (among.enter(from), self.clock.now() + HANDSHAKE_TIME_MAX)
    }

    async fn within<T>(
        &self,
        (place, late): &(Place, Duration),
        step: impl Future<Output = io::Result<T>>,
    ) -> Result<T, HandshakeError> {
        tokio::select! {
            // What is done counts, however late it is.
            biased;
            done = step => done.map_err(HandshakeError::Failed),
            () = place.lost() => Err(HandshakeError::Crowded),
            () = self.clock.sleep_until(*late) => Err(HandshakeError::Late),
        }
    }

    /// Tells the log why a handshake has failed: as a warning where somebody may want to know, but not of thousands.
    pub(crate) fn log(&self, peer: SocketAddr, error: &HandshakeError) {
        let is_usual = error.is_probe() || matches!(error, HandshakeError::Crowded);
        match !is_usual && self.failures.count(self.clock.now()) {
            true => warn!(%peer, %error, "a TLS handshake failed"),
            false => debug!(%peer, %error, "a TLS handshake ended"),
        }
    }
}

impl Followed for Current {
    fn files(&self) -> Vec<PathBuf> {
        files_of(&self.settings)
    }

    fn seen(&self) -> &Mutex<Seen> {
        &self.seen
    }

    fn read_again(&self) -> bool {
        match server_config(&self.settings) {
            Ok(config) => {
                *self.config.write() = Arc::new(config);
                info!(cert_file = %self.settings.cert_file.display(), "TLS files have changed and are in use");
                true
            }
            Err(error) => {
                warn!(%error, "TLS files have changed and cannot be used: what they held before stays in use");
                false
            }
        }
    }
}

fn files_of(settings: &TlsSettings) -> Vec<PathBuf> {
    let TlsSettings { cert_file, key_file, trusted_ca_file, crl_file, .. } = settings;
    [Some(cert_file), Some(key_file), trusted_ca_file.as_ref(), crl_file.as_ref()]
        .into_iter()
        .flatten()
        .cloned()
        .collect()
}

#[cfg(test)]
mod tests;
