//! Tests that selecting lists and watches cost by what they select, not by what exists.

use futures::future::join_all;
use tree::{Value, json};

use crate::custom_resources::{WIDGETS, serving, widget, widgets};
use crate::world::{Events, World};

const PODS: &str = "/api/v1/namespaces/default/pods";
/// More than a list scans.
const OBJECTS: usize = 300;

fn pod(n: usize) -> Value {
    json!({"metadata": {"name": format!("o{n}"), "labels": {"all": "yes", "app": format!("a{n}")}},
        "spec": {"nodeName": format!("n{n}"), "containers": [{"name": "c", "image": "i"}]}})
}

fn labelled_widget(n: usize) -> Value {
    let mut object = widget(&format!("o{n}"), json!({"size": 1, "color": format!("c{n}")}));
    object["metadata"]["labels"] = pod(n)["metadata"]["labels"].clone();
    object
}

/// A collection's path, and queries that select only the object `o#`.
struct Case {
    collection: &'static str,
    object: fn(usize) -> Value,
    queries: [&'static str; 4],
}

const CASES: [Case; 2] = [
    Case {
        collection: PODS,
        object: pod,
        queries: [
            "/api/v1/pods?fieldSelector=spec.nodeName%3Dn#",
            "/api/v1/pods?fieldSelector=metadata.name%3Do#",
            "/api/v1/pods?labelSelector=all%3Dyes,app%3Da#",
            "/api/v1/namespaces/default/pods?labelSelector=app+in+(a#)&fieldSelector=status.phase%3DPending",
        ],
    },
    Case {
        collection: WIDGETS,
        object: labelled_widget,
        queries: [
            "/apis/example.com/v1/widgets?fieldSelector=spec.color%3Dc#",
            "/apis/example.com/v1/widgets?fieldSelector=metadata.name%3Do#",
            "/apis/example.com/v1beta1/widgets?labelSelector=all%3Dyes,app%3Da#",
            "/apis/example.com/v1/widgets?fieldSelector=metadata.namespace%3Ddefault,metadata.name%3Do#",
        ],
    },
];

async fn create(w: &World, case: &Case, count: usize) {
    join_all((0..count).map(async |n| w.post(case.collection, (case.object)(n)).await.ok())).await;
}

async fn touch(w: &World, case: &Case, n: usize) {
    let patch = json!({"metadata": {"annotations": {"at": w.store.revision().to_string()}}});
    w.patch("merge", &format!("{}/o{n}", case.collection), patch).await.ok();
}

fn names(list: &Value) -> Vec<&str> {
    list["items"].as_array().unwrap().iter().filter_map(|item| item["metadata"]["name"].as_str()).collect()
}

/// The selector evaluations of `work`.
async fn evaluations(w: &World, work: impl Future<Output = ()>) -> u64 {
    let before = w.server.storage.selector_evaluations();
    work.await;
    w.server.storage.selector_evaluations() - before
}

async fn expect(events: &mut Events, kind: &str, n: usize) {
    assert_eq!(events.brief().await, (kind.into(), format!("o{n}")));
}

#[tokio::test]
async fn lists_and_watches_look_only_at_their_own_objects() {
    let mut definition = widgets();
    for version in definition["spec"]["versions"].as_array_mut().unwrap() {
        let spec = version.pointer_mut("/schema/openAPIV3Schema/properties/spec/properties").unwrap();
        spec["color"] = json!({"type": "string"});
    }
    let w = serving(definition).await;
    for case in &CASES {
        let before_all = w.store.revision();
        create(&w, case, OBJECTS).await;
        for query in case.queries {
            let of = |n: usize| query.replace('#', &n.to_string());
            let list = async { assert_eq!(names(&w.get(&of(7)).await.ok()), ["o7"]) };
            assert_eq!(evaluations(&w, list).await, 1, "{query}");
            let initial = async { expect(&mut w.watch(&(of(7) + "&watch=1")).await, "ADDED", 7).await };
            assert_eq!(evaluations(&w, initial).await, 2, "{query}");
            let from = |n: usize, revision: i64| format!("{}&watch=1&resourceVersion={revision}", of(n));
            let catching_up =
                async { expect(&mut w.watch(&from(299, before_all)).await, "ADDED", 299).await };
            assert_eq!(evaluations(&w, catching_up).await, 1, "{query}");

            // Each watcher gets one event, which is matched before and after the change.
            for watchers in [3, 30] {
                let now = w.store.revision();
                let mut all = join_all((0..watchers).map(async |n| w.watch(&from(n, now)).await)).await;
                let live = async {
                    for (n, events) in all.iter_mut().enumerate() {
                        touch(&w, case, n).await;
                        expect(events, "MODIFIED", n).await;
                    }
                };
                assert_eq!(evaluations(&w, live).await, 2 * watchers as u64, "{query}");
            }
        }
    }
}

#[tokio::test]
async fn pages_from_an_index_show_one_revision() {
    let (w, case) = (World::new().await, &CASES[0]);
    create(&w, case, OBJECTS).await;
    let expected = w.get(PODS).await.ok();
    let query = "/api/v1/pods?labelSelector=all%3Dyes&limit=128";
    let mut page = w.get(query).await.ok();
    let mut items = page["items"].as_array().unwrap().to_vec();
    w.delete(&format!("{PODS}/o99?gracePeriodSeconds=0")).await.ok();
    w.patch("merge", &format!("{PODS}/o98"), json!({"metadata": {"labels": {"all": "no"}}})).await.ok();
    w.post(PODS, pod(999)).await.ok();
    while let Some(token) = page["metadata"]["continue"].as_str() {
        // The next page may find no index, as on another server.
        w.server.storage.sweep_indexes().await;
        w.server.storage.sweep_indexes().await;
        page = w.get(&format!("{query}&continue={token}")).await.ok();
        items.extend(page["items"].as_array().unwrap().iter().cloned());
    }
    assert_eq!(items, expected["items"].as_array().unwrap().to_vec());
    assert_eq!(names(&w.get("/api/v1/pods?labelSelector=all%3Dyes").await.ok()).len(), OBJECTS - 1);
}

#[tokio::test]
async fn an_object_with_very_many_labels_is_found_by_each() {
    let w = World::new().await;
    let mut events = w.watch("/api/v1/pods?watch=1&labelSelector=l999%3Dx").await;
    create(&w, &CASES[0], OBJECTS).await;
    let labels: serde_json::Map<_, _> = (0..1000).map(|n| (format!("l{n}"), "x".into())).collect();
    let patch = tree::to_value(serde_json::json!({"metadata": {"labels": labels}})).unwrap();
    w.patch("merge", &format!("{PODS}/o5"), patch).await.ok();
    expect(&mut events, "ADDED", 5).await;
    for (selector, expected) in [("l999%3Dx", &["o5"][..]), ("app%3Da5", &["o5"]), ("l999%3Dy", &[])] {
        assert_eq!(names(&w.get(&format!("/api/v1/pods?labelSelector={selector}")).await.ok()), expected);
    }
}

#[tokio::test]
async fn only_indexes_in_use_are_kept() {
    let w = World::new().await;
    let storage = &w.server.storage;
    w.get("/api/v1/pods?labelSelector=app%3Da1").await.ok();
    assert_eq!(storage.index_count(), 0);
    let mut kept = w.watch("/api/v1/pods?watch=1&labelSelector=app%3Da1").await;
    for n in 0..200 {
        drop(w.watch(&format!("/api/v1/namespaces/n{n}/pods?watch=1&labelSelector=app%3Da1")).await);
        assert!(storage.index_count() < 20);
    }
    storage.sweep_indexes().await;
    storage.sweep_indexes().await;
    assert_eq!(storage.index_count(), 1);
    w.post(PODS, pod(1)).await.ok();
    expect(&mut kept, "ADDED", 1).await;
}
