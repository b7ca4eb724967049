//! The PodTolerationRestriction plugin adds a namespace's default tolerations to its pods, and enforces its
//! allowlist (upstream `plugin/pkg/admission/podtolerationrestriction`). Off by default.

use apimachinery::field::{ErrorList, Path, aggregate};
use apimachinery::status::Status;
use serde::{Deserialize, Serialize};
use tree::{Value, json};

use super::tolerations::{includes, merged};
use super::{AdmissionAttributes, Operation, View, is_pod, items, namespace_annotation};

pub const NAME: &str = "PodTolerationRestriction";
const DEFAULTS: &str = "scheduler.alpha.kubernetes.io/defaultTolerations";
const ALLOWED: &str = "scheduler.alpha.kubernetes.io/tolerationsWhitelist";

/// For namespaces without the annotations.
#[derive(Clone, Debug, Default)]
pub struct Configuration {
    defaults: Vec<Value>,
    /// If empty, all tolerations are allowed.
    allowed: Vec<Value>,
}

impl Configuration {
    /// # Errors
    /// All validation errors of the tolerations.
    pub fn read(given: &Value) -> Result<Self, String> {
        let mut faults = ErrorList::default();
        let mut list = |name: &str| {
            let list = normal(Option::deserialize(&given[name]).map_err(|error| format!("{name}: {error}"))?);
            kinds::core::pod::validate::tolerations(&list, &Path::new(name), &mut faults);
            Ok::<_, String>(list)
        };
        let read = Self { defaults: list("default")?, allowed: list("whitelist")? };
        aggregate(&faults).map_or(Ok(read), Err)
    }
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Toleration {
    key: Option<String>,
    operator: Option<String>,
    value: Option<String>,
    effect: Option<String>,
    toleration_seconds: Option<i64>,
}

/// Normalizes tolerations to their form in a pod.
fn normal(given: Option<Vec<Toleration>>) -> Vec<Value> {
    let one = |toleration| {
        let mut value = tree::to_value(&toleration).unwrap_or_default();
        value.as_object_mut().into_iter().for_each(|fields| fields.retain(|_, v| !v.is_null() && *v != ""));
        value
    };
    given.into_iter().flatten().map(one).collect()
}

/// The tolerations in a namespace annotation, if present. An empty annotation is an empty list.
fn of_namespace(
    view: &View<'_>,
    a: &AdmissionAttributes<'_>,
    key: &str,
) -> Result<Option<Vec<Value>>, Status> {
    let read = |text: String| match &*text {
        "" => Ok(Vec::new()),
        json => serde_json::from_str(json).map(normal),
    };
    let read = namespace_annotation(view, a, key)?.map(read).transpose();
    read.map_err(|error| Status::failure(500, "", format!("annotation {key} of the namespace: {error}")))
}

fn is_written(a: &AdmissionAttributes<'_>) -> bool {
    is_pod(a) && matches!(a.operation, Operation::Create | Operation::Update)
}

pub fn mutate(view: &View<'_>, a: &AdmissionAttributes<'_>, pod: &mut Value) -> Result<(), Status> {
    if !is_written(a) {
        return Ok(());
    }
    let mut more = Vec::new();
    if a.operation == Operation::Create {
        more = of_namespace(view, a, DEFAULTS)?
            .unwrap_or_else(|| view.configuration.tolerations.defaults.clone());
    }
    let class =
        pod["status"]["qosClass"].as_str().unwrap_or_else(|| kinds::core::pod::qos_class(&pod["spec"]));
    if class != "BestEffort" {
        more.push(json!({"key": "node.kubernetes.io/memory-pressure", "operator": "Exists", "effect": "NoSchedule"}));
    }
    if !more.is_empty() {
        let all: Vec<Value> = items(pod, "/spec/tolerations").cloned().chain(more).collect();
        pod["spec"]["tolerations"] = merged(&all).into();
    }
    validate(view, a, pod)
}

pub fn validate(view: &View<'_>, a: &AdmissionAttributes<'_>, pod: &Value) -> Result<(), Status> {
    if !is_written(a) || items(pod, "/spec/tolerations").next().is_none() {
        return Ok(());
    }
    let own = of_namespace(view, a, ALLOWED)?;
    let allowed = own.as_ref().unwrap_or(&view.configuration.tolerations.allowed);
    let is_allowed = |one: &Value| allowed.is_empty() || allowed.iter().any(|wide| includes(wide, one));
    let Some(refused) = items(pod, "/spec/tolerations").find(|one| !is_allowed(one)) else { return Ok(()) };
    let scope = if own.is_some() { "namespace" } else { "cluster" };
    // Upstream's error has no reason, so it becomes a 500.
    Err(Status::failure(500, "", format!("the pod's toleration {refused} is not on its {scope}'s whitelist")))
}
