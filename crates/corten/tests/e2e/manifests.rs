//! Tests the manifests in the data directory, and the warnings about unsupported features.

use std::fs;

use super::cluster::{Cluster, eventually, step, stop};

/// Each object comes before what it depends on.
const APP: &str = r#"
apiVersion: example.com/v1
kind: Widget
metadata: {name: w, namespace: shop}
---
apiVersion: v1
kind: List
items:
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata: {name: data, namespace: shop}
  spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
- {apiVersion: v1, kind: Namespace, metadata: {name: shop}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {kind: Widget, plural: widgets}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
"#;

const IGNORED: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: shaped, annotations: {kubernetes.io/ingress-bandwidth: 1M}}
spec:
  nodeSelector: {no-such: node}
  containers: [{name: c, image: e2e.local/busybox:1}]
  volumes: [{name: code, gitRepo: {repository: r}}]
---
apiVersion: v1
kind: Service
metadata: {name: peers, annotations: {service.alpha.kubernetes.io/tolerate-unready-endpoints: "true"}}
spec: {clusterIP: None}
"#;

fn config_maps(names: &[&str]) -> String {
    let one = |name| {
        format!("---\napiVersion: v1\nkind: ConfigMap\nmetadata: {{name: {name}, labels: {{test: x}}}}\n")
    };
    names.iter().map(one).collect()
}

#[track_caller]
fn until_config_maps(c: &Cluster, expect: &str) {
    let get = ["get", "configmaps", "-l", "test", "-o", "jsonpath={.items[*].metadata.name}"];
    eventually(&format!("the ConfigMaps are {expect:?}"), || c.kubectl(&get).is(expect));
}

