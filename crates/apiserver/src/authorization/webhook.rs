//! The webhook authorizer, which sends a SubjectAccessReview (upstream `plugin/pkg/authorizer/webhook`). CEL
//! match conditions select the requests that it is called for.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use apimachinery::{fields, labels};
use cel::{DeclType, Environment, Program, Type, Value as CelValue};
use serde::Deserialize;
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;
use tree::{List, Map, Value, json};

use super::{Attributes, Decision, Reason, configuration::WebhookSettings, metrics::Counts};
use crate::metrics::{Wait, WaitTimer};
use crate::remote::{Endpoint, Error};
use crate::request::UserInfo;

/// Maximum number of cached decisions.
const CACHED: usize = 8192;
/// Requests with attributes this long are not cached, so that a client cannot exhaust memory.
const MAX_CACHED_KEY_BYTES: usize = 10_000;

/// The hash of a review's spec.
type Key = [u8; 32];

/// An expression over a SubjectAccessReview's spec, `request`, that must be true.
pub struct Condition {
    source: String,
    program: Program,
    declared: Arc<DeclType>,
    uses: SelectorUse,
}

/// Whether expressions read the selectors.
#[derive(Clone, Copy, Debug, Default)]
struct SelectorUse {
    field_selector: bool,
    label_selector: bool,
}

impl std::fmt::Debug for Condition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.source)
    }
}

fn declared() -> DeclType {
    let text = || DeclType::plain(Type::String);
    let texts = || DeclType::list(text(), None);
    let object = |name: &str, fields: Vec<(&str, DeclType)>| {
        let fields = fields.into_iter().map(|(name, kind)| (name.to_owned(), kind));
        DeclType::object(&format!("kubernetes.{name}"), fields.collect::<Vec<_>>())
    };
    let requirement =
        || object("SelectorRequirement", vec![("key", text()), ("operator", text()), ("values", texts())]);
    let selector = |name| {
        object(name, vec![("rawSelector", text()), ("requirements", DeclType::list(requirement(), None))])
    };
    let parts = ["namespace", "verb", "group", "version", "resource", "subresource", "name"];
    let mut resource: Vec<(&str, DeclType)> = parts.into_iter().map(|name| (name, text())).collect();
    resource.push(("fieldSelector", selector("FieldSelectorAttributes")));
    resource.push(("labelSelector", selector("LabelSelectorAttributes")));
    object(
        "SubjectAccessReviewSpec",
        vec![
            ("resourceAttributes", object("ResourceAttributes", resource)),
            (
                "nonResourceAttributes",
                object("NonResourceAttributes", vec![("path", text()), ("verb", text())]),
            ),
            ("user", text()),
            ("groups", texts()),
            ("extra", DeclType::map(texts(), None)),
            ("uid", text()),
        ],
    )
}

impl Condition {
    /// # Errors
    /// The compile error, in upstream's wording.
    pub fn compile(source: &str) -> Result<Self, String> {
        let declared = Arc::new(declared());
        let environment =
            Environment::new().for_stored_expressions().with_variable("request", declared.clone());
        let compiled =
            cel::compile(source, &environment).map_err(|issues| format!("compilation failed: {issues}"))?;
        if *compiled.result() != Type::Bool {
            return Err(format!("must evaluate to bool but got {}", compiled.result()));
        }
        let uses = SelectorUse {
            field_selector: compiled.selects(None, "fieldSelector"),
            label_selector: compiled.selects(None, "labelSelector"),
        };
        let program =
            compiled.program(&environment).map_err(|why| format!("program instantiation failed: {why}"))?;
        Ok(Self { source: source.into(), program, declared, uses })
    }

    fn holds(&self, spec: &Value) -> Result<bool, String> {
        let wrong = |e: &dyn std::fmt::Display| {
            format!("cel evaluation error: expression '{}' resulted in error: {e}", self.source)
        };
        let value = CelValue::declared(spec, &self.declared).map_err(|e| wrong(&e))?;
        let variables = [Some(value)];
        let outcome = self.program.evaluate(&variables, cel::cost::PER_CALL_LIMIT);
        let value = outcome.value.map_err(|e| wrong(&e))?;
        value.as_bool().ok_or_else(|| wrong(&"the result is not a bool"))
    }
}

/// The status of a SubjectAccessReview. Any field may be `null`.
#[derive(Default, Deserialize)]
struct ReviewStatus {
    allowed: Option<bool>,
    denied: Option<bool>,
    reason: Option<String>,
}

