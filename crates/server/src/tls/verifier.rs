use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertRevocationListError, CertificateError, DigitallySignedStruct, DistinguishedName, Error,
    SignatureScheme,
};

use super::name::ClientName;
use super::settings::AllowedClients;

/// Lets in the clients whose certificate is good, is on no revocation list, and has one of some names.
#[derive(Debug)]
pub(super) struct NamedClients {
    /// Takes whatever is trusted for an authority: for those that are `pinned`, and for all that is not about chains.
    any: Arc<dyn ClientCertVerifier>,
    pinned: Vec<CertificateDer<'static>>,
    /// For all others; none where there is no authority.
    issued: Option<Issued>,
    allowed: Allowed,
}

/// Judges the certificates that authorities have signed.
#[derive(Debug)]
pub(super) struct Issued {
    /// Says whether a certificate is good.
    pub(super) good: Arc<dyn ClientCertVerifier>,
    /// The same with revocation lists: none of them may object.
    pub(super) with_lists: Vec<Arc<dyn ClientCertVerifier>>,
}

impl Issued {
    fn verify(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.good.verify_client_cert(end_entity, intermediates, now)?;
        for with_list in &self.with_lists {
            match with_list.verify_client_cert(end_entity, intermediates, now) {
                Err(error) if !is_anothers_list(&error) => return Err(error),
                Ok(_) | Err(_) => {}
            }
        }
        Ok(verified)
    }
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
        issued: Option<Issued>,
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
        Ok(NamedClients { any, pinned, issued, allowed })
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

/// Whether a good certificate was refused with a list only because its authority has not signed that. Of several ways to a root
/// webpki tells the weightiest error, so one about a certificate's signature may stand for it; "revoked" weighs more than all these.
fn is_anothers_list(error: &Error) -> bool {
    use CertRevocationListError as OfList;
    matches!(
        error,
        Error::InvalidCertRevocationList(
            OfList::BadSignature | OfList::UnsupportedSignatureAlgorithmForPublicKeyContext { .. }
        ) | Error::InvalidCertificate(
            CertificateError::BadSignature
                | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. }
        )
    )
}

impl ClientCertVerifier for NamedClients {
    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let is_pinned = self.pinned.iter().any(|pinned| pinned.as_ref() == end_entity.as_ref());
        let verified = match &self.issued {
            _ if is_pinned => self.any.verify_client_cert(end_entity, &[], now)?,
            Some(issued) => issued.verify(end_entity, intermediates, now)?,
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
