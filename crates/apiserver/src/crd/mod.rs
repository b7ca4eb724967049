//! CustomResourceDefinitions and custom resources (upstream's `apiextensions-apiserver`).
//!
//! Each CRD version becomes a [`Resource`], which the engine treats like a built-in one. The extras (a schema
//! compiled at run time, JSON storage, JSONPath columns and scale) are in [`Resource::custom`], and [`of`]
//! returns them.
//!
//! - [`Catalog`] tracks the stored CRDs.
//! - [`definition`] is the part of a CRD that is parsed eagerly, and [`compiled_version`] the part that is
//!   compiled when a version is first used. Most never are.
//! - [`object`] decodes and encodes custom objects, and [`validate`] validates them.
//! - `bootstrap::crd_controller` maintains the CRDs' status, and deletes the objects of a terminating CRD.

mod catalog;
mod columns;
mod compiled_version;
mod definition;
pub(crate) mod object;
mod scale;
mod types;
mod validate;

use apimachinery::schema::{Name, Resource, Schema, TypeId};
use tree::Value;

use self::definition::Conversion;

pub use self::{
    catalog::Catalog,
    compiled_version::CompiledVersion,
    definition::{Definition, Version},
    object::write,
};

/// The CRD version behind a resource; `None` for built-in resources.
pub fn of(resource: &Resource) -> Option<&CustomResource> {
    resource.custom.as_deref()?.downcast_ref()
}

/// The type of a resource's objects, and the schema that contains it.
pub fn schema_of(resource: &Resource) -> (&Schema, TypeId) {
    match of(resource) {
        Some(custom) => custom.definition.types().of(custom.version),
        None => (api::schema(), resource.object),
    }
}

/// The verbs that discovery lists. A terminating CRD accepts no new objects.
pub fn shown_verbs(resource: &Resource) -> Vec<Name> {
    let mut verbs = resource.verbs.clone();
    if of(resource).is_some_and(|custom| custom.definition.terminating) {
        verbs.retain(|verb| !matches!(&**verb, "create" | "patch" | "update"));
    }
    verbs
}

/// The list kind of a resource.
pub fn list_kind(resource: &Resource) -> String {
    match of(resource) {
        Some(custom) => custom.definition.list_kind.to_string(),
        None => format!("{}List", resource.kind),
    }
}

/// One version of a CRD, as attached to its [`Resource`].
#[derive(Debug)]
pub struct CustomResource {
    pub definition: std::sync::Arc<Definition>,
    /// Index into [`Definition::versions`].
    pub version: usize,
    /// Unique to this CRD version. Cached encodings are keyed by it.
    pub tag: u64,
}

impl CustomResource {
    /// This version's entry in the CRD.
    pub fn facts(&self) -> &Version {
        &self.definition.versions[self.version]
    }

    pub fn compiled(&self) -> &CompiledVersion {
        self.definition.compiled(self.version)
    }

    /// `group/version`
    pub fn api_version(&self) -> String {
        self.definition.api_version(self.version)
    }
}

/// The type of every object's metadata.
pub(crate) fn metadata_type() -> (&'static Schema, TypeId) {
    let schema = api::schema();
    let found = schema.find("io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta");
    (schema, found.unwrap_or_else(|| unreachable!("the tables hold the type of metadata")))
}

/// The custom resource and its conversion webhook, if it has one.
pub(crate) fn webhook_of(resource: &Resource) -> Option<(&CustomResource, &Value)> {
    let custom = of(resource)?;
    match &custom.definition.conversion {
        Conversion::Webhook(webhook) => Some((custom, webhook)),
        Conversion::None => None,
    }
}

/// Whether stored objects of a resource may need a conversion webhook.
pub fn needs_webhook(resource: &Resource) -> bool {
    webhook_of(resource).is_some()
}
