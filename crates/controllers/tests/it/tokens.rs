//! Tokens stored in Secrets: service account tokens and bootstrap tokens.

use std::sync::Arc;
use std::time::Duration;

use api::ByteString;
use controllers::RootCa;
use kinds::jwt::{SigningKey, unverified_claims, verify};
use tree::{Text, Value, json};

use crate::World;

const KEY: &[u8] = include_bytes!("../../src/certificates/testdata/p256.key");

fn encoded(text: &str) -> Value {
    json!(ByteString(text.as_bytes().to_vec()))
}

fn decoded(value: &Value) -> String {
    let bytes: ByteString = tree::from_value(value.clone()).unwrap();
    String::from_utf8(bytes.0).unwrap()
}

fn token_of(account: &str, name: &str) -> Value {
    json!({"metadata": {"name": name, "namespace": "n",
        "annotations": {"kubernetes.io/service-account.name": account}},
        "type": "kubernetes.io/service-account-token"})
}

#[tokio::test(start_paused = true)]
async fn secrets_of_service_accounts() {
    let key = Arc::new(SigningKey::from_pem(KEY).unwrap());
    let public = [Arc::new(key.public.clone())];
    let world =
        World::with(|config| config.service_account_key = Some(controllers::TokenKey::new(key))).await;
    let account =
        |secret: &str| json!({"metadata": {"name": "a", "namespace": "n"}, "secrets": [{"name": secret}]});
    world.fake.put("serviceaccounts", account("s"));
    world.fake.put("secrets", token_of("a", "s"));
    world.fake.put("secrets", token_of("missing", "stray"));
    world.settle().await;
    assert!(world.fake.get("secrets", "n", "stray").is_none());
    let secret = world.fake.get("secrets", "n", "s").unwrap();
    assert_eq!(decoded(&secret["data"]["ca.crt"]), "PEM");
    assert_eq!(decoded(&secret["data"]["namespace"]), "n");
    let claims: Value = verify(&decoded(&secret["data"]["token"]), &public).unwrap();
    let uid = &world.fake.get("serviceaccounts", "n", "a").unwrap()["metadata"]["uid"];
    assert_eq!(
        claims,
        json!({"iss": "kubernetes/serviceaccount", "sub": "system:serviceaccount:n:a",
            "kubernetes.io/serviceaccount/namespace": "n",
            "kubernetes.io/serviceaccount/secret.name": "s",
            "kubernetes.io/serviceaccount/service-account.name": "a",
            "kubernetes.io/serviceaccount/service-account.uid": uid})
    );
    assert_eq!(secret["metadata"]["annotations"]["kubernetes.io/service-account.uid"], *uid);

    // A removed token is replaced, and a deleted Secret is removed from the account.
    world.fake.edit("secrets", "n", "s", |secret| secret["data"]["token"] = Value::Null);
    world.settle().await;
    let token = decoded(&world.fake.get("secrets", "n", "s").unwrap()["data"]["token"]);
    assert!(unverified_claims::<Value>(&token).is_some());
    world.fake.delete("secrets", "n", "s", json!({}));
    world.settle().await;
    assert_eq!(world.fake.get("serviceaccounts", "n", "a").unwrap()["secrets"], json!([]));

    // Tokens are deleted with their account.
    world.fake.put("secrets", token_of("a", "t"));
    world.settle().await;
    world.fake.delete("serviceaccounts", "n", "a", json!({}));
    world.settle().await;
    assert!(world.fake.get("secrets", "n", "t").is_none());
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_renewed_authority_reaches_maps_and_secrets() {
    let root_ca = RootCa::new("OLD");
    let world = World::with(|config| {
        config.root_ca = root_ca.clone();
        config.service_account_key =
            Some(controllers::TokenKey::new(Arc::new(SigningKey::from_pem(KEY).unwrap())));
    })
    .await;
    world.fake.put("secrets", token_of("default", "s"));
    for pem in ["OLD", "NEW"] {
        root_ca.set(pem);
        world.settle().await;
        assert_eq!(world.fake.get("configmaps", "n", "kube-root-ca.crt").unwrap()["data"]["ca.crt"], pem);
        assert_eq!(decoded(&world.fake.get("secrets", "n", "s").unwrap()["data"]["ca.crt"]), pem);
    }
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn unused_legacy_tokens() {
    let map = json!({"metadata": {"name": "kube-apiserver-legacy-service-account-token-tracking",
        "namespace": "kube-system"}, "data": {"since": "2023-01-01"}});
    let world = World::with(|config| {
        // Months pass, so run only this controller.
        config.controllers = vec!["legacy-serviceaccount-token-cleaner-controller".into()];
        config.legacy_token_clean_up_period = Duration::from_secs(30 * 86_400);
    })
    .await;
    world.fake.put("configmaps", map);
    let account = json!({"metadata": {"name": "a", "namespace": "n"},
        "secrets": [{"name": "old"}, {"name": "mounted"}]});
    world.fake.put("serviceaccounts", account);
    world.fake.put("secrets", token_of("a", "old"));
    world.fake.put("secrets", token_of("a", "by-hand"));
    world.fake.put("secrets", token_of("a", "mounted"));
    let spec = json!({"containers": [], "volumes": [{"name": "v", "secret": {"secretName": "mounted"}}]});
    world.fake.put("pods", json!({"metadata": {"name": "p", "namespace": "n"}, "spec": spec}));
    let day = Duration::from_secs(86_400);
    tokio::time::sleep(day * 29).await;
    let invalid = |world: &World| {
        let secret = world.fake.get("secrets", "n", "old")?;
        Some(secret["metadata"]["labels"]["kubernetes.io/legacy-token-invalid-since"].clone())
    };
    assert_eq!(invalid(&world), Some(Value::Null));
    tokio::time::sleep(day * 3).await;
    assert!(invalid(&world).unwrap().as_str().unwrap().starts_with("2023-12-1"));
    tokio::time::sleep(day * 32).await;
    assert_eq!(invalid(&world), None);
    assert!(world.fake.get("secrets", "n", "by-hand").is_some());
    assert!(world.fake.get("secrets", "n", "mounted").is_some());
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn bootstrap_tokens_sign_and_end() {
    let all = ["*", "bootstrap-signer-controller", "token-cleaner-controller"];
    let world = World::with(|config| config.controllers = all.map(str::to_owned).into()).await;
    let info = json!({"metadata": {"name": "cluster-info", "namespace": "kube-public"}, "data": {"kubeconfig": "k"}});
    world.fake.put("configmaps", info);
    let token = |id: &str, end: &str| {
        let mut data = json!({"token-id": encoded(id), "token-secret": encoded("0123456789abcdef"),
            "usage-bootstrap-signing": encoded("true")});
        if !end.is_empty() {
            data["expiration"] = encoded(end);
        }
        json!({"metadata": {"name": format!("bootstrap-token-{id}"), "namespace": "kube-system"},
            "type": "bootstrap.kubernetes.io/token", "data": data})
    };
    world.fake.put("secrets", token("aaaaaa", ""));
    world.fake.put("secrets", token("bbbbbb", "2023-11-14T23:00:00Z"));
    world.settle().await;
    let signed = |world: &World| -> Vec<Text> {
        let map = world.fake.get("configmaps", "kube-public", "cluster-info").unwrap();
        map["data"].as_object().unwrap().keys().cloned().collect()
    };
    assert_eq!(signed(&world), ["jws-kubeconfig-aaaaaa", "jws-kubeconfig-bbbbbb", "kubeconfig"]);
    tokio::time::sleep(Duration::from_secs(3600)).await;
    assert_eq!(signed(&world), ["jws-kubeconfig-aaaaaa", "kubeconfig"]);
    assert!(world.fake.get("secrets", "kube-system", "bootstrap-token-bbbbbb").is_none());
    assert!(world.fake.get("secrets", "kube-system", "bootstrap-token-aaaaaa").is_some());
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_token_that_cannot_be_written_keeps_no_other_valid() {
    let fake = World::cluster();
    let map = json!({"metadata": {"name": "kube-apiserver-legacy-service-account-token-tracking",
        "namespace": "kube-system"}, "data": {"since": "2020-01-01"}});
    fake.put("configmaps", map);
    let account =
        json!({"metadata": {"name": "a", "namespace": "n"}, "secrets": [{"name": "s"}, {"name": "t"}]});
    fake.put("serviceaccounts", account);
    for name in ["s", "t"] {
        fake.put("secrets", token_of("a", name));
        fake.spoil(&format!("/api/v1/namespaces/n/secrets/{name}"));
    }
    let world = World::over(fake, &["legacy-serviceaccount-token-cleaner-controller"]).await;
    // Every write appears to fail, and the informer shows no change.
    world.fake.mute("secrets");
    world.clock.1.store(400 * 86_400, std::sync::atomic::Ordering::Relaxed);
    tokio::time::sleep(Duration::from_secs(86_400 + 60)).await;
    for name in ["s", "t"] {
        let secret = world.fake.get("secrets", "n", name).unwrap();
        assert!(
            !secret["metadata"]["labels"]["kubernetes.io/legacy-token-invalid-since"].is_null(),
            "{name}"
        );
    }
    world.stop().await;
}
