//! The per-kind strategies, like upstream's REST strategies. [`strategy`] looks them up in one table.
//!
//! All functions work on a `Value` in normal form. The `apiserver` crate does what is common to all kinds:
//! metadata, dropping or keeping `status`, generation and managed fields. A strategy only adds to that.

use api::feature_gates::Gates;
use apimachinery::field::ErrorList;
use apimachinery::names;
use tree::Value;

use crate::gated_fields::{GatedFields, drop_disabled};
use crate::{
    admissionregistration, apiregistration, apps, autoscaling, batch, certificates, coordination, core,
    discovery, events, flowcontrol, networking, node, policy, rbac, resource, scheduling, storage,
};

/// The maximum number of warnings in a response. A check may stop at this many.
pub const MAX_WARNINGS: usize = 256;

/// Validates a name of a kind, and returns its errors. With `prefix`, the name is a `generateName`.
pub type NameRule = fn(name: &str, prefix: bool) -> Vec<String>;

/// What happens to an object's dependents if the client sets no policy (upstream's
/// `DefaultGarbageCollectionPolicy`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GarbageCollection {
    Background,
    Orphan,
    /// The kind does not support garbage collection, so no finalizers for deletion policies are set.
    Unsupported,
}

/// What a rule that depends on a feature gate knows about a write, besides the new object.
#[derive(Clone, Copy)]
pub struct WriteContext<'a> {
    /// `None` on create.
    pub old: Option<&'a Value>,
    /// `""` is the object itself.
    pub subresource: &'a str,
    pub gates: &'a Gates,
}

impl<'a> WriteContext<'a> {
    pub fn create(gates: &'a Gates) -> Self {
        Self { old: None, subresource: "", gates }
    }

    pub fn update(old: &'a Value, subresource: &'a str, gates: &'a Gates) -> Self {
        Self { old: Some(old), subresource, gates }
    }
}

