//! How built-in objects are stored: upstream's keys, and its protobuf and JSON encodings in every version
//! that a cluster may still hold.
//!
//! This module converts bytes, and never reads the store.

use apimachinery::{
    field, gvk,
    schema::{Resource, TypeId},
};
use tree::Value;

use self::version::WrittenVersion;

pub mod codec;
pub(crate) mod compact_json;
mod json;
pub(crate) mod keys;
mod pod_groups;
mod retired_versions;
mod rewrite;
pub mod scan;
mod version;

/// The type for an apiVersion and kind.
pub fn type_of(api_version: &str, kind: &str) -> Option<TypeId> {
    let (group, version) = gvk::split(api_version).ok()?;
    // The metadata-only kinds are the same in both versions.
    let version = if group == "meta.k8s.io" && version == "v1beta1" { "v1" } else { version };
    api::object_type(group, version, kind)
}

/// Decodes a stored built-in object into the resource's version, without a resourceVersion.
pub(crate) fn decode_built_in(resource: &Resource, value: &[u8]) -> Result<Value, String> {
    let at = resource.storage.as_ref().ok_or("this resource is not stored")?;
    if json::is_json(value) {
        return json::decode((resource, at), value);
    }
    let (api_version, kind) = scan::type_meta(value).ok_or("not a protobuf envelope")?;
    let written = WrittenVersion::named((resource, at), api_version, kind)
        .ok_or_else(|| format!("no kind {} in version {}", field::quote(kind), field::quote(api_version)))?;
    let object = written.decode(kind, scan::raw(value).unwrap_or_default())?;
    written.shown_as(resource, object)
}

/// Whether a resource's objects are stored with a TTL (`--event-ttl`).
pub(crate) fn expires(resource: &Resource) -> bool {
    matches!((&*resource.group, &*resource.plural), ("" | "events.k8s.io", "events"))
}
