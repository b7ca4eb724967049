//! Tests of server-side apply and managed fields, based on upstream's `test/integration/apiserver/apply`.

use apiserver::request::UserInfo;
use apiserver::state::manager_conversions::Versions;
use apiserver::state::scope::{Scope, Warnings};
use tree::{List, Value, json};

use crate::world::{TestResponse, World};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const PODS: &str = "/api/v1/namespaces/default/pods";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const AUTOSCALERS: &str = "/apis/autoscaling/v1/namespaces/default/horizontalpodautoscalers";
const RULES: &str = "/apis/admissionregistration.k8s.io/v1/validatingadmission";

impl World {
    /// `manager` may be followed by more parameters: `m&force=true`.
    async fn apply(&self, path: &str, manager: &str, config: Value) -> TestResponse {
        self.apply_text(path, manager, &config.to_string()).await
    }

    async fn apply_text(&self, path: &str, manager: &str, text: &str) -> TestResponse {
        let path = format!("{path}?fieldManager={manager}");
        let content = [("content-type", "application/apply-patch+yaml")];
        self.send("PATCH", &path, &content, text.as_bytes().to_vec()).await
    }

    /// A policy that no Deployment meets, and a binding with this action.
    async fn bind_policy(&self, action: &str) {
        let spec = json!({"validations": [{"expression": "false"}], "matchConstraints": {"resourceRules": [
            {"apiGroups": ["apps"], "apiVersions": ["v1"], "operations": ["*"], "resources": ["deployments"]}]}});
        let binding = json!({"policyName": "p", "validationActions": [action]});
        for (plural, spec) in [("policies", spec), ("policybindings", binding)] {
            let rule = json!({"metadata": {"name": "p"}, "spec": spec});
            self.post(&format!("{RULES}{plural}"), rule).await.ok();
        }
    }

    async fn unbind_policy(&self) {
        self.delete(&format!("{RULES}policybindings/p")).await.ok();
    }

    /// Whether a no-op apply is cached if `meanwhile` runs between its admission and its response. A request
    /// cannot be paused there, so this repeats the handler's steps.
    async fn remembers_despite(&self, name: &str, meanwhile: impl Future<Output = ()>) -> bool {
        let (resource, options) = (api::resource("apps", "v1", "deployments").unwrap(), Default::default());
        let scope = Scope {
            server: &self.server,
            user: &UserInfo::loopback(),
            user_agent: "",
            verb: "patch",
            resource,
            subresource: "",
            kind: "Deployment",
            namespace: "default",
            name,
            warnings: &Warnings::default(),
            versions: &Versions::default(),
            trail: None,
            deadline: None,
        };
        let live = self.server.storage.get(resource, "default", name).unwrap().unwrap();
        let come = || scope.repeated(&options, b"{}", &live).unwrap();
        let first = come();
        let (outcome, _) = scope.apply(&options, &unchanged).await.unwrap();
        meanwhile.await;
        scope.remember(&first, &outcome);
        scope.cached_outcome(&come()).is_some()
    }
}

/// An update function that returns the object unchanged. It never fails.
fn unchanged<E>(old: Option<&Value>) -> Result<Value, E> {
    Ok(old.unwrap().clone())
}

fn map(name: &str, data: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": data})
}

fn deployment(name: &str, replicas: Option<i64>) -> Value {
    let mut config = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": {
        "selector": {"matchLabels": {"app": "x"}},
        "template": {"metadata": {"labels": {"app": "x"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}}}});
    if let Some(replicas) = replicas {
        config["spec"]["replicas"] = json!(replicas);
    }
    config
}

/// The managed fields, as `["Apply m scale", fields]`.
fn owners(object: &Value) -> Value {
    let list = object["metadata"]["managedFields"].as_array().cloned().unwrap_or_default();
    let one = |entry: &Value| {
        let text = |key: &str| entry[key].as_str().unwrap_or_default().to_owned();
        let who = [text("operation"), text("manager"), text("apiVersion"), text("subresource")];
        json!([who.join(" ").trim_end(), entry["fieldsV1"]])
    };
    list.iter().map(one).collect()
}

fn version(object: &Value) -> &str {
    object["metadata"]["resourceVersion"].as_str().unwrap_or_default()
}

