//! Tests of five admission plugins that are off by default, each configured as an administrator would. The
//! expected results are those of upstream's server.

use apiserver::admission::{Chain, configuration::Configuration};
use apiserver::authentication;
use apiserver::server::Config;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use tree::{Value, json};

use crate::external_auth::MockServer;
use crate::world::World;

fn read(text: &Value) -> Result<Configuration, String> {
    let mut configuration = Configuration::default();
    configuration
        .read(&text.to_string(), |_| true, |name| Err(format!("no {name}")))
        .map_err(|error| error.to_string())?;
    Ok(configuration)
}

fn file(plugin: &str, configuration: Value) -> Value {
    json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AdmissionConfiguration",
        "plugins": [{"name": plugin, "configuration": configuration}]})
}

fn world(plugin: &str, file: &Value) -> World {
    let admission =
        Chain::new(&[plugin], &["ServiceAccount", "DefaultTolerationSeconds"], read(file).unwrap());
    World::with(Config { admission, ..Config::new(authentication::Config::default()) })
}

async fn namespace(w: &World, name: &str, annotations: Value) {
    w.post("/api/v1/namespaces", json!({"metadata": {"name": name, "annotations": annotations}})).await.ok();
}

/// A field of the pod's spec as it would be stored, or the code of the rejection.
async fn pod(w: &World, namespace: &str, mut spec: Value, field: &str) -> Result<Value, u16> {
    if spec.get("containers").is_none() {
        spec["containers"] = json!([{"name": "c", "image": "i"}]);
    }
    let path = format!("/api/v1/namespaces/{namespace}/pods?dryRun=All");
    let response = w.post(&path, json!({"metadata": {"name": "p"}, "spec": spec})).await;
    if response.code == 201 { Ok(response.json()["spec"][field].clone()) } else { Err(response.code) }
}

#[tokio::test]
async fn namespace_auto_provision() {
    let w = world("NamespaceAutoProvision", &file("NamespaceAutoProvision", Value::Null));
    let map = || json!({"metadata": {"name": "a"}});
    assert_eq!(w.post("/api/v1/namespaces/new/configmaps?dryRun=All", map()).await.code, 404);
    let (first, second) = tokio::join!(
        w.post("/api/v1/namespaces/new/configmaps", map()),
        w.post("/api/v1/namespaces/new/secrets", map())
    );
    assert_eq!((first.code, second.code), (201, 201));
    assert_eq!(w.get("/api/v1/namespaces/new").await.ok()["status"]["phase"], "Active");
    assert_eq!(w.post("/api/v1/namespaces/No/configmaps", map()).await.code, 403);
}

#[tokio::test]
async fn pod_node_selector() {
    const KEY: &str = "scheduler.alpha.kubernetes.io/node-selector";
    // The legacy file format, from before AdmissionConfiguration.
    let file = json!({"podNodeSelectorPluginConfig": {"clusterDefaultNodeSelector": "pool=common", "fenced": "pool=common, disk=ssd"}});
    let w = world("PodNodeSelector", &file);
    for (name, annotations) in [
        ("plain", json!({})),
        ("fenced", json!({})),
        ("own", json!({KEY: "pool = own"})),
        ("free", json!({KEY: ""})),
        ("broken", json!({KEY: "a"})),
    ] {
        namespace(&w, name, annotations).await;
    }
    for (namespace, selector, expect) in [
        ("plain", json!({"a": "b"}), Ok(json!({"a": "b", "pool": "common"}))),
        ("plain", json!({"pool": "own"}), Err(403)),
        ("own", Value::Null, Ok(json!({"pool": "own"}))),
        ("free", Value::Null, Ok(Value::Null)),
        ("fenced", json!({"disk": "ssd"}), Ok(json!({"disk": "ssd", "pool": "common"}))),
        ("fenced", json!({"disk": "tape"}), Err(403)),
        ("fenced", json!({"a": "b"}), Err(403)),
        ("broken", Value::Null, Err(500)),
    ] {
        assert_eq!(
            pod(&w, namespace, json!({"nodeSelector": selector}), "nodeSelector").await,
            expect,
            "{namespace}"
        );
    }
}

