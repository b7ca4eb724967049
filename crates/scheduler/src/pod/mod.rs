//! The scheduler's compact representation of pods. What the pods of a workload have in common is stored once.

mod template;
#[cfg(test)]
mod tests;
mod wire;

use std::collections::HashSet;
use std::hash::{BuildHasherDefault, DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex, PoisonError};

use api::Read as _;
use api::core::v1::{ObjectReference, Pod, PodResourceClaimStatus};
use api::meta::v1::ObjectMeta;
use client::Key;
use kinds::pod::resources;
use serde::Deserialize;
use tree::json;

pub use template::{Controller, Group, HostPort, Parts, Template, Volume};

use crate::resources::Resources;

/// A pod, deserialized from its JSON. [`Interner::share`] then deduplicates its shared parts.
#[derive(Clone, Debug, Deserialize)]
#[serde(from = "wire::Pod")]
pub struct PodInfo {
    /// Name, namespace, uid, resourceVersion, generation and the two timestamps; labels are in `group`.
    pub meta: ObjectMeta,
    pub uid: Uid,
    pub template: Arc<Template>,
    pub group: Arc<Group>,
    /// The node that it is bound to according to the API, or empty.
    pub node_name: Box<str>,
    /// `status.nominatedNodeName`.
    pub nominated_node_name: Box<str>,
    /// Whether it is terminating because it was preempted.
    pub preempted: bool,
    /// `status.startTime` in seconds since 1970.
    pub started: Option<i64>,
    /// The reason in its status for being unschedulable, if any.
    pub unscheduled: Option<Box<UnscheduledCondition>>,
    pub claim_statuses: Vec<PodResourceClaimStatus>,
    resizing: Option<Box<ResizeRequests>>,
}

/// The pod's condition `PodScheduled` when it is False.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnscheduledCondition {
    pub reason: Box<str>,
    pub message: Box<str>,
}

/// A pod's effective requests during an in-place resize.
#[derive(Clone, Debug)]
struct ResizeRequests {
    requests: Resources,
    ranked: Resources,
}

impl PodInfo {
    /// The resources that the pod needs and occupies on its node.
    pub fn requests(&self) -> &Resources {
        self.resizing.as_ref().map_or(&self.template.requests, |resizing| &resizing.requests)
    }

    /// The requests used for scoring. See [`Parts::ranked`].
    pub fn ranked(&self) -> &Resources {
        self.resizing.as_ref().map_or(&self.template.ranked, |resizing| &resizing.ranked)
    }

    pub fn name(&self) -> &str {
        self.meta.name.as_deref().unwrap_or_default()
    }

    pub fn namespace(&self) -> &str {
        &self.group.namespace
    }

    pub fn key(&self) -> Key {
        Key::new(self.namespace(), self.name())
    }

    /// The object reference for events about the pod.
    pub fn reference(&self) -> ObjectReference {
        ObjectReference {
            api_version: Some("v1".to_owned()),
            kind: Some("Pod".to_owned()),
            namespace: self.meta.namespace.clone(),
            name: self.meta.name.clone(),
            uid: self.meta.uid.clone(),
            resource_version: self.meta.resource_version.clone(),
            field_path: None,
        }
    }

    /// Whether it occupied space on a node, by being placed on or nominated for one.
    pub fn occupied_node(&self) -> bool {
        !self.node_name.is_empty() || !self.nominated_node_name.is_empty()
    }

    /// Whether both pods have the same effect on a node for scheduling.
    pub(crate) fn schedules_like(&self, other: &PodInfo) -> bool {
        Arc::ptr_eq(&self.template, &other.template)
            && Arc::ptr_eq(&self.group, &other.group)
            && self.is_terminating() == other.is_terminating()
            && self.resizing.is_none()
            && other.resizing.is_none()
    }

    /// Whether its requests may differ from those of its template.
    pub(crate) fn is_resizing(&self) -> bool {
        self.resizing.is_some()
    }

    pub fn is_terminating(&self) -> bool {
        self.meta.deletion_timestamp.is_some()
    }
}

impl api::Read for PodInfo {
    fn read_exactly(json: &str) -> serde_json::Result<PodInfo> {
        serde_json::from_str(json)
    }
}

impl client::Object for PodInfo {
    fn namespace(&self) -> &str {
        self.meta.namespace.as_deref().unwrap_or_default()
    }

    fn name(&self) -> &str {
        self.meta.name.as_deref().unwrap_or_default()
    }

    fn resource_version(&self) -> &str {
        self.meta.resource_version.as_deref().unwrap_or_default()
    }

    fn is_same(&self, other: &Self) -> bool {
        self.uid == other.uid
    }
}

