mod authority;

use std::fs;
use std::sync::Arc;

use authority::{Authority, Credentials};
use base::{ManualClock, Shutdown, Supervisor};
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, join, pending};
use rustls::pki_types::ServerName;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, copy_bidirectional, duplex};
use tokio_rustls::TlsConnector;

use super::*;
use crate::files::{LOOK_INTERVAL, look};
use crate::tls::pending::HANDSHAKES_MAX;
use crate::tls::{AllowedClients, CipherSuite, TlsVersion};

const CLIENT: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

/// A server's files in a directory of their own.
struct Files {
    dir: TempDir,
    authority: Authority,
}

impl Files {
    fn new() -> Files {
        let files = Files { dir: tempfile::tempdir().unwrap(), authority: Authority::new("the authority") };
        files.put_server(&files.authority.server());
        fs::write(files.path("ca.pem"), files.authority.pem()).unwrap();
        files
    }

    fn path(&self, name: &str) -> std::path::PathBuf {
        self.dir.path().join(name)
    }

    fn put_server(&self, server: &Credentials) {
        fs::write(self.path("cert.pem"), &server.cert_pem).unwrap();
        fs::write(self.path("key.pem"), &server.key_pem).unwrap();
    }

    /// Clients need no certificate.
    fn open_to_all(&self) -> TlsSettings {
        TlsSettings {
            cert_file: self.path("cert.pem"),
            key_file: self.path("key.pem"),
            trusted_ca_file: None,
            crl_file: None,
            allowed_clients: AllowedClients::All,
            version_min: TlsVersion::Tls12,
            version_max: TlsVersion::Tls13,
            cipher_suites: Vec::new(),
        }
    }

    /// Clients need a certificate of the authority.
    fn mutual(&self) -> TlsSettings {
        TlsSettings { trusted_ca_file: Some(self.path("ca.pem")), ..self.open_to_all() }
    }
}

/// A client as the tests need it.
struct Client {
    authority: RootCertStore,
    shows: Option<Credentials>,
    versions: Vec<&'static SupportedProtocolVersion>,
    protocols: Vec<&'static str>,
}

impl Client {
    fn of(authority: &Authority) -> Client {
        let mut roots = RootCertStore::empty();
        roots.add(authority.der()).unwrap();
        Client { authority: roots, shows: None, versions: vec![&TLS12, &TLS13], protocols: vec!["h2"] }
    }

    fn showing(self, credentials: Credentials) -> Client {
        Client { shows: Some(credentials), ..self }
    }

    async fn connect(
        &self,
        stream: DuplexStream,
    ) -> io::Result<tokio_rustls::client::TlsStream<DuplexStream>> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&self.versions)
            .unwrap()
            .with_root_certificates(self.authority.clone());
        let mut config = match &self.shows {
            None => config.with_no_client_auth(),
            Some(shown) => config.with_client_auth_cert(shown.chain(), shown.key()).unwrap(),
        };
        config.alpn_protocols = self.protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
        let name = ServerName::try_from("localhost").unwrap();
        TlsConnector::from(Arc::new(config)).connect(name, stream).await
    }
}

async fn acceptor(settings: TlsSettings) -> TlsAcceptor {
    TlsAcceptor::read(settings, Arc::new(ManualClock::default())).await.unwrap()
}

/// What the server says of a client, after a byte has gone each way.
async fn meet(acceptor: &TlsAcceptor, client: &Client) -> Result<Option<String>, String> {
    let (near, far) = duplex(16 << 10);
    let server = async {
        let mut accepted = acceptor.accept(far, CLIENT).await.map_err(|error| error.to_string())?;
        let byte = accepted.stream.read_u8().await.map_err(|error| error.to_string())?;
        accepted.stream.write_u8(byte + 1).await.unwrap();
        accepted.stream.flush().await.unwrap();
        Ok(accepted.client.map(|name| name.to_string()))
    };
    let client = async {
        // TLS 1.3 lets a client believe that it is connected before it is refused.
        if let Ok(mut stream) = client.connect(near).await
            && stream.write_u8(1).await.is_ok()
            && let Ok(answer) = stream.read_u8().await
        {
            assert_eq!(answer, 2);
        }
    };
    tokio::join!(server, client).0
}

