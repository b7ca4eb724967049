//! Tests of small behaviours by which a client could tell this server from upstream's
//! (docs/compatibility/api-server.md).

use tree::{Value, json};

use crate::world::World;

const CORE: &str = "/api/v1/namespaces/default";

fn template() -> Value {
    json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}})
}

fn claim() -> Value {
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    json!({"metadata": {"name": "data"}, "spec": spec})
}

#[tokio::test]
async fn claim_templates_say_what_they_are() {
    let w = World::new().await;
    let sets = "/apis/apps/v1/namespaces/default/statefulsets";
    let spec = json!({"selector": {"matchLabels": {"a": "b"}}, "template": template(), "volumeClaimTemplates": [claim()]});
    let set = json!({"metadata": {"name": "s"}, "spec": spec});
    let made = w.post(sets, set.clone()).await.ok();
    let claim = &made["spec"]["volumeClaimTemplates"][0];
    assert_eq!((&claim["apiVersion"], &claim["kind"]), (&json!("v1"), &json!("PersistentVolumeClaim")));
    assert_eq!(w.get(sets).await.ok()["items"][0]["spec"], made["spec"]);
    // With or without these fields the write is a no-op, and they get no new owner.
    for again in [set, made.clone()] {
        assert_eq!(w.put(&format!("{sets}/s?fieldManager=other"), again).await.ok(), made);
    }
}

#[test]
fn a_claim_that_was_stored_without_a_phase_is_pending() {
    let claims = api::resource("", "v1", "persistentvolumeclaims").unwrap();
    let stored = apiserver::storage::encode(claims, &mut claim()).unwrap();
    assert_eq!(apiserver::storage::decode(claims, &stored).unwrap()["status"]["phase"], "Pending");
}

const JOBS: &str = "/apis/batch/v1/namespaces/default/jobs";

fn job(metadata: Value) -> Value {
    let mut template = template();
    template["spec"]["restartPolicy"] = json!("Never");
    json!({"metadata": metadata, "spec": {"template": template}})
}

#[tokio::test]
async fn a_job_without_labels_has_those_of_its_pods() {
    let w = World::new().await;
    let bare = w.post(JOBS, job(json!({"name": "bare"}))).await.ok();
    assert_eq!(bare["metadata"]["labels"], bare["spec"]["template"]["metadata"]["labels"]);
    assert_eq!(bare["metadata"]["labels"]["job-name"], "bare");
    let own = w.post(JOBS, job(json!({"name": "own", "labels": {"a": "b"}}))).await.ok();
    assert_eq!(own["metadata"]["labels"], json!({"a": "b"}));
}

#[tokio::test]
async fn without_a_name() {
    let w = World::new().await;
    assert_eq!(
        w.post(JOBS, job(json!({}))).await.fault().2,
        r#"Job.batch "" is invalid: metadata.name: Required value: name or generateName is required"#
    );
    let range = w.post(&format!("{CORE}/limitranges"), json!({})).await.ok();
    assert_eq!(range["metadata"]["name"].as_str().unwrap().len(), 36);
}

#[tokio::test]
async fn some_kinds_take_any_finalizer() {
    let w = World::new().await;
    for (path, code) in [
        ("/apis/coordination.k8s.io/v1/namespaces/default/leases", 201),
        ("/apis/policy/v1/namespaces/default/poddisruptionbudgets", 201),
        ("/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations", 201),
        ("/api/v1/namespaces/default/configmaps", 422),
    ] {
        let response =
            w.post(path, json!({"metadata": {"name": "a", "finalizers": ["mine.example.com"]}})).await;
        assert_eq!(response.code, code, "{}", response.text);
    }
}

#[tokio::test]
async fn events_about_objects_with_any_name() {
    let w = World::new().await;
    let about = json!({"kind": "ClusterRole", "name": "system:a"});
    w.post(&format!("{CORE}/events"), json!({"metadata": {"name": "system:a.17f"}, "involvedObject": about}))
        .await
        .ok();
}

#[tokio::test]
async fn deletions_that_are_refused_or_warned_of() {
    let w = World::new().await;
    let (code, _, message) =
        w.delete("/apis/scheduling.k8s.io/v1/priorityclasses/system-node-critical").await.fault();
    assert!(code == 403 && message.ends_with("cannot be deleted"), "{message}");
    w.post(JOBS, job(json!({"name": "j"}))).await.ok();
    assert!(w.delete(&format!("{JOBS}/j")).await.headers.contains_key("warning"));
}

