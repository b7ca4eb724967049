//! ValidatingAdmissionPolicy and MutatingAdmissionPolicy (KEP-3488, KEP-3962): admission rules written in
//! CEL.
//!
//! Policies and bindings are watched in the store and compiled once per stored version. A request sees every
//! policy written before it, and a request that matches no policy costs a few comparisons. [`validating`] and
//! [`mutating`] evaluate them, `params` resolves the parameters of bindings, and `patch` applies mutations.
//! Matching is in [`super::matching`], and the CEL inputs are in [`super::expression`].

pub mod conversions;
pub mod mutating;
mod params;
mod patch;
pub mod validating;

use std::{
    borrow::Cow,
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use apimachinery::{
    gvk::{self, GroupVersionKind, GroupVersionResource},
    schema::{Resource, ResourceRef, Schema, TypeId},
    status::Status,
};
use arc_swap::ArcSwap;
use tree::Value;

use self::conversions::{ConversionError, Conversions, Direction};
use super::{
    AdmissionAttributes, View,
    expression::{Composition, ExpressionAuthorizer, MatchConditions},
    matching::{self, Criteria, EquivalentResource, Match, MatchInputs},
};
use crate::authorization::{self, Decision, SyncedResources};
use crate::request::UserInfo;
use crate::storage::Storage;
use crate::{conversion, crd, scale};

const GROUP: &str = "admissionregistration.k8s.io";
const PLURALS: [&str; 4] = [
    "validatingadmissionpolicies",
    "validatingadmissionpolicybindings",
    "mutatingadmissionpolicies",
    "mutatingadmissionpolicybindings",
];

/// The inputs of policies beyond those of every plugin.
#[derive(Clone, Copy)]
pub struct PolicyContext<'a> {
    pub policies: &'a Policies,
    /// `None` without storage, in which case there are no policies.
    pub storage: Option<&'a Storage>,
    pub metrics: Option<&'a crate::metrics::policies::Metrics>,
    /// The resource of the request.
    pub resource: Option<&'a Resource>,
    /// Looks up a served resource by group, version and kind, for parameters and for the matched version.
    pub kind: &'a (dyn Fn(&str, &str, &str) -> Option<ResourceRef> + Send + Sync),
    /// The other versions of the request's resource.
    pub equivalents: &'a (dyn Fn() -> Vec<EquivalentResource> + Send + Sync),
    pub decide: &'a (dyn Fn(&UserInfo, &authorization::Attributes<'_>) -> Decision + Send + Sync),
    /// Objects in versions that need a conversion webhook.
    pub conversions: &'a Conversions,
    /// Records that a policy matched the request.
    pub matched: &'a (dyn Fn() + Send + Sync),
    /// Adds an annotation to the audit event.
    pub annotate: &'a (dyn Fn(&str, &str) + Send + Sync),
}

/// The cache of stored and static policies.
#[derive(Default)]
pub struct Policies {
    followed: OnceLock<SyncedResources>,
    known: Mutex<PolicyCache>,
    /// Whether there are changes that `hooks` does not reflect yet.
    changed: AtomicBool,
    hooks: ArcSwap<Hooks>,
}

#[derive(Default)]
struct PolicyCache {
    /// By plural and name.
    objects: BTreeMap<(String, String), Arc<Value>>,
    validating: BTreeMap<String, Arc<Policy<validating::Rules>>>,
    mutating: BTreeMap<String, Arc<Policy<mutating::Rules>>>,
    static_hooks: Hooks,
}

/// The policies with their bindings, as evaluated for every request: the static ones first, each part in name
/// order.
#[derive(Default)]
pub struct Hooks {
    validating: Vec<Hook<validating::Rules>>,
    mutating: Vec<Hook<mutating::Rules>>,
}

struct Hook<T> {
    policy: Arc<Policy<T>>,
    bindings: Vec<Arc<Binding>>,
    is_static: bool,
}

impl<T> Hook<T> {
    fn to_static(&self) -> Self {
        Self { policy: self.policy.clone(), bindings: self.bindings.clone(), is_static: true }
    }
}

/// A policy, compiled.
struct Policy<T> {
    name: String,
    /// `failurePolicy: Fail`.
    fail: bool,
    criteria: Result<Criteria, String>,
    param_kind: Option<GroupVersionKind>,
    composition: Composition,
    conditions: MatchConditions,
    rules: T,
}

