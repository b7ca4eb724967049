//! Connects the registry to `apimachinery::managed_fields`: supplies the field manager, the API version, and
//! the fields that an endpoint cannot write.

use std::sync::LazyLock;

use apiextensions::structural::defaults::Nulls;
use apimachinery::{
    codec, gvk,
    managed_fields::{
        ApplyOutput, ConfigurationFields, Reset, Writer, manager_name, scale as owners_of_scale, unreadable,
    },
    schema::{Resource, TypeId},
    status::Status,
};
use tree::Value;

use crate::options::WriteOptions;
use crate::runtime_config::ServedResources;
use crate::state::scope::Scope;
use crate::{conversion, crd, meta, scale};

const SCALE_VERSION: &str = "autoscaling/v1";

macro_rules! fields {
    ($name:ident, $($path:expr),*) => {
        static $name: LazyLock<Reset> = LazyLock::new(|| Reset::of_fields(&[$(&$path),*]));
    };
}

fields!(NOTHING,);
fields!(STATUS, ["status"]);
fields!(SPEC, ["spec"]);
fields!(METADATA_AND_SPEC, ["metadata"], ["spec"]);
fields!(POD_STATUS, ["spec"], ["metadata", "deletionTimestamp"], ["metadata", "ownerReferences"]);
fields!(DEPLOYMENT_STATUS, ["spec"], ["metadata", "labels"]);
fields!(REQUEST, ["spec"], ["status"]);
fields!(REQUEST_STATUS, ["spec"], ["status", "conditions"]);
fields!(REQUEST_APPROVAL, ["spec"], ["status", "certificate"]);

static EPHEMERAL_CONTAINERS: Reset = Reset::AllBut(&[&[Some("spec"), Some("ephemeralContainers")]]);
static RESIZE: Reset = Reset::AllBut(&[
    &[Some("spec"), Some("resources")],
    &[Some("spec"), Some("containers"), None, Some("resources")],
    &[Some("spec"), Some("containers"), None, Some("resizePolicy")],
    &[Some("spec"), Some("initContainers"), None, Some("resources")],
    &[Some("spec"), Some("initContainers"), None, Some("resizePolicy")],
]);

/// The fields that an endpoint cannot write (`GetResetFields` of upstream's strategies).
pub fn reset(resource: &Resource, subresource: &str) -> &'static Reset {
    match (&*resource.group, &*resource.plural, subresource) {
        ("", "pods", "status") => &POD_STATUS,
        ("", "pods", "ephemeralcontainers") => &EPHEMERAL_CONTAINERS,
        ("", "pods", "resize") => &RESIZE,
        ("", "namespaces", "finalize") => &STATUS,
        ("apps", "deployments", "status") => &DEPLOYMENT_STATUS,
        ("certificates.k8s.io", "certificatesigningrequests", "") => &REQUEST,
        ("certificates.k8s.io", "certificatesigningrequests", "status") => &REQUEST_STATUS,
        ("certificates.k8s.io", "certificatesigningrequests", "approval") => &REQUEST_APPROVAL,
        ("certificates.k8s.io", "podcertificaterequests", "") => &NOTHING,
        ("" | "apps" | "autoscaling" | "batch" | "policy", _, "status")
        | ("apiextensions.k8s.io", _, "status")
        | ("networking.k8s.io", "ingresses", "status") => &SPEC,
        (_, _, "status") => &METADATA_AND_SPEC,
        (_, _, "") if resource.subresource("status").is_some() => &STATUS,
        _ => &NOTHING,
    }
}

/// Resolves a version that managed fields may refer to: a built-in one that is served, or any version of the
/// CRD.
fn version<'a>(
    served: &ServedResources,
    resource: &Resource,
    api_version: &'a str,
) -> Option<(TypeId, (&'a str, &'a str))> {
    let (group, version) = gvk::split(api_version).ok()?;
    if let Some(custom) = crd::of(resource) {
        let definition = &custom.definition;
        let at = definition.position(version)?;
        return (group == resource.group).then(|| (definition.types().of(at).1, (group, version)));
    }
    let found = api::resources().by_kind(group, version, &resource.kind).filter(|found| served.has(found))?;
    Some((found.object, (group, version)))
}

