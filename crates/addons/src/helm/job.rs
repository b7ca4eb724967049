//! Runs Helm in a Job. The Job runs `helm` itself, once, and owns the Secrets with its files.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use client::{Client, Dynamic, ListParams, Patch};
use network::policy::CONTROL_PLANE_LABEL;
use tree::{Value, json};

use super::command::{ACCOUNT, ACCOUNT_NAMESPACE, ARCHIVE, INDEX, INPUT, Invocation, SCRATCH};
use super::objects::{CHART_LABEL, HelmChart, built_in};
use super::plan::Operation;
use super::{Config, found, inputs};

/// Tells these Jobs from k3s's. Its value is the HelmChart's namespace and name.
pub const OWNER_ANNOTATION: &str = "corten.dev/helm-chart";
/// A Job's name is a label's value.
const MAX_NAME: usize = 63;
const MAX_SECRET_SIZE: usize = 1 << 20;
/// The controller deletes a Job once it has the result. This is for a Job whose HelmChart was removed by force.
const KEPT_SECONDS: u32 = 24 * 3600;
/// The reasons for which a container waits without a fault.
const STARTING: [&str; 2] = ["ContainerCreating", "PodInitializing"];

#[derive(Debug, PartialEq, Eq)]
pub enum JobState {
    /// Its creation was cut off, or it is being deleted.
    Abandoned,
    Running,
    /// Helm has not started, for this reason.
    Stuck(String),
    /// The error has Helm's output.
    Finished(Result<(), String>),
}

pub fn jobs(client: &Client) -> Dynamic {
    client.dynamic(&built_in("batch", "jobs"))
}

/// k3s's name, unless that could be another HelmChart's too.
pub fn name(chart: &HelmChart, operation: Operation) -> String {
    let action = if operation == Operation::Uninstall { "delete" } else { "install" };
    let name = format!("helm-{action}-{}", chart.name());
    if chart.namespace() == ACCOUNT_NAMESPACE && name.len() <= MAX_NAME {
        return name;
    }
    let (start, suffix) =
        (&name[..name.len().min(MAX_NAME - 9)], inputs::hash(&json!(chart.key().to_string())));
    format!("{}-{}", start.trim_end_matches(['.', '-']), &suffix[..8])
}

/// It is suspended until its Secrets exist.
pub async fn create(client: &Client, mut objects: Objects) -> Result<()> {
    let name = objects.job["metadata"]["name"].as_str().unwrap_or_default();
    let created = jobs(client).create(ACCOUNT_NAMESPACE, &objects.job).await;
    if created.as_ref().is_err_and(client::Error::is_already_exists) {
        // From an earlier HelmChart of this name. The next attempt finds it gone.
        let earlier = jobs(client).get(ACCOUNT_NAMESPACE, name).await?;
        if !earlier["metadata"]["annotations"][OWNER_ANNOTATION].is_null() {
            delete(client, &earlier).await?;
        }
    }
    let job = created.context("creating Helm's Job")?;
    let owner = json!({"apiVersion": "batch/v1", "kind": "Job", "name": name, "uid": job["metadata"]["uid"]});
    for secret in &mut objects.secrets {
        secret["metadata"]["ownerReferences"] = json!([owner]);
        let created = client.dynamic(&built_in("", "secrets")).create(ACCOUNT_NAMESPACE, secret).await;
        created.context("creating the Secret for Helm's Job")?;
    }
    let resume = Patch::Merge(json!({"spec": {"suspend": false}}));
    jobs(client).patch(ACCOUNT_NAMESPACE, name, &resume, "").await.context("starting Helm's Job")?;
    Ok(())
}

/// A Job that may still run stays until its pods have gone, so that no second Helm starts beside them.
pub async fn delete(client: &Client, job: &Value) -> client::Result<()> {
    let [namespace, name, uid] =
        ["namespace", "name", "uid"].map(|field| job["metadata"][field].as_str().unwrap_or_default());
    if job["metadata"]["deletionTimestamp"].is_null() {
        let has_ended = condition(job, "Complete").or(condition(job, "Failed")).is_some();
        let options = if has_ended { client::background() } else { client::foreground() };
        found(jobs(client).delete(namespace, name, &client::with_uid(options, uid)).await)?;
    }
    Ok(())
}