struct Binding {
    name: String,
    /// `None` matches everything that the policy matches.
    criteria: Option<Result<Criteria, String>>,
    param_ref: Option<params::Reference>,
    /// `validationActions`, in order.
    actions: Vec<String>,
}

fn text<'a>(value: &'a Value, field: &str) -> &'a str {
    value[field].as_str().unwrap_or_default()
}

fn items<'a>(value: &'a Value, field: &str) -> &'a [Value] {
    value[field].as_array().map(tree::List::as_slice).unwrap_or_default()
}

impl<T> Policy<T> {
    fn compile(name: &str, object: &Value, rules: impl FnOnce(&Value, &Composition) -> T) -> Self {
        let spec = &object["spec"];
        let param_kind = spec["paramKind"].as_object().and_then(|_| {
            let (group, version) = gvk::split(text(&spec["paramKind"], "apiVersion")).ok()?;
            let kind = text(&spec["paramKind"], "kind").to_owned();
            Some(GroupVersionKind::new(group.to_owned(), version.to_owned(), kind))
        });
        let composition = Composition::compile(items(spec, "variables"), param_kind.is_some());
        Self {
            name: name.to_owned(),
            fail: text(spec, "failurePolicy") != "Ignore",
            criteria: Criteria::of_policy(&spec["matchConstraints"]).map_err(|why| why.to_string()),
            param_kind,
            conditions: MatchConditions::of_policy(items(spec, "matchConditions"), &composition),
            rules: rules(spec, &composition),
            composition,
        }
    }
}

impl Binding {
    fn read(name: &str, object: &Value) -> Self {
        let spec = &object["spec"];
        let resources = &spec["matchResources"];
        Self {
            name: name.to_owned(),
            criteria: resources
                .is_object()
                .then(|| Criteria::of_policy(resources).map_err(|why| why.to_string())),
            param_ref: spec["paramRef"].is_object().then(|| params::Reference::read(&spec["paramRef"])),
            actions: items(spec, "validationActions")
                .iter()
                .filter_map(Value::as_str)
                .map(str::to_owned)
                .collect(),
        }
    }
}

impl PolicyCache {
    fn observe(&mut self, plural: &str, name: &str, object: Option<&Value>) {
        match plural {
            "validatingadmissionpolicies" => drop(self.validating.remove(name)),
            "mutatingadmissionpolicies" => drop(self.mutating.remove(name)),
            _ => {}
        }
        let key = (plural.to_owned(), name.to_owned());
        match object {
            Some(object) => drop(self.objects.insert(key, Arc::new(object.clone()))),
            None => drop(self.objects.remove(&key)),
        }
    }

    fn of(&self, plural: &str) -> impl Iterator<Item = (&str, &Arc<Value>)> {
        self.objects
            .iter()
            .filter(move |((its, _), _)| its == plural)
            .map(|((_, name), object)| (name.as_str(), object))
    }

    /// The bindings of each policy. A binding of a missing policy has no effect until the policy exists.
    fn bound(&self, plural: &str) -> BTreeMap<String, Vec<Arc<Binding>>> {
        let mut bound: BTreeMap<String, Vec<Arc<Binding>>> = BTreeMap::new();
        for (name, object) in self.of(plural) {
            let policy = text(&object["spec"], "policyName").to_owned();
            bound.entry(policy).or_default().push(Arc::new(Binding::read(name, object)));
        }
        bound
    }

    /// Compiles new and changed policies.
    fn hooks(&mut self) -> Hooks {
        let [policies, bindings, mutating, mutating_bindings] = PLURALS;
        let mut hooks = Hooks {
            validating: bind(
                self.bound(bindings),
                &self.objects,
                policies,
                &mut self.validating,
                validating::Rules::compile,
            ),
            mutating: bind(
                self.bound(mutating_bindings),
                &self.objects,
                mutating,
                &mut self.mutating,
                mutating::Rules::compile,
            ),
        };
        hooks.validating.splice(..0, self.static_hooks.validating.iter().map(Hook::to_static));
        hooks.mutating.splice(..0, self.static_hooks.mutating.iter().map(Hook::to_static));
        hooks
    }
}

