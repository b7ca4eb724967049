//! Tests that bad input returns upstream's error and changes nothing.

use tree::json;

use crate::world::{World, config_map};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const PODS: &str = "/api/v1/namespaces/default/pods";
const JSON: (&str, &str) = ("content-type", "application/json");

#[tokio::test]
async fn bodies() {
    let w = World::new().await;
    w.post(MAPS, config_map("taken", &[])).await.ok();
    let before = w.store.revision();
    let pod =
        |spec: &str| format!(r#"{{"kind":"Pod","apiVersion":"v1","metadata":{{"name":"p"}},"spec":{spec}}}"#);
    let table: Vec<(&str, String, u16, &str, &str)> = vec![
        (
            MAPS,
            r#"{"metadata":{"name":"x""#.into(),
            400,
            "BadRequest",
            "couldn't get version/kind; json parse error: unexpected end of JSON input",
        ),
        (
            MAPS,
            "".into(),
            400,
            "BadRequest",
            "the object provided is unrecognized (must be of type ConfigMap)",
        ),
        (
            MAPS,
            r#"{"kind":"Foo","apiVersion":"v1"}"#.into(),
            400,
            "BadRequest",
            r#"Foo in version "v1" cannot be handled as a ConfigMap: no kind "Foo" is registered for version "v1" in scheme"#,
        ),
        (
            MAPS,
            r#"{"kind":"Pod","apiVersion":"v1"}"#.into(),
            400,
            "BadRequest",
            r#"Pod in version "v1" cannot be handled as a ConfigMap: converting (v1.Pod) to (core.ConfigMap): unknown conversion"#,
        ),
        (
            PODS,
            pod(r#"{"containers":"x"}"#),
            400,
            "BadRequest",
            r#"Pod in version "v1" cannot be handled as a Pod: json: cannot unmarshal string into Go struct field PodSpec.spec.containers of type []v1.Container"#,
        ),
        (
            MAPS,
            r#"{"metadata":{}}"#.into(),
            422,
            "Invalid",
            r#"ConfigMap "" is invalid: metadata.name: Required value: name or generateName is required"#,
        ),
        (
            MAPS,
            r#"{"metadata":{"name":"UPPER"}}"#.into(),
            422,
            "Invalid",
            r#"ConfigMap "UPPER" is invalid: metadata.name: Invalid value: "UPPER": a lowercase RFC 1123 subdomain"#,
        ),
        (
            MAPS,
            r#"{"metadata":{"name":"x","namespace":"other"}}"#.into(),
            400,
            "BadRequest",
            "the namespace of the provided object does not match the namespace sent on the request",
        ),
        (
            MAPS,
            r#"{"metadata":{"name":"taken"}}"#.into(),
            409,
            "AlreadyExists",
            r#"configmaps "taken" already exists"#,
        ),
        (
            "/api/v1/namespaces/none/configmaps",
            r#"{"metadata":{"name":"x"}}"#.into(),
            404,
            "NotFound",
            r#"namespaces "none" not found"#,
        ),
        (
            MAPS,
            format!(r#"{{"metadata":{{"name":"x"}},"data":{{"k":"{}"}}}}"#, "x".repeat(10 << 20)),
            413,
            "RequestEntityTooLarge",
            "Request entity too large: limit is 3145728",
        ),
    ];
    for (path, body, code, reason, message) in table {
        let response = w.send("POST", path, &[JSON], body.clone().into_bytes()).await;
        let fault = response.fault();
        let shown = &body[..body.len().min(80)];
        assert_eq!((fault.0, fault.1.as_str()), (code, reason), "{shown} {}", fault.2);
        assert!(fault.2.contains(message), "{shown}\n{}\n{message}", fault.2);
    }
    let media = w.send("POST", MAPS, &[("content-type", "text/plain")], b"{}".to_vec()).await.fault();
    assert_eq!((media.0, media.1.as_str()), (415, "UnsupportedMediaType"));
    assert_eq!(w.store.revision(), before);
}

#[tokio::test]
async fn field_validation() {
    let w = World::new().await;
    let body =
        br#"{"metadata":{"name":"s"},"dta":{"a":"b"},"data":{"a":"1"},"immutable":true,"immutable":false}"#
            .to_vec();
    let strict =
        w.send("POST", &format!("{MAPS}?fieldValidation=Strict"), &[JSON], body.clone()).await.fault();
    assert_eq!(
        strict,
        (
            400,
            "BadRequest".into(),
            r#"ConfigMap in version "v1" cannot be handled as a ConfigMap: strict decoding error: unknown field "dta", duplicate field "immutable""#
                .into()
        )
    );
    let warned = w.send("POST", MAPS, &[JSON], body.clone()).await;
    assert_eq!(warned.code, 201);
    let warnings: Vec<_> = warned.headers.get_all("warning").iter().map(|v| v.to_str().unwrap()).collect();
    assert_eq!(warnings, [r#"299 - "unknown field \"dta\"""#, r#"299 - "duplicate field \"immutable\"""#]);
    let ignored = w.send("PUT", &format!("{MAPS}/s?fieldValidation=Ignore"), &[JSON], body).await;
    assert!(ignored.headers.get("warning").is_none());
    let patch =
        w.patch("merge", &format!("{MAPS}/s?fieldValidation=Strict"), json!({"foo": 1})).await.fault();
    assert_eq!(patch.0, 422);
    assert!(patch.2.contains(r#"strict decoding error: unknown field "foo""#), "{}", patch.2);
}

#[tokio::test]
async fn paths() {
    let w = World::new().await;
    w.post(MAPS, config_map("a", &[])).await.ok();
    let table = [
        ("GET", "/api/v1/foos", 404),
        ("GET", "/apis/none/v1/foos", 404),
        ("GET", "/api/v1/configmaps/a", 404),
        ("GET", "/api/v1/namespaces/default/nodes", 404),
        ("GET", "/api/v1/namespaces/default/configmaps/a/status", 404),
        ("GET", "/nothing", 404),
    ];
    for (method, path, code) in table {
        let response = w.send(method, path, &[], vec![]).await;
        // Only paths below a served API go through routing and get a Status.
        let status = path.starts_with("/api/");
        assert_eq!((response.code, response.text == "404 page not found\n"), (code, !status), "{path}");
        assert_eq!(response.text.contains("could not find the requested resource"), status, "{path}");
    }
    for (method, path) in [
        ("POST", "/api/v1/namespaces/default/configmaps/a"),
        ("PUT", MAPS),
        ("DELETE", "/api/v1/namespaces"),
        ("POST", "/api/v1/configmaps"),
    ] {
        let response = w.send(method, path, &[JSON], b"{}".to_vec()).await;
        assert_eq!(response.fault().0, 405, "{method} {path}");
    }
    let put = w.put(&format!("{MAPS}/a"), config_map("b", &[])).await.fault();
    assert_eq!(put.2, "the name of the object (b) does not match the name on the URL (a)");
    let put = w.put(&format!("{MAPS}/none"), config_map("none", &[])).await.fault();
    assert_eq!(put, (404, "NotFound".into(), r#"configmaps "none" not found"#.into()));
    // Where upstream lets updates create, so do we.
    let leases = "/apis/coordination.k8s.io/v1/namespaces/default/leases";
    let lease = w.put(&format!("{leases}/l"), json!({"metadata": {"name": "l"}})).await;
    assert_eq!(lease.code, 201);
    // But not if the update has the UID of a deleted object.
    w.delete(&format!("{leases}/l")).await.ok();
    let mut gone = lease.ok();
    assert_eq!(w.put(&format!("{leases}/l"), gone.clone()).await.fault().1, "Conflict");
    gone["metadata"].as_object_mut().unwrap().remove("uid");
    assert_eq!(w.put(&format!("{leases}/l"), gone).await.code, 201);
    let odd = w.get("/api/v1/watch").await;
    assert_eq!(odd.code, 500);
    assert!(odd.text.contains("unable to determine kind and namespace from url"), "{}", odd.text);
}

#[tokio::test]
async fn an_autoscalers_annotation_that_does_not_fit_says_nothing() {
    let w = World::new().await;
    let metrics = r#"[{"type":"Pods","pods":{"metricName":"m","targetAverageValue":"x"}}]"#;
    let autoscaler = json!({"metadata": {"name": "a", "annotations": {"autoscaling.alpha.kubernetes.io/metrics": metrics}},
        "spec": {"maxReplicas": 1, "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"}}});
    let all = "/apis/autoscaling/v1/namespaces/default/horizontalpodautoscalers";
    w.post(all, autoscaler).await.ok();
    assert_eq!(w.get(all).await.ok()["items"][0]["spec"]["targetCPUUtilizationPercentage"], 80);
}

#[tokio::test]
async fn an_autoscalers_behavior_in_an_annotation_has_its_defaults() {
    let w = World::new().await;
    let behavior = r#"{"ScaleUp":{"Policies":[{"Type":"Pods","Value":1,"PeriodSeconds":60}]}}"#;
    let autoscaler = json!({"metadata": {"name": "a", "annotations": {"autoscaling.alpha.kubernetes.io/behavior": behavior}},
        "spec": {"maxReplicas": 1, "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"}}});
    w.post("/apis/autoscaling/v1/namespaces/default/horizontalpodautoscalers", autoscaler).await.ok();
    let response = w.get("/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers/a").await;
    let stored = response.ok();
    let policies = |kind: &str, value: i64, seconds: i64| json!([{"type": kind, "value": value, "periodSeconds": seconds}]);
    let up =
        json!({"stabilizationWindowSeconds": 0, "selectPolicy": "Max", "policies": policies("Pods", 1, 60)});
    let down = json!({"selectPolicy": "Max", "policies": policies("Percent", 100, 15)});
    assert_eq!(stored["spec"]["behavior"], json!({"scaleUp": up, "scaleDown": down}));
}

#[tokio::test]
async fn an_autoscalers_annotations_write_only_the_half_of_their_path() {
    let w = World::new().await;
    let annotations = |name: &str| {
        let metrics = json!([{"type": "Pods", "pods": {"metricName": name, "targetAverageValue": "1"}}]);
        let conditions = json!([{"type": name, "status": "True"}]);
        json!({"autoscaling.alpha.kubernetes.io/metrics": metrics.to_string(),
            "autoscaling.alpha.kubernetes.io/conditions": conditions.to_string()})
    };
    let all = "/apis/autoscaling/v1/namespaces/default/horizontalpodautoscalers";
    let in_v2 = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers/a";
    let autoscaler = json!({"metadata": {"name": "a", "annotations": annotations("made")},
        "spec": {"maxReplicas": 1, "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"}}});
    w.post(all, autoscaler).await.ok();
    assert!(w.get(in_v2).await.ok()["status"]["conditions"].is_null());
    for (path, name, metric) in [("a/status", "status", "made"), ("a", "whole", "whole")] {
        let patch = json!({"metadata": {"annotations": annotations(name)}});
        w.patch("merge", &format!("{all}/{path}"), patch).await.ok();
        let response = w.get(in_v2).await;
        let stored = response.ok();
        assert_eq!(stored["spec"]["metrics"][0]["pods"]["metric"]["name"], metric);
        assert_eq!(stored["status"]["conditions"][0]["type"], "status");
    }
}

#[tokio::test]
async fn a_write_in_an_older_version_loses_nothing_of_the_other_half() {
    let w = World::new().await;
    let all = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers";
    let (in_v2, in_v1) = (format!("{all}/a"), format!("{all}/a").replace("/v2/", "/v1/"));
    // `v1` can hold only one CPU target, and no `value` of a resource.
    let cpu = |percent: i64| {
        let target = json!({"type": "Utilization", "averageUtilization": percent});
        json!({"type": "Resource", "resource": {"name": "cpu", "target": target}})
    };
    let spec = json!({"maxReplicas": 1, "metrics": [cpu(20), cpu(10)],
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"}});
    let made = w.post(all, json!({"metadata": {"name": "a"}, "spec": spec})).await.ok();
    w.patch("merge", &format!("{in_v1}/status"), json!({"status": {"desiredReplicas": 1}})).await.ok();
    let stored = w.get(&in_v2).await.ok();
    assert_eq!(stored["spec"], made["spec"]);
    assert_eq!(stored["status"]["desiredReplicas"], 1);
    let current = json!([{"type": "Resource", "resource": {"name": "cpu", "current": {"value": "3"}}}]);
    let status = json!({"status": {"currentMetrics": current}});
    let response = w.patch("merge", &format!("{in_v2}/status"), status).await.ok();
    w.patch("merge", &in_v1, json!({"spec": {"maxReplicas": 2}})).await.ok();
    let stored = w.get(&in_v2).await.ok();
    assert_eq!(stored["status"], response["status"]);
    assert_eq!(stored["spec"]["maxReplicas"], 2);
}

#[tokio::test]
async fn a_time_that_has_no_year_of_four_digits_in_utc() {
    let w = World::new().await;
    for time in ["9999-12-31T23:59:59-01:00", "0000-01-01T00:00:00+01:00"] {
        let event = json!({"metadata": {"name": "e"}, "involvedObject": {"namespace": "default"}, "firstTimestamp": time});
        assert_eq!(w.post("/api/v1/namespaces/default/events", event).await.code, 400, "{time}");
    }
}

#[tokio::test]
async fn a_patch_with_a_syntax_error() {
    let (w, maps) = (World::new().await, "/api/v1/namespaces/default/configmaps");
    w.post(maps, json!({"metadata": {"name": "a"}})).await.ok();
    for (media_type, patch, start) in [
        ("json-patch+json", "[{", "invalid JSON patch"),
        ("merge-patch+json", "data: {}", "invalid JSON patch"),
        ("strategic-merge-patch+json", "{} x", "invalid JSON patch"),
        ("apply-patch+yaml", "data: [", "error encoding patch: yaml: "),
        ("apply-patch+yaml", "{\"data\": [", "error decoding patch: error converting YAML to JSON: "),
    ] {
        for name in ["a", "missing"] {
            let headers = [("content-type", &*format!("application/{media_type}"))];
            let response =
                w.send("PATCH", &format!("{maps}/{name}?fieldManager=m"), &headers, patch.into()).await;
            let (code, _, why) = response.fault();
            assert!(code == 400 && why.starts_with(start), "{media_type} {name}: {code} {why}");
        }
    }
}
