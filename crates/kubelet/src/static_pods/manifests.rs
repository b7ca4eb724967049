//! Reads static pod manifests, and converts them to pods.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use api::core::v1::Pod;
use sha2::{Digest, Sha256};

use super::changes::ReadScope;
use super::is_namesake;
use crate::pod::{manifest, spec};

pub const SOURCE: &str = "file";

/// A directory of manifests, or a single one.
pub struct Manifests {
    path: PathBuf,
    node_name: String,
    /// The last content of each file. It is kept while a file is unreadable, so that running out of file
    /// descriptors does not stop the control plane.
    files: BTreeMap<PathBuf, Vec<u8>>,
    is_listed: bool,
}

impl Manifests {
    pub fn new(path: PathBuf, node_name: &str) -> Manifests {
        Manifests { path, node_name: node_name.into(), files: BTreeMap::new(), is_listed: false }
    }

    /// Whether the path has been listed successfully at least once.
    pub fn is_listed(&self) -> bool {
        self.is_listed
    }

    /// Returns the pods by UID. An invalid file is logged and skipped. So is a file whose pod has the same
    /// name as that of an earlier file, which is usually a leftover copy.
    pub fn read(&mut self, due: &ReadScope) -> BTreeMap<String, Arc<Pod>> {
        self.refresh(due);
        let mut out: BTreeMap<String, Arc<Pod>> = BTreeMap::new();
        for (path, bytes) in &self.files {
            let text = str::from_utf8(bytes).map_err(|e| e.to_string());
            let why = match text.and_then(|text| parse(text, &self.node_name)) {
                Ok(pod) if out.values().any(|other| is_namesake(other, &pod)) => {
                    format!("another file already defines the pod {}", spec::name(&pod))
                }
                Ok(pod) => {
                    out.insert(spec::uid(&pod).to_owned(), Arc::new(pod));
                    continue;
                }
                Err(why) => why,
            };
            tracing::warn!(path = %path.display(), "skipping the static pod manifest: {why}");
        }
        out
    }

    fn refresh(&mut self, due: &ReadScope) {
        let Some(paths) = or_nothing(&self.path, list(&self.path)) else { return };
        self.files.retain(|path, _| paths.contains(path));
        let was_listed = std::mem::replace(&mut self.is_listed, true);
        let is_due = |path: &PathBuf| match due {
            ReadScope::Files(names) if was_listed => {
                path.file_name().is_some_and(|name| names.contains(name))
            }
            _ => true,
        };
        for path in paths.into_iter().filter(is_due) {
            let read = path.metadata().and_then(|it| it.is_file().then(|| std::fs::read(&path)).transpose());
            match or_nothing(&path, read) {
                Some(Some(bytes)) => drop(self.files.insert(path, bytes)),
                Some(None) => drop(self.files.remove(&path)),
                None => {}
            }
        }
    }
}

/// Treats a missing path as empty. Logs any other error and returns `None`.
fn or_nothing<T: Default>(path: &Path, read: io::Result<T>) -> Option<T> {
    match read {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            tracing::warn!(path = %path.display(), "cannot read static pod manifests, keeping the current pods: {error}");
            None
        }
        read => Some(read.unwrap_or_default()),
    }
}

fn list(path: &Path) -> io::Result<Vec<PathBuf>> {
    if path.metadata()?.is_file() {
        return Ok(vec![path.to_owned()]);
    }
    let entries = std::fs::read_dir(path)?.collect::<io::Result<Vec<_>>>()?;
    let shown = entries.iter().filter(|entry| !entry.file_name().to_string_lossy().starts_with('.'));
    Ok(shown.map(|entry| entry.path()).collect())
}

/// Parses a manifest file (YAML or JSON).
fn parse(text: &str, node_name: &str) -> Result<Pod, String> {
    let (value, _) = apimachinery::codec::yaml::parse(text.as_bytes()).map_err(|e| e.to_string())?;
    static_pod(value, SOURCE, text, node_name)
}

