//! The write path, and the kind-specific rules that need storage (upstream's `pkg/registry`).
//!
//! [`generic`] has what all kinds share, and [`crate::conversion`] converts between versions. [`hooks`] is
//! the single table of kind-specific behavior, with one folder per group and one file per kind. Rules that
//! need no storage are in crate `kinds`.

mod admissionregistration;
pub mod authentication;
pub mod authorization;
pub mod certificates;
mod coordination;
pub mod core;
pub mod definition;
pub mod deletion;
pub(crate) mod deprecation;
mod existing_object;
pub mod generic;
pub mod managed_fields;
pub mod noop_apply;
pub mod owners_versions;
mod privileged_containers;
pub mod resource;
pub mod validate_meta;
mod validation;

use std::sync::Arc;

use apimachinery::{field::ErrorList, schema::Resource, status::Status};
use bytes::Bytes;

use jiff::Timestamp;
use tree::Value;

use self::{deletion::Deletion, generic::Outcome};
use crate::allocator::Reservation;
use crate::options::{DeleteOptions, WriteOptions};
use crate::state::{ApiServer, scope::Scope};
use crate::storage::ExtraOperations;

/// The kind-specific steps of the write path.
pub struct Hooks {
    /// Before a write, adds fields that the stored object predates and that no default can supply.
    pub fill_old: fn(&ApiServer, &mut Value),
    /// Runs before a write of the main resource, with `(scope, new, old, dry run)`. Its reservation is
    /// released unless the write succeeds. The strategy prepares the object both before and after it.
    pub begin_write: Option<BeginWrite>,
    /// Whether `begin_write` may return a reservation.
    pub reserves: bool,
    /// The operations for a reservation, which are written atomically with the object.
    pub extra_write_operations: ExtraWriteOperations,
    /// The keys that are deleted together with the object.
    pub extra_delete_keys: fn(&ApiServer, &Value) -> Vec<Bytes>,
    /// Validation that depends on other objects, called with `(scope, new, old)`.
    pub faults: Faults,
    /// If this returns false, an update that removes the last finalizer does not delete the object.
    pub may_delete_on_update: fn(&Value) -> bool,
    /// Whether the result of an update may depend on other objects, the user's permissions, or the time.
    pub has_external_inputs: bool,
    /// Runs after the object is removed, and before the response. Its failure does not fail the deletion.
    pub after_delete: Option<AfterDelete>,
    /// A kind-specific deletion plan. If it returns `None`, the generic plan is used.
    pub deletion: Option<PlanDeletion>,
    /// Computes the grace period, for kinds with graceful deletion.
    pub grace: Option<crate::meta::Grace>,
}

