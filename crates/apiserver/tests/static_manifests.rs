//! Tests of webhooks and policies from static manifest directories, through the whole server.

use std::{path::Path, time::Duration};

use api::feature_gates::Gates;
use apimachinery::version::Release;
use apiserver::admission::{Chain, configuration::Configuration};
use apiserver::{authentication, server::Config};
use tree::{Value, json};

use crate::hooks::{Hooks, Reply};
use crate::metrics::sum;
use crate::world::{World, config_map};

const GROUP: &str = "/apis/admissionregistration.k8s.io/v1";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const NAME: &str = "a.static.k8s.io";
const VALIDATING_POLICY: &str = "ValidatingAdmissionPolicy";

fn chain(directories: &[(&str, &Path)], gates: &Gates) -> Result<Chain, String> {
    let entry = |(plugin, path): &(&str, &Path)| {
        let kind = if plugin.ends_with("Webhook") { "WebhookAdmission" } else { plugin };
        json!({"name": plugin, "configuration": {"apiVersion": "apiserver.config.k8s.io/v1",
            "kind": format!("{kind}Configuration"), "staticManifestsDir": path.to_str().unwrap()}})
    };
    let plugins: tree::List = directories.iter().map(entry).collect();
    let file = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AdmissionConfiguration", "plugins": plugins});
    let mut configuration = Configuration::default();
    configuration.read(&file.to_string(), |_| true, |_| unreachable!()).unwrap();
    Chain::new(&[], &[], configuration).with_static_manifests(gates)
}

async fn world(directories: &[(&str, &Path)]) -> World {
    let admission = chain(directories, &Gates::default()).unwrap();
    let w = World::with(Config { admission, ..Config::new(authentication::Config::default()) });
    w.post("/api/v1/namespaces", json!({"metadata": {"name": "default"}})).await.ok();
    w
}

fn object(kind: &str, name: &str, field: &str, content: Value) -> Value {
    let mut object =
        json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, "metadata": {"name": name}});
    object[field] = content;
    object
}

fn rules(resources: &[&str]) -> Value {
    json!([{"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["CREATE", "UPDATE"], "resources": resources}])
}

/// A validating policy and its binding.
fn policy(name: &str, resources: &[&str], expression: &str) -> [Value; 2] {
    let spec = json!({"matchConstraints": {"resourceRules": rules(resources)}, "validations": [{"expression": expression}]});
    let binding = json!({"policyName": name, "validationActions": ["Deny"]});
    [
        object(VALIDATING_POLICY, name, "spec", spec),
        object("ValidatingAdmissionPolicyBinding", name, "spec", binding),
    ]
}

fn webhooks(kind: &str, name: &str, client: Value) -> Value {
    let hook = json!({"name": "w.example.com", "clientConfig": client, "sideEffects": "None",
        "admissionReviewVersions": ["v1"], "rules": rules(&["configmaps", "mutatingwebhookconfigurations"])});
    object(&format!("{kind}WebhookConfiguration"), name, "webhooks", json!([hook]))
}

fn write(directory: &Path, name: &str, objects: &[Value]) {
    let text: Vec<String> = objects.iter().map(apimachinery::codec::yaml::to_string).collect();
    std::fs::write(directory.join(name), text.join("---\n")).unwrap();
}

#[tokio::test]
async fn static_policies_run_first_and_guard_stored_ones() {
    let [validating, mutating] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let guarded = ["configmaps", "validatingadmissionpolicies"];
    write(validating.path(), "a.YML", &policy(NAME, &guarded, "object.metadata.name != 'bad'"));
    std::fs::write(validating.path().join("a.yaml.bak"), "{").unwrap();
    std::fs::create_dir(validating.path().join("old.yaml")).unwrap();
    let mutation = json!({"patchType": "ApplyConfiguration",
        "applyConfiguration": {"expression": "Object{data: {'from': 'manifest'}}"}});
    let spec = json!({"matchConstraints": {"resourceRules": rules(&["configmaps"])}, "mutations": [mutation],
        "reinvocationPolicy": "Never"});
    write(mutating.path(), "a.yaml", &[object("MutatingAdmissionPolicy", NAME, "spec", spec)]);
    write(
        mutating.path(),
        "b.yaml",
        &[object("MutatingAdmissionPolicyBinding", NAME, "spec", json!({"policyName": NAME}))],
    );
    let w =
        world(&[(VALIDATING_POLICY, validating.path()), ("MutatingAdmissionPolicy", mutating.path())]).await;
    assert_eq!(w.post(MAPS, config_map("good", &[])).await.ok()["data"]["from"], "manifest");
    let policies = format!("{GROUP}/validatingadmissionpolicies");
    assert_eq!(w.get(&policies).await.ok()["items"], json!([]));

    let [stored, binding] = policy("0-first-by-name", &guarded, "false");
    w.post(&policies, stored).await.ok();
    w.post(&format!("{GROUP}/validatingadmissionpolicybindings"), binding).await.ok();
    assert!(w.post(MAPS, config_map("bad", &[])).await.fault().2.contains(NAME));
    assert!(w.post(MAPS, config_map("other", &[])).await.fault().2.contains("0-first-by-name"));
    let named = |name| policy(name, &guarded, "true")[0].clone();
    assert!(w.post(&policies, named("bad")).await.fault().2.contains(NAME));
    w.post(&policies, named("other")).await.ok();
}

#[tokio::test]
async fn static_webhooks_run_first_and_guard_stored_ones() {
    let hooks = Hooks::new(|_, _| Reply::Response(json!({"allowed": true}))).await;
    let [validating, mutating] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    write(validating.path(), "a.yaml", &[webhooks("Validating", NAME, hooks.url("validate"))]);
    write(mutating.path(), "a.yaml", &[webhooks("Mutating", NAME, hooks.url("mutate"))]);
    let w = world(&[
        ("ValidatingAdmissionWebhook", validating.path()),
        ("MutatingAdmissionWebhook", mutating.path()),
    ])
    .await;
    let called = || Vec::from_iter(hooks.requests().into_iter().map(|(path, _)| path));
    let stored = format!("{GROUP}/mutatingwebhookconfigurations");
    w.post(&stored, webhooks("Mutating", "0-first-by-name", hooks.url("stored"))).await.ok();
    assert_eq!(called(), ["mutate", "validate"]);
    w.post(MAPS, config_map("a", &[])).await.ok();
    assert_eq!(called(), ["mutate", "stored", "validate"]);
    w.post(&stored, webhooks("Mutating", "second", hooks.url("stored"))).await.ok();
    assert_eq!(called(), ["mutate", "validate"]);
}

#[tokio::test]
async fn a_directory_is_reloaded_as_a_whole_or_not_at_all() {
    let directory = tempfile::tempdir().unwrap();
    let w = world(&[(VALIDATING_POLICY, directory.path())]).await;
    let reload = || w.server.admission.reload_static_manifests(jiff::Timestamp::UNIX_EPOCH);
    // From the third time on, this is answered from the cache of no-op applies.
    let apply = async || {
        let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}}).to_string();
        let yaml = [("content-type", "application/apply-patch+yaml")];
        w.send("PATCH", &format!("{MAPS}/a?fieldManager=m"), &yaml, map.into()).await.code
    };
    assert_eq!([apply().await, apply().await, apply().await], [201, 200, 200]);
    write(directory.path(), "a.yaml", &policy(NAME, &["configmaps"], "false"));
    assert_eq!((reload(), reload(), apply().await), (vec![], vec![], 422));

    std::fs::remove_file(directory.path().join("a.yaml")).unwrap();
    std::fs::write(directory.path().join("b.yaml"), "kind: [").unwrap();
    assert!(reload()[0].contains("b.yaml: "));
    assert_eq!(apply().await, 422);
    std::fs::remove_file(directory.path().join("b.yaml")).unwrap();
    assert_eq!((reload(), apply().await), (vec![], 200));

    let prefix = "apiserver_manifest_admission_config_controller";
    for (metric, label, expected) in [
        ("automatic_reloads_total", " status=success", 3.0),
        ("automatic_reloads_total", " status=failure", 1.0),
        ("last_config_info", "", 1.0),
    ] {
        let labels = format!("plugin={VALIDATING_POLICY}{label}");
        assert_eq!(sum(&w, &format!("{prefix}_{metric}"), &labels).await, expected, "{metric}{label}");
    }
}

