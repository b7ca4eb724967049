//! The compact pod type in the controllers' caches. Pods created from the same template share one spec.

use std::collections::{BTreeMap, HashMap};
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, LazyLock, Mutex, PoisonError, Weak};

use api::Read as _;
use api::core::v1::{self, ContainerState, PodIP, PodResourceClaimStatus, PodSpec, ResourceRequirements};
use api::meta::v1::{ObjectMeta, Time};
use apimachinery::codec::json::skim;
use client::{ByLabels, Informer};
use kinds::pod::references::{Kind, references};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use tree::{Value, json};

use crate::workloads::{ControllerRevision, Job, ReplicaSet};

/// The name prefix of the service account token volume, before its random suffix.
const TOKEN_VOLUME_PREFIX: &str = "\"kube-api-access-";
/// The placeholder for the random suffix.
const TOKEN_SUFFIX_PLACEHOLDER: &str = "00000";

/// A read-only cached pod. Pods that are written use [`api::core::v1::Pod`].
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(try_from = "RawPod")]
pub(crate) struct Pod {
    pub(crate) metadata: Meta,
    pub(crate) spec: Option<Arc<Spec>>,
    volumes: Option<Arc<Volumes>>,
    /// `spec.nodeName`, empty if it has none.
    pub(crate) node_name: Box<str>,
    pub(crate) status: Option<Status>,
}

impl Pod {
    /// A label index of the pods, for lookups by selector.
    pub(crate) fn by_labels(pods: &Informer<Pod>) -> ByLabels<Pod> {
        ByLabels::new(pods.store(), Pod::labels)
    }

    /// `spec.volumes`. The token volume may carry the name that it has in another pod.
    pub(crate) fn volumes(&self) -> &[Volume] {
        self.volumes.as_deref().map(|volumes| volumes.list.as_slice()).unwrap_or_default()
    }

    /// The names of the Secrets that the pod refers to, possibly with duplicates.
    pub(crate) fn secrets(&self) -> Vec<String> {
        let mut all = secrets(&json!({"spec": self.spec.as_ref().map(|spec| &spec.rest)}));
        all.extend(self.volumes.iter().flat_map(|volumes| volumes.secrets.iter().cloned()));
        all
    }
}

/// A [`PodSpec`] without the fields that [`Pod`] stores separately. Those fields are shadowed, so that
/// reading them here is a compile error instead of an empty value. Only the environment variables that refer
/// to a Secret are kept.
#[derive(Debug, PartialEq)]
pub(crate) struct Spec {
    rest: PodSpec,
    pub(crate) node_name: StoredOnPod,
    pub(crate) volumes: StoredOnPod,
}

#[derive(Debug, PartialEq)]
pub(crate) struct StoredOnPod;

impl Deref for Spec {
    type Target = PodSpec;

    fn deref(&self) -> &PodSpec {
        &self.rest
    }
}

fn secrets(pod: &Value) -> Vec<String> {
    references(pod, "").into_iter().filter(|(kind, _)| *kind == Kind::Secret).map(|(_, name)| name).collect()
}

#[derive(Debug, PartialEq)]
struct Volumes {
    list: Vec<Volume>,
    /// The Secrets that the volumes refer to, mostly in sources that [`Volume`] drops.
    secrets: Vec<String>,
}

/// The fields of [`v1::Volume`] that controllers read. The full type has a field for every source, and takes
/// kilobytes.
#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Volume {
    pub(crate) name: String,
    pub(crate) persistent_volume_claim: Option<v1::PersistentVolumeClaimVolumeSource>,
    pub(crate) ephemeral: Option<Box<v1::EphemeralVolumeSource>>,
    pub(crate) host_path: Option<Box<v1::HostPathVolumeSource>>,
    pub(crate) nfs: Option<Box<v1::NFSVolumeSource>>,
    pub(crate) iscsi: Option<Box<v1::ISCSIVolumeSource>>,
    pub(crate) fc: Option<Box<v1::FCVolumeSource>>,
}

