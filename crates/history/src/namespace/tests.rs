use apimachinery::codec::yaml;

use super::backups::{Backup, Backups};
use super::plan::plan;
use super::*;

/// Each object's uid is its name, and `owner` is the uid of its controller.
const SHOP: &str = "
- {kind: ConfigMap, name: settings}
- {kind: ConfigMap, name: leaving, metadata: {deletionTimestamp: T}}
- {kind: Secret, name: password}
- {kind: PersistentVolumeClaim, name: data-db-0, spec: {volumeName: pv-db}}
- {kind: PersistentVolumeClaim, name: unbound}
- {apiVersion: example.com/v1, kind: Database, name: database}
- {apiVersion: gone.example.com/v1, kind: Widget, name: widget}
- {apiVersion: apps/v1, kind: StatefulSet, name: db, owner: database,
   spec: {volumeClaimTemplates: [{metadata: {name: data}}]}}
- {apiVersion: apps/v1, kind: Deployment, name: web, spec: {template: {envFrom: [{configMapRef: {name: settings}}]}}}
- {apiVersion: apps/v1, kind: ReplicaSet, name: web-1, owner: web}
- {apiVersion: batch/v1, kind: Job, name: done}
- {apiVersion: batch/v1, kind: Job, name: running}
- {kind: Pod, name: running-1, owner: running, metadata: {finalizers: [batch.kubernetes.io/job-tracking]}}
- {kind: Pod, name: once, spec: {restartPolicy: Never}}
";

fn shop() -> (Deletion, Inventory) {
    let object = |short: &Value| {
        let mut object = short.clone();
        object["apiVersion"] = short["apiVersion"].as_str().unwrap_or("v1").into();
        for field in ["name", "uid"] {
            object["metadata"][field] = short["name"].clone();
        }
        object["metadata"]["namespace"] = "shop".into();
        if let Some(uid) = short.get("owner") {
            object["metadata"]["ownerReferences"] =
                json!([{"apiVersion": "apps/v1", "uid": uid, "controller": true}]);
        }
        object
    };
    let objects =
        Vec::from_iter(yaml::parse(SHOP.as_bytes()).unwrap().0.as_array().unwrap().iter().map(object));
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop", "deletionTimestamp": "T"}});
    let resource = |object: &Value| {
        let ((group, version), kind) = (group_and_version(object), text(object, "/kind").to_owned());
        let gvr = Gvr::new(group, version, &kind);
        ApiResource { gvr, kind, namespaced: true, verbs: vec![], subresources: vec![], preferred: true }
    };
    let resources =
        objects.iter().chain([&namespace]).filter(|it| it["kind"] != "Widget").map(resource).collect();
    (Deletion { namespace, objects, ..Deletion::default() }, Inventory { resources, ..Inventory::default() })
}

fn backups(contents: &[&[(&str, &str)]]) -> Backups {
    let backup = |(index, contents): (usize, &&[(&str, &str)])| Backup {
        id: index.to_string(),
        time: "T".to_owned(),
        partial: false,
        contents: contents.iter().map(|(key, uid)| (key.to_string(), uid.to_string())).collect(),
    };
    Backups { all: contents.iter().enumerate().map(backup).collect(), ..Backups::default() }
}

const PASSWORD: (&str, &str) = ("Secret/password", "password");
const DATA: (&str, &str) = ("PersistentVolumeClaim/data-db-0", "data-db-0");

fn names(undo: &NamespaceUndo, source: &str) -> String {
    undo.sources
        .get(source)
        .into_iter()
        .flat_map(BTreeMap::values)
        .flatten()
        .cloned()
        .collect::<Vec<_>>()
        .join(" ")
}

fn missing(undo: &NamespaceUndo) -> Vec<&str> {
    undo.missing.iter().filter_map(|line| line.split([':', '/']).nth(1)).collect()
}

#[test]
fn objects_come_from_the_history_and_values_and_data_from_backups() {
    let (deletion, inventory) = shop();
    let mut backups = backups(&[&[PASSWORD, ("Secret/deleted-earlier", "x")], &[PASSWORD, DATA]]);
    backups.changed_secrets.insert("password".to_owned());
    let undo = plan(&deletion, &inventory, &backups, true).unwrap();
    let order = Vec::from_iter(undo.items.iter().map(|item| name(&item.state))).join(" ");
    assert_eq!(order, "shop password settings data-db-0 unbound db web running database");
    assert_eq!(names(&undo, "from backup 0 of T"), "password");
    assert_eq!(names(&undo, "from backup 1 of T"), "data-db-0");
    assert_eq!(missing(&undo), ["widget"]);
    assert!(undo.warnings[0].starts_with("secret/password gets older values"), "{undo:?}");
    assert!(undo.warnings[1].ends_with("pod/once, job/done"), "{undo:?}");
}