#[tokio::test]
async fn one_object_and_several_appliers() {
    let world = World::new().await;
    let path = format!("{MAPS}/m");
    let data = |fields: Value| json!({"f:data": fields});
    let created = world.apply(&path, "a", map("m", json!({"x": "1", "y": "1"}))).await;
    assert_eq!(created.code, 201, "{}", created.text);
    let created = created.ok();
    assert_eq!(owners(&created), json!([["Apply a v1", data(json!({"f:x": {}, "f:y": {}}))]]));
    assert_eq!(created["metadata"]["managedFields"][0]["time"], "2023-11-14T22:13:20Z");
    world.advance(60);
    // Applying again is a no-op.
    let again = world.apply(&path, "a", map("m", json!({"x": "1", "y": "1"}))).await;
    assert_eq!((again.code, again.json()), (200, created.clone()));
    // The same in YAML, with the metadata that upstream's clients send.
    let yaml = "apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: m\n  creationTimestamp: null\ndata: {x: '1', 'y': '1'}\n";
    assert_eq!(world.apply_text(&path, "a", yaml).await.ok(), created);
    // A conflict, and then the same apply with force.
    let other = || map("m", json!({"x": "2", "z": "1"}));
    let refused = world.apply(&path, "b", other()).await;
    let (code, reason, message) = refused.fault();
    let expected = "Apply failed with 1 conflict: conflict with \"a\": .data.x";
    assert_eq!((code, reason.as_str(), message.as_str()), (409, "Conflict", expected));
    let cause =
        json!([{"reason": "FieldManagerConflict", "message": "conflict with \"a\"", "field": ".data.x"}]);
    assert_eq!(refused.json()["details"]["causes"], cause);
    let dry = world.apply(&path, "b&force=true&dryRun=All", other()).await.ok();
    assert_eq!(dry["data"], json!({"x": "2", "y": "1", "z": "1"}));
    assert_eq!(world.get(&path).await.ok(), created);
    let forced = world.apply(&path, "b&force=true", other()).await.ok();
    assert_eq!(forced["data"], json!({"x": "2", "y": "1", "z": "1"}));
    let both = json!([
        ["Apply a v1", data(json!({"f:y": {}}))],
        ["Apply b v1", data(json!({"f:x": {}, "f:z": {}}))]
    ]);
    assert_eq!(owners(&forced), both);
    // Omitted fields are removed, and finally all of them.
    let less = world.apply(&path, "b", map("m", json!({"z": "1"}))).await.ok();
    assert_eq!(less["data"], json!({"y": "1", "z": "1"}));
    let bare = json!({"apiVersion": "v1", "kind": "ConfigMap"});
    world.apply(&path, "b", bare.clone()).await.ok();
    let none = world.apply(&path, "a", bare).await.ok();
    assert_eq!((none.get("data"), owners(&none)), (None, json!([])));
    // From now on no fields are tracked until the next apply.
    let patched = world.patch("merge", &path, json!({"data": {"p": "1"}})).await.ok();
    assert_eq!(owners(&patched), json!([]));
    let tracked = world.apply(&path, "a", map("m", json!({"q": "1"}))).await.ok();
    let before = ["Update before-first-apply v1", "Apply a v1"];
    assert_eq!((&owners(&tracked)[1][0], &owners(&tracked)[0][0]), (&json!(before[0]), &json!(before[1])));
}

/// A no-op apply is cached, and the entry is dropped as soon as anything could change the result.
#[tokio::test]
async fn the_same_again() {
    let world = World::new().await;
    let path = format!("{DEPLOYMENTS}/d");
    let again = async |manager: &str| {
        let mut responses = Vec::new();
        for _ in 0..4 {
            let response = world.apply(&path, manager, deployment("d", Some(1))).await;
            let warned = response.headers.contains_key("warning");
            responses.push((response.code, warned, response.json()));
        }
        assert!(responses.iter().skip(1).all(|response| *response == responses[1]), "{responses:?}");
        responses.swap_remove(1)
    };
    let (_, warned, first) = again("a").await;
    assert!(!warned);
    assert_eq!(again("a&dryRun=All").await, (200, false, first.clone()));
    // The namespace starts to warn, and then stops.
    for (level, warns) in [("restricted", true), ("privileged", false)] {
        let labels = json!({"metadata": {"labels": {"pod-security.kubernetes.io/warn": level}}});
        world.patch("merge", "/api/v1/namespaces/default", labels).await.ok();
        assert_eq!(again("a").await, (200, warns, first.clone()));
    }
    // Another manager applies the same, and then something else.
    assert_eq!(owners(&again("b").await.2).as_array().map(List::len), Some(2));
    assert_eq!(again("a").await.0, 200);
    world.apply(&path, "b&force=true", deployment("d", Some(2))).await.ok();
    assert_eq!(again("a").await.0, 409);
    assert_eq!(again("a&force=true").await.2["spec"]["replicas"], 1);
    // An admission policy is added and removed.
    world.bind_policy("Deny").await;
    assert_eq!(again("a").await.0, 422);
    world.unbind_policy().await;
    assert_eq!(again("a").await.0, 200);
}