/// The fields of [`api::core::v1::PodStatus`] that controllers read, which are a tenth of its size.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Status {
    pub(crate) phase: Option<Box<str>>,
    pub(crate) reason: Option<Box<str>>,
    pub(crate) message: Option<Box<str>>,
    #[serde(rename = "podIP")]
    pub(crate) pod_ip: Option<Box<str>>,
    #[serde(rename = "podIPs")]
    pub(crate) pod_ips: Option<Box<[PodIP]>>,
    pub(crate) start_time: Option<Time>,
    pub(crate) conditions: Option<Box<[Condition]>>,
    pub(crate) container_statuses: Option<Box<[Container]>>,
    pub(crate) init_container_statuses: Option<Box<[Container]>>,
    pub(crate) ephemeral_container_statuses: Option<Box<[Container]>>,
    pub(crate) resource_claim_statuses: Option<Box<[PodResourceClaimStatus]>>,
    pub(crate) extended_resource_claim_status: Option<ExtendedClaim>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Condition {
    #[serde(rename = "type")]
    pub(crate) type_: Box<str>,
    pub(crate) status: Box<str>,
    pub(crate) reason: Option<Box<str>>,
    pub(crate) last_transition_time: Option<Time>,
}

impl Condition {
    /// `True`, `False` or `Unknown`.
    pub(crate) fn is(&self, status: &str) -> bool {
        *self.status == *status
    }
}

/// A container's status.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Container {
    pub(crate) name: Box<str>,
    pub(crate) restart_count: i32,
    pub(crate) state: Option<Box<ContainerState>>,
    #[serde(deserialize_with = "shared_resources")]
    pub(crate) resources: Option<Arc<ResourceRequirements>>,
}

/// They take over a kilobyte, and are equal in all pods of one template.
fn shared_resources<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<Arc<ResourceRequirements>>, D::Error> {
    let share =
        |text: Box<RawValue>| shared(&RESOURCES, text.get().to_owned(), |text| serde_json::from_str(text));
    Option::deserialize(from)?.map(share).transpose().map_err(D::Error::custom)
}

/// The claim that the scheduler created for extended resources.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ExtendedClaim {
    resource_claim_name: Box<str>,
}

pub(crate) type Labels = BTreeMap<String, String>;

/// A pod's metadata. The labels are not stored in [`ObjectMeta`], but shared by all pods with equal labels.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Meta {
    rest: ObjectMeta,
    pub(crate) labels: Option<Arc<Labels>>,
}

impl Deref for Meta {
    type Target = ObjectMeta;

    fn deref(&self) -> &ObjectMeta {
        &self.rest
    }
}

impl DerefMut for Meta {
    fn deref_mut(&mut self) -> &mut ObjectMeta {
        &mut self.rest
    }
}

impl TryFrom<ObjectMeta> for Meta {
    type Error = serde_json::Error;

    fn try_from(mut rest: ObjectMeta) -> serde_json::Result<Meta> {
        // Deserialized lists have spare capacity.
        rest.owner_references.iter_mut().for_each(Vec::shrink_to_fit);
        let same = |labels: Labels| shared(&LABELS, serde_json::to_string(&labels)?, |_| Ok(labels));
        let labels = rest.labels.take().map(same).transpose()?;
        Ok(Meta { rest, labels })
    }
}

/// Access to an object's labels, wherever they are stored. For a [`Pod`], [`api::Metadata`] has none.
pub(crate) trait HasLabels {
    fn labels(&self) -> Option<&Labels>;
}

macro_rules! labelled {
    ($($kind:ty),+) => {
        $(impl HasLabels for $kind {
            fn labels(&self) -> Option<&Labels> {
                self.metadata.labels.as_ref()
            }
        })+
    };
}

