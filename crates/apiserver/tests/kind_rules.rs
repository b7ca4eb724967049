//! Tests of single kinds' rules that need a server: those that follow a feature gate or the API version.

use tree::{Value, json};

use crate::gates::cluster;
use crate::world::World;

const PODS: &str = "/api/v1/namespaces/default/pods";

/// Checks that everything in `expected` is in `actual`.
#[track_caller]
fn assert_contains(actual: &Value, expected: &Value) {
    match expected {
        Value::Object(fields) => {
            fields.iter().for_each(|(name, value)| assert_contains(&actual[name.as_str()], value))
        }
        _ => assert_eq!(actual, expected),
    }
}

/// The steps of upstream's conformance test for a kind: each change by update and by each type of patch, on an
/// object that was just created, and then a delete of the collection. `status` may be null.
pub async fn check_operations(w: &World, collection: &str, object: Value, change: Value, status: Value) {
    let steps = [("", change), ("/status", status)].into_iter().filter(|(_, change)| !change.is_null());
    for (subresource, change) in steps {
        for how in ["update", "merge", "strategic-merge", "json", "apply"] {
            let created = w.post(&format!("{collection}?fieldValidation=Strict"), object.clone()).await.ok();
            assert_contains(&created, &object);
            let name = created["metadata"]["name"].as_str().unwrap();
            let path = format!("{collection}/{name}{subresource}?fieldValidation=Strict");
            let merged = |base: Value| apimachinery::patch::merge::apply(base, change.clone()).unwrap();
            let changed = match how {
                "update" => w.put(&path, merged(created.clone())).await,
                "json" => {
                    let whole = merged(created.clone());
                    let parts = change.as_object().unwrap().keys();
                    let add = parts.map(|part| json!({"op": "add", "path": format!("/{part}"), "value": whole[part.as_str()]}));
                    w.patch(how, &path, add.collect()).await
                }
                "apply" => {
                    let body = merged(
                        json!({"apiVersion": created["apiVersion"], "kind": created["kind"], "metadata": {"name": name}}),
                    );
                    let headers = [("content-type", "application/apply-patch+yaml")];
                    w.send(
                        "PATCH",
                        &format!("{path}&fieldManager=m&force=true"),
                        &headers,
                        body.to_string().into_bytes(),
                    )
                    .await
                }
                _ => w.patch(how, &path, change.clone()).await,
            };
            let changed = changed.ok();
            assert_contains(&changed, &change);
            assert_eq!(w.get(&path).await.ok(), changed, "{how} {subresource}");
            assert_eq!(w.get(collection).await.ok()["items"][0]["spec"], changed["spec"]);
            w.delete(collection).await.ok();
            assert_eq!(w.get(&path).await.code, 404);
        }
    }
}

fn taint_rule() -> Value {
    json!({"metadata": {"name": "r"}, "spec": {"taint": {"key": "testing", "effect": "None"}}})
}

#[tokio::test]
async fn bundles_taint_rules_and_migrations_are_served_as_v1() {
    let w = cluster("", "").await;
    let status = json!({"status": {"conditions": [{"type": "Test", "status": "True", "reason": "R", "message": "m",
        "lastTransitionTime": "2026-01-01T00:00:00Z"}]}});
    let change = json!({"spec": {"taint": {"effect": "NoExecute"}}});
    check_operations(&w, "/apis/resource.k8s.io/v1/devicetaintrules", taint_rule(), change, status.clone())
        .await;

    let migration =
        json!({"metadata": {"name": "m"}, "spec": {"resource": {"group": "", "resource": "foo"}}});
    let label = json!({"metadata": {"labels": {"a": "b"}}});
    check_operations(
        &w,
        "/apis/storagemigration.k8s.io/v1/storageversionmigrations",
        migration,
        label,
        status,
    )
    .await;

    let bundle = || {
        let mut params = rcgen::CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        json!({"metadata": {"name": "b"}, "spec": {"trustBundle": params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().pem()}})
    };
    check_operations(&w, "/apis/certificates.k8s.io/v1/clustertrustbundles", bundle(), bundle(), Value::Null)
        .await;
}

#[tokio::test]
async fn a_taint_rule_is_stricter_in_v1() {
    let w = cluster("", "resource.k8s.io/v1beta2").await;
    for (version, unconditional_update, deleted) in
        [("v1", 422, "Status"), ("v1beta2", 200, "DeviceTaintRule")]
    {
        let rules = format!("/apis/resource.k8s.io/{version}/devicetaintrules");
        w.post(&rules, taint_rule()).await.ok();
        assert_eq!(w.put(&format!("{rules}/r"), taint_rule()).await.code, unconditional_update);
        assert_eq!(w.delete(&format!("{rules}/r")).await.ok()["kind"], deleted);
    }
}

