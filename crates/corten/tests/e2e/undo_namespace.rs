//! `corten undo namespace/NAME`: objects from the history, and Secrets and volumes from a backup.

use std::process::Command;

use nix::sys::signal::Signal;

use crate::cluster::{BackgroundProcess, CORTEN, Cluster, eventually, step};

const WIDGETS: &str = "
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: widgets, kind: Widget}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
";
/// The pod `db-0`, with two volumes and a password.
pub const DATABASE: &str = r#"
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - name: db
        image: e2e.local/busybox:1
        command: [sleep, "100000"]
        env: [{name: PASSWORD, valueFrom: {secretKeyRef: {name: db, key: password, optional: true}}}]
        volumeMounts: [{name: data, mountPath: /data}, {name: log, mountPath: /log}]
  volumeClaimTemplates:
  - {metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
  - {metadata: {name: log}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
---
{apiVersion: v1, kind: Secret, metadata: {name: db}, stringData: {password: swordfish}}
"#;
const OTHERS: &str = r#"---
{apiVersion: example.com/v1, kind: Widget, metadata: {name: owner}}
---
{apiVersion: v1, kind: Secret, metadata: {name: revoked}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: refused}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: owned, finalizers: [example.com/hold]}, data: {age: old}}
---
apiVersion: batch/v1
kind: Job
metadata: {name: migration}
spec: {template: {spec: {restartPolicy: Never, containers: [{name: a, image: "e2e.local/busybox:1", command: ["true"]}]}}}
"#;
const POLICY: &str = r#"
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: refuse}
spec:
  matchConstraints: {resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [configmaps]}]}
  validations: [{expression: "object.metadata.name != 'refused'", message: not this one}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: refuse}
spec: {policyName: refuse, validationActions: [Deny]}
"#;

/// A cluster with a repository for backups in its settings.
pub fn cluster_with_repository() -> Option<Cluster> {
    let cluster = Cluster::prepare(&["--disable=ingress,load-balancer"])?;
    let (file, home) = (cluster.home.join("config.yaml"), cluster.home.display());
    std::fs::write(cluster.home.join("password"), "a password").unwrap();
    let settings = format!("backup-repository: {home}/backups\nbackup-password-file: {home}/password\n");
    std::fs::write(&file, settings).unwrap();
    cluster.up_with(&[&format!("--config={}", file.display())]).ok();
    Some(cluster)
}

/// Waits until `db-0` runs.
pub fn in_database(cluster: &Cluster, namespace: &str, script: &str) -> String {
    eventually("the database runs", || cluster.sh(namespace, "db-0", script).done()).out.trim().to_owned()
}

