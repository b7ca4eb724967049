//! What clients may ask of an object, and names for objects and kinds.

use api::core::v1::ObjectReference;
use api::meta::v1::ObjectMeta;
use serde::{Deserialize, Serialize};

/// Group, version and plural of a resource: where it is served.
pub use apimachinery::gvk::GroupVersionResource as Gvr;

/// What a [`crate::Store`] can hold: something that reads from JSON and has a place.
pub trait Object: api::Read + Send + Sync + 'static {
    /// `metadata.namespace`, empty for cluster-scoped objects.
    fn namespace(&self) -> &str;
    /// `metadata.name`.
    fn name(&self) -> &str;
    /// `metadata.resourceVersion`.
    fn resource_version(&self) -> &str;
    /// Whether both are states of one object, by their uid, and not two objects that had one name after the other.
    fn is_same(&self, other: &Self) -> bool;
}

impl<K> Object for K
where
    K: api::Metadata<Ty = ObjectMeta> + api::Read + Send + Sync + 'static,
{
    fn namespace(&self) -> &str {
        self.metadata().namespace.as_deref().unwrap_or_default()
    }

    fn name(&self) -> &str {
        self.metadata().name.as_deref().unwrap_or_default()
    }

    fn resource_version(&self) -> &str {
        self.metadata().resource_version.as_deref().unwrap_or_default()
    }

    fn is_same(&self, other: &Self) -> bool {
        self.metadata().uid == other.metadata().uid
    }
}

/// A typed kind: the bounds that every typed request has. What is to be written must serialize as well.
pub trait Kind:
    api::Resource + api::Metadata<Ty = ObjectMeta> + api::Read + Clone + Send + Sync + 'static
{
    /// This kind's group, version and plural.
    fn gvr() -> Gvr {
        Gvr::new(Self::GROUP, Self::VERSION, Self::URL_PATH_SEGMENT)
    }
}

impl<K> Kind for K where
    K: api::Resource + api::Metadata<Ty = ObjectMeta> + api::Read + Clone + Send + Sync + 'static
{
}

/// Namespace (empty for cluster-scoped objects) and name: what controllers put into a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    /// Empty for cluster-scoped objects.
    pub namespace: String,
    /// The object's name.
    pub name: String,
}

impl Key {
    /// From its parts.
    pub fn new(namespace: &str, name: &str) -> Key {
        Key { namespace: namespace.into(), name: name.into() }
    }
}

impl std::fmt::Display for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.namespace.is_empty() {
            f.write_str(&self.name)
        } else {
            write!(f, "{}/{}", self.namespace, self.name)
        }
    }
}

/// The key of an object.
pub fn key_of<O: Object>(object: &O) -> Key {
    Key::new(object.namespace(), object.name())
}

/// An object's metadata alone, of any kind: what `PartialObjectMetadata` carries.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PartialObject {
    /// As the server wrote it: `meta.k8s.io/v1` within a list, so not always the object's own.
    #[serde(default)]
    pub api_version: String,
    /// As the server wrote it.
    #[serde(default)]
    pub kind: String,
    /// The object's own metadata.
    #[serde(default)]
    pub metadata: ObjectMeta,
}

impl api::Read for PartialObject {
    fn read_exactly(json: &str) -> serde_json::Result<Self> {
        serde_json::from_str(json)
    }
}

impl Object for PartialObject {
    fn namespace(&self) -> &str {
        self.metadata.namespace.as_deref().unwrap_or_default()
    }

    fn name(&self) -> &str {
        self.metadata.name.as_deref().unwrap_or_default()
    }

    fn resource_version(&self) -> &str {
        self.metadata.resource_version.as_deref().unwrap_or_default()
    }

    fn is_same(&self, other: &Self) -> bool {
        self.metadata.uid == other.metadata.uid
    }
}

/// A reference to a typed object, as events and endpoints carry it.
pub fn reference<K: Kind>(object: &K) -> ObjectReference {
    let meta = object.metadata();
    ObjectReference {
        api_version: Some(K::API_VERSION.into()),
        kind: Some(K::KIND.into()),
        namespace: meta.namespace.clone(),
        name: meta.name.clone(),
        uid: meta.uid.clone(),
        resource_version: meta.resource_version.clone(),
        field_path: None,
    }
}