/// Otherwise the next apply would bypass a policy that rejects it, or get a warning from a deleted one.
#[tokio::test]
async fn what_changes_during_an_apply_is_not_taken_for_seen() {
    let world = World::new().await;
    for name in ["a", "b", "c", "d"] {
        world.apply(&format!("{DEPLOYMENTS}/{name}"), "m", deployment(name, None)).await.ok();
    }
    let elsewhere = async { drop(world.post(MAPS, map("m", json!({}))).await.ok()) };
    assert!(world.remembers_despite("a", elsewhere).await);
    let labels = json!({"metadata": {"labels": {"pod-security.kubernetes.io/warn": "baseline"}}});
    let relabel = async { drop(world.patch("merge", "/api/v1/namespaces/default", labels).await.ok()) };
    assert!(!world.remembers_despite("b", relabel).await);
    assert!(!world.remembers_despite("c", world.bind_policy("Warn")).await);
    assert!(!world.remembers_despite("d", world.unbind_policy()).await);
}

#[tokio::test]
async fn a_taint_that_is_applied_again_has_the_time_of_that() {
    let world = World::new().await;
    let slice = json!({"apiVersion": "resource.k8s.io/v1", "kind": "ResourceSlice", "metadata": {"name": "s"}, "spec": {
        "driver": "d.example.com", "allNodes": true, "pool": {"name": "p", "generation": 1, "resourceSliceCount": 1},
        "devices": [{"name": "d", "taints": [{"key": "k", "effect": "NoSchedule"}]}]}});
    for (seconds, expect) in [(0, "13:20"), (0, "13:20"), (0, "13:20"), (60, "14:20")] {
        world.advance(seconds);
        let got = world.apply("/apis/resource.k8s.io/v1/resourceslices/s", "m", slice.clone()).await.ok();
        let added = &got["spec"]["devices"][0]["taints"][0]["timeAdded"];
        assert_eq!(added.as_str().unwrap(), format!("2023-11-14T22:{expect}Z"));
    }
}