/// The path of the replicas in such a version: see [`owners_of_scale::Place`].
fn place<'a>(served: &ServedResources, resource: &'a Resource, api_version: &str) -> Option<Vec<&'a str>> {
    let (_, (_, name)) = version(served, resource, api_version)?;
    let Some(custom) = crd::of(resource) else { return Some(owners_of_scale::REPLICAS.to_vec()) };
    let paths = custom.definition.compiled(custom.definition.position(name)?).scale.as_ref();
    Some(paths.map(|paths| paths.place()).unwrap_or_default())
}

fn convert(scope: &Scope<'_>, object: &Value, from: &str, to: &str) -> Option<(TypeId, Value)> {
    let (ty, target) = version(&scope.server.served, scope.resource, to)?;
    if !object.is_object() {
        return Some((ty, object.clone()));
    }
    let mut object = scope.versions.get(object, to)?;
    conversion::convert(&mut object, &scope.resource.kind, gvk::split(from).ok()?, target);
    object["apiVersion"] = to.into();
    Some((ty, object))
}

/// The result of [`Scope::apply_to`].
pub struct ApplyResult {
    /// In normal form, with managed fields and without defaults.
    pub object: Value,
    /// Whether anything but the managed fields has changed.
    pub changed: bool,
    /// The `earlier` argument for the next apply.
    pub configured: Option<ConfigurationFields>,
}

