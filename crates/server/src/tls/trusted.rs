//! What a file of trusted certificates is trusted for. webpki takes each one for an authority whatever it says of itself, and
//! asks no revocation list about it; Go, and so etcd, does neither.

use std::ops::RangeInclusive;
use std::path::Path;

use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime};
use tracing::warn;
use x509_cert::Version;
use x509_cert::certificate::{CertificateInner, Raw, TbsCertificateInner};
use x509_cert::crl::{CertificateList, TbsCertList};
use x509_cert::der::Decode as _;
use x509_cert::der::asn1::OctetString;
use x509_cert::der::oid::AssociatedOid as _;
use x509_cert::der::oid::db::rfc5280::{ANY_EXTENDED_KEY_USAGE, ID_KP_CLIENT_AUTH};
use x509_cert::ext::Extensions;
use x509_cert::ext::pkix::{
    AuthorityKeyIdentifier, BasicConstraints, ExtendedKeyUsage, KeyUsage, SubjectKeyIdentifier,
};

use super::authorities::Authority;
use super::files::{TlsError, certificates, roots_of};

/// The certificates of a file by what they are good for. The others let nobody in: those of clients that an authority has
/// signed, and those that are revoked.
pub(super) struct Trusted {
    /// All of the file.
    pub(super) all: RootCertStore,
    /// Whoever one of these has signed for comes in.
    pub(super) authorities: Vec<Authority>,
    /// Self-signed, and no authorities: each lets in who shows it, and nobody whom its key has signed for.
    pub(super) pinned: Vec<CertificateDer<'static>>,
}

impl Trusted {
    /// Fails when the file cannot be read, or would let nobody in by a mistake. That all is revoked is none.
    pub(super) fn read(file: &Path, crls: &[CertificateRevocationListDer<'_>]) -> Result<Trusted, TlsError> {
        let all = certificates(file)?;
        // A list that cannot be read is refused where it is put to use.
        let lists: Vec<_> = crls.iter().filter_map(|list| CertificateList::from_der(list).ok()).collect();
        refuse_misspelled(file, &all, &lists)?;
        let (mut authorities, mut pinned, mut has_revoked) = (Vec::new(), Vec::new(), false);
        for der in &all {
            let parsed = CertificateInner::<Raw>::from_der(der).inspect_err(|error| {
                warn!(file = %file.display(), %error, "a trusted certificate cannot be read, and vouches for no other");
            });
            let Ok(parsed) = parsed else { continue };
            let own = parsed.tbs_certificate();
            let reason = if lists.iter().any(|list| revokes(&list.tbs_cert_list, own)) {
                has_revoked = true;
                "it is revoked"
            } else if !may_sign(own) {
                pinned.extend((own.issuer() == own.subject()).then(|| der.clone()));
                "it is no authority (basicConstraints CA:TRUE, keyUsage keyCertSign)"
            } else if !is_for_clients(own) {
                "it is not for clients (extendedKeyUsage clientAuth)"
            } else {
                let anchors = roots_of(file, vec![der.clone()])?.roots.into_iter();
                authorities.extend(anchors.map(|anchor| Authority { anchor, validity: validity(own) }));
                continue;
            };
            warn!(file = %file.display(), subject = %own.subject(), reason, "a trusted certificate vouches for no other");
        }
        if authorities.is_empty() && pinned.is_empty() && !has_revoked {
            let reason = "no certificate in it may sign others for clients (basicConstraints CA:TRUE, and clientAuth among any \
                 extendedKeyUsage): expected the authority's";
            return Err(TlsError::content(file, reason));
        }
        Ok(Trusted { all: roots_of(file, all)?, authorities, pinned })
    }
}

/// Fails for a list of one of these `certificates` that webpki would not take for its: that compares the bytes of names, where etcd goes by
/// serial numbers alone.
fn refuse_misspelled(
    file: &Path,
    certificates: &[CertificateDer<'_>],
    lists: &[CertificateList<Raw>],
) -> Result<(), TlsError> {
    let parsed = Vec::from_iter(certificates.iter().flat_map(|der| CertificateInner::<Raw>::from_der(der)));
    let all = || parsed.iter().map(CertificateInner::tbs_certificate);
    let lists = lists.iter().map(|list| &list.tbs_cert_list);
    for list in lists.filter(|list| all().all(|own| *own.subject() != list.issuer)) {
        let key = signing_key(list.crl_extensions.as_ref());
        let is_meant = |own: &&TbsCertificateInner<Raw>| match (&key, own.get_extension()) {
            // Another one of that name may have been before it.
            (Some(key), Ok(Some((_, SubjectKeyIdentifier(id))))) => id == *key,
            _ => own.subject().to_string() == list.issuer.to_string(),
        };
        if let Some(meant) = all().find(is_meant) {
            let reason = format!(
                "a list in --client-crl-file is of the authority {}, but encodes that name otherwise, and would take nothing back: \
                 make it with the tool that has made the authority's certificate",
                meant.subject()
            );
            return Err(TlsError::content(file, reason));
        }
    }
    Ok(())
}

fn validity(certificate: &TbsCertificateInner<Raw>) -> RangeInclusive<UnixTime> {
    let ends = [certificate.validity().not_before, certificate.validity().not_after];
    let [first, last] = ends.map(|time| UnixTime::since_unix_epoch(time.to_unix_duration()));
    first..=last
}

/// RFC 5280, 4.2.1.9 and 4.2.1.3. Versions before the third have no extensions to say so.
fn may_sign(certificate: &TbsCertificateInner<Raw>) -> bool {
    let is_authority =
        matches!(certificate.get_extension(), Ok(Some((_, BasicConstraints { ca: true, .. }))));
    let usage = certificate.get_extension::<KeyUsage>();
    certificate.version() != Version::V3
        || (is_authority && usage.is_ok_and(|usage| usage.is_none_or(|(_, usage)| usage.key_cert_sign())))
}

/// An authority that names usages signs for no others, as Go's `crypto/x509` has it.
fn is_for_clients(certificate: &TbsCertificateInner<Raw>) -> bool {
    let allows = |usages: ExtendedKeyUsage| {
        usages.0.iter().any(|usage| [ID_KP_CLIENT_AUTH, ANY_EXTENDED_KEY_USAGE].contains(usage))
    };
    certificate.get_extension().is_ok_and(|usages| usages.is_none_or(|(_, usages)| allows(usages)))
}

/// Whether a list names a certificate that another one has signed. The list is the operator's, and its signature is not looked
/// at: its authority need not be in the file.
fn revokes(list: &TbsCertList<Raw>, certificate: &TbsCertificateInner<Raw>) -> bool {
    let mut revoked = list.revoked_certificates.iter().flatten();
    // Two authorities of one name may have given the same numbers.
    let keys = signing_key(list.crl_extensions.as_ref()).zip(signing_key(certificate.extensions()));
    certificate.issuer() != certificate.subject()
        && list.issuer == *certificate.issuer()
        && keys.is_none_or(|(of_list, of_certificate)| of_list == of_certificate)
        && revoked.any(|revoked| revoked.serial_number == *certificate.serial_number())
}

/// The id of the key that has signed what has these extensions, if they tell it.
fn signing_key(extensions: Option<&Extensions>) -> Option<OctetString> {
    let found = extensions?.iter().find(|extension| extension.extn_id == AuthorityKeyIdentifier::OID)?;
    AuthorityKeyIdentifier::from_der(found.extn_value.as_bytes()).ok()?.key_identifier
}
