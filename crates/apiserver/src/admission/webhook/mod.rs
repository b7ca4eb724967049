//! The MutatingAdmissionWebhook and ValidatingAdmissionWebhook plugins (upstream's
//! `plugin/webhook/{mutating,validating}`).
//!
//! [`configurations`] caches the stored configurations, [`super::matching`] selects the hooks for a request,
//! [`review`] has the request and response, and [`super::version`] converts objects. Calls go through
//! [`crate::webhook`].
//!
//! Whatever a webhook returns, the request either fails with a clear error or continues with an object of its
//! kind. A patch is applied entirely or not at all. Mutating hooks are called sequentially, in the order of
//! their configurations' names. Validating hooks are called concurrently and all are awaited; the first
//! rejection in that order is returned.

mod audit;
mod configurations;
mod review;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use apimachinery::{
    field::quote,
    gvk::{GroupVersionKind, GroupVersionResource},
    patch::json,
    status::Status,
};
use futures::future::join_all;
use tokio::time::Instant;
use tree::{List, Value};

use self::{
    audit::Invocation,
    configurations::{Configurations, Hook, SideEffects},
};
use super::{
    AdmissionAttributes,
    expression::{self, ExpressionAuthorizer, Input},
    matching::{self, Match, MatchInputs},
    reinvocation::Rounds,
    version,
};
use crate::metrics::{
    Wait, WaitTimer,
    webhooks::{Call, CallTimer},
};
use crate::request::{UserInfo, user_info};
use crate::state::scope::Scope;
use crate::webhook::{Error as CallError, Limits};
use crate::{boxed_future, meta};

pub const MUTATING: &str = "MutatingAdmissionWebhook";
pub const VALIDATING: &str = "ValidatingAdmissionWebhook";
/// With it, no webhook can block authentication or authorization.
const EXCLUDE_REVIEWS_GATE: &str = "ExcludeAdmissionWebhookVirtualResources";

/// Maximum size of a webhook response. Upstream has no limit. This one equals the request size limit, so a
/// larger patch could not be stored.
const MAX_RESPONSE_BYTES: usize = 3 << 20;

/// Both plugins' configurations.
pub struct Webhooks {
    mutating: Option<Configurations>,
    validating: Option<Configurations>,
}

impl Webhooks {
    /// Each plugin may be switched off.
    pub fn new(mutating: bool, validating: bool) -> Self {
        Self {
            mutating: mutating.then(|| Configurations::new("mutatingwebhookconfigurations")),
            validating: validating.then(|| Configurations::new("validatingwebhookconfigurations")),
        }
    }

    /// Replaces a plugin's configurations from static manifests.
    pub(super) fn set_static(&self, plugin: &str, configurations: &[Value]) {
        let of_plugin = if plugin == MUTATING { &self.mutating } else { &self.validating };
        of_plugin.iter().for_each(|all| all.set_static(configurations));
    }
}

/// The hooks that may see a request: the static ones, then the stored ones.
fn hooks(scope: &Scope<'_>, a: &AdmissionAttributes<'_>, of: Option<&Configurations>) -> Arc<[Arc<Hook>]> {
    let is_excluded =
        matching::is_review(a.group, a.resource) && scope.server.gates.enabled(EXCLUDE_REVIEWS_GATE);
    let Some(configurations) = of.filter(|_| !is_excluded) else { return Arc::default() };
    let stored = match matching::is_exempt(a.group, a.kind) {
        true => Arc::default(),
        false => configurations.current(scope.server),
    };
    match &configurations.static_hooks.load()[..] {
        [] => stored,
        first => first.iter().chain(stored.iter()).cloned().collect(),
    }
}

/// Calls every matching mutating webhook in order, and applies its patch.
///
/// # Errors
/// The first rejection, or the first failure of a hook that fails closed.
pub async fn mutate(
    scope: &Scope<'_>,
    a: &AdmissionAttributes<'_>,
    object: &mut Value,
    rounds: &mut Rounds,
) -> Result<(), Status> {
    let hooks = hooks(scope, a, scope.server.admission.webhooks().mutating.as_ref());
    match hooks.is_empty() {
        true => Ok(()),
        false => boxed_future(|| mutate_in_order(scope, a, object, rounds, &hooks)).await,
    }
}

