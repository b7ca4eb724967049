//! Tests of custom resources with a conversion webhook.

use std::sync::atomic::{AtomicBool, Ordering};

use tree::{Value, json};

use crate::hooks::{Hooks, Reply};
use crate::world::{TestResponse, World};

const GROUP: &str = "/apis/admissionregistration.k8s.io/v1";

/// What v1 calls `size` is `length` in v2. Objects that are called `broken` cannot be converted.
fn convert(request: &Value) -> Reply {
    let requested = request["desiredAPIVersion"].as_str().unwrap();
    let (from, to) = if requested.ends_with("v2") { ("size", "length") } else { ("length", "size") };
    let mut objects = request["objects"].as_array().unwrap().clone();
    for object in &mut objects {
        if object["metadata"]["name"] == "broken" {
            let result = json!({"status": "Failure", "message": "it is broken"});
            return Reply::Response(json!({ "result": result }));
        }
        object["apiVersion"] = requested.into();
        let spec = object.get_mut("spec").and_then(Value::as_object_mut);
        if let Some(value) = spec.and_then(|spec| spec.remove(from)) {
            object["spec"][to] = value;
        }
    }
    Reply::Response(json!({"result": {"status": "Success"}, "convertedObjects": objects}))
}

async fn policy(w: &World, kind: &str, name: &str, mut spec: Value) {
    let rule = json!({"apiGroups": ["example.com"], "apiVersions": ["v2"], "operations": ["CREATE", "UPDATE"],
        "resources": ["widgets"]});
    spec["matchConstraints"] = json!({ "resourceRules": [rule] });
    let mut binding = json!({ "policyName": name });
    if kind == "validating" {
        binding["validationActions"] = json!(["Deny"]);
    }
    for (plural, spec) in [("policies", spec), ("policybindings", binding)] {
        let path = format!("{GROUP}/{kind}admission{plural}");
        w.post(&path, json!({"metadata": {"name": name}, "spec": spec})).await.ok();
    }
}

/// A server with widgets, which are stored in v1.
async fn serving(hooks: &Hooks) -> World {
    serving_with_scope(hooks, "Cluster").await
}

