//! A decoded copy of the stored cluster state, updated one revision at a time.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

use api::apps::v1::{ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet};
use api::batch::v1::{CronJob, Job};
use api::coordination::v1::Lease;
use api::core::v1::{ConfigMap, Namespace, Node, PersistentVolumeClaim, Pod};
use api::meta::v1::{ObjectMeta, OwnerReference};
use api::policy::v1::PodDisruptionBudget;
use apimachinery::codec::protobuf;
use apimachinery::schema::TypeId;
use apiserver::storage::ROOT;
use apiserver::store_format::scan;
use client::{Key, Kind};
use etcd::{Event, EventKind};

type AnyObject = Arc<dyn Any + Send + Sync>;
type Decode = fn(TypeId, &[u8], i64) -> Option<(AnyObject, ObjectMeta)>;

/// A tracked kind: its plural, and how its objects are decoded.
struct TrackedKind {
    plural: &'static str,
    /// `/apis/apps/v1`
    root: String,
    /// `/registry/pods/`
    prefix: String,
    object: TypeId,
    decode: Decode,
}

fn followed<K: Kind + serde::de::DeserializeOwned>() -> Option<TrackedKind> {
    let resource = api::resource(K::GROUP, K::VERSION, K::URL_PATH_SEGMENT)?;
    let storage = resource.storage.as_ref()?;
    let decode: Decode = |object, bytes, revision| {
        let mut object: K = protobuf::from_slice(api::schema(), object, scan::raw(bytes)?).ok()?;
        object.metadata_mut().managed_fields = None;
        object.metadata_mut().resource_version = Some(revision.to_string());
        let meta = object.metadata().clone();
        Some((Arc::new(object), meta))
    };
    let prefix = format!("{ROOT}/{}/", storage.prefix);
    let root = match K::GROUP {
        "" => format!("/api/{}", K::VERSION),
        group => format!("/apis/{group}/{}", K::VERSION),
    };
    Some(TrackedKind { plural: K::URL_PATH_SEGMENT, root, prefix, object: storage.object, decode })
}

/// An object of any tracked kind.
#[derive(Clone)]
pub struct Object {
    object: AnyObject,
    pub meta: ObjectMeta,
}

impl Object {
    pub fn of<K: Kind>(&self) -> Option<&K> {
        self.object.downcast_ref()
    }
}

/// What one write did to one object.
pub struct Change {
    /// The plural of its kind.
    pub plural: &'static str,
    pub key: Key,
    /// The API path of its collection.
    pub collection: String,
    pub old: Option<Object>,
    pub new: Option<Object>,
}

impl Change {
    /// Before and after, if it is of this kind.
    pub fn of<K: Kind>(&self) -> Option<(Option<&K>, Option<&K>)> {
        let read = (self.old.as_ref().and_then(Object::of), self.new.as_ref().and_then(Object::of));
        (self.plural == K::URL_PATH_SEGMENT).then_some(read)
    }
}

/// All tracked objects.
pub struct State {
    kinds: Vec<TrackedKind>,
    objects: BTreeMap<&'static str, BTreeMap<Key, Object>>,
}

impl Default for State {
    /// An empty state.
    fn default() -> State {
        let kinds = [
            followed::<Pod>(),
            followed::<Node>(),
            followed::<Namespace>(),
            followed::<ConfigMap>(),
            followed::<PersistentVolumeClaim>(),
            followed::<Deployment>(),
            followed::<ReplicaSet>(),
            followed::<StatefulSet>(),
            followed::<DaemonSet>(),
            followed::<ControllerRevision>(),
            followed::<Job>(),
            followed::<CronJob>(),
            followed::<PodDisruptionBudget>(),
            followed::<Lease>(),
        ];
        State { kinds: kinds.into_iter().flatten().collect(), objects: BTreeMap::new() }
    }
}

impl State {
    /// Applies one store event; `None` if no tracked object changed.
    pub fn apply(&mut self, event: &Event) -> Option<Change> {
        let path = std::str::from_utf8(&event.kv.key).ok()?;
        let kind = self.kinds.iter().find(|kind| path.starts_with(&kind.prefix))?;
        let rest = &path[kind.prefix.len()..];
        let (namespace, name) = rest.split_once('/').unwrap_or(("", rest));
        let key = Key::new(namespace, name);
        let objects = self.objects.entry(kind.plural).or_default();
        let (old, new) = match event.kind {
            EventKind::Delete => (objects.remove(&key), None),
            EventKind::Put => {
                let (object, meta) = (kind.decode)(kind.object, &event.kv.value, event.kv.mod_revision)?;
                let new = Object { object, meta };
                (objects.insert(key.clone(), new.clone()), Some(new))
            }
        };
        let within = if namespace.is_empty() { String::new() } else { format!("/namespaces/{namespace}") };
        let collection = format!("{}{within}/{}", kind.root, kind.plural);
        Some(Change { plural: kind.plural, key, collection, old, new })
    }

    /// All objects of a kind, by namespace and name.
    pub fn all<K: Kind>(&self) -> impl Iterator<Item = &K> {
        self.objects.get(K::URL_PATH_SEGMENT).into_iter().flat_map(|all| all.values()).filter_map(Object::of)
    }

    pub fn get<K: Kind>(&self, key: &Key) -> Option<&K> {
        self.objects.get(K::URL_PATH_SEGMENT)?.get(key)?.of()
    }

    /// The plural, key and metadata of every object.
    pub fn everything(&self) -> impl Iterator<Item = (&'static str, &Key, &ObjectMeta)> {
        self.objects
            .iter()
            .flat_map(|(plural, all)| all.iter().map(|(key, object)| (*plural, key, &object.meta)))
    }

    /// Whether an object with this UID exists.
    pub fn has(&self, uid: &str) -> bool {
        self.everything().any(|(_, _, meta)| meta.uid.as_deref() == Some(uid))
    }

    /// The pods that an object is the controller of.
    pub fn pods_of<'a>(&'a self, uid: &'a str) -> impl Iterator<Item = &'a Pod> {
        self.all::<Pod>().filter(move |pod| controller(&pod.metadata).is_some_and(|owner| owner.uid == uid))
    }
}

/// The owner that is marked as the controller.
pub fn controller(meta: &ObjectMeta) -> Option<&OwnerReference> {
    meta.owner_references.iter().flatten().find(|owner| owner.controller == Some(true))
}

pub fn uid(meta: &ObjectMeta) -> &str {
    meta.uid.as_deref().unwrap_or_default()
}

pub fn phase(pod: &Pod) -> &str {
    pod.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default()
}

pub fn has_ended(pod: &Pod) -> bool {
    matches!(phase(pod), "Succeeded" | "Failed")
}

/// Whether a pod counts as a replica: it has not terminated and is not being deleted.
pub fn is_active(pod: &Pod) -> bool {
    !has_ended(pod) && pod.metadata.deletion_timestamp.is_none()
}

/// Active and Ready.
pub fn is_ready(pod: &Pod) -> bool {
    let conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    is_active(pod) && conditions.into_iter().any(|c| c.type_ == "Ready" && c.status == "True")
}

pub fn node_of(pod: &Pod) -> &str {
    pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()).unwrap_or_default()
}
