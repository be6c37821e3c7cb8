use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use fleet::{Secure, Stream};
use parking_lot::Mutex;
use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;

use super::files::{TlsError, certificates, private_key, roots};
use crate::files::blocking;

/// Makes connections to other servers secure, and shows them this one's certificate.
///
/// The files are read for each connection, which are few: whatever they hold is used from the next one on. While they cannot be
/// used, what they held for the last one is. Clones share that.
#[derive(Clone, Debug)]
pub struct TlsConnector {
    /// This server's certificate and those between it and the root, PEM, its own first. It has to be good for a client.
    cert_file: PathBuf,
    /// The private key of the certificate, PEM.
    key_file: PathBuf,
    /// The certificates of the authorities whose servers are believed, PEM.
    trusted_ca_file: PathBuf,
    last: Arc<Mutex<Option<Arc<ClientConfig>>>>,
}

impl TlsConnector {
    /// Reads nothing yet.
    pub fn new(cert_file: PathBuf, key_file: PathBuf, trusted_ca_file: PathBuf) -> TlsConnector {
        TlsConnector { cert_file, key_file, trusted_ca_file, last: Arc::default() }
    }

    /// Reads the files, so that there is something to go on with. Fails when they cannot be used, and never could.
    pub async fn prepare(&self) -> Result<(), TlsError> {
        self.config().await.map(drop)
    }

    async fn config(&self) -> Result<Arc<ClientConfig>, TlsError> {
        let files = self.clone();
        let read = blocking(move || files.read()).await;
        let mut last = self.last.lock();
        match read {
            Ok(config) => Ok(last.insert(Arc::new(config)).clone()),
            // The acceptor of the same files has warned.
            Err(error) => last.clone().ok_or(error),
        }
    }

    fn read(&self) -> Result<ClientConfig, TlsError> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let mut config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots(&self.trusted_ca_file)?)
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