impl<K: HasLabels> HasLabels for Arc<K> {
    fn labels(&self) -> Option<&Labels> {
        K::labels(self)
    }
}

labelled!(ControllerRevision, Job, ReplicaSet);
labelled!(
    api::core::v1::Pod,
    api::core::v1::ReplicationController,
    api::dynamic_resources::v1::ResourceClaim
);

impl HasLabels for Pod {
    fn labels(&self) -> Option<&Labels> {
        self.metadata.labels.as_deref()
    }
}

api::stands_for!(Pod, v1::Pod);

impl kinds::pod::AnyPod for Pod {
    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn claim_entries(&self) -> Option<&[v1::PodResourceClaim]> {
        self.spec.as_ref()?.resource_claims.as_deref()
    }

    fn own_claims(&self) -> &[PodResourceClaimStatus] {
        self.status.as_ref().and_then(|status| status.resource_claim_statuses.as_deref()).unwrap_or_default()
    }

    fn extended_claim(&self) -> Option<&str> {
        Some(&self.status.as_ref()?.extended_resource_claim_status.as_ref()?.resource_claim_name)
    }
}

/// A pod as it is deserialized.
#[derive(Deserialize)]
struct RawPod {
    #[serde(default)]
    metadata: ObjectMeta,
    spec: Option<Box<RawValue>>,
    status: Option<Status>,
}

impl TryFrom<RawPod> for Pod {
    type Error = serde_json::Error;

    fn try_from(read: RawPod) -> serde_json::Result<Pod> {
        let RawPod { metadata, spec, status } = read;
        let metadata = metadata.try_into()?;
        let Some(spec) = spec else {
            return Ok(Pod { metadata, status, ..Pod::default() });
        };
        let (node_name, mut rest) = split(spec.get())?;
        let volumes = match take_volumes(&mut rest) {
            Some(text) => Some(shared(&VOLUMES, text, read_volumes)?),
            None => None,
        };
        Ok(Pod { metadata, spec: Some(shared(&SPECS, rest, read_spec)?), volumes, node_name, status })
    }
}

fn read_spec(text: &str) -> serde_json::Result<Spec> {
    let mut rest = PodSpec::read(text)?;
    for container in rest.init_containers.iter_mut().flatten().chain(&mut rest.containers) {
        // Each variable has a field for every kind of source, so it is large.
        if let Some(variables) = &mut container.env {
            variables.retain(|one| one.value_from.as_ref().is_some_and(|from| from.secret_key_ref.is_some()));
            variables.shrink_to_fit();
        }
    }
    Ok(Spec { rest, node_name: StoredOnPod, volumes: StoredOnPod })
}

fn read_volumes(text: &str) -> serde_json::Result<Volumes> {
    let whole: Value = serde_json::from_str(text)?;
    let mut list: Vec<Volume> = tree::from_value(&whole)?;
    list.shrink_to_fit();
    Ok(Volumes { list, secrets: secrets(&json!({"spec": {"volumes": whole}})) })
}

/// Removes the list of volumes from a spec's JSON text, and returns it.
fn take_volumes(spec: &mut String) -> Option<String> {
    let start = skim::member(spec.as_bytes(), 0, "volumes")?;
    let end = skim::skip(spec.as_bytes(), start)?;
    let volumes = spec.get(start..end).filter(|text| text.starts_with('['))?.to_owned();
    spec.replace_range(start..end, "null");
    Some(volumes)
}