/// The pod gets the node's name as a suffix, upstream's annotations, and the API server's defaults. Its hash
/// is that of `text`.
pub fn static_pod(value: tree::Value, source: &str, text: &str, node_name: &str) -> Result<Pod, String> {
    let mut pod = manifest::checked(value, node_name)?;
    let hash = hex::encode(&Sha256::digest(format!("{node_name}\n{text}"))[..16]);
    let meta = &mut pod.metadata;
    if meta.uid.as_deref().unwrap_or_default().is_empty() {
        meta.uid = Some(hash.clone());
    }
    let annotations = meta.annotations.get_or_insert_default();
    annotations.insert(spec::CONFIG_HASH.into(), hash);
    annotations.insert(spec::CONFIG_SOURCE.into(), source.into());
    if let Some(pod_spec) = &mut pod.spec {
        pod_spec.node_name = Some(node_name.into());
    }
    // Pods from files must not be evicted because of a taint. As upstream, those from a URL may be.
    if let Some(pod_spec) = pod.spec.as_mut().filter(|_| source == SOURCE) {
        let tolerations = pod_spec.tolerations.get_or_insert_default();
        tolerations.push(api::core::v1::Toleration {
            operator: Some("Exists".into()),
            effect: Some("NoExecute".into()),
            ..Default::default()
        });
    }
    Ok(pod)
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

    /// The four manifests that kubeadm writes have this form.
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
        let names: Vec<String> = Manifests::new(dir.path().into(), "n")
            .read(&ReadScope::All)
            .values()
            .map(|pod| spec::name(pod).to_owned())
            .collect();
        assert_eq!(names, ["b-n"]);
    }

    fn write(path: &Path, container: &str) {
        let pod = tree::json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"},
            "spec": {"containers": [{"name": container, "image": "i"}]}});
        std::fs::write(path, pod.to_string()).expect("write");
    }

    fn containers(manifests: &mut Manifests) -> String {
        manifests
            .read(&ReadScope::All)
            .values()
            .map(|pod| spec::spec(pod).containers[0].name.as_str())
            .collect()
    }

    #[test]
    fn a_copy_runs_only_if_the_path_names_it() {
        let dir = tempfile::tempdir().expect("tempdir");
        write(&dir.path().join("p.yaml.bak"), "old");
        write(&dir.path().join("p.yaml"), "new");
        assert_eq!(containers(&mut Manifests::new(dir.path().into(), "n")), "new");
        assert_eq!(containers(&mut Manifests::new(dir.path().join("p.yaml.bak"), "n")), "old");
    }

    #[test]
    fn what_cannot_be_read_stays_and_what_is_gone_goes() {
        for name in ["d", "d/p"] {
            let top = tempfile::tempdir().expect("tempdir");
            let (dir, broken) = (top.path().join("d"), top.path().join(name));
            std::fs::create_dir(&dir).expect("dir");
            write(&dir.join("p"), "c");
            let mut manifests = Manifests::new(dir, "n");
            assert_eq!(containers(&mut manifests), "c");
            std::fs::rename(&broken, top.path().join("away")).expect("rename");
            std::os::unix::fs::symlink(&broken, &broken).expect("a loop");
            assert_eq!(containers(&mut manifests), "c", "{name}");
            std::fs::remove_file(&broken).expect("remove");
            assert_eq!(containers(&mut manifests), "", "{name}");
        }
    }

    #[test]
    fn a_file_that_is_being_written_is_not_read_for_the_sake_of_another() {
        let dir = tempfile::tempdir().expect("tempdir");
        let mut manifests = Manifests::new(dir.path().into(), "n");
        let mut pods_after = |name: &str| manifests.read(&ReadScope::Files([name.into()].into())).len();
        write(&dir.path().join("p"), "c");
        assert_eq!(pods_after("other"), 1, "at first all is read");
        std::fs::write(dir.path().join("p"), "").expect("write");
        assert_eq!([pods_after("other"), pods_after("p")], [1, 0]);
    }
}