#[tokio::test]
async fn empty_fields_are_shown_as_the_version_has_it() {
    let w = World::new().await;
    let spec = json!({"maxReplicas": 2, "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"}});
    let autoscalers = "/apis/autoscaling/v1/namespaces/default/horizontalpodautoscalers";
    let made = w.post(autoscalers, json!({"metadata": {"name": "a"}, "spec": spec})).await.ok();
    assert_eq!(made["status"], json!({"currentReplicas": 0, "desiredReplicas": 0}));
    w.post(&format!("{CORE}/events"), json!({"metadata": {"name": "e"}})).await.ok();
    let event = w.get("/apis/events.k8s.io/v1/namespaces/default/events/e").await.ok();
    assert!(event.get("reportingController").is_none(), "{event}");
}

#[tokio::test]
async fn dry_runs_take_a_version_and_make_up_no_nulls() {
    let w = World::new().await;
    let spec = json!({"driver": "a.b", "nodeName": "n", "pool": {"name": "n", "generation": 1, "resourceSliceCount": 1}});
    let slice = json!({"metadata": {"name": "s", "resourceVersion": "5"}, "spec": spec});
    assert_eq!(w.post("/apis/resource.k8s.io/v1/resourceslices?dryRun=All", slice).await.ok()["spec"], spec);
    let made = w.post(&format!("{CORE}/configmaps"), json!({"metadata": {"name": "a"}})).await.ok();
    assert_eq!(w.put(&format!("{CORE}/configmaps/a?dryRun=All"), made.clone()).await.ok(), made);
}

#[tokio::test]
async fn a_patch_need_not_leave_the_kind() {
    let (w, path) = (World::new().await, format!("{CORE}/configmaps/a"));
    let made = w.post(&format!("{CORE}/configmaps"), json!({"metadata": {"name": "a"}})).await.ok();
    for (form, patch) in [
        ("merge", json!({"kind": null})),
        ("json", json!([{"op": "remove", "path": "/kind"}])),
        ("strategic-merge", json!({"apiVersion": null})),
        ("strategic-merge", json!({"apiVersion": "v2", "kind": "Secret"})),
    ] {
        assert_eq!(w.patch(form, &path, patch).await.ok(), made, "{form}");
    }
    assert_eq!(w.patch("merge", &path, json!({"apiVersion": "v2", "kind": null})).await.code, 422);
}

const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io";

#[tokio::test]
async fn every_form_of_a_long_list_is_compressed() {
    let w = World::new().await;
    let maps = format!("{CORE}/configmaps");
    w.post(&maps, json!({"metadata": {"name": "a", "annotations": {"a": "x".repeat(200_000)}}})).await.ok();
    for (query, accept) in [("", TABLE), ("?pretty=true", TABLE), ("", "application/yaml")] {
        let headers = [("accept", accept), ("accept-encoding", "gzip")];
        let response = w.send("GET", &format!("{maps}{query}"), &headers, vec![]).await;
        assert_eq!(response.headers["content-encoding"], "gzip", "{query} {accept}");
    }
}

#[tokio::test]
async fn the_scale_of_a_replication_controller() {
    let w = World::new().await;
    let controller = json!({"metadata": {"name": "r"}, "spec": {"template": template()}});
    w.post(&format!("{CORE}/replicationcontrollers"), controller).await.ok();
    let scale = format!("{CORE}/replicationcontrollers/r/scale");
    let table = w.send("GET", &format!("{scale}?noHeaders=true"), &[("accept", TABLE)], vec![]).await.ok();
    assert_eq!(table["rows"][0]["cells"], json!(["r", 1, 0, "0s"]));
    assert_eq!(table["columnDefinitions"][1]["name"], "Desired");
    assert_eq!(w.patch("merge", &scale, json!({"metadata": {"name": "other"}})).await.code, 400);
}

#[tokio::test]
async fn a_get_waits_for_its_version() {
    let w = World::new().await;
    let maps = format!("{CORE}/configmaps");
    let next = format!("{maps}/a?resourceVersion={}", w.store.revision() + 1);
    // On an external etcd, another test may take the next revision.
    if prerequisites::has_builtin_store() {
        let (got, made) =
            futures::future::join(w.get(&next), w.post(&maps, json!({"metadata": {"name": "a"}}))).await;
        assert_eq!(got.ok(), made.ok());
    }
    assert_eq!(w.get(&format!("{maps}/a?resourceVersion=x")).await.code, 500);
    assert_eq!(w.get(&format!("{maps}/a?export=true")).await.code, 400);
}

