//! The node authorizer's graph: the pods bound to each node, and the objects that they refer to. Pure.

use std::collections::{BTreeSet, HashMap, HashSet, hash_map::Entry};

pub use kinds::pod::references::Kind;
use tree::Value;

type Key = (String, String);
type Ref = (Kind, String, String);

#[derive(Default)]
struct Pod {
    node: String,
    refs: Vec<Ref>,
}

#[derive(Default)]
struct Volume {
    claim: Key,
    secrets: Vec<Key>,
}

/// The graph, updated by [`observe`](Self::observe).
#[derive(Default)]
pub struct Graph {
    pods: HashMap<Key, Pod>,
    /// For each node, how many of its pods refer to an object.
    related: HashMap<String, HashMap<Ref, u32>>,
    volumes: HashMap<String, Volume>,
    /// The volumes with secrets, by their claims. All volumes of a driver often share one secret, so a decision
    /// starts from the node's claims.
    claim_volumes: HashMap<Key, HashSet<String>>,
    /// VolumeAttachments and ResourceSlices name their node themselves.
    attachments: HashMap<String, String>,
    slices: HashMap<String, String>,
    /// So do PodCertificateRequests; by `namespace/name`.
    certificate_requests: HashMap<String, String>,
}

fn text<'a>(value: &'a Value, pointer: &str) -> &'a str {
    value.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

impl Graph {
    /// Updates the graph for an object of a node-related resource; `None` if it was deleted.
    pub fn observe(&mut self, resource: &str, namespace: &str, name: &str, object: Option<&Value>) {
        match resource {
            "pods" => self.pod((namespace.into(), name.into()), object),
            "persistentvolumes" => self.volume(name, object),
            "volumeattachments" => set(&mut self.attachments, name, object, "/spec/nodeName"),
            "resourceslices" => set(&mut self.slices, name, object, "/spec/nodeName"),
            "podcertificaterequests" => {
                set(&mut self.certificate_requests, &format!("{namespace}/{name}"), object, "/spec/nodeName")
            }
            _ => {}
        }
    }

    fn pod(&mut self, key: Key, object: Option<&Value>) {
        let new =
            object.map(|o| (text(o, "/spec/nodeName").to_owned(), o)).filter(|(node, _)| !node.is_empty());
        if let Some(old) = self.pods.remove(&key)
            && let Some(related) = self.related.get_mut(&old.node)
        {
            for reference in old.refs {
                if let Entry::Occupied(mut pods) = related.entry(reference) {
                    *pods.get_mut() -= 1;
                    if *pods.get() == 0 {
                        pods.remove();
                    }
                }
            }
            if related.is_empty() {
                self.related.remove(&old.node);
            }
        }
        let Some((node, object)) = new else { return };
        let refs = references(object, &key.0, &key.1);
        for reference in &refs {
            *self.related.entry(node.clone()).or_default().entry(reference.clone()).or_default() += 1;
        }
        self.pods.insert(key, Pod { node, refs });
    }

    fn volume(&mut self, name: &str, object: Option<&Value>) {
        if let Some(old) = self.volumes.remove(name)
            && let Some(volumes) = self.claim_volumes.get_mut(&old.claim)
            && volumes.remove(name)
            && volumes.is_empty()
        {
            self.claim_volumes.remove(&old.claim);
        }
        let Some(object) = object else { return };
        let claim = (text(object, "/spec/claimRef/namespace"), text(object, "/spec/claimRef/name"));
        if claim.1.is_empty() {
            return;
        }
        let claim = (claim.0.to_owned(), claim.1.to_owned());
        let secrets = volume_secrets(object, &claim.0);
        if !secrets.is_empty() {
            self.claim_volumes.entry(claim.clone()).or_default().insert(name.to_owned());
        }
        self.volumes.insert(name.to_owned(), Volume { claim, secrets });
    }