#[track_caller]
fn refused(met: Result<Option<String>, String>, reason: &str) {
    let error = met.unwrap_err();
    assert!(error.contains(reason), "{error:?} does not say {reason:?}");
}

const BOTH: [&SupportedProtocolVersion; 2] = [&TLS12, &TLS13];

#[tokio::test]
async fn without_a_ca_file_clients_need_no_certificate_and_have_no_name() {
    let files = Files::new();
    let acceptor = acceptor(files.open_to_all()).await;
    for version in BOTH {
        let client = Client { versions: vec![version], ..Client::of(&files.authority) };
        assert_eq!(meet(&acceptor, &client).await, Ok(None));
        let named = client.showing(files.authority.client("apiserver"));
        assert_eq!(meet(&acceptor, &named).await, Ok(None), "a name that nobody has checked is none");
    }
}

#[tokio::test]
async fn with_a_ca_file_only_its_clients_come_in_and_have_the_name_in_their_certificate() {
    let files = Files::new();
    let acceptor = acceptor(files.mutual()).await;
    let stranger = Authority::new("another authority");
    // Who has the name of the authority still has not its key.
    let impostor = Authority::new("the authority");
    for version in BOTH {
        let client = || Client { versions: vec![version], ..Client::of(&files.authority) };
        let with = |credentials| client().showing(credentials);
        let good = with(files.authority.client("apiserver"));
        assert_eq!(meet(&acceptor, &good).await, Ok(Some("apiserver".to_owned())));
        assert_eq!(meet(&acceptor, &with(files.authority.client(""))).await, Ok(None), "no name, and good");

        refused(meet(&acceptor, &client()).await, "peer sent no certificates");
        refused(meet(&acceptor, &with(stranger.client("apiserver"))).await, "UnknownIssuer");
        refused(meet(&acceptor, &with(impostor.client("apiserver"))).await, "BadSignature");
        refused(meet(&acceptor, &with(files.authority.expired_client("apiserver"))).await, "expired");
        refused(meet(&acceptor, &with(files.authority.future_client("apiserver"))).await, "not valid yet");
        refused(meet(&acceptor, &with(files.authority.server())).await, "client authentication");
    }
}

#[tokio::test]
async fn what_the_authority_has_taken_back_is_refused() {
    let files = Files::new();
    let (good, bad) = (files.authority.client("good"), files.authority.client("bad"));
    let list = files.authority.revocation_list(&[&bad]);
    for (name, bytes) in [("crl.pem", list.pem().unwrap().into_bytes()), ("crl.der", list.der().to_vec())] {
        fs::write(files.path(name), bytes).unwrap();
        let acceptor = acceptor(TlsSettings { crl_file: Some(files.path(name)), ..files.mutual() }).await;
        for version in BOTH {
            let client = || Client { versions: vec![version], ..Client::of(&files.authority) };
            assert_eq!(meet(&acceptor, &client().showing(good.clone())).await, Ok(Some("good".to_owned())));
            refused(meet(&acceptor, &client().showing(bad.clone())).await, "Revoked");
        }
    }
}

#[tokio::test]
async fn a_list_that_would_not_count_because_it_spells_its_authority_otherwise_is_refused() {
    let files = Files::new();
    let list = files.authority.spelled_otherwise().revocation_list(&[&files.authority.client("bad")]);
    fs::write(files.path("crl.pem"), list.pem().unwrap()).unwrap();
    let settings = TlsSettings { crl_file: Some(files.path("crl.pem")), ..files.mutual() };
    let read = TlsAcceptor::read(settings.clone(), Arc::new(ManualClock::default())).await;
    let said = read.err().unwrap().to_string();
    assert!(said.contains("CN=the authority") && said.contains("would take nothing back"), "{said}");
    // Not that of one before it, with another key.
    let before = Authority::new("the authority").spelled_otherwise();
    fs::write(files.path("crl.pem"), before.revocation_list(&[]).pem().unwrap()).unwrap();
    acceptor(settings).await;
}