/// Waits until there is one manifest problem for each of these texts.
#[track_caller]
fn until_problems(c: &Cluster, expect: &[&str]) {
    eventually(&format!("the problems are {expect:?}"), || {
        let files = fs::read_dir(c.dir.join("corten.state/problems")).into_iter().flatten().flatten();
        let all = files.filter_map(|file| fs::read_to_string(file.path()).ok());
        let all: Vec<String> = all.filter(|problem| problem.contains(r#""subject":"manifest"#)).collect();
        let text = all.join("\n");
        if all.len() == expect.len() && expect.iter().all(|e| text.contains(e)) { Ok(()) } else { Err(text) }
    });
}

#[track_caller]
fn until_warned(c: &Cluster, expect: &str) {
    let names = "jsonpath={.items[*].involvedObject.name}";
    let get = ["get", "events", "--field-selector=reason=Unsupported,type=Warning", "-o", names];
    eventually("each cause has one event", || c.kubectl(&get).is(expect));
}

#[test]
fn manifests_are_applied_and_what_is_ignored_gets_a_warning() {
    let Some(c) = Cluster::prepare(&[]) else { return };
    let folder = c.dir.join("manifests");
    let write = |name: &str, text: &str| fs::write(folder.join(name), text).unwrap();
    let remove = |name: &str| fs::remove_file(folder.join(name)).unwrap();

    step("the first start names a bad file");
    fs::create_dir(&folder).unwrap();
    write("broken.yaml", "kind: Pod\n a: b\n");
    c.up().ok().has(&["error: manifest broken.yaml", "line 2"]);

    step("good files are applied beside bad ones");
    fs::create_dir(folder.join("sub")).unwrap();
    write("sub/app.yml", APP);
    write("ignored.yaml", IGNORED);
    write("one.yaml", &config_maps(&["a", "b", "c", "d"]));
    write("skipped.yaml.skip", "");
    write("skipped.yaml", &config_maps(&["skipped"]));
    write("typo.yaml", &(config_maps(&["e", "typo"]) + "dat: {}\n"));
    write("chart.json", r#"{"apiVersion": "charts.test/v1", "kind": "Chart", "metadata": {"name": "h"}}"#);
    write("early.yaml", "{apiVersion: v1, kind: Secret, metadata: {name: s, namespace: later}}");
    until_config_maps(&c, "a b c d e");
    c.until_field("shop", "widget/w", "{.metadata.name}", "w");
    until_problems(&c, &["line 2", ".dat: field not declared", "the cluster has no kind Chart", "later"]);
    until_warned(&c, "peers shaped shaped");

    step("a fixed file is applied, and so is an object whose namespace has come");
    remove("broken.yaml");
    remove("chart.json");
    write("typo.yaml", &config_maps(&["e", "typo"]));
    until_config_maps(&c, "a b c d e typo");
    c.kubectl(&["create", "namespace", "later"]).ok();
    until_problems(&c, &[]);
    c.kubectl(&["get", "-n", "later", "secret/s"]).ok();

    step("a file that breaks deletes nothing; one that is renamed keeps its objects");
    let uids = || c.words("default", "configmaps a b c d", "{.items[*].metadata.uid}");
    let before = uids();
    write("one.yaml", "{");
    write("typo.yaml", &config_maps(&["e"]));
    until_config_maps(&c, "a b c d e");
    until_problems(&c, &["not deleted until this is fixed: ConfigMap default/a"]);
    remove("one.yaml");
    write("two.yaml", &config_maps(&["a", "b", "c", "d"]));
    until_problems(&c, &[]);
    assert_eq!(uids(), before);

    step("files go while Corten is stopped");
    for name in ["c", "d"] {
        c.kubectl(&["delete", "configmap", name]).ok();
        c.kubectl_with(&["create", "-f", "-"], &config_maps(&[name])).ok();
    }
    c.kubectl(&["delete", "events", "--field-selector=reason=Unsupported"]).ok();
    stop(&c.dir);
    fs::remove_dir_all(folder.join("sub")).unwrap();
    write("two.yaml", &config_maps(&["a", "d"]));
    c.up().ok();
    until_config_maps(&c, "a c d e");
    for object in ["widget/w", "namespace/shop", "crd/widgets.example.com", "pvc/data"] {
        c.field("shop", object, "{.metadata.deletionTimestamp}").is("").unwrap();
    }

    step("what the user has created again stays, also after it was applied to");
    remove("two.yaml");
    until_config_maps(&c, "c d e");

    step("what existed before its file stays, and so does what has data or owns some");
    c.kubectl_with(&["create", "-f", "-"], &config_maps(&["older"])).ok();
    write("data.yaml", &config_maps(&["filled", "older", "owner", "plain"]));
    until_config_maps(&c, "c d e filled older owner plain");
    c.kubectl(&["patch", "configmap/filled", "-p", r#"{"data": {"only": "copy"}}"#]).ok();
    for (kind, owner_kind) in [("ServiceAccount", "ConfigMap"), ("Secret", "ServiceAccount")] {
        let uid = c.field("default", &format!("{owner_kind}/owner"), "{.metadata.uid}").ok().out;
        c.apply(&format!(
            "---\n{{apiVersion: v1, kind: {kind}, metadata: {{name: owner, \
             ownerReferences: [{{apiVersion: v1, kind: {owner_kind}, name: owner, uid: '{uid}'}}]}}}}"
        ));
    }
    remove("data.yaml");
    until_config_maps(&c, "c d e filled older owner");
    c.kubectl(&["delete", "configmap", "filled", "older", "owner"]).ok();

    step("neither a restart nor an update repeats a warning");
    c.kubectl(&["annotate", "pod/shaped", "kubernetes.io/egress-bandwidth=1M"]).ok();
    until_warned(&c, "shaped");

    step("a folder that is missing deletes nothing");
    let moved = c.home.join("manifests");
    fs::rename(&folder, &moved).unwrap();
    until_problems(&c, &["listing it"]);
    until_config_maps(&c, "c d e");
    fs::rename(&moved, &folder).unwrap();
    until_problems(&c, &[]);

    step("in a cluster that is older than the feature, the folder is the user's until --enable");
    stop(&c.dir);
    let settings = c.dir.join("cluster.json");
    let mut saved: tree::Value = serde_json::from_slice(&fs::read(&settings).unwrap()).unwrap();
    saved["format"] = tree::json!(1);
    fs::write(&settings, saved.to_string()).unwrap();
    write("typo.yaml", &config_maps(&["f"]));
    c.up().ok();
    c.corten(&["config", "show"], &[]).ok().has(&["manifests,ingress,load-balancer"]);
    until_config_maps(&c, "c d e");
    stop(&c.dir);
    c.up_with(&["--enable", "manifests"]).ok();
    until_config_maps(&c, "c d f");

    step("a purge leaves the files");
    c.corten(&["down"], &["--purge-all"]).ok();
    assert!(folder.join("typo.yaml").exists());
}