impl Scope<'_> {
    /// Runs `work` with the field manager for this write.
    pub(super) fn with_writer<T>(&self, options: &WriteOptions, work: impl FnOnce(&Writer<'_>) -> T) -> T {
        let convert = |object: &Value, from: &str, to: &str| convert(self, object, from, to);
        let (schema, ty) = crd::schema_of(self.resource);
        work(&Writer {
            schema,
            ty,
            api_version: &self.resource.api_version(),
            manager: &manager_name(&options.field_manager, self.user_agent),
            subresource: self.subresource,
            now: self.server.clock.now(),
            reset: reset(self.resource, self.subresource),
            convert: &convert,
        })
    }

    /// Updates the managed fields for a write that is not an apply.
    pub(crate) fn manage_fields(&self, live: Option<&Value>, object: &mut Value, options: &WriteOptions) {
        self.with_writer(options, |writer| writer.update(live, object));
    }

    /// Restores the managed fields from `before` if admission has corrupted them. Webhooks that predate
    /// managed fields drop parts of them.
    pub(super) fn restore_corrupted_managed_fields(&self, object: &mut Value, before: Value) {
        let now = &object["metadata"]["managedFields"];
        if !now.is(&before)
            && let Err(why) = apimachinery::managed_fields::decode(Some(now))
        {
            self.warnings.add(format!(
                "a mutating webhook corrupted .metadata.managedFields, so its changes to them were \
                 discarded: {why}"
            ));
            meta::set(object, "managedFields", Some(before).filter(|before| !before.is_null()));
        }
    }

    /// Applies a configuration to the live object, if there is one.
    ///
    /// # Errors
    /// 409 for conflicts. 400 or 500, as upstream, for invalid configurations.
    pub fn apply_to(
        &self,
        live: Option<&Value>,
        config: &Value,
        earlier: Option<&ConfigurationFields>,
        options: &WriteOptions,
    ) -> Result<ApplyResult, Status> {
        let applied = self.with_writer(options, |writer| {
            writer.apply_after(live, config, &self.resource.kind, options.force, earlier)
        });
        let ApplyOutput { object, managed, changed, normal, configured } =
            applied.map_err(|e| e.to_status())?;
        let mut object = match normal {
            true => object,
            false => self.conform(object, live, config)?,
        };
        if managed.is_some() {
            meta::set(&mut object, "managedFields", managed);
        }
        Ok(ApplyResult { object, changed, configured })
    }

    /// Applies a Scale configuration to a workload.
    ///
    /// # Errors
    /// Those of [`Scope::apply_to`], and the Scale's validation errors.
    pub fn apply_to_scale(
        &self,
        workload: &Value,
        ty: TypeId,
        config: &Value,
        options: &WriteOptions,
    ) -> Result<Value, Status> {
        let live = self.owned_scale(workload)?;
        let applied = self.with_writer_of(ty, SCALE_VERSION, options, |writer| {
            writer.apply(Some(&live), config, "Scale", options.force)
        });
        let ApplyOutput { object, managed, .. } = applied.map_err(|e| e.to_status())?;
        let mut requested = conform(ty, object, None, config)?;
        meta::match_namespace(&mut requested, self.namespace)?;
        meta::match_name(&requested, self.name)?;
        self.scaled(workload, &requested, managed.as_ref())
    }

    /// Updates a workload from a Scale. A manager that scales to zero does not own the replicas, because a
    /// Scale omits that value.
    ///
    /// # Errors
    /// The Scale's validation errors.
    pub fn update_by_scale(
        &self,
        workload: &Value,
        ty: TypeId,
        mut requested: Value,
        options: &WriteOptions,
    ) -> Result<Value, Status> {
        let live = self.owned_scale(workload)?;
        meta::set(&mut requested, "managedFields", live["metadata"].get("managedFields").cloned());
        self.with_writer_of(ty, SCALE_VERSION, options, |writer| writer.update(Some(&live), &mut requested));
        self.scaled(workload, &requested, requested["metadata"].get("managedFields"))
    }

    /// The workload's Scale, with the owners of its replicas.
    fn owned_scale(&self, workload: &Value) -> Result<Value, Status> {
        let place = |name: &str| place(&self.server.served, self.resource, name);
        let owners = workload["metadata"].get("managedFields");
        let mut live = scale::to_change(self.resource, workload);
        let shown = owners_of_scale::to_scale(owners, &place).map_err(broken_owners)?;
        if shown.is_some() {
            meta::set(&mut live, "managedFields", shown);
        }
        Ok(live)
    }

    /// Runs `work` with the field manager for a subresource that has its own kind.
    pub(super) fn with_writer_of<T>(
        &self,
        ty: TypeId,
        api_version: &str,
        options: &WriteOptions,
        work: impl FnOnce(&Writer<'_>) -> T,
    ) -> T {
        self.with_writer(options, |writer| {
            let convert = |_: &Value, _: &str, _: &str| None;
            let schema = api::schema();
            work(&Writer { schema, ty, api_version, convert: &convert, ..*writer })
        })
    }

    /// The workload with the replicas of a Scale, whose owners are `owners`.
    fn scaled(&self, workload: &Value, requested: &Value, owners: Option<&Value>) -> Result<Value, Status> {
        let place = |name: &str| place(&self.server.served, self.resource, name);
        let mut requested = requested.clone();
        // For a PUT, the UID is checked later, with a different message.
        if self.verb == "patch" && crd::of(self.resource).is_some() {
            // Upstream ignores the UID in the patched Scale of a custom object.
            meta::set(&mut requested, "uid", None);
        } else if self.verb == "patch" {
            let uid = Some(meta::text(&requested, "uid")).filter(|uid| !uid.is_empty());
            let plural = format!("{}/scale", self.resource.plural);
            meta::early_preconditions(workload, &self.resource.group, &plural, uid, None)?;
        }
        let mut workload = scale::apply(self.resource, &requested, workload)?;
        let before = workload["metadata"].get("managedFields");
        let api_version = self.resource.api_version();
        let after = owners_of_scale::to_parent(before, &place, owners, &api_version);
        meta::set(&mut workload, "managedFields", after.map_err(broken_owners)?);
        Ok(workload)
    }
}

impl Scope<'_> {
    /// Normalizes an applied object.
    fn conform(&self, mut object: Value, live: Option<&Value>, config: &Value) -> Result<Value, Status> {
        let Some(custom) = crd::of(self.resource) else {
            return conform(self.resource.object, object, live, config);
        };
        custom.coerce_with(&mut object, Nulls::Untyped).map_err(Status::bad_request)?;
        Ok(object)
    }
}

fn broken_owners(why: impl std::fmt::Display) -> Status {
    Status::failure(500, "", format!("failed to decode managed fields: {why}"))
}

fn conform(ty: TypeId, object: Value, live: Option<&Value>, config: &Value) -> Result<Value, Status> {
    let decoded =
        codec::normal_form::conform_changed(api::schema(), ty, object, live.unwrap_or(&Value::Null));
    decoded.map(|decoded| decoded.value).map_err(|why| unreadable(config, why).to_status())
}