#[tokio::test]
async fn every_list_counts_for_the_authority_that_signed_it_and_for_no_other_of_its_name() {
    let (files, next) = (Files::new(), Authority::new("the authority"));
    let first = &files.authority;
    // Both give the same serial numbers.
    let [good, bad, bad_of_next, good_of_next] =
        [(first, "good"), (first, "bad"), (&next, "bad"), (&next, "good")].map(|(by, name)| by.client(name));
    let lists =
        [first.revocation_list(&[]), first.revocation_list(&[&bad]), next.revocation_list(&[&bad_of_next])];
    let lists = lists.map(|list| list.pem().unwrap());
    for roots in [first.pem() + &next.pem(), next.pem() + &first.pem()] {
        for order in [[0, 1, 2], [2, 1, 0], [1, 2, 0]] {
            fs::write(files.path("ca.pem"), &roots).unwrap();
            fs::write(files.path("crl.pem"), order.map(|at| lists[at].as_str()).concat()).unwrap();
            let settings = TlsSettings { crl_file: Some(files.path("crl.pem")), ..files.mutual() };
            let acceptor = acceptor(settings).await;
            let meet =
                async |shown: &Credentials| meet(&acceptor, &Client::of(first).showing(shown.clone())).await;
            for (good, bad) in [(&good, &bad), (&good_of_next, &bad_of_next)] {
                assert_eq!(meet(good).await, Ok(Some("good".to_owned())), "{order:?}");
                refused(meet(bad).await, "Revoked");
            }
        }
    }
}

#[tokio::test]
async fn the_list_of_a_new_key_counts_that_the_old_one_of_its_name_has_signed() {
    let files = Files::new();
    let next = files.authority.below("the authority");
    let [good, bad] = ["good", "bad"].map(|name| {
        let mut shown = next.client(name);
        shown.cert_pem += &next.pem();
        shown
    });
    fs::write(files.path("crl.pem"), next.revocation_list(&[&bad]).pem().unwrap()).unwrap();
    let acceptor = acceptor(TlsSettings { crl_file: Some(files.path("crl.pem")), ..files.mutual() }).await;
    assert_eq!(
        meet(&acceptor, &Client::of(&files.authority).showing(good)).await,
        Ok(Some("good".to_owned()))
    );
    refused(meet(&acceptor, &Client::of(&files.authority).showing(bad)).await, "Revoked");
}

#[tokio::test]
async fn a_trusted_certificate_that_is_no_authority_lets_in_nobody_but_itself() {
    let files = Files::new();
    for is_ca in [rcgen::IsCa::NoCa, rcgen::IsCa::ExplicitNoCa] {
        let reader = Authority::pretended("reader", is_ca);
        for beside in [String::new(), files.authority.pem()] {
            fs::write(files.path("ca.pem"), reader.pem() + &beside).unwrap();
            let acceptor = acceptor(files.mutual()).await;
            let meet = async |shown| meet(&acceptor, &Client::of(&files.authority).showing(shown)).await;
            assert_eq!(meet(reader.own()).await, Ok(Some("reader".to_owned())));
            refused(meet(reader.client("apiserver")).await, "UnknownIssuer");
            assert_eq!(meet(files.authority.client("apiserver")).await.is_ok(), !beside.is_empty());
        }
    }
    fs::write(files.path("ca.pem"), files.authority.client("apiserver").cert_pem).unwrap();
    let error = TlsAcceptor::read(files.mutual(), Arc::new(ManualClock::default())).await.err().unwrap();
    assert!(error.to_string().contains("ca.pem: no certificate in it may sign others"), "{error}");
}

