//! From a workload or a Service to one of its pods, and from a pod to one of its containers.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use apimachinery::labels::Selector;
use go_compat::quote;
use ordered::StableSort;
use tree::Value;

use crate::discovery::Resource;
use crate::object::ValueExt as _;
use crate::rest::{ListOptions, Received};
use crate::{Context, Result, errln, error, fail};

pub const DEFAULT_CONTAINER_ANNOTATION: &str = "kubectl.kubernetes.io/default-container";

pub fn resource() -> Resource {
    Resource::builtin("v1", "pods")
}

/// Turns each `NAME` into `TYPE/NAME`, and keeps the arguments that have a type.
pub fn with_default_type(default_type: &str, arguments: &[String]) -> Vec<String> {
    let complete =
        |name: &String| if name.contains('/') { name.clone() } else { format!("{default_type}/{name}") };
    arguments.iter().map(complete).collect()
}

/// The object if it is a pod, and otherwise its healthiest pod. Waits for a pod to exist; a zero timeout means
/// no limit.
pub fn attachable_pod(context: &Context, object: &Value, timeout: Duration) -> Result<Value> {
    if is_pod(object) {
        return Ok(object.clone());
    }
    let selector =
        selector_of(object).map_err(|error| error!("cannot attach to {}: {error}", go_type(object)))?;
    let pods = wait_for_pods(context, object.namespace(), &selector, timeout)?;
    Ok(pods.into_iter().min_by_key(attach_rank).unwrap_or_default())
}

/// The pods of a workload or a Service, the one with the most useful log first. There is at least one.
pub fn pods_for_logs(context: &Context, object: &Value, timeout: Duration) -> Result<Vec<Value>> {
    let selector = selector_of(object)
        .map_err(|error| error!("cannot get the logs from {}: {error}", go_type(object)))?;
    let mut pods = wait_for_pods(context, object.namespace(), &selector, timeout)?;
    pods.stable_sort_by_cached_key(log_rank);
    Ok(pods)
}

pub fn is_pod(object: &Value) -> bool {
    object.kind() == "Pod" && object["apiVersion"] == "v1"
}

/// The label selector for the pods of a workload or a Service.
pub fn selector_of(object: &Value) -> Result<String> {
    let selector = &object["spec"]["selector"];
    match (object.group_version().0, object.kind()) {
        ("", "Service") if selector.entries().next().is_none() => {
            fail!("invalid service '{}': Service is defined without a selector", object.name())
        }
        ("", "Service" | "ReplicationController") => {
            Ok(Selector::from_set(selector.entries().map(|(key, value)| (key, value.text()))).to_string())
        }
        ("apps", "Deployment" | "ReplicaSet" | "StatefulSet" | "DaemonSet") | ("batch", "Job") => {
            Ok(Selector::of_value(selector)
                .map_err(|error| error!("invalid label selector: {error}"))?
                .to_string())
        }
        _ => fail!("selector for {} not implemented", go_type(object)),
    }
}

/// Upstream's messages name a kind by its Go type: `*v1.ConfigMap`.
fn go_type(object: &Value) -> String {
    format!("*{}.{}", object.group_version().1, object.kind())
}

fn wait_for_pods(
    context: &Context,
    namespace: &str,
    selector: &str,
    timeout: Duration,
) -> Result<Vec<Value>> {
    let (api, options) = (context.api()?, ListOptions::labels(selector));
    let mut pods = Vec::new();
    let version = api.list_chunks(&resource(), namespace, &options, &mut |chunk| pods.extend(chunk))?;
    if !pods.is_empty() {
        return Ok(pods);
    }
    let deadline = Instant::now().checked_add(timeout).filter(|_| !timeout.is_zero());
    let mut watch = api.stream(options.watch_request(&resource(), namespace, &version)?)?;
    loop {
        match watch.next_event(deadline)? {
            Received::Event { kind, object } if kind == "ADDED" || kind == "MODIFIED" => {
                return Ok(vec![object]);
            }
            Received::Event { .. } => {}
            Received::Closed => fail!("watch closed before UntilWithoutRetry timeout"),
            Received::TimedOut => fail!("timed out waiting for the condition"),
        }
    }
}

/// Seconds since 1970. A missing time sorts last.
fn seconds(time: &Value) -> i64 {
    apimachinery::time::timestamp(time.text()).map_or(i64::MAX, |time| time.as_second())
}

fn ready_since(pod: &Value) -> Option<i64> {
    let ready = pod["status"]["conditions"].items().iter().find(|condition| condition["type"] == "Ready")?;
    (ready["status"] == "True").then(|| seconds(&ready["lastTransitionTime"]))
}

/// The most restarts of a regular container, and of a sidecar.
fn restarts(pod: &Value) -> (Option<i64>, Option<i64>) {
    let is_sidecar = |status: &&Value| {
        let mut init_containers = pod["spec"]["initContainers"].items().iter();
        init_containers.any(|it| it["name"] == status["name"] && it["restartPolicy"] == "Always")
    };
    let statuses = |field: &str| pod["status"][field].items().iter();
    let count = |status: &Value| Some(status["restartCount"].int()).filter(|count| *count > 0);
    let sidecars = statuses("initContainerStatuses").filter(is_sidecar);
    (statuses("containerStatuses").filter_map(count).max(), sidecars.filter_map(count).max())
}

/// Lowest for the pod that a controller would delete last (upstream's `ActivePods`, reversed).
fn attach_rank(pod: &Value) -> impl Ord + use<> {
    let phase = match pod["status"]["phase"].text() {
        "Running" => 0,
        "Unknown" => 1,
        _ => 2,
    };
    let (ready, metadata) = (ready_since(pod), &pod["metadata"]);
    let is_unscheduled = pod["spec"]["nodeName"].text().is_empty();
    let deletion = Reverse(seconds(&metadata["deletionTimestamp"]));
    (
        is_unscheduled,
        phase,
        ready.is_none(),
        deletion,
        ready,
        restarts(pod),
        seconds(&metadata["creationTimestamp"]),
    )
}

