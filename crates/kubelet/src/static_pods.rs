//! Pods from files on the node. They run without the API server, which sees them as mirror pods.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use api::core::v1::{Node, Pod};
use api::meta::v1::{DeleteOptions, OwnerReference};
use sha2::{Digest, Sha256};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::context::Context;
use crate::pod::{manifest, spec, status};
use crate::pods::Pods;

const SOURCE: &str = "file";
/// How soon a mirror shows a change of its pod.
const MIRROR: std::time::Duration = std::time::Duration::from_secs(1);

/// Starts the directory's pods before it returns: to housekeeping, what runs without a worker is left over.
pub fn begin(context: &Arc<Context>, pods: &Pods, shutdown: &CancellationToken) {
    let Some(dir) = context.config.static_pod_path.clone() else { return };
    let known = read(&dir, &context.config.node_name);
    start(pods, &known);
    tokio::spawn(run(context.clone(), pods.clone(), dir, known, shutdown.clone()));
}

/// Reads the directory again and again until `shutdown`, and keeps mirrors in the API.
async fn run(
    context: Arc<Context>,
    pods: Pods,
    dir: PathBuf,
    mut known: BTreeMap<String, Arc<Pod>>,
    shutdown: CancellationToken,
) {
    let mut mirroring: Option<AbortOnDropHandle<()>> = None;
    loop {
        let read_again = tokio::time::Instant::now() + context.config.file_check_frequency;
        loop {
            start(&pods, &known);
            // No pod waits for it, since it may be the one that the API needs. Nor is it broken off: behind a slow
            // webhook no mirror would ever be made.
            if mirroring.as_ref().is_none_or(|round| round.is_finished()) {
                let round = mirror(context.clone(), pods.clone(), known.clone());
                mirroring = Some(AbortOnDropHandle::new(tokio::spawn(round)));
            }
            // Statuses are compared in memory: only a change costs a request.
            let quick = if known.is_empty() && pods.mirrors().is_empty() {
                read_again
            } else {
                tokio::time::Instant::now() + MIRROR
            };
            tokio::select! {
                biased;
                () = shutdown.cancelled() => return,
                () = tokio::time::sleep_until(quick.min(read_again)) => {}
            }
            if tokio::time::Instant::now() >= read_again {
                break;
            }
        }
        let found = read(&dir, &context.config.node_name);
        for (uid, pod) in &known {
            if !found.contains_key(uid) {
                pods.remove(pod);
            }
        }
        known = found;
    }
}

/// Starts the pods that have no worker. One whose file has changed waits for the end of the former, which has its ports
/// and its files. So does one whose file has come back: a worker never goes back.
/// A file that names its uid stays one pod, as upstream has it, and its worker is told of the change.
fn start(pods: &Pods, known: &BTreeMap<String, Arc<Pod>>) {
    for (uid, pod) in known {
        if let Some(handle) = pods.get(uid) {
            let desired = handle.desired.borrow().clone();
            let changed =
                spec::annotation(&desired.pod, spec::CONFIG_HASH) != spec::annotation(pod, spec::CONFIG_HASH);
            if changed && !desired.removed && is_namesake(&desired.pod, pod) {
                pods.put(pod.clone());
            }
            continue;
        }
        let is_former = |other: &Pod| {
            spec::is_static(other) && !known.contains_key(spec::uid(other)) && is_namesake(other, pod)
        };
        if !pods.list().iter().any(|handle| is_former(&handle.pod())) {
            pods.put(pod.clone());
        }
    }
}

fn is_namesake(a: &Pod, b: &Pod) -> bool {
    (spec::namespace(a), spec::name(a)) == (spec::namespace(b), spec::name(b))
}

