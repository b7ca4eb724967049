//! Builds the pods of a Job.

use std::collections::BTreeMap;

use api::core::v1::{self, Container, EnvVar, EnvVarSource, ObjectFieldSelector, PodSpec};
use api::meta::v1::ObjectMeta;
use apimachinery::names::BASE_MAX;

use super::facts::{self, FAILURES, FINALIZER, IGNORED_FAILURES, INDEX};
use super::pod_failure_policy::{Verdict, evaluate};
use crate::cached_pod::Pod;
use crate::context::name;
use crate::owners;
use crate::workloads::Job;

/// The environment variable that holds the completion index.
const INDEX_ENV_VAR: &str = "JOB_COMPLETION_INDEX";

/// A pod from the template. `index` is the completion index that it is for; `replaced` the pod of that index
/// that failed last, where an index has a limit of its own.
pub(crate) fn pod(
    job: &Job,
    template: v1::PodTemplateSpec,
    index: Option<i32>,
    replaced: Option<&Pod>,
) -> v1::Pod {
    let meta = template.metadata.unwrap_or_default();
    let mut finalizers = meta.finalizers.unwrap_or_default();
    if !finalizers.iter().any(|finalizer| finalizer == FINALIZER) {
        finalizers.push(FINALIZER.into());
    }
    let mut pod = v1::Pod {
        metadata: ObjectMeta {
            generate_name: Some(format!("{}-", name(job))),
            namespace: job.metadata.namespace.clone(),
            labels: meta.labels,
            annotations: meta.annotations,
            finalizers: Some(finalizers),
            owner_references: Some(vec![owners::controller_ref(job)]),
            ..ObjectMeta::default()
        },
        spec: template.spec,
        status: None,
    };
    if let Some(index) = index {
        give_index(&mut pod, name(job), index);
        if job.spec.as_ref().is_some_and(|spec| spec.backoff_limit_per_index.is_some()) {
            let annotations = pod.metadata.annotations.get_or_insert_default();
            count_failures(annotations, job, replaced);
        }
    }
    pod
}

fn give_index(pod: &mut v1::Pod, job: &str, index: i32) {
    let text = index.to_string();
    pod.metadata.generate_name = Some(generate_name(job, index));
    pod.metadata.annotations.get_or_insert_default().insert(INDEX.into(), text.clone());
    pod.metadata.labels.get_or_insert_default().insert(INDEX.into(), text);
    let spec = pod.spec.get_or_insert_default();
    spec.hostname = Some(format!("{job}-{index}"));
    for container in containers(spec) {
        let env = container.env.get_or_insert_default();
        if env.iter().all(|variable| variable.name != INDEX_ENV_VAR) {
            let field =
                ObjectFieldSelector { field_path: format!("metadata.labels['{INDEX}']"), api_version: None };
            let source = EnvVarSource { field_ref: Some(field), ..EnvVarSource::default() };
            env.push(EnvVar { name: INDEX_ENV_VAR.into(), value: None, value_from: Some(source) });
        }
    }
}

fn containers(spec: &mut PodSpec) -> impl Iterator<Item = &mut Container> {
    spec.init_containers.iter_mut().flatten().chain(&mut spec.containers)
}

/// `job-3-`. A long name is truncated so that the index fits.
fn generate_name(job: &str, index: i32) -> String {
    let suffix = format!("-{index}-");
    let room = BASE_MAX.saturating_sub(suffix.len());
    format!("{}{suffix}", job.get(..room).unwrap_or(job))
}