#[test]
fn a_namespace_comes_back_with_its_objects_secrets_and_data() {
    if !prerequisites::has_builtin_store() {
        return;
    }
    let Some(c) = cluster_with_repository() else { return };
    let kubectl = |line: &str| c.kubectl(&Vec::from_iter(line.split(' '))).ok().out;
    let create =
        |namespace: &str, manifest: &str| c.kubectl_with(&["create", "-n", namespace, "-f", "-"], manifest);
    let undo = |line: &str| c.corten(&["undo"], &Vec::from_iter(line.split(' ')));
    let field = |object: &str, path: &str| c.field("shop", object, path).ok().out;
    let count = if prerequisites::is_full_run() { 3000 } else { 100 };

    c.apply(WIDGETS);
    kubectl("create namespace shop");
    create("shop", DATABASE).ok();
    kubectl("wait --for=condition=Established crd/widgets.example.com");
    create("shop", OTHERS).ok();
    let owner = format!(
        r#"{{"metadata":{{"ownerReferences":[{{"apiVersion":"example.com/v1","kind":"Widget","name":"owner","uid":"{}"}}]}}}}"#,
        field("widget/owner", "{.metadata.uid}")
    );
    kubectl(&format!("-n shop patch configmap/owned --type=merge -p {owner}"));
    kubectl(&format!("-n shop patch secret/db --type=merge -p {owner}"));
    in_database(&c, "shop", "echo saved | tee /data/file >/log/file");
    c.until_field("shop", "job/migration", "{.status.succeeded}", "1");
    c.corten(&["backup", "create"], &[]).ok();

    step("the namespace changes after the backup");
    kubectl(r#"-n shop patch configmap/owned -p {"data":{"age":"new"}}"#);
    kubectl(r#"-n shop patch serviceaccount/default -p {"imagePullSecrets":[{"name":"registry"}]}"#);
    kubectl("-n shop delete secret/revoked");
    kubectl("-n shop create secret generic newer");
    kubectl("-n shop create deployment web --image=none --replicas=0");
    let map = |number| {
        format!(
            "---\n{{apiVersion: v1, kind: ConfigMap, metadata: {{name: m-{number}, labels: {{a: b}}}}}}\n"
        )
    };
    // One kubectl for all would exceed a command's time limit on a busy machine.
    for first in (0..count).step_by(100) {
        create("shop", &String::from_iter((first..first + 100).map(map))).ok();
    }
    in_database(&c, "shop", "echo newer >/log/file");
    let volume = field("pvc/log-db-0", "{.spec.volumeName}");
    kubectl(&format!(r#"patch pv {volume} -p {{"spec":{{"persistentVolumeReclaimPolicy":"Retain"}}}}"#));
    c.apply(POLICY);

    step("a namespace that is still being deleted cannot come back");
    kubectl("delete namespace shop --wait=false");
    undo("namespace/shop --yes").fails().has(&["still being deleted"]);
    kubectl(r#"-n shop patch configmap/owned --type=merge -p {"metadata":{"finalizers":null}}"#);
    kubectl("wait --for=delete namespace/shop --timeout=300s");

    step("the plan names each object's source, and nothing is written without a confirmation");
    let plan = undo("namespace/shop").fails().has(&[
        "PersistentVolumeClaim data-db-0\n  Secret db\n",
        "with their retained volumes:\n  PersistentVolumeClaim log-db-0",
        "secret/newer: the history keeps no values, and backup",
        "job/migration",
        "nothing was written",
    ]);
    assert!(!plan.out.contains("revoked") && !plan.out.contains("ReplicaSet"), "{plan}");
    assert_eq!(kubectl("get namespace shop --ignore-not-found"), "");

    step("an undo is cut off, and run again");
    let mut command = Command::new(CORTEN);
    let first =
        BackgroundProcess::start(command.args(["undo", "ns/shop", "--yes", "--data-dir"]).arg(&c.dir));
    eventually("the restore runs", || {
        Some(first.err()).filter(|it| !it.contains("restor")).map_or(Ok(()), Err)
    });
    first.signal(Signal::SIGKILL);
    eventually("the undo has stopped", || first.ended());
    let second = undo("namespace/shop --yes").has(&[
        "missing: configmap/refused",
        "not this one",
        "missing: secret/newer",
    ]);
    assert_eq!(second.code, 3, "{second}");
    assert_eq!(
        in_database(&c, "shop", "echo $PASSWORD $(cat /data/file /log/file)"),
        "swordfish saved newer"
    );
    assert_eq!(field("configmap/owned", "{.data.age}{.metadata.annotations}"), "new");
    assert_eq!(field("serviceaccount/default", "{.imagePullSecrets[0].name}"), "registry");
    for object in ["configmap/owned", "secret/db"] {
        assert_eq!(
            field(object, "{.metadata.ownerReferences[0].uid}"),
            field("widget/owner", "{.metadata.uid}")
        );
    }
    assert_eq!(c.words("shop", "secrets,jobs,deployments", "{.items[*].metadata.name}"), ["db", "web"]);
    assert_eq!(c.words("shop", "configmaps -l a=b", "{.items[*].metadata.name}").len(), count);
    assert_eq!(field("namespace/shop", "{.metadata.annotations}"), "");

    step("a further undo adds what admission had refused");
    kubectl("delete validatingadmissionpolicybinding refuse");
    eventually("the policy is gone", || {
        undo("namespace/shop --yes").has(&["missing: secret/newer"]);
        c.field("shop", "configmap/refused", "{.kind}").done()
    });

    step("without a backup, nothing starts on an empty volume unless the user asks");
    kubectl("create namespace plain");
    create("plain", DATABASE).ok();
    in_database(&c, "plain", "touch /data/file");
    kubectl("delete namespace plain");
    let lost = [
        "data-db-0: its volume is gone, and there is no backup",
        "statefulset/db: it would start on an empty",
    ];
    undo("namespace/plain --yes").fails().has(&lost);
    assert!(c.words("plain", "statefulsets,persistentvolumeclaims", "{.items[*].metadata.name}").is_empty());
    let result = undo("namespace/plain --yes --empty-volumes -o json").json();
    assert!(result["created"] == 3 && result["missing"][1].is_null(), "{result}");
    assert_eq!(in_database(&c, "plain", "ls /data"), "");

    step("a change of the namespace itself is undone as any other");
    kubectl("label namespace plain team=a");
    undo("namespace/plain --yes").ok().has(&["-    team: a", "restored"]);
}