async fn serving_with_scope(hooks: &Hooks, scope: &str) -> World {
    let w = World::new().await;
    tokio::spawn(apiserver::bootstrap::crd_controller::run(w.server.clone(), tasks::Tasks::default()));
    let version = |name: &str, field: &str, storage: bool| {
        let spec = json!({"type": "object", "properties": {field: {"type": "integer"}}});
        let free = json!({"x-kubernetes-preserve-unknown-fields": true});
        let schema = json!({"type": "object", "properties": {"spec": spec, "free": free}});
        let scale =
            json!({"specReplicasPath": format!(".spec.{field}"), "statusReplicasPath": ".status.replicas"});
        json!({"name": name, "served": true, "storage": storage, "schema": {"openAPIV3Schema": schema},
            "subresources": {"scale": scale}})
    };
    let conversion = json!({"strategy": "Webhook",
        "webhook": {"conversionReviewVersions": ["v1"], "clientConfig": hooks.url("convert")}});
    let definition = json!({"metadata": {"name": "widgets.example.com"}, "spec": {"group": "example.com",
        "scope": scope, "names": {"plural": "widgets", "kind": "Widget"}, "conversion": conversion,
        "versions": [version("v1", "size", true), version("v2", "length", false)]}});
    w.post("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition).await.ok();
    while w.get("/apis/example.com/v1/widgets").await.code != 200 {
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    w
}

/// Applies the widget `a`, which has a label.
async fn apply(w: &World, manager: &str, version: &str, spec: Value) -> TestResponse {
    let api_version = format!("example.com/{version}");
    let path = format!("/apis/{api_version}/widgets/a?fieldManager={manager}");
    let metadata = json!({"name": "a", "labels": {"a": "b"}});
    let widget = json!({"apiVersion": api_version, "kind": "Widget", "metadata": metadata, "spec": spec});
    let headers = [("content-type", "application/apply-patch+yaml")];
    w.send("PATCH", &path, &headers, widget.to_string().into_bytes()).await
}

#[tokio::test]
async fn a_field_has_its_owners_under_the_name_of_every_version() {
    let hooks = Hooks::new(|_, request| {
        assert!(request["objects"][0]["metadata"]["name"] == "a");
        convert(request)
    })
    .await;
    let w = serving(&hooks).await;
    apply(&w, "one", "v1", json!({"size": 1})).await.ok();
    assert_eq!(apply(&w, "two", "v2", json!({"length": 2})).await.code, 409);
    // A field is removed when its only owner omits it in the other version.
    assert_eq!(apply(&w, "one", "v2", json!({})).await.ok()["spec"], json!({}));

    // It stays while it has another owner.
    apply(&w, "one", "v1", json!({"size": 1})).await.ok();
    apply(&w, "two", "v2", json!({"length": 1})).await.ok();
    assert_eq!(apply(&w, "one", "v1", json!({})).await.ok()["spec"], json!({"size": 1}));

    // A manager that changes the field takes ownership.
    w.patch("merge", "/apis/example.com/v1/widgets/a", json!({"spec": {"size": 3}})).await.ok();
    assert_eq!(apply(&w, "two", "v2", json!({"length": 1})).await.code, 409);
    assert_eq!(apply(&w, "two", "v2", json!({})).await.ok()["spec"], json!({"length": 3}));
}

#[tokio::test]
async fn who_scales_takes_the_replicas_wherever_their_owners_version_has_them() {
    let hooks = Hooks::new(|_, request| convert(request)).await;
    let w = serving(&hooks).await;
    apply(&w, "one", "v1", json!({"size": 1})).await.ok();
    w.patch("merge", "/apis/example.com/v2/widgets/a/scale", json!({"spec": {"replicas": 3}})).await.ok();
    assert_eq!(apply(&w, "one", "v1", json!({"size": 1})).await.code, 409);
    assert_eq!(apply(&w, "one", "v1", json!({})).await.ok()["spec"], json!({"size": 3}));
}

#[tokio::test]
async fn only_an_apply_fails_when_its_owners_versions_cannot_be_made() {
    let hooks = Hooks::new(|_, request| match request["objects"][0]["spec"]["size"].as_i64() {
        Some(13) => Reply::Response(json!({"result": {"status": "Failure"}})),
        _ => convert(request),
    })
    .await;
    let w = serving(&hooks).await;
    apply(&w, "two", "v2", json!({"length": 1})).await.ok();
    assert_eq!(apply(&w, "one", "v1", json!({"size": 13})).await.code, 500);
    let patched =
        w.patch("merge", "/apis/example.com/v1/widgets/a", json!({"spec": {"size": 13}})).await.ok();
    assert_eq!(patched["metadata"]["managedFields"][0]["manager"], "two");
}

#[tokio::test]
async fn the_webhook_is_not_asked_about_any_number_of_versions() {
    let hooks = Hooks::new(|_, request| convert(request)).await;
    let w = serving(&hooks).await;
    let path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/widgets.example.com";
    let mut versions = w.get(path).await.ok()["spec"]["versions"].as_array().unwrap().clone();
    let mut owners = Vec::new();
    for number in 3..43 {
        let mut version = versions[1].clone();
        version["name"] = format!("v{number}").into();
        versions.push(version);
        let (manager, api_version) = (format!("m{number}"), format!("example.com/v{number}"));
        owners.push(json!({"manager": manager, "operation": "Apply", "apiVersion": api_version,
            "fieldsType": "FieldsV1", "fieldsV1": {"f:free": {}}}));
    }
    w.patch("merge", path, json!({"spec": {"versions": versions}})).await.ok();
    let widget = json!({"apiVersion": "example.com/v1", "kind": "Widget",
        "metadata": {"name": "a", "managedFields": owners}, "spec": {"size": 1}});
    w.post("/apis/example.com/v1/widgets", widget).await.ok();
    hooks.requests();
    w.patch("merge", "/apis/example.com/v1/widgets/a", json!({"spec": {"size": 2}})).await.ok();
    assert_eq!(hooks.requests().len(), 64);
    assert_eq!(apply(&w, "one", "v1", json!({"size": 2})).await.code, 500);
}

#[tokio::test]
async fn what_is_read_has_the_defaults_of_the_stored_version_alone() {
    let hooks = Hooks::new(|_, request| convert(request)).await;
    let w = serving(&hooks).await;
    let widget = json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "a"}, "spec": {"size": 3}});
    w.post("/apis/example.com/v1/widgets", widget).await.ok();
    let path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/widgets.example.com";
    let mut definition = w.get(path).await.ok();
    for (at, color) in ["red", "green"].into_iter().enumerate() {
        let spec = &mut definition["spec"]["versions"][at]["schema"]["openAPIV3Schema"]["properties"]["spec"];
        spec["properties"]["color"] = json!({"type": "string", "default": color});
        spec["properties"][color] = json!({"type": "boolean", "default": true});
    }
    w.put(path, definition).await.ok();
    assert_eq!(
        w.get("/apis/example.com/v2/widgets/a").await.ok()["spec"],
        json!({"length": 3, "color": "red"})
    );
}

