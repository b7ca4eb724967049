//! The autoscaler's metrics client. It reads resource usage from `metrics.k8s.io`, and other metrics from
//! `custom.metrics.k8s.io` and `external.metrics.k8s.io`.

use std::collections::BTreeMap;

use api::autoscaling::v2::{CrossVersionObjectReference, MetricSpec};
use api::meta::v1::{LabelSelector, Time};
use apimachinery::labels::Selector;
use apimachinery::quantity::Quantity;
use apimachinery::time::parse_duration;
use client::{Client, List};
use jiff::{SignedDuration, Timestamp};
use ordered::CollectOrdered;
use serde::Deserialize;

use super::replicas::{Sample, Samples};
use crate::context::selector_text;
use crate::scales::Scales;

const CUSTOM: &str = "custom.metrics.k8s.io";
/// The supported versions of the custom metrics API.
const CUSTOM_VERSIONS: [&str; 2] = ["v1beta2", "v1beta1"];
/// The averaging window of a custom metric that specifies none.
const WINDOW: SignedDuration = SignedDuration::from_mins(1);

/// The value of a metric.
#[derive(Debug)]
pub(super) enum Measurement {
    /// For each pod.
    Pods(Samples),
    /// In thousandths, for the target as a whole.
    Value(i64),
}

#[derive(Deserialize)]
struct PodMetrics {
    metadata: ObjectName,
    timestamp: Time,
    #[serde(default)]
    window: String,
    #[serde(default)]
    containers: Vec<ContainerMetrics>,
}

#[derive(Deserialize)]
struct ObjectName {
    #[serde(default)]
    name: String,
}

#[derive(Deserialize)]
struct ContainerMetrics {
    name: String,
    #[serde(default)]
    usage: BTreeMap<String, Quantity>,
}

/// `MetricValue` of both versions.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct CustomValue {
    described_object: ObjectName,
    timestamp: Time,
    #[serde(alias = "window")]
    window_seconds: Option<i64>,
    value: Quantity,
}

/// An `APIGroup`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Group {
    #[serde(default)]
    versions: Vec<Version>,
    #[serde(default)]
    preferred_version: Version,
}

#[derive(Default, Deserialize)]
struct Version {
    #[serde(default)]
    version: String,
}

#[derive(Deserialize)]
struct ExternalValue {
    value: Quantity,
}

/// Reads the metric of a spec for the pods of a selector. The error messages are shown to users.
pub(super) async fn measure(
    client: &Client,
    scales: &Scales,
    spec: &MetricSpec,
    namespace: &str,
    selector: &Selector,
) -> Result<Measurement, String> {
    if let Some(resource) = &spec.resource {
        return of_resource(client, &resource.name, "", namespace, selector).await;
    }
    if let Some(resource) = &spec.container_resource {
        return of_resource(client, &resource.name, &resource.container, namespace, selector).await;
    }
    if let Some(pods) = &spec.pods {
        let metric = &pods.metric.name;
        let of_metric = parse(pods.metric.selector.as_ref())?;
        let parameters = [("labelSelector", selector.to_string()), ("metricLabelSelector", of_metric)];
        let values = custom(client, &["namespaces", namespace, "pods", "*", metric], &parameters).await;
        let values = values
            .and_then(|values| match values.is_empty() {
                true => Err("no metrics returned from custom metrics API".into()),
                false => Ok(values),
            })
            .map_err(|error| format!("unable to get metric {metric}: {error}"))?;
        return Ok(Measurement::Pods(values.into_iter().map(CustomValue::sample).collect_map()));
    }
    if let Some(object) = &spec.object {
        let (metric, about) = (&object.metric.name, &object.described_object);
        let of_metric = parse(object.metric.selector.as_ref())?;
        let value = of_object(client, scales, about, namespace, metric, of_metric).await;
        return value.map(Measurement::Value).map_err(|error| {
            format!("unable to get metric {metric} on {} {namespace}/{}: {error}", about.kind, about.name)
        });
    }
    let Some(external) = &spec.external else { return Err("no metric source is specified".into()) };
    let metric = &external.metric;
    let of_metric = parse(metric.selector.as_ref())?;
    let path = ["apis", "external.metrics.k8s.io", "v1beta1", "namespaces", namespace, &metric.name];
    let response = client.get_under::<List<ExternalValue>>(&path, &[("labelSelector", &of_metric)]).await;
    let why = match response {
        Ok(list) if !list.items.is_empty() => {
            let values = list.items.iter().map(|item| item.value.milli_value());
            return Ok(Measurement::Value(values.fold(0i64, i64::saturating_add)));
        }
        Ok(_) => "no metrics returned from external metrics API".to_owned(),
        Err(error) => format!("unable to fetch metrics from external metrics API: {}", error.chain()),
    };
    let selector = selector_text(metric.selector.as_ref());
    Err(format!("unable to get external metric {namespace}/{}/{selector}: {why}", metric.name))
}