#[tokio::test]
async fn an_authority_that_is_revoked_lets_nobody_in_though_it_is_among_the_trusted() {
    let files = Files::new();
    let [good, bad] = ["good", "bad"].map(|name| files.authority.below(name));
    // With the number of the bad one, from another authority of the same name.
    let next = Authority::new("the authority");
    let [_, of_next] = ["first", "second"].map(|name| next.below(name));
    fs::write(files.path("ca.pem"), [&files.authority, &good, &bad, &of_next].map(Authority::pem).concat())
        .unwrap();
    fs::write(files.path("crl.pem"), files.authority.revocation_list(&[&bad.own()]).pem().unwrap()).unwrap();
    let acceptor = acceptor(TlsSettings { crl_file: Some(files.path("crl.pem")), ..files.mutual() }).await;
    let meet = async |shown| meet(&acceptor, &Client::of(&files.authority).showing(shown)).await;
    for authority in [good, of_next] {
        assert_eq!(meet(authority.client("a")).await, Ok(Some("a".to_owned())));
    }
    let mut shown = bad.client("a");
    refused(meet(shown.clone()).await, "UnknownIssuer");
    shown.cert_pem += &bad.pem();
    refused(meet(shown).await, "Revoked");
}

#[tokio::test]
async fn an_authority_lets_its_clients_in_only_while_a_certificate_of_its_own_is_good() {
    let (files, other) = (Files::new(), Authority::new("other"));
    let [past, future] =
        [(2001, 2002), (3001, 3002)].map(|(first, last)| other.of_the_years(first, last).pem());
    let ours = files.authority.pem();
    for trusted in [vec![&past], vec![&future], vec![&past, &ours, &future], vec![&past, &other.pem()]] {
        fs::write(files.path("ca.pem"), trusted.iter().map(|pem| pem.as_str()).collect::<String>()).unwrap();
        let acceptor = acceptor(files.mutual()).await;
        let meet = async |shown| meet(&acceptor, &Client::of(&files.authority).showing(shown)).await;
        match trusted.contains(&&other.pem()) {
            true => assert_eq!(meet(other.client("a")).await, Ok(Some("a".to_owned())), "it was renewed"),
            false => refused(meet(other.client("a")).await, "its authority has expired, or is not valid yet"),
        }
        assert_eq!(meet(files.authority.client("a")).await.is_ok(), trusted.contains(&&ours));
    }
}

#[tokio::test]
async fn an_authority_that_is_only_for_servers_lets_no_client_in() {
    use rcgen::ExtendedKeyUsagePurpose::{Any, ClientAuth, ServerAuth};
    let files = Files::new();
    for (usages, comes_in) in [(&[ServerAuth][..], false), (&[ServerAuth, ClientAuth], true), (&[Any], true)]
    {
        let other = Authority::only_for("other", usages);
        fs::write(files.path("ca.pem"), other.pem() + &files.authority.pem()).unwrap();
        let client = Client::of(&files.authority).showing(other.client("a"));
        assert_eq!(meet(&acceptor(files.mutual()).await, &client).await.is_ok(), comes_in, "{usages:?}");
    }
}

#[tokio::test]
async fn an_authority_whose_dates_cannot_be_read_keeps_no_others_clients_out() {
    let (files, ancient) = (Files::new(), Authority::new("ancient").of_the_years(1, 3000));
    fs::write(files.path("ca.pem"), ancient.pem() + &files.authority.pem()).unwrap();
    let acceptor = acceptor(files.mutual()).await;
    let meet = async |shown| meet(&acceptor, &Client::of(&files.authority).showing(shown)).await;
    assert_eq!(meet(files.authority.client("a")).await, Ok(Some("a".to_owned())));
    refused(meet(ancient.client("a")).await, "UnknownIssuer");
}

#[tokio::test]
async fn only_the_allowed_common_names_come_in() {
    let files = Files::new();
    let allowed_clients = AllowedClients::CommonNames(vec!["apiserver".into(), "backup".into()]);
    let acceptor = acceptor(TlsSettings { allowed_clients, ..files.mutual() }).await;
    let with = |name| Client::of(&files.authority).showing(files.authority.client(name));
    for name in ["apiserver", "backup"] {
        assert_eq!(meet(&acceptor, &with(name)).await, Ok(Some(name.to_owned())));
    }
    for name in ["apiserver2", "APISERVER", "apiserver ", ""] {
        refused(meet(&acceptor, &with(name)).await, "ApplicationVerificationFailure");
    }
    let names = ["apiserver", "other"];
    let twice = Client::of(&files.authority).showing(files.authority.client_named(&names, &[]));
    refused(meet(&acceptor, &twice).await, "ApplicationVerificationFailure");
}