#[tokio::test]
async fn policies_see_the_version_that_they_ask_for() {
    let hooks = Hooks::new(|_, request| convert(request)).await;
    let w = serving(&hooks).await;
    let widgets = "/apis/example.com/v1/widgets";
    let widget = |name: &str, size: i64| json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": name}, "spec": {"size": size}});
    w.post(widgets, widget("a", 3)).await.ok();
    assert_eq!(w.get("/apis/example.com/v2/widgets/a").await.ok()["spec"], json!({"length": 3}));

    let source =
        "object.spec.length < 10 && (oldObject == null || oldObject.spec.length <= object.spec.length)";
    let rule = json!({"expression": source, "messageExpression": "'length ' + string(object.spec.length)"});
    policy(&w, "validating", "grows", json!({ "validations": [rule] })).await;
    let denied = |name: &str, why: &str| {
        format!(
            "widgets.example.com \"{name}\" is forbidden: ValidatingAdmissionPolicy 'grows' with binding 'grows' denied \
             request: {why}"
        )
    };
    assert_eq!(w.post(widgets, widget("b", 10)).await.fault().2, denied("b", "length 10"));
    w.post(widgets, widget("b", 9)).await.ok();
    let smaller = w.patch("merge", &format!("{widgets}/a"), json!({"spec": {"size": 2}})).await;
    assert_eq!(smaller.fault().2, denied("a", "length 2"));
    let failed = "failed to configure binding: failed to convert object version: conversion webhook for example.com/v1, \
                  Kind=Widget failed: it is broken";
    assert_eq!(w.post(widgets, widget("broken", 1)).await.fault().2, denied("broken", failed));

    // Each one sees the result of the previous one.
    for name in ["m1", "m2"] {
        let expression = "Object{spec: Object.spec{length: object.spec.length * 2}}";
        let mutation =
            json!({"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}});
        policy(&w, "mutating", name, json!({"reinvocationPolicy": "Never", "mutations": [mutation]})).await;
    }
    let made = w.post(widgets, widget("c", 2)).await.ok();
    assert_eq!((&made["apiVersion"], &made["spec"]), (&json!("example.com/v1"), &json!({"size": 8})));
    assert_eq!(w.post(widgets, widget("d", 3)).await.fault().2, denied("d", "length 12"));

    let metrics = w.get("/metrics").await.text;
    for line in [
        "apiserver_conversion_webhook_request_total{result=\"success\",failure_type=\"\"} ",
        "apiserver_crd_conversion_webhook_duration_seconds_count{crd_name=\"widgets.example.com\",from_version=\"v1\",to_version=\"v2\",succeeded=\"true\"} ",
        "apiserver_conversion_webhook_request_total{result=\"failure\",failure_type=\"conversion_webhook_malformed_response_failure\"} ",
    ] {
        assert!(metrics.lines().any(|it| it.starts_with(line)), "{line}");
    }
}

#[tokio::test]
async fn what_is_converted_has_as_many_levels_as_any_object() {
    let hooks = Hooks::new(|_, request| {
        let mut request = request.clone();
        for object in request["objects"].as_array_mut().unwrap() {
            let levels = object["spec"]["length"].as_u64().or(object["spec"]["size"].as_u64()).unwrap();
            object["free"] = (0..levels).fold(json!(1), |inner, _| json!([inner]));
        }
        convert(&request)
    })
    .await;
    let w = serving(&hooks).await;
    let mut widget = json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "a"}, "spec": {"size": 150}});
    w.post("/apis/example.com/v1/widgets", widget.clone()).await.ok();
    assert_eq!(w.get("/apis/example.com/v2/widgets/a").await.code, 200);
    // The depth limit also applies to the converted object that is stored.
    widget["apiVersion"] = "example.com/v2".into();
    widget["spec"] = json!({"length": 186});
    assert_eq!(w.post("/apis/example.com/v2/widgets", widget).await.code, 413);
}

