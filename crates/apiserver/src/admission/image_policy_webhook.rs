//! The ImagePolicyWebhook plugin sends a pod's images to a backend in an ImageReview (upstream
//! `plugin/pkg/admission/imagepolicy`). Off by default.

use std::{fmt, path::PathBuf, time::Duration};

use apimachinery::status::Status;
use serde::Deserialize;
use tree::{List, Map, Value, json};

use super::{AdmissionAttributes, Operation, forbidden, is_about, is_pod, items};
use crate::authentication::Cache;
use crate::connection::EgressRoute;
use crate::remote::Endpoint;
use crate::state::scope::Scope;

pub const NAME: &str = "ImagePolicyWebhook";
/// The top-level key of the plugin's configuration.
pub const SECTION: &str = "imagePolicy";
/// Pod annotations whose key contains this are sent to the backend.
const ANNOTATION_MARKER: &str = ".image-policy.k8s.io/";
/// Prefix of audit annotations.
const PREFIX: &str = "imagepolicywebhook.image-policy.k8s.io/";
const TIMEOUT: Duration = Duration::from_secs(30);

/// For each number, 0 selects the default and -1 disables it.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Settings {
    kube_config_file: PathBuf,
    #[serde(rename = "allowTTL")]
    allow_seconds: i64,
    #[serde(rename = "denyTTL")]
    deny_seconds: i64,
    #[serde(rename = "retryBackoff")]
    retry_milliseconds: i64,
    default_allow: bool,
}

/// The webhook backend.
pub struct Backend {
    endpoint: Endpoint,
    /// Cache TTLs of allow and deny decisions.
    allowed: Duration,
    denied: Duration,
    /// Admit pods if the backend call fails.
    fails_open: bool,
    /// Review statuses, keyed by spec.
    cache: Cache<Value>,
}

impl fmt::Debug for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.endpoint.url())
    }
}

impl Backend {
    /// # Errors
    /// If a number is out of range or the kubeconfig cannot be read.
    pub fn read(given: &Value) -> Result<Self, String> {
        let given = Settings::deserialize(&given[SECTION]).map_err(|error| format!("{SECTION}: {error}"))?;
        let number = |name: &str, value: i64, default: u64, most: i64| match value {
            -1 => Ok(0),
            0 => Ok(default),
            _ if (1..=most).contains(&value) => Ok(value.unsigned_abs()),
            _ => Err(format!("{name} is {value}, not between 1 and {most}")),
        };
        let allowed = Duration::from_secs(number("allowTTL", given.allow_seconds, 300, 1800)?);
        let denied = Duration::from_secs(number("denyTTL", given.deny_seconds, 30, 1800)?);
        let wait = Duration::from_millis(number("retryBackoff", given.retry_milliseconds, 500, 300_000)?);
        let endpoint = Endpoint::from_kubeconfig(&given.kube_config_file, &EgressRoute::Direct)
            .map_err(|error| error.to_string())?;
        let endpoint = endpoint.retrying_after(wait);
        Ok(Self { endpoint, allowed, denied, fails_open: given.default_allow, cache: Cache::default() })
    }

    /// Returns the status of a review.
    async fn ask(&self, scope: &Scope<'_>, spec: Value) -> Result<Value, String> {
        let (key, now) = (spec.to_string(), scope.server.clock.now());
        if let Some(known) = self.cache.get(&key, now) {
            return Ok(known);
        }
        let review = json!({
            "kind": "ImageReview",
            "apiVersion": "imagepolicy.k8s.io/v1alpha1",
            "metadata": {},
            "spec": spec,
            "status": {"allowed": false},
        });
        let status =
            self.endpoint.post(&review, TIMEOUT).await.map_err(|error| error.to_string())?["status"].clone();
        let holds = if status["allowed"] == true { self.allowed } else { self.denied };
        self.cache.put(&key, now, now + holds, status.clone());
        Ok(status)
    }
}

/// The ImageReview spec for a request; `None` if the plugin does not apply.
fn spec(a: &AdmissionAttributes<'_>, pod: &Value) -> Option<Value> {
    let lists: &[&str] = match a.operation {
        Operation::Delete | Operation::Connect => return None,
        _ if is_pod(a) => &["/spec/containers", "/spec/initContainers"],
        _ if is_about(a, "", "pods", "ephemeralcontainers") => &["/spec/ephemeralContainers"],
        _ => return None,
    };
    let containers = lists.iter().flat_map(|list| items(pod, list));
    let containers: List = containers.map(|container| json!({"image": container["image"].clone()})).collect();
    let annotations = pod["metadata"]["annotations"].as_object().into_iter().flatten();
    let shown = annotations.filter(|(key, _)| key.contains(ANNOTATION_MARKER));
    let annotations: Map = shown.map(|(key, value)| (key.clone(), value.clone())).collect();
    let mut spec = json!({"namespace": a.namespace});
    if !containers.is_empty() {
        spec["containers"] = containers.into();
    }
    if !annotations.is_empty() {
        spec["annotations"] = annotations.into();
    }
    Some(spec)
}

/// # Errors
/// 403 if the backend denies the pod, or if the call fails and the plugin fails closed.
pub async fn validate(scope: &Scope<'_>, a: &AdmissionAttributes<'_>, pod: &Value) -> Result<(), Status> {
    let Some(spec) = spec(a, pod) else { return Ok(()) };
    let Some(backend) = &scope.server.admission.configuration().image_policy else {
        return Err(forbidden(a, pod, format_args!("{NAME} has no configuration")));
    };
    scope.warnings.depend();
    let note =
        |key: &str, value: &str| scope.trail.inspect(|trail| trail.annotate(format!("{PREFIX}{key}"), value));
    let status = match backend.ask(scope, spec).await {
        Ok(status) => status,
        Err(why) if backend.fails_open => {
            tracing::warn!("the image policy webhook failed; admitting the images without a review: {why}");
            note("failed-open", "true");
            return Ok(());
        }
        Err(why) => return Err(forbidden(a, pod, why)),
    };
    for (key, value) in status["auditAnnotations"].as_object().into_iter().flatten() {
        note(key, value.as_str().unwrap_or_default());
    }
    match status["reason"].as_str().unwrap_or_default() {
        _ if status["allowed"] == true => Ok(()),
        "" => Err(forbidden(a, pod, "the image policy webhook denied an image")),
        why => Err(forbidden(a, pod, format_args!("the image policy webhook denied an image: {why}"))),
    }
}