#[test]
fn nothing_starts_on_an_empty_volume_unless_the_user_asks() {
    let (deletion, inventory) = shop();
    let namesakes = backups(&[&[(PASSWORD.0, "earlier"), (DATA.0, "earlier")]]);
    for backups in [Backups::default(), namesakes] {
        let undo = plan(&deletion, &inventory, &backups, false).unwrap();
        assert_eq!(missing(&undo), ["password", "data-db-0", "db", "database", "widget"]);
        assert!(undo.has_lost_volumes);
        let undo = plan(&deletion, &inventory, &backups, true).unwrap();
        assert_eq!(missing(&undo), ["password", "widget"]);
        assert_eq!(names(&undo, "with empty volumes"), "data-db-0");
    }
    let unreadable =
        Backups { error: Some("no route".to_owned()), is_unreadable: true, ..Backups::default() };
    assert!(plan(&deletion, &inventory, &unreadable, true).unwrap_err().to_string().contains("no route"));
    assert!(!plan(&deletion, &inventory, &unreadable, false).unwrap().has_lost_volumes);
}

#[test]
fn a_retained_volume_is_preferred_to_a_backup() {
    let (deletion, mut inventory) = shop();
    for (policy, holder, is_used) in [
        ("Retain", json!({"uid": "data-db-0"}), true),
        ("Retain", json!({"namespace": "shop", "name": "data-db-0"}), true),
        ("Retain", json!({"namespace": "other", "name": "data-db-0"}), false),
        ("Retain", json!({"uid": "another"}), false),
        ("Delete", json!({"uid": "data-db-0"}), false),
        ("Recycle", Value::Null, false),
    ] {
        let volume = json!({"spec": {"persistentVolumeReclaimPolicy": policy, "claimRef": holder}});
        inventory.volumes.insert("pv-db".to_owned(), volume.clone());
        let undo = plan(&deletion, &inventory, &backups(&[&[DATA]]), false).unwrap();
        let source = if is_used { "with their retained volumes" } else { "from backup 0 of T" };
        assert_eq!(names(&undo, source), "data-db-0", "{volume}");
    }
}

#[test]
fn no_operator_gets_to_replace_a_secret_that_a_backup_may_have() {
    let (mut deletion, inventory) = shop();
    deletion.objects.retain(|object| object["kind"] != CLAIM);
    for (is_unreadable, expected) in
        [(true, &["password", "database", "widget"][..]), (false, &["password", "widget"])]
    {
        let backups = Backups { error: Some("an error".to_owned()), is_unreadable, ..Backups::default() };
        assert_eq!(missing(&plan(&deletion, &inventory, &backups, false).unwrap()), expected);
    }
}

#[test]
fn a_snapshot_is_not_taken_again() {
    let (mut deletion, mut inventory) = shop();
    let snapshot = |name: &str, source: &str| {
        json!({"apiVersion": "snapshot.storage.k8s.io/v1", "kind": "VolumeSnapshot",
            "metadata": {"namespace": "shop", "name": name}, "spec": {"source": {(source): "a"}}})
    };
    deletion.objects = vec![
        snapshot("taken", "persistentVolumeClaimName"),
        snapshot("imported", "volumeSnapshotContentName"),
    ];
    let (gvr, kind) =
        (Gvr::new("snapshot.storage.k8s.io", "v1", "volumesnapshots"), "VolumeSnapshot".to_owned());
    inventory.resources.push(ApiResource { gvr, kind, ..inventory.resources[0].clone() });
    let undo = plan(&deletion, &inventory, &Backups::default(), false).unwrap();
    assert_eq!((missing(&undo), &*names(&undo, "from the history")), (vec!["taken"], "shop imported"));
}

#[test]
fn the_plan_says_that_the_namespace_may_have_other_users() {
    let (deletion, mut inventory) = shop();
    for (annotations, is_named) in [(Value::Null, true), (json!({UNDO_IN_PROGRESS: "9"}), false)] {
        inventory.objects.insert(id(&deletion.namespace), json!({"metadata": {"annotations": annotations}}));
        let undo = plan(&deletion, &inventory, &Backups::default(), false).unwrap();
        assert_eq!(undo.warnings.iter().any(|it| it.contains("its present users")), is_named, "{undo:?}");
    }
}

#[test]
fn what_has_expired_is_listed_or_comes_from_the_backup() {
    let (mut deletion, inventory) = shop();
    deletion.objects.retain(|object| object["apiVersion"] == "apps/v1");
    deletion.is_incomplete = true;
    let undo = plan(&deletion, &inventory, &Backups::default(), false).unwrap();
    assert_eq!(undo.missing[0], "configmap/settings: it has expired from the history");
    assert_eq!((missing(&undo)[1], missing(&undo)[3]), ("data-db-0", "db"));
    let undo = plan(&deletion, &inventory, &backups(&[&[PASSWORD, DATA]]), false).unwrap();
    assert_eq!(names(&undo, "from backup 0 of T"), "data-db-0 password");
    assert_eq!(names(&undo, "from the history"), "web shop db");
}

#[test]
fn an_object_that_exists_is_not_created() {
    let (deletion, mut inventory) = shop();
    inventory
        .objects
        .extend(deletion.objects.iter().chain([&deletion.namespace]).map(|it| (id(it), it.clone())));
    let undo = plan(&deletion, &inventory, &Backups::default(), false).unwrap();
    assert!(!undo.has_work() && missing(&undo) == ["data-db-0", "widget"], "{undo:?}");
    assert!(undo.missing[0].contains("it exists with another volume"));
    assert_eq!(missing(&plan(&deletion, &inventory, &Backups::default(), true).unwrap()), ["widget"]);
}
