use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use base::{Clock, Supervisor};
use fleet::{Secure, Stream};
use parking_lot::Mutex;
use rustls::ClientConfig;
use rustls::client::{Resumption, verify_server_name};
use rustls::pki_types::ServerName;
use rustls::server::ParsedCertificate;
use tokio::net::TcpStream;

use super::files::{TlsError, certificates, private_key, roots_of};
use crate::files::{Followed, Seen, blocking, follow, look};

/// Makes connections to other servers secure, and shows them this one's certificate.
///
/// Whatever the files hold is used from the next connection on. While they cannot be used, what they held last is, though
/// no connection was made with it. Clones share that.
#[derive(Clone, Debug)]
pub struct TlsConnector(Arc<Current>);

#[derive(Debug)]
struct Current {
    /// This server's certificate and those between it and the root, PEM, its own first. It has to be good for a client.
    cert_file: PathBuf,
    /// The private key of the certificate, PEM.
    key_file: PathBuf,
    /// The certificates of the authorities whose servers are believed, PEM.
    trusted_ca_file: PathBuf,
    seen: Mutex<Seen>,
    /// What the files held when they could be used last.
    config: Mutex<Option<Arc<ClientConfig>>>,
}

impl TlsConnector {
    /// Reads nothing yet.
    pub fn new(cert_file: PathBuf, key_file: PathBuf, trusted_ca_file: PathBuf) -> TlsConnector {
        let (seen, config) = (Mutex::new(Seen::of(&[])), Mutex::default());
        TlsConnector(Arc::new(Current { cert_file, key_file, trusted_ca_file, seen, config }))
    }

    /// Reads the files, so that there is something to go on with. Fails when they cannot be used, and never could.
    pub async fn prepare(&self) -> Result<(), TlsError> {
        self.config().await.map(drop)
    }

    /// Fails unless this server's certificate is for `host`: the others would not believe it there, and nobody tells it so.
    pub async fn check_is_for(&self, host: &str) -> Result<(), TlsError> {
        let file = self.0.cert_file.clone();
        let chain = blocking(move || certificates(&file)).await?;
        let own = chain.first().and_then(|own| ParsedCertificate::try_from(own).ok());
        let verified =
            own.zip(ServerName::try_from(host).ok()).map(|(own, name)| verify_server_name(&own, &name));
        // What cannot be read is refused where it is used.
        verified.transpose().map(drop).map_err(|error| {
            let reason = format!(
                "it is not for {host}, where the other servers are told to connect ({error}): have that among its alternative \
                 names, or change --advertise-peer-urls"
            );
            TlsError::content(&self.0.cert_file, reason)
        })
    }

    /// Has a task of `supervisor` read the files again within a second of a change. Connections are too rare for that: the
    /// certificate of the last one may have expired long ago.
    pub fn follow(&self, clock: Arc<dyn Clock>, supervisor: &Supervisor) {
        follow(self.0.clone(), clock, supervisor);
    }

    async fn config(&self) -> Result<Arc<ClientConfig>, TlsError> {
        look(&self.0).await;
        if let Some(config) = self.0.config.lock().clone() {
            return Ok(config);
        }
        // To say why not.
        let current = self.0.clone();
        blocking(move || current.renew()).await
    }
}

impl Followed for Current {
    fn files(&self) -> Vec<PathBuf> {
        [&self.cert_file, &self.key_file, &self.trusted_ca_file].map(Clone::clone).into()
    }

    fn seen(&self) -> &Mutex<Seen> {
        &self.seen
    }

    fn read_again(&self) -> bool {
        // The acceptor of the same files warns.
        self.renew().is_ok()
    }
}

impl Current {
    fn renew(&self) -> Result<Arc<ClientConfig>, TlsError> {
        let config = Arc::new(self.read()?);
        Ok(self.config.lock().insert(config).clone())
    }

    fn read(&self) -> Result<ClientConfig, TlsError> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let mut config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots_of(&self.trusted_ca_file, certificates(&self.trusted_ca_file)?)?)
            .with_client_auth_cert(certificates(&self.cert_file)?, private_key(&self.key_file)?)?;
        config.alpn_protocols = vec![b"h2".to_vec()];
        // As on the other side: every connection shows a certificate that is looked at.
        config.resumption = Resumption::disabled();
        Ok(config)
    }
}

#[async_trait]
impl Secure for TlsConnector {
    async fn secure(&self, stream: TcpStream, host: &str) -> Result<Box<dyn Stream>, String> {
        let config = self.config().await.map_err(|error| error.to_string())?;
        let name = ServerName::try_from(host.to_owned()).map_err(|error| format!("{host}: {error}"))?;
        let connector = tokio_rustls::TlsConnector::from(config);
        let secured = connector.connect(name, stream).await.map_err(|error| format!("TLS: {error}"))?;
        Ok(Box::new(secured))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use base::ManualClock;

    use super::*;
    use crate::files::LOOK_INTERVAL;

    #[tokio::test]
    async fn what_was_right_last_is_used_though_no_connection_was_made_with_it() {
        let dir = tempfile::tempdir().unwrap();
        // Key, certificate and authority in one.
        let file = dir.path().join("all.pem");
        let renew = || {
            let own = rcgen::generate_simple_self_signed(["a".to_owned()]).unwrap();
            // Another file: the time of a change may be too coarse to tell two apart.
            let new = dir.path().join("new.pem");
            fs::write(&new, own.cert.pem() + &own.signing_key.serialize_pem()).unwrap();
            fs::rename(new, &file).unwrap();
        };
        renew();
        let (clock, supervisor) = (ManualClock::default(), Supervisor::default());
        let connector = TlsConnector::new(file.clone(), file.clone(), file.clone());
        let first = connector.config().await.unwrap();
        connector.follow(Arc::new(clock.clone()), &supervisor);
        renew();
        while connector.0.config.lock().as_ref().is_some_and(|now| Arc::ptr_eq(now, &first)) {
            clock.advance(LOOK_INTERVAL);
            tokio::task::yield_now().await;
        }
        fs::write(&file, "a mistake").unwrap();
        assert!(!Arc::ptr_eq(&connector.config().await.unwrap(), &first));
    }
}