/// The webhook's decision on a review.
#[derive(Clone, Debug, Default)]
struct WebhookDecision {
    allowed: bool,
    denied: bool,
    reason: String,
}

impl WebhookDecision {
    fn decision(self) -> Decision {
        let reason = if self.reason.is_empty() { Reason::None } else { Reason::Text(self.reason) };
        match (self.denied, self.allowed) {
            (true, true) => {
                let why = "webhook subject access review returned both allow and deny response";
                Decision::Deny(Reason::Failed(reason.to_string(), why.into()))
            }
            (true, false) => Decision::Deny(reason),
            (false, true) => Decision::Allow(reason),
            (false, false) => Decision::NoOpinion(reason),
        }
    }
}

/// An authorization webhook.
pub struct Webhook {
    name: String,
    endpoint: Endpoint,
    settings: WebhookSettings,
    conditions: Vec<Condition>,
    cache: Mutex<HashMap<Key, (Instant, WebhookDecision)>>,
}

impl Webhook {
    pub fn new(
        name: String,
        endpoint: Endpoint,
        settings: WebhookSettings,
        conditions: Vec<Condition>,
    ) -> Self {
        Self { name, endpoint, settings, conditions, cache: Mutex::default() }
    }

    pub async fn authorize(&self, user: &UserInfo, a: &Attributes<'_>, counts: &Counts) -> Decision {
        match self.matches(user, a, counts) {
            Ok(true) => {}
            Ok(false) => return Decision::NoOpinion(Reason::None),
            Err(why) => return self.failed(why),
        }
        let spec = spec(user, a, &self.settings.subject_access_review_version);
        // Selectors and groups may be of any length.
        let key: Key = Sha256::digest(spec.to_string()).into();
        if let Some(known) = self.known(&key) {
            return known.decision();
        }
        let mut call = counts.call(&self.name);
        let decision = self.ask(&spec).await;
        call.end(decision.as_ref().err(), self.failure_denies());
        match decision {
            Ok(decision) => {
                let holds = self.settings.holds(decision.allowed);
                if !holds.is_zero() && length(a) < MAX_CACHED_KEY_BYTES {
                    self.remember(key, decision.clone(), holds);
                }
                decision.decision()
            }
            Err(error) => {
                tracing::error!(webhook = self.name, %error, "failed to make webhook authorizer request");
                self.failed(error.to_string())
            }
        }
    }

    /// Whether all match conditions are true. A false condition wins over errors in others.
    fn matches(&self, user: &UserInfo, a: &Attributes<'_>, counts: &Counts) -> Result<bool, String> {
        if self.conditions.is_empty() {
            return Ok(true);
        }
        let (began, mut faults, mut excluded) = (Instant::now(), Vec::new(), false);
        let uses = self.conditions.iter().fold(SelectorUse::default(), |all, one| SelectorUse {
            field_selector: all.field_selector | one.uses.field_selector,
            label_selector: all.label_selector | one.uses.label_selector,
        });
        let seen = as_conditions_see(user, a, uses);
        for condition in &self.conditions {
            match condition.holds(&seen) {
                Ok(true) => {}
                Ok(false) => {
                    excluded = true;
                    break;
                }
                Err(why) => faults.push(why),
            }
        }
        counts.conditions(&self.name, began.elapsed(), excluded, !faults.is_empty());
        match apimachinery::field::aggregate_messages(faults) {
            Some(why) if !excluded => Err(why),
            _ => Ok(!excluded),
        }
    }

    fn failed(&self, why: String) -> Decision {
        let reason = Reason::Failed(String::new(), why);
        if self.failure_denies() { Decision::Deny(reason) } else { Decision::NoOpinion(reason) }
    }

    fn failure_denies(&self) -> bool {
        self.settings.failure_policy == "Deny"
    }

    async fn ask(&self, spec: &Value) -> Result<WebhookDecision, Error> {
        let version = &self.settings.subject_access_review_version;
        let review = json!({
            "kind": "SubjectAccessReview",
            "apiVersion": format!("authorization.k8s.io/{version}"),
            "metadata": {},
            "spec": spec,
            "status": {"allowed": false},
        });
        let time_limit = Duration::from_nanos(u64::try_from(self.settings.timeout).unwrap_or_default());
        let _waiting = WaitTimer::begin(Wait::Authorization);
        let status: ReviewStatus = self.endpoint.review(&review, time_limit).await?;
        Ok(WebhookDecision {
            allowed: status.allowed.unwrap_or_default(),
            denied: status.denied.unwrap_or_default(),
            reason: status.reason.unwrap_or_default(),
        })
    }

