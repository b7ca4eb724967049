//! Admission control: the plugins that mutate and validate an object before it is written.
//!
//! [`Chain`] holds the built-in plugins as plain functions in one list, in upstream's order
//! (`pkg/kubeapiserver/options/plugins.go`). All mutating plugins run first, then all validating ones. Each
//! plugin has one file, under upstream's name. [`configuration`] has their settings.
//!
//! [`policy`] implements CEL admission policies, and [`webhook`] calls admission webhooks. Both also come
//! from files ([`static_manifests`]).

mod always_deny;
pub mod always_pull_images;
pub mod certificates;
pub mod configuration;
pub mod default_ingress_class;
pub mod default_storage_class;
pub mod default_toleration_seconds;
pub mod deny_service_external_ips;
pub mod event_rate_limit;
pub mod expression;
pub mod extended_resource_toleration;
mod helm_chart_restriction;
pub mod image_policy_webhook;
mod latency;
pub mod limit_pod_hard_anti_affinity_topology;
pub mod limit_ranger;
pub mod matching;
pub mod namespace_auto_provision;
pub mod namespace_lifecycle;
pub mod node_declared_feature_validator;
pub mod node_restriction;
pub mod owner_references_permission_enforcement;
pub mod persistent_volume_claim_resize;
pub mod pod_group;
pub mod pod_node_selector;
pub mod pod_resize_validator;
pub mod pod_security;
pub mod pod_toleration_restriction;
pub mod pod_topology_labels;
pub mod policy;
pub mod priority;
pub mod reinvocation;
pub mod resource_quota;
pub mod runtime_class;
pub mod service_account;
pub mod static_manifests;
pub mod storage_object_in_use_protection;
pub mod taint_nodes_by_condition;
mod tolerations;
pub mod version;
pub mod webhook;

use std::{
    collections::BTreeMap,
    ops::RangeBounds,
    sync::{Arc, atomic::AtomicU64},
};

use apimachinery::{clock::Entropy, status::Status};
use tree::{Map, Value};

use crate::authorization;
use crate::state::scope::Scope;

pub use self::latency::{Step, Stopwatch};
pub use crate::admission_attributes::{AdmissionAttributes, Operation, Options};

/// Looks an object up by group, resource, namespace and name.
type FindFn<'a, T> = &'a (dyn Fn(&str, &str, &str, &str) -> Option<T> + Send + Sync);
/// Lists the objects of a group and resource in a namespace, or in all of them if it is empty.
type List<'a, T> = &'a (dyn Fn(&str, &str, &str) -> Vec<T> + Send + Sync);

/// The state that plugins may read besides the request.
pub struct View<'a> {
    /// The newest stored object.
    pub get: FindFn<'a, Value>,
    /// The same, from a cache of decoded objects shared by all requests. Meant for kinds that have few
    /// objects and that many writes read.
    pub kept: FindFn<'a, Arc<Value>>,
    /// Every stored object of such a kind, in order.
    pub list: List<'a, Arc<Value>>,
    /// The pods of a namespace.
    pub pods: &'a (dyn Fn(&str) -> tree::List + Send + Sync),
    /// A namespace's phase; `None` if it does not exist. Called on every write, so it decodes nothing.
    pub phase: &'a (dyn Fn(&str) -> Option<String> + Send + Sync),
    /// The labels of a stored object, also without decoding; `None` if it does not exist.
    pub labels: FindFn<'a, BTreeMap<String, String>>,
    /// Whether the requesting user is authorized for another action.
    pub may: &'a (dyn Fn(&authorization::Attributes<'_>) -> bool + Send + Sync),
    /// Adds a warning to the response.
    pub warn: &'a (dyn Fn(String) + Send + Sync),
    pub entropy: &'a dyn Entropy,
    pub configuration: &'a configuration::Configuration,
    pub gates: &'a api::feature_gates::Gates,
    /// The metrics of Pod Security.
    pub judged: &'a crate::metrics::PodSecurity,
    /// Additional inputs for policies.
    pub policies: policy::PolicyContext<'a>,
}

