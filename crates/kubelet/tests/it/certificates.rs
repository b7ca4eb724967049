//! Tests of projected trust bundles and pod certificates.

use base64::Engine as _;
use go_compat::pem;
use kinds::private_key::PrivateKey;
use tree::{Value, json};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::prelude::FromDer as _;

use crate::node::{self, Node};
use crate::{WAIT, container, shell, until_event, until_ready};

const GROUP: &str = "apis/certificates.k8s.io/v1";
const REQUESTS: &str = "podcertificaterequests";

fn certificate(content: &str) -> String {
    pem::encode("CERTIFICATE", content.as_bytes())
}

fn create(node: &Node, name: &str, source: Value) {
    let mut waits = shell(WAIT);
    waits["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
    let volumes = json!([{"name": "v", "projected": {"sources": [source]}}]);
    node.create(name, json!({"serviceAccountName": "sa", "containers": [waits], "volumes": volumes}));
}

async fn until_file(node: &Node, pod: &Value, name: &str, content: &str) {
    let dir = node.config.root_dir.join("pods").join(pod["metadata"]["uid"].as_str().unwrap());
    let file = dir.join("volumes/kubernetes.io~projected/v").join(name);
    node.api.until(content, |_| std::fs::read_to_string(&file).ok().filter(|text| text == content)).await;
}

/// The request of a pod that has no response yet.
async fn until_request(node: &Node, pod: &str) -> Value {
    let is_pending = |request: &Value| request["spec"]["podName"] == pod && request["status"].is_null();
    node.api.until("a request", |api| api.list(GROUP, REQUESTS).into_iter().find(is_pending)).await
}

fn respond(node: &Node, mut request: Value, kind: &str, chain: &str) {
    let later = "2100-01-01T00:00:00Z";
    let condition = json!({"type": kind, "status": "True", "reason": "Policy", "message": "m", "lastTransitionTime": later});
    request["status"] = json!({"conditions": [condition], "certificateChain": chain, "beginRefreshAt": later, "notAfter": later});
    node.api.put(GROUP, REQUESTS, request);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_waits_for_its_trust_bundles_and_follows_them() {
    if !node::possible() {
        return;
    }
    let node = Node::start("bundles").await;
    create(&node, "plain", json!({"downwardAPI": {}}));
    until_ready(&node, "plain").await;
    assert_eq!(["clustertrustbundles", REQUESTS].map(|it| node.api.request_count("GET", it)), [0, 0]);

    create(
        &node,
        "p",
        json!({"clusterTrustBundle": {"signerName": "a.b/c", "labelSelector": {}, "path": "ca"}}),
    );
    until_event(&node, "p", "FailedMount", "no ClusterTrustBundle of the signer \"a.b/c\"").await;
    let put = |content: &str| {
        let spec = json!({"signerName": "a.b/c", "trustBundle": certificate(content)});
        let bundle = json!({"metadata": {"name": format!("a.b:c:{content}")}, "spec": spec});
        node.api.put(GROUP, "clustertrustbundles", bundle)
    };
    let first = put("1");
    let pod = until_ready(&node, "p").await;
    assert_eq!(node.exec("p", "c", &["cat", "/v/ca"]).await, certificate("1"));
    put("2");
    until_file(&node, &pod, "ca", &(certificate("1") + &certificate("2"))).await;
    node.api.remove(GROUP, "clustertrustbundles", first);
    until_file(&node, &pod, "ca", &certificate("2")).await;
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_gets_its_certificate_and_keeps_it_while_a_new_kubelet_waits_for_the_next() {
    if !node::possible() {
        return;
    }
    let mut node = Node::start("signed").await;
    node.api.put("api/v1", "serviceaccounts", json!({"metadata": {"name": "sa", "namespace": "default"}}));
    let source = json!({"podCertificate": {"signerName": "a.b/c", "keyType": "ECDSAP256",
        "keyPath": "key", "certificateChainPath": "chain", "credentialBundlePath": "both"}});
    create(&node, "denied", source.clone());
    respond(&node, until_request(&node, "denied").await, "Denied", "");
    until_event(&node, "denied", "Denied", "reason=\"Policy\"").await;
    until_event(&node, "denied", "FailedMount", "was denied").await;

    create(&node, "p", source);
    let deleted = until_request(&node, "p").await;
    until_event(&node, "p", "FailedMount", "has not responded").await;
    node.api.remove(GROUP, REQUESTS, deleted);
    let request = until_request(&node, "p").await;
    respond(&node, request.clone(), "Issued", &certificate("1"));
    let pod = until_ready(&node, "p").await;
    let key = node.exec("p", "c", &["cat", "/v/key"]).await;
    let stub = request["spec"]["stubPKCS10Request"].as_str().unwrap();
    let stub = base64::engine::general_purpose::STANDARD.decode(stub).unwrap();
    let info = X509CertificationRequest::from_der(&stub).unwrap().1.certification_request_info;
    assert_eq!(
        *info.subject_pki.subject_public_key.data,
        *PrivateKey::from_pem(key.as_bytes()).unwrap().public()
    );
    let both = key.clone() + &certificate("1");
    assert_eq!(node.exec("p", "c", &["cat", "/v/both"]).await, both);

    node.stop_kubelet().await;
    node.start_kubelet().await;
    let request = until_request(&node, "p").await;
    assert_eq!(node.exec("p", "c", &["cat", "/v/key", "/v/chain"]).await, both);
    respond(&node, request, "Issued", &certificate("2"));
    until_file(&node, &pod, "chain", &certificate("2")).await;
    assert_ne!(node.exec("p", "c", &["cat", "/v/key"]).await, key);
    assert_eq!(container(&until_ready(&node, "p").await, "c")["restartCount"], 0);
    node.end().await;
}
