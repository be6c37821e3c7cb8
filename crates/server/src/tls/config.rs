use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateRevocationListDer;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientCertVerifierBuilder, NoServerSessionStorage, ServerConfig, WebPkiClientVerifier};
use rustls::{Error, SupportedProtocolVersion};

use super::files::{Material, TlsError, load};
use super::settings::{TlsSettings, TlsVersion};
use super::trusted::Trusted;
use super::verifier::{Issued, NamedClients};

/// What is served on the connection, in the order in which it is preferred.
const ALPN: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// Reads the files and makes of them what a handshake needs.
pub(super) fn server_config(settings: &TlsSettings) -> Result<ServerConfig, TlsError> {
    let Material { chain, key, trusted, crls } = load(settings)?;
    let provider = Arc::new(provider(settings));
    let builder =
        ServerConfig::builder_with_provider(provider.clone()).with_protocol_versions(&versions(settings))?;
    let builder = match trusted {
        None => builder.with_no_client_auth(),
        Some(trusted) => {
            builder.with_client_cert_verifier(client_verifier(settings, trusted, &crls, provider)?)
        }
    };
    let mut config = builder.with_single_cert(chain, key).map_err(|error| match error {
        Error::InconsistentKeys(_) => {
            let cert = settings.cert_file.display();
            TlsError::content(&settings.key_file, format!("it is not the key of the certificate in {cert}"))
        }
        error => TlsError::content(&settings.cert_file, format!("it cannot be used with its key: {error}")),
    })?;
    config.alpn_protocols = ALPN.map(<[u8]>::to_vec).to_vec();
    // No session is resumed: then every connection shows a certificate that is looked at, also after it has expired
    // or was revoked. Clients of this API keep their connections.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

fn client_verifier(
    settings: &TlsSettings,
    Trusted { all, authorities, pinned }: Trusted,
    crls: &[CertificateRevocationListDer<'static>],
    provider: Arc<CryptoProvider>,
) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    let roots = Arc::new(authorities);
    let builder = || WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
    // An authority without a list has taken nothing back.
    let with = |lists: &[_]| builder().with_crls(lists.to_vec()).allow_unknown_revocation_status();
    // Of several lists webpki looks at the first one with the authority's name alone, which may be an older one, or that of
    // another authority of the name: so each by itself. And for the client's own certificate alone, as such another one may stand
    // above it in the chain. All together close every way of a chain that is signed by several.
    let each = crls.chunks(1).flat_map(|list| [with(list), with(list).only_check_end_entity_revocation()]);
    let with_lists = each.chain((crls.len() > 1).then(|| with(crls)));
    let built = |builder: ClientCertVerifierBuilder| {
        builder.build().map_err(|error| {
            // The roots were looked at when they were read, so that only a list can be wrong.
            let file = settings.crl_file.as_ref().or(settings.trusted_ca_file.as_ref());
            TlsError::content(file.unwrap_or(&settings.cert_file), error.to_string())
        })
    };
    let issued = match roots.is_empty() {
        true => None,
        false => Some(Issued {
            good: built(builder())?,
            with_lists: with_lists.map(built).collect::<Result<_, _>>()?,
        }),
    };
    let any = WebPkiClientVerifier::builder_with_provider(Arc::new(all), provider.clone());
    let of_pinned = if pinned.is_empty() { Vec::new() } else { crls.to_vec() };
    let any = built(any.with_crls(of_pinned).allow_unknown_revocation_status())?;
    Ok(Arc::new(NamedClients::new(any, pinned, issued, &settings.allowed_clients)?))
}

fn provider(settings: &TlsSettings) -> CryptoProvider {
    let mut provider = rustls::crypto::ring::default_provider();
    let chosen: Vec<_> = settings.cipher_suites.iter().map(|suite| suite.supported().suite()).collect();
    if !chosen.is_empty() {
        provider.cipher_suites.retain(|suite| {
            suite.version() == TlsVersion::Tls13.supported() || chosen.contains(&suite.suite())
        });
    }
    provider
}

fn versions(settings: &TlsSettings) -> Vec<&'static SupportedProtocolVersion> {
    [TlsVersion::Tls12, TlsVersion::Tls13]
        .into_iter()
        .filter(|version| (settings.version_min..=settings.version_max).contains(version))
        .map(TlsVersion::supported)
        .collect()
}
