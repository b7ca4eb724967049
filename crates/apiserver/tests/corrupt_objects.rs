//! Tests of stored objects that cannot be decrypted or decoded: the errors that name them, and their deletion.

use api::feature_gates::Gates;
use apimachinery::version::Release;
use apiserver::{authentication, server::Config};
use http_body_util::BodyExt as _;
use tree::{Value, json};

use crate::access;
use crate::world::{TestResponse, World, config_map};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const OPTION: &str = "ignoreStoreReadErrorWithClusterBreakingPotential";
const UNDECODABLE: &str = "k8s\0garbage";
const ENCRYPTED: &str = "k8s:enc:aescbc:v1:lost:x";

fn key(name: &str) -> String {
    format!("/registry/configmaps/default/{name}")
}

async fn corrupt(w: &World, name: &str, value: &'static str) {
    w.store.put(etcd::Put::new(key(name), value)).await.unwrap();
}

async fn delete_unsafely(w: &World, path: &str, mut options: Value) -> TestResponse {
    options[OPTION] = true.into();
    w.send("DELETE", path, &[("content-type", "application/json")], options.to_string().into()).await
}

#[tokio::test]
async fn errors_name_the_keys() {
    let w = World::new().await;
    w.post(MAPS, config_map("a", &[])).await.ok();
    corrupt(&w, "b", ENCRYPTED).await;
    corrupt(&w, "c", UNDECODABLE).await;
    let error =
        |name: &str| format!("StorageError: corrupt object, Code: 7, Key: {}, ResourceVersion: 0", key(name));
    for (name, cause) in [("b", "data from the storage is not transformable"), ("c", "object not decodable")]
    {
        let path = format!("{MAPS}/{name}");
        for (code, reason, why) in [w.get(&path).await.fault(), w.delete(&path).await.fault()] {
            assert_eq!((code, &*reason), (500, "InternalError"));
            assert!(
                why.contains(&format!("{}, AdditionalErrorMsg: {cause} revision=", error(name))),
                "{why}"
            );
        }
    }
    let response = w.get(MAPS).await;
    let (code, reason, why) = response.fault();
    assert_eq!((code, &*reason), (500, "StoreReadError"));
    let start = format!("failed to read one or more configmaps from the storage: {}", error("b"));
    assert!(why.starts_with(&start) && why.ends_with(" (and 1 more)"), "{why}");
    let causes = &response.json()["details"]["causes"];
    assert_eq!(json!([causes[0]["field"], causes[1]["field"], causes[2]]), json!([key("b"), key("c"), null]));
    w.get(&format!("{MAPS}?limit=1")).await.ok();

    for number in 0..100 {
        corrupt(&w, &format!("d{number}"), UNDECODABLE).await;
    }
    let causes = &w.get(MAPS).await.json()["details"]["causes"];
    assert_eq!(
        (causes.as_array().unwrap().len(), &causes[100]["reason"]),
        (101, &json!("FieldValueTooMany"))
    );
}

#[tokio::test]
async fn a_list_that_broke_off_is_explained_when_it_is_repeated() {
    let w = World::new().await;
    w.post(MAPS, json!({"metadata": {"name": "a"}, "data": {"k": "v".repeat(200_000)}})).await.ok();
    corrupt(&w, "b", UNDECODABLE).await;
    assert!(w.raw("GET", MAPS, &[], Vec::new()).await.into_body().collect().await.is_err());
    assert_eq!(w.get(MAPS).await.json()["details"]["causes"][0]["field"], key("b"));
    delete_unsafely(&w, &format!("{MAPS}/b"), json!({})).await.ok();
    w.post(MAPS, config_map("b", &[])).await.ok();
    assert_eq!(w.get(MAPS).await.ok()["items"].as_array().unwrap().len(), 2);
}

#[tokio::test]
async fn only_a_corrupt_object_is_deleted_unsafely() {
    let w = World::new().await;
    let path = format!("{MAPS}/a");
    assert_eq!(delete_unsafely(&w, &path, json!({})).await.code, 404);
    w.post(MAPS, json!({"metadata": {"name": "a", "finalizers": ["example.com/held"]}})).await.ok();
    let (code, _, why) = delete_unsafely(&w, &path, json!({})).await.fault();
    assert!(
        code == 409 && why.ends_with("not allowed because the object is decodable from storage"),
        "{why}"
    );

    for value in [UNDECODABLE, ENCRYPTED] {
        corrupt(&w, "a", value).await;
        let mut events = w.watch(&format!("{MAPS}?watch=1&resourceVersion={}", w.store.revision())).await;
        for (path, options, cause) in [
            (&*path, json!({"gracePeriodSeconds": 0}), "cannot be set together with .gracePeriodSeconds"),
            (&path, json!({"preconditions": {"uid": "u"}}), "cannot be set together with .preconditions"),
            (MAPS, json!({}), "is not allowed with DELETECOLLECTION, try again after removing the option"),
        ] {
            let (code, _, why) = delete_unsafely(&w, path, options).await.fault();
            assert!(code == 422 && why.ends_with(cause), "{why}");
        }
        delete_unsafely(&w, &path, json!({"dryRun": ["All"]})).await.ok();
        assert_eq!(w.get(&path).await.code, 500);
        let done = w.delete(&format!("{path}?{OPTION}=true")).await.ok();
        assert_eq!(
            (&done["status"], &done["details"]),
            (&json!("Success"), &json!({"name": "a", "kind": "ConfigMap"}))
        );
        assert_eq!(w.get(&path).await.code, 404);
        let event = events.next().await.unwrap();
        assert_eq!((&event["type"], &event["object"]["reason"]), (&json!("ERROR"), &json!("StoreReadError")));
        assert_eq!(events.next().await, None);
    }
}

#[tokio::test]
async fn unsafe_deletion_needs_its_own_verb() {
    let w = access::cluster(false).await;
    corrupt(&w, "a", UNDECODABLE).await;
    let rbac = "/apis/rbac.authorization.k8s.io/v1/namespaces/default";
    let path = format!("{MAPS}/a?{OPTION}=true");
    for (verb, expected) in [("delete", 403), ("unsafe-delete-ignore-read-errors", 200)] {
        let rule = json!({"apiGroups": [""], "resources": ["configmaps"], "verbs": [verb]});
        w.post(&format!("{rbac}/roles"), json!({"metadata": {"name": verb}, "rules": [rule]})).await.ok();
        let binding = json!({"metadata": {"name": verb}, "roleRef": {"kind": "Role", "name": verb},
            "subjects": [{"kind": "User", "name": "jane"}]});
        w.post(&format!("{rbac}/rolebindings"), binding).await.ok();
        let response = w.send("DELETE", &path, &[("impersonate-user", "jane")], Vec::new()).await;
        assert_eq!(response.code, expected, "{}", response.text);
        assert_eq!(response.text.contains("not permitted to do"), expected == 403);
    }
}

#[tokio::test]
async fn without_the_gate_the_option_is_ignored() {
    let mut w = World::new().await;
    let gates = Gates::emulating(Release::OLDEST);
    w.server = w.another(Config { gates, ..Config::new(authentication::Config::default()) });
    w.post(MAPS, config_map("a", &[])).await.ok();
    delete_unsafely(&w, &format!("{MAPS}/a"), json!({"gracePeriodSeconds": 0})).await.ok();
    corrupt(&w, "b", UNDECODABLE).await;
    assert_eq!(delete_unsafely(&w, &format!("{MAPS}/b"), json!({})).await.code, 500);
    assert_eq!(w.get(MAPS).await.fault().1, "InternalError");
}