pub fn condition<'a>(object: &'a Value, kind: &str) -> Option<&'a Value> {
    object["status"]["conditions"].as_array()?.iter().find(|it| it["type"] == kind && it["status"] == "True")
}

pub async fn observe(client: &Client, job: &Value) -> client::Result<JobState> {
    let uid = job["metadata"]["uid"].as_str().unwrap_or_default();
    let of_job = ListParams::labels(format!("batch.kubernetes.io/controller-uid={uid}"));
    Ok(state(job, &client.dynamic(&built_in("", "pods")).list(ACCOUNT_NAMESPACE, &of_job).await?.items))
}

fn state(job: &Value, pods: &[Value]) -> JobState {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let statuses = pods
        .iter()
        .flat_map(|pod| ["initContainerStatuses", "containerStatuses"].map(|it| &pod["status"][it]));
    let states = Vec::from_iter(statuses.filter_map(Value::as_array).flatten().map(|it| &it["state"]));
    if !job["metadata"]["deletionTimestamp"].is_null() || job["spec"]["suspend"] == true {
        return JobState::Abandoned;
    }
    if condition(job, "Complete").is_some() {
        return JobState::Finished(Ok(()));
    }
    if let Some(failure) = condition(job, "Failed") {
        let ends = states.iter().map(|state| &state["terminated"]);
        let failed = ends.filter(|end| !end.is_null() && end["exitCode"] != 0);
        let causes = failed.flat_map(|end| [&end["message"], &end["reason"]]).chain([&failure["message"]]);
        return JobState::Finished(Err(causes.map(text).find(|cause| !cause.is_empty()).unwrap_or_default()));
    }
    let is_fault =
        |wait: &&Value| !wait.is_null() && !STARTING.iter().any(|reason| wait["reason"] == *reason);
    let conditions = pods.iter().filter_map(|pod| pod["status"]["conditions"].as_array()).flatten();
    let unscheduled = conditions.filter(|it| it["type"] == "PodScheduled" && it["status"] == "False");
    match states.iter().map(|state| &state["waiting"]).filter(is_fault).chain(unscheduled).next() {
        Some(fault) => JobState::Stuck(format!("{}: {}", text(&fault["reason"]), text(&fault["message"]))),
        None => JobState::Running,
    }
}

pub struct Objects {
    job: Value,
    secrets: Vec<Value>,
}