#[tokio::test]
async fn autoscalers_follow_their_gates() {
    for on in [true, false] {
        let w = cluster(&format!("HPAGeneration={on},HPAScaleToZero={on}"), "").await;
        let path = |version: &str| {
            format!("/apis/autoscaling/{version}/namespaces/default/horizontalpodautoscalers")
        };
        let metric = json!({"type": "External", "external": {"metric": {"name": "m"}, "target": {"type": "Value", "value": "1"}}});
        let spec = json!({"scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"}, "maxReplicas": 3, "metrics": [metric]});
        let created = w.post(&path("v2"), json!({"metadata": {"name": "h"}, "spec": spec})).await.ok();
        assert_eq!(created["metadata"]["generation"].as_i64(), on.then_some(1));
        let status = |generation: i64| json!({"status": {"conditions": [{"type": "AbleToScale", "status": "True", "observedGeneration": generation}]}});
        assert_eq!(w.patch("merge", &(path("v2") + "/h/status"), status(-1)).await.code, 422);
        for (version, rest, patch, generation) in [
            ("v2", "/h/status", status(1), 1),
            ("v1", "/h", json!({"metadata": {"labels": {"a": "b"}}}), 1),
            ("v1", "/h", json!({"spec": {"maxReplicas": 4}}), 2),
            ("v2", "/h", json!({"spec": {"maxReplicas": 5}}), 3),
        ] {
            let patched = w.patch("merge", &(path(version) + rest), patch).await.ok();
            assert_eq!(patched["metadata"]["generation"].as_i64(), on.then_some(generation));
        }
        assert_eq!(
            w.get(&(path("v2") + "/h")).await.ok()["status"]["conditions"][0]["observedGeneration"],
            1
        );
        let to_zero = w.patch("merge", &(path("v2") + "/h"), json!({"spec": {"minReplicas": 0}})).await;
        assert_eq!(to_zero.code, if on { 200 } else { 422 });
    }
}

#[tokio::test]
async fn pod_level_resources_are_defaulted_after_admission() {
    for (on, expect) in [
        (true, json!({"limits": {"cpu": "4"}, "requests": {"cpu": "1"}})),
        (false, json!({"limits": {"cpu": "4"}, "requests": {"cpu": "4"}})),
    ] {
        let w = cluster(&format!("PodLevelResourcesFixDefaulting={on}"), "").await;
        w.post("/api/v1/namespaces/default/serviceaccounts", json!({"metadata": {"name": "default"}}))
            .await
            .ok();
        let range = json!({"metadata": {"name": "l"}, "spec": {"limits": [{"type": "Container", "defaultRequest": {"cpu": "1"}}]}});
        w.post("/api/v1/namespaces/default/limitranges", range).await.ok();
        let spec =
            json!({"resources": {"limits": {"cpu": "4"}}, "containers": [{"name": "c", "image": "i"}]});
        let pod = w.post(PODS, json!({"metadata": {"name": "p"}, "spec": spec})).await.ok();
        assert_eq!(pod["spec"]["resources"], expect);
        // A client that does not know the field omits it.
        let omitted = w.patch("merge", &format!("{PODS}/p"), json!({"spec": {"resources": null}})).await;
        assert_eq!(omitted.code, if on { 200 } else { 422 });
        assert_eq!(w.get(&format!("{PODS}/p")).await.ok()["spec"]["resources"], expect);
    }
}

#[tokio::test]
async fn stateful_sets_follow_their_gates() {
    const SETS: &str = "/apis/apps/v1/namespaces/default/statefulsets";
    for on in [true, false] {
        let w = cluster(&format!("MaxUnavailableStatefulSet={on}"), "").await;
        let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
        let set = json!({"metadata": {"name": "s"}, "spec": {"selector": {"matchLabels": {"a": "b"}}, "template": template}});
        let created = w.post(SETS, set).await.ok();
        assert_eq!(
            created["spec"]["updateStrategy"]["rollingUpdate"]["maxUnavailable"].as_i64(),
            on.then_some(1)
        );
        let recreate = json!({"spec": {"updateStrategy": {"type": "Recreate", "rollingUpdate": null}}});
        let message = w.patch("merge", &format!("{SETS}/s"), recreate).await.fault().2;
        assert!(message.ends_with("must be 'RollingUpdate' or 'OnDelete'"), "{message}");
    }
}

