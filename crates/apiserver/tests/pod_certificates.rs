//! Tests of pod certificates (KEP-4317), from the pod's volume to the signer's response.

use apiserver::request::UserInfo;
use apiserver::runtime_config::ServedResources;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use rcgen::{CertificateParams, KeyPair};
use tree::{Value, json};

use crate::access::config;
use crate::bypasses::{jane, let_jane};
use crate::world::World;

const REQUESTS: &str = "/apis/certificates.k8s.io/v1/namespaces/default/podcertificaterequests";

/// A pod on the node `one`, and the request that its kubelet would make.
async fn cluster(key: &KeyPair) -> (World, Value) {
    let mut config = config(true);

    config.served = ServedResources::parse("certificates.k8s.io/v1beta1", &config.gates).unwrap();
    let w = World::with(config);
    apiserver::bootstrap::run(&w.server).await.unwrap();
    let uid = async |path: &str, name: &str| {
        w.post(path, json!({"metadata": {"name": name}})).await.ok()["metadata"]["uid"].clone()
    };
    let account = uid("/api/v1/namespaces/default/serviceaccounts", "default").await;
    let source =
        json!({"podCertificate": {"signerName": "example.com/a", "keyType": "ED25519", "keyPath": "k"}});
    let pod = json!({"metadata": {"name": "p"}, "spec": {"nodeName": "one", "containers": [{"name": "c", "image": "i"}],
        "volumes": [{"name": "v", "projected": {"sources": [source]}}]}});
    let pod = w.post("/api/v1/namespaces/default/pods", pod).await.ok();
    assert_eq!(pod["spec"]["volumes"][0]["projected"]["sources"][0], source);
    let stub = STANDARD.encode(CertificateParams::default().serialize_request(key).unwrap().der());
    let request = json!({"metadata": {"name": "r"}, "spec": {"signerName": "example.com/a", "stubPKCS10Request": stub,
        "podName": "p", "podUID": pod["metadata"]["uid"], "serviceAccountName": "default", "serviceAccountUID": account,
        "nodeName": "one", "nodeUID": uid("/api/v1/nodes", "one").await}});
    (w, request)
}

#[tokio::test]
async fn a_node_asks_for_its_own_pods_only() {
    let (w, request) = cluster(&KeyPair::generate().unwrap()).await;
    let two = w.post("/api/v1/nodes", json!({"metadata": {"name": "two"}})).await.ok();
    let code = async |node: &str, method: Method, rest: &str, spec: Value| {
        let user = UserInfo::new(format!("system:node:{node}"), &["system:nodes", "system:authenticated"]);
        let object = apimachinery::patch::merge::apply(request.clone(), json!({ "spec": spec })).unwrap();
        w.server
            .call(user, method, &format!("{REQUESTS}{rest}"), Some(&object))
            .await
            .map_or_else(|no| no.code, |_| 200)
    };
    for (node, spec, expect) in [
        ("two", json!({}), 403),
        ("two", json!({"nodeName": "two", "nodeUID": two["metadata"]["uid"]}), 403),
        ("one", json!({"serviceAccountName": "other"}), 403),
        ("one", json!({"signerName": "example.com/other"}), 403),
        ("one", json!({"podName": "other"}), 404),
        ("one", json!({"podUID": "x"}), 500),
        ("one", json!({"nodeUID": "x"}), 500),
        ("one", json!({"serviceAccountUID": "x"}), 500),
        ("one", json!({}), 200),
    ] {
        assert_eq!(code(node, Method::POST, "", spec.clone()).await, expect, "{node} {spec}");
    }
    for (node, method, rest, expect) in [
        ("one", Method::GET, "/r", 200),
        ("two", Method::GET, "/r", 403),
        ("one", Method::GET, "?fieldSelector=spec.nodeName=one", 200),
        ("two", Method::GET, "?fieldSelector=spec.nodeName=one", 403),
        ("one", Method::PATCH, "/r/status", 403),
        ("one", Method::DELETE, "/r", 403),
    ] {
        assert_eq!(code(node, method, rest, json!({})).await, expect, "{node} {rest}");
    }
    // Another signer needs a permission of its own.
    let rule = json!({"apiGroups": ["certificates.k8s.io"], "resources": ["example.com:other"], "resourceNames": ["default"],
"verbs": ["request-serviceaccounts-podcertificate-signer"]});
    let_jane(&w, json!([rule])).await;
    let binding = json!({"metadata": {"name": "nodes"}, "roleRef": {"kind": "ClusterRole", "name": "jane"}, "subjects": [{"kind": "Group", "name": "system:nodes"}]});
    w.post("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", binding).await.ok();
    assert_eq!(code("one", Method::POST, "", json!({"signerName": "example.com/other"})).await, 409);
    w.get("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings/system:controller:podcertificaterequestcleaner").await.ok();
}