#[tokio::test]
async fn requests_that_are_refused() {
    let world = World::new().await;
    let path = format!("{MAPS}/m");
    let check = |response: TestResponse, code: u16, expect: &str| {
        assert_eq!((response.fault().0, response.fault().2.as_str()), (code, expect));
    };
    let content = [("content-type", "application/apply-patch+yaml")];
    let nameless = world.send("PATCH", &path, &content, map("m", json!({})).to_string().into_bytes()).await;
    let required =
        "PatchOptions.meta.k8s.io \"\" is invalid: fieldManager: Required value: is required for apply patch";
    check(nameless, 422, required);
    let cbor = [("content-type", "application/apply-patch+cbor")];
    let cbor = world.send("PATCH", &format!("{path}?fieldManager=a"), &cbor, vec![0xa0]).await;
    check(cbor, 415, "415: Unsupported Media Type");
    let forced = world.patch("merge", &format!("{path}?force=true"), json!({})).await;
    let forbidden = "PatchOptions.meta.k8s.io \"\" is invalid: force: Forbidden: may not be specified for non-apply patch";
    check(forced, 422, forbidden);
    let mut unknown = map("m", json!({}));
    unknown["nope"] = json!(1);
    check(
        world.apply(&path, "a", unknown).await,
        500,
        "failed to create typed patch object (/m; /v1, Kind=ConfigMap): .nope: field not declared in schema",
    );
    let mut wrong = map("m", json!({}));
    wrong["apiVersion"] = json!("v2");
    check(world.apply(&path, "a", wrong).await, 400, "invalid object type: /v2, Kind=ConfigMap");
    let named = world.apply(&path, "a", map("n", json!({}))).await;
    check(named, 400, "the name of the object (n) does not match the name on the URL (m)");
    let mut uid = map("m", json!({}));
    uid["metadata"]["uid"] = json!("1-2-3");
    check(
        world.apply(&path, "a", uid).await,
        409,
        "Operation cannot be fulfilled on configmaps \"m\": uid mismatch: the provided object specified uid 1-2-3, and no \
         existing object was found",
    );
    assert_eq!(world.apply_text(&path, "a", "{a: ]").await.code, 400);
    assert_eq!(world.apply_text(&path, "a", "[]").await.code, 400);
    assert_eq!(
        world
            .apply(&format!("{PODS}/none/status"), "a", json!({"apiVersion": "v1", "kind": "Pod"}))
            .await
            .code,
        404
    );
    // Duplicate keys.
    let twice = "apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: m\ndata:\n  a: one\n  a: two\n";
    let strict = world.apply_text(&path, "a&fieldValidation=Strict", twice).await;
    let expected =
        "error converting YAML to JSON: yaml: unmarshal errors:\n  line 7: key \"a\" already set in map";
    check(strict, 400, &format!("error strict decoding patch: {expected}"));
    let warned = world.apply_text(&path, "a", twice).await;
    let header = warned.headers.get("warning").and_then(|h| h.to_str().ok()).unwrap_or_default().to_owned();
    assert_eq!(header, r#"299 - "line 7: key \"a\" already set in map""#);
    assert_eq!(warned.ok()["data"], json!({"a": "two"}));
}

#[tokio::test]
async fn lists_and_subresources() {
    let world = World::new().await;
    let path = format!("{DEPLOYMENTS}/d");
    let created = world.apply(&path, "a", deployment("d", Some(2))).await.ok();
    assert_eq!(created["spec"]["replicas"], 2);
    let again = world.apply(&path, "a", deployment("d", Some(2))).await.ok();
    assert_eq!(again, created);
    // Another manager adds a second container, and a port whose key has a default.
    let port = |more: Value| {
        let mut port = json!({"containerPort": 80});
        port.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "spec": {"template": {"spec": {"containers": [
            {"name": "c", "ports": [port]}, {"name": "d", "image": "i"}]}}}})
    };
    let added = world.apply(&path, "b", port(json!({"name": "foo"}))).await.ok();
    let names: Vec<&Value> = added["spec"]["template"]["spec"]["containers"]
        .as_array()
        .unwrap()
        .iter()
        .map(|c| &c["name"])
        .collect();
    assert_eq!(names, ["c", "d"]);
    let refused = world.apply(&path, "c", port(json!({"name": "bar", "protocol": "TCP"}))).await;
    let field = ".spec.template.spec.containers[name=\"c\"].ports[containerPort=80,protocol=\"TCP\"].name";
    assert_eq!(refused.fault().2, format!("Apply failed with 1 conflict: conflict with \"b\": {field}"));
    // The status is owned only by managers that write it through the subresource.
    let mut with_status = deployment("d", Some(2));
    with_status["status"] = json!({"observedGeneration": 7});
    let unchanged = world.apply(&path, "a", with_status.clone()).await.ok();
    assert_eq!(owners(&unchanged), owners(&added));
    let status = world.apply(&format!("{path}/status"), "s", with_status).await.ok();
    assert_eq!(status["status"]["observedGeneration"], 7);
    let entry =
        owners(&status).as_array().unwrap().iter().find(|e| e[0] == "Apply s apps/v1 status").cloned();
    assert_eq!(entry.unwrap()[1], json!({"f:status": {"f:observedGeneration": {}}}));
    // The scale subresource transfers ownership of the replicas.
    let scale = format!("{path}/scale");
    let config = |replicas: i64| json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "spec": {"replicas": replicas}});
    let refused = world.apply(&scale, "s", config(5)).await;
    assert_eq!(refused.fault().2, "Apply failed with 1 conflict: conflict with \"a\": .spec.replicas");
    let scaled = world.apply(&scale, "s&force=true", config(5)).await.ok();
    assert_eq!((&scaled["kind"], &scaled["spec"]["replicas"]), (&json!("Scale"), &json!(5)));
    let stolen = world.get(&path).await.ok();
    let replicas = |object: &Value| {
        let who = |e: &&Value| e[1]["f:spec"].get("f:replicas").is_some();
        owners(object).as_array().unwrap().iter().filter(who).map(|e| e[0].clone()).collect::<Vec<_>>()
    };
    assert_eq!(replicas(&stolen), ["Apply s apps/v1 scale"]);
    let taken =
        world.patch("merge", &format!("{scale}?fieldManager=u"), json!({"spec": {"replicas": 6}})).await;
    assert_eq!(taken.ok()["spec"]["replicas"], 6);
    assert_eq!(replicas(&world.get(&path).await.ok()), ["Update u apps/v1 scale"]);
    let refused = world.apply(&path, "a", deployment("d", Some(2))).await;
    let expected = "conflict with \"u\" with subresource \"scale\" using apps/v1: .spec.replicas";
    assert_eq!(refused.fault().2, format!("Apply failed with 1 conflict: {expected}"));
    // Zero replicas have no owner.
    world.patch("merge", &format!("{scale}?fieldManager=u"), json!({"spec": {"replicas": 0}})).await.ok();
    assert_eq!(replicas(&world.get(&path).await.ok()), Vec::<Value>::new());
    world.patch("merge", &format!("{path}?fieldManager=u"), json!({"spec": {"replicas": 6}})).await.ok();
    // The replicas are left to the manager that scales.
    let left = world.apply(&path, "a", deployment("d", None)).await.ok();
    assert_eq!(left["spec"]["replicas"], 6);
    // An omitted field returns to its default.
    let mut strategy = deployment("e", None);
    strategy["spec"]["strategy"] = json!({"type": "Recreate"});
    let path = format!("{DEPLOYMENTS}/e");
    assert_eq!(world.apply(&path, "a", strategy).await.ok()["spec"]["strategy"], json!({"type": "Recreate"}));
    let back = world.apply(&path, "a", deployment("e", None)).await.ok();
    assert_eq!(back["spec"]["strategy"]["type"], "RollingUpdate");
    assert_eq!(back["spec"]["strategy"]["rollingUpdate"]["maxSurge"], "25%");
}

