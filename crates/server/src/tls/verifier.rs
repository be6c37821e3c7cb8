use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use super::authorities::Authorities;
use super::name::ClientName;
use super::settings::AllowedClients;

/// Lets in the clients whose certificate is good, is on no revocation list, and has one of some names.
#[derive(Debug)]
pub(super) struct NamedClients {
    /// Takes whatever is trusted for an authority: for those that are `pinned`, and for all that is not about chains.
    any: Arc<dyn ClientCertVerifier>,
    pinned: Vec<CertificateDer<'static>>,
    /// For all others; none where there is no authority.
    authorities: Option<Authorities>,
    allowed: Allowed,
}

#[derive(Debug)]
enum Allowed {
    All,
    CommonNames(Vec<String>),
    Hostnames(Vec<ServerName<'static>>),
}

impl NamedClients {
    /// Fails on a host name that is none.
    pub(super) fn new(
        any: Arc<dyn ClientCertVerifier>,
        pinned: Vec<CertificateDer<'static>>,
        authorities: Option<Authorities>,
        allowed: &AllowedClients,
    ) -> Result<NamedClients, Error> {
        let allowed = match allowed {
            AllowedClients::All => Allowed::All,
            AllowedClients::CommonNames(names) => Allowed::CommonNames(names.clone()),
            AllowedClients::Hostnames(names) => Allowed::Hostnames(
                names
                    .iter()
                    .map(|name| ServerName::try_from(name.clone()))
                    .collect::<Result<_, _>>()
                    .map_err(|error| Error::General(format!("a host name of allowed clients: {error}")))?,
            ),
        };
        Ok(NamedClients { any, pinned, authorities, allowed })
    }

    fn is_allowed(&self, certificate: &CertificateDer<'_>) -> Result<bool, Error> {
        Ok(match &self.allowed {
            Allowed::All => true,
            Allowed::CommonNames(names) => {
                let name = ClientName::of(certificate);
                name.is_some_and(|name| names.iter().any(|allowed| allowed == name.as_str()))
            }
            Allowed::Hostnames(names) => {
                let certificate = ParsedCertificate::try_from(certificate)?;
                names.iter().any(|name| verify_server_name(&certificate, name).is_ok())
            }
        })
    }
}

impl ClientCertVerifier for NamedClients {
    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let is_pinned = self.pinned.iter().any(|pinned| pinned.as_ref() == end_entity.as_ref());
        let verified = match &self.authorities {
            _ if is_pinned => self.any.verify_client_cert(end_entity, &[], now)?,
            Some(authorities) => authorities.verify(end_entity, intermediates, now)?,
            None => return Err(CertificateError::UnknownIssuer.into()),
        };
        match self.is_allowed(end_entity)? {
            true => Ok(verified),
            false => Err(Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure)),
        }
    }

    fn offer_client_auth(&self) -> bool {
        self.any.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.any.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.any.root_hint_subjects()
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.any.verify_tls12_signature(message, cert, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.any.verify_tls13_signature(message, cert, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.any.supported_verify_schemes()
    }
}