#[tokio::test]
async fn the_signer_responds_once_with_a_certificate_of_the_key() {
    let key = KeyPair::generate().unwrap();
    let (w, request) = cluster(&key).await;
    let made = w.post(REQUESTS, request).await.ok();
    let now = made["metadata"]["creationTimestamp"]
        .as_str()
        .unwrap()
        .parse::<jiff::Timestamp>()
        .unwrap()
        .as_second();
    let time = |after: i64| jiff::Timestamp::from_second(now + after).unwrap().to_string();
    let condition =
        |kind: &str| json!([{"type": kind, "status": "True", "reason": "R", "lastTransitionTime": time(0)}]);
    let issued = |key: &KeyPair, name: &str, [from, refresh, to]: [i64; 3]| {
        let at = |after: i64| {
            rcgen::date_time_ymd(1970, 1, 1) + std::time::Duration::from_secs((now + after).unsigned_abs())
        };
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        (params.not_before, params.not_after) = (at(from), at(to));
        json!({"conditions": condition("Issued"), "certificateChain": params.self_signed(key).unwrap().pem(),
            "notBefore": time(from), "beginRefreshAt": time(refresh), "notAfter": time(to)})
    };
    let fault = async |status: &Value| {
        let (path, patch) = (format!("{REQUESTS}/r/status"), json!({ "status": status }));
        let refusal = w.server.call(jane(), Method::PATCH, &path, Some(&patch)).await.err();
        refusal.map(|status| status.details.unwrap().causes[0].field.to_string()).unwrap_or_default()
    };
    let rule = |verb: &str, resource: &str| json!({"apiGroups": ["certificates.k8s.io"], "resources": [resource], "verbs": [verb]});
    let writes = rule("patch", "podcertificaterequests/status");
    let_jane(&w, json!([writes])).await;
    let good = issued(&key, "a.b", [0, 1800, 3600]);
    for (status, expect) in [
        (issued(&KeyPair::generate().unwrap(), "a.b", [0, 1800, 3600]), "status.certificateChain"),
        (issued(&key, "a..b", [0, 1800, 3600]), "status.certificateChain"),
        (issued(&key, "a.b", [0, 1800, 3599]), "status.certificateChain"),
        (issued(&key, "a.b", [0, 1800, 86401]), "status.certificateChain"),
        (issued(&key, "a.b", [-600, 1800, 3600]), "status.notBefore"),
        (issued(&key, "a.b", [0, 3001, 3600]), "status.beginRefreshAt"),
        (json!({"conditions": condition("Denied"), "notAfter": time(0)}), "status"),
        (json!({"conditions": condition("Other")}), "status.conditions.[0].type"),
        (good.clone(), "spec.signerName"),
    ] {
        assert_eq!(fault(&status).await, expect, "{status}");
    }
    let rules = json!({"rules": [writes, rule("sign", "signers")]});
    w.patch("merge", "/apis/rbac.authorization.k8s.io/v1/clusterroles/jane", rules).await.ok();
    assert_eq!(fault(&good).await, "");
    assert_eq!(fault(&issued(&key, "c.d", [0, 1800, 3600])).await, "status");
}

/// The status of a request that is issued at the test clock's start.
fn issued_now(key: &KeyPair) -> Value {
    let at =
        |after: u64| rcgen::date_time_ymd(1970, 1, 1) + std::time::Duration::from_secs(1_700_000_000 + after);
    let mut params = CertificateParams::default();
    (params.not_before, params.not_after) = (at(0), at(3600));
    let condition = json!({"type": "Issued", "status": "True", "reason": "R", "message": "m", "lastTransitionTime": "2023-11-14T22:13:20Z"});
    json!({"status": {"conditions": [condition], "certificateChain": params.self_signed(key).unwrap().pem(),
        "notBefore": "2023-11-14T22:13:20Z", "beginRefreshAt": "2023-11-14T22:43:20Z", "notAfter": "2023-11-14T23:13:20Z"}})
}

#[tokio::test]
async fn requests_are_served_as_v1() {
    let key = KeyPair::generate().unwrap();
    let (w, request) = cluster(&key).await;
    let label = json!({"metadata": {"labels": {"a": "b"}}});
    crate::kind_rules::check_operations(&w, REQUESTS, request, label, issued_now(&key)).await;
}

#[tokio::test]
async fn a_request_with_a_key_that_v1_cannot_show_is_signed_through_v1() {
    use rcgen::{PublicKeyData, SigningKey};
    // The proof is over SHA-256 with every curve.
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let (w, mut request) = cluster(&key).await;
    let proof = key.sign(request["spec"]["podUID"].as_str().unwrap().as_bytes()).unwrap();
    request["spec"]["stubPKCS10Request"] = Value::Null;
    request["spec"]["pkixPublicKey"] = STANDARD.encode(key.subject_public_key_info()).into();
    request["spec"]["proofOfPossession"] = STANDARD.encode(proof).into();
    let beta = REQUESTS.replace("/v1/", "/v1beta1/");
    let created = w.post(&beta, request).await.ok();
    let status = format!("{REQUESTS}/r/status");
    assert_eq!(w.patch("merge", &status, issued_now(&KeyPair::generate().unwrap())).await.code, 422);
    w.patch("merge", &status, issued_now(&key)).await.ok();
    assert_eq!(w.get(&format!("{beta}/r")).await.ok()["spec"], created["spec"]);
}