async fn mutate_in_order(
    scope: &Scope<'_>,
    a: &AdmissionAttributes<'_>,
    object: &mut Value,
    rounds: &mut Rounds,
    hooks: &[Arc<Hook>],
) -> Result<(), Status> {
    if rounds.is_second() {
        rounds.webhooks.enter(object);
    }
    // A generated name is not assigned yet.
    let asking = HookRequest::new(scope, a, scope.name)?;
    for (index, hook) in hooks.iter().enumerate() {
        if rounds.is_second() && !rounds.webhooks.is_reinvoked(&hook.uid) {
            continue;
        }
        let Some(matched) = asking.matching_version(hook, object, "admit").await? else { continue };
        let calling = asking.calling(hook, "admit");
        let turn = Invocation { hook, trail: scope.trail, round: rounds.is_second().into(), index };
        let outcome = asking.mutate_by(turn, &matched, object).await;
        let outcome = outcome.map(|new| new.filter(|new| new != object));
        turn.mutated(matches!(outcome, Ok(Some(_))));
        asking.observe(hook, calling, outcome.as_ref().err());
        match outcome {
            Ok(Some(new)) => {
                *object = new;
                rounds.webhooks.object_changed();
                rounds.want_second();
            }
            Ok(None) => {}
            Err(failure) => asking.settle(turn, "admit", failure)?,
        }
        if hook.is_reinvoked {
            rounds.webhooks.add(&hook.uid);
        }
    }
    rounds.webhooks.leave(object);
    Ok(())
}

/// Calls every matching validating webhook concurrently.
///
/// # Errors
/// After all calls have finished: the first rejection or failure of a hook that fails closed, in hook order.
pub async fn validate(scope: &Scope<'_>, a: &AdmissionAttributes<'_>, object: &Value) -> Result<(), Status> {
    let hooks = hooks(scope, a, scope.server.admission.webhooks().validating.as_ref());
    match hooks.is_empty() {
        true => Ok(()),
        false => boxed_future(|| validate_at_once(scope, a, object, &hooks)).await,
    }
}

async fn validate_at_once(
    scope: &Scope<'_>,
    a: &AdmissionAttributes<'_>,
    object: &Value,
    hooks: &[Arc<Hook>],
) -> Result<(), Status> {
    let asking = HookRequest::new(scope, a, a.name)?;
    let mut matching = Vec::new();
    for hook in hooks.iter() {
        if let Some(as_what) = asking.matching_version(hook, object, "validating").await? {
            matching.push((hook, as_what));
        }
    }
    // Hooks that match the same version share the converted objects.
    let mut shown = BTreeMap::new();
    for (_, matching) in &matching {
        if !shown.contains_key(&matching.kind) {
            let objects = (
                version::to_matched_version(scope, object, &matching.kind).await?,
                version::to_matched_version(scope, a.old.unwrap_or(&Value::Null), &matching.kind).await?,
            );
            shown.insert(matching.kind.clone(), objects);
        }
    }
    let mut calls = Vec::new();
    for (index, (hook, matching)) in matching.iter().enumerate() {
        if let Some((object, old)) = shown.get(&matching.kind) {
            let turn = Invocation { hook, trail: scope.trail, round: 0, index };
            calls.push(asking.allowed_by(turn, matching, object, old));
        }
    }
    join_all(calls).await.into_iter().collect()
}

/// The version in which a hook matched the request.
struct MatchedVersion {
    kind: GroupVersionKind,
    resource: GroupVersionResource,
}

/// Why a hook does not let a request pass.
enum Failure {
    /// The call failed or the response is invalid. Subject to the failure policy; the code is for metrics.
    Call { why: String, code: u16 },
    /// The hook rejected the request.
    Refusal(Status),
    /// The hook may not be called, or its patch does not apply.
    Other(Status),
}