#[tokio::test]
async fn a_long_list_is_converted_in_parts_and_selected_afterwards() {
    let hooks = Hooks::new(|_, request| {
        assert!(request.to_string().len() < 2 << 20);
        let mut request = request.clone();
        for object in request["objects"].as_array_mut().unwrap() {
            let label = if object["metadata"]["name"] == "odd" { "no label" } else { "yes" };
            object["metadata"]["labels"] = json!({ "converted": label });
        }
        convert(&request)
    })
    .await;
    let w = serving(&hooks).await;
    let make = async |name: &str| {
        let metadata = json!({"name": name, "annotations": {"a": "a".repeat(250_000)}});
        let widget = json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": metadata, "spec": {"size": 3}});
        w.post("/apis/example.com/v1/widgets", widget).await.ok();
    };
    for number in 0..12 {
        make(&format!("a{number}")).await;
    }
    let list = w.get("/apis/example.com/v2/widgets?labelSelector=converted").await.ok();
    assert_eq!(list["items"].as_array().unwrap().iter().filter(|it| it["spec"]["length"] == 3).count(), 12);
    // The stored objects lack the label, so an index of them must not hide any.
    let mut events = w.watch("/apis/example.com/v2/widgets?watch=1&labelSelector=converted%3Dyes").await;
    make("b").await;
    for _ in 0..12 {
        assert_eq!(events.brief().await.0, "ADDED");
    }
    assert_eq!(events.brief().await, ("ADDED".into(), "b".into()));
    make("odd").await;
    assert!(
        w.get("/apis/example.com/v2/widgets/odd").await.fault().2.contains("metadata.labels: Invalid value")
    );
}

#[tokio::test]
async fn nothing_comes_into_a_namespace_that_was_deleted_during_its_conversion() {
    let notify = std::sync::Arc::new(tokio::sync::Notify::new());
    let sender = notify.clone();
    let hooks = Hooks::new(move |_, request| {
        sender.notify_one();
        convert(request)
    })
    .await;
    let w = serving_with_scope(&hooks, "Namespaced").await;
    w.post("/api/v1/namespaces", json!({"metadata": {"name": "going"}})).await.ok();
    let widget = json!({"apiVersion": "example.com/v2", "kind": "Widget", "metadata": {"name": "a"}});
    let mut late = Box::pin(w.post("/apis/example.com/v2/namespaces/going/widgets", widget));
    tokio::select! {
        biased;
        () = notify.notified() => {}
        _ = &mut late => panic!("the webhook was not called"),
    }
    w.delete("/api/v1/namespaces/going").await.ok();
    assert_eq!(late.await.code, 403);
    assert!(w.store.get(b"/registry/example.com/widgets/going/a").is_none());
}

#[tokio::test]
async fn a_webhook_that_says_when_to_come_back_is_asked_again() {
    let was_called = AtomicBool::new(false);
    let hooks = Hooks::new(move |_, request| match request["objects"][0]["metadata"]["name"].as_str() {
        Some("once") if was_called.swap(true, Ordering::Relaxed) => convert(request),
        Some("failing") => Reply::Raw(503, "text/plain", Vec::new()),
        _ => Reply::Raw(429, "text/plain", Vec::new()),
    })
    .await;
    let w = serving(&hooks).await;
    for (name, expect) in [("once", (200, 2)), ("always", (500, 11)), ("failing", (500, 1))] {
        let widget = json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": name}});
        w.post("/apis/example.com/v1/widgets", widget).await.ok();
        let code = w.get(&format!("/apis/example.com/v2/widgets/{name}")).await.code;
        assert_eq!((code, hooks.requests().len()), expect, "{name}");
    }
}

#[tokio::test]
async fn a_blank_bundle_is_none() {
    // A newline, and a word.
    for (bundle, expect) in [("Cg==", "signed by unknown authority"), ("d29yZA==", "unable to load root")] {
        let mut hooks = Hooks::new(|_, request| convert(request)).await;
        hooks.bundle = bundle.to_owned();
        let w = serving(&hooks).await;
        let widget = json!({"apiVersion": "example.com/v2", "kind": "Widget", "metadata": {"name": "a"}});
        let response = w.post("/apis/example.com/v2/widgets", widget).await;
        assert!(response.text.contains(expect), "{}", response.text);
    }
}

#[tokio::test]
async fn those_who_read_at_once_share_a_review_and_its_failure() {
    let hooks = Hooks::new(|_, request| convert(request)).await;
    let w = serving(&hooks).await;
    for (name, code) in [("a", 200), ("broken", 500)] {
        let widget = json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": name}});
        w.post("/apis/example.com/v1/widgets", widget).await.ok();
        hooks.requests();
        let lists = (0..5).map(|_| w.get("/apis/example.com/v2/widgets?resourceVersion=0"));
        assert!(futures::future::join_all(lists).await.iter().all(|list| list.code == code));
        assert_eq!(hooks.requests().len(), 1, "{name}");
    }
}