    fn is_related(&self, node: &str, kind: Kind, namespace: &str, name: &str) -> bool {
        let key = (kind, namespace.to_owned(), name.to_owned());
        self.related.get(node).is_some_and(|related| related.contains_key(&key))
    }

    pub fn has_pod(&self, node: &str, namespace: &str, name: &str) -> bool {
        self.pods.get(&(namespace.to_owned(), name.to_owned())).is_some_and(|p| p.node == node)
    }

    /// Whether a pod of the node refers to the object, for secrets also through its persistent volumes.
    pub fn has(&self, node: &str, kind: Kind, namespace: &str, name: &str) -> bool {
        if self.is_related(node, kind, namespace, name) {
            return true;
        }
        let related = self.related.get(node).into_iter().flat_map(HashMap::keys);
        let claims = related.filter(|(kind, ..)| *kind == Kind::Claim);
        let volumes =
            claims.filter_map(|(_, ns, claim)| self.claim_volumes.get(&(ns.clone(), claim.clone())));
        let mut secrets = volumes.flatten().filter_map(|v| self.volumes.get(v)).flat_map(|v| &v.secrets);
        kind == Kind::Secret && secrets.any(|secret| secret.0 == namespace && secret.1 == name)
    }

    pub fn has_volume(&self, node: &str, name: &str) -> bool {
        let claim = self.volumes.get(name).map(|v| &v.claim);
        claim.is_some_and(|(ns, claim)| self.is_related(node, Kind::Claim, ns, claim))
    }

    pub fn has_attachment(&self, node: &str, name: &str) -> bool {
        self.attachments.get(name).is_some_and(|n| n == node)
    }

    pub fn has_certificate_request(&self, node: &str, namespace: &str, name: &str) -> bool {
        self.certificate_requests.get(&format!("{namespace}/{name}")).is_some_and(|n| n == node)
    }

    pub fn has_slice(&self, node: &str, name: &str) -> bool {
        self.slices.get(name).is_some_and(|n| n == node)
    }
}

fn set(map: &mut HashMap<String, String>, name: &str, object: Option<&Value>, pointer: &str) {
    match object.map(|o| text(o, pointer)).filter(|node| !node.is_empty()) {
        Some(node) => map.insert(name.to_owned(), node.to_owned()),
        None => map.remove(name),
    };
}

/// Everything in its namespace that a pod refers to. A mirror pod refers to nothing, so that a kubelet cannot
/// gain access by creating one.
pub fn references(pod: &Value, namespace: &str, pod_name: &str) -> Vec<Ref> {
    let mirror = pod.pointer("/metadata/annotations").and_then(|a| a.get("kubernetes.io/config.mirror"));
    if mirror.is_some() {
        return Vec::new();
    }
    let found = kinds::pod::references::references(pod, pod_name).into_iter();
    found.map(|(kind, name)| (kind, namespace.to_owned(), name)).collect()
}

/// The secrets of a PersistentVolume that the kubelet needs, without those of the controller side.
fn volume_secrets(volume: &Value, claim_namespace: &str) -> Vec<Key> {
    let mut out = BTreeSet::new();
    let sources = volume.get("spec").and_then(Value::as_object).into_iter().flat_map(|s| s.values());
    for source in sources {
        for field in ["secretRef", "nodeStageSecretRef", "nodePublishSecretRef", "nodeExpandSecretRef"] {
            let Some(reference) = source.get(field) else { continue };
            let namespace = text(reference, "/namespace");
            let namespace = if namespace.is_empty() { claim_namespace } else { namespace };
            out.insert((namespace.to_owned(), text(reference, "/name").to_owned()));
        }
        let azure = text(source, "/secretName");
        if !azure.is_empty() {
            let namespace = text(source, "/secretNamespace");
            let namespace = if namespace.is_empty() { claim_namespace } else { namespace };
            out.insert((namespace.to_owned(), azure.to_owned()));
        }
    }
    out.into_iter().filter(|(_, name)| !name.is_empty()).collect()
}
