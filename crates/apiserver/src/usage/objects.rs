//! Reads from the store which objects exist, and which workloads each pod belongs to.

use std::collections::BTreeMap;
use std::sync::Arc;

use apimachinery::{gvk, quantity::Quantity};
use bytes::Bytes;
use etcd::KeyValue;
use tree::Value;
use usage::{ContainerFacts, Key, Kind, PodFacts};

use crate::storage::{self, Storage};

/// The longest chain of built-in workloads: a CronJob and its Job.
const MAX_OWNERS: usize = 2;

fn stored(storage: &Storage, kind: Kind, namespace: &str, name: &str) -> Option<Arc<KeyValue>> {
    match api::resource(kind.group(), "v1", kind.resource()) {
        Some(resource) => storage.get(resource, namespace, name).ok()?,
        None => {
            let key = format!("{}/{}/{}/{namespace}/{name}", storage::ROOT, kind.group(), kind.resource());
            storage.store().get(key.as_bytes())
        }
    }
}

pub fn all(storage: &Storage, kind: Kind) -> Vec<Arc<KeyValue>> {
    api::resource(kind.group(), "v1", kind.resource()).map(|it| storage.all(it, "")).unwrap_or_default()
}

pub fn decode(storage: &Storage, kind: Kind, kv: &KeyValue) -> Option<Value> {
    storage.decode(api::resource(kind.group(), "v1", kind.resource())?, kv).ok()
}

/// The key of the object that has this name today.
pub fn find(storage: &Storage, kind: Kind, namespace: &str, name: &str) -> Option<Key> {
    Some(Key::new(kind, namespace, name, stored(storage, kind, namespace, name)?.create_revision))
}

pub fn exists(storage: &Storage, key: &Key) -> bool {
    stored(storage, key.kind, &key.namespace, &key.name).is_some_and(|kv| kv.create_revision == key.created)
}

pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], |list| list.as_slice())
}

struct CachedPod {
    revision: i64,
    /// Of each workload in `facts`, since a change of one can give the pod other workloads.
    owner_revisions: Vec<i64>,
    /// `None` for a pod that has no node, or that has ended.
    facts: Option<PodFacts>,
}

/// What is known about each pod, so that only those that have changed are decoded.
#[derive(Default)]
pub struct Pods(BTreeMap<Bytes, CachedPod>);

impl Pods {
    pub fn update(&mut self, storage: &Storage, pods: &[Arc<KeyValue>]) {
        let mut before = std::mem::take(&mut self.0);
        for kv in pods {
            let is_current = |cached: &CachedPod| {
                let owners =
                    cached.facts.iter().flat_map(|facts| &facts.sums).filter(|key| key.kind.is_workload());
                let revision = |key: &Key| {
                    stored(storage, key.kind, &key.namespace, &key.name).map_or(0, |it| it.mod_revision)
                };
                cached.revision == kv.mod_revision
                    && owners.map(revision).eq(cached.owner_revisions.iter().copied())
            };
            let cached = before.remove(&kv.key).filter(is_current).unwrap_or_else(|| read_pod(storage, kv));
            self.0.insert(kv.key.clone(), cached);
        }
    }

    pub fn by_node(&self) -> BTreeMap<&str, Vec<&PodFacts>> {
        let mut nodes = BTreeMap::<&str, Vec<&PodFacts>>::new();
        for facts in self.0.values().filter_map(|cached| cached.facts.as_ref()) {
            nodes.entry(&facts.node).or_default().push(facts);
        }
        nodes
    }
}

fn read_pod(storage: &Storage, kv: &KeyValue) -> CachedPod {
    let mut cached = CachedPod { revision: kv.mod_revision, owner_revisions: Vec::new(), facts: None };
    let pod = decode(storage, Kind::Pod, kv).unwrap_or_default();
    let (metadata, node, phase) =
        (&pod["metadata"], text(&pod["spec"]["nodeName"]), text(&pod["status"]["phase"]));
    if node.is_empty() || matches!(phase, "Succeeded" | "Failed") {
        return cached;
    }
    let namespace = text(&metadata["namespace"]);
    let mut sums = Vec::from_iter(find(storage, Kind::Namespace, "", namespace));
    let mut owned = pod.clone();
    for _ in 0..MAX_OWNERS {
        let Some((key, revision, owner)) = controller(storage, &owned) else { break };
        sums.push(key);
        cached.owner_revisions.push(revision);
        owned = owner;
    }
    let uids = [&metadata["uid"], &metadata["annotations"]["kubernetes.io/config.mirror"]];
    cached.facts = Some(PodFacts {
        key: Key::new(Kind::Pod, namespace, text(&metadata["name"]), kv.create_revision),
        uids: uids.into_iter().filter_map(Value::as_str).map(Into::into).collect(),
        node: node.into(),
        is_running: phase == "Running",
        sums,
        containers: containers(&pod),
    });
    cached
}

/// The workload that controls an object, with its latest revision.
fn controller(storage: &Storage, object: &Value) -> Option<(Key, i64, Value)> {
    let metadata = &object["metadata"];
    let reference = items(&metadata["ownerReferences"]).iter().find(|owner| owner["controller"] == true)?;
    let (group, _) = gvk::split(text(&reference["apiVersion"])).ok()?;
    let is_named = |kind: &Kind| kind.group() == group && kind.name() == text(&reference["kind"]);
    let kind = Kind::all().filter(|kind| kind.is_workload()).find(is_named)?;
    let (namespace, name) = (text(&metadata["namespace"]), text(&reference["name"]));
    let kv = stored(storage, kind, namespace, name)?;
    let owner = decode(storage, kind, &kv).filter(|owner| owner["metadata"]["uid"] == reference["uid"])?;
    Some((Key::new(kind, namespace, name, kv.create_revision), kv.mod_revision, owner))
}

fn containers(pod: &Value) -> Vec<ContainerFacts> {
    let lists = [
        ("initContainers", "initContainerStatuses"),
        ("containers", "containerStatuses"),
        ("ephemeralContainers", "ephemeralContainerStatuses"),
    ];
    let of_list = |(specs, statuses): (&str, &str)| {
        let statuses =
            ordered::btree_map(items(&pod["status"][statuses]).iter().map(|it| (text(&it["name"]), it)));
        items(&pod["spec"][specs]).iter().map(move |spec| {
            let status = statuses.get(text(&spec["name"]));
            let limit = Quantity::from_value(&spec["resources"]["limits"]["memory"]);
            ContainerFacts {
                name: text(&spec["name"]).into(),
                restarts: status.and_then(|status| status["restartCount"].as_i64()).unwrap_or_default(),
                memory_limit_bytes: limit
                    .ok()
                    .and_then(|limit| limit.value().try_into().ok())
                    .unwrap_or_default(),
                is_waiting: status.is_some_and(|status| !status["state"]["waiting"].is_null()),
            }
        })
    };
    lists.into_iter().flat_map(of_list).collect()
}