#[tokio::test]
async fn only_the_allowed_host_names_come_in() {
    let files = Files::new();
    let allowed_clients = AllowedClients::Hostnames(vec!["api.example.org".into(), "192.0.2.7".into()]);
    let acceptor = acceptor(TlsSettings { allowed_clients, ..files.mutual() }).await;
    let with = |hosts: &[&str]| {
        Client::of(&files.authority).showing(files.authority.client_named(&["api.example.org"], hosts))
    };
    for hosts in [["api.example.org"], ["*.example.org"], ["192.0.2.7"]] {
        assert!(meet(&acceptor, &with(&hosts)).await.is_ok(), "{hosts:?}");
    }
    for hosts in [&["example.org"][..], &["192.0.2.8"], &[]] {
        refused(meet(&acceptor, &with(hosts)).await, "ApplicationVerificationFailure");
    }
}

#[tokio::test]
async fn only_the_chosen_versions_and_cipher_suites_are_spoken() {
    let files = Files::new();
    let newest = TlsSettings { version_min: TlsVersion::Tls13, ..files.open_to_all() };
    let oldest = TlsSettings { version_max: TlsVersion::Tls12, ..files.open_to_all() };
    for (settings, spoken, refused_one) in [(newest, &TLS13, &TLS12), (oldest, &TLS12, &TLS13)] {
        let acceptor = acceptor(settings).await;
        let client = |version| Client { versions: vec![version], ..Client::of(&files.authority) };
        assert_eq!(meet(&acceptor, &client(spoken)).await, Ok(None));
        refused(meet(&acceptor, &client(refused_one)).await, "incompatible");
    }

    // The test's certificates are ECDSA.
    for (suite, spoken) in
        [("TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", true), ("TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384", false)]
    {
        let cipher_suites = vec![CipherSuite::named(suite).unwrap()];
        let acceptor = acceptor(TlsSettings { cipher_suites, ..files.open_to_all() }).await;
        let old = Client { versions: vec![&TLS12], ..Client::of(&files.authority) };
        assert_eq!(meet(&acceptor, &old).await.is_ok(), spoken, "{suite}");
        assert_eq!(meet(&acceptor, &Client::of(&files.authority)).await, Ok(None), "those of TLS 1.3 stay");
    }
}

#[tokio::test]
async fn http2_is_preferred_and_http1_spoken() {
    let files = Files::new();
    let acceptor = acceptor(files.open_to_all()).await;
    let cases = [(vec!["http/1.1", "h2"], Some("h2")), (vec!["http/1.1"], Some("http/1.1")), (vec![], None)];
    for (protocols, expected) in cases {
        let client = Client { protocols, ..Client::of(&files.authority) };
        let (near, far) = duplex(16 << 10);
        let (accepted, connected) = tokio::join!(acceptor.accept(far, CLIENT), client.connect(near));
        let _connected = connected.unwrap();
        let accepted = accepted.unwrap();
        let chosen = accepted.stream.get_ref().1.alpn_protocol();
        assert_eq!(chosen, expected.map(str::as_bytes));
    }
    let client = Client { protocols: vec!["spdy"], ..Client::of(&files.authority) };
    refused(meet(&acceptor, &client).await, "known protocol");
}