#[tokio::test]
async fn owners_in_a_version_that_was_turned_on() {
    let mut config = crate::access::config(true);
    config.served =
        apiserver::runtime_config::ServedResources::parse("resource.k8s.io/v1beta1", &config.gates).unwrap();
    let world = World::with(config);
    apiserver::bootstrap::run(&world.server).await.unwrap();
    for (version, code) in [("v1beta1", 201), ("v1", 409)] {
        let class = json!({"apiVersion": format!("resource.k8s.io/{version}"), "kind": "DeviceClass",
            "metadata": {"name": "c", "labels": {"by": version}}, "spec": {}});
        let path = format!("/apis/resource.k8s.io/{version}/deviceclasses/c");
        assert_eq!(world.apply(&path, version, class).await.code, code);
    }
}

#[tokio::test]
async fn versions() {
    let world = World::new().await;
    let path = format!("{AUTOSCALERS}/h");
    let target = json!({"kind": "Deployment", "name": "d", "apiVersion": "apps/v1"});
    let config = |cpu: i64| {
        json!({"apiVersion": "autoscaling/v1", "kind": "HorizontalPodAutoscaler", "metadata": {"name": "h"},
            "spec": {"maxReplicas": 3, "scaleTargetRef": target, "targetCPUUtilizationPercentage": cpu}})
    };
    world.apply(&path, "a", config(50)).await.ok();
    let newer = path.replace("/v1/", "/v2/");
    let metrics = |cpu: i64| json!([{"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": cpu}}}]);
    let other = |cpu: i64| {
        json!({"apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler", "metadata": {"name": "h"},
            "spec": {"metrics": metrics(cpu)}})
    };
    let refused = world.apply(&newer, "b", other(60)).await;
    let expected = "Apply failed with 1 conflict: conflict with \"a\": .spec.targetCPUUtilizationPercentage";
    assert_eq!(refused.fault().2, expected);
    // The same manager keeps its fields in the other version, and drops those that it no longer applies.
    let moved = world
        .apply(
            &newer,
            "a",
            json!({"apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler",
        "metadata": {"name": "h"}, "spec": {"maxReplicas": 3, "scaleTargetRef": target, "minReplicas": 2}}),
        )
        .await;
    let moved = moved.ok();
    assert_eq!(owners(&moved)[0][0], "Apply a autoscaling/v2");
    assert_eq!(owners(&moved).as_array().unwrap().len(), 1);
    // Upstream keeps the 50: its conversion defaults the target, so the field does not appear to be removed.
    assert_eq!(
        moved["spec"]["metrics"][0]["resource"]["target"]["averageUtilization"], 80,
        "the default: {moved}"
    );
}

