//! Tests with client certificates as users commonly create them.

use std::sync::Arc;

use apiserver::connection::trust;
use apiserver::{authentication::x509::Verifier, server::tls};
use rustls::{
    ClientConfig,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject as _},
    sign::{CertifiedKey, SingleCertAndKey},
    version::{TLS12, TLS13},
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::tls::Authority;

const AUTHORITY: &[u8] = include_bytes!("../src/authentication/testdata/v1-authority.pem");
/// From `openssl x509 -req`, for a year from 2026-12-25.
const CLIENT: &[u8] = include_bytes!("../src/authentication/testdata/v1-client.pem");
const KEY: &[u8] = include_bytes!("../src/authentication/testdata/ec-sec1.pem");

/// Name and uid.
fn who(authority: &[u8], certificate: &[u8], year: u32) -> Option<(String, String)> {
    let now = format!("{year}-06-01T00:00:00Z").parse().unwrap();
    let user =
        Verifier::new(authority).unwrap().authenticate(&vec![certificate.to_vec()].into(), now).ok()??;
    Some((user.name.clone(), user.uid.clone()))
}

#[test]
fn version_1_is_checked_like_any() {
    let mut der = CertificateDer::from_pem_slice(CLIENT).unwrap().to_vec();
    assert_eq!(who(AUTHORITY, &der, 2027).unwrap().0, "jane");
    assert_eq!((who(AUTHORITY, &der, 2026), who(AUTHORITY, &der, 2028)), (None, None));
    assert_eq!(who(Authority::new().pem().as_bytes(), &der, 2027), None);
    let name = der.windows(4).position(|bytes| bytes == b"jane").unwrap();
    der[name] = b'k';
    assert_eq!(who(AUTHORITY, &der, 2027), None);
}

#[test]
fn one_that_is_marked_as_an_authority_is_checked_like_any() {
    use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
    let authority = |name: &str| {
        let mut params = rcgen::CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        params.not_after = rcgen::date_time_ymd(2028, 1, 1);
        (params, rcgen::KeyPair::generate().unwrap())
    };
    // Both CAs have the same name.
    let (trusted, untrusted) = (authority("root"), authority("root"));
    let root = trusted.0.self_signed(&trusted.1).unwrap();
    let name = |der: &[u8], year| who(root.pem().as_bytes(), der, year).map(|(name, _)| name);
    let jane = |by: &(_, _), change: &dyn Fn(&mut rcgen::CertificateParams), year| {
        let (mut params, key) = authority("jane");
        change(&mut params);
        name(params.signed_by(&key, &rcgen::Issuer::from_params(&by.0, &by.1)).unwrap().der(), year).is_some()
    };
    assert_eq!(name(root.der(), 2027).as_deref(), Some("root"));
    assert_eq!(name(untrusted.0.self_signed(&untrusted.1).unwrap().der(), 2027), None);
    assert!(jane(&trusted, &|_| (), 2027));
    assert!(jane(&trusted, &|it| it.extended_key_usages = vec![ServerAuth, ClientAuth], 2027));
    assert!(!jane(&trusted, &|_| (), 2029));
    assert!(!jane(&untrusted, &|_| (), 2027));
    assert!(!jane(&trusted, &|it| it.extended_key_usages = vec![ServerAuth], 2027));
    let mut unknown = rcgen::CustomExtension::from_oid_content(&[1, 2, 3, 4], vec![5, 0]);
    unknown.set_criticality(true);
    assert!(!jane(&trusted, &|it| it.custom_extensions = vec![unknown.clone()], 2027));
}

#[test]
fn a_name_may_be_in_an_older_type_of_text() {
    use rcgen::DnValue::{BmpString, TeletexString};
    let (root, key) = (Authority::new(), rcgen::KeyPair::generate().unwrap());
    for name in [TeletexString("a_b".try_into().unwrap()), BmpString("a_b".try_into().unwrap())] {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        let own = params.signed_by(&key, &root.issuer).unwrap();
        assert_eq!(who(root.pem().as_bytes(), own.der(), 2027).unwrap().0, "a_b");
    }
}

#[test]
fn of_a_long_chain_the_first_are_looked_at() {
    let named = |name: &str| {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        params
    };
    let (root, mut between) = (Authority::new(), named("between"));
    between.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let (key, janes) = (rcgen::KeyPair::generate().unwrap(), rcgen::KeyPair::generate().unwrap());
    let jane = named("jane").signed_by(&janes, &rcgen::Issuer::from_params(&between, &key)).unwrap();
    let between = between.signed_by(&key, &root.issuer).unwrap();
    let verifier = Verifier::new(root.pem().as_bytes()).unwrap();
    for (before, after, good) in [(0, 0, true), (4, 100, true), (5, 0, false)] {
        let others = |count: usize| vec![root.issuer.der().to_vec(); count];
        let chain = [vec![jane.der().to_vec()], others(before), vec![between.der().to_vec()], others(after)];
        let found = verifier.authenticate(&chain.concat().into(), "2027-06-01T00:00:00Z".parse().unwrap());
        assert_eq!(found.is_ok(), good, "{before} {after}");
    }
}