/// The pods of a directory by uid. A file that is no valid pod is said in the log and passed over.
fn read(dir: &Path, node_name: &str) -> BTreeMap<String, Arc<Pod>> {
    let mut out = BTreeMap::new();
    let Ok(entries) = std::fs::read_dir(dir) else { return out };
    for entry in entries.flatten() {
        let path = entry.path();
        let hidden = entry.file_name().to_string_lossy().starts_with('.');
        if hidden || !path.is_file() {
            continue;
        }
        match std::fs::read_to_string(&path)
            .map_err(|e| e.to_string())
            .and_then(|text| parse(&text, node_name))
        {
            Ok(pod) => {
                out.insert(spec::uid(&pod).to_owned(), Arc::new(pod));
            }
            Err(error) => {
                tracing::warn!(path = %path.display(), "the static pod of this file does not run: {error}")
            }
        }
    }
    out
}

/// A pod from its manifest (YAML or JSON): named after the node, with upstream's annotations and the defaults
/// that the API server would have set.
pub fn parse(text: &str, node_name: &str) -> Result<Pod, String> {
    let (value, _) = apimachinery::codec::yaml::parse(text.as_bytes()).map_err(|e| e.to_string())?;
    let mut pod = manifest::checked(value, node_name)?;
    let hash: String =
        Sha256::digest(format!("{node_name}\n{text}")).iter().take(16).map(|b| format!("{b:02x}")).collect();
    let meta = &mut pod.metadata;
    if meta.uid.as_deref().unwrap_or_default().is_empty() {
        meta.uid = Some(hash.clone());
    }
    let annotations = meta.annotations.get_or_insert_default();
    annotations.insert(spec::CONFIG_HASH.into(), hash);
    annotations.insert(spec::CONFIG_SOURCE.into(), SOURCE.into());
    if let Some(pod_spec) = &mut pod.spec {
        pod_spec.node_name = Some(node_name.into());
        // They must not be evicted for a taint.
        let tolerations = pod_spec.tolerations.get_or_insert_default();
        tolerations.push(api::core::v1::Toleration {
            operator: Some("Exists".into()),
            effect: Some("NoExecute".into()),
            ..Default::default()
        });
    }
    Ok(pod)
}

/// Brings the API's mirrors in line, with their statuses.
async fn mirror(context: Arc<Context>, pods: Pods, known: BTreeMap<String, Arc<Pod>>) {
    let client = &context.client;
    for mirror in pods.mirrors() {
        let hash = spec::annotation(&mirror, spec::CONFIG_MIRROR).unwrap_or_default();
        // No worker ends a mirror that somebody has deleted with grace. It goes here, and is made anew.
        let waits = mirror.metadata.deletion_grace_period_seconds.is_some_and(|grace| grace > 0);
        if !waits && known.values().any(|p| spec::annotation(p, spec::CONFIG_HASH) == Some(hash)) {
            continue;
        }
        let options = DeleteOptions { grace_period_seconds: Some(0), ..DeleteOptions::default() };
        let options = client::with_uid(options, spec::uid(&mirror));
        let deleted = client.delete::<Pod>(spec::namespace(&mirror), spec::name(&mirror), &options).await;
        if let Err(error) = deleted.or_else(|e| if e.is_not_found() { Ok(()) } else { Err(e) }) {
            tracing::debug!("deleting a mirror pod: {}", error.chain());
        }
    }
    for pod in known.values() {
        let Some(mirror) = pods.mirror(pod) else {
            if let Err(error) = create(&context, pod).await {
                tracing::debug!("making a mirror pod: {error}");
            }
            continue;
        };
        let Some(handle) = pods.get(spec::uid(pod)) else { continue };
        let wanted = handle.status();
        let Some(patch) = status::patch(spec::uid(&mirror), spec::status(&mirror), &wanted) else { continue };
        let patch = client::Patch::Strategic(patch);
        if let Err(error) = client.patch_status::<Pod>(spec::namespace(pod), spec::name(pod), &patch).await {
            tracing::debug!("writing a mirror pod's status: {}", error.chain());
        }
    }
}

