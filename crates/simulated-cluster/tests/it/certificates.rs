use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::sync::Arc;

use api::ByteString;
use jiff::Timestamp;
use pki::identity::Identity;
use pki::issue::{CertificateAuthority, Subject};
use tree::{Value, json};

use crate::fixture::{CONFIG_MAPS, Fixture, HOUR};

/// Denies one request.
fn serve_webhook(listener: TcpListener, identity: Arc<Identity>) {
    let builder = rustls::ServerConfig::builder_with_provider(apiserver::connection::trust::provider());
    let config = builder
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(identity);
    let connection = rustls::ServerConnection::new(Arc::new(config)).unwrap();
    let mut stream = BufReader::new(rustls::StreamOwned::new(connection, listener.accept().unwrap().0));
    let head: Vec<String> =
        stream.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
    let length =
        head.iter().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
    let mut review: Value = serde_json::from_reader(stream.by_ref().take(length.unwrap())).unwrap();
    review["response"] =
        json!({"uid": review["request"]["uid"], "allowed": false, "status": {"message": "not today"}});
    let (body, stream) = (review.to_string(), stream.get_mut());
    write!(
        stream,
        "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )
    .unwrap();
    stream.flush().unwrap();
}

#[test]
fn a_webhook_is_verified_by_the_real_time() {
    let (fixture, now) = (Fixture::start(0), Timestamp::now());
    let ca = CertificateAuthority::new("webhook", None, now).unwrap();
    let pair =
        ca.sign_for(&Subject::server("webhook", Vec::new(), vec![[127, 0, 0, 1].into()]), now, 3600).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("https://{}/", listener.local_addr().unwrap());
    std::thread::spawn(move || serve_webhook(listener, Identity::new(&pair).unwrap()));
    let webhook = json!({
        "name": "deny.example.com",
        "admissionReviewVersions": ["v1"],
        "sideEffects": "None",
        "clientConfig": {"url": url, "caBundle": ByteString(ca.pair.certificate.into())},
        "objectSelector": {"matchLabels": {"checked": "true"}},
        "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]}],
    });
    let webhooks = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    fixture.must("POST", webhooks, json!({"metadata": {"name": "deny"}, "webhooks": [webhook]}));

    fixture.cluster.advance_clock(25 * HOUR).unwrap();
    let (_, status) =
        fixture.send("POST", CONFIG_MAPS, &json!({"metadata": {"name": "a", "labels": {"checked": "true"}}}));
    assert!(status["message"].as_str().unwrap().contains("not today"), "{status}");
}

#[test]
fn requests_are_signed_and_the_front_proxy_is_published() {
    let fixture = Fixture::start(0);
    let request =
        rcgen::CertificateParams::default().serialize_request(&pki::issue::new_key().unwrap()).unwrap();
    let spec = json!({
        "request": ByteString(request.pem().unwrap().into()),
        "signerName": "kubernetes.io/kube-apiserver-client",
        "usages": ["client auth"],
    });
    let requests = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
    fixture.must("POST", requests, json!({"metadata": {"name": "a"}, "spec": spec}));
    let approval = json!({"status": {"conditions": [{"type": "Approved", "status": "True"}]}});
    fixture.must("PATCH", &format!("{requests}/a/approval"), approval);
    let signed =
        fixture.wait(&format!("{requests}/a"), |request| request["status"]["certificate"].is_string());
    let ByteString(certificate) = tree::from_value(signed["status"]["certificate"].clone()).unwrap();
    assert!(pki::store::signed_by(
        &String::from_utf8(certificate).unwrap(),
        &fixture.cluster.credentials().ca
    ));

    let published =
        fixture.get("/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication");
    assert_eq!(published["data"]["requestheader-allowed-names"], r#"["front-proxy-client"]"#);
}

#[test]
fn the_ca_is_published_as_a_trust_bundle() {
    let fixture = Fixture::start(0);
    let bundles = "/apis/certificates.k8s.io/v1/clustertrustbundles";
    let list = fixture.wait(bundles, |list| crate::fixture::items(list).len() == 1);
    assert_eq!(list["items"][0]["spec"]["trustBundle"], *fixture.cluster.credentials().ca);
}