#[tokio::test]
async fn wrong_types_name_their_field() {
    let w = World::new().await;
    let time = "into Go struct field ObjectMeta.metadata.creationTimestamp of type string";
    let port = "into Go struct field ServicePort.spec.ports.targetPort of type int32";
    for (object, expected) in [
        (json!({"metadata": {"creationTimestamp": 3}}), format!("number {time}")),
        (json!({"metadata": {"creationTimestamp": {}}}), format!("object {time}")),
        (json!({"spec": {"ports": [{"targetPort": true}]}}), format!("bool {port}")),
    ] {
        let message = w.post(&format!("{CORE}/services"), object).await.fault().2;
        assert!(message.ends_with(&expected), "{message}");
    }
}

#[tokio::test]
async fn bodies_of_no_kind() {
    let w = World::new().await;
    let (yaml, protobuf) = ("application/yaml", "application/vnd.kubernetes.protobuf");
    for (media, body, expected) in [
        (yaml, "a: b\n c: d", "yaml: line 2: mapping values are not allowed in this context (613a"),
        (yaml, "kind: 3", "couldn't get version/kind; json parse error: json: cannot unmarshal number"),
        (protobuf, "", "empty data (<empty>)"),
        (protobuf, "k8s\0", "empty body (6b387300)"),
        (protobuf, "abc", "provided data does not appear to be a protobuf message"),
    ] {
        let response =
            w.send("POST", &format!("{CORE}/configmaps"), &[("content-type", media)], body.into()).await;
        let expected = format!("the object provided is unrecognized (must be of type ConfigMap): {expected}");
        assert!(response.fault().2.starts_with(&expected), "{}", response.text);
    }
}

#[tokio::test]
async fn an_empty_completion_mode_is_none_of_the_two() {
    let mut job = job(json!({"name": "j"}));
    job["spec"]["completionMode"] = json!("");
    let message = World::new().await.post(JOBS, job).await.fault().2;
    assert!(message.contains("spec.completionMode: Unsupported value"), "{message}");
}

#[tokio::test]
async fn old_names_of_a_pods_fields() {
    let w = World::new().await;
    let mut pod = template();
    pod["metadata"]["name"] = json!("p");
    pod["spec"]["nodeName"] = json!("n");
    w.post(&format!("{CORE}/pods"), pod).await.ok();
    for (selector, count) in
        [("spec.host=n", 1), ("spec.host!=n", 0), ("status.podIPs=", 1), ("status.podIPs=a", 0)]
    {
        let list = w.get(&format!("{CORE}/pods?fieldSelector={selector}")).await.ok();
        assert_eq!(list["items"].as_array().unwrap().len(), count, "{selector}");
    }
}

#[tokio::test]
async fn the_metadata_of_a_scale_count() {
    let w = World::new().await;
    let sets = "/apis/apps/v1/namespaces/default/replicasets";
    let spec = json!({"selector": {"matchLabels": {"a": "b"}}, "template": template()});
    w.post(sets, json!({"metadata": {"name": "s"}, "spec": spec})).await.ok();
    for (metadata, code) in [
        (json!({"uid": "other"}), 409),
        (json!({"labels": {"a b": ""}}), 422),
        (json!({"labels": {"a": ""}}), 200),
    ] {
        let response = w.patch("merge", &format!("{sets}/s/scale"), json!({"metadata": metadata})).await;
        assert_eq!(response.code, code, "{}", response.text);
    }
}