#[test]
fn a_chain_that_is_known_ends_with_its_authorities() {
    let named = |name: &str, year: i32| {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        (params, rcgen::KeyPair::generate().unwrap())
    };
    let authority = |name: &str, year: i32| {
        let (mut params, key) = named(name, year);
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        (params, key)
    };
    for (first, second) in [(2028, 2030), (2030, 2028)] {
        let (root, between) = (authority("root", first), authority("between", second));
        let jane = named("jane", 2030);
        let chain = [(&jane, &between), (&between, &root)].map(|(own, by)| {
            own.0.signed_by(&own.1, &rcgen::Issuer::from_params(&by.0, &by.1)).unwrap().der().to_vec()
        });
        let chain: Arc<[Vec<u8>]> = chain.into();
        let verifier = Verifier::new(root.0.self_signed(&root.1).unwrap().pem().as_bytes()).unwrap();
        let is_good = |now: &str| verifier.authenticate(&chain, now.parse().unwrap()).is_ok();
        assert!(is_good("2027-12-31T23:59:50Z"), "{first} {second}");
        assert!(!is_good("2028-01-01T00:00:10Z"), "{first} {second}");
    }
}

fn shown(chain: Vec<CertificateDer<'static>>, key: PrivateKeyDer<'static>) -> Arc<SingleCertAndKey> {
    let key = trust::provider().key_provider.load_private_key(key).unwrap();
    Arc::new(CertifiedKey::new(chain, key).into())
}

#[tokio::test]
async fn version_1_needs_its_key_in_a_handshake() {
    let (chain, other) = Authority::new().certificate();
    let acceptor = TlsAcceptor::from(
        tls::server_config(shown(chain, other.clone_key()), &tls::HandshakeOptions::default()).unwrap(),
    );
    for version in [&TLS12, &TLS13] {
        for (key, good) in [(PrivateKeyDer::from_pem_slice(KEY).unwrap(), true), (other.clone_key(), false)] {
            let config = ClientConfig::builder_with_provider(trust::provider())
                .with_protocol_versions(&[version])
                .unwrap()
                .dangerous()
                .with_custom_certificate_verifier(trust::insecure_verifier())
                .with_client_cert_resolver(shown(vec![CertificateDer::from_pem_slice(CLIENT).unwrap()], key));
            let (near, far) = tokio::io::duplex(64 << 10);
            let connect =
                TlsConnector::from(Arc::new(config)).connect(ServerName::try_from("server").unwrap(), near);
            let (accepted, _) = tokio::join!(acceptor.accept(far), connect);
            assert_eq!(accepted.is_ok(), good, "{version:?}");
        }
    }
}

#[tokio::test]
async fn a_client_that_would_resume_its_session_is_asked_again() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let authority = Authority::new();
    let (chain, key) = authority.certificate();
    let config = tls::server_config(shown(chain, key), &tls::HandshakeOptions::default()).unwrap();
    let connector = TlsConnector::from(Arc::new(authority.client(&[])));
    for _ in 0..2 {
        let (near, far) = tokio::io::duplex(64 << 10);
        let connect = connector.connect(ServerName::try_from("127.0.0.1").unwrap(), near);
        let (mut server, mut client) = tokio::try_join!(::tls::accept(&config, far), connect).unwrap();
        assert_eq!(server.get_ref().1.handshake_kind(), Some(rustls::HandshakeKind::Full));
        // Tickets come after the handshake.
        server.write_u8(1).await.unwrap();
        client.read_u8().await.unwrap();
    }
}

#[test]
fn a_subject_may_have_a_uid() {
    let authority = Authority::new();
    for (uid, expect) in [("7", Some(("jane".into(), "7".into()))), ("", None)] {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, "jane");
        params.distinguished_name.push(rcgen::DnType::from_oid(&[1, 3, 6, 1, 4, 1, 57683, 2]), uid);
        params.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ClientAuth];
        let certificate = params.signed_by(&rcgen::KeyPair::generate().unwrap(), &authority.issuer).unwrap();
        assert_eq!(who(authority.pem().as_bytes(), certificate.der(), 2027), expect);
    }
}

#[test]
fn the_remaining_time_is_reported() {
    let verifier = Verifier::new(AUTHORITY).unwrap();
    let der = CertificateDer::from_pem_slice(CLIENT).unwrap().to_vec();
    verifier.authenticate(&vec![der].into(), "2027-06-01T00:00:00Z".parse().unwrap()).unwrap();
    let mut text = String::new();
    verifier.write_metrics(&mut text);
    assert!(
        text.contains("_bucket{le=\"604800\"} 0\n") && text.contains("_bucket{le=\"3.1104e+07\"} 1\n"),
        "{text}"
    );
}