/// `[]` and `[{}]` clear the managed fields, with any kind of write.
#[tokio::test]
async fn forgetting_owners() {
    let world = World::new().await;
    let path = format!("{MAPS}/m");
    for reset in [json!([]), json!([{}])] {
        for way in ["merge", "strategic-merge", "json", "put", "yaml"] {
            world.apply(&path, "a", map("m", json!({"x": "1"}))).await.ok();
            let patch = json!({"metadata": {"managedFields": reset}});
            let response = match way {
                "json" => {
                    let operation =
                        json!([{"op": "replace", "path": "/metadata/managedFields", "value": reset}]);
                    world.patch("json", &path, operation).await
                }
                "put" | "yaml" => {
                    let mut object = world.get(&path).await.ok();
                    object["metadata"]["managedFields"] = reset.clone();
                    let content = [(
                        "content-type",
                        if way == "put" { "application/json" } else { "application/yaml" },
                    )];
                    world.send("PUT", &path, &content, object.to_string().into_bytes()).await
                }
                kind => world.patch(kind, &path, patch).await,
            };
            assert_eq!(owners(&response.ok()), json!([]), "{way} {reset}");
            world.delete(&path).await.ok();
        }
    }
    // But not through a subresource.
    let path = format!("{DEPLOYMENTS}/d");
    let created = world.apply(&path, "a", deployment("d", None)).await.ok();
    let patch = json!({"metadata": {"managedFields": [{}]}});
    let kept = world.patch("merge", &format!("{path}/status"), patch).await.ok();
    assert_eq!(owners(&kept), owners(&created));
    // An invalid list counts as absent.
    let broken = json!({"metadata": {"managedFields": [{"operation": "nope"}]}});
    assert_eq!(owners(&world.patch("merge", &path, broken).await.ok()), owners(&created));
}