    fn known(&self, key: &Key) -> Option<WebhookDecision> {
        let cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        let (until, decision) = cache.get(key)?;
        (Instant::now() < *until).then(|| decision.clone())
    }

    fn remember(&self, key: Key, decision: WebhookDecision, holds: Duration) {
        let mut cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        if cache.len() >= CACHED {
            cache.retain(|_, (until, _)| now < *until);
            if cache.len() >= CACHED {
                cache.clear();
            }
        }
        cache.insert(key, (now + holds, decision));
    }
}

/// The size in bytes of the client-controlled attributes.
fn length(a: &Attributes<'_>) -> usize {
    [a.namespace, a.verb, a.group, a.version, a.resource, a.subresource, a.name, a.path]
        .iter()
        .map(|part| part.len())
        .sum()
}

/// A SubjectAccessReview's spec, as Go writes it.
fn spec(user: &UserInfo, a: &Attributes<'_>, version: &str) -> Value {
    let mut spec = Map::new();
    let put = |map: &mut Map, key: &str, value: &str| {
        if !value.is_empty() {
            map.insert(key.into(), value.into());
        }
    };
    let mut about = Map::new();
    if a.is_resource {
        for (key, value) in [
            ("namespace", a.namespace),
            ("verb", a.verb),
            ("group", a.group),
            ("version", a.version),
            ("resource", a.resource),
            ("subresource", a.subresource),
            ("name", a.name),
        ] {
            put(&mut about, key, value);
        }
        for (key, requirements) in
            [("fieldSelector", field_requirements(a)), ("labelSelector", label_requirements(a))]
        {
            if !requirements.is_empty() {
                about.insert(key.into(), json!({ "requirements": requirements }));
            }
        }
        spec.insert("resourceAttributes".into(), about.into());
    } else {
        put(&mut about, "path", a.path);
        put(&mut about, "verb", a.verb);
        spec.insert("nonResourceAttributes".into(), about.into());
    }
    put(&mut spec, "user", &user.name);
    if !user.groups.is_empty() {
        let key = if version == "v1beta1" { "group" } else { "groups" };
        spec.insert(key.into(), json!(user.groups));
    }
    if !user.extra.is_empty() {
        spec.insert("extra".into(), json!(user.extra));
    }
    put(&mut spec, "uid", &user.uid);
    spec.into()
}

/// The spec as CEL input: every string is present even if empty, and selectors only if an expression reads
/// them.
fn as_conditions_see(user: &UserInfo, a: &Attributes<'_>, uses: SelectorUse) -> Value {
    let mut spec = json!({"user": user.name, "groups": user.groups, "uid": user.uid, "extra": user.extra});
    if !a.is_resource {
        spec["nonResourceAttributes"] = json!({"verb": a.verb, "path": a.path});
        return spec;
    }
    let mut about = json!({
        "namespace": a.namespace, "verb": a.verb, "group": a.group, "version": a.version,
        "resource": a.resource, "subresource": a.subresource, "name": a.name,
    });
    for (key, used, requirements) in [
        ("fieldSelector", uses.field_selector, field_requirements(a)),
        ("labelSelector", uses.label_selector, label_requirements(a)),
    ] {
        if used && !requirements.is_empty() {
            about[key] = json!({ "requirements": requirements });
        }
    }
    spec["resourceAttributes"] = about;
    spec
}

/// A selector that does not parse is omitted, which only broadens the request.
fn field_requirements(a: &Attributes<'_>) -> List {
    let Ok(selector) = fields::Selector::parse(a.field_selector) else { return List::new() };
    let requirement = |term: &fields::Term| {
        let operator = if term.not { "NotIn" } else { "In" };
        json!({"key": &*term.field, "operator": operator, "values": [&*term.value]})
    };
    selector.terms().iter().map(requirement).collect()
}

fn label_requirements(a: &Attributes<'_>) -> List {
    use labels::Operator;
    let Ok(selector) = labels::Selector::parse(a.label_selector) else { return List::new() };
    let requirement = |requirement: &labels::Requirement| {
        let operator = match requirement.operator() {
            Operator::Equals | Operator::DoubleEquals => Operator::In,
            Operator::NotEquals => Operator::NotIn,
            other => other,
        };
        let operator = operator.name()?;
        let mut out = json!({"key": requirement.key(), "operator": operator});
        if !requirement.values().is_empty() {
            out["values"] = json!(requirement.values());
        }
        Some(out)
    };
    selector.requirements().iter().filter_map(requirement).collect()
}