/// Lowest for the pod that has probably logged the most (upstream's `ByLogging`).
fn log_rank(pod: &Value) -> impl Ord + use<> {
    let phase = match pod["status"]["phase"].text() {
        "Pending" => 2,
        "Unknown" => 1,
        _ => 0,
    };
    let (ready, created) = (ready_since(pod), seconds(&pod["metadata"]["creationTimestamp"]));
    (
        pod["spec"]["nodeName"].text().is_empty(),
        phase,
        ready.is_none(),
        ready,
        Reverse(restarts(pod)),
        created,
    )
}

/// The init containers, the regular ones, and the ephemeral ones.
pub fn containers(pod: &Value) -> impl Iterator<Item = &Value> {
    ["initContainers", "containers", "ephemeralContainers"]
        .into_iter()
        .flat_map(|list| pod["spec"][list].items())
}

pub fn has_container(pod: &Value, name: &str) -> bool {
    containers(pod).any(|container| container["name"] == name)
}

/// `web, debugger (ephem), setup (init)`.
fn container_names(pod: &Value) -> String {
    let lists = [("containers", ""), ("ephemeralContainers", " (ephem)"), ("initContainers", " (init)")];
    let names = lists.into_iter().flat_map(|(list, note)| {
        pod["spec"][list].items().iter().map(move |container| format!("{}{note}", container["name"].text()))
    });
    names.collect::<Vec<_>>().join(", ")
}

/// Checks the name of a container. An empty name means the annotated default, or else the first container; unless
/// `quiet` is set, standard error says so if there is a choice.
pub fn find_or_default_container(pod: &Value, name: &str, quiet: bool) -> Result<String> {
    match name {
        "" => find_or_first_container(
            pod,
            pod["metadata"]["annotations"][DEFAULT_CONTAINER_ANNOTATION].text(),
            quiet,
        ),
        name => find_or_first_container(pod, name, quiet),
    }
}

/// [`find_or_default_container`] without the annotation.
pub fn find_or_first_container(pod: &Value, name: &str, quiet: bool) -> Result<String> {
    let Some(first) = pod["spec"]["containers"].items().first().map(|container| container["name"].text())
    else {
        fail!("pod {}/{} does not have any containers", pod.namespace(), pod.name());
    };
    if name.is_empty() {
        if !quiet && containers(pod).count() > 1 {
            errln!("Defaulted container {} out of: {}", quote(first), container_names(pod));
        }
        return Ok(first.to_owned());
    }
    if !has_container(pod, name) {
        fail!("container {name} is not valid for pod {} out of: {}", pod.name(), container_names(pod));
    }
    Ok(name.to_owned())
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn selectors_depend_on_the_kind() {
        let expression = json!({"matchExpressions": [{"key": "a", "operator": "In", "values": ["2", "1"]}]});
        for (api_version, kind, selector, expected) in [
            ("v1", "Service", json!({"b": "2", "a": "1"}), "a=1,b=2"),
            ("v1", "Service", json!({}), "invalid service 'x': Service is defined without a selector"),
            ("apps/v1", "Deployment", expression, "a in (1,2)"),
            ("v1", "Secret", Value::Null, "selector for *v1.Secret not implemented"),
        ] {
            let object = json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": "x"}, "spec": {"selector": selector}});
            assert_eq!(selector_of(&object).unwrap_or_else(|error| error.to_string()), expected);
        }
    }

    #[test]
    fn logs_prefer_restarts_and_attach_avoids_them() {
        let pod = |name: &str, phase: &str, ready_year: Option<i64>, restarts: i64| {
            let ready = |year| json!([{"type": "Ready", "status": "True", "lastTransitionTime": format!("{year}-01-01T00:00:00Z")}]);
            let status = json!({"phase": phase, "conditions": ready_year.map(ready), "containerStatuses": [{"restartCount": restarts}]});
            json!({"metadata": {"name": name}, "spec": {"nodeName": "n"}, "status": status})
        };
        let mut pods = [
            json!({"metadata": {"name": "unscheduled"}}),
            pod("pending", "Pending", None, 0),
            pod("failed", "Failed", None, 0),
            pod("crashing", "Running", None, 5),
            pod("starting", "Running", None, 0),
            pod("new", "Running", Some(2001), 0),
            pod("old", "Running", Some(2000), 0),
        ];
        let names = |pods: &[Value]| pods.iter().map(Value::name).collect::<Vec<_>>().join(" ");
        pods.sort_by_key(log_rank);
        assert_eq!(names(&pods), "old new crashing failed starting pending unscheduled");
        pods.sort_by_key(attach_rank);
        assert_eq!(names(&pods), "old new starting crashing failed pending unscheduled");
    }

    #[test]
    fn the_name_wins_over_the_annotation_and_the_order() {
        for (annotation, name, expected) in [
            ("", "", "a"),
            ("b", "", "b"),
            ("b", "i", "i"),
            ("x", "", "container x is not valid for pod p out of: a, b, i (init)"),
        ] {
            let mut pod = json!({"spec": {"containers": [{"name": "a"}, {"name": "b"}], "initContainers": [{"name": "i"}]}});
            pod["metadata"]["name"] = json!("p");
            pod["metadata"]["annotations"][DEFAULT_CONTAINER_ANNOTATION] = json!(annotation);
            assert_eq!(
                find_or_default_container(&pod, name, true).unwrap_or_else(|error| error.to_string()),
                expected
            );
        }
    }
}