#[tokio::test]
async fn a_namespace_with_another_uid_stays() {
    let w = World::new().await;
    w.post("/api/v1/namespaces", json!({"metadata": {"name": "n"}})).await.ok();
    let options = json!({"preconditions": {"uid": "other"}}).to_string().into_bytes();
    let (code, _, message) = w.send("DELETE", "/api/v1/namespaces/n", &[], options).await.fault();
    assert!(code == 409 && message.contains(r#"namespaces "n": Precondition failed: UID"#), "{message}");
}

#[tokio::test]
async fn a_node_does_not_lead_to_the_servers_own_machine() {
    let w = World::new().await;
    for (name, address) in [("a", "127.0.0.1"), ("b", "::1"), ("c", "::ffff:127.0.0.1")] {
        let status = json!({"addresses": [{"type": "InternalIP", "address": address}]});
        w.post("/api/v1/nodes", json!({"metadata": {"name": name}, "status": status})).await.ok();
        for port in ["", ":1"] {
            let message = w.get(&format!("/api/v1/nodes/{name}{port}/proxy/")).await.fault().2;
            assert_eq!(message, "address not allowed");
        }
    }
}

#[tokio::test]
async fn a_service_does_not_lead_into_another_namespace() {
    let w = World::new().await;
    let (mut pod, ip) = (template(), "192.0.2.1");
    pod["metadata"]["name"] = json!("p");
    w.post(&format!("{CORE}/pods"), pod).await.ok();
    w.patch(
        "merge",
        &format!("{CORE}/pods/p/status"),
        json!({"status": {"podIP": ip, "podIPs": [{"ip": ip}]}}),
    )
    .await
    .ok();
    w.post("/api/v1/namespaces", json!({"metadata": {"name": "n"}})).await.ok();
    let endpoint =
        json!({"addresses": [ip], "targetRef": {"kind": "Pod", "namespace": "default", "name": "p"}});
    let slice = json!({"metadata": {"name": "s", "labels": {"kubernetes.io/service-name": "s"}},
"addressType": "IPv4", "endpoints": [endpoint], "ports": [{"port": 80}]});
    // With an endpoint, a path without the last slash is redirected.
    for (namespace, expect) in [("n", 503), ("default", 301)] {
        w.post(&format!("/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices"), slice.clone())
            .await
            .ok();
        assert_eq!(w.get(&format!("/api/v1/namespaces/{namespace}/services/s/proxy")).await.code, expect);
    }
}

#[tokio::test]
async fn a_review_tells_of_selectors_that_it_could_not_read() {
    let w = World::new().await;
    let (known, new) =
        (json!({"key": "a", "operator": "In", "values": ["b"]}), json!({"key": "a", "operator": "Near"}));
    for name in ["fieldSelector", "labelSelector"] {
        for (selector, how) in [
            (json!({"rawSelector": "a=b"}), None),
            (json!({"requirements": [known]}), None),
            (json!({"rawSelector": "&"}), Some("ignored")),
            (json!({"requirements": [new]}), Some("ignored")),
            (json!({"requirements": [known, new]}), Some("partially ignored")),
        ] {
            let mut review = json!({"spec": {"resourceAttributes": {"verb": "list", "resource": "pods"}}});
            review["spec"]["resourceAttributes"][name] = selector;
            let review = w.post("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", review).await.ok();
            let expect = how.map(|how| format!("spec.resourceAttributes.{name} {how} due to parse error"));
            assert_eq!(review["status"]["evaluationError"].as_str(), expect.as_deref(), "{review}");
        }
    }
}

#[tokio::test]
async fn a_proxy_to_a_service_says_what_is_missing() {
    let w = World::new().await;
    let service = json!({"metadata": {"name": "s"}, "spec": {"ports": [{"port": 80}]}});
    w.post(&format!("{CORE}/services"), service).await.ok();
    for (target, expect) in [
        ("s:81", "no service port 81 found for service \"s\""),
        ("s:80", "no endpoints available for service \"s\""),
        ("none:80", "services \"none\" not found"),
        ("none:web", "no endpoints available for service \"none\""),
    ] {
        assert_eq!(w.get(&format!("{CORE}/services/{target}/proxy/")).await.fault().2, expect);
    }
}

#[tokio::test]
async fn rules_are_complete_though_a_role_is_missing() {
    let w = World::new().await;
    let binding = json!({"metadata": {"name": "b"}, "roleRef": {"kind": "ClusterRole", "name": "lost"},
        "subjects": [{"kind": "User", "name": "admin"}]});
    w.post("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", binding).await.ok();
    let review = json!({"spec": {"namespace": "default"}});
    let review = w.post("/apis/authorization.k8s.io/v1/selfsubjectrulesreviews", review).await.ok();
    assert!(
        review["status"]["incomplete"] == false && review["status"]["evaluationError"].is_string(),
        "{review}"
    );
}

#[tokio::test]
async fn a_claim_is_cloned_without_naming_a_group() {
    let w = World::new().await;
    let source = json!({"apiGroup": null, "kind": "PersistentVolumeClaim", "name": "original"});
    for field in ["dataSource", "dataSourceRef"] {
        let mut spec =
            json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
        spec[field] = json!({"kind": "PersistentVolumeClaim", "name": "original"});
        let claim = json!({"metadata": {"generateName": "clone-"}, "spec": spec});
        let made = w.post("/api/v1/namespaces/default/persistentvolumeclaims", claim).await.ok();
        assert_eq!((&made["spec"]["dataSource"], &made["spec"]["dataSourceRef"]), (&source, &source));
    }
}

/// Stores an object as an older server would, without these spec fields.
async fn store_without(w: &World, (group, plural): (&str, &str), mut object: Value, fields: &[&str]) {
    for field in fields {
        object["spec"].as_object_mut().unwrap().remove(*field).unwrap();
    }
    let resource = api::resource(group, "v1", plural).unwrap();
    let key =
        apiserver::storage::key(resource, "default", object["metadata"]["name"].as_str().unwrap()).unwrap();
    let bytes = apiserver::storage::encode(resource, &mut object).unwrap();
    w.store.put(etcd::Put::new(key, bytes)).await.unwrap();
}

#[tokio::test]
async fn any_write_stores_the_defaults_that_an_object_lacks_without_generation_or_owner() {
    let w = World::new().await;
    let labels = json!({"metadata": {"labels": {"c": "d"}}});
    for name in ["label", "nothing", "put", "status", "delete"] {
        let made = w.post(JOBS, job(json!({"name": name}))).await.ok();
        store_without(&w, ("batch", "jobs"), made.clone(), &["completionMode", "suspend"]).await;
        let path = format!("{JOBS}/{name}");
        let by_other = format!("{path}?fieldManager=other");
        let response = match name {
            "label" => w.patch("merge", &by_other, labels.clone()).await,
            "nothing" => w.patch("merge", &by_other, json!({})).await,
            "put" => w.put(&by_other, w.get(&path).await.ok()).await,
            "status" => w.patch("merge", &format!("{path}/status"), json!({})).await,
            _ => w.delete(&format!("{path}?propagationPolicy=Foreground")).await,
        };
        response.ok();
        let now = w.get(&path).await.ok();
        assert_eq!(now["spec"], made["spec"], "{name}");
        // A deletion increments the generation itself.
        let generation = if name == "delete" { 2 } else { 1 };
        assert_eq!(now["metadata"]["generation"].as_i64(), Some(generation), "{name}");
        let owners = now["metadata"]["managedFields"].as_array().unwrap();
        let mut others = owners.iter().filter(|owner| owner["manager"] == "other");
        assert!(others.all(|owner| owner["fieldsV1"]["f:spec"].is_null()), "{now}");
    }
}

#[tokio::test]
async fn the_mark_of_an_eviction_stores_the_defaults_too() {
    let w = World::new().await;
    let path = format!("{CORE}/pods/p");
    let mut pod = template();
    pod["metadata"] = json!({"name": "p", "finalizers": ["example.com/held"]});
    w.post(&format!("{CORE}/pods"), pod).await.ok();
    // The object is already terminating, so only the mark is written.
    w.delete(&path).await.ok();
    store_without(&w, ("", "pods"), w.get(&path).await.ok(), &["enableServiceLinks"]).await;
    let eviction = json!({"kind": "Eviction", "apiVersion": "policy/v1", "metadata": {"name": "p"}});
    w.post(&format!("{path}/eviction"), eviction).await.ok();
    assert_eq!(w.get(&path).await.ok()["spec"]["enableServiceLinks"], json!(true));
}

#[tokio::test]
async fn the_charge_of_a_quota_stores_the_defaults_too() {
    let w = World::new().await;
    let quota = json!({"metadata": {"name": "q", "namespace": "default"}, "spec": {"hard": {"cpu": "100u"}},
        "status": {"hard": {"secrets": "1"}, "used": {"secrets": "0"}}});
    store_without(&w, ("", "resourcequotas"), quota, &[]).await;
    w.post(&format!("{CORE}/secrets"), json!({"metadata": {"name": "s"}})).await.ok();
    let now = w.get(&format!("{CORE}/resourcequotas/q")).await.ok();
    assert_eq!(now["status"]["used"]["secrets"], "1");
    assert_eq!(now["spec"]["hard"]["cpu"], "1m");
}

#[tokio::test]
async fn a_status_that_comes_without_a_spec_leaves_a_job_the_labels_of_its_pods() {
    let w = World::new().await;
    let made = w.post(JOBS, job(json!({"name": "j"}))).await.ok();
    let now = w.put(&format!("{JOBS}/j/status"), json!({"metadata": {"name": "j"}})).await.ok();
    assert_eq!(now["metadata"]["labels"], made["spec"]["template"]["metadata"]["labels"]);
}

#[tokio::test]
async fn the_overhead_of_a_class_is_rounded_in_a_pod() {
    let w = World::new().await;
    let class = json!({"metadata": {"name": "c"}, "handler": "h", "overhead": {"podFixed": {"cpu": "100u"}}});
    w.post("/apis/node.k8s.io/v1/runtimeclasses", class).await.ok();
    let mut pod = template();
    pod["metadata"]["name"] = "p".into();
    pod["spec"]["runtimeClassName"] = "c".into();
    assert_eq!(w.post(&format!("{CORE}/pods"), pod.clone()).await.ok()["spec"]["overhead"]["cpu"], "1m");
    // A pod's own value is rounded before it is compared.
    pod["spec"]["overhead"] = json!({"cpu": "100u"});
    assert_eq!(w.post(&format!("{CORE}/pods"), pod).await.code, 403);
}

#[tokio::test]
async fn a_service_from_before_dual_stack_has_the_families_that_it_had() {
    let w = World::new().await;
    let services = format!("{CORE}/services");
    for (name, spec) in [
        ("addressed", json!({"ports": [{"port": 80}]})),
        ("headless", json!({"clusterIP": "None", "selector": {"a": "b"}})),
        ("bare", json!({"clusterIP": "None"})),
    ] {
        let made = w.post(&services, json!({"metadata": {"name": name}, "spec": spec})).await.ok();
        let newer = ["clusterIPs", "ipFamilies", "ipFamilyPolicy", "internalTrafficPolicy"];
        store_without(&w, ("", "services"), made.clone(), &newer).await;
        let now = w.patch("merge", &format!("{services}/{name}"), json!({})).await.ok();
        assert_eq!(now["spec"], made["spec"]);
        assert_eq!(now["metadata"]["managedFields"], made["metadata"]["managedFields"]);
    }
}

#[tokio::test]
async fn a_pod_asks_for_what_a_limit_range_gives_its_containers() {
    let w = crate::access::cluster(true).await;
    let limits = json!([{"type": "Container", "default": {"memory": "64Mi"}}]);
    w.post(&format!("{CORE}/limitranges"), json!({"metadata": {"name": "r"}, "spec": {"limits": limits}}))
        .await
        .ok();
    w.post(&format!("{CORE}/serviceaccounts"), json!({"metadata": {"name": "own"}})).await.ok();
    let spec = json!({"serviceAccountName": "own", "resources": {"limits": {"cpu": "1"}},
        "containers": [{"name": "c", "image": "i"}]});
    let made = w.post(&format!("{CORE}/pods"), json!({"metadata": {"name": "p"}, "spec": spec})).await.ok();
    assert_eq!(made["spec"]["resources"]["requests"], json!({"cpu": "1", "memory": "64Mi"}));
    let labels = json!({"metadata": {"labels": {"a": "b"}}});
    let changed = w.patch("merge", &format!("{CORE}/pods/p"), labels).await.ok();
    assert_eq!((&changed["spec"], &changed["metadata"]["generation"]), (&made["spec"], &json!(1)));
}

/// Upstream's `Test_UpgradePVC`.
#[tokio::test]
async fn a_default_that_a_stored_object_lacks_is_no_change() {
    let w = World::new().await;
    let path = format!("{CORE}/persistentvolumeclaims/data");
    let mut copy = claim();
    copy["spec"]["dataSource"] = json!({"kind": "PersistentVolumeClaim", "name": "other"});
    let made = w.post(&format!("{CORE}/persistentvolumeclaims"), copy).await.ok();
    store_without(&w, ("", "persistentvolumeclaims"), made.clone(), &["volumeMode", "dataSourceRef"]).await;
    assert_eq!(w.get(&path).await.ok()["spec"]["dataSourceRef"], made["spec"]["dataSourceRef"]);
    assert_eq!(w.patch("merge", &path, json!({"spec": {"volumeMode": "Block"}})).await.fault().0, 422);
    let changed = w.patch("merge", &path, json!({"metadata": {"labels": {"a": "b"}}})).await.ok();
    assert_eq!(changed["spec"]["volumeMode"], "Filesystem");
}

#[tokio::test]
async fn an_external_name_shows_no_traffic_policy() {
    let w = World::new().await;
    let post = async |policy: &str| {
        let spec =
            json!({"type": "ExternalName", "externalName": "example.com", "internalTrafficPolicy": policy});
        w.post("/api/v1/namespaces/default/services", json!({"metadata": {"name": "a"}, "spec": spec})).await
    };
    assert_eq!(post("Nowhere").await.code, 422);
    assert_eq!(post("Cluster").await.ok()["spec"].get("internalTrafficPolicy"), None);
}

#[tokio::test]
async fn who_resizes_a_whole_pod_owns_what_has_changed() {
    let w = World::new().await;
    let mut pod = template();
    pod["metadata"]["name"] = "p".into();
    pod["spec"]["resources"] = json!({"requests": {"cpu": "1"}});
    w.post(&format!("{CORE}/pods"), pod).await.ok();
    let more = json!({"spec": {"resources": {"requests": {"cpu": "2"}}}});
    let resized = w.patch("merge", &format!("{CORE}/pods/p/resize"), more).await.ok();
    let entries = resized["metadata"]["managedFields"].as_array().unwrap();
    let entry = entries.iter().find(|entry| entry["subresource"] == "resize").unwrap();
    assert_eq!(entry["fieldsV1"], json!({"f:spec": {"f:resources": {"f:requests": {"f:cpu": {}}}}}));
}

#[tokio::test]
async fn a_pods_labels_get_into_its_selectors_once() {
    let w = World::new().await;
    let term = json!({"topologyKey": "zone", "labelSelector": {}, "matchLabelKeys": ["a"]});
    let mut constraint = term.clone();
    constraint["maxSkew"] = 1.into();
    constraint["whenUnsatisfiable"] = "DoNotSchedule".into();
    let required = "requiredDuringSchedulingIgnoredDuringExecution";
    let mut pod = template();
    pod["metadata"]["generateName"] = "p-".into();
    pod["spec"]["affinity"] = json!({"podAntiAffinity": {(required): [term]}});
    pod["spec"]["topologySpreadConstraints"] = json!([constraint]);
    let made = w.post(&format!("{CORE}/pods"), pod).await.ok();
    let selector = json!({"matchExpressions": [{"key": "a", "operator": "In", "values": ["b"]}]});
    assert_eq!(made["spec"]["affinity"]["podAntiAffinity"][required][0]["labelSelector"], selector);
    assert_eq!(made["spec"]["topologySpreadConstraints"][0]["labelSelector"], selector);
}

#[tokio::test]
async fn a_pod_is_warned_of_the_annotation_that_becomes_its_profile() {
    let w = World::new().await;
    let key = "container.apparmor.security.beta.kubernetes.io/c";
    let mut pod = template();
    pod["metadata"] = json!({"generateName": "p-", "annotations": {(key): "runtime/default"}});
    let response = w.post(&format!("{CORE}/pods"), pod.clone()).await;
    assert!(response.headers["warning"].to_str().unwrap().contains(key));
    pod["spec"] = response.ok()["spec"].clone();
    assert_eq!(pod["spec"]["containers"][0]["securityContext"]["appArmorProfile"]["type"], "RuntimeDefault");
    let response = w.post(&format!("{CORE}/pods"), pod).await;
    assert_eq!((response.code, response.headers.get("warning")), (201, None));
}

#[tokio::test]
async fn managed_fields_give_way_when_an_object_is_too_large() {
    let w = World::new().await;
    let data: tree::Map = (0..4000).map(|at| (format!("{}{at}", "k".repeat(220)), json!(""))).collect();
    let maps = format!("{CORE}/configmaps");
    let made = w.post(&maps, json!({"metadata": {"name": "a"}, "data": data.clone()})).await.ok();
    w.post(&maps, json!({"metadata": {"name": "b"}, "data": {"a": "b"}})).await.ok();
    let grown = w.patch("merge", &format!("{maps}/b"), json!({"data": data})).await.ok();
    assert_eq!((made["metadata"].get("managedFields"), grown["metadata"].get("managedFields")), (None, None));
}

#[tokio::test]
async fn a_pods_status_does_not_delete_it() {
    let w = World::new().await;
    let mut pod = template();
    pod["metadata"]["name"] = "p".into();
    w.post(&format!("{CORE}/pods"), pod).await.ok();
    let patch = json!({"metadata": {"deletionTimestamp": "2020-01-01T00:00:00Z"}});
    let after = w.patch("merge", &format!("{CORE}/pods/p/status"), patch).await.ok();
    assert_eq!(after["metadata"].get("deletionTimestamp"), None);
}

#[tokio::test]
async fn a_binding_has_no_name_to_ask_for() {
    assert_eq!(World::new().await.get(&format!("{CORE}/bindings/a")).await.code, 404);
}

/// Both are in the form that upstream's `test/cmd` expects.
#[tokio::test]
async fn what_scripts_look_for() {
    let world = World::new().await;
    let listed = world.get("/api/v1").await.text;
    assert!(
        listed
            .starts_with(r#"{"kind":"APIResourceList","groupVersion":"v1","resources":[{"name":"bindings","#)
    );
    let patch = json!({"metadata": {"labels": "invalid"}});
    let why = world.patch("strategic-merge", "/api/v1/namespaces/default", patch).await.fault().2;
    assert!(why.contains(r#""map[metadata:map[labels:invalid]]": cannot restore map from string"#), "{why}");
}

#[tokio::test]
async fn json_is_laid_out_as_upstreams() {
    let world = World::new().await;
    let maps = format!("{CORE}/configmaps");
    let made = world.post(&maps, json!({"metadata": {"name": "a"}})).await.text;
    assert!(made.ends_with("}}\n"), "{made}");
    for path in [&format!("{maps}/a"), &maps, &format!("{maps}/none"), "/api/v1"] {
        let line = world.get(path).await.text;
        assert_eq!(line.find('\n'), Some(line.len() - 1), "{path}");
        assert!(world.get(&format!("{path}?pretty=true")).await.text.ends_with("\n}"), "{path}");
    }
    let version = world.send("GET", "/version", &[("user-agent", "kubectl/v1.36")], Vec::new()).await.text;
    assert!(version.starts_with("{\n  \"major\": \"1\",\n  \"minor\": \"37\",\n"), "{version}");
    assert!(world.get("/").await.text.starts_with("{\n  \"paths\": [\n"));
    let missing = world.get(&format!("{maps}/%3Cb%3E")).await.text;
    assert!(
        missing.starts_with(r#"{"kind":"Status","apiVersion":"v1","metadata":{},"status":"Failure","#),
        "{missing}"
    );
    assert!(missing.contains(r#""name":"\u003cb\u003e""#), "{missing}");
}

#[tokio::test]
async fn who_writes_a_daemon_set_without_its_templates_generation_owns_that() {
    let w = World::new().await;
    let sets = "/apis/apps/v1/namespaces/default/daemonsets";
    let name = "deprecated.daemonset.template.generation";
    let owners = |set: &Value| -> Vec<Value> {
        assert_eq!(set["metadata"]["annotations"][name], "1");
        let entries = set["metadata"]["managedFields"].as_array().unwrap().iter();
        let owns = |entry: &&Value| {
            entry["fieldsV1"]["f:metadata"]["f:annotations"][format!("f:{name}")].is_object()
        };
        entries.filter(owns).map(|entry| entry["manager"].clone()).collect()
    };
    let spec = json!({"selector": {"matchLabels": {"a": "b"}}, "template": template()});
    let set = json!({"metadata": {"name": "d"}, "spec": spec});
    let made = w.post(&format!("{sets}?fieldManager=one"), set.clone()).await.ok();
    assert_eq!(owners(&made), [json!("one")]);
    let path = format!("{sets}/d?fieldManager=two");
    assert_eq!(owners(&w.put(&path, made).await.ok()), [json!("one")]);
    assert_eq!(owners(&w.put(&path, set).await.ok()), [json!("two")]);
}

#[tokio::test]
async fn who_scales_has_no_time_and_stands_first() {
    let w = World::new().await;
    let all = "/apis/apps/v1/namespaces/default/deployments";
    let spec = json!({"selector": {"matchLabels": {"a": "b"}}, "template": template()});
    w.post(&format!("{all}?fieldManager=one"), json!({"metadata": {"name": "d"}, "spec": spec})).await.ok();
    for replicas in [2, 3] {
        let patch = json!({"spec": {"replicas": replicas}});
        w.patch("merge", &format!("{all}/d/scale?fieldManager=two"), patch).await.ok();
        let scaled = w.get(&format!("{all}/d")).await.ok();
        let entries = scaled["metadata"]["managedFields"].as_array().unwrap().iter();
        let timed: Vec<_> =
            entries.map(|entry| (entry["manager"].as_str(), entry.get("time").is_some())).collect();
        assert_eq!(timed, [(Some("two"), false), (Some("one"), true)]);
    }
}

#[tokio::test]
async fn a_review_of_oneself_has_no_metadata_but_its_time() {
    let w = World::new().await;
    let review = json!({"metadata": {"name": "x", "labels": {"a": "b"}}});
    let response = w.post("/apis/authentication.k8s.io/v1/selfsubjectreviews", review).await.ok();
    assert_eq!(response["metadata"], json!({"creationTimestamp": "2023-11-14T22:13:20Z"}));
}