#[tokio::test]
async fn files_that_change_are_read_again_and_bad_ones_change_nothing() {
    let files = Files::new();
    let (first, second) = (files.authority.client("first"), Authority::new("the second authority"));
    let crl_file = files.path("crl.pem");
    fs::write(&crl_file, files.authority.revocation_list(&[]).pem().unwrap()).unwrap();
    let settings = TlsSettings { crl_file: Some(crl_file.clone()), ..files.mutual() };
    let acceptor = TlsAcceptor::read(settings.clone(), Arc::new(ManualClock::default())).await.unwrap();
    let client = || Client::of(&files.authority).showing(first.clone());
    let good = |met: Result<Option<String>, String>| assert_eq!(met, Ok(Some("first".to_owned())));
    good(meet(&acceptor, &client()).await);

    // A certificate without its key, half a certificate, no certificate: as it was.
    let renewed = files.authority.server();
    let half = &renewed.cert_pem[..renewed.cert_pem.len() / 2];
    for cert in [Some(renewed.cert_pem.as_str()), Some(half), Some(""), None] {
        match cert {
            Some(pem) => fs::write(&settings.cert_file, pem).unwrap(),
            None => fs::remove_file(&settings.cert_file).unwrap(),
        }
        look(&acceptor.current).await;
        good(meet(&acceptor, &client()).await);
    }

    // Server and clients of another authority.
    files.put_server(&second.server());
    fs::write(settings.trusted_ca_file.as_ref().unwrap(), second.pem()).unwrap();
    // Its list cannot be of the other authority, but that one is trusted no longer.
    look(&acceptor.current).await;
    refused(meet(&acceptor, &client()).await, "");
    let other = || Client::of(&second).showing(second.client("other"));
    assert_eq!(meet(&acceptor, &other()).await, Ok(Some("other".to_owned())));

    // A client is taken back.
    let taken_back = second.client("taken back");
    let client = || Client::of(&second).showing(taken_back.clone());
    assert!(meet(&acceptor, &client()).await.is_ok());
    fs::write(&crl_file, "-----BEGIN X509 CRL-----\n").unwrap();
    look(&acceptor.current).await;
    assert!(meet(&acceptor, &client()).await.is_ok(), "half a list changes nothing");
    fs::write(&crl_file, second.revocation_list(&[&taken_back]).pem().unwrap()).unwrap();
    look(&acceptor.current).await;
    refused(meet(&acceptor, &client()).await, "Revoked");
    assert_eq!(meet(&acceptor, &other()).await, Ok(Some("other".to_owned())));
}

#[tokio::test]
async fn a_link_that_is_changed_is_a_change_as_kubernetes_does_it() {
    let files = Files::new();
    let (one, two) = (files.path("one"), files.path("two"));
    for dir in [&one, &two] {
        fs::create_dir(dir).unwrap();
        let server = files.authority.server();
        fs::write(dir.join("cert.pem"), &server.cert_pem).unwrap();
        fs::write(dir.join("key.pem"), &server.key_pem).unwrap();
    }
    let link = files.path("data");
    std::os::unix::fs::symlink(&one, &link).unwrap();
    let settings = TlsSettings {
        cert_file: link.join("cert.pem"),
        key_file: link.join("key.pem"),
        ..files.open_to_all()
    };
    let acceptor = TlsAcceptor::read(settings.clone(), Arc::new(ManualClock::default())).await.unwrap();
    let before = seen_by_a_client(&acceptor, &files).await;
    fs::remove_file(&link).unwrap();
    std::os::unix::fs::symlink(&two, &link).unwrap();
    look(&acceptor.current).await;
    assert_ne!(seen_by_a_client(&acceptor, &files).await, before);
}

/// The certificate that the server shows.
async fn seen_by_a_client(acceptor: &TlsAcceptor, files: &Files) -> Vec<u8> {
    let (near, far) = duplex(16 << 10);
    let client = Client::of(&files.authority);
    let (accepted, connected) = tokio::join!(acceptor.accept(far, CLIENT), client.connect(near));
    let _accepted = accepted.unwrap();
    connected.unwrap().get_ref().1.peer_certificates().unwrap()[0].to_vec()
}

#[tokio::test]
async fn a_task_looks_every_second_until_the_shutdown() {
    let files = Files::new();
    let (clock, supervisor) = (ManualClock::default(), Supervisor::new(Shutdown::new()));
    let acceptor =
        TlsAcceptor::open(files.open_to_all(), Arc::new(clock.clone()), &supervisor).await.unwrap();
    let before = seen_by_a_client(&acceptor, &files).await;
    files.put_server(&files.authority.server());
    while seen_by_a_client(&acceptor, &files).await == before {
        clock.advance(LOOK_INTERVAL);
    }
    supervisor.shutdown().begin();
    supervisor.all_ended().await;
    assert_eq!(supervisor.failure(), None);
}