/// Mutates the object, which is `Null` on delete and connect.
type MutateFn = fn(&View<'_>, &AdmissionAttributes<'_>, &mut Value) -> Result<(), Status>;
/// Validates the object, which is `Null` on delete and connect.
type ValidateFn = fn(&View<'_>, &AdmissionAttributes<'_>, &Value) -> Result<(), Status>;
/// Checks the result of mutating admission, webhooks included.
type ConcludeFn = fn(&AdmissionAttributes<'_>, &Value) -> Result<(), Status>;

struct Plugin {
    /// Upstream's name, for `--enable-admission-plugins` and `--disable-admission-plugins`.
    name: &'static str,
    is_default: bool,
    mutate: Option<MutateFn>,
    conclude: Option<ConcludeFn>,
    validate: Option<ValidateFn>,
}

const fn on(name: &'static str, mutate: Option<MutateFn>, validate: Option<ValidateFn>) -> Plugin {
    Plugin { name, is_default: true, mutate, conclude: None, validate }
}

const fn off(name: &'static str, mutate: Option<MutateFn>, validate: Option<ValidateFn>) -> Plugin {
    Plugin { name, is_default: false, mutate, conclude: None, validate }
}

/// The plugins in order. NodeRestriction is on by default here, because upstream's installers enable it.
const PLUGINS: &[Plugin] = &[
    off("AlwaysAdmit", None, None),
    // Writes to the store: see `namespace_auto_provision::provide`.
    off(namespace_auto_provision::NAME, None, None),
    on(namespace_lifecycle::NAME, Some(namespace_lifecycle::mutate), None),
    off("NamespaceExists", None, Some(namespace_lifecycle::exists)),
    off("LimitPodHardAntiAffinityTopology", None, Some(limit_pod_hard_anti_affinity_topology::validate)),
    on("LimitRanger", Some(limit_ranger::mutate), Some(limit_ranger::validate)),
    on(service_account::NAME, Some(service_account::mutate), Some(service_account::validate)),
    on("NodeRestriction", Some(node_restriction::mutate), None),
    on("TaintNodesByCondition", Some(taint_nodes_by_condition::mutate), None),
    off("AlwaysPullImages", Some(always_pull_images::mutate), Some(always_pull_images::validate)),
    // Asynchronous: see `image_policy_webhook::validate`.
    off(image_policy_webhook::NAME, None, None),
    on("PodSecurity", None, Some(pod_security::validate)),
    off(pod_node_selector::NAME, Some(pod_node_selector::mutate), Some(pod_node_selector::validate)),
    on("Priority", Some(priority::mutate), Some(priority::validate)),
    on("DefaultTolerationSeconds", Some(default_toleration_seconds::mutate), None),
    off(
        pod_toleration_restriction::NAME,
        Some(pod_toleration_restriction::mutate),
        Some(pod_toleration_restriction::validate),
    ),
    off(event_rate_limit::NAME, None, Some(event_rate_limit::validate)),
    off("ExtendedResourceToleration", Some(extended_resource_toleration::mutate), None),
    on("DefaultStorageClass", Some(default_storage_class::mutate), None),
    on("StorageObjectInUseProtection", Some(storage_object_in_use_protection::mutate), None),
    on("PodGroupProtection", Some(pod_group::protection), None),
    off(
        "OwnerReferencesPermissionEnforcement",
        None,
        Some(owner_references_permission_enforcement::validate),
    ),
    on("PersistentVolumeClaimResize", None, Some(persistent_volume_claim_resize::validate)),
    on("RuntimeClass", Some(runtime_class::mutate), Some(runtime_class::validate)),
    on("CertificateApproval", None, Some(certificates::approval)),
    on("CertificateSigning", None, Some(certificates::signing)),
    on("ClusterTrustBundleAttest", None, Some(certificates::attest)),
    on("CertificateSubjectRestriction", None, Some(certificates::subject_restriction)),
    on("DefaultIngressClass", Some(default_ingress_class::mutate), None),
    off("DenyServiceExternalIPs", None, Some(deny_service_external_ips::validate)),
    on("PodTopologyLabels", Some(pod_topology_labels::mutate), None),
    on("NodeDeclaredFeatureValidator", None, Some(node_declared_feature_validator::validate)),
    on("PodResizeValidator", None, Some(pod_resize_validator::validate)),
    // May be asynchronous: see `policy::conversions::mutate`.
    on(policy::mutating::NAME, None, None),
    // Asynchronous: see `webhook::mutate` and `webhook::validate`.
    on(webhook::MUTATING, None, None),
    on(policy::validating::NAME, None, Some(policy::validating::validate)),
    on(webhook::VALIDATING, None, None),
    // Asynchronous, because it writes: see `Chain::charge`.
    on(resource_quota::NAME, None, None),
    Plugin {
        conclude: Some(always_deny::refuse),
        ..off(always_deny::NAME, None, Some(|_, a, object| always_deny::refuse(a, object)))
    },
];

/// Upstream's names of the supported plugins, in order.
pub fn names() -> impl Iterator<Item = &'static str> {
    PLUGINS.iter().map(|plugin| plugin.name)
}

