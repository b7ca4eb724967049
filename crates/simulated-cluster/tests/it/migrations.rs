//! The storage version migrator with the real API server, and with its service account's permissions.

use tree::{Value, json};

use crate::fixture::{Fixture, condition, items};

const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const MIGRATIONS: &str = "/apis/storagemigration.k8s.io/v1/storageversionmigrations";

fn migrate(fixture: &Fixture, name: &str, group: &str, resource: &str) {
    let spec = json!({"resource": {"group": group, "resource": resource}});
    fixture.must("POST", MIGRATIONS, json!({"metadata": {"name": name}, "spec": spec}));
    let ended = fixture.wait(&format!("{MIGRATIONS}/{name}"), |it| condition(it, "Running") == "False");
    assert_eq!(condition(&ended, "Succeeded"), "True", "{ended}");
}

fn version(name: &str, is_storage: bool) -> Value {
    let schema = json!({"type": "object", "properties": {"size": {"type": "integer"}}});
    json!({"name": name, "served": true, "storage": is_storage, "schema": {"openAPIV3Schema": schema}})
}

#[test]
fn a_crds_old_version_can_be_removed_after_a_migration() {
    const COUNT: usize = 250;
    let fixture = Fixture::start(0);
    let spec = json!({"group": "example.com", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"},
        "versions": [version("v1", true)]});
    fixture.must("POST", CRDS, json!({"metadata": {"name": "widgets.example.com"}, "spec": spec}));
    let crd = format!("{CRDS}/widgets.example.com");
    let widgets = |version: &str| format!("/apis/example.com/{version}/namespaces/default/widgets");
    fixture.wait(&widgets("v1"), |list| list["kind"] == "WidgetList");
    for size in 0..COUNT {
        let metadata = json!({"name": format!("w{size}")});
        let widget =
            json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": metadata, "size": size});
        fixture.must("POST", &widgets("v1"), widget);
    }
    fixture.must("PATCH", &crd, json!({"spec": {"versions": [version("v1", false), version("v2", true)]}}));
    let before = items(&fixture.wait(&widgets("v2"), |list| items(list).len() == COUNT));
    let only_v2 = json!({"spec": {"versions": [version("v2", true)]}});
    assert_eq!(fixture.send("PATCH", &crd, &only_v2).0, 422);

    migrate(&fixture, "first", "example.com", "widgets");
    let after = items(&fixture.get(&widgets("v2")));
    assert_eq!(after.len(), COUNT);
    for (mut before, after) in before.into_iter().zip(&after) {
        assert_ne!(before["metadata"]["resourceVersion"], after["metadata"]["resourceVersion"]);
        before["metadata"]["resourceVersion"] = after["metadata"]["resourceVersion"].clone();
        assert_eq!(before, *after);
    }
    let definition = fixture.get(&crd);
    assert_eq!(definition["status"]["storedVersions"], json!(["v2"]));
    assert_eq!(
        ["Established", "StorageMigrating"].map(|kind| condition(&definition, kind)),
        ["True", "False"]
    );

    migrate(&fixture, "second", "example.com", "widgets");
    assert_eq!(items(&fixture.get(&widgets("v2"))), after, "what is up to date is not written");
    fixture.must("PATCH", &crd, only_v2);
}