#[tokio::test]
async fn a_client_that_says_nothing_is_given_up() {
    let files = Files::new();
    let clock = ManualClock::default();
    let settings = files.open_to_all();
    let acceptor = TlsAcceptor::read(settings.clone(), Arc::new(clock.clone())).await.unwrap();
    let (_near, far) = duplex(1);
    let (accepted, ()) =
        tokio::join!(biased; acceptor.accept(far, CLIENT), async { clock.advance(HANDSHAKE_TIME_MAX) });
    assert!(matches!(accepted, Err(HandshakeError::Late)));

    let (near, far) = duplex(1);
    drop(near);
    let error = acceptor.accept(far, CLIENT).await.err().unwrap();
    assert!(error.is_probe(), "{error}");
}

/// A handshake of which only the hello has been sent. The acceptor was polled once: its task may have much else to do.
struct Halfway<'a> {
    accepted: LocalBoxFuture<'a, Result<(), HandshakeError>>,
    connected: LocalBoxFuture<'a, ()>,
    to_client: DuplexStream,
    to_server: DuplexStream,
}

impl<'a> Halfway<'a> {
    async fn new(acceptor: &'a TlsAcceptor, client: &'a Client) -> Halfway<'a> {
        let [(near, mut to_client), (mut to_server, far)] = [16 << 10; 2].map(duplex);
        let mut connected = client.connect(near).then(async |_stream| pending().await).boxed_local();
        assert!(connected.as_mut().now_or_never().is_none());
        let mut hello = vec![0; 16 << 10];
        let length = to_client.read(&mut hello).await.unwrap();
        to_server.write_all(&hello[..length]).await.unwrap();
        let mut accepted = acceptor.accept(far, CLIENT).map(|accepted| accepted.map(drop)).boxed_local();
        assert!(accepted.as_mut().now_or_never().is_none());
        Halfway { accepted, connected, to_client, to_server }
    }

    /// Waits until it is, or is given up.
    async fn is_answered(&mut self) -> bool {
        let first = tokio::time::timeout(Duration::from_secs(60), self.to_server.read_u8()).await.unwrap();
        let Ok(first) = first else { return false };
        self.to_client.write_u8(first).await.is_ok()
    }

    async fn go_on(mut self) -> Result<(), HandshakeError> {
        let passing_on = copy_bidirectional(&mut self.to_client, &mut self.to_server);
        tokio::select! {
            accepted = self.accepted => accepted,
            _ = join(self.connected, passing_on) => unreachable!("the client stays"),
        }
    }
}

#[tokio::test]
async fn a_handshake_that_is_answered_is_not_pushed_out_by_those_that_come() {
    let files = Files::new();
    let (acceptor, client) = (acceptor(files.open_to_all()).await, Client::of(&files.authority));
    let mut handshake = Halfway::new(&acceptor, &client).await;
    assert!(handshake.is_answered().await);
    let (_silent, crowd): (Vec<_>, Vec<_>) = (0..=HANDSHAKES_MAX).map(|_| duplex(1)).unzip();
    let mut crowd = Vec::from_iter(crowd.into_iter().map(|far| Box::pin(acceptor.accept(far, CLIENT))));
    assert!(crowd.iter_mut().all(|accepted| accepted.now_or_never().is_none()));
    assert!(matches!(crowd.remove(0).await, Err(HandshakeError::Crowded)));
    handshake.go_on().await.unwrap();
}