#[tokio::test]
async fn pod_toleration_restriction() {
    const DEFAULTS: &str = "scheduler.alpha.kubernetes.io/defaultTolerations";
    const ALLOWED: &str = "scheduler.alpha.kubernetes.io/tolerationsWhitelist";
    let any = |key: &str| json!({"key": key, "operator": "Exists"});
    let one = |key: &str| json!({"key": key, "operator": "Equal", "value": "1"});
    let pressure =
        json!({"key": "node.kubernetes.io/memory-pressure", "operator": "Exists", "effect": "NoSchedule"});
    let configuration = json!({"apiVersion": "podtolerationrestriction.admission.k8s.io/v1alpha1", "kind": "Configuration",
        "default": [one("a")], "whitelist": [any("a"), any("b")]});
    let w = world("PodTolerationRestriction", &file("PodTolerationRestriction", configuration));
    namespace(&w, "plain", json!({})).await;
    namespace(&w, "free", json!({DEFAULTS: "", ALLOWED: ""})).await;
    namespace(&w, "own", json!({DEFAULTS: r#"[{"key":"c","operator":"Exists","value":""}]"#, ALLOWED: json!([any("c")]).to_string()})).await;
    let asks = json!([{"name": "c", "image": "i", "resources": {"requests": {"cpu": "1"}}}]);
    for (namespace, spec, expect) in [
        ("plain", json!({"tolerations": [one("b")]}), Ok(json!([one("b"), one("a")]))),
        ("plain", json!({"tolerations": [any("a")]}), Ok(json!([any("a")]))),
        ("plain", json!({"tolerations": [one("c")]}), Err(500)),
        ("plain", json!({"containers": asks}), Err(500)),
        ("free", json!({"containers": asks, "tolerations": [one("c")]}), Ok(json!([one("c"), pressure]))),
        ("own", json!({}), Ok(json!([any("c")]))),
        ("own", json!({"tolerations": [one("a")]}), Err(500)),
    ] {
        assert_eq!(pod(&w, namespace, spec.clone(), "tolerations").await, expect, "{namespace} {spec}");
    }
}

fn limits(limits: Value) -> Value {
    let configuration = json!({"apiVersion": "eventratelimit.admission.k8s.io/v1alpha1", "kind": "Configuration", "limits": limits});
    file("EventRateLimit", configuration)
}

#[tokio::test]
async fn event_rate_limit() {
    let w = world("EventRateLimit", &limits(json!([{"type": "Namespace", "qps": 1, "burst": 1}])));
    let event = async |namespace: &str, query: &str| {
        let event = json!({"metadata": {"generateName": "e"}, "involvedObject": {"namespace": namespace}});
        w.post(&format!("/api/v1/namespaces/{namespace}/events{query}"), event).await
    };
    namespace(&w, "a", json!({})).await;
    namespace(&w, "b", json!({})).await;
    // Even on a slow machine, two events eventually arrive within a second.
    let mut refused = None;
    for _ in 0..50 {
        refused = refused.or(Some(event("a", "").await).filter(|response| response.code != 201));
    }
    let why = "Too many requests: limit reached on type Namespace for key a";
    assert_eq!(refused.unwrap().fault(), (429, "TooManyRequests".into(), why.into()));
    assert_eq!((event("a", "?dryRun=All").await.code, event("b", "").await.code), (201, 201));
}

#[tokio::test]
async fn an_event_that_is_applied_again_counts_again() {
    let w = world("EventRateLimit", &limits(json!([{"type": "Namespace", "qps": 1, "burst": 3}])));
    namespace(&w, "a", json!({})).await;
    let event = json!({"apiVersion": "v1", "kind": "Event", "metadata": {"name": "e"}, "involvedObject": {"namespace": "a"}});
    let path = "/api/v1/namespaces/a/events/e?fieldManager=m";
    let content = [("content-type", "application/apply-patch+yaml")];
    let mut codes = Vec::new();
    for _ in 0..50 {
        codes.push(w.send("PATCH", path, &content, event.to_string().into_bytes()).await.code);
    }
    assert!(codes.starts_with(&[201, 200]) && codes.contains(&429), "{codes:?}");
}

#[tokio::test]
async fn image_policy_webhook() {
    let backend = MockServer::new().await;
    let kubeconfig = tempfile::NamedTempFile::new().unwrap();
    let cluster = json!({"server": format!("{}/images", backend.url), "certificate-authority-data": STANDARD.encode(&backend.pem)});
    let access = json!({"clusters": [{"name": "c", "cluster": cluster}], "users": [{"name": "u", "user": {}}],
        "contexts": [{"name": "x", "context": {"cluster": "c", "user": "u"}}], "current-context": "x"});
    std::fs::write(&kubeconfig, access.to_string()).unwrap();
    for fails_open in [false, true] {
        let policy =
            json!({"imagePolicy": {"kubeConfigFile": kubeconfig.path(), "defaultAllow": fails_open}});
        let w = world("ImagePolicyWebhook", &file("ImagePolicyWebhook", policy));
        namespace(&w, "n", json!({})).await;
        let spec = |image: &str| json!({"initContainers": [{"name": "init", "image": image}]});
        // The code, and the number of backend calls.
        let ill = if fails_open { Ok(()) } else { Err(403) };
        for (seconds, image, expect) in [
            (0, "good", (Ok(()), 1)),
            (0, "bad", (Err(403), 1)),
            (0, "ill", (ill, 1)),
            (29, "bad", (Err(403), 0)),
            (2, "bad", (Err(403), 1)),
            (0, "good", (Ok(()), 0)),
        ] {
            w.advance(seconds);
            let got = pod(&w, "n", spec(image), "").await.map(drop);
            assert_eq!((got, backend.requests().len()), expect, "{image}");
        }
        let annotated = json!({"metadata": {"name": "p", "annotations": {"a.image-policy.k8s.io/b": "c", "d": "e"}},
            "spec": {"containers": [{"name": "c", "image": "bad"}]}});
        assert!(w.post("/api/v1/namespaces/n/pods", annotated).await.fault().2.ends_with(": it is bad"));
        let expect = json!({"containers": [{"image": "bad"}], "annotations": {"a.image-policy.k8s.io/b": "c"}, "namespace": "n"});
        assert_eq!(backend.requests()[0].1["spec"], expect);
        // A container that is added later is reviewed too.
        let good =
            json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "good"}]}});
        w.post("/api/v1/namespaces/n/pods", good).await.ok();
        let added = json!({"spec": {"ephemeralContainers": [{"name": "e", "image": "bad"}]}});
        let response =
            w.patch("strategic-merge", "/api/v1/namespaces/n/pods/p/ephemeralcontainers", added).await;
        assert_eq!((response.code, backend.requests().len()), (403, 2));
    }
}