fn bind<T>(
    bound: BTreeMap<String, Vec<Arc<Binding>>>,
    objects: &BTreeMap<(String, String), Arc<Value>>,
    plural: &str,
    compiled: &mut BTreeMap<String, Arc<Policy<T>>>,
    rules: impl Fn(&Value, &Composition) -> T,
) -> Vec<Hook<T>> {
    compiled.retain(|name, _| bound.contains_key(name));
    let hooks = bound.into_iter().filter_map(|(name, bindings)| {
        let object = objects.get(&(plural.to_owned(), name.clone()))?;
        let policy =
            compiled.entry(name.clone()).or_insert_with(|| Arc::new(Policy::compile(&name, object, &rules)));
        Some(Hook { policy: policy.clone(), bindings, is_static: false })
    });
    hooks.collect()
}

impl Policies {
    fn known(&self) -> MutexGuard<'_, PolicyCache> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the mutating or the validating policies and bindings from static manifests.
    pub(super) fn set_static(&self, are_mutating: bool, objects: &[Value]) {
        let mut cache = PolicyCache::default();
        for object in objects {
            if let Some(resource) = api::resources().by_kind(GROUP, "v1", text(object, "kind")) {
                cache.observe(&resource.plural, text(&object["metadata"], "name"), Some(object));
            }
        }
        let compiled = cache.hooks();
        let mut known = self.known();
        match are_mutating {
            true => known.static_hooks.mutating = compiled.mutating,
            false => known.static_hooks.validating = compiled.validating,
        }
        self.changed.store(true, Ordering::Release);
    }

    /// The current hooks, after catching up with the store.
    fn hooks(&self, storage: &Storage) -> arc_swap::Guard<Arc<Hooks>> {
        let store = storage.store();
        let followed = self.followed.get_or_init(|| {
            SyncedResources::new(
                PLURALS.iter().filter_map(|plural| api::resource(GROUP, "v1", plural)).collect(),
            )
        });
        followed.catch_up(store, |resource, _, name, object| {
            self.known().observe(&resource.plural, name, object);
            self.changed.store(true, Ordering::Release);
        });
        if self.changed.load(Ordering::Acquire) {
            let mut known = self.known();
            // Another thread may have done the work while this one waited for the lock.
            if self.changed.load(Ordering::Acquire) {
                self.hooks.store(Arc::new(known.hooks()));
                self.changed.store(false, Ordering::Release);
            }
        }
        self.hooks.load()
    }
}

/// A configuration error of a policy or a binding, or its reason for denying the request.
struct PolicyFailure {
    binding: Option<Arc<Binding>>,
    message: String,
}

/// A binding with its parameters, `None` for without.
type BindingWithParams = (Arc<Binding>, Vec<Option<Arc<Value>>>);

/// A matching policy, with the bindings and parameters to evaluate it with.
struct MatchedPolicy {
    found: Match,
    bindings: Vec<BindingWithParams>,
}

/// One request, as all policies see it.
struct Request<'a> {
    view: &'a View<'a>,
    around: PolicyContext<'a>,
    a: &'a AdmissionAttributes<'a>,
    /// The kind in the request.
    kind: GroupVersionKind,
    is_exempt_from_stored: bool,
}

impl<'a> Request<'a> {
    /// `None` if the request is exempt from all policies.
    fn new(view: &'a View<'a>, a: &'a AdmissionAttributes<'a>) -> Option<Self> {
        let around = view.policies;
        let resource = around.resource?;
        let is_exempt_from_stored = matching::is_exempt_from_policies(a.group, &resource.kind);
        if matching::is_review(a.group, a.resource) {
            return None;
        }
        let kind = matching::kind_of(resource, a.subresource).unwrap_or_else(|| resource.gvk());
        Some(Self { view, around, a, kind, is_exempt_from_stored })
    }

    /// Whether the criteria match, and in which version.
    fn matches(&self, criteria: &Criteria, object: &Value) -> Result<Option<Match>, String> {
        let a = self.a;
        // A request for a Namespace uses the Namespace's own name.
        let of_namespace = a.group.is_empty() && a.resource == "namespaces";
        let name = if a.name.is_empty() { text(&object["metadata"], "name") } else { a.name };
        let request = matching::Request {
            operation: a.operation,
            group: a.group,
            version: a.version,
            resource: a.resource,
            subresource: a.subresource,
            namespace: if of_namespace { name } else { a.namespace },
            name: a.name,
        };
        let labels = |name: &str| (self.view.labels)("", "namespaces", "", name);
        let facts = MatchInputs {
            object,
            old: a.old,
            namespace_labels: &|| matching::namespace_labels(&request, object, labels),
            equivalents: &|| (self.around.equivalents)(),
        };
        criteria.matches(&request, &facts).map_err(|status| status.message)
    }