#[tokio::test]
async fn a_hello_waits_for_a_turn_of_its_address_and_of_the_threads_and_that_of_a_probe_for_neither() {
    let (files, clock) = (Files::new(), ManualClock::default());
    let acceptor = TlsAcceptor::read(files.open_to_all(), Arc::new(clock.clone())).await.unwrap();
    let (client, place) = (Client::of(&files.authority), acceptor.unanswered.enter(CLIENT));
    for of_address in [true, false] {
        let _all_turns = match of_address {
            true => Vec::from_iter(std::iter::from_fn(|| place.turn_of_address().now_or_never())),
            false => vec![acceptor.threads.turn().await],
        };
        let mut handshake = Halfway::new(&acceptor, &client).await;
        assert_eq!(meet(&acceptor.apart(), &client).await, Ok(None));
        clock.advance(HANDSHAKE_TIME_MAX);
        assert!(!handshake.is_answered().await);
    }
}

#[tokio::test]
async fn a_client_has_its_time_anew_when_it_is_answered_and_is_given_up_then() {
    let (files, clock) = (Files::new(), ManualClock::default());
    let acceptor = TlsAcceptor::read(files.open_to_all(), Arc::new(clock.clone())).await.unwrap();
    let (client, nearly) = (Client::of(&files.authority), HANDSHAKE_TIME_MAX - Duration::from_secs(1));
    let turn = acceptor.threads.turn().await;
    let (mut quick, mut slow) =
        (Halfway::new(&acceptor, &client).await, Halfway::new(&acceptor, &client).await);
    clock.advance(nearly);
    drop(turn);
    assert!(quick.is_answered().await && slow.is_answered().await);
    clock.advance(nearly);
    quick.go_on().await.unwrap();
    clock.advance(Duration::from_secs(1));
    assert!(matches!(slow.accepted.await, Err(HandshakeError::Late)));
}

#[tokio::test]
async fn files_that_cannot_be_used_are_named_with_the_reason() {
    let files = Files::new();
    fs::write(files.path("text"), "hello").unwrap();
    let other = files.authority.server();
    fs::write(files.path("other.pem"), &other.key_pem).unwrap();
    let with = |change: fn(&mut TlsSettings, std::path::PathBuf), name: &str| {
        let mut settings = files.mutual();
        change(&mut settings, files.path(name));
        settings
    };
    let cert: fn(&mut TlsSettings, _) = |settings, file| settings.cert_file = file;
    let key: fn(&mut TlsSettings, _) = |settings, file| settings.key_file = file;
    let ca: fn(&mut TlsSettings, _) = |settings, file| settings.trusted_ca_file = Some(file);
    let crl: fn(&mut TlsSettings, _) = |settings, file| settings.crl_file = Some(file);
    let cases = [
        (cert, "gone", "gone: cannot be read: "),
        (cert, "text", "text: no certificate in it"),
        (cert, "key.pem", "key.pem: no certificate in it"),
        (key, "text", "text: no private key in it"),
        (key, "other.pem", "other.pem: it is not the key of the certificate in "),
        (ca, "text", "text: no certificate in it"),
        (crl, "text", "text: no revocation list in it"),
        (crl, "gone", "gone: cannot be read: "),
    ];
    for (change, name, expected) in cases {
        let settings = with(change, name);
        let error =
            TlsAcceptor::read(settings.clone(), Arc::new(ManualClock::default())).await.err().unwrap();
        let error = error.to_string().replace(&format!("{}/", files.dir.path().display()), "");
        assert!(error.starts_with(expected), "{error:?} does not begin with {expected:?}");
    }
    let too_large = fs::File::create(files.path("large")).unwrap();
    too_large.set_len(17 << 20).unwrap();
    let settings = with(crl, "large");
    let error = TlsAcceptor::read(settings.clone(), Arc::new(ManualClock::default())).await.err().unwrap();
    assert!(error.to_string().ends_with("larger than 16777216 bytes"), "{error}");
}

#[tokio::test]
async fn what_has_changed_while_nobody_followed_the_files_is_used_at_once() {
    let files = Files::new();
    let acceptor = TlsAcceptor::read(files.open_to_all(), Arc::new(ManualClock::default())).await.unwrap();
    let before = seen_by_a_client(&acceptor, &files).await;
    files.put_server(&files.authority.server());
    acceptor.follow_again(&Supervisor::new(Shutdown::new())).await;
    assert_ne!(seen_by_a_client(&acceptor, &files).await, before);
}
