//! TLS as kubeadm sets it up: both ends show a certificate of one authority.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose,
};
use rustls::{ClientConfig, RootCertStore};
use tokio_rustls::TlsConnector;

use crate::connection::Error;

/// The files of a certificate, PEM.
#[derive(Clone, Debug, clap::Args)]
#[group(requires_all = ["cert_file", "key_file", "trusted_ca_file"])]
pub(crate) struct Files {
    /// The server's certificate
    #[arg(long, required = false)]
    pub(super) cert_file: PathBuf,
    /// Its key
    #[arg(long, required = false)]
    pub(super) key_file: PathBuf,
    /// The authority of its clients
    #[arg(long, required = false)]
    pub(super) trusted_ca_file: PathBuf,
}

impl Files {
    /// etcd's flags for them, behind a prefix such as `peer-`.
    pub(super) fn flags(&self, prefix: &str) -> [String; 3] {
        let files =
            [("cert", &self.cert_file), ("key", &self.key_file), ("trusted-ca", &self.trusted_ca_file)];
        files.map(|(name, path)| format!("--{prefix}{name}-file={}", path.display()))
    }
}

/// One certificate for this machine, which servers and clients show alike.
pub(super) struct Tls {
    pub(super) files: Files,
    pub(super) connector: TlsConnector,
}

impl Tls {
    /// Makes a new authority and the certificate, and leaves their files in `dir`.
    pub(super) fn new(dir: &Path) -> Result<Tls, Error> {
        let mut params = CertificateParams::new(Vec::new())?;
        // Go takes a certificate whose subject is its issuer's for one that signs itself.
        params.distinguished_name.push(DnType::CommonName, "authority");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let authority = CertifiedIssuer::self_signed(params, KeyPair::generate()?)?;

        let mut params =
            CertificateParams::new(vec!["127.0.0.1".to_owned(), super::network::RELAY_HOST.to_string()])?;
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate()?;
        let certificate = params.signed_by(&key, &authority)?;

        let files = Files {
            cert_file: dir.join("cert.pem"),
            key_file: dir.join("key.pem"),
            trusted_ca_file: dir.join("ca.pem"),
        };
        fs::write(&files.cert_file, certificate.pem())?;
        fs::write(&files.key_file, key.serialize_pem())?;
        fs::write(&files.trusted_ca_file, authority.pem())?;

        let mut roots = RootCertStore::empty();
        roots.add(authority.der().clone())?;
        let mut provider = rustls::crypto::aws_lc_rs::default_provider();
        // What Go's ends agree on where the processor has AES: all systems are to do the same work.
        provider.cipher_suites = vec![rustls::crypto::aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256];
        let mut config = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_root_certificates(roots)
            .with_client_auth_cert(vec![certificate.der().clone()], key.serialize_der().try_into()?)?;
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Tls { files, connector: Arc::new(config).into() })
    }
}