/// Formats a metric's own selector as a query parameter.
fn parse(selector: Option<&LabelSelector>) -> Result<String, String> {
    let Some(selector) = selector else { return Ok(String::new()) };
    let value = tree::to_value(selector).map_err(|error| error.to_string())?;
    Selector::of_value(&value).map(|selector| selector.to_string()).map_err(|error| error.to_string())
}

async fn of_resource(
    client: &Client,
    resource: &str,
    container: &str,
    namespace: &str,
    selector: &Selector,
) -> Result<Measurement, String> {
    // As upstream's autoscaler, although there is a `v1`: older metrics servers have only this version.
    let path = ["apis", "metrics.k8s.io", "v1beta1", "namespaces", namespace, "pods"];
    let result =
        client.get_under::<List<PodMetrics>>(&path, &[("labelSelector", &selector.to_string())]).await;
    let why = match result {
        Ok(list) if !list.items.is_empty() => {
            let samples = list.items.into_iter().filter_map(|pod| pod.sample(resource, container));
            return Ok(Measurement::Pods(samples.collect_map()));
        }
        Ok(_) => "no metrics returned from resource metrics API".to_owned(),
        Err(error) => format!("unable to fetch metrics from resource metrics API: {}", error.chain()),
    };
    Err(format!("unable to get metrics for resource {resource}: {why}"))
}

impl PodMetrics {
    /// The usage of one container or of all. `None` if a container's usage is unknown.
    fn sample(self, resource: &str, container: &str) -> Option<(String, Sample)> {
        let mut chosen = self.containers.iter().filter(|c| container.is_empty() || c.name == container);
        let used = |c: &ContainerMetrics| c.usage.get(resource).map(Quantity::milli_value);
        let first = used(chosen.next()?)?;
        let value = chosen.try_fold(first, |sum, c| Some(sum.saturating_add(used(c)?)))?;
        let window = SignedDuration::from_nanos(parse_duration(&self.window).unwrap_or_default());
        Some((self.metadata.name, Sample { at: self.timestamp.0, window, value }))
    }
}

impl CustomValue {
    fn sample(self) -> (String, Sample) {
        let window = self.window_seconds.map_or(WINDOW, SignedDuration::from_secs);
        let (at, value): (Timestamp, i64) = (self.timestamp.0, self.value.milli_value());
        (self.described_object.name, Sample { at, window, value })
    }
}

async fn of_object(
    client: &Client,
    scales: &Scales,
    about: &CrossVersionObjectReference,
    namespace: &str,
    metric: &str,
    of_metric: String,
) -> Result<i64, String> {
    let group = about.api_version.as_deref().and_then(|version| version.split_once('/'));
    let group = group.map_or("", |(group, _)| group);
    let parameters = [("metricLabelSelector", of_metric)];
    let values = if (group, about.kind.as_str()) == ("", "Namespace") {
        // Always use the autoscaler's own namespace, whatever the reference names.
        custom(client, &["namespaces", namespace, "metrics", metric], &parameters).await?
    } else {
        let resource = scales.resource(group, "", &about.kind).await.map_err(|error| {
            let kind = if group.is_empty() { about.kind.clone() } else { format!("{}.{group}", about.kind) };
            format!(
                "unable to fetch metrics from custom metrics API: unable to map kind {kind} to resource: {error}"
            )
        })?;
        let plural = match group {
            "" => resource.gvr.resource.to_string(),
            group => format!("{}.{group}", resource.gvr.resource),
        };
        let path = ["namespaces", namespace, &plural, &about.name, metric];
        custom(client, &path, &parameters).await?
    };
    match values.as_slice() {
        [one] => Ok(one.value.milli_value()),
        all => Err(format!(
            "unable to fetch metrics from custom metrics API: the custom metrics API server returned {} results when \
             we asked for exactly one",
            all.len()
        )),
    }
}

/// Custom metrics, from the version that the server prefers.
async fn custom(
    client: &Client,
    path: &[&str],
    parameters: &[(&str, String)],
) -> Result<Vec<CustomValue>, String> {
    let failed = |why: String| format!("unable to fetch metrics from custom metrics API: {why}");
    let group = match client.get_under::<Group>(&["apis", CUSTOM], &[]).await {
        Err(error) if error.is_not_found() => {
            return Err(failed(format!("no custom metrics API ({CUSTOM}) registered")));
        }
        result => result.map_err(|error| failed(error.chain()))?,
    };
    let mut served =
        [&group.preferred_version].into_iter().chain(&group.versions).map(|v| v.version.as_str());
    let version = served.find(|version| CUSTOM_VERSIONS.contains(version));
    let version = version.ok_or_else(|| failed("no known available metric versions found".into()))?;
    let path: Vec<&str> = ["apis", CUSTOM, version].into_iter().chain(path.iter().copied()).collect();
    let parameters: Vec<_> = parameters.iter().map(|(name, value)| (*name, value.as_str())).collect();
    let result = client.get_under::<List<CustomValue>>(&path, &parameters).await;
    result.map(|list| list.items).map_err(|error| failed(error.chain()))
}