/// Whether a plugin is on by default or in `enabled`, and not in `disabled`.
pub fn is_on(name: &str, enabled: &[&str], disabled: &[&str]) -> bool {
    let is_default = PLUGINS.iter().any(|plugin| plugin.name == name && plugin.is_default);
    (is_default || enabled.contains(&name)) && !disabled.contains(&name)
}

/// The enabled plugins and their configuration.
pub struct Chain {
    plugins: Vec<&'static Plugin>,
    configuration: configuration::Configuration,
    ledger: Option<resource_quota::Ledger>,
    pub policies: policy::Policies,
    webhooks: webhook::Webhooks,
    manifest_directories: Vec<static_manifests::ManifestDirectory>,
    static_generation: AtomicU64,
    times: latency::Times,
}

impl Chain {
    /// The plugins that are on by default and those in `enabled`, without those in `disabled`.
    pub fn new(enabled: &[&str], disabled: &[&str], configuration: configuration::Configuration) -> Self {
        let plugins: Vec<&Plugin> =
            PLUGINS.iter().filter(|plugin| is_on(plugin.name, enabled, disabled)).collect();
        let has = |name: &str| plugins.iter().any(|plugin| plugin.name == name);
        let ledger = has(resource_quota::NAME).then(resource_quota::Ledger::default);
        let webhooks = webhook::Webhooks::new(has(webhook::MUTATING), has(webhook::VALIDATING));
        let policies = policy::Policies::default();
        Self {
            plugins,
            configuration,
            ledger,
            policies,
            webhooks,
            manifest_directories: Vec::new(),
            static_generation: AtomicU64::new(0),
            times: latency::Times::default(),
        }
    }

    /// Adds HelmChartRestriction, for a cluster whose Helm controller is Corten's. No flag names it.
    pub fn restrict_helm_charts(&mut self) {
        const PLUGIN: Plugin = on(helm_chart_restriction::NAME, None, Some(helm_chart_restriction::validate));
        self.plugins.insert(0, &PLUGIN);
    }

    pub fn configuration(&self) -> &configuration::Configuration {
        &self.configuration
    }

    pub(crate) fn webhooks(&self) -> &webhook::Webhooks {
        &self.webhooks
    }

    /// Runs the mutating plugins in order, and stops at the first rejection. Policies and webhooks run
    /// afterwards.
    pub fn mutate_with(
        &self,
        view: &View<'_>,
        a: &AdmissionAttributes<'_>,
        object: &mut Value,
        watch: &mut Stopwatch<'_>,
    ) -> Result<(), Status> {
        let mut steps = self.plugins.iter().enumerate().filter_map(|(at, plugin)| Some((at, plugin.mutate?)));
        steps.try_for_each(|(at, mutate)| watch.lap_at(at, mutate(view, a, object)))
    }

    /// Ends a round of mutating admission by running the plugins that come after the webhooks.
    pub fn conclude(
        &self,
        a: &AdmissionAttributes<'_>,
        object: &Value,
        watch: &mut Stopwatch<'_>,
    ) -> Result<(), Status> {
        let mut steps =
            self.plugins.iter().enumerate().filter_map(|(at, plugin)| Some((at, plugin.conclude?)));
        steps.try_for_each(|(at, conclude)| watch.lap_at(at, conclude(a, object)))
    }

    /// Whether a plugin is on.
    pub fn has(&self, name: &str) -> bool {
        self.place(name).is_some()
    }

    /// A plugin's index among the enabled plugins.
    pub fn place(&self, name: &str) -> Option<usize> {
        self.plugins.iter().position(|plugin| plugin.name == name)
    }

    /// Runs the validating plugins at the given positions.
    pub fn validate_with(
        &self,
        places: impl RangeBounds<usize>,
        view: &View<'_>,
        a: &AdmissionAttributes<'_>,
        object: &Value,
        watch: &mut Stopwatch<'_>,
    ) -> Result<(), Status> {
        let plugins = self.plugins.iter().enumerate().filter(|(at, _)| places.contains(at));
        let mut steps = plugins.filter_map(|(at, plugin)| Some((at, plugin.validate?)));
        steps.try_for_each(|(at, validate)| watch.lap_at(at, validate(view, a, object)))
    }

