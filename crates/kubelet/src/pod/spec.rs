//! Accessors for a pod's spec and status, with upstream's defaults for unset fields.

use std::sync::{Arc, LazyLock};

use api::core::v1::{Container, ContainerStatus, Pod, PodSpec, PodStatus};

static NO_SPEC: LazyLock<PodSpec> = LazyLock::new(PodSpec::default);
static NO_STATUS: LazyLock<PodStatus> = LazyLock::new(PodStatus::default);

/// The annotation with a static pod's hash, which is also its UID unless the manifest sets one.
pub const CONFIG_HASH: &str = "kubernetes.io/config.hash";
/// The annotation with a pod's source: `file`, or `api` if absent.
pub const CONFIG_SOURCE: &str = "kubernetes.io/config.source";
/// The annotation that marks a mirror pod.
pub const CONFIG_MIRROR: &str = "kubernetes.io/config.mirror";

pub fn name(pod: &Pod) -> &str {
    pod.metadata.name.as_deref().unwrap_or_default()
}

pub fn namespace(pod: &Pod) -> &str {
    pod.metadata.namespace.as_deref().unwrap_or_default()
}

pub fn uid(pod: &Pod) -> &str {
    pod.metadata.uid.as_deref().unwrap_or_default()
}

pub fn spec(pod: &Pod) -> &PodSpec {
    pod.spec.as_ref().unwrap_or(&NO_SPEC)
}

pub fn status(pod: &Pod) -> &PodStatus {
    pod.status.as_ref().unwrap_or(&NO_STATUS)
}

/// `name_namespace(uid)`, the form in which upstream's messages name a pod.
pub fn full_name(pod: &Pod) -> String {
    format!("{}_{}({})", name(pod), namespace(pod), uid(pod))
}

pub fn annotation<'a>(pod: &'a Pod, key: &str) -> Option<&'a str> {
    pod.metadata.annotations.as_ref()?.get(key).map(String::as_str)
}

/// Whether this is a static pod, which comes from a file on this node.
pub fn is_static(pod: &Pod) -> bool {
    annotation(pod, CONFIG_SOURCE).is_some_and(|source| source != "api")
}

/// Resets the source annotation of a pod from the API server. A pod that falsely claimed to be static would
/// run without a status and never be deleted.
pub fn from_api(mut pod: Arc<Pod>) -> Arc<Pod> {
    if is_static(&pod) && !is_mirror(&pod) {
        let annotations = Arc::make_mut(&mut pod).metadata.annotations.get_or_insert_default();
        annotations.insert(CONFIG_SOURCE.into(), "api".into());
    }
    pod
}

pub fn is_mirror(pod: &Pod) -> bool {
    annotation(pod, CONFIG_MIRROR).is_some()
}

/// The running containers of all types in a status, each with its runtime ID.
pub fn running(status: &PodStatus) -> impl Iterator<Item = (&ContainerStatus, &str)> {
    let all = status.init_container_statuses.iter().chain(&status.container_statuses);
    let all = all.chain(&status.ephemeral_container_statuses).flatten();
    all.filter(|s| s.state.as_ref().is_some_and(|state| state.running.is_some()))
        .filter_map(|s| Some((s, s.container_id.as_deref()?.rsplit('/').next()?)))
}

pub fn service_account(pod: &Pod) -> &str {
    spec(pod).service_account_name.as_deref().filter(|name| !name.is_empty()).unwrap_or("default")
}

/// The priority of `system-cluster-critical`; `system-node-critical` is above it.
pub const CRITICAL: i32 = 2_000_000_000;

/// Whether the pod is critical. Such a pod is never evicted, and preempts others if it does not fit.
pub fn is_critical(pod: &Pod) -> bool {
    is_static(pod) || is_mirror(pod) || spec(pod).priority.is_some_and(|priority| priority >= CRITICAL)
}

pub fn host_network(pod: &Pod) -> bool {
    spec(pod).host_network == Some(true)
}

pub fn has_user_namespace(pod: &Pod) -> bool {
    spec(pod).host_users == Some(false)
}

pub fn restart_policy(pod: &Pod) -> &str {
    spec(pod).restart_policy.as_deref().unwrap_or("Always")
}