    /// Whether a policy matches, and with which bindings. Configuration errors are passed to `fault`.
    fn matching_bindings<T>(
        &self,
        hook: &Hook<T>,
        object: &Value,
        fault: &mut impl FnMut(PolicyFailure),
    ) -> Option<MatchedPolicy> {
        if self.is_exempt_from_stored && !hook.is_static {
            return None;
        }
        let policy = &hook.policy;
        let of_policy = |why: String| PolicyFailure {
            binding: None,
            message: format!("failed to configure policy: {why}"),
        };
        let found = match policy.criteria.as_ref().map(|criteria| self.matches(criteria, object)) {
            Ok(Ok(Some(found))) => found,
            Ok(Ok(None)) => return None,
            Ok(Err(why)) => {
                fault(of_policy(why));
                return None;
            }
            Err(why) => {
                fault(of_policy(why.clone()));
                return None;
            }
        };
        (self.around.matched)();
        let kind = match &policy.param_kind {
            None => None,
            Some(kind) => match (self.around.kind)(&kind.group, &kind.version, &kind.kind) {
                Some(found) => Some(found),
                None => {
                    let why = format!(
                        "failed to find resource referenced by paramKind: '{}/{}, Kind={}'",
                        kind.group, kind.version, kind.kind
                    );
                    fault(of_policy(why));
                    return None;
                }
            },
        };
        let mut bindings = Vec::new();
        for binding in &hook.bindings {
            let matches = match &binding.criteria {
                None => Ok(true),
                Some(Ok(criteria)) => self.matches(criteria, object).map(|found| found.is_some()),
                Some(Err(why)) => Err(why.clone()),
            };
            let params = match matches {
                Ok(false) => continue,
                Ok(true) => self.params(kind.as_ref(), binding.param_ref.as_ref()),
                Err(why) => Err(why),
            };
            match params {
                Ok(params) => bindings.push((binding.clone(), params)),
                Err(why) => fault(PolicyFailure {
                    binding: Some(binding.clone()),
                    message: format!("failed to configure binding: {why}"),
                }),
            }
        }
        Some(MatchedPolicy { found, bindings })
    }

    /// The request's namespace, if it has one. A Namespace has none.
    fn namespace(&self) -> Result<Option<Arc<Value>>, Status> {
        let of_namespace = self.kind.group.is_empty() && self.kind.kind == "Namespace";
        match self.a.namespace {
            "" => Ok(None),
            _ if of_namespace => Ok(None),
            name => (self.view.kept)("", "namespaces", "", name)
                .map(Some)
                .ok_or_else(|| Status::not_found("", "namespaces", name)),
        }
    }

