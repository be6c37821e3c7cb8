//! Whether an authority has signed a client's certificate, has not taken it back, and is good itself at that time.

use std::ops::RangeInclusive;
use std::sync::Arc;

use parking_lot::Mutex;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, TrustAnchor, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{VerifierBuilderError, WebPkiClientVerifier};
use rustls::{CertRevocationListError, CertificateError, Error, RootCertStore};

/// An authority, and when its own certificate is good. webpki does not ask that of what a chain ends in; Go, and so etcd, does.
#[derive(Debug)]
pub(super) struct Authority {
    pub(super) anchor: TrustAnchor<'static>,
    pub(super) validity: RangeInclusive<UnixTime>,
}

/// Judges the certificates that authorities have signed.
#[derive(Debug)]
pub(super) struct Authorities {
    all: Vec<Authority>,
    crls: Vec<CertificateRevocationListDer<'static>>,
    provider: Arc<CryptoProvider>,
    by_any: Issued,
    /// Those that were good when some last were not, and what they have issued.
    by_good: Mutex<Option<(Vec<TrustAnchor<'static>>, Arc<Issued>)>>,
}

impl Authorities {
    /// Fails where there is none, or a list cannot be read.
    pub(super) fn new(
        all: Vec<Authority>,
        crls: &[CertificateRevocationListDer<'static>],
        provider: Arc<CryptoProvider>,
    ) -> Result<Authorities, VerifierBuilderError> {
        let by_any =
            Issued::by(all.iter().map(|authority| authority.anchor.clone()).collect(), crls, &provider)?;
        Ok(Authorities { all, crls: crls.to_vec(), provider, by_any, by_good: Mutex::default() })
    }

    pub(super) fn verify(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.by_any.verify(end_entity, intermediates, now)?;
        let good = self.all.iter().filter(|authority| authority.validity.contains(&now));
        if good.clone().count() == self.all.len() {
            return Ok(verified);
        }
        let by_good = self.issued_by(good.map(|authority| authority.anchor.clone()).collect());
        by_good.and_then(|issued| issued.verify(end_entity, intermediates, now).ok()).ok_or_else(|| {
            Error::General(
                "the trusted certificate of its authority has expired, or is not valid yet".to_owned(),
            )
        })
    }

    /// None where there are no `anchors`.
    fn issued_by(&self, anchors: Vec<TrustAnchor<'static>>) -> Option<Arc<Issued>> {
        let mut last = self.by_good.lock();
        if last.as_ref().is_none_or(|(of_last, _)| *of_last != anchors) {
            let issued = Issued::by(anchors.clone(), &self.crls, &self.provider).ok()?;
            *last = Some((anchors, Arc::new(issued)));
        }
        last.as_ref().map(|(_, issued)| issued.clone())
    }
}

/// What some authorities have signed and not taken back.
#[derive(Debug)]
struct Issued {
    /// Says whether a certificate is good.
    good: Arc<dyn ClientCertVerifier>,
    /// The same with revocation lists: none of them may object.
    with_lists: Vec<Arc<dyn ClientCertVerifier>>,
}

impl Issued {
    fn by(
        roots: Vec<TrustAnchor<'static>>,
        crls: &[CertificateRevocationListDer<'static>],
        provider: &Arc<CryptoProvider>,
    ) -> Result<Issued, VerifierBuilderError> {
        let roots = Arc::new(RootCertStore { roots });
        let builder = || WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
        // An authority without a list has taken nothing back.
        let with = |lists: &[_]| builder().with_crls(lists.to_vec()).allow_unknown_revocation_status();
        // Of several lists webpki looks at the first one with the authority's name alone, which may be an older one, or that of
        // another authority of the name: so each by itself. And for the client's own certificate alone, as such another one may stand
        // above it in the chain. All together close every way of a chain that is signed by several.
        let each =
            crls.chunks(1).flat_map(|list| [with(list), with(list).only_check_end_entity_revocation()]);
        let with_lists = each.chain((crls.len() > 1).then(|| with(crls)));
        let with_lists = with_lists.map(|builder| builder.build()).collect::<Result<_, _>>()?;
        Ok(Issued { good: builder().build()?, with_lists })
    }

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