/// Splits a spec's JSON text into the node name and the rest, which is equal for all pods of one template.
fn split(text: &str) -> serde_json::Result<(Box<str>, String)> {
    let json = text.as_bytes();
    let place = skim::member(json, 0, "nodeName").and_then(|start| Some((start, skim::skip(json, start)?)));
    let (node, mut rest) = match place {
        None => (None, text.to_owned()),
        Some((start, end)) => {
            // Also remove the member's name and one adjacent comma.
            let before = text[..start].trim_end().trim_end_matches(':').trim_end();
            let (before, after) =
                (before.strip_suffix("\"nodeName\"").unwrap_or(before).trim_end(), text[end..].trim_start());
            let rest = match before.strip_suffix(',') {
                Some(before) => [before, after],
                None => [before, after.trim_start_matches(',')],
            };
            (serde_json::from_str::<Option<Box<str>>>(&text[start..end])?, rest.concat())
        }
    };
    let random = |at: usize| {
        at + TOKEN_VOLUME_PREFIX.len()..at + TOKEN_VOLUME_PREFIX.len() + TOKEN_SUFFIX_PLACEHOLDER.len()
    };
    let mut names: Vec<_> =
        memchr::memmem::find_iter(rest.as_bytes(), TOKEN_VOLUME_PREFIX).map(random).collect();
    let is_random = |text: &&str| text.bytes().all(|byte| byte.is_ascii_alphanumeric());
    let own = names.first().and_then(|first| rest.get(first.clone())).filter(is_random);
    names.retain(|name| own.is_some() && rest.get(name.clone()) == own);
    names.into_iter().for_each(|name| rest.replace_range(name, TOKEN_SUFFIX_PLACEHOLDER));
    Ok((node.unwrap_or_default(), rest))
}

/// An interning pool of values, keyed by their JSON text.
struct Pool<T> {
    known: HashMap<Box<str>, Weak<T>>,
    /// At this size, unused entries are dropped.
    limit: usize,
}

impl<T> Default for Pool<T> {
    fn default() -> Pool<T> {
        Pool { known: HashMap::new(), limit: 0 }
    }
}

static SPECS: LazyLock<Mutex<Pool<Spec>>> = LazyLock::new(Mutex::default);
static VOLUMES: LazyLock<Mutex<Pool<Volumes>>> = LazyLock::new(Mutex::default);
static RESOURCES: LazyLock<Mutex<Pool<ResourceRequirements>>> = LazyLock::new(Mutex::default);
static LABELS: LazyLock<Mutex<Pool<Labels>>> = LazyLock::new(Mutex::default);

/// The interned value for this text. `read` creates it if it is missing.
fn shared<T>(
    pool: &Mutex<Pool<T>>,
    text: String,
    read: impl FnOnce(&str) -> serde_json::Result<T>,
) -> serde_json::Result<Arc<T>> {
    let pool = || pool.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(same) = pool().known.get(text.as_str()).and_then(Weak::upgrade) {
        return Ok(same);
    }
    let new = Arc::new(read(&text)?);
    let mut pool = pool();
    if pool.known.len() >= pool.limit {
        pool.known.retain(|_, used| used.strong_count() > 0);
        pool.limit = 2 * pool.known.len() + 64;
    }
    pool.known.insert(text.into(), Arc::downgrade(&new));
    Ok(new)
}

