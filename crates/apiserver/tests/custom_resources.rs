//! Tests of custom resources, from creating the CRD to deleting it.

use std::time::Duration;

use tree::{Value, json};

use crate::world::World;

pub const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
pub const WIDGETS: &str = "/apis/example.com/v1/namespaces/default/widgets";

pub fn widgets() -> Value {
    let schema = json!({"type": "object", "properties": {
        "spec": {"type": "object", "required": ["size"], "properties": {
            "size": {"type": "integer", "minimum": 1},
            "color": {"type": "string", "default": "red", "enum": ["red", "green"]},
            "replicas": {"type": "integer"},
            "ports": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
                "items": {"type": "object", "required": ["name"], "properties": {
                    "name": {"type": "string"}, "port": {"type": "integer"}}}},
            "free": {"type": "object", "x-kubernetes-preserve-unknown-fields": true},
        }, "x-kubernetes-validations": [{"rule": "!has(self.replicas) || self.replicas <= self.size",
            "message": "more replicas than the size allows"}]},
        "status": {"type": "object", "properties": {
            "replicas": {"type": "integer"}, "selector": {"type": "string"}}},
    }});
    let version = |name: &str, storage: bool| {
        json!({"name": name, "served": true, "storage": storage, "schema": {"openAPIV3Schema": schema},
            "subresources": {"status": {}, "scale": {"specReplicasPath": ".spec.replicas",
                "statusReplicasPath": ".status.replicas", "labelSelectorPath": ".status.selector"}},
            "selectableFields": [{"jsonPath": ".spec.color"}],
            "additionalPrinterColumns": [{"name": "Size", "type": "integer", "jsonPath": ".spec.size"}]})
    };
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "widgets.example.com"},
        "spec": {"group": "example.com", "scope": "Namespaced",
            "names": {"plural": "widgets", "singular": "widget", "kind": "Widget", "listKind": "WidgetList",
                "shortNames": ["w"], "categories": ["all"]},
            "versions": [version("v1beta1", false), version("v1", true)]},
    })
}

pub fn widget(name: &str, spec: Value) -> Value {
    json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": name}, "spec": spec})
}

async fn world() -> World {
    serving(widgets()).await
}

/// A server with an established CRD of widgets.
pub async fn serving(definition: Value) -> World {
    let world = World::new().await;
    tokio::spawn(apiserver::bootstrap::crd_controller::run(world.server.clone(), tasks::Tasks::default()));
    world.post(DEFINITIONS, definition).await.ok();
    until(&world, "/apis/example.com/v1", |code| code == 200).await;
    world
}

