//! Tests projected certificates and trust bundles, with OpenSSL as the signer and as the reader of the files.

use std::process::Command;

use base64::Engine as _;
use tree::{Value, json};

use super::cluster::{Cluster, IMAGE, eventually, run, step};

const SIGNER: &str = "example.com/test";
const KEY_TYPES: [&str; 6] = ["ED25519", "ECDSAP256", "ECDSAP384", "ECDSAP521", "RSA3072", "RSA4096"];

#[track_caller]
fn openssl(c: &Cluster, words: &str, input: &str) -> String {
    run(Command::new("openssl").current_dir(&c.home).args(words.split(' ')), input).ok().out
}

fn pod() -> Value {
    let certificate = |key_type: &str| json!({"podCertificate": {"signerName": SIGNER, "keyType": key_type, "credentialBundlePath": key_type}});
    let mut sources = Vec::from(KEY_TYPES.map(certificate));
    sources.push(json!({"clusterTrustBundle": {"signerName": SIGNER, "labelSelector": {}, "path": "ca"}}));
    let container = json!({"name": "c", "image": IMAGE, "command": ["sleep", "100000"],
        "securityContext": {"runAsUser": 1000}, "volumeMounts": [{"name": "v", "mountPath": "/v"}]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": {"terminationGracePeriodSeconds": 0,
        "containers": [container], "volumes": [{"name": "v", "projected": {"sources": sources}}]}})
}

fn sign(c: &Cluster, request: &Value) {
    let stub = request["spec"]["stubPKCS10Request"].as_str().unwrap();
    std::fs::write(c.home.join("stub"), base64::engine::general_purpose::STANDARD.decode(stub).unwrap())
        .unwrap();
    let chain = openssl(c, "x509 -req -inform DER -in stub -CA ca.crt -CAkey ca.key -days 1 -subj /CN=p", "");
    let date = |option: &str| {
        let line = openssl(c, &format!("x509 -noout -dateopt iso_8601 {option}"), &chain);
        line.trim().split_once('=').unwrap().1.replace(' ', "T")
    };
    let (start, end) = (date("-startdate"), date("-enddate"));
    let refresh = start.parse::<jiff::Timestamp>().unwrap() + jiff::SignedDuration::from_hours(12);
    let issued = json!({"type": "Issued", "status": "True", "reason": "Test", "message": "", "lastTransitionTime": start});
    let patch = json!({"status": {"conditions": [issued], "certificateChain": chain, "notBefore": start,
        "notAfter": end, "beginRefreshAt": refresh.to_string()}});
    let name = format!("podcertificaterequest/{}", request["metadata"]["name"].as_str().unwrap());
    c.kubectl(&["patch", &name, "--subresource=status", "--type=merge", "-p", &patch.to_string()]).ok();
}

#[test]
fn openssl_signs_and_reads_every_type_of_key() {
    let Some(c) = Cluster::start() else { return };
    prerequisites::require_programs(&["openssl"]);
    let ca = openssl(&c, "req -x509 -newkey ed25519 -nodes -keyout ca.key -days 2 -subj /CN=ca", "");
    std::fs::write(c.home.join("ca.crt"), &ca).unwrap();
    let bundle = json!({"apiVersion": "certificates.k8s.io/v1", "kind": "ClusterTrustBundle",
        "metadata": {"name": "example.com:test:1"}, "spec": {"signerName": SIGNER, "trustBundle": ca}});
    c.apply(&bundle.to_string());
    c.apply(&pod().to_string());

    step("the kubelet's requests pass admission, and the pod starts once they are signed");
    let requests = eventually("a request for each key", || {
        let list = c.kubectl(&["get", "podcertificaterequests", "-o", "json"]).ok();
        let all = list.json()["items"].as_array().cloned().unwrap_or_default();
        if all.len() == KEY_TYPES.len() { Ok(all) } else { Err(list) }
    });
    requests.iter().for_each(|request| sign(&c, request));
    c.until_field("default", "pod/p", "{.status.phase}", "Running");

    step("each file has a key with its certificate");
    assert_eq!(c.sh("default", "p", "cat /v/ca").ok().out, ca);
    for key_type in KEY_TYPES {
        let both = c.sh("default", "p", &format!("cat /v/{key_type}")).ok().out;
        assert_eq!(openssl(&c, "pkey -check -noout", &both).trim(), "Key is valid", "{key_type}");
        assert_eq!(
            openssl(&c, "pkey -pubout", &both),
            openssl(&c, "x509 -pubkey -noout", &both),
            "{key_type}"
        );
        openssl(&c, "verify -CAfile ca.crt", &both);
    }
}