/// The rules of a kind. [`GENERIC`] is a kind without any. [`Strategy::prepare`] and [`Strategy::check`] run
/// them.
#[derive(Clone, Copy)]
pub struct Strategy {
    /// The kind's `status` survives a create (Node, and kinds without a status subresource).
    pub keep_status_on_create: bool,
    /// The JSON pointer to the kind's pod spec, which has its own gated fields and rules.
    pub pod_spec: Option<&'static str>,
    /// Warnings about a new object that must be computed before `prepare_for_create` removes their cause.
    pub warnings_as_given: fn(&Value) -> Vec<String>,
    /// Runs after admission and the generic create preparation. It runs once, or twice for kinds for which
    /// the API server has a `begin_write`.
    pub prepare_for_create: fn(&mut Value),
    /// After the generic preparation of an update: `(new, old, subresource)`; subresource `""` is the object.
    pub prepare_for_update: fn(&mut Value, &Value, &str),
    /// Validates a new object, except for its metadata.
    pub validate: fn(&Value, &mut ErrorList),
    /// Validates an update, except for its metadata: `(new, old, subresource)`. It includes the errors of
    /// `validate` where upstream revalidates the whole new object.
    pub validate_update: fn(&Value, &Value, &str, &mut ErrorList),
    /// Runs after `prepare_for_create`, to set timestamps: `(new, now)`, with `now` in RFC 3339.
    pub stamp_new: fn(&mut Value, &str),
    /// Runs after `prepare_for_update`, to set timestamps: `(new, old, subresource, now)`, with `now` in
    /// RFC 3339.
    pub stamp: fn(&mut Value, &Value, &str, &str),
    /// Adds the fields that are returned to clients but need not be stored. Idempotent.
    pub complete: Option<fn(&mut Value)>,
    /// Warnings for the client: `(new, old, subresource)`.
    pub warnings: fn(&Value, Option<&Value>, &str) -> Vec<String>,
    /// For an update `(new, old, subresource)`, the only part that its `warnings` depend on, if there is one.
    pub warned_of: for<'a> fn(&'a Value, &Value, &str) -> Option<&'a Value>,
    pub name: NameRule,
    /// Non-standard finalizers must be domain-qualified.
    pub qualified_finalizers: bool,
    /// `metadata.generation` counts changes of everything outside metadata and status.
    pub generation: bool,
    pub allow_create_on_update: bool,
    pub allow_unconditional_update: bool,
    /// Fields besides `metadata.name` and `metadata.namespace` that field selectors may name, with the JSON
    /// pointer that each reads (several with `|` between them: the first that is not empty) and the value of an
    /// absent one.
    pub selectable: &'static [(&'static str, &'static str, &'static str)],
    /// Aliases that field selectors may use, each with its target field. A target that is not selectable is
    /// always empty.
    pub field_aliases: &'static [(&'static str, &'static str)],
    /// The error message for any other field. `{}` is replaced by the field, and `{:?}` by the quoted field.
    pub unknown_field: &'static str,
    pub garbage_collection: GarbageCollection,
    /// The warning for a delete without a propagation policy.
    pub deletion_warning: Option<&'static str>,
    /// Why the object of this name may not be deleted.
    pub permanent: fn(&str) -> Option<&'static str>,
    /// A completed delete returns the object instead of a Status.
    pub returns_deleted: bool,
    /// The fields that are dropped while their gate is off, except those of the pod spec.
    pub gated_fields: &'static [GatedFields],
    /// Defaults that depend on a gate. Runs after [`crate::defaults::apply`], and is idempotent.
    pub default_gated: fn(&mut Value, &Gates),
    /// Preparation that depends on a gate. Runs before `prepare_for_create` or `prepare_for_update`.
    pub prepare_gated: fn(&mut Value, WriteContext<'_>),
    /// Validation that depends on a gate. Runs after `validate` or `validate_update`.
    pub validate_gated: fn(&Value, WriteContext<'_>, &mut ErrorList),
    /// Warnings that depend on a gate, in addition to `warnings`.
    pub warnings_gated: fn(&Value, WriteContext<'_>) -> Vec<String>,
}

impl Strategy {
    /// Runs the kind's preparation of a write, except for the timestamps.
    pub fn prepare(&self, new: &mut Value, write: WriteContext<'_>) {
        let old = write.old.unwrap_or(&Value::Null);
        // Admission may have added something that has a default.
        (self.default_gated)(new, write.gates);
        drop_disabled(self.gated_fields, new, old, write.gates);
        if let Some((pointer, old_spec)) = self.changed_pod_spec(new, old)
            && let Some(spec) = new.pointer_mut(pointer)
        {
            drop_disabled(core::pod::gated::SPEC_FIELDS, spec, old_spec, write.gates);
        }
        (self.prepare_gated)(new, write);
        match write.old {
            None => (self.prepare_for_create)(new),
            Some(old) => (self.prepare_for_update)(new, old, write.subresource),
        }
    }

    /// Runs the kind's validation of a prepared object.
    pub fn check(&self, new: &Value, write: WriteContext<'_>, errors: &mut ErrorList) {
        match write.old {
            None => (self.validate)(new, errors),
            Some(old) => (self.validate_update)(new, old, write.subresource, errors),
        }
        if let Some((pointer, old_spec)) = self.changed_pod_spec(new, write.old.unwrap_or(&Value::Null))
            && let Some(spec) = new.pointer(pointer)
        {
            core::pod::gated::validate_spec(spec, old_spec, pointer, write.gates, errors);
        }
        (self.validate_gated)(new, write, errors);
    }

    /// The pointer to the pod spec and its old value, unless the write certainly leaves it alone.
    fn changed_pod_spec<'a>(&self, new: &Value, old: &'a Value) -> Option<(&'static str, &'a Value)> {
        let pointer = self.pod_spec?;
        let old = old.pointer(pointer).unwrap_or(&Value::Null);
        (!new.pointer(pointer)?.is(old)).then_some((pointer, old))
    }
}

/// A kind without rules of its own: names are DNS subdomains, everything else is left to the schema.
pub const GENERIC: Strategy = Strategy {
    keep_status_on_create: false,
    pod_spec: None,
    warnings_as_given: |_| Vec::new(),
    prepare_for_create: |_| {},
    prepare_for_update: |_, _, _| {},
    validate: |_, _| {},
    validate_update: |_, _, _, _| {},
    stamp_new: |_, _| {},
    stamp: |_, _, _, _| {},
    complete: None,
    warnings: |_, _, _| Vec::new(),
    warned_of: |_, _, _| None,
    name: subdomain,
    qualified_finalizers: true,
    generation: false,
    allow_create_on_update: false,
    allow_unconditional_update: true,
    selectable: &[],
    field_aliases: &[],
    unknown_field: "field label not supported: {}",
    garbage_collection: GarbageCollection::Background,
    deletion_warning: None,
    permanent: |_| None,
    returns_deleted: false,
    gated_fields: &[],
    default_gated: |_, _| {},
    prepare_gated: |_, _| {},
    validate_gated: |_, _, _| {},
    warnings_gated: |_, _| Vec::new(),
};

/// Upstream's `NameIsDNSSubdomain`.
pub fn subdomain(name: &str, prefix: bool) -> Vec<String> {
    names::is_dns1123_subdomain(&masked(name, prefix))
}

/// Upstream's `NameIsDNSLabel`.
pub fn label(name: &str, prefix: bool) -> Vec<String> {
    names::is_dns1123_label(&masked(name, prefix))
}

/// Upstream's `path.ValidatePathSegmentName`, for RBAC's names.
pub fn path_segment(name: &str, prefix: bool) -> Vec<String> {
    if prefix { names::is_path_segment_prefix(name) } else { names::is_path_segment_name(name) }
}

/// A prefix may end with a dash, since something follows (upstream's `maskTrailingDash`).
fn masked(name: &str, prefix: bool) -> String {
    match name.strip_suffix('-') {
        Some(start) if prefix && !start.is_empty() => format!("{start}a"),
        _ => name.to_owned(),
    }
}

/// Like [`strategy`], for a request to one API version.
pub fn of_version(group: &str, version: &str, kind: &str) -> &'static Strategy {
    match (kind, version, group) {
        ("DeviceTaintRule", "v1alpha3" | "v1beta2", "resource.k8s.io") => &resource::EARLY_TAINT_RULE,
        _ => strategy(group, kind),
    }
}

