//! `auth-tls-secret`, and the ways around it that must not exist.

use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::ClientConfig;
use rustls::pki_types::{PrivateKeyDer, ServerName};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::harness::{Backend, HOST, Proxy, assert_has, exchange, read_until, tls_client};

const SECRET: (&str, &str) = ("auth-tls-secret", "n/ca");
const SERIAL: u64 = 7;
type Ca = CertifiedIssuer<'static, KeyPair>;

fn parameters(name: &str) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name = rcgen::DistinguishedName::new();
    parameters.distinguished_name.push(DnType::OrganizationName, "a,ü");
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters
}

fn ca(name: &str, parent: Option<&Ca>) -> Ca {
    let (mut parameters, key) = (parameters(name), KeyPair::generate().unwrap());
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    match parent {
        Some(parent) => Ca::signed_by(parameters, key, parent).unwrap(),
        None => Ca::self_signed(parameters, key).unwrap(),
    }
}

/// The first of the `issuers` signs its certificate. It sends all of them. Its connections share their sessions.
fn client(name: &str, issuers: &[&Ca]) -> Arc<ClientConfig> {
    let Some(issuer) = issuers.first() else { return Arc::new(tls_client().with_no_client_auth()) };
    let (mut parameters, key) = (parameters(name), KeyPair::generate().unwrap());
    parameters.serial_number = Some(SERIAL.into());
    if name == "expired" {
        parameters.not_after = rcgen::date_time_ymd(2000, 1, 1);
    }
    let mut chain = vec![parameters.signed_by(&key, issuer).unwrap().der().clone()];
    chain.extend(issuers.iter().map(|issuer| issuer.der().clone()));
    Arc::new(
        tls_client().with_client_auth_cert(chain, PrivateKeyDer::Pkcs8(key.serialize_der().into())).unwrap(),
    )
}

fn crl(issuer: &Ca, revoked: u64, next_year: i32) -> String {
    let time = rcgen::date_time_ymd(2020, 1, 1);
    let list = rcgen::CertificateRevocationListParams {
        this_update: time,
        next_update: rcgen::date_time_ymd(next_year, 1, 1),
        crl_number: 1.into(),
        issuing_distribution_point: None,
        revoked_certs: vec![rcgen::RevokedCertParams {
            serial_number: revoked.into(),
            revocation_time: time,
            reason_code: None,
            invalidity_date: None,
        }],
        key_identifier_method: rcgen::KeyIdMethod::Sha256,
    };
    list.signed_by(issuer).unwrap().pem().unwrap()
}

async fn connect(proxy: &Proxy, client: &Arc<ClientConfig>, name: &'static str) -> TlsStream<TcpStream> {
    let stream = TcpStream::connect(proxy.https).await.unwrap();
    TlsConnector::from(client.clone()).connect(ServerName::try_from(name).unwrap(), stream).await.unwrap()
}

fn get(host: &str, path: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nhost: {host}\r\nssl-client-cert: forged\r\nconnection: close\r\n\r\n")
}

async fn start(annotations: &[(&str, &str)]) -> (Proxy, Backend, Ca) {
    let (backend, root) = (Backend::start().await, ca("root", None));
    let mut proxy = Proxy::with(annotations, "/", backend.address);
    proxy.set_secret("ca", &[("ca.crt", &root.pem())]);
    (proxy, backend, root)
}