/// One request, as it is sent to its hooks.
struct HookRequest<'a> {
    scope: &'a Scope<'a>,
    a: &'a AdmissionAttributes<'a>,
    /// The request's original kind.
    kind: GroupVersionKind,
    resource: GroupVersionResource,
    request: matching::Request<'a>,
    options: Value,
    user: Value,
}

impl<'a> HookRequest<'a> {
    fn new(scope: &'a Scope<'a>, a: &'a AdmissionAttributes<'a>, name: &'a str) -> Result<Self, Status> {
        let kind = matching::kind_of(scope.resource, a.subresource)
            .ok_or_else(|| Status::internal(format_args!("{} has no {}", a.resource, a.subresource)))?;
        let own = apimachinery::gvk::GroupVersion::new(a.group.to_owned(), a.version.to_owned());
        Ok(Self {
            scope,
            a,
            kind,
            resource: own.with_resource(a.resource.to_owned()),
            request: matching::Request { name, ..matching::Request::of(a) },
            options: a.options.describe(a.operation),
            user: user_info(a.user),
        })
    }

    /// Whether a hook matches the request, and in which version.
    async fn matching_version(
        &self,
        hook: &Hook,
        object: &Value,
        step: &'static str,
    ) -> Result<Option<MatchedVersion>, Status> {
        let (scope, a) = (self.scope, self.a);
        let Some(matched) = self.matched(hook, object)? else { return Ok(None) };
        scope.warnings.depend();
        if hook.conditions.is_empty() {
            return Ok(Some(matched));
        }
        let shown = version::to_matched_version(scope, object, &matched.kind).await?;
        let old = version::to_matched_version(scope, a.old.unwrap_or(&Value::Null), &matched.kind).await?;
        if self.hold(hook, &matched, &shown, &old)? {
            return Ok(Some(matched));
        }
        scope.server.metrics.webhooks.excluded(self.named(hook, step));
        Ok(None)
    }

    /// Matches by rules and selectors only.
    fn matched(&self, hook: &Hook, object: &Value) -> Result<Option<MatchedVersion>, Status> {
        let (scope, a) = (self.scope, self.a);
        let criteria = hook.criteria.as_ref().map_err(Status::internal)?;
        let namespaces = api::resource("", "v1", "namespaces");
        let labels = |name: &str| scope.server.storage.labels(namespaces?, "", name);
        let facts = MatchInputs {
            object,
            old: a.old,
            namespace_labels: &|| matching::namespace_labels(&self.request, object, labels),
            equivalents: &|| scope.equivalents(),
        };
        Ok(match criteria.matches(&self.request, &facts)? {
            None => None,
            Some(Match::Itself) => {
                Some(MatchedVersion { kind: self.kind.clone(), resource: self.resource.clone() })
            }
            Some(Match::As(other)) => Some(MatchedVersion { kind: other.kind, resource: other.resource }),
        })
    }

