//! Computes replica counts from the pods' usage (upstream's `replica_calculator`). Amounts are in
//! thousandths.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use kinds::pod::resources::{is_pod_level, is_sidecar, parsed, requests};
use ordered::CollectOrdered;

use crate::cached_pod::Pod;
use crate::context::name;
use crate::pods;

/// The usage of one pod.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Sample {
    pub(super) at: Timestamp,
    /// The averaging window.
    pub(super) window: SignedDuration,
    pub(super) value: i64,
}

/// By the pod's name.
pub(super) type Samples = BTreeMap<String, Sample>;

/// Relative changes below these tolerances cause no scaling.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tolerances {
    pub(super) down: f64,
    pub(super) up: f64,
}

impl Tolerances {
    fn cover(self, ratio: f64) -> bool {
        1.0 - self.down <= ratio && ratio <= 1.0 + self.up
    }
}

/// The state of the scale target, apart from its metrics.
pub(super) struct Target<'a> {
    /// The pods that its selector matches.
    pub(super) pods: &'a [Arc<Pod>],
    /// `spec.replicas` of its scale.
    pub(super) desired_replicas: i32,
    /// `status.replicas` of its scale.
    pub(super) there: i32,
    pub(super) tolerances: Tolerances,
    /// For this long after a pod's start, its CPU usage counts only while it is ready.
    pub(super) cpu_initialization: SignedDuration,
    /// A pod that became unready within this time of its start has never been ready.
    pub(super) initial_readiness: SignedDuration,
    pub(super) now: Timestamp,
}

const NO_PODS: &str = "no pods returned by selector while calculating replica count";

/// Pods grouped by whether their samples can be used.
#[derive(Debug, Default, PartialEq)]
struct Groups<'a> {
    ready: usize,
    unready: BTreeSet<&'a str>,
    missing: BTreeSet<&'a str>,
    ignored: BTreeSet<&'a str>,
}