/// Every kind of write records the fields that it changed, and a no-op records nothing.
#[tokio::test]
async fn writers_that_do_not_apply() {
    let world = World::new().await;
    let agent = |path: &str| format!("{path}?fieldManager=u");
    let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let created = world.post(&agent(PODS), pod).await.ok();
    let fields = json!({"f:spec": {"f:containers": {"k:{\"name\":\"c\"}": {
        ".": {}, "f:name": {}, "f:image": {}, "f:imagePullPolicy": {}, "f:resources": {},
        "f:terminationMessagePath": {}, "f:terminationMessagePolicy": {}}},
        "f:dnsPolicy": {}, "f:enableServiceLinks": {}, "f:restartPolicy": {}, "f:schedulerName": {},
        "f:securityContext": {}, "f:terminationGracePeriodSeconds": {}}});
    assert_eq!(owners(&created), json!([["Update u v1", fields]]));
    let path = format!("{PODS}/p");
    world.advance(60);
    let same = world.put(&path, created.clone()).await.ok();
    assert_eq!(version(&same), version(&created));
    let applied = world
        .apply(
            &path,
            "a",
            json!({"apiVersion": "v1", "kind": "Pod", "spec": {"containers": [
        {"name": "c", "image": "i"}]}}),
        )
        .await
        .ok();
    assert_ne!(version(&applied), version(&created), "there is one more owner");
    let patched = world
        .patch(
            "strategic-merge",
            &format!("{path}/status?fieldManager=k"),
            json!({"status": {
        "phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}}),
        )
        .await
        .ok();
    let entry =
        owners(&patched).as_array().unwrap().iter().find(|e| e[0] == "Update k v1 status").cloned().unwrap();
    assert!(
        entry[1]["f:status"]["f:conditions"]["k:{\"type\":\"Ready\"}"]["f:status"].is_object(),
        "{entry}"
    );
    // The status that a node is created with has no owner.
    let node = json!({"metadata": {"name": "n"}, "status": {"capacity": {"cpu": "1"}}});
    let node = world.post("/api/v1/nodes?fieldManager=kubelet", node).await.ok();
    assert_eq!((&node["status"]["capacity"]["cpu"], owners(&node)), (&json!("1"), json!([])));
    // A binding records nothing.
    let binding = json!({"metadata": {"name": "p"}, "target": {"name": "n"}});
    world.post(&format!("{path}/binding"), binding).await.ok();
    let bound = world.get(&path).await.ok();
    assert_eq!((&bound["spec"]["nodeName"], owners(&bound)), (&json!("n"), owners(&patched)));
}

#[tokio::test]
async fn warnings_follow_the_template_from_one_write_to_the_next() {
    let world = World::new().await;
    let path = format!("{DEPLOYMENTS}/d");
    let (dead, none) = (json!({"scheduler.alpha.kubernetes.io/critical-pod": ""}), json!({"a": "b"}));
    for (replicas, memory, annotations, expect) in [
        (1, "1m", &none, 1),
        (2, "1m", &none, 1),
        (3, "1m", &none, 1),
        (3, "1m", &none, 0),
        (3, "1m", &dead, 2),
        (3, "1m", &none, 1),
        (3, "1", &none, 0),
    ] {
        let mut config = deployment("d", Some(replicas));
        let template = &mut config["spec"]["template"];
        template["metadata"]["annotations"] = annotations.clone();
        template["spec"]["containers"][0]["resources"] = json!({"limits": {"memory": memory}});
        let response = world.apply(&path, "m", config).await;
        assert_eq!(
            response.headers.get_all("warning").iter().count(),
            expect,
            "{replicas} {memory} {annotations}"
        );
    }
}

/// State cached by one write does not change later responses: a server without it returns the same.
#[tokio::test]
async fn one_configuration_after_another() {
    let world = World::new().await;
    let path = format!("{DEPLOYMENTS}/d");
    let container = |name: &str| {
        let variables: List =
            (0..12).map(|n| json!({"name": format!("VARIABLE_{n}"), "value": name})).collect();
        json!({"name": name, "image": "i", "env": variables, "volumeMounts": [{"name": "v", "mountPath": "/v"}]})
    };
    let mut good = deployment("d", Some(1));
    good["spec"]["template"]["spec"] =
        json!({"containers": [container("a"), container("b")], "volumes": [{"name": "v", "emptyDir": {}}]});
    let pod = "/spec/template/spec";
    let mut names = (0..).map(|n| format!("fresh-{n}"));
    for (pointer, value, code) in [
        ("/spec/replicas".to_owned(), json!(1), 201),
        ("/spec/replicas".to_owned(), json!(2), 200),
        ("/spec/replicas".to_owned(), json!(0), 200),
        ("/spec/replicas".to_owned(), json!(-1), 422),
        ("/spec/replicas".to_owned(), json!("3"), 500),
        (format!("{pod}/containers/0/image"), json!("new"), 200),
        (format!("{pod}/containers/1/env/3/name"), json!("OTHER"), 200),
        (format!("{pod}/containers/1/env/3/name"), json!("VARIABLE_4"), 500),
        (format!("{pod}/containers/1/env/3/name"), json!("="), 422),
        (format!("{pod}/containers/1/env/3/name"), json!("="), 422),
        (format!("{pod}/volumes/0/name"), json!("w"), 422),
        (format!("{pod}/containers"), json!([container("b"), container("a")]), 200),
        (format!("{pod}/containers"), json!([container("b")]), 200),
        ("/spec/replicas".to_owned(), json!(5), 200),
    ] {
        let mut config = good.clone();
        *config.pointer_mut(&pointer).unwrap() = value;
        let response = world.apply(&path, "m", config.clone()).await;
        assert_eq!(response.code, code, "{pointer}: {}", response.text);
        let name = names.next().unwrap();
        config["metadata"]["name"] = name.as_str().into();
        let fresh = world.apply(&format!("{DEPLOYMENTS}/{name}"), "m", config).await;
        let summary = |object: Value| json!([object["spec"], owners(&object), object["details"]["causes"]]);
        assert_eq!(summary(response.json()), summary(fresh.json()), "{pointer}");
    }
    // Another manager's change in between is still seen.
    let image =
        json!([{"op": "replace", "path": "/spec/template/spec/containers/0/image", "value": "theirs"}]);
    world.patch("json", &format!("{path}?fieldManager=other"), image).await.ok();
    assert_eq!(world.apply(&path, "m", good.clone()).await.code, 409);
    let forced = world.apply(&path, "m&force=true", good).await.ok();
    assert_eq!(forced["spec"]["template"]["spec"]["containers"][0]["image"], "i");
}