pub fn init_containers(pod: &Pod) -> &[Container] {
    spec(pod).init_containers.as_deref().unwrap_or_default()
}

/// The init containers, and then the regular ones.
pub fn in_start_order(pod: &Pod) -> impl Iterator<Item = &Container> {
    init_containers(pod).iter().chain(&spec(pod).containers)
}

/// Whether an init container is a sidecar, which keeps running beside the regular containers (KEP-753).
pub fn is_sidecar(container: &Container) -> bool {
    container.restart_policy.as_deref() == Some("Always")
}

/// Whether `name` is an init container that is not a sidecar. Those have no probes.
pub fn is_plain_init(pod: &Pod, name: &str) -> bool {
    init_containers(pod).iter().any(|c| c.name == name && !is_sidecar(c))
}

/// The ephemeral containers, converted to `Container`.
pub fn ephemeral_containers(pod: &Pod) -> Vec<Container> {
    let convert = |c: &api::core::v1::EphemeralContainer| Container {
        args: c.args.clone(),
        command: c.command.clone(),
        env: c.env.clone(),
        env_from: c.env_from.clone(),
        image: c.image.clone(),
        image_pull_policy: c.image_pull_policy.clone(),
        name: c.name.clone(),
        security_context: c.security_context.clone(),
        stdin: c.stdin,
        stdin_once: c.stdin_once,
        termination_message_path: c.termination_message_path.clone(),
        termination_message_policy: c.termination_message_policy.clone(),
        tty: c.tty,
        volume_devices: c.volume_devices.clone(),
        volume_mounts: c.volume_mounts.clone(),
        working_dir: c.working_dir.clone(),
        ..Container::default()
    };
    spec(pod).ephemeral_containers.iter().flatten().map(convert).collect()
}

/// Finds a regular, init or ephemeral container by name.
pub fn container(pod: &Pod, name: &str) -> Option<Container> {
    let spec = spec(pod);
    let ordinary = spec.containers.iter().chain(init_containers(pod)).find(|c| c.name == name).cloned();
    ordinary.or_else(|| ephemeral_containers(pod).into_iter().find(|c| c.name == name))
}

/// A container's field path for messages and events: `spec.containers{name}`.
pub fn field_path(pod: &Pod, name: &str) -> String {
    let list = if init_containers(pod).iter().any(|c| c.name == name) {
        "initContainers"
    } else if spec(pod).ephemeral_containers.iter().flatten().any(|c| c.name == name) {
        "ephemeralContainers"
    } else {
        "containers"
    };
    format!("spec.{list}{{{name}}}")
}

/// The action of the container's first restart rule that matches `exit_code`.
pub fn restart_action(container: &Container, exit_code: i32) -> Option<&str> {
    let rule = container.restart_policy_rules.iter().flatten().find(|rule| {
        rule.exit_codes.as_ref().is_some_and(|on| {
            let listed = on.values.iter().flatten().any(|v| *v == exit_code);
            if on.operator == "NotIn" { !listed } else { listed }
        })
    });
    rule.map(|rule| rule.action.as_str())
}

/// Whether a container that exited with `exit_code` is restarted. Its own rules come first, then its own
/// policy, then the pod's (KEP-5307).
pub fn should_restart(pod: &Pod, container: &Container, exit_code: i32) -> bool {
    if let Some(action) = restart_action(container, exit_code) {
        return matches!(action, "Restart" | "RestartAllContainers");
    }
    match container.restart_policy.as_deref().unwrap_or_else(|| restart_policy(pod)) {
        "Never" => false,
        "OnFailure" => exit_code != 0,
        _ => true,
    }
}

/// The pod's grace period in seconds: that of the deletion, else that of the spec, else 30.
pub fn grace_seconds(pod: &Pod) -> i64 {
    pod.metadata
        .deletion_grace_period_seconds
        .or(spec(pod).termination_grace_period_seconds)
        .unwrap_or(30)
        .max(0)
}

pub fn is_terminal(phase: Option<&str>) -> bool {
    matches!(phase, Some("Succeeded" | "Failed"))
}