/// `proxy` has Corten's own proxy variables.
pub fn objects(
    name: &str,
    chart: &HelmChart,
    mut invocation: Invocation,
    mut proxy: BTreeMap<String, String>,
    config: &Config,
) -> Result<Objects> {
    // The Secrets of the last attempt may not have been collected yet.
    let prefix = format!("{name}-{}", chart.metadata.resource_version.as_deref().unwrap_or_default());
    let mut variables = Vec::from_iter(invocation.environment.iter().map(|(name, it)| variable(name, it)));
    if chart.spec.bootstrap {
        variables.push(variable("KUBERNETES_SERVICE_HOST", "127.0.0.1"));
        variables.push(variable("KUBERNETES_SERVICE_PORT", &config.secure_port.to_string()));
    }
    let direct = proxy.remove("NO_PROXY").unwrap_or_default();
    if !proxy.is_empty() {
        let own = format!("$(KUBERNETES_SERVICE_HOST),.svc,.{}", config.cluster_domain);
        variables.push(variable("NO_PROXY", &format!("{own},{}", literal(&direct))));
    }
    // A proxy's URL may have a password.
    for (name, url) in proxy {
        invocation.add_file(&name, url);
        let source = json!({"secretKeyRef": {"name": format!("{prefix}-input"), "key": name}});
        variables.push(json!({"name": name, "valueFrom": source}));
    }
    let mut mounts = vec![
        json!({"name": "input", "mountPath": INPUT, "readOnly": true}),
        json!({"name": "scratch", "mountPath": SCRATCH}),
    ];
    if invocation.files.contains_key(INDEX) {
        mounts.push(json!({"name": "input", "mountPath": format!("{SCRATCH}/{INDEX}"), "subPath": INDEX}));
    }
    let archive = ordered::btree_map(invocation.files.remove_entry(ARCHIVE));
    let mut secrets = vec![secret(&format!("{prefix}-input"), &invocation.files)?];
    if !archive.is_empty() {
        secrets.push(secret(&format!("{prefix}-chart"), &archive)?);
    }

    let container = |name: &str, arguments: &Vec<String>| {
        let mut container = container(chart, config);
        container["name"] = name.into();
        container["args"] = arguments.iter().map(|argument| literal(argument)).collect();
        (container["env"], container["volumeMounts"]) = (json!(variables), json!(mounts));
        container
    };
    let (last, earlier) = invocation.commands.split_last().context("there is no command")?;
    let mut pod = pod_spec(chart, config);
    pod["initContainers"] = earlier.iter().map(|arguments| container(&arguments[0], arguments)).collect();
    pod["containers"] = json!([container("helm", last)]);
    let sources =
        Vec::from_iter(secrets.iter().map(|it| json!({"secret": {"name": it["metadata"]["name"]}})));
    pod["volumes"] = json!([
        {"name": "input", "projected": {"sources": sources}},
        {"name": "scratch", "emptyDir": {"medium": "Memory"}},
    ]);
    let labels = json!({CHART_LABEL: chart.name()});
    let job = json!({
        "apiVersion": "batch/v1", "kind": "Job",
        "metadata": {"name": name, "labels": labels, "annotations": {OWNER_ANNOTATION: chart.key().to_string()}},
        "spec": {
            "suspend": true, "backoffLimit": 0, "ttlSecondsAfterFinished": KEPT_SECONDS,
            "activeDeadlineSeconds": invocation.deadline.as_secs(),
            "template": {"metadata": {"labels": labels}, "spec": pod},
        },
    });
    Ok(Objects { job, secrets })
}

fn secret(name: &str, files: &BTreeMap<String, Vec<u8>>) -> Result<Value> {
    ensure!(
        files.values().map(Vec::len).sum::<usize>() <= MAX_SECRET_SIZE,
        "a Job takes up to 1 MiB of chart and 1 MiB of values; install helm on the servers, or use a repository"
    );
    let data = ordered::btree_map(files.iter().map(|(name, content)| (name, STANDARD.encode(content))));
    Ok(json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "data": data}))
}

fn variable(name: &str, value: &str) -> Value {
    json!({"name": name, "value": value})
}

/// The kubelet would replace `$(NAME)`.
fn literal(text: &str) -> String {
    text.replace('$', "$$")
}

fn or_default(given: &Value, default: Value) -> Value {
    if given.is_null() { default } else { given.clone() }
}

