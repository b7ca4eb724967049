use std::sync::Arc;
use std::time::Duration;

use rcgen::ExtendedKeyUsagePurpose::{Any, ClientAuth, ServerAuth};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, KeyUsagePurpose};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{ClientConfig, ClientConnection, ServerConnection};

use crate::{
    AnyClientVerifier, HandshakeOptions, InsecureServerVerifier, algorithms, cert_resolver, client_verifier,
    pair, provider, server_verifier,
};

type Change = fn(&mut CertificateParams);

/// Whether it is accepted in January 2027 as a client certificate, and as a server certificate.
fn taken(trusted: &CertificateDer<'static>, shown: &CertificateDer<'_>) -> (bool, bool) {
    taken_with(trusted, shown, &[])
}

fn taken_with(
    trusted: &CertificateDer<'static>,
    shown: &CertificateDer<'_>,
    chain: &[CertificateDer<'_>],
) -> (bool, bool) {
    let now = UnixTime::since_unix_epoch(Duration::from_secs(1_800_000_000));
    let name = ServerName::try_from("node").unwrap();
    (
        client_verifier(vec![trusted.clone()], Vec::new())
            .unwrap()
            .verify_client_cert(shown, chain, now)
            .is_ok(),
        server_verifier(vec![trusted.clone()]).verify_server_cert(shown, chain, &name, &[], now).is_ok(),
    )
}

/// A CA, and a certificate that it has signed.
fn made(of_root: Change, of_own: Change) -> (CertificateDer<'static>, CertificateDer<'static>) {
    let (mut root, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
    root.distinguished_name.push(rcgen::DnType::CommonName, "root");
    root.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    of_root(&mut root);
    let mut own = CertificateParams::new(["node".to_owned()]).unwrap();
    of_own(&mut own);
    let own = own.signed_by(&KeyPair::generate().unwrap(), &Issuer::from_params(&root, &key)).unwrap();
    (root.self_signed(&key).unwrap().der().clone(), own.der().clone())
}

#[test]
fn what_is_trusted_signs_only_if_it_may() {
    let cases: [(Change, (bool, bool)); 7] = [
        (|_| (), (true, true)),
        (|it| it.is_ca = IsCa::NoCa, (false, false)),
        (|it| it.is_ca = IsCa::ExplicitNoCa, (false, false)),
        (|it| it.key_usages = vec![KeyUsagePurpose::DigitalSignature], (false, false)),
        (|it| it.not_after = rcgen::date_time_ymd(2020, 1, 1), (false, false)),
        (|it| it.extended_key_usages = vec![ServerAuth], (false, true)),
        (|it| it.extended_key_usages = vec![ClientAuth], (true, false)),
    ];
    let sorts: [Change; 2] = [|_| (), |it| it.is_ca = IsCa::Ca(BasicConstraints::Unconstrained)];
    for (index, (change, expect)) in cases.into_iter().enumerate() {
        for sort in sorts {
            let (root, own) = made(change, sort);
            assert_eq!(taken(&root, &own), expect, "{index}");
        }
    }
}

/// A node's certificate, and the CA certificates above it, root first.
fn chain(above: &[Change]) -> (CertificateDer<'static>, Vec<CertificateDer<'static>>) {
    let mut issuer: Option<Issuer<'static, KeyPair>> = None;
    let mut all = Vec::new();
    for (index, change) in above.iter().enumerate() {
        let (mut params, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
        params.distinguished_name.push(rcgen::DnType::CommonName, format!("authority {index}"));
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        change(&mut params);
        let made = match &issuer {
            Some(issuer) => params.signed_by(&key, issuer),
            None => params.self_signed(&key),
        };
        all.push(made.unwrap().der().clone());
        issuer = Some(Issuer::new(params, key));
    }
    let own = CertificateParams::new(["node".to_owned()]).unwrap();
    let own = own.signed_by(&KeyPair::generate().unwrap(), &issuer.unwrap()).unwrap();
    (own.der().clone(), all)
}

#[test]
fn a_chain_is_held_to_what_its_authorities_may() {
    let plain: Change = |_| ();
    let none_below: Change = |it| it.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    let one_below: Change = |it| it.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
    let signs: Change = |it| it.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let signs_no_certificate: Change = |it| it.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    let cases = [
        (vec![plain, plain, plain], true),
        (vec![none_below], true),
        (vec![none_below, plain], false),
        (vec![one_below, plain], true),
        (vec![one_below, plain, plain], false),
        (vec![plain, signs], true),
        (vec![plain, signs_no_certificate], false),
    ];
    for (index, (above, expect)) in cases.into_iter().enumerate() {
        let (own, all) = chain(&above);
        // Many peers also send the root, which does not count towards the path length.
        for sent in [&all[1..], &all[..]] {
            assert_eq!(taken_with(&all[0], &own, sent), (expect, expect), "{index}");
        }
    }
}

#[test]
fn a_certificate_counts_for_its_usage_and_time_also_where_itself_is_trusted() {
    let cases: [(Change, (bool, bool)); 5] = [
        (|_| (), (true, true)),
        (|it| it.extended_key_usages = vec![Any], (true, true)),
        (|it| it.extended_key_usages = vec![ServerAuth], (false, true)),
        (|it| it.extended_key_usages = vec![ClientAuth], (true, false)),
        (|it| it.not_after = rcgen::date_time_ymd(2020, 1, 1), (false, false)),
    ];
    for (index, (change, expect)) in cases.into_iter().enumerate() {
        let ((root, own), (other_root, _)) = (made(|_| (), change), made(|_| (), change));
        assert_eq!([taken(&root, &own), taken(&own, &own)], [expect; 2], "{index}");
        assert_eq!(taken(&other_root, &own), (false, false), "{index}");
    }
}

#[test]
fn version_1_is_shown_and_admitted() {
    let root = CertificateDer::from_pem_slice(include_bytes!("testdata/authority.pem")).unwrap();
    let own = CertificateDer::from_pem_slice(include_bytes!("testdata/v1.pem")).unwrap();
    let key = PrivateKeyDer::from_pem_slice(include_bytes!("testdata/v1-key.pem")).unwrap();
    // It has no SANs, so it is not valid for a server.
    assert_eq!(taken(&root, &own), (true, false));
    assert!(pair(vec![own], &key).is_ok());
    assert!(pair(vec![root], &key).is_err());
}

#[test]
fn one_verifier_follows_the_time_of_its_authority() {
    let (root, own) = made(|it| it.not_after = rcgen::date_time_ymd(2020, 1, 1), |_| ());
    let verifier = client_verifier(vec![root], Vec::new()).unwrap();
    for (second, expect) in [(1_500_000_000, true), (1_800_000_000, false), (1_500_000_000, true)] {
        let now = UnixTime::since_unix_epoch(Duration::from_secs(second));
        assert_eq!(verifier.verify_client_cert(&own, &[], now).is_ok(), expect, "{second}");
    }
}

#[test]
fn who_is_trusted_itself_gets_in_unless_revoked() {
    let (mut params, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
    params.serial_number = Some(200_u64.into());
    let own = params.self_signed(&key).unwrap().der().clone();
    let now = UnixTime::since_unix_epoch(Duration::from_secs(1_800_000_000));
    for (serial, expect) in [(200_u64, false), (201, true)] {
        let revoked = rcgen::RevokedCertParams {
            serial_number: serial.into(),
            revocation_time: rcgen::date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = rcgen::CertificateRevocationListParams {
            this_update: rcgen::date_time_ymd(2020, 1, 1),
            next_update: rcgen::date_time_ymd(2021, 1, 1),
            crl_number: 1_u64.into(),
            issuing_distribution_point: None,
            revoked_certs: vec![revoked],
            key_identifier_method: rcgen::KeyIdMethod::Sha256,
        };
        let list = list.signed_by(&Issuer::from_params(&params, &key)).unwrap();
        let verifier = client_verifier(vec![own.clone()], vec![list.der().clone()]).unwrap();
        assert_eq!(verifier.verify_client_cert(&own, &[], now).is_ok(), expect, "{serial}");
    }
}

/// Generated with OpenSSL: P-521 CAs that sign with SHA-512, SHA-384 and SHA-256, and P-384 and P-256 CAs
/// that sign with SHA-512. Each is followed by its certificate for `p521-key.pem`.
fn on_curves() -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(include_bytes!("testdata/curves.pem")).map(Result::unwrap).collect()
}

#[test]
fn p521_and_sha512_are_checked() {
    let all = on_curves();
    assert_eq!(all.len(), 10);
    for (index, made) in all.chunks(2).enumerate() {
        assert_eq!(taken(&made[0], &made[1]), (true, true), "{index}");
        let mut forged = made[1].to_vec();
        *forged.last_mut().unwrap() ^= 1;
        assert_eq!(taken(&made[0], &forged.into()), (false, false), "{index}");
    }
    // The same name and curve, another key.
    assert_eq!(taken(&all[2], &all[1]), (false, false));
}

#[test]
fn both_sides_prove_a_key_on_p521() {
    let (all, algorithms) = (on_curves(), algorithms());
    let key = PrivateKeyDer::from_pem_slice(include_bytes!("testdata/p521-key.pem")).unwrap();
    assert!(pair(vec![all[0].clone()], &key).is_err());
    let shown = cert_resolver(vec![all[1].clone()], &key).unwrap();
    for version in rustls::ALL_VERSIONS {
        let server = HandshakeOptions::default().server().unwrap();
        let server =
            server.with_client_cert_verifier(Arc::new(AnyClientVerifier { named: Vec::new(), algorithms }));
        let mut server = ServerConnection::new(Arc::new(server.with_cert_resolver(shown.clone()))).unwrap();
        let client = ClientConfig::builder_with_provider(Arc::new(provider()));
        let client = client.with_protocol_versions(&[version]).unwrap().dangerous();
        let client = client.with_custom_certificate_verifier(Arc::new(InsecureServerVerifier { algorithms }));
        let client = Arc::new(client.with_client_cert_resolver(shown.clone()));
        let mut client = ClientConnection::new(client, ServerName::try_from("node").unwrap()).unwrap();
        // Without `accept`, the server asks for P-384 in one more round.
        for _ in 0..3 {
            let (mut there, mut back) = (Vec::new(), Vec::new());
            client.write_tls(&mut there).unwrap();
            server.read_tls(&mut &there[..]).unwrap();
            server.process_new_packets().unwrap();
            server.write_tls(&mut back).unwrap();
            client.read_tls(&mut &back[..]).unwrap();
            client.process_new_packets().unwrap();
        }
        assert!(!server.is_handshaking() && !client.is_handshaking(), "{version:?}");
        assert_eq!(server.peer_certificates(), Some(&all[1..2]));
    }
}

#[tokio::test]
async fn p384_is_only_for_clients_that_have_no_cheaper_group() {
    use rustls::HandshakeKind;
    use rustls::crypto::CryptoProvider;
    use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};

    let key = PrivateKeyDer::from_pem_slice(include_bytes!("testdata/p521-key.pem")).unwrap();
    let server = HandshakeOptions::default().server().unwrap().with_no_client_auth();
    let server = server.with_cert_resolver(cert_resolver(vec![on_curves()[1].clone()], &key).unwrap());
    for (kx_groups, expected, needs_retry) in [
        (provider().kx_groups, X25519, false),
        (vec![X25519, SECP256R1, SECP384R1], X25519, false),
        (vec![SECP256R1, SECP384R1], SECP256R1, false),
        (vec![SECP384R1], SECP384R1, false),
        (vec![SECP384R1, X25519], X25519, true),
    ] {
        let client =
            ClientConfig::builder_with_provider(Arc::new(CryptoProvider { kx_groups, ..provider() }));
        let client = client.with_safe_default_protocol_versions().unwrap().dangerous();
        let verifier = Arc::new(InsecureServerVerifier { algorithms: algorithms() });
        let client = Arc::new(client.with_custom_certificate_verifier(verifier).with_no_client_auth());
        let (near, far) = tokio::io::duplex(1 << 16);
        let connect = tokio_rustls::TlsConnector::from(client).connect("node".try_into().unwrap(), near);
        let (served, _client) = tokio::try_join!(crate::accept(&server, far), connect).unwrap();
        let (_, connection) = served.get_ref();
        assert_eq!(connection.negotiated_key_exchange_group().unwrap().name(), expected.name());
        assert_eq!(
            connection.handshake_kind() == Some(HandshakeKind::FullWithHelloRetryRequest),
            needs_retry
        );
    }
}