#[tokio::test]
async fn a_running_server_notices_a_new_file() {
    let directory = tempfile::tempdir().unwrap();
    let w = world(&[(VALIDATING_POLICY, directory.path())]).await;
    tokio::spawn(apiserver::admission::static_manifests::follow(w.server.clone()));
    for (expression, code) in [("false", 422), ("true", 201)] {
        write(directory.path(), "a.yaml", &policy(NAME, &["configmaps"], expression));
        let applied = async {
            while w.post(&format!("{MAPS}?dryRun=All"), config_map("a", &[])).await.code != code {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(120), applied).await.expect("a reload");
    }
}

#[test]
fn the_server_does_not_start_without_its_manifests() {
    let directory = tempfile::tempdir().unwrap();
    let error = |path: &Path, gates: Gates| chain(&[(VALIDATING_POLICY, path)], &gates).err().unwrap();
    assert!(error(&directory.path().join("missing"), Gates::default()).contains("missing: No such file"));
    let why = error(directory.path(), Gates::emulating(Release::OLDEST));
    assert!(
        why.ends_with("requires the ManifestBasedAdmissionControlConfig feature gate to be enabled"),
        "{why}"
    );
    write(directory.path(), "a.yaml", &policy("plain", &["configmaps"], "true"));
    assert!(
        error(directory.path(), Gates::default()).contains("a.yaml: ValidatingAdmissionPolicy \"plain\"")
    );
}

#[tokio::test]
async fn the_api_creates_no_static_names_but_keeps_those_that_exist() {
    let mut w = World::new().await;
    let [policy, binding] = policy(NAME, &["secrets"], "true");
    let hook = webhooks("Validating", NAME, json!({"url": "https://127.0.0.1:1"}));
    let all = [
        ("admissionpolicies", policy),
        ("admissionpolicybindings", binding),
        ("webhookconfigurations", hook),
    ]
    .map(|(plural, object)| (format!("{GROUP}/validating{plural}"), object));
    for (path, object) in &all {
        let (code, _, why) = w.post(path, object.clone()).await.fault();
        assert!(
            code == 422 && why.contains("are reserved for static manifest-based configurations"),
            "{why}"
        );
    }
    let gates = Gates::emulating(Release::OLDEST);
    let older = w.another(Config { gates, ..Config::new(authentication::Config::default()) });
    let newer = std::mem::replace(&mut w.server, older);
    for (path, object) in &all {
        let created = w.post(path, object.clone()).await;
        assert!(created.code == 201 && created.headers.contains_key("warning"), "{}", created.text);
    }
    w.server = newer;
    for (path, _) in &all {
        w.patch("merge", &format!("{path}/{NAME}"), json!({"metadata": {"labels": {"a": "b"}}})).await.ok();
    }
}