async fn create(context: &Context, pod: &Pod) -> Result<(), String> {
    let node: Node = context.client.get("", &context.config.node_name).await.map_err(|e| e.chain())?;
    let mut mirror = pod.clone();
    let hash = spec::annotation(pod, spec::CONFIG_HASH).unwrap_or_default().to_owned();
    mirror.metadata.uid = None;
    mirror.metadata.annotations.get_or_insert_default().insert(spec::CONFIG_MIRROR.into(), hash);
    mirror.metadata.owner_references = Some(vec![OwnerReference {
        api_version: "v1".into(),
        kind: "Node".into(),
        name: context.config.node_name.clone(),
        uid: node.metadata.uid.unwrap_or_default(),
        controller: Some(true),
        ..OwnerReference::default()
    }]);
    match context.client.create(&mirror).await {
        Err(error) if !error.is_already_exists() => Err(error.chain()),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifests() {
        let text =
            "apiVersion: v1\nkind: Pod\nmetadata: {name: a}\nspec:\n  containers:\n  - {name: c, image: i}\n";
        let pod = parse(text, "Node1").expect("a pod");
        assert_eq!((spec::namespace(&pod), spec::name(&pod)), ("default", "a-node1"));
        assert!(spec::is_static(&pod) && !spec::is_mirror(&pod));
        assert!(!spec::is_static(&spec::from_api(Arc::new(pod.clone()))), "the same words from the API");
        assert_eq!(spec::uid(&pod).len(), 32);
        assert_ne!(spec::uid(&pod), spec::uid(&parse(text, "Node2").expect("a pod")));
        let mode =
            parse(&format!("{text}  volumes:\n  - {{name: v, downwardAPI: {{defaultMode: 0644}}}}\n"), "n");
        let volume = mode.expect("a pod").spec.and_then(|spec| spec.volumes?.pop());
        assert_eq!(volume.and_then(|volume| volume.downward_api?.default_mode), Some(0o644));
        for bad in ["", "kind: Service", "kind: Pod\nmetadata: {}", ": :"] {
            assert!(parse(bad, "n").is_err(), "{bad}");
        }
    }

    /// The four that kubeadm writes have this form.
    #[test]
    fn kubeadms_manifest_is_taken() {
        let text = "\
apiVersion: v1
kind: Pod
metadata:
  annotations: {kubeadm.kubernetes.io/etcd.advertise-client-urls: 'https://192.0.2.1:2379'}
  creationTimestamp: null
  labels: {component: etcd, tier: control-plane}
  name: etcd
  namespace: kube-system
spec:
  containers:
  - command: [etcd, --data-dir=/var/lib/etcd]
    image: registry.k8s.io/etcd:3.6.4-0
    imagePullPolicy: IfNotPresent
    livenessProbe:
      failureThreshold: 8
      httpGet: {host: 127.0.0.1, path: /livez, port: probe-port, scheme: HTTP}
      initialDelaySeconds: 10
      periodSeconds: 10
      timeoutSeconds: 15
    name: etcd
    ports:
    - {containerPort: 2381, name: probe-port, protocol: TCP}
    resources:
      requests: {cpu: 100m, memory: 100Mi}
    volumeMounts:
    - {mountPath: /var/lib/etcd, name: etcd-data}
  hostNetwork: true
  priority: 2000001000
  priorityClassName: system-node-critical
  securityContext:
    seccompProfile: {type: RuntimeDefault}
  volumes:
  - hostPath: {path: /var/lib/etcd, type: DirectoryOrCreate}
    name: etcd-data
status: {}
";
        let pod = parse(text, "n").expect("a pod");
        assert_eq!((spec::namespace(&pod), spec::name(&pod)), ("kube-system", "etcd-n"));
        assert_eq!(crate::pod::resources::qos_class(&pod), "Burstable");
    }

    #[test]
    fn a_bad_file_stops_no_other() {
        let dir = tempfile::tempdir().expect("tempdir");
        for (name, container) in [("a", "Not_A_Label"), ("b", "c")] {
            let pod = tree::json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
                "spec": {"containers": [{"name": container, "image": "i"}]}});
            std::fs::write(dir.path().join(name), pod.to_string()).expect("write");
        }
        let names: Vec<String> =
            read(dir.path(), "n").values().map(|pod| spec::name(pod).to_owned()).collect();
        assert_eq!(names, ["b-n"]);
    }
}
