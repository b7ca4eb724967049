use apimachinery::clock::Entropy;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use jiff::Timestamp;
use tree::{Value, json};

use super::configuration::read;
use super::providers::{Providers, resource_at};

struct FixedEntropy;

impl Entropy for FixedEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.fill(7);
    }
}

fn text(rules: Value) -> String {
    json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": rules})
        .to_string()
}

fn providers(rules: Value, root: &str) -> Providers {
    Providers::new(read(&text(rules)).unwrap(), root, std::sync::Arc::new(FixedEntropy), None)
}

/// The secret is the bytes from `first` on.
fn key(cipher: &str, size: u8, first: u8) -> Value {
    let secret = STANDARD.encode((first..first + size).collect::<Vec<u8>>());
    let mut provider = json!({});
    provider[cipher] = json!({"keys": [{"name": format!("k{size}"), "secret": secret}]});
    provider
}

/// The key and value of an object `a` of each of eight resources, as upstream's server stored them under
/// `--etcd-prefix=/other`. The KMS value is read in `tests/encryption.rs`.
fn of_upstream(plural: &str) -> (Bytes, Bytes) {
    let mut lines = include_str!("upstream.txt").lines().filter_map(|line| line.split_once(' '));
    let (key, value) = lines.find(|(key, _)| key.contains(plural)).unwrap();
    (key.replace("/other/", "/registry/").into(), STANDARD.decode(value).unwrap().into())
}

#[test]
fn what_upstream_has_stored() {
    for (plural, cipher, size) in [
        ("secrets", "aesgcm", 16),
        ("configmaps", "aesgcm", 24),
        ("serviceaccounts", "aesgcm", 32),
        ("limitranges", "aescbc", 16),
        ("resourcequotas", "aescbc", 24),
        ("podtemplates", "aescbc", 32),
        ("endpoints", "secretbox", 32),
    ] {
        let (at, stored) = of_upstream(plural);
        let by = |first, root| {
            providers(json!([{"resources": [plural], "providers": [key(cipher, size, first)]}]), root)
        };
        let right = by(0, "/other");
        let opened = right.open(&at, &stored).unwrap();
        assert_eq!(crate::store_format::scan::label(&opened.plain, "of"), Some(plural));
        assert!(!opened.is_stale);

        let ours = right.seal(&at, opened.plain.clone(), Timestamp::UNIX_EPOCH).unwrap();
        assert_eq!((ours.len(), super::label(&ours)), (stored.len(), super::label(&stored)));
        assert_eq!(right.open(&at, &ours).unwrap().plain, opened.plain);

        assert!(by(1, "/other").open(&at, &stored).is_err(), "{plural} by another secret");
        assert_eq!(
            by(0, "/registry").open(&at, &stored).is_err(),
            cipher == "aesgcm",
            "{plural} at another key"
        );
        for cut in 0..stored.len() {
            let read = right.open(&at, &stored.slice(..cut));
            assert!(read.is_err() || cipher == "aescbc", "{plural} cut at {cut}");
        }
    }
}

#[test]
fn noise_from_a_wrong_key_of_the_same_name_is_passed_over() {
    let (at, stored) = of_upstream("limitranges");
    // Enough wrong keys for one to produce valid padding.
    let wrong = (0..2000_u32).map(|i| {
        json!({"aescbc": {"keys": [{"name": "k16", "secret": STANDARD.encode([i.to_le_bytes(); 4].concat())}]}})
    });
    let all: tree::List = wrong.chain([key("aescbc", 16, 0)]).collect();
    let opened =
        providers(json!([{"resources": ["*.*"], "providers": all}]), "/other").open(&at, &stored).unwrap();
    assert_eq!(
        (crate::store_format::scan::label(&opened.plain, "of"), opened.is_stale),
        (Some("limitranges"), true)
    );
}

#[test]
fn who_stores_what() {
    let all = providers(
        json!([
            {"resources": ["events", "widgets.example.com"], "providers": [{"identity": {}}]},
            {"resources": ["secrets"], "providers": [key("secretbox", 32, 0)]},
            {"resources": ["secrets", "*.apps"], "providers": [key("aescbc", 16, 0), {"identity": {}}]},
            {"resources": ["*."], "providers": [key("aesgcm", 16, 0)]},
            {"resources": ["*.*"], "providers": [key("aesgcm", 32, 0)]},
        ]),
        "/registry",
    );
    let plain = Bytes::from_static(b"k8s\0");
    // The expected prefix, and whether an unencrypted value is readable and stale.
    for (key, begins, clear) in [
        ("events/n/a", "k8s\0", Some(false)),
        ("example.com/widgets/a", "k8s\0", Some(false)),
        ("secrets/n/a", "k8s:enc:secretbox:v1:k32:", Some(true)),
        ("deployments/n/a", "k8s:enc:aescbc:v1:k16:", Some(true)),
        ("minions/a", "k8s:enc:aesgcm:v1:k16:", None),
        ("services/specs/n/a", "k8s:enc:aesgcm:v1:k16:", None),
        ("example.com/gadgets/n/a", "k8s:enc:aesgcm:v1:k32:", None),
        ("apiextensions.k8s.io/customresourcedefinitions/a", "k8s:enc:aesgcm:v1:k32:", None),
        ("masterleases/192.0.2.1", "k8s\0", Some(false)),
        ("peerserverleases/apiserver-a", "k8s\0", Some(false)),
        ("ranges/nodeports/30000", "k8s\0", Some(false)),
    ] {
        let key = format!("/registry/{key}").into_bytes();
        let stored = all.seal(&key, plain.clone(), Timestamp::UNIX_EPOCH).unwrap();
        assert!(stored.starts_with(begins.as_bytes()), "{stored:?}, not {begins}");
        assert_eq!(all.open(&key, &plain).ok().map(|opened| opened.is_stale), clear, "{begins}");
    }
}