    fn deciding(&self) -> ExpressionAuthorizer<'a> {
        ExpressionAuthorizer { user: self.a.user, decide: self.around.decide }
    }

    /// The kind and resource that the request matched.
    fn shown_as(&self, found: &Match) -> (GroupVersionKind, GroupVersionResource) {
        match found {
            Match::Itself => {
                let a = self.a;
                let of = |text: &str| text.to_owned();
                (self.kind.clone(), GroupVersionResource::new(of(a.group), of(a.version), of(a.resource)))
            }
            Match::As(other) => (other.kind.clone(), other.resource.clone()),
        }
    }

    /// The type of the request's objects in the matched version; `None` if that version is not served.
    fn target(&self, found: &Match) -> Option<Target<'a>> {
        let own = self.around.resource?;
        let resource = match found {
            Match::Itself => TargetResource::Own(own),
            Match::As(other) => {
                let (group, version) = (&other.resource.group, &other.resource.version);
                TargetResource::Other((self.around.kind)(group, version, &own.kind)?)
            }
        };
        Some(Target { resource, subresource: self.a.subresource })
    }

    fn is_scale(&self) -> bool {
        self.a.subresource == "scale"
    }

    /// Whether this match needs a conversion webhook.
    fn asks_webhook(&self, found: &Match) -> bool {
        matches!(found, Match::As(_)) && self.around.resource.is_some_and(crd::needs_webhook)
    }

    /// Converts a mutated object from [`Request::shown`] back to the request's version.
    fn taken(&self, made: Value, before: &Value, found: &Match) -> Result<Value, Status> {
        match (found, self.around.resource) {
            (_, Some(resource)) if self.is_scale() => scale::apply(resource, &made, before),
            (Match::Itself, _) => Ok(made),
            (Match::As(other), _) if self.asks_webhook(found) => {
                let made = self.around.conversions.get(&made, &other.kind, Direction::Request);
                made.map_err(Status::internal)
            }
            (Match::As(other), _) => {
                Ok(converted(&made, &other.kind, &self.kind, self.target(&Match::Itself).as_ref()))
            }
        }
    }

    /// An object as a policy sees it: in the matched version, and with its kind set.
    fn shown<'b>(&self, object: &'b Value, found: &Match) -> Result<Cow<'b, Value>, ConversionError> {
        let has_type_meta = object.get("kind").is_some() && object.get("apiVersion").is_some();
        Ok(match found {
            _ if object.is_null() => Cow::Borrowed(object),
            // In a scale request, the object here is the workload.
            _ if self.is_scale() => match self.around.resource.map(|resource| scale::of(resource, object)) {
                Some(scale) => Cow::Owned(scale),
                None => Cow::Borrowed(object),
            },
            Match::Itself if has_type_meta => Cow::Borrowed(object),
            Match::Itself => {
                let mut object = object.clone();
                set_kind(&mut object, &self.kind);
                Cow::Owned(object)
            }
            Match::As(other) if self.asks_webhook(found) => {
                Cow::Owned(self.around.conversions.get(object, &other.kind, Direction::Policy)?)
            }
            Match::As(other) => {
                Cow::Owned(converted(object, &self.kind, &other.kind, self.target(found).as_ref()))
            }
        })
    }

    /// The object and the old one, as a policy sees them.
    fn both<'b>(
        &self,
        object: &'b Value,
        found: &Match,
    ) -> Result<(Cow<'b, Value>, Cow<'a, Value>), ConversionError> {
        // Request both conversions, even if the first one is missing.
        let (object, old) =
            (self.shown(object, found), self.shown(self.a.old.unwrap_or(&Value::Null), found));
        Ok((object?, old?))
    }
}

fn set_kind(object: &mut Value, kind: &GroupVersionKind) {
    if let Some(object) = object.as_object_mut() {
        object.insert("apiVersion".into(), gvk::api_version(&kind.group, &kind.version).into());
        object.insert("kind".into(), (*kind.kind).into());
    }
}

/// An object in another version of its kind.
fn converted(
    object: &Value,
    from: &GroupVersionKind,
    to: &GroupVersionKind,
    target: Option<&Target<'_>>,
) -> Value {
    let mut object = object.clone();
    conversion::convert(&mut object, &to.kind, (&from.group, &from.version), (&to.group, &to.version));
    if let Some((schema, ty)) = target.filter(|it| it.custom().is_none()).and_then(Target::types)
        && let Err(why) = apimachinery::codec::normal_form::normalize(schema, ty, &mut object)
    {
        tracing::warn!(kind = %to.kind, %why, "a converted object does not match its type");
    }
    set_kind(&mut object, to);
    object
}

/// The type of a request's objects: a resource, or one of its subresources.
struct Target<'a> {
    resource: TargetResource<'a>,
    subresource: &'a str,
}

enum TargetResource<'a> {
    Own(&'a Resource),
    Other(ResourceRef),
}

impl Target<'_> {
    fn resource(&self) -> &Resource {
        match &self.resource {
            TargetResource::Own(resource) => resource,
            TargetResource::Other(resource) => resource,
        }
    }

    /// The objects' custom resource, unless the subresource has its own kind.
    fn custom(&self) -> Option<&crd::CustomResource> {
        crd::of(self.resource()).filter(|_| matches!(self.subresource, "" | "status"))
    }

    fn types(&self) -> Option<(&Schema, TypeId)> {
        let (schema, ty) = crd::schema_of(self.resource());
        match self.subresource {
            "" => Some((schema, ty)),
            _ if self.custom().is_some() => Some((schema, ty)),
            name => Some((schema, self.resource().subresource(name)?.object?)),
        }
    }
}