type PlanDeletion = fn(&Value, &DeleteOptions, Timestamp) -> Option<Deletion>;
type AfterDelete = fn(&ApiServer, &Value);
type BeginWrite = fn(&Scope<'_>, &mut Value, Option<&Value>, bool) -> Result<Option<Reservation>, Status>;
type ExtraWriteOperations = fn(&Scope<'_>, &Value, &Reservation) -> Result<ExtraOperations, Status>;
type Faults = fn(&Scope<'_>, &Value, Option<&Value>) -> ErrorList;

const NONE: Hooks = Hooks {
    fill_old: |_, _| {},
    begin_write: None,
    reserves: false,
    extra_write_operations: |_, _, _| Ok(ExtraOperations::default()),
    extra_delete_keys: |_, _| Vec::new(),
    faults: |_, _, _| ErrorList::new(),
    may_delete_on_update: |_| true,
    has_external_inputs: false,
    after_delete: None,
    deletion: None,
    grace: None,
};

static PLAIN: Hooks = NONE;
static SERVICES: Hooks = Hooks {
    fill_old: |server, service| server.allocators.fill_old(service),
    begin_write: Some(core::service_hooks::begin_write),
    reserves: true,
    extra_write_operations: core::service_hooks::extra_write_operations,
    extra_delete_keys: |_, service| core::service_hooks::extra_delete_keys(service),
    after_delete: Some(|server, service| server.allocators.release(service)),
    has_external_inputs: true,
    ..NONE
};
static NAMESPACES: Hooks = Hooks {
    may_delete_on_update: core::namespace::is_finalized,
    deletion: Some(core::namespace::deletion),
    ..NONE
};
static PODS: Hooks = Hooks { grace: Some(core::pod::grace), ..NONE };
static ROLES: Hooks =
    Hooks { begin_write: Some(authorization::escalation::role), has_external_inputs: true, ..NONE };
static ROLE_BINDINGS: Hooks =
    Hooks { begin_write: Some(authorization::escalation::binding), has_external_inputs: true, ..NONE };
static CERTIFICATE_REQUESTS: Hooks =
    Hooks { begin_write: Some(certificates::begin_write), has_external_inputs: true, ..NONE };
static POD_CERTIFICATE_REQUESTS: Hooks =
    Hooks { faults: certificates::validate_pod_request_status, has_external_inputs: true, ..NONE };
static POLICIES: Hooks = Hooks { faults: admissionregistration::policy, has_external_inputs: true, ..NONE };
static POLICY_BINDINGS: Hooks =
    Hooks { faults: admissionregistration::binding, has_external_inputs: true, ..NONE };
static CLAIMS: Hooks = Hooks { faults: resource::validate, has_external_inputs: true, ..NONE };
static DEFINITIONS: Hooks = Hooks { deletion: Some(definition::deletion), ..NONE };
/// EventRateLimit counts every write.
static EVENTS: Hooks = Hooks { has_external_inputs: true, ..NONE };
/// A taint without a time gets that of the write.
static SLICES: Hooks = Hooks { has_external_inputs: true, ..NONE };

/// The hooks of a resource.
pub fn hooks(resource: &Resource) -> &'static Hooks {
    match (&*resource.group, &*resource.plural) {
        ("", "services") => &SERVICES,
        ("", "namespaces") => &NAMESPACES,
        ("", "pods") => &PODS,
        ("" | "events.k8s.io", "events") => &EVENTS,
        ("admissionregistration.k8s.io", "validatingadmissionpolicies" | "mutatingadmissionpolicies") => {
            &POLICIES
        }
        (
            "admissionregistration.k8s.io",
            "validatingadmissionpolicybindings" | "mutatingadmissionpolicybindings",
        ) => &POLICY_BINDINGS,
        ("apiextensions.k8s.io", "customresourcedefinitions") => &DEFINITIONS,
        ("certificates.k8s.io", "certificatesigningrequests") => &CERTIFICATE_REQUESTS,
        ("certificates.k8s.io", "podcertificaterequests") => &POD_CERTIFICATE_REQUESTS,
        ("resource.k8s.io", "resourceclaims" | "resourceclaimtemplates") => &CLAIMS,
        ("resource.k8s.io", "resourceslices") => &SLICES,
        ("rbac.authorization.k8s.io", "roles" | "clusterroles") => &ROLES,
        ("rbac.authorization.k8s.io", "rolebindings" | "clusterrolebindings") => &ROLE_BINDINGS,
        _ => &PLAIN,
    }
}

/// Whether a body may use this version instead of the served one, because both have the same shape.
pub fn accepts(group: &str, kind: &str, version: &str) -> bool {
    matches!((group, kind, version), ("policy", "Eviction", "v1beta1"))
}

/// Handles a create of a kind that is never stored: reviews and bindings.
pub async fn create_virtual(
    scope: &Scope<'_>,
    object: Value,
    options: &WriteOptions,
) -> Result<Outcome, Status> {
    match (&*scope.resource.group, &*scope.resource.plural) {
        ("", "bindings") => core::pod::bind(scope, object, options).await.map(|()| done()),
        ("authentication.k8s.io", _) => {
            authentication::create(scope, object, options).await.map(Outcome::Object)
        }
        ("authorization.k8s.io", _) => {
            authorization::create(scope, object, options).await.map(Outcome::Object)
        }
        _ => Err(Status::method_not_supported(&scope.resource.group, &scope.resource.plural, "create")),
    }
}

/// Handles a create of a subresource: `pods/binding`, `pods/eviction` or `serviceaccounts/token`.
pub async fn create_subresource(
    scope: &Scope<'_>,
    object: Value,
    options: &WriteOptions,
) -> Result<Outcome, Status> {
    match (&*scope.resource.plural, scope.subresource) {
        ("pods", "binding") => core::pod::bind(scope, object, options).await.map(|()| done()),
        ("pods", "eviction") => core::eviction::evict(scope, object, options).await.map(|()| done()),
        ("serviceaccounts", "token") => {
            authentication::token_request(scope, object, options).await.map(Outcome::Object)
        }
        _ => Err(Status::method_not_supported(&scope.resource.group, &scope.resource.plural, "create")),
    }
}

/// The response to a binding or an eviction.
fn done() -> Outcome {
    Outcome::Done(Box::new(Status::success(None).with_code(201)))
}

/// At startup, rebuilds the hooks' in-memory state from the store.
pub fn restore(server: &Arc<ApiServer>) {
    if let Some(services) = api::resource("", "v1", "services") {
        let stored = server.storage.read_all(services, "");
        core::service::addresses::with_stored_allocations(server, |known| {
            stored.iter().for_each(|service| server.allocators.restore(service, known));
        });
    }
}