#[tokio::test]
async fn the_annotations_decide_which_certificates_pass() {
    let (mut proxy, _backend, root) = start(&[]).await;
    let middle = ca("middle", Some(&root));
    let (ann, expired, none) = (client("ann", &[&root]), client("expired", &[&root]), client("", &[]));
    let (foreign, below) = (client("ann", &[&ca("root", None)]), client("ann", &[&middle]));
    let deep = client("ann", &[&ca("low", Some(&middle)), &middle]);
    let (optional, no_ca) =
        (("auth-tls-verify-client", "optional"), ("auth-tls-verify-client", "optional_no_ca"));
    let names = [r"subject-dn: CN=ann,O=a\,\C3\BC", "issuer-dn: CN=root,", "verify: SUCCESS", "!client-cert"];
    let only_ann = ("auth-tls-match-cn", "^CN=ann,");
    type Row<'a> = (&'a [(&'a str, &'a str)], &'a Arc<ClientConfig>, &'a [&'a str]);
    let table: [Row<'_>; 16] = [
        (&[], &ann, &names),
        (&[], &none, &["400 Bad"]),
        (&[], &foreign, &["400 Bad"]),
        (&[], &expired, &["400 Bad"]),
        (&[], &below, &["200 OK"]),
        (&[], &deep, &["400 Bad"]),
        (&[("auth-tls-verify-depth", "2")], &deep, &["200 OK"]),
        (&[optional], &none, &["200 OK", "verify: NONE", "!forged"]),
        (&[optional], &foreign, &["400 Bad"]),
        (&[no_ca], &expired, &["200 OK", "verify: FAILED:certificate has expired"]),
        (&[only_ann], &ann, &["200 OK"]),
        (&[("auth-tls-match-cn", "CN=bob")], &ann, &["403 Forbidden"]),
        (&[only_ann, no_ca], &foreign, &["403 Forbidden"]),
        (&[only_ann, optional], &none, &["403 Forbidden"]),
        (
            &[("auth-tls-error-page", "https://help.test")],
            &none,
            &["302 Found", "location: https://help.test"],
        ),
        (
            &[("auth-tls-pass-certificate-to-upstream", "true")],
            &ann,
            &["> ssl-client-cert: -----BEGIN%20CERTIFICATE-----%0AMI", "!forged"],
        ),
    ];
    for (more, client, expect) in table {
        proxy.set_ingress(&[&[SECRET], more].concat(), "/");
        assert_has(&exchange(connect(&proxy, client, HOST).await, &get(HOST, "/")).await, expect);
    }
}

#[tokio::test]
async fn no_other_name_port_path_or_older_session_avoids_the_check() {
    let (mut proxy, _backend, root) = start(&[]).await;
    let (ann, none) = (client("ann", &[&root]), client("", &[]));
    for client in [&ann, &none] {
        assert_has(&exchange(connect(&proxy, client, HOST).await, &get(HOST, "/")).await, &["200 OK"]);
    }
    let mut older = connect(&proxy, &none, HOST).await;
    older.write_all(b"HEAD / HTTP/1.1\r\nhost: x.test\r\n\r\n").await.unwrap();
    assert_has(&read_until(&mut older, "\r\n\r\n").await, &["200 OK"]);

    proxy.set_ingress(&[SECRET], "/");
    proxy.add_ingress("sibling", &[], [HOST, "/sibling", "web"]);
    proxy.add_ingress("solver", &[], [HOST, "/.well-known/acme-challenge/a", "web"]);
    proxy.add_ingress("open", &[], ["*.test", "/", "web"]);
    proxy.add_ingress("wildcard", &[SECRET], ["*.x.test", "/", "web"]);
    proxy.add_ingress("any", &[SECRET], ["", "/", "web"]);
    assert_has(&exchange(older, &get(HOST, "/")).await, &["421 Misdirected"]);
    for (client, name, host, path, expect) in [
        (&none, HOST, HOST, "/", "400 Bad"),
        (&ann, HOST, "X.test.:443", "/", "200 OK"),
        (&none, HOST, HOST, "/sibling", "400 Bad"),
        (&ann, HOST, HOST, "/sibling", "verify: SUCCESS"),
        (&none, "open.test", "open.test", "/", "200 OK"),
        (&none, "open.test", HOST, "/", "421 Misdirected"),
        (&ann, "a.x.test", HOST, "/", "421 Misdirected"),
        (&none, "a.x.test", "a.x.test", "/", "400 Bad"),
        (&ann, "a.x.test", "a.x.test", "/", "200 OK"),
        (&none, "127.0.0.1", HOST, "/", "400 Bad"),
        (&none, "127.0.0.1", "127.0.0.1", "/", "400 Bad"),
        (&ann, "127.0.0.1", "127.0.0.1", "/", "200 OK"),
    ] {
        assert_has(&exchange(connect(&proxy, client, name).await, &get(host, path)).await, &[expect]);
    }
    assert_has(&proxy.send("GET /", "x-forwarded-proto: https\r\n").await, &["400 Bad"]);
    assert_has(&proxy.send("GET /.well-known/acme-challenge/a", "").await, &["200 OK"]);
    proxy.set_secret("ca", &[("ca.crt", "damaged")]);
    assert_has(&proxy.send("GET /sibling", "").await, &["503 Service"]);
}

#[tokio::test]
async fn a_revocation_also_ends_the_use_of_open_connections() {
    let (mut proxy, _backend, root) = start(&[SECRET]).await;
    let ann = client("ann", &[&root]);
    let mut open = connect(&proxy, &ann, HOST).await;
    open.write_all(b"HEAD / HTTP/1.1\r\nhost: x.test\r\n\r\n").await.unwrap();
    assert_has(&read_until(&mut open, "\r\n\r\n").await, &["200 OK"]);
    proxy.set_secret("ca", &[("ca.crt", &root.pem()), ("ca.crl", &crl(&root, SERIAL, 4000))]);
    for stream in [open, connect(&proxy, &ann, HOST).await] {
        assert_has(&exchange(stream, &get(HOST, "/")).await, &["400 Bad"]);
    }
}

#[tokio::test]
async fn a_crl_must_be_current_and_of_the_clients_issuer() {
    let (mut proxy, _backend, root) = start(&[SECRET]).await;
    let (ann, other) = (client("ann", &[&root]), ca("other", None));
    for (issuer, next_year, expect) in
        [(&root, 4000, "200 OK"), (&root, 2021, "400 Bad"), (&other, 4000, "400 Bad")]
    {
        let list = crl(issuer, SERIAL + 1, next_year);
        proxy.set_secret("ca", &[("ca.crt", &(root.pem() + &other.pem())), ("ca.crl", &list)]);
        assert_has(&exchange(connect(&proxy, &ann, HOST).await, &get(HOST, "/")).await, &[expect]);
    }
}