    fn hold(
        &self,
        hook: &Hook,
        matched: &MatchedVersion,
        object: &Value,
        old: &Value,
    ) -> Result<bool, Status> {
        let (scope, a) = (self.scope, self.a);
        let decide = |user: &UserInfo, attributes: &crate::authorization::Attributes<'_>| {
            scope.server.authorizer.decide(user, attributes)
        };
        let authorizer = ExpressionAuthorizer { user: a.user, decide: &decide };
        let attributes =
            AdmissionAttributes { name: self.request.name, namespace: self.request.namespace, ..a.clone() };
        let (kind, resource) = (matched.kind.clone(), matched.resource.clone());
        let request = expression::Request::new(&attributes, self.kind.clone(), kind, resource);
        let input = Input {
            object,
            old,
            namespace: &Value::Null,
            request: &request,
            params: &Value::Null,
            authorizer: Some(&authorizer),
        };
        let hold = hook.conditions.hold(&input, None, !hook.ignores_failures);
        hold.map_err(|why| Status::forbidden(a.group, a.resource, self.request.name, why))
    }

    async fn allowed_by(
        &self,
        turn @ Invocation { hook, .. }: Invocation<'_>,
        matched: &MatchedVersion,
        object: &Value,
        old: &Value,
    ) -> Result<(), Status> {
        let calling = self.calling(hook, "validating");
        let outcome = self.call(hook, matched, object, old, false).await;
        self.observe(hook, calling, outcome.as_ref().err());
        outcome.map(drop).or_else(|failure| self.settle(turn, "validating", failure))
    }

    /// The object after a hook has changed it; `None` if it did not.
    async fn mutate_by(
        &self,
        turn @ Invocation { hook, .. }: Invocation<'_>,
        matched: &MatchedVersion,
        object: &Value,
    ) -> Result<Option<Value>, Failure> {
        let other = Failure::Other;
        let old = self.a.old.unwrap_or(&Value::Null);
        let shown = version::to_matched_version(self.scope, object, &matched.kind).await.map_err(other)?;
        let old = version::to_matched_version(self.scope, old, &matched.kind).await.map_err(other)?;
        let response = self.call(hook, matched, &shown, &old, true).await?;
        if response.patch.is_empty() {
            return Ok(None);
        }
        let patch = json::Patch::parse(&response.patch).map_err(|e| Failure::Call {
            why: format!("received undecodable patch in webhook response: {e}"),
            code: 503,
        })?;
        if is_empty(&response.patch) {
            return Ok(None);
        }
        if object.is_null() {
            return Err(Failure::Other(Status::internal(format_args!(
                "admission webhook {} attempted to modify the object, which is not supported for this operation",
                quote(&hook.name)
            ))));
        }
        if response.patch_type != "JSONPatch" {
            let why = format!("unsupported patch type {}", quote(&response.patch_type));
            return Err(Failure::Call { why, code: 400 });
        }
        let patched = patch.apply(shown.clone().into_owned()).map_err(|e| other(Status::internal(e)))?;
        turn.patched(&response.patch);
        if patched == *shown {
            return Ok(None);
        }
        if !patched.is_object() {
            return Err(other(Status::internal("the patched value is not an object")));
        }
        if !version::has_kind(self.scope, &patched, &matched.kind) {
            return Err(other(Status::internal(format_args!(
                "admission webhook {} changed the apiVersion or kind of the object",
                quote(&hook.name)
            ))));
        }
        version::from_matched_version(self.scope, object, patched, &matched.kind)
            .await
            .map(Some)
            .map_err(other)
    }

    /// Calls a hook. `Ok` means that it allows the request.
    async fn call(
        &self,
        hook: &Hook,
        matched: &MatchedVersion,
        object: &Value,
        old: &Value,
        mutating: bool,
    ) -> Result<review::AdmissionResponse, Failure> {
        let (scope, a) = (self.scope, self.a);
        let failed = |why: String, code: u16| Failure::Call { why, code };
        if a.dry_run {
            match hook.side_effects {
                SideEffects::NotOnDryRun => {}
                SideEffects::Unspecified => return Err(failed("Webhook SideEffects is nil".to_owned(), 400)),
                SideEffects::Some => {
                    let why = format!("admission webhook {} does not support dry run", quote(&hook.name));
                    return Err(Failure::Other(Status::bad_request(why)));
                }
            }
        }
        let Some(version) = hook.version else {
            let why = "could not create admission objects: webhook does not accept known AdmissionReview versions \
                       (v1, v1beta1)";
            return Err(failed(why.to_owned(), 400));
        };
        let uid = meta::uid(&*scope.server.entropy);
        let question = review::AdmissionRequest {
            uid: &uid,
            kind: &matched.kind,
            resource: &matched.resource,
            requested_kind: &self.kind,
            requested_resource: &self.resource,
            subresource: a.subresource,
            name: self.request.name,
            namespace: self.request.namespace,
            operation: a.operation,
            user: &self.user,
            object,
            old,
            dry_run: a.dry_run,
            options: &self.options,
        };
        let body = review::write(version, &question).map_err(|e| failed(e.to_string(), 400))?;
        let limits =
            Limits { timeout: effective_timeout(hook.timeout, scope.deadline), bytes: MAX_RESPONSE_BYTES };
        let credentials = scope.server.admission.configuration().credentials(mutating);
        let response = match hook.target(scope.server, credentials) {
            Ok(target) => {
                let _waiting =
                    WaitTimer::begin(if mutating { Wait::MutatingWebhook } else { Wait::ValidatingWebhook });
                scope.server.webhooks.post(target, body, limits).await
            }
            Err(error) => Err(error),
        };
        // The hook's timeout and the request's deadline may expire in the same tick. The failure policy must
        // not ignore that: the code that set the deadline ends the request.
        if response.is_err() && scope.deadline.is_some_and(|deadline| deadline <= Instant::now()) {
            std::future::pending::<()>().await;
        }
        let response = response.map_err(|error: CallError| failed(error.to_string(), error.code()))?;
        let response = review::read(version, mutating, &uid, &response);
        let response = response.map_err(|error| failed(error.to_string(), 503))?;
        if let Some(trail) = scope.trail {
            for (key, value) in &response.audit_annotations {
                trail.annotate(format!("{}/{key}", hook.name), value);
            }
        }
        for warning in &response.warnings {
            scope.warnings.add(warning.as_str());
        }
        match response.allowed {
            true => Ok(response),
            false => Err(Failure::Refusal(review::refusal(&hook.name, response.status))),
        }
    }

    fn named<'b>(&self, hook: &'b Hook, step: &'static str) -> Call<'b> {
        Call { name: &hook.name, step, operation: self.a.operation.as_str() }
    }

    fn calling<'b>(&'b self, hook: &'b Hook, step: &'static str) -> CallTimer<'b> {
        self.scope.server.metrics.webhooks.calling(self.named(hook, step), hook.ignores_failures)
    }

    fn observe(&self, hook: &Hook, calling: CallTimer<'_>, failure: Option<&Failure>) {
        let (error, code) = match failure {
            None => (None, 200),
            Some(Failure::Call { code, .. }) if hook.ignores_failures => (None, *code),
            Some(Failure::Call { code, .. }) => (Some("calling_webhook_error"), *code),
            Some(Failure::Refusal(status)) => (Some("no_error"), status.code),
            Some(Failure::Other(_)) => (Some("apiserver_internal_error"), 0),
        };
        if let Some(error) = error {
            self.scope.server.metrics.webhooks.rejected(calling.call, error, code);
        }
        calling.end(error.is_some(), code);
    }

    /// Applies the failure policy: the failure of a hook that fails open is ignored.
    fn settle(
        &self,
        turn @ Invocation { hook, .. }: Invocation<'_>,
        step: &'static str,
        failure: Failure,
    ) -> Result<(), Status> {
        match failure {
            Failure::Refusal(status) | Failure::Other(status) => Err(status),
            Failure::Call { why, .. } => {
                let (name, configuration) = (&*hook.name, &*hook.configuration);
                if hook.ignores_failures {
                    tracing::warn!(name, configuration, why, "failed to call a webhook; failing open");
                    self.scope.server.metrics.webhooks.failed_open(self.named(hook, step));
                    turn.failed_open(step);
                    return Ok(());
                }
                tracing::warn!(name, configuration, why, "failed to call a webhook; rejecting the request");
                Err(Status::internal(format_args!("failed calling webhook {}: {why}", quote(name))))
            }
        }
    }
}

/// The hook's timeout, capped by the request's remaining time. It is rounded up to whole seconds, the unit
/// sent to the hook, so the request's deadline expires first.
fn effective_timeout(own: Duration, deadline: Option<Instant>) -> Duration {
    let left = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
    left.map_or(own, |left| own.min(Duration::from_secs(left.as_secs() + 1)))
}

/// Whether a patch has no operations. Go encodes an empty list as `null`.
fn is_empty(patch: &[u8]) -> bool {
    serde_json::from_slice::<Value>(patch)
        .is_ok_and(|patch| patch.is_null() || patch.as_array().is_some_and(List::is_empty))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_hook_has_no_more_time_than_its_request() {
        let within = |millis: u64| Some(Instant::now() + Duration::from_millis(millis));
        let seconds = [None, within(2_500), within(60_000)]
            .map(|end| effective_timeout(Duration::from_secs(10), end).as_secs());
        assert_eq!(seconds, [10, 3, 10]);
    }
}