fn container(chart: &HelmChart, config: &Config) -> Value {
    let image =
        Some(chart.spec.job_image.trim()).filter(|image| !image.is_empty()).unwrap_or(&config.job_image);
    let confined = json!({"allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true, "capabilities": {"drop": ["ALL"]}});
    json!({
        "image": image, "command": ["helm"], "terminationMessagePolicy": "FallbackToLogsOnError",
        "securityContext": or_default(&chart.spec.security_context, confined),
    })
}

fn pod_spec(chart: &HelmChart, config: &Config) -> Value {
    let confined =
        json!({"runAsNonRoot": true, "runAsUser": 1000, "seccompProfile": {"type": "RuntimeDefault"}});
    let on_server = json!({"matchExpressions": [{"key": CONTROL_PLANE_LABEL, "operator": "Exists"}]});
    let mut taints = vec![CONTROL_PLANE_LABEL, "CriticalAddonsOnly"];
    let mut pod = json!({
        "restartPolicy": "Never", "serviceAccountName": ACCOUNT, "priorityClassName": "system-cluster-critical",
        "securityContext": or_default(&chart.spec.pod_security_context, confined),
        "nodeSelector": {"kubernetes.io/os": "linux"},
        // A repository's short name means a Service beside the HelmChart.
        "dnsConfig": {"searches": [format!("{}.svc.{}", chart.namespace(), config.cluster_domain)]},
    });
    pod["affinity"]["nodeAffinity"] = if chart.spec.bootstrap {
        pod["hostNetwork"] = true.into();
        taints.extend([
            "node.kubernetes.io/not-ready",
            "node.kubernetes.io/network-unavailable",
            "node.cloudprovider.kubernetes.io/uninitialized",
            "node-role.kubernetes.io/etcd",
        ]);
        json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [on_server]}})
    } else {
        json!({"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "preference": on_server}]})
    };
    pod["tolerations"] = taints.into_iter().map(|key| json!({"key": key, "operator": "Exists"})).collect();
    pod
}

#[cfg(test)]
mod tests {
    use super::super::objects::example;
    use super::*;

    fn config() -> Config {
        let directory = settings::Directory::new(std::path::Path::new("/d")).unwrap();
        Config::of(&directory, &settings::example()).unwrap()
    }

    #[test]
    fn names_are_short_and_distinct() {
        let name = |namespace: &str, chart: &str| {
            let mut object = example(json!({}));
            (object.metadata.namespace, object.metadata.name) = (Some(namespace.into()), Some(chart.into()));
            name(&object, Operation::Upgrade)
        };
        assert_eq!(name("kube-system", "web"), "helm-install-web");
        assert_ne!(name("a", "web"), name("b", "web"));
        assert_eq!(name("kube-system", &"w".repeat(53)).len(), MAX_NAME);
    }

    #[test]
    fn a_job_has_no_secret_and_expands_nothing() {
        let chart = example(json!({"bootstrap": true, "securityContext": {"runAsUser": 7}}));
        let commands = vec![vec!["install".to_owned(), "--version=$(HTTPS_PROXY)".to_owned()]];
        let mut invocation = Invocation { commands, ..Invocation::default() };
        invocation.add_file(ARCHIVE, vec![0; MAX_SECRET_SIZE]);
        let proxy = BTreeMap::from([("HTTPS_PROXY".to_owned(), "http://ann:sesame@proxy.test".to_owned())]);
        let Objects { job, secrets } = objects("j", &chart, invocation, proxy, &config()).unwrap();
        let pod = &job["spec"]["template"]["spec"];
        assert_eq!(pod["containers"][0]["args"], json!(["install", "--version=$$(HTTPS_PROXY)"]));
        assert_eq!(pod["containers"][0]["securityContext"], json!({"runAsUser": 7}));
        assert!(pod["hostNetwork"] == true && !job.to_string().contains("sesame") && secrets.len() == 2);
        assert!(secret("s", &BTreeMap::from([("a".to_owned(), vec![0; MAX_SECRET_SIZE + 1])])).is_err());
    }

    #[test]
    fn the_state_names_the_cause() {
        let job = |kind: &str| json!({"status": {"conditions": [{"type": kind, "status": "True", "message": "m"}]}});
        let pod = |state: Value| [json!({"status": {"containerStatuses": [{"state": state}]}})];
        let ended = |end: Value| state(&job("Failed"), &pod(json!({"terminated": end})));
        let waiting =
            |reason: &str| state(&json!({}), &pod(json!({"waiting": {"reason": reason, "message": "x"}})));
        assert_eq!(state(&job("Complete"), &[]), JobState::Finished(Ok(())));
        assert_eq!(state(&job("Failed"), &[]), JobState::Finished(Err("m".into())));
        assert_eq!(ended(json!({"exitCode": 1, "message": "no"})), JobState::Finished(Err("no".into())));
        assert_eq!(
            ended(json!({"exitCode": 137, "reason": "OOMKilled"})),
            JobState::Finished(Err("OOMKilled".into()))
        );
        assert_eq!(waiting("ContainerCreating"), JobState::Running);
        assert_eq!(waiting("ErrImagePull"), JobState::Stuck("ErrImagePull: x".into()));
        assert_eq!(state(&json!({"spec": {"suspend": true}}), &[]), JobState::Abandoned);
    }
}