    /// Charges the write's usage to the namespace's quotas. This is the last step before the write.
    pub async fn charge<'a>(
        &'a self,
        scope: &Scope<'a>,
        a: &AdmissionAttributes<'_>,
        object: &Value,
    ) -> Result<QuotaGuard<'a>, Status> {
        match &self.ledger {
            Some(ledger) => ledger.charge(scope, a, object, &self.configuration.limited_resources).await,
            None => Ok(None),
        }
    }

    /// Waits for all pending writes of a resource that have already been charged to the namespace's quotas.
    pub async fn wait_for_charged_writes(&self, resource: &apimachinery::schema::Resource, namespace: &str) {
        if let Some(ledger) = &self.ledger {
            ledger.written(resource, namespace).await;
        }
    }
}

/// A guard that is held from the quota charge until the write ends.
pub type QuotaGuard<'a> = Option<resource_quota::QueueEntry<'a>>;

impl Default for Chain {
    fn default() -> Self {
        Self::new(&[], &[], configuration::Configuration::default())
    }
}

/// Upstream's `admission.NewForbidden`: a 403 that names the object if it has a name yet.
pub fn forbidden(a: &AdmissionAttributes<'_>, object: &Value, why: impl std::fmt::Display) -> Status {
    Status::forbidden(a.group, a.resource, name_of(a, object), why)
}

/// The name, the `generateName` prefix, or a placeholder.
fn name_of<'a>(a: &AdmissionAttributes<'a>, object: &'a Value) -> &'a str {
    let metadata = |key: &str| object["metadata"][key].as_str().filter(|s| !s.is_empty());
    match a.name {
        "" => metadata("name").or_else(|| metadata("generateName")).unwrap_or("Unknown"),
        name => name,
    }
}

/// Whether the request is about objects of a resource, or this subresource of them.
fn is_about(a: &AdmissionAttributes<'_>, group: &str, resource: &str, subresource: &str) -> bool {
    a.group == group && a.resource == resource && a.subresource == subresource
}

/// Whether the request is about pods themselves, no subresource.
fn is_pod(a: &AdmissionAttributes<'_>) -> bool {
    is_about(a, "", "pods", "")
}

fn text<'a>(value: &'a Value, pointer: &str) -> &'a str {
    value.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

fn items<'a>(value: &'a Value, pointer: &str) -> impl Iterator<Item = &'a Value> {
    value.pointer(pointer).and_then(Value::as_array).into_iter().flatten()
}

/// The list in a field of an object, created if missing.
fn list_mut<'a>(object: &'a mut Value, key: &str) -> Option<&'a mut tree::List> {
    let slot = object.as_object_mut()?.entry(key).or_insert(Value::Null);
    if slot.is_null() {
        *slot = Value::Array(tree::List::new());
    }
    slot.as_array_mut()
}

/// The map in a field of an object, created if missing.
fn map_mut<'a>(object: &'a mut Value, key: &str) -> Option<&'a mut Map> {
    let slot = object.as_object_mut()?.entry(key).or_insert(Value::Null);
    if slot.is_null() {
        *slot = Value::Object(Map::new());
    }
    slot.as_object_mut()
}

fn add_finalizer(object: &mut Value, finalizer: &str) {
    if map_mut(object, "metadata").is_some()
        && let Some(finalizers) = list_mut(&mut object["metadata"], "finalizers")
        && !finalizers.iter().any(|known| known == finalizer)
    {
        finalizers.push(finalizer.into());
    }
}

/// An annotation of the request's namespace.
fn namespace_annotation(
    view: &View<'_>,
    a: &AdmissionAttributes<'_>,
    key: &str,
) -> Result<Option<String>, Status> {
    let namespace = (view.kept)("", "namespaces", "", a.namespace);
    let namespace = namespace.ok_or_else(|| Status::not_found("", "namespaces", a.namespace))?;
    Ok(namespace["metadata"]["annotations"][key].as_str().map(str::to_owned))
}

fn has_annotation(object: &Value, key: &str) -> bool {
    object["metadata"]["annotations"].get(key).is_some()
}

#[cfg(test)]
mod order_tests;
#[cfg(test)]
mod tests;