#[test]
fn wrong_configurations() {
    let tolerations = json!({"apiVersion": "podtolerationrestriction.admission.k8s.io/v1alpha1", "kind": "Configuration",
        "whitelist": [{"operator": "Equal"}]});
    for (file, expect) in [
        (limits(json!([])), "limits: must not be empty"),
        (limits(json!([{"type": "Pod", "qps": 1, "burst": 1}])), "unknown variant `Pod`"),
        (limits(json!([{"type": "User", "qps": 0, "burst": 1}])), "nonzero"),
        (file("PodTolerationRestriction", tolerations), "whitelist[0].operator"),
        (json!({"podNodeSelectorPluginConfig": {"n": "a=b=c"}}), "n: invalid selector"),
        (json!({"imagePolicy": {"denyTTL": 1801}}), "denyTTL is 1801"),
        (json!({"imagePolicy": {"kubeConfigFile": "/nowhere"}}), "/nowhere"),
    ] {
        let why = read(&file).err().unwrap_or_default();
        assert!(why.contains(expect), "{why}, not {expect}");
    }
}

#[tokio::test]
async fn an_owner_of_a_custom_kind_may_be_blocked() {
    let mut config = crate::access::config(true);
    config.admission = Chain::new(&["OwnerReferencesPermissionEnforcement"], &[], Configuration::default());
    let w = World::with(config);
    apiserver::bootstrap::run(&w.server).await.unwrap();
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}});
    let definition = json!({"metadata": {"name": "widgets.a.test"}, "spec": {"group": "a.test", "scope": "Namespaced",
        "names": {"plural": "widgets", "kind": "Widget"}, "versions": [version]}});
    w.post("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition).await.ok();
    crate::bootstrap::until(&w, "/apis/a.test/v1/widgets", |_| true).await;
    let rule = |group: &str, resource: &str, verb: &str| json!({"apiGroups": [group], "resources": [resource], "verbs": [verb]});
    crate::bypasses::let_jane(
        &w,
        json!([rule("", "configmaps", "*"), rule("a.test", "widgets/finalizers", "update")]),
    )
    .await;
    let owner = json!({"apiVersion": "a.test/v1", "kind": "Widget", "name": "w", "uid": "u", "blockOwnerDeletion": true});
    let (maps, map) = (
        "/api/v1/namespaces/default/configmaps",
        json!({"metadata": {"name": "m", "ownerReferences": [owner]}}),
    );
    w.server.call(crate::bypasses::jane(), http::Method::POST, maps, Some(&map)).await.unwrap();
}