/// Converts a pod as if it had been created and read back.
#[cfg(test)]
impl From<api::core::v1::Pod> for Pod {
    fn from(pod: api::core::v1::Pod) -> Pod {
        tree::from_value(tree::to_value(&pod).unwrap()).unwrap()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(spec: &Value) -> Pod {
        tree::from_value(json!({"metadata": {"name": "p"}, "spec": spec})).unwrap()
    }

    #[test]
    fn labels_are_shared() {
        let pod = |labels: Value| -> Pod {
            tree::from_value(json!({"metadata": {"name": "p", "labels": labels}})).unwrap()
        };
        let [one, other, different] = [json!({"a": "b"}), json!({"a": "b"}), json!({"a": "c"})]
            .map(|labels| pod(labels).metadata.labels);
        assert!(Arc::ptr_eq(one.as_ref().unwrap(), other.as_ref().unwrap()));
        assert_ne!(one, different);
        assert_eq!(pod(Value::Null).labels(), None);
    }

    #[test]
    fn volumes_are_kept_small_and_shared_by_pods_that_differ_otherwise() {
        let volumes = json!([{"name": "a", "emptyDir": {}}, {"name": "b", "persistentVolumeClaim": {"claimName": "c"}}]);
        let [one, other] =
            ["s-0", "s-1"].map(|host| pod(&json!({"hostname": host, "volumes": volumes.clone()})));
        assert!(std::ptr::eq(one.volumes(), other.volumes()));
        assert_eq!(one.volumes()[1].persistent_volume_claim.as_ref().unwrap().claim_name, "c");
        assert_eq!(one.spec.as_ref().unwrap().rest.volumes, None);
        assert!(size_of_val(one.volumes()) <= 2 * 128);
        assert!(pod(&json!({"volumes": null})).volumes().is_empty());
    }

    #[test]
    fn the_resources_of_containers_are_shared() {
        let [one, other, different] = ["1", "1", "2"].map(|cpu| {
            let containers = json!([{"resources": {"requests": {"cpu": cpu}}}, {"resources": null}, {}]);
            let pod = Pod::read(&json!({"status": {"containerStatuses": containers}}).to_string()).unwrap();
            pod.status.unwrap().container_statuses.unwrap()[0].resources.clone().unwrap()
        });
        assert!(Arc::ptr_eq(&one, &other));
        assert_eq!(different.requests.as_ref().unwrap()["cpu"].0, "2");
    }

    #[test]
    fn secrets_are_known_of_volumes_too() {
        let read = pod(&json!({"imagePullSecrets": [{"name": "a"}], "volumes": [
            {"name": "v", "secret": {"secretName": "b"}},
            {"name": "w", "projected": {"sources": [{"secret": {"name": "c"}}, {"configMap": {"name": "m"}}]}}]}));
        assert_eq!(read.secrets(), ["a", "b", "c"]);
    }

    #[test]
    fn variables_are_kept_for_their_secrets() {
        let read = pod(&json!({"containers": [{"env": [
            {"name": "A", "value": "a"}, {"name": "B", "valueFrom": {"secretKeyRef": {"name": "b"}}}]}]}));
        assert_eq!(read.secrets(), ["b"]);
        assert_eq!(read.spec.unwrap().containers[0].env.as_ref().unwrap().capacity(), 1);
    }

    #[test]
    fn specifications_are_shared() {
        let spec = |node: &str, random: &str, image: &str| {
            let token = format!("kube-api-access-{random}");
            json!({"nodeName": node, "volumes": [{"name": token}],
                "containers": [{"name": "a", "image": image, "volumeMounts": [{"name": token, "mountPath": "/"}]}]})
        };
        let check = |one: Value, other: Value, shared: bool| {
            let (one, other) = (pod(&one), pod(&other));
            let (one, other) = (one.spec.unwrap(), other.spec.unwrap());
            assert_eq!(Arc::ptr_eq(&one, &other), shared);
        };
        check(spec("n1", "abcde", "i"), spec("n2", "vwxyz", "i"), true);
        check(spec("n1", "abcde", "i"), spec("n1", "abcde", "j"), false);
        check(json!({"containers": []}), json!({"containers": [], "nodeName": null}), true);
        check(json!({"containers": []}), json!({"containers": [], "hostname": "h"}), false);
        check(json!({"priority": 1}), json!({"nodeName": "n", "priority": 1}), true);
        // A name that only has the same prefix as a token volume.
        check(spec("n1", "a", "i"), spec("n1", "b", "i"), false);
        let read = pod(&spec("n1", "abcde", "i"));
        assert_eq!(&*read.node_name, "n1");
        let spec = read.spec.as_ref().unwrap();
        assert_eq!(spec.containers[0].volume_mounts.as_ref().unwrap()[0].name, read.volumes()[0].name);
        assert_eq!(pod(&Value::Null).spec, None);
        assert!(tree::from_value::<Pod>(json!({"spec": {"containers": 3}})).is_err());
    }
}