impl Target<'_> {
    fn group(&self, samples: &Samples, resource: &str) -> Groups<'_> {
        let mut groups = Groups::default();
        for pod in self.pods {
            let name = name(&**pod);
            if pod.metadata.deletion_timestamp.is_some() || pods::phase(pod) == "Failed" {
                groups.ignored.insert(name);
            } else if pods::phase(pod) == "Pending" {
                groups.unready.insert(name);
            } else if let Some(sample) = samples.get(name) {
                if resource == "cpu" && self.is_unready(pod, sample) {
                    groups.unready.insert(name);
                } else {
                    groups.ready += 1;
                }
            } else {
                groups.missing.insert(name);
            }
        }
        groups
    }

    /// Whether a pod's CPU sample is unrepresentative of its load.
    fn is_unready(&self, pod: &Pod, sample: &Sample) -> bool {
        let ready = pods::condition(pod.status.as_ref(), "Ready");
        let started = pod.status.as_ref().and_then(|status| status.start_time.as_ref());
        let (Some(ready), Some(started)) = (ready, started) else { return true };
        let changed = ready.last_transition_time.as_ref().map_or(Timestamp::UNIX_EPOCH, |time| time.0);
        let after = |time: Timestamp, more| time.saturating_add(more).unwrap_or(time);
        let is_false = ready.is("False");
        if after(started.0, self.cpu_initialization) > self.now {
            is_false || sample.at < after(changed, sample.window)
        } else {
            is_false && after(started.0, self.initial_readiness) > changed
        }
    }

    /// The replica count for the pods' usage. `usage` turns the pods' values into the ratio to the target and
    /// the value for the status. `assumed` is the usage assumed for a pod without a sample when scaling down.
    fn replicas<T>(
        &self,
        groups: &Groups<'_>,
        mut values: BTreeMap<String, i64>,
        usage: impl Fn(&BTreeMap<String, i64>) -> Result<(f64, T), String>,
        assumed: impl Fn(&str) -> i64,
    ) -> Result<(i32, T), String> {
        let (ratio, shown) = usage(&values)?;
        let starting = !groups.unready.is_empty() && ratio > 1.0;
        if !starting && groups.missing.is_empty() {
            let replicas = match self.tolerances.cover(ratio) {
                true => self.desired_replicas,
                false => (ratio * groups.ready as f64).ceil() as i32,
            };
            return Ok((replicas, shown));
        }
        // Be conservative: assume that pods without a usable sample are busy when scaling down, and idle when
        // scaling up.
        if ratio != 1.0 {
            let value = |pod: &str| if ratio < 1.0 { assumed(pod) } else { 0 };
            values.extend(groups.missing.iter().map(|pod| ((*pod).to_owned(), value(pod))));
        }
        if starting {
            values.extend(groups.unready.iter().map(|pod| ((*pod).to_owned(), 0)));
        }
        let (again, _) = usage(&values)?;
        let turned = (ratio < 1.0 && again > 1.0) || (ratio > 1.0 && again < 1.0);
        let replicas = (again * values.len() as f64).ceil() as i32;
        let against = (again < 1.0 && replicas > self.desired_replicas)
            || (again > 1.0 && replicas < self.desired_replicas);
        let stays = self.tolerances.cover(again) || turned || against;
        Ok((if stays { self.desired_replicas } else { replicas }, shown))
    }

    /// The usable samples, and the pods that have none.
    fn usable(
        &self,
        samples: &Samples,
        resource: &str,
    ) -> Result<(Groups<'_>, BTreeMap<String, i64>), String> {
        if self.pods.is_empty() {
            return Err(NO_PODS.into());
        }
        let groups = self.group(samples, resource);
        let left_out = |pod: &str| groups.ignored.contains(pod) || groups.unready.contains(pod);
        let values = samples.iter().filter(|(pod, _)| !left_out(pod));
        let values: BTreeMap<_, _> = values.map(|(pod, sample)| (pod.clone(), sample.value)).collect_map();
        match values.is_empty() {
            true => Err("did not receive metrics for targeted pods (pods might be unready)".into()),
            false => Ok((groups, values)),
        }
    }

    /// For a target in percent of the pods' requests. Returns the replicas, the current utilization and the
    /// average. An empty `container` means the whole pod.
    pub(super) fn for_utilization(
        &self,
        samples: &Samples,
        resource: &str,
        container: &str,
        target: i32,
    ) -> Result<(i32, (i32, i64)), String> {
        let (groups, values) = self.usable(samples, resource)?;
        let requests = self.requests(resource, container)?;
        let usage = |values: &BTreeMap<String, i64>| {
            let known: Vec<(i64, i64)> =
                values.iter().filter_map(|(pod, value)| Some((*value, *requests.get(pod)?))).collect();
            let used = known.iter().fold(0i64, |sum, (value, _)| sum.saturating_add(*value));
            let requested = known.iter().fold(0i64, |sum, (_, request)| sum.saturating_add(*request));
            if requested == 0 {
                return Err("no metrics returned matched known pods".to_owned());
            }
            let share = i32::try_from(i128::from(used) * 100 / i128::from(requested)).unwrap_or(i32::MAX);
            Ok((f64::from(share) / f64::from(target), (share, used / known.len() as i64)))
        };
        let busy = i64::from(target.max(100));
        let assumed = |pod: &str| requests.get(pod).copied().unwrap_or_default().saturating_mul(busy) / 100;
        self.replicas(&groups, values, usage, assumed)
    }

    /// For a target average per pod. Returns the replicas and the current average.
    pub(super) fn for_average(
        &self,
        samples: &Samples,
        resource: &str,
        target: i64,
    ) -> Result<(i32, i64), String> {
        let (groups, values) = self.usable(samples, resource)?;
        let usage = |values: &BTreeMap<String, i64>| {
            let used = values.values().fold(0i64, |sum, value| sum.saturating_add(*value));
            let average = used / values.len() as i64;
            Ok((average as f64 / target as f64, average))
        };
        self.replicas(&groups, values, usage, |_| target)
    }

    /// For a single value with a target that does not depend on the number of pods.
    pub(super) fn for_value(&self, value: i64, target: i64) -> Result<i32, String> {
        let ratio = value as f64 / target as f64;
        if self.desired_replicas == 0 {
            return Ok(ratio.ceil() as i32);
        }
        if self.tolerances.cover(ratio) {
            return Ok(self.desired_replicas);
        }
        if self.pods.is_empty() {
            return Err(format!("unable to calculate ready pods: {NO_PODS}"));
        }
        let ready = self.pods.iter().filter(|pod| pods::phase(pod) == "Running" && pods::is_ready(pod));
        Ok((ratio * ready.count() as f64).ceil() as i32)
    }

    /// For a single value with a target per pod. Returns the replicas and the current value per pod.
    pub(super) fn for_value_per_pod(&self, value: i64, target: i64) -> (i32, i64) {
        let ratio = value as f64 / (target as f64 * f64::from(self.there));
        let replicas = match self.tolerances.cover(ratio) {
            true => self.there,
            false => (value as f64 / target as f64).ceil() as i32,
        };
        (replicas, (value as f64 / f64::from(self.there.max(1))).ceil() as i64)
    }

    /// Each pod's request for the resource.
    fn requests(&self, resource: &str, container: &str) -> Result<BTreeMap<String, i64>, String> {
        self.pods
            .iter()
            .map(|pod| Ok((name(&**pod).to_owned(), request(pod, resource, container)?)))
            .try_collect_map()
    }
}

/// The request of one container, or of the pod: its pod-level request if it has one, or else the sum over its
/// containers.
fn request(pod: &Pod, resource: &str, container: &str) -> Result<i64, String> {
    let pod_name = name(pod);
    let missing = format!("container {container} not found in Pod {pod_name}");
    let Some(spec) = &pod.spec else { return Err(missing) };
    let level = spec.resources.iter().flat_map(|level| level.requests.iter().flatten());
    if container.is_empty() && level.into_iter().any(|(name, _)| is_pod_level(name)) {
        let request = requests(spec).get(resource).map(|amount| amount.milli_value());
        return request.ok_or_else(|| format!("missing pod-level request for {resource} in Pod {pod_name}"));
    }
    let sidecars = spec.init_containers.iter().flatten().filter(|container| is_sidecar(container));
    let (mut sum, mut found) = (0i64, false);
    for one in spec.containers.iter().chain(sidecars) {
        if !container.is_empty() && container != one.name {
            continue;
        }
        let requested = one.resources.as_ref().and_then(|resources| resources.requests.as_ref()).map(parsed);
        let amount =
            requested.and_then(|requested| requested.get(resource).map(|amount| amount.milli_value()));
        let amount = amount.ok_or_else(|| {
            format!("missing request for {resource} in container {} of Pod {pod_name}", one.name)
        })?;
        sum = sum.saturating_add(amount);
        found = true;
    }
    if found || container.is_empty() { Ok(sum) } else { Err(missing) }
}

#[cfg(test)]
mod tests;