#[tokio::test]
async fn only_the_effective_default_storage_class_is_marked() {
    const CLASSES: &str = "/apis/storage.k8s.io/v1/storageclasses";
    let w = World::new().await;
    for (name, is_default, seconds_later) in
        [("a", "true", 0), ("c", "true", 1), ("b", "true", 0), ("d", "false", 1)]
    {
        w.advance(seconds_later);
        let annotations = json!({"storageclass.kubernetes.io/is-default-class": is_default});
        w.post(CLASSES, json!({"metadata": {"name": name, "annotations": annotations}, "provisioner": "p"}))
            .await
            .ok();
    }
    let table = w
        .send("GET", CLASSES, &[("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")], Vec::new())
        .await
        .ok();
    let names: Value = table["rows"].as_array().unwrap().iter().map(|row| row["cells"][0].clone()).collect();
    assert_eq!(names, json!(["a", "b (default)", "c", "d"]));
}

#[tokio::test]
async fn slices_are_selected_by_pool() {
    const SLICES: &str = "/apis/resource.k8s.io/v1/resourceslices";
    let w = World::new().await;
    for pool in ["a", "b"] {
        let spec = json!({"driver": "d.example.com", "allNodes": true, "pool": {"name": pool, "resourceSliceCount": 1}});
        w.post(SLICES, json!({"metadata": {"name": pool}, "spec": spec})).await.ok();
    }
    let found = w.get(&format!("{SLICES}?fieldSelector=spec.pool.name=b")).await.ok();
    let names: Value =
        found["items"].as_array().unwrap().iter().map(|slice| slice["metadata"]["name"].clone()).collect();
    assert_eq!(names, json!(["b"]));
}

#[tokio::test]
async fn requests_for_disabled_features_are_refused_or_dropped() {
    let w = cluster("", "").await;
    w.post("/api/v1/namespaces/default/serviceaccounts", json!({"metadata": {"name": "a"}})).await.ok();
    let token = async |spec: Value| {
        w.post("/api/v1/namespaces/default/serviceaccounts/a/token", json!({"spec": spec})).await.fault()
    };
    let attestations = json!({"admissionReviewAPIGroups": ["apps"]});
    assert_eq!(token(json!({"attestations": attestations})).await.0, 422);
    let webhook = json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": "MutatingWebhookConfiguration", "name": "w"});
    let message =
        token(json!({"audiences": ["a"], "attestations": attestations, "boundObjectRef": webhook})).await.2;
    assert!(message.ends_with("(feature gate APIServerWebhookAuthenticationToken is disabled)"), "{message}");

    const NODES: &str = "/apis/storage.k8s.io/v1/csinodes";
    let created = w.post(NODES, json!({"metadata": {"name": "n"}, "spec": {"drivers": []}})).await.ok();
    let health = json!({"metadata": {"labels": {"a": "b"}}, "status": {"storageHealth": [{"name": "d"}]}});
    let patched = w.patch("merge", &format!("{NODES}/n/status"), health).await.ok();
    assert_eq!((&patched["status"], &patched["metadata"]["labels"]), (&created["status"], &Value::Null));
}

#[tokio::test]
async fn a_binding_names_a_valid_node() {
    let w = World::new().await;
    w.post(PODS, json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i"}]}}))
        .await
        .ok();
    let binding = json!({"metadata": {"name": "p"}, "target": {"name": "A_B"}});
    let message = w.post(&format!("{PODS}/p/binding"), binding).await.fault().2;
    assert!(message.starts_with("target.name: Invalid value"), "{message}");
}

#[tokio::test]
async fn a_pod_group_gets_its_priority_and_can_grow() {
    let w = cluster("GenericWorkload=true", "scheduling.k8s.io/v1beta1,scheduling.k8s.io/v1alpha3").await;
    let class = json!({"metadata": {"name": "usual"}, "value": 5, "globalDefault": true});
    w.post("/apis/scheduling.k8s.io/v1/priorityclasses", class).await.ok();
    let groups = |version: &str| format!("/apis/scheduling.k8s.io/{version}/namespaces/default/podgroups");
    let mut group = json!({"metadata": {"name": "g"}, "spec": {"schedulingPolicy": {"gang": {"minCount": 2}},
        "workloadRef": {"workloadName": "missing", "templateName": "t"}, "priority": 6}});
    assert_eq!(w.post(&groups("v1alpha3"), group.clone()).await.code, 403);
    group["spec"]["priority"] = Value::Null;
    let created = w.post(&groups("v1alpha3"), group).await.ok();
    assert_contains(
        &created,
        &json!({"metadata": {"finalizers": ["scheduling.k8s.io/podgroup-protection"]},
        "spec": {"priority": 5, "priorityClassName": "usual", "disruptionMode": {"single": {}}}}),
    );
    let grow = json!({"spec": {"schedulingPolicy": {"gang": {"minCount": 3}}}});
    assert_contains(&w.patch("merge", &(groups("v1beta1") + "/g"), grow.clone()).await.ok(), &grow);
}