/// Polls until the status code is as expected, and fails the test on timeout.
async fn until(world: &World, path: &str, right: impl Fn(u16) -> bool) {
    let begin = tokio::time::Instant::now();
    while begin.elapsed() < crate::world::POLL_TIMEOUT {
        if right(world.get(path).await.code) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("{path} never answered as expected: {}", world.get(path).await.text);
}

#[tokio::test]
async fn a_deep_definition_can_be_deleted() {
    let mut definition = widgets();
    let deep = (0..130).fold(json!({}), |inner, _| json!({"a": inner}));
    for version in 0..2 {
        definition["spec"]["versions"][version]["schema"]["openAPIV3Schema"]["example"] = deep.clone();
    }
    let w = World::new().await;
    tokio::spawn(apiserver::bootstrap::crd_controller::run(w.server.clone(), tasks::Tasks::default()));
    assert_eq!(w.post(DEFINITIONS, definition).await.code, 201);
    until(&w, "/apis/example.com/v1", |code| code == 200).await;
    let path = format!("{DEFINITIONS}/widgets.example.com");
    assert_eq!(w.delete(&path).await.code, 200);
    until(&w, &path, |code| code == 404).await;
}

/// The bytes are those of upstream's server, but for uid and time.
#[tokio::test]
async fn what_upstream_has_stored_is_not_stored_anew() {
    let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let mut definition = widgets();
    definition["spec"]["versions"] =
        json!([{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}]);
    let world = serving(definition).await;
    let stored = concat!(
        r#"{"a":"\u003c","apiVersion":"example.com/v1","kind":"Widget","metadata":{"creationTimestamp":"2026-01-01T00:00:00Z","#,
        r#""generation":1,"name":"a","namespace":"default","uid":"u"}}"#,
        "\n"
    );
    world.store.put(etcd::Put::new("/registry/example.com/widgets/default/a", stored)).await.unwrap();
    let before = world.get(&format!("{WIDGETS}/a")).await.ok();
    assert_eq!(world.put(&format!("{WIDGETS}/a"), before.clone()).await.ok(), before);
}

#[tokio::test]
async fn no_definition_ends_the_server() {
    let mut definition = widgets();
    for version in definition["spec"]["versions"].as_array_mut().unwrap() {
        version["subresources"]["scale"]["specReplicasPath"] =
            format!(".spec{}", ".a".repeat(200_000)).into();
    }
    let world = serving(definition).await;
    world.post(WIDGETS, widget("a", json!({"size": 1}))).await.ok();
    let scale = json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": {"name": "a"}, "spec": {"replicas": 1}});
    assert_eq!(world.put(&format!("{WIDGETS}/a/scale"), scale).await.code, 413);
    for list in ["/spec/versions", "/spec/names/shortNames", "/spec/names/categories"] {
        let mut definition = widgets();
        let list = definition.pointer_mut(list).unwrap();
        *list = vec![list[0].clone(); 129].into();
        let refused = world.post(DEFINITIONS, definition).await;
        assert!(refused.text.contains("must have at most 128 items"), "{:.300}", refused.text);
    }
}

#[tokio::test]
async fn a_schema_with_a_built_in_name_spoils_no_document() {
    let world = world().await;
    for (group, kind) in
        [("admission.api.k8s.io", "AdmissionReview"), ("meta.apis.pkg.apimachinery.k8s.io", "Time")]
    {
        let mut definition = widgets();
        definition["metadata"] = json!({"name": format!("things.{group}"), "annotations": {"api-approved.kubernetes.io": "unapproved"}});
        definition["spec"]["group"] = group.into();
        definition["spec"]["names"] = json!({"plural": "things", "kind": kind});
        world.post(DEFINITIONS, definition).await.ok();
        until(&world, &format!("/apis/{group}/v1"), |code| code == 200).await;
    }
    let all = &world.get("/openapi/v2").await.ok()["definitions"];
    assert_eq!(all["io.k8s.api.admission.v1.AdmissionReview"]["type"], "object");
    assert_eq!(all["io.k8s.apimachinery.pkg.apis.meta.v1.Time"]["type"], "string");
}

#[tokio::test]
async fn a_definition_is_served() {
    let world = world().await;
    let definition = world.get(&format!("{DEFINITIONS}/widgets.example.com")).await.ok();
    let conditions: Vec<String> = definition["status"]["conditions"]
        .as_array()
        .unwrap()
        .iter()
        .map(|c| format!("{}={}", c["type"].as_str().unwrap(), c["status"].as_str().unwrap()))
        .collect();
    assert_eq!(conditions, ["NamesAccepted=True", "Established=True"]);
    assert_eq!(definition["status"]["storedVersions"], json!(["v1"]));
    let group = world.get("/apis/example.com").await.ok();
    assert_eq!(group["preferredVersion"]["version"], "v1");
    assert_eq!(group["versions"][1]["version"], "v1beta1");
    let list = world.get("/apis/example.com/v1").await.ok();
    let names: Vec<&str> =
        list["resources"].as_array().unwrap().iter().map(|r| r["name"].as_str().unwrap()).collect();
    assert_eq!(names, ["widgets", "widgets/status", "widgets/scale"]);
    assert_eq!(list["resources"][0]["shortNames"], json!(["w"]));
    let older = world.get("/apis/example.com/v1beta1").await.ok();
    let hash = |list: &Value| list["resources"][0]["storageVersionHash"].as_str().unwrap().to_owned();
    assert_eq!(hash(&older), hash(&list));
    assert_eq!(world.get("/apis/example.com/v1/gadgets").await.code, 404);
    assert_eq!(world.get("/apis/example.com/v2/widgets").await.code, 404);
}

#[tokio::test]
async fn objects_are_kept_to_their_schema() {
    let world = world().await;
    let mut given = widget("a", json!({"size": 3, "unknown": 1, "free": {"x": {"y": [1]}}}));
    given["metadata"]["labels"] = json!({"app": "x"});
    given["metadata"]["bogus"] = json!(true);
    given["status"] = json!({"replicas": 9});
    let made = world.post(WIDGETS, given.clone()).await.ok();
    assert_eq!(made["spec"], json!({"size": 3, "color": "red", "free": {"x": {"y": [1]}}}));
    assert_eq!((&made["status"], &made["metadata"]["bogus"]), (&Value::Null, &Value::Null));
    assert_eq!(made["metadata"]["generation"], 1);
    let strict = world.post(&format!("{WIDGETS}?fieldValidation=Strict"), given).await;
    assert_eq!(
        strict.fault(),
        (
            400,
            "BadRequest".into(),
            "Widget in version \"v1\" cannot be handled as a Widget: strict decoding error: unknown field \
             \"metadata.bogus\", unknown field \"spec.unknown\""
                .into()
        )
    );
    let got = world.get(&format!("{WIDGETS}/a")).await.ok();
    assert_eq!(got, made);
    // In the other version, only `apiVersion` differs.
    let other = world.get("/apis/example.com/v1beta1/namespaces/default/widgets/a").await.ok();
    assert_eq!(other["apiVersion"], "example.com/v1beta1");
    assert_eq!(other["spec"], made["spec"]);
    for (object, expect) in [
        (widget("b", json!({})), "spec.size: Required value"),
        (
            widget("b", json!({"size": 0})),
            "spec.size: Invalid value: 0: spec.size in body should be greater than or equal to 1",
        ),
        (
            widget("b", json!({"size": "1"})),
            "spec.size: Invalid value: \"string\": spec.size in body must be of type integer: \"string\"",
        ),
        (
            widget("b", json!({"size": 1, "color": "blue"})),
            "spec.color: Unsupported value: \"blue\": supported values: \"red\", \"green\"",
        ),
        (widget("b", json!({"size": 1, "replicas": 2})), "more replicas than the size allows"),
        (widget("B", json!({"size": 1})), "metadata.name: Invalid value: \"B\""),
        (
            widget("b", json!({"size": 1, "ports": [{"name": "x"}, {"name": "x"}]})),
            "spec.ports[1]: Duplicate value: {\"name\":\"x\"}",
        ),
    ] {
        let (code, _, message) = world.post(WIDGETS, object).await.fault();
        assert_eq!(code, 422, "{message}");
        assert!(message.contains(expect), "{message}\nlacks {expect}");
    }
    let wrong = json!({"apiVersion": "example.com/v1", "metadata": {"name": "c"}});
    assert_eq!(world.post(WIDGETS, wrong).await.code, 400);
    let wrong = json!({"apiVersion": "example.com/v9", "kind": "Widget", "metadata": {"name": "c"}});
    assert_eq!(world.post(WIDGETS, wrong).await.code, 400);
}

#[tokio::test]
async fn lists_watches_and_tables() {
    let world = world().await;
    let mut events = world.watch("/apis/example.com/v1/widgets?watch=true").await;
    for (name, color) in [("a", "red"), ("b", "green"), ("c", "green")] {
        let mut object = widget(name, json!({"size": 1, "color": color}));
        object["metadata"]["labels"] = json!({"color": color});
        world.post(WIDGETS, object).await.ok();
    }
    let first = events.next().await.unwrap();
    assert_eq!(
        (first["type"].as_str(), first["object"]["metadata"]["name"].as_str()),
        (Some("ADDED"), Some("a"))
    );
    let names = async |query: &str| -> Vec<String> {
        let list = world.get(&format!("{WIDGETS}?{query}")).await.ok();
        assert_eq!(list["kind"], "WidgetList");
        let items = list["items"].as_array().unwrap();
        assert!(items.iter().all(|item| item["kind"] == "Widget" && item["apiVersion"] == "example.com/v1"));
        items.iter().map(|item| item["metadata"]["name"].as_str().unwrap().to_owned()).collect()
    };
    assert_eq!(names("").await, ["a", "b", "c"]);
    assert_eq!(names("labelSelector=color%3Dgreen").await, ["b", "c"]);
    assert_eq!(names("fieldSelector=spec.color%3Dred").await, ["a"]);
    assert_eq!(names("fieldSelector=metadata.name%3Dc").await, ["c"]);
    assert_eq!(names("limit=2").await, ["a", "b"]);
    assert_eq!(world.get(&format!("{WIDGETS}?fieldSelector=spec.size%3D1")).await.code, 400);
    let table = world
        .send("GET", WIDGETS, &[("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")], vec![])
        .await
        .ok();
    assert_eq!(table["columnDefinitions"][1]["name"], "Size");
    assert_eq!(table["rows"][2]["cells"], json!(["c", 1]));
    let accept = "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io";
    let metadata = world.send("GET", WIDGETS, &[("accept", accept)], vec![]).await.ok();
    assert_eq!(metadata["items"][0]["kind"], "PartialObjectMetadata");
    let accept = "application/vnd.kubernetes.protobuf;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io";
    assert_eq!(world.send("GET", WIDGETS, &[("accept", accept)], vec![]).await.code, 200);
    let accept = "application/vnd.kubernetes.protobuf";
    assert_eq!(world.send("GET", WIDGETS, &[("accept", accept)], vec![]).await.code, 406);
}

#[tokio::test]
async fn patches_status_and_scale() {
    let world = world().await;
    let path = format!("{WIDGETS}/a");
    world.post(WIDGETS, widget("a", json!({"size": 5}))).await.ok();
    let patched = world.patch("merge", &path, json!({"spec": {"size": 6, "junk": 1}})).await.ok();
    assert_eq!((&patched["spec"]["size"], &patched["spec"]["junk"]), (&json!(6), &Value::Null));
    assert_eq!(patched["metadata"]["generation"], 2);
    assert_eq!(world.patch("strategic-merge", &path, json!({"spec": {"size": 7}})).await.code, 415);
    let add = json!([{"op": "add", "path": "/spec/replicas", "value": 2}]);
    assert_eq!(world.patch("json", &path, add).await.ok()["spec"]["replicas"], 2);
    let status = json!({"spec": {"size": 99}, "status": {"replicas": 1, "selector": "app=x", "junk": 1}});
    let patched = world.patch("merge", &format!("{path}/status"), status).await.ok();
    assert_eq!(
        (&patched["spec"]["size"], &patched["status"]),
        (&json!(6), &json!({"replicas": 1, "selector": "app=x"}))
    );
    assert_eq!(patched["metadata"]["generation"], 3);
    let scale = world.get(&format!("{path}/scale")).await.ok();
    assert_eq!(
        (&scale["spec"]["replicas"], &scale["status"]),
        (&json!(2), &json!({"replicas": 1, "selector": "app=x"}))
    );
    let scaled = world.patch("merge", &format!("{path}/scale"), json!({"spec": {"replicas": 4}})).await.ok();
    assert_eq!(scaled["kind"], "Scale");
    assert_eq!(world.get(&path).await.ok()["spec"]["replicas"], 4);
    let mut object = world.get(&path).await.ok();
    object["metadata"]["resourceVersion"] = Value::Null;
    let (code, _, message) = world.put(&path, object).await.fault();
    assert_eq!(code, 422);
    assert!(
        message.contains("metadata.resourceVersion: Invalid value: 0: must be specified for an update"),
        "{message}"
    );
}

#[tokio::test]
async fn applied_by_two() {
    let world = world().await;
    let path = format!("{WIDGETS}/a");
    let apply = async |manager: &str, spec: Value| {
        let headers = [("content-type", "application/apply-patch+yaml")];
        let body = widget("a", spec).to_string().into_bytes();
        world.send("PATCH", &format!("{path}?fieldManager={manager}"), &headers, body).await
    };
    let port = |name: &str, port: i64| json!({"name": name, "port": port});
    assert_eq!(apply("one", json!({"size": 1, "ports": [port("x", 1)]})).await.code, 201);
    let both = apply("two", json!({"ports": [port("y", 2)]})).await.ok();
    assert_eq!(both["spec"]["ports"], json!([port("x", 1), port("y", 2)]));
    assert_eq!(both["spec"]["color"], "red");
    assert_eq!(apply("two", json!({"size": 2, "ports": [port("y", 2)]})).await.code, 409);
    let less = apply("one", json!({"size": 1})).await.ok();
    assert_eq!(less["spec"]["ports"], json!([port("y", 2)]));
}

#[tokio::test]
async fn objects_go_with_their_definition() {
    let world = world().await;
    world.post(WIDGETS, widget("a", json!({"size": 1}))).await.ok();
    let mut held = widget("held", json!({"size": 1}));
    held["metadata"]["finalizers"] = json!(["example.com/held"]);
    world.post(WIDGETS, held).await.ok();
    let definition = format!("{DEFINITIONS}/widgets.example.com");
    world.delete(&definition).await.ok();
    until(&world, &format!("{WIDGETS}/a"), |code| code == 404).await;
    // One object stays until its finalizer is removed, and so does the CRD. Creates are rejected meanwhile.
    let (code, _, message) = world.post(WIDGETS, widget("b", json!({"size": 1}))).await.fault();
    assert_eq!(code, 403);
    assert!(
        message.contains("create not allowed while custom resource definition is terminating"),
        "{message}"
    );
    assert_eq!(world.get(&definition).await.code, 200);
    world.patch("merge", &format!("{WIDGETS}/held"), json!({"metadata": {"finalizers": null}})).await.ok();
    until(&world, &definition, |code| code == 404).await;
    assert_eq!(world.get("/apis/example.com/v1").await.code, 404);
}

#[tokio::test]
async fn described_in_openapi() {
    let world = world().await;
    let index = world.get("/openapi/v3").await.json();
    let url = index["paths"]["apis/example.com/v1"]["serverRelativeURL"].as_str().unwrap().to_owned();
    let document = world.get(&url).await.ok();
    let schema = &document["components"]["schemas"]["com.example.v1.Widget"];
    assert_eq!(schema["properties"]["spec"]["properties"]["color"]["default"], "red");
    assert_eq!(schema["x-kubernetes-group-version-kind"][0]["kind"], "Widget");
    assert_eq!(schema["x-kubernetes-selectable-fields"], json!([{"fieldPath": "spec.color"}]));
    let list = &document["components"]["schemas"]["com.example.v1.WidgetList"];
    assert_eq!(list["x-kubernetes-selectable-fields"], schema["x-kubernetes-selectable-fields"]);
    let item = &document["paths"]["/apis/example.com/v1/namespaces/{namespace}/widgets/{name}"];
    let forms = item["patch"]["requestBody"]["content"].as_object().unwrap();
    assert!(!forms.contains_key("application/strategic-merge-patch+json") && forms.len() == 3);
    let scale = &document["paths"]["/apis/example.com/v1/namespaces/{namespace}/widgets/{name}/scale"];
    assert_eq!(scale["put"]["x-kubernetes-group-version-kind"]["kind"], "Widget");
    let v2 = world.get("/openapi/v2").await.ok();
    let schema = &v2["definitions"]["com.example.v1beta1.Widget"];
    assert_eq!(
        schema["properties"]["metadata"]["$ref"],
        "#/definitions/io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"
    );
    // A change of the CRD changes the document's hash.
    let patch = json!({"spec": {"names": {"shortNames": ["w", "wi"]}}});
    world.patch("merge", &format!("{DEFINITIONS}/widgets.example.com"), patch).await.ok();
    let now = world.get("/openapi/v3").await.json();
    assert_ne!(now["paths"]["apis/example.com/v1"]["serverRelativeURL"].as_str().unwrap(), url);
}

#[tokio::test]
async fn operations_are_not_described_as_built_in_ones() {
    fn keys(of: &Value) -> Vec<&str> {
        of.as_object().unwrap().keys().map(|key| key.as_str()).collect()
    }
    fn takes(operation: &Value, name: &str) -> bool {
        operation["parameters"].as_array().unwrap().iter().any(|one| one["name"] == name)
    }
    let world = world().await;
    let document = world.get("/openapi/v3/apis/example.com/v1").await.ok();
    let all = &document["paths"]["/apis/example.com/v1/namespaces/{namespace}/widgets"];
    let one = &document["paths"]["/apis/example.com/v1/namespaces/{namespace}/widgets/{name}"];
    for body in [
        &all["get"]["responses"]["200"],
        &all["post"]["requestBody"],
        &one["put"]["requestBody"],
        &one["delete"]["requestBody"],
    ] {
        assert_eq!(keys(&body["content"]), ["application/json", "application/yaml"]);
    }
    assert_eq!(all["get"]["description"], "list objects of kind Widget");
    assert_eq!(keys(&one["patch"]["responses"]), ["200", "401"]);
    assert!(takes(&one["get"], "resourceVersion"));
    assert!(all["delete"]["requestBody"].is_null());
    assert!(takes(&all["delete"], "labelSelector") && !takes(&all["delete"], "propagationPolicy"));
}

#[tokio::test]
async fn watches_end_with_what_the_definition_says() {
    let world = world().await;
    let definition = format!("{DEFINITIONS}/widgets.example.com");
    let mut events = world.watch("/apis/example.com/v1/widgets?watch=true").await;
    // A label on the CRD does not affect its objects.
    world.patch("merge", &definition, json!({"metadata": {"labels": {"a": "b"}}})).await.ok();
    world.post(WIDGETS, widget("a", json!({"size": 1}))).await.ok();
    assert_eq!(events.next().await.unwrap()["type"], "ADDED");
    let names = json!({"spec": {"names": {"shortNames": ["w", "wi"]}}});
    world.patch("merge", &definition, names).await.ok();
    until(&world, "/apis/example.com/v1/widgets", |code| code == 200).await;
    assert_eq!(events.next().await, None);
}

#[tokio::test]
async fn a_status_changes_no_metadata() {
    let world = world().await;
    world.post(WIDGETS, widget("a", json!({"size": 5}))).await.ok();
    let patch =
        json!({"metadata": {"labels": {"a": "b"}, "finalizers": ["a.b/c"]}, "status": {"replicas": 1}});
    let patched = world.patch("merge", &format!("{WIDGETS}/a/status"), patch).await.ok();
    assert_eq!(patched["status"]["replicas"], 1);
    let metadata = &patched["metadata"];
    assert!(metadata["labels"].is_null() && metadata["finalizers"].is_null(), "{metadata}");
    assert!(
        metadata["managedFields"].as_array().unwrap().iter().any(|entry| entry["subresource"] == "status")
    );
}

#[tokio::test]
async fn a_status_without_a_subresource_counts_as_a_generation() {
    let world = world().await;
    let path = format!("{WIDGETS}/a");
    world.post(WIDGETS, widget("a", json!({"size": 5}))).await.ok();
    let remove = json!([{"op": "remove", "path": "/spec/versions/1/subresources"}]);
    world.patch("json", &format!("{DEFINITIONS}/widgets.example.com"), remove).await.ok();
    until(&world, &format!("{path}/status"), |code| code == 404).await;
    let patched = world.patch("merge", &path, json!({"status": {"replicas": 1}})).await.ok();
    assert_eq!(patched["metadata"]["generation"], 2);
}

#[tokio::test]
async fn scaled_without_having_named_replicas() {
    let world = world().await;
    let path = format!("{WIDGETS}/a/scale");
    world.post(WIDGETS, widget("a", json!({"size": 5}))).await.ok();
    assert_eq!(world.get(&path).await.code, 500);
    let (code, _, message) = world.patch("merge", &path, json!({})).await.fault();
    assert_eq!((code, &*message), (400, r#"the spec replicas field ".spec.replicas" cannot be empty"#));
    let scaled = world.patch("merge", &path, json!({"spec": {"replicas": 2}})).await.ok();
    assert_eq!(scaled["spec"]["replicas"], 2);
}

#[tokio::test]
async fn the_uid_of_a_scale_counts_only_in_a_replacement() {
    let world = world().await;
    let path = format!("{WIDGETS}/a/scale");
    let made = world.post(WIDGETS, widget("a", json!({"size": 5}))).await.ok();
    let patch = json!({"metadata": {"uid": "other"}, "spec": {"replicas": 2}});
    let mut scaled = world.patch("merge", &path, patch).await.ok();
    assert_eq!(scaled["metadata"]["uid"], made["metadata"]["uid"]);
    scaled["metadata"]["uid"] = json!("other");
    assert_eq!(world.put(&path, scaled).await.code, 409);
}

#[tokio::test]
async fn a_scale_as_a_table() {
    let world = world().await;
    world.post(WIDGETS, widget("a", json!({"size": 5, "replicas": 2}))).await.ok();
    let accept = [("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")];
    let table = world.send("GET", &format!("{WIDGETS}/a/scale"), &accept, vec![]).await.ok();
    let columns = &table["columnDefinitions"];
    assert_eq!(columns[0]["format"], "name");
    assert_eq!((&columns[3]["name"], &columns[3]["type"]), (&json!("Age"), &json!("date")));
    assert_eq!(table["rows"][0]["cells"][1], 2);
    world.post(WIDGETS, widget("none", json!({"size": 5, "replicas": 0}))).await.ok();
    let table = world.send("GET", &format!("{WIDGETS}/none/scale"), &accept, vec![]).await.ok();
    let cells = &table["rows"][0]["cells"];
    assert_eq!((&cells[1], &cells[2]), (&Value::Null, &json!(0)));
}

#[tokio::test]
async fn who_would_rather_have_protobuf_gets_json() {
    let world = world().await;
    let both = "application/vnd.kubernetes.protobuf, application/json";
    let body = widget("a", json!({"size": 1})).to_string().into_bytes();
    // Refused before anything is written.
    let only = [("accept", "application/vnd.kubernetes.protobuf")];
    assert_eq!(world.send("POST", WIDGETS, &only, body.clone()).await.code, 406);
    assert_eq!(world.send("POST", WIDGETS, &[("accept", both)], body).await.ok()["kind"], "Widget");
    for accept in [both, "application/*"] {
        assert_eq!(
            world.send("GET", WIDGETS, &[("accept", accept)], vec![]).await.ok()["kind"],
            "WidgetList"
        );
    }
    assert_eq!(world.watch_as(&format!("{WIDGETS}?watch=1"), both).await.brief().await.1, "a");
}

#[tokio::test]
async fn the_last_page_has_an_empty_token() {
    let list = world().await.get(WIDGETS).await;
    assert_eq!(list.ok()["metadata"]["continue"], "");
    assert!(
        list.text.contains(r#"","items":[],"kind":"WidgetList","metadata":{"continue":"","#),
        "{}",
        list.text
    );
}

#[tokio::test]
async fn a_definition_waits_for_its_objects_only() {
    let path = format!("{DEFINITIONS}/widgets.example.com?propagationPolicy=Foreground");
    let going = world().await.delete(&path).await.ok();
    assert_eq!(going["metadata"]["finalizers"], json!(["customresourcecleanup.apiextensions.k8s.io"]));
    assert_eq!(going["metadata"]["generation"], 1);
}

#[tokio::test]
async fn who_scales_owns_the_replicas_wherever_they_are() {
    let world = world().await;
    let path = format!("{WIDGETS}/a/scale");
    world.post(WIDGETS, widget("a", json!({"size": 5}))).await.ok();
    let at = "/spec/versions/1/subresources/scale/specReplicasPath";
    let moved = json!([{"op": "replace", "path": at, "value": ".spec.size"}]);
    world.patch("json", &format!("{DEFINITIONS}/widgets.example.com"), moved).await.ok();
    until(&world, &path, |code| code == 200).await;
    world.patch("merge", &path, json!({"spec": {"replicas": 6}})).await.ok();
    let scaled = world.get(&format!("{WIDGETS}/a")).await.ok();
    let entries = scaled["metadata"]["managedFields"].as_array().unwrap().iter();
    let owners = entries.filter(|entry| entry["fieldsV1"]["f:spec"]["f:size"].is_object());
    assert_eq!(owners.map(|entry| entry["subresource"].as_str()).collect::<Vec<_>>(), [Some("scale")]);
}

#[tokio::test]
async fn routes_go_by_the_verb() {
    let world = world().await;
    world.post(WIDGETS, widget("a", json!({"size": 1}))).await.ok();
    for (method, below, code, expected) in [
        ("HEAD", "", 200, ""),
        ("HEAD", "/a", 200, ""),
        ("HEAD", "/b", 404, ""),
        ("GET", "/a/other", 404, "widgets.example.com"),
        ("DELETE", "/a/status", 405, "delete is not supported"),
        ("PUT", "", 400, "name must be provided"),
        ("POST", "/b", 405, ""),
    ] {
        let response = world.send(method, &format!("{WIDGETS}{below}"), &[], Vec::new()).await;
        assert!(
            response.code == code && response.text.contains(expected),
            "{method} {below}: {}",
            response.text
        );
    }
    assert_eq!(world.delete("/apis/example.com/v1/widgets").await.text, "404 page not found\n");
}

#[tokio::test]
async fn no_path_leads_out_of_its_scope() {
    let world = world().await;
    for namespace in ["..", "%2E%2E"] {
        let response = world.get(&format!("/apis/example.com/v1/namespaces/{namespace}/widgets")).await;
        assert!(matches!(response.code, 400 | 404), "{namespace}: {}", response.text);
    }
    // Otherwise permissions in one namespace would reach cluster-scoped objects.
    let mut definition = widgets();
    definition["spec"]["scope"] = "Cluster".into();
    let world = serving(definition).await;
    world.post("/apis/example.com/v1/widgets", widget("a", json!({"size": 1}))).await.ok();
    for below in ["", "/a", "/a/status", "/a/scale"] {
        assert_eq!(world.get(&format!("{WIDGETS}{below}")).await.code, 404, "{below}");
    }
}

#[tokio::test]
async fn what_is_published_is_there() {
    let world = world().await;
    // Versions with the same selectable fields must have the same schema, upstream too.
    let add = |version: u8| {
        json!({"op": "add", "path": format!("/spec/versions/{version}/schema/openAPIV3Schema/properties/either"),
            "value": {"x-kubernetes-int-or-string": true}})
    };
    let either = json!([add(0), add(1)]);
    world.patch("json", &format!("{DEFINITIONS}/widgets.example.com"), either).await.ok();
    assert!(world.get("/openapi/v3").await.ok()["paths"]["apis/example.com"].is_null());
    let document = world.get("/openapi/v3/apis/example.com/v1").await.ok();
    assert_eq!(document["paths"].as_object().unwrap().len(), 5);
    let schema = &document["components"]["schemas"]["com.example.v1.Widget"];
    assert_eq!(schema["properties"]["either"]["anyOf"], json!([{"type": "integer"}, {"type": "string"}]));

    let accept = ("accept", "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList");
    let all = world.send("GET", "/apis", &[accept], Vec::new()).await.ok();
    let group =
        all["items"].as_array().unwrap().iter().find(|group| group["metadata"]["name"] == "example.com");
    assert_eq!(group.unwrap()["versions"][0]["resources"][0]["responseKind"]["group"], "example.com");
}

/// As in the Gateway API's kinds. A new object's status is dropped, and its default is applied on read.
#[tokio::test]
async fn a_dry_run_shows_what_would_be_read() {
    let mut definition = widgets();
    for version in definition["spec"]["versions"].as_array_mut().unwrap() {
        version["schema"]["openAPIV3Schema"]["properties"]["status"]["default"] = json!({"replicas": 0});
    }
    let world = serving(definition).await;
    let tried = world.post(&format!("{WIDGETS}?dryRun=All"), widget("a", json!({"size": 1}))).await.ok();
    assert_eq!((&tried["status"], tried["metadata"].get("resourceVersion")), (&json!({"replicas": 0}), None));
    let made = world.post(WIDGETS, widget("a", json!({"size": 1}))).await.ok();
    let tried =
        world.patch("merge", &format!("{WIDGETS}/a/status?dryRun=All"), json!({"status": null})).await.ok();
    assert_eq!(tried["status"], made["status"]);
    assert_eq!(tried["metadata"]["resourceVersion"], made["metadata"]["resourceVersion"]);
}

#[tokio::test]
async fn a_format_that_means_nothing_is_warned_of_once() {
    let mut definition = widgets();
    definition["spec"]["versions"].as_array_mut().unwrap().remove(0);
    let world = serving(definition).await;
    let path = format!("{DEFINITIONS}/widgets.example.com");
    let add = async |field: &str, format: &str| {
        let at = format!("/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties/{field}/format");
        let response = world.patch("json", &path, json!([{"op": "add", "path": at, "value": format}])).await;
        response.ok();
        response
            .headers
            .get_all("warning")
            .iter()
            .map(|it| it.to_str().unwrap().to_owned())
            .collect::<Vec<_>>()
    };
    assert_eq!(add("size", "uint8").await, [r#"299 - "unrecognized format \"uint8\"""#]);
    assert_eq!(add("replicas", "int32").await, [""; 0]);
}

#[tokio::test]
async fn no_definition_adds_to_a_version_that_is_built_in() {
    let mut definition = widgets();
    definition["metadata"] = json!({"name": "widgets.networking.k8s.io",
        "annotations": {"api-approved.kubernetes.io": "unapproved, a test"}});
    definition["spec"]["group"] = "networking.k8s.io".into();
    definition["spec"]["versions"][0]["name"] = "v7".into();
    let world = World::new().await;
    tokio::spawn(apiserver::bootstrap::crd_controller::run(world.server.clone(), tasks::Tasks::default()));
    world.post(DEFINITIONS, definition).await.ok();
    until(&world, "/apis/networking.k8s.io/v7/widgets", |code| code == 200).await;
    assert_eq!(world.get("/apis/networking.k8s.io/v1/widgets").await.code, 404);
    assert!(!world.get("/apis/networking.k8s.io/v1").await.text.contains("widgets"));
}

#[tokio::test]
async fn what_is_read_has_the_defaults_of_the_stored_version() {
    let mut definition = widgets();
    let spec = "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties";
    let beta = definition.pointer_mut(spec).unwrap();
    beta["color"] = json!({"type": "string"});
    beta["replicas"]["default"] = 1.into();
    definition["spec"]["versions"][0]["selectableFields"] = Value::Null;
    let world = serving(definition).await;
    let betas = WIDGETS.replace("/v1/", "/v1beta1/");
    let mut beta = widget("beta", json!({"size": 2}));
    beta["apiVersion"] = "example.com/v1beta1".into();
    assert_eq!(
        world.post(&betas, beta).await.ok()["spec"],
        json!({"size": 2, "color": "red", "replicas": 1})
    );
    world.post(WIDGETS, widget("a", json!({"size": 2}))).await.ok();
    assert_eq!(world.get(&format!("{betas}/a")).await.ok()["spec"], json!({"size": 2, "color": "red"}));
    assert_eq!(world.patch("strategic-merge", &format!("{WIDGETS}/a/scale"), json!({})).await.code, 415);
}

#[tokio::test]
async fn a_placeholder_for_the_authorities_is_not_established() {
    let (world, mut definition) = (World::new().await, widgets());
    tokio::spawn(apiserver::bootstrap::crd_controller::run(world.server.clone(), tasks::Tasks::default()));
    definition["spec"]["conversion"] = json!({"strategy": "Webhook", "webhook": {"conversionReviewVersions": ["v1"],
        "clientConfig": {"url": "https://webhook.example.com", "caBundle": "Cg=="}}});
    world.post(DEFINITIONS, definition).await.ok();
    until(&world, WIDGETS, |code| code == 200).await;
    let path = format!("{DEFINITIONS}/widgets.example.com");
    assert_eq!(world.get(&path).await.ok()["status"]["conditions"][1]["reason"], "InvalidCABundle");
    let repaired = json!({"spec": {"conversion": {"webhook": {"clientConfig": {"caBundle": null}}}}});
    world.patch("merge", &path, repaired).await.ok();
    until(&world, "/apis/example.com/v1", |code| code == 200).await;
}

#[tokio::test]
async fn nothing_is_made_of_a_definition_that_another_finalizer_holds() {
    let mut definition = widgets();
    definition["metadata"]["finalizers"] = json!(["example.com/hold"]);
    let (world, path) = (serving(definition).await, format!("{DEFINITIONS}/widgets.example.com"));
    world.delete(&path).await.ok();
    while world.get(&path).await.ok()["metadata"]["finalizers"] != json!(["example.com/hold"]) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(world.post(WIDGETS, widget("a", json!({"size": 1}))).await.code, 403);
}

/// A server of widgets that have one more property.
async fn with_property(name: &str, schema: &Value) -> World {
    let mut definition = widgets();
    for version in definition["spec"]["versions"].as_array_mut().unwrap() {
        version["schema"]["openAPIV3Schema"]["properties"][name] = schema.clone();
    }
    serving(definition).await
}

#[tokio::test]
async fn defaults_bring_no_unknown_metadata() {
    let inner = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}});
    let mut default = inner.clone();
    default["metadata"]["unknown"] = "x".into();
    let schema = json!({"type": "object", "x-kubernetes-embedded-resource": true,
        "x-kubernetes-preserve-unknown-fields": true, "default": default});
    let world = with_property("inner", &schema).await;
    assert_eq!(world.post(WIDGETS, widget("a", json!({"size": 1}))).await.ok()["inner"], inner);
}

#[tokio::test]
async fn an_unknown_field_of_metadata_has_no_default() {
    let text = json!({"type": "string", "default": "x"});
    let metadata = json!({"type": "object", "properties": {"name": text, "unknown": text}});
    let schema = json!({"type": "object", "x-kubernetes-embedded-resource": true,
        "x-kubernetes-preserve-unknown-fields": true, "properties": {"metadata": metadata}});
    let world = with_property("inner", &schema).await;
    let mut object = widget("a", json!({"size": 1}));
    object["inner"] = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {}});
    assert_eq!(world.post(WIDGETS, object).await.ok()["inner"]["metadata"], json!({"name": "x"}));
}

#[tokio::test]
async fn a_rule_about_the_version_holds_for_what_was_made_in_another() {
    let world = with_property("apiVersion", &json!({"type": "string", "pattern": "/v1$"})).await;
    world.post(WIDGETS, widget("a", json!({"size": 1}))).await.ok();
    let older = format!("{}/a", WIDGETS.replace("/v1/", "/v1beta1/"));
    assert_eq!(world.patch("merge", &older, json!({"spec": {"size": 2}})).await.code, 422);
    // Also for a write that changes nothing.
    assert_eq!(world.patch("merge", &older, json!({})).await.code, 422);
}

#[tokio::test]
async fn a_schema_does_not_take_the_name_of_a_built_in_one() {
    let (world, mut definition) = (world().await, widgets());
    definition["metadata"] = json!({"name": "widgets.core.api.k8s.io", "annotations": {"api-approved.kubernetes.io": "unapproved"}});
    definition["spec"]["group"] = "core.api.k8s.io".into();
    definition["spec"]["names"]["kind"] = "Pod".into();
    world.post(DEFINITIONS, definition).await.ok();
    until(&world, "/apis/core.api.k8s.io/v1", |code| code == 200).await;
    assert_eq!(world.get("/openapi/v2").await.text.matches("\"io.k8s.api.core.v1.Pod\":").count(), 1);
}

#[tokio::test]
async fn objects_go_although_no_version_is_served_and_their_webhook_is_gone() {
    let world = world().await;
    world.post(WIDGETS, widget("a", json!({"size": 1}))).await.ok();
    let rule =
        json!({"apiGroups": ["example.com"], "apiVersions": ["*"], "operations": ["*"], "resources": ["*"]});
    let webhook = json!({"name": "a.example.com", "clientConfig": {"url": "https://127.0.0.1:1"}, "rules": [rule],
        "sideEffects": "None", "admissionReviewVersions": ["v1"]});
    let webhooks = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    world.post(webhooks, json!({"metadata": {"name": "gone"}, "webhooks": [webhook]})).await.ok();
    assert_eq!(world.delete(&format!("{WIDGETS}/a")).await.code, 500);
    let definition = format!("{DEFINITIONS}/widgets.example.com");
    let off =
        |at: usize| json!({"op": "replace", "path": format!("/spec/versions/{at}/served"), "value": false});
    world.patch("json", &definition, json!([off(0), off(1)])).await.ok();
    world.delete(&definition).await.ok();
    until(&world, &definition, |code| code == 404).await;
    assert_eq!(crate::world::stored(&world, "/registry/example.com/widgets/default/a"), None);
}

#[tokio::test]
async fn the_end_of_a_definition_leaves_its_successor_alone() {
    let world = world().await;
    let mut held = widget("held", json!({"size": 1}));
    held["metadata"]["finalizers"] = json!(["example.com/held"]);
    world.post(WIDGETS, held).await.ok();
    world.post(WIDGETS, widget("a", json!({"size": 1}))).await.ok();
    let definition = format!("{DEFINITIONS}/widgets.example.com");
    world.delete(&definition).await.ok();
    until(&world, &format!("{WIDGETS}/a"), |code| code == 404).await;
    world.patch("merge", &definition, json!({"metadata": {"finalizers": null}})).await.ok();
    world.post(DEFINITIONS, widgets()).await.ok();
    until(&world, "/apis/example.com/v1", |code| code == 200).await;
    world.post(WIDGETS, widget("b", json!({"size": 1}))).await.ok();
    // The cleanup of the first CRD polled ten times a second, and must not delete this object.
    tokio::time::sleep(Duration::from_millis(500)).await;
    world.get(&format!("{WIDGETS}/b")).await.ok();
}

#[tokio::test]
async fn no_patch_leaves_an_object_without_its_kind() {
    let world = world().await;
    world.post(WIDGETS, widget("a", json!({"size": 1}))).await.ok();
    for nothing in [Value::Null, json!("")] {
        let patch = json!({"kind": nothing, "apiVersion": nothing});
        assert_eq!(world.patch("merge", &format!("{WIDGETS}/a"), patch).await.code, 422);
    }
    world.get(WIDGETS).await.ok();

    // A built-in object gets it back.
    world.post("/api/v1/namespaces/default/configmaps", json!({"metadata": {"name": "a"}})).await.ok();
    let path = "/api/v1/namespaces/default/configmaps/a";
    world.patch("merge", path, json!({"kind": null, "apiVersion": null, "data": {"a": "b"}})).await.ok();
    world.patch("json", path, json!([{"op": "test", "path": "/kind", "value": "ConfigMap"}])).await.ok();
}

#[tokio::test]
async fn what_is_stored_as_another_kind_or_none_spoils_no_list() {
    let world = world().await;
    for (name, head) in [("a", r#""apiVersion":"example.com/v1","kind":"Gadget","#), ("b", "")] {
        let metadata = json!({"name": name, "namespace": "default", "uid": name});
        let stored = format!(r#"{{{head}"metadata":{metadata},"spec":{{"size":1}}}}"#);
        let key = format!("/registry/example.com/widgets/default/{name}");
        world.store.put(etcd::Put::new(key, stored)).await.unwrap();
    }
    let list = world.get(WIDGETS).await.ok();
    assert_eq!(list["items"].as_array().unwrap().iter().filter(|it| it["kind"] == "Widget").count(), 2);
}

#[tokio::test]
async fn managed_fields_are_not_stored_deeper_than_they_can_be_read() {
    let world = world().await;
    let mut object = widget("a", json!({"size": 1}));
    // As a string, they get past the depth limit of a body.
    let fields = r#"{"f:a":"#.repeat(190) + "{}" + &"}".repeat(190);
    object["metadata"]["managedFields"] = json!([{"manager": "m", "operation": "Update",
        "apiVersion": "example.com/v1", "fieldsType": "FieldsV1", "fieldsV1": fields}]);
    assert_eq!(world.post(WIDGETS, object).await.code, 413);
    world.get(WIDGETS).await.ok();
}

#[tokio::test]
async fn what_is_too_large_with_the_defaults_of_the_stored_version_is_read_without() {
    let mut definition = widgets();
    let ports = "/spec/versions/1/schema/openAPIV3Schema/properties/spec/properties/ports/items/properties";
    definition.pointer_mut(ports).unwrap()["note"] =
        json!({"type": "string", "default": "x".repeat(200_000)});
    definition["spec"]["versions"][0]["selectableFields"] = Value::Null;
    let world = serving(definition).await;
    let ports: Vec<Value> = (0..400).map(|at| json!({"name": at.to_string()})).collect();
    let mut object = widget("a", json!({"size": 1, "ports": ports}));
    object["apiVersion"] = "example.com/v1beta1".into();
    world.post(&WIDGETS.replace("v1", "v1beta1"), object).await.ok();
    assert_eq!(world.get(WIDGETS).await.ok()["items"][0]["spec"]["ports"][0], json!({"name": "0"}));
    world.delete(&format!("{WIDGETS}/a")).await.ok();
}

#[tokio::test]
async fn a_name_that_is_given_up_goes_to_who_waits_for_it() {
    let world = world().await;
    let mut other = widgets();
    other["metadata"]["name"] = "gadgets.example.com".into();
    other["spec"]["names"] = json!({"plural": "gadgets", "kind": "Gadget", "shortNames": ["w"]});
    world.post(DEFINITIONS, other).await.ok();
    while !world.get(&format!("{DEFINITIONS}/gadgets.example.com")).await.text.contains("ShortNamesConflict")
    {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    tokio::time::sleep(Duration::from_millis(100)).await;
    let patch = json!({"spec": {"names": {"shortNames": ["wi"]}}});
    world.patch("merge", &format!("{DEFINITIONS}/widgets.example.com"), patch).await.ok();
    until(&world, "/apis/example.com/v1/gadgets", |code| code == 200).await;
}

#[tokio::test]
async fn a_definition_that_is_made_again_keeps_its_names_from_a_controller_that_lags() {
    let world = World::new().await;
    let mut controller =
        Box::pin(apiserver::bootstrap::crd_controller::run(world.server.clone(), tasks::Tasks::default()));
    world.post(DEFINITIONS, widgets()).await.ok();
    // After this it is paused.
    tokio::select! {
        () = &mut controller => panic!("the controller has ended"),
        () = until(&world, "/apis/example.com/v1", |code| code == 200) => {}
    }
    let path = format!("{DEFINITIONS}/widgets.example.com");
    let status = world.get(&path).await.ok()["status"].clone();
    world.delete(&path).await.ok();
    world.patch("merge", &path, json!({"metadata": {"finalizers": null}})).await.ok();
    let mut other = widgets();
    other["metadata"]["name"] = "gadgets.example.com".into();
    other["spec"]["names"] = json!({"plural": "gadgets", "kind": "Gadget", "shortNames": ["w"]});
    world.post(DEFINITIONS, other).await.ok();
    world.post(DEFINITIONS, widgets()).await.ok();
    // As another server would.
    world.patch("merge", &format!("{path}/status"), json!({"status": status})).await.ok();
    tokio::spawn(controller);
    let gadgets = format!("{DEFINITIONS}/gadgets.example.com");
    crate::bootstrap::until(&world, &gadgets, |it| it["status"]["conditions"][0].is_object()).await;
    assert_eq!(world.get(&gadgets).await.ok()["status"]["conditions"][0]["reason"], "ShortNamesConflict");
}

#[tokio::test]
async fn metrics_go_with_their_definition() {
    let world = world().await;
    let counted = async |labels: &str| {
        apiserver::server::metrics_endpoint::remove_stale_series(&world.server);
        crate::metrics::sum(&world, "apiserver_request_total", labels).await
    };
    // The second round counts a recreated CRD.
    for round in [1.0, 2.0] {
        world.post(WIDGETS, widget("a", json!({"size": 1}))).await.ok();
        drop(world.watch(&format!("{WIDGETS}?watch=true")).await);
        assert_eq!(counted("resource=widgets verb=POST").await, 1.0);
        // Once, though two versions are served.
        let stored = crate::metrics::sum(&world, "apiserver_storage_objects", "resource=widgets.example.com");
        assert_eq!(stored.await, 1.0);
        let definition = format!("{DEFINITIONS}/widgets.example.com");
        world.delete(&definition).await.ok();
        until(&world, &definition, |code| code == 404).await;
        assert_eq!(counted("resource=customresourcedefinitions verb=DELETE").await, round);
        let text = world.get("/metrics").await.text;
        assert!(!text.contains("resource=\"widgets\""), "{text}");
        world.post(DEFINITIONS, widgets()).await.ok();
        until(&world, "/apis/example.com/v1", |code| code == 200).await;
    }
}