impl From<wire::Pod> for PodInfo {
    fn from(mut pod: wire::Pod) -> PodInfo {
        if let Some(volumes) = &mut pod.spec.volumes {
            volumes.retain(wire::Volume::matters);
        }
        pod.spec.volumes = pod.spec.volumes.take().filter(|volumes| !volumes.is_empty());
        // Serializing raw JSON and strings cannot fail.
        let text = serde_json::to_string(&pod.spec).unwrap_or_default();
        let resizing = pod.is_resizing().then(|| resizing(&text, &pod.status)).flatten();
        let labels = pod.metadata.labels.take().unwrap_or_default();
        let owners = pod.metadata.owner_references.take().unwrap_or_default();
        let meta = ObjectMeta::from(pod.metadata);
        let conditions = pod.status.conditions.as_deref().unwrap_or_default();
        let unscheduled = conditions
            .iter()
            .find(|condition| &*condition.kind == "PodScheduled" && &*condition.status == "False")
            .map(|condition| {
                Box::new(UnscheduledCondition {
                    reason: condition.reason.clone().unwrap_or_default(),
                    message: condition.message.clone().unwrap_or_default(),
                })
            });
        let preempted = conditions.iter().any(|condition| {
            &*condition.kind == "DisruptionTarget"
                && &*condition.status == "True"
                && condition.reason.as_deref() == Some("PreemptionByScheduler")
        });
        PodInfo {
            uid: Uid::of(meta.uid.as_deref().unwrap_or_default()),
            template: Arc::new(Template::new(text)),
            group: Group::new(meta.namespace.clone().unwrap_or_default(), labels, owners),
            meta,
            node_name: pod.spec.node_name.unwrap_or_default(),
            nominated_node_name: pod.status.nominated_node_name.unwrap_or_default(),
            preempted,
            started: pod.status.start_time.map(|time| time.0.as_second()),
            unscheduled,
            claim_statuses: pod.status.resource_claim_statuses.unwrap_or_default(),
            resizing,
        }
    }
}

fn resizing(spec: &str, status: &wire::Status) -> Option<Box<ResizeRequests>> {
    let status = json!({
        "conditions": status.conditions,
        "resources": status.resources,
        "allocatedResources": status.allocated_resources,
        "containerStatuses": status.container_statuses,
        "initContainerStatuses": status.init_container_statuses,
    });
    let mut pod = Pod::read_exactly(&format!(r#"{{"spec":{spec},"status":{status}}}"#)).ok()?;
    let amounts = resources::requests_with_status(&pod);
    let requests = Resources::new(&amounts);
    pod.spec = pod.spec.map(|spec| template::with_defaults(&spec, template::missing(&spec, &amounts)));
    let ranked = Resources::new(&resources::requests_with_status(&pod));
    Some(Box::new(ResizeRequests { requests, ranked }))
}

/// A uid in 16 bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Uid(u128);

impl Uid {
    /// UUIDs are 128 bits; a text of another form is hashed (FNV-1a).
    pub fn of(text: &str) -> Uid {
        let (mut value, mut digits) = (0u128, 0);
        for byte in text.bytes().filter(|byte| *byte != b'-') {
            match char::from(byte).to_digit(16) {
                Some(digit) => (value, digits) = (value << 4 | u128::from(digit), digits + 1),
                None => digits = usize::MAX / 2,
            }
        }
        if digits == 32 {
            return Uid(value);
        }
        let start = 0x6c62272e07bb014262b821756295c58d;
        Uid(text.bytes().fold(start, |hash: u128, byte| {
            (hash ^ u128::from(byte)).wrapping_mul(0x0000000001000000000000000000013b)
        }))
    }
}

impl Uid {
    /// A number below `len` (0 if `len` is 0) that differs between most pods.
    pub fn spread(self, len: usize) -> usize {
        usize::try_from(self.0 % len.max(1) as u128).unwrap_or(0)
    }
}

/// Deduplicates equal templates and groups. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Interner {
    known: Arc<Mutex<InternTables>>,
}

#[derive(Debug, Default)]
struct InternTables {
    templates: Set<TemplateKey>,
    groups: Set<Arc<Group>>,
    /// The size at which unused entries are next removed.
    sweep: usize,
}

type Set<T> = HashSet<T, BuildHasherDefault<DefaultHasher>>;

#[derive(Debug)]
struct TemplateKey(Arc<Template>);

impl PartialEq for TemplateKey {
    fn eq(&self, other: &TemplateKey) -> bool {
        self.0.text() == other.0.text()
    }
}

impl Eq for TemplateKey {}

impl Hash for TemplateKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.text().hash(state);
    }
}

impl Interner {
    pub fn share(&self, pod: &mut PodInfo) {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        let template = TemplateKey(pod.template.clone());
        match known.templates.get(&template) {
            Some(shared) => pod.template = shared.0.clone(),
            None => {
                known.templates.insert(template);
            }
        }
        match known.groups.get(&pod.group) {
            Some(shared) => pod.group = shared.clone(),
            None => {
                known.groups.insert(pod.group.clone());
            }
        }
        if known.templates.len() + known.groups.len() > known.sweep {
            known.templates.retain(|template| Arc::strong_count(&template.0) > 1);
            known.groups.retain(|group| Arc::strong_count(group) > 1);
            known.sweep = 2 * (known.templates.len() + known.groups.len()) + 1000;
        }
    }
}