/// Otherwise a wildcard would leave it unencrypted.
#[test]
fn every_stored_resource_is_known_by_its_keys() {
    for resource in api::resources().iter() {
        let Some(at) = &resource.storage else { continue };
        let key = crate::store_format::keys::key(resource, "n", "a").unwrap();
        assert_eq!(resource_at(&key), Some((&*at.group, &*resource.plural)), "{key:?}");
    }
}

#[test]
fn wrong_configurations() {
    const SECRET: &str = "c2VjcmV0";
    let identity = || json!([{"identity": {}}]);
    let resources = |names: Value| json!([{"resources": names, "providers": identity()}]);
    let provider = |one: Value| json!([{"resources": ["secrets"], "providers": [one]}]);
    let kms = |field: &str, value: Value| {
        let mut kms = json!({"apiVersion": "v2", "name": "a", "endpoint": "unix:///@a"});
        kms[field] = value;
        json!({"kms": kms})
    };
    let masked = json!([resources(json!(["*."]))[0].clone(), resources(json!(["pods"]))[0].clone()]);
    for (rules, expect) in [
        (json!([]), "resources: Required"),
        (json!([{}]), "[resources[0].resources: Required value, resources[0].providers: Required"),
        (resources(json!(["Secrets"])), "lower case"),
        (resources(json!(["*"])), "write *. for"),
        (resources(json!(["secrets.*"])), "wildcard group"),
        (resources(json!(["events.events.k8s.io"])), "use events"),
        (
            resources(json!(["secrets", "*."])),
            "resources[0].resources[0]: Invalid value: \"secrets\": is covered",
        ),
        (resources(json!(["pods", "pods"])), "is covered"),
        (masked, "resources[1].resources[0]: Invalid value: \"pods\": is masked"),
        (provider(json!({"identity": null})), "providers[0]: Required value: exactly one"),
        (provider(json!({"identity": {}, "aesgcm": {}})), "exactly one"),
        (provider(json!({"aesgcm": {"keys": [{"secret": SECRET}]}})), "keys[0].name: Required"),
        (provider(json!({"aesgcm": {"keys": [{"secret": SECRET}]}})), "has 6 bytes, not one of [16, 24, 32]"),
        (
            provider(json!({"aesgcm": {"keys": [{"name": "a", "secret": format!("{SECRET}!")}]}})),
            "is not base64",
        ),
        (provider(json!({"aesgcm": {"keys": [SECRET]}})), "a value of the wrong type"),
        (
            provider(json!({"aesgcm": {"keys": [{"secret c2VjcmV0": 1}]}})),
            "an unknown field, where `name` or `secret`",
        ),
        (provider(key("secretbox", 16, 0)), "not one of [32]"),
        (provider(kms("apiVersion", Value::Null)), "kms.apiVersion: Invalid value: \"\": must be v2"),
        (provider(kms("cachesize", json!(1))), "kms.cachesize: Forbidden"),
        (provider(kms("name", json!("a:b"))), "colon"),
        (provider(kms("timeout", json!("0s"))), "above zero"),
        (provider(kms("endpoint", json!("tcp://a:1"))), "must be unix:///PATH"),
        (
            json!([{"resources": ["secrets"], "providers": [kms("timeout", json!("1s")), kms("timeout", json!("2s"))]}]),
            "Duplicate",
        ),
    ] {
        let why = read(&text(rules)).err().unwrap_or_default();
        assert!(why.contains(expect) && !why.contains(SECRET), "{why}, not {expect}");
    }
    let broken = format!("kind: EncryptionConfiguration\nresources:\n- secret: {SECRET}: [\n");
    assert!(read(&broken).is_err_and(|why| !why.contains(SECRET)));
    let older =
        json!({"apiVersion": "v1", "kind": "EncryptionConfig", "resources": resources(json!(["secrets"]))});
    assert!(read(&older.to_string()).is_ok());
}