/// Annotates a pod with the failure count of its index, so that the controller need not store it.
fn count_failures(annotations: &mut BTreeMap<String, String>, job: &Job, replaced: Option<&Pod>) {
    let policy = job.spec.as_ref().and_then(|spec| spec.pod_failure_policy.as_ref());
    let (mut counted, mut ignored) = (0i32, 0i32);
    if let Some(replaced) = replaced {
        (counted, ignored) = facts::earlier_failures(replaced);
        match evaluate(policy, replaced) {
            Verdict::Ignore => ignored = ignored.saturating_add(1),
            _ => counted = counted.saturating_add(1),
        }
    }
    annotations.insert(FAILURES.into(), counted.to_string());
    if ignored > 0 {
        annotations.insert(IGNORED_FAILURES.into(), ignored.to_string());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::{Value, json};

    fn pod(job: &Job, index: Option<i32>, replaced: Option<&Pod>) -> v1::Pod {
        super::pod(job, job.spec.as_ref().unwrap().template.typed().unwrap(), index, replaced)
    }

    fn job(spec: Value) -> Job {
        let mut job = json!({"metadata": {"name": "j", "namespace": "n", "uid": "u"},
            "spec": {"template": {"metadata": {"labels": {"a": "b"}, "finalizers": ["x/y"]}, "spec": {
                "initContainers": [{"name": "i", "env": [{"name": INDEX_ENV_VAR, "value": "mine"}]}],
                "containers": [{"name": "c"}]}}}});
        job["spec"].as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
        tree::from_value(job).unwrap()
    }

    #[test]
    fn pods() {
        let plain = tree::to_value(pod(&job(json!({})), None, None)).unwrap();
        assert_eq!(
            plain["metadata"],
            json!({"generateName": "j-", "namespace": "n", "labels": {"a": "b"},
                "finalizers": ["x/y", FINALIZER], "ownerReferences": [{"apiVersion": "batch/v1", "kind": "Job",
                    "name": "j", "uid": "u", "controller": true, "blockOwnerDeletion": true}]})
        );
        assert_eq!(plain["spec"]["hostname"], Value::Null);
        let third = tree::to_value(pod(&job(json!({})), Some(3), None)).unwrap();
        assert_eq!(third["metadata"]["generateName"], "j-3-");
        assert_eq!(third["metadata"]["annotations"], json!({INDEX: "3"}));
        assert_eq!(third["metadata"]["labels"], json!({"a": "b", INDEX: "3"}));
        assert_eq!(third["spec"]["hostname"], "j-3");
        assert_eq!(
            third["spec"]["initContainers"][0]["env"],
            json!([{"name": INDEX_ENV_VAR, "value": "mine"}])
        );
        let path = "metadata.labels['batch.kubernetes.io/job-completion-index']";
        assert_eq!(
            third["spec"]["containers"][0]["env"],
            json!([{"name": INDEX_ENV_VAR, "valueFrom": {"fieldRef": {"fieldPath": path}}}])
        );
    }

    /// Cases from upstream's `TestPodGenerateNameWithIndex`.
    #[test]
    fn names() {
        let check = |job: &str, index: i32, expect: &str| assert_eq!(generate_name(job, index), expect);
        check("job", 12, "job-12-");
        check(&"a".repeat(55), 1, &format!("{}-1-", "a".repeat(55)));
        check(&"a".repeat(60), 1, &format!("{}-1-", "a".repeat(55)));
        check(&"a".repeat(60), 12345, &format!("{}-12345-", "a".repeat(51)));
    }

    #[test]
    fn failures() {
        let check = |replaced: Option<(Value, i32)>, expect: (&str, Option<&str>)| {
            let ignores_42 =
                json!({"rules": [{"action": "Ignore", "onExitCodes": {"operator": "In", "values": [42]}}]});
            let job = job(json!({"backoffLimitPerIndex": 9, "podFailurePolicy": ignores_42}));
            let replaced: Option<Pod> = replaced.map(|(annotations, code)| {
                let status = json!({"name": "c", "state": {"terminated": {"exitCode": code}}, "image": "",
                    "imageID": "", "ready": false, "restartCount": 0});
                let pod = json!({"metadata": {"annotations": annotations},
                    "status": {"phase": "Failed", "containerStatuses": [status]}});
                tree::from_value(pod).unwrap()
            });
            let made = pod(&job, Some(0), replaced.as_ref()).metadata.annotations.unwrap();
            let got = (made[FAILURES].as_str(), made.get(IGNORED_FAILURES).map(String::as_str));
            assert_eq!(got, expect);
        };
        check(None, ("0", None));
        check(Some((json!({}), 1)), ("1", None));
        check(Some((json!({FAILURES: "2", IGNORED_FAILURES: "1"}), 1)), ("3", Some("1")));
        check(Some((json!({FAILURES: "2"}), 42)), ("2", Some("1")));
    }
}
