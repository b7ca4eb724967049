//! The life cycle of CSRs, from a kubelet's or user's request through signing to deletion.

use std::time::Duration;

use api::ByteString;
use controllers::{AuthorityFiles, Signers};
use tree::{Value, json};

use crate::World;

const REQUESTS: &str = "certificatesigningrequests";

fn request(name: &str, user: &str, signer: &str, usages: &[&str], pem: &[u8]) -> Value {
    json!({"metadata": {"name": name}, "spec": {"request": ByteString(pem.to_vec()), "username": user,
        "signerName": format!("kubernetes.io/{signer}"), "usages": usages}})
}

async fn world() -> World {
    World::with(|config| {
        let read = || {
            Ok([
                include_bytes!("../../src/certificates/testdata/p256.crt").to_vec(),
                include_bytes!("../../src/certificates/testdata/p256.key").to_vec(),
            ])
        };
        config.controllers = ["csrapproving", "csrsigning", "csrcleaner"].map(str::to_owned).into();
        config.signers = Signers::all(&AuthorityFiles::new(read));
    })
    .await
}

impl World {
    /// The CSR's conditions, and whether it has a certificate.
    fn request(&self, name: &str) -> String {
        let Some(found) = self.fake.get(REQUESTS, "", name) else { return "gone".into() };
        let conditions = found["status"]["conditions"].as_array().cloned().unwrap_or_default();
        let mut words: Vec<&str> = conditions.iter().map(|c| c["reason"].as_str().unwrap()).collect();
        words.extend(found["status"]["certificate"].as_str().map(|_| "Issued"));
        words.join(" ")
    }

    fn approve(&self, name: &str) {
        self.fake.edit(REQUESTS, "", name, |request| {
            request["status"]["conditions"] = json!([{"type": "Approved", "status": "True", "reason": "ByHand",
                "lastUpdateTime": "2023-11-14T22:13:20Z"}]);
        });
    }
}

#[tokio::test(start_paused = true)]
async fn requests_are_approved_signed_and_deleted() {
    let world = world().await;
    let (node, serving) = (
        include_bytes!("../../src/certificates/testdata/node.csr"),
        include_bytes!("../../src/certificates/testdata/serving.csr"),
    );
    let jane = include_bytes!("../../../kinds/src/certificates/testdata/jane.csr");
    world.fake.allow("system:bootstrap:x", "nodeclient");
    world.fake.allow("system:node:a", "selfnodeclient");
    let client = ["digital signature", "client auth"];
    let kubelet = "kube-apiserver-client-kubelet";
    for (name, user) in [("new", "system:bootstrap:x"), ("renewed", "system:node:a"), ("foreign", "jane")] {
        world.fake.put(REQUESTS, request(name, user, kubelet, &client, node));
    }
    let serve = ["digital signature", "server auth"];
    world.fake.put(REQUESTS, request("serving", "system:node:a", "kubelet-serving", &serve, serving));
    world.fake.put(REQUESTS, request("wrong", "system:node:a", "kubelet-serving", &serve, node));
    world.fake.put(REQUESTS, request("jane", "jane", "kube-apiserver-client", &["client auth"], jane));
    world.settle().await;
    assert_eq!(world.request("new"), "AutoApproved Issued");
    assert_eq!(world.request("renewed"), "AutoApproved Issued");
    for waits in ["foreign", "serving", "wrong", "jane"] {
        assert_eq!(world.request(waits), "", "{waits}");
        world.approve(waits);
    }
    world.settle().await;
    for signed in ["foreign", "serving", "jane"] {
        assert_eq!(world.request(signed), "ByHand Issued", "{signed}");
    }
    assert_eq!(world.request("wrong"), "ByHand SignerValidationFailure");
    let failed = world.fake.get(REQUESTS, "", "wrong").unwrap();
    assert_eq!(failed["status"]["conditions"][1]["message"], "DNS or IP subjectAltName is required");

    world.fake.put(REQUESTS, request("late", "jane", kubelet, &client, node));
    tokio::time::sleep(Duration::from_secs(3700)).await;
    for (name, expect) in [("jane", "gone"), ("wrong", "gone"), ("late", "")] {
        assert_eq!(world.request(name), expect, "{name}");
    }
    tokio::time::sleep(Duration::from_secs(86_400)).await;
    assert_eq!(world.request("late"), "gone");
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_unreadable_ca_is_reported_at_the_start() {
    let read = || Ok([b"no certificate".to_vec(), b"no key".to_vec()]);
    let config = controllers::Config {
        signers: Signers::all(&AuthorityFiles::new(read)),
        ..controllers::Config::default()
    };
    let clock = std::sync::Arc::new(crate::VirtualClock(tokio::time::Instant::now(), Default::default()));
    let client = crate::fake::FakeServer::default().client();
    let error =
        controllers::Controllers::build(config, client, clock, std::sync::Arc::new(crate::ZeroEntropy));
    let error = error.err().unwrap().to_string();
    assert!(error.contains("failed to init kubernetes.io/kubelet-serving certificate controller"), "{error}");
}

pub const CA: &str = include_str!("../../src/certificates/testdata/p256.crt");

#[tokio::test(start_paused = true)]
async fn the_api_servers_trust_bundle_follows_the_ca_and_then_rests() {
    const BUNDLES: &str = "clustertrustbundles";
    let root_ca = controllers::RootCa::new(CA);
    let world = World::with(|config| {
        config.controllers = vec!["kube-apiserver-serving-clustertrustbundle-publisher-controller".into()];
        config.root_ca = root_ca.clone();
    })
    .await;
    let name_with = |content: &str| {
        let all = world.fake.list(BUNDLES);
        assert_eq!(all.len(), 1);
        assert_eq!(
            all[0]["spec"],
            json!({"signerName": "kubernetes.io/kube-apiserver-serving", "trustBundle": content})
        );
        all[0]["metadata"]["name"].as_str().unwrap().to_owned()
    };
    let first = name_with(CA);
    world.fake.edit(BUNDLES, "", &first, |bundle| bundle["spec"]["trustBundle"] = json!("other"));
    world.settle().await;
    assert_eq!(name_with(CA), first);
    world.fake.delete(BUNDLES, "", &first, json!({}));
    world.settle().await;
    assert_eq!(name_with(CA), first);

    let both = [CA, include_str!("../../src/certificates/testdata/rsa.crt")].concat();
    let before = world.fake.written();
    root_ca.set(&both);
    world.settle().await;
    let expect = [format!("create {BUNDLES}/{}", name_with(&both)), format!("delete {BUNDLES}/{first}")];
    assert_eq!(world.fake.log()[before..], expect);
    let requests = world.fake.load();
    tokio::time::sleep(Duration::from_secs(600)).await;
    assert_eq!(world.fake.load(), requests);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn pod_certificate_requests_are_deleted_after_a_quarter_of_an_hour() {
    let world = World::over(World::cluster(), &["podcertificaterequest-cleaner-controller"]).await;
    world.fake.put("podcertificaterequests", json!({"metadata": {"name": "r", "namespace": "n"}}));
    let requests = world.fake.load();
    tokio::time::sleep(Duration::from_mins(10)).await;
    assert_eq!(world.fake.load(), requests);
    for (minutes, count) in [(4, 1), (1, 0)] {
        tokio::time::sleep(Duration::from_mins(minutes)).await;
        assert_eq!(world.count("podcertificaterequests"), count);
    }
    world.stop().await;
}