#[test]
fn certificates_without_an_end_have_long_left() {
    let mut params = rcgen::CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    params.not_after = rcgen::date_time_ymd(9999, 12, 31);
    let own = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
    let verifier = Verifier::new(own.pem().as_bytes()).unwrap();
    verifier.authenticate(&vec![own.der().to_vec()].into(), "2027-06-01T00:00:00Z".parse().unwrap()).unwrap();
    let mut text = String::new();
    verifier.write_metrics(&mut text);
    assert!(text.contains("_bucket{le=\"3.1104e+07\"} 0\n") && text.contains("_count 1\n"), "{text}");
}

/// A client that records the CA names that the server sent.
#[derive(Debug, Default)]
struct CaNameRecorder(std::sync::Mutex<Vec<Vec<u8>>>);

impl rustls::client::ResolvesClientCert for CaNameRecorder {
    fn resolve(&self, named: &[&[u8]], _: &[rustls::SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        *self.0.lock().unwrap() = named.iter().map(|name| name.to_vec()).collect();
        None
    }

    fn has_certs(&self) -> bool {
        true
    }
}

#[tokio::test]
async fn a_handshake_names_the_authorities_that_count_now() {
    let (chain, key) = Authority::new().certificate();
    let mut acceptor = tls::Acceptor::new(shown(chain, key), &tls::HandshakeOptions::default()).unwrap();
    let one = Verifier::new(AUTHORITY).unwrap().subjects();
    let two = [one.clone(), Verifier::new(Authority::new().pem().as_bytes()).unwrap().subjects()].concat();
    for (named, expect) in [(one.clone(), 1), (two, 2), (vec![one[0].clone(); 5000], 0)] {
        let recorder = Arc::new(CaNameRecorder::default());
        let config = ClientConfig::builder_with_provider(trust::provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .dangerous()
            .with_custom_certificate_verifier(trust::insecure_verifier())
            .with_client_cert_resolver(recorder.clone());
        let (near, far) = tokio::io::duplex(64 << 10);
        let connect =
            TlsConnector::from(Arc::new(config)).connect(ServerName::try_from("server").unwrap(), near);
        let config = acceptor.naming(named.clone());
        tokio::try_join!(connect, ::tls::accept(&config, far)).unwrap();
        assert_eq!(*recorder.0.lock().unwrap(), named[..expect]);
    }
}

#[tokio::test]
async fn the_cipher_is_the_servers_best_unless_the_client_avoids_aes() {
    use rustls::crypto::ring::cipher_suite::{
        TLS13_AES_128_GCM_SHA256 as AES_128, TLS13_AES_256_GCM_SHA384 as AES_256,
        TLS13_CHACHA20_POLY1305_SHA256 as CHACHA,
    };
    let (chain, key) = Authority::new().certificate();
    let server = tls::server_config(shown(chain, key), &tls::HandshakeOptions::default()).unwrap();
    for (cipher_suites, expect) in
        [(vec![AES_256, AES_128], AES_128), (vec![CHACHA, AES_128], CHACHA), (vec![AES_256], AES_256)]
    {
        let provider = rustls::crypto::CryptoProvider { cipher_suites, ..::tls::provider() };
        let config = ClientConfig::builder_with_provider(provider.into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .dangerous()
            .with_custom_certificate_verifier(trust::insecure_verifier())
            .with_no_client_auth();
        let (near, far) = tokio::io::duplex(64 << 10);
        let connect =
            TlsConnector::from(Arc::new(config)).connect(ServerName::try_from("server").unwrap(), near);
        let (client, _) = tokio::try_join!(connect, ::tls::accept(&server, far)).unwrap();
        assert_eq!(client.get_ref().1.negotiated_cipher_suite(), Some(expect));
    }
}

#[test]
fn an_expired_ca_verifies_no_client() {
    let mut params = rcgen::CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    params.not_after = rcgen::date_time_ymd(2028, 1, 1);
    let old = rcgen::CertifiedIssuer::self_signed(params, rcgen::KeyPair::generate().unwrap()).unwrap();
    let new = Authority::new();
    let is_known = |by: &rcgen::Issuer<'_, rcgen::KeyPair>, trusted: &str, year| {
        let certificate =
            rcgen::CertificateParams::default().signed_by(&rcgen::KeyPair::generate().unwrap(), by);
        who(trusted.as_bytes(), certificate.unwrap().der(), year).is_some()
    };
    let both = old.pem() + &new.pem();
    assert!(is_known(&old, &both, 2027) && is_known(&new.issuer, &both, 2029));
    assert!(!is_known(&old, &both, 2029) && !is_known(&old, &old.pem(), 2029));
}