/// The rules of a kind; [`GENERIC`] for kinds without an entry.
pub fn strategy(group: &str, kind: &str) -> &'static Strategy {
    let found = match group {
        "" => core::strategy(kind),
        "admissionregistration.k8s.io" => admissionregistration::strategy(kind),
        "apiregistration.k8s.io" => apiregistration::strategy(kind),
        "apiextensions.k8s.io" => crate::apiextensions::strategy(kind),
        "authorization.k8s.io" => crate::authorization::strategy(kind),
        "internal.apiserver.k8s.io" => crate::apiserverinternal::strategy(kind),
        "storagemigration.k8s.io" => crate::storagemigration::strategy(kind),
        "apps" => apps::strategy(kind),
        "batch" => batch::strategy(kind),
        "certificates.k8s.io" => certificates::strategy(kind),
        "coordination.k8s.io" => coordination::strategy(kind),
        "discovery.k8s.io" => discovery::strategy(kind),
        "events.k8s.io" => events::strategy(kind),
        "flowcontrol.apiserver.k8s.io" => flowcontrol::strategy(kind),
        "networking.k8s.io" => networking::strategy(kind),
        "node.k8s.io" => node::strategy(kind),
        "policy" => policy::strategy(kind),
        "rbac.authorization.k8s.io" => rbac::strategy(kind),
        "resource.k8s.io" => resource::strategy(kind),
        "scheduling.k8s.io" => scheduling::strategy(kind),
        "storage.k8s.io" => storage::strategy(kind),
        "autoscaling" => autoscaling::strategy(kind),
        _ => None,
    };
    found.unwrap_or(&GENERIC)
}
